//! Power cuts of one node's storage, on ext4 with and without a journal.
//!
//! Detects writes that are acknowledged before they are durable. The default is 20 cuts per store.
//! Set `QUORATE_POWER_CUTS=200` for a long run, and pass `-- --nocapture` to see the results.
//!
//! Only acknowledgements from before the cut are verified: unlike in a real power cut, the process
//! keeps running. In a few of 200 cuts, all on ext4 with a journal, an in-flight fdatasync returned
//! success although its data was lost. It probably saw that its transaction had ended, but not that
//! the aborted journal had discarded it. Such late acknowledgements are only counted and printed.

use quorate_raft::store::{self, Changes, Store, StoreKind};
use quorate_raft::wal::fatal::EXIT_DISK_FAILED;
use quorate_tests::powercut::{Image, skipped};
use quorate_tests::storage_load::read_acks;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

const GROUPS: u32 = 8;
const IN_FLIGHT: u32 = 4;
/// Cuts on one image before a new one is made.
const CUTS_PER_IMAGE: u32 = 10;
const IMAGE_MIB: u64 = 512;
/// Timeout for the child to exit after its disk fails.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(20);

fn cuts() -> u32 {
    std::env::var("QUORATE_POWER_CUTS").ok().and_then(|s| s.parse().ok()).unwrap_or(20)
}

fn writer(image: &Image, acks: &Path, store: StoreKind) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_storage-writer"));
    command
        .arg(image.dir().join("data"))
        .arg(acks)
        .args([store.as_str(), &GROUPS.to_string(), &IN_FLIGHT.to_string(), "0"])
        .stderr(Stdio::piped());
    command
}

/// Checks the writes in `acks`, in a process of its own.
///
/// Opening the store in the test's own process would race with the next writer in two ways. Sled's
/// threads can change files after the store is closed. And a child that another test is starting
/// can inherit the lock on the directory.
fn verify(image: &Image, acks: &Path, store: StoreKind) -> anyhow::Result<()> {
    let ran = writer(image, acks, store).arg("verify").output()?;
    anyhow::ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    Ok(())
}

fn ended(child: &mut Child) -> i32 {
    let start = Instant::now();
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status.code().unwrap_or(-1);
        }
        if start.elapsed() > EXIT_WAIT_MAX {
            let _ = child.kill();
            let _ = child.wait();
            return -2;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn cut_many(store: StoreKind) {
    if skipped("power cuts") {
        return;
    }
    let (mut total, mut bad) = (0u32, Vec::new());
    let (mut acknowledged, mut late, mut lost_late) = (0, 0, Vec::new());
    'images: for n in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let journal = n % 2 == 0;
        let mut image = Image::create(dir.path(), "node", IMAGE_MIB, journal).unwrap();
        let (acks, all_acks) = (dir.path().join("acks"), dir.path().join("all-acks"));
        for _ in 0..CUTS_PER_IMAGE {
            if total == cuts() {
                break 'images;
            }
            total += 1;
            let before = std::fs::metadata(&acks).map_or(0, |m| m.len());
            let mut child = writer(&image, &acks, store).spawn().unwrap();
            let wait = Duration::from_millis(rand::random_range(0..300));
            let start = Instant::now();
            while std::fs::metadata(&acks).map_or(0, |m| m.len()) == before {
                assert!(start.elapsed() < EXIT_WAIT_MAX, "nothing was acknowledged");
                if let Some(status) = child.try_wait().unwrap() {
                    let says = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
                    panic!("the writer ended by itself before cut {total}, {status}: {says}");
                }
                std::thread::sleep(Duration::from_millis(2));
            }
            std::thread::sleep(wait);
            // Every acknowledgement up to this offset must survive. Later ones count as `late`.
            let said = std::fs::metadata(&acks).unwrap().len();
            image.cut().unwrap();
            let code = ended(&mut child);
            let says = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
            assert_eq!(
                code, EXIT_DISK_FAILED,
                "a failed disk ends the process with a reason: {says}"
            );
            assert!(says.contains("stopping"), "{says}");
            image.restart().unwrap();
            std::fs::copy(&acks, &all_acks).unwrap();
            // A line that spans two pages grows the file in two steps, so `said` can lie within one.
            let text = std::fs::read_to_string(&acks).unwrap();
            let end = text[..said as usize].rfind('\n').unwrap();
            std::fs::write(&acks, &text[..=end]).unwrap();
            let known = read_acks(&acks).unwrap();
            late += read_acks(&all_acks).unwrap().len() - known.len();
            if let Err(e) = verify(&image, &acks, store) {
                bad.push(format!("cut {total} (journal {journal}): {e:#}"));
                acknowledged += known.len();
                continue 'images;
            }
            if let Err(e) = verify(&image, &all_acks, store) {
                lost_late.push(format!("cut {total} (journal {journal}): {e:#}"));
            }
            if total % CUTS_PER_IMAGE == 0 || total == cuts() {
                acknowledged += known.len();
            }
        }
    }
    let (store, bad_count, lost) = (store.as_str(), bad.len(), lost_late.len());
    println!(
        "| store | cuts | acknowledged | bad recoveries | said after the cut | cuts that lost of those |"
    );
    println!("|---|---|---|---|---|---|");
    println!("| {store} | {total} | {acknowledged} | {bad_count} | {late} | {lost} |");
    println!("{lost_late:#?}");
    assert!(bad.is_empty(), "{bad:#?}");
}

#[test]
fn nothing_acknowledged_is_lost_with_redb() {
    cut_many(StoreKind::Redb);
}

#[test]
#[ignore = "slow"]
fn nothing_acknowledged_is_lost_with_sled() {
    cut_many(StoreKind::Sled);
}

/// The rows of one round. Every fourth round is large, so the others leave free pages.
fn rows_of(round: u64) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let count = if round % 4 == 1 { 128 } else { 4u8 };
    (0..count)
        .map(move |n| ([&round.to_be_bytes()[..], &[n]].concat(), vec![round as u8 ^ n; 30_000]))
}

/// Durably replaces each round's rows by those of the next one, until the disk fails.
fn write_rounds(store: &dyn Store, acknowledged: &AtomicU64) {
    for round in acknowledged.load(SeqCst) + 1.. {
        let removed = rows_of(round - 1).map(|(key, _)| (key, None));
        let rows = removed.chain(rows_of(round).map(|(key, value)| (key, Some(value)))).collect();
        let meta = Some(round.to_be_bytes().to_vec());
        if store.commit(Changes { rows, meta }, true).is_err() {
            return;
        }
        acknowledged.store(round, SeqCst);
    }
}

/// A hole in a page that a recovery needs would lose rows that were durable long before.
#[test]
fn nothing_acknowledged_is_lost_while_space_is_returned() {
    if skipped("power cuts") {
        return;
    }
    for journal in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut image = Image::create(dir.path(), "node", IMAGE_MIB, journal).unwrap();
        let data = image.dir().join("data");
        let open = || store::open(StoreKind::Redb, &data, 1 << 20, true).unwrap();
        let mut round = 0;
        for _ in 0..cuts().div_ceil(4) {
            let (store, acknowledged, returned) =
                (open(), AtomicU64::new(round), AtomicU64::new(0));
            let before_cut = std::thread::scope(|threads| {
                threads.spawn(|| write_rounds(&*store, &acknowledged));
                threads.spawn(|| {
                    while let Ok(usage) = store.reclaim(true) {
                        returned.fetch_add(usage.returned_bytes, SeqCst);
                    }
                });
                let start = Instant::now();
                while returned.load(SeqCst) == 0 && start.elapsed() < 3 * EXIT_WAIT_MAX {
                    std::thread::sleep(Duration::from_millis(2));
                }
                std::thread::sleep(Duration::from_millis(rand::random_range(0..300)));
                let before_cut = acknowledged.load(SeqCst);
                image.cut().unwrap();
                before_cut
            });
            assert!(returned.into_inner() > 0, "no hole was punched");
            drop(store);
            image.restart().unwrap();

            let store = open();
            let view = store.view().unwrap();
            round = u64::from_be_bytes(view.meta().unwrap().unwrap().try_into().unwrap());
            assert!(round >= before_cut, "round {before_cut} was durable, but {round} is there");
            let rows = view.rows_after(None, 1000).unwrap();
            assert!(rows.into_iter().eq(rows_of(round)), "round {round} is damaged");
            // Torn pages and holes that no commit needs are no damage.
            while store.scrub().unwrap() == Some(false) {}
        }
    }
}
