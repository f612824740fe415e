//! Read marks, views and inbox rows, while messages, members and chats go.

use super::pending::{cancel, group};
use super::scene::Scene;
use super::statements::{change_members, rows_of};

use crate::command::{Command, NewMark, Reply};

use crate::deletion::pending::CANCELLATION_SHOWN_MS;
use crate::events::{Cursor, EDITS_KEPT, edits_after, latest};
use crate::inbox::{Change, ChatPart, Selection};
use crate::marks::{self, MARKS_PER_COMMAND_MAX};
use crate::read;
use crate::rows::table;
use crate::tests::fixtures::*;
use quorate_authz::deletion::DeletionScope::{self, Anyone, Clear, Me, Own};
use quorate_authz::deletion::pending::{FOREIGN_PER_DAY_MAX, PENDING_MS};
use quorate_authz::membership::{ChatChange, ChatKind};
use quorate_authz::standing::Role;
use quorate_core::types::kv::MemKv;
use quorate_core::types::{AccountId, ChatId, StatementHash};
use quorate_protocol::api::events::Event;
use quorate_protocol::api::sync::{InboxRole, InboxRow, MARKED_CHATS_MAX, UNMARKED_CHATS_MAX};
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

fn add(s: &mut Scene, n: u8, from_epoch: u32) {
    change_members(
        s,
        ChatChange::Add { account: account(n), role: Role::Member, from_epoch, history: true },
    );
}

/// A channel with the member 2, which allows subscribers.
fn channel(messages: u64) -> Scene {
    let mut s = Scene::new(ChatKind::Channel);
    add(&mut s, 2, 0);
    change_members(&mut s, ChatChange::SetPublic { public: true });
    change_members(&mut s, ChatChange::AllowSubscribers);
    (1..=messages).for_each(|id| _ = s.write(1, &id.to_string()));
    s
}

/// Proposes a mark, and returns the stored one.
fn set(s: &mut Scene, n: u8, id: u64) -> Option<u64> {
    let new = NewMark { chat: s.chat, account: account(n), id };
    assert_eq!(s.apply(Command::SetMarks(vec![new, new])), Reply::Done);
    marks::mark(&s.shard.kv, &s.chat, &account(n)).unwrap()
}

fn views(s: &Scene, ids: &[u64]) -> Vec<u64> {
    let found = marks::views(&s.shard.kv, &s.chat, ids).unwrap();
    ids.iter().map(|id| found.get(id).copied().unwrap_or(0)).collect()
}

fn row(s: &Scene, n: u8) -> Option<InboxRow> {
    let part = ChatPart::read(&s.shard.kv, &s.chat).unwrap()?;
    part.read_row(&s.shard.kv, &account(n)).unwrap().1
}

#[test]
fn a_mark_only_grows_and_adds_at_most_one_view_to_each_message() {
    let mut s = channel(40);
    assert_eq!(row(&s, 1).map(|row| (row.mark, row.unread())), Some((Some(40), 0)), "the author");
    assert_eq!(row(&s, 2).map(|row| (row.mark, row.unread())), Some((None, 40)));
    assert_eq!([41, 3, 1, 5].map(|id| set(&mut s, 2, id)), [None, Some(3), Some(3), Some(5)]);
    s.apply(Command::Unsubscribe { chat: s.chat, account: account(2) });
    assert_eq!(set(&mut s, 2, 4), Some(5), "a member cannot start again");
    s.delete(1, Own, &[39]);
    assert_eq!(set(&mut s, 3, 40), Some(40));
    assert_eq!(set(&mut s, 2, 9), Some(9));
    assert_eq!(views(&s, &[0, 1, 5, 8, 9, 10, 39, 40]), [0, 1, 1, 1, 2, 1, 0, 1]);
    s.delete(1, Own, &[9]);
    assert_eq!(views(&s, &[8, 9]), [1, 0]);
    s.delete(1, Clear, &[]);
    s.finish();
    set(&mut s, 2, 40);
    assert_eq!(rows_of(&s, table::VIEWS.id), 0);
    let new = NewMark { chat: s.chat, account: account(4), id: 0 };
    let too_many = s.apply(Command::SetMarks(vec![new; MARKS_PER_COMMAND_MAX + 1]));
    assert!(matches!(too_many, Reply::Invalid { .. }));
}

#[test]
fn marks_go_with_the_membership_the_subscription_the_account_and_the_chat() {
    let mut s = channel(1);
    assert_eq!([2, 3, 4, 5].map(|n| set(&mut s, n, 1)), [Some(1); 4]);
    assert_eq!(row(&s, 5).map(|row| row.role), Some(InboxRole::Subscriber));
    let count = |s: &Scene| [table::MARK.id, table::MARKED_BY.id].map(|table| rows_of(s, table));
    change_members(&mut s, ChatChange::Remove { account: account(2) });
    s.apply(Command::Unsubscribe { chat: s.chat, account: account(3) });
    s.apply(Command::CloseAccount(account(4)));
    assert_eq!(set(&mut s, 4, 1), None);
    assert_eq!(count(&s), [2, 2]);
    // More subscribers than one command drops.
    for n in 0..1_100_u16 {
        let account = AccountId(*blake3::hash(&n.to_be_bytes()).as_bytes());
        table::MARK.put(&mut s.shard.kv, (account, s.chat), &0).unwrap();
        table::MARKED_BY.insert(&mut s.shard.kv, (s.chat, account)).unwrap();
    }
    change_members(&mut s, ChatChange::SetPublic { public: false });
    assert_eq!((row(&s, 5), set(&mut s, 6, 1)), (None, None), "the chat is private");
    let pass = |s: &mut Scene, ms: u64| {
        s.now += ms;
        (0..4).for_each(|_| _ = s.apply(Command::Sweep));
        s.finish();
    };
    // The second round outlasts the timer of the first.
    for _ in 0..2 {
        pass(&mut s, PENDING_MS * 2 / 3);
        change_members(&mut s, ChatChange::SetPublic { public: true });
        change_members(&mut s, ChatChange::AllowSubscribers);
        assert!(row(&s, 5).is_some(), "subscribers return within a day");
        change_members(&mut s, ChatChange::SetPublic { public: false });
    }
    pass(&mut s, PENDING_MS);
    assert_eq!(count(&s), [1, 1], "only the creator's mark stays");
    s.delete(1, DeletionScope::Chat, &[]);
    s.finish();
    assert_eq!((set(&mut s, 1, 0), count(&s)), (None, [0, 0]));
}

#[test]
fn each_side_of_a_dialogue_sees_the_other_and_its_mark() {
    let mut s = Scene::dialogue();
    let of =
        |s: &Scene| [1, 2].map(|n| row(s, n).map(|row| (row.partner, row.mark, row.partner_mark)));
    let (first, second) = (Some(account(1)), Some(account(2)));
    assert_eq!(of(&s), [Some((second, Some(0), 0)), Some((first, None, 0))]);
    s.write(1, "a");
    s.write(1, "b");
    set(&mut s, 2, 1);
    assert_eq!(of(&s), [Some((second, Some(2), 1)), Some((first, Some(1), 2))]);
    assert_eq!(rows_of(&s, table::VIEWS.id), 0, "only channels count views");

    let before = s.clone();
    change_members(&mut s, ChatChange::Leave);
    let partner = |s: &Scene| row(s, 2).map(|row| (row.partner, row.partner_left));
    assert_eq!([partner(&before), partner(&s)], [Some((first, false)), Some((first, true))]);
    assert!(changes(&before.shard.kv, &s.shard.kv).contains(&Change::Chat));
}

#[test]
fn a_signer_is_told_for_a_while_that_another_account_cancelled() {
    let told = |s: &Scene, n| row(s, n).map(|it| (it.deletion_cancelled_by, it.unread())).unwrap();
    for what in [Clear, DeletionScope::Chat] {
        let mut s = group(0);
        s.write(1, "a");
        let id = s.submit(&s.statement(1, what, &[]), true).unwrap();
        let mut by_signer = s.clone();
        cancel(&mut by_signer, 1, id).unwrap();
        assert_eq!(told(&by_signer, 1), (None, 0));

        let before = s.shard.kv.clone();
        cancel(&mut s, 2, id).unwrap();
        assert_eq!([told(&s, 1), told(&s, 3)], [(Some(account(2)), 1), (None, 1)]);
        assert!(changes(&before, &s.shard.kv).contains(&Change::Account(account(1))));

        let mut idle = s.clone();
        idle.now += CANCELLATION_SHOWN_MS;
        idle.apply(Command::Sweep);
        s.now += 1;
        s.write(1, "b");
        assert_eq!([told(&idle, 1), told(&s, 1)], [(None, 0); 2]);
    }
}

/// Classifies the keys whose rows differ, as a node does with the report of a batch.
fn changes(before: &MemKv, after: &MemKv) -> Vec<Change> {
    let keys = before.0.keys().chain(after.0.keys());
    let id =
        |key: &[u8], at: usize| key.get(at..).and_then(|rest| rest.first_chunk::<32>().copied());
    let of = |key: &Vec<u8>| Change::of(key[0], [1, 33].map(|at| id(key, at).unwrap_or_default()));
    let changed = keys.filter(|key| before.0.get(*key) != after.0.get(*key));
    changed.filter_map(of).map(|(_, change)| change).collect()
}

/// Compares an account's row, and the walk backwards, with the messages of a page forwards.
fn check_ends(s: &Scene, n: u8, limit: usize) {
    let (kv, chat, account) = (&s.shard.kv, &s.chat, &account(n));
    let all = s.view(n).page(1..u64::MAX, usize::MAX, read::headers).unwrap();
    let (mut walked, mut end) = (Vec::new(), u64::MAX);
    while end > 1 {
        let (page, next) = s.view(n).last_headers(1..end, limit).unwrap();
        assert!(page.len() <= limit && next < end);
        walked.extend(page);
        end = next;
    }
    walked.reverse();
    assert_eq!(walked, all);
    let Some(member) = read::member(kv, chat, account).unwrap() else {
        return assert_eq!(row(s, n), None);
    };
    let readable = Vec::from_iter(all.iter().filter(|(_, it)| it.epoch >= member.reads.start()));
    let expected = match (readable.first(), readable.last()) {
        (Some(first), Some(last)) => (first.0, last.0, last.1.sent_ms),
        _ => (0, 0, s.row().created_ms),
    };
    let row = row(s, n).unwrap();
    let pending_ms = row.pending_deletion.map_or(0, |pending| pending.until_ms - PENDING_MS);
    assert_eq!((row.first, row.last), (expected.0, expected.1));
    assert_eq!(row.last_ms, pending_ms.max(expected.2));
}

#[test]
fn rows_agree_with_pages_and_each_of_their_changes_is_reported() {
    let mut seen = [0; 3];
    for seed in 0..4 {
        let (mut rng, mut s) = (ChaCha20Rng::seed_from_u64(seed), Scene::new(ChatKind::Group));
        add(&mut s, 2, 0);
        // The admin's deletions are pending from now on.
        let spent = (s.chat, crate::deletion::pending::FOREIGN, s.now, StatementHash::default());
        table::DELETED_COUNT.put(&mut s.shard.kv, spent, &FOREIGN_PER_DAY_MAX).unwrap();
        for step in 0..70 {
            let (before, next) = (s.clone(), s.row().next);
            let id = next.saturating_sub(1 + rng.next_u64() % 6).max(1);
            let mut delete =
                |by, what, ids: &[u64]| _ = s.submit(&s.statement(by, what, ids), false);
            match rng.next_u32() % 16 {
                _ if step == 60 => delete(1, Clear, &[]),
                _ if step == 20 => _ = s.next_epoch(),
                0 | 1 => delete(2, Own, &[id]),
                2 | 3 => delete(2, Me, &[id]),
                4 | 5 => delete(1, Anyone, &[id]),
                6 => _ = set(&mut s, 3, id),
                7 => add(&mut s, 3, 1),
                8 => change_members(&mut s, ChatChange::Remove { account: account(3) }),
                choice => {
                    let mut command = s.write_command(2, &step.to_string());
                    if let (Command::WriteMessages(write), 9 | 10) = (&mut command, choice) {
                        write.records[0].sealed.resize(4_096, 0);
                    }
                    s.apply(command);
                }
            }
            s.now += 1;
            let reported = changes(&before.shard.kv, &s.shard.kv);
            let part = |s: &Scene| ChatPart::read(&s.shard.kv, &s.chat).unwrap().unwrap();
            assert!(part(&before) == part(&s) || reported.contains(&Change::Chat));
            for n in 1..=3 {
                check_ends(&s, n, 1 + step % 4);
                let own = |s: &Scene| part(s).read_row(&s.shard.kv, &account(n)).unwrap().0;
                let is_told = reported.contains(&Change::Account(account(n)));
                // A stream uses the part that it has, unless one of these holds.
                let needs_store = part(&s).needs_store(&own(&before));
                let cached = part(&s).row(&account(n), &own(&before));
                assert!(is_told || needs_store || cached == row(&s, n), "seed {seed}, step {step}");
                let has_left = row(&before, n).is_some() && row(&s, n).is_none();
                assert!(!has_left || needs_store, "seed {seed}, step {step}");
                assert!(
                    row(&before, n) == row(&s, n) || is_told || reported.contains(&Change::Chat)
                );
            }
        }
        let tables = [table::HIDDEN.id, table::WITHHELD_MESSAGE.id, table::LARGE_RECORD.id];
        seen = std::array::from_fn(|i| seen[i] + rows_of(&s, tables[i]));
    }
    assert!(seen.iter().all(|rows| *rows > 3), "the walks met too little: {seen:?}");
}

#[test]
fn a_strangers_chats_displace_none_with_a_mark() {
    let chat = |n: usize| ChatId(std::array::from_fn(|i| n.to_be_bytes()[i % 8]));
    let select = |kv: &MemKv| {
        let mut selection = Selection::default();
        selection.add_shard(kv, &account(1)).unwrap();
        (selection.has_more, selection.into_chats())
    };
    let mut kv = MemKv::default();
    let mut insert = |ids: std::ops::Range<usize>, is_marked: bool| {
        for id in ids.map(chat) {
            table::ACCOUNT.put(&mut kv, (account(1), id), &account(2)).unwrap();
            if is_marked {
                table::MARK.put(&mut kv, (account(1), id), &0).unwrap();
            }
        }
        select(&kv)
    };
    let (unmarked, marked) = (0..UNMARKED_CHATS_MAX, 5_000..5_000 + MARKED_CHATS_MAX);
    let all = Vec::from_iter(unmarked.clone().chain(marked.clone()).map(chat));
    insert(marked, true);
    assert_eq!(insert(unmarked, false), (false, all.clone()));
    assert_eq!(insert(0..5_000, false), (true, all.clone()));
    assert_eq!(insert(20_000..20_001, true), (true, all));
}

#[test]
fn edits_after_a_position_are_listed_or_reported_as_missed() {
    let mut s = Scene::dialogue();
    let position = |s: &Scene| latest(&s.shard.kv, &s.chat).unwrap().unwrap();
    let list = |s: &Scene, n: u8, after: Cursor| {
        let (events, end, more) =
            edits_after(&s.shard.kv, &s.chat, &account(n), after).unwrap().unwrap();
        assert_eq!((end, more), (position(s), false));
        Vec::from_iter(events.iter().map(Event::name))
    };
    let start = position(&s);
    (1..=3).for_each(|id| _ = s.write(1, &id.to_string()));
    s.edit(&s.statement(1, DeletionScope::Former, &[1]), (1, 0), "new").unwrap();
    s.delete(1, Own, &[2]);
    s.delete(2, Me, &[3]);
    assert_eq!(list(&s, 1, start), ["message", "deleted"]);
    assert_eq!(list(&s, 2, start), ["message", "deleted", "deleted"]);
    assert!(list(&s, 1, position(&s)).is_empty());
    let before_a_restore = Cursor { messages: 4, ..position(&s) };
    assert_eq!(list(&s, 1, before_a_restore), ["missed"]);
    table::EDIT_COUNT.put(&mut s.shard.kv, s.chat, &(EDITS_KEPT + 1)).unwrap();
    assert_eq!(list(&s, 1, start), ["missed"]);
}

#[test]
fn a_walk_over_many_hidden_ranges_ends_early_and_loses_no_message() {
    let mut s = Scene::dialogue();
    (1..=301).for_each(|id| _ = s.write(1, &id.to_string()));
    let others = |rest: u64| Vec::from_iter((1..=301u64).filter(|id| id % 2 == rest && *id != 151));
    s.delete(1, Own, &others(0));
    s.delete(2, Me, &others(1));
    let ends = row(&s, 2).map(|row| (row.first, row.last)).unwrap();
    assert!((2..151).contains(&ends.0) && (152..301).contains(&ends.1), "{ends:?}");
    let walk = |end| s.view(2).last_headers(1..end, 1).unwrap();
    let (found, end) = walk(u64::MAX);
    assert!(found.is_empty());
    assert_eq!(Vec::from_iter(walk(end).0.iter().map(|(id, _)| *id)), [151]);
}
