//! Verifies one log's checkpoint, hashes and consistency with the last audit, then replays it.

use crate::finding::{Code, Notes};
use crate::input::{
    self, AuditInfo, AuditRequest, LogFiles, Party, entry_tiles, load_hashes, log_file,
};
use crate::replay::{Replay, tally::Tally};
use quorate_authz::orders::Order;
use quorate_core::types::{CustodianId, OrderId, WallMs};
use quorate_log::publish::{
    BundleOpenings, Checkpoint, Fault, LocatedFault, LogRange, Note, PublishedLog,
    TrustedCheckpoint, VerifierKey, WIDTH, check_entries, check_growth, check_log, log_vkey,
};
use quorate_log::{DisclosedField, HexBytes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How far a cosigner's clock may be ahead of the auditor's.
pub const AHEAD_S_MAX: u64 = 300;

/// Summary of one custodian's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogView {
    pub size: u64,
    /// RFC 6962 root.
    pub root: HexBytes<32>,
    /// Time of the newest entry that was read.
    pub last_ms: WallMs,
    /// Cosigners and their timestamps, in Unix seconds.
    pub cosigned: Vec<(String, u64)>,
    /// Size at the previous audit, if that log is a prefix of this one.
    pub since: Option<u64>,
    /// Whether the entries were read, or only their hashes.
    pub read: bool,
    /// Index of the first entry that was read. Earlier ones were pruned.
    pub from: u64,
    /// Number of shares held.
    pub shares: u64,
    pub tally: Tally,
}

pub(crate) struct LogRead {
    pub(crate) view: LogView,
    pub(crate) replay: Replay,
}

/// Returns `None` if the log is missing or its checkpoint is not trusted.
pub(crate) fn read(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    (party, custodian): (&Party, &CustodianId),
    signed_orders: BTreeMap<OrderId, Order>,
    notes: &mut Notes,
) -> Option<LogRead> {
    let head = verify_checkpoint(request, about, party, custodian, notes)?;
    let files = LogFiles { files: request.files, custodian };
    let checkpoint = &head.checkpoint;
    let broken = check_log(checkpoint, &files);
    // With tiles missing, a failed consistency proof would say nothing about the log.
    let since = match is_complete(&broken) {
        true => check_consistency(&files, party, checkpoint, about, notes),
        false => None,
    };
    record_faults(custodian, broken, notes);
    let mut replay = Replay::new(custodian, signed_orders, request.period);
    let read = entries(&files, checkpoint.size, &mut replay, notes);
    replay.end();
    let view = LogView {
        size: checkpoint.size,
        root: HexBytes(checkpoint.root),
        last_ms: replay.time_ms,
        cosigned: (head.cosigned.iter())
            .map(|(key, time_s)| (key.name().to_string(), *time_s))
            .collect(),
        since,
        read,
        from: replay.from,
        shares: replay.shares.values().filter(|s| s.destroyed.is_none()).count() as u64,
        tally: std::mem::take(&mut replay.tally),
    };
    Some(LogRead { view, replay })
}

fn verify_checkpoint(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    party: &Party,
    custodian: &CustodianId,
    notes: &mut Notes,
) -> Option<TrustedCheckpoint> {
    let whom = custodian.as_str();
    let file = request.files.read(&log_file(custodian, "checkpoint"));
    let bytes = notes.ok(whom, file.and_then(|f| f.ok_or("its log was not provided".into())))?;
    let now = Some((about.made_ms / 1000, AHEAD_S_MAX));
    let judged = Note::parse(&bytes)
        .map_err(|e| e.to_string())
        .and_then(|note| request.trust.verify(&note, now).map_err(|e| e.to_string()))
        .and_then(|head| {
            let key = party.log.ok_or("its descriptor names no log key")?;
            match head.log == log_vkey(&about.deployment, custodian, key) {
                true => Ok(head),
                false => Err(format!("it is signed by {}", head.log.name())),
            }
        });
    judged
        .map_err(|why| {
            let what = format!("its checkpoint cannot be trusted: {why}");
            notes.found.add(Code::LogNotBelieved, whom, Vec::new(), what);
        })
        .ok()
}

/// Parses a stored checkpoint, or returns `None` unless `log` signed it.
pub fn signed_checkpoint(bytes: &[u8], log: VerifierKey) -> Option<Checkpoint> {
    let note = Note::parse(bytes).ok()?;
    note.verify(&[log]).ok().filter(|signers| !signers.is_empty())?;
    Checkpoint::parse(note.text()).ok()
}

/// Checks that the log extends the one of the previous audit, and returns that one's size.
fn check_consistency(
    files: &LogFiles<'_>,
    party: &Party,
    head: &Checkpoint,
    about: &AuditInfo,
    notes: &mut Notes,
) -> Option<u64> {
    let whom = files.custodian.as_str();
    let bytes = notes.ok(whom, files.files.read(&log_file(files.custodian, "former")))??;
    // Verify it again, so that a tampered file cannot make an honest log look rewritten.
    let was = signed_checkpoint(&bytes, log_vkey(&about.deployment, files.custodian, party.log?));
    let was = notes.ok(whom, was.ok_or("the checkpoint of the last audit is damaged".into()))?;
    match check_growth(&was, head, &load_hashes(files, head.size)) {
        Ok(()) => Some(was.size),
        Err(what) => {
            notes.found.add(Code::LogRewritten, whom, Vec::new(), what);
            None
        }
    }
}

/// Replays the entries with their disclosed fields. Returns whether none was missing.
fn entries(files: &LogFiles<'_>, size: u64, replay: &mut Replay, notes: &mut Notes) -> bool {
    let whom = files.custodian.as_str();
    // Old entries may have been pruned.
    let first = entry_tiles(size).find(|t| files.tile(t).is_ok());
    if first.is_none() && size > 0 {
        notes.inconclusive(whom, "only its hashes were provided, not its entries");
        return false;
    }
    let from = first.map_or(0, |t| t.start());
    replay.begin_at(from);
    let range = LogRange { custodian: files.custodian, size, from, previous_ms: 0 };
    let mut bundle: Option<(u64, Option<ByEntry>)> = None;
    let broken = check_entries(&range, files, |index, entry, leaf| {
        let number = index / u64::from(WIDTH);
        if bundle.as_ref().is_none_or(|(n, _)| *n != number) {
            bundle = Some((number, notes.ok(whom, openings(files, number))));
        }
        let all = bundle.as_ref().and_then(|(_, all)| all.as_ref());
        let own = all.map(|all| all.get(&index).map_or(&[][..], Vec::as_slice));
        replay.entry(entry, leaf, own);
    });
    let all = is_complete(&broken);
    record_faults(files.custodian, broken, notes);
    if from > 0 {
        notes.inconclusive(whom, explain_missing(from, replay));
    }
    all
}

fn explain_missing(from: u64, replay: &Replay) -> String {
    let newest = from - 1;
    match &replay.pruned {
        Some((kept_from, head)) if *kept_from >= from => format!(
            "entries 0 to {newest} were pruned after an auditor had signed for the first {}; checking \
                         them, and entries that depend on them, needs an earlier copy (`audit run --keep`)",
            head.size
        ),
        _ => format!("entries 0 to {newest} are missing, and no later one says they were pruned"),
    }
}

fn is_complete(found: &[LocatedFault]) -> bool {
    !found.iter().any(|f| matches!(f.fault, Fault::Missing { .. }))
}

type ByEntry = BTreeMap<u64, Vec<DisclosedField>>;

fn openings(files: &LogFiles<'_>, bundle: u64) -> Result<ByEntry, String> {
    let name = log_file(files.custodian, &format!("openings/{bundle}"));
    let read: Option<BundleOpenings> = input::read_json(files.files, &name)?;
    let read = read.ok_or_else(|| format!("cannot check accounts and chats without {name}"))?;
    Ok(read.entries.into_iter().map(|e| (e.entry, e.openings)).collect())
}

/// Records missing data as inconclusive, and inconsistent data as findings.
fn record_faults(custodian: &CustodianId, broken: Vec<LocatedFault>, notes: &mut Notes) {
    for LocatedFault { entries, fault } in broken {
        let range = format!("entries {} to {}", entries.start, entries.end.max(1) - 1);
        let what = format!("{range}: {fault}");
        let code = match fault {
            Fault::Missing { .. } => {
                notes.inconclusive(custodian.as_str(), what);
                continue;
            }
            Fault::Index(_) | Fault::Backdated { .. } => Code::LogBackdated,
            _ => Code::LogBroken,
        };
        notes.found.add(code, custodian.as_str(), vec![entries.start], what);
    }
}
