//! Limits the storage that the accepted chat statements of one account take.

use crate::apply::Run;
use quorate_authz::budget::{STATEMENT_BUDGET, Spender, has_statement_budget};
use quorate_authz::chain::Source;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatPayload;
use quorate_core::types::WallMs;
use quorate_core::types::kv::KvError;

/// Tokens for the log entry and the rows that every statement has.
const BASE_TOKENS: usize = 3;
const TOKEN_BYTES: usize = 512;

impl Run<'_> {
    /// Charges a valid, new statement to its signer. Returns whether the budget allows it.
    pub(super) fn charge_statement(
        &mut self,
        (envelope, payload): (&Envelope, &ChatPayload),
        source: Source,
        now_ms: WallMs,
    ) -> Result<bool, KvError> {
        let (signer, added) = match payload {
            // Other custodians have charged it, and this one must catch up with them.
            _ if source == Source::Vouched => return Ok(true),
            ChatPayload::Statement(s) if !s.is_charged(envelope) => return Ok(true),
            ChatPayload::Statement(s) => (s.account, s.change.added().len()),
            ChatPayload::Genesis(g) => {
                // A home does not ask before a genesis, which must not use up the reserve.
                if source == Source::Client && !has_statement_budget(self.kv, g.creator, now_ms)? {
                    return Ok(false);
                }
                (g.creator, 0)
            }
        };
        let tokens =
            BASE_TOKENS + envelope.signatures.len() + envelope.payload.len() / TOKEN_BYTES + added;
        let spender = Spender::Account(signer);
        Ok(STATEMENT_BUDGET.spend_for(self.kv, &spender, now_ms, tokens as u64)?.is_ok())
    }
}
