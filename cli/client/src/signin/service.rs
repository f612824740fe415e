//! Calls of one device at one sign-in service.

use super::http::{self, Url};
use crate::accounts::enrolment::sign_statement_at;
use crate::accounts::submission::{Submitter, refusal_code};
use crate::accounts::{Acceptance, AccountCard, TrustedCustodians};
use crate::clock::{Clock, date_ms};
use crate::exit::Failure;
use quorate_authz::chain::{ChainId, STATEMENT_AHEAD_MS_MAX};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, DEVICE_LIFE_MS_MAX, account_id};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, DeploymentId, PublicKey, StatementHash};
use quorate_protocol::code::StatementCode;
use quorate_signin::SignInCode;
use quorate_signin::api::{
    AccountInfo, CALLS_PATH, Call, Request, SERVICE_PATH, ServiceInfo, Signed,
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

/// How often a change is signed again because another one got its number.
const RACES_MAX: usize = 8;

/// A device at a sign-in service.
pub struct SignIn {
    pub(super) url: String,
    pub(super) deployment: DeploymentId,
    pub(super) key: SigningKey,
    /// The account that the device acts for, or wants to join.
    pub account: Option<AccountId>,
    /// The proof of the last login. It counts for 15 minutes.
    pub(super) proof: Option<String>,
    clock: Clock,
}

/// Whether the service refused a call with this code.
pub fn is_refused(failure: &Failure, code: &SignInCode) -> bool {
    failure.code.to_string() == code.to_string()
}

/// Dates a statement. A thief can date its predecessor ahead, but only as far as custodians allow.
///
/// A service that reports a later date must not get a statement that it can keep until then.
pub fn date_after(predecessor_ms: u64, now_ms: u64) -> u64 {
    predecessor_ms.clamp(now_ms, now_ms + 2 * STATEMENT_AHEAD_MS_MAX)
}

impl SignIn {
    /// Prepares calls of the device with `key`. Fails if the URL has no TLS and is not local.
    pub fn new(url: &str, deployment: DeploymentId, key: SigningKey) -> Result<Self, Failure> {
        Url::parse(url)?;
        let url = url.trim_end_matches('/').to_owned();
        Ok(Self { url, deployment, key, account: None, proof: None, clock: Clock::default() })
    }

    /// Returns the service's URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the device's time in Unix milliseconds, as the service's replies have corrected it.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Returns the device's public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.key.public())
    }

    /// Reads the service's authority and providers. Fails if it serves another deployment.
    pub async fn info(&self) -> Result<ServiceInfo, Failure> {
        let reply = Url::parse(&format!("{}{SERVICE_PATH}", self.url))?.send(None).await?;
        let info: ServiceInfo = http::decode(&reply)?;
        if info.deployment != self.deployment {
            let what = format!("{} serves deployment {}", self.url, info.deployment);
            return Err(Failure::usage(what, "check `sign_in` in client.toml, or --service"));
        }
        self.clock.observe(info.now_ms);
        Ok(info)
    }

    /// Makes a call, once. `T` is the reply that its variant names.
    pub async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<T, Failure> {
        match self.send(call.clone()).await {
            // The service did nothing, and its refusal has corrected the clock.
            Err(e) if is_refused(&e, &SignInCode::Clock) => {}
            answer => return answer,
        }
        self.send(call).await
    }

    async fn send<T: DeserializeOwned>(&self, call: Call) -> Result<T, Failure> {
        let (service, proof) = (self.url.clone(), self.proof.clone());
        let request = Request { service, at_ms: self.now_ms(), account: self.account, proof, call };
        let signed = request.sign(&self.deployment, &self.key);
        let body = serde_json::to_vec(&signed).map_err(Failure::internal)?;
        let url = Url::parse(&format!("{}{CALLS_PATH}", self.url))?;
        let reply = url.send(Some(("application/json", body))).await?;
        if let Some(ms) = date_ms(reply.headers()) {
            self.clock.observe(ms);
        }
        http::decode(&reply)
    }

    /// Reads the account. The answer is not signed, but custodians refuse what a lie leads to.
    pub async fn read_account(&self) -> Result<(AccountCard, AccountInfo), Failure> {
        let info: AccountInfo = self.call(Call::Account {}).await?;
        if Some(info.account) != self.account {
            return Err(http::bad_answer("it is about another account"));
        }
        Ok((AccountCard::of(info.account, self.deployment, &info.state)?, info))
    }

    /// Signs the statement after the account's tip with the device's key and with `keys`.
    pub async fn sign_next(
        &self,
        mut change: AccountChange,
        keys: &[&SigningKey],
    ) -> Result<Envelope, Failure> {
        let (card, info) = self.read_account().await?;
        let at_ms = date_after(info.state.at_ms, self.now_ms());
        // The caller has counted the device's life by the uncorrected clock.
        if let AccountChange::AddDevice { expires_ms, .. }
        | AccountChange::Renew { expires_ms, .. }
        | AccountChange::RecoverFinish { expires_ms, .. }
        | AccountChange::RecoverWithCode { expires_ms, .. } = &mut change
        {
            *expires_ms = (*expires_ms).min(at_ms + DEVICE_LIFE_MS_MAX);
        }
        let keys = [&[&self.key], keys].concat();
        Ok(sign_statement_at((self.deployment, card.account), card.tip(), at_ms, change, &keys))
    }

    /// Returns the statement with the authority's signature.
    ///
    /// # Errors
    /// [`SignInCode::LoginRequired`] if the statement needs a fresh login.
    pub async fn countersign(&self, statement: &Envelope) -> Result<Envelope, Failure> {
        let signed: Signed = self.call(Call::Sign { statement: statement.clone() }).await?;
        self.check(statement, &signed)?;
        Ok(signed.statement)
    }

    fn check(&self, sent: &Envelope, signed: &Signed) -> Result<(), Failure> {
        signed.statement.signers(SIGN_ACCOUNT, &self.deployment).map_err(http::bad_answer)?;
        match signed.statement.payload == sent.payload {
            true => Ok(()),
            false => Err(http::bad_answer("it has another statement")),
        }
    }

    /// Creates the account of a genesis: this device's after a login, or else a bot of its account.
    ///
    /// Save the keystore first. Repeating the call is safe.
    pub async fn sign_up(
        &self,
        genesis: &Envelope,
        trusted: &TrustedCustodians,
    ) -> Result<Acceptance, Failure> {
        let (account, statement) = (account_id(genesis), genesis.clone());
        let call = match self.account.is_some_and(|owner| owner != account) {
            true => Call::SignForBot { statement },
            false => Call::Sign { statement },
        };
        let signed: Signed = self.call(call).await?;
        let acks = signed.acks.ok_or_else(|| http::bad_answer("it names no custodian"))?;
        let tip = (0, StatementHash(genesis.hash()));
        let acceptance = trusted.judge_updated(ChainId::Account(account), tip, &acks).await;
        acceptance.require_done("the enrolment", true)?;
        Ok(acceptance)
    }

    /// Signs a change, has the service sign it, and submits it. Signs again after a race.
    ///
    /// `save` gets each statement before it is sent.
    pub async fn change(
        &self,
        submitter: &Submitter,
        (change, keys): (&AccountChange, &[&SigningKey]),
        save: impl Fn(&Envelope) -> Result<(), Failure>,
    ) -> Result<(Envelope, Acceptance), Failure> {
        let mut races = 0;
        loop {
            let statement = self.countersign(&self.sign_next(change.clone(), keys).await?).await?;
            save(&statement)?;
            let answer = submitter.submit(&statement, Instant::now()).await;
            if races < RACES_MAX && refusal_code(&answer) == Some(&StatementCode::Fork) {
                races += 1;
                continue;
            }
            let acceptance = submitter.confirm(&statement, &answer?)?;
            return Ok((statement, acceptance));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_cannot_date_a_statement_far_ahead() {
        let dates = [0, 61_000, u64::MAX].map(|predecessor_ms| date_after(predecessor_ms, 1_000));
        assert_eq!(dates, [1_000, 61_000, 241_000]);
    }
}
