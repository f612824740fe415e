//! Recognises the messages that the import of another export has stored.
//!
//! A finished import leaves a fingerprint of each message that it stored, in `ID.messages` beside its
//! journal. A fingerprint is a keyed hash that includes the chat at the home. A later export continues
//! that chat if it has the same Telegram id and at least one of these messages. The id alone is not
//! enough: in every account's export, a dialogue has the id of the other person.

use super::journal::{ImportJournal, JournalState, Receipt};
use super::survey::{SourceChat, Survey};
use parking_lot::Mutex;
use quorate_client::exit::Failure;
use quorate_core::crypto::labels::IMPORT_FINGERPRINT;
use quorate_core::types::Secret;
use quorate_deployment::pki::files::{self, Access};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A chat at the home that another import made from a chat with the same Telegram id.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub chat: String,
    /// The newest record that any import stored in it.
    pub last: Option<Receipt>,
    /// Whether the fingerprints of all its imports are known.
    pub is_finished: bool,
    /// The ids of the records that imports stored in it.
    pub imported: Vec<Range<u64>>,
}

/// How a message relates to those of earlier exports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Novelty {
    New,
    Known,
    /// Known, but edited in Telegram since.
    Edited,
}

pub struct EarlierImports {
    key: [u8; 32],
    /// Sorted.
    known: Vec<u64>,
    /// By [`Self::source`].
    candidates: Mutex<BTreeMap<u64, Vec<Candidate>>>,
    /// The fingerprints of this import's new messages, as in the file.
    stored: Mutex<Vec<u8>>,
    path: PathBuf,
}

fn path_of(dir: &Path, import: &str) -> PathBuf {
    dir.join(format!("{import}.messages"))
}

impl EarlierImports {
    /// Loads what the imports in `others` know about the chats of `survey`. Blocks the thread.
    pub fn load(
        dir: &Path,
        secret: &Secret<32>,
        survey: &Survey,
        others: &[JournalState],
        journal: &mut ImportJournal,
    ) -> Result<Self, Failure> {
        let own = &mut journal.state;
        let key = blake3::derive_key(IMPORT_FINGERPRINT, secret.expose());
        let (known, candidates, stored) = Default::default();
        let mut this = Self { key, known, candidates, stored, path: path_of(dir, &own.import) };
        let sources: BTreeSet<u64> = survey.chats.iter().filter_map(|c| this.source(c)).collect();
        let taken: BTreeSet<&String> = own.chats.iter().map(|chat| &chat.chat).collect();
        for other in others.iter().filter(|other| other.import != own.import) {
            let same = other.chats.iter().filter(|chat| !taken.contains(&chat.chat));
            let same = same.filter_map(|c| Some((c.source.filter(|s| sources.contains(s))?, c)));
            for (source, chat) in same {
                // The first run fixes the list, because records must keep their numbers.
                if own.archive.is_none() && other.complete && path_of(dir, &other.import).exists() {
                    own.earlier.insert(other.import.clone());
                }
                let is_finished = own.earlier.contains(&other.import);
                let list = this.candidates.get_mut().entry(source).or_default();
                match list.iter_mut().find(|found| found.chat == chat.chat) {
                    Some(found) => {
                        found.last = found.last.max(chat.last);
                        found.is_finished &= is_finished;
                        found.imported.extend(chat.stored_ids());
                    }
                    None => list.push(Candidate {
                        chat: chat.chat.clone(),
                        last: chat.last,
                        is_finished,
                        imported: chat.stored_ids(),
                    }),
                }
            }
        }
        for path in own.earlier.iter().map(|import| path_of(dir, import)) {
            let bytes = std::fs::read(&path).map_err(|e| Failure {
                next: "restore that file, or import into new chats with --copy 1".into(),
                ..Failure::file("read the fingerprints of an earlier import", &path, &e)
            })?;
            this.known.extend(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        }
        this.known.sort_unstable();
        Ok(this)
    }

    /// Whether the import may add messages to the chats of other imports.
    pub fn has_candidates(&self) -> bool {
        !self.candidates.lock().is_empty()
    }

    fn hash(&self, text: &str) -> u64 {
        let hash = blake3::keyed_hash(&self.key, text.as_bytes());
        u64::from_le_bytes(hash.as_bytes().as_chunks().0[0])
    }

    /// Returns a keyed hash of the chat's id in Telegram.
    pub fn source(&self, chat: &SourceChat) -> Option<u64> {
        chat.fields.get("id").map(|id| self.hash(&format!("chat {id}")))
    }

    /// Returns the chats that `source` may continue, the newest first. Only one caller gets them.
    pub fn take_candidates(&self, source: &SourceChat) -> Vec<Candidate> {
        let found = self.source(source).and_then(|source| self.candidates.lock().remove(&source));
        let mut found = found.unwrap_or_default();
        found.sort_by_key(|candidate| std::cmp::Reverse(candidate.last));
        found
    }

    /// Starts to compare messages, in the file's order, with those in `chat`.
    ///
    /// The messages at the sorted positions `written_here` are known without a fingerprint.
    pub fn compare<'a>(&'a self, chat: &'a str, written_here: Vec<Range<u64>>) -> Comparison<'a> {
        Comparison { earlier: self, chat, written_here, position: 0, previous: 0, new: Vec::new() }
    }

    /// Writes the fingerprints that [`Comparison::keep`] has collected.
    pub fn save(&self) -> Result<(), Failure> {
        Ok(files::replace(&self.path, &self.stored.lock(), Access::Secret)?)
    }
}

/// One pass over the messages of a chat.
pub struct Comparison<'a> {
    earlier: &'a EarlierImports,
    chat: &'a str,
    written_here: Vec<Range<u64>>,
    /// The position of the next message among those of the chat in the file.
    position: u64,
    previous: u64,
    new: Vec<u64>,
}

impl Comparison<'_> {
    pub fn classify(&mut self, message: &Value) -> Novelty {
        // `date` depends on the exporting machine's time zone, and old exports have nothing else.
        let times = |name: &str| {
            [message.get(format!("{name}_unixtime")), message.get(name)].into_iter().flatten()
        };
        let Self { earlier, chat, written_here, position, previous, new } = self;
        let run = written_here.get(written_here.partition_point(|run| run.end <= *position));
        let is_written_here = run.is_some_and(|run| run.contains(&*position));
        *position += 1;
        let print =
            |date| Some(earlier.hash(&format!("message {chat} {} {date}", message.get("id")?)));
        let mut prints = Vec::from_iter(times("date").filter_map(print));
        if prints.is_empty() {
            prints.push(earlier.hash(&format!("after {chat} {previous} {message}")));
        }
        let is_known = |print: &u64| earlier.known.binary_search(print).is_ok();
        let known = prints.iter().copied().find(is_known);
        *previous = known.unwrap_or(prints[0]);
        if is_written_here {
            return Novelty::Known;
        }
        let edits = times("edited").map(|at| earlier.hash(&format!("edit {previous} {at}")));
        let edits = Vec::from_iter(edits);
        if known.is_none() {
            new.extend(edits.into_iter().chain(prints));
            return Novelty::New;
        }
        if edits.is_empty() || edits.iter().any(is_known) {
            Novelty::Known
        } else {
            Novelty::Edited
        }
    }

    /// Remembers the new messages for later imports.
    pub fn keep(self) {
        self.earlier.stored.lock().extend(self.new.into_iter().flat_map(u64::to_le_bytes));
    }
}
