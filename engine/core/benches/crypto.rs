//! Measures splitting, combining and sealing.
//!
//! ```text
//! cargo bench -p quorate-core
//! ```
//!
//! The implementations in a group alternate in short rounds, so that background load affects them
//! equally. The output shows medians and ratios: `first line ×5.5` means that the group's first
//! line, ours, is 5.5 times as fast. Without `--bench` (as under `cargo test --benches`) each
//! implementation runs once as a smoke test. With `--rows` it prints only the rounds of sealing, for
//! `tests/bench/compare.sh`.
#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark needs a clock"
)]

use quorate_core::crypto::authorship::Authorship;
use quorate_core::crypto::message::{self, RecordBinding, RecordKind};
use quorate_core::crypto::seal::{
    Receiver, RecipientKey, Sender, ShareBinding, StoreBinding, deal_info,
};
use quorate_core::crypto::subkeys::{Subkeys, key_check_holds};
use quorate_core::crypto::wrap;
use quorate_core::sharing;
use quorate_core::types::{
    AccountId, ChatId, CustodianId, DataKey, DeploymentId, DeviceId, KeyEpoch, KeyId, KeyPurpose,
    KeyTerms, PolicyId, Secret, Share, Structure, WrappingKey,
};
use rand::SeedableRng;
use rand_chacha::ChaCha20Rng;
use std::hint::black_box;
use std::process::Command;
use std::time::{Duration, Instant};

const STORE: StoreBinding =
    StoreBinding { epoch: KeyEpoch::Content(0), terms: KeyTerms::first(Some(1)), expires_ms: None };

/// Rounds per contender; the median of them is printed.
const ROUNDS: usize = 15;
/// Length of one round.
const ROUND_MS: u64 = 30;
/// Rounds of `openssl speed`, one second each.
const OPENSSL_ROUNDS: usize = 5;

struct Contender<'a> {
    name: &'static str,
    run: Box<dyn FnMut() + 'a>,
}

fn contender<'a>(name: &'static str, run: impl FnMut() + 'a) -> Contender<'a> {
    Contender { name, run: Box::new(run) }
}

/// Measures calls per second over one round.
fn rate(run: &mut dyn FnMut(), calls: u64) -> f64 {
    let start = Instant::now();
    for _ in 0..calls {
        run();
    }
    calls as f64 / start.elapsed().as_secs_f64()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Runs the contenders in alternation and returns their median rates in order.
fn race(contenders: &mut [Contender<'_>]) -> Vec<f64> {
    let calls: Vec<u64> = contenders
        .iter_mut()
        .map(|c| {
            let end = Instant::now() + Duration::from_millis(ROUND_MS);
            let mut n = 0;
            while Instant::now() < end {
                (c.run)();
                n += 1;
            }
            n
        })
        .collect();
    let mut rates = vec![vec![]; contenders.len()];
    for round in 0..ROUNDS {
        for i in 0..contenders.len() {
            let i = (i + round) % contenders.len();
            rates[i].push(rate(&mut contenders[i].run, calls[i]));
        }
    }
    rates.into_iter().map(median).collect()
}

fn group(title: &str, measure: bool, mut contenders: Vec<Contender<'_>>) {
    if !measure {
        contenders.iter_mut().for_each(|c| (c.run)());
        return;
    }
    let rates = race(&mut contenders);
    println!("\n{title}");
    for (c, r) in contenders.iter().zip(&rates) {
        println!(
            "  {:<44} {:>12.0}/s {:>10.3} µs   first line ×{:.2}",
            c.name,
            r,
            1e6 / r,
            rates[0] / r
        );
    }
}

fn name(s: &str) -> CustodianId {
    CustodianId::new(s).expect("a valid name")
}

fn flat() -> Structure {
    let leaf = |s| Structure::Leaf(name(s));
    Structure::Gate { threshold: 3, children: ["br", "ch", "eu", "is", "sg"].map(leaf).into() }
}

fn with_bloc() -> Structure {
    let leaf = |s| Structure::Leaf(name(s));
    let eu = Structure::Gate { threshold: 1, children: vec![leaf("de"), leaf("nl")] };
    Structure::Gate {
        threshold: 3,
        children: vec![leaf("br"), leaf("ch"), eu, leaf("is"), leaf("sg")],
    }
}

fn share_arithmetic(measure: bool) {
    let rng = || ChaCha20Rng::seed_from_u64(1);
    let (mut a, mut b) = (rng(), rng());
    let key = DataKey(Secret::from_slice(&[0x5a; 32]).expect("32 bytes"));
    let (flat, bloc) = (flat(), with_bloc());
    group(
        "split 3 of 5, 32 bytes",
        measure,
        vec![
            contender("3 of 5", || {
                black_box(sharing::split(&flat, black_box(&key), &mut a).expect("valid"));
            }),
            contender("3 of 5 with a bloc 1 of 2", || {
                black_box(sharing::split(&bloc, black_box(&key), &mut b).expect("valid"));
            }),
        ],
    );

    let ours = sharing::split(&flat, &key, &mut rng()).expect("valid");
    let ours: Vec<_> = ours.iter().take(3).map(|(c, s)| (c.clone(), s)).collect();
    let nested = sharing::split(&bloc, &key, &mut rng()).expect("valid");
    let nested: Vec<_> = nested.iter().take(3).map(|(c, s)| (c.clone(), s)).collect();
    assert_eq!(sharing::combine(&flat, &ours).expect("valid").expose(), key.expose());
    group(
        "combine 3 of 5, 32 bytes",
        measure,
        vec![
            contender("3 of 5", || {
                black_box(sharing::combine(&flat, black_box(&ours)).expect("valid"));
            }),
            contender("3 of 5 with a bloc 1 of 2", || {
                black_box(sharing::combine(&bloc, black_box(&nested)).expect("valid"));
            }),
        ],
    );
}

fn share_sealing(measure: bool) {
    let mut rng = ChaCha20Rng::seed_from_u64(2);
    let b = ShareBinding {
        deployment: DeploymentId([1; 16]),
        custodian: name("ch"),
        chat: ChatId([2; 32]),
        key_id: KeyId([3; 16]),
        purpose: KeyPurpose::Content,
        policy: PolicyId([4; 32]),
    };
    let recipient = RecipientKey::generate(&mut rng);
    let public = recipient.public();
    let info = deal_info(&b.deployment, &b.custodian, 1);
    let (sender, encapsulated) = Sender::new(&public, &info, &mut rng).expect("a valid key");
    let receiver = Receiver::new(&recipient, &encapsulated, &info).expect("valid");
    let share = Share(Secret::generate(&mut rng));
    let sealed = sender.seal(&b, &STORE, [5; 24], &share);
    let key = WrappingKey::generate(&mut rng);
    let wrapped = wrap::wrap(&key, 1, &b, [6; 24], &share);
    let data_key = DataKey::generate(&mut rng);
    let check = quorate_core::crypto::subkeys::key_check(&data_key);
    group(
        "shares in transit and at rest",
        measure,
        vec![
            contender("seal one share in a session", || {
                black_box(sender.seal(&b, &STORE, [5; 24], black_box(&share)));
            }),
            contender("open one share in a session", || {
                black_box(receiver.open(&b, &STORE, black_box(&sealed)).expect("valid"));
            }),
            contender("new session: X-Wing encapsulation", || {
                black_box(Sender::new(black_box(&public), &info, &mut rng).expect("valid"));
            }),
            contender("receive a session: X-Wing decapsulation", || {
                black_box(
                    Receiver::new(&recipient, black_box(&encapsulated), &info).expect("valid"),
                );
            }),
            contender("wrap a share", || {
                black_box(wrap::wrap(&key, 1, &b, [6; 24], black_box(&share)));
            }),
            contender("unwrap a share", || {
                black_box(wrap::unwrap(&key, 1, &b, black_box(&wrapped)).expect("valid"));
            }),
            contender("derive the subkeys of a data key", || {
                black_box(Subkeys::derive(black_box(&data_key)));
            }),
            contender("check a data key", || {
                assert!(key_check_holds(black_box(&data_key), &check));
            }),
        ],
    );
}

/// Runs `openssl speed` once and returns bytes per second.
fn openssl(bytes: usize) -> Option<f64> {
    let out = Command::new("openssl")
        // Turns off AVX-512, which AWS-LC does not use for this cipher.
        .env("OPENSSL_ia32cap", "~0:~0xc0230000")
        .args(["speed", "-elapsed", "-mr", "-seconds", "1", "-evp", "chacha20-poly1305", "-bytes"])
        .arg(bytes.to_string())
        .output()
        .ok()?;
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    let line = text.lines().find(|l| l.starts_with("+F:"))?;
    line.rsplit(':').next()?.trim().parse().ok()
}

fn record_sealing(measure: bool, rows: bool) {
    let keys = Subkeys::derive(&DataKey(Secret::from_slice(&[1; 32]).expect("32 bytes")));
    let binding = RecordBinding {
        deployment: DeploymentId([1; 16]),
        chat: ChatId([2; 32]),
        message: 1,
        revision: 0,
        key_id: KeyId([3; 16]),
        kind: RecordKind::Message,
        authorship: Authorship::new(AccountId([4; 32]), DeviceId([5; 32]), 6),
    };
    if measure && !rows {
        println!("\nrecords, GB/s (10^9 bytes of plaintext), one core");
        println!("  rival: openssl speed -mr -seconds 1 -evp chacha20-poly1305 -bytes N");
    }
    for bytes in [1 << 10, 1 << 16] {
        let plaintext = vec![7; bytes];
        let sealed = message::seal(&keys, &binding, [9; 24], &plaintext);
        let mut contenders = [
            contender("seal", || {
                black_box(message::seal(&keys, &binding, [9; 24], black_box(&plaintext)));
            }),
            contender("open", || {
                black_box(message::open(&keys, &binding, black_box(&sealed)).expect("valid"));
            }),
        ];
        if !measure {
            contenders.iter_mut().for_each(|c| (c.run)());
            continue;
        }
        let (mut seals, mut opens, mut rivals) = (vec![], vec![], vec![]);
        for _ in 0..OPENSSL_ROUNDS {
            let rates = race(&mut contenders);
            seals.push(rates[0] * bytes as f64 / 1e9);
            opens.push(rates[1] * bytes as f64 / 1e9);
            rivals.extend(openssl(bytes).map(|r| r / 1e9));
        }
        if rows {
            for (seal, rival) in seals.iter().zip(&rivals) {
                println!("seal {0} KiB\t{seal}\nOpenSSL {0} KiB\t{rival}", bytes >> 10);
            }
            continue;
        }
        let (seal, open) = (median(seals), median(opens));
        print!("  {:>8} bytes: seal {seal:.2}, open {open:.2}", bytes);
        if rivals.is_empty() {
            println!("; openssl not found");
        } else {
            let rival = median(rivals);
            println!(
                ", openssl {rival:.2}; seal ×{:.2}, open ×{:.2} of it",
                seal / rival,
                open / rival
            );
        }
    }
}

fn main() {
    let measure = std::env::args().any(|a| a == "--bench");
    let rows = std::env::args().any(|a| a == "--rows");
    share_arithmetic(measure && !rows);
    share_sealing(measure && !rows);
    record_sealing(measure, rows);
}
