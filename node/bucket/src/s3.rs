//! Files in a bucket of an S3-compatible server.

use crate::access::{ADDRESSING, Access, ENDPOINT, KEY_ID, REGION, SECRET, TOKEN};
use crate::connector::{self, Connector};
use crate::{Backend, BucketError, Entry};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use std::io::{self, ErrorKind};
use std::time::Duration;

/// Timeout of a request with its retries, without the time to transfer a file.
const REQUEST_S_MAX: u64 = 30;
const BYTES_PER_S_MIN: u64 = 128 << 10;
const RETRIES_MAX: usize = 3;
/// How long a patient request is repeated. It is signed once, and servers accept that for minutes.
const PATIENCE_S: u64 = 240;

pub struct S3 {
    store: AmazonS3,
    /// Empty, or ends with a slash.
    prefix: String,
    /// Timeout of a request without the time to transfer a file.
    request_s_max: u64,
}

impl S3 {
    /// `location` is `BUCKET` or `BUCKET/PREFIX`. With `announce`, requests are patient.
    pub fn open(
        location: &str,
        access: &Access,
        announce: Option<fn(&str)>,
    ) -> Result<Self, BucketError> {
        let location = format!("{location}/");
        let (bucket, prefix) = location.split_once('/').unwrap_or_default();
        let region = access.get(REGION)?.unwrap_or("us-east-1");
        let amazon = format!("https://s3.{region}.amazonaws.com");
        let endpoint = access.get(ENDPOINT)?.unwrap_or(&amazon);
        let invalid = || access.invalid(format!("{ENDPOINT} must be like https://HOST:PORT"));
        let mut url = url::Url::parse(endpoint).map_err(|_| invalid())?;
        let is_virtual = match access.get(ADDRESSING)? {
            None | Some("path") => false,
            Some("virtual") => true,
            Some(_) => return Err(access.invalid(format!("{ADDRESSING} must be path or virtual"))),
        };
        if is_virtual {
            let no_name = || access.invalid(format!("{ADDRESSING}=virtual needs a host name"));
            let host = format!("{bucket}.{}", url.domain().ok_or_else(no_name)?);
            url.set_host(Some(&host)).map_err(|_| invalid())?;
        }
        let (max_retries, patience_s) = match announce {
            Some(_) => (usize::MAX, PATIENCE_S),
            None => (RETRIES_MAX, 0),
        };
        let retry_timeout = Duration::from_secs(PATIENCE_S);
        let origin = url.origin().ascii_serialization();
        let mut builder = AmazonS3Builder::new()
            .with_access_key_id(access.require(KEY_ID)?)
            .with_secret_access_key(access.require(SECRET)?)
            .with_bucket_name(bucket)
            .with_region(region)
            .with_endpoint(&origin)
            .with_disable_bulk_delete(true)
            .with_virtual_hosted_style_request(is_virtual)
            // A bucket with Object Lock refuses a write without a checksum.
            .with_checksum_algorithm(Checksum::SHA256)
            .with_retry(RetryConfig { max_retries, retry_timeout, ..RetryConfig::default() });
        if let Some(token) = access.get(TOKEN)? {
            builder = builder.with_token(token);
        }
        let ca_file = access.ca_file();
        let unreadable = |e| access.invalid(format!("CA file {}: {e}", ca_file.display()));
        let is_origin = url.as_str() == format!("{origin}/") && origin.parse::<http::Uri>().is_ok();
        let tls = match url.scheme() {
            "https" if is_origin => Some(connector::tls(&ca_file).map_err(unreadable)?),
            "http" if is_origin => None,
            _ => return Err(invalid()),
        };
        let store = builder.with_http_connector(Connector::new(tls, announce)).build();
        let store = store.map_err(|e| access.invalid(e))?;
        Ok(Self { store, prefix: prefix.to_owned(), request_s_max: REQUEST_S_MAX + patience_s })
    }

    /// Returns the timeout in seconds for a request that transfers about `bytes`.
    fn seconds(&self, bytes: u64) -> u64 {
        self.request_s_max + bytes / BYTES_PER_S_MIN
    }

    fn path(&self, name: &str) -> Path {
        format!("{}{name}", self.prefix).into()
    }
}

/// Awaits a request, and reduces its error to the cause.
async fn timed<T>(
    seconds: u64,
    request: impl Future<Output = object_store::Result<T>>,
) -> io::Result<T> {
    match tokio::time::timeout(Duration::from_secs(seconds), request).await {
        Ok(result) => result.map_err(|e| cause(&e)),
        Err(_) => Err(io::Error::other(format!("no answer within {seconds} s; check the server"))),
    }
}

fn cause(e: &object_store::Error) -> io::Error {
    if let object_store::Error::NotFound { .. } = e {
        return ErrorKind::NotFound.into();
    }
    let cause = connector::root_cause(e);
    // Parse errors quote the server.
    let text: String = cause.to_string().chars().filter(|c| !c.is_control()).take(400).collect();
    match cause.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(ErrorKind::StorageFull) => io::Error::new(ErrorKind::StorageFull, text),
        _ => io::Error::other(text),
    }
}

#[async_trait]
impl Backend for S3 {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        timed(self.seconds(bytes.len() as u64), self.store.put(&self.path(name), bytes.into()))
            .await
            .map(drop)
    }

    async fn get(&self, name: &str, max_bytes: u64) -> io::Result<Bytes> {
        let file = timed(self.seconds(0), self.store.get(&self.path(name))).await?;
        if file.meta.size <= max_bytes {
            let bytes = timed(self.seconds(file.meta.size), file.bytes()).await?;
            if bytes.len() as u64 <= max_bytes {
                return Ok(bytes);
            }
        }
        Err(ErrorKind::FileTooLarge.into())
    }

    async fn size(&self, name: &str) -> io::Result<u64> {
        Ok(timed(self.seconds(0), self.store.head(&self.path(name))).await?.size)
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        timed(self.seconds(0), self.store.delete(&self.path(name))).await
    }

    fn list(&self, folder: &str) -> BoxStream<'static, io::Result<Entry>> {
        let (prefix, files) = (self.prefix.clone(), self.store.list(Some(&self.path(folder))));
        let seconds = self.seconds(0);
        let files = stream::try_unfold(files, move |mut files| async move {
            let next = timed(seconds, files.try_next()).await?;
            io::Result::Ok(next.map(|file| (file, files)))
        });
        let entries = files.map_ok(move |file| Entry {
            name: file.location.as_ref().strip_prefix(&prefix).unwrap_or_default().to_owned(),
            bytes: file.size,
            modified_ms: file.last_modified.timestamp_millis().try_into().unwrap_or(0),
        });
        entries.boxed()
    }
}
