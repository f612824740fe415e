//! `quorate export telegram ARCHIVE|CHAT --out FILE`.

use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::names::ChatArg;
use quorate_client::client::{Client, ClientError, ClientOptions};
use quorate_client::directory::Directory;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_telegram::export::{ExportSummary, OldHistory, export};
use quorate_telegram::files::download::MediaWriter;
use quorate_telegram::journal;
use quorate_terminal::output::{
    StdoutWriter, TerminalJsonWriter, list, remark, until_reader_leaves,
};
use quorate_terminal::progress::{Progress, announce_budget_wait};
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write, stdout};
use std::path::PathBuf;

/// Attempts for each request of an export.
const ATTEMPTS_MAX: u32 = 12;

#[derive(Debug, clap::Subcommand)]
pub enum ExportCommand {
    /// Write Telegram Desktop's JSON: an imported archive as it was, or one chat
    ///
    /// This opens the whole history of the named chat to the home. With --since, it opens only those dates, also of the chats
    /// that an archive's import made, and fails if a message is outside them.
    ///
    /// Messages that you did not import yourself name the account that stored them as their sender. With --since, an
    /// archive's export skips chats that it continued in another deployment directory; export those by name.
    ///
    /// The exit code is 5 if media files would go into a directory that has other files. It is 6 if something was
    /// skipped, or if a file with an unsafe path was written to quorate-renamed/.
    Telegram(TelegramExport),
}

#[derive(Debug, clap::Args)]
pub struct TelegramExport {
    /// An archive (`import` prints its id) or a chat
    chat: ChatArg,
    /// File to write, or - for standard output
    #[arg(long, short)]
    out: PathBuf,
    /// Replace the file that --out names; media files never replace anything
    #[arg(long)]
    force: bool,
    /// Export an unfinished import, too
    #[arg(long)]
    partial: bool,
    /// Leave out media files; otherwise they are written next to the file, in a directory without other files
    #[arg(long)]
    no_files: bool,
    /// Show no progress
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    dates: DatesArgs,
}

pub async fn run(command: ExportCommand, context: &Context) -> CommandResult {
    let ExportCommand::Telegram(args) = command;
    let old = args.dates.old()?;
    let (chat, client) = context.chat_to_open(&args.chat).await?;
    let (chat, to_stdout) = (chat.to_string(), args.out.as_os_str() == "-");
    let old = match old {
        Some(dates) => {
            Some(OldHistory { dates, in_journal: chats_in_journal(context, &client, &chat)? })
        }
        None => None,
    };
    let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
    let client = client.with_options(options).with_budget_wait(announce_budget_wait);
    let progress = Progress::new("export", context.output, args.quiet || to_stdout);
    let report = |messages: u64| progress.advance(messages, 0);
    if to_stdout {
        let stream = async {
            let (mut exact, mut escaped) = (StdoutWriter, TerminalJsonWriter(StdoutWriter));
            let out: &mut dyn Write =
                if stdout().is_terminal() { &mut escaped } else { &mut exact };
            let summary = export(&client, &chat, old, args.partial, out, None, &report).await?;
            for skipped in &summary.skipped {
                remark(format!("Skipped {skipped}"));
            }
            Ok(exit_code(&summary))
        };
        return until_reader_leaves(stream).await;
    }
    if args.out.symlink_metadata().is_ok() && !args.force {
        let what = format!("{} exists", args.out.display());
        let next = "choose another name, or replace it with --force";
        return Err(Failure::new(Exit::Conflict, "file_exists", what, next));
    }
    let (dir, name) = Directory::containing(&args.out)?;
    let partial = dir.partial(name.as_os_str().as_encoded_bytes())?;
    partial.file.set_len(0).map_err(|e| partial.unwritable(&e))?;
    let files = (!args.no_files).then(|| MediaWriter::if_empty(&dir, name));
    let written =
        export(&client, &chat, old, args.partial, &mut &partial.file, files, &report).await;
    progress.end();
    let finish = |summary| {
        partial.finish(name, args.force).map_err(|e| Failure::file("create", &args.out, &e))?;
        Ok(summary)
    };
    let summary = written.and_then(finish).inspect_err(|_| partial.discard())?;
    context.show(&summary, || {
        let ExportSummary { messages, chats, bytes, .. } = summary;
        let files = match summary.files {
            0 => String::new(),
            n => format!(", and {n} media files next to it"),
        };
        let out = args.out.display();
        let renamed =
            summary.renamed.iter().map(|r| format!("{:.300} to {}: {}", r.from, r.to, r.reason));
        format!("Exported {messages} messages of {chats} chats to {out} ({bytes} bytes){files}")
            + &list("Renamed", renamed)
            + &list("Skipped", summary.skipped.iter())
    })?;
    Ok(exit_code(&summary))
}

/// Returns the chats of the import into `archive`, if it ran in this deployment directory.
fn chats_in_journal(
    context: &Context,
    client: &Client,
    archive: &str,
) -> Result<BTreeSet<String>, Failure> {
    let (signer, home) = client.signer().zip(client.home()).ok_or(ClientError::NoKeystore)?;
    let mut all = journal::read_all(&context.deployment()?.imports_dir(&signer.account(), home)?)?;
    all.retain(|import| import.archive.as_ref().is_some_and(|own| own.chat == archive));
    Ok(all.into_iter().flat_map(|import| import.chats).map(|chat| chat.chat).collect())
}

fn exit_code(summary: &ExportSummary) -> Exit {
    let exact = summary.complete && summary.renamed.is_empty() && summary.skipped.is_empty();
    if exact { Exit::Ok } else { Exit::Partial }
}
