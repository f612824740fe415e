//! Two homes at one custodian: `ae` is honest, and `zz` is hostile or just a second way in.

use super::chains::{CODE, World, of_account, of_chat, public, signed};
use super::charter::{accept, any_of, ids, moving, revision};
use super::*;
use quorate_authz::budget::{ABANDON_BUDGET, ACCOUNT_BUDGET, Spender, change_budget};
use quorate_authz::chain::Source;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AccountPayload, device_id};
use quorate_authz::membership::{ChatChange, ChatGenesis, ChatPayload};
use quorate_authz::officers::CharterRevision;
use quorate_core::crypto::labels::{SIGN_ACCOUNT, SIGN_MEMBERSHIP};
use quorate_protocol::backup::{InventoryRequest, ShareState};
use quorate_protocol::code::StatementCode;
use quorate_protocol::erasure::{EraseCause, EraseKey};
use quorate_protocol::reshare::{Batch, MovedKey};

/// Applies a command that a request of the home `name` caused.
pub(super) fn through(b: &mut Bench, name: &str, command: Command) -> Effect {
    let mut proposal = Proposal::new(b.clock, vec![granted(command, b.clock, 0)], &mut b.rng);
    proposal.commands[0].caller = Some(HomeCluster { home: home(name), id: None });
    b.index += 1;
    let at = Position { term: 1, index: b.index };
    let reply = b.machine.apply(&mut b.kv, at, &proposal.encode()).unwrap();
    committed(at, &reply).unwrap().remove(0).into_value().effect
}

fn is_other_home(effect: &Effect) -> bool {
    matches!(effect, Effect::Refused { reason, .. } if reason.starts_with("other_home:"))
}

pub(super) fn store_as(name: &str, KeyRef { chat, key_id }: KeyRef) -> Command {
    let items = vec![StoreItem { chat, key_id, ..item(0, 0, 1) }];
    Command::StoreShares(StoreShares { home: home(name), ca: CA, version: 1, items })
}

/// Returns one command of each kind that a home can send about a key.
fn commands_about(name: &str, key: KeyRef) -> Vec<Command> {
    let (KeyRef { chat, key_id }, epoch) = (key, KeyEpoch::Content(EPOCH));
    let (home, ca, node, lease_key, keys) = (home(name), CA, 4, [1; 32], vec![key]);
    let statement =
        Envelope { payload: "{}".into(), signatures: super::chains::founded(1).signatures };
    let moved = MovedKey {
        terms: TERMS,
        chat,
        epoch,
        key_id,
        expires_ms: None,
        origin: [0; 16],
        generation: 0,
    };
    let batch = Batch {
        deployment: DEPLOYMENT,
        home: home.clone(),
        from: policy().canonical(),
        to: policy().canonical(),
        generation: T0,
        keys: vec![moved],
    };
    vec![
        store_as(name, key),
        release_as(name, 1, 1, keys.clone()),
        Command::OrderRelease(OrderRelease {
            order: OrderId([1; 32]),
            request: RequestId([2; 16]),
            home: home.clone(),
            ca,
            node,
            lease_key,
            keys: keys.clone(),
        }),
        Command::MandateRelease(MandateRelease {
            statement,
            request: RequestId([3; 16]),
            home: home.clone(),
            ca,
            node,
            lease_key,
            keys: keys.clone(),
        }),
        Command::Move(Box::new(Move { ca, batch, step: MoveStep::Deal([].into()) })),
        Command::Erase(Erase {
            home: home.clone(),
            ca,
            chat,
            cause: EraseCause::Expiry,
            keys: vec![EraseKey { epoch, key_id, successor: None }],
        }),
        Command::Abandon(Abandon { home, ca, keys }),
    ]
}

#[test]
fn a_home_can_do_nothing_with_the_chat_or_the_key_id_of_another() {
    let mut w = World::new();
    let of_ae = w.chat();
    assert_eq!(w.b.last_entry().home, Some(home("ae")));
    assert_eq!(chat_home(&w.b.kv, &of_ae).unwrap(), Some(home("ae")));
    let in_its_chat = KeyRef { chat: of_ae, key_id: key(1).tagged(home("zz").tag()) };
    let with_its_id = KeyRef { chat: chat(9), key_id: key(2).tagged(home("ae").tag()) };
    for key in [in_its_chat, with_its_id] {
        for command in commands_about("zz", key) {
            let effect = w.b.effect(command.clone());
            assert!(is_other_home(&effect), "{command:?}: {effect:?}");
            assert_eq!(w.b.last_entry().home, Some(home("zz")));
        }
        assert_eq!(share(&w.b.kv, &key.key_id).unwrap(), Held::Nothing);
    }

    // Control: the chat's own home stores and gets that key.
    let own = KeyRef { chat: of_ae, ..with_its_id };
    let effects = Vec::from_iter(commands_about("ae", own).into_iter().map(|c| w.b.effect(c)));
    assert_eq!(effects[0], Effect::Stored(vec![StoreOutcome::Stored]));
    assert_eq!(results(&effects[1]), [Ok(1)]);
    assert!(!effects.iter().any(is_other_home), "{effects:?}");
}

#[test]
fn a_share_that_came_before_the_genesis_gives_another_home_nothing() {
    let of_ae = World::new().chat();
    let (mut w, early) = (World::new(), KeyRef { chat: of_ae, key_id: key(1) });
    let own = KeyRef { key_id: key(2), ..early };
    for (name, key) in [("zz", early), ("ae", own)] {
        assert_eq!(w.b.effect(store_as(name, key)), Effect::Stored(vec![StoreOutcome::Stored]));
    }
    assert_eq!(w.chat(), of_ae);
    assert!(is_other_home(&w.b.effect(release_as("zz", 1, 1, vec![early]))));
    for (name, key, is_own) in [("zz", early, false), ("ae", own, true)] {
        let asked = InventoryRequest {
            chat: of_ae,
            keys: vec![key.key_id],
            since_ms: 0,
            from_statement: 0,
        };
        let found = inventory(&w.b.kv, &home(name), &asked).unwrap();
        assert_eq!(
            (found.keys == [ShareState::Held], found.statements.len()),
            (is_own, usize::from(is_own))
        );
        assert_eq!(held_chats(&w.b.kv, &home(name), None).unwrap().chats.contains(&of_ae), is_own);
    }
}

#[test]
fn only_the_home_of_a_chat_submits_its_statements_and_hears_of_them() {
    let mut w = World::new();
    let of_ae = w.chat();
    let genesis = statements(&w.b.kv, &ChainId::Chat(of_ae), 0).unwrap().remove(0).envelope;
    let Ok(ChatPayload::Genesis(g)) = genesis.read("genesis") else { panic!("a genesis") };
    let another = ChatPayload::Genesis(ChatGenesis { nonce: Nonce([9; 16]), ..g });
    for genesis in [genesis, signed(SIGN_MEMBERSHIP, &another, &[1])] {
        let effect = through(&mut w.b, "zz", of_chat(genesis, Source::Client));
        assert!(is_other_home(&effect), "{effect:?}");
    }
    for is_removal in [false, true] {
        let removal = w.next(of_ae, ChatChange::Remove { account: w.accounts[1] });
        let next = of_chat(if is_removal { removal } else { w.add(of_ae) }, Source::Client);
        let refused = through(&mut w.b, "zz", next.clone());
        assert!(matches!(refused, Effect::Behind { have: None, .. }), "{refused:?}");
        assert!(matches!(through(&mut w.b, "ae", next), Effect::Chained { .. }));
    }

    w.b.effects(vec![freeze(FreezeScope::Chat(of_ae)), freeze(FreezeScope::All)]);
    let changes = Some(announced_changes(&w.b.kv, 1).unwrap());
    let whole = Feed { changes, ..feed(&w.b.kv).unwrap() };
    assert_eq!((whole.freezes.len(), whole.changes.as_ref().unwrap().chains.len()), (2, 1));
    assert_eq!(hide_foreign_chats(&w.b.kv, &home("ae"), whole.clone()).unwrap(), whole);
    let of_zz = hide_foreign_chats(&w.b.kv, &home("zz"), whole).unwrap();
    assert!(matches!(of_zz.freezes[..], [(FreezeScope::All, _)]), "{of_zz:?}");
    assert_eq!(of_zz.changes.unwrap().chains, []);
}

#[test]
fn a_home_uses_up_only_its_own_budget() {
    let mut b = Bench::ready();
    let zz = Spender::Home(home("zz"));
    ABANDON_BUDGET.spend_for(&mut b.kv, &zz, T0, ABANDON_BUDGET.capacity - 1).unwrap().unwrap();
    let mut abandon = |name: &str, k: u8| {
        b.effect(Command::Abandon(Abandon { home: home(name), ca: CA, keys: vec![key_ref(1, k)] }))
    };
    assert!(matches!(abandon("zz", 1), Effect::Abandoned(_)));
    assert!(matches!(abandon("zz", 2), Effect::OverBudget { .. }));
    assert!(matches!(abandon("ae", 3), Effect::Abandoned(_)));
}

#[test]
fn a_home_cannot_take_the_request_id_of_another() {
    let mut b = Bench::ready();
    let (of_ae, of_zz) = (key_ref(1, 1), key_ref(2, 2));
    b.effects(vec![store_as("ae", of_ae), store_as("zz", of_zz)]);
    assert_eq!(results(&b.effect(release_as("zz", 7, 1, vec![of_zz]))), [Ok(1)]);
    assert_eq!(results(&b.effect(release_as("ae", 7, 1, vec![of_ae]))), [Ok(1)]);

    // Control: each home's id stays bound to its own first request.
    for (name, key) in [("ae", of_ae), ("zz", of_zz)] {
        let with_other_lease = b.effect(release_as(name, 7, 2, vec![key]));
        assert_eq!(results(&with_other_lease), [Err(Refusal::RequestMismatch)]);
    }
}

#[test]
fn a_home_neither_sees_nor_drains_the_budget_of_an_account_at_another() {
    let mut b = Bench::ready();
    let (of_ae, of_zz) = (key_ref(1, 1), key_ref(2, 2));
    b.effects(vec![store_as("ae", of_ae), store_as("zz", of_zz)]);
    let keys_per_hour = std::num::NonZeroU32::new(512).unwrap();
    let raise =
        Action::RaiseAccountBudget { account: person(), keys_per_hour, until_ms: T0 + HOUR };
    change_budget(&mut b.kv, &raise, 1, T0).unwrap();
    let seen_by = |b: &Bench, name: &str| {
        let budget = account_allowance(&b.kv, (&person(), &home(name)), T0).unwrap();
        (budget.keys, budget.extra[0].keys)
    };
    // The account's budget also pays for a repeated request.
    let drain = |b: &mut Bench, name: &str, key: KeyRef| {
        let all = (0..19).flat_map(|_| results(&b.effect(release_as(name, 1, 1, vec![key; 256]))));
        all.filter(Result::is_ok).count() as u64
    };
    let full = ACCOUNT_BUDGET.capacity;
    assert_eq!(drain(&mut b, "zz", of_zz), full + 512);
    assert_eq!([seen_by(&b, "zz"), seen_by(&b, "ae")], [(0, 0), (full, 512)]);
    assert_eq!(extra_budgets(&b.kv, T0).unwrap()[0].keys, 0, "officers see the lowest");

    // The other home's budget gives a thief no key of this one.
    let through_ae = b.effect(release_as("ae", 2, 1, vec![of_zz]));
    assert_eq!(results(&through_ae), [Err(Refusal::NotAuthorised)]);
    assert_eq!(drain(&mut b, "ae", of_ae), full + 512);

    // A new decision counts at both homes.
    change_budget(&mut b.kv, &raise, 2, T0).unwrap();
    assert_eq!([seen_by(&b, "zz"), seen_by(&b, "ae")], [(0, 512); 2]);
}

fn is_admitted(b: &Bench, limit: StorageLimit, name: &str, command: &Command) -> bool {
    limit.admit(&b.kv, (&home(name), command), b.clock).unwrap().is_ok()
}

/// Returns the bytes of all rows.
pub(super) fn size(b: &Bench) -> u64 {
    b.kv.0.iter().map(|(k, v)| (k.len() + v.len()) as u64).sum()
}

pub(super) fn counted(b: &Bench, name: &str) -> u64 {
    StorageLimit::default().of(&b.kv, &home(name)).unwrap().bytes
}

/// Applies the commands until the leader refuses one, and returns by how much the store grew.
fn flood(
    b: &mut Bench,
    limit: StorageLimit,
    name: &str,
    commands: impl Iterator<Item = Command>,
) -> u64 {
    let before = size(b);
    for command in commands {
        if !is_admitted(b, limit, name, &command) {
            return size(b) - before;
        }
        through(b, name, command);
    }
    panic!("nothing was refused")
}

/// Returns a key of its own chat for each number.
pub(super) fn numbered_key(name: &str, n: u32) -> KeyRef {
    let hash = *blake3::hash(&n.to_be_bytes()).as_bytes();
    let key_id = KeyId(*hash.first_chunk().unwrap()).tagged(home(name).tag());
    KeyRef { chat: ChatId(hash), key_id }
}

#[test]
fn a_home_fills_only_its_own_part_of_the_disk() {
    let limit = StorageLimit { bytes_max: None, disk_bytes: Some(400_000) };
    let fresh = |n| store_as("zz", numbered_key("zz", n));
    // A repeated store adds only log entries.
    for step in [1, 0] {
        let mut b = Bench::ready();
        let stores = (0..10_000).map(|n| fresh(n * step));
        let grown = flood(&mut b, limit, "zz", stores);
        let most = if step == 1 { 100_000 } else { 1 << 20 };
        assert!((most / 2..most + 2_000).contains(&grown), "{grown}");
        let full = limit.admit(&b.kv, (&home("zz"), &fresh(10_000)), T0).unwrap().unwrap_err();
        assert!(full.to_string().contains("raise limits.home_storage_bytes_max"), "{full}");

        // Control: the other home is served, and so is this one after a larger setting.
        assert!(is_admitted(&b, limit, "ae", &store_as("ae", key_ref(1, 1))));
        assert_eq!(limit.of(&b.kv, &home("ae")).unwrap().bytes, 0);
        let raised = StorageLimit { bytes_max: Some(2 << 20), ..limit };
        assert!(is_admitted(&b, raised, "zz", &fresh(10_000)));
        b.effect(by_quorum(Action::WithdrawHome { home: home("ae") }));
        assert!(is_admitted(&b, limit, "zz", &fresh(10_000)), "an only home has no default");
    }
}

#[test]
fn a_home_gets_its_destroyed_shares_back_and_pays_for_their_tombstones() {
    let (keys, at_ms) = (Vec::from_iter((0..100).map(|n| numbered_key("zz", n))), T0 + 1_000);
    for is_expiry in [true, false] {
        let mut b = Bench::ready();
        through(&mut b, "ae", store_as("ae", key_ref(1, 1)));
        let (empty, of_other) = (size(&b), counted(&b, "ae"));
        for &KeyRef { chat, key_id } in &keys {
            let items = vec![StoreItem { chat, key_id, expires_ms: Some(at_ms), ..item(0, 0, 1) }];
            let store = StoreShares { home: home("zz"), ca: CA, version: 1, items };
            through(&mut b, "zz", Command::StoreShares(store));
        }
        assert_eq!(row_count(&b.kv, tables::SHARE), 101);
        if is_expiry {
            b.clock = at_ms;
            b.effect(expire(at_ms));
        } else {
            let abandon = Abandon { home: home("zz"), ca: CA, keys: keys.clone() };
            through(&mut b, "zz", Command::Abandon(abandon));
        }
        assert_eq!(row_count(&b.kv, tables::SHARE), 1);
        // The shares took over 20,000 bytes. Their rows in two indexes stay counted.
        let (grown, count) = (size(&b) - empty, counted(&b, "zz"));
        assert!((grown..grown + 12_000).contains(&count), "{is_expiry}: {count} of {grown}");
        assert_eq!(counted(&b, "ae"), of_other);
    }
}

#[test]
fn releases_erasures_and_revocations_go_on_at_the_limit_of_storage() {
    let (mut w, limit) = (World::new(), StorageLimit { bytes_max: Some(1), disk_bytes: None });
    let chat = w.chat();
    let (held, add) = (KeyRef { chat, key_id: key(1) }, of_chat(w.add(chat), Source::Client));
    through(&mut w.b, "ae", store_as("ae", held));
    let erase = |chat, ids: Vec<KeyId>| {
        let epoch = KeyEpoch::Content(EPOCH);
        let keys = ids.into_iter().map(|key_id| EraseKey { epoch, key_id, successor: None });
        let cause = EraseCause::Expiry;
        Command::Erase(Erase { home: home("ae"), ca: CA, chat, cause, keys: keys.collect() })
    };
    let genesis = statements(&w.b.kv, &ChainId::Chat(chat), 0).unwrap().remove(0).envelope;
    let refused = [store_as("ae", key_ref(2, 2)), of_chat(genesis, Source::Client)];
    let successor = store_as("ae", KeyRef { key_id: key(3), ..held });
    let rationed = [successor, add, erase(chat, vec![key(4)]), abandon(vec![held])];
    let served = [
        release(1, vec![held]),
        erase(chat, vec![held.key_id]),
        of_chat(w.next(chat, ChatChange::Remove { account: w.accounts[1] }), Source::Client),
        of_account(w.revocation(1, 1), Source::Client),
    ];
    let admitted = |b: &Bench| {
        [&refused[..], &rationed[..], &served[..]]
            .map(|all| all.iter().filter(|command| is_admitted(b, limit, "ae", command)).count())
    };
    assert_eq!(admitted(&w.b), [0, 4, 4]);

    // The home has keys forbidden that it never stored.
    let invented = (0..1_000).map(|n| {
        let ids = (0..256).map(|k| numbered_key("ae", 256 * n + k).key_id);
        erase(ChatId([9; 32]), ids.collect())
    });
    assert!(flood(&mut w.b, limit, "ae", invented) < (1 << 20) + 100_000);
    assert_eq!(admitted(&w.b), [0, 1, 4], "keys have a ration of their own");
    let admission = |b: &Bench, command: &Command| {
        limit.admit(&b.kv, (&home("ae"), command), b.clock).unwrap().ok()
    };
    assert_eq!(admission(&w.b, &rationed[0]), Some(StorageAdmission::OneAtATime));
    assert_eq!(admission(&w.b, &served[2]), Some(StorageAdmission::AtOnce));
    // Once another statement has its number, the removal could only fill the log.
    let before_add = w.b.kv.clone();
    assert!(matches!(w.b.effect(rationed[1].clone()), Effect::Chained { .. }));
    assert_eq!(admission(&w.b, &served[2]), None);
    w.b.kv = before_add;
    let before = limit.of(&w.b.kv, &home("ae")).unwrap();
    assert_eq!(results(&through(&mut w.b, "ae", served[0].clone())), [Ok(1)]);
    assert_eq!(limit.of(&w.b.kv, &home("ae")).unwrap(), before, "releases are not counted");
    w.b.clock += HOUR;
    assert_eq!(admitted(&w.b), [0, 4, 4]);
}

#[test]
fn an_account_needs_an_approved_home_and_outlives_its_withdrawal() {
    let mut w = World::new();
    let Ok(AccountPayload::Genesis(mut g)) = super::chains::founded(5).read("genesis") else {
        panic!("a genesis")
    };
    g.home = home("nowhere");
    let genesis = signed(SIGN_ACCOUNT, &AccountPayload::Genesis(g), &[5, 100, CODE]);
    let refused = w.b.effect(of_account(genesis, Source::Client));
    assert!(matches!(refused, Effect::Refused { code: Some(StatementCode::HomeNotApproved), .. }));

    let change = w.account_next(AccountChange::SetRestricted { restricted: true }, &[1, 100]);
    let check = |w: &World, name: &str| w.vouches(name, ChainId::Account(w.accounts[0]), &change);
    assert_eq!([check(&w, "ae"), check(&w, "zz")], ["yes", "other_home"]);
    w.b.effect(by_quorum(Action::WithdrawHome { home: home("ae") }));
    assert_eq!(check(&w, "zz"), "yes");
}

/// Returns the changes that `device` may honestly make, each as the account's next statement.
fn honest_changes(w: &World, device: u8) -> Vec<Envelope> {
    let (new, expires_ms) = (device + 10, T0 + 100 * HOUR);
    let authorities = [AuthorityId::new("bank").unwrap()].into();
    let changes = [
        AccountChange::AddDevice {
            public: public(new),
            expires_ms,
            by: device_id(&public(device)),
        },
        AccountChange::Renew { device: device_id(&public(device)), expires_ms },
        AccountChange::SetRestricted { restricted: device == 1 },
        AccountChange::SetInactivity { months: if device == 1 { 6 } else { 12 } },
        AccountChange::SetRecovery { code_only: true },
        AccountChange::SetAuthorities { authorities },
        AccountChange::Close,
    ];
    let numbered = changes.map(|change| {
        let also = match change {
            AccountChange::AddDevice { .. } => Some(new),
            AccountChange::SetRecovery { .. } | AccountChange::Close => Some(CODE),
            AccountChange::SetAuthorities { .. } => Some(CODE),
            _ => None,
        };
        w.account_next(change, &[&[device, 100], also.as_slice()].concat())
    });
    numbered.into_iter().chain([w.revocation(4, device)]).collect()
}

/// Gives custodians both statements in each order, or only one, and lets them exchange the accepted ones.
///
/// Returns how many custodians then need their officers.
fn disputes_after(w: &World, submitted: [(&str, &Envelope); 2]) -> usize {
    let (mut custodians, mut accepted) = (Vec::new(), BTreeSet::new());
    for order in [&[0, 1][..], &[1, 0], &[0], &[1]] {
        let mut b = Bench { kv: w.b.kv.clone(), clock: w.b.clock, ..Bench::empty() };
        for &n in order {
            let (name, statement) = submitted[n];
            let effect = through(&mut b, name, of_account(statement.clone(), Source::Client));
            accepted.extend(matches!(effect, Effect::Chained { .. }).then_some(n));
        }
        custodians.push(b);
    }
    assert!(accepted.contains(&0), "the account's own home is always served");
    let needs_officers = |mut b: Bench| {
        let history = |b: &Bench| account_history(&b.kv, &w.accounts[0]).unwrap().unwrap();
        for statement in accepted.iter().map(|n| submitted[*n].1) {
            if history(&b).hashes().all(|known| known.0 != statement.hash()) {
                let effect = b.effect(of_account(statement.clone(), Source::Held));
                effect.into_acceptance().unwrap();
            }
        }
        usize::from(history(&b).disputed().next().is_some())
    };
    custodians.into_iter().map(needs_officers).sum()
}

#[test]
fn honest_changes_through_two_homes_need_no_officers_in_any_order() {
    let mut w = World::new();
    let others = super::charter::revision(1).custodians;
    w.b.effect(by_quorum(Action::ApproveCustodians { custodians: others }));
    for device in [3, 4] {
        let added = w.addition(device);
        assert!(matches!(w.b.effect(of_account(added, Source::Client)), Effect::Chained { .. }));
    }
    let at_ae = honest_changes(&w, 1);
    w.b.clock += 1;
    let at_zz = honest_changes(&w, 3);
    for first in &at_ae {
        for second in &at_zz {
            let disputes = disputes_after(&w, [("ae", first), ("zz", second)]);
            assert_eq!(disputes, 0, "{} and {}", first.payload, second.payload);
        }
    }
    // Control: if custodians take both new devices, as from one hostile home, all have a dispute.
    assert_eq!(disputes_after(&w, [("ae", &at_ae[0]), ("ae", &at_zz[0])]), 4);
}

#[test]
fn a_custodian_is_not_removed_while_another_home_needs_it() {
    let homes = || kit::homes(&["ae", "zz"], 0xca);
    let (to, mut b) = (any_of(2, "br ch nz"), Bench::ready());
    assert_eq!(accept(&mut b, CharterRevision { homes: homes(), ..revision(1) }), Effect::Done);
    assert_eq!(accept(&mut b, CharterRevision { homes: homes(), ..moving(2, &to) }), Effect::Done);
    assert_eq!(b.effect(store_as("zz", key_ref(1, 1))), Effect::Stored(vec![StoreOutcome::Stored]));
    let before = b.kv.clone();
    let removal = |to: &Policy| CharterRevision { homes: homes(), ..kit::revision(3, to) };
    let is_refused = |b: &mut Bench, revision| {
        let text = format!("{:?}", accept(b, revision));
        assert!(text.contains("home zz still has 1 keys") || text.contains("Waits"), "{text}");
        !text.contains("Waits")
    };
    assert!(is_refused(&mut b, removal(&to)));
    assert!(!is_refused(&mut b, CharterRevision { lost: ids("is"), ..removal(&to) }));

    // Once its move has begun, an old share counts only if the others could not open the key.
    b.kv = before;
    let route = (policy().id(), to.id());
    let mut approval = tables::MOVE.get(&b.kv, route).unwrap().unwrap();
    approval.used_by.insert(home("zz"));
    tables::MOVE.put(&mut b.kv, route, &approval).unwrap();
    assert!(is_refused(&mut b, removal(&any_of(2, "ch nz sg"))));
    assert!(!is_refused(&mut b, removal(&to)));
}
