//! Executes the commands of `docs/audit.md`, and compares their output with the page.

use super::acknowledgements::{lose_a_freeze, until_exit};
use super::audit::{text, value};
use super::verdicts::{WAIT, assert_private, select};
use crate::custody::officers::Officers;
use crate::world::{HOME, Slot, World, eventually, node, topology};
use quorate_audit::AuditorKey;
use quorate_client::deployment::{ClientFile, Deployment};
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_deployment::topology::DEFAULT_TOPOLOGY;
use quorate_tests::deployment::binary;
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Begins the output of the page's first audit, which has no finding.
const CLEAN: &str = "clean:";

/// Returns each `$` command of the page's `console` blocks, with the lines below it.
fn steps(page: &str) -> Vec<(String, String)> {
    let page = page.replace("\\\n", "");
    let blocks = page.split("```").filter_map(|block| block.strip_prefix("console"));
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    let steps = steps.map(|step| step.split_once('\n').unwrap_or((step, "")));
    steps.map(|(command, output)| (command.to_owned(), output.to_owned())).collect()
}

/// Keeps only the words of a text. Numbers, dates and ids differ in each run.
fn words(text: &str) -> String {
    let varies = |w: &str| {
        w.contains(|c: char| c.is_ascii_digit())
            || (w.len() >= 8 && w.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    let all = text.split(|c: char| !c.is_alphanumeric()).filter(|w| !w.is_empty() && !varies(w));
    all.map(|word| format!(" {word} ")).collect()
}

/// Returns a part of `expected` that is not in `output`. `…` stands for any text.
fn missing<'a>(expected: &'a str, output: &str) -> Option<&'a str> {
    let output = words(output);
    expected.split(['\n', '…']).find(|part| !output.contains(&words(part)))
}

#[test]
#[ignore = "slow"]
fn output_that_differs_from_the_guide_is_noticed() {
    assert_eq!(missing("3 keys … read by Ada (3f2a)", "12 keys were read by Ada (99)"), None);
    assert_eq!(missing("3 keys\nread by Ada", "3 keys were read by Adam"), Some("read by Ada"));
}

/// Plays the year that the guide audits, and puts the files that it mentions into `desk`.
fn eventful_year(desk: &Path) -> World {
    let mut world = World::start(&topology(1, [1; 3], ""));
    lose_a_freeze(&mut world, |_| {});
    let chat = world.chat("Board");
    world.send(&chat, &["minutes".into()]);
    // The drill passes once the home has reached `ch` again.
    until_exit(&world, &["audit", "drill", "--chat", &chat], 0);
    // A restart drops the home's leases, so the next read needs the custodians.
    world.d.stop(&node(HOME, 1)).unwrap();
    world.d.start_node(&node(HOME, 1)).unwrap();
    world.wait_ready();
    until_exit(&world, &["message", "get", &chat, "1"], 0);

    let officers = Officers::new(&world);
    let names = format!("id,name\n{chat},Board\n{},Tess Keller\n", world.person().account());
    fs::write(desk.join("names.csv"), names).unwrap();
    let [ruling, court, order] =
        ["served/ruling.pdf", "court.key", "order.json"].map(|f| desk.join(f));
    fs::create_dir(desk.join("served")).unwrap();
    fs::write(&ruling, "the ruling").unwrap();
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", text(&court)]);
    let recipient = format!("--recipient={}.pub", text(&court));
    let mut open = vec!["order", "open", "ch", "--key", officers.file("cy"), &recipient];
    open.extend(["--issuer=District Court", "--legal-basis=file 7", "--reason=served"]);
    open.extend(["--from=2020-01-01", "--to=2020-02-01", "--chat", &chat]);
    open.extend(["--document", text(&ruling), "--out", text(&order)]);
    world.quorate_ok(&open);
    world
}

fn page() -> String {
    quorate_tests::source::read(Path::new("docs/audit.md"))
}

/// Runs a command of the page in `desk`, and checks its exit code and its output.
fn follow(desk: &Path, deployment: &Path, command: &str, (code, expected): (i32, &str)) {
    let public = AuditorKey::load(&desk.join("auditor.key")).map(|key| key.public().to_string());
    // The page's year has to include today.
    let script = command.replace("2026-01-01", "2020-01-01").replace("2027-01-01", "2100-01-01");
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(script.replacen("quorate", "timeout 600 \"$PROGRAM\"", 1));
    shell.current_dir(desk).env("PROGRAM", binary("quorate").unwrap());
    shell.env("QUORATE_DEPLOYMENT", deployment).env("AUDITOR", public.unwrap_or_default());
    shell.env("QUORATE_NO_PASSPHRASE", "true");
    // A busy machine can delay the inputs of the commands that download.
    let downloads = ["audit run", "audit export", "log show"].iter().any(|c| command.contains(c));
    let ran = eventually(if downloads { WAIT } else { Duration::ZERO }, || {
        if command.contains("audit export") {
            // An attempt that lacked an input has left its bundle.
            std::fs::remove_file(desk.join("2026.bundle")).ok();
        }
        let ran = shell.output()?;
        let output = String::from_utf8([ran.stdout, ran.stderr].concat())?;
        let outcome = (ran.status.code(), missing(expected, &output));
        anyhow::ensure!(outcome == (Some(code), None), "{command}\n{outcome:?}\n{output}");
        Ok(())
    });
    ran.unwrap();
}

/// Ends `quorate dev` with the test.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Makes an auditor's directory with only the files that the page's first table lists.
fn hand_over(dev: &Path, to: &Path) {
    let deployment = Deployment::find(Some(dev)).unwrap();
    let (home, ca) =
        (dev.join(&deployment.file.homes[0].name), dev.join(&deployment.file.homes[0].ca));
    fs::create_dir_all(to.join("trust")).unwrap();
    let page = page();
    for name in page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()) {
        match name {
            "client.toml" => {
                let (mut file, trust) = (deployment.file.clone(), Some("trust".into()));
                file.homes[0].ca = "home-NAME.crt".into();
                ClientFile { trust, operator: Default::default(), ..file }.write(to).unwrap();
            }
            "home-NAME.crt" => drop(fs::copy(&ca, to.join(name)).unwrap()),
            "trust/*.json" => {
                let all = fs::read_dir(home.join("trust")).unwrap().map(|file| file.unwrap());
                for file in all.filter(|file| text(&file.path()).ends_with(".json")) {
                    fs::copy(file.path(), to.join("trust").join(file.file_name())).unwrap();
                }
            }
            _ => drop(fs::copy(home.join(name), to.join(name)).unwrap()),
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_newcomer_follows_the_audit_guide_against_quorate_dev_and_every_command_succeeds() {
    let (slot, temporary) = (Slot::acquire(), tempfile::tempdir().unwrap());
    let desk = temporary.path();
    let [dev, file, given] = ["dev", "topology.toml", "given"].map(|name| desk.join(name));
    // The companies and the policy of `quorate dev`, with fewer nodes and on this test's ports.
    let companies = DEFAULT_TOPOLOGY.replace("nodes = 3", "nodes = 1");
    fs::write(&file, format!("{companies}\n[options]\nbase_port = {}\n", slot.base_port()))
        .unwrap();
    let mut command = Command::new(binary("quorate").unwrap());
    command.args(["--deployment", text(&dev), "dev", "--topology", text(&file)]);
    let mut running = Dev(command.stdout(Stdio::piped()).spawn().unwrap());
    assert!(BufReader::new(running.0.stdout.as_mut().unwrap()).skip_until(b'\n').unwrap() > 0);

    let mut first_audit = None;
    for (command, expected) in steps(&page()).into_iter().filter(|(c, _)| !c.contains("# example"))
    {
        let is_audit = expected.starts_with(CLEAN);
        follow(desk, &dev, &command, (0, if is_audit { &expected } else { "" }));
        first_audit = first_audit.or(is_audit.then_some((command, expected)));
    }
    let html = fs::read_to_string(desk.join("report.html")).unwrap();
    let (first_page, _) = html.split_once("</header>").unwrap();
    for shown in ["Example Chat", "FZ-LLC, United Arab Emirates", "Treuhand", "Iceland"] {
        assert!(first_page.contains(shown), "{shown}: {first_page}");
    }
    let report: Value =
        serde_json::from_slice(&fs::read(desk.join("report.json")).unwrap()).unwrap();
    let total = |name| select(&report["figures"], "name", name)[0]["all"].as_u64().unwrap();
    assert!(total("audit_tests") > 0 && total("opened_drill") == 0, "{}", report["figures"]);

    // A real auditor has no operator's certificate, and only the files that the page lists.
    hand_over(&dev, &given);
    let (command, expected) = first_audit.unwrap();
    let keystore = format!("quorate --keystore {}", text(&dev.join("keystores/ada")));
    let command = command.replacen("quorate", &keystore, 1).replace("--keep audit", "--keep new");
    follow(desk, &given, &command, (0, &expected));
}

#[test]
#[ignore = "slow"]
fn the_audit_guide_leads_from_the_credential_to_the_signed_report() {
    let temporary = tempfile::tempdir().unwrap();
    let desk = temporary.path();
    let world = eventful_year(desk);
    let steps = steps(page().split_once("## 1.").unwrap().1);
    assert!(steps.len() > 15, "{steps:?}");
    for (command, expected) in steps.iter().filter(|(_, output)| !output.starts_with(CLEAN)) {
        let code = command.split_once("exit code ").map_or(0, |(_, n)| n.parse().unwrap());
        follow(desk, world.dir(), command, (code, expected));
    }

    for (file, content) in [
        ("accesses.csv", "\"Tess Keller\""),
        ("changes.csv", "\"admit_auditor\""),
        ("orders.csv", "\"District Court\",\"file 7\""),
        ("findings.csv", "\"acknowledged\",\"Ada Muster\""),
        ("report.json", "\"by\": \"Ada Muster\""),
        ("report.html", "acknowledged by Ada Muster"),
        ("2026.signed", "1 of the findings acknowledged"),
    ] {
        assert!(fs::read_to_string(desk.join(file)).unwrap().contains(content), "{file}");
        assert_private(&desk.join(file));
    }
    assert_private(&desk.join("audit"));

    let [page, bundle] = ["report.html", "2026.bundle"].map(|name| desk.join(name));
    let verify = ["--json", "audit", "report", "verify", text(&page), "--bundle", text(&bundle)];
    AuditorKey::create(&desk.join("other.key"), &Protection::NONE).unwrap();
    let other = AuditorKey::load(&desk.join("other.key")).unwrap().public().to_string();
    value(world.quorate(&[&verify[..], &["--auditor", &other]].concat()), 1);
    let id = format!("ed25519:{}", AuditorKey::load(&desk.join("auditor.key")).unwrap().id());
    let signed = desk.join("2026.signed");
    let args = ["audit", "verify", text(&bundle), "--signed", text(&signed), "--auditor", &id];
    let mistaken = world.quorate(&args);
    assert!(mistaken.err.contains("id instead of its key"), "{mistaken:?}");
    let html = fs::read_to_string(&page).unwrap();
    for (from, to, code) in [
        ("\n", "\r\n", 0),
        ("1</b> order", "0</b> order", 1),
        ("</html>\n", "</html>\n<style>article{display:none}</style>", 1),
    ] {
        fs::write(&page, html.replace(from, to)).unwrap();
        value(world.quorate(&verify), code);
    }
}
