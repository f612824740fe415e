//! `quorate import telegram FILE`.

use crate::commands::Context;
use crate::commands::args::DatesArgs;
use quorate_client::accounts::service::ServiceFile;
use quorate_client::client::{ClientError, ClientOptions};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::AccountId;
use quorate_telegram::import::{ImportPlan, ImportSummary, Phase, import};
use quorate_terminal::output::list;
use quorate_terminal::progress::{Progress, announce_budget_wait};
use std::path::PathBuf;
use std::sync::Arc;

/// Attempts for each request: enough to wait for elections and restarts.
const ATTEMPTS_MAX: u32 = 24;
/// Unreadable parts that are printed; `--json` has more.
const SHOWN_MAX: usize = 20;

#[derive(Debug, clap::Subcommand)]
pub enum ImportCommand {
    /// Import Telegram Desktop's JSON export; run it again to continue, or with a newer export to add its new messages
    ///
    /// The file must be a regular file, with at most 100,000 chats and 64 MiB outside of messages. Media files must
    /// be regular files below its directory. The import refuses symbolic links, absolute paths and most hidden
    /// files.
    ///
    /// The import reads UTF-8 and UTF-16, control characters, and fields without quotes. Of a message that it cannot
    /// read, it keeps the bytes; of a value above 16 MiB, it keeps the first 1,024.
    ///
    /// A newer export continues a chat that has the same Telegram id and at least one message with the same id and
    /// date. Use the same deployment directory and --home. If client/secret in that directory is lost, an unfinished
    /// import begins again as a new one.
    ///
    /// If somebody is added to a chat while the import runs, it stops writing there, unless you give --into-shared. With
    /// --service it cannot see that.
    ///
    /// The exit code is 2 if the file is not a Telegram export or has nothing to import. It is 5 if another import
    /// is continuing chats, or if the home has lost the archive. It is 6 if the summary names something that was
    /// left out: unreadable messages, `files_failed`, `chats_shared`, `chats_lost`, or messages that were `deleted`
    /// at the home.
    Telegram(TelegramImport),
}

#[derive(Debug, clap::Args)]
pub struct TelegramImport {
    /// result.json of a full export or of one chat; in an account's export, chats/ID/telegram/result.json
    file: PathBuf,
    /// Import the whole file into new chats, as copy N
    #[arg(long, value_name = "N", default_value_t = 0)]
    copy: u32,
    /// Also write in chats that others may read; even members without history then read what this run stores or repairs
    #[arg(long)]
    into_shared: bool,
    /// Only create the chats; a service credential can send the messages later
    #[arg(long, conflicts_with = "service")]
    prepare: bool,
    /// Send the messages of a prepared import with this service credential, without a keystore
    #[arg(long, value_name = "FILE")]
    service: Option<PathBuf>,
    /// Account to import for, if the service credential is for more than one
    #[arg(long = "for", value_name = "ACCOUNT", requires = "service")]
    account: Option<AccountId>,
    /// Leave out the media files next to the file
    #[arg(long)]
    no_files: bool,
    /// Show no progress
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    dates: DatesArgs,
}

pub async fn run(command: ImportCommand, context: &Context) -> CommandResult {
    let ImportCommand::Telegram(args) = command;
    let deployment = context.deployment()?;
    let (client, account) = match &args.service {
        Some(path) => {
            let file = ServiceFile::load(path)?;
            let account = file.account(args.account)?;
            (deployment.client_of_service(file, account)?, account)
        }
        None => {
            let homes = context.homes()?;
            (homes.for_new_chats().await?, homes.signer()?.account())
        }
    };
    let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
    let part = match (args.prepare, &args.service) {
        (true, _) => Phase::Chats,
        (false, Some(_)) => Phase::Messages,
        (false, None) => Phase::All,
    };
    let journals =
        deployment.imports_dir(&account, client.home().ok_or(ClientError::NoKeystore)?)?;
    let (files, old, into_shared) = (!args.no_files, args.dates.old()?, args.into_shared);
    let plan =
        ImportPlan { file: args.file, journals, copy: args.copy, part, files, old, into_shared };
    let progress = Arc::new(Progress::new("import", context.output, args.quiet));
    let client = client.with_options(options).with_budget_wait(announce_budget_wait);
    let summary = import(&client, &deployment.secret()?, &plan, progress).await?;
    let mut value = serde_json::to_value(&summary).map_err(Failure::internal)?;
    value["event"] = "summary".into();
    let (chats, archive) = (summary.chats, &summary.archive);
    if part == Phase::Chats && !summary.has_skipped_chats() {
        return context.done(&value, || {
            format!(
                "Created {chats} chats as archive {archive}. No message was sent yet.\nSend them with: quorate import telegram FILE --service CREDENTIAL"
            )
        });
    }
    context.show(&value, || text(&summary, plan.copy.saturating_add(1)))?;
    let all_read = summary.unread_total == 0 && summary.media.files_failed.is_empty();
    Ok(if summary.complete && all_read && summary.deleted == 0 { Exit::Ok } else { Exit::Partial })
}

fn text(s: &ImportSummary, next_copy: u32) -> String {
    let (messages, chats, archive) = (s.messages, s.chats, &s.archive);
    let mut out = format!("Imported {messages} messages of {chats} chats as archive {archive}");
    for (count, what) in [
        (s.already - s.from_other_exports, "of them were stored by an earlier run"),
        (s.from_other_exports, "of them were imported from another export, or written in the chat"),
        (s.edits_ignored, "messages were edited in Telegram since, and keep their former text"),
        (s.notes.control_bytes, "control bytes, written as \\xNN or bare, were read as characters"),
        (s.notes.long_numbers, "numbers are too long for 64 bits and were kept digit for digit"),
        (s.notes.duplicate_keys, "keys were twice in one object; both values were kept"),
        (s.notes.unquoted_values, "values had no quotes and were read as text"),
        (s.notes.invalid_bytes, "bytes are not UTF-8 and were kept as U+FFFD with two hex digits"),
        (s.media.files_stored, "media files were stored"),
        (s.media.files_repaired, "of them were missing or different in an earlier run"),
    ] {
        if count > 0 {
            out += &format!("\n{count} {what}");
        }
    }
    if s.deleted > 0 {
        out += &format!("\nUp to {} more were imported earlier and deleted since", s.deleted);
    }
    out += &list("Chats that the home no longer has as they were imported", s.chats_lost.iter());
    if s.deleted > 0 || !s.chats_lost.is_empty() {
        out += &format!("\nTo get them back, import the file again with --copy {next_copy}.");
    }
    out += &list("Chats that were skipped, because others may read them", s.chats_shared.iter());
    if !s.chats_shared.is_empty() {
        out += &format!(
            "\nEven members without history would read the old messages that an import adds or repairs. To allow that, repeat the command with --into-shared. To import into new chats, use --copy {next_copy}."
        );
    }
    out += &list("Files that could not be stored", s.media.files_failed.iter());
    if !s.media.files_failed.is_empty() {
        out += "\nTo add them, correct the cause and run the same import again.";
    }
    out += &list("Also in the directory, and not imported", s.media.files_ignored.iter());
    for warning in &s.warnings {
        out += &format!("\nwarning: {warning}");
    }
    if s.unread_total > 0 {
        out += &format!("\nCould not read {} parts of the file:", s.unread_total);
    }
    for unread in s.unread.iter().take(SHOWN_MAX) {
        let kept = if unread.kept { " (its bytes were kept)" } else { "" };
        out += &format!("\n  {} at byte {}: {}{kept}", unread.path, unread.offset, unread.reason);
    }
    if let more @ 1.. = s.unread_total.saturating_sub(SHOWN_MAX as u64) {
        out += &format!("\n  and {more} more; --json names up to 1000");
    }
    out + &format!("\nExport it with: quorate export telegram {archive} --out FILE")
}
