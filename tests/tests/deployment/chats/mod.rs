//! What users do: accounts, devices, messages and files.

pub(crate) mod accounts;
pub(crate) mod browser;
mod closing;
pub(crate) mod devices;
pub(crate) mod events;
pub(crate) mod files;
mod given;
mod inbox;
mod large;
mod moderation;
mod names;
pub(crate) mod objects;
mod old_history;
mod old_trust;
mod online;
pub(crate) mod rights;
mod search_command;
pub(crate) mod services;
mod single_shard;
mod statements;
mod stolen_phone;
mod web;
