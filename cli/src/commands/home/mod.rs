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
    ///
    /// Run one backup at a time, because a new one ends a running one. The target must let the command overwrite
    /// the file `catalog`, and a file system must be able to sync directories. While a kept backup is damaged or
    /// from a former CA, no data file is removed.
    ///
    /// Enough custodians must answer to rule out a takeover. A home that neither wrote the target's newest backup
    /// nor was restored from that target is refused, so that empty nodes cannot expire the backups of a lost home.
    ///
    /// With --follow, the target keeps the last three backups, and one for each full backup. The command waits
    /// while the home, the target or custodians are unavailable. Other errors end it, so let a service manager
    /// restart it.
    ///
    /// The exit code is 5 if the target lacks the home's newest backup, 1 if the target is full, and 6 if the home
    /// has lost a chunk.
    Backup(backup::BackupArgs),
    /// Load a backup into new, empty nodes, take over from the old home, and list the losses by chat
    ///
    /// Repeat the command after an interruption. Within 30 days, repeating it also prints the losses again. If two
    /// restores run at once, at most one wins, and the other fails with home_replaced. If both exit with 4, repeat
    /// one of them.
    ///
    /// The exit code is 6 if the home is restored with known losses, and 1 if --verify fails or a file is missing
    /// or damaged. If both copies of a file without records or chunks are bad, restore an older backup into empty
    /// nodes.
    ///
    /// With --drill, the exit code is 0 if the drill passed, and 6 if it passed but a restore would have losses. It
    /// is 1 if a file is bad, a record differs or does not open (as during a freeze), or your account has no
    /// message in the backup. Continue an interrupted drill with --backup ID.
    Restore(backup::restore::RestoreArgs),
    /// Create the node for `restore --drill`, with a certificate that can only read
    ///
    /// The command asks for the passphrase even if QUORATE_PASSPHRASE_COMMAND is set, because that command may need
    /// the lost site. The certificate lasts 7 days, and only a new CA ends it earlier. Drills get at most half of
    /// an account's release budget.
    NewDrill(backup::drill::NewDrillArgs),
    /// Make custodians serve this cluster and no other, after a forced recovery or to reverse a mistaken restore
    ///
    /// It is safe to repeat. Each run is a new takeover, so make a backup afterwards.
    ///
    /// The exit code is 6 if the cluster is served, but a recovered home has losses, the keys of some chats are
    /// gone, or a custodian did not answer the search for the other cluster's keys.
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
