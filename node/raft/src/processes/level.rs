//! The feature level of a node. It only rises, and spreads with every raft message.
//!
//! A node stores a peer's higher level before it handles that peer's message. So an entry or a
//! snapshot in a new format never reaches a data directory that an older version would open.

use crate::storage::{StorageError, initial_level, read_format, write_format};
use crate::wal::Fatal;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::RwLock;
use quorate_core::version::{Build, FeatureLevel};
use quorate_net::peer::{PeerIdentity, Service, ServiceError};
use quorate_net::workers::Signal;
use std::path::PathBuf;

pub struct NodeLevel {
    level: RwLock<FeatureLevel>,
    data_dir: Option<PathBuf>,
    pub raised: Signal,
}

impl std::fmt::Debug for NodeLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NodeLevel({})", self.get().number)
    }
}

impl NodeLevel {
    pub fn open(data_dir: Option<PathBuf>) -> Result<Self, StorageError> {
        let stored = data_dir.as_deref().map(read_format).transpose()?.flatten();
        let level = stored.map_or_else(initial_level, |(level, _)| level);
        Ok(Self { level: level.into(), data_dir, raised: Signal::default() })
    }

    pub fn get(&self) -> FeatureLevel {
        *self.level.read()
    }

    /// Adopts a higher level durably. Stops the process if it does not support that level.
    pub fn raise(&self, to: FeatureLevel) -> Result<(), String> {
        if to.number <= self.get().number {
            return Ok(());
        }
        if let Err(mismatch) = Build::current().check(to) {
            let reason = format!("the cluster's upgrade was finalized: {mismatch}");
            Fatal::wrong_version().report(&reason);
            return Err(reason);
        }
        let mut level = self.level.write();
        if to.number > level.number {
            self.store(to).map_err(|e| e.to_string())?;
            *level = to;
            self.raised.raise();
            tracing::info!(level = to.number, "raised the feature level");
        }
        Ok(())
    }

    fn store(&self, level: FeatureLevel) -> Result<(), StorageError> {
        let Some(dir) = &self.data_dir else { return Ok(()) };
        let missing = || StorageError::Foreign { dir: dir.clone() };
        write_format(dir, level, &read_format(dir)?.ok_or_else(missing)?.1)
    }
}

/// Answers with the level's number, as 4 big-endian bytes.
#[async_trait]
impl Service for NodeLevel {
    async fn call(&self, _: PeerIdentity, _: Bytes) -> Result<Vec<u8>, ServiceError> {
        Ok(self.get().number.to_be_bytes().to_vec())
    }
}
