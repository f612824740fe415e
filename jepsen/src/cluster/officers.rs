//! Acts as a custodian's officers, with the keys that `quorate deploy init` created.

use super::quorate::Quorate;
use crate::machine::text;
use anyhow::Context;
use std::path::PathBuf;

impl Quorate {
    /// Has a quorum of `custodian`'s officers approve an action of `officer propose`.
    pub fn decide(&self, custodian: &str, action: &[&str]) -> anyhow::Result<()> {
        let propose = ["officer", "propose", custodian, "--reason", "chaos"];
        self.run(&[&propose[..], action].concat()).map(drop)
    }

    /// Admits a new auditor, and returns its key file.
    pub fn admit_auditor(&self, custodian: &str) -> anyhow::Result<PathBuf> {
        let key = self.dir.join(format!("officers/auditor-{custodian}.key"));
        let made = self.json(&["audit", "init-key", "--no-passphrase", "--out", text(&key)?])?;
        let public = made["public"].as_str().context("no public key was printed")?;
        self.decide(custodian, &["admit-auditor", &format!("harness={public}")])?;
        Ok(key)
    }

    pub fn approve_order(&self, custodian: &str, order: &str) -> anyhow::Result<()> {
        for name in ["anna", "bo"] {
            let key = self.dir.join(format!("officers/{custodian}/{name}.key"));
            let signed = ["--key", text(&key)?, "--reason", "chaos", "--yes"];
            self.run(&[&["order", "approve", custodian, order][..], &signed].concat())?;
        }
        Ok(())
    }
}
