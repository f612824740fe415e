//! Share stores and releases, asked of one custodian as a home node asks.
//!
//! The peer plane believes nobody without a home's certificate, and only where
//! one hand laid everything out ([`Layout`]) is a home node's at hand. So this
//! acts *as* a node of the home, over one connection a peer as that node has,
//! and what it stores are shares that no home knows of: orphans that stay at the
//! custodian, as `quorate bench` says before it begins.
//!
//! A release takes a grant of somebody who is in the key's chat, and an account
//! has a budget. So people are made for it, enrolled by the deployment's own
//! authority at that custodian, each with a chat and a grant of their own.

use super::{Case, Done, WARM_UP, spread};
use crate::home_node::HomeNode;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_authz::identity::account_id;
use quorate_client::accounts::Signer;
use quorate_client::accounts::enrolment::{LocalAuthorities, found};
use quorate_client::client::ClientError;
use quorate_client::exit::{Exit, Failure};
use quorate_core::crypto::seal::{Sender, deal_info};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::policy::load;
use quorate_core::sharing::{commitment, commitment_holds};
use quorate_core::types::{ChatId, CustodianId, EpochNo, KeyId, PolicyId, SessionId, Share};
use quorate_net::config::Config;
use quorate_net::layout::Layout;
use quorate_net::pki::{TrustStore, facts};
use quorate_protocol::operation::Access;
use quorate_protocol::peer::{
    CustodianReply, CustodianRequest, KEYS_PER_REQUEST_MAX, KeyRef, Reason, SealSession,
    SealedItem, StatementRequest, StoreOutcome, StoreRequest,
};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

/// Keys stored before releases are measured, at least; they are released again and again.
const RELEASED_KEYS: usize = 4_096;
/// Keys one account is released before the next one asks: what a custodian's budget allows at once.
const KEYS_PER_ACCOUNT: i64 = 2_048;
/// Accounts made for each second of releases.
const ACCOUNTS_PER_SECOND: u64 = 48;
/// Fewest and most accounts made.
const ACCOUNTS: (u64, u64) = (64, 4_096);
/// Accounts in the making at once.
const ACCOUNTS_AT_ONCE: usize = 32;

/// A node of the home, and the custodian it asks.
pub struct Target {
    home: HomeNode,
    custodian: CustodianId,
    log_key: [u8; 32],
    policy: PolicyId,
    layout: Layout,
    sender: Sender,
    session: SealSession,
    batch: usize,
}

fn unusable(what: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Failed,
        "bench_peer_plane",
        what.to_string(),
        "the deployment must be one that `quorate dev` or `quorate deploy init` laid out, and running",
    )
}

impl Target {
    /// Becomes the first node of the home laid out in `dir`, and opens a seal
    /// session to `custodian` (without one: the first custodian laid out).
    pub async fn of(
        dir: &Path,
        custodian: Option<&str>,
        batch: usize,
    ) -> Result<Arc<Self>, Failure> {
        if !dir.join("layout.toml").exists() {
            return Err(Failure::usage(
                format!(
                    "{} has no layout.toml: its home's certificates are not here",
                    dir.display()
                ),
                "share stores and releases can be measured only in a deployment that one hand laid out for tests",
            ));
        }
        let layout = Layout::load(dir).map_err(unusable)?;
        let name = match custodian {
            Some(name) => name,
            None => layout.clusters.get(1).map_or("", |c| c.name.as_str()),
        };
        let custodian = CustodianId::new(name).map_err(unusable)?;
        let place = layout.home().nodes.first();
        let place = place.ok_or_else(|| unusable("layout.toml names no home node"))?;
        let config = Config::load(&place.config).map_err(unusable)?;
        let home = HomeNode::of(&config).map_err(unusable)?;
        let descriptor = home.trust.custodians().remove(&custodian).ok_or_else(|| {
            let known: Vec<_> =
                home.trust.custodians().into_keys().map(|c| c.to_string()).collect();
            Failure::usage(
                format!("the home knows no custodian {custodian}"),
                format!("its custodians are {}", known.join(", ")),
            )
        })?;
        let log_key = descriptor.log_key.map(|k| k.0);
        let policy = policy(&config, &home.trust, &custodian)?;
        let statement = home.custodians.sealing_key(&custodian).await.map_err(unusable)?;
        let info = deal_info(&home.deployment, &custodian, statement.version);
        let (sender, encapsulated) =
            Sender::new(&statement.public, &info, &mut rand::rng()).map_err(unusable)?;
        Ok(Arc::new(Self {
            home,
            log_key: log_key
                .ok_or_else(|| unusable("the custodian's descriptor has no log key"))?,
            policy,
            layout,
            sender,
            session: SealSession {
                id: SessionId(rand::random()),
                custodian: custodian.clone(),
                version: statement.version,
                expires_ms: statement.expires_ms,
                encapsulated,
            },
            custodian,
            batch,
        }))
    }

    /// What a person should know before this runs.
    pub fn warning(&self) -> String {
        format!(
            "note: this writes shares that no home uses, and test accounts, to custodian {}; they stay there",
            self.custodian
        )
    }

    async fn ask(&self, request: &CustodianRequest) -> Result<CustodianReply, ClientError> {
        let asked = self.home.ask(&self.custodian, request);
        asked.await.map_err(|detail| ClientError::Unknown { detail })
    }

    fn malformed(&self, detail: impl std::fmt::Display) -> ClientError {
        ClientError::Malformed {
            path: format!("custodian {}", self.custodian),
            detail: detail.to_string(),
        }
    }

    fn item(&self, chat: ChatId, epoch: EpochNo) -> SealedItem {
        let key_id = KeyId(rand::random());
        let share = Share::generate(&mut rand::rng());
        let place = self.home.place(&self.custodian, KeyRef { chat, key_id }, self.policy);
        let sealed = self.sender.seal(&place, None, rand::random(), &share);
        SealedItem {
            chat,
            epoch,
            key_id,
            policy: self.policy,
            commitment: commitment(&key_id, &self.custodian, &share),
            sealed,
            expires_ms: None,
        }
    }

    /// Stores shares of `count` fresh keys of `chat` in one request.
    async fn store(&self, chat: ChatId, count: usize) -> Result<Vec<Stored>, ClientError> {
        let epochs = 0..EpochNo::try_from(count).unwrap_or(EpochNo::MAX);
        let items: Vec<_> = epochs.map(|epoch| self.item(chat, epoch)).collect();
        let keys = items.iter().map(|i| Stored {
            key: KeyRef { chat: i.chat, key_id: i.key_id },
            commitment: i.commitment,
        });
        let keys = keys.collect();
        let request = CustodianRequest::Store(StoreRequest {
            home: self.home.home.clone(),
            deployment: self.home.deployment,
            session: self.session.clone(),
            items,
        });
        let stored =
            |o: &StoreOutcome| matches!(o, StoreOutcome::Stored | StoreOutcome::AlreadyStored);
        match self.ask(&request).await? {
            CustodianReply::Store(all) if all.len() == count && all.iter().all(stored) => Ok(keys),
            _ => Err(self.malformed("it did not store all shares")),
        }
    }

    /// Has the shares of `keys` released under `grant`; `check` opens every one and verifies the receipt.
    async fn release(&self, grant: &str, keys: &[Stored], check: bool) -> Result<(), ClientError> {
        let (home, custodian) = (&self.home, &self.custodian);
        let asked = keys.iter().map(|k| k.key).collect();
        let released = home.release(custodian, Reason::Drill, grant, asked).await;
        let (request, reply) = released.map_err(|e| self.malformed(e))?;
        if reply.shares.len() != keys.len() {
            return Err(self.malformed("it did not release all shares"));
        }
        if check {
            let receipt = &reply.receipt;
            let verified = receipt.verify(&home.deployment, custodian, &request, &self.log_key);
            verified.map_err(|e| self.malformed(e))?;
            let each = keys.iter().map(|k| k.key);
            let shares = home.open(custodian, grant, &reply, self.policy, each);
            let shares = shares.map_err(|e| self.malformed(e))?;
            let same = |(k, share): (&Stored, &Share)| {
                commitment_holds(&k.key.key_id, custodian, share, &k.commitment)
            };
            if !keys.iter().zip(&shares).all(same) {
                return Err(self.malformed("a released share does not match its commitment"));
            }
        }
        Ok(())
    }

    /// Somebody with a chat at the custodian, and `count` keys in it.
    async fn reader(&self, hands: &LocalAuthorities, count: usize) -> Result<Reader, Failure> {
        let key = SigningKey::generate(&mut rand::rng());
        let authorities = hands.ids();
        let mut genesis = found(&self.home.deployment, authorities.clone(), &key)?;
        hands.sign(&mut genesis, &authorities, 1)?;
        let account = account_id(&genesis);
        hands.registry.found_at(&self.custodian, &genesis).await?;
        let person = Signer::new(account, key, self.home.deployment, self.home.home.clone());
        let (chat, statement) = person.found_chat(false);
        let request = CustodianRequest::ChatStatement(StatementRequest {
            home: self.home.home.clone(),
            deployment: self.home.deployment,
            statement,
        });
        if !matches!(self.ask(&request).await?, CustodianReply::Statement(Ok(_))) {
            return Err(self.malformed("it did not accept a new chat").into());
        }
        let keys = self.store(chat, count).await?;
        let grant = person.grant(&Access::read(vec![chat]));
        Ok(Reader { grant: grant.map_err(unusable)?, keys, left: AtomicI64::new(KEYS_PER_ACCOUNT) })
    }
}

/// The policy shares are stored under: the home's first that deals to `custodian`.
fn policy(
    config: &Config,
    trust: &TrustStore,
    custodian: &CustodianId,
) -> Result<PolicyId, Failure> {
    let path = config.trust.policy.clone().unwrap_or_default();
    let text = std::fs::read_to_string(&path)
        .map_err(|e| Failure::file("read the policy file", &path, &e))?;
    let file = load(&text, &facts(trust, trust.own())).map_err(unusable)?;
    let found =
        file.policies.into_values().find(|named| named.policy.custodians().contains(custodian));
    found
        .map(|named| named.policy.id())
        .ok_or_else(|| unusable(format!("no policy of the home deals to {custodian}")))
}

struct Stored {
    key: KeyRef,
    commitment: [u8; 32],
}

/// Stores of `batch` fresh shares a request.
pub struct ShareStores(pub Arc<Target>);

impl Case for ShareStores {
    fn name(&self) -> &'static str {
        "share stores"
    }
    fn operation(&self, _client: usize, _n: usize) -> BoxFuture<'_, Result<Done, ClientError>> {
        Box::pin(async move {
            let chat = ChatId(rand::random());
            let stored = self.0.store(chat, self.0.batch).await?;
            Ok(Done { items: stored.len() as u64, last: false })
        })
    }
}

/// Releases of `batch` keys a request. Each client's first answers are
/// verified and opened as a home would; of later ones the shares are counted,
/// because on one machine the client's work would be taken from the custodian.
pub struct Releases {
    target: Arc<Target>,
    readers: Vec<Reader>,
    current: AtomicUsize,
}

struct Reader {
    grant: Arc<str>,
    keys: Vec<Stored>,
    /// What is left of the account's budget.
    left: AtomicI64,
}

impl Releases {
    /// Makes the people and stores the shares that are to be released to them in `seconds`.
    pub async fn prepare(target: Arc<Target>, seconds: u64) -> Result<Self, Failure> {
        let hands = LocalAuthorities::of(&target.layout)?;
        let accounts = seconds.saturating_mul(ACCOUNTS_PER_SECOND);
        let accounts = accounts.clamp(ACCOUNTS.0, ACCOUNTS.1) as usize;
        let each = target.batch.max(RELEASED_KEYS / accounts).min(KEYS_PER_REQUEST_MAX);
        let making = (0..accounts).map(|_| target.reader(&hands, each));
        let readers = stream::iter(making).buffer_unordered(ACCOUNTS_AT_ONCE);
        let readers = readers.try_collect().await?;
        Ok(Self { target, readers, current: AtomicUsize::new(0) })
    }

    /// Somebody who may still have `batch` keys; `None` when everybody's budget is spent.
    fn reader(&self, batch: usize) -> Option<&Reader> {
        let batch = i64::try_from(batch).unwrap_or(i64::MAX);
        loop {
            let at = self.current.load(Ordering::Relaxed);
            let reader = self.readers.get(at)?;
            if reader.left.fetch_sub(batch, Ordering::Relaxed) >= batch {
                return Some(reader);
            }
            let _ = self.current.compare_exchange(at, at + 1, Ordering::Relaxed, Ordering::Relaxed);
        }
    }
}

impl Case for Releases {
    fn name(&self) -> &'static str {
        "releases"
    }
    fn operation(&self, client: usize, n: usize) -> BoxFuture<'_, Result<Done, ClientError>> {
        Box::pin(async move {
            let batch = self.target.batch;
            let Some(reader) = self.reader(batch) else {
                return Ok(Done { items: 0, last: true });
            };
            let places = (reader.keys.len() - batch + 1) as u64;
            let from = (spread(client, n) % places) as usize;
            let keys = &reader.keys[from..from + batch];
            self.target.release(&reader.grant, keys, n < WARM_UP).await?;
            Ok(Done { items: batch as u64, last: false })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_deployment_of_many_hands_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("client.toml"), "").unwrap();
        let refused = Target::of(dir.path(), Some("ch"), 1).await;
        let e = refused.err().expect("no certificate of a home is there");
        assert!(e.exit == Exit::Usage && e.what.contains("layout.toml"), "{e}");
    }
}
