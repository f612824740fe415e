//! Collects an audit's input in a directory: logs, the homes' journals, and local descriptors.
//!
//! If a source is unavailable, the reason is recorded and the others are still fetched. Kept
//! evidence is only extended or set aside, never deleted.

pub mod checkpoint;
mod log;

use super::client::LogClient;
use super::files::{Dir, damaged, kept_checkpoint};
use super::journal::{self, Journal, VerifiedJournal};
use super::key::AuditorKey;
use super::logs::{Logs, RENEWED_NEXT, newest};
use super::results;
use super::saved::Audited;
use log::KeptLog;
use quorate_authz::envelope::Envelope;
use quorate_client::deployment::Deployment;
use quorate_client::exit::Failure;
use quorate_client::now_ms;
use quorate_core::types::{ChatId, CustodianId, HomeId, WallMs};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_log::publish::{Checkpoint, Note, TileReader, TlogPolicy, check_growth};
use quorate_platform::boxed;
use quorate_platform::join_few;
use quorate_protocol::api::TrustNews;
use quorate_protocol::api::audit::DESCRIPTORS;
use quorate_protocol::api::registry::TrustedDescriptors;
use quorate_protocol::known_trust::is_end_of;
use quorate_review::{
    ABOUT, ACKNOWLEDGEMENTS, AuditInfo, Check, DOCUMENTS, DRILL, Files, Inconclusive, RECEIPTS,
    RELEASES, ReceiptIndex, TAKEDOWNS, TEST_CHATS, descriptor_file, home_file, log_file, log_files,
    possession_file, read_json, receipts_file, witness_file,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Limit for the descriptors of one reply whose signatures are verified.
const DESCRIPTORS_MAX: usize = 256;
const DESCRIPTORS_WAIT_MAX: Duration = Duration::from_secs(10);

pub struct Collector<'a> {
    pub deployment: &'a Deployment,
    pub trust: Option<&'a Path>,
    /// From [`later_descriptors`].
    pub later: &'a [Descriptor],
    /// The logs of the present custodians.
    pub logs: &'a Logs,
    /// Former custodians. Their kept logs and descriptors stay as they are.
    pub ended: &'a BTreeSet<CustodianId>,
    pub policy: &'a TlogPolicy,
    pub key: Option<Arc<AuditorKey>>,
    /// How far the saved states cover each log.
    pub audited: BTreeMap<CustodianId, Audited>,
    /// The journals that were given. Any other is fetched, if this machine operates its home.
    pub journals: BTreeMap<HomeId, VerifiedJournal>,
    /// How long a log may take to catch up with its receipts and witnesses.
    pub wait: Duration,
}

/// Describes a failed step, with the server's or the client's advice if there is any.
pub fn gap(check: Check, whom: &str, failure: &Failure) -> Inconclusive {
    let next = if failure.next.is_empty() { check.next() } else { &failure.next };
    Inconclusive::new(check, whom, &failure.what, next)
}

/// Whether the local charter lists a home. Without a charter, every home counts.
pub fn is_chartered(deployment: &Deployment, trust: Option<&Path>, home: &HomeId) -> bool {
    let charter = deployment.charter(trust).ok().flatten();
    charter.is_none_or(|charter| charter.home(home.as_str()).is_some())
}

impl Collector<'_> {
    /// Updates `dir`.
    #[boxed(?Send)]
    pub async fn run(&self, dir: &Dir) -> Result<(), Failure> {
        let before = about(dir)?;
        if before.as_ref().is_some_and(|before| before.deployment != self.logs.deployment) {
            let what = format!("{} holds the audit of another deployment", dir.path("").display());
            return Err(Failure::usage(what, "name another directory with --keep"));
        }
        let (mut journals_ms, mut inputs, ended_before) =
            before.map(|b| (b.journals_ms, b.inputs, b.ended)).unwrap_or_default();
        // A custodian that is readmitted serves its log again.
        for log in ended_before.difference(self.ended) {
            let (folder, former) = (log_file(log, ""), log_file(log, "former"));
            inputs.retain(|name, _| !name.starts_with(&folder) || *name == former);
        }
        let mut missing = Vec::new();
        let parties = self.descriptors(dir, &mut missing)?;
        let keyless = self.ended_periods(dir).await?;
        // Fetch receipts before logs, so that the logs must contain all their entries.
        let promised = self.keep_journals(dir, &mut journals_ms, &mut missing).await?;
        let (deployment, made_ms) = (self.logs.deployment, now_ms());
        let ended = self.ended.clone();
        let mut about =
            AuditInfo { deployment, made_ms, parties, ended, journals_ms, inputs, missing };
        // If this run is interrupted, old logs must not be compared with the new receipts.
        let mut unfinished = about.clone();
        let interrupted = |c: &CustodianId| {
            Inconclusive::new(
                Check::Logs,
                c.as_str(),
                "its download did not finish",
                "run `quorate audit run` again",
            )
        };
        unfinished.missing.extend(self.logs.places.keys().map(interrupted));
        dir.write_json(ABOUT, &unfinished)?;
        about.missing.extend(self.all_logs(&promised, &keyless, dir).await);
        about.missing.extend(self.last_checkpoints(dir).await?);
        // An interrupted `audit expire` may have left fields behind.
        for custodian in self.logs.places.keys() {
            super::retention::erase(dir, custodian)?;
        }
        dir.write_json(ABOUT, &about)?;
        record_inputs(dir)
    }

    /// Stores each home's journal and its date. Returns the size that each log must have reached.
    async fn keep_journals(
        &self,
        dir: &Dir,
        journals_ms: &mut BTreeMap<HomeId, WallMs>,
        missing: &mut Vec<Inconclusive>,
    ) -> Result<BTreeMap<CustodianId, u64>, Failure> {
        let began_ms = now_ms();
        let homes = self.deployment.trust(self.trust)?.map(|t| t.of_role(ClusterRole::Home));
        let mut others =
            Vec::from_iter(homes.iter().flatten().filter_map(|d| HomeId::new(&d.id).ok()));
        others.retain(|home| {
            !self.journals.contains_key(home)
                && self.deployment.file.operator.contains_key(home.as_str())
        });
        // An audit that continues none takes nothing for granted.
        let since_ms = |home: &HomeId| match self.audited.is_empty() {
            true => 0,
            false => journal::needed_since_ms(dir, home, journals_ms.get(home).copied()),
        };
        let fetched = join_few(others.iter().map(async |home| {
            let journal = Journal::fetch(self.deployment, (home, since_ms(home)), dir).await?;
            self.verify(home, journal)
        }));
        let fetched = fetched.await;
        let given = self.journals.iter().map(|(home, journal)| (home, Ok(journal.clone())));
        let mut promised = BTreeMap::new();
        for (home, journal) in given.chain(others.iter().zip(fetched)) {
            match journal {
                Ok(journal) => {
                    let made_ms = journal.made_ms().min(began_ms);
                    // One home must not keep the audit from the logs and the other homes.
                    match journal.keep(dir, journals_ms.get(home).copied(), &mut promised) {
                        Ok(()) => _ = journals_ms.insert(home.clone(), made_ms),
                        Err(e) => missing.push(gap(Check::Policies, home.as_str(), &e)),
                    }
                }
                // The audit judges whether the kept journal is recent enough.
                Err(e) if journals_ms.contains_key(home) => {
                    quorate_terminal::output::remark(format!(
                        "Using the kept journal of home {home}: {}",
                        e.what
                    ));
                }
                Err(e) if is_chartered(self.deployment, self.trust, home) => {
                    missing.push(gap(Check::Policies, home.as_str(), &e));
                }
                // The audit says what it lacks of a removed home.
                Err(_) => {}
            }
        }
        Ok(promised)
    }

    /// Adds a journal that the auditor was given. Refuses a second one of the same home.
    pub fn add_journal(&mut self, journal: Journal) -> Result<(), Failure> {
        let home = journal.home().map_err(journal::malformed)?;
        let journal = self.verify(&home, journal)?;
        if self.journals.insert(home.clone(), journal).is_some() {
            let next = format!(
                "give one journal for each home; `quorate audit journal --home NAME` writes that of another home than {home}"
            );
            return Err(Failure::usage(format!("two of the journals are from home {home}"), next));
        }
        Ok(())
    }

    /// Refuses a journal unless the trusted `home` signed it.
    fn verify(&self, home: &HomeId, journal: Journal) -> Result<VerifiedJournal, Failure> {
        let trusted = self.deployment.trust(self.trust)?.and_then(|trust| trust.get(home.as_str()));
        let trusted = trusted.filter(|d| d.role == ClusterRole::Home).ok_or_else(|| {
            let what = format!("cannot verify the journal of home {home} without its descriptor");
            Failure::usage(
                what,
                "put it into the directory of the descriptors, and name that with --trust",
            )
        })?;
        let journal = journal.verify(newest(&trusted, self.later))?;
        // A removed home cannot sign again.
        if journal.is_retired() && is_chartered(self.deployment, self.trust, home) {
            let what = format!("the journal of home {home} is signed by a retired key");
            return Err(Failure::usage(what, Check::Policies.next()));
        }
        Ok(journal)
    }

    /// Keeps the newest revision of each trusted descriptor.
    fn descriptors(
        &self,
        dir: &Dir,
        missing: &mut Vec<Inconclusive>,
    ) -> Result<BTreeSet<String>, Failure> {
        let ended = self.ended.iter().map(ToString::to_string);
        let mut parties: BTreeSet<_> =
            ended.filter(|name| dir.path(&descriptor_file(name)).exists()).collect();
        let Some(trust) = self.deployment.trust(self.trust)? else {
            return Ok(parties);
        };
        let known = [ClusterRole::Home, ClusterRole::Custodian].map(|r| trust.of_role(r)).concat();
        for d in known {
            let d = newest(&d, self.later);
            let mut others = self.later.iter().filter(|other| other.has_terms_of(d));
            if others.any(|other| other.revision > d.revision || !d.has_revocations_of(other)) {
                let what =
                    "it has signed descriptors with contradicting keys, revocations or slots";
                let next =
                    "ask its operator to explain, and to publish a revision that includes both";
                missing.push(Inconclusive::new(Check::Placement, &d.id, what, next));
            }
            dir.replace(&descriptor_file(&d.id), d.to_json().as_bytes())?;
            parties.insert(d.id.clone());
        }
        Ok(parties)
    }

    /// Returns the custodians whose newest key period has ended early, and keeps these ends.
    async fn ended_periods(&self, dir: &Dir) -> Result<BTreeSet<CustodianId>, Failure> {
        let answers = join_few(self.logs.places.values().map(|place| async move {
            let client = LogClient::new(place, self.logs.deployment, None).ok()?;
            let path = format!("trust?after={}", u64::MAX);
            let body = tokio::time::timeout(DESCRIPTORS_WAIT_MAX, client.get(&path, false)).await;
            serde_json::from_slice::<TrustNews>(&body.ok()?.ok()?).ok()
        }));
        let served = answers.await.into_iter().flatten().flat_map(|news| news.ends);
        let served = Vec::from_iter(served.map(|end| Envelope::from(&end)));
        let mut out = BTreeSet::new();
        for period in self.logs.places.values().filter_map(|place| place.keys.all().next()) {
            let file = log_file(&period.custodian, "key-end");
            let kept: Option<Envelope> = read_json(dir, &file).map_err(damaged)?;
            let mut ends = kept.iter().chain(&served);
            if let Some(end) = ends.find(|end| is_end_of(end, &self.logs.deployment, period)) {
                dir.write_json(&file, end)?;
                out.insert(period.custodian.clone());
            }
        }
        Ok(out)
    }

    /// Stores what each witness cosigned last of each former custodian. Returns what is missing.
    async fn last_checkpoints(&self, dir: &Dir) -> Result<Vec<Inconclusive>, Failure> {
        let mut missing = Vec::new();
        for former in self.ended {
            let ask = |witness| checkpoint::last_cosigned(self.logs, witness, former);
            let answers = join_few(self.logs.places.values().map(ask)).await;
            for (witness, answer) in self.logs.places.keys().zip(answers) {
                match answer {
                    Ok(Some(note)) => dir.write(&witness_file(former, witness.as_str()), &note)?,
                    Ok(None) => {}
                    Err(e) => missing.push(gap(Check::Witnesses, former.as_str(), &e)),
                }
            }
        }
        Ok(missing)
    }

    /// Fetches all logs, and returns what is missing.
    async fn all_logs(
        &self,
        promised: &BTreeMap<CustodianId, u64>,
        keyless: &BTreeSet<CustodianId>,
        dir: &Dir,
    ) -> Vec<Inconclusive> {
        // All checkpoints come before any download, so that they show the same moment.
        let checkpoints = join_few(self.logs.places.values().map(|place| async move {
            if keyless.contains(&place.custodian) {
                let next = "ask its officers why, and audit again when it has renewed its keys";
                return Err(Failure::usage("its key period was ended early", next));
            }
            let client = LogClient::new(place, self.logs.deployment, self.key.clone())?;
            let least = promised.get(&place.custodian).copied().unwrap_or(0);
            // A node that waits for cosignatures can lag behind the one that the last audit asked.
            let former = dir.read(&log_file(&place.custodian, "former")).ok().flatten();
            let former = former.and_then(|bytes| place.log_keys.checkpoint(&bytes));
            let least = least.max(former.map_or(0, |(checkpoint, _)| checkpoint.size));
            let least = least.max(self.audited.get(&place.custodian).map_or(0, |(size, _)| *size));
            let fetched =
                checkpoint::fetch(&client, (self.logs, self.policy), least, self.wait).await?;
            Ok::<_, Failure>((client, fetched))
        }));
        let mut missing = Vec::new();
        for (custodian, fetched) in self.logs.places.keys().zip(checkpoints.await) {
            let download = async {
                let (client, fetched) = fetched.map_err(|e| (Check::Logs, e))?;
                require_known_period(&client, &fetched.note).await.map_err(|e| (Check::Logs, e))?;
                let silent = fetched.answers.values().filter_map(|answer| answer.as_ref().err());
                missing.extend(silent.map(|e| gap(Check::Witnesses, custodian.as_str(), e)));
                let log =
                    KeptLog { client: &client, dir, audited: self.audited.get(custodian).copied() };
                let signed = log.public_part(&fetched).await.map_err(|e| (Check::Logs, e))?;
                match signed.filter(|_| client.reads_entries()) {
                    Some(signed) => {
                        log.private_part(&signed).await.map_err(|e| (Check::Entries, e))
                    }
                    None => Ok(()),
                }
            };
            let failed = download.await.err();
            missing.extend(failed.map(|(check, e)| gap(check, custodian.as_str(), &e)));
        }
        missing
    }
}

/// Returns the descriptors that a custodian has. Only an admitted auditor gets any.
async fn published_descriptors(client: &LogClient) -> Option<Vec<Descriptor>> {
    client.reads_entries().then_some(())?;
    let body = client.get(DESCRIPTORS.relative(), true);
    let body = tokio::time::timeout(DESCRIPTORS_WAIT_MAX, body).await.ok()?.ok()?;
    let answer: TrustedDescriptors = serde_json::from_slice(&body).ok()?;
    let all = answer.descriptors.into_iter().take(DESCRIPTORS_MAX);
    Some(all.filter_map(|d| serde_json::from_str::<Descriptor>(d.0.get()).ok()).collect())
}

/// Returns the descriptors in `dir` and at the custodians, for [`newest`] to choose from.
///
/// One honest answer is enough.
#[boxed(?Send)]
pub async fn later_descriptors(
    logs: &Logs,
    key: Option<&Arc<AuditorKey>>,
    dir: &Dir,
) -> Result<Vec<Descriptor>, Failure> {
    let answers = join_few(logs.places.values().map(|place| async move {
        published_descriptors(&LogClient::new(place, logs.deployment, key.cloned()).ok()?).await
    }));
    let mut answers = Vec::from_iter(answers.await.into_iter().flatten().flatten());
    answers.sort_by_key(|d| d.revision);
    let names = about(dir)?.into_iter().flat_map(|about| about.parties);
    let kept = names.filter_map(|name| Descriptor::load(&dir.path(&descriptor_file(&name))).ok());
    Ok(kept.chain(answers).collect())
}

/// Fails if a checkpoint may be from a later key period, which would look like a forgery.
async fn require_known_period(client: &LogClient, note: &Note) -> Result<(), Failure> {
    let place = &client.place;
    if place.log_keys.checkpoint(note.to_string().as_bytes()).is_some() {
        return Ok(());
    }
    let published = published_descriptors(client).await.unwrap_or_default();
    let mut periods = published.iter().filter_map(Descriptor::newest_period);
    match periods.any(|period| period.log_key.0 == *place.log.public()) {
        true => Ok(()),
        false => {
            Err(Failure::usage("no key in its descriptor signed its checkpoint", RENEWED_NEXT))
        }
    }
}

fn about(dir: &Dir) -> Result<Option<AuditInfo>, Failure> {
    read_json(dir, ABOUT).map_err(damaged)
}

/// Returns the former custodians that the last audit in `dir` found.
pub fn ended(dir: &Dir) -> Result<BTreeSet<CustodianId>, Failure> {
    Ok(about(dir)?.map(|about| about.ended).unwrap_or_default())
}

/// Lists the optional inputs of `dir` in `about.json`, so that an audit notices if one disappears.
pub fn record_inputs(dir: &Dir) -> Result<(), Failure> {
    let Some(mut about) = about(dir)? else { return Ok(()) };
    // Nobody can fetch the last audit's checkpoints again, so their loss must stay visible.
    about.inputs.retain(|_, check| *check == Check::History);
    let logs = about.parties.iter().filter_map(|name| CustodianId::new(name).ok());
    // Nor can anybody fetch a former custodian's log again.
    let mut of_former = Vec::new();
    for log in &about.ended {
        let is_final = |name: &String| *name != quorate_review::expiry_file(log);
        of_former.extend(files_of_log(dir, &about, log)?.into_iter().filter(is_final));
        of_former.push(descriptor_file(log.as_str()));
    }
    let mut all = vec![
        (Check::History, of_former),
        (Check::History, logs.map(|log| log_file(&log, "former")).collect()),
        (Check::Possession, dir.series(possession_file)),
        (Check::Programs, vec![RELEASES.to_owned()]),
    ];
    // Only a home's folder has such files.
    for home in about.parties.iter().filter_map(|name| HomeId::new(name).ok()) {
        all.extend([
            (Check::Receipts, vec![home_file(&home, RECEIPTS)]),
            (Check::OrderResults, dir.series(|n| results::name(&home, n))),
            (Check::Register, vec![home_file(&home, TAKEDOWNS)]),
            (Check::Drill, vec![home_file(&home, DRILL)]),
        ]);
    }
    for (check, names) in all {
        for name in names.into_iter().filter(|name| dir.path(name).exists()) {
            about.missing.retain(|gap| gap.check != check);
            about.inputs.insert(name, check);
        }
    }
    dir.write_json(ABOUT, &about)
}

/// Records why an input could not be collected.
pub fn record_missing(dir: &Dir, gap: Inconclusive) -> Result<(), Failure> {
    let Some(mut about) = about(dir)? else { return Ok(()) };
    about.missing.push(gap);
    dir.write_json(ABOUT, &about)
}

/// Adds to the list of chats that exist only for the audit's tests.
pub fn record_test_chats(
    dir: &Dir,
    chats: impl IntoIterator<Item = ChatId>,
) -> Result<(), Failure> {
    let mut all: BTreeSet<ChatId> =
        read_json(dir, TEST_CHATS).map_err(damaged)?.unwrap_or_default();
    all.extend(chats);
    dir.write_json(TEST_CHATS, &all)
}

/// Lists the files that `dir` can have about one log.
fn files_of_log(dir: &Dir, about: &AuditInfo, log: &CustodianId) -> Result<Vec<String>, Failure> {
    let answers = about.parties.iter().map(|witness| witness_file(log, witness));
    Ok(log_files(log, dir.log_size(log)?).chain(answers).collect())
}

/// Lists the files that a bundle of `dir` can have.
pub fn bundle_files(dir: &Dir) -> Result<Vec<String>, Failure> {
    let about = about(dir)?.ok_or_else(|| damaged(format!("{ABOUT} is missing")))?;
    let mut names: BTreeSet<String> = about.inputs.keys().cloned().collect();
    names.extend([ABOUT, ACKNOWLEDGEMENTS, DOCUMENTS, TEST_CHATS].map(str::to_owned));
    names.extend(about.journals_ms.keys().flat_map(journal::names));
    names.extend(about.parties.iter().map(|name| descriptor_file(name)));
    for home in about.journals_ms.keys() {
        let index: Option<ReceiptIndex> =
            read_json(dir, &home_file(home, RECEIPTS)).map_err(damaged)?;
        for (log, batches) in index.into_iter().flatten() {
            names.extend(batches.into_keys().map(|batch| receipts_file(home, &log, batch)));
        }
    }
    for log in about.parties.iter().filter_map(|name| CustodianId::new(name).ok()) {
        names.extend(files_of_log(dir, &about, &log)?);
    }
    Ok(names.into_iter().collect())
}

/// Fails unless each log of the `earlier` bundle is the beginning of that log in `dir`.
pub fn require_continuation(dir: &Dir, earlier: &dyn Files) -> Result<(), Failure> {
    let about: Option<AuditInfo> = read_json(earlier, ABOUT).map_err(damaged)?;
    let names = about.into_iter().flat_map(|about| about.parties);
    for log in names.filter_map(|name| CustodianId::new(&name).ok()) {
        let Some(was) = kept_checkpoint(earlier, &log)? else { continue };
        let is = kept_checkpoint(dir, &log)?.ok_or_else(|| "the directory lacks it".to_owned());
        let tiles = Dir::open(&dir.path(&log_file(&log, "")))?;
        let grown = is.and_then(|is| {
            check_growth(&was, &is, &TileReader { log: &tiles, size: is.size })
                .map_err(|e| e.to_string())
        });
        grown.map_err(|why| {
            let what = format!("the log of {log} does not continue the earlier bundle: {why}");
            let next = "keep that bundle as evidence, see what `quorate audit run` finds, and export without --after";
            Failure::usage(what, next)
        })?;
    }
    Ok(())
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

/// Activates the saved baseline of each log that does not extend it, so that a bundle shows this.
pub fn load_contradicted_baselines(dir: &Dir) -> Result<(), Failure> {
    let names = about(dir)?.into_iter().flat_map(|about| about.parties);
    for log in names.filter_map(|name| CustodianId::new(&name).ok()) {
        let bytes = dir.read(&log_file(&log, ACCEPTED)).map_err(damaged)?;
        let was = bytes.and_then(|b| Checkpoint::parse(Note::parse(&b).ok()?.text()).ok());
        let Some((was, is)) = was.zip(kept_checkpoint(dir, &log)?) else { continue };
        let tiles = Dir::open(&dir.path(&log_file(&log, "")))?;
        if check_growth(&was, &is, &TileReader { log: &tiles, size: is.size }).is_err() {
            load_baseline(dir, &log)?;
        }
    }
    Ok(())
}

fn copy(dir: &Dir, custodian: &CustodianId, from: &str, to: &str) -> Result<(), Failure> {
    match dir.read(&log_file(custodian, from)) {
        Ok(Some(note)) => dir.write(&log_file(custodian, to), &note),
        Ok(None) => Ok(()),
        Err(e) => Err(damaged(e)),
    }
}
