//! One account that is used, changed and closed through two homes.

use super::topology;
use crate::chats::rights::person::{OK, outcome};
use crate::hostile_home::forks::Device;
use crate::hostile_home::taken::{Hostile, now_ms};
use crate::world::{CUSTODIANS, HOME, SECOND_HOME, World, content, eventually, message, node};
use anyhow::ensure;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountChange;
use quorate_client::Client;
use quorate_client::accounts::enrolment::LocalAuthorities;
use quorate_client::client::{Inbox, InboxChange, NewChat};
use quorate_protocol::api::{AddChat, CreateChat, PostStatement, SubmitAccountStatement};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(30);
/// Sync streams check their device every 10 s.
const STREAM_MAX: Duration = Duration::from_secs(15);
const HOMES: [&str; 2] = [HOME, SECOND_HOME];

fn client(world: &World, device: &Device, home: &str) -> Client {
    let keystore = quorate_client::Keystore::load(&device.dir).unwrap();
    world.client_of(home).with_signer(keystore.signer(home.parse().unwrap()).unwrap())
}

async fn submit(client: &Client, of: &Device, statement: &Envelope) -> String {
    let body = PostStatement { statement: statement.into() };
    outcome(client.call(&SubmitAccountStatement { account: of.account, body }).await)
}

/// Creates a chat with two keys: one for its profile, and one for its only message.
pub(super) fn create(world: &World, client: &Client) -> String {
    let request = NewChat::new(hex::encode(rand::random::<[u8; 16]>()), content("title"));
    let chat = world.wait(client.create_chat(&request)).unwrap().id;
    world.wait(client.append(&chat, vec![message("hello")])).unwrap();
    chat
}

#[track_caller]
pub(super) fn wait_for_shares(world: &World, custodians: &[&str], count: u64) {
    for custodian in custodians {
        let counted = eventually(WAIT, || {
            let ran = world.quorate(&["--json", "custodian", "status", custodian]);
            let status: serde_json::Value = serde_json::from_str(&ran.out)?;
            ensure!(status[0]["versions"]["shares"] == count, "expected {count} shares: {status}");
            Ok(())
        });
        counted.unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn changes_of_one_account_through_two_homes_need_no_officers_and_reach_both() {
    let Some(mut world) = World::simulated(&topology("")) else { return };
    let (laptop, phone) = Device::pair(&world, "anna");
    let [ae, us] = HOMES.map(|home| client(&world, &laptop, home));
    let (h, chat) = (Hostile::new(&world), create(&world, &us));

    // A home takes no genesis that names the other one.
    let (_, genesis) = ae.signer().unwrap().sign_chat_genesis(false);
    let body = CreateChat {
        idempotency_key: "k".into(),
        profile: content("t").into(),
        genesis: (&genesis).into(),
    };
    assert_eq!(outcome(world.wait(us.call(&AddChat { body }))), "statement_other_home");

    // Two new devices get the same number at the same moment. Only the account's home takes one.
    let ((added, first), (refused, second)) = (laptop.adds(&h), phone.adds(&h));
    let both = async { tokio::join!(submit(&ae, &laptop, &first), submit(&us, &laptop, &second)) };
    let (at_ae, at_us) = world.wait(both);
    assert!(
        at_ae == OK && ["statement_other_home", "statement_fork"].contains(&&*at_us),
        "{at_ae} {at_us}"
    );
    assert_eq!(submit_now(&world, &us, &laptop, &phone.adds(&h).1), "statement_other_home");
    assert_eq!(submit_now(&world, &us, &laptop, &first), OK, "a repetition counts everywhere");
    let state = laptop.agreed(&h);
    assert!(state.devices.contains_key(&added) && !state.devices.contains_key(&refused));

    // A renewal may race with any change. Whichever loses the number is signed again.
    for _ in 0..4 {
        let (change, renewal) = (laptop.adds(&h).1, phone.renews(&h, now_ms()));
        let both =
            async { tokio::join!(submit(&ae, &laptop, &change), submit(&us, &laptop, &renewal)) };
        let outcomes: [String; 2] = world.wait(both).into();
        let is_final = |o: &String| o == OK || o == "statement_fork";
        assert!(outcomes.contains(&OK.into()) && outcomes.iter().all(is_final), "{outcomes:?}");
    }
    assert_eq!(laptop.agreed(&h).disputed().count(), 0);

    // A revocation at `ae` ends the phone's reads and streams at `us`, and tells the laptop there.
    let of_phone = client(&world, &phone, SECOND_HOME);
    let [mut lost, mut kept] = [&of_phone, &us].map(|client| client.sync(Inbox::default()));
    world.wait(async {
        of_phone.message(&chat, 1).await.unwrap();
        lost.until_synced().await.unwrap();
        kept.until_synced().await.unwrap();
    });
    let number = laptop.agreed(&h).tip.number;
    assert_eq!(submit_now(&world, &ae, &laptop, &laptop.revokes(&h, &phone)), OK);
    let refused = eventually(Duration::from_secs(5), || {
        ensure!(outcome(world.wait(of_phone.message(&chat, 1))) == "device_revoked");
        Ok(())
    });
    refused.unwrap();
    let all = async {
        tokio::join!(async { while lost.next().await.is_ok() {} }, async {
            while kept.next().await.unwrap() != (InboxChange::Account { number }) {}
        },)
    };
    world.wait(async { tokio::time::timeout(STREAM_MAX, all).await }).unwrap();

    // While its own home is down, the account is renewed and used at the other one.
    let renewal = laptop.renews(&h, now_ms());
    drop(h);
    world.d.kill(&node(HOME, 1));
    assert_eq!(submit_now(&world, &us, &laptop, &renewal), OK);
    world.wait(us.append(&chat, vec![message("still here")])).unwrap();
}

fn submit_now(world: &World, client: &Client, of: &Device, statement: &Envelope) -> String {
    world.wait(submit(client, of, statement))
}

#[test]
#[ignore = "slow"]
fn closing_an_account_destroys_its_keys_at_every_home_also_at_one_that_was_down() {
    let Some(mut world) = World::simulated(&topology("")) else { return };
    let keystore = world.wait(world.d.log_in("anna")).unwrap();
    let code = LocalAuthorities::of(&world.d.layout).unwrap().code_of(&keystore).unwrap().key();
    let anna = Device::load(&world, &keystore.dir);
    let [ae, us] = HOMES.map(|home| client(&world, &anna, home));
    let [_, at_us] = [&ae, &us].map(|client| create(&world, client));
    let of_tester = create(&world, &world.client_of(SECOND_HOME));
    wait_for_shares(&world, &CUSTODIANS, 6);

    let h = Hostile::new(&world);
    let close = anna.next(&h, now_ms(), AccountChange::Close, &[&anna.key, &code, &h.authority]);
    drop(h);
    world.d.kill(&node(SECOND_HOME, 1));
    assert_eq!(submit_now(&world, &ae, &anna, &close), OK);
    wait_for_shares(&world, &CUSTODIANS, 4);

    world.d.start_node(&node(SECOND_HOME, 1)).unwrap();
    world.wait_ready();
    assert_eq!(outcome(world.wait(us.message(&at_us, 1))), "device_revoked");
    wait_for_shares(&world, &CUSTODIANS, 2);
    world.wait(world.client_of(SECOND_HOME).message(&of_tester, 1)).unwrap();
}
