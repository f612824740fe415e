//! Each attack produces exactly its own finding code, and the honest deployment is clean.

use super::super::*;
use super::statements::{AUTHORITY, OF_ANNA};
use super::world::*;
use quorate_authz::budget::ACCOUNT_BUDGET;
use quorate_authz::identity::AccountChange;
use quorate_core::types::*;
use quorate_log::publish::{TlogPolicy, log_vkey, witness_vkey};
use quorate_log::{Event, *};
use quorate_protocol::peer::Receipt;

#[test]
fn an_honest_world_is_clean_and_every_figure_is_right() {
    let mut w = World::honest();
    let audit = w.audit();
    assert!(audit.clean(), "{:#?}\n{:?}", audit.findings, audit.inconclusive);
    assert_eq!((audit.receipts, audit.logs.len()), (Some(8), 3));
    let ch = &audit.logs[&custodian("ch")];
    assert_eq!((ch.read, ch.shares, ch.since), (true, 6, None));
    let t = &ch.tally;
    assert_eq!((t.released["read"], t.released["order"]), (3, 2));
    assert_eq!((t.freezes, t.thaws, t.destroyed), (1, 1, 1));
    assert_eq!(t.order_keys_beyond, 1);
    let fate = t.orders[&w.order];
    assert_eq!(fate.approved_ms, Some(T0 + 6 * DAY + 2));
    assert_eq!(fate.executed_ms, Some(T0 + 8 * DAY));
    let margins: Vec<_> = audit.margins.iter().map(|m| (m.margin, m.keys)).collect();
    assert_eq!(margins, [(Some(1), 6)]);
    // The log grows and keeps its earlier entries.
    w.audited();
    w.logs[0].store(T0 + 11 * DAY, OTHER, &[51]);
    for log in &mut w.logs[1..] {
        log.store(T0 + 11 * DAY, OTHER, &[51]);
    }
    let audit = w.audit();
    assert!(audit.clean(), "{:#?}", audit.findings);
    let before = w.logs[0].lines.len() as u64 - 1;
    assert_eq!(audit.logs[&custodian("ch")].since, Some(before));
}

/// Applies `attack` to the honest world, journals the receipts and audits it.
fn after(attack: impl FnOnce(&mut World)) -> Vec<&'static str> {
    let mut w = World::honest();
    attack(&mut w);
    w.journal();
    w.codes()
}

const LATE: u64 = T0 + 12 * DAY;

/// A test case's name and mutation.
type Case<'a> = (&'a str, &'a dyn Fn(&mut Made));

#[test]
#[ignore = "slow"]
fn a_release_that_the_log_itself_forbids_is_found() {
    let how = (EntryKind::Release, "read");
    assert_eq!(
        after(|w| {
            w.logs[0].read(LATE, 7, &[1, 2]);
        }),
        [""; 0]
    );
    let cases: [Case; 14] = [
        ("release_while_frozen", &|l| {
            l.freeze(LATE, EntryKind::Freeze);
            l.read(LATE, 7, &[1]);
        }),
        ("release_after_destruction", &|l| {
            l.read(LATE, 7, &[0]);
        }),
        ("release_of_foreign_share", &|l| {
            l.read(LATE, 7, &[99]);
        }),
        ("release_of_foreign_share", &|l| {
            l.release(LATE, how, 7, (OTHER, &[1]));
        }),
        ("release_to_stranger", &|l| {
            l.steps(LATE, &["leave"]);
            l.read(LATE, 7, &[1]);
        }),
        ("release_to_stranger", &|l| {
            l.steps(LATE, &["revoke"]);
            l.read(LATE, 7, &[1]);
        }),
        ("release_to_stranger", &|l| {
            l.recover(LATE, true);
            l.read(LATE, 7, &[1]);
        }),
        ("authority_outlived", &|l| {
            l.read(LATE, 7, &[1]);
            l.read(LATE + HOUR, 7, &[1]);
        }),
        // The replay has dropped this grant of some days ago, and the entry does not show it again.
        ("release_unjustified", &|l| {
            l.read(LATE, 1, &[1]);
        }),
        ("release_unjustified", &|l| {
            l.read(LATE, 7, &[1]);
            l.last().detach();
            (l.last().entry.accounts, l.last().entry.devices) = (Vec::new(), Vec::new());
            l.last().disclosed_fields.retain(|field| field.kind == DisclosedKind::Chat);
        }),
        ("mandate_exceeded", &|l| {
            for n in 0..9 {
                let how = (EntryKind::MandateRelease, "deletion");
                l.release(NOW - DAY + n, how, 8, (CHAT, &[1]));
            }
        }),
        ("budget_exceeded", &|l| {
            for _ in 0..=ACCOUNT_BUDGET.capacity / 4 {
                l.read(LATE, 7, &[1, 2, 3, 4]);
            }
        }),
        ("release_after_destruction", &|l| {
            l.put_decision("shred", LATE, |l| l.keys(CHAT, &[60], KeyOutcome::NotHeld));
            l.store(LATE, CHAT, &[60]);
            l.put(Event::Abandon {}, LATE, |l| l.keys(CHAT, &[60], KeyOutcome::Destroyed));
        }),
        ("log_backdated", &|l| {
            l.put_decision("shred", T0, |l| l.entry.refused = Some("no".into()));
        }),
    ];
    for (n, (code, attack)) in cases.into_iter().enumerate() {
        assert_eq!(after(|w| attack(&mut w.logs[0])), [code], "case {n}");
    }
}

#[test]
#[ignore = "slow"]
fn an_order_is_executed_as_approved_or_it_is_found() {
    let give = |w: &mut World, at_ms: u64, chat, keys: &[u8]| {
        w.logs[0].release(at_ms, (EntryKind::OrderRelease, "order"), 0, (chat, keys));
    };
    assert_eq!(after(|w| give(w, LATE, CHAT, &[1])), [""; 0]);
    let wider = after(|w| give(w, LATE, OTHER, &[50]));
    assert_eq!(wider, ["order_wider_than_approved"]);
    // Epochs of long after the dates.
    for key in [80, 81] {
        let wider = after(|w| {
            for log in &mut w.logs {
                log.store(T0 + 13 * DAY, CHAT, &[80]);
                log.store(T0 + 14 * DAY, CHAT, &[81]);
            }
            give(w, T0 + 14 * DAY, CHAT, &[key]);
        });
        assert_eq!(wider, ["order_wider_than_approved"], "{key}");
    }
    // A new key has the dates of its epoch, whenever it was stored.
    for (key, found) in [(4, &wider[..]), (104, &wider), (101, &[])] {
        let replaced = after(|w| {
            w.logs.iter_mut().for_each(|log| log.store(LATE, CHAT, &[101, 104]));
            give(w, LATE, CHAT, &[key]);
        });
        assert_eq!(replaced, found, "{key}");
    }
    // Its own date shows that this key replaces none of the second epoch.
    let later = after(|w| {
        for log in &mut w.logs {
            log.store(LATE, CHAT, &[101]);
            log.last().entry.keys[0].terms = Some(quorate_core::types::KeyTerms::first(Some(LATE)));
        }
        give(w, LATE, CHAT, &[101]);
    });
    assert_eq!(later, wider);
    let not_in_force: [&dyn Fn(&mut World); 4] = [
        // The order has expired.
        &|w| give(w, T0 + 16 * DAY, CHAT, &[1]),
        &|w| {
            let id = w.order;
            w.logs[0].officer(LATE, id, 1, "reject");
            give(w, LATE, CHAT, &[1]);
        },
        &|w| {
            let id = w.order;
            w.logs[0].officer(LATE, id, 3, "withdraw");
            give(w, LATE, CHAT, &[1]);
        },
        // In its cool-off: the second approval comes again.
        &|w| {
            let id = w.order;
            w.logs[0].officer(LATE, id, 1, "reject");
            w.logs[0].officer(LATE, id, 4, "approve");
            give(w, LATE + HOUR - 1, CHAT, &[1]);
        },
    ];
    for (n, attack) in not_in_force.into_iter().enumerate() {
        assert_eq!(after(attack), ["order_not_in_force"], "case {n}");
    }
    assert_eq!(after(|w| w.orders.clear()), ["signed_order_missing"]);
    let unknown = after(|w| {
        give(w, LATE, CHAT, &[1]);
        let Event::OrderRelease(release) = &mut w.logs[0].last().entry.event else { panic!() };
        release.authority = HexBytes([9; 32]);
    });
    assert_eq!(unknown, ["release_unjustified"]);
}

#[test]
fn a_log_that_was_rewritten_since_the_last_audit_is_found() {
    let rewritten = |attack: &dyn Fn(&mut Vec<Line>)| {
        let mut w = World::honest();
        w.audited();
        attack(&mut w.logs[2].lines);
        for (n, line) in w.logs[2].lines.iter_mut().enumerate() {
            line.entry.index = n as u64;
        }
        w.codes()
    };
    assert_eq!(rewritten(&|_| {}), [""; 0]);
    let changed = rewritten(&|lines| lines[2].entry.reason = Some("another".into()));
    let dropped = rewritten(&|lines| drop(lines.remove(3)));
    let swapped = rewritten(&|lines| lines.swap(2, 3));
    let cut = rewritten(&|lines| lines.truncate(lines.len() - 1));
    for found in [changed, dropped, swapped, cut] {
        assert!(found.contains(&"log_rewritten"), "{found:?}");
    }
}

#[test]
fn a_release_without_an_entry_and_a_rewritten_one_are_found_by_their_receipts() {
    // The custodian releases a share without logging it.
    let mut w = World::honest();
    let mut patched = w.logs[0].clone();
    patched.read(LATE, 7, &[1]);
    w.receipts.extend(patched.lines.last().map(|l| patched.receipt(l)));
    assert_eq!(w.codes(), ["receipt_unproven"]);
    w.logs[0].store(LATE + 1, CHAT, &[6]);
    assert!(w.codes().contains(&"receipt_contradicted"));
    // For one minute the entry may still appear, so the audit is inconclusive.
    let mut w = World::honest();
    let mut patched = w.logs[0].clone();
    patched.read(NOW - 30_000, 7, &[1]);
    w.receipts.extend(patched.lines.last().map(|l| patched.receipt(l)));
    assert!(w.codes().is_empty());
    let early = w.audit();
    assert!(!early.clean() && early.inconclusive[0].what.contains("has not published"));
    // The custodian logged the entry but changed it before the first audit.
    let mut w = World::honest();
    let at = w.logs[0].lines.iter().position(|l| l.entry.event.release().is_some());
    w.logs[0].lines[at.unwrap()].entry.reason = Some("drill".into());
    assert_eq!(w.codes(), ["receipt_contradicted"]);
}

#[test]
fn a_home_that_hides_receipts_or_invents_one_is_found() {
    let mut w = World::honest();
    let hidden = w.receipts.pop_first().unwrap();
    assert_eq!(w.codes(), ["release_without_receipt"]);
    w.receipts.insert(hidden.clone());
    let mut invented = hidden.clone();
    invented.entry += 1;
    w.receipts.insert(invented);
    assert_eq!(w.codes(), ["receipt_invented"]);
    // Signed, but by another custodian's key.
    let mut w = World::honest();
    let entry = EntryRef { index: 1, leaf: [1; 32], time_ms: T0 };
    let key = w.logs[1].key();
    let stolen = Receipt::sign(&D, custodian("ch"), &entry, RequestId([1; 16]), &key);
    w.receipts.insert((&stolen).into());
    assert_eq!(w.codes(), ["receipt_invented"]);
}

#[test]
fn the_audit_names_who_allows_key_files() {
    let mut w = World::honest();
    w.parties[1].allows_key_file = true;
    assert_eq!(Vec::from_iter(w.audit().key_files), ["ch"]);
}

#[test]
fn custodians_that_are_one_are_found() {
    let moved = |change: &dyn Fn(&mut World)| {
        let mut w = World::honest();
        change(&mut w);
        w.codes()
    };
    // One owner buys another; case and spaces do not hide it.
    let bought = moved(&|w| w.parties[2].entity = "keys  of CH".into());
    assert_eq!(bought, ["one_custodian", "opens_together"]);
    let one_ca = moved(&|w| w.parties[2].ca = w.parties[1].ca.clone());
    assert_eq!(one_ca, ["one_custodian", "opens_together"]);
    let one_key = moved(&|w| {
        w.parties[2].keys.present.as_mut().unwrap().witness_key =
            w.logs[0].key_period().witness_key;
    });
    assert_eq!(one_key, ["one_custodian", "opens_together"]);
    let one_law = moved(&|w| w.parties[3].jurisdiction = "ch".into());
    assert_eq!(one_law, ["opens_together"]);
    let bloc = moved(&|w| {
        let mut revision = quorate_authz::officers::testkit::revision(1, &policy());
        for member in revision.members.values_mut().skip(1) {
            member.blocs.insert("north".into());
        }
        super::tenure::accept(w, &NAMES, LATE, &revision);
    });
    assert_eq!(bloc, ["opens_together"]);
    let near = moved(&|w| w.parties[1].jurisdiction = "ae".into());
    assert_eq!(near, ["near_home"]);
}

#[test]
fn shares_that_are_silently_lost_and_policies_that_nobody_approved_are_found() {
    let mut w = World::honest();
    w.logs[0].store(LATE, CHAT, &[70]);
    assert_eq!(w.codes(), ["key_lost"]);
    w.logs[1].store(LATE, CHAT, &[70]);
    assert_eq!(w.codes(), ["margin_lost"]);
    let mut w = World::honest();
    w.logs[2].lines[1].entry.refused = Some("no".into());
    assert_eq!(w.codes(), ["policy_not_approved"]);
}

#[test]
fn an_incomplete_admin_key_is_a_note_unless_a_log_calls_it_a_content_key() {
    let mut w = World::honest();
    let margins = w.audit().margins;
    for holder in 0..2 {
        w.logs[holder].store(LATE, CHAT, &[70]);
        w.logs[holder].last().entry.keys[0].epoch = Some(KeyEpoch::Admin(70));
        let audit = w.audit();
        assert!(audit.clean(), "{:#?}", audit.findings);
        assert!(audit.findings.iter().any(|f| f.code == Code::AdminKeyIncomplete));
        assert_eq!(audit.margins, margins);
    }
    w.logs[1].last().entry.keys[0].epoch = Some(KeyEpoch::Content(70));
    assert_eq!(w.codes(), ["margin_lost"]);
}

#[test]
fn disclosed_fields_are_erased_openly_or_they_are_withheld() {
    let mut w = World::honest();
    let at = w.logs[0].lines.len() - 1;
    w.logs[0].lines[at].disclosed_fields.clear();
    assert_eq!(w.codes(), ["opening_withheld"]);
    let erasure = Event::EraseFields { entries: vec![at as u64], scope: Subject::All };
    w.logs[0].put(erasure, LATE, |_| {});
    assert_eq!(w.codes(), ["fields_erased"]);
    w.logs[1].lines[at].disclosed_fields[0].value = HexBytes([1; 32]);
    assert_eq!(w.codes(), ["fields_erased", "opening_false"]);
}

/// A policy that trusts a log once both peers have cosigned it.
fn both_others() -> TlogPolicy {
    let (mut logs, mut witnesses) = (String::new(), String::new());
    for log in &World::honest().logs {
        let (id, public) = (custodian(log.name), log.key().public());
        logs += &format!("log {}\n", log_vkey(&D, &id, public));
        witnesses += &format!("witness {id} {}\n", witness_vkey(&D, &id, public));
    }
    let quorum = "group others 2 ch is sg\nquorum others\n";
    TlogPolicy::parse((logs + &witnesses + quorum).as_bytes()).unwrap()
}

/// Audits `w` with its first log cosigned by `by` and the other logs fully cosigned.
fn shown(w: &World, by: &[&str]) -> Vec<&'static str> {
    let mut files = w.files();
    for (n, log) in w.logs.iter().enumerate() {
        let mut note = log.checkpoint();
        for witness in w.logs.iter().filter(|o| n > 0 || by.contains(&o.name)) {
            note = witness.cosign(note);
        }
        let file = log_file(&custodian(log.name), "checkpoint");
        files.0.insert(file, note.to_string().into());
    }
    let examined = examine(&AuditRequest {
        threads: 2,
        files: &files,
        parties: &w.parties,
        trust: &both_others(),
        results: None,
        registers: &registers(&[]),
        period: Period::ALL,
    });
    let found = examined.unwrap().findings;
    let found = found.iter().filter(|f| f.counts()).map(|f| f.code.name());
    found.collect()
}

/// Split view: the second auditor's log omits the executed order. An honest witness signs only one
/// history (`no_witness_signs_two_histories`); a malicious one signs both.
#[test]
fn of_two_auditors_who_are_shown_two_logs_one_at_least_finds_it() {
    let one = World::honest();
    let mut other = one.clone();
    let kept = |l: &Line| l.entry.kind() != EntryKind::OrderRelease;
    other.logs[0].lines.retain(kept);
    for (n, line) in other.logs[0].lines.iter_mut().enumerate() {
        line.entry.index = n as u64;
    }
    other.journal();
    assert_eq!(shown(&one, &["is", "sg"]), [""; 0]);
    let no = ["log_not_believed"];
    assert_eq!(shown(&other, &["ch", "is"]), no, "its own cosignature does not count");
    // In every case the two logs have only two honest cosignatures in total.
    for (first, second) in [
        (&["is", "sg"][..], &[][..]),
        (&["is"], &["sg"]),
        (&["is", "sg"], &["sg"]),
        (&["is"], &["is", "sg"]),
    ] {
        let (a, b) = (shown(&one, first), shown(&other, second));
        assert!(a == no || b == no, "{first:?} {a:?}, {second:?} {b:?}");
    }
    // If both witnesses are malicious, neither auditor detects the fork.
    assert_eq!(shown(&other, &["is", "sg"]), [""; 0]);
}

#[test]
fn an_account_is_closed_only_with_cause_and_gets_no_shares_afterwards() {
    let codes = |change: &str, reads: bool| {
        after(|w| {
            let (log, months) = (&mut w.logs[0], AccountChange::SetInactivity { months: 6 });
            match change {
                "close" => log.steps(LATE, &[change]),
                _ => log.change_account((LATE, None), months, &[OF_ANNA, AUTHORITY]),
            }
            log.steps(LATE, &["closed"]);
            if reads {
                w.logs[0].read(LATE, 77, &[5]);
            }
        })
    };
    assert_eq!(codes("close", false), [""; 0]);
    assert_eq!(codes("set_inactivity", false), ["decision_unauthorised"]);
    assert_eq!(codes("close", true), ["release_to_stranger"]);
}

#[test]
fn a_recovery_with_the_code_undoes_a_closing_but_no_revocation() {
    let codes = |steps: &[&str], recovers: bool| {
        after(|w| {
            w.logs[0].steps(LATE, steps);
            if recovers {
                w.logs[0].recover(LATE, false);
            }
            w.logs[0].read(LATE, 7, &[1]);
        })
    };
    assert_eq!(codes(&["close"], true), [""; 0]);
    assert_eq!(codes(&["close"], false), ["release_to_stranger"]);
    assert_eq!(codes(&["close", "revoke"], true), ["release_to_stranger"]);
}

#[test]
fn releases_to_a_restore_drill_need_no_receipt_and_are_listed_and_checked() {
    let with = |how, keys: &[u8]| {
        let mut w = World::honest();
        w.logs[0].release(LATE, how, 7, (CHAT, keys));
        w.logs[0].release(LATE + 1, how, 7, (CHAT, keys));
        w
    };
    let drill = with((EntryKind::Release, RESTORE_DRILL), &[1, 2]).audit();
    assert!(drill.findings.is_empty(), "{:?}", drill.findings);
    let listed = Vec::from_iter(drill.changes.iter().filter(|c| c.kind == RESTORE_DRILL));
    assert!(matches!(&listed[..], [one] if one.what.contains("4 shares")), "{listed:?}");
    // A home can state the reason `drill` itself, so that excuses nothing.
    assert!(with((EntryKind::Release, "drill"), &[1]).codes().contains(&"release_without_receipt"));
    assert!(!with((EntryKind::Release, RESTORE_DRILL), &[99]).codes().is_empty());
}

#[test]
fn a_result_contradicts_a_log_only_after_the_time_for_publishing_its_entry() {
    let w = World::honest();
    let judged = |entry: usize, made_ms| {
        let releases = [(custodian("ch"), entry as u64)].into();
        let results = [ResultPart { made_ms, releases, ..w.result() }];
        let audit = examine(&AuditRequest {
            threads: 2,
            files: &w.files(),
            parties: &w.parties,
            trust: &w.trust(),
            results: Some(&results),
            registers: &registers(&[]),
            period: Period::ALL,
        });
        let Audit { findings, inconclusive, .. } = audit.unwrap();
        let is_found = findings.iter().any(|f| f.code == Code::ResultContradicted);
        (is_found, inconclusive.iter().any(|gap| gap.check == Check::OrderResults))
    };
    let lines = &w.logs[0].lines;
    let release = lines.iter().position(|l| l.entry.kind() == EntryKind::OrderRelease).unwrap();
    assert_eq!(judged(release, NOW), (false, false));
    assert_eq!(judged(0, NOW), (true, false));
    assert_eq!(judged(lines.len(), NOW), (false, true));
    assert_eq!(judged(lines.len(), LATE), (true, false));
}

#[test]
fn releases_are_judged_by_the_budgets_that_officers_decided() {
    use quorate_authz::officers::Action;
    let (keys, until_ms) = (std::num::NonZeroU32::new(512).unwrap(), LATE + DAY);
    let export = |device| Action::AllowExport { account: ANNA, device, keys, until_ms };
    let raise = Action::RaiseAccountBudget { account: ANNA, keys_per_hour: keys, until_ms };
    let withdraw = Action::WithdrawBudget { account: Some(ANNA) };
    let small = Action::SetReleaseBudget { keys_per_hour: 8_192 };
    // The decisions, whether they are readable, pruned or erased, and the keys that may follow.
    for (n, (decisions, fate, allowed)) in [
        (vec![], "readable", Some(4_096)),
        (vec![export(PHONE)], "readable", Some(4_608)),
        (vec![export(DeviceId([99; 32]))], "readable", Some(4_096)),
        (vec![raise.clone()], "readable", Some(4_608)),
        (vec![raise.clone(), withdraw], "readable", Some(4_096)),
        (vec![raise.clone()], "erased", None),
        (vec![raise.clone()], "erased, and used by another account", Some(4_096)),
        (vec![raise], "pruned", None),
        (vec![small.clone()], "readable", Some(1_024)),
        (vec![small.clone()], "pruned", Some(1_024)),
    ]
    .into_iter()
    .enumerate()
    {
        let mut log = World::honest().logs.remove(0);
        let decided = log.lines.len() as u64;
        for act in decisions.clone() {
            let Some(account) = act.budget_account() else {
                log.decide(LATE, act, &[1, 2]);
                continue;
            };
            let acts = vec![act.name().into(), "carried".into()];
            let event = Event::OfficerProposal(OfficersStatement { acts, ..Default::default() });
            log.put(event, LATE, |l| _ = l.open(DisclosedKind::Account, account.0));
            log.last().attach_proposal(act);
            log.last().disclosed_fields.retain(|_| !fate.starts_with("erased"));
        }
        if fate.ends_with("another account") {
            let release = Release {
                request: RequestId([8; 16]),
                node: 1,
                authority: HexBytes([8; 32]),
                lease_key: HexBytes([8; 32]),
                extra_budget: Some(decided),
                overall_budget: None,
            };
            log.put(Event::Release(release), LATE, |l| {
                (l.entry.home, l.entry.reason) = (Some(home()), Some("read".into()));
                l.person(AccountId([0xbb; 32]), DeviceId([1; 32]));
                l.keys(CHAT, &[1], KeyOutcome::Released);
            });
        }
        let (first, is_small) = (log.lines.len() as u64, decisions.contains(&small));
        for _ in 0..20 {
            log.read(LATE, 9, &[1; 256]);
            let Event::Release(release) = &mut log.last().entry.event else { panic!("a release") };
            release.extra_budget = (!is_small).then_some(decided);
            release.overall_budget = is_small.then_some(8_192);
        }
        let from = if fate == "pruned" { first } else { 0 };
        let mut replay = Replay::new(D, &custodian(log.name), [].into(), Period::default());
        replay.begin_at(from);
        for line in &log.lines[from as usize..] {
            replay.entry(&line.entry, Some(&line.disclosed_fields));
        }
        let findings = replay.findings();
        assert!(findings.iter().all(|f| f.code != Code::DecisionUnauthorised), "{findings:?}");
        let exceeded = findings.iter().filter(|f| f.code == Code::BudgetExceeded);
        let entry = exceeded.flat_map(|f| f.entries.clone()).min();
        assert_eq!(entry.map(|entry| (entry - first) * 256), allowed, "case {n}");
    }
}
