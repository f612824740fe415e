//! `quorate chat create|list|show|clear|delete`. Members are in [`super::members`].

use super::bans::{self, BansCommand};
use super::content;
use super::deletion::{WholeChatArgs, whole_chat};
use super::members::{self, MembersCommand};
use super::timers::{self, TimersCommand};
use crate::commands::Context;
use crate::commands::names::{AccountArg, ChatArg, load_titles, remember_profile};
use crate::output::{more, remark, table, time};
use quorate_authz::deletion::DeletionScope;
use quorate_authz::membership::ChatKind;
use quorate_client::client::{CHATS_PER_PAGE, NewChat};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::idempotency_key;
use quorate_client::names::{NameBook, clean};
use quorate_core::types::content::{ContentView, TITLE};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::EpochRange;
use quorate_protocol::api::{Chat, ChatList, Content};

#[derive(Debug, clap::Subcommand)]
pub enum ChatCommand {
    /// Create a chat
    Create {
        /// Title
        #[arg(required_unless_present_any = ["profile", "with"])]
        title: Option<String>,
        /// Whole profile: a JSON object, @FILE, or - for standard input
        #[arg(long, value_name = "JSON")]
        profile: Option<String>,
        /// Idempotency key: the command with the same key returns the same chat
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
        /// Kind of chat; it cannot be changed later [default: group, or dialogue with --with]
        #[arg(long, value_enum)]
        kind: Option<KindArg>,
        /// The other person of a dialogue: a contact's name, or an account id
        #[arg(long, value_name = "ACCOUNT")]
        with: Option<AccountArg>,
        /// Let anyone join and read all messages
        #[arg(long)]
        public: bool,
    },
    /// List your chats with their titles: those that you accepted first, and the latest first
    List {
        /// Maximum number of chats
        #[arg(long, default_value_t = 100)]
        limit: usize,
        /// List all chats in order of id, which needs no key; --json, --after and --profile do so too
        #[arg(long)]
        by_id: bool,
        /// Begin after the chat with this id
        #[arg(long, value_name = "CHAT")]
        after: Option<ChatId>,
        /// Fetch whole profiles; needs a quorum of custodians for chats whose key the home does not hold
        #[arg(long)]
        profile: bool,
    },
    /// Show a chat and its profile
    Show {
        /// The chat
        chat: ChatArg,
        /// Do not decrypt the profile: needs no key
        #[arg(long)]
        no_profile: bool,
    },
    /// Delete all messages and files for everyone; the profile and the members stay
    Clear(WholeChatArgs),
    /// Delete the chat for everyone; its id can never be used again
    Delete(WholeChatArgs),
    #[command(flatten)]
    Members(MembersCommand),
    #[command(flatten)]
    Bans(BansCommand),
    #[command(flatten)]
    Timers(TimersCommand),
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum KindArg {
    /// Only you, for ever
    Own,
    /// You and one other person, with equal rights
    Dialogue,
    /// All members write
    Group,
    /// Only admins write
    Channel,
}

async fn chat_kind(
    kind: Option<KindArg>,
    with: Option<&AccountArg>,
    context: &Context,
) -> Result<ChatKind, Failure> {
    match (kind, with) {
        (None | Some(KindArg::Group), None) => Ok(ChatKind::Group),
        (Some(KindArg::Own), None) => Ok(ChatKind::Own),
        (Some(KindArg::Channel), None) => Ok(ChatKind::Channel),
        (None | Some(KindArg::Dialogue), Some(with)) => {
            Ok(ChatKind::Dialogue { with: context.account(with).await? })
        }
        (Some(KindArg::Dialogue), None) => {
            Err(Failure::usage("a dialogue needs a second person", "name them with --with ACCOUNT"))
        }
        (Some(_), Some(_)) => Err(Failure::usage(
            "--with is only for dialogues",
            "add members with `quorate chat add`",
        )),
    }
}

/// Finds an untitled dialogue. A second one would make the partner's name ambiguous.
async fn find_dialogue(with: AccountId, context: &Context) -> Result<Option<Chat>, Failure> {
    let client = context.client()?;
    let mut book = NameBook::open(&client).await?;
    for id in book.untitled_dialogues(with).await? {
        let chat =
            client.with_key_ceiling(id, EpochRange::NONE, 1)?.chat(&id.to_string(), false).await?;
        if chat.pending_until_ms.is_none() {
            return Ok(Some(Chat { id: id.to_string(), ..chat }));
        }
    }
    Ok(None)
}

pub async fn run(command: ChatCommand, context: &Context) -> CommandResult {
    match command {
        ChatCommand::Create { title, profile, key, kind, with, public } => {
            let kind = chat_kind(kind, with.as_ref(), context).await?;
            let partner = if let ChatKind::Dialogue { with } = &kind { Some(*with) } else { None };
            let mut profile = profile.map_or_else(|| Ok(Content::new()), |p| content(&p))?;
            profile.extend(title.map(|title| (TITLE.to_owned(), title.into())));
            if let ChatKind::Dialogue { with } = &kind
                && profile.is_empty()
                && key.is_none()
                && !public
                && let Some(chat) = Box::pin(find_dialogue(*with, context)).await?
            {
                return context.done(&chat, || chat.id.clone());
            }
            let key = key.unwrap_or_else(idempotency_key);
            let new = NewChat { idempotency_key: key.clone(), profile, kind, public, keep: true };
            let client = context.client()?;
            let chat = client.create_chat(&new).await.map_err(|e| with_key(e.into(), &key))?;
            let id: ChatId = chat.id.parse().map_err(Failure::bad_answer)?;
            remember_profile(&client, id, &new.profile);
            if let Some(partner) = partner {
                context.names().await.warn_of_other_dialogue(partner, id);
            }
            context.done(&chat, || chat.id.clone())
        }
        ChatCommand::Clear(args) => whole_chat(DeletionScope::Clear, args, context).await,
        ChatCommand::Delete(args) => whole_chat(DeletionScope::Chat, args, context).await,
        ChatCommand::Members(command) => members::run(command, context).await,
        ChatCommand::Bans(command) => bans::run(command, context).await,
        ChatCommand::Timers(command) => timers::run(command, context).await,
        ChatCommand::List { limit, by_id: false, after: None, profile: false }
            if !context.global.json =>
        {
            list(limit, context).await
        }
        ChatCommand::List { limit, after, profile, .. } => {
            list_by_id(limit, after, profile, context).await
        }
        ChatCommand::Show { chat, no_profile } => {
            let chat = context.chat(&chat).await?;
            let chat = context.client()?.chat(&chat.to_string(), !no_profile).await?;
            context.done(&chat, || describe(&chat))
        }
    }
}

/// If the outcome is unknown, the idempotency key makes repeating safe.
pub(crate) fn with_key(mut failure: Failure, key: &str) -> Failure {
    if failure.exit == Exit::Unavailable {
        let next = &failure.next;
        failure.next = format!("run it again with --key {key}, which cannot do it twice; {next}");
    }
    failure
}

async fn list(limit: usize, context: &Context) -> CommandResult {
    let mut book = NameBook::open(&context.client()?).await?;
    let chats = Vec::from_iter(book.chats().iter().take(limit).map(|row| row.chat));
    load_titles(&mut book, &chats).await;
    let all = book.chats();
    let rows = all.iter().take(limit).map(|row| {
        let new = if row.mark.is_none() { ", not accepted" } else { "" };
        let kind = format!("{}{new}", row.kind);
        [book.label(&row.chat), kind, time(row.last_ms), row.chat.to_string()]
    });
    context.done(&chats, || table(["chat", "kind", "last message", "id"], rows))?;
    if all.len() > limit {
        remark(format!("Left out {} more chats; --limit shows more.", all.len() - limit));
    } else if book.has_more() {
        remark("You have more chats than an inbox holds; --by-id lists all.");
    }
    Ok(Exit::Ok)
}

async fn list_by_id(
    limit: usize,
    after: Option<ChatId>,
    profile: bool,
    context: &Context,
) -> CommandResult {
    let client = context.client()?.collector();
    let mut all = ChatList { chats: Vec::new(), next: after.map(|id| id.to_string()) };
    while all.chats.len() < limit {
        let want = (limit - all.chats.len()).min(CHATS_PER_PAGE);
        let page = client.list_chats(all.next.as_deref(), want, profile).await?;
        let end = page.chats.is_empty() || page.next.is_none();
        all.chats.extend(page.chats);
        all.next = page.next;
        if end {
            break;
        }
    }
    context.done(&all, || {
        let rows = all.chats.iter().map(|c| {
            let state = if c.under_replicated { "under-replicated" } else { "" };
            let state = c.pending_until_ms.map_or(state, |_| "deletion pending");
            let title = c.profile.as_ref().and_then(|profile| ContentView::new(profile).title());
            let (messages, epochs) =
                (c.messages.saturating_sub(c.deleted).to_string(), c.epochs.to_string());
            [
                c.id.clone(),
                c.kind.to_string(),
                time(c.created_ms),
                messages,
                epochs,
                state.into(),
                clean(title.unwrap_or_default()),
            ]
        });
        let header = ["chat", "kind", "created", "messages", "epochs", "", "title"];
        table(header, rows) + &more(all.next.as_deref())
    })
}

fn describe(chat: &Chat) -> String {
    let Chat { id, kind, epochs, .. } = chat;
    let messages = chat.messages.saturating_sub(chat.deleted);
    let public = if chat.public { ", public" } else { "" };
    let public = if chat.allows_subscribers { ", public, allows subscribers" } else { public };
    let created = time(chat.created_ms);
    let timer = chat.ttl_s.map_or_else(|| "off".to_owned(), timers::format_seconds);
    let mut out = format!(
        "chat:     {id}\nkind:     {kind}{public}\ncreated:  {created}\nmessages: {messages}\nepochs:   {epochs}\ntimer:    {timer}"
    );
    if chat.under_replicated {
        out += "\nwarning:  under-replicated: fewer custodians than the policy asks for have its newest key";
    }
    if let Some(until_ms) = chat.pending_until_ms {
        let at = time(until_ms);
        out += &format!(
            "\npending:  a deletion destroys content at {at}; see `quorate deletion pending {id}`"
        );
    }
    if let Some(profile) = &chat.profile {
        let text = serde_json::to_string_pretty(profile).unwrap_or_default();
        out += &format!("\nprofile:  {}", text.replace('\n', "\n          "));
    }
    out
}
