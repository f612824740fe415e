//! `quorate audit placement|orders|findings|acknowledge`.

use super::fetch::{FINDINGS, conclude, read_findings, with_documents};
use super::{case, conclusion, examine, restrict};
use crate::audit::case::party;
use crate::audit::files::to_json;
use crate::audit::{Dir, text};
use crate::commands::Context;
use crate::output::time;
use quorate_client::accounts::trust::TRUST_NEXT;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_client::small_file::read_limited;
use quorate_core::policy::{Facts, Policy, declared_blocs, load};
use quorate_net::config::ClusterRole;
use quorate_net::pki::facts;
use quorate_review::{
    Audit, Check, DOCUMENTS, Finding, FindingState, Inconclusive, OrderView, Party, Period,
    lint_placement, undeclared_placement,
};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct Placement {
    /// A bundle, or the directory that `audit run` keeps [default: the descriptors and policy file known here]
    #[arg(long, value_name = "PATH")]
    bundle: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct Orders {
    /// A bundle, or the directory that `audit run` keeps
    #[arg(long, value_name = "PATH")]
    bundle: PathBuf,
    /// Directory of the served documents; each executed order must match one. A kept directory remembers their hashes
    #[arg(long, value_name = "DIR")]
    documents: Option<PathBuf>,
    /// Log policy file: whose cosignatures are required [default: more than half of the other custodians]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct List {
    /// Directory that `audit run` keeps
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Include findings that are resolved
    #[arg(long)]
    all: bool,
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
}

fn listed(findings: &[Finding], inconclusive: &[Inconclusive]) -> String {
    match findings.is_empty() && inconclusive.is_empty() {
        true => "\n  nothing is wrong".into(),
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
            (case.parties, audit.findings)
        }
        None => {
            let (policies, parties, text) = local_policies(context)?;
            let findings =
                lint_placement(policies, &parties, &declared_blocs(&text).map_err(unreadable)?);
            (parties, findings)
        }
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
    Ok(match (findings.iter().any(Finding::counts), unknown.is_empty()) {
        (true, _) => Exit::Failed,
        (false, false) => Exit::Usage,
        (false, true) => Exit::Ok,
    })
}

fn unreadable(e: impl std::fmt::Display) -> Failure {
    Failure::usage(e.to_string(), "`quorate policy lint` shows the details")
}

type LocalPolicies = (Vec<(Policy, u8)>, Vec<Party>, String);

/// Loads the local descriptors and policy file.
///
/// Loading would reject shared owners and countries. They are masked here, so that the placement
/// check can report them as findings.
fn local_policies(context: &Context) -> Result<LocalPolicies, Failure> {
    let (deployment, trust) = (context.deployment()?, context.global.trust.as_deref());
    let none = || Failure::usage("no descriptors and no policy file are known here", TRUST_NEXT);
    let store = deployment.trust(trust)?.ok_or_else(none)?;
    let path = deployment.policy_file(trust)?.ok_or_else(none)?;
    let text = read_limited(&path).map_err(|e| Failure::file("read", &path, &e))?;
    let text = String::from_utf8_lossy(&text).into_owned();
    let all = [ClusterRole::Home, ClusterRole::Custodian].map(|role| store.of_role(role));
    let parties = all.iter().flatten().map(|d| party(d)).collect::<Result<_, _>>()?;
    let mut apart: Facts = facts(&store, all[0].first().ok_or_else(none)?);
    for (id, facts) in &mut apart.custodians {
        facts.entity = format!("owner of {id}");
        facts.jurisdiction = format!("country of {id}");
        (facts.provider, facts.network) = (None, None);
    }
    let policies = load(&text, &apart).map_err(unreadable)?.policies.into_values();
    Ok((policies.map(|p| (p.policy, p.margins.write_margin)).collect(), parties, text))
}

/// Shows each order's scope, approvals and releases.
pub(crate) fn orders(args: &Orders, context: &Context) -> CommandResult {
    let mut case = case(&args.bundle, context)?;
    let dir = args.bundle.is_dir().then(|| Dir::open(&args.bundle)).transpose()?;
    if let Some(documents) = &args.documents {
        let text = to_json(&with_documents(&case, documents)?)?;
        if let Some(dir) = &dir {
            dir.write(DOCUMENTS, &text)?;
        }
        case.overrides.insert(DOCUMENTS.into(), text);
    }
    let of = |f: &Finding| f.code.is_of_orders();
    let (mut audit, open) = match &dir {
        Some(dir) => {
            let (audit, kept) = conclude(dir, &case, args.policy.as_deref())?;
            (audit, kept.iter().any(|k| k.needs_attention() && of(&k.finding)))
        }
        None => {
            let audit = case.examine(args.policy.as_deref(), Period::ALL)?;
            let open = audit.findings.iter().any(|f| f.counts() && of(f));
            (audit, open)
        }
    };
    audit.findings.retain(of);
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
        let count = audit.orders.len();
        format!("{count} disclosure orders{orders}{}", listed(&audit.findings, &audit.inconclusive))
    })?;
    Ok(conclusion(open, &audit))
}

fn order_text(o: &OrderView, audit: &Audit) -> String {
    let OrderView { order, issuer, legal_basis, chats, accounts, .. } = o;
    let document = match &o.kept {
        Some(name) => format!("found: {name}"),
        None => format!("not given; BLAKE3 {}", o.document),
    };
    let (from, to) = (time(o.from_ms), time(o.to_ms));
    let mut out = format!(
        "\norder {order}\n  {issuer}, {legal_basis}: {chats} chats, {accounts} accounts, {from} to {to}\n  document {document}"
    );
    for (custodian, log) in &audit.logs {
        let Some(fate) = log.tally.orders.get(order) else { continue };
        out += &format!("\n  {custodian}: approved by {} officers", fate.approvals);
        if fate.withdrawn_ms.is_some() {
            out += ", withdrawn";
        }
        if let Some(at) = fate.executed_ms {
            let (at, keys, beyond) = (time(at), fate.keys, fate.beyond);
            out += &format!(
                "; keys of {keys} epochs released since {at}, {beyond} of them also cover other dates"
            );
        }
    }
    out
}

pub(crate) fn list(args: &List, context: &Context) -> CommandResult {
    let mut kept = read_findings(&Dir::open(&args.keep)?)?;
    kept.retain(|k| args.all || !matches!(k.state, FindingState::Remedied { .. }));
    context.done(&kept, || match kept.is_empty() {
        true => "No findings".into(),
        false => kept.iter().map(text::tracked).collect::<Vec<_>>().join("\n"),
    })
}

pub(crate) fn acknowledge(args: &Acknowledge, context: &Context) -> CommandResult {
    let dir = Dir::open(&args.keep)?;
    let mut kept = read_findings(&dir)?;
    let by = (args.by.as_str(), args.reason.as_str());
    let n = quorate_review::acknowledge(&mut kept, &args.finding, by, now_ms());
    let n = n.map_err(|e| {
        Failure::new(Exit::Conflict, "finding_unknown", e, "`quorate audit findings` lists them")
    })?;
    dir.write_json(FINDINGS, &kept)?;
    let value = json!({"acknowledged": n});
    context.done(&value, || format!("Acknowledged {n} findings. The next audit checks them again"))
}
