//! A device's copy of the account's inbox, and the sync stream that keeps it current.
//!
//! The cursor is computed from the rows, so any node can continue from any copy.

use super::connection::Connection;
use super::{Client, ClientError, genesis};
use crate::accounts::signer::Signer;
use quorate_core::types::{ChatId, Outcome};
use quorate_protocol::api::sync::{
    GENESIS_BYTES_MAX, InboxRow, MARKED_CHATS_MAX, ReadMark, SYNC_PATH, SetMark, SyncCursor,
    SyncEvent, UNMARKED_CHATS_MAX, slice_of,
};
use quorate_protocol::api::{ChatKindName, Problem};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::operation::Access;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// One slice can have all rows of an inbox.
const EVENT_BYTES_MAX: usize = 16 << 20;
/// While slices arrive, a copy has new rows beside old ones.
const ROWS_MAX: usize = 2 * (MARKED_CHATS_MAX + UNMARKED_CHATS_MAX);
/// The texts of one row: its genesis, the reason of a takedown, and three short ones.
const ROW_TEXT_BYTES_MAX: usize = GENESIS_BYTES_MAX + 1_024;
/// Changes before one `synced`. A stream that is reopened meanwhile can repeat some.
const CHANGES_MAX: usize = 2 * ROWS_MAX;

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
    /// The account has a statement with this number. Read the chain, and tell the user.
    Account {
        /// The chain may take a moment to reach it.
        number: u64,
    },
    /// The rows cover every write that was acknowledged before the stream was opened or reopened.
    Synced,
}

impl Inbox {
    /// Returns the chats that a user sees, in order of id. Settings and archives are left out.
    pub fn rows(&self) -> impl Iterator<Item = &InboxRow> {
        self.rows.values().filter(|row| !is_hidden(row))
    }

    /// Returns the [`Self::rows`] that have a read mark. Strangers cannot add to these.
    pub fn accepted(&self) -> impl Iterator<Item = &InboxRow> {
        self.rows().filter(|row| row.mark.is_some())
    }

    /// Returns the [`Self::accepted`] chats that have messages, and were not taken down.
    pub fn searchable(&self) -> Vec<ChatId> {
        let rows = self.accepted().filter(|row| row.last > 0 && row.takedown.is_none());
        rows.filter(|row| !genesis::needs_update(row)).map(|row| row.chat).collect()
    }

    /// Returns the [`Self::rows`], with the latest message first.
    pub fn latest_first(&self) -> Vec<&InboxRow> {
        let mut rows = Vec::from_iter(self.rows());
        rows.sort_by_key(|row| Reverse(row.last_ms));
        rows
    }

    /// Returns the chats with drafts and contacts. Their positions change when those do.
    pub fn settings_rows(&self) -> impl Iterator<Item = &InboxRow> {
        let rows = self.rows.values().filter(|row| row.kind == ChatKindName::Settings);
        rows.filter(|row| !genesis::needs_update(row))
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

    /// Whether it has as many accepted chats as an inbox holds, hidden ones included.
    pub fn is_full(&self) -> bool {
        self.rows.values().filter(|row| row.mark.is_some()).count() >= MARKED_CHATS_MAX
    }

    /// Takes one change from `source`, which has it already, without copying all its rows.
    pub(crate) fn copy_change(&mut self, change: &InboxChange, source: &Self) {
        (self.restored_ms, self.has_more) = (source.restored_ms, source.has_more);
        match change {
            InboxChange::Chat(row) => drop(self.rows.insert(row.chat, row.clone())),
            InboxChange::Left(row) => drop(self.rows.remove(&row.chat)),
            _ => {}
        }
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
            SyncEvent::Account { number } => vec![InboxChange::Account { number }],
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
        let late = |_| ClientError::Unknown { detail: "the inbox did not arrive in time".into() };
        let synced = Box::pin(stream.until_synced());
        tokio::time::timeout(self.request_time_max(), synced).await.map_err(late)??;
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

    /// Accepts a chat or subscribes to it, as the user's own choice. Returns the read mark.
    ///
    /// Unlike [`Self::mark_read`], it also calls [`Self::use_home`].
    pub async fn accept(&self, chat: ChatId) -> Result<u64, ClientError> {
        self.mark_read(chat, 0).await.inspect(|_| self.use_home())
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

    /// Like [`Self::next`], but fails within seconds if the stream cannot be reopened.
    pub(crate) async fn next_unless_unreachable(&mut self) -> Result<InboxChange, ClientError> {
        self.connection.is_impatient = true;
        self.next().await
    }

    /// Returns the changes before the next [`InboxChange::Synced`].
    pub async fn until_synced(&mut self) -> Result<Vec<InboxChange>, ClientError> {
        let mut changes = Vec::new();
        loop {
            match self.next().await? {
                InboxChange::Synced => return Ok(changes),
                _ if changes.len() >= CHANGES_MAX => {
                    return Err(ClientError::malformed(SYNC_PATH, "its changes do not end"));
                }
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
        let signer = self.connection.client.signer().map(|signer| &**signer);
        let rows = match &event {
            SyncEvent::Slice { rows, .. } => rows.as_slice(),
            SyncEvent::Chat { row } => std::slice::from_ref(row),
            _ => &[],
        };
        let new = rows.iter().filter(|row| self.inbox.row(&row.chat).is_none()).count();
        if self.inbox.rows.len() + new > ROWS_MAX {
            return Err(ClientError::malformed(SYNC_PATH, "it has more rows than an inbox"));
        }
        if let Some(row) = rows.iter().find(|row| is_too_long(row) || !fits_genesis(row, signer)) {
            let why = format!(
                "the row of chat {} is too long, does not fit its genesis, or belongs to another home",
                row.chat
            );
            return Err(ClientError::malformed(SYNC_PATH, why));
        }
        if matches!(event, SyncEvent::Synced { .. }) {
            self.connection.confirm(None);
        }
        self.changes.extend(self.inbox.apply(event));
        Ok(())
    }
}

/// Whether a chat is of a kind that only its creator is in, and that holds no conversation.
fn is_hidden(row: &InboxRow) -> bool {
    matches!(row.kind, ChatKindName::Settings | ChatKindName::Archive)
}

fn is_too_long(row: &InboxRow) -> bool {
    let names = [row.kind.to_string(), row.role.to_string()];
    let texts = names.iter().chain([&row.position]).chain(&row.genesis).chain(&row.takedown);
    texts.map(String::len).sum::<usize>() > ROW_TEXT_BYTES_MAX
}

/// Whether a row has the home, the kind and the partner that its genesis names.
///
/// The device chooses settings chats and dialogues by their kind and partner, so a hostile home
/// must not forge those.
fn fits_genesis(row: &InboxRow, signer: Option<&Signer>) -> bool {
    let home = signer.map(Signer::home);
    let Some(genesis) = genesis::verify(row.chat, row.genesis.as_deref(), home) else {
        return false;
    };
    let Some(kind) = genesis.kind else {
        return matches!(row.kind, ChatKindName::Other(_)) && row.partner.is_none();
    };
    if row.kind != ChatKindName::from(kind.name()) {
        return false;
    }
    if !is_hidden(row) && row.kind != ChatKindName::Dialogue {
        return row.partner.is_none();
    }
    let is_pair =
        |own, partner| signer.is_none_or(|s| s.account() == own) && row.partner == partner;
    let with = kind.partner();
    is_pair(genesis.creator, with) || with.is_some_and(|with| is_pair(with, Some(genesis.creator)))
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
        date_ms: None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use InboxChange::{Chat, Left, Restored};
    use quorate_authz::membership::ChatKind;
    use quorate_core::crypto::sign::SigningKey;
    use quorate_core::types::{AccountId, DeploymentId, HomeId, Secret};
    use quorate_protocol::api::sync::InboxRole;

    fn row(first_byte: u8, kind: ChatKindName, mark: Option<u64>) -> InboxRow {
        InboxRow {
            chat: ChatId([first_byte; 32]),
            kind,
            partner: None,
            partner_left: false,
            role: InboxRole::Member,
            banned: false,
            takedown: None,
            position: String::new(),
            profile_revision: 0,
            mark,
            partner_mark: 0,
            genesis: None,
            first: 0,
            last: 0,
            last_ms: first_byte.into(),
            last_key_ms: None,
            ttl_s: None,
            public: false,
            annotations: None,
            keeps_removed: false,
            pending_deletion: None,
            deletion_cancelled_by: None,
            unfinished_deletion: false,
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
        inbox.apply(SyncEvent::Chat { row: row(8, ChatKindName::Archive, Some(0)) });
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

    fn signer(account: u8) -> std::sync::Arc<Signer> {
        signer_at(account, "ae")
    }

    fn signer_at(account: u8, home: &str) -> std::sync::Arc<Signer> {
        let key = SigningKey::from_seed(&Secret::take(&mut [account; 32]));
        let home = HomeId::new(home).unwrap();
        Signer::new(AccountId([account; 32]), key, DeploymentId([2; 16]), home)
    }

    fn stream_of(account: u8) -> InboxStream {
        let nowhere = rustls::ClientConfig::builder_with_provider(
            rustls::crypto::aws_lc_rs::default_provider().into(),
        );
        let nowhere = nowhere.with_safe_default_protocol_versions().unwrap();
        let tls = nowhere.with_root_certificates(rustls::RootCertStore::empty());
        let (nodes, tls) = (["https://home:1".to_owned()], tls.with_no_client_auth());
        let client = Client::with_tls(&nodes, tls.into(), Default::default()).unwrap();
        client.with_signer(signer(account)).sync(Inbox::default())
    }

    #[test]
    fn a_home_cannot_pass_another_chat_off_as_the_settings_chat() {
        let (anna, eve) = (signer(1), signer(2));
        let genesis = |of: &Signer, kind| of.genesis_for("key", kind, false, None, false).unwrap();
        let (real, real_genesis) = genesis(&anna, ChatKind::Settings);
        let (notes, notes_genesis) = genesis(&anna, ChatKind::Own);
        let (foreign, foreign_genesis) = genesis(&eve, ChatKind::Settings);
        for (chat, genesis, is_accepted) in [
            (real, Some(&real_genesis), true),
            (notes, None, false),
            (notes, Some(&notes_genesis), false),
            (notes, Some(&real_genesis), false),
            (foreign, Some(&foreign_genesis), false),
        ] {
            let genesis = genesis.map(|genesis| genesis.payload.clone());
            let row = InboxRow { chat, genesis, ..row(0, ChatKindName::Settings, Some(0)) };
            let slice = SyncEvent::Slice { slice: slice_of(&chat), rows: vec![row.clone()] };
            for event in [slice, SyncEvent::Chat { row }] {
                let mut stream = stream_of(1);
                let received = stream.receive(&serde_json::to_string(&event).unwrap());
                assert_eq!(received.is_ok(), is_accepted);
                assert_eq!(stream.inbox().row(&chat).is_some(), is_accepted);
            }
        }
    }

    #[test]
    fn a_home_cannot_list_the_chat_of_another_home() {
        let (own, own_genesis) = signer(2).sign_chat_genesis(false);
        let (other, other_genesis) = signer_at(2, "us").sign_chat_genesis(false);
        let rewritten = other_genesis.payload.replace("\"us\"", "\"ae\"");
        for (chat, genesis, is_accepted) in [
            (own, Some(own_genesis.payload), true),
            (own, None, false),
            (other, Some(other_genesis.payload), false),
            (other, Some(rewritten), false),
        ] {
            let row = InboxRow { chat, genesis, ..row(0, ChatKindName::Group, Some(0)) };
            let event = serde_json::to_string(&SyncEvent::Chat { row }).unwrap();
            assert_eq!(stream_of(1).receive(&event).is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_chat_of_a_later_version_is_listed_but_not_searched() {
        let known = signer(1).sign_chat_genesis(false).1.payload;
        for (from, to, kind) in [("\"group\"", "\"forum\"", "forum"), ("[]", "[\"x\"]", "group")] {
            let genesis = quorate_authz::envelope::Envelope::unsigned(known.replace(from, to));
            let (chat, mut stream) = (quorate_authz::membership::chat_id(&genesis), stream_of(1));
            let genesis = Some(genesis.payload);
            let row = InboxRow { chat, genesis, last: 1, ..row(0, kind.into(), Some(0)) };
            stream.receive(&serde_json::to_string(&SyncEvent::Chat { row }).unwrap()).unwrap();
            assert!(genesis::needs_update(stream.inbox().row(&chat).unwrap()));
            assert!(stream.inbox().searchable().is_empty());
        }
    }

    #[test]
    fn a_home_cannot_forge_the_partner_of_a_dialogue() {
        let kind = ChatKind::Dialogue { with: AccountId([2; 32]) };
        let (chat, genesis) = signer(1).genesis_for("key", kind, false, None, false).unwrap();
        let real = InboxRow {
            chat,
            genesis: Some(genesis.payload),
            ..row(0, ChatKindName::Dialogue, None)
        };
        let accepts = |own, partner, row: &InboxRow| {
            let row = InboxRow { partner: Some(AccountId([partner; 32])), ..row.clone() };
            stream_of(own)
                .receive(&serde_json::to_string(&SyncEvent::Chat { row }).unwrap())
                .is_ok()
        };
        assert!(accepts(1, 2, &real) && accepts(2, 1, &real));
        assert!(!accepts(1, 3, &real) && !accepts(3, 2, &real));
        assert!(!accepts(1, 2, &InboxRow { chat: ChatId([9; 32]), ..real.clone() }));
        assert!(!accepts(1, 2, &InboxRow { kind: ChatKindName::Group, ..real }));
    }

    #[test]
    fn a_home_cannot_fill_the_memory_with_rows_or_changes() {
        let (chat, genesis) = signer(1).sign_chat_genesis(false);
        let small =
            InboxRow { chat, genesis: Some(genesis.payload), ..row(0, ChatKindName::Group, None) };
        let mut stream = stream_of(1);
        let event = |row| serde_json::to_string(&SyncEvent::Chat { row }).unwrap();
        let long = InboxRow { position: "1".repeat(ROW_TEXT_BYTES_MAX), ..small.clone() };
        assert!(stream.receive(&event(long)).is_err());
        let chat = |n: usize| ChatId(std::array::from_fn(|i| n.to_le_bytes()[i % 4]));
        stream.inbox.rows.extend((1..=ROWS_MAX).map(|n| (chat(n), small.clone())));
        assert!(stream.receive(&event(small)).is_err());
        assert_eq!(stream.inbox.rows.len(), ROWS_MAX);
        stream.changes.resize(CHANGES_MAX + 1, Restored);
        stream.changes.push_back(InboxChange::Synced);
        assert!(futures::FutureExt::now_or_never(stream.until_synced()).unwrap().is_err());
    }

    #[test]
    fn only_an_unknown_event_is_skipped() {
        assert!(matches!(parse(r#"{"event":"later"}"#), Ok(None)));
        assert!(parse(r#"{"event":"slice","slice":1,"rows":[{}]}"#).is_err());
        assert!(parse("{").is_err());
    }
}
