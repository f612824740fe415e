//! Fetches, stores and presents the data that `quorate-review` audits.
//!
//! ```text
//!  audit planes ─▶ LogClient ─▶ Collector ─▶ Dir or bundle ─▶ Case ─▶ text, html, csv, watch
//! ```
//!
//! Trust comes from descriptors and log policies, never from the node that answers.

pub(crate) mod case;
mod client;
pub(crate) mod collect;
pub(crate) mod csv;
pub(crate) mod files;
pub(crate) mod html;
pub(crate) mod journal;
mod key;
pub(crate) mod logs;
pub(crate) mod possession;
pub(crate) mod results;
pub(crate) mod retention;
pub(crate) mod saved;
pub(crate) mod text;
pub(crate) mod watch;

pub(crate) use case::Case;
pub(crate) use client::LogClient;
pub(crate) use collect::Collector;
pub(crate) use files::Dir;
pub use key::AuditorKey;
pub(crate) use logs::Logs;
