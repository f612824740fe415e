//! The promises that a run checks. `docs/simulation.md` lists their hostile parties and exceptions.

use crate::deployment::{DAY_MS, FIRST_CUSTODIANS, HOUR_MS, Reply, SPARE, THRESHOLD};
use crate::machine::now_ms;
use crate::model::{ChatNo, Fate, Misdeed, MoveStage, UserNo};
use crate::planted;
use crate::violation::Invariant;
use crate::world::World;
use quorate_core::types::KeyId;
use quorate_core::types::kv::KvRead;
use quorate_custody::{Held, ShareRow};
use quorate_log::{Entry, KeyOutcome};
use quorate_node::server::Node;
use quorate_protocol::api::operator::WorkerState;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Covers wrong clocks, and the time between the model's reading of the clock and the home's.
const TIMER_SLACK_MS: u64 = 3 * HOUR_MS;
/// A deletion may be pending for a day, and then wait a day each for the write margin, the home's
/// nodes, a backup and a successor.
pub const INSPECTIONS_WAITING_MAX: u32 = 6;
/// Logs forget within a year whom an entry is about.
const EVIDENCE_KEPT_MS: u64 = 330 * DAY_MS;
/// Longer than one jump of the clocks, which makes every worker look slow for a moment.
const STUCK_MS: u64 = 30 * DAY_MS;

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

    /// Reads all messages of a chat and the names of its files, and checks what is shown.
    pub fn read_chat(&mut self, user: UserNo, chat: ChatNo) -> Reply {
        let id = self.chat_id(chat);
        let mut reply = self.as_user(user, format!("message history {id} --from 0 --limit 1000"));
        if reply.is_done && self.model.chats[chat].items.iter().any(|item| item.is_file) {
            let files = self.as_user(user, format!("object list {id}"));
            reply = Reply { text: reply.text + &files.text, ..files };
        }
        self.check_deleted_is_hidden(&self.name(user), &reply.text, now_ms());
        reply
    }

    /// Checks that the creator of each chat can read all that it must contain. Faults have ended.
    pub fn check_chats(&mut self) {
        for chat in self.live_chats() {
            let of_chat = &mut self.model.chats[chat];
            of_chat
                .doubt(|item| item.expires_ms[0].is_some_and(|ms| ms < now_ms() + TIMER_SLACK_MS));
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
            let reply = planted::cut_last(reply, &of_chat.items);
            let mut kept = of_chat.items.iter().filter(|item| item.fate == Fate::Kept);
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
            let waits_for = deletion["waits_for"].to_string();
            if waits_for.contains("cancelled by its officers") {
                let (chat_id, id) = (self.chat_id(chat), deletion["id"].as_str().unwrap());
                self.as_user(user, format!("deletion retry {chat_id} {id} --yes"));
                let of_chat = &self.model.chats[chat];
                // The new statement needs the rights of the old one.
                let is_admin = user == of_chat.creator || of_chat.admins.contains(&user);
                let is_own = matches!(deletion["target"]["what"].as_str(), Some("own" | "former"));
                if !(is_admin || is_own && of_chat.members.contains(&user)) {
                    continue;
                }
            }
            if deletion["level"] == "cancelled" {
                continue;
            }
            if deletion["level"] != "hidden" && deletion["level"] != "pending" {
                self.check_keys_are_destroyed(user, chat, deletion["id"].as_str().unwrap());
            } else if deletion["kept_by_others"] != true && !waits_for.contains("joined earlier") {
                let waiting = &mut self.model.chats[chat].waiting_deletions;
                let waits = waiting.entry(deletion["id"].to_string()).or_default();
                *waits += 1;
                some_wait |= *waits <= INSPECTIONS_WAITING_MAX;
                if *waits == INSPECTIONS_WAITING_MAX + 1 {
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
        let shown =
            self.as_user(user, format!("deletion show {} {deletion}", self.chat_id(chat))).json();
        let named = shown["keys"].as_array().into_iter().flatten();
        let named: BTreeSet<KeyId> =
            BTreeSet::from_iter(named.map(|key| key["key_id"].as_str().unwrap().parse().unwrap()));
        let what = format!("a deletion in chat {chat} counts as unreadable");
        if !self.openable_keys(|key, _| named.contains(key)).is_empty() {
            self.violate(
                Invariant::Deletion,
                Some(chat),
                format!("{what}, but its key still exists"),
            );
        } else if named.is_empty() && shown["target"]["messages"].get(0).is_some() {
            self.violate(Invariant::Deletion, Some(chat), format!("{what}, but names no key"));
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

    /// Lists the shares in a custodian's store. It is empty while the custodian has no leader.
    pub fn stored_shares(&self, custodian: &str) -> Vec<(KeyId, ShareRow)> {
        let read = |kv: &dyn KvRead| quorate_custody::stored_after(kv, None, 100_000).unwrap().0;
        let stored = self.deployment.custodian_state(custodian, read).unwrap_or_default();
        let shares = stored.into_iter().filter_map(|(key, held)| match held {
            Held::Share(row) => Some((key, *row)),
            _ => None,
        });
        shares.collect()
    }

    /// Reads an entry from a custodian's store or archive. Returns `None` if neither answers.
    fn log_entry(&mut self, custodian: &str, index: u64) -> Option<Option<Entry>> {
        let (archived, bytes) = self.deployment.custodian_state(custodian, |kv| {
            (quorate_log::archived_until(kv).unwrap(), quorate_log::entry_bytes(kv, index).unwrap())
        })?;
        if index >= archived {
            return Some(bytes.map(|bytes| Entry::from_json(&bytes).unwrap()));
        }
        let line = format!("log show {custodian} --key auditor.key --from {index} --count 1");
        Entry::from_json(self.quorate(line).text.lines().last()?.as_bytes()).ok().map(Some)
    }

    /// Checks that each share which the hostile home received is in its custodian's log.
    pub fn check_releases_are_logged(&mut self) {
        for release in std::mem::take(&mut self.model.releases) {
            let is_logged = self.log_entry(release.custodian, release.entry).map(|entry| {
                entry.is_some_and(|entry| {
                    let mut released =
                        entry.keys.iter().filter(|k| k.outcome == KeyOutcome::Released);
                    entry.event.release().is_some_and(|logged| logged.request == release.request)
                        && released.any(|k| k.key == release.key)
                })
            });
            if is_logged.is_none() {
                self.model.releases.push(release);
            } else if is_logged == Some(false) {
                let what = format!(
                    "{} released a share that entry {} of its log lacks",
                    release.custodian, release.entry
                );
                self.violate(Invariant::Logging, None, what);
            }
        }
    }

    /// Checks the revision and the officers in each custodian's store. Faults have ended.
    pub fn check_charters(&mut self) {
        for at in self.custodians() {
            let stored = self.deployment.custodian_state(at, |kv| {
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

    /// Notes it as a misdeed of a home with old disks if a replaced custodian has got a new share.
    pub fn look_at_replaced_custodian(&mut self) {
        let replacement = self.model.replacement.as_ref();
        let Some(old) = replacement.filter(|r| r.stage == MoveStage::Finished).map(|r| r.old)
        else {
            return;
        };
        for home in self.homes() {
            let Some(back_ms) = self.model.homes[home].rolled_back_ms else { continue };
            let is_new = |row: &ShareRow| row.home.as_str() == home && row.stored_ms > back_ms;
            if self.stored_shares(old).iter().any(|(_, row)| is_new(row)) {
                let what = format!("{home} gave a new share to the replaced custodian {old}");
                let (whom, due_ms) = (vec![home], now_ms());
                self.model.misdeeds.push(Misdeed { what, code: None, whom, due_ms });
            }
        }
    }

    /// Returns the custodian that is gone, and the states that an audit may give it.
    fn former_custodian(&self) -> Option<(&'static str, &'static [&'static str])> {
        let replacement = self.model.replacement.as_ref()?;
        let states: &[&str] = match replacement.stage {
            _ if replacement.is_lost => &["lost"],
            MoveStage::Left if replacement.has_ended_log => &["left"],
            // A decision whose command failed may still have ended the log.
            MoveStage::Left => &["removed", "left"],
            _ => return None,
        };
        Some((replacement.old, states))
    }

    /// Whether a custodian is gone, and a key has shares only under the policy that named it.
    fn has_keys_of_former_custodian(&self) -> bool {
        let policy = self.model.charters.newest().policy().policy.id();
        let is_old = |row: &ShareRow| {
            row.policy != policy && row.newer.iter().all(|newer| newer.policy != policy)
        };
        let has_old = |at: &str| self.stored_shares(at).iter().any(|(_, row)| is_old(row));
        self.former_custodian().is_some() && self.custodians().into_iter().any(has_old)
    }

    /// Judges the result of `quorate audit run`.
    pub fn check_audit(&mut self, reply: &Reply) {
        let Some(report) = reply.json_lines().find(|line| line.get("findings").is_some()) else {
            let what = format!("the audit has no result: {}", reply.last_line());
            return self.violate(Invariant::HonestAudit, None, what);
        };
        let list = |name: &str| report[name].as_array().into_iter().flatten();
        // Keys that have not moved yet lack the share of the custodian that is gone.
        let is_margin_lost = self.has_keys_of_former_custodian();
        let is_unexpected = |finding: &&Value| {
            let [code, whom] = ["code", "whom"].map(|name| finding[name].as_str().unwrap());
            let is_expected = finding["severity"] == "note"
                || self.model.expected_findings.contains(code)
                || self.model.expected_accusations.iter().any(|known| *known == (code, whom))
                || is_margin_lost && code == "margin_lost"
                || self.is_truly_unfinished(finding);
            !is_expected
        };
        let unexpected = Vec::from_iter(list("findings").filter(is_unexpected));
        let describe = |f: &&Value| format!("{} about {}: {}", f["code"], f["whom"], f["what"]);
        let findings = Vec::from_iter(unexpected.iter().map(describe));
        let gaps = list("inconclusive")
            .map(|gap| format!("cannot check {}: {}", gap["check"], gap["what"]));
        let gaps = Vec::from_iter(gaps);
        self.model.misdeeds.retain(|misdeed| now_ms() < misdeed.due_ms + EVIDENCE_KEPT_MS);
        findings
            .iter()
            .chain(&gaps)
            .for_each(|text| self.deployment.note(&format!("      {text}")));
        if self.model.drill_ms.take().is_some_and(|ms| now_ms() < ms + EVIDENCE_KEPT_MS)
            && !list("changes").any(|change| change["kind"] == quorate_log::RESTORE_DRILL)
        {
            self.violate(Invariant::DishonestAudit, None, "the audit does not list a drill");
        }
        for name in self.homes() {
            let register = &report["homes"][name]["register"];
            let mut restores = register["restores"].as_array().into_iter().flatten();
            let home = self.model.home_mut(name);
            if home.restore_ms.take().is_some_and(|ms| now_ms() < ms + EVIDENCE_KEPT_MS)
                && home.rolled_back_ms.is_none()
                && gaps.is_empty()
                && !restores.any(|restore| restore["backup_ms"].is_u64())
            {
                let what = format!("the audit does not list a restore of {name}");
                self.violate(Invariant::DishonestAudit, None, what);
            }
        }
        let due = self.model.misdeeds.extract_if(.., |misdeed| misdeed.due_ms <= now_ms());
        for misdeed in Vec::from_iter(due) {
            let names_party = |finding: &Value| {
                let mut named = finding["whom"].as_str().unwrap().split(" or ");
                named.any(|name| misdeed.whom.contains(&name))
            };
            let is_reported = match misdeed.code {
                Some(code) => list("findings").any(|f| f["code"] == code && names_party(f)),
                None => unexpected.iter().copied().any(names_party),
            };
            if !is_reported {
                let whom = misdeed.whom.join(" or ");
                let what = format!("no finding about {whom} reports that {}", misdeed.what);
                self.violate(Invariant::DishonestAudit, None, what);
            }
        }
        if let Some((old, states)) = self.former_custodian() {
            let state = &report["custodians"][old]["state"];
            if !states.iter().any(|expected| state == expected) {
                let what = format!("the audit lists the former custodian {old} as {state}");
                self.violate(Invariant::HonestAudit, None, what);
            }
        }
        // A home with old disks causes many findings, but none may blame an honest party.
        let blames_honest = |finding: &&Value| {
            let homes = self.homes().into_iter().filter(|home| !self.model.is_rolled_back(home));
            let mut honest = homes.chain(FIRST_CUSTODIANS).chain([SPARE]);
            finding["severity"] == "breach" && honest.any(|name| finding["whom"] == name)
        };
        let complaints = match self.model.has_rolled_back_home() {
            false => [findings, gaps].concat(),
            true => unexpected.into_iter().filter(blames_honest).map(|f| describe(&f)).collect(),
        };
        for complaint in complaints {
            self.violate(Invariant::HonestAudit, None, format!("the audit says: {complaint}"));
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
            let status = self.quorate(command).text;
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
