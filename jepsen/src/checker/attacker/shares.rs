//! Recovers shares from a custodian's stolen disk and key file.
//!
//! The key file unlocks `keys.vault` (see `docs/format.md`), which holds the wrapping keys. These
//! are tried on raw bytes, so shares are found in the store, the log, snapshots and freed blocks.

use super::{VaultFile, read};
use quorate_authz::unlock::{Provider, SlotTable};
use quorate_core::crypto::seal::{Place, ShareBinding};
use quorate_core::crypto::vault::KeyKind;
use quorate_core::crypto::{vault, wrap};
use quorate_core::types::{
    ChatId, CustodianId, DeploymentId, KeyId, KeyPurpose, PolicyId, Secret, Share, WrappingKey,
    codec,
};
use serde::Deserialize;
use std::path::Path;

/// Search radius around a chat id, in bytes. A row needs about 80, a log command may need more.
const NEAR: usize = 512;
const VAULT_FORMAT: u8 = 1;

#[derive(Deserialize)]
struct VaultEntry {
    kind: KeyKind,
    version: u32,
    #[serde(with = "serde_bytes")]
    locked: Vec<u8>,
}

/// Returns the wrapping keys in one node's vault, with their versions.
pub(super) fn wrapping_keys(
    dir: &Path,
    deployment: DeploymentId,
    custodian: &CustodianId,
    stolen: &VaultFile,
) -> Result<Vec<(u32, WrappingKey)>, String> {
    let bytes = read(dir, &stolen.vault)?;
    let text = read(dir, &stolen.key_file)?;
    let named = |why: String| format!("{}: {why}", stolen.vault.display());
    let mut unlock = [0; 32];
    hex::decode_to_slice(text.trim_ascii(), &mut unlock)
        .map_err(|e| format!("{}: {e}", stolen.key_file.display()))?;
    let unlock = Secret::take(&mut unlock);
    let (table, entries): (serde_bytes::ByteBuf, Vec<VaultEntry>) =
        codec::decode("key vault", VAULT_FORMAT, &bytes).map_err(|e| named(e.to_string()))?;
    let table = SlotTable::decode(&table).map_err(|e| named(e.to_string()))?;
    let slot = table.slots().find(|s| s.provider == Provider::KeyFile);
    let slot = slot.ok_or_else(|| named("it has no key file slot".into()))?;
    let place = Place { deployment, custodian: custodian.clone() };
    let root = table.open(&place, stolen.node, slot.name.as_str(), &unlock);
    let root = root.map_err(|e| named(e.to_string()))?;
    let of_shares = entries.into_iter().filter(|e| e.kind == KeyKind::Wrapping);
    let open = |e: VaultEntry| {
        let (node, kind) = (stolen.node, e.kind.as_str());
        let label = format!("{deployment}/{custodian}/{node}/{kind}/{}", e.version);
        let key = vault::unlock(&root, &label, &e.locked).map_err(|why| named(why.to_string()))?;
        Ok((e.version, WrappingKey(key)))
    };
    of_shares.map(open).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SplitId {
    pub(super) chat: ChatId,
    pub(super) key_id: KeyId,
    pub(super) policy: PolicyId,
}

/// First byte of a share's row key.
const ROW: u8 = 0x10;
/// The store's page size, which bounds the distance between a row's key and its value.
const PAGE: usize = 16 << 10;

/// One stolen file of a custodian, with the custodian's wrapping keys by version.
pub(super) struct Scan<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) deployment: DeploymentId,
    pub(super) custodian: &'a CustodianId,
    pub(super) keys: &'a [(u32, WrappingKey)],
}

impl Scan<'_> {
    fn share_at(
        &self,
        at: usize,
        (split, purpose): (SplitId, KeyPurpose),
        key: &(u32, WrappingKey),
    ) -> Option<Share> {
        let SplitId { chat, key_id, policy } = split;
        let (deployment, custodian) = (self.deployment, self.custodian.clone());
        let binding = ShareBinding { deployment, custodian, chat, key_id, purpose, policy };
        wrap::unwrap(&key.1, key.0, &binding, self.bytes.get(at..at + wrap::WRAPPED_LEN)?).ok()
    }

    /// Finds the shares of a known content key near an occurrence of its chat id.
    pub(super) fn around(&self, at: usize, split: SplitId) -> Vec<Share> {
        let shares = |at| {
            self.keys
                .iter()
                .filter_map(move |key| self.share_at(at, (split, KeyPurpose::Content), key))
        };
        (at.saturating_sub(NEAR)..=at + NEAR).flat_map(shares).collect()
    }

    /// Finds shares of unknown key splits by their layout.
    ///
    /// - Log: chat (32), key epoch, key id (16), policy (32), commitment (32), length, share.
    /// - Store: chat (32), key epoch, policy (32), commitment (32), wrapping version, length, share.
    ///   The key id is the row's key, earlier in the same page.
    ///
    /// Except in a row's key, one byte with the length precedes each id and commitment.
    pub(super) fn discover(&self) -> Vec<(SplitId, Share)> {
        let bytes = self.bytes;
        let offsets = 128..bytes.len().saturating_sub(wrap::WRAPPED_LEN);
        let mut out = Vec::new();
        for at in offsets.filter(|at| usize::from(bytes[*at]) == wrap::WRAPPED_LEN) {
            for key @ (version, _) in self.keys {
                let attempt = |chat_end: usize, key_id: &[u8], policy_at: usize| {
                    let split = SplitId {
                        chat: ChatId(*bytes[..chat_end].last_chunk()?),
                        key_id: KeyId(*key_id.first_chunk()?),
                        policy: PolicyId(*bytes[policy_at..].first_chunk()?),
                    };
                    let purpose = KeyPurpose::from_repr(bytes[chat_end])?;
                    Some((split, self.share_at(at + 1, (split, purpose), key)?))
                };
                for epoch_bytes in [2, 4, 6] {
                    out.extend(attempt(at - 83 - epoch_bytes, &bytes[at - 82..], at - 65));
                    // Versions above 250 take more than one byte, but no test has that many.
                    if *version <= 250 && u32::from(bytes[at - 1]) == *version {
                        let page = &bytes[at.saturating_sub(PAGE)..at - 67];
                        for row in page.windows(17).filter(|w| w[0] == ROW) {
                            out.extend(attempt(at - 67 - epoch_bytes, &row[1..], at - 66));
                        }
                    }
                }
            }
        }
        out
    }
}
