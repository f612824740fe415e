//! Who was trusted with which keys under each revision of the charter.
//!
//! A trust directory keeps the revisions that its company has accepted. A charter's list of
//! ancestors cannot replace them, because it also names revisions that everybody refused.
//!
//! Evidence must hold under one revision since its date. It carries no charter of its own, because
//! a thief would attach one from before the stolen keys were retired. It names no revision by
//! number, because the home would choose that number.
//!
//! Only the verifier can bring retired keys back, by stating since when the file has existed
//! (`--received`). This is validation with a proof of existence, as in ETSI EN 319 102-1. The
//! successor descriptor says when a key was retired, so that every trust directory gives the same
//! answer. A period that officers ended counts at no date, because a thief of its log key could
//! sign a later end.
//!
//! Only a contradiction makes evidence false. An unknown CA, key or revision makes it inconclusive.

use super::{TrustError, TrustStore};
use crate::config::ClusterRole;
use crate::pki::charter::{Charter, CharterError};
use crate::pki::descriptor::Descriptor;
use crate::pki::files::{self, Access, FileError};
use quorate_authz::periods::CustodianKeys;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FORMER_SUFFIX: &str = ".former.json";
/// The files of former revisions that are read from one directory.
const FORMER_FILES_MAX: usize = 4_096;

/// The file of a revision that a later one has replaced.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FormerFile {
    charter: Charter,
    /// The last descriptors of the members that the next revision lacks.
    departed: Vec<Descriptor>,
}

/// Whether a file of a trust directory holds a former revision instead of a descriptor.
pub fn is_former_file(path: &Path) -> bool {
    path.to_string_lossy().ends_with(FORMER_SUFFIX)
}

/// Whether `later` describes the company of `known`, with the same or a later identity key.
pub fn is_same_company(later: &Descriptor, known: &Descriptor) -> bool {
    later.fingerprint() == known.fingerprint() || later.claims_to_succeed(known)
}

/// Keeps the charter in `dir` if `next` is about to replace it.
pub(super) fn keep_replaced(dir: &Path, next: &Charter) -> Result<(), FileError> {
    let Ok(charter) = Charter::in_dir(dir) else { return Ok(()) };
    let path = dir.join(format!("revision-{}{FORMER_SUFFIX}", charter.revision));
    // An interrupted attempt may have removed descriptors after it wrote this file.
    if charter.revision >= next.revision || path.exists() {
        return Ok(());
    }
    let departs = |listed: &&Descriptor| {
        !next.members.get(&listed.id).is_some_and(|new| is_same_company(new, listed))
    };
    let last = |listed: &Descriptor| {
        let stored = Descriptor::load(&dir.join(format!("{}.json", listed.id))).ok();
        stored.filter(|d| is_same_company(d, listed)).unwrap_or_else(|| listed.clone())
    };
    let departed = charter.members.values().filter(departs).map(last).collect();
    let json = serde_json::to_vec(&FormerFile { charter, departed });
    files::replace(&path, &json.expect("strings and numbers only"), Access::Public)
}

/// Reads the former revisions in `dir`, newest first.
fn read_former(dir: &Path) -> Result<Vec<FormerFile>, FileError> {
    let io = |source| FileError::Io { path: dir.to_owned(), source };
    let mut all = Vec::<FormerFile>::new();
    for entry in std::fs::read_dir(dir).map_err(io)? {
        let path = entry.map_err(io)?.path();
        if is_former_file(&path) {
            all.push(files::read_json(&path)?);
        }
        if all.len() > FORMER_FILES_MAX {
            return Err(files::content(dir, format!("more than {FORMER_FILES_MAX} revisions")));
        }
    }
    all.sort_by_key(|file| std::cmp::Reverse(file.charter.revision));
    Ok(all)
}

/// Checks that `next` gives the name of a former member to no other identity key.
///
/// `dir` is the trust directory of a company whose last charter is `accepted`. Only its own files
/// decide: a list of former members in the charter would be the word of the home that writes it.
pub fn check_names(dir: &Path, accepted: &Charter, next: &Charter) -> Result<(), TrustError> {
    let former = read_former(dir)?;
    for new in next.members.values().filter(|new| !accepted.members.contains_key(&new.id)) {
        let last = former.iter().find_map(|file| file.charter.members.get(&new.id));
        if last.is_some_and(|last| last.fingerprint() != new.fingerprint()) {
            return Err(TrustError::Charter(CharterError::NameReused(new.id.clone())));
        }
    }
    Ok(())
}

/// The last descriptor of a company that has left.
struct Departed {
    last: Descriptor,
    /// Somebody else may have taken its disks.
    was_lost: bool,
}

/// The members of one revision, with all that is known today about their keys.
#[derive(Clone, Debug)]
pub struct Trusted {
    /// `None` if the trust directory has only descriptors.
    pub charter: Option<Charter>,
    /// Each member's newest descriptor, so that a key that was retired later counts as retired.
    pub store: Arc<TrustStore>,
    /// The members whose keys are all retired, although `store` does not show it.
    pub retired: BTreeSet<String>,
    /// The date of the revision that replaced it.
    pub until_ms: Option<WallMs>,
}

impl Trusted {
    /// Judges the members of a revision by what has become of them, until `received_ms` or today.
    fn of(
        (charter, until_ms): (Charter, Option<WallMs>),
        present: &[Descriptor],
        departed: &[Departed],
        received_ms: Option<WallMs>,
    ) -> Result<Option<Self>, TrustError> {
        let (mut members, mut retired, mut gone) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for listed in charter.members.values() {
            // The charter's own copy would hide the renewals since it was written.
            let last = match present.iter().find(|d| is_same_company(d, listed)) {
                Some(last) => last,
                None => {
                    let own = departed.iter().find(|d| is_same_company(&d.last, listed));
                    let Some(Departed { last, was_lost }) = own else { continue };
                    retired.extend(was_lost.then(|| listed.id.clone()));
                    gone.extend(listed.custodian());
                    last
                }
            };
            let last =
                received_ms.map_or_else(|| last.clone(), |ms| last.as_of_with_roots(ms, listed));
            if listed.role == ClusterRole::Home && last.ca_pem != listed.ca_pem {
                retired.insert(listed.id.clone());
                members.push(listed.clone());
            } else {
                members.push(last);
            }
        }
        let Some(any) = members.pop() else { return Ok(None) };
        let store = TrustStore::of(any, members)?;
        let mut out = Self { charter: Some(charter), store, retired, until_ms };
        // Nobody reports the theft of a departed custodian's keys, so they must never suffice.
        let suffice =
            |p: &Policy| p.satisfied_by(&gone) || !p.satisfied_by(&(&p.custodians() - &gone));
        if out.policies().iter().any(suffice) {
            out.retired.extend(gone.iter().map(ToString::to_string));
        }
        Ok(Some(out))
    }

    /// Returns a custodian's key periods, as they count at `now_ms`.
    pub fn keys_of(&self, id: &CustodianId, now_ms: WallMs) -> CustodianKeys {
        let keys = self.store.keys_of(id).unwrap_or_default().at(now_ms);
        keys.retire_if(|_| self.retired.contains(id.as_str()))
    }

    /// Returns the charter's policy, followed by its former ones.
    pub fn policies(&self) -> Vec<Policy> {
        let named = self.charter.iter().flat_map(|c| [c.policy()].into_iter().chain(c.former()));
        named.map(|named| named.policy.clone()).collect()
    }

    /// Names a former revision for a person who relies on it. Returns `None` for today's.
    pub fn caveat(&self) -> Option<String> {
        self.charter.as_ref().filter(|_| self.until_ms.is_some()).map(caveat)
    }
}

/// Names a former revision for a person who relies on it.
pub fn caveat(charter: &Charter) -> String {
    format!(
        "Former revision {} of the charter has the hash {}. Ask a custodian whether it accepted that revision.",
        charter.revision,
        charter.hash()
    )
}

/// Today's trust, followed by the former revisions of a trust directory, newest first.
#[derive(Clone, Debug)]
pub struct Revisions {
    all: Vec<Trusted>,
    dir: PathBuf,
    /// The date that [`Self::as_of`] has put in the place of today.
    pub received_ms: Option<WallMs>,
}

impl Revisions {
    /// Reads the revisions in `dir`, whose descriptors are in `store`.
    ///
    /// Skips a revision that is no ancestor of the next one.
    pub fn load(dir: &Path, store: Arc<TrustStore>) -> Result<Self, TrustError> {
        Self::read(dir, store, None)
    }

    /// Returns who was trusted with which keys at `received_ms`, which then counts as today.
    ///
    /// The verifier must know that the evidence existed at that date. Never take the date from the
    /// evidence: a thief of retired keys would choose it.
    pub fn as_of(&self, received_ms: WallMs) -> Result<Self, TrustError> {
        Self::read(&self.dir, self.today().store.clone(), Some(received_ms))
    }

    fn read(
        dir: &Path,
        store: Arc<TrustStore>,
        received_ms: Option<WallMs>,
    ) -> Result<Self, TrustError> {
        let done = |all: Vec<Trusted>| {
            all.iter().for_each(|trusted| trusted.store.load_ends(dir));
            Ok(Self { all, dir: dir.to_owned(), received_ms })
        };
        let mut present = Vec::from_iter(store.all().into_iter().map(Arc::unwrap_or_clone));
        let charter = Charter::in_dir(dir).ok();
        let today =
            Trusted { charter: charter.clone(), store, retired: BTreeSet::new(), until_ms: None };
        let (mut all, mut gone) = (vec![today], Vec::new());
        let Some(mut next) = charter else {
            if let Some(ms) = received_ms {
                let others = present.iter().map(|d| d.as_of(ms)).collect();
                all[0].store = TrustStore::of(all[0].store.own().as_of(ms), others)?;
            }
            return done(all);
        };
        present.retain(|d| next.members.contains_key(&d.id));
        let mut files = read_former(dir)?.into_iter().peekable();
        if let Some(ms) = received_ms {
            // Stop at a missing revision: it may have removed a member before that date.
            while let Some(FormerFile { charter, departed }) = files.next_if(|file| {
                let (number, hash) = (file.charter.revision, file.charter.hash());
                ms < next.issued_ms && next.includes(number, hash) && number + 1 == next.revision
            }) {
                present.extend(departed);
                next = charter;
            }
            present.retain(|d| next.members.get(&d.id).is_some_and(|own| is_same_company(d, own)));
            if let Some(then) = Trusted::of((next.clone(), None), &present, &[], received_ms)? {
                all[0] = then;
            }
        }
        for FormerFile { charter, departed } in files {
            if charter.revision >= next.revision || !next.includes(charter.revision, charter.hash())
            {
                continue;
            }
            gone.extend(departed.into_iter().map(|last| Departed {
                was_lost: last.custodian().is_some_and(|id| charter.lost.contains(&id)),
                last,
            }));
            let until_ms = std::mem::replace(&mut next, charter.clone()).issued_ms;
            all.extend(Trusted::of((charter, Some(until_ms)), &present, &gone, received_ms)?);
        }
        done(all)
    }

    /// Returns the time by which keys are overdue.
    pub fn now_ms(&self) -> WallMs {
        self.received_ms.unwrap_or_else(quorate_platform::now_ms)
    }

    pub fn today(&self) -> &Trusted {
        &self.all[0]
    }

    /// Lists who was trusted at `date_ms` or later, newest first.
    ///
    /// Evidence is valid if it holds under one of these. So a company that has left counts only for
    /// matters from its time, and only together with the policies of that time.
    pub fn since(&self, date_ms: WallMs) -> impl Iterator<Item = &Trusted> {
        self.all.iter().take_while(move |trusted| trusted.until_ms.is_none_or(|ms| date_ms < ms))
    }

    /// Whether a revision may have been in effect at `date_ms` or later, and is not here.
    pub fn has_gap_since(&self, date_ms: WallMs) -> bool {
        let charters = Vec::from_iter(self.all.iter().flat_map(|trusted| &trusted.charter));
        let mut later = charters.iter().enumerate().take_while(|(_, c)| date_ms < c.issued_ms);
        later.any(|(at, charter)| {
            charters.get(at + 1).map_or(0, |before| before.revision) + 1 != charter.revision
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterRole::{Custodian, Home};
    use crate::pki::Entity;
    use crate::pki::attest::attested_by;
    use crate::pki::charter::Terms;
    use crate::pki::files::encrypted::Protection;
    use crate::pki::testkit::{certs, entity};
    use quorate_authz::periods::KeyStanding::{Present, Retired};
    use quorate_platform::now_ms;

    const WITH_SG: &str = "[policy.default]\nthreshold = 2\nmembers = ['ch', 'is', 'sg']";

    /// Returns `ch`, which has accepted the charter, the homes `ae` and `us`, and that charter.
    fn founded(dir: &Path) -> ([Entity; 3], Charter) {
        let [ae, us] = ["ae", "us"].map(|name| entity(dir, Home, name, 2));
        let [ch, is, sg, nz, br] =
            ["ch", "is", "sg", "nz", "br"].map(|name| entity(dir, Custodian, name, 1));
        let members = [&ae, &us, &ch, &is, &sg, &nz, &br].map(|member| member.descriptor.clone());
        let first = Charter::try_from(Terms::first(&members, WITH_SG, 100)).unwrap();
        ch.accept_charter(&first, &[]).unwrap();
        ([ch, ae, us], first)
    }

    fn revise(charter: &Charter, change: impl FnOnce(&mut Terms)) -> Charter {
        let mut terms = charter.next(charter.issued_ms + 100);
        change(&mut terms);
        charter.revised(terms).unwrap()
    }

    fn load(of: &Entity) -> Revisions {
        let dir = of.dir.join("trust");
        let store = TrustStore::load(&of.dir.join("descriptor.json"), &dir).unwrap();
        Revisions::load(&dir, store).unwrap()
    }

    fn numbers(revisions: &Revisions, date_ms: WallMs) -> Vec<u64> {
        revisions.since(date_ms).map(|t| t.charter.as_ref().unwrap().revision).collect()
    }

    #[test]
    fn departed_companies_count_only_for_their_time_and_with_their_last_revocations() {
        let dir = tempfile::tempdir().unwrap();
        let ([ch, _, mut us], first) = founded(dir.path());
        us.revoke_node(2).unwrap();
        ch.trust(&us.descriptor).unwrap();
        let second = revise(&first, |terms| {
            terms.policy_file = WITH_SG.replace("sg", "nz");
            terms.remove("us");
        });
        let third = revise(&second, |terms| drop(terms.remove("sg")));
        for charter in [&second, &third, &third] {
            ch.accept_charter(charter, &[]).unwrap();
        }
        let revisions = load(&ch);
        assert_eq!(numbers(&revisions, 199), [3, 2, 1]);
        assert_eq!(numbers(&revisions, 200), [3, 2]);
        assert_eq!(numbers(&revisions, 300), [3]);
        let has = |name| Vec::from_iter(revisions.since(0).map(|t| t.store.get(name).is_some()));
        assert_eq!([has("sg"), has("us")], [[false, true, true], [false, false, true]]);
        let oldest = revisions.since(0).last().unwrap();
        assert!(oldest.store.is_removed("us", 2) && !revisions.has_gap_since(0));
        assert_eq!(oldest.policies(), [first.policy().policy.clone()]);
    }

    #[test]
    #[ignore = "slow"]
    fn departed_custodians_are_retired_if_they_were_lost_or_would_suffice_alone() {
        for (leaving, is_lost, counts) in [
            (&["sg"][..], false, true),
            (&["sg"][..], true, false),
            (&["sg", "is"][..], false, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let ([ch, ..], first) = founded(dir.path());
            let sg: CustodianId = "sg".parse().unwrap();
            let second = revise(&first, |terms| {
                terms.policy_file = WITH_SG.replace("sg", "nz").replace("'is'", "'br'");
                terms.lost.extend(is_lost.then(|| sg.clone()));
            });
            let third = revise(&second, |terms| {
                leaving.iter().for_each(|name| drop(terms.remove(name)));
                terms.lost.clear();
            });
            for charter in [&second, &third] {
                ch.accept_charter(charter, &[]).unwrap();
            }
            let revisions = load(&ch);
            let oldest = revisions.since(0).last().unwrap();
            assert_eq!(oldest.keys_of(&sg, 0).present.is_some(), counts, "{leaving:?}");
            assert!(oldest.keys_of(&sg, WallMs::MAX).present.is_none());
        }
    }

    #[test]
    fn a_replaced_ca_or_identity_key_is_known_but_retired() {
        let dir = tempfile::tempdir().unwrap();
        let ([ch, mut ae, _], first) = founded(dir.path());
        ae.replace_ca().unwrap();
        let [us, is] = ["us", "is"].map(|name| {
            Entity::replace_identity(&dir.path().join(name), &Protection::NONE).unwrap().0
        });
        let second = revise(&first, |terms| {
            [&ae, &us, &is].into_iter().for_each(|new| terms.insert(new.descriptor.clone()));
        });
        ch.accept_charter(&second, &[]).unwrap();
        let revisions = load(&ch);
        let former = revisions.since(0).last().unwrap();
        assert_eq!(Vec::from_iter(&former.retired), ["ae", "us"]);
        assert_eq!(*former.store.get("ae").unwrap(), first.members["ae"]);
        let keys = former.keys_of(&"is".parse().unwrap(), 0);
        assert!(keys.present.is_none());
        assert_eq!(Some(keys.retired[0].log_key), first.members["is"].founding_key());
    }

    #[test]
    fn companies_that_left_after_the_date_of_receipt_count_as_members() {
        let dir = tempfile::tempdir().unwrap();
        let ([ch, ..], first) = founded(dir.path());
        let second = revise(&first, |terms| {
            terms.policy_file = WITH_SG.replace("sg", "nz").replace("'is'", "'br'");
        });
        let third = revise(&second, |terms| {
            ["us", "is", "sg"].into_iter().for_each(|name| drop(terms.remove(name)));
        });
        for charter in [&second, &third] {
            ch.accept_charter(charter, &[]).unwrap();
        }
        for (received_ms, revisions, counts) in
            [(199, &[1][..], true), (299, &[2, 1][..], true), (300, &[3, 2, 1][..], false)]
        {
            let then = load(&ch).as_of(received_ms).unwrap();
            assert_eq!(numbers(&then, 0), revisions);
            assert_eq!(then.today().store.get("us").is_some(), counts);
            let keys = then.since(0).last().unwrap().keys_of(&"sg".parse().unwrap(), then.now_ms());
            assert_eq!(keys.present.is_some(), counts);
        }
        std::fs::remove_file(ch.dir.join("trust/revision-2.former.json")).unwrap();
        assert_eq!(numbers(&load(&ch).as_of(199).unwrap(), 0), [3, 1]);
    }

    #[test]
    fn a_key_counts_until_the_date_that_its_company_signed_however_late_that_is_learned() {
        let dir = tempfile::tempdir().unwrap();
        let ([ch, mut ae, _], _) = founded(dir.path());
        let said = [1, 2].map(|node| certs(&ae, node).attest(b"x").unwrap());
        let before_ms = now_ms() - 1;
        ae.rekey_local_node(1).unwrap();
        let between_ms = now_ms();
        std::thread::sleep(std::time::Duration::from_millis(2));
        ae.revoke_node(2).unwrap();
        let after_ms = now_ms();
        ch.trust(&ae.descriptor).unwrap();
        let standings = |received_ms| {
            let home = load(&ch).as_of(received_ms).unwrap().today().store.get("ae").unwrap();
            said.each_ref().map(|said| attested_by(&home, now_ms(), b"x", said).unwrap().1)
        };
        assert_eq!(
            [before_ms, between_ms, after_ms].map(standings),
            [[Present, Present], [Retired, Present], [Retired, Retired]]
        );
    }

    #[test]
    fn a_ca_or_identity_key_counts_until_its_replacement_and_not_until_the_next_revision() {
        let dir = tempfile::tempdir().unwrap();
        let ([ch, mut ae, _], first) = founded(dir.path());
        let before_ms = now_ms() - 1;
        ae.replace_ca().unwrap();
        let is = Entity::replace_identity(&dir.path().join("is"), &Protection::NONE).unwrap().0;
        let after_ms = now_ms();
        let second = revise(&first, |terms| {
            terms.issued_ms = after_ms + 1;
            [&ae, &is].into_iter().for_each(|new| terms.insert(new.descriptor.clone()));
        });
        ch.accept_charter(&second, &[]).unwrap();
        for (received_ms, counts) in [(before_ms, true), (after_ms, false)] {
            let revisions = load(&ch).as_of(received_ms).unwrap();
            let then = revisions.today();
            assert_eq!(then.store.get("ae").unwrap().ca_pem, first.members["ae"].ca_pem);
            assert_eq!(then.retired.is_empty(), counts);
            let identity_key = then.store.get("is").unwrap().identity_key;
            assert_eq!(identity_key == first.members["is"].identity_key, counts);
            assert_eq!(then.keys_of(&"is".parse().unwrap(), received_ms).present.is_some(), counts);
        }
    }

    #[test]
    fn a_revision_that_was_passed_over_or_is_no_ancestor_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let ([ch, ..], first) = founded(dir.path());
        let third = revise(&revise(&first, |_| {}), |_| {});
        ch.accept_charter(&third, &[]).unwrap();
        let charter = revise(&first, |terms| terms.issued_ms += 1);
        let foreign = serde_json::to_vec(&FormerFile { charter, departed: Vec::new() }).unwrap();
        std::fs::write(ch.dir.join("trust/revision-2.former.json"), foreign).unwrap();
        let revisions = load(&ch);
        assert_eq!(numbers(&revisions, 0), [3, 1]);
        assert!(revisions.has_gap_since(299) && !revisions.has_gap_since(300));
    }
}
