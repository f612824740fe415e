//! Says whether an order's result is complete, and what helps against each of its gaps.

use super::text::chat_range;
use quorate_authz::officers::OrderScope;
use quorate_client::accounts::trust::RECEIVED_NEXT;
use quorate_client::exit::Exit;
use quorate_protocol::api::disclosure::Withheld;
use quorate_protocol::api::disclosure::gaps::{Gap, Gaps};
use quorate_review::counted;
use quorate_terminal::output::time;

pub(super) fn exit(gaps: &Gaps) -> Exit {
    if gaps.is_complete() { Exit::Ok } else { Exit::Partial }
}

/// Returns a line for each gap, and says what the order does not cover in the first place.
pub(super) fn lines(gaps: &Gaps, scope: &OrderScope) -> String {
    let mut text = chat_range(scope);
    text += "\n  Messages that were deleted, hidden or have expired are not included, unless a legal hold has preserved them.";
    for gap in gaps.list() {
        let verdict = if matches!(gap, Gap::RetiredKey { .. }) { "UNPROVEN" } else { "INCOMPLETE" };
        text += &format!("\n{verdict}: {}", describe(gap));
    }
    text
}

fn describe(gap: &Gap) -> String {
    match gap {
        Gap::Withheld { chat, why } => {
            format!("records or files of chat {chat} are withheld: {}", reason(*why))
        }
        Gap::PendingDeletion { chat, until_ms } => format!(
            "a pending deletion hides content of chat {chat}; to get it, ask the custodians for a legal hold before {}, and have the order executed again",
            time(*until_ms)
        ),
        Gap::HoldChanged { chat } => format!(
            "a legal hold of chat {chat} began or ended during the execution; have the order executed again"
        ),
        Gap::NotAtHome { chat } => {
            format!("the home does not have chat {chat}; it was deleted, or the home has lost it")
        }
        Gap::MissingFile { chat } => format!(
            "a message of chat {chat} names a file that this result lacks; it may be deleted or another account's, or it was uploaded outside the dates. An order for the chat with an earlier start gets it, if it exists"
        ),
        Gap::ImportedLater { chat } => format!(
            "chat {chat} may have messages of these dates that were imported later; they count under the day of their import, so an order for that day gets them"
        ),
        Gap::Restored { home, at_ms } => format!(
            "home {home} was restored or taken over at {}, and may have lost content of these dates; ask its operator for the report of the restore",
            time(*at_ms)
        ),
        Gap::RolledBack { home, at_ms } => format!(
            "at {}, custodians showed that home {home} had gone back to older data, so it may have lost content of these dates; ask its operator which disks or snapshots were put back",
            time(*at_ms)
        ),
        Gap::UnknownChat { chat } => format!("the custodians know no chat {chat}; check the id"),
        Gap::DisputedChat { chat } => format!(
            "too few custodians list chat {chat} under this order; a new order that names the chat gets it"
        ),
        Gap::NoChatOfAccounts => {
            "the custodians find no chat through the order's accounts; check their ids and the dates"
                .into()
        }
        Gap::ForgottenMemberships { before_ms } => format!(
            "the custodians may have forgotten chats that the accounts left before {}; an order that names such a chat gets it",
            time(*before_ms)
        ),
        Gap::Undelivered { home, chats } => format!(
            "home {home} has yet to deliver {}{}\n  next: ask its operator to run `quorate order execute --home {home}`, and open all results together",
            counted(chats.len(), "chat"),
            String::from_iter(chats.iter().map(|chat| format!("\n  {chat}")))
        ),
        Gap::RetiredKey { company } => format!(
            "{company} signed with a key that is retired, so its thief could have forged this result\n  next: {RECEIVED_NEXT}; otherwise have the order executed again"
        ),
    }
}

fn reason(why: Withheld) -> &'static str {
    match why {
        Withheld::Damaged => {
            "they are damaged at the home; ask its operator to repair that, and have the order executed again"
        }
        Withheld::Destroyed => "too many custodians destroyed their share",
        Withheld::EditedLater => {
            "edited after the order's dates; an order with a later end gets the present version"
        }
        Withheld::Lost => "the home was restored from a backup in which they are damaged",
        Withheld::NotReleasedByHolders => {
            "a legal hold has preserved them; the custodians with that hold must approve the order, and be neither down nor frozen"
        }
        Withheld::OutsideThere => {
            "the custodians' records place them outside the order's dates or accounts; if a custodian got its share late, an order with a later end gets them"
        }
        Withheld::UnconfirmedDevice => {
            "a program wrote them for the account, or a device that too few custodians confirm; an order that names the chat gets them"
        }
    }
}
