//! The operator plane's operations for status, freezes, cluster membership and large objects.
//!
//! Times in `_ms` are Unix milliseconds.

use super::Status;
use crate::peer::FreezeScope;
use crate::program::ProgramStatus;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// Longest reason, in characters.
pub const REASON_CHARS_MAX: usize = 500;
pub const OPERATOR_BODY_BYTES_MAX: usize = 256 << 10;

/// The state of one node. The fields from `freezes` to `closed` are empty at a home.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperatorStatus {
    pub deployment: String,
    /// `home` or `custodian`.
    pub role: String,
    pub cluster: String,
    pub node: u64,
    pub version: String,
    pub feature_level: u32,
    pub groups: Vec<GroupStatus>,
    pub freezes: Vec<FreezeStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<VersionsStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<OwnLogStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<WitnessStatus>,
    /// Describes which cosignatures this custodian waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cosignatures: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub programs: Vec<ProgramStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingStatus>,
    /// Each home's erasures and storage, and the other shared budgets that are partly used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub budgets: Vec<BudgetStatus>,
    /// The log entry at which this custodian closed, because it lost a part of its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<u64>,
    pub certificate_expires_ms: Option<u64>,
    /// The other credentials that this node knows to expire.
    #[serde(default)]
    pub credentials: Vec<CredentialStatus>,
    #[serde(default)]
    pub workers: Vec<WorkerStatus>,
    /// Why the service, or this node, does not work now. `/readyz` gives the same reasons.
    #[serde(default)]
    pub outages: Vec<String>,
    /// Other problems that need an operator.
    pub warnings: Vec<String>,
    /// Facts about the setup that need no action.
    #[serde(default)]
    pub notes: Vec<String>,
}

/// What is left of one budget. `docs/budgets.md` explains each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BudgetStatus {
    pub name: String,
    /// Whose budget it is, in words.
    pub spender: String,
    /// What the numbers count: `keys`, `bytes` or `entries`.
    pub unit: String,
    pub left: u64,
    pub capacity: u64,
    /// How much comes back in an hour, on average.
    pub per_hour: u64,
}

/// A certificate, key or admission that expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CredentialStatus {
    pub subject: String,
    pub expires_ms: u64,
    /// Whether it is time to renew it.
    pub is_due: bool,
}

/// One piece of a node's background work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WorkerStatus {
    /// Its kind, then its shard and custodian if it has them: `deliver-shares/shard-0/ch`.
    pub name: String,
    pub state: WorkerState,
    /// The time since it last did its work, or found that there was none.
    pub last_progress_age_ms: Option<u64>,
    /// The latest error, also if the worker has recovered since.
    pub last_error: Option<String>,
    pub last_error_age_ms: Option<u64>,
    /// Failures since the last progress.
    pub consecutive_failures: u32,
    /// The time since the first of them.
    pub failing_for_ms: Option<u64>,
}

/// What a worker is doing. It is `failing` from a failure until its next progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkerState {
    Idle,
    Busy,
    Failing,
}

/// A custodian's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OwnLogStatus {
    /// Number of entries.
    pub size: u64,
    /// RFC 6962 root hash, hex.
    pub root: String,
    /// Time of the newest entry.
    pub time_ms: u64,
    /// The latest signed audit.
    pub audited: Option<AuditStatus>,
    /// The first entry that is still stored. Only hashes remain of earlier ones.
    pub kept_from: u64,
}

/// An audit that its auditor has signed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditStatus {
    /// The auditor's name.
    pub by: String,
    /// How many entries were audited.
    pub size: u64,
    /// When the custodian received the signature.
    pub time_ms: u64,
}

/// How far one custodian has cosigned another's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WitnessStatus {
    pub witness: String,
    /// Size of the last checkpoint that it cosigned.
    pub size: Option<u64>,
    /// Time of that cosignature in Unix seconds, by the witness's clock.
    pub time_s: Option<u64>,
    /// Entries that it has not cosigned.
    pub lag_entries: u64,
    /// Age of the first of them, in seconds.
    pub lag_s: u64,
    /// Why it does not cosign. Only the leader knows this.
    pub why: Option<String>,
}

/// A permission that takes effect once enough peer custodians have cosigned its log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaitingStatus {
    pub entry: u64,
    /// The name of the officers' action, such as `thaw` or `approve_policy`.
    pub what: String,
    pub since_ms: u64,
    /// Number of cosignatures so far.
    pub have: usize,
    pub needed: usize,
    /// The custodians that have not cosigned.
    pub missing: Vec<String>,
}

/// A custodian's key versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionsStatus {
    /// The current version of the key that wraps stored shares.
    pub wrapping: Option<u32>,
    /// Wrapping versions whose keys this node has.
    pub wrapping_here: Vec<u32>,
    /// The current version of the key that homes seal shares to.
    pub sealing: Option<u32>,
    pub sealing_expires_ms: Option<u64>,
    /// Sealing versions whose keys this node has.
    pub sealing_here: Vec<u32>,
    pub shares: u64,
    /// Number of shares that are still wrapped under an older version.
    pub shares_left: u64,
    /// Voters that have not confirmed the current wrapping version. Older ones are kept until then.
    pub lacking: Vec<u64>,
}

/// One raft group as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupStatus {
    pub group: u32,
    pub leader: Option<u64>,
    pub term: u64,
    /// Last entry in this node's log.
    pub last: u64,
    /// Last entry this node has applied.
    pub applied: u64,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// Disk space of the group's state on this node.
    #[serde(default)]
    pub state_bytes: u64,
    /// The part of that which no row needs.
    #[serde(default)]
    pub unused_bytes: u64,
    /// Whether rows are still being rewritten in the formats of the node's feature level.
    #[serde(default)]
    pub is_migrating: bool,
    /// The rows that were rewritten since the feature level was last raised.
    #[serde(default)]
    pub migrated_rows: u64,
}

/// A freeze in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FreezeStatus {
    /// `all`, or a chat id.
    pub scope: String,
    /// The log position at which it began.
    pub position: u64,
    pub reason: String,
}

/// What to freeze, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FreezeRequest {
    /// `all`, or a chat id.
    #[serde(with = "scope_text")]
    #[schema(value_type = String)]
    pub scope: FreezeScope,
    /// 1 to 500 characters, recorded in the log.
    pub reason: String,
}

/// Spells a [`FreezeScope`] as `all` or as a chat id.
mod scope_text {
    use super::FreezeScope;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(scope: &FreezeScope, to: S) -> Result<S::Ok, S::Error> {
        match scope {
            FreezeScope::All => to.serialize_str("all"),
            FreezeScope::Chat(chat) => to.collect_str(chat),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<FreezeScope, D::Error> {
        match String::deserialize(from)?.as_str() {
            "all" => Ok(FreezeScope::All),
            chat => chat
                .parse()
                .map(FreezeScope::Chat)
                .map_err(|e| D::Error::custom(format!("scope (`all` or a chat id): {e}"))),
        }
    }
}

/// The outcome of an operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperatorReply {
    pub detail: String,
    /// The entry of the custodian's log that records the change.
    pub entry: Option<u64>,
    /// The raft index at which it was committed.
    pub index: Option<u64>,
    /// Describes what other custodians have not done yet. Absent once the change is confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<String>,
}

/// The node to add.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddNode {
    /// A node id never used before in this cluster.
    pub node: u64,
    /// `host:port` of its peer plane.
    pub address: String,
}

/// The node to remove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveNode {
    pub node: u64,
    /// Gives up the chunks of large objects that only this node may have, if it does not answer.
    #[serde(default)]
    pub skip_lost: bool,
}

/// An empty object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinalizeUpgrade {}

/// A raft group and its next leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeader {
    pub group: u32,
    /// The voter that should become leader.
    pub to: u64,
}

/// The nodes and raft groups of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterView {
    pub cluster: String,
    /// Determines which formats the cluster writes.
    pub feature_level: u32,
    pub members: Vec<ClusterMember>,
    /// Its raft groups, as the node that answers sees them.
    pub groups: Vec<GroupStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterMember {
    pub node: u64,
    /// `host:port` of its peer plane.
    pub address: String,
    /// Whether it votes in every group.
    pub voter: bool,
    /// The version that it runs. Absent if it does not answer.
    pub version: Option<String>,
    /// The highest feature level that this version supports.
    pub feature_level_max: Option<u32>,
    /// For a rolled-back node: how the rollback was detected. The node must be replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<String>,
}

/// Where a shard keeps the chunks of large objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PlacementPhase {
    #[default]
    Disks,
    ToBucket,
    Bucket,
    ToDisks,
    /// All chunks are on the disks, and the bucket's copies are being deleted.
    Emptying,
}

impl PlacementPhase {
    pub fn is_moving(self) -> bool {
        !matches!(self, Self::Disks | Self::Bucket)
    }
}

/// Where to move large objects.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveObjects {
    /// `s3://BUCKET/PREFIX`, or `null` for the nodes' disks.
    pub bucket: Option<String>,
    /// Whether to set the target. Otherwise the request continues a move to that target.
    pub start: bool,
    /// Whether to leave chunks behind that have no intact copy.
    pub skip_lost: bool,
}

/// Where one shard's large objects are. The numbers count chunks of the latest move.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PlacementView {
    pub phase: PlacementPhase,
    pub bucket: Option<String>,
    pub copied: u64,
    pub lost: u64,
    pub total: u64,
    /// Why nodes cannot use the bucket. Only `GET` checks that.
    pub problems: Vec<String>,
}

/// The content of an entity's file `accepted.bundle`. The node verifies its signatures.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(value_type = Object)]
pub struct TrustBundle(pub Box<RawValue>);

/// Whom one node trusts.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TrustView {
    pub node: u64,
    /// The newest descriptor of each company, including the node's own.
    pub descriptors: Vec<super::registry::SignedDescriptor>,
    /// The charter in the node's accepted bundle.
    pub charter: Option<super::officers::CharterView>,
}

request_bodies!(OPERATOR_BODY_BYTES_MAX => AddNode, RemoveNode, FinalizeUpgrade, TransferLeader);
request_bodies!(OPERATOR_BODY_BYTES_MAX => TrustBundle, FreezeRequest, MoveObjects);

operation! {
    /// Get the state of this node.
    GetNodeStatus "node_status" GET "/v1/status" {}
    tag: "cluster",
    reply: 200 OperatorStatus, "The node's state",
}

operation! {
    /// List the cluster's nodes and raft groups.
    GetCluster "cluster" GET "/v1/cluster" {}
    tag: "cluster",
    reply: 200 ClusterView, "The cluster as this node sees it",
}

operation! {
    /// Add a node. It first copies the data, then votes.
    AddClusterNode "add_node" POST "/v1/cluster/add-node" {}
    tag: "cluster",
    body: AddNode,
    reply: 200 OperatorReply, "The node votes in every group",
}

operation! {
    /// Remove a node. Its id is never used again.
    RemoveClusterNode "remove_node" POST "/v1/cluster/remove-node" {}
    tag: "cluster",
    body: RemoveNode,
    reply: 200 OperatorReply, "The node is no longer a member",
}

operation! {
    /// Raise the feature level as far as all nodes support. This cannot be undone.
    RaiseFeatureLevel "finalize_upgrade" POST "/v1/cluster/finalize-upgrade" {}
    tag: "cluster",
    body: FinalizeUpgrade,
    reply: 200 OperatorReply, "The feature level that is now in use",
}

operation! {
    /// Make another voter the leader of a raft group. Send it to the group's leader.
    ChangeLeader "transfer_leader" POST "/v1/cluster/transfer-leader" {}
    tag: "cluster",
    body: TransferLeader,
    reply: 200 OperatorReply, "The voter leads the group",
}

operation! {
    /// Get the descriptors that this node trusts, and the revision of its charter.
    GetTrust "trust" GET "/v1/trust" {}
    tag: "cluster",
    reply: 200 TrustView, "Whom the node trusts",
}

operation! {
    /// Install the entity's accepted trust bundle at this node.
    InstallTrust "install_trust" POST "/v1/trust" {}
    tag: "cluster",
    body: TrustBundle,
    reply: 200 OperatorReply, "Whom the node now trusts",
}

operation! {
    /// Stop releasing the shares of one chat, or of all chats.
    FreezeShares "freeze" POST "/v1/freeze" {}
    tag: "custodian",
    body: FreezeRequest,
    reply: 200 OperatorReply, "The freeze is in force",
}

operation! {
    /// Get the state of every cluster, the fault tolerance and the leases.
    GetHomeStatus "deployment" GET "/v1/deployment" {}
    tag: "home",
    reply: 200 Status, "The deployment as this node sees it",
}

operation! {
    /// Show where large objects are, and check that every node reaches the bucket.
    GetObjectPlacement "object_placement" GET "/v1/objects" {}
    tag: "home",
    reply: 200 Vec<PlacementView>, "One item for each shard",
}

operation! {
    /// Start a move of large objects, or do a few seconds of its work.
    RelocateObjects "move_objects" POST "/v1/objects/move" {}
    tag: "home",
    body: MoveObjects,
    reply: 200 Vec<PlacementView>, "One item for each shard",
}
