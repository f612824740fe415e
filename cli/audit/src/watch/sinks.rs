//! Delivers events as JSON lines to standard output, a file or syslog.

use quorate_client::exit::{Exit, Failure};
use quorate_platform::TcpStream;
use quorate_review::{Event, Severity};
use serde_json::json;
use std::io::{self, Write};
use std::net::{ToSocketAddrs, UdpSocket};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

const SEND_MAX: Duration = Duration::from_secs(30);
/// "Log audit" in RFC 5424.
const FACILITY: u8 = 13;

#[derive(Debug, clap::Args)]
pub struct Sinks {
    /// Append events to this file [default without --syslog: standard output]
    #[arg(long, value_name = "FILE")]
    events: Option<PathBuf>,
    /// Send events to syslog as RFC 5424: tcp://HOST:PORT, udp://HOST:PORT or a socket such as /dev/log
    #[arg(long, value_name = "ADDRESS", value_parser = Syslog::parse)]
    syslog: Option<Syslog>,
}

impl Sinks {
    pub fn is_stdout(&self) -> bool {
        self.events.is_none() && self.syslog.is_none()
    }

    /// Delivers all events. After a failure, some of them may have arrived.
    pub async fn send(&self, events: &[Event]) -> Result<(), Failure> {
        if events.is_empty() {
            return Ok(());
        }
        let lines = || events.iter().map(|event| line(event) + "\n").collect::<String>();
        let failed = |to: &str, e: io::Error| {
            let next = "check the receiver; the next round sends these events again";
            Failure::new(Exit::Usage, "events", format!("cannot send events to {to}: {e}"), next)
        };
        match &self.events {
            Some(path) => append(path, &lines()).map_err(|e| failed(&path.to_string_lossy(), e))?,
            // A closed pipe is an error here, because nobody received the events.
            None if self.is_stdout() => {
                io::stdout()
                    .write_all(lines().as_bytes())
                    .map_err(|e| failed("standard output", e))?;
            }
            None => {}
        }
        match &self.syslog {
            Some(syslog) => syslog.send(events).await.map_err(|e| failed("syslog", e)),
            None => Ok(()),
        }
    }
}

/// Opens the file anew for each round, so that it can be rotated.
fn append(path: &Path, lines: &str) -> io::Result<()> {
    let mut file = std::fs::File::options().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(lines.as_bytes())?;
    if file.metadata()?.is_file() { file.sync_all() } else { Ok(()) }
}

/// Formats an event's time as RFC 3339, unless a log dated it beyond the year 9999.
fn timestamp(event: &Event) -> Option<String> {
    Some(quorate_terminal::output::time(event.time_ms).replace(' ', "T"))
        .filter(|time| time.ends_with('Z'))
}

fn line(event: &Event) -> String {
    let mut value = json!(event);
    value["time"] = json!(timestamp(event));
    value.to_string()
}

#[derive(Clone, Debug)]
enum Syslog {
    Tcp(String),
    Udp(String),
    Unix(PathBuf),
}

impl Syslog {
    fn parse(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some(("tcp", address)) => Ok(Self::Tcp(address.into())),
            Some(("udp", address)) => Ok(Self::Udp(address.into())),
            None if text.starts_with('/') => Ok(Self::Unix(text.into())),
            _ => Err("write tcp://HOST:PORT, udp://HOST:PORT or the path of a socket".into()),
        }
    }

    async fn send(&self, events: &[Event]) -> io::Result<()> {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let messages = Vec::from_iter(events.iter().map(|event| message(event, host.trim())));
        match self {
            Self::Tcp(address) => {
                let mut stream = timeout(SEND_MAX, TcpStream::connect_direct(address)).await??;
                for message in messages {
                    // Octet counting, RFC 6587.
                    let frame = format!("{} {message}", message.len());
                    timeout(SEND_MAX, stream.write_all(frame.as_bytes())).await??;
                }
                Ok(())
            }
            Self::Udp(address) => {
                let to = address.to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound)?;
                let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
                socket.connect(to)?;
                messages.iter().try_for_each(|m| socket.send(m.as_bytes()).map(drop))
            }
            Self::Unix(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.set_write_timeout(Some(SEND_MAX))?;
                messages.iter().try_for_each(|m| socket.send_to(m.as_bytes(), path).map(drop))
            }
        }
    }
}

fn message(event: &Event, host: &str) -> String {
    let severity = match event.severity {
        Severity::Breach => 2,
        Severity::Warning => 4,
        Severity::Note => 5,
    };
    let is_name = !host.is_empty() && host.bytes().all(|b| b.is_ascii_graphic());
    let (priority, host) = (FACILITY * 8 + severity, if is_name { host } else { "-" });
    let (time, pid) = (timestamp(event).unwrap_or_else(|| "-".into()), std::process::id());
    format!("<{priority}>1 {time} {host} quorate-audit {pid} {} - {}", event.event, line(event))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_review::EventName;
    use std::io::Read;

    #[test]
    fn every_syslog_transport_carries_one_rfc_5424_message_for_an_event() {
        let events =
            [Event::of_watch(EventName::Failure, Severity::Warning, 1_000, "zwölf\n<0>1 forged")];
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let send = |to: String| runtime.block_on(Syslog::parse(&to).unwrap().send(&events));
        let check = |message: &[u8]| {
            let fields: Vec<_> = str::from_utf8(message).unwrap().splitn(8, ' ').collect();
            let expected = ["<108>1", "1970-01-01T00:00:01Z", "quorate-audit", "failure", "-"];
            assert_eq!([0, 1, 3, 5, 6].map(|n| fields[n]), expected);
            assert!(fields[7].contains(r#""what":"zwölf <0>1 forged""#), "{fields:?}");
        };
        let mut buffer = [0; 1024];
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        send(format!("udp://{}", udp.local_addr().unwrap())).unwrap();
        let length = udp.recv(&mut buffer).unwrap();
        check(&buffer[..length]);

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log").display().to_string();
        assert!(send(path.clone()).is_err());
        let unix = UnixDatagram::bind(&path).unwrap();
        send(path).unwrap();
        let length = unix.recv(&mut buffer).unwrap();
        check(&buffer[..length]);

        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        send(format!("tcp://{}", tcp.local_addr().unwrap())).unwrap();
        let mut frame = String::new();
        tcp.accept().unwrap().0.read_to_string(&mut frame).unwrap();
        let (length, message) = frame.split_once(' ').unwrap();
        assert_eq!(length.parse(), Ok(message.len()));
        check(message.as_bytes());
    }
}
