//! The approval of a new device on an old one: the code that both show, and the relay between them.
//!
//! The code is a short authenticated string (Vaudenay, CRYPTO 2005). The new device commits to its
//! nonce before it sees the approver's, so a relay cannot search for a key with the same code.

use crate::api::{Bytes32, Pairing, PairingState, Pairings};
use crate::names;
use crate::refusal::{Refusal, SignInCode};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AccountPayload, device_id};
use quorate_core::crypto::labels::{PAIRING_CODE, PAIRING_COMMITMENT};
use quorate_core::types::{AccountId, DeviceId, PublicKey, WallMs};
use std::collections::BTreeMap;

const REQUESTS_MAX: usize = 5;
const REQUESTS_PERIOD_MS: u64 = 10 * 60_000;
/// An `add_device` with one signature has about 600 bytes.
const STATEMENT_BYTES_MAX: usize = 2_048;

/// Commits the new device to its nonce.
pub fn commitment(public: &PublicKey, nonce: &Bytes32) -> Bytes32 {
    Bytes32(blake3::derive_key(PAIRING_COMMITMENT, &[device_id(public).0, nonce.0].concat()))
}

/// Returns the code that both devices show, such as `0123 4567`.
pub fn code(
    account: &AccountId,
    public: &PublicKey,
    nonce: &Bytes32,
    approver_nonce: &Bytes32,
) -> String {
    let input = [account.0, device_id(public).0, nonce.0, approver_nonce.0].concat();
    let digest = blake3::derive_key(PAIRING_CODE, &input);
    let number = u64::from_be_bytes(digest.as_chunks().0[0]) % 100_000_000;
    format!("{:04} {:04}", number / 10_000, number % 10_000)
}

/// Returns the text of the new device's QR code.
pub fn qr_text(account: &AccountId, device: &DeviceId) -> String {
    format!("quorate-pair:1:{account}:{device}")
}

/// Reverses [`qr_text`].
pub fn read_qr_text(text: &str) -> Option<(AccountId, DeviceId)> {
    let (account, device) = text.trim().strip_prefix("quorate-pair:1:")?.split_once(':')?;
    Some((account.parse().ok()?, device.parse().ok()?))
}

#[derive(Default)]
struct Board {
    pairings: Vec<Pairing>,
    requested_ms: Vec<WallMs>,
}

/// The open requests of all accounts. The caller authorises each call.
#[derive(Default)]
pub struct Relay(BTreeMap<AccountId, Board>);

fn at_step(is_due: bool) -> Result<(), Refusal> {
    SignInCode::PairingState.unless(is_due, "the pairing is at another step")
}

impl Relay {
    /// Forgets expired requests.
    pub fn expire(&mut self, now_ms: WallMs) {
        self.0.retain(|_, board| {
            board.pairings.retain(|p| now_ms < p.expires_ms);
            board.requested_ms.retain(|at_ms| now_ms < at_ms + REQUESTS_PERIOD_MS);
            !board.pairings.is_empty() || !board.requested_ms.is_empty()
        });
    }

    /// Opens a request. It replaces one of the same device with another commitment.
    pub fn request(
        &mut self,
        account: AccountId,
        (public, commitment): (PublicKey, Bytes32),
        label: Option<&str>,
        (now_ms, expires_ms): (WallMs, WallMs),
    ) -> Result<Pairing, Refusal> {
        let label = label.map(names::display_name).transpose()?;
        let Board { pairings, requested_ms } = self.0.entry(account).or_default();
        let is_same = |p: &&Pairing| (p.public, p.commitment) == (public, commitment);
        if let Some(same) = pairings.iter().find(is_same) {
            return Ok(same.clone());
        }
        requested_ms.retain(|at_ms| now_ms < at_ms + REQUESTS_PERIOD_MS);
        if requested_ms.len() >= REQUESTS_MAX {
            let refusal = SignInCode::RateLimited.because("too many requests to add a device");
            return Err(refusal.retry(requested_ms[0] + REQUESTS_PERIOD_MS - now_ms));
        }
        requested_ms.push(now_ms);
        pairings.retain(|p| p.public != public);
        let pairing = Pairing {
            device: device_id(&public),
            public,
            label,
            commitment,
            expires_ms,
            state: PairingState::Requested,
            approver_nonce: None,
            nonce: None,
            statement: None,
        };
        pairings.push(pairing.clone());
        Ok(pairing)
    }

    /// Lists an account's requests, or `only` that of one device.
    pub fn list(&self, account: &AccountId, only: Option<DeviceId>, now_ms: WallMs) -> Pairings {
        let all = self.0.get(account).into_iter().flat_map(|board| &board.pairings);
        let shown = all.filter(|p| now_ms < p.expires_ms && only.is_none_or(|d| d == p.device));
        let pairings: Vec<_> = shown.cloned().collect();
        let hash = blake3::hash(&serde_json::to_vec(&pairings).expect("pairings serialise"));
        // JavaScript's numbers have 53 bits.
        Pairings { version: u64::from_be_bytes(hash.as_bytes().as_chunks().0[0]) >> 16, pairings }
    }

    /// Applies one step to the request of `device`.
    pub fn step(
        &mut self,
        account: &AccountId,
        device: DeviceId,
        step: Step,
        now_ms: WallMs,
    ) -> Result<Pairing, Refusal> {
        let mut all = self.0.get_mut(account).into_iter().flat_map(|board| &mut board.pairings);
        let found = all.find(|p| p.device == device && now_ms < p.expires_ms);
        let p = found.ok_or_else(|| SignInCode::NotFound.because("this device has no request"))?;
        match step {
            Step::Reject => (p.state, p.statement) = (PairingState::Rejected, None),
            _ if p.state == PairingState::Rejected => at_step(false)?,
            Step::Answer(nonce) if p.approver_nonce == Some(nonce) => {}
            Step::Answer(nonce) => {
                at_step(p.state == PairingState::Requested)?;
                (p.state, p.approver_nonce) = (PairingState::Answered, Some(nonce));
            }
            Step::Reveal(nonce) if p.nonce == Some(nonce) => {}
            Step::Reveal(nonce) => {
                at_step(p.state == PairingState::Answered)?;
                let opens = commitment(&p.public, &nonce) == p.commitment;
                SignInCode::Malformed.unless(opens, "the nonce does not match the commitment")?;
                (p.state, p.nonce) = (PairingState::Revealed, Some(nonce));
            }
            Step::Approve(statement) => {
                let what = "the statement must add this device to this account";
                SignInCode::Statement.unless(adds(&statement, account, &p.public), what)?;
                (p.state, p.statement) = (PairingState::Approved, Some(statement));
            }
        }
        Ok(p.clone())
    }

    /// Removes the request of a device that the service has signed for.
    pub fn finish(&mut self, account: &AccountId, public: &PublicKey) {
        if let Some(board) = self.0.get_mut(account) {
            board.pairings.retain(|p| p.public != *public);
        }
    }
}

/// What one of the two devices does with a request.
#[derive(Clone, Debug)]
pub enum Step {
    Answer(Bytes32),
    Reveal(Bytes32),
    Approve(Envelope),
    Reject,
}

fn adds(statement: &Envelope, account: &AccountId, device: &PublicKey) -> bool {
    let Ok(AccountPayload::Statement(s)) = statement.read("statement") else { return false };
    serde_json::to_vec(statement).is_ok_and(|bytes| bytes.len() <= STATEMENT_BYTES_MAX)
        && s.account == *account
        && matches!(s.change, AccountChange::AddDevice { public, .. } if public == *device)
}
