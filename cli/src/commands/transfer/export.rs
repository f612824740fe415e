//! `quorate export telegram ARCHIVE|CHAT --out FILE`.

use crate::commands::Context;
use crate::progress::Progress;
use crate::telegram::export::{ExportSummary, export};
use crate::telegram::files::MediaWriter;
use quorate_client::client::ClientOptions;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::ChatId;
use std::fs::File;
use std::path::PathBuf;

/// Attempts for each request of an export.
const ATTEMPTS_MAX: u32 = 12;

#[derive(Debug, clap::Subcommand)]
pub enum ExportCommand {
    /// Write Telegram Desktop's JSON: an imported archive as it was, or one chat
    Telegram(TelegramExport),
}

#[derive(Debug, clap::Args)]
pub struct TelegramExport {
    /// An archive (`import` prints its id) or a chat
    chat: ChatId,
    /// File to write, or - for standard output
    #[arg(long, short)]
    out: PathBuf,
    /// Replace existing files
    #[arg(long)]
    force: bool,
    /// Export an unfinished import, too
    #[arg(long)]
    partial: bool,
    /// Leave out media files, which are written next to the file otherwise
    #[arg(long)]
    no_files: bool,
    /// Show no progress
    #[arg(long)]
    quiet: bool,
}

pub async fn run(command: ExportCommand, context: &Context) -> CommandResult {
    let ExportCommand::Telegram(args) = command;
    let chat = args.chat.to_string();
    let to_stdout = args.out.as_os_str() == "-";
    let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
    let client = context.client()?.with_options(options);
    let progress = Progress::new("export", context.output, args.quiet || to_stdout);
    let report = |messages: u64| progress.advance(messages, 0);
    if to_stdout {
        export(&client, &chat, args.partial, &mut std::io::stdout().lock(), None, &report).await?;
        return Ok(Exit::Ok);
    }
    if args.out.exists() && !args.force {
        let what = format!("{} exists", args.out.display());
        let next = "choose another name, or replace it with --force";
        return Err(Failure::new(Exit::Conflict, "file_exists", what, next));
    }
    // The file is renamed only when it is complete.
    let partial = args.out.with_added_extension("partial");
    let unwritable = |e| Failure::file("write", &partial, &e);
    let file = File::create(&partial).map_err(unwritable)?;
    let dir = partial.parent().map_or_else(PathBuf::new, PathBuf::from);
    let files =
        (!args.no_files).then(|| MediaWriter { dir, force: args.force, written: [].into() });
    let written = export(&client, &chat, args.partial, &mut &file, files, &report).await;
    let written = written.and_then(|summary| file.sync_all().map(|()| summary).map_err(unwritable));
    progress.end();
    let summary = written.inspect_err(|_| drop(std::fs::remove_file(&partial)))?;
    std::fs::rename(&partial, &args.out).map_err(|e| Failure::file("create", &args.out, &e))?;
    context.show(&summary, || {
        let ExportSummary { messages, chats, bytes, .. } = summary;
        let files = match summary.files {
            0 => String::new(),
            n => format!(", and {n} media files next to it"),
        };
        let out = args.out.display();
        format!("Exported {messages} messages of {chats} chats to {out} ({bytes} bytes){files}")
    })?;
    Ok(if summary.complete { Exit::Ok } else { Exit::Partial })
}
