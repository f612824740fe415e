//! Presents audited logs to people and to other systems: sentences, accesses and events.

pub(crate) mod access;
pub(crate) mod entries;
pub(crate) mod events;
pub(crate) mod names;
pub(crate) mod sentences;
