//! `setup push`: exchanges signed files between a company's directory and its running nodes.

use super::company::{Company, directory, failed, refused};
use super::roster::KnownRoster;
use crate::commands::Context;
use crate::commands::operator::with_entry;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{KeyHash, ProposalId, ProposalOutcome};
use quorate_client::client::ClientError;
use quorate_client::exit::{CommandResult, Failure};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::approvals::FIRST_STATEMENTS_FILE;
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::trust::updates::store_update;
use quorate_deployment::pki::{Descriptor, files};
use quorate_platform::join_few;
use quorate_protocol::api::officers::{GetProposal, SubmitOfficerStatement, SubmitStatement};
use quorate_protocol::api::operator::{GetTrust, InstallTrust, TrustBundle};
use quorate_terminal::output::remark;
use std::path::Path;

pub(super) async fn run(locked: &[KeyHash], context: &Context) -> CommandResult {
    let company = Company::load(directory(context)?)?;
    let has_nodes = company.own.role != ClusterRole::Authority;
    let Some(charter) = company.accepted.charter.as_ref().filter(|_| has_nodes) else {
        let what = format!("{} has no enrolled nodes", company.own.id);
        return Err(Failure::usage(what, "see your next step with `quorate setup status`"));
    };
    if !locked.is_empty() {
        let lines = install_at_locked(&company, locked).await?;
        return context.done(&lines, || lines.join("\n"));
    }
    let submitted = submit_if_new(&company).await?;
    // A revocation must not depend on the outcome of a revision that the nodes already have.
    let mut lines = install_bundle(&company).await?;
    fetch_descriptors(&company).await?;
    if submitted.is_none() && company.own.role == ClusterRole::Custodian {
        lines.push(submit_stored(&company, charter).await?);
    }
    lines.extend(submitted);
    context.done(&lines, || lines.join("\n"))
}

/// Sends the bundle only to these locked nodes. Each must confirm, because they ask no peer.
async fn install_at_locked(company: &Company, locked: &[KeyHash]) -> Result<Vec<String>, Failure> {
    let nodes = company.deployment()?.locked_nodes(&company.own.id, locked)?;
    let bundle = serde_json::value::to_raw_value(&company.accepted).map_err(Failure::internal)?;
    let install = InstallTrust { body: TrustBundle(bundle) };
    let replies = join_few(nodes.iter().map(|node| node.call(&install))).await;
    let lines = Vec::from_iter(replies.iter().flatten().map(|done| done.detail.clone()));
    let failures = replies.into_iter().filter_map(Result::err).map(Failure::from);
    match failures.max_by_key(|e| e.exit as u8) {
        Some(failure) if lines.len() < locked.len() => Err(failure),
        _ => Ok(lines),
    }
}

async fn submit_stored(company: &Company, charter: &Charter) -> Result<String, Failure> {
    let json = files::read(&company.dir.join(FIRST_STATEMENTS_FILE))?;
    submit(company, charter, &serde_json::from_slice(&json).map_err(failed)?).await
}

/// Submits the officers' acceptance of a revision that a custodian's nodes lack.
///
/// This must succeed before they get the bundle, which changes at once whom they trust.
async fn submit_if_new(company: &Company) -> Result<Option<String>, Failure> {
    let is_custodian = company.own.role == ClusterRole::Custodian;
    let revised = company.accepted.charter.as_ref().filter(|c| is_custodian && c.revision > 1);
    let Some(charter) = revised else { return Ok(None) };
    let view = company.deployment()?.operator(&company.own.id)?.call(&GetTrust {}).await;
    let view = view.map_err(|e| unconfirmed(e.into(), &company.dir))?;
    if view.charter.is_some_and(|known| known.number >= charter.revision) {
        return Ok(None);
    }
    submit_stored(company, charter).await.map(Some).map_err(|e| Failure {
        what: format!(
            "nothing was installed, not even a revocation, because the nodes did not take revision {}: {}",
            charter.revision, e.what
        ),
        next: format!(
            "{}; to drop the revision, see docs/operations/join.md#if-something-goes-wrong",
            e.next
        ),
        ..e
    })
}

fn unconfirmed(failure: Failure, dir: &Path) -> Failure {
    Failure {
        what: format!("the change is saved, but no node has confirmed it: {}", failure.what),
        next: format!(
            "{}; then run `quorate --deployment {} setup push`",
            failure.next,
            dir.display()
        ),
        ..failure
    }
}

/// Submits the officers' acceptance of `charter` unless the custodian has it, and says how it stands.
pub(super) async fn submit(
    company: &Company,
    charter: &Charter,
    [appointment, acceptance]: &[Envelope; 2],
) -> Result<String, Failure> {
    let (custodian, revision) =
        (company.deployment()?.operator(&company.own.id)?, charter.revision);
    let post = async |statement: &Envelope| {
        let body = SubmitStatement { statement: statement.into() };
        custodian.call(&SubmitOfficerStatement { body }).await
    };
    let roster = KnownRoster::fetch(company, &custodian).await?;
    let known = custodian.call(&GetProposal { proposal: ProposalId(acceptance.hash()) }).await;
    match known.map(|proposal| proposal.outcome) {
        Ok(ProposalOutcome::Carried) => Ok(format!("Revision {revision} has taken effect.")),
        Ok(ProposalOutcome::Decided) => Ok(format!("Revision {revision} waits for cosignatures.")),
        Ok(_) => Err(refused(
            format!("revision {revision} was submitted before, and has not taken effect"),
            "ask the home for a fresh revision: `quorate setup revise`",
        )),
        Err(_) => {
            let next =
                "run `quorate setup accept` with a --signature from each officer of a quorum";
            match roster {
                None => drop(post(appointment).await?),
                Some(roster) => roster.check(acceptance).map_err(|e| refused(e, next))?,
            }
            Ok(with_entry(&post(acceptance).await?))
        }
    }
}

/// Sends the accepted bundle in `dir` to the company's nodes, and returns a line for each.
///
/// One node is enough, because the others fetch the bundle from it.
pub(crate) async fn push_bundle(dir: &Path, _: &Context) -> Result<Vec<String>, Failure> {
    let company = Company::load(dir)?;
    let submitted = submit_if_new(&company).await?;
    Ok(install_bundle(&company).await?.into_iter().chain(submitted).collect())
}

/// Does the work of [`push_bundle`], once the officers' acceptance is submitted.
pub(super) async fn install_bundle(company: &Company) -> Result<Vec<String>, Failure> {
    let nodes = company.deployment()?.operator_of_each(&company.own.id)?;
    let bundle = serde_json::value::to_raw_value(&company.accepted).map_err(Failure::internal)?;
    let install = InstallTrust { body: TrustBundle(bundle) };
    let replies = join_few(nodes.iter().map(|node| node.call(&install))).await;
    if replies.iter().all(Result::is_err) {
        // A refusal says more than a node that is down.
        let failures = replies.into_iter().filter_map(Result::err).map(Failure::from);
        let failure = failures.max_by_key(|e| e.exit as u8);
        let failure = failure.unwrap_or_else(|| failed("client.toml names no node"));
        return Err(unconfirmed(failure, &company.dir));
    }
    if company.has_unlisted_ca() {
        remark(
            "warning: the charter lacks your new CA. Until they accept a revision with this descriptor.json, the other companies ignore your changes, also revocations",
        );
    }
    let missed = |e: ClientError| match (e.claims_locked(), Failure::from(e).what) {
        (true, what) => format!("One node needs `quorate setup push --fingerprint HEX`: {what}"),
        (false, what) => format!("One node has not confirmed, and will ask its peers: {what}"),
    };
    Ok(replies.into_iter().map(|reply| reply.map_or_else(missed, |done| done.detail)).collect())
}

/// Stores the descriptors that the company's nodes have received from other companies.
pub(super) async fn fetch_descriptors(company: &Company) -> Result<(), Failure> {
    let view = company.deployment()?.operator(&company.own.id)?.call(&GetTrust {}).await?;
    let all =
        view.descriptors.iter().filter_map(|d| serde_json::from_str::<Descriptor>(d.0.get()).ok());
    // The nodes can have another revision of the charter, whose descriptors do not fit here.
    let is_stored =
        |d: &Descriptor| matches!(store_update(&company.dir.join("trust"), d), Ok(true));
    match all.filter(|d| d.id != company.own.id).filter(is_stored).count() {
        0 => Ok(()),
        _ => company.write_client_file(None),
    }
}
