//! An identity authority's directory, and its connections to the custodians. Needs no root key.

use crate::commands::entity::failed;
use crate::commands::{Context, setup};
use futures::StreamExt;
use quorate_client::accounts::RegistryClient;
use quorate_client::accounts::TrustedCustodians;
use quorate_client::accounts::submission::Submitter;
use quorate_client::exit::{Exit, Failure};
use quorate_client::now_ms;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, Secret};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::entity::read_statement_key;
use quorate_deployment::pki::trust::TRUST_ENTRIES_MAX;
use quorate_deployment::pki::trust::updates::store_update;
use quorate_deployment::pki::{Descriptor, TrustStore, expiry};
use quorate_protocol::api::registry::{PublishDescriptor, SignedDescriptor};
use quorate_terminal::output::remark;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long to wait for the first custodian that stores a descriptor, and then for the others.
pub(super) struct PublishWaits(Duration, Duration);

pub(super) const THOROUGH: PublishWaits =
    PublishWaits(Duration::from_secs(30), Duration::from_secs(3));
/// Must not hold up the revocation of a device.
pub(super) const BRIEF: PublishWaits =
    PublishWaits(Duration::from_secs(2), Duration::from_millis(200));

#[derive(Clone, Debug, clap::Args)]
pub struct AuthorityArgs {
    /// The authority's own directory [default: that of --deployment]
    #[arg(long, visible_alias = "dir", value_name = "DIR")]
    pub(super) authority: Option<PathBuf>,
    /// A custodian's registry plane, as NAME=HOST:PORT[,HOST:PORT...]; repeat for each [default: those in the descriptors]
    #[arg(long, value_name = "NAME=ADDRESSES")]
    pub(super) registry: Vec<String>,
}

impl AuthorityArgs {
    pub(super) fn load(&self, context: &Context) -> Result<OwnAuthority, Failure> {
        let next = "name the authority's directory with --deployment DIR or --authority DIR";
        let dir = self.authority.clone().or_else(|| context.global.deployment.clone());
        let dir = dir.ok_or_else(|| Failure::usage("no identity authority is named", next))?;
        let own =
            Descriptor::load(&dir.join("descriptor.json")).map_err(|e| Failure::usage(e, next))?;
        if own.role != ClusterRole::Authority {
            return Err(Failure::usage(
                format!("{} belongs to a {}", dir.display(), own.role),
                next,
            ));
        }
        let mut named = BTreeMap::new();
        for text in &self.registry {
            let next = "give each custodian's as --registry NAME=HOST:PORT,HOST:PORT";
            let invalid = || Failure::usage(format!("invalid registry plane: {text}"), next);
            let (name, list) = text.split_once('=').ok_or_else(invalid)?;
            let list = list.split(',').map(str::to_owned);
            named.insert(CustodianId::new(name).map_err(|_| invalid())?, list.collect());
        }
        if !context.output.json {
            for warning in expiry::of_company(&own).iter().filter_map(|e| e.warning(now_ms())) {
                remark(format!("warning: {warning}"));
            }
        }
        Ok(OwnAuthority { dir, descriptor: own, named })
    }
}

pub(super) struct OwnAuthority {
    pub dir: PathBuf,
    pub descriptor: Descriptor,
    /// The addresses of `--registry`.
    named: BTreeMap<CustodianId, Vec<String>>,
}

impl OwnAuthority {
    pub fn statement_key(&self) -> Result<SigningKey, Failure> {
        let key = read_statement_key(&self.dir, &self.descriptor).map_err(failed)?;
        Ok(SigningKey::from_seed(&Secret::take(&mut key.to_bytes())))
    }

    pub fn registry(&self) -> Result<RegistryClient, Failure> {
        let mut addresses = self.named.clone();
        if addresses.is_empty() {
            let trust =
                TrustStore::load(&self.dir.join("descriptor.json"), &self.dir.join("trust"));
            let custodians = trust.map_err(failed)?.custodians().into_iter();
            addresses.extend(custodians.map(|(id, d)| (id, d.addresses(|ports| ports.registry))));
            addresses.retain(|_, list| !list.is_empty());
        }
        if addresses.is_empty() {
            let next = "accept the charter first: `quorate setup accept CHARTER --hash HASH`";
            return Err(Failure::usage("this authority knows no custodian", next));
        }
        addresses.values_mut().flatten().for_each(|address| address.insert_str(0, "https://"));
        RegistryClient::of(&self.dir, &addresses)
    }

    /// Sends the descriptor, and stores the newer ones of others. Returns the custodians that have it.
    pub async fn publish(&self, waits: PublishWaits) -> Result<Vec<String>, Failure> {
        let json = serde_json::value::to_raw_value(&self.descriptor).map_err(Failure::internal)?;
        let (registry, operation) =
            (self.registry()?, PublishDescriptor { body: SignedDescriptor(json) });
        let (mut answers, mut until) = (registry.publish(&operation), Instant::now() + waits.0);
        let (mut confirmed, mut why) = (Vec::new(), String::new());
        while let Ok(Some((custodian, answer))) = timeout_at(until, answers.next()).await {
            match answer {
                Ok(trusted) => {
                    self.store_updates(&trusted.descriptors);
                    confirmed.push(custodian.to_string());
                    until = until.min(Instant::now() + waits.1);
                }
                Err(e) => why += &format!("; {custodian}: {e}"),
            }
        }
        if confirmed.is_empty() {
            let what =
                format!("no custodian has confirmed the descriptor with the newest key{why}");
            let next = format!("run `quorate identity publish --authority {}`", self.dir.display());
            return Err(Failure::new(Exit::Failed, "registry", what, next));
        }
        confirmed.sort();
        Ok(confirmed)
    }

    fn store_updates(&self, all: &[SignedDescriptor]) {
        let all = all.iter().take(TRUST_ENTRIES_MAX);
        let valid = all.filter_map(|d| serde_json::from_str::<Descriptor>(d.0.get()).ok());
        // A custodian may have accepted a later charter, so a refusal is normal.
        let stored = valid.filter(|d| matches!(store_update(&self.dir.join("trust"), d), Ok(true)));
        if stored.count() > 0
            && let Err(e) = setup::refresh_client_file(&self.dir)
        {
            remark(format!("warning: cannot write new addresses to client.toml: {}", e.what));
        }
    }

    /// Connects to the home and the custodians, and loads the keys to verify their answers.
    pub async fn submitter(&self, context: &Context) -> Result<Submitter, Failure> {
        // This finds nodes that moved. The statement itself reports unreachable custodians.
        let _ = self.publish(BRIEF).await;
        let deployment = match &context.global.deployment {
            Some(dir) if *dir != self.dir => context.deployment(),
            _ => setup::deployment_of(&self.dir),
        };
        let trusted = context.trusted(deployment.as_ref().ok())?;
        let trusted = trusted.or_else(|| TrustedCustodians::of_dir(&self.dir.join("trust")).ok());
        let homes = deployment.and_then(|deployment| deployment.anonymous_homes());
        Ok(Submitter { homes, direct: self.registry()?, trusted })
    }
}
