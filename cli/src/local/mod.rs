//! Deployments that run inside this process, and the demo, attacks and drill that use them.

pub mod attacks;
pub(crate) mod demo;
pub(crate) mod drill;
mod oversight;

use quorate_client::accounts::enrolment;
use quorate_client::exit::{Exit, Failure};
use quorate_client::{Deployment, KeystoreChoice, Signer, location};
use quorate_core::types::HomeId;
use quorate_deployment::topology::Topology;
use quorate_node::embedded::layout::{Layout, LayoutError, lay_out};
use quorate_node::embedded::{Embedded, EmbeddedError};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Longest time that a start or restart may take.
pub const READY_WAIT: Duration = Duration::from_secs(90);

fn failed(what: impl std::fmt::Display) -> Failure {
    let next = "run the demo again with --dir DIR; if it fails again, report it with DIR/nodes.log";
    Failure::new(Exit::Failed, "demo", what, next)
}

/// Creates a deployment's files in `dir`, from the topology in `file` or the built-in one.
///
/// Unless `homes` is empty, it replaces the topology's homes.
pub fn create(file: Option<&Path>, homes: &[HomeId], dir: &Path) -> Result<Layout, Failure> {
    let topology = file.map_or_else(|| Ok(Topology::default_deployment()), Topology::load);
    let next = "correct it; `quorate deploy topology` prints one that works";
    let mut topology = topology.map_err(|e| Failure::usage(e, next))?;
    if !homes.is_empty() {
        topology.set_homes(homes).map_err(|e| Failure::usage(e, "correct --homes"))?;
    }
    create_from(&topology, dir)
}

fn create_from(topology: &Topology, dir: &Path) -> Result<Layout, Failure> {
    lay_out(topology, dir).map_err(|e| match e {
        LayoutError::Exists(_) | LayoutError::Option(_) => Failure::usage(e, "nothing was written"),
        LayoutError::Charter(_) => {
            let next = format!("correct the topology or --homes, and remove {}", dir.display());
            Failure::new(Exit::Failed, "layout", e, next)
        }
        _ => Failure::new(Exit::Failed, "layout", e, "check the directory and the disk it is on"),
    })
}

/// Creates an account. Returns its device, and the custodians that confirmed it.
async fn log_in(layout: &Layout, name: &str) -> Result<(Arc<Signer>, Vec<String>), Failure> {
    let deployment = Deployment::find(Some(&layout.dir))?;
    let dir = location::of_name(&KeystoreChoice::default(), Some(&deployment), name)?;
    let (keystore, acceptance) = enrolment::log_in(layout, &dir, name, None).await?;
    Ok((deployment.signer(&keystore)?, acceptance.signed))
}

/// Restarts all nodes of the home, which wipes the keys in their memory.
async fn restart_home(embedded: &mut Embedded) -> Result<(), EmbeddedError> {
    let home = embedded.layout.home().name.clone();
    embedded.stop_cluster(&home).await?;
    embedded.start_cluster(&home).await?;
    embedded.wait_ready(READY_WAIT).await
}
