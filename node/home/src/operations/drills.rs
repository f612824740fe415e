//! Drills: reading a chat through only the custodians that the caller names.
//!
//! A drill needs a grant, membership and a quorum, like any read. It neither uses nor creates leases,
//! so success proves that those custodians have their shares now. Given an auditor's nonce, the home
//! also computes the expected answers of a possession check.

use crate::data_keys::DataKeys;
use crate::data_keys::collect::{Authority, KeySplit, gather, new_lease_key};
use crate::error::{OperationError, Result, invalid, not_found};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::operations::open_records;
use crate::shard::{Shard, blocking};
use quorate_core::sharing::possession;
use quorate_core::types::{AccountId, ChatId, CustodianId, EpochNo, KeyId, PROFILE_EPOCH};
use quorate_home::deletion::Opener;
use quorate_home::quorum::{NoQuorum, Quorum};
use quorate_home::read;
use quorate_protocol::api::MessageText;
use quorate_protocol::api::drills::{
    DRILL_CUSTODIANS_MAX, DRILL_KEYS_MAX, DrillChat, Drilled, DrilledKey, DrilledShare, PostDrill,
    ShareAnswer,
};
use quorate_protocol::peer::{KeyRef, Reason, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Messages that one drill reads.
const MESSAGES_MAX: usize = 256;

type Nonce = Option<[u8; 32]>;

/// Returns the custodians to ask. An empty set means all.
fn named(request: &PostDrill) -> Result<BTreeSet<CustodianId>> {
    if request.custodians.len() > DRILL_CUSTODIANS_MAX {
        return Err(invalid(format!("a drill can name at most {DRILL_CUSTODIANS_MAX} custodians")));
    }
    request.custodians.iter().map(|name| CustodianId::new(name).map_err(invalid)).collect()
}

fn nonce(request: &PostDrill) -> Result<Nonce> {
    let nonce = request.nonce.as_ref().map(hex::FromHex::from_hex).transpose();
    nonce.map_err(|_| invalid("the nonce must be 64 hex characters"))
}

impl LeaderOperation for DrillChat {
    type Reply = Drilled;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, request, shard) = (self.chat, self.body, &leader.shard);
        let who = leader.reader(chat).await?;
        who.require_member()?;
        let (only, nonce) = (named(&request)?, nonce(&request)?);
        let mut found = Vec::new();
        let mut readable = Vec::from_iter(epochs(shard, &chat)?);
        readable.retain(|(epoch, _)| !who.joined_after(*epoch));
        for (epoch, key_id) in readable {
            who.may(&leader.cx, &chat, epoch)?;
            let mut split = KeySplit::load(&leader.cx, KeyRef { chat, key_id })?;
            split.only.clone_from(&only);
            found.push(split);
        }
        if found.is_empty() {
            return Err(not_found(format!("chat {chat}, or anything written in it,")));
        }
        let reason = if request.drill { Reason::Drill } else { Reason::Read };
        let authority = Authority::Grant(who.held_grant(), reason);
        let (mut keys, mut opened) = (Vec::new(), BTreeMap::new());
        for (split, result) in gather(&leader.cx, new_lease_key(), authority, found).await {
            if let Ok(quorum) = &result {
                let key = split
                    .combine(&leader.cx, quorum)
                    .await
                    .map_err(OperationError::without_retry)?;
                opened.insert(
                    key.epoch,
                    Opener::new(leader.cx.config.deployment, split.key, &key.data_key),
                );
            }
            keys.push(report(&split, &result, nonce)?);
        }
        let messages = open(&leader.data_keys, chat, who.account(), opened).await?;
        Ok((leader.index, Drilled { keys, messages }))
    }
}

/// The newest epochs that were opened, oldest first. Without any, that of the profile.
fn epochs(shard: &Shard, chat: &ChatId) -> Result<Vec<(u32, KeyId)>> {
    shard.view(|kv| {
        let last = read::chat(kv, chat)?.and_then(|row| row.last);
        let last = last.map_or(PROFILE_EPOCH, |(last, _)| last);
        let most = u32::try_from(DRILL_KEYS_MAX).unwrap_or(u32::MAX);
        let first = last.saturating_sub(most - 1);
        let mut out = Vec::new();
        for epoch in first..=last {
            let row =
                read::epoch(kv, chat, epoch)?.filter(|row| row.opened_ms.is_some() && !row.ended);
            out.extend(row.map(|row| (epoch, row.key_id)));
        }
        Ok(out)
    })
}

/// Reports how each custodian answered for one key.
fn report(split: &KeySplit, result: &Result<Quorum, NoQuorum>, nonce: Nonce) -> Result<DrilledKey> {
    let id = split.key.key_id;
    let drilled = |custodian: &CustodianId, answer| {
        let entry = split.entries.get(custodian).copied();
        DrilledShare { custodian: custodian.clone(), answer, entry, proof: None }
    };
    let mut shares = Vec::new();
    match result {
        Ok(quorum) => {
            for (custodian, share) in &quorum.shares {
                let proof = nonce.map(|n| hex::encode(possession(&n, &id, custodian, share)));
                shares.push(DrilledShare { proof, ..drilled(custodian, ShareAnswer::Good) });
            }
            shares.extend(quorum.lied.iter().map(|c| drilled(c, ShareAnswer::False)));
        }
        Err(e) => {
            shares.extend(e.answered.iter().map(|c| drilled(c, ShareAnswer::Good)));
            shares.extend(e.refused.iter().map(|(c, why)| match why {
                Refusal::NotHeld if split.undelivered.contains(c) => {
                    drilled(c, ShareAnswer::Unreachable)
                }
                Refusal::NotHeld | Refusal::Damaged => drilled(c, ShareAnswer::Lost),
                Refusal::Frozen => drilled(c, ShareAnswer::Frozen),
                _ => drilled(c, ShareAnswer::Refused),
            }));
            shares.extend(e.lied.iter().map(|c| drilled(c, ShareAnswer::False)));
            let silent = e.unreachable.iter().chain(&e.pending);
            shares.extend(silent.map(|c| drilled(c, ShareAnswer::Unreachable)));
        }
    }
    Ok(DrilledKey {
        key: id,
        epoch: split.content_epoch()?,
        policy: split.policy.id(),
        generation: split.generation,
        opened: result.is_ok(),
        why: result.as_ref().err().map(ToString::to_string),
        shares,
    })
}

/// Decrypts those of the chat's first messages whose keys were obtained.
async fn open(
    data_keys: &Arc<DataKeys>,
    chat: ChatId,
    reader: AccountId,
    openers: BTreeMap<EpochNo, Opener>,
) -> Result<Vec<MessageText>> {
    if openers.is_empty() {
        return Ok(Vec::new());
    }
    let (turn, cx) = (data_keys.large_reads.turn(reader).await, data_keys.cx.clone());
    let work = move || {
        let wanted = open_records::Wanted { limit: MESSAGES_MAX, annotations: false };
        let loaded = open_records::load(&cx, &chat, &reader, 1, wanted, Some(&turn))?;
        let records = loaded.unwrap_or_default().records;
        let (mut keys, mut out) = (BTreeMap::new(), Vec::with_capacity(records.len()));
        for (epoch, opener) in openers {
            keys.insert(epoch, open_records::RecordKeys::of_opener(&cx, opener, &chat, epoch)?);
        }
        for (id, row) in records {
            if let Some(key) = keys.get_mut(&row.epoch) {
                out.push(open_records::open(&cx, key, &chat, id, &row)?);
            }
        }
        Ok(out)
    };
    blocking(work).await?
}
