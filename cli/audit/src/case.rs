//! Opens an audit's files, verifies the descriptors in them, and runs the audit.

use super::logs::{Logs, keys_at};
use super::saved::SavedStates;
use super::{files, journal, results};
use quorate_client::accounts::trust::RECEIVED_NEXT;
use quorate_client::exit::{Exit, Failure};
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, HomeId, WallMs};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::trust::revisions::{Revisions, Trusted, is_same_company};
use quorate_deployment::pki::{Descriptor, ca};
use quorate_log::publish::TlogPolicy;
use quorate_protocol::api::register::RegisterEntry;
use quorate_protocol::code::ErrorCode;
use quorate_review::{
    ABOUT, Audit, AuditInfo, AuditRequest, Check, CheckState, Code, DESCRIPTOR_NEXT, Files,
    Finding, HOME_POLICIES, HeldKey, HomePolicies, Inconclusive, Party, Period, SavedLogs,
    descriptor_file, examine_after, held_keys, home_file, read_json,
};
use quorate_terminal::output::remark;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Why a verifier cannot rely on a company's signatures.
///
/// This depends on the verifier's trust directory and on the day. So a doubt never makes a report
/// or a signed statement differ from its bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    Unknown,
    Retired,
}

impl Doubt {
    fn about(self, name: &str) -> Inconclusive {
        match self {
            // Invented custodians could supply a majority of cosignatures.
            Self::Unknown => {
                let what = format!("the keys of {name} are not in your trust directory");
                let next = format!(
                    "{DESCRIPTOR_NEXT}; if it has left, get the files revision-N.former.json from a company's trust directory"
                );
                Inconclusive::new(Check::Cosignatures, name, what, next)
            }
            Self::Retired => {
                let what = format!(
                    "the keys of {name} in these files are retired, so their thief could have forged the files"
                );
                let next = format!(
                    "check this machine's clock, and run `quorate audit run` with a new journal once the company has new keys; for a bundle, ask its author for a new one; {RECEIVED_NEXT}"
                );
                Inconclusive::new(Check::Date, name, what, next)
            }
        }
    }
}

/// Adds doubts to the result of [`Case::examine_files`].
pub fn with_doubts(mut audit: Audit, doubts: Vec<Inconclusive>) -> Audit {
    for item in &mut audit.checklist {
        if doubts.iter().any(|doubt| doubt.check == item.check) {
            item.state = CheckState::NotPossible;
            item.detail = "it could not be completed".into();
        }
    }
    audit.inconclusive.extend(doubts);
    audit
}

/// Returns the newest revision that has the company of `d`.
///
/// A former one counts only for files with the logs of enough custodians to satisfy its policy.
fn revision_of<'a>(d: &Descriptor, about: &AuditInfo, known: &'a Revisions) -> Option<&'a Trusted> {
    let logs = about.parties.iter().filter_map(|name| CustodianId::new(name).ok());
    let logs = &BTreeSet::from_iter(logs) - &about.ended;
    let fits = |trusted: &&Trusted| {
        quorate_net::failpoint!("audit::former_revisions", |_| trusted.until_ms.is_none());
        trusted.until_ms.is_none() || trusted.policies().iter().any(|p| p.satisfied_by(&logs))
    };
    let has = |t: &&Trusted| t.store.get(&d.id).is_some_and(|own| is_same_company(&own, d));
    known.since(0).filter(fits).find(has)
}

pub struct Case {
    files: Box<dyn Files + Send>,
    /// The bundle's hash. A directory has none.
    pub id: Option<String>,
    pub about: AuditInfo,
    pub parties: Vec<Party>,
    /// Fingerprints of descriptors that are not trusted locally, for manual comparison.
    pub to_compare: BTreeMap<String, String>,
    impostors: Vec<Finding>,
    known: Option<Revisions>,
    doubts: BTreeSet<(String, Doubt)>,
    /// The companies that only a former revision has, and when that ended.
    departed: BTreeMap<String, WallMs>,
    homes: BTreeMap<HomeId, Descriptor>,
    /// The registers that are here, and that their homes signed.
    registers: BTreeMap<HomeId, Vec<RegisterEntry>>,
    pub custodians: Vec<Descriptor>,
    /// In-memory files that take precedence over `files`.
    pub overrides: BTreeMap<String, Vec<u8>>,
    /// With these, an audit continues the last one and saves its own state. The caller has the lock.
    pub saved: Option<SavedStates>,
}

impl Files for Case {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match self.overrides.get(name) {
            Some(bytes) => Ok(Some(bytes.clone())),
            None => self.files.read(name),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.overrides.contains_key(name) || self.files.has(name)
    }
}

fn unusable(what: impl std::fmt::Display) -> Failure {
    let next = "name the directory of `quorate audit run --keep DIR`, or a bundle from `quorate audit export`";
    Failure::new(Exit::Failed, ErrorCode::Bundle, format!("invalid audit files: {what}"), next)
}

/// Makes the error for a directory that `audit run` has not filled.
pub fn no_audit(path: &Path) -> Failure {
    let what = format!("{} holds no completed audit", path.display());
    Failure::usage(what, "name the directory of `quorate audit run --keep DIR`")
}

pub fn party(d: &Descriptor) -> Result<Party, Failure> {
    Ok(Party {
        name: d.id.clone(),
        home: d.role == ClusterRole::Home,
        jurisdiction: d.jurisdiction.clone(),
        entity: d.legal_entity.clone(),
        service_name: d.service_name.clone(),
        provider: d.provider.clone(),
        network: d.network.clone(),
        contact: d.contact.clone(),
        allows_key_file: d.allows_key_file(),
        ca: ca::public_keys(&d.ca_pem).map_err(unusable)?,
        identity: d.lasting_id(),
        identity_key: d.identity_key,
        keys: d.keys(),
    })
}

impl Case {
    /// Opens a directory or a bundle, and compares its descriptors with the `known` ones.
    pub fn open(path: &Path, known: Option<Revisions>) -> Result<Self, Failure> {
        let (files, id) = files::open(path)?;
        let about = read_json(&*files, ABOUT).map_err(unusable)?;
        let about: AuditInfo = about.ok_or_else(|| match id {
            Some(_) => unusable("there is no about.json"),
            None => no_audit(path),
        })?;
        let known = known.filter(|k| k.today().store.own().deployment == about.deployment);
        let mut out = Self {
            files,
            id,
            parties: Vec::new(),
            to_compare: BTreeMap::new(),
            impostors: Vec::new(),
            known: None,
            doubts: BTreeSet::new(),
            departed: BTreeMap::new(),
            homes: BTreeMap::new(),
            registers: BTreeMap::new(),
            custodians: Vec::new(),
            overrides: BTreeMap::new(),
            saved: None,
            about,
        };
        for name in out.about.parties.clone() {
            out.party(&name, known.as_ref())?;
        }
        out.known = known;
        out.verify_journals();
        out.overrides.insert(ABOUT.into(), files::to_json(&out.about)?);
        Ok(out)
    }

    /// A bundle's author could have changed the journal, so a wrong one is no finding of the home.
    fn verify_journals(&mut self) {
        for (id, home) in &self.homes {
            let journal_ms = self.about.journals_ms.get(id).copied();
            match journal::verify_kept(&*self.files, (id, home), journal_ms) {
                Ok(register) => {
                    self.registers.extend(register.map(|entries| (id.clone(), entries)))
                }
                Err(why) => {
                    let what = format!("its journal is refused: {why}");
                    self.about.missing.push(Inconclusive::of_home(Check::Policies, id, what));
                }
            }
        }
    }

    fn party(&mut self, name: &str, known: Option<&Revisions>) -> Result<(), Failure> {
        let file = descriptor_file(name);
        let Some(bytes) = self.read(&file).map_err(unusable)? else {
            let what = "its descriptor is not here";
            self.about.missing.push(Inconclusive::new(Check::Logs, name, what, DESCRIPTOR_NEXT));
            return Ok(());
        };
        let d = Descriptor::from_json(&bytes, Path::new(&file)).map_err(unusable)?;
        if d.id != name || d.deployment != self.about.deployment {
            return Err(unusable(format!("{file} describes {} in {}", d.id, d.deployment)));
        }
        // The audit compares such a custodian's identity key with the revisions in the logs.
        let has_ended = d.role == ClusterRole::Custodian && self.about.has_ended(name);
        let revision = known.and_then(|known| revision_of(&d, &self.about, known));
        // The name may have belonged to another company, in a revision that is not here.
        let may_be_unknown =
            |known: &&Revisions| has_ended || known.has_gap_since(self.about.made_ms);
        let today = known.filter(|known| !may_be_unknown(known)).map(Revisions::today);
        let store = revision.or(today).map(|trusted| &*trusted.store);
        // Only a newer trust directory can tell a new identity key from an impostor's.
        let trusted =
            store.and_then(|store| store.get(name)).filter(|own| !d.claims_to_succeed(own));
        let received_ms = known.and_then(|known| known.received_ms);
        let mut is_retired = match d.role {
            ClusterRole::Home => {
                let id = HomeId::new(name).map_err(unusable)?;
                let then = received_ms.map(|ms| d.as_of(ms));
                let mut both = trusted.as_deref().into_iter().chain([then.as_ref().unwrap_or(&d)]);
                both.any(|home| {
                    let has_new_ca = home.revision > d.revision && home.ca_pem != d.ca_pem;
                    has_new_ca || journal::is_kept_retired(&*self.files, &id, home)
                })
            }
            _ => keys_at(&d, store, received_ms.unwrap_or_else(quorate_client::now_ms))
                .present
                .is_none(),
        };
        is_retired |= !has_ended && revision.is_some_and(|trusted| trusted.retired.contains(name));
        if let Some(former) = revision.filter(|_| !has_ended)
            && let Some(until_ms) = former.until_ms
        {
            former.caveat().into_iter().for_each(remark);
            self.departed.insert(name.to_owned(), until_ms);
            // Its root keys could otherwise give it new keys for ever.
            is_retired |= trusted.as_ref().is_some_and(|last| {
                d.revision > last.revision || d.ca_pem != last.ca_pem || d.period != last.period
            });
        }
        match trusted {
            Some(own) if own.claims_to_succeed(&d) => {
                is_retired = true;
            }
            Some(own) if own.identity_key != d.identity_key || own.role != d.role => {
                let (found, trusted) = (d.fingerprint(), own.fingerprint());
                let what = format!("its fingerprint is {found}, but the trusted one is {trusted}");
                self.impostors.push(Finding::new(Code::IdentityOther, name, Vec::new(), what));
            }
            Some(_) => {}
            None if has_ended => {}
            None => {
                self.to_compare.insert(name.to_owned(), d.fingerprint());
                self.doubts.extend(known.map(|_| (name.to_owned(), Doubt::Unknown)));
            }
        }
        self.doubts.extend(is_retired.then(|| (name.to_owned(), Doubt::Retired)));
        self.parties.push(party(&d)?);
        if d.role == ClusterRole::Home {
            self.homes.insert(HomeId::new(name).map_err(unusable)?, d);
        } else {
            self.custodians.push(d);
        }
        Ok(())
    }

    pub fn file(&self, name: &str) -> Result<Vec<u8>, Failure> {
        let bytes = self.read(name).map_err(unusable)?;
        bytes.ok_or_else(|| unusable(format!("{name} is missing")))
    }

    /// Reads the log policy at `path`. The default requires most of the other present custodians.
    fn log_policy(&self, path: Option<&Path>) -> Result<TlogPolicy, Failure> {
        let described = self.custodians.iter().map(|d| (d, d.keys()));
        let logs = Logs::described(self.about.deployment, described);
        let logs = logs.without(&self.about.ended);
        logs.policy(path, logs.majority())
    }

    /// Runs the audit, with the log policy file `policy` and statistics for `period`.
    pub fn examine(&self, policy: Option<&Path>, period: Period) -> Result<Audit, Failure> {
        let audit = self.examine_files(policy, period)?;
        let doubts = self.doubts(&audit);
        Ok(with_doubts(audit, doubts))
    }

    /// Lists what keeps this verifier from relying on the signatures in the files today.
    pub fn doubts(&self, audit: &Audit) -> Vec<Inconclusive> {
        // If these dates differ much, the audit is inconclusive anyway.
        let (mut all, date_ms) = (self.doubts.clone(), audit.date.ms.min(self.about.made_ms));
        let late = self.departed.iter().filter(|(_, until_ms)| date_ms >= **until_ms);
        all.extend(late.map(|(name, _)| (name.clone(), Doubt::Retired)));
        // Former companies cannot sign again.
        let is_former = |name: &str| {
            let mut homes = audit.homes.iter();
            self.about.has_ended(name)
                || homes.any(|(id, home)| id.as_str() == name && home.until_ms.is_some())
        };
        all.retain(|(name, doubt)| *doubt == Doubt::Unknown || !is_former(name));
        all.iter().map(|(name, doubt)| doubt.about(name)).collect()
    }

    /// Lists the doubts that any verifier could have, in the order of [`Self::doubts`].
    pub fn possible_doubts(&self) -> Vec<Inconclusive> {
        let about = |party: &Party| [Doubt::Unknown, Doubt::Retired].map(|d| d.about(&party.name));
        self.parties.iter().flat_map(about).collect()
    }

    /// Like [`Self::examine`], without the [doubts](Self::doubts).
    pub fn examine_files(&self, policy: Option<&Path>, period: Period) -> Result<Audit, Failure> {
        let policy = self.log_policy(policy)?;
        let mut results = Vec::new();
        for home in &self.homes {
            results.extend(results::read(self, home, self.known.as_ref())?);
        }
        let request = AuditRequest { results: Some(&results), ..self.request(&policy, period) };
        let (mut out, changes) = examine_after(&request, self.saved_logs()).map_err(unusable)?;
        self.saved.as_ref().map(|saved| saved.store(changes)).transpose()?;
        out.findings.splice(0..0, self.impostors.iter().cloned());
        quorate_net::failpoint!("audit::findings", |_| Ok(Audit {
            findings: Vec::new(),
            ..out.clone()
        }));
        Ok(out)
    }

    fn request<'a>(&'a self, trust: &'a TlogPolicy, period: Period) -> AuditRequest<'a> {
        let (parties, registers) = (&self.parties, &self.registers);
        // Only a simulation's own thread sees its clock and disks.
        let cores = std::thread::available_parallelism().ok();
        let threads =
            cores.filter(|_| quorate_platform::simulator().is_none()).map_or(1, usize::from);
        AuditRequest { files: self, parties, trust, results: None, registers, period, threads }
    }

    fn saved_logs(&self) -> SavedLogs {
        let logs = self.custodians.iter().filter_map(|d| d.custodian());
        self.saved.as_ref().map(|saved| saved.load(logs)).unwrap_or_default()
    }

    /// Lists the keys that custodians hold shares of, according to their logs.
    pub fn held_keys(&self, policy: Option<&Path>) -> Result<Vec<HeldKey>, Failure> {
        let policy = self.log_policy(policy)?;
        held_keys(&self.request(&policy, Period::ALL), self.saved_logs()).map_err(unusable)
    }

    /// Returns the policies that a home reported, if any.
    pub fn policies(&self, home: &HomeId) -> Result<Vec<Policy>, Failure> {
        let home: Option<HomePolicies> =
            read_json(self, &home_file(home, HOME_POLICIES)).map_err(unusable)?;
        home.iter().flat_map(|h| &h.policies).map(|p| p.decode().map_err(unusable)).collect()
    }
}
