//! Erases who did what, before it is 365 days old.
//!
//! An entry's disclosed fields name the accounts and chats whose rows it wrote. They serve as the
//! index by age for those rows.

use crate::apply::release::prune;
use crate::apply::{Draft, Run};
use crate::command::reply::Effect;
use crate::state::audits::{FIELDS_KEEP_MS, entry_time, fields_kept_from};
use crate::state::rows::{self, FIELDS_KEPT, GRANT, GRANT_AGE, MANDATE, MANDATE_AGE};
use crate::state::{budget, erasure, memberships};
use quorate_core::types::kv::KvError;
use quorate_core::types::{AccountId, ChatId, WallMs};
use quorate_log::{DisclosedField, DisclosedKind};

/// Limit for the entries of one command.
const ENTRIES_MAX: u64 = 2048;
/// A row's time can be this much later than the entry that wrote it, as a mandate's end is.
const ROW_LEAD_MS: u64 = 2 * 24 * 60 * 60 * 1000;

impl Run<'_> {
    pub(in crate::apply) fn expire_fields(
        &mut self,
        draft: &mut Draft<'_>,
    ) -> Result<Effect, KvError> {
        let (mut next, now_ms) = (fields_kept_from(self.kv)?, draft.time_ms());
        let end = draft.entry.index.min(next + ENTRIES_MAX);
        while next < end && entry_time(self.kv, next)? + FIELDS_KEEP_MS <= now_ms {
            let fields = quorate_log::openings(self.kv, next)?;
            if !fields.is_empty() {
                self.forget_subjects(&fields, now_ms)?;
                quorate_log::erase_openings(self.kv, next, None)?;
            }
            next += 1;
        }
        draft.entry.number = Some(next);
        rows::put(self.kv, &[FIELDS_KEPT], &next)?;
        Ok(Effect::Done)
    }

    /// Removes the old rows about these accounts and this chat that no decision needs any more.
    fn forget_subjects(
        &mut self,
        fields: &[DisclosedField],
        now_ms: WallMs,
    ) -> Result<(), KvError> {
        let before_ms = now_ms - FIELDS_KEEP_MS + ROW_LEAD_MS;
        let values = |kind| fields.iter().filter(move |f| f.kind == kind).map(|f| f.value.0);
        // Entries about members and holds name one chat.
        let chat = values(DisclosedKind::Chat).next().map(ChatId);
        for account in values(DisclosedKind::Account).map(AccountId) {
            budget::forget_account(self.kv, &account, before_ms)?;
            if let Some(chat) = &chat {
                memberships::forget(self.kv, (&account, chat), before_ms)?;
            }
        }
        if let Some(chat) = &chat
            && erasure::hold(self.kv, chat, now_ms)?.is_none()
        {
            self.kv.delete(&rows::hold_key(chat))?;
        }
        prune(self.kv, GRANT, GRANT_AGE, before_ms)?;
        prune(self.kv, MANDATE, MANDATE_AGE, before_ms)
    }
}
