//! Compares a restored or recovered home with the custodians, and reports what is lost.

use super::drill;
use super::target::{Result, ask};
use crate::commands::Context;
use quorate_client::client::Client;
use quorate_core::types::{ChatId, WallMs};
use quorate_protocol::backup::{BackupRequest, ChatLoss, RestoreRequest};
use quorate_terminal::output::time;
use quorate_terminal::progress::Progress;
use serde_json::json;

/// Compares a recovered home that has taken over, and opens it. Returns the chats with a loss.
pub(super) async fn finish_recovery(
    home: &Client,
    at_ms: WallMs,
    context: &Context,
) -> Result<usize> {
    compare(home, at_ms, false, context).await?;
    // This comes first, because a repeated command takes an open home for an ordinary one.
    let chats = report_losses(home, at_ms, false, context).await?;
    ask::<()>(home, BackupRequest::Restore(at_ms, RestoreRequest::Finish)).await?;
    context.show(&json!({"recovered_from_ms": at_ms, "chats_with_losses": chats}), || {
        format!(
            "Opened the recovered home. What was written after {} may be lost.\n  \
             chats with known losses: {chats}\n  \
             service credentials are revoked",
            time(at_ms),
        )
    })?;
    Ok(chats)
}

pub(super) async fn compare(
    home: &Client,
    at_ms: WallMs,
    drops_changed: bool,
    context: &Context,
) -> Result<()> {
    let progress =
        Progress::of("compare with custodians", "ranges of chats", 256, context.output.json);
    let (mut after, mut done) = (None::<ChatId>, 0);
    loop {
        let step = RestoreRequest::Compare { after, drops_changed };
        after = ask(home, BackupRequest::Restore(at_ms, step)).await?;
        let reached = after.map_or(256, |chat| u64::from(chat.0[0]));
        progress.advance(reached.saturating_sub(std::mem::replace(&mut done, reached)), 0);
        if after.is_none() {
            progress.end();
            return Ok(());
        }
    }
}

/// Prints one line for each chat with a loss, and returns their number.
pub(super) async fn report_losses(
    home: &Client,
    at_ms: WallMs,
    is_drill: bool,
    context: &Context,
) -> Result<usize> {
    let (mut after, mut count) = (None, 0);
    loop {
        let page: Vec<(ChatId, ChatLoss)> =
            ask(home, BackupRequest::Restore(at_ms, RestoreRequest::Losses { after })).await?;
        let Some((last, _)) = page.last() else { return Ok(count) };
        after = Some(*last);
        for (chat, loss) in page {
            let loss = if is_drill { drill::without_later_changes(loss) } else { loss };
            if loss == ChatLoss::default() {
                continue;
            }
            count += 1;
            context.show(&json!({"chat": chat, "loss": loss}), || {
                format!("chat {chat}: {}", describe(&loss))
            })?;
        }
    }
}

fn describe(loss: &ChatLoss) -> String {
    let facts = [
        (loss.created_later, "created after the backup"),
        (loss.deleted_later, "deleted after the backup"),
        (loss.members_outdated, "members are outdated"),
        (loss.profile_outdated, "the profile is outdated"),
        (
            loss.deletions_undecided,
            "a deletion or its cancellation may be undone, so tell the admins today",
        ),
    ];
    let counts = [
        (loss.damaged_records, "damaged records"),
        (loss.damaged_objects, "damaged objects"),
        (loss.destroyed, "records and objects with a destroyed key"),
        (loss.edited_messages, "messages lost because of a later edit"),
        (loss.unconfirmed_epochs, "epochs with too few shares"),
        (loss.reverted_epochs, "epochs with an undone deletion or edit"),
        (loss.later_epochs, "epochs after the backup"),
    ];
    let facts = facts.iter().filter(|(holds, _)| *holds).map(|(_, text)| (*text).to_owned());
    let counts = counts.iter().filter(|(n, _)| *n > 0).map(|(n, text)| format!("{text}: {n}"));
    Vec::from_iter(facts.chain(counts)).join("; ")
}
