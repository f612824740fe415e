//! One custodian's reaction to peers whose replies the test chooses.

use super::chains::{Site, custodian_id};
use super::people::{added, adds, bank, chat_of, founded, founded_at, of_account, of_chat, signed};
use super::*;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AuthorityRecord};
use quorate_authz::membership::{ChatChange, ChatPayload, ChatStatement};
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::types::Nonce;
use quorate_custody::{ChainKind as Kind, ChainPosition, ChainTip};

/// Peers `br` and `is`. Each report has a peer, its tip, and its statements from number 0 on.
#[derive(Default)]
struct ScriptedPeers(RwLock<Vec<(CustodianId, ChainTip, Vec<Envelope>)>>, RwLock<Slowness>);

/// Peers that send one statement at a time, each just before the timeout.
#[derive(Default)]
struct Slowness {
    peers: BTreeSet<CustodianId>,
    /// They repeat the statements of a chain for ever.
    is_endless: bool,
    /// They refuse questions about statements at once.
    is_refusing: bool,
}

const SLOW_ANSWER: Duration = Duration::from_millis(700);

impl TrustDirectory for ScriptedPeers {
    fn homes(&self) -> BTreeMap<HomeId, TrustedHome> {
        BTreeMap::new()
    }
    fn authorities(&self) -> Vec<(AuthorityRecord, Vec<Envelope>)> {
        vec![(bank(), Vec::new())]
    }
    fn custodians(&self) -> Vec<PeerCustodian> {
        ["br", "is"].map(custodian_id).map(peer_custodian).into()
    }
    fn call(
        &self,
        peer: &CustodianId,
        _: NodeId,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Vec<u8>, CallError>> {
        let reports = self.0.read().unwrap();
        let mut reports = reports.iter().filter(|(id, ..)| id == peer);
        let (slow, mut delay) = (self.1.read().unwrap(), Duration::ZERO);
        let reply = match codec::decode("request", 1, &body).unwrap() {
            ExchangeRequest::Changed { since } => {
                let tips = reports.map(|(_, tip, _)| *tip);
                ExchangeReply::Changed(tips.filter(|tip| tip.entry >= since).collect())
            }
            ExchangeRequest::Statements { .. } if slow.is_refusing && slow.peers.contains(peer) => {
                ExchangeReply::Busy("not now".into())
            }
            ExchangeRequest::Statements { chain, from } => {
                let newest = reports.rfind(|(_, tip, _)| tip.chain == chain);
                let all = newest.into_iter().flat_map(|(.., statements)| statements);
                ExchangeReply::Statements(if slow.peers.contains(peer) {
                    delay = SLOW_ANSWER;
                    let count = if slow.is_endless { usize::MAX } else { all.clone().count() };
                    all.cycle()
                        .take(count)
                        .skip(from as usize)
                        .take(1)
                        .cloned()
                        .map(Vouched::from)
                        .collect()
                } else {
                    all.skip(from as usize).cloned().map(Vouched::from).collect()
                })
            }
            _ => ExchangeReply::Busy("not now".into()),
        };
        Box::pin(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            Ok(codec::encode(1, &reply))
        })
    }
}

/// Custodian `ch`, which has accounts 1 to 3 and the genesis of the first account's chat.
struct Scene {
    ch: Site,
    peers: Arc<ScriptedPeers>,
}

impl Scene {
    async fn start() -> Self {
        let peers = Arc::new(ScriptedPeers::default());
        let bench = Bench::of(place().custodian, 1, peers.clone());
        bench.start(1);
        bench.elect(1).await;
        let ch = Site { c: bench.node(1), bench };
        ch.bench.until(|| ch.c.trust.approved_peers().len() == 2).await;
        for n in [1, 2, 3] {
            ch.tell("account", &founded(n)).await.unwrap();
        }
        ch.tell("chat", &chat_of(1)).await.unwrap();
        Self { ch, peers }
    }

    /// Lets `peer` report a chain. Returns the report's position.
    fn announce(&self, peer: &str, kind: Kind, statements: &[&Envelope]) -> u64 {
        let (peer, last) = (custodian_id(peer), statements.last().unwrap());
        let (position, digest) = (ChainPosition::read(kind, last).unwrap(), last.hash());
        let (chain, number, hash) = (position.chain, position.number, StatementHash(digest));
        let entry = self.peers.0.read().unwrap().len() as u64;
        let tip = ChainTip { chain, number, hash, entry, time_ms: T0, forked: false, digest };
        let statements = statements.iter().copied().cloned().collect();
        self.peers.0.write().unwrap().push((peer, tip, statements));
        entry
    }

    /// Lets `peer` report a chain, and waits until the custodian has compared it.
    async fn report(&self, peer: &str, kind: Kind, statements: &[&Envelope]) {
        let (entry, peer) = (self.announce(peer, kind, statements), custodian_id(peer));
        let exchange = &self.ch.c.exchange;
        exchange.wanted.raise();
        self.ch.bench.until(|| exchange.compared_to.borrow().get(&peer) > Some(&entry)).await;
    }

    /// Returns the number of the chat's tip, and whether the chat is marked as forked.
    fn tip(&self) -> (u64, bool) {
        self.ch.tip(ChainId::Chat(chat())).unwrap()
    }

    fn is_behind(&self) -> bool {
        self.ch.c.exchange.chains.require_current([chat()], None).is_err()
    }
}

/// Signs a request to join the first account's chat without an invite.
fn join(account: AccountId, device: u8, number: u64, after: &Envelope) -> Envelope {
    let s = ChatStatement {
        chat: chat(),
        number,
        previous: StatementHash(after.hash()),
        at_ms: T0,
        account,
        device: device_id(&public(device)),
        nonce: Nonce([0; 16]),
        change: ChatChange::Join { invite: None, from_epoch: 0 },
    };
    signed(SIGN_MEMBERSHIP, &ChatPayload::Statement(s), &[device])
}

#[tokio::test]
async fn a_statement_of_a_later_version_stops_releases_once_a_blocking_set_has_it() {
    let (scene, genesis) = (Scene::start().await, chat_of(1));
    let payload = r#"{"level":99,"payload":{}}"#.into();
    let later = Envelope { payload, ..genesis.clone() };
    let (chain, digest) = (ChainId::Chat(chat()), later.hash());
    for (entry, peer, stops) in [(0, "br", false), (1, "is", true)] {
        let (peer, hash) = (custodian_id(peer), StatementHash(digest));
        let tip = ChainTip { chain, number: 1, hash, entry, time_ms: T0, forked: false, digest };
        let statements = vec![genesis.clone(), later.clone()];
        scene.peers.0.write().unwrap().push((peer.clone(), tip, statements));
        let exchange = &scene.ch.c.exchange;
        exchange.wanted.raise();
        scene.ch.bench.until(|| exchange.compared_to.borrow().get(&peer) > Some(&entry)).await;
        assert_eq!(scene.is_behind(), stops);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn one_slow_peer_stalls_no_account_no_other_peer_and_no_new_leader() {
    let (s, account) = (Scene::start().await, account_of(1));
    *s.peers.1.write().unwrap() =
        Slowness { peers: [custodian_id("is")].into(), is_endless: true, is_refusing: false };
    s.announce("is", Kind::Account, &[&founded(2), &founded(1)]);
    s.peers.0.write().unwrap()[0].1.digest = [9; 32];
    s.announce("br", Kind::Account, &[&founded(4)]);
    s.ch.c.exchange.wanted.raise();
    let has_learnt = || {
        assert!(!s.ch.c.exchange.chains.behind.lock().contains(&ChainId::Account(account)));
        s.ch.tip(ChainId::Account(account_of(4))).is_some()
    };
    s.ch.bench.until(has_learnt).await;

    s.ch.bench.elect(1).await;
    assert!(s.ch.c.exchange.chains.require_current([chat()], Some(account)).is_ok());
    let compared_to = s.ch.c.exchange.compared_to.borrow()[&custodian_id("is")];
    assert_eq!(compared_to, 0, "its report is still unfinished");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_blocking_set_holds_its_chains_until_later_rounds_have_fetched_them() {
    let (s, genesis, first) = (Scene::start().await, chat_of(1), added(2));
    let second = of_chat(&genesis, &first, 2, adds(3, 0));
    s.peers.1.write().unwrap().peers = ["br", "is"].map(custodian_id).into();
    // Fetching this account takes more than one budget, so the chat has to wait for its turn.
    let account = founded(4);
    let round = s.ch.c.exchange.unfinished.lock().await;
    for peer in ["br", "is"] {
        s.announce(peer, Kind::Account, &[&founded(1), &founded(2), &account]);
        s.announce(peer, Kind::Chat, &[&genesis, &first, &second]);
    }
    drop(round);
    let mut rounds = s.ch.c.exchange.compared_to.subscribe();
    rounds.changed().await.unwrap();
    assert_eq!((s.tip(), s.is_behind()), ((0, false), true));
    while !rounds.borrow_and_update().values().all(|end| *end > 1) {
        s.ch.c.exchange.wanted.raise();
        rounds.changed().await.unwrap();
    }
    assert_eq!((s.tip(), s.is_behind()), ((2, false), false));
    assert!(s.ch.tip(ChainId::Account(account_id(&account))).is_some());
}

#[tokio::test]
#[ignore = "slow"]
async fn one_peers_reports_cannot_use_up_the_time_for_a_chat_that_is_behind() {
    let s = Scene::start().await;
    let exchange = &s.ch.c.exchange;
    let round = exchange.unfinished.lock().await;
    *s.peers.1.write().unwrap() = Slowness {
        peers: ["br", "is"].map(custodian_id).into(),
        is_endless: true,
        is_refusing: false,
    };
    // `br` has none of these accounts, but its answers about them take more than one budget.
    for n in 4..8 {
        s.announce("is", Kind::Account, &[&founded(1), &founded(n)]);
        let retry = (tokio::time::Instant::now(), Duration::from_secs(1));
        exchange.postponed.lock().insert(ChainId::Account(account_of(n)), retry);
    }
    s.announce("is", Kind::Chat, &[&chat_of(1), &added(2)]);
    exchange.chains.behind.lock().insert(ChainId::Chat(chat()));
    let mut rounds = exchange.compared_to.subscribe();
    drop(round);
    exchange.wanted.raise();
    rounds.changed().await.unwrap();
    assert!(!s.is_behind());
}

/// Lets both peers report a statement that cannot be applied, and then makes `br` stall or refuse.
async fn check_that_a_skipped_holder_counts(
    kind: Kind,
    genesis: Envelope,
    missing: Envelope,
    is_refusing: bool,
) {
    let (s, chain) = (Scene::start().await, ChainPosition::read(kind, &genesis).unwrap().chain);
    let exchange = &s.ch.c.exchange;
    let is_behind_after = async |peer: &str, statements: Vec<Envelope>| {
        let round = exchange.unfinished.lock().await;
        for report in s.peers.0.write().unwrap().iter_mut().filter(|r| r.0 == custodian_id(peer)) {
            report.2 = statements.clone();
        }
        *s.peers.1.write().unwrap() =
            Slowness { peers: [custodian_id("br")].into(), is_endless: true, is_refusing };
        exchange.postponed.lock().clear();
        let mut rounds = exchange.compared_to.subscribe();
        drop(round);
        exchange.wanted.raise();
        rounds.changed().await.unwrap();
        exchange.chains.behind.lock().contains(&chain)
    };
    let round = exchange.unfinished.lock().await;
    for peer in ["br", "is"] {
        s.announce(peer, kind, &[&genesis, &missing]);
    }
    drop(round);
    s.ch.c.exchange.exchange_round().await.unwrap();
    assert!(exchange.chains.behind.lock().contains(&chain));
    assert!(is_behind_after("br", vec![founded(2), founded(3)]).await);
    assert!(!is_behind_after("is", vec![genesis]).await, "one slow peer is no blocking set");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_chat_stays_behind_while_one_holder_answers_and_the_other_is_skipped() {
    let missing = join(account_of(4), 4, 1, &chat_of(1));
    check_that_a_skipped_holder_counts(Kind::Chat, chat_of(1), missing, false).await;
}

#[tokio::test]
async fn a_chat_stays_behind_while_one_holder_answers_and_the_other_fails() {
    let missing = join(account_of(4), 4, 1, &chat_of(1));
    check_that_a_skipped_holder_counts(Kind::Chat, chat_of(1), missing, true).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_account_stays_behind_while_one_holder_answers_and_the_other_is_skipped() {
    let missing = of_account(&founded(1), &founded(2), 3, AccountChange::Close, &[1]);
    check_that_a_skipped_holder_counts(Kind::Account, founded(1), missing, false).await;
}

#[tokio::test]
async fn one_peer_cannot_block_a_chat_with_an_old_statement() {
    let (s, genesis, old) = (Scene::start().await, chat_of(1), added(2));
    s.ch.bench.set_clocks(T0 + DAY);
    s.report("is", Kind::Chat, &[&genesis, &old]).await;
    assert_eq!((s.tip(), s.is_behind()), ((0, false), false));

    // A peer also vouches for the statements before its tip.
    let next = of_chat(&genesis, &old, 2, adds(3, 0));
    s.report("br", Kind::Chat, &[&genesis, &old, &next]).await;
    assert_eq!((s.tip(), s.is_behind()), ((1, false), false));
}

#[tokio::test]
async fn one_peer_cannot_block_a_chat_with_an_invented_signer() {
    let (s, genesis) = (Scene::start().await, chat_of(1));
    let invented = founded_at(T0 - DAY, 4, 20 * DAY);
    let statement = join(account_id(&invented), 4, 1, &genesis);
    s.report("is", Kind::Account, &[&invented]).await;
    s.report("is", Kind::Chat, &[&genesis, &statement]).await;
    assert_eq!((s.tip(), s.is_behind()), ((0, false), false));

    s.report("br", Kind::Chat, &[&genesis, &statement]).await;
    assert!(s.is_behind(), "two of three are a blocking set");
    let release = CustodianRequest::Release(Home::stranger(&s.ch.c).await.release(1, &[1]));
    let reply = s.ch.c.answer(&home_node(), release).await;
    assert!(matches!(reply, CustodianReply::Busy { .. }), "{reply:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_conflicting_join_marks_a_fork_only_if_a_blocking_set_has_it() {
    let (genesis, outsider) = (chat_of(1), account_of(3));
    let taken_number = join(outsider, 3, 1, &genesis);
    let other_predecessor = join(outsider, 3, 2, &taken_number);
    let later = join(outsider, 3, 3, &other_predecessor);
    let branch = [&genesis, &taken_number, &other_predecessor, &later];
    for length in 2..=branch.len() {
        let s = Scene::start().await;
        s.ch.tell("chat", &added(2)).await.unwrap();
        // A client that lost a race must still learn that it has to sign again.
        assert_eq!(s.ch.tell("chat", &taken_number).await.unwrap_err().code.to_string(), "fork");
        s.report("is", Kind::Chat, &branch[..length]).await;
        assert_eq!((s.tip(), s.is_behind()), ((1, false), false), "{length} statements");
        s.report("br", Kind::Chat, &branch[..length]).await;
        assert_eq!(s.tip(), (1, true), "{length} statements");
    }
}

/// Returns a statement that the custodian refused for its date. That date is valid afterwards.
async fn refused_for_its_date(s: &Scene) -> Envelope {
    let Ok(ChatPayload::Statement(early)) = added(3).read("statement") else { unreachable!() };
    let early = ChatStatement { at_ms: T0 + 5 * 60_000, ..early };
    let statement = signed(SIGN_MEMBERSHIP, &ChatPayload::Statement(early.clone()), &[1]);
    assert_eq!(s.ch.tell("chat", &statement).await.unwrap_err().code.to_string(), "bad_date");
    s.ch.bench.set_clocks(early.at_ms);
    statement
}

#[tokio::test]
async fn one_peer_cannot_fork_a_chat_with_a_statement_that_was_refused() {
    let (s, genesis) = (Scene::start().await, chat_of(1));
    let undone = refused_for_its_date(&s).await;
    s.ch.tell("chat", &added(2)).await.unwrap();
    s.report("is", Kind::Chat, &[&genesis, &undone]).await;
    assert_eq!((s.tip(), s.is_behind()), ((1, false), false));
    let warnings = s.ch.c.status().unwrap().warnings;
    assert!(
        warnings.iter().any(|w| w.contains("custodian is has chat statements")),
        "{warnings:?}"
    );

    s.report("br", Kind::Chat, &[&genesis, &undone]).await;
    assert_eq!(s.tip(), (1, true), "two of three are a blocking set");
}

#[tokio::test]
async fn one_peer_cannot_revive_a_statement_that_was_refused() {
    for is_vouched in [false, true] {
        let (s, genesis) = (Scene::start().await, chat_of(1));
        let undone = refused_for_its_date(&s).await;
        s.report("is", Kind::Chat, &[&genesis, &undone]).await;
        assert_eq!((s.tip(), s.is_behind()), ((0, false), false));
        match is_vouched {
            true => s.report("br", Kind::Chat, &[&genesis, &undone]).await,
            false => drop(s.ch.tell("chat", &undone).await.unwrap()),
        }
        assert_eq!(s.tip(), (1, false));
    }
}

#[tokio::test]
async fn one_peer_cannot_fork_a_chat_with_an_old_statement() {
    let (s, genesis, old) = (Scene::start().await, chat_of(1), added(3));
    s.ch.tell("chat", &added(2)).await.unwrap();
    s.ch.bench.set_clocks(T0 + DAY);
    s.report("is", Kind::Chat, &[&genesis, &old]).await;
    assert_eq!((s.tip(), s.is_behind()), ((1, false), false));

    s.report("br", Kind::Chat, &[&genesis, &old]).await;
    assert_eq!(s.tip(), (1, true), "two of three are a blocking set");
}
