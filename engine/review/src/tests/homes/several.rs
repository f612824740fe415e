//! Two homes over the same custodians. Each journal counts only for its own home.

use crate::tests::statements::chat_genesis;
use crate::tests::tenure::{accept, finish_move, replacing};
use crate::tests::world::*;
use crate::*;
use quorate_authz::officers::{CharterRevision, testkit as kit};
use quorate_core::policy::Policy;
use quorate_core::types::*;
use quorate_log::{EntryKind, Event, HexBytes, KeyOutcome};
use quorate_protocol::api::register::{HomeEvent, RegisterEntry};
use std::collections::{BTreeMap, BTreeSet};

const LATE: u64 = T0 + 12 * DAY;
/// The chat of the second home. It has key 60.
/// The id of `chat_genesis(us(), 0)`.
const THEIRS: ChatId = ChatId([
    0x92, 0xaa, 0x76, 0x5d, 0x0e, 0x2f, 0x75, 0x94, 0x89, 0x2b, 0xe8, 0x20, 0x35, 0xa9, 0x64, 0xf3,
    0x37, 0x83, 0x0e, 0xf4, 0x73, 0x8f, 0x37, 0xdd, 0x4c, 0xfb, 0x7d, 0x23, 0x8a, 0xb7, 0x7f, 0x95,
]);
const NONE: [&str; 0] = [];

fn us() -> HomeId {
    HomeId::new("us").unwrap()
}

/// Makes the newest entry of a log one of home `us`.
fn for_us(log: &mut Made) {
    log.last().entry.home = Some(us());
}

/// Logs a release of the second home's key, under a grant for that home.
fn read_at_us(log: &mut Made, at_ms: u64, grant: u8) {
    let request = RequestId([grant; 16]);
    let (authority, lease_key) = (HexBytes([grant; 32]), HexBytes([grant; 32]));
    let release = quorate_log::Release {
        request,
        node: 1,
        authority,
        lease_key,
        extra_budget: None,
        overall_budget: None,
    };
    log.put(Event::Release(release), at_ms, |l| {
        (l.entry.home, l.entry.reason) = (Some(us()), Some("read".into()));
        l.person(ANNA, PHONE);
        l.keys(THEIRS, &[60], KeyOutcome::Released);
    });
}

fn policy_line(policy: &Policy) -> PolicyLine {
    let canonical = hex::encode(policy.canonical());
    PolicyLine { id: policy.id(), canonical, write_margin: 1, in_use: true }
}

/// A deployment that got a second home by a revision of its charter.
#[derive(Clone)]
struct Two {
    w: World,
    /// The receipts in the journal of `us`.
    receipts: BTreeSet<ReceiptLine>,
    policies: Vec<PolicyLine>,
    registers: BTreeMap<HomeId, Vec<RegisterEntry>>,
    results: Vec<ResultPart>,
}

impl Two {
    fn new() -> Self {
        let mut w = World::honest();
        accept(&mut w, &NAMES, LATE - DAY, &kit::revision(1, &policy()));
        accept(&mut w, &NAMES, LATE, &with_us(kit::revision(2, &policy())));
        w.parties.push(party("us", 8));
        for log in &mut w.logs {
            log.put_chat(LATE, &chat_genesis(us(), 0));
            log.store(LATE, THEIRS, &[60]);
            for_us(log);
            read_at_us(log, LATE, 20);
        }
        let mut out = Self {
            receipts: BTreeSet::new(),
            policies: vec![policy_line(&policy())],
            registers: [home(), us()].map(|home| (home, Vec::new())).into(),
            results: vec![w.result()],
            w,
        };
        out.journal();
        out
    }

    /// Gives each home the receipts of its own releases.
    fn journal(&mut self) {
        let of = |home: HomeId| {
            let lines = self.w.logs.iter().flat_map(|log| log.lines.iter().map(move |l| (log, l)));
            let own = lines.filter(|(_, l)| l.entry.home.as_ref() == Some(&home));
            let releases = own.filter(|(_, l)| l.entry.event.release().is_some());
            BTreeSet::from_iter(releases.map(|(log, line)| log.receipt(line)))
        };
        (self.w.receipts, self.receipts) = (of(home()), of(us()));
    }

    fn files(&self) -> Named {
        let mut files = self.w.files();
        let mut about: AuditInfo = read_json(&files, ABOUT).unwrap().unwrap();
        about.journals_ms.insert(us(), NOW);
        let drill = read_json(&files, &home_file(&home(), DRILL)).unwrap().unwrap();
        let policies = HomePolicies { home: us(), policies: self.policies.clone() };
        files.0.extend([
            (ABOUT.into(), json(&about)),
            (home_file(&us(), HOME_POLICIES), json(&policies)),
            (home_file(&us(), DRILL), json(&DrillReport { home: us(), chat: THEIRS, ..drill })),
            (home_file(&us(), TAKEDOWNS), json(&BTreeMap::from([(LATE, 2)]))),
            (home_file(&home(), TAKEDOWNS), json(&BTreeMap::from([(LATE, 1)]))),
        ]);
        files.0.extend(receipt_files(&us(), &self.receipts));
        files
    }

    /// Returns the files of an auditor who never got the journal of `us`.
    fn files_without_us(&self) -> Named {
        self.w.files()
    }

    fn audit_of(&self, files: &Named) -> Audit {
        let request = AuditRequest {
            threads: 2,
            files,
            parties: &self.w.parties,
            trust: &self.w.trust(),
            results: Some(&self.results),
            registers: &self.registers,
            period: Period::ALL,
        };
        examine(&request).unwrap()
    }

    fn audit(&self) -> Audit {
        self.audit_of(&self.files())
    }

    fn found(&self) -> Vec<String> {
        found(&self.audit())
    }

    /// Restores a home at `LATE + 2 * HOUR` from a backup of `LATE`.
    fn restore(&mut self, home: &HomeId) {
        let (time_ms, previous) = (LATE + 2 * HOUR, StatementHash::default());
        let event = HomeEvent::Takeover { number: 1, backup_ms: Some(LATE) };
        let entry = RegisterEntry::write(1, previous, time_ms, event).unwrap();
        for log in &mut self.w.logs {
            let (cluster, signature) = (HexBytes([1; 32]), Default::default());
            let hash = HexBytes(entry.hash().0);
            for event in [
                Event::Takeover { cluster, number: 1, is_confirmed: true, signature },
                Event::HomeCheckpoint { number: 1, hash, disclosure: None },
            ] {
                log.put(event, time_ms, |l| l.entry.home = Some(home.clone()));
            }
        }
        self.registers.insert(home.clone(), vec![entry]);
    }
}

fn with_us(revision: CharterRevision) -> CharterRevision {
    CharterRevision { homes: kit::homes(&["ae", "us"], 0xca), ..revision }
}

/// Lists the findings except notes, as `code: whom`.
fn found(audit: &Audit) -> Vec<String> {
    let found = audit.findings.iter().filter(|f| f.counts());
    found.map(|f| format!("{}: {}", f.code, f.whom)).collect()
}

fn gaps(audit: &Audit) -> Vec<(Check, &str)> {
    audit.inconclusive.iter().map(|gap| (gap.check, gap.whom.as_str())).collect()
}

#[test]
fn with_all_journals_the_audit_is_clean_and_reports_each_home() {
    let two = Two::new();
    let audit = two.audit();
    assert!(audit.clean(), "{:#?} {:#?}", audit.findings, audit.inconclusive);
    let receipts = Vec::from_iter(audit.homes.values().map(|home| home.receipts));
    assert_eq!((receipts, audit.receipts), (vec![Some(8), Some(3)], Some(11)));
    assert_eq!((audit.takedowns, audit.homes[&us()].since_ms), (Some(3), Some(LATE)));
    let made = report(&audit, &two.w.parties, &two.files());
    let operators = made.homes.values().flat_map(|home| &home.operator);
    let operators = Vec::from_iter(operators.map(|c| (&*c.entity, &*c.jurisdiction)));
    assert_eq!(operators, [("Keys of ae", "ae"), ("Keys of us", "us")]);
}

#[test]
fn a_home_that_a_descriptor_the_charter_or_a_log_names_needs_its_journal() {
    let incomplete = |two: &Two, words: &str| {
        let audit = two.audit_of(&two.files_without_us());
        assert_eq!((gaps(&audit), found(&audit)), (vec![(Check::Policies, "us")], vec![]));
        let Inconclusive { what, next, .. } = &audit.inconclusive[0];
        assert!(what.contains(words) && next.contains("audit journal --home us"), "{what}; {next}");
        let receipts = audit.checklist.iter().find(|item| item.check == Check::Receipts);
        assert_eq!(receipts.unwrap().state, CheckState::NotPossible);
        assert_eq!((audit.receipts, audit.metadata), (None, None), "a part is no total");
    };
    let mut two = Two::new();
    incomplete(&two, "its journal is not here");
    two.w.parties.pop();
    incomplete(&two, "the charter names");
    two.w = World::honest();
    two.w.logs[0].store(LATE, THEIRS, &[60]);
    for_us(&mut two.w.logs[0]);
    incomplete(&two, "a log names");
    // A stranger that a custodian refused is no home.
    two.w.logs[0].last().entry.keys[0].outcome = KeyOutcome::HomeNotApproved;
    assert!(two.audit_of(&two.files_without_us()).clean());
}

#[test]
fn a_journal_or_a_drill_under_another_homes_name_does_not_count() {
    let two = Two::new();
    // Without its policies, a home's drill cannot be judged either.
    let both = [(Check::Policies, "us"), (Check::Drill, "us")];
    for (name, expected) in [(HOME_POLICIES, &both[..]), (DRILL, &both[1..])] {
        let mut files = two.files();
        let of_ae = files.0[&home_file(&home(), name)].clone();
        files.0.insert(home_file(&us(), name), of_ae);
        assert_eq!(gaps(&two.audit_of(&files)), expected);
    }
}

#[test]
fn one_home_cannot_show_the_receipts_that_another_hides() {
    let mut two = Two::new();
    let hidden = two.receipts.pop_first().unwrap();
    assert_eq!(two.found(), ["release_without_receipt: ch"]);
    assert!(two.audit().findings.iter().any(|f| f.what.starts_with("home us shows no receipt")));
    two.w.receipts.insert(hidden.clone());
    assert_eq!(two.found(), ["receipt_invented: ae or ch", "release_without_receipt: ch"]);
    // Nor does a receipt that cannot be checked stop the comparison for the other home.
    two.w.receipts.remove(&hidden);
    two.w.receipts.insert(ReceiptLine { custodian: custodian("zz"), ..hidden });
    assert_eq!(two.found(), ["release_without_receipt: ch"]);
}

#[test]
fn a_restore_explains_only_the_receipts_of_its_own_home() {
    let restored = |home: HomeId| {
        let mut two = Two::new();
        read_at_us(&mut two.w.logs[0], LATE + HOUR, 21);
        two.restore(&home);
        let audit = two.audit();
        found(&audit)
    };
    assert_eq!(restored(us()), ["home_restored: us"]);
    assert_eq!(restored(home()), ["home_restored: ae", "release_without_receipt: ch"]);

    let mut two = Two::new();
    two.restore(&us());
    two.registers.insert(us(), Vec::new());
    assert_eq!(two.found(), ["home_rolled_back: us", "home_rolled_back: us"]);
}

#[test]
fn the_move_of_one_home_ends_the_old_policy_only_for_that_home() {
    let accused = |storing: HomeId, chat| {
        let mut two = Two::new();
        let CharterRevision { number, hash, earlier, .. } = kit::revision(3, &policy());
        let revision = CharterRevision { number, hash, earlier, ..with_us(replacing()) };
        accept(&mut two.w, &NAMES, LATE, &revision);
        finish_move(&mut two.w, &NAMES, LATE);
        for log in &mut two.w.logs[..2] {
            log.store(LATE + 2 * DAY, chat, &[70]);
            log.last().entry.home = Some(storing.clone());
        }
        let mut found = two.found();
        found.retain(|f| f.starts_with("stored_after_move") || f.starts_with("old_policy_used"));
        found
    };
    assert_eq!(accused(us(), THEIRS), NONE);
    assert_eq!(
        accused(home(), CHAT),
        ["stored_after_move: ch", "stored_after_move: is", "old_policy_used: ae"]
    );
}

#[test]
fn a_policy_that_one_home_invents_hides_no_lost_key_of_another() {
    let mut two = Two::new();
    two.w.logs[0].store(LATE, CHAT, &[70]);
    let identities = [(custodian("ch"), [1; 32]), (custodian("zz"), [7; 32])];
    let children = identities.clone().map(|(id, _)| Structure::Leaf(id)).into();
    let invented = Policy::new(Structure::Gate { threshold: 2, children }, identities.into());
    two.policies.push(policy_line(&invented.unwrap()));
    let audit = two.audit();
    assert_eq!(gaps(&audit), [(Check::Policies, "us")]);
    let about = |code| audit.findings.iter().find(|f| f.code == code).map(|f| f.what.as_str());
    assert!(about(Code::KeyLost).unwrap().contains("home ae"));
    assert!(about(Code::PolicyNotApproved).unwrap().starts_with("home us uses"));
}

#[test]
fn custodians_must_be_independent_of_every_home() {
    let mut two = Two::new();
    two.w.parties.last_mut().unwrap().jurisdiction = "sg".into();
    let findings = two.audit().findings;
    let near = findings.iter().filter(|f| f.code == Code::NearHome);
    assert_eq!(Vec::from_iter(near.map(|f| &f.what)), ["sg and home us share a jurisdiction"]);
}

#[test]
fn a_share_of_a_chat_for_another_home_is_found() {
    let wrong = |two: &Two| {
        let found = two.audit().findings.into_iter().filter(|f| f.code == Code::WrongHome);
        Vec::from_iter(found.map(|f| format!("{} {}", f.whom, f.what.split(',').next().unwrap())))
    };
    let mut two = Two::new();
    two.w.logs[0].store(LATE, THEIRS, &[61]);
    assert_eq!(wrong(&two), ["ch it stored a share from home ae"]);
    two.w.logs[1].release(LATE, (EntryKind::Release, "read"), 22, (THEIRS, &[60]));
    assert_eq!(wrong(&two)[1], "is it released a share to home ae");

    // A custodian that logs a false genesis is contradicted by the other two, and accuses neither.
    let mut two = Two::new();
    for line in two.w.logs[2].lines.iter_mut().filter(|l| l.entry.home == Some(us())) {
        line.entry.home = Some(home());
    }
    assert_eq!(
        wrong(&two),
        ["sg it stored a share from home ae", "sg it released a share to home ae"]
    );

    // Before the genesis arrives, a custodian cannot know the chat's home.
    let (mut two, genesis) = (Two::new(), chat_genesis(us(), 1));
    for log in &mut two.w.logs {
        log.store(LATE, quorate_authz::membership::chat_id(&genesis), &[62]);
        log.put_chat(LATE, &genesis);
    }
    assert_eq!(wrong(&two), NONE);
}

#[test]
fn each_home_that_executed_an_order_owes_its_own_result() {
    let mut two = Two::new();
    let first = two.w.logs[0].lines.iter().position(|l| l.entry.kind() == EntryKind::OrderRelease);
    let releases = [(custodian("ch"), first.unwrap() as u64)].into();
    two.results[0].releases = releases;
    assert!(two.audit().clean());
    two.results[0].home = us();
    let audit = two.audit();
    assert_eq!(gaps(&audit), [(Check::OrderResults, "ae")]);
    let found = audit.findings.iter().find(|f| f.code == Code::ResultContradicted);
    assert!(found.unwrap().what.starts_with("home us signed"));
}

#[test]
fn a_removed_home_needs_a_journal_only_up_to_its_last_release() {
    let mut two = Two::new();
    accept(&mut two.w, &NAMES, LATE + DAY, &kit::revision(3, &policy()));
    let dated = |journal_ms| {
        let mut files = two.files();
        let mut about: AuditInfo = read_json(&files, ABOUT).unwrap().unwrap();
        about.journals_ms.insert(us(), journal_ms);
        files.0.insert(ABOUT.into(), json(&about));
        two.audit_of(&files)
    };
    let audit = dated(LATE + HOUR);
    assert!(audit.clean(), "{:#?} {:#?}", audit.findings, audit.inconclusive);
    assert_eq!(audit.homes[&us()].until_ms, Some(LATE + DAY));
    for audit in [dated(LATE - HOUR), two.audit_of(&two.files_without_us())] {
        assert_eq!((found(&audit), gaps(&audit)), (vec!["home_unaudited: us".into()], vec![]));
    }
}

#[test]
fn alarms_name_the_home_and_a_large_home_hides_no_small_one() {
    let mut two = Two::new();
    let log = &mut two.w.logs[0];
    log.store(LATE, CHAT, &Vec::from_iter(100..250));
    let keys = Vec::from_iter(61..90);
    log.store(LATE, THEIRS, &keys);
    for_us(log);
    let erase = Event::Erase { cause: "chat".into(), authority: Some(HexBytes([8; 32])) };
    log.put(erase, LATE, |l| l.keys(THEIRS, &keys, KeyOutcome::Destroyed));
    for_us(log);
    log.put(Event::Invalid {}, LATE, |l| l.entry.refused = Some("other_home: a chat".into()));
    for_us(log);
    let audit = two.audit();
    let raised = audit.logs[&custodian("ch")].tally.alarms.raised();
    let warnings = raised.filter(|(_, severity)| *severity == Severity::Warning);
    let warnings = BTreeSet::from_iter(warnings.map(|(alarm, _)| (alarm.kind, alarm.home.clone())));
    let kinds = [AlarmKind::Refusals, AlarmKind::MassDestruction];
    assert_eq!(warnings, kinds.map(|kind| (kind, Some(us()))).into());
}
