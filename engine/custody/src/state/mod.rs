//! The replicated state: tables, rows and queries.

pub(crate) mod accounts;
pub(crate) mod allowances;
pub(crate) mod budget_status;
pub(crate) mod chains;
pub(crate) mod charter;
pub(crate) mod epochs;
pub(crate) mod erasure;
pub(crate) mod homes;
pub(crate) mod inventory;
pub(crate) mod key_access;
pub(crate) mod log;
pub(crate) mod memberships;
pub(crate) mod moves;
pub(crate) mod releases;
pub(crate) mod retention;
pub(crate) mod rows;
pub(crate) mod standings;
pub(crate) mod storage;
pub mod tables;
pub(crate) mod view;
