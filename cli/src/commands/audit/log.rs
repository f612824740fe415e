//! `quorate log`: the logs that custodians publish.

use super::logs;
use super::questions::NamesArgs;
use crate::commands::{Context, temporary_dir};
use quorate_audit::collect::checkpoint::{self, WAIT_S};
use quorate_audit::logs::{RENEWED_NEXT, clock, undecided};
use quorate_audit::{AuditorKey, Dir, LogClient};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_log::publish::{
    BundleFields, Checkpoint, LocatedFault, LogRange, Note, PublishedLog, Tile, TileReader,
    TlogPolicy, TrustedCheckpoint, check_entries, check_growth, check_log, decode_bundle,
};
use quorate_log::{Entry, inclusion_proof, leaf_hash, verify_inclusion};
use quorate_protocol::api::audit::DISCLOSED_FIELDS;
use quorate_review::{Files, Narrator, entry_tiles, short};
use quorate_terminal::output::{plain, remark, time};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Findings of one log that are printed; `--json` has them all.
const SHOWN_MAX: usize = 20;
/// `log show` looks for names in this many entries at the log's start, and before the shown ones.
const CONTEXT_ENTRIES: u64 = 2048;

#[derive(Debug, clap::Subcommand)]
pub enum LogCommand {
    /// Verify a custodian's newest checkpoint and print it
    Checkpoint(LogArgs),
    /// Print entries of a custodian's log as sentences, and prove that they are in it; --json prints all details
    Show {
        #[command(flatten)]
        args: LogArgs,
        /// Your auditor's key, which this custodian's officers admitted
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// First entry [default: show the newest entries]
        #[arg(long, value_name = "N")]
        from: Option<u64>,
        /// Number of entries
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=100_000))]
        count: u64,
        #[command(flatten)]
        names: NamesArgs,
    },
    /// Check a custodian's whole log: hashes, root, signature, and that nothing was rewritten
    ///
    /// It ends with exit code 1 for a finding. It ends with 2 if the other custodians do not
    /// confirm the checkpoint, if --key is not admitted, or if the oldest entries are gone.
    Verify {
        #[command(flatten)]
        args: LogArgs,
        /// Your auditor's key, to check entries as well
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// Keep the log in this directory, and compare it with the log kept there before
        #[arg(long, value_name = "DIR")]
        keep: Option<PathBuf>,
        /// Do not ask the other custodians, and require no cosignatures except those of --policy
        #[arg(long)]
        no_witnesses: bool,
    },
    /// Print this deployment's log policy: which logs and cosignatures to trust
    ///
    /// Give the file to other commands with --policy. It names retired keys in comments, which
    /// other programs ignore, so write it again after custodians have renewed their keys.
    Policy {
        /// Cosignatures of other custodians that a checkpoint needs [default: more than half]
        #[arg(long, value_name = "N")]
        quorum: Option<usize>,
    },
}

#[derive(Debug, clap::Args)]
pub struct LogArgs {
    /// The custodian
    custodian: String,
    /// Address of the custodian's audit listener, as https://HOST:PORT; repeat for each node [default: from client.toml]
    #[arg(long = "at", value_name = "URL")]
    at: Vec<String>,
    /// Log policy file: whose cosignatures are required [default: for `verify` more than half of the other custodians, otherwise none]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
}

pub async fn run(command: LogCommand, context: &Context) -> CommandResult {
    match command {
        LogCommand::Checkpoint(args) => {
            let (note, trusted) = Log::open(&args, None, context)?.trusted_checkpoint().await?;
            let mut value = checkpoint_value(&trusted);
            value["note"] = json!(note.to_string());
            context.done(&value, || note.to_string().trim_end().to_owned())
        }
        LogCommand::Show { args, key, from, count, names } => {
            let narrator = Narrator::new(logs(context)?.deployment, names.load()?);
            show(&Log::open(&args, Some(&key), context)?, from, count, narrator, context).await
        }
        LogCommand::Verify { args, key, keep, no_witnesses } => {
            let log = Log::open(&args, key.as_ref(), context)?;
            let (mut note, mut doubt) = (log.trusted_checkpoint().await?.0, None);
            if !no_witnesses {
                let logs = super::present_logs(context)?;
                let policy = logs.policy(args.policy.as_deref(), logs.majority())?;
                let wait = Duration::from_secs(WAIT_S);
                let fetched = checkpoint::fetch(&log.client, (&logs, &policy), 0, wait).await?;
                (note, doubt) = (fetched.note, fetched.doubt);
            }
            verify(&log, (note, doubt), keep, context).await
        }
        LogCommand::Policy { quorum } => {
            let logs = super::present_logs(context)?;
            let text = logs.policy_text(quorum.unwrap_or(logs.majority()))?;
            context.done(&json!({"policy": text}), || text.trim_end().to_owned())
        }
    }
}

/// A custodian's log, and the policy that its checkpoints must meet.
struct Log {
    client: LogClient,
    policy: TlogPolicy,
}

impl Log {
    fn open(args: &LogArgs, key: Option<&PathBuf>, context: &Context) -> Result<Self, Failure> {
        let logs = logs(context)?;
        let mut place = logs.get(&args.custodian)?.clone();
        if !args.at.is_empty() {
            place.endpoints = args.at.clone();
        }
        let key = key.map(|k| AuditorKey::load(k)).transpose()?.map(Arc::new);
        let client = LogClient::new(&place, logs.deployment, key)?;
        Ok(Self { client, policy: logs.policy(args.policy.as_deref(), 0)? })
    }

    fn name(&self) -> &str {
        self.client.place.custodian.as_str()
    }

    fn refused(&self, why: impl std::fmt::Display) -> Failure {
        let what = format!("the checkpoint of {} cannot be trusted: {why}", self.name());
        let next = format!(
            "{RENEWED_NEXT}; otherwise keep it as evidence: an audit looks for wrong signatures and rewritten logs"
        );
        Failure::new(Exit::Failed, "log_not_believed", what, next)
    }

    /// The newest checkpoint, if it meets the policy.
    async fn trusted_checkpoint(&self) -> Result<(Note, TrustedCheckpoint), Failure> {
        self.trusted(self.client.checkpoint().await?)
    }

    fn trusted(&self, note: Note) -> Result<(Note, TrustedCheckpoint), Failure> {
        let trusted = self
            .policy
            .verify(&note, clock())
            .map_err(|e| undecided(&e).unwrap_or_else(|| self.refused(e)))?;
        if trusted.log.name() != self.client.place.log.name() {
            return Err(self.refused(format!("it belongs to log {}", trusted.log.name())));
        }
        Ok((note, trusted))
    }

    /// Reads the checkpoint of an earlier run, and verifies it again to detect tampering.
    fn previous(&self, dir: &Dir) -> Result<Option<Checkpoint>, Failure> {
        let unusable = |why: String| {
            let what = format!("cannot use the saved checkpoint of {}: {why}", self.name());
            Failure::usage(what, "name another directory with --keep")
        };
        let Some(bytes) = dir.read("checkpoint").map_err(unusable)? else { return Ok(None) };
        let checkpoint = self.client.place.log_keys.checkpoint(&bytes).map(|(kept, _)| kept);
        checkpoint.map(Some).ok_or_else(|| unusable("its format or signature is wrong".into()))
    }
}

fn checkpoint_value(TrustedCheckpoint { checkpoint, cosigned, .. }: &TrustedCheckpoint) -> Value {
    let cosigned = cosigned.iter();
    let cosigned = cosigned.map(|(key, s)| json!({"witness": key.name().as_str(), "time_s": s}));
    json!({
        "origin": checkpoint.origin, "size": checkpoint.size, "root": hex::encode(checkpoint.root),
        "cosigned": cosigned.collect::<Vec<_>>(),
    })
}

async fn show(
    log: &Log,
    from: Option<u64>,
    count: u64,
    mut narrator: Narrator,
    context: &Context,
) -> CommandResult {
    let checkpoint = log.trusted_checkpoint().await?.1.checkpoint;
    let from = from.unwrap_or(checkpoint.size.saturating_sub(count));
    let to = checkpoint.size.min(from.saturating_add(count));
    let dir = temporary_dir("quorate-log-")?;
    let tiles = Dir::open(dir.path())?;
    if let Some(pruned) = log.client.fill(&tiles, checkpoint.size, from).await? {
        return Err(pruned);
    }
    let source = TileReader { log: &tiles, size: checkpoint.size };
    let wanted = |t: &Tile| t.start() < to && t.start() + u64::from(t.width) > from;
    let json = context.output.json;
    let near = |t: &Tile| t.start() < CONTEXT_ENTRIES || t.start() + CONTEXT_ENTRIES > from;
    let read = || {
        entry_tiles(checkpoint.size).filter(|t| wanted(t) || (!json && t.start() < from && near(t)))
    };
    // Earlier entries may have been pruned.
    log.client.download(&tiles, read()).await?;
    for tile in read().filter(|t| wanted(t) || tiles.has_tile(t)) {
        let wrong = |e: &dyn std::fmt::Display| log.refused(format!("{tile}: {e}"));
        let bytes = tiles.tile(&tile).map_err(|e| wrong(&e))?;
        let mut fields = BundleFields::default();
        if !json && wanted(&tile) {
            let served = log.client.get_list(&DISCLOSED_FIELDS.with(tile.index), to).await?;
            fields = serde_json::from_slice(&served).map_err(|e| wrong(&e))?;
        }
        for (index, entry) in
            (tile.start()..to).zip(decode_bundle(&tile, &bytes).map_err(|e| wrong(&e))?)
        {
            let proof = inclusion_proof(&source, index, checkpoint.size).map_err(|e| wrong(&e))?;
            verify_inclusion(&leaf_hash(entry), index, checkpoint.size, &proof, &checkpoint.root)
                .map_err(|e| wrong(&format!("entry {index}: {e}")))?;
            let own = fields
                .entries
                .iter()
                .find(|f| f.entry == index)
                .map_or(&[][..], |f| &f.disclosed_fields);
            let line = match Entry::from_json(entry) {
                _ if json => String::from_utf8_lossy(entry).into_owned(),
                Ok(entry) => format!(
                    "{index:>6}  {}  {}",
                    time(entry.time_ms),
                    narrator.describe(&entry, own)
                ),
                Err(_) => format!("{index:>6}  this version cannot read the entry; see --json"),
            };
            if index >= from {
                context.output.line(&plain(&line))?;
            }
        }
    }
    Ok(Exit::Ok)
}

/// `doubt` says why the witnesses did not confirm the checkpoint.
async fn verify(
    log: &Log,
    (note, doubt): (Note, Option<String>),
    keep: Option<PathBuf>,
    context: &Context,
) -> CommandResult {
    let (note, trusted) = log.trusted(note)?;
    let checkpoint = &trusted.checkpoint;
    let temporary = temporary_dir("quorate-log-")?;
    let dir = keep.as_deref().unwrap_or(temporary.path());
    let tiles = Dir::open(&dir.join(log.name()))?;
    let before = log.previous(&tiles)?;
    let refused = match log.client.fill(&tiles, checkpoint.size, 0).await {
        Err(e) if e.exit == Exit::Denied => Some(format!("{}; {}", e.what, e.next)),
        other => other.map(|_| None)?,
    };
    let mut found = check_log(checkpoint, &tiles);
    let (mut entries, mut from) = (None, 0);
    if log.client.reads_entries() && refused.is_none() {
        // Only the hashes of pruned entries can be checked.
        from = entry_tiles(checkpoint.size).find(|t| tiles.has_tile(t)).map_or(0, |t| t.start());
        let custodian = &log.client.place.custodian;
        let range = LogRange { custodian, size: checkpoint.size, from, previous_ms: 0 };
        let mut read = 0u64;
        found.extend(check_entries(&range, &tiles, |_, _, _| read += 1));
        entries = Some(read);
    }
    let source = TileReader { log: &tiles, size: checkpoint.size };
    let rewritten = before.as_ref().and_then(|b| check_growth(b, checkpoint, &source).err());
    let clean = found.is_empty() && rewritten.is_none();
    if clean && doubt.is_none() && keep.is_some() {
        tiles.write("checkpoint", note.to_string().as_bytes())?;
    }
    let mut value = checkpoint_value(&trusted);
    let doubt = doubt.map(|why| format!("{why}; `quorate audit run` finds out who is responsible"));
    let pruned = from.checked_sub(1).map(|newest| {
        format!("entries 0 to {newest} were deleted there; name an earlier copy with --keep")
    });
    let inconclusive: Vec<String> = [doubt, refused, pruned].into_iter().flatten().collect();
    value["clean"] = json!(clean && inconclusive.is_empty());
    value["inconclusive"] = json!(inconclusive);
    value["entries_read"] = json!(entries);
    value["not_kept_before"] = json!(from);
    value["since_size"] = json!(before.as_ref().map(|b| b.size));
    value["rewritten"] = json!(rewritten.map(|why| why.to_string()));
    let finding = |f: &LocatedFault| json!({"from": f.entries.start, "to": f.entries.end, "what": f.fault.to_string()});
    value["findings"] = found.iter().map(finding).collect();
    context.show(&value, || text(log, &trusted, &found, &value))?;
    if clean {
        // Nothing is wrong, but not everything could be read.
        return Ok(if inconclusive.is_empty() { Exit::Ok } else { Exit::Usage });
    }
    // The chaos harness matches the first sentence (jepsen/src/workload/log.rs).
    remark(
        "The log has findings. Keep the directory and the checkpoint as evidence; docs/audit/reference.md explains each finding.",
    );
    Ok(Exit::Failed)
}

fn text(log: &Log, trusted: &TrustedCheckpoint, found: &[LocatedFault], value: &Value) -> String {
    let (name, size, root) =
        (log.name(), trusted.checkpoint.size, short(&hex::encode(trusted.checkpoint.root)));
    let mut lines = vec![format!("{name}: {size} entries, root {root}, signed by its log key")];
    let cosigned = trusted.cosigned.iter();
    lines.extend(
        cosigned.map(|(key, s)| format!("cosigned by {} at {}", key.name(), time(s * 1000))),
    );
    lines.push(match value["entries_read"].as_u64() {
        Some(n) => format!("checked all hashes and {n} entries"),
        None => "checked all hashes; only auditors can check entries (--key)".into(),
    });
    let inconclusive = value["inconclusive"].as_array().into_iter().flatten();
    lines
        .extend(inconclusive.filter_map(Value::as_str).map(|why| format!("could not tell: {why}")));
    match (value["rewritten"].as_str(), value["since_size"].as_u64()) {
        (Some(why), _) => lines.push(format!("FINDING: {why}")),
        (None, Some(size)) => {
            lines.push(format!("its first {size} entries are the same as last time"))
        }
        (None, None) => {}
    }
    lines.extend(found.iter().take(SHOWN_MAX).map(|f| {
        format!("FINDING: entries {} to {}: {}", f.entries.start, f.entries.end - 1, f.fault)
    }));
    if found.len() > SHOWN_MAX {
        lines.push(format!("and {} more (--json shows them)", found.len() - SHOWN_MAX));
    }
    lines.join("\n  ")
}
