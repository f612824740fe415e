//! Decrypts what is left on a home's disks with the shares that custodians have not destroyed.
//!
//! It searches raw bytes, so it also finds deleted records in raft logs and freed blocks.

use super::search::Needles;
use super::shares::{self, Scan};
use super::{Attack, OpenKeys, allows, read};
use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use quorate_core::crypto::message::RECORD_OVERHEAD;
use quorate_core::crypto::message::record_keys::{ListBinding, ListItem, ListKey, RecordKey};
use quorate_core::crypto::subkeys::Subkeys;
use quorate_core::sharing::combine;
use quorate_core::types::{ChatId, CustodianId, DataKey, KeyEpoch, KeyId, Share, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Search distance after a key id: one page of the store.
const NEAR: usize = 4096;
/// The lengths that messages of the workload `deletion` have.
const SEALED_BYTES: Range<usize> = 80..88;
const LIST_ENTRY_BYTES: usize = 45;

/// The fate of one data key, according to the disks at the end of the run.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyRecord {
    pub key: KeyId,
    chat: ChatId,
    epoch: KeyEpoch,
    /// The custodians that still have a share.
    holders: BTreeSet<CustodianId>,
    /// When the home stopped using it.
    pub retired_ms: Option<WallMs>,
    /// When the first custodian destroyed its share for a deletion.
    pub erased_ms: Option<WallMs>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Recovered {
    /// The numbers of the texts that a live data key decrypts.
    pub by_key: BTreeSet<i64>,
    /// The same for the record keys in its list.
    pub by_list: BTreeSet<i64>,
    /// Where the home's memory has a destroyed key.
    pub destroyed_in_memory: Vec<String>,
    /// How often it has a live key, as a control.
    pub live_in_memory: usize,
}

/// Byte strings near a key id that look like its ciphertexts.
#[derive(Clone, Default)]
struct Ciphertexts {
    records: BTreeSet<Vec<u8>>,
    /// Lists of one part, each with its number of removals.
    lists: BTreeSet<(u8, Vec<u8>)>,
}

impl Ciphertexts {
    /// Searches `bytes`, which begin with the key id.
    fn search(&mut self, bytes: &[u8]) {
        for at in KeyId::LEN..bytes.len().min(NEAR) {
            let sealed = match &bytes[at..] {
                [251, low, high, rest @ ..] => rest.get(..u16::from_le_bytes([*low, *high]).into()),
                rest => rest.get(1..=rest[0].into()),
            };
            let Some(sealed) = sealed.filter(|s| s.len() > RECORD_OVERHEAD) else { continue };
            // In a row the key id precedes the ciphertext, and in a command the record's kind.
            if SEALED_BYTES.contains(&sealed.len()) && (at == KeyId::LEN || bytes[at - 1] == 1) {
                self.records.insert(sealed.to_vec());
            }
            // A row has part, parts, removals. A command has removals, parts, last item.
            if let [.., 0, 1, removals] | [.., removals, 1, 0, _, _] = bytes[..at]
                && (sealed.len() - RECORD_OVERHEAD).is_multiple_of(LIST_ENTRY_BYTES)
            {
                self.lists.insert((removals, sealed.to_vec()));
            }
        }
    }
}

type FoundShares = BTreeMap<KeyId, BTreeMap<CustodianId, Share>>;

fn search_disks(
    dir: &Path,
    attack: &Attack,
    keys: &[KeyRecord],
) -> Result<(FoundShares, Vec<Ciphertexts>), String> {
    let (mut found, mut ciphertexts) =
        (FoundShares::new(), vec![Ciphertexts::default(); keys.len()]);
    let ids = Needles::raw(&Vec::from_iter(keys.iter().map(|record| record.key.0)))?;
    for (site, file) in attack.sites.iter().flat_map(|s| s.files.iter().map(move |f| (s, f))) {
        let (bytes, deployment) = (&read(dir, file)?, attack.deployment);
        let Some(custodian) = &site.custodian else {
            ids.find(bytes).iter().for_each(|hit| ciphertexts[hit.text].search(&bytes[hit.at..]));
            continue;
        };
        for vault in &site.vaults {
            let keys = &shares::wrapping_keys(dir, deployment, custodian, vault)?;
            for (split, share) in (Scan { bytes, deployment, custodian, keys }).discover() {
                found.entry(split.key_id).or_default().insert(custodian.clone(), share);
            }
        }
    }
    Ok((found, ciphertexts))
}

/// Decrypts a record without checking its tag, so the attacker needs no associated data.
fn number(key: &RecordKey, sealed: &[u8]) -> Option<i64> {
    let (nonce, rest) = sealed.split_first_chunk::<24>()?;
    let (mut short, mut text) = ([0; 12], rest.split_last_chunk::<16>()?.0.to_vec());
    short[4..].copy_from_slice(&nonce[16..]);
    let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.0.expose()).ok()?);
    // With a stream cipher, encrypting again decrypts.
    let nonce = Nonce::assume_unique_for_key(short);
    let _tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut text).ok()?;
    serde_json::from_slice::<serde_json::Value>(&text).ok()?["v"].as_i64()
}

/// Attacks the sites of `attack`, and searches the home's memory dumps in `cores`.
pub fn recover(
    dir: &Path,
    attack: &Attack,
    keys: &[KeyRecord],
    cores: &[PathBuf],
) -> Result<Recovered, String> {
    let structure = &attack.targets.first().ok_or("no key is left to attack")?.structure;
    let (shares, ciphertexts) = search_disks(dir, attack, keys)?;
    // Until a custodian replaces its wrapping key, its disk also yields destroyed shares.
    let data_key = |(n, record): (usize, &KeyRecord)| {
        let shares = shares.get(&record.key)?.iter().map(|(id, share)| (id.clone(), share));
        Some((n, combine(structure, &shares.collect::<Vec<_>>()).ok()?))
    };
    let is_live = |(n, _): &(usize, DataKey)| allows(structure, &keys[*n].holders.iter().collect());
    let (live, mut destroyed): (Vec<_>, Vec<_>) =
        keys.iter().enumerate().filter_map(data_key).partition(is_live);
    destroyed.retain(|(n, _)| keys[*n].erased_ms.is_some());

    let (mut out, deployment) = (Recovered::default(), attack.deployment);
    for (n, data_key) in &live {
        let KeyRecord { key: key_id, chat, epoch, .. } = keys[*n];
        let subkeys = Subkeys::derive(data_key);
        for sealed in &ciphertexts[*n].records {
            let key = RecordKey::derive(&subkeys, ListItem::Record(0, 0), sealed);
            out.by_key.extend(number(&key, sealed));
        }
        let open_list = |(removals, sealed): &(u8, Vec<u8>)| {
            let removals = u64::from(*removals);
            let at = ListBinding { deployment, chat, epoch, key_id, part: 0, parts: 1, removals };
            ListKey::derive(data_key).open(&at, sealed).unwrap_or_default()
        };
        let open_record = |(item, key): (ListItem, RecordKey)| {
            let ListItem::Record(..) = item else { return None };
            let of_chat = keys.iter().zip(&ciphertexts).filter(|(old, _)| old.chat == chat);
            of_chat.flat_map(|(_, found)| &found.records).find_map(|sealed| number(&key, sealed))
        };
        out.by_list
            .extend(ciphertexts[*n].lists.iter().flat_map(open_list).filter_map(open_record));
    }
    let (live, destroyed) = (OpenKeys::new(&live)?, OpenKeys::new(&destroyed)?);
    for core in cores {
        out.destroyed_in_memory.extend(destroyed.find(dir, core)?);
        if out.live_in_memory == 0 {
            out.live_in_memory = live.find(dir, core)?.len();
        }
    }
    Ok(out)
}
