//! Sets up the companies, and unlocks nodes and opens disks as their owners would.

use crate::custody::keys::{wait_locked, with_passphrase};
use crate::custody::officers::done;
use crate::world::{SECOND_HOME, World, topology};
use quorate_authz::unlock::{KeyProvider as _, Passphrase, SlotKind};
use quorate_custodian_node::Vault;
use quorate_deployment::config::Config;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use std::path::Path;
use std::sync::Arc;

pub const WORDS: &str = "six random words are good here";

fn passphrase() -> Passphrase {
    Passphrase::parse(WORDS.as_bytes()).unwrap()
}

/// Lays out two homes and three custodians. The two nodes of `ch` send each other keys.
pub fn lay_out(kind: SlotKind) -> World {
    let mut topology = topology(1, [2, 1, 1], "snapshot_entries = 128");
    topology.add_home(SECOND_HOME);
    for cluster in topology.homes.iter_mut().chain(&mut topology.custodians) {
        cluster.passphrase = (kind == SlotKind::Passphrase).then(|| Arc::new(passphrase()));
    }
    World::lay_out(&topology)
}

/// Starts the stopped nodes, and unlocks those that have a passphrase.
pub fn start(world: &mut World) {
    let mut stopped = world.d.names();
    stopped.retain(|name| !world.d.running.contains_key(name));
    world.d.start_all().unwrap();
    for name in stopped {
        let config = Config::load(&world.d.node(&name).config).unwrap();
        if config.keys.provider == SlotKind::Passphrase {
            let (role, (cluster, id), key) = (config.role, &name, wait_locked(world, &name));
            let unlock = format!("{role} unlock {cluster} --node {id} --fingerprint {key}");
            done(with_passphrase(world, &Vec::from_iter(unlock.split(' ')), WORDS));
        }
    }
    world.wait_ready();
}

/// Returns the credentials on a copy of a disk, and the keys that its passphrase gives.
pub fn open_disk(image: &Path) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let (config, mut keys) = (Config::load(&image.join("config.toml")).unwrap(), Vec::new());
    let mut vault = Vault::of(&config).unwrap();
    if config.keys.provider == SlotKind::Passphrase {
        let unlock_key = passphrase().unlock_key(vault.slot("main").unwrap()).unwrap();
        vault.unlock("main", &unlock_key).unwrap();
        keys.push(unlock_key.expose().to_vec());
        keys.extend(vault.keys().map(|(_, _, key)| key.expose().to_vec()));
    }
    let files = config.credential_files().into_iter().filter(|path| path.exists());
    (files.map(|path| config.credentials.read(&path).unwrap().to_vec()).collect(), keys)
}

/// Returns secret bytes of a credential, without their encoding.
pub fn secret_of(credential: &[u8]) -> Vec<u8> {
    let text = credential.trim_ascii();
    match PrivateKeyDer::from_pem_slice(credential) {
        // The part of a P-256 scalar that is in the second line of PEM.
        Ok(key) => key.secret_der()[48..68].to_vec(),
        // The secrets of a bucket and of a webhook come last.
        Err(_) => hex::decode(text).unwrap_or_else(|_| text[text.len() - 20..].to_vec()),
    }
}
