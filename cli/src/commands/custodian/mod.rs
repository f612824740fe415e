//! `quorate custodian`: set up and operate a custodian.

pub(crate) mod keys;
pub(crate) mod status;

use super::args::At;
use super::entity::{self, EntityCommand};
use super::operator::operate;
use crate::commands::Context;
use keys::KeysCommand;
use quorate_client::exit::CommandResult;
use quorate_net::config::ClusterRole;
use quorate_protocol::api::keys::Purpose;
use quorate_protocol::api::operator::FreezeRequest;

#[derive(Debug, clap::Subcommand)]
pub enum CustodianCommand {
    #[command(flatten)]
    Entity(EntityCommand),
    /// Show the status of a custodian's nodes
    Status {
        /// The custodian
        custodian: String,
    },
    /// Stop a custodian from releasing shares, of one chat or of all
    ///
    /// Only the custodian's officers can end a freeze: `quorate officer propose … thaw`.
    Freeze {
        #[command(flatten)]
        at: At,
        /// A chat's id [default: everything]
        #[arg(long, value_name = "ID")]
        chat: Option<String>,
    },
    /// Unlock nodes: with a passphrase, holders' shares, or the nodes' own provider
    Unlock(keys::UnlockArgs),
    /// Lock nodes: they drop their keys and serve nothing until they are unlocked
    Lock(keys::LockArgs),
    /// Manage key slots: what unlocks a custodian's nodes
    #[command(subcommand)]
    Keys(KeysCommand),
}

pub async fn run(command: CustodianCommand, context: &Context) -> CommandResult {
    match command {
        CustodianCommand::Entity(command) => entity::run(ClusterRole::Custodian, command, context),
        CustodianCommand::Unlock(args) => keys::open(args, Purpose::Unlock, context).await,
        CustodianCommand::Lock(args) => keys::lock(args, context).await,
        CustodianCommand::Keys(command) => keys::run(command, context).await,
        CustodianCommand::Status { custodian } => status::show(&custodian, context).await,
        CustodianCommand::Freeze { at, chat } => {
            let request = FreezeRequest { scope: chat.unwrap_or("all".into()), reason: at.reason };
            operate(&at.custodian, "/v1/freeze", &request, context).await
        }
    }
}
