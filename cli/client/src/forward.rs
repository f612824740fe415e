//! Forwards a message to another chat or to a bot, or reports it to moderators.
//!
//! The device reads the message and writes a copy. It uploads the files again, because a shared
//! key would survive the deletion of either message.

use crate::accounts::TrustedCustodians;
use crate::client::{Client, ClientError, NewChat};
use crate::exit::{Exit, Failure};
use crate::homes::Homes;
use crate::objects;
use quorate_authz::chain::ChainId;
use quorate_authz::membership::ChatKind;
use quorate_core::types::content::{self, COMMAND, ContentView, FILES, REPORT, Reading, Report};
use quorate_core::types::{AccountId, BlobId, ChatId, Dates};
use quorate_protocol::api::objects::FILES_OF_MESSAGE_MAX;
use quorate_protocol::api::{CONTENT_BYTES_MAX, Content, Message, NewMessage, Written};
use quorate_protocol::code::ErrorCode;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Most bytes of files that a report copies. The sender chose them, but the reporter's quota pays.
const REPORT_FILES_BYTES_MAX: u64 = 32 << 20;
/// A report copies a file that apps do not show only while all its files stay below this.
const REPORT_UNSHOWN_BYTES_MAX: u64 = 1 << 20;
/// Longest content that a report holds itself. Its copy can be three times as long.
const REPORTED_BYTES_MAX: usize = CONTENT_BYTES_MAX / 8;
/// Characters of a longer content's text that the report shows.
const EXCERPT_CHARS: usize = 4_096;
/// The field of a report that has the fields which a forward drops, as JSON text.
pub const OMITTED: &str = "omitted";
/// The field of a report that counts the files which it lacks.
pub const FILES_LEFT_OUT: &str = "files_left_out";
/// The title of a new dialogue with moderators.
pub(crate) const REPORTS_TITLE: &str = "Reports";
/// The title of a new dialogue with a bot.
pub(crate) const COMMANDS_TITLE: &str = "Commands";
/// The timer of a new dialogue with moderators or a bot: 30 days.
pub const REPORT_TTL_S: u32 = 30 * 24 * 60 * 60;

/// The copy of a message.
#[derive(Clone, Debug, Serialize)]
pub struct Forwarded {
    /// The chat that has it.
    pub chat: ChatId,
    /// Its id there.
    #[serde(flatten)]
    pub written: Written,
    /// Files of the original that were not copied, each with the reason.
    pub left_out: BTreeMap<BlobId, &'static str>,
}

/// Copies message `id` of the chat `from`, with its files, to the chat `to`, at any home.
///
/// Repeating the idempotency key `key` continues the uploads, and writes no second copy.
/// `old` opens dates of `from`, as [`Client::with_old`] does.
pub async fn forward(
    homes: &Homes,
    from: ChatId,
    id: u64,
    old: Option<Dates>,
    to: ChatId,
    key: &str,
) -> Result<Forwarded, Failure> {
    let (source, target) = (homes.of_chat(from).await?, homes.for_writing(to).await?);
    let source = source.with_old(&[from], old);
    let message = read(&source, from, id).await?;
    if message.content.keys().all(|key| key.starts_with(content::RESERVED_PREFIX)) {
        let what = format!("message {id} is empty, or only a part of an imported message");
        return Err(Failure::usage(what, "choose another message"));
    }
    write((&source, from), &message, (&target, to), content_of(&message), &[], key).await
}

/// Forwards a message to a dialogue with the account `moderators` that has a timer.
///
/// `client` is that of the chat's home. The dialogue is there, too, so the message stays in its
/// region. It is created if there is none, or if they have left it. `key` is as in [`forward`].
pub async fn report(
    client: &Client,
    trusted: &TrustedCustodians,
    (chat, id): (ChatId, u64),
    moderators: AccountId,
    reason: &str,
    key: &str,
) -> Result<Forwarded, Failure> {
    let mut message = read(client, chat, id).await?;
    let dialogue = dialogue_with_timer(client, trusted, (moderators, REPORTS_TITLE), key).await?;
    let whole = serde_json::to_vec(&message.content).map_err(Failure::internal)?;
    let files = BTreeMap::from_iter(ContentView::new(&message.content).files());
    let shown: Vec<BlobId> =
        ["photo", "file"].into_iter().filter_map(|field| files.get(field).copied()).collect();
    let mut attachment = Content::new();
    if whole.len() > REPORTED_BYTES_MAX {
        let (target, key) = (dialogue.to_string(), derive_key(&format!("{key} {chat} {id}")));
        let file = objects::put_json(client, &target, "message.json", &whole, key).await?;
        attachment = objects::describe(&file);
        message.content = excerpt(&message.content);
    }
    let report = Report { chat, message: id, account: message.account, reason: reason.to_owned() };
    let (mut report, mut copy) = (json!(report), content_of(&message));
    // The abuse can be in any field.
    let mut omitted = message.content.clone();
    omitted.retain(|field, value| field != FILES && copy.get(field) != Some(&*value));
    if !omitted.is_empty() {
        report[OMITTED] = json!(omitted).to_string().into();
    }
    copy.extend(attachment);
    copy.insert(REPORT.into(), report);
    write((client, chat), &message, (client, dialogue), copy, &shown, key).await
}

/// Sends a command to a chat, and forwards it to a dialogue with one of the chat's bots.
///
/// The copy names the original under [`COMMAND`]. The dialogue and `key` are as in [`report`].
pub async fn ask_bot(
    client: &Client,
    trusted: &TrustedCustodians,
    (chat, bot): (ChatId, AccountId),
    command: Content,
    key: &str,
) -> Result<Forwarded, Failure> {
    let (source, name) = (chat.to_string(), bot.to_string());
    // Members are listed in order of id, so this page starts just before the bot.
    let page = client.members(&source, Some(&format!("{name:.32}{:032}", 0)), 8).await?;
    if !page.members.iter().any(|member| member.bot && member.account == name) {
        let what = format!("account {bot} is not a bot of chat {chat}");
        let next = "ask an admin to run `quorate bot add`";
        return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next));
    }
    let dialogue = dialogue_with_timer(client, trusted, (bot, COMMANDS_TITLE), key).await?;
    let new = NewMessage { idempotency_key: key.to_owned(), content: command.into() };
    let sent = client.append(&source, vec![new]).await?.messages.pop();
    let sent = sent.ok_or_else(|| Failure::bad_answer("the home named no message id"))?;
    let message = read(client, chat, sent.id).await?;
    let mut copy = content_of(&message);
    copy.insert(COMMAND.into(), json!({"chat": chat, "message": sent.id}));
    write((client, chat), &message, (client, dialogue), copy, &[], key).await
}

async fn read(client: &Client, chat: ChatId, id: u64) -> Result<Message, Failure> {
    if id == 0 {
        let next = "choose a message from `quorate message history`";
        return Err(Failure::usage("message 0 is the chat's profile", next));
    }
    Ok(client.message(&chat.to_string(), id).await?)
}

/// Returns the start of a content's text, and its files under short field names.
fn excerpt(original: &Content) -> Content {
    let view = ContentView::new(original);
    let text: String = Reading::new(original, 0).summary().chars().take(EXCERPT_CHARS).collect();
    let ids = BTreeSet::from_iter(view.files().map(|(_, id)| id));
    let files: Content = ids.iter().map(|id| (id.to_string(), json!(id))).collect();
    let mut short = content::text_message(&text);
    short.insert(FILES.into(), files.into());
    short
}

fn content_of(message: &Message) -> Content {
    content::forwarded(&message.content, &message.account, message.sent_ms)
}

/// Copies the files of `original`, and appends `copy` with their new ids.
///
/// The files in `shown` come first, so that others cannot use up a report's limits.
async fn write(
    from: (&Client, ChatId),
    original: &Message,
    to: (&Client, ChatId),
    copy: Content,
    shown: &[BlobId],
    key: &str,
) -> Result<Forwarded, Failure> {
    objects::send_with_files(|| write_once(from, original, to, copy.clone(), shown, key)).await
}

async fn write_once(
    (reader, from): (&Client, ChatId),
    original: &Message,
    (writer, to): (&Client, ChatId),
    mut copy: Content,
    shown: &[BlobId],
    key: &str,
) -> Result<Forwarded, Failure> {
    let (source, target) = (from.to_string(), to.to_string());
    let view = ContentView::new(&original.content);
    let (mut copies, mut left_out) = (BTreeMap::new(), BTreeMap::new());
    let mut ids = Vec::from_iter(BTreeSet::from_iter(view.files().map(|(_, id)| id)));
    ids.sort_by_key(|id| shown.iter().position(|each| each == id).unwrap_or(usize::MAX));
    let (is_report, mut bytes) = (copy.contains_key(REPORT), 0_u64);
    // The report of a long message has a file of its own.
    let files_max = FILES_OF_MESSAGE_MAX.saturating_sub(ContentView::new(&copy).files().count());
    for (count, id) in ids.into_iter().enumerate() {
        if count >= files_max {
            left_out.insert(id, "the message has too many files");
            continue;
        }
        let bytes_max =
            if shown.contains(&id) { REPORT_FILES_BYTES_MAX } else { REPORT_UNSHOWN_BYTES_MAX };
        let reason = match reader.object(&source, &id.to_string()).await {
            // A member could name files that they cannot read, to get them from the forwarder.
            Ok(object) if object.account != original.account.to_string() => {
                "the message's sender did not upload it"
            }
            Ok(object) if object.seen_ttl_s.is_some() => "it expires after it was seen",
            Ok(object) if is_report && bytes.saturating_add(object.length) > bytes_max => {
                "it is too large for a report"
            }
            Ok(object) => {
                bytes = bytes.saturating_add(object.length);
                let key = derive_key(&format!("{key} {from} {id}"));
                match objects::copy_for_message((reader, &source), &object, (writer, &target), key)
                    .await
                {
                    Ok(new) => {
                        copies.insert(id, new.id);
                        continue;
                    }
                    // A sender must not prevent a report with a file above the reporter's quota.
                    Err(_) if is_report => "copying it failed",
                    Err(e) => return Err(e),
                }
            }
            Err(ClientError::Problem(p)) if p.code == ErrorCode::GrantDate => {
                "it is older than the dates that you opened"
            }
            Err(ClientError::Problem(p)) if matches!(p.status, 403 | 404 | 410) => {
                "it was deleted, or you may not read it"
            }
            Err(e) => return Err(e.into()),
        };
        left_out.insert(id, reason);
    }
    for (field, id) in view.files() {
        if let Some(new) = copies.get(&id) {
            copy.entry(FILES).or_insert_with(|| json!({}))[field] = json!(new);
        }
    }
    if !left_out.is_empty()
        && let Some(report) = copy.get_mut(REPORT)
    {
        report[FILES_LEFT_OUT] = json!(left_out.len());
    }
    let new = NewMessage { idempotency_key: key.to_owned(), content: copy.into() };
    let written = writer.append(&target, vec![new]).await?.messages.pop();
    let written = written.ok_or_else(|| Failure::bad_answer("the home named no message id"))?;
    Ok(Forwarded { chat: to, written, left_out })
}

fn derive_key(what: &str) -> String {
    blake3::hash(what.as_bytes()).to_hex()[..32].to_owned()
}

async fn dialogue_with_timer(
    client: &Client,
    trusted: &TrustedCustodians,
    (with, title): (AccountId, &str),
    key: &str,
) -> Result<ChatId, Failure> {
    let inbox = client.inbox().await?;
    let dialogues = Vec::from_iter(inbox.rows().filter(|row| row.partner == Some(with)));
    let live = BTreeSet::from_iter(dialogues.iter().filter(|r| !r.partner_left).map(|r| r.chat));
    let left = dialogues.len() - live.len();
    // A repetition must choose the same one, whatever was written since.
    for chat in live {
        let found = client.chat(&chat.to_string(), false).await?;
        if found.ttl_s.is_some() && found.pending_until_ms.is_none() {
            return Ok(chat);
        }
    }
    // With the count, a repeated key does not return a dialogue that the partner has left since.
    let key = derive_key(&format!("{key} {with} {left}"));
    let new = NewChat::new(key, content::profile(title));
    let new = NewChat { kind: ChatKind::Dialogue { with }, keep: true, ..new };
    let chat = client.create_chat(&new).await?.id.parse().map_err(Failure::bad_answer)?;
    let (tip, acks) = client.set_timer(chat, Some(REPORT_TTL_S)).await?;
    trusted
        .judge_updated(ChainId::Chat(chat), tip, &acks)
        .await
        .require_done("the timer of the dialogue", true)?;
    Ok(chat)
}
