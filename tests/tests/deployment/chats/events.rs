//! Watching a chat survives grant expiry and a node crash, and ends with the membership.

use crate::world::{HOME, World, eventually, node, topology};
use quorate_tests::deployment::binary;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(30);
/// Lifetime of the watcher's grants, in seconds.
const GRANT_LIFE: &str = "6";

/// A CLI process that watches a chat, and its output.
struct Follower {
    process: Child,
    out: PathBuf,
}

impl Follower {
    fn start(world: &World, name: &str, chat: &str) -> Self {
        let out = world.scratch().join("followed");
        let err = File::create(world.scratch().join("followed.err")).unwrap();
        let process = Command::new(binary("quorate").unwrap())
            .args(["--deployment", world.dir().to_str().unwrap(), "--identity", name])
            .args(["--grant-life", GRANT_LIFE, "--json"])
            .args(["message", "watch", chat])
            .stdout(File::create(&out).unwrap())
            .stderr(Stdio::from(err))
            .spawn()
            .unwrap();
        Self { process, out }
    }

    /// The texts it printed, in order.
    fn texts(&self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.out).unwrap();
        let one = |line: &str| {
            let value: serde_json::Value = serde_json::from_str(line).unwrap();
            value["content"]["text"].as_str().unwrap().to_owned()
        };
        text.lines().map(one).collect()
    }

    fn wait_for(&self, texts: &[String]) {
        let seen = eventually(WAIT, || {
            let seen = self.texts();
            anyhow::ensure!(seen.len() >= texts.len(), "{seen:?}");
            Ok(seen)
        });
        assert_eq!(seen.unwrap(), texts);
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "slow"]
fn a_follower_misses_and_repeats_nothing_until_it_is_put_out() {
    let mut world = World::start(&topology(3, [1; 3], ""));
    let chat = world.chat("followed");
    world.send(&chat, &["before".to_owned()]);
    world.wait(world.d.log_in("boris")).unwrap();
    world.quorate_ok(&["chat", "add", &chat, "boris"]);
    let mut boris = Follower::start(&world, "boris", &chat);
    // The watcher skips the messages that exist when it starts.
    let connected = eventually(WAIT, || {
        let is_stream =
            |l: &str| l.contains(r#"route="/v1/events""#) && l.contains(r#"status="200""#);
        let serves = |id| world.metrics(&node(HOME, id)).lines().any(is_stream);
        anyhow::ensure!((1..=3).any(serves), "no node has opened a stream");
        Ok(())
    });
    connected.unwrap();
    let started = Instant::now();
    let mut sent = Vec::new();
    let mut send = |world: &World, text: String| {
        world.send(&chat, std::slice::from_ref(&text));
        sent.push(text);
        sent.clone()
    };
    boris.wait_for(&send(&world, "m0".into()));
    // Keep writing until two grants have expired.
    for n in 1..8 {
        std::thread::sleep(Duration::from_secs(2 * n).saturating_sub(started.elapsed()));
        boris.wait_for(&send(&world, format!("m{n}")));
    }
    assert!(started.elapsed() > Duration::from_secs(13));
    // Kill the node that serves the stream. The watcher connects to the first one.
    world.d.kill(&node(HOME, 1));
    for n in 8..12 {
        let all = send(&world, format!("m{n}"));
        if n == 11 {
            boris.wait_for(&all);
        }
    }
    world.quorate_ok(&["message", "edit", &chat, "2", "m0 mended"]);
    let mended = [&send(&world, "m12".into())[..12], &["m0 mended".into()]].concat();
    let all = eventually(WAIT, || {
        let seen = boris.texts();
        anyhow::ensure!(seen.len() == 14, "{seen:?}");
        Ok(seen)
    });
    let all = all.unwrap();
    assert_eq!(all[..12], mended[..12]);
    assert!(all[12..].contains(&"m12".into()) && all[12..].contains(&"m0 mended".into()));

    world.quorate_ok(&["chat", "remove", &chat, "boris"]);
    world.send(&chat, &["not for boris".to_owned()]);
    let ended = eventually(WAIT, || {
        let ended = boris.process.try_wait()?;
        ended.ok_or_else(|| anyhow::anyhow!("it goes on"))
    });
    assert_eq!(ended.unwrap().code(), Some(7));
    assert_eq!(boris.texts(), all, "after the removal nothing came");
}
