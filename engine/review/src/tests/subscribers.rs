//! Releases to subscribers, and to members that were added in bulk.

use super::world::*;
use quorate_log::EntryKind;

const LATE: u64 = T0 + 12 * DAY;

/// Returns the findings if Anna gets a share after Bo has replaced her and signed `changes`.
fn findings(changes: &[&str], kind: EntryKind) -> Vec<&'static str> {
    let mut w = World::honest();
    w.logs[0].hand_over(LATE);
    w.logs[0].steps(LATE, changes);
    let reason = if kind == EntryKind::Release { "read" } else { "deletion" };
    w.logs[0].release(NOW - DAY, (kind, reason), 7, (CHAT, &[1]));
    w.journal();
    w.codes()
}

#[test]
#[ignore = "slow"]
fn a_release_to_a_non_member_is_found_unless_the_chat_allows_subscribers() {
    let (public, private, allow) = ("public", "private", "allow_subscribers");
    let cases: [(&[&str], bool); 11] = [
        (&[public], false),
        (&[public, allow], true),
        (&[public, allow, private], false),
        (&[public, allow, private, public], false),
        (&[public, allow, private, public, allow], true),
        (&[public, allow, "bo_leaves"], false),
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
    let (stranger, invalid) = ("release_to_stranger", "statement_invalid");
    type Changes<'a> = &'a [(u64, &'a str)];
    let cases: [(Changes, &[&str]); 5] = [
        (&[(1, "remove"), (1, replace), (1, "public"), (2, "private")], &[]),
        (&[(1, "public"), (1, replace), (1, "remove"), (2, "public")], &[stranger]),
        (&[(1, "remove"), (2, "add"), (2, replace), (2, "public")], &[stranger]),
        (&[(1, "remove"), (2, "public"), (1, replace)], &[stranger, invalid]),
        (&[(1, "remove"), (2, "public"), (2, replace), (1, replace)], &[stranger, invalid]),
    ];
    for (changes, expected) in cases {
        let mut w = World::honest();
        w.logs[0].hand_over(LATE);
        w.logs[0].steps(LATE, &["add"]);
        let first = w.logs[0].chat_tip();
        for &(number, change) in changes {
            w.logs[0].step((LATE, Some(first + number)), change);
        }
        w.logs[0].read(NOW - DAY, 7, &[1]);
        w.journal();
        assert_eq!(w.codes(), expected, "{changes:?}");
        assert!(w.audit().changes.iter().any(|change| change.what.contains("newest statement")));
    }
}
