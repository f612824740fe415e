//! Commands for operators that are not specific to a home or a custodian.

pub mod cluster;
pub mod identity;
pub mod moves;
pub mod policy;
pub mod status;
pub mod trust;
pub mod workers;
