//! Renews certificates, keys and devices of `quorate dev`, which has all private keys.

use crate::commands::Context;
use crate::commands::accounts::session::Session;
use crate::commands::custodian::renew_keys;
use crate::commands::entity::failed;
use quorate_authz::identity::AccountChange;
use quorate_authz::periods::PERIOD_DAYS;
use quorate_client::accounts::enrolment::device_expiry_ms;
use quorate_client::accounts::registry::agreed_view;
use quorate_client::{Failure, Keystore, location, now_ms};
use quorate_deployment::layout::Layout;
use quorate_deployment::pki::entity::{Entity, EntityError};
use quorate_deployment::pki::{ca, files};
use quorate_terminal::output::remark;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

/// Everything that expires sooner is renewed. This comes before the warnings of `quorate status`.
const RENEW_BEFORE_MS: u64 = 15 * 24 * 3600 * 1000;
/// How long custodians may take to learn of a new statement key.
const RETRY_FOR: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(1);

fn is_due(expires_ms: u64) -> bool {
    expires_ms < now_ms() + RENEW_BEFORE_MS
}

fn certificate_is_due(path: &Path) -> Result<bool, EntityError> {
    let expires = ca::not_after(&String::from_utf8_lossy(&files::read(path)?))?;
    Ok(expires < SystemTime::now() + Duration::from_millis(RENEW_BEFORE_MS))
}

/// Renews the certificates and statement keys that are due. Nodes renew their own.
pub fn entities(layout: &Layout) -> Result<(), EntityError> {
    let mut renewed = Vec::new();
    for cluster in &layout.clusters {
        if certificate_is_due(&cluster.operator_cert)? {
            Entity::open(&cluster.dir)?.reissue_local_operator()?;
            renewed.push(cluster.name.as_str());
        }
    }
    for authority in &layout.authorities {
        let mut entity = Entity::open(&authority.dir)?;
        let key_is_due = entity.descriptor.statement_keys.iter().all(|k| is_due(k.not_after_ms));
        if key_is_due {
            entity.rotate_statement_key(false)?;
            remark(format!("Renewed the statement key of {}.", authority.name));
        }
        if key_is_due || certificate_is_due(&authority.dir.join("authority.crt"))? {
            for cluster in &layout.clusters {
                Entity::open(&cluster.dir)?.trust(&entity.descriptor)?;
            }
            entity.issue_authority()?;
            renewed.push(&authority.name);
        }
    }
    if !renewed.is_empty() {
        remark(format!("Renewed the certificates of {}.", renewed.join(", ")));
    }
    Ok(())
}

/// Gives the nodes of each cluster new issuing keys, if one is due. Nodes must not run.
pub fn issuing_keys(layout: &Layout) -> Result<(), EntityError> {
    for cluster in &layout.clusters {
        let mut any_is_due = false;
        for node in &cluster.nodes {
            any_is_due |= certificate_is_due(&node.config.with_file_name("issuer.crt"))?;
        }
        for node in cluster.nodes.iter().filter(|_| any_is_due) {
            Entity::open(&cluster.dir)?.rekey_local_node(node.id)?;
        }
    }
    Ok(())
}

/// Begins a key period at each custodian whose nodes have new issuing keys. Nodes must run.
pub async fn periods(layout: &Layout, context: &Context) -> Result<(), Failure> {
    for custodian in layout.custodians() {
        let mut entity = Entity::open(&custodian.dir).map_err(failed)?;
        if entity.descriptor.stale_issuers().is_empty() {
            renew_keys::renew(&mut entity, PERIOD_DAYS, context).await?;
            for other in layout.clusters.iter().filter(|other| other.name != custodian.name) {
                Entity::open(&other.dir)
                    .and_then(|it| it.trust(&entity.descriptor))
                    .map_err(failed)?;
            }
            remark(format!("Renewed the keys of {}.", custodian.name));
        }
    }
    Ok(())
}

/// Renews the devices that are due, and names those that it cannot renew. Nodes must run.
pub async fn devices(context: &Context) -> Result<(), Failure> {
    let Some(all) = location::keystores(&context.deployment()?) else { return Ok(()) };
    let until = Instant::now() + RETRY_FOR;
    for name in location::logged_in(&all)? {
        match device(&all.join(&name), until, context).await {
            Ok(false) => {}
            Ok(true) => remark(format!("Renewed the device of {name}.")),
            Err(e) => remark(format!(
                "Could not renew the device of {name}: {}. Run `quorate --identity {name} device renew`.",
                e.what
            )),
        }
    }
    Ok(())
}

/// Returns whether the device was due.
async fn device(dir: &Path, until: Instant, context: &Context) -> Result<bool, Failure> {
    let mut session = Session::of(context, context.deployment()?, Keystore::load(dir)?)?;
    let keystore = &session.keystore;
    let Some(local) = session.authorities.as_ref().filter(|_| keystore.enrolled) else {
        return Ok(false);
    };
    // An encrypted keystore does not tell which of the account's devices it is.
    let own = keystore.device().ok().map(|device| device.to_string());
    let views = local.registry.views(&keystore.account).await?;
    let mut devices = agreed_view(&views).map_or_else(Vec::new, |view| view.devices.clone());
    devices.retain(|d| d.revoked_ms.is_none() && own.as_ref().is_none_or(|own| *own == d.id));
    if !devices.iter().any(|d| is_due(d.expires_ms)) {
        return Ok(false);
    }
    let change =
        AccountChange::Renew { device: keystore.device()?, expires_ms: device_expiry_ms() };
    loop {
        match session.send(change.clone(), &[]).await {
            Err(_) if Instant::now() < until => tokio::time::sleep(RETRY_AFTER).await,
            sent => return sent.map(|_| true),
        }
    }
}
