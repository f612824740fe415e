//! Delay, loss, duplication and reordering on one directed link.

use super::Traffic;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::time::{Duration, Instant};

/// Like a router, a rate-limited link drops packets that would queue for longer.
const QUEUE_MAX: Duration = Duration::from_millis(500);
/// The extra delay of a reordered packet.
const REORDER: Duration = Duration::from_millis(5);
pub(super) const MILLION: u32 = 1_000_000;

/// The faults of a link, none by default. Probabilities are in parts per million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Rule {
    pub cut: bool,
    pub delay_us: u32,
    /// Upper bound of a random extra delay. Packets stay in order.
    pub jitter_us: u32,
    pub loss_ppm: u32,
    pub dup_ppm: u32,
    pub reorder_ppm: u32,
    /// Bytes per second, or 0 for no limit.
    pub rate_bps: u64,
    /// Redirects all packets to this port.
    pub instead: Option<usize>,
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = [
            (f64::from(self.delay_us) / 1e3, "ms delay"),
            (f64::from(self.jitter_us) / 1e3, "ms jitter"),
            (f64::from(self.loss_ppm) / 1e4, "% lost"),
            (f64::from(self.dup_ppm) / 1e4, "% duplicated"),
            (f64::from(self.reorder_ppm) / 1e4, "% reordered"),
            (self.rate_bps as f64 / 1e3, "kB/s"),
        ];
        let set = parts.iter().filter(|(n, _)| *n > 0.0).map(|(n, unit)| format!("{n:.1} {unit}"));
        f.write_str(&Vec::from_iter(set).join(", "))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Dropped,
    /// The arrival times of the packet and of its duplicate.
    At([Option<Instant>; 2]),
}

#[derive(Debug)]
pub struct Link {
    pub rule: Rule,
    pub traffic: Traffic,
    rng: ChaCha8Rng,
    /// The arrival time of the last packet that was not reordered.
    last: Option<Instant>,
    /// When the rate limit admits the next packet.
    busy: Option<Instant>,
}

impl Link {
    /// The arguments determine all of the link's random numbers.
    pub fn new(seed: u64, from: usize, to: usize) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(((from as u64) << 32) | to as u64);
        Self { rule: Rule::default(), traffic: Traffic::default(), rng, last: None, busy: None }
    }

    pub fn pass(&mut self, now: Instant, size: usize) -> Fate {
        let rule = self.rule;
        // Always draw all four, so that changing one setting does not shift the others.
        let [loss, dup, reorder, jitter] = [MILLION, MILLION, MILLION, rule.jitter_us + 1]
            .map(|below| self.rng.random_range(0..below));
        let mut at = now;
        let ns = (size as u64).saturating_mul(1_000_000_000);
        if let Some(ns) = ns.checked_div(rule.rate_bps) {
            let begins = self.busy.unwrap_or(now).max(now);
            if begins - now > QUEUE_MAX {
                return self.drop_it();
            }
            at = begins + Duration::from_nanos(ns);
            self.busy = Some(at);
        }
        if rule.cut || loss < rule.loss_ppm {
            return self.drop_it();
        }
        self.traffic.passed += 1;
        at += Duration::from_micros(u64::from(rule.delay_us) + u64::from(jitter));
        if reorder < rule.reorder_ppm {
            at += REORDER;
        } else {
            if let Some(last) = self.last {
                at = at.max(last);
            }
            self.last = (at > now).then_some(at);
        }
        Fate::At([Some(at), (dup < rule.dup_ppm).then_some(at)])
    }

    fn drop_it(&mut self) -> Fate {
        self.traffic.dropped += 1;
        Fate::Dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fates(seed: u64, rule: Rule, packets: u32) -> Vec<Fate> {
        let mut link = Link::new(seed, 1, 2);
        link.rule = rule;
        let start = *START;
        let at = |i: u32| start + Duration::from_millis(u64::from(i));
        (0..packets).map(|i| link.pass(at(i), 1000)).collect()
    }
    static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);

    #[test]
    fn a_seed_decides_what_happens_to_every_packet() {
        let rule = Rule {
            delay_us: 2_000,
            jitter_us: 5_000,
            loss_ppm: 100_000,
            dup_ppm: 50_000,
            reorder_ppm: 50_000,
            ..Rule::default()
        };
        assert_eq!(fates(7, rule, 500), fates(7, rule, 500));
        assert_ne!(fates(7, rule, 500), fates(8, rule, 500));
        let lost = |f: &Vec<Fate>| f.iter().filter(|f| **f == Fate::Dropped).count();
        let many = fates(7, rule, 10_000);
        assert!((900..1100).contains(&lost(&many)), "{}", lost(&many));
        let twice = many.iter().filter(|f| matches!(f, Fate::At([_, Some(_)])));
        assert!((350..550).contains(&twice.count()));
    }

    #[test]
    fn a_cut_link_passes_nothing_and_counts_it() {
        let mut link = Link::new(1, 0, 1);
        link.rule.cut = true;
        for _ in 0..10 {
            assert_eq!(link.pass(*START, 100), Fate::Dropped);
        }
        link.rule.cut = false;
        assert_eq!(link.pass(*START, 100), Fate::At([Some(*START), None]));
        assert_eq!((link.traffic.dropped, link.traffic.passed), (10, 1));
    }

    #[test]
    fn jitter_keeps_the_order_and_reordering_does_not() {
        let times = |rule| -> Vec<Instant> {
            let at = |f: &Fate| match f {
                Fate::At([Some(at), _]) => *at,
                other => panic!("{other:?}"),
            };
            fates(3, rule, 1000).iter().map(at).collect()
        };
        let jitter = Rule { jitter_us: 20_000, ..Rule::default() };
        assert!(times(jitter).is_sorted());
        let reorder = Rule { reorder_ppm: 200_000, ..Rule::default() };
        assert!(!times(reorder).is_sorted());
    }

    #[test]
    fn a_rate_spreads_packets_out_and_drops_what_does_not_fit() {
        let mut link = Link::new(1, 0, 1);
        link.rule.rate_bps = 1_000_000;
        let mut last = *START;
        for _ in 0..500 {
            let Fate::At([Some(at), None]) = link.pass(*START, 1000) else {
                panic!("half a second of packets fits");
            };
            assert_eq!(at - last, Duration::from_millis(1));
            last = at;
        }
        link.pass(*START, 1000);
        assert_eq!(link.pass(*START, 1000), Fate::Dropped);
    }
}
