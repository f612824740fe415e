//! Decides which time a leader gives its commands, and what it proposes while that time is wrong.
//!
//! The nodes of one custodian share a time source, so only another company can find its errors. A
//! limit for each step would not help: a log can be idle for years, and small steps add up.
//!
//! The leader dates commands by its own clock, but no later than the latest clock that confirms it.
//! So one liar among several peers cannot lower the time. These rules run at the leader and not in
//! `apply`, because only the leader can know that an answer is fresh.
//!
//! While the time is wrong, the leader proposes only restrictions, and what is needed to correct
//! the time. Other requests are told to try again, so that nothing is refused for good.

use crate::command::{ChainKind, ChainPosition, Command, KeyEventKind};
use crate::state::log::waiting::{WaitsFor, has_stored_shares, waits_for};
use crate::state::{tables, view};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{Action, Statement, Subject, Verdict, is_permission};
use quorate_core::types::WallMs;
use quorate_core::types::kv::{KvError, KvRead};
use quorate_log::Log;

/// Clocks of two companies that are this close count as equal.
pub const CLOCKS_EQUAL_MS: u64 = 2_000;
/// A time that is further off is wrong. Devices date their grants back by as much.
pub(crate) const OFF_MS_MAX: u64 = 60_000;
/// For how long after its last cosignature a custodian can restart without any other clock.
const RESTART_MS_MAX: u64 = 2 * 60_000;

/// Why a custodian releases and destroys nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WrongTime {
    #[error(
        "no other company has confirmed its time; check the connections to the other custodians"
    )]
    Unconfirmed,
    #[error("its clock is ahead of all other companies that answer; check NTP")]
    ClockAhead,
    #[error("its clock is behind the other custodians' clocks; check NTP")]
    ClockBehind,
    #[error(
        "its log's time is in the future; if the clock is right, wait for that time, or have officers run `quorate officer propose … set-time-back {log_ms}`"
    )]
    LogAhead { log_ms: WallMs },
    #[error("its time was set back, and it is correcting the stored dates; wait for that")]
    CappingDates,
}

/// The clocks that one node has read, all advanced to the same moment.
#[derive(Clone, Debug, Default)]
pub struct ClockReadings {
    pub own_ms: WallMs,
    /// The approved custodians. `None` stands for one that has not answered.
    pub peers_ms: Vec<Option<WallMs>>,
    /// The system clocks of approved homes.
    pub homes_ms: Vec<WallMs>,
}

/// What other companies' clocks have confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConfirmedTime {
    /// A time that has certainly been reached.
    reached_ms: Option<WallMs>,
    /// The earliest clock of the peers, if most of them have answered, and at least two.
    peers_ms: Option<WallMs>,
}

impl ConfirmedTime {
    /// Believes `own_ms` without a comparison.
    pub fn assumed(own_ms: WallMs) -> Self {
        Self { reached_ms: Some(own_ms), peers_ms: None }
    }

    /// Counts on by a monotonic clock.
    #[must_use]
    pub fn after(self, elapsed_ms: u64) -> Self {
        let advance = |ms: Option<WallMs>| ms.map(|ms| ms.saturating_add(elapsed_ms));
        Self { reached_ms: advance(self.reached_ms), peers_ms: advance(self.peers_ms) }
    }

    /// Returns what is known after a comparison.
    pub fn compared(self, kv: &dyn KvRead, clocks: &ClockReadings) -> Result<Self, KvError> {
        let (own_ms, answers) = (clocks.own_ms, clocks.peers_ms.iter().flatten().copied());
        // A clock that is far ahead of this one agrees with nothing.
        let confirms =
            |ms: WallMs| (ms.saturating_sub(own_ms) <= OFF_MS_MAX).then_some(ms.min(own_ms));
        let (count, agreed_ms) =
            (answers.clone().count(), answers.clone().filter_map(confirms).max());
        if count >= 2 {
            let peers_ms = answers.min().filter(|_| count > clocks.peers_ms.len() / 2);
            return Ok(Self { reached_ms: agreed_ms.or(Some(own_ms)), peers_ms });
        }
        // Homes come last: a hostile one gains most from repeating a wrong clock.
        let agreed_ms = agreed_ms.or(clocks.homes_ms.iter().copied().filter_map(confirms).max());
        let known_ms = match self.reached_ms {
            _ if agreed_ms.is_some_and(|ms| own_ms - ms <= CLOCKS_EQUAL_MS) => None,
            _ if clocks.peers_ms.is_empty() && waits_for(kv)? == WaitsFor::Nobody => Some(own_ms),
            // A single answer may be a lie, so it lowers nothing.
            Some(ms) => Some(ms),
            None => (own_ms <= last_cosigned_ms(kv)? + RESTART_MS_MAX).then_some(own_ms),
        };
        Ok(Self { reached_ms: known_ms.max(agreed_ms), peers_ms: None })
    }

    /// Returns the own clock's time, as far as it is confirmed.
    pub fn limit(self, own_ms: WallMs) -> Option<WallMs> {
        self.reached_ms
            .map(|ms| if own_ms.saturating_sub(ms) <= CLOCKS_EQUAL_MS { own_ms } else { ms })
    }

    /// Like [`Self::limit`], but a custodian can be set up while the others do not run yet.
    fn now_ms(self, kv: &dyn KvRead, own_ms: WallMs) -> Result<Option<WallMs>, KvError> {
        match self.limit(own_ms) {
            None if !has_stored_shares(kv)? => Ok(Some(own_ms)),
            limited => Ok(limited),
        }
    }

    /// Returns what is wrong with the custodian's time, if anything is.
    pub fn fault(self, kv: &dyn KvRead, own_ms: WallMs) -> Result<Option<WrongTime>, KvError> {
        let Some(now_ms) = self.now_ms(kv, own_ms)? else {
            return Ok(Some(WrongTime::Unconfirmed));
        };
        let is_ahead = |ms: WallMs| ms.saturating_sub(now_ms) > OFF_MS_MAX;
        let log_ms = Log::load(kv)?.time_ms();
        Ok(if is_ahead(own_ms) {
            Some(WrongTime::ClockAhead)
        } else if self.peers_ms.is_some_and(is_ahead) {
            Some(WrongTime::ClockBehind)
        } else if is_ahead(log_ms) {
            Some(WrongTime::LogAhead { log_ms })
        } else {
            is_capping_dates(kv)?.then_some(WrongTime::CappingDates)
        })
    }

    /// Returns the `clock_ms` for the proposal of `command`, or why it must wait.
    ///
    /// A wrong time may be too early, so nothing passes that starts a wait.
    pub fn admit(
        self,
        kv: &dyn KvRead,
        own_ms: WallMs,
        command: &Command,
    ) -> Result<Result<WallMs, WrongTime>, KvError> {
        let now_ms = self.now_ms(kv, own_ms)?.unwrap_or(0);
        let Some(fault) = self.fault(kv, own_ms)? else { return Ok(Ok(now_ms)) };
        let is_allowed = match command {
            Command::AccountStatement(c) | Command::ChatStatement(c) => {
                let is_chat = matches!(command, Command::ChatStatement(_));
                let kind = if is_chat { ChainKind::Chat } else { ChainKind::Account };
                let Ok(at) = ChainPosition::read(kind, &c.envelope) else { return Ok(Err(fault)) };
                let (at_ms, restricts) = (at.at_ms, at.removes_rights);
                let fits = |ms: WallMs| at_ms <= ms.saturating_add(STATEMENT_AHEAD_MS_MAX);
                if restricts
                    && !fits(now_ms)
                    && fits(self.peers_ms.or(self.reached_ms).unwrap_or(own_ms))
                {
                    return Ok(Ok(0));
                }
                // A removal needs the statements before it.
                fits(now_ms) && (restricts || c.source.is_vouched())
            }
            Command::Officers(c) => is_urgent(kv, &c.statement)?,
            Command::KeepDeletions(c) => c.only_cancels(),
            Command::KeyEvent(c) => c.what != KeyEventKind::Rotation,
            // A cosignature states a time.
            Command::Witness(_) => fault != WrongTime::Unconfirmed,
            Command::Freeze(_)
            | Command::PeerFreezes(_)
            | Command::InheritFreeze(_)
            | Command::Cosigned(_)
            | Command::PeerLosses(_)
            | Command::LoseCheckpoint(_)
            | Command::RecoverAlone { .. }
            | Command::NodeStarted(_)
            | Command::AttestKey(_)
            | Command::BeginPeriod(_)
            | Command::EndPeriod { .. }
            | Command::Voters(_)
            | Command::CapDates => true,
            _ => false,
        };
        Ok(if is_allowed { Ok(now_ms) } else { Err(fault) })
    }
}

/// Returns whether [`Command::CapDates`] has rows left.
pub fn is_capping_dates(kv: &dyn KvRead) -> Result<bool, KvError> {
    Ok(tables::SET_BACK.get(kv, ())?.is_some_and(|row| row.next.is_some()))
}

/// Returns the latest time that both the log and a witness have stated.
///
/// The log's time alone would grow with each restart.
fn last_cosigned_ms(kv: &dyn KvRead) -> Result<WallMs, KvError> {
    let by = tables::COSIGNED.get(kv, ())?.map(|row| row.by).unwrap_or_default();
    let cosigned_ms = by.values().map(|by| by.time_s.saturating_mul(1000)).max();
    Ok(cosigned_ms.unwrap_or(0).min(Log::load(kv)?.time_ms()))
}

/// Whether officers' `statement` restricts, keeps shares, or is needed for the way back.
fn is_urgent(kv: &dyn KvRead, statement: &Envelope) -> Result<bool, KvError> {
    let proposal = match Statement::read(statement) {
        Ok(Statement::Proposal(proposal)) => Some(proposal),
        Ok(Statement::Decision(decision)) => match decision.subject {
            _ if decision.verdict != Verdict::Approve => return Ok(true),
            Subject::Proposal(id) => {
                view::proposal(kv, &id)?.and_then(|state| state.proposal().ok())
            }
            Subject::Order(_) => None,
        },
        _ => None,
    };
    Ok(proposal.zip(view::roster(kv)?).is_some_and(|(proposal, roster)| match proposal.act {
        Action::Shred { .. } => false,
        Action::SetTimeBack { .. }
        | Action::DeclareLost { .. }
        | Action::Hold { .. }
        | Action::CancelErasures { .. } => true,
        act => !is_permission(&act, &roster),
    }))
}
