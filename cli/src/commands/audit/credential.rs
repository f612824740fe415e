//! `quorate audit credential`: who may audit a custodian. Its officers decide; these commands make
//! the same proposals as `quorate officer propose`.

use crate::commands::Context;
use crate::commands::args::At;
use crate::commands::officers::propose::{AuditorArgs, ProposalArgs, Proposer};
use crate::commands::officers::statements::{officers, submit};
use crate::commands::operator::{Outcome, show};
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{Action, Statement};
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::now_ms;
use quorate_protocol::api::officers::{AuditorView, OfficersView, ProposalView};
use quorate_terminal::output::time;
use serde::Serialize;

#[derive(Debug, clap::Subcommand)]
pub enum CredentialCommand {
    /// Propose to admit an auditor at one or more custodians
    ///
    /// It ends with exit code 0 once each custodian has accepted your signature, with 6 if some
    /// refused or did not answer, and with 5 if all did.
    Issue {
        #[command(flatten)]
        auditor: AuditorArgs,
        #[command(flatten)]
        by: By,
    },
    /// List admitted auditors and open proposals about them
    List {
        /// The custodians [default: all that you operate]
        custodians: Vec<String>,
    },
    /// Propose to dismiss an auditor
    ///
    /// It ends with exit code 0 once each custodian has accepted your signature, with 6 if some
    /// refused or did not answer, and with 5 if all did.
    Revoke {
        /// Name or id, as `audit credential list` shows it
        auditor: String,
        #[command(flatten)]
        by: By,
    },
}

#[derive(Debug, clap::Args)]
pub struct By {
    /// The custodian; repeat for more [default: all that you operate]
    #[arg(long = "at", value_name = "CUSTODIAN")]
    custodians: Vec<String>,
    /// Reason, recorded in the custodian's log
    #[arg(long)]
    reason: String,
    #[command(flatten)]
    proposer: Proposer,
}

pub(crate) async fn run(command: CredentialCommand, context: &Context) -> CommandResult {
    match command {
        CredentialCommand::Issue { auditor, by } => {
            propose(&by, &ProposalArgs::AdmitAuditor(auditor), context).await
        }
        CredentialCommand::List { custodians } => list(&custodians, context).await,
        CredentialCommand::Revoke { auditor, by } => {
            propose(&by, &ProposalArgs::DismissAuditor { auditor }, context).await
        }
    }
}

fn named_or_operated(named: &[String], context: &Context) -> Result<Vec<String>, Failure> {
    if !named.is_empty() {
        return Ok(named.to_vec());
    }
    let file = context.deployment()?.file;
    let operated = Vec::from_iter(file.operator.keys().filter(|c| !file.is_home(c)).cloned());
    if operated.is_empty() {
        let what = "no operator certificate of a custodian is known here";
        return Err(Failure::usage(what, "ask each custodian's officers to run this command"));
    }
    Ok(operated)
}

async fn propose(by: &By, proposal: &ProposalArgs, context: &Context) -> CommandResult {
    let mut outcomes = Vec::new();
    for custodian in &named_or_operated(&by.custodians, context)? {
        let proposed = async {
            let at = At { custodian: custodian.clone(), reason: by.reason.clone() };
            let act = proposal.clone().act(&officers(custodian, context).await?)?;
            let envelope = by.proposer.sign(&at, act, context)?;
            let done = submit(custodian, &envelope, context).await?;
            let view = officers(custodian, context).await?;
            let open = view.proposals.iter().find(|p| p.id == hex::encode(envelope.hash()));
            Ok::<_, Failure>(open.map_or(done.detail, |p| waiting(&view, p)))
        };
        // An outcome has only one text, so the advice becomes part of it.
        let advise = |e: Failure| match e.next.is_empty() {
            true => e,
            false => Failure { what: format!("{}\n  next: {}", e.what, e.next), ..e },
        };
        outcomes.push(Outcome::at_custodian(custodian, proposed.await.map_err(advise)));
    }
    show(&outcomes, context)
}

/// Describes the approvals that an open proposal still needs.
fn waiting(view: &OfficersView, p: &ProposalView) -> String {
    let (quorum, officers) = view.roster.as_ref().map_or((1, 0), |r| (r.quorum, r.officers.len()));
    let missing = quorum.saturating_sub(p.approvals.len());
    format!(
        "proposed; {missing} more of {officers} officers must agree, each with: quorate approve {} {} --key THEIR.key --reason TEXT",
        view.custodian, p.id
    )
}

#[derive(Serialize)]
struct Listed {
    custodian: String,
    auditors: Vec<AuditorView>,
    waiting: Vec<String>,
}

async fn list(custodians: &[String], context: &Context) -> CommandResult {
    let mut all = Vec::new();
    for custodian in named_or_operated(custodians, context)? {
        let named = |e: Failure| Failure { what: format!("{custodian}: {}", e.what), ..e };
        let view = officers(&custodian, context).await.map_err(named)?;
        let open = view.proposals.iter().filter_map(|p| {
            let Statement::Proposal(proposal) =
                Statement::read(&Envelope::from(&p.statement)).ok()?
            else {
                return None;
            };
            let what = match proposal.act {
                Action::AdmitAuditor { auditor } => format!("admit {}", auditor.name),
                Action::DismissAuditor { auditor } => format!("dismiss {auditor}"),
                _ => return None,
            };
            Some(format!("{what}: {}", waiting(&view, p)))
        });
        all.push(Listed { waiting: open.collect(), custodian, auditors: view.auditors });
    }
    context.done(&all, || {
        let mut lines = Vec::new();
        for Listed { custodian, auditors, waiting } in &all {
            if auditors.is_empty() {
                lines.push(format!("{custodian}: no auditor is admitted"));
            }
            lines.extend(auditors.iter().map(|a| {
                let expired = if a.expires_ms <= now_ms() { ", expired" } else { "" };
                format!(
                    "{custodian}: {} until {}{expired} (id {})",
                    a.name,
                    time(a.expires_ms),
                    a.id
                )
            }));
            lines.extend(waiting.iter().map(|w| format!("{custodian}: {w}")));
        }
        lines.join("\n")
    })
}
