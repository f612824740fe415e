//! Passes the requests of other nodes and custodians to the parts that answer them.

pub(crate) mod custodians;
pub(crate) mod nodes;
