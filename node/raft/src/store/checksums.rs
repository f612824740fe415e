//! Keeps a checksum of each page of a redb file, because redb checks none when it reads.
//!
//! The checksums are a second file, with the CRC-32 of page *n* in the four bytes at 4*n*. They
//! cover the whole tree, so damage can neither change a row nor hide one. The first page has none:
//! it is the header, which redb overwrites in place and checks itself. Its four bytes name the
//! last durable commit instead, because redb does not check which of two commits is selected.
//!
//! Invariant: each page that a commit needs matches its checksum, also after a power cut. redb
//! never overwrites such a page, and a two-phase commit syncs both files before it takes effect.
//! A free page need not match.
//!
//! A checksum in each row could not show that a row is missing, such as a freeze or a tombstone. A
//! page has no room for one, and longer pages would share sectors, which a power cut can tear.
//! redb's own check needs the database for itself, and most machines have no file system with
//! checksums.
//!
//! These checksums miss a bit that flips in memory, and a write that is lost in both files. The
//! name of the last commit becomes durable only with the next commit. After a power cut before
//! that, a damaged header can select the commit before the last one unnoticed.

use super::free_pages::{PAGE_BYTES, selected_commit};
use quorate_deployment::pki::files::{rename_durably, sync_parent};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

const PAGE: usize = PAGE_BYTES as usize;
const SUM_BYTES: u64 = 4;
const UNANSWERED: &str = "unanswered from entry ";
/// The pages whose checksums fill one page. They have 4 MiB.
pub(super) const BLOCK_PAGES: u64 = PAGE_BYTES / SUM_BYTES;

/// Returns the path of the checksums for the redb file at `database`.
pub(super) fn path_for(database: &Path) -> PathBuf {
    database.with_extension("sums")
}

/// Returns the path of the file that makes the next start verify the whole database.
pub(super) fn marker_for(database: &Path) -> PathBuf {
    database.with_extension("damaged")
}

/// Writes that file, unless it exists.
pub(super) fn mark(database: &Path, why: &str) -> io::Result<()> {
    match File::create_new(marker_for(database)) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => writeln!(created?, "{why}").and_then(|()| sync_parent(database)),
    }
}

/// Adds to an existing marker that nobody got a reply to the entry `index`, or to a later one.
pub(crate) fn note_unanswered(database: &Path, index: u64) -> io::Result<()> {
    let mut marker = File::options().append(true).open(marker_for(database))?;
    writeln!(marker, "{UNANSWERED}{index}").and_then(|()| marker.sync_data())
}

pub(crate) fn first_unanswered(database: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(marker_for(database)).ok()?;
    text.split_once(UNANSWERED)?.1.split_once('\n')?.0.parse().ok()
}

pub(super) fn unmark(database: &Path) -> io::Result<()> {
    match std::fs::remove_file(marker_for(database)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(database)),
    }
}

fn sum_of(page: &[u8]) -> [u8; 4] {
    crc32fast::hash(page).to_le_bytes()
}

/// Lists those of `pages` whose checksum is wrong or missing. The first has the number `first`.
fn mismatches(first: u64, pages: &[u8], sums: &[u8]) -> impl Iterator<Item = u64> {
    let (sums, _) = sums.as_chunks();
    let wrong =
        pages.chunks(PAGE).enumerate().filter(|(n, page)| sums.get(*n) != Some(&sum_of(page)));
    wrong.map(move |(n, _)| first + n as u64).filter(|page| *page > 0)
}

/// Writes all checksums anew. The database must be closed, and known to be intact.
pub(super) fn rebuild(database: &Path) -> io::Result<()> {
    let partial = database.with_extension("sums.new");
    let (pages, mut sums) = (File::open(database)?, BufWriter::new(File::create(&partial)?));
    let count = pages.metadata()?.len() / PAGE_BYTES;
    let (mut pages, mut page) = (BufReader::with_capacity(64 * PAGE, pages), [0; PAGE]);
    for number in 0..count {
        pages.read_exact(&mut page)?;
        sums.write_all(&if number == 0 { [0; 4] } else { sum_of(&page) })?;
    }
    sums.flush()?;
    rename_durably(&partial, &path_for(database))
}

#[derive(Debug)]
pub(super) struct Checksums {
    file: File,
    database: PathBuf,
    is_unsynced: AtomicBool,
    /// Why the first read failed. The node must then stop.
    damage: OnceLock<String>,
}

impl Checksums {
    pub(super) fn new(file: File, database: &Path) -> Self {
        Self {
            file,
            database: database.to_owned(),
            is_unsynced: AtomicBool::new(true),
            damage: OnceLock::new(),
        }
    }

    /// Stores the checksums of the whole pages that were written at `offset`.
    pub(super) fn write(&self, offset: u64, pages: &[u8]) -> io::Result<()> {
        if offset >= PAGE_BYTES {
            let sums = Vec::from_iter(pages.chunks(PAGE).flat_map(sum_of));
            self.file.write_all_at(&sums, offset / PAGE_BYTES * SUM_BYTES)?;
            self.is_unsynced.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Checks the whole pages that were read at `offset`.
    pub(super) fn verify(&self, offset: u64, pages: &[u8]) -> io::Result<()> {
        let (first, mut sums) =
            (offset / PAGE_BYTES, vec![0; pages.len() / PAGE * SUM_BYTES as usize]);
        match self.file.read_exact_at(&mut sums, first * SUM_BYTES) {
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => sums.clear(),
            read => read?,
        }
        mismatches(first, pages, &sums).next().map_or(Ok(()), |page| Err(mismatch(page)))
    }

    /// Notes the commit that has just become durable. The next sync stores that.
    pub(super) fn note_commit(&self, database: &File) -> io::Result<()> {
        self.file.write_all_at(&selected_commit(database)?.to_le_bytes(), 0)
    }

    /// Fails if the header selects an older commit. Its pages may now hold other rows.
    pub(super) fn verify_commit(&self, database: &File) -> io::Result<()> {
        let mut noted = [0; 4];
        let is_noted = self.file.read_at(&mut noted, 0)? == noted.len() && noted != [0; 4];
        if is_noted
            && selected_commit(database)?.wrapping_sub(u32::from_le_bytes(noted)).cast_signed() < 0
        {
            return Err(mismatch(0));
        }
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        if self.is_unsynced.swap(false, Ordering::SeqCst) { self.file.sync_data() } else { Ok(()) }
    }

    pub(super) fn note_damage(&self, why: &impl ToString) {
        self.damage.get_or_init(|| {
            // If the disk takes no write, the scrub finds the page again after a restart.
            let _ = mark(&self.database, &why.to_string());
            why.to_string()
        });
    }

    pub(super) fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }
}

pub(super) fn mismatch(page: u64) -> io::Error {
    let why = format!("page {page} is damaged: it does not match its checksum in state.sums");
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Reads a database and its checksums from the disk itself, because a cache would hide damage.
pub(super) struct DiskReader {
    pages: File,
    sums: File,
}

impl DiskReader {
    pub(super) fn open(database: &Path) -> io::Result<Self> {
        Ok(Self { pages: open_direct(database)?, sums: open_direct(&path_for(database))? })
    }

    /// Lists the pages of a block of [`BLOCK_PAGES`] that are missing or fail their checksums.
    pub(super) fn mismatches(&self, block: u64) -> io::Result<Vec<u64>> {
        let (first, [mut pages, mut sums]) = (block * BLOCK_PAGES, [Vec::new(), Vec::new()]);
        let left = (self.pages.metadata()?.len() / PAGE_BYTES).saturating_sub(first);
        let pages = read_direct(&self.pages, first, left.min(BLOCK_PAGES), &mut pages)?;
        let wrong = mismatches(first, pages, read_direct(&self.sums, block, 1, &mut sums)?);
        Ok(wrong.chain(first + (pages.len() / PAGE) as u64..first + BLOCK_PAGES).collect())
    }
}

/// Opens a file for reads that bypass the page cache, if its file system can do that.
fn open_direct(path: &Path) -> io::Result<File> {
    let flag = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    let direct = File::options().read(true).custom_flags(flag).open(path);
    direct
        .and_then(|file| read_direct(&file, 0, 1, &mut Vec::new()).map(|_| file))
        .or_else(|_| File::open(path))
}

/// Reads `count` pages, or up to the end of the file, into aligned memory within `buffer`.
fn read_direct<'a>(
    file: &File,
    first: u64,
    count: u64,
    buffer: &'a mut Vec<u8>,
) -> io::Result<&'a [u8]> {
    *buffer = vec![0; (count as usize + 1) * PAGE];
    let start = buffer.as_ptr().align_offset(PAGE);
    let (aligned, mut filled) = (&mut buffer[start..][..count as usize * PAGE], 0);
    // Only the end of the file gives a part of a page.
    while filled < aligned.len() && filled.is_multiple_of(PAGE) {
        match file.read_at(&mut aligned[filled..], first * PAGE_BYTES + filled as u64) {
            Ok(0) => break,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            read => filled += read?,
        }
    }
    Ok(&aligned[..filled])
}
