//! Requests from a home to a custodian on the peer plane, and their replies.
//!
//! `docs/peer-protocol.md` specifies them. [`codec`] encodes these types and limits their size.
//! The custodian validates a request before it proposes anything. The `home` of a request must
//! match the certificate of the connection.

use crate::PROTOCOL_VERSION;
use crate::backup::{
    DELETIONS_PER_PAGE, DeletionCursor, HandedStatement, HeldChats, Inventory, InventoryRequest,
};
use crate::code::StatementCode;
use crate::erasure::{self, CONFIRMATIONS_MAX, EraseOutcome, EraseRequest};
use crate::limits::{
    ADDRESS_BYTES_MAX, APPROVED_MAX, CHANGES_PER_FEED_MAX, COSIGNED_BYTES_MAX, FREEZES_MAX,
    HOLDS_MAX, STATEMENTS_PER_REPLY_MAX, VOTERS_MAX,
};
pub use crate::limits::{KEYS_PER_REQUEST_MAX, SHARES_PER_REQUEST_MAX};
use crate::order_chats::{ORDER_CHATS_MAX, SealedChats};
use crate::program::StartedRow;
use crate::releases::KeyReleases;
use crate::reshare::{
    Batch, Check, Dealt, Delivery, GENERATIONS_MAX, Generation, Holdings, MoveRefusal,
    RetireRequest, Retirement, SealedParts, Signed, StoredBatch,
};
use crate::signature::signed;
use crate::takeover::{ClusterToken, SignedTakeover, Takeovers};
pub use crate::tip::{SignedTip, Vouched, Voucher};
pub use quorate_authz::chain::ChainId;
use quorate_authz::deletion::MandateRefusal;
use quorate_authz::envelope::{BeyondLevel, Envelope};
use quorate_authz::grant::{GRANT_BYTES_MAX, GrantRefusal};
use quorate_authz::identity::{ACCOUNT_STATEMENTS_MAX, AccountState, IdentityRefusal};
use quorate_authz::orders::SCOPE_MAX;
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::crypto::labels;
use quorate_core::crypto::seal::{ENCAPSULATED_LEN, RecipientPublic, SEALED_LEN, StoreBinding};
use quorate_core::crypto::sign::SIGNATURE_LEN;
use quorate_core::policy::{POLICY_BYTES_MAX, POLICY_CUSTODIANS_MAX};
use quorate_core::refusal::by_code;
use quorate_core::sharing::reshare::Origin;
use quorate_core::types::bound::{AtMost, Both, ByteString, FreeText};
use quorate_core::types::codec::{self, CodecError, DECODE_BYTES_MAX};
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, DeviceId, HomeId, KeyEpoch, KeyId, KeyTerms,
    Mono, NodeId, OrderId, PolicyId, PublicKey, RequestId, SessionId, WallMs,
};
use quorate_log::publish::PathHashes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// Most accounts in one message about closings.
pub const ACCOUNTS_PER_PAGE: usize = 256;
/// Most chats in one lookup.
pub const CHATS_PER_LOOKUP_MAX: usize = 64;

crate::requests! {
    /// A request from a home node to a custodian's leader.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum CustodianRequest, typed in to_custodian, handled as CustodianCall;
    wrapped in
    /// Another request, from a cluster that has a token. It is encoded, so that it cannot nest.
    WithToken {
        token: ClusterToken,
        #[serde(with = "ByteString::<DECODE_BYTES_MAX>")]
        request: Vec<u8>,
    } = 1;
    /// A custodian's reply to a home.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum CustodianReply {
        /// This node is not the leader. Ask `leader`, if it is known.
        NotLeader {
            leader: Option<NodeId>,
            /// The leader's address, for homes whose descriptor does not list that node yet.
            #[serde(with = "AtMost::<ADDRESS_BYTES_MAX>")]
            address: Option<String>,
        } = 1,
        /// Nothing was done; asking again later may help.
        Busy { #[serde(with = "FreeText")] reason: String, retry_ms: u64 } = 2,
        /// The outcome is unknown, for example because leadership was lost after the proposal.
        Unknown { #[serde(with = "FreeText")] reason: String } = 3,
        /// Nothing was done, because the request is invalid, or this version does not know it.
        Invalid { #[serde(with = "FreeText")] reason: String } = 4,
        /// Nothing was done, because the custodian serves another cluster of this home.
        Replaced(Box<Takeovers>) = 5,
    }

    SealingKey = 10 => SealingKey(SealingKeyStatement) = 10,
    /// Stores shares. The reply has one outcome per item, in order.
    Store(request: StoreRequest) = 11
        => Store(#[serde(with = "AtMost::<SHARES_PER_REQUEST_MAX>")] Vec<StoreOutcome>) = 11,
    Release(request: ReleaseRequest) = 12
    | OrderRelease(request: OrderReleaseRequest) = 13
    | MandateRelease(request: MandateReleaseRequest) = 14 => Release(ReleaseReply) = 12,
    /// Tombstones the keys of epochs that never opened. One outcome per key, in order.
    Abandon(request: AbandonRequest) = 15
        => Abandon(#[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")] Vec<AbandonOutcome>) = 15,
    /// Polls for freezes, which end leases, and for changes of accounts and chats.
    Feed {
        /// The feed position that the home knows. Without news, the reply is delayed by up to
        /// [`FEED_HOLD_MS`]. Position 0 is answered at once.
        since: u64,
    } = 16 => Feed(Feed) = 16,
    ChatStatement(request: StatementRequest) = 17
    | AccountStatement(request: StatementRequest) = 18 => Statement(Result<SignedTip, StatementRefused>) = 17,
    /// Asks whether a statement follows the tip and would be accepted now. Nothing is written.
    ///
    /// A revocation, a veto or a new genesis gets its consent without a voucher: no later
    /// statement would outdate that voucher.
    Vouch(request: VouchRequest) = 19 => Vouch(Result<Option<Voucher>, StatementRefused>) = 19,
    Lookup(request: LookupRequest) = 20 => Lookup(LookupReply) = 20,
    /// Asks for an account's statements. The reply is `None` if the account is unknown.
    AccountChain(request: ChainRequest) = 21 => AccountChain(Option<ChainReply>) = 21,
    /// The reply is `None` if this custodian releases nothing under the order.
    OrderAccounts(request: OrderAccountsRequest) = 22 => OrderAccounts(Option<OrderAccountsReply>) = 22,
    /// Asks which program each node reports to run.
    Programs = 23 => Programs(#[serde(with = "AtMost::<{ 2 * VOTERS_MAX }>")] Vec<(NodeId, StartedRow)>) = 23,
    /// Asks for proof that the entries named in receipts are in the log.
    ///
    /// The reply is `None` if no checkpoint is cosigned yet.
    Prove(request: ProveRequest) = 24 => Proven(Option<LogProof>) = 24,
    /// Records an entry of the home's register.
    ///
    /// The reply is the newest register entry that this custodian recorded, if any.
    Register(request: RegisterRequest) = 25 => Register(RegisterReply) = 25,
    /// Destroys shares after a deletion. One outcome per key, in order.
    Erase(request: EraseRequest) = 26
        => Erased(#[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")] Vec<EraseOutcome>) = 26,
    /// Asks for the closed accounts in order of closing, without the first `skip`.
    ClosedAccounts { skip: u64 } = 27
        => ClosedAccounts(#[serde(with = "AtMost::<ACCOUNTS_PER_PAGE>")] Vec<AccountId>) = 27,
    /// Asks for an account's releases to this home, from log entry `from` on.
    KeyReleases { account: AccountId, from: Option<u64> } = 28 => KeyReleases(KeyReleases) = 28,
    Reshare(step: Box<ReshareRequest>) = 29 => Reshare(Box<ReshareReply>) = 29,
    Inventory(request: InventoryRequest) = 30 => Inventory(Inventory) = 30,
    HeldChats { after: Option<ChatId> } = 31 => HeldChats(HeldChats) = 31,
    /// Hands over deletion statements, so that an audit can follow them and a restore can repeat them.
    ///
    /// The reply says for each whether it is durable. If not, it is invalid or its chains are behind.
    KeepDeletions(#[serde(with = "AtMost::<DELETIONS_PER_PAGE>")] statements: Vec<HandedStatement>) = 32
        => DeletionsKept(#[serde(with = "AtMost::<DELETIONS_PER_PAGE>")] Vec<bool>) = 32,
    /// Asks for the next page of a chat's kept deletion statements. An empty page is the end.
    KeptDeletions { chat: ChatId, after: DeletionCursor } = 33
        => KeptDeletions(#[serde(with = "AtMost::<DELETIONS_PER_PAGE>")] Vec<Envelope>) = 33,
    /// Submits a step of a takeover, or only asks. Custodians answer any cluster of the home.
    Takeover(step: Option<Box<SignedTakeover>>) = 34 => Takeovers(Box<Takeovers>) = 34,
    /// From level 4: asks which of a chat's deletions are kept, and neither pending nor cancelled.
    ConfirmDeletions(chat: ChatId, #[serde(with = "AtMost::<CONFIRMATIONS_MAX>")] deletions: Vec<DeletionCursor>) = 35
        => DeletionsConfirmed(#[serde(with = "AtMost::<CONFIRMATIONS_MAX>")] Vec<erasure::DeletionConfirmation>) = 35,
    /// From level 4: asks which keys of a chat the custodian holds, for the proof of its deletion.
    AttestChat { chat: ChatId } = 36 => ChatAttested(Box<erasure::ChatAttestation>) = 36,
}

impl CustodianRequest {
    /// Encodes the request as the cluster with this token sends it.
    pub fn encode(&self, token: Option<ClusterToken>) -> Vec<u8> {
        let request = codec::encode(PROTOCOL_VERSION, self);
        match token {
            Some(token) => codec::encode(PROTOCOL_VERSION, &Self::WithToken { token, request }),
            None => request,
        }
    }

    /// Separates the sender's token from the request.
    pub fn split_token(self) -> Result<(Option<ClusterToken>, Self), CodecError> {
        let Self::WithToken { token, request } = self else { return Ok((None, self)) };
        Ok((Some(token), codec::decode("request to a custodian", PROTOCOL_VERSION, &request)?))
    }
}

crate::requests! {
    /// A step in [moving shares](crate::reshare).
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ReshareRequest, typed in reshare_step, handled as ReshareCall;
    /// A custodian's reply to a step in moving shares.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ReshareReply {
        /// Nothing was done.
        Refused(MoveRefusal) = 1,
    }

    /// Asks whether the custodian would take part in a move between two canonical policies.
    Ready {
        #[serde(with = "ByteString::<POLICY_BYTES_MAX>")]
        from: Vec<u8>,
        #[serde(with = "ByteString::<POLICY_BYTES_MAX>")]
        to: Vec<u8>,
        /// The old custodians that the home would ask to deal.
        #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
        dealers: BTreeSet<CustodianId>,
    } = 10 => Ready(()) = 10,
    /// Asks which generations it holds of up to [`KEYS_PER_REQUEST_MAX`] keys.
    Holdings(#[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")] keys: Vec<KeyRef>) = 11
        => Holdings(Holdings) = 11,
    Deal(request: DealRequest) = 12 => Dealt(Dealt) = 12,
    Check(delivery: Delivery) = 13 => Checked(Signed<Check>) = 13,
    /// Needs the checks of all new custodians.
    Store(
        delivery: Delivery,
        #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
        checks: Vec<Signed<crate::reshare::Check>>,
    ) = 14 => Stored(StoredBatch) = 14,
    Retire(request: RetireRequest) = 15 => Retired(Signed<Retirement>) = 15,
    /// Asks a dealer for parts of the shares that the owner of this sealing key lacks.
    RepairParts(delivery: Delivery, absent: SealingKeyStatement) = 16 => RepairParts(SealedParts) = 16,
    /// Has each dealer's answer in the place of its parts, and the commitments of each key's shares.
    Repair(
        delivery: Delivery,
        #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX, AtMost<POLICY_CUSTODIANS_MAX>>")]
        commitments: Vec<Vec<[u8; 32]>>,
    ) = 17 => Repaired(()) = 17,
    /// Asks a new custodian to sign again what it has confirmed with a retired key.
    Reconfirm(batch: Batch, old: Signed<crate::reshare::Confirmation>) = 18
        => Reconfirmed(Signed<crate::reshare::Confirmation>) = 18,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DealRequest {
    pub batch: Batch,
    /// One for every custodian of the new policy, or in a repair for every dealer.
    #[serde(with = "AtMost::<POLICY_CUSTODIANS_MAX>")]
    pub sealing_keys: Vec<SealingKeyStatement>,
    /// For each key, the commitments of all shares if generation 0 is dealt, or else nothing.
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX, AtMost<POLICY_CUSTODIANS_MAX>>")]
    pub commitments: Vec<Vec<[u8; 32]>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProveRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub entries: Vec<u64>,
}

/// The newest cosigned checkpoint, with inclusion proofs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogProof {
    /// The checkpoint with its signatures.
    #[serde(with = "AtMost::<COSIGNED_BYTES_MAX>")]
    pub note: String,
    /// Proves the requested entries that the checkpoint covers.
    pub hashes: PathHashes,
}

/// A custodian's current sealing key, signed with the log key from its descriptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealingKeyStatement {
    pub custodian: CustodianId,
    pub version: u32,
    /// Homes seal shares to this key.
    pub public: RecipientPublic,
    /// At most 7 days after the statement was signed.
    pub expires_ms: WallMs,
    /// Ed25519 over [`SealingKeyStatement::signed_bytes`], 64 bytes.
    #[serde(with = "ByteString::<SIGNATURE_LEN>")]
    pub signature: Vec<u8>,
}

/// Shares for one custodian, all sealed in one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    pub session: SealSession,
    #[serde(with = "AtMost::<SHARES_PER_REQUEST_MAX>")]
    pub items: Vec<SealedItem>,
}

/// One HPKE encapsulation to a version of a custodian's sealing key.
///
/// The home replicates it, so that a later leader can deliver the shares that it seals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealSession {
    pub id: SessionId,
    pub custodian: CustodianId,
    pub version: u32,
    /// Expiry of the key version. Shares that are undelivered by then are lost.
    pub expires_ms: WallMs,
    /// The encapsulation, 1,120 bytes.
    #[serde(with = "ByteString::<ENCAPSULATED_LEN>")]
    pub encapsulated: Vec<u8>,
}

/// One sealed share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedItem {
    /// The chat, bound into the seal.
    pub chat: ChatId,
    /// Stored with the share and never changed.
    pub epoch: KeyEpoch,
    pub terms: KeyTerms,
    pub key_id: KeyId,
    pub policy: PolicyId,
    /// Commitment to this leaf's share.
    #[serde(with = "serde_bytes")]
    pub commitment: [u8; 32],
    /// Keeps a share that a home invents later out of a move of this key.
    pub origin: Origin,
    #[serde(with = "ByteString::<SEALED_LEN>")]
    pub sealed: Vec<u8>,
    /// When the custodian deletes the share. Fixed at the key split; `None` keeps it until a shred.
    pub expires_ms: Option<WallMs>,
    /// A member's edit or deletion, for which the expiry may differ from the chat's timer.
    pub exemption: Option<Envelope>,
}

impl SealedItem {
    /// Returns the fields that the seal binds only on the way to the custodian.
    pub fn store_binding(&self) -> StoreBinding {
        StoreBinding { epoch: self.epoch, terms: self.terms, expires_ms: self.expires_ms }
    }
}

quorate_core::numbered! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum StoreOutcome {
        /// A majority of the custodian's nodes stored it durably.
        Stored = 1,
        /// It was stored earlier with the same commitment.
        AlreadyStored = 2,
        /// A different share is stored under this key id. Shares are never overwritten.
        Conflict = 3,
        /// The key id is refused for ever: it was destroyed, or is older than an erased key of its epoch.
        Tombstoned = 4,
        /// The share cannot be decrypted, or does not match its commitment.
        BadShare = 5,
        /// The officers never approved the policy, or the home has moved its keys away from it.
        PolicyNotApproved = 6,
        /// The sealing key version is expired or destroyed. The home must split a new key.
        SealingKeyGone = 7,
        /// This custodian's officers did not approve the home, or not with this CA.
        HomeNotApproved = 8,
        /// The expiry does not fit the chat's timer. Not final: this custodian may lack a statement.
        TimerMismatch = 9,
        /// The key is dated over a day ahead. Not final: a clock may be wrong.
        TermsMismatch = 10,
        /// An answer that this version does not know. Not final.
        Unrecognised = 0,
    }
    unknown => Self::Unrecognised;
}

impl StoreOutcome {
    /// Whether the custodian would give the same answer again, so that the home stops sending.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::TimerMismatch | Self::TermsMismatch | Self::Unrecognised)
    }
}

/// The purpose of a release, as recorded in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    Read,
    /// A user writes and the home has no lease.
    Write,
    /// A drill or test deployment.
    Drill,
    /// A user searches.
    Search,
    /// The node of a restore drill reads. Only custodians set this, from the node's certificate.
    RestoreDrill,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// Bound to the keys, grant and lease key. A repeated request gets a new log entry.
    pub request: RequestId,
    pub home: HomeId,
    pub node: NodeId,
    pub deployment: DeploymentId,
    pub lease_key: RecipientPublic,
    pub reason: Reason,
    /// The grant that allows it, in compact form.
    #[serde(with = "AtMost::<GRANT_BYTES_MAX>")]
    pub grant: String,
    /// Signs `lease_key` for this custodian, with the grant's secret.
    #[serde(with = "ByteString::<SIGNATURE_LEN>")]
    pub lease_signature: Vec<u8>,
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub keys: Vec<KeyRef>,
}

/// A request to release shares under a disclosure order that this custodian's officers approved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderReleaseRequest {
    /// Bound to the keys, order and lease key. A repeated request gets a new log entry.
    pub request: RequestId,
    pub home: HomeId,
    pub node: NodeId,
    pub deployment: DeploymentId,
    pub lease_key: RecipientPublic,
    /// The sealed shares are bound to this id.
    pub order: OrderId,
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub keys: Vec<KeyRef>,
}

/// Asks what a home has to deliver under an order. Releases do not depend on the reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderAccountsRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    pub order: OrderId,
}

/// The answer to an [`OrderAccountsRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderAccountsReply {
    /// This home's chats that the order names, or that its accounts had when it was submitted.
    #[serde(with = "AtMost::<{ SCOPE_MAX + ORDER_CHATS_MAX }>")]
    pub chats: BTreeSet<ChatId>,
    /// The accounts' devices, including revoked ones. Empty if they have no chat at this home.
    #[serde(with = "AtMost::<{ SCOPE_MAX * ACCOUNT_STATEMENTS_MAX }>")]
    pub devices: BTreeSet<DeviceId>,
    /// The chats of all homes, for the order's recipient.
    pub list: SealedChats,
}

/// A request to release shares, so that the messages that survive a deletion can be re-encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MandateReleaseRequest {
    /// Bound to the keys, statement and lease key. A repeated request gets a new log entry, but no
    /// share twice. To get a share again, use another lease key.
    pub request: RequestId,
    pub home: HomeId,
    pub node: NodeId,
    pub deployment: DeploymentId,
    pub lease_key: RecipientPublic,
    /// The deletion statement. The sealed shares are bound to the hash of its payload.
    pub statement: Envelope,
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub keys: Vec<KeyRef>,
}

/// Identifies one data key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyRef {
    pub chat: ChatId,
    pub key_id: KeyId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseReply {
    pub receipt: Receipt,
    /// Encapsulation to the lease key; empty when nothing was released.
    #[serde(with = "ByteString::<ENCAPSULATED_LEN>")]
    pub encapsulated: Vec<u8>,
    /// One result per requested key, in order.
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub shares: Vec<ShareResult>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareResult {
    /// Sealed to the lease key.
    Share {
        #[serde(with = "ByteString::<SEALED_LEN>")]
        sealed: Vec<u8>,
    },
    /// The refusal is recorded in the log.
    Refused(Refusal),
    /// Replaces `Share` once a key has moved: every generation held, sealed under its own policy.
    Generations(
        #[serde(with = "AtMost::<GENERATIONS_MAX, Both<(), ByteString<SEALED_LEN>>>")]
        Vec<(Generation, Vec<u8>)>,
    ),
}

impl ShareResult {
    /// Returns the sealed share of one generation.
    pub fn sealed(&self, generation: Generation) -> Result<&[u8], Refusal> {
        let found = match self {
            Self::Refused(why) => return Err(*why),
            Self::Share { sealed } => (generation == 0).then_some(sealed),
            Self::Generations(all) => all.iter().find(|(g, _)| *g == generation).map(|(_, s)| s),
        };
        found.map(Vec::as_slice).ok_or(Refusal::NotHeld)
    }
}

quorate_core::numbered! {
    #[derive(
        Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
    )]
    #[serde(rename_all = "snake_case")]
    pub enum Refusal {
        #[error("holds no share of this key")]
        NotHeld = 1,
        /// Shredded or abandoned, for ever.
        #[error("the share was destroyed")]
        Tombstoned = 2,
        #[error("frozen by its officers")]
        Frozen = 3,
        #[error("the key belongs to another chat")]
        WrongChat = 4,
        #[error("the request id was used for another request")]
        RequestMismatch = 5,
        /// Another home split the key, or the order does not cover it yet.
        #[error("another home's key, or outside the order")]
        NotAuthorised = 6,
        #[error("grant refused: {0}")]
        Grant(#[serde(with = "by_code")] GrantRefusal) = 7,
        #[error("the account's budget is exhausted; retry in {retry_ms} ms")]
        AccountBudget { retry_ms: u64 } = 8,
        #[error("the home node's budget is exhausted; retry in {retry_ms} ms")]
        HomeNodeBudget { retry_ms: u64 } = 9,
        #[error("the custodian's budget is exhausted; retry in {retry_ms} ms")]
        OverallBudget { retry_ms: u64 } = 10,
        /// This node cannot unwrap the share. The custodian must repair it.
        #[error("the stored share is damaged")]
        Damaged = 11,
        /// The order is unknown, unapproved, cooling off, withdrawn, rejected or expired. The
        /// custodian's log has the exact reason.
        #[error("the order is not in force there")]
        Order = 12,
        #[error("mandate refused: {0}")]
        Mandate(#[serde(with = "by_code")] MandateRefusal) = 13,
        #[error("its officers have not approved this home with its present CA")]
        HomeNotApproved = 14,
        #[error("refuses for a reason that this version does not know")]
        Unrecognised = 0,
    }
    unknown => Self::Unrecognised;
}

/// A custodian's signed promise that a release is recorded in its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub custodian: CustodianId,
    /// Index of the entry in its log.
    pub entry: u64,
    /// RFC 6962 leaf hash of the entry.
    pub leaf: [u8; 32],
    pub time_ms: WallMs,
    pub request: RequestId,
    /// Ed25519 by the custodian's log key over [`Receipt::signed_bytes`], 64 bytes.
    #[serde(with = "ByteString::<SIGNATURE_LEN>")]
    pub signature: Vec<u8>,
}

/// A signed statement that the home forwards. Only its signatures are trusted, not the home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatementRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    pub statement: Envelope,
    #[serde(with = "AtMost::<APPROVED_MAX>")]
    pub vouchers: Vec<Voucher>,
}

/// Asks for a [`Voucher`]. Only a home that may submit the statement gets one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VouchRequest {
    pub chain: ChainId,
    pub request: StatementRequest,
    /// For [`SignedTip::challenge`].
    pub challenge: Option<quorate_core::types::Nonce>,
}

/// Asks for the statements of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    pub account: AccountId,
    /// The first statement's number.
    pub from: u64,
}

/// The answer to a [`ChainRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainReply {
    pub tip: SignedTip,
    pub state: Box<AccountState>,
    /// The homes that the custodian serves, at each of which the account may have data.
    #[serde(with = "AtMost::<APPROVED_MAX>")]
    pub homes: Vec<HomeId>,
    /// The statements starting at `from`, as many as fit into one message.
    #[serde(with = "AtMost::<STATEMENTS_PER_REPLY_MAX>")]
    pub statements: Vec<Envelope>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub struct StatementRefused {
    pub code: StatementCode,
    #[serde(with = "FreeText")]
    pub reason: String,
    /// The number of this custodian's tip, if the statement does not follow it.
    pub have: Option<u64>,
}

impl From<&IdentityRefusal> for StatementRefused {
    fn from(why: &IdentityRefusal) -> Self {
        Self { code: why.code().into(), reason: why.to_string(), have: None }
    }
}

impl From<BeyondLevel> for StatementRefused {
    fn from(why: BeyondLevel) -> Self {
        Self { code: StatementCode::Level, reason: why.to_string(), have: None }
    }
}

/// Asks whether a device is valid, and whether its account is a member of some chats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    pub account: AccountId,
    pub device: DeviceId,
    #[serde(with = "AtMost::<CHATS_PER_LOOKUP_MAX>")]
    pub chats: Vec<ChatId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupReply {
    /// The log position that this reply reflects.
    pub position: u64,
    pub device: DeviceStanding,
    /// One membership per requested chat, in order.
    #[serde(with = "AtMost::<CHATS_PER_LOOKUP_MAX>")]
    pub chats: Vec<MemberStanding>,
    /// When a live device expires.
    pub expires_ms: WallMs,
    /// The device's key, if it may veto. It may be expired or revoked.
    pub veto_key: Option<PublicKey>,
    /// For each requested chat, whether the device has a ripe announcement about it.
    #[serde(with = "AtMost::<CHATS_PER_LOOKUP_MAX>")]
    pub ripe: Vec<bool>,
}

/// The hashes of an entry in a home's register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterCheckpoint {
    /// Starts at 1.
    pub number: u64,
    /// The hash that the custodian recorded last, or zeros. It makes a repeated request harmless.
    pub previous: [u8; 32],
    pub hash: [u8; 32],
    /// If the entry is a disclosure of metadata: the hash of its summary, which a restore keeps.
    pub disclosure: Option<[u8; 32]>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    /// The next entry that the custodian needs, if the home knows which one that is.
    pub tip: Option<RegisterCheckpoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterReply {
    pub seen: Option<RegisterSeen>,
    /// Whether the custodian has ever been rolled back, and may lack entries that it confirmed.
    pub was_rolled_back: bool,
}

/// The newest entry of a home's register that a custodian recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RegisterSeen {
    pub number: u64,
    pub hash: [u8; 32],
    /// The entry of the custodian's log that records it.
    pub entry: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonRequest {
    pub home: HomeId,
    pub deployment: DeploymentId,
    #[serde(with = "AtMost::<KEYS_PER_REQUEST_MAX>")]
    pub keys: Vec<KeyRef>,
}

quorate_core::numbered! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum AbandonOutcome {
        /// Tombstoned now or before.
        Tombstoned = 1,
        /// The key was released, or stored over an hour ago. Only a shred can delete it.
        Refused = 2,
        /// An answer that this version does not know. Not final.
        Unrecognised = 0,
    }
    unknown => Self::Unrecognised;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FreezeScope {
    All,
    Chat(ChatId),
}

quorate_core::key_part! { enum FreezeScope { All = 0, Chat(chat) = 1 } }

/// A custodian's restrictions in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feed {
    /// The log position that this feed reflects. Homes discard releases older than a known freeze.
    pub position: u64,
    /// The active freezes, each with the log position at which it began. A rollback adds one.
    #[serde(with = "AtMost::<{ FREEZES_MAX + 1 }>")]
    pub freezes: Vec<(FreezeScope, u64)>,
    /// When the custodian last found that it was rolled back, or 0. After a change, it may hold
    /// shares again whose destruction it had attested.
    pub rolled_back_ms: WallMs,
    /// `None` if the request named no position.
    pub changes: Option<ChainChanges>,
    /// The number of closed accounts.
    pub closed_accounts: u64,
    pub holds: Holds,
}

/// The chats that a custodian has under a legal hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds {
    #[serde(with = "AtMost::<HOLDS_MAX>")]
    pub chats: Vec<ChatId>,
    /// Others may be held, too: the list is full, or the custodian has lost a part of its log.
    pub is_partial: bool,
}

/// The chains in which a device or member may have lost a right.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainChanges {
    /// The list is complete from this log entry on. It can be later than the requested one.
    pub from: u64,
    /// Each chain with the entry that changed it.
    #[serde(with = "AtMost::<CHANGES_PER_FEED_MAX>")]
    pub chains: Vec<(ChainId, u64)>,
}

/// Longest delay of a reply to `Feed`. It is short, so that a home notices a failure in seconds.
pub const FEED_HOLD_MS: u64 = 1_000;

impl Feed {
    /// Whether a home at position `since` needs a reply at once. Thaws can wait for the next reply.
    pub fn news_since(&self, since: u64) -> bool {
        since == 0 || since > self.position || self.freezes.iter().any(|(_, at)| *at >= since)
    }
}

impl SealingKeyStatement {
    pub fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Self { custodian, version, public, expires_ms, signature: _ } = self;
        signed(labels::SIGN_SEALING_KEY, &(deployment, custodian, version, public, expires_ms))
    }
}

impl Receipt {
    pub fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Self { custodian, entry, leaf, time_ms, request, signature: _ } = self;
        signed(labels::SIGN_RECEIPT, &(deployment, custodian, entry, leaf, time_ms, request))
    }
}

/// A measured round-trip time, used to choose the nearest custodians.
pub type LatencyMs = Mono;

#[cfg(test)]
mod tests {
    #[test]
    fn statements_are_signed_under_their_labels() {
        use crate::peer::{Receipt, SealingKeyStatement};
        use quorate_core::crypto::labels::{SIGN_RECEIPT, SIGN_SEALING_KEY};
        use quorate_core::types::{CustodianId, DeploymentId, RequestId};
        let custodian = CustodianId::new("ch").unwrap();
        let statement = SealingKeyStatement {
            custodian: custodian.clone(),
            version: 1,
            public: quorate_core::crypto::seal::RecipientPublic(vec![]),
            expires_ms: 0,
            signature: vec![],
        };
        let receipt = Receipt {
            custodian,
            entry: 0,
            leaf: [0; 32],
            time_ms: 0,
            request: RequestId([0; 16]),
            signature: vec![],
        };
        let deployment = DeploymentId([0; 16]);
        for (bytes, label) in [
            (statement.signed_bytes(&deployment), SIGN_SEALING_KEY),
            (receipt.signed_bytes(&deployment), SIGN_RECEIPT),
        ] {
            assert!(bytes.starts_with(label.as_bytes()) && bytes[label.len()] == 0);
        }
    }
}
