//! Executes disclosure orders: decrypts the records in scope and seals them to the recipient.
//!
//! ```text
//!  records in the order's dates ─▶ their epochs ─▶ custodians (each decides alone)
//!     manifest, sealed records ◀─ opened, sealed to the recipient ◀─┘ or nothing at all
//! ```
//!
//! Data keys are neither disclosed nor leased. Each custodian checks the order's chats, dates and
//! approval itself. An epoch is closed before its key is requested.
//! From chats that an order does not name, only its accounts' records are disclosed.

mod keys;
mod objects;
mod scope;

use crate::context::Context;
use crate::error::{Result, unavailable};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::shard::{Shard, blocking};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keys::{OrderKeys, list_opened, obtain_keys, openers};
use quorate_core::crypto::disclosure::{PartBinding, PartSender, hash};
use quorate_core::crypto::seal::RecipientPublic;
use quorate_core::types::{ChatId, EpochNo, KeyId, MessageId, WallMs};
use quorate_home::deletion::list::Ciphertext;
use quorate_home::read;
use quorate_home::rows::RecordRow;
use quorate_http::home_api::HomeError;
use quorate_log::HexBytes;
use quorate_platform::system_rng;
use quorate_protocol::api::disclosure::{
    Disclosed, ExecuteOrder, Listed, Listing, Manifest, PART_BYTES_MAX, PART_LOOKED_AT_MAX,
    PART_RECORDS_MAX, Part, Withheld, WithheldEpoch,
};
use quorate_protocol::api::{Content, sender_label};
use scope::{Accounts, OrderScope, in_force, resolve_accounts, resolve_scope};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Records read from the store at a time.
const STEP: usize = 256;

/// The candidate records for one part.
struct ScannedRecords {
    /// Whether the chat exists.
    held: bool,
    pending_until_ms: Option<WallMs>,
    next: Option<MessageId>,
    records: Vec<(MessageId, RecordRow)>,
    /// For each key, the number of records whose version of the order's dates was replaced.
    edited_later: BTreeMap<(EpochNo, KeyId), usize>,
}

/// Returns when the record's current content was written.
fn written_ms(row: &RecordRow) -> WallMs {
    row.edited_ms.unwrap_or(row.sent_ms)
}

/// Builds one unsigned part of an order's result. It needs no grant: the custodians check the order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiscloseRecords(pub ExecuteOrder);

impl LeaderOperation for DiscloseRecords {
    type Reply = Part;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        self.0.chat.map_or(ShardRef::Shard(0), ShardRef::Chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (request, shard) = (self.0, &leader.shard);
        let part = match (request.chat, &request.objects) {
            (Some(chat), None) => part(&leader.cx, shard, &request, chat).await?,
            (Some(chat), Some(of)) => {
                objects::disclose(&leader.objects, shard, &request, chat, of).await?
            }
            (None, _) => listing(&leader.cx, &request).await?,
        };
        Ok((leader.index, part))
    }
}

async fn part(
    cx: &Arc<Context>,
    shard: &Shard,
    request: &ExecuteOrder,
    chat: ChatId,
) -> Result<Part> {
    let scope = resolve_scope(cx, request, &chat).await?;
    let from = request.from;
    let scanned = scan(shard, &chat, from, &scope)?;
    let under = scanned.records.iter().map(|(_, r)| r.epoch);
    let (opened, mut withheld) = obtain_keys(cx, scope.id, chat, under.collect()).await?;
    withheld.extend(scanned.edited_later.into_iter().map(|((epoch, key), records)| {
        WithheldEpoch { epoch, key, why: Withheld::EditedLater, records }
    }));
    let place = scope.binding(cx, chat, from);
    let manifest = Manifest {
        deployment: place.deployment,
        home: place.home.clone(),
        order: scope.id,
        chat,
        records_of: scope.records_of(),
        held: scanned.held,
        pending_until_ms: scanned.pending_until_ms,
        from,
        next: scanned.next,
        made_ms: scope.made_ms,
        encapsulated: HexBytes([0; 32]),
        opened: list_opened(&opened),
        withheld,
        records: Vec::new(),
    };
    let (id, count) = (scope.id, scanned.records.len());
    let cx = cx.clone();
    let work = move || seal_part(&cx, place, manifest, scanned.records, opened, &scope.recipient);
    let part = blocking(work).await.map_err(unavailable)??;
    tracing::warn!(order = %id, looked_at = count, records = part.records.len(), "records were disclosed under an order");
    Ok(part)
}

/// Builds the part that lists this home's chats under the order.
async fn listing(cx: &Context, request: &ExecuteOrder) -> Result<Part> {
    let OrderScope { id, made_ms, .. } = in_force(cx, request)?;
    let Accounts { chats, lists, .. } = resolve_accounts(cx, &id).await?;
    let (deployment, home) = (cx.config.deployment, cx.config.home.clone());
    let listing = Listing { deployment, home, order: id, made_ms, chats, lists };
    let manifest = serde_json::to_string(&listing).map_err(unavailable)?;
    Ok(Part { manifest, encapsulated: String::new(), records: Vec::new() })
}

/// The records in scope from `from` on, as many as one part holds.
fn scan(
    shard: &Shard,
    chat: &ChatId,
    from: MessageId,
    scope: &OrderScope,
) -> Result<ScannedRecords> {
    shard.view(|kv| {
        let row = read::chat(kv, chat)?;
        let end = row.as_ref().map_or(0, |r| r.next);
        let mut out = ScannedRecords {
            held: row.is_some(),
            pending_until_ms: quorate_home::deletion::pending::next_due_ms(kv, chat)?,
            next: None,
            records: Vec::new(),
            edited_later: BTreeMap::new(),
        };
        let (mut at, mut looked_at, mut bytes) = (from, 0, 0);
        while at < end {
            let more = read::page(kv, chat, at, STEP)?;
            if more.is_empty() {
                return Ok(out);
            }
            for (id, record) in more {
                let full = out.records.len() >= PART_RECORDS_MAX || bytes >= PART_BYTES_MAX;
                if full || looked_at >= PART_LOOKED_AT_MAX {
                    out.next = Some(id);
                    return Ok(out);
                }
                looked_at += 1;
                at = id.saturating_add(1);
                if scope.contains(&record.device, written_ms(&record)) {
                    bytes += record.sealed.len();
                    out.records.push((id, record));
                } else if scope.contains(&record.device, record.sent_ms) {
                    *out.edited_later.entry((record.epoch, record.key_id)).or_default() += 1;
                }
            }
        }
        Ok(out)
    })
}

/// Decrypts the records whose keys were obtained, and seals them to the recipient.
fn seal_part(
    cx: &Context,
    place: PartBinding,
    mut manifest: Manifest,
    records: Vec<(MessageId, RecordRow)>,
    opened: OrderKeys,
    recipient: &RecipientPublic,
) -> Result<Part> {
    let mut rng = system_rng();
    let (sender, encapsulated) =
        PartSender::new(recipient, place.clone(), &mut rng).map_err(unavailable)?;
    let mut openers = openers(cx, place.chat, &opened);
    let mut sealed_records = Vec::new();
    for (id, row) in records {
        let Some(opener) = openers.get_mut(&row.epoch) else {
            continue;
        };
        let at = row.binding(place.deployment, place.chat, id);
        let corrupt = |detail| HomeError::Corrupt { chat: place.chat, message: id, detail };
        let key = cx.record_key(opener, Ciphertext::record(id, &row)).map_err(unavailable)?;
        let plain = key.open(&at, &row.sealed).map_err(|e| corrupt(e.to_string()))?;
        let content: Content =
            serde_json::from_slice(&plain).map_err(|e| corrupt(e.to_string()))?;
        let written_ms = written_ms(&row);
        let record = Disclosed {
            chat: place.chat,
            message: id,
            revision: row.revision,
            sent_ms: row.sent_ms,
            edited_ms: row.edited_ms,
            account: row.account,
            sender: sender_label(&row.account.to_string(), &content),
            device: row.device.to_string(),
            content,
        };
        let record = serde_json::to_vec(&record).map_err(|e| corrupt(e.to_string()))?;
        let record = zeroize::Zeroizing::new(record);
        let sealed = sender.seal(id, row.revision, rand::random(), &record);
        manifest.records.push(Listed {
            message: id,
            revision: row.revision,
            epoch: row.epoch,
            written_ms,
            sealed: HexBytes(hash(&sealed)),
            bytes: Some(record.len() as u64),
        });
        sealed_records.push(STANDARD.encode(sealed));
    }
    manifest.encapsulated = HexBytes(hash(&encapsulated));
    let manifest = serde_json::to_string(&manifest).map_err(unavailable)?;
    Ok(Part { manifest, encapsulated: STANDARD.encode(encapsulated), records: sealed_records })
}
