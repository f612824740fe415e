//! Custodians' registry planes, where identity authorities submit statements about accounts.
//!
//! Callers need an authority's certificate, so this works only for the authority itself, and in an embedded
//! deployment, whose directory holds everybody's keys. Devices can only submit revocations and vetoes, at the
//! custodians' audit planes.

use super::card::AccountCard;
use crate::client::{Client, ClientError, ClientOptions};
use crate::exit::{Exit, Failure};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_authz::chain::most_reported;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, CustodianId, DeploymentId};
use quorate_deployment::layout::Layout;
use quorate_deployment::pki::{CertSource, TrustStore, tls};
use quorate_protocol::api::audit::{GetAccountErasure, SubmitRevocation};
use quorate_protocol::api::registry::{
    Account, AccountTip, AdvanceAccount, CreateAccount, GetAccount, PublishDescriptor,
    TrustedDescriptors,
};
use quorate_protocol::api::{Problem, StatementAck, StatementAcks};
use quorate_protocol::code::StatementCode;
use quorate_protocol::erasure::AccountAttestation;
use quorate_protocol::operation::Operation;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Most attempts for one request: enough to wait for an election.
const ATTEMPTS_MAX: u32 = 12;
/// A custodian that has just started may not have registered its authorities yet.
const UNKNOWN_WAIT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for the custodians' answers to a revocation, a veto or a question about an erasure.
const ANSWERS_WAIT: Duration = Duration::from_secs(10);
/// Extra wait for the other custodians after the first has shown an account.
const LATE_WAIT: Duration = Duration::from_secs(2);

/// An account as each custodian stores it, by the custodian's name.
pub type AccountViews = BTreeMap<String, Account>;

/// Returns a view with the tip that most custodians report.
pub fn agreed_view(views: &AccountViews) -> Option<&Account> {
    let (_, hash) = most_reported(views.values().map(|view| (view.number, &view.hash)))?;
    views.values().find(|view| view.hash == *hash)
}

/// A client of every custodian's registry plane. The default reaches nobody.
#[derive(Default)]
pub struct RegistryClient {
    deployment: DeploymentId,
    custodians: BTreeMap<CustodianId, Client>,
    is_authority: bool,
}

fn unusable(what: impl std::fmt::Display) -> Failure {
    let next = "name the authority's directory, in which `quorate setup accept` has run";
    Failure::new(Exit::Failed, "registry", what, next)
}

impl RegistryClient {
    /// Connects as the authority in `dir` to `addresses` (`https://HOST:PORT` of each node).
    pub fn of(dir: &Path, addresses: &BTreeMap<CustodianId, Vec<String>>) -> Result<Self, Failure> {
        let trust =
            TrustStore::load(&dir.join("descriptor.json"), &dir.join("trust")).map_err(unusable)?;
        let (certificate, key) = (dir.join("authority.crt"), dir.join("authority.key"));
        let source = CertSource::load("authority", &certificate, &key).map_err(unusable)?;
        let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
        let mut custodians = BTreeMap::new();
        for (custodian, endpoints) in addresses {
            if !trust.custodians().contains_key(custodian) {
                return Err(unusable(format!("the authority does not trust {custodian}")));
            }
            let tls = tls::registry_client(&trust, &source, custodian.clone());
            let client = Client::with_tls(endpoints, tls, options);
            let client = client.map_err(|e| unusable(format!("registry of {custodian}: {e}")))?;
            custodians.insert(custodian.clone(), client);
        }
        Ok(Self { deployment: trust.own().deployment, custodians, is_authority: true })
    }

    /// Connects as a device to the audit planes in `addresses`, for the calls that need no certificate.
    pub fn of_device(trust: &TrustStore, addresses: &BTreeMap<String, Vec<String>>) -> Self {
        let options = ClientOptions { attempts_max: ATTEMPTS_MAX, ..ClientOptions::default() };
        let mut custodians = BTreeMap::new();
        for (custodian, descriptor) in trust.custodians() {
            let Some(endpoints) = addresses.get(custodian.as_str()) else { continue };
            // One wrong address must not stop a revocation.
            match Client::new(endpoints, descriptor.ca_pem.as_bytes(), None, options) {
                Ok(client) => drop(custodians.insert(custodian, client)),
                Err(e) => tracing::warn!(%custodian, "invalid audit plane in client.toml: {e}"),
            }
        }
        Self { deployment: trust.own().deployment, custodians, is_authority: false }
    }

    pub(crate) fn into_clients(self) -> Vec<Client> {
        self.custodians.into_values().collect()
    }

    /// Connects as an authority of a local deployment.
    pub fn of_layout(layout: &Layout, authority: &Path) -> Result<Self, Failure> {
        let mut addresses = BTreeMap::new();
        // The layout still lists the custodians that a revision has removed.
        let is_member = |name: &str| authority.join(format!("trust/{name}.json")).exists();
        for cluster in layout.custodians().filter(|c| is_member(&c.name)) {
            let custodian = CustodianId::new(&cluster.name).map_err(unusable)?;
            let nodes = cluster.nodes.iter().filter_map(|n| n.registry);
            addresses.insert(custodian, nodes.map(|a| format!("https://{a}")).collect());
        }
        Self::of(authority, &addresses)
    }

    /// Sends the authority's descriptor to every custodian. Yields the answers as they arrive.
    pub fn publish<'a>(
        &'a self,
        operation: &'a PublishDescriptor,
    ) -> impl futures::Stream<Item = (&'a CustodianId, Result<TrustedDescriptors, ClientError>)>
    {
        let calls = FuturesUnordered::new();
        for (id, client) in &self.custodians {
            calls.push(async move { (id, client.call(operation).await) });
        }
        calls
    }

    /// Submits a statement about `account`, or the genesis of a new one, to every custodian at once.
    pub async fn submit(&self, account: Option<&AccountId>, statement: &Envelope) -> StatementAcks {
        let body = statement.into();
        match account.copied() {
            None => self.submit_to_all(&CreateAccount { body }, None, |_| false).await,
            Some(account) => {
                self.submit_to_all(&AdvanceAccount { account, body }, None, |_| false).await
            }
        }
    }

    /// Submits a genesis to every custodian, and reports the answers so far to `progress`.
    pub async fn submit_genesis(
        &self,
        genesis: &Envelope,
        until: Instant,
        progress: impl Fn(&StatementAcks),
    ) {
        let report = |acks: &StatementAcks| {
            progress(acks);
            false
        };
        self.submit_to_all(&CreateAccount { body: genesis.into() }, Some(until), report).await;
    }

    /// Asks every custodian for an account. Yields the answers as they arrive.
    pub fn ask<'a>(
        &'a self,
        get: &'a GetAccount,
    ) -> FuturesUnordered<impl Future<Output = (&'a CustodianId, Result<Account, ClientError>)>>
    {
        let calls = FuturesUnordered::new();
        for (id, client) in &self.custodians {
            calls.push(async move { (id, client.call(get).await) });
        }
        calls
    }

    /// Submits a revocation or veto to every custodian. Returns as soon as the answers are `enough`.
    pub async fn submit_restriction(
        &self,
        account: &AccountId,
        statement: &Envelope,
        enough: impl Fn(&StatementAcks) -> bool,
    ) -> StatementAcks {
        let (account, body) = (*account, statement.into());
        let until = Some(Instant::now() + ANSWERS_WAIT);
        match self.is_authority {
            true => self.submit_to_all(&AdvanceAccount { account, body }, until, enough).await,
            false => self.submit_to_all(&SubmitRevocation { body }, until, enough).await,
        }
    }

    /// Asks every custodian to attest the erasure of a closed account. Needs [`Self::of_device`].
    ///
    /// The result lacks the custodians that did not answer. No signature is verified here.
    pub async fn ask_erasure(
        &self,
        account: AccountId,
    ) -> BTreeMap<CustodianId, Option<AccountAttestation>> {
        let (get, mut asked) = (&GetAccountErasure { account }, FuturesUnordered::new());
        for (id, client) in &self.custodians {
            asked.push(async move { (id, client.call(get).await) });
        }
        let (until, mut answers) = (Some(Instant::now() + ANSWERS_WAIT), BTreeMap::new());
        while let Some((custodian, answer)) = next_before(until, &mut asked).await {
            match answer {
                Ok(answer) => {
                    // One custodian must not spoil the attestation of another.
                    let own = answer.attestation.filter(|a| a.custodian == *custodian);
                    answers.insert(custodian.clone(), own);
                }
                Err(e) => tracing::info!(%custodian, "cannot ask about an erasure: {e}"),
            }
        }
        answers
    }

    async fn submit_to_all<O: Operation<Reply = AccountTip>>(
        &self,
        operation: &O,
        until: Option<Instant>,
        enough: impl Fn(&StatementAcks) -> bool,
    ) -> StatementAcks {
        let mut asked = FuturesUnordered::new();
        for (id, client) in &self.custodians {
            asked.push(async move { (id, submit_to(client, operation).await) });
        }
        let unreachable = self.custodians.keys().map(ToString::to_string).collect();
        let mut out = StatementAcks { acks: Vec::new(), refused: Vec::new(), unreachable };
        while !enough(&out)
            && let Some((id, answer)) = next_before(until, &mut asked).await
        {
            let custodian = id.to_string();
            out.unreachable.retain(|other| *other != custodian);
            match answer {
                Ok(AccountTip { tip, .. }) => out.acks.push(StatementAck { custodian, ..tip }),
                Err(ClientError::Problem(p)) if p.status < 500 => {
                    out.refused.push((custodian, statement_code(&p), p.detail));
                }
                Err(e) => {
                    tracing::info!(%custodian, "cannot submit a statement: {e}");
                    out.unreachable.push(custodian);
                }
            }
        }
        out.acks.sort_by(|a, b| a.custodian.cmp(&b.custodian));
        out
    }

    /// Submits the genesis of an account to only one custodian.
    pub async fn register_at(&self, at: &CustodianId, genesis: &Envelope) -> Result<(), Failure> {
        let unknown = || unusable(format!("the registry plane of {at} is not known"));
        let create = CreateAccount { body: genesis.into() };
        submit_to(self.custodians.get(at).ok_or_else(unknown)?, &create).await?;
        Ok(())
    }

    /// Makes the account's card from the tip that most custodians report.
    pub async fn card(&self, account: AccountId) -> Result<AccountCard, Failure> {
        self.card_of(account, &self.views(&account).await?)
    }

    /// Like [`Self::card`], from the result of [`Self::views`].
    pub fn card_of(
        &self,
        account: AccountId,
        views: &AccountViews,
    ) -> Result<AccountCard, Failure> {
        let view =
            agreed_view(views).ok_or_else(|| unusable("no custodian's registry plane is known"))?;
        AccountCard::of(account, self.deployment, view)
    }

    /// Gets the account from every custodian that answers. Fails if none does.
    pub async fn views(&self, account: &AccountId) -> Result<AccountViews, Failure> {
        let get = &GetAccount { account: *account };
        let mut asked = self.ask(get);
        let (mut views, mut error, mut until) = (AccountViews::new(), None, None);
        while let Some((custodian, answer)) = next_before(until, &mut asked).await {
            match answer {
                Ok(view) => {
                    views.insert(custodian.to_string(), view);
                    until.get_or_insert_with(|| Instant::now() + LATE_WAIT);
                }
                Err(e) => error = error.or(Some(e)),
            }
        }
        error.filter(|_| views.is_empty()).map_or(Ok(views), |e| Err(e.into()))
    }
}

async fn next_before<F: Future>(
    until: Option<Instant>,
    asked: &mut FuturesUnordered<F>,
) -> Option<F::Output> {
    match until {
        Some(until) => timeout_at(until, asked.next()).await.ok()?,
        None => asked.next().await,
    }
}

async fn submit_to<O: Operation>(to: &Client, operation: &O) -> Result<O::Reply, ClientError> {
    let until = Instant::now() + UNKNOWN_WAIT;
    loop {
        match to.call(operation).await {
            Err(ClientError::Problem(p))
                if statement_code(&p) == StatementCode::UnknownAuthority
                    && Instant::now() < until =>
            {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            other => return other,
        }
    }
}

/// Reads the code of a custodian's problem, which has no prefix, unlike that of a home.
fn statement_code(problem: &Problem) -> StatementCode {
    problem.code.to_string().as_str().into()
}
