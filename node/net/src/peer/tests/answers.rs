//! Answers with a deadline, and addresses that are learned.

use super::*;
use std::time::Instant;

/// Answers with a deadline: `late` with one that has passed.
#[derive(Default)]
struct Held(Arc<AtomicUsize>);

struct Guard(Arc<AtomicUsize>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl Service for Held {
    async fn call(&self, _: PeerIdentity, _: Bytes) -> Result<Vec<u8>, ServiceError> {
        panic!("the server asks for the whole answer")
    }
    async fn answer(&self, _: PeerIdentity, body: Bytes) -> Result<Answer, ServiceError> {
        let until = if body.starts_with(b"late") { Instant::now() } else { Instant::now() + WAIT };
        let guard = Box::new(Guard(self.0.clone()));
        let departing = Some(SendDeadline { until, guard });
        let body = body.to_vec();
        Ok(Answer { body, departing })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_leaves_before_its_deadline_or_never() {
    let w = World::new();
    let (trust, certs_) = (trust(&w.ch, &[&w.ae, &w.is]), certs(&w.ch, 1));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = PeerServer::new(trust, certs_, ServerOptions::default());
    let held = Held::default();
    let ended = held.0.clone();
    server.register(services::CUSTODIAN, Allow::Homes, 8, Arc::new(held));
    let stop = CancellationToken::new();
    server.serve(listener, stop.clone());
    let to = PeerTarget { role: ClusterRole::Custodian, cluster: "ch".into(), node: 1 };
    let own = super::trust(&w.ae, &[&w.ch, &w.is]);
    let home = PeerClient::new(own, certs(&w.ae, 1), PeerClientOptions::default());
    home.set_address(to.clone(), address);
    let ask = |what: &[u8]| {
        let (home, to, what) = (home.clone(), to.clone(), what.to_vec());
        async move { home.call(&to, services::CUSTODIAN, what, WAIT).await }
    };
    assert_eq!(ask(b"early").await, Ok(b"early".to_vec()));
    let late = ask(b"late").await;
    assert!(
        matches!(&late, Err(CallError::Refused(ServiceError::Failed(why))) if why.contains("too late")),
        "{late:?}"
    );
    // The connection stays open, and both answers were dropped.
    assert_eq!(ask(b"early").await, Ok(b"early".to_vec()));
    for _ in 0..100 {
        if ended.load(Ordering::SeqCst) == 3 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(ended.load(Ordering::SeqCst), 3);
    stop.cancel();
}

#[test]
fn learned_addresses_are_bounded() {
    let w = World::new();
    let own = trust(&w.ae, &[&w.ch, &w.is]);
    let home = PeerClient::new(own, certs(&w.ae, 1), PeerClientOptions::default());
    let node = |n| home.target("ch", n).unwrap();
    assert!(!home.learn_address(&node(9), ""));
    assert!(!home.learn_address(&node(9), &"x".repeat(300)));
    let kept = (1_000..2_000).filter(|n| home.learn_address(&node(*n), "a:1"));
    assert_eq!(kept.count(), 256);
    assert!(home.learn_address(&node(1_000), "b:1"), "a known one may move");
    assert_eq!(home.address(&node(1_000)).as_deref(), Some("b:1"));
}
