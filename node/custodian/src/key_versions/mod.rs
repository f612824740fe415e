//! Versions of the sealing and wrapping keys: storage, rotation and destruction.

pub(crate) mod maintenance;
pub(crate) mod rewrap;
pub(crate) mod ring;
pub(crate) mod vault;
