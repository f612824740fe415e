//! Opens an audit's files, verifies the descriptors in them, and runs the audit.

use super::logs::{Logs, keys_today};
use super::{files, journal, results};
use quorate_client::exit::{Exit, Failure};
use quorate_core::policy::Policy;
use quorate_core::types::HomeId;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::{Descriptor, TrustStore, ca};
use quorate_log::publish::TlogPolicy;
use quorate_protocol::api::register::RegisterEntry;
use quorate_protocol::code::ErrorCode;
use quorate_review::{
    ABOUT, Audit, AuditInfo, AuditRequest, Check, Code, DESCRIPTOR_NEXT, Files, Finding,
    HOME_POLICIES, HeldKey, HomePolicies, Inconclusive, Party, Period, descriptor_file, examine,
    held_keys, home_file, read_json,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// What an audit says about a company whose keys were retired after the files were fetched.
pub const RETIRED: &str =
    "its keys in these files are retired, so their thief could have forged the files";

/// Returns the audit as it was while its keys were present, to compare it with a text of then.
pub fn before_retirement(mut audit: Audit) -> Audit {
    audit.inconclusive.retain(|gap| gap.what != RETIRED);
    audit
}

pub struct Case {
    files: Box<dyn Files + Send + Sync>,
    /// The bundle's hash. A directory has none.
    pub id: Option<String>,
    pub about: AuditInfo,
    pub parties: Vec<Party>,
    /// Fingerprints of descriptors that are not trusted locally, for manual comparison.
    pub to_compare: BTreeMap<String, String>,
    impostors: Vec<Finding>,
    /// The companies for which [`RETIRED`] holds.
    retired: Vec<String>,
    homes: BTreeMap<HomeId, Descriptor>,
    /// The registers that are here, and that their homes signed.
    registers: BTreeMap<HomeId, Vec<RegisterEntry>>,
    pub custodians: Vec<Descriptor>,
    /// In-memory files that take precedence over `files`.
    pub overrides: BTreeMap<String, Vec<u8>>,
}

impl Files for Case {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match self.overrides.get(name) {
            Some(bytes) => Ok(Some(bytes.clone())),
            None => self.files.read(name),
        }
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
        allows_key_file: d.allows_key_file(),
        ca: ca::public_keys(&d.ca_pem).map_err(unusable)?,
        identity: d.lasting_id(),
        identity_key: d.identity_key,
        keys: d.keys(),
    })
}

impl Case {
    /// Opens a directory or a bundle, and compares its descriptors with the `known` ones.
    pub fn open(path: &Path, known: Option<&Arc<TrustStore>>) -> Result<Self, Failure> {
        let (files, id) = files::open(path)?;
        let about = read_json(&*files, ABOUT).map_err(unusable)?;
        let about: AuditInfo = about.ok_or_else(|| match id {
            Some(_) => unusable("there is no about.json"),
            None => no_audit(path),
        })?;
        let known = known.filter(|k| k.own().deployment == about.deployment);
        let mut out = Self {
            files,
            id,
            parties: Vec::new(),
            to_compare: BTreeMap::new(),
            impostors: Vec::new(),
            retired: Vec::new(),
            homes: BTreeMap::new(),
            registers: BTreeMap::new(),
            custodians: Vec::new(),
            overrides: BTreeMap::new(),
            about,
        };
        for name in out.about.parties.clone() {
            out.party(&name, known)?;
        }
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

    fn lacks_descriptor(&mut self, check: Check, name: &str, what: &str) {
        self.about.missing.push(Inconclusive::new(check, name, what, DESCRIPTOR_NEXT));
    }

    fn party(&mut self, name: &str, known: Option<&Arc<TrustStore>>) -> Result<(), Failure> {
        let file = descriptor_file(name);
        let Some(bytes) = self.read(&file).map_err(unusable)? else {
            self.lacks_descriptor(Check::Logs, name, "its descriptor is not here");
            return Ok(());
        };
        let d = Descriptor::from_json(&bytes, Path::new(&file)).map_err(unusable)?;
        if d.id != name || d.deployment != self.about.deployment {
            return Err(unusable(format!("{file} describes {} in {}", d.id, d.deployment)));
        }
        let trusted = known.and_then(|k| k.get(name));
        let mut is_retired = match d.role {
            ClusterRole::Home => {
                let id = HomeId::new(name).map_err(unusable)?;
                let mut both = trusted.as_deref().into_iter().chain([&d]);
                both.any(|home| {
                    let has_new_ca = home.revision > d.revision && home.ca_pem != d.ca_pem;
                    has_new_ca || journal::is_kept_retired(&*self.files, &id, home)
                })
            }
            _ => keys_today(&d, known.map(Arc::as_ref)).present.is_none(),
        };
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
            // The audit compares its identity key with the charter's revisions in the logs.
            None if d.role == ClusterRole::Custodian && self.about.has_ended(name) => {}
            None => {
                self.to_compare.insert(name.to_owned(), d.fingerprint());
                // Invented custodians could supply a majority of cosignatures.
                if known.is_some() {
                    self.lacks_descriptor(
                        Check::Cosignatures,
                        name,
                        "it is not in your trust directory",
                    );
                }
            }
        }
        self.retired.extend(is_retired.then(|| name.to_owned()));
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
        let policy = self.log_policy(policy)?;
        let mut results = Vec::new();
        for home in &self.homes {
            results.extend(results::read(self, home)?);
        }
        let request = AuditRequest { results: Some(&results), ..self.request(&policy, period) };
        let mut out = examine(&request).map_err(unusable)?;
        out.findings.splice(0..0, self.impostors.iter().cloned());
        // Former companies cannot sign again.
        for name in self.retired.iter().filter(|name| !self.about.has_ended(name)) {
            if !out.homes.iter().any(|(id, home)| id.as_str() == name && home.until_ms.is_some()) {
                let next = "check this machine's clock, and run `quorate audit run` with a new journal once the company has new keys; for a bundle, ask its author for a new one";
                out.inconclusive.push(Inconclusive::new(Check::Date, name, RETIRED, next));
            }
        }
        quorate_net::failpoint!("audit::findings", |_| Ok(Audit {
            findings: Vec::new(),
            ..out.clone()
        }));
        Ok(out)
    }

    fn request<'a>(&'a self, trust: &'a TlogPolicy, period: Period) -> AuditRequest<'a> {
        let (parties, registers) = (&self.parties, &self.registers);
        AuditRequest { files: self, parties, trust, results: None, registers, period }
    }

    /// Lists the keys that custodians hold shares of, according to their logs.
    pub fn held_keys(&self, policy: Option<&Path>) -> Result<Vec<HeldKey>, Failure> {
        held_keys(&self.request(&self.log_policy(policy)?, Period::ALL)).map_err(unusable)
    }

    /// Returns the policies that a home reported, if any.
    pub fn policies(&self, home: &HomeId) -> Result<Vec<Policy>, Failure> {
        let home: Option<HomePolicies> =
            read_json(self, &home_file(home, HOME_POLICIES)).map_err(unusable)?;
        home.iter().flat_map(|h| &h.policies).map(|p| p.decode().map_err(unusable)).collect()
    }
}
