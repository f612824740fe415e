//! `quorate identity serve` and the commands of staff, through crashes and a new statement key.

use crate::lifecycle::guide::{Shell, script};
use crate::world::{World, eventually, node, topology};
use anyhow::Context;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, Restrict, device_id};
use quorate_client::accounts::enrolment::{device_expiry_ms, sign_restriction, sign_statement};
use quorate_client::accounts::submission::Submitter;
use quorate_client::{Deployment, now_ms};
use quorate_core::crypto::labels::{SIGN_ACCOUNT, SIGN_SIGN_IN};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{DeploymentId, PublicKey};
use quorate_deployment::pki::files::{self, Access};
use quorate_deployment::pki::tls;
use quorate_tests::deployment::{Process, binary, http_get};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

const WAIT: Duration = Duration::from_secs(60);

/// A client that knows only `docs/sign-in-protocol.md`.
struct Device {
    url: String,
    deployment: DeploymentId,
    key: SigningKey,
    /// The recovery code of the account that it creates.
    code: SigningKey,
    account: Value,
    proof: Value,
}

impl Device {
    fn new(world: &World) -> Self {
        let (url, key) =
            (world.d.layout.sign_in.clone().unwrap(), SigningKey::generate(&mut rand::rng()));
        Self {
            url,
            deployment: world.d.layout.deployment,
            key,
            code: SigningKey::generate(&mut rand::rng()),
            account: Value::Null,
            proof: Value::Null,
        }
    }

    /// Returns the head and the body of the reply.
    fn post(&self, path: &str, body: &str) -> (String, String) {
        let mut stream = TcpStream::connect(&self.url["http://".len()..]).unwrap();
        let form = "content-type: application/x-www-form-urlencoded";
        let head =
            format!("host: a\r\nconnection: close\r\n{form}\r\ncontent-length: {}", body.len());
        write!(stream, "POST {path} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).unwrap();
        reply.split_once("\r\n\r\n").map(|(head, body)| (head.into(), body.into())).unwrap()
    }

    fn call(&self, call: Value) -> Value {
        let payload = json!({"service": self.url, "at_ms": now_ms(), "account": self.account, "proof": self.proof, "call": call});
        let envelope = Envelope::sign(SIGN_SIGN_IN, &self.deployment, &payload, &[&self.key]);
        serde_json::from_str(&self.post("/v1/calls", &json!(envelope).to_string()).1).unwrap()
    }

    /// Returns the reply of `redeem`.
    fn log_in(&mut self, name: &str) -> Value {
        let started = self.call(json!({"start": {"return_to": "http://localhost:5173/"}}));
        let (_, query) = started["url"].as_str().unwrap().split_once('?').unwrap();
        let (head, _) = self.post("/trial", &format!("{query}&name={name}"));
        let ticket = head.split_once("location: http://localhost:5173/#ticket=").unwrap().1;
        let (ticket, rest) = ticket.lines().next().unwrap().split_once('&').unwrap();
        let iss = self.url.replace(':', "%3A").replace('/', "%2F");
        assert_eq!(rest, format!("iss={iss}&device={}", device_id(&PublicKey(self.key.public()))));
        let redeem = json!({"redeem": {"ticket": ticket}});
        let redeemed = self.call(redeem.clone());
        assert_eq!(self.call(redeem)["code"], "ticket");
        self.proof = redeemed["proof"].clone();
        redeemed
    }

    fn genesis(&self, authority: &str) -> Value {
        let expires_ms = device_expiry_ms();
        let genesis = json!({"genesis": {
            "deployment": self.deployment, "home": "ae", "authorities": [authority], "device": PublicKey(self.key.public()),
            "expires_ms": expires_ms, "code": PublicKey(self.code.public()), "created_ms": now_ms(), "nonce": "22".repeat(16), "requires": [],
        }});
        json!({"sign": {"statement": Envelope::sign(SIGN_ACCOUNT, &self.deployment, &genesis, &[&self.key, &self.code])}})
    }

    /// Signs the statement that follows `state`.
    fn statement(&self, state: &Value, change: AccountChange, others: &[&SigningKey]) -> Envelope {
        let [account, hash] = ["id", "hash"].map(|field| state[field].as_str().unwrap());
        let tip = (state["number"].as_u64().unwrap(), hash.parse().unwrap());
        let keys = [&[&self.key], others].concat();
        sign_statement((self.deployment, account.parse().unwrap()), tip, change, &keys)
    }

    fn state(&self) -> Value {
        self.call(json!({"account": {}}))["state"].clone()
    }

    fn sign(&self, state: &Value, change: AccountChange, others: &[&SigningKey]) -> Value {
        self.call(json!({"sign": {"statement": self.statement(state, change, others)}}))
    }

    fn renew(&self, state: &Value) -> Value {
        let device = device_id(&PublicKey(self.key.public()));
        self.sign(state, AccountChange::Renew { device, expires_ms: device_expiry_ms() }, &[])
    }
}

/// Submits a statement to the home, and expects every custodian to accept it.
#[track_caller]
fn submit(world: &World, statement: &Value) {
    let statement: Envelope = serde_json::from_value(statement.clone()).unwrap();
    let homes = Deployment::find(Some(world.dir())).unwrap().anonymous_homes();
    let submitter = Submitter { homes, direct: Default::default(), trusted: None };
    let submit = || {
        let sent =
            world.wait(async { submitter.submit(&statement, tokio::time::Instant::now()).await });
        let acks = sent.map_err(|e| anyhow::anyhow!("{e}"))?.acks;
        (acks.acks.len() == 3).then_some(()).with_context(|| format!("{acks:?}"))
    };
    eventually(WAIT, submit).unwrap();
}

#[test]
#[ignore = "slow"]
fn the_sign_in_service_keeps_its_word_through_crashes_and_obeys_its_staff() {
    let mut world = World::start(&topology(1, [1; 3], ""));
    let authority = world.d.layout.authorities[0].clone();
    let (dir, log) = (authority.dir.to_str().unwrap(), world.scratch().join("service.log"));
    let (mut anna, mut phone, mut bo) =
        (Device::new(&world), Device::new(&world), Device::new(&world));
    let address = anna.url["http://".len()..].to_owned();
    let port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
    let (health, settings) =
        (format!("127.0.0.1:{}", port + 1), authority.dir.join("sign-in.toml"));
    let text = std::fs::read_to_string(&settings).unwrap();
    std::fs::write(&settings, format!("metrics = {health:?}\n{text}")).unwrap();
    let serve = || {
        let mut command = Command::new(binary("quorate").unwrap());
        let command = command.args(["identity", "serve", "--authority", dir]);
        let process = Process::spawn(command, log.clone()).unwrap();
        let ready = || (http_get(&health, "/readyz")?.0 == 200).then_some(()).context("not ready");
        eventually(WAIT, ready).context(std::fs::read_to_string(&log).unwrap()).unwrap();
        process
    };
    let staff = |world: &World, args: &[&str]| {
        world.quorate_ok(&[&["--json", "identity"], args, &["--authority", dir]].concat())
    };
    let mut service = serve();
    staff(&world, &["serve", "--check"]);
    assert_eq!(world.quorate(&["identity", "serve", "--authority", dir]).code, Some(1));

    // The reply to a genesis is lost in a crash. The repetition needs no login.
    assert_eq!(anna.log_in("anna")["account"], Value::Null);
    let genesis = anna.genesis(&authority.name);
    anna.account = anna.call(genesis.clone())["account"].clone();
    let account = anna.account.as_str().unwrap().to_owned();
    assert_eq!(anna.call(json!({"set_name": {"username": "@Anna"}}))["username"], "anna");
    service.kill();
    service = serve();
    assert_eq!(anna.call(genesis)["account"], account);
    assert_eq!(anna.sign(&anna.state(), AccountChange::Close, &[])["code"], "login_required");

    // A login gets in only together with a device.
    assert_eq!(phone.log_in("anna")["account"], account);
    assert_eq!(phone.call(phone.genesis(&authority.name))["code"], "login_taken");
    let (state, public) = (phone.state(), PublicKey(phone.key.public()));
    let by = device_id(&PublicKey(anna.key.public()));
    let add = AccountChange::AddDevice { public, expires_ms: device_expiry_ms(), by };
    assert_eq!(phone.sign(&state, add.clone(), &[])["code"], "statement");
    submit(&world, &phone.sign(&state, add, &[&anna.key])["statement"]);

    // A revoked device is refused at once.
    (phone.account, phone.proof) = (anna.account.clone(), Value::Null);
    let state = phone.state();
    assert_eq!(phone.renew(&state)["account"], account);
    let revoke = Restrict::Revoke { device: device_id(&public), keeps: [].into(), ends_veto: true };
    let about = (anna.deployment, account.parse().unwrap());
    submit(&world, &json!(sign_restriction(about, now_ms(), revoke, &[&anna.key])));
    assert_eq!(phone.renew(&anna.state())["code"], "device");

    // A suspension outlasts a crash, and staff can lift it while the service is down.
    let state = anna.state();
    staff(&world, &["suspend", "--account", &account, "--reason", "spam"]);
    assert_eq!(anna.renew(&state)["code"], "suspended");
    service.kill();
    assert!(staff(&world, &["lookup", "--username", "anna"]).contains(r#""suspended":"spam""#));
    staff(&world, &["suspend", "--account", &account, "--lift"]);
    service = serve();
    let before = anna.renew(&state)["statement"]["signatures"][1]["key"].clone();

    staff(&world, &["rotate", "--forget-old", "--no-push"]);
    let with_new_key = || {
        let statement = anna.renew(&state)["statement"].clone();
        (statement["signatures"][1]["key"] != before)
            .then_some(statement)
            .context("the old key signs")
    };
    submit(&world, &eventually(WAIT, with_new_key).unwrap());

    // The restored copy has everything, and the log has each signature.
    let copy = world.scratch().join("copy.redb");
    staff(&world, &["backup", "--out", copy.to_str().unwrap()]);
    let metrics = http_get(&health, "/metrics").unwrap().1;
    assert!(metrics.contains(r#"quorate_sign_in_signatures_total{change="renew"}"#), "{metrics}");
    service.signal("TERM").unwrap();
    assert_eq!(service.wait(WAIT).unwrap(), Some(0));
    std::fs::rename(copy, authority.dir.join("sign-in/store.redb")).unwrap();
    let _service = serve();
    let entries = staff(&world, &["log", "--account", &account]);
    let event =
        |line| serde_json::from_str::<Value>(line).unwrap()["event"].as_str().unwrap().to_owned();
    let events = Vec::from_iter(entries.lines().map(event)).join(" ");
    let expected = "genesis set_name genesis add_device renew suspend lift renew renew";
    assert!(events.starts_with(expected), "{events}");

    // Closing frees the login. The name stays reserved.
    anna.log_in("anna");
    submit(&world, &anna.sign(&anna.state(), AccountChange::Close, &[&anna.code])["statement"]);
    let redeemed = bo.log_in("anna");
    assert_eq!(redeemed["account"], Value::Null);

    // One custodian of three may be down.
    world.d.kill(&node("ch", 1));
    let genesis = bo.genesis(&authority.name);
    let created = || bo.call(genesis.clone()).get("account").cloned().context("not created");
    bo.account = eventually(WAIT, created).unwrap();
    assert_eq!(bo.call(json!({"set_name": {"username": "anna"}}))["code"], "name_taken");
    assert_eq!(bo.call(json!({"find": {"username": "anna"}}))["code"], "not_found");

    // The commands of the guide work. This machine has neither the service's user nor its unit.
    assert_eq!(bo.call(json!({"set_name": {"username": "bo"}}))["username"], "bo");
    let shell = Shell::of(&world);
    shell.set("AUTHORITY", dir).set("USERNAME", "bo").set("ACCOUNT", bo.account.as_str().unwrap());
    shell.set("LOGIN", redeemed["login"]["id"].as_str().unwrap());
    shell.set("PROVIDER", "company").set("SUBJECT", "bo").set("BOT", world.person().account());
    shell.execute(r#"quorate() { command quorate "$@" --authority "$AUTHORITY"; }"#);
    let set_up = script("sign-in#set-it-up");
    let check = set_up.lines().next().unwrap().split_once(" -- ").unwrap().1;
    let ran = shell.execute(&check.replace("/var/lib/quorate-sign-in", "."));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    shell.run("sign-in#keep-the-records");
    assert!(world.dir().join("sign-in-2027-01-31.redb").exists());
    let provider =
        "name = 'company'\ntitle = 'Company'\nissuer = 'https://id.example'\nclient_id = 'quorate'";
    std::fs::write(&settings, format!("{text}\n[[provider]]\n{provider}\n")).unwrap();
    shell.run("sign-in#help-a-person");
    assert_eq!(bo.call(json!({"find": {"username": "bo"}}))["code"], "not_found");
}

#[test]
#[ignore = "slow"]
fn the_sign_in_service_reloads_its_certificate_and_limits_each_address() {
    let world = World::lay_out(&topology(1, [1; 3], ""));
    let dir = &world.d.layout.authorities[0].dir;
    let port = world.d.layout.sign_in.as_ref().unwrap().rsplit(':').next().unwrap();
    let url = format!("https://localhost:{port}");
    let settings = format!(
        "url = {url:?}\nlisten = '127.0.0.1:{port}'\ntrial = true\nproxies = ['127.0.0.0/24']\n\
         apps = ['https://app.example/']\n[tls]\ncert = 'web.crt'\nkey = 'web.key'\n\
         [limits]\naddress_per_minute = 1"
    );
    std::fs::write(dir.join("sign-in.toml"), settings).unwrap();
    let certify = || {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = made.signing_key.serialize_pem();
        files::replace(&dir.join("web.key"), key.as_bytes(), Access::Secret).unwrap();
        files::replace(&dir.join("web.crt"), made.cert.pem().as_bytes(), Access::Public).unwrap();
        tls::client_plane_client(&made.cert.pem()).unwrap()
    };
    let get = |trust: &Arc<ClientConfig>, path: &str, caller: u8| {
        let connection = ClientConnection::new(trust.clone(), "localhost".try_into()?)?;
        let mut stream =
            StreamOwned::new(connection, TcpStream::connect(format!("127.0.0.1:{port}"))?);
        let head = format!(
            "origin: https://app.example\r\nx-forwarded-for: 10.0.0.1, 192.0.2.{caller}, 127.0.0.9"
        );
        write!(stream, "GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{head}\r\n\r\n")?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply)?;
        anyhow::Ok(reply)
    };
    let first = certify();
    let mut command = Command::new(binary("quorate").unwrap());
    command.args(["identity", "serve", "--authority"]).arg(dir);
    let _service = Process::spawn(&mut command, world.scratch().join("service.log")).unwrap();

    let cors = "access-control-allow-origin: https://app.example";
    let reply = eventually(WAIT, || get(&first, "/v1/service", 1)).unwrap();
    assert!(reply.starts_with("HTTP/1.1 200") && reply.contains(cors), "{reply}");
    let mut replies = (0..3).map(|_| get(&first, "/v1/service", 1).unwrap());
    assert!(replies.any(|reply| reply.contains("rate_limited") && reply.contains(cors)));
    let page = get(&first, "/code", 2).unwrap();
    assert!(page.starts_with("HTTP/1.1 200") && page.contains("default-src 'none'"), "{page}");
    assert!(!page.contains(cors), "{page}");

    let second = certify();
    eventually(WAIT, || get(&second, "/v1/service", 3)).unwrap();
    assert!(get(&first, "/v1/service", 4).is_err());
}
