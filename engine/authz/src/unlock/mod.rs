//! Unlocking a node's root key: key slots, providers and ceremonies.
//!
//! ```text
//!  passphrase ─ Argon2id ─┐
//!  shares ── combine ─────┤                 ┌─ slot "main"      ─┐
//!  key file ──────────────┼─▶ unlock key ─▶ │  root, sealed      ├─▶ root ─▶ key versions
//!  token or command ──────┘                 └─ slot "emergency" ─┘
//! ```
//!
//! For each slot, a [`SlotTable`] stores the provider's parameters, the public part of the unlock
//! key, and the root key sealed to it. [`Gathering`] collects the holders' shares to open a slot.
//! [`Rekey`] issues new shares. Callers supply time, randomness and all I/O.

mod ceremony;
mod kinds;
mod passphrase;
mod share;
mod slot;
mod tree;

pub use {ceremony::*, kinds::*, passphrase::*, share::*, slot::*, tree::*};

use quorate_core::crypto::keyslot::KeyslotError;
use quorate_core::types::{CustodianId, Secret};

const COUNTS_AS_KEY_FILE: &str =
    "so it counts as a key file, which the descriptor does not allow; see docs/operations/keys.md";

/// Why a provider gives no unlock key, or makes no slot. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProviderError {
    #[error("slot {slot} is opened by {needs}, not by {given}")]
    OtherProvider { slot: CustodianId, needs: &'static str, given: &'static str },
    #[error(transparent)]
    Passphrase(#[from] KeyslotError),
    #[error("token {token:?} through {module}: {cause}; check keys.pkcs11 in the configuration")]
    Token { token: String, module: String, cause: String },
    #[error("`{program} {verb}` failed: {cause}; try it by hand as docs/operations/keys.md says")]
    Command { program: String, verb: &'static str, cause: String },
    /// The key file or the random generator failed.
    #[error("{0}")]
    System(String),
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error("{path} comes from a disk, {COUNTS_AS_KEY_FILE}")]
    CredentialOnDisk { path: String },
    #[error("the key command works without its credential, {COUNTS_AS_KEY_FILE}")]
    CredentialUnused,
    #[error("the new key slot is not used, because its provider cannot open it again: {0}")]
    NewSlotDoesNotOpen(String),
}

impl ProviderError {
    /// Says that the provider `given` does not open `slot`.
    pub fn other_provider(slot: &SlotPublic, given: &'static str) -> Self {
        Self::OtherProvider { slot: slot.name.clone(), needs: slot.provider.as_str(), given }
    }
}

/// A source of unlock keys, such as a passphrase, a key file or a token.
pub trait KeyProvider {
    /// Returns the unlock key of `slot`.
    fn unlock_key(&self, slot: &SlotPublic) -> Result<Secret<32>, ProviderError>;
}

/// Quotes the command with which an officer proposes `action`, for a hint.
pub fn propose_command(custodian: &str, action: &str) -> String {
    format!("`quorate officer propose {custodian} --key FILE --reason TEXT {action}`")
}

/// Says how a key slot that waits for the officers comes into use.
pub fn approval_steps(custodian: &str, slot: &str, fingerprint: &str) -> String {
    let propose = propose_command(custodian, &format!("approve-slot {slot} {fingerprint}"));
    let sync =
        format!("`quorate custodian keys sync-slot {custodian} --slot {slot} --reason TEXT`");
    format!("the officers decide {propose}; then an operator runs {sync}")
}

/// Says which companies allow key files, if any do.
pub fn key_file_notice<'a>(companies: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let names = Vec::from_iter(companies.into_iter().map(String::as_str)).join(", ");
    (!names.is_empty())
        .then(|| format!("key files are allowed at {names}, so a stolen disk may have their keys"))
}

#[cfg(test)]
mod tests;
