//! Verifies a deletion offline, from its statement and the custodians' attestations.
//!
//! Custodians know nothing about messages, so only the home can say which key encrypted which
//! message. `docs/deletion.md` states what a proof shows in spite of that.

use super::{Deletion, DeletionLevel, OldKey, ShareStatus};
use crate::api::registry;
use crate::erasure::Attestation;
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::Mandate;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_core::crypto::labels::{SIGN_DELETION, SIGN_DELETION_REPORT};
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, DeploymentId, KeyId, PublicKey};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// `GET /v1/chats/{chat}/deletions/{deletion}/proof`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeletionProof {
    pub statement: registry::Statement,
    /// The home's report. Verification computes the level again.
    pub deletion: Deletion,
    /// Each custodian's newest attestation for each key (`docs/format.md`).
    #[schema(value_type = Vec<Object>)]
    pub attestations: Vec<Attestation>,
    /// Shows that the home accepted the statement from a member, and chose these keys.
    pub home_signature: ReportSignature,
}

/// A home node's signature of its report (`docs/format.md`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportSignature {
    /// Unix milliseconds.
    pub at_ms: u64,
    /// The node's certificate: DER, in hex.
    pub certificate: String,
    /// ECDSA P-256 with SHA-256: ASN.1, in hex.
    pub signature: String,
}

/// Why a proof is false. A proof that is only incomplete has a lower level instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeletionProofError {
    #[error("the statement is malformed, or its device did not sign it for this deployment")]
    Statement,
    #[error("an attestation of {0} is not signed with the key in that custodian's descriptor")]
    Signature(CustodianId),
    #[error("{0} attests another chat, epoch or policy for key {1} than the home reports")]
    OtherKey(CustodianId, KeyId),
}

impl DeletionProof {
    /// Returns what the home signs: the facts that custodians do not know.
    pub fn report_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Deletion { recorded_ms, kept_by_others, admins_until_ms, keys, .. } = &self.deletion;
        let keys = Vec::from_iter(keys.iter().map(|k| (k.epoch, k.key_id, &k.other_splits)));
        let (id, at_ms) = (Envelope::from(&self.statement).hash(), self.home_signature.at_ms);
        let fields = (deployment, at_ms, id, recorded_ms, kept_by_others, admins_until_ms, keys);
        crate::peer::signed(SIGN_DELETION_REPORT, &fields)
    }

    /// Returns the deletion with the level that the attestations support.
    ///
    /// `log_keys` and `policies` must come from descriptors and a policy file, not from the home.
    /// The caller must also check [`Self::home_signature`], which needs X.509.
    pub fn verify(
        &self,
        deployment: &DeploymentId,
        log_keys: &BTreeMap<CustodianId, [u8; 32]>,
        policies: &[Policy],
    ) -> Result<Deletion, DeletionProofError> {
        let mandate = self.mandate(deployment).ok_or(DeletionProofError::Statement)?;
        let signed = mandate.deletion();
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for a in &self.attestations {
            // A custodian whose descriptor is missing counts as one that has not attested.
            let Some(log_key) = log_keys.get(&a.custodian) else { continue };
            let invalid = |_| DeletionProofError::Signature(a.custodian.clone());
            a.verify(deployment, log_key).map_err(invalid)?;
            by_key.entry(a.key_id).or_default().push(a);
        }
        let (mut keys, mut missing, mut held) = (Vec::new(), BTreeSet::new(), Vec::new());
        for key in &self.deletion.keys {
            let attestations = by_key.remove(&key.key_id).unwrap_or_default();
            let reported =
                |id| key.policy.id() == id || key.other_splits.iter().any(|s| s.policy.id() == id);
            let differs = |a: &&&Attestation| {
                (a.chat, a.epoch) != (signed.chat, key.epoch)
                    || a.policy.is_some_and(|id| !reported(id))
            };
            if let Some(a) = attestations.iter().find(differs) {
                return Err(DeletionProofError::OtherKey(a.custodian.clone(), key.key_id));
            }
            let mut others =
                attestations.iter().flat_map(|a| a.earlier.iter().chain(&a.dealt_into));
            if !others.all(|id| reported(*id)) {
                missing.insert(format!("the custodians of another split of epoch {}", key.epoch));
            }
            // Custodians also attest a key id that they never had, which a home could invent.
            let holders = attestations.iter().copied().filter(|a| a.policy.is_some());
            if !is_credible(&key.policy, holders.clone(), policies) {
                missing.insert(format!("the policy of epoch {} in your policy.toml", key.epoch));
            }
            held.extend(holders.filter(|a| signed.covers(a.epoch)));
            keys.push(as_attested(key, &attestations));
        }
        let named = signed.epochs.iter().filter(|_| !signed.what.ends_epochs());
        let unattested = named.filter(|epoch| held.iter().all(|a| a.epoch != **epoch));
        missing.extend(unattested.map(|epoch| format!("attestations of epoch {epoch}")));
        if held.iter().all(|a| a.time_ms.saturating_add(STATEMENT_AHEAD_MS_MAX) < signed.at_ms) {
            missing.insert("an attestation from after the statement".to_owned());
        }
        let Deletion { recorded_ms, kept_by_others, admins_until_ms, .. } = self.deletion;
        let facts =
            Deletion { kept_by_others, admins_until_ms, ..Deletion::new(&mandate, recorded_ms) };
        // These can only lower the level, so they need no signature.
        let Deletion { pending_until_ms, cancelled_ms, .. } = self.deletion;
        let mut verified = Deletion { pending_until_ms, cancelled_ms, ..facts }.with_keys(keys);
        if verified.level > DeletionLevel::Hidden && !missing.is_empty() {
            (verified.level, verified.waits_for) = (DeletionLevel::Hidden, Vec::from_iter(missing));
        }
        Ok(verified)
    }

    fn mandate(&self, deployment: &DeploymentId) -> Option<Mandate> {
        let mandate = Mandate::read(&Envelope::from(&self.statement)).ok()?;
        let signers = mandate.envelope().signers(SIGN_DELETION, deployment).ok()?;
        let device = mandate.deletion().device;
        signers.iter().any(|key| device_id(&PublicKey(*key)) == device).then_some(mandate)
    }
}

/// Accepts a known policy, or a former one that a blocking set of a known policy confirms.
fn is_credible<'a>(
    policy: &Policy,
    holders: impl Iterator<Item = &'a Attestation>,
    known: &[Policy],
) -> bool {
    let holders: BTreeSet<_> = holders.map(|a| a.custodian.clone()).collect();
    known.iter().any(|p| p == policy || !p.satisfied_by(&(&p.custodians() - &holders)))
}

/// Replaces the home's claims about destroyed shares with the attestations.
fn as_attested(key: &OldKey, attestations: &[&Attestation]) -> OldKey {
    let mut key = key.clone();
    key.shares.retain(|_, status| status.destroyed_ms().is_none());
    for a in attestations {
        let status = match a.purged {
            true => ShareStatus::Purged { at_ms: a.time_ms },
            false => ShareStatus::Destroyed { at_ms: a.time_ms },
        };
        key.shares.insert(a.custodian.clone(), status);
    }
    add_receivers(&mut key, attestations);
    key
}

/// Counts all custodians of each policy that the key may have moved into as holders.
///
/// Dealers satisfy their policy, so every blocking set contains one, and it names the next policy.
/// Custodians that the key has left are not followed: their former peers may no longer exist.
fn add_receivers(key: &mut OldKey, attestations: &[&Attestation]) {
    let mut reached = key.policy.custodians();
    for _ in 0..key.other_splits.len() {
        let followed = attestations.iter().filter(|a| reached.contains(&a.custodian));
        let named: BTreeSet<_> =
            followed.flat_map(|a| a.policy.iter().chain(&a.dealt_into)).copied().collect();
        let before = reached.len();
        for split in key.other_splits.iter_mut().filter(|s| named.contains(&s.policy.id())) {
            split.holders = split.policy.custodians();
            reached.extend(split.policy.custodians());
        }
        if reached.len() == before {
            break;
        }
    }
}
