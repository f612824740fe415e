//! Names instead of ids: in arguments, and in what commands print.
//!
//! A command takes a [`ChatArg`] or an [`AccountArg`], and prints with [`Context::names`].
//!
//! The home can forge titles and contacts. So a command that signs a statement about its argument,
//! or opens old dates of it, resolves it with [`Context::verified_chat`] or
//! [`Context::verified_account`]. Other commands use [`Context::chat`] or [`Context::account`].
//!
//! A title does not count merely because this device has used it before: the home can lie at the
//! first use. Asking on the terminal would not help either, because scripts have none, and the user
//! could only compare the id.

use super::Context;
use super::accounts::online::{Online, logins};
use quorate_authz::names::SignedName;
use quorate_client::Client;
use quorate_client::accounts::trust::unverified;
use quorate_client::accounts::{Keystore, VerifiedChain, location};
use quorate_client::exit::{Exit, Failure};
use quorate_client::forward::{FILES_LEFT_OUT, OMITTED};
use quorate_client::names::{
    NameBook, TITLE_UNCONFIRMED, clean, find_short_id, fold, forget_chat, remember_title, short_id,
};
use quorate_client::signin::SignInRecord;
use quorate_core::types::content::{COMMAND, ContentView, REPORT, Reading, Reply};
use quorate_core::types::{AccountId, ChatId, DeviceId};
use quorate_protocol::api::{Content, Message};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{remark, time};

/// The next step after a title was refused, in a command that signs something about the chat.
const GIVE_VERIFIED_ID: &str = "give 20 or more digits of the chat's id; the home can forge the titles in `quorate chat list`, so compare the id with your invite link, or ask whoever named the chat";

/// A chat on the command line: its id, a prefix of it, its title, a contact's name, or `@username`.
#[derive(Clone, Debug)]
pub struct ChatArg(String);

/// An account on the command line: its id, a prefix of it, a contact's name, or `@username`.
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
        match given.0.parse() {
            Ok(id) => Ok(id),
            Err(_) => Ok(Box::pin(self.find_chat(&given.0)).await?.0),
        }
    }

    /// Finds the chat that an argument names, with the client of its home.
    pub(crate) async fn chat_at_home(&self, given: &ChatArg) -> Result<(ChatId, Client), Failure> {
        let chat = self.chat(given).await?;
        Ok((chat, self.client_of(chat).await?))
    }

    /// Like [`Self::chat`], but refuses a name for a dialogue that the partner has left.
    pub(crate) async fn chat_to_send(&self, given: &ChatArg) -> Result<ChatId, Failure> {
        if let Ok(id) = given.0.parse() {
            return Ok(id);
        }
        let (chat, book) = Box::pin(self.find_chat(&given.0)).await?;
        book.require_partner(&chat)?;
        Ok(chat)
    }

    /// Like [`Self::chat`], but tells the user which chat a name stands for.
    pub(crate) async fn chat_with_remark(&self, given: &ChatArg) -> Result<ChatId, Failure> {
        if let Ok(id) = given.0.parse() {
            return Ok(id);
        }
        let (chat, book) = Box::pin(self.find_chat(&given.0)).await?;
        self.remark_found(chat, &book);
        Ok(chat)
    }

    fn remark_found(&self, chat: ChatId, book: &NameBook) {
        let label = book.label(&chat);
        remark(match self.global.json {
            true => serde_json::json!({"event": "found", "chat": chat, "label": label}).to_string(),
            false => format!("Found {label} (chat {chat})"),
        });
    }

    /// Like [`Self::chat_with_remark`], but a short id can also name one of `listed`.
    pub(crate) async fn chat_among(
        &self,
        listed: Vec<ChatId>,
        given: &ChatArg,
    ) -> Result<ChatId, Failure> {
        self.chat_with_remark(given).await.or_else(|e| find_short_id(&given.0, listed).ok_or(e))
    }

    async fn find_chat(&self, name: &str) -> Result<(ChatId, NameBook), Failure> {
        let mut book = NameBook::open(&self.homes()?).await?;
        let Some(partner) = self.find_username(name).await? else {
            return Ok((book.find_chat(name).await?, book));
        };
        let mut chats = Box::pin(book.dialogues(partner)).await;
        // The name still stands for an only dialogue, so that its deletion can be cancelled.
        for chat in chats.clone() {
            if chats.len() > 1 && self.client_of(chat).await?.is_being_deleted(chat).await? {
                chats.retain(|other| *other != chat);
            }
        }
        match chats.as_slice() {
            [chat] => Ok((*chat, book)),
            chats => {
                let what = match chats.len() {
                    0 => format!("you have no dialogue with {name} yet, or have not accepted it"),
                    count => format!("you have {count} dialogues with {name}"),
                };
                let next = format!(
                    "see `quorate inbox`, or begin one with `quorate chat create TITLE --with {name}`"
                );
                let code = if chats.is_empty() { "not_found" } else { "name_ambiguous" };
                Err(Failure::new(Exit::Conflict, code, what, next))
            }
        }
    }

    /// Finds the account behind `@name`, if this device signed in online. No title can compete.
    async fn find_username(&self, name: &str) -> Result<Option<AccountId>, Failure> {
        let dir = || location::find(&self.choice(), Some(&self.deployment()?));
        if !name.starts_with('@') || SignInRecord::load(&dir()?).is_none() {
            return Ok(None);
        }
        Ok(Some(Box::pin(logins::find(name, false, self)).await?.account))
    }

    /// Finds the account that an argument names. A full id needs no request.
    pub(crate) async fn account(&self, given: &AccountArg) -> Result<AccountId, Failure> {
        Box::pin(self.find_account(&given.0, None, &[])).await
    }

    /// Like [`Self::account`], but a prefix can also name a member of `chat`.
    pub(crate) async fn account_in(
        &self,
        chat: ChatId,
        given: &AccountArg,
    ) -> Result<AccountId, Failure> {
        Box::pin(self.find_account(&given.0, Some(chat), &[])).await
    }

    /// Like [`Self::account_in`], but a prefix can also name one of `listed`.
    pub(crate) async fn account_among(
        &self,
        chat: Option<ChatId>,
        listed: &[AccountId],
        given: &AccountArg,
    ) -> Result<AccountId, Failure> {
        Box::pin(self.find_account(&given.0, chat, listed)).await
    }

    async fn find_account(
        &self,
        name: &str,
        chat: Option<ChatId>,
        listed: &[AccountId],
    ) -> Result<AccountId, Failure> {
        match self.find_account_without_home(name).await? {
            Some(account) => Ok(account),
            None => NameBook::open(&self.homes()?).await?.find_account(name, chat, listed).await,
        }
    }

    async fn find_account_without_home(&self, name: &str) -> Result<Option<AccountId>, Failure> {
        if let Ok(id) = name.parse() {
            return Ok(Some(id));
        }
        if let Some(account) = self.find_username(name).await? {
            return Ok(Some(account));
        }
        // On a local deployment, the name of a user who is logged in stands for their account.
        if let Some(all) = location::keystores(&self.deployment()?)
            && location::check_name(name).is_ok()
            && Keystore::exists(&all.join(name))
        {
            return Ok(Some(Keystore::load(&all.join(name))?.account));
        }
        Ok(None)
    }

    /// Like [`Self::chat_with_remark`], but refuses a name that the home could redirect.
    pub(crate) async fn verified_chat(&self, given: &ChatArg) -> Result<ChatId, Failure> {
        match given.0.parse() {
            Ok(id) => Ok(id),
            Err(_) => Box::pin(self.find_verified_chat(&given.0)).await,
        }
    }

    async fn find_verified_chat(&self, name: &str) -> Result<ChatId, Failure> {
        let found = Box::pin(self.find_chat(name)).await;
        let (chat, book) =
            found.map_err(|e| match e.code == ErrorCode::from(TITLE_UNCONFIRMED) {
                true => name_unsigned(name, GIVE_VERIFIED_ID),
                false => e,
            })?;
        // The chat's id is the hash of a genesis that names this partner.
        let partner = book.row(&chat).and_then(|row| row.partner);
        let person = AccountArg(name.to_owned());
        let is_verified = find_short_id(name, [chat]).is_some()
            || (partner.is_some() && partner == self.verified_account(&person).await.ok());
        if !is_verified {
            Box::pin(self.require_own_title(chat, name)).await?;
        }
        // A refusal must not offer the id that the home has chosen.
        self.remark_found(chat, &book);
        Ok(chat)
    }

    async fn require_own_title(&self, chat: ChatId, name: &str) -> Result<(), Failure> {
        let signed = self.client_of(chat).await?.signed_title(chat).await;
        let signed = signed.map_err(Failure::from).map_err(|e| {
            let what = format!("cannot check who signed the title: {}", e.what);
            Failure { what, next: format!("give the chat's id; {}", e.next), ..e }
        })?;
        Box::pin(self.require_own_name(name, signed, GIVE_VERIFIED_ID)).await
    }

    /// Like [`Self::verified_chat`], with the client of the chat's home.
    pub(crate) async fn chat_to_open(&self, given: &ChatArg) -> Result<(ChatId, Client), Failure> {
        let chat = self.verified_chat(given).await?;
        Ok((chat, self.client_of(chat).await?))
    }

    /// Like [`Self::account`], but refuses a name that the home could redirect.
    pub(crate) async fn verified_account(&self, given: &AccountArg) -> Result<AccountId, Failure> {
        Box::pin(self.find_verified_account(given, None)).await
    }

    /// Like [`Self::verified_account`], but a short id can also name a member of `chat`.
    pub(crate) async fn verified_account_in(
        &self,
        chat: ChatId,
        given: &AccountArg,
    ) -> Result<AccountId, Failure> {
        Box::pin(self.find_verified_account(given, Some(chat))).await
    }

    async fn find_verified_account(
        &self,
        given: &AccountArg,
        chat: Option<ChatId>,
    ) -> Result<AccountId, Failure> {
        if let Some(account) = Box::pin(self.find_account_without_home(&given.0)).await? {
            return Ok(account);
        }
        let account = self.account_among(chat, &[], given).await?;
        if find_short_id(&given.0, [account]).is_none() {
            let signed = Box::pin(self.homes()?.settings()).await?.signed_name(account);
            let next = "give their @username, or ask them for their account id; the home can forge the ids in `quorate contact list`";
            Box::pin(self.require_own_name(&given.0, signed, next)).await?;
        }
        Ok(account)
    }

    async fn require_own_name(
        &self,
        name: &str,
        signed: Option<SignedName>,
        next: &'static str,
    ) -> Result<(), Failure> {
        if let Some(signed) = signed.filter(|signed| fold(&signed.name) == fold(name))
            && self.is_own_device(signed.device).await?
        {
            return Ok(());
        }
        Err(name_unsigned(name, next))
    }

    async fn is_own_device(&self, device: DeviceId) -> Result<bool, Failure> {
        let (homes, deployment) = (self.homes()?, self.deployment()?);
        if homes.signer()?.device() == device {
            return Ok(true);
        }
        let trusted = self.trusted(Some(&deployment))?;
        let trusted = &trusted.ok_or_else(|| unverified("the account's statements"))?;
        let keystore = &self.keystore(&deployment)?;
        let read = move |client: Client| async move {
            VerifiedChain::read(&client, trusted, keystore, None).await
        };
        let chain = homes.ask_in_turn(read, |chain| chain.is_ok()).await?;
        // An earlier tip could hide a revocation that this device knows.
        Ok(chain.tip.0 >= keystore.tip.0 && chain.has_device(device))
    }

    /// Loads the contacts' names. With `--json`, or after a failure, there are only ids.
    pub(crate) async fn names(&self) -> Names {
        let homes = if self.global.json { None } else { self.homes().ok() };
        let Some(homes) = homes else { return Names::default() };
        let book =
            Box::pin(NameBook::open(&homes)).await.ok().map(|book| self.with_usernames(book));
        let own = homes.signer().ok().map(|signer| signer.account());
        Names { book, own }
    }

    /// Like [`Self::names`], with the usernames of these accounts.
    pub(crate) async fn names_of(&self, accounts: Vec<AccountId>) -> Names {
        let mut names = self.names().await;
        names.load_usernames(accounts).await;
        names
    }

    /// Lets `book` look up usernames, if this device signed in online and the output shows them.
    pub(crate) fn with_usernames(&self, mut book: NameBook) -> NameBook {
        if !self.global.json
            && let Ok(online) = Online::open(self)
        {
            book.use_sign_in(online.service);
        }
        book
    }
}

fn name_unsigned(name: &str, next: &'static str) -> Failure {
    let what = format!(
        "none of your present devices signed the name \"{}\", so the home could choose what it stands for",
        clean(name)
    );
    Failure::new(Exit::Conflict, "name_unsigned", what, next)
}

/// Formats people, chats and messages for one line of text.
#[derive(Default)]
pub(crate) struct Names {
    pub(crate) book: Option<NameBook>,
    pub(crate) own: Option<AccountId>,
}

impl Names {
    /// Loads the titles that [`Self::chat`] shows. Cached titles need no key.
    pub(crate) async fn load_titles(&mut self, chats: &[ChatId]) {
        if let Some(book) = &mut self.book {
            load_titles(book, chats).await;
        }
    }

    /// Loads the usernames that [`Self::name`] shows.
    pub(crate) async fn load_usernames(&mut self, accounts: Vec<AccountId>) {
        if let Some(book) = &mut self.book {
            Box::pin(book.load_usernames(accounts)).await;
        }
    }

    /// Loads the usernames that the lines of these messages show.
    pub(crate) async fn load_senders(&mut self, messages: &[Message]) {
        self.load_usernames(messages.iter().map(|message| message.account).collect()).await;
    }

    /// Returns `you`, a contact's name, or a `@username`.
    pub(crate) fn name(&self, account: &AccountId) -> Option<String> {
        match self.own == Some(*account) {
            true => Some("you".to_owned()),
            false => self.book.as_ref()?.name(account),
        }
    }

    /// Tells the user if `new` is not their only dialogue with `partner`.
    ///
    /// Dialogues without a title do not compete for the partner's name, so they need no warning.
    pub(crate) fn warn_of_other_dialogue(&self, partner: AccountId, new: ChatId, has_title: bool) {
        let Some(book) = &self.book else { return };
        let mut rows =
            book.chats().into_iter().filter(|r| has_title || book.title(&r.chat).is_some());
        let other = rows.find(|r| r.partner == Some(partner) && !r.partner_left && r.chat != new);
        if let Some(other) = other {
            let (person, id) = (self.person(&partner), short_id(&other.chat));
            remark(format!(
                "You already have dialogue {id} with {person}. Name each by its id or title, or end one with `quorate chat leave ID`."
            ));
        }
    }

    /// Returns a person's [name](Self::name), or else a short id.
    pub(crate) fn person(&self, account: &AccountId) -> String {
        self.name(account).unwrap_or_else(|| format!("account {}", short_id(account)))
    }

    /// Returns a chat's title, the other person of a dialogue, or else a short id.
    pub(crate) fn chat(&self, chat: &ChatId) -> String {
        self.book.as_ref().map_or_else(|| format!("chat {}", short_id(chat)), |b| b.label(chat))
    }

    /// Returns a message's id, date and sender, as they begin a line of the history.
    ///
    /// Any member can claim an imported sender or date. So the real ones come before the name.
    pub(crate) fn heading(&self, message: &Message) -> String {
        let (person, sent) = (self.person(&message.account), time(message.sent_ms));
        let (date, from) = match Reading::new(&message.content, message.sent_ms).imported {
            None => (sent, person),
            Some(imported) => {
                let date = time(imported.date_ms.unwrap_or(message.sent_ms));
                (date, format!("[imported by {person} on {sent:.10}] {}", imported.sender))
            }
        };
        format!("{:>6}  {date}  {from}", message.id)
    }

    /// Returns what precedes the text of a forwarded or reported message.
    pub(crate) fn origin(&self, message: &Message) -> String {
        let (view, mut text) = (ContentView::new(&message.content), String::new());
        if let Some(report) = view.report() {
            let (id, chat, account) = (report.message, report.chat, report.account);
            let reason = report.reason;
            text +=
                &format!("[reports message {id} of chat {chat} by account {account}: {reason}] ");
            if let Some(fields) = message.content[REPORT][OMITTED].as_str() {
                text += &format!("[with the fields {fields}] ");
            }
            if let Some(count) = message.content[REPORT][FILES_LEFT_OUT].as_u64() {
                text += &format!("[files left out: {count}] ");
            }
        }
        if let Some(command) = message.content.get(COMMAND)
            && let Some(Ok(chat)) = command["chat"].as_str().map(str::parse::<ChatId>)
            && let Some(id) = command["message"].as_u64()
        {
            text += &format!("[command in message {id} of chat {chat}] ");
        }
        if let Some(name) = Reading::new(&message.content, message.sent_ms).forwarded_from {
            let quoted = || format!("\"{name}\"");
            let origin = view.forwarded_account().map_or_else(quoted, |a| self.person(&a));
            text += &format!("[forwarded from {origin}] ");
        }
        one_line(&text)
    }

    /// Formats a message on one line.
    pub(crate) fn line(&self, message: &Message) -> String {
        let text = self.origin(message) + &one_line(&summary(message));
        let edited = match message.revision {
            0 => String::new(),
            revision => format!(" (edited, revision {revision})"),
        };
        format!("{}: {text}{edited}", self.heading(message))
    }
}

/// Returns a message's text, with the message that it answers and what is attached.
fn summary(message: &Message) -> String {
    let reading = Reading::new(&message.content, message.sent_ms);
    let mut text = match reading.reply {
        None => String::new(),
        Some(Reply::Stored(id)) => format!("[reply to {id}] "),
        Some(Reply::Imported(id)) => format!("[reply to imported id {id}] "),
        Some(Reply::Elsewhere) => "[reply to another chat] ".to_owned(),
    };
    text += &reading.summary();
    text.extend(
        ContentView::new(&message.content).files().map(|(_, id)| format!(" (object {id})")),
    );
    text
}

/// A line break would let the content imitate another member's message.
fn one_line(text: &str) -> String {
    text.replace(['\n', '\u{2028}', '\u{2029}'], " ")
}

/// Remembers on this device which chat has the title in a profile that the user wrote.
pub(crate) fn remember_profile(client: &Client, chat: ChatId, profile: &Content) {
    if let (Some(signer), Some(title)) = (client.signer(), ContentView::new(profile).title()) {
        remember_title(signer, chat, title);
    }
}

/// Removes a chat's title from this device, because it is gone.
pub(crate) fn forget_title(client: &Client, chat: ChatId) {
    if let Some(signer) = client.signer() {
        forget_chat(signer, &chat);
    }
}

/// Loads titles for a list, and tells the user if some are missing.
pub(crate) async fn load_titles(book: &mut NameBook, chats: &[ChatId]) {
    if let Err(e) = book.load_titles(chats).await {
        remark(format!("Some titles are missing: {}", e.what));
    }
}
