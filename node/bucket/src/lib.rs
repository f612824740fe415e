//! Stores named files in an S3 bucket or a directory, for backups and large objects.
//!
//! ```text
//!   Bucket ─▶ s3://BUCKET/PREFIX ─▶ object_store signs and retries ─▶ connector: hyper, rustls
//!          └▶ a path ─▶ directory: write, fsync, rename
//! ```
//!
//! The storage is not trusted. Replies have size and time limits, and callers verify the content.

mod access;
mod connector;
mod directory;
mod s3;
#[cfg(test)]
mod tests;

pub use access::Access;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use quorate_platform::boxed;
use std::io::{self, ErrorKind};
use std::sync::Arc;

/// Files are transferred in one request, and held in memory.
pub const FILE_BYTES_MAX: usize = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    #[error("{0}")]
    Settings(String),
    /// A write or deletion may have taken effect.
    #[error("cannot {verb} {url}: {why}")]
    Failed { verb: &'static str, url: String, why: String },
    #[error("cannot write {url}: {why}")]
    Full { url: String, why: String },
    /// The storage lacks a feature, so a repetition cannot help.
    #[error("cannot use {url}: {why}")]
    Unsuitable { url: String, why: String },
    /// The disk answers, but cannot read this file.
    #[error("cannot read {url}: {why}")]
    Damaged { url: String, why: String },
    #[error("{url} is larger than allowed")]
    TooLarge { url: String },
}

/// A file in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name as [`Bucket::get`] takes it.
    pub name: String,
    pub bytes: u64,
    /// Unix time by the storage's clock.
    pub modified_ms: u64,
}

/// Reports absent files as [`ErrorKind::NotFound`], and oversized ones as [`ErrorKind::FileTooLarge`].
#[async_trait]
trait Backend: Send + Sync {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()>;
    async fn get(&self, name: &str, max_bytes: u64) -> io::Result<Bytes>;
    async fn size(&self, name: &str) -> io::Result<u64>;
    async fn delete(&self, name: &str) -> io::Result<()>;
    fn list(&self, folder: &str) -> BoxStream<'static, io::Result<Entry>>;
}

/// A place for files with names like `a/b/c`. It is displayed as its URL.
#[derive(Clone)]
pub struct Bucket {
    url: Arc<str>,
    backend: Arc<dyn Backend>,
}

impl std::fmt::Display for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

impl Bucket {
    /// Prepares access to `s3://BUCKET/PREFIX` or a directory, which the first write creates.
    pub fn open(url: &str, access: &Access) -> Result<Self, BucketError> {
        Self::open_with(url, access, None)
    }

    /// Like [`Self::open`], but each request waits out four minutes of throttling or outage.
    ///
    /// It calls `announce` with the cause, at most every few seconds.
    pub fn open_patient(
        url: &str,
        access: &Access,
        announce: fn(&str),
    ) -> Result<Self, BucketError> {
        Self::open_with(url, access, Some(announce))
    }

    fn open_with(
        url: &str,
        access: &Access,
        announce: Option<fn(&str)>,
    ) -> Result<Self, BucketError> {
        let trimmed = url.trim_end_matches('/');
        let backend: Arc<dyn Backend> = match trimmed.strip_prefix("s3://") {
            Some(location) if is_name(location) => {
                Arc::new(s3::S3::open(location, access, announce)?)
            }
            None if is_directory(url) => Arc::new(directory::Directory::new(url)),
            // The URL is not repeated, because it may contain a password.
            _ => return Err(BucketError::Settings(URL_ADVICE.into())),
        };
        Ok(Self { url: trimmed.into(), backend })
    }

    /// Creates or replaces a file atomically and durably.
    #[boxed]
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), BucketError> {
        let written = match bytes.len() {
            ..=FILE_BYTES_MAX => self.backend.put(self.checked(name)?, bytes).await,
            _ => Err(ErrorKind::FileTooLarge.into()),
        };
        written.map_err(|e| self.error("write", name, &e))
    }

    /// Reads a file of at most `max_bytes`, if it exists.
    #[boxed]
    pub async fn get(&self, name: &str, max_bytes: u64) -> Result<Option<Bytes>, BucketError> {
        let read = self.backend.get(self.checked(name)?, max_bytes).await;
        optional(read).map_err(|e| match self.error("read", name, &e) {
            BucketError::Failed { url, why, .. } if e.raw_os_error() == Some(EIO) => {
                BucketError::Damaged { url, why }
            }
            other => other,
        })
    }

    /// Returns a file's size in bytes, if it exists.
    #[boxed]
    pub async fn size(&self, name: &str) -> Result<Option<u64>, BucketError> {
        let size = self.backend.size(self.checked(name)?).await;
        optional(size).map_err(|e| self.error("look up", name, &e))
    }

    /// Deletes a file, if it exists.
    #[boxed]
    pub async fn delete(&self, name: &str) -> Result<(), BucketError> {
        let deleted = self.backend.delete(self.checked(name)?).await;
        optional(deleted).map(drop).map_err(|e| self.error("delete", name, &e))
    }

    /// Lists the files below `folder`, which may be `""`, in any order. Skips invalid names.
    pub fn list(&self, folder: &str) -> BoxStream<'static, Result<Entry, BucketError>> {
        let (bucket, folder) = (self.clone(), folder.trim_end_matches('/').to_owned());
        if let (false, Err(e)) = (folder.is_empty(), self.checked(&folder)) {
            return stream::iter([Err(e)]).boxed();
        }
        let valid = self.backend.list(&folder).try_filter(|e| std::future::ready(is_name(&e.name)));
        valid.map_err(move |e| bucket.error("list", &folder, &e)).boxed()
    }

    fn checked<'a>(&self, name: &'a str) -> Result<&'a str, BucketError> {
        let invalid = || self.error("use", name, &ErrorKind::InvalidFilename.into());
        is_name(name).then_some(name).ok_or_else(invalid)
    }

    fn error(&self, verb: &'static str, name: &str, e: &io::Error) -> BucketError {
        let url = format!("{self}/{}", name.escape_default());
        match e.kind() {
            ErrorKind::FileTooLarge => BucketError::TooLarge { url },
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                BucketError::Full { url, why: e.to_string() }
            }
            ErrorKind::Unsupported => {
                BucketError::Unsuitable { url: self.to_string(), why: e.to_string() }
            }
            _ => BucketError::Failed { verb, url, why: e.to_string() },
        }
    }
}

/// The error number of a bad sector or a wrong checksum. It is the same on every Unix.
const EIO: i32 = 5;

const URL_ADVICE: &str =
    "invalid URL: write s3://BUCKET/PREFIX, with only letters, digits and -_./ in it";

/// Whether `url` is a path, and not a mistyped URL such as `s3//bucket` or `host:/path`.
fn is_directory(url: &str) -> bool {
    let (first, rest) = url.split_once('/').unwrap_or((url, ""));
    let is_scheme = first.eq_ignore_ascii_case("s3")
        || first.contains(':')
        || (first.starts_with(char::is_alphabetic) && rest.starts_with('/'));
    !url.is_empty() && !is_scheme && !url.contains("://")
}

/// Whether a name needs no escaping and cannot leave its folder.
fn is_name(name: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_./".contains(&b);
    let visible = |part: &str| !part.is_empty() && !part.starts_with('.');
    name.len() <= 500 && name.bytes().all(plain) && name.split('/').all(visible)
}

fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
