//! Limits a node's CPU, disk throughput or memory with cgroups v1.

use super::{Injection, Nemesis, Random};
use crate::cluster::Cluster;
use anyhow::Context;
use rand::RngExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const PREFIX: &str = "quorate-jepsen-";
const CPU_PERCENT: std::ops::RangeInclusive<u32> = 1..=4;
/// In addition to the node's current usage.
const MEMORY_KIB: std::ops::RangeInclusive<u64> = 64..=768;
/// Writes per second.
const WRITES: std::ops::RangeInclusive<u32> = 8..=60;

/// Returns the mount point of a cgroup v1 controller.
pub fn hierarchy(controller: &str) -> anyhow::Result<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/mounts")?;
    let at = mounts.lines().find_map(|l| {
        let mut parts = l.split(' ');
        let (at, kind, options) = (parts.nth(1)?, parts.next()?, parts.next()?);
        (kind == "cgroup" && options.split(',').any(|o| o == controller)).then(|| at.to_owned())
    });
    let at = at.with_context(|| format!("no cgroup v1 hierarchy has {controller}"))?;
    Ok(at.into())
}

/// A cgroup with one process. Dropping it releases the process and removes the group.
struct Group {
    at: PathBuf,
    pid: String,
}

impl Group {
    fn make(controller: &str, settings: &[(&str, String)], pid: u32) -> anyhow::Result<Self> {
        let name = format!("{PREFIX}{:016x}", rand::random::<u64>());
        let at = hierarchy(controller)?.join(name);
        std::fs::create_dir(&at).with_context(|| format!("make {}", at.display()))?;
        let group = Self { at, pid: pid.to_string() };
        for (file, value) in settings {
            let written = std::fs::write(group.at.join(file), value);
            written.with_context(|| format!("write {value} to {file}"))?;
        }
        std::fs::write(group.at.join("cgroup.procs"), &group.pid)?;
        Ok(group)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let parent = self.at.parent().unwrap_or(Path::new("/"));
        // This fails if the process has exited.
        let _ = std::fs::write(parent.join("cgroup.procs"), &self.pid);
        let _ = std::fs::remove_dir(&self.at);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Cpu,
    Disk,
    /// New allocations, including the page cache.
    Memory,
}

/// Limits one resource of one home node.
pub struct ResourceLimit {
    of: Resource,
    group: Option<Group>,
}

impl ResourceLimit {
    pub fn new(of: Resource) -> Self {
        Self { of, group: None }
    }
}

impl Nemesis for ResourceLimit {
    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection {
        let node = &cluster.nodes[nodes[0]];
        let pid = node.pid()?;
        let (what, controller, settings) = match self.of {
            Resource::Disk => {
                let (writes, device) =
                    (rng.random_range(WRITES), std::fs::metadata(&node.image.mount)?.dev());
                // See new_encode_dev in linux/kdev_t.h.
                let (major, minor) = (device >> 8 & 0xfff, device & 0xff | device >> 12 & 0xf_ff00);
                let limit = format!("{major}:{minor} {writes}");
                let settings = vec![("blkio.throttle.write_iops_device", limit)];
                (format!("{writes} writes per second"), "blkio", settings)
            }
            Resource::Cpu => {
                let percent = rng.random_range(CPU_PERCENT);
                let quota = ("cpu.cfs_quota_us", (percent * 1_000).to_string());
                let settings = vec![("cpu.cfs_period_us", "100000".to_owned()), quota];
                (format!("{percent} % of a processor"), "cpu", settings)
            }
            Resource::Memory => {
                let kib = rng.random_range(MEMORY_KIB);
                let settings = vec![("memory.limit_in_bytes", (kib << 10).to_string())];
                (format!("{kib} KiB of new memory, including cache"), "memory", settings)
            }
        };
        self.group = Some(Group::make(controller, &settings, pid)?);
        Ok(what.into())
    }

    fn observe(&mut self, _: &mut Cluster, _: &[usize]) -> Result<String, String> {
        let (file, word) = match self.of {
            Resource::Disk => ("blkio.throttle.io_serviced", "Write"),
            Resource::Cpu => ("cpu.stat", "nr_throttled"),
            Resource::Memory => ("memory.failcnt", ""),
        };
        let group = self.group.as_ref().ok_or("the fault was not injected")?;
        let text = std::fs::read_to_string(group.at.join(file)).unwrap_or_default();
        let line = text.lines().find(|l| l.contains(word));
        let count = line.and_then(|l| l.rsplit(' ').next()?.parse::<u64>().ok()).unwrap_or(0);
        match (count, self.of) {
            (0, Resource::Disk) => Err("the node wrote nothing".into()),
            (0, _) => Err("it never reached the limit".into()),
            (n, Resource::Disk) => Ok(format!("{n} writes completed")),
            (n, _) => Ok(format!("it reached the limit {n} times")),
        }
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        self.group = None;
        // The kernel may have killed the node at the memory limit.
        cluster.start_ended(nodes)
    }
}
