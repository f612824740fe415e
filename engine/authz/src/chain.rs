//! Rules common to account chains and chat chains.
//!
//! Statements are numbered, and each contains the hash of its predecessor.

use quorate_core::refusal::require;
use quorate_core::types::{AccountId, ChatId, StatementHash, WallMs};
use serde::{Deserialize, Serialize};

/// Maximum age of a statement when a custodian first receives it.
///
/// Without this limit, an expired device could backdate statements to when it was valid.
pub const STATEMENT_AGE_MS_MAX: u64 = 60 * 60 * 1000;
/// How far a signer's clock may be ahead of the log's time.
pub const STATEMENT_AHEAD_MS_MAX: u64 = 2 * 60 * 1000;

/// A chain of signed statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChainId {
    Account(AccountId),
    Chat(ChatId),
}

quorate_core::key_part! { enum ChainId { Account(account) = 0, Chat(chat) = 1 } }

/// The source of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// From a client, an authority or a home. The statement must be recent.
    Client,
    /// Committed by a peer custodian. Treated like `Client`, but a member's recent conflict proves
    /// a fork. A chat's statement that this custodian refused before does not count.
    Peer,
    /// A blocking set of peers acknowledged it or a successor. They checked its date, so its age is
    /// ignored.
    Vouched,
}

/// The newest statement of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tip {
    /// The genesis is number 0.
    pub number: u64,
    pub hash: StatementHash,
    /// The signing time that the statement claims.
    pub at_ms: WallMs,
}

/// Returns the tip that most custodians report, and among equals the one with the highest number.
///
/// The longest chain would be a bad choice: it may end in a statement that the others refuse.
pub fn most_reported<H: Ord>(tips: impl IntoIterator<Item = (u64, H)>) -> Option<(u64, H)> {
    let mut counts = std::collections::BTreeMap::new();
    for tip in tips {
        *counts.entry(tip).or_insert(0_usize) += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(tip, _)| tip)
}

/// Why a statement is not the next one of its chain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum SequenceError {
    #[error("the chain forked: statement {number} is {ours} here, not {theirs}")]
    Fork { number: u64, ours: StatementHash, theirs: StatementHash },
    #[error("statement {got} cannot follow {have}; submit the statements between them first")]
    Behind { have: u64, got: u64 },
    #[error("statement {number} is already applied")]
    AlreadyApplied { number: u64 },
}

/// Checks that a statement directly follows `tip`.
///
/// `standing` is the hash of the stored statement with the same number, if there is one.
pub fn check_position(
    tip: &Tip,
    number: u64,
    previous: StatementHash,
    hash: StatementHash,
    standing: Option<StatementHash>,
) -> Result<(), SequenceError> {
    let fork = |number, ours, theirs| Err(SequenceError::Fork { number, ours, theirs });
    if number > tip.number + 1 {
        return Err(SequenceError::Behind { have: tip.number, got: number });
    }
    if number == tip.number + 1 {
        return if previous == tip.hash { Ok(()) } else { fork(tip.number, tip.hash, previous) };
    }
    let ours = if number == tip.number { Some(tip.hash) } else { standing };
    match ours {
        Some(ours) if ours != hash => fork(number, ours, hash),
        // A missing row is not evidence of a fork.
        _ => Err(SequenceError::AlreadyApplied { number }),
    }
}

/// Why a statement's date is not acceptable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadDate {
    #[error("dated {at_ms}, but the log's time is {now_ms}; correct the device's clock")]
    Ahead { at_ms: WallMs, now_ms: WallMs },
    #[error(
        "dated {at_ms}, more than an hour before {now_ms}; sign it again, or attach acknowledgements from a blocking set"
    )]
    Old { at_ms: WallMs, now_ms: WallMs },
    #[error("dated {at_ms}, before its predecessor at {before_ms}; sign it again")]
    BeforePredecessor { at_ms: WallMs, before_ms: WallMs },
}

/// Checks the date `at_ms` of a statement whose predecessor is dated `before_ms`.
///
/// A statement that only `restricts` rights is never too old.
pub fn check_date(
    at_ms: WallMs,
    before_ms: WallMs,
    now_ms: WallMs,
    source: Source,
    restricts: bool,
) -> Result<(), BadDate> {
    require(at_ms >= before_ms, BadDate::BeforePredecessor { at_ms, before_ms })?;
    let latest_ms = now_ms.saturating_add(STATEMENT_AHEAD_MS_MAX);
    require(at_ms <= latest_ms, BadDate::Ahead { at_ms, now_ms })?;
    let recent = at_ms.saturating_add(STATEMENT_AGE_MS_MAX) >= now_ms;
    require(recent || source == Source::Vouched || restricts, BadDate::Old { at_ms, now_ms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn h(n: u8) -> StatementHash {
        StatementHash([n; 32])
    }

    #[test]
    fn next_fork_gap_and_repetition_are_told_apart() {
        let tip = Tip { number: 4, hash: h(4), at_ms: 0 };
        assert_eq!(check_position(&tip, 5, h(4), h(5), None), Ok(()));
        let behind = Err(SequenceError::Behind { have: 4, got: 6 });
        assert_eq!(check_position(&tip, 6, h(5), h(6), None), behind);
        let again = |number| Err(SequenceError::AlreadyApplied { number });
        assert_eq!(check_position(&tip, 4, h(3), h(4), None), again(4));
        assert_eq!(check_position(&tip, 2, h(1), h(2), Some(h(2))), again(2));
        let fork = |number, ours, theirs| Err(SequenceError::Fork { number, ours, theirs });
        assert_eq!(check_position(&tip, 4, h(3), h(9), None), fork(4, h(4), h(9)));
        assert_eq!(check_position(&tip, 5, h(9), h(5), None), fork(4, h(4), h(9)));
        assert_eq!(check_position(&tip, 2, h(1), h(9), Some(h(2))), fork(2, h(2), h(9)));
    }

    proptest! {
        #[test]
        fn only_restrictions_and_vouched_statements_may_be_old(at in 0u64..20_000_000, before in 0u64..20_000_000, now in 0u64..20_000_000, restricts: bool, which in 0u8..3) {
            let source = [Source::Client, Source::Peer, Source::Vouched][which as usize];
            let ok = check_date(at, before, now, source, restricts).is_ok();
            let old = at + STATEMENT_AGE_MS_MAX < now;
            let expected = at >= before && at <= now + STATEMENT_AHEAD_MS_MAX && (!old || restricts || source == Source::Vouched);
            prop_assert_eq!(ok, expected);
        }
    }
}
