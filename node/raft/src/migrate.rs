//! The worker that gives a group the node's feature level, and migrates its rows.
//!
//! It runs on every node, and proposes [steps](quorate_core::migration) while that node leads.

use crate::group::Group;
use quorate_core::migration::MigrationStep;
use quorate_core::types::table::Progress;
use quorate_net::workers::{Next, Step, Wakeup, WorkResult, Worker, Workers};

/// Rows that one step reads. Other commands of the group wait while it is applied.
const STEP_ROWS_MAX: u32 = 512;
/// A step ends once it has read this many bytes.
const STEP_BYTES_MAX: u32 = 1 << 20;

struct Migrator {
    group: Group,
    labels: [(&'static str, String); 2],
}

pub(crate) fn start(cluster: &str, group: &Group, level_raised: Wakeup, workers: &Workers) {
    let labels = [("cluster", cluster.to_owned()), ("group", group.id().to_string())];
    let wakeups = [level_raised, group.reader().signals().leadership.wakeup(0)];
    let workers = workers.scope(&format!("group-{}", group.id()));
    workers.add("migrate-rows").woken_by(wakeups).spawn(Migrator { group: group.clone(), labels });
}

impl Worker for Migrator {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Self { group, labels } = self;
        let (level, progress) = (group.feature_level(), group.view(Progress::read)??);
        let is_running = !progress.has_reached(level);
        metrics::gauge!("quorate_migration_running", &*labels).set(u8::from(is_running));
        metrics::gauge!("quorate_migration_rows", &*labels).set(progress.rows as f64);
        if !is_running || !group.is_leader() {
            return Ok(Next::Idle);
        }
        let rows_max = if progress.level < level {
            // Raising the level needs no disk space, so it gets a step without rows.
            0
        } else {
            group.check_space()?;
            STEP_ROWS_MAX
        };
        let step = MigrationStep { level, rows_max, bytes_max: STEP_BYTES_MAX };
        group.propose(step.encode()).await?;
        Ok(Next::Again)
    }
}
