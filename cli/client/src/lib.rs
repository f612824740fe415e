//! Rust SDK of Quorate: send and read messages, upload files, watch chats.
//!
//! A [`Deployment`] says where the homes are, a [`Keystore`] who you are. Together they make
//! [`Homes`], which has a [`Client`] for each home:
//!
//! ```no_run
//! use quorate_client::{Deployment, Failure, Keystore, KeystoreChoice, NewChat, api, content, idempotency_key, location};
//!
//! # async fn example() -> Result<(), Failure> {
//! let deployment = Deployment::find(None)?;
//! let keystore = Keystore::load(&location::find(&KeystoreChoice::default(), Some(&deployment))?)?;
//! let client = deployment.homes(&keystore, None)?.for_new_chats().await?;
//!
//! let title = content::profile("Greetings");
//! let chat = client.create_chat(&NewChat::new(idempotency_key(), title)).await?;
//! let content = content::text_message("Hello");
//! let message = api::NewMessage { idempotency_key: idempotency_key(), content: content.into() };
//! client.append(&chat.id, vec![message]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The folder `examples` has this as a program. For an operation without a method of its own, use
//! [`Client::call`] with its struct from [`api`].
//!
//! ```text
//!  Deployment (client.toml) ─┐
//!  Keystore ─▶ Signer ───────┴─▶ Client ─HTTPS/JSON─▶ home nodes, operator planes
//!                                  └─▶ objects: photos, videos, documents
//! ```
//!
//! This crate links no consensus and no database.

#![warn(missing_docs)]

pub mod accounts;
pub mod client;
mod clock;
mod dates;
pub mod deployment;
pub mod directory;
pub mod encrypted;
pub mod exit;
pub mod forward;
pub mod homes;
pub mod key_file;
pub mod names;
pub mod objects;
pub mod private_file;
mod revocations;
pub mod signin;
pub mod small_file;

pub use accounts::location::{self, KeystoreChoice};
pub use accounts::{Keystore, Signer, now_ms};
pub use client::{Client, ClientError, ClientOptions, EventStream, NewChat, Replacement};
pub use client::{Contact, Draft, Inbox, InboxChange, InboxStream, MessageFiles, Settings};
pub use client::{Search, SearchEnd, SearchGap, SearchOptions};
pub use dates::{EPOCH_S, dates_between, options_for};
pub use deployment::Deployment;
pub use exit::Failure;
pub use homes::{Change, ChangeCursor, ChangeStream, ChatUpdate, Homes, Inboxes, MissingHomes};
pub use quorate_authz::deletion::DeletionScope;
pub use quorate_authz::membership::{ChatChange, ChatKind};
pub use quorate_core::types::{Dates, content};
pub use quorate_core::words;
pub use quorate_deployment::layout;
pub use quorate_protocol::{api, operation};

/// Makes an idempotency key for one intended change. Use it again only to repeat that change.
///
/// Keys sort by time, so that storing one does not get slower as a chat grows.
pub fn idempotency_key() -> String {
    quorate_core::types::RequestId::generate(now_ms(), &mut rand::rng()).to_string()
}
