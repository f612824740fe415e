//! `quorate trust`: other entities' descriptors and their fingerprints.

use crate::commands::Context;
use crate::commands::entity::warn_skipped;
use crate::commands::operator::{self, Outcome};
use crate::output::{remark, table, time};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_net::config::ClusterRole;
use quorate_net::pki::files::{self, Access};
use quorate_net::pki::trust::bundle::{Bundle, Change, Contents, Member};
use quorate_net::pki::{Descriptor, Entity, ca};
use quorate_protocol::api::operator::{InstallTrust, TrustBundle};
use serde_json::json;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

#[derive(Debug, clap::Subcommand)]
pub enum TrustCommand {
    /// Collect the descriptors that you trust, and further ones, into one signed file for the other entities
    Bundle {
        /// This entity's own directory
        dir: PathBuf,
        /// New or updated descriptors. You trust them only when you import the bundle yourself
        descriptors: Vec<PathBuf>,
        /// File for the bundle
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Show who is new, changed or gone in a bundle, and ask whether to trust exactly its members
    Import {
        /// This entity's own directory
        dir: PathBuf,
        /// The file from `trust bundle`
        bundle: PathBuf,
        /// Do not ask: you have read the changes and compared the fingerprints
        #[arg(long)]
        yes: bool,
    },
    /// List the trusted entities, since when they are trusted, and when their keys expire
    List {
        /// This entity's own directory, or that of one of its nodes
        dir: PathBuf,
    },
    /// Send accepted changes to the running nodes in client.toml; the other nodes fetch them from these
    Push {
        /// This entity's own directory; its keys are not needed
        dir: PathBuf,
    },
    /// Stop trusting an entity
    Remove {
        /// This entity's own directory
        dir: PathBuf,
        /// The other entity's name
        name: String,
    },
    /// Trust an entity after you compared its fingerprint with its owner over another channel
    Add {
        /// This entity's own directory, made by `custodian init`, `home init` or `identity init`
        dir: PathBuf,
        /// The other entity's descriptor.json
        descriptor: PathBuf,
        /// Its fingerprint, as confirmed by its owner over a separate channel
        #[arg(long, value_name = "TEXT")]
        fingerprint: String,
    },
    /// Show a descriptor and its fingerprint
    Show {
        /// descriptor.json
        descriptor: PathBuf,
    },
}

pub async fn run(command: &TrustCommand, context: &Context) -> CommandResult {
    match command {
        TrustCommand::Show { descriptor } => show(&load(descriptor)?, context),
        TrustCommand::Add { dir, descriptor, fingerprint } => {
            let other = load(descriptor)?;
            let is = other.fingerprint();
            if normalise(&is) != normalise(fingerprint) {
                let what = format!("the descriptor's fingerprint is {is}, not {fingerprint}");
                let next = "do not trust it; ask its owner again, over a channel that you trust";
                return Err(Failure::new(Exit::Conflict, "fingerprint", what, next));
            }
            let own = open(dir)?;
            accept(&own, own.draft_with(std::slice::from_ref(&other)).map_err(failed)?)?;
            let (own, other) = (&own.descriptor.id, &other.id);
            context.done(&json!({"trusts": other, "fingerprint": is}), || {
                format!("{own} now trusts {other} ({is}). {PUSH_NEXT}")
            })
        }
        TrustCommand::Bundle { dir, descriptors, out } => {
            let more = descriptors.iter().map(|path| load(path)).collect::<Result<Vec<_>, _>>()?;
            let bundle = open(dir)?.offer(&more).map_err(failed)?;
            files::replace(out, &bundle.to_json(), Access::Public).map_err(failed)?;
            let names: Vec<_> = bundle.members.keys().map(String::as_str).collect();
            context.done(&json!({"bundle": out, "members": names}), || {
                format!(
                    "Wrote {} with {}. Each of them runs `quorate trust import`.",
                    out.display(),
                    names.join(", ")
                )
            })
        }
        TrustCommand::Import { dir, bundle, yes } => {
            import(&open(dir)?, &Bundle::load(bundle).map_err(failed)?, *yes, context)
        }
        TrustCommand::List { dir } => list(&accepted(dir)?, context),
        TrustCommand::Push { dir } => push(&accepted(dir)?, context).await,
        TrustCommand::Remove { dir, name } => {
            let own = open(dir)?;
            let mut draft = own.draft().map_err(failed)?;
            if *name == draft.issuer || draft.members.remove(name).is_none() {
                let what = format!("{} trusts no other entity named {name}", draft.issuer);
                return Err(Failure::usage(what, "see `quorate trust list`"));
            }
            accept(&own, draft)?;
            context.done(&json!({"removed": name}), || format!("Removed {name}. {PUSH_NEXT}"))
        }
    }
}

const PUSH_NEXT: &str = "If nodes run on other machines, run `quorate trust push`.";

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, "trust", error, "correct it and run the command again")
}

fn open(dir: &Path) -> Result<Entity, Failure> {
    let next = "name the entity's own directory, which has ca.key and identity.key";
    Entity::open(dir).map_err(|e| Failure::new(Exit::Failed, "trust", e, next))
}

fn accepted(dir: &Path) -> Result<Bundle, Failure> {
    let own = Descriptor::load(&dir.join("descriptor.json")).map_err(failed)?;
    Bundle::accepted(&dir.join("trust"), &own).map_err(failed)
}

fn accept(own: &Entity, draft: Contents) -> Result<(), Failure> {
    let before = own.accepted().map(|bundle| bundle.members.clone()).unwrap_or_default();
    for (name, member) in before.iter().filter(|(name, _)| !draft.members.contains_key(*name)) {
        if member.descriptor.role == ClusterRole::Custodian {
            remark(format!(
                "warning: home nodes do not start while their policy.toml names {name}; \
                 if its shares have not moved, trust it again"
            ));
        }
    }
    warn_skipped(&own.accept(draft).map_err(failed)?, "run `quorate trust push`");
    Ok(())
}

fn import(own: &Entity, offered: &Bundle, yes: bool, context: &Context) -> CommandResult {
    let mut draft = own.draft().map_err(failed)?;
    let before = draft.members.clone();
    let changes = draft.import(offered).map_err(failed)?;
    let mut text = format!("Bundle of {}, signed {}", offered.issuer, time(offered.issued_ms));
    let mut entities = Vec::new();
    for (name, change) in &changes {
        let d = &draft.members.get(name).unwrap_or_else(|| &before[name]).descriptor;
        let fields =
            before.get(name).map(|old| differences(&old.descriptor, d)).unwrap_or_default();
        let (role, entity, jurisdiction, fingerprint) =
            (d.role, &d.legal_entity, &d.jurisdiction, d.fingerprint());
        text += &format!(
            "\n{change}: {role} {name} ({entity}, {jurisdiction})\n  fingerprint {fingerprint} (revision {})",
            d.revision
        );
        text.extend(fields.iter().map(|field| format!("\n  {field}")));
        entities.push(json!({"id": name, "change": change, "revision": d.revision, "fingerprint": fingerprint, "differences": fields}));
    }
    context.show(
        &json!({"issuer": offered.issuer, "issued_ms": offered.issued_ms, "entities": entities}),
        || text,
    )?;
    if changes.values().all(|change| matches!(change, Change::Unchanged | Change::Outdated)) {
        remark("Nothing to import.");
        return Ok(Exit::Ok);
    }
    if !yes && !confirmed() {
        let next = "compare each new fingerprint with its owner, then answer yes or give --yes";
        return Err(Failure::usage("nothing was imported", next));
    }
    if own.accepted().map_err(failed)?.members != before {
        return Err(failed("another command has changed the trusted entities meanwhile"));
    }
    accept(own, draft)?;
    remark(format!("Imported the bundle. {PUSH_NEXT}"));
    Ok(Exit::Ok)
}

fn confirmed() -> bool {
    let (input, mut answer) = (std::io::stdin(), String::new());
    if !input.is_terminal() {
        return false;
    }
    remark("Compare each new fingerprint with its owner, for example by phone. Import? [yes/no]");
    input.read_line(&mut answer).is_ok() && answer.trim() == "yes"
}

/// Describes each field that differs between two revisions.
fn differences(old: &Descriptor, new: &Descriptor) -> Vec<String> {
    let (old, new) = (json!(**old), json!(**new));
    let changed =
        new.as_object().into_iter().flatten().filter(|(field, value)| old[field] != **value);
    let describe = |(field, value): (&String, &serde_json::Value)| match field.as_str() {
        "ca_pem" | "statement_keys" | "rotations" => format!("{field}: replaced"),
        _ => format!("{field}: {} -> {value}", old[field]),
    };
    changed.map(describe).collect()
}

fn list(bundle: &Bundle, context: &Context) -> CommandResult {
    let (mut entities, mut rows) = (Vec::new(), Vec::new());
    for (name, Member { descriptor: d, since_ms }) in &bundle.members {
        let ca_end = ca::not_after(&d.ca_pem).map_err(failed)?.duration_since(UNIX_EPOCH);
        let key_end_ms = d.statement_keys.last().map_or(u64::MAX, |key| key.not_after_ms);
        let until_ms = key_end_ms.min(ca_end.unwrap_or_default().as_secs() * 1_000);
        entities.push(json!({
            "id": name, "role": d.role, "legal_entity": d.legal_entity, "revision": d.revision,
            "fingerprint": d.fingerprint(), "since_ms": since_ms, "until_ms": until_ms,
        }));
        rows.push([
            format!("{} {name}", d.role),
            d.legal_entity.clone(),
            d.revision.to_string(),
            time(*since_ms),
            time(until_ms),
            d.fingerprint(),
        ]);
    }
    context.done(&json!({"issued_ms": bundle.issued_ms, "entities": entities}), || {
        let table =
            table(["name", "legal entity", "revision", "since", "until", "fingerprint"], rows);
        format!("Accepted by {}, {}\n{table}", bundle.issuer, time(bundle.issued_ms))
    })
}

async fn push(bundle: &Bundle, context: &Context) -> CommandResult {
    let nodes = context.deployment()?.operator_of_each(&bundle.issuer)?;
    let text = serde_json::value::to_raw_value(bundle).map_err(Failure::internal)?;
    let install = InstallTrust { body: TrustBundle(text) };
    let sent = nodes.iter().map(|node| node.call(&install));
    let mut replies = futures::future::join_all(sent).await;
    if replies.iter().all(Result::is_err) {
        replies.pop().ok_or_else(|| failed("client.toml names no node"))??;
    }
    let replies = replies.into_iter().map(|reply| reply.map(|r| r.detail).map_err(Failure::from));
    let outcomes: Vec<_> =
        replies.map(|reply| Outcome::at_custodian(&bundle.issuer, reply)).collect();
    operator::show(&outcomes, context)
}

fn load(path: &Path) -> Result<Descriptor, Failure> {
    let next = "ask its owner for a fresh copy";
    Descriptor::load(path).map_err(|e| Failure::new(Exit::Usage, "descriptor", e, next))
}

fn normalise(text: &str) -> String {
    text.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
}

fn show(d: &Descriptor, context: &Context) -> CommandResult {
    let (id, role, deployment, revision) = (&d.id, &d.role, &d.deployment, d.revision);
    let (provider, network, jurisdiction) = (&d.provider, &d.network, &d.jurisdiction);
    let (entity, fingerprint) = (&d.legal_entity, d.fingerprint());
    let value = json!({
        "id": id, "role": role, "deployment": deployment, "revision": revision,
        "jurisdiction": jurisdiction, "legal_entity": entity, "provider": provider,
        "network": network, "endpoints": d.endpoints, "fingerprint": fingerprint,
    });
    context.done(&value, || {
        format!("{role} {id} of deployment {deployment}, revision {revision}\n{entity}, jurisdiction {jurisdiction}, provider {provider}, network {network}\nfingerprint {fingerprint}")
    })
}
