//! Fetches and leases data keys for many readers with few requests.
//!
//! Requests for the same key under the same grant share one answer. Requests for different keys
//! under one grant are batched, up to [`KEYS_MAX`]. Searches have their own queue, so they delay no reader.

use crate::access::HeldGrant;
use crate::context::Context;
use crate::context::leases::LeasedKey;
use crate::data_keys::collect::{
    Authority, KeySplit, LeaseKey, UnleasedKey, gather, new_lease_key,
};
use crate::error::{OperationError, Result, not_done};
use crate::shard::sleep_ms;
use quorate_authz::grant::{GrantHash, GrantRefusal};
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, KeyId};
use quorate_home::lease::NewLease;
use quorate_home::quorum::{KEYS_MAX, NoQuorum, join_names};
use quorate_http::home_api::HomeError;
use quorate_platform::panics;
use quorate_protocol::peer::{KeyRef, Reason, Refusal};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// The smallest capacity of the queue of key requests.
pub const QUEUE_MIN: usize = 16_384;
/// Its capacity for each collection that may run at once.
pub const QUEUED_PER_JOB: usize = 512;
/// How long a search's key waits for those of the other chats that its client searches.
const SEARCH_BATCHING_MS: u64 = 10;
/// How long one lease key is used.
const LEASE_KEY_MS_MAX: u64 = 600_000;

pub struct KeyRequest {
    pub key: KeyRef,
    pub reason: Reason,
    pub grant: HeldGrant,
    pub done: oneshot::Sender<Result<LeasedKey>>,
}

type Results = Vec<(KeyId, Result<LeasedKey>)>;

/// Includes the grant, because a key may be refused under one grant and released under another.
type FetchId = (GrantHash, KeyId);

/// Keys that are requested together.
struct Batch {
    grant: HeldGrant,
    reason: Reason,
    keys: Vec<KeyRef>,
}
type Batches = BTreeMap<(GrantHash, Reason), Batch>;

/// Serves the key requests of searches and all others, until the node stops.
pub async fn run(
    cx: Arc<Context>,
    requests: mpsc::Receiver<KeyRequest>,
    searches: mpsc::Receiver<KeyRequest>,
) {
    tokio::join!(serve(&cx, requests, 0), serve(&cx, searches, SEARCH_BATCHING_MS));
}

async fn serve(cx: &Arc<Context>, mut requests: mpsc::Receiver<KeyRequest>, batching_ms: u64) {
    let mut lease_key: Option<(u64, Arc<LeaseKey>)> = None;
    let mut waiting: HashMap<FetchId, Vec<KeyRequest>> = HashMap::new();
    let mut jobs: JoinSet<(GrantHash, Results)> = JoinSet::new();
    let jobs_max = cx.config.limits.key_fetches_max;
    loop {
        if jobs.len() >= jobs_max && !requests.is_empty() {
            quorate_net::limits::warn_at_limit("limits.key_fetches_max", jobs_max);
        }
        let mut batches = Batches::new();
        tokio::select! {
            () = cx.stop.cancelled() => return,
            request = requests.recv(), if jobs.len() < jobs_max => match request {
                Some(request) => enqueue(&mut waiting, request, &mut batches),
                None => return,
            },
            Some(Ok((grant, results))) = jobs.join_next(), if !jobs.is_empty() => {
                for (key, result) in results {
                    for request in waiting.remove(&(grant, key)).unwrap_or_default() {
                        let _ = request.done.send(result.clone());
                    }
                }
            }
        }
        if batching_ms > 0 && !batches.is_empty() && requests.len() + 1 < KEYS_MAX {
            sleep_ms(batching_ms).await;
        }
        while !batches.is_empty() && batches.values().all(|f| f.keys.len() < KEYS_MAX) {
            let Ok(request) = requests.try_recv() else { break };
            enqueue(&mut waiting, request, &mut batches);
        }
        for ((hash, _), batch) in batches {
            let ids = Vec::from_iter(batch.keys.iter().map(|k| k.key_id));
            let now = cx.clock.mono();
            lease_key.take_if(|(made, _)| now.saturating_sub(*made) >= LEASE_KEY_MS_MAX);
            let (_, key) = lease_key.get_or_insert_with(|| (now, new_lease_key()));
            let collected = Box::pin(fetch_batch(cx.clone(), key.clone(), batch));
            jobs.spawn(async move {
                let failed = |id| (id, Err(not_done("the task that collects shares failed")));
                let results = panics::catch_async(collected).await;
                (hash, results.unwrap_or_else(|_| ids.into_iter().map(failed).collect()))
            });
        }
    }
}

fn enqueue(
    waiting: &mut HashMap<FetchId, Vec<KeyRequest>>,
    request: KeyRequest,
    batches: &mut Batches,
) {
    let (key, reason, hash) = (request.key, request.reason, *request.grant.parsed.hash());
    let waiters = waiting.entry((hash, key.key_id)).or_default();
    if waiters.is_empty() {
        let new = || Batch { grant: request.grant.clone(), reason, keys: Vec::new() };
        batches.entry((hash, reason)).or_insert_with(new).keys.push(key);
    }
    waiters.push(request);
}

async fn fetch_batch(cx: Arc<Context>, lease_key: Arc<LeaseKey>, batch: Batch) -> Results {
    let asked = cx.clock.mono();
    let mut results = Results::new();
    let mut found = Vec::new();
    for key in batch.keys {
        match KeySplit::load(&cx, key) {
            Ok(split) => found.push(split),
            Err(e) => results.push((key.key_id, Err(e))),
        }
    }
    let is_for_search = batch.reason == Reason::Search;
    let authority = Authority::Grant(batch.grant, batch.reason);
    for (split, quorum) in gather(&cx, lease_key, authority, found).await {
        let opened = match quorum {
            Ok(quorum) => split.combine(&cx, &quorum).await,
            Err(e) => Err(classify_failure(&split.policy, e).into()),
        };
        let KeySplit { key, policy, generation, .. } = split;
        let result = opened.and_then(|UnleasedKey { epoch, data_key, releases }| {
            let lease =
                NewLease { key, epoch, policy, releases, asked, is_for_search, holder: data_key };
            cx.lease(lease, generation)
        });
        let outcome = if result.is_ok() { "leased" } else { "failed" };
        metrics::counter!("quorate_home_keys_total", "outcome" => outcome).increment(1);
        results.push((key.key_id, result));
    }
    results
}

/// Attributes a failed collection to the grant, to exhausted budgets, or to the custodians.
///
/// Custodians that were not asked or had not answered count as willing. A retry reveals more.
fn classify_failure(policy: &Policy, e: NoQuorum) -> HomeError {
    let mut denials: BTreeMap<GrantRefusal, Vec<&CustodianId>> = BTreeMap::new();
    let mut exhausted: Vec<(u64, bool, &CustodianId)> = Vec::new();
    let mut usable = policy.custodians();
    let mut allowing = usable.clone();
    for (custodian, refusal) in &e.refused {
        match *refusal {
            Refusal::Grant(why) => {
                denials.entry(why).or_default().push(custodian);
                allowing.remove(custodian);
                usable.remove(custodian);
            }
            Refusal::AccountBudget { retry_ms } => exhausted.push((retry_ms, true, custodian)),
            Refusal::HomeNodeBudget { retry_ms } | Refusal::OverallBudget { retry_ms } => {
                exhausted.push((retry_ms, false, custodian));
            }
            _ => drop(usable.remove(custodian)),
        }
    }
    if let Some((why, who)) = denials.iter().max_by_key(|(_, who)| who.len())
        && !policy.satisfied_by(&allowing)
    {
        let detail = format!("{why} (reported by {})", join_names(who.iter().copied()));
        return HomeError::Denied { why: *why, detail, date_ms: None };
    }
    usable.retain(|c| !e.lied.contains(c) && !e.unreachable.contains(c));
    exhausted.sort_unstable();
    for (_, _, custodian) in &exhausted {
        usable.remove(*custodian);
    }
    // Find the earliest time at which enough budgets have refilled.
    for (n, (retry_ms, _, custodian)) in exhausted.iter().enumerate() {
        usable.insert((*custodian).clone());
        if policy.satisfied_by(&usable) {
            let waited = &exhausted[..=n];
            let who = join_names(waited.iter().map(|(_, _, c)| *c));
            let account = waited.iter().all(|(_, account, _)| *account);
            let whose = if account { "the account's" } else { "the home's" };
            let detail = format!("{whose} release budget is exhausted at {who}");
            return HomeError::Spent { detail, retry_ms: (*retry_ms).max(1), account };
        }
    }
    OperationError::from(e).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::{id, policy};
    use std::collections::BTreeSet;

    /// Any three of br, ch, is, sg, eu(any of de, nl).
    fn failed(refused: &[(&str, Refusal)], unreachable: &[&str]) -> HomeError {
        let none = NoQuorum {
            answered: BTreeSet::new(),
            refused: refused.iter().map(|(c, why)| (id(c), *why)).collect(),
            lied: BTreeSet::new(),
            unreachable: unreachable.iter().map(|c| id(c)).collect(),
            pending: BTreeSet::new(),
            would_suffice: Vec::new(),
        };
        classify_failure(&policy(), none)
    }

    #[test]
    fn a_failure_is_the_grants_the_budgets_or_the_custodians() {
        let account = |retry_ms| Refusal::AccountBudget { retry_ms };
        let exhausted = [
            ("br", account(1_000)),
            ("ch", account(7_000)),
            ("de", account(3_000)),
            ("nl", account(2_000)),
            ("is", account(5_000)),
            ("sg", Refusal::HomeNodeBudget { retry_ms: 9_000 }),
        ];
        let retry_of = |e: HomeError| match e {
            HomeError::Spent { retry_ms, account, .. } => Some((retry_ms, account)),
            _ => None,
        };
        assert_eq!(retry_of(failed(&exhausted, &[])), Some((5_000, true)));
        // Those that were not asked count as willing.
        assert_eq!(retry_of(failed(&exhausted[1..], &[])), Some((5_000, true)));
        assert_eq!(retry_of(failed(&exhausted[4..], &[])), Some((5_000, true)));
        assert_eq!(retry_of(failed(&exhausted[5..], &["br", "ch"])), Some((9_000, false)));
        assert_eq!(retry_of(failed(&exhausted[5..], &["br", "ch", "is"])), None);

        let frozen = ("br", Refusal::Frozen);
        let grant = |c, why| (c, Refusal::Grant(why));
        let denied = |e: HomeError| match e {
            HomeError::Denied { why, .. } => Some(why),
            _ => None,
        };
        let most = [
            grant("ch", GrantRefusal::NotMember),
            grant("is", GrantRefusal::DateNotGranted),
            grant("sg", GrantRefusal::DateNotGranted),
        ];
        let why = Some(GrantRefusal::DateNotGranted);
        assert_eq!(denied(failed(&most, &[])), why);
        // Two refuse the grant, and one is away: the grant is not the only obstacle.
        assert_eq!(denied(failed(&most[1..], &["br"])), None);
        let e = failed(&[frozen, most[0], most[1]], &[]);
        assert!(matches!(e, HomeError::Quorum { .. }), "{e:?}");
    }
}
