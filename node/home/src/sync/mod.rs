//! Sync streams: the inbox of an account and its changes, from this node's applied state.
//!
//! ```text
//!  applied batch ─▶ note: is it in an open inbox? ─▶ worker: reads each chat once ─▶ stream
//! ```
//!
//! A stream has a set of changed chats instead of a queue, so a slow reader costs no more memory.
//! The listener closes a connection that reads nothing for 30 s.
//!
//! Each stream lets the listener accept one more connection. A higher fixed limit would give that
//! memory to callers without an account, too. A stream cannot renew its grant, because a new stream
//! sends no row that the client already has.

mod stream;

pub use stream::open;

use crate::access::Access;
use crate::context::Context;
use crate::context::large_reads::LargeReads;
use crate::error::{Result, unavailable};
use crate::shard::blocking;
use parking_lot::Mutex;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::{AccountId, ChatId};
use quorate_home::inbox::{Change, ChatPart, changed_account, changed_block};
use quorate_net::workers::{ChangedRow, Next, Signal, WorkResult, Workers};
use quorate_protocol::code::ErrorCode;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;

/// Sync streams of one account on one node. `quorate_http` limits the total.
pub const STREAMS_OF_ACCOUNT_MAX: usize = 16;
/// The shortest time between two reads of a changed chat, and so between its events.
const PAUSE_MS: u64 = 250;
/// Changed chats that the worker reads in one step.
const READ_AT_ONCE_MAX: usize = 256;
/// An inbox of this size is always served.
const SMALL_INBOX_CHATS_MAX: usize = 512;

type StreamNumber = u32;
/// The first bytes of a chat's id. Only the creator of two chats can make these equal.
type ShortId = [u8; 8];
/// Why a stream ends.
type Ending = (ErrorCode, String);

fn short_id(chat: &ChatId) -> ShortId {
    std::array::from_fn(|i| chat.0[i])
}

/// The changes of one chat that the worker has not read yet.
#[derive(Default)]
struct Changes {
    chat: bool,
    roles: bool,
    accounts: BTreeSet<AccountId>,
}

/// A changed chat, as the worker gives it to a stream.
struct Update {
    part: Option<Arc<ChatPart>>,
    /// The step of the worker that read `part`.
    step: u64,
    /// Whether the account's own part may have changed too.
    is_own: bool,
}

/// What a stream has yet to do.
#[derive(Default)]
struct Mailbox {
    updates: BTreeMap<ChatId, Update>,
    /// The chat at which the stream looks for its next update.
    turn: ChatId,
    /// Whether the inbox may consist of other chats now.
    needs_listing: bool,
    /// Whether the account may have a new statement.
    has_statement: bool,
    /// Whether a revocation or veto may have arrived. It writes no row.
    is_restricted: bool,
    /// The first bytes of the accounts that have blocked or unblocked this one.
    blockers: BTreeSet<u8>,
    /// The number of its chats, or 0 once it was displaced.
    chats: usize,
    ending: Option<Ending>,
    wake: Arc<Notify>,
}

#[derive(Default)]
struct Table {
    last_number: StreamNumber,
    mailboxes: BTreeMap<StreamNumber, Mailbox>,
    by_account: BTreeSet<(AccountId, StreamNumber)>,
    by_chat: BTreeSet<(ShortId, StreamNumber)>,
    /// Has each chat that is in `due` or in `paused`.
    changes: BTreeMap<ChatId, Changes>,
    due: VecDeque<ChatId>,
    /// The chats that were read lately, each with the end of its pause.
    paused: VecDeque<(u64, ChatId)>,
    /// The number of the worker's latest step.
    step: u64,
    is_closed: bool,
}

/// Returns the streams that an index has for one account or chat.
fn streams_of<K: Ord + Copy>(
    index: &BTreeSet<(K, StreamNumber)>,
    key: K,
) -> impl Iterator<Item = StreamNumber> {
    index.range((key, 0)..=(key, StreamNumber::MAX)).map(|(_, number)| *number)
}

impl Table {
    /// Notes a change that a stream may need. Returns whether the worker has new work.
    fn note(&mut self, chat: ChatId, change: Change) -> bool {
        let has_stream = |account| streams_of(&self.by_account, account).next().is_some();
        let is_wanted = matches!(change, Change::Account(account) if has_stream(account))
            || streams_of(&self.by_chat, short_id(&chat)).next().is_some();
        if !is_wanted {
            return false;
        }
        let entry = self.changes.entry(chat);
        let is_new = matches!(entry, Entry::Vacant(_));
        let changes = entry.or_default();
        match change {
            Change::Chat => changes.chat = true,
            Change::Roles => changes.roles = true,
            Change::Account(account) => _ = changes.accounts.insert(account),
        }
        self.due.extend(is_new.then_some(chat));
        is_new
    }

    /// Changes the mailboxes of an account's streams, and wakes them.
    fn notify(&mut self, account: AccountId, change: impl Fn(&mut Mailbox)) {
        for number in streams_of(&self.by_account, account) {
            if let Some(mailbox) = self.mailboxes.get_mut(&number) {
                change(mailbox);
                mailbox.wake.notify_one();
            }
        }
    }

    /// Returns whether a stream may grow to `total` chats, if all streams may have `limit`.
    ///
    /// Beyond the limit, it ends streams of the account that watches most, unless that is unfair.
    fn make_room(&mut self, number: StreamNumber, total: usize, limit: usize) -> bool {
        let chats_of = |number: &StreamNumber| self.mailboxes.get(number).map_or(0, |m| m.chats);
        let mut needed = total.saturating_sub(chats_of(&number));
        if total <= SMALL_INBOX_CHATS_MAX || needed == 0 || self.by_chat.len() + needed <= limit {
            return true;
        }
        let (mut watched, mut own) = (BTreeMap::<AccountId, usize>::new(), AccountId::default());
        for (account, stream) in &self.by_account {
            *watched.entry(*account).or_default() += chats_of(stream);
            own = if *stream == number { *account } else { own };
        }
        let own_chats = watched.get(&own).copied().unwrap_or(0) + needed;
        let Some((greedy, most)) = watched.into_iter().max_by_key(|(_, chats)| *chats) else {
            return false;
        };
        // A displaced stream keeps its memory until its connection reads or is closed.
        if most < own_chats + needed || self.by_chat.len() >= 2 * limit {
            return false;
        }
        for stream in streams_of(&self.by_account, greedy) {
            if let Some(mailbox) = self.mailboxes.get_mut(&stream).filter(|_| needed > 0) {
                needed = needed.saturating_sub(std::mem::take(&mut mailbox.chats));
                let why = "this node is full, and the account watches the most chats";
                mailbox.ending = Some((ErrorCode::Unavailable, why.into()));
                mailbox.wake.notify_one();
            }
        }
        true
    }

    /// Begins a step: returns the changed chats whose pause is over, and pauses them again.
    fn take_due(&mut self, now: u64) -> Vec<(ChatId, Changes)> {
        while let Some(&(until, chat)) = self.paused.front()
            && until <= now
        {
            self.paused.pop_front();
            let has_any = |c: &Changes| c.chat || c.roles || !c.accounts.is_empty();
            if self.changes.get(&chat).is_some_and(has_any) && !planted(Fault::SyncMissesWakeup) {
                self.due.push_back(chat);
            } else {
                self.changes.remove(&chat);
            }
        }
        self.step += 1;
        let mut taken = Vec::new();
        while taken.len() < READ_AT_ONCE_MAX
            && let Some(chat) = self.due.pop_front()
        {
            self.paused.push_back((now + PAUSE_MS, chat));
            taken.push((chat, std::mem::take(self.changes.entry(chat).or_default())));
        }
        taken
    }

    /// Gives a chat that the current step has read to its streams. Returns those to wake.
    fn deliver(
        &mut self,
        chat: ChatId,
        mut changes: Changes,
        part: Option<Arc<ChatPart>>,
    ) -> Vec<Arc<Notify>> {
        let Self { mailboxes, by_account, by_chat, step, .. } = self;
        let (short, mut woken) = (short_id(&chat), Vec::new());
        // Each side of a dialogue sees the mark of the other.
        if let Some(pair) = part.as_ref().and_then(|part| part.pair)
            && !changes.accounts.is_empty()
        {
            changes.accounts.extend(pair);
        }
        let mut give = |number: StreamNumber, is_own: bool, is_watching: bool| {
            let Some(mailbox) = mailboxes.get_mut(&number) else { return };
            if is_watching {
                let is_own = is_own || mailbox.updates.get(&chat).is_some_and(|old| old.is_own);
                mailbox.updates.insert(chat, Update { part: part.clone(), step: *step, is_own });
            } else {
                mailbox.needs_listing = true;
            }
            woken.push(mailbox.wake.clone());
        };
        if changes.chat || changes.roles {
            streams_of(by_chat, short).for_each(|number| give(number, changes.roles, true));
        }
        for account in &changes.accounts {
            for number in streams_of(by_account, *account) {
                give(number, true, by_chat.contains(&(short, number)));
            }
        }
        woken
    }
}

/// The sync streams that are open at this node.
pub struct Inboxes {
    cx: Arc<Context>,
    access: Arc<Access>,
    table: Mutex<Table>,
    /// Shares the store's time among accounts.
    reads: LargeReads,
    has_work: Signal,
}

impl Inboxes {
    /// Creates the part, and starts its worker.
    pub fn start(cx: Arc<Context>, access: Arc<Access>, workers: &Workers) -> Arc<Self> {
        let (table, reads, has_work) = Default::default();
        let inboxes = Arc::new(Self { cx, access, table, reads, has_work });
        let worker = workers.add("read-inboxes").woken_by([inboxes.has_work.wakeup(0)]);
        worker.spawn_fn(&inboxes, read_changed_chats);
        inboxes
    }

    /// Has an account's streams check their devices and its chain at once.
    pub fn note_restriction(&self, account: AccountId) {
        self.table.lock().notify(account, |mailbox| mailbox.is_restricted = true);
    }

    /// Notes the rows that an applied batch wrote.
    pub fn note_rows(&self, rows: &[ChangedRow]) {
        self.note(rows.iter().filter_map(|(table, ids)| Change::of(*table, *ids)));
        for [by, blocked] in rows.iter().filter_map(|(table, ids)| changed_block(*table, *ids)) {
            let mut table = self.table.lock();
            table.notify(by, |mailbox| mailbox.needs_listing = true);
            table.notify(blocked, |mailbox| _ = mailbox.blockers.insert(by.0[0]));
        }
        for account in rows.iter().filter_map(|(table, ids)| changed_account(*table, *ids)) {
            self.table.lock().notify(account, |mailbox| mailbox.has_statement = true);
        }
    }

    fn note(&self, changes: impl IntoIterator<Item = (ChatId, Change)>) {
        let (mut table, mut has_work) = (self.table.lock(), false);
        if table.mailboxes.is_empty() {
            return;
        }
        for (chat, change) in changes {
            has_work |= table.note(chat, change);
        }
        if has_work {
            self.has_work.raise();
        }
    }

    /// Ends every stream, because this node cannot tell them all changes.
    pub fn end_all(&self, code: ErrorCode, detail: &str) {
        for mailbox in self.table.lock().mailboxes.values_mut() {
            mailbox.ending.get_or_insert_with(|| (code.clone(), detail.to_owned()));
            mailbox.wake.notify_one();
        }
    }

    /// Ends every stream and refuses new ones, for shutdown.
    pub fn close(&self) {
        self.table.lock().is_closed = true;
        self.end_all(ErrorCode::Closing, "this node is shutting down");
    }

    fn add(&self, account: AccountId) -> Result<(StreamNumber, Arc<Notify>)> {
        let mut table = self.table.lock();
        if table.is_closed {
            return Err(unavailable("this node is shutting down"));
        }
        if streams_of(&table.by_account, account).count() >= STREAMS_OF_ACCOUNT_MAX {
            let why = format!("the account has {STREAMS_OF_ACCOUNT_MAX} sync streams here");
            return Err(unavailable(why));
        }
        let number = table.last_number.wrapping_add(1);
        table.last_number = number;
        table.by_account.insert((account, number));
        let wake = table.mailboxes.entry(number).or_default().wake.clone();
        metrics::gauge!("quorate_home_sync_streams").set(table.mailboxes.len() as f64);
        self.has_work.raise();
        Ok((number, wake))
    }

    /// Changes the chats of a stream, which then has `total`.
    fn watch(
        &self,
        number: StreamNumber,
        (added, removed): (&[ChatId], &[ChatId]),
        total: usize,
    ) -> Result<()> {
        let mut table = self.table.lock();
        let chats_max = self.cx.config.limits.inbox_chats_max;
        if !table.make_room(number, total, chats_max) {
            quorate_net::limits::warn_at_limit("limits.inbox_chats_max", chats_max);
            return Err(unavailable("this node has no room for another large inbox"));
        }
        table.mailboxes.entry(number).and_modify(|mailbox| mailbox.chats = total);
        let by_chat = &mut table.by_chat;
        for chat in removed {
            by_chat.remove(&(short_id(chat), number));
        }
        by_chat.extend(added.iter().map(|chat| (short_id(chat), number)));
        Ok(())
    }

    fn remove(
        &self,
        number: StreamNumber,
        account: AccountId,
        chats: impl Iterator<Item = ChatId>,
    ) {
        let mut table = self.table.lock();
        table.mailboxes.remove(&number);
        table.by_account.remove(&(account, number));
        for chat in chats {
            table.by_chat.remove(&(short_id(&chat), number));
        }
        metrics::gauge!("quorate_home_sync_streams").set(table.mailboxes.len() as f64);
    }
}

/// Reads the chats that have changed, and gives them to their streams.
async fn read_changed_chats(inboxes: Arc<Inboxes>) -> WorkResult {
    let cx = inboxes.cx.clone();
    if cx.shards.iter().any(|shard| shard.group.is_cut_off()) {
        inboxes.end_all(ErrorCode::Unavailable, &cx.cut_off_reason());
    }
    let due = inboxes.table.lock().take_due(cx.clock.mono());
    if !due.is_empty() {
        let read = move |(chat, changes): (ChatId, Changes)| {
            let part = cx.shard(&chat).view(|kv| ChatPart::read(kv, &chat));
            part.map(|part| (chat, changes, part.map(Arc::new)))
        };
        let all = blocking(move || due.into_iter().map(read).collect::<Result<Vec<_>>>()).await;
        let all = all.and_then(|all| all).inspect_err(|_| {
            inboxes.end_all(ErrorCode::Unavailable, "this node cannot read its store");
        })?;
        for (chat, changes, part) in all {
            let woken = inboxes.table.lock().deliver(chat, changes, part);
            woken.iter().for_each(|wake| wake.notify_one());
            tokio::task::consume_budget().await;
        }
    }
    let (table, now) = (inboxes.table.lock(), inboxes.cx.clock.mono());
    Ok(match table.paused.front() {
        _ if !table.due.is_empty() => Next::Again,
        Some((until, _)) => Next::within_ms(until.saturating_sub(now)),
        // Nothing signals that the node is cut off.
        None => Next::poll_if(!table.mailboxes.is_empty(), PAUSE_MS),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_displaces_the_account_that_watches_most() {
        let mut table = Table::default();
        let mut open = |account: u8, chats: usize| {
            table.last_number += 1;
            let number = table.last_number;
            table.by_account.insert((AccountId([account; 32]), number));
            table.mailboxes.insert(number, Mailbox::default());
            let is_served = table.make_room(number, chats, 5_000);
            if is_served {
                table.mailboxes.insert(number, Mailbox { chats, ..Mailbox::default() });
                table.by_chat.extend((0..chats as u64).map(|n| (n.to_be_bytes(), number)));
            }
            (is_served, table.mailboxes.values().filter(|m| m.ending.is_some()).count())
        };
        assert_eq!([1; 5].map(|account| open(account, 1_000)), [(true, 0); 5]);
        assert_eq!(open(1, 1_000), (false, 0), "it has the most itself");
        assert_eq!(open(2, SMALL_INBOX_CHATS_MAX), (true, 0));
        assert_eq!(open(3, 1_500), (true, 2));
        assert_eq!(open(4, 2_000), (false, 2), "it would have more than the displaced account");
    }
}
