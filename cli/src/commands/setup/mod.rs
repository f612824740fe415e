//! `quorate setup`: companies found a deployment with one charter, and change it by revisions.
//!
//! ```text
//!  home: new ─invitation─▶ others: join ─answers─▶ home: charter | revise ─▶ the phone call
//!  officers: officer accept ─signatures─▶ operator: accept ─tokens─▶ nodes: quorate-node enrol
//! ```

mod accept;
mod company;
mod create;
mod draft;
mod homes;
mod invitation;
mod level;
mod production;
mod push;
mod roster;
mod status;
mod text;

pub(crate) use accept::{OfficerAcceptArgs, as_officer};
pub(crate) use company::write_client_file;
pub(crate) use company::{deployment_of, lock, refresh_client_file, write_home};
pub(crate) use push::push_bundle;

use crate::commands::Context;
use crate::commands::custodian::keys::LockedNodes;
use quorate_client::exit::CommandResult;
use std::path::PathBuf;

#[derive(Debug, clap::Subcommand)]
pub enum SetupCommand {
    /// As the first home: create your keys, and print the invitation for the other companies
    New(create::NewArgs),
    /// As a home: print the invitation again, also for a company that joins later
    Invite,
    /// As a custodian, an identity authority or a further home: create your keys, and write your answer to an invitation
    Join(create::JoinArgs),
    /// As the first home: write the charter from the answers of all companies
    Charter(draft::CharterArgs),
    /// As any home: write the charter's next revision, to change members or the policy
    ///
    /// Nothing changes until the companies accept it. Without options, the revision changes nothing, and gives officers
    /// who have missed the last one another 29 days to sign.
    Revise(draft::ReviseArgs),
    /// Show a charter in words, with its hash
    ///
    /// With your company's directory, this refuses a file that has other keys for your company, or that does not follow
    /// your last revision. Without the directory, it shows any charter and checks neither.
    Show {
        /// The charter's file [default: the one that you have accepted]
        charter: Option<PathBuf>,
    },
    /// Accept a charter or a revision for your company, after you have compared its hash with the others
    ///
    /// The first time, this writes client.toml and a token for each node. Later, it sends the revision to your nodes.
    ///
    /// In a script, read the hash with `setup show`, and give it with --hash. The exit code is 2 if you did not
    /// confirm the hash, and 5 if the charter is refused.
    Accept(accept::AcceptArgs),
    /// Send your nodes what you have accepted or changed offline, and fetch the others' new addresses
    ///
    /// This needs no root key, so it works in a copy of your directory without ca.key and identity.key.
    ///
    /// It succeeds if one node confirms, because the others fetch the change from that node.
    Push(LockedNodes),
    /// Sign that your company has a feature level, so that a revision can raise the deployment to it
    ///
    /// Finalize the upgrade of your nodes first. No later descriptor of your company can have a lower level.
    ///
    /// The exit code is 5 if your cluster has a lower level. A company without nodes is compared with this
    /// program's level.
    SignLevel(level::SignLevelArgs),
    /// Show who waits for whom, and their next command
    ///
    /// Once the set-up is complete, this also checks what your company needs for production. The whole checklist is in
    /// docs/operations/join.md.
    ///
    /// With --wait, the exit code is 5 when it is your turn. The checklist does not change the exit code; a script
    /// reads `production` in the output of --json.
    Status(status::SetupStatusArgs),
}

pub async fn run(command: SetupCommand, context: &Context) -> CommandResult {
    match command {
        SetupCommand::New(args) => create::new(args, context),
        SetupCommand::Invite => create::invite(&company::Company::home(context)?.own, context),
        SetupCommand::Join(args) => create::join(args, context),
        SetupCommand::Charter(args) => draft::charter(&args, context),
        SetupCommand::Revise(args) => draft::revise(&args, context).await,
        SetupCommand::Show { charter } => accept::show(charter.as_deref(), context).await,
        SetupCommand::Accept(args) => accept::as_operator(args, context).await,
        SetupCommand::Push(locked) => push::run(&locked.fingerprint, context).await,
        SetupCommand::SignLevel(args) => level::sign(&args, context).await,
        SetupCommand::Status(args) => status::run(&args, context).await,
    }
}
