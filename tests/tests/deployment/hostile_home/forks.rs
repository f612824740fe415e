//! Attempts to fork an account, or to keep a stolen device from being revoked.

use super::taken::{Hostile, home, now_ms, public, signing_key};
use crate::lifecycle::guide::Shell;
use crate::simulated;
use crate::world::{CUSTODIANS, HOME, Ran, World, eventually, node, run, topology};
use anyhow::ensure;
use quorate_authz::budget::REFUSAL_BUDGET;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AccountChange, AccountPayload, AccountState, AccountStatement, device_id,
};
use quorate_authz::membership::ChatChange;
use quorate_client::accounts::Keystore;
use quorate_client::deployment::Deployment;
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, DeviceId, Nonce};
use quorate_protocol::api::{
    GetChatTip, PostStatement, SubmitAccountStatement, SubmitChatStatement, TipQuery,
};
use quorate_protocol::peer::{ChainId, ChainReply, ChainRequest, CustodianReply, CustodianRequest};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(60);
const HOUR_MS: u64 = 60 * 60 * 1000;

pub(crate) struct Device {
    deployment: PathBuf,
    pub(crate) dir: PathBuf,
    pub(crate) account: AccountId,
    pub(crate) id: DeviceId,
    pub(crate) key: SigningKey,
}

impl Device {
    pub(crate) fn load(world: &World, dir: &Path) -> Self {
        let keystore = Keystore::load(dir).unwrap();
        let (id, key) = (keystore.device().unwrap(), keystore.key().unwrap());
        Self { deployment: world.dir().into(), dir: dir.into(), account: keystore.account, id, key }
    }

    /// Creates an account with a laptop and a phone.
    pub(crate) fn pair(world: &World, name: &str) -> (Self, Self) {
        let laptop = Self::load(world, &world.wait(world.d.log_in(name)).unwrap().dir);
        let dir = world.scratch().join(name);
        laptop.done(&["device", "add", "--to", dir.to_str().unwrap()]);
        let phone = Self::load(world, &dir);
        laptop.agreed(&Hostile::new(world));
        (laptop, phone)
    }

    pub(crate) fn run(&self, args: &[&str]) -> Ran {
        let (deployment, dir) = (self.deployment.to_str().unwrap(), self.dir.to_str().unwrap());
        run("quorate", &[&["--deployment", deployment, "--keystore", dir], args].concat())
    }

    /// Runs a command, and repeats it while custodians are unavailable or behind.
    pub(crate) fn done(&self, args: &[&str]) -> Value {
        let attempt = || {
            let ran = self.run(&[&["--json"], args].concat());
            ensure!(ran.code == Some(0), "{args:?}: {ran:?}");
            Ok(serde_json::from_str(&ran.out)?)
        };
        eventually(WAIT_MAX, attempt).unwrap()
    }

    fn chain(&self, h: &Hostile<'_>, custodian: &str) -> anyhow::Result<ChainReply> {
        let request =
            ChainRequest { home: home(), deployment: h.deployment, account: self.account, from: 0 };
        match h.ask(custodian, &CustodianRequest::AccountChain(request)) {
            CustodianReply::AccountChain(Some(reply)) => Ok(reply),
            other => anyhow::bail!("{custodian}: {other:?}"),
        }
    }

    pub(crate) fn wait_for(
        &self,
        h: &Hostile<'_>,
        custodians: &[&str],
        holds: impl Fn(&AccountState) -> bool,
    ) {
        for custodian in custodians {
            let look = || {
                let state = self.chain(h, custodian)?.state;
                ensure!(holds(&state), "{custodian}: {state:?}");
                Ok(())
            };
            eventually(WAIT_MAX, look).unwrap();
        }
    }

    /// Waits until all custodians have the same tip and devices.
    pub(crate) fn agreed(&self, h: &Hostile<'_>) -> AccountState {
        let look = || {
            let first = self.chain(h, "ch")?.state;
            for custodian in ["is", "sg"] {
                let other = self.chain(h, custodian)?.state;
                ensure!(
                    (first.tip, &first.devices) == (other.tip, &other.devices),
                    "{first:?} {other:?}"
                );
            }
            Ok(*first)
        };
        eventually(WAIT_MAX, look).unwrap()
    }

    /// Signs the account's next statement with `keys`.
    pub(crate) fn next(
        &self,
        h: &Hostile<'_>,
        at_ms: u64,
        change: AccountChange,
        keys: &[&SigningKey],
    ) -> Envelope {
        let (account, tip) = (self.account, self.agreed(h).tip);
        let s = AccountStatement {
            account,
            number: tip.number + 1,
            previous: tip.hash,
            at_ms,
            nonce: Nonce([0; 16]),
            change,
        };
        Envelope::sign(SIGN_ACCOUNT, &h.deployment, &AccountPayload::Statement(s), keys)
    }

    pub(crate) fn renews(&self, h: &Hostile<'_>, at_ms: u64) -> Envelope {
        let change = AccountChange::Renew { device: self.id, expires_ms: at_ms + 9 * HOUR_MS };
        self.next(h, at_ms, change, &[&self.key, &h.authority])
    }

    pub(crate) fn revokes(&self, h: &Hostile<'_>, other: &Self) -> Envelope {
        h.revocation(self.account, &other.key, &self.key)
    }

    pub(crate) fn adds(&self, h: &Hostile<'_>) -> (DeviceId, Envelope) {
        let key = signing_key();
        let change = AccountChange::AddDevice {
            public: public(&key),
            expires_ms: now_ms() + HOUR_MS,
            by: self.id,
        };
        (device_id(&public(&key)), self.next(h, now_ms(), change, &[&self.key, &key, &h.authority]))
    }
}

#[test]
#[ignore = "slow"]
fn two_devices_that_sign_at_once_do_not_fork_their_account() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let h = Hostile::new(&world);
    let (laptop, phone) = Device::pair(&world, "anna");

    // Two devices renew at the same moment.
    std::thread::scope(|scope| {
        for device in [&laptop, &phone] {
            scope.spawn(|| device.done(&["device", "renew"]));
        }
    });
    let state = laptop.agreed(&h);
    assert_eq!((state.tip.number, state.fork), (3, Vec::new()));

    // The home gives a number to one statement, and to none that a stranger signed.
    let anonymous = Deployment::find(Some(world.dir())).unwrap().client(None).unwrap();
    let submit = |statement: &Envelope| {
        let body = PostStatement { statement: statement.into() };
        world.wait(anonymous.call(&SubmitAccountStatement { account: laptop.account, body }))
    };
    let foreign = h.revocation(laptop.account, &laptop.key, &signing_key());
    assert!(submit(&foreign).unwrap_err().to_string().contains("refused (stranger)"));
    let (first, second) = (laptop.renews(&h, now_ms()), phone.renews(&h, now_ms()));
    assert!(!submit(&first).unwrap().acks.is_empty());
    assert!(submit(&second).unwrap_err().to_string().contains("sign the change again"));
}

#[test]
#[ignore = "slow"]
fn a_stolen_phone_can_neither_evade_its_revocation_nor_flood_the_logs() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let h = Hostile::new(&world);
    let (laptop, phone) = Device::pair(&world, "anna");

    // The phone is stolen, dates a statement ahead, and the home does not answer.
    let ahead = phone.renews(&h, now_ms() + 119_000);
    for to in CUSTODIANS {
        h.account_statement(to, &ahead).unwrap();
    }
    let retaliation = phone.revokes(&h, &laptop);
    let home_node = &world.d.running[&node(HOME, 1)];
    home_node.signal("STOP").unwrap();
    let revoke = ["device", "revoke", &phone.id.to_string()];
    assert_eq!(laptop.done(&revoke)["bypassed_home"], true);
    home_node.signal("CONT").unwrap();
    laptop.wait_for(&h, &CUSTODIANS, |s| s.revoked.contains_key(&phone.id));

    // Its statements are refused and counted, but only some are logged.
    let counted = || world.metric(&node("ch", 1), "quorate_custodian_statements_total");
    let entry = || laptop.chain(&h, "ch").unwrap().tip.entry;
    let (before, attempts) = ((counted(), entry()), 4 * REFUSAL_BUDGET.capacity);
    for _ in 0..attempts {
        assert_eq!(
            h.account_statement("ch", &retaliation).unwrap_err().code.to_string(),
            "unsigned"
        );
    }
    assert!(counted() - before.0 >= attempts as f64);
    laptop.done(&["device", "renew"]);
    laptop.agreed(&h);
    let logged = entry() - before.1;
    assert!((REFUSAL_BUDGET.capacity..attempts / 2).contains(&logged), "{logged} entries");
    assert_eq!(phone.run(&["device", "renew"]).code, Some(7));
}

/// Without `sg`, the others apply a revocation but cannot confirm it.
#[test]
#[ignore = "slow"]
fn an_unconfirmed_revocation_is_reported_as_in_force() {
    let Some(world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    let laptop = Device::load(&world, &world.wait(world.d.log_in("anna")).unwrap().dir);
    laptop.agreed(&Hostile::new(&world));
    // Once they store a share, a freeze would wait for the cosignature of `sg`.
    world.chat("title");
    simulated::kill(&node(HOME, 1));
    simulated::kill(&node("sg", 1));
    let revoke = ["device", "revoke", &laptop.id.to_string(), "--yes"];
    assert_eq!(laptop.run(&revoke[..3]).code, Some(2));
    assert_eq!(laptop.done(&revoke)["assurance"], "in_force");
}

#[test]
#[ignore = "slow"]
fn a_revocation_reaches_an_absent_custodian_after_one_signer_is_lost_and_its_device_has_expired() {
    let Some(mut world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    let (laptop, phone) = Device::pair(&world, "anna");
    let h = Hostile::new(&world);
    let for_nine_hours = laptop.renews(&h, now_ms());
    for to in CUSTODIANS {
        h.account_statement(to, &for_nine_hours).unwrap();
    }
    drop(h);
    world.d.kill(&node("sg", 1));
    assert_eq!(laptop.done(&["device", "revoke", &phone.id.to_string()])["assurance"], "in_force");
    for name in ["is", "ch", HOME] {
        world.d.stop(&node(name, 1)).unwrap();
    }
    simulated::skip(Duration::from_millis(11 * HOUR_MS));
    for name in ["ch", "sg", HOME] {
        world.d.start_node(&node(name, 1)).unwrap();
    }
    world.wait_ready();
    laptop.wait_for(&Hostile::new(&world), &["sg"], |s| s.revoked.contains_key(&phone.id));
}

#[test]
#[ignore = "slow"]
fn forks_of_accounts_are_settled_by_rule_and_then_by_officers() {
    let Some(mut world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    let [anna, boris, cy, dora, emil, finn] =
        ["anna", "boris", "cy", "dora", "emil", "finn"].map(|name| Device::pair(&world, name));
    let h = Hostile::new(&world);
    let ((_, by_thief), (kept, by_laptop), (unwanted, by_phone)) =
        (boris.1.adds(&h), cy.0.adds(&h), cy.1.adds(&h));
    let closes_after = |months| {
        let change = AccountChange::SetInactivity { months };
        finn.0.next(&h, now_ms(), change, &[&finn.0.key, &h.authority])
    };
    let discarded = closes_after(12);
    // All custodians vouch for both. The first goes to `is` and `sg`, the second to `ch`.
    let pairs = [
        (&anna, [anna.0.renews(&h, now_ms()), anna.1.renews(&h, now_ms())]),
        (&boris, [boris.0.revokes(&h, &boris.1), by_thief]),
        (&cy, [by_laptop, by_phone]),
        (&dora, [dora.0.revokes(&h, &dora.1), dora.1.revokes(&h, &dora.0)]),
        (&finn, [closes_after(6), discarded.clone()]),
    ]
    .map(|(of, pair)| pair.map(|s| h.vouched(ChainId::Account(of.0.account), s)));
    drop(h);
    let [ch, is, sg] = CUSTODIANS.map(|name| node(name, 1));
    world.d.kill(&ch);
    let h = Hostile::new(&world);
    for ([first, _], to) in pairs.iter().flat_map(|pair| [(pair, "is"), (pair, "sg")]) {
        h.deliver(to, CustodianRequest::AccountStatement, first.clone()).unwrap();
    }
    drop(h);
    world.d.kill(&is);
    world.d.kill(&sg);
    world.d.start_node(&ch).unwrap();
    let h = Hostile::new(&world);
    for [_, second] in &pairs {
        h.deliver("ch", CustodianRequest::AccountStatement, second.clone()).unwrap();
    }
    // A renewal fails, and reaches one custodian only.
    assert_ne!(emil.0.run(&["device", "renew"]).code, Some(0));
    let saved = std::fs::read_dir(emil.0.dir.join("submitted")).unwrap().next().unwrap().unwrap();
    let renewal: Envelope = serde_json::from_slice(&std::fs::read(saved.path()).unwrap()).unwrap();
    h.account_statement("ch", &renewal).unwrap();
    drop(h);
    world.d.start_node(&is).unwrap();
    world.d.start_node(&sg).unwrap();
    world.wait_ready();
    let h = Hostile::new(&world);

    // The repeated command submits the same statement.
    emil.0.done(&["device", "renew"]);
    let state = emil.0.agreed(&h);
    assert_eq!((state.tip.hash.0, state.fork), (renewal.hash(), Vec::new()));
    assert!(!emil.0.run(&["device", "list"]).out.contains("fork"));

    // Renewals merge. A revocation wins, also over the device that the thief added meanwhile.
    anna.0.wait_for(&h, &CUSTODIANS, |s| s.fork.len() == 1);
    assert!(anna.0.run(&["device", "list"]).out.contains("The fork is settled"));
    boris.0.wait_for(&h, &CUSTODIANS, |s| s.devices.keys().eq([&boris.0.id]));

    // Neither of two new devices has access, until the owner revokes one.
    cy.0.wait_for(&h, &CUSTODIANS, |s| s.disputed().count() == 2 && s.devices.len() == 2);
    assert_eq!(cy.0.done(&["device", "list"])["fork"][0]["status"], "disputed");
    cy.0.done(&["device", "revoke", &unwanted.to_string()]);
    cy.0.wait_for(&h, &CUSTODIANS, |s| s.devices.contains_key(&kept));

    // A revoked phone misleads only the custodian that missed its revocation.
    dora.0.wait_for(&h, &["ch"], |s| s.devices.is_empty());
    dora.0.done(&["chat", "list"]);
    dora.0.done(&["device", "renew"]);
    dora.0.wait_for(&h, &["is", "sg"], |s| s.devices.keys().eq([&dora.0.id]));

    // Two settings need the officers.
    finn.0.wait_for(&h, &CUSTODIANS, |s| s.disputed().count() == 2);
    let (account, hash) = (finn.0.account.to_string(), hex::encode(discarded.hash()));
    for at in ["is", "sg"] {
        world.decide(at, &["settle-fork", &account, "--discard", &hash]);
    }
    let status = || world.quorate(&["--json", "custodian", "status", "ch"]).out;
    assert!(status().contains(&hash), "{}", status());
    Shell::at(&world, "ch", 1)
        .set("ACCOUNT", account)
        .set("HASH", &hash)
        .run("incidents#chains-behind-forked");
    finn.0.wait_for(&h, &CUSTODIANS, |s| s.inactivity_months == 6);
    assert!(!status().contains(&hash));

    for (laptop, _) in [&anna, &boris, &cy, &finn] {
        laptop.done(&["device", "renew"]);
        assert_eq!(laptop.agreed(&h).disputed().count(), 0);
        laptop.done(&["device", "fetch"]);
    }
}

#[test]
#[ignore = "nightly: needs many attempts to hit the race"]
fn revoking_a_device_while_it_leaves_a_chat_does_not_block_the_chat() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let (h, id) = (Hostile::new(&world), world.chat("title"));
    let (chat, owner) =
        (id.parse().unwrap(), Device::load(&world, &world.dir().join("keystores/tester")));
    let mut senders = ["is", "sg"].map(|custodian| (custodian, Hostile::new(&world)));
    for attempt in 0..25 {
        let name = format!("member{attempt}");
        let keystore = world.wait(world.d.log_in(&name)).unwrap();
        // This fails if the previous attempt has blocked the chat.
        owner.done(&["chat", "add", &id, &name]);
        let device = Device::load(&world, &keystore.dir);
        let revocation = device.revokes(&h, &device);
        let signer = Deployment::find(Some(world.dir())).unwrap().signer(&keystore).unwrap();
        let client = world.client().with_signer(signer.clone());
        let tip =
            world.wait(client.call(&GetChatTip { chat, query: TipQuery::default() })).unwrap();
        let leave = signer.chat_statement(chat, (tip.number, tip.hash), ChatChange::Leave, None);
        let body = PostStatement { statement: (&leave).into() };
        std::thread::scope(|scope| {
            for (custodian, h) in &mut senders {
                let revocation = &revocation;
                scope.spawn(move || {
                    std::thread::sleep(Duration::from_micros(attempt * attempt * 100));
                    h.account_statement(custodian, revocation)
                });
            }
            // Either the statement or the revocation may win.
            let _ = world.wait(client.call(&SubmitChatStatement {
                chat,
                query: Default::default(),
                body,
            }));
        });
    }
    owner.done(&["chat", "invite", &id]);
}
