use super::*;
use crate::directory::DAY_MS;
use crate::signing::BOTS_MAX;
use AccountChange::*;
use SignInCode::{Device, LoginRequired, LoginTaken, Statement, TooMany, WrongLogin};
use quorate_authz::identity::{Intent, Restrict, Restriction};

const HOUR_MS: u64 = 3_600_000;

/// Lists one change of each kind about `device`, each with the other keys that sign it.
fn changes(device: u8) -> Vec<(AccountChange, Vec<u8>)> {
    let (code, next_code, expires_ms) = (public(CODE), public(9), NOW + 1);
    let (by, revoke_others, drop) = (device_id(&public(LIVE)), false, [].into());
    let (public, device) = (public(device), device_id(&public(device)));
    let providers = [(authority("bank"), ISSUER.to_owned())].into();
    vec![
        (AddDevice { public, expires_ms, by }, vec![LIVE]),
        (RecoverWithCode { public, expires_ms, code, next_code, revoke_others, drop }, vec![CODE]),
        (RecoverBegin { public, providers }, vec![]),
        (RecoverFinish { public, expires_ms }, vec![]),
        (Renew { device, expires_ms }, vec![]),
        (SetCode { code: Some(code), next_code }, vec![CODE]),
        (Announce { device, intent: Intent::Close, code: None }, vec![]),
        (SetRecovery { code_only: true }, vec![CODE]),
        (SetAuthorities { authorities: [authority("bank")].into() }, vec![]),
        (SetInactivity { months: 6 }, vec![]),
        (SetRestricted { restricted: true }, vec![]),
        (Close, vec![]),
    ]
}

#[test]
fn the_service_signs_exactly_what_the_protocol_lists() {
    let mut signed = 0;
    for kind in ["person", "bot", "by hand", "suspended", "closed", "gone"] {
        let (mut records, mut standing) = (Records::of_anna(), Some(state()));
        if matches!(kind, "bot" | "by hand") {
            records.staff(ACCOUNT, StaffChange::Unlink(login("anna").id)).unwrap();
        }
        match kind {
            "bot" => records.staff(ACCOUNT, StaffChange::MakeBot).unwrap(),
            "suspended" => records.staff(ACCOUNT, StaffChange::Suspend("spam".into())).unwrap(),
            "closed" => standing = Some(Account { closed_ms: Some(1), ..state() }),
            "gone" => standing = None,
            _ => {}
        }
        for device in [LIVE, EXPIRED, REVOKED, NEW] {
            for (change, others) in changes(device) {
                let proposal = propose(statement(change), &[&others[..], &[device]].concat());
                for subject in [None, Some("anna"), Some("bo"), Some("nobody")] {
                    let is_owner = subject == Some("anna");
                    let expected = match (kind, proposal.kind()) {
                        ("bot", "renew") => matches!(device, LIVE | EXPIRED),
                        ("person", "renew") => device == LIVE || (device == EXPIRED && is_owner),
                        ("person", "add_device" | "recover_with_code") => is_owner,
                        ("person", "recover_begin" | "recover_finish") => is_owner,
                        ("person", _) => device == LIVE && is_owner,
                        _ => false,
                    };
                    let caller = Caller { standing: standing.clone(), ..caller(device, subject) };
                    let mut after = records.clone();
                    let result = after.approve(&proposal, &caller);
                    let case = (kind, proposal.kind(), device, subject, &result);
                    assert_eq!(result.is_ok(), expected, "{case:?}");
                    let logged = after.log().iter().any(|e| e.statement == Some(proposal.hash));
                    assert_eq!(logged, expected, "{case:?}");
                    signed += usize::from(expected);
                }
            }
        }
    }
    assert_eq!(signed, 36);

    let device = device_id(&public(EXPIRED));
    let revoke = |ends_veto| Restrict::Revoke { device, keeps: [].into(), ends_veto };
    for change in [revoke(false), revoke(true), Restrict::Veto { statement: TIP }] {
        let restriction = Restriction { account: ACCOUNT, at_ms: NOW, change };
        let envelope = super::signed(&AccountPayload::Restriction(restriction), &[LIVE]);
        assert_eq!(Proposal::read(&envelope, &DEPLOYMENT).unwrap_err().code, Statement);
    }
}

#[test]
fn a_login_alone_gets_into_no_existing_account() {
    let thief = caller(NEW, Some("anna"));
    let attempt = |change: &AccountChange, signers: &[u8]| {
        Records::of_anna().approve(&propose(statement(change.clone()), signers), &thief)
    };
    let all = changes(NEW);
    let (add, recover) = (&all[0].0, &all[1].0);
    assert_eq!((attempt(add, &[NEW, LIVE]), attempt(recover, &[NEW, CODE])), (Ok(()), Ok(())));
    for other in [NEW, EXPIRED, REVOKED, BANK, POST] {
        assert_eq!(attempt(add, &[NEW, other]), Err(Statement));
        assert_eq!(attempt(recover, &[NEW, other]), Err(Statement));
    }
    let (public, code, next_code) = (public(NEW), public(ROGUE), public(9));
    let own_code = RecoverWithCode {
        public,
        expires_ms: NOW + 1,
        code,
        next_code,
        revoke_others: false,
        drop: [].into(),
    };
    assert_eq!(attempt(&own_code, &[NEW, ROGUE]), Err(Statement));
}

#[test]
fn a_login_serves_only_its_own_device_and_names_its_own_issuer() {
    // The statements are about another device, and that one has signed, too.
    for (change, others) in changes(EXPIRED).into_iter().take(5) {
        let proposal = propose(statement(change), &[&others[..], &[EXPIRED, LIVE]].concat());
        assert_eq!(Records::of_anna().approve(&proposal, &caller(LIVE, Some("anna"))), Err(Device));
    }
    let unsigned = propose(statement(Close), &[NEW]);
    assert_eq!(Records::of_anna().approve(&unsigned, &caller(LIVE, Some("anna"))), Err(Device));
    for (name, issuer) in [("post", ISSUER), ("bank", "https://other.example")] {
        let providers = [(authority(name), issuer.to_owned())].into();
        let begin = propose(statement(RecoverBegin { public: public(NEW), providers }), &[NEW]);
        assert_eq!(Records::of_anna().approve(&begin, &caller(NEW, Some("anna"))), Err(Statement));
    }
}

#[test]
fn a_live_device_gets_no_renewal_for_later() {
    let renew = statement(Renew { device: device_id(&public(LIVE)), expires_ms: 2 * NOW });
    for (at_ms, expected) in [
        (NOW + 120_000, true),
        (NOW + 120_001, false),
        (NOW - HOUR_MS, true),
        (NOW - HOUR_MS - 1, false),
    ] {
        let proposal = propose(AccountStatement { at_ms, ..renew.clone() }, &[LIVE]);
        assert_eq!(Records::of_anna().approve(&proposal, &caller(LIVE, None)).is_ok(), expected);
    }
}

#[test]
fn a_login_with_a_code_begins_no_recovery() {
    let by_code = Caller { by_code: true, ..caller(NEW, Some("anna")) };
    let results = changes(NEW).into_iter().take(4).map(|(change, others)| {
        let proposal = propose(statement(change), &[&others[..], &[NEW]].concat());
        Records::of_anna().approve(&proposal, &by_code).err()
    });
    assert_eq!(Vec::from_iter(results), [None, None, Some(SignInCode::BrowserRequired), None]);
}

#[test]
fn devices_and_bots_renew_only_for_the_set_time_after_a_login() {
    let (mut records, bot) = (Records::of_anna(), AccountId([0xb7; 32]));
    directory::update(&mut records.0, &bot, |r| (r.bot, r.owner) = (true, Some(ACCOUNT))).unwrap();
    let mut standing = state();
    standing.devices.iter_mut().for_each(|device| device.expires_ms = 2 * NOW);
    for (account, device, subject, day, limit, expected) in [
        (ACCOUNT, LIVE, None, 0, 7, Err(LoginRequired)),
        (bot, LIVE, None, 0, 7, Err(LoginRequired)),
        (ACCOUNT, LIVE, Some("anna"), 0, 7, Ok(())),
        (ACCOUNT, LIVE, None, 0, 0, Err(LoginRequired)),
        // Neither another device's login nor another person's counts.
        (ACCOUNT, EXPIRED, None, 0, 7, Err(LoginRequired)),
        (ACCOUNT, LIVE, Some("bo"), 6, 7, Ok(())),
        (ACCOUNT, LIVE, None, 7, 7, Err(LoginRequired)),
        (ACCOUNT, LIVE, Some("bo"), 7, 7, Err(WrongLogin)),
        (bot, LIVE, None, 36, 7, Ok(())),
        (bot, LIVE, None, 37, 7, Err(LoginRequired)),
        (ACCOUNT, EXPIRED, Some("anna"), 37, 0, Ok(())),
        (bot, LIVE, None, 37, 0, Ok(())),
    ] {
        let (now_ms, standing) = (NOW + day * DAY_MS, Some(standing.clone()));
        let renew = statement(Renew { device: device_id(&public(device)), expires_ms: now_ms + 1 });
        let renew = propose(AccountStatement { account, at_ms: now_ms, ..renew }, &[device]);
        let by = Caller { account, standing, now_ms, ..caller(device, subject) };
        let result = records.write(|kv| renew.approve(kv, &by, &authorities(), Some(limit)));
        assert_eq!(result, expected, "{account} {device} {subject:?} {day}");
    }
    assert_eq!(records.get(&ACCOUNT).logged_in.len(), 2);
    records.write(|kv| caller(LIVE, Some("anna")).note_login(kv)).unwrap();
    assert_eq!(records.get(&ACCOUNT).logged_in.len(), 1);
}

fn sign_up(genesis: AccountGenesis, device: u8, subject: Option<&str>) -> (Proposal, Caller) {
    let envelope = signed(&AccountPayload::Genesis(genesis), &[device]);
    let proposal = Proposal::read(&envelope, &DEPLOYMENT).unwrap();
    let caller = Caller { account: proposal.account, standing: None, ..caller(device, subject) };
    (proposal, caller)
}

#[test]
fn a_login_gets_one_account_and_a_genesis_can_be_repeated() {
    let mut records = Records::default();
    let (first, by) = sign_up(genesis(LIVE, 1), LIVE, Some("anna"));
    let later = Caller { login: None, now_ms: NOW + 2 * HOUR_MS, ..by.clone() };
    assert_eq!(records.approve(&first, &Caller { login: None, ..by.clone() }), Err(LoginRequired));
    records.approve(&first, &by).unwrap();
    records.approve(&first, &later).unwrap();

    // The device got no reply and is lost, so the person starts again.
    let (second, by_second) = sign_up(genesis(NEW, 2), NEW, Some("anna"));
    let mut again = records.clone();
    again.settle(first.account, &Some(state()), Some(NEW), NOW);
    again.approve(&second, &by_second).unwrap();
    assert_eq!(again.holder("anna"), Some(second.account));
    assert_eq!(again.get(&first.account), Default::default());

    let mut never_created = records.clone();
    never_created.settle(first.account, &None, None, NOW + HOUR_MS);
    assert!(never_created.holder("anna").is_some());
    never_created.settle(first.account, &None, None, NOW + 3 * HOUR_MS);
    assert_eq!(never_created.holder("anna"), None);

    records.settle(first.account, &Some(state()), Some(LIVE), NOW);
    assert_eq!(records.approve(&second, &by_second), Err(LoginTaken));
    records.approve(&first, &Caller { login: Some(login("bo")), ..later }).unwrap();
    assert_eq!((records.holder("anna"), records.holder("bo")), (Some(first.account), None));
}

#[test]
fn a_genesis_must_be_new_recent_and_for_this_authority() {
    let attempt = |genesis, standing| {
        let (proposal, by) = sign_up(genesis, LIVE, Some("thief"));
        Records::default().approve(&proposal, &Caller { standing, ..by })
    };
    let good = || genesis(LIVE, 1);
    assert_eq!(attempt(good(), None), Ok(()));
    assert_eq!(attempt(good(), Some(state())), Err(Statement));
    assert_eq!(attempt(genesis(NEW, 1), None), Err(Device));
    assert_eq!(attempt(AccountGenesis { created_ms: 0, ..good() }, None), Err(Statement));
    let authorities = [authority("post")].into();
    assert_eq!(attempt(AccountGenesis { authorities, ..good() }, None), Err(Statement));
}

#[test]
fn a_second_authority_takes_a_login_only_on_the_word_of_the_first() {
    let named =
        || statement(SetAuthorities { authorities: ["bank", "post"].map(authority).into() });
    let is_served_after = |proposal: Proposal, by: Caller| {
        let mut records = Records::default();
        let _ = records.approve(&proposal, &by);
        assert!(!records.get(&ACCOUNT).is_served());
        records.settle(ACCOUNT, &Some(state()), None, NOW);
        assert!(!records.get(&ACCOUNT).is_served(), "the statement is not in the chain");
        // Without a standing, only the custodians can tell that `rogue` is a stranger.
        if by.standing.is_some() || !proposal.is_signed_by(&public(ROGUE)) {
            let state = Account { hash: proposal.hash.to_string(), ..state() };
            records.settle(ACCOUNT, &Some(state), None, NOW);
        }
        records.get(&ACCOUNT).has_login(&login("anna").id)
    };
    // Without a standing, the account does not name this authority yet.
    for standing in [Some(state()), None] {
        let by = |device| Caller { standing: standing.clone(), ..caller(device, Some("anna")) };
        assert!(is_served_after(propose(named(), &[LIVE, POST]), by(LIVE)));
        for other in [LIVE, BANK, ROGUE] {
            assert!(!is_served_after(propose(named(), &[LIVE, other]), by(LIVE)));
        }
        assert!(!is_served_after(propose(named(), &[LIVE, POST, NEW]), by(NEW)));
    }
    let replayed = AccountStatement { previous: StatementHash([6; 32]), ..named() };
    assert!(!is_served_after(propose(replayed, &[LIVE, POST]), caller(LIVE, Some("anna"))));

    let (mut records, proposal) = (Records::default(), propose(named(), &[LIVE, POST]));
    (0..2).for_each(|_| records.approve(&proposal, &caller(LIVE, Some("anna"))).unwrap());
    assert_eq!(records.approve(&proposal, &caller(LIVE, Some("thief"))), Err(WrongLogin));
}

#[test]
fn a_login_that_a_stolen_phone_introduced_begins_no_recovery_after_one_with_the_code() {
    let named =
        || statement(SetAuthorities { authorities: ["bank", "post"].map(authority).into() });
    let (mut records, proposal) = (Records::default(), propose(named(), &[LIVE, POST]));
    records.approve(&proposal, &caller(LIVE, Some("anna"))).unwrap();
    let mut state = Account { hash: proposal.hash.to_string(), ..state() };
    records.settle(ACCOUNT, &Some(state.clone()), None, NOW);
    let mut sign = |statement: AccountStatement, device: u8, state: &Account| {
        let caller = Caller { standing: Some(state.clone()), ..caller(device, Some("anna")) };
        records.approve(&propose(statement, &[device]), &caller)
    };
    let begin = || {
        let providers = [(authority("bank"), ISSUER.to_owned())].into();
        statement(RecoverBegin { public: public(NEW), providers })
    };

    let code = Some(public(9).to_string());
    assert_eq!(sign(begin(), NEW, &Account { code: code.clone(), ..state.clone() }), Ok(()));
    state.devices[0].revoked_ms = Some(NOW);
    assert_eq!(sign(begin(), NEW, &state), Ok(()), "the owner has only lost the phone");
    state.code = code;
    let finish = statement(RecoverFinish { public: public(NEW), expires_ms: NOW + 1 });
    sign(finish, NEW, &state).unwrap();
    assert_eq!(sign(begin(), NEW, &state), Err(WrongLogin));

    state.devices[1].expires_ms = NOW + 1;
    sign(named(), EXPIRED, &state).unwrap();
    assert_eq!(sign(begin(), NEW, &state), Ok(()), "a live device has used the login");
}

#[test]
fn a_bot_is_always_a_new_account_of_a_person_who_has_logged_in() {
    let (mut records, owner) = (Records::of_anna(), caller(LIVE, Some("anna")));
    let for_bot = |records: &mut Records, (proposal, bot): &(Proposal, Caller), owner: &Caller| {
        records.write(|kv| proposal.approve_for_bot(kv, owner, bot, &authorities()))
    };
    let first = sign_up(genesis(LIVE, 0), LIVE, None);
    let account = first.0.account;
    assert_eq!(for_bot(&mut records, &first, &caller(LIVE, None)), Err(LoginRequired));
    assert_eq!(for_bot(&mut records, &first, &caller(NEW, Some("anna"))), Err(Device));

    // Neither an account from elsewhere nor a person's account becomes a bot.
    let existing = (first.0.clone(), Caller { standing: Some(state()), ..first.1.clone() });
    assert_eq!(for_bot(&mut records, &existing, &owner), Err(Statement));
    let both = [authority("bank"), authority("post")].into();
    let seen = sign_up(AccountGenesis { authorities: both, ..genesis(LIVE, 0) }, LIVE, None);
    assert_eq!(for_bot(&mut records, &seen, &owner), Err(Statement));
    let mut person = records.clone();
    person.staff(account, StaffChange::Link(login("cy"))).unwrap();
    assert_eq!(for_bot(&mut person, &first, &owner), Err(Statement));
    assert!(person.staff(account, StaffChange::MakeBot).is_err());

    (0..2).for_each(|_| for_bot(&mut records, &first, &owner).unwrap());
    records.settle(account, &Some(state()), Some(LIVE), NOW);
    let about = |change, signer| {
        let proposal = propose(AccountStatement { account, ..statement(change) }, &[signer]);
        (proposal, Caller { account, ..caller(signer, None) })
    };
    assert_eq!(for_bot(&mut records, &about(Close, LIVE), &owner), Ok(()));
    assert_eq!(for_bot(&mut records, &about(Close, NEW), &owner), Err(Statement));
    let finish = RecoverFinish { public: public(NEW), expires_ms: NOW + 1 };
    assert_eq!(for_bot(&mut records, &about(finish, LIVE), &owner), Err(Statement));
    let stranger = Caller { account: AccountId([0xb0; 32]), ..caller(LIVE, Some("bo")) };
    assert_eq!(for_bot(&mut records, &about(Close, LIVE), &stranger), Err(Statement));

    for n in 1..=BOTS_MAX {
        let result = for_bot(&mut records, &sign_up(genesis(LIVE, n as u8), LIVE, None), &owner);
        assert_eq!(result, if n < BOTS_MAX { Ok(()) } else { Err(TooMany) });
    }
    let renew = Renew { device: device_id(&public(EXPIRED)), expires_ms: NOW + 1 };
    let (renew, bot) = about(renew, EXPIRED);
    records.approve(&renew, &bot).unwrap();
    records.staff(ACCOUNT, StaffChange::Suspend("spam".into())).unwrap();
    assert_eq!(records.approve(&renew, &bot), Err(SignInCode::Suspended));
}

#[test]
fn nothing_that_a_thief_signs_counts_against_a_recovery_with_the_code() {
    let caller = caller(NEW, Some("anna"));
    let of_login = Some(login("anna").id.0.to_vec());
    for (change, _) in changes(NEW) {
        let payer = |signers: &[u8]| propose(statement(change.clone()), signers).payer(&caller);
        assert_eq!(payer(&[NEW, LIVE]), of_login);
        let is_recovery = matches!(change, RecoverWithCode { .. });
        assert_eq!(Some(payer(&[NEW, CODE]).unwrap()) != of_login, is_recovery, "{change:?}");
    }
}
