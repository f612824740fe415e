//! Compares shares with an independent, naive implementation of Shamir's scheme in the field 0x11b.
//! It uses schoolbook multiplication, term-by-term evaluation and Gaussian elimination.

use super::support::{Quirk, Tape, interpolate, naive_split, numbered, real_split};
use proptest::prelude::*;
use quorate_core::sharing::{ValidThreshold, combine, combine_bytes, split_bytes};
use quorate_core::types::{DataKey, Secret, Share};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;

pub(crate) fn thresholds() -> impl Strategy<Value = (u8, u8)> {
    (2..=12u8).prop_flat_map(|n| (2..=n, Just(n)))
}

/// Returns `t` consecutive shares as points, starting at `from` and wrapping around.
fn window(shares: &[[u8; 32]], t: u8, from: usize) -> Vec<(u8, [u8; 32])> {
    let places = (0..usize::from(t)).map(|i| (from + i) % shares.len());
    places.map(|i| (u8::try_from(i + 1).unwrap(), shares[i])).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Given the same coefficients, every share byte is the same.
    #[test]
    fn shares_equal_those_of_the_definition((t, n) in thresholds(), secret: [u8; 32], random in prop::collection::vec(any::<u8>(), 11 * 32)) {
        let structure = numbered(t, usize::from(n));
        let ours = real_split(&structure, &secret, &mut Tape::new(random.clone()));
        prop_assert_eq!(ours, naive_split(Quirk::None, &structure, &secret, &mut Tape::new(random)));
    }

    /// Gaussian elimination recovers the secret from any window of our shares.
    #[test]
    fn interpolation_opens_our_shares((t, n) in thresholds(), secret: [u8; 32], random in prop::collection::vec(any::<u8>(), 11 * 32), from in 0..11usize) {
        let shares = real_split(&numbered(t, usize::from(n)), &secret, &mut Tape::new(random));
        let shares: Vec<[u8; 32]> = shares.into_iter().map(|(_, y)| y).collect();
        prop_assert_eq!(interpolate(&window(&shares, t, from))[0], secret);
    }

    /// From any window of naive shares, our code recovers the secret and predicts every other
    /// share. To evaluate the polynomial at z, the test shifts all x by z and reads the value at 0.
    #[test]
    fn we_open_and_predict_naive_shares((t, n) in thresholds(), secret: [u8; 32], random in prop::collection::vec(any::<u8>(), 11 * 32), from in 0..11usize) {
        let structure = numbered(t, usize::from(n));
        let shares = naive_split(Quirk::None, &structure, &secret, &mut Tape::new(random));
        let shares: Vec<[u8; 32]> = shares.into_iter().map(|(_, y)| y).collect();
        let points = window(&shares, t, from);
        let given: Vec<(u8, &[u8])> = points.iter().map(|(x, y)| (*x, &y[..])).collect();
        prop_assert_eq!(combine_bytes(t, &given).unwrap().to_vec(), secret.to_vec());
        for (z, y) in window(&shares, n, 0).iter().filter(|other| !points.contains(other)) {
            let shifted: Vec<(u8, &[u8])> = given.iter().map(|(x, y)| (x ^ z, *y)).collect();
            prop_assert_eq!(combine_bytes(t, &shifted).unwrap().to_vec(), y.to_vec());
        }
        // Repeat with shares in their stored form, which omits x.
        let held: Vec<Share> = shares.iter().map(|s| Share(Secret::from_slice(s).unwrap())).collect();
        let given: Vec<_> = structure.leaves().into_iter().cloned().zip(&held).skip(usize::from(n - t)).collect();
        let key = combine(&structure, &given).unwrap();
        prop_assert_eq!(key.expose(), &secret);
    }

    /// The byte API and the key API produce identical shares.
    #[test]
    fn both_interfaces_deal_the_same_shares((t, n) in thresholds(), secret: [u8; 32], random in prop::collection::vec(any::<u8>(), 11 * 32)) {
        let valid = ValidThreshold::new(usize::from(t), usize::from(n)).unwrap();
        let bytes = split_bytes(valid, &secret, &mut Tape::new(random.clone())).unwrap();
        let keys = real_split(&numbered(t, usize::from(n)), &secret, &mut Tape::new(random));
        for ((_, a), (_, b)) in bytes.iter().zip(&keys) {
            prop_assert_eq!(a.as_slice(), b);
        }
    }
}

#[test]
fn the_largest_gate_works() {
    let secret = [0x42; 32];
    let structure = numbered(255, 255);
    let shares = quorate_core::sharing::split(
        &structure,
        &DataKey(Secret::from_slice(&secret).unwrap()),
        &mut ChaCha20Rng::seed_from_u64(1),
    )
    .unwrap();
    let given: Vec<_> = shares.iter().map(|(id, s)| (id.clone(), s)).collect();
    assert_eq!(combine(&structure, &given).unwrap().expose(), &secret);
    assert!(combine(&structure, &given[1..]).is_err());
}

/// This structure, key and randomness must give these shares in every release.
#[test]
fn frozen_vector() {
    // By hand, byte 0: a0, 00, 20; at x = 1 a0+00+20 = 80, at x = 2 a0+80 = 20.
    let random: Vec<u8> = (0..64).collect();
    let shares = real_split(&numbered(3, 4), &[0xa0; 32], &mut Tape::new(random));
    let got: Vec<String> = shares.iter().map(|(_, y)| hex::encode(&y[..8])).collect();
    assert_eq!(
        got,
        ["8080808080808080", "20262c2a383e3432", "00060c0a181e1412", "9682beaac6d2eefa"]
    );
}
