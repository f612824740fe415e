//! `quorate chat members|add|remove|role|leave|invite|join`.
//!
//! The device signs each change, and the home passes it on to every custodian. A change is done once
//! a blocking set of custodians has signed that they know it.

use crate::commands::Context;
use crate::commands::accounts::session::unverified;
use crate::output::{remark, table};
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatChange, ChatPayload, INVITE_LIFE_MS_MAX, Invite};
use quorate_authz::standing::Role;
use quorate_client::accounts::location::{self, keystores};
use quorate_client::accounts::{Acceptance, Keystore, TrustedCustodians, now_ms};
use quorate_client::client::{Client, ClientError};
use quorate_client::deployment::{Deployment, read_limited};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, ChatId, EpochNo, Outcome, PublicKey, Secret, StatementHash};
use quorate_net::pki::files::{self, Access};
use quorate_protocol::api::Members;
use quorate_protocol::api::registry::Statement;
use serde_json::{Value, json};
use std::io::Read;
use std::path::{Path, PathBuf};
use zeroize::{Zeroize, Zeroizing};

const MEMBERS_PER_PAGE: usize = 200;
/// How often a change is signed again because somebody else's came first.
const RACES_MAX: usize = 3;
/// First part of an invite's link.
const LINK: &str = "quorate-join";

#[derive(Debug, clap::Subcommand)]
pub enum MembersCommand {
    /// List a chat's members
    Members {
        /// The chat
        chat: ChatId,
    },
    /// Add somebody to a chat; needs the creator or an admin
    Add {
        #[command(flatten)]
        member: Member,
        /// Make them an admin
        #[arg(long)]
        admin: bool,
        /// First key epoch that they may read; 0 is the beginning
        #[arg(long, value_name = "EPOCH", default_value_t = 0)]
        from_epoch: EpochNo,
    },
    /// Remove somebody from a chat: custodians stop releasing keys to them
    Remove(Member),
    /// Make a member an admin, or an admin a member
    Role {
        #[command(flatten)]
        member: Member,
        /// New role
        #[arg(value_enum)]
        role: RoleArg,
    },
    /// Leave a chat
    Leave {
        /// The chat
        chat: ChatId,
    },
    /// Create a link that lets whoever has it join
    Invite {
        /// The chat
        chat: ChatId,
        /// How many may join with it
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        uses: u32,
        /// Days until it expires, at most 90
        #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=90))]
        days: u64,
        /// First key epoch that they may read; 0 is the beginning
        #[arg(long, value_name = "EPOCH", default_value_t = 0)]
        from_epoch: EpochNo,
        /// Revoke the invite with this key instead
        #[arg(long, value_name = "KEY", conflicts_with_all = ["uses", "days", "from_epoch"])]
        revoke: Option<PublicKey>,
    },
    /// Join a chat with an invite's link (- for standard input), or a public chat by its id
    Join {
        /// The link, or the chat
        link: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Member {
    /// The chat
    chat: ChatId,
    /// Account id, or a name on a local deployment
    account: String,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum RoleArg {
    /// Reads and writes
    Member,
    /// Also adds, removes and invites members
    Admin,
}

pub async fn run(command: MembersCommand, context: &Context) -> CommandResult {
    let deployment = context.deployment()?;
    let keystore = context.keystore(&deployment)?;
    let session = Session {
        known: deployment.known(context.global.trust.as_deref())?,
        pending: keystore.dir.join("pending"),
        client: deployment.client(Some(deployment.signer(&keystore)?))?,
        context,
    };
    let account = |member: &Member| account(&member.account, &deployment);
    match command {
        MembersCommand::Members { chat } => {
            let all = everyone(&session.client, &chat).await?;
            context.done(&all, || {
                let row = |m: &quorate_protocol::api::Member| {
                    [m.account.clone(), m.role.clone(), m.from_epoch.to_string()]
                };
                table(["account", "role", "reads from epoch"], all.members.iter().map(row))
            })
        }
        MembersCommand::Add { member, admin, from_epoch } => {
            let role = if admin { Role::Admin } else { Role::Member };
            let change = ChatChange::Add { account: account(&member)?, role, from_epoch };
            let text = format!("Added {} to the chat", member.account);
            session.change(member.chat, change, true, &text).await
        }
        MembersCommand::Remove(member) => {
            let change = ChatChange::Remove { account: account(&member)? };
            let text = format!("Removed {} from the chat", member.account);
            session.change(member.chat, change, false, &text).await
        }
        MembersCommand::Role { member, role } => {
            let (role, name) = match role {
                RoleArg::Member => (Role::Member, "a member"),
                RoleArg::Admin => (Role::Admin, "an admin"),
            };
            let change = ChatChange::SetRole { account: account(&member)?, role };
            let text = format!("Made {} {name} of the chat", member.account);
            session.change(member.chat, change, false, &text).await
        }
        MembersCommand::Leave { chat } => {
            session.change(chat, ChatChange::Leave, false, "Left the chat").await
        }
        MembersCommand::Invite { chat, revoke: Some(key), .. } => {
            let change = ChatChange::RevokeInvite { key };
            session.change(chat, change, false, "Revoked the invite").await
        }
        MembersCommand::Invite { chat, uses, days, from_epoch, revoke: None } => {
            session.invite(chat, uses, days, from_epoch).await
        }
        MembersCommand::Join { link } => session.join(&link).await,
    }
}

/// An account's id, or the account of a person on a local deployment.
fn account(text: &str, deployment: &Deployment) -> Result<AccountId, Failure> {
    if let Ok(id) = text.parse() {
        return Ok(id);
    }
    let next = "give the 64 hex characters that `quorate login` showed them";
    let Some(all) = keystores(deployment) else {
        let text: String = text.chars().take(80).collect();
        return Err(Failure::usage(format!("\"{text}\" is not an account id"), next));
    };
    location::check_name(text)?;
    if !Keystore::exists(&all.join(text)) {
        let what = format!("nobody called {text} is logged in to this deployment");
        return Err(Failure::usage(what, next));
    }
    Ok(Keystore::load(&all.join(text))?.account)
}

async fn everyone(client: &Client, chat: &ChatId) -> Result<Members, Failure> {
    let chat = chat.to_string();
    let mut all = client.members(&chat, None, MEMBERS_PER_PAGE).await?;
    while let Some(next) = all.next.take() {
        let page = client.members(&chat, Some(&next), MEMBERS_PER_PAGE).await?;
        all.members.extend(page.members);
        all.next = page.next.filter(|n| *n > next);
    }
    Ok(all)
}

/// Number and hash of the chat's newest statement, as the home says. If it lies, no custodian
/// accepts the next statement.
async fn tip(
    client: &Client,
    chat: &ChatId,
    joins: Option<&Joins<'_>>,
) -> Result<(u64, StatementHash), Failure> {
    let (number, hash) = match joins {
        None => {
            let page = client.members(&chat.to_string(), None, 1).await?;
            (page.number, page.hash)
        }
        // Only members can list members.
        Some(joins) => {
            let key = joins.invite.map(|key| PublicKey(key.public()));
            let head = client.chat_head(chat, key.as_ref()).await?;
            (head.number, head.hash)
        }
    };
    let hash = hash.parse().map_err(|e| {
        let what = format!("the home's answer about the chat cannot be read: {e}");
        let next = "check that client and home have the same version";
        Failure::new(Exit::Failed, "bad_answer", what, next)
    })?;
    Ok((number, hash))
}

/// Who signs is about to join, perhaps with an invite's key.
struct Joins<'a> {
    invite: Option<&'a SigningKey>,
}

struct Posted {
    tip: (u64, StatementHash),
    judged: Option<Acceptance>,
    refused: Vec<(String, String, String)>,
}

struct Session<'a> {
    client: Client,
    known: Option<TrustedCustodians>,
    /// Directory of statements that were posted and are not confirmed yet.
    pending: PathBuf,
    context: &'a Context,
}

impl Session<'_> {
    /// Posts `statement` and counts the custodians' answers. Until it is done it is kept, and the
    /// same command posts it again.
    async fn send(&self, chat: ChatId, statement: &Envelope) -> Result<Posted, ClientError> {
        let acks = self.client.chat_statement(&chat, statement).await?;
        let number = match statement.read("statement about a chat") {
            Ok(ChatPayload::Statement(s)) => s.number,
            _ => 0,
        };
        let tip = (number, StatementHash(statement.hash()));
        let judged = self.known.as_ref().map(|k| k.judge(ChainId::Chat(chat), tip, &acks));
        Ok(Posted { tip, judged, refused: acks.refused })
    }

    fn kept(&self, chat: &ChatId) -> PathBuf {
        self.pending.join(format!("{chat}.json"))
    }

    /// The pending change to `chat`, if it is this one.
    fn undone(&self, chat: &ChatId, change: &ChatChange) -> Option<Envelope> {
        let bytes = read_limited(&self.kept(chat)).ok()?;
        let statement = Envelope::from(&serde_json::from_slice::<Statement>(&bytes).ok()?);
        match statement.read("statement about a chat") {
            Ok(ChatPayload::Statement(s)) if s.chat == *chat && s.change == *change => {
                Some(statement)
            }
            _ => None,
        }
    }

    fn keep(&self, chat: &ChatId, statement: &Envelope) -> Result<(), Failure> {
        let path = self.kept(chat);
        let failed = |e: &dyn std::fmt::Display| {
            let e = std::io::Error::other(e.to_string());
            Failure::file("keep the statement in", &path, &e)
        };
        let text = serde_json::to_vec(&Statement::from(statement)).map_err(|e| failed(&e))?;
        files::make_dir(&self.pending)
            .and_then(|()| files::replace(&path, &text, Access::Public))
            .map_err(|e| failed(&e))
    }

    fn forget(&self, chat: &ChatId) {
        // A file that stays is compared with the next change, and posted again at worst.
        let _ = std::fs::remove_file(self.kept(chat));
    }

    /// Signs `change` as the chat's next statement and posts it; again if somebody else's came first.
    async fn post(
        &self,
        chat: ChatId,
        change: &ChatChange,
        joins: Option<Joins<'_>>,
    ) -> Result<Posted, Failure> {
        if let Some(statement) = self.undone(&chat, change) {
            // If it is refused now (too old, overtaken), a fresh one may be accepted.
            if let Ok(posted) = self.send(chat, &statement).await
                && posted.judged.as_ref().is_some_and(|j| !j.believed.is_empty())
            {
                return Ok(posted);
            }
            self.forget(&chat);
        }
        let person = self.client.signer().cloned().ok_or(ClientError::NoKeystore)?;
        let invite = joins.as_ref().and_then(|j| j.invite);
        let mut races = 0;
        loop {
            let at = tip(&self.client, &chat, joins.as_ref()).await?;
            let statement = person.chat_statement(chat, at, change.clone(), invite);
            self.keep(&chat, &statement)?;
            match self.send(chat, &statement).await {
                Err(ClientError::Problem(p)) if raced(&p.code) && races < RACES_MAX => races += 1,
                Err(e) if e.outcome() == Outcome::Unknown => return Err(e.into()),
                Err(e) => {
                    self.forget(&chat);
                    return Err(e.into());
                }
                Ok(posted) => return Ok(posted),
            }
        }
    }

    async fn change(
        &self,
        chat: ChatId,
        change: ChatChange,
        lets_in: bool,
        text: &str,
    ) -> CommandResult {
        let posted = self.post(chat, &change, None).await?;
        self.show(&chat, &posted, (change.name(), lets_in), text, json!({}))
    }

    fn show(
        &self,
        chat: &ChatId,
        posted: &Posted,
        (name, lets_in): (&str, bool),
        text: &str,
        mut value: Value,
    ) -> CommandResult {
        let Some(judged) = &posted.judged else {
            let mut what = format!("sent {name}, but cannot verify the custodians' signatures");
            for (custodian, code, reason) in &posted.refused {
                what += &format!("\n  {custodian} refused ({code}): {reason}");
            }
            return Err(unverified(what));
        };
        judged.must_be_done(name, lets_in)?;
        self.forget(chat);
        let by = &judged.believed;
        for (key, field) in [
            ("chat", json!(chat)),
            ("change", json!(name)),
            ("number", json!(posted.tip.0)),
            ("done", json!(true)),
            ("custodians", json!(by)),
        ] {
            value[key] = field;
        }
        self.context.show(&value, || format!("{text}\nConfirmed by {}", by.join(", ")))?;
        if !judged.unreachable.is_empty() {
            let names = judged.unreachable.join(", ");
            remark(format!("Could not reach {names}; they get the change from the others."));
        }
        Ok(Exit::Ok)
    }

    async fn invite(
        &self,
        chat: ChatId,
        uses: u32,
        days: u64,
        from_epoch: EpochNo,
    ) -> CommandResult {
        let key = SigningKey::generate(&mut rand::rng());
        let public = PublicKey(key.public());
        let life_ms = (days * 24 * 60 * 60 * 1000).min(INVITE_LIFE_MS_MAX);
        let invite = Invite { from_epoch, expires_ms: now_ms() + life_ms, uses };
        let change = ChatChange::Invite { key: public, invite };
        let posted = self.post(chat, &change, None).await?;
        // The link is the secret itself: it is shown once, on purpose, and kept nowhere.
        let seed = Zeroizing::new(hex::encode(key.seed().expose()));
        let link = format!("{LINK}:{chat}:{from_epoch}:{}", *seed);
        let text = format!(
            "Created an invite. Whoever has this link may join:\n{link}\nRevoke it with --revoke {public}"
        );
        let value = json!({"link": link, "key": public});
        self.show(&chat, &posted, (change.name(), true), &text, value)
    }

    async fn join(&self, given: &str) -> CommandResult {
        let mut text = Zeroizing::new(given.to_owned());
        if given == "-" {
            text.clear();
            let read = std::io::stdin().take(1_024).read_to_string(&mut text);
            read.map_err(|e| Failure::file("read", Path::new("standard input"), &e))?;
        }
        let link = parse_link(&text);
        if link.is_none() && text.starts_with(LINK) {
            let next = "copy all of it, as `quorate chat invite` showed it";
            return Err(Failure::usage("the link is incomplete", next));
        }
        let chat = match &link {
            Some(link) => link.chat,
            None => text.trim().parse::<ChatId>().map_err(|e| {
                Failure::usage(format!("{e}"), "give an invite's link, or the id of a public chat")
            })?,
        };
        let change = ChatChange::Join {
            invite: link.as_ref().map(|l| PublicKey(l.key.public())),
            from_epoch: link.as_ref().map_or(0, |l| l.from_epoch),
        };
        let joins = Joins { invite: link.as_ref().map(|l| &l.key) };
        let posted = self.post(chat, &change, Some(joins)).await?;
        self.show(&chat, &posted, (change.name(), true), "Joined the chat", json!({}))
    }
}

fn raced(code: &str) -> bool {
    matches!(code, "statement_fork" | "statement_behind")
}

struct Link {
    chat: ChatId,
    key: SigningKey,
    from_epoch: EpochNo,
}

fn parse_link(text: &str) -> Option<Link> {
    let mut parts = text.trim().split(':');
    if parts.next() != Some(LINK) {
        return None;
    }
    let chat = parts.next()?.parse().ok()?;
    let from_epoch = parts.next()?.parse().ok()?;
    let mut seed = [0u8; 32];
    let read = hex::decode_to_slice(parts.next()?, &mut seed);
    let key = SigningKey::from_seed(&Secret::take(&mut seed));
    seed.zeroize();
    read.ok()?;
    parts.next().is_none().then_some(Link { chat, key, from_epoch })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_whole_or_none() {
        let (chat, seed) = ("ab".repeat(32), "01".repeat(32));
        let link = format!("{LINK}:{chat}:3:{seed}");
        let l = parse_link(&format!(" {link}\n")).unwrap();
        assert_eq!((l.from_epoch, l.chat.to_string()), (3, chat));
        let seed = Secret::take(&mut [1; 32]);
        assert_eq!(l.key.public(), SigningKey::from_seed(&seed).public());
        for n in 0..link.len() {
            assert!(parse_link(&link[..n]).is_none(), "{n}");
        }
        assert!(parse_link(&format!("{link}:x")).is_none());
    }
}
