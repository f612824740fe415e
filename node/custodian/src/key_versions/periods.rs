//! Offers, begins and ends the periods of the log and witness keys.
//!
//! ```text
//! offered ─ the descriptor names it ─▶ begun in the log ─▶ replaced, overdue, or ended by officers
//! ```
//!
//! A period is offered only after a majority has stored its seed. Every node needs a new issuing key
//! first, so that a thief of the old one cannot fetch that seed.

use crate::consensus::busy;
use crate::key_versions::rotation::Rotation;
use crate::options::TaskResult;
use crate::problem::OperatorProblem;
use quorate_authz::envelope::Envelope;
use quorate_authz::periods::{KeyEnd, KeyPeriod};
use quorate_core::crypto::labels::{SIGN_KEY_END, SIGN_KEY_PERIOD};
use quorate_core::crypto::vault::KeyKind;
use quorate_core::types::{NodeId, PublicKey, WallMs};
use quorate_custody::{BeginPeriod, Command, VersionState, charter, key_period, version_in_use};
use quorate_deployment::pki::trust::history::Record;

impl Rotation {
    /// Returns the number of the period with whose keys this node signs.
    pub(crate) fn period_in_use(&self) -> Option<u32> {
        let present = self.signing.periods()?.present?;
        (self.signing.keys().ok()?.log.public() == present.log_key.0).then_some(present.number)
    }

    /// Has a majority store a new seed, and signs its period with the founding key.
    ///
    /// Also returns whether officers have ended the period that it replaces.
    pub(crate) async fn offer_period(
        &self,
        until_ms: WallMs,
    ) -> Result<(Envelope, bool), OperatorProblem> {
        self.replica.require_leader()?;
        self.keys.require_usable().map_err(busy)?;
        self.replica.consensus.read_index().await?;
        let own = self.signing.trust.as_ref().ok_or_else(|| busy("no descriptor"))?.newest_own();
        let (row, charter) =
            self.replica.view(|kv| Ok((key_period(kv)?, charter(kv)?))).map_err(busy)?;
        if row.is_ending {
            return Err(busy("the present key period is just ending").into());
        }
        let is_old = |node: &NodeId| own.issuer_floor(*node) <= row.used_revision();
        let old_member = self.replica.consensus.members().into_iter().find(is_old);
        if let Some(node) = own.stale_issuers().pop().or(old_member) {
            let why = format!("node {node} needs a new issuing key (docs/operations/keys.md)");
            return Err(OperatorProblem::Refused(why));
        }
        let state = self.snapshot().map_err(busy)?;
        let (version, _) =
            self.distribute(KeyKind::Signing, own.revision, &state).await.map_err(busy)?;
        let (ring, founding) = (self.keys.ring(), self.signing.founding().map_err(busy)?);
        let keys = ring.signing.get(&version).ok_or_else(|| busy("the seed was destroyed"))?;
        let period = KeyPeriod {
            custodian: self.replica.place.custodian.clone(),
            number: own.last_period_number().max(row.number).saturating_add(1),
            log_key: PublicKey(keys.log.public()),
            witness_key: PublicKey(keys.witness.public()),
            identity_key: own.identity_key,
            until_ms,
            descriptor_revision: own.revision,
            charter_revision: charter.map_or(0, |charter| charter.number),
        };
        let signed = Envelope::sign(SIGN_KEY_PERIOD, &own.deployment, &period, &[&founding.log]);
        Ok((signed, own.newest_period().is_some_and(|last| row.has_ended(last))))
    }

    /// Loads the keys of the log's period, and signs an end that officers have decided.
    ///
    /// The leader first commits what the state must learn from the descriptor.
    pub(crate) async fn follow_period(&self) -> TaskResult {
        let Some(trust) = self.signing.trust.clone() else { return Ok(()) };
        let present = self.signing.periods().and_then(|periods| periods.present);
        if self.replica.consensus.lead().is_leader {
            self.commit_period(present.as_ref(), trust.newest_own().revision).await?;
        }
        let (row, version) =
            self.replica.view(|kv| Ok((key_period(kv)?, version_in_use(kv, KeyKind::Signing)?)))?;
        let (ring, founding) = (self.keys.ring(), self.signing.founding()?);
        *self.signing.renewed.write() = version.and_then(|v| ring.signing.get(&v).cloned());
        let Some(KeyPeriod { custodian, log_key, .. }) = present.filter(|p| row.has_ended(p))
        else {
            return Ok(());
        };
        // This also finds the seed of an offer that was published only after the decision.
        let keys = ring.signing.values().chain([&founding]).find(|k| k.log.public() == log_key.0);
        let keys = keys.ok_or("this node lacks the log key whose end it must sign")?;
        let end = KeyEnd { custodian, log_key };
        let end = Envelope::sign(SIGN_KEY_END, &self.replica.place.deployment, &end, &[&keys.log]);
        quorate_platform::spawn_blocking(move || trust.record(Record::End(end))).await??;
        Ok(())
    }

    async fn commit_period(
        &self,
        present: Option<&KeyPeriod>,
        descriptor_revision: u64,
    ) -> TaskResult {
        let row = self.replica.view(key_period)?;
        if row.is_ending {
            self.proposer.execute(Command::EndPeriod { descriptor_revision }).await?;
        }
        let Some(period) = present.filter(|p| row.may_begin(p)).cloned() else { return Ok(()) };
        let seeds = self.replica.view(|kv| quorate_custody::versions(kv, KeyKind::Signing))?;
        let voters = self.replica.view(quorate_custody::overview)?.voters;
        // `apply` checks this too, but a refusal in every round would fill the log.
        let seed = seeds.into_iter().find(|(_, seed)| {
            (seed.fingerprint, seed.state) == (period.log_key.0, VersionState::Attesting)
                && 2 * seed.attested.intersection(&voters).count() > voters.len()
        });
        if let Some((version, _)) = seed {
            quorate_net::failpoint!("custodian-period-before-propose");
            self.proposer
                .execute(Command::BeginPeriod(Box::new(BeginPeriod { version, period })))
                .await?;
            quorate_net::failpoint!("custodian-period-after-commit");
        }
        Ok(())
    }
}
