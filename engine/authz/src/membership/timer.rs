//! A chat's timer, and the expiries that it allows for keys.

use quorate_core::types::{EpochNo, WallMs};
use serde::{Deserialize, Serialize};

const HOUR_MS: u64 = 60 * 60 * 1000;

pub const CHAT_TTL_S_MAX: u32 = 365 * 24 * 60 * 60;
/// How long an admin key may exist: the 48 hours of the admin list, and a day for wrong clocks.
pub const ADMIN_KEY_MS_MAX: u64 = 72 * HOUR_MS;
/// How far a home's clock may be ahead of a custodian's when it splits an expiring key.
const HOME_AHEAD_MS_MAX: u64 = 10 * 60 * 1000;

/// The newest `set_timer` statement of a chat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedTimer {
    /// The statement's number.
    pub number: u64,
    pub at_ms: WallMs,
    /// `None` if the statement ended the timer.
    pub ttl_s: Option<u32>,
    /// The first epoch that it applies to.
    pub from_epoch: EpochNo,
}

impl SignedTimer {
    /// Whether a key that is stored at `now_ms` may have this expiry.
    pub fn allows(&self, expires_ms: Option<WallMs>, now_ms: WallMs) -> bool {
        let (Some(ttl_s), Some(expires_ms)) = (self.ttl_s, expires_ms) else {
            return self.ttl_s.is_none() && expires_ms.is_none();
        };
        let ttl_ms = u64::from(ttl_s) * 1000;
        // A share can arrive late, so only the statement's date limits how early it expires.
        let earliest_ms = self.at_ms.saturating_add(ttl_ms);
        let latest_ms = now_ms.saturating_add(ttl_ms + key_slack_ms(ttl_ms) + HOME_AHEAD_MS_MAX);
        (earliest_ms..=latest_ms).contains(&expires_ms)
    }
}

/// Returns how much longer than its content a key may exist.
///
/// The lower limit keeps a chat with a short timer at one key split an hour.
pub fn key_slack_ms(ttl_ms: u64) -> u64 {
    (ttl_ms / 8).clamp(HOUR_MS, 7 * 24 * HOUR_MS)
}
