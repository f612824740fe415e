//! Obtains data keys under a disclosure order.

use crate::context::Context;
use crate::data_keys::collect::{Authority, KeySplit, UnleasedKey, gather, new_lease_key};
use crate::error::{OperationError, Result, not_done, unavailable};
use crate::operations::disclosure::scope::{resolve_accounts, too_few_releases};
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, EpochNo, KeyId, OrderId};
use quorate_home::command::Reply;
use quorate_home::deletion::Opener;
use quorate_home::deletion::read::rekey;
use quorate_home::quorum::NoQuorum;
use quorate_home::{Command, read};
use quorate_protocol::api::disclosure::{OpenedEpoch, Withheld, WithheldEpoch};
use quorate_protocol::peer::{KeyRef, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub type OrderKeys = BTreeMap<KeyId, UnleasedKey>;

/// Obtains the keys of the epochs in `under`, which has one item for each record, and lists the withheld epochs.
///
/// If a retry or a further approval could produce a missing key, the whole part fails.
pub async fn obtain_keys(
    cx: &Arc<Context>,
    id: OrderId,
    chat: ChatId,
    under: Vec<EpochNo>,
) -> Result<(OrderKeys, Vec<WithheldEpoch>)> {
    close_epoch(cx, &id, chat, &under).await?;
    let (mut opened, mut withheld, mut found) = (OrderKeys::new(), BTreeMap::new(), Vec::new());
    for epoch in BTreeSet::from_iter(under.iter().copied()) {
        let key_id = cx.current_key(chat, epoch)?.key_id;
        found.push(KeySplit::load(cx, KeyRef { chat, key_id }).map_err(unavailable)?);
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

/// Closes the chat's open epoch if it is among `needed`, so that its key encrypts nothing more.
///
/// An order does this once, because no later epoch has a record within its dates.
async fn close_epoch(cx: &Context, id: &OrderId, chat: ChatId, needed: &[EpochNo]) -> Result<()> {
    let shard = cx.shard(&chat);
    let open = shard.view(|kv| {
        let Some(row) = read::chat(kv, &chat)? else { return Ok(None) };
        let Some((epoch, key_id)) = row.last.filter(|(epoch, _)| needed.contains(epoch)) else {
            return Ok(None);
        };
        // An epoch that is paused for a deletion would open again with its new key.
        let is_open = row.open.is_some() || rekey(kv, &chat, epoch)?.paused.is_some();
        Ok(is_open.then_some(KeyRef { chat, key_id }))
    })?;
    let Some(key) = open else { return Ok(()) };
    // Anybody can sign an order. Only one that is in force may change a chat.
    resolve_accounts(cx, id).await?;
    match shard.propose(Command::CloseEpoch(key)).await?.1 {
        Reply::Done => Ok(()),
        _ => Err(not_done(format!("the key of chat {chat} has just been replaced"))),
    }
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
