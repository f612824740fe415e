//! Fills the rooms of an account's history, and checks what still works.

use super::code::{CODE, NEXT, announce, set};
use super::*;
use crate::identity::history::Link;
use crate::identity::room::{EXCESS_BYTES_MAX, RENEWALS_BYTES, Room, price};
use AccountChange::{AddDevice, Announce, Close, RecoverBegin, Renew, SetRestricted};
use quorate_core::types::codec;
use quorate_core::types::table::ROW_BYTES_MAX;

fn unique(n: usize) -> [u8; 32] {
    blake3::hash(&n.to_le_bytes()).into()
}

impl World {
    /// Appends a statement, and the restrictions that it pays for. It checks no rule.
    fn push(&mut self, change: AccountChange) {
        let AccountHistory { links, set, .. } = &mut self.state;
        let (last, hash) = (links.last().unwrap().clone(), StatementHash(unique(links.len())));
        let tip = Tip { number: last.tip.number + 1, hash, ..last.tip };
        if let Some((key, _)) = change.added() {
            let keeps = BTreeSet::from_iter((0..KEEPS_MAX).map(|n| DeviceId([n as u8; 32])));
            set.keeps.extend([false, true].map(|veto| ((device_id(&key), veto), keeps.clone())));
        } else if matches!(change, RecoverBegin { .. } | Announce { .. }) {
            set.vetoed.insert(hash);
        }
        links.push(Link { tip, previous: Some(last.tip.hash), change, ..last });
    }

    /// Uses `bytes` of a room.
    fn fill(&mut self, room: Room, bytes: usize) {
        let (mut used, device) = (room.used(&self.state), id(1));
        while used < bytes {
            let (public, expires_ms) = (PublicKey(unique(self.state.links.len())), self.now);
            let (code, next_code, revoke_others, drop) = (public, public, false, [].into());
            let intent = Intent::Chat { tag: StatementHash(public.0) };
            let change = match room {
                Room::Changes => AddDevice { public, expires_ms, by: device },
                Room::Recoveries => RecoverBegin { public, providers: [].into() },
                Room::Code => AccountChange::RecoverWithCode {
                    public,
                    expires_ms,
                    code,
                    next_code,
                    revoke_others,
                    drop,
                },
                Room::Announced => Announce { device, intent, code: None },
                Room::AnnouncedWithCode => Announce { device, intent, code: Some(code) },
            };
            used += price(&change);
            self.push(change);
        }
        let last = self.state.links.pop().unwrap();
        self.state = self.state.with(last);
    }
}

#[test]
fn each_recovery_works_when_all_other_signers_have_filled_their_rooms() {
    let mut w = World::with_code();
    w.fill(Room::Announced, Room::Announced.capacity());
    w.fill(Room::Changes, Room::Changes.capacity() + EXCESS_BYTES_MAX);
    assert_eq!(w.act(announce(Intent::Close, Some(CODE)), &[100, 1, CODE]), "ok");
    let by_thief = w.state.clone();

    w.fill(Room::Code, Room::Code.capacity());
    assert_eq!((w.recover(2, [CODE, NEXT], true), w.begin(2, &[100, 101, 2])), ("full", "ok"));
    w.now += RECOVERY_WAIT_MS;
    assert_eq!(w.finish(2, &[100, 2]), "ok");

    w.state = by_thief;
    w.fill(Room::Recoveries, Room::Recoveries.capacity());
    assert_eq!((w.begin(2, &[100, 101, 2]), w.recover(2, [CODE, NEXT], true)), ("full", "ok"));
}

#[test]
fn the_fullest_history_takes_a_veto_a_revocation_and_the_closing_and_fits_its_row() {
    let mut w = World::new();
    assert_eq!(w.add(2, &[100, 1, 2]), "ok");
    assert_eq!(w.begin(3, &[100, 101, 3]), "ok");
    let veto = w.veto();
    for room in Room::ALL {
        w.fill(room, room.capacity());
    }
    w.fill(Room::Changes, Room::Changes.capacity() + EXCESS_BYTES_MAX);
    let full = w.state.clone();
    for source in [Source::Client, Source::Held] {
        (w.state, w.source) = (full.clone(), source);
        assert_eq!([veto.clone(), revoke(2)].map(|change| w.act(change, &[1])), ["ok"; 2]);
        let twice = [(); 2].map(|()| w.act(announce(Intent::Close, None), &[1, 100]));
        assert_eq!(twice, ["ok", "full"]);
        w.now += ANNOUNCEMENT_WAIT_MS;
        assert_eq!(w.act(Close, &[1, 100]), "ok");
    }
    let row = codec::encode(1, &w.state);
    assert!(row.len() <= ROW_BYTES_MAX, "{}", row.len());
    assert!(codec::decode::<AccountHistory>("history", 1, &row).is_ok());
    w.state = full;
    assert_eq!(w.act(SetRestricted { restricted: true }, &[1, 100]), "full", "though vouched");
}

#[test]
fn regular_renewals_and_vouched_statements_have_more_room_than_other_changes() {
    let mut w = World::new();
    w.fill(Room::Changes, Room::Changes.capacity() - RENEWALS_BYTES);
    w.now += 31 * DAY_MS;
    let renew = Renew { device: id(1), expires_ms: w.now + DAY_MS };
    assert_eq!([(); 2].map(|()| w.act(renew.clone(), &[1, 100])), ["ok", "full"]);
    w.fill(Room::Changes, Room::Changes.capacity());
    w.source = Source::Vouched;
    assert_eq!(w.act(renew, &[1, 100]), "ok");
}

#[test]
fn the_code_gains_an_announcement_each_week_whatever_a_thief_has_used() {
    let mut w = World::with_code();
    let coded = announce(Intent::Chat { tag: StatementHash([1; 32]) }, Some(CODE));
    w.fill(Room::Announced, Room::Announced.capacity());
    w.fill(Room::AnnouncedWithCode, Room::AnnouncedWithCode.capacity() - price(&coded) + 1);
    assert_eq!(w.act(coded.clone(), &[100, 1, CODE]), "too_often");
    w.now += 14 * DAY_MS;
    assert_eq!([(); 3].map(|()| w.act(coded.clone(), &[100, 1, CODE])), ["ok", "ok", "too_often"]);
    assert!(EXCESS_BYTES_MAX / price(&coded) >= 80 * 52);
}

#[test]
fn a_price_covers_the_statement_and_its_removal_on_another_branch() {
    let names = || (0..AUTHORITIES_MAX).map(|n| name(&format!("a{n:031}")));
    let providers = names().map(|id| (id, "x".repeat(PROVIDER_BYTES_MAX))).collect();
    let (key, device, expires_ms) = (public(2), id(2), u64::MAX);
    for change in [
        AddDevice { public: key, expires_ms, by: id(1) },
        RecoverBegin { public: key, providers },
        World::new().recovery(2, [CODE, NEXT], true),
        AccountChange::SetAuthorities { authorities: names().collect() },
        announce(Intent::Authorities { authorities: names().collect() }, Some(CODE)),
        announce(Intent::Unlink { authority: names().next().unwrap(), linked_ms: T0 }, Some(CODE)),
        set(Some(CODE), NEXT),
        Renew { device, expires_ms },
    ] {
        let mut w = World::new();
        w.push(change.clone());
        w.fill(Room::Changes, 0);
        let (s, paid) = (&w.state, price(&change));
        let forked =
            ForkedStatement { number: 1, hash: s.tip.hash, change, status: ForkStatus::Merged };
        let bytes = codec::encode(1, &(&s.links[1], &forked, &s.set, &s.revoked, &s.vetoed)).len();
        assert!(bytes <= paid, "{bytes} bytes for {forked:?}");
    }
}

#[test]
fn a_padded_statement_is_refused() {
    let w = World::new();
    let compact = w.envelope(revoke(1), &[1]).payload;
    for (spaces, expected) in [(0, None), (1, Some("envelope"))] {
        let mut padded = Envelope { payload: " ".repeat(spaces) + &compact, signatures: vec![] };
        padded.add(SIGN_ACCOUNT, &D, &key(1));
        assert_eq!(w.offer(&padded).err().map(|e| e.code()), expected);
    }
}
