//! Orders an account's changes after the chat statements that a home has announced.
//!
//! Otherwise a member could submit a statement and revoke its device in the same moment. Some
//! custodians would accept the statement and the others never, which blocks the chat's chain.
//! So the home first reserves the signer at a quorum. A waiting change refuses new reservations:
//! a hostile home can delay a revocation by [`RESERVATION_MS`] at most.

use crate::consensus::{RequestResult, busy};
use parking_lot::Mutex;
use quorate_core::types::{AccountId, HomeId, StatementHash};
use quorate_protocol::peer::RESERVATION_MS;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const LIFE: Duration = Duration::from_millis(RESERVATION_MS);
/// Limit for each home, so that none can take the places of another.
const RESERVATIONS_MAX: usize = 4_096;
const POLL: Duration = Duration::from_millis(10);

/// Statements that are under way, with each account that they rely on, and their deadlines.
#[derive(Default)]
struct Pending(BTreeMap<(StatementHash, AccountId), Instant>);

impl Pending {
    fn add(&mut self, account: AccountId, statement: StatementHash, life: Duration) {
        let now = Instant::now();
        self.0.retain(|_, until| *until > now);
        if self.0.len() < RESERVATIONS_MAX {
            self.0.insert((statement, account), now + life);
        }
    }

    fn remove(&mut self, statement: &StatementHash) {
        self.0.retain(|(hash, _), _| hash != statement);
    }

    fn has(&self, account: AccountId) -> bool {
        self.0.iter().any(|((_, of), until)| *of == account && *until > Instant::now())
    }
}

#[derive(Default)]
struct UnderWay {
    chat_statements: BTreeMap<HomeId, Pending>,
    account_changes: Pending,
}

#[derive(Default)]
pub(crate) struct Reservations(Mutex<UnderWay>);

impl Reservations {
    /// Keeps the account unchanged until its chat statement has been applied.
    pub(super) fn reserve(
        &self,
        home: &HomeId,
        account: AccountId,
        statement: StatementHash,
    ) -> RequestResult<()> {
        let mut state = self.0.lock();
        if state.account_changes.has(account) {
            return Err(busy("the signer's account is being changed"));
        }
        state.chat_statements.entry(home.clone()).or_default().add(account, statement, LIFE);
        Ok(())
    }

    /// Waits until the account may change. A caller that gives up keeps its turn for a retry.
    pub(super) async fn wait_for_turn(&self, account: AccountId, change: StatementHash) {
        self.0.lock().account_changes.add(account, change, 2 * LIFE);
        let until = Instant::now() + LIFE;
        let is_reserved = || self.0.lock().chat_statements.values().any(|of| of.has(account));
        while Instant::now() < until && is_reserved() {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Ends the reservations of a chat statement that was applied, or refused to `sender`.
    ///
    /// A refusal ends only the sender's own, because any home can submit a statement that it has seen.
    pub(super) fn finish_chat_statement(
        &self,
        statement: &StatementHash,
        sender: Option<&HomeId>,
        is_applied: bool,
    ) {
        for (home, pending) in &mut self.0.lock().chat_statements {
            if is_applied || sender == Some(home) {
                pending.remove(statement);
            }
        }
    }

    /// Ends the turn that [`Self::wait_for_turn`] began.
    pub(super) fn finish_change(&self, change: &StatementHash) {
        self.0.lock().account_changes.remove(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refusal_to_one_home_ends_no_reservation_of_another() {
        let [ae, zz] = ["ae", "zz"].map(|name| HomeId::new(name).unwrap());
        let (account, statement) = (AccountId([1; 32]), StatementHash([2; 32]));
        for (sender, is_applied, stays) in [
            (Some(&zz), false, true),
            (None, false, true),
            (Some(&ae), false, false),
            (None, true, false),
        ] {
            let reservations = Reservations::default();
            assert!(reservations.reserve(&ae, account, statement).is_ok());
            reservations.finish_chat_statement(&statement, sender, is_applied);
            let is_reserved = reservations.0.lock().chat_statements[&ae].has(account);
            assert_eq!(is_reserved, stays, "{sender:?}, {is_applied}");
        }
    }
}
