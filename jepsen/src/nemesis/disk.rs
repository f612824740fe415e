//! Disk faults: power cuts, full disks, failing fsync and corrupted files.

use super::{Expect, Injection, Nemesis, Random, Victims, expectation, home_node};
use crate::cluster::{Cluster, IMAGE_MIB, health};
use crate::machine::image::flip;
use crate::machine::poll;
use anyhow::Context;
use rand::RngExt;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time for a node to detect corruption at startup.
const NOTICE_MAX: Duration = Duration::from_secs(10);

/// A power cut, which kills the nodes and loses their unsynced writes.
#[derive(Default)]
pub struct Power(pub Victims);

impl Nemesis for Power {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        self.0.choose(cluster, rng)
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let barrier = std::sync::Barrier::new(nodes.len());
        let cuts: Vec<anyhow::Result<()>> = std::thread::scope(|s| {
            let cut = |at: &usize| {
                let (image, barrier) = (&cluster.nodes[*at].image, &barrier);
                s.spawn(move || {
                    barrier.wait();
                    image.cut()
                })
            };
            let threads: Vec<_> = nodes.iter().map(cut).collect();
            let joined = threads.into_iter().map(|thread| thread.join());
            joined
                .map(|cut| cut.unwrap_or_else(|_| anyhow::bail!("a power-cut thread panicked")))
                .collect()
        });
        nodes.iter().for_each(|at| cluster.kill_node(*at));
        cuts.into_iter().collect::<anyhow::Result<()>>()?;
        Ok("power cut".into())
    }

    fn expectation(&self, cluster: &Cluster, nodes: &[usize]) -> Option<Expect> {
        expectation(nodes, cluster)
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        nodes.iter().try_for_each(|at| {
            cluster.nodes[*at].image.restart()?;
            cluster.start_node(*at)
        })
    }
}

/// A failure of one home node's disk. The node must detect it and stop writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFailure {
    /// All I/O fails.
    Dead,
    Full,
    /// Writes succeed but fsync fails, as on an exhausted thinly provisioned volume.
    Fsync,
}

impl Nemesis for DiskFailure {
    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let image = &cluster.nodes[nodes[0]].image;
        Ok(match self {
            Self::Dead => image.cut().map(|()| "all disk I/O fails".into())?,
            Self::Full => format!("{} bytes of filler", image.fill()?).into(),
            Self::Fsync => image.starve().map(|()| "the backing store is full".into())?,
        })
    }

    /// A node that acknowledges only durable writes stops when a write fails.
    fn observe(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Result<String, String> {
        let low = || health::metric(cluster.nodes[nodes[0]].place.health, "quorate_disk_low");
        if *self == Self::Full && low().is_ok_and(|low| low > 0.0) {
            return Ok("the node noticed the full disk before a write failed".into());
        }
        let process = cluster.nodes[nodes[0]].process.as_mut();
        let code = process.and_then(|p| p.ended()).ok_or("the node never hit the disk fault")?;
        Ok(format!("the node stopped ({code})"))
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        let at = nodes[0];
        match self {
            Self::Dead => {
                cluster.kill_node(at);
                cluster.nodes[at].image.restart()?;
            }
            Self::Full => cluster.nodes[at].image.drain()?,
            // Writes whose fsync failed may be lost, and so may some that were confirmed just
            // before: the loop driver of Linux 6.18 reports success if only a part of a write fits
            // into its backing store. The node is therefore right to refuse this disk.
            Self::Fsync => {
                let ended = !cluster.nodes[at].running();
                cluster.nodes[at].image.feed(IMAGE_MIB)?;
                if ended {
                    cluster.kill_node(at);
                    cluster.nodes[at].image.restart()?;
                    return cluster.start_outdated(at);
                }
            }
        }
        cluster.start_ended(nodes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// Flips one bit.
    Bit,
    /// Truncates the file.
    End,
}

enum Undo {
    Bit(u64, u8),
    End(Vec<u8>),
}

/// Corrupts a file of a stopped node.
///
/// If the node refuses to start, the damage is undone. Otherwise it may detect it later and stop.
pub struct Damage {
    harm: Corruption,
    done: Option<(PathBuf, Undo)>,
}

/// Limit for a truncation, in bytes.
const CUT_MAX: u64 = 64 << 10;

impl Damage {
    pub fn new(harm: Corruption) -> Self {
        Self { harm, done: None }
    }
}

impl Nemesis for Damage {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        match cluster.nodes.iter().find(|n| n.damaged) {
            Some(node) => Err(format!("{} is damaged already", node.name)),
            None => home_node(cluster, rng),
        }
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection {
        let at = nodes[0];
        cluster.kill_node(at);
        let mut files = Vec::new();
        data_files(&cluster.nodes[at].dir().join("data"), &mut files)?;
        let total: u64 = files.iter().map(|(_, len)| len).sum();
        let mut offset = rng.random_range(0..total.max(1));
        let place = files.into_iter().find(|(_, len)| {
            let here = offset < *len;
            if !here {
                offset -= len;
            }
            here
        });
        let (file, len) = place.context("the node has no data")?;
        let (what, undo) = match self.harm {
            Corruption::Bit => {
                let bit = rng.random_range(0..8);
                flip(&file, offset, bit)?;
                (format!("bit {bit} at {offset}"), Undo::Bit(offset, bit))
            }
            Corruption::End => {
                let end = cut_off(&file, offset.max(len.saturating_sub(CUT_MAX)))?;
                (format!("the last {} bytes", end.len()), Undo::End(end))
            }
        };
        let what = format!("{what} of {}", file.display());
        self.done = Some((file, undo));
        cluster.nodes[at].damaged = true;
        cluster.start_node(at)?;
        Ok(what.into())
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        let at = nodes[0];
        cluster.nodes[at].wait_started(NOTICE_MAX);
        if cluster.nodes[at].running() {
            return Ok(());
        }
        match self.done.take().filter(|(file, _)| file.exists()) {
            Some((file, Undo::Bit(offset, bit))) => flip(&file, offset, bit)?,
            Some((file, Undo::End(end))) => {
                let mut file = std::fs::File::options().append(true).open(&file)?;
                file.write_all(&end)?;
                file.sync_all()?;
            }
            None => {}
        }
        cluster.start_ended(nodes)
    }
}

/// Flips a bit in a page that holds rows. The node must stop, even if nobody reads them.
pub struct DamagedPage;

const PAGE_BYTES: usize = 4096;
/// Time for a node to stop cleanly, or to scrub its whole disk.
const STOP_MAX: Duration = Duration::from_secs(60);
const EXIT_DISK_FAILED: i32 = 70;

impl Nemesis for DamagedPage {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        super::operators::Replace.choose(cluster, rng)
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], rng: &mut Random) -> Injection {
        let at = nodes[0];
        // A clean stop moves all rows into the file.
        cluster.stop_node(at, STOP_MAX)?;
        let file = cluster.nodes[at].dir().join("data/group-0/state.redb");
        let bytes = std::fs::read(&file).context("read the node's state.redb")?;
        let page = leaf_with_rows(&bytes, rng).context("state.redb has no page with rows")?;
        flip(&file, (page * PAGE_BYTES + rng.random_range(0..PAGE_BYTES)) as u64, 0)?;
        cluster.nodes[at].damaged = true;
        cluster.start_node(at)?;
        Ok(format!("page {page} of {}", file.display()).into())
    }

    fn recover(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        let node = &mut cluster.nodes[nodes[0]];
        if !node.damaged {
            return cluster.start_ended(nodes);
        }
        poll(STOP_MAX, 100, || !node.running());
        let code = node.process.as_mut().and_then(|process| process.ended()?.code());
        anyhow::ensure!(
            code == Some(EXIT_DISK_FAILED),
            "{} did not report its damaged page",
            node.name
        );
        cluster.replace(nodes[0])
    }
}

/// Returns the number of a random leaf of the table `rows`, in a redb file of less than 4 GiB.
///
/// `docs/design.md` in redb's repository specifies the layout.
fn leaf_with_rows(file: &[u8], rng: &mut Random) -> Option<usize> {
    const BRANCH: usize = 2;
    let number = |page: usize, at: usize, len: usize| {
        let bytes = file.get(page * PAGE_BYTES + at..)?.get(..len)?;
        Some(bytes.iter().rev().fold(0, |n, byte| n << 8 | usize::from(*byte)))
    };
    let link = |page, at| number(page, at, 8).map(|id| 1 + ((id & 0xf_ffff) << (id >> 59)));
    let newest_commit = 64 + 128 * (number(0, 9, 1)? & 1);
    // This leaf lists the tables `meta` and `rows`. The second begins where the first ends.
    let tables = link(0, newest_commit + 8)?;
    let mut page = link(tables, number(tables, 12, 4)? + 10)?;
    while number(page, 0, 1)? == BRANCH {
        let children = number(page, 2, 2)? + 1;
        page = link(page, 8 + 16 * children + 8 * rng.random_range(0..children))?;
    }
    Some(page)
}

/// Truncates a file at `from`, and returns the removed bytes.
fn cut_off(file: &Path, from: u64) -> anyhow::Result<Vec<u8>> {
    let mut file = std::fs::File::options().read(true).write(true).open(file)?;
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(from))?;
    file.read_to_end(&mut end)?;
    file.set_len(from)?;
    file.sync_all()?;
    Ok(end)
}

/// Files below `dir` with their sizes, in order of name.
fn data_files(dir: &Path, out: &mut Vec<(PathBuf, u64)>) -> anyhow::Result<()> {
    let mut entries = std::fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let meta = entry.metadata()?;
        match meta.is_dir() {
            true => data_files(&entry.path(), out)?,
            false if meta.len() > 0 => out.push((entry.path(), meta.len())),
            false => {}
        }
    }
    Ok(())
}
