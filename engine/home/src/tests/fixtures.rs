//! Shared fixtures: a policy, an in-memory shard and in-memory custodians.

use crate::command::{
    ChatStatement, Command, DeletionStep, EpochAck, EpochIntent, NewRecord, Proposal, Reply,
    SealedLeaf, SetPolicy, SplitLeaf, WriteMessages,
};
use crate::objects::UploadStep;
use crate::{HomeMachine, apply, read};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_authz::membership::{ChatGenesis, ChatKind, ChatPayload};
use quorate_core::crypto::labels::SIGN_MEMBERSHIP;
use quorate_core::crypto::message::RecordKind;
use quorate_core::crypto::seal::{Receiver, RecipientKey, ShareBinding, deal_info};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::migration::{MigrationStep, apply_command};
use quorate_core::policy::{Margins, Policy};
use quorate_core::sharing;
use quorate_core::types::kv::MemKv;
use quorate_core::types::machine::Position;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DeploymentId, DeviceId, KeyEpoch, KeyId, KeyTerms, Nonce,
    PROFILE_EPOCH, PublicKey, Secret, SessionId, Share, Structure, WallMs,
};
use quorate_core::version::NEWEST_LEVEL;
use quorate_protocol::peer::{KeyRef, SealSession, SealedItem, SealingKeyStatement, StoreOutcome};
use rand_chacha::ChaCha20Rng;
use std::collections::{BTreeMap, BTreeSet};

pub const DEPLOYMENT: DeploymentId = DeploymentId([7; 16]);
pub const MARGINS: Margins = Margins { write_margin: 1, require_margin: false };
pub const SESSION_EXPIRES_MS: WallMs = 4_000_000_000;

pub fn id(name: &str) -> CustodianId {
    CustodianId::new(name).unwrap()
}

pub fn set(names: &[&str]) -> BTreeSet<CustodianId> {
    names.iter().map(|n| id(n)).collect()
}

pub fn flat(threshold: u8, names: &[&str]) -> Structure {
    Structure::Gate { threshold, children: names.iter().map(|n| Structure::Leaf(id(n))).collect() }
}

pub fn policy_of(structure: Structure) -> Policy {
    let leaves: Vec<CustodianId> = structure.leaves().into_iter().cloned().collect();
    let identities = leaves
        .into_iter()
        .map(|id| {
            let hash = *blake3::hash(id.as_str().as_bytes()).as_bytes();
            (id, hash)
        })
        .collect();
    Policy::new(structure, identities).unwrap()
}

/// Any three of ch, is, sg, br, eu(any of de, nl).
pub fn policy() -> Policy {
    let mut structure = flat(3, &["br", "ch", "is", "sg"]);
    if let Structure::Gate { children, .. } = &mut structure {
        children.insert(2, flat(1, &["de", "nl"]));
    }
    policy_of(structure)
}

/// A shard in memory.
#[derive(Clone, Default)]
pub struct Shard {
    pub kv: MemKv,
    pub index: u64,
}

impl Shard {
    pub fn new(margins: Margins) -> Self {
        let mut shard = Self::at_level_3(margins);
        shard.upgrade();
        shard
    }
    /// Raises the feature level to the newest one, and migrates all rows.
    pub fn upgrade(&mut self) {
        let step = MigrationStep { level: NEWEST_LEVEL, rows_max: u32::MAX, bytes_max: u32::MAX };
        let at = Position { term: 1, index: self.index };
        apply_command(&HomeMachine, &mut self.kv, at, &step.encode()).unwrap();
    }
    pub fn at_level_3(margins: Margins) -> Self {
        let mut shard = Self::default();
        let canonical = policy().canonical();
        let set = Command::SetPolicy(SetPolicy { canonical, margins });
        assert_eq!(shard.apply(1, set), Reply::Done);
        shard
    }
    pub fn apply(&mut self, now_ms: WallMs, command: Command) -> Reply {
        self.index += 1;
        let at = Position { term: 1, index: self.index };
        let proposal = self.proposal(now_ms, command);
        apply::apply(&mut self.kv, at, proposal).unwrap()
    }
    /// Returns the time that a leader would give to content.
    pub fn content_time_ms(&self, now_ms: WallMs) -> WallMs {
        now_ms.max(read::meta(&self.kv).unwrap().time_ms)
    }
    /// Gives the present time to the command's content, if that has the time 0.
    pub fn proposal(&self, now_ms: WallMs, mut command: Command) -> Proposal {
        let times = match &mut command {
            Command::WriteMessages(c) | Command::WriteWithFiles(c, _) => {
                c.records.iter_mut().map(|r| &mut r.at_ms).collect()
            }
            Command::Deletion(DeletionStep::Edit(c, _) | DeletionStep::EditWithFiles(c, ..)) => {
                vec![&mut c.record.at_ms]
            }
            Command::Upload(UploadStep::Begin(c) | UploadStep::BeginForMessage(c)) => {
                vec![&mut c.at_ms]
            }
            _ => Vec::new(),
        };
        for at_ms in times.into_iter().filter(|at_ms| **at_ms == 0) {
            *at_ms = self.content_time_ms(now_ms);
        }
        Proposal { now_ms, command }
    }
    pub fn chat(&mut self, nonce: &str) -> ChatId {
        match self.apply(10, Command::CreateChat(genesis(nonce))) {
            Reply::Chat { chat, .. } => chat,
            other => panic!("{other:?}"),
        }
    }
    /// A fake session per custodian, without any cryptography behind it.
    pub fn sessions(&mut self) {
        let sessions = policy().custodians().into_iter().map(|c| session(&c));
        let reply = self.apply(10, Command::SealSessions(sessions.collect()));
        assert_eq!(reply, Reply::Done);
    }
    /// Writes a new chat's profile, and returns its key.
    pub fn profile(&mut self, chat: ChatId, key: u8) -> KeyRef {
        let [.., written] = first_profile(chat, key).map(|command| self.apply(10, command));
        assert!(matches!(written, Reply::Written(_)), "{written:?}");
        KeyRef { chat, key_id: KeyId([key; 16]) }
    }
    /// Opens the next epoch with a fake key split that everyone acknowledges.
    pub fn open(&mut self, now_ms: WallMs, chat: ChatId, key: u8) -> KeyRef {
        let row = read::chat(&self.kv, &chat).unwrap().unwrap();
        let epoch = row.last.map_or(0, |(e, _)| e + 1);
        let intent = fake_intent(chat, epoch, row.last.map(|(_, k)| k), key);
        let key = KeyRef { chat, key_id: intent.key_id };
        let reply = self.apply(now_ms, Command::EpochIntent(intent));
        assert_eq!(reply, Reply::Intent(key));
        let all: Vec<CustodianId> = policy().custodians().into_iter().collect();
        self.apply(now_ms, Command::EpochAcks(vec![ack(key, &all, false)]));
        key
    }
}

/// The key of account `n`'s only device.
pub fn signer(n: u8) -> SigningKey {
    SigningKey::from_seed(&Secret::from_slice(&[n; 32]).unwrap())
}

pub fn account(n: u8) -> AccountId {
    AccountId([n; 32])
}

pub fn public(n: u8) -> PublicKey {
    PublicKey(signer(n).public())
}

/// Builds a chat statement signed by account `n`'s device.
pub fn says(n: u8, payload: &ChatPayload) -> ChatStatement {
    ChatStatement {
        deployment: DEPLOYMENT,
        statement: Envelope::sign(SIGN_MEMBERSHIP, &DEPLOYMENT, payload, &[&signer(n)]),
        account: account(n),
        device: public(n),
        vouchers: Vec::new(),
    }
}

/// A chat of account 1.
pub fn genesis(nonce: &str) -> ChatStatement {
    let hash = blake3::hash(nonce.as_bytes());
    let payload = ChatPayload::Genesis(ChatGenesis {
        deployment: DEPLOYMENT,
        home: "ae".parse().unwrap(),
        creator: account(1),
        device: device_id(&public(1)),
        kind: ChatKind::Group,
        public: false,
        created_ms: 1,
        nonce: Nonce(hash.as_bytes()[..16].try_into().unwrap()),
        requires: [].into(),
        archive: None,
    });
    says(1, &payload)
}

pub fn session_id(custodian: &CustodianId) -> SessionId {
    let hash = blake3::hash(custodian.as_str().as_bytes());
    SessionId(hash.as_bytes()[..16].try_into().unwrap())
}

pub fn session(custodian: &CustodianId) -> SealSession {
    SealSession {
        id: session_id(custodian),
        custodian: custodian.clone(),
        version: 1,
        expires_ms: SESSION_EXPIRES_MS,
        encapsulated: vec![1; 1120],
    }
}

pub fn fake_intent(chat: ChatId, epoch: u32, previous: Option<KeyId>, key: u8) -> EpochIntent {
    let policy = policy();
    let leaves = policy.structure().leaves().into_iter().map(|c| SplitLeaf {
        custodian: c.clone(),
        commitment: [key; 32],
        sealed: Some(SealedLeaf { session: session_id(c), bytes: vec![key; 72] }),
    });
    EpochIntent {
        chat,
        epoch: KeyEpoch::Content(epoch),
        previous,
        key_id: KeyId([key; 16]),
        policy: policy.id(),
        check: [key; 32],
        leaves: leaves.collect(),
        terms: KeyTerms::first(None),
        expires_ms: None,
        exemption: None,
        payer: None,
    }
}

/// The commands that split a new chat's first key, and write its profile.
pub fn first_profile(chat: ChatId, key: u8) -> [Command; 3] {
    let intent = fake_intent(chat, PROFILE_EPOCH, None, key);
    let key = KeyRef { chat, key_id: intent.key_id };
    let acks = vec![ack(key, &Vec::from_iter(policy().custodians()), false)];
    let profile = write(key, 0, vec![record(0, "profile", 0)]);
    [Command::EpochIntent(intent), Command::EpochAcks(acks), profile]
}

pub fn ack(key: KeyRef, acked: &[CustodianId], waited: bool) -> EpochAck {
    EpochAck { key, acked: acked.to_vec(), lost: vec![], waited }
}

pub fn record(id: u64, idempotency: &str, content: u8) -> NewRecord {
    NewRecord {
        account: account(1),
        device: DeviceId([1; 32]),
        idempotency: idempotency.into(),
        digest: [content; 32],
        at_ms: 0,
        kind: if id == 0 { RecordKind::Profile } else { RecordKind::Message },
        sealed: vec![content; 60],
    }
}

pub fn write(key: KeyRef, first: u64, records: Vec<NewRecord>) -> Command {
    Command::WriteMessages(WriteMessages { key, first, records })
}

/// A custodian that decrypts shares and stores them write-once.
pub struct FakeCustodian {
    pub id: CustodianId,
    sealing: RecipientKey,
    pub stored: BTreeMap<KeyId, ([u8; 32], Share)>,
    pub tombstones: BTreeSet<KeyId>,
}

impl FakeCustodian {
    pub fn new(id: &CustodianId, rng: &mut ChaCha20Rng) -> Self {
        Self {
            id: id.clone(),
            sealing: RecipientKey::generate(rng),
            stored: BTreeMap::new(),
            tombstones: BTreeSet::new(),
        }
    }
    pub fn statement(&self) -> SealingKeyStatement {
        SealingKeyStatement {
            custodian: self.id.clone(),
            version: 1,
            public: self.sealing.public(),
            expires_ms: SESSION_EXPIRES_MS,
            signature: vec![],
        }
    }
    pub fn store(&mut self, session: &SealSession, item: &SealedItem) -> StoreOutcome {
        if self.tombstones.contains(&item.key_id) {
            return StoreOutcome::Tombstoned;
        }
        let info = deal_info(&DEPLOYMENT, &self.id, session.version);
        let binding = ShareBinding {
            deployment: DEPLOYMENT,
            custodian: self.id.clone(),
            chat: item.chat,
            key_id: item.key_id,
            purpose: item.epoch.purpose(),
            policy: item.policy,
        };
        let share = Receiver::new(&self.sealing, &session.encapsulated, &info)
            .and_then(|r| r.open(&binding, &item.store_binding(), &item.sealed));
        let Ok(share) = share else {
            return StoreOutcome::BadShare;
        };
        if !sharing::commitment_holds(&item.key_id, &self.id, &share, &item.commitment) {
            return StoreOutcome::BadShare;
        }
        match self.stored.get(&item.key_id) {
            Some((commitment, _)) if *commitment == item.commitment => StoreOutcome::AlreadyStored,
            Some(_) => StoreOutcome::Conflict,
            None => {
                self.stored.insert(item.key_id, (item.commitment, share));
                StoreOutcome::Stored
            }
        }
    }
    pub fn abandon(&mut self, key_id: &KeyId) {
        self.stored.remove(key_id);
        self.tombstones.insert(*key_id);
    }
}
