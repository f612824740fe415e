//! Forks of an account whose laptop has key 1 and whose phone has key 2.

use super::*;

fn two_devices(source: Source) -> World {
    let mut w = World::new();
    assert_eq!(w.add(2, &[100, 1, 2]), "ok");
    World { source, ..w }
}

impl World {
    fn revokes(&self, by: u8, n: u8) -> Envelope {
        self.envelope(AccountChange::Revoke { device: id(n) }, &[by])
    }
    fn renews(&self, n: u8, days: u64) -> Envelope {
        let change = AccountChange::Renew { device: id(n), expires_ms: T0 + days * DAY_MS };
        self.envelope(change, &[n, 100])
    }
    fn adds(&self, by: u8, n: u8) -> Envelope {
        let change = AccountChange::AddDevice { public: public(n), expires_ms: T0 + DAY_MS };
        self.envelope(change, &[by, n, 100])
    }
    /// Signs changes that follow each other with the phone, without submitting them.
    fn chain(&self, changes: Vec<AccountChange>) -> Vec<Envelope> {
        let (account, at_ms) = (self.state.account, self.now);
        let Tip { mut number, hash: mut previous, .. } = self.state.tip;
        let sign = |change| {
            number += 1;
            let s = AccountStatement { account, number, previous, at_ms, change };
            let payload = AccountPayload::Statement(s);
            let signed = Envelope::sign(SIGN_ACCOUNT, self.ctx().deployment, &payload, &[&key(2)]);
            previous = StatementHash(signed.hash());
            signed
        };
        changes.into_iter().map(sign).collect()
    }
    fn accept(&mut self, statements: &[Envelope]) {
        for statement in statements {
            self.state = self.offer(statement).unwrap();
        }
    }
    fn discard(&self, statements: &[Envelope]) -> Result<AccountHistory, SettlementError> {
        self.state.settle(&statements.iter().map(|s| StatementHash(s.hash())).collect())
    }
}

#[test]
fn concurrent_renewals_both_count_and_the_account_goes_on() {
    let mut w = two_devices(Source::Peer);
    w.accept(&[w.renews(1, 5), w.renews(2, 6)]);
    assert_eq!([1, 2].map(|n| (w.state.devices[&id(n)].expires_ms - T0) / DAY_MS), [5, 6]);
    assert_eq!(w.state.fork.iter().map(|s| s.status).collect::<Vec<_>>(), [ForkStatus::Merged]);
    w.source = Source::Client;
    assert_eq!(w.add(3, &[100, 1, 3]), "ok");
}

#[test]
fn a_revocation_counts_whatever_its_predecessor_is() {
    let mut w = two_devices(Source::Client);
    let (before, stale) = (w.state.clone(), w.revokes(1, 2));
    w.now += 119_000;
    let ahead = w.renews(2, 30);
    w.now = T0;
    w.accept(&[ahead]);
    assert_eq!(w.offer(&w.renews(1, 5)).unwrap_err().code(), "bad_date");
    let (after, next) = (w.state.clone(), w.revokes(1, 2));
    // It is dated later; it has another successor; it is unknown here.
    for (state, revocation) in [(&after, &next), (&after, &stale), (&before, &next)] {
        w.state = advance(state, revocation, &w.ctx()).unwrap();
        assert!(w.live(1) && !w.live(2));
    }
}

#[test]
fn a_revocation_covers_devices_that_its_target_added_on_other_branches() {
    let mut w = two_devices(Source::Client);
    w.accept(&[w.adds(2, 3)]);
    let with_lower_number = w.adds(2, 4);
    w.accept(&[w.renews(1, 5)]);
    let revocation = w.revokes(1, 2);
    w.accept(&[with_lower_number]);
    w.accept(&[w.adds(4, 5), revocation]);
    assert_eq!([1, 2, 3, 4, 5].map(|n| w.live(n)), [true, false, true, false, false]);
}

#[test]
fn a_thief_gains_nothing_by_adding_signatures_to_the_owners_statements() {
    let mut w = two_devices(Source::Client);
    w.accept(&[w.adds(2, 3), w.envelope(AccountChange::Revoke { device: id(2) }, &[1, 3])]);
    assert_eq!(w.add(4, &[100, 1, 4, 2]), "ok");
    assert!(!w.live(3) && w.live(4));
}

#[test]
fn a_branch_from_an_old_statement_undoes_nothing() {
    let mut w = two_devices(Source::Peer);
    let old = w.revokes(2, 2);
    let begin = w.envelope(
        AccountChange::RecoverBegin { public: public(7), providers: [].into() },
        &[100, 101, 7],
    );
    assert_eq!(w.act(AccountChange::SetSecret { public: Some(public(9)) }, &[1, 100, 9]), "ok");
    w.accept(&[w.adds(1, 3), old]);
    assert!(w.live(3) && w.state.secret.is_some());
    assert_eq!(w.offer(&begin).unwrap_err().code(), "unsigned");
}

#[test]
fn revoked_and_expired_devices_start_no_branch() {
    for source in [Source::Client, Source::Peer] {
        let mut w = two_devices(source);
        let attack = w.revokes(2, 1);
        assert!(w.offer(&attack).is_ok());
        w.now += 2 * DAY_MS;
        assert_eq!(w.offer(&attack).unwrap_err().code(), "unsigned");
        w.now = T0;
        w.accept(&[w.revokes(1, 2)]);
        assert_eq!(w.offer(&attack).unwrap_err().code(), "unsigned");
    }
}

#[test]
fn devices_that_revoke_each_other_are_both_revoked_until_officers_decide() {
    let mut w = two_devices(Source::Vouched);
    let both = [w.revokes(2, 1), w.revokes(1, 2)];
    w.accept(&both);
    assert!(!w.live(1) && !w.live(2) && w.state.disputed().count() == 2);
    w.source = Source::Client;
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    w.state = w.discard(&both[..1]).unwrap();
    assert!(w.live(1) && !w.live(2));
    assert_eq!(w.discard(&both[1..]), Err(SettlementError::NoDispute));
    assert_eq!(w.offer(&both[0]).unwrap_err().code(), "fork");
}

#[test]
fn the_owner_ends_the_dispute_about_a_revocation_by_repeating_it() {
    let mut w = two_devices(Source::Client);
    w.accept(&[w.adds(1, 3)]);
    let by_thief = w.revokes(2, 3);
    w.accept(&[w.renews(1, 5)]);
    w.accept(&[by_thief, w.revokes(1, 2)]);
    assert_eq!(w.state.disputed().count(), 1);
    w.accept(&[w.revokes(1, 3)]);
    assert_eq!(w.state.disputed().count(), 0);
}

#[test]
fn disputed_devices_have_no_access_until_one_is_revoked_or_discarded() {
    let mut w = two_devices(Source::Client);
    let both = [w.adds(1, 3), w.adds(2, 4)];
    w.accept(&both[..1]);
    assert_eq!(w.offer(&both[1]).unwrap_err().code(), "fork");
    w.source = Source::Peer;
    w.accept(&both[1..]);
    w.source = Source::Client;
    assert_eq!([1, 2, 3, 4].map(|n| w.live(n)), [true, true, false, false]);
    assert_eq!(w.add(5, &[100, 1, 5]), "forked");
    let renewal = [w.renews(1, 5)];
    w.accept(&renewal);
    assert_eq!(w.discard(&[]), Err(SettlementError::Incomplete));
    assert!(matches!(w.discard(&renewal), Err(SettlementError::NotDisputed(_))));
    for settled in [w.discard(&both[1..]).unwrap(), w.offer(&w.revokes(1, 4)).unwrap()] {
        w.state = settled;
        assert!(w.live(3) && !w.live(4));
        assert_eq!(w.add(5, &[100, 3, 5]), "ok");
    }
}

#[test]
fn a_veto_outweighs_a_recovery_that_finished_on_another_branch() {
    let mut w = two_devices(Source::Vouched);
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    w.now += RECOVERY_WAIT_MS;
    let veto = w.envelope(AccountChange::Veto, &[1]);
    assert_eq!(w.finish(7, &[100, 7]), "ok");
    w.accept(&[veto]);
    assert!(!w.live(7));
}

#[test]
fn branches_are_limited_but_a_first_revocation_always_has_room() {
    let mut w = two_devices(Source::Client);
    let revocation = w.revokes(1, 2);
    let renew = |n| AccountChange::Renew { device: id(2), expires_ms: T0 + DAY_MS + n as u64 };
    let many: Vec<_> =
        (0..FORKED_STATEMENTS_MAX + 2).map(|n| w.envelope(renew(n), &[2, 100])).collect();
    w.accept(&many[1..]);
    assert_eq!(w.offer(&many[0]).unwrap_err().code(), "fork");
    w.accept(&[revocation]);
    w.accept(&[w.renews(1, 5)]);
}

#[test]
fn custodians_agree_on_a_tip_after_each_got_another_restriction() {
    let revoke = |n| AccountChange::Revoke { device: id(n) };
    for (change, forks) in
        [(revoke(2), 0), (AccountChange::Veto, 0), (revoke(1), FORKED_STATEMENTS_MAX)]
    {
        let mut w = two_devices(Source::Client);
        assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
        w.accept(&w.chain(vec![revoke(1); forks + 1])[1..]);
        let before = w.state.clone();
        let mut split = [1, 2, 3].map(|n| {
            w.now = T0 + n;
            w.envelope(change.clone(), &[2])
        });
        let [a, b, c] = [(); 3].map(|()| {
            split.rotate_left(1);
            (w.state, w.source) = (before.clone(), Source::Client);
            w.accept(&split[..1]);
            assert!(w.offer(&split[1]).is_err());
            w.source = Source::Peer;
            w.accept(&split[1..]);
            w.state.tip
        });
        assert!(a == b && b == c);
    }
}

#[test]
fn a_revoked_device_cannot_veto_or_end_a_dispute_through_a_peer() {
    let mut w = two_devices(Source::Vouched);
    w.accept(&[w.revokes(2, 1), w.revokes(1, 2)]);
    w.accept(&[w.revokes(100, 2)]);
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    w.source = Source::Peer;
    assert!(w.offer(&w.revokes(2, 2)).is_ok());
    assert!(w.offer(&w.revokes(2, 1)).is_err());
    assert!(w.offer(&w.envelope(AccountChange::Veto, &[2])).is_err());
}

#[test]
fn repeated_revocations_are_limited_and_carry_no_veto_past_the_tip() {
    let mut w = two_devices(Source::Client);
    let mut changes = vec![AccountChange::Revoke { device: id(1) }; FORKED_STATEMENTS_MAX + 1];
    changes.push(AccountChange::Veto);
    let mut backwards = w.chain(changes.clone());
    backwards.reverse();
    let before = w.state.clone();
    w.accept(&backwards[1..]);
    assert!(w.state.fork.is_empty());
    assert_eq!(w.offer(&w.chain(changes)[1]).unwrap_err().code(), "fork");

    w.state = before;
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    w.source = Source::Peer;
    w.accept(&backwards[1..]);
    assert_eq!(w.offer(&backwards[0]).unwrap_err().code(), "fork");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    /// Three isolated custodians accept changes, then receive each other's in different orders.
    #[test]
    fn custodians_converge_and_keep_every_revocation(steps in prop::collection::vec((0..3usize, 0..3u8, 1..4u8, 1..6u8), 1..16)) {
        let mut sites = [(); 3].map(|()| two_devices(Source::Client));
        let mut accepted: [Vec<Envelope>; 3] = Default::default();
        for (site, kind, by, n) in steps {
            let w = &mut sites[site];
            // Equal payloads with different signers would be one statement.
            w.now = T0 + site as u64;
            let statement = match kind {
                0 => w.revokes(by, n),
                1 => w.adds(by, n + 3),
                _ => w.renews(by, n.into()),
            };
            if let Ok(next) = w.offer(&statement) {
                w.state = next;
                accepted[site].push(statement);
            }
        }
        let revoked: BTreeSet<_> = sites.iter().flat_map(|w| w.state.revoked.keys().copied()).collect();
        for (n, w) in sites.iter_mut().enumerate() {
            w.source = Source::Vouched;
            w.accept(&accepted[(n + 1) % 3]);
            w.accept(&accepted[(n + 2) % 3]);
            prop_assert!(revoked.iter().all(|d| w.state.device(d, T0) == DeviceStanding::Revoked));
        }
        let [a, b, c] = sites.map(|w| (w.state.digest(), w.state.tip, w.state.devices.clone(), w.state.fork.clone()));
        prop_assert!(a == b && b == c);
    }
}
