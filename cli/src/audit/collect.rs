//! Collects an audit's input in a directory: logs, the home's journal, and local descriptors.
//!
//! If a source is unavailable, the reason is recorded and the others are still fetched.

use super::client::{LogClient, is_pruned};
use super::files::Dir;
use super::key::AuditorKey;
use super::logs::{LogSource, Logs, clock};
use quorate_client::deployment::Deployment;
use quorate_client::exit::Failure;
use quorate_client::now_ms;
use quorate_client::small_file::read_limited;
use quorate_core::types::CustodianId;
use quorate_log::publish::{TlogPolicy, TrustedCheckpoint, WIDTH};
use quorate_net::config::ClusterRole;
use quorate_protocol::api::register::{RegisterPage, SignedDisclosure};
use quorate_review::{
    ABOUT, AuditInfo, DOCUMENTS, DRILL, Files, HOME_POLICIES, HomePolicies, JournalPage,
    POLICY_FILE, RECEIPTS_PER_FILE, REGISTER, ReceiptLine, descriptor_file, log_file, log_files,
    possession_file, receipts_file,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Polls, a second apart, while a log lacks entries that it has signed receipts for.
const PUBLISHED_TRIES: u32 = 10;

/// A home's receipts, policies and register, in one file that its operator gives to auditors.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Journal {
    pub policies: HomePolicies,
    pub receipts: BTreeSet<ReceiptLine>,
    pub register: Vec<SignedDisclosure>,
}

pub struct Collector<'a> {
    pub deployment: &'a Deployment,
    pub trust: Option<&'a Path>,
    pub logs: &'a Logs,
    pub policy: &'a TlogPolicy,
    pub key: Option<Arc<AuditorKey>>,
    /// If `None`, the journal is fetched from the home's operator plane.
    pub journal: Option<Journal>,
}

/// Fetches the whole journal from the home's operator plane.
pub async fn journal(deployment: &Deployment) -> Result<Journal, Failure> {
    let home = deployment.operator(&deployment.file.home)?;
    let mut receipts = BTreeSet::new();
    let (mut shard, mut after) = (0, "00".to_owned());
    loop {
        let path = format!("/v1/journal/{shard}/{after}");
        let page: JournalPage = home.get(&path).await?;
        receipts.extend(page.receipts);
        match page.next {
            Some(next) => after = next,
            None if shard + 1 < page.shards => (shard, after) = (shard + 1, "00".to_owned()),
            None => {
                let register = register(deployment).await?.disclosures;
                return Ok(Journal { policies: page.policies, receipts, register });
            }
        }
    }
}

/// Fetches the whole register of metadata disclosures from the home's operator plane.
pub async fn register(deployment: &Deployment) -> Result<RegisterPage, Failure> {
    let home = deployment.operator(&deployment.file.home)?;
    let mut all: Vec<SignedDisclosure> = Vec::new();
    loop {
        let path = format!("/v1/disclosures/{}", all.len());
        let page: RegisterPage = home.get(&path).await?;
        let (got, number) = (page.disclosures.len(), page.number);
        all.extend(page.disclosures.iter().cloned());
        if got == 0 || all.len() as u64 >= number {
            return Ok(RegisterPage { disclosures: all, ..page });
        }
    }
}

impl Collector<'_> {
    /// Updates `dir`, and returns the names of the files that belong to the audit.
    pub async fn run(&self, dir: &Dir) -> Result<Vec<String>, Failure> {
        let mut missing = BTreeMap::new();
        // Include the results of earlier drills, document checks and possession checks.
        let mut names = [ABOUT, POLICY_FILE, DRILL, DOCUMENTS].map(str::to_owned).to_vec();
        let answers = (0..).map(possession_file);
        names.extend(answers.take_while(|name| dir.path(name).exists()));
        let parties = self.descriptors(dir, &mut names)?;
        match self.deployment.policy_file(self.trust)?.map(|path| read_limited(&path)) {
            Some(Ok(text)) => dir.write(POLICY_FILE, &text)?,
            Some(Err(e)) => {
                missing.insert("policy file".into(), e.to_string());
                dir.remove(POLICY_FILE)?;
            }
            None => {}
        }
        // Fetch receipts before logs, so that the logs must contain all their entries.
        let fetched_journal = match &self.journal {
            Some(journal) => Ok(journal.clone()),
            None => journal(self.deployment).await,
        };
        let mut promised: BTreeMap<&CustodianId, u64> = BTreeMap::new();
        for line in fetched_journal.iter().flat_map(|journal| &journal.receipts) {
            let most = promised.entry(&line.custodian).or_default();
            *most = (*most).max(line.entry.saturating_add(1));
        }
        for place in self.logs.places.values() {
            let least = promised.get(&place.custodian).copied().unwrap_or(0);
            let fetched = self.log(place, least, dir).await;
            let size = fetched.unwrap_or_else(|e| {
                missing.insert(place.custodian.to_string(), e.what);
                0
            });
            names.extend(log_files(&place.custodian, size));
        }
        match fetched_journal {
            Ok(journal) => {
                dir.write_json(HOME_POLICIES, &journal.policies)?;
                dir.write_json(REGISTER, &journal.register)?;
                names.extend([HOME_POLICIES, REGISTER].map(str::to_owned));
                let receipts = Vec::from_iter(journal.receipts);
                names.extend(dir.write_series(receipts_file, receipts.chunks(RECEIPTS_PER_FILE))?);
            }
            Err(e) => {
                dir.remove(HOME_POLICIES)?;
                missing.insert("home".into(), e.what);
            }
        }
        let about =
            AuditInfo { deployment: self.logs.deployment, made_ms: now_ms(), parties, missing };
        dir.write_json(ABOUT, &about)?;
        Ok(names)
    }

    fn descriptors(&self, dir: &Dir, names: &mut Vec<String>) -> Result<BTreeSet<String>, Failure> {
        let mut parties = BTreeSet::new();
        let Some(trust) = self.deployment.trust(self.trust)? else {
            return Ok(parties);
        };
        for role in [ClusterRole::Home, ClusterRole::Custodian] {
            for d in trust.of_role(role) {
                let name = descriptor_file(&d.id);
                dir.write(&name, d.to_json().as_bytes())?;
                names.push(name);
                parties.insert(d.id.clone());
            }
        }
        Ok(parties)
    }

    /// Fetches one log and returns its size.
    ///
    /// Waits until it has `least` entries, because publishing lags about a second behind commits.
    async fn log(&self, place: &LogSource, least: u64, dir: &Dir) -> Result<u64, Failure> {
        let custodian = &place.custodian;
        let client = LogClient::new(place, self.logs.deployment, self.key.clone())?;
        let mut tries = PUBLISHED_TRIES;
        let (note, head) = loop {
            let note = client.checkpoint().await?;
            let head = self.policy.verify(&note, clock());
            let behind = |h: &TrustedCheckpoint| h.checkpoint.size < least;
            tries -= 1;
            if tries == 0 || !head.as_ref().is_ok_and(behind) {
                break (note, head);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        dir.write(&log_file(custodian, "checkpoint"), note.to_string().as_bytes())?;
        // An untrusted checkpoint is kept as evidence, but its size cannot be used.
        let Ok(head) = head else {
            return Ok(0);
        };
        let size = head.checkpoint.size;
        let dir = Dir::open(&dir.path(&log_file(custodian, "")))?;
        client.fill(&dir, size, 0).await?;
        if !client.reads_entries() {
            return Ok(size);
        }
        // Disclosed fields may have been erased since the last audit, so fetch them all again.
        for bundle in 0..size.div_ceil(WIDTH.into()) {
            let name = format!("openings/{bundle}");
            match client.get(&name, true).await {
                Ok(bytes) => dir.write(&name, &bytes)?,
                // Keep the copy from an earlier audit.
                Err(e) if is_pruned(&e) => {}
                Err(e) => return Err(e),
            }
        }
        dir.write("orders", &client.get("orders", true).await?)?;
        Ok(size)
    }
}

/// The baseline for the next audit. It becomes `former` only when that audit starts, so that a
/// bundle exported in between still contains the baseline of this one.
const ACCEPTED: &str = "accepted";

/// Saves the current checkpoint as the baseline for the next audit.
pub fn save_baseline(dir: &Dir, custodian: &CustodianId) -> Result<(), Failure> {
    copy(dir, custodian, "checkpoint", ACCEPTED)
}

/// Activates the saved baseline at the start of an audit.
pub fn load_baseline(dir: &Dir, custodian: &CustodianId) -> Result<(), Failure> {
    copy(dir, custodian, ACCEPTED, "former")
}

fn copy(dir: &Dir, custodian: &CustodianId, from: &str, to: &str) -> Result<(), Failure> {
    match dir.read(&log_file(custodian, from)) {
        Ok(Some(note)) => dir.write(&log_file(custodian, to), &note),
        Ok(None) => Ok(()),
        Err(e) => Err(Failure::usage(e, "restore it, or begin with another directory")),
    }
}
