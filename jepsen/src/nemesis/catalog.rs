//! The table of built-in faults.

use super::{
    Nemesis, Victims, custodians, disk, fork, images, lifecycle, limits, links, nodes, operators,
    pair, points, script, sync,
};

pub struct FaultSpec {
    pub name: &'static str,
    pub what: &'static str,
    /// The `doctor` probes that must succeed.
    pub needs: &'static [&'static str],
    make: fn() -> Box<dyn Nemesis>,
}

/// Rows of `"name" ["needed", …] constructor, "what it does";`.
macro_rules! nemeses {
    ($($name:literal [$($needs:literal),*] $make:expr, $what:literal;)*) => {
        pub const NEMESES: &[FaultSpec] = &[$(FaultSpec {
            name: $name,
            what: $what,
            needs: &[$($needs),*],
            make: || Box::new($make),
        }),*];
    };
}

nemeses! {
    "kill" [] nodes::Kill::default(),
        "kill -9 of one node, the leader's, a whole cluster or everything";
    "kill-home" [] nodes::Kill(Victims::Home),
        "kill -9 of every home node at once";
    "pause" [] nodes::Pause,
        "SIGSTOP of nodes, a leader first; SIGCONT later";
    "clone" ["loop", "fsfreeze", "tun"] nodes::StartedTwice::default(),
        "a home node is stopped, its disk is copied to another machine, and both are started";
    "clock" ["faketime"] nodes::Clock::new(nodes::ClockError::Jump),
        "the wall clock of one node of a cluster jumps by seconds to an hour";
    "clock-days" ["faketime"] nodes::Clock::new(nodes::ClockError::Days),
        "the wall clock of one node of a cluster jumps by 1 to 30 days";
    "clock-month" ["faketime"] nodes::Clock::new(nodes::ClockError::MonthAhead),
        "the wall clock of one node of a cluster jumps 30 days ahead";
    "clock-strobe" ["faketime"] nodes::Clock::new(nodes::ClockError::Strobe),
        "the wall clock of one node jumps back and forth several times a second";
    "clock-drift" ["faketime"] nodes::Clock::new(nodes::ClockError::Drift),
        "the wall clock of one node of a cluster runs 5 to 100 % fast or slow";
    "crash" [] points::Crash::default(),
        "a node of a debug build crashes at a random failpoint; crash:POINT selects one";
    "syscall" ["ptrace"] points::Syscall::default(),
        "a home node is killed at its n-th system call of some kind";
    "cpu" ["cgroup-cpu"] limits::ResourceLimit::new(limits::Resource::Cpu),
        "one home node gets 1 to 4 % of a processor";
    "slow-disk" ["cgroup-blkio"] limits::ResourceLimit::new(limits::Resource::Disk),
        "one home node's disk is limited to 8 to 60 writes per second";
    "memory" ["cgroup-memory"] limits::ResourceLimit::new(limits::Resource::Memory),
        "one home node may allocate only a few hundred KiB more, and is killed beyond that";
    "liar" [] custodians::Liar::default(),
        "a custodian gives altered shares; debug builds only";
    "custodian-lost" ["tun"] custodians::Lost,
        "a custodian is lost for ever, and replaced by a spare; once a run of the workload moves";
    "freeze" [] operators::Freeze::default(),
        "a custodian's operator freezes everything, and thaws it";
    "freeze-all" [] operators::Freeze::all(),
        "all custodians freeze everything, so that no key is available, and thaw later";
    "policy" [] operators::Policy::default(),
        "all keys move to another threshold; needs four custodians";
    "backup" [] lifecycle::Backup,
        "the home makes a backup";
    "restore" [] lifecycle::Restore::default(),
        "clients wait while the home makes a backup, loses all its disks, and is restored";
    "leave" [] lifecycle::Leave::default(),
        "a custodian hands its shares to a spare, and leaves the deployment; once a run";
    "split-view" ["loop", "fsfreeze", "tun"] fork::Split::default(),
        "a custodian is forked, and one auditor is shown the fork's log";
    "rotate" [] operators::Rotate::default(),
        "a custodian rotates its wrapping key and destroys the old one";
    "rolling" [] operators::Rolling::default(),
        "the nodes of a cluster are restarted in turn with another configuration";
    "upgrade" [] operators::Upgrade { finalize: true },
        "all nodes get the next version in turn, and the upgrade is finalized; once a run";
    "downgrade" [] operators::Upgrade { finalize: false },
        "all nodes get the next version in turn, then all but one go back";
    "replace" ["loop"] operators::Replace,
        "a home node is lost with its disk and removed, another joins";
    "partition" ["tun"] links::Partition::default(),
        "any of the partitions below";
    "partition-one" ["tun"] links::Partition::new(links::Shape::One),
        "one home node is cut from all others; clients still reach it";
    "partition-half" ["tun"] links::Partition::new(links::Shape::Half),
        "the nodes are split into two halves";
    "partition-one-way" ["tun"] links::Partition::new(links::Shape::OneWay),
        "one home node loses all outgoing or all incoming packets";
    "partition-ring" ["tun"] links::Partition::new(links::Shape::Ring),
        "each home node receives packets from only one other";
    "partition-bridge" ["tun"] links::Partition::new(links::Shape::Bridge),
        "two home nodes cannot reach each other, but both reach the third";
    "partition-jurisdiction" ["tun"] links::Partition::new(links::Shape::Jurisdiction),
        "everything in one custodian's jurisdiction is cut off";
    "partition-custodians" ["tun"] links::Partition::new(links::Shape::Custodians),
        "the home is cut from some of its custodians, or from all";
    "partition-authorities" ["tun"] links::Partition::new(links::Shape::Authorities),
        "identity authorities and auditors are cut from some of the custodians, or from all";
    "minority" ["tun"] custodians::Minority::default(),
        "the home reaches only one of a custodian's three nodes, which is cut off from its peers";
    "partition-leader" ["tun"] links::Partition::new(links::Shape::Leader),
        "a home leader is cut from the other home nodes; clients and custodians still reach it";
    "depose" ["tun"] links::Depose::default(),
        "a home leader receives no replies, then is cut off until another node leads";
    "deaf" ["tun"] links::Deaf,
        "a home leader can send but receives no replies";
    "reset" ["tcp-reset"] links::Reset::default(),
        "a home node's TCP connections are reset repeatedly";
    "slow" ["tun"] links::Links::new(false),
        "links get up to 300 ms of delay with jitter, or a limit below 1 MB a second";
    "lossy" ["tun"] links::Links::new(true),
        "packets are lost, duplicated and reordered";
    "power" ["loop", "ext4-shutdown"] disk::Power::default(),
        "power cuts of one node, the home, a custodian or everything";
    "power-home" ["loop", "ext4-shutdown"] disk::Power(Victims::Home),
        "a power cut of every home node at once";
    "power-all" ["loop", "ext4-shutdown"] disk::Power(Victims::All),
        "a power cut of everything at once";
    "disk-full" ["loop"] disk::DiskFailure::Full,
        "one home node's disk is full";
    "fsync" ["loop", "tmpfs-resize"] disk::DiskFailure::Fsync,
        "one home node's writes are accepted and then fail to become durable";
    "eio" ["ptrace"] sync::FsyncFault::default(),
        "one home node's fsync starts to fail with EIO";
    "lying-fsync" ["ptrace", "loop", "ext4-shutdown"] sync::FsyncFault::lying(),
        "one home node's fsync reports success without syncing, followed by a power cut";
    "dead-disk" ["loop", "ext4-shutdown"] disk::DiskFailure::Dead,
        "all I/O fails on the disk of a running home node";
    "bitflip" ["loop"] disk::Damage::new(disk::Corruption::Bit),
        "one bit of one home node's data flips while it is stopped; once a run";
    "damaged-page" ["loop"] disk::DamagedPage,
        "one bit flips in a page with rows of a home node, which must stop and is replaced";
    "truncate" ["loop"] disk::Damage::new(disk::Corruption::End),
        "one file of a stopped home node is truncated; once a run";
    "rollback" ["loop", "fsfreeze"] images::Rollback::default(),
        "one home node's disk is rolled back by a few seconds";
    "rollback-custodian" ["loop", "fsfreeze"] images::Rollback::of_custodian(),
        "all disks of a custodian are rolled back, which it must detect; once a run";
    "theft" ["loop", "fsfreeze"] images::Theft,
        "disks and memory of running nodes are copied, and all traffic is captured; once a run";
}

pub fn find(name: &str) -> anyhow::Result<Box<dyn Nemesis>> {
    if let Some(path) = name.strip_prefix("script:") {
        return Ok(Box::new(script::Script::new(path)?));
    }
    if let Some(point) = name.strip_prefix("crash:") {
        return Ok(Box::new(points::Crash::at(point)?));
    }
    match name.split_once('+') {
        Some((a, b)) => Ok(Box::new(pair::Pair::new([(a, built_in(a)?), (b, built_in(b)?)])?)),
        None => built_in(name),
    }
}

fn built_in(name: &str) -> anyhow::Result<Box<dyn Nemesis>> {
    let known = NEMESES.iter().find(|n| n.name == name);
    known.map(|n| (n.make)()).ok_or_else(|| {
        let names: Vec<_> = NEMESES.iter().map(|n| n.name).collect();
        anyhow::anyhow!("no fault {name:?}: choose from {}, or script:PATH", names.join(", "))
    })
}

/// Returns the `doctor` probes that these faults require.
pub fn needs(names: &[String]) -> Vec<&'static str> {
    let of = |n: &str| NEMESES.iter().find(|k| k.name == n).map(|k| k.needs);
    let mut all: Vec<_> =
        names.iter().flat_map(|n| n.split('+')).filter_map(of).flatten().copied().collect();
    all.sort_unstable();
    all.dedup();
    all
}
