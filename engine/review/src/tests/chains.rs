//! The rules of accounts and chats, run on the statements in a log.

use super::super::*;
use super::statements::*;
use super::world::*;
use quorate_authz::evidence;
use quorate_authz::identity::{AccountChange, AuthorityKey, AuthorityKeys};
use quorate_authz::membership::{ChatChange, Invite};
use quorate_authz::officers::{Action, ChatBranch};
use quorate_authz::standing::Role;
use quorate_core::crypto::labels::SIGN_AUTHORITY;
use quorate_core::types::*;
use quorate_log::{DisclosedKind, EntryKind, Event, OfficersStatement, Signer};

const LATE: u64 = T0 + 12 * DAY;
const NEXT: (u64, Option<u64>) = (LATE, None);
/// A key that the custodian has made.
const OWN: u8 = 66;
const STRANGER: AccountId = AccountId([2; 32]);

type Case<'a> = (&'a str, &'a dyn Fn(&mut Made));

/// Replays the log of `ch`, in which Bo has an account. The auditor lacks the empty fields.
fn replay(act: impl FnOnce(&mut Made)) -> (Vec<Finding>, UncheckedStatements) {
    let mut log = World::honest().logs.remove(0);
    log.enrol(LATE, OF_BO);
    act(&mut log);
    let mut replay = Replay::new(D, &custodian("ch"), [].into(), Period::ALL);
    for Line { entry, disclosed_fields: fields, .. } in &log.lines {
        replay.entry(entry, (!fields.is_empty()).then_some(&fields[..]));
    }
    let unchecked = replay.tally.unchecked;
    let mut findings = replay.findings();
    findings.retain(|finding| finding.code != Code::SignedOrderMissing);
    (findings, unchecked)
}

fn codes(act: impl FnOnce(&mut Made)) -> Vec<&'static str> {
    replay(act).0.iter().map(|finding| finding.code.name()).collect()
}

fn by_bo(log: &mut Made, change: ChatChange) {
    log.change_chat(NEXT, (account_of(OF_BO), &[OF_BO]), change);
}

fn invite(log: &mut Made) {
    let invite = Invite { from_epoch: 0, history: true, expires_ms: NOW, uses: 1 };
    log.change_chat(NEXT, (ANNA, &[OF_ANNA]), ChatChange::Invite { key: public(9), invite });
}

fn join(log: &mut Made, by: &[u8]) {
    let change = ChatChange::Join { invite: Some(public(9)), from_epoch: 0 };
    log.change_chat(NEXT, (account_of(by[0]), by), change);
}

/// Logs that the authority's next key is [`OWN`].
fn rotate(log: &mut Made, by: u8) {
    let known = authority();
    let key = AuthorityKey { version: 2, public: public(OWN), ..known.keys[0] };
    let keys = AuthorityKeys { authority: known.id.clone(), key, oldest: 1 };
    let signed = evidence::of_statement(&sign(SIGN_AUTHORITY, &keys, &[by]), SIGN_AUTHORITY, &D);
    log.put(
        Event::RotateAuthority { identity_authority: known.id, signed: Some(signed) },
        LATE,
        |_| {},
    );
}

fn decide(log: &mut Made, action: Action) {
    let (name, acts) = (action.name(), vec![action.name().into(), "carried".into()]);
    let logged = OfficersStatement { acts, change: Some(name.into()), ..Default::default() };
    log.put(Event::OfficerProposal(logged), LATE, |l| match action {
        Action::SettleFork { account, .. } => _ = l.open(DisclosedKind::Account, account.0),
        _ => _ = l.chat(CHAT),
    });
    log.last().attach_proposal(action);
}

fn erase_fields(log: &mut Made, of: EntryKind, count: usize) {
    let lines = log.lines.iter_mut().filter(|line| line.entry.kind() == of);
    lines.take(count).for_each(|line| line.disclosed_fields.clear());
}

#[test]
fn a_join_role_or_device_that_no_valid_statement_gives_is_found() {
    let bo = account_of(OF_BO);
    let with_authority =
        |l: &mut Made| _ = l.last().link().signers.insert(Signer::Authority(authority().id));
    let cases: [Case; 19] = [
        ("not public", &|l| by_bo(l, ChatChange::Join { invite: None, from_epoch: 0 })),
        ("signature of the invite", &|l| {
            invite(l);
            join(l, &[OF_BO]);
        }),
        ("used up", &|l| {
            invite(l);
            join(l, &[OF_BO, 9]);
            join(l, &[OWN, 9]);
        }),
        ("is not in the chat", &|l| by_bo(l, add(STRANGER, Role::Member))),
        ("only an admin", &|l| {
            l.steps(LATE, &["add_bo"]);
            by_bo(l, ChatChange::SetRole { account: bo, role: Role::Admin });
        }),
        ("cannot act for account", &|l| l.change_chat(NEXT, (ANNA, &[OWN]), add(bo, Role::Admin))),
        ("a later statement", &|l| l.put_chat(LATE, &chat_genesis(home(), 1))),
        ("a live device", &|l| l.change_account(NEXT, add_device(OWN, OF_ANNA), &[OWN, AUTHORITY])),
        ("authorities", &|l| l.change_account(NEXT, add_device(OWN, OF_ANNA), &[OWN, OF_ANNA])),
        ("authorities", &|l| l.put_account(LATE, &account_genesis(OWN), &[OWN, CODE])),
        ("identity key", &|l| rotate(l, OWN)),
        // The entry tells another story than its statement.
        ("authorities", &|l| {
            l.steps(LATE, &["revoke"]);
            l.last().link().signers = [Signer::Device].into();
        }),
        ("other signers", &|l| {
            l.steps(LATE, &["revoke"]);
            l.last().link().signers.insert(Signer::Device);
        }),
        ("other signers", &|l| {
            l.steps(LATE, &["add_bo"]);
            with_authority(l);
        }),
        ("differs", &|l| {
            l.steps(LATE, &["add_bo"]);
            l.last().link().change = "add_bot".into();
        }),
        ("proof", &|l| {
            l.steps(LATE, &["add_bo"]);
            let text = l.last().disclosed_fields.last().unwrap().text.replace("member", "admin");
            l.last().attach(text);
        }),
        ("signed text", &|l| {
            l.steps(LATE, &["add_bo"]);
            l.last().detach();
        }),
        // It passes a new statement off as a repetition.
        ("signed text", &|l| {
            l.put(Event::ChatStatement(link(1, "leave")), LATE, |l| {
                l.chat(CHAT);
                l.person(ANNA, PHONE);
            });
        }),
        ("signed text", &|l| {
            l.put(Event::AccountStatement(link(0, "revoke")), LATE, |l| l.person(ANNA, PHONE));
        }),
    ];
    for (n, (says, attack)) in cases.into_iter().enumerate() {
        let (found, _) = replay(attack);
        let [only] = &found[..] else { panic!("case {n}: {found:#?}") };
        assert_eq!(only.code, Code::StatementInvalid, "case {n}");
        assert!(only.what.contains(says), "case {n}: {}", only.what);
    }
}

#[test]
fn an_invalid_statement_excuses_no_release() {
    let found = codes(|l| {
        l.steps(LATE, &["add_bo_as_admin", "leave", "join"]);
        l.read(LATE, 7, &[1]);
    });
    assert_eq!(found, ["release_to_stranger", "statement_invalid"]);
}

#[test]
fn an_honest_custodian_gets_no_finding_for_forks_settlements_or_vouched_statements() {
    let bo = account_of(OF_BO);
    let settle = |l: &mut Made, from| {
        let keep = vec![StatementHash([1; 32])];
        decide(l, Action::SettleChat(ChatBranch { chat: CHAT, from, keep }));
    };
    type Act<'a> = &'a dyn Fn(&mut Made);
    let cases: [(u64, Act); 7] = [
        (0, &|l| {
            invite(l);
            join(l, &[OF_BO, 9]);
            l.put(Event::ChatStatement(link(2, "join")), LATE, |l| {
                l.chat(CHAT);
                l.person(bo, PHONE);
            });
        }),
        (0, &|l| {
            rotate(l, AUTHORITY + 1);
            l.change_account(NEXT, add_device(5, OF_ANNA), &[5, OF_ANNA, OWN]);
            l.last().link().signers.insert(Signer::Authority(authority().id));
        }),
        // Its peers got the statement before the revocation.
        (1, &|l| l.steps(LATE, &["revoke", "add_bo"])),
        // The oldest member acts for an admin whose account is closed.
        (0, &|l| {
            l.steps(LATE, &["add_bo", "close", "closed"]);
            by_bo(l, add(STRANGER, Role::Member));
        }),
        (0, &|l| {
            l.steps(LATE, &["add_bo_as_admin", "remove_bo"]);
            settle(l, 2);
            l.change_chat((LATE, Some(2)), (bo, &[OF_BO]), add(STRANGER, Role::Member));
        }),
        // Without the decision's text, the audit does not know what was discarded.
        (0, &|l| {
            l.steps(LATE, &["add_bo_as_admin", "remove_bo"]);
            settle(l, 2);
            l.last().disclosed_fields.clear();
            l.change_chat((LATE, Some(2)), (bo, &[OF_BO]), add(STRANGER, Role::Member));
        }),
        (0, &|l| {
            l.change_account(NEXT, add_device(5, OF_ANNA), &[5, OF_ANNA, AUTHORITY]);
            let text = l.last().disclosed_fields.last().unwrap().text.clone();
            let proven = evidence::ProvenStatement::read(
                &text,
                quorate_core::crypto::labels::SIGN_ACCOUNT,
                &D,
            );
            let discard = [StatementHash(proven.unwrap().envelope().hash())].into();
            l.change_account((LATE, Some(1)), add_device(6, OF_ANNA), &[6, OF_ANNA, AUTHORITY]);
            decide(l, Action::SettleFork { account: ANNA, discard });
            // Without the settlement, this device would be disputed.
            l.change_chat(NEXT, (ANNA, &[6]), add(bo, Role::Member));
        }),
    ];
    for (n, (vouched, act)) in cases.into_iter().enumerate() {
        let (found, unchecked) = replay(act);
        assert!(found.is_empty(), "case {n}: {found:#?}");
        assert_eq!(unchecked.without_vouchers, vouched, "case {n}");
    }
}

#[test]
fn missing_fields_accuse_nobody_and_leave_only_what_depends_on_them_unchecked() {
    let bo = account_of(OF_BO);
    let promote = |l: &mut Made| by_bo(l, ChatChange::SetRole { account: bo, role: Role::Admin });
    // Whichever statements lose their fields, the rest gives no finding.
    let life = |l: &mut Made| {
        l.steps(LATE, &["add_bo"]);
        l.change_account(NEXT, AccountChange::SetInactivity { months: 6 }, &[OF_ANNA, AUTHORITY]);
        l.read(LATE, 7, &[1]);
        l.steps(LATE, &["close", "closed"]);
        by_bo(l, add(STRANGER, Role::Member));
    };
    let mut log = World::honest().logs.remove(0);
    log.enrol(LATE, OF_BO);
    life(&mut log);
    for last in 0..log.lines.len() {
        for first in [0, last] {
            let (found, _) = replay(|l| {
                life(l);
                l.lines[first..=last].iter_mut().for_each(|line| line.disclosed_fields.clear());
            });
            assert!(found.is_empty(), "{first} to {last}: {found:#?}");
        }
    }
    let lie_without = |kind| {
        replay(|l| {
            l.steps(LATE, &["add_bo"]);
            promote(l);
            erase_fields(l, kind, 1);
        })
    };
    let (found, unchecked) = lie_without(EntryKind::ChatStatement);
    assert_eq!((found.len(), unchecked.without_fields), (0, 3));
    // The chat's rules hold although Anna's account is older than the fields.
    let (found, unchecked) = lie_without(EntryKind::AccountStatement);
    assert_eq!((found.len(), unchecked.without_fields), (1, 4));
}

#[test]
fn the_audit_and_the_report_say_what_was_not_checked() {
    let mut w = World::honest();
    let detail = |w: &World| {
        w.audit().checklist.into_iter().find(|item| item.check == Check::Entries).unwrap().detail
    };
    assert!(!detail(&w).contains("not fully checked"));
    w.logs[0].steps(LATE, &["revoke", "add_bo"]);
    assert!(detail(&w).ends_with("not fully checked: 1"), "{}", detail(&w));
    let figures = report(&w.audit(), &w.parties, &w.files()).figures;
    let figure = figures.iter().find(|f| f.name == "statements_without_vouchers").unwrap();
    assert_eq!((figure.all, figure.each[&custodian("is")]), (Some(1), 0));
}
