//! Writes, edits, deletes and reads texts, in chats with and without timers and admin lists.
//!
//! Each text is a unique number. At the end, every deletion must have destroyed its old keys.
//!
//! | operation | answered |
//! |---|---|
//! | `:add [k v]` or `[k v timer_s]`, `:edit [k old new]`, `:delete [k v]` | when it is acknowledged |
//! | `:read [k]` | `[k [v …]]` |
//! | `:confirm [k]`, at the end | once the old keys of all deletions are unreadable |

use super::{
    Completion, Invocation, Keys, Workload, content, malformed, new_idempotency_key, new_message,
    number,
};
use crate::history::Value;
use crate::workload::client::{ChatAccess, Client, Failure, Signer};
use parking_lot::Mutex;
use quorate_client::DeletionScope;
use quorate_client::operation::PageLimit;
use quorate_protocol::api::timers::{RemovedSetting, SetRemovedSetting};
use quorate_protocol::api::{
    DeletionLevel, DeletionTarget, DeletionsQuery, Edit, EditMessage, GetDeletion, ListDeletions,
    PostDeletion, SubmitDeletion, Written, level_of,
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Chats in use at a time.
const WINDOW: i64 = 4;
/// Operations on one chat.
const USES: u32 = 60;
/// Timers of the chats, in turn. The long one ends only if a clock that jumped is believed.
const TTLS_S: [Option<u32>; 4] = [None, Some(SHORT_TTL_S), Some(1_800), Some(1_800)];
const SHORT_TTL_S: u32 = 6;

#[derive(Default)]
struct Texts {
    count: i64,
    written: BTreeMap<i64, Written>,
    /// By chat, the acknowledged texts that no operation has tried to remove.
    removable: BTreeMap<i64, Vec<i64>>,
    chats_with_timer: BTreeSet<i64>,
    /// The chats whose admin list an operation has tried to turn on.
    chats_with_list: BTreeSet<i64>,
}

pub struct Deletions {
    keys: Keys,
    texts: Mutex<Texts>,
}

fn ttl_s(key: i64) -> Option<u32> {
    TTLS_S[key as usize % TTLS_S.len()]
}

fn invocation(f: &'static str, numbers: impl IntoIterator<Item = i64>) -> Invocation {
    Invocation { f, value: Value::List(numbers.into_iter().map(Value::Int).collect()) }
}

impl Deletions {
    pub fn new(accounts: Vec<Arc<Signer>>) -> Self {
        Self { keys: Keys::new(accounts, WINDOW, USES, None), texts: Mutex::default() }
    }

    async fn chat(&self, key: i64, client: &mut Client) -> Result<ChatAccess, Failure> {
        let (access, ttl_s) = (self.keys.access(key, client).await?, ttl_s(key));
        if ttl_s.is_some() && !self.texts.lock().chats_with_timer.contains(&key) {
            client.set_timer(&access, ttl_s).await.map_err(Failure::without_effect)?;
            self.texts.lock().chats_with_timer.insert(key);
        }
        if key % 2 == 0 && self.texts.lock().chats_with_list.insert(key) {
            let set =
                SetRemovedSetting { chat: access.id, body: RemovedSetting { keeps_removed: true } };
            // A home below feature level 4 refuses this, and has the list anyway.
            let _ = client.call(&access, &set).await;
        }
        Ok(access)
    }

    fn remember(&self, key: i64, v: i64, written: Written) {
        let mut texts = self.texts.lock();
        texts.written.insert(v, written);
        if ttl_s(key) != Some(SHORT_TTL_S) {
            texts.removable.entry(key).or_default().push(v);
        }
    }

    /// Deletes the text `old`, or replaces it by `new`.
    async fn remove(
        &self,
        client: &mut Client,
        key: i64,
        old: i64,
        new: Option<i64>,
    ) -> Result<(), Failure> {
        let access = self.keys.planned(key);
        let Written { id, revision, .. } = self.texts.lock().written[&old];
        let what = match new {
            Some(_) => DeletionScope::Former,
            None if old % 3 == 0 => DeletionScope::Own,
            None => DeletionScope::Anyone,
        };
        let statement = client.sign_deletion(&access, &DeletionTarget::new(what, &[id])).await?;
        let (chat, now) = (access.id, old % 4 != 0);
        let Some(new) = new else {
            let body = PostDeletion { statement, now, keep_files: false };
            return client.call(&access, &SubmitDeletion { chat, body }).await.map(drop);
        };
        let idempotency_key = new_idempotency_key();
        let body = Edit {
            idempotency_key,
            content: content(new).into(),
            former: statement,
            now,
            keep_files: false,
        };
        let written = client.call(&access, &EditMessage { chat, id, revision, body }).await?;
        self.remember(key, new, written);
        Ok(())
    }
}

/// Fails unless the home reports the old keys of all of a chat's deletions as unreadable.
async fn confirm(client: &mut Client, access: &ChatAccess) -> Result<(), Failure> {
    let (chat, query) = (access.id, DeletionsQuery { after: None, limit: PageLimit(256) });
    for listed in client.call(access, &ListDeletions { chat, query }).await?.deletions {
        let deletion = client.call(access, &GetDeletion { chat, deletion: listed.id }).await?;
        if level_of(&deletion.keys) == DeletionLevel::Hidden {
            return Err(Failure::precondition(deletion.waits_for.join("; ")));
        }
    }
    Ok(())
}

#[async_trait::async_trait]
impl Workload for Deletions {
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation {
        let (key, kind, pick) =
            (self.keys.pick(rng.random()), rng.random_range(0..10), rng.random::<u32>());
        let mut texts = self.texts.lock();
        texts.count += 1;
        let (new, old) = (texts.count, texts.removable.entry(key).or_default());
        match (kind, (pick as usize).checked_rem(old.len())) {
            // Some chats are only edited, because a deletion also destroys former texts.
            (0, Some(at)) if key % 3 != 0 => invocation("delete", [key, old.swap_remove(at)]),
            (0 | 1, Some(at)) => invocation("edit", [key, old.swap_remove(at), new]),
            (..6, _) => invocation("add", [key, new].into_iter().chain(ttl_s(key).map(i64::from))),
            _ => invocation("read", [key]),
        }
    }

    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion {
        let numbers =
            Vec::from_iter(of.value.as_list().into_iter().flatten().filter_map(Value::as_int));
        let (&key, arguments) = numbers.split_first().ok_or_else(malformed)?;
        let access = self.chat(key, client).await?;
        match (of.f, arguments) {
            ("add", &[v, ..]) => {
                let written = client.append(&access, vec![new_message(v)]).await?.messages.pop();
                self.remember(
                    key,
                    v,
                    written.ok_or_else(|| Failure::unknown("no id in the reply"))?,
                );
            }
            ("delete", &[old]) => self.remove(client, key, old, None).await?,
            ("edit", &[old, new]) => self.remove(client, key, old, Some(new)).await?,
            ("confirm", []) => confirm(client, &access).await.map_err(Failure::without_effect)?,
            ("read", []) => {
                let messages = client.messages(&access).await?;
                let shown: Result<_, _> =
                    messages.iter().map(|m| number(m).map(Value::Int)).collect();
                return Ok(Value::List(vec![Value::Int(key), Value::List(shown?)]));
            }
            _ => return Err(malformed()),
        }
        Ok(of.value.clone())
    }

    /// Only a chat's acknowledged texts can be removed, so these operations are rarer.
    fn successes_min(&self, f: &str) -> usize {
        if ["delete", "edit"].contains(&f) { 5 } else { 10 }
    }

    fn last_reads(&self) -> Vec<Invocation> {
        let both = |key| ["confirm", "read"].map(|f| invocation(f, [key]));
        self.keys.used().into_iter().flat_map(both).collect()
    }
}
