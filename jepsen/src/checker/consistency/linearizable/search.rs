//! The search of Wing and Gong, with Lowe's memoisation ("Testing for linearizability", 2017).
//!
//! It linearizes pending calls one by one, and backtracks when a completed call does not fit. A
//! read that matches the current state is linearized at once, because it excludes no other order.
//! An indeterminate call whose value is never observed is dropped.
//!
//! The memo stores a 128-bit hash of each configuration: the XOR of one random word per call. Among
//! a million configurations, the probability of a collision is below 2^-88.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hasher};

/// An operation on a register, with interned values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Read(u32),
    Write(u32),
    /// The expected value and the new value.
    Cas(u32, u32),
    /// Writes `to`, which is impossible while the register holds `unless`.
    WriteUnless {
        to: u32,
        unless: u32,
    },
}

impl Call {
    /// Returns the next state, or `None` if the call is impossible in `state`.
    pub fn apply(self, state: u32) -> Option<u32> {
        match self {
            Call::Read(value) => (value == state).then_some(state),
            Call::Write(value) => Some(value),
            Call::Cas(old, new) => (old == state).then_some(new),
            Call::WriteUnless { to, unless } => (state != unless).then_some(to),
        }
    }
}

/// One operation on one register. Positions are indices of the history.
#[derive(Clone, Copy, Debug)]
pub struct TimedCall {
    pub call: Call,
    pub invoked: u64,
    /// `None` if the call may have taken effect at any later time, or never.
    pub completed: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchResult {
    Linearizable,
    Impossible(DeadEnd),
    OutOfSteps,
}

/// The deepest point that the search reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadEnd {
    /// The operation that could not be linearized.
    pub entry: usize,
    /// The possible values of the register at that point.
    pub states: Vec<u32>,
    /// The operations that wrote these values.
    pub writers: Vec<usize>,
}

/// Limit for the states and writers in [`DeadEnd`].
const STUCK_MAX: usize = 8;

/// The memo's keys are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);
impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for b in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*b);
        }
    }
    fn write_u128(&mut self, n: u128) {
        self.0 = n as u64;
    }
}

/// The finalizer of SplitMix64 (Steele, Lea, Flood, 2014).
fn mix(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

fn word(n: u64) -> u128 {
    let high = mix(n.wrapping_mul(2).wrapping_add(0x9e37_79b9_7f4a_7c15));
    u128::from(high) << 64 | u128::from(mix(n ^ 0x6a09_e667_f3bc_c908))
}

fn word_of_state(state: u32) -> u128 {
    word(u64::from(state) | 1 << 40)
}

/// A doubly linked list of invocations and completions, in history order.
///
/// Slot `2 * call` is an invocation and `2 * call + 1` its completion. The last two slots are the
/// head and the end of the list.
struct Events {
    next: Vec<u32>,
    before: Vec<u32>,
    head: u32,
}

impl Events {
    fn new(entries: &[TimedCall]) -> Self {
        let head = entries.len() as u32 * 2;
        let mut order: Vec<(u64, u32)> = Vec::with_capacity(entries.len() * 2);
        for (i, entry) in entries.iter().enumerate() {
            order.push((entry.invoked, i as u32 * 2));
            if let Some(completed) = entry.completed {
                order.push((completed, i as u32 * 2 + 1));
            }
        }
        order.sort_unstable();
        let mut events = Events {
            next: vec![0; entries.len() * 2 + 2],
            before: vec![0; entries.len() * 2 + 2],
            head,
        };
        let mut last = head;
        for place in order.into_iter().map(|(_, p)| p).chain([head + 1]) {
            events.next[last as usize] = place;
            events.before[place as usize] = last;
            last = place;
        }
        events
    }
    fn after(&self, place: u32) -> u32 {
        self.next[place as usize]
    }
    fn out(&mut self, place: u32) {
        let (before, next) = (self.before[place as usize], self.next[place as usize]);
        self.next[before as usize] = next;
        self.before[next as usize] = before;
    }
    fn back(&mut self, place: u32) {
        let (before, next) = (self.before[place as usize], self.next[place as usize]);
        self.next[before as usize] = place;
        self.before[next as usize] = place;
    }
}

/// One call that was linearized.
struct LinearizedCall {
    call: u32,
    /// The state before it.
    state: u32,
    /// Backtracking need not try an alternative to it.
    forced: bool,
}

struct Search<'a> {
    entries: &'a [TimedCall],
    events: Events,
    state: u32,
    hash: u128,
    seen: HashSet<u128, BuildHasherDefault<IdentityHasher>>,
    taken: Vec<LinearizedCall>,
    stuck: DeadEnd,
    stuck_depth: usize,
}

/// Searches for a linearization, and deducts the work from `steps`.
pub fn search(entries: &[TimedCall], initial: u32, steps: &mut u64) -> SearchResult {
    let kept = relevant(entries);
    let places: Vec<usize> = kept.iter().map(|(place, _)| *place).collect();
    let entries: Vec<TimedCall> = kept.into_iter().map(|(_, entry)| entry).collect();
    let mut search = Search {
        events: Events::new(&entries),
        entries: &entries,
        state: initial,
        hash: 0,
        seen: HashSet::with_capacity_and_hasher(entries.len() * 2, BuildHasherDefault::default()),
        taken: Vec::with_capacity(entries.len()),
        stuck: DeadEnd::default(),
        stuck_depth: 0,
    };
    match search.run(steps) {
        SearchResult::Impossible(mut stuck) => {
            stuck.entry = places[stuck.entry];
            for writer in &mut stuck.writers {
                *writer = places[*writer];
            }
            SearchResult::Impossible(stuck)
        }
        other => other,
    }
}

/// Drops the indeterminate calls that no other call can depend on.
fn relevant(entries: &[TimedCall]) -> Vec<(usize, TimedCall)> {
    let conditional = |e: &TimedCall| matches!(e.call, Call::WriteUnless { .. });
    // Any write can enable a conditional write, by replacing the forbidden value.
    let any = entries.iter().any(conditional);
    let mut wanted: Vec<u32> = entries
        .iter()
        .filter_map(|e| match e.call {
            Call::Read(value) | Call::Cas(value, _) => Some(value),
            Call::Write(_) | Call::WriteUnless { .. } => None,
        })
        .collect();
    wanted.sort_unstable();
    let helps = |e: &TimedCall| match e.call {
        Call::Read(_) => false,
        Call::Write(to) | Call::Cas(_, to) | Call::WriteUnless { to, .. } => {
            any || wanted.binary_search(&to).is_ok()
        }
    };
    let all = entries.iter().copied().enumerate();
    all.filter(|(_, e)| e.completed.is_some() || helps(e)).collect()
}

impl Search<'_> {
    fn run(&mut self, steps: &mut u64) -> SearchResult {
        let end = self.events.head + 1;
        let mut place = self.fitting_read().unwrap_or(self.events.after(self.events.head));
        loop {
            if *steps == 0 {
                return SearchResult::OutOfSteps;
            }
            *steps -= 1;
            if place == end {
                // The remaining calls never completed, so they need not have happened.
                return SearchResult::Linearizable;
            }
            if place % 2 == 1 {
                self.note_stuck(place / 2);
                match self.undo() {
                    Some(next) => place = next,
                    None => return SearchResult::Impossible(std::mem::take(&mut self.stuck)),
                }
                continue;
            }
            let call = place / 2;
            let entry = &self.entries[call as usize];
            let Some(after) = entry.call.apply(self.state) else {
                place = self.events.after(place);
                continue;
            };
            let forced = matches!(entry.call, Call::Read(_));
            let hash = self.hash ^ word(u64::from(call));
            if self.seen.insert(hash ^ word_of_state(after)) {
                self.take(call, after, hash, forced);
                place = self.fitting_read().unwrap_or(self.events.after(self.events.head));
            } else if forced {
                // Every continuation leads through a configuration that was already explored.
                match self.undo() {
                    Some(next) => place = next,
                    None => return SearchResult::Impossible(std::mem::take(&mut self.stuck)),
                }
            } else {
                place = self.events.after(place);
            }
        }
    }

    fn fitting_read(&self) -> Option<u32> {
        let end = self.events.head + 1;
        let mut place = self.events.after(self.events.head);
        while place != end && place.is_multiple_of(2) {
            if self.entries[place as usize / 2].call == Call::Read(self.state) {
                return Some(place);
            }
            place = self.events.after(place);
        }
        None
    }

    fn take(&mut self, call: u32, after: u32, hash: u128, forced: bool) {
        self.taken.push(LinearizedCall { call, state: self.state, forced });
        self.state = after;
        self.hash = hash;
        self.events.out(call * 2);
        if self.entries[call as usize].completed.is_some() {
            self.events.out(call * 2 + 1);
        }
    }

    /// Backtracks to the last choice, and returns the slot to continue from.
    fn undo(&mut self) -> Option<u32> {
        loop {
            let last = self.taken.pop()?;
            if self.entries[last.call as usize].completed.is_some() {
                self.events.back(last.call * 2 + 1);
            }
            self.events.back(last.call * 2);
            self.state = last.state;
            self.hash ^= word(u64::from(last.call));
            if !last.forced {
                return Some(self.events.after(last.call * 2));
            }
        }
    }

    /// Records the possible states at the greatest depth so far.
    fn note_stuck(&mut self, call: u32) {
        let depth = self.taken.len();
        if depth < self.stuck_depth {
            return;
        }
        if depth > self.stuck_depth || self.stuck.states.is_empty() {
            self.stuck = DeadEnd { entry: call as usize, ..DeadEnd::default() };
            self.stuck_depth = depth;
        }
        if self.stuck.states.len() < STUCK_MAX && !self.stuck.states.contains(&self.state) {
            self.stuck.states.push(self.state);
            let writer = self.taken.iter().rev().find(|t| !t.forced);
            self.stuck.writers.extend(writer.map(|t| t.call as usize));
        }
    }
}
