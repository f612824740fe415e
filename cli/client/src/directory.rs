//! Reads and writes files whose names come from other people.
//!
//! A [`Directory`] opens one path component at a time, relative to a handle, and follows no symbolic
//! link. So no path leaves it, even if another process changes the directory meanwhile.

use crate::exit::Failure;
use quorate_deployment::pki::files;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Seek};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// Longest file name on common file systems.
const NAME_BYTES_MAX: usize = 255;
/// Most components of a plain path. Telegram uses four.
const PLAIN_DEPTH_MAX: usize = 8;
/// Longest part of a name that [`safe_name`] keeps.
const SAFE_NAME_BYTES_MAX: usize = 100;

/// An open directory that paths cannot leave.
#[derive(Debug)]
pub struct Directory {
    handle: OwnedFd,
    /// For error messages only.
    path: PathBuf,
}

impl Directory {
    /// Opens the directory of `file`, a path that the user chose. Also returns the file's name.
    pub fn containing(file: &Path) -> Result<(Self, &Path), Failure> {
        let (Some(parent), Some(name)) = (file.parent(), file.file_name()) else {
            return Err(Failure::usage(format!("{} is no file", file.display()), "name a file"));
        };
        files::check_replaceable(file).map_err(|e| Failure::file("use", file, &e))?;
        let path = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        let handle = fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let handle = handle.map_err(|e| Failure::file("open the directory", path, &e.into()))?;
        Ok((Self { handle, path: path.to_owned() }, name.as_ref()))
    }

    /// Opens the directory `path`. With `create`, missing directories are made with mode 0700.
    fn descend(&self, path: &Path, create: bool) -> io::Result<OwnedFd> {
        let mut handle = self.handle.try_clone()?;
        for name in components(path)? {
            if create {
                match fs::mkdirat(&handle, name, Mode::RWXU) {
                    Ok(()) | Err(Errno::EXIST) => {}
                    Err(e) => return Err(e.into()),
                }
            }
            handle = open_entry(&handle, name, FileType::Directory)?;
        }
        Ok(handle)
    }

    fn parent<'p>(&self, path: &'p Path, create: bool) -> io::Result<(OwnedFd, &'p OsStr)> {
        let mut names = components(path)?;
        let name = names.pop().ok_or(ErrorKind::InvalidFilename)?;
        Ok((self.descend(&PathBuf::from_iter(names), create)?, name))
    }

    /// Opens a regular file for reading.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        let (parent, name) = self.parent(path, false)?;
        open_entry(&parent, name, FileType::RegularFile).map(File::from)
    }

    /// Lists the paths of the entries of `path`, each with whether it is a directory.
    pub fn list(&self, path: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
        let (handle, mut entries) = (self.descend(path, false)?, Vec::new());
        for entry in fs::Dir::read_from(&handle)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                let is_dir = file_type(&handle, name).is_ok_and(|t| t == FileType::Directory);
                entries.push((path.join(name), is_dir));
            }
        }
        Ok(entries)
    }

    /// Makes all writes to the directory's file system durable, at the cost of one sync.
    pub fn sync_file_system(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        fs::syncfs(&self.handle)?;
        #[cfg(not(target_os = "linux"))]
        fs::sync();
        Ok(())
    }

    /// Opens a hidden file with mode 0600 for appending. The same `purpose` finds it again.
    pub fn partial(&self, purpose: &[u8]) -> Result<PartialFile<'_>, Failure> {
        let name = format!(".quorate-{}.partial", &blake3::hash(purpose).to_hex()[..24]);
        let open = || {
            let flags = OFlags::RDWR | OFlags::CREATE | OFlags::APPEND | ENTRY_FLAGS;
            let file = File::from(fs::openat(&self.handle, &name, flags, Mode::RUSR | Mode::WUSR)?);
            let about = file.metadata()?;
            // In a shared directory, another user may have prepared the file to read it later.
            let shared = fs::fstat(&self.handle)?.st_mode & 0o022 != 0;
            if !about.is_file() || about.nlink() != 1 || (shared && about.uid() != user_id()) {
                return Err(io::Error::other("it is not a private file of this user"));
            }
            if matches!(file.try_lock(), Err(std::fs::TryLockError::WouldBlock)) {
                return Err(io::Error::other("another process is writing it"));
            }
            Ok(file)
        };
        let file = open().map_err(|e| Failure::file("write", &self.path.join(&name), &e))?;
        Ok(PartialFile { file, dir: self, name })
    }
}

/// Whether [`Directory::partial`] may have made a file with this name.
pub fn is_partial(name: &str) -> bool {
    name.starts_with(".quorate-") && name.ends_with(".partial")
}

#[allow(unsafe_code)]
fn user_id() -> u32 {
    // SAFETY: takes no arguments and cannot fail.
    unsafe { libc::geteuid() }
}

/// Without `NONBLOCK`, opening a named pipe would wait for ever.
const ENTRY_FLAGS: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

fn components(path: &Path) -> io::Result<Vec<&OsStr>> {
    let names = path.components().filter(|c| *c != Component::CurDir).map(|c| match c {
        Component::Normal(name) => Ok(name),
        _ => Err(io::Error::other("the path is absolute or contains '..'")),
    });
    names.collect()
}

fn file_type(dir: &OwnedFd, name: &OsStr) -> io::Result<FileType> {
    Ok(FileType::from_raw_mode(fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode))
}

fn open_entry(dir: &OwnedFd, name: &OsStr, expected: FileType) -> io::Result<OwnedFd> {
    let problem = match file_type(dir, name)? {
        found if found == expected => {
            return Ok(fs::openat(dir, name, ENTRY_FLAGS, Mode::empty())?);
        }
        FileType::Symlink => "is a symbolic link",
        _ if expected == FileType::Directory => "is not a directory",
        _ => "is not a regular file",
    };
    Err(io::Error::other(format!("{} {problem}", name.display())))
}

/// A file that gets its name only when it is complete. Dropping it keeps it for another attempt.
#[derive(Debug)]
pub struct PartialFile<'a> {
    /// The open file.
    pub file: File,
    dir: &'a Directory,
    name: String,
}

impl PartialFile<'_> {
    /// Moves the file to `path` in its directory.
    ///
    /// Without `replace`, an existing file is kept. Other content in it gives [`ErrorKind::AlreadyExists`].
    pub fn finish(&self, path: &Path, replace: bool) -> io::Result<()> {
        let (parent, name) = self.dir.parent(path, true)?;
        if replace || file_type(&parent, name).is_err_and(|e| e.kind() == ErrorKind::NotFound) {
            self.file.sync_all()?;
            return Ok(fs::renameat(&self.dir.handle, &self.name, &parent, name)?);
        }
        let existing = File::from(open_entry(&parent, name, FileType::RegularFile)?);
        let same_length = existing.metadata()?.len() == self.file.metadata()?.len();
        if !same_length || hash(&existing)? != hash(&self.file)? {
            let why = "a file with other content has this name";
            return Err(io::Error::new(ErrorKind::AlreadyExists, why));
        }
        self.discard();
        Ok(())
    }

    /// Moves the file to `path` without a sync, and replaces any file there.
    ///
    /// Until [`Directory::sync_file_system`], a power failure can leave it damaged under that name.
    pub fn finish_unsynced(&self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.dir.parent(path, true)?;
        Ok(fs::renameat(&self.dir.handle, &self.name, &parent, name)?)
    }

    /// Deletes the file, if that is possible.
    pub fn discard(&self) {
        let _ = fs::unlinkat(&self.dir.handle, &self.name, AtFlags::empty());
    }

    /// Makes the error for a failed write.
    pub fn unwritable(&self, error: &io::Error) -> Failure {
        Failure::file("write", &self.dir.path.join(&self.name), error)
    }
}

pub(crate) fn hash(mut file: &File) -> io::Result<blake3::Hash> {
    file.rewind()?;
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
}

/// Whether a path that another person chose can be created as it is.
///
/// Hidden names configure shells and other programs, and a leading `-` turns `*` into an option.
pub fn is_plain(path: &str) -> bool {
    let plain = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.');
    // U+202D and U+202E override the direction of text, which disguises a file's extension.
    let misleading = |c: char| c.is_control() || matches!(c, '\\' | '\u{202d}' | '\u{202e}');
    path.split('/').all(plain)
        && path.split('/').count() <= PLAIN_DEPTH_MAX
        && !path.starts_with(['-', '~'])
        && !path.contains(misleading)
}

/// Makes a plain file name from an object's id and the harmless characters of `name`.
pub fn safe_name(object: &quorate_core::types::BlobId, name: &str) -> String {
    let name = name.replace(|c: char| !c.is_alphanumeric() && !matches!(c, '.' | '-'), "_");
    // Keep the end, which has the file extension.
    match &name[name.ceil_char_boundary(name.len().saturating_sub(SAFE_NAME_BYTES_MAX))..] {
        "" => object.to_string(),
        name => format!("{object}-{name}"),
    }
}

/// Converts bytes to text. A byte that is not UTF-8 becomes U+FFFD and two hex digits.
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        text.extend(chunk.invalid().iter().map(|byte| format!("\u{fffd}{byte:02X}")));
    }
    text
}

/// Undoes [`escape`]. It never produces an ASCII character, such as `/` or `.`, from hex digits.
pub fn unescape(text: &str) -> PathBuf {
    let mut pieces = text.split('\u{fffd}');
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        match piece.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte @ 0x80..) => bytes.extend([byte].into_iter().chain(piece[2..].bytes())),
            _ => bytes.extend("\u{fffd}".bytes().chain(piece.bytes())),
        }
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn only_harmless_relative_paths_are_plain() {
        for good in ["photos/a.jpg", "files/-a b (1).pdf", "x", &"n".repeat(255)] {
            assert!(is_plain(good), "{good}");
        }
        let (long, deep) = ("n".repeat(256), "a/".repeat(8) + "b");
        for bad in ["", "/a", "a/", "a//b", "a/../b", "a/.git/x", "-rf", "a\nb", &long, &deep] {
            assert!(!is_plain(bad), "{bad}");
        }
    }

    #[test]
    fn a_files_name_leads_nowhere_else() {
        let id = quorate_core::types::BlobId([1; 16]);
        let named = |name| safe_name(&id, name);
        assert_eq!(named("a cat.jpg"), format!("{id}-a_cat.jpg"));
        assert_eq!(named("../../etc/passwd"), format!("{id}-.._.._etc_passwd"));
        assert_eq!(named("a\0b\n"), format!("{id}-a_b_"));
        let long = safe_name(&id, &format!("{}.mp4", "ü".repeat(300)));
        assert!(long.len() <= 33 + SAFE_NAME_BYTES_MAX && long.ends_with("ü.mp4"), "{long}");
        assert_eq!(named(""), id.to_string());
    }

    #[test]
    fn escaped_names_round_trip_and_cannot_hide_a_dot() {
        for name in [b"a\xffb\xfe", "\u{fffd}2Essh".as_bytes(), "é\u{fffd}".as_bytes()] {
            assert_eq!(unescape(&escape(name)).as_os_str().as_bytes(), name);
        }
    }

    #[test]
    fn files_are_compared_to_their_end() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("a");
        let (dir, name) = Directory::containing(&path).unwrap();
        let write = |bytes: &[u8]| {
            let mut partial = dir.partial(bytes).unwrap();
            partial.file.write_all(bytes).unwrap();
            partial.finish(name, false).map_err(|e| e.kind())
        };
        let mut long = vec![7; 200_000];
        assert_eq!((write(&long), write(&long)), (Ok(()), Ok(())));
        assert_eq!(write(&long[1..]), Err(ErrorKind::AlreadyExists));
        long[199_999] = 8;
        assert_eq!(write(&long), Err(ErrorKind::AlreadyExists));
    }

    #[test]
    fn a_device_is_no_target() {
        for device in ["/dev/null", "/dev/stdout"] {
            assert!(Directory::containing(device.as_ref()).is_err(), "{device}");
        }
    }

    #[test]
    fn a_link_in_place_of_a_partial_file_is_refused() {
        let tmp = tempfile::tempdir().unwrap();
        let victim = tmp.path().join("victim");
        let (dir, name) = Directory::containing(&victim).unwrap();
        let path = tmp.path().join(dir.partial(b"x").unwrap().name);
        dir.partial(b"x").unwrap().finish(name, false).unwrap();
        for link in [std::os::unix::fs::symlink, std::fs::hard_link] {
            link(&victim, &path).unwrap();
            assert!(dir.partial(b"x").is_err());
            std::fs::remove_file(&path).unwrap();
        }
    }
}
