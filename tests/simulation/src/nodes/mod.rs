//! Models of home and custodian nodes, built around the real engine.

pub mod cluster;
pub mod collect;
pub mod cosigning;
pub mod custodian;
pub mod leader;
pub mod overlay;
pub mod releases;
