//! Writes the directories of an order's result, and reads its signed parts.

use quorate_audit::results::signed_by;
use quorate_authz::periods::KeyStanding;
use quorate_client::exit::{Exit, Failure};
use quorate_deployment::pki::{Descriptor, files};
use quorate_protocol::api::disclosure::{DisclosureError, PART_JSON_BYTES_MAX, Part, SignedPart};
use quorate_protocol::code::ErrorCode;
use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

pub(crate) const PARTS_MAX: usize = 100_000;

/// A directory in which outputs stay until they are complete. Dropping it removes it.
pub(crate) struct StagingDir {
    path: PathBuf,
    /// Tells a running command from one that was interrupted.
    _lock: File,
}

impl StagingDir {
    /// Creates it next to `out`, or takes over the one that an interrupted command has left.
    pub(crate) fn beside(out: &Path) -> Result<Self, Failure> {
        let name = out.file_name().unwrap_or_default().display();
        let path = out.with_file_name(format!("{name}.quorate-partial"));
        let locked =
            lock_empty_dir(&path).map_err(|e| Failure::file("create the directory", &path, &e))?;
        let what = format!("another command is writing {}", out.display());
        let _lock =
            locked.ok_or_else(|| Failure::usage(what, "wait for it, or give another --out"))?;
        Ok(Self { path, _lock })
    }

    /// Returns where to write what will become `target`, which must not exist.
    pub(crate) fn path_for(&self, target: &Path) -> Result<PathBuf, Failure> {
        match target.file_name().filter(|_| !target.exists()) {
            Some(name) => Ok(self.path.join(name)),
            None => {
                let what = format!("{} is there already", target.display());
                Err(Failure::usage(what, "move it away, or give another --out"))
            }
        }
    }

    /// Like [`Self::path_for`], but also creates a directory there.
    pub(crate) fn dir_for(&self, target: &Path) -> Result<PathBuf, Failure> {
        let path = self.path_for(target)?;
        let made = fs::DirBuilder::new().mode(0o700).create(&path);
        made.map_err(|e| Failure::file("create the directory", &path, &e)).map(|()| path)
    }

    /// Syncs an output, and gives it its final name.
    pub(crate) fn publish(&self, target: &Path) -> Result<(), Failure> {
        move_durably(&self.path_for(target)?, target)
    }
}

/// Syncs a file or a directory with all that is in it, and renames it.
pub(crate) fn move_durably(from: &Path, to: &Path) -> Result<(), Failure> {
    let moved = sync_tree(from).and_then(|()| files::rename_durably(from, to));
    moved.map_err(|e| Failure::file("write", to, &e))
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Returns `None` if another process uses the directory.
fn lock_empty_dir(path: &Path) -> io::Result<Option<File>> {
    if let Err(e) = fs::DirBuilder::new().mode(0o700).create(path) {
        let found = path.symlink_metadata().map_err(|_| e)?;
        // Another owner could read or redirect the decrypted files.
        if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other("it exists, and is not a directory of yours"));
        }
    }
    let dir = File::open(path)?;
    // The former holder may have removed it meanwhile. Some file systems have no locks.
    if matches!(dir.try_lock(), Err(TryLockError::WouldBlock))
        || dir.metadata()?.ino() != path.symlink_metadata()?.ino()
    {
        return Ok(None);
    }
    for entry in fs::read_dir(path)? {
        let left = entry?.path();
        fs::remove_dir_all(&left).or_else(|_| fs::remove_file(&left))?;
    }
    Ok(Some(dir))
}

fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    files::sync(path)
}

pub(crate) fn altered(why: impl std::fmt::Display) -> Failure {
    let next = "nothing was decrypted; ask the home for the whole result again, and tell the court that this one was changed or is damaged";
    Failure::new(Exit::Failed, ErrorCode::Result, format!("the result is refused: {why}"), next)
}

/// Reads parts 1, 2, … of a result, and checks that a node of the home signed each.
///
/// Adds the home to `retired` if the key of such a node is.
pub(crate) fn read_parts(
    home: &Descriptor,
    path: impl Fn(usize) -> PathBuf,
    retired: &mut BTreeSet<String>,
) -> Result<Vec<Part>, Failure> {
    let mut parts = Vec::new();
    while let Some(part) = read_part(&path(parts.len() + 1))? {
        let by = (part.certificate.as_str(), part.signature.as_str());
        let signed = signed_by(home, &part.part.manifest, by);
        let (_, standing) =
            signed.map_err(|why| altered(DisclosureError::Part { part: parts.len() + 1, why }))?;
        retired.extend((standing == KeyStanding::Retired).then(|| home.id.clone()));
        parts.push(part.part);
    }
    Ok(parts)
}

fn read_part(path: &Path) -> Result<Option<SignedPart>, Failure> {
    let failed = |e: &std::io::Error| Failure::file("read", path, e);
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(failed(&e)),
    };
    let mut bytes = Vec::new();
    let most = PART_JSON_BYTES_MAX as u64;
    file.take(most + 1).read_to_end(&mut bytes).map_err(|e| failed(&e))?;
    if bytes.len() as u64 > most {
        return Err(altered(format!("{} is too long", path.display())));
    }
    let part = serde_json::from_slice(&bytes);
    let part = part.map_err(|e| altered(format!("{}: {e}", path.display())))?;
    Ok(Some(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_or_a_directory_of_another_user_is_not_used_for_staging() {
        let dir = tempfile::tempdir().unwrap();
        let [link, foreign] = ["link", "foreign"].map(|name| dir.path().join(name));
        fs::create_dir(&foreign).unwrap();
        std::os::unix::fs::symlink(&foreign, &link).unwrap();
        assert!(lock_empty_dir(&link).is_err());
        // Only root can give a directory away.
        let is_foreign = std::os::unix::fs::chown(&foreign, Some(54321), None).is_ok();
        assert_eq!(lock_empty_dir(&foreign).is_err(), is_foreign);
    }

    #[test]
    fn a_repeated_command_replaces_the_directory_of_an_interrupted_one_but_not_of_a_running_one() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("result");
        let first = StagingDir::beside(&target).unwrap();
        let part = first.dir_for(&target).unwrap().join("part");
        fs::write(&part, "half").unwrap();
        assert!(StagingDir::beside(&target).is_err_and(|e| e.what.contains("another command")));
        assert!(part.exists() && !target.exists());

        // A process that is killed loses its lock, and runs no destructor.
        first._lock.unlock().unwrap();
        std::mem::forget(first);
        let second = StagingDir::beside(&target).unwrap();
        second.dir_for(&target).and_then(|_| second.publish(&target)).unwrap();
        drop(second);
        assert_eq!([dir.path(), &target].map(|dir| fs::read_dir(dir).unwrap().count()), [1, 0]);
    }
}
