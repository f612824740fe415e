//! Tests of the vault: locking, changing slots and damaged files.

use super::*;
use quorate_core::types::{CustodianId, DeploymentId};
use std::os::unix::fs::PermissionsExt;

fn place() -> Place {
    Place { deployment: DeploymentId([1; 16]), custodian: CustodianId::new("ch").unwrap() }
}
fn secret(byte: u8) -> Secret<32> {
    Secret::take(&mut [byte; 32])
}
fn open(dir: &Path, node: NodeId, root: u8) -> Result<Vault, VaultProblem> {
    Vault::open(dir, &place(), node, secret(root))
}

#[test]
fn keys_survive_reopening_and_are_gone_when_destroyed() {
    let dir = tempfile::tempdir().unwrap();
    let mut v = open(dir.path(), 1, 9).unwrap();
    assert_eq!(v.keys().count(), 0);
    v.keep(KeyKind::Wrapping, 1, secret(0xa1)).unwrap();
    v.keep(KeyKind::Sealing, 1, secret(0xb2)).unwrap();
    v.keep(KeyKind::Wrapping, 1, secret(0xa1)).unwrap();
    assert!(matches!(v.keep(KeyKind::Wrapping, 1, secret(0xff)), Err(VaultProblem::Taken { .. })));
    let v = open(dir.path(), 1, 9).unwrap();
    let held: Vec<_> = v.keys().map(|(k, n, s)| (k, n, s.expose()[0])).collect();
    assert_eq!(held, [(KeyKind::Sealing, 1, 0xb2), (KeyKind::Wrapping, 1, 0xa1)]);
    let file = dir.path().join(VAULT_FILE);
    let bytes = std::fs::read(&file).unwrap();
    for byte in [0xa1, 0xb2] {
        assert!(!bytes.windows(8).any(|w| w == [byte; 8]), "never in the clear");
    }
    let mut v = v;
    v.destroy(KeyKind::Sealing, 1).unwrap();
    let v = open(dir.path(), 1, 9).unwrap();
    assert!(v.get(KeyKind::Sealing, 1).is_none() && v.get(KeyKind::Wrapping, 1).is_some());
}

#[test]
fn another_root_another_node_or_an_open_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut v = open(dir.path(), 1, 9).unwrap();
    v.keep(KeyKind::Wrapping, 1, secret(1)).unwrap();
    for (node, root) in [(1, 8), (2, 9)] {
        let e = open(dir.path(), node, root).map(|_| ()).unwrap_err();
        assert!(matches!(e, VaultProblem::Slot(_)), "{e}");
    }
    let file = dir.path().join(VAULT_FILE);
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    let e = open(dir.path(), 1, 9).map(|_| ()).unwrap_err().to_string();
    assert!(e.contains("chmod 600"), "{e}");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    bytes.truncate(bytes.len() - 1);
    std::fs::write(&file, &bytes).unwrap();
    assert!(matches!(open(dir.path(), 1, 9), Err(VaultProblem::Damaged { .. })));
}

#[test]
fn a_failed_write_keeps_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut v = open(dir.path(), 1, 9).unwrap();
    v.path = dir.path().join("missing").join(VAULT_FILE);
    assert!(v.keep(KeyKind::Wrapping, 1, secret(1)).is_err());
    assert_eq!(v.keys().count(), 0);
    let slot = SlotPublic::new(CustodianId::new("x").unwrap(), Provider::KeyFile, &secret(2));
    assert!(v.put_slot(slot).is_err() && v.slots().count() == 1);
}

#[test]
fn a_vault_of_another_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let old = RootKey(secret(9));
    let label = format!("{}/ch/1/wrapping/1", place().deployment);
    let entry = Entry {
        kind: EntryKind::Wrapping,
        version: 1,
        locked: seal::lock(&old, &label, [1; 24], &secret(0xa1)),
    };
    let file = dir.path().join(VAULT_FILE);
    let bytes = codec::encode(1, &vec![entry]);
    files::create(&file, &bytes, Access::Secret).unwrap();
    assert!(matches!(open(dir.path(), 1, 9), Err(VaultProblem::Damaged { .. })));
    assert_eq!(std::fs::read(&file).unwrap(), bytes, "nothing was changed");
}

#[test]
fn slots_come_and_go_and_each_time_the_old_ones_open_old_files_only() {
    let dir = tempfile::tempdir().unwrap();
    let slot = |name: &str, key: u8| {
        SlotPublic::new(CustodianId::new(name).unwrap(), Provider::KeyFile, &secret(key))
    };
    let load = || Vault::load(dir.path(), &place(), 1).unwrap();
    assert!(load().is_new());
    let mut v = open(dir.path(), 1, 9).unwrap();
    v.keep(KeyKind::Wrapping, 1, secret(0xa1)).unwrap();
    v.put_slot(slot("emergency", 3)).unwrap();
    let file = dir.path().join(VAULT_FILE);
    let image = std::fs::read(&file).unwrap();
    for (name, key) in [(KEY_FILE_SLOT, 9), ("emergency", 3)] {
        let mut v = load();
        assert!(!v.is_open() && v.keys().count() == 0 && v.get(KeyKind::Wrapping, 1).is_none());
        assert!(matches!(v.keep(KeyKind::Wrapping, 2, secret(1)), Err(VaultProblem::Locked)));
        assert!(matches!(v.put_slot(slot("eve", 6)), Err(VaultProblem::Locked)));
        assert_eq!(v.check(name, &secret(key)).unwrap(), 1);
        assert!(!v.is_open(), "a check keeps nothing");
        assert!(v.check(name, &secret(1)).is_err());
        v.unlock(name, &secret(key)).unwrap();
        assert_eq!(v.get(KeyKind::Wrapping, 1).unwrap().expose()[0], 0xa1);
        v.lock();
        assert!(!v.is_open() && v.keys().count() == 0);
    }
    v.put_slot(slot("emergency", 4)).unwrap();
    v.remove_slot(KEY_FILE_SLOT).unwrap();
    assert!(matches!(v.remove_slot("emergency"), Err(VaultProblem::Slot(_))), "the last one stays");
    let new = std::fs::read(&file).unwrap();
    assert!(load().unlock("emergency", &secret(3)).is_err());
    load().unlock("emergency", &secret(4)).unwrap();
    std::fs::write(&file, &image).unwrap();
    let mut old = load();
    old.unlock("emergency", &secret(3)).unwrap();
    let root = old.open.as_ref().unwrap().root();
    std::fs::write(&file, &new).unwrap();
    assert!(load().decrypted(&root).is_err(), "the old root opens nothing of the new file");
}

#[test]
fn prepared_keys_are_never_plain_and_survive_an_interrupted_change_of_slots() {
    use quorate_authz::unlock::{KeyProvider as _, Passphrase, SlotKind};
    use quorate_deployment::config::ClusterRole::Custodian;
    use quorate_deployment::pki::credentials::is_sealed;
    use quorate_deployment::pki::entity::{self, EntitySpec};
    use quorate_deployment::pki::{enrolment, renewal, testkit};

    let (dir, plain) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let company = |dir: &Path| {
        let (nodes, key_slots) =
            (vec![testkit::node(dir, Custodian, 1)], vec![SlotKind::Passphrase].into());
        entity::init(dir, &EntitySpec { nodes, key_slots, ..testkit::spec(Custodian, "ch", 0) })
    };
    assert!(company(plain.path()).unwrap_err().to_string().contains("--passphrase"));
    let (node, words) =
        (dir.path().join("node-1"), Passphrase::parse(b"six random words").unwrap());
    assert!(enrolment::set_first_slot(&plain.path().join("node-1"), &words).is_err());
    let reused = plain.path().join("reused");
    enrolment::prepare(&reused, "127.0.0.1").unwrap();
    std::fs::remove_file(reused.join("issuer.key")).unwrap();
    assert!(enrolment::set_first_slot(&reused, &words).is_err(), "its log key is plain");
    enrolment::set_first_slot(&node, &words).unwrap();
    let ch = company(dir.path()).unwrap();
    ch.enrol_local_nodes().unwrap();
    assert!(
        ["issuer.key", "log.key", "witness.key"].iter().all(|name| is_sealed(&node.join(name)))
    );

    let load = || Config::load(&ch.config_path(1)).unwrap();
    let (config, log_key) = (load(), node.join("log.key"));
    files::make_dir(&config.data_dir).unwrap();
    let mut vault = Vault::of(&config).unwrap();
    let first = vault.slot("main").unwrap().clone();
    assert!(vault.unlock("main", &secret(1)).is_err());
    vault.unlock("main", &words.unlock_key(&first).unwrap()).unwrap();
    assert_eq!(
        renewal::renew_due(&config, &ch.descriptor, std::time::SystemTime::now()).unwrap(),
        1
    );
    assert!(is_sealed(&config.tls.key));
    let opens_old_disks = vault.open.as_ref().unwrap().keys.values().any(|key| first.is_of(key));
    assert!(!opens_old_disks, "the vault keeps the first unlock key");

    // Another process changes the slot, so `config` has only the keys of an older disk.
    let (before, mut later) = (std::fs::read(&log_key).unwrap(), Vault::of(&load()).unwrap());
    later.open_with(vault.open.as_ref().unwrap().root()).unwrap();
    later.put_slot(SlotPublic::new(first.name, first.provider, &secret(2))).unwrap();
    assert!(
        config.credentials.read32(&log_key).is_err_and(|e| e.to_string().contains("an older copy"))
    );
    std::fs::write(&log_key, before).unwrap();
    let config = load();
    Vault::of(&config).unwrap().unlock("main", &secret(2)).unwrap();
    assert!(config.credentials.read32(&log_key).is_ok());

    // The seed of a key period is shared and later destroyed, so no credential may depend on it.
    later.keep(KeyKind::Signing, 1, secret(3)).unwrap();
    Vault::of(&load()).unwrap().unlock("main", &secret(2)).unwrap();
    assert!(config.credentials.read32(&log_key).is_ok());

    std::fs::remove_file(config.data_dir.join(VAULT_FILE)).unwrap();
    assert!(matches!(Vault::of(&load()), Err(VaultProblem::Missing(_))));
    assert!(enrolment::set_slots_aside(&config, 0).is_err(), "only a home");
}
