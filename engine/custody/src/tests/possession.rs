//! Possession checks are logged, rate-limited and answered correctly.

use super::*;
use quorate_authz::auditor::Auditor;
use quorate_authz::budget::POSSESSION_BUDGET;
use quorate_core::crypto::seal::Place;
use quorate_core::crypto::wrap::{WRAPPED_LEN, wrap};
use quorate_core::sharing::{commitment, possession};
use quorate_log::{Event, HexBytes};
use quorate_protocol::possession::{Found, PossessionAnswer, PossessionRequest};

const NONCE: HexBytes<32> = HexBytes([0x4e; 32]);

fn asked(keys: &[u8]) -> PossessionRequest {
    PossessionRequest { nonce: NONCE, keys: keys.iter().map(|k| key(*k)).collect() }
}

fn check(auditor: &Auditor, asked: &PossessionRequest) -> Command {
    Command::CheckPossession(CheckPossession {
        auditor: auditor.id(),
        asked: asked.hash(),
        keys: asked.keys.len() as u32,
    })
}

fn auditor(n: u8) -> Auditor {
    Auditor { name: "Treuhand".into(), public: PublicKey([n; 32]), expires_ms: T0 + HOUR }
}

#[test]
fn a_question_is_one_entry_and_takes_an_auditor_whom_the_officers_admitted() {
    let mut b = Bench::ready();
    let (known, asked) = (auditor(1), asked(&[1, 2, 3]));
    tables::AUDITOR.put(&mut b.kv, known.id(), &known).unwrap();
    assert_eq!(b.effect(check(&known, &asked)), Effect::Done);
    let entry = b.last_entry();
    let question = HexBytes(asked.hash());
    assert!(entry.is_done());
    assert_eq!(entry.event, Event::Possession { auditor: known.id(), question, checked: 3 });
    assert!(entry.keys.is_empty(), "a thousand shares are not a thousand lines");

    let refused = |b: &mut Bench, who: &Auditor| {
        let effect = b.effect(check(who, &asked));
        assert!(matches!(effect, Effect::Refused { .. }), "{effect:?}");
        assert!(!b.last_entry().is_done());
    };
    refused(&mut b, &auditor(2));
    b.clock = known.expires_ms;
    refused(&mut b, &known);
}

#[test]
fn an_auditors_questions_cannot_fill_the_log() {
    let mut b = Bench::ready();
    let known = auditor(1);
    tables::AUDITOR.put(&mut b.kv, known.id(), &known).unwrap();
    let most = POSSESSION_BUDGET.capacity;
    let left = POSSESSION_BUDGET.spend(&mut b.kv, T0, most - 1).unwrap();
    assert_eq!(left, Ok(()));
    assert_eq!(b.effect(check(&known, &asked(&[1]))), Effect::Done);
    let spent = b.effect(check(&known, &asked(&[1])));
    let Effect::OverBudget { retry_ms } = spent else { panic!("{spent:?}") };
    b.clock += retry_ms;
    assert_eq!(b.effect(check(&known, &asked(&[1]))), Effect::Done);
}

struct One(WrappingKey);

impl WrappingKeys for One {
    fn wrapping_key(&self, version: u32) -> Option<&WrappingKey> {
        (version == 1).then_some(&self.0)
    }
}

fn share(n: u8) -> Share {
    Share(Secret::from_slice(&[n; 32]).unwrap())
}

#[test]
fn whole_shares_have_proofs_and_the_others_say_what_is_wrong() {
    let place = Place { deployment: DEPLOYMENT, custodian: custodian("ch") };
    let keys = One(WrappingKey(Secret::from_slice(&[6; 32]).unwrap()));
    let policy = policy().id();
    let mut b = Bench::ready();
    let stored = |n: u8| {
        let binding = place.binding(chat(1), key(n), KeyPurpose::Content, policy);
        let wrapped = wrap(&keys.0, 1, &binding, [n; 24], &share(n));
        StoreItem {
            origin: [0; 16],
            commitment: commitment(&key(n), &place.custodian, &share(n)),
            wrapped: Wrapped(wrapped.to_vec()),
            ..item(1, n, n)
        }
    };
    b.effect(store(1, (1..=5).map(stored).collect()));
    b.effect(shred(vec![key_ref(1, 5)]));
    let entry = b.last_entry().index;
    // Corrupt one byte, delete one row and swap one share.
    let row = |b: &Bench, n: u8| -> ShareRow { tables::SHARE.get(&b.kv, key(n)).unwrap().unwrap() };
    let mut rotten = row(&b, 2);
    rotten.wrapped.0[WRAPPED_LEN / 2] ^= 1;
    tables::SHARE.put(&mut b.kv, key(2), &rotten).unwrap();
    tables::SHARE.delete(&mut b.kv, key(3)).unwrap();
    let mut other = row(&b, 4);
    other.commitment[0] ^= 1;
    tables::SHARE.put(&mut b.kv, key(4), &other).unwrap();

    let asked = asked(&[1, 2, 3, 4, 5]);
    let held: Vec<_> = (asked.keys.iter()).map(|k| (*k, super::share(&b.kv, k).unwrap())).collect();
    let found = look_for(&place, &keys, &NONCE, &held);
    use Found::*;
    let states: Vec<_> = found.iter().map(|f| (f.found, f.destroyed)).collect();
    assert_eq!(
        states,
        [
            (Whole, None),
            (Damaged, None),
            (Missing, None),
            (Damaged, None),
            (Destroyed, Some(entry))
        ]
    );
    let proof = possession(&NONCE.0, &key(1), &place.custodian, &share(1));
    let proofs: Vec<_> = found.iter().filter_map(|f| f.proof).collect();
    assert_eq!(proofs, [HexBytes(proof)]);

    // The node's own scan uses a separate index, so it detects missing rows.
    let (first, at) = stored_after(&b.kv, None, 2).unwrap();
    let (rest, end) = stored_after(&b.kv, at, 9).unwrap();
    assert_eq!((first.len(), rest.len(), end), (2, 3, None));
    let gone = first.iter().chain(&rest).filter(|(_, h)| *h == Held::Nothing);
    assert_eq!(gone.map(|(k, _)| *k).collect::<Vec<_>>(), [key(3)]);

    // The signature covers the whole answer and binds it to one challenge.
    let log_key = device_key();
    let at = quorate_log::EntryRef { index: 7, leaf: [0; 32], time_ms: T0 };
    let who = (auditor(1).id(), &asked);
    let answer = PossessionAnswer::sign(&DEPLOYMENT, custodian("ch"), who, &at, found, &log_key);
    assert!(answer.is_by(&DEPLOYMENT, &log_key.public()) && answer.answers(&asked));
    assert_eq!(answer.asked_hash(), asked.hash());
    let changes: [fn(&mut PossessionAnswer); 6] = [
        |a| a.entry += 1,
        |a| a.nonce.0[0] ^= 1,
        |a| a.shares[1].found = Whole,
        |a| a.shares[0].proof = None,
        |a| a.shares.truncate(a.shares.len() - 1),
        |a| a.custodian = custodian("is"),
    ];
    for change in changes {
        let mut other = answer.clone();
        change(&mut other);
        assert!(!other.is_by(&DEPLOYMENT, &log_key.public()));
    }
    let json = serde_json::to_string(&answer).unwrap();
    assert_eq!(serde_json::from_str::<PossessionAnswer>(&json).unwrap(), answer);
    assert!(super::possession::asked(&[1, 1]).check().is_err());
    assert!(super::possession::asked(&[]).check().is_err());
}
