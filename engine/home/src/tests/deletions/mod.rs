//! Deletions in a shard's state.

mod keys;
mod scene;
mod statements;
mod timers;
