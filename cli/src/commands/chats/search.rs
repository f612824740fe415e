//! `quorate search`: find messages and chats by their words.

use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::homes::names_of;
use crate::commands::names::{AccountArg, ChatArg, Names};
use futures::StreamExt;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::homes::SearchScope;
use quorate_client::names::{NameBook, TitleHits, short_id};
use quorate_client::{Client, ClientError, Inboxes, Search, SearchEnd, SearchGap, SearchOptions};
use quorate_core::types::content::SearchFields;
use quorate_core::types::{AccountId, ChatId, HomeId, RECENT_MS};
use quorate_core::words::{Excerpt, Query, normalize};
use quorate_protocol::api::{Content, SEARCH_HITS_DEFAULT, SearchHit, SearchRequest};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{list, moment, plain, remark, time, until_reader_leaves};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::time::Duration;
use tokio::time::Instant;

const OPEN_DATES: &str = "within the open dates";
const LIMIT_MAX: u64 = 100_000;
/// Most titles that one search fetches. Each can cost the release of a key.
const FETCHED_TITLES_MAX: usize = 100;
/// Hits that are read at once.
const READS_MAX: usize = 20;
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// The home's `retry_ms` suffices for one key. This wait refills 85.
const BUDGET_WAIT_MS_MIN: u64 = 5 * 60 * 1000;
/// A hostile home can ask for any wait.
const BUDGET_WAIT_MS_MAX: u64 = 15 * 60 * 1000;

#[derive(Debug, clap::Args)]
pub struct SearchArgs {
    /// Words that must all occur; each may be the beginning of a longer word
    #[arg(required = true)]
    words: Vec<String>,
    /// Search only this chat [default: all chats that you have opened]
    #[arg(long)]
    chat: Option<ChatArg>,
    /// Find only messages of this account or contact, or of an imported sender with this name
    #[arg(long, value_name = "SENDER")]
    from: Option<AccountArg>,
    /// Find only messages of this date or later, such as 2026-11-21 (UTC), and open these dates to the home [default: the last 30 days]
    #[arg(long, value_name = "DATE", value_parser = moment)]
    since: Option<u64>,
    /// Find only messages from before this date
    #[arg(long, value_name = "DATE", value_parser = moment, requires = "since")]
    until: Option<u64>,
    /// Maximum number of hits
    #[arg(long, default_value_t = SEARCH_HITS_DEFAULT as u64,
        value_parser = clap::value_parser!(u64).range(1..=LIMIT_MAX))]
    limit: u64,
    /// Search all open dates, however many keys it takes; wait if the budget runs out
    #[arg(long)]
    all: bool,
    /// Also search at this home, now and in later searches on this device; it sees your words
    #[arg(long, value_name = "NAME", conflicts_with = "chat")]
    include_home: Vec<HomeId>,
    /// With several homes, stop waiting for one after this time [default: 180; with --all, 3600]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    seconds_per_home: Option<u64>,
}

pub async fn run(args: SearchArgs, context: &Context) -> CommandResult {
    until_reader_leaves(find(args, context)).await
}

async fn find(args: SearchArgs, context: &Context) -> CommandResult {
    let words = args.words.join(" ");
    let query = Query::parse(&words).map_err(|e| Failure::usage(e, "give 1 to 8 words"))?;
    let old = DatesArgs { since: args.since, until: args.until }.old()?;
    let (SearchScope { chats: mut targets, unused_homes }, inbox) =
        find_chats(&args, context).await?;
    let (mut clients, small) = (BTreeMap::new(), Client::with_small_replies);
    for (client, chats) in &mut targets {
        *client = client.with_old(chats, old);
        clients.extend(chats.iter().map(|chat| (*chat, small(client))));
    }
    let chats = Vec::from_iter(clients.keys().copied());
    let (sender, sender_name) = match &args.from {
        Some(given) => find_sender(given, args.chat.as_ref().map(|_| chats[0]), context).await?,
        None => (None, None),
    };
    let (since_ms, until_ms) = (args.since, args.until);
    let filter =
        SearchRequest { words, sender, sender_name, since_ms, until_ms, ..Default::default() };
    let options = SearchOptions { filter, limit: args.limit as usize, exhaustive: args.all };
    let mut search = Search::new(targets, options);
    if let Some(seconds) = args.seconds_per_home {
        search.set_time_per_home(Duration::from_secs(seconds));
    }
    let names_chats = args.chat.is_none();
    let mut printer =
        HitPrinter { context, clients, query, names: None, names_chats, shown: 0, unread: 0 };
    let (mut reported, mut waited) = (Instant::now(), Duration::ZERO);
    let end = loop {
        let mut is_step_due = false;
        for chat in printer.print(search.step().await?).await? {
            is_step_due |= search.discard_hit(chat);
        }
        match search.end().filter(|_| !is_step_due) {
            Some(SearchEnd::Refused(stop)) if args.all => {
                let wait_ms = budget_wait_ms(stop.retry_ms);
                // A hostile home can report a spent budget for ever.
                waited += Duration::from_millis(wait_ms);
                if search.time_per_home().is_some_and(|time| waited > time) {
                    break SearchEnd::Refused(stop);
                }
                let (reach, seconds) = (reach(&search), wait_ms.div_ceil(1000));
                remark(format!("Searched {reach}. Waiting {seconds} s, because {}", stop.detail));
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            }
            Some(end) => break end,
            None if reported.elapsed() >= PROGRESS_EVERY => {
                reported = Instant::now();
                show_progress(&search, context)?;
            }
            None => {}
        }
    };
    let mut missing = inbox.missing.clone();
    for (chat, gap) in search.gaps() {
        let failure = match gap {
            SearchGap::Failed(e) if !matches!(e, ClientError::Problem(_)) => Failure::from(e),
            SearchGap::Refused(stop) if args.all => {
                let next = "to wait longer, raise --seconds-per-home";
                Failure::new(Exit::Unavailable, stop.code, stop.detail, next)
            }
            _ => continue,
        };
        if let Some((home, _)) = inbox.find(&chat) {
            missing.insert(home.clone(), failure);
        }
    }
    context.remark_missing(&missing);
    let mut titles = TitleHits::default();
    if args.chat.is_none() && args.from.is_none() {
        let is_searched =
            |home: &HomeId| !missing.contains_key(home) && !unused_homes.contains(home);
        let homes = inbox.homes.iter().filter(|(home, _)| is_searched(home));
        let listed = BTreeSet::from_iter(homes.flat_map(|(_, at)| at.rows()).map(|row| row.chat));
        // The rest of the budget is for reading.
        let fetched_max = if matches!(end, SearchEnd::Refused(_)) { 0 } else { FETCHED_TITLES_MAX };
        titles =
            Box::pin(print_chats(&printer.query, &inbox, &listed, fetched_max, context)).await?;
    }
    let names = printer.names.unwrap_or_default();
    let has_gaps = !search.gaps().is_empty() || !missing.is_empty() || !unused_homes.is_empty();
    let describe = |(chat, gap): (ChatId, SearchGap)| Gap::new(chat, gap);
    // The home ends the recent dates up to a day early.
    let recent_ms = quorate_client::now_ms().saturating_sub(RECENT_MS - 86_400_000);
    let later_closed = args.until.is_some_and(|until| until < recent_ms);
    let summary = Summary {
        event: "summary",
        hits: printer.shown,
        unreadable_hits: printer.unread,
        title_hits: titles.chats.len(),
        unsearched_titles: titles.unsearched,
        chats: chats.len(),
        unopened_chats: inbox.rows().filter(|row| row.mark.is_none() && row.last > 0).count(),
        taken_down_chats: inbox.accepted().filter(|row| row.takedown.is_some()).count(),
        more_chats: inbox.has_more(),
        keys_fetched: search.keys_fetched(),
        reached_ms: search.reached_ms(),
        older_ms: search.older_ms(),
        complete: end == SearchEnd::Finished
            && !has_gaps
            && search.older_ms().is_none()
            && !later_closed,
        later_closed,
        end: match &end {
            SearchEnd::Finished => "finished".into(),
            SearchEnd::Limit => "limit".into(),
            SearchEnd::Keys => "keys".into(),
            SearchEnd::Refused(stop) => stop.code.to_string(),
        },
        only_home: context.global.home.clone().filter(|_| args.chat.is_none()),
        missing_homes: names_of(&missing),
        unused_homes,
        skipped: search.gaps().into_iter().map(describe).collect(),
    };
    context.show(&summary, || summary.text(&reach(&search), &end, args.all, &names))?;
    let is_refused = matches!(end, SearchEnd::Refused(_));
    let is_partial = is_refused || printer.unread > 0 || has_gaps;
    Ok(if is_partial { Exit::Partial } else { Exit::Ok })
}

/// Returns the chats to search at each home, and the inboxes that they come from.
async fn find_chats(
    args: &SearchArgs,
    context: &Context,
) -> Result<(SearchScope, Inboxes), Failure> {
    let only = |client: Client, chats: Vec<ChatId>| SearchScope {
        chats: vec![(client, chats)],
        unused_homes: Vec::new(),
    };
    if let Some(chat) = &args.chat {
        let (chat, client) = match args.since {
            Some(_) => context.chat_to_open(chat).await?,
            None => context.chat_at_home(chat).await?,
        };
        return Ok((only(client, vec![chat]), Inboxes::default()));
    }
    let homes = context.homes()?;
    for home in &args.include_home {
        homes.at(home)?.use_home();
    }
    if let Some(home) = &context.global.home {
        let client = homes.at(home)?;
        let inbox = client.inbox().await?;
        let scope = only(client, inbox.searchable());
        return Ok((
            scope,
            Inboxes { homes: [(home.clone(), inbox)].into(), ..Inboxes::default() },
        ));
    }
    let inboxes = homes.inbox().await?;
    let scope = homes.search_scope(&inboxes).await?;
    Ok((scope, inboxes))
}

/// Prints those of `chats` that the words find by title.
async fn print_chats(
    query: &Query,
    inboxes: &Inboxes,
    chats: &BTreeSet<ChatId>,
    fetched_max: usize,
    context: &Context,
) -> Result<TitleHits, Failure> {
    let homes = context.homes()?;
    let mut book = match context.global.home {
        // With the inbox of one home, the name cache would drop the titles of the others.
        Some(_) => NameBook::open(&homes).await?,
        None => NameBook::of(&homes, inboxes).await?,
    };
    let hits = book.search_titles(query, chats, fetched_max).await;
    for chat in &hits.chats {
        let excerpt = Excerpt::new(&book.label(chat), query);
        if context.output.json {
            let title = book.title(chat);
            let event = json!({"event": "chat", "chat": chat, "title": title, "excerpt": excerpt});
            context.output.line(&event)?;
        } else {
            let label = marked_line(&excerpt, marks_for_stdout());
            context.output.line(&format!("Chat {}  {label}", short_id(chat)))?;
        }
    }
    Ok(hits)
}

/// Returns the account that `given` names, and the name to look for in imported messages.
async fn find_sender(
    given: &AccountArg,
    chat: Option<ChatId>,
    context: &Context,
) -> Result<(Option<AccountId>, Option<String>), Failure> {
    let name = given.to_string();
    if let Ok(account) = name.parse() {
        return Ok((Some(account), None));
    }
    Query::parse(&name).map_err(|e| Failure::usage(format!("--from: {e}"), "give a name"))?;
    let found = match chat {
        Some(chat) => context.account_in(chat, given).await,
        None => context.account(given).await,
    };
    match found {
        Ok(account) => Ok((Some(account), Some(name))),
        Err(e) if e.code == ErrorCode::NotFound => {
            if !context.output.json {
                remark(format!("No account is called {name}; looking only at imported senders."));
            }
            Ok((None, Some(name)))
        }
        Err(e) => Err(e),
    }
}

fn budget_wait_ms(retry_ms: Option<u64>) -> u64 {
    retry_ms.unwrap_or(0).clamp(BUDGET_WAIT_MS_MIN, BUDGET_WAIT_MS_MAX)
}

fn reach(search: &Search) -> String {
    let all = search.older_ms().map_or("to the beginning", |_| OPEN_DATES);
    search.reached_ms().map_or(all.into(), |ms| format!("back to {}", time(ms)))
}

fn show_progress(search: &Search, context: &Context) -> Result<(), Failure> {
    let (reached_ms, keys) = (search.reached_ms(), search.keys_fetched());
    if !context.output.json {
        remark(format!("Searching: {}, {keys} keys so far", reach(search)));
        return Ok(());
    }
    let event = json!({"event": "progress", "reached_ms": reached_ms, "keys_fetched": keys});
    context.output.line(&event)
}

/// Reads and prints hits.
struct HitPrinter<'a> {
    context: &'a Context,
    /// The client of each chat's home.
    clients: BTreeMap<ChatId, Client>,
    query: Query,
    /// Loaded for the first hit.
    names: Option<Names>,
    /// Whether each line names its chat.
    names_chats: bool,
    shown: usize,
    /// Hits whose message could not be read.
    unread: usize,
}

impl HitPrinter<'_> {
    /// Returns the chat of each hit whose message is gone, or no longer matches.
    async fn print(&mut self, hits: Vec<(ChatId, SearchHit)>) -> Result<Vec<ChatId>, Failure> {
        let mut discarded = Vec::new();
        if hits.is_empty() {
            return Ok(discarded);
        }
        let context = self.context;
        let names = match &mut self.names {
            Some(names) => names,
            none => none.insert(context.names().await),
        };
        if self.names_chats {
            let chats = BTreeSet::from_iter(hits.iter().map(|(chat, _)| *chat));
            names.load_titles(&Vec::from_iter(chats)).await;
        }
        names.load_usernames(hits.iter().map(|(_, hit)| hit.account).collect()).await;
        let mut reads = Vec::new();
        for (chat, hit) in hits {
            let client = &self.clients[&chat];
            reads.push(async move { (chat, client.message(&chat.to_string(), hit.id).await, hit) });
        }
        let mut reads = futures::stream::iter(reads).buffered(READS_MAX);
        while let Some((chat, read, hit)) = reads.next().await {
            let place = if self.names_chats { names.chat(&chat) + "  " } else { String::new() };
            let mut value = json!({"event": "hit", "chat": chat, "id": hit.id, "at_ms": hit.at_ms});
            let line = match read {
                Ok(message) => {
                    let text = searched_text(&message.content);
                    if message.revision != hit.revision && !self.query.matches(normalize(&text)) {
                        discarded.push(chat);
                        continue;
                    }
                    let excerpt = Excerpt::new(&text, &self.query);
                    let (heading, origin) = (names.heading(&message), names.origin(&message));
                    value["excerpt"] = json!(excerpt);
                    value["message"] = json!(message);
                    plain(&format!("{place}{heading}: {origin}"))
                        + &marked_line(&excerpt, marks_for_stdout())
                }
                // It was deleted after the search.
                Err(ClientError::Problem(p)) if matches!(p.status, 404 | 410) => {
                    discarded.push(chat);
                    continue;
                }
                Err(e) => {
                    self.unread += 1;
                    value["error"] = Failure::from(e.clone()).to_json()["error"].take();
                    let (id, at) = (hit.id, time(hit.at_ms));
                    plain(&format!("{place}{id:>6}  {at}  cannot be read: {e}"))
                }
            };
            self.shown += 1;
            match context.output.json {
                true => context.output.line(&value)?,
                false => context.output.line(&line)?,
            }
        }
        Ok(discarded)
    }
}

fn searched_text(content: &Content) -> String {
    let json = serde_json::to_vec(content).unwrap_or_default();
    SearchFields::parse(&json).searched_text().into_owned()
}

/// Returns what precedes and follows a marked word.
fn marks_for_stdout() -> (&'static str, &'static str) {
    let is_plain = !std::io::stdout().is_terminal() || std::env::var_os("NO_COLOR").is_some();
    if is_plain { ("«", "»") } else { ("\x1b[1;4m", "\x1b[0m") }
}

/// Returns one line in which only `open` and `close` can control a terminal.
fn marked_line(Excerpt { text, marks }: &Excerpt, (open, close): (&str, &str)) -> String {
    let safe = |part: &str| plain(&part.replace(['\n', '\t', '\u{2028}', '\u{2029}'], " "));
    let (mut line, mut at) = (String::new(), 0);
    for mark in marks {
        let (before, word) = (safe(&text[at..mark.start]), safe(&text[mark.clone()]));
        line += &format!("{before}{open}{word}{close}");
        at = mark.end;
    }
    line + &safe(&text[at..])
}

/// The last line of the output.
#[derive(Serialize)]
struct Summary {
    event: &'static str,
    hits: usize,
    unreadable_hits: usize,
    /// Chats that were found by their title.
    title_hits: usize,
    unsearched_titles: usize,
    chats: usize,
    unopened_chats: usize,
    taken_down_chats: usize,
    /// Whether the account has more chats than an inbox holds.
    more_chats: bool,
    keys_fetched: usize,
    reached_ms: Option<u64>,
    /// The latest date that was not open.
    older_ms: Option<u64>,
    /// Whether no other message of these chats matches.
    complete: bool,
    /// Whether `--until` has kept keys closed that can have imports or edits of earlier messages.
    later_closed: bool,
    end: String,
    /// The home that `--home` limits the search to.
    only_home: Option<HomeId>,
    missing_homes: Vec<HomeId>,
    /// The homes that list chats, but got no words.
    unused_homes: Vec<HomeId>,
    skipped: Vec<Gap>,
}

#[derive(Serialize)]
struct Gap {
    chat: ChatId,
    epoch: Option<u32>,
    code: String,
    detail: String,
}

impl Gap {
    fn new(chat: ChatId, gap: SearchGap) -> Self {
        let (epoch, code, detail) = match gap {
            SearchGap::Epoch(skipped) => {
                let (epoch, from, code) = (skipped.epoch, time(skipped.opened_ms), skipped.code);
                let why = match code {
                    ErrorCode::RevisionMismatch => {
                        "a message was edited meanwhile; search again".into()
                    }
                    _ => code.to_string(),
                };
                (Some(epoch), code.to_string(), format!("epoch {epoch}, from {from} ({why})"))
            }
            SearchGap::TooManyKeys { before_ms } => {
                let before = time(before_ms);
                let detail = format!("all before {before}, which needs many keys; add --all");
                (None, "too_many_keys".into(), detail)
            }
            SearchGap::Refused(stop) => (None, stop.code.to_string(), stop.detail),
            SearchGap::Failed(e) => {
                let failure = Failure::from(e);
                (None, failure.code.to_string(), failure.what)
            }
        };
        Self { chat, epoch, code, detail }
    }
}

impl Summary {
    fn text(&self, reach: &str, end: &SearchEnd, is_all: bool, names: &Names) -> String {
        let count = |n: usize, noun| format!("{n} {noun}{}", if n == 1 { "" } else { "s" });
        let (hits, chats) = (count(self.hits, "message"), count(self.chats, "chat"));
        let except = if self.skipped.is_empty() { "" } else { ", except for the parts below" };
        let reach = if self.later_closed && self.reached_ms.is_none() { OPEN_DATES } else { reach };
        let titles = match self.title_hits {
            0 => String::new(),
            found => format!(", and {} by title", count(found, "chat")),
        };
        let mut text = format!("Found {hits}{titles}. Searched {chats} {reach}{except}.");
        match end {
            SearchEnd::Finished => {}
            SearchEnd::Limit => text += " There may be more: raise --limit.",
            SearchEnd::Keys => text += " Add --all to go further back.",
            SearchEnd::Refused(stop) => {
                let why = &stop.detail;
                let next = if is_all { "Raise --seconds-per-home" } else { "Add --all" };
                text += &format!("\nThe search stopped, because {why}. {next} to wait for it.");
            }
        }
        if let Some(older) = self.older_ms.map(time) {
            text += &format!(
                "\nLeft out history from {older:.10} and earlier. To open it to the home, add --since DATE."
            );
        }
        if self.later_closed {
            text += "\nMessages that were imported or edited after --until may be missing. To find them, leave out --until.";
        }
        if let Some(home) = &self.only_home {
            text += &format!("\nSearched only home {home}, which --home or QUORATE_HOME names.");
        }
        for home in &self.missing_homes {
            text += &format!("\nLeft out chats of home {home}, which did not answer or finish.");
        }
        for home in &self.unused_homes {
            text += &format!(
                "\nLeft out the chats of home {home}, which you have not used on this device. To send it your search words from now on, add --include-home {home}."
            );
        }
        if self.unopened_chats > 0 {
            let chats = count(self.unopened_chats, "chat");
            text += &format!("\nLeft out {chats} that you have not opened; --chat searches one.");
        }
        if self.unsearched_titles > 0 {
            let titles = count(self.unsearched_titles, "title");
            text += &format!("\nLeft out {titles} that this device lacks; search again for more.");
        }
        if self.taken_down_chats > 0 {
            let chats = count(self.taken_down_chats, "chat");
            text += &format!("\nLeft out {chats} that the operator took down; `inbox` says why.");
        }
        if self.more_chats {
            text += "\nYou have more chats than an inbox holds; --chat searches one of the others.";
        }
        let line = |gap: &Gap| format!("{}: {}", names.chat(&gap.chat), gap.detail);
        text + &list("Not searched", self.skipped.iter().map(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marked(words: &str, text: &str) -> String {
        marked_line(&Excerpt::new(text, &Query::parse(words).unwrap()), ("<", ">"))
    }

    #[test]
    fn a_home_cannot_ask_for_an_endless_wait() {
        assert_eq!(budget_wait_ms(None), BUDGET_WAIT_MS_MIN);
        assert_eq!(budget_wait_ms(Some(u64::MAX)), BUDGET_WAIT_MS_MAX);
    }

    #[test]
    fn an_excerpt_is_one_short_line_that_cannot_control_a_terminal() {
        assert_eq!(marked("lunch", "a\x1b[2J\nLunch\u{202e}"), "a\u{fffd}[2J <Lunch\u{fffd}>");
        assert_eq!(marked("a\x1b", "a\x1bc"), "<a\u{fffd}>c");
        assert_eq!(marked("absent", "text"), "text");
        let long = format!("{}北京{}北京北京", "我".repeat(100), "们".repeat(77));
        let expected = format!("…{}<北京>{}<北>…", "我".repeat(40), "们".repeat(77));
        assert_eq!(marked("北京", &long), expected);
    }
}
