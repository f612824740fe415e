//! `quorate`: the command line of a deployment.
//!
//! ```text
//!  arguments ─▶ commands::Cli ─▶ commands/<folder>/<command>
//!                                   ├─▶ client (crate quorate-client) ─HTTPS/JSON─▶ home and custodians
//!                                   ├─▶ crate quorate-audit: published logs, fetched and checked
//!                                   ├─▶ crate quorate-telegram: imports and exports
//!                                   └─▶ local: demo, attacks and drill on this machine
//! ```
//!
//! Decisions about keys, shares and policies are in the crates below `engine/`. A command returns an
//! [`exit::Exit`] or an [`exit::Failure`]; only [`report`] prints failures, and only [`main`] ends the process.

// Modules are public only for this workspace's tests. The library for other programs is `quorate-client`.
mod bench;
pub mod commands;
#[cfg(feature = "embedded")]
pub mod local;
mod prompt;
pub mod sample;

use clap::{ArgMatches, FromArgMatches};
use commands::{Cli, Context};
use futures::future::LocalBoxFuture;
use quorate_client::exit;
use quorate_net::logging::{self, LogWriter};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;

/// Once it is set, log lines go there instead of to standard error.
static LOG_FILE: OnceLock<std::fs::File> = OnceLock::new();

/// Runs the program on its own command line.
pub fn main() -> ExitCode {
    let arguments = Cli::parser().get_matches();
    commands::passphrase::ask_when_needed();
    let level = if arguments.subcommand_name() == Some("demo") { "info" } else { "error" };
    let filter = tracing_subscriber::EnvFilter::try_from_env("QUORATE_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(format!("{level},openraft=off")));
    // Tests may have installed a subscriber already.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| -> Box<dyn Write> {
            match LOG_FILE.get() {
                Some(file) => Box::new(file),
                None => Box::new(LogWriter),
            }
        })
        .with_ansi(false)
        .try_init();
    let result =
        tokio::runtime::Runtime::new().map_err(exit::Failure::internal).and_then(|runtime| {
            let result = runtime.block_on(run(&arguments));
            runtime.shutdown_background();
            result
        });
    logging::flush();
    ExitCode::from(report(&arguments, result) as u8)
}

/// Runs the command that `arguments` name. They must have been parsed by [`Cli`].
pub fn run(arguments: &ArgMatches) -> LocalBoxFuture<'_, exit::CommandResult> {
    // Without the box, each crate that awaits this would compile all commands again.
    Box::pin(async move {
        let cli = Cli::from_arg_matches(arguments).unwrap_or_else(|e| e.exit());
        protect_keys(arguments)?;
        cli.command.run(&Context::new(cli.global)).await
    })
}

/// Prints a command's failure to standard error, and returns its exit code.
pub fn report(arguments: &ArgMatches, result: exit::CommandResult) -> exit::Exit {
    result.unwrap_or_else(|e| {
        let is_json = arguments.get_flag("json");
        let text = if is_json { e.to_json().to_string() } else { output::plain(&e.to_string()) };
        let _ = writeln!(std::io::stderr(), "{text}");
        e.exit
    })
}

/// Refuses an `--out` that names an existing key file, because most commands replace their output.
fn protect_keys(arguments: &ArgMatches) -> Result<(), exit::Failure> {
    let mut outputs =
        arguments.try_get_raw("out").ok().flatten().into_iter().flatten().map(Path::new);
    if let Some(key) =
        outputs.find(|path| path.extension().is_some_and(|e| e == "key") && path.exists())
    {
        let what =
            format!("cannot write {}: it exists, and a key is never overwritten", key.display());
        return Err(exit::Failure::new(
            exit::Exit::Failed,
            ErrorCode::File,
            what,
            "name another file, or move that one away",
        ));
    }
    arguments.subcommand().map_or(Ok(()), |(_, inner)| protect_keys(inner))
}
