//! `trust.json`: what a client without a charter parser must know about a deployment.
//!
//! The file is not signed. It is as trustworthy as the app that it is shipped with, so neither a
//! home nor an authority may serve it. `docs/api/trust.md` describes each field.

use crate::config::ClusterRole;
use crate::layout::Layout;
use crate::pki::charter::Charter;
use crate::pki::descriptor::{Descriptor, PublicKey, PublicPorts};
use crate::pki::files::{self, Access, FileError};
use quorate_authz::periods::KeyPeriod;
use quorate_core::policy::{NamedPolicy, declared_blocs};
use quorate_core::types::{CustodianId, DeploymentId, PolicyId, Structure};
use quorate_protocol::known_trust::KnownCharter;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::Path;

/// The file's name in the directory of a local deployment.
pub const TRUST_FILE: &str = "trust.json";
const FORMAT: u32 = 1;

/// The fields of the endorsed text, in order: the first charter format that has them, the path of
/// their object, and their names.
///
/// Never change a released row. A new field needs a new row, with a new format of the charter.
const ENDORSED_FIELDS: &[(u32, &str, &str)] = &[
    (1, "", "format deployment charter level homes custodians policies authorities"),
    (1, "/charter", "revision hash ancestors"),
    (1, "/homes", "name entity jurisdiction ca_pem service_name urls"),
    (1, "/custodians", "name entity jurisdiction ca_pem bloc lasting_id identity_key founding_key"),
    (1, "/custodians", "period endorses lost audit_urls"),
    (1, "/custodians/period", "custodian number log_key witness_key identity_key until_ms"),
    (1, "/custodians/period", "descriptor_revision charter_revision"),
    (1, "/policies", "id canonical text rule"),
    (1, "/policies/rule", "threshold members"),
    (1, "/authorities", "name entity jurisdiction ca_pem identity_key sign_in_urls"),
];

/// Keeps the [`ENDORSED_FIELDS`] of a charter's `format`.
fn endorsed_part(value: &Value, path: &str, format: u32) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| endorsed_part(item, path, format)).collect(),
        Value::Object(fields) => {
            // The members of a rule are rules.
            let path = path.trim_end_matches("/members");
            let rows = ENDORSED_FIELDS.iter().filter(|row| row.0 <= format && row.1 == path);
            let field = |name: &str| {
                let part = endorsed_part(fields.get(name)?, &format!("{path}/{name}"), format);
                Some((name.to_owned(), part))
            };
            Value::Object(rows.flat_map(|row| row.2.split(' ')).filter_map(field).collect())
        }
        _ => value.clone(),
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct TrustFile {
    format: u32,
    pub deployment: DeploymentId,
    pub charter: KnownCharter,
    /// The highest feature level that a client may sign.
    pub level: u32,
    /// Oldest first. New accounts default to the first.
    pub homes: Vec<TrustedHome>,
    pub custodians: Vec<TrustedCustodian>,
    /// The charter's policy, followed by its former ones.
    pub policies: Vec<TrustedPolicy>,
    pub authorities: Vec<TrustedAuthority>,
}

/// The fields that every kind of member has.
#[derive(Clone, Debug, Serialize)]
pub struct TrustedCompany {
    pub name: String,
    pub entity: String,
    pub jurisdiction: String,
    pub ca_pem: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct TrustedHome {
    #[serde(flatten)]
    pub company: TrustedCompany,
    pub service_name: Option<String>,
    /// The client plane of each node.
    pub urls: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct TrustedCustodian {
    #[serde(flatten)]
    pub company: TrustedCompany,
    /// Its failure domain, if it shares one with other custodians.
    pub bloc: Option<String>,
    /// Names the custodian in the canonical form of a policy, hex.
    pub lasting_id: String,
    pub identity_key: PublicKey,
    pub founding_key: PublicKey,
    /// Its log key signs acknowledgements and attestations.
    pub period: Option<KeyPeriod>,
    /// Whether the exporter knew that `period` is over.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
    /// False once the charter has declared it lost.
    pub endorses: bool,
    /// Whether the charter has declared it lost, and replaced it.
    pub lost: bool,
    pub audit_urls: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct TrustedPolicy {
    pub id: PolicyId,
    /// The form in which deletions name it, hex.
    pub canonical: String,
    pub text: String,
    pub rule: Rule,
}

/// An access structure, as a policy file writes it.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum Rule {
    Custodian(CustodianId),
    Gate { threshold: u8, members: Vec<Rule> },
}

#[derive(Clone, Debug, Serialize)]
pub struct TrustedAuthority {
    #[serde(flatten)]
    pub company: TrustedCompany,
    pub identity_key: PublicKey,
    /// Its sign-in services. No descriptor has them, so whoever exports the file adds them.
    pub sign_in_urls: Vec<String>,
}

impl From<&Structure> for Rule {
    fn from(structure: &Structure) -> Self {
        match structure {
            Structure::Leaf(id) => Self::Custodian(id.clone()),
            Structure::Gate { threshold, children } => Self::Gate {
                threshold: *threshold,
                members: children.iter().map(Self::from).collect(),
            },
        }
    }
}

impl From<&Descriptor> for TrustedCompany {
    fn from(member: &Descriptor) -> Self {
        Self {
            name: member.id.clone(),
            entity: member.legal_entity.clone(),
            jurisdiction: member.jurisdiction.clone(),
            ca_pem: member.ca_pem.clone(),
        }
    }
}

impl TrustFile {
    /// Describes the members and policies of `charter`.
    ///
    /// Only addresses and key periods are taken from `newer`: they change without a revision.
    pub fn of(charter: &Charter, newer: &[Descriptor]) -> Self {
        let newest = |member: &Descriptor| -> Descriptor {
            let same = newer.iter().filter(|other| other.has_terms_of(member));
            same.chain([member]).max_by_key(|d| d.revision).unwrap_or(member).clone()
        };
        let urls = |member: &Descriptor, plane: fn(&PublicPorts) -> Option<u16>| {
            newest(member)
                .addresses(plane)
                .iter()
                .map(|address| format!("https://{address}"))
                .collect()
        };
        let mut blocs = declared_blocs(&charter.policy_file).unwrap_or_default();
        blocs.extend(charter.policy().inner_blocs.clone());
        let replaced = &charter.lost - &charter.policy().policy.custodians();
        let custodian = |member: &Descriptor| {
            let id = member.custodian()?;
            Some(TrustedCustodian {
                company: member.into(),
                bloc: blocs.iter().find(|(_, all)| all.contains(&id)).map(|(name, _)| name.clone()),
                lasting_id: hex::encode(member.lasting_id()),
                identity_key: member.identity_key,
                founding_key: member.founding_key()?,
                period: newest(member).newest_period().cloned(),
                ended: false,
                endorses: !charter.lost.contains(&id),
                lost: replaced.contains(&id),
                audit_urls: urls(member, |ports| ports.audit),
            })
        };
        let policy = |named: &NamedPolicy| TrustedPolicy {
            id: named.policy.id(),
            canonical: hex::encode(named.policy.canonical()),
            text: named.in_words(),
            rule: named.policy.structure().into(),
        };
        let authority = |member: &Descriptor| TrustedAuthority {
            company: member.into(),
            identity_key: member.identity_key,
            sign_in_urls: Vec::new(),
        };
        let home = |member: &Descriptor| TrustedHome {
            company: member.into(),
            service_name: member.service_name.clone(),
            urls: urls(member, |ports| ports.client),
        };
        Self {
            format: FORMAT,
            deployment: charter.deployment(),
            charter: KnownCharter {
                revision: charter.revision,
                hash: charter.hash(),
                ancestors: charter.ancestors().map(|(_, hash)| hash).collect(),
            },
            level: charter.level,
            homes: charter.homes().map(home).collect(),
            custodians: charter.members.values().filter_map(custodian).collect(),
            policies: [charter.policy()].into_iter().chain(charter.former()).map(policy).collect(),
            authorities: charter.of_role(ClusterRole::Authority).map(authority).collect(),
        }
    }

    /// Returns the text that custodians endorse. A change of its bytes voids all endorsements.
    ///
    /// So it has only the fields of the charter's format, and a vector pins their values.
    pub fn text_of(charter: &Charter) -> String {
        format!("{:#}\n", endorsed_part(&json!(Self::of(charter, &[])), "", charter.format))
    }

    /// Describes a local deployment, by the charter that its first home has accepted.
    pub fn of_layout(layout: &Layout) -> Result<Self, FileError> {
        let charter = Charter::in_dir(&layout.home().dir.join("trust"))?;
        let mut file = Self::of(&charter, &[]);
        for home in &mut file.homes {
            if let Some(cluster) = layout.cluster(&home.company.name) {
                let endpoints = cluster.client_endpoints();
                home.urls = endpoints.iter().map(|address| format!("https://{address}")).collect();
            }
        }
        let first = layout.authorities.first().map(|authority| &authority.name);
        for authority in file.authorities.iter_mut().filter(|a| Some(&a.company.name) == first) {
            authority.sign_in_urls.extend(layout.sign_in.clone());
        }
        Ok(file)
    }

    /// Returns the file's text. The same charter and addresses always give the same bytes.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("strings and numbers only") + "\n"
    }

    pub fn save(&self, path: &Path) -> Result<(), FileError> {
        files::replace(path, self.to_json().as_bytes(), Access::Public)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_that_a_later_version_adds_is_not_endorsed() {
        let rule = json!({"threshold": 1, "members": ["ch", {"threshold": 1, "members": ["is"]}]});
        let known = json!({"format": 1, "homes": [{"name": "ae"}], "policies": [{"rule": rule}]});
        let mut later = known.clone();
        for object in ["", "/homes/0", "/policies/0/rule/members/1"] {
            later.pointer_mut(object).unwrap()["ancestors"] = json!([]);
        }
        assert_eq!(endorsed_part(&later, "", 1).to_string(), known.to_string());
    }
}
