//! Closes accounts for good, once enough custodians agree that they are due.
//!
//! Each custodian judges by its own log and clock. A minority therefore closes no account, whether
//! its clocks are wrong or it has missed a renewal.

use crate::consensus::RequestResult;
use crate::consensus::submit::{Proposer, Replica};
use crate::statements::exchange::Exchange;
use crate::trust::approved::Trust;
use crate::trust::messages::to_peer;
use futures::future::join_all;
use quorate_authz::identity::agree_to_close;
use quorate_custody::{CloseAccount, ClosingKey, Command};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::join_few;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Pause between two pages of accounts, while any are due.
const PAGE_MS: u64 = 1_000;

struct Closer {
    closing: Arc<Closing>,
    cursor: Option<ClosingKey>,
}

/// Agrees with the peer custodians on the accounts to close.
pub(crate) struct Closing {
    pub replica: Arc<Replica>,
    pub proposer: Arc<Proposer>,
    pub trust: Arc<Trust>,
    pub exchange: Arc<Exchange>,
}

pub(crate) fn start(closing: &Arc<Closing>, workers: &Workers) {
    let leadership = closing.replica.consensus.signals().leadership.wakeup(PAGE_MS);
    let closer = Closer { closing: closing.clone(), cursor: None };
    workers.add("close-accounts").woken_by([leadership]).spawn(closer);
}

impl Worker for Closer {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let is_leader = self.closing.replica.consensus.lead().is_leader;
        let any_due = is_leader && close_next(&self.closing, &mut self.cursor).await?;
        Ok(Next::poll_if(any_due || (is_leader && self.cursor.is_some()), PAGE_MS))
    }
}

/// Returns whether any account of the next page was due here.
async fn close_next(closing: &Closing, cursor: &mut Option<ClosingKey>) -> RequestResult<bool> {
    let due = closing
        .replica
        .view(|kv| quorate_custody::due_to_close(kv, closing.replica.now(), cursor))?;
    let any_due = !due.is_empty();
    let due = closing.exchange.due_among(due)?;
    if due.is_empty() {
        return Ok(any_due);
    }
    let (peers, request) = (closing.trust.approved_peers(), &to_peer::DueToClose(due.clone()));
    let ask =
        |peer| async move { closing.trust.ask_leader(peer, &mut None, request.clone()).await };
    let replies = join_few(peers.iter().map(ask)).await;
    let (policies, mut commands) = (closing.trust.parsed_policies()?, Vec::new());
    for account in due {
        let mut agreed = BTreeSet::from([closing.replica.place.custodian.clone()]);
        for (peer, reply) in peers.iter().zip(&replies) {
            if reply.as_ref().is_some_and(|due| due.contains(&account)) {
                agreed.insert(peer.id.clone());
            }
        }
        if !policies.is_empty() && policies.iter().all(|policy| agree_to_close(policy, &agreed)) {
            commands.push(
                closing.proposer.submit(Command::CloseAccount(CloseAccount { account, agreed })),
            );
        }
    }
    join_all(commands).await.into_iter().try_for_each(|result| result.map(drop))?;
    Ok(true)
}
