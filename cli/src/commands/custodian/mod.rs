//! `quorate custodian`: set up and operate a custodian.

mod archive;
mod erasures;
pub(crate) mod keys;
pub(crate) mod renew_keys;
pub(crate) mod status;

use super::admin::moves::{self, MoveArgs};
use super::args::At;
use super::entity::{self, EntityCommand};
use super::officers::{propose::Proposer, statements::submit_and_show};
use super::operator::operate;
use crate::commands::Context;
use crate::commands::admin::revoke_node::{self, RevokeNodeArgs};
use crate::commands::admin::workers::WorkersArg;
use quorate_authz::officers::Action;
use quorate_client::exit::CommandResult;
use quorate_core::types::ChatId;
use quorate_deployment::config::ClusterRole;
use quorate_protocol::api::moves::MoveTarget;
use quorate_protocol::api::operator::{FreezeRequest, FreezeShares};
use quorate_protocol::peer::FreezeScope;

#[derive(Debug, clap::Subcommand)]
pub enum CustodianCommand {
    #[command(flatten)]
    Entity(EntityCommand),
    /// Make all companies refuse a node's certificate, after `cluster remove-node`
    RevokeNode(RevokeNodeArgs),
    /// Replace the log and witness keys, once a year and after a theft. No share moves
    ///
    /// First give each node a new issuing key: `quorate-node prepare ADDRESS --new-key`,
    /// `quorate custodian token DIR --node ID --request REQUEST`, and `quorate-node enrol`.
    ///
    /// These keys must be at most 30 days old. Revoke any node that is gone. The sealing and wrapping keys rotate,
    /// too.
    RenewKeys(renew_keys::RenewKeysArgs),
    /// Show the status of a custodian's nodes
    ///
    /// The exit code is 4 if a node shows an outage, such as a freeze of everything. Otherwise it is 6 if some
    /// nodes did not answer.
    Status {
        /// The custodian
        custodian: String,
        #[command(flatten)]
        workers: WorkersArg,
    },
    /// Stop a custodian from releasing and erasing shares, of one chat or of all
    ///
    /// Only the custodian's officers can end a freeze: `quorate officer propose … thaw`.
    ///
    /// One person can have 64 single chats frozen at a time, and can always freeze everything. The exit code is 0
    /// also while other custodians have not cosigned the freeze, so do not repeat the command.
    Freeze {
        #[command(flatten)]
        at: At,
        /// A chat's id [default: everything]
        #[arg(long, value_name = "ID")]
        chat: Option<ChatId>,
    },
    /// List the erasures that a custodian has accepted and not carried out, and each home's budget
    ///
    /// Its officers can cancel them: `quorate officer propose … cancel-erasures`.
    Erasures {
        /// The custodian
        custodian: String,
    },
    /// Propose a legal hold: keep a chat's shares for 90 days, even if its members delete messages
    ///
    /// It takes effect once a quorum of officers has approved it and other custodians have cosigned that. It releases
    /// nothing, and members who delete see it. Repeat it for another 90 days.
    ///
    /// The exit code is 0 even if the hold still waits for officers or cosignatures.
    ///
    /// The exit code is 0 also while the hold waits for cosignatures.
    Hold {
        #[command(flatten)]
        at: At,
        /// The chat's id
        #[arg(long, value_name = "ID")]
        chat: ChatId,
        /// End the hold, and destroy the shares that it kept
        #[arg(long)]
        end: bool,
        #[command(flatten)]
        by: Proposer,
    },
    /// Replace all shares with new ones, so that stolen shares become useless, as the home's operator
    ///
    /// Without --yes, the exit code is 0 for any plan. With it, the code is 5 if obstacles prevent the start, and 6
    /// if some keys could not move.
    Refresh(MoveArgs),
    #[command(flatten)]
    Slots(keys::SlotsCommand),
    /// Keep the old part of a custodian's log in a bucket, or bring it back
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
}

pub async fn run(command: CustodianCommand, context: &Context) -> CommandResult {
    match command {
        CustodianCommand::RevokeNode(args) => {
            revoke_node::run(ClusterRole::Custodian, args, context).await
        }
        CustodianCommand::Entity(command) => {
            entity::run(ClusterRole::Custodian, command, context).await
        }
        CustodianCommand::Refresh(args) => {
            moves::start(MoveTarget::Refresh, &[], &args, context).await
        }
        CustodianCommand::RenewKeys(args) => renew_keys::run(args, context).await,
        CustodianCommand::Slots(command) => keys::run(command, context).await,
        CustodianCommand::Archive(command) => archive::run(command, context).await,
        CustodianCommand::Status { custodian, workers } => {
            status::show(&custodian, workers, context).await
        }
        CustodianCommand::Erasures { custodian } => erasures::list(&custodian, context).await,
        CustodianCommand::Hold { at, chat, end, by } => {
            let action = if end { Action::EndHold { chat } } else { Action::Hold { chat } };
            submit_and_show(&at.custodian, &by.sign(&at, action, context)?, context).await
        }
        CustodianCommand::Freeze { at, chat } => {
            let scope = chat.map_or(FreezeScope::All, FreezeScope::Chat);
            let body = FreezeRequest { scope, reason: at.reason };
            operate(&at.custodian, &FreezeShares { body }, context).await
        }
    }
}
