//! `quorate chat create|list|show|clear|delete`. Members are in [`super::members`].

use super::bans::{self, BansCommand};
use super::content;
use super::deletion::{WholeChatArgs, hide_own, whole_chat};
use super::members::{self, MembersCommand};
use super::timers::{self, TimersCommand};
use crate::commands::Context;
use crate::commands::accounts::announce::{self, CodeArgs};
use crate::commands::homes::{AtHome, names_of, require_all};
use crate::commands::names::{AccountArg, ChatArg, load_titles, remember_profile};
use quorate_authz::deletion::DeletionScope;
use quorate_authz::membership::ChatKind;
use quorate_client::client::{CHATS_PER_PAGE, Client, ClientError, NewChat};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::homes::Answers;
use quorate_client::idempotency_key;
use quorate_client::names::{NameBook, clean};
use quorate_core::types::content::{ContentView, TITLE};
use quorate_core::types::{AccountId, ChatId};
use quorate_platform::join_few;
use quorate_protocol::api::{Chat, ChatList, Content};
use quorate_terminal::output::{more, remark, table, time};
use serde_json::json;

#[derive(Debug, clap::Subcommand)]
pub enum ChatCommand {
    /// Create a chat
    ///
    /// Without a title or --key, --with returns the untitled dialogue that either of you has begun, and accepts it.
    /// If you have both begun one at the same time, you both get the earlier one, and the other stays in your inboxes.
    /// While one of several homes is down, it creates no untitled dialogue, because one may exist there.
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
        /// The other person of a dialogue: an @username, a contact's name, or an account id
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
        /// List all chats and imports' archives in order of id, which needs no key; --json, --after and --profile do so too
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
    ///
    /// In a shared chat, the deletion is pending for 24 hours. Members can write meanwhile, and their new messages
    /// stay. A chat still counts as shared for 24 hours after a member has left.
    Clear(WholeChatArgs),
    /// Delete the chat for everyone; its id can never be used again
    ///
    /// In a shared chat, the deletion is pending for 24 hours, and nobody can write meanwhile. To cancel the
    /// deletion of a dialogue, give its id, because @username then stands for a new dialogue.
    Delete(WholeChatArgs),
    /// Let this device clear, delete, leave or hand over a chat in which nobody else could stop a thief
    ///
    /// Run it when a command asks for it. With the recovery code, it counts at once and for a day.
    ///
    /// A chat is guarded while it has fewer than two admins, and for 14 days after its admins change. There, an
    /// admin needs an announcement to clear or delete the chat, or to delete or edit more than 100 messages and
    /// files in 24 hours. Only content that is older than a day counts. You need none on a chat's first day. If you
    /// became an admin later, your announcement counts only from 14 days after that, even with the code.
    ///
    /// In any chat, you also need one to delete more than 100 such messages in 24 hours with --for-me, to leave as
    /// the last member, or to leave a dialogue that has more than 100.
    Announce {
        /// The chat
        chat: ChatArg,
        #[command(flatten)]
        code: CodeArgs,
    },
    /// Hide all your messages and files for everyone, also after you have left
    ///
    /// If you are a member who may write, the command then destroys those of the last 30 days. Otherwise another
    /// member's client does. Older ones need a member's `deletion retry`.
    ///
    /// It does not work after an admin has removed you.
    HideOwn {
        /// The chat; its full id if you have left
        chat: ChatArg,
        /// Confirm it: nobody can undo this
        #[arg(long)]
        yes: bool,
    },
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
            Ok(ChatKind::Dialogue { with: context.verified_account(with).await? })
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

/// Finds and accepts the untitled dialogue that both people use, at any home.
async fn find_dialogue(
    with: AccountId,
    context: &Context,
) -> Result<Option<AtHome<Chat>>, Failure> {
    let mut book = NameBook::open(&context.homes()?).await?;
    if let Some(id) = book.accept_dialogue(with).await? {
        let client = context.client_of(id).await?;
        let chat = client.chat(&id.to_string(), false).await?;
        client.use_home();
        return at_home(Chat { id: id.to_string(), ..chat }, &client).map(Some);
    }
    let next = "try again later, or give a title to begin another dialogue";
    require_all(book.missing(), "cannot check whether this dialogue exists already", next)?;
    Ok(None)
}

fn at_home(value: Chat, client: &Client) -> Result<AtHome<Chat>, Failure> {
    Ok(AtHome { value, home: client.home().ok_or(ClientError::NoKeystore)?.clone() })
}

pub async fn run(command: ChatCommand, context: &Context) -> CommandResult {
    match command {
        ChatCommand::Create { title, profile, key, kind, with, public } => {
            let kind = chat_kind(kind, with.as_ref(), context).await?;
            let partner = if let ChatKind::Dialogue { with } = &kind { Some(*with) } else { None };
            let mut profile = profile.map_or_else(|| Ok(Content::new()), |p| content(&p))?;
            profile.extend(title.map(|title| (TITLE.to_owned(), title.into())));
            let common_with = partner.filter(|_| profile.is_empty() && key.is_none() && !public);
            if let Some(with) = common_with
                && let Some(chat) = Box::pin(find_dialogue(with, context)).await?
            {
                return context.done(&chat, || chat.value.id.clone());
            }
            let key = key.unwrap_or_else(idempotency_key);
            let new = NewChat { kind, public, keep: true, ..NewChat::new(key.clone(), profile) };
            let homes = context.homes()?;
            let (home, value) = homes.create_chat(&new).await.map_err(|e| with_key(e, &key))?;
            let id: ChatId = value.id.parse().map_err(Failure::bad_answer)?;
            remember_profile(&homes.at(&home)?, id, &new.profile);
            // The partner may have begun one meanwhile. If this look fails, the next use settles that.
            if let Some(with) = common_with
                && let Ok(Some(chat)) = Box::pin(find_dialogue(with, context)).await
                && chat.value.id != value.id
            {
                return context.done(&chat, || chat.value.id.clone());
            }
            if let Some(partner) = partner {
                let has_title = new.profile.contains_key(TITLE);
                context.names().await.warn_of_other_dialogue(partner, id, has_title);
            }
            context.done(&AtHome { value, home }, || id.to_string())
        }
        ChatCommand::Clear(args) => whole_chat(DeletionScope::Clear, args, context).await,
        ChatCommand::Delete(args) => whole_chat(DeletionScope::Chat, args, context).await,
        ChatCommand::Announce { chat, code } => {
            Box::pin(announce::chat(context.verified_chat(&chat).await?, code, context)).await
        }
        ChatCommand::HideOwn { chat, yes } => hide_own(&chat, yes, context).await,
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
            let (chat, client) = context.chat_at_home(&chat).await?;
            let chat = at_home(client.chat(&chat.to_string(), !no_profile).await?, &client)?;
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
    let mut book = context.book_of_all_chats().await?;
    let chats = Vec::from_iter(book.chats().iter().take(limit).map(|row| row.chat));
    load_titles(&mut book, &chats).await;
    let all = book.chats();
    let rows = all.iter().take(limit).map(|row| {
        let new = if row.mark.is_none() { ", not accepted" } else { "" };
        let home = book.foreign_home(&row.chat).map(|home| format!(" at home {home}"));
        let kind = format!("{}{}{new}", row.kind, home.unwrap_or_default());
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

/// Gets the first `limit` chats of one home.
async fn pages(
    client: &Client,
    after: Option<ChatId>,
    limit: usize,
    profile: bool,
) -> Result<ChatList, Failure> {
    let client = client.collector();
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
    Ok(all)
}

async fn list_by_id(
    limit: usize,
    after: Option<ChatId>,
    profile: bool,
    context: &Context,
) -> CommandResult {
    let homes = context.homes()?;
    let Answers { answered, mut missing } = homes.reachable().await?;
    // Profiles cost keys, so among several homes the ids are merged first.
    let (mut counts, mut chats) = (Vec::from_iter(answered.iter().map(|h| (h, limit))), Vec::new());
    let mut has_more = false;
    for with_profile in [profile && !homes.has_several(), profile] {
        let mut asked = Vec::new();
        for &((home, client), count) in &counts {
            asked.push(homes.unless_down(home, pages(client, after, count, with_profile)));
        }
        let lists = join_few(asked).await;
        if let Some(Err(e)) = lists.first().filter(|_| lists.iter().all(Result::is_err)) {
            return Err(e.clone());
        }
        chats.clear();
        for (((home, _), _), list) in counts.iter().zip(lists) {
            match list {
                Ok(list) => {
                    has_more |= list.next.is_some();
                    let at_home = |value| AtHome { value, home: (*home).clone() };
                    chats.extend(list.chats.into_iter().map(at_home));
                }
                Err(e) => drop(missing.insert((*home).clone(), e)),
            }
        }
        chats.sort_by(|a: &AtHome<Chat>, b| a.value.id.cmp(&b.value.id));
        has_more |= chats.len() > limit;
        chats.truncate(limit);
        if with_profile == profile {
            break;
        }
        for ((home, _), count) in &mut counts {
            *count = chats.iter().filter(|chat| chat.home == **home).count();
        }
        counts.retain(|(_, count)| *count > 0);
    }
    context.remark_missing(&missing);
    let next = chats.last().filter(|_| has_more).map(|chat| chat.value.id.clone());
    let value = json!({"chats": chats, "next": next, "missing_homes": names_of(&missing)});
    context.done(&value, || {
        let rows = chats.iter().map(|AtHome { value: c, home }| {
            let state = if c.under_replicated { "under-replicated" } else { "" };
            let state = c.pending_until_ms.map_or(state, |_| "deletion pending");
            let profile = c.profile.as_ref().map(|text| text.to_content());
            let title = profile.as_ref().and_then(|profile| ContentView::new(profile).title());
            let (messages, epochs) =
                (c.messages.saturating_sub(c.deleted).to_string(), c.epochs.to_string());
            [
                c.id.clone(),
                c.kind.to_string(),
                home.to_string(),
                time(c.created_ms),
                messages,
                epochs,
                state.into(),
                clean(title.unwrap_or_default()),
            ]
        });
        let header = ["chat", "kind", "home", "created", "messages", "epochs", "", "title"];
        table(header, rows) + &more(next.as_deref())
    })
}

fn describe(AtHome { value: chat, home }: &AtHome<Chat>) -> String {
    let Chat { id, kind, epochs, .. } = chat;
    let messages = chat.messages.saturating_sub(chat.deleted);
    let public = if chat.public { ", public" } else { "" };
    let public = if chat.allows_subscribers { ", public, allows subscribers" } else { public };
    let created = time(chat.created_ms);
    let timer = chat.ttl_s.map_or_else(|| "off".to_owned(), timers::format_seconds);
    let mut out = format!(
        "chat:     {id}\nkind:     {kind}{public}\nhome:     {home}\ncreated:  {created}\nmessages: {messages}\nepochs:   {epochs}\ntimer:    {timer}"
    );
    if chat.keeps_removed {
        out += &format!("\nremoved:  {}", timers::describe_removed(true));
    }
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
        let text = serde_json::to_string_pretty(&profile.to_content()).unwrap_or_default();
        out += &format!("\nprofile:  {}", text.replace('\n', "\n          "));
    }
    out
}
