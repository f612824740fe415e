//! Destroys shares after a deletion, and signs the attestations.
//!
//! An attestation is signed only after its tombstone is committed, and after all earlier releases have
//! left or timed out. It says `purged` only if every node has answered that it has destroyed the old
//! wrapping and sealing keys.

use crate::consensus::internal::to_node;
use crate::consensus::submit::{Proposer, Replica};
use crate::consensus::{RequestResult, busy, invalid, unexpected};
use crate::key_versions::loaded::LoadedKeys;
use crate::log::cosigning::Cosigning;
use crate::problem::cut_off;
use crate::requests::departure::Gate;
use crate::signing::Signing;
use crate::statements::chains::Chains;
use quorate_authz::AuthorisedPeer;
use quorate_authz::deletion::Mandate;
use quorate_core::types::ChatId;
use quorate_core::types::kv::KvError;
use quorate_custody::{
    Command, Effect, KeepDeletions, add_remaining_keys, answer_erase, confirms_deletion,
    prepare_erase, purged_before,
};
use quorate_platform::join_few;
use quorate_protocol::backup::{DeletionCursor, HandedStatement};
use quorate_protocol::erasure::{
    Attestation, ChatAttestation, DeletionConfirmation, EraseCause, EraseOutcome, EraseRequest,
    KeptReason,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A node that does not list its key versions in this time is assumed to have all of them.
const VERSIONS_WAIT_MAX: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Destroys shares for homes.
pub(crate) struct Erasures {
    pub signing: Arc<Signing>,
    pub gate: Arc<Gate>,
    pub replica: Arc<Replica>,
    pub keys: Arc<LoadedKeys>,
    pub cosigning: Arc<Cosigning>,
    pub chains: Arc<Chains>,
}

impl Erasures {
    pub(super) async fn erase(
        &self,
        proposer: &Proposer,
        who: &AuthorisedPeer,
        request: EraseRequest,
    ) -> RequestResult<Vec<EraseOutcome>> {
        let term = self.replica.require_leader()?.term;
        let (chat, cause) = (request.chat, request.cause.clone());
        let keys = Vec::from_iter(request.keys.iter().map(|key| key.key_id));
        let mut outcomes = self.decide_erasure(proposer, who, request).await?;
        // The home has not handed the statement over, so its 24 hours begin with this request.
        if let EraseCause::Statement(statement) = cause
            && outcomes.contains(&EraseOutcome::Kept(KeptReason::Pending { until_ms: None }))
        {
            let handed = HandedStatement { statement, keys };
            self.keep_deletions(proposer, who, vec![handed]).await?;
        }
        let entries = outcomes.iter().filter_map(|outcome| match outcome {
            EraseOutcome::Destroyed(attestation) => Some(attestation.entry),
            EraseOutcome::Kept(_) => None,
        });
        let Some(oldest) = entries.min() else { return Ok(outcomes) };
        // No share that was released earlier may leave after the attestation.
        self.gate.confirmed(term).await;
        let purged_before = self.purged_on_all_nodes(oldest).await?;
        let mut from = None;
        while let Some(next) = self
            .replica
            .view(|kv| add_remaining_keys(kv, (who.home(), &chat), &mut outcomes, from))?
        {
            from = Some(next);
            tokio::task::yield_now().await;
        }
        let log_key = &self.signing.keys()?.log;
        let sign = |outcome| match outcome {
            EraseOutcome::Destroyed(a) => EraseOutcome::Destroyed(
                Attestation { purged: a.entry < purged_before, ..a }
                    .sign(&self.replica.place.deployment, log_key),
            ),
            kept => kept,
        };
        Ok(outcomes.into_iter().map(sign).collect())
    }

    pub(super) async fn keep_deletions(
        &self,
        proposer: &Proposer,
        who: &AuthorisedPeer,
        statements: Vec<HandedStatement>,
    ) -> RequestResult<Vec<bool>> {
        let kept = KeepDeletions { home: who.home().clone(), statements };
        let (only_cancels, command) = (kept.only_cancels(), Command::KeepDeletions(kept));
        command.within_limits().map_err(invalid)?;
        self.chains.require_current([], None)?;
        quorate_net::failpoint!("custodian-keeps-no-deletion", |_| Err(busy("a failpoint")));
        if !only_cancels {
            self.replica.consensus.check_space()?;
        }
        match proposer.submit(command).await?.into_value().effect {
            Effect::DeletionsKept(kept) => Ok(kept),
            Effect::OverBudget { .. } => Err(busy("the budget for kept deletions is exhausted")),
            other => Err(unexpected(other)),
        }
    }

    /// Signs a confirmation for each deletion that is accepted here, and may be carried out.
    pub(super) async fn confirm_deletions(
        &self,
        who: &AuthorisedPeer,
        chat: ChatId,
        deletions: Vec<DeletionCursor>,
    ) -> RequestResult<Vec<DeletionConfirmation>> {
        // A stale leader, or a custodian that was rolled back, may lack a cancellation.
        self.replica.consensus.read_index().await?;
        self.cosigning.require_log_compared()?;
        let (place, now_ms) = (&self.replica.place, self.replica.now());
        let (log_key, mut confirmations) = (&self.signing.keys()?.log, Vec::new());
        for at in deletions {
            if self.replica.view(|kv| confirms_deletion(kv, (who.home(), &chat), at, now_ms))? {
                let signer = (&place.deployment, place.custodian.clone());
                confirmations.push(DeletionConfirmation::sign(signer, (chat, at.hash), log_key));
            }
        }
        Ok(confirmations)
    }

    /// Signs what this node has read as the leader of `term`.
    pub(super) async fn sign_chat_attestation(
        &self,
        term: u64,
        read: ChatAttestation,
    ) -> RequestResult<ChatAttestation> {
        self.cosigning.require_log_compared()?;
        // No share that was released earlier may leave after the attestation.
        self.gate.confirmed(term).await;
        Ok(read.sign(&self.replica.place.deployment, &self.signing.keys()?.log))
    }

    async fn decide_erasure(
        &self,
        proposer: &Proposer,
        who: &AuthorisedPeer,
        request: EraseRequest,
    ) -> RequestResult<Vec<EraseOutcome>> {
        let command = prepare_erase(who, request)?;
        // Tombstones are permanent, so even a stale leader attests nothing false.
        if let Some(known) = self
            .replica
            .view(|kv| answer_erase(kv, &self.replica.place, &command, self.replica.now()))?
        {
            return Ok(known);
        }
        let account = match &command.cause {
            EraseCause::Statement(s) => Mandate::read(s).ok().map(|m| m.deletion().account),
            _ => None,
        };
        self.chains.require_current([command.chat], account)?;
        // A rolled-back custodian may have lost a legal hold.
        self.cosigning.require_log_compared()?;
        quorate_net::failpoint!("custodian-erase-before-propose");
        let applied = proposer.submit(Command::Erase(command)).await?.into_value();
        quorate_net::failpoint!("custodian-erase-after-commit");
        let Effect::SharesErased(outcomes) = applied.effect else {
            return Err(unexpected(applied.effect));
        };
        if outcomes.iter().any(|o| matches!(o, EraseOutcome::Kept(KeptReason::Delayed { .. }))) {
            let (home, entry) = (who.home(), applied.entry.index);
            quorate_net::warn_throttled!(%home, entry, "shares without a successor will be destroyed in a day");
        }
        Ok(outcomes)
    }

    /// Returns the log index before which shares are purged, or 0 if that excludes `oldest`.
    async fn purged_on_all_nodes(&self, oldest: u64) -> Result<u64, KvError> {
        let dropped = self.replica.view(|kv| purged_before(kv, &BTreeSet::new()))?;
        if dropped <= oldest {
            return Ok(0);
        }
        let mut in_vaults = self.keys.vault.lock().stored_versions();

        let asked = self
            .replica
            .other_nodes()
            .into_iter()
            .map(|n| self.replica.ask_node(n, to_node::Versions, VERSIONS_WAIT_MAX));
        for reply in join_few(asked).await {
            let Ok(stored) = reply else { return Ok(0) };
            in_vaults.extend(stored);
        }
        Ok(dropped.min(self.replica.view(|kv| purged_before(kv, &in_vaults))?))
    }

    pub(crate) fn erasure_warnings(&self, notes: &mut Vec<String>) -> Result<Vec<String>, KvError> {
        let now_ms = self.replica.now();
        let mut out = Vec::new();
        let holds = self.replica.view(|kv| quorate_custody::holds(kv, now_ms))?;
        notes.extend(cut_off("legal holds", holds.len(), quorate_protocol::limits::HOLDS_MAX));
        for (chat, until_ms) in holds {
            let days = (until_ms - now_ms).div_ceil(DAY_MS);
            notes.push(format!("chat {chat} is under a legal hold for {days} more days"));
        }
        let budgets = self.replica.view(|kv| quorate_custody::erasure_budgets(kv, now_ms))?;
        for budget in budgets.iter().filter(|budget| budget.is_exceeded) {
            let (home, used, limit) = (&budget.home, budget.used, budget.limit);
            out.push(format!(
                "erasures of home {home} had to wait for the budget ({used} of {limit} keys a day are used, and one account gets at most a third); look at `quorate custodian erasures`, then freeze, or have the officers raise it"
            ));
        }
        let delayed = self.replica.view(|kv| quorate_custody::delayed_erasures(kv, now_ms))?;
        let scheduled = self.replica.view(quorate_custody::scheduled_erasures)?.len();
        out.extend(cut_off("scheduled erasures", scheduled, quorate_custody::SCHEDULED_READ_MAX));
        if delayed > 0 {
            out.push(format!(
                "{delayed} shares will be destroyed within a day, although no share of a new key has arrived; ask the home's operator why, or freeze, and have the officers cancel them (`quorate custodian erasures`)"
            ));
        }
        Ok(out)
    }
}
