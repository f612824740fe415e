//! Chats whose statements differ between custodians, and what a stolen device leaves behind.

use super::forks::Device;
use super::taken::{Hostile, now_ms};
use crate::audits::audit::{auditor, text};
use crate::lifecycle::guide::Shell;
use crate::world::{CUSTODIANS, HOME, World, eventually, node, topology};
use anyhow::{Context, ensure};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatChange, ChatPayload, ChatStatement, chat_id};
use quorate_client::{ClientError, Keystore};
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::types::{ChatId, Nonce, StatementHash};
use quorate_protocol::api::{PostStatement, SubmitChatStatement};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(60);

/// Signs the statement that follows `tip`.
pub(super) fn sign(
    h: &Hostile<'_>,
    by: &Device,
    chat: ChatId,
    tip: (u64, [u8; 32]),
    change: ChatChange,
) -> Envelope {
    let (number, previous, at_ms) = (tip.0 + 1, StatementHash(tip.1), now_ms());
    let s = ChatStatement {
        chat,
        number,
        previous,
        at_ms,
        account: by.account,
        device: by.id,
        nonce: Nonce([0; 16]),
        change,
    };
    Envelope::sign(SIGN_MEMBERSHIP, &h.deployment, &ChatPayload::Statement(s), &[&by.key])
}

fn status(world: &World, custodian: &str) -> String {
    world.quorate(&["--json", "custodian", "status", custodian]).out
}

/// Waits for the action that a custodian's status suggests for `chat`.
fn suggestion(world: &World, custodian: &str, chat: ChatId) -> String {
    let find = || {
        let shown = status(world, custodian);
        let start = shown.find(&format!("settle-chat {chat}")).context(shown.clone())?;
        Ok(shown[start..].split('`').next().unwrap().to_owned())
    };
    eventually(WAIT, find).unwrap()
}

#[test]
#[ignore = "slow"]
fn officers_settle_a_forked_chat_and_one_that_is_stuck() {
    let Some(mut world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (laptop, phone) = Device::pair(&world, "anna");
    let boris = Device::load(&world, &world.wait(world.d.log_in("boris")).unwrap().dir);
    world.wait(world.d.log_in("cy")).unwrap();
    let id = laptop.done(&["chat", "create", "forked"])["id"].as_str().unwrap().to_owned();
    laptop.done(&["chat", "add", &id, "boris"]);
    laptop.done(&["message", "send", &id, "hello"]);
    let (h, forked) = (Hostile::new(&world), id.parse().unwrap());
    let tip = laptop.done(&["chat", "members", &id])["hash"].as_str().unwrap().parse();
    let (StatementHash(tip), public) = (tip.unwrap(), ChatChange::SetPublic { public: true });
    let common = sign(&h, &laptop, forked, (1, tip), public.clone());
    let body = PostStatement { statement: (&common).into() };
    let submit = SubmitChatStatement { chat: forked, query: Default::default(), body };
    let by_another = world.wait(world.client().call(&submit)).unwrap_err();
    assert!(
        matches!(by_another, ClientError::Problem(p) if p.code.to_string() == "statement_other_signer")
    );
    let keystore = Keystore::load(&world.dir().join("keystores/anna")).unwrap();
    let as_laptop = world.client().with_signer(keystore.signer(HOME.parse().unwrap()).unwrap());
    world.wait(as_laptop.call(&submit)).unwrap();
    let genesis = h.chat_genesis(laptop.account, &laptop.key);
    let accepted = |h: &Hostile<'_>, statement| {
        for to in CUSTODIANS {
            eventually(WAIT, || Ok(h.chat_statement(to, statement)?)).unwrap();
        }
    };
    accepted(&h, &common);
    accepted(&h, &genesis);
    let (stuck, private) = (chat_id(&genesis), ChatChange::SetPublic { public: false });
    let removal = ChatChange::Remove { account: boris.account };
    let removal = sign(&h, &laptop, forked, (2, common.hash()), removal);
    let after_removal = sign(&h, &laptop, forked, (3, removal.hash()), private.clone());
    let by_phone = sign(&h, &phone, stuck, (0, genesis.hash()), public);
    let after_phone = sign(&h, &laptop, stuck, (1, by_phone.hash()), private);
    let revocation = laptop.revokes(&h, &phone);
    drop(h);

    // Each side gets its statements while the other is down.
    let give = |world: &World, to, statement: &Envelope| {
        let h = Hostile::new(world);
        let answer = match *statement == revocation {
            true => h.account_statement(to, statement),
            false => h.chat_statement(to, statement),
        };
        answer.unwrap();
    };
    let [ch, is, sg] = CUSTODIANS.map(|name| node(name, 1));
    world.d.kill(&ch);
    laptop.done(&["chat", "add", &id, "cy"]);
    laptop.done(&["chat", "invite", &id]);
    give(&world, "is", &revocation);
    laptop.wait_for(&Hostile::new(&world), &["sg"], |s| s.revoked.contains_key(&phone.id));
    for name in [&is, &sg, &node(HOME, 1)] {
        world.d.stop(name).unwrap();
    }
    world.d.start_node(&ch).unwrap();
    for statement in [&by_phone, &removal, &after_removal] {
        give(&world, "ch", statement);
    }
    world.d.start_all().unwrap();
    world.wait_ready();

    let (of_home, of_phone) = (suggestion(&world, "ch", forked), suggestion(&world, "is", stuck));
    assert!(of_home.contains("--from 3"), "{of_home}");
    suggestion(&world, "is", forked);
    let h = Hostile::new(&world);
    assert_eq!(h.chat_statement("ch", &common).unwrap_err().code.to_string(), "forked", "control");
    assert_eq!(
        h.chat_statement("is", &after_phone).unwrap_err().code.to_string(),
        "behind",
        "control"
    );
    let decide = |at, action: &str| world.decide(at, &action.split(' ').collect::<Vec<_>>());

    // Two custodians are a blocking set, so the third one follows by itself.
    decide("is", &of_phone);
    accepted(&h, &after_phone);

    // `ch` discards the removal, and fetches the other branch.
    decide("is", &of_home);
    decide("ch", &of_home);
    accepted(&h, &common);
    assert_eq!(boris.done(&["message", "get", &id, "1"])["content"]["text"], "hello");
    assert_eq!(h.chat_statement("ch", &removal).unwrap_err().code.to_string(), "fork");
    let (shell, words) = (Shell::at(&world, "sg", 1), of_home.split(' ').collect::<Vec<_>>());
    shell.set("CHAT", words[1]).set("NUMBER", words[3]).set("HASHES", words[5]);
    shell.run("incidents#settle-a-chat");
    laptop.done(&["chat", "remove", &id, "cy"]);
    let key = auditor(&world);
    let clean = || {
        for shown in CUSTODIANS.map(|custodian| status(&world, custodian)) {
            ensure!(!shown.contains(&id) && !shown.contains("settle-chat"), "{shown}");
        }
        let keep = tempfile::tempdir()?;
        let audit =
            world.quorate(&["audit", "run", "--key", text(&key), "--keep", text(keep.path())]);
        ensure!(audit.code == Some(0), "{audit:?}");
        Ok(())
    };
    eventually(WAIT, clean).unwrap();
}

#[test]
#[ignore = "slow"]
fn invites_end_when_an_authority_revokes_their_device() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let (laptop, phone) = Device::pair(&world, "anna");
    let id = laptop.done(&["chat", "create", "tea"])["id"].as_str().unwrap().to_owned();
    let invite =
        |by: &Device| by.done(&["chat", "invite", &id])["link"].as_str().unwrap().to_owned();
    let (stolen, own) = (invite(&phone), invite(&laptop));

    let (authority, account, device) =
        (world.dir().join("id-ee"), phone.account.to_string(), phone.id.to_string());
    laptop.done(&[
        "identity",
        "revoke",
        "--authority",
        text(&authority),
        "--account",
        &account,
        "--device",
        &device,
    ]);
    assert_eq!(phone.run(&["chat", "list"]).code, Some(7));
    laptop.agreed(&Hostile::new(&world));
    let list = laptop.run(&["device", "list"]).out;
    assert!(list.contains("revoked") && !list.contains("fork"), "{list}");

    let invites = laptop.run(&["chat", "invites", &id]).out;
    assert_eq!(invites.matches("revoked").count(), 1, "{invites}");
    let boris = Device::load(&world, &world.wait(world.d.log_in("boris")).unwrap().dir);
    let refused = boris.run(&["chat", "join", &stolen]);
    assert!(refused.err.contains("created by a revoked device"), "{refused:?}");
    boris.done(&["chat", "join", &own]);
}
