//! Decides whether a custodian accepts a revocation or a veto.
//!
//! A restriction defends the account, so nothing that a thief can bring about may delay it: not a
//! full account, a statement dated ahead, or many branches. Its bytes were paid for in advance.
//!
//! A restriction can bypass the home, so nobody could give it a number in the chain. It has no
//! vouchers either: no later statement outdates it, so a home could keep a thief's for years. One
//! authority ends a device's access but not its veto, or it could revoke the only device that can
//! veto its recovery.
//!
//! A revocation lists which of its device's additions stay. A thief can list a device whose
//! statement a compromised home holds back. Refusing that would make the result depend on the order
//! of arrival. So custodians sign that the revocation keeps an unknown device, clients show it as
//! unfinished, and the owner revokes the device again.

use super::history::RestrictionSet;
use super::{
    AccountChange, AccountHistory, AccountStep, IdentityContext, IdentityRefusal, Restrict,
    Restriction, Signers, device_ids, require_signed, signing_authorities,
};
use crate::chain::{STATEMENT_AGE_MS_MAX, SequenceError, Source, check_date};
use quorate_core::refusal::require;
use quorate_core::types::{AuthorityId, StatementHash};
use std::collections::{BTreeMap, BTreeSet};

type Decision<T = ()> = Result<T, IdentityRefusal>;

/// Returns the account with the restriction. One that changes nothing counts as a repetition.
pub(super) fn decide(
    history: &AccountHistory,
    (restriction, hash): (&Restriction, StatementHash),
    signers: &Signers,
    ctx: &IdentityContext<'_>,
) -> Decision<AccountHistory> {
    let Restriction { at_ms, ref change, .. } = *restriction;
    let set = history.set.with(change);
    require(set != history.set, SequenceError::AlreadyApplied { number: 0 })?;
    check_date(at_ms, 0, ctx.now_ms, ctx.source, true)?;
    check_target(history, change, &set)?;
    // A restriction may have any age, but backdating it does not revive an expired key.
    let oldest_ms = ctx.now_ms.saturating_sub(STATEMENT_AGE_MS_MAX);
    let now = AccountStep { state: history, signers, at_ms: at_ms.max(oldest_ms), ctx };
    let by_device = device_ids(signers).any(|id| match change {
        Restrict::Revoke { .. } => now.is_live_signer(&id),
        Restrict::Veto { .. } => history.veto_key(&id).is_some(),
    });
    if let Err(refusal) = check_signers(&now, change, by_device, &history.authorities) {
        // The peers accepted it before they learned that its signers had lost their rights.
        require(ctx.source == Source::Held, refusal)?;
        let then = AccountStep { at_ms, ..now };
        let by_device = device_ids(signers).any(|id| history.ever_had(&id));
        check_signers(&then, change, by_device, &history.authorities_ever())?;
    }
    super::signers::check_restriction(history, change, signers, ctx)?;
    Ok(history.with_set(set, hash, ctx.now_ms))
}

/// Requires that a stored statement has paid for the restriction, which results in `set`.
fn check_target(history: &AccountHistory, change: &Restrict, set: &RestrictionSet) -> Decision {
    match *change {
        Restrict::Revoke { device, ends_veto, .. } => {
            require(history.ever_had(&device), IdentityRefusal::NoDevice(device))?;
            // The first revocation may keep devices that have not arrived here. A later one may
            // not, or it could be repeated for each invented device.
            let (key, known) = ((device, ends_veto), history.additions_of(device));
            let unknown = set.keeps[&key].difference(&known).next().copied();
            let unknown = unknown.filter(|_| history.set.keeps.contains_key(&key));
            unknown.map_or(Ok(()), |id| Err(IdentityRefusal::NoDevice(id)))
        }
        Restrict::Veto { statement } => {
            use AccountChange::{Announce, RecoverBegin};
            let have = history.tip.number;
            let link = history.links.iter().find(|link| link.tip.hash == statement);
            let link = link.ok_or(SequenceError::Behind { have, got: have + 2 })?;
            let waits = matches!(link.change, RecoverBegin { .. } | Announce { .. });
            require(waits, IdentityRefusal::NoRecovery)
        }
    }
}

/// Checks the signers. `by_device` says whether a device with the right is among them.
fn check_signers(
    step: &AccountStep<'_>,
    change: &Restrict,
    by_device: bool,
    authorities: &BTreeSet<AuthorityId>,
) -> Decision {
    let by = signing_authorities(authorities, step.signers, step.at_ms, step.ctx);
    match change {
        Restrict::Veto { .. } => require_signed(by_device, "a device that still has its veto"),
        // A device cannot sign this, or a thief would collect revoked keys that can veto.
        Restrict::Revoke { ends_veto: false, .. } => {
            require_signed(!by.is_empty(), "one of the account's authorities")
        }
        Restrict::Revoke { .. } if by_device || by.is_empty() => {
            require_signed(by_device, "a live device of the account")
        }
        Restrict::Revoke { .. } => step.require_independent(&by, &BTreeMap::new()),
    }
}
