//! Steps of single parties, by the engine's state machines. Each step is computed once.

use crate::acts::{self, Act, DAY_MS, Key, Kind, PEOPLE, Statement};
use crate::scenario::{Flaw, Scenario};
use quorate_authz::chain::*;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountState, AuthorityKey, AuthorityRecord};
use quorate_authz::membership::chat_id;
use quorate_authz::officers::Action;
use quorate_authz::officers::testkit::{self, D, T0};
use quorate_authz::standing::MemberStanding;
use quorate_core::policy::Policy;
use quorate_core::types::kv::MemKv;
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::*;
use quorate_custody::{self as custody, Chained, Command, Custody, Effect};
use quorate_home::command as shard;
use quorate_protocol::peer::{SignedTip, Vouched, Voucher};
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// An index into one of the lists of [`Rules`].
pub type Id = usize;
/// Custodians, one in each bit. In a message, the lowest bit is the recipient.
pub type Set = u8;

/// For each statement of a command: how it is judged, and whether a home sent it.
type CommandKey = Vec<(Id, u8, bool)>;

const AT: Position = Position { term: 1, index: 1 };
const NAMES: [&str; 5] = ["ch", "de", "is", "no", "sg"];

/// A statement, with the custodians that say they have it, and those that vouched for it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Report {
    pub statement: Id,
    /// Empty if a home or a client sends it.
    pub holders: Set,
    pub vouchers: Set,
    /// Acknowledgements that serve as vouchers.
    pub acks: Set,
}

/// One state of an honest custodian.
pub struct Store {
    kv: MemKv,
    pub held: Vec<Id>,
    pub account: AccountState,
    pub account_tip: Id,
    pub chat_tip: Id,
    pub is_forked: bool,
    /// The unrevoked devices of the account, and the other people whom it serves in the chat.
    pub served: Vec<Key>,
}

/// One state of an honest home.
pub struct Home {
    kv: MemKv,
    pub chain: Vec<Id>,
    pub earlier: Vec<Id>,
}

pub struct Rules {
    pub statements: Vec<Statement>,
    pub stores: Vec<Store>,
    pub homes: Vec<Home>,
    deciders: Deciders,
    chat: ChatId,
    flaw: Option<Flaw>,
    /// Whether each set is a quorum, and whether its acknowledgements confirm.
    pub is_quorum: Vec<bool>,
    pub confirms: Vec<bool>,
    by_hash: HashMap<[u8; 32], Id>,
    by_content: HashMap<Vec<u8>, Id>,
    signed: HashMap<(Act, Id, WallMs), Id>,
    vouched: HashMap<(Id, Id, WallMs), bool>,
    received: HashMap<(Id, Vec<Report>, WallMs), (Id, bool)>,
    applied: HashMap<(Id, CommandKey, WallMs), (Id, bool)>,
    adoptable: HashMap<Vec<Report>, Vec<Id>>,
    appended: HashMap<(Id, Id, bool, WallMs), Option<Id>>,
}

fn identities(set: Set) -> BTreeMap<CustodianId, [u8; 32]> {
    let members = (0..).zip(NAMES).filter(|(n, _)| set >> n & 1 == 1);
    members.map(|(n, name)| (CustodianId::new(name).unwrap(), [n + 1; 32])).collect()
}

fn names(set: Set) -> BTreeSet<CustodianId> {
    identities(set).into_keys().collect()
}

fn machine() -> Custody {
    Custody::new(testkit::ch(), [1; 32]).serving(D)
}

fn apply(kv: &mut MemKv, now_ms: WallMs, command: Command) -> Effect {
    let proposal = custody::Proposal::new(now_ms, vec![command], &mut ChaCha8Rng::seed_from_u64(0));
    let reply = machine().apply(kv, AT, &proposal.encode()).unwrap();
    custody::committed(AT, &reply).unwrap().remove(0).into_value().effect
}

fn apply_at_home(kv: &mut MemKv, now_ms: WallMs, command: shard::Command) {
    quorate_home::apply::apply(kv, AT, shard::Proposal { now_ms, command }).unwrap();
}

fn for_home(by: Key, statement: Envelope) -> shard::ChatStatement {
    shard::ChatStatement {
        deployment: D,
        statement,
        account: by.account(),
        device: by.public(),
        vouchers: Vec::new(),
    }
}

/// Returns a custodian that knows the other parties, and everybody's account.
fn set_up(policy: &Policy) -> MemKv {
    let authority = |key: Key| {
        let (id, public, not_after_ms) = (key.authority(), key.public(), T0 + 300 * DAY_MS);
        let keys = vec![AuthorityKey { version: 1, public, not_before_ms: T0, not_after_ms }];
        let identity_key = PublicKey(testkit::key(100 + key as u8).public());
        let (entity, jurisdiction) = (id.to_string(), "is".into());
        Action::ApproveAuthority {
            record: AuthorityRecord { id, entity, jurisdiction, identity_key, keys },
        }
    };
    let actions = [
        testkit::approve_policy(policy),
        testkit::approve_custodians(policy),
        testkit::approve_home("ae", "Home LLC", [0xca; 32]),
        authority(Key::Bank),
        authority(Key::Post),
    ];
    let officers = testkit::keyring(D, &testkit::ch());
    let decided = (1..).zip(actions).map(|(n, action)| officers.decide(action, "setup", n, T0));
    let bootstrap = testkit::sign(&testkit::bootstrap(3, 2), &[1, 2, 3]);
    let decisions = [bootstrap].into_iter().chain(decided).map(|statement| {
        let operator = quorate_log::Operator { name: "olga".into(), certificate: [0; 32] };
        Command::Officers(custody::Officers { operator, statement })
    });
    let accounts = PEOPLE.map(acts::account_genesis).map(Chained::by_client);
    let mut kv = MemKv::default();
    for command in decisions.chain(accounts.map(Command::AccountStatement)) {
        let effect = apply(&mut kv, T0, command);
        assert!(!matches!(effect, Effect::Refused { .. }), "{effect:?}");
    }
    kv
}

impl Rules {
    /// Begins with store 0 and home 0, which have only the geneses. A majority is a quorum.
    pub fn new(scenario: &Scenario, custodians: usize) -> Self {
        let all: Set = (1 << custodians) - 1;
        let children = names(all).into_iter().map(Structure::Leaf).collect();
        let gate = Structure::Gate { threshold: custodians as u8 / 2 + 1, children };
        let policy = Policy::new(gate, identities(all)).unwrap();
        let genesis = acts::chat_genesis(scenario.founder, scenario.is_public);
        let (mut store, mut home) = (set_up(&policy), MemKv::default());
        apply(&mut store, T0, Command::ChatStatement(Chained::by_client(genesis.clone())));
        apply_at_home(
            &mut home,
            T0,
            shard::Command::CreateChat(for_home(scenario.founder, genesis.clone())),
        );
        let needed = if scenario.flaw == Some(Flaw::ConfirmByBlockingSet) {
            Assurance::InForce
        } else {
            Assurance::Confirmed
        };
        let confirms =
            |set| assurance(std::slice::from_ref(&policy), &names(0), &names(set)) >= needed;
        let mut rules = Self {
            statements: Vec::new(),
            stores: Vec::new(),
            homes: vec![Home { kv: home, chain: vec![0], earlier: Vec::new() }],
            is_quorum: (0..=all).map(|set| policy.satisfied_by(&names(set))).collect(),
            confirms: (0..=all).map(confirms).collect(),
            deciders: Deciders { present: vec![policy], sources: Vec::new() },
            chat: chat_id(&genesis),
            flaw: scenario.flaw,
            by_hash: HashMap::new(),
            by_content: HashMap::new(),
            signed: HashMap::new(),
            vouched: HashMap::new(),
            received: HashMap::new(),
            applied: HashMap::new(),
            adoptable: HashMap::new(),
            appended: HashMap::new(),
        };
        for envelope in [genesis, acts::account_genesis(Key::Laptop)] {
            rules.add_statement(Statement {
                act: Act::Genesis,
                envelope,
                number: 0,
                previous: None,
                at_ms: T0,
            });
        }
        rules.add_store(store);
        rules
    }

    fn add_statement(&mut self, statement: Statement) -> Id {
        *self.by_hash.entry(statement.envelope.hash()).or_insert_with(|| {
            self.statements.push(statement);
            self.statements.len() - 1
        })
    }

    /// Stores count as equal if they have the same statements, account and marks.
    fn add_store(&mut self, kv: MemKv) -> Id {
        let account = custody::account(&kv, &Key::Laptop.account()).unwrap().unwrap();
        let chains = [ChainId::Chat(self.chat), ChainId::Account(account.account)];
        let held = chains.iter().flat_map(|chain| custody::statements(&kv, chain, 0).unwrap());
        let held = Vec::from_iter(held.map(|s| self.by_hash[&s.envelope.hash()]));
        let tip = custody::chain_tip(&kv, &chains[0]).unwrap().unwrap();
        let marks = (tip.forked, custody::tables::STALLED.get(&kv, account.account).unwrap());
        let content = codec::encode(1, &(BTreeSet::from_iter(&held), &account, marks));
        *self.by_content.entry(content).or_insert_with(|| {
            let devices = [Key::Laptop, Key::Phone, Key::Tablet, Key::Recovered].into_iter();
            let devices = devices.filter(|key| account.devices.contains_key(&key.device()));
            let members = PEOPLE.into_iter().skip(1).filter(|key| {
                let standing = custody::member(&kv, &self.chat, &key.account()).unwrap();
                matches!(standing, MemberStanding::Member { .. })
            });
            let (served, is_forked) = (devices.chain(members).collect(), tip.forked);
            let [account_tip, chat_tip] = [account.tip.hash, tip.hash].map(|h| self.by_hash[&h.0]);
            self.stores.push(Store { kv, held, account, account_tip, chat_tip, is_forked, served });
            self.stores.len() - 1
        })
    }

    pub fn sign(&mut self, act: Act, after: Id, now_ms: WallMs) -> Id {
        let key = (act, after, now_ms);
        if let Some(known) = self.signed.get(&key) {
            return *known;
        }
        let signed = act.sign(self.chat, &self.statements[after], now_ms);
        let id = self.add_statement(signed);
        *self.signed.entry(key).or_insert(id)
    }

    pub fn previous(&self, statement: Id) -> Option<Id> {
        self.statements[statement].previous.map(|hash| self.by_hash[&hash.0])
    }

    fn chain(&self, statement: Id) -> ChainId {
        match self.statements[statement].act.kind() {
            Kind::Chat => ChainId::Chat(self.chat),
            _ => ChainId::Account(Key::Laptop.account()),
        }
    }

    pub fn vouches(&mut self, store: Id, id: Id, now_ms: WallMs) -> bool {
        let chain = self.chain(id);
        *self.vouched.entry((store, id, now_ms)).or_insert_with(|| {
            let (kv, statement) = (&self.stores[store].kv, &self.statements[id].envelope);
            let caller = custody::HomeCluster { home: acts::home(), id: None };
            machine().would_accept(kv, now_ms, &caller, &chain, statement).unwrap().is_ok()
        })
    }

    /// Attaches vouchers without signatures. Nodes verify those before they call the engine.
    fn with_vouchers(&self, report: &Report) -> Vouched {
        let (s, chain) = (&self.statements[report.statement], self.chain(report.statement));
        let (position, acks) = ((s.number, s.envelope.hash()), names(report.acks));
        let all =
            if self.flaw == Some(Flaw::NoVouchers) { 0 } else { report.vouchers | report.acks };
        let voucher = |by| Voucher {
            is_held: acks.contains(&by),
            tip: SignedTip::unsigned(by, chain, position, (0, 0)),
        };
        Vouched {
            envelope: s.envelope.clone(),
            vouchers: names(all).into_iter().map(voucher).collect(),
        }
    }

    fn by_peer(&self, reports: &[Report]) -> Vec<custody::Shown> {
        let all = identities(reports.iter().fold(0, |all, report| all | report.holders));
        let shown = all.into_iter().map(|(peer, identity)| {
            let own = reports.iter().filter(|report| names(report.holders).contains(&peer));
            let statements = own.map(|report| self.with_vouchers(report)).collect();
            custody::Shown { peer, identity, statements, tip: None }
        });
        shown.collect()
    }

    /// Returns a custodian's next store, and whether it acknowledges a home's statement.
    pub fn receive(&mut self, store: Id, mut message: Vec<Report>, now_ms: WallMs) -> (Id, bool) {
        let first = message[0];
        match (self.flaw, self.statements[first.statement].act) {
            (Some(Flaw::IgnoreVetoes), Act::Veto(_)) => return (store, true),
            (Some(Flaw::BelieveOnePeer), _) if first.holders != 0 => message[0].holders |= 0b110,
            _ => {}
        }
        let key = (store, message, now_ms);
        if let Some(known) = self.received.get(&key) {
            return *known;
        }
        let (kv, chain) = (&self.stores[store].kv, self.chain(first.statement));
        let commands = match first.holders {
            0 => vec![custody::from_home(
                &self.deciders,
                &testkit::ch(),
                &chain,
                self.with_vouchers(&first),
                now_ms,
            )],
            _ => custody::catch_up(kv, &self.deciders, &chain, &self.by_peer(&key.1)).unwrap(),
        };
        let result =
            commands.into_iter().fold((store, false), |(at, _), c| self.commit(at, c, now_ms));
        *self.received.entry(key).or_insert(result)
    }

    fn commit(&mut self, store: Id, command: Command, now_ms: WallMs) -> (Id, bool) {
        let parts = match &command {
            Command::AccountStatement(one) | Command::ChatStatement(one) => {
                std::slice::from_ref(one)
            }
            Command::ReplaceTip(both) => &both[..],
            other => panic!("not about a statement: {other:?}"),
        };
        let part =
            |c: &Chained| (self.by_hash[&c.envelope.hash()], c.source as u8, c.senders.is_empty());
        let key = (store, parts.iter().map(part).collect(), now_ms);
        if let Some(known) = self.applied.get(&key) {
            return *known;
        }
        let mut kv = self.stores[store].kv.clone();
        let result = match apply(&mut kv, now_ms, command) {
            Effect::Unchanged => (store, true),
            Effect::Behind { .. } => (store, false),
            effect => (self.add_store(kv), matches!(effect, Effect::Chained { .. })),
        };
        *self.applied.entry(key).or_insert(result)
    }

    /// Returns the home after it has numbered or adopted a statement of the chat.
    pub fn append(&mut self, home: Id, id: Id, adopts: bool, now_ms: WallMs) -> Option<Id> {
        *self.appended.entry((home, id, adopts, now_ms)).or_insert_with(|| {
            let (before, s) = (&self.homes[home], &self.statements[id]);
            let (mut kv, by) = (before.kv.clone(), s.act.member()?);
            let command = match adopts {
                true => {
                    shard::Command::AdoptStatements(self.chat, D, vec![s.envelope.clone().into()])
                }
                false => shard::Command::ChatStatement(for_home(by, s.envelope.clone())),
            };
            apply_at_home(&mut kv, now_ms, command);
            let tip = quorate_home::read::chat(&kv, &self.chat).unwrap().unwrap().summary.tip;
            if tip.hash.0 != s.envelope.hash() || before.chain.contains(&id) {
                return None;
            }
            let chain = [&before.chain[..], &[id]].concat();
            let earlier = [&before.earlier[..], &[home]].concat();
            self.homes.iter().position(|known| known.chain == chain).or_else(|| {
                self.homes.push(Home { kv, chain, earlier });
                Some(self.homes.len() - 1)
            })
        })
    }

    pub fn adopt(&mut self, home: Id, shown: &[Report], now_ms: WallMs) -> Option<Id> {
        let next = self.homes[home].chain.len() as u64;
        let shown = shown.iter().filter(|report| self.statements[report.statement].number == next);
        let mut shown = Vec::from_iter(shown.copied());
        if self.flaw == Some(Flaw::AdoptFromBlockingSet) {
            shown.retain(|report| self.deciders.is_blocking(&names(report.holders)));
        }
        if !self.adoptable.contains_key(&shown) {
            let lists = self.by_peer(&shown).into_iter().map(|s| (s.peer, s.statements)).collect();
            let found = quorate_home::statements::adoptable(&self.deciders.present[0], &lists);
            let found = found.iter().map(|s| self.by_hash[&s.envelope.hash()]).collect();
            self.adoptable.insert(shown.clone(), found);
        }
        self.adoptable[&shown]
            .clone()
            .into_iter()
            .find_map(|id| self.append(home, id, true, now_ms))
    }
}
