//! Constants and small helpers that all parts of the test deployment use.

use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, DeploymentId, Structure};
use quorate_protocol::api::Content;
use std::time::Duration;

pub const DEPLOYMENT: DeploymentId = DeploymentId([5; 16]);

pub fn id(name: &str) -> CustodianId {
    CustodianId::new(name).unwrap()
}

pub fn policy() -> Policy {
    let leaf = |n: &str| Structure::Leaf(id(n));
    let eu = Structure::Gate { threshold: 1, children: vec![leaf("de"), leaf("nl")] };
    let structure = Structure::Gate {
        threshold: 3,
        children: vec![leaf("br"), leaf("ch"), eu, leaf("is"), leaf("sg")],
    };
    let leaves: Vec<CustodianId> = structure.leaves().into_iter().cloned().collect();
    let hash = |c: &CustodianId| *blake3::hash(c.as_str().as_bytes()).as_bytes();
    Policy::new(structure, leaves.into_iter().map(|c| (c.clone(), hash(&c))).collect()).unwrap()
}

pub fn wall() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.unwrap().as_millis() as u64
}

pub fn content(text: &str) -> Content {
    let mut content = Content::new();
    content.insert("text".into(), text.into());
    content.insert("unknown".into(), serde_json::json!([1.5, null, {"z": 1, "a": 2}]));
    content
}

pub async fn until(what: &str, wait_ms: u64, mut holds: impl FnMut() -> bool) {
    let start = std::time::Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_millis(wait_ms), "not in {wait_ms} ms: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
