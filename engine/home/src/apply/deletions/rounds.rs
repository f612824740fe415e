//! Counts each epoch's rounds, which end the mandates of finished deletions.
//!
//! A mandate opens a key whose round is at most the one that its statement names. So a key must
//! have a higher round than each statement that it covers, and no higher one than any other.
//!
//! A statement that is carried out later holds the round back: new keys keep the old round, so that
//! the statement can still open them. Otherwise an edit would close the key to a pending deletion,
//! or to the deletion of a seen object. Pending deletions have a second round, so that their day of
//! waiting keeps no other mandate alive.
//!
//! So a finished statement can open a new key in two cases: while the timer of a seen object runs
//! in its epoch, or if it was pending and another deletion there still is. The home replaces that
//! key again afterwards. `docs/reasons.md` has the rejected alternatives.

use crate::apply::context::Context;
use crate::deletion::read::replaced_epochs;
use crate::deletion::rows::RekeyRow;
use crate::read;
use crate::rows::{KvResult, table};
use quorate_authz::deletion::Mandate;
use quorate_core::planted::{Fault, planted};
use quorate_core::types::{ChatId, EpochNo, KeyTerms, Round, StatementHash};
use quorate_protocol::peer::KeyRef;

/// No clock or statement raises a round beyond this, so that it can always grow by one.
const ADOPTED_ROUND_MAX: Round = 1 << 52;

/// Begins the next round, and fixes the terms and the removals of the key that replaces `key`.
pub(super) fn begin_next(cx: &mut Context<'_>, key: &KeyRef) -> KvResult<()> {
    let Some((epoch, old)) = read::epoch_of(cx.kv, key)? else { return Ok(()) };
    let row = cx.rekey(&key.chat, epoch)?;
    // With the time, a restored home passes the rounds of the statements that it has lost.
    let raised_round = (row.round() + 1).max(cx.now.min(ADOPTED_ROUND_MAX));
    let mut rounds = [raised_round; 2];
    for (is_pending, round) in (0u8..).zip(&mut rounds) {
        let lowest = table::WAITING_ROUND.under((key.chat, epoch, is_pending)).keys(cx.kv, 1)?;
        *round = lowest.first().map_or(raised_round, |(.., held, _)| raised_round.min(*held));
    }
    let [round, pending_round] =
        if planted(Fault::RoundKept) { [old.terms.round; 2] } else { rounds };
    let next_terms = Some(KeyTerms { round, pending_round, ..old.terms });
    cx.put_rekey(
        &key.chat,
        epoch,
        &RekeyRow { raised_round, listed: row.removals, next_terms, ..row },
    )
}

/// Keeps new keys open to a statement that is carried out later.
pub fn hold(cx: &mut Context<'_>, mandate: &Mandate) -> KvResult<()> {
    waiting_rows(mandate).try_for_each(|key| table::WAITING_ROUND.insert(cx.kv, key))
}

/// Reverses [`hold`].
pub fn release(cx: &mut Context<'_>, mandate: &Mandate) -> KvResult<()> {
    waiting_rows(mandate).try_for_each(|key| table::WAITING_ROUND.delete(cx.kv, key))
}

fn waiting_rows(
    mandate: &Mandate,
) -> impl Iterator<Item = (ChatId, EpochNo, u8, Round, StatementHash)> {
    let (d, hash) = (mandate.deletion(), mandate.id());
    replaced_epochs(d).map(move |(epoch, round)| (d.chat, epoch, u8::from(d.pending), round, hash))
}

/// Takes over the rounds of a statement that a restore repeats, so that the next key ends it.
pub fn adopt(cx: &mut Context<'_>, mandate: &Mandate) -> KvResult<()> {
    let d = mandate.deletion();
    for (epoch, round) in replaced_epochs(d) {
        if read::current_key(cx.kv, &d.chat, epoch)?.is_some() {
            let row = cx.rekey(&d.chat, epoch)?;
            let raised_round = row.raised_round.max(round.min(ADOPTED_ROUND_MAX));
            cx.put_rekey(&d.chat, epoch, &RekeyRow { raised_round, ..row })?;
        }
    }
    Ok(())
}
