//! `quorate dev`: a local deployment in the foreground.

use super::deploy::TESTS_ONLY;
use super::renew;
use crate::commands::Context;
use crate::commands::admin::sign_in::SignInService;
use crate::local::{READY_WAIT, create};
use quorate_client::deployment::default_dir;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::types::HomeId;
use quorate_node::embedded::Embedded;
use quorate_node::embedded::layout::Layout;
use quorate_terminal::output::{remark, until_reader_leaves};
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const RENEW_EVERY: Duration = Duration::from_secs(3_600);

fn failed(e: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, "dev", e, "correct it and start again; the data is kept")
}

/// A failure leaves the deployment running, because the command that repairs it needs that.
async fn finalize_upgrades(embedded: &Embedded) {
    match embedded.finalize_upgrades().await {
        Ok(raised) if raised.is_empty() => {}
        Ok(raised) => {
            let names = Vec::from_iter(raised).join(", ");
            remark(format!(
                "Finalized the upgrade of {names}. Earlier versions no longer start on this data."
            ));
        }
        Err(e) => remark(format!("warning: {e}; run `quorate cluster finalize-upgrade CLUSTER`")),
    }
}

pub async fn run(topology: Option<PathBuf>, homes: &[HomeId], context: &Context) -> CommandResult {
    let given = context.global.deployment.clone();
    let option =
        given.as_ref().map_or_else(String::new, |d| format!(" --deployment {}", d.display()));
    let dir = given.or_else(default_dir).ok_or_else(|| {
        Failure::usage("no directory for the deployment", "name one with --deployment DIR")
    })?;
    let exists = dir.join("layout.toml").exists();
    if exists && (topology.is_some() || !homes.is_empty()) {
        let what = format!("{} already has a deployment", dir.display());
        let next = "start it without --topology and --homes, or choose another directory with --deployment";
        return Err(Failure::usage(what, next));
    }
    let layout = match exists {
        true => Layout::load(&dir).map_err(failed)?,
        false => create(topology.as_deref(), homes, &dir)?,
    };
    renew::entities(&layout).map_err(failed)?;
    renew::issuing_keys(&layout).map_err(failed)?;
    let nodes: usize = layout.clusters.iter().map(|c| c.nodes.len()).sum();
    let clusters = layout.clusters.len();
    let event = serde_json::json!({"event": "ready", "deployment": dir.to_string_lossy(), "nodes": nodes, "sign_in": layout.sign_in});
    let dir = dir.display();
    let login =
        if layout.sign_in.is_some() { "--trial NAME --username NAME" } else { "--name NAME" };
    let sign_in = layout.sign_in.as_ref().map_or_else(String::new, |url| {
        format!("The sign-in service at {url} has a trial login, which believes any name.\n")
    });
    let text = format!(
        "{clusters} clusters with {nodes} nodes run in {dir}\n{TESTS_ONLY}\n{sign_in}\
             Programs need the trust file {dir}/trust.json\n\
             In another terminal: quorate{option} status, and quorate{option} login {login} before the first chat\n\
             Stop it with Ctrl-C; the data is kept."
    );
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let embedded = Embedded::start(layout).await.map_err(failed)?;
    let mut service = None;
    let serve = async {
        embedded.wait_ready(READY_WAIT).await.map_err(failed)?;
        finalize_upgrades(&embedded).await;
        renew::periods(&embedded.layout, context).await?;
        service = SignInService::of_layout(&embedded.layout, context).await?;
        renew::devices(context).await?;
        context.show(&event, || text)?;
        loop {
            tokio::select! {
                () = tokio::time::sleep(RENEW_EVERY) => {}
                Some(failure) = async { Some(service.as_mut()?.run().await) } => return Err(failure),
            }
            renew::entities(&embedded.layout).map_err(failed)?;
            renew::devices(context).await?;
        }
    };
    let result = tokio::select! {
        result = until_reader_leaves(serve) => result,
        _ = terminate.recv() => Ok(Exit::Ok),
        _ = tokio::signal::ctrl_c() => Ok(Exit::Ok),
    };
    if let Some(service) = service {
        service.stop().await;
    }
    embedded.shutdown().await;
    result
}
