//! Attaches signed statements to the log entries that first use them, for auditors.

use super::Draft;
use crate::state::retention::prune;
use crate::state::tables;
use quorate_authz::deletion::Mandate;
use quorate_authz::evidence;
use quorate_core::types::kv::{Kv, KvError};
use quorate_log::HexBytes;
use quorate_protocol::erasure::DELETION_EVIDENCE_MS;

impl Draft<'_> {
    /// Commits to `text`, the evidence for the statement that the entry names by `hash`.
    pub(super) fn attach(&mut self, hash: [u8; 32], text: String) {
        let field = self.randomness.evidence(hash, text);
        self.entry.evidence = Some(HexBytes(field.commitment()));
        self.disclosed_fields.push(field);
    }

    /// Attaches a deletion statement, unless a recent entry has it or its signature is invalid.
    ///
    /// The caller must append this entry, because later ones will refer to it.
    pub(super) fn attach_deletion(
        &mut self,
        kv: &mut dyn Kv,
        mandate: &Mandate,
    ) -> Result<(), KvError> {
        let (id, now_ms) = (mandate.id(), self.time_ms());
        let known_until_ms = tables::EVIDENCE.get(kv, id)?;
        if known_until_ms.is_some_and(|end_ms| now_ms < end_ms) {
            return Ok(());
        }
        // A copy with a false signature has the same hash, and must not take the true one's place.
        let Some(text) = evidence::of_deletion(mandate) else { return Ok(()) };
        self.attach(id.0, text);
        if let Some(end_ms) = known_until_ms {
            tables::EVIDENCE_AGE.delete(kv, (end_ms - DELETION_EVIDENCE_MS, id))?;
        }
        let oldest_ms = now_ms.saturating_sub(DELETION_EVIDENCE_MS);
        prune(kv, tables::EVIDENCE, tables::EVIDENCE_AGE, oldest_ms)?;
        tables::EVIDENCE_AGE.insert(kv, (now_ms, id))?;
        tables::EVIDENCE.put(kv, id, &(now_ms + DELETION_EVIDENCE_MS))
    }
}
