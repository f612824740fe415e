//! Closes accounts for good, once enough custodians agree that they are due, and erases them.
//!
//! Each custodian judges by its own log and clock. A minority therefore closes no account, whether
//! its clocks are wrong or it has missed a renewal. The same holds for the erasure of an ended chat.

use crate::consensus::RequestResult;
use crate::consensus::submit::{Proposer, Replica};
use crate::log::cosigning::Cosigning;
use crate::statements::exchange::Exchange;
use crate::trust::approved::Trust;
use crate::trust::messages::to_peer;
use futures::future::join_all;
use quorate_authz::chain::ChainId;
use quorate_authz::identity::agree_to_close;
use quorate_core::types::CustodianId;
use quorate_custody::{CloseAccount, ClosingKey, Command, EraseByTimer};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use quorate_platform::join_few;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Pause between two pages of accounts, while any are due.
const PAGE_MS: u64 = 1_000;

struct Closer {
    closing: Arc<Closing>,
    cursor: Option<ClosingKey>,
    timer_cursor: Option<ChainId>,
}

/// Agrees with the peer custodians on the accounts to close.
pub(crate) struct Closing {
    pub replica: Arc<Replica>,
    pub proposer: Arc<Proposer>,
    pub trust: Arc<Trust>,
    pub exchange: Arc<Exchange>,
    pub cosigning: Arc<Cosigning>,
}

pub(crate) fn start(closing: &Arc<Closing>, workers: &Workers) {
    let leadership = closing.replica.consensus.signals().leadership.wakeup(PAGE_MS);
    let closer = Closer { closing: closing.clone(), cursor: None, timer_cursor: None };
    workers.add("close-accounts").woken_by([leadership]).spawn(closer);
}

impl Worker for Closer {
    async fn work(&mut self, _: &Step) -> WorkResult {
        if !self.closing.replica.consensus.lead().is_leader {
            return Ok(Next::Idle);
        }
        let closes = close_next(&self.closing, &mut self.cursor).await?;
        let erases = erase_next(&self.closing, &mut self.timer_cursor).await?;
        let has_pages = self.cursor.is_some() || self.timer_cursor.is_some();
        Ok(Next::poll_if(closes || erases || has_pages, PAGE_MS))
    }
}

/// Returns whether any account of the next page was due here.
async fn close_next(closing: &Closing, cursor: &mut Option<ClosingKey>) -> RequestResult<bool> {
    let replica = &closing.replica;
    let due = replica.view(|kv| quorate_custody::due_to_close(kv, replica.now(), cursor))?;
    let mut agreed = agree(closing, due.iter().copied().map(ChainId::Account).collect()).await?;
    let commands = due.iter().filter_map(|&account| {
        let agreed = agreed.remove(&ChainId::Account(account))?;
        Some(closing.proposer.submit(Command::CloseAccount(CloseAccount { account, agreed })))
    });
    join_all(Vec::from_iter(commands)).await.into_iter().try_for_each(|done| done.map(drop))?;
    Ok(!due.is_empty())
}

/// Advances the due timers of the next page by one step. Returns whether there were any.
async fn erase_next(closing: &Closing, cursor: &mut Option<ChainId>) -> RequestResult<bool> {
    let replica = &closing.replica;
    let due = replica.view(|kv| quorate_custody::due_erasure_timers(kv, replica.now(), cursor))?;
    // A new leader may lack statements, and a rolled-back custodian may have lost a legal hold.
    if due.is_empty()
        || closing.exchange.chains.require_current([], None).is_err()
        || closing.cosigning.require_log_compared().is_err()
    {
        return Ok(false);
    }
    let agreed = agree(closing, due.clone()).await?;
    for id in due {
        let step = EraseByTimer { id, is_agreed: agreed.contains_key(&id) };
        closing.proposer.submit(Command::EraseByTimer(step)).await?;
    }
    Ok(true)
}

/// Returns the accounts and chats that enough custodians find due, each with these custodians.
async fn agree(
    closing: &Closing,
    chains: Vec<ChainId>,
) -> RequestResult<BTreeMap<ChainId, BTreeSet<CustodianId>>> {
    let (due, mut out) = (closing.exchange.due_among(chains)?, BTreeMap::new());
    if due.is_empty() {
        return Ok(out);
    }
    let (peers, request) = (closing.trust.approved_peers(), &to_peer::DueToClose(due.clone()));
    let ask =
        |peer| async move { closing.trust.ask_leader(peer, &mut None, request.clone()).await };
    let replies = join_few(peers.iter().map(ask)).await;
    let policies = closing.trust.parsed_policies()?;
    for chain in due {
        let mut agreed = BTreeSet::from([closing.replica.place.custodian.clone()]);
        for (peer, reply) in peers.iter().zip(&replies) {
            if reply.as_ref().is_some_and(|due| due.contains(&chain)) {
                agreed.insert(peer.id.clone());
            }
        }
        if !policies.is_empty() && policies.iter().all(|policy| agree_to_close(policy, &agreed)) {
            out.insert(chain, agreed);
        }
    }
    Ok(out)
}
