//! Statements of officers: signed here, kept in files, submitted to custodians.
//!
//! An officer signs a statement as this program read it. What a node says about it is shown, never
//! signed.

use crate::commands::Context;
use crate::commands::operator::{ask_each, newest, with_entry};
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{Action, Keyring, OfficerKey, Statement};
use quorate_client::Client;
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Failure};
use quorate_client::key_file;
use quorate_client::small_file::read_limited;
use quorate_core::crypto::labels;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, DeploymentId, OfficerId};
use quorate_deployment::pki::approvals::{LOCAL_OFFICERS, LOCAL_OFFICERS_DIR};
use quorate_net::clock::system_clock;
use quorate_protocol::api::keys::{GetKeys, SlotView};
use quorate_protocol::api::officers::{
    GetOfficers, OfficersView, SubmitOfficerStatement, SubmitStatement,
};
use quorate_protocol::api::operator::OperatorReply;
use quorate_terminal::output::remark;
use std::path::Path;

pub(crate) fn wrong(e: impl std::fmt::Display) -> Failure {
    Failure::usage(e.to_string(), "docs/officers.md shows the commands")
}

pub(crate) fn read_key(path: &Path) -> Result<SigningKey, Failure> {
    key_file::read(path, "officer", |seed| {
        let key = SigningKey::from_seed(seed);
        let public = key.public().to_vec();
        (key, public)
    })
}

/// Reads the keys of a custodian's officers in a local deployment.
pub fn local_keyring(deployment: &Deployment, custodian: &str) -> Result<Keyring, Failure> {
    let custodian = custodian_id(custodian)?;
    let dir = deployment.dir.join(LOCAL_OFFICERS_DIR).join(custodian.as_str());
    if !dir.is_dir() {
        let what = format!(
            "this needs the keys of the officers of {custodian}, which only a local deployment keeps in its directory"
        );
        return Err(Failure::usage(
            what,
            "name your key with --key; for a drill, use --leave-frozen",
        ));
    }
    let key = |name: &str| Ok((name.to_owned(), read_key(&dir.join(format!("{name}.key")))?));
    Ok(Keyring {
        deployment: deployment.file.deployment.parse().map_err(wrong)?,
        custodian,
        keys: LOCAL_OFFICERS.into_iter().map(key).collect::<Result<_, Failure>>()?,
    })
}

/// Has a quorum of `keyring` approve `act`, and submits it through an operator's client.
pub async fn decide_locally(
    operator: &Client,
    keyring: &Keyring,
    act: Action,
    reason: &str,
) -> Result<OperatorReply, Failure> {
    post(operator, &keyring.decide(act, reason, proposal_number(), system_clock()())).await
}

/// Draws 53 bits, which every JSON parser can read.
pub(crate) fn proposal_number() -> u64 {
    rand::random::<u64>() >> 11
}

async fn post(operator: &Client, envelope: &Envelope) -> Result<OperatorReply, Failure> {
    let body = SubmitStatement { statement: envelope.into() };
    Ok(operator.call(&SubmitOfficerStatement { body }).await?)
}

pub(crate) fn officer_of(key: &SigningKey) -> OfficerId {
    OfficerKey(key.public()).id()
}

pub(crate) fn custodian_id(name: &str) -> Result<CustodianId, Failure> {
    CustodianId::new(name).map_err(wrong)
}

/// The deployment that statements are signed for, as this client's own file names it.
pub(crate) fn deployment_id(context: &Context) -> Result<DeploymentId, Failure> {
    let deployment = context.deployment()?;
    deployment.file.deployment.parse().map_err(|_| {
        Failure::usage(
            format!("{} does not name its deployment", deployment.dir.join("client.toml").display()),
            "add deployment = \"…\": the id that `quorate status` shows, compared with your colleagues",
        )
    })
}

pub(crate) async fn officers(custodian: &str, context: &Context) -> Result<OfficersView, Failure> {
    newest(custodian, &GetOfficers {}, |v| v.position, context).await
}

/// A new statement with the signatures of `keys`.
pub(crate) fn signed(
    statement: &Statement,
    deployment: &DeploymentId,
    keys: &[&SigningKey],
) -> Result<Envelope, Failure> {
    let mut envelope = Envelope::sign(labels::SIGN_OFFICER, deployment, statement, &[]);
    keys.iter().try_for_each(|key| add_signature(&mut envelope, deployment, key))?;
    Ok(envelope)
}

pub(crate) fn add_signature(
    envelope: &mut Envelope,
    deployment: &DeploymentId,
    key: &SigningKey,
) -> Result<(), Failure> {
    let public = OfficerKey(key.public()).to_string();
    if envelope.signatures.iter().any(|s| s.key == public) {
        return Err(wrong(format!("officer {} has signed this already", officer_of(key))));
    }
    envelope.add(labels::SIGN_OFFICER, deployment, key);
    Ok(())
}

/// Writes a statement to a file, for the next signature or another custodian.
pub(crate) fn save(envelope: &Envelope, path: &Path) -> Result<(), Failure> {
    let text = serde_json::to_vec_pretty(envelope).map_err(wrong)?;
    std::fs::write(path, text).map_err(|e| Failure::file("write", path, &e))
}

pub(crate) fn load(path: &Path) -> Result<Envelope, Failure> {
    let bytes = read_limited(path).map_err(|e| Failure::file("read", path, &e))?;
    serde_json::from_slice(&bytes)
        .map_err(|e| wrong(format!("{} is not a statement of officers: {e}", path.display())))
}

pub(crate) async fn submit(
    custodian: &str,
    envelope: &Envelope,
    context: &Context,
) -> Result<OperatorReply, Failure> {
    post(&context.deployment()?.checked_operator(custodian).await?, envelope).await
}

pub(crate) async fn submit_and_show(
    custodian: &str,
    envelope: &Envelope,
    context: &Context,
) -> CommandResult {
    let mut done = submit(custodian, envelope, context).await?;
    if let Some(warning) = slot_warning(custodian, envelope, context).await {
        done.detail += &format!("; {warning}");
    }
    context.done(&done, || format!("{custodian}: {}", with_entry(&done)))
}

/// Returns a warning if `envelope` proposes to approve or remove a key slot that no node has.
///
/// The custodian cannot refuse that: a slot waits only in the memory of the node that made it.
pub(crate) async fn slot_warning(
    custodian: &str,
    envelope: &Envelope,
    context: &Context,
) -> Option<String> {
    let Ok(Statement::Proposal(proposal)) = Statement::read(envelope) else { return None };
    let Action::ApproveSlot { slot, keys } = proposal.act else { return None };
    let (views, silent) = ask_each(custodian, &GetKeys {}, context).await.ok()?;
    let has = |fingerprint: Option<String>| {
        let fits = |s: &SlotView| {
            s.name == slot.as_str() && fingerprint.as_ref().is_none_or(|f| *f == s.fingerprint)
        };
        views.iter().any(|(_, view)| view.slots.iter().chain(&view.waiting).any(fits))
    };
    let missing = match keys.iter().find(|key| !has(Some(key.to_string()))) {
        Some(key) => format!("a slot {slot} with the fingerprint {key}, waiting or in use"),
        None if has(None) => return None,
        None => format!("a slot {slot}"),
    };
    let nodes = if silent.is_empty() { "NO node" } else { "NO node that answered" };
    Some(format!("{nodes} has {missing}: compare with `quorate custodian keys show {custodian}`"))
}

/// Shows what is about to be signed, and stops unless `--yes` was given.
pub(crate) fn confirm(what: &str, yes: bool) -> Result<(), Failure> {
    remark(what);
    if yes {
        return Ok(());
    }
    let next = "read the text above; to sign it, run the command again with --yes";
    Err(Failure::usage("nothing was signed", next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Secret;

    #[test]
    fn an_officer_signs_once() {
        let (deployment, key) =
            (DeploymentId([1; 16]), SigningKey::from_seed(&Secret::from_slice(&[1; 32]).unwrap()));
        let mut envelope = Envelope { payload: "{}".into(), signatures: Vec::new() };
        add_signature(&mut envelope, &deployment, &key).unwrap();
        let again = add_signature(&mut envelope, &deployment, &key).unwrap_err();
        assert!(again.what.contains("already"));
        assert_eq!(envelope.signatures.len(), 1);
    }
}
