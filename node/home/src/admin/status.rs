//! The deployment as seen from this node.

use crate::admin::maintenance::{clocks, proofs};
use crate::context::Context;
use crate::context::custodians::custodian_node;
use crate::error::OperationError;
use crate::forward::Home;
use quorate_authz::RELEASE_AUTHORITY;
use quorate_core::types::{CustodianId, NodeId};
use quorate_deployment::pki::Descriptor;
use quorate_home::condition::explain;
use quorate_home::objects::Placement;
use quorate_home::quorum::join_names;
use quorate_home::rows::Meta;
use quorate_home::rows::ShardPhase;
use quorate_home::tolerance::Tolerance;
use quorate_http::health::Scope;
use quorate_net::workers::problems;
use quorate_platform::join_few;
use quorate_protocol::api::{
    ClusterRoleName, ClusterStatus, Condition, LeaseStatus, NodeStatus, PolicyStatus, Status,
};
use quorate_protocol::peer::FreezeScope;
use quorate_protocol::program::program_status;
use quorate_raft::acknowledged::advice;
use std::collections::{BTreeMap, BTreeSet};

/// How long the status warns about a false share.
const LIED_MS: u64 = 3_600_000;
const NO_LEADER: &str = "a shard of this home has no leader that this node reaches; start or reconnect the home's nodes";

/// Who reads a status. Only operators learn contacts, frozen chats, and how workers fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Operator,
    User,
}

/// Whether the service works. Asks no other node, because anybody can call it.
pub fn is_available(cx: &Context) -> bool {
    own_problem(cx).is_none() && custodian_outage(cx).is_none()
}

impl Home {
    /// Lists why users are not served, each with its scope. Asks no other node.
    pub fn outages(&self) -> Vec<(Scope, String)> {
        let cx = &self.parts.cx;
        let own = own_problem(cx).map(|(condition, why)| match condition {
            // Reads and deletions still work.
            Condition::DiskFull => (Scope::Service, why),
            _ => (Scope::Cluster, why),
        });
        // A node without a cluster has a better reason.
        let is_forming = cx.has_phase(ShardPhase::Forming) && own.is_none();
        let forming = ShardPhase::Forming.why_closed().filter(|_| is_forming);
        let own = own.or(forming.map(|why| (Scope::Node, why.into())));
        own.into_iter().chain(custodian_outage(cx).map(|why| (Scope::Service, why))).collect()
    }

    /// Whether a restore from a backup is awaited, or has not ended.
    pub fn awaits_restore(&self) -> bool {
        let phases = [ShardPhase::AwaitsRestore, ShardPhase::Restoring];
        phases.into_iter().any(|phase| self.parts.cx.has_phase(phase))
    }

    /// Lists the other problems that this node knows without asking, except those of workers.
    pub fn warnings(&self) -> Vec<String> {
        local_warnings(&self.parts.cx, Audience::Operator)
    }
}

/// Returns the worst problem of the home's own cluster.
pub(super) fn own_problem(cx: &Context) -> Option<(Condition, String)> {
    let closed = |phase: ShardPhase| {
        let why = phase.why_closed().filter(|_| cx.has_phase(phase));
        why.map(|why| (Condition::Restoring, why.to_owned()))
    };
    if let Some(problem) = closed(ShardPhase::Recovered) {
        return Some(problem);
    }
    if let Some(why) = cx.replaced() {
        let why = format!("{why}; see \"Takeovers\" in docs/operations/restore.md");
        return Some((Condition::Replaced, why));
    }
    if cx.config.is_drill {
        return Some((
            Condition::Drill,
            "this node is a restore drill, and serves no users".into(),
        ));
    }
    if cx.shards.iter().any(|shard| shard.is_restoring()) {
        return ShardPhase::Restoring.why_closed().map(|why| (Condition::Restoring, why.into()));
    }
    if cx.shards.iter().any(|s| s.group.leading().leader.is_none() || s.group.is_cut_off()) {
        return Some((Condition::NoMajority, NO_LEADER.into()));
    }
    if let Some(problem) = closed(ShardPhase::AwaitsRestore) {
        return Some(problem);
    }
    match cx.shards.first()?.group.check_space() {
        Err(OperationError::Home(why)) => Some((Condition::DiskFull, why.to_string())),
        _ => None,
    }
}

fn custodian_outage(cx: &Context) -> Option<String> {
    let (policy, mut working) = (&cx.active_policy().policy, cx.available_custodians());
    let mut what = "no key can be opened";
    if policy.satisfied_by(&working) {
        what = "no new key can be stored";
        working.retain(|id| cx.condition(id) != Condition::DiskFull);
    }
    (!policy.satisfied_by(&working)).then(|| {
        let missing = &policy.custodians() - &working;
        let why = match missing.iter().all(|id| cx.condition(id) == Condition::Unknown) {
            true => "this node still waits for the first answer of these custodians",
            false => "too many custodians are unavailable",
        };
        format!("{what}, because {why}: {}", join_names(&missing))
    })
}

/// Explains a custodian's condition, and names the company to call.
fn cause(of: &Descriptor, condition: &Condition, audience: Audience) -> Option<String> {
    let (what, remedy) = explain(condition)?;
    let whom = match audience {
        Audience::Operator => of.whom_to_call(),
        Audience::User => of.legal_entity.clone(),
    };
    Some(format!("custodian {} {what}; call {whom}: {remedy}", of.id))
}

fn local_warnings(cx: &Context, audience: Audience) -> Vec<String> {
    let mut warnings = Vec::new();
    for (id, descriptor) in cx.transport.custodians() {
        let (condition, lied_at) = (cx.condition(&id), cx.custodians.state(&id).lied_at);
        warnings.extend(cause(&descriptor, &condition, audience));
        let has_lied = lied_at.is_some_and(|at| cx.clock.mono().saturating_sub(at) < LIED_MS);
        if has_lied && condition != Condition::FalseShares {
            warnings.extend(cause(&descriptor, &Condition::FalseShares, audience));
        }
    }
    let (policy, available) = (&cx.active_policy().policy, cx.available_custodians());
    let Tolerance { lowest, without_quorum, rolled_back } = cx.fault_tolerance();
    for id in rolled_back {
        warnings.push(format!(
            "custodian {id} was rolled back and may lack shares, so it does not count for the fault tolerance; run `quorate custodian refresh`"
        ));
    }
    if without_quorum > 0 {
        warnings.push(format!(
            "{without_quorum} epochs may be unreadable now, because too few of the available custodians are known to have their shares; ask the other custodians to return"
        ));
    }
    if available != policy.custodians()
        && let Some(tolerance) = lowest
    {
        let available = join_names(&available);
        warnings
            .push(format!("the fault tolerance is {tolerance}, with only {available} available"));
    }
    let node = cx.config.node;
    warnings.extend(cx.clock.warning().map(|text| format!("node {node} of this home: {text}")));
    let rolled_back = cx.shards.first().map(|s| s.group.rolled_back()).unwrap_or_default();
    for (node, why) in rolled_back {
        let advice = advice(cx.config.home.as_str(), node);
        warnings.push(format!("node {node} of this home is excluded: {why}; {advice}"));
    }
    warnings.extend(cx.shards.first().map(|s| s.group.warnings()).unwrap_or_default());
    if let Some(ms) =
        cx.shards.iter().filter_map(|s| clocks::entry_time_ahead_ms(cx, s).ok()?).max()
    {
        warnings.push(format!("new messages are dated {} s ahead, or refused, until all nodes of this home answer and agree on the time", ms / 1_000));
    }
    let Meta { under_replicated, lost, .. } = cx.totals(&mut warnings);
    if under_replicated > 0 {
        warnings.push(format!(
            "{under_replicated} epochs have less than their write margin; if that lasts after all custodians are back, run `quorate custodian refresh`"
        ));
    }
    if lost > 0 {
        warnings.push(format!(
            "{lost} shares were never delivered, which lowers fault tolerance; the home has them repaired, but if that lasts after all custodians are back and thawed, run `quorate custodian refresh`"
        ));
    }
    if cx.shards.iter().any(|s| s.view(Placement::read).is_ok_and(|p| p.phase.is_moving())) {
        warnings.push(
            "a move of large objects is unfinished: see `quorate home objects status`".into(),
        );
    }
    warnings.extend(proofs::warnings(cx));
    warnings.extend(super::moves::warnings(cx));
    warnings
        .extend(backup_warning(cx).filter(|_| audience == Audience::Operator).map(str::to_owned));
    if !cx.leases.is_locked() {
        warnings.push("key memory is not locked: raise RLIMIT_MEMLOCK".into());
    }
    warnings
}

pub async fn status(home: &Home, audience: Audience) -> Status {
    let cx = &home.parts.cx;
    cx.wait_for_first_feeds().await;
    let mut warnings = Vec::new();
    let mut clusters = vec![home_cluster(home, audience, &mut warnings).await];
    let outages = clusters[0].cause.clone().into_iter().chain(custodian_outage(cx)).collect();
    let custodians = cx.transport.custodians();
    clusters.extend(custodians.keys().filter_map(|id| custodian_cluster(cx, id, audience)));
    // Causes come before the failing workers that they explain.
    warnings.splice(..0, local_warnings(cx, audience));
    let Meta { under_replicated, outbox, .. } = cx.totals(&mut Vec::new());
    let (live, oldest_ms, limits) = cx.leases.metrics();
    Status {
        deployment: cx.config.deployment.to_string(),
        node: format!("{}/{}", cx.config.home, cx.config.node),
        release_authority: RELEASE_AUTHORITY.into(),
        clusters,
        policy: policy(cx),
        leases: LeaseStatus {
            live: live as u64,
            oldest_ms,
            max: limits.total_max() as u64,
            age_ms_max: limits.age_ms_max,
            memory_locked: cx.leases.is_locked(),
        },
        under_replicated_epochs: under_replicated,
        backup_age_ms: cx.backup_age_ms(),
        notes: Vec::new(),
        outbox,
        outages,
        warnings,
    }
}

fn backup_warning(cx: &Context) -> Option<&'static str> {
    // A node without data cannot know.
    let is_empty = cx.shards.first()?.group.members().voters.is_empty();
    if cx.config.is_drill || cx.is_restoring() || is_empty {
        return None;
    }
    if cx.shards.first()?.view(quorate_home::read::meta).ok()?.backup.begun_ms.is_none() {
        return Some(
            "this home has no backup, so losing its disks loses all messages; run `quorate home backup`",
        );
    }
    let is_overdue = cx.backup_age_ms().is_none_or(|ms| ms > quorate_home::REKEY_WAIT_MS_MAX);
    is_overdue.then_some(
        "no backup has completed within a day, so deletions are delayed; run `quorate home backup`",
    )
}

async fn home_cluster(
    home: &Home,
    audience: Audience,
    warnings: &mut Vec<String>,
) -> ClusterStatus {
    let cx = &home.parts.cx;
    let nodes = cx.nodes();
    let reports = join_few(nodes.iter().map(|n| home.node_status(*n))).await;
    let mut lags: BTreeMap<NodeId, Option<u64>> = BTreeMap::new();
    for (node, lag) in reports.iter().flatten().flat_map(|report| &report.lags) {
        let worst = lags.entry(*node).or_insert(*lag);
        *worst = worst.zip(*lag).map(|(a, b)| a.max(b));
    }
    let mut leaderless: BTreeSet<u32> = cx.shards.iter().map(|s| s.number).collect();
    let mut out = Vec::new();
    for (node, report) in nodes.iter().zip(reports) {
        if report.is_none() {
            warnings.push(format!("node {node} of this home does not answer"));
        }
        if let Some(warning) = report.as_ref().and_then(|r| r.clock_warning.as_ref())
            && *node != cx.config.node
        {
            warnings.push(format!("node {node} of this home: {warning}"));
        }
        let leads = report.as_ref().map_or_else(Vec::new, |w| w.leads.clone());
        leaderless.retain(|shard| !leads.contains(shard));
        let up = report.is_some();
        let shown = report.filter(|_| audience == Audience::Operator);
        let workers = shown.map(|report| report.workers).unwrap_or_default();
        warnings
            .extend(problems(&workers).iter().map(|p| format!("node {node} of this home: {p}")));
        out.push(NodeStatus {
            id: *node,
            up,
            workers,
            leads,
            lag: lags.get(node).copied().flatten(),
            runs: None,
            certificate_expires_ms: cx.transport.certificate_ends_ms(&cx.peer(*node)),
        });
    }
    let no_leader = || (!leaderless.is_empty()).then(|| (Condition::NoMajority, NO_LEADER.into()));
    let (state, cause) = own_problem(cx).or_else(no_leader).unzip();
    let state = state.unwrap_or(Condition::Ok);
    let own = cx.transport.own_descriptor();
    ClusterStatus {
        role: ClusterRoleName::Home,
        name: cx.config.home.to_string(),
        jurisdiction: own.as_ref().map(|d| d.jurisdiction.clone()).unwrap_or_default(),
        entity: own.map(|d| d.legal_entity.clone()).unwrap_or_default(),
        available: leaderless.is_empty() && matches!(state, Condition::Ok | Condition::DiskFull),
        state,
        cause,
        freezes: Vec::new(),
        nodes: out,
        feature_level: cx.shards.first().map(|s| s.group.feature_level()),
        latency_ms: None,
        log: None,
    }
}

fn custodian_cluster(cx: &Context, id: &CustodianId, audience: Audience) -> Option<ClusterStatus> {
    let descriptor = cx.custodians.descriptor(id).ok()?;
    let standing = cx.custodians.state(id).clone();
    let available = cx.custodians.answers(id);
    let state = cx.condition(id);
    let freezes = cx.leases.freezes(id).into_iter().map(|scope| match scope {
        FreezeScope::All => "everything".to_owned(),
        FreezeScope::Chat(_) if audience == Audience::User => "one chat".to_owned(),
        FreezeScope::Chat(chat) => format!("chat {chat}"),
    });
    let nodes = descriptor.endpoints.keys().map(|node| {
        let leads = available && standing.leader == Some(*node);
        NodeStatus {
            id: *node,
            up: standing.up.get(node).copied().unwrap_or(false),
            leads: if leads { vec![0] } else { Vec::new() },
            lag: None,
            workers: Vec::new(),
            runs: standing.programs.get(node).map(|row| program_status(*node, row)),
            certificate_expires_ms: cx.transport.certificate_ends_ms(&custodian_node(id, *node)),
        }
    });
    Some(ClusterStatus {
        role: ClusterRoleName::Custodian,
        name: id.to_string(),
        jurisdiction: descriptor.jurisdiction.clone(),
        entity: descriptor.legal_entity.clone(),
        available,
        cause: cause(&descriptor, &state, audience),
        state,
        freezes: freezes.collect(),
        nodes: nodes.collect(),
        feature_level: standing.feature_level,
        latency_ms: standing.latency_ms.filter(|_| available),
        log: proofs::log_status(cx, id),
    })
}

fn policy(cx: &Context) -> PolicyStatus {
    let (policy, available) = (&cx.active_policy().policy, cx.available_custodians());
    let margin = cx.fault_tolerance().lowest;
    let sets = policy.what_would_suffice(&available, &BTreeSet::new());
    let names = |set: &BTreeSet<CustodianId>| set.iter().map(ToString::to_string).collect();
    PolicyStatus {
        id: policy.id(),
        text: cx.active_policy().text.clone(),
        under_replicated: margin
            .is_none_or(|m| m < usize::from(cx.active_policy().margins.write_margin)),
        would_suffice: if margin.is_none() { sets.iter().map(names).collect() } else { Vec::new() },
        margin: margin.map(|m| m as u64),
        available: available.iter().map(ToString::to_string).collect(),
    }
}
