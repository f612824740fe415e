//! Memory for data keys: locked, excluded from core dumps, and wiped after use.
//!
//! One slab holds all leased keys, so one mlock(2) and madvise(2) cover them, and its size limits
//! their number. If `RLIMIT_MEMLOCK` is too low, the slab still works and `status` warns: refusing
//! to serve would not make the keys safer.
#![allow(unsafe_code)]

use parking_lot::Mutex;
use quorate_core::types::{DataKey, Secret};
use std::ptr::NonNull;
use std::sync::Arc;
use zeroize::Zeroize;

const SLOT_BYTES: usize = 32;

/// Disables core dumps, which could contain plaintext. Returns whether it succeeded.
///
/// Also clears `PR_SET_DUMPABLE`, because a piped `core_pattern` ignores the limit; see core(5).
pub fn disable_core_dumps() -> bool {
    let none = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the limit is read from a value that outlives the call.
    let limited = unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const none) } == 0;
    // SAFETY: takes integers only.
    let undumpable = unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) } == 0;
    limited && undumpable
}

pub struct LockedSlab {
    base: NonNull<u8>,
    bytes: usize,
    free: Mutex<Vec<usize>>,
    locked: bool,
}

// SAFETY: the pointer is to memory that this value alone owns until it is
// dropped; slots are handed out once each under the mutex, and a slot is only
// written before its `LockedKey` is shared and after the last reference is gone.
unsafe impl Send for LockedSlab {}
// SAFETY: as above; shared access only reads slots that are handed out.
unsafe impl Sync for LockedSlab {}

impl LockedSlab {
    /// Maps and locks memory for `slots` keys. A failure to lock is not an error.
    pub fn new(slots: usize) -> std::io::Result<Arc<Self>> {
        let page = 4096;
        let bytes = (slots.max(1) * SLOT_BYTES).div_ceil(page) * page;
        // SAFETY: an anonymous private mapping at an address of the kernel's choice touches
        // nothing that exists; the result is checked before use.
        let base = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                bytes,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
                -1,
                0,
            )
        };
        if base == libc::MAP_FAILED {
            return Err(std::io::Error::last_os_error());
        }
        // SAFETY: the range is exactly the mapping made above.
        let locked = unsafe { libc::mlock(base, bytes) } == 0;
        // SAFETY: as above; both pieces of advice only restrict where the pages' content may go.
        let dumped = unsafe {
            libc::madvise(base, bytes, libc::MADV_DONTDUMP)
                | libc::madvise(base, bytes, libc::MADV_WIPEONFORK)
        };
        if dumped != 0 {
            tracing::warn!("cannot exclude key memory from core dumps");
        }
        let base = NonNull::new(base.cast()).ok_or_else(std::io::Error::last_os_error)?;
        Ok(Arc::new(Self {
            base,
            bytes,
            free: Mutex::new((0..bytes / SLOT_BYTES).rev().collect()),
            locked: locked && dumped == 0,
        }))
    }

    /// Whether the pages are locked and left out of core dumps.
    pub fn is_locked(&self) -> bool {
        self.locked
    }

    /// Moves a key into the slab. Returns `None` if all slots are in use.
    pub fn store(self: &Arc<Self>, key: DataKey) -> Option<LockedKey> {
        let slot = self.free.lock().pop()?;
        let out = LockedKey { slab: self.clone(), slot };
        // SAFETY: the slot lies inside the mapping (it came from `free`), is
        // aligned for bytes, and is this value's alone until it is dropped.
        unsafe {
            std::ptr::copy_nonoverlapping(key.expose().as_ptr(), out.at().as_ptr(), SLOT_BYTES);
        }
        Some(out)
    }
}

impl Drop for LockedSlab {
    fn drop(&mut self) {
        // SAFETY: every slot's `LockedKey` holds an `Arc` to this slab, so none
        // is left; the range is exactly the mapping made in `new`.
        unsafe {
            std::slice::from_raw_parts_mut(self.base.as_ptr(), self.bytes).zeroize();
            libc::munmap(self.base.as_ptr().cast(), self.bytes);
        }
    }
}

/// One key in locked memory; wiped when dropped.
pub struct LockedKey {
    slab: Arc<LockedSlab>,
    slot: usize,
}

impl LockedKey {
    fn at(&self) -> NonNull<u8> {
        // SAFETY: `slot` came from `free`, so the offset is inside the mapping.
        unsafe { self.slab.base.add(self.slot * SLOT_BYTES) }
    }

    /// Returns a copy for brief use, which is wiped when dropped.
    pub fn key(&self) -> DataKey {
        // SAFETY: written in `store`, not written again before this value is dropped.
        let bytes = unsafe { std::slice::from_raw_parts(self.at().as_ptr(), SLOT_BYTES) };
        DataKey(Secret::from_slice(bytes).expect("a slot has the length of a key"))
    }
}

impl Drop for LockedKey {
    fn drop(&mut self) {
        // SAFETY: this value is the slot's only owner and is going away.
        unsafe {
            std::slice::from_raw_parts_mut(self.at().as_ptr(), SLOT_BYTES).zeroize();
        }
        let mut free = self.slab.free.lock();
        free.push(self.slot);
    }
}

impl std::fmt::Debug for LockedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LockedKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_bounded_reused_and_wiped() {
        let slab = LockedSlab::new(1).unwrap();
        let max = slab.bytes / SLOT_BYTES;
        let key = |n: u8| DataKey(Secret::from_slice(&[n; 32]).unwrap());
        let mut held: Vec<LockedKey> =
            (0..max).map(|n| slab.store(key(n as u8)).unwrap()).collect();
        assert!(slab.store(key(1)).is_none());
        for (n, k) in held.iter().enumerate() {
            assert_eq!(k.key().expose(), &[n as u8; 32]);
        }
        let last = held.pop().unwrap();
        let at = last.at();
        drop(last);
        // SAFETY: the slab still maps the slot, and nothing owns it now.
        let left = unsafe { std::slice::from_raw_parts(at.as_ptr(), SLOT_BYTES) };
        assert_eq!(left, [0; SLOT_BYTES]);
        assert!(slab.store(key(9)).is_some());
        assert_eq!(format!("{:?}", held[0]), "LockedKey(..)");
    }

    #[test]
    fn the_kernel_says_that_the_pages_are_locked() {
        let slab = LockedSlab::new(512).unwrap();
        let _held = slab.store(DataKey(Secret::from_slice(&[7; 32]).unwrap()));
        if !slab.is_locked() {
            return; // RLIMIT_MEMLOCK is too low here: `status` warns, nothing else to see.
        }
        let smaps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let start = format!("{:x}-", slab.base.as_ptr() as usize);
        let area: Vec<&str> =
            smaps.lines().skip_while(|l| !l.starts_with(&start)).take(30).collect();
        let flags = area.iter().find(|l| l.starts_with("VmFlags:")).unwrap();
        assert!(flags.contains(" lo") && flags.contains(" dd"), "{flags}");
    }
}
