//! Large objects in a bucket of a real S3 server, as `docs/operations/buckets.md` describes.

use super::guide::Shell;
use crate::world::{HOME, Ran, World, eventually, node, topology};
use anyhow::ensure;
use bytes::Bytes;
use futures::TryStreamExt;
use quorate_client::client::{Client, ClientError, ClientOptions};
use quorate_client::deployment::Deployment;
use quorate_protocol::api::objects::{BeginUpload, CHUNK_BYTES_MIN};
use quorate_protocol::api::operator::{MoveObjects, PlacementView};
use quorate_tests::s3::{S3Server, SECRET};
use std::time::Duration;

const CHUNK: usize = CHUNK_BYTES_MIN as usize;
/// On a busy machine, the nodes pause for long between two rounds of cleanup.
const ROUNDS_MAX: Duration = Duration::from_secs(240);

/// An object's id and content.
type Photo = (String, Bytes);

struct Scene {
    world: World,
    s3: S3Server,
    sh: Shell,
    client: Client,
    chat: String,
}

impl Scene {
    fn start(nodes: usize) -> Option<Self> {
        let mut world = World::lay_out(&topology(nodes, [1; 3], ""));
        super::backups::check_bucket_every(&world, 10);
        world.d.start_all().unwrap();
        let s3 = S3Server::start()?;
        world.wait_ready();
        let (chat, client, sh) = (world.chat("photos"), world.client(), Shell::of(&world));
        for (name, value) in s3.env() {
            sh.set(name, value);
        }
        sh.set("BUCKET", s3.url("ae"));
        let scene = Self { world, s3, sh, client, chat };
        (1..=nodes).for_each(|id| scene.give_access(id, SECRET));
        Some(scene)
    }

    fn give_access(&self, node: usize, secret: &str) {
        self.sh.set("NODE_DIR", format!("{HOME}/node-{node}")).set("AWS_SECRET_ACCESS_KEY", secret);
        self.sh.run("buckets#give-the-nodes-access");
    }

    fn begin(&self, chunks: usize) -> Photo {
        let content = Bytes::from(rand::random::<[u8; 16]>().repeat(chunks * CHUNK / 16));
        let request = BeginUpload {
            idempotency_key: hex::encode(&content[..16]),
            length: content.len() as u64,
            chunk_bytes: Some(CHUNK_BYTES_MIN),
            name: None,
            media_type: None,
            seen_ttl_s: None,
            for_message: false,
        };
        (self.world.wait(self.client.begin_upload(&self.chat, &request)).unwrap().id, content)
    }

    fn upload(&self, chunks: usize) -> Photo {
        let (id, content) = self.begin(chunks);
        for (index, chunk) in (0..).zip(content.chunks(CHUNK)) {
            let put = self.client.put_chunk(&self.chat, &id, index, content.slice_ref(chunk));
            self.world.wait(put).unwrap();
        }
        self.world.wait(self.client.complete_upload(&self.chat, &id)).unwrap();
        (id, content)
    }

    fn read(&self, (id, content): &Photo) -> Result<(), ClientError> {
        let read = self.client.object_bytes(&self.chat, id, (0, content.len() as u64));
        self.world.wait(read).map(|bytes| assert!(bytes == content, "{id} has changed"))
    }

    fn write_and_read(&self, photos: &mut Vec<Photo>) {
        photos.push(self.upload(1));
        photos.iter().for_each(|photo| self.read(photo).unwrap());
    }

    /// Runs a block of the guide while a user writes and reads.
    fn run_under_load(&self, block: &str, photos: &mut Vec<Photo>) {
        std::thread::scope(|scope| {
            let command = scope.spawn(|| self.sh.run(block));
            for _ in (0..5).take_while(|_| !command.is_finished()) {
                self.write_and_read(photos);
            }
        });
    }

    /// Sends one request of a move, like a command that is then interrupted.
    fn step(&self, bucket: Option<String>, start: bool) -> Vec<PlacementView> {
        let operator = Deployment::find(Some(self.world.dir())).unwrap().operator(HOME).unwrap();
        let request = MoveObjects { bucket, start, skip_lost: false };
        self.world.wait(operator.post("/v1/objects/move", &request)).unwrap()
    }

    /// Lists the files in the bucket whose names contain `part`.
    fn files(&self, part: &str) -> Vec<String> {
        let names = self.s3.bucket("ae").list("").map_ok(|file| file.name);
        let names: Vec<String> = self.world.wait(names.try_collect()).unwrap();
        names.into_iter().filter(|name| name.contains(part)).collect()
    }

    fn flip_bit(&self, (id, _): &Photo) {
        let bucket = self.s3.bucket("ae");
        for name in self.files(id) {
            let mut bytes = self.world.wait(bucket.get(&name, 1 << 20)).unwrap().unwrap().to_vec();
            bytes[1_000] ^= 1;
            self.world.wait(bucket.put(&name, bytes.into())).unwrap();
        }
    }

    fn chunks_on_disks(&self) -> usize {
        self.sh.execute("find ae/node-*/data/objects -type f").out.lines().count()
    }

    /// Checks what users and operators see while the server does not answer.
    fn check_outage(&self, photo: &Photo) {
        let (layout, (id, content)) = (&self.world.d.layout, self.begin(1));
        let endpoints = [format!("https://{}", layout.client_endpoints()[0])];
        let ca = std::fs::read(&layout.home().ca).unwrap();
        let options = ClientOptions { attempts_max: 1, ..ClientOptions::default() };
        let once = Client::new(&endpoints, &ca, Some(self.world.person()), options).unwrap();
        self.s3.pause();
        std::thread::scope(|scope| {
            scope.spawn(|| fails(self.sh.try_run("buckets#check-the-bucket"), 3, "did not answer"));
            self.world.send(&self.chat, &["messages need no bucket".into()]);
            let write = once.put_chunk(&self.chat, &id, 0, content);
            let read = once.object_bytes(&self.chat, &photo.0, (0, 1));
            let (write, read) = self.world.wait(futures::future::join(write, read));
            for error in [write.unwrap_err(), read.unwrap_err()].map(|e| e.to_string()) {
                assert!(error.contains("its bucket") && !error.contains("s3://"), "{error}");
            }
        });
        self.s3.resume();
    }
}

#[track_caller]
fn fails(ran: Ran, code: i32, text: &str) {
    assert!(
        ran.code == Some(code) && (ran.out.contains(text) || ran.err.contains(text)),
        "{ran:?}"
    );
}

#[test]
#[ignore = "slow"]
fn objects_move_to_a_bucket_and_back_while_they_are_read_and_written() {
    let Some(mut s) = Scene::start(3) else { return };
    let (mut photos, deleted) = (vec![s.upload(1), s.upload(3)], s.upload(1));
    assert!(s.chunks_on_disks() >= 10);

    // One node with a wrong key prevents the move.
    s.give_access(3, &format!("{SECRET}-mistyped"));
    let refused = s.sh.try_run("buckets#move-to-a-bucket");
    assert!(refused.err.contains("node 3") && !refused.err.contains(SECRET), "{refused:?}");
    fails(refused, 5, "SignatureDoesNotMatch");
    s.give_access(3, SECRET);
    fails(s.world.quorate(&["home", "objects", "move", "/tmp"]), 2, "must be s3://");
    assert!(!s.sh.run("buckets#check-the-bucket").contains("s3://"));

    // An interrupted move is reversed, interrupted again, and then finished.
    for target in [Some(s.s3.url("ae")), None] {
        s.step(target, true);
        s.write_and_read(&mut photos);
    }
    assert!(!s.files(&photos[2].0).is_empty() && s.files(&photos[3].0).is_empty());
    assert!(s.world.quorate(&["status"]).out.contains("objects is unfinished"));
    s.run_under_load("buckets#move-to-a-bucket", &mut photos);
    s.sh.run("buckets#check-the-bucket");

    // In the background, nodes free their disks, remove deleted objects, and find damage.
    assert!(!s.files(&deleted.0).is_empty());
    s.world.quorate_ok(&["object", "delete", &s.chat, &deleted.0]);
    // Every 16th command drops the rows of deleted objects.
    s.world.send(&s.chat, &vec!["text".to_owned(); 16]);
    s.flip_bit(&photos[0]);
    let cleaned = eventually(ROUNDS_MAX, || {
        ensure!(s.chunks_on_disks() == 0, "the disks still have chunks");
        let damaged =
            |id| s.world.metric(&node(HOME, id), "quorate_home_bucket_damaged_total") > 0.0;
        ensure!((1..=3).any(damaged), "the damage was not found");
        ensure!(s.files(&deleted.0).is_empty(), "the deleted object is still there");
        Ok(())
    });
    cleaned.unwrap();
    let error = s.read(&photos[0]).unwrap_err().to_string();
    assert!(error.contains("cannot decrypt"), "{error}");

    // The move back stops at the damage, and resumes after its repair, with one node down.
    fails(s.sh.try_run("buckets#move-back/1"), 5, &photos[0].0);
    s.flip_bit(&photos[0]);
    s.world.d.stop(&node(HOME, 1)).unwrap();
    s.run_under_load("buckets#move-back/1", &mut photos);
    assert_eq!(s.files(""), [""; 0]);
    s.s3.pause();
    s.write_and_read(&mut photos);

    let found = s.sh.execute(&format!("grep -rlF {SECRET} ae")).out;
    assert_eq!(
        found.lines().map(|path| path.ends_with("bucket.env")).collect::<Vec<_>>(),
        [true; 3]
    );
}

#[test]
#[ignore = "nightly: waits for timeouts and restarts"]
fn a_home_with_a_bucket_survives_a_crash_an_outage_and_a_restore() {
    let Some(mut s) = Scene::start(1) else { return };
    let (home, mut photos) = (node(HOME, 1), vec![s.upload(1), s.upload(300)]);

    // A move continues where it was before a crash.
    s.step(Some(s.s3.url("ae")), true);
    let copied: u64 = s.step(Some(s.s3.url("ae")), false).iter().map(|shard| shard.copied).sum();
    assert!((1..301).contains(&copied), "{copied}");
    s.world.d.kill(&home);
    s.world.d.start_all().unwrap();
    s.world.wait_ready();
    let out = s.sh.run("buckets#move-to-a-bucket");
    assert!(out.contains(&format!("Moved {} chunks", 301 - copied)), "{out}");
    s.write_and_read(&mut photos);
    s.check_outage(&photos[2]);

    let backup = s.world.scratch().join("backup").display().to_string();
    s.world.quorate_ok(&["home", "backup", &backup, "--keep-days", "7"]);
    assert_eq!(
        s.sh.execute(&format!("grep -rlF -e {SECRET} -e s3://quorate {backup}")).code,
        Some(1)
    );
    s.world.d.kill(&home);
    super::restore::empty_for_restore(&s.world.d.node(&home).config);
    s.world.d.start_all().unwrap();
    s.world.wait_ready();
    let old_files = s.files("");
    s.sh.run("buckets#move-to-a-bucket");
    let restored = super::restore::restore(&s.world, &backup, &[]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    s.write_and_read(&mut photos);
    assert_eq!(s.chunks_on_disks(), 0);

    s.flip_bit(&photos.remove(0));
    fails(s.sh.try_run("buckets#move-back/2"), 6, "Skipped 1 lost");
    s.write_and_read(&mut photos);
    assert_eq!(s.files(""), old_files, "the restored home deletes only its own files");
}
