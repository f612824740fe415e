//! Writes rows into redb so that *sequences* fill their pages.
//!
//! A sequence is the rows whose keys differ only in a number at their end: a chat's messages, or a
//! log. redb splits a full page in the middle, and a sequence never returns to the first half. So
//! its pages would stay half empty. redb's cursor fills pages, but only with rows that come together.
//!
//! So whenever a sequence reaches a multiple of [`PACK_EVERY`], its latest rows are removed and
//! inserted again through the cursor. That changes only the layout of the file, and never a row.
//!
//! Other small rows also take the cursor if enough of them fall between the same two stored rows, as
//! keys with a time do. That needs one search for all of them.
//!
//! Other ways to save space cost more. With compression, a record's size would tell more about its
//! text. With several messages in one row, each edit would rewrite the others. A table of authors
//! would name those of deleted messages. redb's compaction moves pages without filling them.

use quorate_core::types::layers::Rows;
use redb::{Error, ReadableTable, Table};
use std::ops::Bound;

const PACK_EVERY: u64 = 64;
/// Rows that are packed a second time, because the last two pages of each packing are not full.
const OVERLAP_ROWS: u64 = 16;
/// Earlier rows are packed only up to this size. Larger ones have pages of their own.
const EARLIER_BYTES_MAX: usize = 256 << 10;
/// A key that ends with a larger number ends with a time, a hash or a text.
const NUMBER_MAX: u64 = 1 << 40;
/// Fewer rows are cheaper to insert one by one than through the cursor.
const GAP_ROWS_MIN: usize = 16;
/// Larger values do not share a page.
const SMALL_BYTES_MAX: usize = 2_048;

type RowTable<'txn> = Table<'txn, &'static [u8], &'static [u8]>;

/// Applies changes to the table.
pub(super) fn write(table: &mut RowTable<'_>, changes: &Rows) -> Result<(), Error> {
    // Rows of one sequence, with consecutive numbers.
    let mut run: Vec<(&[u8], &[u8])> = Vec::new();
    let mut small = Vec::new();
    for (key, value) in changes.iter() {
        if run.last().is_some_and(|(last, _)| !follows(last, key)) {
            insert_run(table, &run, &mut small)?;
            run.clear();
        }
        match value {
            Some(value) => run.push((key, value.as_slice())),
            None => drop(table.remove(key)?),
        }
    }
    insert_run(table, &run, &mut small)?;
    insert_sorted(table, &small)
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

/// Packs the run if that is due. Otherwise inserts its large rows, and adds the others to `small`.
fn insert_run<'a>(
    table: &mut RowTable<'_>,
    run: &[(&'a [u8], &'a [u8])],
    small: &mut Vec<(&'a [u8], &'a [u8])>,
) -> Result<(), Error> {
    if !pack(table, run)? {
        for &(key, value) in run {
            if value.len() <= SMALL_BYTES_MAX {
                small.push((key, value));
            } else {
                table.insert(key, value)?;
            }
        }
    }
    Ok(())
}

fn insert_sorted(table: &mut RowTable<'_>, mut rows: &[(&[u8], &[u8])]) -> Result<(), Error> {
    while let Some(&(first, _)) = rows.first() {
        let gap = rows_in_gap(table, rows)?;
        let (now, later) = rows.split_at(gap.unwrap_or(GAP_ROWS_MIN.min(rows.len())));
        if gap.is_some() {
            let mut cursor = table.lower_bound_mut(Bound::Included(first))?;
            for &(key, value) in now {
                cursor.insert_before(key, value)?;
            }
            cursor.close()?;
        } else {
            for &(key, value) in now {
                table.insert(key, value)?;
            }
        }
        rows = later;
    }
    Ok(())
}

/// Counts the leading rows that come before the next stored key, if there are enough for the cursor.
fn rows_in_gap(table: &RowTable<'_>, rows: &[(&[u8], &[u8])]) -> Result<Option<usize>, Error> {
    let Some(&[(first, _), .., (last, _)]) = rows.get(..GAP_ROWS_MIN) else { return Ok(None) };
    let Some(stored) = table.range(first..)?.next() else { return Ok(Some(rows.len())) };
    let (stored, _) = stored?;
    let next: &[u8] = stored.value();
    Ok((last < next).then(|| rows.partition_point(|&(key, _)| key < next)))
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
    for row in table.range(start..=last)? {
        let (key, value) = row?;
        let (key, value) = (key.value(), value.value());
        bytes += key.len() + value.len();
        // The cursor only fills a gap. It can neither replace a row, nor pass one.
        if key >= first || bytes > EARLIER_BYTES_MAX {
            return Ok(false);
        }
        earlier.push((key.to_vec(), value.to_vec()));
    }
    table.retain_in(start..=last, |_, _| false)?;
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

    #[test]
    fn rows_between_two_stored_ones_fill_their_pages_and_can_be_replaced() {
        let rows = |times: std::ops::Range<u64>, step: usize, byte: u8| -> Batch {
            let keys =
                times.step_by(step).flat_map(|t| [1, 2, 3].map(|c| key(c, u64::MAX / 2 + t)));
            keys.map(|key| (key, Some(vec![byte; 442]))).collect()
        };
        // As above, 240 pages are needed.
        let leaves = leaves_after((0..4).map(|n| rows(n * 160..(n + 1) * 160, 1, 7)).collect());
        assert!(leaves <= 280, "{leaves} leaves");
        // The stored rows leave gaps of one row less than the cursor needs, just enough, and more.
        for step in [GAP_ROWS_MIN, GAP_ROWS_MIN + 1, 50] {
            leaves_after(vec![rows(0..200, step, 1), rows(1..150, 1, 2), rows(140..220, 1, 3)]);
        }
    }
}
