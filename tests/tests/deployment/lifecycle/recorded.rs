//! Opens the data directories, backup, evidence, peer messages and HTTP API that released versions recorded.
//!
//! The nodes' clocks are set back to the time of the recording, so nothing in it expires.

use super::guide::Shell;
use crate::world::{CUSTODIANS, HOME, eventually, node, topology};
use anyhow::{Context, ensure};
use quorate_client::now_ms;
use quorate_core::types::codec;
use quorate_core::version::{NEWEST_LEVEL, OLDEST_LEVEL};
use quorate_custodian_node::{ExchangeReply, ExchangeRequest, NodeReason, NodeReply, NodeRequest};
use quorate_deployment::layout::Layout;
use quorate_home_node::{ChunkReply, ChunkRequest, HomeRequest};
use quorate_net::peer::services;
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::peer::{CustodianReply, CustodianRequest};
use quorate_raft::protocol::{Answer, Envelope, Message, WIRE_VERSION};
use quorate_tests::deployment::{Deployment, Process, READY_WAIT, binary, tail};
use quorate_tests::source::{files, read, root};
use serde::Serialize;
use serde::de::{DeserializeOwned, value};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Signed descriptors contain the ports, so they are fixed. They follow this one, which is a lock.
const LOCK_PORT: u16 = 8_050;
/// Longer exchanges are not kept, in hex digits.
const EXCHANGE_CHARS_MAX: usize = 20_000;

/// The time between the two halves of a recording, in which an order's cool-off ends.
const PAUSE_S: i64 = 2 * 3_600;

/// Fields of closed schemas that a reply has only if its request had them. `check.sh` tests that.
const ECHOED_FIELDS: [(&str, &str); 1] = [("DeletionTarget", "keep_files")];

/// Checks the backup while the recorded home still runs.
const CHECK_BACKUP: &str = r#"
says "has other data" quorate home restore backup --identity-key d/ae/identity.key --yes
[[ $(quorate home backup backup --verify-all 2>&1) != *"cannot verify"* ]]
quorate home restore backup --list | wc -l | grep -qv '^[012]$'
"#;

fn script(name: &str) -> String {
    read(&root().join(format!("tests/recorded/scripts/{name}.sh")))
}

/// Moves the clocks of the nodes that start from now on, and of the shell's commands.
fn shift_clocks(deployment: &mut Deployment, shell: &Shell, libfaketime: &str, offset_s: i64) {
    let offset = format!("{offset_s:+}");
    let clock =
        [("LD_PRELOAD", libfaketime), ("FAKETIME", &offset), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    deployment.env.extend(clock.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let clock = clock.map(|(name, value)| format!("{name}={value}")).join(" ");
    execute(shell, &format!("quorate() {{ env {clock} quorate \"$@\"; }}")).unwrap();
}

fn execute(shell: &Shell, script: &str) -> anyhow::Result<String> {
    let ran = shell.execute(script);
    ensure!(ran.code == Some(0), "{}\n{}", ran.out, ran.err);
    Ok(ran.out)
}

fn api_document(shell: &Shell, deployment: &Deployment) -> Value {
    let at = deployment.layout.client_endpoints()[0];
    let text = execute(shell, &format!("curl -fsSk https://{at}/v1/openapi.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

/// Decodes a message, and checks that this version would send the same bytes.
fn decode<T: Serialize + DeserializeOwned>(version: u8, bytes: &[u8]) -> anyhow::Result<T> {
    let message = codec::decode(std::any::type_name::<T>(), version, bytes)?;
    ensure!(codec::encode(version, &message) == bytes, "it is now encoded differently");
    Ok(message)
}

/// Checks a line `SERVICE REQUEST REPLY`. Returns a text that is equal for exchanges of one kind.
fn check_exchange(line: &str) -> anyhow::Result<String> {
    fn kind<A, B>(request: A, reply: B) -> String {
        format!("{:?}", (discriminant(&request), discriminant(&reply)))
    }
    let fields: Vec<_> = line.split(' ').collect();
    let [service, request, reply] = fields[..] else { anyhow::bail!("an incomplete line") };
    let (request, reply) = (&hex::decode(request)?[..], &hex::decode(reply)?[..]);
    let kind = match service.parse()? {
        services::RAFT => kind(
            decode::<Envelope<Message>>(WIRE_VERSION, request)?.body,
            decode::<Envelope<Answer>>(WIRE_VERSION, reply)?.body,
        ),
        services::CUSTODIAN => kind::<CustodianRequest, CustodianReply>(
            decode(PROTOCOL_VERSION, request)?,
            decode(PROTOCOL_VERSION, reply)?,
        ),
        services::CUSTODIAN_INTERNAL => kind::<NodeRequest, Result<NodeReply, NodeReason>>(
            decode(1, request)?,
            decode(1, reply)?,
        ),
        services::CUSTODIAN_EXCHANGE => {
            kind::<ExchangeRequest, ExchangeReply>(decode(1, request)?, decode(1, reply)?)
        }
        services::HOME_CHUNKS => {
            kind::<ChunkRequest, ChunkReply>(decode(1, request)?, decode(1, reply)?)
        }
        services::HOME => match serde_json::from_slice(request)? {
            HomeRequest::Operation(_, operation) => {
                format!("operation {:?}", discriminant(&*operation))
            }
            HomeRequest::Node(request) => format!("{:?}", discriminant(&request)),
        },
        _ => String::new(),
    };
    Ok(format!("{service} {kind}"))
}

/// Lists the variants of the enums that are encoded by position, also those that are never recorded.
fn variants() -> Value {
    fn of<T: DeserializeOwned>() -> Vec<String> {
        let error = T::deserialize(value::StrDeserializer::<value::Error>::new("?")).err().unwrap();
        let names =
            Vec::from_iter(error.to_string().split('`').skip(3).step_by(2).map(String::from));
        assert!(!names.is_empty(), "{error}");
        names
    }
    json!({
        "raft message": of::<Message>(), "raft answer": of::<Answer>(),
        "custodian request": of::<CustodianRequest>(), "custodian reply": of::<CustodianReply>(),
        "node request": of::<NodeRequest>(), "node reply": of::<NodeReply>(),
        "exchange request": of::<ExchangeRequest>(), "exchange reply": of::<ExchangeReply>(),
        "chunk request": of::<ChunkRequest>(), "chunk reply": of::<ChunkReply>(),
        "home command": of::<quorate_home::Command>(), "custodian command": of::<quorate_custody::Command>(),
    })
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Lists the changes between two OpenAPI documents that would break a client of the older one.
fn breaking_changes(old_api: &Value, new_api: &Value) -> Vec<String> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    let mut pending = vec![(String::from("/paths"), false)];
    while let Some((at, in_reply)) = pending.pop() {
        let old = old_api.pointer(&at).unwrap();
        let new = new_api.pointer(&at).unwrap_or(&Value::Null);
        let subset = |a: &Value, b: &Value| items(a).iter().all(|item| items(b).contains(item));
        let (written, parsed) = if in_reply { (new, old) } else { (old, new) };
        let compatible = match (at.rsplit('/').next().unwrap(), old) {
            ("description" | "summary", Value::String(_))
            | ("tags" | "required", Value::Array(_)) => true,
            ("enum", Value::Array(_)) => subset(written, parsed),
            (name, Value::Array(list)) => {
                pending.extend((0..list.len()).map(|n| (format!("{at}/{n}"), in_reply)));
                // Clients skip events that they do not know.
                let is_closed = in_reply && name == "oneOf" && !at.ends_with("/Event/oneOf");
                let mut added = items(new).iter().skip(list.len());
                added.all(|item| !is_closed && item["required"] != true)
            }
            (_, Value::Object(fields)) => {
                let inner = |name: &String| {
                    (format!("{at}/{}", name.replace('/', "~1")), in_reply || name == "responses")
                };
                pending.extend(fields.keys().map(inner));
                let target = old["$ref"].as_str().map(|to| (to[1..].to_owned(), in_reply));
                pending.extend(target.filter(|target| seen.insert(target.clone())));
                let count = |schema: &Value| schema["properties"].as_object().map(|p| p.len());
                let is_closed = in_reply && old["additionalProperties"] == false;
                subset(&parsed["required"], &written["required"])
                    && (!is_closed || count(old) == count(new))
            }
            _ => old == new,
        };
        found.extend((!compatible).then_some(at));
    }
    found
}

/// Removes the new [`ECHOED_FIELDS`] from a document, because no older client gets them.
fn remove_echoed_fields(old_api: &Value, new_api: &mut Value) {
    for (schema, field) in ECHOED_FIELDS {
        if old_api["components"]["schemas"][schema]["properties"].get(field).is_none() {
            let fields = new_api["components"]["schemas"][schema]["properties"].as_object_mut();
            assert!(fields.unwrap().remove(field).is_some(), "{schema} has no {field}");
        }
    }
}

fn shell_in(dir: &Path, archive: &Path) -> Shell {
    let shell = Shell::new(dir);
    shell.set("QUORATE_DEPLOYMENT", dir.join("d").display()).set("ARCHIVE", archive.display());
    execute(&shell, &script("common")).unwrap();
    shell
}

fn record(archive: &Path, libfaketime: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (shell, traffic) = (shell_in(dir.path(), archive), dir.path().join("traffic"));
    let topology = topology(2, [2, 1, 1], &format!("base_port = {}", LOCK_PORT + 1));
    let mut deployment = Deployment::lay_out(&topology, &dir.path().join("d")).unwrap();
    deployment
        .env
        .push(("FAILPOINTS".into(), format!("peer::record=return({})", traffic.display())));
    deployment.start_all().unwrap();
    deployment.wait_ready(READY_WAIT).unwrap();
    execute(&shell, &script("write")).unwrap();
    deployment.names().iter().for_each(|name| deployment.stop(name).unwrap());
    shift_clocks(&mut deployment, &shell, libfaketime, PAUSE_S);
    deployment.start_all().unwrap();
    deployment.wait_ready(READY_WAIT).unwrap();
    execute(&shell, &script("collect")).unwrap();
    let api = api_document(&shell, &deployment);
    let mut lines = Vec::from_iter(read(&traffic).lines().map(String::from));
    // It may be incomplete.
    lines.pop();
    lines.retain(|line| line.len() <= EXCHANGE_CHARS_MAX);
    lines.sort_by_key(String::len);
    let longest =
        BTreeMap::from_iter(lines.iter().map(|line| (check_exchange(line).unwrap(), line)));
    // These nodes leave their state in the store. The others are killed, and must replay their logs.
    for cluster in [HOME, "ch", "is"] {
        deployment.stop(&node(cluster, 1)).unwrap();
    }
    drop(deployment);
    let exchanges = Vec::from_iter(longest.values());
    let time_ms = now_ms() as i64 + PAUSE_S * 1_000;
    let index =
        json!({"time_ms": time_ms, "api": api, "variants": variants(), "exchanges": exchanges});
    std::fs::write(dir.path().join("index.json"), index.to_string()).unwrap();
    let pack = "tar -czf \"$ARCHIVE\" --sparse --hole-detection=raw --exclude=process.log --exclude=traffic *";
    execute(&shell, pack).unwrap();
}

/// Unpacks a recording into `dir`, and returns its index. The nodes will start at the recorded time.
fn unpack(archive: &Path, dir: &Path, libfaketime: &str) -> (Shell, Deployment, Value) {
    let shell = shell_in(dir, archive);
    execute(&shell, "tar -xzf \"$ARCHIVE\" --no-same-owner").unwrap();
    let index: Value = serde_json::from_str(&read(&dir.join("index.json"))).unwrap();
    let offset_s = (index["time_ms"].as_i64().unwrap() - now_ms() as i64) / 1_000 + 60;
    let mut deployment = Deployment::of(Layout::load(&dir.join("d")).unwrap());
    shift_clocks(&mut deployment, &shell, libfaketime, offset_s);
    (shell, deployment, index)
}

fn open(archive: &Path, libfaketime: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (shell, mut deployment, index) = unpack(archive, dir.path(), libfaketime);
    assert!(items(&index["exchanges"]).len() >= 20);
    for line in items(&index["exchanges"]).iter().filter_map(Value::as_str) {
        check_exchange(line).context(line.to_owned()).unwrap();
        assert!(
            !line.starts_with("2 ") || check_exchange(&format!("{line}00")).is_err(),
            "control"
        );
    }
    for (name, recorded) in index["variants"].as_object().unwrap() {
        assert!(
            items(&variants()[name]).starts_with(items(recorded)),
            "{name}: only append variants"
        );
    }

    execute(&shell, &script("verify")).unwrap();
    deployment.start_all().unwrap();
    deployment.wait_ready(READY_WAIT).unwrap();
    eventually(READY_WAIT, || execute(&shell, &(script("check") + CHECK_BACKUP))).unwrap();
    // A node that replayed old commands must reach the state that the old version stored.
    wait_equal_states(&deployment);
    let mut api = api_document(&shell, &deployment);
    remove_echoed_fields(&index["api"], &mut api);
    assert_eq!(breaking_changes(&index["api"], &api), [""; 0]);
    if feature_level(&shell, HOME).unwrap() == OLDEST_LEVEL {
        upgrade_to_level_4(&shell, &deployment);
    }
}

fn wait_equal_states(deployment: &Deployment) {
    for cluster in [HOME, "ch"] {
        let state =
            |id| crate::world::state_of(&deployment.node(&node(cluster, id)).health.to_string());
        let equal = || (state(1)? == state(2)?).then_some(()).context("the states differ");
        eventually(READY_WAIT, equal).unwrap();
    }
}

fn feature_level(shell: &Shell, cluster: &str) -> anyhow::Result<u32> {
    let view = execute(shell, &format!("quorate --json cluster show {cluster}"))?;
    Ok(serde_json::from_value(serde_json::from_str::<Value>(&view)?["feature_level"].take())?)
}

/// Succeeds if all clusters have the newest level, and have migrated their rows.
fn check_migrated(shell: &Shell) -> anyhow::Result<()> {
    for cluster in CUSTODIANS.into_iter().chain([HOME]) {
        let level = feature_level(shell, cluster)?;
        let shown = execute(shell, &format!("quorate cluster show {cluster}"))?;
        ensure!(level == NEWEST_LEVEL && !shown.contains("migrating"), "{shown}");
    }
    Ok(())
}

/// Finalizes the upgrade of a running recording of 0.2.0, which must change nothing that people have.
fn upgrade_to_level_4(shell: &Shell, deployment: &Deployment) {
    execute(shell, &script("level-3")).unwrap();
    let before = execute(shell, "contents").unwrap();
    for cluster in CUSTODIANS.into_iter().chain([HOME]) {
        let finalize = format!("quorate cluster finalize-upgrade {cluster}");
        eventually(READY_WAIT, || execute(shell, &finalize)).unwrap();
    }
    let migrated = eventually(READY_WAIT, || {
        check_migrated(shell)?;
        // The rows of deletions have a new version.
        execute(shell, "says ', migrated ' quorate cluster show ae")
    });
    migrated.unwrap();
    assert_eq!(execute(shell, "contents").unwrap(), before);
    execute(shell, &script("level-4")).unwrap();
    eventually(READY_WAIT, || execute(shell, &(script("check") + CHECK_BACKUP))).unwrap();
    wait_equal_states(deployment);
}

/// Restores the recorded backup, in a copy of its own.
///
/// The new backup in [`open`] lets custodians destroy an old key that the recorded one needs.
fn restore(archive: &Path, libfaketime: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (shell, mut deployment, _) = unpack(archive, dir.path(), libfaketime);
    for name in [1, 2].map(|id| node(HOME, id)) {
        super::restore::empty_for_restore(&deployment.node(&name).config);
    }
    deployment.start_all().unwrap();
    // The report lists what was written after the backup, and the exit code is then 6.
    let restore =
        "quorate home restore backup --identity-key d/ae/identity.key --yes || (($? == 6))";
    eventually(READY_WAIT, || execute(&shell, restore)).unwrap();
    eventually(READY_WAIT, || execute(&shell, &script("check"))).unwrap();
}

fn lock_ports() -> TcpListener {
    let lock = || Ok(TcpListener::bind(("127.0.0.1", LOCK_PORT))?);
    eventually(Duration::from_secs(600), lock).unwrap()
}

fn archives() -> Vec<PathBuf> {
    let archives = files("tests/recorded", &["gz"]);
    assert!(!archives.is_empty(), "the recordings are missing");
    archives.iter().map(|archive| root().join(archive)).collect()
}

#[test]
fn recordings_of_released_versions_still_open() {
    let Some(library) = crate::world::libfaketime("recorded data") else { return };
    let _lock = lock_ports();
    if std::env::var_os("QUORATE_RECORD").is_some() {
        record(
            &root().join(concat!("tests/recorded/", env!("CARGO_PKG_VERSION"), ".tar.gz")),
            &library,
        );
    }
    for archive in archives() {
        open(&archive, &library);
        restore(&archive, &library);
    }
}

#[test]
#[ignore = "slow"]
fn dev_finalizes_the_deployment_of_an_earlier_version() {
    let Some(library) = crate::world::libfaketime("recorded data") else { return };
    let _lock = lock_ports();
    for archive in archives() {
        let dir = tempfile::tempdir().unwrap();
        let (shell, deployment, _) = unpack(&archive, dir.path(), &library);
        let mut command = Command::new(binary("quorate").unwrap());
        command.arg("--deployment").arg(dir.path().join("d")).arg("dev");
        command.envs(deployment.env.iter().cloned());
        let dev = Process::spawn(&mut command, dir.path().join("dev.log")).unwrap();
        let migrated = eventually(READY_WAIT, || check_migrated(&shell));
        migrated.with_context(|| tail(&dev.log)).unwrap();
        eventually(READY_WAIT, || execute(&shell, "has_texts group kept edited")).unwrap();
    }
}

#[test]
fn only_changes_that_older_clients_notice_count_as_breaking() {
    let text = json!({"type": "string"});
    let (one, two) = (json!({"a": text}), json!({"a": text, "b": text}));
    let closed = |fields: &Value| json!({"properties": fields, "additionalProperties": false});
    for (old, new, breaks_request_and_reply) in [
        (json!({"properties": one}), json!({"properties": two}), [false, false]),
        (json!({"properties": two}), json!({"properties": one}), [true, true]),
        (closed(&one), closed(&two), [false, true]),
        (json!({}), json!({"required": ["a"]}), [true, false]),
        (json!({"required": ["a"]}), json!({}), [false, true]),
        (json!({"enum": ["a"]}), json!({"enum": ["a", "b"]}), [false, true]),
        (json!({"oneOf": [one]}), json!({"oneOf": [one, two]}), [false, true]),
    ] {
        let breaks = ["requestBody", "responses"].map(|part| {
            let api =
                |schema: &Value| json!({"paths": {"/a": {part: {"$ref": "#/S"}}}, "S": schema});
            !breaking_changes(&api(&old), &api(&new)).is_empty()
        });
        assert_eq!(breaks, breaks_request_and_reply, "{old} to {new}");
    }
}
