//! Files that only their owner may read: keys, shares, results of disclosure orders.

use crate::exit::{Exit, Failure};
use quorate_core::types::Secret;
use quorate_deployment::pki::files::{self, Access, FileError};
use quorate_protocol::code::ErrorCode;
use std::path::Path;
use zeroize::Zeroizing;

/// Writes a new file with mode 0600; never replaces one. An error begins with "cannot" and `doing`.
pub fn create(path: &Path, bytes: &[u8], doing: &str) -> Result<(), Failure> {
    files::create(path, bytes, Access::Secret).map_err(|e| failure(&e, doing, path))
}

/// Reads a file of at most 256 KiB. Refuses a file that others may read.
pub fn read(path: &Path, doing: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    files::read_secret(path).map_err(|e| failure(&e, doing, path))
}

/// Parses a secret key from 64 hex characters, without leaving copies in memory.
pub fn parse_seed(text: &str) -> Result<Secret<32>, &'static str> {
    let mut seed = Zeroizing::new([0u8; 32]);
    hex::decode_to_slice(text, seed.as_mut()).map_err(|_| "the key is not 64 hex characters")?;
    Ok(Secret::take(&mut seed))
}

fn failure(e: &FileError, doing: &str, path: &Path) -> Failure {
    let name = path.display();
    match e {
        FileError::Io { source, .. } => Failure::file(doing, path, source),
        FileError::Mode { .. } => Failure::usage(
            format!("{name}: others may read this file"),
            format!("run chmod 600 {name}; if anybody could have read it, replace the secret"),
        ),
        FileError::Exists { .. } => {
            let next = "name another file, or move that one away";
            Failure::new(
                Exit::Failed,
                ErrorCode::File,
                format!("cannot {doing} {name}: it exists"),
                next,
            )
        }
        FileError::Content { .. } => Failure::usage(e, "check the file"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn only_its_owner_reads_it_and_nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        create(&path, b"first", "write").unwrap();
        assert_eq!(read(&path, "read").unwrap().as_slice(), b"first");
        let again = create(&path, b"second", "write the key to").unwrap_err();
        assert!(again.what.contains("cannot write the key to"), "{again}");
        assert_eq!(read(&path, "read").unwrap().as_slice(), b"first");

        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        let open = read(&path, "read").unwrap_err();
        assert_eq!(open.exit, Exit::Usage);
        assert!(open.next.contains("chmod 600"), "{open}");
        let gone = read(&dir.path().join("none"), "read the share").unwrap_err();
        assert!(gone.what.contains("cannot read the share"), "{gone}");
    }
}
