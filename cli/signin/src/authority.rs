//! The authority's key, and its questions to the custodians.

use futures::StreamExt;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_client::accounts::{RegistryClient, TrustedCustodians};
use quorate_client::{ClientError, now_ms};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, DeploymentId, StatementHash, WallMs};
use quorate_protocol::api::StatementAcks;
use quorate_protocol::api::registry::GetAccount;
use quorate_protocol::code::ErrorCode;
use quorate_signin::signing::Authorities;
use quorate_signin::standing::{Standing, agreed};
use quorate_signin::{Refusal, SignInCode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

/// Longest wait for the custodians, for a question and for a genesis each.
const WAIT_MAX: Duration = Duration::from_secs(12);
/// Custodians disagree while a statement is on its way. Each round asks all of them again.
const ROUND_MAX: Duration = Duration::from_secs(4);
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// Extra time for the slower custodians. Dropping a request would close its connection.
const LATE_WAIT: Duration = Duration::from_secs(1);
const RETRY_MS: u64 = 1_000;

/// What the service needs from the authority's directory.
pub struct Authority {
    pub authorities: Authorities,
    /// The newest statement key.
    pub key: SigningKey,
    pub registry: RegistryClient,
    pub trusted: TrustedCustodians,
}

impl Authority {
    pub(crate) fn deployment(&self) -> &DeploymentId {
        self.trusted.deployment()
    }

    /// Returns when the statement key expires.
    pub(crate) fn key_expires_ms(&self) -> WallMs {
        let keys = self.authorities.all.iter().flat_map(|authority| &authority.keys);
        let own = keys.filter(|key| key.public.0 == self.key.public());
        own.map(|key| key.not_after_ms).max().unwrap_or(0)
    }

    pub(crate) fn sign(&self, mut statement: Envelope) -> Envelope {
        if !statement.claimed_signers().contains(&self.key.public()) {
            statement.add(SIGN_ACCOUNT, self.deployment(), &self.key);
        }
        statement
    }

    /// Asks the custodians about an account, until enough of them agree to open a key.
    pub(crate) async fn standing(
        self: &Arc<Self>,
        account: AccountId,
    ) -> Result<Standing, Refusal> {
        let until = Instant::now() + WAIT_MAX;
        while Instant::now() < until {
            let (result, received) = oneshot::channel();
            tokio::spawn(self.clone().ask_once(account, until, result));
            match received.await {
                Ok(standing) => return Ok(standing),
                Err(_) => tokio::time::sleep(ROUND_PAUSE).await,
            }
        }
        let detail = "too few custodians answer, or they disagree about the account";
        Err(SignInCode::Unavailable.because(detail).retry(RETRY_MS))
    }

    async fn ask_once(
        self: Arc<Self>,
        account: AccountId,
        until: Instant,
        result: oneshot::Sender<Standing>,
    ) {
        let (get, until) = (GetAccount { account }, until.min(Instant::now() + ROUND_MAX));
        let (mut asked, mut answers) = (self.registry.ask(&get), BTreeMap::new());
        while let Ok(Some((custodian, answer))) = timeout_at(until, asked.next()).await {
            let standing = match answer {
                Ok(state) => Some(state),
                Err(ClientError::Problem(p)) if p.code == ErrorCode::NotFound => None,
                Err(e) => {
                    quorate_net::warn_throttled!(%custodian, "cannot read an account: {e}");
                    continue;
                }
            };
            answers.insert(custodian.clone(), standing);
            if let Some(standing) = agreed(&answers, false, self.trusted.policies(), now_ms()) {
                let _ = result.send(standing);
                let _ = timeout(LATE_WAIT, asked.count()).await;
                return;
            }
        }
        if let Some(standing) = agreed(&answers, true, self.trusted.policies(), now_ms()) {
            let _ = result.send(standing);
        }
    }

    /// Sends a genesis to every custodian. Succeeds if those who accepted it could open a key.
    pub(crate) async fn create(
        self: &Arc<Self>,
        account: AccountId,
        genesis: &Envelope,
    ) -> Result<StatementAcks, Refusal> {
        let (report, mut answers) = watch::channel(None);
        let (this, statement) = (self.clone(), genesis.clone());
        tokio::spawn(async move {
            let report = |acks: &StatementAcks| drop(report.send(Some(acks.clone())));
            this.registry.submit_genesis(&statement, Instant::now() + WAIT_MAX, report).await;
        });
        let tip = (0, StatementHash(genesis.hash()));
        let judge = |acks: &StatementAcks| {
            let acceptance = self.trusted.at(now_ms()).judge(ChainId::Account(account), tip, acks);
            acceptance.is_in_force() && acceptance.sufficient
        };
        let _ = answers.wait_for(|acks| acks.as_ref().is_some_and(judge)).await;
        let _ = timeout(LATE_WAIT, answers.wait_for(|_| false)).await;
        let acks = answers.borrow().clone();
        if let Some(acks) = &acks {
            self.trusted.updated(ChainId::Account(account), &acks.acks).await;
        }
        match acks {
            Some(acks) if judge(&acks) => Ok(acks),
            Some(acks) if acks.acks.is_empty() && acks.unreachable.is_empty() => {
                let reasons = acks.refused.iter().map(|(by, _, why)| format!("{by}: {why}"));
                Err(SignInCode::Refused.because(Vec::from_iter(reasons).join("; ")))
            }
            _ => {
                let detail = "too few custodians have confirmed the account";
                Err(SignInCode::Unavailable.because(detail).retry(RETRY_MS))
            }
        }
    }
}
