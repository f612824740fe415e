//! `quorate chat members|add|remove|role|leave|invite|invites|join|make-private`, and the
//! commands for large chats, `add-many|allow-subscribers|subscribe|unsubscribe`.
//!
//! The device signs each change, and the home passes it on to every custodian. A change is done once
//! a blocking set of custodians has signed that they know it.

use crate::commands::Context;
use crate::commands::accounts::restrict::ConfirmArgs;
use crate::commands::accounts::session::unverified;
use crate::commands::names::{AccountArg, ChatArg, forget_title};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{
    ADD_MANY_MAX, ChatChange, ChatPayload, INVITE_LIFE_MS_MAX, Invite,
};
use quorate_authz::standing::Role;
use quorate_client::accounts::{Acceptance, TrustedCustodians, now_ms};
use quorate_client::client::{Client, ClientError, MemberBatches, Races};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::private_file;
use quorate_client::small_file::{self, read_limited};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{
    AccountId, ChatId, EpochNo, HomeId, Nonce, Outcome, PublicKey, StatementHash,
};
use quorate_deployment::pki::files;
use quorate_protocol::api::sync::DeleteMark;
use quorate_protocol::api::timers::GetChatTimer;
use quorate_protocol::api::{
    GetChatTip, ListInvites, Members, PostStatement, RetryQuery, SubmitChatStatement, TipQuery,
};
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_terminal::output::{list, more, remark, table, time};
use quorate_terminal::progress::Progress;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use tokio::time::Instant;
use zeroize::Zeroizing;

const MEMBERS_PER_PAGE: usize = 200;
/// Room for as many account ids as a chat can have members.
const ACCOUNT_LIST_BYTES_MAX: u64 = 80 << 20;
/// How often a timer is signed again because a new epoch has begun.
const RACES_MAX: usize = 3;
/// First part of an invite's link.
const LINK: &str = "quorate-join";

#[derive(Debug, clap::Subcommand)]
pub enum MembersCommand {
    /// List a chat's members
    ///
    /// The epoch is the custodians' limit. The home shows a member without history only what was sent after they
    /// joined, even in that epoch.
    Members {
        /// The chat
        chat: ChatArg,
        /// Maximum number of members
        #[arg(long, default_value_t = 1_000)]
        limit: usize,
        /// Begin after this account id
        #[arg(long, value_name = "ACCOUNT")]
        after: Option<AccountId>,
    },
    /// Add an account to a chat; needs the creator or an admin
    ///
    /// You cannot give more history than you may read. If you joined later, also give your own --from-epoch, which
    /// `chat members` shows.
    Add {
        #[command(flatten)]
        member: Member,
        /// Make them an admin
        #[arg(long)]
        admin: bool,
        #[command(flatten)]
        reads: NewMemberArgs,
    },
    /// Add all accounts in a file as members; needs the creator or an admin
    ///
    /// Members keep their role and history, so you can repeat the command. It leaves out accounts that have blocked
    /// you and ids that belong to no account, and then exits with 6. One admin can add 400,000 members at once, and
    /// then 1,500 an hour.
    AddMany {
        /// The chat
        chat: ChatArg,
        /// File with one account id on each line, or - for standard input
        file: PathBuf,
        #[command(flatten)]
        reads: NewMemberArgs,
    },
    /// Remove an account from a chat, and end the invites that it created or joined with
    ///
    /// No other invite that exists now admits the account either.
    Remove {
        #[command(flatten)]
        member: Member,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Make a member an admin, or an admin a member
    Role {
        #[command(flatten)]
        member: Member,
        /// New role
        #[arg(value_enum)]
        role: RoleArg,
    },
    /// Leave a chat, or end a subscription; if you are its last member, this deletes the chat
    ///
    /// If others stay, one of them must be an admin who has accepted the chat. The last member cannot leave while
    /// the chat allows subscribers, or for 24 hours after they or a removed member lost access. To get a proof,
    /// delete the chat instead.
    Leave {
        /// The chat
        chat: ChatArg,
    },
    /// Create an invitation link; anyone who has it can join
    ///
    /// The link ends when its admin leaves, is removed or is demoted, and when a member who joined with it is
    /// removed. A home that sees a link with --history can join with it.
    ///
    /// A chat can have 256 invites. Those of a revoked device count until an admin revokes them.
    Invite {
        /// The chat
        chat: ChatArg,
        /// How many may join with it
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        uses: u32,
        /// Days until it expires, at most 90
        #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=90))]
        days: u64,
        #[command(flatten)]
        reads: NewMemberArgs,
        /// Revoke the invite with this key instead
        #[arg(long, value_name = "KEY", conflicts_with_all = ["uses", "days", "history", "from_epoch"])]
        revoke: Option<PublicKey>,
    },
    /// List a chat's invites; needs the creator or an admin
    Invites {
        /// The chat
        chat: ChatArg,
    },
    /// Let every account read a public chat without joining; needs the creator or an admin
    ///
    /// Subscribers can read, search and download, but cannot list the members. A subscriber who writes in a group
    /// joins it first. A member reads only from its own first epoch, even if subscribers can read earlier ones; to
    /// read those, leave and join again.
    ///
    /// If the chat was private in between, run this again. Within 24 hours, that brings the former subscribers back.
    AllowSubscribers {
        /// The chat
        chat: ChatArg,
    },
    /// Put a chat that allows subscribers into your inbox, without joining it
    Subscribe {
        /// The chat
        chat: ChatArg,
    },
    /// End a subscription
    Unsubscribe {
        /// The chat
        chat: ChatArg,
    },
    /// Stop anyone from joining a public chat without an invite, and end its subscribers' access
    MakePrivate {
        /// The chat
        chat: ChatArg,
    },
    /// Join a chat with an invite's link (- for standard input), or a public chat by its id
    Join {
        /// The link, or the chat
        link: String,
    },
}

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct NewMemberArgs {
    /// Let them read the history, too [default: nothing that was sent before they join]
    #[arg(long)]
    history: bool,
    /// Let them read no key epoch before this one; without --history, it gives no earlier message [default: the present one; with --history, 0]
    #[arg(long, value_name = "EPOCH")]
    from_epoch: Option<EpochNo>,
}

#[derive(Debug, clap::Args)]
pub struct Member {
    /// The chat
    pub(super) chat: ChatArg,
    /// An @username, a contact's name, or an account id
    pub(super) account: AccountArg,
}

impl Member {
    /// Finds the chat and the account.
    pub(super) async fn find(&self, context: &Context) -> Result<(ChatId, AccountId), Failure> {
        let chat = context.chat(&self.chat).await?;
        Ok((chat, context.account_in(chat, &self.account).await?))
    }
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum RoleArg {
    /// Reads, and writes except in a channel
    Member,
    /// Also adds, removes and invites members, and changes the profile
    Admin,
}

pub async fn run(command: MembersCommand, context: &Context) -> CommandResult {
    use MembersCommand as M;
    let chat = match &command {
        M::Join { link } => return join(link, context).await,
        M::Add { member: Member { chat, .. }, .. }
        | M::Remove { member: Member { chat, .. }, .. }
        | M::Role { member: Member { chat, .. }, .. }
        | M::AddMany { chat, .. }
        | M::Leave { chat }
        | M::Invite { chat, .. }
        | M::AllowSubscribers { chat }
        | M::MakePrivate { chat } => context.verified_chat(chat).await?,
        M::Members { chat, .. }
        | M::Invites { chat }
        | M::Subscribe { chat }
        | M::Unsubscribe { chat } => context.chat(chat).await?,
    };
    let mut session = MemberEditor::new(context.client_of(chat).await?, context)?;
    let (change, text) = match command {
        M::Members { limit, after, .. } => {
            let all = list_members(&session.client.collector(), chat, after, limit).await?;
            let accounts = all.members.iter().filter_map(|m| m.account.parse().ok());
            let names = context.names_of(accounts.collect()).await;
            let rows = all.members.iter().cloned().map(|m| {
                let name = m.account.parse().ok().and_then(|account| names.name(&account));
                let reads = m.from_epoch.map_or("none (bot)".into(), |epoch| epoch.to_string());
                [m.account, m.role, reads, name.unwrap_or_default()]
            });
            let header = ["account", "role", "custodians allow from epoch", "name"];
            return context.done(&all, || table(header, rows) + &more(all.next.as_deref()));
        }
        M::Add { member, admin, reads } => {
            let account = context.verified_account(&member.account).await?;
            let from_epoch = session.first_epoch(chat, reads).await?;
            let role = if admin { Role::Admin } else { Role::Member };
            let change = ChatChange::Add { account, role, from_epoch, history: reads.history };
            (change, format!("Added {} to the chat", member.account))
        }
        M::AddMany { file, reads, .. } => {
            return session.add_many(chat, &read_accounts(&file)?, reads).await;
        }
        M::AllowSubscribers { .. } => (
            ChatChange::AllowSubscribers,
            "Allowed subscribers: every account can read the chat until it is made private".into(),
        ),
        M::Subscribe { .. } => {
            session.client.accept(chat).await.map_err(|error| {
                let mut failure = Failure::from(error);
                if failure.code == ErrorCode::NotFound {
                    failure.next =
                        "check the id; if the chat allows no subscribers, try `quorate chat join`"
                            .into();
                }
                failure
            })?;
            return context.done(&json!({"chat": chat}), || "Put the chat into your inbox".into());
        }
        M::Unsubscribe { .. } => {
            let text =
                "Ended any subscription. If you have joined the chat, use `quorate chat leave`.";
            return session.unsubscribe(chat, text).await;
        }
        M::Remove { member, confirm } => {
            session.wanted = confirm;
            let account = context.verified_account_in(chat, &member.account).await?;
            (ChatChange::Remove { account }, format!("Removed {} from the chat", member.account))
        }
        M::Role { member, role } => {
            let (role, name) = match role {
                RoleArg::Member => (Role::Member, "a member"),
                RoleArg::Admin => (Role::Admin, "an admin"),
            };
            let account = context.verified_account_in(chat, &member.account).await?;
            let change = ChatChange::SetRole { account, role };
            (change, format!("Made {} {name} of the chat", member.account))
        }
        M::Leave { .. } => return session.leave(chat).await,
        M::Invite { revoke: Some(key), .. } => {
            (ChatChange::RevokeInvite { key }, "Revoked the invite".into())
        }
        M::Invite { uses, days, reads, revoke: None, .. } => {
            let from_epoch = session.first_epoch(chat, reads).await?;
            let now_ms = session.client.signer().map_or_else(now_ms, |signer| signer.now_ms());
            let expires_ms = now_ms + (days * 24 * 60 * 60 * 1000).min(INVITE_LIFE_MS_MAX);
            let invite = Invite { from_epoch, history: reads.history, expires_ms, uses };
            return session.invite(chat, invite).await;
        }
        M::Invites { .. } => return session.list_invites(chat).await,
        M::MakePrivate { .. } => {
            (ChatChange::SetPublic { public: false }, "Made the chat private".into())
        }
        M::Join { .. } => unreachable!("a link has no chat argument"),
    };
    session.change(chat, &change, None, &text, json!({})).await
}

async fn join(given: &str, context: &Context) -> CommandResult {
    let mut text = Zeroizing::new(given.to_owned());
    if given == "-" {
        text.clear();
        let read = std::io::stdin().take(1_024).read_to_string(&mut text);
        read.map_err(|e| Failure::file("read", Path::new("standard input"), &e))?;
    }
    let (client, chat, key, from_epoch) = match (parse_link(&text), text.trim().parse()) {
        (Some(Link { home, chat, key, from_epoch }), _) => {
            let client = context.homes()?.of_invite(&home, chat, PublicKey(key.public())).await?;
            (client, chat, Some(key), from_epoch)
        }
        (None, Ok(chat)) => {
            let client = context.client_of(chat).await?;
            let tip = client.call(&GetChatTip { chat, query: TipQuery::default() }).await?;
            (client, chat, None, tip.public_from.unwrap_or(0))
        }
        (None, Err(_)) => {
            let next = "give the whole link from `quorate chat invite`, or a public chat's id";
            return Err(Failure::usage("the link or chat id is incomplete", next));
        }
    };
    let invite = key.as_ref().map(|key| PublicKey(key.public()));
    let (session, change) =
        (MemberEditor::new(client, context)?, ChatChange::Join { invite, from_epoch });
    let joined = session.change(chat, &change, key.as_ref(), "Joined the chat", json!({})).await;
    joined.inspect(|_| session.client.use_home())
}

async fn list_members(
    client: &Client,
    chat: ChatId,
    after: Option<AccountId>,
    limit: usize,
) -> Result<Members, Failure> {
    let (chat, after) = (chat.to_string(), after.map(|account| account.to_string()));
    let mut all = client.members(&chat, after.as_deref(), limit.clamp(1, MEMBERS_PER_PAGE)).await?;
    while all.members.len() < limit
        && let Some(next) = all.next.take()
    {
        let wanted = (limit - all.members.len()).min(MEMBERS_PER_PAGE);
        let page = client.members(&chat, Some(&next), wanted).await?;
        all.members.extend(page.members);
        all.next = page.next.filter(|n| *n > next);
    }
    Ok(all)
}

/// Reads one account id from each line, and drops repetitions. The result is not empty.
fn read_accounts(file: &Path) -> Result<Vec<AccountId>, Failure> {
    let mut text = String::new();
    let mut read =
        |from: &mut dyn Read| from.take(ACCOUNT_LIST_BYTES_MAX).read_to_string(&mut text);
    let length = match file == Path::new("-") {
        true => read(&mut std::io::stdin()),
        false => std::fs::File::open(file).and_then(|mut file| read(&mut file)),
    };
    let next = "give one account id of 64 hex characters on each line";
    if length.map_err(|e| Failure::file("read", file, &e))? as u64 == ACCOUNT_LIST_BYTES_MAX {
        return Err(Failure::usage("the list is longer than any chat's members", next));
    }
    let mut accounts = BTreeSet::new();
    for (n, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let wrong = |_| Failure::usage(format!("line {} is not an account id", n + 1), next);
        accounts.insert(line.trim().parse::<AccountId>().map_err(wrong)?);
    }
    if accounts.is_empty() {
        return Err(Failure::usage("the list has no accounts", next));
    }
    Ok(Vec::from_iter(accounts))
}

struct MemberEditor<'a> {
    client: Client,
    trusted: Option<TrustedCustodians>,
    /// Directory of statements that were posted and are not confirmed yet.
    pending: PathBuf,
    wanted: ConfirmArgs,
    context: &'a Context,
}

/// Signs the addition of a bot, and prints `text` once custodians have confirmed it.
pub(super) async fn add_bot(
    chat: ChatId,
    account: AccountId,
    text: &str,
    context: &Context,
) -> CommandResult {
    let session = MemberEditor::new(context.client_of(chat).await?, context)?;
    let from_epoch = session.first_epoch(chat, NewMemberArgs::default()).await?;
    session.change(chat, &ChatChange::AddBot { account, from_epoch }, None, text, json!({})).await
}

/// Signs a chat's timer, and prints `text` once enough custodians enforce it.
pub(super) async fn set_timer(
    chat: ChatId,
    ttl_s: Option<u32>,
    text: &str,
    context: &Context,
) -> CommandResult {
    let session = MemberEditor::new(context.client_of(chat).await?, context)?;
    let mut races = 0;
    loop {
        let from_epoch = session.client.call(&GetChatTimer { chat }).await?.next_epoch;
        let change = ChatChange::SetTimer { ttl_s, from_epoch };
        match session.change(chat, &change, None, text, json!({"ttl_s": ttl_s})).await {
            Err(e)
                if e.code == ErrorCode::Statement(StatementCode::Epochs) && races < RACES_MAX =>
            {
                races += 1
            }
            result => return result,
        }
    }
}

impl<'a> MemberEditor<'a> {
    /// `client` is that of the chat's home.
    fn new(client: Client, context: &'a Context) -> Result<Self, Failure> {
        let deployment = context.deployment()?;
        let keystore = context.keystore(&deployment)?;
        Ok(Self {
            trusted: deployment.known(context.global.trust.as_deref())?,
            pending: keystore.dir.join("pending"),
            wanted: ConfirmArgs::default(),
            client,
            context,
        })
    }

    /// Returns a new member's first epoch. Without `history`, custodians limit a false one.
    async fn first_epoch(&self, chat: ChatId, reads: NewMemberArgs) -> Result<EpochNo, Failure> {
        match reads.from_epoch.or(reads.history.then_some(0)) {
            Some(epoch) => Ok(epoch),
            None => Ok(self.client.chat(&chat.to_string(), false).await?.epochs.saturating_sub(1)),
        }
    }

    async fn leave(&self, chat: ChatId) -> CommandResult {
        match self.change(chat, &ChatChange::Leave, None, "Left the chat", json!({})).await {
            Err(e) if e.code == ErrorCode::Subscriber => {
                self.unsubscribe(chat, "Ended any subscription; you were not a member.").await
            }
            result => result,
        }
    }

    async fn unsubscribe(&self, chat: ChatId, text: &str) -> CommandResult {
        self.client.call(&DeleteMark { chat }).await?;
        self.context.done(&json!({"chat": chat}), || text.into())
    }

    /// Tells the user which of the sorted accounts `added` are banned.
    async fn warn_of_bans(&self, chat: ChatId, added: &[AccountId]) {
        let bans = match added {
            _ if self.context.global.json => return,
            [account] => self.client.bans_from(chat, &account.to_string()).await,
            _ => self.client.bans(chat).await,
        };
        let mut bans = bans.unwrap_or_default();
        bans.retain(|account| added.binary_search(account).is_ok());
        if !bans.is_empty() {
            let heading = "Still banned from writing until `quorate chat unban`";
            remark(list(heading, bans.iter()).trim_start());
        }
    }

    async fn list_invites(&self, chat: ChatId) -> CommandResult {
        let all = self.client.call(&ListInvites { chat }).await?;
        let rows = all.invites.iter().cloned().map(|i| {
            let expires = if i.device_revoked {
                "ended: its device was revoked".into()
            } else if i.expires_ms <= now_ms() {
                "expired".into()
            } else {
                time(i.expires_ms)
            };
            let limit = if i.history { "with history" } else { "without history" };
            [i.key, i.issuer, format!("{}, {limit}", i.from_epoch), i.uses.to_string(), expires]
        });
        let header = ["key", "created by", "custodians allow from epoch", "uses left", "expires"];
        self.context.done(&all, || table(header, rows))
    }

    /// Does the follow-up work of a confirmed change. A failure here does not undo the change.
    async fn follow_up(&self, chat: ChatId, change: &ChatChange) {
        if let ChatChange::Add { account, role: Role::Member, .. }
        | ChatChange::AddBot { account, .. } = change
        {
            self.warn_of_bans(chat, &[*account]).await;
        }
        match change {
            ChatChange::Leave => forget_title(&self.client, chat),
            ChatChange::Remove { .. } => {
                let shown = self.client.chat(&chat.to_string(), false).await;
                if shown.is_ok_and(|chat| chat.public) {
                    remark(
                        "The chat is public, so they can join again; see `quorate chat ban` and `quorate chat make-private`.",
                    );
                }
            }
            _ => {}
        }
    }

    /// Signs `change` as the chat's next statement and submits it. Returns the statement's number.
    ///
    /// The statement stays in `file` until it is confirmed, so repeating the command submits the same one.
    async fn submit(
        &self,
        chat: ChatId,
        change: &ChatChange,
        invite: Option<&SigningKey>,
        file: &Path,
    ) -> Result<(u64, Acceptance), Failure> {
        let send = async |statement: &Envelope, challenge| {
            let body = PostStatement { statement: statement.into() };
            let query = RetryQuery { challenge };
            self.client.call(&SubmitChatStatement { chat, query, body }).await
        };
        let (chain, mut earlier) = (ChainId::Chat(chat), None);
        // If the pending statement is refused now or was undone, a new one may be accepted.
        if let Ok(bytes) = read_limited(file)
            && let Ok(pending) = serde_json::from_slice::<Envelope>(&bytes)
            && let Ok(ChatPayload::Statement(s)) = pending.read("statement about a chat")
            && (s.chat, &s.change) == (chat, change)
        {
            let (tip, challenge) =
                ((s.number, StatementHash(pending.hash())), Nonce(rand::random()));
            match (send(&pending, Some(challenge)).await, &self.trusted) {
                (Ok(acks), Some(trusted)) => {
                    match trusted.judge_retry(chain, tip, challenge, acks).await {
                        Some(acceptance) => return Ok((s.number, acceptance)),
                        None => earlier = Some(pending),
                    }
                }
                (Err(e), _) if e.outcome() == Outcome::Unknown => return Err(e.into()),
                _ => {}
            }
        }
        let signer = self.client.signer().ok_or(ClientError::NoKeystore)?;
        files::make_dir(&self.pending)?;
        let mut races = Races::default();
        loop {
            let tip = self.client.tip_for(chat, change).await?;
            let statement = signer.chat_statement(chat, tip, change.clone(), invite);
            small_file::save(file, &statement)?;
            match (send(&statement, None).await, &self.trusted) {
                (Ok(acks), Some(trusted)) => {
                    let tip = (tip.0 + 1, StatementHash(statement.hash()));
                    return Ok((tip.0, trusted.judge_updated(chain, tip, &acks).await));
                }
                (Ok(acks), None) => {
                    let mut failure = unverified(&format!("the sent {}", change.name()));
                    for (custodian, code, reason) in acks.refused {
                        failure.what += &format!("\n  {custodian} refused ({code}): {reason}");
                    }
                    return Err(failure);
                }
                (Err(e), _) if e.outcome() == Outcome::Unknown => return Err(e.into()),
                (Err(e), _) => {
                    let _ = std::fs::remove_file(file);
                    if !races.should_retry(&e, tip).await {
                        // More custodians may confirm the earlier statement at the next retry.
                        let _ = earlier.map(|pending| small_file::save(file, &pending));
                        return Err(e.into());
                    }
                }
            }
        }
    }

    /// Submits a change, and fails unless enough custodians have confirmed it.
    async fn confirm(
        &self,
        chat: ChatId,
        change: &ChatChange,
        invite: Option<&SigningKey>,
    ) -> Result<(u64, Acceptance), Failure> {
        let file = self.pending.join(format!("{chat}.json"));
        // These work only at custodians that have them, so those must be enough for a key.
        let needs_quorum = change.gives_access() || matches!(change, ChatChange::SetTimer { .. });
        let started = Instant::now();
        loop {
            let (number, acceptance) = self.submit(chat, change, invite, &file).await?;
            acceptance.require_done(change.name(), needs_quorum)?;
            if !self.wanted.should_repeat(&acceptance, started).await? {
                // At worst, a file that stays is submitted again.
                let _ = std::fs::remove_file(file);
                return Ok((number, acceptance));
            }
        }
    }

    /// Adds accounts with one statement for each [`ADD_MANY_MAX`] of them.
    async fn add_many(
        &self,
        chat: ChatId,
        accounts: &[AccountId],
        reads: NewMemberArgs,
    ) -> CommandResult {
        let (from_epoch, history) = (self.first_epoch(chat, reads).await?, reads.history);
        let (total, mut batches) = (accounts.len(), MemberBatches::new(accounts));
        let progress = Progress::of("adding", "accounts", total as u64, total <= ADD_MANY_MAX);
        let (mut done, mut last) = (0, None);
        while let Some(batch) = batches.pop() {
            let change = ChatChange::AddMany { accounts: batch.to_vec(), from_epoch, history };
            match self.confirm(chat, &change, None).await {
                Ok(confirmed) => {
                    (done, last) = (done + batch.len(), Some((change, confirmed)));
                    progress.advance(batch.len() as u64, 0);
                }
                Err(mut failure) => {
                    if batches.split((&self.client, chat), batch, &failure.code).await {
                        continue;
                    }
                    failure.what +=
                        &format!("\n  {done} of {total} accounts were added before that");
                    failure.next += "; repeating the command is safe, because it skips members";
                    return Err(failure);
                }
            }
        }
        progress.end();
        let MemberBatches { blockers, unknown, .. } = batches;
        let left_out = list("Left out, because they have blocked you", blockers.iter())
            + &list("Left out, because no account has this id", unknown.iter());
        let Some((change, confirmed)) = last else {
            if !unknown.is_empty() {
                let what = format!("added none of the listed accounts{left_out}");
                let next = "correct the ids; `quorate login` shows each person their own";
                return Err(Failure::new(Exit::Conflict, ErrorCode::NotFound, what, next));
            }
            let what = "all listed accounts have blocked this account";
            return Err(Failure::new(
                Exit::Denied,
                ErrorCode::Blocked,
                what,
                "send them an invite",
            ));
        };
        let text = format!("Added the listed accounts to the chat, {done} in all{left_out}");
        let value = json!({"accounts": done, "blockers": blockers, "unknown": unknown});
        self.show(chat, &change, confirmed, &text, value).await?;
        self.warn_of_bans(chat, accounts).await;
        Ok(if blockers.is_empty() && unknown.is_empty() { Exit::Ok } else { Exit::Partial })
    }

    /// Submits a change. Once it is confirmed, prints `text`, or `value` with the common fields added.
    async fn change(
        &self,
        chat: ChatId,
        change: &ChatChange,
        invite: Option<&SigningKey>,
        text: &str,
        value: Value,
    ) -> CommandResult {
        let confirmed = self.confirm(chat, change, invite).await;
        let confirmed = confirmed.map_err(|failure| advise(failure, chat, change))?;
        self.show(chat, change, confirmed, text, value).await
    }

    async fn show(
        &self,
        chat: ChatId,
        change: &ChatChange,
        (number, acceptance): (u64, Acceptance),
        text: &str,
        mut value: Value,
    ) -> CommandResult {
        value["chat"] = json!(chat);
        value["change"] = json!(change.name());
        value["number"] = json!(number);
        value["done"] = json!(true);
        value["custodians"] = json!(acceptance.signed);
        value["assurance"] = json!(acceptance.assurance);
        let history = readable_history(change);
        self.context.show(&value, || format!("{text}{history}\n{acceptance}"))?;
        self.follow_up(chat, change).await;
        Ok(Exit::Ok)
    }

    async fn invite(&self, chat: ChatId, invite: Invite) -> CommandResult {
        let secret = SigningKey::generate(&mut rand::rng());
        let key = PublicKey(secret.public());
        // The link contains the secret key. It is shown once, on purpose, and stored nowhere.
        let seed = Zeroizing::new(hex::encode(secret.seed().expose()));
        let home = self.client.home().ok_or(ClientError::NoKeystore)?;
        let link = format!("{LINK}:{home}:{chat}:{}:{}", invite.from_epoch, *seed);
        let text = format!(
            "Created an invite. Anyone with this link can join:\n{link}\nRevoke it with --revoke {key}"
        );
        let value = json!({"link": link, "key": key});
        self.change(chat, &ChatChange::Invite { key, invite }, None, &text, value).await
    }
}

/// Replaces the home's general advice for a refused statement with the step that fits `change`.
fn advise(mut failure: Failure, chat: ChatId, change: &ChatChange) -> Failure {
    let ErrorCode::Statement(code) = &failure.code else { return failure };
    failure.next = match (code, change) {
        // The code is the same if the signer is the one who is not in the chat.
        (StatementCode::NotAMember, ChatChange::Remove { account })
            if failure.what.contains(&account.to_string()) =>
        {
            format!(
                "to keep a former member from returning by a link, run `quorate chat ban {chat} {account}`"
            )
        }
        (StatementCode::AlreadyMember, ChatChange::Add { account, history: true, .. }) => format!(
            "to give them the history, run `quorate chat remove {chat} {account}`, and add them again with --history"
        ),
        (StatementCode::AlreadyMember, ChatChange::Add { .. }) => {
            "to change their role, use `quorate chat role`".into()
        }
        (StatementCode::AlreadyMember, ChatChange::Join { .. }) => {
            format!("read the chat with `quorate message history {chat}`")
        }
        (StatementCode::Invite, ChatChange::Join { .. }) => {
            "ask an admin of the chat for a new link".into()
        }
        (StatementCode::Invite, ChatChange::RevokeInvite { .. }) => {
            format!("check the key with `quorate chat invites {chat}`")
        }
        _ => return failure,
    };
    failure
}

/// Returns a line about the earlier messages that a change lets new members read.
fn readable_history(change: &ChatChange) -> String {
    match change {
        ChatChange::Add { from_epoch, history, .. }
        | ChatChange::AddMany { from_epoch, history, .. }
        | ChatChange::Invite { invite: Invite { from_epoch, history, .. }, .. } => {
            match *from_epoch {
                _ if !history => {
                    "\nThey can read nothing that was sent before they join; --history gives more."
                        .into()
                }
                0 => "\nThey can read all earlier messages that you can.".into(),
                epoch => {
                    format!("\nThey can read earlier messages from the start of epoch {epoch}.")
                }
            }
        }
        _ => String::new(),
    }
}

struct Link {
    home: HomeId,
    chat: ChatId,
    key: SigningKey,
    from_epoch: EpochNo,
}

fn parse_link(text: &str) -> Option<Link> {
    let parts: Vec<_> = text.trim().split(':').collect();
    let [LINK, home, chat, from_epoch, seed] = parts[..] else { return None };
    let key = SigningKey::from_seed(&private_file::parse_seed(seed).ok()?);
    Some(Link {
        home: home.parse().ok()?,
        chat: chat.parse().ok()?,
        key,
        from_epoch: from_epoch.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Secret;

    #[test]
    fn a_link_is_whole_or_none() {
        let (chat, seed) = ("ab".repeat(32), "01".repeat(32));
        let link = format!("{LINK}:us:{chat}:3:{seed}");
        let l = parse_link(&format!(" {link}\n")).unwrap();
        assert_eq!((l.home.as_str(), l.from_epoch, l.chat.to_string()), ("us", 3, chat));
        let seed = Secret::take(&mut [1; 32]);
        assert_eq!(l.key.public(), SigningKey::from_seed(&seed).public());
        for n in 0..link.len() {
            assert!(parse_link(&link[..n]).is_none(), "{n}");
        }
        assert!(parse_link(&format!("{link}:x")).is_none());
    }
}
