//! An audit's files on disk, as a directory or as a bundle.

use quorate_client::exit::{Exit, Failure};
use quorate_core::types::CustodianId;
use quorate_deployment::pki::files::check_replaceable;
use quorate_log::publish::{Checkpoint, Note, PublishedLog, Tile, TileReadError, tiles_of};
use quorate_protocol::code::ErrorCode;
use quorate_review::{
    ABOUT, Bundle, BundleChain, BundleError, Bytes, FILE_BYTES_MAX, Files, ManifestEntry, Packer,
    log_file,
};
use quorate_terminal::output::remark;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, Permissions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempPath};

/// Evidence that newer files replaced is in `superseded/UNIX_MS/`, under its former name.
pub const SUPERSEDED: &str = "superseded";
/// Bundles that can continue one another. A reader keeps them all open.
pub const CHAIN_BUNDLES_MAX: usize = 512;

fn make_private_dir(path: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates a temporary file with mode 0600 beside `path`, which it will replace.
fn private_file_beside(path: &Path) -> std::io::Result<NamedTempFile> {
    check_replaceable(path)?;
    NamedTempFile::new_in(path.parent().unwrap_or(path))
}

/// A new file with mode 0600, which replaces the one at its path atomically.
pub struct PrivateFile<'a> {
    pub file: File,
    temporary: Option<TempPath>,
    path: &'a Path,
}

impl<'a> PrivateFile<'a> {
    pub fn create(path: &'a Path) -> Result<Self, Failure> {
        // A rename would replace a device such as /dev/stdout.
        let created = match path.parent().is_some_and(|dir| dir == "/dev" || dir == "/dev/fd") {
            true => File::create(path).map(|file| (file, None)),
            false => private_file_beside(path).map(|f| f.into_parts()).map(|(f, at)| (f, Some(at))),
        };
        let (file, temporary) = created.map_err(|e| Failure::file("write", path, &e))?;
        Ok(Self { file, temporary, path })
    }

    pub fn finish(self) -> Result<(), Failure> {
        let Some(temporary) = self.temporary else { return Ok(()) };
        // Otherwise a power cut could leave an empty file in place of the evidence.
        self.file.sync_all().map_err(|e| Failure::file("write", self.path, &e))?;
        temporary.persist(self.path).map_err(|e| Failure::file("write", self.path, &e.error))
    }
}

fn write_parts(path: &Path, parts: &[&[u8]]) -> Result<(), Failure> {
    let mut new = PrivateFile::create(path)?;
    let written = parts.iter().try_for_each(|part| new.file.write_all(part));
    written.map_err(|e| Failure::file("write", path, &e))?;
    new.finish()
}

/// Replaces a file atomically by one with mode 0600.
pub fn write_private(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    write_parts(path, &[bytes])
}

/// Makes the error for a kept file that cannot be read.
pub fn damaged(why: String) -> Failure {
    Failure::usage(why, "restore the file, or begin with another directory")
}

/// Reads a log's checkpoint without verifying it.
pub fn kept_checkpoint(
    files: &dyn Files,
    log: &CustodianId,
) -> Result<Option<Checkpoint>, Failure> {
    let bytes = files.read(&log_file(log, "checkpoint")).map_err(damaged)?;
    Ok(bytes.and_then(|bytes| Checkpoint::parse(Note::parse(&bytes).ok()?.text()).ok()))
}

/// A directory with an audit's files, or with the tiles of one log.
///
/// They show who read what, so only their owner may read them.
#[derive(Clone, Debug)]
pub struct Dir(PathBuf);

impl Dir {
    /// Creates the directory if it is missing.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        make_private_dir(path).map_err(|e| Failure::file("make", path, &e))?;
        let shared = path.metadata().is_ok_and(|m| m.permissions().mode() & 0o007 != 0);
        if shared && path.join(ABOUT).exists() {
            let private = std::fs::set_permissions(path, Permissions::from_mode(0o700));
            private.map_err(|e| Failure::file("restrict access to", path, &e))?;
        }
        Ok(Self(path.to_owned()))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn has_tile(&self, tile: &Tile) -> bool {
        self.path(&tile.to_string()).is_file()
    }

    /// Returns the size of a kept log. Nothing verifies it, so it is 0 unless the hashes are here.
    pub fn log_size(&self, log: &CustodianId) -> Result<u64, Failure> {
        let here = |size: &u64| tiles_of(*size).all(|t| self.has(&log_file(log, &t.to_string())));
        Ok(kept_checkpoint(self, log)?.map(|checkpoint| checkpoint.size).filter(here).unwrap_or(0))
    }

    pub fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), Failure> {
        self.write(name, &to_json(value)?)
    }

    /// Lists a series of numbered files up to its first gap.
    pub fn series(&self, name: impl Fn(usize) -> String) -> Vec<String> {
        (0..).map(name).take_while(|name| self.path(name).exists()).collect()
    }

    /// Moves a file, if it exists, to [`SUPERSEDED`], and tells the user.
    pub fn set_aside(&self, name: &str) -> Result<(), Failure> {
        let from = self.path(name);
        if !from.exists() {
            return Ok(());
        }
        let to = self.path(&format!("{SUPERSEDED}/{}/{name}", quorate_client::now_ms()));
        let moved =
            to.parent().map_or(Ok(()), make_private_dir).and_then(|()| std::fs::rename(&from, &to));
        moved.map_err(|e| Failure::file("move", &from, &e))?;
        remark(format!("Kept the former {name} as {}", to.display()));
        Ok(())
    }

    /// Writes a file, and sets a different one of that name aside.
    pub fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        if self.read(name).is_ok_and(|kept| kept.as_deref() == Some(bytes)) {
            return Ok(());
        }
        self.set_aside(name)?;
        self.write(name, bytes)
    }

    /// Replaces a series of numbered JSON files, and returns their names.
    pub fn write_series(
        &self,
        name: fn(usize) -> String,
        values: impl IntoIterator<Item = impl Serialize>,
    ) -> Result<Vec<String>, Failure> {
        let write = |(n, value)| self.write_json(&name(n), &value).map(|()| name(n));
        let names: Vec<_> = values.into_iter().enumerate().map(write).collect::<Result<_, _>>()?;
        let mut stale = names.len();
        while self.remove(&name(stale))? {
            stale += 1;
        }
        Ok(names)
    }

    /// Writes a file atomically.
    pub fn write(&self, name: &str, bytes: &[u8]) -> Result<(), Failure> {
        self.write_parts(name, &[bytes])
    }

    /// Like [`Self::write`], for the concatenation of `parts`.
    pub fn write_parts(&self, name: &str, parts: &[&[u8]]) -> Result<(), Failure> {
        let path = self.path(name);
        let failed = |e: &std::io::Error| Failure::file("write", &path, e);
        if let Some(dir) = path.parent() {
            make_private_dir(dir).map_err(|e| failed(&e))?;
        }
        write_parts(&path, parts)
    }

    /// Removes a file, and returns whether it existed.
    pub fn remove(&self, name: &str) -> Result<bool, Failure> {
        let path = self.path(name);
        match std::fs::remove_file(&path) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
            Err(e) => Err(Failure::file("remove", &path, &e)),
        }
    }
}

impl Files for Dir {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let file = match File::open(self.path(name)) {
            Ok(file) => file,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(format!("{name}: {e}")),
        };
        let mut out = Vec::new();
        let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut out);
        match read {
            Ok(n) if n as u64 > FILE_BYTES_MAX => Err(format!("{name} is over 64 MiB")),
            Ok(_) => Ok(Some(out)),
            Err(e) => Err(format!("{name}: {e}")),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.path(name).is_file()
    }
}

impl PublishedLog for Dir {
    fn tile(&self, tile: &Tile) -> Result<Vec<u8>, TileReadError> {
        self.read(&tile.to_string()).map_err(TileReadError::Failed)?.ok_or(TileReadError::Absent)
    }
}

pub fn to_json(value: &impl Serialize) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(value).map_err(Failure::internal)
}

pub struct OnDisk {
    file: File,
    len: u64,
}

impl Bytes for OnDisk {
    fn size(&self) -> u64 {
        self.len
    }
    fn at(&self, from: u64, len: usize) -> Result<Vec<u8>, String> {
        let mut out = vec![0; len];
        let read = self.file.read_exact_at(&mut out, from);
        read.map(|()| out).map_err(|e| e.to_string())
    }
}

impl OnDisk {
    fn open(path: &Path) -> std::io::Result<Self> {
        File::open(path).and_then(|file| Ok(Self { len: file.metadata()?.len(), file }))
    }
}

fn open_bundle(path: &Path) -> Result<Bundle<OnDisk>, Failure> {
    Bundle::open(OnDisk::open(path).map_err(|e| Failure::file("read", path, &e))?).map_err(|e| {
        let exit = if matches!(e, BundleError::Read(_)) { Exit::Usage } else { Exit::Failed };
        let next = "do not trust it; ask its author for the bundle's hash, and compare";
        Failure::new(exit, ErrorCode::Bundle, format!("{}: {e}", path.display()), next)
    })
}

/// Lists the files beside `path` by their last 32 bytes, which in a bundle are its id.
fn neighbours(path: &Path) -> Result<BTreeMap<Vec<u8>, PathBuf>, Failure> {
    let dir = path.parent().filter(|dir| !dir.is_empty()).unwrap_or(Path::new("."));
    let all = dir.read_dir().map_err(|e| Failure::file("read", dir, &e))?;
    let with_id = |path: PathBuf| {
        let file = OnDisk::open(&path).ok()?;
        Some((file.at(file.len.checked_sub(32)?, 32).ok()?, path))
    };
    Ok(all.flatten().map(|f| f.path()).filter(|path| path.is_file()).filter_map(with_id).collect())
}

/// Verifies a bundle and those that it continues, which must be in the same directory.
pub fn open_chain(path: &Path) -> Result<BundleChain<OnDisk>, Failure> {
    let mut chain = vec![open_bundle(path)?];
    let beside = chain[0].after().map(|_| neighbours(path)).transpose()?.unwrap_or_default();
    while let Some(id) = chain.last().and_then(Bundle::after) {
        let earlier = beside.get(&id[..]).filter(|_| chain.len() < CHAIN_BUNDLES_MAX);
        chain.push(open_bundle(earlier.ok_or_else(|| {
            let (path, id) = (path.display(), hex::encode(id));
            let what = format!("{path} continues the bundle {id}, which is not beside it");
            Failure::usage(what, "put all earlier bundles into the same directory")
        })?)?);
    }
    Ok(BundleChain(chain))
}

/// Opens a directory or a bundle. A bundle is verified, and its hash is returned as well.
pub fn open(path: &Path) -> Result<(Box<dyn Files + Send>, Option<String>), Failure> {
    if path.is_dir() {
        return Ok((Box::new(Dir(path.to_owned())), None));
    }
    let chain = open_chain(path)?;
    let id = hex::encode(chain.0[0].id());
    Ok((Box::new(chain), Some(id)))
}

/// Packs the named files into a new bundle and returns its hash. Missing files are skipped.
///
/// So are those that it gets from the `earlier` bundles, which it continues.
pub fn pack(
    dir: &Dir,
    (names, earlier): (Vec<String>, Option<&BundleChain<OnDisk>>),
    out: &Path,
    force: bool,
) -> Result<String, Failure> {
    let unread =
        |what: String| Failure::new(Exit::Failed, ErrorCode::File, what, "run the export again");
    let mut listed = Vec::new();
    for name in names {
        if let Some(bytes) = dir.read(&name).map_err(unread)? {
            listed.push(ManifestEntry::of(name, &bytes));
        }
    }
    listed.retain(|file| !earlier.is_some_and(|chain| chain.passes_on(file)));
    let after = earlier.map(|chain| chain.0[0].id());
    let failed = |e: &std::io::Error| Failure::file("write", out, e);
    let wrong = |e: &BundleError| unread(e.to_string());
    let mut file = private_file_beside(out).map_err(|e| failed(&e))?;
    let (mut packer, header) = Packer::begin(listed, after).map_err(|e| wrong(&e))?;
    file.write_all(&header).map_err(|e| failed(&e))?;
    while let Some(name) = packer.next_name().map(str::to_owned) {
        let bytes = dir.read(&name).map_err(unread)?.unwrap_or_default();
        packer.file(&bytes).map_err(|e| wrong(&e))?;
        file.write_all(&bytes).map_err(|e| failed(&e))?;
    }
    let id = packer.end();
    let done = file.write_all(&id).and_then(|()| file.as_file().sync_all());
    done.map_err(|e| failed(&e))?;
    let placed = if force { file.persist(out) } else { file.persist_noclobber(out) };
    placed.map_err(|e| failed(&e.error))?;
    Ok(hex::encode(id))
}
