//! Custodians' registry planes, where identity authorities submit statements about accounts.
//!
//! Callers need an authority's certificate, so this works only for the authority itself, and in an embedded
//! deployment, whose directory holds everybody's keys.

use super::card::AccountCard;
use crate::client::{Client, ClientError, ClientOptions};
use crate::exit::{Exit, Failure};
use futures::future::join_all;
use quorate_authz::envelope::Envelope;
use quorate_core::types::{AccountId, CustodianId, DeploymentId};
use quorate_net::layout::Layout;
use quorate_net::pki::{CertSource, TrustStore, tls};
use quorate_protocol::api::registry::{Account, AccountTip};
use quorate_protocol::api::{StatementAck, StatementAcks};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// Most attempts for one request: enough to wait for an election.
const ATTEMPTS_MAX: u32 = 12;
/// A custodian that has just started may not have registered its authorities yet.
const UNKNOWN_WAIT: Duration = Duration::from_secs(20);
const UNKNOWN_POLL: Duration = Duration::from_millis(500);

/// A client of every custodian's registry plane.
pub struct RegistryClient {
    deployment: DeploymentId,
    custodians: BTreeMap<CustodianId, Client>,
}

fn unusable(what: impl std::fmt::Display) -> Failure {
    let next = "name the directory that `quorate identity init` made, and trust every custodian's descriptor there";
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
        Ok(Self { deployment: trust.own().deployment, custodians })
    }

    /// Connects as an authority of a local deployment.
    pub fn of_layout(layout: &Layout, authority: &Path) -> Result<Self, Failure> {
        let mut addresses = BTreeMap::new();
        for cluster in layout.clusters.iter().skip(1) {
            let custodian = CustodianId::new(&cluster.name).map_err(unusable)?;
            let nodes = cluster.nodes.iter().filter_map(|n| n.registry);
            addresses.insert(custodian, nodes.map(|a| format!("https://{a}")).collect());
        }
        Self::of(authority, &addresses)
    }

    /// Submits a statement about `account`, or the genesis of a new one, to every custodian at once.
    pub async fn submit(&self, account: Option<&AccountId>, statement: &Envelope) -> StatementAcks {
        let path = match account {
            None => "/v1/accounts".to_owned(),
            Some(account) => format!("/v1/accounts/{account}/statements"),
        };
        let each = self.custodians.values().map(|client| submit_to(client, &path, statement));
        let mut out =
            StatementAcks { acks: Vec::new(), refused: Vec::new(), unreachable: Vec::new() };
        for (custodian, answer) in self.custodians.keys().zip(join_all(each).await) {
            let custodian = custodian.to_string();
            match answer {
                Ok(AccountTip { number, hash, entry, time_ms, signature, .. }) => {
                    let ack = StatementAck { custodian, number, hash, entry, time_ms, signature };
                    out.acks.push(ack);
                }
                Err(ClientError::Problem(p)) if p.status < 500 => {
                    out.refused.push((custodian, p.code, p.detail));
                }
                Err(e) => {
                    tracing::info!(%custodian, "cannot submit a statement: {e}");
                    out.unreachable.push(custodian);
                }
            }
        }
        out
    }

    /// Submits the genesis of an account to only one custodian.
    pub async fn register_at(&self, at: &CustodianId, genesis: &Envelope) -> Result<(), Failure> {
        let unknown = || unusable(format!("the registry plane of {at} is not known"));
        submit_to(self.custodians.get(at).ok_or_else(unknown)?, "/v1/accounts", genesis).await?;
        Ok(())
    }

    /// Makes the account's card from the newest record at any custodian.
    pub async fn card(&self, account: AccountId) -> Result<AccountCard, Failure> {
        AccountCard::of(account, self.deployment, &self.account(&account).await?)
    }

    /// Gets the account from the custodian that has most statements about it.
    pub async fn account(&self, account: &AccountId) -> Result<Account, Failure> {
        let path = format!("/v1/accounts/{account}");
        let each = self.custodians.values().map(|c| c.get::<Account>(&path));
        let answers = join_all(each).await.into_iter();
        let newest = answers.max_by_key(|answer| answer.as_ref().ok().map(|a| a.number));
        Ok(newest.ok_or_else(|| unusable("no custodian's registry plane is known"))??)
    }
}

async fn submit_to(to: &Client, path: &str, body: &Envelope) -> Result<AccountTip, ClientError> {
    let until = Instant::now() + UNKNOWN_WAIT;
    loop {
        match to.post(path, body).await {
            Err(ClientError::Problem(p))
                if p.code == "unknown_authority" && Instant::now() < until =>
            {
                tokio::time::sleep(UNKNOWN_POLL).await;
            }
            other => return other,
        }
    }
}
