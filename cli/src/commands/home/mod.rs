//! `quorate home`: set up and operate a home.

pub(crate) mod disclosures;
pub(crate) mod services;

use super::entity::{self, EntityCommand};
use crate::commands::Context;
use disclosures::DisclosureCommand;
use quorate_client::exit::CommandResult;
use quorate_net::config::ClusterRole;
use services::ServiceCommand;

#[derive(Debug, clap::Subcommand)]
pub enum HomeCommand {
    #[command(flatten)]
    Entity(EntityCommand),
    /// Manage service credentials: keys of programs that write messages for accounts and cannot read
    #[command(subcommand)]
    ServiceCredential(ServiceCommand),
    /// Register disclosures of metadata (who wrote when), for which no key is needed
    #[command(subcommand)]
    Disclosure(DisclosureCommand),
}

pub async fn run(command: HomeCommand, context: &Context) -> CommandResult {
    match command {
        HomeCommand::Entity(command) => entity::run(ClusterRole::Home, command, context),
        HomeCommand::ServiceCredential(command) => services::run(command, context).await,
        HomeCommand::Disclosure(command) => disclosures::run(command, context).await,
    }
}
