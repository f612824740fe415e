//! `quorate audit possession`: whether custodians still have their shares.

use super::run::{Fetch, conclude, refresh};
use super::{case, conclusion};
use crate::audit::{AuditorKey, Case, Dir, Logs, possession, words};
use crate::commands::Context;
use crate::output::time;
use crate::progress::Progress;
use crate::telegram::import::Observer;
use quorate_client::exit::{CommandResult, Failure};
use quorate_core::policy::Policy;
use quorate_review::{Examined, PossessionView};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, clap::Args)]
pub struct PossessionArgs {
    #[command(flatten)]
    fetch: Fetch,
    /// Directory that `audit run` keeps; the next audit judges the answers again
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Number of keys to check, chosen at random
    #[arg(long, value_name = "N", default_value_t = 1024, conflicts_with = "all")]
    sample: usize,
    /// Check every key
    #[arg(long)]
    all: bool,
    /// Number of decoy chats to read afterwards: custodians cannot tell them from others. Missing ones are created. 0 trusts the custodians' answers
    #[arg(long, value_name = "N", default_value_t = 3)]
    decoys: usize,
}

pub(crate) async fn run(args: &PossessionArgs, context: &Context) -> CommandResult {
    let key = args.fetch.key.as_ref().ok_or_else(|| {
        let next = "give your auditor's key with --key FILE; the custodians' officers admit it";
        Failure::usage("custodians answer only auditors", next)
    })?;
    let key = Arc::new(AuditorKey::load(key)?);
    let client = (args.decoys > 0).then(|| context.client()).transpose()?;
    // Before the logs are fetched: they tell which keys the decoys have.
    let decoys = match &client {
        Some(client) => possession::decoys(&Dir::open(&args.keep)?, client, args.decoys).await?,
        None => Default::default(),
    };
    let dir = refresh(&args.fetch, &args.keep, context).await?;
    let known = case(&args.keep, context)?;
    let policy = known.log_policy(args.fetch.policy.as_deref())?;
    let sample = (!args.all).then_some(args.sample);
    let keys = possession::chosen(known.held_keys(&policy)?, &decoys, sample);
    let logs = Logs::of(&context.deployment()?, context.global.trust.as_deref())?;
    let shares = keys.iter().map(|k| k.by.len() as u64).sum();
    let progress = Progress::of("possession", "shares", shares, context.output.json);
    let answers = possession::ask(&logs, &key, &keys, &progress).await?;
    progress.end();
    let read = match &client {
        Some(client) => answers.read_decoys(client, &decoys, &policies(&known, context)?).await?,
        None => Vec::new(),
    };
    answers.keep(&dir, read)?;
    let case = case(&args.keep, context)?;
    let (mut audit, kept) = conclude(&dir, &case, args.fetch.policy.as_deref())?;
    let open = kept.iter().filter(|k| k.waits() && k.finding.code.is_of_possession()).count();
    audit.findings.retain(|f| f.code.is_of_possession());
    let value = json!({
        "possession": audit.possession, "findings": audit.findings, "waiting": open, "untold": audit.untold,
    });
    context.show(&value, || text(&audit))?;
    Ok(conclusion(open > 0, &audit))
}

/// The policies that keys are split under: from the home, else from the policy file known here.
fn policies(case: &Case, context: &Context) -> Result<Vec<Policy>, Failure> {
    let told = case.policies()?;
    if !told.is_empty() {
        return Ok(told);
    }
    let known = context.deployment()?.known(context.global.trust.as_deref())?;
    Ok(known.map_or_else(Vec::new, |k| k.policies().to_vec()))
}

fn view(p: &PossessionView) -> String {
    let mut out = format!("Shares that custodians opened at {}:", time(p.made_ms));
    for (custodian, n) in &p.found {
        let (asked, whole, decoys) = (n.asked, n.whole, n.decoys);
        out += &format!(
            "\n  {custodian}: {whole} of {asked} are complete (attested), {decoys} of them were tested with decoys"
        );
    }
    out += &words::margins(&p.margins);
    if let Some(first) = p.lost.first() {
        let lacking: Vec<_> = first.lacking.iter().map(ToString::to_string).collect();
        let by = if lacking.is_empty() { "others".into() } else { lacking.join(", ") };
        out += &format!(
            "\n  first incomplete key: {} of {}, missing at {by}",
            first.key,
            time(first.stored_ms)
        );
    }
    out
}

fn text(audit: &Examined) -> String {
    let mut out = match &audit.possession {
        Some(p) => view(p),
        None => "Fault tolerance is unknown: the home's policies were not given".into(),
    };
    if audit.possession.iter().flat_map(|p| p.found.values()).all(|n| n.decoys == 0) {
        out += "\n  no decoy was read: these numbers are only what the custodians say";
    }
    out + &words::findings(audit.findings.iter()) + &words::untold(audit)
}
