//! Tests of the state machine, epoch opening and the lease table.

mod accounts;
mod apply;
mod crash;
mod dates;
mod deletions;
pub mod fixtures;
mod lease;
mod members;
mod model;
mod objects;
mod opening;
mod proofs;
mod register;
mod repairs;
mod salvage;
mod services;
