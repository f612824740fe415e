//! The code of the [planted faults](quorate_core::planted) in a custodian's state machine.

use super::{Draft, Run};
use crate::command::reply::Effect;
use crate::state::rows::TombstoneCause;
use crate::state::view::{self, Held};
use quorate_core::planted::{BACK_DOOR, Fault, planted};
use quorate_core::types::{KeyId, KeyTerms, KvError, RequestId, WallMs};
use quorate_log::Log;

/// Returns the state that the log goes back to after the next entry, which loses that entry.
pub(super) fn log_to_restore(log: &Log, effect: &Effect) -> Option<Log> {
    let is_lost = planted(Fault::ShareBeforeEntry)
        && matches!(effect, Effect::Released(_))
        && log.size().is_multiple_of(2);
    is_lost.then(|| log.clone())
}

/// Destroys a share that was only dealt.
pub(super) fn destroy_too_early(
    run: &mut Run<'_>,
    draft: &Draft<'_>,
    id: &KeyId,
) -> Result<(), KvError> {
    if planted(Fault::DestroyedTooEarly)
        && let Held::Share(row) = view::share(run.kv, id)?
    {
        run.destroy(draft, id, Some(&row), TombstoneCause::Moved)?;
    }
    Ok(())
}

/// Whether a request gets its shares without a valid grant.
pub(super) fn opens_back_door(request: &RequestId) -> bool {
    planted(Fault::BackDoor) && request.0.starts_with(&BACK_DOOR)
}

/// Returns the time with which a key's date is compared.
pub(super) fn time_for(terms: &KeyTerms, now_ms: WallMs) -> WallMs {
    terms.date_ms.filter(|_| planted(Fault::DateUnchecked)).unwrap_or(now_ms)
}
