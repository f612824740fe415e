//! Ends timers, and deletes expired idempotency keys, seal sessions, receipts and uploads.
//!
//! Expiry follows the time of the last `Sweep` command. So every node deletes the same rows at the
//! same log index, and an entry time that ran ahead deletes nothing.

use crate::apply::context::Context;
use crate::apply::{SWEEP_EVERY, epochs, objects, receipts, timers};
use crate::limits::{IDEMPOTENCY_MS_MAX, WRITE_RECORDS_MAX};
use crate::rows::{self, IdempotencyRow, KeyList, KvResult, OutboxRow, table, tail};
use quorate_core::types::{KeyId, SessionId};
use quorate_protocol::peer::{KeyRef, SealSession};

/// Idempotency keys that one command deletes: as many as the commands since the last can write.
const IDEMPOTENCY_KEYS_MAX: usize = SWEEP_EVERY as usize * WRITE_RECORDS_MAX;

pub(super) fn sweep(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    idempotency(cx, limit)?;
    sessions(cx, limit)?;
    receipts::sweep(cx, limit)?;
    timers::end_due(cx, None, cx.meta.sweep_ms, limit)?;
    objects::sweep(cx, limit)
}

fn idempotency(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let Some(before) = cx.meta.sweep_ms.saturating_add(1).checked_sub(IDEMPOTENCY_MS_MAX) else {
        return Ok(());
    };
    let mut keys = 0;
    for (time_key, value) in cx.older_than(table::IDEMPOTENCY_TIME, before, limit)? {
        if keys >= IDEMPOTENCY_KEYS_MAX {
            break;
        }
        let list: KeyList = rows::decode(&time_key, &value)?;
        keys += list.0.len();
        for key in list.0 {
            // The key may have been used again after it expired: keep the younger row.
            let row: Option<IdempotencyRow> = rows::get(cx.kv, &key)?;
            if row.is_some_and(|r| cx.meta.sweep_ms.saturating_sub(r.at_ms) >= IDEMPOTENCY_MS_MAX) {
                cx.kv.delete(&key)?;
            }
        }
        cx.kv.delete(&time_key)?;
    }
    Ok(())
}

fn sessions(cx: &mut Context<'_>, limit: usize) -> KvResult<()> {
    let mut left = limit;
    for (time_key, _) in
        cx.older_than(table::SESSION_TIME, cx.meta.sweep_ms.saturating_add(1), limit)?
    {
        let id: [u8; SessionId::LEN] = rows::field(&time_key, 9)?;
        let session_key = rows::key(table::SESSION, &[&id]);
        if let Some(session) = rows::get::<SealSession>(cx.kv, &session_key)? {
            let name = session.custodian.as_str().as_bytes();
            let prefix = rows::key(table::OUTBOX, &[name, &[0], &id]);
            let undelivered = cx.kv.scan(&prefix, &rows::prefix_end(&prefix), left + 1, false)?;
            for (key, value) in undelivered {
                if left == 0 {
                    return Ok(());
                }
                left -= 1;
                let row: OutboxRow = rows::decode(&key, &value)?;
                let key = KeyRef { chat: row.chat, key_id: KeyId(tail(&key, prefix.len())?) };
                epochs::expire_leaf(cx, &key, &session.custodian)?;
            }
        }
        cx.kv.delete(&session_key)?;
        cx.kv.delete(&time_key)?;
    }
    Ok(())
}
