//! The states of a whole deployment, and the steps between them.
//!
//! There is no list of messages. Whatever was sent can arrive at any later time, or never.

use crate::acts::{Act, Key, Kind};
use crate::rules::{Id, Report, Rules, Set, Store};
use crate::scenario::{Liar, Scenario};
use quorate_authz::officers::testkit::T0;
use quorate_core::types::WallMs;

/// An index into [`Model::acts`].
pub type Slot = usize;
/// Slots, one in each bit.
type Slots = u16;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Custodian {
    store: u32,
    /// What it has ever held or acknowledged.
    acknowledged: Slots,
    vouched: Slots,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    custodians: [Custodian; 5],
    /// The statement of each slot, or 0.
    signed: [u16; 16],
    /// What the home has collected its vouchers for.
    numbered: Slots,
    pub home: Id,
    time: u8,
    pub is_restored: bool,
}

impl State {
    pub fn statement(&self, slot: Slot) -> Id {
        self.signed[slot].into()
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        let signed = self.signed;
        (0..signed.len()).filter(move |slot| signed[*slot] != 0)
    }
}

#[derive(Clone, Copy)]
pub enum Step {
    Sign { slot: Slot, after: Id },
    Number { slot: Slot, vouchers: Set },
    Deliver { to: usize, report: Report },
    Exchange { to: usize },
    Adopt,
    Restore,
    Wait,
}

type Steps = Vec<(Step, State)>;

pub struct Model {
    pub scenario: Scenario,
    pub rules: Rules,
    /// The hostile acts, then the honest ones, then the probes.
    pub acts: Vec<Act>,
    pub start: State,
    /// The number of honest custodians. The liar comes after them.
    pub honest: usize,
    pub liar: Set,
    bound: usize,
}

pub fn has(bits: impl Into<u16>, n: usize) -> bool {
    bits.into() >> n & 1 == 1
}

fn subsets(of: Set) -> impl Iterator<Item = Set> {
    (1..=of).filter(move |set| set & !of == 0)
}

impl Model {
    pub fn new(scenario: Scenario, custodians: usize, bound: usize) -> Self {
        let (mut rules, mut store, mut home) = (Rules::new(&scenario, custodians), 0, 0);
        for &act in [Act::AddDevice(Key::Laptop, Key::Phone)].iter().chain(scenario.before) {
            let statement = rules.sign(act, tip(&rules.stores[store], act), T0);
            store = rules.receive(store, vec![Report { statement, ..Report::default() }], T0).0;
            assert!(rules.stores[store].held.contains(&statement), "{act:?} is refused");
            home = rules.append(home, statement, false, T0).unwrap_or(home);
        }
        let honest = custodians - usize::from(scenario.liar != Liar::None);
        let liar = Set::from(honest < custodians) << honest;
        let custodians = [Custodian { store: store as u32, ..Custodian::default() }; 5];
        let acts = [scenario.hostile, scenario.honest, scenario.probes].concat();
        let start = State { custodians, home, ..State::default() };
        Self { scenario, rules, acts, start, honest, liar, bound }
    }

    pub fn now_ms(&self, state: &State) -> WallMs {
        T0 + self.scenario.times_ms[usize::from(state.time)]
    }

    pub fn is_home_honest(&self) -> bool {
        self.scenario.liar != Liar::CustodianAndHome
    }

    pub fn store(&self, state: &State, at: usize) -> &Store {
        &self.rules.stores[state.custodians[at].store as Id]
    }

    fn set(&self, includes: impl Fn(usize) -> bool) -> Set {
        (0..self.honest).filter(|at| includes(*at)).map(|at| 1 << at).sum()
    }

    pub fn those(&self, state: &State, test: impl Fn(&Store) -> bool) -> Set {
        self.set(|at| test(self.store(state, at)))
    }

    pub fn is_quorum(&self, set: Set) -> bool {
        self.rules.is_quorum[usize::from(set)]
    }

    pub fn holders(&self, state: &State, slot: Slot) -> Set {
        self.those(state, |store| store.held.contains(&state.statement(slot)))
    }

    pub fn acknowledgers(&self, state: &State, slot: Slot) -> Set {
        self.set(|at| has(state.custodians[at].acknowledged, slot))
    }

    fn vouchers(&self, state: &State, slot: Slot) -> Set {
        self.set(|at| has(state.custodians[at].vouched, slot))
    }

    /// Reports a statement with the honest custodians' vouchers that the home has given out.
    fn report(&self, state: &State, slot: Slot, holders: Set) -> Report {
        let is_out = has(state.numbered, slot) || !self.is_home_honest();
        let vouchers = if is_out { self.vouchers(state, slot) } else { 0 };
        Report { statement: state.statement(slot), holders, vouchers, acks: 0 }
    }

    /// All honest custodians follow the same rules, so their order does not matter.
    pub fn sorted(&self, mut state: State) -> State {
        state.custodians[..self.honest].sort_unstable();
        state
    }

    /// Gives the home every voucher that it could get now. It need not use them.
    fn collect_vouchers(&mut self, mut state: State) -> State {
        let now_ms = self.now_ms(&state);
        for slot in state.slots() {
            let (id, kind) = (state.statement(slot), self.acts[slot].kind());
            if has(state.numbered, slot) || kind == Kind::Restriction {
                continue;
            }
            let is_ordered = kind == Kind::Chat && self.is_home_honest();
            let asks = !is_ordered || self.rules.append(state.home, id, false, now_ms).is_some();
            for custodian in &mut state.custodians[..self.honest] {
                if !asks {
                    custodian.vouched &= !(1 << slot);
                } else if !has(custodian.vouched, slot)
                    && self.rules.vouches(custodian.store as Id, id, now_ms)
                {
                    custodian.vouched |= 1 << slot;
                }
            }
            if !is_ordered && self.scenario.liar != Liar::CustodianEndingItsKey {
                let vouchers = self.vouchers(&state, slot) | self.liar;
                state = self.number(state, slot, vouchers).unwrap_or(state);
            }
        }
        state
    }

    /// The home orders only the chat. For the account, that covers a restore and other homes.
    fn number(&mut self, mut state: State, slot: Slot, vouchers: Set) -> Option<State> {
        if !self.is_quorum(vouchers) {
            return None;
        }
        if self.acts[slot].kind() == Kind::Chat && self.is_home_honest() {
            state.home =
                self.rules.append(state.home, state.statement(slot), false, self.now_ms(&state))?;
        }
        state.numbered |= 1 << slot;
        // One lasting quorum is as good as another.
        let lasts = self.scenario.liar != Liar::CustodianEndingItsKey
            || self.is_quorum(vouchers & !self.liar);
        for (at, custodian) in state.custodians[..self.honest].iter_mut().enumerate() {
            custodian.vouched &= !(1 << slot);
            custodian.vouched |= Slots::from(lasts || has(vouchers, at)) << slot;
        }
        Some(state)
    }

    fn deliver(&mut self, mut state: State, to: usize, reports: &[Report]) -> State {
        // Renames the custodians, so that messages which differ only in names are computed once.
        let mut order = [0, 1, 2, 3, 4];
        order.swap(0, to);
        let part = |r: &Report, n| {
            2 * i64::from(has(r.holders | r.acks, n)) + i64::from(has(r.vouchers, n))
        };
        order[1..].sort_by_key(|n| reports.iter().fold(0, |sum, r| 4 * sum - part(r, *n)));
        let rename = |set: Set| (0..5).map(|n| Set::from(has(set, order[n])) << n).sum();
        let renamed = |r: &Report| Report {
            holders: rename(r.holders),
            vouchers: rename(r.vouchers),
            acks: rename(r.acks),
            ..*r
        };
        let (before, now_ms) = (state.custodians[to].store as Id, self.now_ms(&state));
        let (store, acknowledges) =
            self.rules.receive(before, reports.iter().map(renamed).collect(), now_ms);
        state.custodians[to].store = store as u32;
        for slot in state.slots() {
            let (id, first) = (state.statement(slot), reports[0]);
            // Nobody relies on acknowledgements of the attacker's restrictions.
            let is_awaited =
                slot >= self.scenario.hostile.len() && (first.statement, first.holders) == (id, 0);
            if (acknowledges && is_awaited) || self.rules.stores[store].held.contains(&id) {
                state.custodians[to].acknowledged |= 1 << slot;
            }
        }
        state
    }

    /// Returns what the custodians in `from` have of one chain, in the order of its numbers.
    fn shown(&self, state: &State, is_chat: bool, from: Set) -> Vec<Report> {
        let slots = state.slots().filter(|slot| (self.acts[*slot].kind() == Kind::Chat) == is_chat);
        let reports = slots.map(|slot| self.report(state, slot, self.holders(state, slot) & from));
        let mut reports = Vec::from_iter(reports.filter(|report| report.holders != 0));
        reports.sort_by_key(|report| self.rules.statements[report.statement].number);
        reports
    }

    fn finish(&mut self, before: &State, mut steps: Steps) -> Steps {
        steps.retain(|(_, next)| next != before);
        steps.dedup_by_key(|(_, next)| *next);
        steps.into_iter().map(|(step, next)| (step, self.collect_vouchers(next))).collect()
    }

    /// An honest home repeats the chat's statements, and those of the account that anybody has.
    fn is_relayed_again(&self, state: &State, slot: Slot) -> bool {
        match self.acts[slot].kind() {
            Kind::Chat => self.rules.homes[state.home].chain.contains(&state.statement(slot)),
            // Otherwise the custodians must manage without that help.
            Kind::Account => {
                self.scenario.liar == Liar::CustodianEndingItsKey && self.holders(state, slot) != 0
            }
            Kind::Restriction => false,
        }
    }

    /// Returns the steps that honest parties repeat until they succeed. The liar is silent.
    pub fn due_steps(&mut self, state: &State) -> Steps {
        let mut steps = Steps::new();
        for to in 0..self.honest {
            for slot in state.slots().filter(|slot| !has(state.custodians[to].acknowledged, *slot))
            {
                if self.is_relayed_again(state, slot) {
                    let report =
                        Report { acks: self.holders(state, slot), ..self.report(state, slot, 0) };
                    steps.push((Step::Deliver { to, report }, self.deliver(*state, to, &[report])));
                }
            }
            for is_chat in [false, true] {
                let shown = self.shown(state, is_chat, !(1 << to));
                if shown.iter().any(|r| !self.store(state, to).held.contains(&r.statement)) {
                    steps.push((Step::Exchange { to }, self.deliver(*state, to, &shown)));
                }
            }
        }
        steps.extend(self.adopt(state, &self.shown(state, true, Set::MAX)));
        self.finish(state, steps)
    }

    fn adopt(&mut self, state: &State, shown: &[Report]) -> Option<(Step, State)> {
        let home = self
            .is_home_honest()
            .then(|| self.rules.adopt(state.home, shown, self.now_ms(state)))??;
        Some((Step::Adopt, State { home, ..*state }))
    }

    /// Returns the steps that may also never happen.
    pub fn other_steps(&mut self, state: &State) -> Steps {
        let mut steps = Steps::new();
        for slot in 0..self.acts.len() - self.scenario.probes.len() {
            if state.signed[slot] == 0 {
                self.signings(state, slot, &mut steps);
                continue;
            }
            if !has(state.numbered, slot) {
                for vouchers in subsets(self.vouchers(state, slot) | self.liar) {
                    let next = self.number(*state, slot, vouchers);
                    steps.extend(next.map(|next| (Step::Number { slot, vouchers }, next)));
                }
            }
            self.deliveries(state, slot, &mut steps);
        }
        if self.scenario.restores && !state.is_restored {
            let mut restored = State { is_restored: true, ..*state };
            restored
                .custodians
                .iter_mut()
                .for_each(|custodian| custodian.vouched &= state.numbered);
            let earlier = self.rules.homes[state.home]
                .earlier
                .iter()
                .filter(|home| **home >= self.start.home);
            steps.extend(earlier.map(|&home| (Step::Restore, State { home, ..restored })));
        }
        if usize::from(state.time) + 1 < self.scenario.times_ms.len()
            && self.has_owner_vetoed(state)
        {
            steps.push((Step::Wait, State { time: state.time + 1, ..*state }));
        }
        self.finish(state, steps)
    }

    /// Whether the owner's veto, if one is needed, is in force or can get no further.
    fn has_owner_vetoed(&mut self, state: &State) -> bool {
        let Some(veto) = self.acts.iter().position(|act| *act == Act::Veto(Key::Laptop)) else {
            return true;
        };
        if state.signed[veto] == 0 {
            return self.those(state, |store| store.account.recovery.is_some()) == 0;
        }
        let report = self.report(state, veto, 0);
        self.is_quorum(self.acknowledgers(state, veto))
            || (self.due_steps(state).is_empty()
                && (0..self.honest).all(|to| self.deliver(*state, to, &[report]) == *state))
    }

    fn signings(&mut self, state: &State, slot: Slot, steps: &mut Steps) {
        let (act, hostile) = (self.acts[slot], self.scenario.hostile.len());
        let is_chat = act.kind() == Kind::Chat;
        let mut positions = Vec::new();
        if slot < hostile {
            if state.slots().filter(|slot| *slot < hostile).count() == self.bound {
                return;
            }
            let chain = if is_chat { Kind::Chat } else { Kind::Account };
            let known = state.slots().filter(|slot| self.acts[*slot].kind() == chain);
            positions.push(tip(self.store(&self.start, 0), act));
            positions.extend(known.map(|slot| state.statement(slot)));
        } else if is_chat && self.is_home_honest() {
            positions.extend(self.rules.homes[state.home].chain.last());
        } else {
            let stores = (0..self.honest).map(|at| self.store(state, at));
            let stores = stores
                .filter(|store| !matches!(act, Act::Veto(_)) || store.account.recovery.is_some());
            positions.extend(stores.map(|store| tip(store, act)));
        }
        for after in positions {
            let (mut next, id) = (*state, self.rules.sign(act, after, self.now_ms(state)));
            next.signed[slot] = id.try_into().unwrap();
            steps.push((Step::Sign { slot, after }, next));
        }
    }

    fn deliveries(&mut self, state: &State, slot: Slot, steps: &mut Steps) {
        let (plain, kind, liar) = (self.report(state, slot, 0), self.acts[slot].kind(), self.liar);
        let acknowledgers = self.acknowledgers(state, slot);
        // Each pair has the vouchers and the acknowledgements that a home attaches.
        let mut attached = match kind {
            Kind::Restriction if self.is_home_honest() => vec![(0, 0)],
            _ if !self.is_home_honest() => {
                vec![(0, 0), (0, liar), (plain.vouchers, acknowledgers | liar)]
            }
            Kind::Chat if !self.rules.homes[state.home].chain.contains(&plain.statement) => vec![],
            _ if has(state.numbered, slot) => {
                [0, liar, acknowledgers | liar].map(|acks| (plain.vouchers, acks)).into()
            }
            _ => vec![],
        };
        attached.dedup();
        let from_home =
            attached.into_iter().map(|(vouchers, acks)| Report { vouchers, acks, ..plain });
        let senders = if kind == Kind::Chat { acknowledgers } else { self.holders(state, slot) };
        let stored = if kind == Kind::Restriction { acknowledgers | liar } else { liar };
        let from_peers = subsets(senders | liar).flat_map(|holders| {
            [liar, stored]
                .map(|acks| Report { holders, acks, ..plain })
                .into_iter()
                .skip(usize::from(stored == liar))
        });
        let lacking = !self.holders(state, slot);
        for report in from_home.chain(from_peers) {
            if kind == Kind::Chat && report.holders != 0 {
                steps.extend(self.adopt(state, &[report]));
            }
            // Whoever has a statement of the chat also shows its predecessor.
            let previous = self
                .rules
                .previous(report.statement)
                .filter(|_| kind == Kind::Chat && report.holders != 0);
            let previous = state.slots().find(|slot| Some(state.statement(*slot)) == previous);
            let previous = previous.map(|slot| self.report(state, slot, report.holders));
            let message = Vec::from_iter(previous.into_iter().chain([report]));
            for to in (0..self.honest).filter(|to| has(lacking & !report.holders, *to)) {
                if !state.custodians[..to].contains(&state.custodians[to]) {
                    steps.push((Step::Deliver { to, report }, self.deliver(*state, to, &message)));
                }
            }
        }
    }

    /// Carries out a probe without the liar's help, until honest parties have nothing left to do.
    pub fn probe(&mut self, state: &State, slot: Slot) -> Option<State> {
        let mut steps = Steps::new();
        self.signings(state, slot, &mut steps);
        let mut state = steps.into_iter().find_map(|(_, mut next)| {
            let (id, now_ms, stores) = (next.statement(slot), self.now_ms(&next), next.custodians);
            let vouchers = (0..self.honest)
                .filter(|at| self.rules.vouches(stores[*at].store as Id, id, now_ms));
            let vouchers = vouchers.map(|at| 1 << at).sum();
            next = self.number(next, slot, vouchers)?;
            let report = self.report(&next, slot, 0);
            Some((0..self.honest).fold(next, |next, to| self.deliver(next, to, &[report])))
        })?;
        while let Some((_, next)) = self.due_steps(&state).pop() {
            state = next;
        }
        Some(state)
    }
}

fn tip(store: &Store, act: Act) -> Id {
    if act.kind() == Kind::Chat { store.chat_tip } else { store.account_tip }
}
