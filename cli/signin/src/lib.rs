//! The sign-in service that `quorate identity serve` runs. `quorate-signin` makes its decisions.
//!
//! ```text
//!  device  ─▶ calls   ─┬─▶ authority ─▶ custodians' registry planes
//!  browser ─▶ browser ─┼─▶ provider ─▶ fetch ─▶ OpenID provider
//!  staff   ─▶ staff   ─┴─▶ store (redb)
//! ```

mod authority;
mod browser;
mod calls;
mod fetch;
mod maintenance;
mod pages;
mod provider;
mod server;
mod service;
mod settings;
pub mod staff;
mod store;

pub use authority::Authority;
pub use server::{Server, check};
pub use settings::Settings;
