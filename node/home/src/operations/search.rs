//! Searches a chat: walks back through its epochs, fetches their keys, and scans their texts.
//!
//! A request alternates between short turns on a blocking thread and waiting for keys. It holds no
//! key between two blocks, so a freeze stops it, and waiting takes nothing from other requests.
//!
//! Searches have leases of their own, with a separate limit. In one shared table, they would either
//! evict the keys of readers or find no room.

use crate::access::{self, AuthorizedCaller};
use crate::data_keys::DataKeys;
use crate::error::{OperationError, Result, invalid};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::shard::{Shard, blocking};
use quorate_authz::grant::GrantAction;
use quorate_core::types::kv::{KvError, KvRead, Row};
use quorate_core::types::{EpochNo, KeyId, MessageId};
use quorate_home::deletion::Opener;
use quorate_home::rows::has_level_4;
use quorate_home::search::{BuiltBlock, Search, SearchedEpoch, TextBlock};
use quorate_home::{events, read};
use quorate_http::home_api::HomeError;
use quorate_platform::system_rng;
use quorate_protocol::api::{
    SEARCH_HITS_DEFAULT, SEARCH_HITS_MAX, SEARCH_KEYS_MAX, SearchCursor, SearchMessages,
    SearchPage, SearchStop, SkippedEpoch,
};
use quorate_protocol::code::ErrorCode;
use quorate_protocol::peer::KeyRef;
use std::collections::BTreeMap;
use std::sync::Arc;

/// After this time, a turn starts no further block.
const TURN_MS_MAX: u64 = 20;
/// A request ends when its turns have taken this long.
const SCANNING_MS_MAX: u64 = 1_000;
/// A request ends after this time, so that one more wait for keys fits into its deadline.
const REQUEST_MS_MAX: u64 = 5_000;
/// Keys that a new search fetches first. Most searches need no more.
const FIRST_KEYS_MAX: usize = 16;
/// Epochs that are looked at to fill one batch of keys.
const LOOKAHEAD_EPOCHS_MAX: usize = 1_024;
/// A request ends when it has skipped this many epochs.
const SKIPPED_MAX: usize = 256;

impl LeaderOperation for SearchMessages {
    type Reply = SearchPage;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (Self { chat, body }, clock) = (self, &leader.cx.clock);
        let who =
            access::admit(&leader.access, &leader.caller, GrantAction::Search, Some(chat)).await?;
        let newest = SearchCursor { epoch: EpochNo::MAX, before: MessageId::MAX };
        let edits =
            leader.shard.view(|kv| body.edits.map_or_else(|| events::edits(kv, &chat), Ok))?;
        let mut walk = Walk {
            search: Search::new(chat, who.account(), &body).map_err(invalid)?,
            data_keys: leader.data_keys.clone(),
            shard: leader.shard.clone(),
            who,
            hits_max: body.limit.unwrap_or(SEARCH_HITS_DEFAULT).min(SEARCH_HITS_MAX),
            keys_max: body.keys_max.unwrap_or(SEARCH_KEYS_MAX).min(SEARCH_KEYS_MAX),
            is_new: body.after.is_none(),
            horizon_ms: body.horizon_ms.unwrap_or(0),
            until_ms: body.until_ms.unwrap_or(u64::MAX),
            started_ms: clock.mono(),
            scanning_ms: 0,
            is_late: false,
            failed: BTreeMap::new(),
            page: SearchPage { next: body.after.or(Some(newest)), ..SearchPage::default() },
        };
        loop {
            let turn = leader.data_keys.scans.turn(walk.who.account()).await;
            let step;
            (step, walk) = blocking(move || {
                let _turn = turn;
                (walk.take_turn(), walk)
            })
            .await?;
            match step? {
                Step::Continue => {}
                Step::Fetch(keys) => {
                    walk.page.keys_fetched += keys.len();
                    walk.failed.extend(leader.data_keys.lease_for_search(keys, &walk.who).await);
                }
                Step::Done => break,
            }
        }
        walk.note_edits(edits)?;
        let elapsed_ms = clock.mono().saturating_sub(walk.started_ms);
        metrics::histogram!("quorate_home_search_seconds").record(elapsed_ms as f64 / 1000.0);
        let page = walk.page;
        metrics::counter!("quorate_home_search_keys_total").increment(page.keys_fetched as u64);
        let reached_ms = page.next.and(page.reached_ms).map(|ms| ms.min(clock.wall()));
        Ok((leader.index, SearchPage { reached_ms, ..page }))
    }
}

enum Step {
    Continue,
    Fetch(Vec<KeyRef>),
    Done,
}

/// The progress of one request. Its position is `page.next`.
struct Walk {
    search: Search,
    data_keys: Arc<DataKeys>,
    shard: Shard,
    who: AuthorizedCaller,
    hits_max: usize,
    keys_max: usize,
    is_new: bool,
    horizon_ms: u64,
    until_ms: u64,
    started_ms: u64,
    scanning_ms: u64,
    is_late: bool,
    /// Why keys were not leased.
    failed: BTreeMap<KeyId, OperationError>,
    page: SearchPage,
}

impl Walk {
    fn take_turn(&mut self) -> Result<Step> {
        let clock = self.data_keys.cx.clock.clone();
        let began_ms = clock.mono();
        let step = loop {
            match self.advance()? {
                Step::Continue if clock.mono() < began_ms + TURN_MS_MAX => {}
                step => break step,
            }
        };
        self.scanning_ms += clock.mono() - began_ms;
        // Judged after a turn, so that a request that had to wait still makes progress.
        self.is_late =
            self.scanning_ms >= SCANNING_MS_MAX || clock.mono() >= self.started_ms + REQUEST_MS_MAX;
        Ok(match step {
            Step::Fetch(_) if self.is_late => Step::Done,
            step => step,
        })
    }

    /// Reports the epochs into which messages have moved since the chat had `since` edits.
    fn note_edits(&mut self, since: u64) -> Result<()> {
        let (epochs, edits) =
            self.shard.view(|kv| self.search.edited_epochs(kv, since, &self.page.hits))?;
        for number in epochs {
            if let Some(epoch) = self.epoch(Some(number))? {
                self.skip(&epoch, ErrorCode::RevisionMismatch);
            }
        }
        // A leader that runs 0.2.0 would refuse the field in the next request.
        self.page.edits = self.shard.view(has_level_4)?.then_some(edits);
        Ok(())
    }

    /// Returns the newest epoch up to `last` that belongs to the caller's membership.
    fn epoch(&self, last: Option<EpochNo>) -> Result<Option<SearchedEpoch>> {
        let Some(last) = last else { return Ok(None) };
        let epoch = self.shard.view(|kv| self.search.epoch(kv, last))?;
        Ok(epoch.filter(|epoch| !self.who.joined_after(epoch.number)))
    }

    /// Handles one epoch, or one block of a large epoch.
    fn advance(&mut self) -> Result<Step> {
        let at = self.page.next.take();
        let Some(epoch) = self.epoch(at.map(|at| at.epoch))? else { return Ok(Step::Done) };
        let before = at.filter(|at| at.epoch == epoch.number).map_or(MessageId::MAX, |a| a.before);
        self.page.next = Some(SearchCursor { epoch: epoch.number, before });
        self.page.reached_ms = Some(epoch.end_ms);
        if self.is_late || self.page.skipped.len() >= SKIPPED_MAX {
            return Ok(Step::Done);
        }
        if !epoch.may_match {
            return Ok(self.leave(&epoch, None));
        }
        if self.page.hits.len() >= self.hits_max || epoch.end_ms < self.horizon_ms {
            return Ok(Step::Done);
        }
        if let Some(date_ms) = self.who.dates.closed_ms(&epoch.terms) {
            return self.pass_closed(&epoch, date_ms);
        }
        let cx = &self.data_keys.cx;
        let Some(mut opener) = cx.leases.get_for_search(&epoch.key).map(|key| cx.opener(&key))
        else {
            return self.without_key(&epoch);
        };
        let rest = match self.search_block(&epoch, &mut opener, before) {
            Ok(rest) => rest,
            Err(e) => {
                quorate_net::warn_throttled!(chat = %epoch.key.chat, "cannot search an epoch: {e}");
                self.skip(&epoch, ErrorCode::Corrupt);
                None
            }
        };
        Ok(self.leave(&epoch, rest))
    }

    /// Jumps over the closed epochs that end with `epoch`, and reports the newest before `until_ms`.
    fn pass_closed(&mut self, epoch: &SearchedEpoch, date_ms: u64) -> Result<Step> {
        let (dates, chat) = (self.who.dates, epoch.key.chat);
        let mut next = self.shard.view(|kv| dates.epoch_before(kv, &chat, epoch.number))?;
        if date_ms < self.until_ms {
            self.page.older_ms = self.page.older_ms.max(Some(date_ms));
        } else {
            let end = self.shard.view(|kv| read::first_epoch(kv, &chat, 0, self.until_ms))?;
            next = next.max(end.min(epoch.number).checked_sub(1));
        }
        self.page.next = next.map(|epoch| SearchCursor { epoch, before: MessageId::MAX });
        Ok(Step::Continue)
    }

    /// Continues in `epoch` below the id `rest`, or else in the epoch before it.
    fn leave(&mut self, epoch: &SearchedEpoch, rest: Option<MessageId>) -> Step {
        self.page.next = match rest {
            Some(before) => Some(SearchCursor { epoch: epoch.number, before }),
            None => epoch.previous().map(|epoch| SearchCursor { epoch, before: MessageId::MAX }),
        };
        Step::Continue
    }

    fn skip(&mut self, epoch: &SearchedEpoch, code: ErrorCode) {
        let skipped = SkippedEpoch { epoch: epoch.number, opened_ms: epoch.opened_ms, code };
        if self.page.skipped.last() != Some(&skipped) {
            metrics::counter!("quorate_home_search_skipped_total").increment(1);
            self.page.skipped.push(skipped);
        }
    }

    /// Adds the hits below the id `before`. Returns the id below which the epoch may have more.
    fn search_block(
        &mut self,
        epoch: &SearchedEpoch,
        opener: &mut Opener,
        before: MessageId,
    ) -> Result<Option<MessageId>, KvError> {
        let cached = self.data_keys.scans.blocks.lock().get(epoch);
        let source = if cached.is_some() { "cache" } else { "records" };
        metrics::counter!("quorate_home_search_blocks_total", "source" => source).increment(1);
        let (block, mut rest) = match cached {
            Some(block) => (block, None),
            None => {
                let kv = LatestState(&self.shard);
                let BuiltBlock { block, rest, unopened } =
                    TextBlock::build(&kv, epoch, opener, before, &mut system_rng())?;
                let block = Arc::new(block);
                if let Some(message) = unopened {
                    let KeyRef { chat, key_id } = epoch.key;
                    if read::current_key(&kv, &chat, epoch.number)? != Some(key_id) {
                        // A deletion has replaced the key, so start again with the new one.
                        return Ok(Some(before));
                    }
                    quorate_net::warn_throttled!(%chat, id = message, "cannot decrypt a record");
                    metrics::counter!("quorate_home_corrupt_records_total").increment(1);
                    self.skip(epoch, ErrorCode::Corrupt);
                } else if before == MessageId::MAX && rest.is_none() {
                    self.data_keys.scans.blocks.lock().insert(epoch, block.clone());
                }
                (block, rest)
            }
        };
        let Self { search, shard, page, hits_max, .. } = self;
        search.scan(&block, opener, before, |hit| {
            if !LatestState(shard).view(|kv| search.is_shown(kv, &hit))? {
                return Ok(true);
            }
            // The cursor comes from a hit, so it reveals no match in a hidden message.
            if let Some(last) = page.hits.last().filter(|_| page.hits.len() >= *hits_max) {
                rest = Some(last.id);
                return Ok(false);
            }
            page.hits.push(hit);
            Ok(true)
        })?;
        Ok(rest)
    }

    /// Asks for the key of `epoch`, or reports why that failed.
    fn without_key(&mut self, epoch: &SearchedEpoch) -> Result<Step> {
        // Only the leader may lease keys. The next one repeats the request.
        self.shard.led()?;
        let Some(error) = self.failed.remove(&epoch.key.key_id) else {
            let keys = self.missing_keys(epoch)?;
            return Ok(if keys.is_empty() { Step::Done } else { Step::Fetch(keys) });
        };
        let stop = |code, detail, retry_ms| Some(SearchStop { code, detail, retry_ms });
        let error = HomeError::from(error);
        match error {
            HomeError::Spent { detail, retry_ms, account: true } => {
                self.page.stopped = stop(ErrorCode::AccountBudget, detail, Some(retry_ms));
            }
            HomeError::Spent { detail, retry_ms, account: false } => {
                self.page.stopped = stop(ErrorCode::CustodianBudget, detail, Some(retry_ms));
            }
            HomeError::Denied { .. } => return Err(error.into()),
            HomeError::Quorum { problem, .. } if problem.unreachable.is_empty() => {
                self.skip(epoch, ErrorCode::QuorumRefused);
            }
            HomeError::Quorum { .. } => self.skip(epoch, ErrorCode::QuorumUnreachable),
            _ => self.skip(epoch, ErrorCode::Unavailable),
        }
        Ok(if self.page.stopped.is_some() { Step::Done } else { self.leave(epoch, None) })
    }

    /// Returns the key of `first` and the next ones that the walk will need, as far as it may.
    fn missing_keys(&self, first: &SearchedEpoch) -> Result<Vec<KeyRef>> {
        let mut keys_max = self.keys_max - self.page.keys_fetched;
        if self.is_new && self.page.keys_fetched == 0 {
            keys_max = keys_max.min(FIRST_KEYS_MAX);
        }
        let (mut keys, mut last) = (vec![first.key], first.previous());
        for _ in 0..LOOKAHEAD_EPOCHS_MAX {
            let Some(epoch) = self.epoch(last.filter(|_| keys.len() < keys_max))? else { break };
            if epoch.end_ms < self.horizon_ms || self.who.dates.closed_ms(&epoch.terms).is_some() {
                break;
            }
            if epoch.may_match
                && !self.failed.contains_key(&epoch.key.key_id)
                && self.data_keys.cx.leases.get_for_search(&epoch.key).is_none()
            {
                keys.push(epoch.key);
            }
            last = epoch.previous();
        }
        keys.truncate(keys_max);
        Ok(keys)
    }
}

/// Takes a new view of a shard for each read, because a view delays the shard's writes.
struct LatestState<'a>(&'a Shard);

impl LatestState<'_> {
    fn view<T>(&self, read: impl FnMut(&dyn KvRead) -> Result<T, KvError>) -> Result<T, KvError> {
        self.0.view(read).map_err(|e| KvError(e.to_string()))
    }
}

impl KvRead for LatestState<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.view(|kv| kv.get(key))
    }
    fn scan(&self, from: &[u8], to: &[u8], max: usize, back: bool) -> Result<Vec<Row>, KvError> {
        self.view(|kv| kv.scan(from, to, max, back))
    }
}
