//! Background maintenance of a custodian node.
//!
//! Every node fetches missing key versions, attests the ones it has, destroys obsolete ones and
//! verifies some of its shares. The leader also rotates keys, rewraps and expires shares, and
//! prunes the log.
//!
//! A new leader serves homes only once it has all live key versions. If it cannot get them from the
//! other nodes, it transfers leadership.

use crate::consensus::internal::{Report, to_node};
use crate::consensus::{Lead, PEER_WAIT_MAX};
use crate::custodian::{Custodian, TaskResult, ms};
use crate::key_versions::ring::{Ring, fingerprint_of};
use crate::key_versions::vault::{self, Vault, VaultProblem};
use quorate_core::types::NodeId;
use quorate_custody::{
    AttestKey, Command, DropVersion, Effect, ExpireShares, KeyKind, Overview, SEALING_LIFE_MS_MAX,
    UseVersion, VersionRow, VersionState, Voters,
};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_protocol::peer::SealingKeyStatement;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The pause between the rounds of a new leader that does not serve yet.
const FRESH_EVERY: Duration = Duration::from_millis(50);
/// A leader that still lacks keys after this time transfers leadership.
const LACKING_MAX: Duration = Duration::from_secs(5);
/// Limit for expiry commands in one round.
const SWEEPS_MAX: usize = 64;
/// How long an expired sealing key is kept for requests in flight.
const SEALING_GRACE_MS: u64 = 60_000;

const KINDS: [KeyKind; 2] = [KeyKind::Wrapping, KeyKind::Sealing];

/// The replicated state that a maintenance round works from.
struct Snapshot {
    versions: BTreeMap<(KeyKind, u32), VersionRow>,
    overview: Overview,
    shares_expired: bool,
}

impl Snapshot {
    fn rows(&self, kind: KeyKind) -> impl DoubleEndedIterator<Item = (u32, &VersionRow)> {
        self.versions.range((kind, 0)..=(kind, u32::MAX)).map(|(key, row)| (key.1, row))
    }

    fn in_use(&self, kind: KeyKind) -> Option<u32> {
        match kind {
            KeyKind::Wrapping => self.overview.wrapping,
            KeyKind::Sealing => self.overview.sealing,
        }
    }
}

fn expired(row: &VersionRow, now_ms: u64, grace_ms: u64) -> bool {
    let statement = row.statement.as_ref();
    statement.is_some_and(|s| s.expires_ms.saturating_add(grace_ms) <= now_ms)
}

struct Maintenance {
    custodian: Custodian,
    /// Since when the rounds have failed.
    lacking: Option<Instant>,
}

pub(crate) fn start(custodian: &Custodian, workers: &Workers) {
    let leadership = custodian.0.consensus.signals().leadership.wakeup(0);
    let maintenance = Maintenance { custodian: custodian.clone(), lacking: None };
    workers.add("maintain-keys").woken_by([leadership]).spawn(maintenance);
}

impl Worker for Maintenance {
    async fn work(&mut self, step: &Step) -> WorkResult {
        let (custodian, began) = (&self.custodian, Instant::now());
        let lead = custodian.0.consensus.lead();
        if lead.is_leader {
            custodian.0.gate.leads(lead.term);
        }
        let is_fresh =
            || lead.is_leader && custodian.0.ready_term.load(Ordering::Acquire) != lead.term;
        let fresh = is_fresh();
        match custodian.maintain(lead, fresh).await {
            Ok(()) => self.lacking = None,
            // No backoff: the other duties of a round must keep their pace.
            Err(why) => {
                step.failed(why);
                let since = *self.lacking.get_or_insert_with(Instant::now);
                if fresh && custodian.unlocked() && since.elapsed() > LACKING_MAX {
                    self.lacking = None;
                    custodian.0.consensus.hand_over().await;
                }
            }
        }
        let rest = custodian.0.options.tick.saturating_sub(began.elapsed());
        Ok(Next::Within(if is_fresh() && custodian.unlocked() { FRESH_EVERY } else { rest }))
    }
}

impl Custodian {
    /// Runs one round. `fresh`: this node leads, but has not confirmed its keys in this term.
    async fn maintain(&self, lead: Lead, fresh: bool) -> TaskResult {
        if fresh {
            // Apply the entries of earlier leaders before deciding anything.
            self.0.consensus.read_index().await?;
            self.compare_clocks().await;
        }
        let state = self.snapshot()?;
        self.0.metrics.state(&state.overview, self.unlocked());
        let budgets = self.view(|kv| quorate_custody::erasure_budgets(kv, self.now()))?;
        budgets.iter().for_each(|budget| self.0.metrics.erasure_budget(budget));
        self.record_events().await;
        // Unresponsive peers must not delay the round.
        let watch = self.clone();
        tokio::spawn(async move { watch.challenge_peers().await });
        if !self.unlocked() {
            if self.request_handover().await {
                return Ok(());
            }
            if lead.is_leader {
                self.transfer_to_unlocked().await;
            }
            return Err("this node is locked; it replicates, but serves no requests".into());
        }
        self.destroy_obsolete(&state).await?;
        let lacking = self.fetch_missing(&state, lead).await;
        self.attest_held(&state).await;
        // Stop here if keys are missing, or their shares would be reported as damaged.
        lacking?;
        let scrubbed = self.scrub().await.map_err(|e| format!("cannot verify the shares: {e}"));
        if !lead.is_leader {
            return Ok(scrubbed?);
        }
        if fresh {
            self.0.ready_term.store(lead.term, Ordering::Release);
        }
        self.maintain_as_leader().await?;
        Ok(scrubbed?)
    }

    fn snapshot(&self) -> TaskResult<Snapshot> {
        Ok(self.view(|kv| {
            let mut versions = BTreeMap::new();
            for kind in KINDS {
                let rows = quorate_custody::versions(kv, kind)?;
                versions.extend(rows.into_iter().map(|(version, row)| ((kind, version), row)));
            }
            let shares_expired = quorate_custody::due(kv, self.now())?;
            Ok(Snapshot { versions, overview: quorate_custody::overview(kv)?, shares_expired })
        })?)
    }

    /// Changes the vault on a blocking thread, because it syncs files, and reloads the ring.
    pub(crate) async fn with_vault<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Vault) -> Result<T, VaultProblem> + Send + 'static,
    ) -> TaskResult<T> {
        let inner = self.0.clone();
        let work = move || {
            let mut vault = inner.vault.lock();
            let result = change(&mut vault)?;
            *inner.ring.write() = Arc::new(Ring::of(&vault));
            inner.open.store(vault.is_open(), Ordering::Release);
            Ok(result)
        };
        quorate_net::platform::spawn_blocking(work).await?
    }

    /// Destroys keys that were dropped, have expired, or lost their version number to another
    /// key.
    async fn destroy_obsolete(&self, state: &Snapshot) -> TaskResult {
        // An unchecked clock must not expire a key.
        let (ring, now) = (self.ring(), self.0.clock.checked().unwrap_or(0));
        for (&(kind, version), row) in &state.versions {
            let obsolete =
                row.state == VersionState::Dropped || expired(row, now, SEALING_GRACE_MS);
            if ring.fingerprint(kind, version).is_some_and(|f| obsolete || f != row.fingerprint) {
                quorate_net::failpoint!("custodian-key-before-destroy");
                self.with_vault(move |vault| vault.destroy(kind, version)).await?;
                if kind == KeyKind::Sealing {
                    self.0.cache.forget_sealing(version);
                }
                tracing::info!(version, "{} key destroyed", kind.as_str());
            }
        }
        Ok(())
    }

    async fn fetch_missing(&self, state: &Snapshot, lead: Lead) -> TaskResult {
        let (ring, now) = (self.ring(), self.now());
        let mut lacking = Vec::new();
        // In reverse, so that wrapping keys come first.
        for (&(kind, version), row) in state.versions.iter().rev() {
            let live = row.state != VersionState::Dropped && !expired(row, now, 0);
            if !live || ring.fingerprint(kind, version).is_some() {
                continue;
            }
            // Ask the leader first, then the nodes that attested the key.
            let mut from: Vec<_> = row.attested.union(&self.other_nodes()).copied().collect();
            from.retain(|n| *n != self.0.consensus.node());
            from.sort_by_key(|n| (lead.leader != Some(*n), !row.attested.contains(n)));
            if !self.fetch(kind, version, row, &from).await && row.state == VersionState::InUse {
                lacking.push(format!("{} version {version}", kind.as_str()));
            }
        }
        if lacking.is_empty() {
            return Ok(());
        }
        let keys = lacking.join(", ");
        Err(format!("this node lacks {keys}; it does not serve until a peer sends them").into())
    }

    async fn fetch(&self, kind: KeyKind, version: u32, row: &VersionRow, from: &[NodeId]) -> bool {
        for node in from {
            let reply = self.ask_node(*node, to_node::Fetch { kind, version }, PEER_WAIT_MAX).await;
            let Ok(Some(key)) = reply else { continue };
            let key = match self.accept_key(*node, &key).await {
                Ok((_, key)) => key,
                Err(e) => {
                    quorate_net::warn_throttled!("refused a key version: {e}");
                    continue;
                }
            };
            if fingerprint_of(kind, &key) == row.fingerprint {
                match self.with_vault(move |vault| vault.keep(kind, version, key)).await {
                    Ok(()) => return true,
                    Err(e) => tracing::error!("cannot store a key version: {e}"),
                }
            }
        }
        false
    }

    /// Attests the keys in this node's vault that the log does not list for it yet.
    async fn attest_held(&self, state: &Snapshot) {
        let (ring, node) = (self.ring(), self.0.consensus.node());
        for (&(kind, version), row) in &state.versions {
            let attestation = AttestKey { kind, version, fingerprint: row.fingerprint, node };
            if row.state != VersionState::Dropped
                && !row.attested.contains(&node)
                && ring.fingerprint(kind, version) == Some(row.fingerprint)
                && let Err(e) = self.report(Report::Attested(attestation)).await
            {
                quorate_net::warn_throttled!("cannot record the attestation yet: {e}");
            }
        }
    }

    async fn maintain_as_leader(&self) -> TaskResult {
        let voters = self.0.consensus.voters();
        if !voters.is_empty() && self.snapshot()?.overview.voters != voters {
            self.execute(Command::Voters(Voters { voters })).await?;
        }
        let state = self.snapshot()?;
        // The tasks are independent: a stalled rotation must not delay the expiry of shares.
        let results = [
            self.rotate_if_due(KeyKind::Sealing, self.0.options.sealing_rotate, &state).await,
            self.rotate_if_due(KeyKind::Wrapping, self.0.options.wrapping_rotate, &state).await,
            self.register_trusted().await.map_err(Into::into),
            if state.shares_expired { self.sweep().await } else { Ok(()) },
            self.retire_after_hold().await,
            self.rewrap_some(&state.overview).await,
            self.prune_old().await,
            self.drop_unused(KeyKind::Sealing, &state).await,
            self.drop_unused(KeyKind::Wrapping, &state).await,
        ];
        let errors = results.into_iter().filter_map(Result::err);
        let errors: Vec<_> = errors.map(|e| e.to_string()).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ").into()) }
    }

    async fn rotate_if_due(&self, kind: KeyKind, period: Duration, state: &Snapshot) -> TaskResult {
        let now = self.now();
        let row = state.in_use(kind).and_then(|version| state.versions.get(&(kind, version)));
        if row.is_none_or(|r| r.since_ms.saturating_add(ms(period)) <= now || expired(r, now, 0)) {
            self.rotate(kind, state).await?;
        }
        Ok(())
    }

    /// Drops expired sealing keys, unused wrapping keys, and keys superseded before activation.
    async fn drop_unused(&self, kind: KeyKind, state: &Snapshot) -> TaskResult {
        for (version, row) in state.rows(kind) {
            let superseded = Some(version) < state.in_use(kind);
            let unused = match (row.state, kind) {
                (VersionState::Dropped, _) => false,
                (VersionState::Attesting, _) => superseded,
                (_, KeyKind::Sealing) => expired(row, self.now(), SEALING_GRACE_MS),
                (_, KeyKind::Wrapping) => superseded && self.is_unused(&state.overview, version),
            };
            if unused {
                self.execute(Command::DropVersion(DropVersion { kind, version })).await?;
                tracing::info!(version, "{} key dropped", kind.as_str());
            }
        }
        Ok(())
    }

    pub(crate) async fn next_version(&self, kind: KeyKind) -> Result<u32, String> {
        let state = self.snapshot().map_err(|e| e.to_string())?;
        self.rotate(kind, &state).await.map_err(|e| e.to_string())
    }

    /// Generates, distributes and activates the next version, or resumes an interrupted
    /// rotation.
    async fn rotate(&self, kind: KeyKind, state: &Snapshot) -> TaskResult<u32> {
        let (ring, own, current) = (self.ring(), self.0.consensus.node(), state.in_use(kind));
        let pending = state.rows(kind).rfind(|&(v, r)| {
            r.state == VersionState::Attesting
                && current < Some(v)
                && ring.fingerprint(kind, v) == Some(r.fingerprint)
        });
        // A key that this node or an earlier leader generated, but nobody attested.
        let mut held = ring.versions(kind).into_iter();
        let unattested =
            held.rfind(|&v| current < Some(v) && !state.versions.contains_key(&(kind, v)));
        let (version, attested) = match (pending, unattested) {
            (Some((version, row)), _) => (version, row.attested.clone()),
            (None, Some(version)) => (version, BTreeSet::new()),
            (None, None) => {
                let known = state.rows(kind).map(|(v, _)| v).chain(ring.versions(kind));
                let version = known.max().unwrap_or(0) + 1;
                self.with_vault(move |v| v.keep(kind, version, vault::draw()?)).await?;
                quorate_net::failpoint!("custodian-key-drawn");
                (version, BTreeSet::new())
            }
        };
        let fingerprint =
            self.ring().fingerprint(kind, version).ok_or("the version was destroyed meanwhile")?;
        let others = self.other_nodes().into_iter().filter(|n| !attested.contains(n));
        let sends = others.map(|n| self.send_key(n, kind, version, fingerprint));
        let mut have: BTreeSet<NodeId> =
            futures::future::join_all(sends).await.into_iter().flatten().collect();
        quorate_net::failpoint!("custodian-key-handed-over");
        if !attested.contains(&own) {
            have.insert(own);
        }
        let voters = &state.overview.voters;
        let held = attested.union(&have).filter(|n| voters.contains(n)).count();
        let attest = |node| Command::AttestKey(AttestKey { kind, version, fingerprint, node });
        let attests = have.into_iter().map(|node| self.execute(attest(node)));
        for done in futures::future::join_all(attests).await {
            done?;
        }
        // `apply` checks this too, but a refusal in every round would fill the log.
        if held * 2 <= voters.len() {
            let (kind, all) = (kind.as_str(), voters.len());
            let status = format!("{kind} version {version} is held by {held} of {all} voters");
            return Err(format!("{status}, a majority is needed").into());
        }
        quorate_net::failpoint!("custodian-key-attested");
        let statement =
            (kind == KeyKind::Sealing).then(|| self.sign_sealing_key(version)).transpose()?;
        self.execute(Command::UseVersion(UseVersion { kind, version, fingerprint, statement }))
            .await?;
        tracing::info!(version, "{} key in use", kind.as_str());
        Ok(version)
    }

    async fn send_key(
        &self,
        node: NodeId,
        kind: KeyKind,
        version: u32,
        fingerprint: [u8; 32],
    ) -> Option<NodeId> {
        let sealed = match self.seal_key_for(node, (kind, version), false).await {
            Ok(sealed) => sealed,
            Err(e) => {
                tracing::warn!(node, version, "{} key not sent: {e}", kind.as_str());
                return None;
            }
        };
        match self.ask_node(node, to_node::Keep(sealed), PEER_WAIT_MAX).await {
            Ok(stored) => (stored == fingerprint).then_some(node),
            Err(e) => {
                tracing::warn!(node, version, "{} key not stored: {e}", kind.as_str());
                None
            }
        }
    }

    fn sign_sealing_key(&self, version: u32) -> TaskResult<SealingKeyStatement> {
        let ring = self.ring();
        let key = ring.sealing(version).ok_or("the version is not loaded")?;
        let life = ms(self.0.options.sealing_life).min(SEALING_LIFE_MS_MAX);
        Ok(SealingKeyStatement::sign(
            &self.0.place.deployment,
            self.0.place.custodian.clone(),
            version,
            key.public(),
            self.now().saturating_add(life),
            &self.0.signing.log,
        ))
    }

    /// Destroys one batch of old shares that a legal hold has kept.
    async fn retire_after_hold(&self) -> TaskResult {
        let due = self.view(|kv| quorate_custody::due_retirement(kv, self.now()))?;
        // A rolled-back custodian may have lost a freeze or a hold.
        if let Some(command) = due.filter(|_| self.require_log_compared().is_ok()) {
            self.execute(Command::Move(Box::new(command))).await?;
        }
        Ok(())
    }

    async fn sweep(&self) -> TaskResult {
        for _ in 0..SWEEPS_MAX {
            let up_to_ms = self.now();
            let effect = self.execute(Command::ExpireShares(ExpireShares { up_to_ms })).await?;
            if !matches!(effect, Effect::Expired { more: true, .. }) {
                break;
            }
        }
        Ok(())
    }
}
