//! The officers of a local deployment. Each custodian has three of its own, as audits demand.

use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{Bootstrap, Officer, OfficerKey};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, Secret};
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::approvals::{LOCAL_OFFICERS, LOCAL_OFFICERS_DIR};
use quorate_deployment::pki::charter::{Charter, CharterError};
use quorate_deployment::pki::files::{self, Access, FileError};
use quorate_platform::system_rng;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const QUORUM: u8 = 2;

/// The name and the key of each officer, by custodian.
pub(super) struct LocalOfficers(BTreeMap<String, Vec<(&'static str, SigningKey)>>);

impl LocalOfficers {
    /// Generates the keys, and stores them below the deployment's directory.
    pub fn create<'a>(
        deployment_dir: &Path,
        custodians: impl Iterator<Item = &'a str>,
    ) -> Result<Self, FileError> {
        let root = deployment_dir.join(LOCAL_OFFICERS_DIR);
        files::make_dir(&root)?;
        // The caller refuses a name that is invalid or repeated.
        let custodians = BTreeSet::from_iter(custodians.filter(|c| CustodianId::new(c).is_ok()));
        // One draw for each name, so that a further custodian shifts no numbers of a simulation.
        let mut seeds = LOCAL_OFFICERS.map(|name| {
            let mut each = vec![[0u8; 32]; custodians.len()];
            rand::Rng::fill_bytes(&mut system_rng(), each.as_flattened_mut());
            (name, each)
        });
        let mut all = BTreeMap::new();
        for (n, custodian) in custodians.into_iter().enumerate() {
            let dir = root.join(custodian);
            files::make_dir(&dir)?;
            let keys =
                Vec::from_iter(seeds.iter_mut().map(|(name, each)| {
                    (*name, SigningKey::from_seed(&Secret::take(&mut each[n])))
                }));
            for (name, key) in &keys {
                let (public, seed) = (hex::encode(key.public()), hex::encode(key.seed().expose()));
                let text = serde_json::json!({"owner": "officer", "public": public, "seed": seed});
                let file = dir.join(format!("{name}.key"));
                files::create(&file, text.to_string().as_bytes(), Access::Secret)?;
            }
            all.insert(custodian.to_owned(), keys);
        }
        Ok(Self(all))
    }

    /// Returns the appointment of a custodian's officers, or `None` if it is no custodian.
    pub fn appointment(&self, custodian: &str) -> Option<Bootstrap> {
        let officer = |(name, key): &(&str, SigningKey)| Officer {
            name: (*name).to_owned(),
            public: OfficerKey(key.public()),
        };
        Some(Bootstrap {
            custodian: CustodianId::new(custodian).ok()?,
            officers: self.0.get(custodian)?.iter().map(officer).collect(),
            quorum: QUORUM,
            floor: None,
            waits: None,
            recovery: None,
        })
    }

    /// Signs the charter for `member`. Only a custodian gets statements.
    pub fn sign(
        &self,
        charter: &Charter,
        member: &Descriptor,
    ) -> Result<Vec<Envelope>, CharterError> {
        let Some(custodian) = member.custodian() else { return Ok(Vec::new()) };
        let officers = self.0.get(custodian.as_str()).into_iter().flatten();
        let signatures: Result<Vec<_>, _> =
            officers.map(|(_, key)| charter.sign(&custodian, key)).collect();
        Ok(charter.with_signatures(&custodian, &signatures?)?.into())
    }
}
