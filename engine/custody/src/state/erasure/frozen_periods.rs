//! Remembers long freezes, because a deletion statement does not age during them.
//!
//! A freeze also keeps the home from replacing the key, so its request may come only after the thaw.

use crate::state::tables;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, WallMs};
use quorate_protocol::peer::FreezeScope;

/// Shorter freezes are not remembered, so that drills displace no long one.
const PERIOD_MS_MIN: u64 = 24 * 60 * 60 * 1000;
/// For each scope.
const PERIODS_MAX: usize = 64;

fn periods(kv: &dyn KvRead, scope: &FreezeScope) -> Result<Vec<(WallMs, WallMs)>, KvError> {
    Ok(tables::FROZEN_PERIODS.get(kv, scope)?.unwrap_or_default())
}

/// Records a freeze that has just ended.
pub(crate) fn record(
    kv: &mut dyn Kv,
    scope: &FreezeScope,
    (from_ms, until_ms): (WallMs, WallMs),
) -> Result<(), KvError> {
    if until_ms.saturating_sub(from_ms) < PERIOD_MS_MIN {
        return Ok(());
    }
    let mut all = periods(&*kv, scope)?;
    all.insert(0, (from_ms, until_ms));
    all.truncate(PERIODS_MAX);
    tables::FROZEN_PERIODS.put(kv, scope, &all)
}

/// Returns how much of the time between `from_ms` and `until_ms` the chat was not frozen.
pub(crate) fn unfrozen_ms(
    kv: &dyn KvRead,
    chat: &ChatId,
    (from_ms, until_ms): (WallMs, WallMs),
) -> Result<u64, KvError> {
    let mut all =
        [periods(kv, &FreezeScope::All)?, periods(kv, &FreezeScope::Chat(*chat))?].concat();
    all.sort_unstable();
    let (mut at_ms, mut sum_ms) = (from_ms, 0);
    for (frozen_ms, thawed_ms) in all {
        sum_ms += frozen_ms.min(until_ms).saturating_sub(at_ms);
        at_ms = at_ms.max(thawed_ms);
    }
    Ok(sum_ms + until_ms.saturating_sub(at_ms))
}
