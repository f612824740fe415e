//! Gives a key's file a new content, and keeps its owner and mode.
//!
//! A crash during a write in place could destroy the only copy of the key. So the new content goes
//! into a second file, which is then renamed. A rename changes only one name of a file, so a file
//! with several hard links is refused.

use quorate_client::exit::Failure;
use quorate_deployment::pki::files;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use tempfile::TempPath;

/// Stands between the key's file name and the random end of the second file's name.
const PARTIAL: &str = ".quorate-partial-";

/// Returns the metadata of a file that has no other hard link.
pub(super) fn only_link(path: &Path) -> Result<Metadata, Failure> {
    let metadata = path.metadata().map_err(|e| Failure::file("read", path, &e))?;
    if metadata.nlink() > 1 {
        let name = path.display();
        return Err(Failure::usage(
            format!("{name} has another hard link, which would keep the key in its old form"),
            format!(
                "list the links with `find MOUNT_POINT -xdev -samefile {name}`, remove the others \
                 or make them symbolic links, and run the command again"
            ),
        ));
    }
    Ok(metadata)
}

/// A complete new file beside the old one. Dropping it deletes the new file.
pub(super) struct Replacement {
    new: TempPath,
    path: PathBuf,
}

impl Replacement {
    /// Writes the file that will replace `path`, which must be canonical.
    pub(super) fn write(path: &Path, content: &[u8]) -> Result<Self, Failure> {
        let old = only_link(path)?;
        let failed = |e: io::Error| Failure::file("write a new file beside", path, &e);
        let dir = path.parent().expect("a canonical path of a file has a parent");
        let mut prefix = path.file_name().unwrap_or_default().to_owned();
        prefix.push(PARTIAL);
        remove_leftovers(dir, &prefix).map_err(failed)?;

        let mut new = tempfile::Builder::new().prefix(&prefix).tempfile_in(dir).map_err(failed)?;
        fchown(new.as_file(), Some(old.uid()), None).map_err(|e| {
            let (name, owner) = (path.display(), old.uid());
            let what = format!("cannot keep user {owner} as the owner of {name}: {e}");
            Failure::usage(what, "run the command as that user")
        })?;
        // An owner outside the file's group cannot keep the group, which has no access to a key.
        let _ = fchown(new.as_file(), None, Some(old.gid()));
        new.as_file().set_permissions(old.permissions()).map_err(failed)?;
        new.write_all(content).and_then(|()| new.as_file().sync_all()).map_err(failed)?;
        Ok(Self { new: new.into_temp_path(), path: path.to_owned() })
    }

    /// Puts the new file in the place of the old one, atomically and durably.
    pub(super) fn finish(self) -> Result<(), Failure> {
        files::rename_durably(&self.new, &self.path)
            .map_err(|e| Failure::file("replace", &self.path, &e))
    }
}

/// Deletes the files of interrupted runs, which may have the key without a passphrase.
fn remove_leftovers(dir: &Path, prefix: &OsStr) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(prefix.as_encoded_bytes()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
