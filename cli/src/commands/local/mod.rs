//! Whole deployments on this machine: demo, development, freeze drills. They need the feature
//! `embedded`, which links the nodes into this program.

#[cfg(feature = "embedded")]
mod demo;
#[cfg(feature = "embedded")]
pub(crate) mod deploy;
#[cfg(feature = "embedded")]
mod dev;
#[cfg(feature = "embedded")]
mod freeze;

use super::Context;
use quorate_client::exit::CommandResult;

#[cfg(feature = "embedded")]
#[derive(Debug, clap::Subcommand)]
pub enum LocalCommand {
    /// Show what Quorate does, with 21 nodes on this machine (takes about 70 seconds)
    ///
    /// It stores chats, splits their keys among six custodians, tries to read the chats as different attackers,
    /// and loses custodians. It exits with 0 only if everything went as promised.
    Demo(demo::DemoArgs),
    /// Run a local deployment in the foreground; other commands in another terminal find it
    Dev {
        /// Topology of a new deployment [default: a home and six custodians]
        #[arg(long, value_name = "FILE")]
        topology: Option<std::path::PathBuf>,
    },
    /// Create a local deployment whose nodes you start yourself, for tests
    #[command(subcommand)]
    Deploy(deploy::DeployCommand),
    /// Measure how fast a freeze takes effect
    #[command(subcommand)]
    Freeze(freeze::FreezeCommand),
}

#[cfg(feature = "embedded")]
pub async fn run(command: LocalCommand, context: &Context) -> CommandResult {
    match command {
        LocalCommand::Demo(args) => demo::run(args, context).await,
        LocalCommand::Dev { topology } => dev::run(topology, context).await,
        LocalCommand::Deploy(command) => deploy::run(&command, context),
        LocalCommand::Freeze(command) => freeze::run(command, context).await,
    }
}

#[cfg(not(feature = "embedded"))]
#[derive(Debug, clap::Subcommand)]
pub enum LocalCommand {
    /// (not in this build) Show what Quorate does, with 21 nodes on this machine
    Demo(Anything),
    /// (not in this build) Run a local deployment in the foreground
    Dev(Anything),
    /// (not in this build) Create a local deployment for tests
    Deploy(Anything),
    /// (not in this build) Measure how fast a freeze takes effect
    Freeze(Anything),
}

#[cfg(not(feature = "embedded"))]
#[derive(Debug, clap::Args)]
pub struct Anything {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    _arguments: Vec<String>,
}

#[cfg(not(feature = "embedded"))]
pub async fn run(_command: LocalCommand, _context: &Context) -> CommandResult {
    let what = "this build of quorate cannot run nodes, so it does not have this command";
    let next = "build it with the Cargo feature `embedded`, which is on by default";
    Err(quorate_client::exit::Failure::usage(what, next))
}
