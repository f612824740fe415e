//! Keeps one caller from using up a node's connections, memory, open files or log.

mod accept;
mod open_files;
mod owner;
mod pool;
#[cfg(test)]
mod tests;
mod throttle;

pub use accept::{Acceptor, Admission, Incoming, count_dropped};
pub use open_files::{ConnectionLimits, SYNC_STREAMS_MAX, TooFewFiles, raise_open_files};
pub use owner::{Origin, Owner, Principal};
pub use pool::{Activity, ExtraPlace, FairPool, Place, PoolLimits};
pub use throttle::{LogThrottle, warn_at_limit};
