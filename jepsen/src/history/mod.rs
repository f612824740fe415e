//! The operations of clients and the nemesis, in the order that the harness observed them.
//!
//! An [`Op`] is one line in Jepsen's format: `{:index 7, :time 12, :process 3, :type :ok, :f :read,
//! :value [5 1]}`. A [`History`] is a validated list of them.
//!
//! An operation is an invocation and at most one completion. A timeout is `info`, except that a
//! read which times out is `fail`.
//!
//! A fault has two pairs of `info` lines, such as `kill` when it begins and `recover-kill` when it
//! ends. The first pair has a map with these fields:
//!
//! | field | content |
//! |---|---|
//! | `:outcome` | `:installed`, `:skipped` or `:indeterminate` |
//! | `:what`, `:nodes`, `:led` | what was done, to which nodes, and which raft groups these led |
//! | `:expect` | `:progress` if operations must continue, `:stop` if none may succeed |

pub(crate) mod edn;
pub mod jsonl;
mod pairs;
mod value;

#[cfg(test)]
mod tests;

pub(crate) use pairs::Fault;
pub use pairs::{History, Operation};
pub use value::Value;

/// In the unit of [`Op::time`].
pub(crate) const SECOND: u64 = 1_000_000_000;
const OPS_MAX: usize = 10_000_000;
const LINE_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Process {
    /// A client, one operation at a time. After an `info` its number is never used again.
    Client(u64),
    /// The nemesis. All its lines are `info`: a start and an end for each fault.
    Nemesis,
}

impl std::fmt::Display for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Process::Client(n) => n.fmt(f),
            Process::Nemesis => "nemesis".fmt(f),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Invoke,
    Ok,
    /// It certainly did not happen, and never will.
    Fail,
    /// It may have taken effect, or may still do so.
    Info,
}

impl Kind {
    const ALL: [Kind; 4] = [Kind::Invoke, Kind::Ok, Kind::Fail, Kind::Info];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Invoke => "invoke",
            Kind::Ok => "ok",
            Kind::Fail => "fail",
            Kind::Info => "info",
        }
    }
}

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    pub index: u64,
    /// Nanoseconds since the run began, by the harness's monotonic clock.
    pub time: u64,
    pub process: Process,
    pub kind: Kind,
    /// The function: `read`, `append`, `kill`, … See `is_name`.
    pub f: String,
    /// Argument of an invocation, result of a completion.
    pub value: Value,
    pub error: Option<String>,
}

/// Whether `text` matches `[a-z][a-z0-9_-]{0,63}`, and so is a valid EDN keyword.
fn is_name(text: &str) -> bool {
    let valid = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'_';
    (1..=64).contains(&text.len())
        && text.as_bytes()[0].is_ascii_lowercase()
        && text.bytes().all(valid)
}

fn read_lines(
    mut from: impl std::io::BufRead,
    parse: impl Fn(&str) -> Result<Op, String>,
) -> Result<History, String> {
    use std::io::{BufRead, Read};
    let mut ops = Vec::new();
    let mut buffer = Vec::new();
    for line in 1.. {
        buffer.clear();
        let bad = |reason: String| format!("line {line}: {reason}");
        let mut limited = from.by_ref().take(LINE_BYTES_MAX as u64 + 1);
        if limited.read_until(b'\n', &mut buffer).map_err(|e| bad(e.to_string()))? == 0 {
            break;
        }
        if buffer.len() > LINE_BYTES_MAX {
            return Err(bad(format!("longer than {LINE_BYTES_MAX} bytes")));
        }
        let text = std::str::from_utf8(&buffer).map_err(|e| bad(e.to_string()))?;
        if text.trim().is_empty() {
            continue;
        }
        if ops.len() == OPS_MAX {
            return Err(bad(format!("more than {OPS_MAX} operations")));
        }
        ops.push(parse(text.trim()).map_err(bad)?);
    }
    History::new(ops)
}

fn op_from_fields(all: Vec<(String, Value)>) -> Result<Op, String> {
    let mut fields = std::collections::BTreeMap::new();
    for (name, field) in all {
        if !["index", "time", "process", "type", "f", "value", "error"].contains(&&*name) {
            return Err(format!("unknown field {name:?}"));
        }
        if fields.insert(name.clone(), field).is_some() {
            return Err(format!("{name} occurs twice"));
        }
    }
    let mut take = |name: &str| fields.remove(name).ok_or_else(|| format!("{name} is missing"));
    let number = |name: &str, value: Value| match value {
        Value::Int(n) => {
            u64::try_from(n).map_err(|_| format!("{name} is {n}, it cannot be negative"))
        }
        other => Err(format!("{name} must be a number, not {}", other.kind())),
    };
    let keyword = |name: &str, value: Value| match value {
        Value::Keyword(word) => Ok(word),
        other => Err(format!("{name} must be a keyword, not {}", other.kind())),
    };
    Ok(Op {
        index: number("index", take("index")?)?,
        time: number("time", take("time")?)?,
        process: match take("process")? {
            process if process.is_keyword("nemesis") => Process::Nemesis,
            process => Process::Client(number("process", process)?),
        },
        kind: {
            let name = keyword("type", take("type")?)?;
            let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name);
            kind.ok_or_else(|| format!("unknown type :{name}"))?
        },
        f: keyword("f", take("f")?)?,
        value: take("value").unwrap_or_default(),
        error: match take("error").unwrap_or_default() {
            Value::Nil => None,
            Value::Text(text) => Some(text),
            other => return Err(format!("error must be text, not {}", other.kind())),
        },
    })
}

fn fields_of(op: &Op) -> Vec<(&'static str, Value)> {
    // Times of 2^63 ns are 292 years; `History::new` refuses more.
    let int = |n: u64| Value::Int(n as i64);
    let process = match op.process {
        Process::Client(n) => int(n),
        Process::Nemesis => Value::keyword("nemesis"),
    };
    let mut fields = vec![
        ("index", int(op.index)),
        ("time", int(op.time)),
        ("process", process),
        ("type", Value::keyword(op.kind.name())),
        ("f", Value::keyword(&op.f)),
        ("value", op.value.clone()),
    ];
    fields.extend(op.error.clone().map(|error| ("error", Value::Text(error))));
    fields
}
