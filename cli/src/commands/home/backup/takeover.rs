//! Signs takeovers with the home's identity key, which never reaches a node.

use super::compare::finish_recovery;
use super::target::{Result, ask};
use crate::commands::Context;
use quorate_client::client::Client;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{ChatId, CustodianId, DeploymentId, HomeId};
use quorate_deployment::pki::files::read_secret32;
use quorate_log::HexBytes;
use quorate_protocol::backup::BackupRequest;
use quorate_protocol::binary::Binary;
use quorate_protocol::takeover::{
    CheckedKeys, FoundOrphans, PreparedTakeover, Takeover, TakeoverRequest, next_number,
};
use quorate_terminal::output::{list, remark};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;

const SEARCH_INCOMPLETE: &str = "The search for the other cluster's keys is incomplete, so deletions may leave some of them. \
    Repeat this command when these custodians answer";

#[derive(Debug, clap::Args)]
pub struct TakeoverArgs {
    /// Sign the takeover with identity.key from the home's offline directory
    #[arg(long, value_name = "FILE")]
    identity_key: Option<PathBuf>,
    /// Confirm that custodians refuse every other cluster of this home from now on
    #[arg(long)]
    yes: bool,
}

pub struct TakeoverSigner {
    key: SigningKey,
    deployment: DeploymentId,
    home: HomeId,
    operator: Client,
}

#[derive(serde::Serialize)]
pub struct TakeoverSummary {
    number: u64,
    custodians: BTreeSet<CustodianId>,
}

impl TakeoverSummary {
    pub fn text(&self) -> String {
        let names = Vec::from_iter(self.custodians.iter().map(CustodianId::as_str)).join(", ");
        format!("Took the home over (takeover {}): {names} serve only this cluster.", self.number)
    }
}

impl TakeoverArgs {
    /// Reads the key. Fails without it, or without `--yes`.
    pub fn signer(&self, context: &Context) -> Result<TakeoverSigner> {
        let deployment = context.deployment()?;
        let name = &deployment.home()?.name;
        let (Some(path), true) = (&self.identity_key, self.yes) else {
            return Err(Failure::usage(
                format!("this takes home {name} over: any other cluster of it stops serving users"),
                "if that is what you want, run it again with --identity-key FILE and --yes",
            ));
        };
        let seed = read_secret32(path)
            .map_err(|e| Failure::usage(e, "name identity.key in the home's entity directory"))?;
        let next = "correct `deployment` and `[[home]]` in client.toml";
        Ok(TakeoverSigner {
            key: SigningKey::from_seed(&seed),
            deployment: deployment.file.deployment.parse().map_err(|e| Failure::usage(e, next))?,
            home: HomeId::new(name).map_err(|e| Failure::usage(e, next))?,
            operator: deployment.operator(name)?,
        })
    }
}

impl TakeoverSigner {
    async fn ask<T: DeserializeOwned>(&self, request: TakeoverRequest) -> Result<T> {
        ask(&self.operator, BackupRequest::Takeover(request)).await
    }

    /// Chooses the next number, and changes nothing at custodians.
    ///
    /// If it `yields`, it fails for a cluster that has lost to another one before.
    pub async fn prepare(&self, yields: bool) -> Result<Takeover> {
        let (Self { deployment, home, .. }, identity) = (self, HexBytes(self.key.public()));
        let PreparedTakeover { cluster, previous, former_identities } =
            self.ask(TakeoverRequest::Prepare { identity, yields }).await?;
        if previous.as_ref().is_some_and(|step| !step.is_from(deployment, home, &identity.0)) {
            return Err(Failure::bad_answer(
                "the home names a takeover that this key did not sign",
            ));
        }
        let number = next_number(previous.as_ref(), former_identities);
        Ok(Takeover { home: home.clone(), number, cluster, is_confirmed: false })
    }

    /// Claims the number, and confirms it. Fails if another cluster has claimed it meanwhile.
    pub async fn take_over(&self, claim: Takeover) -> Result<TakeoverSummary> {
        let mut custodians = BTreeSet::new();
        for is_confirmed in [false, true] {
            let step = Takeover { is_confirmed, ..claim.clone() }.sign(&self.deployment, &self.key);
            custodians = self.ask(TakeoverRequest::Submit(Box::new(step))).await?;
        }
        Ok(TakeoverSummary { number: claim.number, custodians })
    }

    async fn chats_with_lost_keys(&self) -> Result<BTreeSet<ChatId>> {
        let (mut lost, mut next) = (BTreeSet::new(), Some((0, Binary::default())));
        while let Some((shard, cursor)) = next {
            let page: CheckedKeys = self.ask(TakeoverRequest::CheckKeys { shard, cursor }).await?;
            lost.extend(page.lost);
            next = page.next;
        }
        Ok(lost)
    }

    /// Returns the custodians without whose answers the search is incomplete.
    async fn find_orphans(&self) -> Result<BTreeSet<CustodianId>> {
        let (mut unanswered, mut after) = (BTreeSet::new(), None);
        loop {
            let page: FoundOrphans = self.ask(TakeoverRequest::FindOrphans { after }).await?;
            unanswered.extend(page.unanswered);
            after = page.next;
            if after.is_none() {
                return Ok(unanswered);
            }
        }
    }
}

/// Runs `quorate home take-over`.
pub async fn run(args: TakeoverArgs, context: &Context) -> CommandResult {
    let signer = args.signer(context)?;
    let takeover = signer.take_over(signer.prepare(false).await?).await?;
    if !context.output.json {
        remark(format!("{} Checking its keys.", takeover.text()));
    }
    let mut has_losses = false;
    if let Some(at_ms) = signer.ask(TakeoverRequest::BeginComparison).await? {
        has_losses = finish_recovery(&signer.operator, at_ms, context).await? > 0;
    }
    let lost = signer.chats_with_lost_keys().await?;
    let unanswered = signer.find_orphans().await?;
    let result = json!({
        "takeover": takeover,
        "chats_with_lost_keys": lost,
        "unanswered_custodians": unanswered,
    });
    context.show(&result, || {
        format!(
            "Chats with a key of which the answering custodians hold too few shares: {}{}{}\n\
             What users did in the other cluster is not here. Make a backup now.",
            lost.len(),
            list("Affected chats", lost.iter()),
            list(SEARCH_INCOMPLETE, unanswered.iter()),
        )
    })?;
    let is_complete = !has_losses && lost.is_empty() && unanswered.is_empty();
    Ok(if is_complete { Exit::Ok } else { Exit::Partial })
}
