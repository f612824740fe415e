//! Deletions in a shard's state.

mod backups;
mod bounds;
mod closing;
mod inbox;
mod keys;
mod moderation;
mod moves;
mod pending;
mod scene;
mod statements;
mod tables;
mod timers;
