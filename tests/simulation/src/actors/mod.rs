//! The parties that use or attack the simulated deployment.

pub mod accounts;
pub mod clients;
pub mod intruder;
pub mod permissions;
