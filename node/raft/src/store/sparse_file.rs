//! Returns the free pages of a redb file to the file system, by punching holes.
//!
//! A page may become a hole if a durable commit lists it as free, and redb has not written it since
//! that commit began. redb never reads a free page, and always writes whole pages.
//!
//! redb's file shrinks only at its end. Its compaction stops all readers and writers, and a copy
//! into a new file needs the free space that a full disk lacks.
//!
//! Only homes punch holes. A mistake in reading the list of free pages would destroy rows on all
//! nodes alike, and a custodian has no backup. Erasure does not rely on holes: an old share in a
//! free page becomes unreadable when its wrapping key is destroyed.

use super::checksums::Checksums;
use super::free_pages::{PAGE_BYTES, PageSet};
use parking_lot::{Mutex, MutexGuard};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

/// Pages in one hole. Writes to the file wait while it is punched.
const HOLE_PAGES_MAX: u64 = 1_024;
/// Holes in one call, so that a node can stop soon.
const HOLES_MAX: usize = 16_384;

/// The pages that redb has written since the set was last emptied.
pub(super) type WrittenPages = Arc<Mutex<PageSet>>;

/// Punches holes for the `free` pages that have blocks, except for those that are `written`.
pub(super) fn punch(file: &File, free: &PageSet, written: &WrittenPages) -> io::Result<()> {
    let (mut from, mut holes) = (0, 0);
    while let Some(first) = free.next_from(from).filter(|_| holes < HOLES_MAX) {
        from = match seek(file, SeekFrom::Data(first * PAGE_BYTES)) {
            Err(Errno::NXIO) => break,
            data => data? / PAGE_BYTES,
        };
        if from > first {
            continue;
        }
        let written = written.lock();
        let is_unused = |page: &u64| free.contains(*page) && !written.contains(*page);
        let pages = (first..first + HOLE_PAGES_MAX).take_while(is_unused).count() as u64;
        if pages > 0 {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(file, mode, first * PAGE_BYTES, pages * PAGE_BYTES)?;
            holes += 1;
        }
        // Otherwise this loop could take the lock again and again, before a waiting write wakes up.
        MutexGuard::unlock_fair(written);
        from = first + pages.max(1);
    }
    Ok(())
}

/// redb's access to its file. It notes each page that is written, and checks each that is read.
#[derive(Debug)]
pub(super) struct TrackedFile {
    pub(super) file: FileBackend,
    /// It stays locked until a page and its checksum are both written.
    pub(super) written: WrittenPages,
    pub(super) checksums: Arc<Checksums>,
}

macro_rules! delegate_locks {
    ($($name:ident -> $out:ty),*) => {$(
        fn $name(&self, start: Bound<u64>, end: Bound<u64>) -> Result<$out, BackendError> {
            self.file.$name(start, end)
        }
    )*};
}

impl StorageBackend for TrackedFile {
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let end = offset + data.len() as u64;
        let mut written = self.written.lock();
        written.insert(offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES));
        self.file.write(offset, data)?;
        Ok(self.checksums.write(offset, data)?)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let read =
            self.file.read(offset, out).and_then(|()| Ok(self.checksums.verify(offset, out)?));
        read.inspect_err(|e| self.checksums.note_damage(e))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()?;
        Ok(self.checksums.sync()?)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    delegate_locks!(
        try_lock_range -> bool,
        try_lock_shared_range -> bool,
        lock_range -> (),
        lock_shared_range -> (),
        unlock_range -> (),
        query_lock_range -> bool
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn a_free_page_that_was_written_again_is_kept() {
        const PAGE: usize = PAGE_BYTES as usize;
        let (file, written) = (tempfile::tempfile().unwrap(), WrittenPages::default());
        file.write_all_at(&[1; 6 * PAGE], 0).unwrap();
        let backend = FileBackend::new(file.try_clone().unwrap());
        let checksums = Arc::new(Checksums::new(tempfile::tempfile().unwrap(), "unused".as_ref()));
        let tracked = TrackedFile { file: backend, written: written.clone(), checksums };
        tracked.write(2 * PAGE_BYTES, &[2; 2 * PAGE]).unwrap();
        let mut free = PageSet::default();
        free.insert(1..5);
        free.insert(9..12);
        punch(&file, &free, &written).unwrap();
        let mut bytes = vec![9; 6 * PAGE];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes == [1u8, 0, 2, 2, 0, 1].map(|byte| [byte; PAGE]).concat());
    }
}
