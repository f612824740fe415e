//! What a deletion costs, and whether the deposits of its content have paid for that.

use crate::apply::context::Context;
use crate::deletion::plan::Plan;

use crate::objects::ObjectRef;
use crate::quota::{DEPOSIT_BYTES, SMALL_ROW_BYTES};

use crate::rows::{KvResult, table};
use crate::view::withheld::{EVERYTHING, is_withheld, shown_object, whole};
use quorate_authz::deletion::{Deletion, DeletionScope, Mandate};

/// A statement's log entry and indexes, at a custodian.
const ENTRY_BYTES: u64 = 2 << 10;
/// The release and the destruction of an epoch's key, and the new key.
const EPOCH_BYTES: u64 = 4 << 10;

/// Returns what a deletion stores beyond the deposits of the content that it destroys at once.
pub fn unpaid_bytes(mandate: &Mandate, plan: &Plan) -> u64 {
    let d = mandate.deletion();
    let statement = ENTRY_BYTES + 3 * mandate.envelope().payload.len() as u64;
    let keys = EPOCH_BYTES * d.epochs.len() as u64;
    let items = (plan.messages.len() + d.objects.len()) as u64;
    if d.pending {
        // It pays for its cancellation, after which the content needs its deposits again.
        return 2 * statement + keys + SMALL_ROW_BYTES * items;
    }
    let hidden = SMALL_ROW_BYTES * plan.hidden.len() as u64;
    (statement + keys + hidden).saturating_sub(DEPOSIT_BYTES * items)
}

/// Whether a deletion works without quota.
///
/// It needs quota only if it can be repeated without destroying anything: if it hides what others
/// still see, is a `rekey`, overlaps a pending deletion, or follows a cancelled one of its signer.
pub fn is_prepaid(cx: &Context<'_>, d: &Deletion, plan: &Plan) -> KvResult<bool> {
    if !d.pending {
        return Ok(!plan.kept_by_others && d.what != DeletionScope::Rekey);
    }
    let mut overlaps = match (d.what, whole(cx.kv, &d.chat)?) {
        (DeletionScope::Chat, Some((hidden, _))) => hidden == EVERYTHING,
        (DeletionScope::Clear, Some((hidden, _))) => {
            d.epochs.iter().all(|(last, _)| *last <= hidden.last_epoch)
        }
        _ => false,
    };
    for id in &d.messages {
        overlaps |= is_withheld(cx.kv, &d.chat, *id)?;
    }
    for &blob in &d.objects {
        overlaps |= shown_object(cx.kv, &ObjectRef { chat: d.chat, blob })?.is_none();
    }
    Ok(!overlaps && !table::CANCELLED_SIGNER.contains(cx.kv, (d.chat, d.account))?)
}
