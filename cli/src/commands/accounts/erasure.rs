//! `quorate account erasure` and `verify-erasure`: the proof that a closed account is erased.

use crate::commands::Context;
use quorate_authz::periods::KeyStanding;
use quorate_client::accounts::TrustedCustodians;
use quorate_client::accounts::registry::RegistryClient;
use quorate_client::accounts::trust::{RECEIVED_NEXT, TRUST_NEXT, unknown_signer};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file;
use quorate_core::policy::Policy;
use quorate_core::types::{AccountId, CustodianId, WallMs};
use quorate_deployment::pki::trust::revisions::Trusted;
use quorate_protocol::code::ErrorCode;
use quorate_protocol::erasure::AccountAttestation;
use quorate_terminal::output::{remark, time};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const WAITS_NEXT: &str = "check the id, and that the account is closed; custodians attest about two days after that, unless a legal hold, a freeze, a fork or their budget for erasures delays them";
const LIMITS: &str = "This does not cover public chats, or chats that had other members when the account was closed.\n\
    It assumes that custodians who are no longer in the charter have destroyed their shares. Only an audit of their logs shows that.";

/// The content of a proof file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ErasureProof {
    account: AccountId,
    attestations: Vec<AccountAttestation>,
}

/// What a proof shows about one custodian.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "state")]
enum CustodianErasure {
    Attested { time_ms: WallMs },
    NotAttested,
    NoAnswer,
    RetiredKey,
    InvalidSignature,
}

impl CustodianErasure {
    fn describe(self) -> String {
        match self {
            Self::Attested { time_ms } => format!("destroyed its shares by {}", time(time_ms)),
            Self::NotAttested => "has not attested the erasure".into(),
            Self::NoAnswer => "did not answer".into(),
            Self::RetiredKey => "attested it with a key that is retired by now".into(),
            Self::InvalidSignature => "its signature matches no key that is known here".into(),
        }
    }
}

fn no_trust() -> Failure {
    Failure::usage("the custodians' descriptors are not known here", TRUST_NEXT)
}

/// Asks every custodian, and writes `file` if enough have attested.
pub(super) async fn fetch(
    account: AccountId,
    file: Option<&Path>,
    context: &Context,
) -> CommandResult {
    let deployment = context.deployment()?;
    let descriptors = deployment.trust(context.global.trust.as_deref())?.ok_or_else(no_trust)?;
    let trusted = context.trusted(Some(&deployment))?.ok_or_else(no_trust)?;
    let custodians = RegistryClient::of_device(&descriptors, &deployment.file.audit);
    let answers = custodians.ask_erasure(account).await;
    let answered = BTreeSet::from_iter(answers.keys().cloned());
    let proof = ErasureProof { account, attestations: answers.into_values().flatten().collect() };
    let trusted = trusted.updated_for_erasure(&proof.attestations).await;
    let mut states = judge(&proof, &trusted);
    for (_, state) in states.iter_mut().filter(|(custodian, _)| !answered.contains(custodian)) {
        *state = CustodianErasure::NoAnswer;
    }
    let is_erased = is_proven(&states, &trusted);
    if let Some(file) = file.filter(|_| is_erased) {
        small_file::save(file, &proof)?;
    }
    let next = match states.values().any(|state| *state == CustodianErasure::NoAnswer) {
        true => {
            "check the addresses under [audit] in client.toml, or ask that custodian's operators; then run it again"
        }
        false => WAITS_NEXT,
    };
    conclude(account, (is_erased, &states), next, context)
}

/// Checks a saved proof without any server.
pub(super) fn verify(file: &Path, context: &Context) -> CommandResult {
    let unreadable = |e: &dyn std::fmt::Display| {
        let what = format!("cannot read the proof of an erasure from {}: {e}", file.display());
        Failure::usage(what, "write one with `quorate account erasure ACCOUNT --proof FILE`")
    };
    let bytes = small_file::read_limited(file).map_err(|e| unreadable(&e))?;
    let proof: ErasureProof = serde_json::from_slice(&bytes).map_err(|e| unreadable(&e))?;
    let trusted = context.trusted(context.deployment().ok().as_ref())?.ok_or_else(no_trust)?;
    let revisions = context.revisions()?.ok_or_else(no_trust)?;
    // The latest attestation dates the proof, so no signer can choose an older revision alone.
    let date_ms = proof.attestations.iter().map(|a| a.time_ms).max().unwrap_or(WallMs::MAX);
    // Whether it holds, and whether it would if retired keys counted.
    let holds = |trusted: &TrustedCustodians| {
        let mut states = judge(&proof, trusted);
        let is_erased = is_proven(&states, trusted);
        for state in states.values_mut().filter(|state| **state == CustodianErasure::RetiredKey) {
            *state = CustodianErasure::Attested { time_ms: date_ms };
        }
        (is_erased, is_proven(&states, trusted))
    };
    let (trusted, former) = trusted.best_since(date_ms, &revisions, holds);
    former.and_then(Trusted::caveat).into_iter().for_each(remark);
    let next =
        format!("get a new proof with `quorate account erasure {} --proof FILE`", proof.account);
    let states = judge(&proof, &trusted);
    let (is_erased, holds_with_retired) = holds(&trusted);
    if !is_erased && holds_with_retired {
        let what = "could not tell: the proof needs retired keys, whose thief could have forged it";
        return Err(Failure::usage(what, format!("{RECEIVED_NEXT}; otherwise {next}")));
    }
    if !is_erased
        && revisions.has_gap_since(date_ms)
        && let Some(unknown) =
            proof.attestations.iter().find(|a| !states.contains_key(&a.custodian))
    {
        let name = &unknown.custodian;
        return Err(unknown_signer(format!("the proof needs {name}, which may have left since")));
    }
    conclude(proof.account, (is_erased, &states), &next, context)
}

/// Returns what the proof shows about each custodian of the charter.
fn judge(
    proof: &ErasureProof,
    trusted: &TrustedCustodians,
) -> BTreeMap<CustodianId, CustodianErasure> {
    let state = |custodian: &CustodianId| {
        let mut all = proof.attestations.iter();
        let own = all.find(|a| (&a.custodian, a.account) == (custodian, proof.account));
        own.map_or(CustodianErasure::NotAttested, |own| match trusted.verify_erasure(own) {
            Some(KeyStanding::Present) => CustodianErasure::Attested { time_ms: own.time_ms },
            Some(KeyStanding::Retired) => CustodianErasure::RetiredKey,
            None => CustodianErasure::InvalidSignature,
        })
    };
    trusted.custodians().map(|custodian| (custodian.clone(), state(custodian))).collect()
}

/// Whether the other custodians are too few to open a key, under any policy of the charter.
///
/// A lost custodian is among the others, because its disks may still exist.
fn is_proven(
    states: &BTreeMap<CustodianId, CustodianErasure>,
    trusted: &TrustedCustodians,
) -> bool {
    let has_attested = |id: &_| matches!(states.get(id), Some(CustodianErasure::Attested { .. }));
    let is_blocked = |policy: &Policy| {
        !policy
            .satisfied_by(&policy.custodians().into_iter().filter(|id| !has_attested(id)).collect())
    };
    !trusted.policies().is_empty() && trusted.policies().iter().all(is_blocked)
}

fn conclude(
    account: AccountId,
    (is_erased, states): (bool, &BTreeMap<CustodianId, CustodianErasure>),
    next: &str,
    context: &Context,
) -> CommandResult {
    context.show(
        &json!({"erased": is_erased, "account": account, "custodians": states}),
        || {
            let answer =
                if is_erased { "yes, the chats that ended with the account" } else { "no" };
            let each =
                states.iter().map(|(name, state)| format!("\n  {name}: {}", state.describe()));
            format!(
                "Proven erased: {answer}\naccount {account}{}\n{LIMITS}",
                String::from_iter(each)
            )
        },
    )?;
    if is_erased {
        return Ok(Exit::Ok);
    }
    let what = "the custodians that have not attested the erasure could still open a key together";
    Err(Failure::new(Exit::Unavailable, ErrorCode::LevelNotReached, what, next))
}
