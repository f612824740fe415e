//! Sockets and threads, which the deterministic simulation replaces.
//!
//! Nodes and clients open sockets and run blocking work only through this module; `clippy.toml`
//! forbids tokio's own functions for that. The simulation replaces clocks, randomness and `fsync`
//! in the C library, so other code uses them as usual.

mod socket;

pub use socket::{SimulatedListener, SimulatedStream, TcpListener, TcpStream};

use futures::future::BoxFuture;
use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use tokio::task::JoinHandle;

/// The machines and the network of a simulation.
pub trait Simulator: Sync {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>>;

    /// Connects to `address`, which has the form `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>>;

    /// Ends the simulated process that is running, as soon as its task yields.
    fn exit(&self, code: i32, reason: &str);
}

static SIMULATOR: OnceLock<&dyn Simulator> = OnceLock::new();

/// Turns this process into a simulation, for good. Only the first call has an effect.
pub fn simulate(simulator: &'static dyn Simulator) {
    SIMULATOR.get_or_init(|| simulator);
}

/// Returns the simulator, or `None` on a real machine.
pub fn simulator() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}

/// Runs file I/O or a long computation where it does not delay other tasks.
///
/// A simulation runs it as a task, because threads would end in an unpredictable order.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match simulator() {
        #[expect(clippy::disallowed_methods)]
        None => tokio::task::spawn_blocking(work),
        Some(_) => tokio::spawn(async { work() }),
    }
}
