//! Signs for all officers of a custodian at once, in local deployments and tests.

use super::{Action, Bootstrap, Officer, OfficerKey, PROPOSAL_LIFE_MS_MAX, Proposal, Statement};
use crate::envelope::Envelope;
use quorate_core::crypto::labels::SIGN_OFFICER;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, DeploymentId, WallMs};

const QUORUM: u8 = 2;
/// One day below the limit, so that a custodian whose clock is behind accepts the proposal.
const LIFE_MS: u64 = PROPOSAL_LIFE_MS_MAX - 24 * 60 * 60 * 1000;

/// The private keys of a custodian's officers, two of whom must agree.
pub struct Keyring {
    pub deployment: DeploymentId,
    pub custodian: CustodianId,
    /// Name and key of at least two officers.
    pub keys: Vec<(String, SigningKey)>,
}

impl Keyring {
    /// Signs the statements for a first start: the officers' appointment, then `approvals`.
    pub fn set_up(&self, approvals: Vec<Action>, now_ms: WallMs) -> Vec<Envelope> {
        let officer = |(name, key): &(String, SigningKey)| Officer {
            name: name.clone(),
            public: OfficerKey(key.public()),
        };
        let bootstrap = Statement::Bootstrap(Bootstrap {
            custodian: self.custodian.clone(),
            officers: self.keys.iter().map(officer).collect(),
            quorum: QUORUM,
            floor: None,
            waits: None,
            recovery: None,
        });
        let approvals = approvals.into_iter().map(|act| self.decide(act, "set-up", 0, now_ms));
        std::iter::once(self.sign(&bootstrap, self.keys.len())).chain(approvals).collect()
    }

    /// Signs a proposal with a quorum of keys. Repeating an action needs a new `number`.
    pub fn decide(&self, act: Action, reason: &str, number: u64, now_ms: WallMs) -> Envelope {
        let (custodian, by) = (self.custodian.clone(), OfficerKey(self.keys[0].1.public()).id());
        let (reason, expires_ms) =
            (reason.to_owned(), act.life_from_ms(now_ms).saturating_add(LIFE_MS));
        let proposal = Proposal {
            custodian,
            number,
            act,
            reason,
            by: Some(by),
            signed_ms: now_ms,
            expires_ms,
        };
        self.sign(&Statement::Proposal(proposal), QUORUM.into())
    }

    fn sign(&self, statement: &Statement, signers: usize) -> Envelope {
        let keys: Vec<_> = self.keys.iter().take(signers).map(|(_, key)| key).collect();
        Envelope::sign(SIGN_OFFICER, &self.deployment, statement, &keys)
    }
}
