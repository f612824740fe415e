//! An order's accounts resolve to a limited set of chats, fixed at submission.

use super::chains::{World, of_chat};
use super::officers::{DAY, order_release, refused, say, submit_signed};
use super::*;
use crate::state::memberships::{self, chats_of};
use quorate_authz::chain::Source;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatChange, ChatKind};
use quorate_authz::officers::testkit as kit;
use quorate_authz::officers::*;
use quorate_authz::officers::{COOL_OFF_MS_MIN, Order, OrderScope};
use quorate_authz::orders::*;
use quorate_log::DisclosedKind;
use quorate_protocol::order_chats::ORDER_CHATS_MAX;

fn scope(accounts: &[AccountId], from_ms: u64, to_ms: u64) -> OrderScope {
    OrderScope {
        chats: BTreeSet::new(),
        accounts: accounts.iter().copied().collect(),
        chat_range: None,
        from_ms,
        to_ms,
    }
}

fn signed_statement(scope: OrderScope) -> Envelope {
    let order = Order {
        issuer: "a court".into(),
        legal_basis: "file 1".into(),
        country: None,
        basis_kind: None,
        document_hash: DocumentHash([1; 32]),
        scope,
        reason: "served".into(),
        submitted_by: OfficerKey(kit::key(3).public()),
        expires_ms: T0 + 30 * DAY,
        recipient: "ab".repeat(32),
    };
    kit::sign(&Statement::Order(order), &[3])
}

/// Submits, approves and waits; the order's id.
fn in_force(b: &mut Bench, signed_statement: &Envelope) -> OrderId {
    let taken = b.effect(submit_signed(signed_statement.clone()));
    assert!(matches!(taken, Effect::Decided { .. }), "{taken:?}");
    let id = order_id(signed_statement);
    for n in [1, 2] {
        b.effect(say(Subject::Order(id), Verdict::Approve, n));
    }
    b.clock += COOL_OFF_MS_MIN;
    id
}

fn stored(b: &mut Bench, chat: ChatId, k: u8) -> KeyRef {
    let key = |k| StoreItem { chat, epoch: KeyEpoch::Content(k), ..item(1, k as u8, k as u8) };
    b.effect(store(1, vec![key(k.into())]));
    KeyRef { chat, key_id: super::key(k) }
}

/// Checks every sequence of joins and leaves against every date range. A chat is in scope if the range
/// overlaps the time from the first join to the last leave.
#[test]
fn a_chat_is_in_scope_when_the_dates_touch_the_time_between_first_coming_and_last_going() {
    const END: u64 = 6;
    let who = AccountId([7; 32]);
    let mut seen = [0; 2];
    for moves in 0u32..1 << END {
        // Bit t: whether the account is in the chat from t on.
        let is_in = |t: u64| moves >> t & 1 == 1;
        let mut kv = MemKv::default();
        let (mut first, mut last) = (None, None);
        for t in 0..END {
            let before = t > 0 && is_in(t - 1);
            if is_in(t) != before {
                memberships::moved(&mut kv, (&who, &chat(1)), is_in(t), (t, t), None).unwrap();
                first = first.or(Some(t));
                last = (!is_in(t)).then_some(t);
            }
        }
        for from in 0..END {
            for to in from + 1..=END {
                let found = chats_of(&kv, &scope(&[who], from, to)).unwrap().unwrap();
                let touches = |t: u64| {
                    first.is_some_and(|first| t >= first) && last.is_none_or(|last| t <= last)
                };
                let want = (from..to).any(touches);
                assert_eq!(!found.is_empty(), want, "{moves:b} {from}..{to}");
                seen[usize::from(want)] += 1;
            }
        }
    }
    assert!(seen.iter().all(|n| *n > 100), "{seen:?}");
}

#[test]
fn who_dates_a_leave_back_is_in_scope_until_it_was_taken_in() {
    let who = AccountId([7; 32]);
    let mut kv = MemKv::default();
    memberships::moved(&mut kv, (&who, &chat(1)), true, (10, 12), None).unwrap();
    memberships::moved(&mut kv, (&who, &chat(1)), false, (20, 90), None).unwrap();
    let found = |from, to| {
        let found = chats_of(&kv, &scope(&[who], from, to)).unwrap().unwrap();
        !found.is_empty()
    };
    assert!(found(50, 60) && found(11, 12) && !found(1, 10) && !found(91, 99));
}

#[test]
fn an_account_leads_to_its_chats_of_the_dates_and_to_no_other() {
    let mut w = World::new();
    let (hers, his) = (w.accounts[0], w.accounts[1]);
    let shared = w.chat();
    w.b.clock += DAY;
    let add = w.add(shared);
    w.b.effect(of_chat(add, Source::Client));
    w.b.clock += DAY;
    let gone = w.next(shared, ChatChange::Remove { account: his });
    w.b.effect(of_chat(gone, Source::Client));
    let b = &mut w.b;
    let first = stored(b, shared, 1);
    let other = stored(b, chat(9), 9);
    stored(b, chat(9), 10);
    let (from, to) = (T0 + DAY, T0 + 4 * DAY);
    b.clock = to;
    let keys = [first, stored(b, shared, 2)];

    // No chat is in scope before the account joined or after it left.
    for (from, to) in [(T0, T0 + DAY), (T0 + 2 * DAY + 1, T0 + 9 * DAY)] {
        let found = chats_of(&b.kv, &scope(&[his], from, to)).unwrap();
        assert_eq!(found, Ok(BTreeSet::new()), "{from} {to}");
    }
    let signed_statement = signed_statement(scope(&[his], from, to));
    let id = in_force(b, &signed_statement);
    let Statement::Order(order) = Statement::read(&signed_statement).unwrap() else {
        unreachable!()
    };
    let shown = order_scope(&b.kv, &id, &order).unwrap();
    let shown: Vec<_> = shown.iter().map(|c| (c.chat, c.named, c.epochs.len())).collect();
    assert_eq!(shown, [(shared, false, 1)], "all that would open is shown");
    let answer = order_accounts(&b.kv, &id, COOL_OFF_MS_MIN, b.clock).unwrap();
    let answer = answer.unwrap();
    let part_of = |home| answer.part_of(&quorate_core::types::HomeId::new(home).unwrap());
    assert_eq!((part_of("ae").0, part_of("ae").1.len()), ([shared].into(), 1));
    assert_eq!(part_of("us"), Default::default(), "another home learns no chat and no device");
    let early = order_accounts(&b.kv, &id, COOL_OFF_MS_MIN, b.clock - 1).unwrap();
    assert_eq!(early, None, "not before shares go out");
    let asked = vec![keys[0], keys[1], other];
    let answers = b.effect(order_release(1, id, asked));
    let no = Err(Refusal::NotAuthorised);
    assert_eq!(results(&answers), [Ok(1), no, no]);

    // A chat that the account joins later is out of scope: no officer reviewed it.
    let both = super::order(&w.b.kv, &id).unwrap().unwrap();
    assert_eq!(both.order().unwrap().scope.accounts, [his].into());
    assert!(!order_chats(&w.b.kv, &id).unwrap().contains(&chat(9)));
    memberships::moved(&mut w.b.kv, (&his, &chat(9)), true, (from, from), None).unwrap();
    let asked = w.b.effect(order_release(2, id, vec![other]));
    assert_eq!(results(&asked), [no]);

    // The entry commits to the account and to every chat that it led to.
    let size = Log::load(&w.b.kv).unwrap().size();
    let entry = (0..size).map(|i| (i, quorate_log::disclosed_fields(&w.b.kv, i).unwrap())).find(
        |(i, _)| {
            let bytes = quorate_log::entry_bytes(&w.b.kv, *i).unwrap().unwrap();
            let entry: Entry = serde_json::from_slice(&bytes).unwrap();
            entry.event.order() == Some(id)
        },
    );
    let found: Vec<_> = entry.unwrap().1.iter().map(|o| (o.kind, o.value.0)).collect();
    let want = [(DisclosedKind::Account, his.0), (DisclosedKind::Chat, shared.0)];
    assert_eq!(found, want);
    assert_ne!(hers, his);
}

#[test]
fn accounts_of_too_many_chats_are_refused_and_named() {
    let mut w = World::new();
    let who = AccountId([7; 32]);
    let other = |n: usize| {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&n.to_be_bytes());
        ChatId(id)
    };
    let join = |w: &mut World, range: std::ops::Range<usize>, at| {
        for n in range {
            memberships::moved(&mut w.b.kv, (&who, &other(n)), true, (at, at), None).unwrap();
            memberships::moved(&mut w.b.kv, (&who, &other(n)), false, (at + 1, at + 1), None)
                .unwrap();
        }
    };
    w.b.clock += 3 * DAY;
    join(&mut w, 0..ORDER_CHATS_MAX, T0);
    let most = signed_statement(scope(&[who], T0, T0 + 2));
    assert!(matches!(w.b.effect(submit_signed(most.clone())), Effect::Decided { .. }));
    assert_eq!(order_chats(&w.b.kv, &order_id(&most)).unwrap().len(), ORDER_CHATS_MAX);
    join(&mut w, ORDER_CHATS_MAX..ORDER_CHATS_MAX + 1, T0);
    let over = signed_statement(scope(&[who], T0, T0 + 3));
    let why = refused(&w.b.effect(submit_signed(over.clone())));
    assert!(why.contains("more than 256 chats") && why.contains("split it by dates"), "{why}");
    assert!(order_chats(&w.b.kv, &order_id(&over)).unwrap().is_empty());
    // Other dates match no chat, but the number of memberships scanned is limited too.
    let elsewhere = signed_statement(scope(&[who], T0 + DAY, T0 + 2 * DAY));
    assert!(matches!(w.b.effect(submit_signed(elsewhere)), Effect::Decided { .. }));
    join(&mut w, 0..MEMBERSHIPS_READ_MAX + 1, T0);
    let why = refused(&w.b.effect(submit_signed(signed_statement(scope(
        &[who],
        T0 + DAY,
        T0 + 3 * DAY,
    )))));
    assert!(why.contains("more than 16384 chats"), "{why}");

    // A range of chats gets below both limits, and includes both of its ends.
    let ranged = |first, last| {
        let chat_range = Some((other(first), other(last)));
        signed_statement(OrderScope { chat_range, ..scope(&[who], T0, T0 + 3) })
    };
    let last = MEMBERSHIPS_READ_MAX - 1;
    let first = last + 1 - ORDER_CHATS_MAX;
    w.b.effect(submit_signed(ranged(first, last)));
    let found = order_chats(&w.b.kv, &order_id(&ranged(first, last))).unwrap();
    assert_eq!(found, (first..=last).map(other).collect());
    assert!(refused(&w.b.effect(submit_signed(ranged(first - 1, last)))).contains("--chat-range"));
    assert!(refused(&w.b.effect(submit_signed(ranged(last, first)))).contains("empty"));
}

#[test]
fn an_account_leads_to_the_chats_that_it_imported_after_the_dates() {
    let mut w = World::new();
    w.chat();
    let imported = w.chat_from(1, ChatKind::Group, Some(chat(9)));
    let add = w.add(imported);
    w.b.effect(of_chat(add, Source::Client));
    let found = |who: usize| chats_of(&w.b.kv, &scope(&[w.accounts[who]], 1, 2)).unwrap().unwrap();
    assert_eq!([found(0), found(1)], [[imported].into(), [].into()]);
}

/// Pins the on-disk encoding of membership rows.
#[test]
fn a_membership_keeps_its_bytes() {
    let who = AccountId([7; 32]);
    let mut kv = MemKv::default();
    memberships::moved(&mut kv, (&who, &chat(1)), true, (1_000, 1_000), None).unwrap();
    memberships::moved(&mut kv, (&who, &chat(2)), true, (1_000, 1_000), None).unwrap();
    memberships::moved(&mut kv, (&who, &chat(1)), false, (2_000, 2_000), None).unwrap();
    let row = |c: u8| {
        let key = [&[0x3a], who.0.as_slice(), &chat(c).0].concat();
        hex::encode(&kv.0[&key])
    };
    assert_eq!(row(1), "01fbe80301fbd00700");
    assert_eq!(row(2), "01fbe8030000");
}
