//! Compares the programs that nodes have run with the signed manifests of releases.
//!
//! A node reports its own hash, so this finds an unofficial build, but not a node that lies.

use crate::checklist::Check;
use crate::finding::{Code, Notes};
use crate::input::{Files, read_json};
use crate::words::{counted, one_line, time};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{NodeId, PublicKey, WallMs};
use quorate_log::HexBytes;
use quorate_log::publish::{KeyName, Note, SignatureKind, VerifierKey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The file with the [`SignedManifest`]s that the auditor trusts.
pub const RELEASES: &str = "releases.json";
const HEADER: &str = "quorate-release-manifest 1";

/// The files of one release, and the source that they were built from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReleaseManifest {
    pub version: String,
    /// The full id of the git commit.
    pub commit: String,
    /// The SHA-256 of each file, by name.
    pub files: BTreeMap<String, HexBytes<32>>,
}

impl ReleaseManifest {
    /// Parses the text of a manifest, without its signatures.
    ///
    /// `docs/audit/reference.md` has the format.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut lines = text.lines();
        if lines.next() != Some(HEADER) {
            return Err(format!("its first line is not \"{HEADER}\""));
        }
        let (mut facts, mut files) = (BTreeMap::new(), BTreeMap::new());
        for (number, line) in (2..).zip(lines) {
            let is_new = if let Some((name, value)) = line.split_once(": ") {
                facts.insert(name, value).is_none()
            } else if let Some((hash, name)) = line.split_once("  ")
                && let Ok(hash) = hex::FromHex::from_hex(hash)
            {
                files.insert(name.to_owned(), HexBytes(hash)).is_none()
            } else {
                return Err(format!("line {number} is neither \"NAME: VALUE\" nor \"HASH  FILE\""));
            };
            if !is_new {
                return Err(format!("line {number} repeats a name"));
            }
        }
        let fact =
            |name| facts.get(name).map(|v| (*v).to_owned()).ok_or(format!("it has no {name}"));
        Ok(Self { version: fact("version")?, commit: fact("commit")?, files })
    }
}

/// A manifest as a C2SP signed note, and the key that must have signed it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedManifest {
    pub key: PublicKey,
    pub note: String,
}

fn signer_name() -> KeyName {
    KeyName::new("quorate/release").expect("the name has no space and no plus sign")
}

impl SignedManifest {
    /// Signs a manifest. If it is signed already, the earlier signatures stay.
    pub fn sign(manifest: &str, key: &SigningKey) -> Result<Self, String> {
        let note =
            Note::parse(manifest.as_bytes()).or_else(|_| Note::unsigned(manifest.to_owned()));
        let mut note = note.map_err(|e| e.to_string())?;
        ReleaseManifest::parse(note.text())?;
        note.add(note.sign(&signer_name(), key)).map_err(|e| e.to_string())?;
        Ok(Self { key: PublicKey(key.public()), note: note.to_string() })
    }

    /// Checks the signature of `key`, and parses the manifest.
    pub fn verify(&self) -> Result<ReleaseManifest, String> {
        let note = Note::parse(self.note.as_bytes());
        let note = note.map_err(|e| format!("it is not a signed manifest: {e}"))?;
        let key = VerifierKey::new(signer_name(), SignatureKind::Ed25519, self.key.0);
        match note.verify(&[key]) {
            Ok(signed) if !signed.is_empty() => ReleaseManifest::parse(note.text()),
            Ok(_) => Err(format!("the key {} has not signed it", self.key)),
            Err(_) => Err("it was changed after it was signed".into()),
        }
    }
}

/// One start of a node, as that node reported it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeStart {
    pub(crate) node: NodeId,
    pub(crate) build: String,
    pub(crate) binary: HexBytes<32>,
    pub(crate) time_ms: WallMs,
}

/// Reports each program that is in no manifest. `starts` has those of each party, oldest first.
pub(crate) fn check(files: &dyn Files, starts: &[(&str, Vec<NodeStart>)], notes: &mut Notes) {
    let read = read_json::<BTreeSet<SignedManifest>>(files, RELEASES);
    let Some(signed) = notes.ok(Check::Programs, "auditor", read) else { return };
    let Some(signed) = signed else {
        return notes.not_applicable(Check::Programs, "no manifest was given with --releases");
    };
    let manifests: Result<Vec<_>, _> = signed.iter().map(SignedManifest::verify).collect();
    let manifests = manifests.map_err(|e| format!("a manifest in {RELEASES} is invalid: {e}"));
    let Some(manifests) = notes.ok(Check::Programs, "auditor", manifests) else { return };
    let published: BTreeSet<_> = manifests.iter().flat_map(|m| m.files.values()).collect();
    for (whom, starts) in starts {
        if starts.is_empty() {
            let next = "ask its operator to restart a node, and audit again";
            notes.inconclusive(Check::Programs, whom, "its records name no program", next);
        }
        let mut unpublished: BTreeMap<_, Vec<&NodeStart>> = BTreeMap::new();
        for start in starts.iter().filter(|start| !published.contains(&start.binary)) {
            unpublished.entry((start.binary, start.node)).or_default().push(start);
        }
        for ((binary, node), starts) in unpublished {
            let (first, last) = (starts[0], starts[starts.len() - 1]);
            let what = format!(
                "node {node} ran the program {binary}, which is in no manifest; it calls itself version {:.40} (first started {})",
                one_line(&first.build),
                time(first.time_ms)
            );
            // A later start is a new finding, so that an acknowledgement cannot cover it.
            let evidence = (binary, node, last.time_ms);
            notes.found.add_about(Code::ProgramUnpublished, whom, evidence, what);
        }
    }
    let keys: BTreeSet<_> = signed.iter().map(|manifest| manifest.key.to_string()).collect();
    let (releases, keys) = (counted(manifests.len(), "release"), Vec::from_iter(keys).join(", "));
    notes.done(
        Check::Programs,
        format!("{releases}, signed by {keys} (declared: compare it with the maintainers' key)"),
    );
}
