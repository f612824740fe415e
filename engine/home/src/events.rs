//! Derives a chat's events (messages, edits, deletions, membership changes) from applied state.
//!
//! A [`Cursor`] counts the events of each kind that a reader has received. The counts only grow, so
//! any node can continue a stream that another node began; a lagging node sends nothing until it has
//! caught up. Message ids are their own count. Each edit and deletion has a row.

use crate::read;
use crate::rows::{ChatEvent, ChatRow, EditRow, KvResult, Removal, table};
use crate::view::View;
use quorate_core::types::kv::{Kv, KvRead};
use quorate_core::types::{AccountId, ChatId, MessageId};
use quorate_protocol::api::events::Event;
use std::fmt;
use std::str::FromStr;

/// Edits and deletions kept per chat. A reader that missed more must read the chat again.
pub const EDITS_KEPT: u64 = 1_024;

/// The tip of a chat's chain. After a restore, another statement can have the same number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChainTip {
    pub number: u64,
    /// The first four bytes of the statement's hash.
    pub hash: u32,
}

/// A position in a chat's events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Id of the last message.
    pub messages: MessageId,
    /// Number of edits and deletions.
    pub edits: u64,
    pub chain: ChainTip,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChainTip { number, hash } = self.chain;
        write!(f, "{}.{}.{number}.{hash:08x}", self.messages, self.edits)
    }
}

impl FromStr for Cursor {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WRONG: &str = "a chat position must have the form messages.edits.statements.hash";
        let mut parts = text.split('.');
        let mut next = || parts.next().ok_or(WRONG);
        let (messages, edits, number, hash) = (next()?, next()?, next()?, next()?);
        let plain = |n: &str| n.parse::<u64>().map_err(|_| WRONG);
        let cursor = Self {
            messages: plain(messages)?,
            edits: plain(edits)?,
            chain: ChainTip {
                number: plain(number)?,
                hash: u32::from_str_radix(hash, 16).map_err(|_| WRONG)?,
            },
        };
        if cursor.to_string() == text { Ok(cursor) } else { Err(WRONG) }
    }
}

impl ChatEvent {
    /// Returns what `account` gets of this event. Deleted messages and annotations are not announced.
    pub fn seen_by(
        mut self,
        kv: &dyn KvRead,
        chat: &ChatId,
        account: &AccountId,
    ) -> KvResult<Option<Self>> {
        let view = View::of(kv, chat, account)?;
        let is_shown = match &mut self {
            Self::Written(id) | Self::Edited(EditRow { message: id, .. }) => {
                view.header(*id)?.is_some()
            }
            Self::Deleted(Removal { only_for: Some(only), .. }) => only == account,
            Self::Deleted(Removal { messages, objects, .. }) => {
                let named = messages.len();
                messages.retain(|(_, last)| !view.is_earlier(*last));
                named == 0 || !messages.is_empty() || !objects.is_empty()
            }
            Self::Missed | Self::Members(_) => true,
            Self::DeletionPending(..) | Self::DeletionCancelled(..) => true,
        };
        Ok(is_shown.then_some(self))
    }

    /// Converts the event for clients. `at` is the position after it.
    pub fn into_api(self, chat: &ChatId, at: Cursor) -> Event {
        let (chat, position) = (chat.to_string(), at.to_string());
        match self {
            Self::Written(id) => Event::Message { chat, id, revision: 0, position },
            Self::Edited(EditRow { message, revision }) => {
                Event::Message { chat, id: message, revision, position }
            }
            Self::Deleted(Removal { messages, objects, .. }) => {
                let objects = objects.iter().map(ToString::to_string).collect();
                Event::Deleted { chat, messages, objects, position }
            }
            Self::DeletionPending(deletion, account, until_ms) => {
                let (deletion, account) = (deletion.to_string(), account.to_string());
                Event::DeletionPending { chat, deletion, account, until_ms, position }
            }
            Self::DeletionCancelled(deletion, account) => {
                let (deletion, account) = (deletion.to_string(), account.to_string());
                Event::DeletionCancelled { chat, deletion, account, position }
            }
            Self::Missed => Event::Missed { chat, position },
            Self::Members(number) => Event::Members { chat, number, position },
        }
    }
}

/// Returns how many edits and deletions a chat has had.
pub fn edits(kv: &dyn KvRead, chat: &ChatId) -> KvResult<u64> {
    Ok(table::EDIT_COUNT.get(kv, chat)?.unwrap_or(0))
}

pub(crate) fn record_edit(kv: &mut dyn Kv, chat: &ChatId, edit: EditRow) -> KvResult<()> {
    record(kv, chat, &ChatEvent::Edited(edit))
}

pub(crate) fn record_removal(kv: &mut dyn Kv, chat: &ChatId, removal: Removal) -> KvResult<()> {
    record(kv, chat, &ChatEvent::Deleted(removal))
}

pub(crate) fn record(kv: &mut dyn Kv, chat: &ChatId, event: &ChatEvent) -> KvResult<()> {
    let number = edits(kv, chat)? + 1;
    table::EDIT_COUNT.put(kv, chat, &number)?;
    table::EDIT.put(kv, (chat, number), event)?;
    match number.checked_sub(EDITS_KEPT) {
        Some(old) if old > 0 => table::EDIT.delete(kv, (chat, old)),
        _ => Ok(()),
    }
}

/// Returns the position after the chat's newest event, if this node knows the chat.
pub fn latest(kv: &dyn KvRead, chat: &ChatId) -> KvResult<Option<Cursor>> {
    read::chat(kv, chat)?.map(|row| position(kv, &row)).transpose()
}

pub(crate) fn position(kv: &dyn KvRead, row: &ChatRow) -> KvResult<Cursor> {
    let tip = row.summary.tip;
    let [a, b, c, d, ..] = tip.hash.0;
    Ok(Cursor {
        messages: row.next.saturating_sub(1),
        edits: edits(kv, &row.summary.chat)?,
        chain: ChainTip { number: tip.number, hash: u32::from_be_bytes([a, b, c, d]) },
    })
}

/// Returns a page of an account's edits and deletions, the position after it, and if more follow.
///
/// The caller must have run ReadIndex, so that a position ahead of the chat's is from before a
/// restore. Returns `None` if the chat does not exist.
pub fn edits_after(
    kv: &dyn KvRead,
    chat: &ChatId,
    account: &AccountId,
    after: Cursor,
) -> KvResult<Option<(Vec<Event>, Cursor, bool)>> {
    /// Events that are read for one page.
    const PAGE_EVENTS_MAX: usize = 256;
    /// A page ends once its deletions name this many ranges and objects.
    const PAGE_ITEMS_MAX: usize = 4_096;
    let Some(end) = latest(kv, chat)? else { return Ok(None) };
    let is_ahead = after.messages > end.messages || after.edits > end.edits;
    if is_ahead || end.edits - after.edits > EDITS_KEPT {
        return Ok(Some((vec![ChatEvent::Missed.into_api(chat, end)], end, false)));
    }
    let mut watcher = Watcher::at(Cursor { edits: after.edits, ..end });
    let (mut events, mut items) = (Vec::new(), 0);
    for _ in 0..PAGE_EVENTS_MAX.min((end.edits - after.edits) as usize) {
        for (event, at) in watcher.next_events(kv, chat, 1)? {
            if let ChatEvent::Deleted(removal) = &event {
                items += removal.messages.len() + removal.objects.len();
            }
            events.extend(event.seen_by(kv, chat, account)?.map(|seen| seen.into_api(chat, at)));
        }
        if items >= PAGE_ITEMS_MAX {
            break;
        }
    }
    Ok(Some((events, watcher.cursor, watcher.cursor.edits < end.edits)))
}

/// A reader of one chat, at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watcher {
    cursor: Cursor,
}

impl Watcher {
    pub fn at(cursor: Cursor) -> Self {
        Self { cursor }
    }

    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Returns up to `limit` new events in order, each with the position after it.
    pub fn next_events(
        &mut self,
        kv: &dyn KvRead,
        chat: &ChatId,
        limit: usize,
    ) -> KvResult<Vec<(ChatEvent, Cursor)>> {
        let Some(end) = latest(kv, chat)? else {
            return Ok(Vec::new());
        };
        let mut out = Vec::new();
        let at = &mut self.cursor;
        while at.messages < end.messages && out.len() < limit {
            at.messages += 1;
            out.push((ChatEvent::Written(at.messages), *at));
        }
        let left = limit - out.len();
        if at.edits < end.edits && left > 0 {
            let unread = table::EDIT.under(chat).after((chat, at.edits)).through((chat, end.edits));
            for ((_, number), event) in unread.rows(kv, left)? {
                if number > at.edits + 1 {
                    at.edits = number - 1;
                    out.push((ChatEvent::Missed, *at));
                }
                at.edits = number;
                out.push((event, *at));
            }
        }
        // A shorter chain means that this node lags.
        if end.chain.number >= at.chain.number && end.chain != at.chain && out.len() < limit {
            at.chain = end.chain;
            out.push((ChatEvent::Members(end.chain.number), *at));
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_authz::chain::Tip;
    use quorate_authz::membership::ChatSummary;
    use quorate_core::types::StatementHash;
    use quorate_core::types::kv::MemKv;

    const CHAT: ChatId = ChatId([7; 32]);

    /// What happens to a chat, and the cursor after it.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Op {
        Write,
        Edit(u64),
        Members,
    }

    /// A node that has applied a prefix of the changes.
    #[derive(Default)]
    struct Node {
        kv: MemKv,
        written: u64,
        statements: u64,
        applied: usize,
    }

    impl Node {
        fn apply(&mut self, op: Op) {
            match op {
                Op::Write => self.written += 1,
                Op::Members => self.statements += 1,
                Op::Edit(message) => {
                    let edit = EditRow { message, revision: 1 };
                    record_edit(&mut self.kv, &CHAT, edit).unwrap();
                }
            }
            self.applied += 1;
            let tip = Tip {
                number: self.statements,
                hash: StatementHash([self.statements as u8; 32]),
                at_ms: 0,
            };
            self.set_tip(tip);
        }

        fn set_tip(&mut self, tip: Tip) {
            let row = ChatRow {
                summary: ChatSummary { tip, ..chat_summary() },
                created_ms: 0,
                next: self.written + 1,
                deleted: 0,
                annotations: 0,
                open: None,
                last: None,
                intent: None,
            };
            table::CHAT.put(&mut self.kv, CHAT, &row).unwrap();
        }
    }

    fn op() -> impl Strategy<Value = Op> {
        prop_oneof![
            4 => Just(Op::Write),
            3 => (0u64..9).prop_map(Op::Edit),
            1 => Just(Op::Members),
        ]
    }

    proptest! {
        /// A reader that moves its cursor between lagging nodes gets each event once, in order per
        /// kind.
        #[test]
        fn a_reader_that_changes_nodes_is_told_everything_once(
            ops in prop::collection::vec(op(), 1..60),
            visits in prop::collection::vec((0usize..3, 0usize..20, 1usize..7), 0..40),
        ) {
            let mut nodes: [Node; 3] = Default::default();
            let mut reader = Watcher::at(Cursor::default());
            let (mut events, mut on) = (Vec::new(), 0);
            let everywhere = (0..3).map(|n| (n, ops.len(), usize::MAX));
            for (n, further, limit) in visits.into_iter().chain(everywhere) {
                let node = &mut nodes[n];
                for op in ops.iter().skip(node.applied).take(further) {
                    node.apply(*op);
                }
                if n != on {
                    on = n;
                    reader = Watcher::at(reader.cursor().to_string().parse().unwrap());
                }
                let news = reader.next_events(&node.kv, &CHAT, limit).unwrap();
                prop_assert!(news.len() <= limit);
                prop_assert_eq!(news.last().map_or(reader.cursor(), |n| n.1), reader.cursor());
                events.extend(news.into_iter().map(|(n, _)| n));
            }
            let written: Vec<u64> = events.iter().filter_map(|n| match n { ChatEvent::Written(id) => Some(*id), _ => None }).collect();
            let edits: Vec<u64> = events.iter().filter_map(|n| match n { ChatEvent::Edited(e) => Some(e.message), _ => None }).collect();
            let writes = ops.iter().filter(|o| **o == Op::Write).count() as u64;
            let expected: Vec<u64> = ops.iter().filter_map(|o| match o { Op::Edit(m) => Some(*m), _ => None }).collect();
            prop_assert_eq!(written, (1..=writes).collect::<Vec<_>>());
            prop_assert_eq!(edits, expected);
            // Membership events may be coalesced but are never repeated.
            let members: Vec<u64> = events.iter().filter_map(|n| match n { ChatEvent::Members(n) => Some(*n), _ => None }).collect();
            let last = ops.iter().filter(|o| **o == Op::Members).count() as u64;
            prop_assert!(members.windows(2).all(|w| w[0] < w[1]), "{:?}", members);
            prop_assert_eq!(members.last().copied().unwrap_or(0), last);
        }
    }

    #[test]
    fn who_was_away_for_too_many_edits_is_told_that() {
        let mut node = Node::default();
        for n in 0..EDITS_KEPT + 10 {
            node.apply(Op::Edit(n));
        }
        let mut reader = Watcher::at(Cursor::default());
        let news = reader.next_events(&node.kv, &CHAT, usize::MAX).unwrap();
        assert_eq!(news[0].0, ChatEvent::Missed);
        assert_eq!(news.len() as u64, EDITS_KEPT + 1);
        let kept = table::EDIT.all().keys(&node.kv, usize::MAX).unwrap();
        assert_eq!(kept.len() as u64, EDITS_KEPT);
    }

    #[test]
    fn a_place_is_read_as_it_was_written_and_nothing_else_is() {
        let cursor = Cursor { messages: 12, edits: 3, chain: ChainTip { number: 4, hash: 0xab } };
        assert_eq!(cursor.to_string(), "12.3.4.000000ab");
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        for bad in ["", "1.2.3", "1.2.3.4", "1.2.3.0000000g", "01.2.3.00000000", "1.2.3.00000000.5"]
        {
            assert!(bad.parse::<Cursor>().is_err(), "{bad}");
        }
    }

    fn chat_summary() -> ChatSummary {
        ChatSummary {
            chat: CHAT,
            tip: Tip { number: 0, hash: StatementHash([0; 32]), at_ms: 0 },
            kind: Default::default(),
            public_from: None,
            subscribers_from: None,
            public_since_ms: 0,
            creator: true,
            members: 1,
            admins: 0,
            invites: 0,
            timer: None,
            created_ms: 0,
            founder: Default::default(),
            admins_changed_ms: None,
            import_floor_ms: None,
        }
    }
}
