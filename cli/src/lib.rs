//! `quorate`: the command line of a deployment.
//!
//! ```text
//!  arguments ─▶ commands::Cli ─▶ commands/<folder>/<command>
//!                                   ├─▶ client (crate quorate-client) ─HTTPS/JSON─▶ home and custodians
//!                                   ├─▶ audit: published logs, fetched and checked
//!                                   ├─▶ telegram: imports and exports
//!                                   └─▶ demo, drill, bench: whole deployments on this machine
//! ```
//!
//! Decisions about keys, shares and policies are in the crates below `engine/`. A command returns an
//! [`exit::Exit`] or an [`exit::Failure`]; only [`main`] prints failures and ends the process.

// Modules are public only for this workspace's tests. The library for other programs is `quorate-client`.
#[doc(hidden)]
pub mod audit;
mod bench;
#[doc(hidden)]
pub mod commands;
#[cfg(feature = "embedded")]
#[doc(hidden)]
pub mod demo;
#[cfg(feature = "embedded")]
mod drill;
#[cfg(feature = "embedded")]
mod home_node;
mod key_file;
mod output;
mod progress;
#[doc(hidden)]
pub mod sample;
#[doc(hidden)]
pub mod telegram;

use clap::Parser;
use commands::{Cli, Context};
use quorate_client::exit;
use std::io::Write;
use std::process::ExitCode;

/// Runs the program on its own command line.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let filter = tracing_subscriber::EnvFilter::try_from_env("QUORATE_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("error,openraft=off"));
    // A second subscriber (in tests) is no reason to stop.
    let _ =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).try_init();
    let json = cli.global.json;
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            let _ = writeln!(std::io::stderr(), "error: cannot start: {e}");
            return ExitCode::from(exit::Exit::Failed as u8);
        }
    };
    let result = runtime.block_on(cli.command.run(&Context::new(cli.global)));
    runtime.shutdown_background();
    match result {
        Ok(exit) => ExitCode::from(exit as u8),
        Err(failure) => {
            let mut stderr = std::io::stderr().lock();
            // Nothing is left to do when stderr itself is gone.
            let _ = match json {
                true => writeln!(stderr, "{}", failure.to_json()),
                false => writeln!(stderr, "{}", output::plain(&failure.to_string())),
            };
            ExitCode::from(failure.exit as u8)
        }
    }
}
