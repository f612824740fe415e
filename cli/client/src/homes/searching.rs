//! Decides which homes get the words of a search of all chats.
//!
//! A home can invent a group with the user in it, and a read mark too. So only the device's own
//! record of what the user did at a home counts.

use super::{Homes, Inboxes};
use crate::client::Client;
use crate::exit::Failure;
use quorate_core::types::{ChatId, HomeId};

/// The chats for a search of all chats, from [`Homes::search_scope`].
#[derive(Default)]
pub struct SearchScope {
    /// The argument for [`Search::new`](crate::Search::new).
    pub chats: Vec<(Client, Vec<ChatId>)>,
    /// The homes that list chats, but get no words. [`Client::use_home`] includes one.
    pub unused_homes: Vec<HomeId>,
}

impl Homes {
    /// Chooses the chats at the account's home, and at the homes that this device has used.
    pub async fn search_scope(&self, inboxes: &Inboxes) -> Result<SearchScope, Failure> {
        let mut scope = SearchScope::default();
        for (home, inbox) in &inboxes.homes {
            let (client, chats) = (self.at(home)?, inbox.searchable());
            if chats.is_empty() {
                continue;
            }
            let is_used = client.signer().is_some_and(|signer| signer.has_used_home());
            // An only home can differ from the account's, after that one has left.
            if is_used || !self.has_several() || *home == self.own_name().await? {
                scope.chats.push((client, chats));
            } else {
                scope.unused_homes.push(home.clone());
            }
        }
        Ok(scope)
    }
}
