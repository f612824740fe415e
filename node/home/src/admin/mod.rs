//! Background maintenance, status, and the operator API.

pub mod backup;
pub mod maintenance;
pub mod moves;
pub mod operators;
pub mod status;
