//! Divides the limit of open files between listeners and storage.

use quorate_deployment::config::CONNECTIONS_MAX;

/// With fewer open files, a node has no room for its peers and its stores.
const OPEN_FILES_MIN: u64 = 512;
/// From this limit on, every listener has its full number of connections.
const OPEN_FILES_WANTED: u64 = 4 * CONNECTIONS_MAX as u64;
/// The default for the sync streams of one node.
pub const SYNC_STREAMS_MAX: usize = 10_000;

/// Raises the soft limit of open files to the hard limit, and returns the limit in force.
#[allow(unsafe_code)]
pub fn raise_open_files() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: OPEN_FILES_MIN, rlim_max: OPEN_FILES_MIN };
    // SAFETY: writes to a value that outlives the call.
    let known = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } == 0;
    let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
    // SAFETY: reads from a value that outlives the call.
    let done = known && unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } == 0;
    if done { raised.rlim_cur } else { limit.rlim_cur }
}

const RAISE: &str = "(`ulimit -n`, LimitNOFILE, or `docker run --ulimit nofile=`)";

#[derive(Debug, thiserror::Error)]
pub enum TooFewFiles {
    #[error(
        "this process may open only {0} files, and a node needs {OPEN_FILES_MIN}; raise the hard \
         limit to {OPEN_FILES_WANTED} or more {RAISE}"
    )]
    ForAnyNode(u64),
    #[error(
        "this process may open only {limit} files, and limits.connections_max and \
         limits.sync_streams_max need {needed}; lower them, or raise the hard limit {RAISE}"
    )]
    ForSettings { limit: u64, needed: u64 },
}

/// The most connections of each listener.
///
/// By default, with waiting connections they use little more than half of the open files. The rest is
/// reserved for the write-ahead log, stores, chunks and outgoing connections. Sync streams get three
/// quarters of the files beyond 4,096.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The client plane of a home, or the audit plane of a custodian.
    pub public: usize,
    /// Further connections of a client plane, one for each sync stream.
    pub streams: usize,
    pub peer: usize,
    /// Each of the operator, registry and health planes.
    pub management: usize,
}

impl ConnectionLimits {
    /// Divides `limit` files. Numbers that are set must fit; the others shrink with the limit.
    pub fn for_open_files(
        limit: u64,
        connections_max: Option<usize>,
        streams_max: Option<usize>,
    ) -> Result<Self, TooFewFiles> {
        if limit < OPEN_FILES_MIN {
            return Err(TooFewFiles::ForAnyNode(limit));
        }
        if limit < OPEN_FILES_WANTED {
            tracing::warn!(
                "this process may open only {limit} files, so it accepts fewer connections; \
                 raise the hard limit to {OPEN_FILES_WANTED} or more"
            );
        }
        // An eighth as many connections may wait for a place.
        let used_with = |files: usize| {
            (files + connections_max.unwrap_or(0).saturating_sub(files / 4) * 9 / 8) as u64
        };
        let files = limit.min(OPEN_FILES_WANTED) as usize;
        let (public, used) = (connections_max.unwrap_or(files / 4), used_with(files));
        let spare = (limit.saturating_sub(used) / 4 * 3).min(SYNC_STREAMS_MAX as u64);
        let streams = streams_max.unwrap_or(spare as usize);
        if used + streams as u64 > limit {
            // The reserve grows with the limit, so the advice must count all of it.
            let needed = used_with(OPEN_FILES_WANTED as usize) + streams as u64;
            return Err(TooFewFiles::ForSettings { limit, needed });
        }
        Ok(Self { public, streams, peer: files / 8, management: files / 32 })
    }
}
