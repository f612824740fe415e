//! Custodians with wrong clocks, and entry times that ran ahead.

use super::fixtures::{until, wall};
use super::world::{World, append, caller};
use crate::admin::maintenance::clocks::entry_time_ahead_ms;
use crate::shard::sleep_ms;
use quorate_home::Command;

const MONTH_MS: u64 = 30 * 86_400_000;
const WAIT_MS: u64 = 30_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_entry_time_is_set_back_once_all_nodes_agree() {
    let w = World::new().await;
    let set_clocks = |names: [&str; 2], ahead_ms| {
        for name in names {
            w.net.get(name).faults().clock_ahead_ms = ahead_ms;
        }
    };
    // Two wrong custodians of six change nothing.
    set_clocks(["br", "ch"], MONTH_MS);
    let chat = w.chat("a").await;
    let cx = &w.home().parts.cx;
    let shard = cx.shard(&chat);
    assert_eq!(entry_time_ahead_ms(cx, shard).unwrap(), None);

    // Four move the time, but the node's own clock objects, so it would delete nothing.
    set_clocks(["is", "sg"], MONTH_MS);
    until("the majority's time is used", WAIT_MS, || cx.clock.warning().is_some()).await;
    assert_eq!(cx.clock.undisputed(), None);
    shard.propose(Command::Journal(Vec::new())).await.unwrap();

    let absent = w.net.homes.lock().unwrap().remove(&2).unwrap();
    set_clocks(["is", "sg"], 0);
    until("the time is right again", WAIT_MS, || cx.clock.undisputed().is_some()).await;
    // Gives the leader a chance to act too early.
    sleep_ms(1_500).await;
    assert!(w.home().status().await.warnings.iter().any(|text| text.contains("s ahead, or")));

    w.net.homes.lock().unwrap().insert(2, absent);
    until("the entry time is back", WAIT_MS, || entry_time_ahead_ms(cx, shard).unwrap().is_none())
        .await;
    let written = w.home().append(caller(), chat, append(&["m1"])).await.unwrap();
    assert!(written.value.messages[0].at_ms < wall() + 2_000);
}
