//! The log's archive: what may leave the state, what comes back, and what expires meanwhile.

use super::audits::{grown, root, signed};
use super::homes::{counted, numbered_key, size, store_as, through};
use super::officers::{DAY, refused};
use super::waiting::{cosign, watched};
use super::witness::beside;
use super::*;
use quorate_log::archive::{
    ArchiveFile, ArchivedEntry, BundleFiles, EntryMetadata, PackedBundle, WithLeaves, bundle_range,
};
use quorate_log::{archived_until, consistency_proof, entry_bytes, root_at};

const URL: &str = "s3://logs/ch";

type Files = BTreeMap<String, Vec<u8>>;

fn set(target: Option<(&str, u64)>) -> Command {
    let target = target.map(|(url, keep_ms)| (url.into(), keep_ms));
    Command::Audits(Audits::SetArchive(SetArchive { operator: operator(), target }))
}

fn step(b: &mut Bench, step: ArchiveStep) -> Effect {
    beside(b, Command::ArchiveStep(step))
}

/// Adds releases until the log has `size` entries, one every `pause_ms`.
fn fill(b: &mut Bench, size: u64, pause_ms: u64) {
    b.effect(store(1, vec![item(1, 1, 1)]));
    for n in Log::load(&b.kv).unwrap().size()..size {
        let Command::Release(mut c) = release(0, vec![key_ref(1, 1)]) else { unreachable!() };
        c.request.0[..8].copy_from_slice(&n.to_be_bytes());
        b.clock += pause_ms;
        let commands = vec![granted(Command::Release(c), b.clock, n)];
        let bytes = Proposal::new(b.clock, commands, &mut b.rng).encode();
        b.machine.apply(&mut b.kv, Position { term: 1, index: n }, &bytes).unwrap();
    }
}

fn drop_rows(b: &Bench, bundle: u64) -> ArchiveStep {
    let tag = PackedBundle::read(&b.kv, bundle).unwrap().tag();
    ArchiveStep::DropRows { url: URL.into(), bundle, tag, seen_by: [1, 3].into() }
}

/// Starts the archive, and moves all bundles that are due.
fn archive_all(b: &mut Bench) -> Files {
    b.effect(set(Some((URL, 0))));
    let mut files = Files::new();
    for bundle in due_for_archiving(&b.kv, b.clock, 100).unwrap() {
        files.extend(PackedBundle::read(&b.kv, bundle).unwrap().files());
        let command = drop_rows(b, bundle);
        assert_eq!(step(b, command), Effect::Done);
    }
    files
}

fn files_of(b: &Bench, bundle: u64) -> BundleFiles {
    bundle_files(&b.kv, bundle).unwrap().unwrap()
}

fn fields(b: &Bench, files: &Files, bundle: u64) -> BTreeMap<u64, EntryMetadata> {
    let of = files_of(b, bundle);
    of.fields().map(|file| of.open_fields(&files[&file.name]).unwrap()).unwrap_or_default()
}

fn recall(b: &Bench, files: &Files, bundle: u64) -> ArchiveStep {
    let of = files_of(b, bundle);
    ArchiveStep::RecallLeaves { bundle, leaves: of.open_hashes(&files[&of.hashes().name]).unwrap() }
}

/// Returns the step that brings back up to 100 entries, after recalling their hashes.
fn next_restore(b: &mut Bench, files: &Files) -> Option<(u64, Vec<ArchivedEntry>)> {
    let wanted = due_for_restoring(&b.kv).unwrap()?;
    let bundle = wanted.start / 256;
    let (of, mut fields, recall) =
        (files_of(b, bundle), fields(b, files, bundle), recall(b, files, bundle));
    assert_eq!(step(b, recall), Effect::Done);
    let Some(file) = of.entries() else { return Some((wanted.start, Vec::new())) };
    let from = wanted.start.max(wanted.end.saturating_sub(100));
    let all = wanted.zip(of.open_entries(&files[&file.name]).unwrap());
    let entries = all.filter(|(index, _)| *index >= from).map(|(index, json)| ArchivedEntry {
        json,
        metadata: fields.remove(&index).unwrap_or_default(),
    });
    Some((from, entries.collect()))
}

fn restore_all(b: &mut Bench, files: &Files) {
    b.effect(set(None));
    while let Some((from, entries)) = next_restore(b, files) {
        assert_eq!(step(b, ArchiveStep::RestoreRows { from, entries }), Effect::Done);
    }
    assert_eq!((archive(&b.kv).unwrap(), archived_until(&b.kv).unwrap()), (None, 0));
}

fn rows(b: &Bench, end: u64) -> Vec<(Option<Vec<u8>>, EntryMetadata)> {
    let row = |n| (entry_bytes(&b.kv, n).unwrap(), EntryMetadata::load(&b.kv, n).unwrap());
    (0..end).map(row).collect()
}

fn expire_due_fields(b: &mut Bench) {
    while fields_are_due(&b.kv, b.clock).unwrap() {
        b.effect(Command::Audits(Audits::ExpireFields));
    }
}

#[test]
fn a_homes_log_entries_count_only_while_they_are_in_the_state() {
    let mut b = Bench::ready();
    let (empty, fresh) = (size(&b), |n| store_as("zz", numbered_key("zz", n)));
    for n in 0..600 {
        through(&mut b, "zz", fresh(n));
    }
    through(&mut b, "ae", store_as("ae", key_ref(1, 1)));
    let (before, of_other) = (counted(&b, "zz"), counted(&b, "ae"));
    let limit = StorageLimit { bytes_max: Some(before), disk_bytes: None };
    let is_admitted =
        |b: &Bench| limit.admit(&b.kv, (&home("zz"), &fresh(600)), b.clock).unwrap().is_ok();
    assert!(!is_admitted(&b));

    b.clock += HOUR;
    let files = archive_all(&mut b);
    assert_eq!(archived_until(&b.kv).unwrap(), 512);
    let after = counted(&b, "zz");
    assert!((size(&b) - empty..before - 100_000).contains(&after), "{after} of {before}");
    assert!(is_admitted(&b));
    assert_eq!(counted(&b, "ae"), of_other, "its entry is not archived");

    restore_all(&mut b, &files);
    assert_eq!(counted(&b, "zz"), before);
}

#[test]
fn archived_rows_leave_the_state_and_come_back_unchanged() {
    let mut b = Bench::ready();
    fill(&mut b, 800, 60_000);
    let before = rows(&b, 800);
    let roots = Vec::from_iter((0..800).map(|size| root(&b, size)));
    let proof = consistency_proof(&quorate_log::NodeRows(&b.kv), 300, 800).unwrap();
    let files = archive_all(&mut b);
    assert_eq!((archived_until(&b.kv).unwrap(), files.len()), (768, 9), "only full bundles");
    assert!(rows(&b, 768).iter().all(|row| *row == Default::default()));
    assert!(row_count(&b.kv, quorate_log::NODES) < 40);
    let has = |bytes: &Vec<u8>, part: &[u8]| bytes.windows(part.len()).any(|at| at == part);
    assert!(!files.values().any(|bytes| has(bytes, &person().0) || has(bytes, b"release")));

    // Checkpoints inside a bundle need its hashes, and no others do.
    assert_eq!([root(&b, 512), root(&b, 799)], [roots[512], roots[799]]);
    let known = |leaves| has_checkpoint(&b.kv, (300, &roots[300]), leaves).unwrap();
    let ArchiveStep::RecallLeaves { leaves, .. } = recall(&b, &files, 1) else { unreachable!() };
    let (none, leaves) = (BTreeMap::new(), BTreeMap::from([(1, leaves)]));
    assert_eq!((known(&none), known(&leaves)), (None, Some(true)));
    assert_eq!(consistency_proof(&WithLeaves(&b.kv, &leaves), 300, 800).unwrap(), proof);

    restore_all(&mut b, &files);
    assert!(rows(&b, 800) == before);
    assert!(
        (0..800).all(|size| root_at(&WithLeaves(&b.kv, &none), size) == Ok(roots[size as usize]))
    );
    assert!(archive_all(&mut b) == files, "every leader writes the same files");
}

#[test]
fn only_the_next_old_bundle_that_every_witness_cosigned_is_dropped() {
    let mut b = watched(Bench::ready());
    fill(&mut b, 520, 0);
    let first = drop_rows(&b, 0);
    let refusal =
        |b: &mut Bench, command: &ArchiveStep| refused(&step(b, command.clone())).to_owned();
    assert!(refusal(&mut b, &first).contains("no archive"));
    b.effect(set(Some((URL, HOUR))));
    cosign(&mut b, &["is", "br"]);
    assert!(refusal(&mut b, &first).contains("not the next"), "too young");
    b.clock += HOUR;
    fill(&mut b, 800, 0);
    b.clock += HOUR;
    cosign(&mut b, &["is"]);
    assert_eq!(due_for_archiving(&b.kv, b.clock, 9).unwrap(), 0..2, "br lags");

    let second = drop_rows(&b, 1);
    assert!(refusal(&mut b, &second).contains("not the next"));
    // A deposed leader's upload went to a former URL, or has a field that was erased since.
    b.effect(set(Some(("s3://logs/other", HOUR))));
    assert!(refusal(&mut b, &first).contains("not the next"));
    b.effect(set(Some((URL, HOUR))));
    let erase = || {
        let (operator, reason) = (operator(), "asked".into());
        Command::EraseFields(EraseFields { operator, reason, entries: vec![100], chat: None })
    };
    b.effect(erase());
    assert!(refusal(&mut b, &first).contains("has changed"));
    let first = drop_rows(&b, 0);
    assert_eq!(step(&mut b, first.clone()), Effect::Done);
    assert!(refusal(&mut b, &first).contains("not the next"), "repeated");

    assert!(refused(&b.effect(set(Some(("s3://logs/other", 0))))).contains("bring them back"));
    assert!(refused(&b.effect(erase())).contains("archived"));
    let deleted = ArchiveStep::FilesDeleted { bundle: 0, with_entries: false };
    assert!(refusal(&mut b, &deleted).contains("still needed"));
    b.effect(set(None));
    assert!(refusal(&mut b, &second).contains("not the next"), "stopping");
}

#[test]
fn rows_stay_until_a_majority_of_the_voters_has_found_their_files() {
    let mut b = Bench::ready();
    fill(&mut b, 520, 0);
    b.effect(set(Some((URL, 0))));
    let drop_if_seen = |b: &mut Bench, bundle, nodes: &[u64]| {
        let tag = PackedBundle::read(&b.kv, bundle).unwrap().tag();
        let seen_by = nodes.iter().copied().collect();
        step(b, ArchiveStep::DropRows { url: URL.into(), bundle, tag, seen_by })
    };
    // Nodes 8 and 9 do not vote.
    for nodes in [vec![], vec![1], vec![1, 8, 9]] {
        assert!(refused(&drop_if_seen(&mut b, 0, &nodes)).contains("no majority"));
    }
    assert_eq!(archived_until(&b.kv).unwrap(), 0);
    assert_eq!(drop_if_seen(&mut b, 0, &[2, 3]), Effect::Done);

    tables::VOTERS.put(&mut b.kv, (), &BTreeSet::from([1, 2])).unwrap();
    assert!(refused(&drop_if_seen(&mut b, 1, &[1])).contains("no majority"));
    tables::VOTERS.put(&mut b.kv, (), &BTreeSet::from([1])).unwrap();
    assert_eq!(drop_if_seen(&mut b, 1, &[1]), Effect::Done);
}

#[test]
fn a_changed_or_swapped_file_never_opens() {
    let mut b = Bench::ready();
    fill(&mut b, 520, 60_000 * 5);
    let files = archive_all(&mut b);
    let (own, other) = (files_of(&b, 0), files_of(&b, 1));
    type Kind = (fn(&BundleFiles) -> Option<ArchiveFile>, fn(&BundleFiles, &[u8]) -> bool);
    let kinds: [Kind; 3] = [
        (|of| Some(of.hashes()), |of, bytes| of.open_hashes(bytes).is_some()),
        (BundleFiles::entries, |of, bytes| of.open_entries(bytes).is_some()),
        (BundleFiles::fields, |of, bytes| of.open_fields(bytes).is_some()),
    ];
    for (file, opens) in kinds {
        let ArchiveFile { name, bytes: size } = file(&own).unwrap();
        let good = &files[&name];
        assert!(opens(&own, good) && good.len() as u64 == size, "{name}");
        let mut bad = vec![files[&file(&other).unwrap().name].clone(), Vec::new()];
        bad.extend([good[..good.len() - 1].to_vec(), [good, &[0][..]].concat()]);
        for at in [0, good.len() / 2, good.len() - 1] {
            bad.push(good.clone());
            bad.last_mut().unwrap()[at] ^= 1;
        }
        assert!(!bad.iter().any(|bytes| opens(&own, bytes)), "{name}");
    }
}

#[test]
fn only_the_right_entries_come_back_and_a_begun_bundle_is_completed() {
    let mut b = Bench::ready();
    fill(&mut b, 520, 0);
    let (before, files) = (rows(&b, 520), archive_all(&mut b));
    let ArchiveStep::RecallLeaves { leaves, .. } = recall(&b, &files, 0) else { unreachable!() };
    let swapped = ArchiveStep::RecallLeaves { bundle: 1, leaves };
    assert!(refused(&step(&mut b, swapped)).contains("not the hashes"));
    b.effect(set(None));
    let (from, entries) = next_restore(&mut b, &files).unwrap();
    let mut changed = entries.clone();
    changed[7].json.push(' ');
    let wrong = [(from, changed), (from, entries[..99].to_vec()), (from - 1, entries.clone())];
    for (from, entries) in wrong.into_iter().chain([(0, Vec::new()), (u64::MAX, Vec::new())]) {
        let said = step(&mut b, ArchiveStep::RestoreRows { from, entries });
        assert!(refused(&said).contains("not the entries"));
    }
    assert_eq!(step(&mut b, ArchiveStep::RestoreRows { from, entries }), Effect::Done);

    b.effect(set(Some((URL, 0))));
    assert!(due_for_archiving(&b.kv, b.clock, 9).unwrap().is_empty());
    while let Some((from, entries)) = next_restore(&mut b, &files) {
        assert_eq!(step(&mut b, ArchiveStep::RestoreRows { from, entries }), Effect::Done);
    }
    assert_eq!(archived_until(&b.kv).unwrap(), 256);
    assert!(rows(&b, 520)[256..] == before[256..]);
}

#[test]
#[ignore = "slow"]
fn archived_fields_expire_within_their_last_day_without_the_bucket() {
    let mut b = Bench::ready();
    fill(&mut b, 260, HOUR);
    let time = |n| Entry::from_json(&entry_bytes(&b.kv, n).unwrap().unwrap()).unwrap().time_ms;
    let times = Vec::from_iter((0..256).map(time));
    let ended = tables::MEMBERSHIP.key((person(), chat(1)));
    let period = rows::MembershipPeriod { from_ms: T0, until_ms: Some(T0), restricted_by: None };
    b.kv.0.insert(ended.clone(), codec::encode(1, &period));
    let files = archive_all(&mut b);
    let all = fields(&b, &files, 0);
    assert!(all.len() > 240);
    for hour in 0..120 {
        b.clock = T0 + 364 * DAY + hour * HOUR;
        expire_due_fields(&mut b);
        // An attacker has the state and the file, and does not leave out expired entries.
        let of = BundleFiles::of(&b.kv, 0, 0).unwrap().unwrap();
        let readable = of.open_fields(&files[&of.fields().unwrap().name]).unwrap();
        for index in all.keys() {
            let age_ms = b.clock.saturating_sub(times[*index as usize]);
            let is_readable = readable.contains_key(index);
            assert!(if is_readable { age_ms < 365 * DAY } else { age_ms >= 364 * DAY }, "{index}");
        }
    }
    assert!(!b.kv.0.contains_key(&ended), "other rows expire with the fields");
    assert!(due_for_deletion(&b.kv).unwrap().is_none());

    // Expired fields do not come back.
    let left = fields(&b, &files, 0);
    assert!((100..200).contains(&left.len()), "{}", left.len());
    restore_all(&mut b, &files);
    let back = (0..).zip(rows(&b, 256)).map(|(index, (_, metadata))| (index, metadata));
    assert_eq!(BTreeMap::from_iter(back.filter(|(_, row)| *row != Default::default())), left);

    archive_all(&mut b);
    b.clock += 30 * DAY;
    expire_due_fields(&mut b);
    let erased = due_for_deletion(&b.kv).unwrap().unwrap().erased();
    assert!(erased.len() == 1 && erased[0].starts_with("fields/0-"), "{erased:?}");
    let deleted = ArchiveStep::FilesDeleted { bundle: 0, with_entries: false };
    assert_eq!(step(&mut b, deleted), Effect::Done);
    assert!(due_for_deletion(&b.kv).unwrap().is_none());
}

#[test]
fn an_audit_of_archived_entries_is_recorded_and_pruning_erases_them() {
    let mut b = grown();
    let (good, tip) = (root(&b, 600), Log::load(&b.kv).unwrap());
    let prune = |kept_from| Command::Audits(Audits::Prune(Prune { kept_from, keep_ms: 0 }));
    b.effect(signed("ch", 300, root(&b, 300), 9));
    b.effect(prune(256));
    let files = archive_all(&mut b);
    assert_eq!(files.keys().filter(|name| name.contains("/0-")).count(), 1, "only hashes");

    // Without its hashes, a checkpoint is neither confirmed nor taken for a lost one.
    let lose = LoseCheckpoint { witness: custodian("is"), size: 600, root: [7; 32] };
    assert!(refused(&b.effect(Command::LoseCheckpoint(lose))).contains("archived"));
    assert!(refused(&b.effect(signed("ch", 600, good, 9))).contains("no such checkpoint"));
    let command = recall(&b, &files, 2);
    step(&mut b, command);
    assert_eq!(b.effect(signed("ch", 600, good, 9)), Effect::Done);

    assert_eq!(due_for_pruning(&b.kv, b.clock, 0).unwrap().unwrap().kept_from, 512);
    assert_eq!(b.effect(prune(512)), Effect::Done);
    let due = due_for_deletion(&b.kv).unwrap().unwrap();
    assert_eq!((due.bundle, due.entries(), due.erased().len()), (1, None, 2));
    assert!(files.values().all(|bytes| due.open_entries(bytes).is_none()));
    let deleted = ArchiveStep::FilesDeleted { bundle: 1, with_entries: true };
    assert_eq!(step(&mut b, deleted), Effect::Done);
    assert!(due_for_deletion(&b.kv).unwrap().is_none());

    restore_all(&mut b, &files);
    assert_eq!(root(&b, tip.size()), tip.root());
    let has_entries = |n| bundle_range(n).any(|at| entry_bytes(&b.kv, at).unwrap().is_some());
    assert_eq!([0, 1, 2].map(has_entries), [false, false, true]);
}

fn declare_lost(first: u64, last: u64) -> Command {
    by_quorum(Action::DeclareBundlesLost { first, last })
}

/// Brings entries back until `bundle` is the next one.
fn restore_down_to(b: &mut Bench, files: &Files, bundle: u64) {
    while archived_until(&b.kv).unwrap() > bundle_range(bundle).end {
        let (from, entries) = next_restore(b, files).unwrap();
        assert_eq!(step(b, ArchiveStep::RestoreRows { from, entries }), Effect::Done);
    }
}

#[test]
fn a_stop_leaves_out_only_a_bundle_that_officers_declared_lost() {
    let mut b = Bench::ready();
    fill(&mut b, 800, 0);
    let (before, files) = (rows(&b, 800), archive_all(&mut b));
    let skip = |b: &mut Bench, bundle| step(b, ArchiveStep::SkipLost { bundle });
    for (first, last) in [(1, 0), (1, 3), (9, 9)] {
        assert!(refused(&b.effect(declare_lost(first, last))).contains("3 archived bundles"));
    }
    b.effect(set(None));
    assert!(refused(&skip(&mut b, 2)).contains("not declared"), "an operator alone");
    assert_eq!(b.effect(declare_lost(1, 1)), Effect::Done);
    let declared = b.last_entry().index;
    assert!(refused(&skip(&mut b, 2)).contains("not declared"));
    assert!(refused(&skip(&mut b, 1)).contains("not the entries"));
    restore_down_to(&mut b, &files, 1);
    assert_eq!(skip(&mut b, 1), Effect::Done);
    restore_all(&mut b, &files);
    let after = rows(&b, 800);
    assert!(after[..256] == before[..256] && after[512..] == before[512..]);
    assert_eq!(first_lost_bundle(&b.kv).unwrap(), Some(1));
    assert_eq!(bundle_declared_lost(&b.kv, 1).unwrap(), Some(declared));

    // Nothing takes the gap for an empty or another history.
    assert_eq!(has_checkpoint(&b.kv, (300, &[7; 32]), &BTreeMap::new()).unwrap(), None);
    let (ae, none) = (home("ae"), BTreeMap::new());
    let page = account_releases(&b.kv, (&ae, &person()), Some(513), &none, b.clock).unwrap();
    assert_eq!((page.releases.len(), page.next), (2, Some(511)));

    // A new archive passes the gap. If the files turn up, the next stop brings them back.
    assert_eq!((archive_all(&mut b).len(), archived_until(&b.kv).unwrap()), (6, 768));
    restore_all(&mut b, &files);
    assert!(rows(&b, 800) == before);
    assert_eq!(first_lost_bundle(&b.kv).unwrap(), None);
}

#[test]
fn a_loss_waits_for_cosignatures_and_its_fields_still_expire() {
    let mut b = watched(Bench::ready());
    fill(&mut b, 520, 0);
    cosign(&mut b, &["is", "br"]);
    let files = archive_all(&mut b);
    b.effect(set(None));
    assert_eq!(b.effect(declare_lost(1, 1)), Effect::Waits { needed: 2, of: 2 });
    let skip = ArchiveStep::SkipLost { bundle: 1 };
    assert!(refused(&step(&mut b, skip.clone())).contains("not declared"));
    cosign(&mut b, &["is", "br"]);
    assert_eq!(step(&mut b, skip), Effect::Done);
    restore_all(&mut b, &files);

    assert!(files_of(&b, 1).fields().is_some());
    b.clock += 365 * DAY;
    expire_due_fields(&mut b);
    assert_eq!(files_of(&b, 1).fields(), None);
    // Deleting a file beyond the archive would never count as done.
    b.effect(set(Some((URL, 0))));
    assert!(due_for_deletion(&b.kv).unwrap().is_none());
}
