//! `quorate custodian status`.

use crate::commands::Context;
use crate::commands::admin::workers::WorkersArg;
use crate::commands::operator::ask_each;
use quorate_client::exit::{CommandResult, Exit};
use quorate_protocol::api::operator::{
    BudgetStatus, GetNodeStatus, GroupStatus, OperatorStatus, OwnLogStatus, VersionsStatus,
    WitnessStatus,
};
use quorate_terminal::output::time;

/// Prints each node's status, and names the nodes that do not answer.
pub(crate) async fn show(cluster: &str, workers: WorkersArg, context: &Context) -> CommandResult {
    let (answers, missing) = ask_each(cluster, &GetNodeStatus {}, context).await?;
    let all: Vec<OperatorStatus> = answers.into_iter().map(|(_, status)| status).collect();
    context.show(&all, || {
        let missing = missing.iter().map(|f| format!("Not reached: {}", f.what));
        let workers = workers.text(all.iter().map(|s| (s.node, &s.workers[..])));
        all.iter().map(node).chain(workers).chain(missing).collect::<Vec<_>>().join("\n")
    })?;
    Ok(match all.iter().any(|status| !status.outages.is_empty()) {
        true => Exit::NoQuorum,
        false if missing.is_empty() => Exit::Ok,
        false => Exit::Partial,
    })
}

fn node(s: &OperatorStatus) -> String {
    let mut lines = vec![format!(
        "{} node {}: unlocked, version {}, feature level {}",
        s.cluster, s.node, s.version, s.feature_level
    )];
    lines.extend(s.groups.iter().map(group));
    lines.extend(s.versions.as_ref().map(versions));
    // Print whole hashes, so that operators can compare them.
    lines.extend(s.programs.iter().map(|p| {
        let (node, version, binary, config) = (p.node, &p.version, &p.binary, &p.config);
        format!("node {node} runs {version}, binary {binary}, configuration {config} (declared, log entry {})", p.entry)
    }));
    lines.extend(s.log.as_ref().map(log));
    lines.extend(s.witnesses.iter().map(witness));
    lines.extend(s.cosignatures.iter().map(|text| format!("cosignatures: {text}")));
    lines.extend(s.budgets.iter().map(|b| {
        let BudgetStatus { name, spender, unit, left, capacity, per_hour } = b;
        format!("budget `{name}` of {spender}: {left} of {capacity} {unit} left, {per_hour} more an hour")
    }));
    lines.extend(s.waiting.iter().map(|w| {
        let (what, entry, since, missing) = (&w.what, w.entry, time(w.since_ms), w.missing.join(", "));
        let more = w.needed.saturating_sub(w.have);
        format!("WAITING: {what} of entry {entry}, since {since}, for {more} of {} cosignatures; missing: {missing}", w.needed)
    }));
    let frozen = s.freezes.iter();
    lines.extend(
        frozen.map(|f| format!("FROZEN {} since entry {}: {}", f.scope, f.position, f.reason)),
    );
    lines.extend(s.notes.iter().map(|note| format!("note: {note}")));
    lines.extend(s.outages.iter().map(|outage| format!("OUTAGE: {outage}")));
    lines.extend(s.warnings.iter().map(|w| format!("warning: {w}")));
    lines.join("\n  ")
}

/// State of a raft group.
pub(crate) fn group(g: &GroupStatus) -> String {
    let leader = g.leader.map_or("no leader".into(), |l| format!("leader {l}"));
    let ids = |ids: &[u64]| match ids {
        [] => "none".to_owned(),
        ids => ids.iter().map(u64::to_string).collect::<Vec<_>>().join(" "),
    };
    let (voters, learners) = (ids(&g.voters), ids(&g.learners));
    let migration = match (g.is_migrating, g.migrated_rows) {
        (true, rows) => format!(", migrating ({rows} rows so far)"),
        (false, 0) => String::new(),
        (false, rows) => format!(", migrated {rows} rows"),
    };
    format!(
        "group {}: {leader}, term {}, applied {} of {}, voters {voters}, learners {learners}, \
         state {} MiB ({} MiB unused){migration}",
        g.group,
        g.term,
        g.applied,
        g.last,
        g.state_bytes >> 20,
        g.unused_bytes >> 20
    )
}

fn versions(v: &VersionsStatus) -> String {
    let name = |version: Option<u32>| version.map_or("none".into(), |n| n.to_string());
    let (wrapping, sealing) = (name(v.wrapping), name(v.sealing));
    let mut out = format!(
        "keys: wrapping version {wrapping}, sealing version {sealing}; {} of {} shares use older wrapping versions",
        v.shares_left, v.shares
    );
    if !v.lacking.is_empty() {
        let nodes: Vec<_> = v.lacking.iter().map(u64::to_string).collect();
        out += &format!("; nodes that have not attested the sealing version: {}", nodes.join(", "));
    }
    out
}

fn log(log: &OwnLogStatus) -> String {
    let audited = match &log.audited {
        None => "no auditor has signed it".to_owned(),
        Some(a) => format!("{} signed the first {} at {}", a.by, a.size, time(a.time_ms)),
    };
    let pruned = match log.kept_from {
        0 => String::new(),
        from => format!("; only hashes are kept of those before {from}"),
    };
    format!("log: {} entries; {audited}{pruned}", log.size)
}

fn witness(w: &WitnessStatus) -> String {
    let mut out = match w.size {
        Some(size) => format!("log: {} cosigned {size} entries", w.witness),
        None => format!("log: {} has cosigned nothing", w.witness),
    };
    if w.lag_entries > 0 {
        out += &format!(", {} behind ({} s)", w.lag_entries, w.lag_s);
    }
    out + &w.why.as_ref().map_or_else(String::new, |why| format!(": {why}"))
}
