//! Logs the hashes of this node's program and configuration at startup.

use crate::consensus::internal::Report;
use crate::consensus::submit::Proposer;
use quorate_custody::{FileHash, NodeStarted, Program, StartedRow};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::fs::File;
use std::io::Read;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const BACKOFF_MAX: Duration = Duration::from_secs(1);
const PART_BYTES: usize = 1 << 20;

/// Returns the SHA-256 of the running executable, even if its file was replaced.
///
/// The result is cached, because hashing takes long.
fn running_binary() -> Result<[u8; 32], String> {
    static HASH: OnceLock<Result<[u8; 32], String>> = OnceLock::new();
    let read = || -> std::io::Result<[u8; 32]> {
        let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?));
        #[cfg(debug_assertions)]
        if let Ok(path) = std::env::current_exe() {
            return hash_with_cache(file?, &path.with_extension("hash-cache"));
        }
        hash_file(file?)
    };
    let read = || read().map_err(|e| format!("cannot read the executable: {e}"));
    HASH.get_or_init(read).clone()
}

fn hash_file(mut file: File) -> std::io::Result<[u8; 32]> {
    let (mut hash, mut part) = (FileHash::default(), vec![0; PART_BYTES]);
    loop {
        match file.read(&mut part)? {
            0 => return Ok(hash.finish()),
            n => hash.add(&part[..n]),
        }
    }
}

/// Like [`hash_file`], but shares the result with other processes through the file `cache`.
///
/// A debug program is large, and tests would hash it again for every node that they start.
/// Release builds have no cache, because whoever can write it would choose the logged hash.
#[cfg(debug_assertions)]
fn hash_with_cache(file: File, cache: &std::path::Path) -> std::io::Result<[u8; 32]> {
    use std::os::unix::fs::MetadataExt;
    let stat = file.metadata()?;
    let key = format!("{} {} {}.{}\n", stat.ino(), stat.len(), stat.ctime(), stat.ctime_nsec());
    let cached = std::fs::read(cache).unwrap_or_default();
    if let Some(Ok(hash)) = cached.strip_prefix(key.as_bytes()).map(TryInto::try_into) {
        return Ok(hash);
    }
    let hash = hash_file(file)?;
    // The directory may be read-only. Then each process hashes for itself.
    let _ = std::fs::write(cache, [key.as_bytes(), &hash].concat());
    Ok(hash)
}

struct Recorder {
    proposer: Arc<Proposer>,
    config: [u8; 32],
    run: u64,
}

/// Records this start. `config` is the configuration file's SHA-256.
pub(crate) fn start(proposer: &Arc<Proposer>, workers: &Workers, config: [u8; 32]) {
    let leadership = proposer.replica.consensus.signals().leadership.wakeup(0);
    let recorder = Recorder { proposer: proposer.clone(), config, run: rand::random() };
    workers.add("record-start").woken_by([leadership]).backoff_max(BACKOFF_MAX).spawn(recorder);
}

impl Worker for Recorder {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Self { ref proposer, config, run } = *self;
        let binary = quorate_net::platform::spawn_blocking(running_binary).await??;
        let node = proposer.replica.consensus.node();
        // Check the state, because the reply to a successful attempt may have been lost.
        let same = |(of, row): &(_, StartedRow)| *of == node && row.run == run;
        if proposer.replica.view(quorate_custody::programs)?.iter().any(same) {
            return Ok(Next::Done);
        }
        if proposer.replica.consensus.lead().leader.is_some() {
            let version = quorate_core::version::Build::current().version.to_string();
            let program = Program { version, binary, config };
            proposer.report(Report::Started(NodeStarted { node, run, program })).await?;
        }
        Ok(Next::Within(BACKOFF_MAX))
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn a_cached_hash_counts_only_if_it_is_complete_and_the_program_is_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let [program, next, cache] = ["program", "next", "cache"].map(|n| dir.path().join(n));
        let open = || File::open(&program).unwrap();
        let is_right = || hash_with_cache(open(), &cache).unwrap() == hash_file(open()).unwrap();
        std::fs::write(&program, "old").unwrap();
        assert!(is_right());

        let mut altered = std::fs::read(&cache).unwrap();
        *altered.last_mut().unwrap() ^= 1;
        std::fs::write(&cache, &altered).unwrap();
        assert!(!is_right(), "the cache is not read");
        std::fs::write(&cache, &altered[..altered.len() - 1]).unwrap();
        assert!(is_right());

        std::fs::write(&next, "new").unwrap();
        std::fs::rename(&next, &program).unwrap();
        assert!(is_right());
    }
}
