//! Derives the inbox of an account from applied state.
//!
//! A row has a [`ChatPart`], which a node reads once for all accounts, and an [`AccountPart`],
//! which a new message does not change.

use crate::annotations::{count_before, run_before};
use crate::deletion::pending::{cancelled_clear, pending_clears};
use crate::deletion::unfinished;
use crate::events::{Cursor, position};
use crate::marks::mark;
use crate::rows::{ChatRow, KvResult, RecordHeader, records, table};
use crate::view::{View, WALKED_RANGES_MAX};
use crate::{moderation, read};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::membership::ChatPayload;
use quorate_authz::standing::Role;
use quorate_core::types::kv::KvRead;
use quorate_core::types::table::TableId;
use quorate_core::types::{AccountId, ChatId, EpochNo, MessageId, Revision, WallMs};
use quorate_protocol::api::sync::{
    InboxDeletion, InboxRole, InboxRow, MARKED_CHATS_MAX, UNMARKED_CHATS_MAX,
};

/// Requests of blocked accounts that one listing of a shard passes over.
const BLOCKED_REQUESTS_MAX: usize = 4_096;

/// Returns the blocking and the blocked account, if a written or deleted key is that of a block.
///
/// It changes the [`Selection`] of the first, and the second's [`AccountPart`] of their dialogues.
pub fn changed_block(number: u8, ids: [[u8; 32]; 2]) -> Option<[AccountId; 2]> {
    (number == table::BLOCK.id.number).then(|| ids.map(AccountId))
}

/// Returns the account, if a written or deleted key is that of its newest statement.
pub fn changed_account(number: u8, [account, _]: [[u8; 32]; 2]) -> Option<AccountId> {
    (number == table::ACCOUNT_STATEMENT.id.number).then_some(AccountId(account))
}

/// Which parts of a chat's rows a written or deleted key may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The [`ChatPart`].
    Chat,
    /// The [`AccountPart`] of any account.
    Roles,
    /// The [`AccountPart`] of this account, and of its partner in a dialogue.
    Account(AccountId),
}

impl Change {
    /// Classifies a key by its table and the two ids that it begins with.
    pub fn of(number: u8, [first, second]: [[u8; 32]; 2]) -> Option<(ChatId, Self)> {
        let is_in = |tables: &[TableId]| tables.iter().any(|table| table.number == number);
        if is_in(&[table::ACCOUNT.id, table::MARK.id]) {
            Some((ChatId(second), Self::Account(AccountId(first))))
        } else if is_in(&[table::BAN.id, table::HIDDEN.id, table::CANCELLED_SIGNER.id]) {
            Some((ChatId(first), Self::Account(AccountId(second))))
        } else if is_in(&[table::SUCCESSION.id]) {
            Some((ChatId(first), Self::Roles))
        } else {
            let tables = [
                table::CHAT.id,
                table::EDIT_COUNT.id,
                table::TAKEDOWN.id,
                table::KEEPS_REMOVED.id,
                table::UNNAMED_EPOCH.id,
            ];
            is_in(&tables).then_some((ChatId(first), Self::Chat))
        }
    }
}

/// Selects the chats of an inbox: those with the lowest ids, if there are too many.
#[derive(Debug, Default)]
pub struct Selection {
    marked: Vec<ChatId>,
    unmarked: Vec<ChatId>,
    /// Whether a chat was left out.
    pub has_more: bool,
}

impl Selection {
    /// Adds the account's chats in one shard. Call it for each shard, in order.
    pub fn add_shard(&mut self, kv: &dyn KvRead, account: &AccountId) -> KvResult<()> {
        let room = MARKED_CHATS_MAX - self.marked.len();
        let mut marked = table::MARK.under(account).keys(kv, room + 1)?;
        self.has_more |= marked.len() > room;
        marked.truncate(room);
        let room = UNMARKED_CHATS_MAX - self.unmarked.len();
        let has_blocks = table::BLOCK.under(account).any(kv)?;
        let limit = marked.len() + room + if has_blocks { BLOCKED_REQUESTS_MAX } else { 0 };
        let all = table::ACCOUNT.under(account).rows(kv, limit + 1)?;
        self.has_more |= all.len() > limit;
        let mut unmarked = Vec::new();
        for (key, added_by) in all.into_iter().filter(|(key, _)| marked.binary_search(key).is_err())
        {
            if !(has_blocks && moderation::has_blocked(kv, account, &added_by)?) {
                unmarked.push(key);
            }
        }
        self.has_more |= unmarked.len() > room;
        self.unmarked.extend(unmarked.into_iter().take(room).map(|(_, chat)| chat));
        self.marked.extend(marked.into_iter().map(|(_, chat)| chat));
        Ok(())
    }

    /// Returns the chats in order of id. Some may have no row, such as a chat that became private.
    pub fn into_chats(self) -> Vec<ChatId> {
        let mut all = [self.marked, self.unmarked].concat();
        all.sort_unstable();
        all
    }
}

/// The first and the last message that a reader gets, and the time and key date of the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    first: MessageId,
    last: MessageId,
    last_ms: WallMs,
    last_key_ms: Option<WallMs>,
    /// The chat's annotations before `first`, and up to `last`.
    annotations: (u64, u64),
}

impl Span {
    fn empty(row: &ChatRow) -> Self {
        Self { first: 0, last: 0, last_ms: row.created_ms, last_key_ms: None, annotations: (0, 0) }
    }

    fn read(
        kv: &dyn KvRead,
        row: &ChatRow,
        first: MessageId,
        (last, header): (MessageId, RecordHeader),
    ) -> KvResult<Self> {
        let last_key_ms = match &row.open {
            Some(open) if open.epoch == header.epoch => open.date_ms,
            _ => read::epoch(kv, &row.summary.chat, header.epoch)?.and_then(|it| it.terms.date_ms),
        };
        Ok(Self { last_ms: header.sent_ms, last_key_ms, ..Self::between(kv, row, first, last)? })
    }

    fn between(
        kv: &dyn KvRead,
        row: &ChatRow,
        first: MessageId,
        last: MessageId,
    ) -> KvResult<Self> {
        let count = |end| count_before(kv, &row.summary.chat, end);
        let annotations =
            if row.annotations > 0 { (count(first)?, count(last + 1)?) } else { (0, 0) };
        Ok(Self { first, last, annotations, ..Self::empty(row) })
    }
}

/// What the inbox rows of all accounts in a chat have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChatPart {
    row: ChatRow,
    /// The two accounts of a dialogue, even if one has left.
    pub pair: Option<[AccountId; 2]>,
    takedown: Option<String>,
    /// The payload of the genesis, which tells clients the kind and the home.
    genesis: Option<String>,
    position: Cursor,
    profile_revision: Revision,
    /// The first epoch that subscribers may read.
    public_epoch: EpochNo,
    span: Span,
    /// When a member last left or was removed.
    departed_ms: WallMs,
    /// The last id whose message is gone or withheld.
    last_absent: MessageId,
    keeps_removed: bool,
    /// The pending deletions of the whole chat or its whole history, as another account sees them.
    pending: Vec<InboxDeletion>,
    /// Whether an epoch waits for a statement.
    has_unfinished: bool,
}

/// What an inbox row has for one account only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccountPart {
    mark: Option<MessageId>,
    /// The chat's annotations up to the mark.
    marked_annotations: u64,
    partner_mark: MessageId,
    /// The first byte of the partner's id. It narrows down the dialogues that a block changes.
    pub partner_prefix: Option<u8>,
    /// `None` for an account that is not a member.
    role: Option<Role>,
    is_banned: bool,
    /// Whether the account has hidden messages, or begins after the first one.
    gets_fewer: bool,
    /// Whether the row says that another account cancelled this account's deletion.
    has_cancellation: bool,
    /// The first epoch that a member may read.
    from_epoch: EpochNo,
    /// That of the [`ChatPart`] that it was read with.
    departed_ms: WallMs,
}

impl ChatPart {
    /// Reads a chat. Returns `None` if it does not exist, or has no profile yet.
    pub fn read(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<Self>> {
        let Some(row) = read::chat(kv, chat)?.filter(|row| row.next > 0) else { return Ok(None) };
        let position = position(kv, &row)?;
        let profile = records::record_header(kv, chat, 0)?;
        let profile_revision = profile.map_or(0, |header| header.revision);
        let public_epoch = read::first_public_epoch(kv, &row)?.unwrap_or(0);
        let (view, is_untouched) =
            (View::of_all(kv, chat), position.edits == 0 && row.deleted == 0);
        let span = match is_untouched && row.annotations == 0 {
            true => whole_span(kv, &row)?,
            false => span(kv, &row, &view, 1)?,
        };
        let (last_absent, pending) = match is_untouched {
            true => (0, Vec::new()),
            false => (view.last_absent()?, pending_clears(kv, chat)?),
        };
        let genesis = read::genesis(kv, chat)?;
        let of_dialogue = genesis.as_ref().filter(|_| row.summary.kind.partner().is_some());
        let pair = match of_dialogue.map(|first| first.read("genesis")) {
            Some(Ok(ChatPayload::Genesis(first))) => {
                first.kind.partner().map(|with| [first.creator, with])
            }
            _ => None,
        };
        let genesis = genesis.map(|first| first.payload);
        let takedown = moderation::takedown(kv, chat)?.map(|takedown| takedown.reason);
        let departed_ms = table::DEPARTED.get(kv, chat)?.unwrap_or(0);
        Ok(Some(Self {
            last_absent,
            keeps_removed: moderation::keeps_removed(kv, &row)?,
            pending,
            has_unfinished: table::UNNAMED_EPOCH.under(chat).any(kv)?,
            row,
            pair,
            takedown,
            genesis,
            position,
            profile_revision,
            public_epoch,
            span,
            departed_ms,
        }))
    }

    /// Reads an account's part, and returns it with the row. Only readers of the chat have a row.
    pub fn read_row(
        &self,
        kv: &dyn KvRead,
        account: &AccountId,
    ) -> KvResult<(AccountPart, Option<InboxRow>)> {
        let chat = &self.row.summary.chat;
        let (member, view) = (read::member(kv, chat, account)?, View::of(kv, chat, account)?);
        let partner = self.partner(account);
        let partner_mark = match &partner {
            Some(partner) if !moderation::has_blocked(kv, partner, account)? => {
                mark(kv, chat, partner)?
            }
            _ => None,
        };
        let own_mark = mark(kv, chat, account)?;
        // The mark may be newer than this part, so the part cannot tell that there are none.
        let marked_annotations = match own_mark {
            Some(id) => count_before(kv, chat, id + 1)?,
            None => 0,
        };
        let mut cancellation = cancelled_clear(kv, chat, account)?;
        if let (Some((_, at_ms)), Some(id)) = (cancellation, own_mark) {
            // Whoever has written or read a later message has seen that the content is back.
            let (marked, _) = view.last_headers(1..id + 1, 1)?;
            if marked.iter().any(|(_, header)| header.sent_ms > at_ms) {
                cancellation = None;
            }
        }
        let own = AccountPart {
            has_cancellation: cancellation.is_some(),
            mark: own_mark,
            marked_annotations,
            partner_mark: partner_mark.unwrap_or(0),
            partner_prefix: partner.map(|partner| partner.0[0]),
            role: member.map(|member| member.role),
            is_banned: moderation::is_ban_in_force(kv, chat, account)?,
            // Hiding a message counts as an edit.
            gets_fewer: view.start().message > 1
                || (self.position.edits > 0 && view.has_hidden()?),
            from_epoch: member
                .map_or(Ok(0), |m| read::first_epoch(kv, chat, m.reads.start(), m.since_ms))?,
            departed_ms: self.departed_ms,
        };
        if !self.needs_store(&own) {
            return Ok((own, self.row(account, &own)));
        }
        let from = match read::opened_from(kv, chat, self.first_epoch(&own))? {
            _ if self.first_epoch(&own) == 0 => 1,
            Some(epoch) => epoch.first.max(1),
            None => self.row.next,
        };
        let span = span(kv, &self.row, &view, from.max(view.start().message))?;
        let Some(mut row) = self.row_with(account, &own, span) else { return Ok((own, None)) };
        let after_mark = span.first.max(own_mark.unwrap_or(0) + 1)..span.last + 1;
        let absent = after_mark.end.saturating_sub(after_mark.start) - view.count(after_mark)?;
        row.annotations = (absent > 0).then_some(absent);
        row.unfinished_deletion = self.has_unfinished && unfinished::is_offered(kv, chat, account)?;
        if let Some((by, at_ms)) = cancellation {
            row.deletion_cancelled_by = Some(by);
            row.last_ms = row.last_ms.max(at_ms);
        }
        Ok((own, Some(row)))
    }

    /// Whether only `read_row` is correct: the account gets fewer messages, may have left, has
    /// deleted messages among its unread ones, may have a deletion to finish, or had one cancelled.
    ///
    /// A node can read a removal before it is reported. The removed member must get no later row.
    pub fn needs_store(&self, own: &AccountPart) -> bool {
        own.gets_fewer
            || own.has_cancellation
            || self.first_epoch(own) > 0
            || own.departed_ms != self.departed_ms
            || self.last_absent > own.mark.unwrap_or(0).max(self.span.first)
            || self.has_unfinished
    }

    /// Returns the row for a known account's part, unless [`Self::needs_store`].
    pub fn row(&self, account: &AccountId, own: &AccountPart) -> Option<InboxRow> {
        self.row_with(account, own, self.span)
    }

    fn first_epoch(&self, own: &AccountPart) -> EpochNo {
        own.role.map_or(self.public_epoch, |_| own.from_epoch)
    }

    fn partner(&self, account: &AccountId) -> Option<AccountId> {
        self.pair?.into_iter().find(|other| other != account)
    }

    fn row_with(&self, account: &AccountId, own: &AccountPart, span: Span) -> Option<InboxRow> {
        let role = match own.role {
            Some(Role::Creator) => InboxRole::Creator,
            Some(Role::Admin) => InboxRole::Admin,
            Some(Role::Member) => InboxRole::Member,
            None if own.mark.is_some() && self.row.summary.subscribers_from.is_some() => {
                InboxRole::Subscriber
            }
            None => return None,
        };
        let (before_first, through_last) = span.annotations;
        let annotations = through_last.saturating_sub(before_first.max(own.marked_annotations));
        // Another account's deletion must not hide behind one's own.
        let pending =
            self.pending.iter().map(|d| InboxDeletion { own: d.account == *account, ..*d });
        let pending_deletion = pending.min_by_key(|d| (d.own, d.until_ms));
        let pending_ms = pending_deletion.map_or(0, |d| d.until_ms.saturating_sub(PENDING_MS));
        Some(InboxRow {
            chat: self.row.summary.chat,
            kind: self.row.summary.kind.name().into(),
            partner: self.partner(account),
            partner_left: self.pair.is_some() && self.row.summary.members < 2,
            role,
            banned: own.is_banned,
            takedown: self.takedown.clone(),
            position: self.position.to_string(),
            profile_revision: self.profile_revision,
            mark: own.mark,
            partner_mark: own.partner_mark,
            genesis: self.genesis.clone(),
            first: span.first,
            last: span.last,
            last_ms: span.last_ms.max(pending_ms),
            last_key_ms: span.last_key_ms,
            annotations: (annotations > 0).then_some(annotations),
            ttl_s: self.row.summary.ttl_s(),
            public: self.row.summary.public_from.is_some(),
            keeps_removed: self.keeps_removed,
            pending_deletion,
            deletion_cancelled_by: None,
            unfinished_deletion: false,
        })
    }
}

/// Like [`span`] with fewer reads, for a chat without annotations, deletions or hidden messages.
fn whole_span(kv: &dyn KvRead, row: &ChatRow) -> KvResult<Span> {
    let last = row.next - 1;
    let header = if last > 0 { records::record_header(kv, &row.summary.chat, last)? } else { None };
    header.map_or(Ok(Span::empty(row)), |header| Span::read(kv, row, 1, (last, header)))
}

/// Finds the ends of the messages of `view` from `from` on.
///
/// Behind many hidden ranges, an end is only a bound. One chat must not delay all streams of a node.
fn span(kv: &dyn KvRead, row: &ChatRow, view: &View<'_>, from: MessageId) -> KvResult<Span> {
    let (chat, mut first) = (&row.summary.chat, from);
    let none = Span::empty(row);
    for _ in 0..WALKED_RANGES_MAX {
        let Some((id, header)) = read::headers(kv, chat, first..row.next, 1)?.pop() else {
            return Ok(none);
        };

        let run = if header.kind.is_annotation() { run_before(kv, chat, id + 1)? } else { None };
        let run = run.map(|run| (run.first, run.last.max(id)));
        let ranges = view.next_hidden(id)?.into_iter().chain(run);
        let hidden_until = ranges.filter(|range| range.0 <= id).map(|range| range.1).max();
        first = hidden_until.map_or(id, |last| last.saturating_add(1));
        if hidden_until.is_none() {
            break;
        }
    }
    let (found, end) = view.last_headers(first..row.next, 1)?;
    Ok(match found.first() {
        Some(last) => Span::read(kv, row, first, *last)?,
        None if end > first => {
            let run = run_before(kv, chat, end)?.filter(|run| run.last + 1 >= end);
            Span::between(kv, row, first, run.map_or(end, |run| run.first.max(first + 1)) - 1)?
        }
        None => none,
    })
}
