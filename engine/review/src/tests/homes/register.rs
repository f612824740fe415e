//! The home's register: disclosures of metadata, restores and rollbacks.

use crate::tests::world::*;
use crate::*;
use quorate_authz::officers::DocumentHash;
use quorate_core::types::*;
use quorate_log::{Event, *};
use quorate_protocol::api::register::{DisclosedMetadata, HomeEvent, RegisterEntry};

const LATE: u64 = T0 + 12 * DAY;

/// A deployment whose home has a register.
#[derive(Clone)]
struct Home {
    w: World,
    entries: Vec<RegisterEntry>,
}

fn disclosure(number: u64) -> HomeEvent {
    let metadata = DisclosedMetadata {
        at_ms: T0 + number * DAY,
        legal_basis: "Art. 1".into(),
        document_hash: DocumentHash([1; 32]),
        categories: ["times".to_owned(), format!("kind {number}")].into(),
        accounts: number,
        records: 10,
    };
    HomeEvent::Disclosure { by: "1".into(), metadata }
}

fn checkpoint() -> HomeEvent {
    HomeEvent::Checkpoint {
        state: StatementHash::default(),
        backup_ms: None,
        takedowns: Vec::new(),
    }
}

fn at(hour: u64) -> u64 {
    LATE + hour * HOUR
}

impl Home {
    /// Begins with a checkpoint at hour 0.
    fn new() -> Self {
        let mut out = Self { w: World::honest(), entries: Vec::new() };
        out.enter(0, checkpoint());
        out
    }

    /// Adds an entry that the first `witnesses` custodians record.
    fn enter_at(&mut self, hour: u64, event: HomeEvent, witnesses: usize) {
        let number = self.entries.len() as u64 + 1;
        let previous = self.entries.last().map(RegisterEntry::hash).unwrap_or_default();
        let disclosure = event.disclosed().map(|metadata| HexBytes(metadata.hash().0));
        let entry = RegisterEntry::write(number, previous, at(hour), event).unwrap();
        for log in &mut self.w.logs[..witnesses] {
            let event =
                Event::HomeCheckpoint { number, hash: HexBytes(entry.hash().0), disclosure };
            log.put(event, at(hour), |l| l.entry.home = Some(home()));
        }
        self.entries.push(entry);
    }

    fn enter(&mut self, hour: u64, event: HomeEvent) {
        self.enter_at(hour, event, NAMES.len());
    }

    /// Logs a release of `ch` whose receipt the home does not have.
    fn release(&mut self, hour: u64) {
        self.w.logs[0].read(at(hour), 100 + hour as u8, &[1]);
    }

    fn log_takeover(&mut self, hour: u64, number: u64) {
        for log in &mut self.w.logs {
            let (cluster, signature) = (HexBytes([1; 32]), Default::default());
            let event = Event::Takeover { cluster, number, is_confirmed: true, signature };
            log.put(event, at(hour), |l| l.entry.home = Some(home()));
        }
    }

    /// Restores a backup of `backup_hour`, which has the entries up to then.
    fn restore(&mut self, hour: u64, backup_hour: u64) {
        self.entries.retain(|entry| entry.time_ms <= at(backup_hour));
        self.log_takeover(hour, 1);
        self.enter(hour, HomeEvent::Takeover { number: 1, backup_ms: Some(at(backup_hour)) });
    }

    fn audit_of(&self, period: Period) -> Audit {
        let mut files = self.w.files();
        files.0.insert(home_file(&home(), TAKEDOWNS), b"{}".into());
        examine(&AuditRequest {
            threads: 2,
            files: &files,
            parties: &self.w.parties,
            trust: &self.w.trust(),
            results: Some(&[self.w.result()]),
            registers: &registers(&self.entries),
            period,
        })
        .unwrap()
    }

    fn audit(&self) -> Audit {
        self.audit_of(Period::ALL)
    }

    fn figure(&self, name: &str, from_ms: u64, to_ms: u64) -> Option<u64> {
        let audit = self.audit_of(Period { from_ms, to_ms });
        let figures = report(&audit, &self.w.parties, &self.w.files()).figures;
        figures.into_iter().find(|f| f.name == name).unwrap().all
    }

    /// Lists the findings as `code: whom`, except notes and the one that each restore has.
    fn found(&self) -> Vec<String> {
        let found = self.audit().findings.into_iter();
        let found = found.filter(|f| f.counts() && f.code != Code::HomeRestored);
        found.map(|f| format!("{}: {}", f.code, f.whom)).collect()
    }
}

#[test]
fn disclosures_are_counted_and_none_can_be_taken_back() {
    let mut h = Home::new();
    (1..=3).for_each(|n| h.enter(n, disclosure(n)));
    let whole = h.audit();
    assert!(whole.clean(), "{:#?}", whole.findings);
    assert_eq!(whole.homes[&home()].register.clone().unwrap().witnessed_ms, Some(at(3)));
    let metadata = whole.metadata.unwrap();
    assert_eq!((metadata.disclosures, metadata.accounts, metadata.records), (3, 6, 30));
    assert_eq!((metadata.by_category["times"], metadata.by_category["kind 2"]), (3, 1));
    let part = h.audit_of(Period { from_ms: at(2), to_ms: at(3) });
    assert_eq!(part.metadata.unwrap().accounts, 2);

    h.entries.pop();
    assert_eq!(h.found(), ["home_rolled_back: ae", "register_withdrawn: ae"]);
    h.enter(4, disclosure(4));
    assert_eq!(h.found(), ["home_rolled_back: ae", "register_withdrawn: ae"]);
}

#[test]
fn entries_that_custodians_have_not_recorded_are_found() {
    let mut h = Home::new();
    h.enter_at(1, disclosure(1), 2);
    assert_eq!(h.found(), ["register_unwitnessed: ae or sg"]);
    let first = h.audit().findings.remove(0).id;
    h.enter_at(2, disclosure(2), 2);
    assert_ne!(h.audit().findings[0].id, first);

    let mut skipped = Home::new();
    skipped.enter_at(1, disclosure(1), 0);
    skipped.enter(2, checkpoint());
    assert_eq!(skipped.found(), ["register_unwitnessed: ae"]);

    let mut h = Home::new();
    let binary = HexBytes([7; 32]);
    h.enter_at(1, HomeEvent::Program { node: 2, version: "1".into(), binary }, 0);
    assert!(h.audit().clean());
    assert_eq!(h.audit().homes[&home()].register.clone().unwrap().software[0].binary, binary);
    h.enter_at(2, checkpoint(), 0);
    assert_eq!(h.found(), ["register_unwitnessed: ae"]);
}

#[test]
fn a_restore_excuses_only_its_own_time() {
    let restored = |before: fn(&mut Home), after: fn(&mut Home)| {
        let mut h = Home::new();
        before(&mut h);
        h.release(5);
        h.enter(6, checkpoint());
        h.restore(8, 4);
        after(&mut h);
        h
    };
    let audit = restored(|_| {}, |_| {}).audit();
    assert_eq!((audit.open(), audit.inconclusive.len()), (1, 0), "{:#?}", audit.findings);
    assert_eq!((audit.findings[0].code, &*audit.findings[0].whom), (Code::HomeRestored, "ae"));
    assert_eq!(audit.homes[&home()].register.clone().unwrap().restores[0].receipts_lost, 1);
    // After a fast clock, many entries have the same time as the takeover.
    let at_once = restored(|_| {}, |h| h.release(8));
    for h in [restored(|h| h.release(3), |_| {}), at_once, restored(|_| {}, |h| h.release(9))] {
        assert_eq!(h.found(), ["release_without_receipt: ch"]);
    }
    let earlier_rollback = |h: &mut Home| {
        h.enter(1, checkpoint());
        h.entries.pop();
        h.enter(2, checkpoint());
    };
    assert_eq!(restored(earlier_rollback, |_| {}).found(), ["home_rolled_back: ae"]);
}

#[test]
fn a_restore_cannot_be_invented_or_backdated() {
    let mut h = Home::new();
    h.release(1);
    h.enter(3, checkpoint());
    let declared = HomeEvent::Takeover { number: 1, backup_ms: Some(T0) };
    let mut backdated = h.clone();
    backdated.log_takeover(5, 1);
    backdated.enter(5, declared.clone());
    assert_eq!(backdated.found(), ["release_without_receipt: ch"]);
    h.entries.pop();
    h.enter(5, declared);
    assert_eq!(h.found(), ["home_rolled_back: ae"]);
}

#[test]
fn false_times_do_not_widen_a_restore() {
    // The takeover reaches the custodians long after the register declared it.
    let mut late = Home::new();
    late.enter(1, HomeEvent::Takeover { number: 1, backup_ms: Some(at(1)) });
    late.release(3);
    late.log_takeover(5, 1);
    assert_eq!(late.found(), ["release_without_receipt: ch"]);

    // The entry before the restore has an early date, and no custodian has recorded it.
    let mut early = Home::new();
    early.release(1);
    early.enter(3, checkpoint());
    early.enter_at(0, HomeEvent::BackupsBegun, 0);
    early.log_takeover(5, 1);
    early.enter(5, HomeEvent::Takeover { number: 1, backup_ms: Some(T0) });
    assert_eq!(early.found(), ["release_without_receipt: ch"]);
}

#[test]
fn a_disclosure_that_a_restore_lost_must_be_entered_again() {
    let mut h = Home::new();
    h.enter(2, disclosure(1));
    h.restore(3, 1);
    h.enter(4, disclosure(2));
    assert_eq!(h.found(), ["disclosure_lost: ae"]);
    h.enter(5, disclosure(1));
    assert_eq!(h.found(), [""; 0]);
    assert_eq!(h.figure("metadata_accounts", at(2), at(3)), Some(1), "it keeps its period");
}

#[test]
fn a_disclosure_counts_when_custodians_recorded_it_whatever_the_home_and_one_of_them_say() {
    for false_ms in [T0 - 400 * DAY, NOW + 400 * DAY] {
        let mut h = Home::new();
        let HomeEvent::Disclosure { by, metadata } = disclosure(1) else { unreachable!() };
        let metadata = DisclosedMetadata { at_ms: false_ms, ..metadata };
        let disclosure = Some(HexBytes(metadata.hash().0));
        let event = HomeEvent::Disclosure { by, metadata };
        let entry = RegisterEntry::write(2, h.entries[0].hash(), false_ms, event).unwrap();
        for (log, hour) in h.w.logs.iter_mut().zip([1, 5, 9]) {
            let hash = HexBytes(entry.hash().0);
            let event = Event::HomeCheckpoint { number: 2, hash, disclosure };
            log.put(event, at(hour), |l| l.entry.home = Some(home()));
        }
        h.entries.push(entry);
        assert_eq!(h.found(), ["disclosure_misdated: ae"]);
        let counts = [(0, at(5)), (at(5), at(6)), (at(6), u64::MAX)]
            .map(|(from_ms, to_ms)| h.figure("metadata_disclosures", from_ms, to_ms));
        assert_eq!(counts, [Some(0), Some(1), Some(0)]);
    }
}

#[test]
fn custodians_that_join_later_do_not_move_a_disclosure() {
    let mut h = Home::new();
    h.enter_at(1, disclosure(1), 1);
    let recorded = h.w.logs[0].last().entry.event.clone();
    for log in &mut h.w.logs[1..] {
        log.lines.clear();
        log.put(recorded.clone(), at(50), |l| l.entry.home = Some(home()));
    }
    assert_eq!(h.figure("metadata_disclosures", at(1), at(2)), Some(1));
}

#[test]
fn a_restore_counts_when_custodians_logged_it() {
    let mut h = Home::new();
    h.log_takeover(5, 1);
    h.enter_at(1, HomeEvent::Takeover { number: 1, backup_ms: Some(at(1)) }, 0);
    h.enter(6, checkpoint());
    assert_eq!(h.figure("restores", 0, at(5)), Some(0));
    assert_eq!(h.figure("restores", at(5), NOW), Some(1));
}

#[test]
fn a_restore_explains_a_new_key_that_never_arrived() {
    let erased = |backup_hour| {
        let mut h = Home::new();
        let erase = Event::Erase { cause: "own".into(), authority: Some(HexBytes([8; 32])) };
        for log in &mut h.w.logs {
            log.put(erase.clone(), at(2), |l| {
                l.person(ANNA, PHONE);
                l.keys(CHAT, &[3], KeyOutcome::Scheduled);
            });
        }
        h.restore(4, backup_hour);
        for log in &mut h.w.logs {
            log.put(Event::Expire {}, at(26), |l| l.keys(CHAT, &[3], KeyOutcome::Destroyed));
        }
        h.found()
    };
    assert_eq!(erased(1), [""; 0]);
    assert_eq!(erased(3), NAMES.map(|name| format!("destroyed_without_successor: {name}")));
}

#[test]
fn two_restores_together_explain_the_shares_that_one_entry_destroys() {
    let mut h = Home::new();
    h.w.logs.iter_mut().for_each(|log| log.store(at(2), CHAT, &[77]));
    h.restore(4, 1);
    for log in &mut h.w.logs {
        for (hour, key) in [(128, 77), (130, 3)] {
            let erase = Event::Erase { cause: "own".into(), authority: Some(HexBytes([key; 32])) };
            log.put(erase, at(hour), |l| {
                l.person(ANNA, PHONE);
                l.keys(CHAT, &[key], KeyOutcome::Scheduled);
            });
        }
    }
    let accuses = |mut h: Home| {
        for log in &mut h.w.logs {
            log.put(Event::Expire {}, at(154), |l| l.keys(CHAT, &[77, 3], KeyOutcome::Destroyed));
        }
        h.found().contains(&"destroyed_without_successor: ch".to_owned())
    };
    assert!(accuses(h.clone()));
    h.log_takeover(131, 2);
    h.enter(131, HomeEvent::Takeover { number: 2, backup_ms: Some(at(129)) });
    assert!(!accuses(h));
}

#[test]
fn a_takeover_without_a_restore_excuses_only_what_the_other_cluster_did() {
    let mut h = Home::new();
    let reversed = |h: &mut Home| {
        h.log_takeover(3, 1);
        h.enter(3, HomeEvent::Takeover { number: 1, backup_ms: Some(at(0)) });
        h.release(4);
        h.entries.truncate(1);
        assert!(h.found().contains(&"home_rolled_back: ae".to_owned()));
        h.log_takeover(5, 2);
        h.enter(5, HomeEvent::Takeover { number: 2, backup_ms: None });
        h.found()
    };
    assert_eq!(reversed(&mut h.clone()), [""; 0]);
    h.enter(1, checkpoint());
    assert_eq!(reversed(&mut h), ["home_rolled_back: ae"]);

    let mut undeclared = Home::new();
    undeclared.log_takeover(1, 1);
    assert_eq!(undeclared.found(), ["home_rolled_back: ae"]);
}

#[test]
fn a_rollback_is_the_homes_and_a_second_one_is_another_finding() {
    let mut h = Home::new();
    let mut roll_back = |hour| {
        h.release(hour);
        h.enter(hour + 1, checkpoint());
        h.entries.pop();
        assert_eq!(h.found(), ["home_rolled_back: ae"]);
        h.audit().findings.remove(0).id
    };
    let (first, second) = (roll_back(1), roll_back(3));
    assert_ne!(first, second);
    h.release(7);
    h.enter(8, checkpoint());
    assert_eq!(h.found(), ["home_rolled_back: ae", "release_without_receipt: ch"]);
    assert_eq!(h.audit().findings[0].id, second);
}

#[test]
fn one_custodian_cannot_have_the_home_blamed() {
    let mut h = Home::new();
    h.enter_at(1, checkpoint(), 1);
    h.entries.pop();
    assert_eq!(h.found(), ["register_disputed: ae or ch"]);
}

#[test]
fn one_custodians_time_does_not_turn_a_restore_into_a_rollback() {
    for (late, name) in NAMES.iter().enumerate() {
        let mut h = Home::new();
        h.enter(2, disclosure(1));
        let lost = h.entries[1].clone();
        h.restore(3, 1);
        let disclosure = lost.event.disclosed().map(|metadata| HexBytes(metadata.hash().0));
        let event = Event::HomeCheckpoint { number: 2, hash: HexBytes(lost.hash().0), disclosure };
        h.w.logs[late].put(event, at(5), |l| l.entry.home = Some(home()));
        h.enter(6, checkpoint());
        assert_eq!(
            h.found(),
            ["disclosure_lost: ae".into(), format!("register_disputed: ae or {name}")]
        );
    }
}

#[test]
fn a_restore_excuses_no_later_entry_with_the_time_of_its_takeover() {
    let mut h = Home::new();
    h.restore(3, 1);
    h.enter(3, checkpoint());
    h.entries.pop();
    assert_eq!(h.found(), ["home_rolled_back: ae"]);
}

#[test]
fn a_checkpoint_shows_a_gap_in_backups_and_fixes_the_takedowns() {
    let mut h = Home::new();
    let gaps = |h: &Home| {
        h.audit().homes[&home()]
            .register
            .clone()
            .unwrap()
            .events
            .iter()
            .filter(|e| e.kind == "backup_gap")
            .count()
    };
    for (hour, expected) in [(26, 0), (27, 1)] {
        let (state, takedowns) = (StatementHash::default(), vec![(at(1), 2)]);
        h.enter(hour, HomeEvent::Checkpoint { state, backup_ms: Some(at(0)), takedowns });
        assert_eq!((gaps(&h), h.audit().takedowns), (expected, Some(2)));
    }
    h.enter(28, HomeEvent::BackupGap { from_ms: at(0), to_ms: at(28) });
    assert_eq!(gaps(&h), 1);
}
