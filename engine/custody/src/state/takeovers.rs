//! Which cluster of each home this custodian serves.

use crate::state::rows::{self, TAKEOVER};
use quorate_core::types::HomeId;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_protocol::takeover::Takeovers;

pub(crate) fn takeover_key(home: &HomeId) -> Vec<u8> {
    rows::keyed(TAKEOVER, &[home.as_str().as_bytes()])
}

pub fn takeovers(kv: &dyn KvRead, home: &HomeId) -> Result<Takeovers, KvError> {
    Ok(rows::get(kv, &takeover_key(home))?.unwrap_or_default())
}
