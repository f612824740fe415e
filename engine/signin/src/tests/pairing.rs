use super::*;
use crate::api::{Bytes32, Call, PairingState, Request};
use crate::pairing::{Relay, Step, code, commitment, qr_text, read_qr_text};

const NONCE: Bytes32 = Bytes32([0x21; 32]);
const ANSWER: Bytes32 = Bytes32([0x22; 32]);

fn request(relay: &mut Relay, device: u8, now_ms: u64) -> Result<(), Refusal> {
    let offer = (public(device), commitment(&public(device), &NONCE));
    relay.request(ACCOUNT, offer, Some("phone"), (now_ms, now_ms + 900_000)).map(drop)
}

fn approval(device: u8) -> Step {
    let by = device_id(&public(LIVE));
    let change = AccountChange::AddDevice { public: public(device), expires_ms: NOW + 1, by };
    Step::Approve(signed(&AccountPayload::Statement(statement(change)), &[LIVE]))
}

#[test]
fn no_order_of_steps_reveals_a_nonce_early_or_changes_one() {
    let steps = [
        Step::Answer(ANSWER),
        Step::Answer(Bytes32([0x23; 32])),
        Step::Reveal(NONCE),
        Step::Reveal(ANSWER),
        approval(NEW),
        approval(ROGUE),
        Step::Reject,
    ];
    let (device, mut reached) = (device_id(&public(NEW)), Vec::new());
    for n in 0..7usize.pow(4) {
        let mut relay = Relay::default();
        request(&mut relay, NEW, NOW).unwrap();
        for step in [n % 7, n / 7 % 7, n / 49 % 7, n / 343] {
            let before = relay.list(&ACCOUNT, None, NOW);
            let result = relay.step(&ACCOUNT, device, steps[step].clone(), NOW);
            let after = relay.list(&ACCOUNT, None, NOW);
            let (old, new) = (&before.pairings[0], &after.pairings[0]);
            assert_eq!(old == new, before.version == after.version);
            assert!(result.is_ok() || old == new);
            assert!(result.is_err() || ![3, 5].contains(&step));
            assert!(old.approver_nonce.is_none() || old.approver_nonce == new.approver_nonce);
            assert!(
                new.nonce.is_none() || (new.nonce == Some(NONCE) && old.approver_nonce.is_some())
            );
            assert!(old.state != PairingState::Rejected || old == new);
            if !reached.contains(&new.state) {
                reached.push(new.state);
            }
        }
    }
    assert_eq!(reached.len(), 5);
}

#[test]
fn an_account_gets_five_requests_in_ten_minutes() {
    let mut relay = Relay::default();
    [1, 2, 3, 4, 5, 5].into_iter().for_each(|device| request(&mut relay, device, NOW).unwrap());
    assert_eq!(request(&mut relay, 6, NOW + 1).unwrap_err().retry_ms, Some(599_999));
    request(&mut relay, 6, NOW + 600_000).unwrap();
    let count =
        |relay: &Relay, account, only, ms| relay.list(&account, only, NOW + ms).pairings.len();
    assert_eq!(count(&relay, ACCOUNT, None, 0), 6);
    assert_eq!(count(&relay, ACCOUNT, Some(device_id(&public(2))), 0), 1);
    assert_eq!(count(&relay, AccountId::default(), None, 0), 0);
    assert_eq!(count(&relay, ACCOUNT, None, 900_000), 1);
    assert!(relay.step(&ACCOUNT, device_id(&public(2)), Step::Reject, NOW + 900_000).is_err());
    relay.finish(&ACCOUNT, &public(6));
    relay.expire(NOW + 900_000);
    assert_eq!(count(&relay, ACCOUNT, None, 0), 0);
}

#[test]
fn the_published_vectors_are_current() {
    let (device, url) = (public(LIVE), "https://id.example");
    let call = Call::Find { username: "bo".into() };
    let request =
        Request { service: url.into(), at_ms: NOW, account: Some(ACCOUNT), proof: None, call };
    let qr = qr_text(&ACCOUNT, &device_id(&device));
    assert_eq!(read_qr_text(&qr), Some((ACCOUNT, device_id(&device))));
    let vectors = json!({
        "deployment": DEPLOYMENT, "account": ACCOUNT, "seed": Bytes32([LIVE; 32]), "public": device,
        "call": request.sign(&DEPLOYMENT, &key(LIVE)),
        "login": {"issuer": ISSUER, "subject": "anna", "id": login("anna").id},
        "pairing": {
            "nonce": NONCE, "approver_nonce": ANSWER, "commitment": commitment(&device, &NONCE),
            "code": code(&ACCOUNT, &device, &NONCE, &ANSWER), "qr": qr,
        },
    });
    let published = include_str!("../../../../docs/api/vectors/sign-in.json");
    assert_eq!(serde_json::from_str::<serde_json::Value>(published).unwrap(), vectors, "{vectors}");
}
