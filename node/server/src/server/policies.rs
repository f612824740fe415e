//! Loads a home's policy file, and checks it against the trusted descriptors.

use quorate_core::policy::{NamedPolicy, load};
use quorate_net::config::Config;
use quorate_net::pki::TrustStore;
use quorate_net::pki::facts;
use std::path::PathBuf;

/// The name of the policy under which new keys are split.
pub const DEFAULT_POLICY: &str = "default";

#[derive(Debug, thiserror::Error)]
pub enum PoliciesError {
    #[error("policy file {path}: {source}; write one (`quorate policy lint` checks it)")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("policy file {path} is refused: {reasons}")]
    Refused { path: PathBuf, reasons: String },
    #[error(
        "policy file {path} has no [policy.{DEFAULT_POLICY}]; add it: new keys are split under it"
    )]
    NoDefault { path: PathBuf },
}

pub fn of_home(config: &Config, trust: &TrustStore) -> Result<NamedPolicy, PoliciesError> {
    let path = config.trust.policy.clone().unwrap_or_default();
    let text = std::fs::read_to_string(&path)
        .map_err(|source| PoliciesError::Read { path: path.clone(), source })?;
    let file = load(&text, &facts(trust, trust.own()))
        .map_err(|e| PoliciesError::Refused { path: path.clone(), reasons: e.to_string() })?;
    let found = file.policies.into_values().find(|p| p.name == DEFAULT_POLICY);
    found.ok_or(PoliciesError::NoDefault { path })
}
