//! Decides what the node of a restore drill may ask for.
//!
//! A drill proves a backup by decrypting it, so it needs real shares, but it must not take over.
//! Its node therefore has a certificate with a role of its own, whose requests are refused by
//! default. A signed token beside a home's certificate would not do: before the first takeover, the
//! node could leave the token out and act as the home.

use crate::consensus::{RequestResult, invalid};
use quorate_protocol::peer::{CustodianRequest, Reason, ReleaseRequest, ReshareRequest};

/// Refuses a drill all but reading, and marks its releases.
///
/// `is_drill` comes from the certificate, so a caller can neither leave the mark out nor add it.
pub(super) fn admit(request: CustodianRequest, is_drill: bool) -> RequestResult<CustodianRequest> {
    use CustodianRequest as R;
    match request {
        R::Release(r) if r.reason == Reason::RestoreDrill => {
            Err(invalid("only a custodian marks a release as one for a restore drill"))
        }
        _ if !is_drill => Ok(request),
        R::Release(r) if r.reason == Reason::Read => {
            Ok(R::Release(ReleaseRequest { reason: Reason::RestoreDrill, ..r }))
        }
        R::Feed { .. }
        | R::Programs
        | R::Lookup(_)
        | R::Inventory(_)
        | R::HeldChats { .. }
        | R::KeptDeletions { .. } => Ok(request),
        R::Reshare(ref step) if matches!(**step, ReshareRequest::Holdings(_)) => Ok(request),
        _ => Err(invalid("the caller has the certificate of a restore drill, which may only read")),
    }
}
