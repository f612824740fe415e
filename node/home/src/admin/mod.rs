//! Background maintenance, status, and the operator API.

pub mod maintenance;
pub mod operators;
pub mod status;
