//! Blocks, bans, takedowns and bots, through the command line of a home with two shards.

use super::rights::person::{Person, outcome};
use crate::audits::audit::auditor;
use crate::world::{TESTER, World, eventually, topology};
use bytes::Bytes;
use quorate_client::{ClientError, Inbox, InboxChange};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::events::{Event, ListChatEvents};
use quorate_protocol::api::objects::BeginUpload;
use quorate_protocol::api::{DeletionLevel, GetDeletion};
use serde_json::{Value, json};
use std::time::Duration;

const ANNA: &str = TESTER;
const BO: &str = "bo";
const CY: &str = "cy";
const DENIED: Option<i32> = Some(7);

struct Scene {
    world: World,
    anna: AccountId,
    bo: Person,
    cy: Person,
}

impl Scene {
    fn start() -> Option<Self> {
        let world = World::simulated(&topology(1, [1, 1, 1], ""))?;
        let [bo, cy] = [BO, CY].map(|name| Person::log_in(&world, name));
        Some(Self { anna: world.person().account(), world, bo, cy })
    }

    /// Runs a command whose arguments contain no spaces. Returns its exit code and all output.
    fn run(&self, who: &str, line: &str) -> (Option<i32>, String) {
        let arguments = Vec::from_iter(["--json"].into_iter().chain(line.split(' ')));
        let ran = self.world.quorate_as(who, &arguments);
        (ran.code, ran.err + &ran.out)
    }

    /// Returns the last line of a command that must succeed.
    #[track_caller]
    fn ok(&self, who: &str, line: &str) -> Value {
        let (code, text) = self.run(who, line);
        assert_eq!(code, Some(0), "{line}: {text}");
        text.lines().last().and_then(|last| serde_json::from_str(last).ok()).unwrap_or_default()
    }

    #[track_caller]
    fn refused(&self, who: &str, line: &str, code: &str) -> String {
        let (exit, text) = self.run(who, line);
        assert!(exit == DENIED && text.contains(&format!("\"{code}\"")), "{line}: {text}");
        text
    }

    fn create(&self, who: &str, options: &str) -> ChatId {
        self.ok(who, &format!("chat create {options}"))["id"].as_str().unwrap().parse().unwrap()
    }

    fn path(&self, name: &str) -> String {
        self.world.scratch().join(name).to_str().unwrap().to_owned()
    }

    /// Issues a service credential for Cy, and returns its file.
    fn credential(&self) -> String {
        let (file, cy) = (self.path("service.json"), self.cy.account);
        self.ok(
            ANNA,
            &format!("home service-credential issue --name cy --account {cy} --out {file}"),
        );
        file
    }
}

#[test]
#[ignore = "slow"]
fn a_blocked_account_reaches_the_blocker_in_no_shard() {
    let Some(s) = Scene::start() else { return };
    let (anna, bo, cy) = (s.anna, s.bo.account, s.cy.account);
    let (mut dialogues, mut unread) = ([None; 2], Vec::new());
    while dialogues.contains(&None) {
        let chat = s.create(BO, &format!("hello --with {anna}"));
        dialogues[usize::from(chat.0[0] >> 7)] = Some(chat);
        unread.push(chat);
    }
    let (dialogues, group) = (dialogues.map(Option::unwrap), s.create(BO, "group"));
    s.ok(BO, &format!("message send {} earlier", dialogues[0]));

    s.ok(ANNA, &format!("inbox read {}", dialogues[0]));
    unread.retain(|chat| *chat != dialogues[0]);
    let mut streams = [&s.world.client(), &s.bo.client].map(|client| client.sync(Inbox::default()));
    for stream in &mut streams {
        s.world.wait(stream.until_synced()).unwrap();
    }
    s.ok(ANNA, &format!("account block {bo}"));
    // Anna's requests go, and Bo no longer sees her mark.
    let [of_anna, of_bo] = &mut streams;
    while !unread.is_empty() {
        let change = s.world.wait(of_anna.next()).unwrap();
        let InboxChange::Left(request) = change else { panic!("{change:?}") };
        assert!(unread.contains(&request.chat), "{request:?}");
        unread.retain(|chat| *chat != request.chat);
    }
    let change = s.world.wait(of_bo.next()).unwrap();
    let InboxChange::Chat(read) = change else { panic!("{change:?}") };
    assert_eq!((read.chat, read.partner_mark), (dialogues[0], 0));
    assert_eq!(s.ok(ANNA, "account blocks"), json!({"accounts": [bo], "incomplete": []}));
    assert_eq!(s.ok(BO, "account blocks")["accounts"], json!([]));
    for chat in dialogues {
        s.refused(BO, &format!("message send {chat} spam"), "blocked");
        s.ok(ANNA, &format!("message send {chat} goodbye"));
    }
    s.refused(BO, &format!("message edit {} 1 spam", dialogues[0]), "blocked");
    s.refused(BO, &format!("chat create spam --with {anna}"), "blocked");
    s.refused(BO, &format!("chat add {group} {anna}"), "blocked");
    s.ok(BO, &format!("message delete {} 1", dialogues[0]));

    // Custodians accept the next statement, so their chain has none of the refused ones.
    let list = s.path("accounts");
    std::fs::write(&list, format!("{anna}\n{cy}\n")).unwrap();
    let (code, text) = s.run(BO, &format!("chat add-many {group} {list}"));
    assert!(code == Some(6) && text.contains(&format!("\"blockers\":[\"{anna}\"]")), "{text}");
    s.ok(CY, &format!("chat show {group}"));
    s.refused(ANNA, &format!("chat show {group}"), "not_member");

    let export = s.path("export");
    s.ok(ANNA, &format!("account export {export}"));
    let exported = std::fs::read_to_string(format!("{export}/blocks.json")).unwrap();
    assert!(exported.contains(&bo.to_string()), "{exported}");

    s.ok(ANNA, &format!("account unblock {bo}"));
    for chat in dialogues {
        s.ok(BO, &format!("message send {chat} sorry"));
    }
}

#[test]
#[ignore = "slow"]
fn a_banned_account_reads_but_neither_writes_nor_joins() {
    let Some(s) = Scene::start() else { return };
    let (chat, bo) = (s.create(ANNA, "square --public"), s.bo.account);
    s.ok(BO, &format!("chat join {chat}"));
    s.ok(BO, &format!("message send {chat} spam"));
    s.ok(ANNA, &format!("chat ban {chat} {bo}"));
    assert_eq!(s.ok(ANNA, &format!("chat bans {chat}"))["accounts"], json!([bo]));
    s.refused(BO, &format!("message send {chat} more"), "banned");
    s.refused(BO, &format!("message edit {chat} 1 more"), "banned");
    s.ok(BO, &format!("message get {chat} 1"));
    s.ok(BO, &format!("message delete {chat} 1"));
    s.ok(BO, &format!("chat leave {chat}"));
    s.refused(BO, &format!("chat join {chat}"), "banned");
    s.ok(ANNA, &format!("chat unban {chat} {:.20}", bo.to_string()));
    s.ok(BO, &format!("chat join {chat}"));
    s.ok(BO, &format!("message send {chat} sorry"));
}

#[test]
#[ignore = "slow"]
fn a_takedown_stops_every_read_and_write_destroys_nothing_and_is_reported() {
    let Some(s) = Scene::start() else { return };
    let (world, bo, chat) = (&s.world, &s.bo.client, s.create(ANNA, "square --public"));
    let (id, file, credential) = (chat.to_string(), s.path("file"), s.credential());
    s.ok(BO, &format!("chat join {chat}"));
    s.ok(ANNA, &format!("chat add {chat} {}", s.cy.account));
    world.send(&id, &["kept".into(), "deleted".into()]);
    std::fs::write(&file, "content").unwrap();
    let object =
        s.ok(ANNA, &format!("object put {chat} {file}"))["id"].as_str().unwrap().to_owned();
    let upload: BeginUpload =
        serde_json::from_value(json!({"idempotency_key": "upload", "length": 1})).unwrap();
    let upload = world.wait(bo.begin_upload(&id, &upload)).unwrap().id;
    let mut stream = bo.watch(vec![chat]);
    assert!(matches!(world.wait(stream.next()), Ok(Event::Opened { .. })));

    let private = s.create(ANNA, "private");
    let (code, text) = s.run(ANNA, &format!("home takedown add {private} --reason none"));
    assert!(code == Some(2) && text.contains("only public chats"), "{text}");
    s.ok(ANNA, &format!("home takedown add {chat} --reason ruling-17"));
    let listed = &s.ok(ANNA, "home takedown list")["takedowns"];
    assert_eq!((&listed[0]["chat"], &listed[1]), (&json!(chat), &Value::Null));
    s.ok(ANNA, &format!("chat make-private {chat}"));

    for line in [
        format!("chat show {chat}"),
        format!("chat invite {chat} --from-epoch 0"),
        format!("message history {chat} --from 1"),
        format!("message get {chat} 1"),
        format!("message send {chat} more"),
        format!("message edit {chat} 1 more"),
        format!("object list {chat}"),
        format!("object put {chat} {file} --key again"),
        format!("search kept --chat {chat}"),
        format!("bot answer {chat} more --service {credential}"),
    ] {
        let text = s.refused(ANNA, &line, "taken_down");
        assert!(text.contains("ruling-17"), "{line}: {text}");
    }
    assert_eq!(s.ok(ANNA, "search kept")["taken_down_chats"], 1);
    let query = serde_json::from_value(json!({"after": "0.0.0.0"})).unwrap();
    for result in [
        outcome(world.wait(bo.put_chunk(&id, &upload, 0, Bytes::from("x")))),
        outcome(world.wait(bo.call(&ListChatEvents { chat, query }))),
        outcome(world.wait(bo.watch(vec![chat]).next())),
    ] {
        assert_eq!(result, "taken_down");
    }
    let download = world.wait(bo.object_bytes(&id, &object, (0, 1)));
    assert!(matches!(&download, Err(ClientError::Problem(p)) if p.status == 451), "{download:?}");
    let end = world.wait(stream.next());
    assert!(format!("{end:?}").contains("ruling-17"), "{end:?}");

    let text = s.refused(ANNA, &format!("message delete {chat} 2"), "taken_down");
    assert!(text.contains("--keep-files"), "{text}");
    s.ok(ANNA, &format!("message delete {chat} 2 --keep-files --now --wait unreadable"));
    s.ok(BO, &format!("chat leave {chat}"));
    let text = s.refused(BO, &format!("chat show {chat}"), "not_member");
    assert!(!text.contains("ruling-17"), "{text}");

    s.ok(ANNA, &format!("home takedown lift {chat}"));
    assert_eq!(s.ok(ANNA, &format!("message history {chat} --from 1"))["content"]["text"], "kept");
    assert_eq!(s.ok(ANNA, "home takedown list")["takedowns"], json!([]));

    let (key, kept) = (auditor(world), s.path("audit"));
    s.ok(ANNA, &format!("audit run --key {} --keep {kept}", key.display()));
    for (to, count) in [("2100-01-01", 1), ("2020-01-02", 0)] {
        let report = s.ok(ANNA, &format!("audit report --keep {kept} --from 2020-01-01 --to {to}"));
        let mut figures = report["figures"].as_array().unwrap().iter();
        assert_eq!(figures.find(|figure| figure["name"] == "takedowns").unwrap()["all"], count);
    }
}

#[test]
#[ignore = "slow"]
fn a_bot_gets_only_the_commands_for_it_and_answers_without_a_key() {
    let Some(s) = Scene::start() else { return };
    let (chat, bot, credential) = (s.create(ANNA, "group"), s.cy.account, s.credential());
    s.ok(ANNA, &format!("bot add {chat} {bot}"));
    let members = s.ok(ANNA, &format!("chat members {chat}"))["members"].clone();
    let is_marked = |member: &Value| {
        let is_bot = member["account"] == json!(bot);
        member["bot"] == is_bot && member["from_epoch"].is_null() == is_bot
    };
    assert!(members.as_array().unwrap().iter().all(is_marked), "{members}");
    s.ok(ANNA, &format!("message send {chat} secret"));
    s.refused(CY, &format!("message get {chat} 1"), "epoch_before_membership");
    s.refused(CY, &format!("message send {chat} mine"), "epoch_before_membership");
    assert!(!s.run(CY, &format!("message history {chat}")).1.contains("secret"));

    let (code, text) = s.run(ANNA, &format!("bot ask {chat} {} /weather", s.bo.account));
    assert!(code == Some(5) && text.contains("not a bot"), "{text}");
    let asked = [(); 2].map(|()| s.ok(ANNA, &format!("bot ask {chat} {bot} /weather")));
    assert_eq!(asked[0]["chat"], asked[1]["chat"], "one dialogue serves all commands");
    let copy = s.ok(CY, &format!("message get {} 1", asked[0]["chat"].as_str().unwrap()));
    assert_eq!(copy["content"]["text"], "/weather");
    assert_eq!(copy["content"]["quorate:command"], json!({"chat": chat, "message": 2}));

    s.ok(CY, &format!("bot answer {chat} sunny --reply-to 2 --service {credential}"));
    let answer = s.ok(ANNA, &format!("message get {chat} 4"));
    assert_eq!((&answer["account"], &answer["content"]["text"]), (&json!(bot), &json!("sunny")));
    s.ok(ANNA, &format!("chat ban {chat} {bot}"));
    s.refused(CY, &format!("bot answer {chat} rain --service {credential}"), "banned");

    s.ok(CY, &format!("message delete {chat} 4 --now"));
    // A bot can open no key, so an admin finishes its deletion.
    let (code, text) = s.run(ANNA, &format!("message get {chat} 4"));
    assert!(code == Some(5) && text.contains("not_found"), "{text}");
    s.ok(ANNA, &format!("deletion retry {chat} --yes"));
    let client = &s.cy.client;
    let deletion = s.world.wait(client.deletions(chat)).unwrap()[0].id;
    eventually(Duration::from_secs(60), || {
        let deletion = s.world.wait(client.call(&GetDeletion { chat, deletion })).unwrap();
        let is_destroyed = deletion.keys.iter().any(|key| key.level() >= DeletionLevel::Unreadable);
        anyhow::ensure!(is_destroyed, "the answer's key remains: {deletion:?}");
        Ok(())
    })
    .unwrap();
}
