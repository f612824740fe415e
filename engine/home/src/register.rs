//! Reads the home's register of metadata disclosures.
//!
//! Disclosing who wrote when needs no key, so it would otherwise appear in no custodian's log.
//!
//! ```text
//!  operator ─▶ Disclosure (number, hash of the one before) ─signed by a node─▶ Enter ─▶ row, for ever
//!                                                                               │ hashes alone
//!                           custodians' logs ◀── each entry, in order ◀─────────┘ ─▶ Witnessed
//! ```
//!
//! The entries form a hash chain that custodians record, so nobody can change or remove one
//! unnoticed. The register cannot prove that every disclosure was entered.

use crate::rows::{self, KvResult, table, tail};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, StatementHash};
use quorate_protocol::api::register::SignedDisclosure;
use quorate_protocol::peer::{DisclosureSeen, DisclosureTip};
use std::collections::BTreeMap;

pub const DISCLOSURES_READ_MAX: usize = 256;
const WITNESSES_READ_MAX: usize = 256;

/// Returns the number and hash of the newest entry.
pub fn register_tip(kv: &dyn KvRead) -> KvResult<(u64, StatementHash)> {
    let found = kv.scan(&[table::DISCLOSURE], &[table::DISCLOSURE + 1], 1, true)?;
    let Some((key, value)) = found.first() else {
        return Ok((0, StatementHash::default()));
    };
    let row: SignedDisclosure = rows::decode(key, value)?;
    Ok((u64::from_be_bytes(tail(key, 1)?), row.hash()))
}

/// Entries after number `after`, in order, up to [`DISCLOSURES_READ_MAX`].
pub fn disclosures(kv: &dyn KvRead, after: u64) -> KvResult<Vec<SignedDisclosure>> {
    let after = after.to_be_bytes();
    rows::scan(kv, &[table::DISCLOSURE], Some(&after), DISCLOSURES_READ_MAX, rows::decode)
}

/// Returns the hashes that custodians receive for entry `number`.
pub fn disclosure_head(kv: &dyn KvRead, number: u64) -> KvResult<Option<DisclosureTip>> {
    let hash = |n: u64| -> KvResult<Option<[u8; 32]>> {
        let row = rows::get::<SignedDisclosure>(kv, &rows::disclosure_key(n))?;
        Ok(row.map(|r| r.hash().0))
    };
    let previous = match number.checked_sub(1) {
        None => return Ok(None),
        Some(0) => Some([0; 32]),
        Some(before) => hash(before)?,
    };
    let hashes = previous.zip(hash(number)?);
    Ok(hashes.map(|(previous, hash)| DisclosureTip { number, previous, hash }))
}

/// Returns the newest entry that each custodian has logged.
pub fn register_seen(kv: &dyn KvRead) -> KvResult<BTreeMap<CustodianId, DisclosureSeen>> {
    let seen = rows::scan(kv, &[table::REGISTER_SEEN], None, WITNESSES_READ_MAX, |key, value| {
        let name = std::str::from_utf8(key.get(1..).unwrap_or_default()).ok();
        let name = name.and_then(|n| CustodianId::new(n).ok());
        let name = name.ok_or_else(|| KvError("a stored custodian name is malformed".into()))?;
        Ok((name, rows::decode(key, value)?))
    })?;
    Ok(seen.into_iter().collect())
}
