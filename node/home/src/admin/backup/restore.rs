//! Loads a backup into an empty home through raft, and compares it with the custodians.

use super::files::{chunk_ref, verify};
use super::shards::{catch_up, commit, commit_everywhere};
use crate::deletion::offer_cancellations;
use crate::error::{OperationError, Result, invalid, no_quorum, not_done};
use crate::forward::Home;
use crate::objects::replicas;
use crate::objects::store::SealedChunk;
use crate::operations::leader::Parts;
use crate::relay::verify_shown;
use futures::FutureExt;
use futures::future::try_join_all;
use quorate_core::policy::{NamedPolicy, Policy};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, CustodianId, Mono, WallMs, table};
use quorate_home::backup::compare::{self, Answers, Comparison};
use quorate_home::backup::{compared_until, has_skipped_rows, losses, repeated_until, restore_row};
use quorate_home::command::{BackupStep, RestoreStep, SetPolicy};
use quorate_home::moves::state::{self, next_splits};
use quorate_home::quorum::join_names;
use quorate_home::read;
use quorate_home::rows::{KvResult, ShardPhase};
use quorate_platform::join_few;
use quorate_protocol::backup::{CHATS_PER_PAGE, ChunkName, HeldChats, Inventory, RestoreRequest};
use quorate_protocol::binary::Binary;
use quorate_protocol::peer::{
    CustodianRequest, Holds, KEYS_PER_REQUEST_MAX, KeyRef, reshare_step, to_custodian,
};
use quorate_protocol::request::Request;
use quorate_protocol::reshare::Holding;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const ANSWER_MS_MAX: u64 = 10_000;
/// After this time, a request asks for no further deletions, so that it ends before its timeout.
const COMPARE_MS: u64 = 5_000;
/// Key splits of each shard that are searched for keys that have moved.
const SAMPLED_SPLITS_MAX: usize = 16_384;
/// Chats whose later keys are searched, too.
const SAMPLED_CHATS_MAX: usize = 16;
/// Chats of the logged-in account that a drill reads.
const OWN_CHATS_MAX: usize = 8;

/// Repeats a chat's latest deletions before a drill reads it, because production goes on.
pub async fn update_drill_chat(home: &Home, chat: ChatId) -> Result<()> {
    let cx = &home.parts.cx;
    cx.require_loaded_drill()?;
    let row = cx.shards[0].view(restore_row)?.ok_or_else(|| not_done("no restore has begun"))?;
    if cx.shard(&chat).view(|kv| read::chat(kv, &chat))?.is_none() {
        return Ok(());
    }
    let restore = Restore { home, backup_ms: row.backup_ms };
    let policy = &cx.active_policy().policy;
    if !restore.repeat_deletions(policy, chat, cx.clock.mono() + COMPARE_MS).await? {
        return Err(not_done("the drill is still repeating this chat's deletions"));
    }
    restore.compare_chat(policy, chat, true).await
}

fn too_few<T>(policy: &Policy, answers: &Answers<T>) -> OperationError {
    let answered = answers.keys().cloned().collect();
    let silent = &policy.custodians() - &answered;
    no_quorum(policy, answered, silent).into()
}

fn require_enough<T>(policy: &Policy, answers: Answers<T>) -> Result<Answers<T>> {
    match compare::suffice(policy, &answers.keys().cloned().collect()) {
        true => Ok(answers),
        false => Err(too_few(policy, &answers)),
    }
}

/// Asks all reachable custodians. Fails unless their answers allow a decision.
pub(super) async fn ask_enough<R: Request<CustodianRequest>>(
    home: &Home,
    policy: &Policy,
    request: R,
) -> Result<Answers<R::Reply>> {
    let (cx, request) = (&home.parts.cx, &request);
    let answers = gather(home, |id| async move {
        cx.custodians.ask(&id, request.clone(), ANSWER_MS_MAX).await.ok()
    });
    require_enough(policy, answers.await)
}

/// Runs `ask` for each reachable custodian.
async fn gather<T, F: Future<Output = Option<T>>>(
    home: &Home,
    ask: impl Fn(CustodianId) -> F,
) -> Answers<T> {
    let cx = &home.parts.cx;
    let reachable = cx.transport.custodians().into_keys().filter(|id| cx.custodians.answers(id));
    let replies = join_few(reachable.map(|id| ask(id.clone()).map(|reply| Some((id, reply?)))));
    replies.await.into_iter().flatten().collect()
}

pub struct Restore<'a> {
    pub home: &'a Home,
    pub backup_ms: WallMs,
}

impl Restore<'_> {
    pub async fn answer(&self, request: RestoreRequest, own_level: u32) -> Result<Value> {
        let Self { home, backup_ms } = *self;
        catch_up(home, 0).await?;
        Ok(match request {
            RestoreRequest::Begin { level, .. } if level > own_level => {
                return Err(invalid(format!(
                    "the backup needs feature level {level}, and this home has {own_level}; install the version that wrote it, and run `quorate cluster finalize-upgrade`"
                )));
            }
            // Below its level, a shard would write loaded rows back without their new fields.
            RestoreRequest::Begin { level, .. }
                if self.read_all(table::level)?.iter().any(|reached| *reached < level) =>
            {
                return Err(not_done(
                    "the shards are still raising their feature level; try again",
                ));
            }
            RestoreRequest::Begin { is_drill: true, .. } if !home.parts.cx.config.is_drill => {
                return Err(invalid(
                    "this is not a drill's node; create one with `quorate home new-drill`, and name its directory with --deployment",
                ));
            }
            RestoreRequest::Begin { is_drill: false, .. } if home.parts.cx.config.is_drill => {
                return Err(invalid("this is a drill's node, which cannot take over; use --drill"));
            }
            RestoreRequest::Begin { shards, .. } => json!(self.begin(shards).await?),
            RestoreRequest::Part { shard, number, rows } => {
                self.commit(shard, RestoreStep::Part { number, rows }).await?;
                quorate_net::failpoint!("home::restore_after_part");
                Value::Null
            }
            RestoreRequest::Chunk(name, file, former) => {
                json!(self.store_chunk(name, &file, &former).await?)
            }
            RestoreRequest::SkipChunk(name) => {
                let shard = home.parts.cx.shard(&name.chat).number;
                json!(self.commit(shard, RestoreStep::Damaged(name)).await?)
            }
            RestoreRequest::HasBegun => json!(home.parts.cx.shards[0].view(restore_row)?.is_some()),
            RestoreRequest::Compare { after, drops_changed } => {
                json!(self.compare_page(after, drops_changed).await?)
            }
            RestoreRequest::Finish if home.parts.cx.config.is_drill => {
                // Reads look for keys that moved after the backup under the shard's policy.
                self.adopt_policy().await?;
                self.commit(0, RestoreStep::Compared(HeldChats::END)).await?;
                json!(home.parts.cx.update_active_policy()?)
            }
            RestoreRequest::Finish => {
                self.adopt_policy().await?;
                json!(
                    commit_everywhere(home, &BackupStep::Restore(backup_ms, RestoreStep::Finish))
                        .await?
                )
            }
            RestoreRequest::Losses { after } => {
                let mut page = self.read_all(|kv| losses(kv, after.as_ref()))?.concat();
                page.truncate(CHATS_PER_PAGE);
                json!(page)
            }
            RestoreRequest::Sample { key, value, reader } => {
                let found = self.read_all(|kv| compare::sample(kv, (&key.0, &value.0), reader))?;
                json!(found.into_iter().flatten().next())
            }
            RestoreRequest::ChatsOf(account) => {
                let chats =
                    self.read_all(|kv| read::chats_of(kv, &account, None, CHATS_PER_PAGE))?;
                let chats = chats.into_iter().flatten().map(|(id, row)| (id, row.next));
                json!(Vec::from_iter(chats.filter(|(_, next)| *next > 1).take(OWN_CHATS_MAX)))
            }
        })
    }

    fn read_all<T>(&self, read: impl Fn(&dyn KvRead) -> KvResult<T>) -> Result<Vec<T>> {
        self.home.parts.cx.shards.iter().map(|shard| shard.view(&read)).collect()
    }

    async fn commit(&self, shard: u32, step: RestoreStep) -> Result<()> {
        commit(self.home, shard, &BackupStep::Restore(self.backup_ms, step)).await
    }

    async fn begin(&self, shards: u32) -> Result<Vec<Option<u64>>> {
        if shards != self.home.parts.cx.shard_count() {
            return Err(invalid(format!("the backup needs new nodes with home.shards = {shards}")));
        }
        if self.home.parts.cx.has_phase(ShardPhase::Recovered) {
            return Err(invalid(
                "this home was recovered from its own data; open it with `quorate home take-over`, or restore into new, empty nodes",
            ));
        }
        let states = || self.read_all(|kv| Ok((read::meta(kv)?, restore_row(kv)?)));
        if let Some(row) = self.home.parts.cx.shards[0].view(restore_row)?
            && row.backup_ms != self.backup_ms
            && self.home.parts.cx.shards[0].is_restoring()
        {
            let (id, is_drill) = (row.backup_ms, self.home.parts.cx.config.is_drill);
            return Err(invalid(match is_drill {
                true => format!(
                    "this drill node has other data: continue its drill with --backup {id}, or use a new node from `quorate home new-drill`"
                ),
                false => format!(
                    "this home has other data: continue its restore with --backup {id}, or restore into new, empty nodes"
                ),
            }));
        }
        // Check all shards first, or a mistake would close the empty shards of a home in use.
        if !states()?
            .iter()
            .all(|(meta, row)| row.map_or(meta.is_unused(), |row| row.backup_ms == self.backup_ms))
        {
            return Err(invalid("this home has other data; restore into new, empty nodes"));
        }
        commit_everywhere(self.home, &BackupStep::Restore(self.backup_ms, RestoreStep::Begin))
            .await?;
        let loaded = states()?
            .into_iter()
            .map(|(meta, row)| row.filter(|_| meta.backup.phase.is_restoring()));
        Ok(loaded.map(|row| Some(row?.parts)).collect())
    }

    async fn store_chunk(&self, name: ChunkName, file: &Binary, former: &[String]) -> Result<bool> {
        let Parts { cx, objects, .. } = &self.home.parts;
        let shard = cx.shard(&name.chat);
        let Some(Binary(bytes)) = verify(cx, Some(name), file, former) else { return Ok(false) };
        let permit = objects.permits.clone().acquire_owned().await.map_err(not_done)?;
        let sealed = SealedChunk { sealed_ms: cx.clock.wall(), bytes };
        replicas::store(objects, shard, chunk_ref(name), sealed, permit).await.map(|()| true)
    }

    async fn holdings(&self, keys: Vec<KeyRef>) -> Answers<Vec<Option<Holding>>> {
        let (cx, request) = (&self.home.parts.cx, &reshare_step::Holdings(keys));
        gather(self.home, |id| async move {
            Some(cx.ask_reshare(&id, request.clone(), ANSWER_MS_MAX).await.ok()?.ok()?.keys)
        })
        .await
    }

    /// Returns the charter's policy, or a former one if the lost home had not moved away from that.
    async fn todays_policy(&self) -> Result<NamedPolicy> {
        let cx = &self.home.parts.cx;
        let (charter, restored) =
            (cx.config.charter.policies(), cx.shards[0].view(read::current_policy)?);
        let Some((restored, _)) = restored.filter(|(policy, _)| *policy != charter.target.policy)
        else {
            return Ok(charter.target.clone());
        };
        let splits = self.read_all(|kv| next_splits(kv, &mut Vec::new(), SAMPLED_SPLITS_MAX))?;
        let of_each = (KEYS_PER_REQUEST_MAX / splits.len()).max(1);
        let sample = splits.into_iter().flat_map(|of_shard| of_shard.into_iter().take(of_each));
        let (keys, rows): (Vec<_>, Vec<_>) = sample
            .take(KEYS_PER_REQUEST_MAX)
            .map(|(key, row)| (KeyRef { chat: key.chat, key_id: key.key_id }, row))
            .unzip();
        let chats = BTreeSet::from_iter(keys.iter().map(|key| key.chat));
        let answers = self.holdings(keys).await;
        let all = Vec::from_iter(charter.all().map(|named| &named.policy));
        let found = compare::last_used_policy(&all, &restored, &rows, &answers);
        let found = found.and_then(|at| charter.all().nth(at));
        let found = found.ok_or_else(|| too_few(&restored, &answers))?;
        let is_outdated = found.policy == restored
            && compare::has_moved_to(
                &charter.target.policy,
                &self.later_holdings(&restored, chats).await?,
            );
        Ok(if is_outdated { &charter.target } else { found }.clone())
    }

    /// Asks about the keys that some chats got after the backup.
    ///
    /// A move skips the keys that deletions have replaced, and those may be all that the backup has.
    async fn later_holdings(
        &self,
        policy: &Policy,
        chats: BTreeSet<ChatId>,
    ) -> Result<Answers<Vec<Option<Holding>>>> {
        let keys_of = |chat| async move {
            let shard = self.home.parts.cx.shard(&chat);
            let comparison = shard.view(|kv| Comparison::new(kv, chat, self.backup_ms, false))?;
            let keys = compare::later_keys(policy, &self.inventories(policy, &comparison).await?);
            Result::<Vec<_>>::Ok(
                keys.into_iter().map(|(_, key_id)| KeyRef { chat, key_id }).collect(),
            )
        };
        let mut keys =
            try_join_all(chats.into_iter().take(SAMPLED_CHATS_MAX).map(keys_of)).await?.concat();
        keys.truncate(KEYS_PER_REQUEST_MAX);
        Ok(self.holdings(keys).await)
    }

    /// Stores the policies up to `last` under which keys may be, although their rows name another one.
    async fn note_missed_policies(&self, last: &Policy) -> Result<()> {
        let cx = &self.home.parts.cx;
        let charter = cx.config.charter.policies();
        let ids = Vec::from_iter(charter.all().map(|named| named.policy.id()));
        for NamedPolicy { policy, margins, .. } in charter.all() {
            for shard in &cx.shards {
                if shard.view(|kv| compare::is_missed(kv, policy.id(), last.id(), &ids))? {
                    let missed = SetPolicy { canonical: policy.canonical(), margins: *margins };
                    self.commit(shard.number, RestoreStep::MissedPolicy(missed)).await?;
                }
            }
        }
        Ok(())
    }

    /// Lets the shards go back to `today`, if the charter is later than their last move.
    async fn note_move_back(&self, today: &Policy) -> Result<()> {
        let cx = &self.home.parts.cx;
        let charter = cx.config.charter.policies();
        for shard in &cx.shards {
            let Some(job) = shard.view(state::latest)? else { continue };
            if job.replaced.contains(&today.id()) && charter.former_ids.contains(&job.to) {
                self.commit(shard.number, RestoreStep::Readopted(today.id())).await?;
            }
        }
        Ok(())
    }

    async fn adopt_policy(&self) -> Result<()> {
        let NamedPolicy { policy, margins, .. } = self.todays_policy().await?;
        self.note_move_back(&policy).await?;
        let step = RestoreStep::AdoptPolicy(SetPolicy { canonical: policy.canonical(), margins });
        commit_everywhere(self.home, &BackupStep::Restore(self.backup_ms, step)).await
    }

    /// Notes a move after the backup. Fails if it led away from `policy`, and the charter lacks that move.
    ///
    /// It samples each shard's first keys, because a move begins with them. Only a report of a
    /// blocking set counts: such a set could also stop the restore by not answering.
    async fn check_later_moves(&self, policy: &Policy) -> Result<()> {
        let own = policy.id();
        for shard in &self.home.parts.cx.shards {
            let splits = shard.view(|kv| next_splits(kv, &mut Vec::new(), SAMPLED_SPLITS_MAX))?;
            let number = shard.view(read::meta)?.move_number;
            let missed = shard.view(state::missed_policies)?;
            let (under_own, others): (Vec<_>, Vec<_>) =
                splits.into_iter().partition(|(_, row)| row.policy == own);
            for mut sample in [under_own, others] {
                if sample.is_empty() {
                    continue;
                }
                sample.truncate(KEYS_PER_REQUEST_MAX);
                let (keys, rows): (Vec<_>, Vec<_>) = sample.into_iter().unzip();
                let keys = keys.iter().map(|k| KeyRef { chat: k.chat, key_id: k.key_id }).collect();
                let answers = require_enough(policy, self.holdings(keys).await)?;
                let elsewhere = compare::newer_holders(policy, &rows, &answers, |row, _, under| {
                    row.policy == own && under != own && !missed.contains(&under)
                });
                if let Some(witnesses) = elsewhere {
                    return Err(invalid(format!(
                        "the nodes' charter is from before a move: {} hold newer shares under another policy; get today's charter from any custodian, run `quorate setup accept CHARTER --hash HASH`, and run the restore again",
                        join_names(&witnesses)
                    )));
                }
                // The move that ran during the backup goes on by itself.
                let newer = compare::newer_holders(policy, &rows, &answers, |row, newest, _| {
                    newest > row.history.generation && !row.is_unmoved(number)
                });
                if newer.is_some() {
                    self.commit(shard.number, RestoreStep::MissedMove).await?;
                }
            }
        }
        Ok(())
    }

    async fn compare_page(
        &self,
        after: Option<ChatId>,
        drops_changed: bool,
    ) -> Result<Option<ChatId>> {
        quorate_net::failpoint!("home::restore_compare", |_| Err(not_done("failpoint")));
        let cx = &self.home.parts.cx;
        if after.is_none() {
            join_few(
                cx.transport.custodians().keys().map(|id| cx.custodians.make_first_contact(id)),
            )
            .await;
        }
        let NamedPolicy { policy, margins, .. } = &self.todays_policy().await?;
        if after.is_none() {
            self.note_missed_policies(policy).await?;
            self.check_later_moves(policy).await?;
            self.note_move_back(policy).await?;
            let expected = SetPolicy { canonical: policy.canonical(), margins: *margins };
            let step = BackupStep::Restore(self.backup_ms, RestoreStep::ExpectPolicy(expected));
            commit_everywhere(self.home, &step).await?;
            self.adopt_holds().await?;
        }
        let (after, until_mono) =
            (after.max(cx.shards[0].view(compared_until)?), cx.clock.mono() + COMPARE_MS);
        // Only a finished drill has this cursor.
        if after == Some(HeldChats::END) {
            return Ok(None);
        }
        let own = self.read_all(|kv| compare::restored_chats(kv, after.as_ref()))?.concat();

        let answers = ask_enough(self.home, policy, to_custodian::HeldChats { after }).await?;
        let HeldChats { chats, until } = compare::next_chats(policy, &own, &answers);
        if Some(until) <= after {
            return Err(not_done("the custodians' lists of chats do not advance"));
        }
        let compare = |chat| async move {
            let is_done = self.repeat_deletions(policy, chat, until_mono).await?;
            if is_done {
                self.compare_chat(policy, chat, drops_changed).await?;
            }
            Result::<bool>::Ok(is_done)
        };
        if try_join_all(chats.into_iter().map(compare)).await?.contains(&false) {
            // No chat has the lowest id, because ids are hashes.
            return Ok(after.or(Some(ChatId([0; 32]))));
        }
        if until == HeldChats::END {
            return Ok(None);
        }
        self.commit(0, RestoreStep::Compared(until)).await?;
        Ok(Some(until))
    }

    /// Learns the legal holds that began after the backup, so that repeated deletions obey them.
    async fn adopt_holds(&self) -> Result<()> {
        const FEED_MS_MAX: u64 = 2_000;
        let cx = &self.home.parts.cx;
        let ask = |id: CustodianId| async move {
            (id.clone(), cx.custodians.ask(&id, to_custodian::Feed { since: 0 }, FEED_MS_MAX).await)
        };
        let feeds = join_few(cx.transport.custodians().into_keys().map(ask)).await;
        let answers = feeds.into_iter().filter_map(|(id, feed)| Some((id, feed.ok()?.holds)));
        let answers = BTreeMap::from_iter(answers);
        // A silent custodian may hold these chats, too. If not, its first feed ends that.
        let chats = answers.values().flat_map(|holds| holds.chats.clone()).collect();
        let assumed = Holds { chats, is_partial: true };
        let report = |id: &CustodianId| Some(answers.get(id).unwrap_or(&assumed).clone());
        for shard in &cx.shards {
            for (chat, holders) in crate::deletion::holds::changes(cx, shard, report)? {
                self.commit(shard.number, RestoreStep::Hold(chat, holders)).await?;
            }
        }
        Ok(())
    }

    /// Continues with a chat's deletions for at least one page. Returns whether none is left.
    async fn repeat_deletions(&self, policy: &Policy, chat: ChatId, until: Mono) -> Result<bool> {
        let (cx, shard) = (&self.home.parts.cx, self.home.parts.cx.shard(&chat));
        let saved = shard.view(|kv| repeated_until(kv, &chat))?;
        let mut after = saved.unwrap_or(compare::first_deletion(self.backup_ms));
        let mut knows_orphans = false;

        loop {
            let answers =
                ask_enough(self.home, policy, to_custodian::KeptDeletions { chat, after }).await?;
            let merge =
                |accepted: &_| compare::next_deletions(policy, (chat, after), &answers, accepted);
            let mut page = merge(&Answers::new());
            if !page.unconfirmed.is_empty() {
                let offer = |id| offer_cancellations(cx, id, &page.unconfirmed).map(Some);
                page = merge(&gather(self.home, offer).await);
            }
            if page.is_undecided {
                self.commit(shard.number, RestoreStep::Undecided(chat)).await?;
            }
            if !page.agreed.is_empty() {
                if !std::mem::replace(&mut knows_orphans, true) {
                    self.note_orphans(policy, chat).await?;
                }
                self.commit(shard.number, RestoreStep::Deletions(page.agreed)).await?;
            }
            let Some(next) = page.next else { return Ok(true) };
            after = next;
            self.commit(shard.number, RestoreStep::Repeated(chat, after)).await?;
            quorate_net::failpoint!("home::restore_out_of_time", |_| Ok(false));
            if cx.clock.mono() >= until {
                return Ok(false);
            }
        }
    }

    /// Stores the keys that only the lost home knew, so that repeated deletions destroy them too.
    async fn note_orphans(&self, policy: &Policy, chat: ChatId) -> Result<()> {
        let shard = self.home.parts.cx.shard(&chat);
        let comparison = shard.view(|kv| Comparison::new(kv, chat, self.backup_ms, false))?;
        let answers = self.inventories(policy, &comparison).await?;
        let orphans = shard.view(|kv| comparison.orphans(kv, policy, &answers))?;
        self.commit(shard.number, RestoreStep::Orphans(chat, orphans)).await
    }

    async fn inventories(
        &self,
        policy: &Policy,
        comparison: &Comparison,
    ) -> Result<Answers<Inventory>> {
        ask_enough(self.home, policy, to_custodian::Inventory(comparison.request.clone())).await
    }

    /// Repeats while the chat's chain grows, because one answer may not hold all statements.
    async fn compare_chat(&self, policy: &Policy, chat: ChatId, drops_changed: bool) -> Result<()> {
        let (config, shard, mut reached) =
            (&self.home.parts.cx.config, self.home.parts.cx.shard(&chat), None);
        loop {
            let comparison =
                shard.view(|kv| Comparison::new(kv, chat, self.backup_ms, drops_changed))?;
            let tip = comparison.request.from_statement;
            if reached.replace(tip) >= Some(tip) {
                return Ok(());
            }
            let mut answers = self.inventories(policy, &comparison).await?;
            for Inventory { statements, .. } in answers.values_mut() {
                *statements = verify_shown(&self.home.parts.cx, chat, std::mem::take(statements));
            }
            for step in
                shard.view(|kv| comparison.decide(kv, (config.deployment, policy), &answers))?
            {
                while matches!(step, RestoreStep::PrepareChat { .. })
                    && shard.view(|kv| has_skipped_rows(kv, &chat))?
                {
                    self.commit(shard.number, RestoreStep::DropSkipped(chat)).await?;
                }
                self.commit(shard.number, step).await?;
            }
        }
    }
}
