//! Logins in progress: from a device's `start`, through the provider, to its proof.
//!
//! ```text
//!  start ─▶ Flow ─▶ provider ─▶ Ticket ─▶ redeem ─▶ Proof
//!  start ─▶ Poll;  Flow ─▶ provider ─▶ Ticket ─▶ confirm with the code ─▶ redeem of Poll ─▶ Proof
//! ```
//!
//! Each step is sealed and travels with the caller, so the service remembers nothing until a
//! provider has vouched for somebody. The key exists only in memory: after a restart, no ticket
//! can be used a second time, because none opens.
//!
//! A device gets its ticket by a redirect to a listed app or to loopback. If it polled for the
//! result, anybody could collect the login of a victim who opens their link. Only the login with a
//! code polls, after a warning. The person types that code after the login, because a hostile
//! service could fill in any earlier form.

use crate::api::{Login, Suggested};
use crate::refusal::{Refusal, SignInCode};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use quorate_core::crypto::labels::SIGN_IN_SEAL;
use quorate_core::types::{Nonce, PublicKey, Secret, WallMs, codec};
use rand_core::CryptoRng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Time to log in at the provider.
pub const FLOW_LIFE_MS: u64 = 10 * 60_000;
pub const TICKET_LIFE_MS: u64 = 2 * 60_000;
/// How long a login counts as fresh.
pub const PROOF_LIFE_MS: u64 = 15 * 60_000;
const POLL_PAUSE_MS: u64 = 2_000;
/// Crockford's base32.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// A code has 50 random bits, followed by two characters that detect a typing error.
const CODE_RANDOM_CHARS: usize = 10;

/// Who gets the result of a login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recipient {
    /// The device, by a redirect of the browser.
    Redirect { device: PublicKey, return_to: String, state: Option<String> },
    /// The device whose code the person types after the login, so that no link can supply it.
    Code,
}

/// A login that has begun. Sealed, it is the `state` of RFC 6749.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    id: Nonce,
    pub provider: String,
    pub recipient: Recipient,
    pub expires_ms: WallMs,
}

/// A login that a provider has vouched for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub login: Login,
    pub suggested: Suggested,
}

/// A fresh login of one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    pub device: PublicKey,
    pub login: Login,
    /// Whether it came by a code. Nothing then shows that the device is the person's.
    pub by_code: bool,
    pub expires_ms: WallMs,
}

#[derive(Serialize, Deserialize)]
enum Sealed {
    Flow(Flow),
    Ticket { flow: Flow, identity: Identity, expires_ms: WallMs },
    Poll { device: PublicKey, code: String, expires_ms: WallMs },
    Proof(Proof),
}

pub struct LoginDesk {
    key: Secret<32>,
    /// Flows whose ticket was used, by when they expire.
    used: BTreeSet<(WallMs, Nonce)>,
    /// By code: when it expires, and the identity until the device has fetched it.
    confirmed: BTreeMap<String, (WallMs, Option<Identity>)>,
}

impl LoginDesk {
    pub fn new(rng: &mut impl CryptoRng) -> Self {
        Self { key: Secret::generate(rng), used: BTreeSet::new(), confirmed: BTreeMap::new() }
    }

    fn derive(&self, purpose: &str, input: &[u8]) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key(SIGN_IN_SEAL);
        hasher.update(self.key.expose()).update(purpose.as_bytes()).update(&[0]).update(input);
        hasher.finalize().into()
    }

    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&self.derive("seal", &[]).into())
    }

    fn seal(&self, value: &Sealed, rng: &mut impl CryptoRng) -> String {
        let mut nonce = [0; 24];
        rng.fill_bytes(&mut nonce);
        let payload = Payload { msg: &codec::encode(1, value), aad: &[] };
        let body = self.cipher().encrypt(&nonce.into(), payload).expect("the value is short");
        URL_SAFE_NO_PAD.encode([&nonce[..], &body].concat())
    }

    fn open<T: DeserializeOwned>(&self, text: &str) -> Option<T> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, msg) = bytes.split_first_chunk::<24>()?;
        let plain = self.cipher().decrypt(&(*nonce).into(), Payload { msg, aad: &[] }).ok()?;
        codec::decode("sealed value", 1, &plain).ok()
    }

    /// Begins a login. Returns it with its `state`.
    pub fn begin(
        &self,
        provider: &str,
        recipient: Recipient,
        now_ms: WallMs,
        rng: &mut impl CryptoRng,
    ) -> (Flow, String) {
        let mut id = Nonce::default();
        rng.fill_bytes(&mut id.0);
        let expires_ms = now_ms + FLOW_LIFE_MS;
        let flow = Flow { id, provider: provider.to_owned(), recipient, expires_ms };
        (flow.clone(), self.seal(&Sealed::Flow(flow), rng))
    }

    /// Opens a `state`. The flow may have expired.
    pub fn flow(&self, state: &str) -> Option<Flow> {
        let Sealed::Flow(flow) = self.open(state)? else { return None };
        Some(flow)
    }

    /// Returns the OpenID Connect nonce and the PKCE verifier. Both depend on the recipient.
    pub fn nonce_and_verifier(&self, flow: &Flow) -> [String; 2] {
        let bytes = codec::encode(1, flow);
        ["nonce", "verifier"].map(|purpose| URL_SAFE_NO_PAD.encode(self.derive(purpose, &bytes)))
    }

    /// Makes the ticket of a login that the provider has vouched for.
    pub fn ticket(
        &self,
        flow: Flow,
        identity: Identity,
        now_ms: WallMs,
        rng: &mut impl CryptoRng,
    ) -> String {
        let expires_ms = now_ms.min(flow.expires_ms) + TICKET_LIFE_MS;
        self.seal(&Sealed::Ticket { flow, identity, expires_ms }, rng)
    }

    fn with_check(&self, random: &str) -> String {
        let check = self.derive("code", random.as_bytes());
        let all = format!("{random}{}", base32(&check[..2]));
        format!("{}-{}-{}", &all[..4], &all[4..8], &all[8..])
    }

    /// Makes a code for a device without a browser, and the ticket that the device polls with.
    pub fn code(
        &self,
        device: PublicKey,
        now_ms: WallMs,
        rng: &mut impl CryptoRng,
    ) -> (String, String) {
        let mut random = [0; CODE_RANDOM_CHARS];
        rng.fill_bytes(&mut random);
        let (code, expires_ms) = (self.with_check(&base32(&random)), now_ms + FLOW_LIFE_MS);
        (code.clone(), self.seal(&Sealed::Poll { device, code, expires_ms }, rng))
    }

    /// Reads a code that a person has typed.
    pub fn read_code(&self, typed: &str) -> Option<String> {
        let normal = |c: char| match c.to_ascii_uppercase() {
            'O' => '0',
            'I' | 'L' => '1',
            other => other,
        };
        let typed: String = typed.chars().filter(char::is_ascii_alphanumeric).map(normal).collect();
        let code = self.with_check(typed.get(..CODE_RANDOM_CHARS)?);
        (code.replace('-', "") == typed).then_some(code)
    }

    fn use_once(&mut self, flow: &Flow, now_ms: WallMs) -> Result<(), Refusal> {
        self.used = self.used.split_off(&(now_ms, Nonce::default()));
        let is_new = self.used.insert((flow.expires_ms + TICKET_LIFE_MS, flow.id));
        SignInCode::Ticket.unless(is_new, "the ticket was used already")
    }

    /// Gives a login to the device that shows `code`, a result of [`Self::read_code`].
    pub fn confirm(&mut self, ticket: &str, code: &str, now_ms: WallMs) -> Result<(), Refusal> {
        let Some(Sealed::Ticket { flow, identity, expires_ms }) = self.open(ticket) else {
            return Err(invalid_ticket());
        };
        if flow.recipient != Recipient::Code || expires_ms <= now_ms {
            return Err(invalid_ticket());
        }
        self.use_once(&flow, now_ms)?;
        self.confirmed.retain(|_, (until_ms, _)| now_ms < *until_ms);
        SignInCode::Ticket
            .unless(!self.confirmed.contains_key(code), "the code was used already")?;
        self.confirmed.insert(code.to_owned(), (now_ms + FLOW_LIFE_MS, Some(identity)));
        Ok(())
    }

    /// Uses up a ticket of `caller`.
    pub fn redeem(
        &mut self,
        ticket: &str,
        caller: PublicKey,
        now_ms: WallMs,
    ) -> Result<(Proof, Suggested), Refusal> {
        let (Identity { login, suggested }, by_code) = match self.open(ticket) {
            Some(Sealed::Ticket { flow, identity, expires_ms })
                if now_ms < expires_ms
                    && matches!(flow.recipient, Recipient::Redirect { device, .. } if device == caller) =>
            {
                self.use_once(&flow, now_ms)?;
                (identity, false)
            }
            Some(Sealed::Poll { device, code, expires_ms })
                if now_ms < expires_ms && device == caller =>
            {
                let pending = SignInCode::Pending.because("the code is not confirmed yet");
                let (_, identity) =
                    self.confirmed.get_mut(&code).ok_or(pending.retry(POLL_PAUSE_MS))?;
                (identity.take().ok_or_else(invalid_ticket)?, true)
            }
            _ => return Err(invalid_ticket()),
        };
        let expires_ms = now_ms + PROOF_LIFE_MS;
        Ok((Proof { device: caller, login, by_code, expires_ms }, suggested))
    }

    pub fn seal_proof(&self, proof: Proof, rng: &mut impl CryptoRng) -> String {
        self.seal(&Sealed::Proof(proof), rng)
    }

    /// Opens a proof of `caller` that has not expired.
    pub fn login(&self, proof: &str, caller: PublicKey, now_ms: WallMs) -> Option<Proof> {
        let Sealed::Proof(proof) = self.open(proof)? else { return None };
        (proof.device == caller && now_ms < proof.expires_ms).then_some(proof)
    }
}

fn invalid_ticket() -> Refusal {
    SignInCode::Ticket.because("the ticket is invalid, expired, used, or of another device")
}

/// Writes the low five bits of each byte.
fn base32(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte & 31)])).collect()
}
