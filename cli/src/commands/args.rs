//! Arguments that several commands share.

use super::Context;
use super::names::ChatArg;
use quorate_authz::unlock::SlotKind;
use quorate_client::{Client, Dates, Failure, dates_between, now_ms};
use quorate_core::types::ChatId;
use quorate_review::DAY_MS;
use quorate_terminal::output::moment;
use std::path::PathBuf;

/// A custodian, and the reason for a request to it.
#[derive(Debug, clap::Args)]
pub struct At {
    /// The custodian
    pub(crate) custodian: String,
    /// Reason, recorded in the custodian's log
    #[arg(long)]
    pub(crate) reason: String,
}

/// The officer who signs.
#[derive(Debug, clap::Args)]
pub struct Signer {
    /// Your officer's key file
    #[arg(long, value_name = "FILE")]
    pub(crate) key: PathBuf,
    /// Sign the statement; without this flag, only show it
    #[arg(long)]
    pub(crate) yes: bool,
}

/// The date at which saved evidence is verified.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct ReceivedArgs {
    /// Trust the keys of this date, if your own records show that the evidence has existed unchanged since then; never take the date from the evidence or its sender
    #[arg(long, value_name = "DATE", value_parser = past_moment)]
    received: Option<u64>,
}

impl ReceivedArgs {
    /// Returns a context that verifies at this date, and says so in its output.
    pub(crate) fn apply(self, context: &Context) -> Context {
        Context { received_ms: self.received, ..context.clone() }
    }
}

/// Reads a date that is not in the future.
///
/// A day means its end, because a key may have been retired earlier on that day.
fn past_moment(text: &str) -> Result<u64, String> {
    let (ms, now_ms) = (moment(text)?, now_ms());
    if ms > now_ms {
        return Err("this date is in the future; check it, and this machine's clock".into());
    }
    let is_day = text.len() == "2026-11-21".len();
    Ok(if is_day { now_ms.min(ms + DAY_MS - 1) } else { ms })
}

/// The old history that the user opens for one command.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct DatesArgs {
    /// Open the history from this date on to the home, such as 2019-03-01 (UTC) [default: only the last 30 days]
    #[arg(long, value_name = "DATE", value_parser = moment)]
    pub(crate) since: Option<u64>,
    /// Open only the history before this date
    #[arg(long, value_name = "DATE", value_parser = moment, requires = "since")]
    pub(crate) until: Option<u64>,
}

impl DatesArgs {
    pub(crate) fn old(self) -> Result<Option<Dates>, Failure> {
        let Some(since) = self.since else { return Ok(None) };
        let next = "give a --since in the past, and an --until after it; a date means the start of that day";
        let empty = || Failure::usage("no message can be between --since and --until", next);
        dates_between(since, self.until).map(Some).ok_or_else(empty)
    }

    /// Finds the chat. If dates are given, it refuses a name that the home could redirect.
    pub(crate) async fn chat(self, given: &ChatArg, context: &Context) -> Result<ChatId, Failure> {
        match self.since {
            Some(_) => context.verified_chat(given).await,
            None => context.chat(given).await,
        }
    }

    /// Returns the client of the chat's home, which opens these dates of it.
    pub(crate) async fn client(self, chat: ChatId, context: &Context) -> Result<Client, Failure> {
        Ok(context.client_of(chat).await?.with_old(&[chat], self.old()?))
    }
}

/// `NAME=KEY`, or another pair of values that parse.
pub(crate) fn pair<A: std::str::FromStr, B: std::str::FromStr>(
    text: &str,
    separator: char,
    form: &str,
) -> Result<(A, B), String> {
    let parse = || {
        let (a, b) = text.split_once(separator)?;
        Some((a.parse().ok()?, b.parse().ok()?))
    };
    parse().ok_or_else(|| format!("write {form}"))
}

pub(crate) fn slot_kind(text: &str) -> Result<SlotKind, String> {
    text.parse().map_err(|_| "choose passphrase, shares, command, pkcs11 or key-file".into())
}
