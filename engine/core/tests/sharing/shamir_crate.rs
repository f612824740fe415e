//! Compares shares with the crate `shamir`, which other people wrote.
//!
//! It uses the same field, 0x11b. Its secrets are text, and its shares start with their x byte.

use super::agreement::thresholds;
use super::support::{Tape, numbered, real_split};
use proptest::prelude::*;
use quorate_core::sharing::{ValidThreshold, combine_bytes, split_bytes};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use shamir::SecretData;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Given the same coefficients, every share byte is the same.
    #[test]
    fn shares_equal_those_of_shamir((t, n) in thresholds(), secret: [u8; 32], random in prop::collection::vec(any::<u8>(), 11 * 32)) {
        let polynomial = |byte: usize| {
            let drawn = (0..usize::from(t) - 1).map(|k| random[k * 32 + byte]);
            std::iter::once(secret[byte]).chain(drawn).collect()
        };
        let theirs = SecretData { secret_data: None, coefficients: (0..32).map(polynomial).collect() };
        let ours = real_split(&numbered(t, usize::from(n)), &secret, &mut Tape::new(random));
        prop_assert_eq!(ours.len(), usize::from(n));
        for (x, (_, y)) in (1..).zip(&ours) {
            prop_assert_eq!(theirs.get_share(x).unwrap(), [&[x], &y[..]].concat());
        }
    }

    #[test]
    fn shamir_opens_our_shares((t, n) in thresholds(), secret in "[ -~]{1,80}", seed: u64, from in 0..11usize) {
        let valid = ValidThreshold::new(usize::from(t), usize::from(n)).unwrap();
        let shares = split_bytes(valid, secret.as_bytes(), &mut ChaCha20Rng::seed_from_u64(seed)).unwrap();
        let chosen = shares.iter().cycle().skip(from).take(usize::from(t));
        let theirs = chosen.map(|(x, y)| [&[*x], y.as_slice()].concat()).collect();
        prop_assert_eq!(SecretData::recover_secret(t, theirs), Some(secret));
    }

    #[test]
    fn we_open_shares_of_shamir((t, n) in thresholds(), secret in "[ -~]{1,80}", from in 0..11u8) {
        let theirs = SecretData::with_secret(&secret, t);
        let shares: Vec<Vec<u8>> = (0..t).map(|i| theirs.get_share((from + i) % n + 1).unwrap()).collect();
        let points: Vec<(u8, &[u8])> = shares.iter().map(|s| (s[0], &s[1..])).collect();
        prop_assert_eq!(combine_bytes(t, &points).unwrap().to_vec(), secret.into_bytes());
    }
}
