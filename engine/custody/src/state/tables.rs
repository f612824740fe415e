//! All tables of a custodian.
//!
//! The types of a declaration give the layout of its rows, by the rules in `docs/format.md`.
//!
//! Each table says whom its rows are about, and how long they are kept: `until` an event,
//! `for_ever` with a reason, or for a year. Rows that are kept for a year expire without further
//! code; `retention.rs` says how. A custodian has no backups.

use super::erasure::charges::{AccountErasures, HomeErasures};
use super::retention::{
    About, EndingKey, Rules, TableRules, TimeIndex, a_year_by, a_year_in_order, a_year_with,
    for_ever, until,
};
use super::rows::{
    AcceptedErasure, AccountRow, ArchiveRow, AuditedRow, Cancellation, CharterRow, ChatRow,
    ClosingKey, CosignedRow, CustodiansRow, EpochKey, ErasureTimer, Exemptions, ForkRow,
    FormerRoles, FreezeKind, FreezeReport, FreezeRow, HoldRow, HomeRow, KeptDeletion,
    KeptDeletionKey, KeyPeriodRow, LastRelease, LinkRow, LossDeclaration, LossReport, LostRow,
    MandateRow, MembershipPeriod, MoveApproval, PendingPeriod, PendingRow, PeriodKey, PolicyRow,
    PrunedRow, RequestKey, RequestRow, SetBackRow, ShareRow, StorageRow, SweepRow, Tombstone,
    UnloggedRow, VersionRow, WaitingRow, Withdrawals, WitnessedRow,
};
use crate::command::Move;
use quorate_authz::auditor::Auditor;
use quorate_authz::budget::{self, BucketRow, ExtraBudgets, Spender};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::ENVELOPE_BYTES_MAX;
use quorate_authz::identity::{AccountHistory, AuthorityRecord};
use quorate_authz::membership::{ClosureTables, IssuedInvite, Member, MembershipDelta, Succession};
use quorate_authz::officers::{ErasureScope, KeyHash, ProposalId, ProposalState, Roster};
use quorate_authz::orders::OrderState;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::types::table::{
    Nothing, PROGRESS, Progress, ROW_BYTES_MAX, Raw, RawArray, RowLimits, Table,
};
use quorate_core::types::{
    AccountId, AuditorId, AuthorityId, ChatId, CustodianId, EpochNo, HomeId, KeyId, NodeId,
    OfficerId, OrderId, PolicyId, PublicKey, StatementHash, WallMs,
};
use quorate_log::archive::{self, ArchivedBundle};
use quorate_log::{DisclosedField, Log};
use quorate_protocol::peer::{FreezeScope, RegisterSeen, Vouched};
use quorate_protocol::program::StartedRow;
use quorate_protocol::takeover::Takeovers;
use std::collections::BTreeSet;

/// The tables that say who acts as admin after accounts were closed.
pub const CLOSURES: ClosureTables =
    ClosureTables { members: MEMBER, ranks: MEMBER_RANK, closed: CLOSED, successions: SUCCESSION };

/// The largest row of each table.
pub static ROW_LIMITS: RowLimits = RowLimits::new(TABLES);

quorate_core::tables! {
    /// Every table of a custodian.
    pub const TABLES: [TableRules] from Rules;

    /// The feature level, and the cursor of a migration.
    MIGRATION: Table<(), Progress> = PROGRESS,
        { about: About::Custodian, kept: until("the next one replaces it") };

    // The log

    /// The tip of the log.
    LOG_TIP: Table<(), Log> = quorate_log::TIP,
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// Entries by index. They name accounts and chats only by salted hashes.
    LOG_ENTRY: Table<u64, Raw> = quorate_log::ENTRIES,
        { about: About::Key, kept: until("it is audited and pruned, or archived") };
    /// Hashes of perfect subtrees, by level and index. Level 0 has rows only for deleted entries.
    LOG_NODE: Table<(u8, u64), RawArray<32>> = quorate_log::NODES,
        { about: About::Custodian, kept: for_ever("proofs about old checkpoints need the hashes") };
    /// The disclosed fields of each entry. Their expiry starts that of other metadata.
    LOG_FIELDS: Table<u64, Vec<DisclosedField>> = quorate_log::DISCLOSED_FIELDS,
        { about: About::Account, kept: until("it is 364 days old, or its entry is pruned") };
    /// For a release, the entry of the same account's previous one at the same home.
    LOG_PREVIOUS: Table<u64, u64> = quorate_log::PREVIOUS,
        { about: About::Account, kept: until("the disclosed fields of its entry are removed") };
    /// The entry of each account's newest release at each home.
    pub(crate) LAST_RELEASE: Table<(AccountId, HomeId), LastRelease> =
        Table::new(0x1f, "last-release"),
        { about: About::Account, kept: a_year_by::<AccountId, _, _>() };
    /// Where the archive is.
    pub ARCHIVE: Table<(), ArchiveRow> = Table::new(0x09, "log-archive").up_to(4 << 10),
        { about: About::Custodian, kept: until("the archive is stopped, and all entries are back") };
    /// The first entry that is not archived.
    LOG_ARCHIVED_UNTIL: Table<(), u64> = archive::ARCHIVED_UNTIL,
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The keys of each archived bundle. Those of its disclosed fields go when these expire.
    LOG_BUNDLE: Table<u64, ArchivedBundle> = archive::BUNDLES,
        { about: About::Account, kept: until("the bundle is pruned, or comes back") };
    /// The bundles that a stop of the archive left out, and the entry of the officers' decision.
    LOG_LOST_BUNDLE: Table<u64, u64> = archive::LOST_BUNDLES,
        { about: About::Custodian, kept: until("the bundle comes back") };
    /// The leaf hashes of bundles that are or were archived.
    LOG_LEAVES: Table<u64, Raw> = quorate_log::LEAVES,
        { about: About::Custodian, kept: until("the bundle is archived again") };
    /// The first entry whose disclosed fields have not expired.
    pub(crate) FIELDS_KEPT: Table<(), u64> = Table::new(0x63, "first-disclosed-field"),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The progress of the search for old rows.
    pub(crate) SWEEP: Table<(), SweepRow> = Table::new(0x64, "metadata-sweep").up_to(4 << 10),
        { about: About::Account, kept: until("the rows of all pruned entries have expired") };
    /// The latest signed audit.
    pub(crate) AUDITED: Table<(), AuditedRow> = Table::new(0x58, "signed-audit").up_to(4 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The latest pruning.
    pub(crate) PRUNED: Table<(), PrunedRow> = Table::new(0x59, "pruned-entries").up_to(4 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The newest recorded checkpoint of each peer.
    ///
    /// Writing it, or `COSIGNED`, makes no log entry: each entry would need cosignatures again.
    pub(crate) WITNESSED: Table<CustodianId, WitnessedRow> =
        Table::new(0x41, "witnessed-checkpoint").up_to(256 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// This log's newest cosigned checkpoint.
    pub(crate) COSIGNED: Table<(), CosignedRow> =
        Table::new(0x42, "cosigned-checkpoint").up_to(256 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The checkpoints that this log lost in rollbacks.
    pub(crate) LOST: Table<(), LostRow> = Table::new(0x43, "lost-checkpoints").up_to(64 << 10),
        { about: About::Custodian,
          kept: for_ever("it outdates permissions that were signed before a rollback") };
    /// The latest time that officers set the log back to.
    pub SET_BACK: Table<(), SetBackRow> = Table::new(0xe4, "time-set-back").up_to(4 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };

    // Shares

    /// This custodian's share of each key.
    pub SHARE: Table<KeyId, ShareRow> =
        Table::new(0x10, "share").up_to(256 << 10).migrated_by_simulated_version(),
        { about: About::Chat, kept: until("the share is destroyed") };
    /// The keys that were destroyed or moved away.
    pub TOMBSTONE: Table<KeyId, Tombstone> = Table::new(0x11, "tombstone").up_to(256 << 10),
        { about: About::Chat, kept: for_ever("a destroyed key must never be stored again") };
    /// When each share with an expiry or a pending erasure is due.
    pub(crate) EXPIRY: TimeIndex<KeyId> = Table::new(0x12, "expiry"),
        { about: About::Key, kept: until("the share is destroyed") };
    /// When each key of a chat was stored.
    pub(crate) CHAT_EPOCH: Table<EpochKey, WallMs> = Table::new(0x36, "chat-epoch"),
        { about: About::Chat,
          kept: for_ever("a destroyed key still marks the end of the epoch before it") };
    /// The keys of each chat's history that have a share here. Key ids sort by their time.
    pub(crate) HELD_KEY: Table<(ChatId, HomeId, KeyId), Nothing> = Table::new(0xc7, "held-key"),
        { about: About::Chat, kept: until("the share is destroyed") };
    /// The number of shares under each wrapping version.
    pub(crate) LIVE: Table<u32, u64> = Table::new(0x18, "live-shares"),
        { about: About::Custodian, kept: for_ever("there is one small row for each version") };
    /// The number of each home's keys, by the policy of their oldest share.
    pub(crate) HOME_KEYS: Table<(HomeId, PolicyId), u64> = Table::new(0x2b, "home-keys"),
        { about: About::Home, kept: until("the last of these keys is destroyed or has moved") };
    /// The bytes that each home has paid for.
    pub(crate) HOME_STORAGE: Table<HomeId, StorageRow> = Table::new(0x2c, "home-storage"),
        { about: About::Home, kept: for_ever("tombstones and chains stay, too") };
    /// The bytes that each home has paid for log entries, up to the end of each bundle.
    pub(crate) HOME_LOG: Table<(HomeId, u64), u64> = Table::new(0x5b, "home-log-bytes"),
        { about: About::Home, kept: for_ever("an archived bundle can come back") };
    /// The epochs that were exempted from a chat's timer.
    pub(crate) EXEMPTIONS: Table<(ChatId, HomeId), Exemptions> =
        Table::new(0xc9, "timer-exemptions").up_to(64 << 10),
        { about: About::Chat, kept: for_ever("a home could use an old statement again") };

    // Releases

    /// The freezes in force.
    pub(crate) FREEZE: Table<(FreezeKind, FreezeScope), FreezeRow> =
        Table::new(0x13, "freeze").up_to(4 << 10),
        { about: About::Chat, kept: until("the scope is thawed") };
    /// The start and end of long freezes that have ended.
    pub(crate) FROZEN_PERIODS: Table<FreezeScope, Vec<(WallMs, WallMs)>> =
        Table::new(0xa2, "frozen-periods").up_to(4 << 10),
        { about: About::Chat, kept: for_ever("a deletion statement does not age during a freeze") };
    /// What each request id of each home is bound to.
    pub(crate) REQUEST: Table<RequestKey, RequestRow> = Table::new(0x14, "request").up_to(4 << 10),
        { about: About::Home, kept: until("its row in `REQUEST_AGE` is removed") };
    /// Requests by their time.
    pub(crate) REQUEST_AGE: TimeIndex<RequestKey> = Table::new(0x15, "request-age"),
        { about: About::Home, kept: a_year_with(REQUEST) };
    /// The grants whose evidence is in the log, by their expiry.
    pub(crate) GRANT: Table<EndingKey, Nothing> = Table::new(0x31, "grant"),
        { about: About::Account, kept: a_year_in_order() };
    /// One day's releases under each deletion statement, by the end of that day.
    pub(crate) MANDATE: Table<EndingKey, MandateRow> =
        Table::new(0x38, "mandate").up_to(256 << 10),
        { about: About::Chat, kept: a_year_in_order() };
    /// Until when entries can refer to the evidence for each deletion statement.
    pub(crate) EVIDENCE: Table<StatementHash, WallMs> = Table::new(0xb6, "evidence"),
        { about: About::Chat, kept: until("its row in `EVIDENCE_AGE` is removed") };
    /// Deletion statements by the time of the entry that has their evidence.
    pub(crate) EVIDENCE_AGE: TimeIndex<StatementHash> = Table::new(0xb7, "evidence-age"),
        { about: About::Chat, kept: a_year_with(EVIDENCE) };
    /// Token buckets by the budget's number, except those of accounts.
    pub(crate) BUDGET: Table<(u8, Spender), BucketRow> = budget::tables::BUDGET,
        { about: About::Home, kept: for_ever("there are only a few for each home and node") };
    /// An account's token buckets for all homes together, by the budget's number.
    pub(crate) ACCOUNT_BUCKET: Table<(AccountId, u8), BucketRow> =
        budget::tables::ACCOUNT_BUCKET,
        { about: About::Account, kept: a_year_by::<AccountId, _, _>() };
    /// An account's token buckets for releases at each home, by the budget's number.
    pub(crate) READER_BUCKET: Table<(AccountId, HomeId, u8), BucketRow> =
        budget::tables::READER_BUCKET,
        { about: About::Account, kept: a_year_by::<AccountId, _, _>() };
    /// The overall release budget that officers have set, in keys per hour.
    pub(crate) RELEASE_BUDGET: Table<(), u32> = budget::tables::RELEASE_BUDGET,
        { about: About::Custodian, kept: until("officers replace or withdraw it") };
    /// The release budgets that officers gave each account, besides its ordinary one.
    pub(crate) EXTRA_BUDGET: Table<AccountId, ExtraBudgets> =
        budget::tables::EXTRA_BUDGET,
        { about: About::Account, kept: a_year_by::<AccountId, _, _>() };
    /// The number of refusals that got no log entry.
    pub(crate) UNLOGGED: Table<Spender, UnloggedRow> = Table::new(0x2e, "unlogged-refusals"),
        { about: About::Account, kept: a_year_by::<Spender, _, _>() };

    // Erasures

    /// Destructions that wait.
    pub(crate) PENDING: Table<KeyId, PendingRow> = Table::new(0x60, "pending-erasure"),
        { about: About::Key, kept: until("the share is destroyed, or the erasure is cancelled") };
    /// The request for which each share is to be destroyed.
    pub(crate) ACCEPTED_ERASURE: Table<KeyId, AcceptedErasure> =
        Table::new(0xa0, "accepted-erasure").up_to(4 << 10),
        { about: About::Chat, kept: until("the share is destroyed") };
    /// The officers' latest cancellation of erasures in each scope.
    pub(crate) CANCELLATION: Table<ErasureScope, Cancellation> =
        Table::new(0xa1, "cancelled-erasures"),
        { about: About::Chat, kept: for_ever("a home could repeat a cancelled request") };
    /// When the newest erased key of each epoch was made.
    pub(crate) ERASED_EPOCH: Table<(ChatId, EpochNo, HomeId), WallMs> =
        Table::new(0xc8, "erased-epoch"),
        { about: About::Chat, kept: for_ever("an older key of the epoch must never arrive") };
    /// The ended chats and closed accounts that this custodian has yet to erase.
    pub(crate) ERASURE_TIMER: Table<ChainId, ErasureTimer> =
        Table::new(0x9c, "erasure-timer").up_to(4 << 10),
        { about: About::Account, kept: until("all its shares are destroyed") };
    /// Legal holds.
    pub(crate) HOLD: Table<ChatId, HoldRow> = Table::new(0x61, "legal-hold"),
        { about: About::Chat, kept: a_year_by::<ChatId, _, _>() };
    /// Each home's budget for erasures.
    pub(crate) HOME_ERASURES: Table<HomeId, HomeErasures> =
        Table::new(0xa4, "erasure-budget").up_to(64 << 10),
        { about: About::Home, kept: until("the next one replaces it") };
    /// What each account has used of the homes' budgets for erasures.
    pub(crate) ACCOUNT_ERASURES: Table<AccountId, AccountErasures> =
        Table::new(0xa6, "account-erasures").up_to(256 << 10),
        { about: About::Account, kept: a_year_by::<AccountId, _, _>() };
    /// The units that were paid for an epoch's erasures, by hour: for old and for recent keys.
    ///
    /// A key is 720,720 units.
    pub(crate) CHARGED_EPOCH: Table<(u64, ChatId, EpochNo, HomeId), [u64; 2]> =
        Table::new(0xa5, "charged-epoch"),
        { about: About::Chat, kept: a_year_in_order() };
    /// Deletion statements and cancellations that a restore repeats.
    pub(crate) KEPT_DELETION: Table<KeptDeletionKey, KeptDeletion> =
        Table::new(0x65, "kept-deletion").up_to(ENVELOPE_BYTES_MAX),
        { about: About::Account, kept: until("the statement expires, after 60 days without freezes") };
    /// Kept statements by their expiry.
    pub(crate) KEPT_DELETION_AGE: TimeIndex<KeptDeletionKey> =
        Table::new(0x66, "kept-deletion-age"),
        { about: About::Chat, kept: until("its statement is removed") };
    /// The 24 hours of each pending deletion.
    pub(crate) PENDING_PERIOD: Table<PeriodKey, PendingPeriod> =
        Table::new(0x94, "pending-deletion"),
        { about: About::Chat, kept: until("it is 365 days old, unless it was cancelled") };
    /// Pending deletions by the time of their removal.
    pub(crate) PENDING_PERIOD_AGE: TimeIndex<PeriodKey> = Table::new(0x95, "pending-deletion-age"),
        { about: About::Chat, kept: until("its pending deletion is removed or cancelled") };
    /// When this custodian last learned that a member left a chat.
    pub(crate) DEPARTED: Table<ChatId, WallMs> = Table::new(0x96, "last-departure"),
        { about: About::Chat, kept: for_ever("it follows from a chain, which stays") };
    /// When an open account or the subscribers were last removed from a chat.
    pub(crate) LAST_REMOVAL: Table<ChatId, WallMs> = Table::new(0x97, "last-removal"),
        { about: About::Chat, kept: for_ever("it follows from a chain, which stays") };

    // Moves

    /// The approved policies.
    pub(crate) POLICY: Table<PolicyId, PolicyRow> = Table::new(0x16, "policy").up_to(256 << 10),
        { about: About::Custodian, kept: for_ever("shares and tombstones name their policy") };
    /// The approved moves, by old and new policy.
    pub(crate) MOVE: Table<(PolicyId, PolicyId), MoveApproval> =
        Table::new(0x80, "approved-move").up_to(64 << 10),
        { about: About::Custodian,
          kept: for_ever("old shares can be retired long after the approval has ended") };
    /// The custodians of each policy that the officers declared lost.
    pub(crate) DECLARED_LOST: Table<PolicyId, LossDeclaration> =
        Table::new(0xd0, "declared-lost").up_to(64 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The latest report of each old custodian of a move.
    pub(crate) PEER_FREEZES: Table<CustodianId, FreezeReport> =
        Table::new(0x81, "peer-freezes").up_to(4 << 20),
        { about: About::Chat, kept: until("the next one replaces it") };
    /// By the hash of a batch: its latest entry, and the command that retires it.
    pub(crate) HELD_RETIREMENT: Table<[u8; 32], (u64, Move)> =
        Table::new(0xd8, "held-retirement").up_to(256 << 10),
        { about: About::Chat, kept: until("no hold delays the retirement any more") };
    /// The batches in which a legal hold kept old shares of a chat.
    pub(crate) HELD_BATCH: Table<(ChatId, [u8; 32]), Nothing> = Table::new(0xd9, "held-batch"),
        { about: About::Chat, kept: until("no hold delays the retirement any more") };

    // Accounts and chats

    /// The state of each account.
    pub(crate) ACCOUNT: Table<AccountId, AccountRow> =
        Table::new(0x20, "account").up_to(ROW_BYTES_MAX),
        { about: About::Account, kept: for_ever("it follows from a chain, which stays") };
    /// The statements of each account on all branches, without signatures.
    pub(crate) HISTORY: Table<AccountId, AccountHistory> =
        Table::new(0x29, "account-history").up_to(ROW_BYTES_MAX),
        { about: About::Account, kept: for_ever("it follows from a chain, which stays") };
    /// The accounts with a disputed statement.
    pub(crate) DISPUTED: Table<AccountId, Nothing> = Table::new(0x2d, "disputed-account"),
        { about: About::Account, kept: until("the dispute ends") };
    /// A statement that followed the account's tip, and was refused only for lack of vouchers.
    pub STALLED: Table<AccountId, StatementHash> = Table::new(0x6f, "stalled-account"),
        { about: About::Account, kept: until("that statement is accepted") };
    /// When each account is due to close, and the chat at which its closing continues.
    pub(crate) CLOSES: Table<ClosingKey, Option<ChatId>> = Table::new(0x7b, "closing-time"),
        { about: About::Account, kept: until("the closing is complete") };
    /// The closed accounts.
    pub(crate) CLOSED: Table<AccountId, Nothing> = Table::new(0x78, "closed-account"),
        { about: About::Account,
          kept: for_ever("a closed account must never act as an admin again") };
    /// The closed accounts in order of closing.
    pub(crate) CLOSURE: Table<u64, AccountId> = Table::new(0x7a, "closing-order"),
        { about: About::Account, kept: for_ever("homes read the list by position") };
    /// The tip of each chat's chain.
    pub(crate) CHAT_SUMMARY: Table<ChatId, ChatRow> = Table::new(0x22, "chat-summary"),
        { about: About::Chat, kept: for_ever("it follows from a chain, which stays") };
    /// The chats whose genesis names each home.
    pub(crate) HOME_CHAT: Table<(HomeId, ChatId), Nothing> = Table::new(0x2a, "home-chat"),
        { about: About::Chat, kept: for_ever("it follows from a chain, which stays") };
    /// The members of each chat.
    pub(crate) MEMBER: Table<(ChatId, AccountId), Member> = Table::new(0x23, "member"),
        { about: About::Account, kept: until("the member leaves") };
    /// The members of each chat in the order in which they would become its acting admin.
    ///
    /// The rank is 0 for admins, and otherwise 1 more than the number of the adding statement.
    pub(crate) MEMBER_RANK: Table<(ChatId, u64, AccountId), Nothing> =
        Table::new(0x7d, "member-rank"),
        { about: About::Account, kept: until("the member leaves, or closes its account") };
    /// The invites of each chat.
    pub(crate) INVITE: Table<(ChatId, PublicKey), IssuedInvite> = Table::new(0x24, "invite"),
        { about: About::Account, kept: until("a statement of the chat ends the invite") };
    /// The acting admin of each chat with a closed member.
    pub(crate) SUCCESSION: Table<ChatId, Succession> = Table::new(0x79, "succession"),
        { about: About::Account, kept: for_ever("a closed account stays a member") };
    /// The chats that each account is or was in.
    pub(crate) MEMBERSHIP: Table<(AccountId, ChatId), MembershipPeriod> =
        Table::new(0x3a, "membership"),
        { about: About::Account, kept: a_year_by::<(AccountId, ChatId), _, _>() };
    /// The roles that each account has lost.
    pub(crate) FORMER_ROLE: Table<(AccountId, ChatId), FormerRoles> =
        Table::new(0x62, "former-role").up_to(4 << 10),
        { about: About::Account, kept: a_year_by::<(AccountId, ChatId), _, _>() };
    /// The first epoch of each ended right to write, and of a bot's, by the statement's number.
    ///
    /// Only a lower epoch is added, so an account's last row has the lowest.
    pub(crate) FORMER_WRITER: Table<(ChatId, AccountId, u64), EpochNo> =
        Table::new(0xa3, "former-writer"),
        { about: About::Account,
          kept: for_ever("an author can delete its messages after leaving") };
    /// The signed statements of each chain, in order of arrival.
    pub(crate) CHAIN: Table<(ChainId, u64), LinkRow> =
        Table::new(0x25, "statement").up_to(Vouched::BYTES_MAX),
        { about: About::Account, kept: for_ever("peers and clients verify whole chains") };
    /// Each chain, under the entry that recorded its newest statement.
    pub(crate) CHANGED: Table<u64, ChainId> = Table::new(0x28, "changed-chain"),
        { about: About::Account, kept: until("the chain gets another statement") };
    /// The changes that the feed names, by entry.
    pub(crate) ANNOUNCED: Table<(u64, ChainId), Nothing> = Table::new(0x7c, "announced-change"),
        { about: About::Account, kept: a_year_in_order() };
    /// The forked chats.
    pub(crate) FORK: Table<ChatId, ForkRow> = Table::new(0x27, "fork").up_to(ENVELOPE_BYTES_MAX),
        { about: About::Account, kept: until("the branch that officers chose is complete") };
    /// The rows as they were before each statement of a chat.
    pub(crate) CHAT_UNDO: Table<(ChatId, u64), MembershipDelta> =
        Table::new(0x6c, "chat-undo").up_to(64 << 10),
        { about: About::Account,
          kept: for_ever("officers can discard old statements, and old epochs need their timer") };
    /// The statement that officers chose for a number.
    pub(crate) KEPT: Table<(ChatId, u64), StatementHash> = Table::new(0x6d, "kept-statement"),
        { about: About::Chat, kept: for_ever("a peer could bring a discarded statement back") };
    /// The chats that lack a statement which officers chose.
    pub(crate) SETTLING: Table<ChatId, Nothing> = Table::new(0x6e, "settling-chat"),
        { about: About::Chat, kept: until("the branch that officers chose is complete") };

    // Officers

    /// The officers and their settings.
    pub ROSTER: Table<(), Roster> = Table::new(0x33, "roster").up_to(256 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The proposals. Some name a chat or an account.
    pub(crate) PROPOSAL: Table<ProposalId, ProposalState> =
        Table::new(0x34, "proposal").up_to(4 << 20),
        { about: About::Account, kept: for_ever("a proposal must not be submitted twice") };
    /// The undecided proposals by their expiry.
    pub(crate) PROPOSAL_OPEN: TimeIndex<ProposalId> = Table::new(0x37, "open-proposal"),
        { about: About::Custodian, kept: until("the proposal is decided or withdrawn") };
    /// The decided proposals by the time of the decision.
    pub(crate) DECIDED: TimeIndex<ProposalId> = Table::new(0x82, "decided-proposal"),
        { about: About::Custodian,
          kept: for_ever("a decision outdates the proposals that were signed before it") };
    /// The permissions that wait for cosignatures, by entry.
    pub(crate) WAITING: Table<u64, WaitingRow> =
        Table::new(0x48, "waiting-permission").up_to(64 << 10),
        { about: About::Account, kept: until("its entry is cosigned, or it is cancelled") };
    /// The disclosure orders.
    pub(crate) ORDER: Table<OrderId, OrderState> = Table::new(0x35, "order").up_to(4 << 20),
        { about: About::Account, kept: for_ever("an order must not be submitted twice") };
    /// The chats that an order's accounts were in.
    pub(crate) ORDER_CHAT: Table<(OrderId, ChatId), Nothing> = Table::new(0x3b, "order-chat"),
        { about: About::Chat, kept: for_ever("it is part of its order") };
    /// The entry of each approval of an order.
    pub(crate) APPROVED_AT: Table<(OrderId, OfficerId), u64> = Table::new(0x49, "order-approval"),
        { about: About::Custodian, kept: for_ever("it is part of its order") };
    /// The hash of a peer's new officers, whom this custodian endorsed.
    pub(crate) ENDORSED: Table<CustodianId, [u8; 32]> = Table::new(0x4b, "endorsed-officers"),
        { about: About::Custodian, kept: until("the next one replaces it") };

    // Approved parties

    /// The revision of the charter that is in effect.
    pub(crate) CHARTER: Table<(), CharterRow> = Table::new(0xd3, "charter").up_to(256 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The homes, authorities and losses that officers withdrew.
    pub(crate) WITHDRAWALS: Table<(), Withdrawals> = Table::new(0xd4, "withdrawals").up_to(4 << 20),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The entry in which the officers decided to leave the deployment.
    pub(crate) LEFT: Table<(), u64> = Table::new(0xde, "left"),
        { about: About::Custodian, kept: for_ever("a custodian that has left takes no share again") };
    /// The witnesses that each peer's officers have declared lost.
    pub(crate) PEER_LOSSES: Table<CustodianId, LossReport> =
        Table::new(0xd5, "peer-losses").up_to(64 << 10),
        { about: About::Custodian, kept: until("the peer reports none, or is removed") };
    /// The approved homes.
    pub(crate) HOME: Table<HomeId, HomeRow> = Table::new(0x3e, "home"),
        { about: About::Home, kept: until("officers withdraw the home") };
    /// The legal entity that runs each approved home.
    pub(crate) HOME_ENTITY: Table<HomeId, String> = Table::new(0x26, "home-entity").up_to(4 << 10),
        { about: About::Home, kept: until("officers withdraw the home") };
    /// The tip of each home's register of metadata disclosures.
    pub(crate) REGISTER: Table<HomeId, RegisterSeen> = Table::new(0x5a, "metadata-register"),
        { about: About::Home, kept: until("the next one replaces it") };
    /// The newest takeovers of each home.
    pub(crate) TAKEOVER: Table<HomeId, Takeovers> = Table::new(0x98, "takeover").up_to(64 << 10),
        { about: About::Home, kept: for_ever("a replaced cluster must never be served again") };
    /// When the latest takeover of each home arrived.
    pub(crate) TAKEOVER_TIME: Table<HomeId, WallMs> = Table::new(0x99, "takeover-time"),
        { about: About::Home, kept: until("the next one replaces it") };
    /// The approved identity authorities.
    pub(crate) AUTHORITY: Table<AuthorityId, AuthorityRecord> =
        Table::new(0x21, "authority").up_to(64 << 10),
        { about: About::Custodian, kept: until("officers withdraw the authority") };
    /// The admitted auditors.
    pub(crate) AUDITOR: Table<AuditorId, Auditor> = Table::new(0x3d, "auditor").up_to(64 << 10),
        { about: About::Custodian, kept: until("officers dismiss the auditor") };
    /// The approved peers.
    pub(crate) CUSTODIANS: Table<(), CustodiansRow> =
        Table::new(0x3f, "custodians").up_to(64 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };

    // Nodes and their keys

    /// The nodes that vote.
    pub(crate) VOTERS: Table<(), BTreeSet<NodeId>> = Table::new(0x1b, "voters").up_to(4 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The latest start of each node.
    pub(crate) STARTED: Table<NodeId, StartedRow> = Table::new(0x44, "node-start").up_to(4 << 10),
        { about: About::Custodian, kept: until("the node no longer votes") };
    /// The versions of the sealing, wrapping and signing keys.
    pub(crate) VERSION: Table<(KeyKind, u32), VersionRow> =
        Table::new(0x17, "key-version").up_to(64 << 10),
        { about: About::Custodian,
          kept: for_ever("the number of a dropped version must not be used again") };
    /// The version that new shares use.
    pub(crate) CURRENT: Table<KeyKind, u32> = Table::new(0x19, "current-version"),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The period of the log and witness keys. It has no row until the first one ends.
    pub KEY_PERIOD: Table<(), KeyPeriodRow> = Table::new(0x45, "key-period"),
        { about: About::Custodian, kept: until("the next one replaces it") };
    /// The fingerprint of a new node's transfer key, and the end of the approval.
    pub(crate) APPROVED_NODE: Table<NodeId, (KeyHash, WallMs)> = Table::new(0xd1, "approved-node"),
        { about: About::Custodian, kept: until("the node attests a key") };
    /// The approved fingerprints for each name of a key slot.
    pub(crate) APPROVED_SLOT: Table<CustodianId, BTreeSet<KeyHash>> =
        Table::new(0xd2, "approved-slot").up_to(64 << 10),
        { about: About::Custodian, kept: until("the next one replaces it") };
}
