//! Pages in a real browser: the console of a custodian and of a home, and the
//! transparency report. `QUORATE_SCREENSHOTS=DIR` saves screenshots.

use crate::audits::audit::{auditor, text};
use crate::operators::{people, support};
use crate::planes::{Credential, connector};
use crate::world::{HOME, World, eventually, node, topology};
use quorate_tests::shared::skip;
use rustls_pki_types::ServerName;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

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
        // The script contains every text that the page could show.
        let page = String::from_utf8(out.stdout).unwrap();
        page.split("<script").next().unwrap().to_owned()
    }

    /// Takes screenshots: desktop width in light and dark mode, and phone width.
    fn pictures(&self, name: &str, url: &str) {
        let Some(dir) = std::env::var_os("QUORATE_SCREENSHOTS") else {
            return;
        };
        for (kind, size, dark) in
            [("light", "1280,1100", "1"), ("dark", "1280,1500", "0"), ("narrow", "500,2400", "1")]
        {
            let to = Path::new(&dir).join(format!("{name}-{kind}.png"));
            let to = format!("--screenshot={}", to.display());
            let size = format!("--window-size={size}");
            let colours = format!("--blink-settings=preferredColorScheme={dark}");
            self.run(&[&to, &size, &colours], url);
        }
    }
}

/// Proxies local plain connections to an operator plane, adding the client certificate of
/// `viewer-CLUSTER`, which a fresh browser profile lacks.
fn forwarder(world: &World, cluster: &str) -> String {
    let to: SocketAddr = world.d.node(&node(cluster, 1)).operator;
    let own = world.scratch().join(format!("viewer-{cluster}"));
    let operator = Credential {
        name: "operator",
        files: Some((own.join("operator.crt"), own.join("operator.key"))),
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

fn wait_for(world: &World, command: &[&str], text: &str) {
    let shown = eventually(Duration::from_secs(60), || {
        let ran = world.quorate(command);
        anyhow::ensure!(ran.out.contains(text), "{ran:?}");
        Ok(())
    });
    shown.unwrap();
}

/// Opens a copy of the console whose first status is real, and whose later requests never end.
fn a_silent_node_does_not_look_healthy(browser: &Browser, console: &str) {
    let get = |url: &str| {
        let curl = Command::new("curl").args(["-sf", "--noproxy", "*", url]).output();
        String::from_utf8(curl.unwrap().stdout).unwrap()
    };
    let status = get(&console.replace("/console/", "/v1/status"));
    let network = format!(
        r#"<body><SCRIPT>
        let rounds = 0;
        fetch = async (path) => path !== "/v1/status" ? Promise.reject(new Error("refused"))
          : rounds++ ? new Promise(() => {{}}) : {{ok: true, json: async () => ({status})}};
        </SCRIPT>"#
    );
    let file = browser.scratch.join("silent.html");
    std::fs::write(&file, get(console).replace("<body>", &network)).unwrap();
    let url = format!("file://{}", file.display());
    let out = browser.run(&["--dump-dom", "--virtual-time-budget=30000"], &url);
    let page = String::from_utf8(out.stdout).unwrap();
    for shown in ["<title>Unknown: ae", "class=\"stale\"", "id=\"workers\""] {
        assert!(page.contains(shown), "{shown}: {page}");
    }
}

/// Checks that the first home's console names the home `other`, and does not vouch for it.
pub(crate) fn check_names_other_home(world: &World, other: &str) {
    let Some(program) = chromium() else { return };
    people::add(world, HOME, &format!("viewer-{HOME}"), "view");
    let page = Browser { program, scratch: world.scratch() }.page(&forwarder(world, HOME));
    assert!(page.contains(&format!("Homes not shown: {other}<")), "{page}");
    let (_, panel) = page.split_once("<section id=\"homes\"").expect("a panel of other homes");
    let (panel, _) = panel.split_once("</section>").unwrap();
    assert!(panel.contains(&format!(">{other}</th>")) && panel.contains("not asked"), "{panel}");
}

#[test]
#[ignore = "slow"]
fn a_viewer_gets_true_pages_in_a_real_browser_and_support_bundles_without_secrets() {
    let Some(program) = chromium() else { return };
    let mut world = World::lay_out(&topology(1, [1; 3], ""));
    support::plant_credentials(&world);
    world.d.start_all().unwrap();
    world.wait_ready();
    let [at_home, at_ch] =
        [HOME, "ch"].map(|at| people::add(&world, at, &format!("viewer-{at}"), "view"));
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
        &quorate_client::now_ms().to_string(),
        "--document",
        text(&signed_statement),
    ]);
    // Create pending decisions containing markup that the page must escape.
    let anna = world.dir().join("officers/ch/anna.key");
    let [clerk, court] = ["clerk.key", "court.key"].map(|f| scratch.join(f));
    world.quorate_ok(&["officer", "init-key", "--no-passphrase", "--out", text(&clerk)]);
    world.quorate_ok(&["order", "recipient-key", "--no-passphrase", "--out", text(&court)]);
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

    wait_for(&world, &["custodian", "status", "ch"], "cannot notify the officers");
    let ch = forwarder(&world, "ch");
    let cosigned = eventually(Duration::from_secs(60), || {
        let page = browser.page(&ch);
        anyhow::ensure!(page.contains("up to date"), "{page}");
        Ok(page)
    });
    let page = cosigned.unwrap();
    assert!(page.contains("data-state=\"ready\""), "{page}");
    for shown in [
        "<h1 id=\"name\">ch</h1>",
        "no auditor has signed",
        "freeze in force",
        "seized",
        "thaw",
        "anna",
        "District Court",
        "needs 2 approvals",
        "2 decisions wait",
        "notify-officers",
        "viewer-ch",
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
        "class=\"verdict warn\"",
        "<b>none</b>newest backup",
        "Certificates",
        "deliver-shares",
    ] {
        assert!(page.contains(shown), "{shown}: {page}");
    }
    assert!(!page.contains("Other homes") && !page.contains("Homes not shown"), "{page}");
    browser.pictures("console-home", &home);

    let (keep, report) = (scratch.join("kept"), scratch.join("report.html"));
    world.quorate(&["audit", "run", "--key", text(&key), "--keep", text(&keep)]);
    let of =
        ["audit", "report", "--bundle", text(&keep), "--from", "2026-01-01", "--to", "2100-01-01"];
    let made = world.quorate(&[&of[..], &["--html", text(&report)]].concat());
    assert!(matches!(made.code, Some(0..=2)), "{made:?}");
    let url = format!("file://{}", report.display());
    let page = browser.page(&url);
    for shown in ["Chat service of Home", "Switzerland", "times (1)", "<h3>Freezes", "froze all"] {
        assert!(page.contains(shown), "{shown}");
    }
    browser.pictures("report", &url);

    a_silent_node_does_not_look_healthy(&browser, &home);
    support::bundles_hold_no_secret(&mut world, &at_home, &at_ch);
    world.d.kill(&node("is", 1));
    wait_for(&world, &["status"], "NO MESSAGE CAN BE READ");
    let page = browser.page(&home);
    for shown in ["<title>Outage: ae", "class=\"verdict bad\"", "no message can be read"] {
        assert!(page.contains(shown), "{shown}: {page}");
    }
    browser.pictures("console-outage", &home);
}
