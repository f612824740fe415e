//! A custodian's log in a bucket of a real S3 server, as `docs/operations/buckets.md` describes.

use crate::audits::audit::{auditor, text, value};
use crate::lifecycle::guide::Shell;
use crate::world::{
    CUSTODIANS, HOME, Ran, TESTER, World, all, content, eventually, message, node, offline,
    run_within, topology,
};
use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use quorate_client::accounts::Signer;
use quorate_client::client::{Client, ClientOptions, NewChat};
use quorate_core::types::AccountId;
use quorate_core::types::kv::KvError;
use quorate_custody::TABLES;
use quorate_deployment::config::Config;
use quorate_net::failpoints::EXIT_FAILPOINT;
use quorate_protocol::releases::{KeyRelease, ListKeyReleases, ReleasesQuery};
use quorate_tests::s3::{S3Server, SECRET};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Chats of each reader. The home may keep the leases of half of them.
const CHATS: usize = 4;
/// Less than half of an account's release budget, so that the audit raises no alarm.
const READS_MAX: u64 = 900;

struct Scene {
    world: World,
    s3: S3Server,
    sh: Shell,
    key: PathBuf,
    /// The custodians. The first two have the long logs.
    names: [&'static str; 3],
    /// The first reader.
    reader: (Client, AccountId),
}

fn log_size(world: &World, custodian: &str) -> u64 {
    world.metric(&node(custodian, 1), "quorate_custodian_log_entries") as u64
}

/// Repeats a request, because the readers can overload a small machine.
async fn patiently<T, E: Debug, F: Future<Output = Result<T, E>>>(request: impl Fn() -> F) -> T {
    for _ in 0..10 {
        match request().await {
            Ok(reply) => return reply,
            Err(_) => tokio::time::sleep(Duration::from_secs(3)).await,
        }
    }
    request().await.unwrap()
}

/// An account with chats.
struct Reader {
    signer: Arc<Signer>,
    chats: Vec<String>,
}

impl Reader {
    async fn new(world: &World, name: String) -> Self {
        let keystore = patiently(|| world.d.log_in(&name)).await;
        let signer = keystore.signer(HOME.parse().unwrap()).unwrap();
        let mut reader = Self { signer, chats: Vec::new() };
        let (client, text) = (reader.connect(world), message("text"));
        for n in 0..CHATS {
            let new = NewChat::new(format!("{name}-{n}"), content("read"));
            let chat = patiently(|| client.create_chat(&new)).await.id;
            patiently(|| client.append(&chat, vec![text.clone()])).await;
            reader.chats.push(chat);
        }
        reader
    }

    fn connect(&self, world: &World) -> Client {
        let endpoints = world.d.layout.client_endpoints();
        let endpoints = Vec::from_iter(endpoints.iter().map(|at| format!("https://{at}")));
        let ca = std::fs::read(&world.d.layout.home().ca).unwrap();
        Client::new(&endpoints, &ca, Some(self.signer.clone()), ClientOptions::default()).unwrap()
    }
}

/// Has all readers read their chats in turn, so that almost every read needs a release.
///
/// They wait for each other. Otherwise one who has leases could finish before any of them is evicted.
async fn read_in_step(world: &World, readers: &[Reader], reads: u64) {
    let clients = Vec::from_iter(readers.iter().map(|reader| reader.connect(world)));
    for n in (0..CHATS).cycle().take(reads as usize) {
        let each = clients.iter().zip(readers);
        join_all(each.map(|(client, r)| patiently(move || client.page(&r.chats[n], 1, 1)))).await;
    }
}

impl Scene {
    /// Starts a deployment, and has users read until two logs have `entries`.
    fn start(entries: u64) -> Option<Self> {
        // More readers share more disk syncs, but their accounts would fill a small log.
        let at_once = (entries / READS_MAX).clamp(8, 32) as usize;
        let s3 = S3Server::start()?;
        let mut world = World::lay_out(&topology(1, [1; 3], ""));
        let path = world.d.node(&node(HOME, 1)).config.clone();
        let mut config = Config::load(&path).unwrap();
        config.home.as_mut().unwrap().lease_count_max = at_once * CHATS / 2;
        std::fs::write(&path, config.to_toml()).unwrap();
        world.d.start_all().unwrap();
        world.wait_ready();
        // The audit's drill needs an account.
        world.person();
        let (key, names, mut first) = (auditor(&world), CUSTODIANS, None);
        for round in 0.. {
            let shorter = log_size(&world, names[0]).min(log_size(&world, names[1]));
            let Some(left) = entries.checked_sub(shorter + 1) else { break };
            // Some reads find a lease.
            let reads = left + left / 50 + 64;
            let count = reads.div_ceil(READS_MAX).max(at_once as u64);
            let new = |n| Reader::new(&world, format!("reader-{round}-{n}"));
            let readers: Vec<_> =
                world.wait(stream::iter(0..count).map(new).buffered(at_once).collect());
            // Without the third custodian, every release goes into the first two logs.
            world.d.stop(&node(names[2], 1)).unwrap();
            for some in readers.chunks(at_once) {
                world.wait(read_in_step(&world, some, reads.div_ceil(count)));
            }
            world.d.start_node(&node(names[2], 1)).unwrap();
            world.wait_ready();
            first.get_or_insert_with(|| (readers[0].connect(&world), readers[0].signer.account()));
        }
        let sh = Shell::of(&world);
        for (name, value) in s3.env() {
            sh.set(name, value);
        }
        let scene = Self { world, s3, sh, key, names, reader: first? };
        scene.choose(names[0], SECRET);
        Some(scene)
    }

    /// Makes `name` the custodian of the guide's commands, and gives its node this secret.
    fn choose(&self, name: &str, secret: &str) {
        self.sh.set("NAME", name).set("BUCKET", self.s3.url(name)).set("KEEP_HOURS", 0);
        self.sh.set("NODE_DIR", format!("{name}/node-1")).set("AWS_SECRET_ACCESS_KEY", secret);
        self.sh.run("buckets#give-the-nodes-access");
    }

    /// Runs `quorate --json` without a time limit that a long log could reach.
    fn quorate(&self, args: &[&str]) -> Ran {
        let args = [&["--json", "--deployment", text(self.world.dir())], args].concat();
        run_within(DAY, "quorate", &args)
    }

    fn audit(&self) -> Ran {
        let keep = tempfile::tempdir_in(self.world.scratch()).unwrap();
        let (key, keep) = (text(&self.key), text(keep.path()));
        self.quorate(&["--identity", TESTER, "audit", "run", "--key", key, "--keep", keep])
    }

    /// Waits until the archive has all full bundles of a log of `entries`.
    fn wait_archived(&self, entries: u64, limit: Duration) {
        let name = node(self.names[0], 1);
        let archived = || {
            let archived = self.world.metric(&name, "quorate_custodian_archived_entries") as u64;
            ensure!(archived >= entries / 256 * 256, "{archived} of {entries}");
            Ok(())
        };
        eventually(limit, archived).unwrap();
    }

    fn releases(&self) -> Vec<KeyRelease> {
        let (mut found, mut from, (client, account)) = (Vec::new(), None, &self.reader);
        loop {
            let query = ReleasesQuery { custodian: Some(self.names[0].parse().unwrap()), from };
            let page = self.world.wait(client.call(&ListKeyReleases { account: *account, query }));
            let page = page.unwrap();
            found.extend(page.releases);
            from = page.next;
            if from.is_none() {
                return found;
            }
        }
    }

    fn restart(&mut self, name: &str, env: &[(&str, &str)]) {
        self.world.d.kill(&node(name, 1));
        self.world.d.start_node_with(&node(name, 1), env).unwrap();
    }

    fn wait_for_failpoint(&mut self, name: &str) {
        let process = self.world.d.running.get_mut(&node(name, 1)).unwrap();
        assert_eq!(process.wait(WAIT).unwrap(), Some(EXIT_FAILPOINT));
    }
}

#[test]
#[ignore = "restarts nodes a dozen times; run by tests/nightly.sh"]
fn a_log_in_a_bucket_survives_crashes_and_an_outage_and_comes_back() {
    let Some(mut scene) = Scene::start(520) else { return };
    let ([name, second, third], releases) = (scene.names, scene.releases());
    assert!(releases.len() > 20, "{releases:?}");

    // The leader dies at each step.
    scene.restart(name, &[("FAILPOINTS", "worker::archive-log=return")]);
    scene.sh.run_until("buckets#start-the-archive", "Started to archive");
    for step in ["before-upload", "after-upload", "before-drop", "after-drop"] {
        let armed = format!("custodian-archive-{step}=panic");
        scene.restart(name, &[("FAILPOINTS", &armed)]);
        scene.wait_for_failpoint(name);
    }
    scene.restart(name, &[]);
    scene.world.wait_ready();
    scene.wait_archived(520, WAIT);
    assert!(scene.sh.run("buckets#check-the-archive").contains("Missing or damaged: 0"));
    assert_eq!(value(scene.audit(), 0)["logs"][name]["from"], 0);
    assert_eq!(scene.releases(), releases);

    // A changed file is named, and accuses nobody.
    let (world, bucket) = (&scene.world, scene.s3.bucket(name));
    let file = world.wait(bucket.list("fields").try_next()).unwrap().unwrap().name;
    let good = world.wait(bucket.get(&file, 1 << 24)).unwrap().unwrap();
    let incomplete = |expected: &str| {
        let report = value(scene.audit(), 2);
        assert!(report["inconclusive"].to_string().contains(expected), "{report}");
        let findings = report["findings"].as_array().unwrap();
        assert!(findings.iter().all(|finding| finding["severity"] == "note"), "{findings:?}");
    };
    world.wait(bucket.put(&file, good.slice(1..))).unwrap();
    incomplete(&file);
    let verified = value(scene.quorate(&["custodian", "archive", "verify", name]), 6);
    assert!(verified["problems"].to_string().contains(&file), "{verified}");
    world.wait(bucket.put(&file, good)).unwrap();

    scene.choose(name, "a-wrong-secret");
    incomplete("the bucket with the archive of this log is unavailable");
    value(scene.quorate(&["custodian", "archive", "status", name]), 3);
    assert_eq!(world.metric(&node(name, 1), "quorate_custodian_archive_failing"), 1.0);

    // While the server is silent, the custodian stores a share, and releases it.
    scene.choose(name, SECRET);
    scene.s3.pause();
    let chat = world.chat("late");
    world.send(&chat, &["late".into()]);
    for stopped in [third, HOME] {
        scene.world.d.stop(&node(stopped, 1)).unwrap();
    }
    scene.world.d.start_node(&node(HOME, 1)).unwrap();
    let read = || scene.world.wait(all(&scene.world.client(), &chat));
    assert_eq!(eventually(WAIT, read).unwrap(), ["late"]);
    scene.world.d.start_node(&node(third, 1)).unwrap();
    scene.s3.resume();

    // Control: a leader that drops the rows first loses entries when it dies.
    scene.choose(second, SECRET);
    let shared =
        scene.quorate(&["custodian", "archive", "start", second, "--to", &scene.s3.url(name)]);
    assert!(format!("{shared:?}").contains("another owner"), "{shared:?}");
    let planted = ("QUORATE_PLANTED", "archive-unconfirmed");
    scene.restart(second, &[planted, ("FAILPOINTS", "worker::archive-log=return")]);
    scene.sh.run_until("buckets#start-the-archive", "Started to archive");
    scene.restart(second, &[planted, ("FAILPOINTS", "custodian-archive-before-upload=panic")]);
    scene.wait_for_failpoint(second);
    scene.restart(second, &[]);
    scene.world.wait_ready();
    let lost = value(scene.quorate(&["custodian", "archive", "verify", second]), 6);
    assert!(lost["problems"].to_string().contains("entries/0-"), "{lost}");

    // The stop waits for the officers, and audits name the loss from then on.
    scene.sh.run_until("buckets#stop-the-archive/1", "Began to bring");
    let names_next_step = || {
        let status = scene.quorate(&["custodian", "archive", "status", second]);
        ensure!(status.out.contains("declare-bundles-lost"), "{status:?}");
        ensure!(status.out.contains("stopping"), "{status:?}");
        Ok(())
    };
    eventually(WAIT, names_next_step).unwrap();
    Shell::at(&scene.world, second, 1)
        .set("FIRST", 0)
        .set("LAST", 0)
        .run("buckets#if-a-file-is-lost");
    let status = scene.sh.run_until("buckets#stop-the-archive/2", "The archive is off");
    assert!(status.contains("declared lost"), "{status}");
    let gaps = value(scene.audit(), 2)["inconclusive"].to_string();
    assert!(gaps.contains("entries 0 to 255 of this log are lost"), "{gaps}");

    // Everything comes back, although the leader dies on the way.
    scene.choose(name, SECRET);
    scene.restart(name, &[("FAILPOINTS", "worker::archive-log=return")]);
    scene.sh.run_until("buckets#stop-the-archive/1", "Began to bring");
    scene.restart(name, &[("FAILPOINTS", "custodian-archive-before-restore=1*off->panic")]);
    scene.wait_for_failpoint(name);
    scene.restart(name, &[]);
    scene.sh.run_until("buckets#stop-the-archive/2", "The archive is off");
    scene.s3.pause();
    scene.world.wait_ready();
    assert_eq!(scene.releases(), releases);
    value(scene.quorate(&["log", "verify", name, "--key", text(&scene.key)]), 0);
}

/// The tables with a row for each share.
const SHARE_TABLES: [&str; 3] = ["share", "chat-epoch", "held-key"];

/// Stops the custodian, prints its largest tables, and returns its bytes of rows without shares.
#[allow(clippy::print_stdout)]
fn measure(scene: &mut Scene, when: &str) -> u64 {
    let name = node(scene.names[0], 1);
    let on_disk = scene.world.metric(&name, "quorate_state_bytes");
    scene.world.d.stop(&name).unwrap();
    let tables = offline(&scene.world.d.node(&name).config, 0, |kv| {
        let mut bytes = BTreeMap::new();
        for table in TABLES {
            let (mut from, to) = (vec![table.id.number], [table.id.number + 1]);
            loop {
                let rows = kv.scan(&from, &to, 4_096, false)?;
                let Some((last, _)) = rows.last() else { break };
                let sum: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
                *bytes.entry(table.id.name).or_insert(0) += sum as u64;
                from = [last, &[0][..]].concat();
            }
        }
        Ok::<_, KvError>(bytes)
    });
    scene.world.d.start_node(&name).unwrap();
    scene.world.wait_ready();
    let mut tables = Vec::from_iter(tables.unwrap());
    tables.retain(|(name, _)| !SHARE_TABLES.contains(name));
    tables.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let rows = tables.iter().map(|(_, bytes)| bytes).sum();
    println!("{when}: {rows} bytes of rows without shares; the state took {on_disk} on disk");
    tables.iter().take(8).for_each(|(name, bytes)| println!("  {name}: {bytes}"));
    rows
}

/// `QUORATE_ENTRIES` sets the size of the log.
#[test]
#[ignore = "a measurement"]
#[allow(clippy::print_stdout)]
fn archiving_a_million_entries_leaves_a_tenth_of_the_state() {
    let wanted = std::env::var("QUORATE_ENTRIES").map_or(1_000_000, |n| n.parse().unwrap());
    let began = Instant::now();
    let Some(mut scene) = Scene::start(wanted) else { return };
    let (name, releases) = (scene.names[0], scene.releases());
    let entries = log_size(&scene.world, name);
    println!("{name} logged {entries} entries in {:.0?}", began.elapsed());
    let before = measure(&mut scene, "before");

    let began = Instant::now();
    scene.sh.run_until("buckets#start-the-archive", "Started to archive");
    scene.wait_archived(entries, WAIT + Duration::from_millis(entries));
    println!("archived in {:.1?}", began.elapsed());
    let bucket = scene.s3.bucket(name);
    let stored = bucket.list("").try_fold(0, async |sum, file| Ok(sum + file.bytes));
    println!("the bucket has {} bytes", scene.world.wait(stored).unwrap());
    let after = measure(&mut scene, "after");
    println!("{:.1} % of the rows are left", after as f64 * 100.0 / before as f64);

    let began = Instant::now();
    assert_eq!(scene.releases(), releases);
    println!("listed an account's {} releases in {:.1?}", releases.len(), began.elapsed());
    let began = Instant::now();
    value(scene.quorate(&["custodian", "archive", "verify", name]), 0);
    println!("verified all files in {:.1?}", began.elapsed());
    // The node measures its state in rounds, which are 30 s apart.
    let on_disk = || scene.world.metric(&node(name, 1), "quorate_state_bytes");
    println!("the state takes {} bytes on disk", on_disk());
    let began = Instant::now();
    let report: Value = value(scene.audit(), 0);
    assert_eq!((&report["clean"], &report["logs"][name]["from"]), (&true.into(), &0.into()));
    println!("the audit of all three logs is clean, after {:.1?}", began.elapsed());
    println!("the state takes {} bytes on disk", on_disk());
    // Accounts and chats dominate a small log.
    assert!(entries < 100_000 || after * 10 <= before);
}
