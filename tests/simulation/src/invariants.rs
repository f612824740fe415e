//! The promises that a run checks. `violation.rs` lists their hostile parties and exceptions.

use crate::actions::keep_proof;
use crate::deployment::{ALL_DATES, DAY_MS, HOUR_MS, THRESHOLD};
use crate::machine::now_ms;
use crate::model::{ChatNo, Fate, Item, UserNo};
use crate::planted;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use crate::world::nemesis::RECOVERY_MS;
use quorate_authz::deletion::ERASURE_LIFE_MS;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, KeyId, PROFILE_EPOCH};
use quorate_custody::{Held, ShareRow};
use quorate_log::{Entry, KeyOutcome};
use quorate_node::server::Node;
use quorate_protocol::api::operator::WorkerState;
use std::collections::{BTreeMap, BTreeSet};

/// Covers wrong clocks, and the time between the model's reading of the clock and the home's.
const TIMER_SLACK_MS: u64 = 3 * HOUR_MS;
/// A deletion may be pending for a day, and then wait a day each for the write margin, the home's
/// nodes, a backup and a successor.
pub const INSPECTIONS_WAITING_MAX: u32 = 6;
/// Longer than one jump of the clocks, which makes every worker look slow for a moment.
const STUCK_MS: u64 = 30 * DAY_MS;

fn may_have_expired(item: &Item) -> bool {
    item.expires_ms[0].is_some_and(|ms| ms < now_ms() + TIMER_SLACK_MS)
}

impl World {
    /// Checks that `output` shows nothing that was deleted before `before_ms`.
    pub fn check_deleted_is_hidden(&mut self, shown_to: &str, output: &str, before_ms: u64) {
        for chat in 0..self.model.chats.len() {
            for at in 0..self.model.chats[chat].items.len() {
                let item = &mut self.model.chats[chat].items[at];
                let Fate::Deleted { at_ms } = item.fate else { continue };
                if at_ms > before_ms || !output.contains(&item.text) {
                    continue;
                }
                item.fate = Fate::Unsure;
                let what =
                    format!("{shown_to} sees {} of chat {chat}, which was deleted", item.text);
                let back_ms = self.model.homes[self.home_of(chat)].rolled_back_ms;
                if back_ms.is_none_or(|back_ms| back_ms < at_ms) {
                    self.violate(Invariant::Deletion, Some(chat), what);
                } else {
                    self.note_undone_deletion(chat, at_ms, &what);
                }
            }
        }
    }

    /// Checks that `output` has no content of `chat`, which `who` may not read.
    pub fn check_shows_nothing(&mut self, who: &str, chat: ChatNo, output: &str) {
        let of_chat = &self.model.chats[chat];
        let shown = of_chat.items.iter().find(|item| output.contains(&item.text));
        if let Some(item) = shown.filter(|_| !of_chat.is_forfeit) {
            let what = format!("{who} reads {} of chat {chat}", item.text);
            self.violate(Invariant::Permission, Some(chat), what);
        }
    }

    /// Checks that `output` has nothing that was stored before `user` came without history.
    pub fn check_shows_nothing_earlier(&mut self, source: &str, user: UserNo, output: &str) {
        for chat in 0..self.model.chats.len() {
            let of_chat = &self.model.chats[chat];
            let Some(&start_ms) = of_chat.starts_ms.get(&user) else { continue };
            let is_earlier = |item: &&Item| item.stored_ms.is_some_and(|ms| ms <= start_ms);
            let shown = of_chat.items.iter().filter(is_earlier).find(|i| output.contains(&i.text));
            if let Some(item) = shown.filter(|_| !of_chat.is_forfeit) {
                let (name, text) = (self.name(user), &item.text);
                let what =
                    format!("{source} shows {name} {text}, from before they joined chat {chat}");
                self.violate(Invariant::Permission, Some(chat), what);
            }
        }
    }

    /// Reads all messages of a chat and the names of its files, and checks what is shown.
    pub fn read_chat(&mut self, user: UserNo, chat: ChatNo) -> Reply {
        let id = self.chat_id(chat);
        let mut reply =
            self.as_user(user, format!("message history {id} --from 0 --limit 1000 {ALL_DATES}"));
        if reply.is_done && self.model.chats[chat].items.iter().any(|item| item.is_file) {
            let began_ms = self.uptime_ms();
            let mut files = self.as_user(user, format!("object list {id} {ALL_DATES}"));
            // Without enough custodians, a list succeeds, but lacks the names.
            if files.text.contains(r#""opened":false"#) && self.is_disturbed(began_ms, RECOVERY_MS)
            {
                (files.is_done, files.is_whole) = (false, false);
            }
            reply = Reply { text: reply.text + &files.text, began_ms: reply.began_ms, ..files };
        }
        self.check_deleted_is_hidden(&self.name(user), &reply.text, reply.began_ms);
        self.check_shows_nothing_earlier("a read", user, &reply.text);
        reply
    }

    /// Checks that the creator of each chat can read all that it must contain.
    pub fn check_chats(&mut self) {
        for chat in self.live_chats() {
            let of_chat = &mut self.model.chats[chat];
            of_chat.doubt(may_have_expired);
            for item in of_chat.items.iter_mut().filter(|_| !of_chat.is_forfeit) {
                if let Some(at_ms) =
                    item.expires_ms[1].take_if(|ms| *ms + TIMER_SLACK_MS < now_ms())
                {
                    (item.id, item.fate) = (None, Fate::Deleted { at_ms });
                }
            }
            let creator = of_chat.creator;
            let reply = match of_chat.items.iter().any(|item| item.fate == Fate::Kept) {
                true => self.insist(|world| world.read_chat(creator, chat)),
                false => self.read_chat(creator, chat),
            };
            let of_chat = &mut self.model.chats[chat];
            // Waiting for a wrong clock can take a day.
            of_chat.doubt(may_have_expired);
            let reply = planted::cut_last(reply, &of_chat.items);
            let mut kept = of_chat.items.iter().filter(|item| item.is_kept_since(reply.began_ms));
            if let Some(item) = kept.find(|item| !reply.text.contains(&item.text)) {
                let why = if reply.is_done { "it is missing".into() } else { reply.last_line() };
                let what = format!("{} of chat {chat} cannot be read: {why}", item.text);
                of_chat.is_live = false;
                self.violate(Invariant::Durability, Some(chat), what);
            } else if reply.is_done {
                self.check_subscriber_reads(chat);
            }
        }
    }

    /// Checks that a user who is no member can read a chat that allows subscribers.
    fn check_subscriber_reads(&mut self, chat: ChatNo) {
        let (of_chat, users) = (&self.model.chats[chat], &self.model.users);
        let is_stranger = |user: &UserNo| !of_chat.possible_members.contains(user);
        let user = (0..users.len()).filter(is_stranger).find(|user| users[*user].is_active);
        let is_promised = of_chat.has_subscribers
            && !of_chat.is_forfeit
            && of_chat.items.iter().any(|item| item.fate == Fate::Kept);
        let Some(user) = user.filter(|_| is_promised) else { return };
        let reply = self.insist(|world| world.read_chat(user, chat));
        if !reply.is_done {
            let what = format!("a subscriber cannot read chat {chat}: {}", reply.last_line());
            self.violate(Invariant::Durability, Some(chat), what);
        }
    }

    /// Checks that deletions do not wait for ever. Returns whether some still wait.
    ///
    /// More than a day must pass between two calls.
    pub fn check_deletions(&mut self) -> bool {
        let mut some_wait = false;
        for chat in self.live_chats() {
            let of_chat = &self.model.chats[chat];
            if of_chat.is_forfeit || of_chat.held_until_ms > now_ms() {
                continue;
            }
            for user in of_chat.deleters.clone() {
                if self.model.users[user].is_active && self.check_deletions_of(user, chat) {
                    some_wait = true;
                } else {
                    self.model.chats[chat].deleters.remove(&user);
                }
            }
        }
        some_wait
    }

    fn check_deletions_of(&mut self, user: UserNo, chat: ChatNo) -> bool {
        let reply = self.as_user(user, format!("deletion list {}", self.chat_id(chat)));
        let mut some_wait = !reply.is_done;
        for deletion in reply.json()["deletions"].as_array().into_iter().flatten() {
            let (chat_id, id) = (self.chat_id(chat), deletion["id"].as_str().unwrap());
            let waits_for = deletion["waits_for"].to_string();
            // Between the jumps of the clocks, a few short faults can outlast a statement.
            let ends_ms = deletion["recorded_ms"].as_u64().unwrap() + ERASURE_LIFE_MS;
            let has_expired = waits_for.contains("refused the statement")
                && ends_ms < now_ms()
                // The home's clock may have been a day ahead.
                && !self.logs.has_refused_erasure(id, ends_ms - DAY_MS);
            if has_expired || waits_for.contains("cancelled by its officers") {
                if deletion["target"]["what"] == "clear" {
                    self.with_code(user, format!("chat announce {chat_id}"));
                }
                let retry = format!("deletion retry {chat_id} {id} {ALL_DATES}");
                let asked = self.as_user(user, &retry).text;
                let option = asked.split_once("(--deletes ").and_then(|(_, x)| x.split_once(')'));
                if let Some((what, _)) = option {
                    self.as_user(user, format!("{retry} --deletes {what}"));
                }
                let of_chat = &self.model.chats[chat];
                // The new statement needs the rights of the old one.
                let is_admin = user == of_chat.creator || of_chat.admins.contains(&user);
                let is_own = matches!(deletion["target"]["what"].as_str(), Some("own" | "former"));
                if !(is_admin || is_own && of_chat.members.contains(&user)) {
                    continue;
                }
            }
            // Any other mandate must finish by itself.
            let of_chat = &self.model.chats[chat];
            let may_be_void = of_chat.may_have_lost_rights.contains(&user) || ends_ms < now_ms();
            if may_be_void && waits_for.contains("a member can retry") {
                let creator = of_chat.creator;
                self.as_user(creator, format!("deletion retry {chat_id} --yes {ALL_DATES}"));
            }
            let only_hides =
                deletion["target"]["hide_only"] == true || waits_for.contains("the next deletion");
            if deletion["level"] == "cancelled" {
                continue;
            }
            if deletion["level"] != "hidden" && deletion["level"] != "pending" {
                self.check_keys_are_destroyed(user, chat, id);
            } else if deletion["kept_by_others"] != true && !only_hides {
                let waiting = &mut self.model.chats[chat].waiting_deletions;
                let waits = waiting.entry(deletion["id"].to_string()).or_default();
                *waits += 1;
                some_wait |= *waits <= INSPECTIONS_WAITING_MAX;
                if *waits == INSPECTIONS_WAITING_MAX + 1 {
                    let shown = self.as_user(user, format!("deletion show {chat_id} {id}"));
                    self.note_entries_about(&shown.text);
                    let what = format!("a deletion in chat {chat} still waits for {waits_for}");
                    self.violate(Invariant::Deletion, Some(chat), what);
                }
            }
        }
        some_wait
    }

    /// Compares the home's claim that a deletion is unreadable with the custodians' stores.
    fn check_keys_are_destroyed(&mut self, user: UserNo, chat: ChatNo, deletion: &str) {
        if !self.model.chats[chat].compared_deletions.insert(deletion.into()) {
            return;
        }
        let line = format!("deletion show {} {deletion}", self.chat_id(chat));
        let shown = self.outlast_faults(|w| w.as_user(user, &line), |reply| reply.is_done).json();
        // Such a statement names no epoch, so no attestation can prove anything about it.
        let only_hides = shown["target"]["hide_only"] == true;
        if self.model.chats[chat].compared_deletions.len() == 1 && !only_hides {
            keep_proof(self, user, &line);
        }
        self.wait_for_stores();
        let named = shown["keys"].as_array().into_iter().flatten();
        let named: BTreeSet<KeyId> =
            BTreeSet::from_iter(named.map(|key| key["key_id"].as_str().unwrap().parse().unwrap()));
        let what = format!("a deletion in chat {chat} counts as unreadable");
        let id: ChatId = self.chat_id(chat).parse().unwrap();
        let is_cleared = |key: &KeyId, row: &ShareRow| {
            row.chat == id
                && row.epoch.content().is_some_and(|epoch| epoch != PROFILE_EPOCH)
                && Some(key.made_ms()) < shown["cleared_before_ms"].as_u64()
        };
        if !self.openable_keys(|key, row| named.contains(key) || is_cleared(key, row)).is_empty() {
            self.violate(
                Invariant::Deletion,
                Some(chat),
                format!("{what}, but its key still exists"),
            );
        } else if named.is_empty() && shown["target"]["messages"].get(0).is_some() {
            self.violate(Invariant::Deletion, Some(chat), format!("{what}, but names no key"));
        } else if only_hides && shown["level"] != "hidden" {
            let what = format!("{what} by its own proof, although it only hides");
            self.violate(Invariant::Evidence, Some(chat), what);
        } else if !only_hides && shown["level"] == "hidden" {
            let what = format!("{what}, but its proof waits for {}", shown["waits_for"]);
            self.violate(Invariant::Evidence, Some(chat), what);
        }
    }

    /// Checks that the keys of deleted chats, and those that have expired, are destroyed.
    ///
    /// Returns whether some still wait. More than a day must pass between two calls.
    pub fn check_ended_keys(&mut self) -> bool {
        let mut some_wait = false;
        for chat in 0..self.model.chats.len() {
            let of_chat = &self.model.chats[chat];
            if of_chat.is_forfeit || of_chat.held_until_ms > now_ms() {
                continue;
            }
            let (id, deleted_ms) = (of_chat.id.parse().unwrap(), of_chat.deleted_ms);
            let has_ended = |_: &KeyId, row: &ShareRow| {
                let end_ms = row.expires_ms.into_iter().chain(deleted_ms).min();
                row.chat == id && end_ms.is_some_and(|ms| ms + TIMER_SLACK_MS < now_ms())
            };
            let left = self.openable_keys(has_ended);
            some_wait |= !left.is_empty();
            let waiting = &mut self.model.chats[chat].waiting_deletions;
            let mut overdue = left.iter().filter(|key| {
                let waits = waiting.entry(key.to_string()).or_default();
                *waits += 1;
                *waits == INSPECTIONS_WAITING_MAX
            });
            if let Some(key) = overdue.next() {
                let what = format!(
                    "key {key} of chat {chat} was deleted or has expired, but still exists"
                );
                self.violate(Invariant::Deletion, Some(chat), what);
            }
        }
        some_wait
    }

    /// Lists the keys for which enough custodians store a share that `fits`.
    pub fn openable_keys(&self, fits: impl Fn(&KeyId, &ShareRow) -> bool) -> Vec<KeyId> {
        let mut holders = BTreeMap::<KeyId, usize>::new();
        for custodian in self.custodians() {
            for (key, _) in self.stored_shares(custodian).iter().filter(|(key, row)| fits(key, row))
            {
                *holders.entry(*key).or_default() += 1;
            }
        }
        holders.into_iter().filter(|(_, count)| *count >= THRESHOLD).map(|(key, _)| key).collect()
    }

    /// Lists the shares in a custodian's store. It is empty while the custodian is down.
    pub fn stored_shares(&self, custodian: &str) -> Vec<(KeyId, ShareRow)> {
        let read = |kv: &dyn KvRead| quorate_custody::stored_after(kv, None, 100_000).unwrap().0;
        let stored = self.custodian_state(custodian, read).unwrap_or_default();
        let shares = stored.into_iter().filter_map(|(key, held)| match held {
            Held::Share(row) => Some((key, *row)),
            _ => None,
        });
        shares.collect()
    }

    /// Reads an entry from a custodian's store, or from the copy of its log if it is archived.
    fn log_entry(&self, custodian: &str, index: u64) -> Option<Entry> {
        let (archived, bytes) = self.custodian_state(custodian, |kv| {
            (quorate_log::archived_until(kv).unwrap(), quorate_log::entry_bytes(kv, index).unwrap())
        })?;
        match index < archived {
            true => Some(self.logs.get(custodian, index)?.entry.clone()),
            false => Entry::from_json(&bytes?).ok(),
        }
    }

    /// Checks that each share which the hostile home received is in its custodian's log.
    pub fn check_releases_are_logged(&mut self) {
        self.wait_for_stores();
        self.copy_new_entries();
        for release in std::mem::take(&mut self.model.releases) {
            let is_logged = self.log_entry(release.custodian, release.entry).is_some_and(|entry| {
                let mut released = entry.keys.iter().filter(|k| k.outcome == KeyOutcome::Released);
                entry.event.release().is_some_and(|logged| logged.request == release.request)
                    && released.any(|k| k.key == release.key)
            });
            if !is_logged {
                let what = format!(
                    "{} released a share that entry {} of its log lacks",
                    release.custodian, release.entry
                );
                self.violate(Invariant::Logging, None, what);
            }
        }
    }

    /// Checks the revision and the officers in each custodian's store.
    pub fn check_charters(&mut self) {
        for at in self.custodians() {
            let stored = self.custodian_state(at, |kv| {
                quorate_custody::charter(kv).unwrap().zip(quorate_custody::roster(kv).unwrap())
            });
            let Some((row, roster)) = stored.flatten() else { continue };
            let officers = Vec::from_iter(roster.officers().keys().copied());
            let (known, number) = (&mut self.model.charters, row.number);
            let mut same_number = known.revisions.iter().filter(|other| other.revision == number);
            let fault = if known.in_effect.insert(at, number) > Some(number) {
                "after a later one"
            } else if same_number.any(|other| other.hash() != row.hash) {
                "but another revision has the same number"
            } else if !known.signed.contains(&(at, row.hash)) {
                "which is forged, or which its officers did not sign"
            } else if *known.officers.entry(at).or_insert(officers.clone()) != officers {
                "with other officers than before"
            } else {
                continue;
            };
            let what = format!("{at} has revision {number} in effect, {fault}");
            self.violate(Invariant::Charter, None, what);
        }
    }

    /// Checks that the status names the workers that have made no progress for weeks.
    pub fn check_workers(&mut self) {
        for cluster in [self.custodians(), self.homes()].concat() {
            let nodes = self.deployment.nodes.iter().filter(|node| node.cluster == cluster);
            let workers = nodes.filter_map(|node| node.inspect(Node::workers)).flatten();
            let stuck = Vec::from_iter(workers.filter(|worker| match worker.state {
                WorkerState::Idle => false,
                WorkerState::Busy => worker.last_progress_age_ms > Some(STUCK_MS),
                WorkerState::Failing => {
                    worker.failing_for_ms > Some(STUCK_MS) && worker.consecutive_failures > 5
                }
            }));
            if stuck.is_empty() {
                continue;
            }
            let command = if self.homes().contains(&cluster) {
                format!("--home {cluster} status")
            } else {
                format!("custodian status {cluster}")
            };
            let (began_ms, status) = (self.uptime_ms(), self.quorate(command).text);
            if self.nemesis.is_on() && self.is_disturbed(began_ms, RECOVERY_MS) {
                continue;
            }
            for worker in stuck {
                let why = worker.last_error.as_deref().unwrap_or("it does not end its step");
                let what = format!("worker {} of {cluster} is stuck: {why}", worker.name);
                // A warning has the error, which may have changed meanwhile, and the first few names.
                let mut warnings = status.split('"').filter(|text| text.contains(" failing: "));
                if warnings.any(|text| text.contains(&worker.name) || text.contains(why)) {
                    self.deployment.note(&format!("      the status shows that {what}"));
                } else {
                    self.violate(
                        Invariant::VisibleFailure,
                        None,
                        format!("no warning says that {what}"),
                    );
                }
            }
        }
    }
}
