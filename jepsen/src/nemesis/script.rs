//! A fault that is implemented by an external program.

use super::{Injection, Nemesis, Random};
use crate::cluster::{Cluster, Node};
use crate::machine::done;
use anyhow::ensure;
use rand::Rng;
use std::path::PathBuf;
use std::process::Command;

/// Runs `PATH inject` and `PATH recover` in the run's namespaces.
///
/// The environment has `QUORATE_DEPLOYMENT`, `QUORATE_SEED` and `QUORATE_NODES`. The last has one
/// line per node: name, network namespace, process id (0 if stopped) and directory.
pub struct Script {
    path: PathBuf,
    seed: u32,
}

impl Script {
    pub fn new(path: &str) -> anyhow::Result<Self> {
        let path = PathBuf::from(path);
        ensure!(path.is_file(), "no program at {}", path.display());
        Ok(Self { path: std::fs::canonicalize(path)?, seed: 0 })
    }

    fn run(&self, what: &str, cluster: &Cluster) -> anyhow::Result<String> {
        let line = |n: &Node| {
            let pid = n.pid().unwrap_or(0);
            format!("{} {} {pid} {}\n", n.name, n.netns, n.dir().display())
        };
        let mut command = Command::new(&self.path);
        command.arg(what).env("QUORATE_DEPLOYMENT", &cluster.dir);
        command.env("QUORATE_SEED", self.seed.to_string());
        command.env("QUORATE_NODES", cluster.nodes.iter().map(line).collect::<String>());
        let out = done(&mut command)?;
        Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
    }
}

impl Nemesis for Script {
    fn choose(&mut self, _: &Cluster, _: &mut Random) -> Result<Vec<usize>, String> {
        Ok(Vec::new())
    }

    fn inject(&mut self, cluster: &mut Cluster, _: &[usize], rng: &mut Random) -> Injection {
        self.seed = rng.next_u32();
        Ok(self.run("inject", cluster)?.into())
    }

    fn recover(&mut self, cluster: &mut Cluster, _: &[usize]) -> anyhow::Result<()> {
        self.run("recover", cluster).map(drop)
    }
}
