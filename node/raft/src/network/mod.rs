//! Raft over the peer plane. All groups of a node share one connection per peer.

pub mod known_nodes;
pub mod partition;
pub mod pipeline;
pub mod presence;
pub mod protocol;
pub mod rejoin;
pub mod replica;
pub mod router;
pub mod service;
pub mod transfer;
