//! Moves removed texts under an admin key before their epoch's key is replaced.
//!
//! The key needs no intent and no outbox: after a crash, its shares simply expire. The worker
//! that repairs shares finds out which custodians have theirs.

use crate::data_keys::DataKeys;
use crate::data_keys::create_epoch::ShareSends;
use crate::data_keys::openings::DeliveryGuard;
use crate::error::{Result, not_done, rejected};
use crate::shard::Shard;
use futures::StreamExt;
use quorate_authz::membership::ADMIN_KEY_MS_MAX;
use quorate_core::policy::Policy;
use quorate_core::types::KeyEpoch;
use quorate_home::command::{EpochIntent, Reply, SplitLeaf, TimerStep};
use quorate_home::deletion::admin_list::UnsealedKeys;
use quorate_home::opening::{self, EpochTarget};
use quorate_home::rows::LeafState;
use quorate_home::{ADMIN_LIST_MS, Command};
use quorate_platform::system_rng;
use quorate_protocol::peer::SealedItem;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Does nothing if the admin list has no new text of the epoch that `rekey` describes.
pub async fn seal(
    data_keys: &Arc<DataKeys>,
    shard: &Shard,
    rekey: EpochTarget,
    policy: &Policy,
    unsealed: UnsealedKeys,
) -> Result<()> {
    let cx = &data_keys.cx;
    if unsealed.until_ms <= cx.clock.wall() {
        return Ok(());
    }
    // A clock that was ahead may have dated the texts later than custodians allow.
    let latest_ms = cx.clock.wall() + ADMIN_LIST_MS.midpoint(ADMIN_KEY_MS_MAX);
    let epoch = KeyEpoch::Admin(rekey.epoch.ignoring_purpose());
    let expires_ms = Some(unsealed.until_ms.min(latest_ms));
    let target = EpochTarget { epoch, expires_ms, ..rekey };
    let sessions = data_keys.sessions.ensure(cx, shard, policy).await?;
    let (mut split, keys) = {
        let sessions = sessions.iter().map(|(c, s)| (c.clone(), &**s)).collect();
        let prepared = opening::prepare(&target, policy, &sessions, &mut system_rng());
        prepared.map_err(not_done)?.into_admin_key(target.deployment, unsealed, rand::random)
    };
    let (EpochIntent { chat, key_id, .. }, mut sends) = (split.clone(), ShareSends::new());
    let origin = split.origin();
    for SplitLeaf { custodian, commitment, sealed } in &mut split.leaves {
        let Some((share, session)) = sealed.take().zip(sessions.get(custodian)) else { continue };
        let (policy, commitment, sealed) = (policy.id(), *commitment, share.bytes);
        let item = SealedItem {
            chat,
            epoch,
            key_id,
            policy,
            commitment,
            origin,
            sealed,
            terms: target.terms,
            expires_ms,
            exemption: None,
        };
        let (data_keys, number, session) =
            (data_keys.clone(), shard.number, Arc::new(session.session().clone()));
        sends.push(Box::pin(async move {
            (
                session.custodian.clone(),
                data_keys.stores.send(&data_keys.cx, number, session, item).await,
            )
        }));
    }
    let mut holders = BTreeSet::new();
    while !policy.satisfied_by(&holders) {
        let too_few = || not_done("too few custodians stored the admin key");
        let (custodian, outcome) = sends.next().await.ok_or_else(too_few)?;
        holders
            .extend((outcome.map(LeafState::from) == Some(LeafState::Acked)).then_some(custodian));
    }
    quorate_net::failpoint!("home::rekey_admin_key");
    // Without the guard, a share that is still on its way would be repaired.
    let running = DeliveryGuard::new(&data_keys.openings, key_id);
    tokio::spawn(async move { (sends.count().await, running).0 });
    match shard.propose(Command::Timer(TimerStep::AdminKey { split, keys })).await?.1 {
        Reply::Done => Ok(()),
        other => Err(rejected("admin key", other)),
    }
}
