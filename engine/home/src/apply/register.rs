//! Applies changes to the register of metadata disclosures.

use crate::apply::context::Context;
use crate::command::{RegisterStep, Reply};
use crate::register::register_tip;
use crate::rows::{self, KvResult};
use quorate_protocol::api::register::SignedDisclosure;
use quorate_protocol::peer::DisclosureSeen;

pub(super) fn step(cx: &mut Context<'_>, step: RegisterStep) -> KvResult<Reply> {
    match step {
        RegisterStep::Enter(signed) => enter(cx, &signed),
        RegisterStep::Witnessed(custodian, seen) => {
            let key = rows::register_seen_key(&custodian);
            let known: Option<DisclosureSeen> = rows::get(cx.kv, &key)?;
            if known.is_none_or(|k| k.number < seen.number) {
                rows::put(cx.kv, &key, &seen)?;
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
    let key = rows::disclosure_key(number);
    let there: Option<SignedDisclosure> = rows::get(cx.kv, &key)?;
    if there.is_some_and(|t| t.payload == signed.payload) {
        return Ok(Reply::Chained { number, hash, repeated: true });
    }
    let (have, last) = register_tip(cx.kv)?;
    if have.checked_add(1) != Some(number) || entry.previous != last {
        let why = format!("the register has {have} entries, and this is not the next one");
        return Ok(Reply::refused("behind", why, Some(have)));
    }
    rows::put(cx.kv, &key, signed)?;
    Ok(Reply::Chained { number, hash, repeated: false })
}
