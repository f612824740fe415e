//! Fills a local deployment with keys, much faster than clients could.
//!
//! It runs the home's nodes in this process and opens epochs without messages. Keys, commands and
//! requests to the custodians are the real ones.

use super::Load;
use super::custodian::failed;
use super::messages::{Dataset, MessageBench};
use crate::local::attacks::home_node::HomeNode;
use futures::future::try_join_all;
use quorate_client::{Client, Failure, now_ms};
use quorate_core::types::{ChatId, CustodianId, KeyEpoch, KeyTerms};
use quorate_deployment::config::Config;
use quorate_deployment::layout::Layout;
use quorate_home::command::EpochAck;
use quorate_home::opening::{CommittedSession, Effect, EpochTarget, UncommittedSession, prepare};
use quorate_home::{Command, read};
use quorate_home_node::shard::{Clock, Shard};
use quorate_node::server::Node;
use quorate_protocol::peer::{SHARES_PER_REQUEST_MAX, StoreRequest, to_custodian};
use quorate_terminal::progress::Progress;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

type Sessions = BTreeMap<CustodianId, CommittedSession>;

/// Creates `load.chats` chats that have at least `keys` keys together. The home must have one shard.
pub async fn fill(dir: &Path, client: Client, load: Load, keys: usize) -> Result<(), Failure> {
    let (layout, mut nodes) = (Layout::load(dir).map_err(failed)?, Vec::new());
    for node in &layout.home().nodes {
        nodes.push(Node::start(Config::load(&node.config).map_err(failed)?).await.map_err(failed)?);
    }
    let made = MessageBench::prepare(client, load, Dataset::of_size(load.size)).await?;
    let groups = nodes.iter().flat_map(|node| node.cluster().groups());
    let mut shards = groups.map(|group| Shard::new(0, Arc::new(group), Clock::default()));
    let shard =
        shards.find(|shard| shard.group.leading().here).ok_or_else(|| failed("no node leads"))?;
    let home = HomeNode::of(&layout).map_err(failed)?;
    let (chats, sessions) = (made.chats(), sessions(&home, &shard).await?);
    let progress = Progress::of("fill", "keys", keys as u64, false);
    let rounds = chats.chunks(SHARES_PER_REQUEST_MAX).map(async |chats| {
        for _ in 1..keys.div_ceil(load.chats) {
            open_epochs(&home, &shard, &sessions, chats).await?;
            progress.advance(chats.len() as u64, 0);
        }
        Ok::<_, Failure>(())
    });
    try_join_all(rounds).await?;
    progress.end();
    drop(shard);
    try_join_all(nodes.into_iter().map(Node::shutdown)).await.map(drop).map_err(failed)
}

async fn sessions(home: &HomeNode, shard: &Shard) -> Result<Sessions, Failure> {
    let (policy, mut all) = (shard.view(read::current_policy).map_err(failed)?, Sessions::new());
    for id in policy.into_iter().flat_map(|(policy, _)| policy.custodians()) {
        let key = home.sealing_key(&id).await.map_err(failed)?;
        let new =
            UncommittedSession::new(&home.deployment, &key, &mut rand::rng()).map_err(failed)?;
        let command = Command::SealSessions(vec![new.session().clone()]);
        let (_, reply) = shard.propose_at(now_ms(), command).await.map_err(failed)?;
        all.extend(new.committed(&reply, 0).map(|session| (id, session)));
    }
    Ok(all)
}

/// Opens the next epoch of each chat.
async fn open_epochs(
    home: &HomeNode,
    shard: &Shard,
    sessions: &Sessions,
    chats: &[ChatId],
) -> Result<(), Failure> {
    let policy = shard.view(read::current_policy).map_err(failed)?;
    let (policy, margins) = policy.ok_or_else(|| failed("the home has no policy"))?;
    let (deployment, now_ms) = (home.deployment, now_ms());
    let by_name = sessions.iter().map(|(id, session)| (id.clone(), session)).collect();
    let intents = chats.iter().map(async |&chat| {
        let (last, previous) = shard.chat(&chat).map_err(failed)?.last.unzip();
        let epoch = last.map_or(0, |epoch| epoch + 1);
        let target = EpochTarget {
            home: home.home.tag(),
            deployment,
            chat,
            epoch: KeyEpoch::Content(epoch),
            previous,
            now_ms,
            terms: KeyTerms::first(Some(now_ms)),
            expires_ms: None,
        };
        let intent = prepare(&target, &policy, &by_name, &mut rand::rng()).map_err(failed)?;
        let (_, reply) = shard.propose_at(now_ms, intent.command()).await.map_err(failed)?;
        intent.committed(&reply, policy.clone(), margins, 0).map_err(failed)
    });
    let (mut acks, mut items) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for mut opening in try_join_all(intents).await? {
        acks.push(EpochAck::new(opening.key()));
        for effect in opening.take_effects() {
            if let Effect::Send { custodian, item, .. } = effect {
                items.entry(custodian).or_default().push(item);
            }
        }
    }
    let stores = items.into_iter().map(async |(id, items): (CustodianId, _)| {
        let session = sessions[&id].session().clone();
        let request = StoreRequest { home: home.home.clone(), deployment, session, items };
        let outcomes = home.ask(&id, to_custodian::Store(request)).await;
        outcomes.map(|outcomes| (id, outcomes)).map_err(failed)
    });
    for (id, outcomes) in try_join_all(stores).await? {
        acks.iter_mut().zip(outcomes).for_each(|(ack, outcome)| ack.add(id.clone(), outcome));
    }
    shard.propose_at(now_ms, Command::EpochAcks(acks)).await.map(drop).map_err(failed)
}
