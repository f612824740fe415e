//! Matches the homes' receipts with the logs' releases, one batch of entries at a time.
//!
//! A receipt with a valid signature and the release that it names can never become a finding. So
//! only the others are kept, for `receipts` to judge. A batch is matched again when it gets another
//! receipt or entry.

use super::entries::Releases;
use super::receipts::{KEPT_MS, standing};
use crate::checklist::Check;
use crate::finding::Notes;
use crate::input::{
    self, AuditInfo, AuditRequest, BATCH_ENTRIES, Party, RECEIPTS, ReceiptIndex, ReceiptLine,
    home_file, receipts_file,
};
use crate::parallel::map_in_order;
use crate::saved::{BatchVersion, ReleaseRecord, Remainder, Unmatched};
use quorate_core::types::{CustodianId, HomeId, WallMs};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// A log whose entries were read, and the keys of the periods that began in it.
pub(crate) type ReadLog<'a> = (Releases<'a>, &'a [[u8; 32]]);

pub(crate) struct Batches<'a> {
    pub(crate) request: &'a AuditRequest<'a>,
    pub(crate) about: &'a AuditInfo,
    pub(crate) logs: BTreeMap<&'a CustodianId, ReadLog<'a>>,
    pub(crate) now_ms: WallMs,
}

impl Batches<'_> {
    /// Brings the remainders of `homes` up to date. Returns the homes for which that succeeded.
    pub(crate) fn update<'h>(
        &self,
        homes: impl Iterator<Item = &'h HomeId>,
        unmatched: &mut BTreeMap<CustodianId, Unmatched>,
        notes: &mut Notes,
    ) -> BTreeSet<HomeId> {
        let index_of = |home: &HomeId| {
            let index = input::required_json(self.request.files, &home_file(home, RECEIPTS));
            Some((home.clone(), notes.ok_at(Check::Receipts, home, index)?))
        };
        let indexes: BTreeMap<HomeId, ReceiptIndex> = homes.filter_map(index_of).collect();
        let mut complete = BTreeSet::from_iter(indexes.keys().cloned());
        let listed = indexes.values().flat_map(|index| index.keys());
        for custodian in BTreeSet::from_iter(listed.chain(self.logs.keys().copied())) {
            let kept = unmatched.entry(custodian.clone()).or_default();
            let due = self.outdated(custodian, &indexes, kept);
            let work = |(&batch, homes): (&u64, &Vec<(&HomeId, BatchVersion)>)| {
                let start = batch.saturating_mul(BATCH_ENTRIES);
                let log = self.logs.get(custodian).map(|(releases, _)| releases);
                let releases = log.map(|log| log.among(start..start.saturating_add(BATCH_ENTRIES)));
                let releases = releases.transpose().map(Option::unwrap_or_default);
                let one = |&(home, version): &(&HomeId, _)| {
                    let releases = releases.as_ref().map_err(Clone::clone);
                    let at = (home, custodian, batch);
                    (home.clone(), releases.and_then(|all| self.remainder(at, version, all)))
                };
                (batch, Vec::from_iter(homes.iter().map(one)))
            };
            map_in_order(due.iter(), self.request.threads, work, |(batch, results)| {
                for (home, result) in results {
                    match notes.ok_at(Check::Receipts, &home, result) {
                        Some(left) => _ = kept.entry(home).or_default().insert(batch, left),
                        None => _ = complete.remove(&home),
                    }
                }
                ControlFlow::Continue(())
            });
        }
        complete
    }

    /// Lists each batch that has changed for some homes, with its present version for each of them.
    fn outdated<'i>(
        &self,
        custodian: &CustodianId,
        indexes: &'i BTreeMap<HomeId, ReceiptIndex>,
        kept: &Unmatched,
    ) -> BTreeMap<u64, Vec<(&'i HomeId, BatchVersion)>> {
        let size = self.logs.get(custodian).map(|(log, _)| log.read.1);
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for (home, index) in indexes {
            let logged = (0..size.unwrap_or(0).div_ceil(BATCH_ENTRIES)).map(|batch| (batch, 0));
            let mut counts = BTreeMap::from_iter(logged);
            counts.extend(index.get(custodian).into_iter().flatten());
            for (batch, count) in counts {
                let start = batch.saturating_mul(BATCH_ENTRIES);
                let entries = size.map(|size| size.saturating_sub(start).min(BATCH_ENTRIES));
                let had = kept.get(home).and_then(|own| Some(own.get(&batch)?.version));
                // Without the log, only the signatures are judged.
                if had.is_none_or(|had| had != (count, entries.unwrap_or(had.1))) {
                    due.entry(batch).or_default().push((home, (count, entries.unwrap_or(0))));
                }
            }
        }
        due
    }

    fn remainder(
        &self,
        (home, custodian, batch): (&HomeId, &CustodianId, u64),
        version: BatchVersion,
        releases: &BTreeMap<u64, ReleaseRecord>,
    ) -> Result<Remainder, String> {
        let name = receipts_file(home, custodian, batch);
        let lines: BTreeSet<ReceiptLine> = match version.0 {
            0 => BTreeSet::new(),
            _ => input::required_json(self.request.files, &name)?,
        };
        if lines.len() as u64 != version.0 {
            return Err(format!("{name} has {} receipts instead of {}", lines.len(), version.0));
        }
        if lines.iter().any(|r| r.custodian != *custodian || r.entry / BATCH_ENTRIES != batch) {
            return Err(format!("{name} has a receipt of another batch"));
        }
        let mut out = Remainder { version, ..Remainder::default() };
        let is_party = |party: &&Party| !party.home && party.name == custodian.as_str();
        let Some(party) = self.request.parties.iter().find(is_party) else {
            // One is enough to report that the descriptor is missing.
            out.receipts.extend(lines.into_iter().next().map(|line| (line, None)));
            return Ok(out);
        };
        let (log, mut matched) = (self.logs.get(custodian), BTreeSet::new());
        for line in lines {
            let release = releases.get(&line.entry);
            let agrees = match release {
                Some(r) => {
                    r.released
                        && r.is_to(home)
                        && (r.leaf, r.request) == (line.leaf.0, line.request)
                }
                None => log.is_none_or(|(log, _)| line.entry < log.read.0),
            };
            let logged = log.map_or(&[][..], |(_, keys)| keys);
            if agrees && standing(&self.about.deployment, &line, &party.keys, logged).is_some() {
                matched.insert(line.entry);
            } else {
                out.receipts.push((line, release.cloned()));
            }
        }
        for (entry, release) in releases.iter().filter(|(entry, _)| !matched.contains(entry)) {
            // The audit lists the releases to restore drills instead.
            let needs_receipt = release.released && !release.is_drill && release.is_to(home);
            if needs_receipt && self.now_ms.saturating_sub(KEPT_MS) <= release.time_ms {
                out.releases.push((*entry, release.time_ms));
            }
        }
        Ok(out)
    }
}
