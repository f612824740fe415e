//! A stream of the messages, edits and deletions of all chats, which continues from a cursor.
//!
//! The sync stream says which chats have changed. This stream then reads what is new in them.
//!
//! The cursor is the client's progress in each chat. Homes store nothing for it, because a queue
//! for each device would need storage, expiry and a backup. The stream puts each checkpoint behind
//! the changes that it covers, so a program cannot save one too early. After a restore it goes back
//! to the first message that was sent since then, because the home uses ids again.

use super::Homes;
use super::change::{Change, ChatUpdate};
use super::cursor::{ChangeCursor, HomeCursor, SavedProgress};
use super::inbox::{Inboxes, InboxesStream};
use super::reading::{Progress, Turn, counts_of, edits_of};
use super::turns::{EndedTurn, HomeTurns};
use crate::client::{Inbox, InboxChange, needs_update};
use crate::exit::Failure;
use quorate_core::types::{AccountId, ChatId, HomeId};
use quorate_protocol::api::ChatKindName;
use quorate_protocol::api::events::Event;
use quorate_protocol::api::sync::InboxRow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

/// Least time between checkpoints. It is a millisecond for each chat, if that is more.
const CHECKPOINT_MS_MIN: u64 = 1_000;
/// Chats of each home whose progress is kept after they have left the inbox.
const LEFT_MAX: usize = 1_024;

/// Reports what happens in all chats, from [`Homes::changes`].
pub struct ChangeStream {
    homes: Homes,
    account: AccountId,
    sync: InboxesStream,
    /// Whether a home that is not in `restored_ms` begins at its present rows.
    is_from_now: bool,
    earlier_max: u64,
    chats: BTreeMap<ChatId, Progress>,
    /// A block or strangers' requests can hide a chat, which must not repeat when it returns.
    left: BTreeMap<HomeId, VecDeque<(ChatId, SavedProgress)>>,
    restored_ms: BTreeMap<HomeId, u64>,
    /// The homes whose rows are whole, and were compared with `chats`.
    compared: BTreeSet<HomeId>,
    offline: BTreeSet<HomeId>,
    turns: BTreeMap<HomeId, HomeTurns>,
    /// Changes that `chats` covers, but that the caller has not got yet.
    queue: VecDeque<Change>,
    checkpoint: ChangeCursor,
    checkpoint_at: Instant,
    /// Whether `chats` may differ from the last checkpoint.
    has_moved: bool,
}

impl Homes {
    /// Follows all chats at all homes, after `cursor` or else from now on.
    ///
    /// A program that stores each [`Change::Checkpoint`] gets every change at least once, whenever
    /// it is killed.
    ///
    /// # Errors
    /// If no home answers now, or if the cursor is another account's.
    pub async fn changes(&self, cursor: Option<ChangeCursor>) -> Result<ChangeStream, Failure> {
        let (account, is_from_now) = (self.signer()?.account(), cursor.is_none());
        let cursor = cursor.unwrap_or_default();
        cursor.check(account)?;
        let inboxes = Box::pin(self.inbox()).await?;
        let mut stream = ChangeStream {
            homes: self.clone(),
            account,
            sync: self.sync(inboxes.clone()),
            is_from_now,
            earlier_max: u64::MAX,
            chats: BTreeMap::new(),
            left: BTreeMap::new(),
            restored_ms: BTreeMap::new(),
            compared: BTreeSet::new(),
            offline: inboxes.missing.keys().cloned().collect(),
            turns: self.names().map(|home| (home.clone(), HomeTurns::idle())).collect(),
            queue: inboxes.missing.into_iter().map(|(home, e)| Change::Offline(home, e)).collect(),
            checkpoint: ChangeCursor::default(),
            checkpoint_at: Instant::now(),
            has_moved: false,
        };
        for (home, saved) in cursor.homes {
            for (chat, (last, edits, rewind_ms)) in saved.chats {
                let mut progress = Progress::at(&home, last, edits);
                progress.rewind_ms = rewind_ms;
                stream.chats.insert(chat, progress);
            }
            stream.left.insert(home.clone(), saved.left);
            stream.restored_ms.insert(home, saved.restored_ms);
        }
        stream.compare(&inboxes.homes);
        Ok(stream)
    }
}

impl ChangeStream {
    /// Reports only this many earlier messages of a chat that enters the inbox from now on.
    pub fn limit_earlier(&mut self, messages: u64) {
        self.earlier_max = messages;
    }

    /// Waits for the next change. The future may be dropped.
    ///
    /// # Errors
    /// If no home admits the device any more.
    pub async fn next(&mut self) -> Result<Change, Failure> {
        loop {
            if let Some(change) = self.queue.pop_front().or_else(|| self.take_checkpoint()) {
                return Ok(change);
            }
            self.begin_turns();
            let retries = self.turns.values().filter_map(HomeTurns::next_retry);
            let wake_at = retries.chain(self.has_moved.then_some(self.checkpoint_at)).min();
            let timer = tokio::time::sleep_until(wake_at.unwrap_or_else(Instant::now));
            let turns = &mut self.turns;
            let any_turn = std::future::poll_fn(move |cx| {
                let ended = turns.values_mut().find_map(|home| home.poll_turn(cx));
                ended.map_or(Poll::Pending, Poll::Ready)
            });
            tokio::select! {
                biased;
                ended = any_turn => self.end_turn(ended),
                next = self.sync.next() => self.receive(next?),
                () = timer, if wake_at.is_some() => {}
            }
        }
    }

    /// Returns the inboxes. They can be ahead of the changes that [`Self::next`] has returned.
    pub fn inboxes(&self) -> &Inboxes {
        self.sync.inboxes()
    }

    /// Whether the caller may read something more of a chat, such as its title.
    ///
    /// For a request, that counts against the 100 reads an hour that the requests of its home share.
    pub fn take_read(&mut self, chat: &ChatId) -> bool {
        let Some((home, row)) = self.sync.inboxes().find(chat) else { return false };
        self.turns.get(home).is_some_and(|turns| turns.reads.lock().take(row, 1) > 0)
    }

    /// Call it only while the queue is empty.
    fn take_checkpoint(&mut self) -> Option<Change> {
        if !self.has_moved || Instant::now() < self.checkpoint_at {
            return None;
        }
        let pause_ms = CHECKPOINT_MS_MIN.max(self.chats.len() as u64);
        self.checkpoint_at = Instant::now() + Duration::from_millis(pause_ms);
        self.has_moved = false;
        let mut homes = BTreeMap::new();
        for (home, &restored_ms) in &self.restored_ms {
            let own = self.chats.iter().filter(|(_, progress)| progress.home == *home);
            let chats = own.map(|(chat, at)| (*chat, (at.last, at.edits, at.rewind_ms))).collect();
            let left = self.left.get(home).cloned().unwrap_or_default();
            homes.insert(home.clone(), HomeCursor { restored_ms, chats, left });
        }
        let cursor = ChangeCursor::of(self.account, homes);
        let former = std::mem::replace(&mut self.checkpoint, cursor.clone());
        (former != cursor).then_some(Change::Checkpoint(cursor))
    }

    fn report(&mut self, chat: ChatId, update: ChatUpdate) {
        self.queue.push_back(Change::Chat(chat, Box::new(update)));
    }

    fn turns_of(&mut self, home: &HomeId) -> &mut HomeTurns {
        self.turns.entry(home.clone()).or_insert_with(HomeTurns::idle)
    }

    fn receive(&mut self, (home, change): (HomeId, Result<InboxChange, Failure>)) {
        match change {
            Err(e) => {
                self.offline.insert(home.clone());
                self.queue.push_back(Change::Offline(home, e));
            }
            Ok(InboxChange::Account { number }) => self.queue.push_back(Change::Account(number)),
            Ok(InboxChange::Restored) => {
                self.compared.remove(&home);
                self.turns_of(&home).cancel();
            }
            Ok(InboxChange::Synced) => {
                if self.offline.remove(&home) {
                    self.queue.push_back(Change::Online(home.clone()));
                    self.turns_of(&home).retry_now();
                }
                if !self.compared.contains(&home) {
                    let inbox = self.inboxes().homes.get(&home).cloned().unwrap_or_default();
                    self.compare(&BTreeMap::from([(home, inbox)]));
                }
            }
            Ok(_) if !self.compared.contains(&home) => {}
            Ok(InboxChange::Chat(row)) => {
                self.queue.push_back(Change::Row(Box::new(row.clone())));
                self.note_row(&home, &row);
            }
            Ok(InboxChange::Left(row)) => self.note_left(row.chat),
        }
    }

    /// Reports how whole inboxes differ from what was reported before.
    fn compare(&mut self, inboxes: &BTreeMap<HomeId, Inbox>) {
        let mut restored = BTreeSet::<HomeId>::new();
        for (home, inbox) in inboxes {
            let former = self.restored_ms.insert(home.clone(), inbox.restored_ms());
            let is_restored = former.is_some_and(|ms| ms != inbox.restored_ms());
            restored.extend(is_restored.then(|| home.clone()));
            self.queue.extend(is_restored.then(|| Change::Restored(home.clone())));
            for row in inbox.rows() {
                let (ids, edits) = counts_of(&row.position);
                if former.is_none() && self.is_from_now {
                    let mut progress = Progress::at(home, row.last, edits);
                    progress.takedown.clone_from(&row.takedown);
                    self.chats.insert(row.chat, progress);
                }
                let Some(at) = self.chats.get_mut(&row.chat) else { continue };
                if is_restored {
                    at.fall_back(row, inbox.restored_ms());
                } else if at.last > ids.max(row.last) || at.edits > edits {
                    // A home that once lied about a position must not silence the chat for ever.
                    at.fall_back(row, 0);
                    let (chat, position) = (row.chat.to_string(), row.position.clone());
                    self.report(row.chat, ChatUpdate::Event(Event::Missed { chat, position }));
                }
            }
        }
        self.queue.push_back(Change::Watching);
        for (home, inbox) in inboxes {
            let own = self.chats.iter().filter(|(_, progress)| progress.home == *home);
            let gone = own.map(|(chat, _)| *chat).filter(|chat| inbox.row(chat).is_none());
            let gone = Vec::from_iter(gone);
            gone.into_iter().for_each(|chat| self.note_left(chat));
            if restored.contains(home) {
                // Their ids may be used again.
                self.left.remove(home);
            }
            inbox.rows().for_each(|row| self.note_row(home, row));
            self.compared.insert(home.clone());
        }
        self.has_moved = true;
    }

    fn note_row(&mut self, home: &HomeId, row: &InboxRow) {
        if matches!(row.kind, ChatKindName::Settings | ChatKindName::Archive) {
            return;
        }
        if !self.chats.contains_key(&row.chat) {
            self.note_joined(home, row);
        }
        let Some(progress) = self.chats.get_mut(&row.chat) else { return };
        let is_behind = progress.is_behind(row);
        if progress.takedown != row.takedown {
            progress.takedown.clone_from(&row.takedown);
            self.turns_of(home).cancel_for(row.chat);
            self.report(row.chat, ChatUpdate::Takedown(row.takedown.clone()));
        }
        if is_behind {
            self.turns_of(home).add(row.chat);
        }
    }

    fn note_joined(&mut self, home: &HomeId, row: &InboxRow) {
        let left = self.left.entry(home.clone()).or_default();
        let index = left.iter().position(|(chat, _)| *chat == row.chat);
        let saved = index.and_then(|index| left.remove(index));
        let (last, edits, rewind_ms) = saved.map_or((0, u64::MAX, 0), |(_, saved)| saved);
        let after = last.clamp(row.last.saturating_sub(self.earlier_max), row.last);
        let mut progress = Progress::at(home, after, edits.min(edits_of(&row.position)));
        progress.rewind_ms = rewind_ms;
        self.chats.insert(row.chat, progress);
        self.report(row.chat, ChatUpdate::Joined { after });
        self.has_moved = true;
    }

    fn note_left(&mut self, chat: ChatId) {
        let Some(at) = self.chats.remove(&chat) else { return };
        self.turns_of(&at.home).cancel_for(chat);
        let left = self.left.entry(at.home.clone()).or_default();
        if at.last > 0 {
            left.push_back((chat, (at.last, at.edits, at.rewind_ms)));
        }
        if left.len() > LEFT_MAX {
            left.pop_front();
        }
        self.report(chat, ChatUpdate::Left);
        self.has_moved = true;
    }

    /// Begins a turn at each home that has a due chat and no running turn.
    fn begin_turns(&mut self) {
        for (home, turns) in &mut self.turns {
            let is_ready = self.compared.contains(home) && !self.offline.contains(home);
            while let Some(chat) = turns.next_due() {
                let row = self.sync.inboxes().homes.get(home).and_then(|inbox| inbox.row(&chat));
                // The end of a takedown changes the row, and so makes the chat due again.
                let row = row.filter(|row| row.takedown.is_none() && !needs_update(row));
                let (Some(row), Some(progress)) = (row, self.chats.get(&chat)) else {
                    turns.set_aside(chat, false);
                    continue;
                };
                let Some(client) = self.homes.at(home).ok().filter(|_| is_ready) else {
                    turns.set_aside(chat, progress.is_behind(row));
                    continue;
                };
                let turn = Turn {
                    client,
                    row: row.clone(),
                    restored_ms: self.restored_ms.get(home).copied().unwrap_or(0),
                    progress: progress.clone(),
                    reads: turns.reads.clone(),
                    changes: Vec::new(),
                };
                turns.begin(self.homes.clone(), turn);
            }
        }
    }

    /// Takes a turn's results. Its chat stays due if it has more, and waits if it cannot go on now.
    ///
    /// The turn's copy of the progress is current, because every other change of it cancels a turn.
    fn end_turn(&mut self, (turn, result): EndedTurn) {
        let (chat, mut progress) = (turn.row.chat, turn.progress);
        self.queue.extend(turn.changes);
        // The row may have changed during the turn.
        let is_behind = self.inboxes().find(&chat).is_some_and(|(_, row)| progress.is_behind(row));
        if !(is_behind && matches!(result, Ok(true))) {
            self.turns_of(&progress.home).set_aside(chat, is_behind);
        }
        let was_stalled = std::mem::replace(&mut progress.is_stalled, result.is_err());
        if let Some(e) = result.err().filter(|_| !was_stalled) {
            self.report(chat, ChatUpdate::Stalled(e));
        }
        self.chats.insert(chat, progress);
        self.has_moved = true;
    }
}
