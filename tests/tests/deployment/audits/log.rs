//! Custodians' published logs, read by outsiders and by auditors through the `quorate` binary.

use crate::custody::officers::{Officers, done, refused, wait_for_permissions};
use crate::planes::{Credential, connector};
use crate::world::{World, eventually, node, topology};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_audit::AuditorKey;
use quorate_core::types::CustodianId;
use quorate_log::publish::{Checkpoint, Note, Tile, TileKind, tiles_of};
use rustls_pki_types::ServerName;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// Sends an unauthenticated request and returns status and body.
async fn ask(at: SocketAddr, path: &str) -> (u16, bytes::Bytes) {
    let (status, _, body) = send(at, "GET", path, String::new()).await;
    (status, body)
}

/// Like `ask`, but sends a body and also returns the media type.
async fn send(
    at: SocketAddr,
    method: &str,
    path: &str,
    body: String,
) -> (u16, String, bytes::Bytes) {
    let nobody = Credential { name: "nobody", files: None, bearer: None, cookie: None };
    let tcp = quorate_platform::TcpStream::connect(&at.to_string()).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let tls = connector(&nobody, &[]).connect(name, tcp).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(tls)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::builder().method(method).uri(path);
    let request = request.header("host", at.to_string());
    let request = request.body(Full::new(bytes::Bytes::from(body))).unwrap();
    let reply = sender.send_request(request).await.unwrap();
    let status = reply.status().as_u16();
    let kind = reply.headers().get("content-type");
    let kind = kind.map_or("", |k| k.to_str().unwrap()).to_owned();
    let body = reply.into_body().collect().await.unwrap().to_bytes();
    (status, kind, body)
}

/// Admits an auditor at ch and returns the token file.
pub(crate) fn admitted_auditor(world: &World, dir: &std::path::Path) -> std::path::PathBuf {
    let officers = Officers::new(world);
    let key = dir.join("auditor.key");
    let made = officers.json(&["audit", "init-key", "--no-passphrase", "--out", text(&key)]);
    let named = format!("auditor={}", made["public"].as_str().unwrap());
    let by = ["--key", officers.file("anna"), "--also", officers.file("bo")];
    let act = ["--reason", "audit", "admit-auditor", &named];
    let said = world.quorate_ok(&[&["officer", "propose", "ch"][..], &by, &act].concat());
    if said.contains("is decided") {
        wait_for_permissions(world, "ch");
    }
    let key = AuditorKey::load(&key).unwrap();
    let ch = CustodianId::new("ch").unwrap();
    let token = key.token(world.d.layout.deployment, &ch).unwrap();
    let path = dir.join("auditor.token");
    std::fs::write(&path, token).unwrap();
    path
}

/// Waits until the log of ch has all shares and is cosigned. Until then, ch may serve an older one.
fn wait_for_witnesses(world: &World) {
    let client = world.client();
    let cosigned = eventually(Duration::from_secs(60), || {
        anyhow::ensure!(world.wait(client.status())?.outbox == 0, "shares are on their way");
        for name in &world.d.running_in("ch") {
            let lag = world.metric(name, "quorate_custodian_cosigning_lag_entries");
            anyhow::ensure!(lag == 0.0, "{name:?} lacks {lag} cosignatures");
        }
        Ok(())
    });
    cosigned.unwrap();
}

fn text(path: &std::path::Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn an_outsider_reads_hashes_and_no_names() {
    let world = World::start(&topology(1, [1; 3], ""));
    let chat = world.chat("a title to be found nowhere");
    world.send(&chat, &["a text".into()]);
    let at = world.d.node(&node("ch", 1)).audit.unwrap();
    let (status, note) = world.wait(ask(at, "/checkpoint"));
    assert_eq!(status, 200);
    let checkpoint = Checkpoint::parse(Note::parse(&note).unwrap().text()).unwrap();
    assert!(checkpoint.size > 3, "{checkpoint:?}");
    let mut all = note.to_vec();
    for tile in tiles_of(checkpoint.size) {
        let (status, bytes) = world.wait(ask(at, &format!("/{tile}")));
        assert_eq!((status, bytes.len()), (200, usize::from(tile.width) * 32));
        all.extend(bytes);
        if tile.kind == TileKind::Hashes(0) {
            let kind = TileKind::Entries;
            let bundle = Tile { kind, ..tile };
            let (status, body) = world.wait(ask(at, &format!("/{bundle}")));
            let problem: Value = serde_json::from_slice(&body).unwrap();
            assert_eq!((status, &problem["code"]), (401, &"auditor_required".into()));
            let (status, _) = world.wait(ask(at, &format!("/openings/{}", tile.index)));
            assert_eq!(status, 401);
        }
    }
    // Account and chat ids must not appear, as text or as bytes.
    let person = world.person();
    for id in [chat.clone(), person.account().to_string()] {
        let bytes = hex::decode(&id).unwrap();
        let found = |what: &[u8]| all.windows(what.len()).any(|w| w == what);
        assert!(!found(id.as_bytes()) && !found(&bytes), "{id} is published");
    }
    for path in
        ["/tile/0/999", "/tile/0/000.p/255", "/tile/9/000.p/1", "/tile/0/0", "/tile/entries"]
    {
        let (status, _) = world.wait(ask(at, path));
        assert_eq!(status, 404, "{path}");
    }

    // Verification through the CLI has no findings.
    let out: Value =
        serde_json::from_str(&world.quorate_ok(&["--json", "log", "verify", "ch"])).unwrap();
    assert_eq!((&out["clean"], &out["entries_read"]), (&true.into(), &Value::Null));
    let shown = world.quorate_ok(&["log", "checkpoint", "is"]);
    assert!(shown.contains("/is\n"), "{shown}");
    let policy = world.quorate_ok(&["log", "policy", "--quorum", "2"]);
    let file = world.scratch().join("log-policy.txt");
    std::fs::write(&file, policy).unwrap();
    // Both peers cosigned. Requiring all three fails, because no custodian cosigns its own log.
    let with = ["log", "verify", "is", "--policy", text(&file)];
    cosigned(&world, &with);
    cosigned(&world, &["log", "checkpoint", "ch", "--policy", text(&file)]);
    let strict = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, strict.replace("custodians 2 ", "custodians all ")).unwrap();
    refused(world.quorate(&with), "do not meet the policy's quorum");
    asked_for_cosignatures_as_the_standard_says(&world);
    let status = world.quorate_ok(&["custodian", "status", "ch"]);
    assert!(status.contains("log: is cosigned "), "{status}");
}

/// Retries until there are enough cosignatures, which takes seconds after a start.
fn cosigned(world: &World, with: &[&str]) {
    let done = eventually(Duration::from_secs(30), || {
        let ran = world.quorate(with);
        anyhow::ensure!(ran.code == Some(0), "{ran:?}");
        Ok(())
    });
    done.unwrap();
}

/// Sends ch's checkpoint to `POST /add-checkpoint` of custodian `is`.
fn asked_for_cosignatures_as_the_standard_says(world: &World) {
    let [ch, is] = ["ch", "is"].map(|c| world.d.node(&node(c, 1)).audit.unwrap());
    let (_, note) = world.wait(ask(ch, "/checkpoint"));
    let note = String::from_utf8(note.to_vec()).unwrap();
    let size = Checkpoint::parse(Note::parse(note.as_bytes()).unwrap().text());
    let size = size.unwrap().size;
    let post = |at, body: String| {
        let (status, kind, body) = world.wait(send(at, "POST", "/add-checkpoint", body));
        (status, kind, String::from_utf8(body.to_vec()).unwrap())
    };
    let (status, kind, lines) = post(is, format!("old {size}\n\n{note}"));
    assert_eq!(status, 200, "{lines}");
    assert!(kind.starts_with("text/plain") && lines.starts_with("\u{2014} quorate.witness/"));
    let (status, kind, seen) = post(is, format!("old 0\n\n{note}"));
    let want = (409, "text/x.tlog.size", format!("{size}\n"));
    assert_eq!((status, kind.as_str(), seen), want);
    let hash = note.lines().nth(2).unwrap();
    assert_eq!(post(is, format!("old {size}\n{hash}\n\n{note}")).0, 422);
    assert_eq!(post(is, format!("old {}\n\n{note}", size + 1)).0, 400);
    assert_eq!(post(is, note.clone()).0, 400);
    let changed = note.replacen(&format!("\n{size}\n"), &format!("\n{}\n", size + 1), 1);
    assert_eq!(post(is, format!("old {size}\n\n{changed}")).0, 403);
    assert_eq!(post(ch, format!("old {size}\n\n{note}")).0, 404, "its own");
}

#[test]
fn auditors_whom_the_officers_admitted_read_entries() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let chat = world.chat("audited");
    world.send(&chat, &["a record".into()]);
    let officers = Officers::new(&world);
    let key = world.scratch().join("auditor.key");
    let made = officers.json(&["audit", "init-key", "--no-passphrase", "--out", text(&key)]);
    let public = made["public"].as_str().unwrap();
    let show = |custodian: &'static str| {
        world.quorate(&["--json", "log", "show", custodian, "--key", text(&key), "--count", "1000"])
    };
    let stranger = show("ch");
    assert_eq!(stranger.code, Some(7), "{stranger:?}");
    refused(stranger, "have not admitted this key");

    let propose = |act: &[&str]| {
        let by = ["--key", officers.file("anna"), "--also", officers.file("bo")];
        let why = ["--reason", "the yearly audit"];
        world.quorate(&[&["officer", "propose", "ch"][..], &by, &why, act].concat())
    };
    let named = format!("Treuhand={public}");
    done(propose(&["admit-auditor", &named, "--for-days", "30"]));
    wait_for_permissions(&world, "ch");
    wait_for_witnesses(&world);
    let listed = world.quorate_ok(&["officer", "list", "ch"]);
    assert!(listed.contains("Treuhand until"), "{listed}");
    let entries = done(show("ch"));
    let entries: Vec<Value> = entries.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    for (n, entry) in entries.iter().enumerate() {
        assert_eq!((&entry["index"], &entry["custodian"]), (&n.into(), &"ch".into()));
    }
    let admitted =
        |e: &&Value| e["acts"].as_array().is_some_and(|a| a.contains(&"admit_auditor".into()));
    assert!(entries.iter().any(|e| admitted(&e)), "{entries:?}");
    assert!(entries.iter().any(|e| e["kind"] == "store"));
    assert!(
        !entries.iter().any(|e| e.to_string().contains(&chat)),
        "a chat's id stands in an entry"
    );
    // An auditor admitted at one custodian has no access at another.
    refused(show("is"), "have not admitted this key");

    // Verify the whole log, save a copy, and compare it with the log after it has grown.
    let keep = world.scratch().join("kept");
    let verify = ["--json", "log", "verify", "ch", "--key", text(&key), "--keep", text(&keep)];
    let first: Value = serde_json::from_str(&world.quorate_ok(&verify)).unwrap();
    assert_eq!(first["entries_read"], first["size"]);
    world.send(&world.chat("one more"), &["more".into()]);
    wait_for_witnesses(&world);
    let second: Value = serde_json::from_str(&world.quorate_ok(&verify)).unwrap();
    assert!(second["size"].as_u64() > first["size"].as_u64(), "{second}");
    assert_eq!(second["since_size"], first["size"]);

    // Corrupt one byte of the saved copy. The next run identifies the entry.
    let third: Value = serde_json::from_str(&world.quorate_ok(&verify)).unwrap();
    let size = third["size"].as_u64().unwrap();
    let bundle =
        Tile { kind: TileKind::Entries, index: 0, width: u16::try_from(size.min(256)).unwrap() };
    let path = keep.join("ch").join(bundle.to_string());
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.len() - 3;
    bytes[at] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let ran = world.quorate(&verify);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    let found: Value = serde_json::from_str(&ran.out).unwrap();
    let last = size.min(256) - 1;
    assert_eq!((&found["clean"], &found["findings"][0]["from"]), (&false.into(), &last.into()));

    done(propose(&["dismiss-auditor", "Treuhand"]));
    refused(show("ch"), "have not admitted this key");
}

#[test]
fn a_cluster_of_three_publishes_one_log() {
    let Some(world) = World::simulated(&topology(1, [3, 1, 1], "")) else { return };
    world.send(&world.chat("three"), &["a".into(), "b".into()]);
    wait_for_witnesses(&world);
    world.wait_equal_states("ch", std::time::Duration::from_secs(20));
    let notes: Vec<_> = (1..=3)
        .map(|n| {
            let at = world.d.node(&node("ch", n)).audit.unwrap();
            let (status, note) = world.wait(ask(at, "/checkpoint"));
            assert_eq!(status, 200);
            Note::parse(&note).unwrap().text().to_owned()
        })
        .collect();
    assert!(notes.iter().all(|n| *n == notes[0]), "{notes:?}");
}
