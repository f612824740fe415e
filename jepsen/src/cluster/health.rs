//! Queries a node's health plane: readiness, state hashes and metrics.

use anyhow::{Context, ensure};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const ANSWER_BYTES_MAX: u64 = 16 << 20;
/// Short, because the node may be partitioned.
const CONNECT_MAX: Duration = Duration::from_millis(500);
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Returns the status code and the body.
pub fn get(at: SocketAddr, path: &str) -> anyhow::Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&at, CONNECT_MAX)?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    stream.set_write_timeout(Some(ANSWER_MAX))?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {at}\r\nconnection: close\r\n\r\n")?;
    let mut bytes = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let status = text.split(' ').nth(1).and_then(|s| s.parse().ok());
    let status = status.context("no status line")?;
    let body = text.split_once("\r\n\r\n").map_or("", |(_, b)| b);
    Ok((status, body.to_owned()))
}

/// Fails with the node's explanation if it is not ready.
pub fn ready(at: SocketAddr) -> anyhow::Result<()> {
    expect_ok(at, "/readyz?scope=node")
}

/// Like [`ready`], but also fails during an outage of the service, such as a freeze.
pub fn serving(at: SocketAddr) -> anyhow::Result<()> {
    expect_ok(at, "/readyz")
}

fn expect_ok(at: SocketAddr, path: &str) -> anyhow::Result<()> {
    let (status, body) = get(at, path)?;
    ensure!(status == 200, "{status}: {}", body.trim());
    Ok(())
}

/// A group's state: group, applied index, hash.
pub type GroupState = (u64, u64, String);

pub fn state_hashes(at: SocketAddr) -> anyhow::Result<Vec<GroupState>> {
    let (status, body) = get(at, "/state-hash")?;
    ensure!(status == 200, "{status}: {body}");
    let groups: Vec<serde_json::Value> = serde_json::from_str(&body)?;
    let one = |g: &serde_json::Value| {
        Some((g["group"].as_u64()?, g["applied"].as_u64()?, g["hash"].as_str()?.to_owned()))
    };
    groups.iter().map(|g| one(g).context(body.clone())).collect()
}

/// Sums a metric over its labels. A missing metric is 0.
pub fn metric(at: SocketAddr, name: &str) -> anyhow::Result<f64> {
    metric_with(at, name, "")
}

/// Sums the series of a metric whose labels contain `with`, such as `kind="release"`.
pub fn metric_with(at: SocketAddr, name: &str, with: &str) -> anyhow::Result<f64> {
    let (status, page) = get(at, "/metrics")?;
    ensure!(status == 200, "{status}");
    Ok(sum_of(&page, name, with))
}

fn sum_of(page: &str, name: &str, with: &str) -> f64 {
    page.lines()
        .filter_map(|l| l.strip_prefix(name))
        .filter(|rest| rest.starts_with(['{', ' ']) && rest.contains(with))
        .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_summed_over_its_labels_and_no_other() {
        let page = "# TYPE a gauge\na{x=\"1\"} 2\na{x=\"2\"} 3.5\nab 7\na 1\n";
        assert_eq!(sum_of(page, "a", ""), 6.5);
        assert_eq!(sum_of(page, "a", "x=\"2\""), 3.5);
        assert_eq!(sum_of(page, "b", ""), 0.0);
    }
}
