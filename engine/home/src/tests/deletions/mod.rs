//! Deletions in a shard's state.

mod annotations;
mod announcements;
mod backups;
mod bounds;
mod closing;
mod files;
mod hiding;
mod holds;
mod inbox;
mod keys;
mod moderation;
mod moves;
mod pending;
mod rights;
mod rounds;
mod scene;
mod space;
mod statements;
mod tables;
mod timers;
mod unfinished;
mod views;
