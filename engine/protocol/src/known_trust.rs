//! How a client follows revisions of the charter and key periods, and never goes back.
//!
//! `docs/api/trust.md` has the rules. The TypeScript SDK applies them to the same vectors.
//!
//! Custodians endorse a revision's trust file, so no client has to parse a charter. They sign with
//! the identity key and the founding key. Present log keys would not do, because an old client
//! knows exactly those that may have been stolen. A period needs no earlier one to verify it, so a
//! client that is years behind needs one request.
//!
//! A client never skips the check of a certificate to ask for news. Otherwise anybody on the
//! network with former root keys could give it a false home.

use crate::api::{EndorsedText, TrustNews};
use quorate_authz::canonical::canonical;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::DocumentHash;
use quorate_authz::periods::{CustodianKeys, KeyEnd, KeyPeriod};
use quorate_core::crypto::labels::{SIGN_ENDORSEMENT, SIGN_KEY_END};
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, DeploymentId, PublicKey, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A custodian's statement that the revision with this trust file is in effect there.
#[derive(Clone, Debug, Serialize)]
pub struct Endorsement {
    text_hash: DocumentHash,
}

impl Endorsement {
    pub fn of(text: &str) -> Self {
        Self { text_hash: DocumentHash(blake3::hash(text.as_bytes()).into()) }
    }

    /// Finds this statement among `all`, signed by exactly one identity key and founding key.
    pub fn find<'a>(
        &self,
        all: &'a [Envelope],
        deployment: &DeploymentId,
        keys: [PublicKey; 2],
    ) -> Option<&'a Envelope> {
        let signed = claimed_by(all, &keys)?;
        signed.signers(SIGN_ENDORSEMENT, deployment).ok()?;
        has_payload(signed, self).then_some(signed)
    }
}

fn has_payload(signed: &Envelope, wanted: &impl Serialize) -> bool {
    canonical(wanted) == signed.payload
}

/// Returns only the first statement that names these signers, so that forgeries cost little.
fn claimed_by<'a>(all: &'a [Envelope], keys: &[PublicKey]) -> Option<&'a Envelope> {
    let keys = BTreeSet::from_iter(keys.iter().map(|key| key.0));
    all.iter().find(|signed| signed.claimed_signers() == keys)
}

/// Returns whether `signed` is a valid end of `period`.
pub fn is_end_of(signed: &Envelope, deployment: &DeploymentId, period: &KeyPeriod) -> bool {
    let end = KeyEnd { custodian: period.custodian.clone(), log_key: period.log_key };
    has_payload(signed, &end)
        && signed.signers(SIGN_KEY_END, deployment) == Ok(BTreeSet::from([period.log_key.0]))
}

/// The charter that a trust file was made from.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownCharter {
    pub revision: u64,
    pub hash: DocumentHash,
    /// The hashes of the earlier revisions that it lists, on all branches.
    pub ancestors: Vec<DocumentHash>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct KnownCustodian {
    name: CustodianId,
    identity_key: PublicKey,
    founding_key: PublicKey,
    endorses: bool,
    lost: bool,
    period: Option<KeyPeriod>,
    /// Whether `period` has ended early.
    #[serde(default)]
    ended: bool,
}

impl KnownCustodian {
    fn signers(&self) -> [PublicKey; 2] {
        [self.identity_key, self.founding_key]
    }

    fn advance(&mut self, period: KeyPeriod) {
        if self.period.as_ref().is_none_or(|known| known.number < period.number) {
            (self.period, self.ended) = (Some(period), false);
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct KnownPolicy {
    canonical: String,
}

/// The part of a trust file that verifies custodians, with what the client has learned since.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownTrust {
    format: u32,
    pub deployment: DeploymentId,
    pub charter: KnownCharter,
    custodians: Vec<KnownCustodian>,
    policies: Vec<KnownPolicy>,
}

impl KnownTrust {
    /// Returns the charter's policy and its former ones, or nothing if one is invalid.
    pub fn policies(&self) -> Vec<Policy> {
        let parse = |p: &KnownPolicy| Policy::from_canonical(&hex::decode(&p.canonical).ok()?).ok();
        self.policies.iter().map(parse).collect::<Option<Vec<_>>>().unwrap_or_default()
    }

    /// Returns the custodians that the charter has declared lost, and replaced.
    pub fn lost(&self) -> BTreeSet<CustodianId> {
        self.custodians.iter().filter(|c| c.lost).map(|c| c.name.clone()).collect()
    }

    /// Returns each custodian's keys. `now_ms` must not come from a home.
    pub fn keys(&self, now_ms: WallMs) -> BTreeMap<CustodianId, CustodianKeys> {
        let keys = |c: &KnownCustodian| {
            // Otherwise a home could show new periods, and hide a revision for ever.
            let is_void = |p: &KeyPeriod| c.ended || p.charter_revision > self.charter.revision;
            let all = CustodianKeys { present: c.period.clone(), retired: Vec::new() };
            (c.name.clone(), all.retire_if(is_void).at(now_ms))
        };
        self.custodians.iter().map(keys).collect()
    }

    /// Keeps the higher revision, and each custodian's higher period. `other` must be trusted.
    pub fn merge(&mut self, mut other: Self) {
        if (other.format, other.deployment) != (self.format, self.deployment) {
            return;
        }
        if other.charter.revision > self.charter.revision {
            std::mem::swap(self, &mut other);
        }
        for theirs in other.custodians {
            let same = self.custodians.iter_mut().find(|own| own.signers() == theirs.signers());
            let (Some(own), Some(period)) = (same, &theirs.period) else { continue };
            own.advance(period.clone());
            own.ended |= theirs.ended && own.period == theirs.period;
        }
    }

    /// Takes from `news` what the known custodians have signed, and ignores the rest.
    pub fn follow(&mut self, news: &TrustNews) {
        for offered in &news.revisions {
            if let Some(next) = self.successor(offered) {
                self.merge(next);
            }
        }
        let [periods, ends] =
            [&news.periods, &news.ends].map(|all| Vec::from_iter(all.iter().map(Envelope::from)));
        let deployment = &self.deployment;
        for own in &mut self.custodians {
            if let Some(signed) = claimed_by(&periods, &own.signers())
                && let Ok(period) =
                    KeyPeriod::verify(signed, deployment, &own.founding_key, &own.identity_key)
                && period.custodian == own.name
            {
                own.advance(period);
            }
            if let Some(period) = &own.period {
                own.ended |= ends.iter().any(|end| is_end_of(end, deployment, period));
            }
        }
    }

    fn successor(&self, offered: &EndorsedText) -> Option<Self> {
        let all = Vec::from_iter(offered.endorsements.iter().map(Envelope::from));
        let wanted = Endorsement::of(&offered.text);
        let endorsers = self
            .custodians
            .iter()
            .filter(|c| c.endorses && wanted.find(&all, &self.deployment, c.signers()).is_some());
        let endorsers = BTreeSet::from_iter(endorsers.map(|c| c.name.clone()));
        if !self.policies().first()?.satisfied_by(&endorsers) {
            return None;
        }
        let next: Self = serde_json::from_str(&offered.text).ok()?;
        next.charter.ancestors.contains(&self.charter.hash).then_some(next)
    }
}
