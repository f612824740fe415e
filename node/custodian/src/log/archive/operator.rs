//! What operators can do with the archive.

use super::folder::MARKER;
use super::{Archive, ArchiveError};
use crate::consensus::PEER_WAIT_MAX;
use crate::consensus::internal::to_node;
use crate::problem::OperatorProblem;
use futures::future::join_all;
use quorate_core::types::kv::KvError;
use quorate_custody::{archive_refusal, bundle_files, cosigned_by_all};
use quorate_log::archive::BUNDLE_ENTRIES;
use quorate_log::{Log, archived_until};
use quorate_protocol::api::archive::{ArchiveState, ArchiveView, VerifiedBundles};

pub(crate) const HOUR_MS: u64 = 60 * 60 * 1000;
/// Bundles that one request verifies, all at once.
const VERIFIED_MAX: u64 = 8;

fn busy(reason: String) -> OperatorProblem {
    OperatorProblem::Busy { reason, retry_ms: 1_000 }
}

impl Archive {
    /// Claims the folder at `url`, and checks that every node reaches it.
    pub(crate) async fn prepare(&self, url: &str) -> Result<(), OperatorProblem> {
        let refused = |e: ArchiveError| OperatorProblem::Refused(e.explain());
        if !url.starts_with("s3://") && !url.starts_with('/') {
            let why = "the URL must be s3://BUCKET/PREFIX, or the absolute path of a directory";
            return Err(OperatorProblem::Invalid(why.into()));
        }
        self.replica.consensus.read_index().await?;
        let read = self.replica.view(|kv| Ok((archive_refusal(kv, url)?, archived_until(kv)?)));
        let (refusal, archived) = read.map_err(|e| busy(e.0))?;
        if let Some(why) = refusal {
            return Err(OperatorProblem::Refused(why.into()));
        }
        let folder = self.open(url).await.map_err(refused)?;
        // A new marker must not hide that the folder has lost its files.
        if archived == 0 && !folder.has_marker().await.map_err(refused)? {
            folder.put(MARKER, folder.marker.clone().into()).await.map_err(refused)?;
        }
        self.probe(url).await.map_err(OperatorProblem::Refused)?;
        let ask = |node| {
            self.replica.ask_node(node, to_node::ProbeArchive(url.to_owned()), PEER_WAIT_MAX)
        };
        let answers = join_all(self.replica.other_nodes().into_iter().map(ask)).await;
        let all = answers.into_iter().collect::<Result<(), String>>();
        all.map_err(|why| OperatorProblem::Refused(format!("every node must reach it: {why}")))
    }

    /// Checks that this node finds this custodian's archive at `url`.
    pub(crate) async fn probe(&self, url: &str) -> Result<(), String> {
        self.open_checked(url).await.map(drop).map_err(|e| e.explain())
    }

    /// Describes the archive, with the problems that this node has noticed.
    pub(crate) fn view(&self) -> Result<ArchiveView, KvError> {
        self.replica.view(|kv| {
            let row = quorate_custody::archive(kv)?;
            Ok(ArchiveView {
                state: match &row {
                    None => ArchiveState::Off,
                    Some(row) if row.is_stopping => ArchiveState::Stopping,
                    Some(_) => ArchiveState::On,
                },
                keep_hours: row.as_ref().map(|row| row.keep_ms / HOUR_MS),
                entries: Log::load(kv)?.size(),
                cosigned: cosigned_by_all(kv)?,
                archived: archived_until(kv)?,
                problems: if row.is_some() { self.problems() } else { Vec::new() },
                url: row.map(|row| row.url),
            })
        })
    }

    /// Reads all files of some bundles, starting at `first`.
    pub(crate) async fn verify(&self, first: u64) -> Result<VerifiedBundles, OperatorProblem> {
        let read = self.replica.view(|kv| {
            let bundles = first..first.saturating_add(VERIFIED_MAX);
            let files = bundles.filter_map(|bundle| bundle_files(kv, bundle).transpose());
            Ok((files.collect::<Result<Vec<_>, _>>()?, archived_until(kv)?))
        });
        let (bundles, archived) = read.map_err(|e| busy(e.0))?;
        let (end, total) = (first + bundles.len() as u64, archived.div_ceil(BUNDLE_ENTRIES));
        let mut problems = Vec::new();
        if !bundles.is_empty() {
            let folder = self.open_current().await.map_err(|e| busy(e.explain()))?;
            let errors = join_all(bundles.iter().map(|files| folder.verify(files))).await;
            for (bundle, errors) in (first..).zip(errors) {
                for error in errors {
                    if let ArchiveError::Unavailable(_) = error {
                        return Err(busy(error.explain()));
                    }
                    self.note_damage(bundle, &error);
                    problems.push(error.explain());
                }
            }
        }
        Ok(VerifiedBundles { end, total, problems })
    }
}
