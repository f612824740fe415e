//! Loads and decrypts records, and fetches the keys that are not leased.
//!
//! Decryption runs outside the async runtime. A page whose keys are all leased needs one thread hop.

use crate::access::AuthorizedCaller;
use crate::context::blocking;
use crate::context::leases::LeasedKey;
use crate::data_keys::DataKeys;
use crate::error::{OperationError, Result, no_chat, not_done, not_found};
use quorate_authz::grant::Grant;
use quorate_core::planted::planted;
use quorate_core::types::{AccountId, ChatId, EpochNo, KeyId, MessageId};
use quorate_home::deletion::list::{Ciphertext, Opener};
use quorate_home::deletion::read::{page_for, record_for};
use quorate_home::read;
use quorate_home::rows::RecordRow;
use quorate_http::home_api::HomeError;
use quorate_net::failpoints::sometimes;
use quorate_protocol::api::{Content, Message, Page};
use quorate_protocol::peer::{KeyRef, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Ciphertext in one page. A longer page ends early, with a cursor.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Records read from the store at a time.
const STEP: usize = 64;

type Records = Vec<(MessageId, RecordRow)>;
type LeasedKeys = BTreeMap<KeyId, LeasedKey>;
type MissingKeys = BTreeMap<KeyId, EpochNo>;

/// Returns up to `limit` messages, starting at `from`. The caller must have run ReadIndex.
pub async fn page(
    cx: &Arc<DataKeys>,
    who: &AuthorizedCaller,
    chat: ChatId,
    from: MessageId,
    limit: usize,
) -> Result<Page> {
    let (work, allowed) = (cx.clone(), who.clone());
    let first = blocking(move || -> Result<_> {
        let (mut records, next) = load(&work, &chat, &allowed.account(), from, limit)?;
        let skipped = records.extract_if(.., |(_, row)| allowed.joined_after(row.epoch)).count();
        let page = Page { messages: Vec::new(), skipped: skipped as u64, next };
        let (keys, missing) = leased(&work, &allowed, &chat, &records)?;
        if !missing.is_empty() {
            return Ok(ControlFlow::Continue((records, keys, missing, page)));
        }
        Ok(ControlFlow::Break(Page { messages: open_all(&work, &chat, records, &keys)?, ..page }))
    });
    let (records, mut keys, missing, page) = match first.await?? {
        ControlFlow::Break(page) => return Ok(page),
        ControlFlow::Continue(loaded) => loaded,
    };
    for (key_id, lease) in cx.keys(chat, missing, who).await {
        keys.insert(key_id, lease?);
    }
    let work = cx.clone();
    let messages = blocking(move || open_all(&work, &chat, records, &keys)).await??;
    Ok(Page { messages, ..page })
}

pub async fn message(
    cx: &Arc<DataKeys>,
    who: &AuthorizedCaller,
    chat: ChatId,
    id: MessageId,
) -> Result<Message> {
    let row = cx.shard(&chat).view(|kv| record_for(kv, &chat, &who.account(), id))?;
    let row = row.ok_or_else(|| not_found(format!("message {id} of chat {chat}")))?;
    let lease = cx.key(KeyRef { chat, key_id: row.key_id }, row.epoch, Reason::Read, who).await?;
    // Decrypting a small record is cheaper than a thread hop.
    let (small, cx) = (row.sealed.len() < 16 << 10, cx.clone());
    let work = move || open(&cx, &mut cx.opener(&lease), &chat, id, row);
    let message = if small { work()? } else { blocking(work).await?? };
    metrics::counter!("quorate_home_records_read_total").increment(1);
    Ok(message)
}

/// Starts fetching a page's keys while its reader is still being admitted.
pub fn prefetch(
    cx: &Arc<DataKeys>,
    grant: &Arc<Grant>,
    chat: ChatId,
    from: MessageId,
    limit: usize,
) {
    let (cx, grant) = (cx.clone(), grant.clone());
    // Best effort: the reader requests any key that is still missing.
    quorate_net::platform::spawn_blocking(move || {
        let Ok((records, _)) = load(&cx, &chat, &grant.claims().account, from, limit) else {
            return;
        };
        let epochs: BTreeSet<_> = records.iter().map(|(_, row)| row.epoch).collect();
        // Custodians would refuse and log each epoch from before the membership.
        let member = cx.shard(&chat).view(|kv| read::member(kv, &chat, &grant.claims().account));
        let first = member.ok().flatten().map_or(0, |member| member.from_epoch);
        for epoch in epochs.into_iter().filter(|epoch| *epoch >= first) {
            if let Ok(key) = cx.current_key(chat, epoch) {
                cx.prefetch(&grant, key, epoch, Reason::Read);
            }
        }
    });
}

pub fn load(
    cx: &DataKeys,
    chat: &ChatId,
    reader: &AccountId,
    from: MessageId,
    limit: usize,
) -> Result<(Records, Option<MessageId>)> {
    let loaded = cx.shard(chat).view(|kv| {
        let Some(row) = read::chat(kv, chat)?.filter(|r| r.next > 0) else {
            return Ok(None);
        };
        let mut records = Records::new();
        let (mut at, mut bytes) = (from, 0);
        while records.len() < limit && bytes < PAGE_BYTES_MAX {
            let step = STEP.min(limit - records.len());
            let more = page_for(kv, chat, reader, at, step)?;
            let ended = more.len() < step;
            for (id, record) in more {
                bytes += record.sealed.len();
                at = id.saturating_add(1);
                records.push((id, record));
                if bytes >= PAGE_BYTES_MAX {
                    break;
                }
            }
            if ended && bytes < PAGE_BYTES_MAX {
                // The newest messages may be deleted.
                at = row.next;
                break;
            }
        }
        if planted("page-cuts-last") && records.len() > 3 {
            records.pop();
        }
        Ok(Some((records, (at < row.next).then_some(at))))
    })?;
    loaded.ok_or_else(|| no_chat(chat))
}

/// Checks that the grant covers the records, and splits their keys into leased and missing ones.
fn leased(
    cx: &DataKeys,
    who: &AuthorizedCaller,
    chat: &ChatId,
    records: &[(MessageId, RecordRow)],
) -> Result<(LeasedKeys, MissingKeys)> {
    let (mut keys, mut missing) = (LeasedKeys::new(), BTreeMap::new());
    for (_, row) in records {
        if keys.contains_key(&row.key_id) || missing.contains_key(&row.key_id) {
            continue;
        }
        who.may(chat, row.epoch)?;
        let key = KeyRef { chat: *chat, key_id: row.key_id };
        match cx.leases.get(&key) {
            Some(lease) => drop(keys.insert(row.key_id, lease)),
            None => drop(missing.insert(row.key_id, row.epoch)),
        }
    }
    Ok((keys, missing))
}

fn open_all(
    cx: &DataKeys,
    chat: &ChatId,
    records: Records,
    keys: &LeasedKeys,
) -> Result<Vec<Message>> {
    let mut openers: BTreeMap<_, _> =
        keys.iter().map(|(id, lease)| (*id, cx.opener(lease))).collect();
    let mut out = Vec::with_capacity(records.len());
    for (id, row) in records {
        let key =
            openers.get_mut(&row.key_id).ok_or_else(|| not_done("a record's key is missing"))?;
        out.push(open(cx, key, chat, id, row)?);
    }
    metrics::counter!("quorate_home_records_read_total").increment(out.len() as u64);
    if planted("page-reversed") && sometimes(10) {
        out.reverse();
    }
    if planted("page-repeats")
        && sometimes(10)
        && let [.., last, again] = out.as_mut_slice()
    {
        again.content = last.content.clone();
    }
    Ok(out)
}

pub fn open(
    cx: &DataKeys,
    opener: &mut Opener,
    chat: &ChatId,
    id: MessageId,
    row: RecordRow,
) -> Result<Message> {
    let place = row.binding(cx.config.deployment, *chat, id);
    let corrupt = |detail: String| {
        tracing::error!(%chat, message = id, "cannot decrypt a record: {detail}");
        metrics::counter!("quorate_home_corrupt_records_total").increment(1);
        OperationError::Home(HomeError::Corrupt { chat: *chat, message: id, detail })
    };
    let key = cx.record_key(opener, Ciphertext::record(id, &row))?;
    let plain = key.open(&place, &row.sealed).map_err(|e| corrupt(e.to_string()))?;
    let content: Content = serde_json::from_slice(&plain).map_err(|e| corrupt(e.to_string()))?;
    let RecordRow { revision, sent_ms, edited_ms, account, device, epoch, .. } = row;
    Ok(Message {
        id,
        revision,
        sent_ms,
        edited_ms,
        account,
        device: device.to_string(),
        epoch,
        content,
    })
}
