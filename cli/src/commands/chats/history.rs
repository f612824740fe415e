//! `quorate message history`: pages of messages, forwards and backwards.

use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::names::ChatArg;
use crate::output::remark;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_protocol::api::{MESSAGES_PER_CALL_MAX, Page};

#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// The chat
    chat: ChatArg,
    /// First message [default: such that the newest ones are shown]
    #[arg(long, value_name = "ID")]
    from: Option<u64>,
    /// Go back: show the last messages before this one
    #[arg(long, value_name = "ID", conflicts_with = "from")]
    before: Option<u64>,
    /// Maximum number of messages
    #[arg(long, default_value_t = 50)]
    limit: usize,
    /// Mark the chat as read up to the last message that is shown
    #[arg(long)]
    mark_read: bool,
}

pub async fn run(args: HistoryArgs, context: &Context) -> CommandResult {
    let (id, client) = context.chat_at_home(&args.chat).await?;
    let (chat, names) = (id.to_string(), context.names().await);
    let (mut left, mut skipped, mut last) = (args.limit, 0, 0);
    let mut lines_of = |page: &Page| {
        let mut lines = Vec::new();
        for message in &page.messages {
            let views =
                message.views.map(|n| format!(" ({n} view{})", if n == 1 { "" } else { "s" }));
            let text = || names.line(message) + &views.unwrap_or_default();
            lines.push(context.output.format(message, text)?);
            last = message.id.max(last);
        }
        skipped += page.skipped;
        Ok::<_, Failure>(lines)
    };
    let (mut before, mut newest) = (args.before, 0);
    if args.from.is_none() && before.is_none() {
        newest = client.chat(&chat, false).await?.messages;
        before = (newest > args.limit as u64).then(|| newest.saturating_add(1));
    }
    let mut next = before.is_none().then(|| args.from.unwrap_or(1));
    let (collector, mut newest_first) = (client.collector(), Vec::new());
    while let Some(end) = before.filter(|_| left > 0) {
        let page = client.page_before(&chat, end, left.min(MESSAGES_PER_CALL_MAX)).await?;
        left = left.saturating_sub(page.messages.len());
        // Earlier pages are from before the membership, too.
        before = page.next.filter(|next| *next < end && page.skipped == 0);
        for line in lines_of(&page)?.into_iter().rev() {
            collector.count_kept(line.len())?;
            newest_first.push(line);
        }
    }
    newest_first.iter().rev().try_for_each(|line| context.output.line(line))?;
    while let Some(from) = next.filter(|_| left > 0) {
        let page = client.page(&chat, from, left.min(MESSAGES_PER_CALL_MAX)).await?;
        left = left.saturating_sub(page.messages.len());
        next = page.next.filter(|next| *next > from);
        lines_of(&page)?.iter().try_for_each(|line| context.output.line(line))?;
    }
    if skipped > 0 {
        remark(format!("Left out {skipped} messages from before you joined."));
    }
    if let Some(end) = before.filter(|_| !context.output.json) {
        remark(format!("Show earlier messages with --before {end}."));
    }
    if args.mark_read {
        // Deleted messages after the last one would count as unread once another arrives.
        client.mark_read(id, if args.limit > 0 { last.max(newest) } else { last }).await?;
    }
    Ok(Exit::Ok)
}
