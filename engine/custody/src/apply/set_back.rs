//! Sets a log's time back, and then caps the dates that rows got from the false time.
//!
//! Whatever is dated later than the new time has really happened before it. So a wait that starts
//! again at the new time is never too short, and a bucket that refills from then on gains nothing.
//!
//! Not everything returns. Whatever expired by the false time stays gone, including kept deletion
//! statements and the counts of used grants. The jump has refilled the budgets, and signed dates
//! stay as they are.

use super::Run;
use super::decisions::{ActionResult, conclude, impossible};
use crate::command::Cosigned;
use crate::command::reply::Effect;
use crate::leader::time::OFF_MS_MAX;
use crate::state::erasure::pending_deletions::PERIOD_KEPT_MS;
use crate::state::erasure::timers::ERASURE_TIMER_MS;
use crate::state::log::waiting::{waiting, witnesses};
use crate::state::retention::TimeIndex;
use crate::state::rows::{PendingRow, SetBackRow, TombstoneCause};
use crate::state::tables;
use quorate_authz::budget::HOUR_MS;
use quorate_authz::officers::{Action, HOLD_MS, MOVE_MS, NODE_APPROVAL_MS, ProposalOutcome};
use quorate_core::types::WallMs;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::table::{Key, KeyPart, Table};
use quorate_log::{EntryRandomness, Event, FIELDS_KEEP_MS, HexBytes};
use quorate_protocol::erasure::ERASE_DELAY_MS;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Limits for the rows that one command reads. An account's history can be large.
const STEP_ROWS_MAX: usize = 512;
const STEP_BYTES_MAX: usize = 4 << 20;

/// Caps the dates of the row with this stored key and value.
type Cap = Box<dyn Fn(&mut Run<'_>, &[u8], &[u8]) -> Result<(), KvError>>;

/// Lets `visit` write whatever a row's new dates require.
fn each<K: Key + 'static, R: Serialize + DeserializeOwned + 'static>(
    table: Table<K, R>,
    visit: impl Fn(&mut Run<'_>, K, R) -> Result<(), KvError> + 'static,
) -> (u8, Cap) {
    let cap: Cap =
        Box::new(move |run, key, row| visit(run, table.decode_key(key)?, table.decode_row(row)?));
    (table.id.number, cap)
}

/// Changes rows that no index lists by their date.
fn rows<K: Key + 'static, R: Serialize + DeserializeOwned + 'static>(
    table: Table<K, R>,
    change: impl Fn(&mut R) + 'static,
) -> (u8, Cap) {
    let cap: Cap = Box::new(move |run, key, stored| {
        let mut row = table.decode_row(stored)?;
        change(&mut row);
        if *table.encode_row(&row) == *stored {
            Ok(())
        } else {
            table.put_stored(run.kv, key, &row)
        }
    });
    (table.id.number, cap)
}

fn index<K: KeyPart + 'static>(table: TimeIndex<K>, max_ms: WallMs) -> (u8, Cap) {
    let cap: Cap = Box::new(move |run, key, _| {
        let listed = table.decode_key(key)?;
        if listed.0 <= max_ms {
            return Ok(());
        }
        table.delete(run.kv, &listed)?;
        table.insert(run.kv, &(max_ms, listed.1))
    });
    (table.id.number, cap)
}

/// Lists the tables with entry times that decisions depend on, by their number.
///
/// Signed dates stay, and so do those in tombstones and chains, which this custodian has attested.
fn dated_tables(to_ms: WallMs) -> BTreeMap<u8, Cap> {
    let end = move |ms: &mut WallMs, life_ms: u64| *ms = (*ms).min(to_ms + life_ms);
    let cap = move |ms: &mut WallMs| end(ms, 0);
    let cap_both = move |both: [&mut WallMs; 2]| both.into_iter().for_each(cap);
    let due_ms = to_ms + ERASE_DELAY_MS;
    BTreeMap::from([
        // Waits
        each(tables::HISTORY, move |run, _, history| {
            history.capped_at(to_ms).map_or(Ok(()), |capped| run.store_account(&capped).map(drop))
        }),
        each(tables::PENDING, move |run, id, row| {
            let Some(share) = tables::SHARE.get(run.kv, id)? else { return Ok(()) };
            match row.cause {
                _ if row.due_ms <= to_ms => Ok(()),
                // A freeze or a hold has saved it from the false time.
                TombstoneCause::Expired => run.keep_until_expiry(&id, &share),
                cause => run.schedule(&id, &share, PendingRow { cause, due_ms, sweep_ms: due_ms }),
            }
        }),
        rows(tables::PENDING_PERIOD, move |row| cap(&mut row.since_ms)),
        index(tables::PENDING_PERIOD_AGE, to_ms + PERIOD_KEPT_MS),
        rows(tables::ACCEPTED_ERASURE, move |row| cap_both([&mut row.since_ms, &mut row.asked_ms])),
        rows(tables::ERASURE_TIMER, move |row| {
            cap(&mut row.started_ms);
            end(&mut row.due_ms, ERASURE_TIMER_MS)
        }),
        rows(tables::ORDER, move |row| {
            row.approvals.values_mut().chain([&mut row.submitted_ms]).for_each(cap)
        }),
        rows(tables::WAITING, move |row| cap(&mut row.time_ms)),
        // Budgets
        rows(tables::BUDGET, move |row| cap(&mut row.time_ms)),
        rows(tables::ACCOUNT_BUCKET, move |row| cap(&mut row.time_ms)),
        rows(tables::READER_BUCKET, move |row| cap(&mut row.time_ms)),
        rows(tables::EXTRA_BUDGET, move |row| row.cap_dates(to_ms)),
        rows(tables::HOME_ERASURES, move |row| row.cap_dates(to_ms, due_ms)),
        rows(tables::ACCOUNT_ERASURES, move |row| {
            row.values_mut().for_each(|c| c.cap_dates(due_ms))
        }),
        rows(tables::HOME_STORAGE, move |row| row.hour = row.hour.min(to_ms / HOUR_MS)),
        // Ends of permissions
        rows(tables::HOLD, move |row| end(&mut row.until_ms, HOLD_MS)),
        rows(tables::MOVE, move |row| end(&mut row.end_ms, MOVE_MS)),
        rows(tables::DECLARED_LOST, move |row| end(&mut row.end_ms, MOVE_MS)),
        rows(tables::APPROVED_NODE, move |row| end(&mut row.1, NODE_APPROVAL_MS)),
        // Events that outdate whatever was signed before them
        rows(tables::FREEZE, move |row| cap_both([&mut row.time_ms, &mut row.newest_ms])),
        rows(tables::LOST, move |row| cap(&mut row.noticed_ms)),
        rows(tables::CANCELLATION, move |row| cap(&mut row.time_ms)),
        rows(tables::WITHDRAWALS, move |row| {
            let parties = row.homes.values_mut().chain(row.authorities.values_mut());
            parties.chain(row.losses.values_mut()).chain(&mut row.no_losses_ms).for_each(cap)
        }),
        index(tables::DECIDED, to_ms),
        rows(tables::TAKEOVER_TIME, cap),
        // Keys
        rows(tables::SHARE, move |row| cap_both([&mut row.stored_ms, &mut row.epoch_ms])),
        rows(tables::CHAT_EPOCH, cap),
        rows(tables::ERASED_EPOCH, cap),
        rows(tables::FROZEN_PERIODS, move |row| row.iter_mut().for_each(|(a, b)| cap_both([a, b]))),
        rows(tables::VERSION, move |row| {
            // Homes refuse a sealing key that lasts too long. An expired one is replaced.
            if let Some(statement) = row.statement.as_mut().filter(|_| row.since_ms > to_ms) {
                cap(&mut statement.expires_ms);
            }
            cap(&mut row.since_ms)
        }),
        // Members
        rows(tables::DEPARTED, cap),
        rows(tables::LAST_REMOVAL, cap),
        rows(tables::MEMBERSHIP, move |row| {
            row.until_ms.iter_mut().chain([&mut row.from_ms]).for_each(cap)
        }),
        rows(tables::FORMER_ROLE, move |row| row.values_mut().for_each(|(_, ms)| cap(ms))),
        // The log
        rows(tables::COSIGNED, move |row| cap(&mut row.time_ms)),
        rows(tables::AUDITED, move |row| cap(&mut row.time_ms)),
        rows(tables::PEER_LOSSES, move |row| cap(&mut row.time_ms)),
        rows(tables::UNLOGGED, move |row| cap(&mut row.time_ms)),
        rows(tables::SWEEP, move |row| {
            cap(&mut row.due_ms);
            end(&mut row.until_ms, FIELDS_KEEP_MS)
        }),
        index(tables::REQUEST_AGE, to_ms),
    ])
}

impl Run<'_> {
    pub(super) fn check_set_back(&self, from_ms: WallMs) -> ActionResult<()> {
        let log_ms = self.log.time_ms();
        if log_ms <= self.clock_ms {
            Err(impossible(
                "the log's time is not ahead of this custodian's clock; correct the clock first",
            ))
        } else if log_ms != from_ms {
            Err(impossible(format!("the log's time is {log_ms}; propose it again with that")))
        } else if witnesses(self.kv)?.needed == 0 {
            Err(impossible("no other custodian is approved that could confirm the time"))
        } else {
            Ok(())
        }
    }

    /// Returns the time by which enough witnesses had cosigned, if the leader's clock agrees.
    fn cosigned_time(&self, cosigned: &Cosigned) -> Result<Option<WallMs>, KvError> {
        let witnesses = witnesses(self.kv)?;
        let mut times_s =
            Vec::from_iter(witnesses.seen.keys().filter_map(|id| cosigned.by.get(id)));
        times_s.sort_unstable();
        let last_s = times_s.get(witnesses.needed.saturating_sub(1));
        let to_ms = last_s.map(|s| s.saturating_mul(1000).max(self.clock_ms));
        Ok(to_ms.filter(|ms| ms - self.clock_ms <= OFF_MS_MAX))
    }

    /// Carries out the decisions to set the time back that are among `size` cosigned entries.
    pub(super) fn set_time_back(
        &mut self,
        randomness: &EntryRandomness,
        cosigned: &Cosigned,
        size: u64,
    ) -> Result<(), KvError> {
        for (decided, row) in waiting(self.kv)? {
            let act @ Action::SetTimeBack { from_ms } = row.act()? else { continue };
            let Some(to_ms) = self.cosigned_time(cosigned)?.filter(|_| decided < size) else {
                continue;
            };
            self.log_ended_waits(randomness)?;
            let checked = self.current_roster().and_then(|roster| {
                self.check_approvals(&row.proposal, &roster)?;
                self.check_set_back(from_ms)?;
                let why = "the witnesses' clocks are not behind the log's time";
                (to_ms < from_ms).then_some(Effect::Done).ok_or_else(|| impossible(why))
            });
            let (entry, proposal) = (self.log.size(), HexBytes(row.proposal.0));
            let event = Event::TimeSetBack { proposal, note: cosigned.note.clone() };
            let own_randomness = randomness.for_entry(entry);
            let mut draft = self.draft(&own_randomness, entry, to_ms, event);
            let outcome = if conclude(&mut draft, checked)? == Effect::Done {
                self.log.append(self.kv, &draft.entry, &[])?;
                let set_back = SetBackRow { entry, time_ms: to_ms, next: Some(vec![0]) };
                tables::SET_BACK.put(self.kv, (), &set_back)?;
                ProposalOutcome::Carried
            } else {
                let event = Event::PermissionEffective { proposal, action: act.name().into() };
                self.ended_waits.push((event, draft.entry.refused));
                ProposalOutcome::Failed
            };
            self.end_waiting(decided, row.proposal, outcome)?;
        }
        Ok(())
    }

    pub(super) fn cap_dates(&mut self) -> Result<Effect, KvError> {
        let Some(mut row) = tables::SET_BACK.get(self.kv, ())? else {
            return Ok(Effect::Unchanged);
        };
        let Some(mut next) = row.next.take() else { return Ok(Effect::Unchanged) };
        let (mut count, mut bytes) = (0, 0);
        'step: for (table, cap) in dated_tables(row.time_ms).split_off(&next[0]) {
            next = next.max(vec![table]);
            while let Some((key, value)) = self.kv.scan(&next, &[table + 1], 1, false)?.pop() {
                if count == STEP_ROWS_MAX || bytes >= STEP_BYTES_MAX {
                    row.next = Some(key);
                    break 'step;
                }
                cap(self, &key, &value)?;
                (count, bytes) = (count + 1, bytes + value.len());
                next = [key, vec![0]].concat();
            }
        }
        tables::SET_BACK.put(self.kv, (), &row)?;
        Ok(Effect::Done)
    }
}
