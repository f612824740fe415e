//! A home with the default of one shard: clients find its leader, and chats share its commits.

use crate::world::{HOME, World, content, eventually, message, node, topology};
use anyhow::ensure;
use futures::future::try_join_all;
use quorate_client::client::{Client, ClientOptions, NewChat};
use std::time::Duration;

const CHATS: usize = 16;

#[test]
fn a_busy_client_moves_to_the_leader_and_survives_its_crash() {
    let mut topology = topology(3, [1, 1, 1], "");
    topology.options.shards = None;
    let mut w = World::start(&topology);
    w.chat("first");
    let view = w.quorate_ok(&["--json", "cluster", "show", HOME]);
    let view: serde_json::Value = serde_json::from_str(&view).unwrap();
    assert_eq!(view["groups"].as_array().unwrap().len(), 1, "the default is one shard");
    let all = w.d.layout.client_endpoints();
    let mut endpoints: Vec<_> = all.iter().map(|address| format!("https://{address}")).collect();
    // The leader comes last, so the client starts at a follower.
    endpoints.rotate_left(w.leader(HOME) as usize);
    let ca = std::fs::read(&w.d.layout.home().ca).unwrap();
    let client = Client::new(&endpoints, &ca, Some(w.person()), ClientOptions::default()).unwrap();
    let last_node = w.scratch().join("last-node");
    client.remember_node_in(last_node.clone());

    let limit = Duration::from_secs(60);
    let new: Vec<_> = (0..CHATS).map(|n| NewChat::new(n.to_string(), content("title"))).collect();
    let create = || Ok(w.wait(try_join_all(new.iter().map(|new| client.create_chat(new))))?);
    let chats = eventually(limit, create).unwrap();
    let mut sent = Vec::new();
    let mut write_to_all = |w: &World| {
        let text = format!("round {}", sent.len());
        let messages = vec![message(&text)];
        let writes = || chats.iter().map(|chat| client.append(&chat.id, messages.clone()));
        eventually(limit, || Ok(w.wait(try_join_all(writes()))?)).unwrap();
        sent.push(text);
    };
    let leader = eventually(limit, || {
        let leader = node(HOME, w.leader(HOME));
        let before = w.metric(&leader, "quorate_home_batches_total");
        write_to_all(&w);
        let batches = (w.metric(&leader, "quorate_home_batches_total") - before) as usize;
        ensure!((1..CHATS).contains(&batches), "{batches} commits for {CHATS} chats");
        let asked = std::fs::read_to_string(&last_node).unwrap_or_else(|_| endpoints[0].clone());
        ensure!(asked.ends_with(&all[leader.1 as usize - 1].to_string()), "it asks {asked}");
        Ok(leader)
    });

    w.d.kill(&leader.unwrap());
    write_to_all(&w);
    for chat in &chats {
        assert_eq!(
            eventually(limit, || w.wait(crate::world::all(&client, &chat.id))).unwrap(),
            sent
        );
    }
}
