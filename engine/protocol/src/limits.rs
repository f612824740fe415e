//! Limits that the writer and the reader of a message between clusters share.

/// Most keys in one request. This keeps a `Release` log entry below 60 KiB.
pub const KEYS_PER_REQUEST_MAX: usize = 256;
/// Most keys in one store or move. Their log entries also have the terms of each key.
pub const SHARES_PER_REQUEST_MAX: usize = 128;
/// Most statements of a chain in one reply. Their bytes usually end it earlier.
pub const STATEMENTS_PER_REPLY_MAX: usize = 4_096;
/// The feed of freezes must fit into one peer message. Beyond this, freeze everything.
pub const FREEZES_MAX: usize = 65_536;
/// Legal holds that a custodian lists, in its status and in a feed.
pub const HOLDS_MAX: usize = 4_096;
pub const CHANGES_PER_FEED_MAX: usize = 4_096;
/// Most approved homes of a custodian, and most approved authorities.
pub const APPROVED_MAX: usize = 64;
/// Most voters of a custodian. It can have as many learners.
pub const VOTERS_MAX: usize = 64;
/// Limit for a checkpoint with all its cosignatures.
pub const COSIGNED_BYTES_MAX: usize = 32 << 10;
/// Enough for a DNS name and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;
/// The log entries that are read for one page of an account's releases.
pub const RELEASES_PER_PAGE: usize = 64;
pub const PROGRAM_VERSION_BYTES_MAX: usize = 64;
/// Most policies into which one key is dealt by moves that have not finished.
pub const UNFINISHED_MOVES_MAX: usize = 64;
