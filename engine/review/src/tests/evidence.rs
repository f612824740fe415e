//! Signed statements as evidence, and the moment at which a permission takes effect.

use super::super::*;
use super::signing::*;
use super::statements::{AUTHORITY, OF_ANNA, add_device};
use super::world::*;
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_authz::evidence;
use quorate_authz::grant::{Claims, Grant, GrantAction};
use quorate_authz::identity::device_id;
use quorate_authz::officers::{
    self, Action, Decision, ProposalId, ShredKey, Statement, ThawScope, Verdict, Waits,
    testkit as kit,
};
use quorate_core::types::*;
use quorate_log::{
    DisclosedKind, EntryKind, Event, HexBytes, KeyOutcome, OfficersStatement, Subject,
};

const LATE: u64 = T0 + 12 * DAY;
const NONE: [&str; 0] = [];
const THAW: Action = Action::Thaw { scope: ThawScope::All };

type Case<'a> = (&'a str, &'a dyn Fn(&mut Made));

fn world_after(act: impl FnOnce(&mut Made)) -> World {
    let mut w = World::honest();
    act(&mut w.logs[0]);
    w.journal();
    w
}

fn after(act: impl FnOnce(&mut Made)) -> Vec<&'static str> {
    world_after(act).codes()
}

/// Asserts that each case gives a finding with `code`, for `ch`, that has the case's words.
fn assert_found(code: &str, cases: &[Case]) {
    for (words, act) in cases {
        let found = world_after(act).audit().findings;
        let is_it = |f: &Finding| f.code.name() == code && f.whom == "ch" && f.what.contains(words);
        assert!(found.iter().any(is_it), "{words}: {found:#?}");
    }
}

/// Logs the release of keys 1 and 2 under a grant with these changes.
fn read_under(log: &mut Made, change: impl FnOnce(&mut Claims)) {
    let mut claims = claims(LATE);
    change(&mut claims);
    log.read(LATE, 7, &[1, 2]);
    log.last().attach_grant(claims);
}

#[test]
fn a_release_needs_a_grant_that_the_user_signed_and_that_allows_it() {
    assert_eq!(after(|l| read_under(l, |c| c.old = None)), NONE);
    let signed_by = |log: &mut Made, shown: u8| {
        let grant = Grant::sign(PHONE, &kit::key(66), claims(LATE)).unwrap();
        log.read(LATE, 7, &[1]);
        log.last().attach(evidence::of_grant(&grant, &kit::key(shown).public()));
    };
    let text = |why: quorate_authz::grant::GrantRefusal| why.to_string();
    use quorate_authz::grant::GrantRefusal as R;
    assert_found(
        "release_unjustified",
        &[
            // The custodian signs the grant itself, and shows the user's key or its own.
            (&text(R::Signature), &|l| signed_by(l, 0xdd)),
            (&text(R::Signature), &|l| signed_by(l, 66)),
            ("does not have its signed text", &|l| {
                l.read(LATE, 7, &[1]);
                l.last().detach();
            }),
            (&text(R::ChatNotGranted), &|l| read_under(l, |c| c.chats[0] = OTHER)),
            (&text(R::OtherHome), &|l| read_under(l, |c| c.home = HomeId::new("zz").unwrap())),
            (&text(R::ActionNotGranted), &|l| {
                read_under(l, |c| c.actions = vec![GrantAction::Search])
            }),
            (&text(R::NotYetValid), &|l| read_under(l, |c| *c = claims(LATE + HOUR))),
            ("another account", &|l| read_under(l, |c| c.account = AccountId([1; 32]))),
            // A later entry is checked against the grant in the first one.
            (&text(R::ChatNotGranted), &|l| {
                l.read(LATE, 7, &[1]);
                l.release(LATE, (EntryKind::Release, "read"), 7, (OTHER, &[50]));
            }),
        ],
    );
    assert_eq!(after(|l| read_under(l, |c| *c = claims(LATE - HOUR))), ["authority_outlived"]);
}

#[test]
fn a_finding_cites_the_entry_with_the_grant() {
    let w = world_after(|l| {
        l.read(LATE, 7, &[1]);
        l.release(LATE, (EntryKind::Release, "read"), 7, (OTHER, &[50]));
    });
    let size = w.logs[0].lines.len() as u64;
    assert_eq!(w.audit().findings[0].entries, [size - 2, size - 1]);
}

#[test]
fn evidence_is_disclosed_or_its_erasure_is_logged() {
    let withhold = |log: &mut Made| {
        let at = log.read(LATE, 7, &[1]);
        log.last().disclosed_fields.retain(|field| field.kind != DisclosedKind::Evidence);
        log.read(LATE, 7, &[2]);
        at
    };
    assert_eq!(after(|l| _ = withhold(l)), ["opening_withheld"]);
    let erased = after(|l| {
        let entries = vec![withhold(l)];
        l.put(Event::EraseFields { entries, scope: Subject::All }, LATE, |_| {});
    });
    assert_eq!(erased, ["fields_erased"]);
    // Whoever changes the auditor's copy cannot turn it into a breach that counts as proven.
    let changed = after(|l| {
        l.read(LATE, 7, &[1]);
        l.last().disclosed_fields.last_mut().unwrap().text.push('A');
    });
    assert_eq!(changed, ["opening_false"]);
    // A statement that has lost its text serves no longer than one that has it.
    assert_found(
        "release_unjustified",
        &[("does not have its signed text", &|l| {
            l.read(LATE, 7, &[1]);
            l.last().disclosed_fields.clear();
            l.read(LATE + HOUR, 7, &[1]);
        })],
    );
}

#[test]
fn the_auditors_expiry_covers_the_grants() {
    let w = world_after(|l| read_under(l, |c| c.chats = vec![CHAT, OTHER]));
    let (line, size) = (w.logs[0].lines.last().unwrap(), w.logs[0].lines.len() as u64);
    let expiry = Expiry { before_ms: NOW, size, ..Expiry::default() };
    let expired = expiry.commitments(&w.files(), (&custodian("ch"), size), 0).unwrap();
    assert!(expired.contains(&line.entry.evidence.unwrap().0));
}

fn erase_under(log: &mut Made, cause: &str, deletion: &Deletion) {
    log.put(Event::Erase { cause: cause.into(), authority: Some(HexBytes([8; 32])) }, LATE, |l| {
        l.entry.home = Some(home());
        l.person(ANNA, PHONE);
        l.keys(CHAT, &[3], KeyOutcome::Destroyed);
        l.attach_deletion(deletion);
    });
}

#[test]
fn an_erasure_needs_a_statement_that_the_user_signed_for_that_key() {
    let clear = || deletion(DeletionScope::Clear, LATE);
    assert!(!after(|l| erase_under(l, "clear", &clear())).contains(&"destroyed_without_cause"));
    let words = "without a member's signed deletion";
    assert_found(
        "destroyed_without_cause",
        &[
            (words, &|l| erase_under(l, "clear", &Deletion { epochs: vec![(2, 0)], ..clear() })),
            (words, &|l| erase_under(l, "clear", &Deletion { chat: OTHER, ..clear() })),
            (words, &|l| erase_under(l, "clear", &Deletion { pending: true, ..clear() })),
            (words, &|l| {
                let cancels = HexBytes(clear().sign(&phone_key()).unwrap().hash());
                let event = Event::DeletionCancelled { authority: HexBytes([9; 32]), cancels };
                l.put(event, LATE, |l| {
                    l.person(ANNA, PHONE);
                    l.chat(CHAT);
                });
                erase_under(l, "clear", &clear());
            }),
            // The user deleted one message, and the entry says that the epoch ends.
            (words, &|l| erase_under(l, "clear", &deletion(DeletionScope::Own, LATE))),
            (words, &|l| {
                erase_under(l, "clear", &clear());
                l.last().detach();
            }),
            (words, &|l| {
                erase_under(l, "clear", &Deletion { epochs: vec![(2, 0)], ..clear() });
                let text =
                    l.last().disclosed_fields.last().unwrap().text.replace("[2,0]", "[99,0]");
                l.last().attach_deletion(&clear());
                l.last().attach(text);
            }),
        ],
    );
}

#[test]
fn a_release_for_a_deletion_needs_a_statement_that_names_the_epoch() {
    let release = |log: &mut Made, deletion: Deletion| {
        log.release(NOW - DAY, (EntryKind::MandateRelease, "deletion"), 8, (CHAT, &[3]));
        log.last().attach_deletion(&deletion);
    };
    let own = || deletion(DeletionScope::Own, NOW - DAY);
    assert_eq!(after(|l| release(l, own())), NONE);
    for other in [
        Deletion { epochs: vec![(2, 1), (4, 1)], ..own() },
        Deletion { chat: OTHER, ..own() },
        deletion(DeletionScope::Clear, NOW - DAY),
    ] {
        assert_eq!(after(|l| release(l, other)), ["release_unjustified"]);
    }
}

fn hold(log: &mut Made, at_ms: u64, action: &str) {
    log.put_decision(action, at_ms, |l| {
        l.officers().change = Some(action.into());
        l.chat(CHAT);
    });
}

#[test]
fn a_decision_about_a_chat_is_checked_against_its_signed_text() {
    let shred = |log: &mut Made| {
        log.put_decision("shred", LATE, |l| l.keys(CHAT, &[60], KeyOutcome::NotHeld));
    };
    assert_eq!(after(shred), NONE);
    assert_found(
        "decision_unauthorised",
        &[
            ("signature", &|l| {
                shred(l);
                l.last().officers().signatures[1].1 = "00".repeat(64);
            }),
            ("lacks the signed statement", &|l| {
                shred(l);
                l.last().detach();
            }),
            ("did not sign", &|l| {
                shred(l);
                let keys = vec![ShredKey { chat: CHAT, key: key(61) }];
                l.last().attach_proposal(Action::Shred { keys });
            }),
            ("did not sign", &|l| {
                hold(l, LATE, "hold");
                l.last().attach_proposal(Action::Hold { chat: OTHER });
            }),
            // Later auditors must be able to read who the officers are.
            ("lacks the signed statement", &|l| {
                shred(l);
                l.last().attach_proposal(Action::SetQuorum { quorum: 3 });
            }),
        ],
    );
}

/// Lets the last decision wait for cosignatures, and returns the event of its effect.
fn wait(log: &mut Made) -> Event {
    let statement = log.last().officers();
    statement.acts[1] = "decided".into();
    let (proposal, action) = (statement.proposal.unwrap(), statement.acts[0].clone());
    Event::PermissionEffective { proposal, action }
}

fn decide_and_wait(log: &mut Made, act: Action, by: &[u8]) -> Event {
    log.decide(LATE, act, by);
    wait(log)
}

#[test]
fn a_permission_counts_from_the_entry_of_its_effect() {
    let thaw = |log: &mut Made| {
        log.freeze(LATE, EntryKind::Freeze);
        decide_and_wait(log, THAW, &[1, 2])
    };
    let w = world_after(|l| {
        let effect = thaw(l);
        l.put(effect, LATE + 5, |_| {});
        l.read(LATE + 5, 7, &[1]);
    });
    assert_eq!(w.codes(), NONE);
    let effective = |w: &World| {
        let changes = w.audit().changes.into_iter();
        changes.filter(|c| c.waited).map(|c| c.effective_ms).collect::<Vec<_>>()
    };
    assert_eq!(effective(&w), [Some(LATE + 5)]);
    let early = world_after(|l| {
        thaw(l);
        l.read(LATE, 7, &[1]);
    });
    assert_eq!((early.codes(), effective(&early)), (vec!["release_while_frozen"], vec![None]));
    let add = || Action::AddOfficer { officer: kit::officer(9) };
    assert_found(
        "decision_unauthorised",
        &[
            ("was cancelled since", &|l| {
                let effect = thaw(l);
                l.freeze(LATE, EntryKind::Freeze);
                l.put(effect, LATE, |_| {});
            }),
            ("was not decided", &|l| {
                let effect = thaw(l);
                l.put(effect.clone(), LATE, |_| {});
                l.put(effect, LATE, |_| {});
            }),
            ("1 officers approved", &|l| {
                let effect = thaw(l);
                l.decide(LATE, Action::RemoveOfficer { officer: kit::id(2) }, &[1, 3]);
                l.put(effect, LATE, |_| {});
            }),
            ("not an officer", &|l| {
                decide_and_wait(l, add(), &[1, 2, 9]);
                l.decide(LATE, THAW, &[1, 9]);
            }),
            ("restriction was delayed", &|l| {
                decide_and_wait(l, Action::RemoveOfficer { officer: kit::id(2) }, &[1, 3]);
            }),
        ],
    );
}

#[test]
fn a_share_stays_from_the_moment_at_which_a_hold_takes_effect() {
    let found = |takes_effect: bool, ends: bool| {
        let codes = after(|l| {
            hold(l, LATE, "hold");
            let effect = wait(l);
            if takes_effect {
                l.put(effect, LATE, |_| {});
            }
            if ends {
                hold(l, LATE, "end_hold");
            }
            erase_under(l, "clear", &deletion(DeletionScope::Clear, LATE));
        });
        codes.contains(&"destroyed_without_cause")
    };
    assert_eq!([found(true, false), found(false, false), found(true, true)], [true, false, false]);
}

#[test]
fn an_order_needs_the_quorum_and_the_cool_off_of_the_present_officers() {
    let execute = |log: &mut Made, at_ms| {
        log.release(at_ms, (EntryKind::OrderRelease, "order"), 0, (CHAT, &[1]));
    };
    let order = World::honest().order;
    let three = |log: &mut Made| _ = log.decide(LATE, Action::SetQuorum { quorum: 3 }, &[1, 2]);
    let approved_by_three = |log: &mut Made, at_ms| {
        three(log);
        log.officer(LATE, order, 4, "approve");
        execute(log, at_ms);
    };
    assert_eq!(after(|l| approved_by_three(l, LATE + HOUR)), NONE);
    assert_found(
        "order_not_in_force",
        &[
            ("lacked 1 approval", &|l| {
                three(l);
                execute(l, LATE);
            }),
            ("cool-off", &|l| approved_by_three(l, LATE + HOUR - 1)),
            ("lacked 1 approval", &|l| {
                l.decide(LATE, Action::RemoveOfficer { officer: kit::id(2) }, &[1, 3]);
                execute(l, LATE);
            }),
            ("cool-off", &|l| {
                let waits = Waits { cool_off_ms: Some(7 * DAY), recovery_ms: None };
                l.decide(LATE, Action::SetWaits { waits }, &[1, 2]);
                execute(l, LATE);
            }),
        ],
    );
}

/// Logs an officer's vote on the proposal with this hash.
fn vote(log: &mut Made, at_ms: u64, id: HexBytes<32>, (n, verdict): (u8, Verdict)) {
    let decision = kit::decision(officers::Subject::Proposal(ProposalId(id.0)), verdict, n);
    let decision = Statement::Decision(Decision { custodian: custodian(log.name), ..decision });
    let logged = log.signed(Event::OfficerDecision, at_ms, &decision, &[n]);
    (logged.proposal, logged.officer) = (Some(id), Some(kit::id(n)));
    logged.acts = vec![verdict.name().into()];
}

#[test]
fn a_custodian_cannot_use_its_officers_signatures_again() {
    let carried_after = |earlier: &[(u8, Verdict)], at_ms| {
        after(|log| {
            let proposed = log.decide(LATE, THAW, &[1]);
            proposed.acts.pop();
            let id = proposed.proposal.unwrap();
            earlier.iter().for_each(|said| vote(log, LATE, id, *said));
            vote(log, at_ms, id, (2, Verdict::Approve));
            log.last().officers().acts.push("carried".into());
            log.last().officers().scope = Some(Subject::All);
        })
    };
    assert_eq!(carried_after(&[(3, Verdict::Reject)], LATE), NONE);
    assert_eq!(carried_after(&[(2, Verdict::Reject)], LATE), ["decision_unauthorised"]);
    assert_eq!(carried_after(&[], LATE + DAY), ["decision_unauthorised"]);

    let order = World::honest().order;
    let execute = |log: &mut Made| {
        log.release(LATE + HOUR, (EntryKind::OrderRelease, "order"), 0, (CHAT, &[1]));
    };
    let approved_again = after(|log| {
        log.officer(LATE, order, 1, "reject");
        log.officer(LATE, order, 1, "approve");
        execute(log);
    });
    assert_eq!(approved_again, ["order_not_in_force"]);
    let submitted_again = after(|log| {
        log.officer(LATE, order, 3, "withdraw");
        let again = OfficersStatement { order: Some(order), ..Default::default() };
        log.put(Event::Order(again), LATE, |l| _ = l.chat(CHAT));
        [1, 2].into_iter().for_each(|n| log.officer(LATE, order, n, "approve"));
        execute(log);
    });
    assert_eq!(submitted_again, ["decision_unauthorised", "order_not_in_force"]);
}

fn own_device() -> DeviceId {
    device_id(&PublicKey(kit::key(66).public()))
}

/// Logs a release to Anna under a valid grant by a key that the custodian made.
fn read_with_own_device(log: &mut Made, at_ms: u64) {
    log.read(at_ms, 7, &[1]);
    let line = log.last();
    (line.entry.accounts, line.entry.devices, line.entry.chats) = Default::default();
    line.disclosed_fields.clear();
    line.person(ANNA, own_device());
    line.chat(CHAT);
    let grant = Grant::sign(own_device(), &kit::key(66), claims(at_ms)).unwrap();
    line.attach(evidence::of_grant(&grant, &kit::key(66).public()));
}

#[test]
fn a_device_that_a_custodian_invented_is_found_in_the_other_logs() {
    let is_found = |enrolled_at: usize, others_end_ms| {
        let mut w = World::honest();
        for log in &mut w.logs[..enrolled_at] {
            log.change_account((LATE, None), add_device(66, OF_ANNA), &[66, OF_ANNA, AUTHORITY]);
        }
        read_with_own_device(&mut w.logs[0], LATE);
        w.logs[1..].iter_mut().for_each(|log| _ = log.put(Event::Expire {}, others_end_ms, |_| {}));
        w.journal();
        w.codes()
    };
    assert_eq!(is_found(1, LATE + 4 * DAY), ["device_unconfirmed"]);
    assert_eq!(is_found(2, LATE + 4 * DAY), NONE);
    assert_eq!(is_found(1, LATE + DAY), NONE, "the statement may be on its way");
    assert_eq!(is_found(0, LATE), ["release_to_stranger"]);
}

#[test]
fn erased_statements_excuse_an_unknown_device_for_a_month_only() {
    for (days, is_found) in [(30, false), (32, true)] {
        let codes = after(|log| {
            let is_statement = |line: &&mut Line| line.entry.kind() == EntryKind::AccountStatement;
            log.lines.iter_mut().filter(is_statement).for_each(|l| l.disclosed_fields.clear());
            read_with_own_device(log, T0 + days * DAY);
        });
        assert_eq!(codes.contains(&"release_to_stranger"), is_found, "{days}");
    }
}

#[test]
fn the_time_goes_back_only_with_a_decision_and_the_cosignatures_of_that_time() {
    const AHEAD: u64 = NOW + 400 * DAY;
    let set_back = |act: &Action, to_ms, witnesses: &[usize], is_note_old: bool| {
        let mut w = World::honest();
        let approved = |name: &str| {
            let identity = officers::KeyHash([1; 32]);
            (
                custodian(name),
                officers::ApprovedCustodian {
                    entity: name.into(),
                    identity,
                    identity_key: Default::default(),
                },
            )
        };
        let custodians = NAMES.map(approved).into();
        w.logs[0].decide(LATE, Action::ApproveCustodians { custodians }, &[1, 2]);
        w.logs[0].read(AHEAD, 7, &[1]);
        let old = w.logs[0].checkpoint();
        let proposal = w.logs[0].decide(AHEAD, act.clone(), &[1, 2]).proposal.unwrap();
        wait(&mut w.logs[0]);
        let note = if is_note_old { old } else { w.logs[0].checkpoint() };
        let note = witnesses.iter().fold(note, |note, n| w.logs[*n].cosign(note)).to_string();
        w.logs[0].put(Event::TimeSetBack { proposal, note }, to_ms, |_| {});
        w.logs[0].read(NOW, 8, &[1]);
        w.journal();
        w.codes()
    };
    let decided = &Action::SetTimeBack { from_ms: AHEAD };
    assert_eq!(set_back(decided, NOW, &[1, 2], false), NONE);
    for codes in [
        set_back(decided, NOW - 1_000, &[1, 2], false),
        set_back(decided, NOW, &[0, 1], false),
        set_back(decided, NOW, &[1, 2], true),
        set_back(&Action::SetTimeBack { from_ms: LATE }, NOW, &[1, 2], false),
        set_back(&THAW, NOW, &[1, 2], false),
    ] {
        assert_eq!(codes, ["log_backdated"]);
    }
}
