//! Authorisation: signed statements, and the rules that decide who may obtain keys.
//!
//! A peer's certificate only identifies the calling home. A release also needs a [`grant`], a
//! [`deletion`] statement or an approved order (see [`orders`]), and stays within a [`budget`].
//! [`unlock`] decides who can open a custodian's own keys.
#![forbid(unsafe_code)]

pub mod auditor;
pub mod budget;
pub mod canonical;
pub mod chain;
pub mod deletion;
pub mod envelope;
pub mod evidence;
pub mod grant;
pub mod identity;
pub mod jws;
pub mod membership;
pub mod names;
pub mod officers;
pub mod orders;
pub mod periods;
pub mod service;
pub mod standing;
pub mod unlock;
#[cfg(test)]
mod vectors;

use quorate_core::types::{DeploymentId, HomeId, NodeId};
use std::collections::BTreeMap;

/// How `status` describes the permission that a release needs.
pub const RELEASE_AUTHORITY: &str = "grants signed by users' devices";

/// The identity in a peer's certificate, verified against the CA of the cluster it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomePeer {
    pub deployment: DeploymentId,
    pub home: HomeId,
    pub node: NodeId,
}

/// The sender that a request claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedPeer {
    pub deployment: DeploymentId,
    pub home: HomeId,
    /// `None` for requests that name no node.
    pub node: Option<NodeId>,
}

/// Proof that [`authorise_peer`] accepted a home node.
///
/// It suffices to store and abandon shares, but not to release them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorisedPeer {
    home: HomeId,
    node: NodeId,
    ca: [u8; 32],
}

impl AuthorisedPeer {
    pub fn home(&self) -> &HomeId {
        &self.home
    }
    pub fn node(&self) -> NodeId {
        self.node
    }
    /// Returns the hash of the home's trusted CA.
    pub fn ca(&self) -> &[u8; 32] {
        &self.ca
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("the {what} names deployment {got}, this custodian serves {expected}")]
    Deployment { what: &'static str, got: DeploymentId, expected: DeploymentId },
    #[error("the request names {claimed}, but the peer certificate names {peer}")]
    NotThePeer { claimed: String, peer: String },
    #[error("home {0} is not known here; accept a charter that names it")]
    UnknownHome(HomeId),
}

/// Checks that a request names the same deployment, home and node as the certificate.
///
/// The home must be in `known_homes`, which maps homes to the hashes of their CAs. After an error,
/// the caller must not propose the request.
pub fn authorise_peer(
    serves: &DeploymentId,
    known_homes: &BTreeMap<HomeId, [u8; 32]>,
    peer: &HomePeer,
    claimed: &ClaimedPeer,
) -> Result<AuthorisedPeer, AuthError> {
    for (what, got) in [("peer certificate", peer.deployment), ("request", claimed.deployment)] {
        if got != *serves {
            return Err(AuthError::Deployment { what, got, expected: *serves });
        }
    }
    let same_node = claimed.node.is_none_or(|n| n == peer.node);
    if peer.home != claimed.home || !same_node {
        let node = claimed.node.map_or_else(|| "any".to_owned(), |n| n.to_string());
        return Err(AuthError::NotThePeer {
            claimed: format!("{}/{node}", claimed.home),
            peer: format!("{}/{}", peer.home, peer.node),
        });
    }
    let Some(ca) = known_homes.get(&peer.home) else {
        return Err(AuthError::UnknownHome(peer.home.clone()));
    };
    Ok(AuthorisedPeer { home: peer.home.clone(), node: peer.node, ca: *ca })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home(name: &str) -> HomeId {
        HomeId::new(name).unwrap()
    }

    #[test]
    fn only_the_known_home_itself_passes() {
        let d = DeploymentId([1; 16]);
        let known = BTreeMap::from([(home("ae"), [7; 32])]);
        let peer = HomePeer { deployment: d, home: home("ae"), node: 2 };
        let claim = |dep, h: &str, node| ClaimedPeer { deployment: dep, home: home(h), node };
        let ok = authorise_peer(&d, &known, &peer, &claim(d, "ae", Some(2))).unwrap();
        assert_eq!((ok.home().as_str(), ok.node()), ("ae", 2));
        assert_eq!(ok.ca(), &[7; 32]);
        assert!(authorise_peer(&d, &known, &peer, &claim(d, "ae", None)).is_ok());

        let other = DeploymentId([2; 16]);
        assert!(matches!(
            authorise_peer(&d, &known, &peer, &claim(other, "ae", Some(2))),
            Err(AuthError::Deployment { .. })
        ));
        assert!(matches!(
            authorise_peer(&other, &known, &peer, &claim(other, "ae", Some(2))),
            Err(AuthError::Deployment { .. })
        ));
        for (h, n) in [("zz", Some(2)), ("ae", Some(1))] {
            assert!(matches!(
                authorise_peer(&d, &known, &peer, &claim(d, h, n)),
                Err(AuthError::NotThePeer { .. })
            ));
        }
        assert_eq!(
            authorise_peer(&d, &BTreeMap::new(), &peer, &claim(d, "ae", Some(2))),
            Err(AuthError::UnknownHome(home("ae")))
        );
    }
}
