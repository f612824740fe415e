//! Plans, starts and reports moves of shares for operators. Any node can do it.

use crate::context::Context;
use crate::error::{Result, invalid, not_done};
use crate::forward::{Home, internal_caller};
use crate::operations::admin::{ChangeMove, ReadMove, ShardMove};
use futures::future::{join_all, try_join_all};
use quorate_core::policy::{NamedPolicy, Policy, load};
use quorate_core::types::CustodianId;
use quorate_home::command::{MoveStep, SetPolicy, StartMove};
use quorate_home::moves::{decide, state};
use quorate_home::quorum::join_names;
use quorate_home::read;
use quorate_http::home_api::HomeError;
use quorate_net::pki::{Descriptor, TrustStore, facts};
use quorate_protocol::api::moves::{
    MovePace, MovePlan, MoveProgress, MoveRequest, MoveState, MoveTarget,
};
use quorate_protocol::peer::reshare_step;
use std::collections::{BTreeMap, BTreeSet};

const READY_MS_MAX: u64 = 3_000;

impl Home {
    async fn shard_moves(&self) -> Result<Vec<ShardMove>, HomeError> {
        let read = |shard| self.run(internal_caller(), ReadMove { shard });
        let all = try_join_all((0..self.parts.cx.shard_count()).map(read)).await?;
        Ok(all.into_iter().map(|at| at.value).collect())
    }

    /// Goes through the shards in order, so that shard 0 always has the newest move.
    async fn change_move(&self, step: MoveStep) -> Result<MoveProgress, HomeError> {
        for shard in 0..self.parts.cx.shard_count() {
            self.run(internal_caller(), ChangeMove { shard, step: step.clone() }).await?;
        }
        self.move_progress().await
    }

    pub async fn move_progress(&self) -> Result<MoveProgress, HomeError> {
        let each = self.shard_moves().await?.into_iter().map(|shard| shard.progress);
        Ok(each.reduce(MoveProgress::merge).unwrap_or_default())
    }

    pub async fn pace_move(&self, pace: MovePace) -> Result<MoveProgress, HomeError> {
        self.change_move(MoveStep::Pace(pace)).await
    }

    /// Starts a move unless its plan has obstacles. `own_file` is the text of this node's policy file.
    pub async fn start_move(
        &self,
        request: MoveRequest,
        own_file: String,
    ) -> Result<MoveProgress, HomeError> {
        let (plan, start) = self.plan_move(request, own_file).await?;
        if !plan.obstacles.is_empty() {
            return Err(
                invalid(format!("the move cannot start: {}", plan.obstacles.join("; "))).into()
            );
        }
        self.change_move(MoveStep::Start(start)).await
    }

    /// Describes a move, and asks the custodians whether they would take part. Changes nothing.
    pub async fn plan_move(
        &self,
        request: MoveRequest,
        own_file: String,
    ) -> Result<(MovePlan, StartMove), HomeError> {
        let (cx, shards) = (&self.parts.cx, self.shard_moves().await?);
        let MoveRequest { id, target, lost, lower_fault_tolerance, keys_per_second } = request;
        let first = shards.first().ok_or_else(|| not_done("the home has no shard"))?;
        let (file, named) = target_policy(cx, &target, first, own_file)?;
        let (to, mut counts) = (&named.policy, BTreeMap::<_, u64>::new());
        for (canonical, keys) in shards.iter().flat_map(|shard| &shard.keys) {
            *counts.entry(canonical).or_default() += keys;
        }
        let from = counts
            .into_iter()
            .map(|(bytes, keys)| Ok((Policy::from_canonical(bytes).map_err(not_done)?, keys)));
        let from = from.collect::<Result<Vec<_>>>()?;
        let involved = BTreeSet::from_iter(from.iter().flat_map(|(policy, _)| policy.custodians()));
        let trusted = cx.transport.custodians().into_keys().collect();
        let known = &(&involved | &trusted) | &first.progress.lost;
        if let Some(unknown) = lost.difference(&known).next() {
            let known = join_names(&known);
            return Err(
                invalid(format!("{unknown} cannot be lost: the custodians are {known}")).into()
            );
        }
        let mut lost = &lost | &(&first.progress.lost - &to.custodians());
        lost.extend(&involved - &trusted);
        let mut plan = decide::plan(&from, to, &lost, lower_fault_tolerance);
        let mut questions = Vec::new();
        for (from, _) in from.iter().filter(|(_, keys)| *keys > 0 || plan.to.keys == 0) {
            let asked = &(&from.custodians() | &to.custodians()) - &lost;
            questions.extend(asked.into_iter().map(|id| obstacle(cx, id, from, to, &lost)));
        }
        let obstacles = BTreeSet::from_iter(join_all(questions).await.into_iter().flatten());
        plan.obstacles.extend(obstacles);
        (plan.policy_file, plan.to.text) = (file.clone(), named.in_words());
        let policy = SetPolicy { canonical: to.canonical(), margins: named.margins };
        let (text, refresh) = (named.in_words(), target == MoveTarget::Refresh);
        Ok((plan, StartMove { id, policy, text, file, refresh, lost, keys_per_second }))
    }
}

/// Returns the new policy file, and its default policy.
fn target_policy(
    cx: &Context,
    target: &MoveTarget,
    shard: &ShardMove,
    own_file: String,
) -> Result<(String, NamedPolicy)> {
    let current = shard.keys.first().ok_or_else(|| not_done("no policy is set yet"))?;
    let current = Policy::from_canonical(&current.0).map_err(not_done)?;
    let (mut file, mut expected) =
        (shard.file.clone().unwrap_or(own_file), Some(current.custodians()));
    match target {
        MoveTarget::Policy(text) => (file, expected) = (text.clone(), None),
        MoveTarget::Refresh => {}
        MoveTarget::Replace { old, new } => match [old, new]
            .map(|id| current.identities().contains_key(id))
        {
            [true, false] => {
                for quote in ['"', '\''] {
                    file = file
                        .replace(&format!("{quote}{old}{quote}"), &format!("{quote}{new}{quote}"));
                }
                expected = expected.map(|set| &set ^ &[old.clone(), new.clone()].into());
            }
            // The command is repeated.
            [false, true] if shard.file.is_some() => {}
            _ => {
                return Err(invalid(format!(
                    "the policy must name {old} and not {new}, but it is {current}"
                )));
            }
        },
    }
    let own =
        cx.transport.own_descriptor().ok_or_else(|| not_done("the home has no descriptor"))?;
    let others = cx.transport.custodians().into_values().map(|d| Descriptor::clone(&d));
    let trust = TrustStore::of(Descriptor::clone(&own), others.collect()).map_err(not_done)?;
    let named = load(&file, &facts(&trust, &own)).map_err(invalid)?.policies.remove("default");
    let named = named.ok_or_else(|| invalid("the policy file has no [policy.default]"))?;
    let is_unchanged = expected == Some(current.custodians());
    if expected.is_some_and(|set| set != named.policy.custodians())
        || (is_unchanged && named.policy != current)
    {
        return Err(invalid(format!(
            "this node's policy.toml does not have the policy in force, {current}; use `quorate policy migrate FILE`"
        )));
    }
    Ok((file, named))
}

async fn obstacle(
    cx: &Context,
    id: CustodianId,
    from: &Policy,
    to: &Policy,
    lost: &BTreeSet<CustodianId>,
) -> Option<String> {
    let dealers = &from.custodians() - lost;
    let request = reshare_step::Ready { from: from.canonical(), to: to.canonical(), dealers };
    match cx.ask_reshare(&id, request, READY_MS_MAX).await {
        Ok(Ok(())) => None,
        Ok(Err(why)) => Some(format!("{id} refuses: {why}")),

        Err(e) if to.identities().contains_key(&id) => Some(e.to_string()),
        Err(e) => Some(format!("{e}; if it will not come back, declare that with --lost")),
    }
}

/// Returns the progress according to this node's own state.
fn local_progress(cx: &Context) -> MoveProgress {
    let each = cx.shards.iter().filter_map(|shard| shard.view(state::progress).ok());
    each.reduce(MoveProgress::merge).unwrap_or_default()
}

pub fn update_gauges(cx: &Context) {
    let MoveProgress { remaining, unproven, findings, .. } = local_progress(cx);
    metrics::gauge!("quorate_home_move_keys_remaining").set(remaining as f64);
    metrics::gauge!("quorate_home_move_keys_unproven").set(unproven as f64);
    metrics::gauge!("quorate_home_move_findings").set(findings.len() as f64);
}

pub fn warnings(cx: &Context) -> Vec<String> {
    let MoveProgress { state, remaining, unproven, findings, .. } = local_progress(cx);
    let mut all = Vec::from_iter(findings.iter().map(|text| format!("moving shares: {text}")));
    if state > MoveState::Finished {
        all.push(format!(
            "a move of shares is unfinished (keys left: {remaining}): see `quorate move status`"
        ));
    }
    if cx.shards.iter().any(|shard| shard.view(read::meta).is_ok_and(|m| m.backup.missed_move)) {
        all.push("shares moved after the restored backup, and custodians may still hold old ones; run `quorate custodian refresh`".into());
    }
    if unproven > 0 {
        all.push(format!("keys that moved without redundancy, and keep their old shares until their first read: {unproven}"));
    }
    all
}
