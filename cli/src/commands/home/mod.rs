//! `quorate home`: set up and operate a home.

pub(crate) mod backup;
pub(crate) mod disclosures;
pub(crate) mod objects;
pub(crate) mod services;
pub(crate) mod takedowns;

use super::custodian::keys;
use super::entity::{self, EntityCommand};
use crate::commands::Context;
use crate::commands::admin::revoke_node::{self, RevokeNodeArgs};
use disclosures::DisclosureCommand;
use quorate_client::exit::CommandResult;
use quorate_deployment::config::ClusterRole;
use services::ServiceCommand;

#[derive(Debug, clap::Subcommand)]
pub enum HomeCommand {
    #[command(flatten)]
    Entity(EntityCommand),
    /// Make all companies refuse a node's certificate, after `cluster remove-node`
    RevokeNode(RevokeNodeArgs),
    #[command(flatten)]
    Slots(keys::SlotsCommand),
    /// Store large objects in an S3 bucket or on the nodes' disks
    #[command(subcommand)]
    Objects(objects::ObjectsCommand),
    /// Manage service credentials: keys of programs that write messages for accounts and cannot read
    #[command(subcommand)]
    ServiceCredential(ServiceCommand),
    /// Register disclosures of metadata (who wrote when), for which no key is needed
    #[command(subcommand)]
    Disclosure(DisclosureCommand),
    /// Take public chats down, with a reason that their members see
    #[command(subcommand)]
    Takedown(takedowns::TakedownCommand),
    /// Back up the running home. From then on, deletions wait up to a day for the next backup
    Backup(backup::BackupArgs),
    /// Load a backup into new, empty nodes, take over from the old home, and list the losses by chat
    Restore(backup::restore::RestoreArgs),
    /// Create the node for `restore --drill`, with a certificate that can only read
    NewDrill(backup::drill::NewDrillArgs),
    /// Make custodians serve this cluster and no other, after a forced recovery or to reverse a mistaken restore
    TakeOver(backup::takeover::TakeoverArgs),
}

pub async fn run(command: HomeCommand, context: &Context) -> CommandResult {
    match command {
        HomeCommand::RevokeNode(args) => revoke_node::run(ClusterRole::Home, args, context).await,
        HomeCommand::Entity(command) => entity::run(ClusterRole::Home, command, context).await,
        HomeCommand::Slots(command) => keys::run(command, context).await,
        HomeCommand::Objects(command) => objects::run(command, context).await,
        HomeCommand::ServiceCredential(command) => services::run(command, context).await,
        HomeCommand::Takedown(command) => takedowns::run(command, context).await,
        HomeCommand::Backup(args) => backup::run(args, context).await,
        HomeCommand::Restore(args) => backup::restore::run(args, context).await,
        HomeCommand::NewDrill(args) => backup::drill::create(args, context),
        HomeCommand::TakeOver(args) => backup::takeover::run(args, context).await,
        HomeCommand::Disclosure(command) => disclosures::run(command, context).await,
    }
}
