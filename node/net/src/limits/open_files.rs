//! Divides the limit of open files between listeners and storage.

/// With fewer open files, a node has no room for its peers and its stores.
const OPEN_FILES_MIN: u64 = 512;
/// From this limit on, every listener has its full number of connections.
const OPEN_FILES_WANTED: u64 = 4_096;
/// Sync streams of one node.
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

#[derive(Debug, thiserror::Error)]
#[error(
    "this process may open only {0} files, and a node needs {OPEN_FILES_MIN}; raise the hard limit \
     to {OPEN_FILES_WANTED} or more (`ulimit -n`, LimitNOFILE, or `docker run --ulimit nofile=`)"
)]
pub struct TooFewFiles(u64);

/// The most connections of each listener.
///
/// Together with waiting connections they use little more than half of the open files. The rest is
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
    pub fn for_open_files(limit: u64) -> Result<Self, TooFewFiles> {
        if limit < OPEN_FILES_MIN {
            return Err(TooFewFiles(limit));
        }
        if limit < OPEN_FILES_WANTED {
            tracing::warn!(
                "this process may open only {limit} files, so it accepts fewer connections; \
                 raise the hard limit to {OPEN_FILES_WANTED} or more"
            );
        }
        let files = limit.min(OPEN_FILES_WANTED) as usize;
        let streams = ((limit - files as u64) / 4 * 3).min(SYNC_STREAMS_MAX as u64) as usize;
        Ok(Self { public: files / 4, streams, peer: files / 8, management: files / 32 })
    }
}
