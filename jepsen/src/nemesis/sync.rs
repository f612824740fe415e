//! A disk whose fsync fails, and one whose fsync does nothing and reports success.

use super::trace::Trace;
use super::{Injection, Nemesis, Random};
use crate::cluster::Cluster;
use rand::RngExt;
use serde_json::json;

const CALLS: &str = "fsync,fdatasync";
/// The highest per-thread call number at which failures begin.
const FIRST_MAX: u32 = 12;
/// The mark that strace puts on the calls it changed.
const INJECTED: &str = "(INJECTED)";

#[derive(Default)]
pub struct FsyncFault {
    lies: bool,
    tracer: Option<Trace>,
}

impl FsyncFault {
    /// Makes fsync report success without syncing, and cuts the power at the end.
    pub fn lying() -> Self {
        Self { lies: true, tracer: None }
    }

    /// Records the times of the failure and of the node's exit, for `fsync-discipline`.
    fn note(&self, cluster: &mut Cluster, at: usize) -> Result<String, String> {
        let tracer = self.tracer.as_ref().ok_or("the fault was not injected")?;
        let failed = tracer.first(INJECTED).ok_or("the node never called fsync")?;
        let failed_ms = cluster.notes.at_ms(failed);
        let ended = !cluster.nodes[at].running();
        // Match the exit code, because ordinary threads exit with 0 all the time.
        let stopped = tracer.first("+++ exited with 70 +++").filter(|_| ended);
        let stopped_ms = stopped.map(|s| cluster.notes.at_ms(s).max(failed_ms));
        let line = json!({
            "node": cluster.nodes[at].name, "at": at, "to_ms": stopped_ms.unwrap_or(cluster.notes.now_ms()),
            "failed_ms": failed_ms, "stopped_ms": stopped_ms,
        });
        cluster.notes.add("fsync", line);
        Ok(match stopped_ms {
            Some(ms) => format!("fsync failed, {} ms later the node had stopped", ms - failed_ms),
            None => "fsync failed, and the node kept running".into(),
        })
    }
}

impl Nemesis for FsyncFault {
    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection {
        let first = rng.random_range(1..=FIRST_MAX);
        let (inject, what) = match self.lies {
            true => ("retval=0".to_owned(), "fsync is disabled".to_owned()),
            false => (
                format!("error=EIO:when={first}+"),
                format!("its fsync fails, starting at call {first} of any thread"),
            ),
        };
        self.tracer = Some(Trace::attach(&cluster.nodes[nodes[0]], CALLS, &inject)?);
        Ok(what.into())
    }

    fn observe(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Result<String, String> {
        if !self.lies {
            return self.note(cluster, nodes[0]);
        }
        let seen = self.tracer.as_ref().map(Trace::seen).unwrap_or_default();
        match seen.matches(INJECTED).count() {
            0 => Err("the node never called fsync".into()),
            n => Ok(format!("{n} fsync calls were skipped")),
        }
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        let at = nodes[0];
        if !self.lies || self.tracer.is_none() {
            self.tracer = None;
            return cluster.start_ended(nodes);
        }
        // Cut the power before a real fsync can run.
        cluster.nodes[at].image.cut()?;
        self.tracer = None;
        cluster.kill_node(at);
        cluster.nodes[at].image.restart()?;
        cluster.start_outdated(at)
    }
}
