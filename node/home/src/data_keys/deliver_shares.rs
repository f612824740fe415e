//! Sends sealed shares to custodians in batches, with one queue for each custodian.

use crate::context::Context;
use crate::data_keys::seal_sessions::SealSessions;
use parking_lot::Mutex;
use quorate_core::types::{CustodianId, SessionId};
use quorate_protocol::peer::{
    SHARES_PER_REQUEST_MAX, SealSession, SealedItem, StoreOutcome, StoreRequest, to_custodian,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// Shares waiting for one custodian; more fail at once and stay in the outbox.
const WAITING_MAX: usize = 8_192;
/// Requests in flight to one custodian.
const IN_FLIGHT_MAX: usize = 8;
/// Timeout for one request.
const STORE_MS_MAX: u64 = 3_000;

/// A custodian's answer about a share, or `None` if it gave none.
pub type Delivery = Option<StoreOutcome>;

struct PendingShare {
    shard: u32,
    session: Arc<SealSession>,
    item: SealedItem,
    done: oneshot::Sender<Delivery>,
}

pub struct ShareQueues {
    queues: Mutex<BTreeMap<CustodianId, mpsc::Sender<PendingShare>>>,
    sessions: Arc<SealSessions>,
}

impl ShareQueues {
    pub fn new(sessions: Arc<SealSessions>) -> Self {
        Self { queues: Mutex::default(), sessions }
    }

    /// Sends one share and waits for the answer. The share's intent must be committed.
    pub async fn send(
        &self,
        cx: &Arc<Context>,
        shard: u32,
        session: Arc<SealSession>,
        item: SealedItem,
    ) -> Delivery {
        let custodian = session.custodian.clone();
        let (done, wait) = oneshot::channel();
        let share = PendingShare { shard, session, item, done };
        let queue = {
            let mut queues = self.queues.lock();
            let queue = queues.entry(custodian.clone()).or_insert_with(|| {
                let (tx, rx) = mpsc::channel(WAITING_MAX);
                tokio::spawn(deliver(cx.clone(), self.sessions.clone(), custodian, rx));
                tx
            });
            queue.clone()
        };
        queue.try_send(share).ok()?;
        wait.await.ok().flatten()
    }
}

async fn deliver(
    cx: Arc<Context>,
    sessions: Arc<SealSessions>,
    custodian: CustodianId,
    mut queue: mpsc::Receiver<PendingShare>,
) {
    let slots = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let mut batch = Vec::new();
    loop {
        // Take a slot first, so that shares arriving while all slots are busy form one batch.
        let Ok(slot) = slots.clone().acquire_owned().await else {
            return;
        };
        let count = tokio::select! {
            () = cx.stop.cancelled() => return,
            count = queue.recv_many(&mut batch, SHARES_PER_REQUEST_MAX) => count,
        };
        if count == 0 {
            return;
        }
        let mut by_session: BTreeMap<SessionId, Vec<PendingShare>> = BTreeMap::new();
        for share in batch.drain(..) {
            by_session.entry(share.session.id).or_default().push(share);
        }
        let (cx, sessions, custodian) = (cx.clone(), sessions.clone(), custodian.clone());
        quorate_platform::panics::spawn_caught(async move {
            for shares in by_session.into_values() {
                request(&cx, &sessions, &custodian, shares).await;
            }
            drop(slot);
        });
    }
}

async fn request(
    cx: &Context,
    sessions: &SealSessions,
    custodian: &CustodianId,
    shares: Vec<PendingShare>,
) {
    let Some(first) = shares.first() else { return };
    let (session, shard) = (first.session.clone(), first.shard);
    // An opening and the outbox may both send a share, but a request must name each key once.
    let items = BTreeMap::from_iter(shares.iter().map(|p| (p.item.key_id, &p.item)));
    let request = to_custodian::Store(StoreRequest {
        home: cx.config.home.clone(),
        deployment: cx.config.deployment,
        session: (*session).clone(),
        items: items.values().map(|item| (*item).clone()).collect(),
    });
    let reply = cx.custodians.ask(custodian, request, STORE_MS_MAX).await;
    let outcomes = match reply {
        Ok(outcomes) if outcomes.len() == items.len() => outcomes,
        Ok(_) => return tracing::warn!(%custodian, "a store has the wrong number of outcomes"),
        Err(e) => return quorate_net::warn_throttled!("a share was not delivered: {e}"),
    };
    if outcomes.contains(&StoreOutcome::SealingKeyGone) {
        cx.custodians.forget_sealing_key(custodian);
        sessions.forget(shard, custodian, &session.id).await;
    }
    let outcomes = BTreeMap::from_iter(items.into_keys().zip(outcomes));
    for share in shares {
        let outcome = outcomes[&share.item.key_id];
        if !matches!(outcome, StoreOutcome::Stored | StoreOutcome::AlreadyStored) {
            tracing::warn!(%custodian, key = %share.item.key_id, ?outcome, "a share was refused");
        }
        let _ = share.done.send(Some(outcome));
    }
}
