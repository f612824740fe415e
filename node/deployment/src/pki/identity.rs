//! The identity in a certificate: exactly one SAN URI
//! `quorate://DEPLOYMENT/ROLE/CLUSTER/NODE`.
//!
//! SPIFFE's X.509-SVID names workloads in the same way.

use crate::config::ClusterRole;
use quorate_core::types::{CustodianId, DeploymentId};
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

pub const SCHEME: &str = "quorate://";

#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum CertRole {
    /// A home's node, on the peer plane.
    Home,
    /// A custodian's node, on the peer plane.
    Custodian,
    /// A person or program on its own cluster's operator plane.
    Operator,
    /// A home node's server certificate on the client plane.
    ClientPlane,
    /// An identity authority, on custodians' registry plane and nowhere else.
    Authority,
    /// The node of a restore drill: on its own planes, and for reading at custodians.
    Drill,
}

impl CertRole {
    pub const ALL: [Self; 6] = [
        Self::Home,
        Self::Custodian,
        Self::Operator,
        Self::ClientPlane,
        Self::Authority,
        Self::Drill,
    ];

    /// Whether the CA of a cluster with this role may issue such a certificate.
    pub fn issued_by(self, cluster: ClusterRole) -> bool {
        match self {
            Self::Home | Self::ClientPlane | Self::Drill => cluster == ClusterRole::Home,
            Self::Custodian => cluster == ClusterRole::Custodian,
            Self::Operator => cluster != ClusterRole::Authority,
            Self::Authority => cluster == ClusterRole::Authority,
        }
    }
}

impl From<ClusterRole> for CertRole {
    fn from(role: ClusterRole) -> Self {
        match role {
            ClusterRole::Home => Self::Home,
            ClusterRole::Custodian => Self::Custodian,
            ClusterRole::Authority => Self::Authority,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("not an X.509 certificate: {0}")]
    NotX509(String),
    #[error("{0} SAN URIs, a Quorate certificate has exactly one")]
    Count(usize),
    #[error("SAN URI {uri:?}: {why}; expected quorate://DEPLOYMENT/ROLE/CLUSTER/NODE")]
    Uri { uri: String, why: String },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CertIdentity {
    pub deployment: DeploymentId,
    pub role: CertRole,
    pub cluster: String,
    /// The node id. Operators and authorities choose any number.
    pub node: u64,
}

impl CertIdentity {
    pub fn uri(&self) -> String {
        format!("{SCHEME}{}/{}/{}/{}", self.deployment, self.role, self.cluster, self.node)
    }

    /// Keeps the intermediates that may vouch for this identity: those of the same node.
    ///
    /// Every chain must pass through here before it is verified. X.509 cannot constrain the path of
    /// a URI, so a node's issuing key could otherwise sign for an operator or another node.
    /// Other certificates are dropped and not refused, because OpenSSL also sends the root.
    pub(super) fn own_issuers<'a>(&self, chain: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
        let role = match self.role {
            CertRole::Home | CertRole::ClientPlane => CertRole::Home,
            CertRole::Custodian => CertRole::Custodian,
            CertRole::Operator | CertRole::Authority | CertRole::Drill => return Vec::new(),
        };
        let node = Ok(Self { role, ..self.clone() });
        chain.iter().filter(|cert| Self::of_certificate(cert) == node).cloned().collect()
    }

    /// Reads the SAN URI of a DER certificate. Does not verify the certificate.
    pub fn of_certificate(der: &[u8]) -> Result<Self, IdentityError> {
        let (_, cert) =
            X509Certificate::from_der(der).map_err(|e| IdentityError::NotX509(e.to_string()))?;
        let san =
            cert.subject_alternative_name().map_err(|e| IdentityError::NotX509(e.to_string()))?;
        let uris: Vec<&str> = san
            .iter()
            .flat_map(|ext| ext.value.general_names.iter())
            .filter_map(|n| match n {
                GeneralName::URI(u) => Some(*u),
                _ => None,
            })
            .collect();
        match uris.as_slice() {
            [one] => one.parse(),
            more => Err(IdentityError::Count(more.len())),
        }
    }
}

impl fmt::Display for CertIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} node {}", self.role, self.cluster, self.node)
    }
}

impl FromStr for CertIdentity {
    type Err = IdentityError;

    fn from_str(uri: &str) -> Result<Self, IdentityError> {
        let bad = |why: &str| IdentityError::Uri {
            uri: uri.chars().take(160).collect(),
            why: why.into(),
        };
        let rest = uri.strip_prefix(SCHEME).ok_or_else(|| bad("wrong scheme"))?;
        let parts: Vec<&str> = rest.split('/').collect();
        let [deployment, role, cluster, node] = parts[..] else {
            return Err(bad("not four parts"));
        };
        let role = role.parse().map_err(|_| bad("unknown role"))?;
        CustodianId::new(cluster).map_err(|_| bad("the cluster is not a name"))?;
        let number: u64 = node.parse().map_err(|_| bad("the node is not a number"))?;
        // One spelling per identity: no "+1", no "01".
        if number.to_string() != node {
            return Err(bad("the node is not in plain decimal"));
        }
        Ok(Self {
            deployment: deployment.parse().map_err(|_| bad("the deployment is not an id"))?,
            role,
            cluster: cluster.into(),
            node: number,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(role: CertRole) -> CertIdentity {
        CertIdentity { deployment: DeploymentId([7; 16]), role, cluster: "ch".into(), node: 3 }
    }

    #[test]
    fn uris_round_trip_for_every_role() {
        for role in CertRole::ALL {
            assert_eq!(id(role).uri().parse::<CertIdentity>().unwrap(), id(role));
        }
    }

    #[test]
    fn other_spellings_are_refused() {
        let good = id(CertRole::Home).uri();
        for bad in [
            good.replace("quorate", "spiffe"),
            good.replace("/home/", "/root/"),
            good.replace("/ch/", "/CH/"),
            good.replace("/ch/", "/../"),
            format!("{good}/4"),
            good.replace("/3", "/03"),
            good.replace("/3", "/+3"),
            good.replace("/3", ""),
            good.replace("0707", "07"),
        ] {
            assert!(bad.parse::<CertIdentity>().is_err(), "{bad}");
        }
    }
}
