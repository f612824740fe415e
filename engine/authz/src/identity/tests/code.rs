//! Tests the recovery code, announcements, and that one provider counts as one authority.

use super::*;
use AccountChange::{Announce, Close, SetAuthorities, SetCode, SetRecovery};

/// The first code, the owner's next one, and a thief's.
pub(super) const CODE: u8 = 20;
pub(super) const NEXT: u8 = 21;
const FORGED: u8 = 22;

impl World {
    pub(super) fn with_code() -> Self {
        Self::with(Some(CODE))
    }

    pub(super) fn recovery(
        &self,
        device: u8,
        [code, next]: [u8; 2],
        revoke_others: bool,
    ) -> AccountChange {
        AccountChange::RecoverWithCode {
            public: public(device),
            expires_ms: self.now + DAY_MS,
            code: public(code),
            next_code: public(next),
            revoke_others,
            drop: [].into(),
        }
    }

    pub(super) fn recover(
        &mut self,
        device: u8,
        codes: [u8; 2],
        revoke_others: bool,
    ) -> &'static str {
        self.act(self.recovery(device, codes, revoke_others), &[100, device, codes[0], codes[1]])
    }
}

pub(super) fn announce(intent: Intent, code: Option<u8>) -> AccountChange {
    Announce { device: id(1), intent, code: code.map(public) }
}

pub(super) fn set(code: Option<u8>, next: u8) -> AccountChange {
    SetCode { code: code.map(public), next_code: public(next) }
}

#[test]
fn a_recovery_needs_an_authority_the_code_the_device_and_the_next_code() {
    let mut w = World::with_code();
    w.now += 200 * DAY_MS;
    let change = w.recovery(2, [CODE, NEXT], false);
    assert_eq!(w.act(change.clone(), &[2, CODE, NEXT]), "stranger");
    for by in
        [&[1, 2, CODE, NEXT][..], &[100, 101, 1, 2, NEXT], &[100, CODE, NEXT], &[100, 2, CODE]]
    {
        assert_eq!(w.act(change.clone(), by), "unsigned", "{by:?}");
    }
    assert_eq!(w.recover(2, [FORGED, NEXT], false), "wrong_code");
    assert_eq!(w.act(w.recovery(2, [CODE, CODE], false), &[100, 2, CODE]), "same_code");
    assert_eq!(World::new().recover(2, [CODE, NEXT], false), "wrong_code");
    assert_eq!(w.recover(2, [CODE, NEXT], false), "ok");
    assert!(w.live(2) && w.state.devices.len() == 2);
}

#[test]
fn a_used_code_works_on_no_branch() {
    let mut w = World::with_code();
    let early = w.envelope(w.recovery(3, [CODE, FORGED], false), &[100, 3, CODE, FORGED]);
    assert_eq!(w.recover(2, [CODE, NEXT], false), "ok");
    assert_eq!(w.recover(3, [CODE, FORGED], false), "wrong_code");
    for source in [Source::Client, Source::Attested] {
        w.source = source;
        assert_eq!(w.offer(&early).unwrap_err(), IdentityRefusal::WrongCode);
    }
    assert_eq!(w.recover(3, [NEXT, FORGED], false), "ok");
}

#[test]
fn a_thief_with_an_authority_cannot_stop_the_code() {
    let mut w = World::with_code();
    for device in 30..61 {
        assert_eq!(w.add(device, &[100, 1, device]), "ok");
    }
    assert_eq!(w.act(announce(Intent::Close, None), &[100, 1]), "ok");
    assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
    while w.act(AccountChange::SetRestricted { restricted: true }, &[100, 1]) == "ok" {
        w.now += 1;
    }
    assert_eq!(w.recover(2, [CODE, NEXT], true), "ok");
    assert_eq!(Vec::from_iter(w.state.devices.keys()), [&id(2)]);
    assert!(w.state.recovery.is_none() && w.state.announced.is_empty());
    assert_eq!(w.act(revoke(2), &[1]), "unsigned");
    assert_eq!(w.state.veto_key(&id(1)), None);
    assert_eq!(w.act(SetRecovery { code_only: true }, &[100, 2, NEXT]), "ok", "not too often");
}

#[test]
fn the_code_replaces_itself_at_once() {
    let mut w = World::with_code();
    for by in [[100, CODE, NEXT], [1, CODE, NEXT], [100, 1, CODE]] {
        assert_eq!(w.act(set(Some(CODE), NEXT), &by), "unsigned", "{by:?}");
    }
    assert_eq!(w.act(set(None, NEXT), &[100, 1, NEXT]), "wrong_code");
    assert_eq!(w.act(set(Some(CODE), NEXT), &[100, 1, CODE, NEXT]), "ok");
    assert_eq!(w.state.code, Some(public(NEXT)));
}

/// Returns each final change of the account, with its intent.
fn final_changes(code: Option<u8>) -> [(AccountChange, Intent); 3] {
    let authorities = BTreeSet::from([name("post")]);
    [
        (Close, Intent::Close),
        (set(code, FORGED), Intent::Code { next_code: public(FORGED) }),
        (SetAuthorities { authorities: authorities.clone() }, Intent::Authorities { authorities }),
    ]
}

#[test]
fn without_the_code_a_final_change_is_announced_and_waits() {
    for code in [Some(CODE), None] {
        for (change, intent) in final_changes(code) {
            let mut w = World::with(code);
            w.accept(&[w.adds(1, 2)]);
            assert_eq!(w.act(change.clone(), &[100, 1, FORGED]), "unannounced");
            for by in [[1, 2, FORGED], [100, 2, FORGED]] {
                assert_eq!(w.act(announce(intent.clone(), None), &by), "unsigned");
            }
            assert_eq!(w.act_with_needed(announce(intent, None), &[100, 1, FORGED]), "ok");
            w.now += ANNOUNCEMENT_WAIT_MS - 1;
            for source in [Source::Vouched, Source::Client] {
                w.source = source;
                assert_eq!(w.act(change.clone(), &[100, 1]), "too_early");
            }
            w.now += 1;
            assert_eq!(w.act(change.clone(), &[100, 2]), "unannounced", "by another device");
            for (other, _) in final_changes(code).into_iter().filter(|c| c.0 != change) {
                assert_eq!(w.act(other, &[100, 1]), "unannounced");
            }
            assert_eq!(w.act(change, &[100, 1]), "ok");
            assert!(w.state.announced.is_empty());
        }
    }
}

#[test]
fn a_veto_a_revocation_and_each_recovery_cancel_an_announcement() {
    let cancellations: [fn(&mut World) -> &'static str; 4] = [
        |w| w.act(w.veto(), &[1]),
        |w| w.act(revocation(id(1), &[], false), &[100]),
        |w| w.recover(2, [CODE, NEXT], false),
        |w| {
            w.begin(2, &[100, 101, 2]);
            w.now += RECOVERY_WAIT_MS_MAX;
            w.finish(2, &[100, 2])
        },
    ];
    for cancel in cancellations {
        let (mut w, ready_ms) = (World::with_code(), T0 + ANNOUNCEMENT_WAIT_MS);
        assert_eq!(w.act(announce(Intent::Close, None), &[100, 1]), "ok");
        assert!(w.state.is_ripe(&id(1), &Intent::Close, ready_ms));
        assert_eq!(cancel(&mut w), "ok");
        assert!(w.now < ready_ms && w.state.announced.is_empty());
    }
}

#[test]
fn with_the_code_an_announcement_is_ripe_at_once_and_for_one_day() {
    let mut w = World::with_code();
    assert_eq!(w.act(announce(Intent::Close, Some(CODE)), &[100, 1]), "unsigned");
    assert_eq!(w.act(announce(Intent::Close, Some(FORGED)), &[100, 1, FORGED]), "wrong_code");
    let with_code = |w: &mut World| w.act(announce(Intent::Close, Some(CODE)), &[100, 1, CODE]);
    assert!((0..=ANNOUNCEMENTS_MAX).all(|_| with_code(&mut w) == "ok"));
    assert_eq!(w.act(announce(Intent::Close, None), &[100, 1]), "too_many");
    let is_ripe = |ms| w.state.is_ripe(&id(1), &Intent::Close, T0 + ms);
    assert_eq!([0, DAY_MS, DAY_MS + 1].map(is_ripe), [true, true, false]);
    w.now += DAY_MS + 1;
    assert_eq!((w.act(Close, &[100, 1]), with_code(&mut w)), ("too_late", "ok"));
}

#[test]
fn a_late_arrival_revives_no_announcement_or_recovery() {
    let begin = AccountChange::RecoverBegin { public: public(2), providers: [].into() };
    for (change, by) in [
        (announce(Intent::Close, Some(CODE)), &[100, 1, CODE][..]),
        (announce(Intent::Close, None), &[100, 1]),
        (begin, &[100, 101, 2]),
    ] {
        let mut w = World::with_code();
        let old = w.envelope(change, by);
        (w.source, w.now) = (Source::Held, T0 + 45 * DAY_MS);
        w.state = w.offer(&old).unwrap();
        assert_eq!(w.state.open_announcements(w.now).count(), 0);
        (w.source, w.now) = (Source::Client, w.now + RECOVERY_WAIT_MS);
        assert_ne!(w.finish(2, &[100, 2]), "ok");
    }
}

#[test]
fn a_recovery_with_the_code_wins_a_race_with_the_end_of_a_thiefs_wait() {
    for (change, intent) in final_changes(Some(CODE)) {
        let mut w = World { source: Source::Vouched, ..World::with_code() };
        assert_eq!(w.act_with_needed(announce(intent, None), &[100, 1, FORGED]), "ok");
        assert_eq!(w.begin(7, &[100, 101, 7]), "ok");
        w.now += ANNOUNCEMENT_WAIT_MS;
        let finish = AccountChange::RecoverFinish { public: public(7), expires_ms: w.now + 1 };
        let recovery = w.envelope(w.recovery(2, [CODE, NEXT], true), &[100, 2, CODE, NEXT]);
        let tip = StatementHash(recovery.hash());
        let by_thief = [w.envelope(change, &[100, 1]), w.envelope(finish, &[100, 7]), w.adds(1, 3)];
        let state = w.after_every_order(&[&by_thief[..], &[recovery]].concat());
        assert_eq!(Vec::from_iter(state.devices.keys()), [&id(2)]);
        assert_eq!((state.code, &state.authorities), (Some(public(NEXT)), &w.state.authorities));
        assert_eq!((state.tip.hash, state.disputed().count()), (tip, 0));
    }
}

#[test]
fn only_the_code_switches_other_recoveries_off_and_on() {
    let mut w = World::with_code();
    assert_eq!(w.begin(2, &[100, 101, 2]), "ok");
    w.now += RECOVERY_WAIT_MS;
    for (code_only, expected) in [(true, "code_only"), (false, "ok")] {
        for by in [[100, 1], [100, CODE], [1, CODE]] {
            assert_eq!(w.act(SetRecovery { code_only }, &by), "unsigned");
        }
        assert_eq!(w.act(SetRecovery { code_only }, &[100, 1, CODE]), "ok");
        assert_eq!((w.finish(2, &[100, 2]), w.begin(2, &[100, 101, 2])), ("no_recovery", expected));
    }
}

#[test]
fn a_recovery_drops_an_authority_that_revokes_every_new_device() {
    let mut w = World::with_code();
    let mut change = w.recovery(2, [CODE, NEXT], false);
    let AccountChange::RecoverWithCode { drop, .. } = &mut change else { unreachable!() };
    drop.insert(name("bank"));
    assert_eq!(w.act(change.clone(), &[100, 2, CODE, NEXT]), "unsigned");
    assert_eq!(w.act(change, &[101, 2, CODE, NEXT]), "ok");
    assert_eq!(w.act(revocation(id(2), &[], false), &[100]), "stranger");
}

#[test]
fn vouchers_replace_neither_the_authorities_nor_the_wait_nor_the_present_code() {
    let mut w = World { source: Source::Held, ..World::with_code() };
    assert_eq!(w.recover(2, [CODE, NEXT], true), "ok");
    assert_eq!(w.recover(3, [CODE, FORGED], false), "wrong_code");
    assert_eq!([w.add(3, &[2, 3]), w.add(3, &[100, 1, 3]), w.begin(3, &[100, 3])], ["unsigned"; 3]);
    assert_eq!(w.begin(3, &[100, 101, 3]), "ok");
    w.now += RECOVERY_WAIT_MS_MIN - 1;
    assert_eq!(w.finish(3, &[100, 3]), "too_early");
    w.now += 1;
    assert_eq!(w.finish(3, &[100, 3]), "ok");
}

#[test]
fn a_dispute_neither_blocks_a_recovery_nor_brings_a_code_back() {
    let mut w = World::with_code();
    let rivals = [true, false]
        .map(|restricted| w.envelope(AccountChange::SetRestricted { restricted }, &[100, 1]));
    assert_eq!(w.act(set(Some(CODE), NEXT), &[100, 1, CODE, NEXT]), "ok");
    w.source = Source::Attested;
    for rival in &rivals {
        w.state = w.offer(rival).unwrap();
    }
    w.source = Source::Client;
    assert_eq!(w.add(3, &[100, 1, 3]), "forked");
    assert_eq!(w.recover(2, [CODE, FORGED], true), "wrong_code");
    assert_eq!(w.recover(2, [NEXT, FORGED], true), "ok");
    assert!(w.live(2) && !w.live(1));
}

#[test]
fn a_recovery_revokes_a_device_that_a_dispute_has_hidden() {
    let mut w = World { source: Source::Vouched, ..World::with_code() };
    w.accept(&[w.adds(1, 3), w.adds(1, 4)]);
    assert!(w.state.devices.len() == 1 && w.state.revoked.is_empty());
    assert_eq!(w.recover(2, [CODE, NEXT], true), "ok");
    assert_eq!(Vec::from_iter(w.state.devices.keys()), [&id(2)]);
}

#[test]
fn a_revocation_that_overtakes_a_new_code_does_not_block_that_code() {
    let mut w = World::with_code();
    assert_eq!(w.act(revoke(1), &[1]), "ok");
    assert_eq!(w.act(set(Some(CODE), NEXT), &[100, 1, CODE, NEXT]), "unsigned");
    w.source = Source::Attested;
    assert_eq!(w.act(set(Some(CODE), NEXT), &[100, 1, CODE, NEXT]), "ok");
    assert_eq!(w.act(Close, &[100, 1, CODE]), "unsigned", "that code is used");
    assert_eq!(w.recover(2, [NEXT, FORGED], true), "ok");
}

#[test]
fn a_service_that_names_an_old_tip_voids_no_history() {
    let mut w = World::with_code();
    let stale = w.envelope(w.recovery(2, [CODE, NEXT], true), &[100, 2, CODE, NEXT]);
    assert_eq!(w.act(SetRecovery { code_only: true }, &[100, 1, CODE]), "ok");
    for (source, later_ms, expected) in [
        (Source::Client, 0, Some("fork")),
        (Source::Attested, 0, None),
        (Source::Attested, DAY_MS / 2, Some("fork")),
    ] {
        (w.source, w.now) = (source, T0 + later_ms);
        assert_eq!(w.offer(&stale).err().map(|e| e.code()), expected);
    }
}

#[test]
fn a_closed_account_is_not_recovered() {
    let mut w = World::with_code();
    assert_eq!(w.act(Close, &[100, 1, CODE]), "ok");
    assert_eq!(w.recover(2, [CODE, NEXT], false), "closed");
}

#[test]
fn two_authorities_that_rely_on_one_provider_count_once() {
    let begin = |providers: &[(&str, &str)]| {
        let providers = providers.iter().map(|(id, issuer)| (name(id), (*issuer).into())).collect();
        World::new()
            .act(AccountChange::RecoverBegin { public: public(2), providers }, &[100, 101, 2])
    };
    assert_eq!(begin(&[("bank", "https://a"), ("post", "https://a")]), "not_independent");
    assert_eq!(begin(&[("bank", "https://a"), ("post", "https://b")]), "ok");
    assert_eq!(begin(&[("bank", "https://a")]), "ok");
    assert_eq!(begin(&[("bank", "")]), "providers");
    assert_eq!(begin(&[("other", "https://a")]), "providers");
}
