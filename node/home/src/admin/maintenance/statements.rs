//! Relays the chat statements whose request ended between their commit and their relay.
//!
//! A client can cause that by closing its connection. Without this worker, it could leave a chat at
//! the home and still get keys, or choose when custodians first see its statement.

use crate::context::LedShard;
use crate::data_keys::DataKeys;
use crate::error::{OperationError, Result};
use crate::relay::{confirm_or_undo_tip, end_if_orphaned};
use futures::future::join_all;
use quorate_core::types::ChatId;
use quorate_home::Command;
use quorate_home::rows::table;
use quorate_http::home_api::HomeError;
use quorate_net::workers::{Next, WorkResult, Workers};

/// Most requests have relayed their statement within this time.
const REQUEST_MS: u64 = 1_000;
/// Pause while custodians neither accept nor refuse a statement.
const RETRY_MS: u64 = 10_000;
/// Chats that are handled at once.
const CHATS_MAX: usize = 256;

pub fn start(led: &LedShard<DataKeys>, workers: &Workers) {
    let committed = led.1.group.signals().tables(&[table::UNRELAYED.id], REQUEST_MS);
    workers.add("relay-statements").woken_by(committed).spawn_fn(led, relay_all);
}

async fn relay_all((data_keys, shard): LedShard<DataKeys>) -> WorkResult {
    let (mut after, mut is_any_left) = (ChatId::default(), false);
    loop {
        let rows = shard.view(|kv| table::UNRELAYED.all().after(after).rows(kv, CHATS_MAX))?;
        let Some(&(last, _)) = rows.last() else { return Ok(Next::poll_if(is_any_left, RETRY_MS)) };
        after = last;
        let results = join_all(rows.iter().map(|(chat, _)| relay(&data_keys, *chat))).await;
        let mut relayed = Vec::new();
        for ((chat, hash), result) in rows.into_iter().zip(results) {
            match result {
                // Officers settle a fork. Asking again would only fill the custodians' logs.
                Ok(()) | Err(OperationError::Home(HomeError::Statement { .. })) => {
                    relayed.push((chat, hash));
                }
                // Backing off would let one chat delay all others.
                Err(e) => {
                    quorate_net::warn_throttled!(%chat, "cannot relay a statement: {e}");
                    is_any_left = true;
                }
            }
        }
        if !relayed.is_empty() {
            shard.propose(Command::StatementsRelayed(relayed)).await?;
        }
    }
}

/// Asks no custodian if all have accepted the chat's newest statement.
async fn relay(data_keys: &DataKeys, chat: ChatId) -> Result<()> {
    let mut confirmed = data_keys.chains.get(chat).lock_owned().await;
    confirm_or_undo_tip(&data_keys.access, &chat, &mut confirmed).await?;
    end_if_orphaned(&data_keys.cx, chat).await
}
