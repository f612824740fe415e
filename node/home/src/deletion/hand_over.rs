//! Gives one custodian the deletion statements that no backup has yet.

use crate::context::Context;
use crate::error::{Result, not_done};
use crate::shard::{Shard, sleep_ms};
use quorate_core::types::CustodianId;
use quorate_home::backup::recent_deletions;
use quorate_protocol::peer::{CustodianReply, CustodianRequest};

/// Pause between two looks for new statements. A home that is lost takes these last ones with it.
const POLL_MS: u64 = 200;
const RETRY_MS: u64 = 1_000;
const ANSWER_MS_MAX: u64 = 5_000;

/// Runs until it is cancelled. A new leader sends all of them again, which changes nothing.
pub async fn run(cx: &Context, shard: &Shard, custodian: CustodianId) {
    let mut cursor = Vec::new();
    loop {
        match send_page(cx, shard, &custodian, cursor.clone()).await {
            Ok(next) if next != cursor => cursor = next,
            Ok(_) => sleep_ms(POLL_MS).await,
            Err(e) => {
                tracing::debug!(%custodian, "could not hand over deletion statements: {e}");
                sleep_ms(RETRY_MS).await;
            }
        }
    }
}

/// Returns the cursor after the statements that it has sent.
async fn send_page(
    cx: &Context,
    shard: &Shard,
    custodian: &CustodianId,
    mut cursor: Vec<u8>,
) -> Result<Vec<u8>> {
    let statements = shard.view(|kv| recent_deletions(kv, &mut cursor))?;
    let count = statements.len() as u64;
    if count > 0 {
        let request = CustodianRequest::KeepDeletions(statements);
        let reply =
            cx.custodians.ask(custodian, &request, ANSWER_MS_MAX).await.map_err(not_done)?;
        if reply != CustodianReply::DeletionsKept {
            return Err(not_done("unexpected reply"));
        }
        let labels = [("custodian", custodian.to_string())];
        metrics::counter!("quorate_home_deletions_handed_over_total", &labels).increment(count);
    }
    Ok(cursor)
}
