//! Measures what one more day costs an audit after 10⁵ and after 10⁶ entries.
//!
//! `cargo test --profile nightly -p quorate-review --lib daily_cost -- --ignored --nocapture`
//!
//! A day has 10,000 entries in three logs, in the proportions of docs/operations/plan.md: two
//! custodians release any earlier key, half of the time for a new grant, and all three store the
//! new keys. Each measured audit is a process of its own, which reads and writes its saved state.

// Only the benchmark uses files and a clock. The audit gets both from its caller.
#![allow(clippy::print_stdout, clippy::disallowed_methods, clippy::disallowed_types)]

use super::super::*;
use super::signing::claims;
use super::world::*;
use crate::parallel::map_in_order;
use quorate_core::types::*;
use quorate_log::publish::*;
use quorate_log::{Event, *};
use quorate_protocol::peer::Receipt;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

const RELEASES_A_DAY: u64 = 4_750;
const RELEASES_FOR_A_KEY: u64 = 28;
const ROUNDS: usize = 5;
/// Tells a child process which directory to audit.
const DIR_VARIABLE: &str = "QUORATE_MEASURED_AUDIT";

struct Disk(PathBuf);

impl Disk {
    fn write(&self, name: &str, bytes: &[u8]) {
        let path = self.0.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        // The file may be linked into a copy of the directory.
        let _ = std::fs::remove_file(&path);
        std::fs::write(path, bytes).unwrap();
    }

    /// Audits with the states in the folder `from`, and writes the new ones to `to`.
    fn audit(&self, from: &str, to: &str) -> Audit {
        let read = |name| Some((custodian(name), self.read(&format!("{from}/{name}")).unwrap()?));
        let mut saved = SavedBytes::from_iter(NAMES.into_iter().filter_map(read));
        let audit = World::honest().continue_with(self, &mut saved);
        saved.iter().for_each(|(name, bytes)| self.write(&format!("{to}/{name}"), bytes));
        assert!(audit.open() == 0 && saved.len() == 3, "{:#?}", &audit.findings[..]);
        for check in [Check::Entries, Check::Receipts, Check::FaultTolerance] {
            let is_done =
                |item: &ChecklistItem| item.check == check && item.state == CheckState::Done;
            assert!(audit.checklist.iter().any(is_done), "{:#?}", audit.inconclusive);
        }
        audit
    }
}

impl Files for Disk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        Ok(std::fs::read(self.0.join(name)).ok())
    }

    fn has(&self, name: &str) -> bool {
        self.0.join(name).exists()
    }
}

enum Signed {
    Grant(String),
    Receipt(Box<ReceiptLine>),
}

/// Writes a log that is too long for memory.
struct Writer {
    made: Made,
    tree: CompactRange,
    /// The hashes that tiles have, by level and index.
    nodes: BTreeMap<(u8, u64), Hash>,
    bundle: Vec<(Vec<u8>, EntryFields)>,
    batch: Vec<ReceiptLine>,
    counts: BTreeMap<u64, u64>,
    /// The grants and receipts of the newest day.
    signed: Vec<Signed>,
}

impl NodeSource for Writer {
    fn node(&self, level: u8, index: u64) -> Result<Hash, ProofError> {
        Ok(self.nodes[&(level, index)])
    }
}

impl Writer {
    fn new(mut made: Made, disk: &Disk) -> Self {
        let lines = std::mem::take(&mut made.lines);
        let (tree, nodes, bundle, batch, counts, signed) = Default::default();
        let mut out = Self { made, tree, nodes, bundle, batch, counts, signed };
        lines.into_iter().for_each(|line| out.append(line, disk));
        out
    }

    fn line(&self, event: Event, at_ms: u64) -> Line {
        let randomness = EntryRandomness { blinding: [1; 16], salt_seed: [1; 32] };
        let entry = Entry::new(custodian(self.made.name), self.tree.size(), at_ms, event, [1; 16]);
        Line { entry: Entry { home: Some(home()), ..entry }, disclosed_fields: vec![], randomness }
    }

    fn append(&mut self, line: Line, disk: &Disk) {
        let (index, bytes) = (line.entry.index, line.entry.to_json().unwrap());
        self.nodes.insert((0, index), leaf_hash(&bytes));
        self.tree.append(leaf_hash(&bytes), |level, at, hash| {
            self.nodes.extend((level % 8 == 0).then_some(((level, at), *hash)));
        });
        if line.entry.event.release().is_some() {
            self.batch.push(self.made.receipt(&line));
            self.signed.extend(self.batch.last().cloned().map(Box::new).map(Signed::Receipt));
            let grant = line.disclosed_fields.iter().find(|f| f.kind == DisclosedKind::Evidence);
            self.signed.extend(grant.map(|field| Signed::Grant(field.text.clone())));
        }
        self.bundle
            .push((bytes, EntryFields { entry: index, disclosed_fields: line.disclosed_fields }));
        if self.bundle.len() == usize::from(WIDTH) {
            self.write_bundle(disk);
            self.bundle.clear();
        }
        if self.tree.size().is_multiple_of(BATCH_ENTRIES) {
            self.write_batch(disk);
            self.batch.clear();
        }
    }

    fn write_bundle(&self, disk: &Disk) {
        let (id, size) = (custodian(self.made.name), self.tree.size());
        let tile = Tile::at(TileKind::Entries, (size - 1) / u64::from(WIDTH), size).unwrap();
        let entries = encode_bundle(self.bundle.iter().map(|(bytes, _)| &bytes[..]));
        disk.write(&log_file(&id, &tile.to_string()), &entries);
        let entries = self.bundle.iter().map(|(_, fields)| fields.clone()).collect();
        disk.write(&fields_file(&id, tile.index), &json(&BundleFields { entries }));
    }

    fn write_batch(&mut self, disk: &Disk) {
        let Some(batch) = self.batch.first().map(|line| line.entry / BATCH_ENTRIES) else { return };
        disk.write(&receipts_file(&home(), &custodian(self.made.name), batch), &json(&self.batch));
        self.counts.insert(batch, self.batch.len() as u64);
    }

    /// Appends the entries of one day.
    fn live(&mut self, day: u64, disk: &Disk) {
        let id_of = |n: u64| u128::from(n + 1).to_be_bytes();
        self.signed.clear();
        for n in day * RELEASES_A_DAY..(day + 1) * RELEASES_A_DAY {
            let (at_ms, newest) = (NOW + n * DAY / RELEASES_A_DAY, n / RELEASES_FOR_A_KEY);
            if n % RELEASES_FOR_A_KEY == 0 {
                let policies = [(policy().id(), vec![0])].into();
                let mut line = self.line(Event::Store { version: 1, policies }, at_ms);
                line.keys(CHAT, &[7], KeyOutcome::Stored);
                line.entry.keys[0].key = KeyId(id_of(newest));
                self.append(line, disk);
            }
            if self.made.name == "sg" {
                continue;
            }
            let release = Release {
                request: RequestId(id_of(n)),
                node: 1,
                authority: HexBytes(leaf_hash(&id_of(n / 2))),
                lease_key: HexBytes([1; 32]),
                extra_budget: None,
                overall_budget: None,
            };
            let mut line = self.line(Event::Release(release), at_ms);
            line.entry.reason = Some("read".into());
            line.person(ANNA, PHONE);
            line.keys(CHAT, &[7], KeyOutcome::Released);
            line.entry.keys[0].key = KeyId(id_of(n * 7_919 % (newest + 1)));
            if n % 2 == 0 {
                line.attach_grant(claims(at_ms));
            }
            self.append(line, disk);
        }
    }

    fn checkpoint(&mut self, disk: &Disk) -> Note {
        let (id, size) = (custodian(self.made.name), self.tree.size());
        if !self.bundle.is_empty() {
            self.write_bundle(disk);
        }
        self.write_batch(disk);
        for tile in tiles_of(size) {
            disk.write(&log_file(&id, &tile.to_string()), &tile_hashes(self, &tile).unwrap());
        }
        let name = log_name(&D, &id);
        let mut note = Checkpoint::new(&name, size, self.tree.root()).to_note().unwrap();
        note.add(note.sign(&name, &self.made.key())).unwrap();
        disk.write(&log_file(&id, "checkpoint"), note.to_string().as_bytes());
        note
    }
}

/// Writes the files of an audit after `days`.
fn publish(logs: &mut [Writer], days: u64, disk: &Disk) {
    let now_ms = NOW + days * DAY;
    for at in 0..logs.len() {
        let (id, note) = (custodian(logs[at].made.name), logs[at].checkpoint(disk));
        for Made { name, .. } in logs.iter().map(|log| &log.made) {
            let (mut note, witness) = (note.clone(), witness_name(&D, &custodian(name)));
            let key = Made { name, lines: Vec::new(), period: 1 }.key();
            note.add(note.cosign(&witness, &key, now_ms / 1000)).unwrap();
            disk.write(&witness_file(&id, name), note.to_string().as_bytes());
        }
    }
    let index = logs.iter().map(|log| (custodian(log.made.name), log.counts.clone()));
    disk.write(&home_file(&home(), RECEIPTS), &json(&ReceiptIndex::from_iter(index)));
    let about: AuditInfo = read_json(disk, ABOUT).unwrap().unwrap();
    let journals_ms = [(home(), now_ms)].into();
    disk.write(ABOUT, &json(&AuditInfo { made_ms: now_ms, journals_ms, ..about }));
}

/// Returns the seconds that all cores need for only the signatures of the newest day.
fn verify_signatures(logs: &[Writer]) -> f64 {
    let (began, threads) = (Instant::now(), std::thread::available_parallelism().unwrap().get());
    for log in logs {
        let key = log.made.key().public();
        let verify = |signed: &Signed| match signed {
            Signed::Grant(grant) => quorate_authz::evidence::read_grant(grant).is_ok(),
            Signed::Receipt(r) => {
                Receipt::from(&**r).verify(&D, &r.custodian, &r.request, &key).is_ok()
            }
        };
        let work = |chunk: &[_]| assert!(chunk.iter().all(verify));
        map_in_order(log.signed.chunks(256), threads, work, |()| ControlFlow::Continue(()));
    }
    began.elapsed().as_secs_f64()
}

/// Audits in a new process, and returns its seconds and its peak memory in MiB.
fn measure(dir: &Path) -> [f64; 2] {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["daily_cost", "--ignored", "--nocapture"]).env(DIR_VARIABLE, dir);
    let began = Instant::now();
    let output = child.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let kib = text.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap();
    [began.elapsed().as_secs_f64(), kib.parse::<f64>().unwrap() / 1024.0]
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[test]
#[ignore = "a benchmark that writes 2 GB"]
fn one_more_day() {
    if let Some(dir) = std::env::var_os(DIR_VARIABLE) {
        Disk(dir.into()).audit("saved", "next");
        return println!("{}", std::fs::read_to_string("/proc/self/status").unwrap());
    }
    let root = std::env::temp_dir().join(format!("quorate-daily-cost-{}", std::process::id()));
    let (disk, world) = (Disk(root.join("growing")), World::honest());
    let mut files = world.files().0;
    // Its answers name the next entry of each log, which will be another one here.
    files.remove(&possession_file(0));
    files.iter().for_each(|(name, bytes)| disk.write(name, bytes));
    let mut logs = Vec::from_iter(world.logs.into_iter().map(|made| Writer::new(made, &disk)));
    let (mut day, mut copies) = (0, Vec::new());
    for days in [10, 100] {
        for end in [days, days + 1] {
            std::thread::scope(|scope| {
                for log in &mut logs {
                    scope.spawn(|| (day..end).for_each(|day| log.live(day, &disk)));
                }
            });
            day = end;
            publish(&mut logs, day, &disk);
            if end == days {
                let _ = std::fs::remove_dir_all(disk.0.join("saved"));
                let [seconds, mib] = measure(&disk.0);
                let entries: u64 = logs.iter().map(|log| log.tree.size()).sum();
                println!("all {entries} entries from the first: {seconds:.1} s, {mib:.0} MiB");
                std::fs::rename(disk.0.join("next"), disk.0.join("saved")).unwrap();
            }
        }
        copies.push(root.join(days.to_string()));
        let linked =
            Command::new("cp").arg("-al").args([&disk.0, &copies[copies.len() - 1]]).status();
        assert!(linked.unwrap().success());
    }
    let round = |_| (measure(&copies[0]), measure(&copies[1]), verify_signatures(&logs));
    let rounds = Vec::from_iter((0..ROUNDS).map(round));
    for (at, unit) in ["s", "MiB"].into_iter().enumerate() {
        let short = median(rounds.iter().map(|round| round.0[at]));
        let long = median(rounds.iter().map(|round| round.1[at]));
        let ratio = median(rounds.iter().map(|round| round.1[at] / round.0[at]));
        println!(
            "one more day: {short:.2} {unit} after 10⁵, {long:.2} after 10⁶, ratio {ratio:.2}"
        );
    }
    let alone = median(rounds.iter().map(|round| round.2));
    let ratio = median(rounds.iter().map(|round| round.1[0] / round.2));
    println!("its signatures alone: {alone:.2} s; the audit after 10⁶ takes {ratio:.2} times that");
    std::fs::remove_dir_all(root).unwrap();
}
