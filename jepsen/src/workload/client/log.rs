//! Finds a chat's key ids in a custodian's log. Outside the cluster, only auditors can see them.

use super::{Client, Connector, Failure};
use crate::cluster::layout::{ClusterPlace, Layout};
use anyhow::Context;
use quorate_authz::auditor::{AuditorClaims, AuditorToken};
use quorate_client::now_ms;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{CustodianId, DeploymentId, Secret};
use quorate_protocol::api::audit::BundleFields;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long a token is valid, and how far in the past it begins, in seconds.
const TOKEN_S: (u64, u64) = (300, 60);
/// Entries in a bundle.
const BUNDLE: u64 = 256;

pub struct LogReader {
    connector: Connector,
    at: Vec<std::net::SocketAddr>,
    key: SigningKey,
    deployment: DeploymentId,
    custodian: CustodianId,
}

fn not_read(why: impl std::fmt::Display) -> Failure {
    Failure::certain(format!("the log cannot be read: {why}"))
}

impl LogReader {
    /// Reads the log of `custodian` with an auditor's key file.
    pub fn new(layout: &Layout, custodian: &ClusterPlace, key: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read(key).with_context(|| format!("read {}", key.display()))?;
        let file: Value = serde_json::from_slice(&text)
            .map_err(|e| anyhow::anyhow!("{}: line {}", key.display(), e.line()))?;
        let mut seed = [0u8; 32];
        hex::decode_to_slice(file["seed"].as_str().unwrap_or_default(), &mut seed)
            .map_err(|_| anyhow::anyhow!("{}: the key is not 64 hex characters", key.display()))?;
        let ca = std::fs::read(&custodian.ca)?;
        Ok(Self {
            connector: Connector::new(&ca, ANSWER_MAX)?,
            at: custodian.nodes.iter().filter_map(|n| n.audit).collect(),
            key: SigningKey::from_seed(&Secret::take(&mut seed)),
            deployment: layout.deployment.parse()?,
            custodian: CustodianId::new(&custodian.name)?,
        })
    }

    fn token(&self) -> Result<AuditorToken, Failure> {
        let now_s = now_ms() / 1000;
        let claims = AuditorClaims {
            deployment: self.deployment,
            custodian: self.custodian.clone(),
            not_before_s: now_s - TOKEN_S.1,
            expires_s: now_s + TOKEN_S.0,
        };
        AuditorToken::sign(&self.key, claims).map_err(not_read)
    }

    /// Ids of the keys whose shares were stored for `chat`, in hex.
    pub async fn keys_of(&self, chat: &str) -> Result<Vec<String>, Failure> {
        let mut last = not_read("the custodian has no nodes");
        for at in &self.at {
            match self.read(&mut self.connector.client(*at), chat).await {
                Ok(keys) => return Ok(keys),
                Err(why) => last = why,
            }
        }
        Err(last)
    }

    async fn read(&self, client: &mut Client, chat: &str) -> Result<Vec<String>, Failure> {
        let token = self.token()?;
        let token = Some(token.compact());
        let note = client.get("/checkpoint", None).await?;
        let text = String::from_utf8_lossy(&note);
        let size = text.lines().nth(1).and_then(|l| l.parse::<u64>().ok());
        let size = size.ok_or_else(|| not_read("the checkpoint states no size"))?;
        let mut keys = Vec::new();
        for bundle in 0..size.div_ceil(BUNDLE) {
            let width = (size - bundle * BUNDLE).min(BUNDLE);
            let part = match width {
                BUNDLE => String::new(),
                width => format!(".p/{width}"),
            };
            // Three digits cover 256,000 entries, more than any run has.
            let path = format!("/tile/entries/{bundle:03}{part}");
            let entries = client.get(&path, token).await?;
            let disclosed_fields = client.get(&format!("/openings/{bundle}"), token).await?;
            let disclosed_fields: BundleFields =
                serde_json::from_slice(&disclosed_fields).map_err(not_read)?;
            let entries = split(&entries).ok_or_else(|| not_read("a bundle is truncated"))?;
            for (entry, bytes) in (bundle * BUNDLE..).zip(entries) {
                let of = disclosed_fields.entries.iter().find(|o| o.entry == entry);
                let of = of.iter().flat_map(|o| &o.disclosed_fields);
                // The commitments that stand for this chat in the entry.
                let marks = of.filter(|o| hex::encode(o.value.0) == chat);
                let marks: Vec<String> = marks.map(|o| hex::encode(o.commitment())).collect();
                keys.extend(stored(bytes, &marks).map_err(not_read)?);
            }
        }
        keys.sort();
        keys.dedup();
        Ok(keys)
    }
}

/// Splits a bundle into its entries, which have two-byte length prefixes (C2SP tlog-tiles).
fn split(mut rest: &[u8]) -> Option<Vec<&[u8]>> {
    let mut out = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk::<2>() {
        let (entry, after) = after.split_at_checked(u16::from_be_bytes(*length).into())?;
        out.push(entry);
        rest = after;
    }
    rest.is_empty().then_some(out)
}

/// Returns the keys that an entry stored for a chat with one of these commitments.
fn stored(entry: &[u8], marks: &[String]) -> serde_json::Result<Vec<String>> {
    if marks.is_empty() {
        return Ok(Vec::new());
    }
    let entry: Value = serde_json::from_slice(entry)?;
    let chats = entry["chats"].as_array().map_or(&[][..], Vec::as_slice);
    let meant = |key: &&Value| {
        let at = key["chat"].as_u64().and_then(|at| chats.get(at as usize));
        let chat = at.and_then(Value::as_str);
        chat.is_some_and(|chat| marks.iter().any(|m| m == chat))
    };
    let keys = entry["keys"].as_array().map_or(&[][..], Vec::as_slice);
    let keys = keys.iter().filter(|_| entry["kind"] == "store").filter(meant);
    Ok(keys.filter_map(|k| k["key"].as_str().map(str::to_owned)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_stored_for_the_chat_are_its_own() {
        let entry = |kind: &str| {
            let keys = r#"[{"key":"k0","chat":0,"outcome":"stored"},{"key":"k1","chat":1,"outcome":"stored"}]"#;
            format!(r#"{{"kind":"{kind}","chats":["aa","bb"],"keys":{keys}}}"#)
        };
        let of = |kind, mark: &str| stored(entry(kind).as_bytes(), &[mark.to_owned()]).unwrap();
        assert_eq!(of("store", "bb"), ["k1"]);
        assert!(of("store", "cc").is_empty() && of("release", "bb").is_empty());
        let bundle = [&[0, 2][..], b"ab", &[0, 0], &[0, 1], b"c"].concat();
        assert_eq!(split(&bundle).unwrap(), [&b"ab"[..], b"", b"c"]);
        assert_eq!(split(&bundle[..bundle.len() - 1]), None);
    }
}
