//! Tests revocations and vetoes.

use super::*;

#[test]
fn a_device_keeps_its_veto_against_expiry_and_one_authority() {
    let mut w = World::new();
    w.accept(&[w.adds(1, 2)]);
    w.now += 100 * DAY_MS;
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    assert!(w.offer(&w.envelope(w.veto(), &[1])).is_ok());
    assert_eq!(w.act(revoke(1), &[100]), "unsigned");
    assert_eq!(w.act(revoke(1), &[100, 102, 103]), "not_independent");
    assert_eq!(w.act(revocation(id(1), &[], false), &[100]), "ok");
    assert_eq!(w.state.restrictions().revoked, BTreeMap::from([(id(1), false), (id(2), false)]));
    for n in [1, 2] {
        assert_eq!(w.offer(&w.envelope(w.veto(), &[n])).unwrap().recovery, None);
    }
    assert_eq!(w.act(revocation(id(1), &[2], true), &[100, 101]), "ok");
    assert_eq!([1, 2].map(|n| w.act(w.veto(), &[n])), ["unsigned", "ok"]);
}

#[test]
fn a_veto_names_one_recovery_and_does_not_undo_a_vouched_finish() {
    let mut w = World::new();
    assert_eq!(w.act(w.veto(), &[1]), "no_recovery");
    assert_eq!(w.act(Restrict::Veto { statement: StatementHash([9; 32]) }, &[1]), "behind");
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    let first = w.envelope(w.veto(), &[1]);
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    w.accept(&[first]);
    assert!(w.state.recovery.is_some());
    w.now += RECOVERY_WAIT_MS;
    assert_eq!((w.act(w.veto(), &[1]), w.finish(7, &[100, 7])), ("ok", "no_recovery"));
    w.source = Source::Vouched;
    assert_eq!((w.finish(7, &[100, 7]), w.live(7)), ("ok", true));
}

#[test]
fn a_withheld_addition_is_revoked_although_the_thief_revoked_itself_first() {
    let mut w = World { source: Source::Held, ..World::new() };
    w.accept(&[w.adds(1, 2)]);
    w.accept(&[w.adds(2, 3)]);
    let by_thief = w.envelope(revocation(id(2), &[3, 4], true), &[2]);
    let by_owner = w.envelope(revocation(id(2), &[3], true), &[1]);
    w.state = w.after_every_order(&[w.adds(2, 4), by_thief, by_owner]);
    w.accept(&[w.adds(4, 5)]);
    assert_eq!([1, 2, 3, 4, 5].map(|n| w.live(n)), [true, false, true, false, false]);
    assert_eq!([2, 4, 5].map(|n| w.state.veto_key(&id(n))), [None; 3]);
}

#[test]
fn custodians_sign_that_a_revocation_keeps_an_unknown_device() {
    let mut w = World::new();
    w.accept(&[w.adds(1, 2)]);
    w.accept(&[w.adds(2, 3)]);
    let withheld = w.adds(2, 4);
    assert_eq!(w.act(revocation(id(2), &[3, 4], true), &[2]), "ok");
    let shown = w.state.restrictions();
    assert_eq!(shown.keeps_unknown, [id(2)].into());
    assert_ne!(shown.hash(), Restrictions { keeps_unknown: [].into(), ..shown.clone() }.hash());
    w.source = Source::Vouched;
    assert!(w.offer(&withheld).unwrap().restrictions().has_finished(&id(2)), "it has arrived");

    // After one authority's revocation, the unknown device would still get a veto.
    for (ends_veto, by) in [(false, 100), (true, 1)] {
        assert_eq!(w.act(revocation(id(2), &[3], ends_veto), &[by]), "ok");
        assert_eq!(w.state.restrictions().has_finished(&id(2)), ends_veto);
    }
    w.accept(&[withheld]);
    assert_eq!([3, 4].map(|n| w.live(n)), [true, false]);
}

#[test]
fn a_revocation_spares_a_device_by_keeping_the_line_to_it() {
    let mut w = World::new();
    let lines = [(2, 1), (3, 2), (4, 1)];
    lines.iter().for_each(|(n, by)| w.accept(&[w.adds(*by, *n)]));
    let added_by = BTreeMap::from(lines.map(|(n, by)| (id(n), id(by))));
    for device in [id(2), id(1)] {
        let keeps = keeps_for(&device, &[id(3)], &added_by);
        assert_eq!(w.act(Restrict::Revoke { device, keeps, ends_veto: true }, &[3]), "ok");
    }
    assert_eq!(Vec::from_iter(w.state.devices.keys()), [&id(3)]);
}

#[test]
fn a_restriction_is_stored_only_for_its_effect_and_leaves_the_tip() {
    let mut w = World::new();
    w.accept(&[w.adds(1, 2)]);
    let before = w.state.clone();
    assert_eq!(w.act(revocation(id(2), &[], false), &[1]), "unsigned", "it would keep its veto");
    let steps =
        [(&[8, 9][..], "ok"), (&[7, 8, 9], "already_applied"), (&[8], "no_device"), (&[], "ok")];
    for (keeps, expected) in steps {
        w.now += 1;
        assert_eq!(w.act(revocation(id(2), keeps, true), &[1]), expected);
    }
    assert_eq!(w.act(revocation(id(2), &[], false), &[100]), "already_applied");
    assert_eq!((w.state.tip, w.state.revoked[&id(2)].revoked_ms), (before.tip, T0 + 1));
    assert_ne!(w.state.restrictions().hash(), before.restrictions().hash());
    assert_ne!(w.state.digest(), before.digest());
    w.accept(&[w.adds(1, 3)]);
    assert_eq!(w.state.hashes().position(|hash| hash == w.state.tip.hash), Some(4));
}

#[test]
fn a_revoked_or_expired_device_revokes_only_through_peers_that_hold_it() {
    for source in [Source::Client, Source::Attested, Source::Vouched, Source::Held] {
        let mut w = World { source, ..World::new() };
        assert_eq!(w.add(2, &[100, 1, 2]), "ok");
        let (attack, defence) = (w.envelope(revoke(1), &[2]), w.envelope(revoke(2), &[1]));
        w.now += 2 * DAY_MS;
        assert_eq!(w.offer(&attack).is_ok(), source == Source::Held);
        // A live device's revocation is never too old.
        w.accept(&[defence]);
        w.now = T0;
        assert_eq!(w.offer(&attack).is_ok(), source == Source::Held);
        assert_eq!(w.act(revoke(1), &[100, 77]), "unsigned");
    }
}

#[test]
fn a_statement_that_a_revocation_has_overtaken_moves_only_the_tip() {
    let (mut w, device, expires_ms) = (World::new(), id(1), T0 + DAY_MS);
    assert_eq!(w.act(revoke(1), &[1]), "ok");
    for change in [
        AccountChange::Renew { device, expires_ms },
        AccountChange::AddDevice { public: public(2), expires_ms, by: device },
        AccountChange::Announce { device, intent: Intent::Close, code: None },
    ] {
        w.source = Source::Client;
        assert_ne!(w.act(change.clone(), &[100, 1, 2]), "ok");
        w.source = Source::Attested;
        assert_ne!(w.act(change.clone(), &[1, 2]), "ok");
        assert_eq!(w.act_with_needed(change, &[100, 1, 2]), "ok");
    }
    assert!(w.state.tip.number == 3 && w.state.devices.is_empty() && w.state.announced.is_empty());
}
