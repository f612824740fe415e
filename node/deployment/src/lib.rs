//! The files that define a deployment: certificates, descriptors, charter and configuration.
//!
//! Nodes and clients both link this crate, so it has no workers, metrics or failpoints.

pub mod config;
pub mod layout;
pub mod pki;
pub mod topology;
pub mod trust_file;
