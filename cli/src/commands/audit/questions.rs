//! `quorate audit access|changes`: answers from a kept directory or a bundle, without any server.

use super::examine;
use crate::commands::Context;
use quorate_audit::csv::{CsvArgs, optional};
use quorate_audit::{Case, text};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_review::{
    Access, AccessQuery, Audit, Change, Labels, Period, accesses, counted, gaps, one_line,
};
use quorate_terminal::output::{moment, table, time};
use serde_json::{Value, json};
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct Question {
    /// Directory that `audit run` keeps, or a bundle
    #[arg(long, visible_alias = "bundle", value_name = "PATH")]
    keep: PathBuf,
    /// First date: 2026-01-01 (UTC) or 2026-01-01T09:00:00+01:00
    #[arg(long, value_parser = moment, value_name = "DATE")]
    from: Option<u64>,
    /// End date, which is not included
    #[arg(long, value_parser = moment, value_name = "DATE")]
    to: Option<u64>,
    /// Log policy file: whose cosignatures are required
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    csv: CsvArgs,
}

#[derive(Debug, clap::Args)]
pub struct AccessArgs {
    /// Only this chat: its name, its id, or at least 8 characters of the id
    #[arg(long)]
    chat: Option<String>,
    /// Only requests by this person: a name, or an account id
    #[arg(long, visible_alias = "account")]
    person: Option<String>,
    /// Only requests under this disclosure order
    #[arg(long, conflicts_with = "person")]
    order: Option<String>,
    #[command(flatten)]
    question: Question,
    #[command(flatten)]
    names: NamesArgs,
}

#[derive(Debug, clap::Args)]
pub struct NamesArgs {
    /// CSV file with lines of ID,NAME, to show names beside the ids of accounts and chats
    #[arg(long, value_name = "FILE")]
    names: Option<PathBuf>,
}

impl NamesArgs {
    pub(super) fn load(&self) -> Result<Labels, Failure> {
        let Some(path) = &self.names else { return Ok(Labels::default()) };
        let text = std::fs::read_to_string(path).map_err(|e| Failure::file("read", path, &e))?;
        let invalid = |e| Failure::usage(format!("{}: {e}", path.display()), "correct that line");
        Labels::parse(&text).map_err(invalid)
    }
}

impl Question {
    fn audit(&self, context: &Context) -> Result<(Case, Audit), Failure> {
        let period = Period { from_ms: self.from.unwrap_or(0), to_ms: self.to.unwrap_or(u64::MAX) };
        if period.from_ms >= period.to_ms {
            return Err(Failure::usage("the period is empty", "give a --to that is after --from"));
        }
        examine(&self.keep, self.policy.as_deref(), period, context)
    }
}

/// Prints an answer with its date. An answer that may be incomplete ends with exit code 2.
fn answer(
    mut value: Value,
    text: impl FnOnce() -> String,
    (audit, gaps): (&Audit, &[String]),
    context: &Context,
) -> CommandResult {
    value["date"] = json!(audit.date);
    value["gaps"] = json!(gaps);
    context.show(&value, || {
        let (date, claim) = (time(audit.date.ms), audit.date.claim);
        let mut out = format!("{}\nFrom the custodians' logs as of {date} ({claim}).", text());
        out.extend(gaps.iter().map(|gap| format!("\nThis may be incomplete: {}", one_line(gap))));
        out
    })?;
    Ok(if gaps.is_empty() { Exit::Ok } else { Exit::Usage })
}

fn refusals(access: &Access) -> String {
    let each = access.refused_by.iter().map(|(c, why)| format!("{c} ({})", why.replace('_', " ")));
    each.collect::<Vec<_>>().join(", ")
}

pub(super) fn access(args: &AccessArgs, context: &Context) -> CommandResult {
    let (case, audit) = args.question.audit(context)?;
    let names = args.names.load()?.with_audit(&audit);
    let id = |given: &Option<String>, next: &str| {
        let id = given.as_deref().map(|text| names.resolve(text)).transpose();
        id.map_err(|e| Failure::usage(e, next))
    };
    let next = "give the id, or a list of names with --names FILE";
    let (chat, account) = (id(&args.chat, next)?, id(&args.person, next)?);
    let order = id(
        &args.order,
        "give its id or \"ISSUER, LEGAL BASIS\", as `quorate audit orders` lists them",
    )?;
    let found =
        accesses(&case, &audit, &AccessQuery { chat, account, order, period: audit.period });
    let header = [
        "time",
        "chat",
        "chat_name",
        "account",
        "person",
        "device",
        "reason",
        "order",
        "keys",
        "released_by",
        "refused_by",
        "log_entries",
    ];
    let record = |a: &Access| {
        let entries: Vec<_> = a.entries.iter().map(|(log, n)| format!("{log} {n}")).collect();
        [
            time(a.time_ms),
            optional(a.request.chat),
            optional(a.request.chat.and_then(|id| names.get(&id))),
            optional(a.request.account),
            optional(a.request.account.and_then(|id| names.get(&id))),
            optional(a.request.device),
            a.request.reason.clone(),
            optional(a.request.order),
            a.keys.len().to_string(),
            quorate_review::names(&a.released_by),
            refusals(a),
            entries.join(", "),
        ]
    };
    args.question.csv.write(header, found.accesses.iter().map(record))?;
    let row = |a: &Access| {
        let order = a.request.order.map(|id| names.label(&id));
        let who = order.or_else(|| a.request.account.map(|id| names.label(&id)));
        let who = who.or_else(|| a.request.is_new_key.then(|| "the home".into()));
        let chat = a.request.chat.map(|id| names.label(&id));
        let [who, chat] = [who, chat].map(|label| label.unwrap_or_else(|| "not disclosed".into()));
        let (why, by) = (one_line(&a.request.reason), quorate_review::names(&a.released_by));
        [time(a.time_ms), who, chat, why, by, refusals(a)]
    };
    let mut limit = text::receipts_limit(&audit).unwrap_or_default();
    if args.person.is_some() {
        limit += "\nOnly this person's own requests are listed. For new keys and disclosure orders, use --chat.";
    }
    let text = || {
        let header = ["when", "who", "chat", "why", "released by", "refused by"];
        let list = match found.accesses.is_empty() {
            true => "No request for keys matches.".to_owned(),
            false => table(header, found.accesses.iter().map(row)),
        };
        list + "\nThe home keeps a key for up to 10 minutes. Other reads and writes by members in that time are in no log."
            + limit.as_str()
    };
    answer(json!(found), text, (&audit, &found.gaps), context)
}

pub(super) fn changes(question: &Question, context: &Context) -> CommandResult {
    let (_, audit) = question.audit(context)?;
    let changes: Vec<_> =
        audit.changes.iter().filter(|c| audit.period.has(c.time_ms)).cloned().collect();
    let record = |c: &Change| {
        let Change { custodian, entry, time_ms, kind, what, by, reason, .. } = c.clone();
        let what = if c.effective_ms.is_some() { what } else { what + " (not in effect)" };
        [time(time_ms), custodian.to_string(), entry.to_string(), kind, what, by.join(", "), reason]
    };
    let header = ["time", "custodian", "entry", "kind", "change", "decided_by", "reason"];
    question.csv.write(header, changes.iter().map(record))?;
    let text = || counted(changes.len(), "change") + &text::changes(&changes);
    answer(json!({"changes": changes}), text, (&audit, &gaps(&audit)), context)
}
