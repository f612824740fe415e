//! Real custodians of one node each, and the faults between them and the home.
//!
//! They do not know each other, so they learn statements only from the home.

use super::accounts::{PEOPLE, Person, authority};
use super::fixtures::{DEPLOYMENT, policy, until, wall};
use quorate_authz::budget::{ACCOUNT_BUDGET, HOME_NODE_BUDGET, ReleaseBudget};
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatPayload;
use quorate_authz::officers::{Action, testkit as officers};
use quorate_authz::periods::KeyPeriod;
use quorate_core::crypto::seal::{Place, ReleaseBinding, Sender, ShareBinding, release_info};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::kv::MemKv;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, HomeId, KeyAge, KeyId, KeyPurpose, NodeId, Secret, Share,
};
use quorate_custodian_node::testkit::{Nobody, OneLog, SharedLog, operator, signed_by_quorum};
use quorate_custodian_node::{
    Custodian, CustodianOptions, Dependencies, SigningKeys, Slots, Vault,
};
use quorate_custody::Held;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::descriptor::{Body, PublicKey, public_key};
use quorate_net::clock::NodeClock;
use quorate_net::peer::PeerIdentity;
use quorate_net::workers::Workers;
use quorate_platform::system_rng;
use quorate_protocol::erasure::{Attestation, EraseOutcome};
use quorate_protocol::peer::*;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The one node that runs. Descriptors name nodes 1 to 3, so homes must follow a redirect.
pub const LEADER: NodeId = 2;
const HOME_CA: [u8; 32] = [0xca; 32];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Honest,
    Down,
    /// Releases wrong shares, pads accounts' chains, and signs attestations with a wrong key.
    Lies,
}

/// How the transport changes one custodian's replies.
#[derive(Default)]
pub struct Faults {
    pub mode: Mode,
    /// The error of the time that homes are told.
    pub clock_ahead_ms: u64,
    /// The rollback that feeds report. Only peer custodians can detect a real one.
    pub rolled_back_ms: u64,
    /// Feeds report a freeze at the highest possible log position.
    pub invents_freeze: bool,
    /// Adds this many policies to each attestation, and signs it.
    pub pads_attestations: usize,
    /// The number of attestations so far.
    pub attestations: u64,
    /// Refuses every statement of a chat with this code, without passing it on.
    pub refuses: Option<&'static str>,
    /// Refuses a chat statement without signed vouchers. These custodians cannot verify any.
    pub needs_vouchers: bool,
    /// Number of upcoming mandate releases that lose their reply.
    pub loses_mandates: u64,
    /// Refuses with this code to vouch for a chat statement that its signer pays for.
    pub refuses_vouchers: Option<&'static str>,
    /// Acknowledges a chat's statement with a signed tip that has another hash.
    pub misnames_chat_tips: bool,
    /// Agrees to every request for a voucher, but signs nothing.
    pub withholds_vouchers: bool,
    /// Never answers the next request for its programs. That request resets the flag.
    pub withholds_programs: bool,
    /// Deletion statements to keep arrive only after this is reset.
    pub delays_deletions: bool,
    /// Replies to releases wait until this is cancelled.
    pub holds_releases: Option<CancellationToken>,
}

pub struct TestCustodian {
    node: Custodian,
    log: Arc<SharedLog>,
    log_key: SigningKey,
    pub descriptor: Arc<Descriptor>,
    ahead_ms: Arc<AtomicU64>,
    faults: Mutex<Faults>,
    /// Requests for a release, including refused ones.
    releases: AtomicU64,
    lookups: AtomicU64,
    _stop: DropGuard,
}

impl TestCustodian {
    /// Starts a custodian that serves home `ae` and knows the first [`PEOPLE`] accounts.
    pub async fn start(id: CustodianId, dir: &Path) -> Self {
        let place = Place { deployment: DEPLOYMENT, custodian: id.clone() };
        let log =
            SharedLog::new(&place, policy().identities()[&id], [LEADER].into(), Duration::ZERO);
        let (log, ahead_ms) = (Arc::new(log), Arc::new(AtomicU64::new(0)));
        let (ahead, stop) = (ahead_ms.clone(), CancellationToken::new());
        let key = || SigningKey::generate(&mut system_rng());
        let (log_key, dir) = (key(), dir.join(id.as_str()));
        std::fs::create_dir(&dir).unwrap();
        let approvals = vec![
            officers::approve_home("ae", "Home LLC", HOME_CA),
            Action::ApproveAuthority { record: authority() },
            officers::approve_policy(&policy()),
        ];
        let first_statements = officers::keyring(DEPLOYMENT, &id).set_up(approvals, wall());
        let given = Dependencies {
            slots: Slots::new(
                Vault::open(&dir, &place, LEADER, Secret::take(&mut [9; 32])).unwrap(),
                None,
            ),
            place,
            signing: SigningKeys { log: SigningKey::from_seed(&log_key.seed()), witness: key() }
                .into(),
            consensus: Arc::new(OneLog(LEADER, log.clone())),
            peers: Arc::new(Nobody),
            homes: Arc::new(|| [(home(), HOME_CA)].into()),
            trust_directory: Arc::new(Nobody),
            clock: NodeClock::manual(Arc::new(move || wall() + ahead.load(Ordering::Relaxed))),
            options: CustodianOptions { first_statements, ..CustodianOptions::default() },
            config: None,
        };
        let this = Self {
            node: Custodian::start(given, &Workers::new(stop.clone())),
            descriptor: Arc::new(descriptor(&id, PublicKey(log_key.public()))),
            log,
            log_key,
            ahead_ms,
            faults: Mutex::default(),
            releases: AtomicU64::new(0),
            lookups: AtomicU64::new(0),
            _stop: stop.drop_guard(),
        };
        this.log.elect_first(&this.node);
        let has_policy =
            || !quorate_custody::approved_policies(&this.state().0).unwrap().is_empty();
        until("the custodian serves", 60_000, || this.node.serves() && has_policy()).await;
        for person in (1..=PEOPLE).map(Person) {
            this.submit_account_statement(person.account_genesis()).await;
        }
        this
    }

    pub fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }
    pub fn releases(&self) -> u64 {
        self.releases.load(Ordering::Relaxed)
    }
    pub fn lookups(&self) -> u64 {
        self.lookups.load(Ordering::Relaxed)
    }

    /// Locks the replicated state and the index of its last entry.
    pub fn state(&self) -> MutexGuard<'_, (MemKv, u64)> {
        self.log.state.lock().unwrap()
    }
    pub fn share(&self, key: &KeyId) -> Held {
        quorate_custody::share(&self.state().0, key).unwrap()
    }
    /// Returns the number of the chat's newest statement here.
    pub fn tip(&self, chat: &ChatId) -> Option<u64> {
        quorate_custody::chat(&self.state().0, chat).unwrap().map(|chat| chat.tip.number)
    }

    /// Advances the custodian's own clock. Homes are still told the real time.
    pub fn advance_clock(&self, ms: u64) {
        self.ahead_ms.fetch_add(ms, Ordering::Relaxed);
    }

    pub async fn freeze(&self, scope: FreezeScope) {
        self.node.freeze(operator(), scope, "a test".into()).await.unwrap();
    }
    pub async fn decide(&self, act: Action) {
        self.submit_officer_statement(signed_by_quorum(&self.node, act)).await;
    }
    pub async fn submit_officer_statement(&self, statement: Envelope) {
        self.node.submit_officer_statement(operator(), statement).await.unwrap();
    }
    pub async fn submit_account_statement(&self, statement: Envelope) {
        let request = StatementRequest {
            home: home(),
            deployment: DEPLOYMENT,
            statement,
            vouchers: Vec::new(),
        };
        let reply = self.answer(1, CustodianRequest::AccountStatement(request)).await;
        assert!(matches!(reply, CustodianReply::Statement(Ok(_))), "{reply:?}");
    }
    pub async fn submit_chat_statement(&self, statement: Envelope) {
        let request = StatementRequest {
            home: home(),
            deployment: DEPLOYMENT,
            statement,
            vouchers: Vec::new(),
        };
        let reply = self.answer(1, CustodianRequest::ChatStatement(request)).await;
        assert!(matches!(reply, CustodianReply::Statement(Ok(_))), "{reply:?}");
    }

    /// Passes a request of a home's node to the custodian, and applies the [`Faults`].
    pub async fn answer(&self, node: NodeId, request: CustodianRequest) -> CustodianReply {
        use {CustodianReply as Reply, CustodianRequest as Request};
        if let (Request::ChatStatement(_), Some(code)) = (&request, self.faults().refuses) {
            return Reply::Statement(Err(refusal(code)));
        }
        if let Request::ChatStatement(r) = &request
            && self.faults().needs_vouchers
            && r.vouchers.iter().all(|voucher| voucher.tip.signature.is_empty())
        {
            return Reply::Statement(Err(refusal("bad_date")));
        }
        match request {
            Request::Lookup(_) => self.lookups.fetch_add(1, Ordering::Relaxed),
            Request::Release(_) | Request::MandateRelease(_) | Request::OrderRelease(_) => {
                self.releases.fetch_add(1, Ordering::Relaxed)
            }
            _ => 0,
        };
        let mut reply = self.node.answer(&home_node(node), request.clone()).await;
        let held = self.faults().holds_releases.clone();
        if let (Request::Release(_), Some(held)) = (&request, held) {
            held.cancelled().await;
        }
        let mut faults = self.faults();
        let lies = faults.mode == Mode::Lies;
        match (request, &mut reply) {
            (Request::Vouch(VouchRequest { request, .. }), Reply::Vouch(answer)) => {
                if let Some(code) = faults.refuses_vouchers
                    && let Ok(ChatPayload::Statement(s)) = request.statement.read("statement")
                    && s.is_charged()
                {
                    *answer = Err(refusal(code));
                }
                if faults.withholds_vouchers {
                    *answer = Ok(None);
                }
            }
            (Request::ChatStatement(_), Reply::Statement(Ok(tip))) if faults.misnames_chat_tips => {
                let other = SignedTip { hash: [0; 32], ..tip.clone() };
                *tip = other.signed(&DEPLOYMENT, &self.log_key);
            }
            (Request::Release(request), Reply::Release(reply)) if lies => {
                self.falsify(&request, reply)
            }
            (Request::MandateRelease(_), _) if faults.loses_mandates > 0 => {
                faults.loses_mandates -= 1;
                return Reply::Busy { reason: "the answer was lost".into(), retry_ms: 1 };
            }
            (_, Reply::AccountChain(Some(chain))) if lies => {
                // JSON needs six bytes for each of these characters.
                let padding = Envelope { payload: "\0".repeat(16_000), signatures: Vec::new() };
                chain.statements.extend(vec![padding; 170]);
            }
            (_, Reply::Feed(feed)) => {
                feed.rolled_back_ms = faults.rolled_back_ms;
                feed.freezes.extend(faults.invents_freeze.then_some((FreezeScope::All, u64::MAX)));
            }
            (_, Reply::Erased(outcomes)) => {
                let key = if lies { &officers::key(1) } else { &self.log_key };
                for outcome in outcomes {
                    // A real purge takes days, because the sealing key must expire first.
                    if let EraseOutcome::Destroyed(a) = outcome {
                        a.earlier.extend(vec![policy().id(); faults.pads_attestations]);
                        faults.attestations += 1;
                        *a = Attestation { purged: true, ..a.clone() }.sign(&DEPLOYMENT, key);
                    }
                }
            }
            _ => {}
        }
        reply
    }

    /// Replaces the released shares with random ones that are sealed correctly.
    fn falsify(&self, request: &ReleaseRequest, reply: &mut ReleaseReply) {
        let (id, rng) = (&self.node.place().custodian, &mut system_rng());
        let info = release_info(&DEPLOYMENT, id);
        let (sender, encapsulated) = Sender::new(&request.lease_key, &info, rng).unwrap();
        reply.encapsulated = encapsulated;
        let release = ReleaseBinding {
            authority: quorate_authz::grant::GrantHash::of(&request.grant).0,
            node: request.node,
            lease_key: request.lease_key.hash(),
        };
        for (&KeyRef { chat, key_id }, result) in request.keys.iter().zip(&mut reply.shares) {
            if let ShareResult::Share { sealed } = result {
                let (custodian, policy) = (id.clone(), policy().id());
                let share = ShareBinding {
                    deployment: DEPLOYMENT,
                    custodian,
                    chat,
                    key_id,
                    purpose: KeyPurpose::Content,
                    policy,
                };
                *sealed = sender.seal(&share, &release, rand::random(), &Share::generate(rng));
            }
        }
    }
}

/// Returns a custodian's rows after node 1 got all the keys that `accounts` may have.
///
/// Real requests would take too long. The rows are dated in the far future, so they never refill.
pub fn spent_budgets(accounts: impl IntoIterator<Item = AccountId>) -> MemKv {
    let mut rows = MemKv::default();
    for account in accounts {
        let mut budget = ReleaseBudget::open(&rows, u64::MAX, &account, &home(), 1).unwrap();
        while budget.take(KeyAge::Recent).is_ok() {}
        budget.save(&mut rows).unwrap();
    }
    rows
}

/// The rows after other accounts have used up the budget of the home's node 1.
pub static SPENT_NODE_BUDGET: LazyLock<MemKv> = LazyLock::new(|| {
    let accounts = 0..HOME_NODE_BUDGET.capacity.div_ceil(ACCOUNT_BUDGET.capacity);
    spent_budgets(accounts.map(|_| AccountId(rand::random())))
});

fn refusal(code: &str) -> StatementRefused {
    StatementRefused { code: code.into(), reason: "the test says so".into(), have: None }
}

fn home() -> HomeId {
    HomeId::new("ae").unwrap()
}

pub fn home_node(node: NodeId) -> PeerIdentity {
    PeerIdentity { role: ClusterRole::Home, cluster: "ae".into(), node }
}

fn descriptor(id: &CustodianId, log_key: PublicKey) -> Descriptor {
    /// Descriptors carry a CA; nothing here looks at it.
    static CA_PEM: LazyLock<String> =
        LazyLock::new(|| rcgen::generate_simple_self_signed(vec!["ca".into()]).unwrap().cert.pem());
    let (name, identity) = (id.to_string(), ed25519_dalek::SigningKey::from_bytes(&rand::random()));
    let body = Body {
        deployment: DEPLOYMENT,
        role: ClusterRole::Custodian,
        id: name.clone(),
        revision: 1,
        level: quorate_core::version::NEWEST_LEVEL,
        jurisdiction: name.clone(),
        legal_entity: format!("{name} trust"),
        service_name: None,
        provider: name.clone(),
        network: name,
        contact: None,
        ignorable: Default::default(),
        ca_pem: CA_PEM.clone(),
        identity_key: public_key(&identity),
        statement_keys: Vec::new(),
        rotations: Vec::new(),
        former_identities: Vec::new(),
        first_period: Some(KeyPeriod {
            custodian: id.clone(),
            number: 1,
            log_key,
            witness_key: log_key,
            identity_key: public_key(&identity),
            until_ms: 1 << 47,
            descriptor_revision: 1,
            charter_revision: 0,
        }),
        period: None,
        retired_periods: Vec::new(),
        issuers_from: Default::default(),
        retired_issuers: Vec::new(),
        retired_cas: Default::default(),
        ports: Default::default(),
        first_officers: None,
        removed_nodes: Default::default(),
        revoked_people: Default::default(),
        key_slots: Default::default(),
        endpoints: (1..=3).map(|n| (n, format!("127.0.0.1:{n}"))).collect(),
    };
    Descriptor::sign(body, &identity).unwrap()
}
