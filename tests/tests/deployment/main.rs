//! End-to-end tests of the `quorate` CLI against real `quorate-node` processes.
//!
//! Tests that check only protocol rules run the same code on [simulated] machines instead.
//!
//! `cargo test` builds the binaries of other crates of the workspace only when
//! the whole workspace is tested; alone, run
//! `cargo build --workspace --bins && cargo test -p quorate-tests --test deployment`.

mod audits;
mod canaries;
mod chats;
mod custody;
mod deletion;
mod failures;
mod homes;
mod hostile_home;
mod lifecycle;
mod load;
mod nodes;
mod operators;
mod planes;
mod replays;
mod simulated;
mod world;
