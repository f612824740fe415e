//! Gives one custodian the deletion statements that no backup has yet.

use crate::context::Context;
use crate::error::{Result, not_done};
use crate::shard::{Shard, sleep_ms};
use quorate_authz::envelope::Envelope;
use quorate_core::types::{CustodianId, Mono};
use quorate_home::backup::recent_deletions;
use quorate_protocol::backup::DELETIONS_PER_PAGE;
use quorate_protocol::peer::{CustodianReply, CustodianRequest};

/// Pause between two looks for new statements. A home that is lost takes these last ones with it.
const POLL_MS: u64 = 200;
/// Pause after a failure, and before a refused statement is sent again. The latter doubles.
const RETRY_MS: u64 = 1_000;
/// With doubling pauses, these attempts take a day and a half.
const ATTEMPTS_MAX: u32 = 18;
const REFUSED_MAX: usize = 4_096;
const ANSWER_MS_MAX: u64 = 5_000;

struct Unsent {
    statement: Envelope,
    attempts: u32,
    due: Mono,
}

/// Runs until it is cancelled. A new leader sends all of them again, which changes nothing.
///
/// A custodian refuses a statement while it lacks the newest members or devices.
pub async fn run(cx: &Context, shard: &Shard, custodian: CustodianId) {
    let (mut cursor, mut refused) = (Vec::new(), Vec::<Unsent>::new());
    loop {
        let now = cx.clock.mono();
        let new = shard.view(|kv| recent_deletions(kv, &mut cursor)).unwrap_or_default();
        let new = new.into_iter().map(|statement| Unsent { statement, attempts: 0, due: now });
        let mut page = Vec::from_iter(new);
        let room = DELETIONS_PER_PAGE - page.len();
        page.extend(refused.extract_if(.., |one| one.due <= now).take(room));
        if page.is_empty() {
            sleep_ms(POLL_MS).await;
            continue;
        }
        let kept = loop {
            match send(cx, &custodian, &page).await {
                Ok(kept) => break kept,
                Err(e) => tracing::debug!(%custodian, "could not hand over deletions: {e}"),
            }
            sleep_ms(RETRY_MS).await;
        };
        for (one, _) in page.into_iter().zip(kept).filter(|(_, is_kept)| !is_kept) {
            let (attempts, due) = (one.attempts + 1, cx.clock.mono() + (RETRY_MS << one.attempts));
            if attempts < ATTEMPTS_MAX && refused.len() < REFUSED_MAX {
                refused.push(Unsent { attempts, due, ..one });
            } else {
                quorate_net::warn_throttled!(%custodian, "it refuses to keep a deletion statement");
            }
        }
    }
}

/// Returns for each statement whether the custodian has stored it.
async fn send(cx: &Context, custodian: &CustodianId, page: &[Unsent]) -> Result<Vec<bool>> {
    let request =
        CustodianRequest::KeepDeletions(page.iter().map(|one| one.statement.clone()).collect());
    match cx.custodians.ask(custodian, &request, ANSWER_MS_MAX).await.map_err(not_done)? {
        CustodianReply::DeletionsKept(kept) if kept.len() == page.len() => {
            let count = kept.iter().filter(|is_kept| **is_kept).count() as u64;
            let labels = [("custodian", custodian.to_string())];
            metrics::counter!("quorate_home_deletions_handed_over_total", &labels).increment(count);
            Ok(kept)
        }
        _ => Err(not_done("unexpected reply")),
    }
}
