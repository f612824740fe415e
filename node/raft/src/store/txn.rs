//! A write transaction: changes in memory over a consistent view.
//!
//! One implementation for every store, so that what a machine reads back
//! inside a transaction does not depend on the store under it. A batch of
//! entries that touches a row many times writes it once.

use super::damaged::scan_after;
use super::{Changes, View};
use quorate_core::types::kv::{Kv, KvError, KvRead, Row};
use quorate_core::types::layers::{Rows, Span, merged};

pub struct Txn<'a> {
    base: &'a dyn View,
    rows: Rows,
}

impl<'a> Txn<'a> {
    /// `base` must not change during the transaction.
    pub fn new(base: &'a dyn View) -> Self {
        Self { base, rows: Rows::default() }
    }

    pub fn into_changes(self, meta: Option<Vec<u8>>) -> Changes {
        Changes { rows: self.rows, meta }
    }
}

impl KvRead for Txn<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        match self.rows.get(key) {
            Some(v) => Ok(v.clone()),
            None => self.base.get(key),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<Row>, KvError> {
        let span = Span { from, to: Some(to), limit, reverse };
        merged(&self.rows, span, &mut 0, |s| {
            self.base.scan(s.from, s.to.unwrap_or(to), limit, reverse)
        })
    }
}

impl View for Txn<'_> {
    fn meta(&self) -> Result<Option<Vec<u8>>, KvError> {
        self.base.meta()
    }

    fn rows_after(&self, after: Option<&[u8]>, limit: usize) -> Result<Vec<Row>, KvError> {
        scan_after(self, after, limit)
    }
}

impl Kv for Txn<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), KvError> {
        self.put_owned(key.to_vec(), value.to_vec())
    }
    fn put_owned(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), KvError> {
        self.rows.insert(key, Some(value));
        Ok(())
    }
    fn delete(&mut self, key: &[u8]) -> Result<(), KvError> {
        self.rows.insert(key.to_vec(), None);
        Ok(())
    }
}
