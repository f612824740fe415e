//! Every table of a shard, with the owner, the backups and the expiry of its rows.
//!
//! [`rules`](super::rules) explains the choices, and `CONTRIBUTING.md` how to add a table. All
//! times are entry times (see [`crate::apply`]).

use super::rules::{Backup, Expiry, LogIndex, Owner, Properties, Rules};
use super::{
    ChatEvent, ChatRow, ClearedRow, EpochRow, IdempotencyKey, IdempotencyRow, Incarnation, KeyList,
    KeySplitRow, Meta, OutboxRow, PolicyRow, PrecedenceRow, ProofRow, QuotaRow, QuotaSetting,
    ReceiptKey, RecordHeader, RecordRow, RegisterMarks, RestoreRow, ServiceRow, Start, TakedownRow,
};
use crate::command::RetiredKeyId;
use crate::deletion::rows::{
    Deadline, DeletionId, DeletionRow, EndingKeys, Era, EraseQueue, HoldRow, ListPartRow,
    PendingRow, Preserved, RekeyRow, RemovedRow, RetiredRow, Timer, UnfinishedRow,
};
use crate::limits::{METADATA_MS_MAX, SEALED_BYTES_MAX};
use crate::moves::rows::{HolderClass, KeyClass, MoveRow, OldSharesRow};
use crate::objects::{FileRow, ObjectRef, ObjectRow, Placement, UploadRow};
use quorate_authz::chain::ChainId;
use quorate_authz::deletion::ERASURE_LIFE_MS;
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::deletion::restores::Restores;
use quorate_authz::envelope::{ENVELOPE_BYTES_MAX, Envelope};
use quorate_authz::membership::{
    ClosureTables, INVITE_LIFE_MS_MAX, IssuedInvite, Member, MembershipDelta, Succession,
};
use quorate_core::crypto::message::record_keys::ListItem;
use quorate_core::types::table::{Nothing, PROGRESS, Progress, Raw, RawArray, RowLimits, Table};
use quorate_core::types::{
    AccountId, BlobId, ChatId, CustodianId, DeviceId, EpochNo, KeyId, MessageId, NodeId, PolicyId,
    PublicKey, Revision, Round, ServiceId, SessionId, StatementHash, WallMs,
};
use quorate_protocol::api::ListedStatement;
use quorate_protocol::api::register::RegisterEntry;
use quorate_protocol::backup::{ChatLoss, DeletionCursor};
use quorate_protocol::erasure::EraseOutcome;
use quorate_protocol::peer::{Receipt, RegisterSeen, SealSession, Vouched};
use quorate_protocol::reshare::{Generation, MovedKey, RetireRequest};
use std::collections::BTreeSet;

pub const CLOSURES: ClosureTables = ClosureTables {
    members: MEMBER,
    ranks: MEMBER_RANK,
    closed: CLOSED_ACCOUNT,
    successions: SUCCESSION,
};

/// How long a custodian may be down and still get every deletion statement.
const RECENT_MS: u64 = 7 * 24 * 3600 * 1000;
/// How long the report of a restore is kept.
const REPORT_MS: u64 = 30 * 24 * 3600 * 1000;

const RECORD_BYTES_MAX: usize = SEALED_BYTES_MAX + 1024;

/// The largest row of each table.
pub static ROW_LIMITS: RowLimits = RowLimits::new(TABLES);

/// Returns the declaration of the table that a stored key belongs to. It does not search.
pub fn properties(key: &[u8]) -> Option<Properties> {
    static BY_NUMBER: [Option<Properties>; 256] = {
        let (mut all, mut tables) = ([None; 256], TABLES);
        while let [table, others @ ..] = tables {
            all[table.id.number as usize] = Some(table.properties);
            tables = others;
        }
        all
    };
    BY_NUMBER[usize::from(*key.first()?)]
}

quorate_core::tables! {
    /// All tables of a shard.
    pub const TABLES: [Properties] from Rules;

    // ---- The shard

    /// The clock, the policy in use, and counters.
    pub META: Table<(), Meta> = Table::new(0x01, "meta"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The feature level, and the cursor of a migration.
    pub MIGRATION: Table<(), Progress> = PROGRESS, {
        owner: Owner::shard("its cursor names a key only until the next step"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };
    /// Every policy that was ever set.
    pub POLICY: Table<PolicyId, PolicyRow> = Table::new(0x02, "policy").up_to(256 << 10), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Policies that a lost home may have moved keys to, with the restore's time and those keys' last move number.
    pub MISSED_POLICY: Table<PolicyId, (WallMs, u32)> = Table::new(0xb9, "missed-policy"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::custom("the start of a move, once those keys have moved again"),
    };
    /// Service credentials, including revoked ones.
    pub SERVICE: Table<ServiceId, ServiceRow> = Table::new(0x17, "service").up_to(256 << 10), {
        owner: Owner::shard("an operator enrols and revokes it"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The [register](crate::register), by number.
    pub REGISTER: Table<u64, RegisterEntry> = Table::new(0x43, "register").up_to(256 << 10), {
        owner: Owner::shard("nobody may change the register"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The numbers of some entries of the register.
    pub REGISTER_MARKS: Table<(), RegisterMarks> = Table::new(0x45, "register-marks"), {
        owner: Owner::shard("nobody may change the register"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The entries of the register that are disclosures, with the hash of their summary.
    pub DISCLOSURE: Table<u64, StatementHash> = Table::new(0x46, "disclosure"), {
        owner: Owner::shard("nobody may change the register"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The entry of the register that names each node's latest program.
    pub NODE_PROGRAM: Table<NodeId, u64> = Table::new(0x47, "node-program"), {
        owner: Owner::shard("nobody may change the register"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The newest entry of the register in each custodian's log.
    pub REGISTER_SEEN: Table<CustodianId, RegisterSeen> = Table::new(0x44, "register-seen"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// When each custodian last had an entry that the register lacks, without a takeover as the cause.
    pub REGISTER_MISSED: Table<CustodianId, WallMs> = Table::new(0xb8, "register-missed"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Everything that a sweep must end, by time.
    pub TIMER: Table<(WallMs, Timer), Nothing> = Table::new(0x80, "timer"), {
        owner: Owner::shard("it also ends rows and keys that outlive their chat"),
        backup: Backup::included(),
        expiry: Expiry::custom("`timers::end_due`, when the timer ends"),
    };
    /// Ranges of rows to drop: the first stored key, and the first one after the range.
    pub GARBAGE: Table<Vec<u8>, Raw> = Table::new(0x67, "garbage").up_to(4 << 10), {
        owner: Owner::shard("it drops the rows of deleted chats and closed accounts"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };

    // ---- Chats and their members

    /// The chats that exist.
    pub CHAT: Table<ChatId, ChatRow> = Table::new(0x03, "chat"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// A chat's chain, by number. The genesis is 0.
    pub STATEMENT: Table<(ChatId, u64), Vouched> =
        Table::new(0x13, "statement").up_to(Vouched::BYTES_MAX), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// What members are told of a chat's statements, by the message before each, and its number.
    pub LISTED_STATEMENT: Table<(ChatId, MessageId, u64), ListedStatement> =
        Table::new(0x54, "listed-statement").up_to(16 << 10), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// Each device's later chat statements, by number, and its pending deletions, with number 0.
    pub SIGNED: Table<(AccountId, DeviceId, ChatId, u64, StatementHash), Nothing> =
        Table::new(0x14, "signed"), {
        owner: Owner::account(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The signer of a chat's newest statement, and what reverts that statement.
    pub UNDO: Table<ChatId, (AccountId, DeviceId, MembershipDelta)> =
        Table::new(0x4f, "undo").up_to(64 << 10), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// A chat's newest statement, until custodians have answered it.
    pub UNRELAYED: Table<ChatId, StatementHash> = Table::new(0x4d, "unrelayed"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The newest relayed statement of a chain that a custodian has not signed; zeros in a move.
    pub UNDELIVERED: Table<(CustodianId, ChainId), StatementHash> =
        Table::new(0x4e, "undelivered"), {
        owner: Owner::shard("it is ordered by custodian, and its queue skips ended chains"),
        backup: Backup::included(),
        expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// The role that a chat's next number is reserved for.
    pub PRECEDENCE: Table<ChatId, PrecedenceRow> = Table::new(0x4c, "precedence"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// A chat's members, with the roles that its chain gave them.
    pub MEMBER: Table<(ChatId, AccountId), Member> = Table::new(0x10, "member"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// Where each member that was added at level 4 begins. It outlasts a removal, which can be undone.
    pub MEMBER_START: Table<(ChatId, AccountId), Start> = Table::new(0xc0, "member-start"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Where subscribers, and those who join without an invite, begin.
    pub PUBLIC_START: Table<ChatId, Start> = Table::new(0xc1, "public-start"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// A chat's members in the order in which they would become its acting admin.
    pub MEMBER_RANK: Table<(ChatId, u64, AccountId), Nothing> = Table::new(0x30, "member-rank"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// Invites that are neither revoked nor used up.
    pub INVITE: Table<(ChatId, PublicKey), IssuedInvite> = Table::new(0x12, "invite"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The invites that existed when the statement with this number removed an account.
    pub BARRED_INVITES: Table<(ChatId, AccountId, u64), Vec<PublicKey>> =
        Table::new(0xc2, "barred-invites").up_to(32 << 10), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::after_ms(INVITE_LIFE_MS_MAX + PENDING_MS),
    };
    /// The acting admin of each chat with a closed member.
    pub SUCCESSION: Table<ChatId, Succession> = Table::new(0x79, "succession"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// When an account last stopped being an admin.
    pub DEMOTED: Table<(ChatId, AccountId), WallMs> = Table::new(0xac, "demoted"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The accounts whose latest departure was their own act. They can still hide their messages.
    pub LEFT: Table<(ChatId, AccountId), Nothing> = Table::new(0xaf, "left"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// When a member last left a chat or was removed.
    pub DEPARTED: Table<ChatId, WallMs> = Table::new(0xad, "departed"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// When an open account was last removed from a chat.
    pub LAST_REMOVAL: Table<ChatId, WallMs> = Table::new(0xae, "last-removal"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };

    // ---- Accounts

    /// The chats that an account is a member of, each with the account that added it.
    pub ACCOUNT: Table<(AccountId, ChatId), AccountId> = Table::new(0x11, "account"), {
        owner: Owner::custom("`accounts::close` updates each chat; it also goes with `MEMBER`"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// An account's newest statement that got its number here, with that number.
    pub ACCOUNT_STATEMENT: Table<AccountId, (u64, Vouched)> =
        Table::new(0x50, "account-statement").up_to(Vouched::BYTES_MAX), {
        owner: Owner::account(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// What each account has used of its [quota](crate::quota). It shows when the account wrote.
    pub QUOTA: Table<AccountId, QuotaRow> = Table::new(0x52, "quota"), {
        owner: Owner::account(),
        backup: Backup::included(),
        expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// The size of the quotas, from the leader's configuration.
    pub QUOTA_SETTING: Table<(), QuotaSetting> =
        Table::new(0x53, "quota-setting").up_to(64 << 10), {
        owner: Owner::shard("an operator sets it"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };
    /// The accounts that are closed.
    pub CLOSED_ACCOUNT: Table<AccountId, Nothing> = Table::new(0x78, "closed-account"), {
        owner: Owner::shard("a closed account stays closed"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };

    // ---- Moderation

    /// The accounts that may not write in a chat, or join it.
    pub BAN: Table<(ChatId, AccountId), Nothing> = Table::new(0x36, "ban"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The rows of [`BAN`] by account, so that closing it finds them.
    pub BANNED_FROM: Table<(AccountId, ChatId), Nothing> = Table::new(0x37, "banned-from"), {
        owner: Owner::account(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// An account, and one that it has blocked. Every shard has all rows.
    pub BLOCK: Table<(AccountId, AccountId), Nothing> = Table::new(0x39, "block"), {
        owner: Owner::account(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The rows of [`BLOCK`] by blocked account, so that closing it finds them.
    pub BLOCKED_BY: Table<(AccountId, AccountId), Nothing> = Table::new(0x3a, "blocked-by"), {
        owner: Owner::account(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The number of takedowns in each hour, for the transparency report.
    pub TAKEDOWN_COUNT: Table<WallMs, u64> = Table::new(0x3c, "takedown-count"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::like_receipts(),
    };
    /// The chats that an operator has taken down.
    pub TAKEDOWN: Table<ChatId, TakedownRow> = Table::new(0x3b, "takedown").up_to(4 << 10), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };

    // ---- Read marks

    /// The id up to which an account has read in a chat.
    pub MARK: Table<(AccountId, ChatId), MessageId> = Table::new(0x24, "mark"), {
        owner: Owner::account(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The accounts that have a [`MARK`] in a chat. Dropping a row of either drops the other.
    pub MARKED_BY: Table<(ChatId, AccountId), Nothing> = Table::new(0x25, "marked-by"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// Chats whose former subscribers may still have marks, with the last account that was checked.
    pub UNSUBSCRIBING: Table<ChatId, Option<AccountId>> = Table::new(0x27, "unsubscribing"), {
        owner: Owner::custom("`marks::drop_ended`"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// How many marks have passed each message of a channel.
    pub VIEWS: Table<(ChatId, MessageId), u64> = Table::new(0x26, "views"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };

    // ---- Records

    /// Messages, annotations and profiles.
    pub RECORD: Table<(ChatId, MessageId), RecordRow> =
        Table::new(0x04, "record").up_to(RECORD_BYTES_MAX).migrated_by_simulated_version(), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// Describes each large record, so that its ciphertext need not be loaded.
    pub LARGE_RECORD: Table<(ChatId, MessageId), RecordHeader> = Table::new(0x2d, "large-record"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The first id of each run of ids whose messages are gone, by its last id.
    pub GAP: Table<(ChatId, MessageId), MessageId> = Table::new(0xc3, "gap"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Each run of annotations by its first id: its last id, and the chat's annotations up to that.
    pub ANNOTATION_RUN: Table<(ChatId, MessageId), (MessageId, u64)> =
        Table::new(0x2e, "annotation-run"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// A message, and an annotation whose target it is. Dropping the row removes the annotation.
    pub ANNOTATION: Table<(ChatId, MessageId, MessageId), Nothing> =
        Table::new(0x2f, "annotation"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The first result of each write. The SDKs' keys sort by time, so new rows share a page.
    pub IDEMPOTENCY: Table<(IdempotencyKey, ChatId, DeviceId), IdempotencyRow> =
        Table::new(0x09, "idempotency"), {
        owner: Owner::shard("it is not ordered by chat, and expires within a week"),
        backup: Backup::included(),
        expiry: Expiry::custom("`sweep::idempotency`, after `IDEMPOTENCY_MS_MAX`"),
    };
    /// The idempotency keys that one command wrote. Its log index makes the key unique.
    pub IDEMPOTENCY_TIME: Table<(WallMs, u64), KeyList> =
        Table::new(0x0a, "idempotency-time").up_to(512 << 10), {
        owner: Owner::shard("it is ordered by time, and expires within a week"),
        backup: Backup::included(),
        expiry: Expiry::custom("`sweep::idempotency`, after `IDEMPOTENCY_MS_MAX`"),
    };
    /// The number of a chat's edits and deletions.
    pub EDIT_COUNT: Table<ChatId, u64> = Table::new(0x41, "edit-count"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// A chat's latest edits and deletions, by number.
    pub EDIT: Table<(ChatId, u64), ChatEvent> = Table::new(0x40, "edit").up_to(256 << 10), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// When the timer of a message ends.
    pub DEADLINE: Table<(ChatId, MessageId), Deadline> = Table::new(0x81, "deadline"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`timers::end_due`, when the timer ends"),
    };
    /// A copy of each row of [`TIMER`] that hides a message or object.
    pub CHAT_TIMER: Table<(ChatId, WallMs, Timer), Nothing> = Table::new(0x8d, "chat-timer"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`timers::end_due`, when the timer ends"),
    };

    // ---- Large objects

    /// Uploads in progress.
    pub UPLOAD: Table<ObjectRef, UploadRow> = Table::new(0x18, "upload").up_to(16 << 10), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`objects::sweep`, when the upload expires"),
    };
    /// The idempotency key of an upload, an object, or a recently deleted one.
    pub UPLOAD_KEY: Table<(ChatId, DeviceId, String), BlobId> = Table::new(0x19, "upload-key"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`remove::remove_object` sets a timer"),
    };
    /// When uploads expire. Time 0 marks an ended one whose chunk rows remain.
    pub UPLOAD_TIME: Table<(WallMs, ObjectRef), Nothing> = Table::new(0x1a, "upload-time"), {
        owner: Owner::custom("`objects::sweep`, after the last chunk"),
        backup: Backup::included(),
        expiry: Expiry::custom("`objects::sweep`, when the upload expires"),
    };
    /// The tag of each chunk's current version, by index.
    pub CHUNK: Table<(ObjectRef, u32), RawArray<16>> = Table::new(0x1b, "chunk"), {
        owner: Owner::custom("`objects::sweep`, after `objects::discard`"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Complete objects.
    pub OBJECT: Table<ObjectRef, ObjectRow> = Table::new(0x1c, "object").up_to(16 << 10), {
        owner: Owner::custom("`remove::remove_object`, which also discards the chunks"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// What each upload or object from level 4 on belongs to.
    pub FILE: Table<ObjectRef, FileRow> = Table::new(0xc4, "file").up_to(1 << 10), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`files::forget`, with the object"),
    };
    /// The files of each message.
    pub MESSAGE_FILE: Table<(ChatId, MessageId, BlobId), Nothing> = Table::new(0xc5, "message-file"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Each object's encrypted manifest.
    pub MANIFEST: Table<ObjectRef, Raw> = Table::new(0x1d, "manifest").up_to(2 << 20), {
        owner: Owner::custom("`remove::remove_object`, which also discards the chunks"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// When a seen object is deleted, and its recipient's statement.
    pub SEEN: Table<ObjectRef, (WallMs, Envelope)> =
        Table::new(0x82, "seen").up_to(ENVELOPE_BYTES_MAX), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`timers::end_due`, when the timer ends"),
    };
    /// Whether chunks are on the nodes' disks or in a bucket.
    pub PLACEMENT: Table<(), Placement> = Table::new(0x1e, "placement").up_to(16 << 10), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };

    // ---- Epochs and their shares

    /// Each epoch with the split of its current key. Write it only with `moves::state::put_epoch`.
    pub EPOCH: Table<(ChatId, EpochNo), EpochRow> = Table::new(0x05, "epoch").up_to(256 << 10), {
        owner: Owner::shard("the proof of a deletion needs it"),
        backup: Backup::included(),
        expiry: Expiry::custom("`erasure::forget`, a year after the retired key was last needed"),
    };
    /// The chats in which an epoch is being opened.
    pub INTENT: Table<ChatId, Nothing> = Table::new(0x06, "intent"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The epochs that have less than their write margin.
    pub UNDER_REPLICATED: Table<(ChatId, EpochNo), Nothing> =
        Table::new(0x0c, "under-replicated"), {
        owner: Owner::custom("`erasure::retire`, with the key"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The chat and epoch that each key id was used for.
    pub KEY_SPLIT: Table<KeyId, KeySplitRow> = Table::new(0x0d, "key-split"), {
        owner: Owner::shard("a key id must not be used again"),
        backup: Backup::included(),
        expiry: Expiry::custom("a timer, a year after the key was retired or abandoned"),
    };
    /// The encapsulations that shares may be sealed under.
    pub SESSION: Table<SessionId, SealSession> = Table::new(0x07, "session").up_to(16 << 10), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::custom("`sweep::sessions`, when the session expires"),
    };
    /// When seal sessions expire.
    pub SESSION_TIME: Table<(WallMs, SessionId), Nothing> = Table::new(0x0f, "session-time"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::custom("`sweep::sessions`, when the session expires"),
    };
    /// Sealed shares that are not delivered yet.
    pub OUTBOX: Table<(CustodianId, SessionId, KeyId), OutboxRow> =
        Table::new(0x08, "outbox").up_to(64 << 10), {
        owner: Owner::custom("`erasure::retire`, with the key"),
        backup: Backup::included(),
        expiry: Expiry::custom("`sweep::sessions`, when the session expires"),
    };
    /// Shares that are neither confirmed nor in the outbox.
    pub MISSING_SHARE: Table<(CustodianId, KeyId), MovedKey> = Table::new(0xd8, "missing-share"), {
        owner: Owner::custom("`erasure::retire`, with the key"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Abandonments that a custodian has not confirmed, with each key's chat.
    pub ABANDONED: Table<(CustodianId, KeyId), RawArray<{ ChatId::LEN }>> =
        Table::new(0x0e, "abandoned"), {
        owner: Owner::shard("custodians must still destroy the key"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };

    // ---- Receipts

    /// Custodians' receipts.
    pub RECEIPT: Table<ReceiptKey, Receipt> = Table::new(0x0b, "receipt").up_to(4 << 10), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::like_receipts(),
    };
    /// The receipts without a proof.
    pub UNPROVEN: Table<ReceiptKey, Nothing> = Table::new(0x48, "unproven"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::like_receipts(),
    };
    /// Inclusion proofs, by the size of their checkpoint and their first entry.
    pub PROOF: Table<(CustodianId, u64, u64), ProofRow> =
        Table::new(0x49, "proof").up_to(4 << 20), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::custom("`receipts::sweep`, after `RECEIPT_MS_MAX`"),
    };
    /// When each row of [`PROOF`] was written.
    pub PROOF_TIME: Table<(WallMs, CustodianId, u64, u64), Nothing> =
        Table::new(0x4a, "proof-time"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::custom("`receipts::sweep`, after `RECEIPT_MS_MAX`"),
    };

    // ---- Deletions

    /// Deletion statements, by signer.
    pub DELETION: Table<(ChatId, AccountId, StatementHash), DeletionRow> =
        Table::new(0x15, "deletion").up_to(2 << 20).migrated(), {
        owner: Owner::shard("the proof of a deletion needs it"),
        backup: Backup::included(),
        expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// The deletions that ended a chat's epochs, by date. A `chat` (1) sorts after each `clear` (0).
    pub ENDED_BY: Table<(ChatId, u8, WallMs), DeletionId> = Table::new(0x16, "ended-by"), {
        owner: Owner::shard("keys of a deleted chat can be found later"),
        backup: Backup::included(),
        expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// Statements that repeat one of their signer's deletions, by date.
    pub RETRIED_DELETION: Table<(ChatId, AccountId, WallMs, StatementHash), Envelope> =
        Table::new(0x6f, "retried-deletion").up_to(ENVELOPE_BYTES_MAX), {
        owner: Owner::shard("custodians must still destroy the key"),
        backup: Backup::included(),
        expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// The first id of each range that an account has hidden, by its last id.
    pub HIDDEN: Table<(ChatId, AccountId, MessageId), MessageId> = Table::new(0x65, "hidden"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// Where the content of a cleared or deleted chat ends.
    pub CLEARED: Table<ChatId, ClearedRow> = Table::new(0x66, "cleared"), {
        owner: Owner::shard("the id of a deleted chat is refused for ever"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Keys that later commands must retire, oldest first. The numbers make the key unique.
    pub ENDING: Table<(WallMs, ChatId, u64, u64), EndingKeys> = Table::new(0x6d, "ending"), {
        owner: Owner::shard("custodians must still destroy the key"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The epochs that hold former or refused revisions of a message.
    pub FORMER_EPOCHS: Table<(ChatId, MessageId), BTreeSet<EpochNo>> =
        Table::new(0x64, "former-epochs").up_to(4 << 10), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// An epoch's objects, and the records that were edited in it.
    pub EPOCH_ITEM: Table<(ChatId, EpochNo, ListItem), Nothing> = Table::new(0x62, "epoch-item"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// Epochs that need a new key, and that no statement could name yet.
    pub UNNAMED_EPOCH: Table<(ChatId, EpochNo), Nothing> = Table::new(0x6c, "unnamed-epoch"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };

    /// Why a row of [`UNNAMED_EPOCH`] exists. Without it, the cause is unknown.
    pub UNFINISHED: Table<(ChatId, EpochNo), UnfinishedRow> = Table::new(0xc6, "unfinished").up_to(1 << 10), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`Context::stop_awaiting`, when a statement names the epoch"),
    };

    // ---- Pending deletions

    /// Pending and cancelled deletions.
    pub PENDING_DELETION: Table<(ChatId, StatementHash), PendingRow> =
        Table::new(0xa8, "pending-deletion").up_to(2 << 20), {
        owner: Owner::shard("a pending deletion continues if its chat ends"),
        backup: Backup::included(),
        expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// The accounts of which a deletion was cancelled. Their next pending one needs quota.
    pub CANCELLED_SIGNER: Table<(ChatId, AccountId), Nothing> =
        Table::new(0xa4, "cancelled-signer"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// When each pending deletion is due.
    pub PENDING_DUE: Table<(ChatId, WallMs, StatementHash), Nothing> =
        Table::new(0xa7, "pending-due"), {
        owner: Owner::shard("a pending deletion continues if its chat ends"),
        backup: Backup::included(),
        expiry: Expiry::custom("`pending::stop_hiding`, when the deletion is due or cancelled"),
    };
    /// What a pending `clear` or `chat` hides, and how many later messages are deleted.
    pub WITHHELD_CHAT: Table<(ChatId, ClearedRow, StatementHash), u64> =
        Table::new(0xa9, "withheld-chat"), {
        owner: Owner::shard("a pending deletion continues if its chat ends"),
        backup: Backup::included(),
        expiry: Expiry::custom("`pending::stop_hiding`, when the deletion is due or cancelled"),
    };
    /// Each message that a pending deletion hides, and the last id of its run.
    pub WITHHELD_MESSAGE: Table<(ChatId, MessageId, StatementHash), MessageId> =
        Table::new(0xa5, "withheld-message"), {
        owner: Owner::shard("a pending deletion continues if its chat ends"),
        backup: Backup::included(),
        expiry: Expiry::custom("`pending::stop_hiding`, when the deletion is due or cancelled"),
    };
    /// Each object that a pending deletion hides.
    pub WITHHELD_OBJECT: Table<(ObjectRef, StatementHash), Nothing> =
        Table::new(0xa6, "withheld-object"), {
        owner: Owner::shard("a pending deletion continues if its chat ends"),
        backup: Backup::included(),
        expiry: Expiry::custom("`pending::stop_hiding`, when the deletion is due or cancelled"),
    };
    /// How many messages and objects each deletion removed, by the counter that limits it.
    pub DELETED_COUNT: Table<(ChatId, [u8; 32], WallMs, StatementHash), usize> =
        Table::new(0xaa, "deleted-count"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::after_ms(PENDING_MS),
    };
    /// Pending deletions and cancellations, which every custodian must get.
    pub ANNOUNCED: Table<u64, Envelope> = Table::new(0xab, "announced").up_to(ENVELOPE_BYTES_MAX), {
        owner: Owner::shard("custodians must get it even if the chat has ended"),
        backup: Backup::included(),
        expiry: Expiry::after_ms(ERASURE_LIFE_MS),
    };

    // ---- The admin list

    /// The chats that have turned the list on. Texts that end before the value are from an earlier list.
    pub KEEPS_REMOVED: Table<ChatId, WallMs> = Table::new(0xc7, "keeps-removed"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Describes each text that is or was on the list.
    pub REMOVED: Table<(ChatId, MessageId, Revision), RemovedRow> =
        Table::new(0x83, "removed").up_to(4 << 10), {
        owner: Owner::shard("the proof of a deletion needs it"),
        backup: Backup::included(),
        expiry: Expiry::after_ms(METADATA_MS_MAX),
    };
    /// The texts on the list.
    pub REMOVED_TEXT: Table<(ChatId, MessageId, Revision), RecordRow> =
        Table::new(0x84, "removed-text").up_to(RECORD_BYTES_MAX), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`admin_list::keep` sets a timer"),
    };
    /// The texts that have no admin key yet.
    pub UNSEALED: Table<(ChatId, EpochNo, MessageId, Revision), RecordHeader> =
        Table::new(0x85, "unsealed"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`admin_list::keep` sets a timer"),
    };
    /// The splits of admin keys that are not retired.
    pub ADMIN_KEY: Table<RetiredKeyId, EpochRow> = Table::new(0x86, "admin-key").up_to(256 << 10), {
        owner: Owner::custom("`admin_list::clear`, which retires the key"),
        backup: Backup::included(),
        expiry: Expiry::custom("`timers::end_due`, when the timer ends"),
    };

    // ---- Legal holds

    /// The chats whose removed content is [preserved](crate::deletion::holds).
    pub HOLD: Table<ChatId, HoldRow> = Table::new(0x98, "hold").up_to(64 << 10), {
        owner: Owner::shard("a legal hold outlasts its chat"),
        backup: Backup::included(),
        expiry: Expiry::custom("`holds::forget`, a day after the hold has ended"),
    };
    /// Deleted and replaced records. Here and below, the time is [`HoldRow::first_ms`].
    pub PRESERVED_RECORD: Table<(ChatId, WallMs, MessageId, Revision), Preserved<RecordRow>> =
        Table::new(0x99, "preserved-record").up_to(RECORD_BYTES_MAX + 16), {
        owner: Owner::shard("a legal hold outlasts its chat"),
        backup: Backup::included(),
        expiry: Expiry::custom("`holds::forget`, a day after the hold has ended"),
    };
    /// Deleted objects. Their rows in [`MANIFEST`] and [`CHUNK`] stay, too.
    pub PRESERVED_OBJECT: Table<(ChatId, WallMs, BlobId), Preserved<ObjectRow>> =
        Table::new(0x9a, "preserved-object").up_to(17 << 10), {
        owner: Owner::shard("a legal hold outlasts its chat"),
        backup: Backup::included(),
        expiry: Expiry::custom("`holds::forget`, a day after the hold has ended"),
    };
    /// The splits of retired keys.
    pub PRESERVED_KEY: Table<(ChatId, WallMs, KeyId), Preserved<EpochRow>> =
        Table::new(0x9b, "preserved-key").up_to(257 << 10), {
        owner: Owner::shard("a legal hold outlasts its chat"),
        backup: Backup::included(),
        expiry: Expiry::custom("`holds::forget`, a day after the hold has ended"),
    };
    /// The retired keys whose rows in [`KEY_LIST`] stay.
    pub PRESERVED_LIST: Table<(ChatId, WallMs, EpochNo, Era), KeyId> =
        Table::new(0x9c, "preserved-list"), {
        owner: Owner::shard("a legal hold outlasts its chat"),
        backup: Backup::included(),
        expiry: Expiry::custom("`holds::forget`, a day after the hold has ended"),
    };
    /// The custodians that hold a chat, also if they are too few for a row in [`HOLD`].
    pub HOLDERS: Table<ChatId, BTreeSet<CustodianId>> =
        Table::new(0x9d, "holders").up_to(64 << 10), {
        owner: Owner::shard("a legal hold outlasts its chat"),
        backup: Backup::included(),
        expiry: Expiry::custom("`holds::set`, when the last custodian has ended its hold"),
    };

    // ---- Replacing and destroying keys

    /// The removals from each epoch, and the replacement of its key.
    pub REKEY: Table<(ChatId, EpochNo), RekeyRow> = Table::new(0x60, "rekey").up_to(256 << 10), {
        owner: Owner::shard("the proof of a deletion needs it"),
        backup: Backup::included(),
        expiry: Expiry::custom("`erasure::forget`, a year after the retired key was last needed"),
    };
    /// When collection windows end.
    pub REKEY_DUE: Table<(WallMs, ChatId, EpochNo), Nothing> = Table::new(0x61, "rekey-due"), {
        owner: Owner::custom("`rekey::end_epoch`"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The rows of [`REKEY_DUE`] by chat, for the plan of a statement `rekey`.
    pub CHAT_REKEY: Table<(ChatId, EpochNo), Nothing> = Table::new(0x70, "chat-rekey"), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// The rounds of statements that are carried out later: for a seen object (0), or pending (1).
    pub WAITING_ROUND: Table<(ChatId, EpochNo, u8, Round, StatementHash), Nothing> =
        Table::new(0x6e, "waiting-round"), {
        owner: Owner::chat(),
        backup: Backup::included(),
        expiry: Expiry::custom("`rounds::release`, when the deletion is due or cancelled"),
    };
    /// The parts of each list of record keys, by their last item.
    pub KEY_LIST: Table<(KeyId, ListItem), ListPartRow> =
        Table::new(0x63, "key-list").up_to(16 << 10), {
        owner: Owner::custom("`erasure::retire`, with the key"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The keys that custodians must destroy, or have destroyed.
    pub RETIRED: Table<RetiredKeyId, RetiredRow> = Table::new(0x68, "retired").up_to(256 << 10), {
        owner: Owner::shard("the proof of a deletion needs it"),
        backup: Backup::included(),
        expiry: Expiry::custom("`erasure::forget`, a year after the retired key was last needed"),
    };
    /// The time of each retirement that a voter may lack.
    pub UNREPLICATED: Table<(LogIndex, RetiredKeyId), WallMs> = Table::new(0x69, "unreplicated"), {
        owner: Owner::shard("custodians must still destroy the key"),
        backup: Backup::without_log_index(),
        expiry: Expiry::never(),
    };
    /// The time of each retirement that the newest backup lacks.
    pub AWAITS_BACKUP: Table<(LogIndex, RetiredKeyId), WallMs> =
        Table::new(0xb0, "awaits-backup"), {
        owner: Owner::shard("custodians must still destroy the key"),
        backup: Backup::without_log_index(),
        expiry: Expiry::never(),
    };
    /// The retired keys that each custodian must be asked about.
    pub ERASE_QUEUE: Table<(CustodianId, EraseQueue, RetiredKeyId), Nothing> =
        Table::new(0x6a, "erase-queue"), {
        owner: Owner::shard("custodians must still destroy the key"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Each custodian's latest answer about a retired key.
    pub ERASE_ANSWER: Table<(KeyId, CustodianId), EraseOutcome> =
        Table::new(0x6b, "erase-answer").up_to(64 << 10), {
        owner: Owner::shard("the proof of a deletion needs it"),
        backup: Backup::included(),
        expiry: Expiry::custom("`erasure::forget`, a year after the retired key was last needed"),
    };
    /// Keys that a lost or replaced cluster split, with the policies that their shares may have.
    pub ORPHAN: Table<(ChatId, EpochNo, KeyId), Vec<PolicyId>> =
        Table::new(0xb3, "orphan").up_to(256 << 10), {
        owner: Owner::shard("custodians must still destroy the key"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };

    // ---- Moves

    /// The latest move.
    pub MOVE: Table<(), MoveRow> = Table::new(0x90, "move").up_to(2 << 20), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The number of live keys in each class.
    pub KEY_COUNT: Table<KeyClass, u64> = Table::new(0x91, "key-count"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The number of epochs in use whose key is in each class.
    pub HOLDER_COUNT: Table<HolderClass, u64> = Table::new(0x97, "holder-count"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// Who may still hold old shares of each batch.
    pub OLD_SHARES: Table<Generation, OldSharesRow> =
        Table::new(0x92, "old-shares").up_to(2 << 20), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The request to destroy a batch's old shares.
    pub RETIRE_REQUEST: Table<Generation, RetireRequest> =
        Table::new(0x93, "retire-request").up_to(2 << 20), {
        owner: Owner::shard("custodians must still destroy the old shares"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };
    /// The batches whose request each custodian must get.
    pub RETIRE_QUEUE: Table<(CustodianId, Generation), CustodianId> =
        Table::new(0x94, "retire-queue").up_to(4 << 10), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::included(),
        expiry: Expiry::never(),
    };

    // ---- Backups and restores

    /// The rows of [`DELETION`] that the leader hands over to the custodians.
    pub RECENT_DELETION: Table<(LogIndex, ChatId, AccountId, StatementHash), Nothing> =
        Table::new(0xb4, "recent-deletion"), {
        owner: Owner::shard("custodians must get it even if the chat has ended"),
        backup: Backup::omitted(),
        expiry: Expiry::after_ms(RECENT_MS),
    };
    /// The restores after which a chat has used message ids again.
    pub RESTORES: Table<ChatId, Restores> = Table::new(0xb7, "restores").up_to(1 << 10), {
        owner: Owner::chat(), backup: Backup::included(), expiry: Expiry::never(),
    };
    /// This cluster's part in takeovers.
    pub INCARNATION: Table<(), Incarnation> = Table::new(0xbc, "incarnation"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };
    /// The progress of the shard's latest restore or recovery.
    pub RESTORE: Table<(), RestoreRow> = Table::new(0xb1, "restore"), {
        owner: Owner::shard("it names no chat or account"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };
    /// The number of a chat's records in skipped parts, and the id from which headers may lack a record.
    pub SKIPPED_RECORDS: Table<ChatId, (u64, MessageId)> =
        Table::new(0xb5, "skipped-records"), {
        owner: Owner::shard("a restore also visits deleted chats"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };
    /// The index and tag of each chunk that the restore skipped.
    pub SKIPPED_CHUNK: Table<(ChatId, BlobId, u32, [u8; 16]), Nothing> =
        Table::new(0xb6, "skipped-chunk"), {
        owner: Owner::shard("a restore also visits deleted chats"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };
    /// The last chat that the restore has compared with the custodians.
    pub COMPARED_UNTIL: Table<(), ChatId> = Table::new(0xbd, "compared-until"), {
        owner: Owner::shard("a restore also visits deleted chats"),
        backup: Backup::omitted(),
        expiry: Expiry::never(),
    };
    /// The last of a chat's deletions that the restore of this time has repeated.
    pub REPEATED_UNTIL: Table<ChatId, (WallMs, DeletionCursor)> = Table::new(0xbe, "repeated-until"), {
        owner: Owner::shard("a restore also visits deleted chats"),
        backup: Backup::omitted(),
        expiry: Expiry::after_ms(REPORT_MS),
    };
    /// The report of the restore of this time.
    pub LOSS: Table<ChatId, (WallMs, ChatLoss)> = Table::new(0xb2, "loss"), {
        owner: Owner::shard("it also reports deleted chats"),
        backup: Backup::omitted(),
        expiry: Expiry::after_ms(REPORT_MS),
    };
}
