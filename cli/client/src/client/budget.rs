//! Decides how long a request waits for an exhausted release budget.

use super::ClientError;
use quorate_protocol::code::ErrorCode;

const WAIT_MS_MIN: u64 = 1_000;
/// An hour refills more keys than the concurrent requests of an export need.
const WAIT_MS_MAX: u64 = 60 * 60 * 1000;

/// Returns the wait that follows one of `last_ms`; `None` if no budget caused the error.
///
/// The home's `retry_ms` suffices for one key. A page can need hundreds before the first lease ends,
/// so the wait doubles.
pub(super) fn next_wait_ms(error: &ClientError, last_ms: u64) -> Option<u64> {
    let ClientError::Problem(p) = error else { return None };
    matches!(p.code, ErrorCode::AccountBudget | ErrorCode::CustodianBudget)
        .then(|| p.retry_ms.unwrap_or(0).max(2 * last_ms).clamp(WAIT_MS_MIN, WAIT_MS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Outcome;

    #[test]
    fn the_wait_for_a_budget_doubles_up_to_an_hour() {
        let wait = |code: &str, last_ms| {
            let problem = serde_json::json!({
                "type": "", "title": "", "status": 429, "code": code, "detail": "", "next_step": "",
                "retry_ms": 3_516, "outcome": Outcome::NotDone, "request": "",
            });
            next_wait_ms(&ClientError::Problem(serde_json::from_value(problem).unwrap()), last_ms)
        };
        assert_eq!(wait("account_budget", 0), Some(3_516));
        assert_eq!(wait("account_budget", 3_516), Some(7_032));
        assert_eq!(wait("custodian_budget", WAIT_MS_MAX), Some(WAIT_MS_MAX));
        assert_eq!(wait("unavailable", 0), None);
    }
}
