//! The journal of receipts.

use super::fixtures::until;
use super::world::{World, append, caller};
use quorate_home::read;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn replies_that_come_after_a_read_has_failed_leave_their_receipts() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["a"])).await.unwrap();
    let shard = w.home().parts.cx.shard(&chat);
    let receipts = || shard.view(|kv| read::receipts(kv, 1000)).unwrap().len() as u64;
    w.wait_for_shares().await;
    let held = CancellationToken::new();
    w.net.all().for_each(|custodian| custodian.faults().holds_releases = Some(held.clone()));
    w.drop_leases();
    let releases = || Vec::from_iter(w.net.all().map(|custodian| custodian.releases()));
    let (releases_before, receipts_before) = (releases(), receipts());
    assert!(w.home().page(caller(), chat, 1, 10).await.is_err());
    let asked =
        Vec::from_iter(releases().iter().zip(releases_before).map(|(n, before)| n - before));
    assert!(asked.iter().any(|attempts| *attempts > 1), "no attempt was given up: {asked:?}");
    let asked: u64 = asked.iter().sum();
    held.cancel();
    until("every release has its receipt", 60_000, || receipts() - receipts_before >= asked).await;
}
