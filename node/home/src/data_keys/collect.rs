//! Collects shares from custodians and combines them. The engine's [`Collector`] picks whom to ask.

pub use super::splits::{KeySplit, UnleasedKey};
use crate::access::HeldGrant;
use crate::context::Context;
use crate::context::custodians::AskError;
use crate::error::{Result, not_done};
use crate::shard::{blocking, sleep_ms};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::seal::{
    Receiver, RecipientKey, ReleaseBinding, ShareBinding, release_info,
};
use quorate_core::types::{
    CustodianId, DeploymentId, KeyId, KeyPurpose, OrderId, PolicyId, RequestId,
};
use quorate_home::condition::is_withheld;
use quorate_home::quorum::{Answer, Ask, Collector, CollectorConfig, Hint, NoQuorum, Quorum};
use quorate_platform::system_rng;
use quorate_protocol::peer::{
    KeyRef, MandateReleaseRequest, OrderReleaseRequest, Reason, Refusal, ReleaseReply,
    ReleaseRequest, ShareResult, to_custodian,
};
use quorate_protocol::reshare::Generation;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// From this many shares on, they are unsealed outside the async runtime.
const BLOCKING_SHARES_MIN: usize = 8;
/// Invalid receipts count as silence for this long, because a new log key may be on its way.
const NEW_KEY_WAIT_MS: u64 = 120_000;
/// Keys whose newer generation is searched at once.
const SEARCHES_MAX: usize = 32;

/// A key pair that custodians seal shares to.
pub struct LeaseKey {
    key: RecipientKey,
    /// The newest encapsulation of each custodian. It sends the same one with many releases.
    sessions: Mutex<BTreeMap<CustodianId, Arc<Session>>>,
}

struct Session {
    encapsulated: Vec<u8>,
    receiver: Receiver,
}

impl LeaseKey {
    /// Decapsulates, unless this custodian's previous reply had the same bytes.
    ///
    /// Decapsulating is a large part of a cold read. Returns `None` for malformed bytes.
    fn session(
        &self,
        deployment: &DeploymentId,
        custodian: &CustodianId,
        encapsulated: Vec<u8>,
    ) -> Option<Arc<Session>> {
        let known = self.sessions.lock().get(custodian).cloned();
        known.filter(|session| session.encapsulated == encapsulated).or_else(|| {
            let info = release_info(deployment, custodian);
            let receiver = Receiver::new(&self.key, &encapsulated, &info).ok()?;
            let session = Arc::new(Session { encapsulated, receiver });
            self.sessions.lock().insert(custodian.clone(), session.clone());
            Some(session)
        })
    }
}

/// Generates a lease key. Keys that are not leased get their own.
pub fn new_lease_key() -> Arc<LeaseKey> {
    Arc::new(LeaseKey {
        key: RecipientKey::generate(&mut system_rng()),
        sessions: Mutex::default(),
    })
}

/// The permission for a release.
#[derive(Clone)]
pub enum Authority {
    Grant(HeldGrant, Reason),
    Order(OrderId),
    /// A deletion statement's mandate.
    Mandate(Arc<Envelope>),
}

impl Authority {
    /// Returns the hash that sealed shares are bound to.
    fn hash(&self) -> [u8; 32] {
        match self {
            Authority::Grant(grant, _) => grant.parsed.hash().0,
            Authority::Order(id) => id.0,
            Authority::Mandate(statement) => statement.hash(),
        }
    }
}

struct Collection {
    cx: Arc<Context>,
    lease_key: Arc<LeaseKey>,
    authority: Authority,
    expected: BTreeMap<KeyId, (KeyPurpose, PolicyId, Generation)>,
}

/// Collects the shares of up to [`KEYS_MAX`](quorate_home::quorum::KEYS_MAX) keys.
pub async fn gather(
    cx: &Arc<Context>,
    lease_key: Arc<LeaseKey>,
    authority: Authority,
    splits: Vec<KeySplit>,
) -> Vec<(KeySplit, Result<Quorum, NoQuorum>)> {
    let (mut places, mut splits): (Vec<usize>, Vec<_>) = splits.into_iter().enumerate().unzip();
    let (mut lease_key, mut done) = (Some(lease_key), BTreeMap::new());
    while !splits.is_empty() {
        // A mandate releases a share only once to the same lease key.
        let lease_key = lease_key.take().unwrap_or_else(new_lease_key);
        let results = collect(cx, lease_key, authority.clone(), std::mem::take(&mut splits)).await;
        let judge = |(mut split, result): (KeySplit, _)| async move {
            let again = split.try_other_shares(cx, &result).await.unwrap_or(false);
            (again, split, result)
        };
        let judged: Vec<_> =
            futures::stream::iter(results).map(judge).buffered(SEARCHES_MAX).collect().await;
        for (place, (again, split, result)) in std::mem::take(&mut places).into_iter().zip(judged) {
            if again {
                places.push(place);
                splits.push(split);
            } else {
                done.insert(place, (split, result));
            }
        }
    }
    done.into_values().collect()
}

async fn collect(
    cx: &Arc<Context>,
    lease_key: Arc<LeaseKey>,
    authority: Authority,
    mut splits: Vec<KeySplit>,
) -> Vec<(KeySplit, Result<Quorum, NoQuorum>)> {
    let asked = cx.clock.mono();
    let wanted = splits.iter().map(KeySplit::wanted).collect();
    let expected = splits
        .iter()
        .map(|d| (d.key.key_id, (d.epoch.purpose(), d.policy.id(), d.generation)))
        .collect();
    let collection = Arc::new(Collection { lease_key, cx: cx.clone(), authority, expected });
    let mut collector =
        Collector::new(asked, CollectorConfig::default(), wanted, hints(cx, &splits));
    let mut calls = FuturesUnordered::new();
    loop {
        for ask in collector.take_asks() {
            let collection = collection.clone();
            calls.push(async move { (ask.clone(), collection.ask(ask).await) });
        }
        if collector.is_over() {
            break;
        }
        let timeout = collector.next_timeout().unwrap_or(asked);
        let wait = timeout.saturating_sub(cx.clock.mono());
        tokio::select! {
            Some((ask, answer)) = calls.next(), if !calls.is_empty() => match answer {
                Ok((mut answers, entry)) => {
                    let keys = refuse_frozen(cx, &ask, entry, &mut answers);
                    for split in splits.iter_mut().filter(|split| keys.contains(&split.key)) {
                        split.entries.extend(entry.map(|entry| (ask.custodian.clone(), entry)));
                    }
                    collector.on_answer(cx.clock.mono(), ask.id, answers);
                }
                Err(e) => {
                    tracing::debug!(custodian = %ask.custodian, "release request failed: {e}");
                    collector.on_unreachable(cx.clock.mono(), ask.id);
                }
            },
            () = sleep_ms(wait.max(1)) => {
                collector.on_timeout(cx.clock.mono());
            }
        }
    }
    if !calls.is_empty() {
        // Custodians that are no longer needed still log a release, so wait for their receipts.
        quorate_platform::panics::spawn_caught(
            async move { while calls.next().await.is_some() {} },
        );
    }
    let elapsed_ms = cx.clock.mono().saturating_sub(asked);
    metrics::histogram!("quorate_home_quorum_seconds").record(elapsed_ms as f64 / 1000.0);
    let liars = collector.liars();
    // Only keys beyond the limit have no result.
    let results = (0..).map(|n| collector.take(n).unwrap_or_else(|| Err(NoQuorum::default())));
    let results = Vec::from_iter(splits.into_iter().zip(results));
    if let Some((_, Ok(quorum))) = results.first() {
        for (custodian, _) in &quorum.shares {
            cx.custodians.state(custodian).observed.false_share_at = None;
        }
    }
    liars.iter().for_each(|custodian| cx.custodians.blame(custodian));
    results
}

/// Counts a release from before a known freeze as a refusal. Returns the other keys of `ask`.
///
/// No lease could rest on it, so a custodian that invents a freeze would spoil every quorum.
fn refuse_frozen(
    cx: &Context,
    ask: &Ask,
    entry: Option<u64>,
    answers: &mut [Answer],
) -> BTreeSet<KeyRef> {
    let mut others = BTreeSet::new();
    for (key, answer) in ask.keys.iter().zip(answers) {
        if entry.is_some_and(|entry| cx.leases.before_freeze(&ask.custodian, &key.chat, entry)) {
            *answer = Answer::Refused(Refusal::Frozen);
        } else {
            others.insert(*key);
        }
    }
    others
}

fn hints(cx: &Context, splits: &[KeySplit]) -> BTreeMap<CustodianId, (Hint, Option<u64>)> {
    let custodians: BTreeSet<CustodianId> =
        splits.iter().flat_map(|d| d.policy.custodians()).collect();
    let mut out = BTreeMap::new();
    for custodian in custodians {
        let (mut hint, latency) = cx.custodians.hint(&custodian);
        if splits.iter().all(|d| cx.leases.frozen(&custodian, &d.key.chat)) {
            hint = Hint::Bad;
        }
        out.insert(custodian, (hint, latency));
    }
    out
}

fn has_shares(reply: &ReleaseReply) -> bool {
    reply.shares.iter().any(|share| !matches!(share, ShareResult::Refused(_)))
}

/// Queues a reply's receipt for the journal if it is valid, and returns whether it is.
fn journal_receipt(cx: &Context, ask: &Ask, request: RequestId, reply: &ReleaseReply) -> bool {
    let verify = |key| reply.receipt.verify(&cx.config.deployment, &ask.custodian, &request, &key);
    let is_valid = matches!(cx.custodians.log_key(&ask.custodian).map(verify), Some(Ok(())));
    if is_valid {
        cx.custodians.state(&ask.custodian).unverified_at = None;
        cx.record_receipt(&ask.keys, &reply.receipt);
    } else {
        tracing::warn!(custodian = %ask.custodian, "a release has no valid receipt");
    }
    is_valid
}

/// A custodian's answer for each key, and the log entry that its receipt names.
type Release = (Vec<Answer>, Option<u64>);

impl Collection {
    async fn ask(self: Arc<Self>, ask: Ask) -> Result<Release> {
        let request = RequestId::generate(self.cx.clock.wall(), &mut system_rng());
        let config = &self.cx.config;
        let (home, deployment) = (config.home.clone(), config.deployment);
        let (node, lease_key) = (config.node, self.lease_key.key.public());
        let keys = ask.keys.clone();
        let (custodians, id) = (&self.cx.custodians, &ask.custodian);
        let wait = ask.deadline.saturating_sub(self.cx.clock.mono());
        let (cx, asked) = (Arc::downgrade(&self.cx), ask.clone());
        let (_expected, expected_late) =
            (self.cx.receipts.expect_one(), self.cx.receipts.expect_one());
        let on_late = move |reply: ReleaseReply| {
            let _expected = &expected_late;
            if let Some(cx) = cx.upgrade().filter(|_| has_shares(&reply)) {
                journal_receipt(&cx, &asked, request, &reply);
            }
        };
        let reply = match &self.authority {
            Authority::Grant(grant, reason) => {
                let signed = grant.token.secret().map(|s| s.sign_lease(id, &lease_key.hash()));
                let (reason, grant) = (*reason, grant.parsed.compact().to_owned());
                let body = ReleaseRequest {
                    request,
                    home,
                    node,
                    deployment,
                    lease_key,
                    reason,
                    keys,
                    grant,
                    lease_signature: signed.unwrap_or_default(),
                };
                custodians.ask_with_late(id, to_custodian::Release(body), wait, on_late).await
            }
            Authority::Order(order) => {
                let order = *order;
                let body =
                    OrderReleaseRequest { request, home, node, deployment, lease_key, order, keys };
                custodians.ask_with_late(id, to_custodian::OrderRelease(body), wait, on_late).await
            }
            Authority::Mandate(statement) => {
                let statement = (**statement).clone();
                let body = MandateReleaseRequest {
                    request,
                    home,
                    node,
                    deployment,
                    lease_key,
                    statement,
                    keys,
                };
                custodians
                    .ask_with_late(id, to_custodian::MandateRelease(body), wait, on_late)
                    .await
            }
        };
        self.observe(&ask, &reply);
        let reply = reply.map_err(not_done)?;
        if ask.keys.len() < BLOCKING_SHARES_MIN {
            return Ok(self.open(&ask, request, reply));
        }
        blocking(move || self.open(&ask, request, reply)).await
    }

    /// Records for the status whether the custodian releases shares.
    fn observe(&self, ask: &Ask, reply: &Result<ReleaseReply, AskError>) {
        let (answers, now) = (self.cx.custodians.answers(&ask.custodian), self.cx.clock.mono());
        let observed = &mut self.cx.custodians.state(&ask.custodian).observed;
        match reply {
            Ok(reply) if reply.shares.len() == ask.keys.len() => {
                for (key, share) in ask.keys.iter().zip(&reply.shares) {
                    match share {
                        ShareResult::Refused(why) if is_withheld(*why) => {
                            observed.record_withheld(now, key.chat)
                        }
                        ShareResult::Refused(_) => {}
                        _ => return observed.forget_withheld(),
                    }
                }
            }
            Ok(_) | Err(AskError::Unreachable { .. } | AskError::WrongReply(_)) if answers => {
                ask.keys.iter().for_each(|key| observed.record_withheld(now, key.chat));
            }
            _ => {}
        }
    }

    /// Journals the receipt and unseals the shares. Shares without a valid receipt count as false.
    fn open(&self, ask: &Ask, request: RequestId, reply: ReleaseReply) -> Release {
        let config = &self.cx.config;
        // Refusals are left out, so that an audit notices a release that was logged as a refusal.
        let released = has_shares(&reply);
        if released && !journal_receipt(&self.cx, ask, request, &reply) {
            let now = self.cx.clock.mono();
            let since = *self.cx.custodians.state(&ask.custodian).unverified_at.get_or_insert(now);
            let garbled = ask.keys.iter().filter(|_| now > since + NEW_KEY_WAIT_MS);
            return (garbled.map(|_| Answer::Garbled).collect(), None);
        }
        let session =
            self.lease_key.session(&config.deployment, &ask.custodian, reply.encapsulated);
        let receiver = session.as_ref().map(|session| &session.receiver);
        let binding = ReleaseBinding {
            authority: self.authority.hash(),
            node: config.node,
            lease_key: self.lease_key.key.public().hash(),
        };
        let answers = ask.keys.iter().zip(reply.shares).map(|(key, share)| {
            let Some(&(purpose, policy, generation)) = self.expected.get(&key.key_id) else {
                return Answer::Garbled;
            };
            share.sealed(generation).map_or_else(Answer::Refused, |sealed| {
                let place = ShareBinding {
                    deployment: config.deployment,
                    custodian: ask.custodian.clone(),
                    chat: key.chat,
                    key_id: key.key_id,
                    purpose,
                    policy,
                };
                let share = receiver.and_then(|r| r.open(&place, &binding, sealed).ok());
                share.map_or(Answer::Garbled, Answer::Share)
            })
        });
        (answers.collect(), released.then_some(reply.receipt.entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::seal::Sender;

    #[test]
    fn only_the_same_encapsulation_of_the_same_custodian_is_reused() {
        let (lease_key, deployment) = (new_lease_key(), DeploymentId([1; 16]));
        let encapsulate =
            || Sender::new(&lease_key.key.public(), b"", &mut system_rng()).unwrap().1;
        let session = |custodian: &str, bytes: &[u8]| {
            lease_key.session(&deployment, &custodian.parse().unwrap(), bytes.to_vec())
        };
        let (old, new) = (encapsulate(), encapsulate());
        let first = session("ch", &old).unwrap();
        assert!(!Arc::ptr_eq(&first, &session("is", &old).unwrap()));
        assert!(session("ch", &old[1..]).is_none());
        assert!(Arc::ptr_eq(&first, &session("ch", &old).unwrap()));
        assert!(!Arc::ptr_eq(&first, &session("ch", &new).unwrap()));
    }
}
