//! From files to conclusions: whose descriptors are believed, which log policy
//! counts, and what the engine then says.

use super::files::Given;
use super::results;
use quorate_client::deployment::read_limited;
use quorate_client::exit::{Exit, Failure};
use quorate_core::policy::Policy;
use quorate_core::types::CustodianId;
use quorate_log::publish::{TlogPolicy, log_vkey, witness_vkey};
use quorate_net::config::ClusterRole;
use quorate_net::pki::{Descriptor, TrustStore, ca};
use quorate_review::{
    ABOUT, About, Asked, Code, Examined, Files, Finding, HOME_POLICIES, HeldKey, HomePolicies,
    Party, Period, PolicyLine, ResultPart, descriptor_file, examine, held_keys,
};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

pub struct Case {
    given: Given,
    pub about: About,
    pub parties: Vec<Party>,
    /// What people compare, by name; empty where everybody was known here before.
    pub to_compare: BTreeMap<String, String>,
    impostors: Vec<Finding>,
    home: Option<Descriptor>,
    /// Files that stand over those given.
    more: BTreeMap<String, Vec<u8>>,
}

impl Files for Case {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match self.more.get(name) {
            Some(bytes) => Ok(Some(bytes.clone())),
            None => self.given.read(name),
        }
    }
}

fn unusable(what: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Failed,
        "bundle",
        format!("not the files of an audit: {what}"),
        "make them with `quorate audit export`",
    )
}

/// What a descriptor says of a cluster.
pub fn party(d: &Descriptor) -> Result<Party, Failure> {
    Ok(Party {
        name: d.id.clone(),
        home: d.role == ClusterRole::Home,
        jurisdiction: d.jurisdiction.clone(),
        entity: d.legal_entity.clone(),
        provider: d.provider.clone(),
        network: d.network.clone(),
        ca: ca::public_keys(&d.ca_pem).map_err(unusable)?,
        identity: d.identity_hash(),
        log: d.log_key.map(|k| k.0),
        witness: d.witness_key.map(|k| k.0),
    })
}

impl Case {
    /// Opens a directory or a bundle. Descriptors that are trusted here already decide who is who.
    pub fn open(path: &Path, known: Option<&Arc<TrustStore>>) -> Result<Self, Failure> {
        let given = Given::open(path)?;
        let about = given.read(ABOUT).map_err(unusable)?;
        let about = about.ok_or_else(|| unusable("there is no about.json"))?;
        let about: About = serde_json::from_slice(&about).map_err(unusable)?;
        // Another deployment's descriptors say nothing here.
        let known = known.filter(|k| k.own().deployment == about.deployment);
        let mut out = Self {
            given,
            parties: Vec::new(),
            to_compare: BTreeMap::new(),
            impostors: Vec::new(),
            home: None,
            more: BTreeMap::new(),
            about,
        };
        for name in out.about.parties.clone() {
            out.party(&name, known)?;
        }
        Ok(out)
    }

    fn party(&mut self, name: &str, known: Option<&Arc<TrustStore>>) -> Result<(), Failure> {
        let file = descriptor_file(name);
        let text = self.given.read(&file).map_err(unusable)?;
        let text = text.ok_or_else(|| unusable(format!("{file} is missing")))?;
        let d = Descriptor::from_json(&text, Path::new(&file)).map_err(unusable)?;
        if d.id != name || d.deployment != self.about.deployment {
            return Err(unusable(format!("{file} is of {} in {}", d.id, d.deployment)));
        }
        match known.and_then(|k| k.get(name)) {
            Some(own) if own.identity_key != d.identity_key || own.role != d.role => {
                let what = format!(
                    "its descriptor has the fingerprint {}, the one trusted here {}",
                    d.fingerprint(),
                    own.fingerprint()
                );
                let found = Finding::new(Code::IdentityOther, name, Vec::new(), what);
                self.impostors.push(found);
            }
            Some(_) => {}
            None => drop(self.to_compare.insert(name.to_owned(), d.fingerprint())),
        }
        self.parties.push(party(&d)?);
        if d.role == ClusterRole::Home {
            self.home = Some(d);
        }
        Ok(())
    }

    /// The same with another file, for this audit alone.
    #[must_use]
    pub fn with(mut self, name: &str, bytes: Vec<u8>) -> Self {
        self.more.insert(name.to_owned(), bytes);
        self
    }

    /// The bundle's hash; a directory has none.
    pub fn id(&self) -> Option<String> {
        self.given.id()
    }

    /// One of its files, such as a checkpoint.
    pub fn file(&self, name: &str) -> Result<Vec<u8>, Failure> {
        let bytes = self.given.read(name).map_err(unusable)?;
        bytes.ok_or_else(|| unusable(format!("{name} is missing")))
    }

    /// The log policy in `path`; else one that believes each custodian's own signature.
    pub fn log_policy(&self, path: Option<&Path>) -> Result<TlogPolicy, Failure> {
        let text = match path {
            Some(path) => read_limited(path).map_err(|e| Failure::file("read", path, &e))?,
            None => self.own_policy().into_bytes(),
        };
        TlogPolicy::parse(&text)
            .map_err(|e| Failure::usage(e.to_string(), "correct the log policy file"))
    }

    fn own_policy(&self) -> String {
        let mut out = String::new();
        let d = &self.about.deployment;
        for party in &self.parties {
            let (Ok(id), Some(log)) = (CustodianId::new(&party.name), party.log) else {
                continue;
            };
            let _ = writeln!(out, "log {}", log_vkey(d, &id, log));
            if let Some(key) = party.witness {
                let _ = writeln!(out, "witness {id} {}", witness_vkey(d, &id, key));
            }
        }
        out + "quorum none\n"
    }

    /// Audits, with figures of `period`.
    pub fn examine(&self, policy: &TlogPolicy, period: Period) -> Result<Examined, Failure> {
        let (parts, register) = match &self.home {
            Some(home) => {
                (results::read(&self.given, home)?, results::register(&self.given, home)?)
            }
            None => (None, None),
        };
        let mut asked = self.asked(policy, parts.as_deref(), period);
        asked.register = register.as_deref();
        let mut out = examine(&asked).map_err(unusable)?;
        out.findings.splice(0..0, self.impostors.iter().cloned());
        Ok(out)
    }

    fn asked<'a>(
        &'a self,
        trust: &'a TlogPolicy,
        results: Option<&'a [ResultPart]>,
        period: Period,
    ) -> Asked<'a> {
        Asked { files: self, parties: &self.parties, trust, results, register: None, period }
    }

    /// Every key of which some custodian should have a share, by its own log.
    pub fn held_keys(&self, policy: &TlogPolicy) -> Result<Vec<HeldKey>, Failure> {
        held_keys(&self.asked(policy, None, Period::ALL)).map_err(unusable)
    }

    /// The policies that the home deals under, as far as it said.
    pub fn policies(&self) -> Result<Vec<Policy>, Failure> {
        let Some(bytes) = self.read(HOME_POLICIES).map_err(unusable)? else {
            return Ok(Vec::new());
        };
        let told: HomePolicies = serde_json::from_slice(&bytes).map_err(unusable)?;
        let one = |line: &PolicyLine| {
            let bytes = hex::decode(&line.canonical).map_err(unusable)?;
            Policy::from_canonical(&bytes).map_err(unusable)
        };
        told.policies.iter().map(one).collect()
    }
}
