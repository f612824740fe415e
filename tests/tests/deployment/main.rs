//! End-to-end tests of the `quorate` CLI against real `quorate-node` processes.
//!
//! `cargo test` builds the binaries of other crates of the workspace only when
//! the whole workspace is tested; alone, run
//! `cargo build --workspace --bins && cargo test -p quorate-tests --test deployment`.

mod audit;
mod bad_disks;
mod browser;
mod canaries;
mod console;
mod crashes;
mod deletions;
mod devices;
mod entities;
mod events;
mod failpoints;
mod faults;
mod freeze;
mod hostile_home;
mod interop;
mod keys;
mod load;
mod log;
mod objects;
mod officers;
mod old_disks;
mod operations;
mod orders;
mod people;
mod planes;
mod possession;
mod retention;
mod rotation;
mod services;
mod shred;
mod webhook;
mod world;
