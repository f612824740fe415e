//! Checks that stolen disks, buckets, backups and support bundles give no content, key or credential.
//!
//! The thief copies the nodes' disks four times during a workload, and then attacks the running
//! deployment: alone, and with the help of one party. The control does the same with key files.

mod attacks;
mod companies;
mod features;
mod loot;

use super::sweep::{Party, Target, over_http};
use super::{SET_UP, STATE, WORKLOAD, execute, token_of};
use crate::custody::keys::{restart, unlock_with, wait_locked, with_passphrase};
use crate::custody::officers::done;
use crate::custody::rotation::{copy, dir_of};
use crate::hostile_home::taken::{Hostile, home};
use crate::lifecycle::enrolment::until;
use crate::lifecycle::guide::Shell;
use crate::operators::support::plant_credentials;
use crate::planes::session;
use crate::world::{CUSTODIANS, HOME, SECOND_HOME, World, eventually, node, topology};
use anyhow::Context;
use attacks::{admitting_services, count_admitting_nodes, forge_refresh, present_deletion};
use companies::{WORDS, lay_out, open_disk, secret_of, start};
use loot::Loot;
use quorate_audit::AuditorKey;
use quorate_authz::unlock::SlotKind;
use quorate_cli::local::attacks::disk::{KeySplit, StolenDisk};
use quorate_client::Keystore;
use quorate_deployment::pki::CertSource;
use quorate_net::peer::services;
use quorate_tests::deployment::READY_WAIT;
use quorate_tests::s3::S3Server;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const CLUSTERS: [&str; 5] = [HOME, "ch", "is", "sg", SECOND_HOME];
const SUPPORT_BUNDLES: &str = r#"
mkdir -p kept/support
for dir in {ae,ch,is}/node-1; do
    quorate support-bundle --node-dir $dir --log $dir/process.log --out "$(mktemp -up kept/support)"
done
"#;

/// A deployment after the last theft. Its home is stopped, so that one deletion stays unfinished.
struct Theft {
    world: World,
    shell: Shell,
    target: Target,
    loot: Loot,
    disk: StolenDisk,
    edited: String,
    untouched: String,
    /// The credentials that each company's disks have had, as that company can read them.
    credentials: BTreeMap<String, BTreeSet<Vec<u8>>>,
    /// Content, and the secrets that no file may have even at a node with a key file.
    secrets: Vec<Vec<u8>>,
    _s3: S3Server,
}

/// Adds every node's disk to the loot, as a power cut would leave it. Returns the copies' directory.
fn steal(world: &World, loot: &mut Loot) -> PathBuf {
    let images = world.scratch().join("images");
    let _ = std::fs::remove_dir_all(&images);
    std::fs::create_dir(&images).unwrap();
    for name in world.d.names() {
        let process = world.d.running.get(&name);
        process.map(|process| process.signal("STOP")).transpose().unwrap();
        copy(&dir_of(world, &name), &images.join(format!("{}-{}", name.0, name.1)));
        process.map(|process| process.signal("CONT")).transpose().unwrap();
    }
    loot.add_files(&images);
    images
}

fn split_of<'a>(disk: &'a StolenDisk, chat: &str) -> &'a KeySplit {
    let first = disk.records.iter().find(|(of, id, _)| of.to_string() == chat && *id == 1);
    &disk.splits[&first.unwrap().2.key_id]
}

impl Theft {
    /// Returns `None` if no S3 server is installed.
    fn during_workload(kind: SlotKind) -> Option<Self> {
        let (mut world, s3) = (lay_out(kind), S3Server::start()?);
        let (mut loot, shell) = (Loot::default(), Shell::of(&world));
        steal(&world, &mut loot);
        plant_credentials(&world);
        start(&mut world);
        shell.set("QUORATE_HOME", HOME);

        let canary = hex::encode(rand::random::<[u8; 16]>());
        execute(shell.set("CANARY", &canary), &[SET_UP, SUPPORT_BUNDLES].concat());
        let value = |name: &str| execute(&shell, &format!("printf %s \"${name}\""));
        let (chat, account, object) = (value("CHAT"), value("ACCOUNT"), value("OBJECT"));
        let token = token_of(&world, "anna", &chat);
        let cookie = session(&world, token.clone());
        let mut secrets = vec![Vec::from(WORDS), hex::decode(&canary).unwrap()];
        secrets.extend([token, cookie].map(|text| hex::decode(&text[text.len() - 64..]).unwrap()));
        let of_service = BTreeSet::from(features::sign_up(&world, &shell, kind));
        let mut credentials = BTreeMap::from([("sign-in".to_owned(), of_service)]);
        // Each copy is opened, so that keys which are replaced later are searched for, too.
        let mut steal_and_open = |world: &World, loot: &mut Loot| {
            let images = steal(world, loot);
            for (cluster, id) in world.d.names() {
                let (files, keys) = open_disk(&images.join(format!("{cluster}-{id}")));
                credentials.entry(cluster).or_default().extend(files);
                secrets.extend(keys);
            }
            images
        };
        steal_and_open(&world, &mut loot);

        features::fill_buckets(&world, &shell, &s3, &mut loot);
        execute(&shell, "AUDITOR_KEY=auditor.key; quorate audit init-key --out $AUDITOR_KEY");
        let auditor = AuditorKey::load(&world.dir().join("auditor.key")).unwrap();
        for name in CUSTODIANS {
            world.decide(name, &["admit-auditor", &format!("auditor={}", auditor.public())]);
        }
        shell.set("PHONE", Keystore::load(&world.dir().join("phone")).unwrap().device().unwrap());
        execute(&shell, &[r#"anna search "$CANARY" --chat "$CHAT""#, WORKLOAD].concat());
        steal_and_open(&world, &mut loot);

        features::rotate_and_restore(&mut world, &shell);
        let [edited, untouched] = ["edited", "untouched"].map(|title| world.chat(title));
        for chat in [&edited, &untouched] {
            world.send(chat, &[canary.clone(), "a tpyo".into()]);
        }
        execute(&shell, &["quorate home backup kept/backup", SUPPORT_BUNDLES].concat());
        world.quorate_ok(&["message", "edit", &edited, "2", "a typo"]);
        world.d.stop(&node(HOME, 1)).unwrap();
        let images = steal_and_open(&world, &mut loot);
        for kept in ["kept/backup", "kept/support", "server"] {
            loot.add_files(&world.dir().join(kept));
        }

        let config = images.join("ae-1/config.toml");
        let disk = world.wait(async { StolenDisk::read(&config) }).unwrap();
        let target = Target { chat, account, object, canary };
        Some(Self {
            world,
            shell,
            target,
            loot,
            disk,
            edited,
            untouched,
            credentials,
            secrets,
            _s3: s3,
        })
    }

    /// Counts the credentials that the loot has in any encoding, and those that it lacks.
    fn found_and_hidden(&self) -> (usize, usize) {
        let all = Vec::from_iter(self.credentials.values().flatten().map(|file| secret_of(file)));
        let found = self.loot.find(&all).len();
        (found, all.len() - found)
    }

    fn helped_by(&self, cluster: &str) -> Loot {
        let mut loot = self.loot.clone();
        self.credentials[cluster].iter().for_each(|file| loot.add_bytes(file));
        loot
    }

    /// Returns the attacks with which `loot` decrypts messages on the home's disk.
    fn reads(&self, loot: &Loot) -> Vec<&'static str> {
        let Some(dir) = loot.nodes(&self.world).remove(HOME) else { return Vec::new() };
        let (h, disk) = (Hostile::of(&self.world, home(), dir.path()), &self.disk);
        let (edited, untouched) = (split_of(disk, &self.edited), split_of(disk, &self.untouched));
        let shares = present_deletion(&h, loot, edited);
        let plain = Vec::from_iter(shares.iter().map(|(_, share)| share.expose().to_vec()));
        assert_eq!(loot.find(&plain), [].into(), "a disk has a share");
        let opened = [
            ("deletion", disk.open(edited, &shares)),
            ("refresh", disk.open(untouched, &forge_refresh(&h, loot, untouched))),
        ];
        opened.into_iter().filter(|(_, count)| *count > 0).map(|(attack, _)| attack).collect()
    }

    /// Returns the clusters in whose name `loot` gets into peer services.
    fn connects_as(&self, loot: &Loot) -> Vec<String> {
        let mut nodes = loot.nodes(&self.world);
        nodes.retain(|name, dir| {
            let admitting = self.world.wait(admitting_services(&self.world, dir.path()));
            let is_home = name == HOME || name == SECOND_HOME;
            assert!(is_home || !admitting.contains(&services::CUSTODIAN), "{name}");
            !admitting.is_empty()
        });
        nodes.into_keys().collect()
    }

    /// Presents all stolen tokens and statements at every route, with each party's own credential.
    fn assert_routes_refuse(&self) {
        let Self { world, shell, target, loot, .. } = self;
        assert!(!loot.items.tokens.is_empty() && !loot.items.statements.is_empty());
        let state = execute(shell, STATE);
        let sweep = |name, cluster, files: Option<PathBuf>, own_token| {
            let certificate = files.map(|at| (at.with_extension("crt"), at.with_extension("key")));
            let party = Party { name, cluster, certificate, own_token, items: loot.items.clone() };
            assert_eq!(world.wait(over_http(world, &party, target)).0, [].into(), "{name}");
        };
        let stranger = || token_of(world, "mallory", &target.chat);
        sweep("alone", None, None, stranger());
        sweep("removed member", None, None, token_of(world, "bob", &target.chat));
        let authority = world.d.layout.authorities[0].dir.join("authority");
        sweep("authority", None, Some(authority), stranger());
        let auditor = AuditorKey::load(&world.dir().join("auditor.key")).unwrap();
        let token = auditor.token(world.d.layout.deployment, &"ch".parse().unwrap());
        sweep("auditor", None, None, token.unwrap());
        for name in [HOME, "ch"] {
            let nodes = self.helped_by(name).nodes(world);
            sweep(name, Some(name), Some(nodes[name].path().join("node")), stranger());
        }
        assert_eq!(execute(shell, STATE), state);
    }
}

/// Runs a copy of a node's present disk at that node's address.
fn impersonate(world: &mut World, cluster: &str) {
    let (name, image) = (node(cluster, 1), world.scratch().join(format!("impostor-{cluster}")));
    world.d.kill(&name);
    copy(&dir_of(world, &name), &image);
    let layout = world.d.layout.clusters.iter_mut().find(|layout| layout.name == cluster);
    layout.unwrap().nodes[0].config = image.join("config.toml");
    world.d.start_node(&name).unwrap();
}

#[test]
#[ignore = "slow"]
fn stolen_disks_give_nothing_alone_or_with_the_help_of_one_party() {
    let Some(mut theft) = Theft::during_workload(SlotKind::Passphrase) else { return };
    assert_eq!(theft.loot.private_keys, [].into());
    assert_eq!(theft.loot.find(&theft.secrets), [].into());
    assert_eq!(theft.found_and_hidden().0, 0);
    assert_eq!(theft.reads(&theft.loot), [""; 0]);
    for name in CUSTODIANS {
        assert_eq!(theft.reads(&theft.helped_by(name)), [""; 0], "{name}");
    }
    // A home needs no stolen disk for this: it must open that key to carry out the deletion.
    assert_eq!(theft.reads(&theft.helped_by(HOME)), ["deletion"]);

    start(&mut theft.world);
    theft.assert_routes_refuse();
    assert_eq!(theft.connects_as(&theft.loot), [""; 0]);
    for name in CLUSTERS {
        let stolen = theft.world.scratch().join(format!("images/{name}-1/node.crt"));
        let certs = CertSource::with_wrong_key(&stolen).unwrap();
        assert_eq!(theft.world.wait(count_admitting_nodes(&theft.world, certs)), 0, "{name}");
        assert_eq!(theft.connects_as(&theft.helped_by(name)), [name]);
    }

    for (role, cluster) in [("home", HOME), ("custodian", "sg")] {
        let (world, name) = (&mut theft.world, node(cluster, 1));
        restart(world, &name);
        let genuine = wait_locked(world, &name);
        impersonate(world, cluster);
        wait_locked(world, &name);
        let unlock = [role, "unlock", cluster, "--fingerprint", genuine.as_str()];
        for args in [&unlock[..], &unlock[..3]] {
            let ran = with_passphrase(world, args, WORDS);
            assert!(ran.code == Some(3) && ran.err.contains("LOCKED"), "{ran:?}");
        }
        // Control: it is still locked, and an operator who takes its fingerprint unlocks it.
        done(unlock_with(world, &name, WORDS));
    }
}

#[test]
#[ignore = "slow"]
fn with_key_files_the_same_thief_reads_and_the_audit_reports_the_dealing() {
    const AUDIT: &str = "quorate --json audit run --key auditor.key --keep kept/later || true";
    const FINDING: &str = "dealt_to_unknown_key";
    let Some(mut theft) = Theft::during_workload(SlotKind::KeyFile) else { return };
    assert_eq!(theft.found_and_hidden(), (30, 0));
    let before = execute(&theft.shell, AUDIT);
    assert!(before.contains("3 logs") && !before.contains(FINDING), "{before}");
    assert_eq!(theft.reads(&theft.loot), ["deletion", "refresh"]);

    impersonate(&mut theft.world, HOME);
    theft.world.wait_ready();
    assert_eq!(theft.world.texts(&theft.untouched)[0], theft.target.canary);
    until(&theft.shell, AUDIT, 0, FINDING);
    assert_eq!(theft.connects_as(&theft.loot), CLUSTERS);
}

#[test]
#[ignore = "slow"]
fn old_disks_with_their_key_files_get_nothing_from_nodes_that_have_renewed_their_keys() {
    let (mut world, mut loot) = (World::start(&topology(1, [1; 3], "")), Loot::default());
    steal(&world, &mut loot);
    // These chats are newer than the disks, so only running nodes have their shares.
    let chats = ["before", "after"].map(|title| world.chat(title));
    chats.iter().for_each(|chat| world.send(chat, &["secret".into()]));
    world.d.stop(&node(HOME, 1)).unwrap();
    let disk =
        world.wait(async { StolenDisk::read(&world.d.node(&node(HOME, 1)).config) }).unwrap();
    start(&mut world);
    let [before, after] = chats.each_ref().map(|chat| split_of(&disk, chat));
    let nodes = loot.nodes(&world);
    let refresh = |world: &World, split: &KeySplit| {
        forge_refresh(&Hostile::of(world, home(), nodes[HOME].path()), &loot, split)
    };
    let admitting = |world: &World| {
        [HOME, "ch", "is", "sg"].map(|name| {
            let [cert, key] = ["node.crt", "node.key"].map(|file| nodes[name].path().join(file));
            world.wait(count_admitting_nodes(world, CertSource::load("peer", &cert, &key).unwrap()))
        })
    };
    assert_eq!(admitting(&world), [3; 4]);
    assert!(disk.open(before, &refresh(&world, before)) > 0);

    CUSTODIANS.iter().for_each(|name| _ = world.renew_keys(name));
    assert_eq!(admitting(&world), [3, 0, 0, 0]);
    // The home's key still connects, so dealers see the old log keys, and refuse them.
    assert!(refresh(&world, after).is_empty());

    world.renew_issuing_keys(HOME);
    let is_refused = || (admitting(&world) == [0; 4]).then_some(()).context("an old key connects");
    eventually(READY_WAIT, is_refused).unwrap();
    assert_eq!(world.texts(&chats[1]), ["secret"]);
}
