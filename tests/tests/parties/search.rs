//! Visits every state of a scenario, breadth first.

use crate::acts::Kind;
use crate::model::{Model, State, Step, has};
use crate::rules::{Id, Set};
use crate::scenario::{Finding, Scenario};
use std::collections::{BTreeMap, HashSet};

/// About 4 GB of memory.
const STATES_MAX: usize = 14_000_000;

/// Returns a shortest trace for each finding. With a flaw, it stops at the expected one.
pub fn search(scenario: Scenario, custodians: usize, bound: usize) -> BTreeMap<Finding, String> {
    let mut model = Model::new(scenario, custodians, bound);
    let (mut states, mut seen) = (vec![(model.start, 0)], HashSet::from([model.start]));
    let (mut traces, mut counts) = (BTreeMap::new(), BTreeMap::<Finding, usize>::new());
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(&(state, _)) = states.get(at) {
        let mut steps = model.due_steps(&state);
        model.check_state(&state, &mut found);
        if steps.is_empty() {
            model.check_settled(&state, &mut found);
        }
        let mut ends = BTreeMap::from_iter(found.drain(..).map(|finding| (finding, None)));
        steps.extend(model.other_steps(&state));
        for (step, next) in steps {
            model.check_step(&state, step, &next, &mut found);
            let next = model.sorted(next);
            ends.extend(found.drain(..).map(|finding| (finding, Some(next))));
            if seen.insert(next) {
                states.push((next, at));
            }
        }
        for (finding, end) in ends {
            *counts.entry(finding).or_default() += 1;
            let path =
                std::iter::successors(Some(at), |n| Some(states[*n].1)).take_while(|n| *n > 0);
            let path = end.into_iter().chain(path.map(|n| states[n].0));
            traces.entry(finding).or_insert_with(|| trace(&mut model, path.collect()));
        }
        if scenario.flaw.is_some() && traces.contains_key(&scenario.expected[0]) {
            break;
        }
        assert!(states.len() < STATES_MAX, "{} has too many states", scenario.name);
        at += 1;
    }
    let (name, quorum) = (scenario.name, custodians / 2 + 1);
    println!("{name}, {quorum} of {custodians}, bound {bound}: {at} states, {counts:?}");
    traces
}

/// Repeats the steps to the first state of `path` without sorting, so that custodians keep their names.
fn trace(model: &mut Model, path: Vec<State>) -> String {
    let (mut state, mut text) = (model.start, String::new());
    for goal in path.into_iter().rev() {
        let mut steps = model.due_steps(&state).into_iter().chain(model.other_steps(&state));
        let (step, next) = steps.find(|(_, next)| model.sorted(*next) == goal).unwrap();
        text += &format!("\n  {}", describe(model, step, &next));
        state = next;
    }
    text
}

fn describe(model: &Model, step: Step, next: &State) -> String {
    let name = |n: usize| if n == model.honest { 'L' } else { char::from(b'A' + n as u8) };
    let names = |set: Set| String::from_iter((0..5).filter(|n| has(set, *n)).map(name));
    let act = |id: Id| format!("{:?}", model.rules.statements[id].act);
    let tip = act(*model.rules.homes[next.home].chain.last().unwrap());
    match step {
        Step::Sign { slot, .. } if model.acts[slot].kind() == Kind::Restriction => {
            format!("{:?} is signed", model.acts[slot])
        }
        Step::Sign { slot, after } => {
            format!("{:?} is signed after {}", model.acts[slot], act(after))
        }
        Step::Number { slot, vouchers } => {
            format!("the home numbers {:?}, vouched by {}", model.acts[slot], names(vouchers))
        }
        Step::Deliver { to, report } => {
            let from = if report.holders == 0 { "the home".into() } else { names(report.holders) };
            format!(
                "{} gets {} from {from}, with vouchers [{}]",
                name(to),
                act(report.statement),
                names(report.vouchers | report.acks)
            )
        }
        Step::Exchange { to } => format!("{} asks its honest peers", name(to)),
        Step::Adopt => format!("the home adopts {tip}"),
        Step::Restore => format!("the home is restored to {tip}"),
        Step::Wait => "time passes".into(),
    }
}
