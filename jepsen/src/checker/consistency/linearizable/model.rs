//! Translates the operations of three workloads into calls on a register.

use super::Interner;
use super::search::Call;
use crate::history::{Kind, Operation, Value};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Model {
    Register,
    Members,
    Custody,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RegisterKey<'a>(&'a [Value]);

impl fmt::Display for RegisterKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self.0.iter().map(Value::to_string).collect();
        f.write_str(&parts.join(" "))
    }
}

static NIL: Value = Value::Nil;
static TRUE: Value = Value::Bool(true);
static FALSE: Value = Value::Bool(false);
// A share's three states.
static ABSENT: Value = Value::Int(0);
static STORED: Value = Value::Int(1);
static SHREDDED: Value = Value::Int(2);

pub(super) fn initial(model: Model) -> &'static Value {
    match model {
        Model::Register => &NIL,
        Model::Members => &FALSE,
        Model::Custody => &ABSENT,
    }
}

fn parts(value: &Value, count: usize) -> Result<&[Value], String> {
    let all = value.as_list().filter(|all| all.len() >= count);
    all.ok_or_else(|| format!("{value} is not a list of {count}"))
}

/// Returns `None` for an operation that constrains nothing, such as an unanswered read.
pub(super) fn call<'a>(
    model: Model,
    op: &Operation<'a>,
    values: &mut Interner<'a>,
) -> Result<Option<(RegisterKey<'a>, Call)>, String> {
    let (f, asked) = (op.invoked.f.as_str(), &op.invoked.value);
    let answer = op.completed.filter(|c| c.kind == Kind::Ok).map(|c| &c.value);
    let key = match model {
        Model::Register => &parts(asked, 2)?[..1],
        Model::Members => &parts(asked, 2)?[..2],
        Model::Custody => std::slice::from_ref(asked),
    };
    let call = match (model, f, answer) {
        (_, "read" | "release", None) => return Ok(None),
        (Model::Register, "read", Some(answer)) => Call::Read(values.number(&parts(answer, 2)?[1])),
        (Model::Register, "write", _) => Call::Write(values.number(&parts(asked, 2)?[1])),
        (Model::Register, "cas", _) => {
            let both = parts(&parts(asked, 2)?[1], 2)?;
            Call::Cas(values.number(&both[0]), values.number(&both[1]))
        }
        (Model::Members, "add-member", _) => Call::Write(values.number(&TRUE)),
        (Model::Members, "remove-member", _) => Call::Write(values.number(&FALSE)),
        (Model::Members, "read", Some(answer)) => match &parts(answer, 3)?[2] {
            seen @ Value::Bool(_) => Call::Read(values.number(seen)),
            other => return Err(format!("expected true or false, not {other}")),
        },
        (Model::Custody, "store", _) => {
            Call::WriteUnless { to: values.number(&STORED), unless: values.number(&SHREDDED) }
        }
        (Model::Custody, "shred", _) => Call::Write(values.number(&SHREDDED)),
        (Model::Custody, "release", Some(answer)) => {
            Call::Read(values.number(released(answer, asked)?))
        }
        _ => return Err(format!("{model:?} has no :{f}")),
    };
    Ok(Some((RegisterKey(key), call)))
}

/// Returns the state of the share that a release's answer implies.
fn released(answer: &Value, asked: &Value) -> Result<&'static Value, String> {
    match answer.as_list() {
        _ if answer == asked => Ok(&STORED),
        Some([key, word]) if key == asked && word.is_keyword("gone") => Ok(&SHREDDED),
        Some([key, word]) if key == asked && word.is_keyword("absent") => Ok(&ABSENT),
        _ => Err(format!("{answer} does not answer a release of {asked}")),
    }
}
