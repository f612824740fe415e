//! Which cluster of each home this custodian serves.

use crate::state::tables;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{HomeId, WallMs};
use quorate_protocol::takeover::Takeovers;

pub fn takeovers(kv: &dyn KvRead, home: &HomeId) -> Result<Takeovers, KvError> {
    Ok(tables::TAKEOVER.get(kv, home)?.unwrap_or_default())
}

/// Returns when this custodian last accepted a takeover of the home, or 0.
pub(crate) fn taken_over_ms(kv: &dyn KvRead, home: &HomeId) -> Result<WallMs, KvError> {
    Ok(tables::TAKEOVER_TIME.get(kv, home)?.unwrap_or(0))
}
