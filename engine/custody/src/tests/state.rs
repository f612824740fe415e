//! Exact effects on freezes, policies, key versions, and on the log itself.

use super::*;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::crypto::sign::SigningKey;
use quorate_log::KeyOutcome;

fn statement(version: u32, seed: u8, expires_ms: u64) -> (SealingKeyStatement, [u8; 32]) {
    let key = RecipientKey::from_seed(&Secret::take(&mut [seed; 32]));
    let identity = SigningKey::from_seed(&Secret::take(&mut [1; 32]));
    let s = SealingKeyStatement::sign(
        &DeploymentId([1; 16]),
        custodian("ch"),
        version,
        key.public(),
        expires_ms,
        &identity,
    );
    (s, key.public().hash())
}

#[test]
fn freezes_are_idempotent_and_the_feed_tells_where_they_began() {
    let mut b = Bench::ready();
    let scope = FreezeScope::Chat(chat(1));
    let began = Log::load(&b.kv).unwrap().size();
    let effects = b.effects(vec![
        freeze(scope),
        freeze(scope),
        thaw(FreezeScope::All),
        freeze(FreezeScope::All),
    ]);
    use Effect::*;
    assert_eq!(effects, [Done, Unchanged, Unchanged, Done]);
    assert_eq!(
        feed(&b.kv).unwrap(),
        Feed {
            position: began + 4,
            freezes: vec![(FreezeScope::All, began + 3), (scope, began)],
            ..Feed::default()
        }
    );
    assert_eq!(b.effect(thaw(scope)), Done);
    assert_eq!(feed(&b.kv).unwrap().freezes, [(FreezeScope::All, began + 3)]);
    let entry = b.last_entry();
    assert_eq!(entry.operator.unwrap().name, "olga");
    assert!(
        !String::from_utf8_lossy(&quorate_log::entry_bytes(&b.kv, entry.index).unwrap().unwrap())
            .contains(&chat(1).to_string())
    );
}

#[test]
fn one_person_freezes_a_limited_number_of_chats_and_always_everything() {
    let (mut b, max) = (Bench::ready(), crate::FREEZES_PER_PERSON_MAX as u8);
    let scope = |n| FreezeScope::Chat(chat(n));
    let by = |name: &str, n| {
        let operator = Operator { name: name.into(), certificate: [n; 32] };
        Command::Freeze(Freeze { operator, reason: "seizure".into(), scope: scope(n) })
    };
    (0..max).for_each(|n| assert_eq!(b.effect(by("olga", n)), Effect::Done));
    let refused = b.effect(by("olga", max));
    assert!(
        matches!(refused, Effect::Refused { reason, .. } if reason.contains("freeze everything"))
    );
    assert!(!b.last_entry().is_done(), "an audit must not replay it");
    assert_eq!(b.effect(by("olga", 0)), Effect::Unchanged);
    for command in [by("bo", max), freeze(FreezeScope::All), thaw(scope(0)), by("olga", max + 1)] {
        assert_eq!(b.effect(command), Effect::Done);
    }
}

#[test]
fn versions_come_into_use_only_by_a_majority_of_the_voters() {
    use KeyKind::*;
    let mut b = Bench::empty();
    let refused = |e: &Effect| matches!(e, Effect::Refused { .. });
    let (s1, f1) = statement(1, 5, T0 + HOUR);
    let seal1 = use_version(Sealing, 1, f1, Some(s1.clone()));
    assert!(refused(&b.effect(seal1.clone())), "nobody attested");
    b.effects((1..=2).map(|n| attest(Sealing, 1, f1, n)).collect());
    assert!(refused(&b.effect(seal1.clone())), "no voters known");
    b.effect(voters([1, 2, 3, 4]));
    assert!(refused(&b.effect(seal1.clone())), "half is no majority");
    b.effect(attest(Sealing, 1, f1, 9));
    assert!(refused(&b.effect(seal1.clone())), "node 9 is no voter");
    // A different key with the same version number is refused.
    assert!(refused(&b.effect(attest(Sealing, 1, [8; 32], 3))));
    assert_eq!(b.effect(attest(Sealing, 1, f1, 3)), Effect::Done);
    assert_eq!(b.effect(attest(Sealing, 1, f1, 3)), Effect::Unchanged);
    for bad in [
        use_version(Sealing, 1, f1, None),
        use_version(Sealing, 1, [8; 32], Some(s1.clone())),
        use_version(Sealing, 1, f1, Some(statement(2, 5, T0 + HOUR).0)),
        use_version(Sealing, 1, f1, Some(statement(1, 6, T0 + HOUR).0)),
        use_version(Sealing, 1, f1, Some(statement(1, 5, T0).0)),
        use_version(Sealing, 1, f1, Some(statement(1, 5, T0 + SEALING_LIFE_MS_MAX + 1).0)),
    ] {
        assert!(refused(&b.effect(bad)));
    }
    assert_eq!(sealing_statement(&b.kv).unwrap(), None);
    assert_eq!(b.effect(seal1.clone()), Effect::Done);
    assert_eq!(b.effect(seal1), Effect::Unchanged);
    assert_eq!(sealing_statement(&b.kv).unwrap(), Some(s1));
    // It cannot be dropped while homes may seal to it.
    assert!(refused(&b.effect(drop_version(Sealing, 1))));
    b.clock = T0 + HOUR;
    assert_eq!(b.effect(drop_version(Sealing, 1)), Effect::Done);
    assert_eq!(b.effect(drop_version(Sealing, 1)), Effect::Unchanged);
    assert_eq!(sealing_statement(&b.kv).unwrap(), None);
    assert!(refused(&b.effect(attest(Sealing, 1, f1, 4))));
    assert!(refused(&b.effect(drop_version(Wrapping, 1))));
}

#[test]
fn a_wrapping_version_is_dropped_only_when_nothing_lives_under_it() {
    use KeyKind::Wrapping;
    let mut b = Bench::ready();
    let refused = |e: &Effect| matches!(e, Effect::Refused { .. });
    let again = |current| Effect::WrapAgain { current };
    assert_eq!(b.effect(store(2, vec![item(1, 1, 1)])), again(Some(1)));
    assert_eq!(b.last_entry().keys[0].outcome, KeyOutcome::VersionGone);
    b.effect(store(1, vec![item(1, 1, 1)]));
    b.effects((1..=3).map(|n| attest(Wrapping, 2, [8; 32], n)).collect());
    assert_eq!(b.effect(store(2, vec![item(1, 2, 2)])), again(Some(1)));
    assert!(refused(&b.effect(use_version(
        Wrapping,
        2,
        [8; 32],
        Some(statement(2, 5, T0 + HOUR).0)
    ))));
    assert_eq!(b.effect(use_version(Wrapping, 2, [8; 32], None)), Effect::Done);
    // A store prepared before still counts; the old version stays until it is empty.
    b.effect(store(1, vec![item(1, 3, 3)]));
    assert_eq!(b.live(), [(1, 2), (2, 0)]);
    assert!(refused(&b.effect(drop_version(Wrapping, 1))), "live shares");
    assert!(refused(&b.effect(drop_version(Wrapping, 2))), "in use");
    b.effect(shred(vec![key_ref(1, 1), key_ref(1, 3)]));
    assert_eq!(b.effect(drop_version(Wrapping, 1)), Effect::Done);
    assert_eq!(b.effect(store(1, vec![item(1, 4, 4)])), again(Some(2)));
    b.effects((1..=3).map(|n| attest(Wrapping, 3, [7; 32], n)).collect());
    b.effect(use_version(Wrapping, 3, [7; 32], None));
    // The previous version still serves its shares but never becomes current again.
    assert_eq!(b.effect(use_version(Wrapping, 2, [8; 32], None)), Effect::Unchanged);
    assert_eq!(version_in_use(&b.kv, Wrapping).unwrap(), Some(3));
}

#[test]
fn policies_are_approved_only_where_this_custodian_stands_in_them() {
    let mut b = Bench::appointed();
    let good = policy().canonical();
    assert_eq!(b.effect(approve(good.clone())), Effect::Done);
    assert_eq!(b.effect(approve(good.clone())), Effect::Unchanged);
    assert_eq!(approved_policies(&b.kv).unwrap(), [policy().id()]);
    for (name, identity, why) in [("sg", 2, "not in the policy"), ("ch", 3, "another identity")] {
        let mut b = Bench { machine: machine(name, [identity; 32]), ..Bench::empty() };
        let signed = kit::keyring(DEPLOYMENT, &custodian(name))
            .set_up(vec![kit::approve_policy(&policy())], T0);
        let effects = b.effects(signed.into_iter().map(officers::submit_signed).collect());
        assert!(officers::refused(&effects[1]).contains(why));
        assert_eq!(approved_policies(&b.kv).unwrap(), []);
    }
    let mut cut = good;
    cut.pop();
    assert!(matches!(b.effect(approve(cut)), Effect::Refused { .. }));
}

#[test]
fn entry_time_never_goes_back() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![item(1, 1, 1)]));
    b.clock = T0 - HOUR;
    b.effect(release(1, vec![key_ref(1, 1)]));
    assert_eq!(b.last_entry().time_ms, T0);
}

#[test]
fn foreign_bytes_are_refused_alike_and_change_nothing() {
    let mut b = Bench::ready();
    let good = Proposal::new(T0, vec![freeze(FreezeScope::All)], &mut b.rng).encode();
    let mut other_version = good.clone();
    other_version[0] = 2;
    let empty = Proposal::new(T0, vec![], &mut b.rng).encode();
    let many = vec![drop_version(KeyKind::Sealing, 1); COMMANDS_PER_PROPOSAL_MAX + 1];
    let many = Proposal::new(T0, many, &mut b.rng).encode();
    let before = b.kv.clone();
    for bytes in [&[][..], &good[..good.len() - 1], &other_version, &empty, &many] {
        let at = Position::default();
        let reply = b.machine.apply(&mut b.kv, at, bytes).unwrap();
        assert!(matches!(committed(at, &reply), Err(ReplyError::Undecodable(_))));
    }
    assert!(b.kv == before);
}

/// The largest command of every kind fits the entry limit: `apply` fails otherwise.
#[test]
fn the_largest_entries_fit() {
    let mut b = Bench::ready();
    let wide = |n: u8| {
        (0..=255u8).map(move |i| KeyRef { chat: ChatId([i; 32]), key_id: KeyId([i ^ n; 16]) })
    };
    let date_ms = Some(quorate_log::TIME_MS_MAX);
    let terms = KeyTerms { date_ms, round: u64::MAX, pending_round: u64::MAX };
    let longest = StoreItem { terms, expires_ms: Some(u64::MAX), ..item(0, 0, 3) };
    let items = wide(0).map(|k| StoreItem { chat: k.chat, key_id: k.key_id, ..longest.clone() });
    let nasty = Operator { name: "\u{1}".repeat(OPERATOR_NAME_BYTES_MAX), certificate: [0xff; 32] };
    let reason = "\u{1}".repeat(REASON_BYTES_MAX);
    let long = home(&format!("a{}", "-".repeat(31)));
    b.effect(register_home(long.as_str(), "Home LLC", [0xff; 32]));
    b.clock = quorate_log::TIME_MS_MAX;
    b.propose(vec![
        Command::StoreShares(StoreShares {
            home: long.clone(),
            ca: [0xff; 32],
            version: 1,
            items: items.take(SHARES_PER_REQUEST_MAX).collect(),
        }),
        Command::Release(Release {
            request: RequestId([0xff; 16]),
            home: long.clone(),
            ca: [0xff; 32],
            node: u64::MAX,
            grant: String::new(),
            signature_holds: true,
            is_lease_signed: true,
            lease_key: [0xff; 32],
            reason: Reason::Write,
            keys: wide(0).collect(),
        }),
        Command::Abandon(Abandon { home: long, ca: [0xff; 32], keys: wide(0).collect() }),
        by_quorum_because(
            Action::Shred {
                keys: wide(1).take(64).map(|k| ShredKey { chat: k.chat, key: k.key_id }).collect(),
            },
            &"\"".repeat(REASON_BYTES_MAX),
        ),
        Command::EraseFields(EraseFields {
            operator: nasty.clone(),
            reason: reason.clone(),
            entries: vec![u64::MAX; 256],
            chat: None,
        }),
        Command::Freeze(Freeze {
            operator: Operator { name: "x".repeat(OPERATOR_NAME_BYTES_MAX + 1), ..nasty },
            reason,
            scope: FreezeScope::All,
        }),
    ]);
    assert_eq!(
        b.last_entry().refused.as_deref(),
        Some("over a limit: 129 bytes of operator name, 1 to 128 are allowed")
    );
    assert!(freezes(&b.kv).unwrap().is_empty());
}

#[test]
fn a_refusal_that_quotes_a_hostile_statement_fits_into_an_entry() {
    let mut b = Bench::ready();
    for character in ["\u{7f}", "\u{301}", "\\u0001"] {
        let payload = format!("\"{}\"", character.repeat(16_000 / character.len()));
        let key = SigningKey::from_seed(&Secret::take(&mut [1; 32]));
        let signed =
            quorate_authz::envelope::Envelope::sign("", &DeploymentId([1; 16]), &0, &[&key]);
        let statement = quorate_authz::envelope::Envelope { payload, ..signed };
        let effect = b.effect(Command::Officers(Officers { operator: operator(), statement }));
        assert!(matches!(effect, Effect::Refused { .. }));
        assert!(b.last_entry().refused.unwrap().len() <= REASON_BYTES_MAX + '…'.len_utf8());
    }
}

#[test]
fn erased_fields_leave_the_log_as_it_was() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![item(1, 1, 1), item(2, 2, 2)]));
    let index = b.last_entry().index;
    let erase = Command::EraseFields(EraseFields {
        operator: operator(),
        reason: "retention".into(),
        entries: vec![index, 9999],
        chat: Some(chat(1)),
    });
    assert_eq!(b.effect(erase.clone()), Effect::Erased(1));
    assert_eq!(b.effect(erase), Effect::Erased(0));
    let left = quorate_log::disclosed_fields(&b.kv, index).unwrap();
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].value.0, chat(2).0);
}

#[test]
#[cfg(debug_assertions)]
fn shares_are_released_after_each_step_of_a_migration() {
    use quorate_core::migration::{MigrationStep, apply_command};
    use quorate_core::version::{NEWEST_LEVEL, simulate_later};

    // Other tests stay at the old level, where the next version writes the same rows.
    simulate_later(1);
    let mut b = Bench::ready();
    b.effect(store(1, vec![item(1, 1, 7), item(2, 2, 8)]));
    let step = MigrationStep { level: NEWEST_LEVEL + 1, rows_max: 1, bytes_max: 1 }.encode();
    for (request, versions) in (1..).zip([[1, 1], [2, 1], [2, 2]]) {
        assert_eq!([1, 2].map(|n| b.kv.0[&tables::SHARE.key(key(n))][0]), versions);
        let released = b.effect(release(request, vec![key_ref(1, 1), key_ref(2, 2)]));
        assert_eq!(results(&released), [Ok(7), Ok(8)]);
        apply_command(&b.machine, &mut b.kv, Position::default(), &step).unwrap();
    }
}

#[test]
fn the_format_page_leads_to_a_description_of_every_table() {
    let page = include_str!("../../../../docs/format.md");
    assert!(page.contains("(../engine/custody/src/state/tables.rs)"));
    let lines: Vec<&str> = include_str!("../state/tables.rs").lines().map(str::trim).collect();
    let declares = |line: &str| line.contains(": Table<") || line.contains(": TimeIndex<");
    let described = lines.windows(2).filter(|pair| pair[0].starts_with("///") && declares(pair[1]));
    assert_eq!(described.count(), TABLES.len(), "give each table a doc comment");
}
