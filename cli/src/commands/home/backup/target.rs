//! A home, and the target of its backups.

use super::files::{BackupFiles, COPIES, decode_manifest};
pub use super::files::{IN_FLIGHT_MAX, Result, chunk_hash, damaged, decode};
use crate::commands::Context;
use quorate_client::client::{Client, ClientError};
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::WallMs;
use quorate_protocol::backup::{
    BackupRequest, ChunkName, FormerDescriptors, Manifest, RestoreRequest, RunBackupStep,
    SnapshotRequest,
};
use quorate_protocol::binary::Binary;
use quorate_protocol::code::ErrorCode;
use serde::de::DeserializeOwned;
use serde_json::Value;

const TOO_FEW_CUSTODIANS: &str = "check that these custodians run, and repeat the command. If they refuse this node's certificate \
    or have moved, your directory may be an old copy: see `quorate home catch-up` in docs/operations/restore.md";

/// Runs one step of a backup, a restore or a takeover.
pub async fn ask<T: DeserializeOwned>(home: &Client, request: BackupRequest) -> Result<T> {
    let reply = Box::pin(home.call(&RunBackupStep { body: request })).await;
    // The home's own advice is about idempotency keys and releases, which these steps do not have.
    let reply = reply.map_err(|e| match Failure::from(e) {
        e if e.code == ErrorCode::Unavailable => {
            Failure { next: "run the command again when the home works; it resumes".into(), ..e }
        }
        e if e.exit == Exit::NoQuorum => Failure { next: TOO_FEW_CUSTODIANS.into(), ..e },
        e => e,
    })?;
    serde_json::from_value(reply).map_err(Failure::bad_answer)
}

pub struct Target {
    pub files: BackupFiles,
    pub home: Client,
    pub former: FormerDescriptors,
}

impl std::ops::Deref for Target {
    type Target = BackupFiles;
    fn deref(&self) -> &BackupFiles {
        &self.files
    }
}

impl Target {
    pub fn open(url: &str, context: &Context) -> Result<Self> {
        let deployment = context.deployment()?;
        Ok(Self {
            files: BackupFiles::open(
                url,
                &deployment.home()?.name,
                &deployment.file.deployment,
                context,
            )?,
            home: deployment.home_operator()?,
            former: Vec::new(),
        })
    }

    pub async fn send(&self, request: BackupRequest) -> Result<Value, ClientError> {
        Box::pin(self.home.call(&RunBackupStep { body: request })).await
    }

    pub async fn ask<T: DeserializeOwned>(&self, request: BackupRequest) -> Result<T> {
        ask(&self.home, request).await
    }

    pub async fn snapshot<T: DeserializeOwned>(
        &self,
        at_ms: WallMs,
        request: SnapshotRequest,
    ) -> Result<T> {
        self.ask(BackupRequest::Snapshot(at_ms, request)).await
    }

    pub async fn restore<T: DeserializeOwned>(
        &self,
        at_ms: WallMs,
        request: RestoreRequest,
    ) -> Result<T> {
        self.ask(BackupRequest::Restore(at_ms, request)).await
    }

    /// Returns the payload of a signed file, if the home accepts the signature.
    pub async fn verified(&self, name: &str, chunk: Option<ChunkName>) -> Result<Option<Binary>> {
        self.ask(BackupRequest::Verify(chunk, self.read(name).await?, self.former.clone())).await
    }

    pub async fn manifest(&self, at_ms: WallMs) -> Result<Manifest> {
        let name = self.manifest_name(at_ms);
        for copy in COPIES {
            let payload = self.verified(&format!("{name}{copy}"), None).await?;
            if let Some(manifest) = decode_manifest(at_ms, payload)? {
                return Ok(manifest);
            }
        }
        Err(damaged(&name))
    }
}
