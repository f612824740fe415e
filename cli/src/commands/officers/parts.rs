//! Writes the directories of an order's result, and reads its signed parts.

use super::statements::wrong;
use crate::audit::results::signed_by;
use quorate_client::exit::{Exit, Failure};
use quorate_deployment::pki::Descriptor;
use quorate_protocol::api::disclosure::{DisclosureError, PART_JSON_BYTES_MAX, Part, SignedPart};
use quorate_protocol::code::ErrorCode;
use std::io::Read as _;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub(crate) const PARTS_MAX: usize = 100_000;

/// Creates `partial`, which [`finish_dir`] renames to `target`.
pub(crate) fn begin_dir(partial: &Path, target: &Path) -> Result<(), Failure> {
    if target.exists() {
        return Err(wrong(format!("{} is there already", target.display())));
    }
    let made = std::fs::DirBuilder::new().mode(0o700).create(partial);
    made.map_err(|e| Failure::file("create the directory", partial, &e))
}

/// Renames `partial` on success and deletes it on failure, so that `target` is always complete.
pub(crate) fn finish_dir<T>(
    partial: &Path,
    target: &Path,
    written: Result<T, Failure>,
) -> Result<T, Failure> {
    let rename =
        || std::fs::rename(partial, target).map_err(|e| Failure::file("write", target, &e));
    let result = written.and_then(|value| rename().map(|()| value));
    result.inspect_err(|_| drop(std::fs::remove_dir_all(partial)))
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
    let file = match std::fs::File::open(path) {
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
