//! Takeovers, which decide the one cluster of a home that custodians serve.
//!
//! ```text
//!  claim N ──▶ custodians that open and block accept it ──▶ confirmation N ──▶ all custodians
//! ```
//!
//! The home's offline identity key signs both steps.
//!
//! A takeover has a number and the hash of the new cluster's random token, which no backup
//! contains. A custodian accepts only the first claim of each higher number. Any two sets of
//! custodians that can both open and block every policy overlap, so a number is confirmed only
//! once.
//!
//! Custodians pass confirmations on to each other, but no claims. Otherwise one custodian could use
//! a failed claim to stop the running home. `docs/reasons.md` has the rejected alternatives.

use crate::binary::Binary;
use quorate_core::crypto::labels;
use quorate_core::crypto::sign::{SigningKey, verify};
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, DeploymentId, HomeId};
use quorate_log::HexBytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The hash of a [`ClusterToken`].
pub type ClusterId = HexBytes<32>;

/// Random bytes by which custodians tell two clusters with the same certificates apart.
///
/// They are in the cluster's replicated state and in no backup. Alone they open nothing.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterToken(pub [u8; 32]);

impl ClusterToken {
    pub fn id(&self) -> ClusterId {
        HexBytes(blake3::derive_key(labels::CLUSTER_ID, &self.0))
    }
}

impl std::fmt::Debug for ClusterToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClusterToken(of {})", self.id())
    }
}

/// The statement that one cluster replaces all others of its home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    pub home: HomeId,
    /// Starts at 1.
    pub number: u64,
    pub cluster: ClusterId,
    /// False for the claim. True once custodians that [`decide`] have accepted the claim.
    pub is_confirmed: bool,
}

impl Takeover {
    fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        crate::signature::signed(labels::SIGN_TAKEOVER, &(deployment, self))
    }

    pub fn sign(self, deployment: &DeploymentId, identity: &SigningKey) -> SignedTakeover {
        let signature = HexBytes(identity.sign(&self.signed_bytes(deployment)));
        SignedTakeover { body: self, identity: HexBytes(identity.public()), signature }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedTakeover {
    pub body: Takeover,
    /// The public key that signed it.
    pub identity: HexBytes<32>,
    pub signature: HexBytes<64>,
}

impl SignedTakeover {
    /// Whether the home with this name and identity key signed it.
    pub fn is_from(&self, deployment: &DeploymentId, home: &HomeId, identity: &[u8; 32]) -> bool {
        (&self.body.home, &self.identity.0) == (home, identity)
            && verify(identity, &self.body.signed_bytes(deployment), &self.signature.0).is_ok()
    }
}

/// The newest takeovers of one home that a custodian knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeovers {
    pub confirmed: Option<SignedTakeover>,
    /// Its number is higher than that of `confirmed`.
    pub claim: Option<SignedTakeover>,
}

impl Takeovers {
    /// Returns the takeover of the cluster that the custodian serves.
    pub fn newest(&self) -> Option<&SignedTakeover> {
        self.claim.as_ref().or(self.confirmed.as_ref())
    }

    /// Whether the custodian serves a cluster. One that never took over has no id.
    pub fn serves(&self, cluster: Option<ClusterId>) -> bool {
        self.newest().is_none_or(|newest| Some(newest.body.cluster) == cluster)
    }

    /// Returns the state after a verified takeover, or `None` if it changes nothing.
    ///
    /// The first claim of a number stays until a confirmation of that number, or a higher claim.
    pub fn with(&self, new: &SignedTakeover) -> Option<Self> {
        let is_below =
            |old: Option<&SignedTakeover>| old.is_none_or(|old| old.body.number < new.body.number);
        // A home with a new identity key cannot verify the old numbers, and starts again.
        if self.newest().is_some_and(|old| old.identity != new.identity) {
            return Self::default().with(new);
        }
        if !new.body.is_confirmed {
            let claimed = || Self { confirmed: self.confirmed.clone(), claim: Some(new.clone()) };
            return is_below(self.newest()).then(claimed);
        }
        let claim = self.claim.clone().filter(|claim| claim.body.number > new.body.number);
        is_below(self.confirmed.as_ref()).then(|| Self { confirmed: Some(new.clone()), claim })
    }
}

/// Whether these custodians can both open and block `policy`. Any two such sets overlap.
pub fn decide(policy: &Policy, custodians: &BTreeSet<CustodianId>) -> bool {
    policy.satisfied_by(custodians) && !policy.satisfied_by(&(&policy.custodians() - custodians))
}

/// A request of `quorate` to the cluster that takes over. Every request may be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TakeoverRequest {
    /// Returns a [`PreparedTakeover`]. If it `yields`, a cluster that lost before is refused.
    Prepare { identity: HexBytes<32>, yields: bool },
    /// Sends a step to the custodians. Returns those that serve this cluster, if they [`decide`].
    Submit(Box<SignedTakeover>),
    /// Asks the custodians for a page of a shard's keys. Returns [`CheckedKeys`].
    CheckKeys { shard: u32, cursor: Binary },
    /// Records the keys that another cluster split for a page of chats, so that deletions destroy them.
    ///
    /// Returns [`FoundOrphans`].
    FindOrphans { after: Option<ChatId> },
    /// Returns the time from which a recovered home must be compared, or null for any other home.
    ///
    /// The steps of a restore with this time then compare the home, and open it.
    BeginComparison,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PreparedTakeover {
    pub cluster: ClusterId,
    /// The highest takeover at the custodians. Its signature keeps a node from inventing a number.
    pub previous: Option<SignedTakeover>,
    /// How many identity keys the home has replaced. It is too small to exhaust the numbers.
    pub former_identities: u8,
}

/// Returns the number of the takeover after `previous`, which the present identity key has signed.
///
/// Each identity key starts a new thousand, because the last one's thief may have signed any number.
pub fn next_number(previous: Option<&SignedTakeover>, former_identities: u8) -> u64 {
    previous.map_or(u64::from(former_identities) * 1_000, |step| step.body.number).saturating_add(1)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckedKeys {
    /// The chats with a key of which too few shares are left.
    pub lost: BTreeSet<ChatId>,
    /// The shard and cursor of the next page.
    pub next: Option<(u32, Binary)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FoundOrphans {
    /// The custodians that did not answer, if their answers could have added a key.
    pub unanswered: BTreeSet<CustodianId>,
    /// The `after` of the next page.
    pub next: Option<ChatId>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Secret;

    const DEPLOYMENT: DeploymentId = DeploymentId([1; 16]);

    fn key(byte: u8) -> SigningKey {
        SigningKey::from_seed(&Secret::take(&mut [byte; 32]))
    }

    fn step(number: u64, cluster: u8, is_confirmed: bool) -> SignedTakeover {
        let (home, cluster) = (HomeId::new("ae").unwrap(), HexBytes([cluster; 32]));
        Takeover { home, number, cluster, is_confirmed }.sign(&DEPLOYMENT, &key(1))
    }

    #[test]
    fn a_signature_covers_every_field() {
        let (good, identity) = (step(1, 1, false), key(1).public());
        let home = &good.body.home;
        assert!(good.is_from(&DEPLOYMENT, home, &identity));
        assert!(!good.is_from(&DeploymentId([2; 16]), home, &identity));
        assert!(!good.is_from(&DEPLOYMENT, &HomeId::new("de").unwrap(), &identity));
        assert!(!good.body.clone().sign(&DEPLOYMENT, &key(2)).is_from(
            &DEPLOYMENT,
            home,
            &identity
        ));
        for other in [step(2, 1, false), step(1, 2, false), step(1, 1, true)] {
            let altered = SignedTakeover { body: other.body, ..good.clone() };
            assert!(!altered.is_from(&DEPLOYMENT, home, &identity));
        }
    }

    #[test]
    fn the_first_claim_stays_until_a_confirmation_or_a_higher_claim() {
        let claimed = Takeovers::default().with(&step(1, 1, false)).unwrap();
        assert!(claimed.serves(Some(HexBytes([1; 32]))) && !claimed.serves(None));
        assert_eq!(claimed.with(&step(1, 2, false)), None);
        for winner in [step(1, 2, true), step(2, 2, false)] {
            assert_eq!(claimed.with(&winner).unwrap().newest(), Some(&winner));
        }
    }

    #[test]
    fn no_order_or_repetition_of_steps_changes_the_result() {
        let steps = [step(1, 1, true), step(2, 2, false), step(2, 3, true), step(3, 4, false)];
        let expected =
            Takeovers { confirmed: Some(steps[2].clone()), claim: Some(steps[3].clone()) };
        for n in 0..4usize.pow(6) {
            let order = Vec::from_iter((0..6).map(|digit| (n >> (2 * digit)) & 3));
            let apply = |state: Takeovers, at: &usize| state.with(&steps[*at]).unwrap_or(state);
            if order.contains(&2) && order.contains(&3) {
                assert_eq!(order.iter().fold(Takeovers::default(), apply), expected, "{order:?}");
            }
        }
    }
}
