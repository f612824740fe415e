//! Verifies one log's checkpoint, hashes and consistency with the last audit, then replays it.

use crate::checklist::{Check, DAMAGED_NEXT};
use crate::finding::{Code, Finding, Notes};
use crate::input::expiry::{EXPIRY_MS, Expiry, Retention, expiry_file};
use crate::input::{
    self, AuditInfo, AuditRequest, LogFiles, Party, entry_tiles, load_hashes, log_file,
};
use crate::replay::{Replay, tally::Tally};
use quorate_authz::officers::Order;
use quorate_authz::periods::{CustodianKeys, KeyPeriod, KeyStanding};
use quorate_core::types::{AuditorId, CustodianId, DeploymentId, OfficerId, OrderId, WallMs};
use quorate_log::publish::{
    BundleFields, Checkpoint, Fault, LocatedFault, LogRange, Note, PublishedLog, VerifierKey,
    WIDTH, check_entries, check_growth, check_log, log_vkey, tiles_of,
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
    /// Whether it has the required cosignatures, and no witness contradicts it.
    pub trusted: bool,
    /// Size at the previous audit, if that log is a prefix of this one.
    pub since: Option<u64>,
    /// Whether the entries were read, or only their hashes.
    pub read: bool,
    /// Index of the first entry that was read. Earlier ones were pruned.
    pub from: u64,
    /// Number of shares held.
    pub shares: u64,
    pub tally: Tally,
    pub retention: Retention,
    /// Names of all officers, including former ones.
    pub officers: BTreeMap<OfficerId, String>,
    /// Names of all admitted auditors, including former ones.
    pub auditors: BTreeMap<AuditorId, String>,
}

pub(crate) struct LogRead {
    pub(crate) view: LogView,
    pub(crate) replay: Replay,
    pub(crate) keys: LogKeys,
    pub(crate) note: Note,
    pub(crate) checkpoint: Checkpoint,
    /// Whether the hashes match the checkpoint.
    pub(crate) intact: bool,
    /// False for a copy from an earlier audit, which cannot be compared with today's inputs.
    pub(crate) current: bool,
}

/// Returns `None` if the log is missing, or if its custodian did not sign the checkpoint.
///
/// Entries are replayed only if `signed_orders` were provided.
pub(crate) fn read(
    request: &AuditRequest<'_>,
    about: &AuditInfo,
    (party, custodian): (&Party, &CustodianId),
    signed_orders: Option<BTreeMap<OrderId, Order>>,
    notes: &mut Notes,
) -> Option<LogRead> {
    let whom = custodian.as_str();
    let current = !notes.is_inconclusive(Check::Logs, whom);
    let bytes =
        notes.ok(Check::Logs, whom, request.files.read(&log_file(custodian, "checkpoint")))??;
    let keys = LogKeys::new(&about.deployment, custodian, &party.keys);
    let (Ok(note), Some((checkpoint, standing))) = (Note::parse(&bytes), keys.checkpoint(&bytes))
    else {
        let what = "its checkpoint is malformed, or not signed by the key in its descriptor";
        notes.found.add(Code::LogNotBelieved, whom, Vec::new(), what);
        return None;
    };
    // A former custodian cannot sign again. Its tenure says whether witnesses confirm the copy.
    if standing == KeyStanding::Retired && !about.ended.contains(custodian) {
        notes.missing(Check::Logs, whom, "its checkpoint is signed by a retired key");
        return None;
    }
    let files = LogFiles { files: request.files, custodian };
    // Stopping at the first gap also bounds the work for an invented size.
    if let Some(tile) = tiles_of(checkpoint.size).find(|tile| files.tile(tile).is_err()) {
        notes.missing(Check::Logs, whom, format!("{tile} of its log is not here"));
        return None;
    }
    let broken = check_log(&checkpoint, &files);
    let intact = broken.is_empty();
    let since = check_consistency(&files, &keys, &checkpoint, notes);
    record_faults(custodian, broken, notes);
    let provided = signed_orders.is_some();
    let mut replay =
        Replay::new(about.deployment, custodian, signed_orders.unwrap_or_default(), request.period);
    let mut retention = Retention::default();
    let read = provided && entries(&files, checkpoint.size, &mut replay, &mut retention, notes);
    // Otherwise a bundle's author could hide whom a recent release was for.
    if let Some(ms) =
        retention.expired_ms.filter(|ms| about.made_ms.saturating_sub(*ms) < EXPIRY_MS)
    {
        let what = format!(
            "the auditor erased who requested keys up to {}, less than 12 months before the audit",
            crate::words::time(ms)
        );
        let next = format!("delete {}, and run `quorate audit run` again", expiry_file(custodian));
        notes.inconclusive(Check::Entries, whom, what, next);
    }
    if !read {
        notes.missing(Check::Entries, whom, "its entries or its signed orders are not here");
    }
    replay.end(read);
    let view = LogView {
        size: checkpoint.size,
        root: HexBytes(checkpoint.root),
        last_ms: replay.time_ms,
        cosigned: Vec::new(),
        trusted: false,
        since,
        read,
        from: replay.from,
        shares: replay.shares.values().filter(|s| s.destroyed.is_none()).count() as u64,
        tally: std::mem::take(&mut replay.tally),
        retention,
        officers: replay.governance.names.officers.clone(),
        auditors: std::mem::take(&mut replay.governance.names.auditors),
    };
    Some(LogRead { view, replay, keys, note, checkpoint, intact, current })
}

/// The keys that have signed the checkpoints of one log.
#[derive(Clone, Debug)]
pub struct LogKeys {
    present: Option<VerifierKey>,
    retired: Vec<VerifierKey>,
}

impl LogKeys {
    pub fn new(deployment: &DeploymentId, custodian: &CustodianId, keys: &CustodianKeys) -> Self {
        let key = |period: &KeyPeriod| log_vkey(deployment, custodian, period.log_key.0);
        let retired = keys.retired.iter().map(key).collect();
        Self { present: keys.present.as_ref().map(key), retired }
    }

    /// Parses a stored checkpoint, or returns `None` unless it is of this log and signed by it.
    pub fn checkpoint(&self, bytes: &[u8]) -> Option<(Checkpoint, KeyStanding)> {
        let note = Note::parse(bytes).ok()?;
        let checkpoint = Checkpoint::parse(note.text()).ok()?;
        let is_by = |keys: &[VerifierKey]| {
            keys.iter()
                .any(|key| key.name().as_str() == checkpoint.origin && note.is_signed_by(key))
        };
        let standing = match is_by(self.present.as_slice()) {
            true => KeyStanding::Present,
            false => is_by(&self.retired).then_some(KeyStanding::Retired)?,
        };
        Some((checkpoint, standing))
    }
}

/// Checks that the log extends the one of the previous audit, and returns that one's size.
fn check_consistency(
    files: &LogFiles<'_>,
    keys: &LogKeys,
    checkpoint: &Checkpoint,
    notes: &mut Notes,
) -> Option<u64> {
    let whom = files.custodian.as_str();
    let bytes = notes.ok(
        Check::History,
        whom,
        files.files.read(&log_file(files.custodian, "former")),
    )??;
    // Verify it again, so that a tampered file cannot make an honest log look rewritten.
    let was = keys.checkpoint(&bytes);
    let (was, standing) = notes.ok(
        Check::History,
        whom,
        was.ok_or("the checkpoint of the last audit is damaged".into()),
    )?;
    notes.done(Check::History, "each log that the last audit accepted");
    match check_growth(&was, checkpoint, &load_hashes(files, checkpoint.size)) {
        Ok(()) => Some(was.size),
        Err(what) => {
            let finding = Finding::new(Code::LogRewritten, whom, Vec::new(), what);
            notes.found.push(finding.identified_by(HexBytes(was.root)).signed_with(standing));
            None
        }
    }
}

/// Replays the entries with their disclosed fields. Returns whether it reached the end.
///
/// The replay stops at the first gap, because later entries may depend on the missing ones.
fn entries(
    files: &LogFiles<'_>,
    size: u64,
    replay: &mut Replay,
    retention: &mut Retention,
    notes: &mut Notes,
) -> bool {
    let whom = files.custodian.as_str();
    // Old entries may have been pruned.
    let Some(from) = entry_tiles(size).find(|t| files.tile(t).is_ok()).map(|t| t.start()) else {
        return size == 0;
    };
    let expiry = input::read_json::<Expiry>(files.files, &expiry_file(files.custodian));
    let Ok(expiry) = expiry.map(Option::unwrap_or_default).map_err(|e| notes.damaged(whom, e))
    else {
        return false;
    };
    replay.begin_at(from);
    let range = LogRange { custodian: files.custodian, size, from, previous_ms: 0 };
    let (mut next, mut fields) = (from, None);
    let broken = check_entries(&range, files, |index, entry, leaf| {
        if index != next {
            return;
        }
        if index.is_multiple_of(WIDTH.into()) {
            let read = disclosed_fields(files, index / u64::from(WIDTH));
            fields = read.map_err(|e| notes.damaged(whom, e)).ok();
        }
        if let Some(all) = &fields {
            let own = all.get(&index).map_or(&[][..], Vec::as_slice);
            let expired = retention.record(&expiry, entry, !own.is_empty());
            replay.entry(entry, leaf, (!expired).then_some(own));
            next += 1;
        }
    });
    record_faults(files.custodian, broken, notes);
    if from > 0 {
        let (what, next) = explain_missing(from, replay);
        notes.inconclusive(Check::Entries, whom, what, next);
    }
    next == size
}

/// Returns why the first entries are missing, and what to do.
fn explain_missing(from: u64, replay: &Replay) -> (String, &'static str) {
    let newest = from - 1;
    match &replay.pruned {
        Some((kept_from, checkpoint)) if *kept_from >= from => (
            format!(
                "entries 0 to {newest} were pruned after an auditor had signed for the first {}; checking \
                         them, and entries that depend on them, needs an earlier copy (`audit run --keep`)",
                checkpoint.size
            ),
            Check::History.next(),
        ),
        _ => (
            format!("entries 0 to {newest} are missing, and no later one says they were pruned"),
            DAMAGED_NEXT,
        ),
    }
}

type ByEntry = BTreeMap<u64, Vec<DisclosedField>>;

pub(crate) fn disclosed_fields(files: &LogFiles<'_>, bundle: u64) -> Result<ByEntry, String> {
    let name = log_file(files.custodian, &format!("openings/{bundle}"));
    let read: BundleFields = input::required_json(files.files, &name)?;
    Ok(read.entries.into_iter().map(|e| (e.entry, e.disclosed_fields)).collect())
}

/// Records missing data as inconclusive, and inconsistent data as findings.
fn record_faults(custodian: &CustodianId, broken: Vec<LocatedFault>, notes: &mut Notes) {
    for LocatedFault { entries, fault } in broken {
        let range = format!("entries {} to {}", entries.start, entries.end.max(1) - 1);
        let what = format!("{range}: {fault}");
        let code = match fault {
            Fault::Missing { .. } => {
                notes.damaged(custodian.as_str(), what);
                continue;
            }
            Fault::Index(_) | Fault::Backdated { .. } => Code::LogBackdated,
            _ => Code::LogBroken,
        };
        notes.found.add_citing(code, custodian.as_str(), entries.start, &what, what.clone());
    }
}
