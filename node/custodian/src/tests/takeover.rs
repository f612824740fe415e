//! Takeovers at three single-node custodians.

use super::chains::{Site, World, custodian_id};
use super::*;
use crate::consensus::submit::Proposer;
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::takeover::{ClusterToken, SignedTakeover, Takeover};

pub(super) fn identity_key() -> SigningKey {
    SigningKey::from_seed(&Secret::take(&mut [0x1d; 32]))
}

fn ae() -> HomeId {
    HomeId::new("ae").unwrap()
}

fn step(number: u64, cluster: u8, is_confirmed: bool) -> SignedTakeover {
    let cluster = ClusterToken([cluster; 32]).id();
    Takeover { home: ae(), number, cluster, is_confirmed }
        .sign(&place().deployment, &identity_key())
}

/// Asks as the cluster with this token. Cluster 0 has none.
async fn ask(site: &Site, cluster: u8, request: &CustodianRequest) -> CustodianReply {
    let bytes = request.encode((cluster > 0).then_some(ClusterToken([cluster; 32])));
    site.c.answer(&home_node(), codec::decode("request", PROTOCOL_VERSION, &bytes).unwrap()).await
}

async fn submit(site: &Site, cluster: u8, step: SignedTakeover) -> CustodianReply {
    ask(site, cluster, &CustodianRequest::Takeover(Some(Box::new(step)))).await
}

/// Returns which of the clusters 0, 1 and 2 the custodian serves.
async fn served(site: &Site) -> Vec<u8> {
    let mut served = Vec::new();
    for cluster in 0..3 {
        match ask(site, cluster, &CustodianRequest::Feed { since: 0 }).await {
            CustodianReply::Feed(_) => served.push(cluster),
            reply => assert!(matches!(reply, CustodianReply::Replaced(_)), "{reply:?}"),
        }
    }
    served
}

fn abandon() -> CustodianRequest {
    let keys = vec![KeyRef { chat: chat(), key_id: key(1) }];
    CustodianRequest::Abandon(AbandonRequest { home: ae(), deployment: place().deployment, keys })
}

/// Repeats a request to destroy a share while the custodian waits for its peers.
async fn destroy(site: &Site, cluster: u8) -> CustodianReply {
    for _ in 0..1_000 {
        match ask(site, cluster, &abandon()).await {
            CustodianReply::Busy { .. } => tokio::time::sleep(Duration::from_millis(20)).await,
            reply => return reply,
        }
    }
    panic!("the custodian stays busy")
}

#[tokio::test]
async fn only_the_identity_key_and_a_higher_number_change_the_served_cluster() {
    let ch = &Site::start(&Arc::new(World::default()), "ch", T0).await;
    let stranger = SigningKey::from_seed(&Secret::take(&mut [9; 32]));
    let forged = step(1, 1, true).body.sign(&place().deployment, &stranger);
    for (cluster, refused) in [(1, forged), (2, step(1, 1, false)), (0, step(1, 1, false))] {
        let reply = submit(ch, cluster, refused).await;
        assert!(matches!(reply, CustodianReply::Invalid { .. }), "{reply:?}");
    }
    assert_eq!(served(ch).await, [0, 1, 2]);
    for (cluster, number, is_confirmed, expected) in
        [(1, 1, false, 1), (2, 1, false, 1), (1, 1, true, 1), (2, 2, false, 2), (1, 1, true, 2)]
    {
        submit(ch, cluster, step(number, cluster, is_confirmed)).await;
        assert_eq!(served(ch).await, [expected]);
    }
}

#[tokio::test]
async fn a_command_that_is_committed_after_a_takeover_does_nothing() {
    let ch = &Site::start(&Arc::new(World::default()), "ch", T0).await;
    let as_cluster = |id| {
        let caller = quorate_custody::HomeCluster { home: ae(), id };
        Proposer { replica: ch.c.replica.clone(), cluster: Some(caller) }
    };
    let keys = vec![KeyRef { chat: chat(), key_id: key(1) }];
    let command = quorate_custody::Abandon { home: ae(), ca: HOME_CA, keys };
    let command = quorate_custody::Command::Abandon(command);
    let is_destroyed = || {
        let held = ch.c.replica.view(|kv| quorate_custody::share(kv, &key(1))).unwrap();
        matches!(held, quorate_custody::Held::Tombstone(_))
    };
    submit(ch, 1, step(1, 1, false)).await;
    assert!(as_cluster(None).submit(command.clone()).await.is_err() && !is_destroyed());
    let winner = as_cluster(Some(ClusterToken([1; 32]).id()));
    assert!(winner.submit(command).await.is_ok() && is_destroyed());
}

#[tokio::test]
async fn a_custodian_that_was_away_learns_of_a_takeover_before_it_destroys_anything() {
    let world = Arc::new(World::default());
    world.cut.write().unwrap().insert(custodian_id("br"));
    let away = &Site::start(&world, "br", T0).await;
    let others = [Site::start(&world, "ch", T0).await, Site::start(&world, "is", T0).await];
    for site in &others {
        submit(site, 1, step(1, 1, true)).await;
    }
    // It serves the old home, and a cluster that lost the race has reached it.
    let reply = ask(away, 0, &abandon()).await;
    assert!(matches!(&reply, CustodianReply::Busy { reason, .. } if reason.contains("takeover")));
    submit(away, 2, step(1, 2, false)).await;
    assert!(matches!(ask(away, 2, &abandon()).await, CustodianReply::Busy { .. }));

    world.cut.write().unwrap().clear();
    assert!(matches!(destroy(away, 2).await, CustodianReply::Replaced(_)));
    assert_eq!(served(away).await, [1]);
    assert!(matches!(destroy(away, 1).await, CustodianReply::Abandon(_)));
}

#[tokio::test]
async fn a_claim_that_one_custodian_has_does_not_spread() {
    let world = Arc::new(World::default());
    let ch = &Site::start(&world, "ch", T0).await;
    submit(ch, 1, step(1, 1, false)).await;
    let is = &Site::start(&world, "is", T0).await;
    // It destroys only after `ch` has answered.
    assert!(matches!(destroy(is, 0).await, CustodianReply::Abandon(_)));
}
