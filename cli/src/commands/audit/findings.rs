//! `quorate audit placement|orders|findings|acknowledge`.

use super::fetch::{
    FINDINGS, conclude, lock, read_acknowledgements, read_findings, with_documents,
};
use super::{case, conclusion, examine, restrict};
use crate::commands::Context;
use quorate_audit::case::{no_audit, party};
use quorate_audit::csv::{CsvArgs, optional};
use quorate_audit::files::to_json;
use quorate_audit::{AuditorKey, Dir, text};
use quorate_client::accounts::trust::TRUST_NEXT;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_deployment::config::ClusterRole;
use quorate_review::{
    ACKNOWLEDGEMENTS, Audit, Check, DOCUMENTS, Finding, FindingState, Inconclusive, OrderView,
    Party, Period, TrackedFinding, admitted_auditor, counted, lint_placement, one_line, renew,
    select_open, short, undeclared_placement,
};
use quorate_terminal::output::{remark, time};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, clap::Args)]
pub struct Placement {
    /// A bundle, or the directory that `audit run` keeps [default: the descriptors and charter known here]
    #[arg(long, visible_alias = "keep", value_name = "PATH")]
    bundle: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct Orders {
    /// A bundle, or the directory that `audit run` keeps
    #[arg(long, visible_alias = "keep", value_name = "PATH")]
    bundle: PathBuf,
    /// Directory of the served documents; each executed order must match one. A kept directory remembers their hashes
    #[arg(long, value_name = "DIR")]
    documents: Option<PathBuf>,
    /// Log policy file: whose cosignatures are required [default: more than half of the other custodians]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    csv: CsvArgs,
}

#[derive(Debug, clap::Args)]
pub struct List {
    /// Directory that `audit run` keeps
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Include findings that are resolved
    #[arg(long)]
    all: bool,
    /// Log policy file that the audit used
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    csv: CsvArgs,
}

#[derive(Debug, clap::Args)]
pub struct Acknowledge {
    /// The finding's id or its beginning, or a code for all open findings of that kind
    finding: String,
    /// Directory that `audit run` keeps
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Who is responsible
    #[arg(long, value_name = "NAME")]
    by: String,
    /// Why it is acceptable, or what is being done
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Your auditor's key, which signs the acknowledgement
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Log policy file that the audit used
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
}

fn listed(findings: &[Finding], inconclusive: &[Inconclusive]) -> String {
    match findings.is_empty() && inconclusive.is_empty() {
        true => "\n  this check found no broken rule".into(),
        false => text::findings(findings) + &text::inconclusive(inconclusive),
    }
}

/// Checks that custodians are as independent as the policies assume.
pub(crate) fn placement(args: &Placement, context: &Context) -> CommandResult {
    let (parties, findings) = match &args.bundle {
        Some(path) => {
            let (case, mut audit) = examine(path, None, Period::ALL, context)?;
            if let Some(gap) = audit.inconclusive.iter().find(|u| Check::Placement.needs(u.check)) {
                return Err(Failure::usage(format!("could not tell: {}", gap.what), &gap.next));
            }
            audit.findings.retain(|f| f.code.is_of_placement());
            (audit.about.present(&case.parties), audit.findings)
        }
        None => local_placement(context)?,
    };
    let cluster = |p: &Party| {
        json!({
            "name": p.name, "home": p.home, "jurisdiction": p.jurisdiction, "entity": p.entity,
            "provider": p.provider, "network": p.network,
        })
    };
    let clusters: Vec<_> = parties.iter().map(cluster).collect();
    let unknown = undeclared_placement(&parties);
    context.show(&json!({"clusters": clusters, "findings": findings, "inconclusive": unknown}), || {
        let line = |p: &Party| {
            let Party { name, entity, jurisdiction, provider, network, .. } = p;
            let role = if p.home { "home" } else { "custodian" };
            format!("\n  {role} {name}: {entity}, {jurisdiction}, provider {provider}, network {network}")
        };
        let parties = parties.iter().map(line).collect::<String>();
        format!("Signed by each cluster about itself (attested):{parties}{}", listed(&findings, &unknown))
    })?;
    Ok(match (findings.iter().any(Finding::is_open), unknown.is_empty()) {
        (true, _) => Exit::Failed,
        (false, false) => Exit::Usage,
        (false, true) => Exit::Ok,
    })
}

/// Checks the charter's policies against the local descriptors.
fn local_placement(context: &Context) -> Result<(Vec<Party>, Vec<Finding>), Failure> {
    let (deployment, trust) = (context.deployment()?, context.global.trust.as_deref());
    let none = || Failure::usage("no descriptors and no charter are known here", TRUST_NEXT);
    let store = deployment.trust(trust)?.ok_or_else(none)?;
    let charter = deployment.charter(trust)?.ok_or_else(none)?;
    let all = [ClusterRole::Home, ClusterRole::Custodian].map(|role| store.of_role(role));
    let parties: Vec<_> = all.iter().flatten().map(|d| party(d)).collect::<Result<_, _>>()?;
    let file = charter.policies();
    let described = store.custodians();
    if let Some(id) = charter.facts().custodians.keys().find(|id| !described.contains_key(id)) {
        return Err(Failure::usage(format!("the descriptor of {id} is missing"), TRUST_NEXT));
    }
    let policies = file.policies.values().map(|p| (p.policy.clone(), p.margins.write_margin));
    let findings = lint_placement(Vec::from_iter(policies), &parties, &file.blocs);
    Ok((parties, findings))
}

/// Shows each order's scope, approvals and releases.
pub(crate) fn orders(args: &Orders, context: &Context) -> CommandResult {
    let mut case = case(&args.bundle, context)?;
    let dir = args.bundle.is_dir().then(|| Dir::open(&args.bundle)).transpose()?;
    let _lock = dir.as_ref().map(lock).transpose()?;
    if let Some(documents) = &args.documents {
        let text = to_json(&with_documents(&case, documents)?)?;
        if let Some(dir) = &dir {
            dir.write(DOCUMENTS, &text)?;
        }
        case.overrides.insert(DOCUMENTS.into(), text);
    }
    let mut audit = match &dir {
        Some(dir) => conclude(dir, &case, args.policy.as_deref())?,
        None => case.examine(args.policy.as_deref(), Period::ALL)?,
    };
    audit.findings.retain(|f| f.code.is_of_orders());
    write_orders(&args.csv, &audit)?;
    restrict(&mut audit, &[Check::OrderDocuments, Check::OrderResults]);
    let at = |o: &OrderView| {
        let logs = audit.logs.iter();
        let of = logs.filter_map(|(c, log)| Some((c, log.tally.orders.get(&o.order)?)));
        let mut value = json!(o);
        value["at"] = of.map(|(c, fate)| (c.to_string(), json!(fate))).collect();
        value
    };
    let orders: Vec<_> = audit.orders.iter().map(at).collect();
    let value =
        json!({"orders": orders, "findings": audit.findings, "inconclusive": audit.inconclusive});
    context.show(&value, || {
        let orders = audit.orders.iter().map(|o| order_text(o, &audit)).collect::<String>();
        let count = counted(audit.orders.len(), "disclosure order");
        format!("{count}{orders}{}", listed(&audit.findings, &audit.inconclusive))
    })?;
    Ok(conclusion(&audit))
}

/// Writes one row for each order at each custodian, also if its signed text is missing.
fn write_orders(csv: &CsvArgs, audit: &Audit) -> Result<(), Failure> {
    let header = [
        "order",
        "issuer",
        "legal_basis",
        "from",
        "to",
        "chats",
        "accounts",
        "document",
        "custodian",
        "received",
        "approvals",
        "approved",
        "rejected",
        "withdrawn",
        "executed",
        "keys_released",
    ];
    let mut rows = Vec::new();
    for (custodian, log) in &audit.logs {
        for (id, progress) in &log.tally.orders {
            let order = audit.orders.iter().find(|o| o.order == *id);
            rows.push([
                id.to_string(),
                optional(order.map(|o| &o.issuer)),
                optional(order.map(|o| &o.legal_basis)),
                optional(order.map(|o| time(o.from_ms))),
                optional(order.map(|o| time(o.to_ms))),
                optional(order.map(|o| o.chats)),
                optional(order.map(|o| o.accounts)),
                optional(order.and_then(|o| o.kept.as_ref())),
                custodian.to_string(),
                time(progress.received_ms),
                progress.approvals.to_string(),
                optional(progress.approved_ms.map(time)),
                optional(progress.refused_ms.map(time)),
                optional(progress.withdrawn_ms.map(time)),
                optional(progress.executed_ms.map(time)),
                progress.keys.to_string(),
            ]);
        }
    }
    rows.sort();
    csv.write(header, rows)
}

fn order_text(o: &OrderView, audit: &Audit) -> String {
    let (order, basis) = (short(&o.order), one_line(&format!("{}, {}", o.issuer, o.legal_basis)));
    let (chats, accounts) = (counted(o.chats, "chat"), counted(o.accounts, "account"));
    let document = match &o.kept {
        Some(name) => format!("found: {name}"),
        None => format!("not given; its hash begins with {}", short(&o.document)),
    };
    let (from, to) = (time(o.from_ms), time(o.to_ms));
    let mut out = format!(
        "\norder {order}\n  {basis}: {chats}, {accounts}, {from} to {to}\n  document {document}"
    );
    for (custodian, log) in &audit.logs {
        let Some(fate) = log.tally.orders.get(&o.order) else { continue };
        out += &format!("\n  {custodian}: approved by {} officers", fate.approvals);
        if fate.withdrawn_ms.is_some() {
            out += ", withdrawn";
        }
        if let Some(at) = fate.executed_ms {
            let (at, keys, beyond) = (time(at), fate.keys, fate.beyond);
            out += &format!(
                "; {keys} shares released since {at}, {beyond} of them for epochs that also cover other dates"
            );
        }
    }
    out
}

fn write_findings(csv: &CsvArgs, all: &[TrackedFinding]) -> Result<(), Failure> {
    let header = [
        "id",
        "code",
        "severity",
        "evidence",
        "subject",
        "finding",
        "to_do",
        "first_found",
        "last_found",
        "state",
        "acknowledged_by",
        "acknowledged_at",
        "reason",
        "signed_by",
    ];
    let row = |TrackedFinding { finding: f, first_ms, last_ms, state }: &TrackedFinding| {
        let answer = f.acknowledged.as_ref();
        let state = match state {
            FindingState::Open => "open",
            FindingState::Acknowledged => "acknowledged",
            FindingState::Remedied { .. } => "resolved",
            FindingState::Expired { .. } => "expired",
        };
        [
            f.id.clone(),
            f.code.to_string(),
            f.severity.to_string().to_lowercase(),
            f.claim.to_string(),
            f.whom.clone() + &text::entries(f),
            f.what.clone(),
            f.next.clone(),
            time(*first_ms),
            time(*last_ms),
            state.to_owned(),
            optional(answer.map(|a| &a.by)),
            optional(answer.map(|a| time(a.at_ms))),
            optional(answer.map(|a| &a.reason)),
            optional(answer.map(|a| &a.auditor)),
        ]
    };
    csv.write(header, all.iter().map(row))
}

pub(crate) fn list(args: &List, context: &Context) -> CommandResult {
    // A mistyped directory must not look like an audit without findings.
    if !args.keep.join(FINDINGS).exists() {
        return Err(no_audit(&args.keep));
    }
    // Nobody signs the kept list, so findings and acknowledgements are checked again.
    let dir = Dir::open(&args.keep)?;
    let _lock = lock(&dir)?;
    let (_, audit) = examine(&args.keep, args.policy.as_deref(), Period::ALL, context)?;
    let mut kept = renew(read_findings(&dir)?, &audit);
    kept.retain(|k| args.all || !k.is_remedied());
    write_findings(&args.csv, &kept)?;
    context.show(&kept, || match kept.is_empty() {
        true => "No findings".into(),
        false => kept.iter().map(text::tracked).collect::<Vec<_>>().join("\n"),
    })?;
    if audit.inconclusive.is_empty() {
        return Ok(Exit::Ok);
    }
    remark(format!("This may be incomplete:{}", text::inconclusive(&audit.inconclusive)));
    Ok(Exit::Usage)
}

pub(crate) fn acknowledge(args: &Acknowledge, context: &Context) -> CommandResult {
    let (dir, key) = (super::kept(&args.keep)?, Arc::new(AuditorKey::load(&args.key)?));
    let _lock = lock(&dir)?;
    let case = super::continued(&dir, Some(key.clone()), context)?;
    let audit = case.examine(args.policy.as_deref(), Period::ALL)?;
    let open = select_open(&audit, &args.finding).map_err(|e| {
        Failure::new(
            Exit::Conflict,
            "finding_unknown",
            e,
            "`quorate audit run` lists the findings, and what to do",
        )
    })?;
    admitted_auditor(&key.public(), &audit.logs, &audit.about.present(&case.parties)).map_err(
        |e| {
            let next = "sign with a key that more than half of the custodians have admitted";
            Failure::new(Exit::Denied, "auditor_unknown", e, next)
        },
    )?;
    let mut signed = read_acknowledgements(&dir)?;
    for finding in &open {
        let answer = key.acknowledge(&audit.about.deployment, finding, (&args.by, &args.reason))?;
        signed.insert(finding.id.clone(), answer);
    }
    dir.write_json(ACKNOWLEDGEMENTS, &signed)?;
    let waiting = conclude(&dir, &case, args.policy.as_deref())?.open();
    context.done(&json!({"acknowledged": open.len(), "waiting": waiting}), || {
        let each: String = open
            .iter()
            .map(|f| format!("\n  {} {}  {}{}", f.id, f.code, f.whom, text::entries(f)))
            .collect();
        format!("Acknowledged {}:{each}\nStill open: {waiting}", counted(open.len(), "finding"))
    })
}
