//! Operating system resources: programs, namespaces, disks and the network.

pub mod image;
pub mod inside;
pub mod memory;
pub mod net;
pub mod process;
pub mod sys;

use anyhow::{Context, ensure};
use std::io::Write;
use std::process::{Command, Output};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Prints progress to standard error, and ignores write errors.
pub fn say(what: &str) {
    let _ = writeln!(std::io::stderr(), "{what}");
}

/// Polls `condition` until it holds or `limit` has passed, and returns whether it held.
pub fn poll(limit: Duration, every_ms: u64, mut condition: impl FnMut() -> bool) -> bool {
    let until = Instant::now() + limit;
    while !condition() {
        if Instant::now() >= until {
            return false;
        }
        std::thread::sleep(Duration::from_millis(every_ms));
    }
    true
}

/// A thread that updates a state periodically, until it is stopped or dropped.
pub struct Ticker<T>(Sender<()>, JoinHandle<T>);

impl<T: Default + Send + 'static> Ticker<T> {
    pub fn start(every: Duration, mut tick: impl FnMut(&mut T) + Send + 'static) -> Self {
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            let mut state = T::default();
            loop {
                tick(&mut state);
                if stopped.recv_timeout(every) != Err(RecvTimeoutError::Timeout) {
                    return state;
                }
            }
        });
        Self(stop, thread)
    }

    /// Returns the final state, or the default if the thread panicked.
    pub fn stop(self) -> T {
        drop(self.0);
        self.1.join().unwrap_or_default()
    }
}

/// Runs a program. If it fails, the error includes its output.
pub fn run(program: &str, args: &[&str]) -> anyhow::Result<Output> {
    done(Command::new(program).args(args))
}

/// Like [`run`], for a prepared command.
pub fn done(command: &mut Command) -> anyhow::Result<Output> {
    let program = command.get_program().to_string_lossy().into_owned();
    let out = command.output().with_context(|| format!("start {program}; is it installed?"))?;
    let args = command.get_args().map(|a| a.to_string_lossy());
    ensure!(
        out.status.success(),
        "{program} {}: {}\n{}{}",
        args.collect::<Vec<_>>().join(" "),
        out.status,
        String::from_utf8_lossy(&out.stdout),
        String::from_utf8_lossy(&out.stderr)
    );
    Ok(out)
}

pub fn text(path: &std::path::Path) -> anyhow::Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
