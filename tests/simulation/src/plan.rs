//! The list of steps of one run: drawn from a seed, shrunk, and kept in a file.

use crate::actions::{Action, EVERYDAY, FEATURES, PASS_WEEKS};
use crate::deployment::HOMES;
use crate::world::nemesis::Rates;
use anyhow::{Context, bail, ensure};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// More than 23 days pass after each period. The longest lives outlast all yearly limits.
const PERIODS: [usize; 10] = [2, 3, 3, 3, 4, 4, 5, 6, 8, 18];
const STEPS_PER_PERIOD: RangeInclusive<usize> = 12..=24;
const FEATURES_AT_ONCE_MAX: usize = 3;
/// Audits prove little after these actions, so the first half of a run goes without them.
const LATE_ACTIONS: [&str; 3] = ["old-home-disks", "custodian-leaves", "lose-custodian"];
const EVERYDAY_SHARE: f64 = 0.45;

#[derive(Clone, Copy)]
pub struct Step {
    pub action: &'static Action,
    /// Seeds the action's choices, such as the chat and the user.
    pub choice: u32,
}

#[derive(Clone)]
pub struct Plan {
    /// Determines the cluster sizes, all keys, and the delay of each packet.
    pub seed: u64,
    /// How many homes the first charter has.
    pub homes: usize,
    /// Determines the rates of random faults. Without it there are none, and nobody acts meanwhile.
    pub faults: Option<u64>,
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn rates(&self) -> Rates {
        self.faults.map(Rates::draw).unwrap_or_default()
    }

    /// Draws the steps of a whole life, which begins with `homes` or with a drawn number of them.
    ///
    /// Each period uses only a few features, because an even mix rarely makes two of them meet
    /// (Groce et al., "Swarm testing", ISSTA 2012).
    pub fn draw(seed: u64, homes: Option<usize>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut actions = Vec::new();
        let periods = *PERIODS.choose(&mut rng).unwrap();
        for period in 0..periods {
            let count = rng.random_range(1..=FEATURES_AT_ONCE_MAX);
            let features = Vec::from_iter(FEATURES.sample(&mut rng, count).map(|(_, list)| *list));
            for _ in 0..rng.random_range(STEPS_PER_PERIOD) {
                let is_everyday = rng.random_bool(EVERYDAY_SHARE);
                let list = if is_everyday { EVERYDAY } else { features.choose(&mut rng).unwrap() };
                let is_early =
                    |action: &Action| LATE_ACTIONS.contains(&action.name) && period < periods / 2;
                let weight = |action: &Action| if is_early(action) { 0 } else { action.weight };
                actions.push(list.choose_weighted(&mut rng, weight).unwrap());
            }
            actions.push(&PASS_WEEKS);
        }
        let steps =
            actions.into_iter().map(|action| Step { action, choice: rng.random_range(0..100_000) });
        let steps = steps.collect();
        Self {
            seed,
            homes: homes.unwrap_or(rng.random_range(1..=HOMES.len())),
            faults: Some(rng.random_range(0..100_000)),
            steps,
        }
    }
}

/// Writes `seed NUMBER`, `homes NUMBER` and `faults NUMBER`, and then one line `ACTION CHOICE` for each step.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}\nhomes {}", self.seed, self.homes)?;
        self.faults.iter().try_for_each(|faults| writeln!(f, "faults {faults}"))?;
        self.steps.iter().try_for_each(|step| writeln!(f, "{} {}", step.action.name, step.choice))
    }
}

/// Reads what `Display` writes. Commas also separate steps, and `#` begins a comment.
impl FromStr for Plan {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut plan = None;
        for (line, number) in text.lines().zip(1..) {
            let steps = line.split('#').take(1).flat_map(|steps| steps.split(',')).map(str::trim);
            for step in steps.filter(|step| !step.is_empty()) {
                read_step(&mut plan, step).with_context(|| format!("line {number} ({step:?})"))?;
            }
        }
        plan.context("it has no line `seed NUMBER`")
    }
}

fn read_step(plan: &mut Option<Plan>, step: &str) -> anyhow::Result<()> {
    let [name, number] = Vec::from_iter(step.split_whitespace())[..] else {
        bail!("write a name, a space and a number, and separate steps with commas");
    };
    match plan {
        None if name == "seed" => {
            *plan = Some(Plan { seed: number.parse()?, homes: 1, faults: None, steps: Vec::new() });
        }
        None => bail!("begin with `seed NUMBER`"),
        Some(plan) if name == "homes" && plan.steps.is_empty() => {
            plan.homes = number.parse()?;
            ensure!((1..=HOMES.len()).contains(&plan.homes), "a run has one or two homes");
        }
        Some(plan) if name == "faults" && plan.steps.is_empty() => {
            plan.faults = Some(number.parse()?)
        }
        Some(plan) => {
            let action =
                Action::named(name).context("no such action; --list-actions shows them")?;
            plan.steps.push(Step { action, choice: number.parse()? });
        }
    }
    Ok(())
}
