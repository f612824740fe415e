//! Releases to subscribers, and to members that were added in bulk.

use super::world::*;
use quorate_core::types::{AccountId, DeviceId};
use quorate_log::{DisclosedKind, EntryKind, Event};

const LATE: u64 = T0 + 12 * DAY;
const BO: AccountId = AccountId([0xbb; 32]);

/// Returns the findings if Anna gets a share after Bo has replaced her and signed `changes`.
fn findings(changes: &[&str], kind: EntryKind) -> Vec<&'static str> {
    let mut w = World::honest();
    let start = [(BO, "join"), (BO, "remove")];
    let all = start.into_iter().chain(changes.iter().map(|change| (BO, *change)));
    for (number, (signer, change)) in (1..).zip(all) {
        w.logs[0].put(Event::ChatStatement(link(number, change)), LATE, |l| {
            l.chat(CHAT);
            l.person(signer, DeviceId([1; 32]));
            if change == "add_many" {
                l.open(DisclosedKind::Account, [2; 32]);
            }
            if matches!(change, "add_many" | "add_bot" | "remove") {
                l.open(DisclosedKind::Account, ANNA.0);
            }
        });
    }
    let reason = if kind == EntryKind::Release { "read" } else { "deletion" };
    w.logs[0].release(NOW - DAY, (kind, reason), 7, (CHAT, &[1]));
    w.journal();
    w.codes()
}

#[test]
fn a_release_to_a_non_member_is_found_unless_the_chat_allows_subscribers() {
    let (public, allow) = ("set_public", "allow_subscribers");
    let cases: [(&[&str], bool); 11] = [
        (&[public], false),
        (&[public, allow], true),
        (&[public, allow, public], false),
        (&[public, allow, public, public], false),
        (&[public, allow, public, public, allow], true),
        (&[public, allow, "leave"], false),
        (&["add_many"], true),
        (&["add_bot"], false),
        (&["add_bot", "add_many"], false),
        (&["add_bot", public, allow], false),
        (&["add_bot", "remove", "add_many"], true),
    ];
    for (changes, is_allowed) in cases {
        let expected: &[&str] = if is_allowed { &[] } else { &["release_to_stranger"] };
        assert_eq!(findings(changes, EntryKind::Release), expected, "{changes:?}");
    }
    assert_eq!(findings(&[public, allow], EntryKind::MandateRelease), ["release_to_stranger"]);
}

#[test]
fn a_replaced_tip_undoes_only_the_newest_statement_and_is_listed() {
    let replace = "replace_tip";
    let cases: [(&[(u64, &str)], bool); 5] = [
        (&[(1, "remove"), (1, replace), (1, "join"), (2, "leave")], true),
        (&[(1, "join"), (1, replace), (1, "remove"), (2, "join")], false),
        (&[(1, "remove"), (2, "add"), (2, replace), (2, "join")], false),
        (&[(1, "remove"), (2, "join"), (1, replace)], false),
        (&[(1, "remove"), (2, "join"), (2, replace), (1, replace)], false),
    ];
    for (changes, is_allowed) in cases {
        let mut w = World::honest();
        for &(number, change) in changes {
            w.logs[0].put(Event::ChatStatement(link(number, change)), LATE, |l| {
                l.chat(CHAT);
                if change != replace {
                    l.person(BO, DeviceId([1; 32]));
                    l.open(DisclosedKind::Account, ANNA.0);
                }
            });
        }
        w.logs[0].read(NOW - DAY, 7, &[1]);
        w.journal();
        let expected: &[&str] = if is_allowed { &[] } else { &["release_to_stranger"] };
        assert_eq!(w.codes(), expected, "{changes:?}");
        assert!(w.audit().changes.iter().any(|change| change.what.contains("newest statement")));
    }
}
