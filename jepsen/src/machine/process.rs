//! A node's process.

use anyhow::{Context, bail};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

#[derive(Debug)]
pub enum NodeProcess {
    /// Started by the harness, and killed on drop.
    Child(Child),
    /// Part of an attached deployment.
    Other(u32),
}

impl NodeProcess {
    /// Starts `command` with its output appended to `log`.
    pub fn start(mut command: Command, log: &Path) -> anyhow::Result<Self> {
        let out = std::fs::File::options().create(true).append(true).open(log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()
            .with_context(|| format!("start {command:?}"))?;
        Ok(Self::Child(child))
    }

    /// Finds an existing process that runs `program` with `argument`.
    pub fn find(program: &str, argument: &Path) -> Option<Self> {
        let processes = std::fs::read_dir("/proc").ok()?.flatten();
        let mut pids = processes.filter_map(|p| p.file_name().to_str()?.parse::<u32>().ok());
        let argument = argument.as_os_str().as_encoded_bytes();
        let found = pids.find(|pid| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut words = line.split(|b| *b == 0);
            let first = words.next().unwrap_or_default();
            first.ends_with(program.as_bytes()) && words.any(|w| w == argument)
        });
        found.map(Self::Other)
    }

    pub fn pid(&self) -> u32 {
        match self {
            Self::Child(child) => child.id(),
            Self::Other(pid) => *pid,
        }
    }

    /// If the process has exited, returns its status. That of an attached process is not known, and reads as 0.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        match self {
            Self::Child(child) => child.try_wait().ok().flatten(),
            Self::Other(pid) => {
                (!Path::new(&format!("/proc/{pid}")).exists()).then(ExitStatus::default)
            }
        }
    }

    /// Sends a signal by name (`TERM`, `STOP`, `CONT`).
    pub fn signal(&self, name: &str) -> anyhow::Result<()> {
        super::run("kill", &[&format!("-{name}"), &self.pid().to_string()])?;
        Ok(())
    }

    pub fn wait(&mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        super::poll(limit, 20, || self.ended().is_some());
        self.ended()
            .with_context(|| format!("process {} is still running after {limit:?}", self.pid()))
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Self::Child(child) = self {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Finds one of the project's programs in `QUORATE_BIN`, or else next to this one.
pub fn binary(name: &str) -> anyhow::Result<PathBuf> {
    if let Some(dir) = std::env::var_os("QUORATE_BIN") {
        let path = PathBuf::from(dir).join(name);
        anyhow::ensure!(
            path.is_file(),
            "{} is missing; QUORATE_BIN must name the directory with quorate and quorate-node",
            path.display()
        );
        return Ok(path);
    }
    let exe = std::env::current_exe()?;
    // Test binaries are in the subdirectory `deps`.
    for dir in exe.ancestors().skip(1).take(2) {
        let path = dir.join(name);
        if path.is_file() {
            return Ok(path);
        }
    }
    bail!(
        "{name} is not beside {}; run `cargo build --workspace --bins`, or name its directory in QUORATE_BIN",
        exe.display()
    )
}

pub fn tail(log: &Path, lines: usize) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}
