//! `quorate custodian`: set up and operate a custodian.

pub(crate) mod keys;
pub(crate) mod status;

use super::args::{At, pair};
use super::audit::log;
use super::entity::{self, EntityCommand};
use super::operator::operate;
use crate::commands::Context;
use keys::KeysCommand;
use quorate_client::exit::{CommandResult, Failure};
use quorate_net::config::ClusterRole;
use quorate_protocol::api::keys::Purpose;
use quorate_protocol::api::operator::{AcceptHeadRequest, FreezeRequest, ShredKey, ShredRequest};

#[derive(Debug, clap::Subcommand)]
pub enum CustodianCommand {
    #[command(flatten)]
    Entity(EntityCommand),
    /// Show a custodian as its own nodes see it
    Status {
        /// The custodian
        custodian: String,
    },
    /// Stop a custodian from releasing shares, of one chat or of all
    Freeze(Scope),
    /// End a freeze
    Thaw(Scope),
    /// Destroy shares for good
    Shred {
        #[command(flatten)]
        at: At,
        /// A key, as CHAT:KEY (both hex); repeat for more
        #[arg(long = "key", value_name = "CHAT:KEY", required = true, value_parser = shred_key)]
        keys: Vec<ShredKey>,
        /// Confirm: this cannot be undone
        #[arg(long)]
        yes: bool,
    },
    /// After a rollback: accept a custodian's log as it is now
    ///
    /// At the custodian itself, this opens it again. At the others, it lets them cosign the log's new history.
    #[command(alias = "accept-head")]
    AcceptCheckpoint {
        #[command(flatten)]
        at: At,
        /// The custodian whose log lost entries
        #[arg(long, value_name = "CUSTODIAN")]
        log: String,
    },
    /// Unlock nodes: with a passphrase, holders' shares, or the nodes' own provider
    Unlock(keys::Open),
    /// Lock nodes: they drop their keys and serve nothing until they are unlocked
    Lock(keys::Lock),
    /// Manage key slots: what unlocks a custodian's nodes
    #[command(subcommand)]
    Keys(KeysCommand),
}

#[derive(Debug, clap::Args)]
pub struct Scope {
    #[command(flatten)]
    at: At,
    /// A chat's id [default: everything]
    #[arg(long, value_name = "ID")]
    chat: Option<String>,
}

fn shred_key(text: &str) -> Result<ShredKey, String> {
    let (chat, key_id) = pair(text, ':', "CHAT:KEY, both in hex")?;
    Ok(ShredKey { chat, key_id })
}

pub async fn run(command: CustodianCommand, context: &Context) -> CommandResult {
    let freeze = async |path, Scope { at, chat }: Scope| {
        let request = FreezeRequest { scope: chat.unwrap_or("all".into()), reason: at.reason };
        operate(&at.custodian, path, &request, context).await
    };
    match command {
        CustodianCommand::Entity(command) => entity::run(ClusterRole::Custodian, command, context),
        CustodianCommand::Unlock(args) => keys::open(args, Purpose::Unlock, context).await,
        CustodianCommand::Lock(args) => keys::lock(args, context).await,
        CustodianCommand::Keys(command) => keys::run(command, context).await,
        CustodianCommand::Status { custodian } => status::show(&custodian, context).await,
        CustodianCommand::Freeze(scope) => freeze("/v1/freeze", scope).await,
        CustodianCommand::Thaw(scope) => freeze("/v1/thaw", scope).await,
        CustodianCommand::AcceptCheckpoint { at, log } => {
            let head = log::newest(&log, context).await?;
            let (size, root) = (head.size, hex::encode(head.root));
            let request = AcceptHeadRequest { log, size, root, reason: at.reason };
            operate(&at.custodian, "/v1/accept-head", &request, context).await
        }
        CustodianCommand::Shred { at: At { custodian, reason }, keys, yes } => {
            if !yes {
                let what = format!("this destroys {} shares at {custodian} for good", keys.len());
                return Err(Failure::usage(what, "if you are sure, run it again with --yes"));
            }
            operate(&custodian, "/v1/shred", &ShredRequest { keys, reason }, context).await
        }
    }
}
