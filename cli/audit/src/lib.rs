//! Fetches, stores and presents the data that `quorate-review` audits.
//!
//! ```text
//!  audit planes ─▶ LogClient ─▶ Collector ─▶ Dir or bundle ─▶ Case ─▶ text, html, csv, watch
//! ```
//!
//! Trust comes from descriptors and log policies, never from the node that answers.

pub mod case;
mod client;
pub mod collect;
pub mod csv;
pub mod files;
pub mod html;
pub mod journal;
mod key;
pub mod logs;
pub mod possession;
pub mod results;
pub mod retention;
pub mod saved;
pub mod text;
pub mod watch;

pub use case::Case;
pub use client::LogClient;
pub use collect::Collector;
pub use files::Dir;
pub use key::AuditorKey;
pub use logs::Logs;
