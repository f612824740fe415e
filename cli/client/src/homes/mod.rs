//! All homes of a deployment, as one account sees them (`docs/chats.md`).
//!
//! A [`Client`] talks to one home, and its grants are valid only there. [`Homes`] finds the client
//! for a chat, and merges what concerns all chats. One home that is down or hostile must neither
//! delay the others for long, nor get anything about their chats.

mod asking;
mod blocks;
mod change;
mod cursor;
mod following;
mod inbox;
mod reading;
mod routing;
mod searching;
mod turns;

pub use asking::{Answers, HomeLimits, MissingHomes};
pub use change::{Change, ChatUpdate};
pub use cursor::ChangeCursor;
pub use following::ChangeStream;
pub use inbox::{Inboxes, InboxesStream};
pub use searching::SearchScope;

use crate::accounts::signer::Signer;
use crate::accounts::trust::TrustedCustodians;
use crate::client::{Client, ClientError};
use crate::exit::{Exit, Failure};
use parking_lot::Mutex;
use quorate_core::types::{ChatId, HomeId};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// A client for each home. Clones share their connections, and what they have learned.
#[derive(Clone)]
pub struct Homes {
    /// Never empty. A home without a client has the reason instead.
    clients: Vec<(HomeId, Result<Client, Failure>)>,
    /// The home that the user has named.
    chosen: Option<HomeId>,
    /// Whether `clients` has every home of the charter.
    has_charter: bool,
    shared: Arc<Shared>,
}

struct Shared {
    /// The device at any one home.
    signer: Option<Arc<Signer>>,
    trusted: Option<TrustedCustodians>,
    /// The account's home.
    own: OnceLock<HomeId>,
    /// The home that has listed each chat with a valid genesis, and whether it is a dialogue.
    listed: Mutex<BTreeMap<ChatId, (HomeId, bool)>>,
    /// When and why each home was last given up.
    down: Mutex<BTreeMap<HomeId, (Instant, Failure)>>,
}

impl std::fmt::Debug for Homes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// Makes the error for a home that exists, but that `client.toml` lacks.
pub fn unlisted_home(name: &HomeId) -> Failure {
    let what = format!("client.toml has no addresses of home {name}");
    let next = "ask your operator for its [[home]] table, and add that to client.toml";
    Failure::new(Exit::Unavailable, "unknown_home", what, next)
}

impl Homes {
    /// `own` is the account's home, if the keystore has it. It is asked first.
    pub(crate) fn new(
        mut clients: Vec<(HomeId, Result<Client, Failure>)>,
        signer: Option<Arc<Signer>>,
        trusted: Option<TrustedCustodians>,
        own: Option<HomeId>,
        chosen: Option<HomeId>,
        has_charter: bool,
    ) -> Self {
        let first = own.as_ref().or(chosen.as_ref());
        clients.sort_by_key(|(name, _)| Some(name) != first);
        let own = own.map_or_else(OnceLock::new, OnceLock::from);
        let shared =
            Shared { signer, trusted, own, listed: Mutex::default(), down: Mutex::default() };
        Self { clients, chosen, has_charter, shared: Arc::new(shared) }
    }

    /// Returns the names of all homes, also of those that only the charter lists.
    pub fn names(&self) -> impl Iterator<Item = &HomeId> {
        self.clients.iter().map(|(name, _)| name)
    }

    /// Returns the homes that have no client, for example because `client.toml` lacks them.
    pub fn unlisted(&self) -> MissingHomes {
        let failed = self.clients.iter();
        failed.filter_map(|(name, client)| Some((name.clone(), client.clone().err()?))).collect()
    }

    /// Whether the deployment has more than one home.
    pub fn has_several(&self) -> bool {
        self.clients.len() > 1
    }

    /// Whether neither the charter nor `client.toml` lists the home that a genesis names.
    pub fn has_left(&self, home: &HomeId) -> bool {
        self.has_charter && self.names().all(|name| name != home)
    }

    /// The device. Sign grants and statements only with the signer of a home's [`Client`].
    pub fn signer(&self) -> Result<&Arc<Signer>, ClientError> {
        self.shared.signer.as_ref().ok_or(ClientError::NoKeystore)
    }

    /// Returns the client of the home with this name.
    pub fn at(&self, name: &HomeId) -> Result<Client, Failure> {
        let found = self.clients.iter().find(|(other, _)| other == name);
        found.map_or_else(|| Err(unlisted_home(name)), |(_, client)| client.clone())
    }

    /// Returns the client of the account's home, which has its drafts and contacts.
    pub async fn own(&self) -> Result<Client, Failure> {
        let own = self.own_name().await?;
        if !self.has_left(&own) {
            return self.at(&own);
        }
        let what = format!(
            "the account's drafts and contacts are at home {own}, which is not in the charter"
        );
        let next =
            "if that home still runs, ask your operator for the newest charter and client.toml";
        Err(Failure::new(Exit::Conflict, "home_left", what, next))
    }

    /// Returns the client of [`Self::name_for_new_chats`].
    pub async fn for_new_chats(&self) -> Result<Client, Failure> {
        self.at(&self.name_for_new_chats().await?)
    }

    /// Returns the chosen home, else the account's. If that has left, it returns the only one.
    pub async fn name_for_new_chats(&self) -> Result<HomeId, Failure> {
        if let Some(chosen) = &self.chosen {
            return Ok(chosen.clone());
        }
        let own = self.own_name().await?;
        if !self.has_left(&own) {
            return Ok(own);
        }
        if let [(only, _)] = &self.clients[..] {
            return Ok(only.clone());
        }
        let names = Vec::from_iter(self.names().map(|name| name.as_str())).join(", ");
        let what = format!("the account's home {own} is not in the charter");
        Err(Failure::usage(what, format!("choose one of {names} with --home NAME or QUORATE_HOME")))
    }

    /// The same homes, with each client changed, for example by [`Client::collector`].
    #[must_use]
    pub fn map(&self, change: impl Fn(&Client) -> Client) -> Self {
        let mut changed = self.clone();
        for client in changed.clients.iter_mut().filter_map(|(_, client)| client.as_mut().ok()) {
            *client = change(client);
        }
        changed
    }
}
