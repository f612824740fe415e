//! A receipt is proved once, and expires together with its proof.

use super::fixtures::{Shard, id};
use crate::command::Prove;
use crate::proofs::{self, UnprovenReceipt};
use crate::{Command, Reply};
use quorate_core::types::RequestId;
use quorate_log::publish::PathHashes;
use quorate_log::testkit::{Naive, naive};
use quorate_log::{Hash, leaf_hash};
use quorate_protocol::api::journal::RECEIPT_MS_MAX;
use quorate_protocol::peer::Receipt;

fn leaves() -> Vec<Hash> {
    (0..40u64).map(|n| leaf_hash(&n.to_be_bytes())).collect()
}

fn receipt(custodian: &str, entry: u64) -> Receipt {
    Receipt {
        custodian: id(custodian),
        entry,
        leaf: leaves()[entry as usize],
        time_ms: 50,
        request: RequestId([entry as u8; 16]),
        signature: vec![1; 64],
    }
}

fn prove(all: &[UnprovenReceipt], size: u64) -> Command {
    let entries = all.iter().map(|one| one.receipt.entry);
    Command::Prove(Prove {
        custodian: id("ch"),
        note: format!("a checkpoint of {size}"),
        size,
        hashes: PathHashes::of(&Naive(&leaves()[..size as usize]), entries, size).unwrap(),
        receipts: all.iter().map(|one| one.place.clone().into()).collect(),
    })
}

#[test]
fn another_custodians_receipts_do_not_look_like_the_end_of_the_queue() {
    let mut shard = Shard::default();
    // With pages of one receipt, these are more than one search reads.
    for time_ms in [100, 200] {
        shard.apply(
            time_ms,
            Command::Journal(
                (0..40).map(|n| Receipt { entry: time_ms + n, ..receipt("is", n) }).collect(),
            ),
        );
    }
    shard.apply(300, Command::Journal(vec![receipt("ch", 3)]));
    let mut after = None;
    let mut next = || {
        let (page, has_more) = proofs::unproven_of(&shard.kv, &id("ch"), &mut after, 1).unwrap();
        (page.len(), has_more)
    };
    assert_eq!([next(), next(), next()], [(0, true), (1, true), (0, false)]);
}

#[test]
fn a_receipt_waits_for_its_proof_and_keeps_it_as_long_as_itself() {
    let mut shard = Shard::default();
    let all = vec![receipt("ch", 3), receipt("ch", 17), receipt("is", 3)];
    shard.apply(100, Command::Journal(all));
    let open = proofs::unproven(&shard.kv, 9).unwrap();
    let (custodian, mut after) = (&open[0].receipt.custodian, None);
    let next = || proofs::unproven_of(&shard.kv, custodian, &mut after, 1).unwrap().0.pop();
    let own = open.iter().filter(|one| one.receipt.custodian == *custodian);
    assert!(std::iter::from_fn(next).eq(own.cloned()));
    assert_eq!((open.len(), open[0].since_ms), (3, 100));
    assert_eq!(proofs::proof(&shard.kv, &id("ch"), 3).unwrap(), None);

    // Another custodian's receipt is not proved by this log.
    assert_eq!(shard.apply(200, prove(&open, 20)), Reply::Done);
    assert_eq!(proofs::unproven(&shard.kv, 9).unwrap(), open[2..]);
    let (found, row) = proofs::proof(&shard.kv, &id("ch"), 17).unwrap().unwrap();
    assert_eq!((&found, row.size), (&receipt("ch", 17), 20));
    let root = naive(&leaves()[..20]);
    let proved = row.hashes.prove((17, &found.leaf), (20, &root));
    assert_eq!(proved, Ok(()));
    assert_eq!(proofs::proof(&shard.kv, &id("is"), 3).unwrap(), None);
    assert_eq!(proofs::proof(&shard.kv, &id("ch"), 4).unwrap(), None);
    // A duplicate from another leader changes nothing.
    shard.apply(300, prove(&open[..2], 30));
    let again = proofs::proof(&shard.kv, &id("ch"), 17).unwrap().unwrap();
    assert_eq!(again.1.size, 20);

    let mut greedy = prove(&open, 20);
    if let Command::Prove(c) = &mut greedy {
        c.receipts.clear();
    }
    assert!(matches!(shard.apply(400, greedy), Reply::Invalid { .. }));

    shard.apply(399 * 86_400_000, Command::Sweep);
    assert!(proofs::proof(&shard.kv, &id("ch"), 17).unwrap().is_some());
    let late = 300 + RECEIPT_MS_MAX;
    shard.apply(late, Command::Sweep);
    assert_eq!(proofs::proof(&shard.kv, &id("ch"), 17).unwrap(), None);
    assert_eq!(proofs::unproven(&shard.kv, 9).unwrap(), []);
    let left = [crate::rows::table::PROOF.id.number, crate::rows::table::PROOF_TIME.id.number];
    for table in left {
        use quorate_core::types::kv::KvRead;
        assert_eq!(shard.kv.scan(&[table], &[table + 1], 9, false).unwrap(), []);
    }
}
