//! Tells the owner of an account about its forks.

use quorate_client::accounts::registry::AccountViews;
use quorate_protocol::api::registry::AccountFork;
use serde::Serialize;
use std::collections::BTreeMap;

/// A statement of a fork, and the custodians that report it with this status.
#[derive(Serialize)]
pub(crate) struct ForkReport<'a> {
    #[serde(flatten)]
    statement: &'a AccountFork,
    custodians: Vec<&'a str>,
}

pub(crate) fn reports(views: &AccountViews) -> Vec<ForkReport<'_>> {
    let mut all = BTreeMap::<_, Vec<&str>>::new();
    for (custodian, account) in views {
        for statement in &account.fork {
            all.entry(statement).or_default().push(custodian);
        }
    }
    all.into_iter().map(|(statement, custodians)| ForkReport { statement, custodians }).collect()
}

pub(crate) fn is_disputed(views: &AccountViews) -> bool {
    views.values().flat_map(|account| &account.fork).any(AccountFork::is_disputed)
}

/// Returns lines to append to a command's output. Empty without a fork.
pub(crate) fn describe(views: &AccountViews) -> String {
    let mut lines = String::new();
    for ForkReport { statement, custodians } in reports(views) {
        lines += &format!("\n  {} at {}: {statement}", statement.status, custodians.join(", "));
    }
    if lines.is_empty() {
        return lines;
    }
    let next = match is_disputed(views) {
        true => {
            "Until it is settled, disputed new devices have no access.\n\
             Revoke a disputed device, or ask the officers of these custodians to run `quorate officer propose … settle-fork`."
        }
        false => "The fork is settled. Revoke every device that you do not know.",
    };
    format!(
        "\nThe account forked: custodians received changes that do not follow each other.{lines}\n{next}"
    )
}
