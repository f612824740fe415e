//! Decides when a freeze or shred may be confirmed.
//!
//! A release that was committed before the restriction may not have been sent yet. So a release
//! must be sent within [`DEPARTURE_MS_MAX`] of its *proposal* or not at all, and the leader
//! confirms a restriction only when:
//!
//! - all releases that it proposed earlier were sent or have timed out, and
//! - it has led for [`DEPARTED_MS`]. A former leader proposed its committed releases before this
//!   leader's election, so they have timed out too.
//!
//! `apply` refuses later releases. Each node uses its own monotonic clock; only the rates matter.

use quorate_core::types::Mono;
use std::collections::BTreeMap;

/// The deadline for sending a release, from its proposal. Homes wait no longer than this.
pub const DEPARTURE_MS_MAX: u64 = 2_000;
/// The release deadline plus an allowance for clock drift between nodes.
pub const DEPARTED_MS: u64 = DEPARTURE_MS_MAX + 500;

/// Tracks a node's releases in flight and the start of its leadership.
#[derive(Clone, Debug, Default)]
pub struct Departures {
    begun: u64,
    open: BTreeMap<u64, Mono>,
    led: Option<(u64, Mono)>,
}

/// A release in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Departure {
    number: u64,
    until: Mono,
}

impl Departure {
    /// Returns the exclusive deadline for sending.
    pub fn until(&self) -> Mono {
        self.until
    }
    pub fn may_leave(&self, now: Mono) -> bool {
        now < self.until
    }
}

/// A committed restriction that is not confirmed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restricted {
    below: u64,
    departed_at: Mono,
}

impl Departures {
    /// Records leadership. Only the first call in a term counts, so call it early.
    pub fn leads(&mut self, term: u64, now: Mono) {
        if self.led.is_none_or(|(t, _)| t != term) {
            self.led = Some((term, now));
        }
    }

    /// Registers a release. Call it before proposing.
    pub fn begin(&mut self, now: Mono) -> Departure {
        let number = self.begun;
        self.begun += 1;
        self.open.insert(number, now);
        Departure { number, until: now + DEPARTURE_MS_MAX }
    }

    /// Records that the reply was sent or dropped.
    pub fn end(&mut self, departure: &Departure) {
        self.open.remove(&departure.number);
    }

    /// Records that a restriction proposed by this node was committed in `term`.
    pub fn restricted(&mut self, term: u64, now: Mono) -> Restricted {
        self.leads(term, now);
        let since = self.led.map_or(now, |(_, at)| at);
        Restricted { below: self.begun, departed_at: since + DEPARTED_MS }
    }

    /// Returns the latest time to wait for, or `None` if the restriction can be confirmed now.
    pub fn confirmable_at(&self, restricted: &Restricted, now: Mono) -> Option<Mono> {
        let mut before = self.open.range(..restricted.below);
        let open = before.next_back().map(|(_, at)| at + DEPARTED_MS);
        open.into_iter().chain([restricted.departed_at]).max().filter(|at| *at > now)
    }
}
