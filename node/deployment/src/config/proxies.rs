//! The addresses of reverse proxies and load balancers, for nodes and the sign-in service.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// One address, or a range such as `10.0.0.0/28`, that may name its callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ProxyRange(IpNet);

impl ProxyRange {
    pub fn any_contains(ranges: &[Self], address: IpAddr) -> bool {
        // A listener on `[::]` sees IPv4 callers as IPv6 addresses.
        let address = address.to_canonical();
        ranges.iter().any(|range| range.0.contains(&address))
    }
}

impl TryFrom<String> for ProxyRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Self(IpNet::from(address.to_canonical())));
        }
        let Ok(range) = text.parse::<IpNet>() else {
            return Err(format!("write the proxy {text:?} like 10.0.0.5 or 10.0.0.0/28"));
        };
        if range.prefix_len() == 0 {
            return Err(format!("{text} lets every caller choose its address; list only proxies"));
        }
        // `10.0.0.5/8` is how `ip address` prints one machine.
        if range != range.trunc() {
            let (one, all) = (range.addr(), range.trunc());
            return Err(format!("write {one} for one proxy, or {all} for the whole range"));
        }
        Ok(Self(range))
    }
}

impl From<ProxyRange> for String {
    fn from(range: ProxyRange) -> Self {
        range.0.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ProxyRange, String> {
        ProxyRange::try_from(text.to_owned())
    }

    #[test]
    fn proxies_are_addresses_or_ranges_but_never_everybody() {
        let ranges = ["10.0.0.0/28", "192.0.2.1", "fd00::/64"].map(|text| parse(text).unwrap());
        let is_listed = |text: &str| ProxyRange::any_contains(&ranges, text.parse().unwrap());
        assert_eq!(["10.0.0.15", "::ffff:192.0.2.1", "fd00::7"].map(is_listed), [true; 3]);
        assert_eq!(["10.0.0.16", "192.0.2.2", "fd00:1::7"].map(is_listed), [false; 3]);
        for range in ranges {
            assert_eq!(parse(&String::from(range)), Ok(range));
        }
        for bad in ["0.0.0.0/0", "::/0", "10.0.0.5/8", "10.0.0.0/33", "proxy.example", ""] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
