//! Finds chats and accounts by title, by a contact's name, or by the start of an id.
//!
//! Other people choose titles. So only chats with a read mark count, and a name with several
//! matches is an error. `docs/cli.md` has the rules.

mod cache;
mod matching;
mod text;

pub use cache::{forget_all, forget_chat, pin_username, remember_title};
pub use matching::find_short_id;
pub use text::{SHORT_ID_CHARS, clean, fold, short_id};

use crate::accounts::Signer;
use crate::client::{Client, ClientError, Inbox};
use crate::exit::{Exit, Failure};
use cache::{NameCache, Title};
use futures::future::join_all;
use matching::{KnownNames, LISTED_MAX, as_prefix, is_short_id};
use quorate_core::types::content::ContentView;
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::EpochRange;
use quorate_protocol::api::sync::InboxRow;
use quorate_protocol::api::{GetMessage, ListMembers, MembersQuery, Message};
use quorate_protocol::operation::PageLimit;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

/// Most titles that one call fetches: half of an account's release budget.
const FETCHED_TITLES_MAX: usize = 1_024;
/// In how many of the latest chats a short id is looked for among the members.
const SEARCHED_CHATS_MAX: usize = 256;
/// Requests that are sent at the same time.
const REQUESTS_AT_ONCE: usize = 24;
/// Longest wait for the contacts. Cached titles and ids work without them.
const CONTACTS_WAIT: Duration = Duration::from_secs(10);
/// The ceiling of a grant for one title. The second key allows for a retry of the home.
const TITLE_KEYS_MAX: u32 = 2;

/// The titles and contacts of an account, with a cache in its keystore.
pub struct NameBook {
    client: Client,
    signer: Arc<Signer>,
    known: KnownNames,
    /// The cache as it is in the keystore.
    saved: NameCache,
    /// Why the contacts could not be read.
    contacts_failure: Option<Failure>,
    has_more: bool,
}

impl NameBook {
    /// Gets the inbox, and the contacts if they have changed. Drops outdated titles.
    pub async fn open(client: &Client) -> Result<Self, Failure> {
        let signer = client.signer().ok_or(ClientError::NoKeystore)?.clone();
        let inbox = client.inbox().await.map_err(Failure::from).inspect_err(|e| {
            // The device may be revoked, or the account closed. But the home can also pretend that.
            if e.exit == Exit::Denied {
                cache::forget_texts(&signer);
            }
        })?;
        let saved = NameCache::load(&signer);
        let known = KnownNames { cache: saved.clone(), ..KnownNames::default() };
        let mut book = Self {
            client: client.clone(),
            signer,
            known,
            saved,
            contacts_failure: None,
            has_more: false,
        };
        book.update(&inbox).await;
        Ok(book)
    }

    /// Takes newer rows, for a program that follows the inbox.
    pub async fn update(&mut self, inbox: &Inbox) {
        self.has_more = inbox.has_more();
        let KnownNames { rows, cache } = &mut self.known;
        *rows = inbox.rows().map(|row| (row.chat, row.clone())).collect();
        if cache.restored_ms != inbox.restored_ms() {
            let used = std::mem::take(&mut cache.used);
            *cache = NameCache { restored_ms: inbox.restored_ms(), used, ..NameCache::default() };
        }
        cache.used.redact(|chat| rows.contains_key(chat));
        cache.titles.retain(|chat, title| {
            rows.get(chat).is_some_and(|row| row.profile_revision <= title.revision)
        });
        let settings = Vec::from_iter(inbox.settings_rows().map(|r| (r.chat, r.position.clone())));
        if cache.settings != settings {
            cache.contacts.clear();
            cache.settings.clear();
            let read = tokio::time::timeout(CONTACTS_WAIT, self.client.settings(inbox)).await;
            let late = || ClientError::Unknown { detail: "the contacts did not arrive".into() };
            self.contacts_failure = match read.unwrap_or_else(|_| Err(late())) {
                Ok(read) => {
                    let contacts = read.contacts().into_iter();
                    cache.contacts = contacts.map(|c| (c.account, clean(&c.name))).collect();
                    cache.settings = settings;
                    None
                }
                Err(e) => Some(e.into()),
            };
        }
        self.save();
    }

    /// Saves titles and contacts, and keeps the names that other commands have used meanwhile.
    fn save(&mut self) {
        let KnownNames { rows, cache } = &mut self.known;
        if *cache != self.saved && self.signer.keystore_dir().is_some() {
            cache.used = NameCache::load(&self.signer).used;
            cache.used.redact(|chat| rows.contains_key(chat));
        }
        self.save_all();
    }

    fn save_all(&mut self) {
        if self.known.cache != self.saved {
            self.known.cache.save(&self.signer);
            self.saved = self.known.cache.clone();
        }
    }

    /// Returns the chats: the accepted ones first, and among those the latest first.
    pub fn chats(&self) -> Vec<&InboxRow> {
        let mut rows = Vec::from_iter(self.known.chats());
        rows.sort_by_key(|row| (row.mark.is_none(), Reverse(row.last_ms)));
        rows
    }

    /// Whether the account has chats that its inbox does not hold. Only a full id names them.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Fetches those titles that are not cached. Each can cost the release of one key.
    ///
    /// Fails if some are still missing, except those that this account may not read.
    pub async fn load_titles(&mut self, chats: &[ChatId]) -> Result<(), Failure> {
        let KnownNames { rows, cache } = &mut self.known;
        let mut missing = chats.to_vec();
        missing.retain(|chat| rows.contains_key(chat) && !cache.titles.contains_key(chat));
        let mut result = Ok(());
        if missing.len() > FETCHED_TITLES_MAX {
            let what = format!("{} titles are not on this device yet", missing.len());
            let next = "run the command again to fetch more of them";
            result = Err(Failure::new(Exit::Unavailable, "titles_missing", what, next));
            missing.truncate(FETCHED_TITLES_MAX);
        }
        for batch in missing.chunks(REQUESTS_AT_ONCE) {
            let client = &self.client;
            let fetch = |chat: ChatId| {
                let epoch = rows[&chat].profile_epoch;
                async move { (chat, read_profile(client, chat, epoch).await) }
            };
            let mut failed = 0;
            for (chat, profile) in join_all(Vec::from_iter(batch.iter().copied().map(fetch))).await
            {
                match profile {
                    Ok(profile) => {
                        let text = clean(ContentView::new(&profile.content).title().unwrap_or(""));
                        let is_own = profile.account == self.signer.account();
                        cache
                            .titles
                            .insert(chat, Title { revision: profile.revision, text, is_own });
                    }
                    Err(e) if is_refusal(&e) => {}
                    Err(e) => (failed, result) = (failed + 1, Err(e.into())),
                }
            }
            // The custodians are unavailable, or the budget is exhausted.
            if failed == batch.len() {
                break;
            }
        }
        self.save();
        result
    }

    /// Returns a chat's title, if [`Self::load_titles`] has got one.
    pub fn title(&self, chat: &ChatId) -> Option<&str> {
        self.known.title(chat)
    }

    /// Returns the name of a contact.
    pub fn contact(&self, account: &AccountId) -> Option<&str> {
        self.known.cache.contacts.get(account).map(String::as_str)
    }

    /// Describes a person by a contact's name, or by a short id.
    pub fn person(&self, account: &AccountId) -> String {
        self.known.person(account)
    }

    /// Describes a chat by the partner of a dialogue and its title in quotes, or by a short id.
    pub fn label(&self, chat: &ChatId) -> String {
        self.known.label(chat)
    }

    /// Finds the one chat with this title, this start of an id, or this contact as its partner.
    pub async fn find_chat(&mut self, name: &str) -> Result<ChatId, Failure> {
        // No title can compete with a short id, so that needs no key.
        let unchecked = if is_short_id(name) {
            None
        } else {
            let accepted = self.accepted(|_| true);
            self.load_titles(&accepted).await.err().or(self.contacts_failure.clone())
        };
        let chat = self.known.choose_chat(name, unchecked.as_ref());
        self.save_all();
        chat
    }

    /// Finds the accepted dialogues with `partner` that have no title, and that they have not left.
    pub async fn untitled_dialogues(&mut self, partner: AccountId) -> Result<Vec<ChatId>, Failure> {
        let mut chats = self.dialogues(partner);
        self.load_titles(&chats).await?;
        chats.retain(|chat| self.known.cache.titles.get(chat).is_some_and(|t| t.text.is_empty()));
        Ok(chats)
    }

    /// Returns the accepted dialogues with `partner` that they have not left.
    pub fn dialogues(&self, partner: AccountId) -> Vec<ChatId> {
        self.accepted(|row| row.partner == Some(partner) && !row.partner_left)
    }

    /// Fails if `chat` is a dialogue that the partner has left.
    pub fn require_partner(&self, chat: &ChatId) -> Result<(), Failure> {
        self.known.require_partner(chat)
    }

    /// Finds the one account with this contact's name, or this start of an id.
    ///
    /// Any prefix finds contacts, partners in accepted dialogues, members of `chat`, and `listed`.
    /// Members of other chats need a short id.
    pub async fn find_account(
        &self,
        name: &str,
        chat: Option<ChatId>,
        listed: &[AccountId],
    ) -> Result<AccountId, Failure> {
        let mut found = self.known.accounts(name, self.signer.account());
        let prefix = as_prefix(name);
        if let Some(prefix) = &prefix {
            found.extend(listed.iter().copied().filter(|id| id.to_string().starts_with(prefix)));
        }
        if let (Some(prefix), Some(chat)) = (&prefix, chat) {
            found.extend(self.members_with_prefix(chat, prefix).await?);
        }
        if let Some(prefix) = prefix.filter(|prefix| prefix.len() >= SHORT_ID_CHARS) {
            let mut groups = self.accepted(|row| row.partner.is_none());
            groups.truncate(SEARCHED_CHATS_MAX);
            for batch in groups.chunks(REQUESTS_AT_ONCE) {
                if !found.is_empty() {
                    break;
                }
                let mut lists = Vec::new();
                for chat in batch {
                    lists.push(self.members_with_prefix(*chat, &prefix));
                }
                for members in join_all(lists).await {
                    found.extend(members?);
                }
            }
        }
        match &self.contacts_failure {
            Some(e) if found.is_empty() => Err(e.clone()),
            _ => self.known.choose_account(name, found),
        }
    }

    fn accepted(&self, fits: impl Fn(&InboxRow) -> bool) -> Vec<ChatId> {
        let rows = self.chats().into_iter().filter(|row| row.mark.is_some() && fits(row));
        rows.map(|row| row.chat).collect()
    }

    /// Members are listed in order of id, so one page is enough for a chat of any size.
    async fn members_with_prefix(
        &self,
        chat: ChatId,
        prefix: &str,
    ) -> Result<Vec<AccountId>, ClientError> {
        let after = format!("{prefix:0<64}").parse().ok();
        let query = MembersQuery { after, limit: PageLimit(LISTED_MAX) };
        let members = match self
            .client
            .with_small_replies()
            .with_key_ceiling(chat, EpochRange::NONE, 1)?
            .call(&ListMembers { chat, query })
            .await
        {
            Err(e) if is_refusal(&e) => Vec::new(),
            page => page?.members,
        };
        let matching = members.iter().filter(|member| member.account.starts_with(prefix));
        Ok(matching.filter_map(|member| member.account.parse().ok()).collect())
    }
}

/// The home can claim that any title has changed, so it must get no grant for a whole history.
async fn read_profile(client: &Client, chat: ChatId, epoch: u32) -> Result<Message, ClientError> {
    let read = |epoch| async move {
        let narrow = client.with_key_ceiling(chat, EpochRange::only(epoch), TITLE_KEYS_MAX)?;
        narrow.with_small_replies().call(&GetMessage { chat, id: 0 }).await
    };
    match read(epoch).await {
        // The profile has moved since the inbox was read.
        Err(ClientError::Problem(p)) if let Some(needed) = p.epochs => read(needed.to).await,
        result => result,
    }
}

/// Whether the home says that this is gone, taken down, or not for this account.
fn is_refusal(e: &ClientError) -> bool {
    matches!(e, ClientError::Problem(p) if p.quorum.is_none() && matches!(p.status, 403 | 404 | 410 | 451))
}
