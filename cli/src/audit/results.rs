//! Results of disclosure orders in an audit: the manifests that the home signed,
//! without the sealed records.

use super::files::Dir;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_client::exit::{Exit, Failure};
use quorate_core::types::CustodianId;
use quorate_net::pki::Descriptor;
use quorate_net::pki::attest::{Attestation, attested_by};
use quorate_protocol::api::disclosure::objects::ObjectsManifest;
use quorate_protocol::api::disclosure::{
    Manifest, OpenedEpoch, SignedBy, SignedPart, signed_bytes,
};
use quorate_protocol::api::register::SignedDisclosure;
use quorate_review::{Files, REGISTER, RegisterLine, ResultPart, Volume};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Most parts of all results of one audit.
const PARTS_MAX: usize = 100_000;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Signed {
    manifest: String,
    certificate: String,
    signature: String,
}

fn name(n: usize) -> String {
    format!("home/results/{n:06}.json")
}

fn wrong(n: usize, why: impl std::fmt::Display) -> Failure {
    Failure::new(
        Exit::Failed,
        "result",
        format!("part {n} of the orders' results is not to be believed: {why}"),
        "take the directory that `quorate order execute` wrote, unchanged",
    )
}

/// Copies the manifests out of directories that `quorate order execute` wrote; the names of the files.
pub fn copy(from: &[std::path::PathBuf], dir: &Dir) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    // Records, and behind them photos, videos and documents.
    let kinds = ["part", "objects"];
    for (result, kind) in from.iter().flat_map(|r| kinds.map(|kind| (r, kind))) {
        let parts = (1..PARTS_MAX).map(|n| result.join(format!("{kind}-{n:06}.json")));
        for path in parts.take_while(|path| path.exists()) {
            let bytes = std::fs::read(&path).map_err(|e| Failure::file("read", &path, &e))?;
            let n = names.len();
            let part: SignedPart = serde_json::from_slice(&bytes).map_err(|e| wrong(n, e))?;
            let signed = Signed {
                manifest: part.part.manifest,
                certificate: part.certificate,
                signature: part.signature,
            };
            let text = serde_json::to_vec(&signed).map_err(|e| wrong(n, e))?;
            dir.write(&name(n), &text)?;
            names.push(name(n));
        }
    }
    let mut n = names.len();
    while dir.remove(&name(n))? {
        n += 1;
    }
    Ok(names)
}

/// What the home's manifests say, their signatures checked; `None` when there is none.
pub fn read(files: &dyn Files, home: &Descriptor) -> Result<Option<Vec<ResultPart>>, Failure> {
    let mut out = Vec::new();
    for n in 0..PARTS_MAX {
        let Some(bytes) = files.read(&name(n)).map_err(|e| wrong(n, e))? else {
            break;
        };
        let signed: Signed = serde_json::from_slice(&bytes).map_err(|e| wrong(n, e))?;
        out.extend(part(home, n, &signed)?);
    }
    Ok((!out.is_empty()).then_some(out))
}

/// Whose node signed a manifest, with a certificate that was good then.
pub fn signed_by(
    home: &Descriptor,
    manifest: &str,
    (certificate, signature): (&str, &str),
) -> Result<SignedBy, String> {
    let by: SignedBy =
        serde_json::from_str(manifest).map_err(|e| format!("the manifest cannot be read: {e}"))?;
    let bytes = signed_bytes(&home.deployment, manifest);
    let who = node_of(home, by.made_ms, &bytes, (certificate, signature))?;
    if who != by.home.as_str() {
        return Err(format!("a node of {who} signed for home {}", by.home));
    }
    Ok(by)
}

/// The home whose node signed these bytes, with a certificate that was good at `made_ms`.
fn node_of(
    home: &Descriptor,
    made_ms: u64,
    bytes: &[u8],
    (certificate, signature): (&str, &str),
) -> Result<String, String> {
    let decoded = |text: &str| STANDARD.decode(text).map_err(|e| e.to_string());
    let attestation =
        Attestation { certificate: decoded(certificate)?, signature: decoded(signature)? };
    let who = attested_by(home, made_ms, bytes, &attestation);
    who.map(|who| who.cluster).map_err(|e| e.to_string())
}

/// The home's register of metadata disclosures, each entry with what is wrong with its signature; `None` when
/// it was not given.
pub fn register(
    files: &dyn Files,
    home: &Descriptor,
) -> Result<Option<Vec<RegisterLine>>, Failure> {
    let unread = |e: String| {
        let next = "take the journal again from the home's operator";
        Failure::new(Exit::Failed, "bundle", format!("{REGISTER}: {e}"), next)
    };
    let Some(bytes) = files.read(REGISTER).map_err(unread)? else {
        return Ok(None);
    };
    let all: Vec<SignedDisclosure> =
        serde_json::from_slice(&bytes).map_err(|e| unread(e.to_string()))?;
    let line = |signed: SignedDisclosure| {
        let checked = signed.read().and_then(|d| {
            let bytes = SignedDisclosure::signed_bytes(&home.deployment, &signed.payload);
            let by = (signed.certificate.as_str(), signed.signature.as_str());
            node_of(home, d.entered_ms, &bytes, by)
        });
        let unsigned = checked.err();
        RegisterLine { signed, unsigned }
    };
    Ok(Some(all.into_iter().map(line).collect()))
}

/// `None` for the part that only lists chats.
fn part(home: &Descriptor, n: usize, signed: &Signed) -> Result<Option<ResultPart>, Failure> {
    let by = (signed.certificate.as_str(), signed.signature.as_str());
    signed_by(home, &signed.manifest, by).map_err(|e| wrong(n, e))?;
    if let Ok(files) = serde_json::from_str::<ObjectsManifest>(&signed.manifest) {
        let sizes = files.objects.iter().map(|o| ("files", Some(o.length)));
        return Ok(Some(ResultPart {
            order: files.order,
            made_ms: files.made_ms,
            volumes: counted(sizes),
            releases: releases(files.opened),
        }));
    }
    let Ok(manifest) = serde_json::from_str::<Manifest>(&signed.manifest) else {
        return Ok(None);
    };
    // Message 0 is the chat's own description.
    let category = |message| match message {
        0 => "chat profiles",
        _ => "messages",
    };
    let sizes = manifest.records.iter();
    let sizes = sizes.map(|record| (category(record.message), record.bytes));
    Ok(Some(ResultPart {
        order: manifest.order,
        made_ms: manifest.made_ms,
        volumes: counted(sizes),
        releases: releases(manifest.opened),
    }))
}

/// The log entries by which keys were released.
fn releases(opened: Vec<OpenedEpoch>) -> BTreeSet<(CustodianId, u64)> {
    opened.into_iter().flat_map(|o| o.releases).collect()
}

/// How many there are of each category, and their bytes where they are known.
fn counted<'a>(all: impl Iterator<Item = (&'a str, Option<u64>)>) -> BTreeMap<String, Volume> {
    let mut volumes: BTreeMap<String, Volume> = BTreeMap::new();
    for (category, bytes) in all {
        let none = Volume { records: 0, bytes: Some(0) };
        let one = Volume { records: 1, bytes };
        volumes.entry(category.into()).or_insert(none).add(&one);
    }
    volumes
}

/// Whether `path` is a result's directory.
pub fn check(path: &Path) -> Result<(), Failure> {
    if path.join("part-000001.json").exists() {
        return Ok(());
    }
    Err(Failure::usage(
        format!("{} holds no result of an order", path.display()),
        "name a directory that `quorate order execute` wrote",
    ))
}
