//! Searches several chats, and merges their hits by time (`docs/chats.md`).
//!
//! All chats go back in time together, so that recent hits need only recent keys.

use super::{Client, ClientError};
use crate::accounts::now_ms;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesOrdered;
use quorate_authz::grant::GRANT_CHATS_MAX;
use quorate_core::types::ChatId;
use quorate_platform::join_few;
use quorate_protocol::api::{
    SEARCH_HITS_DEFAULT, SEARCH_HITS_MAX, SEARCH_KEYS_MAX, SearchCursor, SearchHit, SearchMessages,
    SearchPage, SearchRequest, SearchStop, SkippedEpoch,
};
use quorate_protocol::operation::Access;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How far one step goes back in several chats.
const WINDOW_MS: u64 = 90 * 24 * 60 * 60 * 1000;
/// A search that is not exhaustive leaves a home after the step that passes so many keys there.
const KEYS_MAX: usize = 1_024;
/// Replies in a row that bring a chat no further. Then the home is taken to be faulty.
const STALLS_MAX: u32 = 8;
/// The default of [`Search::time_per_home`].
const TIME_PER_HOME: Duration = Duration::from_secs(3 * 60);
const TIME_PER_HOME_EXHAUSTIVE: Duration = Duration::from_secs(60 * 60);
/// Hits of one home among several that may turn out false. Then the home is taken to be faulty.
const DISCARDS_MAX: u32 = 8;

/// What to search for. The words and filters are those of [`SearchRequest`].
#[derive(Clone, Debug)]
pub struct SearchOptions {
    /// Its `limit`, `horizon_ms`, `keys_max`, `after` and `edits` are ignored.
    pub filter: SearchRequest,
    /// Most hits, in all chats together.
    pub limit: usize,
    /// Go on after 1,024 keys at a home, and in chats that need more than 256 for 90 days.
    pub exhaustive: bool,
}

impl SearchOptions {
    /// Looks for the newest 20 messages with these words, of any sender and date.
    pub fn new(words: &str) -> Self {
        let filter = SearchRequest { words: words.to_owned(), ..SearchRequest::default() };
        Self { filter, limit: SEARCH_HITS_DEFAULT, exhaustive: false }
    }
}

/// Why a search ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchEnd {
    /// Nothing is left, except the [gaps](Search::gaps) and [older dates](Search::older_ms).
    Finished,
    /// It has returned `limit` hits, and there may be more.
    Limit,
    /// It has fetched as many keys as a search may that is not exhaustive.
    Keys,
    /// Custodians release no more keys now. A later step continues the search.
    Refused(SearchStop),
}

/// A part of a chat that a search left out.
#[derive(Clone, Debug)]
pub enum SearchGap {
    /// The home could not search this epoch. With `revision_mismatch`, a message was edited meanwhile.
    Epoch(SkippedEpoch),
    /// The chat has too many keys for its time, or one home among several has used its keys.
    TooManyKeys {
        /// Messages that were stored before this time were not searched.
        before_ms: u64,
    },
    /// The home refused to search the chat, or the rest of it.
    Failed(ClientError),
    /// One home among several reports that custodians release no more keys now.
    Refused(SearchStop),
}

/// A search in progress. Call [`Search::step`] until [`Search::end`] returns a reason.
pub struct Search {
    /// The client of each home that is asked.
    clients: Vec<Client>,
    filter: SearchRequest,
    time_per_home: Duration,
    state: SearchState,
}

impl Client {
    /// Prepares a search of these chats. The home gets a grant for each of them.
    ///
    /// It covers the last 30 days, and the dates of [`Self::with_old`].
    pub fn search(&self, chats: &[ChatId], options: SearchOptions) -> Search {
        Search::new(vec![(self.clone(), chats.to_vec())], options)
    }
}

impl Search {
    /// Prepares a search of chats at several homes.
    ///
    /// A home gets the words only if it has a chat here, and grants only for its own chats.
    /// For all chats of an account, take them from [`Homes::search_scope`](crate::Homes::search_scope).
    pub fn new(mut chats: Vec<(Client, Vec<ChatId>)>, options: SearchOptions) -> Self {
        chats.retain(|(_, chats)| !chats.is_empty());
        let (mut clients, mut homes) = (Vec::new(), BTreeMap::new());
        for (client, chats) in chats {
            homes.extend(chats.into_iter().map(|chat| (chat, clients.len())));
            clients.push(client.collector().with_small_replies());
        }
        let all = Vec::from_iter(homes.keys().copied());
        let mut state = SearchState::new(&all, options.limit, options.exhaustive, now_ms());
        state.assign_homes(&homes);
        let time_per_home =
            if options.exhaustive { TIME_PER_HOME_EXHAUSTIVE } else { TIME_PER_HOME };
        Self { clients, filter: options.filter, time_per_home, state }
    }

    /// Returns how long all steps together wait for each home; `None` if there is only one.
    ///
    /// The default is 3 minutes, or an hour if the search is exhaustive.
    pub fn time_per_home(&self) -> Option<Duration> {
        (self.clients.len() > 1).then_some(self.time_per_home)
    }

    /// Changes [`Self::time_per_home`].
    pub fn set_time_per_home(&mut self, time: Duration) {
        self.time_per_home = time;
    }

    /// Takes back a hit in `chat` whose message is gone, or does not match.
    ///
    /// Otherwise one home's false hits could use up the limit, and hide those of the others.
    /// Returns whether another [`Self::step`] is due, which it never is with a single home.
    pub fn discard_hit(&mut self, chat: ChatId) -> bool {
        self.state.discard_hit(chat)
    }

    /// Goes further back, and returns the next hits, newest first. There may be none.
    ///
    /// A hit has no text: read it with [`Client::message`]. It may have changed meanwhile.
    /// A chat that its home refuses becomes a gap, unless all are refused. Among several homes,
    /// so do the chats of one that fails. After an error, the step can be repeated.
    /// A home that is refused keys is asked again only after [`SearchEnd::Refused`].
    pub async fn step(&mut self) -> Result<Vec<(ChatId, SearchHit)>, ClientError> {
        self.state.resume();
        let horizon_ms = self.state.horizon_ms();
        let (due, mut asked) = (self.state.due(horizon_ms), Vec::new());
        for home in 0..self.clients.len() {
            let is_there = |n: &usize| self.state.chats[*n].home == home;
            asked.push(self.ask(home, due.iter().copied().filter(is_there).collect(), horizon_ms));
        }
        let replies = join_few(asked).await;
        for (home, (replies, waited)) in replies.into_iter().enumerate() {
            self.state.homes[home].waited += waited;
            for (n, reply) in replies {
                match reply {
                    Ok(page) => self.state.record(n, horizon_ms, page),
                    Err(e @ ClientError::Problem(_)) => self.state.chats[n].failure = Some(e),
                    Err(e) if self.clients.len() == 1 => return Err(e),
                    Err(e) => {
                        let open = self.state.chats.iter_mut().filter(|chat| chat.is_open());
                        for chat in open.filter(|chat| chat.home == home) {
                            chat.failure = Some(e.clone());
                        }
                    }
                }
            }
        }
        match self.state.total_failure() {
            Some(e) => Err(e),
            None => Ok(self.state.take_hits()),
        }
    }

    /// Gets the next page of the `due` chats of one home, until it fails or custodians refuse.
    ///
    /// Also returns how long that took.
    async fn ask(
        &self,
        home: usize,
        due: Vec<usize>,
        horizon_ms: Option<u64>,
    ) -> (Vec<(usize, Result<SearchPage, ClientError>)>, Duration) {
        let (client, mut all) = (&self.clients[home], Vec::new());
        let (has_others, began) = (self.clients.len() > 1, Instant::now());
        let late = || {
            let seconds = self.time_per_home.as_secs();
            let detail = format!("the home did not finish the search within {seconds} s");
            client.labelled(ClientError::Unknown { detail })
        };
        for group in due.chunks(GRANT_CHATS_MAX) {
            let waited = self.state.homes[home].waited + began.elapsed();
            let time_left = self.time_per_home.saturating_sub(waited);
            if has_others && time_left.is_zero() {
                all.push((group[0], Err(late())));
                break;
            }
            // Under one grant, the home fetches the keys of all these chats together.
            let access = Access::search(group.iter().map(|n| self.state.chats[*n].id).collect());
            let mut calls = Vec::new();
            for &n in group {
                let operation = self.state.request(n, horizon_ms, &self.filter);
                let access = Some(access.clone());
                calls.push(async move { client.call_under(&operation, access).await });
            }
            let wait_max = has_others.then_some(client.attempt_time_max());
            let replies = tokio::select! {
                biased;
                replies = collect_replies(calls, wait_max) => replies,
                e = client.until_unreachable(), if has_others => vec![Err(e)],
                () = tokio::time::sleep(time_left), if has_others => vec![Err(late())],
            };
            let mut is_last = false;
            for (&n, reply) in group.iter().zip(replies) {
                is_last |= match &reply {
                    Ok(page) => page.stopped.is_some(),
                    Err(e) => !matches!(e, ClientError::Problem(_)),
                };
                all.push((n, reply));
            }
            if is_last {
                break;
            }
        }
        (all, began.elapsed())
    }

    /// Steps until the search ends, and returns all further hits.
    pub async fn finish(&mut self) -> Result<Vec<(ChatId, SearchHit)>, ClientError> {
        let mut hits = self.step().await?;
        while self.end().is_none() {
            hits.extend(self.step().await?);
        }
        Ok(hits)
    }

    /// Returns why the search has ended, if it has.
    pub fn end(&self) -> Option<SearchEnd> {
        self.state.end()
    }

    /// Everything that was stored after this time has been searched, except the gaps.
    ///
    /// `None` means all dates that are open. An imported message counts as stored at its import.
    pub fn reached_ms(&self) -> Option<u64> {
        self.state.chats.iter().filter(|chat| chat.is_open()).map(|chat| chat.reached_ms).max()
    }

    /// Returns the latest date that was left out because it is not open, as the homes report it.
    pub fn older_ms(&self) -> Option<u64> {
        self.state.chats.iter().filter_map(|chat| chat.older_ms).max()
    }

    /// Counts the keys that the home has fetched for this search.
    pub fn keys_fetched(&self) -> usize {
        self.state.keys
    }

    /// Lists what the search has left out so far.
    pub fn gaps(&self) -> Vec<(ChatId, SearchGap)> {
        let mut gaps = Vec::new();
        for chat in &self.state.chats {
            let epochs = chat.skipped.iter().cloned().map(SearchGap::Epoch);
            let before_ms = chat.reached_ms;
            let is_halted = chat.is_open() && self.state.is_halted(chat);
            let rest = match &self.state.homes[chat.home].refused {
                Some(stop) if is_halted => Some(SearchGap::Refused(stop.clone())),
                _ if is_halted || chat.is_postponed => Some(SearchGap::TooManyKeys { before_ms }),
                _ => None,
            };
            let failure = chat.failure.clone().map(SearchGap::Failed);
            gaps.extend(epochs.chain(rest).chain(failure).map(|gap| (chat.id, gap)));
        }
        gaps
    }
}

/// Returns the replies in order. If one takes longer than `wait_max`, an error ends the list.
async fn collect_replies<F: Future<Output = Result<SearchPage, ClientError>>>(
    calls: Vec<F>,
    wait_max: Option<Duration>,
) -> Vec<Result<SearchPage, ClientError>> {
    let Some(wait) = wait_max else { return join_all(calls).await };
    let (mut calls, mut replies) = (FuturesOrdered::from_iter(calls), Vec::new());
    while !calls.is_empty() {
        let Ok(reply) = tokio::time::timeout(wait, calls.next()).await else {
            let detail = format!("the home did not answer within {} s", wait.as_secs());
            replies.push(Err(ClientError::Unknown { detail }));
            break;
        };
        replies.extend(reply);
    }
    replies
}

/// The decisions of a search, without I/O.
struct SearchState {
    chats: Vec<ChatProgress>,
    /// Hits that may still be returned.
    wanted: usize,
    exhaustive: bool,
    /// Keys of all homes together.
    keys: usize,
    /// Never empty.
    homes: Vec<HomeProgress>,
}

/// What one home has reported. A home can lie, so this limits only its own chats.
#[derive(Default)]
struct HomeProgress {
    keys: usize,
    refused: Option<SearchStop>,
    /// The time that its replies took. The waits for other homes do not count.
    waited: Duration,
    discards: u32,
}

#[derive(Default)]
struct ChatProgress {
    id: ChatId,
    /// The index in [`SearchState::homes`] and [`Search::clients`].
    home: usize,
    after: Option<SearchCursor>,
    /// With this, the home notices a message that an edit has moved behind `after`.
    edits: Option<u64>,
    reached_ms: u64,
    older_ms: Option<u64>,
    /// Hits that were not returned yet, because another chat may have newer ones.
    hits: Vec<SearchHit>,
    skipped: Vec<SkippedEpoch>,
    /// Keys that were fetched since the chat last arrived at a horizon.
    window_keys: usize,
    stalls: u32,
    is_finished: bool,
    /// Anybody can give a chat many epochs, and that must not keep the others from their turn.
    is_postponed: bool,
    failure: Option<ClientError>,
}

impl ChatProgress {
    fn is_open(&self) -> bool {
        !self.is_finished && !self.is_postponed && self.failure.is_none()
    }

    /// Whether its further hits could be among the next `wanted`.
    fn is_pending(&self, wanted: usize) -> bool {
        self.is_open() && self.hits.len() < wanted
    }
}

impl SearchState {
    fn new(chats: &[ChatId], wanted: usize, exhaustive: bool, now_ms: u64) -> Self {
        let distinct = std::collections::BTreeSet::from_iter(chats.iter().copied());
        let start = |id| ChatProgress { id, reached_ms: now_ms, ..ChatProgress::default() };
        let chats = distinct.into_iter().map(start).collect();
        Self { chats, wanted, exhaustive, keys: 0, homes: vec![HomeProgress::default()] }
    }

    fn assign_homes(&mut self, homes: &BTreeMap<ChatId, usize>) {
        for chat in &mut self.chats {
            chat.home = homes[&chat.id];
        }
        let count = homes.values().max().map_or(1, |last| last + 1);
        self.homes.resize_with(count, HomeProgress::default);
    }

    /// Forgets the refusals, unless other homes can still go on.
    fn resume(&mut self) {
        if self.homes.len() == 1 || matches!(self.end(), Some(SearchEnd::Refused(_))) {
            self.homes.iter_mut().for_each(|home| home.refused = None);
        }
    }

    fn is_interrupted(&self, home: &HomeProgress) -> bool {
        home.refused.is_some() || self.is_out_of_keys(home)
    }

    /// Whether the other homes go on without this chat's home.
    fn is_halted(&self, chat: &ChatProgress) -> bool {
        self.homes.len() > 1 && self.is_interrupted(&self.homes[chat.home])
    }

    fn is_active(&self, chat: &ChatProgress) -> bool {
        chat.is_pending(self.wanted) && !self.is_halted(chat)
    }

    /// No hit that is still to be found is newer than this.
    fn frontier_ms(&self) -> Option<u64> {
        self.chats.iter().filter(|c| self.is_active(c)).map(|c| c.reached_ms).max()
    }

    /// A single chat has no other to keep pace with, so it saves the round trips.
    fn horizon_ms(&self) -> Option<u64> {
        let frontier_ms = self.frontier_ms().filter(|_| self.chats.len() > 1)?;
        Some(frontier_ms.saturating_sub(WINDOW_MS))
    }

    fn due(&self, horizon_ms: Option<u64>) -> Vec<usize> {
        let is_due = |chat: &ChatProgress| {
            self.is_active(chat) && chat.reached_ms >= horizon_ms.unwrap_or(0)
        };
        (0..self.chats.len()).filter(|n| is_due(&self.chats[*n])).collect()
    }

    fn request(&self, n: usize, horizon_ms: Option<u64>, filter: &SearchRequest) -> SearchMessages {
        let chat = &self.chats[n];
        let body = SearchRequest {
            horizon_ms,
            limit: Some((self.wanted - chat.hits.len()).min(SEARCH_HITS_MAX)),
            keys_max: Some(SEARCH_KEYS_MAX - chat.window_keys),
            after: chat.after,
            edits: chat.after.and(chat.edits),
            ..filter.clone()
        };
        SearchMessages { chat: chat.id, body }
    }

    fn record(&mut self, n: usize, horizon_ms: Option<u64>, page: SearchPage) {
        let chat = &mut self.chats[n];
        // The home counts only whole epochs. The last hit shows how far it got within one.
        let passed = page.reached_ms.into_iter().chain(page.hits.last().map(|hit| hit.stored_ms));
        let reached_ms = passed.fold(chat.reached_ms, u64::min);
        let is_further =
            reached_ms < chat.reached_ms || chat.after.is_none_or(|after| page.next < Some(after));
        chat.stalls = if is_further || page.stopped.is_some() { 0 } else { chat.stalls + 1 };
        if chat.stalls >= STALLS_MAX {
            chat.failure = Some(ClientError::malformed("a search", "it does not advance"));
        }
        (chat.after, chat.edits, chat.reached_ms) = (page.next, page.edits, reached_ms);
        chat.is_finished = page.next.is_none();
        chat.older_ms = chat.older_ms.max(page.older_ms);
        chat.hits.extend(page.hits);
        chat.skipped.extend(page.skipped);
        let is_behind = !chat.is_finished && horizon_ms.is_some_and(|ms| reached_ms >= ms);
        let keys = page.keys_fetched.min(SEARCH_KEYS_MAX);
        chat.window_keys = if is_behind { chat.window_keys + keys } else { 0 };
        if chat.window_keys >= SEARCH_KEYS_MAX {
            (chat.is_postponed, chat.window_keys) = (page.stopped.is_none(), 0);
        }
        self.keys += keys;
        let home = &mut self.homes[chat.home];
        home.keys += keys;
        home.refused = home.refused.take().or(page.stopped);
    }

    fn discard_hit(&mut self, id: ChatId) -> bool {
        let found = self.chats.iter().find(|chat| chat.id == id).map(|chat| chat.home);
        let Some(home) = found.filter(|_| self.homes.len() > 1) else { return false };
        self.wanted += 1;
        self.homes[home].discards += 1;
        if self.homes[home].discards > DISCARDS_MAX {
            let failure = ClientError::malformed("a search", "too many of its hits do not exist");
            for chat in self.chats.iter_mut().filter(|chat| chat.home == home) {
                chat.hits.clear();
                chat.failure = Some(failure.clone());
            }
        }
        true
    }

    /// Returns an error if no chat could be searched at all, and lets all be asked again.
    fn total_failure(&mut self) -> Option<ClientError> {
        if !self.chats.iter().all(|chat| chat.failure.is_some() && chat.after.is_none()) {
            return None;
        }
        self.chats.iter_mut().fold(None, |first, chat| first.or(chat.failure.take()))
    }

    fn take_hits(&mut self) -> Vec<(ChatId, SearchHit)> {
        if self.exhaustive && self.frontier_ms().is_none() {
            self.chats.iter_mut().for_each(|chat| chat.is_postponed = false);
        }
        // An interrupted search returns what it has, although newer hits may be missing.
        let is_interrupted = self.homes.iter().all(|home| self.is_interrupted(home));
        let from_ms = self.frontier_ms().filter(|_| !is_interrupted).unwrap_or(0);
        let mut ready = Vec::new();
        for (n, chat) in self.chats.iter_mut().enumerate() {
            ready.extend(chat.hits.extract_if(.., |hit| hit.at_ms >= from_ms).map(|hit| (n, hit)));
        }
        ready.sort_by_key(|(_, hit)| Reverse((hit.at_ms, hit.id)));
        for (n, hit) in ready.split_off(self.wanted.min(ready.len())) {
            self.chats[n].hits.push(hit);
        }
        self.wanted -= ready.len();
        ready.into_iter().map(|(n, hit)| (self.chats[n].id, hit)).collect()
    }

    fn is_out_of_keys(&self, home: &HomeProgress) -> bool {
        !self.exhaustive && home.keys >= KEYS_MAX
    }

    fn end(&self) -> Option<SearchEnd> {
        let open = || self.chats.iter().filter(|chat| chat.is_open());
        if self.chats.iter().all(|chat| !chat.is_open() && chat.hits.is_empty()) {
            Some(SearchEnd::Finished)
        } else if self.wanted == 0 {
            Some(SearchEnd::Limit)
        } else if open().any(|chat| !self.is_interrupted(&self.homes[chat.home])) {
            None
        } else if let Some(stop) = open().find_map(|chat| self.homes[chat.home].refused.clone()) {
            Some(SearchEnd::Refused(stop))
        } else {
            open().next().is_some().then_some(SearchEnd::Keys)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::AccountId;
    use quorate_protocol::code::ErrorCode;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    const NOW_MS: u64 = 10_000 * DAY_MS;

    /// A chat's epochs, oldest first: when each closed, and the date of its hit.
    type Epochs = Vec<(u64, Option<u64>)>;

    /// Makes `count` epochs up to now. Each `hit_every`-th has a hit.
    fn epochs(count: u64, apart_ms: u64, hit_every: u64) -> Epochs {
        let epoch = |age| (NOW_MS - age * apart_ms, age % hit_every == 0);
        (1..=count).rev().map(epoch).map(|(at, has_hit)| (at, has_hit.then_some(at))).collect()
    }

    /// Answers as a home without leases does.
    fn answer(epochs: &Epochs, request: &SearchRequest) -> SearchPage {
        let mut page = SearchPage::default();
        let end = request.after.map_or(epochs.len(), |after| after.epoch as usize + 1);
        for (n, &(stored_ms, hit)) in epochs[..end].iter().enumerate().rev() {
            let (epoch, id, account) = (n as u32, n as u64, AccountId([0; 32]));
            if Some(stored_ms) < request.horizon_ms
                || Some(page.keys_fetched) == request.keys_max
                || Some(page.hits.len()) == request.limit
            {
                page.next = Some(SearchCursor { epoch, before: u64::MAX });
                page.reached_ms = Some(stored_ms);
                break;
            }
            page.keys_fetched += 1;
            let found = |at_ms| SearchHit { id, revision: 0, account, epoch, stored_ms, at_ms };
            page.hits.extend(hit.map(found));
        }
        page
    }

    /// Returns the dates of the hits, and the final state.
    fn run(chats: &[Epochs], limit: usize, exhaustive: bool) -> (Vec<u64>, SearchState) {
        let ids = Vec::from_iter((0..chats.len()).map(|n| ChatId([n as u8; 32])));
        let (mut state, mut dates) = (SearchState::new(&ids, limit, exhaustive, NOW_MS), vec![]);
        while state.end().is_none() {
            let horizon_ms = state.horizon_ms();
            for n in state.due(horizon_ms) {
                let request = state.request(n, horizon_ms, &SearchRequest::default());
                state.record(n, horizon_ms, answer(&chats[n], &request.body));
            }
            dates.extend(state.take_hits().iter().map(|(_, hit)| hit.at_ms));
        }
        (dates, state)
    }

    #[test]
    fn hits_of_all_chats_come_newest_first_and_need_only_their_keys() {
        let imported = vec![(NOW_MS - 2, Some(DAY_MS)), (NOW_MS - 1, Some(2 * DAY_MS))];
        let chats = [epochs(300, 7 * DAY_MS, 9), epochs(40, 50 * DAY_MS, 2), imported, vec![]];
        let mut all = Vec::from_iter(chats.iter().flatten().filter_map(|(_, hit)| *hit));
        all.sort_by_key(|at| Reverse(*at));
        let (dates, state) = run(&chats, 500, false);
        assert_eq!((&dates, state.end(), state.keys), (&all, Some(SearchEnd::Finished), 342));
        let (dates, state) = run(&chats, 3, false);
        assert_eq!((&dates[..], state.end()), (&all[..3], Some(SearchEnd::Limit)));
        assert!(state.keys < 40, "{}", state.keys);
    }

    #[test]
    fn only_an_exhaustive_search_goes_on_after_its_keys() {
        let chats = vec![epochs(200, 7 * DAY_MS, 200); 10];
        let (dates, state) = run(&chats, 20, false);
        assert_eq!((dates.len(), state.end()), (0, Some(SearchEnd::Keys)));
        assert!((KEYS_MAX..KEYS_MAX + 140).contains(&state.keys), "{}", state.keys);
        let (dates, state) = run(&chats, 20, true);
        assert_eq!((dates.len(), state.end()), (10, Some(SearchEnd::Finished)));
    }

    #[test]
    fn a_chat_with_an_epoch_for_each_message_does_not_use_up_the_keys() {
        let chats = [epochs(2_000, 1, 2_000), epochs(100, 7 * DAY_MS, 100)];
        let (dates, state) = run(&chats, 20, false);
        assert_eq!((dates.len(), state.keys, state.chats[0].is_postponed), (1, 356, true));
        let (dates, state) = run(&chats, 20, true);
        assert_eq!((dates.len(), state.keys, state.chats[0].is_postponed), (2, 2_100, false));
    }

    /// Searches a chat at an honest home, and one at a home that always replies with `page`.
    fn run_beside(page: &SearchPage) -> (usize, Search) {
        let (ids, honest) = ([ChatId([0; 32]), ChatId([1; 32])], epochs(100, 7 * DAY_MS, 10));
        let (mut state, mut hits) = (SearchState::new(&ids, 20, false, NOW_MS), 0);
        state.assign_homes(&BTreeMap::from([(ids[0], 0), (ids[1], 1)]));
        while state.end().is_none() {
            state.resume();
            let horizon_ms = state.horizon_ms();
            for n in state.due(horizon_ms) {
                let request = state.request(n, horizon_ms, &SearchRequest::default());
                let mut reply = if n == 0 { answer(&honest, &request.body) } else { page.clone() };
                reply.reached_ms = reply.reached_ms.or(horizon_ms.map(|ms| ms - 1));
                state.record(n, horizon_ms, reply);
            }
            hits += state.take_hits().len();
        }
        let (filter, time_per_home) = (SearchRequest::default(), TIME_PER_HOME);
        (hits, Search { clients: Vec::new(), filter, time_per_home, state })
    }

    #[test]
    fn a_refusal_at_one_home_leaves_out_only_its_chats() {
        let next = Some(SearchCursor { epoch: 5, before: 9 });
        let stop =
            SearchStop { code: ErrorCode::AccountBudget, detail: "no".into(), retry_ms: None };
        let page = SearchPage { next, stopped: Some(stop.clone()), ..SearchPage::default() };
        let (hits, mut search) = run_beside(&page);
        assert_eq!((hits, search.end()), (10, Some(SearchEnd::Refused(stop))));
        assert!(matches!(search.gaps()[..], [(ChatId([1, ..]), SearchGap::Refused(_))]));
        search.state.resume();
        assert_eq!(search.state.due(None), [1]);
    }

    #[test]
    fn one_home_cannot_use_up_the_keys_of_another() {
        let next = Some(SearchCursor { epoch: 5, before: 9 });
        let page = SearchPage { next, keys_fetched: usize::MAX, ..SearchPage::default() };
        let (hits, search) = run_beside(&page);
        assert_eq!((hits, search.end()), (10, Some(SearchEnd::Keys)));
        assert!(matches!(search.gaps()[..], [(ChatId([1, ..]), SearchGap::TooManyKeys { .. })]));
    }

    #[tokio::test]
    async fn a_home_that_hangs_fails_and_keeps_its_earlier_replies() {
        let call = |hangs: bool| async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            Ok::<_, ClientError>(SearchPage::default())
        };
        let wait_max = Some(Duration::from_millis(10));
        let replies = collect_replies(vec![call(false), call(true)], wait_max).await;
        assert!(matches!(replies[..], [Ok(_), Err(ClientError::Unknown { .. })]));
    }

    #[test]
    fn a_step_passes_on_the_edits_of_the_previous_one() {
        let mut state = SearchState::new(&[ChatId([1; 32])], 20, true, NOW_MS);
        let next = Some(SearchCursor { epoch: 5, before: 9 });
        state.record(0, None, SearchPage { next, edits: Some(7), ..SearchPage::default() });
        assert_eq!(state.request(0, None, &SearchRequest::default()).body.edits, Some(7));
    }

    #[test]
    fn a_home_that_never_advances_ends_the_search() {
        let mut state = SearchState::new(&[ChatId([1; 32])], 20, true, NOW_MS);
        let next = Some(SearchCursor { epoch: 5, before: 9 });
        for _ in 0..=STALLS_MAX {
            assert_eq!(state.end(), None);
            state.record(0, None, SearchPage { next, ..SearchPage::default() });
        }
        assert!(state.end().is_some() && state.chats[0].failure.is_some());
    }
}
