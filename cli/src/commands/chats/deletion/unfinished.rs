//! Finishes deletions that have only hidden their content, without asking the user.
//!
//! This accompanies other commands, so it takes a limited time and never fails them.

use crate::commands::Context;
use quorate_client::Client;
use quorate_client::exit::{CommandResult, Failure};
use quorate_core::types::ChatId;
use quorate_platform::join_few;
use quorate_protocol::api::sync::InboxRow;
use quorate_terminal::output::remark;
use rand::seq::SliceRandom;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;

/// Chats that are finished together.
const CHATS_MAX: usize = 8;
/// How long they may take.
const TIME_MAX: Duration = Duration::from_secs(10);
/// The pause between two rounds of a command that keeps running.
const ROUND_PAUSE: Duration = Duration::from_secs(30);

/// The chats whose row in the inbox has an unfinished deletion.
#[derive(Default)]
pub(crate) struct UnfinishedChats(Mutex<BTreeSet<ChatId>>);

impl UnfinishedChats {
    /// Notes a chat if it needs finishing. A stranger's request gets no signature.
    pub(crate) fn note(&self, row: &InboxRow) {
        if row.unfinished_deletion && row.mark.is_some() {
            self.chats().insert(row.chat);
        }
    }

    /// Tries to finish some of the chats, and forgets those. Returns the ones that got a `rekey`.
    pub(crate) async fn finish_some(&self, context: &Context) -> Vec<ChatId> {
        let mut chosen = Vec::from_iter(self.chats().iter().copied());
        // Chats that only the user can finish stay in the inbox, and must not use up every round.
        chosen.shuffle(&mut rand::rng());
        chosen.truncate(CHATS_MAX);
        self.chats().retain(|chat| !chosen.contains(chat));
        let finished = join_few(chosen.iter().map(|chat| finish(*chat, context))).await;
        chosen.into_iter().zip(finished).filter(|(_, is_done)| *is_done).map(|it| it.0).collect()
    }

    /// Finishes the chats that are noted, for ever.
    pub(crate) async fn keep_finishing(&self, context: &Context) -> CommandResult {
        loop {
            tokio::time::sleep(ROUND_PAUSE).await;
            self.finish_some(context).await;
        }
    }

    fn chats(&self) -> MutexGuard<'_, BTreeSet<ChatId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the home has recorded a `rekey`. After a failure, the inbox shows [`step`].
async fn finish(chat: ChatId, context: &Context) -> bool {
    let work = async {
        let Some(trusted) = context.trusted(Some(&context.deployment()?))? else {
            return Ok::<_, Failure>(false);
        };
        context.client_of(chat).await?.finish_deletions(chat, &trusted).await
    };
    matches!(timeout(TIME_MAX, Box::pin(work)).await, Ok(Ok(true)))
}

/// Finishes what a command has just hidden, or else names the step that does.
pub(super) async fn finish_now(client: &Client, chat: ChatId, context: &Context) {
    if finish(chat, context).await || context.global.json {
        return;
    }
    // Only the inbox tells whether the content still waits for a statement of this account.
    if let Ok(Ok(inbox)) = timeout(TIME_MAX, Box::pin(client.inbox())).await
        && inbox.row(&chat).is_some_and(|row| row.unfinished_deletion)
    {
        remark(format!("In this chat, {}.", step(chat)));
    }
}

/// Tells the user how to finish a chat's deletions.
pub(crate) fn step(chat: ChatId) -> String {
    format!(
        "hidden content is not destroyed yet; finish that with `quorate deletion retry {chat} --yes`"
    )
}
