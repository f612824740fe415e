//! `quorate message delete`: turns ids and ranges into deletion statements.

use super::{DeleteArgs, check, delete, unfinished};
use crate::commands::Context;
use crate::commands::args::DatesArgs;
use crate::commands::names::ChatArg;
use quorate_authz::deletion::{DELETION_MESSAGES_MAX, DeletionScope};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::{Client, ClientError, MessageFiles};
use quorate_core::types::ChatId;
use quorate_protocol::api::{DeletionTarget, Message, PlanDeletion};
use quorate_protocol::code::ErrorCode;
use quorate_terminal::output::{list, remark};
use std::collections::BTreeSet;
use std::time::Duration;

/// Longest search for content that stays. Hiding a message must work while its key is unavailable.
const REMARK_SEARCH_MAX: Duration = Duration::from_secs(2);

/// The first and the last id.
type IdRange = (u64, u64);

#[derive(Debug, clap::Args)]
pub struct DeleteMessagesArgs {
    /// The chat
    chat: ChatArg,
    /// Messages, such as 7, or ranges, such as 10-25
    #[arg(required = true, value_name = "ID", value_parser = parse_range)]
    ids: Vec<IdRange>,
    /// Remove them only from your own view
    #[arg(long)]
    for_me: bool,
    /// Leave their files in the chat, as objects without a message; this also works for messages that you cannot read now
    #[arg(long)]
    keep_files: bool,
    /// Hide your own messages for everyone, but open no key now; a member's next `quorate inbox` destroys recent ones
    #[arg(long, conflicts_with = "for_me")]
    hide_only: bool,
    #[command(flatten)]
    dates: DatesArgs,
    #[command(flatten)]
    how: DeleteArgs,
}

fn parse_range(text: &str) -> Result<IdRange, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    first
        .parse()
        .ok()
        .zip(last.parse().ok())
        .ok_or("write an id such as 7, or a range such as 10-25")
}

fn for_me(range: &IdRange) -> DeletionTarget {
    DeletionTarget { range: Some(*range), ..DeletionTarget::new(DeletionScope::Me, &[]) }
}

pub(crate) async fn run(args: DeleteMessagesArgs, context: &Context) -> CommandResult {
    args.ids.iter().try_for_each(|range| check(&for_me(range)))?;
    let chat = context.verified_chat(&args.chat).await?;
    let client = args.dates.client(chat, context).await?;
    let (singles, ranges): (Vec<IdRange>, Vec<IdRange>) =
        args.ids.iter().partition(|(a, b)| a == b);
    let mut found =
        Selection { messages: singles.iter().map(|(id, _)| *id).collect(), ..Selection::default() };
    let submit = async |mut targets: Vec<DeletionTarget>| {
        targets.iter_mut().for_each(|target| target.keep_files = args.keep_files);
        Box::pin(delete(&client, chat, &targets, args.how, context)).await
    };
    if args.for_me {
        let mut targets = found.targets(DeletionScope::Me);
        targets.extend(ranges.iter().map(for_me));
        if !args.keep_files {
            targets = [destroyed_files(&client, chat, &targets).await?, targets].concat();
        }
        let result = submit(targets).await;
        // The partner may have hidden them too, and only this account's `rekey` then destroys them.
        if result.as_ref().err().is_none_or(|e| e.code == ErrorCode::LevelNotReached) {
            Box::pin(unfinished::finish_now(&client, chat, context)).await;
        }
        return result;
    }
    if args.hide_only {
        let mut targets =
            Vec::from_iter(found.targets(DeletionScope::Own).iter().map(|t| hiding(&t.messages)));
        for range in ranges {
            targets.extend(own_in(&client.collector(), chat, range).await?);
        }
        if targets.is_empty() {
            let what = format!("you have no messages in these ranges of chat {chat}");
            return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, "check the ids"));
        }
        let exit = submit(targets).await?;
        // Finishing would open the keys, which this option promises not to do.
        if !context.global.json {
            remark(format!("In this chat, {}.", unfinished::step(chat)));
            if !args.keep_files {
                remark(
                    "Files that were uploaded for these messages are hidden with them. Any others stay; `quorate chat hide-own` hides all your messages and files.",
                );
            }
        }
        return Ok(exit);
    }
    found.add(&client, chat, &ranges).await?;
    let files = match args.keep_files {
        true => MessageFiles::default(),
        false => found.find_files(&client, chat, &singles).await?,
    };
    if !ranges.is_empty() {
        let _ =
            tokio::time::timeout(REMARK_SEARCH_MAX, warn_of_hidden(&client, chat, &ranges)).await;
    }
    if found.messages.is_empty() {
        let what = format!("chat {chat} has no messages in these ranges");
        let next = "check the ids with `quorate message history`";
        return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next));
    }
    if !files.kept.is_empty() {
        let heading = "These files stay, because another account uploaded them, they belong to another message, or they are older than your membership";
        remark(list(heading, files.kept.iter()).trim());
    }
    let targets = files.targets(&found.messages);
    let names_files = targets.iter().any(|target| !target.objects.is_empty());
    submit(targets).await.map_err(|mut e| {
        // A spammer can name old files of their own, to make an admin open those dates.
        if e.exit == Exit::Denied && e.code != ErrorCode::Blocked && names_files {
            e.next += "; if only the files cause this, add --keep-files";
        }
        e
    })
}

/// Returns the targets for the files of those messages that deletions for oneself destroy.
///
/// While a partner may still read, the plan names no epoch. If both hide a message, the home
/// removes the files that were uploaded for it.
async fn destroyed_files(
    client: &Client,
    chat: ChatId,
    targets: &[DeletionTarget],
) -> Result<Vec<DeletionTarget>, Failure> {
    let mut ranges = Vec::new();
    for target in targets {
        if client.destroys(chat, target).await? {
            ranges.extend(target.messages.iter().map(|id| (*id, *id)).chain(target.range));
        }
    }
    let mut found = Selection::default();
    let read = found.add(client, chat, &ranges).await;
    require_known_files(read.map_err(Failure::from), client, chat).await?;
    found.files.look_up(client, chat).await?;
    found.files.retain_destroyed(client, chat).await?;
    Ok(found.files.targets(&BTreeSet::new()))
}

/// Fails if a message could not be `read`, unless the home knows the message of every file.
pub(crate) async fn require_known_files(
    read: Result<(), Failure>,
    client: &Client,
    chat: ChatId,
) -> Result<(), Failure> {
    let Err(mut failure) = read else { return Ok(()) };
    if !client.has_objects_without_message(chat).await.unwrap_or(true) {
        return Ok(());
    }
    failure.next += "; or add --keep-files, and delete any files with `quorate object delete`";
    Err(failure)
}

fn hiding(ids: &[u64]) -> DeletionTarget {
    DeletionTarget { hide_only: true, ..DeletionTarget::new(DeletionScope::Own, ids) }
}

/// Returns the targets that hide the account's messages in a range. This needs no key.
async fn own_in(
    client: &Client,
    chat: ChatId,
    (first, last): IdRange,
) -> Result<Vec<DeletionTarget>, ClientError> {
    let mut next = Some(DeletionTarget { range: Some((first, last)), ..hiding(&[]) });
    let mut targets = Vec::new();
    while let Some(body) = next {
        let mut plan = client.call(&PlanDeletion { chat, body }).await?;
        plan.messages.retain(|id| (first..=last).contains(id));
        targets.extend((!plan.messages.is_empty()).then(|| hiding(&plan.messages)));
        // The pages of objects follow those of messages.
        next = plan.next.filter(|next| next.objects.is_empty());
    }
    Ok(targets)
}

/// Warns if `ranges` overlap a deletion for this account alone, whose messages they skip.
async fn warn_of_hidden(client: &Client, chat: ChatId, ranges: &[IdRange]) {
    let earlier = client.deletions(chat).await.unwrap_or_default();
    let mut hidden = earlier
        .iter()
        .filter(|d| d.kept_by_others)
        .flat_map(|d| d.target.messages.iter().map(|id| (*id, *id)).chain(d.target.range));
    if hidden.any(|(from, to)| ranges.iter().any(|&(first, last)| first <= to && from <= last)) {
        remark(
            "A range skips messages that you deleted --for-me. If others still see them, delete them by their single ids.",
        );
    }
}

#[derive(Default)]
struct Selection {
    messages: BTreeSet<u64>,
    /// The messages that the search could read.
    visible: BTreeSet<u64>,
    files: MessageFiles,
}

impl Selection {
    /// Adds the messages that exist in `ranges`, and their files.
    async fn add(
        &mut self,
        client: &Client,
        chat: ChatId,
        ranges: &[IdRange],
    ) -> Result<(), ClientError> {
        let (chat, collector) = (chat.to_string(), client.collector());
        for &(first, last) in ranges {
            let visit = |message: Message| {
                self.messages.insert(message.id);
                self.visible.insert(message.id);
                self.files.add(&collector, &message)?;
                collector.count_kept(0)
            };
            let mut read = client.each_message(&chat, first..=last, visit).await;
            // The range needs no date after that of its last message.
            if let Err(ClientError::Closed { first_ms, last_ms }) = &mut read
                && let Some(end) =
                    client.page_before(&chat, last.saturating_add(1), 1).await?.beyond
            {
                *last_ms = end.date_ms.max(*first_ms);
            }
            read?;
        }
        Ok(())
    }

    /// Reads the messages that the user has named one by one, and returns the files of all.
    async fn find_files(
        &mut self,
        client: &Client,
        chat: ChatId,
        singles: &[IdRange],
    ) -> Result<MessageFiles, Failure> {
        let mut read = self.add(client, chat, singles).await.map_err(Failure::from);
        if let (Ok(()), Some(id)) = (&read, self.messages.difference(&self.visible).next()) {
            let what = format!(
                "message {id} not found in your view of chat {chat}, so its files are unknown"
            );
            read = Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, "check the id"));
        }
        require_known_files(read, client, chat).await?;
        self.files.look_up(client, chat).await?;
        Ok(std::mem::take(&mut self.files))
    }

    fn targets(&self, what: DeletionScope) -> Vec<DeletionTarget> {
        let ids = Vec::from_iter(self.messages.iter().copied());
        ids.chunks(DELETION_MESSAGES_MAX).map(|ids| DeletionTarget::new(what, ids)).collect()
    }
}
