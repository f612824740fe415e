//! Runs one seed: random actions and faults, then recovery, after which all work must finish.

use crate::PlantedFault;
use crate::actors::clients::OpKind;
use crate::checks::facts::Fact;
use crate::nodes::custodian::{Custodian, Lie};
use crate::world::World;
use quorate_core::types::CustodianId;
use quorate_custody::{Held, freezes, orders, share};
use quorate_home::read;
use quorate_log::{Entry, Hash, Log, empty_root, entry_bytes, leaf_hash, node_hash, openings};
use quorate_protocol::peer::{FreezeScope, KeyRef};
use quorate_review::{Finding, Period, Replay};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};

/// The largest clock offset plus the lifetime of a grant.
const CLOCKS_CATCH_UP_MS: u64 = 2 * 600_000;
/// The number of events within which a recovered deployment must become idle.
const REST_EVENTS_MAX: usize = 60_000;

pub struct Outcome {
    /// Hash of the event log.
    pub hash: String,
    /// The invariant that was broken, and how.
    pub broken: Option<(&'static str, String)>,
    /// The last events.
    pub tail: Vec<String>,
    /// How often each kind of fact was seen.
    pub counts: BTreeMap<String, u64>,
}

/// Runs one seed.
pub fn run(seed: u64, fault: Option<PlantedFault>) -> Outcome {
    outcome(play(seed, fault))
}

/// Runs one seed, and then has an auditor read every custodian's log.
pub fn run_and_audit(seed: u64, fault: Option<PlantedFault>) -> Vec<Finding> {
    let world = play(seed, fault);
    world.custodians.iter().flat_map(audited).collect()
}

fn audited(c: &Custodian) -> Vec<Finding> {
    let kv = c.cluster.kv();
    let fine = "memory does not fail, and what was applied reads";
    let permissions = orders(kv).expect(fine).into_iter();
    let permissions = permissions.map(|o| (o.id(), o.order().expect(fine))).collect();
    let mut replay = Replay::new(c.place.deployment, &c.place.custodian, permissions, Period::ALL);
    for index in 0..Log::load(kv).expect(fine).size() {
        let bytes = entry_bytes(kv, index).expect(fine).unwrap_or_default();
        let entry = Entry::from_json(&bytes).expect(fine);
        let openings = openings(kv, index).expect(fine);
        replay.entry(&entry, &leaf_hash(&bytes), Some(&openings));
    }
    replay.findings()
}

fn play(seed: u64, fault: Option<PlantedFault>) -> World {
    let mut world = World::new(seed, fault);
    let liar = world.pick(world.custodians.len() * 2);
    if let Some(c) = world.custodians.get_mut(liar) {
        c.lie = Some(if seed.is_multiple_of(2) { Lie::FalseShares } else { Lie::FalseAcks });
        let custodian = c.place.custodian.clone();
        world.recorder.fact(Fact::Liar { custodian });
    }
    let rollbacks = seed.is_multiple_of(4);
    let actions = world.rng.random_range(60..140);
    for _ in 0..actions {
        act(&mut world, rollbacks);
        for _ in 0..world.rng.random_range(1..40) {
            world.step();
            if world.recorder.broken.is_some() {
                return world;
            }
        }
    }
    recover(&mut world);
    rest(&mut world);
    world
}

fn outcome(world: World) -> Outcome {
    Outcome {
        hash: world.recorder.hash(),
        tail: world.recorder.tail(),
        broken: world.recorder.broken,
        counts: world.recorder.counts,
    }
}

/// Performs one random client action, operator action or fault.
fn act(w: &mut World, rollbacks: bool) {
    let (shard, number) = (w.pick(w.shards.len()), w.pick(w.custodians.len()));
    match w.rng.random_range(0..130) {
        0..8 if w.chats < 4 => {
            w.chats = w.found();
            w.begin(w.chats, OpKind::Create);
        }
        0..30 => client(w, OpKind::Append),
        30..37 => {
            let (id, revision) = (w.rng.random_range(0..6), w.rng.random_range(0..2));
            client(w, OpKind::Edit(id, revision));
        }
        37..48 => client(w, OpKind::Read),
        48..60 => {
            let open: Vec<u64> = w.ops.iter().filter(|(_, o)| !o.done).map(|(id, _)| *id).collect();
            if let Some(op) = open.get(w.pick(open.len())) {
                w.submit(*op);
            }
        }
        60..67 => {
            // The leader dies, or is cut off and does not know it.
            let (old, node) = (w.leading[shard], w.pick(3));
            let dies = w.chance(60);
            w.elect(shard, node);
            if dies {
                w.leaders.remove(&old);
            }
            w.recorder.did(format!("shard {shard}: leader {old} dies: {dies}"));
        }
        67..72 => {
            w.elect_custodian(number);
            w.recorder.did(format!("custodian {number}: a new leader"));
        }
        72..77 => {
            let stopped = !w.custodians[number].stopped;
            w.custodians[number].stopped = stopped;
            w.recorder.did(format!("custodian {number}: stopped {stopped}"));
        }
        77..83 => {
            let scope = scope(w);
            let freeze = w.chance(50);
            if freeze {
                hurry(w);
            }
            match freeze {
                true => w.freeze(number, scope),
                false => w.thaw(number, scope),
            }
        }
        83..85 => shred(w, number),
        85..93 => lag(w),
        93..95 => {
            let leader = w.leading[shard];
            let skew = w.rng.random_range(-3_600_000..3_600_000);
            if let Some(l) = w.leaders.get_mut(&leader) {
                l.skew_ms = skew;
            }
            w.custodians[number].skew_ms = w.custodian_skew();
            w.recorder.did(format!("clocks jump by {skew} ms"));
        }
        95..97 => {
            let jump = w.rng.random_range(1_000..120_000);
            w.now += jump;
            w.recorder.did(format!("{jump} ms pass"));
        }
        97..100 if rollbacks => roll_back(w, number),
        100..108 => w.change_access(),
        108..116 => w.intrude(),
        // No time jumps with rollbacks: lost statements would be too old to submit again.
        116..123 => w.order(!rollbacks),
        123..126 => w.disclose(),
        126.. => w.rewrite(),
        _ => lag(w),
    }
}

fn client(w: &mut World, want: OpKind) {
    if w.chats > 0 {
        let chat = w.rng.random_range(1..=w.chats);
        w.begin(chat, want);
    }
}

fn scope(w: &mut World) -> FreezeScope {
    if w.chats == 0 || w.chance(30) {
        return FreezeScope::All;
    }
    let n = w.rng.random_range(1..=w.chats);
    FreezeScope::Chat(w.chat_id(n))
}

/// Tries to start a concurrent release.
fn hurry(w: &mut World) {
    if w.chats > 0 && w.chance(50) {
        let n = w.pick(w.accounts.chats.len());
        let creator = w.accounts.chats[n].creator;
        w.try_again(n, creator, 0);
        for _ in 0..w.rng.random_range(0..12) {
            w.step();
        }
    }
}

fn shred(w: &mut World, number: usize) {
    if w.chats == 0 {
        return;
    }
    let n = w.rng.random_range(1..=w.chats);
    let chat = w.chat_id(n);
    let keys = w.keys_of_chat(&chat);
    hurry(w);
    let everywhere = w.chance(30);
    for n in 0..w.custodians.len() {
        if !keys.is_empty() && (everywhere || n == number) {
            w.shreds(n, &keys);
        }
    }
    w.recorder.did(format!("chat {chat} is shredded, everywhere: {everywhere}"));
}

/// A replica that lags applies a little more.
fn lag(w: &mut World) {
    let (recorder, fault) = (&mut w.recorder, w.fault);
    for cluster in w.shards.iter_mut().chain(w.custodians.iter_mut().map(|c| &mut c.cluster)) {
        let n = w.rng.random_range(0..cluster.replicas.len());
        for _ in 0..w.rng.random_range(0..8) {
            if cluster.replicas[n].applied < cluster.log.len() {
                cluster.apply_one(n, recorder, fault);
            }
        }
    }
}

fn roll_back(w: &mut World, number: usize) {
    w.elect_custodian(number);
    let c = &mut w.custodians[number];
    // Every node restarts from its old disk.
    c.former.clear();
    let custodian: CustodianId = c.place.custodian.clone();
    w.recorder.fact(Fact::RolledBack { custodian });
    let back = w.rng.random_range(0..10);
    let length = c.cluster.log.len().saturating_sub(back).max(1);
    c.cluster.roll_back(length, &mut w.recorder);
    let log = Log::load(c.cluster.kv()).expect("the log loads");
    let custodian = c.place.custodian.clone();
    let entries = log.size();
    w.recorder.fact(Fact::Cut { custodian, entries });
}

/// Elects a leader with a correct clock. A slow one would reject a genesis as future-dated.
fn elect_with_correct_clock(w: &mut World, shard: usize, node: usize) {
    w.elect(shard, node);
    let leader = w.leading[shard];
    if let Some(l) = w.leaders.get_mut(&leader) {
        l.skew_ms = 0;
    }
}

/// Ends all faults, without restoring lost data.
fn recover(w: &mut World) {
    w.lossy = false;
    // Log time may be ahead by a clock offset, and grants are checked against it.
    w.now += CLOCKS_CATCH_UP_MS;
    for n in 0..w.custodians.len() {
        w.custodians[n].stopped = false;
        w.custodians[n].lie = None;
        w.elect_custodian(n);
        w.custodians[n].skew_ms = 0;
        let scopes: Vec<_> = (1..=w.chats).map(|c| FreezeScope::Chat(w.chat_id(c))).collect();
        for scope in scopes.into_iter().chain([FreezeScope::All]) {
            w.thaw(n, scope);
        }
    }
    w.rebroadcast_all();
    w.leaders.clear();
    for shard in 0..w.shards.len() {
        let node = w.pick(3);
        elect_with_correct_clock(w, shard, node);
    }
    w.recorder.did("healed");
}

/// Finishes pending work, then runs operations that must succeed.
fn rest(w: &mut World) {
    let open: Vec<u64> = w
        .ops
        .iter()
        .filter(|(_, o)| !o.done && !matches!(o.want, OpKind::Edit(..)))
        .map(|(id, _)| *id)
        .collect();
    settle(w, &open);
    let chats: Vec<u64> = (1..=w.chats).collect();
    let writes: Vec<u64> = chats.iter().map(|c| w.begin(*c, OpKind::Append)).collect();
    settle(w, &writes);
    for op in &writes {
        if !w.ops[op].ok {
            let what = format!("a write to {} does not succeed", w.ops[op].chat);
            w.recorder.fact(Fact::Unfinished { what });
        }
    }
    // Start without leases.
    for shard in 0..w.shards.len() {
        let old = w.leading[shard];
        elect_with_correct_clock(w, shard, 0);
        w.leaders.remove(&old);
    }
    for chat in chats {
        let id = w.chat_id(chat);
        let readable = w.keys_of_chat(&id).iter().all(|k| obtainable(w, k));
        let op = w.begin(chat, OpKind::Read);
        settle(w, &[op]);
        if readable && !w.ops[&op].ok {
            let frozen: Vec<usize> = (w.custodians.iter())
                .map(|c| freezes(c.cluster.kv()).map_or(0, |all| all.len()))
                .collect();
            w.recorder.fact(Fact::Unfinished {
                what: format!("chat {id} is not readable; freezes at custodians: {frozen:?}"),
            });
        }
    }
    finally(w);
}

/// Whether the custodians that hold shares of a key satisfy the policy.
fn obtainable(w: &World, key: &KeyRef) -> bool {
    let holds = |c: &&Custodian| matches!(share(c.cluster.kv(), &key.key_id), Ok(Held::Share(_)));
    let holders: BTreeSet<CustodianId> =
        w.custodians.iter().filter(holds).map(|c| c.place.custodian.clone()).collect();
    w.policy.satisfied_by(&holders)
}

/// Repeats operations until all are answered and no intent is left.
fn settle(w: &mut World, ops: &[u64]) {
    for event in 0..REST_EVENTS_MAX {
        if w.recorder.broken.is_some() {
            return;
        }
        if event % 500 == 0 {
            let waiting: Vec<u64> = ops.iter().copied().filter(|o| !w.ops[o].done).collect();
            let pending = w.shards.iter().any(|s| {
                !read::pending_intents(s.kv(), None, 1).expect("memory does not fail").is_empty()
            });
            if waiting.is_empty() && !pending {
                return;
            }
            // A read of a lost key always fails, so limit its retries.
            let hopeless = |o: &u64| matches!(w.ops[o].want, OpKind::Read) && event > 6_000;
            if waiting.iter().all(hopeless) && !pending {
                return;
            }
            for op in waiting {
                w.submit(op);
            }
        }
        w.step();
    }
    let stuck: Vec<String> =
        ops.iter().filter(|o| !w.ops[o].done).map(|o| format!("{:?}", w.ops[o].want)).collect();
    w.recorder.fact(Fact::Unfinished {
        what: format!("still waiting: {stuck:?}, or an intent is pending"),
    });
}

/// Lets replicas catch up and recomputes every log's root.
fn finally(w: &mut World) {
    let (recorder, fault) = (&mut w.recorder, w.fault);
    for cluster in w.shards.iter_mut().chain(w.custodians.iter_mut().map(|c| &mut c.cluster)) {
        for n in 0..cluster.replicas.len() {
            cluster.catch_up(n, recorder, fault);
        }
    }
    for c in &w.custodians {
        let kv = c.cluster.kv();
        let log = Log::load(kv).expect("the log loads");
        let entry =
            |index| entry_bytes(kv, index).expect("memory does not fail").unwrap_or_default();
        let leaves: Vec<Hash> = (0..log.size()).map(|i| leaf_hash(&entry(i))).collect();
        let custodian = c.place.custodian.clone();
        recorder.fact(Fact::Root { custodian, stated: log.root(), naive: naive_root(&leaves) });
    }
}

/// The root by its definition (RFC 6962, section 2.1).
fn naive_root(leaves: &[Hash]) -> Hash {
    match leaves {
        [] => empty_root(),
        [leaf] => *leaf,
        more => {
            let half = more.len().next_power_of_two() / 2;
            let (left, right) = more.split_at(half);
            node_hash(&naive_root(left), &naive_root(right))
        }
    }
}
