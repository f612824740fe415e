//! What a search looks for. It judges by whom custodians serve, and not by the engine's rules.

use crate::acts::{Act, DAY_MS, Goal, Key, Kind};
use crate::model::{Model, Slot, State, Step, has};
use crate::rules::Store;
use crate::scenario::Finding::{self, *};

const WAIT_MS: u64 = 14 * DAY_MS;

impl Model {
    fn any(&self, state: &State, test: impl Fn(&Store) -> bool) -> bool {
        self.those(state, test) != 0
    }

    fn holds(&self, store: &Store, test: impl Fn(Act) -> bool) -> bool {
        store.held.iter().any(|id| test(self.rules.statements[*id].act))
    }

    /// Returns the honest statements that a client can have reported as confirmed.
    fn confirmed(&self, state: &State) -> impl Iterator<Item = Slot> {
        let honest = state.slots().filter(|slot| *slot >= self.scenario.hostile.len());
        honest.filter(move |slot| {
            self.rules.confirms[usize::from(self.acknowledgers(state, *slot) | self.liar)]
        })
    }

    fn is_confirmation_false(&self, state: &State) -> bool {
        self.confirmed(state).any(|slot| {
            let excluded = match self.acts[slot] {
                Act::Remove(_, who) => vec![who],
                Act::Revoke(_, Key::Phone) | Act::Recover => vec![Key::Phone, Key::Tablet],
                _ => vec![],
            };
            let serving =
                self.those(state, |store| excluded.iter().any(|key| store.served.contains(key)));
            self.is_quorum(serving | self.liar)
        })
    }

    /// Whether a restored home, with the liar's help, reused a number that an honest custodian had.
    fn is_split(&self, state: &State) -> bool {
        let chain = &self.rules.homes[state.home].chain;
        let is_rival = |slot: Slot| {
            let id = state.statement(slot);
            let ours = chain.get(self.rules.statements[id].number as usize);
            self.acts[slot].kind() == Kind::Chat
                && ours.is_some_and(|ours| *ours != id)
                && self.acknowledgers(state, slot) != 0
        };
        state.is_restored && self.liar != 0 && state.slots().any(is_rival)
    }

    /// Checks what must hold at every moment.
    pub fn check_state(&self, state: &State, found: &mut Vec<Finding>) {
        let mut note = |finding, is_so: bool| found.extend(is_so.then_some(finding));
        let is_open = self.is_quorum(self.those(state, |store| !store.is_forked));
        let closed = if self.is_split(state) { SplitAfterRestore } else { ChatClosed };
        note(closed, self.is_home_honest() && !is_open);
        note(Confirmation, self.confirmed(state).next().is_some());
        note(ConfirmationFalse, self.is_confirmation_false(state));
        let is_tablet_added =
            state.slots().any(|slot| matches!(self.acts[slot], Act::AddDevice(..)));
        for store in (0..self.honest).map(|at| self.store(state, at)) {
            let (account, serves) = (&store.account, |key| store.served.contains(&key));
            note(Intruder, self.acts.contains(&Act::Begin(Key::Tablet)) && serves(Key::Tablet));
            let is_forged =
                self.holds(store, |act| act.member() == Some(Key::Tablet)) && !is_tablet_added;
            note(Forgery, is_forged);
            let held = || store.held.iter().map(|id| &self.rules.statements[*id]);
            for statement in held() {
                if let Act::Reach(goal) = statement.act {
                    // A custodian can take a vouched statement without its announcement.
                    let mut all = held().chain(
                        state.slots().map(|slot| &self.rules.statements[state.statement(slot)]),
                    );
                    let waited = all.any(|s| {
                        s.act == Act::Announce(goal) && s.at_ms + WAIT_MS <= self.now_ms(state)
                    });
                    note(if waited { GoalReached } else { WaitSkipped }, true);
                }
            }
            // `check_step` finds a closing that comes after the recovery's confirmation.
            if self.holds(store, |act| act == Act::Recover) && account.closed_ms.is_none() {
                let is_owned = serves(Key::Recovered)
                    && account.devices.len() == 1
                    && account.code == Some(Key::NextCode.public())
                    && account.authorities.contains(&Key::Post.authority());
                note(RecoveryDefeated, !is_owned);
            }
        }
    }

    pub fn check_step(&self, state: &State, step: Step, next: &State, found: &mut Vec<Finding>) {
        let (Step::Deliver { to, .. } | Step::Exchange { to }) = step else {
            return found.extend(matches!(step, Step::Adopt).then_some(Adoption));
        };
        let (before, after) = (self.store(state, to), self.store(next, to));
        found.extend(before.held.iter().any(|id| !after.held.contains(id)).then_some(Replacement));
        let (old, new) = (&before.account, &after.account);
        let is_same = old.devices.keys().eq(new.devices.keys())
            && (old.code, &old.authorities) == (new.code, &new.authorities);
        let is_first = |slot| {
            slot < self.scenario.hostile.len()
                && self.holders(state, slot) == 0
                && self.holders(next, slot) != 0
        };
        if !is_same && state.slots().any(is_first) {
            for slot in
                self.confirmed(state).filter(|slot| has(self.acknowledgers(state, *slot), to))
            {
                match self.acts[slot] {
                    Act::Recover => found.push(LateAfterRecovery),
                    Act::Revoke(..) => found.push(LateAfterRevocation),
                    _ => {}
                }
            }
        }
    }

    /// Checks a state in which honest parties have nothing left to tell each other.
    pub fn check_settled(&mut self, state: &State, found: &mut Vec<Finding>) {
        found.extend(self.is_confirmation_false(state).then_some(ConfirmationFalseForGood));
        match self.scenario.probes.first().map(|act| act.kind()) {
            Some(Kind::Chat) => found.extend(self.check_removal(state)),
            Some(_) => self.check_recovery(state, found),
            None => {}
        }
    }

    fn after_probes(&mut self, state: &State) -> Option<State> {
        let mut slots = self.acts.len() - self.scenario.probes.len()..self.acts.len();
        slots.try_fold(*state, |state, slot| self.probe(&state, slot))
    }

    fn check_removal(&mut self, state: &State) -> Option<Finding> {
        let is_done = self.after_probes(state).is_some_and(|end| {
            let tip = self.rules.homes[end.home].chain.last();
            !self.any(&end, |s| {
                s.is_forked || Some(&s.chat_tip) != tip || s.served.contains(&Key::Carol)
            })
        });
        (!is_done).then(|| if self.is_split(state) { SplitAfterRestore } else { RemovalBlocked })
    }

    fn check_recovery(&mut self, state: &State, found: &mut Vec<Finding>) {
        let first = self.store(state, 0);
        let is_partial = |slot: Slot| {
            let count = self.holders(state, slot).count_ones() as usize;
            self.acts[slot].kind() == Kind::Account && (1..self.honest).contains(&count)
        };
        if self.any(state, |s| s.account_tip != first.account_tip) {
            found.push(AccountDiverged);
        } else if state.slots().any(is_partial) {
            found.push(BranchesDiffer);
        } else if self.any(state, |store| store.served != first.served) {
            found.push(RestrictionsDiffer);
        }
        let has_happened =
            |acts: &[Act]| self.any(state, |s| self.holds(s, |act| acts.contains(&act)));
        let end = if has_happened(&[Act::Reach(Goal::Close)]) {
            return;
        } else if has_happened(&[Act::Recover, Act::Finish(Key::Recovered)]) {
            Some(*state)
        } else if has_happened(&[Goal::SetCode, Goal::DropPost].map(Act::Reach)) {
            return;
        } else {
            self.after_probes(state)
        };
        match end.filter(|end| !self.any(end, |store| !store.served.contains(&Key::Recovered))) {
            Some(end) => self.check_state(&end, found),
            None => found.push(RecoveryBlocked),
        }
    }
}
