//! Background maintenance, status, and the operator API.

pub mod backup;
mod gauges;
pub mod maintenance;
pub mod moves;
pub mod operators;
pub mod status;
