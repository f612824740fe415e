//! The peer plane: one multiplexed, mutually authenticated TLS 1.3 connection
//! per peer, carrying requests of several services.
//!
//! ```text
//!  PeerClient ── call(target, service, body) ──▶ link task ══TLS══▶ PeerServer ─▶ Service
//!                 NotSent | Unknown | Refused      (one per peer)      role check per service
//! ```
//!
//! This module never retries. It reports whether a request may have been executed, because only the
//! caller knows whether repeating it is safe.

pub mod client;
pub mod descriptors;
pub mod frame;
mod guard;
mod link;
pub mod server;

pub use client::{PeerClient, PeerClientOptions};
pub use guard::NodeGuard;
pub use server::{PeerServer, ServerOptions};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use quorate_core::types::NodeId;
use quorate_core::types::bound::FreeText;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::CertIdentity;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;

const WRITE_WAIT_MAX: Duration = Duration::from_secs(10);

pub type ServiceId = u16;

/// The services of this build. Numbers are wire format: never reuse one.
pub mod services {
    use super::ServiceId;
    /// Raft messages and snapshot chunks, inside one cluster.
    pub const RAFT: ServiceId = 1;
    /// Requests from a home to a custodian.
    pub const CUSTODIAN: ServiceId = 2;
    /// Requests a home node forwards to a shard's leader.
    pub const HOME: ServiceId = 3;
    /// Between the nodes of one custodian: wrapping keys for a new node.
    pub const CUSTODIAN_INTERNAL: ServiceId = 4;
    /// A node's feature level, for other clusters.
    pub const FEATURE_LEVEL: ServiceId = 5;
    /// Between custodians: tips of chains and missing statements.
    pub const CUSTODIAN_EXCHANGE: ServiceId = 6;
    /// Between the nodes of one home: chunks of large objects.
    pub const HOME_CHUNKS: ServiceId = 7;
    /// A node's time, for homes.
    pub const CLOCK: ServiceId = 9;
    /// Between the nodes of one cluster: the accepted trust bundle.
    pub const TRUST: ServiceId = 12;
    /// Between the nodes of one custodian: the first request of each connection.
    pub const NODE_KEY: ServiceId = 13;
    /// Between the nodes of one cluster: key slots for a learner.
    pub const SLOTS: ServiceId = 14;
    /// Between all nodes: newer revisions of descriptors.
    pub const DESCRIPTORS: ServiceId = 20;
    /// Whether a custodian's node works, or why not, for homes.
    pub const CONDITION: ServiceId = 21;
}

/// Whose certificate made a handshake fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusedCertificate {
    Own,
    Peer,
}

/// A peer's identity, taken from its certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PeerIdentity {
    pub role: ClusterRole,
    pub cluster: String,
    pub node: NodeId,
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} node {}", self.role, self.cluster, self.node)
    }
}

impl PeerIdentity {
    /// Returns `None` for roles that cannot use the peer plane.
    ///
    /// A restore drill has the identity of a node of its home. See [`Service::answer_drill`].
    pub fn from_cert(id: &CertIdentity) -> Option<Self> {
        use quorate_deployment::pki::CertRole;
        let role = match id.role {
            CertRole::Home | CertRole::Drill => ClusterRole::Home,
            CertRole::Custodian => ClusterRole::Custodian,
            CertRole::Operator | CertRole::ClientPlane | CertRole::Authority => return None,
        };
        Some(Self { role, cluster: id.cluster.clone(), node: id.node })
    }
}

/// The node to call. The server's certificate must match it exactly.
pub type PeerTarget = PeerIdentity;

quorate_core::numbered! {
    /// An error that a server sends instead of a reply.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
    pub enum ServiceError {
        /// Too many requests of this service in flight from this peer; nothing was done.
        #[error("busy: {0}")]
        Busy(#[serde(with = "FreeText")] String) = 1,
        /// The peer's role or cluster may not use this service; nothing was done.
        #[error("forbidden: {0}")]
        Forbidden(#[serde(with = "FreeText")] String) = 2,
        /// No such service here (another version, or still starting); nothing was done.
        #[error("no service {0} here")]
        NoService(ServiceId) = 3,
        /// The request cannot be decoded or breaks a limit; nothing was done.
        #[error("invalid request: {0}")]
        Invalid(#[serde(with = "FreeText")] String) = 4,
        /// The service failed, and the outcome is unknown.
        #[error("failed: {0}")]
        Failed(#[serde(with = "FreeText")] String) = 5,
    }
}

impl ServiceError {
    /// Whether the request certainly had no effect.
    pub fn nothing_was_done(&self) -> bool {
        !matches!(self, Self::Failed(_))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of the request left this process.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The connection broke or timed out after sending, so the request may have been executed.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The peer answered with an error; see [`ServiceError::nothing_was_done`].
    #[error("refused by the peer: {0}")]
    Refused(ServiceError),
}

impl CallError {
    /// Whether the request certainly had no effect.
    pub fn nothing_was_done(&self) -> bool {
        match self {
            Self::NotSent(_) => true,
            Self::Unknown(_) => false,
            Self::Refused(e) => e.nothing_was_done(),
        }
    }
}

/// A reply with an optional deadline for sending it.
pub struct Answer {
    pub body: Vec<u8>,
    pub departing: Option<SendDeadline>,
}

/// The deadline by which a reply must be written to the socket.
///
/// A late reply is dropped. If writing has already begun, the connection is closed.
pub struct SendDeadline {
    pub until: Instant,
    /// Dropped when the reply has been written completely or abandoned.
    pub guard: Box<dyn Send>,
}

/// Handles requests from peers.
#[async_trait]
pub trait Service: Send + Sync + 'static {
    /// Handles one request. `from` is authenticated and has passed the [`Allow`] check.
    async fn call(&self, from: PeerIdentity, body: Bytes) -> Result<Vec<u8>, ServiceError>;

    /// Like [`Service::call`]. Override it to give replies a deadline.
    async fn answer(&self, from: PeerIdentity, body: Bytes) -> Result<Answer, ServiceError> {
        Ok(Answer { body: self.call(from, body).await?, departing: None })
    }

    /// Like [`Service::answer`]. Override it to learn the address that the peer connects from.
    async fn answer_from(
        &self,
        from: PeerIdentity,
        _source: IpAddr,
        body: Bytes,
    ) -> Result<Answer, ServiceError> {
        self.answer(from, body).await
    }

    /// Gets all requests of a restore drill, instead of the other methods.
    async fn answer_drill(&self, from: PeerIdentity, _body: Bytes) -> Result<Answer, ServiceError> {
        Err(ServiceError::Forbidden(format!("{from} has the certificate of a restore drill")))
    }
}

/// The peers that may use a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allow {
    /// Nodes of this node's own cluster.
    SameCluster,
    /// Nodes of any trusted home.
    Homes,
    /// Nodes of any trusted custodian.
    Custodians,
    AnyPeer,
}

impl Allow {
    /// Whether `peer` may call a service of `own`.
    pub fn permits(self, own: &PeerIdentity, peer: &PeerIdentity) -> bool {
        match self {
            Self::SameCluster => own.role == peer.role && own.cluster == peer.cluster,
            Self::Homes => peer.role == ClusterRole::Home,
            Self::Custodians => peer.role == ClusterRole::Custodian,
            Self::AnyPeer => true,
        }
    }
}

#[cfg(test)]
mod tests;

/// Writes and empties `buffer`. After an error, the connection must be dropped.
async fn flush(
    writer: &mut (impl AsyncWriteExt + Unpin),
    buffer: &mut BytesMut,
    timeout: Duration,
) -> Result<(), String> {
    if buffer.is_empty() {
        return Ok(());
    }
    let all = async {
        writer.write_all(buffer).await?;
        writer.flush().await
    };
    let done = tokio::time::timeout(timeout, all).await;
    buffer.clear();
    match done {
        Ok(Ok(())) => Ok(()),
        Ok(Err(e)) => Err(format!("write failed: {e}")),
        Err(_) => Err("write timed out: the peer does not read".into()),
    }
}
