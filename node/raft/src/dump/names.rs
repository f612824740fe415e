//! Lists the identifiers in a stopped node's state: log entries, keys and receipts.
//!
//! Never prints a share, a key or content, not even in encrypted form.

use crate::store::{View, walk};
use quorate_core::types::kv::KvError;
use quorate_core::types::{ChatId, KeyId};
use quorate_custody::Held;
use quorate_home::deletion::read::{retired, retired_ids};
use quorate_home::read;
use quorate_home::rows::{KeySplitRow, table};
use quorate_log::{Entry, KeyOutcome, leaf_hash};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ROWS_MAX: usize = 1_000_000;

pub(super) type Printer<'a> = &'a mut dyn FnMut(Value) -> Result<(), KvError>;

pub(super) fn custodian(view: &dyn View, print: Printer<'_>) -> Result<(), KvError> {
    let log = quorate_log::Log::load(view)?;
    print(json!({"log": {"size": log.size(), "root": hex::encode(log.root())}}))?;
    let kept_from = quorate_custody::kept_from(view)?;
    if kept_from > 0 {
        print(json!({"pruned": kept_from}))?;
    }
    for index in kept_from..log.size() {
        let Some(bytes) = quorate_log::entry_bytes(view, index)? else {
            return Err(KvError(format!("log entry {index} is missing")));
        };
        let entry = Entry::from_json(&bytes).map_err(|e| KvError(format!("entry {index}: {e}")))?;
        let released = |key: &quorate_log::KeyLine| key.outcome == KeyOutcome::Released;
        print(json!({
            "entry": index,
            "leaf": hex::encode(leaf_hash(&bytes)),
            "kind": entry.kind,
            "request": entry.request,
            "authority": entry.authority,
            "released": entry.keys.iter().filter(|k| released(k)).count(),
            "scope": entry.scope,
            "acts": entry.acts,
        }))?;
    }
    let tables = || quorate_custody::TABLES.iter();
    let number = |name: &str| tables().find(|(_, n)| *n == name).map(|(byte, _)| *byte);
    let keys = [number("share"), number("tombstone")];
    for id in ids(view, |first| keys.contains(&Some(first)))? {
        match quorate_custody::share(view, &id)? {
            Held::Share(row) => {
                print(json!({"key": id, "state": "share", "chat": row.chat, "epoch": row.epoch}))?;
            }
            Held::Tombstone(t) => {
                print(
                    json!({"key": id, "state": "tombstone", "cause": t.cause, "at_ms": t.time_ms, "held": t.held}),
                )?;
            }
            Held::Nothing => {}
        }
    }
    Ok(())
}

/// Collects the key ids in the tables selected by `which`.
fn ids(view: &dyn View, which: impl Fn(u8) -> bool) -> Result<BTreeSet<KeyId>, KvError> {
    let mut out = BTreeSet::new();
    walk::<KvError>(view, |key, _| {
        if let Some((first, id)) = key.split_first().filter(|(first, _)| which(**first)) {
            let id = <[u8; 16]>::try_from(id)
                .map_err(|_| KvError(format!("table {first:#04x}: malformed row key")))?;
            out.insert(KeyId(id));
        }
        Ok(())
    })?;
    Ok(out)
}

pub(super) fn home(view: &dyn View, print: Printer<'_>) -> Result<(), KvError> {
    let mut unconfirmed: BTreeSet<KeyId> = BTreeSet::new();
    walk::<KvError>(view, |key, _| {
        if key.first() == Some(&table::ABANDONED) {
            let id = key.last_chunk::<16>();
            unconfirmed.extend(id.map(|id| KeyId(*id)));
        }
        Ok(())
    })?;
    for id in ids(view, |first| first == table::KEY_SPLIT)? {
        let Some(key_split) = read::key_split(view, &id)? else {
            continue;
        };
        print(describe_key_split(view, id, &key_split, &unconfirmed)?)?;
    }
    for id in retired_ids(view, None, None, ROWS_MAX)? {
        print(
            json!({"retired": id.key_id, "at_ms": retired(view, &id)?.map(|row| row.retired_ms)}),
        )?;
    }
    for r in read::receipts(view, ROWS_MAX)? {
        print(
            json!({"receipt": {"custodian": r.custodian, "entry": r.entry, "request": r.request}}),
        )?;
    }
    Ok(())
}

fn describe_key_split(
    view: &dyn View,
    id: KeyId,
    key_split: &KeySplitRow,
    unconfirmed: &BTreeSet<KeyId>,
) -> Result<Value, KvError> {
    let chat: ChatId = key_split.chat;
    let mut line = json!({"key_split": id, "chat": chat, "epoch": key_split.epoch});
    if key_split.abandoned_ms.is_some() {
        let state = match unconfirmed.contains(&id) {
            true => "abandoning",
            false => "abandoned",
        };
        line["state"] = json!(state);
        return Ok(line);
    }
    let row =
        read::epoch(view, &chat, key_split.epoch)?.filter(|row| row.key_id == id && !row.ended);
    let Some(row) = row else {
        line["state"] = json!("replaced");
        return Ok(line);
    };
    let policy = read::policy(view, &row.policy)?;
    line["state"] = json!(match row.opened_ms {
        Some(_) => "opened",
        None => "opening",
    });
    line["policy"] = json!(row.policy);
    line["structure"] = json!(policy.map(|(policy, _)| policy.structure().clone()));
    line["check"] = json!(hex::encode(row.check));
    Ok(line)
}
