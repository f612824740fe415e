//! The policies in force, and what the parts of a node tell each other about a move.

use crate::context::Context;
use crate::context::charter::CharterPolicies;
use crate::error::{Result, not_done};
use crate::shard::Shard;
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::{CustodianId, KeyId, Mono, PolicyId};
use quorate_home::moves::decide::{NewerSplits, newer_splits};
use quorate_home::moves::in_use::{OtherPolicies, ShareLocations};
use quorate_home::moves::pace::RequestSchedule;
use quorate_home::moves::state;
use quorate_home::read;
use quorate_net::workers::Signal;
use quorate_platform::join_few;
use quorate_protocol::peer::{KeyRef, ReshareReply, ReshareRequest, reshare_step, to_custodian};
use quorate_protocol::request::Request;
use quorate_protocol::reshare::{Generation, MoveRefusal, MovedKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Keys of each kind that wait in [`MoveNotes`]. Others are noted at their next read.
const NOTED_KEYS_MAX: usize = 1_024;
const HOLDINGS_MS_MAX: u64 = 2_000;

/// The policy for new epochs: that of the shards, or the charter's until they have one.
pub struct ActivePolicy {
    pub policy: Arc<Policy>,
    /// See [`OtherPolicies::consulted`].
    consulted: Option<Arc<Policy>>,
    pub margins: Margins,
    pub text: String,
    /// Other policies under which shares may exist. Their custodians still get statements.
    pub former: Vec<Arc<Policy>>,
    pub lost: BTreeSet<CustodianId>,
    /// The charter when this was computed.
    pub charter: Arc<CharterPolicies>,
}

impl ActivePolicy {
    pub(super) fn of_charter(charter: Arc<CharterPolicies>) -> Self {
        let (policy, text) = (Arc::new(charter.target.policy.clone()), charter.target.in_words());
        Self {
            policy,
            consulted: None,
            margins: charter.target.margins,
            text,
            former: Vec::new(),
            lost: BTreeSet::new(),
            charter,
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.former.iter().chain([&self.policy])
    }
}

/// Keys that readers have noted for a worker, each with the generation that opened it.
#[derive(Default)]
pub struct NotedKeys(BTreeMap<KeyId, (MovedKey, Generation)>);

impl NotedKeys {
    /// Does nothing if too many keys wait already.
    pub fn add(&mut self, key: MovedKey, opened: Generation) {
        if self.0.len() < NOTED_KEYS_MAX {
            self.0.insert(key.key_id, (key, opened));
        }
    }

    pub fn take(&mut self, limit: usize) -> Vec<(MovedKey, Generation)> {
        std::iter::from_fn(|| self.0.pop_first()).take(limit).map(|(_, noted)| noted).collect()
    }
}

/// What a shard's leader knows about a move beyond the replicated state.
#[derive(Default)]
pub struct MoveNotes {
    /// When this leader began to move keys, and how many had moved before. `None` while it does not.
    pub since: Option<(Mono, u64)>,
    pub waits_for: Option<String>,
    pub requests: RequestSchedule,
    /// Why each custodian last failed to destroy old shares.
    pub unretired: BTreeMap<CustodianId, String>,
    /// Keys that were opened, and therefore move first.
    pub in_use: NotedKeys,
    /// Unproven keys that opened with their new shares.
    pub proven: NotedKeys,
    /// Those that opened only with their old shares.
    pub disproven: NotedKeys,
    /// Raised when one of these two gets a key.
    pub first_read: Signal,
}

impl Context {
    pub fn active_policy(&self) -> Arc<ActivePolicy> {
        self.active_policy.read().clone()
    }

    /// Returns the policy whose custodians are asked about accounts, chats and the time.
    pub fn current_policy(&self) -> Arc<Policy> {
        let active = self.active_policy.read();
        active.consulted.as_ref().unwrap_or(&active.policy).clone()
    }

    pub fn known_policy(&self, shard: &Shard, id: &PolicyId) -> Result<Arc<Policy>> {
        let policy = shard.view(|kv| self.policy(kv, id))?;
        policy.ok_or_else(|| not_done("the key's policy is not known here"))
    }

    /// Takes the policies in force from this node's applied state.
    pub fn update_active_policy(&self) -> Result<()> {
        let mut active = ActivePolicy::of_charter(self.config.charter.policies());
        let mut locations = ShareLocations::default();
        let is_loaded_drill = self.config.is_drill && self.require_loaded_drill().is_ok();
        // A move starts in shard 0, so that shard has the last word.
        for shard in self.shards.iter().rev() {
            let Some((policy, margins)) = shard.view(read::current_policy)? else { continue };
            let job = shard.view(state::latest)?;
            // The custodians of a backup's policy may have left since.
            if job.is_none() && shard.phase()?.is_restoring() && !is_loaded_drill {
                continue;
            }
            active.text = active.charter.in_words(&policy);
            (active.policy, active.margins) = (Arc::new(policy), margins);
            shard.view(|kv| locations.add_shard(kv))?;
        }
        let is_gone = |custodian: &CustodianId| {
            active.charter.lost.contains(custodian)
                || self.custodians.descriptor(custodian).is_err()
        };
        let OtherPolicies { former, consulted, lost } = locations.beside(&active.policy, is_gone);
        active.former = former.into_iter().map(Arc::new).collect();
        (active.consulted, active.lost) = (consulted.map(Arc::new), lost);
        *self.active_policy.write() = Arc::new(active);
        Ok(())
    }

    pub async fn ask_reshare<R: Request<ReshareRequest>>(
        &self,
        id: &CustodianId,
        request: R,
        wait_ms: u64,
    ) -> Result<Result<R::Reply, MoveRefusal>> {
        let request = to_custodian::Reshare(Box::new(request.into()));
        match *self.custodians.ask(id, request, wait_ms).await.map_err(not_done)? {
            ReshareReply::Refused(why) => Ok(Err(why)),
            reply => R::read_reply(reply).map(Ok).map_err(|e| not_done(format!("{id}: {e}"))),
        }
    }

    /// Asks the custodians which generations of `keys` they hold, beyond those that `keys` name.
    ///
    /// Such generations exist after a restore from before a move, and after a move that was interrupted
    /// or made wrong shares. `former` has the former policies in the keys' rows.
    pub async fn newer_splits(
        &self,
        shard: &Shard,
        keys: &[MovedKey],
        former: &BTreeSet<PolicyId>,
    ) -> Result<Vec<NewerSplits>> {
        let job =
            shard.view(state::latest)?.into_iter().flat_map(|job| [job.previous, Some(job.to)]);
        let mut ids = BTreeSet::from_iter(job.chain([shard.view(read::meta)?.policy]).flatten());
        // A key that could not move is still under a policy from before the latest move.
        ids.extend(shard.view(state::key_counts)?.into_iter().map(|(class, _)| class.policy));
        ids.extend(shard.view(state::missed_policies)?);
        ids.extend(former);
        let policies = ids.iter().map(|id| Ok(Policy::clone(&*self.known_policy(shard, id)?)));
        let policies = policies.collect::<Result<Vec<_>>>()?;
        let mut asked = BTreeSet::from_iter(policies.iter().flat_map(Policy::custodians));
        let mut silent = &asked - &self.active_policy().lost;
        asked.retain(|id| self.custodians.answers(id));
        let refs = &Vec::from_iter(keys.iter().map(|k| KeyRef { chat: k.chat, key_id: k.key_id }));
        let ask = |id: CustodianId| async move {
            match self.ask_reshare(&id, reshare_step::Holdings(refs.clone()), HOLDINGS_MS_MAX).await
            {
                Ok(Ok(held)) => (id, held.keys),
                _ => (id, Vec::new()),
            }
        };
        let answers = join_few(asked.into_iter().map(ask)).await;
        silent.retain(|id| {
            let has_answered =
                answers.iter().any(|(of, held)| of == id && held.len() == keys.len());
            !has_answered && self.custodians.descriptor(id).is_ok()
        });
        let find = |(n, key): (usize, &MovedKey)| {
            let held = answers.iter().filter_map(|(id, keys)| Some((id, keys.get(n)?.as_ref()?)));
            newer_splits(key, &policies, held, &silent)
        };
        Ok(keys.iter().enumerate().map(find).collect())
    }
}
