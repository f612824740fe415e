//! Moves shares to the current wrapping key after a rotation, a limited number per tick.
//!
//! RewrapProgress is not stored. Each share names its version, so a new leader simply scans again.

use super::rotation::RewrapProgress;
use crate::consensus::unexpected;
use crate::key_versions::rotation::Rotation;
use crate::key_versions::vault::seeded;
use crate::metrics::REWRAPPED;
use crate::options::TaskResult;
use parking_lot::MutexGuard;
use quorate_custody::{Command, Effect, Overview, Rewrap, rewrap_shares, under_other_versions};
use quorate_protocol::peer::KEYS_PER_REQUEST_MAX;
use std::time::{Duration, Instant};

/// Shares scanned per tick.
const ROWS_MAX: usize = 2_048;
/// The pause after a pass that found damaged shares.
const REST: Duration = Duration::from_secs(600);

impl Rotation {
    fn rewrapping(&self, overview: &Overview) -> MutexGuard<'_, RewrapProgress> {
        let of = (self.replica.consensus.lead().term, overview.wrapping);
        let mut progress = self.rewrapping.lock();
        if progress.of != of {
            *progress = RewrapProgress { of, ..RewrapProgress::default() };
        }
        progress
    }

    pub(crate) fn rewrap_warnings(&self, overview: &Overview) -> Vec<String> {
        let mut out = Vec::new();
        let left = overview.under_former_versions();
        if left > 0 {
            out.push(format!(
                "re-wrapping: {left} shares are still under former wrapping versions"
            ));
        }
        let damaged = self.rewrapping(overview).damaged_last;
        if damaged > 0 {
            out.push(format!(
                "{damaged} shares do not open under their wrapping version; they and their key version are kept"
            ));
        }
        let old = overview.live.iter().map(|(v, _)| *v);
        let old: Vec<u32> = old.filter(|v| Some(*v) < overview.wrapping).collect();
        if !old.is_empty() && !overview.wrapping_lacking.is_empty() {
            out.push(format!(
                "wrapping versions {old:?} are kept until nodes {:?} have the one in use: start or unlock them, or remove them from the cluster",
                overview.wrapping_lacking
            ));
        }
        out
    }

    pub(crate) async fn rewrap_some(&self, overview: &Overview) -> TaskResult {
        let (Some(to), true) = (overview.wrapping, overview.under_former_versions() > 0) else {
            return Ok(());
        };
        let at = {
            let progress = self.rewrapping(overview);
            if progress.rest_until.is_some_and(|at| at > Instant::now()) {
                return Ok(());
            }
            progress.at
        };
        let (mut shares, mut next) =
            self.replica.view(|kv| under_other_versions(kv, to, at, ROWS_MAX))?;
        let most = self.options.rewraps_per_tick.clamp(1, KEYS_PER_REQUEST_MAX);
        if shares.len() > most {
            shares.truncate(most);
            next = shares.last().map(|(id, _)| *id);
        }
        let (ring, place) = (self.keys.ring(), self.replica.place.clone());
        let work =
            move || seeded().map(|mut rng| rewrap_shares(&place, &*ring, to, &shares, &mut rng));
        let (items, damaged) = quorate_net::platform::spawn_blocking(work).await??;
        if !items.is_empty() {
            quorate_net::failpoint!("custodian-rewrap-before-propose");
            let moved = self.proposer.execute(Command::Rewrap(Rewrap { to, items })).await?;
            quorate_net::failpoint!("custodian-rewrap-after-commit");
            match moved {
                Effect::Rewrapped(n) => self.replica.metrics.add(REWRAPPED, n.into()),
                other => return Err(unexpected(other).into()),
            }
        }
        let mut progress = self.rewrapping(overview);
        progress.at = next;
        progress.damaged += damaged;
        if next.is_some() {
            return Ok(());
        }
        progress.damaged_last = std::mem::take(&mut progress.damaged);
        if progress.damaged_last > 0 {
            progress.rest_until = Some(Instant::now() + REST);
            tracing::error!(damaged = progress.damaged_last, "cannot rewrap damaged shares");
        }
        Ok(())
    }

    /// Returns whether a wrapping version has long been empty and all voters have its successor.
    pub(crate) fn is_unused(&self, overview: &Overview, version: u32) -> bool {
        let mut progress = self.rewrapping(overview);
        if overview.live.iter().any(|(v, n)| *v == version && *n > 0) {
            progress.empty_since.remove(&version);
            return false;
        }
        let since = progress.empty_since.entry(version).or_insert_with(Instant::now);
        since.elapsed() >= self.options.drop_after && overview.wrapping_lacking.is_empty()
    }
}
