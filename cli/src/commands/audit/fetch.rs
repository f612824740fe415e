//! Starts, fills and concludes an audit in a kept directory.

use super::release::ReleasesArgs;
use super::{continued, logs, newest_logs};
use crate::commands::Context;
use crate::commands::officers::order::document_hash;
use quorate_audit::collect::{self, checkpoint::WAIT_S, load_baseline, save_baseline};
use quorate_audit::journal::Journal;
use quorate_audit::saved::{self, Audited, SavedStates};
use quorate_audit::{AuditorKey, Case, Collector, Dir, Logs, files, results};
use quorate_client::exit::Failure;
use quorate_core::types::CustodianId;
use quorate_review::{
    ACKNOWLEDGEMENTS, Acknowledgements, Audit, Code, DOCUMENTS, Document, Files, Period, RELEASES,
    TrackedFinding, read_json, renew,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The file in the audit directory that tracks findings.
pub(super) const FINDINGS: &str = "findings.json";

#[derive(Debug, clap::Args)]
pub struct Sources {
    /// Your auditor's key, which the custodians' officers admitted; without it only hashes are checked
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// File that a home's operator wrote with `audit journal`, at most a day ago; repeat for each home [default: ask the homes that you operate]
    #[arg(long = "journal", value_name = "FILE")]
    journals: Vec<PathBuf>,
    /// Result of a disclosure order, as `order execute` wrote it; repeat for more orders and homes. A kept directory remembers it
    #[arg(long = "result", value_name = "DIR")]
    results: Vec<PathBuf>,
    /// Directory of the served documents of disclosure orders. A kept directory remembers their hashes
    #[arg(long, value_name = "DIR")]
    documents: Option<PathBuf>,
    #[command(flatten)]
    releases: ReleasesArgs,
    /// Log policy file: whose cosignatures are required [default: more than half of the other custodians]
    #[arg(long, value_name = "FILE")]
    pub(crate) policy: Option<PathBuf>,
    /// Wait this long for cosignatures; a log that lags behind always gets 12 seconds
    #[arg(long, value_name = "SECONDS", default_value_t = WAIT_S, value_parser = clap::value_parser!(u64).range(..=120))]
    wait: u64,
}

impl Sources {
    pub(super) fn key(&self) -> Result<Option<Arc<AuditorKey>>, Failure> {
        Ok(self.key.as_deref().map(AuditorKey::load).transpose()?.map(Arc::new))
    }

    pub(super) fn wait(&self) -> Duration {
        Duration::from_secs(self.wait)
    }

    /// Returns how far the saved states in `dir` cover each log.
    fn audited(&self, logs: &Logs, dir: &Dir) -> Result<BTreeMap<CustodianId, Audited>, Failure> {
        let Some(key) = self.key()? else { return Ok(BTreeMap::new()) };
        let saved = SavedStates { dir: dir.clone(), key, deployment: logs.deployment };
        Ok(logs.places.keys().filter_map(|id| Some((id.clone(), saved.audited(id)?))).collect())
    }

    /// Adds what is new to `dir`, and audits it.
    ///
    /// Only the logs say who is still a custodian. If that has changed, it fetches once more.
    pub(super) async fn fetch_and_examine(
        &self,
        dir: &Dir,
        context: &Context,
    ) -> Result<(Case, Audit), Failure> {
        let examined = || {
            let case = continued(dir, self.key()?, context)?;
            let audit = case.examine(self.policy.as_deref(), Period::ALL)?;
            Ok((case, audit))
        };
        let known = logs(context)?;
        let saved = self.audited(&known, dir)?.len();
        self.fetch(dir, context).await?;
        let (mut case, mut audit) = examined()?;
        // A log that had to start over needs all its disclosed fields, and has got only the new ones.
        if self.audited(&known, dir)?.len() < saved {
            self.fetch(dir, context).await?;
            (case, audit) = examined()?;
        }
        let former = audit.former_custodians();
        // Entries that could not be read may have the revision that an earlier audit saw.
        let is_unsure =
            former.is_subset(&audit.about.ended) && audit.present_logs().any(|(_, log)| !log.read);
        if former == audit.about.ended || is_unsure {
            return Ok((case, audit));
        }
        self.fetch_without(&former, dir, context).await?;
        examined()
    }

    /// Adds what is new to `dir`, from the custodians that it does not know as former ones.
    pub(super) async fn fetch(&self, dir: &Dir, context: &Context) -> Result<(), Failure> {
        self.fetch_without(&collect::ended(dir)?, dir, context).await
    }

    async fn fetch_without(
        &self,
        ended: &BTreeSet<CustodianId>,
        dir: &Dir,
        context: &Context,
    ) -> Result<(), Failure> {
        let (known, key) = (logs(context)?.without(ended), self.key()?);
        let later = collect::later_descriptors(&known, key.as_ref(), dir).await?;
        let logs = newest_logs(&later, context)?.without(ended);
        let mut collector = Collector {
            audited: self.audited(&logs, dir)?,
            deployment: &context.deployment()?,
            trust: context.global.trust.as_deref(),
            policy: &logs.policy(self.policy.as_deref(), logs.majority())?,
            logs: &logs,
            ended,
            later: &later,
            key,
            journals: BTreeMap::new(),
            wait: self.wait(),
        };
        for path in &self.journals {
            let in_file =
                |e: Failure| Failure { what: format!("{}: {}", path.display(), e.what), ..e };
            collector.add_journal(Journal::open(path)?).map_err(in_file)?;
        }
        if let Some(trust) = collector.deployment.revisions(collector.trust)? {
            results::add(&self.results, dir, &trust)?;
        }
        if let Some(documents) = &self.documents {
            dir.write_json(DOCUMENTS, &with_documents(dir, documents)?)?;
        }
        if let Some(manifests) = self.releases.merge(dir)? {
            dir.write_json(RELEASES, &manifests)?;
        }
        collector.run(dir).await
    }
}

/// Returns the hashes of the `kept` documents and of the files in `dir`.
pub(super) fn with_documents(kept: &dyn Files, dir: &Path) -> Result<BTreeSet<Document>, Failure> {
    let failed = |e: std::io::Error| Failure::file("read", dir, &e);
    let mut out: BTreeSet<_> =
        read_json(kept, DOCUMENTS).map_err(files::damaged)?.unwrap_or_default();
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.is_file() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            out.insert(Document { hash: document_hash(&path)?, name: name.into_owned() });
        }
    }
    Ok(out)
}

/// Starts a new audit in an audit directory: the last one becomes its baseline.
pub(super) fn begin(keep: &Path, context: &Context) -> Result<Dir, Failure> {
    let dir = Dir::open(keep)?;
    let ended = collect::ended(&dir)?;
    logs(context)?.places.keys().chain(&ended).try_for_each(|c| load_baseline(&dir, c))?;
    Ok(dir)
}

/// Deletes the saved states, so that the audit fetches and reads everything again.
pub(super) fn start_over(dir: &Dir, context: &Context) -> Result<(), Failure> {
    let ended = collect::ended(dir)?;
    logs(context)?.places.keys().chain(&ended).try_for_each(|log| saved::discard(dir, log))
}

/// Audits a directory, and saves the findings and checkpoints for the next audit.
pub(crate) fn conclude(dir: &Dir, case: &Case, policy: Option<&Path>) -> Result<Audit, Failure> {
    remember(dir, case.examine(policy, Period::ALL)?)
}

/// Like [`conclude`], for an audit that has just been made.
pub(super) fn remember(dir: &Dir, audit: Audit) -> Result<Audit, Failure> {
    let kept = renew(read_findings(dir)?, &audit);
    dir.write_json(FINDINGS, &kept)?;
    // A finding that returns needs a new acknowledgement.
    let mut signed = read_acknowledgements(dir)?;
    if kept.iter().filter(|k| k.is_remedied()).filter_map(|k| signed.remove(&k.finding.id)).count()
        > 0
    {
        dir.replace(ACKNOWLEDGEMENTS, &files::to_json(&signed)?)?;
    }
    // A rewritten or damaged log keeps its old baseline, so that the finding stays visible.
    // Cosignatures are not needed: without them, only this copy can reveal a later rollback.
    let damage = [Code::LogRewritten, Code::LogBroken, Code::LogBackdated];
    let sound = |name: &str| {
        !audit.findings.iter().any(|f| f.whom == name && damage.contains(&f.code) && f.is_open())
    };
    for custodian in audit.logs.keys().filter(|c| sound(c.as_str())) {
        save_baseline(dir, custodian)?;
    }
    Ok(audit)
}

/// Waits until no other command changes `dir`. The lock ends when the file is closed.
pub(super) fn lock(dir: &Dir) -> Result<std::fs::File, Failure> {
    let path = dir.path("");
    let failed = |e| Failure::file("lock", &path, &e);
    let file = std::fs::File::open(&path).map_err(failed)?;
    if let Err(std::fs::TryLockError::WouldBlock) = file.try_lock() {
        quorate_terminal::output::remark(format!(
            "Waiting for another audit in {}",
            path.display()
        ));
        file.lock().map_err(failed)?;
    }
    Ok(file)
}

pub(super) fn read_acknowledgements(dir: &Dir) -> Result<Acknowledgements, Failure> {
    read_json(dir, ACKNOWLEDGEMENTS).map(Option::unwrap_or_default).map_err(files::damaged)
}

pub(crate) fn read_findings(dir: &Dir) -> Result<Vec<TrackedFinding>, Failure> {
    read_json(dir, FINDINGS).map(Option::unwrap_or_default).map_err(|e| {
        let what = format!("cannot read the findings in {}: {e}", dir.path("").display());
        Failure::usage(what, "restore the file, or begin with another directory")
    })
}
