//! Rules common to account chains and chat chains.
//!
//! Statements are numbered, and each contains the hash of its predecessor.

use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::refusal::require;
use quorate_core::types::{AccountId, ChatId, CustodianId, StatementHash, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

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

pub type Names = BTreeSet<CustodianId>;

/// What other custodians say about a statement. It decides which checks are repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// Nothing. The statement must be recent, and valid in the present state.
    Client,
    /// Too few to be believed say that it was valid. It may be old, but must still be valid.
    Attested,
    /// A quorum has vouched for it. Its age and its signers' revocations are ignored.
    Vouched,
    /// Like `Vouched`, but enough peers say that they have stored it.
    Held,
}

impl Source {
    pub fn is_vouched(self) -> bool {
        matches!(self, Self::Vouched | Self::Held)
    }
}

/// The policies whose custodians can vouch for a statement.
#[derive(Clone, Debug, Default)]
pub struct Deciders {
    /// A set counts if it is large enough under all of these.
    pub present: Vec<Policy>,
    /// The policies from which shares move here. Any one of them is enough.
    pub sources: Vec<Policy>,
}

impl Deciders {
    /// Whether `set` can open a key.
    pub fn is_quorum(&self, set: &Names) -> bool {
        self.decide(&|policy| policy.satisfied_by(set))
    }

    /// Whether nobody can open a key without `set`. One custodian is never enough.
    pub fn is_blocking(&self, set: &Names) -> bool {
        self.decide(&|policy| {
            let all = policy.custodians();
            all.intersection(set).count() >= 2 && !policy.satisfied_by(&(&all - set))
        })
    }

    fn decide(&self, is_enough: &dyn Fn(&Policy) -> bool) -> bool {
        self.sources.iter().any(is_enough)
            || (!self.present.is_empty() && self.present.iter().all(is_enough))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementKind {
    /// Any statement of a chat, including its genesis.
    Chat,
    /// A statement of an account that has a predecessor.
    Account,
    /// An account's genesis, a revocation or a veto.
    Unnumbered,
}

/// Returns how a custodian judges a statement, or `None` if it must ignore the statement.
///
/// `peers` say that they hold it, and are empty if a home or a client submits it. `vouchers` have
/// signed a voucher or an acknowledgement with their present keys.
pub fn admit(d: &Deciders, kind: StatementKind, peers: &Names, vouchers: &Names) -> Option<Source> {
    let attested_by = |by: &Names| if by.is_empty() { Source::Client } else { Source::Attested };
    match kind {
        _ if d.is_blocking(peers) => Some(Source::Held),
        _ if planted(Fault::OnePeerBelieved) && !peers.is_empty() => Some(Source::Held),
        // They can deal every key, and the other old custodians may be lost.
        _ if peers.len() >= 2 && d.sources.iter().any(|old| old.satisfied_by(peers)) => {
            Some(Source::Held)
        }
        StatementKind::Chat if !peers.is_empty() => None,
        // Peers that can open every key decide an account's access anyway.
        _ if d.is_quorum(peers) => Some(Source::Held),
        // No later statement outdates it, so its vouchers would work for ever.
        StatementKind::Unnumbered => Some(attested_by(peers)),
        _ if d.is_quorum(&(peers | vouchers)) => Some(Source::Vouched),
        _ => peers.is_empty().then(|| attested_by(vouchers)),
    }
}

/// What custodians' acknowledgements prove about a removal, a revocation or a veto.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Assurance {
    /// The custodians that have not signed can open a key.
    Unknown,
    /// It holds if all signers are honest.
    InForce,
    /// It also holds if the home and any one signer lie.
    Confirmed,
}

/// Returns what the acknowledgements of `signed` prove under all `policies`.
pub fn assurance(policies: &[Policy], lost: &Names, signed: &Names) -> Assurance {
    let signed = signed - lost;
    let under = |policy: &Policy| {
        let others = &(&policy.custodians() - lost) - &signed;
        let completes =
            |liar: &CustodianId| policy.satisfied_by(&(&others | &Names::from([liar.clone()])));
        if signed.is_empty() || policy.satisfied_by(&others) {
            Assurance::Unknown
        } else if signed.iter().any(completes) && !planted(Fault::ConfirmedTooEarly) {
            Assurance::InForce
        } else {
            Assurance::Confirmed
        }
    };
    policies.iter().map(under).min().unwrap_or(Assurance::Unknown)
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
    #[error("dated {at_ms}, more than an hour before {now_ms}; sign it again")]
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
    require(recent || source != Source::Client || restricts, BadDate::Old { at_ms, now_ms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_core::types::Structure;

    /// Returns one custodian for each letter.
    fn names(letters: &str) -> Names {
        letters.chars().map(|c| format!("c{c}").parse().unwrap()).collect()
    }

    fn policy(threshold: u8, letters: &str) -> Policy {
        let children = names(letters).into_iter().map(Structure::Leaf).collect();
        let identities = names(letters).into_iter().zip((1..9).map(|n| [n; 32])).collect();
        Policy::new(Structure::Gate { threshold, children }, identities).unwrap()
    }

    #[test]
    fn a_removal_is_confirmed_once_no_single_signer_can_undo_it() {
        use Assurance::{Confirmed, InForce, Unknown};
        let all = [policy(2, "abc"), policy(3, "abcde")];
        for (policies, lost, signed, expected) in [
            (0..1, "", "ax", Unknown),
            (0..1, "", "ab", InForce),
            (0..1, "", "abc", Confirmed),
            (0..1, "c", "ac", InForce),
            (0..1, "c", "ab", Confirmed),
            (0..1, "bc", "b", Unknown),
            (1..2, "", "abc", InForce),
            (1..2, "", "abde", Confirmed),
            (0..2, "", "abde", InForce),
            (0..0, "", "abc", Unknown),
        ] {
            let found = assurance(&all[policies], &names(lost), &names(signed));
            assert_eq!(found, expected, "{signed} without {lost}");
        }
    }

    #[test]
    fn one_peer_brings_no_chat_statement_and_vouchers_revive_no_restriction() {
        use Source::{Attested, Client, Held, Vouched};
        use StatementKind::{Account, Chat, Unnumbered};
        for (threshold, peers, vouchers, expected) in [
            (2, "", "", [Some(Client); 3]),
            (2, "", "a", [Some(Attested), Some(Attested), Some(Client)]),
            (2, "", "ab", [Some(Vouched), Some(Vouched), Some(Client)]),
            (2, "a", "a", [None, None, Some(Attested)]),
            (2, "a", "ab", [None, Some(Vouched), Some(Attested)]),
            (2, "ab", "", [Some(Held); 3]),
            // Here each custodian alone can block every key.
            (3, "ax", "", [None, None, Some(Attested)]),
        ] {
            let d = Deciders { present: vec![policy(threshold, "abc")], sources: Vec::new() };
            let judge = |kind| admit(&d, kind, &names(peers), &names(vouchers));
            assert_eq!([Chat, Account, Unnumbered].map(judge), expected, "{peers}, {vouchers}");
        }
    }

    #[test]
    fn the_dealers_of_a_move_bring_its_chats_although_they_are_no_blocking_set() {
        let judge = |sources, peers: &str| {
            let d = Deciders { present: vec![policy(2, "abxy")], sources };
            admit(&d, StatementKind::Chat, &names(peers), &Names::new())
        };
        assert_eq!(judge(vec![policy(2, "abcd")], "ab"), Some(Source::Held));
        assert_eq!(judge(vec![policy(2, "abcd")], "ax"), None);
        assert_eq!(judge(Vec::new(), "ab"), None);
    }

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
        fn only_a_restriction_may_be_old_without_a_custodians_word(at in 0u64..20_000_000, before in 0u64..20_000_000, now in 0u64..20_000_000, restricts: bool, which in 0u8..4) {
            let source = [Source::Client, Source::Attested, Source::Vouched, Source::Held][which as usize];
            let ok = check_date(at, before, now, source, restricts).is_ok();
            let old = at + STATEMENT_AGE_MS_MAX < now;
            let expected = at >= before && at <= now + STATEMENT_AHEAD_MS_MAX && (!old || restricts || which > 0);
            prop_assert_eq!(ok, expected);
        }
    }
}
