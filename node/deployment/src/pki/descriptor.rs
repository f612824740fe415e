//! A cluster's public description, signed by its long-lived identity key.
//!
//! A company learns the others' descriptors from the [charter](super::charter). The *fingerprint*
//! covers deployment, role, name and identity key, so it stays the same when nodes or the CA change.
//! The identity key's signature covers the [exact text](Exact). A higher `revision` replaces a lower
//! one, never the other way round.
//!
//! A descriptor has the lowest valid generation of each node's issuing key, and no list of keys.
//! With a list, a peer that was down would refuse the very node that could tell it of the new key.

use super::files::{self, Access, FileError};
use crate::config::ClusterRole;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AUTHORITY_KEYS_MAX, AuthorityKey, AuthorityRecord};
use quorate_authz::officers::{Bootstrap, NAME_BYTES_MAX};
use quorate_authz::periods::{CustodianKeys, KeyPeriod};
use quorate_authz::unlock::{AllowedSlots, SlotKind};
use quorate_core::crypto::labels;
use quorate_core::types::exact::{Exact, ExactText};
use quorate_core::types::{AuthorityId, CustodianId, DeploymentId, NodeId, WallMs, codec};
use quorate_core::version::UNREADABLE;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub use quorate_core::types::PublicKey;

pub const DESCRIPTOR_FORMAT: u32 = 1;
/// Bytes of a fingerprint: 160 bits resist second preimages with room to spare.
const FINGERPRINT_BYTES: usize = 20;
/// Longest free text (legal entity, provider, network, contact), bytes.
const TEXT_BYTES_MAX: usize = 200;
const ENDPOINTS_MAX: usize = 32;
/// The [floor](Body::issuer_floor) of a revoked node.
pub(super) const REVOKED_FLOOR: u64 = u64::MAX;
/// A descriptor lists this many recent periods. The custodian's log has all.
const PERIODS_LISTED: u32 = 8;
/// A home's descriptor lists this many retired issuing keys.
const ISSUERS_LISTED: usize = 64;
/// Limits the dates and revisions in a period, so that JavaScript reads them exactly.
const PERIOD_VALUE_MAX: u64 = 1 << 47;
/// Keeps one company from filling the charter, or the trust bundles of the others.
const BODY_BYTES_MAX: usize = 16 << 10;

/// The field of a descriptor or a charter that no build before 0.2.0 wrote.
#[derive(Deserialize)]
pub(super) struct Leveled {
    pub(super) level: Option<u32>,
}

#[derive(Debug, thiserror::Error)]
pub enum DescriptorError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("descriptor {path}: {reason}; ask its owner for a fresh copy")]
    Parse { path: PathBuf, reason: String },
    #[error(
        "descriptor {path}: format {got}, this build reads {DESCRIPTOR_FORMAT}; use a release that reads it"
    )]
    Format { path: PathBuf, got: u64 },
    #[error("descriptor {path}: {UNREADABLE}")]
    Preview { path: PathBuf },
    #[error("descriptor of {id}: {what}")]
    Invalid { id: String, what: String },
    #[error("descriptor of {id}: invalid signature; do not use it, ask its owner for a fresh copy")]
    Signature { id: String },
}

pub fn public_key(key: &SigningKey) -> PublicKey {
    PublicKey(key.verifying_key().to_bytes())
}

/// Accepts a phone number, an address or a URL that is safe in a terminal, a page and a metric.
pub fn parse_contact(text: &str) -> Result<String, String> {
    let is_plain = |c: char| matches!(c, ' '..='~') && !matches!(c, '"' | '\\' | '<' | '>');
    match !text.trim().is_empty() && text.len() <= TEXT_BYTES_MAX && text.chars().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "a contact must be 1 to {TEXT_BYTES_MAX} printable ASCII characters, without \", \\, < and >"
        )),
    }
}

/// Returns `None` if the bytes are not a point on the curve.
pub(super) fn verifying(key: &PublicKey) -> Option<VerifyingKey> {
    VerifyingKey::from_bytes(&key.0).ok()
}

/// The ports on which a node serves people outside its company, on the host of its peer address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicPorts {
    pub client: Option<u16>,
    pub registry: Option<u16>,
    pub audit: Option<u16>,
}

/// When a home replaced or revoked a node's issuing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetiredIssuer {
    pub node: NodeId,
    /// The node's [floor](Body::issuer_floor) until then.
    pub floor: u64,
    pub until_ms: WallMs,
}

/// The signed part of a descriptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Body {
    pub deployment: DeploymentId,
    pub role: ClusterRole,
    /// Unique in the deployment.
    pub id: String,
    /// Incremented with every change.
    pub revision: u64,
    /// The feature level that the company has, and can no longer go back from.
    pub level: u32,
    /// Jurisdiction (ISO 3166 code or a name).
    pub jurisdiction: String,
    pub legal_entity: String,
    /// The name by which users know the chat service; a home only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_name: Option<String>,
    /// The hosting provider.
    pub provider: String,
    pub network: String,
    /// How the other companies reach its operators. See [`parse_contact`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<String>,
    pub ca_pem: String,
    /// When each former CA was replaced, by its [hash](Self::ca_hash) in hex.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retired_cas: BTreeMap<String, WallMs>,
    pub identity_key: PublicKey,
    /// The identity keys that it has replaced, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_identities: Vec<PublicKey>,
    /// A custodian's first log and witness keys.
    pub first_period: Option<KeyPeriod>,
    /// The newest [`KeyPeriod`] under the present identity key, unless that is the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<Envelope>,
    /// The last few replaced periods, oldest first. Each ends when it was replaced, or earlier.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired_periods: Vec<KeyPeriod>,
    /// The lowest valid generation of each node's issuing key; 1 for a node that is absent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub issuers_from: BTreeMap<NodeId, u64>,
    /// The last few, oldest first. Only homes list them, because only their nodes sign evidence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retired_issuers: Vec<RetiredIssuer>,
    /// Peer addresses, `host:port`, by node id; an authority has none.
    pub endpoints: BTreeMap<NodeId, String>,
    pub ports: BTreeMap<NodeId, PublicPorts>,
    /// A custodian's officers when it joined. Later changes are only in its log.
    pub first_officers: Option<Bootstrap>,
    /// Nodes whose certificates are no longer valid.
    pub removed_nodes: BTreeSet<NodeId>,
    /// The numbers of the people whose certificates are no longer valid.
    pub revoked_people: BTreeSet<u64>,
    /// What may unlock its nodes. A later revision only adds kinds.
    #[serde(default, skip_serializing_if = "AllowedSlots::is_empty")]
    pub key_slots: AllowedSlots,
    /// The keys that sign statements about accounts; identity authorities only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statement_keys: Vec<AuthorityKey>,
    /// Key rotations signed by the identity key, oldest first. A custodian that knows the authority
    /// accepts a new statement key on this evidence alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rotations: Vec<Envelope>,
    /// Fields of later versions. A reader ignores those that it does not know, and a writer keeps them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ignorable: BTreeMap<String, String>,
}

/// A descriptor whose signature has been verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "FileForm<ExactBody>", into = "FileForm<ExactText>")]
pub struct Descriptor {
    body: Body,
    text: ExactText,
    signature: [u8; 64],
    newest_period: Option<KeyPeriod>,
    /// Set by [`Self::as_of`].
    pub(super) as_of_ms: Option<WallMs>,
}

type ExactBody = Exact<Body, BODY_BYTES_MAX>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileForm<T> {
    format: u32,
    descriptor: T,
    signature: String,
}

impl From<Descriptor> for FileForm<ExactText> {
    fn from(Descriptor { text, signature, .. }: Descriptor) -> Self {
        Self { format: DESCRIPTOR_FORMAT, descriptor: text, signature: hex::encode(signature) }
    }
}

impl TryFrom<FileForm<ExactBody>> for Descriptor {
    type Error = DescriptorError;

    fn try_from(form: FileForm<ExactBody>) -> Result<Self, DescriptorError> {
        if form.format != DESCRIPTOR_FORMAT {
            return Err(invalid(&form.descriptor, format!("unknown format {}", form.format)));
        }
        let (text, body) = form.descriptor.into_parts();
        check(&body)?;
        let mut signature = [0u8; 64];
        let forged = || DescriptorError::Signature { id: body.id.clone() };
        hex::decode_to_slice(&form.signature, &mut signature).map_err(|_| forged())?;
        let key = verifying(&body.identity_key).ok_or_else(forged)?;
        key.verify_strict(&signed_bytes(&text), &Signature::from_bytes(&signature))
            .map_err(|_| forged())?;
        Ok(Self { newest_period: verify_periods(&body)?, body, text, signature, as_of_ms: None })
    }
}

impl std::ops::Deref for Descriptor {
    type Target = Body;
    fn deref(&self) -> &Body {
        &self.body
    }
}

fn signed_bytes(text: &ExactText) -> Vec<u8> {
    [labels::SIGN_DESCRIPTOR.as_bytes(), &[0], text.as_bytes()].concat()
}

impl Body {
    /// Names the company and its contact, for a message that says whom to call.
    pub fn whom_to_call(&self) -> String {
        match &self.contact {
            Some(contact) => format!("{} ({contact})", self.legal_entity),
            None => self.legal_entity.clone(),
        }
    }

    /// Returns whether both agree in everything that only a revision of the charter can change.
    pub fn has_terms_of(&self, other: &Self) -> bool {
        self.terms() == other.terms()
    }

    /// Returns whether this claims to be the company `known` with a later identity key.
    ///
    /// Anybody can claim that, because the old key may be lost. People must compare fingerprints.
    pub fn claims_to_succeed(&self, known: &Self) -> bool {
        let keys = [&known.former_identities[..], &[known.identity_key]].concat();
        (self.deployment, self.role, &self.id) == (known.deployment, known.role, &known.id)
            && self.role != ClusterRole::Authority
            && self.first_period == known.first_period
            && self.former_identities.starts_with(&keys)
            && !keys.contains(&self.identity_key)
    }

    fn first_identity(&self) -> PublicKey {
        self.former_identities.first().copied().unwrap_or(self.identity_key)
    }

    /// Returns a custodian's first log key, which also signs each later period.
    pub fn founding_key(&self) -> Option<PublicKey> {
        self.first_period.as_ref().map(|first| first.log_key)
    }

    /// Returns the lowest valid generation of a node's issuing key.
    ///
    /// A key's generation is the revision of the descriptor that introduced it.
    pub fn issuer_floor(&self, node: NodeId) -> u64 {
        match self.removed_nodes.contains(&node) {
            true => REVOKED_FLOOR,
            false => self.issuers_from.get(&node).copied().unwrap_or(1),
        }
    }

    /// Lists the floors above 1, with those of revoked nodes.
    pub fn issuer_floors(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let nodes = self.issuers_from.keys().chain(&self.removed_nodes);
        nodes.map(|node| (*node, self.issuer_floor(*node)))
    }

    /// Records that the issuing keys which count in `old`, but not here, were retired at `now_ms`.
    pub(super) fn date_retired_issuers(&mut self, old: &Self, now_ms: WallMs) {
        for &node in old.endpoints.keys().filter(|_| old.role == ClusterRole::Home) {
            let floor = old.issuer_floor(node);
            if floor < self.issuer_floor(node) {
                self.retired_issuers.push(RetiredIssuer { node, floor, until_ms: now_ms });
            }
        }
        self.retired_issuers.drain(..self.retired_issuers.len().saturating_sub(ISSUERS_LISTED));
    }

    /// Returns whether a stolen disk of one of its nodes may be enough to unlock that node.
    pub fn allows_key_file(&self) -> bool {
        self.role != ClusterRole::Authority && self.key_slots.allows(SlotKind::KeyFile)
    }

    /// Returns a copy without the fields that a company can change by itself.
    pub fn terms(&self) -> Self {
        Self {
            revision: 0,
            level: 0,
            period: None,
            retired_periods: Vec::new(),
            issuers_from: BTreeMap::new(),
            retired_issuers: Vec::new(),
            endpoints: BTreeMap::new(),
            ports: BTreeMap::new(),
            removed_nodes: BTreeSet::new(),
            revoked_people: BTreeSet::new(),
            key_slots: AllowedSlots::default(),
            statement_keys: Vec::new(),
            rotations: Vec::new(),
            contact: None,
            ignorable: BTreeMap::new(),
            ..self.clone()
        }
    }

    /// Returns `host:port` of one plane, for each node that has it and was not removed.
    pub fn addresses(&self, plane: impl Fn(&PublicPorts) -> Option<u16>) -> Vec<String> {
        let address = |(id, peer): (&NodeId, &String)| {
            let ports = self.ports.get(id).filter(|_| !self.removed_nodes.contains(id))?;
            Some(format!("{}:{}", peer.rsplit_once(':')?.0, plane(ports)?))
        };
        self.endpoints.iter().filter_map(address).collect()
    }

    /// Returns the BLAKE3 hash of the CA certificates (DER), by which officers approve a home.
    pub fn ca_hash(&self) -> [u8; 32] {
        let mut hash = blake3::Hasher::new();
        for der in CertificateDer::pem_slice_iter(self.ca_pem.as_bytes()).flatten() {
            hash.update(&der);
        }
        hash.finalize().into()
    }
}

impl Descriptor {
    /// Validates `body` and signs it. `identity` must be the key that it names.
    pub fn sign(body: Body, identity: &SigningKey) -> Result<Self, DescriptorError> {
        check(&body)?;
        if public_key(identity) != body.identity_key {
            return Err(invalid(&body, "the signing key is not its identity key"));
        }
        let (text, _) =
            ExactBody::write(&body).map_err(|e| invalid(&body, e.to_string()))?.into_parts();
        let signature = identity.sign(&signed_bytes(&text)).to_bytes();
        Ok(Self { newest_period: verify_periods(&body)?, body, text, signature, as_of_ms: None })
    }

    pub(super) fn signed_bytes(&self) -> Vec<u8> {
        signed_bytes(&self.text)
    }

    /// Reads and verifies JSON; `path` is for messages.
    pub fn from_json(text: &[u8], path: &Path) -> Result<Self, DescriptorError> {
        let parse = |e: serde_json::Error| DescriptorError::Parse {
            path: path.to_owned(),
            reason: e.to_string(),
        };
        #[derive(Deserialize)]
        struct Header {
            format: u64,
            descriptor: Option<Leveled>,
        }
        let header: Header = serde_json::from_slice(text).map_err(parse)?;
        if header.format != u64::from(DESCRIPTOR_FORMAT) {
            return Err(DescriptorError::Format { path: path.to_owned(), got: header.format });
        }
        if header.descriptor.is_some_and(|body| body.level.is_none()) {
            return Err(DescriptorError::Preview { path: path.to_owned() });
        }
        serde_json::from_slice::<FileForm<ExactBody>>(text).map_err(parse)?.try_into()
    }

    pub fn load(path: &Path) -> Result<Self, DescriptorError> {
        Self::from_json(&files::read(path)?, path)
    }

    pub fn to_json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("strings and numbers only");
        text.push('\n');
        text
    }

    pub fn save(&self, path: &Path) -> Result<(), DescriptorError> {
        Ok(files::replace(path, self.to_json().as_bytes(), Access::Public)?)
    }

    /// Returns the text that operators compare out of band: ten groups of four hex digits.
    pub fn fingerprint(&self) -> String {
        let b = &self.body;
        let bound = codec::encode(1, &(b.deployment, b.role, &b.id, b.identity_key.0));
        let hash = blake3::derive_key(labels::DESCRIPTOR_FINGERPRINT, &bound);
        let text = hex::encode(&hash[..FINGERPRINT_BYTES]);
        let groups: Vec<&str> = (0..text.len() / 4).map(|i| &text[i * 4..i * 4 + 4]).collect();
        groups.join("-")
    }

    /// Returns the id by which policies name a custodian. It outlasts all of its keys.
    ///
    /// Anybody can claim it. Only the charter says which identity key belongs to it.
    pub fn lasting_id(&self) -> [u8; 32] {
        let keys = [self.first_identity().0, self.founding_key().unwrap_or_default().0];
        blake3::derive_key(labels::IDENTITY_HASH, keys.as_flattened())
    }

    /// Returns a custodian's newest period under its identity key, even if it is over.
    pub fn newest_period(&self) -> Option<&KeyPeriod> {
        self.newest_period.as_ref()
    }

    /// Returns the highest number of a period, under any identity key.
    pub fn last_period_number(&self) -> u32 {
        self.periods().map(|period| period.number).max().unwrap_or(0)
    }

    pub(super) fn periods(&self) -> impl Iterator<Item = &KeyPeriod> {
        self.first_period.iter().chain(&self.retired_periods).chain(self.newest_period())
    }

    /// Lists the nodes that have not replaced their issuing key since the last period began.
    ///
    /// A thief of such a key could fetch the next period's keys as a member.
    pub fn stale_issuers(&self) -> Vec<NodeId> {
        let began = self.periods().map(|period| period.descriptor_revision).max().unwrap_or(0);
        self.endpoints.keys().copied().filter(|node| self.issuer_floor(*node) <= began).collect()
    }

    /// Returns the body with its newest period among the retired ones.
    pub(super) fn with_period_retired(&self, now_ms: WallMs) -> Body {
        let (mut body, last) =
            (Body { period: None, ..self.body.clone() }, self.last_period_number());
        let cut = |p: &KeyPeriod| KeyPeriod { until_ms: p.until_ms.min(now_ms), ..p.clone() };
        body.retired_periods.extend(self.newest_period().map(cut));
        body.retired_periods.retain(|period| last - period.number < PERIODS_LISTED);
        body
    }

    /// Returns a copy in which the keys that were retired after `date_ms` still count.
    ///
    /// Certificates expire by that date, too. A key without a date of retirement stays retired.
    /// The copy serves only to verify evidence: its text and signature stay those of the original.
    #[must_use]
    pub fn as_of(&self, date_ms: WallMs) -> Self {
        let mut then = Self { as_of_ms: Some(date_ms), ..self.clone() };
        for old in self.retired_issuers.iter().filter(|old| date_ms < old.until_ms) {
            let floor = then.issuer_floor(old.node).min(old.floor);
            then.body.removed_nodes.remove(&old.node);
            then.body.issuers_from.insert(old.node, floor);
        }
        if let Some(at) = self.retired_periods.iter().position(|old| date_ms < old.until_ms) {
            let period = then.body.retired_periods.remove(at);
            then.body.retired_periods.extend(then.newest_period.replace(period));
        }
        then
    }

    /// Like [`Self::as_of`], with the CA and identity key of `older` if they still counted then.
    pub(super) fn as_of_with_roots(&self, date_ms: WallMs, older: &Self) -> Self {
        let mut then = self.as_of(date_ms);
        if self.retired_cas.get(&hex::encode(older.ca_hash())).is_some_and(|ms| date_ms < *ms) {
            then.body.ca_pem.clone_from(&older.ca_pem);
            then.body.identity_key = older.identity_key;
            then.body.former_identities.clone_from(&older.former_identities);
        }
        then
    }

    /// Returns whether every node, person and key that `older` revokes stays revoked.
    ///
    /// Kinds of slot must stay too: they still open old disks, which have shares. So must recent
    /// periods, or a custodian could disown its receipts, and the level, on which others rely.
    pub fn has_revocations_of(&self, older: &Self) -> bool {
        let oldest_key = |of: &Self| of.statement_keys.first().map(|key| key.version);
        let keys = |p: &KeyPeriod| (p.number, p.log_key, p.witness_key);
        let stays = |old: &KeyPeriod| {
            self.periods().any(|period| keys(period) == keys(old))
                || self.last_period_number().saturating_sub(old.number) >= PERIODS_LISTED
        };
        let newest = |of: &Self| of.newest_period().map(|period| period.number);
        self.removed_nodes.is_superset(&older.removed_nodes)
            && self.level >= older.level
            && older.issuer_floors().all(|(node, floor)| self.issuer_floor(node) >= floor)
            && self.revoked_people.is_superset(&older.revoked_people)
            && oldest_key(self) >= oldest_key(older)
            && self.key_slots.includes(&older.key_slots)
            && newest(self) >= newest(older)
            && older.periods().all(stays)
    }

    /// Returns a custodian's periods. Only [`super::TrustStore::keys_of`] knows of early ends.
    pub fn keys(&self) -> CustodianKeys {
        let is_listed =
            self.retired_periods.iter().chain(self.newest_period()).any(|p| p.number == 1);
        let first = self.first_period.iter().filter(|_| !is_listed);
        let retired = first.chain(&self.retired_periods).cloned().collect();
        CustodianKeys { present: self.newest_period.clone(), retired }
    }

    /// The identity authority as custodians register it; `None` for other roles.
    pub fn authority(&self) -> Option<AuthorityRecord> {
        (self.body.role == ClusterRole::Authority).then(|| record(&self.body))
    }

    /// The custodian's name; `None` for other roles.
    pub fn custodian(&self) -> Option<CustodianId> {
        (self.body.role == ClusterRole::Custodian)
            .then(|| CustodianId::new(&self.body.id).expect("checked when it was read or signed"))
    }
}

fn invalid(body: &Body, what: impl Into<String>) -> DescriptorError {
    DescriptorError::Invalid { id: body.id.chars().take(40).collect(), what: what.into() }
}

/// The id in `b` must have been validated.
fn record(b: &Body) -> AuthorityRecord {
    AuthorityRecord {
        id: AuthorityId::new(&b.id).expect("checked when it was read or signed"),
        entity: b.legal_entity.clone(),
        jurisdiction: b.jurisdiction.clone(),
        identity_key: b.identity_key,
        keys: b.statement_keys.clone(),
    }
}

/// Returns the newest period under the present identity key.
fn verify_periods(b: &Body) -> Result<Option<KeyPeriod>, DescriptorError> {
    let Some(first) = &b.first_period else { return Ok(None) };
    let verify = |signed| KeyPeriod::verify(signed, &b.deployment, &first.log_key, &b.identity_key);
    let later = b.period.as_ref().map(verify).transpose().map_err(|e| invalid(b, e.to_string()))?;
    let earlier = || b.retired_periods.iter().chain([first]);
    let fits = (first.number, first.identity_key) == (1, b.first_identity())
        && earlier().chain(&later).all(|period| period.custodian.as_str() == b.id)
        && later.iter().all(|later| earlier().all(|period| period.number < later.number));
    if !fits {
        return Err(invalid(b, "its key periods are out of order, or another custodian's"));
    }
    let largest = |p: &KeyPeriod| p.until_ms.max(p.charter_revision).max(p.descriptor_revision);
    if earlier().chain(&later).any(|period| largest(period) > PERIOD_VALUE_MAX) {
        return Err(invalid(b, "a key period has a date or revision that is too large"));
    }
    Ok(later.or_else(|| b.former_identities.is_empty().then(|| first.clone())))
}

fn check(b: &Body) -> Result<(), DescriptorError> {
    CustodianId::new(&b.id).map_err(|e| invalid(b, e.to_string()))?;
    if b.service_name.is_some() && b.role != ClusterRole::Home {
        return Err(invalid(b, "only a home has a service_name"));
    }
    let texts = [
        ("jurisdiction", &b.jurisdiction),
        ("legal_entity", &b.legal_entity),
        ("provider", &b.provider),
        ("network", &b.network),
    ];
    for (name, text) in texts.into_iter().chain(b.service_name.iter().map(|s| ("service_name", s)))
    {
        if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control) {
            return Err(invalid(
                b,
                format!("{name} must be 1 to {TEXT_BYTES_MAX} bytes of plain text"),
            ));
        }
    }
    b.contact.as_deref().map(parse_contact).transpose().map_err(|e| invalid(b, e))?;
    for officer in b.first_officers.iter().flat_map(|first| &first.officers) {
        if officer.name.len() > NAME_BYTES_MAX || officer.name.chars().any(char::is_control) {
            return Err(invalid(b, "an officer's name is too long, or not plain text"));
        }
    }
    if b.endpoints.len() > ENDPOINTS_MAX {
        return Err(invalid(b, format!("more than {ENDPOINTS_MAX} endpoints")));
    }
    for (id, at) in &b.endpoints {
        let port = at.rsplit_once(':').map(|(_, p)| p.parse::<u16>());
        let is_plain = at.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c));
        if *id == 0 || at.len() > TEXT_BYTES_MAX || !is_plain || !matches!(port, Some(Ok(_))) {
            return Err(invalid(b, format!("endpoint {id} is not host:port")));
        }
    }
    if (b.role == ClusterRole::Custodian) != b.first_period.is_some() {
        return Err(invalid(b, "a custodian must have a first_period, and nobody else"));
    }
    if b.role == ClusterRole::Authority {
        record(b).check().map_err(|e| invalid(b, e.to_string()))?;
        if b.rotations.len() > AUTHORITY_KEYS_MAX {
            return Err(invalid(b, format!("more than {AUTHORITY_KEYS_MAX} rotations")));
        }
        if !b.endpoints.is_empty() {
            return Err(invalid(b, "an authority has no nodes: endpoints must be empty"));
        }
    } else if !(b.statement_keys.is_empty() && b.rotations.is_empty()) {
        return Err(invalid(b, "only an authority has statement_keys and rotations"));
    }
    super::ca::not_after(&b.ca_pem).map_err(|e| invalid(b, format!("ca_pem: {e}")))?;
    Ok(())
}
