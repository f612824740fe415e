//! Small files that are read and written as a whole: configuration, requests, statements.

use crate::exit::Failure;
use quorate_deployment::pki::files::{self, Access};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read};
use std::path::Path;

/// The field `format` of the JSON files that this crate writes.
///
/// It is the feature level that introduced the format.
pub(crate) const FORMAT: u32 = 3;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads a file of at most 1 MiB.
pub fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut out)?;
    if out.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("the file is over 1 MiB"));
    }
    Ok(out)
}

/// Replaces `path` atomically with the JSON of `value`. Everybody may read the file.
pub fn save(path: &Path, value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_vec(value).map_err(Failure::internal)?;
    Ok(files::replace(path, &text, Access::Public)?)
}

/// Reads the JSON of a `kind` of file, which the commands in `source` write.
pub(crate) fn load<T: DeserializeOwned>(
    path: &Path,
    kind: &str,
    source: &str,
) -> Result<T, Failure> {
    let bytes = read_limited(path).map_err(|e| Failure::file("read", path, &e))?;
    let next = format!("ask for the file that {source} wrote");
    parse(&bytes)
        .map_err(|e| Failure::usage(format!("{} is not {kind}: {e}", path.display()), next))
}

/// Parses JSON of the current format. Errors never quote the text, which may contain a key.
pub(crate) fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    let invalid =
        |e: serde_json::Error| format!("invalid at line {} column {}", e.line(), e.column());
    match serde_json::from_slice::<Header>(text).map_err(invalid)?.format {
        FORMAT => serde_json::from_slice(text).map_err(invalid),
        1 => Err(quorate_core::version::UNREADABLE.into()),
        other => Err(format!("it has format {other}, and this release reads format {FORMAT}")),
    }
}
