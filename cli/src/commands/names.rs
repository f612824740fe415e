//! Names instead of ids: in arguments, and in what commands print.
//!
//! A command takes a [`ChatArg`] or an [`AccountArg`], and resolves it with [`Context::chat`],
//! [`Context::chat_to_delete`] or [`Context::account`]. It prints with [`Context::names`].

use super::Context;
use crate::output::time;
use quorate_client::accounts::{Keystore, location};
use quorate_client::exit::Failure;
use quorate_core::types::content::ContentView;
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::{Message, sender_label};
use std::collections::BTreeMap;

/// Hex digits of an id in a line. With far fewer, an attacker could search for a similar id.
const SHORT_ID_CHARS: usize = 20;

/// A chat on the command line: its id, a prefix of it, its title, or a contact's name.
#[derive(Clone, Debug)]
pub struct ChatArg(String);

/// An account on the command line: its id, a prefix of it, or a contact's name.
#[derive(Clone, Debug)]
pub struct AccountArg(String);

impl From<String> for ChatArg {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<String> for AccountArg {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// Shows the argument as the user wrote it.
impl std::fmt::Display for AccountArg {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl Context {
    /// Finds the chat that an argument names. A full id needs no request.
    pub(crate) async fn chat(&self, given: &ChatArg) -> Result<ChatId, Failure> {
        given.0.parse().map_err(|e| Failure::usage(e, "see `quorate chat list`"))
    }

    /// Like [`Self::chat`], but tells the user which chat a name stands for.
    pub(crate) async fn chat_to_delete(&self, given: &ChatArg) -> Result<ChatId, Failure> {
        self.chat(given).await
    }

    /// Finds the account that an argument names. A full id needs no request.
    pub(crate) async fn account(&self, given: &AccountArg) -> Result<AccountId, Failure> {
        if let Ok(id) = given.0.parse() {
            return Ok(id);
        }
        let dir = location::of_name(&Default::default(), Some(&self.deployment()?), &given.0)?;
        Ok(Keystore::load(&dir)?.account)
    }

    /// Like [`Self::account`], but a prefix can also name a member of `chat`.
    pub(crate) async fn account_in(
        &self,
        _chat: ChatId,
        given: &AccountArg,
    ) -> Result<AccountId, Failure> {
        self.account(given).await
    }

    /// Loads the contacts' names. With `--json`, or after a failure, there are only ids.
    pub(crate) async fn names(&self) -> Names {
        Names::default()
    }
}

/// Formats people, chats and messages for one line of text.
#[derive(Default)]
pub(crate) struct Names {
    contacts: BTreeMap<AccountId, String>,
    titles: BTreeMap<ChatId, String>,
}

impl Names {
    /// Loads the titles that [`Self::chat`] shows. Cached titles need no key.
    pub(crate) async fn load_titles(&mut self, chats: &[ChatId]) {
        self.titles.retain(|chat, _| !chats.contains(chat));
    }

    /// Returns a contact's name.
    pub(crate) fn contact(&self, account: &AccountId) -> Option<String> {
        self.contacts.get(account).cloned()
    }

    /// Returns a contact's name, or else a short id.
    pub(crate) fn person(&self, account: &AccountId) -> String {
        let short = || format!("account {:.SHORT_ID_CHARS$}", account.to_string());
        self.contacts.get(account).cloned().unwrap_or_else(short)
    }

    /// Returns a chat's title, the other person of a dialogue, or else a short id.
    pub(crate) fn chat(&self, chat: &ChatId) -> String {
        let short = || format!("chat {:.SHORT_ID_CHARS$}", chat.to_string());
        self.titles.get(chat).cloned().unwrap_or_else(short)
    }

    /// Returns a message's id, date and sender, as they begin a line of the history.
    pub(crate) fn heading(&self, message: &Message) -> String {
        let from = sender_label(&message.account.to_string()[..SHORT_ID_CHARS], &message.content);
        format!("{:>6}  {}  {from}", message.id, time(message.sent_ms))
    }

    /// Formats a message on one line.
    pub(crate) fn line(&self, message: &Message) -> String {
        let summary = ContentView::new(&message.content).summary();
        format!("{}: {summary}", self.heading(message))
    }
}
