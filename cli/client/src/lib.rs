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
//!
//! # Find a method
//!
//! | to connect | use |
//! |---|---|
//! | to all homes, or to one | [`Deployment::homes`], [`Deployment::client`] |
//! | to the home of a chat or an invite | [`Homes::of_chat`], [`Homes::for_writing`], [`Homes::of_invite`] |
//! | so that new chats go to another home | [`Deployment::at`], before [`Deployment::homes`] |
//! | to a home with a public certificate | [`Client::public`] |
//! | as a service that only writes | [`Deployment::client_of_service`] |
//! | as an operator | [`Deployment::operator`] |
//! | to every home for one short call | [`Homes::ask_all`]; [`Homes::within`] limits long work |
//!
//! | to work with content | use |
//! |---|---|
//! | send, read and edit messages | [`Client::append`], [`Client::page`], [`Client::edit_message`] |
//! | write and show titles, texts and files | [`content`], [`objects::describe`] |
//! | upload and download files | [`objects`]; [`encrypted`] encrypts them on the device |
//! | open keys that are older than 30 days | [`Client::with_old`] |
//! | show the inbox, and mark chats as read | [`Homes::inbox`], [`Homes::sync`], [`Client::mark_read`] |
//! | follow all chats, or one | [`Homes::changes`], [`Client::watch`] |
//! | search one home, or all | [`Client::search`]; [`Homes::search_scope`], then [`Search::new`] |
//! | keep drafts and contacts | [`Homes::settings`] |
//! | find a chat or an account by name | [`names`] |
//! | forward or report a message, or ask a bot | [`forward`] |
//!
//! | to delete | use |
//! |---|---|
//! | messages with their files | [`Client::delete_messages`] |
//! | what you name, or a whole chat | [`Client::delete`] with a `DeletionTarget` of any [`DeletionScope`] |
//! | after a time | [`Client::set_timer`] |
//! | without a key, or after a stall | [`Client::hide_own`], [`Client::rekey`] |
//! | what a row's `unfinished_deletion` stands for | [`Client::finish_deletions`] |
//! | with 48 hours for admins to read it | [`Client::set_keeps_removed`] |
//! | list and cancel pending deletions | [`Client::pending_deletions`], [`Client::cancel_deletion`] |
//! | check the proof | [`Client::call`] with `GetDeletionProof`, then `TrustedCustodians::verify_deletion` |
//!
//! | to manage members | use |
//! |---|---|
//! | change members, join, or add many | [`Client::change_chat`], [`Client::join`], [`Client::add_members`] |
//! | check that such a change is in force | `TrustedCustodians::judge`, then `Acceptance::assurance` |
//! | list who changed members and timer | [`Client::chat_statements`] |
//! | subscribe, or end that | [`Client::mark_read`]; [`Client::call`] with `DeleteMark` |
//! | block and ban accounts | [`Client::block`], [`Homes::unblock`], [`Client::ban`] |
//! | check a name before you sign for it | [`Client::signed_title`] or [`Settings::signed_name`], then `VerifiedChain::has_device` |
//!
//! | to manage the account | use |
//! |---|---|
//! | sign in, pair, recover and renew | [`signin`] |
//! | tell the user of new devices and recoveries | [`accounts::Notices`], at the start, every hour, and after [`Change::Account`] |
//! | name this device, and show the others | [`Settings::name_device`], [`Settings::device_names`] |
//! | revoke a device | `VerifiedChain::record_devices`, `Keystore::revocation`, `sign_restriction`, then `Submitter::submit` and `confirm` |
//! | announce an action | `SignIn::change` with `AccountChange::Announce` |
//! | close the account | `SignIn::change` with `AccountChange::Close` and the recovery code's key, then `Submitter::tell_all_homes` |
//!
//! # What a client does by itself
//!
//! - It signs a grant for the chats that a call needs, and reuses it until it has nearly expired.
//!   It also signs a deletion statement for each deletion and each edit.
//! - It repeats a request at the next node if one does not answer. It returns
//!   [`ClientError::Unknown`] if it cannot find out whether a write took effect.
//! - It corrects a wrong clock by the server's, but by at most five minutes forwards. It dates a
//!   deletion or an edit at most five minutes back, so set a much faster clock first.
//! - It connects through the proxy in `HTTPS_PROXY`, unless `NO_PROXY` lists the host.
//! - It limits the memory that a home can fill with an inbox, a search or a whole list. If you keep
//!   pages in a loop of your own, get them with [`Client::collector`].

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
/// Keys sort by time, so that storing one does not get slower as a chat grows. Keys of your own
/// should do so, too, as UUIDv7 does.
pub fn idempotency_key() -> String {
    quorate_core::types::RequestId::generate(now_ms(), &mut rand::rng()).to_string()
}
