//! The operations that submit signed statements about chats.
//!
//! A quorum vouches for a statement, the shard commits it, and only then do custodians store it. So
//! an honest home never relays two with the same number, and no liar can get one refused.
//! The client need not trust the home: it counts the custodians' signed acknowledgements.

use crate::access;
use crate::deletion::await_hand_over;
use crate::error::{Result, invalid, no_chat, not_done, rejected};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::operations::members::{check_next, require_member, require_visible_tip};
use crate::relay::{Purpose, adopt_lost, collect, relay_chat_statement, relay_tip};
use quorate_authz::grant::GrantAction;
use quorate_authz::membership::{self, ChatChange, ChatPayload};
use quorate_core::types::{ChatId, StatementHash};
use quorate_home::Command;
use quorate_home::command::{ChatStatement, Reply};
use quorate_protocol::api::{StatementAcks, SubmitChatStatement};
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::{ChainId, StatementRefused, Vouched, Voucher};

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
        let statement = leader.cx.admit_statement(&self.body.statement)?;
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
        let command = |vouchers| {
            let (deployment, statement) = (leader.cx.config.deployment, statement.clone());
            Command::ChatStatement(ChatStatement {
                deployment,
                statement,
                account: s.account,
                device: who.public,
                vouchers,
            })
        };
        // A later number is checked in its turn, when its predecessor may have arrived.
        let newest = visible_tip()?.number;
        if s.number <= newest {
            check_locally(leader, &chat, &command(Vec::new())).await?;
        }
        // No admin could stop a former member from repeating its old statements in a public chat.
        if s.number < newest {
            require_member(leader, &s)?;
        }
        if s.change == ChatChange::Leave && s.number > newest {
            await_hand_over(&leader.cx, &leader.shard).await?;
        }
        let _place = leader.locks.signers.get((chat, s.account)).lock_owned().await;
        // A custodian can make its own users' turns slow, so an admin's removal waits for none.
        let _turn = match s.change.restricts() && s.change != ChatChange::Leave {
            true => None,
            false => Some(leader.locks.chats.get(chat).lock_owned().await),
        };
        let tip = visible_tip()?;
        check_locally(leader, &chat, &command(Vec::new())).await?;
        let vouchers = match s.number > tip.number {
            true => Box::pin(collect_vouchers(leader, &s, statement.clone().into())).await?,
            false => Vec::new(),
        };
        let mut relayed = leader.data_keys.chains.get(chat).lock_owned().await;
        let signers = vouchers.iter().map(|voucher| voucher.tip.custodian.clone()).collect();
        if !leader.cx.current_policy().satisfied_by(&signers) && s.number > visible_tip()?.number {
            return Err(not_done("the statement's number has become free again"));
        }
        // An epoch that is being opened has the expiry of the former timer.
        let no_opening = match s.change {
            ChatChange::SetTimer { .. } => {
                Some(leader.data_keys.openings.chats.get(chat).lock_owned().await)
            }
            _ => None,
        };
        let (index, reply) = leader.shard.propose(command(vouchers)).await?;
        drop(no_opening);
        match reply {
            Reply::Chained { .. } => {}
            Reply::NotFound => return Err(no_chat(&chat)),
            other => return Err(rejected("statement", other)),
        }
        let mut replies =
            relay_chat_statement(&leader.access, (chat, s.number), &mut relayed).await?;
        drop(relayed);
        if let Some(challenge) = self.query.challenge
            && replies.acks().next().is_some()
        {
            let (purpose, statement) = (Purpose::Confirm(challenge), statement.into());
            replies = Box::pin(collect(&leader.cx, purpose, ChainId::Chat(chat), &statement)).await;
        }
        Ok((index, replies.into_reply(&leader.cx.active_policy(), s.change.gives_access())?))
    }
}

/// Returns a quorum's vouchers for a chat's next statement.
///
/// It returns fewer only if the number is taken by now. The shard's refusal then gives a removal
/// precedence for the next one.
async fn collect_vouchers(
    leader: &Leader,
    s: &membership::ChatStatement,
    statement: Vouched,
) -> Result<Vec<Voucher>> {
    let mut relayed = leader.data_keys.chains.get(s.chat).lock_owned().await;
    relay_tip(&leader.access, s.chat, &mut relayed).await?;
    drop(relayed);
    let asked = collect(&leader.cx, Purpose::Vouch, ChainId::Chat(s.chat), &statement);
    let (checked, allowed) = futures::join!(asked, check_next(leader, s));
    allowed?;
    adopt_lost(&leader.access, s.chat, &checked).await?;
    let policy = leader.cx.current_policy();
    let is_taken = s.number <= leader.shard.chat(&s.chat)?.summary.tip.number;
    if !is_taken && !policy.satisfied_by(&checked.accepted()) {
        // Officers may have discarded the tip after it was relayed.
        if checked.is_refused_for_good() && s.number > 1 {
            let mut relayed = leader.data_keys.chains.get(s.chat).lock_owned().await;
            let tip = relay_chat_statement(&leader.access, (s.chat, s.number - 1), &mut relayed);
            if tip.await?.is_refused_for_good() {
                let reason = "the custodians have discarded several of this home's statements; \
                              create a new chat, or have the home restored from before the fork";
                let code = StatementCode::Forked;
                return Err(StatementRefused { code, reason: reason.into(), have: None }.into());
            }
        }
        return Err(checked.into_error(&policy));
    }
    Ok(checked.vouchers().cloned().collect())
}

/// Fails if the shard would refuse a statement. It asks no custodian, and commits nothing.
async fn check_locally(leader: &Leader, chat: &ChatId, command: &Command) -> Result<()> {
    match leader.shard.refusal(command).await? {
        None => Ok(()),
        Some(Reply::NotFound) => Err(no_chat(chat)),
        Some(refusal) => Err(rejected("statement", refusal)),
    }
}
