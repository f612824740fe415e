//! Pure functions that the leader runs with its secret keys, before and after a proposal.
//!
//! ```text
//! store:    sealed by the home ─ unseal, check, wrap ─▶ command
//! release:  Committed<ReleaseGranted> ─ unwrap, check, seal to the lease key ─▶ reply with a receipt
//! ```
//!
//! - No plaintext share leaves this module and its children, or is proposed.
//! - A share is stored, released or rewrapped only if it matches its commitment.
//! - A released share is sealed to the lease key that the log entry names, and to no other.
//! - A refusal without a log entry gets no signed receipt.

pub(crate) mod departure;
pub(crate) mod moves;
mod planted;
pub(crate) mod relayed;
pub(crate) mod share_checks;
pub(crate) mod time;

use crate::command::reply::{Applied, Committed, Effect, Granted, ReleaseGranted};
use crate::command::{
    Abandon, Command, Erase, MandateRelease, OrderRelease, Release, RewrapItem, StoreItem,
    StoreShares, Wrapped,
};
use crate::state::erasure::{ErasePlan, EraseStep};
use crate::state::homes::first_foreign_key;
use crate::state::rows::ShareRow;
use crate::state::standings::Rows;
use quorate_authz::AuthorisedPeer;
use quorate_authz::grant::{GRANT_BYTES_MAX, GrantHash, KnownGrants};
use quorate_authz::standing::DeviceStanding;
use quorate_core::crypto::labels;
use quorate_core::crypto::seal::{
    ENCAPSULATED_LEN, Place, Receiver, RecipientKey, RecipientPublic, ReleaseBinding, SEALED_LEN,
    SealError, Sender, ShareBinding, deal_info, release_info,
};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::crypto::wrap::{unwrap, wrap};
use quorate_core::sharing::commitment_holds;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{
    AccountId, CustodianId, DeploymentId, DeviceId, EPOCHS_MAX, EpochNo, HomeId, KeyEpoch, KeyId,
    NodeId, Share, WallMs, WrappingKey,
};
use quorate_protocol::erasure::{EraseOutcome, EraseRequest};
use quorate_protocol::peer::{
    AbandonRequest, KEYS_PER_REQUEST_MAX, KeyRef, MandateReleaseRequest, OrderReleaseRequest,
    Receipt, Refusal, ReleaseReply, ReleaseRequest, SealSession, SealedItem, ShareResult,
    StoreOutcome, StoreRequest,
};
use rand_core::CryptoRng;
use std::collections::BTreeSet;

/// The wrapping key versions a node has loaded.
pub trait WrappingKeys {
    fn wrapping_key(&self, version: u32) -> Option<&WrappingKey>;
}

/// A request that is invalid in any state. It is not proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("{0} keys in one request, 1 to {KEYS_PER_REQUEST_MAX} are allowed; split it")]
    Count(usize),
    #[error("key {0} occurs twice in one request")]
    Twice(KeyId),
    #[error("the request is for custodian {got}, this is {expected}")]
    OtherCustodian { got: CustodianId, expected: CustodianId },
    #[error("{what} of {got} bytes, {expected} expected")]
    Length { what: &'static str, got: usize, expected: usize },
    #[error("epoch {0} is too large, the numbers end below {EPOCHS_MAX}")]
    Epoch(EpochNo),
    #[error("a grant of {0} bytes, 1 to {GRANT_BYTES_MAX} are allowed")]
    GrantLength(usize),
    #[error("the lease key cannot be used: {0}")]
    LeaseKey(#[from] SealError),
    #[error("the request is not the one that was authorised")]
    NotTheAuthorised,
}

fn check_keys<'a>(keys: impl ExactSizeIterator<Item = &'a KeyId>) -> Result<(), RequestError> {
    if !(1..=KEYS_PER_REQUEST_MAX).contains(&keys.len()) {
        return Err(RequestError::Count(keys.len()));
    }
    let mut seen = BTreeSet::new();
    for key in keys {
        if !seen.insert(key) {
            return Err(RequestError::Twice(*key));
        }
    }
    Ok(())
}

fn length(what: &'static str, got: usize, expected: usize) -> Result<(), RequestError> {
    if got == expected { Ok(()) } else { Err(RequestError::Length { what, got, expected }) }
}

/// Refuses an epoch that no deletion statement could name.
fn check_epoch(epoch: KeyEpoch) -> Result<(), RequestError> {
    let number = epoch.ignoring_purpose();
    if number < EPOCHS_MAX { Ok(()) } else { Err(RequestError::Epoch(number)) }
}

/// Validates a store request before any cryptography is spent on it.
pub fn check_store(
    place: &Place,
    authorised: &AuthorisedPeer,
    request: &StoreRequest,
) -> Result<(), RequestError> {
    if *authorised.home() != request.home || place.deployment != request.deployment {
        return Err(RequestError::NotTheAuthorised);
    }
    if request.session.custodian != place.custodian {
        return Err(RequestError::OtherCustodian {
            got: request.session.custodian.clone(),
            expected: place.custodian.clone(),
        });
    }
    check_keys(request.items.iter().map(|i| &i.key_id))?;
    length("encapsulation", request.session.encapsulated.len(), ENCAPSULATED_LEN)?;
    for item in &request.items {
        length("sealed share", item.sealed.len(), SEALED_LEN)?;
        check_epoch(item.epoch)?;
    }
    Ok(())
}

/// Decapsulates a session with its sealing key, unless that is missing or expired.
///
/// This is expensive. Cache the result by session id, but no longer than the key version lives.
pub fn open_session(
    place: &Place,
    key: Option<&RecipientKey>,
    session: &SealSession,
    now_ms: WallMs,
) -> Result<Receiver, StoreOutcome> {
    let key = key.filter(|_| session.expires_ms > now_ms).ok_or(StoreOutcome::SealingKeyGone)?;
    let info = deal_info(&place.deployment, &place.custodian, session.version);
    Receiver::new(key, &session.encapsulated, &info).map_err(|_| StoreOutcome::BadShare)
}

#[derive(Debug)]
pub struct PreparedStore {
    /// `None` if every item was refused before proposing.
    pub command: Option<Command>,
    early: Vec<Option<StoreOutcome>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreDecision {
    /// One outcome per item of the request, in order.
    Outcomes(Vec<StoreOutcome>),
    /// The wrapping version was retired in the meantime. Prepare the request again.
    Again,
    Refused(String),
}

impl PreparedStore {
    /// Refuses all items with the same outcome.
    pub fn all(outcome: StoreOutcome, items: usize) -> Self {
        Self { command: None, early: vec![Some(outcome); items] }
    }

    /// Returns the outcomes if there is nothing to propose.
    pub fn early_outcomes(&self) -> Option<Vec<StoreOutcome>> {
        self.early.iter().copied().collect()
    }

    /// Merges the committed outcomes with those decided before proposing.
    pub fn decide(&self, committed: &Committed<Applied>) -> StoreDecision {
        let outcomes = match &committed.value().effect {
            Effect::Stored(outcomes) => outcomes,
            Effect::WrapAgain { .. } => return StoreDecision::Again,
            Effect::Refused { reason, .. } => return StoreDecision::Refused(reason.clone()),
            _ => return StoreDecision::Refused("unexpected result of a store".into()),
        };
        let mut committed = outcomes.iter();
        let merged: Option<Vec<_>> =
            self.early.iter().map(|e| e.or_else(|| committed.next().copied())).collect();
        merged.map_or_else(
            || StoreDecision::Refused("fewer outcomes than items were committed".into()),
            StoreDecision::Outcomes,
        )
    }
}

/// Unseals each share, checks its commitment and wraps it. Bad shares are not proposed.
///
/// `ca` is the home's [`AuthorisedPeer::ca`].
pub fn prepare_store<R: CryptoRng + ?Sized>(
    place: &Place,
    ca: [u8; 32],
    receiver: &Receiver,
    wrapping: (u32, &WrappingKey),
    request: &StoreRequest,
    rng: &mut R,
) -> PreparedStore {
    let (version, key) = wrapping;
    let mut items = Vec::with_capacity(request.items.len());
    let mut early = Vec::with_capacity(request.items.len());
    for item in &request.items {
        let SealedItem { chat, epoch, key_id, policy, commitment, origin, expires_ms, .. } = *item;
        let binding = place.binding(chat, key_id, epoch.purpose(), policy);
        let share = receiver.open(&binding, &item.store_binding(), &item.sealed).ok();
        let share = share.filter(|s| commitment_holds(&key_id, &place.custodian, s, &commitment));
        early.push(share.is_none().then_some(StoreOutcome::BadShare));
        if let Some(share) = share {
            let wrapped = Wrapped(wrap(key, version, &binding, nonce(rng), &share).to_vec());
            items.push(StoreItem {
                chat,
                epoch,
                key_id,
                policy,
                commitment,
                origin,
                wrapped,
                expires_ms,
                exemption: item.exemption.clone(),
                terms: item.terms,
            });
        }
    }
    let command = (!items.is_empty()).then(|| {
        Command::StoreShares(StoreShares { home: request.home.clone(), ca, version, items })
    });
    PreparedStore { command, early }
}

/// Validates a release request, verifies its two signatures and builds the command.
///
/// `checked` tells whether the lease key with a given hash was validated before. `device` looks up
/// a device in the applied state. A malformed or forged grant is proposed too, so that `apply` logs
/// its refusal.
pub fn prepare_release<E: From<RequestError>>(
    place: &Place,
    authorised: &AuthorisedPeer,
    request: &ReleaseRequest,
    known: &dyn KnownGrants,
    checked: impl FnOnce(&[u8; 32]) -> bool,
    device: impl FnOnce(&AccountId, &DeviceId) -> Result<DeviceStanding, E>,
) -> Result<Command, E> {
    let asked = (&request.home, request.node, request.deployment);
    check_release(place, authorised, asked, &request.keys)?;
    let lease_key = request.lease_key.hash();
    if !checked(&lease_key) {
        request.lease_key.validate().map_err(RequestError::from)?;
    }
    if request.grant.is_empty() || request.grant.len() > GRANT_BYTES_MAX {
        return Err(RequestError::GrantLength(request.grant.len()).into());
    }
    let hash = GrantHash::of(&request.grant);
    let grant = known.read(&request.grant, &hash);
    let signature_holds = match &grant {
        Ok(grant) => device(&grant.claims().account, grant.device())?
            .live()
            .is_some_and(|public| known.verify(grant, public).is_ok()),
        Err(_) => false,
    };
    let is_lease_signed = grant.is_ok_and(|grant| {
        known.allows_lease(&grant, &place.custodian, &lease_key, &request.lease_signature)
    });
    Ok(Command::Release(Release {
        request: request.request,
        home: request.home.clone(),
        ca: *authorised.ca(),
        node: request.node,
        grant: request.grant.clone(),
        signature_holds,
        is_lease_signed,
        lease_key,
        reason: request.reason,
        keys: request.keys.clone(),
    }))
}

/// Checks the sender and the keys of any release. The caller checks the lease key.
fn check_release(
    place: &Place,
    authorised: &AuthorisedPeer,
    asked: (&HomeId, NodeId, DeploymentId),
    keys: &[KeyRef],
) -> Result<(), RequestError> {
    let may = (authorised.home(), authorised.node(), place.deployment);
    if asked != may {
        return Err(RequestError::NotTheAuthorised);
    }
    check_keys(keys.iter().map(|k| &k.key_id))
}

/// Validates the request and builds its command. `apply` checks the order.
pub fn prepare_order_release(
    place: &Place,
    authorised: &AuthorisedPeer,
    request: &OrderReleaseRequest,
) -> Result<Command, RequestError> {
    let asked = (&request.home, request.node, request.deployment);
    check_release(place, authorised, asked, &request.keys)?;
    request.lease_key.validate()?;
    Ok(Command::OrderRelease(OrderRelease {
        order: request.order,
        request: request.request,
        home: request.home.clone(),
        ca: *authorised.ca(),
        node: request.node,
        lease_key: request.lease_key.hash(),
        keys: request.keys.clone(),
    }))
}

/// Validates the request and builds its command. `apply` checks the deletion statement.
pub fn prepare_mandate_release(
    place: &Place,
    authorised: &AuthorisedPeer,
    request: &MandateReleaseRequest,
) -> Result<Command, RequestError> {
    let asked = (&request.home, request.node, request.deployment);
    check_release(place, authorised, asked, &request.keys)?;
    request.lease_key.validate()?;
    Ok(Command::MandateRelease(MandateRelease {
        statement: request.statement.clone(),
        request: request.request,
        home: request.home.clone(),
        ca: *authorised.ca(),
        node: request.node,
        lease_key: request.lease_key.hash(),
        keys: request.keys.clone(),
    }))
}

pub fn prepare_abandon(
    place: &Place,
    authorised: &AuthorisedPeer,
    request: &AbandonRequest,
) -> Result<Command, RequestError> {
    if *authorised.home() != request.home || place.deployment != request.deployment {
        return Err(RequestError::NotTheAuthorised);
    }
    check_keys(request.keys.iter().map(|k: &KeyRef| &k.key_id))?;
    Ok(Command::Abandon(Abandon {
        home: request.home.clone(),
        ca: *authorised.ca(),
        keys: request.keys.clone(),
    }))
}

/// Validates the request and builds its command. `apply` checks the cause.
pub fn prepare_erase(
    authorised: &AuthorisedPeer,
    request: EraseRequest,
) -> Result<Erase, RequestError> {
    let EraseRequest { chat, cause, keys, .. } = request;
    check_keys(keys.iter().map(|k| &k.key_id))?;
    Ok(Erase { home: authorised.home().clone(), ca: *authorised.ca(), chat, cause, keys })
}

/// Returns the outcomes of a command that would neither change nor refuse anything.
pub fn answer_erase(
    kv: &dyn KvRead,
    place: &Place,
    command: &Erase,
    now_ms: WallMs,
) -> Result<Option<Vec<EraseOutcome>>, KvError> {
    // `apply` refuses it, and logs that.
    if first_foreign_key(kv, &command.home, &command.named_keys())?.is_some() {
        return Ok(None);
    }
    let mut plan =
        ErasePlan::new((&place.custodian, Some(&place.deployment)), &Rows, command, now_ms);
    let answer = |key| match plan.step(kv, key)? {
        EraseStep::Answer(outcome) => Ok(Some(outcome)),
        _ => Ok(None),
    };
    command.keys.iter().map(answer).collect()
}

/// An encapsulation to a lease key, reused for many releases.
#[derive(Debug)]
pub struct LeaseSender {
    sender: Sender,
    encapsulated: Vec<u8>,
    lease_key: [u8; 32],
}

impl LeaseSender {
    /// Encapsulates to `lease_key`. This is expensive, so cache the result for a limited time.
    pub fn new<R: CryptoRng + ?Sized>(
        place: &Place,
        lease_key: &RecipientPublic,
        rng: &mut R,
    ) -> Result<Self, SealError> {
        let info = release_info(&place.deployment, &place.custodian);
        let (sender, encapsulated) = Sender::new(lease_key, &info, rng)?;
        Ok(Self { sender, encapsulated, lease_key: lease_key.hash() })
    }

    /// Returns the hash of the lease key.
    pub fn lease_key(&self) -> &[u8; 32] {
        &self.lease_key
    }
}

/// Unwraps the granted shares, seals them to the lease key and signs the receipt.
///
/// A share that fails to unwrap or to match its commitment is [`Refusal::Damaged`]. If `lease` is
/// not for the committed lease key, every granted share is [`Refusal::RequestMismatch`].
pub fn finish_release<R: CryptoRng + ?Sized>(
    place: &Place,
    keys: &dyn WrappingKeys,
    committed: &Committed<ReleaseGranted>,
    lease: &LeaseSender,
    log_key: &SigningKey,
    rng: &mut R,
) -> ReleaseReply {
    let granted = committed.value();
    let context = ReleaseBinding {
        authority: granted.authority,
        node: granted.node,
        lease_key: granted.lease_key,
    };
    let seal = |g: &Granted, rng: &mut R| {
        if lease.lease_key != granted.lease_key {
            return Err(Refusal::RequestMismatch);
        }
        let mut seal_one = |policy, version, wrapped: &Wrapped, commitment: &[u8; 32]| {
            let binding = place.binding(g.chat, g.key_id, g.purpose, policy);
            let mut share = unwrap_checked(keys, version, &binding, wrapped, commitment)?;
            planted::alter_released(&mut share);
            Some(lease.sender.seal(&binding, &context, nonce(rng), &share))
        };
        let oldest = seal_one(g.policy, g.version, &g.wrapped, &g.commitment);
        if g.generation == 0 && g.newer.is_empty() {
            return oldest.map(|sealed| ShareResult::Share { sealed }).ok_or(Refusal::Damaged);
        }
        let mut all = Vec::from_iter(oldest.map(|sealed| (g.generation, sealed)));
        for n in &g.newer {
            all.extend(Some(n.generation).zip(seal_one(
                n.policy,
                n.version,
                &n.wrapped,
                &n.commitment,
            )));
        }
        if all.is_empty() { Err(Refusal::Damaged) } else { Ok(ShareResult::Generations(all)) }
    };
    let results =
        granted.results.iter().map(|r| r.as_ref().map_err(|e| *e).and_then(|g| seal(g, rng)));
    let shares: Vec<_> = results.map(|r| r.unwrap_or_else(ShareResult::Refused)).collect();
    let any = shares.iter().any(|s| !matches!(s, ShareResult::Refused(_)));
    let mut reply = ReleaseReply {
        receipt: Receipt::sign(
            &place.deployment,
            place.custodian.clone(),
            &granted.entry,
            granted.request,
            log_key,
        ),
        encapsulated: if any { lease.encapsulated.clone() } else { Vec::new() },
        shares,
    };
    // A refusal may have no entry. With a signed receipt, the home could prove that one is missing.
    if granted.entry.leaf == [0; 32] {
        reply.receipt.signature.clear();
    }
    reply
}

/// Rewraps shares under version `to`. Also returns the number of damaged shares.
pub fn rewrap_shares<R: CryptoRng + ?Sized>(
    place: &Place,
    keys: &dyn WrappingKeys,
    to: u32,
    shares: &[(KeyId, ShareRow)],
    rng: &mut R,
) -> (Vec<RewrapItem>, usize) {
    let mut out = Vec::with_capacity(shares.len());
    for (key_id, row) in shares {
        let opened = open_row(place, keys, key_id, row);
        if let Some((new, share)) = keys.wrapping_key(to).zip(opened) {
            let binding = place.binding(row.chat, *key_id, row.epoch.purpose(), row.policy);
            let wrapped = Wrapped(wrap(new, to, &binding, nonce(rng), &share).to_vec());
            out.push(RewrapItem {
                key_id: *key_id,
                generation: row.generation,
                from: row.version,
                wrapped,
            });
        }
    }
    let damaged = shares.len() - out.len();
    (out, damaged)
}

/// Returns the row's share if it unwraps and matches its commitment.
fn open_row(
    place: &Place,
    keys: &dyn WrappingKeys,
    key_id: &KeyId,
    row: &ShareRow,
) -> Option<Share> {
    let binding = place.binding(row.chat, *key_id, row.epoch.purpose(), row.policy);
    unwrap_checked(keys, row.version, &binding, &row.wrapped, &row.commitment)
}

fn unwrap_checked(
    keys: &dyn WrappingKeys,
    version: u32,
    binding: &ShareBinding,
    wrapped: &Wrapped,
    commitment: &[u8; 32],
) -> Option<Share> {
    let share = unwrap(keys.wrapping_key(version)?, version, binding, &wrapped.0).ok()?;
    commitment_holds(&binding.key_id, &binding.custodian, &share, commitment).then_some(share)
}

fn nonce<R: CryptoRng + ?Sized>(rng: &mut R) -> [u8; 24] {
    let mut out = [0; 24];
    rng.fill_bytes(&mut out);
    out
}

/// Identifies a wrapping key in attestations. The hash reveals nothing about the random key.
pub fn wrapping_fingerprint(key: &WrappingKey) -> [u8; 32] {
    blake3::derive_key(labels::WRAPPING_FINGERPRINT, key.expose())
}
