//! Fetching what an audit needs into a directory: logs from custodians,
//! receipts from the home, descriptors from here.
//!
//! What cannot be had is written down with its reason, and the rest is fetched
//! all the same: an audit of five custodians is worth more than none.

use super::client::{LogClient, is_pruned};
use super::files::Dir;
use super::key::AuditorKey;
use super::logs::{LogPlace, Logs};
use super::shelf::Shelf;
use quorate_client::deployment::{Deployment, read_limited};
use quorate_client::exit::Failure;
use quorate_client::now_ms;
use quorate_core::types::CustodianId;
use quorate_log::publish::{TlogPolicy, TrustedHead, WIDTH};
use quorate_net::config::ClusterRole;
use quorate_protocol::api::register::{RegisterPage, SignedDisclosure};
use quorate_review::{
    ABOUT, About, DOCUMENTS, DRILL, Files, HOME_POLICIES, HomePolicies, JournalPage, POLICY_FILE,
    RECEIPTS_PER_FILE, REGISTER, ReceiptLine, descriptor_file, log_file, log_files,
    possession_file, receipts_file,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How far ahead of this clock a witness's time may lie, in seconds.
pub const AHEAD_S_MAX: u64 = 300;

/// How often a log is looked at, a second apart, that does not have what it promised yet.
const PUBLISHED_TRIES: u32 = 10;

/// Everything that a home journalled, as one file that its operator hands over.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Journal {
    pub policies: HomePolicies,
    /// In order, each once.
    pub receipts: BTreeSet<ReceiptLine>,
    /// The register of metadata disclosures; absent in journals of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub register: Option<Vec<SignedDisclosure>>,
}

pub struct Collector<'a> {
    pub deployment: &'a Deployment,
    pub trust: Option<&'a Path>,
    pub logs: &'a Logs,
    pub policy: &'a TlogPolicy,
    pub key: Option<Arc<AuditorKey>>,
    /// What the home's operator handed over; else its operator plane is asked.
    pub journal: Option<Journal>,
}

fn json<T: Serialize>(dir: &Dir, name: &str, value: &T) -> Result<(), Failure> {
    let bytes = serde_json::to_vec(value).map_err(|e| {
        let next = "report it";
        Failure::new(quorate_client::exit::Exit::Failed, "internal", e.to_string(), next)
    })?;
    dir.write(name, &bytes)
}

/// Asks a home's operator plane for all that it journalled.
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
                return Ok(Journal {
                    policies: page.policies,
                    receipts,
                    register: Some(register(deployment).await?.disclosures),
                });
            }
        }
    }
}

/// Asks a home's operator plane for its whole register of metadata disclosures.
pub async fn register(deployment: &Deployment) -> Result<RegisterPage, Failure> {
    let home = deployment.operator(&deployment.file.home)?;
    let mut all: Vec<SignedDisclosure> = Vec::new();
    loop {
        let path = format!("/v1/disclosures/{}", all.len());
        let page: RegisterPage = home.get(&path).await?;
        let (got, number) = (page.disclosures.len(), page.number);
        all.extend(page.disclosures.iter().cloned());
        if got == 0 || all.len() as u64 >= number {
            let disclosures = all;
            return Ok(RegisterPage { disclosures, ..page });
        }
    }
}

impl Collector<'_> {
    /// Fetches everything into `dir`, over what lies there from the last time; the names of its files.
    pub async fn run(&self, dir: &Dir) -> Result<Vec<String>, Failure> {
        let mut missing = BTreeMap::new();
        // What was tried before, beside logs: shares, sets of custodians, documents.
        let mut names = [ABOUT, POLICY_FILE, DRILL, DOCUMENTS].map(str::to_owned).to_vec();
        let answers = (0..).map(possession_file);
        names.extend(answers.take_while(|name| dir.path(name).exists()));
        let parties = self.descriptors(dir, &mut names)?;
        self.policy_file(dir, &mut missing)?;
        // First what custodians promised to the home, then whether their logs have it.
        let told = match &self.journal {
            Some(journal) => Ok(journal.clone()),
            None => journal(self.deployment).await,
        };
        let mut promised: BTreeMap<&CustodianId, u64> = BTreeMap::new();
        for line in told.iter().flat_map(|journal| &journal.receipts) {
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
        match told {
            Ok(journal) => names.extend(self.home(&journal, dir)?),
            Err(e) => {
                dir.remove(HOME_POLICIES)?;
                missing.insert("home".into(), e.what);
            }
        }
        let about = About { deployment: self.logs.deployment, made_ms: now_ms(), parties, missing };
        json(dir, ABOUT, &about)?;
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

    fn policy_file(
        &self,
        dir: &Dir,
        missing: &mut BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        let path = self.deployment.policy_file(self.trust)?;
        let read = path.as_ref().map(|path| read_limited(path));
        match read {
            Some(Ok(text)) => dir.write(POLICY_FILE, &text),
            Some(Err(e)) => {
                missing.insert("policy file".into(), e.to_string());
                dir.remove(POLICY_FILE).map(drop)
            }
            None => Ok(()),
        }
    }

    /// One custodian's log; how many entries it has. One with less than `least` is waited for: what was committed is
    /// published a second or so later.
    async fn log(&self, place: &LogPlace, least: u64, dir: &Dir) -> Result<u64, Failure> {
        let custodian = &place.custodian;
        let client = LogClient::new(place, self.logs.deployment, self.key.clone())?;
        let mut tries = PUBLISHED_TRIES;
        let (note, head) = loop {
            let note = client.checkpoint().await?;
            let now = Some((now_ms() / 1000, AHEAD_S_MAX));
            let head = self.policy.verify(&note, now);
            let behind = |h: &TrustedHead| h.checkpoint.size < least;
            tries -= 1;
            if tries == 0 || !head.as_ref().is_ok_and(behind) {
                break (note, head);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        dir.write(&log_file(custodian, "checkpoint"), note.to_string().as_bytes())?;
        // What is signed by nobody is kept as evidence; its size is anybody's word.
        let Ok(head) = head else {
            return Ok(0);
        };
        let size = head.checkpoint.size;
        let shelf = Shelf::open(&dir.path(&log_file(custodian, "")))?;
        client.fill(&shelf, size, 0).await?;
        if client.reads_entries() {
            self.opened(&client, custodian, size, dir).await?;
        }
        Ok(size)
    }

    /// Openings may have been erased since the last time, so they are asked for again.
    async fn opened(
        &self,
        client: &LogClient,
        custodian: &CustodianId,
        size: u64,
        dir: &Dir,
    ) -> Result<(), Failure> {
        for bundle in 0..size.div_ceil(WIDTH.into()) {
            let rest = format!("openings/{bundle}");
            match client.given(&rest).await {
                Ok(bytes) => dir.write(&log_file(custodian, &rest), &bytes)?,
                // What was kept of them the last time is all there is.
                Err(e) if is_pruned(&e) => {}
                Err(e) => return Err(e),
            }
        }
        let orders = client.given("orders").await?;
        dir.write(&log_file(custodian, "orders"), &orders)
    }

    fn home(&self, journal: &Journal, dir: &Dir) -> Result<Vec<String>, Failure> {
        json(dir, HOME_POLICIES, &journal.policies)?;
        let mut names = vec![HOME_POLICIES.to_owned(), REGISTER.to_owned()];
        match &journal.register {
            Some(register) => json(dir, REGISTER, register)?,
            None => drop(dir.remove(REGISTER)?),
        }
        let all: Vec<&ReceiptLine> = journal.receipts.iter().collect();
        for (n, some) in all.chunks(RECEIPTS_PER_FILE).enumerate() {
            json(dir, &receipts_file(n), &some)?;
            names.push(receipts_file(n));
        }
        // There were more the last time: homes forget them after a while.
        let mut n = all.len().div_ceil(RECEIPTS_PER_FILE);
        while dir.remove(&receipts_file(n))? {
            n += 1;
        }
        Ok(names)
    }
}

/// The checkpoint that the next audit is compared with. It becomes `former` only when that begins, so that
/// a bundle made in between shows what this audit was compared with.
const ACCEPTED: &str = "accepted";

/// The logs of this audit are those that the next one is compared with.
pub fn remember<'a>(
    dir: &Dir,
    mut custodians: impl Iterator<Item = &'a CustodianId>,
) -> Result<(), Failure> {
    custodians.try_for_each(|c| copy(dir, c, "checkpoint", ACCEPTED))
}

/// An audit begins: what the last one accepted is what it is compared with.
pub fn recall<'a>(
    dir: &Dir,
    mut custodians: impl Iterator<Item = &'a CustodianId>,
) -> Result<(), Failure> {
    custodians.try_for_each(|c| copy(dir, c, ACCEPTED, "former"))
}

fn copy(dir: &Dir, custodian: &CustodianId, from: &str, to: &str) -> Result<(), Failure> {
    match dir.read(&log_file(custodian, from)) {
        Ok(Some(note)) => dir.write(&log_file(custodian, to), &note),
        Ok(None) => Ok(()),
        Err(e) => Err(Failure::usage(e, "restore it, or begin with another directory")),
    }
}
