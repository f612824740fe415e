use super::*;
use crate::api::{Call, Request, Suggested};
use crate::logins::{
    FLOW_LIFE_MS, Identity, LoginDesk, PROOF_LIFE_MS, Proof, Recipient, TICKET_LIFE_MS,
};
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

fn anna() -> Identity {
    Identity { login: login("anna"), suggested: Suggested::default() }
}

fn redeemed(by_code: bool) -> (Proof, Suggested) {
    let (Identity { login, suggested }, expires_ms) = (anna(), NOW + PROOF_LIFE_MS);
    (Proof { device: public(NEW), login, by_code, expires_ms }, suggested)
}

fn redirect(device: u8) -> Recipient {
    Recipient::Redirect {
        device: public(device),
        return_to: "https://app.example/#".into(),
        state: None,
    }
}

fn code_of<T>(result: Result<T, Refusal>) -> Option<SignInCode> {
    result.err().map(|refusal| refusal.code)
}

#[test]
fn a_ticket_works_once_and_only_for_its_device() {
    let rng = &mut ChaCha8Rng::seed_from_u64(1);
    let (mut desk, mut restarted) = (LoginDesk::new(rng), LoginDesk::new(rng));
    let (flow, state) = desk.begin("example", redirect(NEW), NOW, rng);
    assert_eq!(desk.flow(&state), Some(flow.clone()));
    let (other, _) = desk.begin("example", redirect(NEW), NOW, rng);
    let moved =
        desk.flow(&state).map(|mut flow| (flow.recipient = redirect(LIVE), flow).1).unwrap();
    let secrets = [&flow, &other, &moved].map(|flow| desk.nonce_and_verifier(flow)).concat();
    assert_eq!(std::collections::BTreeSet::from_iter(secrets).len(), 6);

    let ticket = desk.ticket(flow.clone(), anna(), NOW, rng);
    let fresh = Proof { expires_ms: NOW + 1, ..redeemed(true).0 };
    let proof = desk.seal_proof(fresh.clone(), rng);
    for at in 0..ticket.len() {
        let mut forged = ticket.clone();
        forged.replace_range(at..=at, if &ticket[at..=at] == "A" { "B" } else { "A" });
        assert!(desk.redeem(&forged, public(NEW), NOW).is_err());
    }
    assert!(restarted.redeem(&ticket, public(NEW), NOW).is_err());
    assert!(desk.redeem(&ticket, public(LIVE), NOW).is_err());
    assert!(desk.redeem(&ticket, public(NEW), NOW + TICKET_LIFE_MS).is_err());
    assert!(desk.confirm(&ticket, "code", NOW).is_err());
    assert!([&state, &proof].iter().all(|other| desk.redeem(other, public(NEW), NOW).is_err()));
    assert_eq!(desk.redeem(&ticket, public(NEW), NOW), Ok(redeemed(false)));
    assert!(desk.redeem(&ticket, public(NEW), NOW).is_err());
    // A provider that accepts its code twice gives no second login.
    let late_ms = NOW + FLOW_LIFE_MS + TICKET_LIFE_MS - 1;
    let second = desk.ticket(flow, anna(), late_ms, rng);
    assert!([0, 2].iter().all(|ms| desk.redeem(&second, public(NEW), late_ms + ms).is_err()));

    assert_eq!(desk.login(&proof, public(NEW), NOW), Some(fresh));
    for (text, device, now_ms) in [(&proof, LIVE, NOW), (&proof, NEW, NOW + 1), (&ticket, NEW, NOW)]
    {
        assert_eq!(desk.login(text, public(device), now_ms), None);
    }
}

#[test]
fn a_code_gives_a_login_only_after_the_person_has_confirmed_it() {
    let rng = &mut ChaCha8Rng::seed_from_u64(2);
    let mut desk = LoginDesk::new(rng);
    let ((code, poll), (other_code, other_poll)) =
        (desk.code(public(NEW), NOW, rng), desk.code(public(NEW), NOW, rng));
    assert_eq!(desk.read_code(&code.to_lowercase().replace('-', " ")), Some(code.clone()));
    let mistyped = format!("{}{}", if code.starts_with('A') { 'B' } else { 'A' }, &code[1..]);
    assert!(
        [&mistyped[..], &code[1..], "", "ééééééééééééé"]
            .iter()
            .all(|c| desk.read_code(c).is_none())
    );

    let (flow, _) = desk.begin("example", Recipient::Code, NOW, rng);
    let ticket = desk.ticket(flow, anna(), NOW, rng);
    assert_eq!(code_of(desk.redeem(&ticket, public(NEW), NOW)), Some(SignInCode::Ticket));
    assert_eq!(code_of(desk.redeem(&poll, public(NEW), NOW)), Some(SignInCode::Pending));
    assert!(desk.confirm(&ticket, &code, NOW + TICKET_LIFE_MS).is_err());
    desk.confirm(&ticket, &code, NOW).unwrap();
    assert!(desk.confirm(&ticket, &other_code, NOW).is_err());
    let (second, _) = desk.begin("example", Recipient::Code, NOW, rng);
    assert!(desk.confirm(&desk.ticket(second, anna(), NOW, rng), &code, NOW).is_err());
    assert_eq!(code_of(desk.redeem(&other_poll, public(NEW), NOW)), Some(SignInCode::Pending));
    assert_eq!(code_of(desk.redeem(&poll, public(LIVE), NOW)), Some(SignInCode::Ticket));
    assert_eq!(
        code_of(desk.redeem(&poll, public(NEW), NOW + FLOW_LIFE_MS)),
        Some(SignInCode::Ticket)
    );
    assert_eq!(desk.redeem(&poll, public(NEW), NOW), Ok(redeemed(true)));
    assert_eq!(code_of(desk.redeem(&poll, public(NEW), NOW)), Some(SignInCode::Ticket));
}

#[test]
fn a_call_holds_for_one_service_deployment_and_time() {
    let (url, call) = ("https://id.example", Call::Account {});
    let request = Request { service: url.into(), at_ms: NOW, account: None, proof: None, call };
    let envelope = request.sign(&DEPLOYMENT, &key(LIVE));
    let verify = Request::verify;
    assert_eq!(
        verify(&envelope, &DEPLOYMENT, url, NOW + 300_000),
        Ok((request.clone(), public(LIVE)))
    );
    assert_eq!(
        code_of(verify(&envelope, &DEPLOYMENT, url, NOW + 300_001)),
        Some(SignInCode::Clock)
    );
    let mut twice = envelope.clone();
    twice.signatures.extend(request.sign(&DEPLOYMENT, &key(NEW)).signatures);
    for result in [
        verify(&envelope, &DEPLOYMENT, "https://other.example", NOW),
        verify(&envelope, &DeploymentId::default(), url, NOW),
        verify(&twice, &DEPLOYMENT, url, NOW),
        verify(
            &Envelope::sign(SIGN_ACCOUNT, &DEPLOYMENT, &request, &[&key(LIVE)]),
            &DEPLOYMENT,
            url,
            NOW,
        ),
    ] {
        assert_eq!(code_of(result), Some(SignInCode::Signature));
    }
    assert_ne!(login_id("https://a/", "bc"), login_id("https://a/b", "c"));
}
