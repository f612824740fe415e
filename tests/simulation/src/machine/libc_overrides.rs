//! Replaces the clocks, the randomness, writes and syncs of the C library for the simulation's thread.
//!
//! The linker prefers a program's own symbols to those of the C library. So all code gets the
//! simulated values without a change, including `std`, tokio, openraft and rustls.
//!
//! `turmoil` and tokio's paused clock do not fit. Both need tokio's feature `test-util`, which
//! would then be in the released programs, and both leave `SystemTime` alone, which certificates
//! and backups use. The replaced functions are global, so each run has its own process.
#![allow(unsafe_code)]

use super::{Pid, kernel};
use libc::{c_int, c_uint, c_void, clockid_t, off64_t, size_t, ssize_t, timespec};
use std::cell::Cell;
use std::fs::File;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Every run begins on 2030-01-01.
pub const START_MS: u64 = 1_893_456_000_000;

thread_local! {
    /// The true time in Unix milliseconds. `None` on threads that are not simulated.
    static NOW_MS: Cell<Option<u64>> = const { Cell::new(None) };
    /// How far the wall clock of the running machine is ahead.
    static SKEW_MS: Cell<i64> = const { Cell::new(0) };
    /// The process whose turn it is. `None` between turns, and on other threads.
    static TURN: Cell<Option<Pid>> = const { Cell::new(None) };
    /// The seed, and how often random bytes were requested.
    static RANDOM: Cell<[u64; 2]> = const { Cell::new([0; 2]) };
}

/// Starts simulating on this thread, which must not have used clocks or randomness yet.
pub fn take_over(seed: u64) {
    NOW_MS.set(Some(START_MS));
    RANDOM.set([seed, 0]);
    // Some libraries look the function up at run time, and could miss this program's version.
    rand::TryRng::try_next_u32(&mut rand::rngs::SysRng).unwrap();
    assert_ne!(RANDOM.get()[1], 0, "the linker did not export getrandom, so seeds cannot repeat");
}

/// Returns the true time, in Unix milliseconds.
pub fn now_ms() -> u64 {
    NOW_MS.get().unwrap_or(START_MS)
}

pub(super) fn running_pid() -> Option<Pid> {
    TURN.get()
}

pub(super) fn set_now_ms(now_ms: u64) {
    NOW_MS.set(Some(now_ms));
}

/// Runs `work` as a process whose wall clock is `skew_ms` ahead.
pub(super) fn take_turn(pid: Pid, skew_ms: i64, work: impl FnOnce()) {
    TURN.set(Some(pid));
    SKEW_MS.set(skew_ms);
    work();
    SKEW_MS.set(0);
    TURN.set(None);
}

/// Has the kernel end this process when its parent ends, so that no run is left behind.
pub fn end_with_parent() {
    // SAFETY: takes integers only.
    unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) };
}

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Lets SIGINT and SIGTERM set [`is_interrupted`], so that the program can remove its files.
pub fn catch_interrupts() {
    extern "C" fn note(_: c_int) {
        IS_INTERRUPTED.store(true, Relaxed);
    }
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler only stores to an atomic.
        unsafe { libc::signal(signal, note as *const () as libc::sighandler_t) };
    }
}

pub fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Relaxed)
}

/// Sends this process's standard output and standard error to `files`.
pub fn redirect_output(files: &[File; 2]) {
    for (file, fd) in files.iter().zip([libc::STDOUT_FILENO, libc::STDERR_FILENO]) {
        // SAFETY: both descriptors are open, and `fd` stays open.
        assert_eq!(unsafe { libc::dup2(file.as_raw_fd(), fd) }, fd);
    }
}

fn wall_time() -> Option<timespec> {
    Some(to_timespec(NOW_MS.get()?.saturating_add_signed(SKEW_MS.get())))
}

fn to_timespec(ms: u64) -> timespec {
    timespec { tv_sec: (ms / 1000) as _, tv_nsec: (ms % 1000 * 1_000_000) as _ }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, out: *mut timespec) -> c_int {
    let simulated = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => wall_time(),
        _ => NOW_MS.get().map(to_timespec),
    };
    // SAFETY: the caller passes a pointer that is valid for writing.
    unsafe {
        let Some(time) = simulated else {
            return libc::syscall(libc::SYS_clock_gettime, clock, out) as c_int;
        };
        out.write(time);
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, len: size_t, flags: c_uint) -> ssize_t {
    if NOW_MS.get().is_none() || len == 0 {
        // SAFETY: passes the caller's arguments on.
        return unsafe { libc::syscall(libc::SYS_getrandom, out, len, flags) as ssize_t };
    }
    let [seed, requests] = RANDOM.get();
    RANDOM.set([seed, requests + 1]);
    let mut bytes = vec![0; len];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes()).update(&requests.to_le_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    // SAFETY: the caller passes a buffer of `len` bytes.
    unsafe { out.cast::<u8>().copy_from_nonoverlapping(bytes.as_ptr(), len) };
    len as ssize_t
}

/// Nodes send each other their process ids, and a larger one would make a longer packet.
#[unsafe(no_mangle)]
extern "C" fn getpid() -> libc::pid_t {
    // SAFETY: takes no arguments.
    NOW_MS.get().map_or_else(|| unsafe { libc::syscall(libc::SYS_getpid) as libc::pid_t }, |_| 1000)
}

fn borrow_file(fd: c_int) -> ManuallyDrop<File> {
    // SAFETY: the caller of the C function keeps the descriptor open, and this never closes it.
    ManuallyDrop::new(unsafe { File::from_raw_fd(fd) })
}

fn fail_with(errno: c_int) -> c_int {
    // SAFETY: the C library returns the address of this thread's variable.
    unsafe { libc::__errno_location().write(errno) };
    -1
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, len: size_t) -> ssize_t {
    // SAFETY: the caller passes a buffer of `len` bytes, and the kernel checks the descriptor.
    unsafe {
        match TURN.get().filter(|_| len > 0) {
            Some(pid) if fd == libc::STDOUT_FILENO || fd == libc::STDERR_FILENO => {
                let bytes = std::slice::from_raw_parts(bytes.cast(), len);
                if kernel::capture(pid, usize::from(fd == libc::STDERR_FILENO), bytes) {
                    return len as ssize_t;
                }
            }
            Some(pid) => {
                let appends = libc::fcntl(fd, libc::F_GETFL) & libc::O_APPEND != 0;
                let from = if appends { libc::SEEK_END } else { libc::SEEK_CUR };
                if !kernel::admit_write(pid, &borrow_file(fd), libc::lseek(fd, 0, from) as _, len) {
                    return fail_with(libc::ENOSPC) as ssize_t;
                }
            }
            None => {}
        }
        libc::syscall(libc::SYS_write, fd, bytes, len) as ssize_t
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(
    fd: c_int,
    bytes: *const c_void,
    len: size_t,
    at: off64_t,
) -> ssize_t {
    if TURN.get().is_some_and(|pid| !kernel::admit_write(pid, &borrow_file(fd), at as _, len)) {
        return fail_with(libc::ENOSPC) as ssize_t;
    }
    // SAFETY: passes the caller's arguments on.
    unsafe { libc::syscall(libc::SYS_pwrite64, fd, bytes, len, at) as ssize_t }
}

/// Syncs the simulated disk, and gives the file the simulated time, which backups compare with their clock.
#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    if TURN.get().is_some_and(|pid| !kernel::sync(pid, &borrow_file(fd))) {
        return fail_with(libc::EIO);
    }
    // SAFETY: the kernel checks the descriptor, and the two times outlive the call.
    unsafe {
        match wall_time() {
            Some(time) => libc::futimens(fd, [time; 2].as_ptr()),
            None => libc::syscall(libc::SYS_fsync, fd) as c_int,
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    fsync(fd)
}
