//! Revisions of the charter, honest and hostile.

use super::chains::authority;
use super::officers::{DAY, refused, say, submit_signed};
use super::waiting::cosign;
use super::*;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    CharterRevision, DocumentHash, Floor, KeyHash, MOVE_MS, Proposal, ProposalId,
    REPLACE_WITNESSES_MS, Subject, Verdict,
};

pub(super) fn identity(name: &str) -> [u8; 32] {
    policy()
        .identities()
        .get(&custodian(name))
        .copied()
        .unwrap_or(*blake3::hash(name.as_bytes()).as_bytes())
}

pub(super) fn ids(names: &str) -> BTreeSet<CustodianId> {
    names.split_whitespace().map(custodian).collect()
}

pub(super) fn any_of(threshold: u8, names: &str) -> Policy {
    let children = ids(names).into_iter().map(Structure::Leaf).collect();
    let identities = names.split(' ').map(|name| (custodian(name), identity(name))).collect();
    Policy::new(Structure::Gate { threshold, children }, identities).unwrap()
}

pub(super) fn revision(number: u8) -> CharterRevision {
    let authorities = vec![authority("bank", "Bank", 100)];
    CharterRevision { authorities, ..kit::revision(number, &policy()) }
}

/// A revision that moves from the first policy, whose custodians stay members.
pub(super) fn moving(number: u8, to: &Policy) -> CharterRevision {
    let mut next =
        CharterRevision { moves_from: [policy().id()].into(), ..kit::revision(number, to) };
    next.custodians.extend(revision(1).custodians);
    next
}

pub(super) fn signed(revision: CharterRevision, signed_ms: WallMs, by: &[u8]) -> Envelope {
    let proposal = Proposal {
        custodian: custodian("ch"),
        number: revision.number,
        act: Action::AcceptCharter(Box::new(revision)),
        reason: "compared".into(),
        by: None,
        signed_ms,
        expires_ms: signed_ms + 20 * DAY,
    };
    kit::sign(&Statement::Proposal(proposal), by)
}

pub(super) fn accept(b: &mut Bench, revision: CharterRevision) -> Effect {
    b.clock += 1;
    b.effect(submit_signed(signed(revision, b.clock, &[1, 2])))
}

/// A custodian without shares, whose permissions do not wait.
fn founded(first: CharterRevision) -> Bench {
    let mut b = Bench::ready();
    // The revisions here list only `ae`. A withdrawal of `zz` would itself affect them.
    tables::HOME.delete(&mut b.kv, home("zz")).unwrap();
    tables::HOME_ENTITY.delete(&mut b.kv, home("zz")).unwrap();
    assert_eq!(accept(&mut b, first), Effect::Done);
    b
}

pub(super) fn in_use(first: CharterRevision) -> Bench {
    let mut b = founded(first);
    assert_eq!(b.effect(store(1, vec![item(1, 1, 1)])), Effect::Stored(vec![StoreOutcome::Stored]));
    b
}

pub(super) fn in_effect(b: &Bench) -> u64 {
    charter(&b.kv).unwrap().unwrap().number
}

/// Prints the rows that a revision can change, except the charter's own.
fn approvals(b: &Bench) -> String {
    let parties =
        (tables::HOME.all().rows(&b.kv, 99), homes(&b.kv), authorities(&b.kv), custodians(&b.kv));
    let policies = (tables::POLICY.all().rows(&b.kv, 99), row_count(&b.kv, tables::MOVE));
    format!("{parties:?} {policies:?} {:?}", declared_lost(&b.kv, 0))
}

fn trusted(b: &Bench) -> String {
    let homes = homes(&b.kv).unwrap().into_keys().map(|id| id.to_string());
    Vec::from_iter(homes.chain(authorities(&b.kv).unwrap().keys().map(ToString::to_string)))
        .join(" ")
}

fn withdraw_both(b: &mut Bench, authority: &str) {
    let authority = AuthorityId::new(authority).unwrap();
    for act in [Action::WithdrawHome { home: home("ae") }, Action::WithdrawAuthority { authority }]
    {
        assert_eq!(b.effect(by_quorum(act)), Effect::Done);
    }
}

#[test]
fn a_quorum_of_present_officers_accepts_all_parts_at_once() {
    let mut b = Bench::appointed();
    let officers = roster(&b.kv).unwrap();
    let mut submit = |at_ms, by: &[u8]| b.effect(submit_signed(signed(revision(7), at_ms, by)));
    assert!(refused(&submit(T0, &[1])).contains("2 officers must sign"));
    assert!(refused(&submit(T0, &[1, 4])).contains("no officer"));
    assert!(refused(&submit(T0 + HOUR, &[1, 2])).contains("in the future"));
    assert!(refused(&submit(T0 - 20 * DAY, &[1, 2])).contains("expired"));
    assert_eq!(submit(T0, &[2, 3]), Effect::Done);
    assert!(refused(&submit(T0, &[1, 2])).contains("submitted before"));
    assert_eq!((in_effect(&b), trusted(&b)), (7, "ae bank".into()));
    assert_eq!(approved_policies(&b.kv).unwrap(), [policy().id()]);
    assert!(custodians(&b.kv).unwrap().unwrap().others.keys().eq(&ids("br is")));
    assert_eq!(roster(&b.kv).unwrap(), officers);
    for part in moving(8, &any_of(2, "br ch nz")).parts().into_iter().chain(revision(8).parts()) {
        assert!(refused(&b.effect(by_quorum(part))).contains("a charter is in effect"));
    }
    let mut with_officer = serde_json::to_value(Action::AcceptCharter(revision(8).into())).unwrap();
    with_officer["officer"] = serde_json::to_value(kit::officer(4)).unwrap();
    assert!(serde_json::from_value::<Action>(with_officer).is_err());
}

#[test]
fn a_hostile_revision_is_refused_and_changes_nothing() {
    type Edit = fn(&mut CharterRevision);
    let cases: [(&str, Edit); 22] = [
        ("numbered from 1", |r| r.number = 0),
        ("hashes of 64", |r| r.number = quorate_authz::canonical::INTEGER_MAX),
        ("hashes of 3", |r| r.earlier.clear()),
        ("does not descend", |r| r.earlier.swap(1, 2)),
        ("is older", |r| *r = revision(1)),
        ("no second acceptance", |r| *r = revision(2)),
        ("another hash", |r| *r = CharterRevision { hash: DocumentHash([0; 32]), ..revision(2) }),
        ("too far ahead", |r| *r = revision(67)),
        ("not a policy", |r| r.policy.truncate(4)),
        ("floor is 2", |r| r.members.values_mut().for_each(|m| m.entity = "One".into())),
        ("floor is 2", |r| r.members.values_mut().for_each(|m| _ = m.blocs.insert("eu".into()))),
        ("does not fit", |r| _ = r.members.pop_last()),
        ("not in the set", |r| _ = r.custodians.remove(&custodian("ch"))),
        ("another identity key", |r| r.custodians.values_mut().for_each(|c| c.identity.0[0] ^= 1)),
        ("does not list is", |r| _ = r.custodians.pop_last()),
        ("does not list br", |r| r.custodians.values_mut().next().unwrap().identity.0[0] ^= 1),
        ("does not list br", |r| r.members.values_mut().next().unwrap().entity.push('x')),
        ("name or a key", |r| r.authorities.push(authority("post", "Post", 100))),
        ("name or a key", |r| r.authorities.push(authority("bank", "Post", 110))),
        ("no home", |r| r.homes.clear()),
        ("entity's name", |r| r.homes.values_mut().for_each(|home| home.entity.clear())),
        ("17 former", |r| r.moves_from = (0..17).map(|n| PolicyId([n; 32])).collect()),
    ];
    let mut b = founded(revision(2));
    let before = approvals(&b);
    for (why, edit) in cases {
        let mut hostile = revision(4);
        edit(&mut hostile);
        hostile.homes.values_mut().for_each(|home| home.ca = KeyHash([0xee; 32]));
        hostile.lost = ids("is");
        let reason = refused(&accept(&mut b, hostile));
        assert!(reason.contains(why), "{why}: {reason}");
        assert_eq!((in_effect(&b), &approvals(&b)), (2, &before), "{why}");
    }
    // Control: a custodian that is behind catches up.
    assert_eq!(accept(&mut b, revision(66)), Effect::Done);
}

#[test]
fn revisions_wait_for_cosignatures_and_each_number_is_accepted_once() {
    let mut b = in_use(revision(1));
    assert_eq!(accept(&mut b, revision(2)), Effect::Waits { needed: 2, of: 2 });
    let fork = CharterRevision { hash: DocumentHash([0; 32]), ..revision(2) };
    let child = CharterRevision { earlier: vec![revision(1).hash, fork.hash], ..revision(3) };
    assert!(refused(&accept(&mut b, fork)).contains("another hash"));
    assert!(refused(&accept(&mut b, child)).contains("does not descend"));
    accept(&mut b, revision(3));
    cosign(&mut b, &["br"]);
    assert_eq!(in_effect(&b), 1);
    cosign(&mut b, &["is"]);
    assert_eq!(in_effect(&b), 3);
}

#[test]
fn custodians_on_two_branches_accept_one_revision_that_merges_them() {
    let with = |number, names: &[&str]| CharterRevision {
        homes: kit::homes(names, 0xca),
        ..revision(number)
    };
    let rival = CharterRevision { hash: DocumentHash([0; 32]), ..with(2, &["ae", "jp"]) };
    let merged = vec![(2, rival.hash)];
    let merge =
        |number, names: &[&str]| CharterRevision { merged: merged.clone(), ..with(number, names) };
    let all = &["ae", "jp", "us"];
    for branch in [with(2, &["ae", "us"]), rival.clone()] {
        let mut b = founded(branch);
        assert_eq!(accept(&mut b, merge(3, all)), Effect::Done);
        assert_eq!((in_effect(&b), trusted(&b).as_str()), (3, "ae jp us bank"));
    }

    // A merge must name the branch, have a higher number, keep its homes, and have a quorum.
    let mut b = founded(rival);
    assert!(refused(&accept(&mut b, with(3, all))).contains("setup revise --merge"));
    assert!(refused(&accept(&mut b, merge(2, all))).contains("another hash"));
    assert!(refused(&accept(&mut b, merge(3, &["ae", "us"]))).contains("withdraw-home jp"));
    let alone = submit_signed(signed(merge(3, all), b.clock, &[1]));
    assert!(refused(&b.effect(alone)).contains("2 officers must sign"));
    assert_eq!((in_effect(&b), trusted(&b).as_str()), (2, "ae jp bank"));
}

#[test]
fn a_waiting_revision_fails_as_a_whole() {
    let next =
        CharterRevision { homes: kit::homes(&["ae"], 1), ..moving(2, &any_of(2, "br ch nz")) };
    let next = signed(next, T0, &[1, 2]);
    let subject = Subject::Proposal(ProposalId(next.hash()));
    let removal = Action::RemoveOfficer { officer: kit::id(2) };
    for (command, fails) in [
        (by_quorum(Action::RaiseFloor { floor: Floor { threshold: 3, ..Floor::default() } }), true),
        (submit_signed(officers::signed_statement(1, removal, &[1, 3])), true),
        (say(subject, Verdict::Withdraw, 2), true),
        (say(subject, Verdict::Withdraw, 3), false),
    ] {
        let mut b = in_use(revision(1));
        let before = approvals(&b);
        b.effects(vec![submit_signed(next.clone()), command]);
        cosign(&mut b, &["br", "is"]);
        assert_eq!((in_effect(&b) == 1, approvals(&b) == before), (fails, fails));
    }
}

#[test]
fn a_revision_adds_a_home_but_only_officers_remove_one() {
    let with =
        |number, names| CharterRevision { homes: kit::homes(names, 0xca), ..revision(number) };
    let mut b = founded(revision(1));
    assert_eq!(accept(&mut b, with(2, &["ae", "us"])), Effect::Done);
    assert_eq!(trusted(&b), "ae us bank");
    assert!(refused(&accept(&mut b, with(3, &["us"]))).contains("withdraw-home ae"));
    assert_eq!((in_effect(&b), trusted(&b).as_str()), (2, "ae us bank"));
    assert_eq!(b.effect(by_quorum(Action::WithdrawHome { home: home("ae") })), Effect::Done);
    assert_eq!(accept(&mut b, with(4, &["us"])), Effect::Done);
    assert_eq!(trusted(&b), "us bank");
}

/// Finds two names with the same tag, which takes a few thousand hashes.
fn names_with_one_tag() -> (String, String) {
    let mut seen = BTreeMap::new();
    let collision = (0..1 << 20).map(|n: u32| format!("h{n}")).find_map(|name| {
        seen.insert(home(&name).tag(), name.clone()).map(|earlier| (earlier, name))
    });
    collision.unwrap()
}

#[test]
fn no_home_gets_the_tag_of_an_approved_or_withdrawn_one() {
    let (first, second) = names_with_one_tag();
    let with = |number, names: &[&str]| CharterRevision {
        homes: kit::homes(names, 0xca),
        ..revision(number)
    };
    let approve = |name: &str| {
        let (entity, ca) = ("Other LLC".into(), KeyHash([1; 32]));
        by_quorum(Action::ApproveHome { home: home(name), entity, ca })
    };
    let withdraw_first = || by_quorum(Action::WithdrawHome { home: home(&first) });
    let mut b = founded(revision(1));
    assert!(refused(&accept(&mut b, with(2, &["ae", &first, &second]))).contains("same tag"));
    assert_eq!(accept(&mut b, with(3, &["ae", &first])), Effect::Done);
    assert_eq!(b.effect(withdraw_first()), Effect::Done);
    assert!(refused(&accept(&mut b, with(4, &["ae", &second]))).contains("same tag"));

    // Officers approve a home directly only while no charter is in effect.
    let mut b = Bench::ready();
    assert_eq!(b.effect(approve(&first)), Effect::Done);
    assert!(refused(&b.effect(approve(&second))).contains("same tag"));
    assert_eq!(b.effect(withdraw_first()), Effect::Done);
    assert!(refused(&b.effect(approve(&second))).contains("same tag"));
    // Control: a home does not collide with itself.
    assert_eq!(b.effect(approve(&first)), Effect::Done);
}

#[test]
fn a_home_that_is_readmitted_but_not_listed_keeps_its_tag() {
    let (first, second) = names_with_one_tag();
    let with = |number, names: &[&str]| CharterRevision {
        homes: kit::homes(names, 0xca),
        readmitted: [first.clone()].into(),
        ..revision(number)
    };
    let mut b = founded(with(1, &["ae", &first]));
    assert_eq!(b.effect(by_quorum(Action::WithdrawHome { home: home(&first) })), Effect::Done);
    assert_eq!(accept(&mut b, with(2, &["ae"])), Effect::Done);
    assert!(withdrawn_parties(&b.kv).unwrap().contains(&first));
    assert!(refused(&accept(&mut b, with(3, &["ae", &second]))).contains("same tag"));

    // Control: a revision that lists it brings it back.
    assert_eq!(accept(&mut b, with(4, &["ae", &first])), Effect::Done);
    assert!(tables::HOME.contains(&b.kv, home(&first)).unwrap());
    assert!(withdrawn_parties(&b.kv).unwrap().is_empty());
}

#[test]
fn a_revision_withdraws_unlisted_parties_and_keeps_rotated_keys() {
    let mut b = founded(revision(1));
    assert_eq!(trusted(&b), "ae bank");
    let mut rotated = authority("bank", "Bank", 100);
    rotated.keys = authority("bank", "Bank", 120).keys;
    tables::AUTHORITY.put(&mut b.kv, &rotated.id, &rotated).unwrap();
    assert_eq!(accept(&mut b, revision(2)), Effect::Done);
    assert_eq!(authorities(&b.kv).unwrap()[&rotated.id], rotated);
    let other = authority("bank", "Bank", 110);
    accept(&mut b, CharterRevision { authorities: vec![other.clone()], ..revision(3) });
    assert_eq!(authorities(&b.kv).unwrap()[&other.id], other);
    accept(&mut b, kit::revision(4, &policy()));
    assert_eq!(trusted(&b), "ae");
    accept(&mut b, revision(5));
    assert_eq!(trusted(&b), "ae bank");
}

#[test]
fn a_withdrawal_outlasts_revisions_until_a_later_one_readmits() {
    let mut b = founded(revision(1));
    let readmitting = |number, name: &str| CharterRevision {
        readmitted: [name.into()].into(),
        ..revision(number)
    };
    let held_back = signed(readmitting(2, "ae"), b.clock, &[1, 2]);
    withdraw_both(&mut b, "bank");
    b.clock += DAY;
    assert_eq!(b.effect(submit_signed(held_back)), Effect::Done);
    assert_eq!(trusted(&b), "");
    for (next, expected) in [
        (CharterRevision { homes: kit::homes(&["ae"], 1), ..kit::revision(3, &policy()) }, ""),
        (revision(4), ""),
        (readmitting(5, "ae"), "ae"),
        (readmitting(6, "bank"), "ae bank"),
    ] {
        assert_eq!(accept(&mut b, next), Effect::Done);
        assert_eq!(trusted(&b), expected);
    }
}

#[test]
fn a_withdrawal_also_binds_a_revision_that_waits() {
    let mut b = in_use(revision(1));
    let mut next =
        CharterRevision { readmitted: ["ae".into(), "post".into()].into(), ..revision(2) };
    next.authorities.push(authority("post", "Post", 102));
    accept(&mut b, next);
    withdraw_both(&mut b, "post");
    cosign(&mut b, &["br", "is"]);
    assert_eq!((in_effect(&b), trusted(&b)), (2, "bank".into()));
}

#[test]
fn a_repeated_revision_only_renews_its_moves() {
    // This custodian stays, or leaves.
    for (to, stays) in [(any_of(2, "br ch nz"), true), (any_of(2, "br is nz"), false)] {
        let (mut b, route) = (founded(revision(1)), (policy().id(), to.id()));
        assert_eq!(accept(&mut b, moving(2, &to)), Effect::Done);
        assert_eq!(approved_policy(&b.kv, &to.id()).unwrap().is_some(), stays);
        let mut used = tables::MOVE.get(&b.kv, route).unwrap().unwrap();
        used.used_by.insert(home("ae"));
        tables::MOVE.put(&mut b.kv, route, &used).unwrap();
        let before = approvals(&b);
        b.clock += 100 * DAY;
        assert_eq!(accept(&mut b, moving(3, &to)), Effect::Done);
        used.end_ms = b.clock + MOVE_MS;
        assert_eq!((approvals(&b), tables::MOVE.get(&b.kv, route).unwrap()), (before, Some(used)));
        // Only a return to the first policy lets the home use it again.
        let stored = |b: &mut Bench| b.effect(store(1, vec![item(1, 1, 1)]));
        assert_eq!(stored(&mut b), Effect::Stored(vec![StoreOutcome::PolicyNotApproved]));
        accept(&mut b, CharterRevision { moves_from: [to.id()].into(), ..revision(4) });
        assert_eq!(stored(&mut b), Effect::Stored(vec![StoreOutcome::Stored]));
    }
}

#[test]
fn a_custodian_is_removed_without_its_cosignature() {
    let to = any_of(2, "br ch nz");
    let (mut b, route) = (in_use(moving(1, &to)), (policy().id(), to.id()));
    let mut approval = tables::MOVE.get(&b.kv, route).unwrap().unwrap();
    approval.used_by.insert(home("ae"));
    tables::MOVE.put(&mut b.kv, route, &approval).unwrap();
    accept(&mut b, kit::revision(2, &to));
    cosign(&mut b, &["br", "nz"]);
    assert!(custodians(&b.kv).unwrap().unwrap().others.keys().eq(&ids("br nz")));
}

#[test]
fn after_a_week_a_second_revision_changes_only_the_witnesses_at_once() {
    let (mut b, to) = (in_use(revision(1)), any_of(2, "br ch nz"));
    accept(&mut b, revision(2));
    accept(&mut b, moving(3, &to));
    b.clock += REPLACE_WITNESSES_MS - 2;
    assert_eq!(accept(&mut b, moving(4, &to)), Effect::Waits { needed: 2, of: 2 });
    assert_eq!(
        accept(&mut b, moving(5, &any_of(2, "br ch xx"))),
        Effect::Waits { needed: 2, of: 2 }
    );
    assert_eq!(accept(&mut b, moving(6, &to)), Effect::Waits { needed: 2, of: 3 });
    assert_eq!(in_effect(&b), 1);
    cosign(&mut b, &["br", "nz"]);
    assert_eq!((in_effect(&b), waiting(&b.kv).unwrap()), (6, vec![]));
}

#[test]
fn a_custodian_leaves_only_without_shares_and_then_takes_none() {
    let replaced = || moving(2, &any_of(2, "is nz sg"));
    let leave = |b: &mut Bench| b.effect(by_quorum(Action::Leave));
    let says = |effect: Effect, words: &str| {
        assert!(format!("{effect:?}").contains(words), "{effect:?}");
    };
    let mut b = founded(revision(1));
    says(leave(&mut b), "still names this custodian");
    assert_eq!(accept(&mut b, replaced()), Effect::Done);
    assert_eq!(leave(&mut b), Effect::Done);
    let refusal = Effect::Stored(vec![StoreOutcome::PolicyNotApproved]);
    assert_eq!(b.effect(store(1, vec![item(1, 1, 1)])), refusal);
    says(accept(&mut b, revision(3)), "has left");

    // Control: until it leaves or a batch has moved, it stores shares under the old policy.
    let mut b = founded(revision(1));
    assert_eq!(accept(&mut b, replaced()), Effect::Done);
    assert_eq!(b.effect(store(1, vec![item(1, 1, 1)])), Effect::Stored(vec![StoreOutcome::Stored]));
    says(leave(&mut b), "still holds shares");
}
