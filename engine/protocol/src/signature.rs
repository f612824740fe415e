//! The bytes that a signature covers, and the check of a signature.

use crate::PROTOCOL_VERSION;
use quorate_core::crypto::sign;
use quorate_core::types::{CustodianId, codec};
use serde::Serialize;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StatementError {
    #[error("custodian {0}: the signature does not verify under the key in its descriptor")]
    Signature(CustodianId),
    #[error("expected a statement of custodian {expected}, but got one of {got}")]
    Custodian { got: CustodianId, expected: CustodianId },
    #[error("custodian {0}: the sealing key has expired; ask again")]
    Expired(CustodianId),
    #[error("custodian {0}: the sealing key is valid for more than seven days")]
    TooLong(CustodianId),
    #[error("custodian {0}: the acknowledgement is about another chat or account")]
    Chain(CustodianId),
    #[error("custodian {0}: the receipt answers another request")]
    Request(CustodianId),
}

pub(crate) fn check_custodian(
    got: &CustodianId,
    expected: &CustodianId,
) -> Result<(), StatementError> {
    if got == expected {
        return Ok(());
    }
    Err(StatementError::Custodian { got: got.clone(), expected: expected.clone() })
}

pub(crate) fn check_signature(
    key: &[u8; 32],
    bytes: &[u8],
    signature: &[u8],
    custodian: &CustodianId,
) -> Result<(), StatementError> {
    sign::verify(key, bytes, signature).map_err(|_| StatementError::Signature(custodian.clone()))
}

pub(crate) fn signed<T: Serialize>(label: &str, value: &T) -> Vec<u8> {
    [label.as_bytes(), &[0], &codec::encode(PROTOCOL_VERSION, value)].concat()
}
