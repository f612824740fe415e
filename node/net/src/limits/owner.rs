//! The address and the account that a place in a pool is counted for.

use quorate_deployment::config::ProxyRange;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Where a caller connects from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// An IPv4 address, or an IPv6 /64, because one subscriber has at least that much.
    Network(IpAddr),
    /// One connection of a configured proxy, whose address many callers share.
    Proxied(SocketAddr),
}

impl Origin {
    /// Returns the origin of a connection from `address`.
    pub fn of(address: SocketAddr, proxies: &[ProxyRange]) -> Self {
        match ProxyRange::any_contains(proxies, address.ip()) {
            true => Self::Proxied(address),
            false => address.ip().into(),
        }
    }
}

impl From<IpAddr> for Origin {
    fn from(address: IpAddr) -> Self {
        // A listener on `[::]` sees all IPv4 callers in one /64.
        Self::Network(match address.to_canonical() {
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64)).into(),
            v4 => v4,
        })
    }
}

/// Who a caller is, as far as the node has verified it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Principal {
    /// Anybody at the owner's origin.
    Unknown,
    /// The anonymous sender of requests on one connection.
    Connection(SocketAddr),
    /// The id of an account, service, auditor or cluster.
    Verified([u8; 32]),
}

/// The holder of a place. The place counts for both fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Owner {
    pub origin: Origin,
    pub principal: Principal,
}
