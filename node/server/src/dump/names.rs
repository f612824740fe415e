//! Lists the identifiers in a stopped node's state: log entries, keys and receipts.
//!
//! Never prints a share, a key or content, not even in encrypted form.

use quorate_core::policy::Policy;
use quorate_core::types::kv::KvError;
use quorate_core::types::{ChatId, KeyId, PolicyId};
use quorate_custody::Held;
use quorate_home::deletion::read::{retired, retired_ids};
use quorate_home::read;
use quorate_home::rows::{KeySplitRow, table};
use quorate_log::{Entry, KeyOutcome, leaf_hash};
use quorate_raft::store::View;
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
    let archived = quorate_log::archived_until(view)?;
    if archived > 0 {
        print(json!({"archived": archived}))?;
    }
    for index in kept_from.max(archived)..log.size() {
        if quorate_log::archive::is_archived(view, index)? {
            print(json!({"lost": index}))?;
            continue;
        }
        let Some(bytes) = quorate_log::entry_bytes(view, index)? else {
            return Err(KvError(format!("log entry {index} is missing")));
        };
        let entry = Entry::from_json(&bytes).map_err(|e| KvError(format!("entry {index}: {e}")))?;
        let released = |key: &quorate_log::KeyLine| key.outcome == KeyOutcome::Released;
        print(json!({
            "entry": index,
            "leaf": hex::encode(leaf_hash(&bytes)),
            "kind": entry.kind(),
            "request": entry.event.release().map(|release| release.request),
            "authority": entry.event.authority(),
            "released": entry.keys.iter().filter(|k| released(k)).count(),
            "scope": entry.event.freeze_scope(),
            "acts": entry.event.officers().map(|statement| &statement.acts),
            "at_ms": entry.time_ms,
            "batch": describe_batch(view, &entry)?,
        }))?;
    }
    let mut keys =
        BTreeSet::from_iter(quorate_custody::tables::SHARE.all().keys(view, usize::MAX)?);
    keys.extend(quorate_custody::tables::TOMBSTONE.all().keys(view, usize::MAX)?);
    for id in keys {
        match quorate_custody::share(view, &id)? {
            Held::Share(row) => {
                let generations =
                    row.generations().map(|r| describe_generation(view, r.generation, &r.policy));
                let generations = generations.collect::<Result<Vec<_>, _>>()?;
                print(json!({
                    "key": id, "state": "share", "chat": row.chat, "epoch": row.epoch, "generations": generations,
                }))?;
            }
            Held::Tombstone(t) => {
                print(
                    json!({"key": id, "state": "tombstone", "cause": t.cause, "at_ms": t.time_ms, "by_entry": t.entry, "held": t.held}),
                )?;
            }
            Held::Nothing => {}
        }
    }
    Ok(())
}

fn describe_generation(
    view: &dyn View,
    generation: u64,
    policy: &PolicyId,
) -> Result<Value, KvError> {
    let row = quorate_custody::approved_policy(view, policy)?;
    let policy = row.and_then(|row| Policy::from_canonical(&row.canonical).ok());
    Ok(json!({"generation": generation, "structure": policy.as_ref().map(Policy::structure)}))
}

/// Describes the new generation, if the entry is a step of a move that affected a key.
fn describe_batch(view: &dyn View, entry: &Entry) -> Result<Value, KvError> {
    match entry.event.batch() {
        Some(batch) if !entry.keys.is_empty() => {
            describe_generation(view, batch.generation, &batch.to)
        }
        _ => Ok(Value::Null),
    }
}

pub(super) fn home(view: &dyn View, print: Printer<'_>) -> Result<(), KvError> {
    let abandoned = table::ABANDONED.all().keys(view, usize::MAX)?;
    let unconfirmed = BTreeSet::from_iter(abandoned.into_iter().map(|(_, id)| id));
    for (id, key_split) in table::KEY_SPLIT.all().rows(view, usize::MAX)? {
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
    line["generation"] = json!(row.history.generation);
    line["unproven"] = json!(row.history.fallback.is_some());
    line["check"] = json!(hex::encode(row.check));
    Ok(line)
}
