//! `quorate audit report`: the transparency report as JSON and HTML, and its verification.

use super::statement::{self, StatementArgs};
use super::{conclusion, examine};
use crate::commands::Context;
use crate::commands::args::ReceivedArgs;
use quorate_audit::case::with_doubts;
use quorate_audit::files::write_private;
use quorate_audit::html::{self, PageInputs, SignedStatement};
use quorate_audit::text;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::PublicKey;
use quorate_review::{Claim, Figure, Period, Report, Verdict, counted, one_line, report, short};
use quorate_terminal::output::{moment, time};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct ReportArgs {
    #[command(subcommand)]
    verify: Option<VerifyCommand>,
    /// A bundle, or a directory that `audit run` keeps
    #[arg(long, visible_alias = "keep", value_name = "PATH", required = true)]
    bundle: Option<PathBuf>,
    /// First date: 2026-01-01, 2026-01-01T00:00:00Z or Unix milliseconds
    #[arg(long, value_parser = moment, required = true)]
    from: Option<u64>,
    /// End date, which is not included
    #[arg(long, value_parser = moment, required = true)]
    to: Option<u64>,
    /// Write the report as JSON
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Write the report as one HTML page that loads nothing and can be printed
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Log policy file: whose cosignatures are required [default: more than half of the other custodians]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    signed: StatementArgs,
}

#[derive(Debug, clap::Subcommand)]
enum VerifyCommand {
    /// Compute a report again from its bundle, and compare
    ///
    /// Exit code 0 means that the report matches the bundle, even if it has findings. If the
    /// command prints fingerprints, compare them with their owners: anybody can make a bundle of
    /// invented custodians.
    Verify {
        /// The report, as HTML or JSON
        report: PathBuf,
        /// The bundle that it was computed from
        #[arg(long, visible_alias = "keep", value_name = "PATH")]
        bundle: PathBuf,
        /// Log policy file that was used for it
        #[arg(long, value_name = "FILE")]
        policy: Option<PathBuf>,
        /// Require that the HTML page has the signature of this auditor's public key
        #[arg(long, value_name = "KEY")]
        auditor: Option<PublicKey>,
        #[command(flatten)]
        received: ReceivedArgs,
    },
}

pub(crate) fn run(args: &ReportArgs, context: &Context) -> CommandResult {
    if let Some(VerifyCommand::Verify { report, bundle, policy, auditor, received }) = &args.verify
    {
        return verify(report, bundle, policy.as_deref(), *auditor, &received.apply(context));
    }
    let (Some(bundle), Some(from_ms), Some(to_ms)) = (&args.bundle, args.from, args.to) else {
        return Err(Failure::usage("a period and a bundle are needed", "see --help"));
    };
    if from_ms >= to_ms {
        return Err(Failure::usage("the period is empty", "give a --to that is after --from"));
    }
    let period = Period { from_ms, to_ms };
    let (case, audit) = examine(bundle, args.policy.as_deref(), period, context)?;
    let made = report(&audit, &case.parties, &case);
    let signed = args.signed.check(&case, &audit)?;
    if let Some(path) = &args.out {
        write_private(path, &serde_json::to_vec_pretty(&made).map_err(Failure::internal)?)?;
    }
    if let Some(path) = &args.html {
        write_private(path, html::render(&made, case.id.as_deref(), signed.clone()).as_bytes())?;
    }
    context.show(&made, || text(&made, signed.as_ref()))?;
    Ok(conclusion(&audit))
}

fn figure(f: &Figure) -> String {
    let each: Vec<_> = f.each.iter().map(|(c, n)| format!("{c} {n}")).collect();
    let all = f.all.map_or("unknown".into(), |n| n.to_string());
    let all = if f.is_lower_bound { format!("≥ {all}") } else { all };
    format!("{all:>9}  {} ({})  {}", f.what, f.claim, each.join(", ")).trim_end().to_owned()
}

fn text(r: &Report, signed: Option<&SignedStatement>) -> String {
    let (from, to) = (time(r.period.from_ms), time(r.period.to_ms));
    let mut out =
        format!("{}, {from} to {to}, deployment {}", html::service(r), short(&r.deployment));
    out.extend(
        r.homes.iter().map(|(id, home)| {
            format!("\noperator: {}", one_line(&html::operator(id.as_str(), home)))
        }),
    );
    for (id, tenure) in &r.custodians {
        let (entity, country, state) =
            (one_line(&tenure.entity), html::country_of(tenure), tenure.state);
        out += &format!("\ncustodian {id}: {entity}, {country} ({state})");
    }
    out += &format!("\nsigned by {}", signed.map_or("no auditor".into(), SignedStatement::signer));
    out += &format!("\nas of {} ({})\nrule: {}", time(r.date.ms), r.date.claim, r.rule);
    if r.complete_ms < r.period.to_ms {
        out += &format!("\nEvents after {} may be missing.", time(r.complete_ms));
    }
    out.extend(r.figures.iter().map(|f| format!("\n{}", figure(f))));
    for group in &r.orders {
        let country = group.country.as_deref().map_or("country not stated".into(), one_line);
        let kind = group.basis_kind.map_or("basis not stated".into(), |kind| kind.to_string());
        let named = group.accounts.zip(group.chats).map_or("an unknown scope".into(), |(a, c)| {
            format!("{} and {}", counted(a, "account"), counted(c, "whole chat"))
        });
        out += &format!(
            "\norders from {country}, {kind}: {} received for {named}, {} approved, {} with released shares",
            group.received, group.approved, group.executed
        );
    }
    for (custodian, log) in &r.logs {
        for (node, runs) in &log.running {
            let (binary, config) = (short(&runs.binary), short(&runs.config));
            let (build, since, claim) =
                (one_line(&runs.build), time(runs.since_ms), Claim::Declared);
            out += &format!(
                "\n{custodian} node {node} runs {build}, binary {binary}, configuration {config}, since {since} ({claim})"
            );
        }
    }
    out += &(text::findings(&r.findings) + &text::inconclusive(&r.inconclusive));
    let (open, gaps) = (counted(r.open_findings, "open finding"), r.inconclusive.len());
    let verdict = Verdict::new(&r.checklist, &r.findings, r.open_findings);
    out + &format!("\n{open}, {}. {verdict}", counted(gaps, "inconclusive check"))
}

fn differences(claimed: &Report, own: &Report) -> Vec<String> {
    let mut out = Vec::new();
    for f in &own.figures {
        let other = claimed.figures.iter().find(|s| s.name == f.name);
        if other != Some(f) {
            let other = other.map_or_else(|| "nothing".into(), figure);
            out.push(format!("report: {}\n    bundle: {}", other.trim(), figure(f).trim()));
        }
    }
    let rest = [
        ("date", claimed.date == own.date),
        ("cosignature rule", claimed.rule == own.rule),
        ("logs", claimed.logs == own.logs),
        ("service", claimed.service == own.service),
        ("homes", claimed.homes == own.homes),
        ("custodians", claimed.custodians == own.custodians),
        ("changes of custodians", claimed.revisions == own.revisions),
        ("requests by day", claimed.by_day == own.by_day),
        ("decisions", claimed.decisions == own.decisions),
        ("fault tolerance", claimed.margins == own.margins),
        ("key files", claimed.key_files == own.key_files),
        ("policies", claimed.policies == own.policies),
        ("findings", claimed.findings == own.findings),
        ("orders by country", claimed.orders == own.orders),
        ("disclosed records", claimed.disclosed == own.disclosed),
        ("metadata", claimed.metadata == own.metadata),
        ("freezes", claimed.unavailable == own.unavailable),
        ("inconclusive checks", claimed.inconclusive == own.inconclusive),
    ];
    let others = rest.iter().filter(|(_, same)| !same);
    out.extend(others.map(|(what, _)| format!("{what}: different")));
    if out.is_empty() && claimed != own {
        out.push("heading: different".into());
    }
    out
}

fn verify(
    path: &Path,
    bundle: &Path,
    policy: Option<&Path>,
    auditor: Option<PublicKey>,
    context: &Context,
) -> CommandResult {
    let text = std::fs::read_to_string(path).map_err(|e| Failure::file("read", path, &e))?;
    let case = super::case(bundle, context)?;
    let mut doubts = Vec::new();
    let mut as_reported = |period: Period| {
        let audit = case.examine_files(policy, period)?;
        doubts = case.doubts(&audit);
        let mut of_author = case.possible_doubts();
        of_author.retain(|doubt| text.contains(&doubt.what));
        Ok::<_, Failure>(with_doubts(audit, of_author))
    };
    let (mut found, signed, audit) = match PageInputs::read(&text) {
        Some(PageInputs { period, signed }) => {
            let audit = as_reported(period)?;
            let signed = signed
                .map(|s| statement::verify(s.note.as_bytes(), &s.key, &case, &audit))
                .transpose()?;
            let own = html::render(
                &report(&audit, &case.parties, &case),
                case.id.as_deref(),
                signed.clone(),
            );
            (Vec::from_iter(html::difference(&text, &own)), signed, audit)
        }
        None => {
            let claimed: Report = serde_json::from_str(&text).map_err(|e| {
                let what = format!("{} is not a report: {e}", path.display());
                Failure::usage(
                    what,
                    "give the file that `audit report` wrote, not a copy that a browser saved",
                )
            })?;
            let audit = as_reported(claimed.period)?;
            (differences(&claimed, &report(&audit, &case.parties, &case)), None, audit)
        }
    };
    if auditor.is_some_and(|key| signed.as_ref().is_none_or(|s| s.key != key)) {
        found.push("signature: this auditor did not sign the report".into());
    }
    let by = signed.as_ref().map_or("It has no signature".into(), |s| {
        format!("Signed by {}, with the public key {}", s.signer(), s.key)
    });
    let (open, gaps) = (audit.open(), audit.inconclusive.len());
    let mut state = format!(
        "It reports {}, {}",
        counted(open, "open finding"),
        counted(gaps, "inconclusive check")
    );
    // Without trusted descriptors, the custodians and their auditor could all be invented.
    for (name, fingerprint) in &case.to_compare {
        state += &format!("\nCompare with its owner: {name} has the fingerprint {fingerprint}");
    }
    state += &text::inconclusive(&doubts);
    let same = found.is_empty();
    context.show(
        &json!({"same": same, "differences": found, "signed": signed, "to_compare": case.to_compare, "inconclusive": doubts}),
        || match same {
            true => format!("The bundle gives the same report\n{by}\n{state}"),
            false => format!("The bundle gives another report:\n  {}", found.join("\n  ")),
        },
    )?;
    Ok(match (same, doubts.is_empty()) {
        (false, _) => Exit::Failed,
        (true, false) => Exit::Usage,
        (true, true) => Exit::Ok,
    })
}
