//! `quorate deploy`: a whole deployment from one topology file, for tests.

use crate::commands::Context;
use crate::local::create;
use quorate_client::exit::{CommandResult, Exit};
use quorate_core::types::HomeId;
use quorate_deployment::layout::Layout;
use quorate_deployment::topology::DEFAULT_TOPOLOGY;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum DeployCommand {
    /// Create keys, certificates and configurations of every entity of a topology
    Init {
        /// A new or empty directory
        dir: PathBuf,
        /// The topology [default: a home and six custodians]
        #[arg(long, value_name = "FILE")]
        topology: Option<PathBuf>,
        /// The names of the homes, such as ae,us. A name that the topology lacks is also that home's jurisdiction
        #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
        homes: Vec<HomeId>,
        /// Succeed and change nothing if the directory already has a deployment
        #[arg(long)]
        keep_existing: bool,
    },
    /// Print the built-in topology, to adapt it
    Topology,
}

pub fn run(command: &DeployCommand, context: &Context) -> CommandResult {
    let DeployCommand::Init { dir, topology, homes, keep_existing } = command else {
        context.output.line(&DEFAULT_TOPOLOGY.trim_end())?;
        return Ok(Exit::Ok);
    };
    if *keep_existing && let Ok(layout) = Layout::load(dir) {
        let text = || format!("Kept deployment {} in {}", layout.deployment, dir.display());
        return context.done(&layout, text);
    }
    let layout = create(topology.as_deref(), homes, dir)?;
    context.done(&layout, || {
        let nodes = layout.clusters.iter().flat_map(|c| &c.nodes);
        let nodes = nodes.map(|n| format!("\n  quorate-node --config {}", n.config.display()));
        let (deployment, dir) = (layout.deployment, layout.dir.display());
        format!(
            "Created deployment {deployment} in {dir}\n{TESTS_ONLY}\nStart each node in its own process:{}\nThen: quorate --deployment {dir} status",
            nodes.collect::<String>()
        )
    })
}

/// Printed for every deployment that is made here.
pub const TESTS_ONLY: &str =
    "All keys were made on this machine, so use it only for tests, not for secrets.";
