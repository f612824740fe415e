//! Every reason to refuse a grant, decided in `apply`, with a log entry of its own.

use super::*;
use quorate_authz::budget::{ACCOUNT_BUDGET, change_budget, overall_budget};
use quorate_authz::service::SERVICE_TYP;
use quorate_core::types::kv::Kv;
use quorate_log::{DisclosedKind, KeyOutcome};
use std::sync::Mutex;

/// A release under exactly this text.
fn under(grant: &str, request: u8, signature_holds: bool, keys: Vec<KeyRef>) -> Release {
    let Command::Release(c) = release(request, keys) else { panic!("a release") };
    Release { grant: grant.to_owned(), signature_holds, ..c }
}

fn stored() -> Bench {
    let mut b = Bench::ready();
    b.effect(store(1, vec![item(1, 1, 1), item(1, 2, 2), item(2, 3, 3)]));
    b
}

fn good() -> Claims {
    claims(&home("ae"), &[key_ref(1, 1)], T0)
}

fn sign(claims: Claims) -> String {
    let grant = Grant::sign(phone(), &device_key(), claims).unwrap();
    grant.compact().to_owned()
}

/// Modifies a grant's header or payload, to test syntax checks.
fn bent(part: usize, from: &str, to: &str) -> String {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as B64;
    let compact = sign(good());
    let mut parts: Vec<String> = compact.split('.').map(str::to_owned).collect();
    let text = String::from_utf8(B64.decode(&parts[part]).unwrap()).unwrap();
    assert!(text.contains(from), "{text}");
    parts[part] = B64.encode(text.replacen(from, to, 1));
    parts.join(".")
}

/// Asserts that the key is refused for exactly this reason and that this is logged.
fn refused(b: &mut Bench, c: Release, why: GrantRefusal, what: &str) {
    let effect = b.effect(Command::Release(c));
    assert_eq!(results(&effect), [Err(Refusal::Grant(why))], "{what}");
    let entry = b.last_entry();
    let outcome = serde_json::to_value(entry.keys[0].outcome).unwrap();
    assert_eq!(outcome, format!("grant_{}", why.code()), "{what}");
    let Held::Share(row) = share(&b.kv, &key(1)).unwrap() else { panic!("held") };
    assert!(!row.released, "{what}");
}

#[test]
fn each_bad_form_has_its_own_reason_and_entry() {
    use GrantRefusal as R;
    let text = sign(good());
    let cut = text.rsplit_once('.').unwrap().0;
    let with = |from: &str, to: &str| bent(1, from, to);
    for (what, grant, why) in [
        ("two parts", cut.to_owned(), R::NotCompact),
        ("padding", format!("{text}="), R::NotBase64url),
        ("alg none", bent(0, "EdDSA", "none"), R::Algorithm),
        ("alg HS256", bent(0, "EdDSA", "HS256"), R::Algorithm),
        ("crit", bent(0, "{", r#"{"crit":["exp"],"#), R::Critical),
        ("typ", bent(0, "quorate-grant+jwt", "JWT"), R::Type),
        ("a service's typ", bent(0, "quorate-grant+jwt", SERVICE_TYP), R::ServiceCredential),
        ("a key of its own", bent(0, "{", r#"{"jwk":{},"#), R::Header),
        ("a claim nobody knows", with("{", r#"{"sub":1,"#), R::Payload),
        ("exp as 1e3", with(r#""exp":"#, r#""exp":1e3,"x":"#), R::Payload),
        ("no action", with(r#"["write"]"#, "[]"), R::Actions),
        ("a chat twice", with(r#""chats":["#, &format!(r#""chats":["{}","#, chat(1))), R::Chats),
        ("old backwards", with("{", r#"{"old":{"from":2,"to":1},"#), R::Old),
        ("stretched", with(r#""exp":1"#, r#""exp":2"#), R::Lifetime),
        ("no signature", format!("{cut}."), R::SignatureForm),
    ] {
        let mut b = stored();
        refused(&mut b, under(&grant, 1, true, vec![key_ref(1, 1)]), why, what);
        let entry = b.last_entry();
        assert!(!entry.is_done());
        let reason = entry.refused.unwrap();
        assert_eq!(reason, format!("grant: {}: {why}", why.code()));
        assert!(entry.accounts.is_empty(), "nobody is named by what cannot be read");
    }
    // An oversized grant is refused before parsing.
    let mut b = stored();
    let long = under(&"a".repeat(8193), 1, true, vec![key_ref(1, 1)]);
    assert!(matches!(b.effect(Command::Release(long)), Effect::Refused { .. }));
}

#[test]
fn each_grant_that_does_not_hold_has_its_own_reason_and_entry() {
    use GrantRefusal as R;
    type Change = fn(&mut Claims);
    type Said = Option<(Vec<u8>, &'static [u8])>;
    let none: Change = |_| {};
    let rows: Vec<(&str, Change, Said, bool, R)> = vec![
        (
            "another deployment",
            |c| c.deployment = DeploymentId([2; 16]),
            None,
            true,
            R::OtherDeployment,
        ),
        ("another home", |c| c.home = home("zz"), None, true, R::OtherHome),
        ("another account", |c| c.account = AccountId([1; 32]), None, true, R::DeviceUnknown),
        (
            "an expired device",
            none,
            Some((said_device(&phone()), b"expired")),
            true,
            R::DeviceExpired,
        ),
        (
            "a revoked device",
            none,
            Some((said_device(&phone()), b"revoked")),
            true,
            R::DeviceRevoked,
        ),
        ("forged", none, None, false, R::Signature),
        (
            "not yet valid",
            |c| (c.not_before_s, c.expires_s) = (T0 / 1000 + 1, T0 / 1000 + 60),
            None,
            true,
            R::NotYetValid,
        ),
        (
            "expired",
            |c| (c.not_before_s, c.expires_s) = (T0 / 1000 - 60, T0 / 1000),
            None,
            true,
            R::Expired,
        ),
        ("another chat", |c| c.chats[0] = chat(2), None, true, R::ChatNotGranted),
        ("an unknown chat", none, Some((said_member(&chat(1)), b"unknown")), true, R::ChatUnknown),
        ("a forked chat", none, Some((said_member(&chat(1)), b"forked")), true, R::ChatForked),
        ("removed", none, Some((said_member(&chat(1)), b"removed")), true, R::NotMember),
        (
            "a newcomer",
            none,
            Some((said_member(&chat(1)), b"later")),
            true,
            R::EpochBeforeMembership,
        ),
    ];
    for (what, change, said, holds, why) in rows {
        let mut b = stored();
        let mut c = good();
        change(&mut c);
        if let Some((row, value)) = said {
            b.kv.put(&row, value).unwrap();
        }
        refused(&mut b, under(&sign(c), 1, holds, vec![key_ref(1, 1)]), why, what);
    }
    // Control: the unmodified grant releases the share.
    let mut b = stored();
    let ok = under(&sign(good()), 1, true, vec![key_ref(1, 1)]);
    assert_eq!(results(&b.effect(Command::Release(ok))), [Ok(1)]);
}

#[test]
fn a_reading_grant_does_not_serve_a_write() {
    let mut b = stored();
    let mut c = good();
    c.actions = vec![GrantAction::Read];
    let ask = |request, reason| Release {
        reason,
        ..under(&sign(c.clone()), request, true, vec![key_ref(1, 1)])
    };
    refused(&mut b, ask(1, Reason::Write), GrantRefusal::ActionNotGranted, "write");
    let effect = b.effect(Command::Release(ask(2, Reason::Read)));
    assert_eq!(results(&effect), [Ok(1)]);
}

#[test]
fn another_home_cannot_show_a_grant() {
    let mut b = stored();
    let c = Release { home: home("zz"), ..under(&sign(good()), 1, true, vec![key_ref(1, 1)]) };
    refused(&mut b, c, GrantRefusal::OtherHome, "replayed by another home");
}

#[test]
fn a_grants_row_is_removed_after_its_end() {
    let mut b = stored();
    for request in 1..4 {
        assert_eq!(results(&b.effect(release(request, vec![key_ref(1, 1)]))), [Ok(1)]);
        assert_eq!(row_count(&b.kv, tables::GRANT), 1);
        b.clock += 900_000;
    }
}

#[test]
fn a_stolen_device_runs_dry_and_is_told_when_to_come_back() {
    let mut b = stored();
    let one = vec![key_ref(1, 1)];
    for n in 0..ACCOUNT_BUDGET.capacity / 256 {
        let grant = sign(good());
        let all = under(&grant, n as u8, true, vec![key_ref(1, 1); 256]);
        assert_eq!(results(&b.effect(Command::Release(all))), [Ok(1); 256]);
    }
    let retry_ms = HOUR.div_ceil(ACCOUNT_BUDGET.per_hour);
    let dry = Err(Refusal::AccountBudget { retry_ms });
    assert_eq!(results(&b.effect(release(200, one.clone()))), [dry]);
    assert_eq!(b.last_entry().keys[0].outcome, KeyOutcome::AccountBudget);
    b.clock += retry_ms;
    assert_eq!(results(&b.effect(release(200, one))), [Ok(1)]);
}

#[test]
fn old_keys_and_searches_leave_a_quarter_of_the_budget_to_reads() {
    let quarter = ACCOUNT_BUDGET.capacity / 4;
    for (date_ms, reason) in [(0, Reason::Read), (T0, Reason::Search)] {
        let mut b = stored();
        b.effect(store(
            1,
            vec![StoreItem { terms: KeyTerms::first(Some(date_ms)), ..item(1, 4, 4) }],
        ));
        let grant = sign(Claims { old: Some(Dates::ALL), ..good() });
        let ask = Release { reason, ..under(&grant, 200, true, vec![key_ref(1, 4); 256]) };
        let answers = b.effects(vec![Command::Release(ask); 16]);
        assert_eq!(answers.iter().flat_map(results).flatten().count() as u64, 3 * quarter);
        assert_eq!(drain(&mut b, Reason::Read).0, quarter);
    }
}

#[test]
fn the_log_names_accounts_by_commitments_to_disclosed_fields() {
    let mut b = stored();
    let Command::Release(c) = release(9, vec![key_ref(1, 1), key_ref(2, 3)]) else {
        panic!("a release")
    };
    b.effect(Command::Release(Release { lease_key: [0x1e; 32], ..c }));
    let entry = b.last_entry();
    let json = quorate_log::entry_bytes(&b.kv, entry.index).unwrap().unwrap();
    let json = String::from_utf8(json).unwrap();
    for secret in [person().to_string(), phone().to_string(), chat(1).to_string()] {
        assert!(!json.contains(&secret), "{secret} in {json}");
    }
    let disclosed_fields = quorate_log::disclosed_fields(&b.kv, entry.index).unwrap();
    let kinds: Vec<_> = disclosed_fields.iter().map(|o| (o.kind, o.value.0)).collect();
    assert_eq!(
        kinds,
        [
            (DisclosedKind::Account, person().0),
            (DisclosedKind::Device, phone().0),
            (DisclosedKind::Evidence, entry.event.authority().unwrap().0),
            (DisclosedKind::Chat, chat(1).0),
            (DisclosedKind::Chat, chat(2).0)
        ]
    );
    let commitments: Vec<_> = disclosed_fields.iter().map(|o| o.commitment()).collect();
    assert_eq!(commitments[..2], [entry.accounts[0].0, entry.devices[0].0]);
    assert_eq!(commitments[3..], [entry.chats[0].0, entry.chats[1].0]);
}

/// Caches every grant and counts accesses.
#[derive(Debug, Default)]
struct Remembered(Mutex<(BTreeMap<GrantHash, Arc<Grant>>, usize)>);

impl KnownGrants for Remembered {
    fn recall(&self, hash: &GrantHash) -> Option<Arc<Grant>> {
        let (kept, recalled) = &mut *self.0.lock().unwrap();
        let found = kept.get(hash).cloned();
        *recalled += usize::from(found.is_some());
        found
    }
    fn signer(&self, _: &GrantHash) -> Option<[u8; 32]> {
        None
    }
    fn keep(&self, grant: &Arc<Grant>, _: Option<[u8; 32]>) {
        let (kept, _) = &mut *self.0.lock().unwrap();
        kept.insert(*grant.hash(), grant.clone());
    }
}

#[test]
fn what_a_node_remembers_of_grants_changes_nothing_that_it_decides() {
    let memory = Arc::new(Remembered::default());
    let mut nodes = [stored(), stored()];
    nodes[1].machine = machine("ch", [2; 32]).with_known_grants(memory.clone());
    let text = sign(good());
    let other = sign(Claims { chats: Vec::new(), ..good() });
    let again = |n: u8, grant: &str, holds| under(grant, n, holds, vec![key_ref(1, n % 2 + 1)]);
    let mut decided = [vec![], vec![]];
    for (b, decided) in nodes.iter_mut().zip(&mut decided) {
        let say = |b: &mut Bench, what: &[u8]| b.kv.put(&said_device(&phone()), what).unwrap();
        decided.push(b.effect(Command::Release(again(1, &text, true))));
        decided.push(b.effect(Command::Release(again(2, &text, true))));
        // The leader reports an invalid signature for the same grant text.
        decided.push(b.effect(Command::Release(again(3, &text, false))));
        decided.push(b.effect(Command::Release(again(4, &other, true))));
        decided.push(b.effect(Command::Release(again(5, &format!("{text}="), true))));
        say(b, b"revoked");
        decided.push(b.effect(Command::Release(again(6, &text, true))));
        b.kv.delete(&said_device(&phone())).unwrap();
        b.clock += 900_000;
        decided.push(b.effect(Command::Release(again(7, &text, true))));
    }
    assert!(memory.0.lock().unwrap().1 >= 4, "it was asked and knew");
    assert_eq!(decided[0], decided[1]);
    assert!(nodes[0].kv == nodes[1].kv);
    use GrantRefusal as R;
    let refusals = [R::Signature, R::ChatNotGranted, R::NotBase64url, R::DeviceRevoked, R::Expired];
    for (effect, why) in decided[1][2..].iter().zip(refusals) {
        assert_eq!(results(effect), [Err(Refusal::Grant(why))]);
    }
}

#[test]
fn releases_in_one_proposal_share_only_the_checks_that_are_equal() {
    use GrantRefusal as R;
    let mut b = stored();
    b.kv.put(&said_member(&chat(2)), b"left").unwrap();
    let (text, stranger) = (sign(good()), sign(Claims { account: AccountId([1; 32]), ..good() }));
    let ask = |n: u8, grant: &str, holds| under(grant, n, holds, vec![key_ref(1, 1)]);
    let effects = b.effects(vec![
        Command::Release(ask(1, &text, true)),
        Command::Release(ask(2, &text, false)),
        Command::Release(ask(3, &stranger, true)),
        Command::Release(Release { ca: [7; 32], ..ask(4, &text, true) }),
        release(5, vec![key_ref(2, 3)]),
        Command::Release(ask(6, &text, true)),
        by_quorum(Action::WithdrawHome { home: home("ae") }),
        Command::Release(ask(7, &text, true)),
    ]);
    for (n, expected) in [
        (0, Ok(1)),
        (1, Err(Refusal::Grant(R::Signature))),
        (2, Err(Refusal::Grant(R::DeviceUnknown))),
        (3, Err(Refusal::HomeNotApproved)),
        (4, Err(Refusal::Grant(R::NotMember))),
        (5, Ok(1)),
        (7, Err(Refusal::HomeNotApproved)),
    ] {
        assert_eq!(results(&effects[n]), [expected], "command {n}");
    }
}

/// Returns how many keys are released to Anna's phone until a budget refuses one, and the refusal.
fn drain(b: &mut Bench, reason: Reason) -> (u64, Refusal) {
    let mut released = 0;
    loop {
        let n = b.last_entry().index as u8;
        let actions = vec![GrantAction::Read, GrantAction::Write];
        let fresh = claims(&home("ae"), &[key_ref(1, 1)], b.clock);
        let grant = sign(Claims { actions, ..fresh });
        let all = Release { reason, ..under(&grant, n, true, vec![key_ref(1, 1); 256]) };
        for result in results(&b.effect(Command::Release(all))) {
            match result {
                Ok(_) => released += 1,
                Err(why) => return (released, why),
            }
        }
    }
}

#[test]
fn an_extra_budget_pays_only_for_its_purpose_and_until_its_end() {
    let (account, keys) = (person(), std::num::NonZeroU32::new(600).unwrap());
    let export = |device, until_ms| Action::AllowExport { account, device, keys, until_ms };
    let raise =
        |account, until_ms| Action::RaiseAccountBudget { account, keys_per_hour: keys, until_ms };
    let later = T0 + 9 * HOUR;
    for (act, reason, at_once, in_an_hour) in [
        (export(phone(), later), Reason::Read, 600, 0),
        (export(phone(), later), Reason::Write, 0, 0),
        (export(DeviceId([9; 32]), later), Reason::Read, 0, 0),
        (export(phone(), T0), Reason::Read, 0, 0),
        (raise(account, later), Reason::Write, 600, 600),
        (raise(account, T0 + HOUR), Reason::Read, 600, 0),
        (raise(AccountId([9; 32]), later), Reason::Read, 0, 0),
    ] {
        let mut b = stored();
        change_budget(&mut b.kv, &act, 1, T0).unwrap();
        assert_eq!(drain(&mut b, reason).0, ACCOUNT_BUDGET.capacity + at_once, "{act:?}");
        b.clock += HOUR;
        assert_eq!(drain(&mut b, reason).0, ACCOUNT_BUDGET.per_hour + in_an_hour, "{act:?}");
        change_budget(&mut b.kv, &act, 1, b.clock).unwrap();
        b.effect(by_quorum(Action::WithdrawBudget { account: Some(account) }));
        assert_eq!(drain(&mut b, reason).0, 0, "{act:?}");
    }
}

#[test]
fn officers_set_the_overall_budget_and_a_withdrawal_never_raises_it() {
    let set = |keys_per_hour| by_quorum(Action::SetReleaseBudget { keys_per_hour });
    let withdraw = || by_quorum(Action::WithdrawBudget { account: None });
    let mut b = stored();
    assert!(matches!(b.effect(set(8_191)), Effect::Refused { .. }));
    assert_eq!(b.effect(set(8_192)), Effect::Done);
    b.effect(withdraw());
    assert!(matches!(drain(&mut b, Reason::Read), (1_024, Refusal::HomeNodeBudget { .. })));
    assert_eq!(b.effect(set(u32::MAX)), Effect::Done);
    assert!(matches!(drain(&mut b, Reason::Read), (3_072, Refusal::AccountBudget { .. })));
    b.effect(by_quorum_because(Action::WithdrawBudget { account: None }, "again"));
    assert_eq!(overall_budget(&b.kv), Ok(None));
}

#[test]
fn a_lower_overall_budget_does_not_refill_what_a_home_has_drained() {
    let set = |keys_per_hour| by_quorum(Action::SetReleaseBudget { keys_per_hour });
    let mut b = stored();
    assert_eq!(b.effect(set(10_240)), Effect::Done);
    assert!(matches!(drain(&mut b, Reason::Read), (1_280, Refusal::HomeNodeBudget { .. })));
    assert_eq!(b.effect(set(8_192)), Effect::Done);
    assert!(matches!(drain(&mut b, Reason::Read), (0, Refusal::HomeNodeBudget { .. })));
}

/// Counts each seek, and each row that a scan returns.
struct CountedReads<'a>(&'a MemKv, std::cell::Cell<usize>);

impl KvRead for CountedReads<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.1.set(self.1.get() + 1);
        self.0.get(key)
    }
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<kv::Row>, KvError> {
        let rows = self.0.scan(from, to, limit, reverse)?;
        self.1.set(self.1.get() + 1 + rows.len());
        Ok(rows)
    }
}

/// Lists the entries of Anna's releases, page by page.
fn listed(kv: &dyn KvRead) -> Vec<u64> {
    let (mut entries, mut from) = (Vec::new(), None);
    loop {
        let page =
            account_releases(kv, (&home("ae"), &person()), from, &BTreeMap::new(), T0).unwrap();
        entries.extend(page.releases.iter().map(|release| release.entry));
        from = page.next;
        if from.is_none() {
            return entries;
        }
    }
}

#[test]
fn looking_up_a_chat_or_an_account_reads_as_much_in_a_large_store() {
    use crate::state::epochs;
    let reads = |others: u32| {
        let mut b = stored();
        let stranger = Claims { account: AccountId([9; 32]), ..good() };
        let stranger = under(&sign(stranger), 200, true, vec![key_ref(1, 1)]);
        for n in 0..3 {
            b.effect(release(n, vec![key_ref(1, 1)]));
            b.effects(vec![Command::Release(stranger.clone()); others as usize]);
        }
        let keys = (0..others * 2_000).map(|n| {
            let (epoch, key) = (KeyEpoch::Content(n), key(1));
            (chat(7), quorate_authz::orders::StoredEpoch { epoch, stored_ms: T0, key })
        });
        for some in Vec::from_iter(keys).chunks(256) {
            epochs::insert(&mut b.kv, &home("ae"), some).unwrap();
        }
        let kv = CountedReads(&b.kv, 0.into());
        let found = epochs::scan(&kv, (&home("ae"), &chat(1)), epochs::content_from(0), 9, false);
        assert_eq!((found.unwrap().len(), epochs::homes(&kv, &chat(1)).unwrap().len()), (2, 1));
        let for_chat = kv.1.take();
        assert_eq!(listed(&kv).len(), 3);
        (for_chat, kv.1.take())
    };
    assert_eq!(reads(1), reads(50));
}

#[test]
fn an_erased_release_hides_no_older_one_and_a_cursor_opens_no_other_account() {
    let mut b = stored();
    let mut entries = Vec::new();
    for n in 0..70 {
        b.effect(release(n, vec![key_ref(1, 1)]));
        entries.insert(0, b.last_entry().index);
    }
    assert_eq!(listed(&b.kv), entries);
    let erased = [69, 30, 0].map(|at| entries.remove(at)).to_vec();
    let (operator, reason) = (operator(), "asked".to_owned());
    let erase = EraseFields { operator, reason, entries: erased.clone(), chat: None };
    b.effect(Command::EraseFields(erase));
    assert_eq!(listed(&b.kv), entries);
    for (entry, previous) in quorate_log::PREVIOUS.all().rows(&b.kv, 100).unwrap() {
        assert!(!erased.contains(&entry) && !erased.contains(&previous));
    }
    let other = account_releases(
        &b.kv,
        (&home("ae"), &AccountId([9; 32])),
        Some(entries[0]),
        &BTreeMap::new(),
        T0,
    );
    assert_eq!(other.map(|page| (page.releases, page.next)), Ok((Vec::new(), None)));
}

#[test]
fn a_list_of_releases_names_no_entry_of_another_home() {
    let mut b = stored();
    let mut entries = Vec::new();
    for n in 0..70 {
        b.effect(release(n, vec![key_ref(1, 1)]));
        entries.insert(0, b.last_entry().index);
    }
    let page = |b: &Bench, from, fetched: &BTreeMap<_, _>| {
        let page = account_releases(&b.kv, (&home("zz"), &person()), from, fetched, T0).unwrap();
        (Vec::from_iter(page.releases.iter().map(|release| release.entry)), page.next)
    };
    let json = quorate_log::entry_bytes(&b.kv, entries[0]).unwrap().unwrap();
    let archived = quorate_log::archive::ArchivedEntry {
        json: String::from_utf8(json).unwrap(),
        metadata: quorate_log::archive::EntryMetadata::load(&b.kv, entries[0]).unwrap(),
    };
    for fetched in [BTreeMap::new(), BTreeMap::from([(entries[0], archived)])] {
        for from in [None, Some(entries[0])] {
            assert_eq!(page(&b, from, &fetched), (Vec::new(), None));
        }
    }

    // Control: each home gets its own entries.
    b.effect(release_as("zz", 200, 1, vec![key_ref(1, 9)]));
    assert_eq!(page(&b, None, &BTreeMap::new()), (vec![b.last_entry().index], None));
    assert_eq!(listed(&b.kv), entries);
}
