//! What operators can do and see at a custodian. The caller has checked their certificate.
//!
//! An operator alone can freeze, but cannot thaw, approve or release: those need the officers' signed
//! statements. The status shows this node's applied state, which can be old.

use crate::custodian::Custodian;
use crate::log::archive::HOUR_MS;
use crate::log::cosigning::WitnessLag;
use crate::log::waiting::Waiting;
use crate::options::RETRY_MS;
use crate::problem::{OperatorProblem, cut_off};
use quorate_authz::RELEASE_AUTHORITY;
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::types::kv::KvError;
use quorate_core::types::machine::Position;
use quorate_core::types::{KeyId, NodeId, WallMs};
use quorate_custody::{
    AuditedRow, Audits, Command, Effect, FORKS_READ_MAX, Freeze, FreezeRow, Overview, PrunedRow,
    SetArchive, StartedRow,
};
use quorate_log::Operator;
use quorate_platform::boxed;
use quorate_protocol::api::archive::{ArchiveTarget, ArchiveView, VerifiedBundles};
use quorate_protocol::api::erasures::ErasuresView;
use quorate_protocol::api::keys::{KeysReply, KeysStep, KeysView};
use quorate_protocol::api::officers::TrustedView;
use quorate_protocol::api::operator::BudgetStatus;
use quorate_protocol::api::registry::AccountFork;
use quorate_protocol::peer::FreezeScope;

/// A committed change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recorded<T = ()> {
    /// Index of the log entry.
    pub entry: u64,
    pub position: Position,
    /// `false` if the state was already as requested.
    pub changed: bool,
    pub value: T,
    /// Describes the answers of other custodians that are still missing, if any.
    pub waits: Option<String>,
}

impl<T> Recorded<T> {
    pub(crate) fn with<V>(self, value: V, waits: Option<String>) -> Recorded<V> {
        Recorded { entry: self.entry, position: self.position, changed: self.changed, value, waits }
    }
}

/// A custodian as this node sees it.
#[derive(Clone, Debug)]
pub struct CustodianStatus {
    pub overview: Overview,
    pub freezes: Vec<(FreezeScope, FreezeRow)>,
    /// Whether this node answers homes.
    pub serves: bool,
    pub wrapping_loaded: Vec<u32>,
    pub sealing_loaded: Vec<u32>,
    pub release_authority: &'static str,
    /// Describes whose cosignatures permissions wait for.
    pub cosignatures: String,
    pub waiting: Vec<Waiting>,
    pub budgets: Vec<BudgetStatus>,
    pub witnesses: Vec<WitnessLag>,
    /// The program that each node reported at its start.
    pub programs: Vec<(NodeId, StartedRow)>,
    /// The log entry that closed this custodian after a rollback.
    pub closed: Option<u64>,
    pub warnings: Vec<String>,
    /// Facts about the setup that need no action.
    pub notes: Vec<String>,
}

impl Custodian {
    pub(crate) async fn record(
        &self,
        command: Command,
    ) -> Result<Recorded<Effect>, OperatorProblem> {
        let committed = self.proposer.submit(command).await?;
        let position = committed.position();
        let applied = committed.into_value();
        match applied.effect {
            Effect::Refused { reason, .. } => Err(OperatorProblem::Refused(reason)),
            Effect::OverBudget { retry_ms } => {
                Err(OperatorProblem::Busy { reason: "the budget is exhausted".into(), retry_ms })
            }
            effect => Ok(Recorded {
                entry: applied.entry.index,
                position,
                changed: effect != Effect::Unchanged,
                value: effect,
                waits: None,
            }),
        }
    }

    /// Stops releases in `scope`. Once this returns, no share released earlier can leave any more.
    ///
    /// Works even while the leader's clock is wrong.
    #[boxed]
    pub async fn freeze(
        &self,
        operator: Operator,
        scope: FreezeScope,
        reason: String,
    ) -> Result<Recorded, OperatorProblem> {
        let recorded = self.record(Command::Freeze(Freeze { operator, reason, scope })).await?;
        self.gate.confirmed(recorded.position.term).await;
        let (cosigners, receivers) = tokio::join!(
            self.cosigning.cosigned_entry(recorded.entry),
            self.freezes.tell_receivers()
        );
        let waits =
            [cosigners, receivers.unwrap_or_else(|e| Some(e.to_string()))].into_iter().flatten();
        Ok(recorded.with((), waits.reduce(|first, second| format!("{first}; {second}"))))
    }

    /// Starts the archive of the log once every node reaches it, or begins to stop it.
    #[boxed]
    pub async fn set_archive(
        &self,
        operator: Operator,
        ArchiveTarget { url, keep_hours }: ArchiveTarget,
    ) -> Result<Recorded, OperatorProblem> {
        let url = url.map(|url| url.trim_end_matches('/').to_owned());
        if let Some(url) = &url {
            self.archive.prepare(url).await?;
        }
        let target = url.map(|url| (url, u64::from(keep_hours) * HOUR_MS));
        let command = Command::Audits(Audits::SetArchive(SetArchive { operator, target }));
        Ok(self.record(command).await?.with((), None))
    }

    /// Checks now that this node reaches the archive, and describes it.
    #[boxed]
    pub async fn check_archive(&self) -> Result<ArchiveView, OperatorProblem> {
        let busy = |reason| OperatorProblem::Busy { reason, retry_ms: RETRY_MS };
        self.archive.check().await.map_err(|e| busy(e.to_string()))?;
        self.archive.view().map_err(|e| busy(e.0))
    }

    /// Reads all files of some archived bundles, starting at `first`.
    #[boxed]
    pub async fn verify_archive(&self, first: u64) -> Result<VerifiedBundles, OperatorProblem> {
        self.archive.verify(first).await
    }

    /// Starts using the next version of a key, and returns its number.
    #[boxed]
    pub async fn rotate_key(&self, kind: KeyKind) -> Result<u32, OperatorProblem> {
        self.rotation.rotate_key(kind).await
    }

    /// Makes keys for the next period. They come into use once the descriptor names them.
    #[boxed]
    pub async fn offer_period(
        &self,
        until_ms: WallMs,
    ) -> Result<(Envelope, bool), OperatorProblem> {
        self.rotation.offer_period(until_ms).await
    }

    /// Returns this node's key slots and ceremonies, after discarding expired ceremonies.
    pub fn keys_view(&self) -> KeysView {
        self.unlocking.keys_view()
    }

    /// Runs an operator's command. A refused command changes nothing.
    #[boxed]
    pub async fn keys_step(
        &self,
        by: Operator,
        step: KeysStep,
    ) -> Result<KeysReply, OperatorProblem> {
        self.unlocking.keys_step(by, step).await
    }

    /// Lists homes, authorities and other custodians, and whether each is approved.
    pub fn trusted(&self) -> Result<Vec<TrustedView>, KvError> {
        self.trust.trusted()
    }

    pub fn status(&self) -> Result<CustodianStatus, KvError> {
        let (overview, freezes, forks, programs) = self.replica.view(|kv| {
            Ok((
                quorate_custody::overview(kv)?,
                quorate_custody::freezes(kv)?,
                quorate_custody::forks(kv)?,
                quorate_custody::programs(kv)?,
            ))
        })?;
        let ring = self.keys.ring();
        let clock = self.replica.clock_state();
        let mut warnings = Vec::new();
        let mut notes = Vec::new();
        let period = self.rotation.period_in_use();
        notes.extend(period.map(|number| format!("key period {number} is in use")));
        if clock.out() {
            warnings.push(format!(
                "clock {} ms off its peers' median: no timed command is proposed; set the clock",
                clock.off_ms
            ));
        }
        let witnesses = self.cosigning.witness_lags()?;
        let cosigning = self.cosigning.cosigning_warnings(&witnesses);
        warnings.extend(cosigning?);
        let waiting = self.cosigning.waiting()?;
        warnings.extend(self.cosigning.waiting_warnings(&waiting, &witnesses));
        warnings.extend(self.unlocking.key_warnings(&mut notes));
        warnings.extend(self.trust.trust_warnings());
        warnings.extend(self.rotation.rewrap_warnings(&overview));
        warnings.extend(self.erasures.erasure_warnings(&mut notes)?);
        warnings.extend(self.scrubber.possession_warnings());
        let archive = self.archive.view()?;
        let archived = |url| format!("{} log entries are archived in {url}", archive.archived);
        notes.extend(archive.url.as_ref().map(archived));
        warnings.extend(archive.problems);
        match overview.sealing_expires_ms {
            None => warnings.push("no sealing key in use: homes cannot store shares".into()),
            Some(at) if at <= self.replica.now() => {
                warnings.push("the sealing key has expired: homes cannot store shares".into());
            }
            Some(_) => {}
        }
        warnings.extend(self.exchange.branch_warnings()?);
        warnings.extend(self.exchange.account_warnings()?);
        warnings.extend(cut_off("forked chats", forks.len(), FORKS_READ_MAX));
        for (chat, fork) in forks {
            let number = fork.number;
            warnings
                .push(format!("chat {chat} forked at statement {number}: its members are refused"));
        }
        let accounts = self.replica.view(quorate_custody::disputed_accounts)?;
        warnings.extend(cut_off("forked accounts", accounts.len(), FORKS_READ_MAX));
        for state in accounts {
            let disputed: Vec<_> =
                state.disputed().map(|s| AccountFork::from(s).to_string()).collect();
            warnings.push(format!(
                "account {} forked; settle it with `quorate officer propose … settle-fork`. Disputed: {}",
                state.account,
                disputed.join("; ")
            ));
        }
        if overview.policies.is_empty() {
            notes.push("no policy is approved: shares are refused until officers approve one (docs/officers.md)".into());
        }
        let (storage, now_ms) = (&self.replica.storage, self.replica.now());
        let budgets = self.replica.view(|kv| quorate_custody::used_budgets(kv, storage, now_ms));
        Ok(CustodianStatus {
            budgets: budgets?,
            serves: self.readiness.serves(),
            wrapping_loaded: ring.versions(KeyKind::Wrapping),
            sealing_loaded: ring.versions(KeyKind::Sealing),
            release_authority: RELEASE_AUTHORITY,
            cosignatures: self.cosigning.cosignatures()?,
            waiting,
            witnesses,
            closed: self.cosigning.closed()?,
            overview,
            freezes,
            programs,
            warnings,
            notes,
        })
    }

    /// Returns the latest signed audit and the latest pruning.
    pub fn last_audit(&self) -> Result<(Option<AuditedRow>, Option<PrunedRow>), KvError> {
        self.replica.view(|kv| Ok((quorate_custody::audited(kv)?, quorate_custody::pruned(kv)?)))
    }

    /// Returns a page of the erasures that are pending or were cancelled.
    pub fn pending_erasures(&self, after: Option<KeyId>) -> Result<ErasuresView, KvError> {
        self.replica.view(|kv| quorate_custody::pending_erasures(kv, after, self.replica.now()))
    }
}
