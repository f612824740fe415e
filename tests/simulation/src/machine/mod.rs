//! Machines, clocks, disks and a network on one thread. Nothing here knows Quorate's protocols.

mod disk;
mod kernel;
mod libc_overrides;
mod network;
mod process;

pub use disk::{Death, empty_dir};
pub use kernel::end_running_node;
pub use libc_overrides::{
    START_MS, catch_interrupts, end_with_parent, is_interrupted, now_ms, redirect_output,
};
pub use network::{COPY_SITE, Host};

use disk::{DISKS, Disk, UnsyncedFiles};
use futures::FutureExt;
use kernel::OUTPUTS;
use network::NETWORK;
use process::Process;
use quorate_core::version::simulate_later;
use rand::seq::SliceRandom;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

/// Timers fire up to this late, because tokio does not tell when the next one is due.
const TICK_MS: u64 = 25;

pub type Pid = u64;
/// Gets the result of a process's main function when it returns.
pub type Returned<T> = Rc<RefCell<Option<T>>>;

/// What is wrong with the machines and the network. By default, nothing is.
#[derive(Default)]
pub struct Conditions {
    /// Directions in which no packet passes.
    pub cuts: BTreeSet<(Host, Host)>,
    /// The longest one-way delay to and from a site.
    pub delays_ms: BTreeMap<u8, u64>,
    /// How far the wall clock of a machine is ahead.
    pub skews_ms: BTreeMap<Host, i64>,
    /// Machines whose processes do not run.
    pub paused: BTreeSet<Host>,
    pub stalled_disks: BTreeSet<Host>,
    /// The space on disks that other programs have filled. At 0, every write fails, as on Btrfs or ZFS.
    pub free_bytes: BTreeMap<Host, u64>,
    /// The chance that a process misses its turn, or that a disk takes until the next tick.
    pub lag_chance: f64,
}

impl Conditions {
    fn draws_lag(&self) -> bool {
        self.lag_chance > 0.0 && rand::random_bool(self.lag_chance)
    }
}

pub struct Machines {
    processes: BTreeMap<Pid, Process>,
    /// Processes that must run before the time advances.
    runnable: BTreeSet<Pid>,
    last_pid: Pid,
    jumped_ms: u64,
    /// What the killed node of each machine has written, but not synced.
    unsynced: BTreeMap<Host, UnsyncedFiles>,
    /// The machines whose new processes run the simulated next version.
    upgraded: BTreeSet<Host>,
}

/// Runs a process's code as its version. Code outside of processes reads all machines' rows.
fn as_version<T>(is_upgraded: bool, upgraded: &BTreeSet<Host>, code: impl FnOnce() -> T) -> T {
    simulate_later(is_upgraded.into());
    let result = code();
    simulate_later((!upgraded.is_empty()).into());
    result
}

/// Returns the machine whose code is running.
pub fn running_host() -> Host {
    NETWORK.try_lock().map_or_else(Host::default, |network| network.running.1)
}

/// The reason in [`Machines::take_exits`] for a process that crashed at a failpoint or in a sync.
pub const CRASHED: &str = "crashed on purpose";

/// Ends the running process at this line of its code. Call it from a failpoint.
pub fn crash_running_process() -> ! {
    kernel::end_running_process(Death::Kill, CRASHED);
    // Unlike a panic, this calls no hook.
    std::panic::resume_unwind(Box::new(CRASHED))
}

impl Machines {
    /// Turns this process into a simulation. Call it once, as the first thing on a new thread.
    pub fn new(seed: u64) -> Self {
        libc_overrides::take_over(seed);
        quorate_platform::simulate(&kernel::Kernel);
        let (processes, runnable, unsynced, upgraded) = Default::default();
        Self { processes, runnable, last_pid: 0, jumped_ms: 0, unsynced, upgraded }
    }

    /// Installs the simulated next version on a machine. Running processes keep theirs.
    pub fn upgrade(&mut self, host: Host) {
        self.upgraded.insert(host);
    }

    /// Creates a process without a main function. `polls_files` enables tokio's I/O driver.
    pub fn create_process(&mut self, host: Host, polls_files: bool) -> Pid {
        self.last_pid += 1;
        let process = Process::new(host, self.upgraded.contains(&host), polls_files);
        self.processes.insert(self.last_pid, process);
        self.last_pid
    }

    /// Puts the directory `dir` of a process on a simulated disk.
    pub fn mount(&mut self, pid: Pid, dir: PathBuf) {
        let unsynced = self.unsynced.remove(&self.processes[&pid].host).unwrap_or_default();
        DISKS.lock().insert(pid, Disk::new(dir, unsynced));
    }

    /// Lets a process with a disk complete `count` syncs, and die in the next one.
    pub fn crash_in_sync(&mut self, pid: Pid, count: u32, death: Death) {
        DISKS.lock().get_mut(&pid).unwrap().fatal_sync = Some((count, death));
    }

    pub fn cancel_crashes_in_syncs(&mut self) {
        DISKS.lock().values_mut().for_each(|disk| disk.fatal_sync = None);
    }

    /// Keeps what a process prints, for [`Self::take_output`].
    pub fn capture_output(&mut self, pid: Pid) {
        OUTPUTS.lock().insert(pid, Default::default());
    }

    /// Returns the standard output and the standard error of a process.
    pub fn take_output(&mut self, pid: Pid) -> [String; 2] {
        let outputs = OUTPUTS.lock().remove(&pid).unwrap();
        outputs.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Starts `main` in a process. The tasks that it spawns run until the process is killed.
    pub fn start<T: 'static>(
        &mut self,
        pid: Pid,
        main: impl Future<Output = T> + 'static,
    ) -> Returned<T> {
        let returned = Returned::default();
        let slot = returned.clone();
        // As for a task, the panic hook decides what follows from a panic.
        let main = AssertUnwindSafe(Box::pin(main)).catch_unwind();
        let main = main.map(move |value| drop(slot.replace(value.ok())));
        self.processes.get_mut(&pid).unwrap().set_main(main.boxed_local());
        self.runnable.insert(pid);
        returned
    }

    /// Polls `future` as a part of a process, until it waits for a packet or for a later time.
    pub fn poll<T>(&mut self, pid: Pid, future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        let process = self.processes.get_mut(&pid).unwrap();
        NETWORK.lock().running = (pid, process.host);
        as_version(process.is_upgraded, &self.upgraded, || process.poll(future))
    }

    /// Ends a process at once, unless it has ended. `owned` is dropped as a part of it.
    pub fn kill<T>(&mut self, pid: Pid, death: Death, owned: T) {
        let Some(process) = self.processes.remove(&pid) else { return };
        // First, so that no destructor can send a last message or store anything.
        NETWORK.lock().close_all(pid);
        let mut disk = DISKS.lock().remove(&pid);
        disk.iter_mut().for_each(|disk| disk.copy_survivors(death));
        let host = process.host;
        NETWORK.lock().running = (pid, host);
        libc_overrides::take_turn(pid, 0, || process.kill(owned));
        self.unsynced.extend(disk.map(|disk| (host, disk.put_survivors_back())));
    }

    /// Advances to the next packet or tick, and runs the processes that it concerns, in random order.
    pub fn step(&mut self) {
        if self.runnable.is_empty() {
            let tick_ms = (now_ms() / TICK_MS + 1) * TICK_MS;
            let mut network = NETWORK.lock();
            let next_ms = network.next_arrival_ms().unwrap_or(tick_ms).clamp(now_ms(), tick_ms);
            libc_overrides::set_now_ms(next_ms);
            self.runnable = network.deliver();
            if next_ms == tick_ms {
                self.runnable.extend(self.processes.keys());
            }
        }
        let mut runnable = Vec::from_iter(std::mem::take(&mut self.runnable));
        runnable.shuffle(&mut rand::rng());
        for pid in runnable {
            let Some(process) = self.processes.get_mut(&pid) else { continue };
            let mut network = NETWORK.lock();
            if network.conditions.paused.contains(&process.host) || network.conditions.draws_lag() {
                continue;
            }
            network.running = (pid, process.host);
            let skew_ms = network.conditions.skews_ms.get(&process.host).copied().unwrap_or(0);
            drop(network);
            as_version(process.is_upgraded, &self.upgraded, || {
                libc_overrides::take_turn(pid, skew_ms, || process.run_until_idle())
            });
        }
    }

    /// Moves all clocks forward, as if every machine had been suspended.
    pub fn jump(&mut self, ms: u64) {
        libc_overrides::set_now_ms(now_ms() + ms);
        self.jumped_ms += ms;
    }

    /// Returns how long the machines have run, which leaves the jumps out.
    pub fn uptime_ms(&self) -> u64 {
        now_ms() - START_MS - self.jumped_ms
    }

    /// Returns the processes that asked to exit, with their reasons.
    pub fn take_exits(&mut self) -> BTreeMap<Pid, String> {
        std::mem::take(&mut NETWORK.lock().exits)
    }

    pub fn set_conditions(&mut self, conditions: Conditions) {
        NETWORK.lock().set_conditions(conditions);
    }

    /// Breaks all open connections of a machine, as a firewall does that has lost its state.
    pub fn reset_connections(&mut self, host: Host) {
        NETWORK.lock().reset(host);
    }

    /// Delays each packet to and from `site` by up to `ms`.
    pub fn delay(&mut self, site: u8, ms: u64) {
        NETWORK.lock().conditions.delays_ms.insert(site, ms);
    }

    /// Lets the machines in [`COPY_SITE`] take the place of those in `site`, for each other.
    pub fn copy_site(&mut self, site: u8) {
        NETWORK.lock().copied_site = site;
    }

    /// Adds `bytes` to the trace, which also covers every packet.
    pub fn trace(&mut self, bytes: &[u8]) {
        NETWORK.lock().trace.update(bytes);
    }

    pub fn trace_hash(&self) -> String {
        NETWORK.lock().trace.finalize().to_hex().to_string()
    }
}
