//! Resharing between flat and nested structures, for every set of dealers.

use crate::support::{Tape, flat, gate, id};
use quorate_core::sharing::reshare::{
    Checksum, Parts, can_repair, deal, errors, join, outliers, repair_parts, value_of,
};
use quorate_core::sharing::{combine, split};
use quorate_core::types::{CustodianId, DataKey, Secret, Share, Structure};
use rand::SeedableRng;
use rand_chacha::ChaCha20Rng;
use std::collections::BTreeMap;

type Shares = Vec<(CustodianId, Share)>;
type ByCustodian<T> = BTreeMap<CustodianId, T>;

fn nested() -> Structure {
    gate(2, vec![flat(1, &["aa", "bb"]), Structure::Leaf(id("cc")), flat(2, &["dd", "ee", "ff"])])
}

fn three_of_five() -> Structure {
    flat(3, &["aa", "bb", "cc", "dd", "xx"])
}

fn shares_of(structure: &Structure, key: u8) -> Shares {
    let rng = &mut ChaCha20Rng::seed_from_u64(key.into());
    split(structure, &DataKey(Secret::take(&mut [key; 32])), rng).unwrap()
}

fn subset(shares: &Shares, mask: u32) -> Shares {
    let chosen = shares.iter().enumerate().filter(|(n, _)| mask >> n & 1 == 1);
    chosen.map(|(_, (id, share))| (id.clone(), share.duplicate())).collect()
}

fn key_of(structure: &Structure, shares: &Shares) -> Option<[u8; 32]> {
    let shares: Vec<_> = shares.iter().map(|(id, share)| (id.clone(), share)).collect();
    combine(structure, &shares).ok().map(|key| *key.expose())
}

/// Returns each receiver's parts, by dealer.
fn dealt(to: &Structure, shares: &Shares) -> ByCustodian<ByCustodian<Parts>> {
    let (mut out, rng) =
        (ByCustodian::<ByCustodian<_>>::new(), &mut ChaCha20Rng::seed_from_u64(99));
    for (dealer, share) in shares {
        for (receiver, parts) in deal(to, vec![share.duplicate()], rng).unwrap() {
            out.entry(receiver).or_default().insert(dealer.clone(), parts);
        }
    }
    out
}

fn published(
    from: &Structure,
    to: &Structure,
    shares: &Shares,
) -> ByCustodian<ByCustodian<Checksum>> {
    dealt(to, shares).into_iter().map(|(id, parts)| (id, errors(from, &parts, &[5; 32]))).collect()
}

fn errors_of(from: &Structure, to: &Structure, shares: &Shares) -> ByCustodian<Checksum> {
    let all = published(from, to, shares);
    let of = |dealer| all.iter().map(|(id, errors)| (id.clone(), errors[dealer].clone())).collect();
    shares.iter().map(|(dealer, _)| (dealer.clone(), value_of(to, &of(dealer)).unwrap())).collect()
}

#[test]
fn every_authorised_set_reshares_and_every_dispensable_liar_is_found() {
    for (from, to) in [(nested(), three_of_five()), (three_of_five(), nested())] {
        let all = shares_of(&from, 7);
        for mask in (0..1 << all.len()).filter(|mask| key_of(&from, &subset(&all, *mask)).is_some())
        {
            let dealers = subset(&all, mask);
            let new = dealt(&to, &dealers)
                .into_iter()
                .map(|(id, parts)| (id, join(&from, &parts, 0).unwrap()));
            let new: Shares = new.collect();
            let keys: Vec<_> =
                (0..1 << new.len()).filter_map(|set| key_of(&to, &subset(&new, set))).collect();
            assert!(!keys.is_empty() && keys.iter().all(|key| *key == [7; 32]));
            assert!(errors_of(&from, &to, &dealers).values().all(Checksum::is_zero));
            for liar in 0..dealers.len() {
                let mut lying = subset(&all, mask);
                lying[liar].1.0.expose_mut()[liar] ^= 0x80;
                let found = errors_of(&from, &to, &lying);
                if found.values().all(Checksum::is_zero) {
                    let is_essential = key_of(&from, &subset(&dealers, !(1 << liar))).is_none();
                    assert!(is_essential || key_of(&from, &lying) == Some([7; 32]));
                } else {
                    assert!(outliers(&from, &found).contains(&lying[liar].0));
                }
            }
        }
    }
}

#[test]
fn published_errors_do_not_depend_on_the_key() {
    let (from, to) = (nested(), three_of_five());
    let (first, mut second) = (shares_of(&from, 1), shares_of(&from, 2));
    assert!(published(&from, &to, &first) == published(&from, &to, &second));
    second[0].1 = first[0].1.duplicate();
    assert!(published(&from, &to, &first) != published(&from, &to, &second), "shares of two keys");
}

#[test]
fn a_proof_is_masked() {
    let to = three_of_five();
    let value = |rng: &mut dyn rand::CryptoRng| {
        let parts = deal(&to, vec![Share(Secret::take(&mut [0; 32]))], rng).unwrap();
        value_of(&to, &parts.into_iter().map(|(id, own)| (id, own.proof(&[5; 32]))).collect())
            .unwrap()
    };
    assert!(value(&mut ChaCha20Rng::seed_from_u64(1)).0.chunks(32).all(|sum| sum != [0; 32]));
    assert!(value(&mut Tape::new(vec![0; 4096])).is_zero(), "without a mask it shows the share");
}

#[test]
fn dealers_repair_exactly_the_share_that_was_split() {
    for structure in [three_of_five(), nested()] {
        let shares = shares_of(&structure, 7);
        for mask in 0..1 << shares.len() {
            let holders = subset(&shares, mask);
            let dealers = holders.iter().map(|(id, _)| id.clone()).collect();
            let mut received = dealt(&structure, &holders);
            received.retain(|receiver, _| holders.iter().any(|(id, _)| id == receiver));
            for (absent, share) in &subset(&shares, !mask) {
                // Alone, a child of the gate "two of dd, ee, ff" has a share that nothing determines.
                let inner = ["dd", "ee", "ff"].map(id);
                let is_free = structure == nested()
                    && inner.contains(absent)
                    && holders.iter().all(|(id, _)| !inner.contains(id));
                let expected = key_of(&structure, &holders).is_some() && !is_free;
                assert_eq!(can_repair(&structure, &dealers, absent), expected, "{mask:b} {absent}");
                if expected {
                    let parts = ByCustodian::from_iter(received.iter().map(|(id, parts)| {
                        (id.clone(), repair_parts(&structure, parts, absent).unwrap())
                    }));
                    assert!(parts.values().all(|p| p.expose()[..512] == [0; 512]), "no masks");
                    assert_eq!(join(&structure, &parts, 0).unwrap().expose(), share.expose());
                }
            }
        }
    }
}
