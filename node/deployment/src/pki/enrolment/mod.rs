//! Turns an empty directory into a node's directory. No private key leaves the machine.
//!
//! ```text
//!  node: prepare ──request──▶ company: Entity::write_token ──token──▶ node: enrol
//! ```
//!
//! Both messages are public. A token is useless without the key that the request names.
//!
//! A node's first token decides which company it belongs to, so both messages need a channel that
//! nobody can change, such as SSH.

mod first_start;
mod request;
#[cfg(test)]
mod tests;
mod token;

pub use first_start::FirstStart;
pub(super) use first_start::Founding;
pub use request::{DEFAULT_PORT, NodeRequest};
pub(super) use token::TokenBody;
pub use token::{TOKEN_BYTES_MAX, TOKEN_HOURS, Token};

use super::ca::{self, PkiError};
use super::credentials::{Credentials, FIRST_SLOT_FILE, PUBLIC_FILE, VAULT_FILE, is_sealed};
use super::descriptor::{Descriptor, DescriptorError, public_key};
use super::files::{self, Access, FileError};
use super::renewal::{self, ISSUER_CERT, ISSUER_KEY};
use super::trust::TrustError;
use super::trust::bundle::Bundle;
use super::trust::updates::check_update;
use crate::config::{ClusterRole, Config, Listen};
use ed25519_dalek::SigningKey;
use quorate_authz::unlock::{
    KeyProvider as _, Passphrase, PassphraseParams, Provider, SlotKind, SlotPublic,
};
use quorate_core::crypto::keyslot::first_credential_seed;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::types::{NodeId, WallMs};
use rcgen::PublicKeyData;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

pub const CONFIG_FILE: &str = "config.toml";
/// The officers' acceptance of the charter, next to the descriptor. New nodes submit it.
pub const FIRST_STATEMENTS_FILE: &str = "officers.json";
const REQUEST_FILE: &str = "request.txt";
const ENROLMENT_FILE: &str = "enrolment.json";
/// The keys that all nodes of a custodian share.
pub(super) const SHARED_KEYS: [&str; 2] = ["log.key", "witness.key"];

#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    Descriptor(#[from] DescriptorError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error(
        "not an address at which others can reach a node; write HOST or HOST:PORT, such as ch1.example or [fd00::1]:7101, with a port from 1 to 65531"
    )]
    Address,
    #[error(
        "not a node's request, or it was changed; copy the whole line that `quorate-node prepare HOST` prints on the node"
    )]
    Request,
    #[error("not a valid token: {0}; copy node-N.token from the company's directory again")]
    Malformed(String),
    #[error(
        "{0} has no node key; pass the --dir that you gave to `quorate-node prepare`, on the same machine"
    )]
    Unprepared(PathBuf),
    #[error(
        "the token is for another key, that of node {node} at {address}; use the token that was made from this node's latest request"
    )]
    OtherKey { node: NodeId, address: String },
    #[error(
        "this directory belongs to {0}, and the token is for another node or from another company; use that node's token, or prepare an empty directory. If your company has a new identity key, add --new-identity FINGERPRINT to `quorate-node prepare --new-key`"
    )]
    OtherNode(String),
    #[error(
        "the token is more than {TOKEN_HOURS} hours old and has expired; if this machine's clock is right, make a new one with `{0}`"
    )]
    Expired(String),
    #[error(
        "the token is dated in the future; correct the clock here or where it was made, and make a new one with `{0}`"
    )]
    Future(String),
    #[error("this node has already used a newer token; use that one, or make a new one with `{0}`")]
    Superseded(String),
    #[error(
        "the token lacks changes that this node knows, so the others would refuse the node or keep its old key; if the company's directory is an old copy, run `quorate {0} catch-up` there. Then delete issuer.key here, and renew it (docs/operations/keys.md)"
    )]
    Outdated(ClusterRole),
    #[error("node {0} was removed from its cluster; prepare an empty directory for a new node")]
    Removed(NodeId),
    #[error(
        "the keys of the node at {0} were written to its disk unencrypted, which suits only a key file; run `quorate-node prepare {0} --passphrase` in an empty directory"
    )]
    PlainKeys(String),
    #[error(
        "this directory already has keys, so it cannot get this passphrase; leave out --passphrase, or prepare an empty directory"
    )]
    HasKeys,
    #[error(
        "a custodian's shares are lost with its key slots; replace this node as docs/operations/nodes.md says"
    )]
    LostShares,
}

/// The last token that a directory took. It ties the directory to one node of one company.
#[derive(Serialize, Deserialize)]
struct Enrolment {
    cluster: String,
    fingerprint: String,
    node: NodeId,
    address: String,
    issued_ms: WallMs,
    /// The latest decision to found a cluster that this node has followed.
    founding: Option<Founding>,
}

fn candidate(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.candidate"))
}

/// Returns the new public key.
fn write_issuer_key(dir: &Path) -> Result<Vec<u8>, EnrolError> {
    let key = ca::generate_key().map_err(ca::cert_error("generating a key"))?;
    let pem = Zeroizing::new(key.serialize_pem());
    Credentials::at(dir).write(&dir.join(ISSUER_KEY), pem.as_bytes())?;
    Ok(key.subject_public_key_info())
}

/// Returns the public issuing key. Only the request tells that of a sealed key.
fn issuer_public(dir: &Path) -> Result<Vec<u8>, EnrolError> {
    let path = dir.join(ISSUER_KEY);
    if !is_sealed(&path) {
        return Ok(ca::read_key(&path)?.subject_public_key_info());
    }
    let what = "missing or damaged; put this node's request there, or prepare an empty directory";
    Ok(prepared(dir).ok_or_else(|| files::content(&dir.join(REQUEST_FILE), what))?.issuer_key)
}

/// Gives a directory without keys its first key slot, to which [`prepare`] then seals them.
pub fn set_first_slot(dir: &Path, passphrase: &Passphrase) -> Result<(), EnrolError> {
    files::make_node_dir(dir)?;
    let (_lock, path) = (files::lock_dir(dir)?, dir.join(FIRST_SLOT_FILE));
    let has_candidates = SHARED_KEYS.iter().any(|name| candidate(dir, name).exists());
    if has_candidates || dir.join(ISSUER_KEY).exists() || dir.join(PUBLIC_FILE).exists() {
        let slot = files::read(&path).ok().and_then(|bytes| SlotPublic::decode(&bytes).ok());
        let same =
            slot.filter(|slot| passphrase.unlock_key(slot).is_ok_and(|key| slot.is_of(&key)));
        return same.map(drop).ok_or(EnrolError::HasKeys);
    }
    let params = PassphraseParams::recommended(&mut quorate_platform::system_rng());
    let key = params.derive(passphrase).map_err(|e| files::content(&path, e.to_string()))?;
    let name = "main".parse().expect("a valid name");
    let slot = SlotPublic::new(name, Provider::Passphrase(params), &key);
    files::replace(&path, &slot.encode(), Access::Secret)?;
    let public = RecipientKey::from_seed(&first_credential_seed(&key)).public();
    Ok(files::replace(&dir.join(PUBLIC_FILE), &public.0, Access::Public)?)
}

/// Renames a home node's vault and the files that only it opens. Returns their former paths.
pub fn set_slots_aside(config: &Config, now_ms: WallMs) -> Result<Vec<PathBuf>, EnrolError> {
    if config.role != ClusterRole::Home {
        return Err(EnrolError::LostShares);
    }
    let mut paths = config.credential_files();
    paths.retain(|path| is_sealed(path));
    paths.extend(
        [ISSUER_KEY, FIRST_SLOT_FILE, VAULT_FILE, PUBLIC_FILE]
            .map(|name| config.node_dir().join(name)),
    );
    paths.extend(SHARED_KEYS.map(|name| candidate(config.node_dir(), name)));
    let mut moved = Vec::new();
    for path in paths.into_iter().filter(|path| path.exists()) {
        files::rename_durably(&path, &path.with_added_extension(format!("lost-{now_ms}")))
            .map_err(|source| FileError::Io { path: path.clone(), source })?;
        moved.push(path);
    }
    Ok(moved)
}

/// Returns the request that [`prepare`] last made in `dir`.
pub fn prepared(dir: &Path) -> Option<NodeRequest> {
    String::from_utf8(files::read(&dir.join(REQUEST_FILE)).ok()?).ok()?.parse().ok()
}

/// Returns whether `dir` has taken a token. If that cannot be told, it counts as enrolled.
pub fn is_enrolled(dir: &Path) -> bool {
    dir.join(ENROLMENT_FILE).try_exists().unwrap_or(true)
}

/// Returns whether `token` is the last one that `dir` took.
pub fn has_taken(dir: &Path, token: &Token) -> bool {
    files::read_json::<Enrolment>(&dir.join(ENROLMENT_FILE)).is_ok_and(|taken| {
        (taken.node, taken.issued_ms) == (token.node(), token.body.issued_ms)
            && taken.fingerprint == token.company().fingerprint()
    })
}

/// Creates the keys that `dir` lacks, and returns its request for `HOST[:PORT]`.
pub fn prepare(dir: &Path, address: &str) -> Result<NodeRequest, EnrolError> {
    write_request(dir, address, false)
}

fn write_request(dir: &Path, address: &str, new_key: bool) -> Result<NodeRequest, EnrolError> {
    let (host, port) = request::parse_address(address).ok_or(EnrolError::Address)?;
    files::make_node_dir(dir)?;
    let _lock = files::lock_dir(dir)?;
    let (credentials, earlier) = (Credentials::at(dir), prepared(dir));
    let is_replaced =
        |key: &Vec<u8>| new_key && renewal::certified_key(dir).is_ok_and(|k| k == *key);
    let present = dir.join(ISSUER_KEY).exists().then(|| issuer_public(dir)).transpose()?;
    let (issuer_key, is_sealed) = match present.filter(|key| !is_replaced(key)) {
        Some(key) => (key, earlier.as_ref().is_some_and(|earlier| earlier.is_sealed)),
        None => (write_issuer_key(dir)?, credentials.are_sealed()),
    };
    let public = |name| {
        let seed = credentials.ensure32(&candidate(dir, name));
        seed.map(|seed| public_key(&SigningKey::from_bytes(seed.expose())))
    };
    let [log_key, witness_key] = match earlier {
        // The candidates are sealed, or enrolment has renamed or deleted them.
        Some(earlier) if earlier.is_sealed || dir.join(ISSUER_CERT).exists() => {
            [earlier.log_key, earlier.witness_key]
        }
        _ => [public(SHARED_KEYS[0])?, public(SHARED_KEYS[1])?],
    };
    let request = NodeRequest { host, port, issuer_key, log_key, witness_key, is_sealed };
    files::replace(&dir.join(REQUEST_FILE), format!("{request}\n").as_bytes(), Access::Public)?;
    Ok(request)
}

/// Like [`prepare`], but first replaces an issuing key that has a certificate.
pub fn prepare_new_key(dir: &Path, address: &str) -> Result<NodeRequest, EnrolError> {
    write_request(dir, address, true)
}

/// Makes an enrolled node take tokens only from the identity key with this fingerprint.
pub fn expect_identity(dir: &Path, fingerprint: &str) -> Result<(), EnrolError> {
    let (_lock, path) = (files::lock_dir(dir)?, dir.join(ENROLMENT_FILE));
    let earlier: Enrolment = files::read_json(&path)?;
    Ok(files::replace_json(&path, &Enrolment { fingerprint: fingerprint.into(), ..earlier })?)
}

/// Writes the node's files, and returns whether an existing configuration changed.
///
/// A refused token changes nothing. Data, keys and edited settings stay, except for `nodes`.
pub fn enrol(dir: &Path, token: &Token, now_ms: WallMs) -> Result<bool, EnrolError> {
    if !dir.join(ISSUER_KEY).exists() {
        return Err(EnrolError::Unprepared(dir.to_owned()));
    }
    let _lock = files::lock_dir(dir)?;
    let earlier = check(dir, token, now_ms)?;
    let (body, node) = (&token.body, token.node());
    let known = Bundle::accepted(&dir.join("trust"), token.company()).ok();
    let newer = known.as_ref().filter(|known| known.issued_ms > body.bundle.issued_ms);
    let bundle = newer.unwrap_or(&body.bundle);
    let own = &bundle.members[&bundle.issuer].descriptor;
    if own.removed_nodes.contains(&node) {
        return Err(EnrolError::Removed(node));
    }
    if is_outdated(dir, token) {
        return Err(EnrolError::Outdated(own.role));
    }
    if let Some(older) = known.as_ref().filter(|known| known.issued_ms < bundle.issued_ms) {
        bundle.require_knowledge_of(older)?;
    }
    let path = dir.join(CONFIG_FILE);
    let edited = path.exists().then(|| read_settings(&path)).transpose()?;
    let mut config = edited.clone().unwrap_or_else(|| body.config.clone());
    if earlier.as_ref().is_some_and(|earlier| earlier.address != body.request.address()) {
        move_listeners(&mut config.listen, &body.config.listen);
    }
    // A restore names new founders. A node that has joined a cluster never founds another one.
    if !body.config.nodes.is_empty() {
        config.nodes.clone_from(&body.config.nodes);
    }
    update_peers(&mut config, own);

    let write =
        |name: &str, text: &str| files::replace(&dir.join(name), text.as_bytes(), Access::Public);
    bundle.write_to(&dir.join("trust"))?;
    own.save(&dir.join("descriptor.json"))?;
    write("ca.crt", &own.ca_pem)?;
    write(ISSUER_CERT, &body.issuer_pem)?;
    renewal::issue_leaves(dir)?;
    settle_candidates(dir, &body.request, own)?;
    if let Some(statements) = &body.first_statements {
        write(FIRST_STATEMENTS_FILE, statements)?;
    }
    // A new root key would hide that the one for the existing vault is missing.
    let has_vault = dir.join(config.vault_dir()).join(VAULT_FILE).exists();
    if config.keys.provider == SlotKind::KeyFile && !has_vault {
        files::ensure_secret32(&dir.join("root.key"))?;
    }
    let changed = edited.map(|edited| edited.to_toml() != config.to_toml());
    if changed != Some(false) {
        write(CONFIG_FILE, &config.to_toml())?;
    }
    // A later token must not turn a node that has lost its data into a new cluster.
    let followed = earlier.and_then(|earlier| earlier.founding);
    let is_later = |new: &Founding| followed.is_none_or(|old| new.decided_ms > old.decided_ms);
    let later = body.founding.filter(is_later);
    if let Some(founding) = later {
        founding.kind.save(dir)?;
    }
    let enrolment = Enrolment {
        cluster: own.id.clone(),
        fingerprint: own.fingerprint(),
        node,
        address: body.request.address(),
        issued_ms: body.issued_ms,
        founding: later.or(followed),
    };
    files::replace_json(&dir.join(ENROLMENT_FILE), &enrolment)?;
    Ok(changed == Some(true))
}

/// Checks that `dir` may take the token, and returns its earlier enrolment.
fn check(dir: &Path, token: &Token, now_ms: WallMs) -> Result<Option<Enrolment>, EnrolError> {
    let (body, node) = (&token.body, token.node());
    if issuer_public(dir)? != body.request.issuer_key {
        return Err(EnrolError::OtherKey { node, address: body.request.address() });
    }
    let path = dir.join(ENROLMENT_FILE);
    let earlier: Option<Enrolment> = path.exists().then(|| files::read_json(&path)).transpose()?;
    if let Some(earlier) = &earlier {
        if earlier.node != node || earlier.fingerprint != token.company().fingerprint() {
            let owner = format!("{} node {}", earlier.cluster, earlier.node);
            return Err(EnrolError::OtherNode(owner));
        }
        if earlier.issued_ms > body.issued_ms {
            return Err(EnrolError::Superseded(token.renewal_command()));
        }
    }
    token.check_time(now_ms)?;
    Ok(earlier)
}

/// Returns whether the token contradicts the node's descriptor, or fails to end its old key.
fn is_outdated(dir: &Path, token: &Token) -> bool {
    let new = token.company();
    let known = Descriptor::load(&dir.join(format!("trust/{}.json", new.id))).ok();
    let Some(known) = known.filter(|known| known.identity_key == new.identity_key) else {
        return false;
    };
    if !known.has_terms_of(new) {
        return new.revision <= known.revision;
    }
    let agrees =
        known == *new || check_update(&known, new).is_ok() || check_update(new, &known).is_ok();
    let generation = new.issuer_floor(token.node());
    let replaced = renewal::replaced_generation(dir, &token.body.request.issuer_key);
    !agrees || generation < known.issuer_floor(token.node()) || replaced >= Some(generation)
}

/// Keeps the candidate keys that the descriptor names, and deletes the others.
fn settle_candidates(dir: &Path, request: &NodeRequest, own: &Descriptor) -> Result<(), FileError> {
    let named = own.first_period.as_ref().map_or([false; 2], |first| {
        [first.log_key == request.log_key, first.witness_key == request.witness_key]
    });
    for (name, is_named) in SHARED_KEYS.into_iter().zip(named) {
        let path = candidate(dir, name);
        if path.exists() {
            let settled = match is_named {
                true => files::rename_durably(&path, &dir.join(name)),
                false => std::fs::remove_file(&path),
            };
            settled.map_err(|source| FileError::Io { path, source })?;
        }
    }
    Ok(())
}

/// Reads a configuration. Unlike [`Config::load`], it leaves the paths relative.
pub(super) fn read_settings(path: &Path) -> Result<Config, FileError> {
    toml::from_str(&String::from_utf8_lossy(&files::read(path)?))
        .map_err(|e| files::content(path, e.message()))
}

/// Takes the addresses of the founding nodes from the descriptor.
pub(super) fn update_peers(config: &mut Config, own: &Descriptor) {
    for node in &mut config.nodes {
        if let Some(peer) = own.endpoints.get(&node.id) {
            node.peer.clone_from(peer);
        }
    }
}

/// Follows a new peer address. A plane that has an interface of its own stays on it.
pub(super) fn move_listeners(listen: &mut Listen, to: &Listen) {
    let from = std::mem::replace(&mut listen.peer, to.peer);
    let planes = [
        (Some(&mut listen.operator), Some(to.operator)),
        (Some(&mut listen.health), Some(to.health)),
        (listen.client.as_mut(), to.client),
        (listen.registry.as_mut(), to.registry),
        (listen.audit.as_mut(), to.audit),
    ];
    for (plane, next) in planes.into_iter().filter_map(|(plane, next)| plane.zip(next)) {
        if plane.ip() == from.ip() {
            plane.set_ip(next.ip());
        }
        if from.port() != to.peer.port() {
            plane.set_port(next.port());
        }
    }
}
