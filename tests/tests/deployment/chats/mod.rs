//! What users do: accounts, devices, messages and files.

pub(crate) mod accounts;
pub(crate) mod browser;
pub(crate) mod deletions;
pub(crate) mod devices;
pub(crate) mod events;
pub(crate) mod files;
pub(crate) mod objects;
mod rights;
pub(crate) mod services;
mod single_shard;
