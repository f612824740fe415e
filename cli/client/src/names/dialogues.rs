//! Chooses one dialogue with a person, if there are several without a title.
//!
//! Two people who begin their dialogue at once create two, possibly at different homes. Both then
//! use the one whose genesis has the earliest date, and among equals the lowest id. A genesis never
//! changes, so all clients agree without a message. The TypeScript SDK has the same rule.

use super::NameBook;
use crate::exit::Failure;
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::sync::InboxRow;
use quorate_protocol::code::ErrorCode;
use serde_json::Value;

/// The inbox has checked that the genesis belongs to the chat.
fn created_ms(row: &InboxRow) -> Option<u64> {
    serde_json::from_str::<Value>(row.genesis.as_ref()?).ok()?["genesis"]["created_ms"].as_u64()
}

impl NameBook {
    fn open_dialogues(&self, partner: AccountId) -> Vec<&InboxRow> {
        let rows = self.known.rows.values();
        rows.filter(|row| row.partner == Some(partner) && !row.partner_left).collect()
    }

    /// Returns the untitled dialogues with `partner` that can be used, the common one first.
    async fn untitled_dialogues(&mut self, partner: AccountId) -> Result<Vec<ChatId>, Failure> {
        let mut rows = self.open_dialogues(partner);
        rows.sort_by_cached_key(|row| (created_ms(row).unwrap_or(u64::MAX), row.chat));
        let mut chats = Vec::from_iter(rows.iter().map(|row| row.chat));
        self.load_titles(&chats).await?;
        chats.retain(|chat| self.known.cache.titles.get(chat).is_some_and(|t| t.text.is_empty()));
        let mut usable = Vec::new();
        for chat in chats {
            let client = match self.homes.of_chat(chat).await {
                // A home can invent a dialogue with an early date, but custodians do not confirm it.
                Err(e) if e.code == ErrorCode::from("unconfirmed_chat") => continue,
                client => client?,
            };
            if !client.is_being_deleted(chat).await? {
                usable.push(chat);
            }
        }
        Ok(usable)
    }

    /// Accepts all `chats`, so that the inbox shows their messages. Names then stand for the first.
    async fn settle_on_first(&mut self, chats: &[ChatId]) -> Result<(), Failure> {
        for chat in chats {
            if let Some(row) = self.known.rows.get_mut(chat).filter(|row| row.mark.is_none()) {
                self.homes.of_chat(*chat).await?.mark_read(*chat, 0).await?;
                row.mark = Some(0);
            }
        }
        self.known.superseded.extend(chats.iter().skip(1));
        Ok(())
    }

    /// Finds and accepts the untitled dialogue with `partner` that both people use.
    ///
    /// It also accepts the other untitled ones, so that none of their messages stays a request.
    pub async fn accept_dialogue(&mut self, partner: AccountId) -> Result<Option<ChatId>, Failure> {
        let chats = self.untitled_dialogues(partner).await?;
        self.settle_on_first(&chats).await?;
        Ok(chats.first().copied())
    }

    /// Like [`Self::accept_dialogue`], if the user has accepted one of several already.
    pub(super) async fn settle_dialogues(&mut self, partner: AccountId) {
        let open = self.open_dialogues(partner);
        if open.len() < 2 || open.iter().all(|row| row.mark.is_none()) {
            return;
        }
        // After a failure, the name stands for an only accepted dialogue, or is ambiguous.
        let Ok(chats) = self.untitled_dialogues(partner).await else { return };
        if chats.iter().any(|chat| self.known.rows[chat].mark.is_some()) {
            self.settle_on_first(&chats).await.ok();
        }
    }

    /// Returns the accepted dialogues with `partner` that they have not left.
    ///
    /// Of those without a title, it returns only the one that both people use.
    pub async fn dialogues(&mut self, partner: AccountId) -> Vec<ChatId> {
        self.settle_dialogues(partner).await;
        let mut chats = self.accepted(|row| row.partner == Some(partner) && !row.partner_left);
        chats.retain(|chat| !self.known.superseded.contains(chat));
        chats
    }
}
