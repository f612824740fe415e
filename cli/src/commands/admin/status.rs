//! `quorate status [--watch]`.

use super::span;
use super::workers::WorkersArg;
use crate::commands::Context;
use quorate_client::client::{Client, ClientError, ClientOptions};
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_platform::join_few;
use quorate_protocol::api::operator::GetHomeStatus;
use quorate_protocol::api::{
    Availability, ClusterRoleName, ClusterStatus, Condition, NodeStatus, Status,
};
use quorate_terminal::output::{remark, table, until_reader_leaves};
use std::collections::BTreeMap;
use std::time::Duration;

/// Certificates that expire sooner are marked.
const EXPIRY_WARN_MS: u64 = 14 * 24 * 3600 * 1000;
/// How long the other nodes may take after one has reported an outage.
const OTHER_NODES_MS_MAX: u64 = 5_000;

const HELP: &str = "\
Lines, and their fields in --json:
  OUTAGE   outages    The service or this node does not work now. The exit code is 4
  warning  warnings   Something else needs an operator. A healthy cluster has no warning
  note     notes      A fact about a custodian that needs no action, such as a legal hold

A list that has reached its limit comes with a line that says \"there may be more\".
Each node reports its own view. If one reports an outage, the command asks the others too,
shows the view with the fewest outages, and warns about the first node.
docs/operations/monitor.md explains the states of custodians and the fault tolerance.";

#[derive(Debug, clap::Args)]
#[command(after_long_help = HELP)]
pub struct StatusArgs {
    /// Refresh until interrupted
    #[arg(long)]
    watch: bool,
    /// Seconds between refreshes
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600), requires = "watch")]
    interval: u64,
    #[command(flatten)]
    workers: WorkersArg,
}

/// A client of the home with the best credential that the user has.
enum Source {
    Operator(Client),
    User(Client),
    Anonymous(Client),
}

impl Source {
    /// Returns the chosen home, else those that the user operates, else all.
    ///
    /// Each comes with a deployment in which it is the chosen one.
    fn choose(context: &Context) -> Result<Vec<(Deployment, Self)>, Failure> {
        let deployment = context.deployment()?;
        let mut names = match deployment.chosen_home {
            Some(_) => vec![deployment.home()?.name.as_str()],
            None => deployment.file.homes.iter().map(|home| home.name.as_str()).collect(),
        };
        let is_operated = |name: &&str| deployment.file.operator.contains_key(*name);
        let mut user = None;
        if names.iter().any(is_operated) {
            names.retain(is_operated);
        } else {
            match context.client() {
                Ok(client) => user = Some(client),
                Err(_) if context.output.json => {}
                Err(why) => remark(format!(
                    "Details need a login or the home's operator certificate: {}",
                    why.what
                )),
            }
        }
        let source = |name: &&str| -> Result<_, Failure> {
            let at = deployment.at(name)?;
            let is_own = |user: &&Client| {
                user.signer().map_or(names.len() == 1, |signer| signer.home().as_str() == *name)
            };
            let source = match user.as_ref().filter(is_own) {
                Some(user) => Self::User(user.clone()),
                None if is_operated(name) => Self::Operator(at.home_operator()?),
                None => Self::Anonymous(at.client(None)?),
            };
            Ok((at, source))
        };
        names.iter().map(source).collect()
    }

    /// Returns a source for each node, which asks only once.
    fn of_each_node(&self, deployment: &Deployment) -> Result<Vec<Self>, Failure> {
        let client_planes = |like: &Client| deployment.client_of_each(like.signer());
        let (clients, source): (_, fn(Client) -> Self) = match self {
            Self::Operator(_) => {
                (deployment.operator_of_each(&deployment.home()?.name)?, Self::Operator)
            }
            Self::User(client) => (client_planes(client)?, Self::User),
            Self::Anonymous(client) => (client_planes(client)?, Self::Anonymous),
        };
        let once = ClientOptions {
            attempts_max: 1,
            attempt_ms_max: OTHER_NODES_MS_MAX,
            ..Default::default()
        };
        Ok(clients.iter().map(|client| source(client.with_options(once))).collect())
    }

    /// Fetches a working node's report, because the first may be removed, cut off or catching up.
    async fn fetch_best(&self, deployment: &Deployment) -> Result<Report, ClientError> {
        let first = self.fetch().await?;
        if first.outages() == 0 {
            return Ok(first);
        }
        let nodes =
            self.of_each_node(deployment).ok().filter(|all| all.len() > 1).unwrap_or_default();
        let reports = join_few(nodes.iter().map(Self::fetch)).await.into_iter().flatten();
        let better = reports.filter(|report| report.outages() < first.outages());
        let Some(mut best) = better.min_by_key(Report::outages) else { return Ok(first) };
        if let (Report::Full(first), Report::Full(best)) = (&first, &mut best)
            && first.node != best.node
        {
            let own = first.outages.iter().filter(|outage| !best.outages.contains(outage));
            let own = Vec::from_iter(own.map(String::as_str)).join("; ");
            best.warnings.push(format!(
                "node {} does not serve users (if it was removed, stop it). It reports: {own}",
                first.node
            ));
        }
        Ok(best)
    }

    async fn fetch(&self) -> Result<Report, ClientError> {
        Ok(match self {
            Self::Operator(client) => Report::Full(Box::new(client.call(&GetHomeStatus {}).await?)),
            Self::User(client) => Report::Full(Box::new(client.status().await?)),
            Self::Anonymous(client) => Report::Public(client.availability().await?),
        })
    }
}

#[derive(serde::Serialize)]
#[serde(untagged)]
enum Report {
    Full(Box<Status>),
    Public(Availability),
}

#[derive(serde::Serialize)]
struct HomeReport<'a> {
    home: &'a str,
    #[serde(flatten)]
    report: &'a Report,
}

impl Report {
    fn outages(&self) -> usize {
        match self {
            Self::Full(status) => status.outages.len(),
            Self::Public(public) => usize::from(!public.available),
        }
    }

    fn is_available(&self) -> bool {
        match self {
            Self::Full(status) => status.policy.margin.is_some() && status.outages.is_empty(),
            Self::Public(public) => public.available,
        }
    }

    fn text(&self, workers: WorkersArg) -> String {
        match self {
            Self::Full(status) => text(status, workers, now_ms()),
            Self::Public(public) if public.available => "The service is available.".into(),
            Self::Public(_) => "The service is not available.".into(),
        }
    }
}

/// While watching, a home that does not answer is shown and does not end the command.
pub async fn run(args: StatusArgs, context: &Context) -> CommandResult {
    let (watch, print) = (args.watch, print(args, context));
    if watch { until_reader_leaves(print).await } else { print.await }
}

async fn print(args: StatusArgs, context: &Context) -> CommandResult {
    let homes = Source::choose(context)?;
    loop {
        let reports = join_few(homes.iter().map(|(at, source)| source.fetch_best(at))).await;
        if args.watch && !context.output.json && reports.iter().any(Result::is_ok) {
            context.output.line(&"\x1b[2J\x1b[H")?;
        }
        let (mut exit, mut failures) = (Exit::Ok, Vec::new());
        for ((at, _), report) in homes.iter().zip(reports) {
            let (home, is_one_of_several) = (&at.home()?.name, at.file.homes.len() > 1);
            match report {
                Ok(report) => {
                    let text = || match is_one_of_several {
                        true => format!("Home {home}\n{}\n", report.text(args.workers)),
                        false => report.text(args.workers),
                    };
                    context.show(&HomeReport { home, report: &report }, text)?;
                    if !report.is_available() {
                        exit = Exit::NoQuorum;
                    }
                }
                Err(e) => {
                    let e = Failure::from(e);
                    let name =
                        if is_one_of_several { format!("home {home}: ") } else { String::new() };
                    failures.push(Failure { what: name + &e.what, ..e });
                }
            }
        }
        if !args.watch {
            let all =
                |a: Failure, b: Failure| Failure { what: format!("{}\n{}", a.what, b.what), ..a };
            return failures.into_iter().reduce(all).map_or(Ok(exit), Err);
        }
        failures.into_iter().for_each(|e| remark(e.what));
        tokio::time::sleep(Duration::from_secs(args.interval)).await;
    }
}

fn text(s: &Status, workers: WorkersArg, now: u64) -> String {
    let Status { deployment, node, release_authority, policy: p, leases: l, .. } = s;
    let mut lines = vec![
        format!("deployment {deployment}, seen from {node}"),
        format!("keys are released on: {release_authority}\n"),
        format!("{}\n", clusters(&s.clusters, now)),
        format!("policy {:.12}: {}", p.id.to_string(), p.text),
    ];
    let low =
        if p.under_replicated { "; UNDER-REPLICATED: fewer than the policy asks for" } else { "" };
    lines.push(match p.margin {
        Some(0) => format!(
            "  fault tolerance: 0 (losing any one more custodian makes messages unreadable){low}"
        ),
        Some(n) => format!("  fault tolerance: {n} (any {n} more custodians may be lost){low}"),
        None if p.available.is_empty() => {
            "  NO MESSAGE CAN BE READ: no custodian is available".into()
        }
        None => format!("  NO MESSAGE CAN BE READ: only {} available", p.available.join(", ")),
    });
    if p.margin.is_none() {
        let sets = p.would_suffice.iter();
        lines.extend(sets.map(|set| format!("  enough to read again: {}", set.join(" + "))));
    }
    let unlocked = if l.memory_locked { "" } else { "; MEMORY NOT LOCKED, raise RLIMIT_MEMLOCK" };
    let (epochs, outbox, live, max) = (s.under_replicated_epochs, s.outbox, l.live, l.max);
    let (oldest, age) = (span(l.oldest_ms), span(l.age_ms_max));
    lines.push(format!(
        "under-replicated epochs: {epochs}   shares to deliver: {outbox}   keys in memory: {live} of {max} (oldest {oldest}, at most {age}{unlocked})"
    ));
    let levels = s.clusters.iter().filter_map(|c| Some(format!("{} {}", c.name, c.feature_level?)));
    lines.push(format!("feature levels: {}", Vec::from_iter(levels).join(", ")));
    let backup = s.backup_age_ms.map_or_else(|| "none".into(), |ms| format!("{} old", span(ms)));
    lines.push(format!("newest backup: {backup}"));
    lines.extend(
        s.clusters.iter().filter(|c| c.role == ClusterRoleName::Custodian).flat_map(programs),
    );
    let nodes = s.clusters.iter().flat_map(|c| &c.nodes);
    lines.extend(workers.text(nodes.map(|n| (n.id, &n.workers[..]))));
    lines.extend(s.notes.iter().map(|note| format!("note: {note}")));
    lines.extend(s.outages.iter().map(|outage| format!("OUTAGE: {outage}")));
    lines.extend(s.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.join("\n")
}

/// Which nodes run the same program, as they declared. `custodian status` has whole hashes.
fn programs(c: &ClusterStatus) -> Vec<String> {
    let mut same: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for p in c.nodes.iter().filter_map(|n| n.runs.as_ref()) {
        same.entry((&p.version, &p.binary)).or_default().push(p.node.to_string());
    }
    let one = |((version, binary), nodes): (&(&str, &str), &Vec<String>)| {
        let (name, binary, nodes) = (&c.name, binary.get(..12).unwrap_or(binary), nodes.join(", "));
        format!("{name} runs {version} ({binary}…) on node {nodes} (declared)")
    };
    same.iter().map(one).collect()
}

fn clusters(all: &[ClusterStatus], now: u64) -> String {
    let rows = all.iter().map(|c| {
        let state = match &c.state {
            Condition::Ok | Condition::Frozen if !c.freezes.is_empty() => {
                format!("FROZEN: {}", c.freezes.join("; "))
            }
            Condition::Ok => "ok".to_owned(),
            Condition::Unreachable => "DOWN".to_owned(),
            other => other.to_string().replace('_', " ").to_uppercase(),
        };
        let up = c.nodes.iter().filter(|n| n.up).count();
        let lag = c.nodes.iter().filter_map(|n| n.lag).max();
        [
            format!("{} {}", c.role, c.name),
            c.jurisdiction.clone(),
            c.entity.clone(),
            state,
            format!("{up}/{}", c.nodes.len()),
            leaders(&c.nodes),
            lag.map_or_else(|| "-".to_owned(), |l| l.to_string()),
            c.latency_ms.map_or_else(|| "-".to_owned(), |l| format!("{l:.1} ms")),
            expiry(&c.nodes, now),
        ]
    });
    let header =
        ["cluster", "where", "entity", "state", "up", "leads", "lag", "latency", "certificate"];
    table(header, rows)
}

/// Lists which node leads which raft groups, as in `1: 0 1, 2: 2`.
fn leaders(nodes: &[NodeStatus]) -> String {
    let leads = nodes.iter().filter(|n| !n.leads.is_empty());
    let one = |n: &NodeStatus| {
        let groups: Vec<_> = n.leads.iter().map(u32::to_string).collect();
        format!("{}: {}", n.id, groups.join(" "))
    };
    let all: Vec<_> = leads.map(one).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(", ") }
}

fn expiry(nodes: &[NodeStatus], now: u64) -> String {
    match nodes.iter().filter_map(|n| n.certificate_expires_ms).min() {
        None => "-".to_owned(),
        Some(at) if at <= now => "EXPIRED".to_owned(),
        Some(at) if at - now < EXPIRY_WARN_MS => format!("{} LEFT", span(at - now)),
        Some(at) => span(at - now),
    }
}
