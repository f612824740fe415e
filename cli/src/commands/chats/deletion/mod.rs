//! `quorate deletion`, and what all commands that delete have in common.

pub(crate) mod messages;
mod pending;
mod text;
pub(crate) mod unfinished;

pub(crate) use pending::explain_missing;

use crate::commands::Context;
use crate::commands::args::{DatesArgs, ReceivedArgs};
use crate::commands::names::{ChatArg, forget_title};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_client::accounts::TrustedCustodians;
use quorate_client::accounts::trust::{RECEIVED_NEXT, TRUST_NEXT, unknown_signer};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::{Client, now_ms, small_file};
use quorate_core::types::{ChatId, CustodianId, StatementHash};
use quorate_deployment::pki::trust::revisions::Trusted;
use quorate_protocol::api::{
    Deletion, DeletionLevel, DeletionProof, DeletionTarget, GetDeletionProof, ShareStatus,
};
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_protocol::operation::RequestBody;
use quorate_terminal::output::{remark, time};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// The first pause between two requests for a deletion's level. It doubles up to the maximum.
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(1);
/// The proof of a whole chat has an attestation for each epoch and custodian.
const PROOF_BYTES_MAX: u64 = 256 << 20;
/// A pending deletion leaves no time to ask others for the chat's id.
const CANCEL_BY_ID: &str = "find the chat's id with `quorate chat list`, check what `quorate deletion pending ID` shows, and run `quorate deletion cancel ID`";

fn level_parser() -> impl TypedValueParser<Value = DeletionLevel> {
    let names = PossibleValuesParser::new(["hidden", "unreadable", "purged"]);
    names.try_map(|name| serde_json::from_value::<DeletionLevel>(name.into()))
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct WaitArgs {
    /// Wait until the custodians' signatures prove this level; exit with 3 if they do not in time
    #[arg(long, value_name = "LEVEL", default_value = "hidden", value_parser = level_parser())]
    pub(crate) wait: DeletionLevel,
    /// Longest wait; the deletion continues afterwards
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    timeout: u32,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct DeleteArgs {
    /// Replace the keys at once, instead of collecting further deletions for 30 seconds or more
    #[arg(long)]
    pub(crate) now: bool,
    #[command(flatten)]
    pub(crate) until: WaitArgs,
}

#[derive(Debug, clap::Args)]
pub struct WholeChatArgs {
    /// The chat
    chat: ChatArg,
    /// Confirm it: this affects all members; only if there are others can an admin cancel it, for 24 hours
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    how: DeleteArgs,
}

#[derive(Debug, clap::Subcommand)]
pub enum DeletionCommand {
    /// List your deletions in a chat, oldest first
    List {
        /// The chat
        chat: ChatArg,
    },
    /// Show how far a deletion has come, and what it waits for
    ///
    /// Only the account that signed a deletion can see it, for a year. Admins can also see any `chat clear`.
    ///
    /// The command exits with 3 if --wait ends before its level, and with 5 if the deletion was cancelled.
    Show {
        /// The chat
        chat: ChatArg,
        /// The deletion
        id: StatementHash,
        /// Tell whether old disks of these custodians would open the deleted content
        #[arg(long, value_name = "CUSTODIANS", value_delimiter = ',')]
        returned: Vec<CustodianId>,
        /// Write the proof to this file, for `deletion verify`
        #[arg(long, value_name = "FILE")]
        proof: Option<PathBuf>,
        #[command(flatten)]
        until: WaitArgs,
    },
    /// List everybody's pending and cancelled deletions in a chat
    Pending {
        /// The chat
        chat: ChatArg,
    },
    /// Cancel pending deletions, as an admin or a person in a dialogue
    ///
    /// An admin who was demoted or removed can still cancel, if that happened after the deletion or up to 24 hours
    /// before it. Content that has expired, or that another deletion covers, does not return.
    ///
    /// The command exits with 5 if a deletion is not pending. It exits with 3 if too few custodians have stored the
    /// cancellation; repeat it then, or a restore could make the deletion pending again.
    Cancel {
        /// The chat
        chat: ChatArg,
        /// The deletions [default: all that are pending]
        #[arg(value_name = "ID")]
        ids: Vec<StatementHash>,
    },
    /// Sign a deletion again, after a custodian has cancelled or refused it, or its device was revoked
    ///
    /// Without an id, any member who may write lets the home replace the keys of up to 64 waiting epochs. That destroys
    /// what is hidden already, and deletes nothing more. If older epochs wait too, the command exits with 7 and prints
    /// their dates.
    Retry {
        /// The chat
        chat: ChatArg,
        /// The deletion [default: all that are stalled, whoever signed them]
        id: Option<StatementHash>,
        #[command(flatten)]
        dates: DatesArgs,
        /// Sign the deletion with this id only if it deletes exactly this, such as `own:7,8` or `chat` [default: only show what it deletes]
        #[arg(long, value_name = "WHAT", requires = "id")]
        deletes: Option<String>,
        /// Confirm the retry of all stalled deletions
        #[arg(long, conflicts_with = "id")]
        yes: bool,
        #[command(flatten)]
        until: WaitArgs,
    },
    /// Verify a saved proof offline, with the descriptors of the deployment or of --trust
    ///
    /// The command ignores the level that the home reports. It names each attestation that fails a check, and counts
    /// the others.
    ///
    /// It exits with 1 if the proof is false, 2 if the trust directory lacks a signer, 3 if the proof shows a lower
    /// level than --level, and 6 if it needs retired keys (see --received).
    Verify {
        /// The file that `deletion show --proof` wrote
        file: PathBuf,
        /// Exit with 3 unless the file proves this level
        #[arg(long, default_value = "unreadable", value_parser = level_parser())]
        level: DeletionLevel,
        #[command(flatten)]
        received: ReceivedArgs,
    },
}

pub async fn run(command: DeletionCommand, context: &Context) -> CommandResult {
    match command {
        DeletionCommand::List { chat } => {
            let (chat, client) = context.chat_at_home(&chat).await?;
            let all = client.deletions(chat).await?;
            context.done(&json!({"deletions": all}), || text::list(&all))
        }
        DeletionCommand::Show { chat, id, returned, proof: file, until } => {
            let (chat, client) = context.chat_at_home(&chat).await?;
            let tracker = Tracker::new(&client, chat, until, context)?;
            let proof = tracker.wait(id).await?;
            if let Some(file) = file {
                small_file::save(&file, &proof)?;
            }
            show(&proof.deletion, &returned.into_iter().collect(), &tracker)?;
            tracker.require_level(&proof.deletion)
        }
        DeletionCommand::Pending { chat } => {
            pending::list(context.chat(&chat).await?, context).await
        }
        DeletionCommand::Cancel { chat, ids } => {
            let chat = context.verified_chat(&chat).await.map_err(|mut e| {
                if e.code == ErrorCode::from("name_unsigned") {
                    e.next = CANCEL_BY_ID.into();
                }
                e
            })?;
            pending::cancel(chat, &ids, context).await
        }
        DeletionCommand::Retry { chat, id, dates, deletes, yes, until } => {
            let chat = context.verified_chat(&chat).await?;
            let client = dates.client(chat, context).await?;
            let tracker = Tracker::new(&client, chat, until, context)?;
            match id {
                Some(id) => retry_one(&tracker, id, deletes.as_deref()).await,
                None => retry_stalled(&tracker, yes).await,
            }
        }
        DeletionCommand::Verify { file, level, received } => {
            verify(&file, level, &received.apply(context))
        }
    }
}

async fn retry_stalled(tracker: &Tracker<'_>, yes: bool) -> CommandResult {
    let Tracker { client, chat, context, .. } = *tracker;
    if !yes {
        let what = "this destroys what stalled deletions have hidden";
        return Err(Failure::usage(what, "if you want that, repeat the command with --yes"));
    }
    let Some(rekey) = client.rekey(chat).await? else {
        return context.done(&json!({"stalled": false}), || {
            "The home reports no stalled deletion that you can retry".into()
        });
    };
    let exit = tracker.follow(rekey.id).await?;
    let mut left = client.left_by_rekey(chat, &rekey).await.map_err(Failure::from);
    if let Err(e) = &mut left
        && e.code == ErrorCode::GrantDate
    {
        e.what = "retried some deletions, but older deletions still wait".into();
    }
    if left? > 0 {
        remark("More epochs wait for a new key. Run this command again.");
    }
    Ok(exit)
}

/// Signs a deletion again, if the user has named what it deletes.
///
/// The id and the statement both come from the home, which can invent them. A valid signature
/// would not be enough either: the home also has cancelled statements, and those of a thief.
async fn retry_one(
    tracker: &Tracker<'_>,
    id: StatementHash,
    deletes: Option<&str>,
) -> CommandResult {
    let Tracker { client, chat, .. } = *tracker;
    let original = original_statement(client, chat, id).await?;
    let target = Deletion::new(&original, 0).target;
    let exact = text::exact_subject(&target);
    if deletes != Some(&exact) {
        let what = format!("this deletes {} (--deletes {exact})", text::subject(&target));
        return Err(Failure::usage(what, "if you want that, repeat the command with that option"));
    }
    let level = client.retry_deletion(&original).await?.level;
    // That statement only destroys keys. One that has no successor yet must be opened first.
    if level == DeletionLevel::Hidden && !original.deletion().what.ends_epochs() {
        match client.rekey(chat).await.map_err(Failure::from) {
            // After the signer has left, the status says that a member can do this.
            Err(e) if e.code != ErrorCode::NotMember => return Err(e),
            _ => {}
        }
    }
    tracker.follow(id).await
}

/// Gets the statement whose hash is `id`. It does not check who signed it.
async fn original_statement(
    client: &Client,
    chat: ChatId,
    id: StatementHash,
) -> Result<Mandate, Failure> {
    let proof = client.call(&GetDeletionProof { chat, deletion: id }).await?;
    let mandate = Mandate::read(&(&proof.statement).into()).ok();
    let mandate = mandate.filter(|m| (m.id(), m.deletion().chat) == (id, chat));
    mandate.ok_or_else(|| Failure::bad_answer("the home sent the statement of another deletion"))
}

fn show(
    deletion: &Deletion,
    returned: &BTreeSet<CustodianId>,
    tracker: &Tracker<'_>,
) -> Result<(), Failure> {
    let context = tracker.context;
    if returned.is_empty() {
        return context.show(deletion, || tracker.describe(deletion));
    }
    let others = deletion.keys.iter().flat_map(|key| &key.other_splits).map(|split| &split.policy);
    let policies = others.chain(deletion.keys.iter().map(|key| &key.policy));
    let known: BTreeSet<_> = policies.flat_map(|policy| policy.custodians()).collect();
    if let Some(unknown) = returned.difference(&known).next().filter(|_| !known.is_empty()) {
        let what = format!("{unknown} is not a custodian of this deletion's keys");
        return Err(Failure::usage(what, format!("choose among {}", text::join(&known))));
    }
    let opens = deletion.level <= DeletionLevel::Hidden
        || deletion.keys.iter().any(|key| key.opens_with(returned));
    let mut value = json!(deletion);
    value["returned"] = json!({"custodians": returned, "opens": opens});
    context.show(&value, || {
        let result = match opens {
            true => "they and the remaining shares CAN open the deleted content",
            false => "the deleted content stays unreadable",
        };
        let (status, names) = (tracker.describe(deletion), text::join(returned));
        format!("{status}\nIf old disks of {names} come back with their storage keys, {result}.")
    })
}

fn unverified() -> Failure {
    let what = "cannot verify the custodians' attestations without their descriptors";
    Failure::new(Exit::Unavailable, "unverified", what, TRUST_NEXT)
}

fn verify(file: &Path, level: DeletionLevel, context: &Context) -> CommandResult {
    // Exit codes 1 and 3 are verdicts on the proof, so a missing input must not cause them.
    let as_usage = |failure: Failure| Failure { exit: Exit::Usage, ..failure };
    let opened =
        std::fs::File::open(file).map_err(|e| as_usage(Failure::file("read", file, &e)))?;
    let proof = serde_json::from_reader(BufReader::new(opened.take(PROOF_BYTES_MAX)));
    let proof: DeletionProof = proof.map_err(|e| {
        let what = format!("{} is not the proof of a deletion: {e}", file.display());
        Failure::usage(what, "write one with `quorate deletion show CHAT ID --proof FILE`")
    })?;
    let trusted = context.trusted(context.deployment().ok().as_ref());
    let trusted = trusted.and_then(|found| found.ok_or_else(unverified)).map_err(as_usage)?;
    let revisions = context.revisions()?.ok_or_else(|| as_usage(unverified()))?;
    let (trusted, former) = trusted.for_saved_proof(&proof, &revisions);
    former.and_then(Trusted::caveat).into_iter().for_each(remark);
    let proven = trusted.verify_deletion(&proof);
    let reached = proven.as_ref().ok().map(|deletion| deletion.level);
    let unproven = trusted.unproven_deletion(&proof);
    let unproven = unproven.filter(|then| reached < Some(then.level.min(level)));
    let is_unproven = unproven.is_some();
    let deletion = unproven.map_or(proven, Ok)?;
    let verdict = match is_unproven {
        true => "UNPROVEN: its keys are retired, so their thief could have forged this proof",
        false => "Verified the signatures",
    };
    let mandate = Mandate::read(&(&proof.statement).into()).map_err(Failure::internal)?;
    let signed = mandate.deletion();
    let (chat, device, at) = (signed.chat, signed.device, time(signed.at_ms));
    let is_known = |id: &CustodianId| trusted.custodians().any(|known| known == id);
    if deletion.level < level.min(proof.deletion.level)
        && revisions.has_gap_since(signed.at_ms)
        && let Some(unknown) = proof.attestations.iter().find(|a| !is_known(&a.custodian))
    {
        let name = &unknown.custodian;
        return Err(unknown_signer(format!("the proof needs {name}, which may have left since")));
    }
    let mut value = json!(deletion);
    value["chat"] = json!(chat);
    value["device"] = json!(device);
    value["unproven"] = json!(is_unproven);
    value["signed_ms"] = json!(signed.at_ms);
    let written = time(proof.home_signature.at_ms);
    context.show(&value, || {
        format!(
            "{}\n{verdict} of a deletion in chat {chat}\n\
             The proof shows its state at {written}; no server was asked.\n\
             Signed at {at} by device {device}, and accepted by the home.",
            text::describe(&deletion, !is_unproven)
        )
    })?;
    require_level(chat, &deletion, level).map_err(|mut failure| {
        if failure.code == ErrorCode::LevelNotReached && !deletion.kept_by_others {
            failure.what = format!("the proof of {written} shows the level {}, not {level}", deletion.level);
            failure.next = format!(
                "a proof never changes; the signer writes a newer one with `quorate deletion show {chat} {} --wait {level} --proof FILE`",
                deletion.id
            );
        }
        failure
    })?;
    if is_unproven {
        remark(format!(
            "next: {RECEIVED_NEXT}; otherwise its signer writes a new one with `quorate deletion show {chat} {} --proof FILE`",
            deletion.id
        ));
    }
    Ok(if is_unproven { Exit::Partial } else { Exit::Ok })
}

fn require_level(chat: ChatId, deletion: &Deletion, level: DeletionLevel) -> CommandResult {
    if deletion.level == DeletionLevel::Cancelled {
        let what = format!("an admin cancelled deletion {}", deletion.id);
        let next = format!("`quorate deletion pending {chat}` shows who did");
        return Err(Failure::new(Exit::Conflict, "deletion_cancelled", what, next));
    }
    // A pending deletion hides its content, too.
    if deletion.level.max(DeletionLevel::Hidden) >= level {
        return Ok(Exit::Ok);
    }
    let what = format!(
        "the content is {}, but not {level} yet: {}",
        deletion.level,
        text::waits(deletion)
    );
    let needs_retry = |s: &ShareStatus| matches!(s, ShareStatus::Cancelled | ShareStatus::Refused);
    let next = if deletion.kept_by_others {
        "waiting does not change this deletion; to destroy the messages, delete their single ids without --for-me".to_owned()
    } else if text::needs_rekey(deletion) {
        format!(
            "this statement cannot destroy all of it; a member does that with `quorate deletion retry {chat} --yes`, and the --since that it asks for"
        )
    } else if deletion.keys.iter().flat_map(|key| key.shares.values()).any(needs_retry) {
        format!(
            "sign it again with `quorate deletion retry {chat} {}`; for a whole chat or history, run `quorate chat announce {chat}` first",
            deletion.id
        )
    } else {
        format!(
            "the deletion continues; follow it with `quorate deletion show {chat} {} --wait {level}`",
            deletion.id
        )
    };
    Err(Failure::new(Exit::Unavailable, ErrorCode::LevelNotReached, what, next))
}

/// Follows deletions in one chat until they reach a level, or until one common deadline.
pub(crate) struct Tracker<'a> {
    client: &'a Client,
    chat: ChatId,
    level: DeletionLevel,
    deadline: Instant,
    trusted: Option<TrustedCustodians>,
    context: &'a Context,
}

impl<'a> Tracker<'a> {
    pub(crate) fn new(
        client: &'a Client,
        chat: ChatId,
        args: WaitArgs,
        context: &'a Context,
    ) -> Result<Self, Failure> {
        let trusted = context.trusted(Some(&context.deployment()?))?;
        if trusted.is_none() && args.wait > DeletionLevel::Hidden {
            return Err(unverified());
        }
        let deadline = Instant::now() + Duration::from_secs(args.timeout.into());
        Ok(Self { client, chat, level: args.wait, deadline, trusted, context })
    }

    /// Gets a proof, and replaces the home's report in it with the verified one.
    async fn fetch(&self, id: StatementHash) -> Result<DeletionProof, Failure> {
        let mut proof =
            self.client.call(&GetDeletionProof { chat: self.chat, deletion: id }).await?;
        match &self.trusted {
            Some(trusted) => {
                proof.deletion = trusted.updated_for_proof(&proof).await.verify_deletion(&proof)?
            }
            None => remark("This is the home's report. Use --trust DIR to verify it."),
        }
        if proof.deletion.id != id {
            return Err(Failure::bad_answer("the home sent the proof of another deletion"));
        }
        Ok(proof)
    }

    /// Returns the first proof of the wanted level, or the last one when waiting cannot help.
    async fn wait(&self, id: StatementHash) -> Result<DeletionProof, Failure> {
        let (mut pause, mut reported) = (POLL_MIN, String::new());
        loop {
            let result = self.fetch(id).await;
            let left = self.deadline.saturating_duration_since(Instant::now());
            let waits = match &result {
                _ if left.is_zero() || self.level == DeletionLevel::Hidden => return result,
                Ok(DeletionProof { deletion: d, .. }) => {
                    let end_ms = Some(now_ms() + left.as_millis() as u64);
                    let too_late = d.admins_until_ms.max(d.pending_until_ms) > end_ms
                        || d.level == DeletionLevel::Cancelled;
                    if d.level >= self.level || d.kept_by_others || text::needs_rekey(d) || too_late
                    {
                        return result;
                    }
                    format!("{}; {}", d.level, text::waits(d))
                }
                Err(e) if matches!(e.exit, Exit::Unavailable | Exit::NoQuorum) => e.what.clone(),
                Err(_) => return result,
            };
            if pause == POLL_MAX && waits != reported && !self.context.global.json {
                remark(format!("deletion {:.8}: {waits}", id.to_string()));
                reported = waits;
            }
            tokio::time::sleep(pause.min(left)).await;
            pause = (pause * 2).min(POLL_MAX);
        }
    }

    /// Describes a deletion that [`Self::wait`] has returned.
    fn describe(&self, deletion: &Deletion) -> String {
        text::describe(deletion, self.trusted.is_some())
    }

    fn require_level(&self, deletion: &Deletion) -> CommandResult {
        require_level(self.chat, deletion, self.level)
    }

    /// Waits for a deletion, and prints how far it has come.
    pub(crate) async fn follow(&self, id: StatementHash) -> CommandResult {
        let recorded =
            |e: Failure| Failure { what: format!("cannot follow deletion {id}: {}", e.what), ..e };
        let deletion = self.wait(id).await.map_err(recorded)?.deletion;
        self.context.show(&deletion, || self.describe(&deletion))?;
        self.require_level(&deletion)
    }
}

fn check(target: &DeletionTarget) -> Result<(), Failure> {
    target.check().map_err(|e| Failure::usage(e.detail, e.next_step))
}

/// Submits one statement for each target, then waits for all of them.
pub(crate) async fn delete(
    client: &Client,
    chat: ChatId,
    targets: &[DeletionTarget],
    how: DeleteArgs,
    context: &Context,
) -> CommandResult {
    /// Enough for millions of messages. A hostile home could ask for halves without end.
    const SPLITS_MAX: usize = 4_096;
    targets.iter().try_for_each(check)?;
    let tracker = Tracker::new(client, chat, how.until, context)?;
    let mut pending = Vec::new();
    // A stack of targets, each with whether it is half of a range.
    let mut left = Vec::from_iter(targets.iter().rev().map(|target| (target.clone(), false)));
    let (mut done, mut splits) = (0, 0);
    while let Some((target, is_half)) = left.pop() {
        let deletion = match client.delete(chat, &target, how.now).await.map_err(Failure::from) {
            Ok(deletion) => deletion,
            Err(mut e) => {
                // How much of a range fits depends on what the other person has hidden.
                if e.code == ErrorCode::Statement(StatementCode::TooLarge)
                    && let Some((first, last)) = target.range.filter(|(first, last)| first < last)
                    && splits < SPLITS_MAX
                {
                    let middle = first.midpoint(last);
                    let half = |ids| (DeletionTarget { range: Some(ids), ..target.clone() }, true);
                    left.extend([(middle + 1, last), (first, middle)].map(half));
                    splits += 1;
                    continue;
                }
                // A half may have no messages, but success needs at least one deletion.
                if is_half && e.code == ErrorCode::NotFound && done + left.len() > 0 {
                    continue;
                }
                if done > 0 || e.exit == Exit::Unavailable {
                    e.next += &format!("; `quorate deletion list {chat}` shows what was deleted");
                }
                return Err(e);
            }
        };
        done += 1;
        match tracker.level {
            DeletionLevel::Hidden => {
                context.show(&deletion, || text::describe(&deletion, false))?
            }
            _ => pending.push(deletion.id),
        }
    }
    let mut result = Ok(Exit::Ok);
    for id in pending {
        result = result.and(tracker.follow(id).await);
    }
    result
}

/// Runs `chat clear` or `chat delete`.
pub(crate) async fn whole_chat(
    what: DeletionScope,
    args: WholeChatArgs,
    context: &Context,
) -> CommandResult {
    let WholeChatArgs { chat, yes, how } = args;
    let chat = context.verified_chat(&chat).await?;
    if !yes {
        let what = format!(
            "this deletes all messages and files of chat {chat} for everyone; \
             if it has other members, an admin can cancel that for 24 hours, and otherwise nobody can"
        );
        return Err(Failure::usage(what, "run it again with --yes"));
    }
    let client = context.client_of(chat).await?;
    if what == DeletionScope::Chat {
        forget_title(&client, chat);
    }
    delete(&client, chat, &[DeletionTarget::new(what, &[])], how, context).await
}

/// Runs `chat hide-own`.
pub(crate) async fn hide_own(chat: &ChatArg, yes: bool, context: &Context) -> CommandResult {
    let chat = context.verified_chat(chat).await?;
    if !yes {
        let what = format!("this hides all your messages and files in chat {chat} for ever");
        return Err(Failure::usage(what, "run it again with --yes"));
    }
    let client = context.client_of(chat).await?;
    let all = client.hide_own(chat).await?;
    context.show(&json!({"deletions": all}), || match all.is_empty() {
        true => "The home lists no message or file of yours in this chat".into(),
        false => text::list(&all),
    })?;
    Box::pin(unfinished::finish_now(&client, chat, context)).await;
    Ok(Exit::Ok)
}
