//! Submitting statements to three single-node custodians, and their synchronisation.

use super::people::{added, bank, chat_of, founded, key_of_bank, of_account, revocation, signed};
use super::*;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::GrantRefusal;
use quorate_authz::identity::{AccountChange, AuthorityKeys, AuthorityRecord};
use quorate_authz::membership::ChatChange;
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::crypto::labels::SIGN_AUTHORITY;
use quorate_core::crypto::seal::{parts_info, seal_parts};
use quorate_core::types::{KeyEpoch, Nonce};
use quorate_http::registry::{CallingAuthority, RegistryApi, RegistryError};
use quorate_platform::system_rng;
use quorate_protocol::peer::{ReshareReply, ReshareRequest};
use quorate_protocol::reshare::{
    self, Batch, Dealing, Delivery, MoveRefusal, MovedKey, SealedParts,
};

const HOUR: u64 = 60 * 60 * 1000;

pub(super) fn custodian_id(name: &str) -> CustodianId {
    CustodianId::new(name).unwrap()
}

#[derive(Default)]
pub(super) struct World {
    pub(super) sites: RwLock<BTreeMap<CustodianId, Custodian>>,
    /// Unreachable custodians.
    pub(super) cut: RwLock<BTreeSet<CustodianId>>,
    rotations: RwLock<Vec<Envelope>>,
}

struct Around(CustodianId, Arc<World>);

impl TrustDirectory for Around {
    fn homes(&self) -> BTreeMap<HomeId, TrustedHome> {
        let entity = "Home LLC".into();
        let home = TrustedHome { entity, ca: HOME_CA, identity: takeover::identity_key().public() };
        [(HomeId::new("ae").unwrap(), home)].into()
    }
    fn authorities(&self) -> Vec<(AuthorityRecord, Vec<Envelope>)> {
        vec![(bank(), self.1.rotations.read().unwrap().clone())]
    }
    fn custodians(&self) -> Vec<PeerCustodian> {
        let names = ["br", "ch", "is"].map(custodian_id).into_iter();
        names.filter(|id| *id != self.0).map(peer_custodian).collect()
    }
    fn call<'a>(
        &'a self,
        custodian: &'a CustodianId,
        node: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
        Box::pin(async move {
            let cut = self.1.cut.read().unwrap().clone();
            if cut.contains(custodian) || cut.contains(&self.0) {
                return Err(CallError::NotSent("cut off".into()));
            }
            let to = self.1.sites.read().unwrap().get(custodian).cloned();
            let from =
                PeerIdentity { role: ClusterRole::Custodian, cluster: self.0.to_string(), node };
            let to = to.ok_or_else(|| CallError::NotSent("not there".into()))?.exchange_service();
            to.call(from, body.into()).await.map_err(CallError::Refused)
        })
    }
}

/// One custodian, stopped on drop.
pub(super) struct Site {
    pub(super) bench: Bench,
    pub(super) c: Custodian,
}

impl Site {
    pub(super) async fn start(world: &Arc<World>, name: &str, clock: u64) -> Self {
        let id = custodian_id(name);
        let bench = Bench::of(id.clone(), 1, Arc::new(Around(id.clone(), world.clone())));
        bench.set_clocks(clock);
        bench.start(1);
        bench.elect(1).await;
        let c = bench.node(1);
        world.sites.write().unwrap().insert(id, c.clone());
        let site = Self { bench, c };
        let known = |kv: &dyn KvRead| Ok(quorate_custody::authorities(kv)?.len() == 1);
        site.bench.until(|| consensus::view(&*site.c.replica.consensus, known).unwrap()).await;
        site
    }

    pub(super) fn tip(&self, chain: ChainId) -> Option<(u64, bool)> {
        let read = |kv: &dyn KvRead| quorate_custody::chain_tip(kv, &chain);
        let tip = consensus::view(&*self.c.replica.consensus, read).unwrap();
        tip.map(|h| (h.number, h.forked))
    }

    pub(super) async fn tell(
        &self,
        kind: &str,
        statement: &Envelope,
    ) -> Result<SignedTip, StatementRefused> {
        self.deliver(kind, statement, Vec::new()).await
    }

    async fn vouch(&self, chain: ChainId, statement: &Envelope) -> Option<Voucher> {
        self.vouch_with(chain, statement, None).await
    }

    async fn vouch_with(
        &self,
        chain: ChainId,
        statement: &Envelope,
        challenge: Option<Nonce>,
    ) -> Option<Voucher> {
        let request =
            VouchRequest { chain, request: request_for(statement, Vec::new()), challenge };
        match self.c.answer(&home_node(), CustodianRequest::Vouch(request)).await {
            CustodianReply::Vouch(Ok(voucher)) => voucher,
            other => panic!("{other:?}"),
        }
    }

    async fn deliver(
        &self,
        kind: &str,
        statement: &Envelope,
        vouchers: Vec<Voucher>,
    ) -> Result<SignedTip, StatementRefused> {
        let request = request_for(statement, vouchers);
        let request = match kind {
            "account" => CustodianRequest::AccountStatement(request),
            _ => CustodianRequest::ChatStatement(request),
        };
        match self.c.answer(&home_node(), request).await {
            CustodianReply::Statement(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    async fn lookup(&self, device: u8, account: AccountId, chat: ChatId) -> LookupReply {
        let request = CustodianRequest::Lookup(LookupRequest {
            home: HomeId::new("ae").unwrap(),
            deployment: place().deployment,
            account,
            device: device_id(&public(device)),
            chats: vec![chat],
        });
        match self.c.answer(&home_node(), request).await {
            CustodianReply::Lookup(reply) => reply,
            other => panic!("{other:?}"),
        }
    }
}

fn request_for(statement: &Envelope, vouchers: Vec<Voucher>) -> StatementRequest {
    let (home, deployment) = (HomeId::new("ae").unwrap(), place().deployment);
    StatementRequest { home, deployment, statement: statement.clone(), vouchers }
}

fn by(authority: &str) -> CallingAuthority {
    CallingAuthority {
        authority: AuthorityId::new(authority).unwrap(),
        request: RequestId([1; 16]),
    }
}

#[tokio::test]
async fn an_authority_founds_an_account_and_only_it_sees_it() {
    let world = Arc::new(World::default());
    let ch = Site::start(&world, "ch", T0).await;
    let genesis = founded(1);
    let account = account_id(&genesis);
    let tip = ch.c.registry.statement(by("bank"), None, genesis.clone()).await;
    let tip = tip.unwrap();
    assert_eq!((tip.tip.number, tip.account), (0, account.to_string()));
    assert_eq!(tip.tip.hash, hex::encode(genesis.hash()));
    // A retry changes nothing and also succeeds.
    let again = ch.c.registry.statement(by("bank"), None, genesis.clone()).await;
    assert_eq!(again.unwrap().tip.entry, tip.tip.entry);

    let shown = ch.c.registry.account(by("bank"), account).await.unwrap();
    assert_eq!(shown.devices[0].id, device_id(&public(1)).to_string(), "{shown:?}");
    let unapproved = ch.c.registry.account(by("post"), account).await;
    assert!(matches!(unapproved, Err(RegistryError::Refused { .. })), "{unapproved:?}");
    // Even with the officers' approval, another authority would not find the account.
    let other = ch.c.registry.account_for(&by("post"), account).await;
    assert!(matches!(other, Err(RegistryError::NotFound(_))));

    // An authority alone cannot add a device; unsigned statements leave no log entry.
    let add = AccountChange::AddDevice {
        public: public(7),
        expires_ms: T0 + 9 * DAY,
        by: device_id(&public(1)),
    };
    let code = |r: Result<_, RegistryError>| match r {
        Err(RegistryError::Refused { code, .. }) => code.to_string(),
        other => panic!("{:?}", other.map(|_: quorate_protocol::api::registry::AccountTip| ())),
    };
    let alone = of_account(&genesis, &genesis, 1, add.clone(), &[100, 7]);
    let answer = ch.c.registry.statement(by("bank"), Some(account), alone).await;
    assert_eq!(code(answer), "unsigned");
    let before = ch.bench.log_size();
    let mut forged = of_account(&genesis, &genesis, 1, add.clone(), &[100, 7, 1]);
    forged.payload = forged.payload.replace(&public(7).to_string(), &public(8).to_string());
    let answer = ch.c.registry.statement(by("bank"), Some(account), forged).await;
    assert_eq!(code(answer), "envelope");
    let elsewhere = of_account(&genesis, &genesis, 1, add.clone(), &[100, 7, 1]);
    let answer = ch.c.registry.statement(by("bank"), None, elsewhere.clone()).await;
    assert_eq!(code(answer), "wrong_kind");
    let wrong = AccountId([3; 32]);
    let answer = ch.c.registry.statement(by("bank"), Some(wrong), elsewhere.clone()).await;
    assert_eq!(code(answer), "other_account");
    let answer = ch.c.registry.statement(by("bank"), Some(account), elsewhere.clone()).await;
    assert_eq!(code(answer), "through_home");
    assert_eq!(ch.bench.log_size(), before);
    // Control: with the device's signature it is accepted through the home.
    let tip = ch.tell("account", &elsewhere).await.unwrap();
    let chain = ChainId::Account(account);
    let verified =
        tip.verify(&place().deployment, &place().custodian, &chain, &signing().log.public());
    assert_eq!((verified, tip.number), (Ok(()), 1));
    let behind = of_account(&genesis, &elsewhere, 3, AccountChange::Close, &[1]);
    let answer = ch.tell("account", &behind).await.unwrap_err();
    assert_eq!((answer.code.to_string().as_str(), answer.have), ("behind", Some(1)));
}

#[tokio::test]
async fn a_repeated_genesis_causes_no_write() {
    let ch = Site::start(&Arc::new(World::default()), "ch", T0).await;
    let first = ch.c.registry.statement(by("bank"), None, founded(1)).await.unwrap();
    let proposals = || ch.bench.shared.proposals.load(Ordering::SeqCst);
    let before = proposals();
    for _ in 0..20 {
        let again = ch.c.registry.statement(by("bank"), None, founded(1)).await.unwrap();
        assert_eq!((again.tip.entry, &again.tip.hash), (first.tip.entry, &first.tip.hash));
    }
    // Background maintenance also proposes commands.
    assert!(proposals() - before < 10, "{} proposals", proposals() - before);
}

#[tokio::test]
async fn a_new_statement_key_is_taken_on_the_identity_keys_word() {
    let world = Arc::new(World::default());
    let ch = Site::start(&world, "ch", T0).await;
    let newest = || {
        let read = |kv: &dyn KvRead| quorate_custody::authorities(kv);
        let all = consensus::view(&*ch.c.replica.consensus, read).unwrap();
        all[&bank().id].keys.last().unwrap().version
    };
    let rotation = |by: u8| {
        let statement =
            AuthorityKeys { authority: bank().id, key: key_of_bank(2, 102, T0), oldest: 1 };
        signed(SIGN_AUTHORITY, &statement, &[by])
    };
    *world.rotations.write().unwrap() = vec![rotation(100)];
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(newest(), 1, "a statement key cannot name its successor");
    *world.rotations.write().unwrap() = vec![rotation(101)];
    ch.bench.until(|| newest() == 2).await;
}

#[tokio::test]
async fn who_was_away_catches_up_and_until_then_releases_nothing_of_the_chat() {
    let world = Arc::new(World::default());
    let is = Site::start(&world, "is", T0).await;
    let br = Site::start(&world, "br", T0).await;
    for site in [&is, &br] {
        for n in [1, 2] {
            site.tell("account", &founded(n)).await.unwrap();
        }
        site.tell("chat", &chat_of(1)).await.unwrap();
        site.tell("chat", &added(2)).await.unwrap();
    }
    let chat = chat_id(&chat_of(1));
    // Two hours later only one peer is reachable. Its report is not enough to accept the chat's
    // statements, or to block the chat.
    world.cut.write().unwrap().insert(custodian_id("br"));
    let ch = Site::start(&world, "ch", T0 + 2 * HOUR).await;
    // The first round of a new custodian runs before its officers have approved any peer.
    ch.bench.until(|| ch.c.trust.approved_peers().len() == 2).await;
    ch.c.exchange.exchange_round().await.unwrap();
    assert_eq!(ch.tip(ChainId::Chat(chat)), None);
    assert_eq!(ch.c.why_behind([chat], None), None);
    let user = Home::stranger(&ch.c).await;
    assert_eq!(stored(&ch.c, user.store(&[1], None)).await, [StoreOutcome::Stored]);
    let release = CustodianRequest::Release(user.release(1, &[1]));
    let home = home_node();
    let ask = || ch.c.answer(&home, release.clone());
    let reply = ask().await;
    let unknown = ShareResult::Refused(Refusal::Grant(GrantRefusal::ChatUnknown));
    assert!(matches!(&reply, CustodianReply::Release(r) if r.shares[0] == unknown), "{reply:?}");
    let before = ch.bench.log_size();
    ch.c.exchange.exchange_round().await.unwrap();
    assert_eq!(ch.bench.log_size(), before, "not proposed round after round");

    world.cut.write().unwrap().clear();
    ch.c.exchange.exchange_round().await.unwrap();
    assert_eq!(ch.tip(ChainId::Chat(chat)), Some((1, false)));
    assert_eq!(ch.c.why_behind([chat], None), None);
    let reply = ask().await;
    assert!(
        matches!(&reply, CustodianReply::Release(r) if r.shares[0].sealed(0).is_ok()),
        "{reply:?}"
    );
    let member = ch.lookup(2, account_id(&founded(2)), chat).await;
    assert_eq!(member.device, DeviceStanding::Live { public: public(2).0 });
    assert!(matches!(member.chats[0], MemberStanding::Member { .. }));
}

/// Deals a random share in the name of each custodian of `from`, whose logs have some statement.
fn delivery(from: &Policy, to: &Custodian) -> Delivery {
    let keys = vec![MovedKey {
        chat: chat_id(&chat_of(1)),
        epoch: KeyEpoch::Content(0),
        key_id: key(1),
        expires_ms: None,
        terms: KeyTerms::first(None),
        origin: [0; 16],
        generation: 0,
    }];
    let (Place { deployment, custodian: me }, home) = (place(), HomeId::new("ae").unwrap());
    let batch = Batch {
        deployment,
        home,
        from: from.canonical(),
        to: policy().canonical(),
        generation: 1,
        keys,
    };
    let sealing = to.replica.view(quorate_custody::sealing_statement).unwrap().unwrap();
    let deal = |dealer: CustodianId| {
        let (rng, info) = (&mut system_rng(), parts_info(&batch.hash(), &dealer, &me));
        let all = quorate_core::sharing::reshare::deal(
            policy().structure(),
            vec![Share::generate(rng)],
            rng,
        );
        let all = BTreeMap::from_iter(all.unwrap());
        let (encapsulated, sealed) =
            seal_parts(&sealing.public, &info, all[&me].expose(), rng).unwrap();
        let own = SealedParts { version: sealing.version, encapsulated, sealed };
        let mut dealing = Dealing {
            entry: 0,
            time_ms: to.replica.now(),
            chains_end: 1,
            stored_ms: vec![T0],
            sources: [0; 32],
            parts: [(me.clone(), own.hash())].into(),
            proof: [].into(),
        };
        dealing.proof =
            all.into_iter().map(|(id, p)| (id, p.proof(&dealing.challenge()))).collect();
        (reshare::Signed::new(&batch.hash(), dealer, dealing, &signing().log), own)
    };
    Delivery { dealings: from.custodians().into_iter().map(deal).collect(), batch }
}

/// Returns the policy that needs both other custodians.
fn pair_without(name: &str) -> Policy {
    let mut identities = policy().identities().clone();
    identities.remove(&custodian_id(name));
    let children = identities.keys().cloned().map(Structure::Leaf).collect();
    Policy::new(Structure::Gate { threshold: 2, children }, identities).unwrap()
}

#[tokio::test]
async fn the_old_custodians_of_a_move_are_believed_only_once_the_officers_approve_it() {
    let (world, chain) = (Arc::new(World::default()), ChainId::Chat(chat()));
    let ch = Site::start(&world, "ch", T0).await;
    // Only one peer is in this policy, so the peers are no blocking set here.
    decide(&ch.c, kit::approve_policy(&pair_without("br"))).await.unwrap();
    let old = [Site::start(&world, "br", T0).await, Site::start(&world, "is", T0).await];
    for site in &old {
        site.tell("account", &founded(1)).await.unwrap();
        site.tell("chat", &chat_of(1)).await.unwrap();
    }
    let from = pair_without("ch");
    let check = CustodianRequest::Reshare(Box::new(ReshareRequest::Check(delivery(&from, &ch.c))));
    ch.c.answer(&home_node(), check.clone()).await;
    ch.c.exchange.exchange_round().await.unwrap();
    assert_eq!(ch.tip(chain), None);

    decide(&ch.c, kit::approve_policy(&policy()).moving_from(from.id())).await.unwrap();
    // Other chains have pushed the chat out of the list.
    let retry = (tokio::time::Instant::now() + Duration::from_secs(600), Duration::ZERO);
    *ch.c.exchange.postponed.lock() = [(ChainId::Account(account_of(2)), retry)].into();
    ch.c.answer(&home_node(), check).await;
    ch.bench.until(|| ch.tip(chain).is_some()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_custodian_accepts_parts_only_when_it_has_the_dealers_chains() {
    let (world, mut old) = (Arc::new(World::default()), Vec::new());
    for name in ["br", "is"] {
        let site = Site::start(&world, name, T0).await;
        site.tell("account", &founded(1)).await.unwrap();
        site.tell("chat", &chat_of(1)).await.unwrap();
        old.push(site);
    }
    world.cut.write().unwrap().insert(custodian_id("br"));
    let ch = Site::start(&world, "ch", T0 + 2 * HOUR).await;
    ch.bench.until(|| ch.c.trust.approved_peers().len() == 2).await;
    let from = pair_without("ch");
    let (request, home) = (Box::new(ReshareRequest::Check(delivery(&from, &ch.c))), home_node());
    let check = || ch.c.answer(&home, CustodianRequest::Reshare(request.clone()));
    let refused = ReshareReply::Refused(MoveRefusal::NotApproved);
    assert_eq!(check().await, CustodianReply::Reshare(refused.into()));
    ch.c.exchange.exchange_round().await.unwrap();
    let chain = ChainId::Chat(chat_id(&chat_of(1)));
    assert_eq!(ch.tip(chain), None);

    // One peer blocks the old policy, but is not believed alone.
    decide(&ch.c, kit::approve_policy(&policy()).moving_from(from.id())).await.unwrap();
    assert!(
        matches!(check().await, CustodianReply::Busy { reason, .. } if reason.contains("fetching"))
    );
    assert_eq!(ch.tip(chain), None);
    world.cut.write().unwrap().clear();
    ch.bench.until(|| ch.c.exchange.compared_to.borrow().values().all(|end| *end > 0)).await;
    assert!(ch.tip(chain).is_some());
    let reply = check().await;
    assert!(
        matches!(&reply, CustodianReply::Reshare(r) if matches!(**r, ReshareReply::Checked(_))),
        "{reply:?}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn what_is_refused_here_holds_nothing_until_a_blocking_set_has_taken_it() {
    let world = Arc::new(World::default());
    let is = Site::start(&world, "is", T0).await;
    let br = Site::start(&world, "br", T0).await;
    let ch = Site::start(&world, "ch", T0).await;
    for site in [&is, &br, &ch] {
        for n in [1, 2] {
            site.tell("account", &founded(n)).await.unwrap();
        }
        site.tell("chat", &chat_of(1)).await.unwrap();
    }
    let chat = chat_id(&chat_of(1));
    let chain = ChainId::Chat(chat);
    // This custodian saw the revocation before the statement; one peer saw the statement first.
    world.cut.write().unwrap().extend(["is", "br"].map(custodian_id));
    ch.tell("account", &revocation(1)).await.unwrap();
    is.tell("chat", &added(2)).await.unwrap();
    world.cut.write().unwrap().remove(&custodian_id("is"));
    let is_postponed = || ch.c.exchange.postponed.lock().contains_key(&chain);
    ch.bench.until(is_postponed).await;
    assert_eq!(ch.tip(chain), Some((0, false)), "not taken here");
    let command = format!("settle-chat {chat} --from 1 --keep ");
    let warns = || ch.c.exchange.branch_warnings().unwrap().concat().contains(&command);
    ch.bench.until(warns).await;
    // The statement is not proposed again each round, and the chain is not blocked meanwhile.
    let before = ch.bench.log_size();
    for _ in 0..3 {
        ch.c.exchange.exchange_round().await.unwrap();
        assert_eq!(ch.c.why_behind([chat], None), None);
    }
    assert_eq!(ch.bench.log_size(), before);

    // Two of three are a blocking set, so the statement is accepted despite the revocation.
    br.tell("chat", &added(2)).await.unwrap();
    world.cut.write().unwrap().clear();
    ch.bench.until(|| ch.tip(chain) == Some((1, false)) && !is_postponed()).await;
    assert_eq!(ch.c.why_behind([chat], None), None);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_status_shows_an_accounts_statement_until_enough_peers_hold_it() {
    let (world, genesis) = (Arc::new(World::default()), founded(1));
    let change = AccountChange::SetInactivity { months: 6 };
    let [setting, forged] =
        [1, 9].map(|by| of_account(&genesis, &genesis, 1, change.clone(), &[by, 100]));
    // Both peers have the setting. One of them withholds it, and no voucher is left.
    world.cut.write().unwrap().insert(custodian_id("br"));
    let peers = [Site::start(&world, "is", T0).await, Site::start(&world, "br", T0).await];
    for site in &peers {
        site.tell("account", &genesis).await.unwrap();
        site.tell("account", &setting).await.unwrap();
    }
    let ch = Site::start(&world, "ch", T0).await;
    ch.tell("account", &genesis).await.unwrap();
    ch.tell("account", &revocation(1)).await.unwrap();
    ch.tell("account", &setting).await.unwrap_err();

    let (account, chain) = (account_of(1), ChainId::Account(account_of(1)));
    let warning = format!("custodian is has a statement of account {account}");
    let warns = || ch.c.status().unwrap().warnings.concat().contains(&warning);
    ch.bench.until(warns).await;
    assert_eq!(ch.tip(chain), Some((0, false)));
    assert_eq!(ch.c.why_behind([], Some(account)), None, "the warning stops no releases");
    // A peer cannot cause the warning without a key of the account.
    let is = peer_custodian(custodian_id("is"));
    assert!(ch.c.exchange.lacks_only_vouchers(&is, &setting).unwrap());
    assert!(!ch.c.exchange.lacks_only_vouchers(&is, &forged).unwrap());

    world.cut.write().unwrap().clear();
    ch.bench.until(|| ch.tip(chain) == Some((1, false))).await;
    assert!(!warns());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_custodian_on_another_branch_refuses_the_chat_until_its_next_statement() {
    let world = Arc::new(World::default());
    let is = Site::start(&world, "is", T0).await;
    let br = Site::start(&world, "br", T0).await;
    let ch = Site::start(&world, "ch", T0).await;
    for site in [&is, &br, &ch] {
        for n in [1, 2, 3] {
            site.tell("account", &founded(n)).await.unwrap();
        }
        site.tell("chat", &chat_of(1)).await.unwrap();
    }
    // The home is restored, and gives the number of a lost statement to another one.
    ch.tell("chat", &added(2)).await.unwrap();
    is.tell("chat", &added(3)).await.unwrap();
    br.tell("chat", &added(3)).await.unwrap();
    let chat = chat_id(&chat_of(1));
    let chain = ChainId::Chat(chat);
    ch.bench.until(|| ch.tip(chain) == Some((1, true))).await;
    assert_eq!(ch.lookup(1, account_of(1), chat).await.chats, [MemberStanding::Forked]);
    assert_eq!(ch.tell("chat", &added(2)).await.unwrap_err().code.to_string(), "forked");
    let warned = ch.c.status().unwrap().warnings;
    assert!(warned.iter().any(|w| w.contains("forked")), "{warned:?}");

    let next = people::of_chat(&chat_of(1), &added(3), 2, people::adds(4, 0));
    for site in [&is, &br] {
        site.c.exchange.exchange_round().await.unwrap();
        site.tell("chat", &next).await.unwrap();
    }
    ch.bench.until(|| ch.tip(chain) == Some((2, false))).await;
    assert_eq!(ch.lookup(2, account_of(2), chat).await.chats, [MemberStanding::NotMember]);
    // The fork does not affect accounts.
    assert_eq!(ch.tip(ChainId::Account(account_id(&founded(1)))), Some((0, false)));
}

#[tokio::test]
async fn every_reported_chain_is_compared_although_the_peer_times_out() {
    const CHAINS: u64 = 17 * 256;
    /// Reports many chains, then stalls. Records the chains whose statements are requested.
    struct Large(RwLock<BTreeSet<ChainId>>);
    impl TrustDirectory for Large {
        fn homes(&self) -> BTreeMap<HomeId, TrustedHome> {
            BTreeMap::new()
        }
        fn authorities(&self) -> Vec<(AuthorityRecord, Vec<Envelope>)> {
            Vec::new()
        }
        fn custodians(&self) -> Vec<PeerCustodian> {
            static PEER: std::sync::OnceLock<PeerCustodian> = std::sync::OnceLock::new();
            vec![PEER.get_or_init(|| peer_custodian(custodian_id("is"))).clone()]
        }
        fn call(
            &self,
            _: &CustodianId,
            _: NodeId,
            body: Vec<u8>,
        ) -> BoxFuture<'_, Result<Vec<u8>, CallError>> {
            let tip = |entry: u64| {
                let digest = std::array::from_fn(|n| entry.to_be_bytes()[n % 8]);
                let (chain, hash) = (ChainId::Chat(ChatId(digest)), StatementHash(digest));
                let (number, time_ms, forked) = (0, T0, false);
                quorate_custody::ChainTip { chain, number, hash, entry, time_ms, forked, digest }
            };
            let reply = match codec::decode("request", 1, &body).unwrap() {
                ExchangeRequest::Changed { since: CHAINS } => {
                    return Box::pin(std::future::pending());
                }
                ExchangeRequest::Changed { since } => {
                    ExchangeReply::Changed((since..since + 256).map(tip).collect())
                }
                ExchangeRequest::Statements { chain, .. } => {
                    self.0.write().unwrap().insert(chain);
                    ExchangeReply::Statements(Vec::new())
                }
                _ => ExchangeReply::Busy("not now".into()),
            };
            Box::pin(async move { Ok(codec::encode(1, &reply)) })
        }
    }
    let peer = Arc::new(Large(RwLock::default()));
    let bench = Bench::of(place().custodian, 1, peer.clone());
    bench.start(1);
    bench.elect(1).await;
    bench.until(|| peer.0.read().unwrap().len() as u64 == CHAINS).await;
}

#[tokio::test]
async fn a_claimed_tip_that_nobody_can_show_stops_nothing() {
    struct Liar;
    impl TrustDirectory for Liar {
        fn homes(&self) -> BTreeMap<HomeId, TrustedHome> {
            BTreeMap::new()
        }
        fn authorities(&self) -> Vec<(AuthorityRecord, Vec<Envelope>)> {
            Vec::new()
        }
        fn custodians(&self) -> Vec<PeerCustodian> {
            let id = custodian_id("is");
            vec![peer_custodian(id)]
        }
        fn call<'a>(
            &'a self,
            _: &'a CustodianId,
            _: NodeId,
            body: Vec<u8>,
        ) -> BoxFuture<'a, Result<Vec<u8>, CallError>> {
            let ask: ExchangeRequest = codec::decode("ask", 1, &body).unwrap();
            let answer = match ask {
                ExchangeRequest::Changed { since: 0 } => {
                    ExchangeReply::Changed(vec![quorate_custody::ChainTip {
                        chain: ChainId::Chat(ChatId([5; 32])),
                        number: 1 << 40,
                        hash: StatementHash([6; 32]),
                        entry: 7,
                        time_ms: T0,
                        forked: false,
                        digest: [6; 32],
                    }])
                }
                ExchangeRequest::Changed { .. } => ExchangeReply::Changed(Vec::new()),
                ExchangeRequest::Statements { .. } => {
                    ExchangeReply::Statements(vec![founded(4).into()])
                }
                _ => ExchangeReply::Busy("not now".into()),
            };
            Box::pin(async move { Ok(codec::encode(1, &answer)) })
        }
    }
    let bench = Bench::of(place().custodian, 1, Arc::new(Liar));
    bench.start(1);
    bench.elect(1).await;
    bench.node(1).exchange.exchange_round().await.unwrap();
    assert_eq!(bench.node(1).why_behind([ChatId([5; 32])], None), None);
}

#[tokio::test]
async fn a_vouched_statement_is_accepted_after_the_revocation_of_its_signer() {
    let (world, chain) = (Arc::new(World::default()), ChainId::Chat(chat()));
    world.cut.write().unwrap().insert(custodian_id("is"));
    let (is, ch) = (Site::start(&world, "is", T0).await, Site::start(&world, "ch", T0).await);
    let mut vouchers = Vec::new();
    for site in [&is, &ch] {
        site.tell("account", &founded(1)).await.unwrap();
        site.tell("chat", &chat_of(1)).await.unwrap();
        vouchers.push(site.vouch(chain, &added(2)).await.unwrap());
        assert_eq!(site.tip(chain), Some((0, false)));
    }
    assert_eq!(ch.vouch(ChainId::Account(account_of(1)), &revocation(1)).await, None);
    let acknowledged = ch.tell("account", &revocation(1)).await.unwrap();
    assert_eq!((acknowledged.number, acknowledged.hash), (0, revocation(1).hash()));

    let mut forged = vouchers.clone();
    forged[0].tip.entry += 1;
    assert_eq!(ch.deliver("chat", &added(2), forged).await.unwrap_err().code.to_string(), "device");
    let tip = ch.deliver("chat", &added(2), vouchers).await.unwrap();
    assert_eq!(ch.vouch(chain, &added(2)).await, Some(Voucher { tip, is_held: true }));
}

#[tokio::test]
async fn a_custodian_signs_a_challenge_only_while_the_statement_is_in_effect() {
    use ChatChange::{Remove, RevokeInvite, SetPublic, SetRole};
    use quorate_authz::{membership::Invite, standing::Role};
    let ch = Site::start(&Arc::new(World::default()), "ch", T0).await;
    ch.tell("account", &founded(1)).await.unwrap();
    ch.tell("chat", &chat_of(1)).await.unwrap();
    let (chain, challenge) = (ChainId::Chat(chat()), Some(Nonce([7; 16])));
    let (account, key) = (account_of(2), public(9));
    let invite = Invite { from_epoch: 0, history: true, expires_ms: T0 + HOUR, uses: 1 };
    let mut all: Vec<Envelope> = Vec::new();
    // Each change, and the numbers of the statements that are in effect after it.
    for (change, expected) in [
        (people::adds(2, 0), &[1][..]),
        (SetRole { account, role: Role::Admin }, &[2]),
        (SetRole { account, role: Role::Member }, &[1, 3]),
        (Remove { account }, &[4]),
        (SetPublic { public: true }, &[4, 5]),
        (SetPublic { public: false }, &[4, 6]),
        (ChatChange::Invite { key, invite }, &[4, 6, 7]),
        (RevokeInvite { key }, &[4, 6, 8]),
        (people::adds(2, 0), &[3, 6, 8, 9]),
        (SetPublic { public: true }, &[3, 5, 8, 9, 10]),
    ] {
        let (genesis, number) = (chat_of(1), all.len() as u64 + 1);
        let next = people::of_chat(&genesis, all.last().unwrap_or(&genesis), number, change);
        assert_eq!(ch.vouch_with(chain, &next, challenge).await.unwrap().tip.challenge, None);
        ch.tell("chat", &next).await.unwrap();
        all.push(next);
        let mut signed = Vec::new();
        for statement in &all {
            let tip = ch.vouch_with(chain, statement, challenge).await.unwrap().tip;
            signed.extend((tip.challenge == challenge).then_some(tip.number));
        }
        assert_eq!(signed, expected);
    }
}

/// Checks that after `trouble`, only a removal gets a voucher. The others are refused for `why`.
async fn check_that_only_a_removal_is_vouched(trouble: impl AsyncFnOnce(&mut Site), why: &str) {
    let mut ch = Site::start(&Arc::new(World::default()), "ch", T0 + HOUR / 2).await;
    ch.tell("account", &founded(1)).await.unwrap();
    ch.tell("chat", &chat_of(1)).await.unwrap();
    ch.tell("chat", &added(2)).await.unwrap();
    let [addition, removal] = [people::adds(3, 0), ChatChange::Remove { account: account_of(2) }]
        .map(|change| people::of_chat(&chat_of(1), &added(2), 2, change));
    let chain = ChainId::Chat(chat());
    assert!(ch.vouch(chain, &addition).await.is_some(), "control");

    trouble(&mut ch).await;
    let request =
        VouchRequest { chain, request: request_for(&addition, Vec::new()), challenge: None };
    let reply = ch.c.answer(&home_node(), CustodianRequest::Vouch(request)).await;
    assert!(
        matches!(&reply, CustodianReply::Busy { reason, .. } if reason.contains(why)),
        "{reply:?}"
    );
    assert!(!ch.vouch(chain, &removal).await.unwrap().is_held);
    assert!(ch.vouch(chain, &added(2)).await.unwrap().is_held);
}

#[tokio::test]
async fn a_custodian_with_a_wrong_time_vouches_only_for_a_removal() {
    let set_back = async |ch: &mut Site| ch.bench.set_clocks(T0);
    check_that_only_a_removal_is_vouched(set_back, "time is in the future").await;
}

#[tokio::test]
async fn a_home_at_its_limit_of_storage_gets_a_voucher_only_for_a_removal() {
    let restart = async |ch: &mut Site| {
        ch.bench.storage.bytes_max = Some(1);
        ch.bench.start(1);
        ch.bench.elect(1).await;
        ch.c = ch.bench.node(1);
    };
    check_that_only_a_removal_is_vouched(restart, "limits.home_storage_bytes_max").await;
}

impl Custodian {
    fn why_behind<const N: usize>(
        &self,
        chats: [ChatId; N],
        account: Option<AccountId>,
    ) -> Option<String> {
        self.exchange.chains.require_current(chats, account).err().map(|e| e.to_string())
    }
}
