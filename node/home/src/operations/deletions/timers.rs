//! Chat timers, objects that expire after being seen, and the admin list.

use crate::access::{AuthorizedCaller, require_right};
use crate::data_keys::collect::{Authority, KeySplit, gather, new_lease_key};
use crate::error::{Result, invalid, not_done, rejected};
use crate::objects::{download, no_object};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::operations::open_records;
use crate::shard::blocking;
use quorate_authz::membership::ChatAction;
use quorate_core::types::{ChatId, DataKey, KeyId, Revision};
use quorate_home::Command;
use quorate_home::command::{Reply, TimerStep};
use quorate_home::deletion::admin_list::{
    ListedText, TextId, admin_key, admin_key_id, is_of_earlier_list, next_text,
};
use quorate_home::moderation::keeps_removed;
use quorate_home::objects::ObjectRef;
use quorate_home::view::View;
use quorate_protocol::api::timers::{
    ChatTimer, GetChatTimer, ListRemovedTexts, MarkSeen, RemovedText, RemovedTexts, SeenTimer,
};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{KeyRef, Reason};
use std::collections::{BTreeMap, BTreeSet};

/// A page of the admin list ends early after this much ciphertext, or this many keys.
const PAGE_BYTES_MAX: usize = 1 << 20;
const PAGE_KEYS_MAX: usize = 16;

impl LeaderOperation for GetChatTimer {
    type Reply = ChatTimer;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        leader.reader(self.chat).await?;
        let row = leader.shard.chat(&self.chat)?;
        Ok((
            leader.index,
            ChatTimer { ttl_s: row.summary.ttl_s(), next_epoch: row.first_unsplit_epoch() },
        ))
    }
}

impl LeaderOperation for MarkSeen {
    type Reply = SeenTimer;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, who) = (self.chat, leader.writer(self.chat).await?);
        let (mandate, deletion) =
            super::command(&leader.cx, &who, chat, &self.body.statement, true)?;
        let blob = mandate.deletion().objects.first();
        let of = ObjectRef {
            chat,
            blob: *blob.ok_or_else(|| invalid("the statement names no object"))?,
        };
        let row = download::find(&leader.shard, &who, &of)?;
        let ttl_s =
            download::describe(&leader.data_keys, &who, &of, row, Reason::Read).await?.seen_ttl_s;
        let ttl_s = ttl_s.ok_or_else(|| {
            super::refused(StatementCode::NoTimer, "the object has no seen_ttl_s")
        })?;
        let seen = Command::Timer(TimerStep::Seen { deletion, ttl_s });
        match leader.shard.propose_checked(seen).await? {
            (index, Reply::DeletionRecorded { at_ms, .. }) => {
                Ok((index, SeenTimer { expires_ms: at_ms }))
            }
            (_, Reply::NotFound) => Err(no_object(&of)),
            (_, other) => Err(rejected("timer", other)),
        }
    }
}

impl LeaderOperation for ListRemovedTexts {
    type Reply = RemovedTexts;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, who) = (self.chat, leader.reader(self.chat).await?);
        require_right(&leader.shard, &chat, who.account(), ChatAction::Administer).await?;
        let after = self.query.after.as_deref().map_or(Some((0, 0)), parse_position);
        let after =
            after.ok_or_else(|| invalid("`after` must be the `next` of an earlier page"))?;
        let row = leader.shard.chat(&chat)?;
        if !leader.shard.view(|kv| keeps_removed(kv, &row))? {
            return Ok((leader.index, RemovedTexts::default()));
        }
        let start = leader.shard.view(|kv| Ok(View::of(kv, &chat, &who.account())?.start()))?;
        let after = after.max((start.message.saturating_sub(1), Revision::MAX));
        let turn = leader.data_keys.large_reads.turn(who.account()).await;
        let (found, page) = load(leader, &who, chat, after, self.query.limit.0)?;
        let admin_keys = fetch_admin_keys(leader, &who, chat, &found).await?;
        let mut opened = Vec::with_capacity(found.len());
        for text in found {
            let own = KeyRef { chat, key_id: text.record.key_id };
            let opener = match text.removed.admin_key.and_then(|id| admin_keys.get(&id)) {
                Some(key) => text
                    .removed
                    .opener(leader.cx.config.deployment, chat, key)
                    .ok_or_else(|| not_done("a record key of the admin list is damaged"))?,
                None => leader.cx.opener(
                    &leader.data_keys.key(own, text.record.epoch, Reason::Read, &who).await?,
                ),
            };
            opened.push((text, opener));
        }
        let cx = leader.cx.clone();
        let open = move |(ListedText { id, record, removed }, opener)| {
            let mut keys = open_records::RecordKeys::of_opener(&cx, opener, &chat, record.epoch)?;
            let message = open_records::open(&cx, &mut keys, &chat, id, &record)?;
            Ok(RemovedText { message, until_ms: removed.until_ms })
        };
        let texts = blocking(move || {
            let _turn = turn;
            opened.into_iter().map(open).collect::<Result<_>>()
        });
        Ok((leader.index, RemovedTexts { texts: texts.await??, ..page }))
    }
}

fn parse_position(text: &str) -> Option<TextId> {
    let (id, revision) = text.split_once('.')?;
    id.parse().ok().zip(revision.parse().ok())
}

/// Returns those texts of a page that `who` may see, and the rest of the reply.
fn load(
    leader: &Leader,
    who: &AuthorizedCaller,
    chat: ChatId,
    mut after: TextId,
    limit: usize,
) -> Result<(Vec<ListedText>, RemovedTexts)> {
    let (mut texts, mut keys, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    let (mut has_more, mut older_ms) = (true, None);
    while texts.len() < limit && keys.len() < PAGE_KEYS_MAX && bytes < PAGE_BYTES_MAX {
        let Some(text) = leader.shard.view(|kv| next_text(kv, &chat, after))? else {
            has_more = false;
            break;
        };
        (after, bytes) = ((text.id, text.record.revision), bytes + text.record.sealed.len());
        if who.joined_after(text.record.epoch)
            || leader.cx.clock.wall() >= text.removed.until_ms
            || leader.shard.view(|kv| is_of_earlier_list(kv, &chat, &text))?
        {
            continue;
        }
        let closed_ms = who.dates.closed_ms(&leader.cx.key_facts(&chat, text.record.epoch)?.terms);
        older_ms = closed_ms.max(older_ms);
        if closed_ms.is_none() {
            keys.insert((text.record.epoch, text.removed.admin_key));
            texts.push(text);
        }
    }
    let next = has_more.then(|| format!("{}.{}", after.0, after.1));
    Ok((texts, RemovedTexts { texts: Vec::new(), next, older_ms, keeps_removed: true }))
}

/// Admin keys are never leased, so custodians check and log every look at the list.
async fn fetch_admin_keys(
    leader: &Leader,
    who: &AuthorizedCaller,
    chat: ChatId,
    texts: &[ListedText],
) -> Result<BTreeMap<KeyId, DataKey>> {
    let id_of = |t: &ListedText| Some(admin_key_id(chat, t.record.epoch, t.removed.admin_key?));
    let mut splits = Vec::new();
    for id in BTreeSet::from_iter(texts.iter().filter_map(id_of)) {
        let split = leader.shard.view(|kv| admin_key(kv, &id))?;
        splits.push(KeySplit::of(
            &leader.cx,
            chat,
            id.epoch,
            split.ok_or_else(|| not_done("an admin key has just expired"))?,
        )?);
    }
    let (authority, mut keys) = (Authority::Grant(who.held_grant(), Reason::Read), BTreeMap::new());
    for (split, quorum) in gather(&leader.cx, new_lease_key(), authority, splits).await {
        keys.insert(split.key.key_id, split.open(&leader.cx, &quorum?).await?);
    }
    Ok(keys)
}
