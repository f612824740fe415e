//! Workloads: the operations that clients generate and perform.
//!
//! A workload implements [`Workload`], is listed in [`find`] and [`WORKLOADS`], and has checkers
//! in `checker::for_workload`. Its module, or that of its checker, describes its operations.

mod append;
pub mod client;
mod custody;
mod deletion;
mod grants;
mod import;
mod keys;
mod log;
mod members;
mod moves;
mod orders;
pub mod planted;
mod register;
mod set;
mod sync;

pub use keys::Keys;

use crate::cluster::quorate::Quorate;
use crate::cluster::quorum::Quorum;
use crate::history::Value;
use crate::workload::client::log::LogReader;
use crate::workload::client::{Client, Failure, Signer};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use quorate_protocol::api::{Content, Message, NewMessage};
use rand_chacha::ChaCha8Rng;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation {
    pub f: &'static str,
    pub value: Value,
}

/// The value of a successful operation. A failure is recorded as `fail` if certain, else `info`.
pub type Completion = Result<Value, Failure>;

#[async_trait]
pub trait Workload: Send + Sync {
    /// Creates the data that must exist before the load begins.
    async fn prepare(&self, _client: &mut Client) -> anyhow::Result<()> {
        Ok(())
    }
    fn next(&self, rng: &mut ChaCha8Rng) -> Invocation;
    async fn perform(&self, client: &mut Client, of: &Invocation) -> Completion;
    /// Returns the final reads. Each is retried until it succeeds.
    fn last_reads(&self) -> Vec<Invocation>;
    /// Returns the successes that a function needs for a conclusive run.
    fn successes_min(&self, _f: &str) -> usize {
        10
    }
}

fn malformed() -> Failure {
    Failure::certain("malformed invocation")
}

/// The accounts and tools that workloads use.
#[derive(Clone)]
pub struct Environment {
    pub accounts: Vec<Arc<Signer>>,
    /// The keystore directory of each account.
    pub keystores: Vec<PathBuf>,
    pub quorum: Quorum,
    pub quorate: Quorate,
    /// An auditor's view of one custodian's log.
    pub log: Option<Arc<LogReader>>,
    pub scratch: PathBuf,
    /// The auditor's directory for the documents of disclosure orders.
    pub documents: PathBuf,
}

/// Time limit for an external program.
const PROGRAM_MAX: Duration = Duration::from_secs(20);
/// The lease lifetime of the built-in topologies, plus time for the node's sweep.
pub const LEASES_OVER: Duration = Duration::from_millis(5_000 + 1_500);

/// A program's exit code, with its standard output on success and its standard error otherwise.
struct ProgramOutput {
    code: i32,
    text: String,
}

impl ProgramOutput {
    fn success(self) -> anyhow::Result<String> {
        ensure!(self.code == 0, "exit code {}: {}", self.code, self.text.trim());
        Ok(self.text)
    }
}

impl Environment {
    /// Runs `quorate --json` with an account's keystore. Kills it and fails after `limit`.
    async fn program(
        &self,
        person: usize,
        args: &[&str],
        limit: Duration,
    ) -> anyhow::Result<ProgramOutput> {
        let child = tokio::process::Command::new(&self.quorate.program)
            .arg("--deployment")
            .arg(&self.quorate.dir)
            .arg("--keystore")
            .arg(&self.keystores[person % self.keystores.len()])
            .arg("--json")
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let out = tokio::time::timeout(limit, child.wait_with_output()).await;
        let out = out.context("killed at its time limit")??;
        let code = out.status.code().context("killed by a signal")?;
        let text = if code == 0 { out.stdout } else { out.stderr };
        Ok(ProgramOutput { code, text: String::from_utf8_lossy(&text).into_owned() })
    }
}

/// Returns how far to advance the custodians' clocks after preparation, to skip a cool-off.
pub fn later_s(name: &str) -> Option<i64> {
    (name == "orders").then_some(2 * 60 * 60)
}

/// The workloads that only write and read messages, and need nothing but accounts.
pub const PLAIN_WORKLOADS: &[&str] = &["append", "register", "set"];

pub const WORKLOADS: &[(&str, &str)] = &[
    ("set", "append numbers and read them all: no acknowledged one may be missing"),
    ("register", "read, write and compare-and-set one message per chat: must be linearizable"),
    ("append", "append numbers to chats and read the chats, like Jepsen's list-append"),
    ("members", "add and remove members, who try to read: must be linearizable"),
    ("sync", "send, mark as read, and sync inboxes: no row may be stale, and no change missed"),
    ("custody", "write messages, shred their keys, and read: shredded keys must stay gone"),
    ("deletion", "write, edit and delete, with timers: removed texts must become unreadable"),
    (
        "moves",
        "deletion and grants at once, while shares keep moving to a spare custodian and back",
    ),
    ("import", "kill and resume imports: the export must equal the imported file"),
    ("grants", "read with valid, expired, altered and misdirected grants, and revoked devices"),
    ("orders", "execute disclosure orders that have enough approvals, or one too few"),
    ("log", "verify the custodians' logs and receipts repeatedly, with several readers"),
];

pub fn find(name: &str, env: Environment) -> anyhow::Result<Box<dyn Workload>> {
    Ok(match name {
        "set" => Box::new(set::Set::new(env.accounts)),
        "register" => Box::new(register::Register::new(env.accounts)),
        "append" => Box::new(append::Append::new(env.accounts)),
        "members" => Box::new(members::Members::new(env)),
        "sync" => Box::new(sync::Inboxes::new(env)),
        "custody" => Box::new(custody::Custody::new(env)?),
        "deletion" => Box::new(deletion::Deletions::new(env.accounts)),
        "moves" => Box::new(moves::Moves::new(env)),
        "import" => Box::new(import::Import::new(env)),
        "grants" => Box::new(grants::Grants::new(env)),
        "orders" => Box::new(orders::Orders::new(env)),
        "log" => Box::new(log::Log::new(env)),
        other => anyhow::bail!("no workload {other:?}"),
    })
}

fn new_idempotency_key() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

/// Occurs in every message and nowhere else. The simulated attacker searches for it.
pub const CANARY: &str = "canary 8c1f5b0e27d94a63";

fn content(v: i64) -> Content {
    let mut content = Content::new();
    content.insert("v".into(), v.into());
    content.insert("said".into(), CANARY.into());
    content
}

fn new_message(v: i64) -> NewMessage {
    NewMessage { idempotency_key: new_idempotency_key(), content: content(v).into() }
}

/// Extracts the number from a message that was read.
fn number(message: &Message) -> Result<i64, Failure> {
    let v = message.content.get("v").and_then(serde_json::Value::as_i64);
    v.ok_or_else(|| Failure::certain(format!("message {} carries no number", message.id)))
}
