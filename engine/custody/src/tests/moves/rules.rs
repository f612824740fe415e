//! Moves that are interrupted, and restrictions that meet a move.

use super::*;
use quorate_authz::budget::{MOVE_BUDGET, Spender};
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseOutcome};
use quorate_protocol::limits::UNFINISHED_MOVES_MAX;

#[test]
#[ignore = "slow"]
fn keys_open_wherever_a_move_stops_and_the_next_attempt_cleans_up() {
    let mut s = Scene::new();
    let mut confirmations = Vec::new();
    for reached in 0..=NEW.len() {
        s.batch.generation += 1;
        let checked = s.checked(OLD, NEW);
        // The first replies are lost.
        s.store(&NEW[..reached], &checked).unwrap();
        confirmations = s.store(&NEW[..reached], &checked).unwrap();
        if let Some(missing) = NEW.chars().nth(reached) {
            assert_eq!(
                s.retire("e", &confirmations, true),
                Err(MoveRefusal::Unproven(id(missing)))
            );
        }
        assert!(s.opens(OLD, "abc", 0) && s.opens(OLD, "cde", 0));
    }
    assert_eq!(s.at('a').generations(1), [0, 3, 4, 5, 6, 7]);
    for name in ["e", "a", "a", "b", "c", "d", "x", "e"] {
        assert_eq!(s.retire(name, &confirmations, false), Ok(vec![]));
        assert!(s.opens(NEW, "abc", 7) && s.opens(NEW, "cdx", 7));
    }
    for name in NEW.chars() {
        assert_eq!((s.at(name).generations(1), s.at(name).bench.live()), (vec![7], vec![(1, 2)]));
    }
    assert_eq!((s.at('e').generations(1), s.at('e').bench.live()), (vec![], vec![(1, 0)]));
    let released = s.at('e').bench.effect(release(1, vec![key_ref(1, 1)]));
    assert_eq!(results(&released), [Err(Refusal::NotHeld)]);
}

#[test]
fn without_redundancy_old_shares_stay_until_a_first_read() {
    let mut s = Scene::new();
    let too_few = s.deal("ab").unwrap();
    assert!(matches!(s.check("x", &too_few), Err(MoveRefusal::Invalid(_))));
    s.declare_lost(NEW, "cd");
    let confirmations = s.stored("abe", NEW);
    assert_eq!(s.retire("a", &confirmations, false), Err(MoveRefusal::NoRedundancy));
    assert!(s.opens(OLD, "abe", 0) && s.opens(NEW, "cdx", 1));
    s.wait(quorate_authz::officers::MOVE_MS);
    let (batch, keep) = (s.batch.clone(), [key(2)].into());
    s.ask('a', &ReshareRequest::Retire(RetireRequest { batch, confirmations, keep, opened: true }))
        .unwrap();
    assert_eq!((s.at('a').generations(1), s.at('a').generations(2)), (vec![1], vec![0, 1]));
    assert!(s.at('a').bench.last_entry().reason.unwrap().contains("no redundancy"));
}

#[test]
fn a_freeze_stops_every_step_and_a_hold_keeps_the_old_share() {
    let mut s = Scene::new();
    let checked = s.checked(OLD, NEW);
    assert_eq!(s.at('a').bench.last_entry().keys[0].outcome, quorate_log::KeyOutcome::Dealt);
    s.at('a').bench.effect(freeze(FreezeScope::Chat(chat(1))));
    assert_eq!(s.deal("a"), refused_keys(&[1], KeyRefusal::Frozen));
    assert_eq!(s.check("a", &checked.0), refused_keys(&[1], KeyRefusal::Frozen));
    assert_eq!(s.store("a", &checked), refused_keys(&[1], KeyRefusal::Frozen));
    assert_eq!(s.at('a').generations(2), [0]);
    s.at('a').decide(Action::Thaw { scope: ThawScope::Chat(chat(1)) });
    let confirmations = s.store(NEW, &checked).unwrap();
    s.at('a').bench.effect(freeze(FreezeScope::Chat(chat(1))));
    s.at('e').decide(Action::Hold { chat: chat(2) });
    let kept = vec![(key(1), KeyRefusal::Frozen), (key(2), KeyRefusal::Held)];
    assert_eq!(s.retire(OLD, &confirmations, false), Ok(kept));
    assert_eq!((s.at('e').generations(1), s.at('e').generations(2)), (vec![], vec![0]));
    let released = s.at('a').bench.effect(release(1, vec![key_ref(1, 1), key_ref(2, 2)]));
    assert!(matches!(results(&released)[..], [Err(Refusal::Frozen), Ok(_)]));
}

#[test]
fn a_shred_destroys_all_generations_and_refuses_late_parts() {
    let mut s = Scene::new();
    let checked = s.checked(OLD, NEW);
    s.store("a", &checked).unwrap();
    for name in ['a', 'x'] {
        s.at(name).decide(Action::Shred { keys: vec![ShredKey { chat: chat(1), key: key(1) }] });
        assert_eq!(s.store(&name.to_string(), &checked), refused_keys(&[1], KeyRefusal::Destroyed));
    }
    assert_eq!(s.deal("a"), refused_keys(&[1], KeyRefusal::Destroyed));
    assert_eq!(s.at('a').bench.live(), [(1, 2)]);
}

#[test]
fn a_new_custodian_inherits_dates_and_attestations_name_all_policies() {
    let mut s = Scene::new();
    s.wait(1_000 * HOUR);
    let mut dealt = s.deal(OLD).unwrap();
    let backdated = Dealing { stored_ms: vec![0, 0], ..dealt[0].dealing.body.clone() };
    dealt[0].dealing = Signed::new(&s.batch.hash(), id('a'), backdated, &kit::key(b'a'));
    let checks = s.check(NEW, &dealt).unwrap();
    let confirmations = s.store(NEW, &(dealt, checks)).unwrap();
    let all = crate::state::epochs::content_from(0);
    let indexed =
        crate::state::epochs::scan(&s.at('x').bench.kv, (&home("ae"), &chat(1)), all, 9, false)
            .unwrap();
    assert_eq!((indexed[0].epoch, indexed[0].stored_ms), (KeyEpoch::Content(EPOCH), T0));
    let abandoned = s.at('x').bench.effect(abandon(vec![key_ref(1, 1)]));
    assert_eq!(abandoned, Effect::Abandoned(vec![AbandonOutcome::Refused]));
    s.retire("e", &confirmations, false).unwrap();
    s.wait(4_000 * HOUR);
    assert_eq!(
        s.at('x').bench.effect(expire(EXPIRES_MS)),
        Effect::Expired { destroyed: 1, more: false }
    );
    for (name, earlier) in [('a', vec![any(3, OLD).id()]), ('e', vec![])] {
        let keys =
            vec![EraseKey { epoch: KeyEpoch::Content(EPOCH), key_id: key(2), successor: None }];
        let erase =
            Erase { home: home("ae"), ca: CA, chat: chat(2), cause: EraseCause::Expiry, keys };
        let Effect::SharesErased(all) = s.at(name).bench.effect(Command::Erase(erase)) else {
            panic!()
        };
        let EraseOutcome::Destroyed(attested) = &all[0] else { panic!("{all:?}") };
        assert_eq!((attested.policy, &attested.earlier), (Some(any(3, NEW).id()), &earlier));
    }
}

#[test]
fn a_rotation_rewraps_every_generation() {
    let mut s = Scene::new();
    s.stored(OLD, NEW);
    let a = s.at('a');
    a.rotate(2);
    let (rows, _) = under_other_versions(&a.bench.kv, 2, None, 9).unwrap();
    let (items, _) = rewrap_shares(&a.place, &a.keys, 2, &rows, &mut a.bench.rng);
    a.bench.effect(Command::Rewrap(Rewrap { to: 2, items }));
    assert_eq!(a.bench.live(), [(1, 0), (2, 4)]);
    assert!(s.opens(OLD, "abc", 0) && s.opens(NEW, "abx", 1));
}

#[test]
fn after_a_move_no_new_share_is_stored_under_the_old_policy_until_it_is_approved_again() {
    use quorate_protocol::peer::StoreOutcome::{PolicyNotApproved, Stored};
    let (mut s, mut k) = (Scene::new(), 2);
    let mut new_key_gets = |s: &mut Scene, outcome| {
        k += 1;
        let (key, share) =
            (MovedKey { key_id: key(k), ..s.batch.keys[0] }, Share(Secret::take(&mut [k; 32])));
        // One custodian stays, and the other leaves.
        for name in ['a', 'e'] {
            let item = s.at(name).item(&key, &share);
            assert_eq!(
                s.at(name).bench.effect(store(1, vec![item])),
                Effect::Stored(vec![outcome])
            );
        }
    };
    let confirmations = s.stored(OLD, NEW);
    new_key_gets(&mut s, Stored);
    s.retire(OLD, &confirmations, false).unwrap();
    new_key_gets(&mut s, PolicyNotApproved);
    s.approve();
    new_key_gets(&mut s, PolicyNotApproved);

    OLD.chars().for_each(|name| s.at(name).decide(kit::approve_policy(&any(3, OLD))));
    // A late request of the earlier move does not end the policy again.
    s.retire(OLD, &confirmations, false).unwrap();
    new_key_gets(&mut s, Stored);
}

#[test]
fn a_completed_batch_supersedes_the_old_policy_only_at_custodians_of_the_new_one() {
    let mut s = Scene::new();
    let superseded = |s: &mut Scene| {
        // One custodian stays, and the other leaves.
        ['a', 'e']
            .map(|name| crate::is_superseded(&s.at(name).bench.kv, &any(3, OLD).id()).unwrap())
    };
    let confirmations = s.stored(OLD, NEW);
    assert_eq!(superseded(&mut s), [false, false]);
    s.retire(OLD, &confirmations, false).unwrap();
    assert_eq!(superseded(&mut s), [true, false]);
    OLD.chars().for_each(|name| s.at(name).decide(kit::approve_policy(&any(3, OLD))));
    assert_eq!(superseded(&mut s), [false, false]);
}

#[test]
fn a_custodian_that_left_can_return_but_old_messages_cannot() {
    let mut s = Scene::new();
    let (first, checked) = (s.batch.clone(), s.checked(OLD, NEW));
    let earlier = s.store(NEW, &checked).unwrap();
    s.retire(OLD, &earlier, false).unwrap();
    (s.batch.from, s.batch.to, s.batch.generation) = (first.to.clone(), first.from.clone(), 2);
    s.batch.keys.iter_mut().for_each(|key| key.generation = 1);
    assert_eq!(s.deal("a"), Err(MoveRefusal::NotApproved));
    s.approve();
    let confirmations = s.stored(NEW, OLD);
    s.retire(NEW, &confirmations, false).unwrap();
    s.batch = first;
    for name in ["a", "x"] {
        assert_eq!(s.store(name, &checked), refused_keys(&[1, 2], KeyRefusal::Conflict));
    }
    s.retire(OLD, &earlier, false).unwrap();
    assert!(s.opens(OLD, "ade", 2));
}

#[test]
fn the_largest_batch_fits_into_a_log_entry_and_the_budget_ends() {
    let mut s = Scene::new();
    let (epoch, expires_ms, first) =
        (KeyEpoch::Admin(quorate_core::types::EPOCHS_MAX - 1), Some(WallMs::MAX), s.batch.keys[0]);
    let terms = KeyTerms { date_ms: Some(u64::MAX), round: u64::MAX, pending_round: u64::MAX };
    s.batch.keys = (0..SHARES_PER_REQUEST_MAX as u8)
        .map(|k| MovedKey { chat: chat(k), key_id: key(k), epoch, terms, expires_ms, ..first })
        .collect();
    let share = MovedShare {
        transcript: Some([0; 32]),
        commitment: [0; 32],
        wrapped: Wrapped(vec![0; 72]),
        stored_ms: WallMs::MAX,
    };
    let step = MoveStep::Store { version: 1, shares: vec![share; SHARES_PER_REQUEST_MAX] };
    let command = Command::Move(Box::new(Move { ca: CA, batch: s.batch.clone(), step }));
    let x = &mut s.at('x').bench;
    MOVE_BUDGET
        .spend_for(&mut x.kv, &Spender::Home(home("ae")), T0, MOVE_BUDGET.capacity - 1)
        .unwrap()
        .unwrap();
    assert!(matches!(x.effect(command.clone()), Effect::Received(_)));
    assert!(matches!(x.effect(command), Effect::OverBudget { .. }));
}

#[test]
fn a_dealer_attests_the_new_policy_until_the_move_is_confirmed() {
    let attested = |s: &mut Scene, name: char| {
        s.at(name).bench.clock = EXPIRES_MS;
        let keys =
            vec![EraseKey { epoch: KeyEpoch::Content(EPOCH), key_id: key(2), successor: None }];
        let erase =
            Erase { home: home("ae"), ca: CA, chat: chat(2), cause: EraseCause::Expiry, keys };
        let effect = s.at(name).bench.effect(Command::Erase(erase));
        let Effect::SharesErased(all) = &effect else { panic!("{effect:?}") };
        let EraseOutcome::Destroyed(attested) = &all[0] else { panic!("{all:?}") };
        attested.dealt_into.clone()
    };
    let mut s = Scene::new();
    s.declare_lost(NEW, "a");
    let checked = s.checked("bcde", NEW);
    s.store("cdx", &checked).unwrap();
    // The home tries to remove the trace at e with a refresh.
    (s.batch.to, s.batch.generation) = (s.batch.from.clone(), 2);
    let refreshed = s.stored(OLD, OLD);
    assert_eq!(s.retire("e", &refreshed, false), Ok(vec![]));
    for name in ['b', 'e'] {
        assert_eq!(attested(&mut s, name), [any(3, NEW).id()]);
    }
    assert!(attested(&mut s, 'a').is_empty(), "it dealt only for the refresh");
    assert!(s.opens(NEW, "cdx", 1));

    let mut s = Scene::new();
    let confirmations = s.stored(OLD, NEW);
    s.retire(OLD, &confirmations, false).unwrap();
    assert!(attested(&mut s, 'b').is_empty());
}

#[test]
fn a_key_is_dealt_into_no_more_policies_than_an_attestation_can_list() {
    let mut s = Scene::new();
    let mut set_targets = |name, count: usize| {
        let kv = &mut s.at(name).bench.kv;
        let mut row = tables::SHARE.get(kv, key(1)).unwrap().unwrap();
        row.dealt_into
            .extend((0..count as u8).map(|n| (quorate_core::types::PolicyId([n; 32]), 1)));
        tables::SHARE.put(kv, key(1), &row).unwrap();
    };
    set_targets('a', UNFINISHED_MOVES_MAX);
    set_targets('b', UNFINISHED_MOVES_MAX - 1);
    assert_eq!(s.deal("a"), refused_keys(&[1], KeyRefusal::Conflict));
    assert!(s.deal("bb").is_ok(), "the last target fits, also when the request is repeated");
}

#[test]
fn old_shares_go_after_their_hold_although_the_home_never_asks_again() {
    use quorate_authz::officers::HOLD_MS;
    let mut s = Scene::new();
    let confirmations = s.stored(OLD, NEW);
    s.at('a').bench.effect(freeze(FreezeScope::Chat(chat(1))));
    for name in ['a', 'e'] {
        s.at(name).decide(Action::Hold { chat: chat(2) });
    }
    s.retire(OLD, &confirmations, false).unwrap();
    let due = |member: &Member| due_retirement(&member.bench.kv, member.bench.clock).unwrap();
    s.at('a').decide(Action::Thaw { scope: ThawScope::Chat(chat(1)) });
    assert!(s.members.values().all(|member| due(member).is_none()), "a freeze schedules nothing");

    s.wait(HOLD_MS);
    s.at('e').bench.effect(freeze(FreezeScope::All));
    s.retire("e", &confirmations, false).unwrap();
    assert_eq!(due(s.at('e')), None);
    s.at('e').decide(Action::Thaw { scope: ThawScope::All });
    for (name, left) in [('a', vec![1]), ('e', vec![])] {
        let member = s.at(name);
        let command = due(member).unwrap();
        member.bench.effect(Command::Move(Box::new(command)));
        assert_eq!((member.generations(2), due(member)), (left, None));
        assert_eq!(row_count(&member.bench.kv, tables::HELD_RETIREMENT), 0);
    }
    assert!(s.opens(NEW, "abx", 1));
}

#[test]
fn officers_can_stop_a_retirement_that_a_hold_has_delayed() {
    use quorate_authz::officers::ErasureScope;
    let mut s = Scene::new();
    s.declare_lost("abcdex", "de");
    let confirmations = s.stored("abc", NEW);
    for name in OLD.chars() {
        s.at(name).decide(Action::Hold { chat: chat(2) });
    }
    s.retire(OLD, &confirmations, true).unwrap();
    s.declare_lost("a", "e");
    s.at('b').decide(Action::CancelErasures { scope: ErasureScope::Home(home("ae")) });
    s.at('c').decide(Action::CancelErasures { scope: ErasureScope::Chat(chat(2)) });
    s.at('d').decide(kit::approve_home("ae", "Home LLC", [7; 32]));
    for name in OLD.chars() {
        let member = s.at(name);
        member.decide(Action::EndHold { chat: chat(2) });
        let due = |member: &Member| due_retirement(&member.bench.kv, member.bench.clock).unwrap();
        let command = due(member).unwrap();
        member.bench.effect(Command::Move(Box::new(command)));
        assert_eq!(
            (member.generations(2).contains(&0), due(member)),
            (name != 'e', None),
            "{name}"
        );
    }
}

#[test]
fn a_retired_log_key_gets_only_a_true_confirmation_signed_again() {
    let mut s = Scene::new();
    let checked = s.checked(OLD, NEW);
    let (body, batch) = (s.store("a", &checked).unwrap().remove(0).body, s.batch.clone());
    let signed = |key: u8| Signed::new(&batch.hash(), id('x'), body.clone(), &kit::key(key));
    let ask = |key: u8| ReshareRequest::Reconfirm(batch.clone(), signed(key));
    assert_eq!(s.ask('x', &ask(b'x')), refused_keys(&[1, 2], KeyRefusal::NotHeld));
    s.store("x", &checked).unwrap();
    s.at('x').log_key = kit::key(66);
    assert_eq!(s.ask('x', &ask(67)), Err(MoveRefusal::Unproven(id('x'))));
    assert_eq!(s.ask('x', &ask(b'x')), Ok(ReshareReply::Reconfirmed(signed(66))));
}
