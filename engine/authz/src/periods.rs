//! The periods of a custodian's log and witness keys.
//!
//! Only a present key's signature counts by itself. A thief can backdate, so no verifier chooses a
//! key by a date that the signer wrote.
//!
//! A period needs no revision of the charter, or all companies would have to meet for each renewal.
//! Both the identity key and the first log key sign it, so neither an old disk nor the root keys
//! are enough. If each log key signed the next, a thief could continue that chain, and a rollback
//! would break it.

use crate::envelope::{Envelope, EnvelopeError};
use quorate_core::crypto::labels::SIGN_KEY_PERIOD;
use quorate_core::refusal::require;
use quorate_core::types::{CustodianId, DeploymentId, PublicKey, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The usual life of log, witness and issuing keys: a year, and time to renew them.
pub const PERIOD_DAYS: u64 = 400;

/// A custodian's log and witness key. A period with a higher number replaces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyPeriod {
    pub custodian: CustodianId,
    /// Starts at 1. The log key of period 1 is the founding key.
    pub number: u32,
    pub log_key: PublicKey,
    pub witness_key: PublicKey,
    /// The period counts only while this is the custodian's identity key.
    pub identity_key: PublicKey,
    pub until_ms: WallMs,
    /// The revision of the custodian's descriptor when the keys were offered.
    pub descriptor_revision: u64,
    /// The revision of the charter that was in effect then; 0 in period 1.
    pub charter_revision: u64,
}

/// Ends a period early. Its own log key signs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyEnd {
    pub custodian: CustodianId,
    pub log_key: PublicKey,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeriodError {
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error("the key period is not from the custodian's founding key and present identity key")]
    Signers,
}

impl KeyPeriod {
    /// Verifies a period after the first. Exactly these two keys must have signed it.
    pub fn verify(
        signed: &Envelope,
        deployment: &DeploymentId,
        founding: &PublicKey,
        identity: &PublicKey,
    ) -> Result<Self, PeriodError> {
        let period: Self = signed.read("key period")?;
        let signers = signed.signers(SIGN_KEY_PERIOD, deployment)?;
        require(signers == BTreeSet::from([founding.0, identity.0]), PeriodError::Signers)?;
        require(period.identity_key == *identity, PeriodError::Signers)?;
        Ok(period)
    }
}

/// What a valid signature proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStanding {
    Present,
    /// It proves nothing, because a thief of the key could have made it later.
    Retired,
}

/// The known periods of one custodian.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CustodianKeys {
    pub present: Option<KeyPeriod>,
    /// Oldest first.
    pub retired: Vec<KeyPeriod>,
}

impl CustodianKeys {
    /// Retires the present period if `is_over` holds for it.
    #[must_use]
    pub fn retire_if(mut self, is_over: impl FnOnce(&KeyPeriod) -> bool) -> Self {
        self.retired.extend(self.present.take_if(|period| is_over(period)));
        self
    }

    /// Retires the present period if it is overdue.
    #[must_use]
    pub fn at(self, now_ms: WallMs) -> Self {
        self.retire_if(|period| period.until_ms <= now_ms)
    }

    /// Lists the present period and the retired ones, newest first.
    pub fn all(&self) -> impl Iterator<Item = &KeyPeriod> {
        self.present.iter().chain(self.retired.iter().rev())
    }

    /// Finds the newest period for which `is_by` holds.
    pub fn signer(&self, is_by: impl Fn(&KeyPeriod) -> bool) -> Option<(&KeyPeriod, KeyStanding)> {
        let present = self.present.iter().map(|period| (period, KeyStanding::Present));
        let retired = self.retired.iter().rev().map(|period| (period, KeyStanding::Retired));
        present.chain(retired).find(|(period, _)| is_by(period))
    }
}
