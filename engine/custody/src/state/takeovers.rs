//! Which cluster of each home this custodian serves.

use crate::state::rows::{self, TAKEOVER};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{HomeId, WallMs};
use quorate_protocol::takeover::Takeovers;

pub(crate) fn takeover_key(home: &HomeId) -> Vec<u8> {
    rows::keyed(TAKEOVER, &[home.as_str().as_bytes()])
}

pub fn takeovers(kv: &dyn KvRead, home: &HomeId) -> Result<Takeovers, KvError> {
    Ok(rows::get(kv, &takeover_key(home))?.unwrap_or_default())
}

pub(crate) fn takeover_time_key(home: &HomeId) -> Vec<u8> {
    [takeover_key(home), vec![0]].concat()
}

/// Returns when this custodian last accepted a takeover of the home, or 0.
pub(crate) fn taken_over_ms(kv: &dyn KvRead, home: &HomeId) -> Result<WallMs, KvError> {
    Ok(rows::get(kv, &takeover_time_key(home))?.unwrap_or(0))
}
