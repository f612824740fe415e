//! Homes, authorities and peer custodians count only after the officers approve them.

use super::chains::{World, authority, founded, of_account};
use super::officers::{carried, order_release, refused, signed_statement, submit_signed};
use super::*;
use quorate_authz::chain::Source;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AuthorityRecord;
use quorate_authz::officers::*;

const OTHER_CA: [u8; 32] = [0xcb; 32];

/// Builds a command that stores a share of home `h` under `ca`.
fn dealt(h: &str, ca: [u8; 32], k: u8) -> Command {
    let Command::StoreShares(c) = store(1, vec![item(1, k, k)]) else { panic!("a store") };
    Command::StoreShares(StoreShares { home: home(h), ca, ..c })
}

/// Builds a command that releases that share.
fn asked(h: &str, ca: [u8; 32], request: u8, k: u8) -> Command {
    let Command::Release(c) = release_as(h, request, 1, vec![key_ref(1, k)]) else {
        panic!("a release")
    };
    Command::Release(Release { ca, ..c })
}

fn approve_home(h: &str, ca: [u8; 32]) -> Action {
    Action::ApproveHome { home: home(h), entity: "Other LLC".into(), ca: KeyHash(ca) }
}

/// Carries out an action approved by two officers.
fn decided(b: &mut Bench, number: u64, act: Action) {
    let done = b.effect(submit_signed(signed_statement(number, act, &[1, 2])));
    assert!(carried(&done), "{done:?}");
}

fn turned_away(b: &Bench) {
    let entry = b.last_entry();
    assert!(!entry.is_done());
    assert!(entry.refused.unwrap().starts_with("home_not_approved: "));
    let outcomes: Vec<_> = entry.keys.iter().map(|k| k.outcome).collect();
    assert_eq!(outcomes, [quorate_log::KeyOutcome::HomeNotApproved]);
}

#[test]
fn without_officers_no_home_is_served() {
    let mut b = Bench::empty();
    refused(&b.effect(unapproved(Party::Home(home("ae")), "Home LLC")));
    assert_eq!(b.last_entry().operator.unwrap().name, "olga");
    assert_eq!(b.effect(dealt("ae", CA, 1)), Effect::Stored(vec![StoreOutcome::HomeNotApproved]));
    assert_eq!(results(&b.effect(asked("ae", CA, 1, 1))), [Err(Refusal::HomeNotApproved)]);
}

#[test]
fn a_home_of_an_operators_own_gets_nothing_until_a_quorum_approved_it() {
    let mut b = Bench::ready();
    b.effect(dealt("ae", CA, 1));
    assert_eq!(results(&b.effect(asked("ae", CA, 1, 1))), [Ok(1)]);
    let own = refused(&b.effect(unapproved(Party::Home(home("yy")), "Other LLC")));
    assert!(own.starts_with("home_not_approved: ") && own.contains("officer accept"));
    assert!(!homes(&b.kv).unwrap().contains_key(&home("yy")));

    let not_stored = Effect::Stored(vec![StoreOutcome::HomeNotApproved]);
    let not_released = [Err(Refusal::HomeNotApproved)];
    assert_eq!(b.effect(dealt("yy", OTHER_CA, 2)), not_stored);
    turned_away(&b);
    assert_eq!(results(&b.effect(asked("yy", OTHER_CA, 2, 1))), not_released);
    turned_away(&b);
    let Command::Abandon(c) = abandon(vec![key_ref(1, 1)]) else { panic!("an abandon") };
    let c = Abandon { home: home("yy"), ..c };
    let refused = Effect::Abandoned(vec![AbandonOutcome::Refused]);
    assert_eq!(b.effect(Command::Abandon(c)), refused);
    turned_away(&b);
    let Command::OrderRelease(c) = order_release(3, OrderId([1; 32]), vec![key_ref(1, 1)]) else {
        panic!("a release under an order")
    };
    let c = OrderRelease { home: home("yy"), ..c };
    assert_eq!(results(&b.effect(Command::OrderRelease(c))), not_released);
    turned_away(&b);

    // One approval is not enough.
    let open = signed_statement(1, approve_home("yy", OTHER_CA), &[1]);
    assert!(!carried(&b.effect(submit_signed(open))));
    assert_eq!(b.effect(dealt("yy", OTHER_CA, 2)), not_stored);
    decided(&mut b, 2, approve_home("yy", OTHER_CA));
    assert_eq!(b.last_entry().home, Some(home("yy")));
    assert_eq!(b.effect(dealt("yy", OTHER_CA, 2)), Effect::Stored(vec![StoreOutcome::Stored]));
    assert_eq!(results(&b.effect(asked("yy", OTHER_CA, 4, 2))), [Ok(2)]);

    decided(&mut b, 3, Action::WithdrawHome { home: home("yy") });
    assert_eq!(results(&b.effect(asked("yy", OTHER_CA, 5, 2))), not_released);
    let twice = b.effect(submit_signed(signed_statement(
        4,
        Action::WithdrawHome { home: home("yy") },
        &[1, 2],
    )));
    assert!(self::refused(&twice).contains("no home yy is approved"));
}

/// An attacker with access to the trust directory could swap an approved home's CA.
#[test]
fn another_ca_of_an_approved_home_needs_another_approval() {
    let mut b = Bench::ready();
    b.effect(dealt("ae", CA, 1));
    let not_released = [Err(Refusal::HomeNotApproved)];
    assert_eq!(results(&b.effect(asked("ae", OTHER_CA, 1, 1))), not_released);
    assert!(b.last_entry().refused.unwrap().contains("another CA"));
    let swapped = b.effect(unapproved(Party::Home(home("ae")), "Home LLC"));
    assert!(refused(&swapped).contains("officer accept"));
    assert_eq!(results(&b.effect(asked("ae", CA, 2, 1))), [Ok(1)]);
    decided(&mut b, 1, approve_home("ae", OTHER_CA));
    assert_eq!(results(&b.effect(asked("ae", OTHER_CA, 3, 1))), [Ok(1)]);
    assert_eq!(results(&b.effect(asked("ae", CA, 4, 1))), not_released);
}

#[test]
fn an_authority_of_an_operators_own_attests_nobody_until_a_quorum_approved_it() {
    let mut b = Bench::ready();
    let people = [authority("bank", "Bank", 100), authority("post", "Post", 102)];
    let alone = refused(&b.effect(unapproved(Party::Authority(people[0].id.clone()), "Bank")));
    assert!(alone.starts_with("authority_not_approved: "), "{alone}");
    assert!(!b.last_entry().is_done());
    let account = || of_account(founded(1), Source::Client);
    refused(&b.effect(account()));
    for (number, record) in (1..).zip(people.clone()) {
        decided(&mut b, number, Action::ApproveAuthority { record });
    }
    let taken = b.effect(account());
    assert!(matches!(taken, Effect::Chained { number: 0, .. }), "{taken:?}");
    // An authority with an approved name but different keys is not approved.
    let thief = AuthorityRecord { id: people[0].id.clone(), ..authority("thief", "Bank", 104) };
    let swapped = Action::ApproveAuthority { record: thief.clone() };
    assert!(
        refused(&b.effect(submit_signed(signed_statement(3, swapped, &[1, 2]))))
            .contains("withdrawn first")
    );
    refused(&b.effect(unapproved(Party::Authority(thief.id), "Bank")));
    let authority = people[0].id.clone();
    decided(&mut b, 4, Action::WithdrawAuthority { authority });
    refused(&b.effect(of_account(founded(2), Source::Client)));
}

fn set(members: &[(&str, &str, u8)]) -> BTreeMap<CustodianId, ApprovedCustodian> {
    let one = |(id, entity, key): &(&str, &str, u8)| {
        let (entity, identity) = ((*entity).to_owned(), KeyHash([*key; 32]));
        (custodian(id), ApprovedCustodian { entity, identity, identity_key: Default::default() })
    };
    members.iter().map(one).collect()
}

fn senders(who: &[(&str, u8)], envelope: &Envelope) -> Command {
    let senders = who.iter().map(|(id, key)| (custodian(id), [*key; 32]));
    Command::AccountStatement(Chained {
        source: Source::Held,
        vouchers: Vec::new(),
        senders: senders.collect(),
        envelope: envelope.clone(),
    })
}

#[test]
fn custodians_that_no_quorum_approved_are_not_heard() {
    let mut b = World::new().b;
    refused(&b.effect(senders(&[("is", 3)], &founded(3))));
    let first = set(&[("ch", "Keys of ch", 2), ("is", "Keys of is", 3)]);
    decided(&mut b, 0, Action::ApproveCustodians { custodians: first });
    let alone = refused(&b.effect(unapproved(Party::Custodian(custodian("xx")), "Olga Ltd")));
    assert!(
        alone.starts_with("custodian_not_approved: ") && alone.contains("xx of Olga Ltd"),
        "{alone}"
    );
    let e = founded(4);
    // Cases: unknown custodian, wrong key, one unknown among approved ones, empty set.
    let strangers: [&[(&str, u8)]; 4] = [&[("xx", 9)], &[("is", 9)], &[("is", 3), ("xx", 9)], &[]];
    for who in strangers {
        let heard = refused(&b.effect(senders(who, &e)));
        assert!(heard.starts_with("custodian_not_approved: "), "{heard}");
    }
    assert!(matches!(b.effect(senders(&[("is", 3)], &e)), Effect::Chained { .. }));

    // A set is refused if it omits this custodian, has the wrong key for it, or is below the floor.
    for (number, (custodians, why)) in (1..).zip([
        (set(&[("is", "I", 3), ("xx", "X", 9)]), "not in the set"),
        (set(&[("ch", "C", 8), ("xx", "X", 9)]), "another identity"),
        (set(&[("ch", "X", 2), ("xx", "X", 9)]), "entities"),
    ]) {
        let act = Action::ApproveCustodians { custodians };
        let no = refused(&b.effect(submit_signed(signed_statement(number, act, &[1, 2]))));
        assert!(no.contains(why), "{no}");
    }
    let next = set(&[("ch", "Keys of ch", 2), ("xx", "Olga Ltd", 9)]);
    decided(&mut b, 9, Action::ApproveCustodians { custodians: next });
    let others = custodians(&b.kv).unwrap().unwrap().others;
    assert_eq!(others, set(&[("xx", "Olga Ltd", 9)]));
    let e = founded(5);
    refused(&b.effect(senders(&[("is", 3)], &e)));
    assert!(matches!(b.effect(senders(&[("xx", 9)], &e)), Effect::Chained { .. }));
}
