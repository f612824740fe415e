//! `quorate completions SHELL`.

use super::Cli;
use clap::CommandFactory;
use quorate_client::exit::{CommandResult, Exit};

/// Prints completions for a shell.
pub fn run(shell: clap_complete::Shell) -> CommandResult {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut text);
    crate::output::Output { json: false }.line(&String::from_utf8_lossy(&text).trim_end())?;
    Ok(Exit::Ok)
}
