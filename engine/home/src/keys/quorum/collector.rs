//! The collector's state machine. See the [module](super) for an overview.

use crate::quorum::result::{NoQuorum, Quorum, is_temporary};
use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::sharing;
use quorate_core::types::{CustodianId, Mono, PolicyId, Share};
use quorate_protocol::peer::{KeyRef, LatencyMs, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Keys in one collection, and in one request.
pub const KEYS_MAX: usize = quorate_protocol::peer::KEYS_PER_REQUEST_MAX;

/// One key to collect.
#[derive(Clone, Debug)]
pub struct WantedKey {
    pub key: KeyRef,
    pub policy: Arc<Policy>,
    /// Commitments to the shares. A custodian without one is never asked.
    pub commitments: BTreeMap<CustodianId, [u8; 32]>,
}

/// A custodian's recent behaviour. It affects the order of requests, but excludes nobody.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hint {
    /// It answered recently.
    #[default]
    Good,
    Unknown,
    /// It recently failed, sent a false share or reported a freeze, so it is asked last.
    Bad,
}

#[derive(Clone, Copy, Debug)]
pub struct CollectorConfig {
    /// Minimum delay before a slow custodian's request is hedged.
    pub hedge_ms_min: u64,
    /// The hedge delay as a multiple of the custodian's latency.
    pub hedge_factor: u64,
    /// The hedge delay if the latency is unknown.
    pub hedge_unknown_ms: u64,
    /// After this, a silent custodian counts as unreachable.
    pub timeout_ms: u64,
}

impl Default for CollectorConfig {
    fn default() -> Self {
        Self { hedge_ms_min: 40, hedge_factor: 2, hedge_unknown_ms: 400, timeout_ms: 3_000 }
    }
}

/// Names one request to one custodian.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AskId(pub u32);

/// One request to send to a custodian.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// Pass this back with the answer.
    pub id: AskId,
    pub custodian: CustodianId,
    pub keys: Vec<KeyRef>,
    pub deadline: Mono,
}

/// One key's part of a custodian's answer.
#[derive(Debug)]
pub enum Answer {
    /// An unsealed share that has not been checked against its commitment.
    Share(Share),
    Refused(Refusal),
    /// The share does not open under the lease key. Counts as a false share.
    Garbled,
}

#[derive(Debug)]
enum ShareState {
    Asked { late: bool },
    Good(Share),
    Refused(Refusal),
    Lied,
    Silent,
}

#[derive(Debug)]
enum Verdict {
    Open,
    Won,
    Lost,
}

struct KeyCollection {
    wanted: WantedKey,
    states: BTreeMap<CustodianId, ShareState>,
    verdict: Verdict,
}

struct PendingRequest {
    custodian: CustodianId,
    keys: Vec<usize>,
    hedge_at: Option<Mono>,
    deadline: Mono,
}

/// Collects the shares of up to [`KEYS_MAX`] keys.
pub struct Collector {
    config: CollectorConfig,
    keys: Vec<KeyCollection>,
    known: BTreeMap<CustodianId, (Hint, Option<LatencyMs>)>,
    flights: BTreeMap<AskId, PendingRequest>,
    asks: Vec<Ask>,
    next_ask: u32,
}

/// Cache key for choosing custodians: the policy, those counted on, and those excluded.
type Situation = (PolicyId, BTreeSet<CustodianId>, BTreeSet<CustodianId>);

impl Collector {
    /// Starts collecting. Ignores keys beyond [`KEYS_MAX`].
    pub fn new(
        now: Mono,
        config: CollectorConfig,
        wanted: Vec<WantedKey>,
        known: BTreeMap<CustodianId, (Hint, Option<LatencyMs>)>,
    ) -> Self {
        let keys = wanted.into_iter().take(KEYS_MAX);
        let keys = keys.map(|wanted| KeyCollection {
            wanted,
            states: BTreeMap::new(),
            verdict: Verdict::Open,
        });
        let mut collector = Self {
            config,
            keys: keys.collect(),
            known,
            flights: BTreeMap::new(),
            asks: Vec::new(),
            next_ask: 0,
        };
        collector.plan(now);
        collector
    }

    pub fn take_asks(&mut self) -> Vec<Ask> {
        std::mem::take(&mut self.asks)
    }

    pub fn is_over(&self) -> bool {
        self.keys.iter().all(|k| !matches!(k.verdict, Verdict::Open))
    }

    /// Whether key number `index` (in the order given) is decided.
    pub fn is_decided(&self, index: usize) -> bool {
        self.keys.get(index).is_none_or(|k| !matches!(k.verdict, Verdict::Open))
    }

    /// Returns the deadline for the next [`Collector::on_timeout`].
    pub fn next_timeout(&self) -> Option<Mono> {
        if self.is_over() {
            return None;
        }
        let flights = self.flights.values();
        flights.map(|f| f.hedge_at.unwrap_or(f.deadline)).min()
    }

    /// Handles a reply with one [`Answer`] for each requested key, in order.
    ///
    /// Missing answers count as silence. An unknown or repeated `id` is ignored.
    pub fn on_answer(&mut self, now: Mono, id: AskId, answers: Vec<Answer>) {
        let Some(flight) = self.flights.remove(&id) else {
            return;
        };
        let mut answers = answers.into_iter();
        for index in flight.keys {
            let answer = answers.next();
            let key = &mut self.keys[index];
            let state = match answer {
                None => ShareState::Silent,
                Some(Answer::Refused(why)) => ShareState::Refused(why),
                Some(Answer::Garbled) => ShareState::Lied,
                Some(Answer::Share(share)) => key.check(&flight.custodian, share),
            };
            key.states.insert(flight.custodian.clone(), state);
        }
        self.plan(now);
    }

    /// Handles a request that failed or could not be sent.
    pub fn on_unreachable(&mut self, now: Mono, id: AskId) {
        self.silence(id);
        self.plan(now);
    }

    pub fn on_timeout(&mut self, now: Mono) {
        let due: Vec<AskId> =
            self.flights.iter().filter(|(_, f)| f.deadline <= now).map(|(id, _)| *id).collect();
        for id in due {
            self.silence(id);
        }
        for flight in self.flights.values_mut() {
            if flight.hedge_at.is_some_and(|at| at <= now) {
                flight.hedge_at = None;
                for index in &flight.keys {
                    let late = ShareState::Asked { late: true };
                    self.keys[*index].states.insert(flight.custodian.clone(), late);
                }
            }
        }
        self.plan(now);
    }

    /// Takes the result for key number `index`. `None` if it is undecided or already taken.
    pub fn take(&mut self, index: usize) -> Option<Result<Quorum, NoQuorum>> {
        let key = self.keys.get_mut(index)?;
        match key.verdict {
            Verdict::Open => return None,
            Verdict::Lost => return Some(Err(key.no_quorum())),
            Verdict::Won => {}
        }
        let mut quorum = Quorum { shares: Vec::new(), lied: BTreeSet::new() };
        for (custodian, state) in std::mem::take(&mut key.states) {
            match state {
                ShareState::Good(share) => quorum.shares.push((custodian, share)),
                ShareState::Lied => drop(quorum.lied.insert(custodian)),
                _ => {}
            }
        }
        (!quorum.shares.is_empty()).then_some(Ok(quorum))
    }

    /// Returns the custodians that sent a false share for any key.
    pub fn liars(&self) -> BTreeSet<CustodianId> {
        let states = self.keys.iter().flat_map(|k| &k.states);
        let liars = states.filter(|(_, s)| matches!(s, ShareState::Lied));
        liars.map(|(id, _)| id.clone()).collect()
    }

    fn silence(&mut self, id: AskId) {
        let Some(flight) = self.flights.remove(&id) else {
            return;
        };
        for index in flight.keys {
            self.keys[index].states.insert(flight.custodian.clone(), ShareState::Silent);
        }
        // Ask this custodian last for the other keys.
        let known = self.known.entry(flight.custodian).or_default();
        known.0 = Hint::Bad;
    }

    /// Decides the keys that can be decided, and queues requests for the others.
    fn plan(&mut self, now: Mono) {
        let mut asks: BTreeMap<CustodianId, Vec<usize>> = BTreeMap::new();
        let mut memo: BTreeMap<Situation, Option<BTreeSet<CustodianId>>> = BTreeMap::new();
        for index in 0..self.keys.len() {
            let known = &self.known;
            let key = &mut self.keys[index];
            if !matches!(key.verdict, Verdict::Open) {
                continue;
            }
            if key.wanted.policy.satisfied_by(&key.in_state(|s| matches!(s, ShareState::Good(_)))) {
                key.verdict = Verdict::Won;
                continue;
            }
            let excluded = key.excluded();
            let expected =
                key.in_state(|s| matches!(s, ShareState::Good(_) | ShareState::Asked { .. }));
            let prompt = key
                .in_state(|s| matches!(s, ShareState::Good(_) | ShareState::Asked { late: false }));
            if !key.satisfiable(&excluded) {
                key.verdict = Verdict::Lost;
                continue;
            }
            if key.wanted.policy.satisfied_by(&prompt) {
                continue;
            }
            // Prefer a set without late custodians. If there is none, keep waiting for them.
            let mut choose = |have: &BTreeSet<CustodianId>, without: &BTreeSet<CustodianId>| {
                let policy = &key.wanted.policy;
                memo.entry((policy.id(), have.clone(), without.clone()))
                    .or_insert_with(|| cheapest(known, policy.what_would_suffice(have, without)))
                    .clone()
            };
            let late: BTreeSet<_> = expected.difference(&prompt).cloned().collect();
            let not_late = excluded.union(&late).cloned().collect();
            let chosen = choose(&prompt, &not_late)
                .or_else(|| choose(&expected, &excluded))
                .unwrap_or_default();
            for custodian in chosen {
                if !key.states.contains_key(&custodian) {
                    let asked = ShareState::Asked { late: false };
                    key.states.insert(custodian.clone(), asked);
                    asks.entry(custodian).or_default().push(index);
                }
            }
        }
        for (custodian, keys) in asks {
            self.ask(now, custodian, keys);
        }
    }

    fn ask(&mut self, now: Mono, custodian: CustodianId, keys: Vec<usize>) {
        let id = AskId(self.next_ask);
        self.next_ask += 1;
        let latency = self.known.get(&custodian).and_then(|(_, latency)| *latency);
        let hedge = latency.map_or(self.config.hedge_unknown_ms, |ms| {
            ms.saturating_mul(self.config.hedge_factor).max(self.config.hedge_ms_min)
        });
        let deadline = now + self.config.timeout_ms;
        self.asks.push(Ask {
            id,
            custodian: custodian.clone(),
            keys: keys.iter().map(|i| self.keys[*i].wanted.key).collect(),
            deadline,
        });
        let hedge_at = Some(now.saturating_add(hedge)).filter(|at| *at < deadline);
        self.flights.insert(id, PendingRequest { custodian, keys, hedge_at, deadline });
    }
}

impl KeyCollection {
    fn check(&self, custodian: &CustodianId, share: Share) -> ShareState {
        let key_id = &self.wanted.key.key_id;
        let valid = self.wanted.commitments.get(custodian).is_some_and(|c| {
            planted(Fault::ShareUnchecked)
                || sharing::commitment_holds(key_id, custodian, &share, c)
        });
        if valid { ShareState::Good(share) } else { ShareState::Lied }
    }

    fn in_state(&self, which: impl Fn(&ShareState) -> bool) -> BTreeSet<CustodianId> {
        let states = self.states.iter().filter(|(_, s)| which(s));
        states.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the custodians that failed to give a share, or have no commitment.
    fn excluded(&self) -> BTreeSet<CustodianId> {
        let mut out = self.in_state(|s| {
            matches!(s, ShareState::Refused(_) | ShareState::Lied | ShareState::Silent)
        });
        for leaf in self.wanted.policy.structure().leaves() {
            if !self.wanted.commitments.contains_key(leaf) {
                out.insert(leaf.clone());
            }
        }
        out
    }

    fn satisfiable(&self, excluded: &BTreeSet<CustodianId>) -> bool {
        self.wanted.policy.satisfied_by(&(&self.wanted.policy.custodians() - excluded))
    }

    fn no_quorum(&self) -> NoQuorum {
        let answered = self.in_state(|s| matches!(s, ShareState::Good(_)));
        let lied = self.in_state(|s| matches!(s, ShareState::Lied));
        let refused: Vec<(CustodianId, Refusal)> = self
            .states
            .iter()
            .filter_map(|(id, s)| match s {
                ShareState::Refused(why) => Some((id.clone(), *why)),
                _ => None,
            })
            .collect();
        let mut never = lied.clone();
        let for_good = refused.iter().filter(|(_, why)| !is_temporary(*why));
        never.extend(for_good.map(|(id, _)| id.clone()));
        NoQuorum {
            would_suffice: self.wanted.policy.what_would_suffice(&answered, &never),
            answered,
            refused,
            lied,
            unreachable: self.in_state(|s| matches!(s, ShareState::Silent)),
            pending: self.in_state(|s| matches!(s, ShareState::Asked { .. })),
        }
    }
}

/// Picks the set that should answer first: by hints, then latency, then size, then name.
fn cheapest(
    known: &BTreeMap<CustodianId, (Hint, Option<LatencyMs>)>,
    sets: Vec<BTreeSet<CustodianId>>,
) -> Option<BTreeSet<CustodianId>> {
    let look = |id: &CustodianId| known.get(id).copied().unwrap_or((Hint::Unknown, None));
    let cost = |set: &BTreeSet<CustodianId>| {
        let bad = set.iter().filter(|id| look(id).0 == Hint::Bad).count();
        let unknown = set.iter().filter(|id| look(id).0 == Hint::Unknown).count();
        // Unknown latency: slower than any known one.
        let latencies = || set.iter().map(|id| look(id).1.unwrap_or(LatencyMs::MAX / 1024));
        let slowest = latencies().max().unwrap_or(0);
        (bad, unknown, slowest, latencies().sum::<u64>(), set.len())
    };
    sets.into_iter().min_by(|a, b| cost(a).cmp(&cost(b)).then_with(|| a.cmp(b)))
}
