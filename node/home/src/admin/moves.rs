//! Plans, starts and reports moves of shares for operators. Any node can do it.

use crate::context::Context;
use crate::context::charter::CharterPolicies;
use crate::error::{Result, invalid, not_done};
use crate::forward::{Home, internal_caller};
use crate::operations::admin::{ChangeMove, ReadMove, ShardMove};
use futures::future::{join_all, try_join_all};
use quorate_core::policy::Policy;
use quorate_core::types::CustodianId;
use quorate_home::command::{MoveStep, SetPolicy, StartMove};
use quorate_home::moves::rows::FINDINGS_MAX;
use quorate_home::moves::{decide, state};
use quorate_home::quorum::join_names;
use quorate_home::read;
use quorate_http::home_api::HomeError;
use quorate_platform::boxed;
use quorate_protocol::api::moves::{
    MovePace, MovePlan, MoveProgress, MoveRequest, MoveState, MoveTarget,
};
use quorate_protocol::peer::reshare_step;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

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

    #[boxed]
    pub async fn move_progress(&self) -> Result<MoveProgress, HomeError> {
        let each = self.shard_moves().await?.into_iter().map(|shard| shard.progress);
        Ok(each.reduce(MoveProgress::merge).unwrap_or_default())
    }

    #[boxed]
    pub async fn pace_move(&self, pace: MovePace) -> Result<MoveProgress, HomeError> {
        self.change_move(MoveStep::Pace(pace)).await
    }

    /// Starts a move unless its plan has obstacles.
    #[boxed]
    pub async fn start_move(&self, request: MoveRequest) -> Result<MoveProgress, HomeError> {
        let (plan, start) = self.plan_move(request).await?;
        if !plan.obstacles.is_empty() {
            return Err(
                invalid(format!("the move cannot start: {}", plan.obstacles.join("; "))).into()
            );
        }
        self.change_move(MoveStep::Start(start)).await
    }

    /// Describes a move, and asks the custodians whether they would take part. Changes nothing.
    #[boxed]
    pub async fn plan_move(
        &self,
        request: MoveRequest,
    ) -> Result<(MovePlan, StartMove), HomeError> {
        let (cx, shards) = (&self.parts.cx, self.shard_moves().await?);
        let MoveRequest { id, target, lost, lower_fault_tolerance, keys_per_second } = request;
        let first = shards.first().ok_or_else(|| not_done("the home has no shard"))?;
        let charter = cx.config.charter.policies();
        let policy = target_policy(&charter, &target, first)?;
        let to = Policy::from_canonical(&policy.canonical).map_err(not_done)?;
        let (to, mut counts) = (&to, BTreeMap::<_, u64>::new());
        for (canonical, keys) in shards.iter().flat_map(|shard| &shard.keys) {
            *counts.entry(canonical).or_default() += keys;
        }
        let from = counts
            .into_iter()
            .map(|(bytes, keys)| Ok((Policy::from_canonical(bytes).map_err(not_done)?, keys)));
        let from = from.collect::<Result<Vec<_>>>()?;
        let missed = missed_policies(cx)?;
        let policies = from.iter().map(|(policy, _)| policy).chain(missed.iter().map(Arc::as_ref));
        let involved = BTreeSet::from_iter(policies.flat_map(Policy::custodians));
        let trusted = cx.transport.custodians().into_keys().collect();
        let known = &(&involved | &trusted) | &first.progress.lost;
        if let Some(unknown) = lost.difference(&known).next() {
            let known = join_names(&known);
            return Err(
                invalid(format!("{unknown} cannot be lost: the custodians are {known}")).into()
            );
        }
        let mut lost = &lost | &(&first.progress.lost - &to.custodians());
        lost.extend(&(&involved - &trusted) | &charter.lost);
        let mut plan = decide::plan(&from, to, &lost, lower_fault_tolerance);
        // Nobody will deal under a policy whose custodians are gone.
        let is_usable = |old: &Policy| old.satisfied_by(&(&old.custodians() - &lost));
        let usable = from.iter().filter(|(old, _)| is_usable(old));
        let has_keys = usable.clone().any(|(_, keys)| *keys > 0);
        let known = usable.filter(|(_, keys)| *keys > 0 || !has_keys);
        let known = join_all(known.map(|(from, _)| obstacles(cx, from, to, &lost)));
        let possible = missed.iter().filter(|old| is_usable(old) && old.id() != to.id());
        let possible = join_all(
            possible.map(async |old| (charter.in_words(old), obstacles(cx, old, to, &lost).await)),
        );
        let (known, possible) = tokio::join!(known, possible);
        plan.obstacles.extend(BTreeSet::from_iter(known.into_iter().flatten()));
        if from.iter().any(|(old, _)| !is_usable(old)) && needs_refresh(cx) {
            plan.warnings.push("these numbers of keys are from the restored backup: the move also looks for the keys under each later policy".into());
        }
        // Nothing shows whether any key is under such a policy, so it does not prevent the start.
        for (text, reasons) in possible {
            plan.warnings.extend(reasons.iter().map(|why| {
                format!("keys may have moved to {text} after the restored backup, and would have to wait: {why}")
            }));
        }
        let (text, refresh) = (charter.in_words(to), target == MoveTarget::Refresh);
        plan.to.text.clone_from(&text);
        Ok((plan, StartMove { id, policy, text, refresh, lost, keys_per_second }))
    }

    /// Returns the trusted custodians that keys depend on, according to this node's own state.
    pub fn needed_custodians(&self) -> Result<BTreeSet<CustodianId>, HomeError> {
        let (cx, mut needed) = (&self.parts.cx, BTreeSet::new());
        for shard in &cx.shards {
            // A restore needs today's charter, whatever the backup or the empty home knows.
            let meta = shard.view(read::meta)?;
            if !meta.backup.phase.is_restoring() && !meta.is_unused() {
                needed.extend(shard.view(state::needed_custodians)?);
            }
        }
        needed.retain(|id| cx.custodians.descriptor(id).is_ok());
        Ok(needed)
    }
}

fn target_policy(
    charter: &CharterPolicies,
    target: &MoveTarget,
    shard: &ShardMove,
) -> Result<SetPolicy> {
    let in_use = shard.keys.first().zip(shard.margins);
    let ((canonical, _), margins) = in_use.ok_or_else(|| not_done("no policy is set yet"))?;
    match *target {
        MoveTarget::Refresh => Ok(SetPolicy { canonical: canonical.clone(), margins }),
        MoveTarget::Charter { revision } if revision > charter.revision => Err(invalid(format!(
            "this node has revision {} of the charter, and you have {revision}; run `quorate setup push`",
            charter.revision
        ))),
        MoveTarget::Charter { .. } => {
            let named = &charter.target;
            Ok(SetPolicy { canonical: named.policy.canonical(), margins: named.margins })
        }
    }
}

/// Returns the policies to which a lost home may have moved keys that have not moved since.
fn missed_policies(cx: &Context) -> Result<Vec<Arc<Policy>>> {
    let mut all = BTreeMap::new();
    for shard in &cx.shards {
        for id in shard.view(state::missed_policies_in_use)? {
            all.insert(id, cx.known_policy(shard, &id)?);
        }
    }
    Ok(all.into_values().collect())
}

fn needs_refresh(cx: &Context) -> bool {
    cx.shards.iter().any(|shard| shard.view(state::needs_refresh).unwrap_or(false))
}

/// Asks the custodians of both policies what would stop a move between them.
async fn obstacles(
    cx: &Context,
    from: &Policy,
    to: &Policy,
    lost: &BTreeSet<CustodianId>,
) -> Vec<String> {
    let asked = &(&from.custodians() | &to.custodians()) - lost;
    let answers = join_all(asked.into_iter().map(|id| obstacle(cx, id, from, to, lost))).await;
    answers.into_iter().flatten().collect()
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
        Err(e) => Some(format!(
            "{e}; if it will not come back, declare that with `quorate setup revise --lost {id}`"
        )),
    }
}

/// Returns the progress according to this node's own state.
fn local_progress(cx: &Context) -> MoveProgress {
    let each = cx.shards.iter().filter_map(|shard| shard.view(state::progress).ok());
    each.reduce(MoveProgress::merge).unwrap_or_default()
}

pub fn set_gauges(cx: &Context) {
    let MoveProgress { remaining, unproven, findings, .. } = local_progress(cx);
    metrics::gauge!("quorate_home_move_keys_remaining").set(remaining as f64);
    metrics::gauge!("quorate_home_move_keys_unproven").set(unproven as f64);
    metrics::gauge!("quorate_home_move_findings").set(findings.len() as f64);
}

fn charter_warning(cx: &Context) -> Option<String> {
    let CharterPolicies { revision, target, .. } = &*cx.config.charter.policies();
    let serving = cx.shards.iter().filter(|shard| !shard.is_restoring());
    let mut in_use = serving.filter_map(|shard| shard.view(read::current_policy).ok()?);
    in_use.any(|(policy, margins)| policy != target.policy || margins != target.margins).then(|| {
        format!(
            "the policy of charter revision {revision}, {}, is not in use; when the custodians have accepted it, run `quorate move start`",
            target.in_words()
        )
    })
}

pub fn warnings(cx: &Context) -> Vec<String> {
    let MoveProgress { state, remaining, unproven, findings, .. } = local_progress(cx);
    let mut all = Vec::from_iter(findings.iter().map(|text| format!("moving shares: {text}")));
    if findings.len() >= FINDINGS_MAX {
        all.push(format!(
            "moving shares: a shard keeps only {FINDINGS_MAX} findings; there may be more"
        ));
    }
    all.extend(charter_warning(cx));
    if state > MoveState::Finished {
        all.push(format!(
            "a move of shares is unfinished (keys left: {remaining}): see `quorate move status`"
        ));
    }
    if needs_refresh(cx) {
        all.push("shares may have moved after the restored backup, and custodians may still hold old ones; run `quorate custodian refresh`".into());
    }
    if unproven > 0 {
        all.push(format!("keys that moved without a full check, and keep their old shares until their first read: {unproven}; only a read that asks the custodians counts, so restart the home's nodes one by one, and have members read these chats in full"));
    }
    all
}
