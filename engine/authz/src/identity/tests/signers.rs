//! Tests that a statement has no signature that it does not need.

use super::code::{CODE, NEXT, announce, set};
use super::*;
use AccountChange::{Close, RecoverBegin, Renew, SetAuthorities, SetRecovery, SetRestricted};

const STRANGER: u8 = 77;
const UNNEEDED: Option<IdentityRefusal> = Some(IdentityRefusal::UnneededSignature);

#[test]
fn neither_a_stranger_nor_another_device_can_add_a_signature() {
    for source in [Source::Client, Source::Attested, Source::Vouched, Source::Held] {
        let mut w = World { source, ..World::with_code() };
        w.accept(&[w.adds(1, 2)]);
        let (expires_ms, authorities) = (w.now + DAY_MS, [name("post")].into());
        for exact in [
            w.adds(1, 3),
            w.envelope(Renew { device: id(1), expires_ms }, &[1, 100]),
            w.envelope(RecoverBegin { public: public(3), providers: [].into() }, &[3, 100, 101]),
            w.envelope(w.recovery(3, [CODE, NEXT], true), &[3, 100, CODE, NEXT]),
            w.envelope(set(Some(CODE), NEXT), &[1, 100, CODE, NEXT]),
            w.envelope(announce(Intent::Close, None), &[1, 100]),
            w.envelope(SetAuthorities { authorities }, &[1, 100, CODE]),
            w.envelope(SetRecovery { code_only: true }, &[1, 100, CODE]),
            w.envelope(SetRestricted { restricted: true }, &[1, 100]),
            w.envelope(Close, &[1, 100, CODE]),
            w.envelope(revoke(2), &[1]),
            w.envelope(revoke(2), &[100, 101]),
            w.envelope(revocation(id(2), &[], false), &[100]),
        ] {
            assert_eq!(w.offer(&exact).err(), None, "{}", exact.payload);
            for extra in [STRANGER, 2] {
                let mut more = exact.clone();
                more.add(SIGN_ACCOUNT, &D, &key(extra));
                assert_eq!(w.offer(&more).err(), UNNEEDED, "{extra} {}", exact.payload);
            }
        }
    }
}

#[test]
fn a_second_authority_or_the_code_signs_only_where_it_is_needed() {
    let w = World::with_code();
    for by in [[1, 100, 101], [1, 100, CODE]] {
        assert_eq!(w.offer(&w.envelope(SetRestricted { restricted: true }, &by)).err(), UNNEEDED);
    }
    for by in [[1, 100, 101], [1, 100, STRANGER]] {
        assert_eq!(genesis(&found(None, 1, &by), &w.ctx()).err(), UNNEEDED);
    }
}

#[test]
fn a_vouched_statement_keeps_the_signers_that_another_state_needed() {
    let mut w = World::with_code();
    // At another custodian, `post` was new, and `gov` had to be removed with the code.
    let change = SetAuthorities { authorities: w.state.authorities.clone() };
    let statement = w.envelope(change, &[1, 100, 101, CODE]);
    assert_eq!(w.offer(&statement).err(), UNNEEDED);
    w.source = Source::Vouched;
    assert_eq!(w.offer(&statement).err(), None);
}
