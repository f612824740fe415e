//! `quorate dev`: a local deployment in the foreground.

use super::deploy::{TESTS_ONLY, make};
use crate::commands::Context;
use quorate_client::deployment::default_dir;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_node::embedded::Embedded;
use quorate_node::embedded::layout::Layout;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::ctrl_c;

/// Longest time that a start may take.
const READY_WAIT: Duration = Duration::from_secs(90);

fn failed(e: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, "dev", e.to_string(), "correct it and start again; the data is kept")
}

pub async fn run(topology: Option<PathBuf>, context: &Context) -> CommandResult {
    let given = context.global.deployment.clone();
    let option =
        given.as_ref().map_or_else(String::new, |d| format!(" --deployment {}", d.display()));
    let dir = given.or_else(default_dir).ok_or_else(|| {
        Failure::usage("no directory for the deployment", "name one with --deployment DIR")
    })?;
    let exists = dir.join("layout.toml").exists();
    if exists && topology.is_some() {
        let what = format!("{} already has a deployment", dir.display());
        let next = "start it without --topology, or choose another directory with --deployment";
        return Err(Failure::usage(what, next));
    }
    let layout = match exists {
        true => Layout::load(&dir).map_err(failed)?,
        false => make(topology.as_deref(), &dir)?,
    };
    let nodes: usize = layout.clusters.iter().map(|c| c.nodes.len()).sum();
    let clusters = layout.clusters.len();
    let embedded = Embedded::start(layout).await.map_err(failed)?;
    let ready = tokio::select! {
        ready = embedded.wait_ready(READY_WAIT) => ready.map_err(failed),
        _ = ctrl_c() => Ok(()),
    };
    if let Err(e) = ready {
        embedded.shutdown().await;
        return Err(e);
    }
    let event = serde_json::json!({"event": "ready", "deployment": dir, "nodes": nodes});
    context.show(&event, || {
        let dir = dir.display();
        format!(
            "{clusters} clusters with {nodes} nodes run in {dir}\n{TESTS_ONLY}\n\
             In another terminal: quorate{option} status, and quorate{option} login --name NAME before the first chat\n\
             Stop it with Ctrl-C; the data is kept."
        )
    })?;
    wait_for_end().await;
    embedded.shutdown().await;
    Ok(Exit::Ok)
}

async fn wait_for_end() {
    use tokio::signal::unix::{SignalKind, signal};
    match signal(SignalKind::terminate()) {
        Ok(mut term) => {
            tokio::select! {
                _ = term.recv() => {}
                _ = ctrl_c() => {}
            }
        }
        // Without SIGTERM there is still Ctrl-C; an error there ends it as well.
        Err(_) => drop(ctrl_c().await),
    }
}
