//! An auditor's key.

use quorate_authz::auditor::{AuditorClaims, AuditorToken, auditor_id};
use quorate_client::exit::Failure;
use quorate_client::key_file;
use quorate_client::now_ms;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AuditorId, CustodianId, DeploymentId, PublicKey};
use quorate_deployment::pki::files::encrypted::Protection;
use quorate_log::publish::{KeyName, Note, SignatureLine, auditor_name};
use quorate_review::{Acknowledgement, Finding};
use std::path::Path;

/// Each request gets a new token.
const TOKEN_LIFE_S: u64 = 300;
/// How far a custodian's clock may be behind this one.
const CLOCK_LAG_S: u64 = 60;

/// An auditor's key. `Debug` prints only its public half.
#[derive(Debug)]
pub struct AuditorKey(SigningKey);

impl AuditorKey {
    /// Creates a key in a new file.
    pub fn create(path: &Path, protection: &Protection) -> Result<(), Failure> {
        let key = SigningKey::generate(&mut rand::rng());
        key_file::create(path, "auditor", &key.public(), &key.seed(), protection)
    }

    pub fn load(path: &Path) -> Result<Self, Failure> {
        key_file::read(path, "auditor", |seed| {
            let key = SigningKey::from_seed(seed);
            let public = key.public().to_vec();
            (Self(key), public)
        })
    }

    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.public())
    }
    pub fn id(&self) -> AuditorId {
        auditor_id(&self.public())
    }

    /// Signs a note. Tokens use the same key, but their prefix keeps the two apart.
    pub fn sign(&self, note: &Note, name: &KeyName) -> SignatureLine {
        note.sign(name, &self.0)
    }

    /// Signs who answers for a finding, and why.
    pub fn acknowledge(
        &self,
        deployment: &DeploymentId,
        finding: &Finding,
        answer: (&str, &str),
    ) -> Result<Acknowledgement, Failure> {
        Acknowledgement::sign(&self.0, deployment, finding, answer, now_ms())
            .map_err(|e| Failure::usage(e, "correct --by and --reason"))
    }

    /// Cosigns a checkpoint to state that the log was audited up to it.
    pub fn cosign(&self, note: &Note) -> SignatureLine {
        note.cosign(&auditor_name(&self.id()), &self.0, now_ms() / 1000)
    }

    /// Creates a bearer token for one custodian.
    pub fn token(
        &self,
        deployment: DeploymentId,
        custodian: &CustodianId,
    ) -> Result<String, Failure> {
        let not_before_s = (now_ms() / 1000).saturating_sub(CLOCK_LAG_S);
        let claims = AuditorClaims {
            deployment,
            custodian: custodian.clone(),
            not_before_s,
            expires_s: not_before_s + CLOCK_LAG_S + TOKEN_LIFE_S,
        };
        let token = AuditorToken::sign(&self.0, claims);
        let token = token.map_err(|e| Failure::usage(e.text(), "set this machine's clock"))?;
        Ok(token.compact().to_owned())
    }
}
