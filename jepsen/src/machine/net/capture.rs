//! Writes the packets that a port sent as a classic pcap file with raw IP frames.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Magic number for microseconds, version 2.4, local time zone, accuracy.
const HEADER: [u32; 4] = [0xa1b2_c3d4, 2 | 4 << 16, 0, 0];
/// `LINKTYPE_RAW` of the registry of link types.
const RAW_IP: u32 = 101;
/// Limit per port.
const BYTES_MAX: u64 = 64 << 20;

pub(super) struct Capture {
    to: BufWriter<File>,
    left: u64,
}

impl Capture {
    /// Returns `None` if the file cannot be written. The run then continues without it.
    pub(super) fn begin(path: &Path) -> Option<Self> {
        let mut to = BufWriter::new(File::create(path).ok()?);
        let header = HEADER.into_iter().chain([super::MTU as u32 + 100, RAW_IP]);
        let header: Vec<u8> = header.flat_map(u32::to_le_bytes).collect();
        to.write_all(&header).ok()?;
        Some(Self { to, left: BYTES_MAX })
    }

    pub(super) fn packet(&mut self, packet: &[u8]) {
        let Some(left) = self.left.checked_sub(packet.len() as u64 + 16) else {
            return;
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default();
        let size = packet.len() as u32;
        let header = [now.as_secs() as u32, now.subsec_micros(), size, size];
        let header = header.map(u32::to_le_bytes).concat();
        let written = self.to.write_all(&header);
        // Readers tolerate a truncated last packet.
        let written = written.and_then(|()| self.to.write_all(packet));
        self.left = if written.is_ok() { left } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::Directory;

    #[test]
    fn packets_stand_behind_their_lengths() {
        let dir = Directory::new("capture");
        let path = dir.0.join("a.pcap");
        let mut capture = Capture::begin(&path).unwrap();
        capture.packet(b"one");
        capture.left = 17;
        capture.packet(b"no room");
        drop(capture);
        let bytes = std::fs::read(&path).unwrap();
        assert_eq!(bytes.len(), 24 + 16 + 3);
        assert_eq!(bytes[..4], [0xd4, 0xc3, 0xb2, 0xa1]);
        assert_eq!((bytes[4], bytes[6], bytes[20]), (2, 4, 101));
        assert_eq!(bytes[32..36], 3_u32.to_le_bytes());
        assert_eq!(bytes[40..], *b"one");
    }
}
