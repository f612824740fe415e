//! `quorate audit possession`: whether custodians still have their shares.

use super::fetch::{Sources, begin, conclude, lock};
use super::{conclusion, continued, known_policies, newest_logs, restrict};
use crate::commands::Context;
use crate::sample::new_chat;
use quorate_audit::{Case, Dir, collect, possession, text};
use quorate_client::Client;
use quorate_client::client::ClientError;
use quorate_client::deployment::HomeFile;
use quorate_client::exit::{CommandResult, Failure};
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, HomeId};
use quorate_protocol::code::ErrorCode;
use quorate_review::{Audit, Check, PossessionView, names, read_json};
use quorate_terminal::output::{remark, time};
use quorate_terminal::progress::Progress;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

const SAMPLE: usize = 1024;
const DECOY_CHATS: usize = 3;

#[derive(Debug, clap::Args)]
pub struct PossessionArgs {
    #[command(flatten)]
    fetch: Sources,
    /// Directory that `audit run` keeps; the next audit judges the answers again
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Number of keys to check, chosen at random
    #[arg(long, value_name = "N", default_value_t = SAMPLE, conflicts_with = "all")]
    sample: usize,
    /// Check every key
    #[arg(long)]
    all: bool,
    /// Number of decoy chats at each home to read afterwards: custodians cannot tell them from others. Missing ones are created. 0 trusts the custodians' answers
    #[arg(long, value_name = "N", default_value_t = DECOY_CHATS)]
    decoys: usize,
}

/// Makes the check with its defaults. Without an account there are no decoys, and the audit says so.
pub(super) async fn for_audit(
    sources: &Sources,
    dir: &Dir,
    context: &Context,
) -> Result<(), Failure> {
    check(sources, dir, Some(SAMPLE), (clients(context).unwrap_or_default(), DECOY_CHATS), context)
        .await
}

/// Connects to each home. A custodian could tell decoys from other keys if only one home had any.
fn clients(context: &Context) -> Result<Vec<(HomeId, Client)>, Failure> {
    let (deployment, trust) = (context.deployment()?, context.global.trust.as_deref());
    let homes: Vec<_> = deployment.file.homes.iter().map(HomeFile::id).collect::<Result<_, _>>()?;
    let present = homes.iter().filter(|home| collect::is_chartered(&deployment, trust, home));
    present.map(|home| super::client_at(Some(home), context)).collect()
}

/// Asks the custodians about `sample` keys, or all, and keeps their answers in `dir`.
async fn check(
    sources: &Sources,
    dir: &Dir,
    sample: Option<usize>,
    (clients, decoy_chats): (Vec<(HomeId, Client)>, usize),
    context: &Context,
) -> Result<(), Failure> {
    let key = sources.key()?.ok_or_else(|| {
        let next = "give your auditor's key with --key FILE; the custodians' officers admit it";
        Failure::usage("custodians answer only auditors", next)
    })?;
    // Create decoys first, because their key ids are taken from the fetched logs.
    let (mut by_home, mut missing) = (Vec::new(), Vec::new());
    for (home, client) in &clients {
        match decoys(dir, (home, client), decoy_chats).await {
            Ok(chats) => by_home.push((home, client, chats)),
            Err(e) => missing.push(collect::gap(Check::Possession, home.as_str(), &e)),
        }
    }
    let decoys = by_home.iter().flat_map(|(.., chats)| chats).copied().collect();
    let (known, _) = sources.fetch_and_examine(dir, context).await?;
    let keys = possession::chosen(known.held_keys(sources.policy.as_deref())?, &decoys, sample);
    let logs = newest_logs(&known.custodians, context)?.without(&known.about.ended);
    let shares = keys.iter().map(|k| k.by.len() as u64).sum();
    let progress = Progress::of("possession", "shares", shares, context.output.json);
    let mut answers = possession::ask(&logs, &key, &keys, &progress).await?;
    progress.end();
    let mut read = Vec::new();
    for (home, client, chats) in by_home {
        let (policies, ended) = (policies(&known, home, context)?, &known.about.ended);
        match answers.read_decoys((home, client), &chats, &policies, ended).await {
            Ok(shares) => read.extend(shares),
            Err(e) => missing.push(collect::gap(Check::Possession, home.as_str(), &e)),
        }
    }
    answers.missing.extend(missing);
    answers.keep(dir, read)
}

pub(crate) async fn run(args: &PossessionArgs, context: &Context) -> CommandResult {
    let clients = if args.decoys > 0 { clients(context)? } else { Vec::new() };
    let _lock = lock(&Dir::open(&args.keep)?)?;
    let (dir, sample) = (begin(&args.keep, context)?, (!args.all).then_some(args.sample));
    check(&args.fetch, &dir, sample, (clients, args.decoys), context).await?;
    let case = continued(&dir, args.fetch.key()?, context)?;
    let mut audit = conclude(&dir, &case, args.fetch.policy.as_deref())?;
    audit.findings.retain(|f| f.code.is_of_possession());
    restrict(&mut audit, &[Check::Possession]);
    let value = json!({
        "possession": audit.possession, "findings": audit.findings, "waiting": audit.open(), "inconclusive": audit.inconclusive,
    });
    context.show(&value, || text(&audit))?;
    Ok(conclusion(&audit))
}

/// Returns the home's policies, or else those of the local policy file.
fn policies(case: &Case, home: &HomeId, context: &Context) -> Result<Vec<Policy>, Failure> {
    let reported = case.policies(home)?;
    if reported.is_empty() { known_policies(context) } else { Ok(reported) }
}

fn view(p: &PossessionView) -> String {
    let mut out = format!("Possession check at {}:", time(p.made_ms));
    for (custodian, n) in &p.found {
        let (asked, whole, decoys) = (n.asked, n.whole, n.decoys);
        out += &format!(
            "\n  {custodian}: {whole} of {asked} are complete (attested), {decoys} of them were tested with decoys"
        );
    }
    out += &text::margins(&p.margins);
    if let Some(first) = p.lost.first() {
        let by = if first.lacking.is_empty() { "others".into() } else { names(&first.lacking) };
        let (key, stored) = (first.key, time(first.stored_ms));
        out += &format!("\n  first incomplete key: {key} of {stored}, missing at {by}");
    }
    out
}

fn text(audit: &Audit) -> String {
    let mut out = match &audit.possession {
        Some(p) => view(p),
        None => "Fault tolerance is unknown: the home's policies were not given".into(),
    };
    if audit.possession.iter().flat_map(|p| p.found.values()).all(|n| n.decoys == 0) {
        out += "\n  no decoy was read: these numbers are only what the custodians say";
    }
    out + &text::findings(&audit.findings) + &text::inconclusive(&audit.inconclusive)
}

/// The file in the audit directory that lists the decoy chats of each home.
const DECOYS: &str = "decoys.json";

/// Titles and first messages of decoys. Only the home sees them.
const TITLES: [&str; 6] = ["Sunday", "Flat", "Trip", "Books", "Football", "Garden"];

/// Returns a home's decoy chats, and creates new ones until there are `wanted`.
async fn decoys(
    dir: &Dir,
    (home, client): (&HomeId, &Client),
    wanted: usize,
) -> Result<BTreeSet<ChatId>, Failure> {
    let unusable = |e: String| {
        Failure::usage(e, "remove decoys.json from that directory to create new decoys")
    };
    let mut all: BTreeMap<HomeId, BTreeSet<ChatId>> =
        read_json(dir, DECOYS).map_err(unusable)?.unwrap_or_default();
    let mut known = all.remove(home).unwrap_or_default();
    // A restore loses the chats that are newer than its backup.
    for chat in known.clone() {
        let found = client.chat(&chat.to_string(), false).await;
        if matches!(found, Err(ClientError::Problem(p)) if p.code == ErrorCode::NotFound) {
            remark(format!("Replacing decoy {chat}, which home {home} no longer has."));
            known.remove(&chat);
        }
    }
    let before = known.len();
    while known.len() < wanted {
        let title = TITLES[known.len() % TITLES.len()];
        let chat = new_chat(client, title, &format!("{title}?")).await?;
        known.insert(chat.parse::<ChatId>().map_err(|e| unusable(e.to_string()))?);
        all.insert(home.clone(), known.clone());
        dir.write_json(DECOYS, &all)?;
    }
    collect::record_test_chats(dir, known.iter().copied())?;
    if known.len() > before {
        // Wait until the logs show the new shares. Custodians publish every 250 ms.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(known)
}
