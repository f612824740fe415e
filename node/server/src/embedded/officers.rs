//! The officers of a local deployment. The same three serve every custodian.

use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{Bootstrap, Officer, OfficerKey};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::CustodianId;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::approvals::{LOCAL_OFFICERS, LOCAL_OFFICERS_DIR};
use quorate_deployment::pki::charter::{Charter, CharterError};
use quorate_deployment::pki::files::{self, Access, FileError};
use quorate_platform::system_rng;
use std::path::Path;

const QUORUM: u8 = 2;

/// The name and the key of each officer.
pub(super) struct LocalOfficers([(&'static str, SigningKey); LOCAL_OFFICERS.len()]);

impl LocalOfficers {
    /// Generates the keys, and stores them below the deployment's directory.
    pub fn create(deployment_dir: &Path) -> Result<Self, FileError> {
        let dir = deployment_dir.join(LOCAL_OFFICERS_DIR);
        files::make_dir(&dir)?;
        let keys = LOCAL_OFFICERS.map(|name| (name, SigningKey::generate(&mut system_rng())));
        for (name, key) in &keys {
            let (public, seed) = (hex::encode(key.public()), hex::encode(key.seed().expose()));
            let text =
                serde_json::json!({"owner": "officer", "public": public, "seed": seed}).to_string();
            files::create(&dir.join(format!("{name}.key")), text.as_bytes(), Access::Secret)?;
        }
        Ok(Self(keys))
    }

    /// Returns their appointment at `custodian`, or `None` if that is not a valid name.
    pub fn appointment(&self, custodian: &str) -> Option<Bootstrap> {
        let officer = |(name, key): &(&str, SigningKey)| Officer {
            name: (*name).to_owned(),
            public: OfficerKey(key.public()),
        };
        Some(Bootstrap {
            custodian: CustodianId::new(custodian).ok()?,
            officers: self.0.iter().map(officer).collect(),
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
        let signatures: Result<Vec<_>, _> =
            self.0.iter().map(|(_, key)| charter.sign(&custodian, key)).collect();
        Ok(charter.with_signatures(&custodian, &signatures?)?.into())
    }
}
