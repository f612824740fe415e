//! Closes accounts for good, once enough custodians agree that they are due.
//!
//! Each custodian judges by its own log and clock. A minority therefore closes no account, whether
//! its clocks are wrong or it has missed a renewal.

use crate::consensus::RequestResult;
use crate::custodian::Custodian;
use crate::statements::exchange::{EXCHANGE_EVERY, ExchangeReply, ExchangeRequest};
use futures::future::join_all;
use quorate_authz::identity::agree_to_close;
use quorate_custody::{CloseAccount, Command};
use std::collections::BTreeSet;

pub(crate) async fn run(custodian: Custodian) {
    let mut cursor = Vec::new();
    loop {
        tokio::time::sleep(EXCHANGE_EVERY / 2).await;
        if custodian.0.consensus.lead().is_leader
            && let Err(e) = close_next(&custodian, &mut cursor).await
        {
            tracing::debug!("could not close accounts: {e}");
        }
    }
}

async fn close_next(custodian: &Custodian, cursor: &mut Vec<u8>) -> RequestResult<()> {
    let due = custodian.view(|kv| quorate_custody::due_to_close(kv, custodian.now(), cursor))?;
    let due = custodian.due_among(due)?;
    if due.is_empty() {
        return Ok(());
    }
    let (peers, request) = (custodian.approved_peers(), &ExchangeRequest::DueToClose(due.clone()));
    let ask = |peer| async move { custodian.ask_leader(peer, &mut None, request).await };
    let replies = join_all(peers.iter().map(ask)).await;
    let (policies, mut commands) = (custodian.parsed_policies()?, Vec::new());
    for account in due {
        let mut agreed = BTreeSet::from([custodian.0.place.custodian.clone()]);
        for (peer, reply) in peers.iter().zip(&replies) {
            if matches!(reply, Some(ExchangeReply::DueToClose(due)) if due.contains(&account)) {
                agreed.insert(peer.id.clone());
            }
        }
        if !policies.is_empty() && policies.iter().all(|policy| agree_to_close(policy, &agreed)) {
            commands
                .push(custodian.submit(Command::CloseAccount(CloseAccount { account, agreed })));
        }
    }
    join_all(commands).await.into_iter().try_for_each(|result| result.map(drop))
}
