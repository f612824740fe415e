//! Group commit of a shard's commands.

use super::world::World;
use futures::future::join_all;
use quorate_home::command::{Command, Reply, SetPolicy};
use std::sync::atomic::Ordering;

#[tokio::test]
async fn commands_share_a_batch_and_keep_their_own_results() {
    let w = World::new().await;
    w.chat("a").await;
    let parts = &w.home().parts;
    let invalid = |bytes| {
        Command::SetPolicy(SetPolicy {
            canonical: vec![0; bytes],
            margins: parts.cx.active_policy().margins,
        })
    };
    // The command over the size limit splits the others into two batches.
    let command = |n| match n {
        3 => invalid(1),
        30 => invalid(5 << 20),
        _ => Command::Journal(Vec::new()),
    };
    let results = join_all((0..60).map(|n| parts.cx.shards[0].propose(command(n)))).await;
    let (indexes, replies): (Vec<_>, Vec<_>) = results.into_iter().map(Result::unwrap).unzip();
    assert!(indexes.is_sorted_by(|a, b| a < b), "{indexes:?}");
    assert_eq!(Vec::from_iter((0..60).filter(|n| replies[*n] != Reply::Done)), [3, 30]);
    let largest = w.groups[0].largest_batch.load(Ordering::Relaxed);
    assert!((30..60).contains(&largest), "{largest}");
}
