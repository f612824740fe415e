//! Answers the requests of the running process: for sockets, for its disk, and to exit.

use super::disk::{DISKS, Death};
use super::network::{self, NETWORK};
use super::{CRASHED, Pid};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_platform::{SimulatedListener, SimulatedStream, Simulator};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

const DISK_BYTES: u64 = 64 << 30;

/// The standard output and standard error of the processes that are commands.
pub(super) static OUTPUTS: Mutex<BTreeMap<Pid, [Vec<u8>; 2]>> = Mutex::new(BTreeMap::new());

/// Connects `quorate_platform` to the simulated machines.
pub(super) struct Kernel;

impl Simulator for Kernel {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
        network::bind(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>> {
        network::connect(address)
    }

    fn disk_bytes(&self) -> (u64, u64) {
        let network = NETWORK.lock();
        let free_bytes = network.conditions.free_bytes.get(&network.running.1);
        (DISK_BYTES, free_bytes.copied().unwrap_or(DISK_BYTES / 2))
    }

    fn wait_for_disk(&self) -> BoxFuture<'static, ()> {
        let must_wait = || {
            let network = NETWORK.lock();
            let (pid, host) = network.running;
            network.exits.contains_key(&pid)
                || network.conditions.stalled_disks.contains(&host)
                || network.conditions.draws_lag()
        };
        async move {
            while must_wait() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        .boxed()
    }

    fn exit(&self, code: i32, reason: &str) {
        end_running_process(Death::Kill, &format!("exit code {code}: {reason}"));
    }
}

/// Ends the running process. Its tasks go on until they wait, but what they send or store is lost.
pub(super) fn end_running_process(death: Death, reason: &str) {
    let pid = NETWORK.lock().running.0;
    NETWORK.lock().exits.entry(pid).or_insert_with(|| reason.into());
    if let Some(disk) = DISKS.lock().get_mut(&pid) {
        disk.copy_survivors(death);
    }
}

/// Kills the running process if it has a disk, and returns whether it has one.
pub fn end_running_node(reason: &str) -> bool {
    let has_disk = |pid| DISKS.try_lock().is_some_and(|disks| disks.contains_key(&pid));
    let is_node = super::libc_overrides::running_pid().is_some_and(has_disk);
    if is_node {
        end_running_process(Death::Kill, reason);
    }
    is_node
}

/// Keeps what a command writes to standard output (0) or standard error (1). Returns whether it is one.
pub(super) fn capture(pid: Pid, stream: usize, bytes: &[u8]) -> bool {
    OUTPUTS.lock().get_mut(&pid).map(|outputs| outputs[stream].extend(bytes)).is_some()
}

/// Notes a write, and returns whether the disk has space for it.
pub(super) fn admit_write(pid: Pid, file: &File, offset: usize, len: usize) -> bool {
    // The disks are locked while they write a copy.
    let Some(mut disks) = DISKS.try_lock() else { return true };
    let is_on_disk = disks.get_mut(&pid).is_some_and(|disk| disk.before_write(file, offset, len));
    !is_on_disk || Kernel.disk_bytes().1 > 0
}

/// Makes a file or a directory durable. Returns false if the process dies instead.
pub(super) fn sync(pid: Pid, file: &File) -> bool {
    let mut disks = DISKS.lock();
    let Some(disk) = disks.get_mut(&pid) else { return true };
    match disk.fatal_sync {
        Some((0, death)) => {
            drop(disks);
            end_running_process(death, CRASHED);
            false
        }
        later => {
            disk.fatal_sync = later.map(|(count, death)| (count - 1, death));
            disk.sync(file);
            true
        }
    }
}
