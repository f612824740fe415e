//! Whole deployments on this machine: demo, development, freeze drills. They need the feature
//! `embedded`, which links the nodes into this program.

mod deploy;
mod dev;
mod freeze;
mod renew;

use super::{Context, temporary_dir};
use crate::local::demo;
use quorate_client::exit::{CommandResult, Exit};
use quorate_core::types::HomeId;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum LocalCommand {
    /// Show what Quorate does, with 21 nodes on this machine (takes one or two minutes)
    ///
    /// It stores chats, splits their keys among six custodians, tries to read the chats as different attackers,
    /// and loses custodians. It exits with 0 only if everything went as promised.
    Demo {
        /// Chats to store: an export of Telegram Desktop [default: generated chats]
        #[arg(long, value_name = "FILE")]
        import: Option<PathBuf>,
        /// Keep the deployment and its log, nodes.log, in this new or empty directory
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Run a local deployment in the foreground; other commands in another terminal find it
    ///
    /// It renews certificates, statement keys and devices that have expired or will soon.
    Dev {
        /// Topology of a new deployment [default: a home and six custodians]
        #[arg(long, value_name = "FILE")]
        topology: Option<PathBuf>,
        /// The names of the homes, such as ae,us. A name that the topology lacks is also that home's jurisdiction
        #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
        homes: Vec<HomeId>,
    },
    /// Create a local deployment whose nodes you start yourself, for tests
    #[command(subcommand)]
    Deploy(deploy::DeployCommand),
    /// Run a freeze drill; for a real freeze, use `custodian freeze`
    #[command(subcommand)]
    Freeze(freeze::FreezeCommand),
}

pub async fn run(command: LocalCommand, context: &Context) -> CommandResult {
    let runs_nodes = !matches!(command, LocalCommand::Deploy(_));
    if runs_nodes {
        quorate_net::logging::exit_on_panic();
    }
    match command {
        LocalCommand::Demo { import, dir } => {
            let temporary = temporary_dir("quorate-demo-")?;
            demo::run(import, dir.as_deref().unwrap_or(temporary.path()), context.output).await?;
            Ok(Exit::Ok)
        }
        LocalCommand::Dev { topology, homes } => dev::run(topology, &homes, context).await,
        LocalCommand::Deploy(command) => deploy::run(&command, context),
        LocalCommand::Freeze(command) => freeze::run(command, context).await,
    }
}
