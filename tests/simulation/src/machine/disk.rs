//! Disks that lose what was not synced.
//!
//! The files are real. For each node, this module remembers the bytes that a write replaced until
//! the file is synced, and the entries that each directory had at its last sync. When the process
//! dies, it gets a copy of its directory. After a power cut, the copy has the old state of random
//! sectors, file lengths and directories (Pillai et al., "All file systems are not created equal",
//! OSDI 2014).

use super::Pid;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// A disk writes this many bytes atomically.
const SECTOR_BYTES: usize = 512;

/// The disk of each process that has one.
pub(super) static DISKS: Mutex<BTreeMap<Pid, Disk>> = Mutex::new(BTreeMap::new());

/// The entries of a directory. An open file outlives its removal, and keeps its inode's number.
type Listing = BTreeMap<OsString, File>;

/// By inode.
pub(super) type UnsyncedFiles = BTreeMap<u64, UnsyncedFile>;

pub(super) struct UnsyncedFile {
    /// The process may have opened it only for writing.
    reader: File,
    synced_len: usize,
    /// The offset of each write, and the bytes that it replaced, oldest first.
    replaced: Vec<(usize, Vec<u8>)>,
}

/// How a process dies.
#[derive(Clone, Copy, PartialEq)]
pub enum Death {
    /// As by `kill -9`: the kernel keeps everything, until a power cut.
    Kill,
    PowerCut,
}

#[derive(Default)]
pub(super) struct Disk {
    dir: PathBuf,
    files: UnsyncedFiles,
    /// By inode: the directory, and its entries at its last sync.
    dirs: BTreeMap<u64, (File, Listing)>,
    /// How many syncs succeed before the process dies in one.
    pub fatal_sync: Option<(u32, Death)>,
    /// What is still not synced in the copy. Once that exists, later writes do not count.
    copied: Option<UnsyncedFiles>,
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn reopen(file: &File) -> File {
    File::open(path_of(file)).unwrap()
}

fn list(dir: &File) -> Listing {
    let entries = fs::read_dir(path_of(dir)).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name(), File::open(entry.path()).unwrap())).collect()
}

impl Disk {
    /// Takes everything in `dir` to be synced, except for what a killed process has left in `files`.
    pub fn new(dir: PathBuf, files: UnsyncedFiles) -> Self {
        let mut unvisited = Vec::from_iter(File::open(&dir));
        let mut disk = Self { dir: std::path::absolute(dir).unwrap(), files, ..Self::default() };
        while let Some(dir) = unvisited.pop() {
            disk.sync(&dir);
            unvisited.extend(list(&dir).into_values().filter(|e| e.metadata().unwrap().is_dir()));
        }
        disk
    }

    /// Remembers the bytes that a write will replace. Returns whether the file is on this disk.
    pub fn before_write(&mut self, file: &File, offset: usize, len: usize) -> bool {
        let Some(about) = file.metadata().ok().filter(|about| about.is_file()) else {
            return false;
        };
        // Logs and buckets are on other disks.
        if !self.files.contains_key(&about.ino())
            && !fs::read_link(path_of(file)).is_ok_and(|path| path.starts_with(&self.dir))
        {
            return false;
        }
        let file_len = about.len() as usize;
        let new = || UnsyncedFile { reader: reopen(file), synced_len: file_len, replaced: vec![] };
        let (unsynced, mut old) = (self.files.entry(about.ino()).or_insert_with(new), vec![0; len]);
        let existing = &mut old[..len.min(file_len.saturating_sub(offset))];
        unsynced.reader.read_exact_at(existing, offset as u64).unwrap();
        unsynced.replaced.push((offset, old));
        true
    }

    pub fn sync(&mut self, file: &File) {
        let about = file.metadata().unwrap();
        match about.is_dir() {
            true => drop(self.dirs.insert(about.ino(), (reopen(file), list(file)))),
            false => drop(self.files.remove(&about.ino())),
        }
    }

    /// Copies what survives. Only the first call has an effect.
    ///
    /// The directory itself will not do: destructors write to it, and leaked handles keep it locked.
    pub fn copy_survivors(&mut self, death: Death) {
        if self.copied.is_none() {
            let chance_to_survive = match death {
                Death::Kill => 1.0,
                Death::PowerCut => [0.0, 0.5, 0.9][rand::random_range(0..3)],
            };
            fs::create_dir_all(&self.dir).unwrap();
            let (dir, copy) = (File::open(&self.dir).unwrap(), self.dir.with_extension("copy"));
            let mut copied = UnsyncedFiles::new();
            self.copy(&dir, &copy, &|| rand::random_bool(chance_to_survive), &mut copied);
            copied.retain(|_, _| death == Death::Kill);
            self.copied = Some(copied);
        }
    }

    fn copy(
        &self,
        from: &File,
        to: &Path,
        survives: &dyn Fn() -> bool,
        copied: &mut UnsyncedFiles,
    ) {
        let about = from.metadata().unwrap();
        if about.is_dir() {
            empty_dir(to);
            let present = survives().then(|| list(from));
            let synced = self.dirs.get(&about.ino()).map(|(_, listing)| listing);
            for (name, entry) in present.as_ref().or(synced).into_iter().flatten() {
                self.copy(entry, &to.join(name), survives, copied);
            }
        } else {
            let mut bytes = fs::read(path_of(from)).unwrap();
            let unsynced = self.files.get(&about.ino());
            unsynced.into_iter().for_each(|unsynced| unsynced.undo(&mut bytes, survives));
            fs::write(to, bytes).unwrap();
            let reader = File::open(to).unwrap();
            reader.set_modified(about.modified().unwrap()).unwrap();
            if let Some(&UnsyncedFile { synced_len, ref replaced, .. }) = unsynced {
                let inode = reader.metadata().unwrap().ino();
                copied
                    .insert(inode, UnsyncedFile { reader, synced_len, replaced: replaced.clone() });
            }
        }
        fs::set_permissions(to, about.permissions()).unwrap();
    }

    /// Replaces the contents of the directory with the copy. Returns what a later power cut can still lose.
    pub fn put_survivors_back(self) -> UnsyncedFiles {
        empty_dir(&self.dir);
        for entry in fs::read_dir(self.dir.with_extension("copy")).unwrap().map(Result::unwrap) {
            fs::rename(entry.path(), self.dir.join(entry.file_name())).unwrap();
        }
        self.copied.unwrap()
    }
}

impl UnsyncedFile {
    fn undo(&self, bytes: &mut Vec<u8>, survives: &dyn Fn() -> bool) {
        if !survives() {
            bytes.truncate(self.synced_len);
        }
        let sector_survives = Vec::from_iter(bytes.chunks(SECTOR_BYTES).map(|_| survives()));
        for (offset, old) in self.replaced.iter().rev() {
            for (at, old) in (*offset..bytes.len()).zip(old) {
                if !sector_survives[at / SECTOR_BYTES] {
                    bytes[at] = *old;
                }
            }
        }
    }
}

/// Creates a directory, or removes what it contains.
///
/// It keeps its inode, by which nodes recognise a restart. The number of a new one is unpredictable.
pub fn empty_dir(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).unwrap();
    }
}
