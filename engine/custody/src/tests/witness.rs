//! Recording the checkpoints of peers, and detecting a rollback of the custodian's own log.

use super::*;
use proptest::prelude::*;
use quorate_log::publish::{
    Checkpoint, Note, SeenCheckpoint, WitnessRefusal, log_name, witness_name, witness_vkey,
};
use quorate_log::testkit::Naive;
use quorate_log::{EntryKind, Hash, consistency_proof};

pub(super) fn log_key() -> SigningKey {
    SigningKey::from_seed(&Secret::from_slice(&[2; 32]).unwrap())
}

fn signed(log: &str, leaves: &[Hash]) -> Note {
    let name = log_name(&DEPLOYMENT, &custodian(log));
    let checkpoint = Checkpoint::new(&name, leaves.len() as u64, naive(leaves));
    let mut note = checkpoint.to_note().unwrap();
    note.add(note.sign(&name, &log_key())).unwrap();
    note
}

fn witness(log: &str, old: u64, proof: Vec<Hash>, note: &Note) -> Command {
    Command::Witness(Witness { log: custodian(log), old, proof, note: note.to_string() })
}

/// Applies a command, asserts that it logs nothing, and returns its effect.
///
/// Only cosignatures and declared losses may log something: that a permission takes effect.
pub(super) fn beside(b: &mut Bench, command: Command) -> Effect {
    let may_log = matches!(command, Command::Cosigned(_) | Command::PeerLosses(_));
    let before = Log::load(&b.kv).unwrap();
    let bytes = Proposal::new(b.clock, vec![command], &mut b.rng).encode();
    b.index += 1;
    let at = Position { term: 1, index: b.index };
    let reply = b.machine.apply(&mut b.kv, at, &bytes).unwrap();
    if !may_log {
        assert_eq!(Log::load(&b.kv).unwrap(), before);
    }
    let mut next = before.size();
    for index in before.size()..Log::load(&b.kv).unwrap().size() {
        let json = quorate_log::entry_bytes(&b.kv, index).unwrap().unwrap();
        let kind = Entry::from_json(&json).unwrap().kind();
        use quorate_log::EntryKind::{PermissionEffective, TimeSetBack};
        assert!(matches!(kind, PermissionEffective | TimeSetBack), "{kind}");
        next += u64::from(kind == TimeSetBack);
    }
    let mut all = committed(at, &reply).unwrap();
    let applied = all.remove(0).into_value();
    assert_eq!(applied.entry.index, next);
    applied.effect
}

/// Builds a history that matches the first one up to its fork point.
fn history(which: u8, forks: &[u64; 3], size: u64) -> Vec<Hash> {
    let fork = match which {
        0 => u64::MAX,
        n => forks[usize::from(n) - 1],
    };
    let leaf = |n: u64| leaf_hash(&[if n >= fork { which } else { 0 }, n as u8]);
    (0..size).map(leaf).collect()
}

#[derive(Clone, Debug)]
struct Try {
    history: u8,
    size: u64,
    /// The size that the witness has, or any.
    old: Option<u64>,
    /// From which history the proof is.
    proof: u8,
}

fn tries() -> impl Strategy<Value = Try> {
    let old = prop::option::weighted(0.2, 0u64..40);
    let proof = prop_oneof![4 => Just(None), 1 => (0u8..4).prop_map(Some)];
    (0u8..4, 0u64..40, old, proof).prop_map(|(history, size, old, proof)| Try {
        history,
        size,
        old,
        proof: proof.unwrap_or(history),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// A witness signs only one history, under any order of forks and replays. It always signs a valid
    /// extension.
    #[test]
    fn no_witness_signs_two_histories(
        forks in [0u64..30, 0u64..30, 0u64..30],
        tried in prop::collection::vec(tries(), 1..40),
    ) {
        let mut b = Bench::empty();
        let key = SigningKey::from_seed(&Secret::from_slice(&[3; 32]).unwrap());
        let (name, vkey) = (
            witness_name(&DEPLOYMENT, &custodian("ch")),
            witness_vkey(&DEPLOYMENT, &custodian("ch"), key.public()),
        );
        let mut signatures: Vec<(Vec<Hash>, u64)> = Vec::new();
        for t in tried {
            b.clock += 1_000;
            let seen = witnessed(&b.kv, &custodian("is")).unwrap().map(|r| r.checkpoint);
            let have = seen.map_or(0, |s| s.size);
            let old = t.old.unwrap_or(have);
            let leaves = history(t.history, &forks, t.size);
            let proving = history(t.proof, &forks, t.size);
            let proof = consistency_proof(&Naive(&proving), old, t.size).unwrap_or_default();
            let note = signed("is", &leaves);
            let effect = beside(&mut b, witness("is", old, proof, &note));
            let last = signatures.last().map(|(l, _)| l.as_slice()).unwrap_or_default();
            let follows = leaves.starts_with(last);
            match effect {
                Effect::Witnessed(checkpoint) => {
                    prop_assert!(follows, "{t:?}");
                    let mut note = note.clone();
                    note.add(checkpoint.cosign(&note, &name, &key).unwrap()).unwrap();
                    let time_s = note.verify(std::slice::from_ref(&vkey)).unwrap()[0].time_s;
                    signatures.push((leaves, time_s.unwrap()));
                }
                Effect::NotWitnessed(why) => {
                    let honest = follows && old == have && t.proof == t.history;
                    prop_assert!(!honest, "{t:?}: {why}");
                    // The refused request left no record.
                    let now = witnessed(&b.kv, &custodian("is")).unwrap().map(|r| r.checkpoint);
                    prop_assert_eq!(now, seen);
                }
                other => prop_assert!(false, "{other:?}"),
            }
        }
        // Signed sizes and timestamps never decrease.
        prop_assert!(signatures.windows(2).all(|w| w[1].0.starts_with(&w[0].0) && w[0].1 <= w[1].1));
    }
}

#[test]
fn a_log_that_people_accepted_is_witnessed_anew_and_stands_in_the_log() {
    let mut b = Bench::ready();
    let forks = [4, 0, 0];
    let (old, new) = (history(0, &forks, 9), history(1, &forks, 6));
    let first = beside(&mut b, witness("is", 0, vec![], &signed("is", &old)));
    assert!(matches!(first, Effect::Witnessed(SeenCheckpoint { size: 9, .. })));
    let again = beside(&mut b, witness("is", 6, vec![], &signed("is", &new)));
    assert_eq!(again, Effect::NotWitnessed(WitnessRefusal::OldSize { seen: 9 }));
    let accept = |leaves: &[Hash], log: &str| {
        by_quorum(Action::AcceptCheckpoint {
            checkpoint: CheckpointRef {
                log: custodian(log),
                size: leaves.len() as u64,
                root: LogRoot(naive(leaves)),
            },
        })
    };
    let unknown = b.effect(accept(&new, "br"));
    assert!(matches!(unknown, Effect::Refused { .. }));
    assert_eq!(b.effect(accept(&new, "is")), Effect::Done);
    let entry = b.last_entry();
    assert_eq!(
        entry.event.officers().unwrap().acts,
        ["accept_head", "carried"].map(quorate_log::LoggedName::from)
    );
    assert_eq!(b.effect(accept(&new, "is")), Effect::Unchanged);
    let grown = history(1, &forks, 8);
    let proof = consistency_proof(&Naive(&grown), 6, 8).unwrap();
    let next = beside(&mut b, witness("is", 6, proof, &signed("is", &grown)));
    assert!(matches!(next, Effect::Witnessed(SeenCheckpoint { size: 8, .. })));
}

fn own_checkpoint(b: &Bench) -> CheckpointRef {
    let log = Log::load(&b.kv).unwrap();
    CheckpointRef { log: custodian("ch"), size: log.size(), root: LogRoot(log.root()) }
}

#[test]
fn a_custodian_that_lost_a_checkpoint_releases_nothing_until_its_officers_accept_it() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![item(1, 1, 1)]));
    let had = own_checkpoint(&b);
    let lose = |size, root| {
        Command::LoseCheckpoint(LoseCheckpoint { witness: custodian("is"), size, root })
    };
    let keys = vec![KeyRef { chat: chat(1), key_id: key(1) }];
    // A checkpoint that matches the log never closes the custodian.
    let shown = b.effect(lose(had.size, had.root.0));
    assert!(matches!(shown, Effect::Refused { .. }));
    assert_eq!(results(&b.effect(release(1, keys.clone()))), [Ok(1)]);

    let size = own_checkpoint(&b).size + 3;
    assert_eq!(b.effect(lose(size, [7; 32])), Effect::Done);
    let closed = b.last_entry();
    assert_eq!(closed.kind(), EntryKind::CheckpointLost);
    assert_eq!(b.effect(lose(size, [7; 32])), Effect::Unchanged);
    let frozen = [Err(Refusal::Frozen)];
    assert_eq!(results(&b.effect(release(2, keys.clone()))), frozen);
    // Homes see the closure as a freeze, but a thaw does not end it.
    let freezes = feed(&b.kv).unwrap().freezes;
    assert_eq!(freezes, [(FreezeScope::All, closed.index)]);
    b.effect(thaw(FreezeScope::All));
    assert_eq!(results(&b.effect(release(3, keys.clone()))), frozen);

    let accept = |checkpoint| by_quorum(Action::AcceptCheckpoint { checkpoint });
    let wrong = CheckpointRef { root: LogRoot([8; 32]), ..own_checkpoint(&b) };
    assert!(matches!(b.effect(accept(wrong)), Effect::Refused { .. }));
    let checkpoint = own_checkpoint(&b);
    assert_eq!(b.effect(accept(checkpoint)), Effect::Done);
    assert_eq!(results(&b.effect(release(4, keys.clone()))), [Ok(1)]);
    assert_eq!(feed(&b.kv).unwrap().freezes, []);
    // Only a different checkpoint closes the custodian again.
    assert_eq!(b.effect(lose(size, [7; 32])), Effect::Unchanged);
    assert_eq!(results(&b.effect(release(5, keys.clone()))), [Ok(1)]);
    assert_eq!(b.effect(lose(size + 1, [9; 32])), Effect::Done);
    assert_eq!(results(&b.effect(release(6, keys))), frozen);
}

#[test]
fn the_newest_cosigned_checkpoint_is_kept_and_a_poorer_one_waits() {
    let mut b = Bench::ready();
    let keep = |b: &mut Bench, by: &[&str]| {
        let checkpoint = own_checkpoint(b);
        let name = log_name(&DEPLOYMENT, &checkpoint.log);
        let mut note =
            Checkpoint::new(&name, checkpoint.size, checkpoint.root.0).to_note().unwrap();
        note.add(note.sign(&name, &log_key())).unwrap();
        let by = by.iter().map(|n| (custodian(n), b.clock / 1000)).collect();
        let note = note.to_string();
        let effect = beside(b, Command::Cosigned(Cosigned { note, by }));
        assert_eq!(effect, Effect::Done);
        (checkpoint.size, cosigned(&b.kv).unwrap().unwrap())
    };
    let (first, row) = keep(&mut b, &["is", "br"]);
    assert_eq!((row.size, row.witnesses), (first, 2));
    b.effect(store(1, vec![item(1, 1, 1)]));
    assert!(uncosigned_since(&b.kv, first).unwrap().is_some());
    let (second, row) = keep(&mut b, &["is"]);
    assert_eq!((row.size, row.witnesses), (first, 2), "fewer cosigned it");
    assert_eq!(row.by[&custodian("is")].size, second);
    assert_eq!(row.by[&custodian("br")].size, first);
    b.clock += COSIGNED_AGAIN_MS;
    let (third, row) = keep(&mut b, &["is"]);
    assert_eq!((row.size, row.witnesses), (third, 1));

    let forged = Command::Cosigned(Cosigned {
        note: signed("ch", &history(0, &[0; 3], 5)).to_string(),
        by: BTreeMap::from([(custodian("is"), 1)]),
    });
    assert!(matches!(beside(&mut b, forged), Effect::Refused { .. }));
}
