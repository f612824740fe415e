//! Inclusion proofs as files (C2SP tlog-proof), which can be verified offline.

use super::checkpoint::{decimal, hash_line};
use super::note::{NOTE_BYTES_MAX, Note, NoteError};
use super::policy::{TlogPolicy, TrustError, TrustedCheckpoint};
use crate::merkle::Hash;
use crate::proof::{ProofError, verify_inclusion};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_core::refusal::require;
use std::fmt;

pub const TLOG_PROOF_BYTES_MAX: usize = NOTE_BYTES_MAX + (64 << 10);
/// No tree has more levels.
const PATH_MAX: usize = 64;
const FIRST_LINE: &str = "c2sp.org/tlog-proof@v1";

/// A proof that an entry is in a log. Untrusted until [`TlogProof::verify`] succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlogProof {
    /// Application data, which the proof does not authenticate.
    pub extra: Option<Vec<u8>>,
    pub index: u64,
    /// The audit path, from the leaf up.
    pub path: Vec<Hash>,
    pub checkpoint: Note,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlogProofError {
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error(transparent)]
    Proof(#[from] ProofError),
}

impl TlogProof {
    pub fn parse(bytes: &[u8]) -> Result<Self, NoteError> {
        let form = NoteError::Form;
        require(bytes.len() <= TLOG_PROOF_BYTES_MAX, form("a proof over 320 KiB"))?;
        let text = std::str::from_utf8(bytes).map_err(|_| form("a proof is not UTF-8"))?;
        let (header, note) =
            text.split_once("\n\n").ok_or(form("no empty line before the proof's checkpoint"))?;
        let mut lines = header.split('\n').peekable();
        if lines.next() != Some(FIRST_LINE) {
            return Err(form("a proof does not begin with c2sp.org/tlog-proof@v1"));
        }
        let extra = match lines.peek().and_then(|l| l.strip_prefix("extra ")) {
            None => None,
            Some(data) => {
                let data = STANDARD.decode(data);
                lines.next();
                Some(data.map_err(|_| form("a proof's extra data is not base64"))?)
            }
        };
        let index = lines.next().and_then(|l| l.strip_prefix("index "));
        let index = index.and_then(decimal).ok_or(form("a proof without an index"))?;
        let path: Option<Vec<Hash>> = lines.map(hash_line).collect();
        let path = path.ok_or(form("a proof's hash is not 32 bytes in base64"))?;
        require(path.len() <= PATH_MAX, form("a proof of over 64 hashes"))?;
        let checkpoint = Note::parse(note.as_bytes())?;
        Ok(Self { extra, index, path, checkpoint })
    }

    /// Checks that `leaf` is in the log. See [`TlogPolicy::verify`] for `now`.
    pub fn verify(
        &self,
        leaf: &Hash,
        policy: &TlogPolicy,
        now: Option<(u64, u64)>,
    ) -> Result<TrustedCheckpoint, TlogProofError> {
        let trusted = policy.verify(&self.checkpoint, now)?;
        let (size, root) = (trusted.checkpoint.size, &trusted.checkpoint.root);
        verify_inclusion(leaf, self.index, size, &self.path, root)?;
        Ok(trusted)
    }
}

impl fmt::Display for TlogProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{FIRST_LINE}")?;
        if let Some(extra) = &self.extra {
            writeln!(f, "extra {}", STANDARD.encode(extra))?;
        }
        writeln!(f, "index {}", self.index)?;
        for hash in &self.path {
            writeln!(f, "{}", STANDARD.encode(hash))?;
        }
        write!(f, "\n{}", self.checkpoint)
    }
}
