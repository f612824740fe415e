//! Joining, upgrading, replacing, restoring and leaving, as `docs/operations` describes them.

mod audited;
mod backups;
mod bucket;
mod drill;
mod empty_nodes;
pub(crate) mod enrolment;
mod evidence;
pub mod guide;
mod holds;
mod install;
mod join;
mod key_files;
mod moves;
mod orchestrated;
mod orphans;
mod recorded;
mod recovery;
pub mod restore;
mod runbooks;
mod takeover;
mod upgrade;
