//! A device's copy of the account's inbox, and the sync stream that keeps it current.
//!
//! The cursor is computed from the rows, so any node can continue from any copy.

use super::connection::Connection;
use super::{Client, ClientError};
use quorate_core::types::{ChatId, Outcome};
use quorate_protocol::api::sync::{
    DeleteMark, InboxRole, InboxRow, MARKED_CHATS_MAX, ReadMark, SYNC_PATH, SetMark, SyncCursor,
    SyncEvent, UNMARKED_CHATS_MAX, slice_of,
};
use quorate_protocol::api::{ChatKindName, Problem};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::operation::Access;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// One slice can have all rows of an inbox.
const EVENT_BYTES_MAX: usize = 16 << 20;
/// While slices arrive, a copy has new rows beside old ones.
const ROWS_MAX: usize = 2 * (MARKED_CHATS_MAX + UNMARKED_CHATS_MAX);

/// The state of all chats of an account. It has no content, and can be stored between runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inbox {
    rows: BTreeMap<ChatId, InboxRow>,
    /// `None` before the first sync.
    restored_ms: Option<u64>,
    has_more: bool,
}

/// What an event has changed in an [`Inbox`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InboxChange {
    /// The home was restored, so ids and revisions may be used again. Drop all copies of content.
    Restored,
    /// A row is new or has changed. If its kind is `settings`, read drafts and contacts again.
    Chat(InboxRow),
    /// This row is no longer in the inbox. Drop the copies of its content.
    Left(InboxRow),
    /// The rows cover every write that was acknowledged before the stream was opened or reopened.
    Synced,
}

impl Inbox {
    /// Returns the chats that a user sees, in order of id. Settings chats are left out.
    pub fn rows(&self) -> impl Iterator<Item = &InboxRow> {
        self.rows.values().filter(|row| row.kind != ChatKindName::Settings)
    }

    /// Returns the [`Self::rows`] that have a read mark. Strangers cannot add to these.
    pub fn accepted(&self) -> impl Iterator<Item = &InboxRow> {
        self.rows().filter(|row| row.mark.is_some())
    }

    /// Returns the [`Self::rows`], with the latest message first.
    pub fn latest_first(&self) -> Vec<&InboxRow> {
        let mut rows = Vec::from_iter(self.rows());
        rows.sort_by_key(|row| Reverse(row.last_ms));
        rows
    }

    /// Returns the chats with drafts and contacts. Their positions change when those do.
    pub fn settings_rows(&self) -> impl Iterator<Item = &InboxRow> {
        self.rows.values().filter(|row| row.kind == ChatKindName::Settings)
    }

    /// Returns the row of any chat.
    pub fn row(&self, chat: &ChatId) -> Option<&InboxRow> {
        self.rows.get(chat)
    }

    /// Returns when the home was last restored, or 0. Store it with each copy of content.
    pub fn restored_ms(&self) -> u64 {
        self.restored_ms.unwrap_or(0)
    }

    /// Whether the account had more chats than an inbox holds at the last sync.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    fn apply(&mut self, event: SyncEvent) -> Vec<InboxChange> {
        match event {
            SyncEvent::Opened { restored_ms, .. } => {
                // The rows stay: the home compares them with its own, whatever their age.
                let before = self.restored_ms.replace(restored_ms);
                Vec::from_iter(
                    before.filter(|ms| *ms != restored_ms).map(|_| InboxChange::Restored),
                )
            }
            SyncEvent::Slice { slice, rows } => {
                let new = BTreeMap::from_iter(rows.into_iter().map(|row| (row.chat, row)));
                let gone = self
                    .rows
                    .extract_if(.., |id, _| slice_of(id) == slice && !new.contains_key(id));
                let mut changes = Vec::from_iter(gone.map(|(_, row)| InboxChange::Left(row)));
                changes.extend(new.into_values().filter_map(|row| self.put(row)));
                changes
            }
            SyncEvent::Synced { more } => {
                self.has_more = more;
                vec![InboxChange::Synced]
            }
            SyncEvent::Chat { row } => Vec::from_iter(self.put(row)),
            SyncEvent::Left { chat } => {
                Vec::from_iter(self.rows.remove(&chat).map(InboxChange::Left))
            }
            SyncEvent::End { .. } => Vec::new(),
        }
    }

    fn put(&mut self, row: InboxRow) -> Option<InboxChange> {
        let before = self.rows.insert(row.chat, row.clone());
        (before.as_ref() != Some(&row)).then_some(InboxChange::Chat(row))
    }
}

/// Keeps an [`Inbox`] current, from [`Client::sync`].
pub struct InboxStream {
    connection: Connection,
    inbox: Inbox,
    /// Changes that the inbox has, but the caller has not got yet.
    changes: VecDeque<InboxChange>,
}

impl Client {
    /// Gets the state of all the account's chats, with one request and without any key.
    pub async fn inbox(&self) -> Result<Inbox, ClientError> {
        let mut stream = self.sync(Inbox::default());
        stream.connection.is_persistent = false;
        let ms_max = self.options.attempt_ms_max.saturating_mul(self.options.attempts_max.into());
        let late = |_| ClientError::Unknown { detail: "the inbox did not arrive in time".into() };
        let synced = Box::pin(stream.until_synced());
        tokio::time::timeout(Duration::from_millis(ms_max), synced).await.map_err(late)??;
        Ok(stream.inbox)
    }

    /// Brings `inbox` up to date, and then follows all chats. The home sends only what differs.
    pub fn sync(&self, inbox: Inbox) -> InboxStream {
        let connection = Connection::new(self, Access::read(Vec::new()), EVENT_BYTES_MAX);
        InboxStream { connection, inbox, changes: VecDeque::new() }
    }

    /// Marks a chat as read up to message `id`, and returns the mark, which may be higher.
    ///
    /// Any mark accepts the chat, also 0. For an account that is not a member, it subscribes.
    pub async fn mark_read(&self, chat: ChatId, id: u64) -> Result<u64, ClientError> {
        Ok(self.call(&SetMark { chat, body: ReadMark { id } }).await?.id)
    }

    /// Deletes the mark of a chat that has ended its subscriptions. It would use a place for ever.
    async fn end_subscription(self, chat: ChatId) {
        // If the chat can be read, another device may have subscribed again.
        let read = self.chat(&chat.to_string(), false).await;
        if matches!(read, Err(ClientError::Problem(p)) if p.code == ErrorCode::NotMember)
            && let Err(error) = self.call(&DeleteMark { chat }).await
        {
            tracing::debug!(%error, "cannot delete the mark of an ended subscription");
        }
    }
}

impl InboxStream {
    /// Waits for the next change. The future may be dropped.
    ///
    /// A stream that breaks or expires is reopened, at any node. After an error, the next call tries again.
    pub async fn next(&mut self) -> Result<InboxChange, ClientError> {
        loop {
            if let Some(change) = self.changes.pop_front() {
                return Ok(change);
            }
            let rows = self.inbox.rows.values();
            let uri = || format!("{SYNC_PATH}?cursor={}", SyncCursor::of(rows));
            if let Some(data) = self.connection.next(uri).await? {
                self.receive(&data).inspect_err(|_| self.connection.start_over())?;
            }
        }
    }

    /// Returns the changes before the next [`InboxChange::Synced`].
    pub async fn until_synced(&mut self) -> Result<Vec<InboxChange>, ClientError> {
        let mut changes = Vec::new();
        loop {
            match self.next().await? {
                InboxChange::Synced => return Ok(changes),
                change => changes.push(change),
            }
        }
    }

    /// Returns the inbox. It can be ahead of the changes that [`Self::next`] has returned.
    pub fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Whether a stream is open now.
    pub fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    fn receive(&mut self, data: &str) -> Result<(), ClientError> {
        let Some(event) = parse(data)? else { return Ok(()) };
        if let SyncEvent::End { code, detail, next_step } = event {
            let can_continue = self.connection.end(&code);
            return if can_continue { Ok(()) } else { Err(refusal(code, detail, next_step)) };
        }
        if matches!(event, SyncEvent::Synced { .. }) {
            self.connection.confirm(None);
        }
        for change in self.inbox.apply(event) {
            if let InboxChange::Left(InboxRow { chat, role: InboxRole::Subscriber, .. }) = &change {
                tokio::spawn(self.connection.client.clone().end_subscription(*chat));
            }
            self.changes.push_back(change);
        }
        match self.inbox.rows.len() > ROWS_MAX {
            true => Err(ClientError::malformed(SYNC_PATH, "it has more rows than an inbox")),
            false => Ok(()),
        }
    }
}

/// Returns `None` for an event of a later version. Skipping a known one would leave wrong rows.
fn parse(data: &str) -> Result<Option<SyncEvent>, ClientError> {
    #[derive(Deserialize)]
    struct Named {
        event: String,
    }
    let known = ["opened", "slice", "synced", "chat", "left", "end"];
    let is_unknown = |named: Named| !known.contains(&named.event.as_str());
    match serde_json::from_str(data) {
        Ok(event) => Ok(Some(event)),
        Err(_) if serde_json::from_str(data).is_ok_and(is_unknown) => Ok(None),
        Err(e) => Err(ClientError::malformed(SYNC_PATH, e)),
    }
}

/// Makes the error for a stream that ended because its device is no longer admitted.
fn refusal(code: ErrorCode, detail: String, next_step: String) -> ClientError {
    ClientError::Problem(Box::new(Problem {
        kind: format!("urn:quorate:problem:{code}"),
        title: "The stream has ended".into(),
        status: 403,
        code,
        detail,
        next_step,
        retry_ms: None,
        outcome: Outcome::NotDone,
        request: String::new(),
        quorum: None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use InboxChange::{Chat, Left, Restored};

    fn row(first_byte: u8, kind: ChatKindName, mark: Option<u64>) -> InboxRow {
        InboxRow {
            chat: ChatId([first_byte; 32]),
            kind,
            partner: None,
            role: InboxRole::Member,
            banned: false,
            takedown: None,
            position: String::new(),
            profile_revision: 0,
            mark,
            partner_mark: 0,
            first: 0,
            last: 0,
            last_ms: first_byte.into(),
        }
    }

    #[test]
    fn a_slice_replaces_its_own_rows_and_reports_only_differences() {
        let [a, b, c, other] = [0, 1, 2, 4].map(|n| row(n, ChatKindName::Group, None));
        let (read, mut inbox) = (InboxRow { mark: Some(0), ..c.clone() }, Inbox::default());
        inbox.apply(SyncEvent::Slice { slice: 0, rows: vec![a.clone(), b.clone(), c] });
        inbox.apply(SyncEvent::Chat { row: other.clone() });
        let changes =
            inbox.apply(SyncEvent::Slice { slice: 0, rows: vec![b.clone(), read.clone()] });
        assert_eq!(changes, [Left(a), Chat(read.clone())]);
        inbox.apply(SyncEvent::Chat { row: row(9, ChatKindName::Settings, Some(0)) });
        assert_eq!(inbox.latest_first(), [&other, &read, &b]);
        assert_eq!(Vec::from_iter(inbox.accepted()), [&read]);
        assert_eq!(inbox.settings_rows().count(), 1);
    }

    #[test]
    fn a_stored_inbox_reports_each_restore_once() {
        let mut inbox = Inbox::default();
        let mut open = |restored_ms| {
            inbox = serde_json::from_value(serde_json::json!(inbox)).unwrap();
            inbox.apply(SyncEvent::Opened { ends_ms: 0, restored_ms }) == [Restored]
        };
        assert_eq!([5, 5, 9, 9, 0].map(&mut open), [false, false, true, false, true]);
    }

    #[test]
    fn only_an_unknown_event_is_skipped() {
        assert!(matches!(parse(r#"{"event":"later"}"#), Ok(None)));
        assert!(parse(r#"{"event":"slice","slice":1,"rows":[{}]}"#).is_err());
        assert!(parse("{").is_err());
    }
}
