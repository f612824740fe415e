//! Setting up and running clusters.

pub(crate) mod addresses;
pub(crate) mod alerts;
pub(crate) mod bench;
pub(crate) mod console;
pub(crate) mod dev;
pub(crate) mod dialing;
pub(crate) mod entities;
pub(crate) mod limits;
pub(crate) mod operations;
pub(crate) mod people;
pub(crate) mod production;
pub(crate) mod proxies;
pub(crate) mod runbooks;
pub(crate) mod sign_in;
pub(crate) mod spreading;
pub(crate) mod support;
