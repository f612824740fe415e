//! Reads a chat as one account gets it.

use super::Shard;
use crate::error::{Result, denied, no_chat};
use quorate_authz::grant::GrantRefusal;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId};
use quorate_home::read;
use quorate_home::view::View;

impl Shard {
    /// Like [`Self::view`], with the view of a reader. Refuses one that was removed since its admission.
    pub fn view_as<T>(
        &self,
        (chat, reader): (&ChatId, &AccountId),
        mut work: impl FnMut(&dyn KvRead, View<'_>) -> Result<T, KvError>,
    ) -> Result<T> {
        self.view(|kv| {
            let view = View::of(kv, chat, reader)?;
            if !view.is_outside() {
                return work(kv, view).map(Ok);
            }
            Ok(Err(match read::chat(kv, chat)? {
                Some(row) if row.next > 0 => denied(GrantRefusal::NotMember),
                _ => no_chat(chat),
            }))
        })?
    }
}
