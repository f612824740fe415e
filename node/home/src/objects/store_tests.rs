//! The chunk store returns a chunk intact or not at all.

use super::*;

fn chunk(index: u32, tag: u8) -> (ChunkRef, SealedChunk) {
    let of = ObjectRef { chat: ChatId([1; 32]), blob: BlobId([2; 16]) };
    let mut bytes = vec![7; 100 + index as usize];
    bytes.extend([tag; 16]);
    let chunk = ChunkRef { of, index, tag: [tag; 16] };
    let sealed_ms = 1_000;
    (chunk, SealedChunk { sealed_ms, bytes })
}

fn open() -> (tempfile::TempDir, ChunkStore) {
    let dir = tempfile::tempdir().unwrap();
    let mut store = ChunkStore::open(&dir.path().join("objects")).unwrap();
    store.free_bytes_min = 0;
    (dir, store)
}

#[test]
fn a_chunk_is_read_back_and_a_former_sealing_stays_beside_it() {
    let (_dir, store) = open();
    let (first, second) = (chunk(3, 1), chunk(3, 2));
    assert_eq!(store.get(&first.0), None);
    for (c, sealed) in [&first, &second, &second] {
        store.put(c, sealed).unwrap();
        assert!(store.has(c));
        assert_eq!(store.get(c).as_ref(), Some(sealed));
    }
    let mut found = store.chunks(&first.0.of).unwrap();
    found.sort();
    assert_eq!(found, [first.0, second.0]);
    assert_eq!(store.all().unwrap(), [first.0.of]);
    let wrong = store.put(&first.0, &second.1).unwrap_err();
    assert_eq!(wrong.kind(), ErrorKind::InvalidData);
    // Sealed at 1,000: not older than that.
    assert!(!store.delete_older(&first.0, 1_000).unwrap());
    assert!(store.delete_older(&first.0, 1_001).unwrap());
    assert!(!store.delete_older(&first.0, 1_001).unwrap());
    store.remove_empty_dirs(&first.0.of);
    assert!(store.has(&second.0), "a directory with files stays");
    store.delete_older(&second.0, 2_000).unwrap();
    store.remove_empty_dirs(&first.0.of);
    assert_eq!(store.all().unwrap(), []);
}

#[test]
fn every_flipped_bit_cut_and_move_is_damage_and_damage_is_missing() {
    let (_dir, store) = open();
    let (c, sealed) = chunk(0, 1);
    store.put(&c, &sealed).unwrap();
    let path = store.path(&c);
    let good = fs::read(&path).unwrap();
    let mut bad: Vec<Vec<u8>> = (0..good.len())
        .map(|at| {
            let mut bytes = good.clone();
            bytes[at] ^= 1 << (at % 8);
            bytes
        })
        .collect();
    bad.extend([vec![], good[..40].to_vec(), good[..good.len() - 1].to_vec()]);
    bad.push([&good[..], b"more"].concat());
    for bytes in bad {
        store.put(&c, &sealed).unwrap();
        assert!(store.has(&c), "repair replaces it");
        fs::write(&path, &bytes).unwrap();
        assert_eq!(store.get(&c), None);
        assert!(!store.has(&c), "it is missing now");
        assert_eq!(fs::read(&path).unwrap(), bytes, "it may be the last copy");
    }
    // Reading the start of this file fails like a bad sector.
    store.put(&c, &sealed).unwrap();
    fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink("/proc/self/mem", &path).unwrap();
    assert!(store.has(&c) && store.get(&c).is_none() && !store.has(&c));
    assert!(store.delete_older(&c, 0).unwrap() && !path.exists());
    // An intact chunk stored under another chunk's name.
    let (other, _) = chunk(1, 1);
    fs::write(store.path(&other), &good).unwrap();
    assert_eq!(store.get(&other), None);
    store.put(&c, &sealed).unwrap();
    assert_eq!(store.get(&c), Some(sealed));
}

#[test]
fn a_full_disk_takes_no_chunks_and_a_start_clears_what_never_arrived() {
    let (dir, mut store) = open();
    store.free_bytes_min = u64::MAX;
    let (c, sealed) = chunk(0, 1);
    let full = store.put(&c, &sealed).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    assert!(!store.has(&c));
    let left = dir.path().join("objects/incoming/0");
    fs::write(&left, b"half").unwrap();
    ChunkStore::open(&dir.path().join("objects")).unwrap();
    assert!(!left.exists());
}
