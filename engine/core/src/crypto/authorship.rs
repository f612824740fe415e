//! Who wrote a record or an object, and when.
//!
//! A home stores these facts unencrypted. They are part of the ciphertext's associated data, so
//! changing them needs the data key.

use super::fields::{join_fixed, optional_u64};
use crate::types::{AccountId, DeviceId, WallMs};

/// Bytes of an [`Authorship`] in associated data: five fields, each after its length.
pub(super) const AUTHORSHIP_LEN: usize = 5 * 4 + 32 + 32 + 8 + 9;

/// The author and the times of one revision of a record, or of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Authorship {
    pub account: AccountId,
    /// The device, or the service that wrote for the account.
    pub device: DeviceId,
    /// When the first revision was written.
    pub sent_ms: WallMs,
    /// When this revision was written, unless it is the first.
    pub edited_ms: Option<WallMs>,
}

impl Authorship {
    /// Returns the authorship of a first revision, or of an object.
    pub const fn new(account: AccountId, device: DeviceId, sent_ms: WallMs) -> Self {
        Self { account, device, sent_ms, edited_ms: None }
    }

    /// Returns the fields that end the associated data.
    pub(super) fn fields(&self) -> [u8; AUTHORSHIP_LEN] {
        let Self { account, device, sent_ms, edited_ms } = *self;
        // Reserved for the author's signature, which nobody must be able to strip.
        let signature: &[u8] = &[];
        let (sent, edited) = (sent_ms.to_le_bytes(), optional_u64(edited_ms));
        join_fixed(&[&account.0, &device.0, &sent, &edited, signature])
    }
}
