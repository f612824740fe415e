//! `custodian renew-keys`: begins the next period of a custodian's log and witness keys.

use crate::commands::Context;
use crate::commands::entity::{failed, open, warn_skipped};
use crate::commands::setup::{deployment_of, push_bundle};
use quorate_authz::envelope::Envelope;
use quorate_authz::periods::{KeyPeriod, PERIOD_DAYS};
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::now_ms;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::files::{self, Access};
use quorate_deployment::pki::{Descriptor, Entity};
use quorate_protocol::api::keys::{GetKeys, OfferKeyPeriod, PeriodOffer, PeriodRequest};
use quorate_terminal::output::time;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

const DAY_MS: u64 = 86_400_000;
/// How long the nodes may take to begin a published period.
const BEGIN_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(200);
const NEW_ISSUERS: &str = "on each node in turn, run `quorate-node prepare ADDRESS --new-key`; \
    give its output to `quorate custodian token DIR --node ID --request REQUEST`, and the token to \
    `quorate-node enrol`. For a node that is gone, use `quorate custodian revoke-node`. Then run this command again";

#[derive(Debug, clap::Args)]
pub struct RenewKeysArgs {
    /// The company's directory, with ca.key and identity.key
    dir: PathBuf,
    /// The length of the new period
    #[arg(long, default_value_t = PERIOD_DAYS, value_parser = clap::value_parser!(u64).range(1..=PERIOD_DAYS))]
    days: u64,
    /// Only have the nodes make the keys, and save their offer. DIR needs no root keys for that
    #[arg(long, value_name = "FILE")]
    write_offer: Option<PathBuf>,
    /// Sign a saved offer, and do not contact the nodes; `quorate setup push` does that later
    #[arg(long, value_name = "FILE", conflicts_with_all = ["write_offer", "days"])]
    offer: Option<PathBuf>,
}

pub(super) async fn run(args: RenewKeysArgs, context: &Context) -> CommandResult {
    if let Some(file) = &args.write_offer {
        let own = Descriptor::load(&args.dir.join("descriptor.json")).map_err(failed)?;
        let offer = fetch_offer(&args.dir, &own, args.days, context).await?;
        files::replace(file, &serde_json::to_vec(&offer).map_err(failed)?, Access::Public)?;
        return context.done(&json!({"offer": file}), || {
format!("Wrote the offer. With the root keys, run: quorate custodian renew-keys DIR --offer {}", file.display())
});
    }
    let mut entity = open(ClusterRole::Custodian, &args.dir)?;
    let (done, next) = match &args.offer {
        Some(file) => {
            publish(&mut entity, serde_json::from_slice(&files::read(file)?).map_err(failed)?)?;
            ("Signed", " It begins with `quorate setup push`.")
        }
        None => {
            renew(&mut entity, args.days, context).await?;
            ("Began", "")
        }
    };
    let period = entity.descriptor.newest_period().ok_or_else(|| failed("no period was signed"))?;
    context.done(period, || {
        format!(
            "{done} key period {}, which ends on {}.{next}\nRenew the offline copies of {}.",
            period.number,
            time(period.until_ms),
            args.dir.display()
        )
    })
}

/// Gets an offer, publishes it, and waits until the custodian signs with the new keys.
pub(crate) async fn renew(
    entity: &mut Entity,
    days: u64,
    context: &Context,
) -> Result<(), Failure> {
    // This file tells an interrupted command from a renewal for which no node has a new key yet.
    let marker = entity.dir.join("renew-keys.unfinished");
    if !marker.exists() || entity.descriptor.stale_issuers().is_empty() {
        let offer = fetch_offer(&entity.dir, &entity.descriptor, days, context).await?;
        files::replace(&marker, b"", Access::Public)?;
        publish(entity, offer)?;
    }
    push_bundle(&entity.dir, context).await?;
    let (name, number) = (&entity.descriptor.id, entity.descriptor.last_period_number());
    let (operator, began) = (deployment_of(&entity.dir)?.operator(name)?, Instant::now());
    while operator.call(&GetKeys {}).await?.key_period != Some(number) {
        if began.elapsed() > BEGIN_WAIT_MAX {
            let what = format!("key period {number} is published, but not in use");
            let next =
                format!("follow `quorate custodian status {name}`, and run this command again");
            return Err(Failure::new(Exit::Unavailable, "entity", what, next));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    std::fs::remove_file(&marker).map_err(|e| Failure::file("remove", &marker, &e))
}

async fn fetch_offer(
    dir: &Path,
    own: &Descriptor,
    days: u64,
    context: &Context,
) -> Result<PeriodOffer, Failure> {
    if let Some(node) = own.stale_issuers().first() {
        let what = format!("node {node} needs a new issuing key");
        return Err(Failure::new(Exit::Failed, "entity", what, NEW_ISSUERS));
    }
    push_bundle(dir, context).await?;
    let body = PeriodRequest { until_ms: now_ms() + days * DAY_MS };
    Ok(deployment_of(dir)?.operator(&own.id)?.call(&OfferKeyPeriod { body }).await?)
}

fn publish(entity: &mut Entity, offer: PeriodOffer) -> Result<(), Failure> {
    let period: KeyPeriod = Envelope::from(&offer.period).read("key period").map_err(failed)?;
    if period.until_ms > now_ms() + (PERIOD_DAYS + 1) * DAY_MS {
        return Err(failed(format!("the offer lasts over {PERIOD_DAYS} days by this clock")));
    }
    warn_skipped(&entity.publish_period(offer).map_err(failed)?, "run `quorate setup push`");
    Ok(())
}
