//! The code of the [planted faults](quorate_core::planted) in the SDK.

use super::{Client, ClientError};
use quorate_core::planted::{Fault, planted};
use quorate_core::types::{ChatId, Dates};

/// Returns a client that signs the date which the home has named in a refusal.
pub(super) fn widened(
    client: &Client,
    chat: ChatId,
    error: Option<&ClientError>,
) -> Option<Client> {
    let ClientError::Problem(problem) = error? else { return None };
    let from = problem.date_ms.filter(|_| planted(Fault::GrantWidened))? / 1000;
    Some(client.with_old(&[chat], Dates { from, to: from + 86_400 }))
}
