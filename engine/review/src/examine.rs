//! Runs all checks of an audit and collects their results.

use crate::checks::documents::{self, OrderView};
use crate::checks::drills::{self, DRILL, DrillReport, DrillView};
use crate::checks::fault_tolerance::{self, ToleranceCount};
use crate::checks::freezes::{self, FreezeSpan};
use crate::checks::log::{self, LogRead, LogView};
use crate::checks::possession::{self, PossessionView};
use crate::checks::register::{self, Metadata};
use crate::checks::{placement, receipts};
use crate::finding::{Code, Finding, Findings, Inconclusive, Notes};
use crate::input::{
    self, ABOUT, AuditInfo, AuditRequest, Files, HOME_POLICIES, HomePolicies, KnownPolicy,
    POLICY_FILE, Period, PolicyLine, ResultPart, Volume, log_file,
};
use crate::replay::ReplayedLogs;
use quorate_authz::officers::Statement;
use quorate_authz::orders::{Order, order_id};
use quorate_core::crypto::labels;
use quorate_core::policy::{Policy, declared_blocs};
use quorate_core::types::{ChatId, CustodianId, DeploymentId, KeyId, OrderId, PolicyId, Structure};
use quorate_protocol::api::audit::SubmittedOrders;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyView {
    pub id: PolicyId,
    /// Human-readable form.
    pub words: String,
    pub structure: Structure,
    pub write_margin: u8,
    pub in_use: bool,
}

/// The result of an audit. Optional fields are `None` if their input was not provided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Audit {
    pub about: AuditInfo,
    pub period: Period,
    pub logs: BTreeMap<CustodianId, LogView>,
    /// Number of receipts compared with the logs.
    pub receipts: Option<u64>,
    /// Data disclosed under orders in the period, by category.
    pub disclosed: Option<BTreeMap<String, Volume>>,
    pub metadata: Option<Metadata>,
    /// Freezes that began in the period.
    pub unavailable: Vec<FreezeSpan>,
    pub policies: Vec<PolicyView>,
    /// Key counts by fault tolerance, excluding keys that are being destroyed.
    pub margins: Vec<ToleranceCount>,
    pub orders: Vec<OrderView>,
    pub possession: Option<PossessionView>,
    pub drill: Option<DrillView>,
    /// Most severe first.
    pub findings: Vec<Finding>,
    /// Number of findings omitted from `findings`.
    pub more: u64,
    pub inconclusive: Vec<Inconclusive>,
}

impl Audit {
    /// Whether everything was checked and nothing is wrong.
    pub fn clean(&self) -> bool {
        self.inconclusive.is_empty() && self.more == 0 && !self.findings.iter().any(Finding::counts)
    }
}

/// Runs an audit. Fails only if `about.json` is missing or malformed.
pub fn examine(request: &AuditRequest<'_>) -> Result<Audit, String> {
    let files = request.files;
    let mut notes = Notes::default();
    let (about, read, all_orders) = read_logs(request, &mut notes)?;
    let logs = readable(&read);
    let custodians = request.parties.iter().filter(|p| !p.home).count();
    let home = policies(files, &mut notes);
    let answers = possession::read(request, &about, &logs, &mut notes);
    let mut found_shares = None;
    let (mut counted, mut metadata) = (None, None);
    let (mut margins, mut unavailable) = (Vec::new(), Vec::new());
    if let Some((home, known)) = &home {
        let blocs = blocs(files, &mut notes);
        for policy in known.iter().filter(|p| p.in_use) {
            placement::judge(policy, request.parties, &blocs, &mut notes.found);
            check_approved(policy, &logs, &mut notes.found);
        }
        // If a log is missing or pruned, every key would appear to have lost a share.
        let whole = logs.values().all(|(log, _)| log.from == 0);
        if logs.len() == custodians && whole {
            let lacks =
                |c: &CustodianId, k: &KeyId| answers.as_ref().is_some_and(|a| a.lacks(c, k));
            margins = fault_tolerance::count(known, &logs, &lacks, about.made_ms, &mut notes.found);
        }
        found_shares = answers.map(|a| a.view(known, &logs));
        if let Some(all) = notes.ok("home", input::receipts(files)) {
            receipts::compare(&about, &home.home, &all, request.parties, &logs, &mut notes);
            counted = Some(all.len() as u64);
        }
        let missing = || "its register of metadata disclosures was not provided".to_owned();
        metadata = (notes.ok("home", request.register.ok_or_else(missing))).map(|all| {
            register::check(&about, &home.home, all, &request.period, &logs, &mut notes)
        });
        unavailable = freezes::spans(known, &logs, &request.period);
    }
    let disclosed = request.results.map(|parts| {
        check_results(parts, &logs, &mut notes.found);
        let volumes =
            parts.iter().filter(|p| request.period.has(p.made_ms)).flat_map(|p| &p.volumes);
        Volume::totals(volumes.map(|(category, volume)| (category.as_str(), *volume)))
    });
    let drill = drill(files, &home, &logs, &mut notes);
    // If no log has a release under an order, the disclosed volume is known to be zero.
    let ordered = |v: &LogView| v.tally.released.contains_key("order");
    let nothing = logs.len() == custodians
        && (read.iter()).all(|(_, l)| l.view.from == 0 && !ordered(&l.view));
    let disclosed = disclosed.or_else(|| nothing.then(BTreeMap::new));
    let views = home.map_or_else(Vec::new, |(_, known)| known.iter().map(view).collect());
    let mut all = BTreeMap::new();
    for (custodian, log) in read {
        notes.found.absorb(log.replay.found);
        all.insert(custodian, log.view);
    }
    let orders = documents::orders(files, all_orders, &all, &mut notes);
    notes.inconclusive.sort();
    notes.inconclusive.dedup();
    let more = notes.found.more;
    Ok(Audit {
        about,
        period: request.period,
        logs: all,
        receipts: counted,
        disclosed,
        metadata,
        unavailable,
        policies: views,
        margins,
        orders,
        possession: found_shares,
        drill,
        findings: notes.found.sorted(),
        more,
        inconclusive: notes.inconclusive,
    })
}

type Logs = Vec<(CustodianId, LogRead)>;

/// Reads all logs that have a trusted checkpoint, and the custodians' signed orders.
fn read_logs(
    request: &AuditRequest<'_>,
    notes: &mut Notes,
) -> Result<(AuditInfo, Logs, BTreeMap<OrderId, Order>), String> {
    let about: AuditInfo =
        input::read_json(request.files, ABOUT)?.ok_or("there is no about.json")?;
    for (whom, why) in &about.missing {
        notes.inconclusive(whom, why.clone());
    }
    let (mut read, mut all) = (Vec::new(), BTreeMap::new());
    for party in request.parties.iter().filter(|p| !p.home) {
        let Ok(custodian) = CustodianId::new(&party.name) else {
            continue;
        };
        let signed_orders = read_orders(request.files, &about.deployment, &custodian, notes);
        all.extend(signed_orders.clone());
        let log = log::read(request, &about, (party, &custodian), signed_orders, notes);
        read.extend(log.map(|log| (custodian, log)));
    }
    Ok((about, read, all))
}

fn readable(read: &Logs) -> ReplayedLogs<'_> {
    let whole = read.iter().filter(|(_, log)| log.view.read);
    whole.map(|(custodian, log)| (custodian, (&log.replay, log.view.size))).collect()
}

/// A key that custodians hold shares of, according to their logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldKey {
    pub key: KeyId,
    /// `None` if no log discloses the chat.
    pub chat: Option<ChatId>,
    pub by: BTreeSet<CustodianId>,
}

/// Lists all held keys, sorted by id. Fails like [`examine()`].
pub fn held_keys(request: &AuditRequest<'_>) -> Result<Vec<HeldKey>, String> {
    let (_, read, _) = read_logs(request, &mut Notes::default())?;
    let mut out: BTreeMap<KeyId, HeldKey> = BTreeMap::new();
    for (custodian, (log, _)) in readable(&read) {
        let live = log.shares.iter().filter(|(_, s)| s.destroyed.is_none());
        for (key, share) in live {
            let none = || HeldKey { key: *key, chat: None, by: BTreeSet::new() };
            let one = out.entry(*key).or_insert_with(none);
            one.chat = one.chat.or(share.chat);
            one.by.insert(custodian.clone());
        }
    }
    Ok(out.into_values().collect())
}

fn drill(
    files: &dyn Files,
    home: &Option<(HomePolicies, Vec<KnownPolicy>)>,
    logs: &ReplayedLogs<'_>,
    notes: &mut Notes,
) -> Option<DrillView> {
    let record: DrillReport = notes.ok("drill", input::read_json(files, DRILL))??;
    let known = home.iter().flat_map(|(_, known)| known);
    let policies: Vec<&Policy> = known.map(|k| &k.policy).collect();
    let (view, found, inconclusive) = drills::judge_drill(&record, &policies);
    notes.found.extend(found);
    for what in inconclusive {
        notes.inconclusive("drill", what);
    }
    drills::compare(&record, logs, notes);
    Some(view)
}

/// Reads a custodian's signed orders. Their ids are recomputed from their bytes.
fn read_orders(
    files: &dyn Files,
    deployment: &DeploymentId,
    custodian: &CustodianId,
    notes: &mut Notes,
) -> BTreeMap<OrderId, Order> {
    let file = input::read_json::<SubmittedOrders>(files, &log_file(custodian, "orders"));
    let mut out = BTreeMap::new();
    for record in &notes.ok(custodian.as_str(), file).flatten().unwrap_or_default().orders {
        let id = order_id(record);
        let signed = record.signers(labels::SIGN_OFFICER, deployment);
        match (Statement::read(record), signed) {
            (Ok(Statement::Order(order)), Ok(by)) if by.contains(&order.submitted_by.0) => {
                out.insert(id, order);
            }
            _ => notes.inconclusive(custodian.as_str(), format!("order {id} is invalid")),
        }
    }
    out
}

fn blocs(files: &dyn Files, notes: &mut Notes) -> BTreeMap<String, BTreeSet<CustodianId>> {
    let text = files.read(POLICY_FILE).and_then(|bytes| {
        let text = String::from_utf8(bytes.unwrap_or_default()).map_err(|e| e.to_string())?;
        declared_blocs(&text).map_err(|e| e.to_string())
    });
    notes.ok("policy file", text).unwrap_or_default()
}

fn policies(files: &dyn Files, notes: &mut Notes) -> Option<(HomePolicies, Vec<KnownPolicy>)> {
    let missing = || "its receipts and policies were not provided".to_owned();
    let file = input::read_json(files, HOME_POLICIES).and_then(|file| file.ok_or_else(missing));
    let home: HomePolicies = notes.ok("home", file)?;
    let decode = |line: &PolicyLine| {
        let policy = line.decode().and_then(|policy| match policy.id() == line.id {
            true => Ok(policy),
            false => Err("its content does not match its id".into()),
        });
        let policy = notes.ok("home", policy.map_err(|e| format!("policy {}: {e}", line.id)))?;
        Some(KnownPolicy { policy, write_margin: line.write_margin, in_use: line.in_use })
    };
    let known = home.policies.iter().filter_map(decode).collect();
    Some((home, known))
}

/// Checks that each entry cited by an order's result really released shares.
fn check_results(parts: &[ResultPart], logs: &ReplayedLogs<'_>, found: &mut Findings) {
    for part in parts {
        for (custodian, entry) in &part.releases {
            let Some((log, _)) = logs.get(custodian) else {
                continue;
            };
            if *entry >= log.from && !log.releases.get(entry).is_some_and(|r| r.released) {
                let what =
                    format!("the result of order {} cites an entry without a release", part.order);
                found.add(Code::ResultContradicted, custodian.as_str(), vec![*entry], what);
            }
        }
    }
}

fn check_approved(known: &KnownPolicy, logs: &ReplayedLogs<'_>, found: &mut Findings) {
    let id = known.policy.id();
    for custodian in known.policy.custodians() {
        let Some((log, _)) = logs.get(&custodian) else {
            continue;
        };
        if log.from == 0 && !log.policies.contains(&id) {
            let what = format!("the home uses policy {id}, which this custodian has not approved");
            found.add(Code::PolicyNotApproved, custodian.as_str(), Vec::new(), what);
        }
    }
}

fn view(known: &KnownPolicy) -> PolicyView {
    PolicyView {
        id: known.policy.id(),
        words: known.policy.to_string(),
        structure: known.policy.structure().clone(),
        write_margin: known.write_margin,
        in_use: known.in_use,
    }
}
