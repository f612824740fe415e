//! `quorate release`: signs and verifies the manifest of a release.
//!
//! Maintainers sign the manifest as a signed note, the format of checkpoints, so an audit needs no
//! further cryptography. Sigstore does not fit, because an audit must be repeatable offline. No
//! maintainer's key is built into `quorate`, because a changed program could bring its own.

use crate::commands::Context;
use crate::commands::passphrase::{KeyFileArgs, KeyReport};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::key_file;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::PublicKey;
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_log::HexBytes;
use quorate_log::publish::NOTE_BYTES_MAX;
use quorate_protocol::code::ErrorCode;
use quorate_protocol::program::FileHash;
use quorate_review::{Files, RELEASES, ReleaseManifest, SignedManifest, counted, read_json};
use quorate_terminal::output::remark;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

const KEY_OWNER: &str = "maintainer";

#[derive(Debug, clap::Subcommand)]
pub enum ReleaseCommand {
    /// Check a manifest's signature, and that files belong to that release
    ///
    /// It ends with exit code 1 if the signature is wrong, or if a file is not part of the release.
    Verify {
        /// The file MANIFEST of the release
        manifest: PathBuf,
        /// Programs or packages to check, under any name
        files: Vec<PathBuf>,
        /// The maintainers' public key, as ed25519:HEX
        #[arg(long, value_name = "KEY")]
        release_key: PublicKey,
    },
    /// Create a maintainer's key for signing releases, and print its public half
    InitKey(KeyFileArgs),
    /// Add your signature to a manifest, after checking the files beside it
    Sign {
        /// The file MANIFEST that `.ci/package` wrote
        manifest: PathBuf,
        /// Your key from `release init-key`
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
}

/// The options with which an audit compares programs with releases.
#[derive(Debug, clap::Args)]
pub struct ReleasesArgs {
    /// Report each program of a node that is not in this signed manifest; repeat for more releases. A kept directory remembers them
    #[arg(long, value_name = "MANIFEST", requires = "release_key")]
    releases: Vec<PathBuf>,
    /// A maintainer's public key, as ed25519:HEX; repeat for more. Each manifest needs the signature of one
    #[arg(long, value_name = "KEY", requires = "releases")]
    release_key: Vec<PublicKey>,
}

impl ReleasesArgs {
    /// Returns the given manifests with the `kept` ones, or `None` if none was given.
    ///
    /// Kept manifests of other keys are dropped, so that the trust in a stolen key can end.
    pub(super) fn merge(
        &self,
        kept: &dyn Files,
    ) -> Result<Option<BTreeSet<SignedManifest>>, Failure> {
        let keys = &self.release_key;
        if keys.is_empty() {
            return Ok(None);
        }
        // The given manifests replace a damaged file.
        let mut all: BTreeSet<SignedManifest> =
            read_json(kept, RELEASES).ok().flatten().unwrap_or_default();
        let before = all.len();
        all.retain(|signed| keys.contains(&signed.key) && signed.verify().is_ok());
        if all.len() < before {
            let dropped = counted(before - all.len(), "kept manifest");
            remark(format!("Dropped {dropped} that no key in --release-key has signed."));
        }
        for path in &self.releases {
            all.insert(read_signed(path, keys)?.0);
        }
        Ok(Some(all))
    }
}

pub fn run(command: ReleaseCommand, context: &Context) -> CommandResult {
    match command {
        ReleaseCommand::Verify { manifest, files, release_key } => {
            verify(&manifest, &files, release_key, context)
        }
        ReleaseCommand::InitKey(file) => file.init(context, create_key, report_key),
        ReleaseCommand::Sign { manifest, key } => sign(&manifest, &key, context),
    }
}

fn create_key(path: &Path, protection: &Protection) -> Result<(), Failure> {
    let key = SigningKey::generate(&mut rand::rng());
    key_file::create(path, KEY_OWNER, &key.public(), &key.seed(), protection)
}

fn read_key(path: &Path) -> Result<SigningKey, Failure> {
    key_file::read(path, KEY_OWNER, |seed| {
        let key = SigningKey::from_seed(seed);
        let public = key.public().to_vec();
        (key, public)
    })
}

fn report_key(path: &Path) -> Result<KeyReport, Failure> {
    let public = PublicKey(read_key(path)?.public());
    Ok(KeyReport {
        json: json!({"public": public, "file": path}),
        result: public.to_string(),
        advice: "Keep it offline. Publish this public key, which others give to --release-key:"
            .into(),
    })
}

fn mismatch(what: String, next: &str) -> Failure {
    Failure::new(Exit::Failed, ErrorCode::Release, what, next)
}

/// A wrong path must not get the exit code of a forged file.
fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    Failure { exit: Exit::Usage, ..Failure::file("read", path, error) }
}

fn read_text(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(NOTE_BYTES_MAX as u64 + 1).read_to_string(&mut text))
        .map_err(|e| unreadable(path, &e))?;
    Ok(text)
}

/// Reads a manifest that one of `keys` has signed.
fn read_signed(
    path: &Path,
    keys: &[PublicKey],
) -> Result<(SignedManifest, ReleaseManifest), Failure> {
    let (note, mut reasons) = (read_text(path)?, BTreeSet::new());
    for key in keys {
        let signed = SignedManifest { key: *key, note: note.clone() };
        match signed.verify() {
            Ok(manifest) => return Ok((signed, manifest)),
            Err(why) => _ = reasons.insert(why),
        }
    }
    let what = format!("cannot trust {}: {}", path.display(), Vec::from_iter(reasons).join("; "));
    Err(mismatch(
        what,
        "download the manifest again, and compare --release-key with the maintainers' key",
    ))
}

fn sha256(path: &Path) -> Result<HexBytes<32>, Failure> {
    let failed = |e| unreadable(path, &e);
    let (mut file, mut hash) =
        (BufReader::new(File::open(path).map_err(failed)?), FileHash::default());
    loop {
        let part = file.fill_buf().map_err(failed)?;
        let bytes = part.len();
        if bytes == 0 {
            return Ok(HexBytes(hash.finish()));
        }
        hash.add(part);
        file.consume(bytes);
    }
}

fn sign(path: &Path, key: &Path, context: &Context) -> CommandResult {
    let key = read_key(key)?;
    let rebuild = "build the release again with `.ci/package`";
    let invalid =
        |why| Failure::usage(format!("{} is not a manifest: {why}", path.display()), rebuild);
    let signed = SignedManifest::sign(&read_text(path)?, &key).map_err(invalid)?;
    let manifest = signed.verify().map_err(invalid)?;
    for (name, hash) in &manifest.files {
        if sha256(&path.with_file_name(name))? != *hash {
            return Err(mismatch(format!("{name} differs from its line in the manifest"), rebuild));
        }
    }
    std::fs::write(path, &signed.note).map_err(|e| Failure::file("write", path, &e))?;
    context.done(&json!({"manifest": manifest, "public": signed.key}), || {
        format!("Signed release {} with the key {}.", manifest.version, signed.key)
    })
}

fn verify(path: &Path, files: &[PathBuf], key: PublicKey, context: &Context) -> CommandResult {
    let (_, manifest) = read_signed(path, &[key])?;
    let ReleaseManifest { version, commit, .. } = &manifest;
    let mut text =
        format!("Verified the manifest of release {version}, built from commit {commit}.");
    for file in files {
        let hash = sha256(file)?;
        let Some((name, _)) = manifest.files.iter().find(|(_, listed)| **listed == hash) else {
            let what = format!(
                "{} is no file of release {version}; its SHA-256 is {hash}",
                file.display()
            );
            return Err(mismatch(what, "download it again, or name the manifest of its release"));
        };
        text += &format!("\n  {} is its file {name}", file.display());
    }
    context.done(&json!({"manifest": manifest, "verified": files}), || text)
}
