//! Possession: an auditor names keys, and a custodian opens the shares that it has of them.
//!
//! ```text
//!  auditor ── nonce, keys ──▶ log entry (who, how many, hash of what was asked)
//!     ▲                           │ committed
//!     │                           ▼
//!     └── signed answer ◀── each share unwrapped, compared with its commitment, forgotten
//! ```
//!
//! No share leaves. For each whole one the answer has a *proof*, which takes the
//! share itself and the auditor's nonce; what a custodian keeps beside the share
//! does not give it. An auditor cannot check a proof: it has no shares. A home
//! that opens the same key through a release can, and chats of the auditor's own
//! that look like any other are how a custodian that makes proofs up is caught.

use crate::leader::{Place, WrappingKeys, open_row};
use crate::state::rows::ShareRow;
use crate::state::view::Held;
use quorate_core::crypto::labels;
use quorate_core::crypto::sign::{self, SigningKey};
use quorate_core::planted::planted;
use quorate_core::sharing::possession;
use quorate_core::types::codec;
use quorate_core::types::{AuditorId, CustodianId, DeploymentId, KeyId, Secret, Share, WallMs};
use quorate_log::{EntryRef, HexBytes};
use quorate_protocol::peer::KEYS_PER_REQUEST_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Largest body of a question, in bytes: 256 keys as JSON, and the nonce.
pub const POSSESSION_BODY_BYTES_MAX: usize = 16 << 10;
const SIGNED_VERSION: u8 = 1;

/// What an auditor asks: `POST /possession`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PossessionAsked {
    /// Random, and told to nobody before.
    pub nonce: HexBytes<32>,
    /// 1 to [`KEYS_PER_REQUEST_MAX`], each once.
    pub keys: Vec<KeyId>,
}

impl PossessionAsked {
    /// What the log entry has of it.
    pub fn hash(&self) -> [u8; 32] {
        asked_hash(&self.nonce, self.keys.iter())
    }

    /// Whether it can be answered.
    ///
    /// # Errors
    /// What is wrong, in words.
    pub fn check(&self) -> Result<(), String> {
        let n = self.keys.len();
        if !(1..=KEYS_PER_REQUEST_MAX).contains(&n) {
            return Err(format!("{n} keys, 1 to {KEYS_PER_REQUEST_MAX} are allowed"));
        }
        let distinct: BTreeSet<_> = self.keys.iter().collect();
        match distinct.len() == n {
            true => Ok(()),
            false => Err("a key stands in it twice".into()),
        }
    }
}

fn asked_hash<'a>(nonce: &HexBytes<32>, keys: impl Iterator<Item = &'a KeyId>) -> [u8; 32] {
    let fields = (nonce.0, keys.collect::<Vec<_>>());
    blake3::derive_key(labels::POSSESSION_ASKED, &codec::encode(SIGNED_VERSION, &fields))
}

/// What a custodian found under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Found {
    /// A share that opens and fits its commitment.
    Whole,
    /// A share that does not.
    Damaged,
    /// Nothing, and no word of a destruction.
    Missing,
    /// The mark of a share that was destroyed.
    Destroyed,
}

/// One key of an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShareFound {
    /// The dealing.
    pub key: KeyId,
    /// What is there.
    pub found: Found,
    /// [`possession`] of a whole share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<HexBytes<32>>,
    /// The log entry that destroyed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destroyed: Option<u64>,
}

/// A custodian's signed answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PossessionAnswer {
    /// Who.
    pub custodian: CustodianId,
    /// Whom it answers.
    pub auditor: AuditorId,
    /// As it was asked.
    pub nonce: HexBytes<32>,
    /// The entry of its log that records the question.
    pub entry: u64,
    /// Entry time.
    pub time_ms: WallMs,
    /// One for each key, in the order asked.
    pub shares: Vec<ShareFound>,
    /// Ed25519 by the custodian's log key.
    pub signature: HexBytes<64>,
}

impl PossessionAnswer {
    /// Signs what was found, after `entry` was committed.
    pub fn sign(
        deployment: &DeploymentId,
        custodian: CustodianId,
        (auditor, asked): (AuditorId, &PossessionAsked),
        entry: &EntryRef,
        shares: Vec<ShareFound>,
        log_key: &SigningKey,
    ) -> Self {
        let mut out = Self {
            custodian,
            auditor,
            nonce: asked.nonce,
            entry: entry.index,
            time_ms: entry.time_ms,
            shares,
            signature: HexBytes([0; 64]),
        };
        out.signature = HexBytes(log_key.sign(&out.signed_bytes(deployment)));
        out
    }

    /// Whether the custodian with this log key said so.
    pub fn is_by(&self, deployment: &DeploymentId, log_key: &[u8; 32]) -> bool {
        let bytes = self.signed_bytes(deployment);
        sign::verify(log_key, &bytes, &self.signature.0).is_ok()
    }

    /// Whether it answers this question, key by key.
    pub fn answers(&self, asked: &PossessionAsked) -> bool {
        self.nonce == asked.nonce && self.shares.iter().map(|s| &s.key).eq(&asked.keys)
    }

    /// The hash of the question that it answers, as the log entry has it.
    pub fn asked_hash(&self) -> [u8; 32] {
        asked_hash(&self.nonce, self.shares.iter().map(|s| &s.key))
    }

    fn signed_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let share = |s: &ShareFound| (s.key, s.found, s.proof.map(|p| p.0), s.destroyed);
        let shares: Vec<_> = self.shares.iter().map(share).collect();
        let fields = (
            deployment,
            &self.custodian,
            self.auditor,
            self.nonce.0,
            self.entry,
            self.time_ms,
            shares,
        );
        let mut out = labels::SIGN_POSSESSION.as_bytes().to_vec();
        out.push(0);
        out.extend(codec::encode(SIGNED_VERSION, &fields));
        out
    }
}

/// See [`Command::CheckPossession`](crate::Command::CheckPossession).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckPossession {
    /// Whose token the leader verified; whether it is admitted is decided in `apply`.
    pub auditor: AuditorId,
    /// [`PossessionAsked::hash`].
    pub asked: [u8; 32],
    /// How many keys, at most [`KEYS_PER_REQUEST_MAX`].
    pub keys: u32,
}

/// With the planted bug, what a custodian has that kept its notes and lost its share.
fn noted(row: &ShareRow) -> Option<Share> {
    let lies = planted("possession-from-notes");
    lies.then(|| Secret::from_slice(&row.commitment).map(Share))?
}

/// Opens what stands under each key, one share after the other, and forgets it.
pub fn look_for(
    place: &Place,
    keys: &dyn WrappingKeys,
    nonce: &HexBytes<32>,
    held: &[(KeyId, Held)],
) -> Vec<ShareFound> {
    let one = |(key, held): &(KeyId, Held)| {
        let (found, proof, destroyed) = match held {
            Held::Nothing => (Found::Missing, None, None),
            Held::Tombstone(stone) => (Found::Destroyed, None, Some(stone.entry)),
            Held::Share(row) => match open_row(place, keys, key, row).or_else(|| noted(row)) {
                None => (Found::Damaged, None, None),
                Some(share) => {
                    let proof = possession(&nonce.0, key, &place.custodian, &share);
                    (Found::Whole, Some(HexBytes(proof)), None)
                }
            },
        };
        ShareFound { key: *key, found, proof, destroyed }
    };
    held.iter().map(one).collect()
}

/// Whether a share opens and fits its commitment: what a custodian asks itself.
pub fn is_whole(place: &Place, keys: &dyn WrappingKeys, key: &KeyId, row: &ShareRow) -> bool {
    open_row(place, keys, key, row).is_some()
}
