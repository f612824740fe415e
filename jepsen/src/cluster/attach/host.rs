//! Injects faults on a node's host, through one long `ssh` session.
//!
//! The session runs `agent.sh`, which undoes its faults when its input ends or the heartbeats stop.
//! So a harness that is killed or cut off leaves no fault behind.
//!
//! An installed agent would do the same, but testers would have to trust it and remove it. A lost
//! session ends the run without a verdict, because a fault may have ended earlier than the history
//! says.

use crate::machine::{Ticker, poll, say};
use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const AGENT: &str = include_str!("agent.sh");
/// Reads the agent from the input, so that a `pgrep -f` in the inventory does not find its text.
const LOADER: &str = r#"IFS= read -r -d "" agent && eval "$agent""#;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Enough for a service manager to stop or start a node.
const REPLY_MAX: Duration = Duration::from_secs(90);
/// A shared connection would outlive the session, and a prompt would block it.
const SSH_OPTIONS: [&str; 7] = [
    "BatchMode=yes",
    "ControlPath=none",
    "ConnectTimeout=10",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    "ExitOnForwardFailure=yes",
    // Otherwise each poll of a killed node prints a line.
    "LogLevel=ERROR",
];

/// How to reach a host, and how to control the node there.
#[derive(Clone, Debug)]
pub struct HostAccess {
    /// The destination for `ssh`, or `None` for this machine.
    pub destination: Option<String>,
    /// The `ssh` program and its options.
    pub ssh: Vec<String>,
    /// The working directory of `ssh`.
    pub dir: PathBuf,
    pub sudo: bool,
    /// The health plane, as the host itself reaches it.
    pub health: SocketAddr,
    /// Shell commands.
    pub pid: String,
    pub stop: String,
    pub start: String,
    pub undo_after_s: u64,
}

/// Quotes a word for a shell.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

struct Session {
    child: Child,
    input: Arc<Mutex<Option<ChildStdin>>>,
    replies: Receiver<String>,
    /// The health plane, as this machine reaches it.
    health: SocketAddr,
    _heartbeat: Ticker<()>,
}

impl Session {
    fn open(access: &HostAccess) -> anyhow::Result<Self> {
        let (mut command, health) = Self::command(access)?;
        // In its own process group it survives Ctrl-C, and can confirm that the faults are undone.
        command.current_dir(&access.dir).process_group(0);
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.with_context(|| format!("start {:?}", command.get_program()))?;
        let (mut input, output) = child.stdin.take().zip(child.stdout.take()).context("no pipe")?;
        let (reply, replies) = channel();
        std::thread::spawn(move || {
            // The login shell may print other lines.
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            let mut lines = lines.filter(|l| l.starts_with("ok ") || l.starts_with("error "));
            lines.try_for_each(|line| reply.send(line))
        });
        let [pid, stop, start] = [&access.pid, &access.stop, &access.start].map(|c| quoted(c));
        let after_s = access.undo_after_s;
        // If this fails, the first reply is missing.
        let _ = write!(
            input,
            "pid_command={pid} stop_command={stop} start_command={start} undo_after_s={after_s}\n{AGENT}\0"
        );
        let input = Arc::new(Mutex::new(Some(input)));
        let shared = input.clone();
        let _heartbeat = Ticker::start(HEARTBEAT, move |_: &mut ()| {
            let _ = shared.lock().as_mut().map(|input| input.write_all(b"\n"));
        });
        let session = Self { child, input, replies, health, _heartbeat };
        session.reply().context("open a session; check that ssh and sudo ask for no password")?;
        Ok(session)
    }

    fn command(access: &HostAccess) -> anyhow::Result<(Command, SocketAddr)> {
        let sudo = if access.sudo { "sudo -n " } else { "" };
        let agent = format!("exec {sudo}bash -c {}", quoted(LOADER));
        let Some(destination) = &access.destination else {
            let mut command = Command::new("sh");
            command.args(["-c", &agent]);
            return Ok((command, access.health));
        };
        let (program, options) = access.ssh.split_first().context("`ssh` names no program")?;
        let local = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut command = Command::new(program);
        command.args(options).args(SSH_OPTIONS.iter().flat_map(|option| ["-o", option]));
        command.args([
            "-T",
            "-L",
            &format!("{local}:{}", access.health),
            "--",
            destination,
            &agent,
        ]);
        Ok((command, local))
    }

    fn reply(&self) -> anyhow::Result<String> {
        let Ok(line) = self.replies.recv_timeout(REPLY_MAX) else {
            // A late reply must not be taken for that of the next request.
            self.input.lock().take();
            bail!("the session has ended, or does not answer");
        };
        match line.strip_prefix("ok ") {
            Some(text) => Ok(text.to_owned()),
            None => bail!("{}", line.trim_start_matches("error ")),
        }
    }

    fn call(&self, request: &str) -> anyhow::Result<String> {
        let line = format!("{request}\n");
        let sent = self.input.lock().as_mut().map(|input| input.write_all(line.as_bytes()));
        ensure!(matches!(sent, Some(Ok(()))), "the session has ended");
        self.reply()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.input.lock().take();
        // A local agent must not be killed while it undoes a fault, so this only waits.
        poll(Duration::from_secs(2), 10, || !matches!(self.child.try_wait(), Ok(None)));
    }
}

/// A fault that a host can have. They are undone in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostFault {
    Partition,
    Pause,
    Kill,
}

impl HostFault {
    fn undo_request(self) -> &'static str {
        match self {
            Self::Partition => "heal",
            Self::Pause => "resume",
            Self::Kill => "start",
        }
    }
}

/// The host of one node. Dropping it undoes its faults.
pub struct Host {
    /// The node's name.
    name: String,
    access: HostAccess,
    session: Session,
    active: BTreeSet<HostFault>,
    /// The node's process when the harness last looked.
    pub pid: Option<u32>,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} on {}", self.name, self.place())
    }
}

impl Host {
    pub fn connect(name: &str, access: HostAccess) -> anyhow::Result<Self> {
        let session = Session::open(&access).with_context(|| format!("reach {name}"))?;
        let mut host =
            Self { name: name.into(), access, session, active: BTreeSet::new(), pid: None };
        host.find_process()?;
        Ok(host)
    }

    /// Returns the destination for `ssh`, or `localhost`.
    pub fn place(&self) -> &str {
        self.access.destination.as_deref().unwrap_or("localhost")
    }

    pub fn health(&self) -> SocketAddr {
        self.session.health
    }

    fn call(&self, request: &str) -> anyhow::Result<String> {
        let verb = request.split(' ').next().unwrap_or_default().replace('_', " ");
        self.session
            .call(request)
            .with_context(|| format!("{} on {}: {verb}", self.name, self.place()))
    }

    /// Updates [`Self::pid`].
    pub fn find_process(&mut self) -> anyhow::Result<()> {
        self.pid = self.call("pid")?.parse().ok();
        Ok(())
    }

    /// Fails if the session has ended.
    pub fn check_session(&self) -> anyhow::Result<()> {
        self.call("pid").map(drop)
    }

    /// Checks that a fault can be injected, and changes nothing.
    pub fn check(&self, fault: HostFault) -> anyhow::Result<()> {
        let request = if fault == HostFault::Partition { "check_nft" } else { "check_signals" };
        self.call(request).map(drop)
    }

    fn inject(&mut self, fault: HostFault, request: &str) -> anyhow::Result<()> {
        // A request that fails may still have had its effect.
        self.active.insert(fault);
        self.call(request).map(drop)
    }

    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.inject(HostFault::Kill, "kill")
    }

    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.inject(HostFault::Pause, "pause")
    }

    /// Drops the packets that come from another peer plane, or go from its host to ours.
    ///
    /// Other traffic passes, so neither `ssh` nor clients are cut off.
    pub fn cut(&mut self, own: SocketAddr, from: &[SocketAddr]) -> anyhow::Result<()> {
        let rules = from.iter().map(|peer| {
            let family = if peer.is_ipv4() { "ip" } else { "ip6" };
            let rule = format!("RULE {family} saddr {} tcp", peer.ip());
            let (to, of) = (own.port(), peer.port());
            format!("{rule} dport {to} counter drop; {rule} sport {of} counter drop; ")
        });
        self.inject(HostFault::Partition, &format!("cut {}", String::from_iter(rules)))
    }

    /// Counts the packets that the present partition has dropped here.
    pub fn dropped(&self) -> u64 {
        let count = self.active.contains(&HostFault::Partition).then(|| self.call("dropped"));
        count.and_then(|count| count.ok()?.parse().ok()).unwrap_or(0)
    }

    /// Ends a fault, if it is active.
    pub fn undo(&mut self, fault: HostFault) -> anyhow::Result<()> {
        if self.active.contains(&fault) {
            self.call(fault.undo_request())?;
            self.active.remove(&fault);
            if fault == HostFault::Kill {
                self.find_process()?;
            }
        }
        Ok(())
    }

    /// Starts the node unless it runs, and updates [`Self::pid`].
    pub fn ensure_started(&mut self) -> anyhow::Result<()> {
        self.active.insert(HostFault::Kill);
        self.undo(HostFault::Kill)
    }

    /// Tries to end every fault, also if one of them fails.
    fn undo_all(&mut self) -> anyhow::Result<()> {
        let results = Vec::from_iter(self.active.clone().into_iter().map(|f| self.undo(f)));
        results.into_iter().collect()
    }

    fn advice(&self, fault: HostFault) -> String {
        match fault {
            HostFault::Partition => "nft delete table inet quorate_jepsen".into(),
            HostFault::Pause => {
                format!("kill -CONT {}", self.pid.map_or("PID".into(), |pid| pid.to_string()))
            }
            HostFault::Kill => self.access.start.clone(),
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if self.active.is_empty() {
            return;
        }
        let undone = self.undo_all().or_else(|_| {
            self.session = Session::open(&self.access)?;
            self.undo_all()
        });
        let (name, place, after_s) = (&self.name, self.place(), self.access.undo_after_s);
        let Err(e) = undone else { return say(&format!("undid the faults of {name}")) };
        let advice = Vec::from_iter(self.active.iter().map(|fault| self.advice(*fault)));
        say(&format!(
            "COULD NOT CONFIRM that the faults of {name} are undone: {e:#}\n  \
             {place} tries that by itself after {after_s} s. Check it, and if necessary run there:\n    {}",
            advice.join("\n    ")
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_no_node_gets_no_signal() {
        let mut other = Command::new("sleep").arg("600").spawn().unwrap();
        let access = HostAccess {
            destination: None,
            ssh: Vec::new(),
            dir: ".".into(),
            sudo: false,
            health: (Ipv4Addr::LOCALHOST, 1).into(),
            pid: format!("echo '{}'", other.id()),
            stop: String::new(),
            start: "exit 4".into(),
            undo_after_s: 600,
        };
        let mut host = Host::connect("ae/1", access).unwrap();
        assert_eq!(host.pid, None);
        let refused = format!("{:#}", host.kill().unwrap_err());
        assert!(refused.contains("no running quorate-node"), "{refused}");
        let failed = format!("{:#}", host.undo(HostFault::Kill).unwrap_err());
        assert!(failed.contains("'exit 4' ended with 4"), "{failed}");
        assert!(other.try_wait().unwrap().is_none());
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
