//! Chaos harness: injects faults into real Quorate processes and checks what clients saw.
//!
//! ```text
//!  workload ──▶ clients ──▶ history ──▶ checkers ──▶ verdict ──▶ exit code
//!  nemesis  ──▶ cluster ───────┘
//! ```
//!
//! Each run has its own namespaces. Every node has a disk image and a network interface on a
//! user-space switch (`machine`). `run` connects the parts, and `store` keeps the results.
//!
//! Terms and file formats follow Jepsen (jepsen.io), so that its checkers can read the histories.

mod analyze;
pub mod checker;
pub mod cli;
mod cluster;
mod doctor;
pub mod history;
mod machine;
mod nemesis;
mod run;
mod store;
pub mod verdict;
mod workload;
