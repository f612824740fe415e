//! Revises the charter, following docs/operations/companies.md.

use super::Cluster;
use super::quorate::Quorate;
use crate::machine::text;
use crate::store::read_json;
use anyhow::Context;
use serde::Deserialize;

/// The companies that accept revisions. Authorities need not, because no company joins.
pub struct Companies {
    pub quorate: Quorate,
    home: String,
    /// The custodians that are not lost.
    pub custodians: Vec<String>,
}

/// The result of `quorate setup revise`.
#[derive(Deserialize)]
pub struct Revision {
    charter: String,
    hash: String,
    /// The companies that have yet to accept it.
    #[serde(skip)]
    behind: Vec<String>,
}

impl Companies {
    pub fn of(cluster: &Cluster) -> Self {
        let mut names = cluster.layout.clusters.iter().map(|c| c.name.clone());
        let home = names.next().unwrap_or_default();
        Self { quorate: cluster.quorate.clone(), home, custodians: names.collect() }
    }

    /// Reads the policy file in the charter that the home has accepted.
    pub fn policy_text(&self) -> anyhow::Result<String> {
        let path = self.quorate.dir.join(&self.home).join("trust/deployment.charter");
        let charter: serde_json::Value = read_json(&path)?;
        Ok(charter["policy_file"].as_str().context("the charter has no policy")?.into())
    }

    /// Has the home write a revision with another policy.
    pub fn revise(&self, policy_text: &str, options: &[&str]) -> anyhow::Result<Revision> {
        let file = self.quorate.dir.join("next-policy.toml");
        std::fs::write(&file, policy_text)?;
        self.revise_with(&[&["--policy", text(&file)?], options].concat())
    }

    /// Has the home write a revision, with the options of `setup revise`.
    pub fn revise_with(&self, options: &[&str]) -> anyhow::Result<Revision> {
        let revise = [&["setup", "revise"], options].concat();
        let written = serde_json::from_value(self.quorate.of_company(&self.home).json(&revise)?)?;
        let behind = self.custodians.iter().chain([&self.home]).cloned().collect();
        Ok(Revision { behind, ..written })
    }

    /// Has every company accept `revision`. After an error, the next call asks only the rest.
    pub fn accept(&self, revision: &mut Revision) -> anyhow::Result<()> {
        let mut result = Ok(());
        for company in std::mem::take(&mut revision.behind) {
            if let Err(error) = self.accept_at(&company, revision) {
                revision.behind.push(company);
                result = Err(error);
            }
        }
        result
    }

    fn accept_at(&self, company: &str, revision: &Revision) -> anyhow::Result<()> {
        let accept = ["accept", &revision.charter, "--hash", &revision.hash];
        let mut signatures = Vec::new();
        for officer in ["anna", "bo"].into_iter().filter(|_| company != self.home) {
            let key = self.quorate.dir.join(format!("officers/{company}/{officer}.key"));
            let signer = ["--key", text(&key)?, "--custodian", company];
            let signed = self.quorate.json(&[&["officer"][..], &accept, &signer].concat())?;
            signatures.push(signed["signature"].as_str().context("no signature")?.to_owned());
        }
        let mut command = [&["setup"][..], &accept].concat();
        command.extend(signatures.iter().flat_map(|signature| ["--signature", signature]));
        self.quorate.of_company(company).json(&command).map(drop)
    }
}
