//! Limits the storage that the accepted chat statements of one account take.

use crate::apply::Run;
use quorate_authz::budget::{STATEMENT_BUDGET, Spender, has_statement_budget};
use quorate_authz::chain::Source;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatPayload;
use quorate_core::types::WallMs;
use quorate_core::types::kv::KvError;

/// The log entry and the rows that every statement has.
const BASE_BYTES: usize = 1728;
const SIGNATURE_BYTES: usize = 208;
/// The rows of one right, and the largest free statement that takes it away again.
const RIGHT_BYTES: usize = 3808;

impl Run<'_> {
    /// Charges a valid, new statement to its signer. Returns whether the budget allows it.
    pub(super) fn charge_statement(
        &mut self,
        (envelope, payload): (&Envelope, &ChatPayload),
        source: Source,
        now_ms: WallMs,
    ) -> Result<bool, KvError> {
        let (signer, rights) = match payload {
            // Other custodians have charged it, and this one must catch up with them.
            _ if source == Source::Held => return Ok(true),
            ChatPayload::Statement(s) if !s.is_charged() => return Ok(true),
            ChatPayload::Statement(s) => (s.account, s.change.rights_given()),
            ChatPayload::Genesis(g) => {
                // A home does not ask before a genesis, which must not use up the reserve.
                if source == Source::Client && !has_statement_budget(self.kv, g.creator, now_ms)? {
                    return Ok(false);
                }
                (g.creator, 1 + usize::from(g.public || g.kind.partner().is_some()))
            }
        };
        let signed = envelope.payload.len() + SIGNATURE_BYTES * envelope.signatures.len();
        // The chain has the statement, and the log has its evidence.
        let bytes = BASE_BYTES + 2 * signed + RIGHT_BYTES * rights;
        let spender = Spender::Account(signer);
        Ok(STATEMENT_BUDGET.spend_for(self.kv, &spender, now_ms, bytes as u64)?.is_ok())
    }
}
