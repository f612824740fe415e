//! Starts and stops the archive, and moves the log's rows to it and back.
//!
//! ```text
//! off ─▶ on ◀─▶ stopping ─ the last entry is back ─▶ off
//! ```
//!
//! A bundle's rows are dropped only if a majority of the nodes has found its files, and it has not
//! changed since the upload. Rows come back only if they are the archived ones.
//!
//! The archive's URL is in the replicated state and not in a setting, because nodes could disagree
//! about a setting, and an edit could lose entries.
//!
//! Officers can declare bundles lost, so that a stop can finish. That deletes nothing: the leader
//! skips only a bundle that it cannot read, and the state keeps its keys. Pruning would not serve,
//! because it needs an auditor's signature and removes all older entries, too.

use crate::apply::{Draft, Run};
use crate::command::reply::Effect;
use crate::command::{ArchiveStep, SetArchive};
use crate::state::log::archive::{
    archive, archive_refusal, bundle_declared_lost, due_for_archiving, due_for_restoring,
    is_seen_by_enough,
};
use crate::state::log::audits::{fields_kept_from, kept_from};
use crate::state::rows::ArchiveRow;
use crate::state::tables;
use quorate_core::types::WallMs;
use quorate_core::types::kv::KvError;
use quorate_log::archive::{self as rows, BUNDLE_ENTRIES, BUNDLES, PackedBundle, bundle_range};
use quorate_log::{Event, archived_until};

impl Run<'_> {
    pub(super) fn set_archive(
        &mut self,
        draft: &mut Draft<'_>,
        c: &SetArchive,
    ) -> Result<Effect, KvError> {
        draft.entry.operator = Some(c.operator.mark());
        draft.record(Event::Archive { is_on: c.target.is_some() });
        let before = archive(self.kv)?;
        let row = match (&c.target, &before) {
            (None, None) => return Ok(Effect::Unchanged),
            (None, Some(row)) => ArchiveRow { is_stopping: true, ..row.clone() },
            (Some((url, keep_ms)), _) => {
                if let Some(why) = archive_refusal(self.kv, url)? {
                    return Ok(draft.refuse(why));
                }
                let first_fields_file = before.as_ref().map_or(0, |row| row.first_fields_file);
                let declared_lost = before.as_ref().and_then(|row| row.declared_lost.clone());
                let (url, keep_ms) = (url.clone(), *keep_ms);
                ArchiveRow { url, keep_ms, is_stopping: false, first_fields_file, declared_lost }
            }
        };
        let is_changed = before.as_ref() != Some(&row);
        self.save_archive(row)?;
        Ok(if is_changed { Effect::Done } else { Effect::Unchanged })
    }

    /// Stores `row`, or ends the archive if its last entry has come back.
    fn save_archive(&mut self, mut row: ArchiveRow) -> Result<(), KvError> {
        let until = archived_until(self.kv)?;
        if row.is_stopping && until == 0 {
            return tables::ARCHIVE.delete(self.kv, ());
        }
        row.first_fields_file = row.first_fields_file.min(until / BUNDLE_ENTRIES);
        tables::ARCHIVE.put(self.kv, (), &row)
    }

    /// Checks each step against the state, because its leader may have planned it long ago.
    pub(in crate::apply) fn archive_step(
        &mut self,
        step: &ArchiveStep,
        now_ms: WallMs,
    ) -> Result<Effect, KvError> {
        let refuse = |why: &str| Ok(Effect::Refused { reason: why.into(), code: None });
        let Some(mut row) = archive(self.kv)? else { return refuse("the log has no archive") };
        let (kept_from, fields_from) = (kept_from(self.kv)?, fields_kept_from(self.kv)?);
        match step {
            ArchiveStep::DropRows { url, bundle, tag, seen_by } => {
                if *url != row.url || !due_for_archiving(self.kv, now_ms, 1)?.contains(bundle) {
                    return refuse("this bundle is not the next one for this archive");
                }
                if !is_seen_by_enough(self.kv, seen_by)? {
                    return refuse("no majority of the nodes has found the bundle's files");
                }
                let packed = PackedBundle::read(self.kv, *bundle)?;
                if packed.tag() != *tag {
                    return refuse("the bundle has changed since its upload");
                }
                // The fields will not be at hand to name the other rows that expire with them.
                self.schedule_sweep(bundle_range(*bundle).end)?;
                rows::drop_rows(self.kv, &packed)?;
            }
            ArchiveStep::RecallLeaves { bundle, leaves } => {
                if !rows::recall_leaves(self.kv, *bundle, leaves)? {
                    return refuse("these are not the hashes of an archived bundle");
                }
            }
            ArchiveStep::RestoreRows { from, entries } => {
                if due_for_restoring(self.kv)?.is_none()
                    || !rows::restore_rows(self.kv, *from, entries, (kept_from, fields_from))?
                {
                    return refuse("these are not the entries that come back next");
                }
            }
            ArchiveStep::SkipLost { bundle } => {
                let next = due_for_restoring(self.kv)?.map(|due| due.start / BUNDLE_ENTRIES);
                match bundle_declared_lost(self.kv, *bundle)? {
                    Some(entry) if next == Some(*bundle) => {
                        rows::skip_lost(self.kv, *bundle, entry)?
                    }
                    Some(_) => return refuse("these are not the entries that come back next"),
                    None => return refuse("the officers have not declared this bundle lost"),
                }
            }
            ArchiveStep::FilesDeleted { bundle, with_entries } => {
                let end = bundle_range(*bundle).end;
                if end > if *with_entries { kept_from } else { fields_from } {
                    return refuse("these files are still needed");
                }
                if *with_entries {
                    BUNDLES.delete(self.kv, *bundle)?;
                }
                row.first_fields_file = row.first_fields_file.max(bundle + 1);
            }
        }
        self.save_archive(row)?;
        Ok(Effect::Done)
    }
}
