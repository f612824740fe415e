//! Creating, showing and listing chats.

use crate::access::directory::Subject;
use crate::access::{self, Author, AuthorizedCaller};
use crate::context::Context;
use crate::error::{Result, invalid, no_chat, no_quorum, not_found, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::operations::moderation::require_not_blocked;
use crate::operations::open_records;
use crate::operations::write_records::{self, NewRecords};
use crate::relay;
use crate::shard::Shard;
use futures::future::join_all;
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::GrantAction;
use quorate_authz::membership::{ChatKind, ChatPayload};
use quorate_core::crypto::message::RecordKind;
use quorate_core::types::{ChatId, EpochNo, PROFILE_EPOCH, StatementHash};
use quorate_home::command::{ChatStatement, Reply};
use quorate_home::deletion::pending::next_due_ms;
use quorate_home::moderation::keeps_removed;
use quorate_home::rows::{ChatRow, EpochRow, LeafState, table};
use quorate_home::view::withheld::{deleted_count, shown_header};
use quorate_home::{Command, SMALL_RECORD_BYTES_MAX, read};
use quorate_protocol::api::{
    AddChat, Chat, ChatEpoch, ChatEpochs, ChatTip, ChatsQuery, GetChat, GetChatTip, ListEpochs,
};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{ChainId, StatementRefused, Vouched};
use serde::{Deserialize, Serialize};

/// Prefix of internal idempotency keys. It cannot collide, because clients' keys are printable.
const PROFILE_KEY: &str = "\u{1}profile/";
/// Lists leave larger profiles out, because anybody can put a chat into another account's list.
const LISTED_PROFILE_BYTES_MAX: usize = 64 << 10;
/// The same for the sum of a list's profiles. Small ones do not count, so they are always listed.
const LISTED_PROFILES_BYTES_MAX: usize = 512 << 10;

impl LeaderOperation for AddChat {
    type Reply = Chat;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.body.chat())
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (id, request) = (self.body.chat(), self.body);
        let statement = leader.cx.admit_statement(&request.genesis)?;
        let profile = write_records::encode_content(&request.profile)?;
        let creator =
            access::admit(&leader.access, &leader.caller, GrantAction::Write, None).await?;
        let kind = check_genesis(&leader.cx, &creator, &id, &statement)?;
        let is_new = leader.shard.view(|kv| read::chat(kv, &id))?.is_none()
            && create(leader, (id, kind), &creator, statement).await?;
        let who = if is_new { creator.into_creator_of(id) } else { leader.writer(id).await? };
        let messages = vec![(format!("{PROFILE_KEY}{}", request.idempotency_key), profile)];
        let records = NewRecords { who: Author::Person(who), kind: RecordKind::Profile, messages };
        let (written, _) = leader.writers.append(&leader.data_keys, id, records).await?;
        Ok((written, Chat { profile: Some(request.profile), ..show(&leader.shard, &id)? }))
    }
}

impl LeaderOperation for GetChat {
    type Reply = Chat;
    const WRITES: bool = false;
    /// The profile may have been edited since the backup.
    fn is_drill_read(&self) -> bool {
        !self.query.profile
    }
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.reader(self.chat).await?;
        let mut chat = show(&leader.shard, &self.chat)?;
        // A restore may have lost the profile, and a pending deletion may hide it.
        if self.query.profile
            && !who.joined_after(PROFILE_EPOCH)
            && leader.shard.view(|kv| shown_header(kv, &self.chat, 0))?.is_some()
        {
            chat.profile = Some(open_records::profile(&leader.data_keys, &who, self.chat).await?);
        }
        Ok((leader.index, chat))
    }
}

impl LeaderOperation for ListEpochs {
    type Reply = ChatEpochs;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, limit) = (self.chat, self.query.limit.0);
        let who = leader.reader(chat).await?;
        let numbers = 0..self.query.before.unwrap_or(EpochNo::MAX);
        let mut rows =
            leader.shard.view(|kv| read::last_epochs(kv, &chat, numbers.clone(), limit))?;
        rows.retain(|(epoch, _)| !who.joined_after(*epoch));
        let next = rows.last().map(|(epoch, _)| *epoch).filter(|_| rows.len() == limit);
        let describe = |(epoch, row): (EpochNo, EpochRow)| {
            let opened_ms = row.opened_ms.filter(|_| !row.ended)?;
            let stored = row.leaves.iter().filter(|leaf| leaf.state == LeafState::Acked);
            let holders = stored.map(|leaf| leaf.custodian.to_string()).collect();
            Some(ChatEpoch { epoch, first: row.first, opened_ms, policy: row.policy, holders })
        };
        let epochs = rows.into_iter().filter_map(describe).collect();
        Ok((leader.index, ChatEpochs { epochs, next }))
    }
}

impl LeaderOperation for GetChatTip {
    type Reply = ChatTip;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    /// Visible to members, holders of a valid invite, and everyone if the chat is public.
    ///
    /// An account that has left gets the genesis as the tip: it must find the home to hide messages.
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let chat = &self.chat;
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Read, None).await?;
        let (row, member, invite) = leader.shard.view(|kv| {
            let invite = match &self.query.invite {
                Some(key) => read::invite(kv, chat, key)?,
                None => None,
            };
            let member = read::member(kv, chat, &who.account())?;
            Ok((read::chat(kv, chat)?, member, invite))
        })?;
        let counts = invite.is_some_and(|i| leader.cx.clock.wall() < i.limits.expires_ms);
        let sees_tip =
            |row: &ChatRow| member.is_some() || row.summary.public_from.is_some() || counts;
        let has_left = self.query.invite.is_none()
            && leader.shard.view(|kv| table::LEFT.contains(kv, (chat, who.account())))?;
        let row = row.filter(|row| sees_tip(row) || has_left);
        let row = row.ok_or_else(|| not_found(format!("chat {chat}, or a valid invite to it,")))?;
        let (tip, public_from) = (row.summary.tip, row.summary.public_from);
        let genesis = leader.shard.view(|kv| read::genesis(kv, chat))?;
        let mut acks = Vec::new();
        if let Some(genesis) = &genesis
            && self.query.signed
            && row.summary.kind.partner().is_some()
        {
            // Custodians answer a repeated genesis with their present tip.
            let genesis = &Vouched::from(genesis.clone());
            let replies =
                relay::collect(&leader.cx, relay::Purpose::Store, ChainId::Chat(*chat), genesis)
                    .await;
            acks = replies.to_api().acks;
        }
        let (number, hash) =
            if sees_tip(&row) { (tip.number, tip.hash) } else { (0, StatementHash(chat.0)) };
        let genesis = genesis.map(|first| first.payload);
        Ok((leader.index, ChatTip { number, hash, public_from, genesis, acks }))
    }
}

/// The account's chats in one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListShardChats {
    pub shard: u32,
    pub query: ChatsQuery,
}

impl LeaderOperation for ListShardChats {
    type Reply = Vec<Chat>;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let ChatsQuery { after, limit, profile } = self.query;
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Read, None).await?;
        let chats = list(&leader.shard, &who, after, limit.0)?;
        let chats = match profile {
            true => with_profiles(leader, &who, chats).await,
            false => chats.into_iter().map(|(_, chat)| chat).collect(),
        };
        Ok((leader.index, chats))
    }
}

/// Checks that the caller signed the genesis and that its grant names the chat.
fn check_genesis(
    cx: &Context,
    who: &AuthorizedCaller,
    id: &ChatId,
    statement: &Envelope,
) -> Result<ChatKind> {
    let genesis = match statement.read("genesis of a chat") {
        Ok(ChatPayload::Genesis(genesis)) => genesis,
        Ok(ChatPayload::Statement(_)) => return Err(invalid("the statement is not a genesis")),
        Err(e) => return Err(invalid(format!("malformed genesis: {e}"))),
    };
    if genesis.deployment != cx.config.deployment {
        return Err(invalid(format!("the genesis is for deployment {}", genesis.deployment)));
    }
    if genesis.home != cx.config.home {
        let reason = format!("the genesis names home {}; create the chat there", genesis.home);
        return Err(StatementRefused { code: StatementCode::OtherHome, reason, have: None }.into());
    }
    let by = (genesis.creator, genesis.device);
    if by != (who.account(), *who.grant.device()) {
        return Err(invalid("the genesis and the grant are signed by different devices"));
    }
    access::require_chat(&who.grant, id)?;
    Ok(genesis.kind)
}

/// Registers the chat at the custodians first, because they release no keys of an unknown chat.
///
/// Returns whether the chat is new here, and the custodians signed that only its genesis exists.
async fn create(
    leader: &Leader,
    (id, kind): (ChatId, ChatKind),
    who: &AuthorizedCaller,
    statement: Envelope,
) -> Result<bool> {
    access::require_quota(&leader.shard, who.account(), 0)?;
    // A later block refuses the profile instead, and a chat without one is never shown.
    if let Some(partner) = kind.partner() {
        require_not_blocked(&leader.shard, &partner, &who.account()).await?;
        relay::require_account(&leader.cx, partner).await?;
    }
    let directory = &leader.access.directory;
    let creator = Subject { account: who.account(), device: who.device(), chat: Some(id) };
    let entry = directory.creator_entry(creator).await;
    let genesis = &Vouched::from(statement.clone());
    let replies =
        relay::collect(&leader.cx, relay::Purpose::Store, ChainId::Chat(id), genesis).await;
    let accepted = replies.accepted();
    if !leader.cx.current_policy().satisfied_by(&accepted) {
        return Err(match replies.refused.values().next() {
            Some(why) => why.clone().into(),
            None => no_quorum(&leader.cx.current_policy(), accepted, replies.silent).into(),
        });
    }
    let vouchers = Box::pin(relay::genesis_vouchers(&leader.cx, id, genesis, &replies)).await?;
    let created = Command::CreateChat(ChatStatement {
        deployment: leader.cx.config.deployment,
        statement,
        account: who.account(),
        device: who.public,
        vouchers,
    });
    match leader.shard.propose(created).await?.1 {
        Reply::Chat { repeated, .. } => {
            if !replies.unsigned().is_empty() {
                let relayed = vec![(
                    ChainId::Chat(id),
                    StatementHash(genesis.envelope.hash()),
                    replies.unsigned(),
                )];
                leader.shard.propose(Command::StatementsRelayed(relayed)).await?;
            }
            let is_new = !repeated && replies.acks().all(|tip| tip.number == 0);
            if is_new {
                directory.confirm_creator(entry, &accepted);
            }
            Ok(is_new)
        }
        other => Err(rejected("chat", other)),
    }
}

/// A chat is visible only once its profile is written.
fn show(shard: &Shard, id: &ChatId) -> Result<Chat> {
    let row = shard.chat(id)?;
    if row.next > 0 { to_api(shard, id, &row) } else { Err(no_chat(id)) }
}

fn to_api(shard: &Shard, id: &ChatId, row: &ChatRow) -> Result<Chat> {
    let (deleted, pending_until_ms) =
        shard.view(|kv| Ok((deleted_count(kv, row)?, next_due_ms(kv, id)?)))?;
    Ok(Chat {
        id: id.to_string(),
        kind: row.summary.kind.name().into(),
        public: row.summary.public_from.is_some(),
        allows_subscribers: row.summary.subscribers_from.is_some(),
        created_ms: row.created_ms,
        messages: row.next.saturating_sub(1),
        deleted,
        annotations: (row.annotations > 0).then_some(row.annotations),
        pending_until_ms,
        ttl_s: row.summary.ttl_s(),
        keeps_removed: shard.view(|kv| keeps_removed(kv, row))?,
        epochs: row.last.map_or(0, |(epoch, _)| epoch.saturating_add(1)),
        under_replicated: row.open.as_ref().is_some_and(|o| o.under_replicated)
            || shard.view(|kv| table::UNDER_REPLICATED.contains(kv, (id, PROFILE_EPOCH)))?,
        genesis: shard.view(|kv| read::genesis(kv, id))?.map(|first| first.payload),
        profile: None,
    })
}

fn list(
    shard: &Shard,
    who: &AuthorizedCaller,
    mut after: Option<ChatId>,
    limit: usize,
) -> Result<Vec<(ChatId, Chat)>> {
    let account = who.account();
    let mut chats = Vec::new();
    // Skip chats whose profile is not written yet.
    while chats.len() < limit {
        let step = limit - chats.len();
        let more = shard.view(|kv| read::chats_of(kv, &account, after.as_ref(), step))?;
        let ended = more.len() < step;
        after = more.last().map(|(id, _)| *id).or(after);
        for (id, row) in more.iter().filter(|(_, row)| row.next > 0) {
            chats.push((*id, to_api(shard, id, row)?));
        }
        if ended {
            break;
        }
    }
    Ok(chats)
}

/// Adds the profiles that the grant covers and that can be opened.
async fn with_profiles(
    leader: &Leader,
    who: &AuthorizedCaller,
    chats: Vec<(ChatId, Chat)>,
) -> Vec<Chat> {
    let granted = chats.iter().map(|(id, _)| *id);
    let granted: Vec<ChatId> =
        granted.filter(|id| access::require_chat(&who.grant, id).is_ok()).collect();
    let device = *who.grant.device();
    leader.access.directory.warm(&leader.cx, who.account(), device, &granted).await;
    let _place = leader.data_keys.large_reads.place(who.account()).await;
    let mut left = LISTED_PROFILES_BYTES_MAX;
    let mut fits = |id: &ChatId| match leader.shard.view(|kv| read::header(kv, id, 0)) {
        Ok(Some(header)) if header.bytes <= SMALL_RECORD_BYTES_MAX => true,
        Ok(Some(header)) if header.bytes <= left.min(LISTED_PROFILE_BYTES_MAX) => {
            left -= header.bytes;
            true
        }
        _ => false,
    };
    let chats = Vec::from_iter(chats.into_iter().map(|(id, chat)| (fits(&id), id, chat)));
    let opened = chats.into_iter().map(|(fits, id, mut chat)| async move {
        if fits && let Ok(who) = leader.reader(id).await {
            chat.profile = open_records::profile(&leader.data_keys, &who, id).await.ok();
        }
        chat
    });
    join_all(opened).await
}
