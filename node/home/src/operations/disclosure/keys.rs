//! Obtains data keys under a disclosure order.

use crate::context::Context;
use crate::data_keys::collect::{Authority, KeySplit, UnleasedKey, gather, new_lease_key};
use crate::error::{OperationError, Result, quorum_error, quorum_problem, unavailable};
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, EpochNo, KeyId, OrderId};
use quorate_home::deletion::Opener;
use quorate_home::quorum::{NoQuorum, join_names};
use quorate_protocol::api::disclosure::{OpenedEpoch, Withheld, WithheldEpoch};
use quorate_protocol::peer::{KeyRef, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub type OrderKeys = BTreeMap<KeyId, UnleasedKey>;

/// Obtains the keys of the epochs in `under`, which has one item for each record, and lists the withheld epochs.
///
/// The epoch `open` still accepts writes and is withheld. If a retry or a further approval could
/// produce a missing key, the whole part fails.
pub async fn obtain_keys(
    cx: &Arc<Context>,
    id: OrderId,
    chat: ChatId,
    open: Option<EpochNo>,
    under: Vec<EpochNo>,
) -> Result<(OrderKeys, Vec<WithheldEpoch>)> {
    let (mut opened, mut withheld, mut found) = (OrderKeys::new(), BTreeMap::new(), Vec::new());
    for epoch in BTreeSet::from_iter(under.iter().copied()) {
        let key_id = cx.current_key(chat, epoch)?.key_id;
        if open == Some(epoch) {
            withheld.insert(key_id, (epoch, Withheld::StillWritten));
        } else {
            found.push(KeySplit::load(cx, KeyRef { chat, key_id }).map_err(unavailable)?);
        }
    }
    for (split, quorum) in gather(cx, new_lease_key(), Authority::Order(id), found).await {
        // A key that a deletion replaced meanwhile must not be reported as destroyed.
        cx.shard(&chat).epoch_of(&split.key).map_err(unavailable)?;
        match quorum {
            Ok(quorum) => {
                let key =
                    split.combine(cx, &quorum).await.map_err(OperationError::without_retry)?;
                opened.insert(split.key.key_id, key);
            }
            Err(e) => match withheld_reason(&split.policy, &e) {
                Some(why) => drop(withheld.insert(split.key.key_id, (split.content_epoch()?, why))),
                None => return Err(too_few_releases(&id, &split.policy, &e)),
            },
        }
    }
    let withheld = withheld.into_iter().map(|(key, (epoch, why))| WithheldEpoch {
        epoch,
        key,
        why,
        records: under.iter().filter(|of| **of == epoch).count(),
    });
    Ok((opened, withheld.collect()))
}

pub fn openers(cx: &Context, chat: ChatId, opened: &OrderKeys) -> BTreeMap<EpochNo, Opener> {
    let opener = |(&key_id, o): (&KeyId, &UnleasedKey)| {
        (o.epoch, Opener::new(cx.config.deployment, KeyRef { chat, key_id }, &o.data_key))
    };
    opened.iter().map(opener).collect()
}

/// Lists the opened keys for a manifest.
pub fn list_opened(opened: &OrderKeys) -> Vec<OpenedEpoch> {
    let one = |(key, o): (&KeyId, &UnleasedKey)| OpenedEpoch {
        epoch: o.epoch,
        key: *key,
        releases: o.releases.clone(),
    };
    opened.iter().map(one).collect()
}

/// Returns why a key is withheld, if no further approval could open it.
fn withheld_reason(policy: &Policy, e: &NoQuorum) -> Option<Withheld> {
    let without = |which: &dyn Fn(&Refusal) -> bool| {
        let mut left = policy.custodians();
        for (custodian, _) in e.refused.iter().filter(|(_, why)| which(why)) {
            left.remove(custodian);
        }
        !policy.satisfied_by(&left)
    };
    let gone = |why: &Refusal| matches!(why, Refusal::Tombstoned | Refusal::NotHeld);
    if without(&gone) {
        return Some(Withheld::Destroyed);
    }
    without(&|why| gone(why) || *why == Refusal::NotAuthorised).then_some(Withheld::OutsideThere)
}

/// Explains how many more legal systems must release, and which custodians would suffice.
///
/// The collector stops once failure is certain, so custodians that were not asked count as willing.
pub fn too_few_releases(id: &OrderId, policy: &Policy, e: &NoQuorum) -> OperationError {
    let unwilling = e.refused.iter().map(|(c, _)| c).chain(&e.lied).chain(&e.unreachable);
    let willing = &policy.custodians() - &unwilling.cloned().collect();
    let systems = match policy.missing_branches(&willing) {
        1 => "1 more legal system".to_owned(),
        n => format!("{n} more legal systems"),
    };
    let gone = e.refused.iter();
    let gone = gone.filter(|(_, why)| matches!(why, Refusal::Tombstoned | Refusal::NotHeld));
    let gone = gone.map(|(c, _)| c.clone()).collect();
    let e = NoQuorum { would_suffice: policy.what_would_suffice(&willing, &gone), ..e.clone() };
    let sets: Vec<_> = e.would_suffice.iter().map(|s| format!("{{{}}}", join_names(s))).collect();
    let refused: Vec<_> = e.refused.iter().map(|(c, why)| format!("{c} ({why})")).collect();
    let groups = [
        ("released", join_names(&e.answered)),
        ("not asked", join_names(willing.difference(&e.answered))),
        ("refused", refused.join(", ")),
        ("gave a false share", join_names(&e.lied)),
        ("not reached", join_names(&e.unreachable)),
        ("would suffice in addition", sets.join(" or ")),
    ];
    let groups = groups.iter().filter(|(_, who)| !who.is_empty());
    let groups = groups.map(|(what, who)| format!("{what}: {who}")).collect::<Vec<_>>().join("; ");
    let detail = format!("order {id} opens nothing: at least {systems} must release. {groups}");
    quorum_error(detail, quorum_problem(&e))
}
