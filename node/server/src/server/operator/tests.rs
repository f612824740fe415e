//! The operator routes on real nodes. Authentication is tested in `quorate-http`.

use crate::embedded::layout::lay_out;
use crate::embedded::{Embedded, topology::Topology};
use axum::body::{Body, to_bytes};
use axum::http::Request;
use quorate_deployment::pki::person::Roles;
use quorate_http::health::{HealthApi, Scope};
use quorate_http::middleware::{Limits, wrap};
use quorate_http::operator::OperatorCaller;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tower::ServiceExt;

/// The home `ae` and the custodians `ch`, `is` and `sg`, with one node each.
struct Deployment {
    nodes: Embedded,
    _dir: tempfile::TempDir,
    _ports: MutexGuard<'static, ()>,
}

impl Deployment {
    async fn start() -> Self {
        // Two deployments that start at the same time could choose the same free ports.
        static PORTS: Mutex<()> = Mutex::const_new(());
        let ports = PORTS.lock().await;
        let mut text = String::new();
        for name in ["ae", "ch", "is", "sg"] {
            text += if name == "ae" { "[home]\nnodes = 1\n" } else { "[[custodian]]\nnodes = 1\n" };
            for key in ["name", "jurisdiction", "entity", "provider", "network"] {
                text += &format!("{key} = '{name}'\n");
            }
            text += if name == "is" { "contact = '+354 1'\n" } else { "" };
        }
        text += "[policy.default]\nthreshold = 2\nmembers = ['ch', 'is', 'sg']\nwrite_margin = 1\n";
        text += "[options]\nshards = 2\n";
        let dir = tempfile::tempdir().unwrap();
        let layout = lay_out(&Topology::parse("test", &text).unwrap(), dir.path()).unwrap();
        let nodes = Embedded::start(layout).await.unwrap();
        nodes.wait_ready(Duration::from_secs(120)).await.unwrap();
        Self { nodes, _dir: dir, _ports: ports }
    }

    /// Sends a POST, or a GET if `body` is empty.
    async fn call(&self, cluster: &str, path: &str, body: &str) -> (u16, Value) {
        let routes = super::routes(self.nodes.node(cluster, 1).unwrap().state.clone());
        let request = if body.is_empty() { Request::get(path) } else { Request::post(path) };
        let request = request
            .header("content-type", "application/json")
            .extension(OperatorCaller {
                name: "ada".into(),
                certificate: [7; 32],
                roles: Roles::all(),
            })
            .body(Body::from(body.to_owned()))
            .unwrap();
        let reply = wrap("operator", Limits::default(), routes).oneshot(request).await.unwrap();
        let status = reply.status().as_u16();
        let body = to_bytes(reply.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap())
    }

    /// Waits until the home's metrics have all `lines`, and returns them.
    async fn wait_for_metrics(&self, lines: &[&str]) -> String {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        loop {
            let page = self.nodes.node("ae", 1).unwrap().state.metrics();
            if lines.iter().all(|wanted| page.lines().any(|line| line == *wanted)) {
                return page;
            }
            assert!(tokio::time::Instant::now() < deadline, "{lines:?} are not in {page}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn assert_problem(&self, path: &str, body: &str, status: u16, code: &str) {
        let (found, reply) = self.call("ch", path, body).await;
        assert_eq!((found, reply["code"].as_str()), (status, Some(code)), "{path}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn operators_reach_every_route() {
    let deployment = Deployment::start().await;
    for path in ["/v1/status", "/v1/cluster"] {
        assert_eq!(deployment.call("ch", path, "").await.1["cluster"], "ch");
    }
    for (path, body, status) in [
        ("/v1/freeze", r#"{"scope":"all","reason":"seized"}"#, 200),
        ("/v1/cluster/finalize-upgrade", "{}", 200),
        ("/v1/cluster/transfer-leader", r#"{"group":0,"to":1}"#, 200),
        // Node 1 is the only member, so raft refuses both changes.
        ("/v1/cluster/add-node", r#"{"node":1,"address":"h:1"}"#, 409),
        ("/v1/cluster/remove-node", r#"{"node":1}"#, 409),
        ("/v1/officers/statements", r#"{"statement":{"payload":"{}","signatures":[]}}"#, 400),
    ] {
        let (found, reply) = deployment.call("ch", path, body).await;
        assert_eq!(found, status, "{path}: {reply}");
        deployment.assert_problem(path, "", 405, "method_not_allowed").await;
    }
    let freeze = &deployment.call("ch", "/v1/status", "").await.1["freezes"][0];
    assert_eq!((&freeze["scope"], &freeze["reason"]), (&"all".into(), &"seized".into()));
    for (path, right, wrong) in [
        ("/v1/officers", "ch", "ae"),
        ("/v1/deployment", "ae", "ch"),
        ("/v1/service-credentials", "ae", "ch"),
        ("/v1/journal/0/00", "ae", "ch"),
        ("/v1/receipts/ch/0", "ae", "ch"),
        ("/v1/disclosures/0", "ae", "ch"),
    ] {
        assert_eq!(deployment.call(right, path, "").await.0, 200, "{path}");
        assert_eq!(deployment.call(wrong, path, "").await.1["code"], "not_here", "{path}");
    }
    deployment.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_documented_get_is_refused_by_exactly_the_other_role() {
    let deployment = Deployment::start().await;
    let document = serde_json::to_value(quorate_http::operator::document()).unwrap();
    let id = "11".repeat(32);
    for (path, methods) in document["paths"].as_object().unwrap() {
        let Some(tag) = methods["get"]["tags"][0].as_str() else { continue };
        // Parameters are parsed before the role is checked, so they must be valid.
        let value = match tag {
            "home" => "00",
            _ if path.starts_with("/v1/erasures/") => &id[..32], // A key id is shorter.
            _ if path.starts_with("/v1/archive/") => "0",
            _ => &id,
        };
        let path = path.replace("{custodian}", "ch");
        let segments = path.split('/').map(|part| if part.starts_with('{') { value } else { part });
        let path = segments.collect::<Vec<_>>().join("/");
        for (cluster, other) in [("ae", "custodian"), ("ch", "home")] {
            let (_, reply) = deployment.call(cluster, &path, "").await;
            assert_eq!(reply["code"] == "not_here", tag == other, "{cluster} {path}: {reply}");
        }
    }
    deployment.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn officers_and_orders_are_read_by_their_ids() {
    let deployment = Deployment::start().await;
    assert_eq!(deployment.call("ch", "/v1/officers", "").await.1["custodian"], "ch");
    assert!(deployment.call("ch", "/v1/orders", "").await.1["position"].as_u64() > Some(0));
    for kind in ["officers/proposals", "orders"] {
        deployment.assert_problem(&format!("/v1/{kind}/xyz"), "", 400, "body_invalid").await;
        let unknown = format!("/v1/{kind}/{}", "11".repeat(32));
        deployment.assert_problem(&unknown, "", 404, "not_found").await;
    }
    let long = "x".repeat(41 << 10);
    let big = format!(r#"{{"statement":{{"payload":"{long}","signatures":[]}}}}"#);
    deployment.assert_problem("/v1/officers/statements", &big, 413, "body_too_large").await;
    deployment.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_and_refusals_are_problems() {
    let deployment = Deployment::start().await;
    for (path, body, code) in [
        ("/v1/freeze", r#"{"scope":"everything","reason":"x"}"#, "body_invalid"),
        ("/v1/freeze", r#"{"scope":"all","reason":""}"#, "body_invalid"),
        ("/v1/freeze", r#"{"scope":"all"}"#, "body_invalid"),
        ("/v1/cluster/add-node", r#"{"node":-1,"address":"h:1"}"#, "body_invalid"),
        ("/v1/cluster/add-node", "{", "json_invalid"),
        ("/v1/trust", r#"{"format":1}"#, "body_invalid"),
        ("/v1/erasures/xyz", "", "body_invalid"),
        ("/v1/disclosures/xyz", "", "path_invalid"),
        ("/v1/cluster/remove-node", r#"{"node":2}"#, "invalid"),
    ] {
        deployment.assert_problem(path, body, 400, code).await;
    }
    deployment.assert_problem("/v1/chats", "", 404, "route_unknown").await;
    deployment.nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn status_metrics_and_readiness_agree_on_an_outage_and_its_causes() {
    let mut deployment = Deployment::start().await;
    let healthy = ["quorate_home_fault_tolerance 1", "quorate_status_outages 0"];
    let page = deployment.wait_for_metrics(&healthy).await;
    assert_eq!(page.matches("# HELP").count(), page.matches("# TYPE").count(), "{page}");
    assert!(page.contains("# TYPE quorate_wal_fsync_seconds histogram"), "{page}");
    // A release candidate must not look like the release.
    let version = env!("CARGO_PKG_VERSION");
    assert!(page.contains(&format!("version=\"{version}\"")), "{page}");
    assert_eq!(deployment.call("ch", "/v1/status", "").await.1["version"], version);
    for (cluster, path, expected) in [("ch", "/v1/status", 0), ("ae", "/v1/deployment", 1)] {
        let status = deployment.call(cluster, path, "").await.1;
        let warnings = status["warnings"].as_array().unwrap().iter().map(Value::to_string);
        // That limit belongs to the machine that runs the test.
        let warnings = Vec::from_iter(warnings.filter(|text| !text.contains("RLIMIT_MEMLOCK")));
        assert_eq!(warnings.len(), expected, "{warnings:?}");
        assert!(warnings.iter().all(|text| text.contains("has no backup")), "{warnings:?}");
    }

    deployment.call("ch", "/v1/freeze", r#"{"scope":"all","reason":"seized"}"#).await;
    deployment.nodes.stop_cluster("is").await.unwrap();
    let outage = [
        "quorate_home_fault_tolerance -1",
        r#"quorate_ready{scope="cluster"} 1"#,
        r#"quorate_home_custodian_state{custodian="ch",entity="ch",state="frozen"} 1"#,
        r#"quorate_home_custodian_state{custodian="is",entity="is",contact="+354 1",state="unreachable"} 1"#,
        r#"quorate_home_custodian_state{custodian="sg",entity="sg",state="ok"} 1"#,
    ];
    let page = deployment.wait_for_metrics(&outage).await;
    assert_eq!(page.matches("quorate_home_custodian_state{").count(), 3, "no former state stays");
    let status = deployment.call("ae", "/v1/deployment", "").await.1;
    assert!(status["outages"].to_string().contains("no key can be opened"), "{status}");
    assert!(status["warnings"].to_string().contains("ch is frozen; call ch"), "{status}");
    assert!(status["warnings"].to_string().contains("call is (+354 1): "), "{status}");
    let status = deployment.call("ch", "/v1/status", "").await.1;
    assert!(status["notes"].to_string().contains("custodian is, call is (+354 1)"), "{status}");
    for (cluster, why) in [("ae", "no key can be opened"), ("ch", "frozen")] {
        let node = &deployment.nodes.node(cluster, 1).unwrap().state;
        assert!(node.not_ready(Scope::Service).concat().contains(why));
    }

    deployment.nodes.start_cluster("is").await.unwrap();
    deployment.wait_for_metrics(&["quorate_home_fault_tolerance 0", healthy[1]]).await;
    deployment.nodes.shutdown().await;
}
