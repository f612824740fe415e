//! Decides which statements a home takes from custodians, and lists those of a device.

use crate::deletion::pending::pending_deletion;
use crate::limits::STATEMENTS_BYTES_MAX;
use crate::rows::{KvResult, table};
use quorate_authz::chain::{Deciders, STATEMENT_AGE_MS_MAX};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountPayload;
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{AccountId, CustodianId, DeviceId, WallMs};
use quorate_protocol::api::DeviceChanges;
use quorate_protocol::api::registry::Statement;
use quorate_protocol::peer::Vouched;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Numbers that one command adopts.
pub const ADOPTED_MAX: usize = 256;
/// Statements in one page of a device's changes.
const CHANGES_PER_PAGE: usize = 64;

/// Returns the chat statements that a home which is behind may append, in the order to try.
///
/// Each list in `shown` begins at the same number, and has verified vouchers. One custodian's copy
/// is enough if a quorum has vouched, because only this home can have collected those vouchers.
/// Otherwise a liar could deny a statement, and so split the custodian that has it from the others.
pub fn adoptable(policy: &Policy, shown: &BTreeMap<CustodianId, Vec<Vouched>>) -> Vec<Vouched> {
    let deciders = Deciders { present: vec![policy.clone()], sources: Vec::new() };
    let (mut adopted, mut bytes) = (Vec::new(), 0);
    for n in 0..ADOPTED_MAX {
        let copies = || shown.iter().filter_map(|(id, list)| Some((id, list.get(n)?)));
        let mut valid = Vec::new();
        for (_, copy) in copies() {
            let equal = copies().filter(|(_, other)| other.envelope == copy.envelope);
            let holders = BTreeSet::from_iter(equal.map(|(id, _)| id.clone()));
            let signed = copy.vouched_by();
            if deciders.is_blocking(&holders) || deciders.is_quorum(&(&holders | &signed)) {
                valid.push((Reverse((holders.len(), signed.len())), copy));
            }
        }
        valid.sort_by_key(|(support, _)| *support);
        valid.dedup_by(|(_, a), (_, b)| a.envelope == b.envelope);
        for (_, copy) in valid {
            bytes += copy.envelope.payload.len();
            adopted.push(copy.clone());
        }
        if bytes > STATEMENTS_BYTES_MAX {
            break;
        }
    }
    adopted
}

/// Whether the vouchers of a numbered account statement still count at custodians.
pub fn is_deliverable(statement: &Envelope, now_ms: WallMs) -> bool {
    matches!(statement.read("account statement"), Ok(AccountPayload::Statement(s))
        if now_ms <= s.at_ms.saturating_add(STATEMENT_AGE_MS_MAX))
}

/// Keeps those of a custodian's account statements, in order, that lead to `newest` by hash.
pub fn ancestors(newest: &Envelope, shown: Vec<Envelope>) -> Vec<Envelope> {
    let previous = |statement: &Envelope| match statement.read("account statement") {
        Ok(AccountPayload::Statement(s)) => Some(s.previous.0),
        _ => None,
    };
    let (mut wanted, mut line) = (previous(newest), Vec::new());
    for statement in shown.into_iter().rev() {
        if wanted == Some(statement.hash()) {
            wanted = previous(&statement);
            line.push(statement);
        }
    }
    line.reverse();
    line
}

/// Whether the number of an account's `newest` statement may go to another one.
///
/// `informed` are the custodians that answered its delivery, and vouched for the other afterwards.
/// Any other custodian may still get both.
pub fn is_replaceable(
    policy: &Policy,
    newest: &Envelope,
    informed: &BTreeSet<CustodianId>,
    now_ms: WallMs,
) -> bool {
    !is_deliverable(newest, now_ms) || policy.satisfied_by(informed)
}

/// Returns a page of what a device has signed in this shard's chats, and advances `cursor`.
pub fn changes_of(
    kv: &dyn KvRead,
    signer: (AccountId, DeviceId),
    cursor: &mut Vec<u8>,
) -> KvResult<DeviceChanges> {
    let mut page = DeviceChanges::default();
    for key in table::SIGNED.under(signer).after_stored(cursor).keys(kv, CHANGES_PER_PAGE)? {
        let (.., chat, number, hash) = key;
        if number == 0 {
            let found = pending_deletion(kv, &chat, hash)?;
            page.pending_deletions.extend(found.map(|(m, _)| Statement::from(m.envelope())));
        } else {
            let found = table::STATEMENT.get(kv, (chat, number))?;
            page.statements.extend(found.map(|row| Statement::from(&row.envelope)));
        }
        *cursor = table::SIGNED.key(key);
    }
    Ok(page)
}
