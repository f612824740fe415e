//! Pages in a real browser: the console of a custodian and of a home, and the
//! transparency report. `QUORATE_SCREENSHOTS=DIR` saves screenshots.

use crate::audits::audit::{auditor, text};
use crate::planes::{Credential, connector};
use crate::world::{HOME, World, node, topology};
use quorate_tests::shared::skip;
use rustls_pki_types::ServerName;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Timeout for one browser run.
const LIMIT: &str = "90s";
/// Time that a page may run before it is inspected.
const PAGE_MS: &str = "4000";

/// Finds Debian's chromium. Its absence is a failure in CI.
fn chromium() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found =
        std::env::split_paths(&path).map(|dir| dir.join("chromium")).find(|file| file.is_file());
    if found.is_none() {
        skip("pages in a browser", "there is no chromium on the PATH");
    }
    found
}

struct Browser<'a> {
    program: PathBuf,
    scratch: &'a Path,
}

impl Browser<'_> {
    fn run(&self, args: &[&str], url: &str) -> Output {
        let profile = tempfile::tempdir_in(self.scratch).unwrap();
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", LIMIT]).arg(&self.program);
        command.args([
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--hide-scrollbars",
            "--enable-logging=stderr",
        ]);
        // Chromium's sandbox does not start as root.
        if std::fs::metadata("/proc/self").unwrap().uid() == 0 {
            command.arg("--no-sandbox");
        }
        let profile = format!("--user-data-dir={}", profile.path().display());
        let wait = format!("--virtual-time-budget={PAGE_MS}");
        let out = command.args([&profile, &wait]).args(args).arg(url).output();
        let out = out.unwrap();
        assert!(out.status.success(), "{out:?}");
        out
    }

    /// Returns the rendered page. Fails on script errors and refused requests.
    fn page(&self, url: &str) -> String {
        let out = self.run(&["--dump-dom"], url);
        let said = String::from_utf8_lossy(&out.stderr);
        let wrong: Vec<&str> = said.lines().filter(|l| l.contains("CONSOLE")).collect();
        assert!(wrong.is_empty(), "{url}: {wrong:#?}");
        String::from_utf8(out.stdout).unwrap()
    }

    /// Takes screenshots: desktop width in light and dark mode, and phone width.
    fn pictures(&self, name: &str, url: &str) {
        let Some(dir) = std::env::var_os("QUORATE_SCREENSHOTS") else {
            return;
        };
        for (kind, size, dark) in
            [("light", "1280,1500", "1"), ("dark", "1280,1500", "0"), ("narrow", "500,2400", "1")]
        {
            let to = Path::new(&dir).join(format!("{name}-{kind}.png"));
            let to = format!("--screenshot={}", to.display());
            let size = format!("--window-size={size}");
            let colours = format!("--blink-settings=preferredColorScheme={dark}");
            self.run(&[&to, &size, &colours], url);
        }
    }
}

/// Proxies local plain connections to an operator plane, adding the operator's client
/// certificate, which a fresh browser profile lacks.
fn forwarder(world: &World, cluster: &str) -> String {
    let to: SocketAddr = world.d.node(&node(cluster, 1)).operator;
    let own = world.d.layout.cluster(cluster).unwrap();
    let operator = Credential {
        name: "operator",
        files: Some((own.operator_cert.clone(), own.operator_key.clone())),
        bearer: None,
        cookie: None,
    };
    let tls = connector(&operator, &[b"http/1.1"]);
    let listener = world.wait(tokio::net::TcpListener::bind("127.0.0.1:0"));
    let listener = listener.unwrap();
    let at = listener.local_addr().unwrap();
    world.rt.spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                let tcp = tokio::net::TcpStream::connect(to).await.unwrap();
                let name = ServerName::try_from("127.0.0.1").unwrap();
                let mut to = tls.connect(name, tcp).await.unwrap();
                // Either side may disconnect first.
                let _ = tokio::io::copy_bidirectional(&mut from, &mut to).await;
            });
        }
    });
    format!("http://{at}/console/")
}

#[test]
fn pages_show_what_is_there_in_a_real_browser() {
    let Some(program) = chromium() else { return };
    let world = World::start(&topology(1, [1; 3], ""));
    let scratch = world.scratch().to_owned();
    let browser = Browser { program, scratch: &scratch };
    let chat = world.chat("shown");
    world.send(&chat, &["a record".into()]);
    let key = auditor(&world);
    let signed_statement = scratch.join("demand.pdf");
    std::fs::write(&signed_statement, "a court's paper").unwrap();
    world.quorate_ok(&[
        "home",
        "disclosure",
        "enter",
        "--legal-basis",
        "Art. 1",
        "--category",
        "times",
        "--accounts",
        "2",
        "--records",
        "40",
        "--date",
        "2026-02-03",
        "--document",
        text(&signed_statement),
    ]);
    // Create pending decisions containing markup that the page must escape.
    let anna = world.dir().join("officers/anna.key");
    let [clerk, court] = ["clerk.key", "court.key"].map(|f| scratch.join(f));
    world.quorate_ok(&["officer", "init-key", "--out", text(&clerk)]);
    world.quorate_ok(&["order", "recipient-key", "--out", text(&court)]);
    let public = scratch.join("court.key.pub");
    let order = [
        "order",
        "open",
        "ch",
        "--key",
        text(&clerk),
        "--issuer",
        "District Court",
        "--legal-basis",
        "Art. 1, file 7",
        "--document",
        text(&signed_statement),
        "--chat",
        &chat,
        "--from",
        "2026-01-01",
        "--to",
        "2026-02-01",
        "--reason",
        "served today",
        "--recipient",
        text(&public),
    ];
    world.quorate_ok(&order);
    let reason = "<img src=x onerror=alert(1)> & over";
    world.quorate_ok(&["custodian", "freeze", "ch", "--reason", "seized"]);
    let propose = ["officer", "propose", "ch", "--key", text(&anna), "--reason", reason];
    world.quorate_ok(&[&propose[..], &["thaw"]].concat());

    let ch = forwarder(&world, "ch");
    let page = browser.page(&ch);
    assert!(page.contains("data-state=\"ready\""), "{page}");
    for shown in [
        "<h1 id=\"name\">ch</h1>",
        "up to date",
        "no auditor has signed",
        "freeze in force",
        "seized",
        "thaw",
        "anna",
        "District Court",
        "needs 2 approvals",
    ] {
        assert!(page.contains(shown), "{shown}: {page}");
    }
    assert!(page.contains("&lt;img src=x") && !page.contains("<img"), "{page}");
    browser.pictures("console-custodian", &ch);
    let home = forwarder(&world, HOME);
    let page = browser.page(&home);
    for shown in [
        "data-state=\"ready\"",
        "more custodians may be lost",
        "Keys in memory",
        "Keys of is",
        "recorded by",
    ] {
        assert!(page.contains(shown), "{shown}: {page}");
    }
    browser.pictures("console-home", &home);

    let (keep, report) = (scratch.join("kept"), scratch.join("report.html"));
    world.quorate(&["audit", "run", "--key", text(&key), "--keep", text(&keep)]);
    let of =
        ["audit", "report", "--bundle", text(&keep), "--from", "2026-01-01", "--to", "2100-01-01"];
    let made = world.quorate(&[&of[..], &["--html", text(&report)]].concat());
    assert!(matches!(made.code, Some(0..=2)), "{made:?}");
    let url = format!("file://{}", report.display());
    let page = browser.page(&url);
    for shown in ["Disclosed data", "metadata: who wrote when", "<h2>Freezes", "<h2>Custodians"] {
        assert!(page.contains(shown), "{shown}");
    }
    browser.pictures("report", &url);
}
