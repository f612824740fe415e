//! Refuses a signature that a statement of an account does not need.
//!
//! The statement's hash leaves the signatures out, so anybody who relays it could add one. The
//! other rules have found a signer for each role. This one takes those away, and none may remain.
//!
//! Who fills a role is judged by all that the account ever had, and that only grows. So custodians
//! whose states differ do not disagree for ever about a statement that one of them has accepted.

use super::{
    AccountChange, AccountGenesis, AccountHistory, IdentityContext, IdentityRefusal, Intent,
    Restrict, Signers, device_id,
};
use crate::chain::Source;
use quorate_core::refusal::require;
use quorate_core::types::{AuthorityId, PublicKey};
use std::collections::BTreeSet;

type Decision = Result<(), IdentityRefusal>;

/// The signers that no role has taken yet.
struct Remaining<'a> {
    keys: Vec<PublicKey>,
    ctx: &'a IdentityContext<'a>,
}

impl<'a> Remaining<'a> {
    fn of(signers: &Signers, ctx: &'a IdentityContext<'a>) -> Self {
        Self { keys: signers.iter().copied().map(PublicKey).collect(), ctx }
    }

    /// Takes one signer that `fits`. Returns whether there was one.
    fn take(&mut self, fits: impl Fn(&PublicKey) -> bool) -> bool {
        self.keys.iter().position(fits).map(|at| self.keys.remove(at)).is_some()
    }

    fn take_named(&mut self, named: impl IntoIterator<Item = PublicKey>) {
        for named in named {
            self.take(|key| *key == named);
        }
    }

    /// Takes one signer that is any of these authorities.
    fn take_authority(&mut self, ids: &BTreeSet<AuthorityId>) {
        let all = self.ctx.authorities;
        let keys = || ids.iter().filter_map(|id| all.get(id)).flat_map(|record| &record.keys);
        self.take(|key| keys().any(|known| known.public == *key));
    }

    fn require_none(self) -> Decision {
        require(self.keys.is_empty(), IdentityRefusal::UnneededSignature)
    }
}

pub(super) fn check_genesis(
    genesis: &AccountGenesis,
    signers: &Signers,
    ctx: &IdentityContext<'_>,
) -> Decision {
    let mut rest = Remaining::of(signers, ctx);
    rest.take_named(genesis.code.into_iter().chain([genesis.device]));
    rest.take_authority(&genesis.authorities);
    rest.require_none()
}

pub(super) fn check_restriction(
    history: &AccountHistory,
    change: &Restrict,
    signers: &Signers,
    ctx: &IdentityContext<'_>,
) -> Decision {
    let mut rest = Remaining::of(signers, ctx);
    let authorities = match change {
        Restrict::Revoke { ends_veto: false, .. } => 1,
        Restrict::Revoke { .. } if rest.keys.len() > 1 => 2,
        // One signer is enough only if it is a device, which the other rules have checked.
        Restrict::Revoke { .. } | Restrict::Veto { .. } => {
            return require(rest.keys.len() == 1, IdentityRefusal::UnneededSignature);
        }
    };
    let ever = history.authorities_ever();
    (0..authorities).for_each(|_| rest.take_authority(&ever));
    rest.require_none()
}

pub(super) fn check_change(
    history: &AccountHistory,
    change: &AccountChange,
    signers: &Signers,
    ctx: &IdentityContext<'_>,
) -> Decision {
    use AccountChange::*;
    let mut rest = Remaining::of(signers, ctx);
    // A client knows the present state. Whoever has vouched may have had another one.
    let is_present = ctx.source == Source::Client;
    let is_code = |key: &PublicKey| match is_present {
        true => history.code == Some(*key),
        false => history.ever_had_code(key),
    };
    let mut named_device = None;
    match change {
        AddDevice { public, by, .. } => {
            rest.take_named([*public]);
            named_device = Some(*by);
        }
        Renew { device, .. } => named_device = Some(*device),
        RecoverBegin { public, .. } | RecoverFinish { public, .. } => rest.take_named([*public]),
        RecoverWithCode { public, code, next_code, .. } => {
            rest.take_named([*public, *code, *next_code]);
        }
        Announce { device, intent, code } => {
            rest.take_named(*code);
            if let Intent::Code { next_code } = intent {
                rest.take_named([*next_code]);
            }
            named_device = Some(*device);
        }
        SetCode { code, next_code } => {
            if rest.take(|key| Some(*key) == *code) {
                rest.take_named([*next_code]);
            }
        }
        Close | SetRecovery { .. } => _ = rest.take(is_code),
        SetAuthorities { authorities } => {
            if !is_present || !authorities.is_superset(&history.authorities) {
                rest.take(is_code);
            }
        }
        SetInactivity { .. } | SetRestricted { .. } => {}
    }
    let mut ever = history.authorities_ever();
    let authorities = match change {
        RecoverBegin { .. } => 2,
        SetAuthorities { authorities } => {
            ever.extend(authorities.iter().cloned());
            let is_new = |id: &&AuthorityId| !is_present || !history.authorities.contains(*id);
            1 + authorities.iter().filter(is_new).count()
        }
        _ => 1,
    };
    rest.take(|key| Some(device_id(key)) == named_device);
    (0..authorities).for_each(|_| rest.take_authority(&ever));
    let is_recovery =
        matches!(change, RecoverBegin { .. } | RecoverFinish { .. } | RecoverWithCode { .. });
    if named_device.is_none() && !is_recovery {
        rest.take(|key| history.ever_had(&device_id(key)));
    }
    rest.require_none()
}
