//! Finds the caller behind reverse proxies and load balancers.
//!
//! One rule covers every chain: only a listed proxy may name the address before it. A proxy that
//! forwards TCP does so with the PROXY protocol, and one that reads HTTP with `X-Forwarded-For`.
//!
//! Counting hops instead would let a caller who bypasses one proxy choose its address. `Forwarded`
//! and `X-Real-IP` are ignored, because a proxy passes on the headers that it does not write. A
//! server cannot tell that a listed proxy fails to name its callers, so an address selects only
//! limits, never rights.
//!
//! The first bytes show whether a proxy uses the PROXY protocol. Its specification advises against
//! such detection, because a caller could send the header. Here only a listed proxy may, and one
//! that names no caller already lets callers write `X-Forwarded-For`.

use axum::http::HeaderMap;
use quorate_deployment::config::ProxyRange;
use quorate_net::limits::{Admission, Origin};
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// A buffer of this size shows whether a connection begins with the PROXY protocol.
pub(crate) const SIGNATURE_BYTES: usize = V2_SIGNATURE.len();
const V1_SIGNATURE: &[u8] = b"PROXY ";
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const V1_BYTES_MAX: u64 = 107;
const V2_BYTES_MAX: usize = 4 << 10;

/// Returns the origin of a request on a connection from `connection`.
pub(crate) fn origin_of(connection: Origin, headers: &HeaderMap, proxies: &[ProxyRange]) -> Origin {
    let mut origin = connection;
    if let Origin::Proxied(_) = connection {
        // Each proxy appends an entry, or a line. Entries before the caller's are its own claims.
        let lines = headers.get_all("x-forwarded-for").iter().rev();
        let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        for address in entries.map_while(parse_entry) {
            origin = Origin::from(address);
            if !ProxyRange::any_contains(proxies, address) {
                break;
            }
        }
    }
    origin
}

/// Some load balancers add the caller's port, or brackets.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    text.trim_matches(['[', ']'])
        .parse::<IpAddr>()
        .or_else(|_| text.parse::<SocketAddr>().map(|at| at.ip()))
        .ok()
}

/// Gives a proxy's connection to the caller in its PROXY header, if it sends one.
///
/// Both versions are in <https://www.haproxy.org/download/2.6/doc/proxy-protocol.txt>. A sender
/// writes the header at once, so the first read contains the signature.
pub(crate) async fn read_header(
    stream: &mut (impl AsyncBufRead + Unpin),
    admission: &mut Admission,
    proxies: &[ProxyRange],
) -> io::Result<()> {
    if let Origin::Network(_) = admission.origin {
        return Ok(());
    }
    let start = stream.fill_buf().await?;
    let (is_v1, is_v2) = (start.starts_with(V1_SIGNATURE), start.starts_with(V2_SIGNATURE));
    let source = if is_v1 {
        let mut line = Vec::new();
        stream.take(V1_BYTES_MAX).read_until(b'\n', &mut line).await?;
        v1_source(&line)
    } else if is_v2 {
        read_v2_source(stream).await?
    } else {
        return Ok(());
    };
    admission.origin = match source {
        Some(source) => Origin::of(source, proxies),
        // A health check names nobody. This proxy does not read HTTP, so it wrote no header there.
        None => Origin::from(admission.address.ip()),
    };
    admission.address = source.unwrap_or(admission.address);
    admission.place.set_origin(admission.origin);
    Ok(())
}

fn v1_source(line: &[u8]) -> Option<SocketAddr> {
    let words = Vec::from_iter(str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' '));
    let [_, "TCP4" | "TCP6", address, _, port, _] = words[..] else { return None };
    Some(SocketAddr::new(address.parse().ok()?, port.parse().ok()?))
}

async fn read_v2_source(
    stream: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Option<SocketAddr>> {
    const PROXY_COMMAND: u8 = 0x21;
    const TCP_OVER_IPV4: u8 = 0x11;
    const TCP_OVER_IPV6: u8 = 0x21;
    let mut head = [0u8; SIGNATURE_BYTES + 4];
    stream.read_exact(&mut head).await?;
    let [.., command, protocol, high, low] = head;
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > V2_BYTES_MAX {
        return Err(io::Error::other("the PROXY header is too long"));
    }
    let mut body = vec![0u8; length];
    stream.read_exact(&mut body).await?;
    Ok(match (command, protocol) {
        (PROXY_COMMAND, TCP_OVER_IPV4) => v2_source::<4>(&body),
        (PROXY_COMMAND, TCP_OVER_IPV6) => v2_source::<16>(&body),
        _ => None,
    })
}

/// The body has the addresses of source and destination, of `N` bytes each, and then their ports.
fn v2_source<const N: usize>(body: &[u8]) -> Option<SocketAddr>
where
    IpAddr: From<[u8; N]>,
{
    let (address, port) = (body.first_chunk::<N>()?, body.get(2 * N..)?.first_chunk::<2>()?);
    Some(SocketAddr::new(IpAddr::from(*address), u16::from_be_bytes(*port)))
}
