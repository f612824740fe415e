//! The interface between replicated state machines and their storage.
//!
//! A state machine uses one ordered key space: a store transaction on a node, a map in tests.

use std::collections::BTreeMap;
use std::ops::Bound;

/// A failure of the store. The node reports it and stops.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the state store failed: {0}")]
pub struct KvError(pub String);

/// One row: key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// Receives the key and value of each row of a scan. An error ends the scan.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), KvError>;

/// Reading replicated state.
pub trait KvRead {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError>;

    /// Up to `limit` rows with `from <= key < to`, ascending, or descending when `reverse`.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError>;

    /// Like [`Self::scan`], but lends the rows, so that a store need not copy them.
    fn scan_with(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
        visit: RowVisitor<'_>,
    ) -> Result<(), KvError> {
        self.scan(from, to, limit, reverse)?.iter().try_for_each(|(key, value)| visit(key, value))
    }
}

/// Reading and writing replicated state inside one transaction.
pub trait Kv: KvRead {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError>;

    /// Removes `key`, if it is there.
    fn delete(&mut self, key: &[u8]) -> Result<(), KvError>;

    /// Like [`Self::put`], but takes the row over, so that a store need not copy it.
    fn put_owned(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), KvError> {
        self.put(&key, &value)
    }
}

/// An in-memory [`Kv`] for tests and the simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemKv(pub BTreeMap<Vec<u8>, Vec<u8>>);

impl KvRead for MemKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Ok(self.0.get(key).cloned())
    }
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let range = self.0.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let own = |(k, v): (&Vec<u8>, &Vec<u8>)| (k.clone(), v.clone());
        Ok(if reverse {
            range.rev().take(limit).map(own).collect()
        } else {
            range.take(limit).map(own).collect()
        })
    }
}

impl Kv for MemKv {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError> {
        self.0.insert(key.to_vec(), value.to_vec());
        Ok(())
    }
    fn delete(&mut self, key: &[u8]) -> Result<(), KvError> {
        self.0.remove(key);
        Ok(())
    }
}
