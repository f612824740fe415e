//! Machines, clocks and a network on one thread. Nothing here knows Quorate's protocols.

mod libc_overrides;
mod network;
mod process;

pub use libc_overrides::{
    START_MS, catch_interrupts, end_with_parent, is_interrupted, now_ms, redirect_output,
};
pub use network::{COPY_SITE, Host};

use futures::FutureExt;
use network::NETWORK;
use process::Process;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

/// Timers fire up to this late, because tokio does not tell when the next one is due.
const TICK_MS: u64 = 25;

pub type Pid = u64;
/// Gets the result of a process's main function when it returns.
pub type Returned<T> = Rc<RefCell<Option<T>>>;

pub struct Machines {
    processes: BTreeMap<Pid, Process>,
    /// Processes that must run before the time advances.
    runnable: BTreeSet<Pid>,
    last_pid: Pid,
    /// How far the wall clocks of machines are ahead.
    pub skews_ms: BTreeMap<Host, i64>,
}

/// Returns the machine whose code is running.
pub fn running_host() -> Host {
    NETWORK.try_lock().map_or_else(Host::default, |network| network.running.1)
}

/// The reason in [`Machines::take_exits`] for a process that [`crash_running_process`] ended.
pub const CRASHED: &str = "crashed on purpose";

/// Ends the running process at this line of its code. Call it from a failpoint.
pub fn crash_running_process() -> ! {
    let pid = NETWORK.lock().running.0;
    NETWORK.lock().exits.insert(pid, CRASHED.into());
    // Unlike a panic, this calls no hook.
    std::panic::resume_unwind(Box::new(CRASHED))
}

impl Machines {
    /// Turns this process into a simulation. Call it once, as the first thing on a new thread.
    pub fn new(seed: u64) -> Self {
        libc_overrides::take_over(seed);
        quorate_platform::simulate(&network::Sockets);
        let (processes, runnable, skews_ms) = Default::default();
        Self { processes, runnable, last_pid: 0, skews_ms }
    }

    /// Creates a process without a main function. `polls_files` enables tokio's I/O driver.
    pub fn create_process(&mut self, host: Host, polls_files: bool) -> Pid {
        self.last_pid += 1;
        self.processes.insert(self.last_pid, Process::new(host, polls_files));
        self.last_pid
    }

    /// Starts `main` in a process. The tasks that it spawns run until the process is killed.
    pub fn start<T: 'static>(
        &mut self,
        pid: Pid,
        main: impl Future<Output = T> + 'static,
    ) -> Returned<T> {
        let returned = Returned::default();
        let slot = returned.clone();
        let main = Box::pin(main).map(move |value| drop(slot.replace(Some(value))));
        self.processes.get_mut(&pid).unwrap().set_main(main.boxed_local());
        self.runnable.insert(pid);
        returned
    }

    /// Polls `future` as a part of a process, until it waits for a packet or for a later time.
    pub fn poll<T>(&mut self, pid: Pid, future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        let process = self.processes.get_mut(&pid).unwrap();
        NETWORK.lock().running = (pid, process.host);
        process.poll(future)
    }

    /// Ends a process at once. `owned` is dropped as a part of it.
    pub fn kill<T>(&mut self, pid: Pid, owned: T) {
        // First, so that no destructor can send a last message.
        NETWORK.lock().close_all(pid);
        self.processes.remove(&pid).unwrap().kill(owned);
    }

    /// Advances to the next packet or tick, and runs the processes that it concerns.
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
        for pid in std::mem::take(&mut self.runnable) {
            let Some(process) = self.processes.get_mut(&pid) else { continue };
            NETWORK.lock().running = (pid, process.host);
            libc_overrides::set_skew_ms(self.skews_ms.get(&process.host).copied().unwrap_or(0));
            process.run_until_idle();
        }
        libc_overrides::set_skew_ms(0);
    }

    /// Moves all clocks forward, as if every machine had been suspended.
    pub fn jump(&mut self, ms: u64) {
        libc_overrides::set_now_ms(now_ms() + ms);
    }

    /// Returns the processes that asked to exit, with their reasons.
    pub fn take_exits(&mut self) -> BTreeMap<Pid, String> {
        std::mem::take(&mut NETWORK.lock().exits)
    }

    pub fn cut(&mut self, from: Host, to: Host) {
        NETWORK.lock().cut(from, to);
    }

    /// Delays each packet to and from `site` by up to `ms`.
    pub fn delay(&mut self, site: u8, ms: u64) {
        NETWORK.lock().delays_ms.insert(site, ms);
    }

    /// Lets the machines in [`COPY_SITE`] take the place of those in `site`, for each other.
    pub fn copy_site(&mut self, site: u8) {
        NETWORK.lock().copied_site = site;
    }

    /// Ends all partitions and delays. Returns whether there were any.
    pub fn repair_network(&mut self) -> bool {
        NETWORK.lock().repair()
    }

    /// Adds `bytes` to the trace, which also covers every packet.
    pub fn trace(&mut self, bytes: &[u8]) {
        NETWORK.lock().trace.update(bytes);
    }

    pub fn trace_hash(&self) -> String {
        NETWORK.lock().trace.finalize().to_hex().to_string()
    }
}
