//! The home crashes at each step of a deletion.

use crate::world::{HOME, World, eventually, node, topology};
use anyhow::ensure;
use quorate_authz::deletion::DeletionScope;
use quorate_core::types::StatementHash;
use quorate_net::failpoints::EXIT_FAILPOINT;
use quorate_protocol::api::{DeletionTarget, GetDeletion, PostDeletion, SubmitDeletion};
use std::time::Duration;

const STEPS: [&str; 9] = [
    "home::deletion_recorded",
    "home::rekey_opened",
    "home::rekey_paused",
    "home::rekey_intent",
    "home::before_switch",
    "home::after_switch",
    "home::switch_replicated",
    "home::before_erase",
    "home::after_erase",
];
const WAIT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "slow"]
fn a_deletion_completes_without_its_client_although_the_home_crashes_at_every_step() {
    let (mut world, home) = (World::start(&topology(1, [1, 1, 1], "")), node(HOME, 1));
    let name = world.chat("crashes");
    world.send(&name, &["goes".into(), "stays".into()]);
    let (client, chat) = (world.client(), name.parse().unwrap());
    let target = DeletionTarget::new(DeletionScope::Anyone, &[1]);
    let statement = world.wait(client.sign_deletion(chat, &target)).unwrap();
    let body = PostDeletion { statement: (&statement).into(), now: true, keep_files: false };
    world.d.stop(&home).unwrap();
    let request = world.rt.spawn(async move {
        while client.call(&SubmitDeletion { chat, body: body.clone() }).await.is_err() {
            tokio::time::sleep(crate::world::POLL).await;
        }
    });
    for (at, point) in STEPS.iter().enumerate() {
        // Another task may reach the next step first, and must not get through it.
        let armed: Vec<_> = STEPS[at..].iter().take(2).map(|p| format!("{p}=panic")).collect();
        world.d.start_node_with(&home, &[("FAILPOINTS", &armed.join(";"))]).unwrap();
        let exit = world.d.running.get_mut(&home).unwrap().wait(WAIT);
        assert_eq!(exit.expect(point), Some(EXIT_FAILPOINT), "{point}");
        world.d.kill(&home);
        request.abort();
    }
    world.d.start_all().unwrap();
    world.wait_ready();
    let (client, deletion) = (world.client(), StatementHash(statement.hash()));
    let attested = eventually(WAIT, || {
        let shown = world.wait(client.call(&GetDeletion { chat, deletion }))?;
        ensure!(matches!(&shown.keys[..], [key] if key.remaining().is_empty()), "{shown:?}");
        Ok(())
    });
    attested.unwrap();
    world.send(&name, &["later".into()]);
    let page = world.wait(client.page(&name, 1, 9)).unwrap();
    assert!(page.messages.iter().map(|m| &m.content["text"]).eq(["stays", "later"]), "{page:?}");
}
