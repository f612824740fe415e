//! Validates and stores deletion statements. Nothing is erased here.

use crate::apply::context::Context;
use crate::command::{RecordDeletion, Reply};
use crate::limits::DELETIONS_MAX;
use crate::read;
use crate::rows::{self, DeletionRow, KvResult};
use quorate_authz::deletion::{Deletion, DeletionScope, Mandate, MandateContext, MandateRefusal};
use quorate_authz::identity::device_id;
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::types::EpochNo;
use std::collections::BTreeSet;

pub(super) fn record(cx: &mut Context<'_>, c: &RecordDeletion) -> KvResult<Reply> {
    let mandate = match Mandate::read(&c.statement) {
        Ok(mandate) => mandate,
        Err(why) => return Ok(Reply::refused(why.code(), why.text(), None)),
    };
    let d = mandate.deletion();
    if cx.chat(&d.chat)?.is_none() {
        return Ok(Reply::NotFound);
    }
    let key = rows::deletion_key(&d.chat, &mandate.id());
    if let Some(row) = rows::get::<DeletionRow>(cx.kv, &key)? {
        return Ok(Reply::DeletionRecorded { at_ms: row.at_ms, repeated: true });
    }
    let confirmed = d.account == c.account && d.device == device_id(&c.device);
    let device = if confirmed {
        DeviceStanding::Live { public: c.device.0 }
    } else {
        DeviceStanding::Unknown
    };
    let shown = MandateContext { deployment: &c.deployment, home: &c.home, device, now_ms: cx.now };
    let member = read::member(cx.kv, &d.chat, &d.account)?;
    let standing = member.map_or(MemberStanding::NotMember, |m| MemberStanding::Member {
        role: m.role,
        from_epoch: m.from_epoch,
    });
    let check_epoch = |epoch: &EpochNo| mandate.decide_key(standing, &d.chat, *epoch);
    if let Err(why) = mandate.decide(&shown).and_then(|_| d.epochs.iter().try_for_each(check_epoch))
    {
        return Ok(Reply::refused(why.code(), why.text(), None));
    }
    if let Some(reply) = check_records(cx, d)? {
        return Ok(reply);
    }
    let count_key = rows::deletions_key(&d.chat);
    let count: u32 = rows::get(cx.kv, &count_key)?.unwrap_or(0);
    if count >= DELETIONS_MAX {
        let why = format!("this chat has {DELETIONS_MAX} pending deletions; sign this one later");
        return Ok(Reply::refused("deletions", why, None));
    }
    let row = DeletionRow { statement: c.statement.clone(), at_ms: cx.now };
    rows::put(cx.kv, &key, &row)?;
    rows::put(cx.kv, &count_key, &(count + 1))?;
    Ok(Reply::DeletionRecorded { at_ms: row.at_ms, repeated: false })
}

/// Returns a refusal if a named record is missing, the statement's epochs differ from the records',
/// or a record that is claimed as the account's own is not.
fn check_records(cx: &Context<'_>, d: &Deletion) -> KvResult<Option<Reply>> {
    let mut epochs: BTreeSet<EpochNo> = BTreeSet::new();
    for message in &d.messages {
        let Some(row) = read::record(cx.kv, &d.chat, *message)? else {
            return Ok(Some(Reply::NotFound));
        };
        if d.whose == DeletionScope::Own && row.account != d.account {
            let why = format!(
                "message {message} is not the account's own; an admin may delete it with `whose` anyone"
            );
            return Ok(Some(Reply::refused(MandateRefusal::RoleMissing.code(), why, None)));
        }
        epochs.insert(row.epoch);
    }
    if !epochs.iter().eq(&d.epochs) {
        let why = format!(
            "the messages are in key epochs {epochs:?}, but the statement names {:?}; sign it again",
            d.epochs
        );
        return Ok(Some(Reply::refused("epochs", why, None)));
    }
    Ok(None)
}
