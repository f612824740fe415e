//! The command tree.
//!
//! To add a command, add a variant to one group of [`Command`] or to the subcommands in its folder,
//! and a function that takes its arguments and the [`Context`].

mod accounts;
mod admin;
mod args;
mod audit;
mod bench;
mod chats;
mod custodian;
mod entity;
mod help;
mod home;
mod homes;
#[cfg_attr(not(feature = "embedded"), path = "local/unavailable.rs")]
mod local;
mod names;
mod officers;
mod operator;
pub(crate) mod passphrase;
mod setup;
mod transfer;

pub use officers::statements::{decide_locally, local_keyring};
use quorate_client::accounts::location::{self, KeystoreChoice};
use quorate_client::accounts::signer::GRANT_LIFE_S;
use quorate_client::accounts::trust::{revisions_of_dir, unusable};
use quorate_client::accounts::{Keystore, TrustedCustodians};
use quorate_client::client::Client;
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, EXIT_CODES_HELP, Exit, Failure};
use quorate_client::homes::Homes;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::HomeId;
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::trust::revisions::{Revisions, caveat};
use quorate_terminal::output::Output;

use accounts::{account, device, login, recover, secrets};
use admin::{cluster, identity, moves, person, policy, status, support, trust};
use audit::{log, receipt};
use chats::{chat, deletion, message};
use chats::{contact, draft, inbox, watch_all};
use clap::{Args, CommandFactory, Parser, Subcommand};
use officers::{decide, officer, order};
use serde::Serialize;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use transfer::{export, import, object};

/// Cloud chats whose keys are split among independent custodians.
///
/// Results go to standard output, and errors to standard error. A closed pipe is not an error. Text output replaces
/// control characters, so that a message cannot control your terminal; JSON output keeps them. QUORATE_LOG=debug
/// prints a debug log, which has no secrets.
///
/// If a node fails or is silent for 30 seconds, a command tries another, usually up to six times. It uses the proxy
/// in HTTPS_PROXY.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = quorate_protocol::program::VERSION_TEXT, after_help = EXIT_CODES_HELP, propagate_version = true, disable_help_subcommand = true)]
pub struct Cli {
    #[command(flatten, next_help_heading = help::GLOBAL_OPTIONS)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Returns the parser of the command line, whose help lists the commands in groups.
    pub fn parser() -> clap::Command {
        help::in_groups(Self::command(), GROUPS)
    }
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// Directory of the deployment, which has client.toml [default: the one of `quorate dev`]
    #[arg(long, global = true, value_name = "DIR")]
    #[arg(env = "QUORATE_DEPLOYMENT", hide_env_values = true)]
    pub deployment: Option<PathBuf>,
    /// Home for a new account, chat or import, to search, or to operate; never needed with one home
    #[arg(long, global = true, value_name = "NAME")]
    #[arg(env = "QUORATE_HOME", hide_env_values = true)]
    pub home: Option<HomeId>,
    /// Directory of the keystore to use
    #[arg(long, global = true, value_name = "DIR")]
    #[arg(env = "QUORATE_KEYSTORE", hide_env_values = true)]
    pub keystore: Option<PathBuf>,
    /// User to act as, if several are logged in to a local deployment
    #[arg(long, global = true, value_name = "NAME", conflicts_with = "keystore")]
    pub identity: Option<String>,
    /// Read the keystore's passphrase from this file descriptor instead of the terminal
    #[arg(long, global = true, value_name = "FD")]
    pub keystore_passphrase_fd: Option<u32>,
    /// Seconds until a signed grant expires; long commands sign new ones
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = GRANT_LIFE_S,
        value_parser = clap::value_parser!(u64).range(2..=GRANT_LIFE_S))]
    pub grant_life: u64,
    /// Directory with the charter and descriptors, to verify what custodians sign
    #[arg(long, global = true, value_name = "DIR")]
    pub trust: Option<PathBuf>,
    /// Print JSON, one value per line; errors are JSON on standard error
    #[arg(long, global = true)]
    pub json: bool,
}

/// Declares [`Command`] from groups only, so that no command can be missing in `--help`.
macro_rules! groups {
    ($($heading:literal: $variant:ident($group:ident),)*) => {
        /// Any command, in the group of the people who use it.
        #[derive(Debug, Subcommand)]
        pub enum Command {
            $(#[command(flatten)] $variant($group),)*
        }

        impl Command {
            pub async fn run(self, context: &Context) -> CommandResult {
                match self {
                    $(Self::$variant(command) => command.run(context).await,)*
                }
            }
        }

        const GROUPS: &[help::Group] =
            &[$(help::Group { heading: $heading, contains: $group::has_subcommand },)*];
    };
}

groups! {
    "Chatting": Chatting(ChattingCommand),
    "Operating": Operating(OperatingCommand),
    "Officers": Officers(OfficersCommand),
    "Auditing": Auditing(AuditingCommand),
    "Trying it out": Trying(TryingCommand),
}

/// Commands for the people who have an account.
#[derive(Debug, Subcommand)]
pub enum ChattingCommand {
    /// Sign up, add this device to your account, or recover it
    ///
    /// This opens the browser, or prints a code. It then creates your account, or adds this device to it.
    ///
    /// With --name, a local deployment (`dev`, `deploy init`) enrols an account at once, without a login. With --name and
    /// --authority, this writes a request for an authority's staff (`quorate identity enrol`); finish with --complete.
    ///
    /// BROWSER names the program that opens the login page. If the command is interrupted, run it again.
    ///
    /// The keystore is the directory in --keystore. Otherwise it is DEPLOYMENT/keystores/NAME in a local deployment,
    /// and $XDG_CONFIG_HOME/quorate/keystore or ~/.config/quorate/keystore elsewhere.
    Login(Box<login::LoginArgs>),
    /// Manage your names and logins, block others, and export, restrict or close your account
    #[command(subcommand)]
    Account(account::AccountCommand),
    /// Manage your account's devices
    #[command(subcommand)]
    Device(device::DeviceCommand),
    /// Recover an account whose devices are lost
    ///
    /// Two identity authorities of different legal entities must sign. During a waiting period, usually seven days, any
    /// device of the account can stop it. With the recovery code, `quorate login --recover` needs no wait.
    #[command(subcommand)]
    Recover(recover::RecoverCommand),
    /// Show your chats with their unread messages, the latest first; mark them as read
    ///
    /// A read mark only grows, and sending a message moves it there. The partner in a dialogue sees your mark,
    /// unless you have blocked them. In a channel, a mark adds a view to each of the last 32 messages that it
    /// passes.
    ///
    /// If one of several homes is down, the command names it, shows the other chats, and exits with 0.
    Inbox(inbox::InboxArgs),
    /// Print the messages of all your chats as they arrive, until interrupted
    ///
    /// This marks nothing as read. It keeps trying while a home is down, and exits with 7 if this device is revoked.
    ///
    /// With --json, each line has an `event`. After `watching`, every later change is printed. `message` is a new or
    /// edited message, and `deleted`, `deletion_pending` and `deletion_cancelled` report deletions. After `missed`
    /// or `deletion_cancelled`, read that chat again. `joined` and `left` say that a chat has entered or left your
    /// inbox. `takedown` begins a takedown, or ends it if `reason` is null. `notice` reports a change of your
    /// account.
    ///
    /// `unread` says that a request has new messages: the requests of one home get only 100 titles and messages an
    /// hour. `restored` says that the home was restored, so it may have lost printed messages and may use their ids
    /// again.
    Watch(watch_all::WatchArgs),
    /// Manage the address book that your devices share
    #[command(subcommand)]
    Contact(contact::ContactCommand),
    /// Save unsent messages for all your devices, and send them
    ///
    /// If two devices save a draft for one chat at the same time, both drafts stay until you save again. `message
    /// send` does not delete a draft. Reading drafts or contacts needs one key for each week in which one of them
    /// was saved.
    #[command(subcommand)]
    Draft(draft::DraftCommand),
    /// Manage chats and their members
    ///
    /// A CHAT is an id or its first 4 or more digits, the title of a chat that you have accepted, or @username or a
    /// contact's name for your dialogue with that person. A chat that you have not accepted needs 8 digits, and one
    /// that you are not in needs its full id. An ACCOUNT is an id, @username, a contact's name, or the start of a
    /// known member's id. Case and accents do not matter.
    ///
    /// A command exits with 5 if a name has several matches (name_ambiguous), if it stood for another chat or
    /// person last time (name_moved), or if you first use a title that another member may have changed
    /// (title_unconfirmed). Give the short id then, which is the first 20 digits of the id.
    ///
    /// The home can forge titles and contacts. So a command that signs a change or a deletion, or opens old dates,
    /// accepts only an id, a short id, @username, or a name that you wrote yourself. It exits with 5 for any other
    /// name (name_unsigned).
    ///
    /// The device keeps titles and contacts in the encrypted file names.cache in its keystore. You can delete that
    /// file.
    #[command(subcommand)]
    Chat(chat::ChatCommand),
    /// Send, read, edit and delete messages
    #[command(subcommand)]
    Message(message::MessageCommand),
    /// Search your chats for messages with these words
    ///
    /// Case, accents and vowel marks do not matter. The newest hits come first, and the last line says how far back the
    /// search looked. The home sees the words. Without --chat and --from, it also finds chats by title.
    ///
    /// The search covers texts, the names of files, and attached songs, places, contacts, polls and to-do lists. A
    /// word in Latin, Greek or Cyrillic letters matches at the start of a word, and other scripts match anywhere.
    /// Imported messages have the date and sender that their importer claims.
    ///
    /// Without --all, a search stops after about 1,024 keys at a home. It always leaves a quarter of your release
    /// budget for reading, and reads at most 100 titles that this device lacks.
    ///
    /// The exit code is 0, also without a hit. It is 6 if the budget ran out, a home or a chat could not be
    /// searched, or a hit could not be read.
    ///
    /// With --json, each line has an `event`: `hit`, `chat` for a matching title, `progress`, and finally `summary`.
    /// A hit has `chat`, `id`, `at_ms`, and either `error` or `message` and `excerpt`, whose `marks` count bytes. In
    /// the summary, `complete` says that the search covered all messages of these chats. `end` is `finished`,
    /// `limit`, `keys`, `account_budget` or `custodian_budget`. `older_ms` is the latest date that was not open, and
    /// `skipped`, `missing_homes` and `unused_homes` name what was left out.
    Search(chats::search::SearchArgs),
    /// Upload, download and delete photos, videos and documents
    #[command(subcommand)]
    Object(object::ObjectCommand),
    /// Follow your deletions, and verify their proofs
    #[command(subcommand)]
    Deletion(deletion::DeletionCommand),
    /// Add bots to chats, send them commands, and post their answers
    #[command(subcommand)]
    Bot(chats::bot::BotCommand),
    /// Import chats from other services
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Export chats
    #[command(subcommand)]
    Export(export::ExportCommand),
}

impl ChattingCommand {
    async fn run(self, context: &Context) -> CommandResult {
        let shows_notices = matches!(self, Self::Inbox(_) | Self::Watch(_));
        // A revocation must not wait for a renewal, and the others change the account themselves.
        let result = match self {
            Self::Login(_) | Self::Account(_) | Self::Device(_) | Self::Recover(_) => {
                Box::pin(self.dispatch(context)).await
            }
            _ => accounts::online::while_renewing(context, Box::pin(self.dispatch(context))).await,
        };
        // An expired or revoked device may still have its veto.
        if shows_notices && result.as_ref().is_err_and(|e| e.exit == Exit::Denied) {
            accounts::notices::remark_new(context).await;
        }
        result
    }

    async fn dispatch(self, context: &Context) -> CommandResult {
        match self {
            Self::Login(args) => login::run(*args, context).await,
            Self::Account(command) => account::run(command, context).await,
            Self::Device(command) => device::run(command, context).await,
            Self::Recover(command) => recover::run(command, context).await,
            Self::Inbox(args) => inbox::run(args, context).await,
            Self::Watch(args) => watch_all::run(args, context).await,
            Self::Contact(command) => contact::run(command, context).await,
            Self::Draft(command) => draft::run(command, context).await,
            Self::Chat(command) => chat::run(command, context).await,
            Self::Message(command) => message::run(command, context).await,
            Self::Search(args) => chats::search::run(args, context).await,
            Self::Object(command) => object::run(command, context).await,
            Self::Deletion(command) => deletion::run(command, context).await,
            Self::Bot(command) => chats::bot::run(command, context).await,
            Self::Import(command) => import::run(command, context).await,
            Self::Export(command) => export::run(command, context).await,
        }
    }
}

/// Commands for the operators of homes, custodians and identity authorities.
#[derive(Debug, Subcommand)]
pub enum OperatingCommand {
    /// Set up a deployment with other companies, and change its members or its policy
    ///
    /// Each company works in a directory of its own, which --deployment or QUORATE_DEPLOYMENT names. The guide is
    /// docs/operations/join.md.
    #[command(subcommand)]
    Setup(Box<setup::SetupCommand>),
    /// Show the deployment's clusters, fault tolerance and warnings
    ///
    /// This needs the home's operator certificate or a login. Without either, it shows only whether the service is available.
    ///
    /// The exit code is 4 if the status shows an outage, or if the service is not available.
    Status(status::StatusArgs),
    /// Operate a home
    #[command(subcommand)]
    Home(home::HomeCommand),
    /// Operate a custodian
    #[command(subcommand)]
    Custodian(custodian::CustodianCommand),
    /// Run an identity authority
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    /// Give people certificates with roles, renew them and revoke them
    #[command(subcommand)]
    Person(person::PersonCommand),
    /// Set, change or test the passphrase of key files
    ///
    /// Commands ask for a key's passphrase on the terminal. If QUORATE_PASSPHRASE_COMMAND is set, they run that shell command
    /// instead, with the file's path in QUORATE_KEY_FILE. The options below give the new passphrase, or the one to test.
    ///
    /// A passphrase is one line of 12 to 1,024 bytes, and white space at its end is ignored. Files that you name
    /// together need only one question later. Only `quorate` can read an encrypted file.
    ///
    /// Nobody can recover a forgotten passphrase. A change does not reach copies of the file or the disk's free
    /// blocks, so replace the key if those may be stolen.
    Passphrase(passphrase::PassphraseArgs),
    /// Manage a cluster's nodes and leaders
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Explain and check policies
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Export the file that tells an app whom to trust
    #[command(subcommand)]
    Trust(trust::TrustCommand),
    /// Start, follow, pause and resume a move of shares to other custodians
    #[command(subcommand)]
    Move(moves::MoveCommand),
    /// Collect the state of your nodes in one file for a maintainer, without secrets
    ///
    /// This needs the role view, or --node-dir. If a node does not answer, the file says so, and the exit code is 6.
    /// docs/operations/monitor.md lists what the file contains.
    SupportBundle(support::SupportArgs),
}

impl OperatingCommand {
    async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Status(args) => status::run(args, context).await,
            Self::Home(command) => home::run(command, context).await,
            Self::Custodian(command) => custodian::run(command, context).await,
            Self::Identity(command) => identity::run(command, context).await,
            Self::Setup(command) => setup::run(*command, context).await,
            Self::Person(command) => person::run(command, context).await,
            Self::Passphrase(args) => passphrase::run(args, context),
            Self::Cluster(command) => cluster::run(command, context).await,
            Self::Policy(command) => policy::run(&command, context),
            Self::Trust(command) => trust::run(command, context),
            Self::Move(command) => moves::run(command, context).await,
            Self::SupportBundle(args) => support::run(args, context).await,
        }
    }
}

/// Commands for a custodian's officers.
#[derive(Debug, Subcommand)]
pub enum OfficersCommand {
    /// Manage a custodian's officers and their proposals
    #[command(subcommand)]
    Officer(officer::OfficerCommand),
    /// Approve, reject or withdraw a proposal that `officer list` shows
    Approve(decide::ApproveArgs),
    /// Manage disclosure orders of courts
    #[command(subcommand)]
    Order(order::OrderCommand),
}

impl OfficersCommand {
    async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Officer(command) => officer::run(command, context).await,
            Self::Approve(args) => decide::run(args, context).await,
            Self::Order(command) => order::run(command, context).await,
        }
    }
}

/// Commands for auditors.
#[derive(Debug, Subcommand)]
pub enum AuditingCommand {
    /// Read and check the logs that custodians publish
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Audit custodians without trusting any single node
    #[command(subcommand, after_help = audit::HELP)]
    Audit(Box<audit::AuditCommand>),
    /// Save and verify receipts of released keys
    #[command(subcommand)]
    Receipt(receipt::ReceiptCommand),
    /// Check that a program is a published release, or sign one
    #[command(subcommand)]
    Release(audit::release::ReleaseCommand),
}

impl AuditingCommand {
    async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Log(command) => log::run(command, context).await,
            Self::Audit(command) => audit::run(*command, context).await,
            Self::Receipt(command) => receipt::run(command, context).await,
            Self::Release(command) => audit::release::run(command, context),
        }
    }
}

/// Commands for people who try Quorate out.
#[derive(Debug, Subcommand)]
pub enum TryingCommand {
    #[command(flatten)]
    Local(local::LocalCommand),
    /// Measure a deployment's speed
    ///
    /// It creates chats and leaves them there. Every client waits for an answer before it asks again. `cold` reads one
    /// message of each of many chats whose keys the home does not hold, after waiting `--settle` seconds for leases to expire.
    ///
    /// `share-stores`, `releases` and `scale` ask a custodian directly, as the home's first node. They leave unused shares there, and
    /// work only on local deployments (`dev`, `deploy init`).
    ///
    /// `releases` also leaves 48 accounts for each second, and its releases have the reason `drill` in the log.
    /// `scale` keeps its progress in scale.json in the deployment's directory, whose device keys expire after 30
    /// days.
    ///
    /// Use an account of its own, and release builds. The first two operations of each client count for the
    /// throughput, but not for the percentiles. `reads` and `pages` first compare one reply from each chat with what
    /// was written; the timed requests receive whole replies, but do not parse them. After ten minutes, more than
    /// 4,096 chats need a raised release budget.
    Bench(Box<bench::BenchArgs>),
    /// Print completions for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

impl TryingCommand {
    async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Local(command) => local::run(command, context).await,
            Self::Bench(args) => bench::run(*args, context).await,
            Self::Completions { shell } => {
                let mut text = Vec::new();
                clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut text);
                context.output.line(&String::from_utf8_lossy(&text).trim_end()).map(|()| Exit::Ok)
            }
        }
    }
}

/// Options and output of the running command.
#[derive(Clone, Debug)]
pub struct Context {
    pub global: Global,
    pub output: Output,
    /// The device's key, once a passphrase has decrypted it. A pipe gives a passphrase only once.
    opened_key: Arc<OnceLock<SigningKey>>,
    /// Set once the user has been warned of certificates that expire.
    warned: Arc<OnceLock<()>>,
    /// Kept, so that one command waits only once for a home that is down.
    homes: Arc<OnceLock<Homes>>,
    /// The date of `--received`.
    received_ms: Option<u64>,
}

impl Context {
    pub fn new(global: Global) -> Self {
        Self {
            output: Output { json: global.json },
            global,
            opened_key: Arc::default(),
            warned: Arc::default(),
            homes: Arc::default(),
            received_ms: None,
        }
    }

    fn deployment(&self) -> Result<Deployment, Failure> {
        let found = Deployment::find(self.global.deployment.as_deref())?;
        if !self.output.json && self.warned.set(()).is_ok() {
            for warning in found.expiry_warnings() {
                quorate_terminal::output::remark(format!("warning: {warning}"));
            }
        }
        let chosen_home = self.global.home.clone();
        Ok(Deployment { grant_life_s: self.global.grant_life, chosen_home, ..found })
    }

    /// Loads the custodians' keys and policies from `--trust`, or else from the deployment.
    fn trusted(&self, at: Option<&Deployment>) -> Result<Option<TrustedCustodians>, Failure> {
        let given = self.global.trust.as_deref();
        match at {
            Some(deployment) => deployment.known(given),
            None => given.map(TrustedCustodians::of_dir).transpose(),
        }
    }

    /// The revisions of the charter that saved evidence is verified against.
    fn revisions(&self) -> Result<Option<Revisions>, Failure> {
        self.revisions_today()?.map(|today| self.as_received(today)).transpose()
    }

    /// Goes back to the date of `--received`, if there is one.
    fn as_received(&self, today: Revisions) -> Result<Revisions, Failure> {
        let Some(received_ms) = self.received_ms else { return Ok(today) };
        let then = today.as_of(received_ms).map_err(unusable)?;
        let is_later = |c: &&Charter| c.revision == 1 && received_ms < c.issued_ms;
        if let Some(first) = then.today().charter.as_ref().filter(is_later) {
            let began = quorate_terminal::output::time(first.issued_ms);
            let what = format!("the date of --received is before the deployment began, at {began}");
            return Err(Failure::usage(what, "check the date"));
        }
        let newest = today.today().charter.as_ref().map(|charter| charter.revision);
        if let Some(former) = then.today().charter.as_ref().filter(|c| Some(c.revision) != newest) {
            quorate_terminal::output::remark(caveat(former));
        }
        Ok(then)
    }

    fn revisions_today(&self) -> Result<Option<Revisions>, Failure> {
        match (&self.global.trust, self.deployment()) {
            (Some(dir), _) => revisions_of_dir(dir).map(Some),
            (None, Ok(deployment)) => deployment.revisions(None),
            (None, Err(_)) => Ok(None),
        }
    }

    fn choice(&self) -> KeystoreChoice {
        let Global { keystore, identity, .. } = self.global.clone();
        KeystoreChoice { dir: keystore, name: identity }
    }

    /// The keystore in use. Asks for its passphrase if it has one.
    fn keystore(&self, deployment: &Deployment) -> Result<Keystore, Failure> {
        let mut keystore = Keystore::load(&location::find(&self.choice(), Some(deployment))?)?;
        if let Some(key) = self.opened_key.get() {
            keystore.open_with_key(key);
        } else if keystore.is_sealed() {
            let fd = self.global.keystore_passphrase_fd;
            keystore.open(&secrets::keystore_passphrase(fd, false)?)?;
            let _ = self.opened_key.set(keystore.key()?);
        }
        Ok(keystore)
    }

    /// A client of the chosen home, or else of the account's. For a chat, use [`Self::client_of`].
    fn client(&self) -> Result<Client, Failure> {
        let deployment = self.deployment()?;
        let keystore = self.keystore(&deployment)?;
        deployment.client(Some(deployment.signer(&keystore)?))
    }

    fn show<T: Serialize>(&self, value: &T, text: impl FnOnce() -> String) -> Result<(), Failure> {
        let Some(received_ms) = self.received_ms else { return self.output.show(value, text) };
        let mut value = serde_json::to_value(value).map_err(Failure::internal)?;
        value["received_ms"] = received_ms.into();
        let date = quorate_terminal::output::time(received_ms);
        self.output.show(&value, || {
            format!("{}\nThis verdict holds only if the evidence has existed unchanged since {date}, as you stated with --received.", text())
        })
    }

    /// Prints the result of a command that succeeded.
    fn done<T: Serialize>(&self, value: &T, text: impl FnOnce() -> String) -> CommandResult {
        self.output.show(value, text).map(|()| Exit::Ok)
    }
}

/// Creates a directory that is deleted when it is dropped.
fn temporary_dir(prefix: &str) -> Result<tempfile::TempDir, Failure> {
    let made = tempfile::Builder::new().prefix(prefix).tempdir();
    made.map_err(|e| Failure::file("create", &std::env::temp_dir(), &e))
}
