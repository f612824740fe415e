//! A custodian or a home tries to split a chat's chain, and an admin then removes a member.

use super::{ask_many, deployment_id, load};
use crate::actions::operators::{back_up_at, replace_custodian, restore};
use crate::actions::upgrades::NEXT_LEVEL;
use crate::actions::users::inbox::client_of;
use crate::actions::waiting::end_incidents;
use crate::chains::is_removed;
use crate::deployment::{CLIENT, FIRST_CUSTODIANS, HOUR_MS, MINUTE_MS, SECOND_MS, THRESHOLD};
use crate::machine::now_ms;
use crate::model::UserNo;
use crate::violation::Invariant;
use crate::world::World;
use crate::world::commands::Reply;
use crate::world::nemesis::{Effect, RECOVERY_MS};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::{ChatChange, Invite};
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, ChatId, PublicKey, StatementHash, codec};
use quorate_custodian_node::{ExchangeReply, ExchangeRequest};
use quorate_custody::ChainTip;
use quorate_deployment::config::Config;
use quorate_deployment::pki::{CertSource, TrustStore};
use quorate_net::peer::{Allow, PeerIdentity, PeerServer, Service, ServiceError, services};
use quorate_platform::TcpListener;
use quorate_protocol::api::{PostStatement, SubmitChatStatement};
use quorate_protocol::peer::{
    CustodianReply, CustodianRequest, StatementRequest, VouchRequest, Vouched,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The version of the messages between custodians.
const EXCHANGE_FORMAT: u8 = 1;

/// A new public group that one member has joined. The model does not know it.
struct Scene {
    home: &'static str,
    chat: ChatId,
    admin: UserNo,
    member: UserNo,
    /// The genesis and the join, which all custodians have.
    statements: Vec<Vouched>,
    /// The one that lies, or that gets another statement than its peers.
    custodian: &'static str,
}

impl Scene {
    fn begin(w: &mut World) -> Option<Self> {
        // Later, a second custodian may be missing under one of two policies.
        w.model.replacement.is_none().then_some(())?;
        let admin = w.pick_user(|model, user| !model.is_rolled_back(model.users[user].home))?;
        let member = w.pick_user(|_, user| user != admin)?;
        end_incidents(w);
        let chat: ChatId =
            w.as_user(admin, "chat create forked --public").field("id")?.parse().unwrap();
        let reply = w.as_user(member, format!("chat join {chat}"));
        w.tell_result(
            format!("{} joins a new group of {}", w.name(member), w.name(admin)),
            &reply,
        )?;
        let (chain, custodian) = (ChainId::Chat(chat), w.pick(FIRST_CUSTODIANS)?);
        w.agreed_tip(chain, RECOVERY_MS).filter(|tip| tip.number == 1)?;
        let read = |kv: &dyn KvRead| quorate_custody::statements(kv, &chain, 0).unwrap();
        let statements = w.custodian_state(custodian, read)?;
        Some(Self { home: w.model.users[admin].home, chat, admin, member, statements, custodian })
    }

    /// Signs a statement with this number.
    fn sign(&self, w: &World, user: UserNo, number: usize, change: ChatChange) -> Envelope {
        let signer = load(&w.model.users[user].keystore).signer(self.home.parse().unwrap());
        let previous = StatementHash(self.statements[number - 1].envelope.hash());
        signer.unwrap().chat_statement(self.chat, (number as u64 - 1, previous), change, None)
    }

    /// Signs a next statement, of which the home's shards know nothing.
    fn rival(&self, w: &World) -> StatementRequest {
        let invite =
            Invite { from_epoch: 0, history: true, expires_ms: now_ms() + HOUR_MS, uses: 1 };
        let change = ChatChange::Invite { key: PublicKey(rand::random()), invite };
        StatementRequest {
            home: self.home.parse().unwrap(),
            deployment: deployment_id(w),
            statement: self.sign(w, self.admin, 2, change),
            vouchers: Vec::new(),
        }
    }

    fn with_vouchers(&self, w: &mut World, mut request: StatementRequest) -> StatementRequest {
        let asked = VouchRequest {
            chain: ChainId::Chat(self.chat),
            request: request.clone(),
            challenge: None,
        };
        for (_, reply) in
            ask_many(w, self.home, &FIRST_CUSTODIANS, &[CustodianRequest::Vouch(asked)])
        {
            if let CustodianReply::Vouch(Ok(voucher)) = reply {
                request.vouchers.extend(voucher);
            }
        }
        request
    }

    fn vouched_rival(&self, w: &mut World) -> Option<CustodianRequest> {
        let request = self.with_vouchers(w, self.rival(w));
        (request.vouchers.len() >= THRESHOLD).then_some(CustodianRequest::ChatStatement(request))
    }

    /// Gives one custodian a statement, as a home does that then loses its disks.
    fn lose_statement(&self, w: &mut World) -> Option<()> {
        let rival = self.vouched_rival(w)?;
        let (_, reply) = ask_many(w, self.home, &[self.custodian], &[rival]).pop()?;
        matches!(reply, CustodianReply::Statement(Ok(_))).then_some(())?;
        w.tell(format!("only {} has a statement that {} has lost", self.custodian, self.home));
        Some(())
    }

    fn removed_account(&self, w: &World) -> AccountId {
        w.model.users[self.member].account.parse().unwrap()
    }

    fn remove(&self, w: &mut World) {
        let account = self.removed_account(w);
        let line = format!("chat remove {} {account}", self.chat);
        // An earlier attempt may have lost only its answer.
        let is_out = |reply: &Reply| reply.is_done || reply.text.contains("not_a_member");
        let reply = w.insist_until(|w| w.as_user(self.admin, &line), is_out);
        w.tell_result(format!("{} removes {}", w.name(self.admin), w.name(self.member)), &reply);
        if !is_out(&reply) {
            w.require_done("a removal is blocked", &reply);
        }
        w.check_removal(&reply, self.chat, account);
    }

    /// Checks that the custodians agree on a chain with the removal. Returns its newest number.
    fn finish(&self, w: &mut World) -> Option<u64> {
        end_incidents(w);
        let (tip, account) = (w.check_converges(self.chat, self.admin)?, self.removed_account(w));
        if !w.custodian_state(w.holders()[0], |kv| is_removed(kv, self.chat, account))? {
            w.violate(Invariant::Convergence, None, "the custodians have dropped a removal");
        }
        Some(tip.number)
    }
}

/// Runs instead of a custodian, and shows its peers one chain.
struct FalseChain {
    tip: ChainTip,
    statements: Vec<Vouched>,
    /// The peers that were told of the tip.
    told: Mutex<BTreeSet<String>>,
}

impl FalseChain {
    async fn serve(self: Arc<Self>, config: Config) {
        let trust = TrustStore::load(&config.trust.own, &config.trust.dir).unwrap();
        let certs = CertSource::load("peer", &config.tls.cert, &config.tls.key).unwrap();
        let server = PeerServer::new(trust, certs, Default::default());
        server.register(services::CUSTODIAN_EXCHANGE, Allow::Custodians, 64, self);
        server.serve(TcpListener::bind(config.listen.peer).await.unwrap(), Default::default());
    }
}

#[async_trait::async_trait]
impl Service for FalseChain {
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError> {
        let reply = match codec::decode("request", EXCHANGE_FORMAT, &body).unwrap() {
            ExchangeRequest::Changed { since } => {
                let (is_new, tip) =
                    (self.told.lock().insert(from.cluster), ChainTip { entry: since, ..self.tip });
                ExchangeReply::Changed(Vec::from_iter(is_new.then_some(tip)))
            }
            ExchangeRequest::Statements { chain, from } if chain == self.tip.chain => {
                ExchangeReply::Statements(
                    self.statements.iter().skip(from as usize).cloned().collect(),
                )
            }
            _ => ExchangeReply::Busy("not available".into()),
        };
        Ok(codec::encode(EXCHANGE_FORMAT, &reply))
    }
}

/// A custodian that is also a member shows its peers a second join, and then a next statement.
///
/// It vouches for nothing, and signs nothing.
pub fn custodian_forks_chat(w: &mut World) -> Option<()> {
    let scene = Scene::begin(w)?;
    let (liar, chain) = (scene.custodian, ChainId::Chat(scene.chat));
    let (agreed, mut is_heard) = (w.tip_at(liar, chain)?, true);
    let honest = Vec::from_iter(FIRST_CUSTODIANS.into_iter().filter(|at| *at != liar));
    w.turn_hostile(liar)?;
    let join = ChatChange::Join { invite: None, from_epoch: 0 };
    for (number, change) in [(1, join), (2, ChatChange::Leave)] {
        let lie = scene.sign(w, scene.member, number, change);
        let digest = lie.hash();
        let service = Arc::new(FalseChain {
            tip: ChainTip { number: number as u64, hash: StatementHash(digest), digest, ..agreed },
            statements: scene.statements[..number]
                .iter()
                .cloned()
                .chain([Vouched::from(lie)])
                .collect(),
            told: Mutex::default(),
        });
        for host in w.deployment.hosts_of(liar) {
            let config = Config::load(&w.deployment.node(host).dir.join("config.toml")).unwrap();
            w.deployment.impersonate(host, service.clone().serve(config));
            w.note_disruption(vec![host], w.uptime_ms());
        }
        w.tell(format!("{liar} shows its peers a statement {number} that the home never saw"));
        is_heard &= w.run_until(MINUTE_MS / 2, |_| {
            honest.iter().all(|at| service.told.lock().contains(*at))
        });
        w.run_for(5 * SECOND_MS);
        for at in &honest {
            if w.tip_at(at, chain).is_some_and(|tip| tip.forked || tip.digest == digest) {
                w.violate(Invariant::Convergence, None, format!("{at} believes {liar} alone"));
            }
        }
    }
    scene.remove(w);
    scene.finish(w)?;
    is_heard.then_some(())
}

/// A home keeps the vouchers of a statement, gives its number to a removal, and then delivers it.
pub fn home_numbers_twice(w: &mut World) -> Option<()> {
    let scene = Scene::begin(w)?;
    w.turn_hostile(scene.home)?;
    let rival = scene.vouched_rival(w)?;
    scene.remove(w);
    // Before that, a hostile home can undo the removal.
    w.agreed_tip(ChainId::Chat(scene.chat), RECOVERY_MS).filter(|tip| tip.number == 2)?;
    w.tell("the hostile home delivers another statement with the number of the removal");
    ask_many(w, scene.home, &FIRST_CUSTODIANS, &[rival]);
    (scene.finish(w)? == 2).then_some(())
}

/// An admin signs a statement of the next level, and then removes a member.
///
/// If the home refuses the statement, it also goes directly to the custodians, as from a hostile
/// home. It must take effect exactly if all custodians have accepted that level.
pub fn sign_next_level(w: &mut World) -> Option<()> {
    // Endorsements of a revision take a moment to reach all nodes.
    w.run_for(MINUTE_MS);
    let scene = Scene::begin(w)?;
    let charters = &w.model.charters;
    let is_allowed = charters.newest().level == NEXT_LEVEL && charters.behind.is_empty();
    let (keystore, mut request) = (w.model.users[scene.admin].keystore.clone(), scene.rival(w));
    let payload = format!(r#"{{"level":{NEXT_LEVEL},"payload":{}}}"#, request.statement.payload);
    request.statement = Envelope { payload, signatures: Vec::new() };
    request.statement.add(SIGN_MEMBERSHIP, &request.deployment, &load(&keystore).key().unwrap());
    let body = PostStatement { statement: (&request.statement).into() };
    let (submit, home) =
        (SubmitChatStatement { chat: scene.chat, query: Default::default(), body }, scene.home);
    let is_taken =
        w.run_process(CLIENT, async move { client_of(&keystore, home)?.call(&submit).await.ok() })?;
    w.tell(format!("{} signs a statement of level {NEXT_LEVEL}", w.name(scene.admin)));
    if is_taken.is_none() {
        let request = scene.with_vouchers(w, request);
        ask_many(w, home, &FIRST_CUSTODIANS, &[CustodianRequest::ChatStatement(request)]);
    }
    let agreed = w.agreed_tip(ChainId::Chat(scene.chat), RECOVERY_MS).map(|tip| tip.number);
    if agreed != Some(1 + u64::from(is_allowed)) {
        let fate = if is_allowed { "is not accepted everywhere" } else { "is accepted too early" };
        w.violate(Invariant::Convergence, None, format!("a statement of the next level {fate}"));
    }
    scene.remove(w);
    scene.finish(w).map(drop)
}

/// The home must adopt a lost statement from its only holder, and number the removal after it.
fn adopt_after(w: &mut World, event: fn(&mut World, &Scene) -> Option<()>) -> Option<()> {
    let scene = Scene::begin(w)?;
    scene.lose_statement(w)?;
    event(w, &scene)?;
    scene.remove(w);
    (scene.finish(w)? == 3).then_some(())
}

pub fn lose_statement(w: &mut World) -> Option<()> {
    adopt_after(w, |_, _| Some(()))
}

pub fn lose_statement_in_restore(w: &mut World) -> Option<()> {
    adopt_after(w, |w, scene| back_up_at(w, scene.home).and_then(|()| restore(w)))
}

pub fn lose_statement_in_move(w: &mut World) -> Option<()> {
    adopt_after(w, |w, _| replace_custodian(w))
}

/// The only holder of a lost statement is cut off during the removal, so it must replace its own.
pub fn lose_statement_in_partition(w: &mut World) -> Option<()> {
    let scene = Scene::begin(w)?;
    scene.lose_statement(w)?;
    let hosts = w.deployment.hosts_of(scene.custodian);
    let others = w.all_hosts().into_iter().filter(|host| !hosts.contains(host)).chain([CLIENT]);
    let effect = Effect::Partition { others: others.collect(), is_one_way: false };
    w.during(effect, hosts, |w| scene.remove(w));
    scene.finish(w).map(drop)
}
