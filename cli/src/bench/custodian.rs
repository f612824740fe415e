//! Benchmarks of share stores and releases at one custodian.
//!
//! The peer plane needs a home node's certificate, so they work only in a local deployment. They use one
//! connection, as a home node does. The shares and accounts that they create stay at the custodian.

use super::{Handled, WARM_UP, spread};
use crate::local::attacks::home_node::HomeNode;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_authz::identity::account_id;
use quorate_client::accounts::Signer;
use quorate_client::accounts::enrolment::LocalAuthorities;
use quorate_client::exit::{Exit, Failure};
use quorate_client::now_ms;
use quorate_core::crypto::seal::{Sender, StoreBinding, deal_info};
use quorate_core::sharing::{commitment, commitment_holds};
use quorate_core::types::{
    ChatId, CustodianId, KeyEpoch, KeyId, KeyTerms, PolicyId, SessionId, Share,
};
use quorate_deployment::layout::Layout;
use quorate_protocol::operation::Access;
use quorate_protocol::peer::{
    CustodianRequest, KeyRef, Reason, SHARES_PER_REQUEST_MAX, SealSession, SealedItem,
    StatementRequest, StoreOutcome, StoreRequest, to_custodian,
};
use quorate_protocol::request::Request;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Least number of keys that are stored first, and then released repeatedly.
const RELEASED_KEYS: usize = 4_096;
/// Keys for each account, within its release budget. Then the next account takes over.
const KEYS_PER_ACCOUNT: usize = 2_048;
const ACCOUNTS_PER_SECOND: usize = 48;
const ACCOUNTS_AT_ONCE: usize = 32;

/// A key, and the commitment to its share.
type StoredShare = (KeyRef, [u8; 32]);

pub struct CustodianBench {
    pub custodian: CustodianId,
    home: HomeNode,
    log_key: [u8; 32],
    policy: PolicyId,
    layout: Layout,
    sender: Sender,
    session: SealSession,
    /// Keys per request.
    batch: usize,
    /// A grant of each account, with the keys that it covers.
    accounts: Vec<(Arc<str>, Vec<StoredShare>)>,
    releases: AtomicUsize,
}

pub(super) fn failed(what: impl std::fmt::Display) -> Failure {
    let next = "use a running deployment that `quorate dev` or `quorate deploy init` created";
    Failure::new(Exit::Failed, "bench_peer_plane", what, next)
}

impl CustodianBench {
    /// Connects to the custodian called `name` (default: the first) as the home's first node.
    pub async fn of(dir: &Path, name: Option<&str>, batch: usize) -> Result<Self, Failure> {
        if !dir.join("layout.toml").exists() {
            let what = format!("{} has no layout.toml, so no home certificate", dir.display());
            return Err(Failure::usage(what, "measure this in a local deployment (`quorate dev`)"));
        }
        if batch > SHARES_PER_REQUEST_MAX {
            let what = format!("a request names at most {SHARES_PER_REQUEST_MAX} keys");
            return Err(Failure::usage(what, "give a smaller --batch"));
        }
        let layout = Layout::load(dir).map_err(failed)?;
        let names: Vec<_> = layout.custodians().map(|c| c.name.as_str()).collect();
        let name = name.or(names.first().copied()).unwrap_or_default();
        let custodian = CustodianId::new(name).map_err(failed)?;
        let home = HomeNode::of(&layout).map_err(failed)?;
        let Some(descriptor) = home.trust.custodians().remove(&custodian) else {
            let next = format!("its custodians are {}", names.join(", "));
            return Err(Failure::usage(format!("the home knows no custodian {name}"), next));
        };
        let log_key = descriptor
            .newest_period()
            .map(|p| p.log_key)
            .ok_or_else(|| failed(format!("{name} has no log key")))?
            .0;
        let trusted = quorate_client::accounts::TrustedCustodians::of_layout(&layout)?;
        let policy = trusted.policies().iter().find(|p| p.custodians().contains(&custodian));
        let policy = policy.ok_or_else(|| failed(format!("no policy includes {name}")))?.id();
        let key = home.sealing_key(&custodian).await.map_err(failed)?;
        let (id, version, expires_ms) = (SessionId(rand::random()), key.version, key.expires_ms);
        let info = deal_info(&home.deployment, &custodian, version);
        let (sender, encapsulated) =
            Sender::new(&key.public, &info, &mut rand::rng()).map_err(failed)?;
        let session =
            SealSession { id, custodian: custodian.clone(), version, expires_ms, encapsulated };
        let (accounts, releases) = Default::default();
        Ok(Self {
            custodian,
            home,
            log_key,
            policy,
            layout,
            sender,
            session,
            batch,
            accounts,
            releases,
        })
    }

    /// Creates enough accounts and shares to measure releases for `seconds`.
    ///
    /// The other custodians get the accounts and chats too, as they do from clients and homes.
    /// Otherwise they would fetch them during the measurement, on the same processors.
    pub async fn with_accounts(self, seconds: u64) -> Result<Self, Failure> {
        let authorities = LocalAuthorities::of(&self.layout)?;
        let count = (seconds as usize * ACCOUNTS_PER_SECOND).clamp(64, RELEASED_KEYS);
        let keys = self.batch.max(RELEASED_KEYS / count);
        let (home, deployment) = (&self.home.home, self.home.deployment);
        let mut others = Vec::new();
        for other in self.home.trust.custodians().into_keys() {
            if other != self.custodian
                && self.home.ask(&other, to_custodian::SealingKey).await.is_ok()
            {
                others.push(other);
            }
        }
        let accounts = stream::iter(0..count).map(async |_| {
            let (key, genesis) = authorities.new_account()?;
            authorities.registry.register_at(&self.custodian, &genesis).await?;
            let signer = Signer::new(account_id(&genesis), key, deployment, home.clone());
            let (chat, statement) = signer.sign_chat_genesis(false);
            let request = StatementRequest {
                home: home.clone(),
                deployment,
                statement,
                vouchers: Vec::new(),
            };
            let reply = self.ask(to_custodian::ChatStatement(request.clone())).await?;
            if reply.is_err() {
                return Err(failed("the custodian did not accept a new chat"));
            }
            for other in &others {
                // A custodian that misses one of them fetches it later.
                let _ = authorities.registry.register_at(other, &genesis).await;
                let _ = self.home.ask(other, to_custodian::ChatStatement(request.clone())).await;
            }
            let grant = signer.token(&Access::read(vec![chat])).map_err(failed)?.expose().clone();
            Ok((grant, self.store_shares(chat, keys).await?))
        });
        let accounts = accounts.buffer_unordered(ACCOUNTS_AT_ONCE).try_collect().await?;
        Ok(Self { accounts, ..self })
    }

    async fn ask<R: Request<CustodianRequest>>(&self, request: R) -> Result<R::Reply, Failure> {
        self.home.ask(&self.custodian, request).await.map_err(failed)
    }

    /// Stores shares of `count` new keys of `chat` in one request.
    async fn store_shares(&self, chat: ChatId, count: usize) -> Result<Vec<StoredShare>, Failure> {
        let tag = self.home.home.tag();
        let seal = |epoch| {
            let rng = &mut rand::rng();
            let key_id = KeyId::generate(now_ms(), rng).tagged(tag);
            let share = Share::generate(rng);
            let (key, policy, expires_ms) = (KeyRef { chat, key_id }, self.policy, None);
            let binding = self.home.binding(&self.custodian, key, policy);
            let (epoch, terms) = (KeyEpoch::Content(epoch), KeyTerms::first(Some(now_ms())));
            let stored = StoreBinding { epoch, terms, expires_ms };
            let sealed = self.sender.seal(&binding, &stored, rand::random(), &share);
            let commitment = commitment(&key_id, &self.custodian, &share);
            let item = SealedItem {
                chat,
                epoch,
                terms,
                key_id,
                policy,
                commitment,
                origin: [0; 16],
                sealed,
                expires_ms,
                exemption: None,
            };
            ((key, commitment), item)
        };
        let (keys, items) = (0..).take(count).map(seal).unzip();
        let (home, deployment) = (self.home.home.clone(), self.home.deployment);
        let request = StoreRequest { home, deployment, session: self.session.clone(), items };
        let stored = |o: &_| matches!(o, StoreOutcome::Stored | StoreOutcome::AlreadyStored);
        match self.ask(to_custodian::Store(request)).await? {
            all if all.len() == count && all.iter().all(stored) => Ok(keys),
            _ => Err(failed("the custodian did not store all shares")),
        }
    }

    pub async fn store(self: Arc<Self>, _client: usize, _n: usize) -> Handled {
        Ok(Some(self.store_shares(ChatId(rand::random()), self.batch).await?.len()))
    }

    pub async fn release(self: Arc<Self>, client: usize, n: usize) -> Handled {
        let Self { home, custodian, batch, .. } = &*self;
        let account = self.releases.fetch_add(1, Ordering::Relaxed) / (KEYS_PER_ACCOUNT / batch);
        let Some((grant, stored)) = self.accounts.get(account) else { return Ok(None) };
        let stored = &stored[spread(client, n) % (stored.len() - batch + 1)..][..*batch];
        let keys: Vec<_> = stored.iter().map(|(key, _)| *key).collect();
        let released = home.release(custodian, Reason::Drill, grant, keys.clone()).await;
        let (request, reply) = released.map_err(failed)?;
        // Verifying every answer would take processor time from a custodian on the same machine.
        if n < WARM_UP {
            let receipt = &reply.receipt;
            receipt.verify(&home.deployment, custodian, &request, &self.log_key).map_err(failed)?;
            let shares = home.open(custodian, grant, &reply, self.policy, &keys).map_err(failed)?;
            let mut pairs = stored.iter().zip(&shares);
            if !pairs.all(|((key, c), share)| commitment_holds(&key.key_id, custodian, share, c)) {
                return Err(failed("a released share does not match its commitment"));
            }
        }
        Ok(Some(*batch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_deployment_of_many_hands_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("client.toml"), "").unwrap();
        let refused = CustodianBench::of(dir.path(), Some("ch"), 1).await;
        let e = refused.err().expect("no certificate of a home is there");
        assert!(e.exit == Exit::Usage && e.what.contains("layout.toml"), "{e}");
    }
}
