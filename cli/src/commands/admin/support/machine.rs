//! The parts of a support bundle that come from a node's own machine.
//!
//! Of the files in the node's directory, only `config.toml` is opened.

use super::redact::REMOVED;
use super::{ANSWER_MS_MAX, Part};
use quorate_client::exit::Failure;
use quorate_deployment::config::{Config, ConfigError};
use quorate_platform::TcpStream;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const FILES_MAX: usize = 500;
const LOG_LINES_MAX: usize = 5_000;
const LINE_BYTES_MAX: u64 = 4 << 10;
const REPLY_BYTES_MAX: u64 = 8 << 20;

const SYSTEM_FILES: [&str; 4] =
    ["/etc/os-release", "/proc/version", "/proc/loadavg", "/proc/meminfo"];
/// Marks the first line of a log record. Further lines can quote a file or a panic's data.
const RECORD_MARKS: [&str; 6] =
    ["Z  INFO ", "Z  WARN ", "Z ERROR ", "quorate-node: ", "quorate-node.service", " panicked at "];

pub(super) async fn collect(dir: &Path) -> Result<Vec<Part>, Failure> {
    let read = |path: &str| (format!("node{path}"), lines(std::fs::read_to_string(path)));
    let mut parts = Vec::from(SYSTEM_FILES.map(read));
    let mut dirs = VecDeque::from([dir.to_owned()]);
    let config = match Config::load(&dir.join("config.toml")) {
        Ok(config) => {
            for route in ["/readyz", "/metrics"] {
                parts.push((format!("node{route}"), lines(get(config.listen.health, route).await)));
            }
            if config.data_dir.is_symlink() || !config.data_dir.starts_with(dir) {
                dirs.push_back(config.data_dir.clone());
            }
            serde_json::to_value(config).map_err(|e| e.to_string())
        }
        Err(ConfigError::Read { path, source }) => {
            return Err(Failure::file("read", &path, &source));
        }
        // The parser's message quotes the file.
        Err(ConfigError::Parse { .. }) => {
            Err("config.toml cannot be parsed; `quorate-node --check` shows where".into())
        }
        Err(e @ ConfigError::Invalid { .. }) => Err(e.to_string()),
    };
    parts.push(("node/config".into(), config));
    parts.push(("node/files".into(), Ok(json!(list_files(dirs)))));
    Ok(parts)
}

fn lines(text: io::Result<String>) -> Result<Value, String> {
    text.map(|text| text.lines().collect()).map_err(|e| e.to_string())
}

/// Returns a reply of the health listener, with its status line and headers.
async fn get(address: SocketAddr, route: &str) -> io::Result<String> {
    let exchange = async {
        let mut stream = TcpStream::connect_direct(&address.to_string()).await?;
        stream.write_all(format!("GET {route} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut reply = String::new();
        stream.take(REPLY_BYTES_MAX).read_to_string(&mut reply).await?;
        if reply.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(reply) }
    };
    tokio::time::timeout(Duration::from_millis(ANSWER_MS_MAX), exchange).await?
}

/// Lists upper directories first, so that large objects cannot displace the other files.
fn list_files(mut dirs: VecDeque<PathBuf>) -> Vec<String> {
    let mut out = Vec::new();
    while let Some(dir) = dirs.pop_front() {
        let entries = dir.read_dir().map_err(|e| out.push(format!("{}: {e}", dir.display())));
        let room = FILES_MAX.saturating_sub(out.len());
        for entry in entries.into_iter().flatten().flatten().take(room) {
            let Ok(file) = entry.metadata() else { continue };
            let (path, mode, uid, bytes) = (entry.path(), file.mode(), file.uid(), file.len());
            out.push(format!("{}: mode {mode:o}, owner {uid}, {bytes} bytes", path.display()));
            dirs.extend(file.is_dir().then_some(path));
        }
    }
    out.sort();
    out
}

/// Returns the first line of each of the last records.
pub(super) fn read_log(path: &Path) -> io::Result<VecDeque<String>> {
    let mut file = BufReader::new(std::fs::File::open(path)?);
    let (mut out, mut bytes) = (VecDeque::<String>::new(), Vec::new());
    while file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)? > 0 {
        if !bytes.ends_with(b"\n") {
            file.skip_until(b'\n')?;
        }
        let line = String::from_utf8_lossy(&bytes);
        if RECORD_MARKS.iter().any(|mark| line.contains(mark)) {
            out.push_back(line.trim_end().to_owned());
        } else if out.back().is_none_or(|last| last != REMOVED) {
            out.push_back(REMOVED.into());
        }
        if out.len() > LOG_LINES_MAX {
            out.pop_front();
        }
        bytes.clear();
    }
    Ok(out)
}
