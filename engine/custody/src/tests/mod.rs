//! Test fixture: one state machine, whose log is verified after every proposal.

mod archive;
mod audits;
mod believed;
mod chains;
mod charter;
mod custody_of_keys;
mod departure;
mod grants;
mod homes;
mod levels;
mod losses;
mod mandates;
mod model;
mod moves;
mod officers;
mod order_accounts;
mod path;
mod periods;
mod possession;
mod shares;
mod state;
mod terms;
mod time;
mod vouchers;
mod waiting;
mod witness;

use super::*;
use crate::state::rows;
use quorate_authz::grant::{
    Claims, GRANT_CHATS_MAX, Grant, GrantAction, GrantHash, GrantRefusal, GrantSecret, KnownGrants,
    NoGrantCache,
};
use quorate_authz::officers::{Action, ShredKey, Statement, ThawScope, testkit as kit};
use quorate_authz::standing::{DeviceStanding, MemberStanding, Role};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::crypto::vault::KeyKind;
use quorate_core::policy::Policy;
use quorate_core::types::kv::{KvError, KvRead, MemKv};
use quorate_core::types::machine::{Machine, Position};
use quorate_core::types::table::{Key, RowFormat, Table};
use quorate_core::types::*;
use quorate_log::{Entry, Log, NodeSource, Operator, leaf_hash, testkit::naive};
use quorate_protocol::peer::*;
use rand::SeedableRng;
use rand_chacha::ChaCha20Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const HOUR: u64 = 60 * 60 * 1000;
const T0: u64 = 1_700_000_000_000;
const DEPLOYMENT: DeploymentId = DeploymentId([1; 16]);
const EPOCH: EpochNo = 5;
/// Without a date, so that tests of other rules can move the clock.
const TERMS: KeyTerms = KeyTerms::first(None);
/// Hash of the home's CA.
const CA: [u8; 32] = [0xca; 32];
/// Table of test overrides for devices and members.
const SAID: u8 = 0x7e;

/// Whether no leader proposes the command, and no node would decode it.
fn exceeds_a_bound(command: &Command) -> bool {
    use quorate_core::types::codec::{decode, encode};
    command.within_limits().is_err()
        && decode::<Command>("command", 1, &encode(1, command)).is_err()
}

fn machine(name: &str, identity: [u8; 32]) -> Custody {
    Custody::new(custodian(name), identity).serving(DEPLOYMENT).with_standings(Arc::new(Said))
}

fn row_count<K: Key, R: RowFormat>(kv: &MemKv, table: Table<K, R>) -> usize {
    table.all().raw(kv, usize::MAX).unwrap().len()
}

fn device_key() -> SigningKey {
    SigningKey::from_seed(&Secret::from_slice(&[1; 32]).unwrap())
}
fn phone() -> DeviceId {
    quorate_authz::identity::device_id(&PublicKey(device_key().public()))
}
fn person() -> AccountId {
    AccountId([0xac; 32])
}

/// Test directory: by default, one account with one device is in every chat.
#[derive(Debug)]
struct Said;

fn said_device(device: &DeviceId) -> Vec<u8> {
    [&[SAID, 0], device.0.as_slice()].concat()
}
fn said_member(chat: &ChatId) -> Vec<u8> {
    [&[SAID, 1], chat.0.as_slice()].concat()
}

impl Standings for Said {
    fn device(
        &self,
        kv: &dyn KvRead,
        who: &AccountId,
        which: &DeviceId,
        _: WallMs,
    ) -> Result<DeviceStanding, KvError> {
        if (*who, *which) != (person(), phone()) {
            return Ok(DeviceStanding::Unknown);
        }
        Ok(match kv.get(&said_device(which))?.as_deref() {
            None => DeviceStanding::Live { public: device_key().public() },
            Some(b"expired") => DeviceStanding::Expired,
            Some(_) => DeviceStanding::Revoked,
        })
    }

    fn member(
        &self,
        kv: &dyn KvRead,
        chat: &ChatId,
        _: &AccountId,
    ) -> Result<MemberStanding, KvError> {
        let member =
            |from_epoch| MemberStanding::Member { role: Role::Member, from_epoch, since_ms: 0 };
        Ok(match kv.get(&said_member(chat))?.as_deref() {
            None => member(0),
            Some(b"unknown") => MemberStanding::UnknownChat,
            Some(b"forked") => MemberStanding::Forked,
            Some(b"later") => member(EPOCH + 1),
            Some(b"admin") => {
                MemberStanding::Member { role: Role::Admin, from_epoch: 0, since_ms: 0 }
            }
            Some(_) => MemberStanding::NotMember,
        })
    }
}

/// Builds claims for these keys at home `h`; constant within each 15-minute window.
fn claims(h: &HomeId, keys: &[KeyRef], time_ms: u64) -> Claims {
    let not_before_s = time_ms / 900_000 * 900;
    let chats: BTreeSet<_> = keys.iter().map(|k| k.chat).collect();
    Claims {
        account: person(),
        deployment: DEPLOYMENT,
        home: h.clone(),
        actions: vec![GrantAction::Write],
        chats: chats.into_iter().take(GRANT_CHATS_MAX).collect(),
        old: None,
        not_before_s,
        expires_s: not_before_s + 900,
        secret_hash: grant_secret().hash(),
        secret_public: grant_secret().public(),
    }
}

/// Adds a valid grant to a release command that has none.
fn granted(mut command: Command, time_ms: u64, number: u64) -> Command {
    if let Command::Release(c) = &mut command
        && c.grant.is_empty()
    {
        let claims = claims(&c.home, &c.keys, time_ms);
        let grant = Grant::sign(phone(), &device_key(), claims).unwrap();
        c.grant = grant.compact().to_owned();
    }
    if let Command::Officers(c) = &mut command
        && let Ok((act, reason)) = serde_json::from_str::<(Action, String)>(&c.statement.payload)
    {
        c.statement =
            kit::keyring(DEPLOYMENT, &custodian("ch")).decide(act, &reason, number, time_ms);
    }
    command
}

/// A placeholder for an action that two officers approve. [`granted`] signs it, once the time is known.
fn by_quorum(act: Action) -> Command {
    by_quorum_because(act, "court said so")
}
fn by_quorum_because(act: Action, reason: &str) -> Command {
    let payload = serde_json::to_string(&(act, reason)).unwrap();
    officers::submit_signed(quorate_authz::envelope::Envelope { payload, signatures: Vec::new() })
}

fn home(name: &str) -> HomeId {
    HomeId::new(name).unwrap()
}
fn custodian(name: &str) -> CustodianId {
    CustodianId::new(name).unwrap()
}
fn operator() -> Operator {
    Operator { name: "olga".into(), certificate: [0xce; 32] }
}
fn chat(n: u8) -> ChatId {
    ChatId([n; 32])
}
fn key(n: u8) -> KeyId {
    KeyId([n; 16])
}
fn key_ref(c: u8, k: u8) -> KeyRef {
    KeyRef { chat: chat(c), key_id: key(k) }
}

fn policy() -> Policy {
    let leaf = |n| Structure::Leaf(custodian(n));
    let structure =
        Structure::Gate { threshold: 2, children: vec![leaf("br"), leaf("ch"), leaf("is")] };
    let identities = [("br", 1), ("ch", 2), ("is", 3)].map(|(n, b)| (custodian(n), [b; 32]));
    Policy::new(structure, BTreeMap::from(identities)).unwrap()
}

/// One custodian, one node: state, clock, and a check after every proposal.
struct Bench {
    kv: MemKv,
    machine: Custody,
    clock: u64,
    rng: ChaCha20Rng,
    index: u64,
}

impl Bench {
    /// Nothing but an empty state.
    fn empty() -> Self {
        Self {
            kv: MemKv::default(),
            machine: machine("ch", [2; 32]),
            clock: T0,
            rng: ChaCha20Rng::seed_from_u64(1),
            index: 0,
        }
    }

    /// With officers 1 to 3, two of whom must agree.
    fn appointed() -> Self {
        let mut b = Self::empty();
        let done = b.effect(officers::submit_signed(kit::sign(&kit::bootstrap(3, 2), &[1, 2, 3])));
        assert!(matches!(done, Effect::Decided { .. }), "{done:?}");
        assert_eq!(b.last_entry().kind(), quorate_log::EntryKind::OfficerBootstrap);
        b
    }

    /// With officers, voters 1 to 3, the policy and homes `ae` and `zz` approved, and wrapping version 1 in use.
    fn ready() -> Self {
        let mut b = Self::appointed();
        let effects = b.effects(vec![
            voters([1, 2, 3]),
            approve(policy().canonical()),
            register_home("ae", "Home LLC", CA),
            register_home("zz", "Other LLC", CA),
            attest(KeyKind::Wrapping, 1, [9; 32], 1),
            attest(KeyKind::Wrapping, 1, [9; 32], 2),
            use_version(KeyKind::Wrapping, 1, [9; 32], None),
        ]);
        assert_eq!(effects, vec![Effect::Done; 7]);
        b
    }

    fn propose(&mut self, commands: Vec<Command>) -> Vec<Committed<Applied>> {
        let count = commands.len();
        let before = Log::load(&self.kv).unwrap();
        let time_ms = before.time_for(self.clock);
        let commands = commands
            .into_iter()
            .zip(before.size()..)
            .map(|(c, n)| granted(c, time_ms, n))
            .collect();
        let bytes = Proposal::new(self.clock, commands, &mut self.rng).encode();
        self.index += 1;
        let at = Position { term: 1, index: self.index };
        let reply = self.machine.apply(&mut self.kv, at, &bytes).unwrap();
        let out = committed(at, &reply).unwrap();
        assert_eq!(out.len(), count);
        self.check_log(&before, &out);
        out
    }

    /// Every command left exactly one entry, the receipts point at them, time
    /// never went back, and the root is the naive one.
    fn check_log(&self, before: &Log, out: &[Committed<Applied>]) {
        let log = Log::load(&self.kv).unwrap();
        assert_eq!(log.size(), before.size() + out.len() as u64);
        for (n, applied) in out.iter().enumerate() {
            let entry = applied.value().entry;
            assert_eq!(entry.index, before.size() + n as u64);
            let json = quorate_log::entry_bytes(&self.kv, entry.index).unwrap().unwrap();
            assert_eq!(leaf_hash(&json), entry.leaf);
            assert!(entry.time_ms >= before.time_ms());
        }
        let has_gap = crate::first_lost_bundle(&self.kv).unwrap().is_some();
        if has_gap || quorate_log::archived_until(&self.kv).unwrap() > 0 {
            return;
        }
        // Only the hashes of pruned entries remain.
        let kept = kept_from(&self.kv).unwrap();
        let leaf = |i| match quorate_log::entry_bytes(&self.kv, i).unwrap() {
            Some(json) if i >= kept => leaf_hash(&json),
            None if i < kept => quorate_log::NodeRows(&self.kv).node(0, i).unwrap(),
            other => panic!("entry {i} with {kept} kept from: {other:?}"),
        };
        let leaves: Vec<_> = (0..log.size()).map(leaf).collect();
        assert_eq!(log.root(), naive(&leaves));
        assert_eq!(
            quorate_log::entry_bytes(&self.kv, log.size()).unwrap(),
            None,
            "nothing beyond the log"
        );
    }

    fn effects(&mut self, commands: Vec<Command>) -> Vec<Effect> {
        let out = self.propose(commands);
        out.into_iter().map(|c| c.into_value().effect).collect()
    }

    fn effect(&mut self, command: Command) -> Effect {
        self.effects(vec![command]).remove(0)
    }

    fn last_entry(&self) -> Entry {
        let size = Log::load(&self.kv).unwrap().size();
        let json = quorate_log::entry_bytes(&self.kv, size - 1).unwrap().unwrap();
        Entry::from_json(&json).unwrap()
    }

    fn live(&self) -> Vec<(u32, u64)> {
        overview(&self.kv).unwrap().live
    }
}

fn voters<const N: usize>(nodes: [NodeId; N]) -> Command {
    Command::Voters(Voters { voters: BTreeSet::from(nodes) })
}
fn approve(canonical: Vec<u8>) -> Command {
    let Action::ApprovePolicy { members, .. } = kit::approve_policy(&policy()) else {
        unreachable!()
    };
    by_quorum(Action::ApprovePolicy { canonical: hex::encode(canonical), members })
}
fn attest(kind: KeyKind, version: u32, fingerprint: [u8; 32], node: NodeId) -> Command {
    Command::AttestKey(AttestKey { kind, version, fingerprint, node })
}
fn use_version(
    kind: KeyKind,
    version: u32,
    fingerprint: [u8; 32],
    statement: Option<SealingKeyStatement>,
) -> Command {
    Command::UseVersion(UseVersion { kind, version, fingerprint, statement })
}
fn drop_version(kind: KeyKind, version: u32) -> Command {
    Command::DropVersion(DropVersion { kind, version })
}
fn register_home(h: &str, entity: &str, ca: [u8; 32]) -> Command {
    by_quorum(kit::approve_home(h, entity, ca))
}
/// What a leader proposes when operators add a descriptor.
fn unapproved(party: Party, entity: &str) -> Command {
    Command::Unapproved(Unapproved { operator: operator(), party, entity: entity.into() })
}
fn item(c: u8, k: u8, share: u8) -> StoreItem {
    StoreItem {
        origin: [0; 16],
        chat: chat(c),
        epoch: KeyEpoch::Content(EPOCH),
        key_id: key(k),
        policy: policy().id(),
        commitment: [share; 32],
        wrapped: Wrapped(vec![share; 72]),
        expires_ms: None,
        exemption: None,
        terms: TERMS,
    }
}
fn store(version: u32, items: Vec<StoreItem>) -> Command {
    Command::StoreShares(StoreShares { home: home("ae"), ca: CA, version, items })
}
fn release_as(h: &str, request: u8, lease: u8, keys: Vec<KeyRef>) -> Command {
    Command::Release(Release {
        request: RequestId([request; 16]),
        home: home(h),
        ca: CA,
        node: 4,
        grant: String::new(),
        signature_holds: true,
        is_lease_signed: true,
        lease_key: [lease; 32],
        reason: Reason::Read,
        keys,
    })
}
fn release(request: u8, keys: Vec<KeyRef>) -> Command {
    release_as("ae", request, 1, keys)
}
fn abandon(keys: Vec<KeyRef>) -> Command {
    Command::Abandon(Abandon { home: home("ae"), ca: CA, keys })
}
fn shred(keys: Vec<KeyRef>) -> Command {
    by_quorum(Action::Shred {
        keys: keys.iter().map(|k| ShredKey { chat: k.chat, key: k.key_id }).collect(),
    })
}
fn freeze(scope: FreezeScope) -> Command {
    Command::Freeze(Freeze { operator: operator(), reason: "seizure".into(), scope })
}
fn thaw(scope: FreezeScope) -> Command {
    let scope = match scope {
        FreezeScope::All => ThawScope::All,
        FreezeScope::Chat(chat) => ThawScope::Chat(chat),
    };
    by_quorum(Action::Thaw { scope })
}
fn expire(up_to_ms: u64) -> Command {
    Command::ExpireShares(ExpireShares { up_to_ms })
}

/// Returns the result per key: `Ok(commitment byte)` or the refusal.
fn results(effect: &Effect) -> Vec<Result<u8, Refusal>> {
    let Effect::Released(granted) = effect else { panic!("not a release: {effect:?}") };
    let byte = |r: &Result<Granted, Refusal>| r.as_ref().map(|g| g.commitment[0]).map_err(|e| *e);
    granted.results.iter().map(byte).collect()
}

fn grant_secret() -> GrantSecret {
    GrantSecret(Secret::take(&mut [0x5e; 32]))
}
