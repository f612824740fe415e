//! Events about refusals, mass destruction and budgets, and their limits.

use super::super::*;
use super::world::*;
use quorate_core::refusal::GrantRefusal;
use quorate_core::types::KeyId;
use quorate_log::{EntryKind, Event as Logged, HexBytes, KeyLine, KeyOutcome};

const LATE: u64 = (T0 / DAY + 12) * DAY;

/// Follows a log like `audit watch`.
struct Watch {
    w: World,
    delivered: Delivered,
}

impl Watch {
    fn new() -> Self {
        let mut watch = Self { w: World::honest(), delivered: Delivered::default() };
        assert!(watch.round(|_| {}).iter().all(|event| event.event != EventName::Alarm));
        watch
    }

    /// Lets one custodian `act`, and returns the new events.
    fn round(&mut self, act: impl FnOnce(&mut Made)) -> Vec<Event> {
        act(&mut self.w.logs[0]);
        let events = self.delivered.advance(&self.w.files(), &self.w.audit(), &[]);
        let text = serde_json::to_string(&events).unwrap();
        assert!(!text.contains(&short(&CHAT)) && !text.contains(&short(&ANNA)), "{text}");
        events
    }

    fn kinds(&mut self, act: impl FnOnce(&mut Made)) -> Vec<String> {
        self.round(act).iter().map(|e| format!("{} {}", e.severity, e.kind)).collect()
    }
}

fn refuse(log: &mut Made, at_ms: u64, count: usize, text: &str) {
    for _ in 0..count {
        log.read(at_ms, 9, &[1]);
        let entry = &mut log.lines.last_mut().unwrap().entry;
        entry.keys[0].outcome = KeyOutcome::Grant(GrantRefusal::NotMember);
        entry.refused = Some(text.into());
    }
}

#[test]
#[ignore = "slow"]
fn refusals_are_summed_up_by_hour_so_that_a_stranger_cannot_flood_the_events() {
    let (mut watch, text) = (Watch::new(), format!("{ANNA} is no member of {CHAT}"));
    let first = watch.round(|log| refuse(log, LATE, 5, &text));
    let [Event { event: EventName::Alarm, severity: Severity::Note, what, entries, .. }] =
        &first[..]
    else {
        panic!("{first:?}");
    };
    assert!(
        what.starts_with("refused 5 requests") && what.ends_with("5 grant_not_member"),
        "{what}"
    );
    assert_eq!(entries.len(), 5);
    assert_eq!(watch.kinds(|log| refuse(log, LATE, 4, &text)), [""; 0]);
    assert_eq!(watch.kinds(|log| refuse(log, LATE, 91, &text)), ["WARNING refusals"]);
    assert_eq!(watch.kinds(|log| refuse(log, LATE + HOUR, 1, &text)), ["note refusals"]);
    let text = format!("no member (5000{}", quorate_log::UNLOGGED_SUFFIX);
    assert_eq!(watch.kinds(|log| refuse(log, LATE + HOUR, 1, &text)), ["WARNING refusals"]);
    let alarms = &watch.w.audit().logs[&custodian("ch")].tally.alarms;
    assert_eq!(alarms.refusals(), [("grant_not_member", 102), ("unlogged", 5000)].into());
}

#[test]
fn recoveries_of_many_accounts_do_not_flood_the_events() {
    let events = Watch::new().round(|log| {
        for _ in 0..50 {
            let link = link(1, "recover_begin");
            log.put(Logged::AccountStatement(link), LATE, |l| l.person(ANNA, PHONE));
        }
    });
    assert_eq!((events.len(), events[20].severity), (21, Severity::Warning));
}

fn lines(log: &mut Made, event: Logged, keys: std::ops::Range<u128>, outcome: KeyOutcome) {
    let is_replaced = matches!(&event, Logged::Erase { cause, .. } if *cause == "own".into());
    let by = (!matches!(event, Logged::Expire {})).then(home);
    log.put(event, LATE, |l| {
        l.entry.home = by;
        let chat = l.chat(CHAT);
        for n in keys {
            let line = KeyLine::new(KeyId((n + 1).to_be_bytes()), chat, outcome, None);
            l.entry.keys.push(KeyLine { successor: is_replaced.then_some(key(99)), ..line });
        }
    });
}

#[test]
#[ignore = "slow"]
fn many_destroyed_keys_raise_an_alarm_and_expired_ones_do_not() {
    for (held, cause, ordinary) in [(400, "own", 300), (400, "chat", 101), (30, "chat", 19)] {
        let erase =
            |cause: &str| Logged::Erase { cause: cause.into(), authority: Some(HexBytes([8; 32])) };
        let mut watch = Watch::new();
        let quiet = watch.kinds(|log| {
            lines(
                log,
                Logged::Store { version: 1, policies: Default::default() },
                0..held,
                KeyOutcome::Stored,
            );
            lines(log, erase(cause), 0..ordinary, KeyOutcome::Scheduled);
            lines(log, erase(cause), 0..ordinary, KeyOutcome::Destroyed);
            lines(log, Logged::Expire {}, ordinary + 1..held, KeyOutcome::Destroyed);
        });
        assert_eq!(quiet, [""; 0], "{cause}");
        let one_more = ordinary..ordinary + 1;
        let raised = watch.kinds(|log| lines(log, erase(cause), one_more, KeyOutcome::Destroyed));
        assert_eq!(raised, ["WARNING mass_destruction"], "{cause}");
    }
}

#[test]
#[ignore = "slow"]
fn more_than_half_of_a_release_budget_raises_an_alarm() {
    let mut watch = Watch::new();
    let half = |log: &mut Made| (0..8).for_each(|_| _ = log.read(LATE, 9, &[1; 256]));
    assert_eq!(watch.kinds(half), [""; 0]);
    let events = watch.round(|log| _ = log.read(LATE, 9, &[1]));
    assert_eq!((events.len(), events[0].kind.as_str()), (1, "account_budget"));
    assert!(events[0].what.starts_with("1 account used") && events[0].what.contains("51 %"));
    assert_eq!(watch.kinds(|log| _ = log.read(LATE, 9, &[1; 256])), [""; 0]);

    // Restore drills have the smallest of a home's budgets. No account gets to its half.
    let drill = |log: &mut Made, account: u8| {
        log.release(LATE + DAY, (EntryKind::Release, "restore_drill"), account, (CHAT, &[1; 256]));
        let line = log.lines.last_mut().unwrap();
        line.disclosed_fields[0].value = HexBytes([account; 32]);
        line.entry.accounts[0] = HexBytes(line.disclosed_fields[0].commitment());
    };
    assert_eq!(watch.kinds(|log| (1..=8).for_each(|account| drill(log, account))), [""; 0]);
    assert_eq!(watch.kinds(|log| drill(log, 9)), ["WARNING home_budget"]);
}

#[test]
fn a_freeze_is_a_warning_and_its_end_is_a_note() {
    let mut watch = Watch::new();
    assert_eq!(watch.kinds(|log| log.freeze(LATE, EntryKind::Freeze)), ["WARNING freeze"]);
    assert_eq!(watch.kinds(|log| log.freeze(LATE, EntryKind::OfficerProposal)), ["note thaw"]);
}

#[test]
fn a_checkpoint_of_the_home_is_an_event_only_for_a_disclosure() {
    let mut watch = Watch::new();
    for (disclosure, count) in [(None, 0), (Some(HexBytes([2; 32])), 1)] {
        let event = Logged::HomeCheckpoint { number: 1, hash: HexBytes([1; 32]), disclosure };
        let events = watch.round(|log| _ = log.put(event, LATE, |l| l.entry.home = Some(home())));
        assert_eq!(events.iter().filter(|e| e.event == EventName::Entry).count(), count);
    }
}
