//! Compares every route by which a reader gets content with a simple model.

use super::files::{declare, pass, send};
use super::scene::Scene;
use super::statements::change_members;
use crate::command::{Command, ModerationStep, NewMark, Reply};
use crate::events::{Cursor, Watcher};
use crate::inbox::ChatPart;
use crate::objects::UPLOAD_MS_MAX;
use crate::read;
use crate::rows::{ChatEvent, EditRow};
use crate::search::{Search, TextBlock};
use crate::tests::fixtures::account;
use quorate_authz::deletion::DeletionScope::{Anyone, Clear, Former, Me, Own};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::membership::{ChatChange, ChatKind};
use quorate_authz::standing::Role;
use quorate_core::types::{BlobId, MessageId, Revision, WallMs};
use quorate_protocol::api::SearchRequest;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const TIMER_MS: u64 = 3 * 3_600_000;

struct Message {
    author: u8,
    revision: Revision,
    file: Option<BlobId>,
    until_ms: Option<WallMs>,
    hidden_for: BTreeSet<u8>,
}

#[derive(Default)]
struct Model {
    messages: BTreeMap<MessageId, Message>,
    /// The first id that each member gets.
    starts: BTreeMap<u8, MessageId>,
    marks: BTreeMap<u8, MessageId>,
    /// Each file without a message, with its uploader and its end.
    unsent: BTreeMap<BlobId, (u8, WallMs)>,
    has_timer: bool,
    /// Whether account 1 has blocked account 2.
    is_blocked: bool,
    clear_until_ms: WallMs,
}

impl Model {
    fn shown(&self, n: u8) -> Vec<MessageId> {
        let Some(start) = self.starts.get(&n) else { return Vec::new() };
        let later = self.messages.range(start..);
        later.filter(|(_, it)| !it.hidden_for.contains(&n)).map(|(id, _)| *id).collect()
    }

    fn files(&self, n: u8) -> BTreeSet<BlobId> {
        let own = self.unsent.iter().filter(|(_, (by, _))| *by == n).map(|(blob, _)| *blob);
        self.shown(n).iter().filter_map(|id| self.messages[id].file).chain(own).collect()
    }
}

/// Opens an epoch whose key ends with the content, as a leader does.
fn open_key_until(s: &mut Scene, until_ms: Option<WallMs>) {
    s.expires_ms = until_ms;
    let is_old = |opened_ms| s.now - opened_ms > PENDING_MS;
    if s.row().open.is_none_or(|open| open.expires_ms != until_ms || is_old(open.opened_ms)) {
        s.next_epoch();
    }
}

/// Does one random thing, to the shard and to the model.
fn act(s: &mut Scene, m: &mut Model, rng: &mut ChaCha20Rng, step: u8) {
    let mut below = |end: usize| rng.next_u32() as usize % end;
    let by = *m.starts.keys().nth(below(m.starts.len())).unwrap();
    let (shown, is_group) = (m.shown(by), s.row().summary.kind == ChatKind::Group);
    let chosen = shown.get(below(shown.len().max(1))).copied();
    let (until_ms, is_blocked) = (m.has_timer.then(|| s.now + TIMER_MS), m.is_blocked && by == 2);
    let text = format!(r#"{{"text":"word {step}"}}"#);
    match (below(20), chosen) {
        _ if step == 50 => {
            let clear = s.statement(1, Clear, &[]);
            s.submit(&clear, true).unwrap();
            (m.messages, m.unsent) = Default::default();
            m.clear_until_ms = if clear.pending { s.now + PENDING_MS } else { 0 };
        }
        (0..3, _) if is_group => {
            let (n, history) = (3 + below(2) as u8, below(3) == 0);
            if m.starts.remove(&n).is_some() {
                change_members(s, ChatChange::Remove { account: account(n) });
                m.marks.remove(&n);
            } else {
                let (account, role) = (account(n), Role::Member);
                change_members(s, ChatChange::Add { account, role, from_epoch: 0, history });
                m.starts.insert(n, if history { 1 } else { s.row().next });
            }
        }
        (0, _) => {
            let (by, account) = (account(1), account(2));
            m.is_blocked ^= true;
            s.apply(Command::Moderation(match m.is_blocked {
                true => ModerationStep::Block { by, account },
                false => ModerationStep::Unblock { by, account },
            }));
        }
        (3, _) => {
            m.has_timer ^= true;
            s.set_timer(m.has_timer.then_some((TIMER_MS / 1000) as u32));
        }
        (4 | 5, _) => pass(s, if below(5) == 0 { UPLOAD_MS_MAX } else { TIMER_MS / 3 }),
        (6 | 7, Some(id)) if m.messages[&id].author == 1 => {
            let message = m.messages.get_mut(&id).unwrap();
            open_key_until(s, message.until_ms);
            s.edit(&s.statement(1, Former, &[id]), (id, message.revision), &text).unwrap();
            message.revision += 1;
        }
        (8, Some(id)) => {
            let is_own = m.messages[&id].author == by;
            let may = is_own || by == 1 || !(is_group || is_blocked);
            let done = s.submit(&s.statement(by, if is_own { Own } else { Anyone }, &[id]), true);
            assert_eq!(done.is_ok(), may, "{done:?}");
            m.messages.retain(|other, _| !may || *other != id);
        }
        (9, Some(id)) => {
            s.submit(&s.statement(by, Me, &[id]), true).unwrap();
            m.messages.get_mut(&id).unwrap().hidden_for.insert(by);
        }
        (10, Some(id)) => {
            s.apply(Command::SetMarks(vec![NewMark { chat: s.chat, account: account(by), id }]));
            m.marks.insert(by, id.max(*m.marks.get(&by).unwrap_or(&0)));
        }
        (11..14, _) if !is_blocked => {
            open_key_until(s, until_ms);
            let end_ms = until_ms.unwrap_or(s.now + UPLOAD_MS_MAX);
            m.unsent.insert(declare(s, by, step), (by, end_ms));
        }
        _ => {
            open_key_until(s, until_ms);
            let file = m.unsent.iter().find(|(_, (n, _))| *n == by).map(|(blob, _)| *blob);
            let (id, reply) = (s.row().next, send(s, by, &text, file.as_slice()));
            assert_eq!(matches!(reply, Reply::Written(_)), !is_blocked, "{reply:?}");
            if !is_blocked {
                m.unsent.retain(|blob, _| Some(*blob) != file);
                let hidden_for = BTreeSet::new();
                m.messages
                    .insert(id, Message { author: by, revision: 0, file, until_ms, hidden_for });
                m.marks.insert(by, id);
            }
        }
    }
    m.messages.retain(|_, message| message.until_ms.is_none_or(|ms| ms > s.now));
    m.unsent.retain(|_, (_, until_ms)| *until_ms > s.now);
}

fn searched(s: &Scene, n: u8) -> Vec<MessageId> {
    let request = SearchRequest { words: "word".into(), ..SearchRequest::default() };
    let (kv, search) = (&s.shard.kv, Search::new(s.chat, account(n), &request).unwrap());
    let (mut ids, mut last) = (Vec::new(), s.row().last.map(|(epoch, _)| epoch));
    while let Some(epoch) = last.and_then(|last| search.epoch(kv, last).unwrap()) {
        last = epoch.previous();
        if epoch.may_match {
            let (mut opener, mut rng) = (s.opener(epoch.number), ChaCha20Rng::seed_from_u64(0));
            let built = TextBlock::build(kv, &epoch, &mut opener, u64::MAX, &mut rng).unwrap();
            let found = |hit| {
                ids.extend(search.is_shown(kv, &hit)?.then_some(hit.id));
                Ok(true)
            };
            search.scan(&built.block, &opener, u64::MAX, found).unwrap();
        }
    }
    ids.sort();
    ids
}

fn announced(s: &Scene, n: u8) -> Vec<MessageId> {
    let kv = &s.shard.kv;
    let events = Watcher::at(Cursor::default()).next_events(kv, &s.chat, 999).unwrap();
    let seen =
        events.into_iter().filter_map(|(it, _)| it.seen_by(kv, &s.chat, &account(n)).unwrap());
    let ids = seen.filter_map(|event| match event {
        ChatEvent::Written(id) | ChatEvent::Edited(EditRow { message: id, .. }) => Some(id),
        _ => None,
    });
    Vec::from_iter(BTreeSet::from_iter(ids.filter(|id| *id > 0)))
}

fn check(s: &Scene, m: &Model, n: u8, at: &str) {
    fn ids<T>(rows: Vec<(MessageId, T)>) -> Vec<MessageId> {
        Vec::from_iter(rows.into_iter().map(|(id, _)| id))
    }
    let (view, shown, all) = (s.view(n), m.shown(n), 1..s.row().next);
    let backwards = ids(view.last_headers(all.clone(), 999).unwrap().0);
    let routes = [
        ("pages", ids(view.records(1, 999).unwrap())),
        ("headers", ids(view.page(all.clone(), 999, read::headers).unwrap())),
        ("pages backwards", backwards.into_iter().rev().collect()),
        ("single reads", all.filter(|id| view.message(*id).unwrap().is_some()).collect()),
        ("search", searched(s, n)),
        ("events", announced(s, n)),
    ];
    for (route, found) in routes {
        assert_eq!(found, shown, "{route} of account {n}, {at}");
    }
    let listed = view.objects(None, 999).unwrap().rows.into_iter().map(|(blob, _)| blob);
    let single = (0..70).map(|n| BlobId([n; 16])).filter(|it| view.object(*it).unwrap().is_some());
    assert_eq!(
        [BTreeSet::from_iter(listed), single.collect()],
        [m.files(n), m.files(n)],
        "{n}, {at}"
    );

    let part = ChatPart::read(&s.shard.kv, &s.chat).unwrap().unwrap();
    let row = part.read_row(&s.shard.kv, &account(n)).unwrap().1;
    let unread = shown.iter().filter(|id| *id > m.marks.get(&n).unwrap_or(&0)).count() as u64;
    let unread = unread + u64::from(n != 1 && s.now < m.clear_until_ms);
    let [first, last] = [shown.first(), shown.last()].map(|id| *id.unwrap_or(&0));
    let expected = m.starts.contains_key(&n).then_some((first, last, unread));
    assert_eq!(row.map(|row| (row.first, row.last, row.unread())), expected, "inbox of {n}, {at}");
}

#[test]
fn every_route_shows_a_reader_what_the_model_does() {
    let (mut earlier, mut files) = (0, 0);
    for seed in 0..12 {
        let mut s = if seed % 3 == 0 { Scene::dialogue() } else { Scene::new(ChatKind::Group) };
        if seed % 3 > 0 {
            let (account, role) = (account(2), Role::Member);
            change_members(&mut s, ChatChange::Add { account, role, from_epoch: 0, history: true });
        }
        let mut m = Model { starts: [(1, 1), (2, 1)].into(), ..Model::default() };
        let mut rng = ChaCha20Rng::seed_from_u64(seed);
        for step in 0..70 {
            act(&mut s, &mut m, &mut rng, step);
            if step % 3 == 0 {
                s.finish();
            }
            (1..=4).for_each(|n| check(&s, &m, n, &format!("seed {seed}, step {step}")));
            earlier += m.starts.values().map(|id| m.messages.range(..id).count()).sum::<usize>();
            files += m.messages.values().filter(|message| message.file.is_some()).count();
        }
    }
    assert!(earlier > 500 && files > 500, "the histories have too little: {earlier}, {files}");
}
