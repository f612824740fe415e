//! After a failed fsync the process must exit, never retry.
//!
//! Reproduces "fsyncgate": on an image larger than its backing tmpfs, fsync fails once and then
//! reports success although the data is lost. All acknowledged writes must survive.

use quorate_raft::store::StoreKind;
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use quorate_tests::powercut::{Image, Tmpfs, skipped};
use quorate_tests::storage_load::{read_acks, verify};
use std::process::Command;

#[test]
fn a_failed_fsync_stops_the_node_and_keeps_what_was_acknowledged() {
    if skipped("failed fsync") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let thin = Tmpfs::mount(&dir.path().join("thin"), 24).unwrap();
    let mut image = Image::create(&dir.path().join("thin"), "node", 128, true).unwrap();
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
    image.unmount().unwrap();
    thin.grow(256).unwrap();
    image.check().unwrap();
    image.mount().unwrap();
    let rt =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    rt.block_on(verify(&data, StoreKind::Redb, 2, &known)).unwrap();
    image.unmount().unwrap();
}
