//! The errors of the log, and the callback that reports the result of a write.

use super::RECORD_BYTES_MAX;
use super::format;
use super::group::LogOrderError;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, thiserror::Error)]
pub enum WalError {
    #[error("log: cannot {what} {file}: {reason}")]
    Io { what: &'static str, file: PathBuf, reason: String },
    /// Records that were durable cannot be read any more.
    #[error(
        "log: {file} is damaged at offset {offset}: record {seq} is invalid, yet records up to {durable} \
         were durable; acknowledged data is lost on this disk"
    )]
    Damaged { file: PathBuf, offset: u64, seq: u64, durable: u64 },
    #[error("log: segment {file} is missing; restore the file if it was moved away")]
    MissingSegment { file: PathBuf },
    #[error("log: {file} is not a segment of this log; move it away")]
    Stray { file: PathBuf },
    /// A record has a valid checksum but invalid content.
    #[error("log: {file} at offset {offset}: {reason}; this is a bug or a forged file")]
    Corrupt { file: PathBuf, offset: u64, reason: String },
    #[error("log: {file} has format version {version}, this build reads up to {max}; start the newer build again", max = format::FORMAT_VERSION)]
    Newer { file: PathBuf, version: u16 },
    #[error("log: {0}")]
    Order(#[from] LogOrderError),
    #[error("log: an entry of {bytes} bytes is over the limit of {RECORD_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// The log was closed or has failed before.
    #[error("log: stopped: {0}")]
    Stopped(String),
}

impl WalError {
    pub(crate) fn io(what: &'static str, file: &Path, e: io::Error) -> Self {
        Self::Io { what, file: file.to_owned(), reason: e.to_string() }
    }
}

impl From<WalError> for io::Error {
    fn from(e: WalError) -> Self {
        io::Error::other(e)
    }
}

/// Called when a record is durable or has failed.
pub type WriteCallback = Box<dyn FnOnce(Result<(), WalError>) + Send>;
