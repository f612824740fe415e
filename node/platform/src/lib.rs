//! Sockets and threads, which the deterministic simulation replaces.
//!
//! Nodes and clients open sockets and run blocking work only through this crate; `clippy.toml`
//! forbids tokio's own functions for that. The simulation replaces clocks, randomness and writes
//! in the C library, so other code uses them as usual.

mod dial;
mod join;
mod low_priority;
pub mod panics;
mod socket;

/// Makes an `async fn` return a boxed future, so that only its own crate compiles it.
///
/// Otherwise each crate that awaits the function compiles it again, with everything that it awaits.
/// Use it for large functions that other crates call, where one allocation does not matter.
pub use async_recursion::async_recursion as boxed;
pub use join::{JoinFew, join_few};
pub use low_priority::try_at_low_priority;
pub use socket::{SimulatedListener, SimulatedStream, TcpListener, TcpStream};

use futures::future::BoxFuture;
use std::any::Any;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll, ready};
use tokio::task::{JoinError, JoinHandle};

/// The machines, the disks and the network of a simulation.
pub trait Simulator: Sync {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>>;

    /// Connects to `address`, which has the form `host:port`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>>;

    /// Returns the total and the free bytes of the running machine's disk.
    fn disk_bytes(&self) -> (u64, u64);

    /// Waits for as long as the running machine's disk would block a thread.
    fn wait_for_disk(&self) -> BoxFuture<'static, ()>;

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

/// Returns the system's time in Unix milliseconds.
pub fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

/// Returns the operating system's random generator, from which nodes draw all keys but TLS keys.
///
/// A generator in the process would keep its last output and its seed. From a dump of the node's
/// memory, a thief could then compute keys that were destroyed long before.
///
/// # Panics
/// Drawing panics if the operating system gives no random bytes.
pub fn system_rng() -> impl rand::CryptoRng + Send {
    rand::rand_core::UnwrapErr(rand::rngs::SysRng)
}

/// Runs file I/O or a long computation where it does not delay other tasks.
///
/// A simulation runs it as a task, because threads would end in an unpredictable order.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking(start_blocking(Box::new(move || Box::new(work()) as AnyResult)), PhantomData)
}

type AnyResult = Box<dyn Any + Send>;

/// Not generic, because tokio compiles about 100 kB of code for each type of `work`.
fn start_blocking(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    match simulator() {
        #[expect(clippy::disallowed_methods)]
        None => tokio::task::spawn_blocking(work),
        Some(simulator) => tokio::spawn(async {
            simulator.wait_for_disk().await;
            work()
        }),
    }
}

/// The result of [`spawn_blocking`]. The work also runs to its end if this is dropped.
pub struct Blocking<T>(JoinHandle<AnyResult>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.0).poll(cx))?;
        Poll::Ready(Ok(*result.downcast::<T>().expect("the work returns this type")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_result_or_its_panic() {
        assert_eq!(spawn_blocking(|| vec![7u8]).await.unwrap(), [7]);
        let failed = spawn_blocking::<u8>(|| std::panic::resume_unwind(Box::new(()))).await;
        assert!(failed.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_without_being_awaited() {
        let (done, is_done) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || done.send(())));
        is_done.await.unwrap();
    }
}
