//! Notices that another cluster has taken this home over, and refuses work from then on.

use crate::context::Context;
use crate::context::custodians::Custodians;
use crate::error::{Result, no_quorum, not_done};
use crate::shard::sleep_ms;
use quorate_core::types::HomeId;
use quorate_home::read;
use quorate_home::rows::{Incarnation, ShardPhase};
use quorate_http::home_api::HomeError;
use quorate_protocol::takeover::{SignedTakeover, Takeover, Takeovers, decide};
use std::collections::BTreeSet;

/// How long [`Context::require_served`] waits for custodians' feeds.
const SERVED_WAIT_MS: u64 = 5_000;
const SERVED_STEP_MS: u64 = 50;

impl Custodians {
    pub(crate) fn incarnation(&self) -> Result<Incarnation> {
        let Some(shard) = &self.first_shard else { return Ok(Incarnation::default()) };
        shard.view(Incarnation::read)
    }

    /// Whether this home's identity key signed `step`.
    pub(crate) fn is_genuine(&self, step: &SignedTakeover) -> bool {
        self.transport.own_descriptor().is_some_and(|own| {
            let is_from = |home| step.is_from(&own.deployment, &home, &own.identity_key.0);
            HomeId::new(&own.id).is_ok_and(is_from)
        })
    }

    /// Remembers the confirmed takeover in a custodian's reply, if it is the highest.
    pub(super) fn note_takeovers(&self, reported: &Takeovers) {
        let mut highest = self.highest_takeover.lock();
        if let Some(step) = reported.confirmed.as_ref().filter(|step| step.body.is_confirmed)
            && highest.as_ref().is_none_or(|known| known.number < step.body.number)
            && self.is_genuine(step)
        {
            *highest = Some(step.body.clone());
        }
    }

    pub(crate) fn confirmed_takeover(&self) -> Option<Takeover> {
        self.highest_takeover.lock().clone()
    }
}

impl Context {
    /// Returns the error for callers, if another cluster has taken over, or may have.
    pub fn replaced(&self) -> Option<HomeError> {
        let confirmed = self.custodians.confirmed_takeover()?;
        let is_replaced = match self.custodians.incarnation() {
            Ok(own) => own.is_replaced_by(&confirmed),
            Err(e) => return Some(e.into()),
        };
        // A recovered cluster has dropped its token, so the takeover may have been its own.
        if is_replaced && self.has_phase(ShardPhase::Recovered) {
            return ShardPhase::Recovered.why_closed().map(|why| not_done(why).into());
        }
        is_replaced.then_some(HomeError::Replaced { takeover: confirmed.number })
    }

    pub fn require_not_replaced(&self) -> Result<()> {
        self.replaced().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Lets operators prepare new nodes for a restore, although an earlier restore took over.
    pub fn require_empty_or_not_replaced(&self) -> Result<()> {
        self.require_not_replaced().or_else(|error| self.is_empty().then_some(()).ok_or(error))
    }

    /// Whether no shard has a chat or a key.
    pub fn is_empty(&self) -> bool {
        self.shards.iter().all(|shard| shard.view(read::meta).is_ok_and(|meta| meta.is_unused()))
    }

    /// Fails unless the custodians that serve this cluster rule out a takeover by another.
    ///
    /// Call it before changing storage that the other cluster could use, too.
    pub async fn require_served(&self) -> Result<()> {
        let deadline = self.clock.mono() + SERVED_WAIT_MS;
        loop {
            self.require_not_replaced()?;
            let policy = self.current_policy();
            let (serving, silent): (BTreeSet<_>, _) =
                policy.custodians().into_iter().partition(|id| self.custodians.answers(id));
            if !decide(&policy, &silent) {
                return Ok(());
            }
            if self.clock.mono() >= deadline {
                let lacking = no_quorum(&policy, serving, silent);
                let detail = format!("cannot rule out that a restore has taken over: {lacking}");
                let problem = crate::error::quorum_problem(&lacking);
                return Err(crate::error::quorum_error(detail, problem));
            }
            sleep_ms(SERVED_STEP_MS).await;
        }
    }
}
