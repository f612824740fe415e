//! `quorate support-bundle`: collects the state of nodes in one file, for a maintainer.
//!
//! Every source is listed in this module or in `machine`. None of them holds keys or content.

mod machine;
mod redact;

use crate::commands::Context;
use quorate_client::client::{Client, ClientOptions};
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::{now_ms, private_file};
use quorate_core::version::full_version;
use quorate_platform::join_few;
use quorate_protocol::api::archive::GetArchive;
use quorate_protocol::api::erasures::ListErasures;
use quorate_protocol::api::keys::GetKeys;
use quorate_protocol::api::moves::GetMove;
use quorate_protocol::api::operator::{
    GetCluster, GetHomeStatus, GetNodeStatus, GetObjectPlacement, GetTrust,
};
use quorate_protocol::operation::Operation;
use quorate_terminal::output::time;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;

const ANSWER_MS_MAX: u64 = 10_000;

/// A part's name, its route, and the fields to keep if not all of them.
type Source = (&'static str, &'static str, Option<&'static [&'static str]>);

const OF_ANY_NODE: &[Source] =
    &[("cluster", GetCluster::PATH, None), ("trust", GetTrust::PATH, Some(&["charter"]))];
const OF_HOME: &[Source] = &[
    ("deployment", GetHomeStatus::PATH, None),
    ("move", GetMove::PATH, None),
    ("objects", GetObjectPlacement::PATH, None),
];
const OF_CUSTODIAN: &[Source] = &[
    // A slot's public data would let the reader test guesses of its passphrase.
    ("keys", GetKeys::PATH, Some(&["open", "new", "provider", "memory_locked"])),
    ("archive", GetArchive::PATH, None),
    ("erasures", ListErasures::PATH, Some(&["budgets"])),
];

const HELP: &str = "\
The file contains:
  of every node          its status, version, workers, members, raft groups and charter revision
  of a home's node       custodians, fault tolerance, the backup's age, and moves of shares and objects
  of a custodian's node  its key provider, budgets for erasures, and the archive's URL and problems
  with --node-dir        settings, readiness, metrics, the system's version, load and memory,
                         and the name, mode, owner and size of up to 500 files
  with --log             the first line of up to 5,000 of the newest records, without debug records

Of a node's files, the command opens only config.toml. It removes paths and passwords from URLs,
the notes of a status, and the reasons for freezes. Ids of chats, accounts, keys and orders become
pseudonyms, which differ in each bundle. With --node-dir, the command also asks all nodes if
--deployment or QUORATE_DEPLOYMENT is set.";

#[derive(Debug, clap::Args)]
#[command(after_long_help = HELP)]
pub struct SupportArgs {
    /// The JSON file to create; an existing file is never replaced
    #[arg(long, value_name = "FILE", default_value = "quorate-support.json")]
    out: PathBuf,
    /// Add the settings, metrics and file names of a node on this machine; needs no certificate
    #[arg(long, value_name = "DIR")]
    node_dir: Option<PathBuf>,
    /// Add the end of a node's log; /dev/stdin reads it from a pipe
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

/// A part's name, with its content or the reason why it is missing.
type Part = (String, Result<Value, String>);

#[derive(Default, Serialize)]
struct Bundle {
    version: String,
    created: String,
    missing: BTreeMap<String, String>,
    parts: Map<String, Value>,
}

pub async fn run(args: SupportArgs, context: &Context) -> CommandResult {
    let mut parts = Vec::new();
    if let Some(dir) = &args.node_dir {
        parts.extend(machine::collect(dir).await?);
    }
    if let Some(path) = &args.log {
        let lines = machine::read_log(path).map_err(|e| Failure::file("read", path, &e))?;
        parts.push(("log".into(), Ok(json!(lines))));
    }
    if parts.is_empty() || context.global.deployment.is_some() {
        let deployment = context.deployment()?;
        let clusters = deployment.file.operator.keys().map(|name| ask_cluster(&deployment, name));
        parts.extend(join_few(clusters).await.concat());
    }
    if parts.is_empty() {
        let next = "get one with the role view (docs/operations/keys.md), or use --node-dir";
        return Err(Failure::usage("client.toml names no operator certificate", next));
    }

    let (version, created) = (full_version(), time(now_ms()));
    let mut bundle = Bundle { version, created, ..Bundle::default() };
    for (name, part) in parts {
        match part {
            Ok(value) => bundle.parts.extend([(name, value)]),
            Err(why) => bundle.missing.extend([(name, why)]),
        }
    }
    let mut value = json!(bundle);
    redact::Redactor::with_random_key().redact(&mut value);
    private_file::create(&args.out, format!("{value:#}\n").as_bytes(), "write")?;

    let (file, count) = (args.out.display().to_string(), bundle.parts.len());
    context.show(&json!({ "file": file, "parts": count, "missing": bundle.missing }), || {
        let missing = bundle.missing.iter().map(|(name, why)| format!("missing {name}: {why}\n"));
        let missing = String::from_iter(missing);
        format!("{missing}Wrote {file}. Read it before you send it: it names machines and staff.")
    })?;
    Ok(if bundle.missing.is_empty() { Exit::Ok } else { Exit::Partial })
}

async fn ask_cluster(deployment: &Deployment, cluster: &str) -> Vec<Part> {
    let clients = match deployment.operator_of_each(cluster) {
        Ok(clients) => clients,
        Err(e) => return vec![(cluster.to_owned(), Err(e.what))],
    };
    let nodes = clients.iter().zip(&deployment.file.operator[cluster].endpoints);
    let name = |endpoint: &str| format!("{cluster}/{}", endpoint.trim_start_matches("https://"));
    join_few(nodes.map(|(client, endpoint)| ask_node(client, name(endpoint)))).await.concat()
}

async fn ask_node(client: &Client, node: String) -> Vec<Part> {
    let once =
        ClientOptions { attempt_ms_max: ANSWER_MS_MAX, attempts_max: 1, ..Default::default() };
    let client = client.with_options(once);
    let status = ask(&client, &node, ("status", GetNodeStatus::PATH, None)).await;
    let of_role = match &status.1 {
        Ok(status) if status["role"] == "home" => OF_HOME,
        Ok(_) => OF_CUSTODIAN,
        Err(_) => return vec![status],
    };
    let others = OF_ANY_NODE.iter().chain(of_role).map(|source| ask(&client, &node, *source));
    [vec![status], join_few(others).await].concat()
}

async fn ask(client: &Client, node: &str, (name, route, fields): Source) -> Part {
    let reply = client.get::<Value>(route).await.map_err(|e| Failure::from(e).what);
    let select = |reply: Value| match fields {
        Some(fields) => fields.iter().map(|&field| (field, reply[field].clone())).collect(),
        None => reply,
    };
    (format!("{node}/{name}"), reply.map(select))
}
