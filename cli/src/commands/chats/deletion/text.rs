//! Describes deletions and their levels in words.

use quorate_authz::deletion::DeletionScope;
use quorate_protocol::api::{
    Deletion, DeletionLevel, DeletionTarget, IgnoredAttestation, KeyStage, OldKey,
};
use quorate_terminal::output::{table, time};
use std::collections::BTreeSet;
use std::fmt::Display;

/// More ids than this are only counted.
const IDS_SHOWN_MAX: usize = 5;

pub(super) fn join(items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

fn ids(noun: &str, ids: &[impl Display]) -> Option<String> {
    match ids.len() {
        0 => None,
        1 => Some(format!("{noun} {}", ids[0])),
        2..=IDS_SHOWN_MAX => Some(format!("{noun}s {}", join(ids))),
        count => Some(format!("{count} {noun}s")),
    }
}

pub(super) fn subject(target: &DeletionTarget) -> String {
    let range = target.range.map(|(first, last)| format!("messages {first}-{last}"));
    let named = [ids("message", &target.messages), range, ids("object", &target.objects)];
    let named = join(named.into_iter().flatten());
    match target.what {
        DeletionScope::Own | DeletionScope::Anyone => format!("{named} for everyone"),
        DeletionScope::Me => format!("{named} for you"),
        DeletionScope::Former => format!("the former text of {named}"),
        DeletionScope::Clear => "all messages and files".into(),
        DeletionScope::Rekey => "what earlier deletions had only hidden".into(),
        DeletionScope::Chat => "the chat".into(),
    }
}

/// Names the kind of a deletion and all its ids in one word, such as `own:7,8` or `me:1-40`.
pub(super) fn exact_subject(target: &DeletionTarget) -> String {
    let messages = target.messages.iter().map(u64::to_string);
    let range = target.range.map(|(first, last)| format!("{first}-{last}"));
    let objects = target.objects.iter().map(|id| format!("object-{id}"));
    match Vec::from_iter(messages.chain(range).chain(objects)).join(",").as_str() {
        "" => target.what.name().into(),
        ids => format!("{}:{ids}", target.what.name()),
    }
}

/// Whether only another statement can destroy what this deletion has hidden.
pub(super) fn needs_rekey(deletion: &Deletion) -> bool {
    deletion.target.hide_only
        || deletion.keys.iter().any(|key| key.stage == KeyStage::AwaitingStatement)
}

pub(super) fn waits(deletion: &Deletion) -> String {
    match deletion.waits_for.join(", and for ").as_str() {
        "" => "this deletion destroys no key".into(),
        reasons => format!("waits for {reasons}"),
    }
}

/// Describes the key that has the most shares left.
fn destroyed(deletion: &Deletion) -> Option<String> {
    let key = deletion.keys.iter().max_by_key(|key| key.remaining().len())?;
    let at_ms = deletion.keys.iter().filter_map(OldKey::unreadable_ms).max()?;
    let seconds = at_ms.saturating_sub(deletion.recorded_ms) as f64 / 1000.0;
    let needed = key.policy.missing_branches(&BTreeSet::new());
    let left = match needed - key.policy.missing_branches(&key.remaining()) {
        1 => format!("1 of the {needed} needed is left"),
        left => format!("{left} of the {needed} needed are left"),
    };
    let names = join(&key.policy.custodians() - &key.remaining());
    Some(format!("after {seconds:.1} s: {names} destroyed their share, {left}"))
}

/// Answers whether the content is unreadable. Only signatures that were verified make it a yes.
fn verdict(deletion: &Deletion, is_verified: bool) -> String {
    let answer = match deletion.level {
        DeletionLevel::Cancelled => "no; an admin cancelled the deletion".into(),
        DeletionLevel::Pending | DeletionLevel::Hidden => format!("no; {}", waits(deletion)),
        DeletionLevel::Unreadable | DeletionLevel::Purged if is_verified => "yes".into(),
        DeletionLevel::Unreadable | DeletionLevel::Purged => {
            "no; the report below is not verified with the custodians' keys".to_owned()
        }
    };
    format!("Proven unreadable: {answer}")
}

/// Describes a deletion. The first line says yes or no.
pub(super) fn describe(deletion: &Deletion, is_verified: bool) -> String {
    let (id, subject, at) = (deletion.id, subject(&deletion.target), time(deletion.recorded_ms));
    let verdict = verdict(deletion, is_verified);
    if deletion.level == DeletionLevel::Cancelled {
        let at = time(deletion.cancelled_ms.unwrap_or_default());
        return format!(
            "{verdict}\nDid not delete {subject}\ndeletion:   {id}\ncancelled:  at {at}"
        );
    }
    let only_hides = deletion.level == DeletionLevel::Pending || needs_rekey(deletion);
    let verb = if only_hides { "Hid" } else { "Deleted" };
    let mut text = format!("{verdict}\n{verb} {subject}\ndeletion:   {id}\nhidden:     since {at}");
    if let Some(shares) = destroyed(deletion).filter(|_| deletion.level > DeletionLevel::Hidden) {
        text += &format!("\ndestroyed:  {shares}");
    }
    if deletion.level == DeletionLevel::Unreadable {
        text += &format!("\nnext level: `purged`, which {}", waits(deletion));
    } else if deletion.level == DeletionLevel::Purged {
        text += "\npurged:     all custodians destroyed the wrapping and sealing keys of that time";
    }
    if deletion.kept_by_others {
        text += "\nothers:     may still see it; this status stays the same if they delete it too";
    }
    if let Some(until_ms) = deletion.pending_until_ms {
        let until = time(until_ms);
        text += &format!(
            "\npending:    until {until}; it is then destroyed, unless an admin runs `quorate deletion cancel CHAT`"
        );
    }
    if let Some(before_ms) = deletion.cleared_before_ms.filter(|_| is_verified) {
        let before = time(before_ms);
        text += &format!("\ncovers:     all keys from before {before}, except the profile's");
    }
    for what in deletion.not_covered.iter().filter(|_| is_verified) {
        text += &format!("\nexcludes:   {what}");
    }
    for claim in &deletion.reported_by_home {
        text += &format!("\nassumes:    the home's word that {claim}");
    }
    for IgnoredAttestation { custodian, reason } in &deletion.ignored {
        text += &format!("\nwarning:    left out an attestation of {custodian}: {reason}");
    }
    if let Some(until_ms) = deletion.admins_until_ms {
        text += &format!("\nadmins:     can read it until {}", time(until_ms));
    }
    if let Some(lowest) = deletion.keys.iter().filter_map(|key| key.reduced_fault_tolerance).min() {
        text += &format!(
            "\nwarning:    the remaining messages have fault tolerance {lowest}, less than the policy asks for"
        );
    }
    text
}

pub(super) fn list(deletions: &[Deletion]) -> String {
    let rows = deletions.iter().map(|d| {
        let (at, waits) = (time(d.recorded_ms), d.waits_for.join("; "));
        [d.id.to_string(), at, subject(&d.target), d.level.to_string(), waits]
    });
    table(["deletion", "hidden", "what", "level", "waits for"], rows)
}
