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

use crate::rows::{KvResult, table};
use quorate_core::types::kv::KvRead;
use quorate_core::types::{CustodianId, StatementHash};
use quorate_protocol::api::register::SignedDisclosure;
use quorate_protocol::peer::{DisclosureSeen, DisclosureTip};
use std::collections::BTreeMap;

pub const DISCLOSURES_READ_MAX: usize = 256;
const WITNESSES_READ_MAX: usize = 256;

/// Returns the number and hash of the newest entry.
pub fn register_tip(kv: &dyn KvRead) -> KvResult<(u64, StatementHash)> {
    let newest = table::DISCLOSURE.all().reverse().first(kv)?;
    Ok(newest.map(|(number, row)| (number, row.hash())).unwrap_or_default())
}

/// Entries after number `after`, in order, up to [`DISCLOSURES_READ_MAX`].
pub fn disclosures(kv: &dyn KvRead, after: u64) -> KvResult<Vec<SignedDisclosure>> {
    table::DISCLOSURE.all().after(after).values(kv, DISCLOSURES_READ_MAX)
}

/// Returns the hashes that custodians receive for entry `number`.
pub fn disclosure_tip(kv: &dyn KvRead, number: u64) -> KvResult<Option<DisclosureTip>> {
    let hash = |n: u64| -> KvResult<Option<[u8; 32]>> {
        let row = table::DISCLOSURE.get(kv, n)?;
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
    Ok(table::REGISTER_SEEN.all().rows(kv, WITNESSES_READ_MAX)?.into_iter().collect())
}
