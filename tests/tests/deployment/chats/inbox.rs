//! The inbox, read marks, drafts and contacts, as two devices of one account see them.

use crate::deletion::pending::lose_and_restore_home;
use crate::world::{HOME, Ran, TESTER, World, eventually, node, run, topology};
use quorate_authz::chain::ChainId;
use quorate_authz::deletion::DeletionScope;
use quorate_client::{Change, ChangeCursor, ChatUpdate, Homes};
use quorate_client::{Client, Contact, Deployment, InboxChange, Keystore, content};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::events::Event;
use quorate_protocol::api::{
    Annotation, Append, AppendMessages, Content, DeletionTarget, Edit, EditMessage, NewMessage,
};
use quorate_tests::deployment::binary;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// A keystore, and the commands that it runs.
struct Device {
    deployment: PathBuf,
    keystore: PathBuf,
}

impl Device {
    fn log_in(world: &World, name: &str) -> Self {
        let ran = world.quorate_as(name, &["login", "--name", name]);
        assert_eq!(ran.code, Some(0), "{ran:?}");
        Self { deployment: world.dir().into(), keystore: world.dir().join("keystores").join(name) }
    }

    fn add_phone(&self, world: &World) -> Self {
        let keystore = world.scratch().join("phone");
        self.ok(&format!("device add --to {}", keystore.display()));
        Self { deployment: self.deployment.clone(), keystore }
    }

    fn args<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        let [deployment, keystore] =
            [&self.deployment, &self.keystore].map(|p| p.to_str().unwrap());
        let own = ["--deployment", deployment, "--keystore", keystore];
        own.into_iter().chain(line.split(' ')).collect()
    }

    #[track_caller]
    fn exits(&self, code: i32, line: &str) -> Ran {
        let ran = run("quorate", &self.args(line));
        assert_eq!(ran.code, Some(code), "{line}: {ran:?}");
        ran
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.exits(0, line).out.trim_end().to_owned()
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("--json {line}"))).unwrap()
    }

    /// Returns the values at `pointer` in each line that a command prints.
    #[track_caller]
    fn lines(&self, line: &str, pointer: &str) -> Value {
        let out = self.ok(&format!("--json {line}"));
        column(&out.lines().map(|line| line.parse::<Value>().unwrap()).collect(), pointer)
    }

    fn account(&self) -> AccountId {
        Keystore::load(&self.keystore).unwrap().account
    }

    fn client(&self) -> Client {
        let deployment = Deployment::find(Some(&self.deployment)).unwrap();
        let signer = deployment.signer(&Keystore::load(&self.keystore).unwrap()).unwrap();
        deployment.client(Some(signer)).unwrap()
    }

    fn homes(&self) -> Homes {
        let deployment = Deployment::find(Some(&self.deployment)).unwrap();
        deployment.homes(&Keystore::load(&self.keystore).unwrap(), None).unwrap()
    }

    /// Follows all chats from the cursor in a file, until `limit` changes or a long pause.
    fn changes(&self, world: &World, limit: usize) -> Vec<String> {
        let (homes, file) = (self.homes(), world.scratch().join("cursor"));
        world.wait(async {
            let mut stream = homes.changes(ChangeCursor::load(&file).unwrap()).await.unwrap();
            let mut seen = Vec::new();
            while seen.len() < limit
                && let Ok(change) = tokio::time::timeout(WAIT / 4, stream.next()).await
            {
                match change.unwrap() {
                    Change::Checkpoint(cursor) => cursor.save(&file).unwrap(),
                    Change::Restored(_) => seen.push("restored".to_owned()),
                    Change::Chat(_, update) => seen.push(in_words(*update)),
                    _ => {}
                }
            }
            seen
        })
    }
}

fn in_words(update: ChatUpdate) -> String {
    match update {
        ChatUpdate::Message(new) => new.content["text"].as_str().unwrap().to_owned(),
        ChatUpdate::Edited(new) => format!("edited {}", new.id),
        ChatUpdate::Event(Event::Deleted { messages, .. }) => format!("deleted {messages:?}"),
        ChatUpdate::Gap { first, last, .. } => format!("gap {first} to {last}"),
        other => format!("{other:?}"),
    }
}

fn column(list: &Value, pointer: &str) -> Value {
    let cell = |item: &Value| item.pointer(pointer).cloned().unwrap_or_default();
    list.as_array().unwrap().iter().map(cell).collect()
}

#[test]
fn two_devices_see_the_same_titles_unread_counts_and_requests() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [laptop, bo] = ["anna", "bo"].map(|name| Device::log_in(w, name));
    let phone = laptop.add_phone(w);
    assert!(phone.ok("inbox").contains("You have no chats"));
    laptop.ok("chat create Tea");
    laptop.ok("chat add Tea bo");
    let news = bo.ok("chat create News --kind channel");
    bo.ok("chat add News anna");
    for n in 1..=5 {
        bo.ok(&format!("message send {news} post-{n}"));
    }
    let inbox = |device: &Device, part: &str| {
        let rows = &device.json("inbox")[part];
        json!([column(rows, "/title"), column(rows, "/unread")])
    };
    assert_eq!(inbox(&phone, "chats"), json!([["Tea"], [0]]));
    assert_eq!(inbox(&phone, "requests"), json!([["News"], [5]]));
    let text = phone.ok("inbox");
    let (chats, requests) = text.split_once("Requests").unwrap();
    assert!(chats.contains("\"Tea\"") && requests.contains(&news[..20]), "{text}");

    phone.ok(&format!("inbox accept {news:.20}"));
    assert_eq!(inbox(&laptop, "chats"), json!([["News", "Tea"], [5, 0]]));
    laptop.ok("message send Tea mine");
    phone.ok("inbox read News --until 3");
    assert_eq!(inbox(&laptop, "chats"), json!([["Tea", "News"], [0, 2]]));
    assert_eq!(column(&laptop.json("inbox --unread")["chats"], "/title"), json!(["News"]));
    assert!(laptop.ok("inbox --limit 1").ends_with("1 more with --limit 2"));
    assert_eq!(laptop.json("inbox read News --until 1")["mark"], 3);
    laptop.exits(2, "inbox read News --until 6");

    // Pages go backwards over a gap, and each account is one view.
    bo.ok("message delete News 2");
    assert_eq!(laptop.lines("message history News --before 5 --limit 3", "/id"), json!([1, 3, 4]));
    let newest = phone.exits(0, "message history News --limit 2");
    assert!(newest.out.contains("post-4") && newest.err.contains("--before 4"), "{newest:?}");
    phone.ok("message history News --before 5 --mark-read");
    laptop.ok("inbox read News --until 4");
    assert_eq!(bo.lines("message history News", "/views"), json!([1, 1, 1, null]));
    assert!(bo.ok("message history News").contains("post-1 (1 view)"));
    laptop.ok("inbox read News");
    assert_eq!(inbox(&phone, "chats"), json!([["Tea", "News"], [0, 0]]));

    // An annotation is neither unread nor shown, and does not make its chat the latest.
    let messages =
        vec![NewMessage { idempotency_key: "pin".into(), content: Content::new().into() }];
    let body = Append { messages, annotation: Some(Annotation { target: Some(5) }) };
    w.wait(bo.client().call(&AppendMessages { chat: news.parse().unwrap(), body })).unwrap();
    assert_eq!(inbox(&phone, "chats"), json!([["Tea", "News"], [0, 0]]));
    bo.ok("message send News post-7");
    assert_eq!(inbox(&phone, "chats"), json!([["News", "Tea"], [1, 0]]));
    assert_eq!(phone.lines("message history News --limit 2", "/id"), json!([5, 7]));
    let page = w.wait(phone.client().page_with_annotations(&news, 6, 1)).unwrap();
    assert_eq!(page.messages[0].annotation, Some(Annotation { target: Some(5) }));

    laptop.ok(&format!("chat leave {news:.20}"));
    assert_eq!(inbox(&phone, "chats"), json!([["Tea"], [0]]));
    phone.exits(5, &format!("inbox accept {news}"));
}

/// Returns an object with a `name` that `device` has signed.
fn signed_name(device: &Device, of: ChainId, name: &str) -> Content {
    let mut fields = content::profile(name);
    device.client().signer().unwrap().sign_name(&mut fields, of);
    fields
}

/// A home can forge any record. The test writes such records with Anna's own grants.
#[test]
fn the_home_chooses_neither_the_person_nor_the_chat_of_a_signature() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [laptop, bo, eve] = ["anna", "bo", "eve"].map(|name| Device::log_in(w, name));
    let (phone, client) = (laptop.add_phone(w), laptop.client());
    let create = |title: &str| laptop.ok(&format!("chat create {title}")).parse::<ChatId>();
    let [tea, board] = ["Tea", "Board"].map(|title| create(title).unwrap());
    let refused = |line: &str| {
        let ran = laptop.exits(5, &format!("--json {line}"));
        assert!(ran.err.contains("name_unsigned"), "{line}: {ran:?}");
        assert!(!line.contains("Club") || !ran.err.contains(&board.to_string()), "{ran:?}");
    };
    phone.ok("contact add bo Boris");
    laptop.ok("chat add Tea Boris --history");
    phone.ok("chat invite Tea --history");

    let settings = w.wait(client.inbox()).unwrap().settings_rows().next().unwrap().chat;
    let forged = [
        content::profile("Mum"),
        signed_name(&eve, ChainId::Account(eve.account()), "Mum"),
        signed_name(&laptop, ChainId::Account(bo.account()), "Mum"),
    ];
    for (n, mut contact) in forged.into_iter().enumerate() {
        contact.insert("account".into(), json!(eve.account()));
        let content = Content::from_iter([("contact".to_owned(), Value::Object(contact))]);
        let message =
            NewMessage { idempotency_key: format!("forged-{n}"), content: content.into() };
        w.wait(client.append(&settings.to_string(), vec![message])).unwrap();
        refused("chat add Board Mum --history");
    }
    for command in ["chat add Tea", "chat remove Tea", "bot add Tea", "chat create --with"] {
        refused(&format!("{command} Mum"));
    }
    for line in ["chat role Tea Mum admin", "bot ask Tea Mum /brew", "contact add Mum Mother"] {
        refused(line);
    }
    refused("message report Tea 1 --reason spam --to Mum");
    refused(&format!("chat add Board {:.8} --history", bo.account().to_string()));
    refused(&format!("chat add {:.8} Boris --history", board.to_string()));

    // The title of another chat, and then one that another account has signed.
    let target = DeletionTarget::new(DeletionScope::Former, &[0]);
    let former = (&w.wait(client.sign_deletion(board, &target)).unwrap()).into();
    let content = signed_name(&laptop, ChainId::Chat(tea), "Club");
    let body = Edit {
        idempotency_key: "forged".into(),
        content: content.into(),
        former,
        now: false,
        keep_files: false,
    };
    w.wait(client.call(&EditMessage { chat: board, id: 0, revision: 0, body })).unwrap();
    let list = w.scratch().join("accounts");
    fs::write(&list, bo.account().to_string()).unwrap();
    laptop.ok("message history Club");
    refused("export telegram Club --out -");
    for command in ["message history Club", "message delete Club 1", "object list Club"] {
        refused(&format!("{command} --since 2020-01-01"));
    }
    for name in ["bo", "eve"] {
        laptop.ok(&format!("chat create --with {name}"));
    }
    laptop.ok("message history Boris --since 2020-01-01");
    refused("message history Mum --since 2020-01-01");
    refused(&format!("chat add-many Club {} --history", list.display()));
    refused("chat add Club Boris --history");
    refused("chat invite Club --history");
    refused("message edit Club 0 Choir");
    for change in ["invite", "leave", "allow-subscribers", "make-private", "announce"] {
        refused(&format!("chat {change} Club"));
    }
    for deletion in ["clear", "delete", "hide-own"] {
        refused(&format!("chat {deletion} Club --yes"));
    }
    for command in ["chat add", "chat remove", "bot add"] {
        refused(&format!("{command} Club Boris"));
    }
    for line in ["chat ttl Club 1d", "message edit Club 1 x", "message delete Club 1"] {
        refused(line);
    }
    refused("deletion retry Club");
    refused("deletion cancel Club");
    assert!(laptop.exits(5, "deletion cancel Club").err.contains("deletion cancel ID"));
    assert!(laptop.exits(5, "deletion cancel Tea").err.contains("no deletion is pending"));
    refused(&format!("object get Club {} --mark-seen", "f1".repeat(16)));
    refused("chat ttl Mum 1d");
    laptop.ok("chat ttl Boris 1d");
    laptop.ok(&format!("chat add {:.20} eve --admin", board.to_string()));
    eve.ok(&format!("message edit {board} 0 Choir"));
    refused("chat add Choir Boris --history");
    laptop.ok(&format!("message edit {:.20} 0 Board", board.to_string()));

    // A revoked device's contact stays, but must be saved again before it gets history.
    laptop.ok(&format!("device revoke {} --yes", phone.client().signer().unwrap().device()));
    refused("chat add Board Boris --history");
    laptop.ok(&format!("contact add {:.20} Boris", bo.account().to_string()));
    laptop.ok("chat add Board Boris --history");
}

/// Both devices read the settings, and only then each saves a contact and a draft.
fn race(w: &World, devices: [&Device; 2], chat: ChatId, round: u8) {
    let clients = devices.map(Device::client);
    w.wait(async {
        let mut read = Vec::new();
        for client in &clients {
            read.push(client.settings(&client.inbox().await.unwrap()).await.unwrap());
        }
        let save = read.iter_mut().zip(2 * round..).map(async |(settings, n)| {
            let (account, name) = (AccountId([n; 32]), format!("friend-{n}"));
            settings.save_contact(Contact { account, name, phone: None }).await.unwrap();
            settings.save_draft(chat, content::text_message(&format!("unsent-{n}"))).await.unwrap();
        });
        futures::future::join_all(save).await;
    });
}

/// Returns all that the account's settings chats contain.
fn stored_settings(w: &World, device: &Device) -> String {
    let inbox = w.wait(device.client().inbox()).unwrap();
    let history = |chat: ChatId| device.ok(&format!("--json message history {chat} --from 0"));
    inbox.settings_rows().map(|row| history(row.chat)).collect()
}

#[test]
fn racing_devices_lose_no_draft_or_contact_and_no_stranger_plants_one() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [laptop, eve] = ["anna", "eve"].map(|name| Device::log_in(w, name));
    let phone = laptop.add_phone(w);
    let tea = laptop.ok("chat create Tea");
    let names = |device: &Device| column(&device.json("contact list")["contacts"], "/name");
    let drafts = |device: &Device| {
        let mut texts = column(&device.json("draft list")["drafts"], "/content/text");
        texts.as_array_mut().unwrap().sort_by_key(Value::to_string);
        texts
    };
    // In the first round, each device creates a settings chat.
    (0..2).for_each(|round| race(w, [&laptop, &phone], tea.parse().unwrap(), round));
    assert_eq!(names(&phone), json!(["friend-0", "friend-1", "friend-2", "friend-3"]));
    assert_eq!(drafts(&laptop), json!(["unsent-2", "unsent-3"]));
    assert!(phone.exits(5, "draft send Tea").err.contains("2 drafts"));
    phone.ok("draft save Tea unsent-4");
    assert!(laptop.ok("draft list").contains("unsent-4"));
    assert_eq!(laptop.json("inbox")["chat_count"], 1);
    assert!(laptop.ok("search unsent").starts_with("Found 0 messages."));

    let planted = json!({"contact": {"account": eve.account(), "name": "Mum"}});
    let trap = eve.ok(r#"chat create --with anna --profile {"purpose":"settings"}"#);
    eve.ok(&format!("message send {trap} --content {planted}"));
    eve.ok("contact add anna Mum");
    let of_eve = w.wait(eve.client().inbox()).unwrap().settings_rows().next().unwrap().chat;
    assert!(eve.exits(7, &format!("--json chat add {of_eve} anna")).err.contains("fixed_members"));
    laptop.ok(&format!("inbox accept {trap}"));
    laptop.ok("contact add eve Eve --phone +41-44-5550123");
    laptop.exits(2, "contact add eve Eve --phone none");
    phone.ok("contact add friend-1 Zoe");
    (0..4).filter(|n| *n != 1).for_each(|n| _ = phone.ok(&format!("contact delete friend-{n}")));
    phone.exits(5, &format!("contact delete {}", AccountId([0; 32])));
    assert_eq!(names(&laptop), json!(["Eve", "Zoe"]));

    let dir = w.scratch().join("export");
    phone.ok(&format!("account export {}", dir.display()));
    for (file, part) in [("marks", &*trap), ("drafts", "unsent-4"), ("contacts", "+41445550123")] {
        let text = fs::read_to_string(dir.join(format!("{file}.json"))).unwrap();
        assert!(text.contains(part), "{file}: {text}");
    }

    laptop.ok("draft send Tea");
    phone.exits(5, "draft send Tea");
    assert_eq!(phone.lines("message history Tea", "/content/text"), json!(["unsent-4"]));
    phone.ok("draft save Tea unsent-5");
    laptop.ok("draft delete Tea");
    let stored = stored_settings(w, &phone);
    assert!(stored.contains("Zoe") && !stored.contains("unsent") && !stored.contains("friend"));
}

#[test]
fn a_restore_is_reported_to_devices_and_loses_only_later_contacts() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let device = Device::log_in(w, TESTER);
    let [a, b, c] = [1, 2, 3].map(|n| AccountId([n; 32]));
    let chat: ChatId = device.ok("chat create Tea").parse().unwrap();
    device.ok(&format!("contact add {a} Kept"));
    device.ok(&format!("contact add {b} Deleted"));
    let backup = w.scratch().join("backup").display().to_string();
    device.ok(&format!("home backup {backup}"));
    device.ok("contact delete Deleted");
    device.ok(&format!("contact add {c} Lost"));
    device.ok("message send Tea lost");
    let client = device.client();
    let kept = w.wait(client.inbox()).unwrap();
    assert_eq!(kept.row(&chat).unwrap().mark, Some(1));

    lose_and_restore_home(w, &backup);
    let mut stream = client.sync(kept);
    assert_eq!(w.wait(stream.until_synced()).unwrap()[0], InboxChange::Restored);
    assert_eq!(*stream.inbox(), w.wait(client.inbox()).unwrap());
    assert_eq!(stream.inbox().row(&chat).unwrap().mark, Some(0));
    assert_eq!(column(&device.json("contact list")["contacts"], "/name"), json!(["Kept"]));
}

#[test]
#[ignore = "slow"]
fn changes_continue_from_a_cursor_after_a_kill_and_a_restore() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let [anna, bo] = [TESTER, "bo"].map(|name| Device::log_in(w, name));
    let tea = anna.ok("chat create Tea");
    let send = |texts: &str| {
        for text in texts.split(' ') {
            anna.ok(&format!("message send {tea} {text}"));
        }
    };
    let all = || anna.changes(w, usize::MAX);
    send("a b");
    assert!(all().is_empty());

    send("c");
    anna.ok("message edit Tea 1 z");
    anna.ok("message delete Tea 2");
    assert_eq!(anna.changes(w, 2), ["deleted [(2, 2)]", "edited 1"]);
    assert_eq!(all(), ["deleted [(2, 2)]", "edited 1", "c"]);
    assert!(all().is_empty());
    let cursor = ChangeCursor::load(&w.scratch().join("cursor")).unwrap();
    assert!(w.wait(bo.homes().changes(cursor)).is_err());

    // A new chat is reported from its first message.
    let club = bo.ok("chat create Club");
    bo.ok(&format!("chat add Club {}", anna.account()));
    let mut expected = vec!["Joined { after: 0 }".to_owned()];
    expected.extend((1..=25).map(|number| number.to_string()));
    for text in &expected[1..] {
        bo.ok(&format!("message send {club} {text}"));
    }
    assert_eq!(all(), expected);
    bo.ok(&format!("chat remove Club {}", anna.account()));
    assert_eq!(all(), ["Left"]);

    // A chat that returns does not repeat.
    bo.ok(&format!("chat add Club {}", anna.account()));
    bo.ok(&format!("message send {club} back"));
    assert_eq!(all(), ["Joined { after: 25 }", "back"]);
    bo.ok(&format!("chat remove Club {}", anna.account()));
    assert_eq!(all(), ["Left"]);

    // The restored home gives the ids of the lost messages to others.
    let backup = w.scratch().join("backup").display().to_string();
    anna.ok(&format!("home backup {backup}"));
    send("lost gone");
    assert_eq!(all(), ["lost", "gone"]);
    lose_and_restore_home(w, &backup);
    send("d e f");
    assert_eq!(all(), ["restored", "d", "e", "f"]);
}

#[test]
fn changes_report_a_gap_after_a_long_pause_and_go_on() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let anna = Device::log_in(w, "anna");
    let tea = anna.ok("chat create Tea");
    assert!(anna.changes(w, usize::MAX).is_empty());
    anna.ok(&format!("message send {tea} old"));
    for _ in 0..3 {
        crate::simulated::skip(Duration::from_secs(15 * 86_400));
        anna.ok("device renew");
    }
    anna.ok(&format!("message send {tea} new"));
    assert_eq!(anna.changes(w, usize::MAX), ["gap 1 to 1", "new"]);
}

#[test]
fn own_json_is_stored_replaced_and_returned_unchanged() {
    let Some(w) = &World::simulated(&topology(1, [1; 3], "")) else { return };
    let anna = Device::log_in(w, "anna");
    let (chat, client) = (anna.ok("chat create Orders"), anna.client());
    let stored = || json!(w.wait(client.message(&chat, 1)).unwrap().content).to_string();
    let first = r#"{"z":18446744073709551615,"9":[-9223372036854775808,0.1,1.0,null],"1":{"b":"é","a":{}}}"#;
    let content = serde_json::from_str(first).unwrap();
    let new = NewMessage { idempotency_key: "first".into(), content };
    w.wait(client.append(&chat, vec![new])).unwrap();
    assert_eq!(stored(), first);
    let second = r#"{"status":"paid","forwarded_from":"shop"}"#;
    w.wait(client.edit(&chat, 1, 0, "second".into(), serde_json::from_str(second).unwrap()))
        .unwrap();
    assert_eq!(stored(), second);
}

/// A process that runs `quorate watch`, and the file with its output.
struct Watch(Child, PathBuf);

impl Watch {
    /// Waits for a line with `part`, and returns all lines.
    #[track_caller]
    fn wait_for(&self, part: &str) -> String {
        let found = eventually(WAIT, || {
            let text = fs::read_to_string(&self.1)?;
            anyhow::ensure!(text.contains(part), "{part} is not in {text}");
            Ok(text)
        });
        found.unwrap()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "slow"]
fn watch_follows_old_and_new_chats_across_nodes_until_its_device_is_revoked() {
    let mut w = World::start(&topology(3, [1; 3], ""));
    let [laptop, bo] = ["anna", "bo"].map(|name| Device::log_in(&w, name));
    let phone = laptop.add_phone(&w);
    let tea = laptop.ok("chat create Tea");
    laptop.ok("message send Tea earlier");
    let out = w.scratch().join("watched");
    let mut command = Command::new(binary("quorate").unwrap());
    command.args(phone.args("--grant-life 6 watch")).stdout(File::create(&out).unwrap());
    let mut watch = Watch(command.spawn().unwrap(), out);
    watch.wait_for("Watching 1 chat,");

    laptop.ok("contact add bo Boris");
    let club = bo.ok("chat create Club --public");
    bo.ok("chat add Club anna");
    bo.ok("message send Club word-1");
    // The contact can be in another shard, and so arrive later than this message.
    watch.wait_for(": word-1");
    laptop.ok(&format!("inbox accept {club}"));
    // One of these nodes serves the stream.
    for id in 1..=3 {
        w.d.kill(&node(HOME, id));
        let line = format!("message send {tea} word-{} --key {id}", id + 1);
        let is_sent = || run("quorate", &laptop.args(&line)).code.filter(|code| *code == 0);
        eventually(WAIT, || is_sent().ok_or_else(|| anyhow::anyhow!("not sent"))).unwrap();
        watch.wait_for(&format!("you: word-{}", id + 1));
        w.d.start_node(&node(HOME, id)).unwrap();
        w.wait_ready();
    }
    bo.ok("message edit Club 1 word-5");
    watch.wait_for("Boris: word-5 (edited, revision 1)");
    bo.ok("message delete Club 1");
    watch.wait_for("[\"Club\"] 1  was deleted");
    bo.ok(&format!("home takedown add {club} --reason ruling-17"));
    watch.wait_for("] taken down: ruling-17");
    bo.ok(&format!("home takedown lift {club}"));
    watch.wait_for("no longer taken down");
    bo.ok("chat remove Club anna");
    bo.ok("message send Club not-for-anna");
    watch.wait_for("no longer in your inbox");

    let device = Keystore::load(&phone.keystore).unwrap().device().unwrap();
    laptop.ok(&format!("device revoke {device}"));
    let ended = eventually(WAIT, || watch.0.try_wait()?.ok_or_else(|| anyhow::anyhow!("it runs")));
    assert_eq!(ended.unwrap().code(), Some(7));
    let text = watch.wait_for("[request \"Club\"] new in your inbox");
    let words = Vec::from_iter(text.split("word-").skip(1).map(|rest| &rest[..1]));
    assert_eq!(words, ["1", "2", "3", "4", "5"], "{text}");
    assert!(!text.contains("earlier") && !text.contains("not-for-anna"), "{text}");
}
