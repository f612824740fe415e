//! The items of the checklist in `docs/operations/join.md` that a program can check.

use super::company::Company;
use quorate_client::client::{Client, ClientError, ClientOptions};
use quorate_client::now_ms;
use quorate_deployment::config::ClusterRole;
use quorate_platform::join_few;
use quorate_protocol::api::Status;
use quorate_protocol::api::keys::{GetKeys, KeysView};
use quorate_protocol::api::officers::{GetOfficers, OfficersView};
use quorate_protocol::api::operator::{GetHomeStatus, GetNodeStatus, OperatorStatus};
use serde::Serialize;

/// The limit of the alert `QuorateBackupOld`.
const BACKUP_AGE_MS_MAX: u64 = 2 * 3_600_000;
const ASK_ALL_NODES: &str = "run this where client.toml reaches the operator plane of every node";

/// One item of the checklist, and whether the company meets it.
#[derive(Serialize)]
pub(super) struct ProductionCheck {
    id: &'static str,
    requirement: &'static str,
    /// `None` if it could not be checked.
    is_met: Option<bool>,
    /// Absent if it is met.
    next: Option<&'static str>,
}

impl ProductionCheck {
    fn new(
        id: &'static str,
        requirement: &'static str,
        is_met: Option<bool>,
        next: &'static str,
    ) -> Self {
        Self { id, requirement, is_met, next: (is_met != Some(true)).then_some(next) }
    }

    fn line(&self) -> String {
        let mark = match self.is_met {
            Some(true) => "ok",
            Some(false) => "missing",
            None => "not checked",
        };
        let next = self.next.map(|next| format!("    next: {next}\n")).unwrap_or_default();
        format!("  {mark}: {}\n{next}", self.requirement)
    }
}

pub(super) fn describe(checks: &[ProductionCheck]) -> String {
    if checks.is_empty() {
        return String::new();
    }
    let lines: String = checks.iter().map(ProductionCheck::line).collect();
    format!("Before production (docs/operations/join.md has more to check by hand):\n{lines}")
}

/// What one of the company's own nodes says about itself.
struct NodeReport {
    status: OperatorStatus,
    keys: KeysView,
    home: Option<Status>,
    officers: Option<OfficersView>,
}

impl NodeReport {
    async fn fetch(node: Client, is_home: bool) -> Result<Self, ClientError> {
        let status = node.call(&GetNodeStatus {}).await?;
        let keys = node.call(&GetKeys {}).await?;
        let (home, officers) = match is_home {
            true => (Some(node.call(&GetHomeStatus {}).await?), None),
            false => (None, Some(node.call(&GetOfficers {}).await?)),
        };
        Ok(Self { status, keys, home, officers })
    }

    fn has_three_voters(&self) -> bool {
        let groups = &self.status.groups;
        !groups.is_empty() && groups.iter().all(|group| group.voters.len() >= 3)
    }

    fn has_second_slot(&self) -> bool {
        self.keys.slots.len() >= 2
    }

    fn has_locked_memory(&self) -> bool {
        self.keys.memory_locked && self.home.iter().all(|home| home.leases.memory_locked)
    }

    fn has_no_problem(&self) -> bool {
        let is_home_well =
            self.home.iter().all(|it| it.outages.is_empty() && it.warnings.is_empty());
        is_home_well && self.status.outages.is_empty() && self.status.warnings.is_empty()
    }

    fn has_recent_backup(&self) -> bool {
        let age_ms = self.home.as_ref().and_then(|home| home.backup_age_ms);
        age_ms.is_some_and(|ms| ms <= BACKUP_AGE_MS_MAX)
    }

    fn has_three_officers(&self) -> bool {
        let roster = self.officers.as_ref().and_then(|view| view.roster.as_ref());
        roster.is_some_and(|roster| roster.officers.len() >= 3)
    }

    fn has_auditor(&self) -> bool {
        let mut auditors = self.officers.iter().flat_map(|view| &view.auditors);
        auditors.any(|auditor| auditor.expires_ms > now_ms())
    }
}

/// Returns `None` unless every node of the company's descriptor answers.
async fn ask_all_nodes(company: &Company, options: ClientOptions) -> Option<Vec<NodeReport>> {
    let own = &company.own;
    let is_home = own.role == ClusterRole::Home;
    let nodes = company.deployment().ok()?.operator_of_each(&own.id).ok()?;
    let ask = |node: Client| NodeReport::fetch(node.with_options(options), is_home);
    let answers = join_few(nodes.into_iter().map(ask)).await;
    let reports: Vec<NodeReport> = answers.into_iter().flatten().collect();
    let mut expected = own.endpoints.keys().filter(|id| !own.removed_nodes.contains(id));
    let have_all_answered = expected.all(|id| reports.iter().any(|it| it.status.node == *id));
    (have_all_answered && !reports.is_empty()).then_some(reports)
}

pub(super) async fn check(company: &Company, options: ClientOptions) -> Vec<ProductionCheck> {
    let own = &company.own;
    let has_file = |name: &str| company.dir.join(name).exists();
    // A person's directory never has the root keys, so it proves nothing.
    let are_keys_away =
        has_file("descriptor.json").then(|| !has_file("ca.key") && !has_file("identity.key"));
    let mut all = vec![
        ProductionCheck::new(
            "root_keys",
            "your company's root keys are kept off this machine",
            are_keys_away,
            "keep ca.key and identity.key offline, and run this in the copy without them",
        ),
        ProductionCheck::new(
            "contact",
            "your descriptor has a contact",
            Some(own.contact.is_some()),
            "see \"Change your contact\" in docs/operations/nodes.md",
        ),
    ];
    if own.role == ClusterRole::Authority {
        return all;
    }
    all.push(ProductionCheck::new(
        "key_file",
        "your descriptor allows no key file",
        Some(!own.allows_key_file()),
        "this cannot be changed; for production, set your company up again with other --keys",
    ));
    let reports = ask_all_nodes(company, options).await;
    let mut add = |id: &'static str,
                   requirement: &'static str,
                   test: fn(&NodeReport) -> bool,
                   next: &'static str| {
        let is_met = reports.as_ref().map(|reports| reports.iter().all(test));
        let next = if is_met.is_some() { next } else { ASK_ALL_NODES };
        all.push(ProductionCheck::new(id, requirement, is_met, next));
    };
    add(
        "voters",
        "the cluster has three voters or more",
        NodeReport::has_three_voters,
        "see \"Add a node\" in docs/operations/nodes.md",
    );
    add(
        "emergency_slot",
        "each node has a second key slot",
        NodeReport::has_second_slot,
        "make one with `keys replace-slot --slot emergency`; see docs/operations/keys.md",
    );
    add(
        "memory",
        "each node has locked the memory for its keys",
        NodeReport::has_locked_memory,
        "raise RLIMIT_MEMLOCK to 64 MiB, and restart the node",
    );
    add(
        "warnings",
        "no node reports an outage or a warning",
        NodeReport::has_no_problem,
        "read them with `quorate status` at a home, or `quorate custodian status NAME`",
    );
    if own.role == ClusterRole::Home {
        add(
            "backup",
            "the newest backup is at most two hours old",
            NodeReport::has_recent_backup,
            "see \"Run the backup service\" in docs/operations/install.md",
        );
    } else {
        add(
            "officers",
            "there are three officers or more",
            NodeReport::has_three_officers,
            "the officers decide `add-officer`",
        );
        add(
            "auditor",
            "an auditor is admitted",
            NodeReport::has_auditor,
            "the officers decide `admit-auditor`",
        );
    }
    all
}
