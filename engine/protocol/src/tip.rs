//! What a custodian signs about a chain: its tip, acknowledgements and vouchers.
//!
//! Each signature covers the deployment, the custodian, the chain and the statement's hash. A voucher
//! for a statement that the custodian does not hold has its own label, so it cannot pass for an
//! acknowledgement. Count vouchers only after [`Vouched::verified`].
//!
//! Only an account's tip has a time of signing, so that a home cannot hide a recovery behind an old
//! tip. Clients warn about an old tip but accept it, or a device with a wrong clock could not
//! revoke another.
//!
//! An acknowledgement stays valid for ever. So a home could report the retry of a removal as done,
//! although a later statement has added the member again. A retry therefore has a random challenge,
//! which a custodian signs only if the change still holds. A time would not do, because clocks
//! differ by minutes. A new statement has a random nonce, and needs no challenge.
//!
//! A retry cannot simply sign a new statement: if the first removal took effect, the second is
//! refused, and refusals are not signed.

use crate::limits::APPROVED_MAX;
use crate::signature::{StatementError, check_custodian, check_signature, signed};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::{ENVELOPE_BYTES_MAX, Envelope};
use quorate_core::crypto::labels::{SIGN_TIP, SIGN_VOUCHER};
use quorate_core::crypto::sign::{SIGNATURE_LEN, SigningKey};
use quorate_core::types::bound::{AtMost, ByteString};
use quorate_core::types::{CustodianId, DeploymentId, Nonce, WallMs};
use quorate_log::EntryRef;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The tip of a chain, or the acknowledgement of one statement, signed by a custodian.
///
/// With tips from a blocking set, a client knows that every quorum includes the statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedTip {
    pub custodian: CustodianId,
    pub chain: ChainId,
    /// Number of the statement. It is 0 for a genesis, a revocation and a veto.
    pub number: u64,
    pub hash: [u8; 32],
    /// In an account's tip, the hash of its revocations and vetoes. Otherwise zeros.
    pub restrictions: [u8; 32],
    /// A log entry at which the statement was in force.
    pub entry: u64,
    /// The time of that entry.
    pub time_ms: WallMs,
    /// When the custodian read this as the account's tip, after it confirmed that its state is current.
    ///
    /// It is 0 in an acknowledgement and in a voucher, which say nothing about later statements.
    pub signed_ms: WallMs,
    /// A client's challenge. It says that the chat's statement was still in effect when it arrived.
    pub challenge: Option<Nonce>,
    /// Ed25519 by the custodian's log key over [`SignedTip::signed_bytes`], 64 bytes.
    #[serde(with = "ByteString::<SIGNATURE_LEN>")]
    pub signature: Vec<u8>,
}

impl SignedTip {
    /// Signs that a statement is in force as of the log entry `entry`.
    pub fn sign(
        deployment: &DeploymentId,
        custodian: CustodianId,
        chain: ChainId,
        statement: (u64, [u8; 32]),
        entry: &EntryRef,
        log_key: &SigningKey,
    ) -> Self {
        Self::unsigned(custodian, chain, statement, (entry.index, entry.time_ms))
            .signed(deployment, log_key)
    }

    /// Creates one without restrictions and `signed_ms`, for [`Self::signed`] or [`Voucher::sign`].
    pub fn unsigned(
        custodian: CustodianId,
        chain: ChainId,
        (number, hash): (u64, [u8; 32]),
        (entry, time_ms): (u64, WallMs),
    ) -> Self {
        let (restrictions, signature) = ([0; 32], Vec::new());
        Self {
            custodian,
            chain,
            number,
            hash,
            restrictions,
            entry,
            time_ms,
            signed_ms: 0,
            challenge: None,
            signature,
        }
    }

    #[must_use]
    pub fn signed(self, deployment: &DeploymentId, log_key: &SigningKey) -> Self {
        Self { signature: log_key.sign(&self.signed_bytes(deployment)).to_vec(), ..self }
    }

    pub fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        self.bytes_under(SIGN_TIP, deployment)
    }

    fn bytes_under(&self, label: &str, deployment: &DeploymentId) -> Vec<u8> {
        let Self {
            custodian,
            chain,
            number,
            hash,
            restrictions,
            entry,
            time_ms,
            signed_ms,
            challenge,
            signature: _,
        } = self;
        let statement = (deployment, custodian, chain, number, hash);
        signed(label, &(statement, restrictions, entry, time_ms, signed_ms, challenge))
    }

    /// Checks the custodian, the chain and the signature.
    pub fn verify(
        &self,
        deployment: &DeploymentId,
        custodian: &CustodianId,
        chain: &ChainId,
        log_key: &[u8; 32],
    ) -> Result<(), StatementError> {
        check_custodian(&self.custodian, custodian)?;
        if self.chain != *chain {
            return Err(StatementError::Chain(custodian.clone()));
        }
        check_signature(log_key, &self.signed_bytes(deployment), &self.signature, custodian)
    }
}

/// A custodian's word that it has a statement, or would have accepted it as the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voucher {
    pub tip: SignedTip,
    /// If set, `tip` is an acknowledgement. If not, it has another label, and promises nothing.
    pub is_held: bool,
}

impl Voucher {
    /// Signs that the custodian would accept the statement that `tip` names.
    pub fn sign(tip: SignedTip, deployment: &DeploymentId, log_key: &SigningKey) -> Self {
        let signature = log_key.sign(&tip.bytes_under(SIGN_VOUCHER, deployment)).to_vec();
        Self { tip: SignedTip { signature, ..tip }, is_held: false }
    }

    /// Whether `log_key` has signed it for the statement with this hash.
    pub fn is_valid(
        &self,
        deployment: &DeploymentId,
        (chain, hash): (&ChainId, &[u8; 32]),
        log_key: &[u8; 32],
    ) -> bool {
        let Self { tip, is_held } = self;
        let bytes = tip.bytes_under(if *is_held { SIGN_TIP } else { SIGN_VOUCHER }, deployment);
        (&tip.chain, &tip.hash) == (chain, hash)
            && check_signature(log_key, &bytes, &tip.signature, &tip.custodian).is_ok()
    }
}

/// A statement with its vouchers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vouched {
    pub envelope: Envelope,
    #[serde(with = "AtMost::<APPROVED_MAX>")]
    pub vouchers: Vec<Voucher>,
}

impl From<Envelope> for Vouched {
    fn from(envelope: Envelope) -> Self {
        Self { envelope, vouchers: Vec::new() }
    }
}

impl Vouched {
    /// The largest encoding, with room for a few numbers and hashes beside it.
    pub const BYTES_MAX: usize = ENVELOPE_BYTES_MAX + 320 * APPROVED_MAX;

    /// Keeps each custodian's first voucher, if it is valid.
    ///
    /// `log_key` returns only the key of a present period: a retired key vouches for nothing.
    #[must_use]
    pub fn verified(
        mut self,
        deployment: &DeploymentId,
        chain: &ChainId,
        log_key: &dyn Fn(&CustodianId) -> Option<[u8; 32]>,
    ) -> Self {
        let (hash, mut seen) = (self.envelope.hash(), BTreeSet::new());
        self.vouchers.retain(|voucher| {
            let is_valid = |key: [u8; 32]| voucher.is_valid(deployment, (chain, &hash), &key);
            seen.insert(voucher.tip.custodian.clone())
                && log_key(&voucher.tip.custodian).is_some_and(is_valid)
        });
        self
    }

    /// Returns the custodians that the vouchers name. Call [`Self::verified`] first.
    pub fn vouched_by(&self) -> BTreeSet<CustodianId> {
        self.vouchers.iter().map(|voucher| voucher.tip.custodian.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{ChatId, Secret};

    #[test]
    fn tips_are_bound_to_all_they_say() {
        let key = SigningKey::from_seed(&Secret::take(&mut [3; 32]));
        let (d, ch) = (DeploymentId([1; 16]), CustodianId::new("ch").unwrap());
        let chain = ChainId::Chat(ChatId([5; 32]));
        let entry = EntryRef { index: 4, leaf: [9; 32], time_ms: 5 };
        let tip = SignedTip::sign(&d, ch.clone(), chain, (2, [6; 32]), &entry, &key);
        let vk = key.public();
        assert_eq!(tip.verify(&d, &ch, &chain, &vk), Ok(()));
        // An account id with the same bytes names a different chain.
        let account = ChainId::Account(quorate_core::types::AccountId([5; 32]));
        assert_eq!(tip.verify(&d, &ch, &account, &vk), Err(StatementError::Chain(ch.clone())));
        let bad = Err(StatementError::Signature(ch.clone()));
        let changed: [fn(&mut SignedTip); 8] = [
            |h| h.restrictions = [7; 32],
            |h| h.number = 3,
            |h| h.hash = [7; 32],
            |h| h.entry = 5,
            |h| h.time_ms = 6,
            |h| h.signed_ms = 6,
            |h| h.challenge = Some(Nonce([0; 16])),
            |h| h.signature[0] ^= 1,
        ];
        for change in changed {
            let mut other = tip.clone();
            change(&mut other);
            assert_eq!(other.verify(&d, &ch, &chain, &vk), bad);
        }
    }

    #[test]
    fn a_voucher_counts_once_for_its_statement_and_key_and_is_no_acknowledgement() {
        let [key, retired] = [3, 4].map(|n| SigningKey::from_seed(&Secret::take(&mut [n; 32])));
        let (d, ch) = (DeploymentId([1; 16]), CustodianId::new("ch").unwrap());
        let chain = ChainId::Chat(ChatId([5; 32]));
        let envelope = Envelope { payload: "{}".into(), signatures: Vec::new() };
        let tip = SignedTip::unsigned(ch.clone(), chain, (2, envelope.hash()), (4, 5));
        let count = |vouchers| {
            let shown = Vouched { envelope: envelope.clone(), vouchers };
            shown.verified(&d, &chain, &|_| Some(key.public())).vouchers.len()
        };
        let voucher = Voucher::sign(tip.clone(), &d, &key);
        assert!(voucher.tip.verify(&d, &ch, &chain, &key.public()).is_err());
        assert_eq!(count(vec![voucher.clone(), voucher.clone()]), 1);
        assert_eq!(count(vec![Voucher { tip: tip.clone().signed(&d, &key), is_held: true }]), 1);
        assert_eq!(count(vec![Voucher { is_held: true, ..voucher }]), 0);
        assert_eq!(count(vec![Voucher::sign(tip.clone(), &d, &retired)]), 0);
        assert_eq!(count(vec![Voucher::sign(SignedTip { hash: [6; 32], ..tip }, &d, &key)]), 0);
    }
}
