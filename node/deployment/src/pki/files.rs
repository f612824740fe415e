//! Small files such as keys and certificates: atomic writes, private modes, bounded reads.

pub mod encrypted;

use ed25519_dalek::SigningKey;
use encrypted::Protection;
use quorate_core::types::Secret;
use quorate_platform::panics;
use rand::TryRng;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use zeroize::{Zeroize, Zeroizing};

pub const FILE_BYTES_MAX: u64 = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{path} exists; keys are never overwritten: choose another directory or move it away yourself"
    )]
    Exists { path: PathBuf },
    #[error("{path}: mode {mode:o} lets others read a secret; run chmod 600 {path}")]
    Mode { path: PathBuf, mode: u32 },
    /// `what` must never quote the file's content.
    #[error("{path}: {what}")]
    Content { path: PathBuf, what: String },
}

fn io_at(path: &Path) -> impl FnOnce(io::Error) -> FileError + '_ {
    move |source| FileError::Io { path: path.to_owned(), source }
}

pub(super) fn content(path: &Path, what: impl Into<String>) -> FileError {
    FileError::Content { path: path.to_owned(), what: what.into() }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Secret = 0o600,
    Public = 0o644,
}

/// Makes a directory for keys, mode 0700, parents included.
///
/// An existing directory keeps its mode, because others may share it. It is refused if every user
/// may write there, because they could replace the keys.
pub fn make_dir(path: &Path) -> Result<(), FileError> {
    if path.is_dir() { refuse_public_dir(path) } else { make_private_dir(path) }
}

fn refuse_public_dir(path: &Path) -> Result<(), FileError> {
    match path.metadata().map_err(io_at(path))?.mode() & 0o002 {
        0 => Ok(()),
        _ => Err(content(path, "every user may write here; name a new directory below it")),
    }
}

/// Makes a node's own directory, and sets it to mode 0700 even if it exists.
pub fn make_private_dir(path: &Path) -> Result<(), FileError> {
    fs::create_dir_all(path).map_err(io_at(path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map_err(io_at(path))
}

/// Like [`make_private_dir`], but also takes the root of a volume that belongs to root and a group.
pub(super) fn make_node_dir(path: &Path) -> Result<(), FileError> {
    let made = make_private_dir(path);
    let is_denied = matches!(&made, Err(FileError::Io { source, .. })
        if source.kind() == io::ErrorKind::PermissionDenied);
    let is_volume = is_denied && path.metadata().is_ok_and(|dir| dir.uid() == 0);
    if is_volume { refuse_public_dir(path) } else { made }
}

/// Takes back what Kubernetes gives to a pod's `fsGroup` at each start: `g+rw` on every file.
///
/// It changes `dir` and its entries, if they belong to the user `owner` and their group may write.
/// It follows no links. A secret that stays readable is refused when it is read.
pub fn revoke_group_access(dir: &Path, owner: u32) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut changed = 0_usize;
    for path in entries.chain([dir.to_owned()]) {
        let Ok(file) = path.symlink_metadata() else { continue };
        let mode = file.mode() & 0o777;
        if file.uid() == owner && !file.is_symlink() && mode & 0o060 == 0o060 {
            // The group keeps what everybody may do.
            let mode = (mode & 0o707) | ((mode & 0o007) << 3);
            let set = fs::set_permissions(&path, fs::Permissions::from_mode(mode));
            changed += usize::from(set.is_ok());
        }
    }
    if changed > 0 {
        tracing::info!(dir = %dir.display(), changed, "revoked the group's access to files");
    }
}

/// Keeps other commands out of a directory until the result is dropped.
pub(super) fn lock_dir(path: &Path) -> Result<fs::File, FileError> {
    fs::File::open(path).and_then(|dir| dir.lock().map(|()| dir)).map_err(io_at(path))
}

pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, FileError> {
    serde_json::from_slice(&read(path)?).map_err(|e| content(path, e.to_string()))
}

pub(super) fn replace_json(path: &Path, value: &impl Serialize) -> Result<(), FileError> {
    let json = serde_json::to_vec_pretty(value).map_err(|e| content(path, e.to_string()))?;
    replace(path, &json, Access::Public)
}

/// Writes a new file and syncs it; refuses to overwrite.
pub fn create(path: &Path, bytes: &[u8], access: Access) -> Result<(), FileError> {
    let _storing = panics::storing();
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(access as u32)
        .open(path)
        .map_err(|e| match e.kind() {
            io::ErrorKind::AlreadyExists => FileError::Exists { path: path.to_owned() },
            _ => io_at(path)(e),
        })?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(io_at(path))
}

/// Replaces a file atomically and durably.
pub fn replace(path: &Path, bytes: &[u8], access: Access) -> Result<(), FileError> {
    let _storing = panics::storing();
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let temp = path.with_file_name(name);
    let write = || -> io::Result<()> {
        check_replaceable(path)?;
        // A leftover file would keep its mode, and a link would redirect the write.
        let _ = fs::remove_file(&temp);
        let mut file =
            fs::OpenOptions::new().write(true).create_new(true).mode(access as u32).open(&temp)?;
        file.write_all(bytes)?;
        rename_durably(&temp, path)
    };
    write().map_err(io_at(path))
}

/// Checks that a rename to `path` would not replace a device, a pipe or a socket.
///
/// Otherwise `--out /dev/null`, run by root, would leave a regular file there for all programs.
pub fn check_replaceable(path: &Path) -> io::Result<()> {
    let is_special = fs::metadata(path).is_ok_and(|found| !found.is_file() && !found.is_dir());
    // The link /dev/stdout can lead to a regular file.
    if is_special || (path.is_symlink() && path.parent() == Some(Path::new("/dev"))) {
        return Err(io::Error::other("it is a device, a pipe or a socket, not a regular file"));
    }
    Ok(())
}

/// Syncs the file `from`, renames it to `to`, and syncs the directory.
///
/// # Errors
/// Also those of [`check_replaceable`].
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    check_replaceable(to)?;
    sync(from)?;
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Syncs a file or directory.
///
/// # Errors
/// [`io::ErrorKind::Unsupported`] if its file system cannot sync directories, like some SMB shares.
pub fn sync(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    fs::File::open(path)?.sync_all().map_err(|e| match e.kind() {
        InvalidInput | Unsupported if path.is_dir() => io::Error::new(
            Unsupported,
            "its file system cannot sync directories, so a crash could lose files",
        ),
        _ => e,
    })
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync(path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Reads a file of at most [`FILE_BYTES_MAX`].
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let len = fs::metadata(path).map_err(io_at(path))?.len();
    if len > FILE_BYTES_MAX {
        return Err(content(path, format!("{len} bytes, at most {FILE_BYTES_MAX}")));
    }
    fs::read(path).map_err(io_at(path))
}

/// Reads a small secret file, which may be [`encrypted`]; refuses one that others may read.
pub fn read_secret(path: &Path) -> Result<Zeroizing<Vec<u8>>, FileError> {
    read_unless_mode(path, 0o077)
}

/// Reads a small secret file; refuses one whose mode has any of the bits `forbidden`.
pub(super) fn read_unless_mode(
    path: &Path,
    forbidden: u32,
) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let mode = fs::metadata(path).map_err(io_at(path))?.permissions().mode() & 0o777;
    if mode & forbidden != 0 {
        return Err(FileError::Mode { path: path.to_owned(), mode });
    }
    encrypted::decode(path, read(path)?)
}

pub(super) fn hex_line(secret: &Secret<32>) -> Zeroizing<[u8; 65]> {
    let mut text = Zeroizing::new([b'\n'; 65]);
    hex::encode_to_slice(secret.expose(), &mut text[..64]).expect("64 characters hold 32 bytes");
    text
}

/// Writes 32 secret bytes as one line of hex, mode 0600.
pub fn create_secret32(path: &Path, secret: &Secret<32>) -> Result<(), FileError> {
    create(path, hex_line(secret).as_ref(), Access::Secret)
}

/// Like [`create_secret32`], but atomic, and replaces an existing file.
pub fn replace_secret32(path: &Path, secret: &Secret<32>) -> Result<(), FileError> {
    replace(path, hex_line(secret).as_ref(), Access::Secret)
}

/// Reads a secret, after generating it if the file does not exist.
pub(super) fn ensure_secret32(path: &Path) -> Result<Secret<32>, FileError> {
    ensure_protected(path, &Protection::NONE)
}

fn ensure_protected(path: &Path, protection: &Protection) -> Result<Secret<32>, FileError> {
    if !path.try_exists().map_err(io_at(path))? {
        let mut bytes = [0u8; 32];
        let filled = rand::rngs::SysRng.try_fill_bytes(&mut bytes);
        filled.map_err(|e| content(path, format!("the system's random generator failed: {e}")))?;
        protection.replace(path, hex_line(&Secret::take(&mut bytes)).as_ref())?;
    }
    read_secret32(path)
}

pub(super) fn ensure_signing_key(
    path: &Path,
    protection: &Protection,
) -> Result<SigningKey, FileError> {
    ensure_protected(path, protection).map(|seed| SigningKey::from_bytes(seed.expose()))
}

/// Reads a file written by [`create_secret32`].
pub fn read_secret32(path: &Path) -> Result<Secret<32>, FileError> {
    parse_secret32(path, &read_secret(path)?)
}

pub(super) fn parse_secret32(path: &Path, text: &[u8]) -> Result<Secret<32>, FileError> {
    let mut bytes = [0u8; 32];
    if hex::decode_to_slice(text.trim_ascii(), &mut bytes).is_err() {
        bytes.zeroize();
        return Err(content(path, "not a key file: expected 64 hex characters"));
    }
    Ok(Secret::take(&mut bytes))
}

/// Reads an Ed25519 signing key (identity, log, witness).
pub fn read_signing_key(path: &Path) -> Result<SigningKey, FileError> {
    read_secret32(path).map(|s| SigningKey::from_bytes(s.expose()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_directory_for_keys_gets_a_private_mode() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("keys");
        let mode = || dir.metadata().unwrap().mode() & 0o7777;
        make_dir(&dir).unwrap();
        assert_eq!(mode(), 0o700);
        for (shared, is_accepted) in [(0o755, true), (0o770, true), (0o1777, false)] {
            fs::set_permissions(&dir, fs::Permissions::from_mode(shared)).unwrap();
            assert_eq!((make_dir(&dir).is_ok(), mode()), (is_accepted, shared));
        }
    }

    #[test]
    fn a_socket_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, file) = (dir.path().join("socket"), dir.path().join("file"));
        std::os::unix::net::UnixListener::bind(&socket).unwrap();
        assert!(replace(&socket, b"new", Access::Public).is_err());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "a temporary file is left");
        replace(&file, b"old", Access::Public).unwrap();
        replace(&file, b"new", Access::Public).unwrap();
        assert!(rename_durably(&file, &socket).is_err() && !socket.is_file());
    }

    #[test]
    fn only_the_access_that_a_volume_gave_to_its_group_is_revoked() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
        let cases = [(0o660, 0o600), (0o664, 0o644), (0o640, 0o640), (0o666, 0o666)];
        let file = |mode: u32| dir.path().join(mode.to_string());
        for (before, _) in cases {
            fs::write(file(before), "").unwrap();
            set(&file(before), before).unwrap();
        }
        set(other.path(), 0o660).unwrap();
        std::os::unix::fs::symlink(other.path(), dir.path().join("link")).unwrap();
        let owner = dir.path().metadata().unwrap().uid();
        revoke_group_access(dir.path(), owner + 1);
        assert_eq!(mode(&file(0o660)), 0o660);
        revoke_group_access(dir.path(), owner);
        for (before, after) in cases {
            assert_eq!(mode(&file(before)), after);
        }
        assert_eq!(mode(other.path()), 0o660);
    }

    #[test]
    fn secrets_are_private_never_overwritten_and_never_printed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.key");
        let key = Secret::<32>::from_slice(&[0xa7; 32]).unwrap();
        create_secret32(&path, &key).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read_secret32(&path).unwrap().expose(), &[0xa7; 32]);
        assert!(matches!(create_secret32(&path, &key), Err(FileError::Exists { .. })));

        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let e = read_secret32(&path).unwrap_err().to_string();
        assert!(e.contains("640") && e.contains("chmod 600") && !e.contains("a7a7"), "{e}");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();

        create(&path.with_extension("key.new"), b"leftover", Access::Public).unwrap();
        replace(&path, &[b'a'; 63], Access::Secret).unwrap();
        let e = read_secret32(&path).unwrap_err().to_string();
        assert!(e.contains("64 hex") && !e.contains("aaaa"), "{e}");
    }
}
