//! After a failed fsync the process must exit, never retry.
//!
//! Reproduces "fsyncgate": on an image larger than its backing tmpfs, fsync fails once and then
//! reports success although the data is lost. All acknowledged writes must survive.

use quorate_raft::store::StoreKind;
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use quorate_tests::powercut::{Image, Tmpfs, skipped};
use quorate_tests::storage_load::{read_acks, verify};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

/// Limits each request to an image's loop device to one page, until it is dropped.
///
/// If only a part of a write fits into the backing store, the loop driver of Linux 6.18 reports
/// success for all of it. No program can notice that loss. A single page fits or fails as a whole.
struct SinglePageRequests(PathBuf);

impl SinglePageRequests {
    fn of(image: &Image) -> Self {
        let device = image.dir().metadata().unwrap().dev();
        let (major, minor) = (libc::major(device), libc::minor(device));
        let limit = PathBuf::from(format!("/sys/dev/block/{major}:{minor}/queue/max_sectors_kb"));
        std::fs::write(&limit, "4").unwrap();
        Self(limit)
    }
}

impl Drop for SinglePageRequests {
    fn drop(&mut self) {
        // The next user of the loop device would inherit the limit. 0 selects the default.
        let _ = std::fs::write(&self.0, "0");
    }
}

#[test]
fn a_failed_fsync_stops_the_node_and_keeps_what_was_acknowledged() {
    if skipped("failed fsync") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let thin = Tmpfs::mount(&dir.path().join("thin"), 24).unwrap();
    // From 512 MiB on, ext4 uses blocks of one page. Smaller ones could let a request span two pages.
    let mut image = Image::create(&dir.path().join("thin"), "node", 512, true).unwrap();
    let single_pages = SinglePageRequests::of(&image);
    let acks = dir.path().join("acks");
    let data = image.dir().join("data");
    let out = Command::new(env!("CARGO_BIN_EXE_storage-writer"))
        .args([&data, &acks])
        .args(["redb", "2", "8", "0"])
        .output()
        .unwrap();
    let says = String::from_utf8_lossy(&out.stderr);
    assert_eq!(out.status.code(), Some(EXIT_DISK_FAILED), "{says}");
    assert!(says.contains("stopping") && says.contains("free space"), "{says}");
    let known = read_acks(&acks).unwrap();
    assert!(known.len() > 100, "only {} acknowledgements before the disk failed", known.len());
    // The process has exited. Give the disk more space and verify the acknowledged writes.
    let _ = image.cut();
    drop(single_pages);
    image.unmount().unwrap();
    thin.grow(768).unwrap();
    image.check().unwrap();
    image.mount().unwrap();
    let rt =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    rt.block_on(verify(&data, StoreKind::Redb, 2, &known)).unwrap();
    image.unmount().unwrap();
}
