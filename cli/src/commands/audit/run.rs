//! `quorate audit run|export|verify`.

use super::statement::StatementArgs;
use super::{case, conclusion, examine, has_findings, logs};
use crate::audit::collect::{Journal, load_baseline, save_baseline};
use crate::audit::{AuditorKey, Case, Collector, Dir, files, results, text};
use crate::commands::Context;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_review::{Audit, Period, TrackedFinding, read_json, renew};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file in the audit directory that tracks findings.
pub(super) const FINDINGS: &str = "findings.json";
const JOURNAL_BYTES_MAX: u64 = 4 << 30;

#[derive(Debug, clap::Args)]
pub struct Fetch {
    /// Your auditor's key, which the custodians' officers admitted; without it only hashes are checked
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// File that the home's operator wrote with `audit journal` [default: ask the home's operator plane]
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    /// Result of a disclosure order, as `order execute` wrote it; repeat for more
    #[arg(long = "result", value_name = "DIR")]
    results: Vec<PathBuf>,
    /// Log policy file: whose cosignatures are required [default: only each log's own signature]
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct Run {
    #[command(flatten)]
    fetch: Fetch,
    /// Keep everything in this directory; the next audit fetches only what is new and compares
    #[arg(long, value_name = "DIR")]
    keep: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct Export {
    #[command(flatten)]
    fetch: Fetch,
    /// The new bundle
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Directory that `audit run` keeps: only what is new is fetched
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct Verify {
    /// A bundle from `audit export`, or a directory that `audit run` keeps
    bundle: PathBuf,
    /// Log policy file: whose cosignatures are required
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    signed: StatementArgs,
}

async fn fetch(args: &Fetch, dir: &Dir, context: &Context) -> Result<Vec<String>, Failure> {
    let logs = logs(context)?;
    args.results.iter().try_for_each(|path| results::check(path))?;
    let collector = Collector {
        deployment: &context.deployment()?,
        trust: context.global.trust.as_deref(),
        policy: &logs.policy(args.policy.as_deref(), 0)?,
        logs: &logs,
        key: args.key.as_deref().map(AuditorKey::load).transpose()?.map(Arc::new),
        journal: args.journal.as_deref().map(read_journal).transpose()?,
    };
    let mut names = collector.run(dir).await?;
    names.extend(results::copy(&args.results, dir)?);
    Ok(names)
}

fn read_journal(path: &Path) -> Result<Journal, Failure> {
    use std::io::Read;
    let file = std::fs::File::open(path).map_err(|e| Failure::file("read", path, &e))?;
    let read = std::io::BufReader::new(file.take(JOURNAL_BYTES_MAX));
    serde_json::from_reader(read).map_err(|e| {
        let what = format!("{} is not a home's journal: {e}", path.display());
        Failure::usage(what, "the home's operator creates it with `quorate audit journal`")
    })
}

fn value(case: &Case, audit: &Audit) -> Value {
    let mut out = json!(audit);
    out["clean"] = json!(audit.clean());
    out["bundle"] = json!(case.id);
    out["to_compare"] = json!(case.to_compare);
    out
}

/// Starts a new audit in an audit directory, and fetches the new data.
pub(crate) async fn refresh(args: &Fetch, keep: &Path, context: &Context) -> Result<Dir, Failure> {
    let dir = Dir::open(keep)?;
    logs(context)?.places.keys().try_for_each(|c| load_baseline(&dir, c))?;
    fetch(args, &dir, context).await?;
    Ok(dir)
}

/// Audits a directory, and saves the findings and checkpoints for the next audit.
pub(crate) fn conclude(
    dir: &Dir,
    case: &Case,
    policy: Option<&Path>,
) -> Result<(Audit, Vec<TrackedFinding>), Failure> {
    let audit = case.examine(policy, Period::ALL)?;
    let kept = renew(read_findings(dir)?, &audit);
    dir.write_json(FINDINGS, &kept)?;
    // A log with findings keeps its old baseline, so that a rewrite stays visible.
    let sound = |name: &str| !audit.findings.iter().any(|f| f.whom == name && f.code.is_of_logs());
    audit.logs.keys().filter(|c| sound(c.as_str())).try_for_each(|c| save_baseline(dir, c))?;
    Ok((audit, kept))
}

pub(crate) async fn run(args: &Run, context: &Context) -> CommandResult {
    let dir = refresh(&args.fetch, &args.keep, context).await?;
    let case = case(&args.keep, context)?;
    let (audit, kept) = conclude(&dir, &case, args.fetch.policy.as_deref())?;
    let waiting = kept.iter().filter(|k| k.needs_attention()).count();
    let mut value = value(&case, &audit);
    value["waiting"] = json!(waiting);
    context.show(&value, || {
        let known = audit.findings.iter().filter(|f| f.counts()).count();
        let acknowledged = match known.saturating_sub(waiting) {
            0 => String::new(),
            n => format!("\n{n} of the findings are acknowledged"),
        };
        text::audit(&case, &audit) + &acknowledged
    })?;
    Ok(conclusion(waiting > 0 || audit.more > 0, &audit))
}

pub(crate) async fn export(args: &Export, context: &Context) -> CommandResult {
    let temporary = crate::commands::temporary_dir("quorate-audit-")?;
    let dir = Dir::open(args.keep.as_deref().unwrap_or(temporary.path()))?;
    let names = fetch(&args.fetch, &dir, context).await?;
    let id = files::pack(&dir, names, &args.out)?;
    let missing = case(&args.out, context)?.about.missing;
    context.show(&json!({"file": args.out, "bundle": id, "missing": missing}), || {
        let missing = missing.iter().map(|(whom, why)| format!("\n  missing: {whom}: {why}"));
        format!("Wrote {}\n  bundle {id}{}", args.out.display(), missing.collect::<String>())
    })?;
    Ok(if missing.is_empty() { Exit::Ok } else { Exit::Partial })
}

pub(crate) fn verify(args: &Verify, context: &Context) -> CommandResult {
    let (case, audit) = examine(&args.bundle, args.policy.as_deref(), Period::ALL, context)?;
    args.signed.check(&case, &audit)?;
    context.show(&value(&case, &audit), || text::audit(&case, &audit))?;
    Ok(conclusion(has_findings(&audit), &audit))
}

pub(crate) fn read_findings(dir: &Dir) -> Result<Vec<TrackedFinding>, Failure> {
    read_json(dir, FINDINGS).map(Option::unwrap_or_default).map_err(|e| {
        let what = format!("cannot read the findings in {}: {e}", dir.path("").display());
        Failure::usage(what, "restore the file, or begin with another directory")
    })
}
