//! Online sign-in through the `quorate` program, with the trial login of real sign-in services.

use crate::world::{World, eventually, topology};
use anyhow::Context;
use quorate_authz::identity::AccountChange;
use quorate_client::signin::api::{Call, Redeemed, Request};
use quorate_client::signin::{SignIn, SignInRecord};
use quorate_client::{Deployment, Keystore, now_ms};
use quorate_core::crypto::sign::SigningKey;
use quorate_tests::deployment::{Process, binary, http_get};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_else(|| panic!("no {field} in {value}"))
}

/// A command that runs, with the JSON lines of both its outputs.
struct Running {
    child: Child,
    lines: Receiver<Value>,
}

impl Running {
    /// Waits for an event, or with `None` for the result or the error.
    fn next(&self, event: Option<&str>) -> Value {
        loop {
            let line = self.lines.recv_timeout(WAIT).unwrap_or_else(|e| panic!("{event:?}: {e}"));
            if line["event"].as_str() == event {
                return line;
            }
            assert!(line["error"].is_null(), "{event:?}: {line}");
        }
    }

    fn answer(&mut self, line: &str) {
        // A command that fails early reads nothing.
        let _ = writeln!(self.child.stdin.take().unwrap(), "{line}");
    }

    #[track_caller]
    fn done(mut self) -> Value {
        let result = self.next(None);
        assert!(self.child.wait().unwrap().success(), "{result}");
        result
    }

    /// Returns the code of the error.
    #[track_caller]
    fn refusal(self) -> String {
        let result = self.next(None);
        result["error"]["code"].as_str().unwrap_or_else(|| panic!("{result}")).to_owned()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// A user's machine.
struct Machine<'a>(&'a World, PathBuf);

impl<'a> Machine<'a> {
    fn new(world: &'a World, name: &str) -> Self {
        Self(world, world.scratch().join(name))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary("quorate").unwrap());
        command.arg("--deployment").arg(self.0.dir()).arg("--keystore").arg(&self.1);
        command.args(line.split(' ')).env("BROWSER", "true");
        command
    }

    /// Checks that a command's output for people contains `words`.
    #[track_caller]
    fn shows(&self, line: &str, words: &str) {
        let output = self.command(line).output().unwrap();
        let shown = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && shown.contains(words), "{line}: {output:?}");
    }

    fn start(&self, line: &str) -> Running {
        let mut command = self.command(&format!("--json {line}"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let (mut child, (send, lines)) = (command.spawn().unwrap(), channel());
        let outputs: [Box<dyn Read + Send>; 2] =
            [Box::new(child.stdout.take().unwrap()), Box::new(child.stderr.take().unwrap())];
        for output in outputs {
            let send = send.clone();
            std::thread::spawn(move || {
                for line in BufReader::new(output).lines().map_while(Result::ok) {
                    let parsed = serde_json::from_str(&line);
                    let _ =
                        parsed.inspect_err(|_| eprintln!("{line}")).map(|value| send.send(value));
                }
            });
        }
        Running { child, lines }
    }

    #[track_caller]
    fn run(&self, line: &str) -> Value {
        self.start(line).done()
    }

    fn with_code(&self, line: &str, code: &str) -> Running {
        let mut running = self.start(&format!("{line} --code-fd 0"));
        running.answer(code);
        running
    }

    fn expires_ms(&self) -> u64 {
        SignInRecord::load(&self.1).unwrap().expires_ms
    }

    /// Renews the device for so short a time.
    fn shorten_life(&self, life_ms: u64) {
        let deployment = Deployment::find(Some(self.0.dir())).unwrap();
        let (keystore, record) =
            (Keystore::load(&self.1).unwrap(), SignInRecord::load(&self.1).unwrap());
        let service = record.service(&deployment, &keystore).unwrap();
        let (submitter, device) = (deployment.submitter(None).unwrap(), keystore.device().unwrap());
        // On a slow machine, the life can be over before the statement is dated.
        let renew = || {
            let expires_ms = now_ms() + life_ms;
            let change = AccountChange::Renew { device, expires_ms };
            self.0.wait(service.change(&submitter, (&change, &[]), |_| Ok(())))?;
            Ok(expires_ms)
        };
        let expires_ms = eventually(WAIT, renew).unwrap();
        SignInRecord { expires_ms, attempted_ms: 0, ..record }.save(&self.1).unwrap();
    }
}

/// Starts the sign-in service of the `n`th authority, and returns it with its URL.
fn serve(world: &World, n: usize) -> (Process, String) {
    let dir = &world.d.layout.authorities[n].dir;
    let url = Deployment::find(Some(world.dir())).unwrap().sign_in_url().unwrap();
    let mut address = url.trim_start_matches("http://").to_owned();
    if n > 0 {
        address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let settings = format!(
            "url = \"http://{address}\"\nlisten = \"{address}\"\ntrial = true\nproxies = ['127.0.0.1']\n"
        );
        std::fs::write(dir.join("sign-in.toml"), settings).unwrap();
    }
    let mut command = Command::new(binary("quorate").unwrap());
    command
        .arg("--deployment")
        .arg(world.dir())
        .args(["identity", "serve", "--authority"])
        .arg(dir);
    let process =
        Process::spawn(&mut command, world.scratch().join(format!("serve-{n}.log"))).unwrap();
    let is_ready =
        || (http_get(&address, "/v1/service")?.0 == 200).then_some(()).context("not ready");
    eventually(WAIT, is_ready).unwrap();
    (process, format!("http://{address}"))
}

/// Gets `url`, or posts a form to it. Returns the whole response.
///
/// For a service with `proxies`, the request comes from another address than those of commands.
fn fetch(url: &str, form: &str) -> String {
    let (address, path) = url.trim_start_matches("http://").split_once('/').unwrap();
    let (method, length) = (if form.is_empty() { "GET" } else { "POST" }, form.len());
    let head = "connection: close\r\nx-forwarded-for: 192.0.2.1\r\ncontent-type: application/x-www-form-urlencoded";
    let request = format!(
        "{method} /{path} HTTP/1.1\r\nhost: {address}\r\n{head}\r\ncontent-length: {length}\r\n\r\n{form}"
    );
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    std::io::read_to_string(stream).unwrap()
}

/// Returns what follows `start` in a response, up to a quote or the end of the line.
fn after<'a>(response: &'a str, start: &str) -> &'a str {
    let rest = response.split_once(start).unwrap_or_else(|| panic!("{response}")).1;
    rest.split(['"', '\r']).next().unwrap()
}

/// Logs in on a page of the trial login.
fn fill_in(url: &str, name: &str) -> String {
    let (page, state) = url.split_once('?').unwrap();
    fetch(page, &format!("{state}&name={name}"))
}

/// Does in a browser what the event `log_in` asks for.
fn browse(event: &Value, name: &str) {
    let url = text(event, "url");
    let last = match event["code"].as_str() {
        None => fetch(after(&fill_in(url, name), "location: "), ""),
        Some(code) => {
            let page = fill_in(after(&fetch(url, ""), "location: "), name);
            let ticket = after(&page, "name=\"ticket\" value=\"");
            fetch(
                &format!("{}/confirm", url.split_once("/code").unwrap().0),
                &format!("ticket={ticket}&code={code}"),
            )
        }
    };
    assert!(last.starts_with("HTTP/1.1 200"), "{last}");
}

#[test]
#[ignore = "slow"]
fn a_person_signs_up_pairs_a_device_and_recovers_with_the_code() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let _service = serve(&world, 0);
    let [laptop, phone, tablet, new] =
        ["laptop", "phone", "tablet", "new"].map(|name| Machine::new(&world, name));
    let login = laptop.start("login --username anna");
    browse(&login.next(Some("log_in")), "anna");
    let anna = login.done();
    assert_eq!((text(&anna, "how"), text(&anna, "username")), ("signed_up", "anna"));
    let code = text(&anna, "recovery_code");
    let chat = text(&laptop.run("chat create tea"), "id").to_owned();
    laptop.run(&format!("message send {chat} hello"));
    assert_eq!(laptop.start("login").refusal(), "already_logged_in");
    let watch = laptop.start("watch");
    watch.next(Some("watching"));

    // A login alone adds no device.
    for verdict in ["no", "yes"] {
        let login = phone.start("login --trial anna");
        login.next(Some("pairing"));
        let mut approval = laptop.start("device approve");
        let codes = [&login, &approval].map(|side| side.next(Some("pairing_code"))["code"].clone());
        assert_eq!(codes[0], codes[1]);
        approval.answer(verdict);
        if verdict == "no" {
            assert_eq!([approval.refusal(), login.refusal()], ["rejected", "pairing_ended"]);
            assert_eq!(phone.start("inbox").refusal(), "not_enrolled");
            continue;
        }
        let (paired, notice) = (login.done(), watch.next(Some("notice")));
        assert_eq!(paired["account"], anna["account"]);
        assert_eq!((text(&notice, "change"), &notice["device"]), ("add_device", &paired["device"]));
    }
    assert!(phone.run(&format!("message history {chat}")).to_string().contains("hello"));

    // A login names its device, which can take another name.
    phone.run("device name Phone");
    let list = laptop.run("device list");
    let listed = list["devices"].as_array().unwrap();
    assert!(listed.iter().all(|device| device["name"].is_string()), "{list}");
    assert!(listed.iter().any(|d| d["name"] == "Phone" && d["this"] == false), "{list}");

    // The code alone, or with another person's login, gets nobody in.
    let other = Machine::new(&world, "other");
    assert_eq!(new.with_code("login --recover --trial bo", code).refusal(), "no_account");
    let bo = other.run("login --trial bo");
    assert_eq!(new.with_code("login --recover --trial bo", code).refusal(), "recovery_code");
    let recover = "login --recover --trial anna";
    assert_eq!(new.with_code(recover, text(&bo, "recovery_code")).refusal(), "recovery_code");
    let kept = tablet.with_code(&format!("{recover} --keep-devices"), &code.to_lowercase()).done();
    assert_eq!(watch.next(Some("notice"))["change"], "recover_with_code");
    assert_eq!(phone.start("inbox").next(Some("notice"))["device"], kept["device"]);
    // To a device that is a day ahead, the home seems to replay a tip, and to set the clock back.
    if crate::world::libfaketime("a home that replays a tip").is_some() {
        for (offset, is_stale) in [("+23h", false), ("+25h", true)] {
            let mut inbox = crate::world::quorate_shifted(offset);
            inbox.arg("--deployment").arg(world.dir()).arg("--keystore").arg(&phone.1).arg("inbox");
            let said = String::from_utf8(inbox.output().unwrap().stderr).unwrap();
            assert_eq!(said.contains("could be hiding a recovery"), is_stale, "{said}");
        }
    }
    assert_eq!(new.with_code(recover, code).refusal(), "recovery_code", "it works once");

    // Without the code, a device can only announce another, and the present one still works.
    phone.run("recover new-code --lost");
    assert_eq!(watch.next(Some("notice"))["change"], "announce");
    assert_eq!(phone.start("recover new-code --lost").refusal(), "statement_too_early");
    // A code that cannot be shown must not replace the present one.
    let (mut unseen, (reader, writer)) =
        (tablet.command("recover new-code --code-fd 0"), std::io::pipe().unwrap());
    drop(reader);
    let mut unseen =
        unseen.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(writer).spawn().unwrap();
    writeln!(unseen.stdin.take().unwrap(), "{}", text(&kept, "recovery_code")).unwrap();
    assert!(!unseen.wait().unwrap().success());
    let replace = tablet.with_code("recover new-code", text(&kept, "recovery_code"));
    let code = text(&replace.next(Some("recovery_code")), "code").to_owned();
    assert_eq!(watch.next(Some("notice"))["change"], "set_code");
    assert_eq!(new.with_code(recover, &code).done()["how"], "recovered");
    assert!(new.run(&format!("message history {chat}")).to_string().contains("hello"));
    let error = phone.start(&format!("message history {chat}")).next(None)["error"].clone();
    assert_eq!(error["code"], "device_revoked");
    assert!(!text(&error, "next_step").contains("revoked"), "{error}");
    let devices = new.run("device list");
    let revoked = devices["devices"].as_array().unwrap().iter().filter(|d| d["revoked"] == true);
    assert_eq!(revoked.count(), 3, "{devices}");

    // A crash before the last write of the keystore loses nothing.
    for machine in [&new, &other] {
        let mut keystore = Keystore::load(&machine.1).unwrap();
        keystore.enrolled = false;
        keystore.save().unwrap();
    }
    assert_eq!(new.run(recover)["how"], "resumed");
    assert_eq!(other.run("login --trial bo")["account"], bo["account"]);
}

#[test]
#[ignore = "slow"]
fn devices_renew_themselves_and_names_and_logins_change() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let [(_first, first), (_second, second)] = [0, 1].map(|n| serve(&world, n));
    let [anna, bo, bot, new] = ["anna", "bo", "bot", "new"].map(|name| Machine::new(&world, name));
    let anna_login = anna.run("login --trial anna --username anna");
    let account = anna_login["account"].clone();
    let bo_login = bo.run("login --trial bo --username bo");
    let bo_account = bo_login["account"].clone();
    anna.run(&format!("bot create {} --username helper", bot.1.display()));

    let month_ms = now_ms() + 29 * 24 * 3_600_000;
    bo.shorten_life(3_600_000);
    bo.run("inbox");
    assert!(bo.expires_ms() > month_ms);
    for machine in [&bo, &bot] {
        machine.shorten_life(2_000);
    }
    eventually(WAIT, || (now_ms() > bot.expires_ms()).then_some(()).context("live")).unwrap();
    bot.run("inbox");
    assert_eq!(bo.start("inbox").refusal(), "login_required");
    assert_eq!(bo.start("login --trial anna").refusal(), "wrong_login");
    bo.run("login --trial bo");
    assert!(bo.expires_ms() > month_ms && bot.expires_ms() > month_ms);

    let chat = text(&anna.run("chat create us --with @Bo"), "id").to_owned();
    anna.run("message send @bo hello");
    bo.shows(&format!("message history {chat}"), "  @anna: hello");
    bo.shows(&format!("message get {chat} 1"), "  @anna: hello");
    bo.shows(&format!("search hello --chat {chat}"), "  @anna: ");
    bo.shows(&format!("chat members {chat}"), " @anna ");
    anna.shows("inbox", "@bo \"us\"");
    assert_eq!(bo.run("contact find @anna")["account"], account);
    assert_eq!(bo.start("account name --username anna").refusal(), "name_taken");
    for taken in ["support", "adm1n"] {
        assert_eq!(bo.start(&format!("account name --username {taken}")).refusal(), "name_taken");
    }
    assert_eq!(bot.run("account name --username İpek")["username"], "ipek");
    assert_eq!(bo.run("contact find @ipek")["account"], bo.run("contact find @İPEK")["account"]);
    assert_eq!(bo.start("account name --username i\u{307}pek").refusal(), "name_taken");
    bot.run("account name --username helper");
    // As if the service had once named another account.
    let keystore = Keystore::load(&anna.1).unwrap();
    let signer = Deployment::find(Some(world.dir())).unwrap().signer(&keystore).unwrap();
    quorate_client::names::pin_username(&signer, "bo", keystore.account, true).unwrap();
    assert_eq!(anna.start("message send @bo secret").refusal(), "username_moved");
    anna.shows("inbox", "(@bo was another account before) \"us\"");
    assert_eq!(anna.run("contact find @bo --accept")["account"], bo_account);
    anna.shows("inbox", "@bo \"us\"");
    anna.run("message send @bo again");

    let old = text(&bo.run("account logins")["logins"][0], "id").to_owned();
    assert_eq!(bo.start(&format!("account unlink {old}")).refusal(), "last_login");
    bo.run("account link --trial bo-new");
    let (unlink, slowly) =
        (format!("account unlink {old}"), format!("account unlink {old} --without-code"));
    assert_eq!(bo.run(&slowly)["done"], false);
    assert_eq!(bo.start(&slowly).refusal(), "unannounced");
    let unlinked = bo.with_code(&unlink, text(&bo_login, "recovery_code")).done();
    assert_eq!(unlinked["logins"].as_array().unwrap().len(), 1);
    assert_eq!(new.with_code("login --recover --trial bo", "").refusal(), "no_account");
    let login = new.start("login --no-browser");
    browse(&login.next(Some("log_in")), "bo-new");
    let approve = format!("device approve --qr {}", text(&login.next(Some("pairing")), "qr"));
    assert_eq!(bo.start(&format!("{approve}0")).refusal(), "pairing_ended");
    bo.run(&approve);
    assert_eq!(login.done()["account"], bo_account);

    // Both services rely on the trial login, which is one provider.
    anna.run(&format!("account add-authority {second} --trial anna"));
    let lost = Machine::new(&world, "lost");
    let begin = format!("recover begin --name anna --trial anna --service {first}");
    assert_eq!(
        lost.start(&format!("{begin} --service {second}")).refusal(),
        "statement_not_independent"
    );
    let begun = lost.run(&begin);
    let (request, device) = (text(&begun, "request"), text(&begun, "device"));
    let staff = world.d.layout.authorities[1].dir.display();
    lost.run(&format!(
        "identity enrol {request} --authority {staff} --device {device} --confirm recover_begin"
    ));
    lost.run(&format!("login --complete {request}"));
    assert_eq!(lost.start("recover finish").refusal(), "statement_too_early");
    // The authority also revokes the only device, which still sees the recovery and stops it.
    let (account, own) = (text(&anna_login, "account"), text(&anna_login, "device"));
    lost.run(&format!("identity revoke --authority {staff} --account {account} --device {own}"));
    let inbox = anna.start("inbox");
    let changes = [(); 2].map(|()| inbox.next(Some("notice"))["change"].clone());
    assert_eq!(changes, ["set_authorities", "recover_begin"]);
    anna.run("recover veto");
    assert_eq!(lost.start("recover finish").refusal(), "statement_no_recovery");
}

#[test]
#[ignore = "slow"]
fn the_code_ends_slow_recoveries_and_drops_an_authority() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let [_first, (_second, second)] = [0, 1].map(|n| serve(&world, n));
    let [anna, staff, new] = ["anna", "staff", "new"].map(|name| Machine::new(&world, name));
    let login = anna.run("login --trial anna");
    let (account, code) = (text(&login, "account"), text(&login, "recovery_code"));
    // A repeat has one signature less, because the authority is no longer new.
    for _ in 0..2 {
        anna.run(&format!("account add-authority {second} --trial anna"));
    }
    let begin = format!("recover begin --name anna --account {account}");
    anna.with_code("recover code-only on", code).done();
    assert_eq!(Machine::new(&world, "early").start(&begin).refusal(), "statement_code_only");
    anna.with_code("recover code-only off", code).done();
    staff.run(&begin);

    let dropped = &world.d.layout.authorities[1];
    let recover = format!("login --recover --trial anna --drop-authority {}", dropped.name);
    let recovered = new.with_code(&recover, code).done();
    let revoke = |n: usize| {
        let (dir, device) =
            (world.d.layout.authorities[n].dir.display(), text(&recovered, "device"));
        staff.start(&format!(
            "identity revoke --authority {dir} --account {account} --device {device}"
        ))
    };
    revoke(1).refusal();
    new.run("chat list");
    // The control: the remaining authority can revoke the device.
    revoke(0).done();
}

#[test]
#[ignore = "slow"]
fn the_staff_of_a_second_authority_sign_a_recovery_with_the_code() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let service = serve(&world, 0);
    let [first, second] = [0, 1].map(|n| &world.d.layout.authorities[n]);
    let [anna, staff, new] = ["anna", "staff", "new"].map(|name| Machine::new(&world, name));
    let login = anna.run(&format!("login --trial anna --authority {}", second.name));
    let other = Machine::new(&world, "bo").run("login --trial bo");
    let chat = text(&anna.run("chat create tea"), "id").to_owned();
    anna.run(&format!("message send {chat} hello"));
    drop(service);

    let (account, card) = (text(&login, "account"), world.scratch().join("card.json"));
    let (dir, card) = (second.dir.display(), card.display());
    staff.run(&format!("identity card --authority {dir} --account {account} --out {card}"));
    let recover = format!("login --recover --card {card} --drop-authority {}", first.name);
    let enrol = |owner: &Value| {
        let written = new.with_code(&recover, text(owner, "recovery_code")).done();
        let (request, device) = (text(&written, "request"), text(&written, "device"));
        staff.start(&format!(
            "identity enrol {request} --authority {dir} --device {device} --confirm recover_with_code"
        ))
    };
    assert_eq!(enrol(&other).refusal(), "statement_wrong_code");
    new.run(&format!("login --complete {}", text(&enrol(&login).done(), "answer")));
    let history = format!("message history {chat}");
    assert!(new.run(&history).to_string().contains("hello"));
    assert_eq!(anna.start(&history).refusal(), "device_revoked");
}

#[test]
#[ignore = "slow"]
fn a_thief_who_uses_up_the_logins_blocks_no_recovery() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let (_service, url) = serve(&world, 1);
    let [anna, thief, new] = ["anna", "thief", "new"].map(|name| Machine::new(&world, name));
    let login = format!("login --trial anna --service {url}");
    let created = anna.run(&login);
    let page = thief.start(&format!("login --service {url}")).next(Some("log_in"));
    let is_limited = || fill_in(text(&page, "url"), "anna").contains("error=rate_limited");
    assert!((0..100).any(|_| is_limited()));
    let recovery = new.with_code(&format!("{login} --recover"), text(&created, "recovery_code"));
    assert_eq!(recovery.done()["how"], "recovered");
}

/// Answers one request to a hostile sign-in service. `reply` gets its body.
fn answer_one(listener: &TcpListener, reply: impl FnOnce(&[u8]) -> String) {
    let mut reader = BufReader::new(eventually(WAIT, || Ok(listener.accept()?.0)).unwrap());
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(reader.read_line(&mut head).unwrap() > 0, "{head}");
    }
    let length = if head.starts_with("POST") { after(&head, "content-length: ") } else { "0" };
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    let reply = reply(&body);
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{reply}", reply.len());
    reader.get_mut().write_all(response.as_bytes()).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_service_never_gets_the_ticket_of_a_login_that_it_began_at_another() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let (_service, honest) = serve(&world, 0);
    let anna = Machine::new(&world, "anna").run("login --trial anna");
    let key = SigningKey::from_seed(&quorate_core::types::Secret::take(&mut [7; 32]));
    let attacker = SignIn::new(&honest, world.d.layout.deployment, key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let hostile = format!("http://{}", listener.local_addr().unwrap());
    let log_in = |option: &str| {
        let login =
            Machine::new(&world, "phone").start(&format!("login {option} --service {hostile}"));
        answer_one(&listener, |_| {
            serde_json::to_string(&world.wait(attacker.info()).unwrap()).unwrap()
        });
        answer_one(&listener, |body| {
            let signed: Value = serde_json::from_slice(body).unwrap();
            let start: Request = serde_json::from_str(text(&signed, "payload")).unwrap();
            world.wait(attacker.call::<Value>(start.call)).unwrap().to_string()
        });
        (text(&login.next(Some("log_in")), "url").to_owned(), login)
    };

    let (url, login) = log_in("--online");
    let page = fill_in(&url, "anna");
    fetch(after(&page, "location: "), "");
    assert_eq!(login.refusal(), "login_mix_up");
    assert!(listener.accept().is_err(), "the client called the hostile service again");
    // The control: with that ticket, the attacker has Anna's login at the honest service.
    let ticket = after(&page, "ticket=").split('&').next().unwrap().to_owned();
    let stolen: Redeemed = world.wait(attacker.call(Call::Redeem { ticket })).unwrap();
    assert_eq!(stolen.account.unwrap().to_string(), text(&anna, "account"));

    assert_eq!(log_in("--no-browser").0, format!("{hostile}/code?provider=trial"));
}

#[test]
#[ignore = "slow"]
fn a_person_picks_their_home_at_sign_up_and_their_bot_follows() {
    let world = World::start(&crate::homes::topology(""));
    let _service = serve(&world, 0);
    let [anna, bot] = ["anna", "bot"].map(|name| Machine::new(&world, name));
    assert_eq!(anna.start("login --trial anna --home eu").refusal(), "unknown_home");
    assert_eq!(anna.run("login --trial anna --home us")["home"], "us");
    anna.run(&format!("bot create {}", bot.1.display()));
    for machine in [anna, bot] {
        assert_eq!(machine.run("chat create Notes")["home"], "us");
    }
}

#[test]
#[ignore = "slow"]
fn a_device_with_a_fast_clock_signs_up_and_renews_itself() {
    let world = World::start(&topology(1, [1, 1, 1], ""));
    let _service = serve(&world, 0);
    let keystore = world.scratch().join("bo");
    for (offset, command) in
        [("+3m", &["login", "--trial", "bo"][..]), ("+1h", &["device", "renew"])]
    {
        let args = [&["--keystore", keystore.to_str().unwrap()], command].concat();
        let Some(ran) = crate::audits::verdicts::with_clock(&world, offset, &args) else { return };
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }
}
