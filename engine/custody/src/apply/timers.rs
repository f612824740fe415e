//! Checks the expiry of a new share against the timer in its chat's chain.
//!
//! If only the home knew the timer, it could split keys that never expire, or let the keys of a
//! chat without a timer expire. The share's epoch chooses the timer. A date or a position in the
//! chain would not do, because the home could claim an older one.
//!
//! A share that does not fit is refused, and the home may send it again. The custodian never
//! corrects the expiry, because one that lags behind would then destroy a key that must stay.
//!
//! An epoch may differ from the timer only for an edit or a deletion that a member has signed.
//! Edits are not in the chain, because the chain stays for ever and would show who edited when.

use super::Run;
use crate::command::StoreItem;
use crate::state::erasure::verify_deletion;
use crate::state::{chains, epochs, tables};
use quorate_authz::membership::{ADMIN_KEY_MS_MAX, SignedTimer};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{ChatId, EpochNo, HomeId, KeyEpoch, PROFILE_EPOCH, WallMs};

/// Earlier timers that are searched for the one of an old epoch.
const EARLIER_TIMERS_MAX: usize = 64;
/// Keys of an epoch that are searched for one with the same expiry.
const EPOCH_KEYS_MAX: usize = 64;
/// Epochs that one statement exempts. A write that loses a race needs another one.
const EXEMPT_EPOCHS_MAX: usize = 8;
/// Statements of a chat whose exemptions are counted. Older ones exempt nothing.
const EXEMPTIONS_MAX: usize = 64;

impl Run<'_> {
    /// Returns whether the share may have its expiry, and counts an exemption that it needs.
    pub(super) fn admit_expiry(
        &mut self,
        home: &HomeId,
        item: &StoreItem,
        now_ms: WallMs,
    ) -> Result<bool, KvError> {
        // A blocking set has confirmed each genesis, so the other custodians enforce the timer.
        let Some(chat) = chains::chat(self.kv, &item.chat)? else { return Ok(true) };
        let epoch = match item.epoch {
            KeyEpoch::Content(PROFILE_EPOCH) => return Ok(item.expires_ms.is_none()),
            KeyEpoch::Content(epoch) => epoch,
            KeyEpoch::Admin(_) => {
                let latest_ms = now_ms.saturating_add(ADMIN_KEY_MS_MAX);
                return Ok(item.expires_ms.is_some_and(|at_ms| at_ms <= latest_ms));
            }
        };
        let mut timer = chat.timer;
        for _ in 0..EARLIER_TIMERS_MAX {
            let Some(later) = timer.filter(|timer| epoch < timer.from_epoch) else { break };
            let before = tables::CHAT_UNDO.get(self.kv, (item.chat, later.number))?;
            timer = before.and_then(|before| before.summary.timer);
        }
        let Some(timer) = timer else { return Ok(item.expires_ms.is_none()) };
        if timer.allows(item.expires_ms, now_ms) || replaces_equal_key(self.kv, home, item)? {
            return Ok(true);
        }
        match self.exempting_deletion_ms(home, item, &timer, now_ms)? {
            Some(signed_ms) => self.exempt(home, (&item.chat, epoch), signed_ms),
            None => Ok(false),
        }
    }

    /// Returns the date of the share's statement, if that is a valid edit or deletion in its chat.
    fn exempting_deletion_ms(
        &self,
        home: &HomeId,
        item: &StoreItem,
        timer: &SignedTimer,
        now_ms: WallMs,
    ) -> Result<Option<WallMs>, KvError> {
        let Some(statement) = &item.exemption else { return Ok(None) };
        let shown = (self.custody.deployment.as_ref(), home, now_ms);
        let Ok(valid) = verify_deletion(self.kv, &*self.custody.standings, shown, statement)?
        else {
            return Ok(None);
        };
        let d = valid.mandate.deletion();
        let fits =
            d.chat == item.chat && !d.epochs.is_empty() && timer.at_ms < d.recordable_until_ms();
        Ok(fits.then_some(d.at_ms))
    }

    /// Counts the epoch for the statement of this date. Returns false if that is used up.
    fn exempt(
        &mut self,
        home: &HomeId,
        (chat, epoch): (&ChatId, EpochNo),
        signed_ms: WallMs,
    ) -> Result<bool, KvError> {
        let mut all = tables::EXEMPTIONS.get(self.kv, (chat, home))?.unwrap_or_default();
        all.entry(signed_ms).or_default().insert(epoch);
        if all.len() > EXEMPTIONS_MAX {
            all.pop_first();
        }
        if all.get(&signed_ms).is_none_or(|epochs| epochs.len() > EXEMPT_EPOCHS_MAX) {
            return Ok(false);
        }
        tables::EXEMPTIONS.put(self.kv, (chat, home), &all).map(|()| true)
    }
}

/// Whether the epoch has a key with the same expiry, which a successor has to keep.
fn replaces_equal_key(kv: &dyn KvRead, home: &HomeId, item: &StoreItem) -> Result<bool, KvError> {
    let epoch = item.epoch..=item.epoch;
    for stored in epochs::scan(kv, (home, &item.chat), epoch, EPOCH_KEYS_MAX, true)? {
        let row = tables::SHARE.get(kv, stored.key)?;
        if row.is_some_and(|row| row.expires_ms == item.expires_ms) {
            return Ok(true);
        }
    }
    Ok(false)
}
