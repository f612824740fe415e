//! What a custodian's officers propose, sign and decide, and disclosure orders.

pub(crate) mod decide;
mod gaps;
pub(crate) mod objects;
pub(crate) mod officer;
pub(crate) mod order;
mod parts;
pub(crate) mod propose;
pub(crate) mod result;
pub(crate) mod statements;
mod text;
