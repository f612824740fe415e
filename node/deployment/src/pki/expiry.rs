//! Credentials that expire, and the warnings about them.

use super::descriptor::Descriptor;
use super::files;
use super::person::Person;
use super::rotate::CertSource;
use super::trust::TrustStore;
use super::trust::bundle::ACCEPTED_FILE;
use quorate_core::types::WallMs;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::Deserialize;
use std::path::Path;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

pub const DAY_MS: u64 = 86_400_000;
/// The notice for a credential that one person can renew.
pub const NOTICE_DAYS: u64 = 14;

/// A kind of credential. Its name is the label of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum CredentialKind {
    Person,
    /// A root certificate. No issuing certificate outlasts it.
    Ca,
    /// A node's issuing key.
    Issuer,
    /// A custodian's log and witness keys.
    Period,
    Authority,
    Auditor,
    Service,
    /// A certificate of a public CA, which no node can renew.
    Web,
}

impl CredentialKind {
    /// The notice is longer where a renewal needs every node, or every company.
    fn notice_days(self) -> u64 {
        match self {
            Self::Ca => 180,
            Self::Issuer | Self::Period => 60,
            Self::Person | Self::Authority | Self::Auditor | Self::Service | Self::Web => {
                NOTICE_DAYS
            }
        }
    }
}

/// The end of one credential.
#[derive(Clone, Debug)]
pub struct CredentialExpiry {
    pub kind: CredentialKind,
    /// Names the credential: "the CA of ch".
    pub subject: String,
    pub expires_ms: WallMs,
    /// Says how to renew it.
    pub remedy: String,
}

impl CredentialExpiry {
    pub fn of_person(cluster: &str, person: &Person) -> Self {
        let name = &person.name;
        Self {
            kind: CredentialKind::Person,
            subject: format!("the operator certificate of {name} at {cluster}"),
            expires_ms: person.expires_ms,
            remedy: format!(
                "run `quorate --deployment DIR person renew {name}`, where DIR has the root key of {cluster}"
            ),
        }
    }

    pub fn has_passed(&self, now_ms: WallMs) -> bool {
        self.expires_ms < now_ms
    }

    /// Says when the credential expires or expired.
    pub fn describe(&self, now_ms: WallMs) -> String {
        let verb = if self.has_passed(now_ms) { "expired" } else { "expires" };
        format!("{} {verb} at {}", self.subject, format_time(self.expires_ms))
    }

    /// Returns a warning once the notice period has begun.
    pub fn warning(&self, now_ms: WallMs) -> Option<String> {
        let is_due = self.expires_ms.saturating_sub(now_ms) < self.kind.notice_days() * DAY_MS;
        is_due.then(|| format!("{}; {}", self.describe(now_ms), self.remedy))
    }
}

fn format_time(ms: WallMs) -> String {
    match ASN1Time::from_timestamp((ms / 1000).cast_signed()).map(|at| at.to_datetime()) {
        Ok(at) => format!("{} {:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second()),
        Err(_) => format!("Unix time {ms} ms"),
    }
}

/// Returns the end of each certificate in a PEM file.
fn ends_ms(pem: &[u8]) -> impl Iterator<Item = WallMs> {
    CertificateDer::pem_slice_iter(pem).map_while(Result::ok).filter_map(|der| {
        let end_s = X509Certificate::from_der(&der).ok()?.1.validity().not_after.timestamp();
        Some(u64::try_from(end_s).ok()?.saturating_mul(1000))
    })
}

/// Lists a company's CA, a custodian's key period, and an authority's statement key.
///
/// An authority's client certificate is issued with its statement key, and lasts as long.
pub fn of_company(company: &Descriptor) -> Vec<CredentialExpiry> {
    let name = &company.id;
    let ca = ends_ms(company.ca_pem.as_bytes()).max().map(|expires_ms| CredentialExpiry {
        kind: CredentialKind::Ca,
        subject: format!("the CA of {name}"),
        expires_ms,
        remedy: format!("{name} must replace it (docs/operations/nodes.md#replace-the-ca)"),
    });
    let key = company.statement_keys.last().map(|key| CredentialExpiry {
        kind: CredentialKind::Authority,
        subject: format!("the statement key of authority {name} (with its client certificate)"),
        expires_ms: key.not_after_ms,
        remedy: format!("{name} must run `quorate --deployment DIR identity rotate`"),
    });
    let period = company.newest_period().map(|period| CredentialExpiry {
        kind: CredentialKind::Period,
        subject: format!("key period {} of {name}", period.number),
        expires_ms: period.until_ms,
        remedy: format!("{name} must renew its keys (docs/operations/keys.md)"),
    });
    ca.into_iter().chain(period).chain(key).collect()
}

/// Describes the issuing key of a node's peer certificate.
pub fn of_issuer(source: &CertSource) -> Option<CredentialExpiry> {
    let end = super::ca::not_after_der(source.certified().cert.get(1)?).ok()?;
    Some(CredentialExpiry {
        kind: CredentialKind::Issuer,
        subject: format!("the issuing key of {}", source.identity()),
        expires_ms: end.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs().saturating_mul(1000),
        remedy: "give each node a new one (docs/operations/keys.md)".into(),
    })
}

/// Describes the certificate in use, if a public CA has issued it.
pub fn of_public_certificate(source: &CertSource) -> Option<CredentialExpiry> {
    let end = source.ends().duration_since(std::time::UNIX_EPOCH).ok()?;
    source.is_public().then(|| CredentialExpiry {
        kind: CredentialKind::Web,
        subject: format!("the {} certificate of this node", source.label()),
        expires_ms: end.as_secs().saturating_mul(1000),
        remedy: "renew it at its CA and replace its files (docs/operations/network.md)".into(),
    })
}

/// Lists the credentials in a node's trust directory.
pub fn of_node(trust: &TrustStore, trust_dir: &Path) -> Vec<CredentialExpiry> {
    let own = trust.newest_own();
    let mut all: Vec<_> =
        trust.entries().values().flat_map(|e| of_company(&e.descriptor)).collect();
    let mut people = listed_people(trust_dir).unwrap_or_default();
    people.retain(|person| !own.revoked_people.contains(&person.number));
    all.extend(people.iter().map(|person| CredentialExpiry::of_person(&own.id, person)));
    all
}

/// Skips the bundle's signatures, which cost too much for each scrape. This list grants nothing.
fn listed_people(trust_dir: &Path) -> Option<Vec<Person>> {
    #[derive(Deserialize)]
    struct UnverifiedBundle {
        bundle: PeopleList,
    }
    #[derive(Deserialize)]
    struct PeopleList {
        people: Vec<Person>,
    }
    let json = files::read(&trust_dir.join(ACCEPTED_FILE)).ok()?;
    Some(serde_json::from_slice::<UnverifiedBundle>(&json).ok()?.bundle.people)
}

#[cfg(test)]
mod tests {
    use super::CredentialKind::*;
    use super::*;
    use crate::config::ClusterRole;
    use crate::pki::testkit::{certs, entity, trust};

    #[test]
    fn each_credential_in_the_files_of_a_node_is_announced_before_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let mut ch = entity(dir.path(), ClusterRole::Custodian, "ch", 1);
        let authority = entity(dir.path(), ClusterRole::Authority, "id", 0);
        let trust_dir = ch.dir.join("trust");
        let mut all = of_node(&trust(&ch, &[&authority]), &trust_dir);
        all.extend(of_issuer(&certs(&ch, 1)));
        let kinds: Vec<_> = all.iter().map(|one| one.kind).collect();
        assert_eq!(kinds, [Ca, Period, Ca, Authority, Person, Issuer]);
        for one in &all {
            assert_eq!(one.warning(quorate_platform::now_ms()), None);
            assert!(one.warning(one.expires_ms - 13 * DAY_MS).unwrap().contains("expires at 2"));
            assert!(one.warning(one.expires_ms + 1).unwrap().contains("expired at 2"));
        }
        let chain = files::read(&ch.node_dir(1).join("node.crt")).unwrap();
        assert!(ends_ms(&chain).nth(1) >= Some(all[5].expires_ms));
        let client = files::read(&authority.dir.join("authority.crt")).unwrap();
        assert!(ends_ms(&client).next() >= Some(all[3].expires_ms));

        ch.revoke_person(&ch.local_operator().unwrap()).unwrap();
        assert!(of_node(&trust(&ch, &[]), &trust_dir).iter().all(|c| c.kind != Person));
        assert_eq!(format_time(951_827_696_000), "2000-02-29 12:34:56Z");
    }
}
