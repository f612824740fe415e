//! Records an import's progress, so that it can continue after an interruption.
//!
//! Idempotency keys make repeating an import safe for seven days. The journal makes it fast, and safe
//! after that. Its file is `client/imports/ACCOUNT-HOME/ID.json`. It says what the home acknowledged,
//! not what the home has now: a restore or a deletion may have come since.

use quorate_client::exit::{Exit, Failure};
use quorate_client::now_ms;
use quorate_deployment::pki::files::{self, Access};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

const WRITE_EVERY_MS: u64 = 500;
/// One day less than the home remembers idempotency keys.
const REPEATABLE_MS: u64 = 6 * 24 * 3600 * 1000;
const JOURNAL_BYTES_MAX: u64 = 64 << 20;

/// Identifies a stored record. The id alone does not, because a restored home uses ids again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Receipt {
    pub sent_ms: u64,
    pub id: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChatProgress {
    pub chat: String,
    /// Records that the home has acknowledged.
    pub records: u64,
    /// Number and message id of each record that follows messages from outside the import.
    jumps: BTreeMap<u64, u64>,
    /// The newest record that this import, or one that it continues, stored.
    pub last: Option<Receipt>,
    /// A keyed hash of the chat's id in Telegram.
    pub source: Option<u64>,
    /// The import of another export created the chat.
    pub is_continued: bool,
    /// The sorted positions in the file of the messages that were written in the continued chat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub written_here: Vec<Range<u64>>,
}

impl ChatProgress {
    pub fn new(chat: String) -> Self {
        Self { chat, ..Self::default() }
    }

    /// Continues a chat of another import, which has `messages` so far.
    pub fn continuing(chat: String, messages: u64, last: Option<Receipt>) -> Self {
        let jumps = BTreeMap::from([(0, messages.saturating_add(1))]);
        Self { jumps, last, is_continued: true, ..Self::new(chat) }
    }

    /// Returns the message ids of all acknowledged records.
    pub fn stored_ids(&self) -> Vec<Range<u64>> {
        let mut bounds = BTreeSet::from([0, self.records]);
        bounds.extend(self.jumps.range(..self.records).map(|(record, _)| *record));
        let runs = bounds.iter().zip(bounds.iter().skip(1));
        runs.map(|(first, end)| self.message_id(*first)..self.message_id(end - 1).saturating_add(1))
            .collect()
    }

    /// The message id of a record. Records are numbered from 0.
    pub fn message_id(&self, record: u64) -> u64 {
        let (first, id) = self.jumps.range(..=record).next_back().unwrap_or((&0, &1));
        id.saturating_add(record - first)
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JournalState {
    pub import: String,
    /// How many bytes of the file the id covers.
    bytes: u64,
    /// The length of the longest file that has continued this import.
    longest_bytes: u64,
    pub archive: Option<ChatProgress>,
    /// The chats created so far, in the file's order.
    pub chats: Vec<ChatProgress>,
    pub complete: bool,
    /// The file was truncated or damaged. A longer file with the same beginning continues this import.
    pub cut: bool,
    /// The imports of other exports whose messages this one leaves out.
    pub earlier: BTreeSet<String>,
    /// The chats that may have other readers, and that the user has not confirmed.
    #[serde(default)]
    pub shared: BTreeSet<String>,
    updated_ms: u64,
}

/// A journal that this process has locked.
pub struct ImportJournal {
    pub state: JournalState,
    path: PathBuf,
    saved_ms: u64,
    _lock: File,
}

/// Locks `name` until the file is dropped. Fails with the text `busy` if another process has it.
pub fn lock(dir: &Path, name: &str, busy: &str) -> Result<File, Failure> {
    let path = dir.join(format!("{name}.lock"));
    let file = File::create(&path).map_err(|e| Failure::file("create", &path, &e))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => Err(Failure::new(Exit::Conflict, "import_running", busy, "wait, or stop it")),
    }
}

impl ImportJournal {
    /// Locks and reads the journal of `import`, or starts an empty one.
    pub fn open(dir: &Path, import: &str, bytes: u64) -> Result<Self, Failure> {
        files::make_dir(dir)?;
        let lock = lock(dir, import, "another process is importing this file")?;
        let path = dir.join(format!("{import}.json"));
        let empty = JournalState { import: import.to_owned(), bytes, ..JournalState::default() };
        let mut state = if path.exists() { read(&path)? } else { empty };
        state.longest_bytes = state.longest_bytes.max(bytes);
        Ok(Self { state, path, saved_ms: 0, _lock: lock })
    }

    /// Whether the home still recognises unacknowledged records if they are sent again.
    pub fn repeatable(&self) -> bool {
        self.state.updated_ms == 0 || now_ms().saturating_sub(self.state.updated_ms) < REPEATABLE_MS
    }

    /// The chat at `index` in the file, or the archive for `None`.
    pub fn chat(&mut self, index: Option<usize>) -> Option<&mut ChatProgress> {
        index.map_or(self.state.archive.as_mut(), |index| self.state.chats.get_mut(index))
    }

    /// Records that a chat exists. Call it in the file's order.
    pub fn created(&mut self, index: Option<usize>, new: ChatProgress) -> Result<(), Failure> {
        match (self.chat(index), index) {
            (Some(_), _) => {}
            (None, Some(_)) => self.state.chats.push(new),
            (None, None) => self.state.archive = Some(new),
        }
        self.save(index.is_none())
    }

    /// Adds acknowledged records, with their receipts if the home told them.
    ///
    /// Returns whether other messages came in between.
    pub fn acknowledged(
        &mut self,
        index: Option<usize>,
        receipts: impl Iterator<Item = Option<Receipt>>,
    ) -> Result<bool, Failure> {
        let chat = self.chat(index).expect("a chat is created before its records are sent");
        let mut jumped = false;
        for receipt in receipts {
            chat.last = receipt.or(chat.last);
            let id = receipt.map(|receipt| receipt.id);
            if let Some(id) = id.filter(|id| *id != chat.message_id(chat.records)) {
                chat.jumps.insert(chat.records, id);
                jumped = true;
            }
            chat.records += 1;
        }
        self.save(false).map(|()| jumped)
    }

    /// Writes the journal atomically. Without `force`, it does so at most twice a second.
    pub fn save(&mut self, force: bool) -> Result<(), Failure> {
        if force || now_ms().abs_diff(self.saved_ms) >= WRITE_EVERY_MS {
            self.saved_ms = now_ms();
            // Saving does not bring back the idempotency keys that the home has forgotten.
            if self.repeatable() {
                self.state.updated_ms = self.saved_ms;
            }
            let text = serde_json::to_vec(&self.state).map_err(Failure::internal)?;
            files::replace(&self.path, &text, Access::Secret)?;
        }
        Ok(())
    }
}

/// Reads all journals, and skips damaged ones.
pub fn read_all(dir: &Path) -> Result<Vec<JournalState>, Failure> {
    files::make_dir(dir)?;
    let entries = std::fs::read_dir(dir).map_err(|e| Failure::file("read", dir, &e))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let states = paths.filter(|p| p.extension() == Some("json".as_ref())).flat_map(|p| read(&p));
    Ok(states.collect())
}

/// Lists the ids and lengths of imports whose file was truncated, shortest first.
///
/// A newer export often has the same beginning. So once the whole file was imported, a file of
/// `file_bytes` continues that import only if it is as long as one of the two.
pub fn cut_imports(all: &[JournalState], file_bytes: u64) -> Vec<(String, u64)> {
    let fits = |s: &&JournalState| !s.complete || [s.bytes, s.longest_bytes].contains(&file_bytes);
    let mut out: Vec<_> =
        all.iter().filter(|s| s.cut).filter(fits).map(|s| (s.import.clone(), s.bytes)).collect();
    out.sort_by_key(|(_, bytes)| *bytes);
    out
}

fn read(path: &Path) -> Result<JournalState, Failure> {
    let file = File::open(path).map_err(|e| Failure::file("read the import journal", path, &e))?;
    serde_json::from_reader(BufReader::new(file.take(JOURNAL_BYTES_MAX))).map_err(|e| {
        let what = format!("cannot read the import journal {}: {e}", path.display());
        let next = "delete it; the home recognises messages imported in the last seven days";
        Failure::new(Exit::Failed, "import_journal", what, next)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saving_does_not_make_an_old_import_repeatable() {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = ImportJournal::open(dir.path(), "ab", 9).unwrap();
        journal.state.updated_ms = now_ms() - REPEATABLE_MS;
        journal.created(None, ChatProgress::default()).unwrap();
        drop(journal);
        assert!(!ImportJournal::open(dir.path(), "ab", 9).unwrap().repeatable());
    }

    #[test]
    fn a_newer_export_does_not_continue_a_truncated_import_that_was_completed() {
        let mut state =
            JournalState { bytes: 10, longest_bytes: 20, cut: true, ..Default::default() };
        assert_eq!(cut_imports(std::slice::from_ref(&state), 30).len(), 1);
        state.complete = true;
        let all = [state];
        assert_eq!([10, 20, 30].map(|bytes| cut_imports(&all, bytes).len()), [1, 1, 0]);
    }

    #[test]
    fn records_are_found_behind_other_messages() {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = ImportJournal::open(dir.path(), "ab", 9).unwrap();
        journal.created(None, ChatProgress::default()).unwrap();
        let receipt = |id| Some(Receipt { id, sent_ms: 0 });
        assert!(!journal.acknowledged(None, [receipt(1), None].into_iter()).unwrap());
        assert!(journal.acknowledged(None, [receipt(7), receipt(8)].into_iter()).unwrap());
        assert_eq!([0, 1, 2, 3].map(|n| journal.chat(None).unwrap().message_id(n)), [1, 2, 7, 8]);
    }

    #[test]
    fn a_journal_is_found_again_and_held_by_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut j = ImportJournal::open(dir.path(), "ab", 9).unwrap();
        j.state.cut = true;
        j.save(true).unwrap();
        assert!(ImportJournal::open(dir.path(), "ab", 9).is_err());
        drop(j);
        let j = ImportJournal::open(dir.path(), "ab", 9).unwrap();
        assert!(j.state.cut && j.repeatable());
        assert_eq!(cut_imports(&read_all(dir.path()).unwrap(), 9), [("ab".to_owned(), 9)]);
        std::fs::write(dir.path().join("cd.json"), "{").unwrap();
        assert!(ImportJournal::open(dir.path(), "cd", 1).is_err());
        assert_eq!(cut_imports(&read_all(dir.path()).unwrap(), 9).len(), 1);
    }
}
