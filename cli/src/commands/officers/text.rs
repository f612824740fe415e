//! Statements of officers in words, to be read before they are signed.

use super::statements::wrong;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    Action, Bootstrap, CharterRevision, ErasureScope, Floor, Order, OrderScope, Statement, Subject,
    ThawScope, Verdict, Waits,
};
use quorate_client::exit::Failure;
use quorate_core::policy::Policy;
use quorate_core::types::{OfficerId, PolicyId, Structure};
use quorate_protocol::api::officers::{OfficersView, ProposalView};
use quorate_terminal::output::time;

/// An officer's name, if `view` has it; else the beginning of the id.
pub(crate) fn name_of(view: &OfficersView, id: &str) -> String {
    let mut all = view.roster.iter().flat_map(|r| &r.officers);
    let found = all.find(|o| o.id == id);
    found.map_or_else(|| id.get(..16).unwrap_or(id).to_owned(), |o| o.name.clone())
}

/// Describes a proposal and the votes on it.
pub(crate) fn describe_proposal(
    proposal: &ProposalView,
    view: &OfficersView,
) -> Result<String, Failure> {
    let names =
        |ids: &[String]| ids.iter().map(|id| name_of(view, id)).collect::<Vec<_>>().join(", ");
    let mut text = describe(&Envelope::from(&proposal.statement), Some(view))?;
    text += &format!("\n  approved by {}", names(&proposal.approvals));
    if !proposal.rejections.is_empty() {
        text += &format!("\n  rejected by {}", names(&proposal.rejections));
    }
    Ok(text)
}

pub(crate) fn verdict(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Approve => "Approve",
        Verdict::Reject => "Reject",
        Verdict::Withdraw => "Withdraw",
    }
}

/// Describes a statement, which may lack signatures.
pub(crate) fn describe(
    envelope: &Envelope,
    view: Option<&OfficersView>,
) -> Result<String, Failure> {
    let statement: Statement = envelope
        .read_unsigned("officers' statement")
        .map_err(|e| wrong(format!("this is not a statement of officers: {e}")))?;
    let name = |id: &OfficerId| match view {
        Some(view) => name_of(view, &id.to_string()),
        None => id.to_string(),
    };
    Ok(match statement {
        Statement::Bootstrap(b) => bootstrap(&b),
        Statement::Proposal(p) => format!(
            "Officers of {}: {}\n  reason: {}\n  proposed{} at {}, to be decided before {}",
            p.custodian,
            action(&p.act, &name)?,
            p.reason,
            p.by.map(|by| format!(" by {}", name(&by))).unwrap_or_default(),
            time(p.signed_ms),
            time(p.expires_ms)
        ),
        Statement::Decision(d) => {
            let subject = match &d.subject {
                Subject::Proposal(id) => format!("proposal {id}"),
                Subject::Order(id) => format!("order {id}"),
            };
            let (verdict, officer) = (verdict(d.verdict), name(&d.officer));
            format!(
                "{verdict} {subject} at {}, as officer {officer}\n  reason: {}",
                d.custodian, d.reason
            )
        }
        Statement::Order(o) => order(&o),
    })
}

fn bootstrap(b: &Bootstrap) -> String {
    let which = if b.recovery.is_some() { "New" } else { "First" };
    let mut lines =
        vec![format!("{which} officers of {}, of whom {} must agree:", b.custodian, b.quorum)];
    lines.extend(
        b.officers.iter().map(|o| format!("{} {}", o.public.id(), o.name.replace('\n', " "))),
    );
    lines.extend(b.floor.iter().map(floor).chain(b.waits.iter().map(waits)));
    lines.extend(b.recovery.map(|r| {
        let (until, hash) = (time(r.expires_ms), hex::encode(b.hash()));
        format!("they replace the current officers WITHOUT their quorum; valid until {until}; hash {hash}")
    }));
    lines.join("\n  ")
}

pub(crate) fn order(order: &Order) -> String {
    let Order { issuer, legal_basis, document_hash, reason, recipient, .. } = order;
    let (from, to) = (time(order.scope.from_ms), time(order.scope.to_ms));
    let mut out = format!(
        "Disclosure order\n  issuer: {issuer}\n  legal basis: {legal_basis}\n  document: BLAKE3 {document_hash}\n  reason: {reason}\n  records from {from} to {to}"
    );
    let country = order.country.as_deref().unwrap_or("not stated");
    let kind = order.basis_kind.map_or("not stated".into(), |kind| kind.to_string());
    out += &format!("\n  published in reports: country {country}, kind of legal basis {kind}");
    for chat in &order.scope.chats {
        out += &format!("\n  chat {chat}: messages of all members");
    }
    for account in &order.scope.accounts {
        out += &format!(
            "\n  account {account}: its messages, in every chat where it is or was a member"
        );
    }
    out += &chat_range(&order.scope);
    let (by, expires) = (order.submitted_by.id(), time(order.expires_ms));
    out + &format!(
        "\n  submitted by {by}\n  expires {expires}\n  results encrypted for {recipient}"
    )
}

/// Returns a line about the order's range of chats, if it has one.
pub(super) fn chat_range(scope: &OrderScope) -> String {
    let line = |(first, last)| {
        format!(
            "\n  of the accounts' chats, the order covers ONLY those with ids from {first} through {last}"
        )
    };
    scope.chat_range.map(line).unwrap_or_default()
}

fn floor(floor: &Floor) -> String {
    let Floor { threshold, entities, blocs } = floor;
    format!(
        "raise the minimum of policies to {threshold} custodians, {entities} legal entities and {blocs} failure domains, for good"
    )
}

fn waits(waits: &Waits) -> String {
    let orders =
        waits.cool_off_ms.map(|ms| format!("approved orders wait {} minutes", ms / 60_000));
    let recoveries =
        waits.recovery_ms.map(|ms| format!("new recoveries wait {} hours", ms / 3_600_000));
    orders.into_iter().chain(recoveries).collect::<Vec<_>>().join("; ")
}

fn action(act: &Action, name: &dyn Fn(&OfficerId) -> String) -> Result<String, Failure> {
    Ok(match act {
        Action::AddOfficer { officer } => {
            format!("add officer {} (key {})", officer.name, officer.public)
        }
        Action::RemoveOfficer { officer } => format!("remove officer {}", name(officer)),
        Action::ReplaceKey { officer, public } => {
            format!("replace the key of officer {} with {public}", name(officer))
        }
        Action::Leave => "end this custodian's log, and never store a share again".into(),
        Action::DeclareBundlesLost { first, last } => format!(
            "give up those of the archived bundles {first} to {last} that cannot be read. Warning: an operator who has destroyed evidence would ask for this, too"
        ),
        Action::EndKeys { period } => {
            format!("end key period {period}, and serve nobody until the keys are renewed")
        }
        Action::SetTimeBack { from_ms } => {
            format!("set the log's time back from {} to that of its witnesses", time(*from_ms))
        }
        Action::SetQuorum { quorum } => format!("require {quorum} officers to agree"),
        Action::RaiseFloor { floor: to } => floor(to),
        Action::SetWitnesses { witnesses: None } => {
            "require cosignatures of more than half of the other custodians".into()
        }
        Action::SetWitnesses { witnesses: Some(n) } => format!(
            "require cosignatures of {n} of the other custodians. Warning: unless that is more than half of them, two different logs could both be cosigned"
        ),
        Action::SetWaits { waits: to } => waits(to),
        act @ (Action::ApprovePolicy { canonical, members }
        | Action::ApproveMove { canonical, members, .. }) => {
            let bytes = hex::decode(canonical).map_err(wrong)?;
            let policy = Policy::from_canonical(&bytes).map_err(wrong)?;
            let tree = structure(policy.structure());
            let mut out = format!("accept keys split under policy {}: {tree}", policy.id());
            if let Action::ApproveMove { from, .. } = act {
                out += &format!("\n    for 90 days, let all keys of policy {from} move to it");
                out +=
                    "\n    meanwhile, freezes that block that policy also bind the new custodians";
            }
            for (id, d) in members {
                let blocs: Vec<_> = d.blocs.iter().map(ToString::to_string).collect();
                let blocs = if blocs.is_empty() { "none".into() } else { blocs.join(", ") };
                out += &format!("\n    {id}: of {}, failure domains: {blocs}", d.entity);
            }
            out
        }
        Action::DeclareLost { policy, custodians } if custodians.is_empty() => {
            format!("withdraw the declaration of lost custodians of {}", policies(policy.as_ref()))
        }
        Action::DeclareLost { policy, custodians } => format!(
            "declare {} lost: for 90 days, they stop counting as witnesses if custodians that satisfy the policy agree, and keys of {} can move without them. Warning: fewer lying custodians, perhaps only one, can then ruin these keys",
            Vec::from_iter(custodians.iter().map(ToString::to_string)).join(", "),
            policies(policy.as_ref())
        ),
        Action::AcceptCharter(accepted) => revision(accepted)?,
        Action::Thaw { scope: ThawScope::All } => "end the freeze of everything".into(),
        Action::Thaw { scope: ThawScope::Chat(chat) } => format!("end the freeze of chat {chat}"),
        Action::Hold { chat } => format!(
            "keep the shares of chat {chat} for 90 days, even if its members delete messages"
        ),
        Action::EndHold { chat } => format!("end the legal hold of chat {chat}"),
        Action::CancelErasures { scope: ErasureScope::Home(home) } => {
            format!("cancel all pending erasures of home {home}, and keep these shares")
        }
        Action::CancelErasures { scope: ErasureScope::Chat(chat) } => {
            format!("cancel the pending erasures in chat {chat}, and keep these shares")
        }
        Action::SetErasureBudget { home, budget } => {
            format!("set the budget for erasures of home {home} to {budget}")
        }
        Action::SetReleaseBudget { keys_per_hour } => format!(
            "release up to {keys_per_hour} keys an hour to each home, and a quarter of that to one node"
        ),
        Action::RaiseAccountBudget { account, keys_per_hour, until_ms } => format!(
            "release {keys_per_hour} more keys an hour to account {account}, until {}. Warning: a thief of any of its devices can then read that much faster",
            time(*until_ms)
        ),
        Action::AllowExport { account, device, keys, until_ms } => format!(
            "let device {device} of account {account} read {keys} more keys, once, until {}. Warning: a thief of the device would ask for this, too",
            time(*until_ms)
        ),
        Action::WithdrawBudget { account: Some(account) } => {
            format!("withdraw the extra release budgets of account {account}")
        }
        Action::WithdrawBudget { account: None } => {
            "lower the overall release budget to its default, if it is higher".into()
        }
        Action::Shred { keys } => {
            let keys = keys.iter().map(|k| format!("\n    chat {} key {}", k.chat, k.key));
            format!("destroy these shares for good:{}", keys.collect::<String>())
        }
        Action::AdmitAuditor { auditor } => {
            let (who, until, key) = (&auditor.name, time(auditor.expires_ms), auditor.public);
            format!(
                "let auditor {who} read the log's entries and disclosed fields until {until} (key {key})"
            )
        }
        Action::DismissAuditor { auditor } => {
            format!("stop auditor {auditor} from reading the log")
        }
        Action::AcceptCheckpoint { checkpoint } => format!(
            "accept the log of {} at {} entries with root {}, although other custodians cosigned more: a part of it was lost",
            checkpoint.log, checkpoint.size, checkpoint.root
        ),
        Action::ApproveHome { home, entity, ca } => {
            format!(
                "store and release shares for home {home} of {entity}, with certificates of CA {ca}"
            )
        }
        Action::ApproveNode { node, key } => {
            format!("give all keys of this custodian to node {node}, whose transfer key is {key}")
        }
        Action::ApproveSlot { slot, keys } if keys.is_empty() => {
            format!("let operators remove key slot {slot}")
        }
        Action::ApproveSlot { slot, keys } => {
            let keys = String::from_iter(keys.iter().map(|key| format!("\n    {key}")));
            format!("let key slot {slot} unlock all keys of this custodian; its fingerprint:{keys}")
        }
        Action::EndorseOfficers { appointment } => {
            format!("endorse this statement\n  {}", bootstrap(appointment))
        }
        Action::SettleChat(branch) => {
            let kept: Vec<_> = branch.keep.iter().map(|hash| format!("\n  {hash}")).collect();
            let (chat, from, kept) = (branch.chat, branch.from, kept.concat());
            format!(
                "settle chat {chat}: from number {from}, keep these statements and discard conflicting ones{kept}"
            )
        }
        Action::SettleFork { account, discard } => {
            let hashes: Vec<_> = discard.iter().map(|hash| format!("\n  except {hash}")).collect();
            format!(
                "settle the fork of account {account}: keep its disputed statements{}",
                hashes.concat()
            )
        }
        Action::WithdrawHome { home } => format!("stop serving home {home}"),
        Action::ApproveAuthority { record } => format!(
            "accept accounts that identity authority {} of {} vouches for (identity key {})",
            record.id, record.entity, record.identity_key
        ),
        Action::WithdrawAuthority { authority } => {
            format!("stop accepting signatures of identity authority {authority}")
        }
        Action::ApproveCustodians { custodians } => {
            let all = custodians.iter();
            let all =
                all.map(|(id, c)| format!("\n    {id} of {}, identity {}", c.entity, c.identity));
            format!(
                "accept statements about accounts and chats only from these custodians:{}",
                all.collect::<String>()
            )
        }
    })
}

fn policies(policy: Option<&PolicyId>) -> String {
    policy.map_or_else(|| "all policies".into(), |id| format!("policy {id}"))
}

fn revision(revision: &CharterRevision) -> Result<String, Failure> {
    let CharterRevision { number, hash, level, readmitted, .. } = revision;
    let mut lines = vec![format!("accept revision {number} of the charter, with hash {hash}")];
    for part in revision.parts() {
        lines.push(match part {
            // The charter's hash covers the keys, and it is the only value that people compare.
            Action::ApproveHome { home, entity, .. } => format!("store and release shares for home {home} of {entity}"),
            Action::ApproveAuthority { record } => format!(
                "accept accounts that identity authority {} of {} vouches for",
                record.id, record.entity
            ),
            Action::ApproveCustodians { custodians } => {
                let all = custodians.iter().map(|(id, c)| format!("\n    {id} of {}", c.entity));
                format!("accept statements and cosignatures of these custodians:{}", String::from_iter(all))
            }
            Action::ApproveMove { from, .. } => format!(
                "for 90 days, let all keys of policy {from} move to it; freezes that block that policy also bind the new custodians"
            ),
            other => action(&other, &ToString::to_string)?,
        });
    }
    lines.push(format!("accept statements of up to feature level {level}"));
    lines.push("stop trusting every other identity authority and custodian".into());
    lines.extend(
        readmitted
            .iter()
            .map(|name| format!("UNDO your earlier withdrawal concerning {}", name.escape_debug())),
    );
    Ok(lines.join("\n  - "))
}

fn structure(s: &Structure) -> String {
    match s {
        Structure::Leaf(id) => id.to_string(),
        Structure::Gate { threshold, children } => {
            let all: Vec<_> = children.iter().map(structure).collect();
            format!("any {threshold} of ({})", all.join(", "))
        }
    }
}
