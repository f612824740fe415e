//! `quorate chat ttl|keep-removed|removed`.

use super::members;
use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::names::ChatArg;
use quorate_client::exit::CommandResult;
use quorate_client::options_for;
use quorate_protocol::api::timers::{
    CHAT_TTL_S_MAX, GetChatTimer, ListRemovedTexts, RemovedQuery, RemovedSetting,
};
use quorate_protocol::operation::{PAGE_ITEMS_MAX, PageLimit};
use quorate_terminal::output::{more, remark, time};

const UNITS: [(char, u32); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];

#[derive(Debug, clap::Subcommand)]
pub enum TimersCommand {
    /// Show or set how long a chat keeps new messages and objects
    Ttl {
        /// The chat
        chat: ChatArg,
        /// A time from 1s to 365d, such as 90m or 24h; or off
        #[arg(value_parser = chat_timer)]
        time: Option<TimerArg>,
    },
    /// Show or set whether admins can read a text for 48 hours after its author has deleted or edited it
    ///
    /// It is off until an admin of a group or channel turns it on. All members see the setting.
    KeepRemoved {
        /// The chat
        chat: ChatArg,
        /// The new setting
        #[arg(value_enum)]
        setting: Option<Switch>,
    },
    /// List the texts that members deleted or edited in the last 48 hours, if `chat keep-removed` is on
    Removed {
        /// The chat, in which you must be an admin
        chat: ChatArg,
        /// Continue a list at this position
        #[arg(long, value_name = "POSITION")]
        after: Option<String>,
        #[command(flatten)]
        dates: DatesArgs,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// A timer in seconds, or `None` for `off`.
#[derive(Clone, Copy, Debug)]
pub struct TimerArg(Option<u32>);

/// Parses a time such as `90m` into seconds.
pub(crate) fn parse_seconds<const MAX: u32>(text: &str) -> Result<u32, String> {
    let in_unit = |(unit, s)| text.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(s);
    let seconds = UNITS.into_iter().find_map(in_unit).filter(|s| (1..=MAX).contains(s));
    let max = format_seconds(MAX);
    seconds.ok_or_else(|| format!("give a time from 1s to {max}, with the unit s, m, h or d"))
}

pub(super) fn format_seconds(seconds: u32) -> String {
    let (unit, s) = UNITS.into_iter().find(|(_, s)| seconds.is_multiple_of(*s)).unwrap_or(('s', 1));
    format!("{}{unit}", seconds / s)
}

fn chat_timer(text: &str) -> Result<TimerArg, String> {
    let ttl_s = (text != "off").then(|| parse_seconds::<CHAT_TTL_S_MAX>(text)).transpose()?;
    Ok(TimerArg(ttl_s))
}

pub(super) fn describe(ttl_s: Option<u32>) -> String {
    match ttl_s.map(format_seconds) {
        Some(ttl) => format!("New messages and objects are deleted after {ttl}."),
        None => "New messages and objects have no timer.".to_owned(),
    }
}

/// Tells members what becomes of the texts that they delete or edit.
pub(super) fn describe_removed(keeps_removed: bool) -> &'static str {
    match keeps_removed {
        true => "Admins can read deleted and replaced texts for 48 hours.",
        false => "Admins cannot read deleted or replaced texts.",
    }
}

fn show_removed(keeps_removed: bool, context: &Context) -> CommandResult {
    context.done(&RemovedSetting { keeps_removed }, || describe_removed(keeps_removed).into())
}

pub async fn run(command: TimersCommand, context: &Context) -> CommandResult {
    match command {
        TimersCommand::Ttl { chat, time: Some(TimerArg(ttl_s)) } => {
            let chat = context.verified_chat(&chat).await?;
            members::set_timer(chat, ttl_s, &describe(ttl_s), context).await
        }
        TimersCommand::Ttl { chat, time: None } => {
            let (chat, client) = context.chat_at_home(&chat).await?;
            let timer = client.call(&GetChatTimer { chat }).await?;
            context.done(&timer, || describe(timer.ttl_s))
        }
        TimersCommand::KeepRemoved { chat, setting: Some(setting) } => {
            let (chat, is_on) = (context.verified_chat(&chat).await?, setting == Switch::On);
            context.client_of(chat).await?.set_keeps_removed(chat, is_on).await?;
            show_removed(is_on, context)
        }
        TimersCommand::KeepRemoved { chat, setting: None } => {
            let (chat, client) = context.chat_at_home(&chat).await?;
            show_removed(client.chat(&chat.to_string(), false).await?.keeps_removed, context)
        }
        TimersCommand::Removed { chat, after, dates } => {
            let chat = dates.chat(&chat, context).await?;
            let client = dates.client(chat, context).await?;
            let query = RemovedQuery { after, limit: PageLimit(PAGE_ITEMS_MAX) };
            let page = client.call(&ListRemovedTexts { chat, query }).await?;
            if !page.keeps_removed && !context.output.json {
                remark(format!(
                    "This chat keeps no deleted or replaced texts. In a group or channel, `quorate chat keep-removed {chat} on` changes that, and all members see it."
                ));
            }
            if let Some(ms) = page.older_ms.filter(|_| !context.output.json) {
                let options = options_for(ms, ms);
                remark(format!(
                    "Left out texts of old messages. `{options}` opens the latest to the home."
                ));
            }
            let messages = page.texts.iter().map(|text| text.message.parse());
            let messages = messages
                .collect::<Result<Vec<_>, _>>()
                .map_err(quorate_client::Failure::bad_answer)?;
            let names = context.names_of(messages.iter().map(|m| m.account).collect()).await;
            context.done(&page, || {
                let texts = page.texts.iter().zip(&messages);
                let lines =
                    texts.map(|(t, m)| format!("until {}{}", time(t.until_ms), names.line(m)));
                lines.collect::<Vec<_>>().join("\n") + &more(page.next.as_deref())
            })
        }
    }
}
