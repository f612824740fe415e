//! `quorate`: the command line of a deployment.
//!
//! ```text
//!  arguments ─▶ commands::Cli ─▶ commands/<folder>/<command>
//!                                   ├─▶ client (crate quorate-client) ─HTTPS/JSON─▶ home and custodians
//!                                   ├─▶ audit: published logs, fetched and checked
//!                                   ├─▶ telegram: imports and exports
//!                                   └─▶ local: demo, attacks and drill on this machine
//! ```
//!
//! Decisions about keys, shares and policies are in the crates below `engine/`. A command returns an
//! [`exit::Exit`] or an [`exit::Failure`]; only [`main`] prints failures and ends the process.

// Modules are public only for this workspace's tests. The library for other programs is `quorate-client`.
pub mod audit;
mod bench;
pub mod commands;
mod key_file;
#[cfg(feature = "embedded")]
pub mod local;
mod output;
mod progress;
pub mod sample;
pub mod telegram;

use clap::Parser;
use commands::{Cli, Context};
use quorate_client::exit;
use quorate_net::logging::{self, LogWriter};
use std::io::Write;
use std::process::ExitCode;

/// Runs the program on its own command line.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let filter = tracing_subscriber::EnvFilter::try_from_env("QUORATE_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("error,openraft=off"));
    // Tests may have installed a subscriber already.
    let _ = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| LogWriter).try_init();
    let json = cli.global.json;
    let result =
        tokio::runtime::Runtime::new().map_err(exit::Failure::internal).and_then(|runtime| {
            let result = runtime.block_on(cli.command.run(&Context::new(cli.global)));
            runtime.shutdown_background();
            result
        });
    logging::flush();
    let exit = result.unwrap_or_else(|e| {
        let text = if json { e.to_json().to_string() } else { output::plain(&e.to_string()) };
        let _ = writeln!(std::io::stderr(), "{text}");
        e.exit
    });
    ExitCode::from(exit as u8)
}
