//! Applies changes to the register of metadata disclosures.

use crate::apply::context::Context;
use crate::command::{RegisterStep, Reply};
use crate::register::register_tip;
use crate::rows::{KvResult, table};
use quorate_protocol::api::register::SignedDisclosure;
use quorate_protocol::code::StatementCode;
use quorate_protocol::peer::DisclosureSeen;

pub(super) fn step(cx: &mut Context<'_>, step: RegisterStep) -> KvResult<Reply> {
    match step {
        RegisterStep::Enter(signed) => enter(cx, &signed),
        RegisterStep::Witnessed(custodian, seen) => {
            let known: Option<DisclosureSeen> = table::REGISTER_SEEN.get(cx.kv, &custodian)?;
            if known.is_none_or(|k| k.number < seen.number) {
                table::REGISTER_SEEN.put(cx.kv, &custodian, &seen)?;
            }
            Ok(Reply::Done)
        }
    }
}

fn enter(cx: &mut Context<'_>, signed: &SignedDisclosure) -> KvResult<Reply> {
    let entry = match signed.read() {
        Ok(entry) => entry,
        Err(why) => return Ok(Reply::invalid(format!("invalid disclosure: {why}"))),
    };
    let (number, hash) = (entry.number, signed.hash());
    let there: Option<SignedDisclosure> = table::DISCLOSURE.get(cx.kv, number)?;
    if there.is_some_and(|t| t.payload == signed.payload) {
        return Ok(Reply::Chained { number, hash, repeated: true });
    }
    let (have, last) = register_tip(cx.kv)?;
    if have.checked_add(1) != Some(number) || entry.previous != last {
        let why = format!("the register has {have} entries, and this is not the next one");
        return Ok(Reply::refused(StatementCode::Behind, why, Some(have)));
    }
    table::DISCLOSURE.put(cx.kv, number, signed)?;
    Ok(Reply::Chained { number, hash, repeated: false })
}
