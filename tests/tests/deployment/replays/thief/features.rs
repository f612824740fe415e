//! Uses the features that put further keys and credentials on disks.

use super::companies::{WORDS, start};
use super::loot::Loot;
use crate::custody::rotation::dir_of;
use crate::lifecycle::enrolment::until;
use crate::lifecycle::guide::Shell;
use crate::replays::{execute, token_of};
use crate::world::{HOME, SECOND_HOME, TESTER, World, eventually, http_get, node};
use anyhow::Context;
use futures::TryStreamExt;
use quorate_authz::unlock::SlotKind;
use quorate_protocol::api::drills::PostDrill;
use quorate_tests::deployment::{Process, READY_WAIT, binary};
use quorate_tests::s3::{S3Server, SECRET};
use std::process::Command;

/// The archive takes only full bundles.
const BUNDLE_ENTRIES: usize = 256;

const SIGN_IN_SERVER: &str = r#"
mkdir server
# The trial login works only for an authority of a local deployment.
cp -a layout.toml id-ee server
rm server/id-ee/{ca,identity}.key
"#;

const SIGN_UP: &str = r#"
dora() { quorate --identity dora --home us "$@"; }
quorate --home us login --trial dora --username dora
SECOND_CHAT=$(dora --json chat create "$CANARY" | field id)
dora message send "$SECOND_CHAT" "$CANARY"
dora home backup kept/backup
quorate identity backup --authority server/id-ee --out "$PWD/server/backup.redb"
# A socket has no content to steal.
find server -type s -delete
"#;

const BUCKETS: &str = r#"
for name in ae is; do quorate-node seal bucket.env --dir $name/node-1 <<<"$ACCESS"; done
quorate home objects move "$BUCKET/ae"
quorate custodian archive start is --to "$BUCKET/is" --keep-hours 0
"#;

const RESTORE: &str = r#"
dora home restore kept/backup --identity-key us/identity.key --yes
dora message history "$SECOND_CHAT" | grep "$CANARY"
"#;

/// Runs a sign-in service in `server` for a user of the second home. Returns the service's keys.
pub fn sign_up(world: &World, shell: &Shell, kind: SlotKind) -> [Vec<u8>; 2] {
    execute(shell, SIGN_IN_SERVER);
    let dir = world.dir().join("server/id-ee");
    let keys = ["statement.key", "authority.key"].map(|key| std::fs::read(dir.join(key)).unwrap());
    if kind == SlotKind::Passphrase {
        let encrypt = "quorate passphrase server/id-ee/*.key --passphrase-stdin <<<$WORDS";
        execute(shell.set("WORDS", WORDS), encrypt);
    }
    let mut command = Command::new(binary("quorate").unwrap());
    command.args(["identity", "serve", "--authority"]).arg(&dir);
    command.env("QUORATE_PASSPHRASE_COMMAND", format!("echo {WORDS}"));
    let _service = Process::spawn(&mut command, dir.join("process.log")).unwrap();
    let address = &world.d.layout.sign_in.as_ref().unwrap()["http://".len()..];
    eventually(READY_WAIT, || http_get(address, "/v1/service")).unwrap();
    execute(shell, SIGN_UP);
    keys
}

/// Moves the first home's objects and the log of `is` to buckets, and adds those to the loot.
pub fn fill_buckets(world: &World, shell: &Shell, s3: &S3Server, loot: &mut Loot) {
    let chat = world.chat("fills the log");
    world.send(&chat, &["opens an epoch".into()]);
    let client = world.client().with_token(&token_of(world, TESTER, &chat));
    let drill = PostDrill { custodians: vec!["is".into(), "sg".into()], ..PostDrill::default() };
    for _ in 0..BUNDLE_ENTRIES {
        world.wait(client.drill(&chat, &drill)).unwrap();
    }
    let mut access = Vec::from_iter(s3.env().iter().map(|(name, value)| format!("{name}={value}")));
    // `secret_of` takes the end of the file.
    access.sort_by_key(|line| line.ends_with(SECRET));
    execute(shell.set("ACCESS", access.join("\n")).set("BUCKET", s3.url("stolen")), BUCKETS);
    let archived = || world.metric(&node("is", 1), "quorate_custodian_archived_entries") > 0.0;
    eventually(READY_WAIT, || archived().then_some(()).context("nothing is archived")).unwrap();
    for name in [HOME, "is"] {
        let bucket = s3.bucket(&format!("stolen/{name}"));
        let files: Vec<_> = world.wait(bucket.list("").try_collect()).unwrap();
        assert!(!files.is_empty(), "{name}");
        for file in files {
            // A node may have deleted the file meanwhile.
            loot.add_bytes(
                &world.wait(bucket.get(&file.name, 1 << 24)).unwrap().unwrap_or_default(),
            );
        }
    }
}

/// Rotates the keys of `ch`, and restores the second home from the backup of [`sign_up`].
pub fn rotate_and_restore(world: &mut World, shell: &Shell) {
    until(shell, "quorate custodian keys rotate ch --reason routine", 0, "is in use");
    let lost = node(SECOND_HOME, 1);
    world.d.kill(&lost);
    crate::lifecycle::restore::empty_for_restore(&dir_of(world, &lost).join("config.toml"));
    start(world);
    execute(shell, RESTORE);
}
