//! `quorate audit sign`: an auditor signs the result of auditing a bundle.
//!
//! The statement is a C2SP signed note. It can be published, and anyone with the bundle can check
//! it.

use super::{conclusion, examine};
use crate::commands::Context;
use quorate_audit::files::write_private;
use quorate_audit::html::SignedStatement;
use quorate_audit::{AuditorKey, Case, LogClient};
use quorate_authz::auditor::auditor_id;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file::read_limited;
use quorate_core::types::{CustodianId, PublicKey};
use quorate_log::publish::{Note, SignatureKind, VerifierKey, auditor_name};
use quorate_protocol::api::audit::AUDITED;
use quorate_protocol::code::ErrorCode;
use quorate_review::{Audit, Finding, Period, admitted_auditor, log_file};
use quorate_terminal::output::time;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, clap::Args)]
pub struct Sign {
    /// The bundle, which is checked first
    bundle: PathBuf,
    /// Your auditor's key
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// New file for the signed statement
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Log policy file: whose cosignatures are required [default: more than half of the other custodians]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// Tell the custodians how far their logs were audited; they may later delete older entries
    #[arg(long)]
    tell: bool,
}

#[derive(Debug, clap::Args)]
pub struct StatementArgs {
    /// An auditor's signed statement, which must match this audit
    #[arg(long, value_name = "FILE", requires = "auditor")]
    signed: Option<PathBuf>,
    /// That auditor's public key, as `audit init-key` printed it
    #[arg(long, value_name = "KEY", requires = "signed")]
    auditor: Option<PublicKey>,
}

fn wrong(e: impl std::fmt::Display) -> Failure {
    let what = format!("the auditor's statement cannot be accepted: {e}");
    let next = "ask the auditor for it again, and compare the public key by phone";
    Failure::new(Exit::Failed, ErrorCode::Result, what, next)
}

/// Builds the unsigned statement, for an auditor who had `inconclusive` checks.
fn statement(case: &Case, audit: &Audit, inconclusive: usize) -> Result<Note, Failure> {
    let id = case.id.as_ref().ok_or_else(|| {
        let what = "a directory can change, so nobody can sign for it";
        Failure::usage(what, "make a bundle with `quorate audit export`")
    })?;
    let findings = audit.findings.iter().filter(|f| f.counts()).count() as u64 + audit.more;
    let (deployment, made) = (audit.about.deployment, time(audit.date.ms));
    let (claim, rule) = (audit.date.claim, &audit.rule);
    let acknowledged = audit.acknowledged();
    let text = format!(
        "quorate.audit/{deployment}\nbundle {id}\nas of {made} ({claim})\nrule: {rule}\n{findings} findings, {inconclusive} inconclusive checks\n{acknowledged} of the findings acknowledged\n"
    );
    Note::unsigned(text).map_err(wrong)
}

/// Audits a bundle and signs the result, even if it has findings.
pub(crate) async fn sign(args: &Sign, context: &Context) -> CommandResult {
    let auditor = AuditorKey::load(&args.key)?;
    let (case, audit) = examine(&args.bundle, args.policy.as_deref(), Period::ALL, context)?;
    let mut note = statement(&case, &audit, audit.inconclusive.len())?;
    note.add(auditor.sign(&note, &auditor_name(&auditor.id()))).map_err(wrong)?;
    let text = note.to_string();
    write_private(&args.out, text.as_bytes())?;
    let answers = match args.tell {
        true => tell(auditor, &case, &audit, context).await?,
        false => BTreeMap::new(),
    };
    context.show(&json!({"file": args.out, "statement": text, "told": answers}), || {
        let answers = answers.iter().map(|(c, said)| format!("\n{c}: {said}"));
        text.trim_end().to_owned() + &answers.collect::<String>()
    })?;
    Ok(conclusion(&audit))
}

/// Cosigns each log that was read completely and is intact, and sends that to its custodian.
async fn tell(
    auditor: AuditorKey,
    case: &Case,
    audit: &Audit,
    context: &Context,
) -> Result<BTreeMap<CustodianId, String>, Failure> {
    let logs = super::logs(context)?;
    let auditor = Arc::new(auditor);
    let mut out = BTreeMap::new();
    for (custodian, log) in audit.present_logs() {
        let broken = |f: &Finding| f.whom == custodian.as_str() && f.code.is_of_logs();
        let said = if !log.read || !log.trusted || audit.findings.iter().any(broken) {
            "not told: its log was not read completely, or has findings".to_owned()
        } else {
            let note =
                Note::parse(&case.file(&log_file(custodian, "checkpoint"))?).map_err(wrong)?;
            let mut own = Note::unsigned(note.text().to_owned()).map_err(wrong)?;
            own.add(auditor.cosign(&own)).map_err(wrong)?;
            let place = logs.get(custodian.as_str())?;
            let client = LogClient::new(place, logs.deployment, Some(auditor.clone()))?;
            client.post(AUDITED.relative(), &own.to_string()).await?;
            format!("told that its first {} entries were audited", log.size)
        };
        out.insert(custodian.clone(), said);
    }
    Ok(out)
}

impl StatementArgs {
    /// Reads and verifies the statement, if one was given.
    pub(crate) fn check(
        &self,
        case: &Case,
        audit: &Audit,
    ) -> Result<Option<SignedStatement>, Failure> {
        let (Some(path), Some(auditor)) = (&self.signed, &self.auditor) else {
            return Ok(None);
        };
        let bytes = read_limited(path).map_err(|e| Failure::file("read", path, &e))?;
        verify(&bytes, auditor, case, audit).map(Some)
    }
}

/// Checks that the auditor signed a statement, and that it matches this audit.
pub(super) fn verify(
    bytes: &[u8],
    auditor: &PublicKey,
    case: &Case,
    audit: &Audit,
) -> Result<SignedStatement, Failure> {
    let note = Note::parse(bytes).map_err(wrong)?;
    // The signature line has the signer's id, which looks like a key after `ed25519:`.
    if note.to_string().contains(&format!("/{} ", hex::encode(auditor.0))) {
        let next =
            "give the public key, which is the last line that `quorate audit init-key` printed";
        return Err(Failure::usage("--auditor has the auditor's id instead of its key", next));
    }
    let name = auditor_name(&auditor_id(auditor));
    let key = VerifierKey::new(name, SignatureKind::Ed25519, auditor.0);
    if note.verify(&[key]).map_err(wrong)?.is_empty() {
        return Err(wrong("this auditor did not sign it"));
    }
    // The auditor may have had other doubts than this verifier.
    let doubts = case.possible_doubts();
    let least = audit.inconclusive.iter().filter(|gap| !doubts.contains(gap)).count();
    let own = (least..=least + doubts.len()).map(|count| statement(case, audit, count));
    let own: Vec<_> = own.collect::<Result<_, _>>()?;
    match own.iter().any(|own| own.text() == note.text()) {
        true => Ok(SignedStatement {
            note: note.to_string(),
            key: *auditor,
            name: admitted_auditor(auditor, &audit.logs, &audit.about.present(&case.parties)).ok(),
        }),
        false => Err(Failure {
            next: "use the bundle that the auditor signed, with the same --policy".into(),
            ..wrong("it is about another bundle, or has another cosignature rule or conclusion")
        }),
    }
}
