//! Finds the home of a chat, and of the account, in their geneses.
//!
//! A home never changes, so the keystore remembers it. Until a chat's home is known, no request has
//! content, or a grant that names the chat.

use super::Homes;
use crate::accounts::keystore::{HOME_FILE, home_in_genesis};
use crate::accounts::trust::unverified;
use crate::client::{Client, ClientError, ClientOptions, NewChat};
use crate::exit::{Exit, Failure};
use crate::small_file::{self, read_limited};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatGenesis;
use quorate_core::types::{ChatId, HomeId, PublicKey};
use quorate_deployment::pki::files;
use quorate_protocol::api::{ChainQuery, Chat, GetAccountChain, GetChatTip, TipQuery};
use quorate_protocol::code::ErrorCode;
use std::path::PathBuf;

/// The keystore's folder with one file for each chat that this device has used.
const CHAT_HOMES_DIR: &str = "chat-homes";

impl Homes {
    /// Returns the name of the account's home. A device without the genesis fetches that once.
    ///
    /// That home may have left ([`Self::has_left`]).
    pub async fn own_name(&self) -> Result<HomeId, Failure> {
        if let Some(own) = self.shared.own.get() {
            return Ok(own.clone());
        }
        if let [(only, _)] = &self.clients[..] {
            return Ok(only.clone());
        }
        let signer = self.signer()?;
        let account = signer.account();
        let read = |client: Client| async move {
            let query = ChainQuery::default();
            let chain = client.call(&GetAccountChain { account, query }).await?;
            let genesis = chain.statements.first().map(Envelope::from);
            let home = genesis.and_then(|genesis| home_in_genesis(account, &genesis));
            home.ok_or_else(|| Failure::bad_answer("the home sent another account's genesis"))
        };
        let own = self.ask_until(read, |_| true).await?.answered.into_values().next();
        let own = own.ok_or_else(|| Failure::internal("no home answered"))?;
        if let Some(dir) = signer.keystore_dir() {
            // A keystore may be read-only. The next process then asks again.
            let _ = small_file::save(&dir.join(HOME_FILE), &own);
        }
        Ok(self.shared.own.get_or_init(|| own).clone())
    }

    /// Returns the client of a chat's home. Fails with `update_needed` for a chat of a later version.
    ///
    /// For a chat in no inbox, it sends the id to the chosen home, and then to all. If every home
    /// answers that it has no such chat, for example after its deletion, the chosen home counts.
    pub async fn of_chat(&self, chat: ChatId) -> Result<Client, Failure> {
        match (self.recall(chat), &self.clients[..]) {
            (Some(_), [(_, only)]) => only.clone(),
            (Some(home), _) => self.at(&home),
            (None, [(home, _)]) => Box::pin(self.check_at_only_home(chat, home)).await,
            (None, _) => Box::pin(self.locate(chat)).await,
        }
    }

    /// Like [`Self::of_chat`], but fails unless this device has verified the chat's genesis.
    ///
    /// Use it before sending content. Otherwise a home could hide what the genesis requires.
    pub async fn for_writing(&self, chat: ChatId) -> Result<Client, Failure> {
        let client = self.of_chat(chat).await?;
        if self.shared.signer.is_some() && self.recall(chat).is_none() {
            Box::pin(client.genesis(chat, None)).await?;
        }
        Ok(client)
    }

    /// Reads a chat's genesis once. The caller's own request explains any other failure better.
    async fn check_at_only_home(&self, chat: ChatId, home: &HomeId) -> Result<Client, Failure> {
        let client = self.at(home)?;
        let options =
            ClientOptions { attempt_ms_max: 3_000, attempts_max: 2, ..Default::default() };
        match client.with_options(options).genesis(chat, None).await {
            Ok(_) => self.remember(chat, home),
            Err(e @ ClientError::UpdateNeeded(_)) => return Err(e.into()),
            Err(_) => {}
        }
        Ok(client)
    }

    /// Returns the client of the `home` that an invite's link names, if the chat's genesis agrees.
    pub async fn of_invite(
        &self,
        home: &HomeId,
        chat: ChatId,
        invite: PublicKey,
    ) -> Result<Client, Failure> {
        let genesis = self.at(home)?.genesis(chat, Some(invite)).await?;
        self.adopt(chat, place_of(genesis)).await
    }

    /// Creates a chat at [`Self::for_new_chats`], and remembers its home.
    pub async fn create_chat(&self, new: &NewChat) -> Result<(HomeId, Chat), Failure> {
        let client = self.for_new_chats().await?;
        let home = client.home().ok_or(ClientError::NoKeystore)?;
        let chat = client.create_chat(new).await?;
        self.remember(chat.id.parse().map_err(Failure::bad_answer)?, home);
        Ok((home.clone(), chat))
    }

    async fn locate(&self, chat: ChatId) -> Result<Client, Failure> {
        let listed = || self.shared.listed.lock().get(&chat).cloned();
        if listed().is_none() {
            self.ask_until(|client| self.inbox_at(client), |i| i.row(&chat).is_some()).await?;
        }
        if let Some(place) = listed() {
            return self.adopt(chat, place).await;
        }
        let find = |client: Client| async move {
            match client.genesis(chat, None).await {
                Err(ClientError::Problem(p)) if matches!(p.status, 404 | 410) => Ok(None),
                found => found.map(Some),
            }
        };
        if let Some(chosen) = &self.chosen
            && let Ok(Some(genesis)) = self.unless_down(chosen, find(self.at(chosen)?)).await
        {
            return self.adopt(chat, place_of(genesis)).await;
        }
        let found = self.ask_until(find, Option::is_some).await?;
        if let Some(genesis) = found.answered.into_values().flatten().next() {
            return self.adopt(chat, place_of(genesis)).await;
        }
        match (found.missing.into_iter().next(), &self.chosen) {
            (Some((home, e)), _) => {
                let what = format!("chat {chat} may be at home {home}, which failed: {}", e.what);
                Err(Failure { what, ..e })
            }
            (None, Some(chosen)) => self.at(chosen),
            (None, None) => {
                let what = format!("no home shows chat {chat} to this account");
                let next =
                    "check the id; for a chat that you have left or deleted, add --home NAME";
                Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next))
            }
        }
    }

    /// Remembers the home in a chat's genesis, and returns its client.
    async fn adopt(
        &self,
        chat: ChatId,
        (home, is_dialogue): (HomeId, bool),
    ) -> Result<Client, Failure> {
        let client = self.at(&home)?;
        if is_dialogue && home != self.own_name().await? {
            self.require_signed(&client, &home, chat).await?;
        }
        self.remember(chat, &home);
        Ok(client)
    }

    /// Fails unless custodians sign that they know a dialogue, whose creator they have checked.
    ///
    /// Otherwise a home that neither person chose could invent a dialogue between them.
    async fn require_signed(
        &self,
        client: &Client,
        home: &HomeId,
        chat: ChatId,
    ) -> Result<(), Failure> {
        let name = format!("dialogue {chat} at home {home}");
        let trusted = self.shared.trusted.as_ref().ok_or_else(|| unverified(&name))?;
        let query = TipQuery { invite: None, signed: true };
        let tip = client.with_small_replies().call(&GetChatTip { chat, query }).await?;
        let trusted = trusted.updated(ChainId::Chat(chat), &tip.acks).await;
        if trusted.confirms_existence(ChainId::Chat(chat), &tip.acks) {
            return Ok(());
        }
        let what = format!("too few custodians confirm {name}; nothing was sent to it");
        let next = "check `quorate status`; if the custodians are up, tell the home's operator";
        Err(Failure::new(Exit::NoQuorum, "unconfirmed_chat", what, next))
    }

    /// The name is a keyed hash, so that an encrypted keystore does not list its chats.
    fn file_of(&self, chat: ChatId) -> Option<PathBuf> {
        let signer = self.shared.signer.as_ref()?;
        Some(signer.keystore_dir()?.join(CHAT_HOMES_DIR).join(signer.file_name_of(chat)))
    }

    fn recall(&self, chat: ChatId) -> Option<HomeId> {
        serde_json::from_slice(&read_limited(&self.file_of(chat)?).ok()?).ok()
    }

    /// After a failure, the next call finds the home again.
    fn remember(&self, chat: ChatId, home: &HomeId) {
        if let Some(file) = self.file_of(chat)
            && file.parent().is_some_and(|dir| files::make_dir(dir).is_ok())
        {
            let _ = small_file::save(&file, home);
        }
    }
}

/// Returns a chat's home, and whether it is a dialogue.
fn place_of(genesis: ChatGenesis) -> (HomeId, bool) {
    (genesis.home, genesis.kind.partner().is_some())
}
