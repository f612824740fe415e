//! Changes of a chat's members.

use super::{Client, Failure, Room, Wallet};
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
    /// Signs and submits a membership change for `who`.
    ///
    /// It succeeds once a blocking set of custodians has accepted it. An addition also needs an
    /// authorised set. With fewer acknowledgements, the outcome is unknown.
    pub async fn change_members(
        &mut self,
        room: &Room,
        change: Change,
        who: &Wallet,
        quorum: &Quorum,
    ) -> Result<(), Failure> {
        let query = MembersQuery { after: None, limit: PageLimit(1) };
        let tip = self.call(room, &ListMembers { chat: room.id, query }).await;
        // Nothing was submitted yet.
        let tip = tip.map_err(Failure::before)?;
        let account = who.account();
        let signed = match change {
            Change::Add => ChatChange::Add { account, role: Role::Member, from_epoch: 0 },
            Change::Remove => ChatChange::Remove { account },
        };
        let statement = room.wallet.chat_statement(room.id, (tip.number, tip.hash), signed, None);
        let body = PostStatement { statement: Statement::from(&statement) };
        let reply = self.call(room, &SubmitChatStatement { chat: room.id, body }).await?;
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
