//! The addresses and verification keys of the custodians' logs, and log policies.

use quorate_authz::periods::{CustodianKeys, KeyPeriod};
use quorate_client::accounts::trust;
use quorate_client::deployment::Deployment;
use quorate_client::exit::Failure;
use quorate_client::small_file::read_limited;
use quorate_core::types::{CustodianId, DeploymentId, WallMs};
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::trust::updates::check_update;
use quorate_deployment::pki::{Descriptor, TrustStore};
use quorate_log::publish::{TlogPolicy, TrustError, VerifierKey, log_vkey, witness_vkey};
use quorate_review::LogKeys;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

/// The advice for a signature by an unknown key.
pub const RENEWED_NEXT: &str = "if a custodian has renewed its keys, put its newest descriptor into the trust directory, and write any log policy again";

/// Returns the current time and the allowed skew, for [`TlogPolicy::verify`].
pub fn clock() -> Option<(u64, u64)> {
    Some((quorate_client::now_ms() / 1000, quorate_review::AHEAD_S_MAX))
}

/// Returns the failure to report if a checkpoint was refused for a reason that accuses nobody.
pub fn undecided(error: &TrustError) -> Option<Failure> {
    if *error == TrustError::Retired {
        let next =
            "check this machine's clock, and fetch it again once the custodians have new keys";
        return Some(Failure::usage(format!("could not tell: {error}"), next));
    }
    let TrustError::Future { witness, ahead_s } = error else { return None };
    let by = quorate_review::span(ahead_s.saturating_mul(1000));
    let what = format!("could not tell: your clock differs from that of {witness} by {by}");
    Some(Failure::usage(what, "set this machine's clock, or tell that custodian's operators"))
}

/// Applies each of `later` in turn that a node would accept as an update of `known`.
pub fn newest<'a>(known: &'a Descriptor, later: &'a [Descriptor]) -> &'a Descriptor {
    later.iter().fold(known, |last, new| if check_update(last, new).is_ok() { new } else { last })
}

/// Returns a descriptor's keys. Its period is retired if `now_ms` or `known` says so.
pub fn keys_at(d: &Descriptor, known: Option<&TrustStore>, now_ms: WallMs) -> CustodianKeys {
    d.keys().at(now_ms).retire_if(|period| {
        let known = known.and_then(|store| store.keys_of(&period.custodian)).unwrap_or_default();
        // A descriptor as of a past date has the end that a later renewal gave the period.
        let is_present = known.present.as_ref().is_some_and(|own| {
            now_ms < own.until_ms && *own == KeyPeriod { until_ms: own.until_ms, ..period.clone() }
        });
        !is_present && known.all().any(|p| p.number >= period.number)
    })
}

pub fn read_policy(path: &Path) -> Result<TlogPolicy, Failure> {
    parse_policy(&read_limited(path).map_err(|e| Failure::file("read", path, &e))?)
}

pub fn parse_policy(text: &[u8]) -> Result<TlogPolicy, Failure> {
    TlogPolicy::parse(text).map_err(|e| Failure::usage(e.to_string(), "correct the log policy"))
}

#[derive(Clone, Debug)]
pub struct LogSource {
    pub custodian: CustodianId,
    /// `https://HOST:PORT` of each node's audit plane. Empty if none is configured.
    pub endpoints: Vec<String>,
    pub ca_pem: String,
    /// This key and `witness` are of the newest period, even if that is over.
    pub log: VerifierKey,
    pub witness: VerifierKey,
    pub log_keys: LogKeys,
    pub keys: CustodianKeys,
}

#[derive(Clone, Debug)]
pub struct Logs {
    pub deployment: DeploymentId,
    pub places: BTreeMap<CustodianId, LogSource>,
}

impl Logs {
    /// Takes keys from the trusted descriptors or their `later` revisions.
    ///
    /// The addresses come from `client.toml`.
    pub fn of(
        deployment: &Deployment,
        trust: Option<&Path>,
        later: &[Descriptor],
    ) -> Result<Self, Failure> {
        let store = deployment.trust(trust)?.ok_or_else(|| {
            Failure::usage("the custodians' descriptors are not known here", trust::TRUST_NEXT)
        })?;
        let custodians: Vec<_> = store.custodians().into_values().collect();
        let all = custodians.iter().map(|known| newest(known, later));
        let all = all.map(|d| (d, keys_at(d, Some(&*store), quorate_client::now_ms())));
        let mut out = Self::described(store.own().deployment, all);
        for (custodian, place) in &mut out.places {
            place.endpoints =
                deployment.file.audit.get(custodian.as_str()).cloned().unwrap_or_default();
        }
        Ok(out)
    }

    /// Lists the logs of these custodians, without addresses.
    pub fn described<'a>(
        id: DeploymentId,
        descriptors: impl Iterator<Item = (&'a Descriptor, CustodianKeys)>,
    ) -> Self {
        let mut places = BTreeMap::new();
        for (d, keys) in descriptors {
            let Some(period) = keys.all().next().cloned() else { continue };
            let custodian = period.custodian;
            let place = LogSource {
                log: log_vkey(&id, &custodian, period.log_key.0),
                witness: witness_vkey(&id, &custodian, period.witness_key.0),
                log_keys: LogKeys::new(&id, &custodian, &keys),
                keys,
                endpoints: Vec::new(),
                ca_pem: d.ca_pem.clone(),
                custodian: custodian.clone(),
            };
            places.insert(custodian, place);
        }
        Self { deployment: id, places }
    }

    /// Leaves out former custodians, as logs and as witnesses.
    #[must_use]
    pub fn without(mut self, ended: &BTreeSet<CustodianId>) -> Self {
        self.places.retain(|custodian, _| !ended.contains(custodian));
        self
    }

    /// Leaves out the custodians that a charter lacks, or has declared lost.
    #[must_use]
    pub fn working_under(mut self, charter: Option<&Charter>) -> Self {
        self.places.retain(|id, _| {
            charter.is_none_or(|c| c.members.contains_key(id.as_str()) && !c.lost.contains(id))
        });
        self
    }

    pub fn get(&self, name: &str) -> Result<&LogSource, Failure> {
        let found = self.places.values().find(|p| p.custodian.as_str() == name);
        found.ok_or_else(|| {
            let all: Vec<_> = self.places.keys().map(CustodianId::as_str).collect();
            Failure::usage(
                format!("no custodian {name:?} is known here"),
                format!("the custodians are: {}", all.join(", ")),
            )
        })
    }

    /// Reads the log policy at `path`. The default requires `quorum` cosignatures.
    pub fn policy(&self, path: Option<&Path>, quorum: usize) -> Result<TlogPolicy, Failure> {
        match path {
            Some(path) => read_policy(path),
            None => TlogPolicy::parse_self_declared(self.policy_text(quorum)?.as_bytes())
                .map_err(Failure::internal),
        }
    }

    /// Returns the quorum that custodians use themselves: more than half of the others.
    pub fn majority(&self) -> usize {
        match self.places.len().saturating_sub(1) {
            0 => 0,
            others => others / 2 + 1,
        }
    }

    /// Writes a C2SP tlog-policy that requires `quorum` cosignatures from other custodians.
    pub fn policy_text(&self, quorum: usize) -> Result<String, Failure> {
        let others = self.places.len().saturating_sub(1);
        if quorum > others {
            return Err(Failure::usage(
                format!("cannot require {quorum} cosignatures from {others} other custodians"),
                format!("choose 0 to {others}"),
            ));
        }
        let mut out = format!("# Logs of deployment {}\n", self.deployment);
        for place in self.places.values() {
            let url = place.endpoints.first().map_or("", String::as_str);
            let _ = writeln!(out, "{}", format!("log {} {url}", place.log).trim_end());
        }
        for place in self.places.values() {
            let _ = writeln!(out, "witness {} {}", place.custodian, place.witness);
        }
        for period in self.places.values().flat_map(|place| &place.keys.retired) {
            let log = log_vkey(&self.deployment, &period.custodian, period.log_key.0);
            let witness = witness_vkey(&self.deployment, &period.custodian, period.witness_key.0);
            let _ = writeln!(out, "# retired {log}\n# retired {witness}");
        }
        if quorum == 0 {
            out.push_str("quorum none\n");
            return Ok(out);
        }
        let names: Vec<_> = self.places.keys().map(CustodianId::as_str).collect();
        let _ = writeln!(out, "group custodians {quorum} {}", names.join(" "));
        out.push_str("quorum custodians\n");
        Ok(out)
    }
}
