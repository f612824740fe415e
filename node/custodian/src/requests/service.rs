//! Answers the requests of homes, on the leader.
//!
//! A release takes these steps, and can be refused at each:
//!
//! ```text
//! node is ready ─▶ no takeover ─▶ certificate is the named home's ─▶ log compared with the witnesses
//!   ─▶ deadline starts ─▶ commit ─▶ unwrap and seal ─▶ sent before the deadline, or never
//! ```
//!
//! - This module never decides that a share may leave. It seals those that `apply` has granted.
//! - A store is acknowledged only after its commit.
//! - Each home has its own limits on requests in progress, so none can take the places of another.

use crate::consensus::submit::{Proposer, Replica};
use crate::consensus::{RequestResult, SubmitError, busy, invalid, unexpected};
use crate::key_versions::loaded::LoadedKeys;
use crate::log::cosigning::Cosigning;
use crate::log::publish::Publisher;
use crate::metrics::refusal_label;
use crate::options::{CustodianOptions, DRILL_REQUESTS_MAX, KnownHomes, RETRY_MS};
use crate::requests::cache::Cache;
use crate::requests::departure::{Gate, ReleaseGuard};
use crate::requests::erase::Erasures;
use crate::requests::moves::Moves;
use crate::requests::pool::{INLINE_SHARES_MAX, Pool};
use crate::requests::readiness::Readiness;
use crate::requests::takeover::ServedClusters;
use crate::requests::{cache, drill};
use crate::signing::Signing;
use crate::statements::chains::Chains;
use crate::trust::approved::Trust;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_authz::deletion::Mandate;
use quorate_authz::officers::COOL_OFF_MS_MIN;
use quorate_authz::{AuthorisedPeer, ClaimedPeer, HomePeer, authorise_peer};
use quorate_core::crypto::seal::{Receiver, RecipientPublic};
use quorate_core::crypto::vault::KeyKind;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, DeploymentId, DeviceId, HomeId, NodeId, OrderId, codec};
use quorate_custody::{
    Audits, ChainKind, Command, Effect, LeaseSender, PreparedStore, RegisterTip, StoreDecision,
    WrappingKeys, check_store, finish_release, open_session, prepare_abandon,
    prepare_mandate_release, prepare_order_release, prepare_release, prepare_store,
};
use quorate_deployment::config::ClusterRole;
use quorate_log::Log;
use quorate_net::grants::GrantCache;
use quorate_net::peer::{Answer, PeerIdentity, Service, ServiceError};
use quorate_platform::system_rng;
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::order_chats::SealedChats;
use quorate_protocol::peer::{
    AbandonOutcome, AbandonRequest, CustodianCall, CustodianReply, CustodianRequest, FEED_HOLD_MS,
    Feed, OrderAccountsReply, RegisterReply, RegisterRequest, ReleaseReply, ReleaseRequest,
    SealSession, SealingKeyStatement, ShareResult, StoreOutcome, StoreRequest, VouchRequest,
    Vouched,
};
use quorate_protocol::request::Replied;
use quorate_protocol::takeover::Takeovers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Attempts to store shares while the wrapping version keeps changing.
const WRAP_AGAIN_MAX: usize = 3;
/// Limit for long-polling feed requests. Further ones are answered immediately.
const FEEDS_HELD_MAX: usize = 256;

/// Pages of accounts' releases that are read at once.
const LOG_SEARCHES_MAX: usize = 8;
/// Requests that read the archive at once. Each can hold megabytes, and auditors read it, too.
const ARCHIVE_REQUESTS_MAX: usize = 8;

/// The permits for one home's requests in progress.
pub(crate) struct RequestLimits {
    pub requests: Semaphore,
    pub requests_max: usize,
    pub drill_requests: Semaphore,
    pub feeds_held: Semaphore,
    pub log_searches: Semaphore,
    pub archive_requests: Semaphore,
}

impl RequestLimits {
    pub(crate) fn new(limits: &quorate_deployment::config::Limits) -> Self {
        Self {
            requests: Semaphore::new(limits.home_requests_max),
            requests_max: limits.home_requests_max,
            drill_requests: Semaphore::new(DRILL_REQUESTS_MAX),
            feeds_held: Semaphore::new(FEEDS_HELD_MAX),
            log_searches: Semaphore::new(LOG_SEARCHES_MAX),
            archive_requests: Semaphore::new(ARCHIVE_REQUESTS_MAX),
        }
    }
}

/// Why a request gets none of its own replies.
enum Unanswered {
    Failed(SubmitError),
    OverBudget { reason: &'static str, retry_ms: u64 },
    Replaced(Box<Takeovers>),
}

impl<E: Into<SubmitError>> From<E> for Unanswered {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Serves homes: admits each request, and passes it to the part that answers it.
pub struct HomeService {
    pub options: Arc<CustodianOptions>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) publisher: Arc<Publisher>,
    pub(crate) chains: Arc<Chains>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) takeovers: Arc<ServedClusters>,
    pub(crate) shares: Arc<Shares>,
    pub(crate) erasures: Arc<Erasures>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) signing: Arc<Signing>,
    pub(crate) homes: KnownHomes,
    /// By the name of the calling cluster, so that no home can take the places of another.
    pub(crate) limits: Mutex<BTreeMap<String, Arc<RequestLimits>>>,
}

#[async_trait]
impl Service for HomeService {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        Ok(self.answer(from, body).await?.body)
    }

    async fn answer(&self, from: PeerIdentity, body: Bytes) -> Result<Answer, ServiceError> {
        self.answer_as(from, false, body).await
    }

    async fn answer_drill(&self, from: PeerIdentity, body: Bytes) -> Result<Answer, ServiceError> {
        self.answer_as(from, true, body).await
    }
}

impl HomeService {
    async fn answer_as(
        &self,
        from: PeerIdentity,
        is_drill: bool,
        body: Bytes,
    ) -> Result<Answer, ServiceError> {
        let (reply, leaving) =
            match codec::decode("request to a custodian", PROTOCOL_VERSION, &body) {
                Ok(request) => self.answer_held(&from, is_drill, request).await,
                // Another node may know this version, so the home tries again.
                Err(e @ codec::CodecError::Version { .. }) => {
                    return Err(ServiceError::Invalid(e.to_string()));
                }
                Err(e) => (self.error_reply(invalid(e).into()), None),
            };
        Ok(Answer {
            body: codec::encode(PROTOCOL_VERSION, &reply),
            departing: leaving.map(ReleaseGuard::departing),
        })
    }
}

/// Logs one line per reason. Chats and accounts appear only in the log's disclosed fields.
fn warn_of_refusals(who: &AuthorisedPeer, reply: &ReleaseReply) {
    // Refusals without a log entry appear in the metrics only.
    if reply.receipt.signature.is_empty() {
        return;
    }
    let mut reasons = BTreeMap::<String, usize>::new();
    for share in &reply.shares {
        if let ShareResult::Refused(why) = share {
            *reasons.entry(refusal_label(why)).or_default() += 1;
        }
    }
    for (reason, keys) in reasons {
        let (home, node, entry) = (who.home(), who.node(), reply.receipt.entry);
        tracing::warn!(%home, node, entry, reason, keys, "shares were refused");
    }
}

impl HomeService {
    /// A reply with shares comes with a guard, which delays confirming freezes until it is sent.
    pub(crate) async fn answer_held(
        &self,
        from: &PeerIdentity,
        is_drill: bool,
        request: CustodianRequest,
    ) -> (CustodianReply, Option<ReleaseGuard>) {
        let (token, request) = match request.split_token() {
            Ok(split) => split,
            Err(e) => return (self.error_reply(invalid(e).into()), None),
        };
        let kind = match &request {
            CustodianRequest::SealingKey => "sealing_key",
            CustodianRequest::Store(_) => "store",
            CustodianRequest::Release(_) => "release",
            CustodianRequest::Abandon(_) => "abandon",
            CustodianRequest::Erase(_) => "erase",
            CustodianRequest::Reshare(_) => "reshare",
            CustodianRequest::Feed { .. } => "feed",
            CustodianRequest::ChatStatement(_) => "chat_statement",
            CustodianRequest::AccountStatement(_) => "account_statement",
            CustodianRequest::Vouch(_) => "vouch",
            CustodianRequest::Lookup(_) => "lookup",
            CustodianRequest::OrderRelease(_) => "order_release",
            CustodianRequest::MandateRelease(_) => "mandate_release",
            CustodianRequest::AccountChain(_) => "account_chain",
            CustodianRequest::OrderAccounts(_) => "order_accounts",
            CustodianRequest::ClosedAccounts { .. } => "closed_accounts",
            CustodianRequest::KeyReleases { .. } => "key_releases",
            CustodianRequest::Inventory(_)
            | CustodianRequest::HeldChats { .. }
            | CustodianRequest::KeptDeletions { .. } => "inventory",
            CustodianRequest::KeepDeletions(_) => "keep_deletions",
            CustodianRequest::ConfirmDeletions(..) => "confirm_deletions",
            CustodianRequest::AttestChat { .. } => "attest_chat",
            CustodianRequest::Programs => "programs",
            CustodianRequest::Takeover(_) | CustodianRequest::WithToken { .. } => "takeover",
            CustodianRequest::Prove(_) => "prove",
            CustodianRequest::Register(_) => "register",
        };
        let limits = self.limits_of(&from.cluster);
        let (proposer, places, max) = match is_drill {
            // A drill runs beside whichever cluster is served, so takeovers do not apply to it.
            true => (Proposer::own(&self.replica), &limits.drill_requests, DRILL_REQUESTS_MAX),
            false => {
                (self.takeovers.acting_for(from, token), &limits.requests, limits.requests_max)
            }
        };
        let result = match places.try_acquire() {
            Ok(_permit) => self.route(&proposer, from, is_drill, request).await,
            Err(_) => {
                if !is_drill {
                    quorate_net::limits::warn_at_limit("limits.home_requests_max", max);
                }
                Err(busy(format!("{max} requests are in progress")).into())
            }
        };
        let (reply, leaving) = match result {
            Ok((replied, leaving)) => (replied.into_wire(), leaving),
            Err(e) => (self.error_reply(e), None),
        };
        let result = match &reply {
            CustodianReply::NotLeader { .. } => "not_leader",
            CustodianReply::Busy { .. } => "busy",
            CustodianReply::Replaced(_) => "replaced",
            CustodianReply::Unknown { .. } => "unknown",
            CustodianReply::Invalid { reason } => {
                quorate_net::warn_throttled!(%from, kind, "invalid request: {reason}");
                "invalid"
            }
            _ => "answered",
        };
        self.replica.metrics.request(kind, result);
        quorate_net::failpoint!("custodian-before-reply");
        (reply, leaving)
    }

    /// Only clusters in the trust directory can connect, which limits the number of names.
    pub(crate) fn limits_of(&self, cluster: &str) -> Arc<RequestLimits> {
        let new = || Arc::new(RequestLimits::new(&self.options.limits));
        self.limits.lock().entry(cluster.to_owned()).or_insert_with(new).clone()
    }

    /// Takes one of a home's permits for the archive, if `entry` is archived.
    fn admit_to_archive<'a>(
        &self,
        limits: &'a RequestLimits,
        entry: Option<u64>,
    ) -> RequestResult<Option<SemaphorePermit<'a>>> {
        let archived = self.replica.view(quorate_log::archived_until)?;
        let is_archived = entry.is_some_and(|entry| entry < archived);
        let turn = is_archived.then(|| limits.archive_requests.try_acquire());
        turn.transpose().map_err(|_| busy("too many requests of this home read the archive"))
    }

    fn error_reply(&self, why: Unanswered) -> CustodianReply {
        let error = match why {
            Unanswered::Failed(error) => error,
            Unanswered::OverBudget { reason, retry_ms } => {
                return CustodianReply::Busy { reason: reason.into(), retry_ms };
            }
            Unanswered::Replaced(known) => return CustodianReply::Replaced(known),
        };
        match error {
            SubmitError::NotLeader { leader } => {
                let address = leader.and_then(|node| self.replica.consensus.address(node));
                CustodianReply::NotLeader { leader, address }
            }
            SubmitError::Busy(reason) => CustodianReply::Busy { reason, retry_ms: RETRY_MS },
            SubmitError::Invalid(reason) => CustodianReply::Invalid { reason },
            SubmitError::Unknown(reason) => CustodianReply::Unknown { reason },
        }
    }

    async fn route(
        &self,
        proposer: &Proposer,
        from: &PeerIdentity,
        is_drill: bool,
        request: CustodianRequest,
    ) -> Result<(Replied<CustodianReply>, Option<ReleaseGuard>), Unanswered> {
        self.readiness.ready()?;
        let cluster = proposer.cluster.as_ref();
        let request = drill::admit(request, is_drill)?;
        if !is_drill && let Some(known) = self.takeovers.refuse_replaced(cluster, &request)? {
            return Err(Unanswered::Replaced(Box::new(known)));
        }
        // For requests about shares, `apply` checks the officers' approval and logs a refusal.
        let approved = |home: &HomeId, deployment| {
            let who = self.authorise(from, home, deployment, None)?;
            self.trust.approved(&who).map(|()| who)
        };
        let caller = || self.approved_caller(from);
        let replied = match request.into() {
            CustodianCall::WithToken => return Err(invalid("the request has two tokens").into()),
            CustodianCall::SealingKey(reply) => reply.send(self.sealing_key()?),
            CustodianCall::Takeover(step, reply) => {
                reply.send(self.takeovers.answer_takeover(cluster, caller()?.home(), step).await?)
            }
            CustodianCall::Store(r, reply) => {
                let who = self.authorise(from, &r.home, r.deployment, None)?;
                reply.send(self.shares.store(proposer, &who, r).await?)
            }
            CustodianCall::Release(r, reply) => {
                let who = self.authorise(from, &r.home, r.deployment, Some(r.node))?;
                let command = self.shares.prepare_release(&who, &r)?;
                let (shares, leaving) =
                    self.shares.release_shares(proposer, &who, r.lease_key, command).await?;
                return Ok((reply.send(shares), Some(leaving)));
            }
            CustodianCall::OrderRelease(r, reply) => {
                let who = self.authorise(from, &r.home, r.deployment, Some(r.node))?;
                let command = prepare_order_release(&self.replica.place, &who, &r)?;
                let (shares, leaving) =
                    self.shares.release_shares(proposer, &who, r.lease_key, command).await?;
                return Ok((reply.send(shares), Some(leaving)));
            }
            CustodianCall::MandateRelease(r, reply) => {
                let who = self.authorise(from, &r.home, r.deployment, Some(r.node))?;
                let account = Mandate::read(&r.statement).map(|m| m.deletion().account);
                self.chains.require_current(r.keys.iter().map(|k| k.chat), account.ok())?;
                let command = prepare_mandate_release(&self.replica.place, &who, &r)?;
                let (shares, leaving) =
                    self.shares.release_shares(proposer, &who, r.lease_key, command).await?;
                return Ok((reply.send(shares), Some(leaving)));
            }
            CustodianCall::Reshare(step, reply) => {
                let (answer, leaving) =
                    Box::pin(self.moves.reshare(proposer, &caller()?, *step)).await?;
                return Ok((reply.send(Box::new(answer)), leaving));
            }
            CustodianCall::Erase(r, reply) => {
                let who = self.authorise(from, &r.home, r.deployment, None)?;
                reply.send(self.erasures.erase(proposer, &who, r).await?)
            }
            CustodianCall::Abandon(r, reply) => {
                let who = self.authorise(from, &r.home, r.deployment, None)?;
                reply.send(self.shares.abandon(proposer, &who, &r).await?)
            }
            CustodianCall::Feed(since, reply) => {
                reply.send(self.feed(caller()?.home(), since).await?)
            }
            CustodianCall::ClosedAccounts(skip, reply) => {
                caller()?;
                reply.send(self.replica.view(|kv| quorate_custody::closed_accounts(kv, skip))?)
            }
            CustodianCall::KeyReleases(account, from, reply) => {
                let who = caller()?;
                let (limits, of) = (self.limits_of(who.home().as_str()), (who.home(), account));
                // Any user can ask, so searches must not take the workers that releases need.
                let turn = limits
                    .log_searches
                    .try_acquire()
                    .map_err(|_| busy("the log is being searched"))?;
                let page = self.publisher.releases(of, from, BTreeMap::new()).await?;
                drop(turn);
                let _turn = self.admit_to_archive(&limits, page.next)?;
                reply.send(self.publisher.add_archived_releases(of, from, page).await?)
            }
            CustodianCall::Inventory(r, reply) => {
                let who = caller()?;
                let read =
                    self.read_inventory(move |kv| quorate_custody::inventory(kv, who.home(), &r));
                reply.send(read.await?)
            }
            CustodianCall::HeldChats(after, reply) => {
                let who = caller()?;
                let read = self
                    .read_inventory(move |kv| quorate_custody::held_chats(kv, who.home(), after));
                reply.send(read.await?)
            }
            CustodianCall::KeepDeletions(statements, reply) => {
                reply.send(self.erasures.keep_deletions(proposer, &caller()?, statements).await?)
            }
            CustodianCall::KeptDeletions(chat, after, reply) => {
                let who = caller()?;
                let read = self.read_inventory(move |kv| match is_drill {
                    // A drill's certificate gets no share for a statement.
                    true => quorate_custody::kept_deletions(kv, who.home(), &chat, after).map(Some),
                    false => {
                        quorate_custody::deletions_before_takeover(kv, who.home(), &chat, after)
                    }
                });
                // An empty page would make a restore undo deletions.
                let why = "this custodian knows no takeover of the home; repeat the restore";
                reply.send(read.await?.ok_or_else(|| invalid(why))?)
            }
            CustodianCall::ConfirmDeletions(chat, deletions, reply) => {
                reply.send(self.erasures.confirm_deletions(&caller()?, chat, deletions).await?)
            }
            CustodianCall::AttestChat(chat, reply) => {
                let (who, replica) = (caller()?, self.replica.clone());
                // The time is taken first, so that the state has every share from before it.
                let (term, time_ms) = (replica.require_leader()?.term, replica.now());
                let read = self.read_inventory(move |kv| {
                    let custodian = replica.place.custodian.clone();
                    quorate_custody::chat_attestation(kv, custodian, (who.home(), &chat), time_ms)
                });
                reply.send(Box::new(self.erasures.sign_chat_attestation(term, read.await?).await?))
            }
            CustodianCall::Programs(reply) => {
                caller()?;
                reply.send(self.replica.view(quorate_custody::programs)?)
            }
            CustodianCall::ChatStatement(r, reply) => {
                approved(&r.home, r.deployment)?;
                let statement = Vouched { envelope: r.statement, vouchers: r.vouchers };
                reply.send(self.chains.submit(proposer, ChainKind::Chat, statement).await?)
            }
            CustodianCall::AccountStatement(r, reply) => {
                approved(&r.home, r.deployment)?;
                let statement = Vouched { envelope: r.statement, vouchers: r.vouchers };
                reply.send(self.chains.submit(proposer, ChainKind::Account, statement).await?)
            }
            CustodianCall::Vouch(VouchRequest { chain, request: r, challenge }, reply) => {
                approved(&r.home, r.deployment)?;
                let cluster = cluster.ok_or_else(|| invalid("the caller is not a home"))?;
                reply.send(self.chains.vouch(cluster, &chain, &r.statement, challenge).await?)
            }
            CustodianCall::Lookup(r, reply) => {
                approved(&r.home, r.deployment)?;
                reply.send(self.chains.lookup(&r).await?)
            }
            CustodianCall::AccountChain(r, reply) => {
                approved(&r.home, r.deployment)?;
                reply.send(self.chains.account_chain(&r).await?)
            }
            CustodianCall::OrderAccounts(r, reply) => {
                approved(&r.home, r.deployment)?;
                self.replica.consensus.read_index().await?;
                reply.send(self.order_accounts(&r.order, &r.home)?)
            }
            CustodianCall::Prove(r, reply) => {
                approved(&r.home, r.deployment)?;
                let limits = self.limits_of(r.home.as_str());
                let _turn = self.admit_to_archive(&limits, r.entries.iter().min().copied())?;
                reply.send(self.publisher.log_proof(r.entries).await?)
            }
            CustodianCall::Register(r, reply) => reply.send(
                self.record_checkpoint(proposer, &approved(&r.home, r.deployment)?, r).await?,
            ),
        };
        Ok((replied, None))
    }

    /// Tells a home its part of an order, if the order allows releases now.
    fn order_accounts(
        &self,
        id: &OrderId,
        home: &HomeId,
    ) -> RequestResult<Option<OrderAccountsReply>> {
        let clock_ms = self.replica.now();
        let found = self.replica.view(|kv| {
            let now_ms = Log::load(kv)?.time_for(clock_ms);
            quorate_custody::order_accounts(kv, id, COOL_OFF_MS_MIN, now_ms)
        });
        let Some(found) = found.map_err(busy)? else { return Ok(None) };
        let (place, log_key) = (&self.replica.place, &self.signing.keys()?.log);
        let (of, by) = ((&place.deployment, id), (&place.custodian, log_key));
        let list = SealedChats::new(of, by, &found.homes, &found.recipient, &mut system_rng());
        let (chats, devices) = found.part_of(home);
        Ok(Some(OrderAccountsReply { chats, devices, list: list.map_err(invalid)? }))
    }

    async fn read_inventory<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn KvRead) -> Result<T, KvError> + Send + 'static,
    ) -> RequestResult<T> {
        self.replica.consensus.read_index().await?;
        let replica = self.replica.clone();
        Ok(self.pool.run_in_background(move || replica.view(read)).await.map_err(busy)??)
    }

    pub(crate) fn approved_caller(&self, from: &PeerIdentity) -> RequestResult<AuthorisedPeer> {
        let home = HomeId::new(&from.cluster).map_err(invalid)?;
        let who = self.authorise(from, &home, self.replica.place.deployment, None)?;
        self.trust.approved(&who).map(|()| who)
    }

    fn authorise(
        &self,
        from: &PeerIdentity,
        home: &HomeId,
        deployment: DeploymentId,
        node: Option<NodeId>,
    ) -> RequestResult<AuthorisedPeer> {
        if from.role != ClusterRole::Home {
            return Err(invalid(format!("{from} is not a home")));
        }
        // TLS accepted the certificate under the CA of the cluster that it names, and that
        // cluster's descriptor belongs to this deployment.
        let peer = HomePeer {
            deployment: self.replica.place.deployment,
            home: HomeId::new(&from.cluster).map_err(invalid)?,
            node: from.node,
        };
        let claimed = ClaimedPeer { deployment, home: home.clone(), node };
        let known = (self.homes)();
        authorise_peer(&self.replica.place.deployment, &known, &peer, &claimed).map_err(invalid)
    }

    fn sealing_key(&self) -> RequestResult<SealingKeyStatement> {
        let statement = self.replica.view(quorate_custody::sealing_statement)?;
        let valid = statement.filter(|s| s.expires_ms > self.replica.now());
        valid.ok_or_else(|| busy("no sealing key is in use yet"))
    }

    /// Returns the active freezes. Without news, it first waits some time for a change.
    async fn feed(&self, home: &HomeId, since: u64) -> RequestResult<Feed> {
        let read = |changes_since: u64| {
            self.replica.view(|kv| {
                let changes = (changes_since > 0)
                    .then(|| quorate_custody::announced_changes(kv, changes_since));
                let feed = Feed {
                    changes: changes.transpose()?,
                    closed_accounts: quorate_custody::closure_count(kv)?,
                    ..quorate_custody::feed(kv)?
                };
                quorate_custody::hide_foreign_chats(kv, home, feed)
            })
        };
        // Subscribe before reading, so that no change is missed.
        let mut restrictions = self.replica.restrictions.subscribe();
        let limits = self.limits_of(home.as_str());
        if let Ok(_held) = limits.feeds_held.try_acquire()
            && !read(0)?.news_since(since)
        {
            let hold = Duration::from_millis(FEED_HOLD_MS);
            let _ = tokio::time::timeout(hold, restrictions.changed()).await;
        }
        self.replica.consensus.read_index().await?;
        Ok(read(since)?)
    }

    /// Records the new tip of a home's register, if the home knows the recorded one.
    pub(crate) async fn record_checkpoint(
        &self,
        proposer: &Proposer,
        who: &AuthorisedPeer,
        r: RegisterRequest,
    ) -> RequestResult<RegisterReply> {
        let read = || {
            self.replica.view(|kv| {
                let seen = quorate_custody::register_row(kv, &r.home)?;
                Ok(RegisterReply { seen, was_rolled_back: quorate_custody::lost(kv)?.is_some() })
            })
        };
        self.replica.consensus.read_index().await?;
        let known = read()?;
        let next = r.tip.filter(|tip| tip.previous == known.seen.map_or([0; 32], |k| k.hash));
        let Some(tip) = next else {
            return Ok(known);
        };
        let register = RegisterTip { home: r.home.clone(), ca: *who.ca(), tip };
        let command = Command::Audits(Audits::Register(register));
        match proposer.submit(command).await?.into_value().effect {
            Effect::Refused { reason, .. } => Err(invalid(reason)),
            Effect::OverBudget { .. } => Err(busy("the budget for register entries is exhausted")),
            _ => Ok(read()?),
        }
    }
}

/// Stores, releases and abandons shares.
pub(crate) struct Shares {
    pub signing: Arc<Signing>,
    pub gate: Arc<Gate>,
    pub cache: Arc<Cache>,
    pub pool: Arc<Pool>,
    pub replica: Arc<Replica>,
    pub keys: Arc<LoadedKeys>,
    pub cosigning: Arc<Cosigning>,
    pub chains: Arc<Chains>,
    /// Grants whose signatures this node has verified.
    pub grants: GrantCache,
}

impl Shares {
    async fn store(
        self: &Arc<Self>,
        proposer: &Proposer,
        who: &AuthorisedPeer,
        request: StoreRequest,
    ) -> RequestResult<Vec<StoreOutcome>> {
        check_store(&self.replica.place, who, &request)?;
        let request = Arc::new(request);
        for _ in 0..WRAP_AGAIN_MAX {
            let mut prepared = self.prepare_store(*who.ca(), &request).await?;
            let Some(command) = prepared.command.take() else {
                let outcomes = prepared.early_outcomes().unwrap_or_default();
                self.replica.metrics.stored(&outcomes);
                return Ok(outcomes);
            };
            quorate_net::failpoint!("custodian-store-before-propose");
            let committed = proposer.submit(command).await?;
            quorate_net::failpoint!("custodian-store-after-commit");
            match prepared.decide(&committed) {
                StoreDecision::Outcomes(outcomes) => {
                    self.replica.metrics.stored(&outcomes);
                    return Ok(outcomes);
                }
                StoreDecision::Again => {}
                StoreDecision::Refused(reason) => return Err(invalid(reason)),
            }
        }
        Err(busy("the wrapping key is changing; try again"))
    }

    async fn prepare_store(
        self: &Arc<Self>,
        ca: [u8; 32],
        request: &Arc<StoreRequest>,
    ) -> RequestResult<PreparedStore> {
        let version =
            self.replica.view(|kv| quorate_custody::version_in_use(kv, KeyKind::Wrapping))?;
        let version = version.ok_or_else(|| busy("no wrapping key is in use yet"))?;
        let digest = cache::session_digest(&request.session);
        // A cached session must not outlive its sealing key.
        let held = self.keys.ring().sealing(request.session.version).is_some();
        let cached = self.cache.session(&digest).filter(|_| held);
        let small = cached.is_some() && request.items.len() <= INLINE_SHARES_MAX;
        let (this, request) = (self.clone(), request.clone());
        let work = move || {
            let receiver = match cached.map_or_else(|| this.decapsulate(&request.session), Ok) {
                Ok(receiver) => receiver,
                Err(outcome) => return Ok(PreparedStore::all(outcome, request.items.len())),
            };
            let ring = this.keys.ring();
            let Some(key) = ring.wrapping_key(version) else {
                return Err(busy(format!("wrapping version {version} is not loaded here yet")));
            };
            let rng = &mut system_rng();
            Ok(prepare_store(&this.replica.place, ca, &receiver, (version, key), &request, rng))
        };
        self.pool.run(small, work).await.map_err(busy)?
    }

    /// Opens a seal session and caches it.
    fn decapsulate(&self, session: &SealSession) -> Result<Arc<Receiver>, StoreOutcome> {
        let ring = self.keys.ring();
        let key = ring.sealing(session.version);
        let receiver =
            Arc::new(open_session(&self.replica.place, key, session, self.replica.now())?);
        let digest = cache::session_digest(session);
        self.cache.put_session(digest, session.version, receiver.clone());
        // The key may have been destroyed, and the cache purged, just before the insertion.
        if self.keys.ring().sealing(session.version).is_none() {
            self.cache.forget_sealing(session.version);
        }
        Ok(receiver)
    }

    fn prepare_release(
        &self,
        who: &AuthorisedPeer,
        request: &ReleaseRequest,
    ) -> RequestResult<Command> {
        self.chains.require_current(request.keys.iter().map(|k| k.chat), None)?;
        // The leader verifies each grant's signature once. `apply` checks everything else.
        let device = |account: &AccountId, device: &DeviceId| {
            self.chains.require_current([], Some(*account))?;
            Ok(self.replica.view(|kv| {
                // Use the entry time, so that a slow clock cannot revive an expired device.
                quorate_custody::device(
                    kv,
                    account,
                    device,
                    Log::load(kv)?.time_for(self.replica.now()),
                )
            })?)
        };
        // A lease key with a cached encapsulation is known to be valid.
        let checked = |hash: &[u8; 32]| self.cache.lease(hash, Instant::now()).is_some();
        prepare_release(&self.replica.place, who, request, &self.grants, checked, device)
    }

    /// Commits a release and seals the granted shares, unless its deadline has passed.
    async fn release_shares(
        self: &Arc<Self>,
        proposer: &Proposer,
        who: &AuthorisedPeer,
        lease_key: RecipientPublic,
        command: Command,
    ) -> RequestResult<(ReleaseReply, ReleaseGuard)> {
        self.cosigning.require_log_compared()?;
        let leaving = self.gate.begin();
        #[cfg(debug_assertions)]
        quorate_net::failpoints::hold("custodian-release-before-propose").await;
        let committed = proposer.submit(command).await?;
        quorate_net::failpoint!("custodian-release-after-commit");
        let granted = committed.granted().map_err(|other| unexpected(other.into_value().effect))?;
        if !leaving.may_leave() {
            let reason = "the release was committed too late to be sent; ask again".into();
            return Err(SubmitError::Unknown(reason));
        }
        let cached = self.cache.lease(&granted.value().lease_key, Instant::now());
        let small = cached.is_some() && granted.value().results.len() <= INLINE_SHARES_MAX;
        let this = self.clone();
        let work = move || -> RequestResult<ReleaseReply> {
            let rng = &mut system_rng();
            let lease = match cached {
                Some(lease) => lease,
                None => {
                    let made = LeaseSender::new(&this.replica.place, &lease_key, rng);
                    let made = Arc::new(made.map_err(invalid)?);
                    this.cache.put_lease(made.clone(), Instant::now());
                    made
                }
            };
            let (place, log) = (&this.replica.place, &this.signing.keys()?.log);
            Ok(finish_release(place, &*this.keys.ring(), &granted, &lease, log, rng))
        };
        let reply = self.pool.run(small, work).await.map_err(busy)??;
        self.replica.metrics.released(&reply);
        warn_of_refusals(who, &reply);
        Ok((reply, leaving))
    }

    async fn abandon(
        &self,
        proposer: &Proposer,
        who: &AuthorisedPeer,
        request: &AbandonRequest,
    ) -> Result<Vec<AbandonOutcome>, Unanswered> {
        let command = prepare_abandon(&self.replica.place, who, request)?;
        match proposer.submit(command).await?.into_value().effect {
            Effect::Abandoned(outcomes) => Ok(outcomes),
            Effect::OverBudget { retry_ms } => Err(Unanswered::OverBudget {
                reason: "a chat is frozen, or the abandon budget is exhausted",
                retry_ms,
            }),
            other => Err(unexpected(other).into()),
        }
    }
}
