//! The rules of the recovery code, and of the announcements that can replace its signature.
//!
//! They assume the worst thief: one with a live device *and* an authority's signature. That thief
//! can neither stop the code from working, nor do anything final before a wait that all devices see.
//!
//! Each statement names the code that it replaces, so the codes form a chain of their own. A fork
//! of the account therefore cannot put them in dispute, or bring a used code back.
//!
//! One statement adds the device, revokes the others and replaces the code, so that a thief cannot
//! act between these steps. An announcement names one intent, or a later thief would inherit every
//! power. The announcing device must act after the wait. If the change happened by itself, a
//! custodian that missed the veto could carry it out together with a liar.

use super::{ANNOUNCEMENTS_MAX, AccountStep, IdentityRefusal, Intent};
use super::{AUTHORITIES_MAX, check_authorities, check_lifetime, require_signed};
use quorate_core::refusal::require;
use quorate_core::types::{AuthorityId, DeviceId, PublicKey, WallMs};
use std::collections::BTreeSet;

type Decision = Result<(), IdentityRefusal>;

impl AccountStep<'_> {
    /// Checks what all changes of the code share.
    fn check_codes(&self, code: Option<&PublicKey>, next_code: &PublicKey) -> Decision {
        self.require_authority()?;
        require(self.state.code.as_ref() == code, IdentityRefusal::WrongCode)?;
        require(code != Some(next_code), IdentityRefusal::SameCode)
    }

    pub(super) fn recover_with_code(
        &self,
        (public, expires_ms): (&PublicKey, WallMs),
        (code, next_code): (&PublicKey, &PublicKey),
        drop: &BTreeSet<AuthorityId>,
    ) -> Decision {
        require(self.state.closed_ms.is_none(), IdentityRefusal::Closed)?;
        self.check_new_device(public)?;
        self.check_codes(Some(code), next_code)?;
        self.require_key(code, "the recovery code")?;
        self.require_key(next_code, "the next recovery code")?;
        self.require_key(public, "the new device")?;
        require(drop.len() <= AUTHORITIES_MAX, IdentityRefusal::Authorities(drop.len()))?;
        let remains = self.by_authorities().iter().any(|a| !drop.contains(&a.id));
        require_signed(remains, "an authority that the recovery does not drop")?;
        check_lifetime(expires_ms, self.at_ms)
    }

    pub(super) fn announce(
        &self,
        device: &DeviceId,
        intent: &Intent,
        code: Option<&PublicKey>,
    ) -> Decision {
        self.require_authority()?;
        self.find_device(device)?;
        require_signed(self.is_live_signer(device), "the live device that it names")?;
        if let Some(code) = code {
            require(self.state.code == Some(*code), IdentityRefusal::WrongCode)?;
            self.require_key(code, "the recovery code")?;
        }
        match intent {
            Intent::Code { next_code } => {
                require(self.state.code != Some(*next_code), IdentityRefusal::SameCode)?;
                self.require_key(next_code, "the next recovery code")?;
            }
            Intent::Authorities { authorities } => check_authorities(authorities, self.ctx)?,
            Intent::Close | Intent::Unlink { .. } | Intent::Chat { .. } => {}
        }
        let open = self.state.open_announcements(self.ctx.now_ms).filter(|a| a.device == *device);
        let has_room =
            open.count() < ANNOUNCEMENTS_MAX || code.is_some() || self.ctx.source.is_vouched();
        require(has_room, IdentityRefusal::TooManyAnnouncements)
    }

    pub(super) fn set_code(&self, code: Option<&PublicKey>, next_code: &PublicKey) -> Decision {
        self.check_codes(code, next_code)?;
        self.require_live_device()?;
        if self.is_signed_by_code() {
            self.require_key(next_code, "the next recovery code")?;
        }
        self.require_code_or_wait(&Intent::Code { next_code: *next_code })
    }

    pub(super) fn is_signed_by_code(&self) -> bool {
        self.state.code.is_some_and(|code| self.signers.contains(&code.0))
    }

    /// Requires the code's signature, or that of a device whose announcement is ripe.
    pub(super) fn require_code_or_wait(&self, intent: &Intent) -> Decision {
        let all = self.state.announced.iter();
        let own = all.filter(|a| a.intent == *intent && self.is_live_signer(&a.device));
        let by_code = require(self.is_signed_by_code(), IdentityRefusal::Unannounced);
        own.map(|a| self.check_wait(a.ready_ms, a.until_ms)).fold(by_code, Result::or)
    }
}
