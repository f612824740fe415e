//! Explores every order in which three custodians can receive a few statements.
//!
//! A client can submit any statement to any custodian, or never submit it. A custodian can pass on
//! any statement that it accepted, and two custodians are a blocking set. The properties are those
//! of `docs/threat-model.md`.

use super::code::{CODE, FORGED, NEXT, set};
use super::*;
use AccountChange::{RecoverBegin, Veto};

const LAPTOP: u8 = 1;
const PHONE: u8 = 2;
/// Two devices that statements add.
const TABLET: u8 = 3;
const DESKTOP: u8 = 4;
/// The device of a recovery.
const RECOVERED: u8 = 7;
const BANK: u8 = 100;
const POST: u8 = 101;

/// The rules under test, so that a test can show that wrong rules fail.
type Rules = fn(&AccountHistory, &Envelope, &IdentityContext<'_>) -> Option<AccountHistory>;

/// Skips the verification of signatures, which would take most of the time.
const REAL_RULES: Rules = |history, envelope, ctx| {
    advance_with(history, envelope, ctx, || Ok(envelope.claimed_signers())).ok()
};

const SOURCES: [Source; 3] = [Source::Client, Source::Peer, Source::Vouched];

#[derive(Debug, PartialEq, Eq)]
enum Violation {
    /// A statement ended the revocation of a device.
    RevocationUndone,
    /// A revoked device changed the devices or the recovery, without a blocking set.
    RevokedDeviceActed,
    /// A device has access, although a revocation of its sponsor did not know it.
    AddedDeviceEscaped,
    /// A device has access, although its recovery was vetoed.
    VetoIgnored,
    /// A recovery with the code gave no access, left a named device live, or set no code.
    RecoveryDefeated,
    /// The same statements led to different states.
    OrderMatters,
    /// After the exchange, a device that an authority revoked still has access somewhere.
    RevocationLost,
    /// After the exchange, custodians give access to different devices, and none shows a dispute.
    UndetectedDisagreement,
}

struct Candidate {
    statement: AccountStatement,
    envelope: Envelope,
    hash: StatementHash,
    signers: Vec<u8>,
}

/// An account with a laptop and a phone, and statements that no custodian has seen.
struct Scenario {
    world: World,
    candidates: Vec<Candidate>,
}

/// A state that one custodian can reach.
struct Local {
    history: AccountHistory,
    /// For each candidate: whether the custodian has accepted it.
    has: Vec<bool>,
    /// For each candidate and each of [`SOURCES`]: the next state, unless it is refused.
    next: Vec<[Option<usize>; 3]>,
}

/// What an exploration has seen. Tests check it, so that they cannot pass by refusing everything.
#[derive(Debug, Default)]
struct Coverage {
    agreements: usize,
    disputes: usize,
}

impl Scenario {
    fn new() -> Self {
        let mut world = World::with_code();
        let add = AccountChange::AddDevice { public: public(PHONE), expires_ms: T0 + 20 * DAY_MS };
        assert_eq!(world.act(add, &[BANK, LAPTOP, PHONE]), "ok");
        Self { world, candidates: Vec::new() }
    }

    /// Starts at the end of a recovery's waiting period.
    fn recovering() -> Self {
        let mut scenario = Self::new();
        assert_eq!(scenario.world.begin(RECOVERED, &[BANK, POST, RECOVERED]), "ok");
        scenario.world.now += RECOVERY_WAIT_MS;
        scenario
    }

    /// Adds a statement that follows the common tip.
    fn branch(self, change: AccountChange, signers: &[u8]) -> Self {
        let Tip { number, hash, .. } = self.world.state.tip;
        self.after((number, hash), change, signers)
    }

    /// Adds a statement that follows the one that was added last.
    fn then(self, change: AccountChange, signers: &[u8]) -> Self {
        let last = self.candidates.last().unwrap();
        let predecessor = (last.statement.number, last.hash);
        self.after(predecessor, change, signers)
    }

    fn after(mut self, tip: (u64, StatementHash), change: AccountChange, signers: &[u8]) -> Self {
        // Equal payloads with different signers would be one statement.
        let at_ms = self.world.now + self.candidates.len() as u64;
        let account = self.world.state.account;
        let statement =
            AccountStatement { account, number: tip.0 + 1, previous: tip.1, at_ms, change };
        let envelope = sign(&AccountPayload::Statement(statement.clone()), signers);
        let hash = StatementHash(envelope.hash());
        self.candidates.push(Candidate { statement, envelope, hash, signers: signers.to_vec() });
        self
    }

    /// Returns every state that one custodian can reach, with the initial one first.
    fn local_states(&self, rules: Rules) -> Vec<Local> {
        let mut histories = vec![self.world.state.clone()];
        let mut locals = Vec::new();
        while let Some(history) = histories.get(locals.len()).cloned() {
            let mut step = |candidate: &Candidate, source| {
                let ctx = IdentityContext { source, ..self.world.ctx() };
                let after = rules(&history, &candidate.envelope, &ctx)?;
                let same =
                    |h: &AccountHistory| **h == *after && h.sorted_links() == after.sorted_links();
                let known = histories.iter().position(same);
                Some(known.unwrap_or_else(|| {
                    histories.push(after);
                    histories.len() - 1
                }))
            };
            let next = self.candidates.iter().map(|c| SOURCES.map(|s| step(c, s))).collect();
            let has = self.candidates.iter().map(|c| history.hashes().any(|h| h == c.hash));
            locals.push(Local { has: has.collect(), history, next });
        }
        locals
    }

    /// Checks what must hold at one custodian, whatever the others have accepted.
    fn check_local(&self, local: &Local, all: &[Local]) -> Result<(), Violation> {
        let before = &local.history;
        for (candidate, next) in self.candidates.iter().zip(&local.next) {
            let by_revoked = candidate.signers.iter().any(|n| before.revoked.contains_key(&id(*n)));
            for (source, next) in SOURCES.into_iter().zip(next) {
                let Some(after) = next.map(|n| &all[n].history) else { continue };
                let stays = before.revoked.keys().all(|d| after.revoked.contains_key(d));
                require(stays, Violation::RevocationUndone)?;
                let acted = (&before.devices, &before.recovery, before.code)
                    != (&after.devices, &after.recovery, after.code);
                let allowed = !by_revoked || source == Source::Vouched;
                require(allowed || !acted, Violation::RevokedDeviceActed)?;
            }
        }
        let accepted = || self.candidates.iter().zip(&local.has).filter(|c| *c.1).map(|c| c.0);
        for candidate in accepted() {
            if let AccountChange::RecoverWithCode { public, next_code, .. } =
                &candidate.statement.change
            {
                // The scenarios revoke all earlier devices, and so those that they add.
                let is_alone = before.devices.keys().eq([&device_id(public)]);
                require(is_alone && before.code == Some(*next_code), Violation::RecoveryDefeated)?;
            }
        }
        for (first, second) in accepted().flat_map(|a| accepted().map(move |b| (a, b))) {
            let added = second.statement.change.device();
            let has_access = added.is_some_and(|device| before.devices.contains_key(&device));
            if !has_access || first.statement.previous != second.statement.previous {
                continue;
            }
            match (&first.statement.change, &second.statement.change) {
                (Veto, AccountChange::RecoverFinish { .. }) => return Err(Violation::VetoIgnored),
                (AccountChange::Revoke { device }, AccountChange::AddDevice { .. }) => {
                    let sponsored = second.signers.iter().any(|n| id(*n) == *device);
                    require(!sponsored, Violation::AddedDeviceEscaped)?;
                }
                _ => {}
            }
        }
        let same = |other: &Local| other.has != local.has || *other.history == **before;
        require(all.iter().all(same), Violation::OrderMatters)
    }

    /// Checks what must hold when no custodian accepts anything more from the others.
    fn check_exchanged(&self, three: [&Local; 3], seen: &mut Coverage) -> Result<(), Violation> {
        for (n, candidate) in self.candidates.iter().enumerate() {
            if let AccountChange::Revoke { device } = &candidate.statement.change
                && candidate.signers == [BANK]
                && three.iter().any(|local| local.has[n])
            {
                let has_access = three.iter().any(|l| l.history.devices.contains_key(device));
                require(!has_access, Violation::RevocationLost)?;
            }
        }
        let [a, b, c] = three.map(|local| &local.history);
        if [a, b, c].iter().any(|history| history.disputed().next().is_some()) {
            seen.disputes += 1;
            return Ok(());
        }
        seen.agreements += 1;
        let agree = a.devices.keys().eq(b.devices.keys()) && b.devices.keys().eq(c.devices.keys());
        require(agree, Violation::UndetectedDisagreement)
    }

    /// Visits every state of three custodians. A violation names the candidates that each has.
    fn explore(&self, rules: Rules) -> Result<Coverage, (Violation, Vec<Vec<usize>>)> {
        let locals = self.local_states(rules);
        let accepted = |l: &Local| (0..l.has.len()).filter(|n| l.has[*n]).collect::<Vec<_>>();
        for local in &locals {
            self.check_local(local, &locals).map_err(|v| (v, vec![accepted(local)]))?;
        }
        let mut coverage = Coverage::default();
        let mut visited = BTreeSet::from([[0; 3]]);
        let mut pending = vec![[0; 3]];
        while let Some(state) = pending.pop() {
            let three = state.map(|n| &locals[n]);
            let mut is_exchanged = true;
            for (at, n) in (0..3).flat_map(|at| (0..self.candidates.len()).map(move |n| (at, n))) {
                let peers = (0..3).filter(|peer| *peer != at && three[*peer].has[n]).count();
                // The position in `SOURCES` is the number of peers that the source needs.
                for (needed, next) in three[at].next[n].iter().enumerate().take(peers + 1) {
                    let Some(next) = *next else { continue };
                    is_exchanged &= needed == 0;
                    let mut successor = state;
                    successor[at] = next;
                    // All custodians follow the same rules, so their order does not matter.
                    successor.sort_unstable();
                    if visited.insert(successor) {
                        pending.push(successor);
                    }
                }
            }
            if is_exchanged {
                let checked = self.check_exchanged(three, &mut coverage);
                checked.map_err(|v| (v, three.map(accepted).to_vec()))?;
            }
        }
        Ok(coverage)
    }

    fn assert_safe(&self) {
        let seen = self.explore(REAL_RULES).unwrap();
        assert!(seen.agreements > self.candidates.len() && seen.disputes > 0, "{seen:?}");
    }
}

fn add(device: u8) -> AccountChange {
    AccountChange::AddDevice { public: public(device), expires_ms: T0 + 20 * DAY_MS }
}

fn revoke(device: u8) -> AccountChange {
    AccountChange::Revoke { device: id(device) }
}

fn stolen_phone() -> Scenario {
    Scenario::new()
        .branch(add(TABLET), &[BANK, PHONE, TABLET])
        .then(revoke(LAPTOP), &[TABLET])
        .branch(revoke(LAPTOP), &[PHONE])
        .branch(revoke(PHONE), &[LAPTOP])
        .branch(revoke(PHONE), &[BANK])
}

#[test]
fn a_stolen_phone_gains_nothing_after_its_revocation_in_any_order() {
    stolen_phone().assert_safe();
}

#[test]
fn competing_devices_end_in_agreement_or_a_dispute_in_any_order() {
    Scenario::new()
        .branch(add(TABLET), &[BANK, LAPTOP, TABLET])
        .branch(add(DESKTOP), &[BANK, PHONE, DESKTOP])
        .then(revoke(DESKTOP), &[BANK])
        .branch(
            RecoverBegin { public: public(RECOVERED), providers: [].into() },
            &[BANK, POST, RECOVERED],
        )
        .then(Veto, &[LAPTOP])
        .assert_safe();
}

#[test]
fn a_veto_stops_a_recovery_in_any_order() {
    let expires_ms = T0 + 20 * DAY_MS;
    let finish = AccountChange::RecoverFinish { public: public(RECOVERED), expires_ms };
    Scenario::recovering()
        .branch(finish, &[BANK, RECOVERED])
        .then(revoke(PHONE), &[RECOVERED])
        .branch(Veto, &[PHONE])
        .branch(Veto, &[LAPTOP])
        .branch(revoke(PHONE), &[BANK])
        .assert_safe();
}

/// A thief has the phone and an authority, and has waited for a code of its own.
fn recovery_against_a_thief(revoke_all: &[u8]) -> Scenario {
    let mut scenario = Scenario::new();
    let (code, next_code) = (Some(public(CODE)), public(FORGED));
    let announce = AccountChange::AnnounceCode { device: id(PHONE), code, next_code };
    assert_eq!(scenario.world.act(announce, &[BANK, PHONE, FORGED]), "ok");
    scenario.world.now += RECOVERY_WAIT_MS;
    let recovery = scenario.world.recovery(RECOVERED, [CODE, NEXT], revoke_all);
    scenario
        .branch(recovery, &[BANK, RECOVERED, CODE, NEXT])
        .branch(add(TABLET), &[BANK, PHONE, TABLET])
        .branch(AccountChange::SetRestricted { restricted: true }, &[BANK, PHONE])
        .branch(revoke(LAPTOP), &[PHONE])
}

#[test]
fn a_recovery_with_the_code_defeats_a_thief_in_any_order() {
    recovery_against_a_thief(&[LAPTOP, PHONE]).assert_safe();
    let careless = recovery_against_a_thief(&[LAPTOP]).explore(REAL_RULES);
    assert_eq!(careless.unwrap_err().0, Violation::RecoveryDefeated);
}

/// The threat model lists this limit. Each custodian that accepts the recovery still honours it.
#[test]
fn the_exploration_finds_a_recovery_that_races_with_the_end_of_a_thiefs_wait() {
    let scenario = recovery_against_a_thief(&[LAPTOP, PHONE]);
    let scenario = scenario.branch(set(Some(CODE), FORGED), &[BANK, PHONE]);
    assert_eq!(scenario.explore(REAL_RULES).unwrap_err().0, Violation::UndetectedDisagreement);
}

/// The threat model lists this limit: only the tips show that the custodians disagree.
#[test]
fn the_exploration_finds_a_thief_who_revokes_the_owner_and_then_itself() {
    let scenario = Scenario::new().branch(revoke(LAPTOP), &[PHONE]).then(revoke(PHONE), &[PHONE]);
    assert_eq!(scenario.explore(REAL_RULES).unwrap_err().0, Violation::UndetectedDisagreement);
}

#[test]
fn the_exploration_rejects_custodians_that_believe_one_peer_or_none() {
    let believe_one: Rules = |history, envelope, ctx| {
        let source = if ctx.source == Source::Peer { Source::Vouched } else { ctx.source };
        REAL_RULES(history, envelope, &IdentityContext { source, ..*ctx })
    };
    assert_eq!(stolen_phone().explore(believe_one).unwrap_err().0, Violation::RevokedDeviceActed);
    let believe_none: Rules = |history, envelope, ctx| {
        REAL_RULES(history, envelope, ctx).filter(|_| ctx.source == Source::Client)
    };
    let scenario = Scenario::new().branch(revoke(PHONE), &[BANK]);
    assert_eq!(scenario.explore(believe_none).unwrap_err().0, Violation::RevocationLost);
}
