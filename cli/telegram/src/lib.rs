//! Lossless import and export of Telegram Desktop's JSON format.
//!
//! ```text
//!  FILE ── survey (pass 1: hash, root, chats, where each chat's messages begin)
//!    │
//!    ├── one archive chat: the root without its chats, then the chats in order
//!    └── per chat (pass 2, several at once): scan ▸ value ▸ records ▸ batches ─▶ home
//!  home ── archive chat ▸ chats in order ▸ pages ▸ JsonWriter ─▶ FILE
//! ```
//!
//! `docs/export.md` describes the mapping and its reserved keys.

mod batch;
pub mod completion;
mod earlier;
pub mod encoding;
pub mod export;
pub mod files;
mod identify;
pub mod import;
pub mod journal;
pub mod number;
mod own_export;
pub mod records;
pub mod scan;
pub mod senders;
pub mod survey;
pub mod value;

use quorate_client::{Client, Dates};
use quorate_core::types::ChatId;

/// Like [`Client::with_old`], for an id as text. An invalid one opens nothing.
fn with_old(client: &Client, chat: &str, old: Option<Dates>) -> Client {
    client.with_old(chat.parse::<ChatId>().ok().as_slice(), old)
}
