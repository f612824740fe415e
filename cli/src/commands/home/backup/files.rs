//! The files of one home in a directory or bucket.

use crate::commands::{Context, passphrase};
use bytes::Bytes;
use futures::TryStreamExt;
use quorate_bucket::{Access, Bucket, BucketError};
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::{WallMs, codec};
use quorate_core::version::UNREADABLE;
use quorate_protocol::backup::{
    BACKUP_FILE_BYTES_MAX, BACKUP_VERSION, ChunkName, IndexPage, MANIFEST_VERSION, Manifest,
    PartHash, PartInfo,
};
use quorate_protocol::binary::Binary;
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::remark;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt::Display;

/// Files in transfer at once.
pub const IN_FLIGHT_MAX: usize = 4;
/// The suffixes of a file's copies. Records and chunks have only the first.
pub const COPIES: [&str; 2] = ["", ".copy"];
/// The suffix of an empty file that stands for a chunk which the home itself no longer had.
pub const ABSENT: &str = ".absent";
const BACKUPS_MAX: usize = 1 << 20;
/// Backups that only the catalog names. Each costs up to two requests.
const UNLISTED_BACKUPS_MAX: usize = 10_000;
/// Files in a [`Listing`], with 20 bytes each. Further ones are looked up one by one.
const LISTED_MAX: usize = 8 << 20;

pub type Result<T, E = Failure> = std::result::Result<T, E>;

pub fn unavailable(e: BucketError) -> Failure {
    if let BucketError::Full { .. } = e {
        let next = "add space, or remove older backups with `quorate home backup prune TARGET --keep-days DAYS`";
        return Failure::new(Exit::Failed, ErrorCode::BackupTargetFull, e, next);
    }
    if let BucketError::Unsuitable { .. } = e {
        let next = "choose a target on a local disk, on NFS or in S3; you can copy it to this file system afterwards";
        return Failure::new(Exit::Failed, "backup_target", e, next);
    }
    let next = "remove the cause, and run the command again; it resumes";
    Failure::new(Exit::Unavailable, "backup_target", e, next)
}

pub fn damaged(name: &str) -> Failure {
    let what = format!("{name} and its copy are missing, damaged, or not from this home");
    let next = "bring the file back, or restore another backup with --backup (see --list); \
                if the home's CA was replaced since, give --former-descriptor";
    Failure::new(Exit::Failed, ErrorCode::BackupDamaged, what, next)
}

pub fn disappeared(name: &str, files: &BackupFiles) -> Failure {
    let what = format!("{name} has disappeared from {} during the backup", files.bucket);
    let next = "check that the target stays mounted and that nothing else removes files; then run the backup again";
    Failure::new(Exit::Failed, ErrorCode::BackupIncomplete, what, next)
}

pub fn decode<T: DeserializeOwned>(file: &[u8]) -> Result<T> {
    codec::decode("file of a backup", BACKUP_VERSION, file).map_err(Failure::bad_answer)
}

pub fn chunk_hash(chunk: &ChunkName) -> PartHash {
    blake3::hash(&codec::encode(BACKUP_VERSION, chunk)).into()
}

/// A shard can do without some records, but not without any other row.
pub fn copies_of(part: &PartInfo) -> &'static [&'static str] {
    if part.records.is_empty() { &COPIES } else { &COPIES[..1] }
}

/// Returns a file's name without folders and without a suffix.
pub fn stem(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name).trim_end_matches(COPIES[1]).trim_end_matches(ABSENT)
}

/// Decodes the verified payload of the manifest `at_ms`. Returns `None` if it is another one.
pub fn decode_manifest(at_ms: WallMs, payload: Option<Binary>) -> Result<Option<Manifest>> {
    let Some(Binary(payload)) = payload else { return Ok(None) };
    if payload.first().is_some_and(|version| *version < MANIFEST_VERSION) {
        let what = format!("cannot use backup {at_ms}: {UNREADABLE}");
        let next = "use the version that wrote the backup";
        return Err(Failure::new(Exit::Failed, ErrorCode::BackupFormat, what, next));
    }
    let manifest = codec::decode::<Manifest>("manifest of a backup", MANIFEST_VERSION, &payload);
    // Otherwise an old backup could be renamed into the newest.
    Ok(Some(manifest.map_err(Failure::bad_answer)?).filter(|manifest| manifest.at_ms == at_ms))
}

/// Reads a bucket's credentials from `target.env`, or else from the environment.
fn access(url: &str, context: &Context) -> Result<Access> {
    let path = context.global.deployment.as_ref().map(|dir| dir.join("target.env"));
    let Some(path) = path.filter(|path| url.starts_with("s3://") && path.exists()) else {
        return Ok(Access::from_env());
    };
    let next = "see \"Store the target's credentials\" in docs/operations/restore.md";
    let access = Access::from_file(&path).map_err(|e| Failure::usage(e, next))?;
    passphrase::require_encrypted(&path).map(|()| access)
}

pub struct BackupFiles {
    pub bucket: Bucket,
    /// Keeps homes that share a target apart.
    pub folder: String,
}

impl BackupFiles {
    pub fn open(
        url: &str,
        home: impl Display,
        deployment: impl Display,
        context: &Context,
    ) -> Result<Self> {
        let announce = |why: &str| remark(format!("Waiting for the target: {why}"));
        let next = "name s3://BUCKET/PREFIX, or a directory such as ./backups";
        let bucket = Bucket::open_patient(url, &access(url, context)?, announce);
        let bucket = bucket.map_err(|e| Failure::usage(e, next))?;
        Ok(Self { bucket, folder: format!("{home}-{deployment}") })
    }

    pub fn manifest_name(&self, at_ms: WallMs) -> String {
        format!("{}/manifests/{at_ms}", self.folder)
    }

    pub fn data_name(&self, hash: &PartHash) -> String {
        format!("{}/data/{:02x}/{}", self.folder, hash[0], hex::encode(hash))
    }

    fn catalog_name(&self) -> String {
        format!("{}/catalog", self.folder)
    }

    /// Stores the times of the backups, for [`Self::backups`]. Some need not exist.
    pub async fn write_catalog(&self, times: &BTreeSet<WallMs>) -> Result<()> {
        let lines = String::from_iter(times.iter().map(|at_ms| format!("{at_ms}\n")));
        self.bucket.put(&self.catalog_name(), lines.into()).await.map_err(unavailable)
    }

    /// Returns the times of the backups that a listing or the catalog names.
    ///
    /// A listing alone can be incomplete. Pruning would then remove files that a backup needs, and
    /// a restore would take an older backup for the newest.
    pub async fn backups(&self) -> Result<BTreeSet<WallMs>> {
        let (mut files, mut times) =
            (self.bucket.list(&format!("{}/manifests", self.folder)), BTreeSet::new());
        while let Some(file) = files.try_next().await.map_err(unavailable)? {
            times.extend(stem(&file.name).parse::<WallMs>());
            if times.len() > BACKUPS_MAX {
                return Err(Failure::usage(
                    "the target has over a million manifests",
                    "remove old ones",
                ));
            }
        }
        let catalog = self.read(&self.catalog_name()).await?;
        let lines = String::from_utf8_lossy(&catalog.0);
        let named = BTreeSet::from_iter(lines.lines().filter_map(|line| line.parse().ok()));
        let unlisted = &named - &times;
        if unlisted.len() > UNLISTED_BACKUPS_MAX {
            let (name, count) = (self.catalog_name(), unlisted.len());
            let what = format!("{name} names {count} backups that {} does not list", self.bucket);
            let next = "run the command again when the server lists all files; if it does, delete that file";
            return Err(Failure::new(Exit::Failed, "backup_target", what, next));
        }
        for at_ms in unlisted {
            if self.has_manifest(at_ms).await? {
                times.insert(at_ms);
            }
        }
        if let Some(at_ms) = named.last().filter(|at_ms| Some(*at_ms) > times.last()) {
            remark(format!(
                "warning: backup {at_ms} was begun, but is not in {}; it has not finished, or this copy is incomplete",
                self.bucket
            ));
        }
        Ok(times)
    }

    /// Looks a file's size up, without relying on a listing.
    pub async fn size(&self, name: &str) -> Result<Option<u64>> {
        self.bucket.size(name).await.map_err(unavailable)
    }

    pub async fn has_manifest(&self, at_ms: WallMs) -> Result<bool> {
        for copy in COPIES {
            if self.size(&(self.manifest_name(at_ms) + copy)).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads a file. A missing, oversized or unreadable one reads as empty, which fails every check.
    pub async fn read(&self, name: &str) -> Result<Binary> {
        match self.bucket.get(name, BACKUP_FILE_BYTES_MAX as u64).await {
            Err(BucketError::TooLarge { .. }) => Ok(Binary::default()),
            Err(e @ BucketError::Damaged { .. }) => {
                remark(format!("warning: {e}"));
                Ok(Binary::default())
            }
            found => Ok(Binary(found.map_err(unavailable)?.unwrap_or_default().into())),
        }
    }

    /// Writes a file, and reads it back.
    pub async fn write(&self, name: &str, file: &Binary) -> Result<()> {
        self.bucket.put(name, Bytes::copy_from_slice(&file.0)).await.map_err(unavailable)?;
        if self.read(name).await? == *file {
            return Ok(());
        }
        // The next run must not take it for a good file.
        self.bucket.delete(name).await.map_err(unavailable)?;
        let what = format!("{name} in {} differs from what was just written", self.bucket);
        Err(Failure::new(Exit::Failed, ErrorCode::BackupDamaged, what, "check the target's disks"))
    }

    /// Reads an intact copy of a part or index page.
    pub async fn part(&self, hash: &PartHash) -> Result<Option<Binary>> {
        for copy in COPIES {
            let file = self.read(&(self.data_name(hash) + copy)).await?;
            if blake3::hash(&file.0) == *hash {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    pub async fn index(&self, hash: &PartHash) -> Result<IndexPage> {
        decode(&self.part(hash).await?.ok_or_else(|| damaged(&self.data_name(hash)))?.0)
    }
}

/// The sizes of a target's data files. It saves one request for each file.
#[derive(Default)]
pub struct Listing {
    /// Ordered by the hash of the name.
    sizes: Vec<([u8; 16], u32)>,
    is_truncated: bool,
}

impl Listing {
    fn key(name: &str) -> [u8; 16] {
        let hash = blake3::hash(name.as_bytes());
        std::array::from_fn(|at| hash.as_bytes()[at])
    }

    pub async fn read(files: &BackupFiles) -> Result<Self> {
        let (mut listed, mut sizes) =
            (files.bucket.list(&format!("{}/data", files.folder)), Vec::new());
        while sizes.len() < LISTED_MAX
            && let Some(file) = listed.try_next().await.map_err(unavailable)?
        {
            sizes.push((Self::key(&file.name), file.bytes.try_into().unwrap_or(u32::MAX)));
        }
        sizes.sort_unstable();
        Ok(Self { is_truncated: sizes.len() == LISTED_MAX, sizes })
    }

    /// Returns a file's size, if it is listed.
    pub fn get(&self, name: &str) -> Option<u64> {
        let at = self.sizes.binary_search_by_key(&Self::key(name), |(key, _)| *key);
        at.ok().map(|at| self.sizes[at].1.into())
    }

    /// Like [`Self::get`], but asks the target if the listing was too long.
    pub async fn size(&self, files: &BackupFiles, name: &str) -> Result<Option<u64>> {
        match self.get(name) {
            None if self.is_truncated => files.size(name).await,
            size => Ok(size),
        }
    }
}
