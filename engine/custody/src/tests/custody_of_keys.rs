//! Logging of key events.

use super::*;
use quorate_core::crypto::seal::Place;
use quorate_log::{Event, HexBytes};

fn event(what: KeyEventKind, node: NodeId, operator: Option<Operator>) -> Command {
    Command::KeyEvent(KeyEvent { node, operator, what, reason: "a drill".into() })
}

#[test]
fn what_happens_to_keys_is_recorded_with_who_and_why() {
    let mut b = Bench::ready();
    for (what, logged) in [
        (KeyEventKind::Unlocked, Event::NodeUnlocked { node: 2 }),
        (KeyEventKind::Locked, Event::NodeLocked { node: 2 }),
        (KeyEventKind::Slots, Event::KeySlots { node: 2 }),
        (KeyEventKind::Rotation, Event::KeyRotation { node: 2 }),
    ] {
        assert_eq!(b.effect(event(what, 2, Some(operator()))), Effect::Done);
        let entry = b.last_entry();
        assert_eq!(entry.event, logged);
        assert_eq!(entry.operator.unwrap().name, "olga");
        assert_eq!(entry.reason.unwrap(), "a drill");
    }
    let long = Command::KeyEvent(KeyEvent {
        node: 1,
        operator: None,
        what: KeyEventKind::Locked,
        reason: "x".repeat(REASON_BYTES_MAX + 1),
    });
    assert!(matches!(b.effect(long), Effect::Refused { .. }));
}

fn started(node: NodeId, run: u64, version: &str) -> Command {
    let program = Program { version: version.into(), binary: [run as u8; 32], config: [9; 32] };
    Command::NodeStarted(NodeStarted { node, run, program })
}

#[test]
fn what_a_node_runs_stands_in_the_log_until_it_votes_no_more() {
    let mut b = Bench::ready();
    let voters = |of: &[NodeId]| {
        let voters = of.iter().copied().collect();
        Command::Voters(Voters { voters })
    };
    b.effect(voters(&[1, 2, 3]));
    for (node, run) in [(2, 1), (1, 5), (2, 7)] {
        assert_eq!(b.effect(started(node, run, "0.9.0")), Effect::Done);
    }
    let entry = b.last_entry();
    let (binary, config) = (HexBytes([7; 32]), HexBytes([9; 32]));
    assert_eq!(entry.event, Event::NodeStarted { node: 2, build: "0.9.0".into(), binary, config });
    let runs = |b: &Bench| -> Vec<(NodeId, u64)> {
        let rows = programs(&b.kv).unwrap();
        rows.iter().map(|(node, row)| (*node, row.run)).collect()
    };
    assert_eq!(runs(&b), [(1, 5), (2, 7)], "the newest start of each");
    assert!(exceeds_a_bound(&started(1, 8, &"x".repeat(65))));
    b.effect(voters(&[1, 3]));
    assert_eq!(runs(&b), [(1, 5)]);
}

fn rewrap(to: u32, from: u32, keys: &[u8]) -> Command {
    let item = |k: &u8| RewrapItem {
        generation: 0,
        key_id: key(*k),
        from,
        wrapped: Wrapped(vec![0x40 + k; 72]),
    };
    Command::Rewrap(Rewrap { to, items: keys.iter().map(item).collect() })
}

fn next_in_use(b: &mut Bench) {
    let effects = b.effects(vec![
        attest(KeyKind::Wrapping, 2, [8; 32], 1),
        attest(KeyKind::Wrapping, 2, [8; 32], 2),
        use_version(KeyKind::Wrapping, 2, [8; 32], None),
    ]);
    assert_eq!(effects, vec![Effect::Done; 3]);
}

#[test]
fn rewrapped_shares_move_to_the_new_version_and_only_then_the_old_one_drops() {
    let refused = |e: &Effect| matches!(e, Effect::Refused { .. });
    let mut b = Bench::ready();
    let stored = b.effect(store(1, vec![item(1, 1, 7), item(1, 2, 8), item(2, 3, 9)]));
    assert!(matches!(stored, Effect::Stored(_)));
    next_in_use(&mut b);
    let (old, next) = under_other_versions(&b.kv, 2, None, 2).unwrap();
    assert_eq!((old.len(), next), (2, Some(key(2))));
    let (rest, next) = under_other_versions(&b.kv, 2, next, 2).unwrap();
    assert_eq!((rest.len(), next), (1, None));
    assert!(refused(&b.effect(rewrap(1, 2, &[1]))), "not in use");
    assert_eq!(b.effect(rewrap(2, 3, &[1])), Effect::Rewrapped(0), "not as it stands");
    assert_eq!(
        b.effect(rewrap(2, 1, &[1, 2, 9, 1])),
        Effect::Rewrapped(2),
        "what is not here stays so"
    );
    assert_eq!(b.live(), [(1, 1), (2, 2)]);
    assert!(refused(&b.effect(drop_version(KeyKind::Wrapping, 1))));
    assert_eq!(b.effect(rewrap(2, 1, &[1, 3])), Effect::Rewrapped(1), "repeating is harmless");
    let entry = b.last_entry();
    assert_eq!(entry.event, Event::Rewrap { version: 2, rewrapped: 1 });
    assert!(entry.keys.is_empty() && entry.chats.is_empty());
    let Held::Share(row) = share(&b.kv, &key(3)).unwrap() else {
        panic!("the share is gone");
    };
    assert_eq!((row.version, row.wrapped.0[0]), (2, 0x43));
    assert_eq!((row.commitment, row.stored_ms), ([9; 32], T0));
    // Voter 3 does not have the new key yet: without the old one it could open nothing.
    assert_eq!(overview(&b.kv).unwrap().wrapping_lacking, BTreeSet::from([3]));
    let e = b.effect(drop_version(KeyKind::Wrapping, 1));
    assert!(matches!(&e, Effect::Refused { reason, .. } if reason.contains("voters 3 have not")));
    b.effect(attest(KeyKind::Wrapping, 2, [8; 32], 3));
    assert_eq!(b.effect(drop_version(KeyKind::Wrapping, 1)), Effect::Done);
    assert_eq!(b.live(), [(2, 3)]);
}

#[test]
fn what_was_destroyed_meanwhile_is_not_brought_back_by_a_rewrap() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![item(1, 1, 7), item(1, 2, 8)]));
    next_in_use(&mut b);
    b.effect(shred(vec![key_ref(1, 1)]));
    assert_eq!(b.effect(rewrap(2, 1, &[1, 2])), Effect::Rewrapped(1));
    assert!(matches!(share(&b.kv, &key(1)).unwrap(), Held::Tombstone(_)));
    assert_eq!(b.live(), [(1, 0), (2, 1)]);
    // A share of another length would never open again.
    let Command::Rewrap(mut bad) = rewrap(2, 1, &[2]) else { unreachable!() };
    bad.items[0].wrapped.0.pop();
    let e = b.effect(Command::Rewrap(bad));
    assert!(matches!(&e, Effect::Refused { reason, .. } if reason.contains("71 bytes")));
}

struct Keys(BTreeMap<u32, WrappingKey>);

impl WrappingKeys for Keys {
    fn wrapping_key(&self, version: u32) -> Option<&WrappingKey> {
        self.0.get(&version)
    }
}

/// Rewrapping preserves the share, and skips shares that fail to decrypt or to match their commitment.
#[test]
fn the_leader_wraps_the_same_share_and_leaves_what_does_not_open() {
    let place = Place { deployment: DEPLOYMENT, custodian: custodian("ch") };
    let key_of = |n: u8| WrappingKey(Secret::take(&mut [n; 32]));
    let all =
        |versions: &[(u32, u8)]| Keys(versions.iter().map(|(v, n)| (*v, key_of(*n))).collect());
    let share_of = |k: u8| quorate_core::types::Share(Secret::take(&mut [k; 32]));
    let row = |k: u8| {
        let binding = quorate_core::crypto::seal::ShareBinding {
            deployment: place.deployment,
            custodian: place.custodian.clone(),
            chat: chat(1),
            key_id: key(k),
            purpose: KeyPurpose::Content,
            policy: policy().id(),
        };
        let wrapped =
            quorate_core::crypto::wrap::wrap(&key_of(1), 1, &binding, [k; 24], &share_of(k));
        let row = ShareRow {
            home: home("ae"),
            chat: chat(1),
            epoch: KeyEpoch::Content(EPOCH),
            policy: policy().id(),
            commitment: quorate_core::sharing::commitment(&key(k), &place.custodian, &share_of(k)),
            version: 1,
            wrapped: Wrapped(wrapped.to_vec()),
            stored_ms: T0,
            expires_ms: None,
            epoch_ms: T0,
            transcript: None,
            released: false,
            origin: [0; 16],
            generation: 0,
            newer: Vec::new(),
            dealt_into: [].into(),
            terms: TERMS,
        };
        (key(k), binding, row)
    };
    let (rows, bindings): (Vec<_>, Vec<_>) =
        [1, 2, 3, 4].into_iter().map(row).map(|(k, b, r)| ((k, r), b)).unzip();
    let mut rows = rows;
    rows[1].1.wrapped.0[40] ^= 1;
    rows[2].1.commitment[0] ^= 1;
    let mut rng = ChaCha20Rng::seed_from_u64(7);
    let both = all(&[(1, 1), (2, 2)]);
    let (items, damaged) = rewrap_shares(&place, &both, 2, &rows, &mut rng);
    assert_eq!(damaged, 2);
    let moved: Vec<_> = items.iter().map(|i| (i.key_id, i.from)).collect();
    assert_eq!(moved, [(key(1), 1), (key(4), 1)]);
    for (item, k) in items.iter().zip([1u8, 4]) {
        let binding = &bindings[usize::from(k) - 1];
        let open = |with: u8, version| {
            quorate_core::crypto::wrap::unwrap(&key_of(with), version, binding, &item.wrapped.0)
        };
        assert_eq!(open(2, 2).unwrap().expose(), share_of(k).expose());
        assert!(open(1, 1).is_err() && open(1, 2).is_err());
    }
    // Without either key nothing is touched.
    for keys in [all(&[(1, 1)]), all(&[(2, 2)])] {
        let (items, damaged) = rewrap_shares(&place, &keys, 2, &rows, &mut rng);
        assert!(items.is_empty() && damaged == 4);
    }
}
