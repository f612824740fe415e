//! Replaces the local commands in builds without the feature `embedded`.

use quorate_client::exit::{CommandResult, Failure};

#[derive(Debug, clap::Subcommand)]
pub enum LocalCommand {
    /// Run nodes on this machine (not in this build)
    #[command(visible_aliases = ["dev", "deploy", "freeze"])]
    Demo {
        #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
        _arguments: Vec<String>,
    },
}

pub async fn run(_command: LocalCommand, _context: &super::Context) -> CommandResult {
    Err(unavailable())
}

pub fn unavailable() -> Failure {
    let next = "build it with the Cargo feature `embedded`, which is on by default";
    Failure::usage("this build of quorate cannot run nodes, which this command needs", next)
}
