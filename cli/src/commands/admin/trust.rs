//! `quorate trust`: other entities' descriptors and their fingerprints.

use crate::commands::Context;
use crate::commands::entity::warn_skipped;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_net::pki::Descriptor;
use quorate_net::pki::entity::Entity;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub enum TrustCommand {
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

pub fn run(command: &TrustCommand, context: &Context) -> CommandResult {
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
            let own =
                Entity::open(dir).and_then(|own| own.trust(&other).map(|skipped| (own, skipped)));
            let next = "correct it and run the command again; the entity is not trusted yet";
            let (own, skipped) = own.map_err(|e| Failure::new(Exit::Failed, "trust", e, next))?;
            warn_skipped(&skipped, "run this command again");
            let (own, other) = (&own.descriptor.id, &other.id);
            context.done(&json!({"trusts": other, "fingerprint": is}), || {
                format!("{own} now trusts {other} ({is}); running nodes load it within seconds")
            })
        }
    }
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
