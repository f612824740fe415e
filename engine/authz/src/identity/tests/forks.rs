//! Forks of an account whose laptop has key 1 and whose phone has key 2.

use super::*;

fn two_devices(source: Source) -> World {
    let mut w = World::new();
    assert_eq!(w.add(2, &[100, 1, 2]), "ok");
    World { source, ..w }
}

impl World {
    fn revokes(&self, by: u8, n: u8) -> Envelope {
        self.envelope(revoke(n), &[by])
    }
    fn renews(&self, n: u8, days: u64) -> Envelope {
        let change = AccountChange::Renew { device: id(n), expires_ms: T0 + days * DAY_MS };
        self.envelope(change, &[n, 100])
    }
    /// Requires that every order of arrival gives the same account, and returns it.
    pub(super) fn after_every_order(&mut self, statements: &[Envelope]) -> AccountHistory {
        let (before, mut results) = (self.state.clone(), Vec::new());
        for n in 0..statements.len() {
            let mut rest = statements.to_vec();
            match self.offer(&rest.remove(n)) {
                Ok(next) => self.state = next,
                Err(refusal) => assert!(refusal.is_repetition(), "{refusal}"),
            }
            results.push(self.after_every_order(&rest));
            self.state = before.clone();
        }
        for pair in results.windows(2) {
            assert_eq!((&*pair[0], pair[0].digest()), (&*pair[1], pair[1].digest()));
        }
        results.pop().unwrap_or(before)
    }
    fn discard(&self, statements: &[Envelope]) -> Result<AccountHistory, SettlementError> {
        self.state.settle(&statements.iter().map(|s| StatementHash(s.hash())).collect())
    }
}

#[test]
fn concurrent_renewals_both_count_and_the_account_goes_on() {
    let mut w = two_devices(Source::Attested);
    w.accept(&[w.renews(1, 5), w.renews(2, 6)]);
    assert_eq!([1, 2].map(|n| (w.state.devices[&id(n)].expires_ms - T0) / DAY_MS), [5, 6]);
    assert_eq!(w.state.fork.iter().map(|s| s.status).collect::<Vec<_>>(), [ForkStatus::Merged]);
    w.source = Source::Client;
    assert_eq!(w.add(3, &[100, 1, 3]), "ok");
}

#[test]
fn revoking_a_new_device_does_not_move_the_tip_to_another_branch() {
    let mut w = two_devices(Source::Client);
    let addition = w.adds(2, 3);
    let tip = addition.hash();
    w.accept(&[w.renews(2, 5)]);
    w.accept(&[w.renews(2, 6), addition, w.revokes(2, 3)]);
    assert_eq!(w.state.tip.hash.0, tip);
}

#[test]
fn an_announcement_beside_the_tips_branch_is_noticed_until_its_veto() {
    let mut w = two_devices(Source::Client);
    let announcement = w.envelope(super::code::announce(Intent::Close, None), &[100, 1]);
    let on_the_branch = w.offer(&announcement).unwrap();
    assert!(!on_the_branch.announced.is_empty() && !on_the_branch.waits_in_fork(w.now));
    let statement = StatementHash(announcement.hash());
    w.accept(&[w.adds(2, 3), announcement]);
    assert!(w.state.tip.hash != statement && w.state.waits_in_fork(w.now));
    w.accept(&[w.envelope(Restrict::Veto { statement }, &[2])]);
    assert!(!w.state.waits_in_fork(w.now));
}

#[test]
fn a_branch_from_an_old_statement_revives_no_right() {
    for source in [Source::Client, Source::Attested] {
        let mut w = World { source, ..World::with(Some(9)) };
        let begin = AccountChange::RecoverBegin { public: public(7), providers: [].into() };
        let old = [
            w.envelope(begin, &[100, 101, 7]),
            w.envelope(AccountChange::SetInactivity { months: 6 }, &[1, 100]),
        ];
        assert_eq!(w.act(AccountChange::SetRecovery { code_only: true }, &[1, 100, 9]), "ok");
        w.accept(&[w.revokes(1, 1)]);
        assert_eq!(old.map(|s| w.offer(&s).unwrap_err().code()), ["code_only", "unsigned"]);
    }
}

#[test]
fn disputed_devices_have_no_access_until_one_is_revoked_or_discarded() {
    let mut w = two_devices(Source::Client);
    let both = [w.adds(1, 3), w.adds(2, 4)];
    w.accept(&both[..1]);
    assert_eq!(w.offer(&both[1]).unwrap_err().code(), "fork");
    w.source = Source::Attested;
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
fn vouchers_pass_no_limit_of_branches_but_a_revocation_does() {
    let mut w = two_devices(Source::Vouched);
    let revocation = w.revokes(1, 2);
    let renew = |n| AccountChange::Renew { device: id(2), expires_ms: T0 + DAY_MS + n as u64 };
    let many: Vec<_> =
        (0..FORKED_STATEMENTS_MAX + 2).map(|n| w.envelope(renew(n), &[2, 100])).collect();
    w.accept(&many[1..]);
    assert_eq!(w.offer(&many[0]).unwrap_err().code(), "fork");
    w.source = Source::Client;
    w.accept(&[revocation, w.renews(1, 5)]);
    w.source = Source::Held;
    w.accept(&many[..1]);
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
            w.source = Source::Held;
            for statement in accepted[(n + 1) % 3].chunks(1).chain(accepted[(n + 2) % 3].chunks(1)) {
                w.state = w.after_every_order(statement);
            }
            prop_assert!(revoked.iter().all(|d| w.state.device(d, T0) == DeviceStanding::Revoked));
        }
        let [a, b, c] = sites.map(|w| (w.state.digest(), w.state.tip, w.state.devices.clone(), w.state.fork.clone()));
        prop_assert!(a == b && b == c);
    }
}
