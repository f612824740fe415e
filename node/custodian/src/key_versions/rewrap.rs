//! Moves shares to the current wrapping key after a rotation, at a limited rate.
//!
//! Progress is not stored. Each share names its version, so a new leader simply scans again.
//!
//! Every share is encrypted again, so a rotation takes time in proportion to their number. A key
//! for each group of shares would not save that: an old disk and today's group key would open the
//! group's destroyed shares, so nearly every group would need a new key. Nodes do not rewrap their
//! own rows, because their states would then differ.

use super::rotation::RewrapProgress;
use crate::consensus::unexpected;
use crate::key_versions::rotation::Rotation;
use crate::metrics::REWRAPPED;
use crate::options::{TaskResult, ms};
use parking_lot::MutexGuard;
use quorate_custody::{Command, Effect, Overview, Rewrap, rewrap_shares, under_other_versions};
use quorate_net::workers::{Next, WorkResult, Workers};
use quorate_platform::system_rng;
use quorate_protocol::peer::KEYS_PER_REQUEST_MAX;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A tick's shares move in this many steps. Releases wait while a step is applied, and each step
/// waits for one commit.
const STEPS_PER_TICK: usize = 4;
const SHARES_PER_STEP_MAX: usize = 4_096;
/// Skipping this many shares that have moved already counts like moving one.
const SKIPPED_PER_MOVED: usize = 8;
/// The pause after a pass that found damaged shares.
const REST: Duration = Duration::from_secs(600);
/// After this many ticks, the end is predicted from the measured rate.
const MEASURED_TICKS_MIN: u32 = 10;

pub(crate) fn start(rotation: &Arc<Rotation>, workers: &Workers) {
    workers.add("rewrap-shares").spawn_fn(rotation, step);
}

async fn step(rotation: Arc<Rotation>) -> WorkResult {
    let (lead, keys) = (rotation.replica.consensus.lead(), &rotation.keys);
    // Without all key versions, sound shares would be reported as damaged.
    let is_ready =
        keys.require_usable().is_ok() && keys.ready_term.load(Ordering::Acquire) == lead.term;
    if !lead.is_leader || !is_ready {
        return Ok(Next::Within(rotation.options.tick));
    }
    let overview = rotation.replica.view(quorate_custody::overview)?;
    Ok(Next::After(rotation.rewrap_some(&overview).await?))
}

impl Rotation {
    fn rewrapping(&self, overview: &Overview) -> MutexGuard<'_, RewrapProgress> {
        let of = (self.replica.consensus.lead().term, overview.wrapping);
        let mut progress = self.rewrapping.lock();
        if progress.of != of {
            *progress = RewrapProgress { of, ..RewrapProgress::default() };
        }
        progress
    }

    /// Predicts how long it takes until no share is under a former version.
    ///
    /// The leader measures its rate. Other nodes assume the configured one.
    fn time_left(&self, overview: &Overview) -> Duration {
        let (left, tick) = (overview.under_former_versions(), self.options.tick);
        let planned = ms(tick).saturating_mul(left) / self.options.rewraps_per_tick.max(1) as u64;
        let began = self.rewrapping(overview).began;
        let began = began.filter(|(at, _)| at.elapsed() >= tick * MEASURED_TICKS_MIN);
        let measured = began.and_then(|(at, before)| {
            ms(at.elapsed()).saturating_mul(left).checked_div(before.saturating_sub(left))
        });
        Duration::from_millis(planned.max(measured.unwrap_or(0)))
    }

    pub(crate) fn rewrap_warnings(&self, overview: &Overview) -> Vec<String> {
        let mut out = Vec::new();
        let left = overview.under_former_versions();
        // A damaged share can have been destroyed since the last pass.
        let damaged = left.min(self.rewrapping(overview).damaged_last as u64);
        if left > 0 {
            let minutes = self.time_left(overview).as_secs() / 60 + 1;
            let end = match left > damaged {
                true => format!(
                    "; the rotation ends in about {minutes} min, at up to {} shares a second (keys.rotation.rewraps_s_max)",
                    self.options.rewraps_per_tick
                ),
                false => String::new(),
            };
            out.push(format!(
                "re-wrapping: {left} shares are still under former wrapping versions{end}"
            ));
        }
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

    /// Moves the next shares, and returns how long to pause.
    async fn rewrap_some(&self, overview: &Overview) -> TaskResult<Duration> {
        let (tick, per_tick) = (self.options.tick, self.options.rewraps_per_tick.max(1));
        let (left, now) = (overview.under_former_versions(), Instant::now());
        let Some(to) = overview.wrapping.filter(|_| left > 0) else { return Ok(tick) };
        let (at, due) = {
            let mut progress = self.rewrapping(overview);
            if progress.rest_until.is_some_and(|at| at > now) {
                return Ok(tick);
            }
            progress.began.get_or_insert((now, left));
            // Steps that were late are made up for, but by no more than a tick's worth.
            let earliest = now.checked_sub(tick).unwrap_or(now);
            (progress.at, progress.due.map_or(now, |due| due.max(earliest)))
        };
        let rows = (per_tick / STEPS_PER_TICK)
            .clamp(per_tick.min(KEYS_PER_REQUEST_MAX), SHARES_PER_STEP_MAX);
        let (ring, replica) = (self.keys.ring(), self.replica.clone());
        let work = move || -> TaskResult<_> {
            let (shares, next) = replica.view(|kv| under_other_versions(kv, to, at, rows))?;
            Ok((rewrap_shares(&replica.place, &*ring, to, &shares, &mut system_rng()), next))
        };
        let ((items, damaged), next) = quorate_platform::spawn_blocking(work).await??;
        if !items.is_empty() {
            quorate_net::failpoint!("custodian-rewrap-before-propose");
            let commands = items.chunks(KEYS_PER_REQUEST_MAX).map(|items| {
                self.proposer.execute(Command::Rewrap(Rewrap { to, items: items.to_vec() }))
            });
            let effects = futures::future::try_join_all(commands).await?;
            quorate_net::failpoint!("custodian-rewrap-after-commit");
            for moved in effects {
                match moved {
                    Effect::Rewrapped(n) => self.replica.metrics.add(REWRAPPED, n.into()),
                    other => return Err(unexpected(other).into()),
                }
            }
        }
        let done = (items.len() + damaged).max(rows.div_ceil(SKIPPED_PER_MOVED));
        let due = due + tick.mul_f64(done as f64 / per_tick as f64);
        let mut progress = self.rewrapping(overview);
        (progress.at, progress.due) = (next, Some(due));
        progress.damaged += damaged;
        if next.is_none() {
            progress.damaged_last = std::mem::take(&mut progress.damaged);
            if progress.damaged_last > 0 {
                progress.rest_until = Some(Instant::now() + REST);
                tracing::error!(damaged = progress.damaged_last, "cannot rewrap damaged shares");
            }
        }
        Ok(due.saturating_duration_since(Instant::now()))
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
