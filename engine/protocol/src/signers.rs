//! Sorts the signers of an account's statement into the kinds that a log entry keeps.

use quorate_authz::identity::{AccountHistory, AuthorityRecord, device_id};
use quorate_core::types::{AuthorityId, PublicKey};
use quorate_log::Signer;
use std::collections::{BTreeMap, BTreeSet};

/// Returns those of `authorities` that have one of `keys`.
pub fn authorities_among(
    keys: &BTreeSet<[u8; 32]>,
    authorities: &BTreeMap<AuthorityId, AuthorityRecord>,
) -> BTreeSet<Signer> {
    let signs = |record: &&AuthorityRecord| record.keys.iter().any(|k| keys.contains(&k.public.0));
    authorities.values().filter(signs).map(|record| Signer::Authority(record.id.clone())).collect()
}

/// Returns whose `keys` signed the statement that turned the account `before` into `after`.
pub fn of_account(
    keys: &BTreeSet<[u8; 32]>,
    (before, after): (Option<&AccountHistory>, &AccountHistory),
    authorities: &BTreeMap<AuthorityId, AuthorityRecord>,
) -> BTreeSet<Signer> {
    let mut out = authorities_among(keys, authorities);
    // An authority must not pass its act off as the owner's by adding a revoked key's signature.
    let is_revoked = |id: &_| before.is_some_and(|before| before.revoked.contains_key(id));
    let mut devices = keys.iter().map(|key| device_id(&PublicKey(*key)));
    if devices.any(|id| after.ever_had(&id) && (out.is_empty() || !is_revoked(&id))) {
        out.insert(Signer::Device);
    }
    if before.unwrap_or(after).code.is_some_and(|code| keys.contains(&code.0)) {
        out.insert(Signer::Code);
    }
    out
}
