//! Dumps the memory of a running process, as an attacker with root access could.

use anyhow::Context;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

const CHUNK: usize = 1 << 20;
const PAGE: usize = 4096;

/// Parses the writable address ranges from `/proc/PID/maps`.
fn regions(maps: &str) -> impl Iterator<Item = (u64, u64)> {
    maps.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        let (range, allowed) = (words.next()?, words.next()?);
        let (from, to) = range.split_once('-')?;
        let hex = |text| u64::from_str_radix(text, 16).ok();
        allowed.starts_with("rw").then_some((hex(from)?, hex(to)?))
    })
}

/// Writes the non-zero pages of a process to a file, and returns the number of bytes.
pub fn take(pid: u32, to: &Path) -> anyhow::Result<u64> {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let memory = File::open(format!("/proc/{pid}/mem")).context("open the memory")?;
    let mut out = BufWriter::new(File::create(to)?);
    let (mut chunk, mut taken) = (vec![0u8; CHUNK], 0);
    for (from, to) in regions(&maps) {
        let mut at = from;
        while at < to {
            let size = CHUNK.min((to - at) as usize);
            // Skip guard pages and other unreadable ones.
            let read = memory.read_at(&mut chunk[..size], at).unwrap_or(0);
            for page in chunk[..read].chunks(PAGE) {
                // The allocator reserves a gigabyte of addresses. Comparing slices is fast even unoptimised.
                if page != &[0; PAGE][..page.len()] {
                    out.write_all(page)?;
                    taken += page.len() as u64;
                }
            }
            at += if read == 0 { PAGE.min(size) } else { read } as u64;
        }
    }
    out.flush()?;
    anyhow::ensure!(taken > 0, "cannot read any memory of process {pid}");
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::Directory;

    #[test]
    fn what_a_process_holds_is_found_in_its_memory() {
        let dir = Directory::new("memory");
        // Computed at run time, so that the binary does not contain it.
        let secret: Vec<u8> = (0..32_u8).map(|i| i.wrapping_mul(37) ^ 0x5a).collect();
        let kept = std::hint::black_box(vec![secret.clone(); 3]);
        let path = dir.0.join("core");
        take(std::process::id(), &path).unwrap();
        let core = std::fs::read(&path).unwrap();
        assert!(core.windows(32).any(|w| w == secret));
        drop(kept);
        let maps = "00400000-00401000 r-xp 0 0:0 0 /a\n7f00-8f00 rw-p 0 0:0 0 [heap]\nx\n";
        assert_eq!(regions(maps).collect::<Vec<_>>(), [(0x7f00, 0x8f00)]);
    }
}
