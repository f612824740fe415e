//! Writes rows into redb so that *sequences* fill their pages.
//!
//! A sequence is the rows whose keys differ only in a number at their end: a chat's messages, or a
//! log. redb splits a full page in the middle, and a sequence never returns to the first half. So
//! its pages would stay half empty. redb's cursor fills pages, but only with rows that come together.
//!
//! So whenever a sequence reaches a multiple of [`PACK_EVERY`], its latest rows are removed and
//! inserted again through the cursor. That changes only the layout of the file, and never a row.

use super::layers::Rows;
use redb::{Error, ReadableTable, Table};
use std::ops::Bound;

const PACK_EVERY: u64 = 64;
/// Rows that are packed a second time, because the last two pages of each packing are not full.
const OVERLAP_ROWS: u64 = 16;
/// Earlier rows are packed only up to this size. Larger ones have pages of their own.
const EARLIER_BYTES_MAX: usize = 256 << 10;
/// A key that ends with a larger number ends with a time, a hash or a text.
const NUMBER_MAX: u64 = 1 << 40;

type RowTable<'txn> = Table<'txn, &'static [u8], &'static [u8]>;

/// Applies changes to the table.
pub(super) fn write(table: &mut RowTable<'_>, changes: &Rows) -> Result<(), Error> {
    // Rows of one sequence, with consecutive numbers.
    let mut run: Vec<(&[u8], &[u8])> = Vec::new();
    for (key, value) in changes.iter() {
        if run.last().is_some_and(|(last, _)| !follows(last, key)) {
            insert_run(table, &run)?;
            run.clear();
        }
        match value {
            Some(value) => run.push((key, value.as_slice())),
            None => drop(table.remove(key)?),
        }
    }
    insert_run(table, &run)
}

/// Splits a key into its sequence and its number.
fn numbered(key: &[u8]) -> Option<(&[u8], u64)> {
    let (sequence, number) = key.split_last_chunk::<8>()?;
    let number = u64::from_be_bytes(*number);
    (number <= NUMBER_MAX).then_some((sequence, number))
}

fn follows(previous: &[u8], key: &[u8]) -> bool {
    numbered(previous).is_some_and(|(sequence, n)| numbered(key) == Some((sequence, n + 1)))
}

fn insert_run(table: &mut RowTable<'_>, run: &[(&[u8], &[u8])]) -> Result<(), Error> {
    if !pack(table, run)? {
        for &(key, value) in run {
            table.insert(key, value)?;
        }
    }
    Ok(())
}

/// Inserts the run together with the rows before it. Returns false if it changed nothing.
fn pack(table: &mut RowTable<'_>, run: &[(&[u8], &[u8])]) -> Result<bool, Error> {
    let (Some(&(first, _)), Some(&(last, _))) = (run.first(), run.last()) else { return Ok(false) };
    let Some((sequence, number)) = numbered(first) else { return Ok(false) };
    let packed_at = number.saturating_sub(1) / PACK_EVERY * PACK_EVERY;
    if number + run.len() as u64 <= packed_at + PACK_EVERY {
        return Ok(false);
    }
    let start = [sequence, &packed_at.saturating_sub(OVERLAP_ROWS).to_be_bytes()[..]].concat();
    let (start, mut earlier, mut bytes) = (start.as_slice(), Vec::new(), 0);
    for row in table.range::<&[u8]>(start..=last)? {
        let (key, value) = row?;
        let (key, value) = (key.value(), value.value());
        bytes += key.len() + value.len();
        // The cursor only fills a gap. It can neither replace a row, nor pass one.
        if key >= first || bytes > EARLIER_BYTES_MAX {
            return Ok(false);
        }
        earlier.push((key.to_vec(), value.to_vec()));
    }
    table.retain_in::<&[u8], _>(start..=last, |_, _| false)?;
    let mut cursor = table.lower_bound_mut(Bound::Included(start))?;
    for (key, value) in &earlier {
        cursor.insert_before(key.as_slice(), value.as_slice())?;
    }
    for &(key, value) in run {
        cursor.insert_before(key, value)?;
    }
    cursor.close()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableTableMetadata, TableDefinition};

    type Batch = std::collections::BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    const ROWS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("rows");

    fn key(chat: u8, number: u64) -> Vec<u8> {
        [&[chat; 33][..], &number.to_be_bytes()[..]].concat()
    }

    /// Writes each batch, compares the table with a map, and returns the number of its leaves.
    fn leaves_after(batches: Vec<Batch>) -> u64 {
        let mut db = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        let (mut model, mut leaves) = (Batch::new(), 0);
        for batches in batches.chunks(100) {
            let txn = db.begin_write().unwrap();
            let mut table = txn.open_table(ROWS).unwrap();
            for batch in batches {
                let changes: Rows = batch.clone().into_iter().collect();
                write(&mut table, &changes).unwrap();
                model.extend(batch.clone());
            }
            model.retain(|_, value| value.is_some());
            let mut stored = Batch::new();
            for row in table.iter().unwrap() {
                let (key, value) = row.unwrap();
                stored.insert(key.value().to_vec(), Some(value.value().to_vec()));
            }
            assert!(stored == model);
            leaves = table.stats().unwrap().leaf_pages();
            drop(table);
            txn.commit().unwrap();
        }
        assert!(db.check_integrity().unwrap());
        leaves
    }

    #[test]
    fn sequences_fill_their_pages_however_many_rows_come_together() {
        for together in [1, 10, 320] {
            let batch = |n: u64| -> Batch {
                let numbers = n * together + 1..=(n + 1) * together;
                let keys = numbers.flat_map(|number| [1, 2, 3].map(|chat| key(chat, number)));
                keys.map(|key| (key, Some(vec![7; 442]))).collect()
            };
            // A page holds eight of these rows, so 240 are needed. Plain inserts take over 300.
            let leaves = leaves_after((0..640 / together).map(batch).collect());
            assert!(leaves <= 280, "{together} together: {leaves} leaves");
        }
    }

    #[test]
    fn packing_keeps_replaced_removed_large_and_foreign_rows_right() {
        let rows = |numbers: std::ops::Range<u64>, bytes: usize| -> Batch {
            numbers.map(|n| (key(1, n), Some(vec![n as u8; bytes]))).collect()
        };
        let foreign = |n: u64| Batch::from([([key(1, n), vec![0]].concat(), Some(vec![1]))]);
        let mut with_removals = rows(120..200, 300);
        with_removals.extend([100, 129, 199].map(|n| (key(1, n), None)));
        leaves_after(vec![
            rows(0..60, 400),
            foreign(30),
            rows(60..120, 400),
            with_removals,
            rows(50..140, 20),
            foreign(260),
            rows(200..300, 400),
            rows(300..310, 9_000),
            rows(310..330, 400),
            rows(330..380, 9_000),
            rows(380..390, 400),
        ]);
    }
}
