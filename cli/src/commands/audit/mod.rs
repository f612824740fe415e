//! `quorate audit`: checks custodians and their logs without trusting any single node.
//!
//! Exit codes of audits are 0 clean, 1 findings, 2 inconclusive. An audit that cannot be made is
//! inconclusive, never clean.

mod credential;
mod drill;
mod fetch;
mod findings;
pub(crate) mod log;
mod possession;
mod questions;
pub(crate) mod receipt;
pub(crate) mod release;
mod report;
mod run;
mod statement;
mod watch;

use crate::commands::Context;
use crate::commands::passphrase::{KeyFileArgs, KeyReport};
use quorate_audit::files::PrivateFile;
use quorate_audit::journal::{Journal, Line, fetch_lines};
use quorate_audit::saved::SavedStates;
use quorate_audit::{AuditorKey, Case, Dir, Logs};
use quorate_client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::policy::Policy;
use quorate_core::types::HomeId;
use quorate_deployment::pki::Descriptor;
use quorate_protocol::code::ErrorCode;
use quorate_review::{Audit, Check, Inconclusive, Period};
use quorate_terminal::output::moment;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Ends `quorate audit --help`.
pub(crate) const HELP: &str = "A first audit, as in docs/audit.md:\n  \
    init-key, credential issue, journal, run, export, sign, report\n\n\
    An audit ends with exit code 0 if it is clean, 1 if findings are open, and 2 if something could not be checked.";

#[derive(Debug, clap::Subcommand)]
pub enum AuditCommand {
    /// Create an auditor's key and print its public half; each custodian's officers admit it to their own log
    ///
    /// Audits ask for the key's passphrase. For audits that a timer starts, add --no-passphrase.
    InitKey(KeyFileArgs),
    /// Ask custodians' officers to admit or dismiss auditors
    #[command(subcommand)]
    Credential(credential::CredentialCommand),
    /// Collect all evidence that can be reached, audit it, and print a checklist
    ///
    /// It ends with exit code 1 if findings are open, and with 2 if something could not be checked.
    /// docs/audit/findings.md explains each finding.
    Run(run::Run),
    /// Audit on a schedule, and report what is new as JSON lines, to syslog, and as metrics
    ///
    /// Syslog gets the facility 13 (log audit), over TCP with octet counting. A breach has the
    /// severity critical, and a note has notice. You may rotate the file of --events, and
    /// acknowledge findings while this runs.
    Watch(watch::Watch),
    /// List who requested the keys of which chat, when and why, and who released them; offline
    ///
    /// No log says who used a new key, so --person leaves those lines out. It ends with exit code 2
    /// if the answer may be incomplete.
    Access(questions::AccessArgs),
    /// List who was admitted and what officers decided; offline
    ///
    /// It ends with exit code 2 if the answer may be incomplete.
    Changes(questions::Question),
    /// Erase from a kept directory who requested keys more than 12 months ago
    ///
    /// It also deletes the files that moved to superseded/ that long ago. Later audits cannot check
    /// whom the erased releases were for.
    Expire(watch::Expire),
    /// Check that custodians still have their shares, and verify their answers with decoy chats
    ///
    /// You need an account at the home. Make the decoys long before you need them, because a new
    /// chat is easy to recognise. Their grants name all dates, so delete decoys.json now and then
    /// to get new ones.
    ///
    /// All decoys belong to one account. To use several accounts, give each its own keystore and
    /// directory.
    ///
    /// A custodian answers 16,384 questions of up to 256 keys in an hour, for all its auditors
    /// together. It ends with exit code 1 if findings are open, and with 2 if something could not
    /// be checked.
    Possession(possession::PossessionArgs),
    /// Read a chat with every smallest set of custodians that may decrypt it, and with every largest set that may not
    ///
    /// You need an account at the home, but no auditor's key. It tries at most 512 sets of each
    /// kind for each policy.
    ///
    /// It ends with exit code 1 for a finding. If a custodian is frozen, refuses or cannot be
    /// reached, it keeps the former result and ends with 2.
    Drill(drill::DrillArgs),
    /// Check that custodians are independent: owners, countries, providers, keys
    ///
    /// Without --bundle it asks nobody, and does not compare officers. It ends with exit code 1 if
    /// findings are open, and with 2 if something could not be checked.
    Placement(findings::Placement),
    /// Check disclosure orders: documents, approvals, and what was released
    ///
    /// A key opens a whole epoch, so this also counts how much was opened outside an order's dates.
    /// An executed order needs its document and its result.
    ///
    /// It ends with exit code 1 if findings are open, and with 2 if something could not be checked.
    Orders(findings::Orders),
    /// Fetch everything into one file, for others to check
    ///
    /// It ends with exit code 0 even if there are findings, and with 6 if the bundle lacks an input
    /// of a check.
    Export(run::Export),
    /// Check a bundle offline
    ///
    /// Without --releases, it uses the manifests and keys that the bundle's author chose, and
    /// prints those keys.
    ///
    /// It ends with exit code 1 if findings are open, and with 2 if something could not be checked.
    Verify(run::Verify),
    /// Check a bundle and sign the conclusion
    ///
    /// With --tell, it does not sign for a log that the audit did not read completely, or that has
    /// findings of its own.
    Sign(statement::Sign),
    /// Write a home's signed journal to a file, for an auditor who does not operate that home
    Journal {
        /// File to write, mode 0600; an earlier journal is replaced
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Leave out earlier receipts. It must be at least an hour before the auditor's last journal [default: write all]
        #[arg(long, value_parser = moment, value_name = "DATE")]
        since: Option<u64>,
    },
    /// List findings of earlier audits and their state
    Findings(findings::List),
    /// Sign who is responsible for a finding, and why it is acceptable or what is being done
    Acknowledge(findings::Acknowledge),
    /// Write the transparency report of a period, or verify one
    ///
    /// It ends with exit code 1 if findings are open, and with 2 if something could not be checked.
    Report(Box<report::ReportArgs>),
}

pub async fn run(command: AuditCommand, context: &Context) -> CommandResult {
    let result = match command {
        AuditCommand::InitKey(file) => return file.init(context, AuditorKey::create, report_key),
        AuditCommand::Credential(command) => return credential::run(command, context).await,
        AuditCommand::Export(args) => run::export(&args, context).await,
        AuditCommand::Journal { out, since } => return journal(&out, since, context).await,
        AuditCommand::Findings(args) => return findings::list(&args, context),
        AuditCommand::Acknowledge(args) => return findings::acknowledge(&args, context),
        AuditCommand::Run(args) => run::run(&args, context).await,
        AuditCommand::Watch(args) => watch::watch(&args, context).await,
        AuditCommand::Access(args) => questions::access(&args, context),
        AuditCommand::Changes(args) => questions::changes(&args, context),
        AuditCommand::Expire(args) => return watch::expire(&args, context),
        AuditCommand::Possession(args) => possession::run(&args, context).await,
        AuditCommand::Drill(args) => drill::run(&args, context).await,
        AuditCommand::Placement(args) => findings::placement(&args, context),
        AuditCommand::Orders(args) => findings::orders(&args, context),
        AuditCommand::Verify(args) => run::verify(&args, context),
        AuditCommand::Sign(args) => statement::sign(&args, context).await,
        AuditCommand::Report(args) => report::run(&args, context),
    };
    // A damaged bundle or result is a finding of its own.
    result.map_err(|e| {
        match e.exit == Exit::Failed && matches!(e.code, ErrorCode::Bundle | ErrorCode::Result) {
            true => e,
            false => Failure { exit: Exit::Usage, ..e },
        }
    })
}

fn report_key(path: &Path) -> Result<KeyReport, Failure> {
    let key = AuditorKey::load(path)?;
    let (id, public) = (key.id(), key.public());
    Ok(KeyReport {
        json: json!({"auditor": id, "public": public, "file": path}),
        result: public.to_string(),
        advice: format!(
            "Your id as an auditor is {id}.\nSend this public key to each custodian, whose officers \
             run `quorate audit credential issue NAME=KEY --key OFFICER.key --reason TEXT`:"
        ),
    })
}

/// Writes the home's journal for its owner only: it shows which log entries belong together.
async fn journal(out: &Path, since_ms: Option<u64>, context: &Context) -> CommandResult {
    if out.is_file() && !Journal::open(out).is_ok_and(|journal| journal.home().is_ok()) {
        let what = format!("{} exists and is not a journal", out.display());
        return Err(Failure::usage(what, "name another file with --out"));
    }
    let deployment = context.deployment()?;
    let home = &deployment.home()?.name;
    let (new, mut n) = (PrivateFile::create(out)?, 0);
    let write = |line: Line| {
        n += line.receipts().len();
        line.write(&new.file, out)
    };
    fetch_lines(&deployment, (home, since_ms.unwrap_or(0)), write).await?;
    new.finish()?;
    let value = json!({"file": out, "home": home, "receipts": n});
    context.done(&value, || format!("Wrote {n} receipts of home {home} to {}", out.display()))
}

/// Connects the keystore's account to `home`, or else to the chosen home or its own.
fn client_at(home: Option<&HomeId>, context: &Context) -> Result<(HomeId, Client), Failure> {
    let mut deployment = context.deployment()?;
    if let Some(home) = home {
        deployment = deployment.at(home.as_str())?;
    }
    let signer = deployment.signer(&context.keystore(&deployment)?)?;
    Ok((signer.home().clone(), deployment.client(Some(signer))?))
}

fn logs(context: &Context) -> Result<Logs, Failure> {
    newest_logs(&[], context)
}

fn newest_logs(later: &[Descriptor], context: &Context) -> Result<Logs, Failure> {
    Logs::of(&context.deployment()?, context.global.trust.as_deref(), later)
}

/// Returns the logs without those of custodians that the local charter has removed or declared lost.
fn present_logs(context: &Context) -> Result<Logs, Failure> {
    // Descriptors alone are enough to check a log.
    let charter = context.deployment()?.charter(context.global.trust.as_deref()).ok().flatten();
    Ok(logs(context)?.working_under(charter.as_ref()))
}

/// Returns the policies of the local charter, if there is one.
fn known_policies(context: &Context) -> Result<Vec<Policy>, Failure> {
    let known = context.deployment()?.known(context.global.trust.as_deref())?;
    Ok(known.map_or_else(Vec::new, |k| k.policies().to_vec()))
}

/// Opens the directory of an earlier audit. Unlike [`Dir::open`], it does not create one.
fn kept(path: &Path) -> Result<Dir, Failure> {
    if path.is_dir() { Dir::open(path) } else { Err(quorate_audit::case::no_audit(path)) }
}

/// Opens a bundle or audit directory, and compares its descriptors with locally trusted ones.
fn case(path: &Path, context: &Context) -> Result<Case, Failure> {
    Case::open(path, context.revisions()?)
}

/// Opens a locked directory. With the auditor's `key`, its audit continues from the saved state.
fn continued(dir: &Dir, key: Option<Arc<AuditorKey>>, context: &Context) -> Result<Case, Failure> {
    let mut case = case(&dir.path(""), context)?;
    let deployment = case.about.deployment;
    case.saved = key.map(|key| SavedStates { dir: dir.clone(), key, deployment });
    Ok(case)
}

fn examine(
    path: &Path,
    policy: Option<&Path>,
    period: Period,
    context: &Context,
) -> Result<(Case, Audit), Failure> {
    let case = case(path, context)?;
    let audit = case.examine(policy, period)?;
    Ok((case, audit))
}

/// Keeps only what is inconclusive about `checks`, which includes every log that is not trusted.
fn restrict(audit: &mut Audit, checks: &[Check]) {
    audit
        .inconclusive
        .retain(|u| Check::Date.needs(u.check) || checks.iter().any(|c| c.needs(u.check)));
    let untrusted = audit.present_logs().filter(|(_, log)| !log.trusted);
    for custodian in Vec::from_iter(untrusted.map(|(custodian, _)| custodian.clone())) {
        let (what, next) = ("its log cannot be trusted", "`quorate audit run` shows why");
        audit.inconclusive.push(Inconclusive::new(Check::Logs, custodian.as_str(), what, next));
    }
}

fn conclusion(audit: &Audit) -> Exit {
    match (audit.open() > 0, audit.inconclusive.is_empty()) {
        (true, _) => Exit::Failed,
        (false, false) => Exit::Usage,
        (false, true) => Exit::Ok,
    }
}
