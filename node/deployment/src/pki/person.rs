//! The contents of a personal certificate: a person's number, name, roles and key.
//!
//! The number is the last part of the SAN URI. The name is the subject's common name, and the
//! roles are its organizational unit, separated by commas.

use super::identity::{CertIdentity, CertRole};
use quorate_core::types::WallMs;
use rcgen::{KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use x509_parser::prelude::{FromDer, X509Certificate};

const NAME_BYTES_MAX: usize = 64;
const KEY_PREFIX: &str = "quorate-person-";
/// Enough for every elliptic curve.
const KEY_CHARS_MAX: usize = 400;

/// A set of operations on the operator plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::Display, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum PersonRole {
    View,
    Backup,
    Operate,
    Freeze,
}

/// The roles of one person. As text, they are separated by commas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles(BTreeSet<PersonRole>);

impl Roles {
    pub fn all() -> Self {
        use PersonRole::*;
        Self([View, Backup, Operate, Freeze].into())
    }

    /// `operate` and `freeze` include `view`. A backup machine has no need to view.
    pub fn allow(&self, needed: PersonRole) -> bool {
        let includes_view = |role| matches!(role, PersonRole::Operate | PersonRole::Freeze);
        self.0.iter().any(|&r| r == needed || (needed == PersonRole::View && includes_view(r)))
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
    }
}

impl FromStr for Roles {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let roles = text.split(',').map(str::parse).collect::<Result<_, _>>();
        roles.map(Self).or(Err("choose from view, backup, operate and freeze, separated by commas"))
    }
}

/// A person's public key, as the line that `quorate person request` prints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PersonKey(Vec<u8>);

impl PersonKey {
    pub(super) fn of(key: &KeyPair) -> Self {
        Self(key.subject_public_key_info())
    }

    pub(super) fn decode(&self) -> Result<SubjectPublicKeyInfo, rcgen::Error> {
        SubjectPublicKeyInfo::from_der(&self.0)
    }
}

impl fmt::Display for PersonKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KEY_PREFIX}{}", hex::encode(&self.0))
    }
}

impl FromStr for PersonKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.trim().strip_prefix(KEY_PREFIX).filter(|d| d.len() <= KEY_CHARS_MAX);
        let key = digits.and_then(|digits| hex::decode(digits).ok()).map(Self);
        key.filter(|key| key.decode().is_ok())
            .ok_or("copy the whole line that `quorate person request` printed")
    }
}

impl TryFrom<String> for PersonKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<PersonKey> for String {
    fn from(key: PersonKey) -> Self {
        key.to_string()
    }
}

/// A person or program that may use its own company's operator plane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Person {
    /// The same in all certificates of this person, so that one revocation covers them all.
    pub number: u64,
    pub name: String,
    pub roles: Roles,
    pub key: PersonKey,
    pub expires_ms: WallMs,
}

impl Person {
    /// Reads a personal certificate without verifying it. Returns `None` for any other kind.
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        let who =
            CertIdentity::of_certificate(der).ok().filter(|w| w.role == CertRole::Operator)?;
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let subject = certificate.subject();
        let name = subject.iter_common_name().next()?.as_str().ok()?;
        check_name(name).ok()?;
        let expires_s = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
        Some(Self {
            number: who.node,
            name: name.into(),
            roles: subject.iter_organizational_unit().next()?.as_str().ok()?.parse().ok()?,
            key: PersonKey(certificate.public_key().raw.to_vec()),
            expires_ms: expires_s.saturating_mul(1000),
        })
    }

    /// Like [`Self::of_certificate`], for the first certificate of a PEM file.
    pub fn of_pem(pem: &[u8]) -> Option<Self> {
        Self::of_certificate(&CertificateDer::from_pem_slice(pem).ok()?)
    }
}

/// Checks that a person's name is safe in logs, file names and commands.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c));
    if is_plain && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "a person's name has at most {NAME_BYTES_MAX} of the characters A-Z a-z 0-9 . _ - @, and starts with a letter or digit"
    ))
}
