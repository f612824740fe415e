//! Changes of a chat's members and of its timer.

use super::{ChatAccess, Client, Failure, Signer};
use crate::cluster::quorum::Quorum;
use quorate_authz::membership::ChatChange;
use quorate_authz::standing::Role;
use quorate_client::operation::PageLimit;
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::{ListMembers, MembersQuery, PostStatement, SubmitChatStatement};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Add,
    Remove,
}

impl Client {
    /// Sets a chat's timer. It succeeds once a custodian has the statement, which then stays.
    pub async fn set_timer(
        &mut self,
        access: &ChatAccess,
        ttl_s: Option<u32>,
    ) -> Result<(), Failure> {
        let client = self.0.with_signer(access.signer.clone());
        match client.set_timer(access.id, ttl_s).await?.1.acks.is_empty() {
            true => Err(Failure::unknown("no custodian accepted the timer".to_owned())),
            false => Ok(()),
        }
    }

    /// Signs and submits a membership change for `who`.
    ///
    /// It succeeds once a blocking set of custodians has accepted it. An addition also needs an
    /// authorised set. With fewer acknowledgements, the outcome is unknown.
    pub async fn change_members(
        &mut self,
        access: &ChatAccess,
        change: Change,
        who: &Signer,
        quorum: &Quorum,
    ) -> Result<(), Failure> {
        let query = MembersQuery { after: None, limit: PageLimit(1) };
        let tip = self.call(access, &ListMembers { chat: access.id, query }).await;
        // Nothing was submitted yet.
        let tip = tip.map_err(Failure::without_effect)?;
        let account = who.account();
        let signed = match change {
            Change::Add => {
                ChatChange::Add { account, role: Role::Member, from_epoch: 0, history: true }
            }
            Change::Remove => ChatChange::Remove { account },
        };
        let statement =
            access.signer.chat_statement(access.id, (tip.number, tip.hash), signed, None);
        let body = PostStatement { statement: Statement::from(&statement) };
        let reply = self
            .call(access, &SubmitChatStatement { chat: access.id, query: Default::default(), body })
            .await?;
        let own = (tip.number + 1, hex::encode(statement.hash()));
        let acks = reply.acks.iter().filter(|a| (a.number, &a.hash) == (own.0, &own.1));
        let accepted: BTreeSet<&str> = acks.map(|a| a.custodian.as_str()).collect();
        let opens = change == Change::Remove || quorum.satisfied(&accepted);
        match quorum.blocked(&accepted) && opens {
            true => Ok(()),
            false => Err(Failure::unknown(format!("only {accepted:?} accepted it"))),
        }
    }
}
