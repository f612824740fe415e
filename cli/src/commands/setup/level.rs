//! `setup sign-level`: a company tells the others that it has a feature level.

use super::company::{Company, directory, failed, lock};
use super::push::push_bundle;
use crate::commands::Context;
use crate::commands::entity::warn_skipped;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::version::Build;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Entity;
use quorate_deployment::pki::descriptor::Body;
use quorate_protocol::api::operator::GetCluster;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct SignLevelArgs {
    /// The feature level that `quorate cluster show` prints
    level: u32,
    /// Do not contact your nodes; run `setup push` later. Finalize first: a node that learns of this level adopts it at its next start
    #[arg(long)]
    no_push: bool,
}

/// Fails unless the company's nodes have `level`, or this program if it does not ask them.
async fn require_level(company: &Company, level: u32, asks_nodes: bool) -> Result<(), Failure> {
    let name = &company.own.id;
    let (holder, found, next) = match asks_nodes {
        true => {
            let view = company.deployment()?.operator(name)?.call(&GetCluster {}).await?;
            let next =
                format!("upgrade all nodes, and run `quorate cluster finalize-upgrade {name}`");
            (name.as_str(), view.feature_level, next)
        }
        false => ("this program", Build::current().level_max, "install a later version".into()),
    };
    if found >= level {
        return Ok(());
    }
    let what = format!("nothing was signed: {holder} has feature level {found}, not {level}");
    Err(Failure::new(Exit::Conflict, "feature_level", what, next))
}

pub(super) async fn sign(args: &SignLevelArgs, context: &Context) -> CommandResult {
    let company = Company::load(directory(context)?)?;
    let _lock = lock(&company.dir)?;
    let offline = |e| Failure::usage(e, "run this where your ca.key and identity.key are");
    let mut entity = Entity::open(&company.dir).map_err(offline)?;
    let has_nodes = company.own.role != ClusterRole::Authority;
    let pushes = has_nodes && !args.no_push;
    if args.level > company.own.level {
        require_level(&company, args.level, pushes).await?;
        let body = Body { level: args.level, ..(*company.own).clone() };
        warn_skipped(&entity.publish(body).map_err(failed)?, "run `quorate setup push`");
    }
    let mut lines = if pushes { push_bundle(&company.dir, context).await? } else { Vec::new() };
    let (name, level) = (&entity.descriptor.id, entity.descriptor.level);
    lines.push(format!("Signed that {name} has feature level {level}."));
    lines.push(match (has_nodes, pushes) {
        (_, true) => "Your nodes now tell the other companies.".into(),
        (true, _) => "Copy this directory without the root keys to a connected machine, and run: quorate setup push".into(),
        _ => format!("Send {} to a home.", company.dir.join("descriptor.json").display()),
    });
    let value = json!({"level": level, "revision": entity.descriptor.revision});
    context.done(&value, || lines.join("\n"))
}
