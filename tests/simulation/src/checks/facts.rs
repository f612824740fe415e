//! The observations that invariants check.
//!
//! Facts come from replicated rows and sent messages, never from reports of the code under test.

use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeviceId, EpochNo, KeyId, MessageId, OfficerId, OrderId,
    PolicyId, RequestId, Revision, WallMs,
};
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeSet;

/// The subject of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Device(AccountId, DeviceId),
    Member(ChatId, AccountId),
}

/// An independent reading of a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedGrant {
    pub hash: [u8; 32],
    pub account: AccountId,
    pub device: DeviceId,
    /// That device signed it, for this home in this deployment.
    pub signed: bool,
    pub from_ms: WallMs,
    pub until_ms: WallMs,
    /// The granted epochs of the key's chat, if the grant names that chat.
    pub range: Option<(EpochNo, Option<EpochNo>)>,
    pub ceiling: u32,
}

/// An independent reading of a deletion statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedMandate {
    pub hash: [u8; 32],
    pub account: AccountId,
    pub device: DeviceId,
    /// That device signed it, for this home in this deployment.
    pub signed: bool,
    pub at_ms: WallMs,
    pub chat: ChatId,
    pub epochs: BTreeSet<EpochNo>,
    /// It names others' messages.
    pub of_anyone: bool,
}

/// An officer's statement about an order, as found in a custodian's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderEvent {
    Asked {
        by: OfficerId,
        chats: BTreeSet<ChatId>,
        from_ms: WallMs,
        to_ms: WallMs,
        expires_ms: WallMs,
    },
    For(OfficerId),
    Against(OfficerId),
    TakenBack(OfficerId),
}

/// One thing that happened. `cluster` numbers home shards first, then custodians.
#[derive(Clone, Debug)]
pub enum Fact {
    /// A replica applied entry `index` and its whole state has this digest now.
    Applied {
        cluster: usize,
        replica: usize,
        index: usize,
        digest: [u8; 32],
    },
    /// Applying a proposal grew the log from `before` to `after` entries.
    LogGrew {
        custodian: CustodianId,
        commands: u64,
        before: u64,
        after: u64,
    },
    /// The root a custodian states, and the one computed from its entries.
    Root {
        custodian: CustodianId,
        stated: [u8; 32],
        naive: [u8; 32],
    },
    /// The home committed a key split, with each leaf's commitment.
    Dealt {
        key: KeyRef,
        leaves: Vec<(CustodianId, [u8; 32])>,
    },
    /// An epoch opened, with these acknowledgements and this fault tolerance.
    Opened {
        key: KeyRef,
        acked: BTreeSet<CustodianId>,
        margin: Option<usize>,
        wanted: usize,
        required: bool,
        under_replicated: bool,
    },
    /// The home abandoned a key split.
    Abandoned {
        key_id: KeyId,
    },
    /// A share left the home for a custodian.
    Sent {
        key: KeyRef,
    },
    /// A custodian stored a share.
    Held {
        custodian: CustodianId,
        key: KeyRef,
        commitment: [u8; 32],
        epoch: EpochNo,
        stored_ms: WallMs,
    },
    /// Log entry `entry` created a tombstone.
    Tombstone {
        custodian: CustodianId,
        key_id: KeyId,
        entry: u64,
    },
    TombstoneGone {
        custodian: CustodianId,
        key_id: KeyId,
    },
    /// The release at `entry` sent a share. `recorded` tells whether that entry was committed.
    Left {
        custodian: CustodianId,
        key: KeyRef,
        entry: u64,
        recorded: bool,
    },
    /// The share that just left did so under this grant.
    Granted {
        custodian: CustodianId,
        key: KeyRef,
        epoch: EpochNo,
        entry: u64,
        time_ms: WallMs,
        request: RequestId,
        shown: Option<ObservedGrant>,
    },
    /// The share that just left did so under this order.
    Disclosed {
        custodian: CustodianId,
        key: KeyRef,
        epoch: EpochNo,
        entry: u64,
        time_ms: WallMs,
        order: OrderId,
    },
    /// The share that just left did so under this deletion statement, sealed to this lease key.
    Rewritten {
        custodian: CustodianId,
        key: KeyRef,
        epoch: EpochNo,
        entry: u64,
        time_ms: WallMs,
        lease_key: [u8; 32],
        mandated: Option<ObservedMandate>,
    },
    /// A custodian's first officers were installed.
    Officers {
        custodian: CustodianId,
        officers: BTreeSet<OfficerId>,
    },
    /// A log entry has a validly signed statement about an order. It may lack authority.
    Ordered {
        custodian: CustodianId,
        entry: u64,
        time_ms: WallMs,
        order: OrderId,
        said: OrderEvent,
    },
    /// A logged statement set a device's expiry or a member's first epoch; `None` revokes.
    Stands {
        custodian: CustodianId,
        entry: u64,
        subject: Subject,
        value: Option<u64>,
    },
    /// A rollback truncated a custodian's log to `entries`.
    Cut {
        custodian: CustodianId,
        entries: u64,
    },
    /// A revocation or removal was reported as done. `would` lists the minimal authorised sets.
    Barred {
        chat: Option<ChatId>,
        account: AccountId,
        device: Option<DeviceId>,
        would: Vec<BTreeSet<CustodianId>>,
    },
    /// A statement that adds an account to a chat was signed.
    Welcomed {
        chat: ChatId,
        account: AccountId,
    },
    /// A shred or freeze was confirmed for a key, a chat, or everything if both are `None`.
    Confirmed {
        custodian: CustodianId,
        chat: Option<ChatId>,
        key_id: Option<KeyId>,
        entry: u64,
    },
    /// The custodian is dishonest for the whole run.
    Liar {
        custodian: CustodianId,
    },
    /// All nodes of a custodian were restored from old disks.
    RolledBack {
        custodian: CustodianId,
    },
    /// A client intends to write this content under this idempotency key.
    Meant {
        chat: ChatId,
        idempotency: String,
        content: Vec<u8>,
    },
    /// The home remembers this result for the idempotency key.
    Remembered {
        chat: ChatId,
        idempotency: String,
        id: MessageId,
        revision: Revision,
    },
    /// A record's row was written.
    Record {
        chat: ChatId,
        id: MessageId,
        revision: Revision,
    },
    /// A record's row was removed.
    RecordGone {
        chat: ChatId,
        id: MessageId,
    },
    /// A client was told that its write is done.
    Acknowledged {
        chat: ChatId,
        idempotency: String,
        id: MessageId,
        revision: Revision,
    },
    /// A reader received this content.
    Read {
        chat: ChatId,
        key_id: KeyId,
        id: MessageId,
        revision: Revision,
        content: Vec<u8>,
    },
    /// A lease was used. `usable`: the recently heard, unfrozen custodians satisfy the policy.
    Leased {
        key_id: KeyId,
        age_ms: u64,
        usable: bool,
    },
    /// A collection ended. `lied` lists the custodians whose wrong share arrived in time.
    Collected {
        blamed: BTreeSet<CustodianId>,
        lied: BTreeSet<CustodianId>,
    },
    /// Secret bytes were found where only sealed ones may be.
    Secret {
        cluster: usize,
        what: String,
    },
    /// Work is still pending at the end of the run.
    Unfinished {
        what: String,
    },
    /// A scheduler action, for failure reports only.
    Did {
        what: String,
        policy: Option<PolicyId>,
    },
}
