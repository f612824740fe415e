//! Ends timers, and deletes expired rows.
//!
//! Expiry follows the time of the last `Sweep` command. So every node deletes the same rows at the
//! same log index, and an entry time that ran ahead deletes nothing.

use crate::apply::context::Context;
use crate::apply::{SWEEP_EVERY, epochs, objects, receipts, timers};
use crate::limits::{IDEMPOTENCY_MS_MAX, WRITE_RECORDS_MAX};
use crate::rows::rules::Expiry;
use crate::rows::table::TABLES;
use crate::rows::{KvResult, table};
use quorate_core::types::kv::{Kv, KvRead};
use quorate_protocol::peer::KeyRef;

/// Idempotency keys that one command deletes: as many as the commands since the last can write.
const IDEMPOTENCY_KEYS_MAX: usize = SWEEP_EVERY as usize * WRITE_RECORDS_MAX;

pub(super) fn sweep(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    // First, so that the other rows cannot fill the step.
    timers::end_due(cx, None, cx.meta.sweep_ms, limit)?;
    idempotency(cx, limit)?;
    sessions(cx, limit)?;
    expired_by_key(cx, limit)?;
    receipts::sweep(cx, limit)?;
    objects::sweep(cx, limit)
}

/// Deletes the old rows of each table that declares [`Expiry::AfterTimeInKey`].
fn expired_by_key(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    for table in TABLES {
        if let Expiry::AfterTimeInKey { ms } = table.properties.expiry
            && let Some(before) = cx.meta.sweep_ms.checked_sub(ms)
        {
            let start = [table.id.number];
            let end = [&start[..], &before.to_be_bytes()].concat();
            for (key, _) in cx.kv.scan(&start, &end, limit, false)? {
                cx.kv.delete(&key)?;
            }
        }
    }
    Ok(())
}

fn idempotency(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let Some(before) = cx.meta.sweep_ms.saturating_add(1).checked_sub(IDEMPOTENCY_MS_MAX) else {
        return Ok(());
    };
    let mut keys = 0;
    for row in table::IDEMPOTENCY_TIME.all().before(before).raw(cx.kv, limit)? {
        if keys >= IDEMPOTENCY_KEYS_MAX {
            break;
        }
        let (time_key, list) = table::IDEMPOTENCY_TIME.decode(row)?;
        keys += list.0.len();
        for key in list.0 {
            // The key may have been used again after it expired: keep the younger row.
            let row = table::IDEMPOTENCY.get_stored(cx.kv, &key)?;
            if row.is_some_and(|r| cx.meta.sweep_ms.saturating_sub(r.at_ms) >= IDEMPOTENCY_MS_MAX) {
                cx.kv.delete(&key)?;
            }
        }
        table::IDEMPOTENCY_TIME.delete(cx.kv, time_key)?;
    }
    Ok(())
}

fn sessions(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let mut left = limit;
    for (expires_ms, id) in
        table::SESSION_TIME.all().through(cx.meta.sweep_ms).keys(cx.kv, limit)?
    {
        if let Some(session) = table::SESSION.get(cx.kv, id)? {
            let undelivered = table::OUTBOX.under((&session.custodian, id));
            for ((custodian, _, key_id), row) in undelivered.rows(cx.kv, left + 1)? {
                if left == 0 {
                    return Ok(());
                }
                left -= 1;
                epochs::expire_leaf(cx, &KeyRef { chat: row.chat, key_id }, &custodian)?;
            }
        }
        table::SESSION.delete(cx.kv, id)?;
        table::SESSION_TIME.delete(cx.kv, (expires_ms, id))?;
    }
    Ok(())
}
