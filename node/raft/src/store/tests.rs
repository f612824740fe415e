//! Checks every store against a `BTreeMap`: transactions, stable views, replacement and durability.

use super::crash::{CrashDisk, CrashStore};
use super::memory::MemoryStore;
use super::*;
use proptest::prelude::*;
use quorate_core::types::kv::{Kv, MemKv};

const CACHE_BYTES: usize = 1 << 20;

/// How a store of one kind is opened again.
trait Home {
    fn open(&self) -> Arc<dyn Store>;
    /// Reopens the store as after a process kill.
    fn killed(&self, store: Arc<dyn Store>) -> Arc<dyn Store> {
        drop(store);
        self.open()
    }
}

struct OnDisk(StoreKind, tempfile::TempDir);
impl Home for OnDisk {
    fn open(&self) -> Arc<dyn Store> {
        super::open(self.0, self.1.path(), CACHE_BYTES, true).unwrap()
    }
    fn killed(&self, store: Arc<dyn Store>) -> Arc<dyn Store> {
        // Dropping a redb database flushes it, so simulate a kill with a copy made before the drop.
        let paths = ["state.redb", "state.sums"].map(|name| self.1.path().join(name));
        let copies = paths.each_ref().map(std::fs::read);
        drop(store);
        for (path, copy) in paths.iter().zip(copies) {
            if let Ok(bytes) = copy {
                std::fs::write(path, bytes).unwrap();
            }
        }
        self.open()
    }
}

struct Crash(CrashDisk);
impl Home for Crash {
    fn open(&self) -> Arc<dyn Store> {
        Arc::new(CrashStore::open(self.0.clone()))
    }
}

struct Memory;
impl Home for Memory {
    fn open(&self) -> Arc<dyn Store> {
        Arc::new(MemoryStore::default())
    }
}

fn homes() -> Vec<Box<dyn Home>> {
    vec![
        Box::new(OnDisk(StoreKind::Redb, tempfile::tempdir().unwrap())),
        Box::new(OnDisk(StoreKind::Sled, tempfile::tempdir().unwrap())),
        Box::new(Memory),
        Box::new(Crash(CrashDisk::default())),
    ]
}

#[derive(Clone, Debug)]
enum Step {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    Get(Vec<u8>),
    Scan(Vec<u8>, Vec<u8>, usize, bool),
}

/// Short keys over few bytes, so that they collide and border on each other.
fn key() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(7), Just(255)], 1..4)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (key(), proptest::collection::vec(any::<u8>(), 0..20)).prop_map(|(k, v)| Step::Put(k, v)),
        2 => key().prop_map(Step::Delete),
        1 => key().prop_map(Step::Get),
        3 => (key(), key(), 0usize..6, any::<bool>()).prop_map(|(a, b, n, r)| Step::Scan(a, b, n, r)),
    ]
}

fn rows(view: &dyn View) -> MemKv {
    let mut out = MemKv::default();
    walk::<KvError>(view, |k, v| out.put(k, v)).unwrap();
    out
}

/// Checks that the view lends the rows that a scan of the model returns.
fn assert_lends(view: &dyn View, model: &MemKv, steps: &[Step]) {
    for step in steps {
        let Step::Scan(from, to, limit, reverse) = step else { continue };
        let mut lent = Vec::new();
        let ended = view.scan_with(from, to, *limit, *reverse, &mut |key, value| {
            lent.push((key.to_vec(), value.to_vec()));
            Ok(())
        });
        assert_eq!(ended.map(|()| lent), model.scan(from, to, *limit, *reverse));
    }
}

fn run(kv: &mut dyn Kv, model: &mut MemKv, steps: &[Step]) -> Result<(), TestCaseError> {
    for s in steps {
        match s {
            Step::Put(k, v) => {
                kv.put(k, v).unwrap();
                model.put(k, v).unwrap();
            }
            Step::Delete(k) => {
                kv.delete(k).unwrap();
                model.delete(k).unwrap();
            }
            Step::Get(k) => prop_assert_eq!(kv.get(k).unwrap(), model.get(k).unwrap()),
            Step::Scan(a, b, n, r) => {
                prop_assert_eq!(kv.scan(a, b, *n, *r).unwrap(), model.scan(a, b, *n, *r).unwrap());
            }
        }
    }
    Ok(())
}

fn read_all(store: &dyn Store) -> (MemKv, Option<Vec<u8>>) {
    let mut out = (MemKv::default(), None);
    store.read(&mut |v| out = (rows(v), v.meta().unwrap())).unwrap();
    out
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn every_store_behaves_like_a_map(
        batches in proptest::collection::vec((proptest::collection::vec(step(), 0..25), any::<bool>()), 1..6),
        load in proptest::collection::btree_map(key(), key(), 0..20),
    ) {
        for home in homes() {
            let store = home.open();
            let name = store.name();
            let mut model = MemKv::default();
            let mut durable = (MemKv::default(), None);
            for (n, (steps, sync)) in batches.iter().enumerate() {
                let base = store.view().unwrap();
                let before = model.clone();
                assert_lends(&*base, &before, steps);
                let mut txn = Txn::new(&*base);
                run(&mut txn, &mut model, steps)?;
                let meta = vec![n as u8];
                store.commit(txn.into_changes(Some(meta.clone())), *sync).unwrap();
                prop_assert_eq!(rows(&*base), before, "{}: a view must stay still", name);
                prop_assert_eq!(read_all(&*store), (model.clone(), Some(meta.clone())), "{}", name);
                if *sync {
                    durable = (model.clone(), Some(meta));
                }
            }
            // Without close(): as a killed process leaves it.
            let store = home.killed(store);
            let expected = match name {
                "redb" | "crash" => durable,
                _ => (MemKv::default(), None),
            };
            prop_assert_eq!(read_all(&*store), expected, "{} after a kill", name);
            // Replacement is durable and complete.
            let mut chunks = load.clone().into_iter().collect::<Vec<_>>();
            let mut source = || Ok(chunks.drain(..chunks.len().min(7)).collect());
            store.replace(&mut source, b"loaded".to_vec()).unwrap();
            let loaded = (MemKv(load.clone()), Some(b"loaded".to_vec()));
            prop_assert_eq!(read_all(&*store), loaded.clone(), "{} replaced", name);
            store.close().unwrap();
            drop(store);
            if name != "memory" {
                prop_assert_eq!(read_all(&*home.open()), loaded, "{} after a clean stop", name);
            }
        }
    }
}

#[test]
fn empty_keys_and_large_values_are_kept() {
    for home in homes() {
        let store = home.open();
        let big = vec![9u8; 3 << 20];
        let mut changes = Changes::default();
        changes.rows.insert(vec![], Some(b"empty".to_vec()));
        changes.rows.insert(vec![0xff; 300], Some(big.clone()));
        store.commit(changes, true).unwrap();
        store
            .read(&mut |v| {
                assert_eq!(v.get(&[]).unwrap().as_deref(), Some(&b"empty"[..]));
                assert_eq!(v.get(&[0xff; 300]).unwrap().as_ref(), Some(&big));
                assert_eq!(v.rows_after(None, 9).unwrap().len(), 2);
                assert_eq!(v.scan(&[1], &[0], 9, false).unwrap(), vec![]);
            })
            .unwrap();
    }
}

/// Flushing buffered changes to the tree does not affect existing readers. A kill loses all changes
/// since the last durable commit.
#[test]
fn recent_changes_move_into_the_tree_unseen() {
    let home = OnDisk(StoreKind::Redb, tempfile::tempdir().unwrap());
    let store = home.open();
    let mut model = MemKv::default();
    let mut held: Vec<(Arc<dyn View>, MemKv)> = Vec::new();
    let mut durable = MemKv::default();
    for round in 0..60u32 {
        let mut changes = Changes::default();
        for n in 0..20u32 {
            // Mix repeated keys, unique keys and deletions.
            let n = if n < 4 { n } else { round * 20 + n };
            let key = [&b"k"[..], &n.to_be_bytes()].concat();
            let gone = (round + n).is_multiple_of(7);
            let value = (!gone).then(|| vec![round as u8; 4 << 10]);
            changes.rows.insert(key, value);
        }
        for (k, v) in changes.rows.iter() {
            match v {
                Some(v) => model.put(k, v).unwrap(),
                None => model.delete(k).unwrap(),
            }
        }
        changes.meta = Some(vec![round as u8]);
        store.commit(changes, round == 30).unwrap();
        if round == 30 {
            durable = model.clone();
        }
        if round % 8 == 0 {
            held.push((store.view().unwrap(), model.clone()));
        }
        store
            .read(&mut |v| {
                assert_eq!(v.meta().unwrap(), Some(vec![round as u8]));
                for reverse in [false, true] {
                    for limit in [1, 3, 1000] {
                        assert_eq!(
                            v.scan(b"k", b"l", limit, reverse).unwrap(),
                            model.scan(b"k", b"l", limit, reverse).unwrap(),
                            "round {round}, limit {limit}, reverse {reverse}"
                        );
                    }
                }
            })
            .unwrap();
    }
    let bytes: usize = model.0.values().map(Vec::len).sum();
    assert!(bytes > 3 * CACHE_BYTES, "it moved several times");
    for (view, then) in held.drain(..) {
        assert!(rows(&*view) == then, "a view stays still");
    }
    let store = home.killed(store);
    assert!(read_all(&*store).0 == durable);
}

/// Returns a change to each row with a number in `rows`. The sizes differ, and neighbours are mixed.
fn mixed_rows(table: u8, rows: std::ops::Range<u32>, keep: bool) -> Changes {
    let row = |n: u32| {
        let bytes = [200, 3_000, 9_000, 60_000][n as usize % 4];
        let value = keep.then(|| vec![table + n as u8 % 100; bytes]);
        ([&[table][..], &n.to_be_bytes()].concat(), value)
    };
    Changes { rows: rows.map(row).collect(), meta: Some(vec![table]) }
}

#[test]
#[ignore = "slow"]
fn removed_rows_return_their_space_while_others_are_read_and_written() {
    for kind in [StoreKind::Redb, StoreKind::Sled] {
        let home = OnDisk(kind, tempfile::tempdir().unwrap());
        let (store, mut model) = (home.open(), memory::Image::default());
        let mut commit = |changes: Changes, durable| {
            model.change(changes.clone());
            store.commit(changes, durable).unwrap();
        };
        // The rows that stay lie between the others, up to the end of the file.
        for n in 0..20 {
            commit(mixed_rows(1, n * 100..(n + 1) * 100, true), false);
            commit(mixed_rows(2, n * 8..(n + 1) * 8, true), true);
        }
        let old = store.view().unwrap();
        let (before, full) = (rows(&*old), store.reclaim(false).unwrap());
        assert!(full.live_bytes > 36 << 20, "{kind:?}: {full:?}");
        commit(mixed_rows(1, 0..2_000, false), false);
        store.reclaim(true).unwrap();
        assert!(rows(&*old) == before, "{kind:?}: an open view keeps its rows");
        drop(old);
        // Each round frees pages, and uses some of them again.
        std::thread::scope(|scope| {
            let reclaimer = scope.spawn(|| (0..8).try_for_each(|_| store.reclaim(true).map(drop)));
            for n in (0..).take_while(|n| *n < 4 || !reclaimer.is_finished()) {
                commit(mixed_rows(3 + (n % 3) as u8, 0..60, n % 2 == 0), false);
                store.scrub().unwrap();
            }
            reclaimer.join().unwrap().unwrap();
        });
        let after = store.reclaim(true).unwrap();
        assert!(after.allocated_bytes < full.allocated_bytes / 2, "{kind:?}: {full:?} {after:?}");
        let expected = (model.rows, model.meta);
        assert!(read_all(&*store) == expected, "{kind:?}");
        // Only a new process reads the file instead of its cache.
        if kind == StoreKind::Sled {
            store.close().unwrap();
        }
        assert!(read_all(&*home.killed(store)) == expected, "{kind:?} after a restart");
        if kind == StoreKind::Redb {
            let mut db = ::redb::Database::open(home.1.path().join("state.redb")).unwrap();
            assert!(db.check_integrity().unwrap());
        }
    }
}

/// Runs the calling test again in a process of its own, and returns whether this is that process.
///
/// # Panics
/// If the test fails there.
fn is_alone_in_process() -> bool {
    const MARK: &str = "QUORATE_TEST_ALONE";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let mut test = std::process::Command::new(std::env::current_exe().unwrap());
    test.args(["--exact", std::thread::current().name().unwrap()]).env(MARK, "1");
    let output = test.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
    false
}

#[test]
fn sled_needs_little_space_to_remove_and_read_large_rows() {
    // sled reuses space only after every running operation has ended, also those on the other
    // databases of the process. So another test's thread that waits for a processor delays it.
    if !is_alone_in_process() {
        return;
    }
    let home = OnDisk(StoreKind::Sled, tempfile::tempdir().unwrap());
    let store = home.open();
    let bytes = || super::sled::directory_bytes(home.1.path());
    let row = |n: u8| (vec![1, n], Some(vec![1; if n < 30 { 800_000 } else { 100 }]));
    store.commit(Changes { rows: (0..60).map(row).collect(), meta: None }, true).unwrap();
    let full = bytes();
    let rows = (0..60).filter(|n| n % 3 > 0).map(|n| (vec![1, n], None)).collect();
    store.commit(Changes { rows, meta: None }, true).unwrap();
    assert_eq!(read_all(&*store).0.0.len(), 20);
    assert!(bytes() < full + (4 << 20), "grew from {full} to {}", bytes());
    let usage = store.reclaim(true).unwrap();
    assert!(usage.allocated_bytes < full / 2, "{usage:?} after {full}");
}

#[test]
fn sled_leaves_no_piece_of_a_replaced_value() {
    let home = OnDisk(StoreKind::Sled, tempfile::tempdir().unwrap());
    let store = home.open();
    let lengths = [0, 4_095, 4_096, 4_097, 8_192, 20_000].map(Some).into_iter().chain([None]);
    for length in lengths.clone().flat_map(|old| lengths.clone().flat_map(move |new| [old, new])) {
        let value = length.map(|n: usize| (0..n).map(|at| ((n + at) % 251) as u8).collect());
        let rows = [(vec![1], value.clone())].into_iter().collect();
        store.commit(Changes { rows, meta: None }, false).unwrap();
        store.read(&mut |view| assert_eq!(view.get(&[1]).unwrap(), value)).unwrap();
        let expected = value.map_or(0, |value| super::row_bytes(&[1], &value));
        assert_eq!(store.reclaim(false).unwrap().live_bytes, expected);
    }
}

#[test]
fn spare_pages_stay_only_while_rows_are_written() {
    let home = OnDisk(StoreKind::Redb, tempfile::tempdir().unwrap());
    let store = home.open();
    let commit = |table: u8, count: u8, keep: bool| {
        let row = |n: u8| (vec![table, n], keep.then(|| vec![1; 65_000]));
        store.commit(Changes { rows: (0..count).map(row).collect(), meta: None }, true).unwrap();
    };
    // The 4 MiB to remove lie before other rows, so that redb cannot shorten the file instead.
    commit(1, 64, true);
    commit(2, 128, true);
    commit(1, 64, false);
    assert_eq!(store.reclaim(false).unwrap().returned_bytes, 0);
    let quiet = store.reclaim(false).unwrap();
    assert!(quiet.returned_bytes > 2 << 20, "{quiet:?}");
}

#[test]
fn without_holes_free_pages_are_counted_and_used_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = super::open(StoreKind::Redb, dir.path(), CACHE_BYTES, false).unwrap();
    let commit = |table: u8, keep: bool| {
        let row = |n: u8| (vec![table, n], keep.then(|| vec![1; 65_000]));
        store.commit(Changes { rows: (0..128).map(row).collect(), meta: None }, true).unwrap();
        store.reclaim(true).unwrap()
    };
    commit(1, true);
    commit(2, true);
    let freed = commit(1, false);
    assert!(freed.returned_bytes == 0 && freed.unused_bytes() > 7 << 20, "{freed:?}");
    let refilled = commit(3, true);
    assert!(refilled.unused_bytes() < freed.unused_bytes() / 2, "{freed:?} {refilled:?}");
}

#[test]
fn the_old_pages_of_rewritten_rows_stay_for_the_next_writes() {
    let home = OnDisk(StoreKind::Redb, tempfile::tempdir().unwrap());
    let store = home.open();
    for byte in [1, 2] {
        let row = |n: u8| (vec![1, n], Some(vec![byte; 65_000]));
        store.commit(Changes { rows: (0..192).map(row).collect(), meta: None }, true).unwrap();
    }
    assert_eq!(store.reclaim(false).unwrap().returned_bytes, 0);
    let quiet = store.reclaim(false).unwrap();
    assert!(quiet.returned_bytes > 8 << 20, "{quiet:?}");
}

#[test]
fn free_pages_are_listed_only_for_a_current_allocator_in_a_known_format() {
    use std::os::unix::fs::FileExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s.redb");
    let db = ::redb::Database::create(&path).unwrap();
    let file = std::fs::File::options().read(true).write(true).open(&path).unwrap();
    let table: ::redb::TableDefinition<'_, u64, &[u8]> = ::redb::TableDefinition::new("rows");
    let commit = |rows: u64, quick_repair| {
        let mut txn = db.begin_write().unwrap();
        txn.set_two_phase_commit(true);
        txn.set_quick_repair(quick_repair);
        for n in 0..rows {
            txn.open_table(table).unwrap().insert(n, &[7u8; 9_000][..]).unwrap();
        }
        txn.commit().unwrap();
    };
    commit(1, false);
    assert!(free_pages::Allocation::read(&file, &|_, _| true).is_none());
    commit(2_000, true);
    commit(0, true);
    let used = free_pages::Allocation::read(&file, &|_, _| true).unwrap().used_pages;
    let counted = db.begin_write().unwrap().stats().unwrap().allocated_pages();
    // After a commit, redb frees the allocator's previous copy.
    assert!((counted..counted + 100).contains(&used), "{used} {counted}");
    let mut flags = [0];
    file.read_exact_at(&mut flags, 9).unwrap();
    file.write_all_at(&[flags[0] | 8], 9).unwrap();
    assert!(free_pages::Allocation::read(&file, &|_, _| true).is_none());
    file.write_all_at(&flags, 9).unwrap();
    for slot in [64, 192] {
        file.write_all_at(&[4], slot).unwrap();
    }
    assert!(free_pages::Allocation::read(&file, &|_, _| true).is_none());
}

#[test]
fn a_newer_redb_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s.redb");
    drop(redb::RedbStore::open(&path, CACHE_BYTES).unwrap());
    {
        let db = ::redb::Database::open(&path).unwrap();
        let txn = db.begin_write().unwrap();
        let table: ::redb::TableDefinition<'_, &str, &[u8]> = ::redb::TableDefinition::new("meta");
        txn.open_table(table).unwrap().insert("format", &[9u8][..]).unwrap();
        txn.commit().unwrap();
    }
    checksums::rebuild(&path).unwrap();
    let e = redb::RedbStore::open(&path, CACHE_BYTES).err().unwrap();
    assert!(matches!(e, StoreError::Newer { version: 9, .. }), "{e}");
}

#[test]
fn sled_without_a_clean_stop_is_wiped() {
    let dir = tempfile::tempdir().unwrap();
    let put = |store: &dyn Store| {
        let mut c = Changes::default();
        c.rows.insert(b"k".to_vec(), Some(b"v".to_vec()));
        store.commit(c, true).unwrap();
    };
    let open = || super::open(StoreKind::Sled, dir.path(), CACHE_BYTES, true).unwrap();
    let store = open();
    put(&*store);
    drop(store);
    assert!(read_all(&*open()).0.0.is_empty(), "killed: wiped");
    let store = open();
    put(&*store);
    store.close().unwrap();
    drop(store);
    assert_eq!(read_all(&*open()).0.0.len(), 1, "stopped cleanly: kept");
    assert!(read_all(&*open()).0.0.is_empty(), "the mark counts once");
}

fn scrub_all(store: &dyn Store) -> Result<(), StoreError> {
    while store.scrub()? == Some(false) {}
    Ok(())
}

fn flip_bit(path: &Path, at: u64) {
    use std::os::unix::fs::FileExt;
    let (file, mut byte) =
        (std::fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, at).and_then(|()| file.write_all_at(&[byte[0] ^ 1], at)).unwrap();
}

/// The bits are in a page's number of rows, in a leaf's keys or a branch's children, and in a value.
#[test]
fn no_flipped_bit_changes_or_hides_a_row() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let all = Vec::from_iter((0..40u8).map(|n| (vec![1, n], vec![n; 400])));
    let rows = all.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    redb::RedbStore::open(&path, 0).unwrap().commit(Changes { rows, meta: None }, true).unwrap();
    let files = [path.clone(), checksums::path_for(&path)]
        .map(|path| (std::fs::read(&path).unwrap(), path));
    let mut failures = 0;
    for page in (4096..files[0].0.len() as u64).step_by(4096) {
        for at in [2, 80, 130, 1_000] {
            files.iter().for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap());
            checksums::unmark(&path).unwrap();
            // Debug builds of redb read every page when they open a file, so the damage comes later.
            let store = redb::RedbStore::open(&path, 0).unwrap();
            flip_bit(&path, page + at);
            let view = store.view().unwrap();
            let got = all.iter().try_for_each(|(key, value)| {
                view.get(key).map(|found| assert_eq!(found.as_ref(), Some(value)))
            });
            let listed = view.rows_after(None, 99).map(|rows| assert!(rows == all));
            assert_eq!(got.and(listed).is_err(), store.failure().is_some());
            failures += usize::from(store.failure().is_some());
        }
    }
    assert!(failures >= 16, "{failures}");
}

#[test]
fn a_scrub_finds_damage_behind_the_cache_and_only_intact_rows_get_new_checksums() {
    for (name, is_intact) in [("state.redb", false), ("state.sums", true)] {
        let dir = tempfile::tempdir().unwrap();
        let open = || super::open(StoreKind::Redb, dir.path(), 64 << 20, true);
        let store = open().unwrap();
        store.commit(mixed_rows(1, 0..400, true), true).unwrap();
        let last = [(vec![2], Some(vec![222; 60_000]))].into_iter().collect();
        store.commit(Changes { rows: last, meta: None }, true).unwrap();
        store.commit(mixed_rows(1, 0..300, false), true).unwrap();
        assert!(store.reclaim(true).unwrap().returned_bytes > 0);
        let expected = read_all(&*store);
        scrub_all(&*store).unwrap();

        let file = std::fs::read(dir.path().join("state.redb")).unwrap();
        let page = file.chunks(4096).position(|page| page == [222; 4096]).unwrap() as u64;
        assert!(page > checksums::BLOCK_PAGES);
        flip_bit(&dir.path().join(name), page * if is_intact { 4 } else { 4096 });
        assert!(read_all(&*store) == expected && scrub_all(&*store).is_err());
        let failure = store.failure().unwrap().to_string();
        assert!(failure.contains("state.redb") && failure.contains(&format!("page {page} ")));
        drop(store);

        assert_eq!(redb::read_only(&dir.path().join("state.redb")).is_ok(), is_intact);
        let error = open().err().map(|e| e.to_string().contains("verifying failed"));
        assert_eq!(error, (!is_intact).then_some(true), "a restart remembers the damage");
        assert_eq!(dir.path().join("state.damaged").exists(), !is_intact);
        std::fs::remove_file(dir.path().join("state.sums")).unwrap();
        let reopened =
            open().map(|store| scrub_all(&*store).is_ok() && read_all(&*store) == expected);
        assert_eq!(reopened.ok(), is_intact.then_some(true));
    }
}

#[test]
fn a_scrub_finds_that_a_file_has_lost_its_end() {
    for name in ["state.redb", "state.sums"] {
        let home = OnDisk(StoreKind::Redb, tempfile::tempdir().unwrap());
        let store = home.open();
        store.commit(mixed_rows(1, 0..400, true), true).unwrap();
        assert_eq!(store.scrub().unwrap(), Some(false));
        let file = std::fs::File::options().write(true).open(home.1.path().join(name)).unwrap();
        file.set_len(if name == "state.redb" { 5 << 20 } else { 5 << 10 }).unwrap();
        assert!(scrub_all(&*store).is_err() && store.failure().is_some(), "{name}");
    }
}

#[test]
fn a_header_that_selects_an_older_commit_is_refused() {
    let home = OnDisk(StoreKind::Redb, tempfile::tempdir().unwrap());
    let (store, crashed) = (home.open(), tempfile::tempdir().unwrap());
    (1..=2).for_each(|table| store.commit(mixed_rows(table, 0..4, true), true).unwrap());
    for name in ["state.redb", "state.sums"] {
        std::fs::copy(home.1.path().join(name), crashed.path().join(name)).unwrap();
    }
    let path = crashed.path().join("state.redb");
    for is_intact in [false, true] {
        flip_bit(&path, 9);
        assert_eq!(redb::RedbStore::open(&path, CACHE_BYTES).is_ok(), is_intact);
    }
}
