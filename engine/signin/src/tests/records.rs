use super::*;
use crate::access::Need;
use crate::directory::{FREED_NAMES_MAX, LOGINS_MAX, NAME_HOLD_MS};
use crate::standing::{agreed, find_device, is_live};
use SignInCode::{Device, LastLogin, LoginRequired, LoginTaken, NameTaken, WrongLogin};
use quorate_authz::identity::{Announcement, Intent};
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, Structure};

const OTHER: AccountId = AccountId([0xb0; 32]);

#[test]
fn each_need_admits_exactly_its_callers() {
    let records = Records::of_anna();
    for device in [LIVE, EXPIRED, REVOKED, NEW] {
        for subject in [None, Some("anna"), Some("bo")] {
            let (live, owner) = (device == LIVE, subject == Some("anna"));
            for (need, expected) in [
                (Need::Device, live),
                (Need::Login, owner),
                (Need::DeviceAndLogin, live && owner),
                (Need::DeviceOrLogin, live || owner),
                (Need::AnyDeviceOrLogin, live || owner || device == EXPIRED),
            ] {
                let result = caller(device, subject).authorize(&records.0, need);
                assert_eq!(result.is_ok(), expected, "{need:?} {device} {subject:?}");
            }
        }
    }
}

fn unlinking(device: u8, at: &str, linked_ms: u64, ready_ms: u64) -> Standing {
    let intent = Intent::Unlink { authority: authority(at), linked_ms };
    let (device, until_ms) = (device_id(&public(device)), ready_ms + 1);
    let announced = vec![Announcement { statement: TIP, device, intent, ready_ms, until_ms }];
    Some(Account { announced, ..state() })
}

#[test]
fn a_stolen_phone_replaces_no_login_without_a_ripe_announcement() {
    let (mut records, thief) = (Records::of_anna(), caller(LIVE, Some("anna")));
    records.write(|kv| thief.link(kv, &login("thief"))).unwrap();
    let own_ms = records.get(&ACCOUNT).logins[1].linked_ms.unwrap();
    let ripe = unlinking(LIVE, "bank", NOW, NOW);
    // One custodian always says that the announcement is ripe.
    let mut unlink = |honest: Standing| {
        let standing = agree([ripe.clone(), honest.clone(), honest].map(Some), true).unwrap();
        let thief = Caller { standing, ..thief.clone() };
        records.write(|kv| thief.unlink(kv, &login("anna").id, authority("bank")))
    };
    for honest in [
        Some(state()),
        unlinking(LIVE, "bank", NOW, NOW + 120_001),
        unlinking(LIVE, "bank", NOW, NOW - 2),
        unlinking(LIVE, "bank", own_ms, NOW),
        unlinking(LIVE, "post", NOW, NOW),
        unlinking(EXPIRED, "bank", NOW, NOW),
    ] {
        assert_eq!(unlink(honest), Err(SignInCode::Unannounced));
    }
    assert_eq!(unlink(ripe.clone()), Ok(()));
}

#[test]
fn logins_change_only_with_a_device_and_a_login_and_one_always_stays() {
    let mut records = Records::of_anna();
    let mut link = |by: Caller, other: &str| records.write(|kv| by.link(kv, &login(other)));
    assert_eq!(link(caller(LIVE, Some("thief")), "thief"), Err(WrongLogin));
    assert_eq!(link(caller(LIVE, None), "thief"), Err(LoginRequired));
    assert_eq!(link(caller(NEW, Some("anna")), "thief"), Err(Device));
    assert_eq!(link(caller(LIVE, Some("anna")), "bo"), Err(LoginTaken));
    (0..2).for_each(|_| link(caller(LIVE, Some("anna")), "new").unwrap());

    let mut unlink = |by: Caller, other: &str| {
        let by = Caller { standing: unlinking(LIVE, "bank", NOW, NOW), ..by };
        records.write(|kv| by.unlink(kv, &login(other).id, authority("bank")))
    };
    assert_eq!(unlink(caller(LIVE, Some("bo")), "anna"), Err(WrongLogin));
    assert_eq!(unlink(caller(EXPIRED, Some("new")), "anna"), Err(Device));
    (0..2).for_each(|_| unlink(caller(LIVE, Some("anna")), "anna").unwrap());
    unlink(caller(LIVE, Some("new")), "bo").unwrap();
    assert_eq!(unlink(caller(LIVE, Some("new")), "new"), Err(LastLogin));
    let holders = ["anna", "new", "bo"].map(|subject| records.holder(subject));
    assert_eq!(holders, [None, Some(ACCOUNT), Some(OTHER)]);

    let own = directory::read_log(&records.0, Some(ACCOUNT), 2, 9).unwrap();
    let own = Vec::from_iter(own.iter().map(|entry| (entry.number, entry.event.as_str())));
    assert_eq!(own, [(3, "link"), (4, "unlink")]);
    for n in 1..=LOGINS_MAX {
        let linked = records.write(|kv| caller(LIVE, Some("new")).link(kv, &login(&n.to_string())));
        assert_eq!(linked.is_ok(), n < LOGINS_MAX);
    }
}

fn rename(
    records: &mut Records,
    account: AccountId,
    name: &str,
    now_ms: u64,
) -> Result<(), SignInCode> {
    records.write(|kv| directory::set_names(kv, account, (Some(name), None), &[], now_ms))
}

#[test]
fn a_name_is_found_and_taken_in_every_case() {
    for (name, other) in [("İpek", "ipek"), ("ışık", "IŞIK"), ("Strauß", "STRAUSS")] {
        let mut records = Records::of_anna();
        rename(&mut records, ACCOUNT, name, NOW).unwrap();
        assert_eq!(directory::find(&records.0, other).unwrap().0, ACCOUNT);
        assert_eq!(rename(&mut records, OTHER, other, NOW), Err(NameTaken));
    }
}

#[test]
fn a_reserved_name_is_given_to_nobody_but_stays_with_its_owner() {
    let mut records = Records::of_anna();
    assert_eq!(rename(&mut records, ACCOUNT, "Supp0rt", NOW), Err(NameTaken));
    rename(&mut records, ACCOUNT, "acme", NOW).unwrap();
    let reserved = ["Acme".to_owned()];
    for (account, name, expected) in [(ACCOUNT, "acme", Ok(())), (OTHER, "acme_1", Err(NameTaken))]
    {
        let names = (Some(name), None);
        let set = records.write(|kv| directory::set_names(kv, account, names, &reserved, NOW));
        assert_eq!(set, expected);
    }
}

#[test]
fn a_name_is_found_exactly_and_is_held_after_it_was_freed() {
    let mut records = Records::of_anna();
    let find =
        |records: &Records, name| directory::find(&records.0, name).ok().map(|found| found.0);
    rename(&mut records, ACCOUNT, "Coco", NOW).unwrap();
    assert_eq!(
        ["@COCO", "c0co", "coc"].map(|name| find(&records, name)),
        [Some(ACCOUNT), None, None]
    );
    for taken in ["coco", "c0co", "сосо"] {
        assert_eq!(rename(&mut records, OTHER, taken, NOW), Err(NameTaken));
    }
    rename(&mut records, ACCOUNT, "c0co", NOW).unwrap();
    assert_eq!(rename(&mut records, OTHER, "coco", NOW + NAME_HOLD_MS), Err(NameTaken));
    rename(&mut records, ACCOUNT, "anna", NOW).unwrap();
    assert_eq!(find(&records, "c0co"), None);
    assert_eq!(rename(&mut records, OTHER, "coco", NOW + NAME_HOLD_MS - 1), Err(NameTaken));
    rename(&mut records.clone(), ACCOUNT, "coco", NOW).unwrap();
    for (now_ms, purged) in [(NOW + NAME_HOLD_MS - 1, 0), (NOW + NAME_HOLD_MS, 1)] {
        let mut kv = records.0.clone();
        let next = directory::purge_names(&mut kv, &[], now_ms).unwrap().unwrap();
        assert_eq!(directory::purge_names(&mut kv, &next, now_ms), Ok(None));
        assert_eq!(kv.0.len() + purged, records.0.0.len());
    }
    rename(&mut records, OTHER, "coco", NOW + NAME_HOLD_MS).unwrap();
    assert_eq!(find(&records, "coco"), Some(OTHER));
}

#[test]
fn an_account_cannot_block_many_names() {
    let mut records = Records::of_anna();
    let renamed =
        (2..20).take_while(|n| rename(&mut records, ACCOUNT, &"a".repeat(*n), NOW).is_ok());
    assert_eq!(renamed.count(), 1 + FREED_NAMES_MAX);
    records.staff(ACCOUNT, StaffChange::RemoveName).unwrap();
    assert_eq!(rename(&mut records, ACCOUNT, "anna", NOW), Err(SignInCode::RateLimited));
    rename(&mut records, ACCOUNT, "anna", NOW + NAME_HOLD_MS).unwrap();
}

#[test]
fn only_closing_or_leaving_frees_a_login() {
    let (mut records, closed) =
        (Records::of_anna(), Some(Account { closed_ms: Some(1), ..state() }));
    rename(&mut records, ACCOUNT, "anna", NOW).unwrap();
    records.settle(ACCOUNT, &None, None, 2 * NOW);
    assert_eq!(records.holder("anna"), Some(ACCOUNT));

    let mut leaving = records.clone();
    let leave = AccountChange::SetAuthorities { authorities: [authority("post")].into() };
    leaving.approve(&propose(statement(leave), &[LIVE]), &caller(LIVE, Some("anna"))).unwrap();
    leaving.settle(ACCOUNT, &Some(state()), None, NOW);
    assert_eq!(leaving.holder("anna"), Some(ACCOUNT));
    leaving.settle(ACCOUNT, &None, None, NOW);
    assert_eq!(leaving.holder("anna"), None);

    records.staff(ACCOUNT, StaffChange::Suspend("spam".into())).unwrap();
    records.settle(ACCOUNT, &closed, None, NOW);
    assert_eq!(records.holder("anna"), Some(ACCOUNT));
    records.staff(ACCOUNT, StaffChange::Lift).unwrap();
    (0..2).for_each(|_| records.settle(ACCOUNT, &closed, None, NOW));
    assert_eq!((records.holder("anna"), records.get(&ACCOUNT)), (None, Default::default()));
    assert_eq!(rename(&mut records, OTHER, "anna", NOW), Err(NameTaken));
    assert_eq!(records.log().iter().filter(|entry| entry.event == "forget").count(), 1);
    assert_eq!(directory::next_account(&records.0, &AccountId::default()), Ok(Some(OTHER)));
    assert_eq!(directory::next_account(&records.0, &OTHER), Ok(None));
}

/// Combines the answers of three custodians, of which two can open a key.
fn agree(answers: [Option<Standing>; 3], are_final: bool) -> Option<Standing> {
    let ids = ["ch", "is", "sg"].map(|name| CustodianId::new(name).unwrap());
    let gate = Structure::Gate { threshold: 2, children: ids.clone().map(Structure::Leaf).into() };
    let identities = ids.iter().cloned().zip([[1; 32], [2; 32], [3; 32]]).collect();
    let policies = [Policy::new(gate, identities).unwrap()];
    let answers = ids.into_iter().zip(answers).filter_map(|(id, answer)| Some((id, answer?)));
    agreed(&answers.collect(), are_final, &policies, NOW)
}

#[test]
fn only_custodians_who_can_open_a_key_are_believed() {
    let mut honest = state();
    honest.devices.sort_by_key(|device| device.id.clone());
    // These have the same tip. One hides the revocation, and one would spoil the next date.
    let mut hiding = honest.clone();
    hiding.devices.iter_mut().for_each(|device| device.revoked_ms = None);
    for lie in [hiding, Account { at_ms: 2 * NOW, ..honest.clone() }] {
        let choices = [None, Some(None), Some(Some(honest.clone())), Some(Some(lie))];
        for n in 0..64 {
            let chosen = [n % 4, n / 4 % 4, n / 16];
            let twice = (1..4).find(|c| chosen.iter().filter(|other| *other == c).count() >= 2);
            let expected = twice.and_then(|c: usize| choices[c].clone());
            assert_eq!(agree(chosen.map(|c| choices[c].clone()), false), expected, "{chosen:?}");
        }
    }
}

#[test]
fn different_revocations_at_each_custodian_do_not_stop_the_service() {
    let without = |seed: u8| {
        let mut copy = state();
        copy.devices[usize::from(seed - LIVE)].revoked_ms = Some(1);
        copy.restrictions.revoked.insert(device_id(&public(seed)), true);
        Some(Some(copy))
    };
    assert_eq!(agree([LIVE, EXPIRED, REVOKED].map(without), false), None);
    // The third answer decides whether the device is live, expired or revoked.
    for (third, expected) in
        [(without(REVOKED), (true, true)), (None, (false, true)), (without(LIVE), (false, false))]
    {
        let merged = agree([without(LIVE), without(EXPIRED), third], true).flatten().unwrap();
        let key = public(LIVE);
        assert_eq!((is_live(&merged, &key, NOW), find_device(&merged, &key).is_some()), expected);
        assert_eq!(find_device(&merged, &public(REVOKED)), None);
    }
}

#[test]
fn one_custodian_adds_nothing_to_the_account_that_the_service_passes_on() {
    let mut honest = state();
    honest.devices.sort_by_key(|device| device.id.clone());
    let recovery = |providers: serde_json::Value| json!({"statement": TIP, "public": public(NEW), "begun_ms": 1, "ready_ms": 2, "providers": providers});
    honest.recovery = serde_json::from_value(recovery(json!({}))).unwrap();
    for (field, value) in [
        ("homes", json!(["junk"])),
        ("fork", json!([{"number": 1, "hash": "junk", "change": "renew", "status": "disputed"}])),
        ("recovery", recovery(json!({"bank": "junk"}))),
        ("inactivity_months", json!(6)),
        ("restricted", json!(true)),
    ] {
        let mut lie = json!(honest);
        lie[field] = value;
        let (lie, truth) =
            (Some(serde_json::from_value::<Standing>(lie).unwrap()), Some(Some(honest.clone())));
        let early = agree([lie.clone(), truth.clone(), None], false);
        assert!(early.is_none() || early == truth, "{field}");
        assert_eq!(agree([lie, truth.clone(), truth.clone()], true), truth, "{field}");
    }
}
