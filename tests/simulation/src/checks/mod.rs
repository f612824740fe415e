//! Observes a run and checks its invariants.

pub mod facts;
pub mod invariants;
pub mod record;
pub mod watch;
