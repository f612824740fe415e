//! Requests for cosignatures, and a witness's decision on them (C2SP tlog-witness).
//!
//! ```text
//!  Submission (old size, consistency proof, checkpoint) ─▶ decide_checkpoint ─▶ record it ─▶ SeenCheckpoint::cosign
//!                                                              ▲ SeenCheckpoint: the newest one that was recorded
//! ```
//!
//! Cosigning needs a [`SeenCheckpoint`], so a witness records a checkpoint before it signs. It cannot
//! contradict itself even if it forgets its signatures.

use super::checkpoint::{Checkpoint, decimal, hash_line};
use super::note::{KeyName, NOTE_BYTES_MAX, Note, NoteError, SignatureLine};
use crate::merkle::Hash;
use crate::proof::verify_consistency;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::bound::FreeText;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum length of a consistency proof.
pub const PROOF_HASHES_MAX: usize = 63;
/// Room for a note and a proof with 45 bytes per line.
pub const SUBMISSION_BYTES_MAX: usize = NOTE_BYTES_MAX + (4 << 10);

/// An unverified `add-checkpoint` request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// The size that the sender expects the witness to have recorded; 0 for none.
    pub old: u64,
    /// The consistency proof from `old` to the checkpoint in `note`.
    pub proof: Vec<Hash>,
    pub note: Note,
}

quorate_core::numbered! {
    /// Why a witness does not cosign, with the HTTP status that the standard assigns.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
    pub enum WitnessRefusal {
        /// Status 400.
        #[error("not a request for a cosignature: {0}")]
        Form(#[serde(with = "FreeText")] String) = 1,
        /// Status 400.
        #[error("the old size {old} is above the checkpoint's {size}: a log does not shrink")]
        Shrunk { old: u64, size: u64 } = 2,
        /// Status 404.
        #[error("no log of this name is witnessed here")]
        UnknownLog = 3,
        /// Status 403.
        #[error("the log's key did not sign this checkpoint")]
        Signature = 4,
        /// Status 409. `seen` is 0 if no checkpoint was recorded.
        #[error("the newest checkpoint that was recorded here has {seen} entries")]
        OldSize { seen: u64 } = 5,
        /// Status 409. The log signed both roots, which proves a fork.
        #[error("another root was recorded here for {size} entries: the log has two histories")]
        TwoRoots { size: u64 } = 6,
        /// Status 422.
        #[error("inconsistent with the checkpoint recorded here: {0}")]
        Proof(#[serde(with = "FreeText")] String) = 7,
        /// Only another custodian can answer this.
        #[error("the witness refuses for a reason that this version does not know")]
        Unrecognised = 0,
    }
    unknown => Self::Unrecognised;
}

/// The newest checkpoint of a log that a witness has recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenCheckpoint {
    pub size: u64,
    pub root: Hash,
    /// When it was recorded, in Unix seconds.
    pub time_s: u64,
}

impl SeenCheckpoint {
    /// Cosigns `note`, or returns `None` if its size or root differs from the recorded one.
    pub fn cosign(&self, note: &Note, name: &KeyName, key: &SigningKey) -> Option<SignatureLine> {
        let stated = Checkpoint::parse(note.text()).ok()?;
        let same = (stated.size, stated.root) == (self.size, self.root);
        same.then(|| note.cosign(name, key, self.time_s))
    }
}

/// Decides whether `new` may replace `seen`. The caller has verified the log's signature.
pub fn decide_checkpoint(
    seen: Option<&SeenCheckpoint>,
    old: u64,
    proof: &[Hash],
    new: &Checkpoint,
) -> Result<(), WitnessRefusal> {
    let size = new.size;
    if old > size {
        return Err(WitnessRefusal::Shrunk { old, size });
    }
    let have = seen.map_or(0, |s| s.size);
    if old != have {
        return Err(WitnessRefusal::OldSize { seen: have });
    }
    match seen {
        Some(seen) if seen.size == size && seen.root != new.root => {
            Err(WitnessRefusal::TwoRoots { size })
        }
        Some(seen) => verify_consistency(old, &seen.root, size, &new.root, proof)
            .map_err(|e| WitnessRefusal::Proof(e.to_string())),
        None if proof.is_empty() => Ok(()),
        None => Err(WitnessRefusal::Proof("the first proof must be empty".into())),
    }
}

impl Submission {
    pub fn parse(bytes: &[u8]) -> Result<Self, WitnessRefusal> {
        let form = |what: &str| WitnessRefusal::Form(what.to_owned());
        if bytes.len() > SUBMISSION_BYTES_MAX {
            return Err(form("over 260 KiB"));
        }
        let at = bytes.windows(2).position(|w| w == b"\n\n");
        let at = at.ok_or_else(|| form("no empty line before the checkpoint"))?;
        let header = std::str::from_utf8(&bytes[..at]).map_err(|_| form("not UTF-8"))?;
        let mut lines = header.split('\n');
        let old = lines.next().and_then(|l| decimal(l.strip_prefix("old ")?));
        let old = old.ok_or_else(|| form("its first line is not `old` and a size"))?;
        let mut proof = Vec::new();
        for line in lines {
            if proof.len() == PROOF_HASHES_MAX {
                return Err(form("a proof of over 63 hashes"));
            }
            let hash = hash_line(line);
            proof.push(hash.ok_or_else(|| form("a line of the proof is not 32 bytes in base64"))?);
        }
        let note = Note::parse(&bytes[at + 2..]);
        let note = note.map_err(|e: NoteError| WitnessRefusal::Form(e.to_string()))?;
        Ok(Self { old, proof, note })
    }
}

impl fmt::Display for Submission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "old {}", self.old)?;
        for hash in &self.proof {
            writeln!(f, "{}", STANDARD.encode(hash))?;
        }
        write!(f, "\n{}", self.note)
    }
}
