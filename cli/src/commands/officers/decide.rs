//! An officer's decision on a proposal or a disclosure order.

use super::statements::{
    confirm, custodian_id, deployment_id, officer_of, officers, read_key, signed, slot_warning,
    submit_and_show, wrong,
};
use super::text::{describe_proposal, verdict as verb};
use crate::commands::Context;
use crate::commands::args::{At, Signer};
use crate::commands::operator::newest;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{Decision, ProposalId, Statement, Subject, Verdict};
use quorate_client::exit::{CommandResult, Failure};
use quorate_protocol::api::officers::GetProposal;

#[derive(Debug, clap::Args)]
pub struct ApproveArgs {
    #[command(flatten)]
    at: At,
    /// The proposal's id: the hash of its bytes
    #[arg(value_name = "PROPOSAL")]
    proposal: ProposalId,
    #[command(flatten)]
    signer: Signer,
    /// Reject it for good; this also revokes your own approval
    #[arg(long, conflicts_with = "withdraw")]
    reject: bool,
    /// Withdraw your own proposal
    #[arg(long)]
    withdraw: bool,
}

/// `quorate approve`.
pub async fn run(args: ApproveArgs, context: &Context) -> CommandResult {
    let id = args.proposal;
    // Any node that has it: nodes that lag behind do not.
    let view = newest(&args.at.custodian, &GetProposal { proposal: id }, |_| 0, context).await?;
    let envelope = Envelope::from(&view.statement);
    if ProposalId(envelope.hash()) != id {
        return Err(another(&id));
    }
    if !matches!(Statement::read(&envelope).map_err(wrong)?, Statement::Proposal(_)) {
        return Err(wrong(format!("{id} is not a proposal")));
    }
    let all = officers(&args.at.custodian, context).await?;
    let mut shown = describe_proposal(&view, &all)?;
    if let Some(warning) = slot_warning(&args.at.custodian, &envelope, context).await {
        shown += &format!("\nwarning: {warning}");
    }
    let verdict = match (args.reject, args.withdraw) {
        (true, _) => Verdict::Reject,
        (_, true) => Verdict::Withdraw,
        _ => Verdict::Approve,
    };
    decide(args.at, Subject::Proposal(id), verdict, &shown, &args.signer, context).await
}

/// A node gave another statement than the one that was asked for.
pub(crate) fn another(id: &dyn std::fmt::Display) -> Failure {
    wrong(format!("the node returned a statement other than {id}; do not sign, and find out why"))
}

/// Shows what is decided, signs the decision and submits it.
pub(crate) async fn decide(
    At { custodian, reason }: At,
    subject: Subject,
    verdict: Verdict,
    shown: &str,
    signer: &Signer,
    context: &Context,
) -> CommandResult {
    confirm(&format!("{}:\n{shown}", verb(verdict)), signer.yes)?;
    let (deployment, key) = (deployment_id(context)?, read_key(&signer.key)?);
    let (officer, id) = (officer_of(&key), custodian_id(&custodian)?);
    let decision = Decision { custodian: id, subject, verdict, officer, reason };
    let envelope = signed(&Statement::Decision(decision), &deployment, &[&key])?;
    submit_and_show(&custodian, &envelope, context).await
}
