//! Validates a history and pairs invocations with completions. Checkers rely on this validation.

use super::{DEPTH_MAX, Kind, OPS_MAX, Op, Process, Value, is_name};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    ops: Vec<Op>,
    /// For each line, the index of the other half of its operation.
    partner: Vec<Option<u32>>,
}

/// The start and end of a fault's injection and of its recovery.
///
/// If the fault has no `recover-…` operation, the last three are the same line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault<'a> {
    pub(crate) begun: &'a Op,
    pub(crate) injected: Option<&'a Op>,
    pub(crate) recovering: Option<&'a Op>,
    /// `None` if the fault lasts until the end of the history.
    pub(crate) ended: Option<&'a Op>,
}

impl<'a> Fault<'a> {
    /// Returns when its injection began and its recovery ended.
    pub(crate) fn span(&self) -> (u64, u64) {
        (self.begun.time, self.ended.map_or(u64::MAX, |op| op.time))
    }

    /// Looks up a field of the map that describes the fault.
    pub(crate) fn field(&self, name: &str) -> Option<&'a Value> {
        [Some(self.begun), self.injected].into_iter().flatten().find_map(|op| match &op.value {
            Value::Map(map) => map.get(name),
            _ => None,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation<'a> {
    /// For the nemesis, the first of two `info` lines.
    pub invoked: &'a Op,
    /// `None` if still open at the end, which is equivalent to `info`.
    pub completed: Option<&'a Op>,
}

impl Operation<'_> {
    pub fn outcome(&self) -> Kind {
        self.completed.map_or(Kind::Info, |op| op.kind)
    }
}

enum ClientState {
    Idle,
    Busy(usize),
    Ended(u64),
}

impl History {
    /// Validates lines and pairs them. The error names the first line that breaks a rule.
    pub fn new(ops: Vec<Op>) -> Result<Self, String> {
        if ops.len() > OPS_MAX {
            return Err(format!("{} operations, the limit is {OPS_MAX}", ops.len()));
        }
        let mut partner = vec![None; ops.len()];
        let mut pair = |a: usize, b: usize| {
            // OPS_MAX is below 2^32.
            partner[a] = Some(b as u32);
            partner[b] = Some(a as u32);
        };
        let mut clients = BTreeMap::new();
        let mut faults: BTreeMap<&str, usize> = BTreeMap::new();
        let mut before = 0;
        for (place, op) in ops.iter().enumerate() {
            let bad = |reason: String| format!("operation {}: {reason}", op.index);
            check_shape(place as u64, before, op).map_err(bad)?;
            before = op.time;
            match op.process {
                Process::Nemesis if op.kind != Kind::Info => {
                    return Err(bad("the nemesis writes only info".into()));
                }
                Process::Nemesis => match faults.remove(op.f.as_str()) {
                    Some(start) => pair(start, place),
                    None => drop(faults.insert(&op.f, place)),
                },
                Process::Client(process) => {
                    let client = clients.entry(process).or_insert(ClientState::Idle);
                    let open = step(client, place, op, &ops);
                    let open = open.map_err(|why| bad(format!("process {process} {why}")))?;
                    if let Some(open) = open {
                        pair(open, place);
                    }
                }
            }
        }
        Ok(Self { ops, partner })
    }

    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Returns the matching invocation or completion of line `index`.
    pub(crate) fn partner(&self, index: usize) -> Option<&Op> {
        let other = *self.partner.get(index)?;
        other.map(|i| &self.ops[i as usize])
    }

    /// Returns the faults in order of injection, pairing `kill` with `recover-kill`, for example.
    pub(crate) fn faults(&self) -> Vec<Fault<'_>> {
        let mut out: Vec<Fault<'_>> = Vec::new();
        for op in self.operations().filter(|op| op.invoked.process == Process::Nemesis) {
            let (begun, injected) = (op.invoked, op.completed);
            let Some(name) = begun.f.strip_prefix("recover-") else {
                out.push(Fault { begun, injected, recovering: None, ended: None });
                continue;
            };
            if let Some(fault) = out.iter_mut().rev().find(|f| f.begun.f == name) {
                (fault.recovering, fault.ended) = (Some(begun), injected);
            }
        }
        for fault in &mut out {
            let recovery = format!("recover-{}", fault.begun.f);
            if !self.ops.iter().any(|op| op.process == Process::Nemesis && op.f == recovery) {
                (fault.recovering, fault.ended) = (fault.injected, fault.injected);
            }
        }
        out
    }

    /// Yields the operations in order of invocation.
    pub fn operations(&self) -> impl Iterator<Item = Operation<'_>> {
        self.ops.iter().enumerate().filter_map(|(place, op)| {
            let other = self.partner[place].map(|i| i as usize);
            // A completion was already yielded with its invocation.
            (other.is_none_or(|o| o > place))
                .then(|| Operation { invoked: op, completed: other.map(|o| &self.ops[o]) })
        })
    }

    pub(crate) fn client_operations(&self) -> impl Iterator<Item = Operation<'_>> {
        self.operations().filter(|op| op.invoked.process != Process::Nemesis)
    }

    /// Invocation and completion of each `f` that succeeded.
    pub(crate) fn succeeded<'a>(&'a self, f: &'a str) -> impl Iterator<Item = (&'a Op, &'a Op)> {
        let done = |op: Operation<'a>| Some((op.invoked, op.completed?));
        self.operations()
            .filter_map(done)
            .filter(move |(begun, end)| begun.f == f && end.kind == Kind::Ok)
    }
}

fn check_shape(place: u64, before: u64, op: &Op) -> Result<(), String> {
    let client = match op.process {
        Process::Client(n) => n,
        Process::Nemesis => 0,
    };
    Err(match op {
        _ if op.index != place => {
            format!("its place is {place}: a line is missing, repeated or out of order")
        }
        _ if op.time < before || i64::try_from(op.time).is_err() => {
            format!("time {} ns, after {before} ns", op.time)
        }
        _ if !is_name(&op.f) => "f is not a name".into(),
        _ if i64::try_from(client).is_err() => "the process number does not fit 63 bits".into(),
        _ if op.value.depth() > DEPTH_MAX => "the value is nested too deep".into(),
        _ if !op.value.has_valid_names() => "the value has a keyword that is not a name".into(),
        _ => return Ok(()),
    })
}

/// Advances a client's state by one line. For a completion, returns the invocation's index.
fn step(
    client: &mut ClientState,
    place: usize,
    op: &Op,
    ops: &[Op],
) -> Result<Option<usize>, String> {
    match (&*client, op.kind) {
        (ClientState::Ended(ended), _) => Err(format!("acts after its info at {ended}")),
        (ClientState::Idle, Kind::Invoke) => {
            *client = ClientState::Busy(place);
            Ok(None)
        }
        (ClientState::Busy(open), Kind::Invoke) => {
            Err(format!("invokes while operation {open} is open"))
        }
        (ClientState::Idle, _) => Err("completes an operation that it never invoked".into()),
        (&ClientState::Busy(open), kind) => {
            let invoked = &ops[open].f;
            if *invoked != op.f {
                return Err(format!("completes {}, but operation {open} invoked {invoked}", op.f));
            }
            *client =
                if kind == Kind::Info { ClientState::Ended(op.index) } else { ClientState::Idle };
            Ok(Some(open))
        }
    }
}
