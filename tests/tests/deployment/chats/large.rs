//! Large chats: racing joins, additions in bulk, and subscribers.

use super::rights::person::{OK, Person, outcome};
use crate::simulated;
use crate::world::{
    CHECK_ADDED_ACCOUNTS, CUSTODIANS, World, all, allow_invented_members, content, message, node,
    sleep, topology,
};
use futures::future::join_all;
use quorate_authz::membership::{ChatChange, ChatKind};
use quorate_client::{NewChat, idempotency_key};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::events::Event;
use quorate_protocol::api::{Append, AppendMessages};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

const RACERS: usize = 24;
/// Half of the round trip to a custodian.
const ONE_WAY: Duration = Duration::from_millis(50);

fn log_in(world: &World, count: usize) -> Vec<Person> {
    Vec::from_iter((0..count).map(|n| Person::log_in(world, &format!("user{n}"))))
}

/// Creates a chat of the tester, with the message "first".
fn create(world: &World, kind: ChatKind, public: bool) -> (ChatId, String) {
    let new = NewChat { kind, public, ..NewChat::new(idempotency_key(), content("large")) };
    let id = world.wait(world.client().create_chat(&new)).unwrap().id;
    world.send(&id, &["first".into()]);
    (id.parse().unwrap(), id)
}

fn read(world: &World, person: &Person, chat: &str) -> String {
    outcome(world.wait(person.client.message(chat, 1)))
}

/// Lets all `people` join a new public group at once. Returns the group.
fn race_to_join(world: &World, people: &[Person]) -> (ChatId, String) {
    let (chat, id) = create(world, ChatKind::Group, true);
    let began = Instant::now();
    let joined = world.wait(join_all(people.iter().map(|person| person.client.join(chat))));
    let took = began.elapsed();
    println!("{} racing joins took {took:.1?}", people.len());
    assert_eq!(Vec::from_iter(joined.into_iter().map(outcome)), vec![OK; people.len()]);
    assert!(took < Duration::from_secs(10), "{took:?}");
    (chat, id)
}

/// Fills a private group in which `sample` are the real accounts, and removes one of them.
fn fill_private_group(world: &World, size: usize, sample: &[Person]) {
    let (admin, (chat, id)) = (world.client(), create(world, ChatKind::Group, false));
    let mut accounts = Vec::from_iter((1..size).map(|_| AccountId(rand::random())));
    let places = accounts.iter_mut().step_by((size - 1) / sample.len());
    places.zip(sample).for_each(|(account, person)| *account = person.account);
    assert_eq!(read(world, &sample[0], &id), "not_member");

    let began = Instant::now();
    world.wait(admin.add_members(chat, &accounts, 0, true)).unwrap();
    let rate = accounts.len() as f64 / began.elapsed().as_secs_f64();
    println!("added {} members at {rate:.0} a second", accounts.len());
    sample.iter().for_each(|person| assert_eq!(read(world, person, &id), OK));

    let began = Instant::now();
    let removal = ChatChange::Remove { account: sample[0].account };
    world.wait(admin.change_chat(chat, &removal, None)).unwrap();
    assert_eq!(read(world, &sample[0], &id), "not_member");
    let took = began.elapsed();
    println!("a removed member was refused after {took:.1?}");
    assert!(took < Duration::from_secs(5), "{took:?}");
    assert_eq!(read(world, &sample[1], &id), OK);

    let (mut listed, mut after) = (0, None);
    while listed == 0 || after.is_some() {
        let page = world.wait(admin.members(&id, after.as_deref(), 256)).unwrap();
        (listed, after) = (listed + page.members.len(), page.next);
    }
    assert_eq!(listed, size - 1);
    assert!(rate >= 400.0, "{rate} members a second");
}

/// Returns the number of lookups that one custodian has answered.
fn lookups(world: &World) -> u64 {
    // The home does not wait for the slowest custodian.
    sleep(Duration::from_secs(1));
    let metrics = world.metrics(&node("ch", 1));
    let of_kind = |line: &&str| line.contains("requests_total") && line.contains("\"lookup\"");
    let counts = metrics.lines().filter(of_kind).filter_map(|line| line.rsplit(' ').next());
    counts.map(|count| count.parse::<u64>().unwrap()).sum()
}

/// Counts the lookups that it takes until all `people` have read a chat.
fn lookups_to_read(world: &World, people: &[Person], chat: &str) -> u64 {
    // The home learns of a change from feeds, and custodians hold each poll for a second.
    sleep(Duration::from_secs(4));
    let before = lookups(world);
    people.iter().for_each(|person| assert_eq!(read(world, person, chat), OK));
    lookups(world) - before
}

/// This needs simulated time: the home saves the lookup only if no custodian is slow.
#[test]
#[ignore = "slow"]
fn the_first_message_of_a_chats_creator_needs_no_lookup() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let stranger = Person::log_in(&world, "stranger");
    // The first chat makes the home look the device up.
    create(&world, ChatKind::Group, false);
    let before = lookups(&world);
    let (_, id) = create(&world, ChatKind::Group, false);
    assert_eq!(lookups(&world), before);
    assert_eq!(read(&world, &stranger, &id), "not_member");
    assert!(lookups(&world) > before, "the control");
}

#[test]
#[ignore = "slow"]
fn racing_joins_and_bulk_additions_are_fast_with_distant_custodians() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let people = log_in(&world, RACERS);
    // Packets take 75 to 100 % of this time.
    CUSTODIANS.iter().for_each(|name| simulated::delay(name, ONE_WAY * 8 / 7));
    let (chat, id) = race_to_join(&world, &people);
    allow_invented_members();
    fill_private_group(&world, 1_025, &people[..3]);

    let (readers, other) = (&people[..4], &people[4]);
    lookups_to_read(&world, readers, &id);
    let tip = world.wait(other.tip(chat));
    let left = other.signer.chat_statement(chat, tip, ChatChange::Leave, None);
    assert_eq!(world.wait(other.submit(chat, &left)), OK);
    assert!(lookups_to_read(&world, readers, &id) >= 4, "the control");
    // Neither a repetition nor a join costs the readers anything.
    assert_eq!(world.wait(other.submit(chat, &left)), OK);
    world.wait(Person::log_in(&world, "late").client.join(chat)).unwrap();
    assert_eq!(world.wait(other.submit(chat, &left)), "statement_not_a_member");
    assert_eq!(lookups_to_read(&world, readers, &id), 0);
}

/// Passes bytes on after [`ONE_WAY`].
async fn pass_late(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut bytes = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut bytes).await {
            let _ = sender.send((tokio::time::Instant::now() + ONE_WAY, bytes[..length].to_vec()));
        }
    });
    while let Some((due, bytes)) = receiver.recv().await {
        tokio::time::sleep_until(due).await;
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn serve_distant(listener: TcpListener, node: SocketAddr) {
    while let Ok((caller, _)) = listener.accept().await {
        let Ok(callee) = TcpStream::connect(node).await else { continue };
        let _ = (caller.set_nodelay(true), callee.set_nodelay(true));
        let (caller, callee) = (caller.into_split(), callee.into_split());
        tokio::spawn(pass_late(caller.0, callee.1));
        tokio::spawn(pass_late(callee.0, caller.1));
    }
}

/// `QUORATE_GROUP_SIZE` sets another size. Add `--nocapture` to see the rates.
#[test]
#[ignore = "nightly: adding 200,000 members takes up to 9 minutes"]
fn a_private_group_of_200_000_is_filled_and_read_and_refuses_a_removed_member() {
    let size = std::env::var("QUORATE_GROUP_SIZE").map_or(200_000, |size| size.parse().unwrap());
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    for name in CUSTODIANS {
        let place = world.d.node(&node(name, 1));
        let behind = SocketAddr::from(([127, 0, 0, 2], place.peer.port()));
        // The first of the addresses is the one that the node listens on.
        let config = std::fs::read_to_string(&place.config).unwrap();
        let config = config.replacen(&place.peer.to_string(), &behind.to_string(), 1);
        std::fs::write(&place.config, config).unwrap();
        world.rt.spawn(serve_distant(world.wait(TcpListener::bind(place.peer)).unwrap(), behind));
    }
    world.d.env.push(("FAILPOINTS".to_owned(), format!("{CHECK_ADDED_ACCOUNTS}=return")));
    world.d.start_all().unwrap();
    world.wait_ready();
    let people = log_in(&world, RACERS);
    race_to_join(&world, &people);
    fill_private_group(&world, size, &people);
}

#[test]
#[ignore = "slow"]
fn subscribers_only_read_until_they_join_or_the_chat_becomes_private() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let [bo, cy] = ["bo", "cy"].map(|name| Person::log_in(&world, name));
    let (chat, group) = create(&world, ChatKind::Group, true);
    let (_, channel) = create(&world, ChatKind::Channel, true);
    let (group, channel) = (group.as_str(), channel.as_str());
    // Returns `OK`, or the code of the failure.
    let run = |name: &str, args: &[&str]| {
        let ran = world.quorate_as(name, &[&["--json"], args].concat());
        let text = ran.out + &ran.err;
        let code = text.split_once("\"code\":\"").and_then(|(_, rest)| rest.split('"').next());
        if ran.code == Some(0) { OK } else { code.unwrap_or(&text) }.to_owned()
    };
    let members = |chat: &str| world.wait(world.client().members(chat, None, 9)).unwrap().members;
    assert_eq!(read(&world, &bo, group), "not_member");
    assert_eq!(run("bo", &["chat", "allow-subscribers", group]), "not_member");
    assert_eq!(run("bo", &["chat", "subscribe", group]), "not_found");
    for id in [group, channel] {
        world.quorate_ok(&["chat", "allow-subscribers", id]);
    }

    assert!(world.quorate_as("bo", &["message", "history", group]).out.contains("first"));
    assert!(world.quorate_as("bo", &["chat", "show", group]).out.contains("allows subscribers"));
    let in_inbox = |chat: &str| world.quorate_as("bo", &["--json", "inbox"]).out.contains(chat);
    assert_eq!(run("bo", &["chat", "subscribe", channel]), OK);
    assert_eq!([channel, group].map(in_inbox), [true, false]);
    assert!(
        world
            .quorate_as("bo", &["--json", "search", "fir", "--chat", channel])
            .out
            .contains("first")
    );
    assert_eq!(run("bo", &["chat", "unsubscribe", channel]), OK);
    assert!(!in_inbox(channel));
    let mut stream = cy.client.watch(vec![chat]);
    assert!(matches!(world.wait(stream.next()), Ok(Event::Opened { .. })));
    world.send(group, &["second".into()]);
    assert!(matches!(world.wait(stream.next()), Ok(Event::Message { id: 2, .. })));

    let append = AppendMessages { chat, body: Append::from(vec![message("intrusion")]) };
    assert_eq!(outcome(world.wait(bo.client.call(&append))), "subscriber");
    assert_eq!(run("bo", &["message", "delete", group, "1"]), "subscriber");
    assert_eq!(run("bo", &["chat", "members", group]), "subscriber");
    let listed = bo.client.chat_statements(group.parse().unwrap(), None, 9);
    assert_eq!(outcome(world.wait(listed)), "subscriber");
    assert_eq!(run("bo", &["message", "send", channel, "intrusion"]), "subscriber");
    assert_eq!((members(group).len(), members(channel).len()), (1, 1));
    assert_eq!(run("bo", &["message", "send", group, "third"]), OK);
    assert_eq!(members(group).len(), 2);

    world.quorate_ok(&["chat", "make-private", group]);
    world.send(group, &["private".into()]);
    assert_eq!(read(&world, &cy, group), "not_member");
    assert!(
        !world
            .quorate_as("cy", &["--json", "search", "fir", "--chat", group])
            .out
            .contains("first")
    );
    loop {
        match world.wait(stream.next()).unwrap() {
            Event::End { code, .. } => break assert_eq!(code.to_string(), "not_member"),
            event => assert!(!matches!(event, Event::Message { id: 4, .. })),
        }
    }
    let texts = world.wait(all(&bo.client, group)).unwrap();
    assert_eq!(texts, ["first", "second", "third", "private"]);
    assert_eq!(read(&world, &cy, channel), OK);

    // A list may repeat accounts, name members, and be longer than one statement.
    let others = (0..130).map(|_| AccountId(rand::random()));
    let listed = others.chain([bo.account, cy.account, cy.account]);
    let path = world.scratch().join("accounts");
    let add_many = ["chat", "add-many", group, path.to_str().unwrap(), "--history"];
    std::fs::write(&path, format!("{}\nbo\n", cy.account)).unwrap();
    assert!(world.quorate(&add_many).err.contains("line 2 is not an account id"));
    std::fs::write(&path, AccountId([7; 32]).to_string()).unwrap();
    assert!(world.quorate(&add_many).err.contains("no account has this id"));
    allow_invented_members();
    std::fs::write(&path, String::from_iter(listed.map(|id| format!("{id}\n")))).unwrap();
    assert!(world.quorate_ok(&add_many).contains("132 in all"));
    assert_eq!(read(&world, &cy, group), OK);
    let page = |args: &[&str]| -> Value {
        let args = [&["--json", "chat", "members", group], args].concat();
        serde_json::from_str(&world.quorate_ok(&args)).unwrap()
    };
    let first = page(&["--limit", "100"]);
    let rest = page(&["--after", first["next"].as_str().unwrap()]);
    assert_eq!([first, rest].map(|page| page["members"].as_array().unwrap().len()), [100, 33]);
}
