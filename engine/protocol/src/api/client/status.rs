//! The state of a deployment, as one home node sees it.

use crate::api::operator;
use crate::api::schema;
use crate::program::ProgramStatus;
use quorate_core::types::PolicyId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of a deployment, as one home node sees it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// Deployment id.
    pub deployment: String,
    /// This node, `home/node`.
    pub node: String,
    /// How this build authorises releases.
    pub release_authority: String,
    /// Each cluster as seen from here.
    pub clusters: Vec<ClusterStatus>,
    /// The policy for new epochs.
    pub policy: PolicyStatus,
    /// Key leases on this node.
    pub leases: LeaseStatus,
    /// Number of open epochs with less fault tolerance than the policy's write margin.
    pub under_replicated_epochs: u64,
    /// Sealed shares waiting to be delivered.
    pub outbox: u64,
    /// Age of the home's newest complete backup.
    pub backup_age_ms: Option<u64>,
    /// Why the service, or this node, does not work now.
    #[serde(default)]
    pub outages: Vec<String>,
    /// Other problems that need an operator.
    pub warnings: Vec<String>,
    /// Facts that need no action. Only operators get them.
    #[serde(default)]
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// `home` or `custodian`.
    #[schema(value_type = schema::ClusterRole)]
    pub role: ClusterRoleName,
    pub name: String,
    /// Jurisdiction, as its descriptor declares.
    pub jurisdiction: String,
    /// Legal entity, as its descriptor declares.
    pub entity: String,
    /// Reachable, and has a leader.
    pub available: bool,
    /// `ok`, or a code for what is wrong, such as `unreachable` or `frozen`.
    #[serde(default)]
    #[schema(value_type = schema::ClusterState)]
    pub state: Condition,
    /// Explains any other state than `ok`, and says who can end it.
    pub cause: Option<String>,
    /// Descriptions of the active freezes.
    pub freezes: Vec<String>,
    pub nodes: Vec<NodeStatus>,
    /// Determines which formats the cluster writes. Absent until it has answered.
    pub feature_level: Option<u32>,
    /// Round trip from here, in milliseconds, when known.
    pub latency_ms: Option<f64>,
    /// Only for custodians.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogStatus>,
}

/// The newest checkpoint that a custodian has proved to this home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogStatus {
    /// Number of entries.
    pub size: u64,
    /// The root, hex.
    pub root: String,
    /// When more than half of the other custodians had cosigned it, Unix milliseconds.
    pub cosigned_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    pub id: u64,
    /// Reachable from here.
    pub up: bool,
    /// Raft groups it leads.
    pub leads: Vec<u32>,
    /// The largest number of entries by which one of its groups lags behind the leader, if known.
    pub lag: Option<u64>,
    /// When its peer certificate expires, Unix milliseconds.
    pub certificate_expires_ms: Option<u64>,
    /// The program that the node reported at its start. Only for custodians.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<ProgramStatus>,
    /// The node's background work. Only for a home's nodes, and only for its operators.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<operator::WorkerStatus>,
}

/// The current policy and its remaining fault tolerance.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PolicyStatus {
    #[schema(value_type = schema::Hex32)]
    pub id: PolicyId,
    /// In words: `any 3 of br, ch, eu(any 1 of de, nl), is, sg`.
    pub text: String,
    /// Custodians available now.
    pub available: Vec<String>,
    /// How many more custodians may be lost, for the weakest stored or new key. Absent if keys are unavailable.
    pub margin: Option<u64>,
    /// Whether the fault tolerance is below the policy's write margin.
    pub under_replicated: bool,
    /// If keys are unavailable: sets of custodians that would make them available.
    pub would_suffice: Vec<Vec<String>>,
}

/// Key leases in a node's locked memory.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LeaseStatus {
    /// Number of current leases.
    pub live: u64,
    /// Age of the oldest, in milliseconds.
    pub oldest_ms: u64,
    /// Limit for the number of leases.
    pub max: u64,
    /// Limit for the age of a lease, in milliseconds.
    pub age_ms_max: u64,
    /// Whether their memory is locked; false when RLIMIT_MEMLOCK is too low.
    pub memory_locked: bool,
}

/// The part of the status that anybody may see.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Availability {
    /// Every shard has a leader, and enough custodians answer to open keys.
    pub available: bool,
}

operation! {
    /// Check whether the service is available.
    GetStatus "status" GET "/v1/status" {}
    tag: "status",
    reply: 200 Availability, "Whether the service is available",
}

operation! {
    /// Get the state of the deployment, as this node sees it. Frozen chats are not named.
    GetDeployment "deployment" GET "/v1/deployment" {}
    tag: "status",
    grant: Read, |_| Vec::new(),
    reply: 200 Status, "The state of the deployment",
}

quorate_core::open_enum! {
    /// The role in a [`ClusterStatus`].
    pub enum ClusterRoleName {
        Home = "home",
        Custodian = "custodian",
    }
}

quorate_core::open_enum! {
    /// Whether a cluster works, or why not. `docs/operations/monitor.md` explains each value.
    #[derive(Default)]
    pub enum Condition {
        Ok = "ok",
        #[default]
        Unknown = "unknown",
        Unreachable = "unreachable",
        NoMajority = "no_majority",
        NotApproved = "not_approved",
        UntrustedCertificate = "untrusted_certificate",
        RefusesCertificate = "refuses_certificate",
        NotReady = "not_ready",
        Replaced = "replaced",
        Frozen = "frozen",
        Closed = "closed",
        WrongClock = "wrong_clock",
        Withholding = "withholding",
        FalseShares = "false_shares",
        DiskFull = "disk_full",
        Restoring = "restoring",
        Drill = "drill",
    }
}

impl Condition {
    /// Whether a custodian in this condition counts for the fault tolerance.
    pub fn releases_shares(&self) -> bool {
        matches!(self, Self::Ok | Self::DiskFull)
    }
}
