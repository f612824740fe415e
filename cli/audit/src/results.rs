//! Verifies the homes' signatures on the manifests of disclosure results.

use super::files::{Dir, to_json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_authz::periods::KeyStanding;
use quorate_client::accounts::trust::unknown_signer;
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::{
    BlobId, ChatId, DeploymentId, HomeId, MessageId, OrderId, Revision, WallMs,
};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::Descriptor;
use quorate_deployment::pki::attest::{Attestation, attested_by, claimed_signer};
use quorate_deployment::pki::trust::revisions::{Revisions, Trusted};
use quorate_protocol::api::disclosure::gaps::Gaps;
use quorate_protocol::api::disclosure::objects::ObjectsManifest;
use quorate_protocol::api::disclosure::{Listing, Manifest, SignedBy, SignedPart, signed_bytes};
use quorate_protocol::code::ErrorCode;
use quorate_review::{Files, ResultPart, Volume, home_file, read_json};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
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
pub fn add(from: &[std::path::PathBuf], dir: &Dir, trust: &Revisions) -> Result<(), Failure> {
    let homes: Vec<_> =
        from.iter().map(|path| home_of(path, trust, 0)).collect::<Result<_, _>>()?;
    for (result, (id, home, _)) in from.iter().zip(homes) {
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

impl SignedManifest {
    /// Returns the home that it names, unless it differs from what that home's certificate signed.
    fn claimed_home(&self, deployment: &DeploymentId) -> Result<HomeId, String> {
        let by: SignedBy = serde_json::from_str(&self.manifest).map_err(|e| e.to_string())?;
        let bytes = signed_bytes(deployment, &self.manifest);
        let attestation = decode((&self.certificate, &self.signature))?;
        claimed_signer(by.home.as_str(), &bytes, &attestation).map_err(|e| e.to_string())?;
        Ok(by.home)
    }

    fn is_by(&self, home: &Descriptor) -> bool {
        signed_by(home, &self.manifest, (&self.certificate, &self.signature)).is_ok()
    }
}

/// Reads and verifies the manifests of one home. Older ones may be from a CA that it has replaced.
pub fn read(
    files: &dyn Files,
    (id, home): (&HomeId, &Descriptor),
    trust: Option<&Revisions>,
) -> Result<Vec<ResultPart>, Failure> {
    let revisions = trust.into_iter().flat_map(|trust| trust.since(0));
    let former = Vec::from_iter(revisions.filter_map(|trusted| trusted.store.get(id.as_str())));
    let mut all = manifests(files, id)?;
    for (n, signed) in all.iter().enumerate() {
        // An old order cannot be executed again, so retired keys count. The logs confirm the part.
        if !signed.is_by(home) && !former.iter().any(|home| signed.is_by(home)) {
            let claimed = signed.claimed_home(&home.deployment).map_err(|e| wrong(n, e))?;
            return Err(match claimed == *id {
                true => {
                    unknown_signer(format!("no known CA of {id} signed part {n} of its results"))
                }
                false => wrong(n, format!("it is from home {claimed}")),
            });
        }
    }
    all.sort_by_cached_key(|signed| {
        serde_json::from_str::<SignedBy>(&signed.manifest).ok().map(|by| by.made_ms)
    });
    let mut delivered = BTreeSet::new();
    Ok(all.iter().filter_map(|signed| part(id.clone(), &signed.manifest, &mut delivered)).collect())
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

fn decode((certificate, signature): (&str, &str)) -> Result<Attestation, String> {
    let decoded = |text: &str| STANDARD.decode(text).map_err(|e| e.to_string());
    Ok(Attestation { certificate: decoded(certificate)?, signature: decoded(signature)? })
}

/// Verifies a node's signature as of `made_ms`, and returns the name of its cluster.
pub(super) fn node_of(
    home: &Descriptor,
    made_ms: u64,
    bytes: &[u8],
    (certificate, signature): (&str, &str),
) -> Result<(String, KeyStanding), String> {
    let who = attested_by(home, made_ms, bytes, &decode((certificate, signature))?);
    who.map(|(who, standing)| (who.cluster, standing)).map_err(|e| e.to_string())
}

/// One thing that an order's recipient got.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Delivered {
    Record(MessageId, Revision),
    File(BlobId),
}

/// Reads a manifest, and counts what no earlier execution of its order has `delivered`.
fn part(
    home: HomeId,
    json: &str,
    delivered: &mut BTreeSet<(OrderId, ChatId, Delivered)>,
) -> Option<ResultPart> {
    let one = |bytes| Volume { records: 1, bytes };
    let (mut gaps, mut listed) = (Gaps::default(), None);
    let (order, made_ms, volumes, opened) =
        if let Ok(m) = serde_json::from_str::<ObjectsManifest>(json) {
            let new = m
                .objects
                .iter()
                .filter(|o| delivered.insert((m.order, m.chat, Delivered::File(o.object))));
            let sizes = new.map(|o| ("files", one(Some(o.length))));
            gaps.add_objects(&m);
            (m.order, m.made_ms, Volume::totals(sizes), m.opened)
        } else if let Ok(m) = serde_json::from_str::<Manifest>(json) {
            // Message 0 is the chat's own description.
            let category = |message| if message == 0 { "chat profiles" } else { "messages" };
            let new = m.records.iter().filter(|r| {
                delivered.insert((m.order, m.chat, Delivered::Record(r.message, r.revision)))
            });
            let sizes = new.map(|r| (category(r.message), one(r.bytes)));
            gaps.add_records(&m);
            (m.order, m.made_ms, Volume::totals(sizes), m.opened)
        } else {
            let listing = serde_json::from_str::<Listing>(json).ok()?;
            gaps.add_listing(&listing);
            listed = Some(listing.chats);
            (listing.order, listing.made_ms, BTreeMap::new(), Vec::new())
        };
    let keys = opened.iter().map(|epoch| epoch.key).collect();
    let releases = opened.into_iter().flat_map(|epoch| epoch.releases).collect();
    let is_incomplete = !gaps.is_complete();
    Some(ResultPart { home, order, made_ms, is_incomplete, listed, volumes, keys, releases })
}

/// Finds the home that signed the first part of a result, among the revisions since `date_ms`.
pub fn home_of<'a>(
    path: &Path,
    trust: &'a Revisions,
    date_ms: WallMs,
) -> Result<(HomeId, Arc<Descriptor>, &'a Trusted), Failure> {
    let (first, shown) = (path.join("part-000001.json"), path.display());
    if !first.exists() {
        let what = format!("{shown} holds no result of an order, or its first part is missing");
        return Err(Failure::usage(what, "name a directory that `quorate order execute` wrote"));
    }
    let SignedPart { part, certificate, signature } = load(&first, 1)?;
    let signed = SignedManifest { manifest: part.manifest, certificate, signature };
    let id = signed.claimed_home(&trust.today().store.own().deployment).map_err(|e| wrong(1, e))?;
    let found = trust.since(date_ms).find_map(|trusted| {
        let home = trusted.store.get(id.as_str()).filter(|d| d.role == ClusterRole::Home)?;
        signed.is_by(&home).then(|| (id.clone(), home, trusted))
    });
    found.ok_or_else(|| {
        unknown_signer(format!("{shown} is from home {id}, but from no CA that is known for it"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_log::HexBytes;
    use quorate_protocol::api::disclosure::{Listed, RecordsOf};

    #[test]
    fn a_record_counts_once_for_each_order_and_revision() {
        let (home, mut delivered) = ("ae".parse::<HomeId>().unwrap(), BTreeSet::new());
        let mut count = |order, revision| {
            let sealed = HexBytes([0; 32]);
            let record =
                Listed { message: 1, revision, epoch: 0, written_ms: 0, sealed, bytes: Some(9) };
            let manifest = Manifest {
                deployment: DeploymentId([0; 16]),
                home: home.clone(),
                order: OrderId([order; 32]),
                chat: ChatId([0; 32]),
                records_of: RecordsOf::Everybody,
                held: true,
                preserved_since_ms: None,
                pending_until_ms: None,
                imported_later: false,
                restored_ms: None,
                from_revision: 0,
                next_revision: 0,
                from: 0,
                next: None,
                made_ms: 0,
                encapsulated: sealed,
                opened: Vec::new(),
                withheld: Vec::new(),
                records: vec![record],
            };
            let json = serde_json::to_string(&manifest).unwrap();
            let volumes = part(home.clone(), &json, &mut delivered).unwrap().volumes;
            volumes.get("messages").map_or(0, |volume| volume.records)
        };
        assert_eq!([count(1, 0), count(1, 0), count(1, 1), count(2, 0)], [1, 0, 1, 1]);
    }
}
