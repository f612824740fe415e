//! Quorums, refusals and the scope of orders, including random orders against a model.

mod dates;
mod recovery;

use super::*;
use proptest::prelude::*;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::testkit as kit;
use quorate_authz::officers::*;
use quorate_authz::officers::{COOL_OFF_MS_MIN, Order, OrderScope, Proposal};
use quorate_authz::orders::*;
use quorate_log::{EntryKind, KeyOutcome};

pub(super) const DAY: u64 = 24 * HOUR;

pub(super) fn submit_signed(statement: Envelope) -> Command {
    Command::Officers(Officers { operator: operator(), statement })
}

fn proposal(number: u64, act: Action) -> Proposal {
    Proposal {
        custodian: custodian("ch"),
        number,
        act,
        reason: "agreed".into(),
        by: Some(kit::id(1)),
        signed_ms: T0,
        expires_ms: T0 + 20 * DAY,
    }
}

pub(super) fn signed_statement(number: u64, act: Action, by: &[u8]) -> Envelope {
    kit::sign(&Statement::Proposal(proposal(number, act)), by)
}

pub(super) fn say(subject: Subject, verdict: Verdict, n: u8) -> Command {
    let d = kit::decision(subject, verdict, n);
    submit_signed(kit::sign(&Statement::Decision(d), &[n]))
}

pub(super) fn refused(effect: &Effect) -> String {
    match effect {
        Effect::Refused { reason, .. } => reason.clone(),
        other => panic!("not refused: {other:?}"),
    }
}

pub(super) fn carried(effect: &Effect) -> bool {
    matches!(effect, Effect::Done | Effect::Unchanged | Effect::Shredded(_))
}

#[test]
fn before_there_are_officers_operators_can_only_freeze() {
    let mut b = Bench::empty();
    assert_eq!(b.effect(freeze(FreezeScope::All)), Effect::Done);
    assert!(refused(&b.effect(thaw(FreezeScope::All))).contains("no officers yet"));
    let early =
        b.effect(submit_signed(signed_statement(1, Action::SetQuorum { quorum: 2 }, &[1, 2])));
    assert!(refused(&early).contains("officer accept"));
}

#[test]
fn afterwards_only_a_quorum_thaws_shreds_and_approves() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![item(1, 1, 5)]));
    let again = b.effect(submit_signed(kit::sign(&kit::bootstrap(2, 2), &[1, 2])));
    assert!(refused(&again).contains("has officers already"));
    // A single operator can still freeze, but cannot thaw.
    assert_eq!(b.effect(freeze(FreezeScope::All)), Effect::Done);
    let keys = vec![ShredKey { chat: chat(1), key: key(1) }];
    for act in [
        Action::Thaw { scope: ThawScope::All },
        Action::Shred { keys },
        kit::approve_policy(&policy()),
    ] {
        assert!(
            refused(&b.effect(submit_signed(signed_statement(9, act, &[7, 8]))))
                .contains("no officer")
        );
        assert!(!b.last_entry().is_done());
    }
    assert_eq!(results(&b.effect(release(1, vec![key_ref(1, 1)]))), [Err(Refusal::Frozen)]);
    let act = Action::Thaw { scope: ThawScope::All };
    let first = signed_statement(1, act.clone(), &[1]);
    let subject = Subject::Proposal(ProposalId(first.hash()));
    assert!(!carried(&b.effect(submit_signed(first.clone()))));
    assert_eq!(proposals_open(&b.kv, T0).unwrap().len(), 1);
    assert!(refused(&b.effect(say(subject, Verdict::Approve, 1))).contains("counts once"));
    assert!(refused(&b.effect(say(subject, Verdict::Approve, 7))).contains("no officer"));
    assert!(carried(&b.effect(say(subject, Verdict::Approve, 2))));
    let entry = b.last_entry();
    assert_eq!(
        entry.event.officers().unwrap().acts,
        ["approve", "carried"].map(quorate_log::LoggedName::from)
    );
    assert_eq!(entry.event.officers().unwrap().officer, Some(kit::id(2)));
    assert!(proposals_open(&b.kv, T0).unwrap().is_empty());
    assert_eq!(results(&b.effect(release(2, vec![key_ref(1, 1)]))), [Ok(5)]);
    // Replay the same statement after the next freeze.
    b.effect(freeze(FreezeScope::All));
    assert!(refused(&b.effect(submit_signed(first))).contains("submitted before"));
    assert!(refused(&b.effect(say(subject, Verdict::Approve, 3))).contains("carried out"));
    assert_eq!(freezes(&b.kv).unwrap().len(), 1);
    let keys = vec![ShredKey { chat: chat(1), key: key(1) }];
    assert!(carried(&b.effect(submit_signed(signed_statement(
        2,
        Action::Shred { keys },
        &[1, 3]
    )))));
    assert_eq!(b.last_entry().keys[0].outcome, KeyOutcome::Destroyed);
    assert!(matches!(share(&b.kv, &key(1)).unwrap(), Held::Tombstone(_)));
}

#[test]
fn a_permission_that_was_held_back_undoes_nothing_later() {
    use crate::command::LoseCheckpoint;
    let auditor = quorate_authz::auditor::Auditor {
        name: "Treuhand".into(),
        public: quorate_core::types::PublicKey(device_key().public()),
        expires_ms: T0 + 20 * DAY,
    };
    let signed = |number, act: &Action, signed_ms| {
        let proposal = Proposal { signed_ms, ..proposal(number, act.clone()) };
        submit_signed(kit::sign(&Statement::Proposal(proposal), &[1, 2]))
    };
    let dismissal = signed(9, &Action::DismissAuditor { auditor: auditor.id() }, T0);
    let admission = Action::AdmitAuditor { auditor };
    let rollback = LoseCheckpoint { witness: custodian("is"), size: 999, root: [7; 32] };
    let (thaw, frozen) = (|scope| Action::Thaw { scope }, "the scope was frozen");
    let (all_custodians, old_ca) =
        (kit::approve_custodians(&policy()), kit::approve_home("ae", "Home LLC", [1; 32]));
    let mut fewer_custodians = all_custodians.clone();
    if let Action::ApproveCustodians { custodians } = &mut fewer_custodians {
        custodians.remove(&custodian("is"));
    }
    let new_ca = kit::approve_home("ae", "Home LLC", [2; 32]);
    let witnesses = |n| Action::SetWitnesses { witnesses: std::num::NonZeroU8::new(n) };
    let mut missed = Vec::new();
    for (permission, event, reason) in [
        (&thaw(ThawScope::All), freeze(FreezeScope::All), frozen),
        // This chat is frozen already.
        (&thaw(ThawScope::Chat(chat(1))), freeze(FreezeScope::Chat(chat(1))), frozen),
        (&admission, dismissal, "decided otherwise"),
        (&all_custodians, signed(9, &fewer_custodians, T0), "decided otherwise"),
        (&old_ca, signed(9, &new_ca, T0), "decided otherwise"),
        (&witnesses(1), signed(9, &witnesses(2), T0), "decided otherwise"),
        (&admission, Command::LoseCheckpoint(rollback.clone()), "lost a part of its log"),
    ] {
        let mut b = Bench::ready();
        assert!(carried(&b.effect(signed(1, &admission, T0))));
        assert!(carried(&b.effect(signed(4, &all_custodians, T0))));
        b.effect(freeze(FreezeScope::Chat(chat(1))));
        b.clock = T0 + DAY;
        assert!(carried(&b.effect(event)));
        match b.effect(signed(2, permission, T0)) {
            Effect::Refused { reason: given, .. } if given.contains(reason) => {}
            other => missed.push((permission.name(), other)),
        }
        assert!(carried(&b.effect(signed(3, permission, T0 + DAY))), "control: {reason}");
    }
    assert_eq!(missed, []);
    let mut b = Bench::ready();
    let log = quorate_log::Log::load(&b.kv).unwrap();
    let root = quorate_core::types::LogRoot(log.root());
    let checkpoint =
        quorate_core::types::CheckpointRef { log: custodian("ch"), size: log.size(), root };
    let acceptance = Action::AcceptCheckpoint { checkpoint };
    b.clock = T0 + DAY;
    b.effect(Command::LoseCheckpoint(rollback));
    assert!(refused(&b.effect(signed(1, &acceptance, T0))).contains("lost a part of its log"));
    assert!(carried(&b.effect(signed(2, &acceptance, T0 + DAY))));
}

#[test]
fn an_expired_an_edited_and_a_foreign_statement_move_nothing() {
    let mut b = Bench::ready();
    b.effect(freeze(FreezeScope::All));
    let act = Action::Thaw { scope: ThawScope::All };
    let mut edited = signed_statement(1, act.clone(), &[1, 2]);
    edited.payload = edited.payload.replace("\"all\"", "\"ALL\"");
    assert!(matches!(b.effect(submit_signed(edited)), Effect::Refused { .. }));
    let mut unsigned = signed_statement(1, act.clone(), &[1, 2]);
    unsigned.signatures.clear();
    assert!(refused(&b.effect(submit_signed(unsigned))).contains("signatures"));
    let mut foreign = proposal(1, act.clone());
    foreign.custodian = custodian("is");
    let foreign = kit::sign(&Statement::Proposal(foreign), &[1, 2]);
    assert!(refused(&b.effect(submit_signed(foreign))).contains("for custodian is"));
    let open = signed_statement(1, act.clone(), &[1]);
    let subject = Subject::Proposal(ProposalId(open.hash()));
    b.effect(submit_signed(open));
    b.clock = T0 + 20 * DAY;
    assert!(refused(&b.effect(say(subject, Verdict::Approve, 2))).contains("expired"));
    assert!(
        refused(&b.effect(submit_signed(signed_statement(2, act, &[1, 2])))).contains("expired")
    );
    assert_eq!(freezes(&b.kv).unwrap().len(), 1);
}

#[test]
fn a_removed_officers_approval_is_gone_with_her() {
    let mut b = Bench::ready();
    b.effect(freeze(FreezeScope::All));
    let act = Action::Thaw { scope: ThawScope::All };
    let open = kit::sign(
        &Statement::Proposal(Proposal { by: Some(kit::id(3)), ..proposal(1, act) }),
        &[3],
    );
    let subject = Subject::Proposal(ProposalId(open.hash()));
    b.effect(submit_signed(open));
    let remove = Action::RemoveOfficer { officer: kit::id(3) };
    assert!(carried(&b.effect(submit_signed(signed_statement(2, remove, &[1, 2])))));
    assert!(!roster(&b.kv).unwrap().unwrap().has(&kit::id(3)));
    assert!(refused(&b.effect(say(subject, Verdict::Approve, 2))).contains("has left"));
    assert_eq!(freezes(&b.kv).unwrap().len(), 1);
}

#[test]
fn no_quorum_approves_a_policy_under_the_floor() {
    let mut b = Bench::ready();
    let lone = |n: &str, entity: &str, bloc: &str| {
        let d = Dependence { entity: entity.into(), blocs: BTreeSet::from([bloc.to_owned()]) };
        (custodian(n), d)
    };
    let approve = |members: [(CustodianId, Dependence); 3]| Action::ApprovePolicy {
        canonical: hex::encode(policy().canonical()),
        members: BTreeMap::from(members),
    };
    let owned = approve([lone("br", "A", "x"), lone("ch", "B", "y"), lone("is", "B", "z")]);
    assert!(
        refused(&b.effect(submit_signed(signed_statement(1, owned, &[1, 2])))).contains("entities")
    );
    let fine = approve([lone("br", "A", "x"), lone("ch", "B", "y"), lone("is", "C", "z")]);
    assert!(carried(&b.effect(submit_signed(signed_statement(2, fine.clone(), &[1, 2])))));
    let floor = Floor { threshold: 3, ..Floor::default() };
    assert!(carried(&b.effect(submit_signed(signed_statement(
        3,
        Action::RaiseFloor { floor },
        &[1, 2]
    )))));
    assert!(
        refused(&b.effect(submit_signed(signed_statement(4, fine, &[1, 2]))))
            .contains("floor is 3")
    );
}

pub(super) fn order(from_ms: u64, to_ms: u64, chats: &[u8]) -> Envelope {
    let order = Order {
        issuer: "a court".into(),
        legal_basis: "file 1".into(),
        country: None,
        basis_kind: None,
        document_hash: DocumentHash([1; 32]),
        scope: OrderScope {
            chats: chats.iter().map(|c| chat(*c)).collect(),
            accounts: BTreeSet::new(),
            chat_range: None,
            from_ms,
            to_ms,
        },
        reason: "served".into(),
        submitted_by: OfficerKey(kit::key(3).public()),
        expires_ms: T0 + 30 * DAY,
        recipient: "ab".repeat(32),
    };
    kit::sign(&Statement::Order(order), &[3])
}

pub(super) fn order_release(request: u8, id: OrderId, keys: Vec<KeyRef>) -> Command {
    Command::OrderRelease(OrderRelease {
        order: id,
        request: RequestId([request; 16]),
        home: home("ae"),
        ca: CA,
        node: 4,
        lease_key: [1; 32],
        keys,
    })
}

/// Key `k` of chat `c`, of the epoch with that number.
fn epoch(c: u8, k: u8) -> StoreItem {
    StoreItem { epoch: KeyEpoch::Content(k.into()), ..item(c, k, k) }
}

#[test]
fn only_an_order_opens_an_expired_key_and_only_during_a_hold() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![StoreItem { expires_ms: Some(T0 + 1), ..epoch(1, 1) }]));
    b.clock = T0 + DAY;
    let envelope = order(T0, T0 + 1, &[1]);
    let id = order_id(&envelope);
    b.effect(submit_signed(envelope));
    [1, 2].into_iter().for_each(|n| drop(b.effect(say(Subject::Order(id), Verdict::Approve, n))));
    b.clock += DAY;
    let mut request = 0;
    let mut outcomes = |b: &mut Bench| {
        request += 2;
        let keys = || vec![key_ref(1, 1)];
        [order_release(request, id, keys()), release(request + 1, keys())]
            .map(|command| results(&b.effect(command)).remove(0).err())
    };
    let gone = Some(Refusal::Tombstoned);
    assert_eq!(outcomes(&mut b), [gone, gone]);
    b.effect(by_quorum(Action::Hold { chat: chat(1) }));
    assert_eq!(outcomes(&mut b), [None, gone]);
    assert_eq!(feed(&b.kv).unwrap().holds.chats, [chat(1)]);
    b.effect(by_quorum(Action::EndHold { chat: chat(1) }));
    assert_eq!(outcomes(&mut b), [gone, gone]);
    assert_eq!(feed(&b.kv).unwrap().holds.chats, []);
}

#[test]
fn an_order_opens_its_epochs_after_the_cool_off_and_nothing_else() {
    use Refusal::NotAuthorised;
    let mut b = Bench::ready();
    let t1 = T0 + DAY;
    for (time, c, k) in [(T0, 1, 1), (t1, 1, 2), (t1, 2, 9), (T0 + 3 * DAY, 1, 3)] {
        b.clock = time;
        b.effect(store(1, vec![epoch(c, k)]));
    }
    let signed_statement = order(t1, t1 + HOUR, &[1]);
    let id = order_id(&signed_statement);
    assert!(matches!(b.effect(submit_signed(signed_statement.clone())), Effect::Decided { .. }));
    assert_eq!(b.last_entry().kind(), EntryKind::Order);
    assert!(
        refused(&b.effect(submit_signed(signed_statement.clone()))).contains("submitted before")
    );
    let asked: Vec<_> =
        [(1, 1), (1, 2), (2, 9), (1, 3), (1, 4)].map(|(c, k)| key_ref(c, k)).to_vec();
    let nothing = [Err(Refusal::Order); 5];
    assert_eq!(results(&b.effect(order_release(1, id, asked.clone()))), nothing);
    assert_eq!(b.last_entry().refused.unwrap(), "the order is open here");
    let subject = Subject::Order(id);
    // The submitter cannot approve, despite being an officer.
    assert!(refused(&b.effect(say(subject, Verdict::Approve, 3))).contains("submitted the order"));
    b.effect(say(subject, Verdict::Approve, 1));
    assert!(refused(&b.effect(say(subject, Verdict::Approve, 1))).contains("counts once"));
    b.effect(say(subject, Verdict::Approve, 2));
    assert_eq!(results(&b.effect(order_release(2, id, asked.clone()))), nothing);
    assert!(b.last_entry().refused.unwrap().contains("cooling_off"));
    b.clock += COOL_OFF_MS_MIN;
    let want =
        [Err(NotAuthorised), Ok(2), Err(NotAuthorised), Err(NotAuthorised), Err(Refusal::NotHeld)];
    assert_eq!(results(&b.effect(order_release(3, id, asked.clone()))), want);
    let entry = b.last_entry();
    assert_eq!((entry.kind(), entry.event.order()), (EntryKind::OrderRelease, Some(id)));
    assert_eq!(entry.reason.as_deref(), Some("order"));
    let shown = order_scope(&b.kv, &id, &order_of(&b, &id)).unwrap();
    let keys: Vec<_> = shown[0].epochs.iter().map(|e| e.key).collect();
    assert_eq!((shown.len(), keys), (1, vec![key(2)]));
    // A freeze overrides any order, and an ordinary release cannot stand in for an order.
    b.effect(freeze(FreezeScope::Chat(chat(1))));
    assert_eq!(
        results(&b.effect(order_release(4, id, vec![key_ref(1, 2)]))),
        [Err(Refusal::Frozen)]
    );
    let text = id.to_string();
    let Command::Release(bare) = release(5, vec![key_ref(2, 9)]) else { unreachable!() };
    let bare = Release { grant: text, ..bare };
    assert_eq!(
        results(&b.effect(Command::Release(bare))),
        [Err(Refusal::Grant(GrantRefusal::NotCompact))]
    );
    b.clock = T0 + 30 * DAY;
    assert_eq!(
        results(&b.effect(order_release(6, id, vec![key_ref(1, 2)]))),
        [Err(Refusal::Order)]
    );
}

fn order_of(b: &Bench, id: &OrderId) -> Order {
    super::order(&b.kv, id).unwrap().unwrap().order().unwrap()
}

/// Submits an order for chat 1 whose dates end now, approves it, and lets the cool-off pass.
fn in_force_until_now(b: &mut Bench) -> OrderId {
    let signed_statement = order(T0, b.clock, &[1]);
    let id = order_id(&signed_statement);
    b.effect(submit_signed(signed_statement));
    for n in [1, 2] {
        b.effect(say(Subject::Order(id), Verdict::Approve, n));
    }
    b.clock += COOL_OFF_MS_MIN;
    id
}

/// Returns those of chat 1's `keys` that the order opens. Officers must be shown the same ones.
fn opened(b: &mut Bench, request: u8, id: OrderId, keys: &[u8]) -> Vec<u8> {
    let asked = keys.iter().map(|k| key_ref(1, *k)).collect();
    let released = results(&b.effect(order_release(request, id, asked)));
    let released = Vec::from_iter(released.into_iter().flatten());
    let shown = order_scope(&b.kv, &id, &order_of(b, &id)).unwrap().remove(0).epochs;
    let shown = shown.iter().map(|e| e.key.0[0]).filter(|k| keys.contains(k));
    assert_eq!(BTreeSet::from_iter(shown), BTreeSet::from_iter(released.iter().copied()));
    released
}

#[test]
fn an_order_opens_the_last_epoch_and_its_replacements_but_no_later_epoch() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![epoch(1, 1)]));
    b.clock += HOUR;
    let ahead = order(T0, b.clock + HOUR, &[1]);
    assert!(refused(&b.effect(submit_signed(ahead))).contains("ends in the future"));
    let id = in_force_until_now(&mut b);
    assert_eq!(opened(&mut b, 1, id, &[1]), [1]);
    b.effect(store(1, vec![epoch(1, 2)]));
    b.clock += 20 * DAY;
    let replacement = |of: u32, k| StoreItem { epoch: KeyEpoch::Content(of), ..item(1, k, k) };
    b.effect(store(1, vec![epoch(1, 3), replacement(1, 11), replacement(2, 12)]));
    assert_eq!(opened(&mut b, 2, id, &[1, 2, 3, 11, 12]), [1, 11]);
}

#[test]
fn an_order_that_was_accepted_under_a_false_time_opens_nothing() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![epoch(1, 1)]));
    b.clock += DAY;
    let id = in_force_until_now(&mut b);
    // This is what remains of the order once the time is set back.
    let state = OrderState { submitted_ms: T0, ..super::order(&b.kv, &id).unwrap().unwrap() };
    crate::state::tables::ORDER.put(&mut b.kv, id, &state).unwrap();
    let asked = order_release(1, id, vec![key_ref(1, 1)]);
    assert_eq!(results(&b.effect(asked)), [Err(Refusal::Order)]);
}

#[test]
fn junk_under_future_epoch_numbers_brings_no_later_key_into_an_order() {
    let mut b = Bench::ready();
    b.clock += HOUR;
    b.effect(store(1, vec![epoch(1, 1), epoch(1, 2), epoch(1, 9)]));
    b.clock += HOUR;
    let id = in_force_until_now(&mut b);
    b.clock += 2 * DAY;
    let terms = KeyTerms::first(Some(b.clock));
    // The first looks like a replacement of key 2, and the second like a share that came late.
    let later = [(2, 12), (5, 15)].map(|(of, k)| StoreItem {
        epoch: KeyEpoch::Content(of),
        terms,
        ..item(1, k, k)
    });
    assert_eq!(b.effect(store(1, later.into())), Effect::Stored(vec![StoreOutcome::Stored; 2]));
    assert_eq!(opened(&mut b, 1, id, &[1, 12, 15]), [1]);
}

#[test]
fn an_order_refuses_an_epoch_unless_all_keys_that_date_it_were_read() {
    // Epoch 1 ends before the dates. Junk with lower ids can hide its first key, or its successor's.
    let opens = |junk: usize, flooded: &[u32], from_ms| {
        let mut b = Bench::ready();
        for k in [1, 2] {
            b.effect(store(1, vec![epoch(1, k)]));
            b.clock += HOUR;
        }
        b.clock = T0 + 3 * DAY;
        let stored_ms = b.clock;
        for epoch in flooded.iter().copied().map(KeyEpoch::Content) {
            let key = |n: usize| KeyId((n as u128).to_be_bytes());
            let keys = (0..junk).map(|n| (chat(1), StoredEpoch { epoch, stored_ms, key: key(n) }));
            crate::state::epochs::insert(&mut b.kv, &home("ae"), &Vec::from_iter(keys)).unwrap();
        }
        b.clock += HOUR;
        let signed_statement = order(from_ms, b.clock, &[1]);
        let id = order_id(&signed_statement);
        b.effect(submit_signed(signed_statement));
        for n in [1, 2] {
            b.effect(say(Subject::Order(id), Verdict::Approve, n));
        }
        b.clock += COOL_OFF_MS_MIN;
        results(&b.effect(order_release(1, id, vec![key_ref(1, 1)]))) == [Ok(1)]
    };
    let most = crate::state::view::EPOCHS_READ_MAX;
    assert!(opens(most - 2, &[1, 2], T0), "the control");
    assert!(!opens(most - 2, &[1, 2], T0 + 3 * DAY));
    assert!(!opens(most, &[1, 2], T0 + 3 * DAY));
    assert!(!opens(most, &[2], T0 + 3 * DAY));
    assert!(!opens(most, &[1], T0 - DAY));
}

#[test]
fn the_pages_of_orders_have_each_order_once() {
    let mut b = Bench::ready();
    let first = order(T0 - 1, T0, &[1]);
    b.effect(submit_signed(first.clone()));
    let state = super::order(&b.kv, &order_id(&first)).unwrap().unwrap();
    let mut want = BTreeSet::from([state.id()]);
    for n in 0..1_100 {
        let mut state = state.clone();
        state.envelope.payload = n.to_string();
        crate::state::tables::ORDER.put(&mut b.kv, state.id(), &state).unwrap();
        want.insert(state.id());
    }
    let (mut found, mut after) = (Vec::new(), Some(None));
    while let Some(cursor) = after {
        let (page, next) = crate::state::view::orders(&b.kv, cursor).unwrap();
        found.extend(page.iter().map(OrderState::id));
        after = next.map(Some);
    }
    assert_eq!(found, Vec::from_iter(want));
}

#[test]
fn an_abandoned_epoch_and_a_share_that_comes_late_end_no_epoch() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![epoch(1, 2)]));
    b.clock += HOUR;
    b.effect(store(1, vec![epoch(1, 3)]));
    b.effect(abandon(vec![key_ref(1, 3)]));
    // Epoch 1 was delayed in the home's outbox.
    b.effect(store(1, vec![epoch(1, 1)]));
    let shown = |from_ms, to_ms| {
        let signed_statement = order(from_ms, to_ms, &[1]);
        let Statement::Order(order) = Statement::read(&signed_statement).unwrap() else {
            unreachable!()
        };
        let shown = order_scope(&b.kv, &order_id(&signed_statement), &order);
        let shown = shown.unwrap().remove(0).epochs;
        shown.iter().map(|e| (e.epoch, e.to_ms)).collect::<Vec<_>>()
    };
    assert_eq!(shown(T0, T0 + DAY), [(2, T0 + 7 * DAY)]);
    assert_eq!(shown(T0 - DAY, T0), [(1, T0)]);
}

#[derive(Clone, Debug)]
enum OfficerOp {
    Store(u8),
    Approve(u8),
    Reject(u8),
    Withdraw(u8),
    Freeze(bool),
    Release(u8),
    Clock(u64),
}

fn op() -> impl Strategy<Value = OfficerOp> {
    prop_oneof![
        3 => (0u8..2).prop_map(OfficerOp::Store),
        4 => (0u8..6).prop_map(OfficerOp::Approve),
        1 => (0u8..6).prop_map(OfficerOp::Reject),
        1 => (0u8..6).prop_map(OfficerOp::Withdraw),
        1 => any::<bool>().prop_map(OfficerOp::Freeze),
        6 => (0u8..10).prop_map(OfficerOp::Release),
        4 => (0u64..60).prop_map(|n| OfficerOp::Clock(n * HOUR)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Under an order for one chat and two days, releases match the reference model.
    #[test]
    fn who_gets_what_under_an_order(
        before in prop::collection::vec((0u8..2, 0u64..30), 0..6),
        ops in prop::collection::vec(op(), 1..60),
    ) {
        let mut b = Bench::ready();
        let (from, to) = (T0 + DAY, T0 + 3 * DAY);
        let mut stored: Vec<(u8, u8, u64)> = vec![];
        for (k, (c, hours)) in (0u8..).zip(before) {
            b.clock += hours * HOUR;
            b.effect(store(1, vec![epoch(c, k)]));
            stored.push((c, k, b.clock));
        }
        b.clock = b.clock.max(to);
        let signed_statement = order(from, to, &[1]);
        let id = order_id(&signed_statement);
        b.effect(submit_signed(signed_statement));
        let (mut yes, mut no) = (BTreeMap::<u8, u64>::new(), BTreeSet::<u8>::new());
        let (mut withdrawn, mut frozen) = (false, false);
        for (n, op) in ops.into_iter().enumerate() {
            let now = b.clock;
            let over = |yes: &BTreeMap<u8, u64>, no: &BTreeSet<u8>| {
                withdrawn || now >= T0 + 30 * DAY || !no.is_empty() && yes.len() < 2
            };
            match op {
                OfficerOp::Clock(by) => b.clock += by,
                OfficerOp::Store(c) => {
                    let k = stored.len() as u8;
                    b.effect(store(1, vec![epoch(c, k)]));
                    stored.push((c, k, now));
                }
                OfficerOp::Freeze(on) => {
                    frozen |= on;
                    if on { b.effect(freeze(FreezeScope::All)); }
                }
                OfficerOp::Approve(o) | OfficerOp::Reject(o) => {
                    let verdict = if matches!(op, OfficerOp::Approve(_)) { Verdict::Approve } else { Verdict::Reject };
                    let again = verdict == Verdict::Approve && yes.contains_key(&o);
                    let open = !over(&yes, &no) && !no.contains(&o);
                    let fine = (1..=2).contains(&o) && open && !again;
                    let got = b.effect(say(Subject::Order(id), verdict, o));
                    prop_assert_eq!(matches!(got, Effect::Decided { .. }), fine, "{:?}", got);
                    if fine && verdict == Verdict::Approve { yes.insert(o, now); }
                    if fine && verdict == Verdict::Reject { yes.remove(&o); no.insert(o); }
                }
                OfficerOp::Withdraw(o) => {
                    let fine = o == 3 && !over(&yes, &no);
                    let got = b.effect(say(Subject::Order(id), Verdict::Withdraw, o));
                    prop_assert_eq!(matches!(got, Effect::Decided { .. }), fine, "{:?}", got);
                    withdrawn |= fine;
                }
                OfficerOp::Release(k) => {
                    let held = stored.iter().find(|(_, s, _)| *s == k);
                    let c = held.map_or(1, |(c, _, _)| *c);
                    let got = results(&b.effect(order_release(n as u8, id, vec![key_ref(c, k)])));
                    let last = yes.values().max().copied().unwrap_or(0);
                    let approved = !over(&yes, &no) && yes.len() == 2 && now >= last + COOL_OFF_MS_MIN;
                    let want = held.is_some_and(|(c, _, at)| {
                        let next = stored.iter().find(|(d, s, _)| d == c && *s > k).map(|(_, _, t)| *t);
                        *c == 1 && *at < to && next.unwrap_or(u64::MAX).max(at + 1).min(at + 7 * DAY) > from
                    });
                    prop_assert_eq!(got[0].is_ok(), approved && want && !frozen, "{:?}", got);
                }
            }
        }
    }
}

#[test]
fn one_officer_cannot_block_a_quorum_with_open_proposals() {
    let mut b = Bench::ready();
    let mut propose = |number: usize, by: &[u8]| {
        let thaw = Action::Thaw { scope: ThawScope::All };
        b.effect(submit_signed(signed_statement(number as u64, thaw, by)))
    };
    for number in 0..PROPOSALS_OPEN_MAX {
        assert!(matches!(propose(number, &[1]), Effect::Decided { .. }));
    }
    assert!(matches!(propose(1_000, &[1]), Effect::Refused { .. }));
    assert!(carried(&propose(1_001, &[1, 2])));
}
