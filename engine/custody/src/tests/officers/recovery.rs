//! Replacing officers who have lost their quorum: operators cannot, the other custodians can.

use super::{DAY, carried, refused, signed_statement, submit_signed};
use crate::tests::waiting::{cosign, watched};
use crate::tests::*;
use quorate_authz::officers::{Bootstrap, RosterRecovery, Waits};

const BOTH: [(&str, u8); 2] = [("br", 1), ("is", 3)];
/// Officer 1 stays; 2 and 3 have lost their keys.
const NEW: [u8; 3] = [1, 4, 5];

fn appointment(replaces: u64) -> Bootstrap {
    Bootstrap {
        custodian: custodian("ch"),
        officers: NEW.map(kit::officer).to_vec(),
        quorum: 2,
        floor: None,
        waits: None,
        recovery: Some(RosterRecovery { replaces, expires_ms: T0 + DAY }),
    }
}

fn recover(appointment: Bootstrap, signers: &[u8], endorsers: &[(&str, u8)]) -> Command {
    let statement = kit::sign(&Statement::Bootstrap(appointment), signers);
    Command::RecoverOfficers(RecoverOfficers {
        submitted: Officers { operator: operator(), statement },
        endorsed_by: endorsers.iter().map(|(id, key)| (custodian(id), [*key; 32])).collect(),
    })
}

#[test]
fn officers_are_replaced_only_with_a_majority_of_the_other_custodians() {
    let mut b = watched(Bench::ready());
    let before = roster(&b.kv).unwrap();
    let plain = submit_signed(kit::sign(&Statement::Bootstrap(appointment(1)), &NEW));
    assert!(refused(&b.effect(plain)).contains("has officers already"));
    // Nobody; half of them; and half plus a stranger, itself, or an approved name with another key.
    let too_few: [&[(&str, u8)]; 5] =
        [&[], &BOTH[..1], &[BOTH[0], ("xx", 9)], &[BOTH[0], ("ch", 2)], &[BOTH[0], ("is", 9)]];
    for endorsers in too_few {
        assert!(refused(&b.effect(recover(appointment(1), &NEW, endorsers))).contains("2 must"));
        // Cosigning the log is automatic, and is not an endorsement.
        cosign(&mut b, &["br", "is"]);
        assert_eq!(roster(&b.kv).unwrap(), before);
    }
    b.effects(vec![freeze(FreezeScope::All), thaw(FreezeScope::All)]);

    b.effect(recover(appointment(1), &NEW, &BOTH));
    let entry = b.last_entry();
    assert_eq!((entry.kind(), entry.is_done()), (quorate_log::EntryKind::OfficerRecovery, true));
    assert_eq!(entry.event.officers().unwrap().endorsed_by, ["br", "is"].map(custodian));
    assert_eq!(waiting(&b.kv).unwrap(), [], "the old officers' thaw is cancelled");
    assert!(refused(&b.effect(recover(appointment(1), &NEW, &BOTH))).contains("version 2"));
    let act = || Action::SetQuorum { quorum: 2 };
    assert!(
        refused(&b.effect(submit_signed(signed_statement(1, act(), &[1, 2]))))
            .contains("no officer")
    );
    assert!(carried(&b.effect(submit_signed(signed_statement(1, act(), &[1, 4])))));
    let back = Action::AddOfficer { officer: kit::officer(2) };
    assert!(
        refused(&b.effect(submit_signed(signed_statement(2, back, &[1, 2, 4]))))
            .contains("cannot be used again")
    );
}

#[test]
fn an_endorsed_recovery_is_bound_to_its_custodian_roster_and_deadline() {
    let mut b = watched(Bench::ready());
    let waits = Some(Waits { cool_off_ms: Some(HOUR), recovery_ms: None });
    for (statement, signers, why) in [
        (Bootstrap { custodian: custodian("is"), ..appointment(1) }, &NEW[..], "for custodian is"),
        (Bootstrap { waits, ..appointment(1) }, &NEW[..], "only officers and quorum"),
        (Bootstrap { recovery: None, ..appointment(1) }, &NEW[..], "not a recovery"),
        (appointment(1), &NEW[..2], "did not sign"),
    ] {
        assert!(refused(&b.effect(recover(statement, signers, &BOTH))).contains(why), "{why}");
    }
    // Officers who still have their quorum void it with any change of the roster.
    b.effect(by_quorum(Action::SetQuorum { quorum: 2 }));
    assert!(refused(&b.effect(recover(appointment(1), &NEW, &BOTH))).contains("version 2"));
    b.clock += DAY;
    assert!(refused(&b.effect(recover(appointment(2), &NEW, &BOTH))).contains("expired"));
    let alone = Bench::ready().effect(recover(appointment(1), &NEW, &BOTH));
    assert!(refused(&alone).contains("0 of 0"));
}

#[test]
fn an_endorsement_needs_a_quorum_and_an_approved_custodian() {
    let mut b = watched(Bench::ready());
    let of = |name| Box::new(Bootstrap { custodian: custodian(name), ..appointment(1) });
    let endorse = |name| Action::EndorseOfficers { appointment: of(name) };
    for name in ["ch", "xx"] {
        assert!(refused(&b.effect(by_quorum(endorse(name)))).contains("other custodians"));
    }
    b.effect(submit_signed(signed_statement(1, endorse("is"), &[1])));
    assert_eq!(endorsed(&b.kv, &custodian("is")).unwrap(), None);
    assert_eq!(b.effect(by_quorum(endorse("is"))), Effect::Done);
    assert_eq!(endorsed(&b.kv, &custodian("is")).unwrap(), Some(of("is").hash()));
}
