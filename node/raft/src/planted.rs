//! The code of the [planted faults](quorate_core::planted) in raft's storage.

use crate::storage::snapshot::AppliedState;
use crate::storage::state_error::StateError;
use crate::store::{Changes, Store, walk};
use crate::wal::error::WriteCallback;
use parking_lot::Mutex;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::KvError;
use quorate_core::types::machine::Machine;
use std::time::Duration;

/// Whether a fault loses data. Nodes must not detect that, because the chaos checkers have to.
pub(crate) fn loses_data() -> bool {
    planted(Fault::SkipFsync) || planted(Fault::FlushNotAwaited) || planted(Fault::VoteNotKept)
}

/// Reports a write as durable before it has begun, and returns the callback that is left.
pub(crate) fn report_early(done: WriteCallback) -> WriteCallback {
    if !planted(Fault::FlushNotAwaited) {
        return done;
    }
    done(Ok(()));
    Box::new(|_| {})
}

/// Widens the window in which [`report_early`] loses data.
pub(crate) fn delay_sync() {
    if planted(Fault::FlushNotAwaited) {
        std::thread::sleep(Duration::from_millis(150));
    }
}

/// Whether a node skips the entry that it is about to apply.
pub(crate) fn skips_entry(is_proposer: bool) -> bool {
    planted(Fault::ApplySkips) && !is_proposer && rand::random_ratio(1, 100)
}

/// Acts as if a custodian's snapshot had omitted the tombstones.
pub(crate) fn forget_tombstones(
    machine: &dyn Machine,
    store: &dyn Store,
    state: &Mutex<AppliedState>,
) -> Result<(), StateError> {
    if !planted(Fault::TombstoneForgotten) {
        return Ok(());
    }
    // A home has no such table.
    let tombstones = machine.tables().into_iter().find(|table| table.name == "tombstone");
    let mut changes = Changes { meta: Some(state.lock().encode()), ..Changes::default() };
    walk::<KvError>(&*store.view()?, |key, _| {
        if tombstones.is_some_and(|table| key.first() == Some(&table.number)) {
            changes.rows.insert(key.to_vec(), None);
        }
        Ok(())
    })?;
    Ok(store.commit(changes, false)?)
}
