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

    /// Notes that a statement of either kind was applied or refused.
    pub(super) fn finish(&self, statement: &StatementHash) {
        let mut state = self.0.lock();
        for of_home in state.chat_statements.values_mut() {
            of_home.0.retain(|(hash, _), _| hash != statement);
        }
        state.account_changes.0.retain(|(hash, _), _| hash != statement);
    }
}
