//! Copies blocks from the account's home to homes that lack them, such as one that joined later.
//!
//! Homes have no connections to each other, so only a device can do that. It copies from no other
//! home and lifts only its own copies, so that a hostile one can neither invent nor end blocks.
//!
//! Custodians could pass blocks on, but they would then learn who blocks whom.

use super::{Homes, MissingHomes};
use crate::client::{Client, Inbox};
use crate::exit::Failure;
use futures::future::{join_all, try_join_all};
use quorate_core::types::{AccountId, HomeId};
use quorate_platform::join_few;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long copying may delay an inbox.
const COPY_WAIT: Duration = Duration::from_secs(5);
const COPIES_AT_ONCE: usize = 16;

impl Homes {
    /// Ends a block at all homes, and returns those that may still have it.
    pub async fn unblock(&self, account: AccountId) -> Result<MissingHomes, Failure> {
        let lift = |client: Client| async move { client.unblock(account).await };
        let mut missing = self.ask_all(lift).await?.missing;
        if self.has_several() {
            // Another device may have copied the block again before the account's home lifted it.
            missing.extend(self.ask_all(lift).await?.missing);
        }
        Ok(missing)
    }

    /// Copies blocks to the homes in `inboxes`, and reads the inbox again where that changed any.
    ///
    /// A failure does not cost the user the inbox. The next call copies what is left.
    pub(super) async fn copy_blocks(&self, inboxes: &mut BTreeMap<HomeId, Inbox>) {
        if inboxes.len() > 1 {
            let _ = tokio::time::timeout(COPY_WAIT, Box::pin(self.copy_to_all(inboxes))).await;
        }
    }

    async fn copy_to_all(&self, inboxes: &mut BTreeMap<HomeId, Inbox>) -> Result<(), Failure> {
        let own = self.own_name().await?;
        if !inboxes.contains_key(&own) {
            return Ok(());
        }
        let source = self.at(&own)?;
        let blocked = BTreeSet::from_iter(source.blocks().await?.accounts);
        let mut copies = Vec::new();
        for (home, inbox) in inboxes {
            if *home != own && !blocked.is_empty() {
                copies.push(self.copy_to(home, (&source, &blocked), inbox));
            }
        }
        join_few(copies).await.into_iter().collect()
    }

    async fn copy_to(
        &self,
        home: &HomeId,
        (source, blocked): (&Client, &BTreeSet<AccountId>),
        inbox: &mut Inbox,
    ) -> Result<(), Failure> {
        let client = self.at(home)?;
        let known = BTreeSet::from_iter(client.blocks().await?.accounts);
        let lacking = Vec::from_iter(blocked.difference(&known).copied());
        for accounts in lacking.chunks(COPIES_AT_ONCE) {
            let copies = Vec::from_iter(accounts.iter().map(|account| client.block(*account)));
            let copied = join_all(copies).await;
            // Another device may have ended one of these blocks since the list was read.
            let still = BTreeSet::from_iter(source.blocks().await?.accounts);
            let mut lifts = Vec::new();
            for account in accounts {
                if !still.contains(account) {
                    lifts.push(client.unblock(*account));
                }
            }
            try_join_all(lifts).await?;
            copied.into_iter().collect::<Result<(), _>>()?;
        }
        if !lacking.is_empty() {
            // The home now hides the requests of these accounts.
            *inbox = self.inbox_at(client).await?;
        }
        Ok(())
    }
}
