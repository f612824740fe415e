//! Audits the deployment with `quorate audit run`, following docs/audit.md.

use super::quorate::{Quorate, retry};
use super::{Cluster, FAKETIME};
use crate::machine::text;
use anyhow::Context;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The auditor's directory in a run.
const DIR: &str = "audit";

#[derive(Clone, Debug)]
pub struct Auditor {
    quorate: Quorate,
    dir: PathBuf,
    /// Without a key that the custodians have admitted, an audit cannot read their entries.
    key: Option<PathBuf>,
    /// `NAME=KEY`, if the harness created the key.
    named_key: String,
    /// The account for drills and decoys.
    keystore: PathBuf,
    /// The home's trust directory, if the auditor collects descriptors from it.
    home_trust: Option<PathBuf>,
    /// How far the custodians' clocks are ahead.
    pub later_s: Option<i64>,
}

impl Auditor {
    pub fn new(
        cluster: &Cluster,
        run: &Path,
        key: Option<PathBuf>,
        keystore: PathBuf,
    ) -> anyhow::Result<Self> {
        let dir = run.join(DIR);
        std::fs::create_dir_all(dir.join("documents"))?;
        let home = cluster.dir.join(&cluster.layout.clusters[0].name);
        let home_trust = (!cluster.is_attached()).then(|| home.join("trust"));
        Ok(Self {
            quorate: cluster.quorate.clone(),
            dir,
            key,
            named_key: String::new(),
            keystore,
            home_trust,
            later_s: None,
        })
    }

    /// Has a custodian's officers admit this auditor. The first call creates its key.
    pub fn admit(&mut self, custodian: &str) -> anyhow::Result<()> {
        if self.key.is_none() {
            let key = self.dir.join("auditor.key");
            let made = self.quorate.json(&[
                "audit",
                "init-key",
                "--no-passphrase",
                "--out",
                text(&key)?,
            ])?;
            let public = made["public"].as_str().context("no public key was printed")?;
            self.named_key = format!("chaos-{:08x}={public}", rand::random::<u32>());
            self.key = Some(key);
        }
        // Two days, because a run can last one.
        let admit = ["admit-auditor", &self.named_key, "--for-days", "2"];
        retry(|| self.quorate.decide(custodian, &admit))
    }

    pub fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// The directory for the documents of disclosure orders.
    pub fn documents(&self) -> PathBuf {
        self.dir.join("documents")
    }

    /// Audits, and returns what `--json` prints. `read_only` leaves out drill and possession check.
    pub fn audit(&self, read_only: bool) -> anyhow::Result<Value> {
        let mut command = self.quorate.command()?;
        if let Some(theirs) = &self.home_trust {
            // The descriptors of former custodians stay.
            let trust = self.dir.join("trust");
            std::fs::create_dir_all(&trust)?;
            for file in std::fs::read_dir(theirs)? {
                let file = file?;
                if file.file_type()?.is_file() {
                    std::fs::copy(file.path(), trust.join(file.file_name()))?;
                }
            }
            command.arg("--trust").arg(trust);
        }
        command.arg("--keystore").arg(&self.keystore).args(["--json", "audit", "run"]);
        command.arg("--keep").arg(self.dir.join("kept")).arg("--documents").arg(self.documents());
        if let Some(key) = &self.key {
            command.arg("--key").arg(key);
        }
        if let Some(later_s) = self.later_s {
            command.env("LD_PRELOAD", FAKETIME).env("FAKETIME", format!("+{later_s}s"));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        // With such a clock, the home would refuse the grants for a drill.
        if read_only || self.later_s.is_some() {
            command.arg("--read-only");
        }
        // Findings and inconclusive checks have their own exit codes, so only the output counts.
        let out = command.output().context("start quorate")?;
        let printed = serde_json::Deserializer::from_slice(&out.stdout).into_iter::<Value>();
        let result = printed.map_while(Result::ok).find(|value| value["findings"].is_array());
        result.with_context(|| {
            let said = String::from_utf8_lossy(&out.stderr);
            format!("`quorate audit run` gave no result ({}): {}", out.status, said.trim())
        })
    }
}
