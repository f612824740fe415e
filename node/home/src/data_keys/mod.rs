//! Data keys: leased ones, keys obtained from custodians, and keys of new epochs.

pub mod collect;
pub mod create_epoch;
mod deleters;
pub mod deliver_shares;
pub mod fetch;
pub mod moves;
pub mod openings;
pub mod seal_sessions;
mod splits;

use crate::access::{Access, Author, AuthorizedCaller, HeldGrant};
use crate::context::Context;
use crate::context::large_reads::LargeReads;
use crate::context::leases::LeasedKey;
use crate::context::locks::LockMap;
use crate::context::scans::Scans;
use crate::error::{OperationError, Result, not_done};
use crate::relay::Relayed;
use deleters::Deleters;
use deliver_shares::ShareQueues;
use fetch::KeyRequest;
use futures::future::join_all;
use openings::Openings;
use quorate_core::types::{ChatId, EpochNo, KeyId};
use quorate_home::dates::OpenDates;
use quorate_protocol::peer::{KeyRef, Reason};
use seal_sessions::SealSessions;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Chats whose entry in [`DataKeys::chains`] is kept while not in use.
const CHAINS_MAX: usize = 4_096;

type KeyReceiver = oneshot::Receiver<Result<LeasedKey>>;

/// Fetches and creates data keys.
pub struct DataKeys {
    pub cx: Arc<Context>,
    pub access: Arc<Access>,
    requests: mpsc::Sender<KeyRequest>,
    searches: mpsc::Sender<KeyRequest>,
    pub sessions: Arc<SealSessions>,
    pub stores: ShareQueues,
    pub openings: Arc<Openings>,
    /// Serialises the relay of each chat's statements, and holds the result for the newest one.
    pub chains: LockMap<ChatId, Option<Relayed>, CHAINS_MAX>,
    pub deleters: Deleters,
    pub large_reads: LargeReads,
    pub scans: Scans,
}

impl DataKeys {
    /// [`fetch::run`] must serve the other ends of the channels.
    pub fn new(
        cx: Arc<Context>,
        access: Arc<Access>,
        requests: mpsc::Sender<KeyRequest>,
        searches: mpsc::Sender<KeyRequest>,
    ) -> Self {
        let sessions = Arc::new(SealSessions::new(cx.shards.len()));
        let stores = ShareQueues::new(sessions.clone());
        let scans = Scans::new(cx.config.limits.search_cache_bytes_max);
        Self {
            cx,
            access,
            requests,
            searches,
            sessions,
            stores,
            openings: Arc::default(),
            chains: LockMap::default(),
            deleters: Deleters::default(),
            large_reads: LargeReads::default(),
            scans,
        }
    }

    /// Starts fetching a key in the background if the grant covers it and it is not leased.
    pub fn prefetch(&self, grant: &HeldGrant, key: KeyRef, epoch: EpochNo, reason: Reason) {
        let claims = grant.parsed.claims();
        let dates = OpenDates::new(self.cx.clock.wall(), claims.old);
        // The custodians check the membership.
        if claims.chats.contains(&key.chat)
            && self.cx.leases.get(&key).is_none()
            && let Ok(facts) = self.cx.key_facts(&key.chat, epoch)
            && dates.closed_ms(&facts.terms).is_none()
        {
            // If the queue is full, the reader requests the key later.
            let _ = self.enqueue(key, reason, grant);
        }
    }

    fn enqueue(&self, key: KeyRef, reason: Reason, grant: &HeldGrant) -> Result<KeyReceiver> {
        let (done, receiver) = oneshot::channel();
        let sent = self.requests.try_send(KeyRequest { key, reason, grant: grant.clone(), done });
        sent.map(|()| receiver).map_err(|_| not_done("too many key requests are waiting"))
    }

    /// Returns the key that opens what `key` encrypted: itself, or its successor after a deletion.
    pub async fn key(
        &self,
        key: KeyRef,
        epoch: EpochNo,
        reason: Reason,
        who: &AuthorizedCaller,
    ) -> Result<LeasedKey> {
        match self.cx.leases.get(&key) {
            Some(lease) => who.may_use(&lease.facts, reason).map(|()| lease),
            None => self.exact_key(self.cx.current_key(key.chat, epoch)?, epoch, reason, who).await,
        }
    }

    /// Returns a leased key, or fetches it. The grant must cover the epoch in both cases.
    pub async fn exact_key(
        &self,
        key: KeyRef,
        epoch: EpochNo,
        reason: Reason,
        who: &AuthorizedCaller,
    ) -> Result<LeasedKey> {
        if let Some(lease) = self.cx.leases.get(&key) {
            return who.may_use(&lease.facts, reason).map(|()| lease);
        }
        who.may(&self.cx, &key.chat, epoch)?;
        self.enqueue(key, reason, &who.held_grant())?
            .await
            .map_err(|_| not_done("shutting down"))?
    }

    /// Gets several keys of a chat for reading. All are queued at once, so that they form a batch.
    pub async fn keys(
        &self,
        chat: ChatId,
        epochs: BTreeMap<KeyId, EpochNo>,
        who: &AuthorizedCaller,
    ) -> Vec<(KeyId, Result<LeasedKey>)> {
        let get = |(key_id, epoch)| async move {
            (key_id, self.key(KeyRef { chat, key_id }, epoch, Reason::Read, who).await)
        };
        join_all(epochs.into_iter().map(get)).await
    }

    /// Fetches keys into search leases, and returns the failures.
    pub async fn lease_for_search(
        &self,
        keys: Vec<KeyRef>,
        who: &AuthorizedCaller,
    ) -> Vec<(KeyId, OperationError)> {
        let (mut answers, mut failed) = (Vec::new(), Vec::new());
        for key in keys {
            let (done, answer) = oneshot::channel();
            let request = KeyRequest { key, reason: Reason::Search, grant: who.held_grant(), done };
            // If the queue has closed, the answer is an error.
            let _ = self.searches.send(request).await;
            answers.push((key.key_id, answer));
        }
        for (key_id, answer) in answers {
            let leased = answer.await.unwrap_or_else(|_| Err(not_done("shutting down")));
            failed.extend(leased.err().map(|e| (key_id, e)));
        }
        failed
    }

    /// Gets an existing epoch's key for writing.
    ///
    /// Nothing is released for a service, so it can use only a key that this node generated.
    pub async fn key_to_write(
        &self,
        key: KeyRef,
        epoch: EpochNo,
        who: &Author,
    ) -> Result<LeasedKey> {
        match who {
            Author::Person(who) => self.exact_key(key, epoch, Reason::Write, who).await,
            Author::Service(..) => {
                self.cx.leases.get(&key).filter(|k| k.generated).ok_or_else(|| {
                    not_done("a service credential cannot fetch keys from custodians")
                })
            }
        }
    }
}
