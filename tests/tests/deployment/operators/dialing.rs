//! Outgoing connections in networks with silent addresses, or with a proxy as the way out.

use crate::lifecycle::guide::Shell;
use crate::world::{HOME, Ran, Slot, TESTER, World, topology};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};

const PASSWORD: &str = "open-sesame";
/// `anna:open-sesame` in Base64.
const CREDENTIALS: &str = "YW5uYTpvcGVuLXNlc2FtZQ==";

/// Runs `test` in a new network namespace, which has the loopback addresses and 10.0.0.1.
fn in_own_network(name: &str, test: fn()) {
    let shell = Shell::new(Path::new("/"));
    if shell.execute("unshare --net --mount nft list ruleset; type ip").code != Some(0) {
        return quorate_tests::shared::skip(name, "needs root, iproute2 and nftables");
    }
    let _slot = Slot::acquire();
    let thread = std::thread::spawn(move || {
        // SAFETY: the call takes no pointer. It moves only this thread and what that starts.
        #[allow(unsafe_code)]
        let result = unsafe { libc::unshare(libc::CLONE_NEWNET) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        succeed(&shell, "ip link set lo up; ip address add 10.0.0.1/32 dev lo");
        test();
    });
    thread.join().unwrap();
}

#[track_caller]
fn succeed(shell: &Shell, script: &str) -> Ran {
    let ran = shell.execute(script);
    assert_eq!(ran.code, Some(0), "{script}: {ran:?}");
    ran
}

/// Returns a command with which the sign-in service asks the provider at `issuer` for its keys.
fn check_provider(world: &World, issuer: &str) -> String {
    let dir = &world.d.layout.authorities[0].dir;
    let settings = format!(
        "url = 'http://127.0.0.1:1'\nlisten = '127.0.0.1:1'\n\
         [[provider]]\nname = 'company'\nissuer = '{issuer}'\nclient_id = 'quorate'"
    );
    std::fs::write(dir.join("sign-in.toml"), settings).unwrap();
    format!("quorate identity serve --check --authority {}", dir.display())
}

/// An HTTP proxy that demands [`CREDENTIALS`], and opens tunnels only to IP addresses.
struct Proxy {
    address: SocketAddr,
    /// The `HOST:PORT` of each request with the right credentials.
    targets: Arc<Mutex<BTreeSet<String>>>,
}

impl Proxy {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self { address: listener.local_addr().unwrap(), targets: Arc::default() };
        let targets = proxy.targets.clone();
        std::thread::spawn(move || {
            while let Ok((caller, _)) = listener.accept() {
                let targets = targets.clone();
                std::thread::spawn(move || Self::serve(caller, &targets));
            }
        });
        proxy
    }

    fn serve(mut caller: TcpStream, targets: &Mutex<BTreeSet<String>>) -> io::Result<()> {
        // The caller sends nothing more before the reply, so the buffer takes only the head.
        let lines = BufReader::new(&caller).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        if !head.contains(&format!("Proxy-Authorization: Basic {CREDENTIALS}")) {
            return caller.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n");
        }
        let target = head[0].strip_prefix("CONNECT ").unwrap().split(' ').next().unwrap();
        targets.lock().unwrap().insert(target.to_owned());
        let Ok(Ok(callee)) = target.parse::<SocketAddr>().map(TcpStream::connect) else {
            return caller.write_all(b"HTTP/1.1 502 Bad Gateway\r\n\r\n");
        };
        caller.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        let pump = |mut from: &TcpStream, mut to: &TcpStream| {
            let _ = to.set_nodelay(true);
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        };
        std::thread::scope(|scope| {
            scope.spawn(|| pump(&caller, &callee));
            pump(&callee, &caller);
        });
        Ok(())
    }

    fn url(&self, password: &str) -> String {
        format!("http://anna:{password}@{}", self.address)
    }

    /// Returns the targets since the last call.
    fn take_targets(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.targets.lock().unwrap())
    }
}

#[test]
#[ignore = "slow"]
fn silent_addresses_cut_off_neither_a_client_nor_the_sign_in_service() {
    in_own_network("silent addresses", || {
        let world = World::start(&topology(1, [1; 3], "host = '127.0.0.2'"));
        let chat = world.chat("silence");
        let port = world.d.layout.home().client_endpoints()[0].port();
        let url = format!("https://localhost:{port}");
        let client = format!(
            "deployment = '{}'\ntrust = 'ae/trust'\n\
             [[home]]\nname = 'ae'\nendpoints = ['{url}']\nca = 'ae/ca.crt'",
            world.d.layout.deployment
        );
        std::fs::write(world.dir().join("client.toml"), client).unwrap();
        // The resolver prefers both silent addresses to the one that answers.
        let hosts = "::1 localhost\n127.0.0.1 localhost\n127.0.0.2 localhost\n";
        std::fs::write(world.dir().join("hosts"), hosts).unwrap();
        let rules = format!(
            "table inet t {{ chain c {{ type filter hook input priority 0; \
             tcp dport {port} ip daddr 127.0.0.2 accept; tcp dport {port} drop; }}; }}"
        );
        let mut shell = Shell::of(&world);
        succeed(&shell, &format!("nft '{rules}'"));
        shell.launcher = vec!["unshare".into(), "--mount".into()];
        let mount = "mount --bind hosts /etc/hosts";

        let send = format!("quorate --keystore keystores/{TESTER} message send {chat} hello");
        succeed(&shell, &format!("{mount}; {send}"));
        assert_eq!(world.texts(&chat), ["hello"]);

        // The home stands in for a provider. Whoever rejects its certificate has reached it.
        let checked = shell.execute(&format!("{mount}; {}", check_provider(&world, &url)));
        assert!(checked.err.contains("invalid peer certificate"), "{checked:?}");
    });
}

#[test]
#[ignore = "slow"]
fn connections_to_others_go_through_the_proxy_and_those_within_a_cluster_do_not() {
    in_own_network("outbound proxy", || {
        let mut world = World::lay_out(&topology(3, [1; 3], "host = '10.0.0.1'"));
        let (of_home, of_user) = (Proxy::start(), Proxy::start());
        let url = of_home.url(PASSWORD);
        // Variables in lower case override those of the machine that runs the test.
        for name in world.d.names() {
            let exempt = if name.0 == HOME { "other.invalid" } else { "*" };
            let env = [("https_proxy", url.as_str()), ("no_proxy", exempt)];
            world.d.start_node_with(&name, &env).unwrap();
        }
        world.wait_ready();
        let shell = Shell::of(&world);
        shell.set("https_proxy", "").set("HTTPS_PROXY", of_user.url(PASSWORD));
        shell.set("no_proxy", "").set("NO_PROXY", "");

        let script = "quorate login --name anna; quorate --identity anna chat create Tunnel";
        succeed(&shell, script);
        let send = "QUORATE_LOG=trace quorate --identity anna message send Tunnel hello";
        let log = succeed(&shell, send).err;
        assert!(log.contains(&of_user.address.to_string()), "{log}");
        assert!(!log.contains(PASSWORD) && !log.contains(CREDENTIALS), "{log}");
        let (endpoints, asked) = (world.d.layout.home().client_endpoints(), of_user.take_targets());
        assert!(endpoints.iter().any(|at| asked.contains(&at.to_string())), "{asked:?}");
        let nodes = world.d.layout.custodians().flat_map(|cluster| &cluster.nodes);
        let custodians = BTreeSet::from_iter(nodes.map(|node| node.peer.to_string()));
        let asked = of_home.take_targets();
        assert!(asked.len() >= 2 && asked.is_subset(&custodians), "{asked:?} {custodians:?}");

        // A connection that the previous command gave up could arrive late at the old proxy.
        let of_service = Proxy::start();
        let check = check_provider(&world, "https://login.invalid");
        shell.set("HTTPS_PROXY", of_service.url(PASSWORD)).execute(&check);
        assert_eq!(Vec::from_iter(of_service.take_targets()), ["login.invalid:443"]);

        let refused = shell.set("HTTPS_PROXY", of_service.url("mistyped")).execute(&check).err;
        assert!(refused.contains("proxy authorization required"), "{refused}");
        assert!(refused.contains("HTTPS_PROXY") && !refused.contains("mistyped"), "{refused}");
        // The password is still wrong, so this succeeds only without the proxy.
        succeed(&shell, "NO_PROXY=10.0.0.0/8 quorate --identity anna message send Tunnel direct");
    });
}
