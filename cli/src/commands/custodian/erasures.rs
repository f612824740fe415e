//! `quorate custodian erasures`.

use crate::commands::Context;
use crate::commands::operator::newest;
use quorate_client::exit::CommandResult;
use quorate_protocol::api::erasures::{
    ErasureBudgetView, ErasureState, ErasuresView, ListErasures, ListErasuresAfter, PendingErasure,
};
use quorate_terminal::output::{table, time};

pub(super) async fn list(custodian: &str, context: &Context) -> CommandResult {
    let position = |view: &ErasuresView| view.position;
    let mut all = newest(custodian, &ListErasures {}, position, context).await?;
    while let Some(after) = all.next {
        let more = newest(custodian, &ListErasuresAfter { after }, position, context).await?;
        all.erasures.extend(more.erasures);
        all.next = more.next;
    }
    context.done(&all, || {
        let budgets = all.budgets.iter().map(|budget| {
            let ErasureBudgetView { home, setting, limit, used, used_by_accounts, .. } = budget;
            format!("Home {home} has used {used} of its budget of {limit} keys, and its accounts {used_by_accounts} of their own ({setting})\n")
        });
        budgets.collect::<String>() + &describe(&all.erasures)
    })
}

/// Shows one line for the keys of each request that are in the same state.
fn describe(erasures: &[PendingErasure]) -> String {
    if erasures.is_empty() {
        return "No erasure is pending. Deletions that an admin can still cancel are not listed"
            .into();
    }
    let mut sorted = Vec::from_iter(erasures.iter().map(|e| (e.entry, state(e), e)));
    sorted.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
    let rows = sorted.chunk_by(|a, b| (a.0, &a.1) == (b.0, &b.1)).map(|keys| {
        let (entry, state, first) = &keys[0];
        let (home, chat) = (first.home.to_string(), first.chat.to_string());
        [entry.to_string(), time(first.since_ms), home, chat, keys.len().to_string(), state.clone()]
    });
    table(["log entry", "requested", "home", "chat", "keys", "state"], rows)
}

fn state(erasure: &PendingErasure) -> String {
    match erasure.state {
        ErasureState::Scheduled => {
            format!("scheduled for {}", erasure.due_ms.map(time).unwrap_or_default())
        }
        ErasureState::Held => "waits for the end of a legal hold".into(),
        ErasureState::OverBudget => "waits for the budget".into(),
        ErasureState::Cancelled => "cancelled".into(),
    }
}
