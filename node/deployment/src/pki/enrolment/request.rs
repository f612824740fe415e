//! A node's address and public keys as one word: `HOST:PORT/[sealed-]HEX`.

use super::EnrolError;
use crate::pki::descriptor::{PublicKey, verifying};
use quorate_authz::unlock::SlotKind;
use rustls_pki_types::DnsName;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

pub const DEFAULT_PORT: u16 = 7_101;
/// The other planes use the four ports after the peer plane's.
const PORT_MAX: u16 = u16::MAX - 4;
const ADDRESS_BYTES_MAX: usize = 190;
const REQUEST_BYTES_MAX: usize = 600;
const SEALED: &str = "sealed-";
const CHECKSUM_BYTES: usize = 4;

/// The public result of `quorate-node prepare`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeRequest {
    /// A DNS name, or an IP address without brackets.
    pub(in crate::pki) host: String,
    pub(in crate::pki) port: u16,
    /// `SubjectPublicKeyInfo`, DER.
    pub(in crate::pki) issuer_key: Vec<u8>,
    pub(in crate::pki) log_key: PublicKey,
    pub(in crate::pki) witness_key: PublicKey,
    /// Whether the issuing key was sealed before it reached the disk.
    pub(in crate::pki) is_sealed: bool,
}

impl NodeRequest {
    /// Refuses keys that were plain on a disk, unless the node will have a key file anyway.
    pub(in crate::pki) fn require_sealed(&self, provider: SlotKind) -> Result<(), EnrolError> {
        let is_fit = self.is_sealed || provider == SlotKind::KeyFile;
        if is_fit { Ok(()) } else { Err(EnrolError::PlainKeys(self.address())) }
    }

    /// Returns `host:port` of the peer plane.
    pub fn address(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        }
    }
}

/// Parses `HOST[:PORT]`, with an IPv6 address in brackets.
pub(super) fn parse_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, DEFAULT_PORT),
    };
    let host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string(),
        None if host.contains(':') => return None,
        None => host.to_ascii_lowercase(),
    };
    let reachable = match host.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified() && !ip.is_multicast(),
        Err(_) => DnsName::try_from(host.as_str()).is_ok() && !host.ends_with('.'),
    };
    let in_range = host.len() <= ADDRESS_BYTES_MAX && (1..=PORT_MAX).contains(&port);
    (reachable && in_range).then_some((host, port))
}

impl fmt::Display for NodeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys =
            hex::encode([&self.log_key.0[..], &self.witness_key.0, &self.issuer_key].concat());
        let sealed = if self.is_sealed { SEALED } else { "" };
        let text = format!("{}/{sealed}{keys}", self.address());
        // The checksum finds mistakes in copying. It does not authenticate.
        let checksum = hex::encode(&blake3::hash(text.as_bytes()).as_bytes()[..CHECKSUM_BYTES]);
        write!(f, "{text}{checksum}")
    }
}

impl FromStr for NodeRequest {
    type Err = EnrolError;

    fn from_str(text: &str) -> Result<Self, EnrolError> {
        let parse = |text: &str| {
            let (address, keys) = text.split_once('/')?;
            let (host, port) = parse_address(address)?;
            let is_sealed = keys.starts_with(SEALED);
            let keys = hex::decode(keys.trim_start_matches(SEALED)).ok()?;
            let (log_key, rest) = keys.split_first_chunk()?;
            let (witness_key, rest) = rest.split_first_chunk()?;
            let issuer_key = rest.split_last_chunk::<CHECKSUM_BYTES>()?.0.to_vec();
            rcgen::SubjectPublicKeyInfo::from_der(&issuer_key).ok()?;
            let (log_key, witness_key) = (PublicKey(*log_key), PublicKey(*witness_key));
            verifying(&log_key).and(verifying(&witness_key))?;
            let request = Self { host, port, issuer_key, log_key, witness_key, is_sealed };
            (request.to_string() == text).then_some(request)
        };
        let text = Some(text.trim()).filter(|text| text.len() <= REQUEST_BYTES_MAX);
        text.and_then(parse).ok_or(EnrolError::Request)
    }
}

impl TryFrom<String> for NodeRequest {
    type Error = EnrolError;

    fn try_from(text: String) -> Result<Self, EnrolError> {
        text.parse()
    }
}

impl From<NodeRequest> for String {
    fn from(request: NodeRequest) -> Self {
        request.to_string()
    }
}
