//! `quorate audit run|export|verify`.

use super::fetch::{Sources, begin, lock, remember, start_over};
use super::release::ReleasesArgs;
use super::statement::StatementArgs;
use super::{conclusion, continued, drill, examine, possession};
use crate::commands::Context;
use crate::commands::args::ReceivedArgs;
use quorate_audit::files::{CHAIN_BUNDLES_MAX, OnDisk};
use quorate_audit::{Case, Dir, collect, files, text};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_review::{Audit, BundleChain, Check, DAY_MS, Inconclusive, Period, RELEASES};
use quorate_terminal::output::remark;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub struct Fetch {
    #[command(flatten)]
    pub(crate) sources: Sources,
    /// Make no drill and no possession check, which create test chats and log entries; use the kept results
    #[arg(long)]
    read_only: bool,
}

#[derive(Debug, clap::Args)]
pub struct Run {
    #[command(flatten)]
    fetch: Fetch,
    /// Keep everything in this directory; the next audit fetches and reads only what is new
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
    /// Fetch all disclosed fields and receipts again, and read each log from its first entry
    #[arg(long)]
    from_start: bool,
}

#[derive(Debug, clap::Args)]
pub struct Export {
    #[command(flatten)]
    fetch: Fetch,
    /// The new bundle
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Replace the file that --out names
    #[arg(long)]
    force: bool,
    /// Directory that `audit run` keeps: only what is new is fetched
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Leave out what this earlier bundle has. Whoever reads the new one needs both in one directory
    #[arg(long, value_name = "BUNDLE", requires = "keep")]
    after: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct Verify {
    /// A bundle from `audit export`, or a directory that `audit run` keeps
    bundle: PathBuf,
    /// Log policy file: whose cosignatures are required [default: more than half of the other custodians]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    releases: ReleasesArgs,
    #[command(flatten)]
    signed: StatementArgs,
    #[command(flatten)]
    received: ReceivedArgs,
}

/// Collects every input that can be reached, and audits them.
async fn collect_all(args: &Fetch, dir: &Dir, context: &Context) -> Result<(Case, Audit), Failure> {
    let sources = &args.sources;
    let (case, first) = sources.fetch_and_examine(dir, context).await?;
    if args.read_only || !test_shares(sources, (dir, &first), context).await? {
        return Ok((case, first));
    }
    let case = continued(dir, sources.key()?, context)?;
    let mut audit = case.examine(sources.policy.as_deref(), Period::ALL)?;
    // To the user, both passes are one audit.
    for (id, log) in &mut audit.logs {
        log.continued_at = log.continued_at.min(first.logs.get(id).and_then(|l| l.continued_at));
    }
    Ok((case, audit))
}

/// Makes a drill and a possession check each day. Returns whether `dir` may have changed.
async fn test_shares(
    sources: &Sources,
    (dir, audit): (&Dir, &Audit),
    context: &Context,
) -> Result<bool, Failure> {
    let logs = || audit.present_logs().map(|(_, log)| log);
    if !logs().all(|log| log.read) || logs().all(|log| log.shares == 0) {
        return Ok(false);
    }
    let unusable = |check| audit.inconclusive.iter().any(|u| u.check == check);
    let due = |check, made_ms: Option<u64>| {
        unusable(check) || made_ms.is_none_or(|ms| now_ms().abs_diff(ms) > DAY_MS)
    };
    // Without all custodians and a correct clock, the tests would fail for a known reason.
    if audit.inconclusive.iter().any(|u| Check::Date.needs(u.check))
        || !logs().all(|log| log.trusted)
    {
        let what = "the test was not made, because the logs could not be confirmed";
        let next = "resolve what this audit says about the logs, and run it again";
        let mut skipped = [Check::Drill, Check::Possession].into_iter().filter(|c| unusable(*c));
        skipped.try_for_each(|check| {
            collect::record_missing(dir, Inconclusive::new(check, "auditor", what, next))
        })?;
        return Ok(true);
    }
    // For each test that is due: why it was not possible. Empty if it was made.
    let mut outcomes: Vec<Vec<Inconclusive>> = Vec::new();
    let failed = |check, whom: &str, e: Failure| vec![collect::gap(check, whom, &e)];
    for (id, home) in audit.present_homes() {
        if due(Check::Drill, home.drill.as_ref().map(|d| d.made_ms)) {
            let outcome = drill::for_audit(id, dir, sources.wait(), context).await;
            outcomes.push(outcome.unwrap_or_else(|e| failed(Check::Drill, id.as_str(), e)));
        }
    }
    // Answers cannot be judged without the home's policies.
    let judged = !audit.policies.is_empty();
    if judged && due(Check::Possession, audit.possession.as_ref().map(|p| p.made_ms)) {
        let outcome = possession::for_audit(sources, dir, context).await;
        outcomes.push(
            outcome.map_or_else(|e| failed(Check::Possession, "auditor", e), |()| Vec::new()),
        );
    }
    if outcomes.iter().any(Vec::is_empty) {
        // The logs must record what the tests did.
        sources.fetch(dir, context).await?;
    }
    let was_due = !outcomes.is_empty();
    for gap in outcomes.into_iter().flatten() {
        if unusable(gap.check) {
            collect::record_missing(dir, gap)?;
        } else {
            let (title, what, next) = (gap.check.title(), gap.what, gap.next);
            remark(format!("Could not repeat the check \"{title}\": {what}\n  next: {next}"));
        }
    }
    Ok(was_due)
}

fn value(case: &Case, audit: &Audit) -> Value {
    let mut out = json!(audit);
    out["clean"] = json!(audit.clean());
    out["age_ms"] = json!(now_ms().saturating_sub(audit.date.ms));
    out["waiting"] = json!(audit.open());
    out["keep_until_ms"] = json!(audit.keep_until_ms());
    out["bundle"] = json!(case.id);
    out["to_compare"] = json!(case.to_compare);
    out
}

/// Makes a whole audit in the directory `keep`, which the caller has locked.
pub(crate) async fn audit(
    args: &Fetch,
    keep: &Path,
    context: &Context,
) -> Result<(Case, Audit), Failure> {
    let dir = begin(keep, context)?;
    let (case, audit) = collect_all(args, &dir, context).await?;
    Ok((case, remember(&dir, audit)?))
}

pub(crate) async fn run(args: &Run, context: &Context) -> CommandResult {
    let dir = Dir::open(&args.keep)?;
    let _lock = lock(&dir)?;
    if args.from_start {
        start_over(&dir, context)?;
    }
    let (case, audit) = audit(&args.fetch, &args.keep, context).await?;
    context.show(&value(&case, &audit), || text::audit(&case, &audit))?;
    Ok(conclusion(&audit))
}

/// Opens the bundle that the new one at `out` will continue.
fn earlier_bundle(path: &Path, out: &Path) -> Result<BundleChain<OnDisk>, Failure> {
    if out.exists() {
        let what = format!("{} exists, and the new bundle may need it", out.display());
        return Err(Failure::usage(what, "with --after, choose a new name for --out"));
    }
    let chain = files::open_chain(path)?;
    if chain.0.len() >= CHAIN_BUNDLES_MAX {
        let what = format!("{CHAIN_BUNDLES_MAX} bundles continue one another, which is the limit");
        return Err(Failure::usage(what, "export a whole bundle, without --after"));
    }
    Ok(chain)
}

pub(crate) async fn export(args: &Export, context: &Context) -> CommandResult {
    if args.out.symlink_metadata().is_ok() && !args.force {
        let what =
            format!("{} exists, and may be the evidence of an earlier audit", args.out.display());
        return Err(Failure::usage(what, "choose another name, or replace it with --force"));
    }
    let temporary = crate::commands::temporary_dir("quorate-audit-")?;
    let dir = Dir::open(args.keep.as_deref().unwrap_or(temporary.path()))?;
    let _lock = lock(&dir)?;
    let earlier = args.after.as_deref().map(|path| earlier_bundle(path, &args.out)).transpose()?;
    // A whole bundle must show what the custodians serve today, also of old entries.
    if earlier.is_none() {
        start_over(&dir, context)?;
    }
    let missing = collect_all(&args.fetch, &dir, context).await?.1.inconclusive;
    collect::load_contradicted_baselines(&dir)?;
    earlier.iter().try_for_each(|chain| collect::require_continuation(&dir, chain))?;
    let id =
        files::pack(&dir, (collect::bundle_files(&dir)?, earlier.as_ref()), &args.out, args.force)?;
    context.show(&json!({"file": args.out, "bundle": id, "missing": missing}), || {
        format!("Wrote {}\n  bundle {id}{}", args.out.display(), text::inconclusive(&missing))
    })?;
    Ok(if missing.is_empty() { Exit::Ok } else { Exit::Partial })
}

pub(crate) fn verify(args: &Verify, context: &Context) -> CommandResult {
    let context = &args.received.apply(context);
    let policy = args.policy.as_deref();
    let (mut case, mut audit) = examine(&args.bundle, policy, Period::ALL, context)?;
    // The auditor signed the conclusion without the manifests that are given here.
    args.signed.check(&case, &audit)?;
    if let Some(manifests) = args.releases.merge(&case)? {
        case.overrides.insert(RELEASES.into(), files::to_json(&manifests)?);
        audit = case.examine(policy, Period::ALL)?;
    }
    context.show(&value(&case, &audit), || text::audit(&case, &audit))?;
    Ok(conclusion(&audit))
}
