//! Limits and timeouts of a home.

use quorate_core::crypto::message::record_keys::PART_KEYS_MAX;

/// Records that one epoch's key may encrypt, including edits.
pub const EPOCH_RECORDS_MAX: u32 = 4096;
/// How long an epoch accepts writes.
pub const EPOCH_AGE_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
/// A home takes a key for old this much earlier than custodians do, so that they do not refuse it.
pub const RECENT_SLACK_MS: u64 = 3600 * 1000;
/// How long an idempotency key is remembered, in entry time.
pub const IDEMPOTENCY_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
/// How long rows about past events stay. A day is left to the 12 months, for a late sweep.
pub const METADATA_MS_MAX: u64 = 364 * 24 * 3600 * 1000;
/// How long admins of a group or channel can read a text that its author removed.
pub const ADMIN_LIST_MS: u64 = 48 * 3600 * 1000;
/// Records in one `WriteMessages`.
pub const WRITE_RECORDS_MAX: usize = 1024;
/// An encrypted record: 1 MiB of content, plus nonce, tag and envelope.
pub const SEALED_BYTES_MAX: usize = (1 << 20) + 4096;
/// A record with more ciphertext has a second row, which describes it without that.
pub const SMALL_RECORD_BYTES_MAX: usize = 2 << 10;
/// Large records in one page. A longer page ends early, with a cursor.
pub const PAGE_BYTES_MAX: usize = SEALED_BYTES_MAX;
/// Ciphertext that one command copies to the admin list, or drops after a timer or `clear`.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;
/// 64 characters and an internal prefix.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 64 * 4 + 16;
pub const OPERATOR_NAME_BYTES_MAX: usize = 64;
/// Statements read at once. A read always returns at least one.
pub const STATEMENTS_BYTES_MAX: usize = 1 << 20;
/// Items in one batched command, such as `EpochAcks` or `Journal`.
pub const BATCH_ITEMS_MAX: usize = 1024;
/// Service credentials of one home, including revoked ones.
pub const SERVICES_MAX: usize = 1024;
/// How long statements of lower ranks are refused after a removal lost the race for a number.
pub const PRECEDENCE_MS: u64 = 10_000;
/// How long deletions in an epoch are collected before its key is replaced.
pub const COLLECTION_MS_MIN: u64 = 30_000;
/// The collection window doubles up to this while deletions go on.
pub const COLLECTION_MS_MAX: u64 = 600_000;
/// How often in a row an epoch's key is replaced at once. Each replacement pauses its writers.
pub const REKEY_BURST_MAX: u64 = 8;
/// The interval between further replacements that skip the collection window.
pub const REKEY_INTERVAL_MS: u64 = 5_000;
/// How long the replacement of a key waits for the write margin, and again for all voters.
pub const REKEY_WAIT_MS_MAX: u64 = 24 * 3600 * 1000;
/// Messages that one statement removes one by one.
pub const DELETED_AT_ONCE_MAX: usize = 4096;
/// Annotations that go at once with the messages of one statement. Later commands drop the others.
pub const ANNOTATIONS_AT_ONCE_MAX: usize = 2048;
/// Epochs of former revisions that a deletion re-keys for one message, and as many stained ones.
pub const EXTRA_EPOCHS_MAX: usize = 64;
/// Parts of an epoch's list of record keys.
pub const LIST_PARTS_MAX: usize = EPOCH_RECORDS_MAX as usize / PART_KEYS_MAX;
pub const POLICY_BYTES_MAX: usize = 64 << 10;
/// How long the leader waits for the write margin before it opens an under-replicated epoch.
pub const MARGIN_WAIT_MS: u64 = 3_000;
/// How long the leader tries to open an epoch before it abandons it.
pub const OPENING_MS_MAX: u64 = 10_000;
/// First delay before a share is sent again. It doubles with each attempt.
pub const RESEND_MS_MIN: u64 = 250;
/// How long the leader uses one seal session.
pub const SESSION_MS_MAX: u64 = 600_000;
/// How long a custodian's feed may be silent before the custodian counts as unusable.
pub const FEED_GRACE_MS: u64 = 30_000;
/// Upper bound for the configured lease time.
pub const LEASE_MS_MAX: u64 = 600_000;
