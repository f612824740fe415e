//! The command line of `quorate-node`. `packaging/manuals.rs` compiles this file, too.

use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// The directory that the unit runs a node from.
pub const UNIT_DIR: &str = "/var/lib/quorate";
const DIR_VARIABLE: &str = "QUORATE_NODE_DIR";

const AFTER_HELP: &str = "Exit codes:\n  \
    0   stopped cleanly\n  \
    1   failed\n  \
    2   wrong usage or configuration\n  \
    70  the disk is full, inaccessible or damaged; the last line says what to do\n  \
    71  a raft group or a background task stopped unexpectedly; start the node again\n  \
    72  another process runs under this node id; do not start this copy again\n  \
    73  this version is too old or too new for its data or cluster; the message names the right one\n\n\
    SIGTERM and SIGINT stop the node cleanly: it finishes requests and transfers leadership.\n\
    SIGHUP reloads certificates and trusted descriptors, but not the configuration.\n\
    Proxy for connections that leave the cluster: HTTPS_PROXY, except for hosts in NO_PROXY.\n\
    Log level: QUORATE_LOG (for example info, or quorate_node=debug). Log format: QUORATE_LOG_FORMAT (text or json).\n\
    QUORATE__SECTION__KEY overrides a setting of the configuration, as in QUORATE__LISTEN__HEALTH=0.0.0.0:7103.";

/// Run a node of a Quorate home or custodian
#[derive(Debug, Parser)]
#[command(name = "quorate-node", version = quorate_protocol::program::VERSION_TEXT, after_help = AFTER_HELP, args_conflicts_with_subcommands = true)]
pub struct Cli {
    /// The node's configuration
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// List every file that is missing or wrong, and exit. This is safe while the node runs
    #[arg(long, requires = "config")]
    pub check: bool,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create this node's keys, and print its public request for the company's operator
    Prepare(Prepare),
    /// Install the certificate and settings from a token, and start the node
    Enrol(Enrol),
    /// Prepare a new node, wait for its token, enrol once, and run. For containers
    ///
    /// A new node makes its keys, logs its request, and waits until the token's file appears. It logs why it
    /// refuses a token, and waits for the next one. At later starts, it only runs.
    ///
    /// Keep the passphrase's file off the node's volume. If probes come from outside the container, set
    /// QUORATE__LISTEN__HEALTH=0.0.0.0:7103.
    Run(Run),
    /// Store a credential from standard input under the node's key slots, even while it is locked
    Seal(Seal),
    /// Show the structure of a stopped node's data directory, without any stored values
    ///
    /// It also says whether each store is whole. After a crash, it needs room for a copy of the store in TMPDIR.
    Dump {
        /// The data directory
        dir: PathBuf,
        /// Show every record of the log
        #[arg(long)]
        records: bool,
        /// Also list keys, log entries and releases. This makes the output confidential
        #[arg(long)]
        names: bool,
        /// Print one JSON value per line
        #[arg(long)]
        json: bool,
    },
    /// Make a stopped node the only member of its cluster after a majority is permanently lost
    Recover {
        /// The node's configuration
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Confirm that writes which only the other nodes acknowledged will be lost
        #[arg(long)]
        i_accept_losing_acknowledged_writes: bool,
    },
    /// Continue without a stopped node's damaged pages, if no other node has the data
    ///
    /// Only three kinds of row can be given up. A lost record is a message or a chat's profile; older backups keep
    /// it, and only clearing or deleting the chat is sure to destroy its key. Without its idempotency row, a
    /// repeated write is stored again. A lost share lowers its key's fault tolerance until the next refresh.
    ///
    /// The list of losses stays in data/group-N/salvaged-*.json. The disk needs room for the state once more.
    /// Repeat the command if it was interrupted.
    ///
    /// When it only lists, the exit code is 0 if nothing would be lost, and otherwise 2. It refuses with 1 if
    /// another table may be damaged, if a pending deletion or a recent write needs a lost row, or if state.sums is
    /// missing.
    Salvage {
        /// The node's configuration
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Give up the damaged rows and all other nodes. Otherwise only list what would be lost
        #[arg(long)]
        i_accept_losing_acknowledged_writes: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct Common {
    /// The node's directory
    #[arg(long, env = DIR_VARIABLE, default_value = UNIT_DIR)]
    pub dir: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, clap::Args)]
pub struct Prepare {
    /// Where others reach this node. It uses PORT (default 7101) and the next four ports
    #[arg(value_name = "HOST[:PORT]")]
    pub address: String,
    /// Replace the issuing key of an enrolled node: once a year, after a theft, or for a new CA
    #[arg(long)]
    pub new_key: bool,
    /// Take tokens from the company's new identity key, whose fingerprint `replace-ca --new-identity` printed
    #[arg(long, value_name = "FINGERPRINT", requires = "new_key")]
    pub new_identity: Option<String>,
    /// Encrypt the keys under a passphrase from the terminal or standard input. Only a node with a key file can do without
    #[arg(long)]
    pub passphrase: bool,
    /// Give new keys to a stopped home node that nobody can unlock. It keeps its data
    #[arg(long, conflicts_with = "new_key")]
    pub lost_slots: bool,
    #[command(flatten)]
    pub common: Common,
}

#[derive(Debug, clap::Args)]
pub struct Run {
    /// Where others reach a new node. It uses PORT (default 7101) and the next four ports
    #[arg(value_name = "HOST[:PORT]", env = "QUORATE_NODE_ADDRESS")]
    pub address: String,
    /// The file in which a new node's token will appear. An enrolled node does not read it
    #[arg(long, value_name = "FILE", env = "QUORATE_NODE_TOKEN_FILE")]
    pub token_file: PathBuf,
    /// Encrypt a new node's keys under the passphrase in this file. Only a node with a key file can do without
    #[arg(long, value_name = "FILE", env = "QUORATE_NODE_PASSPHRASE_FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// The node's directory
    #[arg(long, env = DIR_VARIABLE, default_value = UNIT_DIR)]
    pub dir: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct Seal {
    /// The file to write, relative to the node's directory, such as bucket.env
    pub file: PathBuf,
    #[command(flatten)]
    pub common: Common,
}

#[derive(Debug, clap::Args)]
pub struct Enrol {
    /// The file node-N.token from the company's directory, or - for standard input
    pub token: PathBuf,
    /// Only write the files. Otherwise systemd starts the node, or it runs in the foreground
    #[arg(long)]
    pub no_start: bool,
    #[command(flatten)]
    pub common: Common,
}
