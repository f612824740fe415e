//! Limits the size of the rows that a command writes, and counts the rows that it passes over.
//!
//! A command writes into a [`Transaction`]. Either all its changes reach the store, or it has
//! exceeded a table's largest row, and none does. That depends only on the command and the state,
//! so all nodes decide alike.
//!
//! The limit on rows is a last defence, which no honest command reaches. A check before the first
//! write would make each command predict all its rows, and one that forgot would stop every node.
//!
//! Passing over too many rows only panics in builds with assertions. If it refused the command, an
//! attacker could make a removal too slow to succeed, and two versions of the program could count
//! differently.

use super::kv::{Kv, KvError, KvRead, Row, RowVisitor};
use super::layers::{Rows, Span, merged};
use super::table::{KEY_BYTES_MAX, RowLimits};
use std::cell::Cell;

/// Rows that one command or one read may pass over. Builds with assertions panic beyond it.
///
/// Release builds go on, because a slow removal is better than a refused one.
pub const PASSED_ROWS_MAX: usize = 1 << 18;
/// A command that works through a queue stops when it has changed this many rows.
const STEP_ROWS: usize = 8_192;
/// It also stops when the values that it has written have this size.
const STEP_BYTES: usize = 8 << 20;
/// The size of the values that one command may write. Builds with assertions panic beyond it.
pub const WRITTEN_BYTES_MAX: usize = 4 * STEP_BYTES;

fn pass(passed: &Cell<usize>, rows: usize) {
    passed.update(|count| count + rows);
    debug_assert!(
        passed.get() <= PASSED_ROWS_MAX,
        "a command or read passed over more than {PASSED_ROWS_MAX} rows; do this work in steps"
    );
}

/// Runs a read. In builds with assertions, it panics beyond [`PASSED_ROWS_MAX`] rows.
pub fn count_rows<T>(kv: &dyn KvRead, read: impl FnOnce(&dyn KvRead) -> T) -> T {
    let counted = CountedRead { kv, passed: Cell::new(0) };
    read(if cfg!(debug_assertions) { &counted } else { kv })
}

struct CountedRead<'a> {
    kv: &'a dyn KvRead,
    passed: Cell<usize>,
}

impl KvRead for CountedRead<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        pass(&self.passed, 1);
        self.kv.get(key)
    }
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        self.kv.scan(from, to, limit, reverse).inspect(|rows| pass(&self.passed, rows.len().max(1)))
    }
    fn scan_with(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
        visit: RowVisitor<'_>,
    ) -> Result<(), KvError> {
        let mut rows = 0;
        self.kv.scan_with(from, to, limit, reverse, &mut |key, value| {
            rows += 1;
            visit(key, value)
        })?;
        pass(&self.passed, rows.max(1));
        Ok(())
    }
}

/// Why a command was rolled back.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a row of {bytes} bytes is too large for the table {table}")]
pub struct RowTooLarge {
    pub table: &'static str,
    pub bytes: usize,
}

/// The changes of one command, in memory. [`Self::end`] stores them, and begins the next command.
pub struct Transaction<'a> {
    store: &'a mut dyn Kv,
    limits: &'static RowLimits,
    changes: Rows,
    /// The size of the values in `changes`.
    bytes: usize,
    passed: Cell<usize>,
    exceeded: Option<RowTooLarge>,
}

impl<'a> Transaction<'a> {
    pub fn new(store: &'a mut dyn Kv, limits: &'static RowLimits) -> Self {
        Self {
            store,
            limits,
            changes: Rows::default(),
            bytes: 0,
            passed: Cell::new(0),
            exceeded: None,
        }
    }

    fn change(&mut self, key: &[u8], value: Option<&[u8]>) {
        pass(&self.passed, 1);
        let earlier = self.changes.insert(key.to_vec(), value.map(<[u8]>::to_vec)).flatten();
        self.bytes += value.map_or(0, <[u8]>::len);
        self.bytes -= earlier.map_or(0, |row| row.len());
        debug_assert!(
            self.bytes <= WRITTEN_BYTES_MAX,
            "a command wrote more than {WRITTEN_BYTES_MAX} bytes; do this work in steps"
        );
    }

    /// Whether a command that works through a queue must leave the rest to the next one.
    ///
    /// Reads do not count, so that nodes agree while they run different versions of the program.
    pub fn is_step_full(&self) -> bool {
        self.changes.len() >= STEP_ROWS || self.bytes >= STEP_BYTES
    }

    /// Ends a command with its `result`. Stores its changes, unless a row was too large.
    ///
    /// # Errors
    /// The outer error means that the store has failed or is damaged.
    pub fn end<T>(
        &mut self,
        result: Result<T, KvError>,
    ) -> Result<Result<T, RowTooLarge>, KvError> {
        let changes = std::mem::take(&mut self.changes);
        self.bytes = 0;
        self.passed.set(0);
        if let Some(exceeded) = self.exceeded.take() {
            return Ok(Err(exceeded));
        }
        let value = result?;
        for (key, row) in changes.into_pairs() {
            match row {
                Some(row) => self.store.put_owned(key, row)?,
                None => self.store.delete(&key)?,
            }
        }
        Ok(Ok(value))
    }

    /// Like [`Self::end`], for rows whose size no input can choose.
    pub fn commit(&mut self) -> Result<(), KvError> {
        self.end(Ok(()))?.map_err(|exceeded| KvError(exceeded.to_string()))
    }
}

impl KvRead for Transaction<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        pass(&self.passed, 1);
        self.changes.get(key).map_or_else(|| self.store.get(key), |row| Ok(row.clone()))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        // Rows that this command has deleted count, too: each scan has to skip them again.
        merged(&self.changes, Span { from, to: Some(to), limit, reverse }, &mut 0, |rest| {
            let rows = self.store.scan(rest.from, rest.to.unwrap_or(to), limit, reverse)?;
            pass(&self.passed, rows.len().max(1));
            Ok(rows)
        })
    }
}

impl Kv for Transaction<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError> {
        let (table, bytes_max) = self.limits.of(key);
        if key.len() > KEY_BYTES_MAX || value.len() > bytes_max {
            let bytes = key.len() + value.len();
            return Err(KvError(self.exceeded.insert(RowTooLarge { table, bytes }).to_string()));
        }
        self.change(key, Some(value));
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), KvError> {
        self.change(key, None);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::kv::MemKv;
    use crate::types::table::{Declared, Raw, Table};

    const NOTES: Table<u64, Raw> = Table::new(1, "notes").up_to(4);
    static LIMITS: RowLimits = RowLimits::new(&[Declared { id: NOTES.id, properties: () }]);

    fn filled(rows: u64) -> MemKv {
        MemKv((0..rows).map(|n| (NOTES.key(n), Vec::new())).collect())
    }

    #[test]
    fn a_row_that_is_too_large_rolls_its_command_back_even_if_the_error_is_ignored() {
        let mut store = filled(1);
        let mut kv = Transaction::new(&mut store, &LIMITS);
        NOTES.delete(&mut kv, 0).unwrap();
        NOTES.put(&mut kv, 1, b"fits").unwrap();
        assert_eq!(NOTES.all().keys(&kv, 9).unwrap(), [1]);
        assert!(NOTES.put(&mut kv, 2, b"large").is_err());
        assert_eq!(kv.end(Ok(())), Ok(Err(RowTooLarge { table: "notes", bytes: 14 })));

        assert!(kv.end::<()>(Err(KvError("damaged".into()))).is_err());
        NOTES.put(&mut kv, 3, b"fits").unwrap();
        kv.commit().unwrap();
        assert_eq!(NOTES.all().keys(&store, 9).unwrap(), [0, 3]);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "passed over more than"]
    fn a_command_that_skips_its_own_deletions_again_and_again_panics() {
        let mut store = filled(1_000);
        let mut kv = Transaction::new(&mut store, &LIMITS);
        while let Some((key, _)) = NOTES.all().first(&kv).unwrap() {
            NOTES.delete(&mut kv, key).unwrap();
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "wrote more than"]
    fn a_command_that_writes_too_many_bytes_panics() {
        let mut store = filled(0);
        let mut kv = Transaction::new(&mut store, &LIMITS);
        kv.change(b"large", Some(&vec![0; WRITTEN_BYTES_MAX + 1]));
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "passed over more than"]
    fn a_long_read_panics() {
        count_rows(&filled(1_000), |kv| (0..300).for_each(|_| drop(NOTES.all().keys(kv, 1_000))));
    }
}
