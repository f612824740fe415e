//! Updates the kept copy of one log. Files that the log now contradicts are set aside as evidence.

use super::checkpoint::Witnessed;
use crate::client::{LogClient, is_lost, is_pruned};
use crate::files::{Dir, damaged, to_json};
use crate::retention::{erase_from, read_expiry};
use crate::saved::Audited;
use bytes::Bytes;
use quorate_client::exit::Failure;
use quorate_core::types::OrderId;
use quorate_log::publish::{
    BundleFields, Checkpoint, LogRange, PublishedLog, Tile, TileKind, TileReader, WIDTH,
    check_entries, check_growth, check_log_from, decode_bundle, tiles_of,
};
use quorate_log::{Event, leaf_hash};
use quorate_protocol::api::audit::{DISCLOSED_FIELDS, ORDERS, SubmittedOrders};
use quorate_review::{
    Expiry, FILE_BYTES_MAX, Files, Refetched, entry_tiles, fields_file, log_file, read_json,
    refetched_file, witness_file,
};
use rand::seq::IteratorRandom;
use std::collections::{BTreeMap, BTreeSet};

/// Audited bundles whose disclosed fields each audit fetches again, to notice if they are withheld.
const SAMPLED_BUNDLES: usize = 16;
/// Stops a custodian whose pages of orders never end. A file is full before that.
const ORDER_PAGES_MAX: usize = 1024;

pub struct KeptLog<'a> {
    pub client: &'a LogClient,
    /// The directory of the whole audit.
    pub dir: &'a Dir,
    /// The checkpoint of the saved state, if there is one.
    pub audited: Option<Audited>,
}

impl KeptLog<'_> {
    fn name(&self, rest: &str) -> String {
        log_file(&self.client.place.custodian, rest)
    }

    fn tiles(&self) -> Result<Dir, Failure> {
        Dir::open(&self.dir.path(&self.name("")))
    }

    /// Stores hashes, checkpoint and the witnesses' answers. Returns the checkpoint if it is signed.
    pub async fn public_part(&self, fetched: &Witnessed) -> Result<Option<Checkpoint>, Failure> {
        let (place, text) = (&self.client.place, fetched.note.to_string());
        let Some((checkpoint, _)) = place.log_keys.checkpoint(text.as_bytes()) else {
            return self.dir.replace(&self.name("checkpoint"), text.as_bytes()).map(|()| None);
        };
        self.hashes(&checkpoint).await?;
        let hashes = TileReader { log: &self.tiles()?, size: checkpoint.size };
        let answers = fetched.answers.iter().map(|(witness, answer)| {
            let text = answer.as_ref().ok().map(|answer| answer.note.to_string());
            (witness_file(&place.custodian, witness.as_str()), text)
        });
        for (name, text) in [(self.name("checkpoint"), Some(text))].into_iter().chain(answers) {
            let kept = self.dir.read(&name).ok().flatten();
            let kept = kept.and_then(|bytes| place.log_keys.checkpoint(&bytes));
            let extended =
                kept.is_some_and(|(kept, _)| check_growth(&kept, &checkpoint, &hashes).is_ok());
            match text {
                Some(text) if extended => self.dir.write(&name, text.as_bytes())?,
                Some(text) => self.dir.replace(&name, text.as_bytes())?,
                None => self.dir.set_aside(&name)?,
            }
        }
        Ok(Some(checkpoint))
    }

    async fn hashes(&self, checkpoint: &Checkpoint) -> Result<(), Failure> {
        let tiles = self.tiles()?;
        self.client.download(&tiles, tiles_of(checkpoint.size)).await?;
        if check_log_from(checkpoint, &tiles, self.audited_size(checkpoint)?).is_empty() {
            return Ok(());
        }
        // After a rollback or a rewrite, kept tiles belong to the former history.
        for tile in tiles_of(checkpoint.size) {
            let served = self.client.get(&tile.to_string(), false).await?;
            if tile.kind == TileKind::Hashes(0)
                && tiles.tile(&tile).is_ok_and(|kept| kept != served)
            {
                self.dir
                    .set_aside(&self.name(&Tile { kind: TileKind::Entries, ..tile }.to_string()))?;
            }
            self.dir.replace(&self.name(&tile.to_string()), &served)?;
        }
        Ok(())
    }

    /// Stores what only auditors get.
    ///
    /// Entries come last: after a failure, none is judged with older disclosed fields or orders.
    pub async fn private_part(&self, checkpoint: &Checkpoint) -> Result<(), Failure> {
        let (custodian, size, tiles) =
            (&self.client.place.custodian, checkpoint.size, self.tiles()?);
        self.orders(size).await?;
        let from = self.audited_size(checkpoint)?;
        let new = LogRange { custodian, size, from, previous_ms: 0 };
        let mut fields = FieldsFetcher::open(self, &new)?;
        for bundle in new.bundles() {
            fields.fetch(bundle).await?;
        }
        fields.follow_expiry(new.bundles().start).await?;
        let audited = fields.record.first_bundle..new.bundles().start;
        let sample = audited.sample(&mut rand::rng(), SAMPLED_BUNDLES);
        for bundle in sample {
            fields.fetch(bundle).await?;
        }
        let is_wanted =
            |t: &Tile| t.index >= new.bundles().start && !fields.lost.contains(&t.index);
        let wanted = Vec::from_iter(entry_tiles(size).filter(is_wanted));
        for tile in wanted.iter().filter(|tile| is_damaged(&tiles, tile)) {
            // If the custodian no longer has it, the audit reports the damage.
            if let Ok(served) = self.client.get(&tile.to_string(), true).await {
                self.dir.replace(&self.name(&tile.to_string()), &served)?;
            }
        }
        self.client.download(&tiles, wanted.into_iter()).await?;
        let mut erased = BTreeSet::new();
        if from > 0 {
            check_entries(&new, &tiles, |_, entry, _| {
                if let Event::EraseFields { entries, .. } = &entry.event {
                    erased.extend(entries.iter().map(|index| index / u64::from(WIDTH)));
                }
            });
        }
        for bundle in erased.into_iter().filter(|bundle| *bundle < new.bundles().start) {
            fields.fetch(bundle).await?;
        }
        fields.loss.map_or(Ok(()), Err)
    }

    /// Returns how many entries the saved state covers, or 0 unless the log extends these.
    fn audited_size(&self, checkpoint: &Checkpoint) -> Result<u64, Failure> {
        let hashes = TileReader { log: &self.tiles()?, size: checkpoint.size };
        let was = self.audited.map(|(size, root)| Checkpoint { size, root, ..checkpoint.clone() });
        let was = was.filter(|was| check_growth(was, checkpoint, &hashes).is_ok());
        Ok(was.map_or(0, |was| was.size))
    }

    /// Fetches the orders again, and sets the kept file aside if it has one that is gone.
    async fn orders(&self, size: u64) -> Result<(), Failure> {
        let bytes = join_orders(|after| self.client.get_orders(size, after)).await?;
        let served: SubmittedOrders = serde_json::from_slice(&bytes).unwrap_or_default();
        let served = BTreeMap::from_iter(served.orders.iter().map(|order| (&order.payload, order)));
        let name = self.name(ORDERS.relative());
        match read_json::<SubmittedOrders>(self.dir, &name).map(Option::unwrap_or_default) {
            Ok(kept)
                if kept.orders.iter().all(|order| served.get(&order.payload) == Some(&order)) =>
            {
                self.dir.write(&name, &bytes)
            }
            _ => self.dir.replace(&name, &bytes),
        }
    }
}

/// Joins the pages of a custodian's orders into one file. Its `next` is set if they do not all fit.
async fn join_orders<F: Future<Output = Result<Bytes, Failure>>>(
    page_after: impl Fn(Option<OrderId>) -> F,
) -> Result<Vec<u8>, Failure> {
    let (mut all, mut bytes) = (SubmittedOrders::default(), 0);
    for _ in 0..ORDER_PAGES_MAX {
        let served = page_after(all.next).await?;
        // The audit reports a page that it cannot read.
        let Ok(page) = serde_json::from_slice::<SubmittedOrders>(&served) else {
            return Ok(served.into());
        };
        bytes += to_json(&page)?.len() as u64;
        if bytes > FILE_BYTES_MAX && all.next.is_some() {
            break;
        }
        all.orders.extend(page.orders);
        all.next = page.next;
        if all.next.is_none() {
            break;
        }
    }
    to_json(&all)
}

/// Whether `dir` has this bundle of entries, and they differ from their hashes.
fn is_damaged(dir: &Dir, tile: &Tile) -> bool {
    let hashes = || {
        let bytes = dir.tile(tile).ok()?;
        Some(Vec::from_iter(decode_bundle(tile, &bytes).ok()?.into_iter().flat_map(leaf_hash)))
    };
    dir.has_tile(tile) && hashes() != dir.tile(&Tile { kind: TileKind::Hashes(0), ..*tile }).ok()
}

/// Fetches disclosed fields, and records for the audit which of the kept ones are gone.
struct FieldsFetcher<'a> {
    log: &'a KeptLog<'a>,
    size: u64,
    /// The number of entries in the saved state.
    audited: u64,
    expiry: Option<Expiry>,
    record: Refetched,
    /// The length of `record.losses` before this download.
    earlier_losses: usize,
    /// The bundles that the custodian has lost, and its answer about the first.
    lost: BTreeSet<u64>,
    loss: Option<Failure>,
}

impl<'a> FieldsFetcher<'a> {
    fn open(log: &'a KeptLog<'a>, new: &LogRange<'_>) -> Result<Self, Failure> {
        let record = read_json(log.dir, &refetched_file(new.custodian)).map_err(damaged)?;
        let mut record: Refetched = record.unwrap_or_default();
        record.first_bundle = record.first_bundle.min(new.bundles().start);
        let (expiry, earlier_losses) = (read_expiry(log.dir, new.custodian)?, record.losses.len());
        let (size, lost) = (new.size, BTreeSet::new());
        let audited = new.from;
        Ok(Self { log, size, audited, expiry, record, earlier_losses, lost, loss: None })
    }

    fn save(&self) -> Result<(), Failure> {
        self.log.dir.write_json(&refetched_file(&self.log.client.place.custodian), &self.record)
    }

    /// Fetches the oldest fields before bundle `end`, until the custodian still has some.
    async fn follow_expiry(&mut self, end: u64) -> Result<(), Failure> {
        while self.record.first_bundle < end && !self.fetch(self.record.first_bundle).await? {
            self.record.first_bundle += 1;
        }
        self.save()
    }

    /// Returns the last audited entry whose fields have changed. `kept` is `None` if it is unreadable.
    ///
    /// Only what an audit reads counts, or a custodian could have its log replayed without a finding.
    fn last_change(
        &self,
        bundle: u64,
        kept: Option<BundleFields>,
        served: BundleFields,
    ) -> Option<u64> {
        let by_entry = |file: BundleFields| {
            let mut all = BTreeMap::new();
            all.extend(file.entries.into_iter().map(|e| (e.entry, e.disclosed_fields)));
            all.retain(|_, fields| !fields.is_empty());
            all
        };
        let (kept, served) = (kept.map(by_entry), by_entry(served));
        let has_changed =
            |entry: &u64| kept.as_ref().is_none_or(|kept| kept.get(entry) != served.get(entry));
        let first = bundle * u64::from(WIDTH);
        (first..self.audited.min(first + u64::from(WIDTH))).rfind(has_changed)
    }

    /// Stores the fields of one bundle. Returns whether the custodian serves any.
    async fn fetch(&mut self, bundle: u64) -> Result<bool, Failure> {
        let KeptLog { client, dir, .. } = *self.log;
        let custodian = &client.place.custodian;
        let mut bytes = match client.get_list(&DISCLOSED_FIELDS.with(bundle), self.size).await {
            Ok(bytes) => bytes.to_vec(),
            // The copy from an earlier audit stays.
            Err(e) if is_pruned(&e) => return Ok(false),
            // A loss must not keep later entries from the auditor.
            Err(e) if is_lost(&e) => {
                self.lost.insert(bundle);
                self.loss.get_or_insert(e);
                return Ok(false);
            }
            Err(e) => return Err(e),
        };
        let mut served: BundleFields = serde_json::from_slice(&bytes).unwrap_or_default();
        let has_fields = !served.entries.is_empty();
        // A custodian may still serve fields that have expired here.
        let expired = |e: &Expiry| e.commitments(dir, (custodian, self.size), bundle);
        if let Some(expired) = self.expiry.as_ref().and_then(expired)
            && erase_from(&mut served, &expired) > 0
        {
            bytes = to_json(&served)?;
        }
        let name = fields_file(custodian, bundle);
        let kept = read_json::<BundleFields>(dir, &name).map(Option::unwrap_or_default);
        let is_extended =
            kept.as_ref().is_ok_and(|kept| kept.entries.iter().all(|e| served.entries.contains(e)));
        // The record comes first: without it, the next audit would not notice the change.
        if let Some(last) = self.last_change(bundle, kept.ok(), served) {
            let so_far = self.record.losses.drain(self.earlier_losses..).max();
            self.record.losses.push(last.max(so_far.unwrap_or(0)));
            self.save()?;
        }
        let stored =
            if is_extended { dir.write(&name, &bytes) } else { dir.replace(&name, &bytes) };
        stored.map(|()| has_fields)
    }
}
