//! A charter in words, for the people who accept it.

use quorate_authz::officers::{Bootstrap, DocumentHash, Floor};
use quorate_authz::unlock::key_file_notice;
use quorate_core::policy::{NamedPolicy, Policy};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::charter::Charter;
use quorate_terminal::output::time;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Display;

const CUSTODIANS_RECOMMENDED: usize = 5;
const HOUR_MS: u64 = 3_600_000;

pub(super) fn listed(items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Groups a hash's digits, for reading it aloud.
fn spoken(hash: &DocumentHash) -> String {
    hash.0.chunks(2).map(hex::encode).collect::<Vec<_>>().join("-")
}

pub(super) fn fault_tolerance(policy: &Policy) -> usize {
    policy.margin_of(&policy.custodians()).unwrap_or(0)
}

/// Says what the loss of each number of custodians would mean, with the default witnesses.
pub(super) fn losses(named: &NamedPolicy) -> String {
    let (count, tolerated) = (named.policy.custodians().len(), fault_tolerance(&named.policy));
    let witnesses = (count - 1) / 2 + 1;
    let mut text = format!(
        "Policy: reading needs {}.\nWitnesses: a custodian's decisions need cosignatures from {witnesses} of the {} others.",
        named.in_words(),
        count - 1
    );
    for lost in 1..=tolerated {
        let decisions = match count - 1 - lost >= witnesses {
            true => "and officers decide as usual",
            false => "but thaws and other permissions wait until the officers declare the loss",
        };
        text += &format!("\n  {lost} lost: messages stay readable, {decisions}.");
    }
    text += &format!("\n  {} lost: all messages can be lost for good.", tolerated + 1);
    if count < CUSTODIANS_RECOMMENDED {
        text += "\nFive custodians, of which a read needs three, are recommended: one loss then delays nothing.";
    }
    text
}

fn title(member: &Descriptor) -> String {
    let (role, id, entity) = (member.role, &member.id, &member.legal_entity);
    let service = member.service_name.as_ref().map(|name| format!(", which runs {name}"));
    format!("{role} {id} ({entity}, {}){}", member.jurisdiction, service.unwrap_or_default())
}

fn officers(first: &Bootstrap) -> Vec<String> {
    let mut lines = vec![format!("  first officers, of whom {} must agree:", first.quorum)];
    lines.extend(first.officers.iter().map(|o| format!("    {} {}", o.public, o.name)));
    lines.extend(first.floor.map(|Floor { threshold, entities, blocs }| {
        format!("  minimum for policies: {threshold} custodians, {entities} legal entities, {blocs} failure domains")
    }));
    let waits = first.waits.unwrap_or_default();
    for (what, ms) in [("approved orders", waits.cool_off_ms), ("recoveries", waits.recovery_ms)] {
        lines.extend(ms.map(|ms| format!("  {what} wait {} hours", ms / HOUR_MS)));
    }
    lines
}

/// Names the fields that differ, without those that a company can change by itself.
fn changed_terms(old: &Descriptor, new: &Descriptor) -> String {
    let (old, new) = (json!(old.terms()), json!(new.terms()));
    let changed =
        new.as_object().into_iter().flatten().filter(|(name, value)| old[name] != **value);
    listed(changed.map(|(name, _)| name.replace("ca_pem", "CA").replace('_', " ")))
}

fn changes(new: &Charter, old: &Charter) -> Vec<String> {
    let mut all = Vec::new();
    for (revision, hash) in new.merged.iter().filter(|merged| !old.merged.contains(merged)) {
        all.push(format!(
            "MERGED: the competing revision {revision} with the hash {}",
            spoken(hash)
        ));
    }
    for (name, member) in &new.members {
        match old.members.get(name).map(|known| changed_terms(known, member)) {
            None => all.push(format!("NEW: {}", title(member))),
            Some(fields) if fields.is_empty() => {}
            Some(fields) => all.push(format!("CHANGED: the {fields} of {}", title(member))),
        }
    }
    let removed = old.members.values().filter(|member| !new.members.contains_key(&member.id));
    all.extend(removed.map(|member| format!("REMOVED: {}", title(member))));
    if let Some(first) = new.home_order.first().filter(|it| old.home_order.first() != Some(*it)) {
        all.push(format!("CHANGED: new accounts go to home {first} unless they choose another"));
    }
    let gone = old.homes().filter(|home| new.home(&home.id).is_none());
    all.extend(gone.map(|home| {
        format!(
            "UNREADABLE: all chats of home {0}. Officers must first decide `withdraw-home {0}`",
            home.id
        )
    }));
    if new.level != old.level {
        all.push(format!(
            "FEATURE LEVEL: from {} to {}. This cannot be undone",
            old.level, new.level
        ));
    }
    if new.policy().policy != old.policy().policy {
        let [from, to] = [old, new].map(|charter| charter.policy().in_words());
        all.push(format!("POLICY: from {from} to {to}"));
    }
    if (&new.policies().blocs, new.policy().margins)
        != (&old.policies().blocs, old.policy().margins)
    {
        all.push("CHANGED: the failure domains or the write margin".into());
    }
    for former in &new.former_policies {
        if old.former_policies.iter().any(|known| known.id == former.id) {
            all.push(format!("RENEWED for 90 days: moves from policy {}", former.id));
        } else if former.id != old.policy().policy.id() {
            all.push(format!("NEW: moves from policy {}, which you have not seen", former.id));
        }
    }
    all.extend(new.lost.iter().map(|name| format!("LOST: {name}")));
    let found = old.lost.difference(&new.lost).filter(|id| new.members.contains_key(id.as_str()));
    all.extend(found.map(|name| format!("NO LONGER LOST: {name}")));
    all.extend(new.readmitted.iter().map(|name| format!("READMITTED: {name}")));
    if all.is_empty() {
        all.push("none".into());
    }
    all
}

fn warnings(charter: &Charter) -> Vec<String> {
    let lost = charter.lost.iter().map(|name| {
        format!("{name} is declared lost, so nobody waits for it. Verify that with somebody other than the home.")
    });
    let readmitted = charter.readmitted.iter();
    let readmitted =
        readmitted.map(|name| format!("this overrides what officers have withdrawn about {name}."));
    let mut sharing = BTreeMap::<String, Vec<&str>>::new();
    for member in charter.of_role(ClusterRole::Custodian) {
        let officers = member.first_officers.iter().flat_map(|first| &first.officers);
        let declared = [
            ("jurisdiction", &member.jurisdiction),
            ("provider", &member.provider),
            ("network", &member.network),
        ];
        let declared = declared.into_iter().filter(|(_, value)| *value != "undeclared");
        let declared = declared.map(|(what, value)| format!("{what} {}", value.to_lowercase()));
        for tie in declared.chain(officers.map(|officer| format!("officer {}", officer.public))) {
            sharing.entry(tie).or_default().push(&member.id);
        }
    }
    let shared = sharing.into_iter().filter(|(_, names)| names.len() > 1);
    let shared = shared.map(|(tie, names)| format!("{} share the {tie}.", listed(names)));
    let key_files = charter.members.values().filter(|member| member.allows_key_file());
    let key_files = key_file_notice(key_files.map(|member| &member.id)).map(|text| text + ".");
    lost.chain(readmitted)
        .chain(shared)
        .chain(key_files)
        .map(|text| format!("Warning: {text}"))
        .collect()
}

/// Describes everything that accepting `charter` approves, and how it differs from `accepted`.
pub(super) fn describe(charter: &Charter, accepted: Option<&Charter>) -> String {
    let (deployment, issued) = (charter.deployment(), time(charter.issued_ms));
    let revision = charter.revision;
    let mut lines = vec![format!(
        "Charter of deployment {deployment}, revision {revision}, written {issued}\n"
    )];
    let roles = [ClusterRole::Home, ClusterRole::Custodian, ClusterRole::Authority];
    for member in roles.into_iter().flat_map(|role| charter.of_role(role)) {
        lines.push(format!("{}\n  fingerprint {}", title(member), member.fingerprint()));
        lines.extend(member.contact.iter().map(|contact| format!("  contact {contact}")));
        if !member.endpoints.is_empty() {
            lines.push(format!("  nodes {}", listed(member.endpoints.values())));
        }
        lines.extend(member.first_officers.iter().flat_map(officers));
    }
    lines.push(format!("\n{}", losses(charter.policy())));
    lines.push(format!("Statements may use feature level {}.", charter.level));
    let blocs = charter.policies().blocs.iter();
    lines
        .extend(blocs.map(|(name, members)| format!("Failure domain {name}: {}", listed(members))));
    for former in &charter.former_policies {
        let named = charter.former().iter().find(|named| named.policy.id() == former.id);
        let policy = named.map_or_else(|| former.id.to_string(), NamedPolicy::in_words);
        lines.push(format!("Keys may move to this policy from the former one: {policy}"));
    }
    if let Some(old) = accepted.filter(|old| old.revision < revision) {
        lines.push(format!("\nChanges since revision {}, which you accepted last:", old.revision));
        lines.extend(changes(charter, old).iter().map(|change| format!("  {change}")));
    }
    lines.extend(warnings(charter));
    lines.push(format!("\nHash: {}", spoken(&charter.hash())));
    lines.join("\n")
}
