//! The operations that submit signed statements about chats.
//!
//! The shard commits a chat's statement first, so an honest home never relays two with the same
//! number. The client need not trust the home: it counts the custodians' signed acknowledgements.

use crate::access;
use crate::access::directory::reserve_signer;
use crate::deletion::await_hand_over;
use crate::error::{Result, invalid, no_chat, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::operations::members::{require_member, require_visible_tip, reserve_inviter};
use crate::relay::{broadcast, conclude, confirm_or_undo_tip, end_if_orphaned, require_account};
use quorate_authz::chain::STATEMENT_AGE_MS_MAX;
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::GrantAction;
use quorate_authz::membership::{ChatChange, ChatPayload};
use quorate_core::types::{ChatId, PublicKey, StatementHash};
use quorate_home::Command;
use quorate_home::command::{ChatStatement, Reply, UndoStatement};
use quorate_protocol::api::{StatementAcks, SubmitChatStatement};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{ChainId, StatementRefused};
use std::collections::BTreeSet;

/// Age limit for a chat's next statement, well below the custodians' limit.
///
/// A statement that becomes too old on its way is accepted by only some custodians. The home can
/// then neither complete nor undo it.
const NEW_STATEMENT_AGE_MS_MAX: u64 = STATEMENT_AGE_MS_MAX / 2;

impl LeaderOperation for SubmitChatStatement {
    type Reply = StatementAcks;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let chat = self.chat;
        // A joining account is not a member yet. Check its device; the statement proves the rest.
        let who = access::admit(&leader.access, &leader.caller, GrantAction::Read, None).await?;
        let statement = Envelope::from(&self.body.statement);
        let s = match statement.read("chat statement") {
            Ok(ChatPayload::Statement(s)) if s.chat == chat => s,
            Ok(ChatPayload::Statement(s)) => {
                return Err(invalid(format!("the statement is about chat {}", s.chat)));
            }
            Ok(ChatPayload::Genesis(_)) => {
                return Err(invalid("submit a genesis by creating the chat at /v1/chats"));
            }
            Err(e) => return Err(invalid(format!("malformed statement: {e}"))),
        };
        // Custodians and backups have the chat's statements, and must not act in a signer's name.
        if (s.account, s.device) != (who.account(), who.device()) {
            let reason = "the statement and the grant are signed by different devices".into();
            return Err(
                StatementRefused { code: StatementCode::OtherSigner, reason, have: None }.into()
            );
        }
        let hash = StatementHash(statement.hash());
        let visible_tip = || {
            let tip = leader.shard.chat(&chat)?.summary.tip;
            // An account that has just left must be able to repeat that statement.
            if hash == tip.hash { Ok(tip) } else { require_visible_tip(leader, &s).map(|()| tip) }
        };
        let command = |device| {
            let (deployment, statement) = (leader.cx.config.deployment, statement.clone());
            Command::ChatStatement(ChatStatement {
                deployment,
                statement,
                account: s.account,
                device,
            })
        };
        // A later number is checked after the tip is confirmed, because that can undo the tip.
        let newest = visible_tip()?.number;
        if s.number <= newest {
            check_locally(leader, &chat, &command(who.public)).await?;
        }
        // No admin could stop a former member from repeating its old statements in a public chat.
        if s.number < newest {
            require_member(leader, &s)?;
        }
        if s.change == ChatChange::Leave && s.number > newest {
            await_hand_over(&leader.cx, &leader.shard).await?;
        }
        // Otherwise a member could fill the queue, and so delay its own removal.
        let _place = leader.locks.signers.get((chat, s.account)).lock_owned().await;
        let mut confirmed = leader.data_keys.chains.get(chat).lock_owned().await;
        let tip = visible_tip()?;
        let mut behind = BTreeSet::new();
        // Only one statement can be undone, so the previous one must be confirmed first.
        if s.number > tip.number {
            behind = confirm_or_undo_tip(&leader.access, &chat, &mut confirmed).await?;
            if leader.cx.clock.wall().saturating_sub(s.at_ms) > NEW_STATEMENT_AGE_MS_MAX {
                let minutes = NEW_STATEMENT_AGE_MS_MAX / 60_000;
                let reason = format!("the statement is over {minutes} minutes old; sign it again");
                return Err(
                    StatementRefused { code: StatementCode::BadDate, reason, have: None }.into()
                );
            }
        }
        check_locally(leader, &chat, &command(who.public)).await?;
        let is_charged = s.number > tip.number && s.is_charged(&statement);
        let signer = reserve_signer(&leader.cx, s.account, s.device, hash, is_charged, &behind);
        let inviter = reserve_inviter(leader, &s, hash, tip.number, &behind);
        let added = async {
            match s.change {
                ChatChange::Add { account, .. } | ChatChange::AddBot { account, .. }
                    if s.number > tip.number =>
                {
                    require_account(&leader.cx, account).await
                }
                _ => Ok(()),
            }
        };
        let (signer, (), ()) = futures::try_join!(signer, inviter, added)?;
        // An epoch that is being opened has the expiry of the former timer.
        let no_opening = match s.change {
            ChatChange::SetTimer { .. } => {
                Some(leader.data_keys.openings.chats.get(chat).lock_owned().await)
            }
            _ => None,
        };
        let (index, reply) = leader.shard.propose(command(PublicKey(signer.public))).await?;
        drop(no_opening);
        let (hash, repeated) = match reply {
            Reply::Chained { hash, repeated, .. } => (hash, repeated),
            Reply::NotFound => return Err(no_chat(&chat)),
            other => return Err(rejected("statement", other)),
        };
        let replies = broadcast(&leader.access, ChainId::Chat(chat), &statement).await;
        if !repeated || s.number == tip.number {
            conclude(
                &leader.cx,
                UndoStatement { chat, number: s.number, hash },
                &replies,
                &mut confirmed,
            )
            .await?;
        }
        if replies.is_stored_anywhere() {
            end_if_orphaned(&leader.cx, chat).await?;
        }
        Ok((index, replies.into_reply(&leader.cx.active_policy(), s.change.gives_access())?))
    }
}

/// Fails if the shard would refuse a statement. It asks no custodian, and commits nothing.
async fn check_locally(leader: &Leader, chat: &ChatId, command: &Command) -> Result<()> {
    match leader.shard.refusal(command).await? {
        None => Ok(()),
        Some(Reply::NotFound) => Err(no_chat(chat)),
        Some(refusal) => Err(rejected("statement", refusal)),
    }
}
