//! Signs and verifies a custodian's sealing keys and receipts.

use crate::peer::{Receipt, SealingKeyStatement};
use crate::signature::{StatementError, check_custodian, check_signature};
use quorate_core::crypto::seal::RecipientPublic;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, DeploymentId, RequestId, WallMs, codec};
use quorate_log::EntryRef;
use sha2::{Digest, Sha256};

/// Longest lifetime of a sealing key version.
pub const SEALING_LIFE_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;

impl SealingKeyStatement {
    pub fn sign(
        deployment: &DeploymentId,
        custodian: CustodianId,
        version: u32,
        public: RecipientPublic,
        expires_ms: WallMs,
        log_key: &SigningKey,
    ) -> Self {
        let mut out = Self { custodian, version, public, expires_ms, signature: Vec::new() };
        out.signature = log_key.sign(&out.signed_bytes(deployment)).to_vec();
        out
    }

    /// Names the statement in the logs of its custodian, and of those that seal parts to it.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(codec::encode(1, self)).into()
    }

    /// Checks the custodian, the signature, and that the key is valid at `now_ms`.
    pub fn verify(
        &self,
        deployment: &DeploymentId,
        custodian: &CustodianId,
        log_key: &[u8; 32],
        now_ms: WallMs,
    ) -> Result<(), StatementError> {
        check_custodian(&self.custodian, custodian)?;
        check_signature(log_key, &self.signed_bytes(deployment), &self.signature, custodian)?;
        if self.expires_ms <= now_ms {
            return Err(StatementError::Expired(custodian.clone()));
        }
        // Allow one minute of clock skew.
        if self.expires_ms > now_ms.saturating_add(SEALING_LIFE_MS_MAX + 60_000) {
            return Err(StatementError::TooLong(custodian.clone()));
        }
        Ok(())
    }
}

impl Receipt {
    pub fn sign(
        deployment: &DeploymentId,
        custodian: CustodianId,
        entry: &EntryRef,
        request: RequestId,
        log_key: &SigningKey,
    ) -> Self {
        let mut out = Self {
            custodian,
            entry: entry.index,
            leaf: entry.leaf,
            time_ms: entry.time_ms,
            request,
            signature: Vec::new(),
        };
        out.signature = log_key.sign(&out.signed_bytes(deployment)).to_vec();
        out
    }

    /// Checks the custodian, the request id and the signature.
    pub fn verify(
        &self,
        deployment: &DeploymentId,
        custodian: &CustodianId,
        request: &RequestId,
        log_key: &[u8; 32],
    ) -> Result<(), StatementError> {
        check_custodian(&self.custodian, custodian)?;
        if self.request != *request {
            return Err(StatementError::Request(custodian.clone()));
        }
        check_signature(log_key, &self.signed_bytes(deployment), &self.signature, custodian)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Secret;

    #[test]
    fn statements_and_receipts_are_bound_to_all_they_say() {
        let key = SigningKey::from_seed(&Secret::take(&mut [3; 32]));
        let other = SigningKey::from_seed(&Secret::take(&mut [4; 32]));
        let (d, ch) = (DeploymentId([1; 16]), CustodianId::new("ch").unwrap());
        let is = CustodianId::new("is").unwrap();
        let public = RecipientPublic(vec![1, 2, 3]);
        let s = SealingKeyStatement::sign(&d, ch.clone(), 2, public, 1_000, &key);
        let vk = key.public();
        assert_eq!(s.verify(&d, &ch, &vk, 999), Ok(()));
        assert_eq!(s.verify(&d, &ch, &vk, 1_000), Err(StatementError::Expired(ch.clone())));
        let bad_signature = Err(StatementError::Signature(ch.clone()));
        assert_eq!(s.verify(&d, &ch, &other.public(), 999), bad_signature);
        assert_eq!(s.verify(&DeploymentId([2; 16]), &ch, &vk, 999), bad_signature);
        let mut renumbered = s.clone();
        renumbered.version = 3;
        assert_eq!(renumbered.verify(&d, &ch, &vk, 999), bad_signature);
        assert!(matches!(s.verify(&d, &is, &vk, 999), Err(StatementError::Custodian { .. })));
        let far = SEALING_LIFE_MS_MAX + 100_000;
        let long = SealingKeyStatement::sign(&d, ch.clone(), 2, RecipientPublic(vec![]), far, &key);
        assert_eq!(long.verify(&d, &ch, &vk, 0), Err(StatementError::TooLong(ch.clone())));

        let entry = EntryRef { index: 4, leaf: [9; 32], time_ms: 5 };
        let r = Receipt::sign(&d, ch.clone(), &entry, RequestId([7; 16]), &key);
        assert_eq!(r.verify(&d, &ch, &RequestId([7; 16]), &vk), Ok(()));
        assert_eq!(
            r.verify(&d, &ch, &RequestId([8; 16]), &vk),
            Err(StatementError::Request(ch.clone()))
        );
        let mut moved = r.clone();
        moved.entry = 5;
        assert_eq!(moved.verify(&d, &ch, &RequestId([7; 16]), &vk), bad_signature);
    }
}
