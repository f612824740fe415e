//! Tests that span several modules of this crate.

mod cluster;
mod openraft_suite;
mod plain;
mod replication;
mod rollback;
mod salvage;
mod state_machine;
