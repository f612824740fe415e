//! Finds chats and accounts by title, by a contact's name, or by the start of an id.
//!
//! Other people choose titles. So only chats with a read mark count, a title that somebody else
//! has changed counts only once the user has confirmed it, and a name with several matches is an
//! error. `quorate chat --help` has the rules.

mod cache;
mod dialogues;
mod matching;
mod text;
mod usernames;

pub use cache::{forget_all, forget_chat, pin_username, remember_title};
pub use matching::{TITLE_UNCONFIRMED, find_short_id};
pub use text::{SHORT_ID_CHARS, clean, fold, short_id};

use crate::accounts::Signer;
use crate::client::{Client, ClientError, Inbox};
use crate::exit::{Exit, Failure};
use crate::homes::{Homes, Inboxes, MissingHomes};
use crate::signin::SignIn;
use cache::{NameCache, Title};
use futures::future::join_all;
use matching::{KnownNames, LISTED_MAX, as_prefix, fold_unless_short_id, is_short_id};
use quorate_core::types::content::ContentView;
use quorate_core::types::{AccountId, ChatId, HomeId};
use quorate_core::words::{Query, normalize};
use quorate_protocol::api::sync::InboxRow;
use quorate_protocol::api::{GetMessage, ListMembers, MembersQuery, Message};
use quorate_protocol::operation::PageLimit;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Most titles that one call fetches: a quarter of an account's release budget.
const FETCHED_TITLES_MAX: usize = 1_024;
/// In how many of the latest chats a short id is looked for among the members.
const SEARCHED_CHATS_MAX: usize = 256;
/// Requests that are sent at the same time.
const REQUESTS_AT_ONCE: usize = 24;
/// Longest wait for each page of the contacts. Cached titles and ids work without them.
const CONTACTS_WAIT: Duration = Duration::from_secs(10);

/// What [`NameBook::search_titles`] found.
#[derive(Debug, Default)]
pub struct TitleHits {
    /// The matching chats, the latest first.
    pub chats: Vec<ChatId>,
    /// How many titles were not compared, because this device lacks them.
    pub unsearched: usize,
}

/// The titles, contacts and usernames that an account sees, with a cache in its keystore.
pub struct NameBook {
    homes: Homes,
    signer: Arc<Signer>,
    known: KnownNames,
    /// The cache as it is in the keystore.
    saved: NameCache,
    /// Why the contacts could not be read.
    contacts_failure: Option<Failure>,
    has_more: bool,
    missing: MissingHomes,
    sign_in: Option<SignIn>,
    /// When the sign-in service last failed.
    sign_in_failed_ms: Option<u64>,
}

impl NameBook {
    /// Gets the inboxes, and the contacts if they have changed. Drops outdated titles.
    pub async fn open(homes: &Homes) -> Result<Self, Failure> {
        let signer = homes.signer()?.clone();
        let inboxes = homes.inbox().await.inspect_err(|e| {
            // The device may be revoked, or the account closed. But the home can also pretend that.
            if e.exit == Exit::Denied {
                cache::forget_texts(&signer);
            }
        })?;
        Self::of(homes, &inboxes).await
    }

    /// Like [`Self::open`], for a program that has the inboxes already.
    pub async fn of(homes: &Homes, inboxes: &Inboxes) -> Result<Self, Failure> {
        let signer = homes.signer()?.clone();
        let saved = NameCache::load(&signer);
        // Without the account's home, only the contacts are missing.
        let own = homes.own_name().await;
        let mut book = Self {
            homes: homes.clone(),
            signer,
            contacts_failure: own.as_ref().err().cloned(),
            known: KnownNames { cache: saved.clone(), own: own.ok(), ..KnownNames::default() },
            saved,
            has_more: false,
            missing: MissingHomes::new(),
            sign_in: None,
            sign_in_failed_ms: None,
        };
        book.update(inboxes).await;
        Ok(book)
    }

    /// Takes newer rows, for a program that follows the inboxes.
    pub async fn update(&mut self, inboxes: &Inboxes) {
        (self.has_more, self.missing) = (inboxes.has_more(), inboxes.missing.clone());
        let KnownNames { rows, homes, own, outage, cache, superseded } = &mut self.known;
        superseded.clear();
        *outage = self.missing.iter().next().map(|(home, e)| Failure {
            what: format!("the chats of home {home} are missing: {}", e.what),
            ..e.clone()
        });
        *rows = inboxes.rows().map(|row| (row.chat, row.clone())).collect();
        homes.clear();
        for (home, inbox) in &inboxes.homes {
            homes.extend(inbox.rows().map(|row| (row.chat, home.clone())));
            let former = cache.restored_ms.insert(home.clone(), inbox.restored_ms());
            if former != Some(inbox.restored_ms()) {
                cache.titles.retain(|_, title| title.home != *home);
                if own.as_ref() == Some(home) {
                    cache.contacts.clear();
                    cache.settings.clear();
                }
            }
        }
        cache.titles.retain(|chat, title| match rows.get(chat) {
            Some(row) => row.profile_revision <= title.revision,
            None => self.missing.contains_key(&title.home),
        });
        cache.used.redact(|chat| rows.contains_key(chat) || cache.titles.contains_key(chat));
        if let Some(own) = own.clone() {
            self.contacts_failure = match (inboxes.missing.get(&own), inboxes.homes.get(&own)) {
                (None, Some(inbox)) => self.read_contacts(&own, inbox).await.err(),
                // The cached contacts stay in use.
                (failure, _) => failure.cloned(),
            };
        }
        self.save();
    }

    /// Reads the contacts from the account's home, unless the cache has them.
    async fn read_contacts(&mut self, home: &HomeId, inbox: &Inbox) -> Result<(), Failure> {
        let cache = &mut self.known.cache;
        let settings = Vec::from_iter(inbox.settings_rows().map(|r| (r.chat, r.position.clone())));
        if cache.settings != settings {
            cache.contacts.clear();
            cache.settings.clear();
            let client = self.homes.at(home)?;
            let read = tokio::select! {
                biased;
                read = client.settings(inbox) => read,
                late = client.until_late(CONTACTS_WAIT) => Err(late),
            };
            let contacts = read?.contacts().into_iter();
            cache.contacts = contacts.map(|c| (c.account, clean(&c.name))).collect();
            cache.settings = settings;
        }
        Ok(())
    }

    /// Saves titles and contacts, and keeps the names that other commands have used meanwhile.
    fn save(&mut self) {
        let KnownNames { rows, cache, .. } = &mut self.known;
        if *cache != self.saved && self.signer.keystore_dir().is_some() {
            cache.used = NameCache::load(&self.signer).used;
            cache.used.redact(|chat| rows.contains_key(chat) || cache.titles.contains_key(chat));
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

    /// Returns a chat's row, as of the last update.
    pub fn row(&self, chat: &ChatId) -> Option<&InboxRow> {
        self.known.rows.get(chat)
    }

    /// Returns the home of one of the [`Self::chats`].
    pub fn home(&self, chat: &ChatId) -> Option<&HomeId> {
        self.known.homes.get(chat)
    }

    /// Returns a chat's home, if that is not the account's.
    pub fn foreign_home(&self, chat: &ChatId) -> Option<&HomeId> {
        self.home(chat).filter(|home| Some(*home) != self.known.own.as_ref())
    }

    /// Returns the homes whose chats are left out.
    pub fn missing(&self) -> &MissingHomes {
        &self.missing
    }

    /// Fetches those titles that are not cached. Each can cost the release of one key.
    ///
    /// It also loads the usernames of the dialogues' partners.
    /// Fails if titles are still missing, except those that this account may not read.
    pub async fn load_titles(&mut self, chats: &[ChatId]) -> Result<(), Failure> {
        let partners = chats.iter().filter_map(|chat| self.known.rows.get(chat)?.partner);
        self.load_usernames(Vec::from_iter(partners)).await;
        let KnownNames { rows, homes, cache, .. } = &mut self.known;
        let mut missing = chats.to_vec();
        missing.retain(|chat| rows.contains_key(chat) && !cache.titles.contains_key(chat));
        let mut result = Ok(());
        if missing.len() > FETCHED_TITLES_MAX {
            let what = format!("{} titles are not on this device yet", missing.len());
            let next = "run the command again to fetch more of them";
            result = Err(Failure::new(Exit::Unavailable, "titles_missing", what, next));
            missing.truncate(FETCHED_TITLES_MAX);
        }
        let mut failed_homes = Vec::new();
        missing.sort_by_key(|chat| &homes[chat]);
        let by_home = Vec::from_iter(missing.chunk_by(|a, b| homes[a] == homes[b]));
        let mut batches = Vec::new();
        for chats in by_home {
            batches.extend(chats.chunks(REQUESTS_AT_ONCE));
        }
        for batch in batches {
            let home = &homes[&batch[0]];
            if failed_homes.contains(&home) {
                continue;
            }
            let client = &self.homes.at(home)?;
            let fetch = |chat: ChatId| async move { (chat, read_profile(client, chat).await) };
            let fetches = join_all(Vec::from_iter(batch.iter().copied().map(fetch)));
            let fetched = self.homes.unless_down(home, async { Ok::<_, Failure>(fetches.await) });
            let profiles = match fetched.await {
                Ok(profiles) => profiles,
                Err(e) => {
                    failed_homes.push(home);
                    result = Err(e);
                    continue;
                }
            };
            let mut failed = 0;
            for (chat, profile) in profiles {
                match profile {
                    Ok(profile) => {
                        let text = clean(ContentView::new(&profile.content).title().unwrap_or(""));
                        let is_own = profile.account == self.signer.account();
                        cache.titles.insert(
                            chat,
                            Title { home: home.clone(), revision: profile.revision, text, is_own },
                        );
                    }
                    Err(e) if is_refusal(&e) => {}
                    Err(e) => (failed, result) = (failed + 1, Err(e.into())),
                }
            }
            // The custodians are unavailable, or the budget is exhausted.
            if failed == batch.len() {
                failed_homes.push(home);
            }
        }
        self.save();
        result
    }

    /// Returns a chat's title, if [`Self::load_titles`] has got one.
    pub fn title(&self, chat: &ChatId) -> Option<&str> {
        self.known.title(chat)
    }

    /// Finds those of `chats` whose title, or contact in a dialogue, has the words.
    ///
    /// It compares on the device. Before that, it fetches the titles of at most `fetched_max`
    /// chats, the latest first, whatever the words are.
    pub async fn search_titles(
        &mut self,
        query: &Query,
        chats: &BTreeSet<ChatId>,
        fetched_max: usize,
    ) -> TitleHits {
        let chats = self.accepted(|row| row.takedown.is_none() && chats.contains(&row.chat));
        let lacking = |book: &Self| {
            let titles = &book.known.cache.titles;
            Vec::from_iter(chats.iter().copied().filter(|chat| !titles.contains_key(chat)))
        };
        let mut fetched = lacking(self);
        fetched.truncate(fetched_max);
        // The titles that fail count as not searched.
        self.load_titles(&fetched).await.ok();
        let matches = |chat: &ChatId| {
            let contact = self.known.rows[chat].partner.and_then(|account| self.contact(&account));
            let (contact, title) = (contact.unwrap_or(""), self.title(chat).unwrap_or(""));
            query.matches(normalize(&format!("{contact} {title}")))
        };
        let found = chats.iter().copied().filter(matches).collect();
        TitleHits { chats: found, unsearched: lacking(self).len() }
    }

    /// Returns the name of a contact.
    pub fn contact(&self, account: &AccountId) -> Option<&str> {
        self.known.cache.contacts.get(account).map(String::as_str)
    }

    /// Returns a contact's name, or else the `@username` that [`Self::load_usernames`] has got.
    ///
    /// If this device knows that username for another account, it returns a warning with the id.
    pub fn name(&self, account: &AccountId) -> Option<String> {
        self.known.name(account)
    }

    /// Describes a person by their [name](Self::name), or by a short id.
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
        for contact in self.known.contacts_named(&fold_unless_short_id(name)) {
            Box::pin(self.settle_dialogues(contact)).await;
        }
        let chat = self.known.choose_chat(name, unchecked.as_ref());
        self.save_all();
        chat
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
    ) -> Result<Vec<AccountId>, Failure> {
        let client = match self.home(&chat) {
            Some(home) => self.homes.at(home)?,
            None => self.homes.of_chat(chat).await?,
        };
        let after = format!("{prefix:0<64}").parse().ok();
        let query = MembersQuery { after, limit: PageLimit(LISTED_MAX) };
        let members = match client.with_small_replies().call(&ListMembers { chat, query }).await {
            Err(e) if is_refusal(&e) => Vec::new(),
            page => page?.members,
        };
        let matching = members.iter().filter(|member| member.account.starts_with(prefix));
        Ok(matching.filter_map(|member| member.account.parse().ok()).collect())
    }
}

async fn read_profile(client: &Client, chat: ChatId) -> Result<Message, ClientError> {
    client.with_small_replies().call(&GetMessage { chat, id: 0 }).await
}

/// Whether the home says that this is gone, taken down, or not for this account.
fn is_refusal(e: &ClientError) -> bool {
    matches!(e, ClientError::Problem(p) if p.quorum.is_none() && matches!(p.status, 403 | 404 | 410 | 451))
}
