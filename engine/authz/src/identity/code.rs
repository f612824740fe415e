//! The rules of the recovery code.
//!
//! They assume the worst thief: one with a live device *and* an authority's signature. That thief
//! can neither stop the code from working, nor replace it before a wait that all devices see.
//!
//! Each statement names the code that it replaces, so the codes form a chain of their own. A fork
//! of the account therefore cannot put them in dispute, or bring a used code back.

use super::{AccountStep, IdentityRefusal};
use super::{REVOCATIONS_MAX, check_lifetime, require_signed};
use quorate_core::refusal::require;
use quorate_core::types::{DeviceId, PublicKey, WallMs};
use std::collections::BTreeSet;

type Decision = Result<(), IdentityRefusal>;

impl AccountStep<'_> {
    /// Checks what all three changes share.
    fn check_codes(&self, code: Option<&PublicKey>, next_code: &PublicKey) -> Decision {
        self.require_authority()?;
        require(self.state.code.as_ref() == code, IdentityRefusal::WrongCode)?;
        require(code != Some(next_code), IdentityRefusal::SameCode)
    }

    pub(super) fn recover_with_code(
        &self,
        (public, expires_ms): (&PublicKey, WallMs),
        (code, next_code): (&PublicKey, &PublicKey),
        revoke: &BTreeSet<DeviceId>,
    ) -> Decision {
        require(self.state.closed_ms.is_none(), IdentityRefusal::Closed)?;
        let id = self.check_new_device(public)?;
        self.check_codes(Some(code), next_code)?;
        self.require_key(code, "the recovery code")?;
        self.require_key(next_code, "the next recovery code")?;
        self.require_key(public, "the new device")?;
        let is_valid = revoke.len() <= REVOCATIONS_MAX && !revoke.contains(&id);
        require(is_valid, IdentityRefusal::Revocations)?;
        check_lifetime(expires_ms, self.at_ms)
    }

    pub(super) fn announce_code(
        &self,
        device: &DeviceId,
        code: Option<&PublicKey>,
        next_code: &PublicKey,
    ) -> Decision {
        self.check_codes(code, next_code)?;
        self.require_this_device(device)?;
        self.require_key(next_code, "the next recovery code")?;
        self.require_secret()
    }

    pub(super) fn set_code(&self, code: Option<&PublicKey>, next_code: &PublicKey) -> Decision {
        self.check_codes(code, next_code)?;
        if code.is_some_and(|code| self.signers.contains(&code.0)) {
            self.require_live_device(None)?;
            return self.require_key(next_code, "the next recovery code");
        }
        let announced = self.state.announced_code.filter(|a| a.public == *next_code);
        let missing = "the recovery code, unless the next code was announced";
        let announced = announced.ok_or(IdentityRefusal::Unsigned(missing))?;
        self.require_this_device(&announced.device)?;
        self.check_wait(announced.ready_ms)
    }

    fn require_this_device(&self, device: &DeviceId) -> Decision {
        let record = self.find_device(device)?;
        let has_signed = self.at_ms < record.expires_ms && self.signers.contains(&record.public.0);
        require_signed(has_signed, "the live device that announces the code")
    }
}
