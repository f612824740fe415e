//! Keeps the state of each log's audit in the directory, signed by the auditor.
//!
//! The file has the length of a signed note (4 bytes, big-endian), that note, and the state. A file
//! that cannot be verified counts as absent, so the audit reads that log from its first entry.

use super::files::Dir;
use super::key::AuditorKey;
use quorate_client::exit::Failure;
use quorate_core::types::{CustodianId, DeploymentId};
use quorate_log::publish::{NOTE_BYTES_MAX, Note, SignatureKind, VerifierKey, auditor_name};
use quorate_log::{Hash, HexBytes};
use quorate_review::{CHECKS_VERSION, SavedChanges, SavedLog, SavedLogs, log_file};
use quorate_terminal::output::remark;
use std::fs::File;
use std::io::Read;
use std::sync::Arc;

/// The size and root of the checkpoint up to which a log was audited.
pub type Audited = (u64, Hash);

fn name(custodian: &CustodianId) -> String {
    log_file(custodian, "state")
}

/// Deletes a log's state. The next audit fetches its disclosed fields again, and reads all entries.
pub fn discard(dir: &Dir, custodian: &CustodianId) -> Result<(), Failure> {
    dir.remove(&name(custodian)).map(drop)
}

pub struct SavedStates {
    pub dir: Dir,
    pub key: Arc<AuditorKey>,
    pub deployment: DeploymentId,
}

impl SavedStates {
    /// Returns the lines of the note that do not depend on the state.
    fn heading(&self, custodian: &CustodianId) -> String {
        let (deployment, program) = (self.deployment, env!("CARGO_PKG_VERSION"));
        format!(
            "quorate.audit-state/{deployment}/{custodian}\nchecks {CHECKS_VERSION} of {program}\n"
        )
    }

    /// Verifies the note. Returns its checkpoint, the hash of the state, and the rest of the file.
    fn open(&self, custodian: &CustodianId) -> Option<(Audited, Hash, File)> {
        let mut file = File::open(self.dir.path(&name(custodian))).ok()?;
        let mut length = [0; 4];
        file.read_exact(&mut length).ok()?;
        let mut note = vec![0; (u32::from_be_bytes(length) as usize).min(NOTE_BYTES_MAX)];
        file.read_exact(&mut note).ok()?;
        let signer = auditor_name(&self.key.id());
        let signer = VerifierKey::new(signer, SignatureKind::Ed25519, self.key.public().0);
        let note = Note::parse(&note).ok().filter(|note| note.is_signed_by(&signer))?;
        let mut lines = note.text().strip_prefix(&self.heading(custodian))?.lines();
        let size = lines.next()?.parse().ok()?;
        let mut hash = || hex::FromHex::from_hex(lines.next()?).ok();
        Some(((size, hash()?), hash()?, file))
    }

    pub fn audited(&self, custodian: &CustodianId) -> Option<Audited> {
        self.open(custodian).map(|(audited, ..)| audited)
    }

    fn read(&self, custodian: &CustodianId) -> Option<SavedLog> {
        let (_, hash, mut file) = self.open(custodian)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        (blake3::hash(&bytes) == hash).then(|| SavedLog::decode(&bytes).ok())?
    }

    /// Reads the states of these logs, and tells the user about each one that is unusable.
    pub fn load(&self, logs: impl Iterator<Item = CustodianId>) -> SavedLogs {
        let one = |custodian: CustodianId| {
            let saved = self.read(&custodian);
            if saved.is_none() && self.dir.path(&name(&custodian)).exists() {
                remark(format!(
                    "Reading the log of {custodian} from its first entry: the saved state is damaged, or is from another auditor or version"
                ));
            }
            Some((custodian, saved?))
        };
        logs.filter_map(one).collect()
    }

    pub fn store(&self, changes: SavedChanges) -> Result<(), Failure> {
        for (custodian, saved) in changes {
            let Some(saved) = saved else {
                discard(&self.dir, &custodian)?;
                continue;
            };
            let ((size, root), state) = (saved.checkpoint(), saved.encode());
            let (root, hash) = (HexBytes(root), blake3::hash(&state));
            let text = format!("{}{size}\n{root}\n{hash}\n", self.heading(&custodian));
            let mut note = Note::unsigned(text).map_err(Failure::internal)?;
            let signature = self.key.sign(&note, &auditor_name(&self.key.id()));
            note.add(signature).map_err(Failure::internal)?;
            let note = note.to_string();
            let length = u32::try_from(note.len()).map_err(Failure::internal)?.to_be_bytes();
            self.dir.write_parts(&name(&custodian), &[&length, note.as_bytes(), &state])?;
        }
        Ok(())
    }
}
