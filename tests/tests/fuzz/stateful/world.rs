//! One shard and one custodian in memory, and the bytes that accounts have paid them.

use crate::codec::empty_shard;
use quorate_authz::budget::{ACCOUNT_BUDGET, HOUR_MS, RELEASE_BYTES, STATEMENT_BUDGET, Spender};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AccountGenesis, AccountPayload, AuthorityKey, AuthorityRecord, account_id,
};
use quorate_authz::officers::Action;
use quorate_authz::officers::testkit::{self as kit, D, T0};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::policy::{Margins, Policy};
use quorate_core::types::kv::MemKv;
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::transaction::count_rows;
use quorate_core::types::{
    AccountId, ChatId, HomeId, KvError, KvRead, Nonce, PublicKey, Secret, SessionId, Structure,
};
use quorate_custody::{self as custody, Chained, Custody, Effect};
use quorate_home::command::SetPolicy;
use quorate_home::rows::{ChatRow, table};
use quorate_home::{Command, HomeMachine, Proposal, Reply};
use quorate_log::Operator;
use quorate_protocol::peer::SealSession;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha20Rng;

pub const CA: [u8; 32] = [0xca; 32];
pub const DAY_MS: u64 = 24 * HOUR_MS;
/// The number of the identity authority's key. Account `n` has the device with key `n`.
pub const AUTHORITY: u64 = 100;
/// The number of the recovery code of the first accounts.
pub const CODE: u64 = 99;

pub fn key(n: u64) -> SigningKey {
    SigningKey::from_seed(&Secret::from_slice(blake3::hash(&n.to_be_bytes()).as_bytes()).unwrap())
}

pub fn public(n: u64) -> PublicKey {
    PublicKey(key(n).public())
}

pub fn home() -> HomeId {
    "ae".parse().unwrap()
}

pub fn operator() -> Operator {
    Operator { name: "olga".into(), certificate: [1; 32] }
}

pub fn sign(label: &str, statement: &impl serde::Serialize, by: &[u64]) -> Envelope {
    let keys = Vec::from_iter(by.iter().map(|n| key(*n)));
    Envelope::sign(label, &D, statement, &Vec::from_iter(&keys))
}

pub struct World {
    pub rng: ChaCha20Rng,
    pub now_ms: u64,
    pub shard: MemKv,
    /// The shard's feature level.
    pub level: u32,
    pub custodian: MemKv,
    /// Two of three. `ch` is the real one, and the others answer like it.
    pub policy: Policy,
    pub accounts: Vec<AccountId>,
    pub index: u64,
    /// The last statements of the two queues that the custodian has got.
    pub handed_over: [Vec<u8>; 2],
    /// What the current step may store, because other limits than an account's bound it.
    pub allowance: i64,
    machine: Custody,
}

impl World {
    pub fn new(seed: u64, level: u32) -> Self {
        let names = ["br", "ch", "is"].map(|name| name.parse().unwrap());
        let children = names.clone().map(Structure::Leaf).into();
        let identities = names.clone().into_iter().zip([[1; 32], [2; 32], [3; 32]]).collect();
        let mut w = Self {
            rng: ChaCha20Rng::seed_from_u64(seed),
            now_ms: T0,
            shard: empty_shard(level),
            level,
            custodian: MemKv::default(),
            policy: Policy::new(Structure::Gate { threshold: 2, children }, identities).unwrap(),
            accounts: Vec::new(),
            index: 0,
            handed_over: Default::default(),
            allowance: 0,
            machine: Custody::new(kit::ch(), [2; 32]).serving(D),
        };
        w.set_up_custodian();
        w.accounts = Vec::from_iter((0..3).map(|n| w.new_account(n, Some(CODE))));
        let margins = Margins { write_margin: 1, require_margin: false };
        w.at_home(Command::SetPolicy(SetPolicy { canonical: w.policy.canonical(), margins }));
        let sessions = (0..).zip(names).map(|(n, custodian)| SealSession {
            id: SessionId([n; 16]),
            custodian,
            version: 1,
            expires_ms: T0 + 30 * DAY_MS,
            encapsulated: vec![1; 1120],
        });
        assert_eq!(w.at_home(Command::SealSessions(sessions.collect())), Reply::Done);
        w
    }

    fn set_up_custodian(&mut self) {
        use custody::Command::{AttestKey, Officers, UseVersion, Voters};
        let (not_before_ms, not_after_ms) = (T0, T0 + 300 * DAY_MS);
        let record = AuthorityRecord {
            id: "bank".parse().unwrap(),
            entity: "Bank".into(),
            jurisdiction: "is".into(),
            identity_key: public(AUTHORITY + 1),
            keys: vec![AuthorityKey {
                version: 1,
                public: public(AUTHORITY),
                not_before_ms,
                not_after_ms,
            }],
        };
        let approvals = vec![
            kit::approve_policy(&self.policy),
            kit::approve_home("ae", "Home LLC", CA),
            Action::ApproveAuthority { record },
        ];
        for statement in kit::keyring(D, &kit::ch()).set_up(approvals, T0) {
            self.at_custodian(Officers(custody::Officers { operator: operator(), statement }));
        }
        let (kind, version, fingerprint) = (KeyKind::Wrapping, 1, [9; 32]);
        for command in [
            Voters(custody::Voters { voters: [1].into() }),
            AttestKey(custody::AttestKey { kind, version, fingerprint, node: 1 }),
            UseVersion(custody::UseVersion { kind, version, fingerprint, statement: None }),
        ] {
            assert_eq!(self.at_custodian(command), Effect::Done);
        }
    }

    /// Makes an account from the numbers of its device's key and of its recovery code.
    pub fn new_account(&mut self, device: u64, code: Option<u64>) -> AccountId {
        let genesis = AccountPayload::Genesis(AccountGenesis {
            deployment: D,
            home: home(),
            authorities: ["bank".parse().unwrap()].into(),
            device: public(device),
            expires_ms: self.now_ms + 30 * DAY_MS,
            code: code.map(public),
            created_ms: self.now_ms,
            nonce: Nonce(self.rng.random()),
            requires: [].into(),
        });
        let signed =
            sign(SIGN_ACCOUNT, &genesis, &[&[device, AUTHORITY], code.as_slice()].concat());
        self.append(custody::Command::AccountStatement, &signed);
        account_id(&signed)
    }

    /// Gives the custodian a statement that it must accept.
    pub fn append(&mut self, command: fn(Chained) -> custody::Command, statement: &Envelope) {
        let effect = self.at_custodian(command(Chained::by_client(statement.clone())));
        assert!(matches!(effect, Effect::Chained { .. }), "{effect:?}");
    }

    fn position(&mut self) -> Position {
        self.index += 1;
        Position { term: 1, index: self.index }
    }

    /// Applies a command that may be refused for its size.
    pub fn try_at_home(&mut self, command: Command) -> Reply {
        let (at, proposal) = (self.position(), Proposal { now_ms: self.now_ms, command });
        Reply::decode(&HomeMachine.apply(&mut self.shard, at, &proposal.encode()).unwrap()).unwrap()
    }

    pub fn at_home(&mut self, command: Command) -> Reply {
        let reply = self.try_at_home(command);
        assert!(!matches!(reply, Reply::RowTooLarge { .. } | Reply::Invalid { .. }), "{reply:?}");
        reply
    }

    /// Applies commands as one raft entry. Returns no effect if the entry cannot be decoded.
    pub fn try_at_custodian(&mut self, commands: Vec<custody::Command>) -> Vec<Effect> {
        let (at, proposal) =
            (self.position(), custody::Proposal::new(self.now_ms, commands, &mut self.rng));
        let reply = self.machine.apply(&mut self.custodian, at, &proposal.encode()).unwrap();
        let applied = custody::committed(at, &reply).unwrap_or_default();
        applied.into_iter().map(|one| one.into_value().effect).collect()
    }

    pub fn at_custodian(&mut self, command: custody::Command) -> Effect {
        let effect = self.try_at_custodian(vec![command]).remove(0);
        assert!(!matches!(effect, Effect::Refused { .. }), "{effect:?}");
        effect
    }

    /// Reads the shard as a node does, with its limit on rows.
    pub fn read<T>(&self, read: impl FnOnce(&dyn KvRead) -> Result<T, KvError>) -> T {
        count_rows(&self.shard, read).unwrap()
    }

    pub fn chat(&self, chat: ChatId) -> ChatRow {
        self.read(|kv| table::CHAT.get(kv, chat)).unwrap()
    }

    /// Returns a number of repetitions, from `least` to half as many more.
    pub fn often(&mut self, least: u64) -> u64 {
        self.rng.random_range(least..=least * 3 / 2)
    }

    /// Runs a step, and returns the growth of the two stores and what was paid for it.
    ///
    /// No time passes, so no budget refills. Each step must pay for itself.
    pub fn measure(&mut self, step: fn(&mut Self)) -> ([i64; 2], i64) {
        let (stored, left) = self.totals();
        step(self);
        let (now_stored, now_left) = self.totals();
        (
            [0, 1].map(|n| now_stored[n] - stored[n]),
            left - now_left + std::mem::take(&mut self.allowance),
        )
    }

    fn totals(&self) -> ([i64; 2], i64) {
        let size = |kv: &MemKv| kv.0.iter().map(|(key, row)| (key.len() + row.len()) as i64).sum();
        let left = self.accounts.iter().map(|account| {
            let level =
                STATEMENT_BUDGET.level(&self.custodian, &Spender::Account(*account), self.now_ms);
            let keys = ACCOUNT_BUDGET.level(
                &self.custodian,
                &Spender::Reader(*account, home()),
                self.now_ms,
            );
            (level.unwrap() + keys.unwrap() * RELEASE_BYTES) / HOUR_MS
                + self.read(|kv| quorate_home::quota::bytes_left(kv, account))
        });
        ([size(&self.shard), size(&self.custodian)], left.sum::<u64>() as i64)
    }
}
