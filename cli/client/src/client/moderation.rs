//! Blocks and bans. Only the home enforces them, so no custodian confirms them.

use super::{Client, ClientError};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::MembersQuery;
use quorate_protocol::api::moderation::{
    BanAccount, BlockAccount, Blocks, BlocksQuery, ListBans, ListBlocks, UnbanAccount,
    UnblockAccount,
};

impl Client {
    /// Keeps an account from writing to this one in dialogues, and from adding it to chats.
    pub async fn block(&self, account: AccountId) -> Result<(), ClientError> {
        self.call(&BlockAccount { account }).await.map(drop)
    }

    /// Ends a block, if there is one.
    pub async fn unblock(&self, account: AccountId) -> Result<(), ClientError> {
        self.call(&UnblockAccount { account }).await.map(drop)
    }

    /// Lists the accounts that this one has blocked.
    pub async fn blocks(&self) -> Result<Blocks, ClientError> {
        let (client, mut all) = (self.collector(), Blocks::default());
        loop {
            let page = client.call(&ListBlocks { query: BlocksQuery { after: all.next } }).await?;
            all.accounts.extend(page.accounts);
            all.incomplete.extend(page.incomplete);
            all.next = page.next;
            if all.next.is_none() {
                return Ok(all);
            }
        }
    }

    /// Keeps an account from writing in a chat, and from joining it. A member can still read.
    pub async fn ban(&self, chat: ChatId, account: AccountId) -> Result<(), ClientError> {
        self.call(&BanAccount { chat, account }).await.map(drop)
    }

    /// Lifts a ban, if there is one.
    pub async fn unban(&self, chat: ChatId, account: AccountId) -> Result<(), ClientError> {
        self.call(&UnbanAccount { chat, account }).await.map(drop)
    }

    /// Lists one page of banned accounts, from just before this id or start of an id.
    pub async fn bans_from(
        &self,
        chat: ChatId,
        prefix: &str,
    ) -> Result<Vec<AccountId>, ClientError> {
        let digits = String::from_iter(prefix.chars().filter(char::is_ascii_hexdigit).take(32));
        let after = format!("{:0<64}", digits.to_ascii_lowercase()).parse().ok();
        let query = MembersQuery { after, ..MembersQuery::default() };
        Ok(self.call(&ListBans { chat, query }).await?.accounts)
    }

    /// Lists all banned accounts of a chat.
    pub async fn bans(&self, chat: ChatId) -> Result<Vec<AccountId>, ClientError> {
        let (client, mut all, mut after) = (self.collector(), Vec::new(), None);
        loop {
            let query = MembersQuery { after, ..MembersQuery::default() };
            let page = client.call(&ListBans { chat, query }).await?;
            all.extend(page.accounts);
            if page.next <= after {
                return Ok(all);
            }
            after = page.next;
        }
    }
}
