//! Writes the directories of an order's result, and reads its signed parts.

use super::statements::wrong;
use crate::audit::results::signed_by;
use quorate_client::exit::{Exit, Failure};
use quorate_deployment::pki::Descriptor;
use quorate_protocol::api::disclosure::{DisclosureError, PART_JSON_BYTES_MAX, Part, SignedPart};
use quorate_protocol::code::ErrorCode;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub(crate) const PARTS_MAX: usize = 100_000;

/// A hidden directory that gets the name of its target once it is complete.
pub(crate) struct PartialDir {
    pub(crate) path: PathBuf,
    target: PathBuf,
    /// Tells a running command from one that was interrupted.
    _lock: File,
}

impl PartialDir {
    /// Creates the directory. It replaces the one that an interrupted command has left.
    pub(crate) fn begin(target: &Path) -> Result<Self, Failure> {
        if target.exists() {
            return Err(wrong(format!("{} is there already", target.display())));
        }
        let name = target.file_name().unwrap_or_default().display();
        let path = target.with_file_name(format!(".quorate-{name}.partial"));
        let lock = || {
            let dir = File::open(&path)?;
            match dir.try_lock() {
                Err(TryLockError::WouldBlock) => {
                    Err(io::Error::other("another process is writing it"))
                }
                _ => Ok(dir),
            }
        };
        let create = || {
            if path.is_dir() {
                let _lock = lock()?;
                fs::remove_dir_all(&path)?;
            }
            fs::DirBuilder::new().mode(0o700).create(&path).and_then(|()| lock())
        };
        let _lock = create().map_err(|e| Failure::file("create the directory", &path, &e))?;
        Ok(Self { path, target: target.into(), _lock })
    }

    /// Renames it on success and deletes it on failure, so that the target is always complete.
    pub(crate) fn finish<T>(self, written: Result<T, Failure>) -> Result<T, Failure> {
        let Self { path, target, .. } = &self;
        let rename = || fs::rename(path, target).map_err(|e| Failure::file("write", target, &e));
        let result = written.and_then(|value| rename().map(|()| value));
        result.inspect_err(|_| drop(fs::remove_dir_all(path)))
    }
}

pub(crate) fn altered(why: impl std::fmt::Display) -> Failure {
    let next = "nothing was decrypted; ask the home for the whole result again, and tell the court that this one was changed or is damaged";
    Failure::new(Exit::Failed, ErrorCode::Result, format!("the result is refused: {why}"), next)
}

/// Reads parts 1, 2, … of a result, and checks that a node of the home signed each.
pub(crate) fn read_parts(
    home: &Descriptor,
    path: impl Fn(usize) -> PathBuf,
) -> Result<Vec<Part>, Failure> {
    let mut parts = Vec::new();
    while let Some(part) = read_part(&path(parts.len() + 1))? {
        let by = (part.certificate.as_str(), part.signature.as_str());
        let signed = signed_by(home, &part.part.manifest, by);
        signed.map_err(|why| altered(DisclosureError::Part { part: parts.len() + 1, why }))?;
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
    fn a_repeated_command_replaces_the_directory_of_an_interrupted_one_but_not_of_a_running_one() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("result");
        let first = PartialDir::begin(&target).unwrap();
        fs::write(first.path.join("part"), "half").unwrap();
        assert!(PartialDir::begin(&target).is_err_and(|e| e.what.contains("another process")));
        assert!(first.path.join("part").exists());

        // A process that another test starts could keep a closed file locked for a moment.
        first._lock.unlock().unwrap();
        PartialDir::begin(&target).unwrap().finish(Ok(())).unwrap();
        assert_eq!([dir.path(), &target].map(|dir| fs::read_dir(dir).unwrap().count()), [1, 0]);
    }
}
