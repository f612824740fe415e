//! Fetches, verifies and keeps a home's signed journal.
//!
//! A node signs the header of each page. A header covers its page's receipts, the cursor of the
//! next page and the register's newest entry, so nothing can be changed, added or left out.
//! The cursor of the first page says since when the journal has all receipts.

use super::files::{Dir, damaged, to_json};
use super::results::node_of;
use quorate_authz::periods::KeyStanding;
use quorate_client::deployment::Deployment;
use quorate_client::exit::Failure;
use quorate_core::types::{CustodianId, HomeId, WallMs};
use quorate_deployment::pki::Descriptor;
use quorate_protocol::api::journal::{
    GetJournal, JournalPage, PageHeader, SignedHeader, first_page, first_page_ms,
};
use quorate_protocol::api::register::{GetRegister, RegisterEntry, RegisterPage};
use quorate_review::{
    BATCH_ENTRIES, FILE_BYTES_MAX, Files, HOME_POLICIES, HomePolicies, JOURNAL_HEADERS, RECEIPTS,
    REGISTER, ReceiptIndex, ReceiptLine, TAKEDOWNS, home_file, read_json, receipts_file,
};
use quorate_terminal::output::time;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, Write};
use std::path::Path;
use std::sync::Arc;

/// How far before the kept journal's date the next one must begin, because clocks differ.
const OVERLAP_MS: u64 = 60 * 60 * 1000;
/// An entry has one receipt, and another for each time that a rollback reused its number.
const BATCH_RECEIPTS_MAX: usize = 16 * BATCH_ENTRIES as usize;

/// One line of a journal's file: a page, or, after all pages, the register.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    Page(JournalPage),
    Register(Vec<RegisterEntry>),
}

/// A home's receipts since some time, its policies and its register, in a file for auditors.
///
/// The file may be larger than memory.
#[derive(Clone, Debug)]
pub struct Journal(Arc<File>);

/// A journal that the home signed, and that nobody has changed since.
#[derive(Clone, Debug)]
pub struct VerifiedJournal {
    journal: Journal,
    home: Descriptor,
    /// The header of each shard's first page.
    headers: Vec<SignedHeader>,
    summary: Summary,
    /// It has the receipts that the home has stored since this time.
    since_ms: WallMs,
    register: Vec<RegisterEntry>,
}

pub fn malformed(why: String) -> Failure {
    let next = "the home's operator creates it with `quorate audit journal`";
    Failure::usage(format!("this is not a home's signed journal: {why}"), next)
}

fn refused(why: impl std::fmt::Display) -> Failure {
    let next = "ask the home's operator for an unchanged file from `quorate audit journal`; \
                if the home has replaced its CA, also get its new descriptor";
    Failure::usage(format!("refused the home's journal: {why}"), next)
}

/// Returns the latest time at which a journal may begin, if `dir` has one from `kept_ms`.
pub fn needed_since_ms(dir: &Dir, home: &HomeId, kept_ms: Option<WallMs>) -> WallMs {
    let kept_ms = kept_ms.filter(|_| dir.has(&home_file(home, RECEIPTS)));
    kept_ms.map_or(0, |ms| ms.saturating_sub(OVERLAP_MS))
}

/// What the first pages of all shards say together.
#[derive(Clone, Debug)]
struct Summary {
    first: PageHeader,
    is_retired: bool,
    made_ms: WallMs,
    takedowns: BTreeMap<WallMs, u64>,
}

fn verify_header(
    signed: &SignedHeader,
    home: &Descriptor,
) -> Result<(PageHeader, KeyStanding), String> {
    let header = signed.read().map_err(|e| e.to_string())?;
    let bytes = SignedHeader::signed_bytes(&home.deployment, &signed.payload);
    let (by, standing) =
        node_of(home, header.made_ms, &bytes, (&signed.certificate, &signed.signature))
            .map_err(|why| format!("no node of home {} signed it ({why})", home.id))?;
    match by == header.policies.home.as_str() {
        true => Ok((header, standing)),
        false => Err(format!("a node of {by} signed for home {}", header.policies.home)),
    }
}

impl Summary {
    fn verify(headers: &[SignedHeader], home: &Descriptor) -> Result<Self, String> {
        let (first, _) = verify_header(headers.first().ok_or("it has no signed page")?, home)?;
        let mut out =
            Self { made_ms: first.made_ms, takedowns: BTreeMap::new(), first, is_retired: false };
        for (shard, signed) in (0..).zip(headers) {
            let (header, standing) = verify_header(signed, home)?;
            out.is_retired |= standing == KeyStanding::Retired;
            let place = (header.shard, header.shards as usize, &header.after);
            if place != (shard, headers.len(), &out.first.after)
                || first_page_ms(&header.after).is_none()
            {
                return Err("the pages of a shard are missing".into());
            }
            out.made_ms = out.made_ms.min(header.made_ms);
            for (hour, count) in header.takedowns {
                let sum = out.takedowns.entry(hour).or_default();
                *sum = sum.saturating_add(count);
            }
        }
        Ok(out)
    }

    fn verify_register(&self, entries: &[RegisterEntry]) -> Result<(), String> {
        let hash = RegisterEntry::chain_hash(entries).map_err(|e| e.to_string())?;
        match (entries.len() as u64, hash) == self.first.register {
            true => Ok(()),
            false => Err("its register is not the one that the home signed".into()),
        }
    }
}

/// Fetches the journal since `since_ms` from the home's operator plane, a line at a time.
pub async fn fetch_lines(
    deployment: &Deployment,
    (name, since_ms): (&str, WallMs),
    mut each: impl FnMut(Line) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let home = deployment.operator(name)?;
    let (mut next, mut entries) = (Some((0, first_page(since_ms))), None);
    while let Some((shard, after)) = next {
        let page = home.call(&GetJournal { shard, after }).await?;
        let header = page.header.read().map_err(Failure::bad_answer)?;
        entries.get_or_insert(header.register.0);
        next = following(header, since_ms);
        each(Line::Page(page))?;
    }
    let mut register = register(deployment, name).await?.entries;
    register.retain(|entry| Some(entry.number) <= entries);
    each(Line::Register(register))
}

impl Line {
    /// Appends it to `file`, which is at `path`.
    pub fn write(&self, mut file: &File, path: &Path) -> Result<(), Failure> {
        let mut bytes = to_json(self)?;
        bytes.push(b'\n');
        file.write_all(&bytes).map_err(|e| Failure::file("write", path, &e))
    }

    pub fn receipts(&self) -> &[ReceiptLine] {
        match self {
            Self::Page(page) => &page.receipts,
            Self::Register(_) => &[],
        }
    }
}

impl Journal {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        File::open(path).map(|f| Self(Arc::new(f))).map_err(|e| Failure::file("read", path, &e))
    }

    /// Fetches a home's journal since some time, into a file of `dir` that has no name.
    pub async fn fetch(
        deployment: &Deployment,
        (home, since_ms): (&HomeId, WallMs),
        dir: &Dir,
    ) -> Result<Self, Failure> {
        let path = dir.path("");
        let file = tempfile::tempfile_in(&path).map_err(|e| Failure::file("write", &path, &e))?;
        fetch_lines(deployment, (home.as_str(), since_ms), |line| line.write(&file, &path)).await?;
        Ok(Self(Arc::new(file)))
    }

    /// Reads the file from its beginning.
    fn lines(&self) -> Result<impl Iterator<Item = Result<Line, String>>, String> {
        let mut reader = BufReader::new(&*self.0);
        reader.rewind().map_err(|e| format!("it must be a regular file: {e}"))?;
        Ok(std::iter::from_fn(move || {
            let mut bytes = Vec::new();
            match reader.by_ref().take(FILE_BYTES_MAX).read_until(b'\n', &mut bytes) {
                Ok(0) => None,
                Ok(_) => Some(serde_json::from_slice(&bytes).map_err(|e| e.to_string())),
                Err(e) => Some(Err(e.to_string())),
            }
        }))
    }

    fn first_header(&self) -> Result<PageHeader, String> {
        match self.lines()?.next().transpose()? {
            Some(Line::Page(page)) => page.header.read().map_err(|e| e.to_string()),
            _ => Err("it has no signed page".into()),
        }
    }

    /// Returns the home that it claims to be from.
    pub fn home(&self) -> Result<HomeId, String> {
        Ok(self.first_header()?.policies.home)
    }

    /// Fails unless nodes of `home` signed exactly this journal.
    pub fn verify(self, home: &Descriptor) -> Result<VerifiedJournal, Failure> {
        self.verify_pages(home, |_| Ok(()))
    }

    /// Like [`Self::verify`]. Passes the receipts of each page to `each` once that page is verified.
    fn verify_pages(
        self,
        home: &Descriptor,
        mut each: impl FnMut(Vec<ReceiptLine>) -> Result<(), Failure>,
    ) -> Result<VerifiedJournal, Failure> {
        let since_ms = first_page_ms(&self.first_header().map_err(malformed)?.after).unwrap_or(0);
        let (mut headers, mut next) = (Vec::new(), Some((0, first_page(since_ms))));
        let (mut made_ms, mut is_retired, mut register) = (WallMs::MAX, false, Vec::new());
        for line in self.lines().map_err(malformed)? {
            let page = match line.map_err(malformed)? {
                Line::Page(page) => page,
                Line::Register(entries) => {
                    register = entries;
                    continue;
                }
            };
            let (header, standing) = verify_header(&page.header, home).map_err(refused)?;
            is_retired |= standing == KeyStanding::Retired;
            if next != Some((header.shard, header.after.clone())) {
                return Err(refused("a page is missing or out of order"));
            }
            if header.receipts != ReceiptLine::hash_of_all(&page.receipts) {
                return Err(refused("its receipts are not those that the home signed"));
            }
            // Pages of two journals could be mixed, so the oldest one dates them all.
            made_ms = made_ms.min(header.made_ms);
            headers.extend((header.after == first_page(since_ms)).then_some(page.header));
            next = following(header, since_ms);
            each(page.receipts)?;
        }
        if next.is_some() {
            return Err(refused("its last page is missing"));
        }
        let summary = Summary::verify(&headers, home).map_err(refused)?;
        let summary = Summary { made_ms, is_retired, ..summary };
        summary.verify_register(&register).map_err(refused)?;
        let (journal, home) = (self.clone(), home.clone());
        Ok(VerifiedJournal { journal, home, headers, summary, since_ms, register })
    }
}

/// Returns the shard and the cursor of the page after this one.
fn following(header: PageHeader, since_ms: WallMs) -> Option<(u32, String)> {
    let shard = header.shard.saturating_add(1);
    let next_shard = (shard < header.shards).then(|| (shard, first_page(since_ms)));
    header.next.map(|after| (header.shard, after)).or(next_shard)
}

/// Fetches the whole register from the home's operator plane.
pub async fn register(deployment: &Deployment, name: &str) -> Result<RegisterPage, Failure> {
    let home = deployment.operator(name)?;
    let mut entries = Vec::new();
    loop {
        let mut page = home.call(&GetRegister { after: entries.len() as u64 }).await?;
        let is_empty = page.entries.is_empty();
        entries.append(&mut page.entries);
        if is_empty || entries.len() as u64 >= page.number {
            return Ok(RegisterPage { entries, ..page });
        }
    }
}

impl VerifiedJournal {
    pub fn home(&self) -> &HomeId {
        &self.summary.first.policies.home
    }

    /// Whether a retired key signed one of its pages.
    pub fn is_retired(&self) -> bool {
        self.summary.is_retired
    }

    /// Returns when reading began, by the home's clock. Later releases cannot be compared with it.
    pub fn made_ms(&self) -> WallMs {
        self.summary.made_ms
    }

    /// Stores it. Receipts and takedowns that the home has forgotten since the last audit stay.
    ///
    /// Fails if it begins too long after the kept journal, which is from `kept_ms`. Raises
    /// `promised` to the size that each log must have reached.
    pub fn keep(
        mut self,
        dir: &Dir,
        kept_ms: Option<WallMs>,
        promised: &mut BTreeMap<CustodianId, u64>,
    ) -> Result<(), Failure> {
        let home = self.home().clone();
        let needed_ms = needed_since_ms(dir, &home, kept_ms);
        if self.since_ms > needed_ms {
            let what = format!(
                "the journal of home {home} begins at {}, and the directory lacks earlier receipts",
                time(self.since_ms)
            );
            let how = match needed_ms {
                0 => "without --since".to_owned(),
                ms => format!("with a --since before {}", time(ms)),
            };
            let next = format!("ask its operator to run `quorate audit journal` {how}");
            return Err(Failure::usage(what, next));
        }
        self.keep_receipts(dir, promised)?;
        let [headers, policies, register, takedowns] = names(&home);
        dir.write_json(&headers, &self.headers)?;
        dir.replace(&policies, &to_json(&self.summary.first.policies)?)?;
        let kept = read_json::<Vec<RegisterEntry>>(dir, &register);
        if !kept.is_ok_and(|kept| self.register.starts_with(&kept.unwrap_or_default())) {
            dir.set_aside(&register)?;
        }
        dir.write_json(&register, &self.register)?;
        let kept: Option<BTreeMap<u64, u64>> = read_json(dir, &takedowns).map_err(damaged)?;
        for (hour, count) in kept.into_iter().flatten() {
            let most = self.summary.takedowns.entry(hour).or_default();
            *most = count.max(*most);
        }
        dir.write_json(&takedowns, &self.summary.takedowns)
    }

    /// Adds the receipts to their batches, and then updates the index.
    fn keep_receipts(
        &self,
        dir: &Dir,
        promised: &mut BTreeMap<CustodianId, u64>,
    ) -> Result<(), Failure> {
        let (home, name) = (self.home(), home_file(self.home(), RECEIPTS));
        let mut index: ReceiptIndex = read_json(dir, &name).map_err(damaged)?.unwrap_or_default();
        let batch_of = |line: &ReceiptLine| (line.custodian.clone(), line.entry / BATCH_ENTRIES);
        // The file may have changed since it was verified.
        let added = self.journal.clone().verify_pages(&self.home, |mut receipts| {
            receipts.sort();
            for new in receipts.chunk_by(|a, b| batch_of(a) == batch_of(b)) {
                let (custodian, batch) = batch_of(&new[0]);
                let name = receipts_file(home, &custodian, batch);
                let kept: Option<BTreeSet<_>> = read_json(dir, &name).map_err(damaged)?;
                let mut all = kept.unwrap_or_default();
                let before = all.len();
                all.extend(new.iter().cloned());
                if all.len() > BATCH_RECEIPTS_MAX {
                    let what = format!(
                        "home {home} has over {BATCH_RECEIPTS_MAX} receipts for {BATCH_ENTRIES} entries of {custodian}"
                    );
                    return Err(Failure::usage(what, "ask the home's operator to explain that"));
                }
                if all.len() > before {
                    dir.write_json(&name, &all)?;
                }
                let size = promised.entry(custodian.clone()).or_default();
                *size = new[new.len() - 1].entry.saturating_add(1).max(*size);
                index.entry(custodian).or_default().insert(batch, all.len() as u64);
            }
            Ok(())
        });
        dir.write_json(&name, &index)?;
        added.map(drop)
    }
}

/// Lists the files that keep a home's journal, apart from its receipts.
pub(super) fn names(home: &HomeId) -> [String; 4] {
    [JOURNAL_HEADERS, HOME_POLICIES, REGISTER, TAKEDOWNS].map(|name| home_file(home, name))
}

/// Whether the kept journal has valid signatures, and one of them is by a retired key.
pub fn is_kept_retired(files: &dyn Files, id: &HomeId, home: &Descriptor) -> bool {
    let headers = read_json::<Vec<SignedHeader>>(files, &home_file(id, JOURNAL_HEADERS));
    let headers = headers.ok().flatten().unwrap_or_default();
    Summary::verify(&headers, home).is_ok_and(|summary| summary.is_retired)
}

/// Checks a home's files of a directory or bundle against its signatures, and returns the register.
///
/// Receipts are left out: they come from many journals, and each has a custodian's signature.
pub fn verify_kept(
    files: &dyn Files,
    (id, home): (&HomeId, &Descriptor),
    journal_ms: Option<WallMs>,
) -> Result<Option<Vec<RegisterEntry>>, String> {
    let [headers, policies, register, takedowns] = names(id);
    let Some(policies) = read_json::<HomePolicies>(files, &policies)? else { return Ok(None) };
    let headers: Option<Vec<SignedHeader>> = read_json(files, &headers)?;
    let summary = Summary::verify(&headers.unwrap_or_default(), home)?;
    let takedowns: Option<BTreeMap<WallMs, u64>> = read_json(files, &takedowns)?;
    let has_fewer = |kept: BTreeMap<WallMs, u64>| {
        summary.takedowns.iter().any(|(hour, count)| kept.get(hour) < Some(count))
    };
    if policies != summary.first.policies
        || journal_ms > Some(summary.made_ms)
        || takedowns.is_some_and(has_fewer)
    {
        return Err("its date, policies or takedowns are not those that the home signed".into());
    }
    let register: Option<Vec<RegisterEntry>> = read_json(files, &register)?;
    register.as_deref().map(|entries| summary.verify_register(entries)).transpose()?;
    Ok(register)
}
