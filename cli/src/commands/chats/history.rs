//! `quorate message history`: pages of messages, forwards and backwards.

use super::timers;
use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::names::{ChatArg, Names};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::{EPOCH_S, options_for};
use quorate_core::types::ChatId;
use quorate_protocol::api::{Closed, MESSAGES_PER_CALL_MAX, Message, Page};
use quorate_terminal::output::remark;
use serde_json::json;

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
    #[command(flatten)]
    dates: DatesArgs,
}

pub async fn run(args: HistoryArgs, context: &Context) -> CommandResult {
    let id = args.dates.chat(&args.chat, context).await?;
    let client = args.dates.client(id, context).await?;
    let (chat, mut names) = (id.to_string(), context.names().await);
    let (mut left, mut skipped, mut last) = (args.limit, 0, 0);
    let is_wanted = |message: &&Message| {
        // In the demo, a key is backdated and its messages are not.
        let date_ms = message.key_ms.map_or(u64::MAX, epoch_end_ms).min(message.sent_ms);
        args.dates.until.is_none_or(|until| date_ms < until)
    };
    let (mut has_gap, side) = (false, if args.from.is_some() { "later" } else { "earlier" });
    let mut first_gap = None;
    let mut lines_of = |page: &Page, names: &Names| {
        let mut lines = Vec::new();
        for message in page.messages.iter().filter(is_wanted) {
            let views =
                message.views.map(|n| format!(" ({n} view{})", if n == 1 { "" } else { "s" }));
            let text = || names.line(message) + &views.unwrap_or_default();
            lines.push(context.output.format(message, text)?);
            last = message.id.max(last);
        }
        has_gap |= page.beyond.is_some() || !page.closed.is_empty();
        // A user who gave dates has excluded what lies beyond them.
        remark_closed(id, page, args.dates.since.is_none().then_some(side), context);
        first_gap = first_gap.or(page.beyond);
        skipped += page.skipped;
        Ok::<_, Failure>(lines)
    };
    let (mut before, mut newest, mut ttl_s) = (args.before, 0, None);
    if args.from.is_none() && before.is_none() {
        let shown = client.chat(&chat, false).await?;
        (newest, ttl_s) = (shown.messages, shown.ttl_s);
        before = Some(newest.saturating_add(1));
    }
    let mut next = args.from;
    let (collector, mut newest_first) = (client.collector(), Vec::new());
    while let Some(end) = before.filter(|_| left > 0) {
        let page = client.page_before(&chat, end, left.min(MESSAGES_PER_CALL_MAX)).await?;
        left = left.saturating_sub(page.messages.iter().filter(is_wanted).count());
        // Earlier pages are from before the membership, too.
        before = page.next.or(page.next_open).filter(|next| *next < end && page.skipped == 0);
        names.load_senders(&page.messages).await;
        for line in lines_of(&page, &names)?.into_iter().rev() {
            collector.count_kept(line.len())?;
            newest_first.push(line);
        }
    }
    newest_first.iter().rev().try_for_each(|line| context.output.line(line))?;
    while let Some(from) = next.filter(|_| left > 0) {
        let page = client.page(&chat, from, left.min(MESSAGES_PER_CALL_MAX)).await?;
        left = left.saturating_sub(page.messages.iter().filter(is_wanted).count());
        next = page.next.or(page.next_open).filter(|next| *next > from);
        names.load_senders(&page.messages).await;
        lines_of(&page, &names)?.iter().try_for_each(|line| context.output.line(line))?;
    }
    // An imported message has the key of a later date than its own.
    if let Some(gap) = first_gap.filter(|_| last == 0 && args.dates.since.is_some()) {
        remark_gap(id, gap, &format!(" and {side} ones"), context);
    }
    if skipped > 0 {
        remark(format!("Left out {skipped} messages from before you joined."));
    }
    if let Some(end) = before.filter(|_| !context.output.json) {
        remark(format!("Show earlier messages with --before {end}."));
    }
    if ttl_s.is_some() && !context.output.json {
        remark(timers::describe(ttl_s));
    }
    if args.mark_read {
        // Deleted messages after the last one would count as unread once another arrives.
        let shows_newest = args.limit > 0 && args.dates.until.is_none() && !has_gap;
        client.mark_read(id, if shows_newest { last.max(newest) } else { last }).await?;
    }
    Ok(Exit::Ok)
}

fn epoch_end_ms(key_ms: u64) -> u64 {
    key_ms.saturating_add(EPOCH_S * 1000)
}

/// Names the messages that a page lacks because of their dates, on standard error.
///
/// `side` says where the page was going. Without it, only edited messages are named.
pub(super) fn remark_closed(chat: ChatId, page: &Page, side: Option<&str>, context: &Context) {
    page.closed.iter().for_each(|edited| remark_gap(chat, *edited, "", context));
    let Some((gap, side)) = page.beyond.zip(side) else { return };
    let others = match page.next_open {
        Some(open) if open > gap.id => format!(" and any others before {open}"),
        _ => format!(" and {side} ones"),
    };
    remark_gap(chat, gap, &others, context);
}

pub(super) fn remark_gap(
    chat: ChatId,
    Closed { id, date_ms }: Closed,
    others: &str,
    context: &Context,
) {
    let (options, more) = (options_for(date_ms, epoch_end_ms(date_ms)), !others.is_empty());
    let event =
        json!({"event": "closed", "chat": chat, "id": id, "date_ms": date_ms, "more": more});
    remark(match context.output.json {
        true => event.to_string(),
        false => format!(
            "Left out old message {id}{others}. Use `{options}` with `quorate message history` to open these dates to the home."
        ),
    });
}
