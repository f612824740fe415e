//! Verifies the homes' signatures on the manifests of disclosure results.

use super::files::{Dir, to_json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_authz::periods::KeyStanding;
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::HomeId;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::attest::{Attestation, attested_by};
use quorate_deployment::pki::{Descriptor, TrustStore};
use quorate_protocol::api::disclosure::objects::ObjectsManifest;
use quorate_protocol::api::disclosure::{Manifest, SignedBy, SignedPart, signed_bytes};
use quorate_protocol::code::ErrorCode;
use quorate_review::{Files, ResultPart, Volume, home_file, read_json};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

const PARTS_MAX: usize = 100_000;

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SignedManifest {
    manifest: String,
    certificate: String,
    signature: String,
}

pub(super) fn name(home: &HomeId, n: usize) -> String {
    home_file(home, &format!("results/{n:06}.json"))
}

fn wrong(n: usize, why: impl std::fmt::Display) -> Failure {
    let what = format!("part {n} of the orders' results is invalid: {why}");
    let next = "use the unchanged directory that `quorate order execute` wrote";
    Failure::new(Exit::Failed, ErrorCode::Result, what, next)
}

fn manifests(files: &dyn Files, home: &HomeId) -> Result<Vec<SignedManifest>, Failure> {
    let file = |n| read_json(files, &name(home, n)).map_err(|e| wrong(n, e)).transpose();
    (0..PARTS_MAX).map_while(file).collect()
}

/// Verifies the manifests of results, and adds them to those in `dir`. No record is copied.
pub fn add(from: &[std::path::PathBuf], dir: &Dir, trust: &TrustStore) -> Result<(), Failure> {
    let homes: Vec<_> = from.iter().map(|path| home_of(path, trust)).collect::<Result<_, _>>()?;
    for (result, (id, home)) in from.iter().zip(homes) {
        let mut manifests = manifests(dir, &id)?;
        for kind in ["part", "objects"] {
            let parts = (1..PARTS_MAX).map(|n| result.join(format!("{kind}-{n:06}.json")));
            for path in parts.take_while(|path| path.exists()) {
                let SignedPart { part, certificate, signature } = load(&path, manifests.len())?;
                signed_by(&home, &part.manifest, (&certificate, &signature))
                    .map_err(|e| wrong(manifests.len(), e))?;
                let signed = SignedManifest { manifest: part.manifest, certificate, signature };
                if !manifests.contains(&signed) {
                    dir.replace(&name(&id, manifests.len()), &to_json(&signed)?)?;
                    manifests.push(signed);
                }
            }
        }
    }
    Ok(())
}

fn load(path: &Path, n: usize) -> Result<SignedPart, Failure> {
    let bytes = std::fs::read(path).map_err(|e| Failure::file("read", path, &e))?;
    serde_json::from_slice(&bytes).map_err(|e| wrong(n, e))
}

/// Reads and verifies the manifests of one home.
pub fn read(
    files: &dyn Files,
    (id, home): (&HomeId, &Descriptor),
) -> Result<Vec<ResultPart>, Failure> {
    let mut out = Vec::new();
    for (n, signed) in manifests(files, id)?.into_iter().enumerate() {
        out.extend(part(home, n, &signed)?);
    }
    Ok(out)
}

/// Verifies that a node of the home signed a manifest, with a certificate valid at that time.
pub fn signed_by(
    home: &Descriptor,
    manifest: &str,
    (certificate, signature): (&str, &str),
) -> Result<(SignedBy, KeyStanding), String> {
    let by: SignedBy =
        serde_json::from_str(manifest).map_err(|e| format!("the manifest cannot be read: {e}"))?;
    let bytes = signed_bytes(&home.deployment, manifest);
    let (who, standing) = node_of(home, by.made_ms, &bytes, (certificate, signature))?;
    if who != by.home.as_str() {
        return Err(format!("a node of {who} signed for home {}", by.home));
    }
    Ok((by, standing))
}

/// Verifies a node's signature as of `made_ms`, and returns the name of its cluster.
pub(super) fn node_of(
    home: &Descriptor,
    made_ms: u64,
    bytes: &[u8],
    (certificate, signature): (&str, &str),
) -> Result<(String, KeyStanding), String> {
    let decoded = |text: &str| STANDARD.decode(text).map_err(|e| e.to_string());
    let attestation =
        Attestation { certificate: decoded(certificate)?, signature: decoded(signature)? };
    let who = attested_by(home, made_ms, bytes, &attestation);
    who.map(|(who, standing)| (who.cluster, standing)).map_err(|e| e.to_string())
}

/// `None` for the part that only lists chats.
fn part(
    home: &Descriptor,
    n: usize,
    signed: &SignedManifest,
) -> Result<Option<ResultPart>, Failure> {
    let by = (signed.certificate.as_str(), signed.signature.as_str());
    // An old order cannot be executed again. The audit compares the part with the logs instead.
    let (SignedBy { home, .. }, _) =
        signed_by(home, &signed.manifest, by).map_err(|e| wrong(n, e))?;
    let one = |bytes| Volume { records: 1, bytes };
    let json = &signed.manifest;
    let (order, made_ms, volumes, opened) =
        if let Ok(m) = serde_json::from_str::<ObjectsManifest>(json) {
            let sizes = m.objects.iter().map(|o| ("files", one(Some(o.length))));
            (m.order, m.made_ms, Volume::totals(sizes), m.opened)
        } else if let Ok(m) = serde_json::from_str::<Manifest>(json) {
            // Message 0 is the chat's own description.
            let category = |message| if message == 0 { "chat profiles" } else { "messages" };
            let sizes = m.records.iter().map(|r| (category(r.message), one(r.bytes)));
            (m.order, m.made_ms, Volume::totals(sizes), m.opened)
        } else {
            return Ok(None);
        };
    let keys = opened.iter().map(|epoch| epoch.key).collect();
    let releases = opened.into_iter().flat_map(|epoch| epoch.releases).collect();
    Ok(Some(ResultPart { home, order, made_ms, volumes, keys, releases }))
}

/// Returns the trusted home that the result in `path` claims to be from. It verifies no signature.
pub fn home_of(path: &Path, trust: &TrustStore) -> Result<(HomeId, Arc<Descriptor>), Failure> {
    let (first, shown) = (path.join("part-000001.json"), path.display());
    if !first.exists() {
        let what = format!("{shown} holds no result of an order, or its first part is missing");
        return Err(Failure::usage(what, "name a directory that `quorate order execute` wrote"));
    }
    let by: SignedBy =
        serde_json::from_str(&load(&first, 1)?.part.manifest).map_err(|e| wrong(1, e))?;
    let home = trust.get(by.home.as_str()).filter(|d| d.role == ClusterRole::Home);
    let home = home.ok_or_else(|| {
        let what = format!("{shown} is from home {}, whose descriptor is not here", by.home);
        Failure::usage(
            what,
            "compare its fingerprint with its owner, and put it into the trust directory",
        )
    })?;
    Ok((by.home, home))
}
