//! Checkers for who can obtain shares and keys, and for their deletion.

pub(crate) mod create_atomicity;
pub(crate) mod deletion_permanence;
pub(crate) mod disclosures;
pub(crate) mod frozen_releases;
pub(crate) mod grants;
pub(crate) mod late_nodes;
pub(crate) mod liars_caught;
pub(crate) mod moves;
pub(crate) mod no_release_below_quorum;
pub(crate) mod theft;
pub(crate) mod unreadable;
