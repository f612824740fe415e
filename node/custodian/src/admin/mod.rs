//! Functions for operators and officers.

pub(crate) mod officers;
pub(crate) mod operator;
pub(crate) mod trusted;
pub(crate) mod webhook;
