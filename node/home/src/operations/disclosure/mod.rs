//! Executes disclosure orders: decrypts the records in scope and seals them to the recipient.
//!
//! ```text
//!  records in the order's dates ─▶ their epochs ─▶ custodians (each decides alone)
//!     manifest, sealed records ◀─ opened, sealed to the recipient ◀─┘ or nothing at all
//! ```
//!
//! Data keys are neither disclosed nor leased. Each custodian checks the order's chats, dates and
//! approval itself. An epoch is closed before its key is requested.
//! What a legal hold has preserved is delivered among the other records, and marked.
//! So is what a pending deletion hides during a hold, or repeating one would hide it for ever.
//! From chats that an order does not name, only its accounts' records are disclosed.

mod keys;
mod objects;
mod scope;

use crate::context::Context;
use crate::error::{Result, unavailable};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::operations::register::rolled_back_ms;
use crate::shard::{Shard, blocking};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keys::{NeededKey, Openers, OrderKeys, list_opened, obtain_keys};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_core::crypto::disclosure::{PartBinding, PartSender, hash};
use quorate_core::crypto::seal::RecipientPublic;
use quorate_core::types::content::SearchFields;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, MessageId, Revision, WallMs};
use quorate_home::deletion::holds::{EraRecord, Hold};
use quorate_home::deletion::list::Ciphertext;
use quorate_home::deletion::pending::next_due_ms;
use quorate_home::deletion::rows::Preserved;
use quorate_home::read;
use quorate_home::rows::{KvResult, RecordRow};
use quorate_home::view::View;
use quorate_http::home_api::HomeError;
use quorate_log::HexBytes;
use quorate_platform::system_rng;
use quorate_protocol::api::disclosure::{
    Disclosed, ExecuteOrder, Listed, Listing, Manifest, PART_BYTES_MAX, PART_LOOKED_AT_MAX,
    PART_RECORDS_MAX, Part, Withheld, WithheldEpoch,
};
use quorate_protocol::api::{Annotation, ContentText, sender_label};
use scope::{Accounts, OrderScope, in_force, resolve_accounts, resolve_scope, view_with_hold};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Records read from the store at a time.
const STEP: usize = 256;

/// A message and one of its revisions.
type Place = (MessageId, Revision);
type RecordInScope = (MessageId, RecordRow, NeededKey);

/// The candidate records for one part.
struct ScannedRecords {
    /// Whether the chat exists, or a legal hold has outlasted it.
    held: bool,
    preserved_since_ms: Option<WallMs>,
    pending_until_ms: Option<WallMs>,
    imported_later: bool,
    restored_ms: Option<WallMs>,
    next: Option<Place>,
    records: Vec<RecordInScope>,
    /// The records that are withheld whatever the custodians release.
    withheld: Vec<WithheldEpoch>,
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
            (None, _) => listing(&leader.cx, shard, &request).await?,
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
    let (from, from_revision) = (request.from, request.from_revision);
    let scanned = scan(shard, &chat, (from, from_revision), &scope)?;
    let needed = scanned.records.iter().map(|(.., key)| *key);
    let (opened, mut withheld) = obtain_keys(cx, scope.id, chat, needed.collect()).await?;
    withheld.extend(scanned.withheld);
    let place = scope.binding(cx, chat, from);
    let manifest = Manifest {
        deployment: place.deployment,
        home: place.home.clone(),
        order: scope.id,
        chat,
        records_of: scope.records_of(),
        held: scanned.held,
        pending_until_ms: scanned.pending_until_ms,
        imported_later: scanned.imported_later,
        restored_ms: scanned.restored_ms,
        preserved_since_ms: scanned.preserved_since_ms,
        from,
        from_revision,
        next: scanned.next.map(|(message, _)| message),
        next_revision: scanned.next.map_or(0, |(_, revision)| revision),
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
async fn listing(cx: &Context, shard: &Shard, request: &ExecuteOrder) -> Result<Part> {
    let OrderScope { id, made_ms, order, .. } = in_force(cx, request)?;
    let Accounts { chats, lists, .. } = resolve_accounts(cx, &id).await?;
    let (deployment, home) = (cx.config.deployment, cx.config.home.clone());
    let rolled_back_ms = rolled_back_ms(cx, shard, order.scope.from_ms).await?;
    let listing = Listing { deployment, home, order: id, made_ms, rolled_back_ms, chats, lists };
    let manifest = serde_json::to_string(&listing).map_err(unavailable)?;
    Ok(Part { manifest, encapsulated: String::new(), records: Vec::new() })
}

/// A chat's records in order of message and revision: those that users see, and preserved ones.
struct Records<'a> {
    kv: &'a dyn KvRead,
    chat: &'a ChatId,
    hold: Option<&'a Hold>,
    /// Where the next record is searched.
    at: Place,
    /// The live records that were read ahead, the next one last. `None` if no more are left.
    live: Option<Vec<EraRecord>>,
    /// The next preserved record, if it was read ahead.
    preserved: Option<(MessageId, Preserved<RecordRow>)>,
    has_more_preserved: bool,
}

impl Records<'_> {
    fn next(&mut self) -> KvResult<Option<EraRecord>> {
        let (kv, at) = (self.kv, self.at);
        let mut from = at.0;
        while let Some(live) = &mut self.live {
            match live.last() {
                Some((id, row, _)) if (*id, row.revision) >= at => break,
                Some((id, ..)) => {
                    from = from.max(id + 1);
                    live.pop();
                }
                None => {
                    let page = match self.hold {
                        Some(hold) => hold.live_records(kv, from)?,
                        None => {
                            let shown = View::of_all(kv, self.chat).records(from, STEP)?;
                            shown.into_iter().map(|(id, row)| (id, row, None)).collect()
                        }
                    };
                    self.live = (!page.is_empty()).then(|| page.into_iter().rev().collect());
                }
            }
        }
        if let Some(hold) =
            self.hold.filter(|_| self.has_more_preserved && self.preserved.is_none())
        {
            self.preserved = hold.record_from(kv, at)?;
            self.has_more_preserved = self.preserved.is_some();
        }
        let live = self.live.as_ref().and_then(|live| live.last());
        let live = live.map(|(id, row, _)| (*id, row.revision));
        let is_first = |(id, p): &mut (MessageId, Preserved<RecordRow>)| {
            live.is_none_or(|live| (*id, p.row.revision) <= live)
        };
        if let Some((id, Preserved { era, row })) = self.preserved.take_if(is_first) {
            self.at = (id, row.revision.saturating_add(1));
            return Ok(Some((id, row, Some(era))));
        }
        let Some((id, row, era)) = self.live.as_mut().and_then(Vec::pop) else { return Ok(None) };
        // Only earlier revisions of a live message are preserved.
        self.at = (id + 1, 0);
        Ok(Some((id, row, era)))
    }
}

/// The records in scope from `from` on, as many as one part holds.
fn scan(shard: &Shard, chat: &ChatId, from: Place, scope: &OrderScope) -> Result<ScannedRecords> {
    view_with_hold(shard, chat, |kv, hold| {
        let summary = read::chat(kv, chat)?.map(|row| row.summary);
        let (exists, dates) = (summary.is_some(), &scope.order.scope);
        let began_ms =
            summary.as_ref().map_or(0, |s| s.created_ms.saturating_sub(STATEMENT_AHEAD_MS_MAX));
        let importer = summary.filter(|s| s.import_floor_ms.is_some()).map(|s| s.founder);
        let restored_ms = read::meta(kv)?.backup.restored_ms;
        let mut out = ScannedRecords {
            // A chat that ends during a hold leaves at least its profile.
            held: exists || hold.map_or(Ok(None), |hold| hold.record_from(kv, (0, 0)))?.is_some(),
            preserved_since_ms: hold.map(|hold| hold.since_ms(kv)).transpose()?,
            pending_until_ms: next_due_ms(kv, chat)?.filter(|_| hold.is_none()),
            imported_later: false,
            restored_ms: (restored_ms > dates.from_ms.max(began_ms)).then_some(restored_ms),
            next: None,
            records: Vec::new(),
            withheld: Vec::new(),
        };
        let live = exists.then(Vec::new);
        let mut all =
            Records { kv, chat, hold, at: from, live, preserved: None, has_more_preserved: true };
        let (mut looked_at, mut bytes) = (0, 0);
        while let Some((id, row, era)) = all.next()? {
            let full = out.records.len() >= PART_RECORDS_MAX || bytes >= PART_BYTES_MAX;
            if full || looked_at >= PART_LOOKED_AT_MAX {
                out.next = Some((id, row.revision));
                break;
            }
            looked_at += 1;
            if !scope.names(&row.account, &row.device)
                || hold.is_none() && !View::of_all(kv, chat).shows_target(row.kind)?
            {
                continue;
            }
            out.imported_later |=
                id > 0 && importer == Some(row.account) && row.sent_ms >= dates.to_ms;
            let key = || match hold.zip(era) {
                Some(of) => NeededKey::of_preserved(kv, of, row.epoch, row.key_id),
                None => NeededKey::of_live(kv, chat, row.epoch, row.key_id),
            };
            // A row has the times of only its first and its last revision.
            let may_have_lost_revision = scope.has_date(row.sent_ms)
                || row.revision > 1 && row.sent_ms < dates.to_ms && written_ms(&row) >= dates.to_ms;
            if !scope.has_date(written_ms(&row)) {
                let former = hold.zip(row.revision.checked_sub(1));
                if may_have_lost_revision
                    && !former
                        .map_or(Ok(false), |(hold, former)| hold.has_record(kv, id, former))?
                {
                    key()?.withhold(Withheld::EditedLater, &mut out.withheld);
                }
            } else if scope.confirms(&row.device) {
                let key = key()?;
                bytes += row.sealed.len();
                out.records.push((id, row, key));
            } else {
                key()?.withhold(Withheld::UnconfirmedDevice, &mut out.withheld);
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
    records: Vec<RecordInScope>,
    opened: OrderKeys,
    recipient: &RecipientPublic,
) -> Result<Part> {
    let mut rng = system_rng();
    let (sender, encapsulated) =
        PartSender::new(recipient, place.clone(), &mut rng).map_err(unavailable)?;
    let mut openers = Openers::new(cx, place.chat, &opened);
    let mut sealed_records = Vec::new();
    for (id, row, needed) in records {
        let item = (needed, Ciphertext::record(id, &row));
        let Some(key) = openers.record_key(cx, item, &mut manifest.withheld)? else {
            continue;
        };
        let at = row.binding(place.deployment, place.chat, id);
        let corrupt = |detail| HomeError::Corrupt { chat: place.chat, message: id, detail };
        let Ok(plain) = key.open(&at, &row.sealed) else {
            tracing::error!(chat = %place.chat, id, "an order lacks a damaged record");
            needed.withhold(Withheld::Damaged, &mut manifest.withheld);
            continue;
        };
        let content: ContentText =
            serde_json::from_slice(&plain).map_err(|e| corrupt(e.to_string()))?;
        let (written_ms, name) = (written_ms(&row), SearchFields::parse(&plain).sender);
        let record = Disclosed {
            chat: place.chat,
            message: id,
            revision: row.revision,
            sent_ms: row.sent_ms,
            edited_ms: row.edited_ms,
            preserved: needed.is_preserved,
            account: row.account,
            sender: sender_label(&row.account.to_string(), name.as_deref()),
            device: row.device.to_string(),
            annotation: Annotation::of(row.kind),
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
