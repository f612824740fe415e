//! Simulates an attacker who has stolen disks, packet captures and memory dumps.
//!
//! It searches for canary texts, unwraps every share that the stolen key files unlock, and combines
//! them in every way, including those that the policy forbids.
//!
//! ```text
//!  attack.json ─▶ files ─▶ canaries found
//!                   └────▶ vaults ─▶ wrapping keys ─▶ shares ─▶ combinations ─▶ data keys
//! ```
//!
//! It is given ids, policies and file locations, which makes it stronger than a real attacker. As a
//! control, every authorised set of custodians must yield the data key. Otherwise its failure with
//! other sets would prove nothing.
//!
//! It does not guess passphrases, or attack sealed shares whose keys were not stolen.

pub mod search;
mod shares;
pub mod texts;

use quorate_core::crypto::subkeys::{Subkeys, key_check};
use quorate_core::sharing::combine;
use quorate_core::types::{
    ChatId, CustodianId, DataKey, DeploymentId, KeyId, PolicyId, Share, Structure,
};
use search::{Hit, Needles};
use serde::{Deserialize, Serialize};
use shares::{Scan, SplitId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub const FILE_BYTES_MAX: u64 = 4 << 30;
/// Bounds the search over all subsets of custodians.
pub const CUSTODIANS_MAX: usize = 12;
/// Limit for key splits that are discovered by scanning.
pub const KEY_SPLITS_MAX: usize = 64;
/// Limit per data key.
pub const COMBINATIONS_MAX: usize = 200_000;

type SharesByCustodian = BTreeMap<CustodianId, Vec<Share>>;

/// The content of `attack.json`. Paths are relative to the run's directory.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attack {
    pub deployment: DeploymentId,
    /// Texts of at least 16 bytes that occur only in messages.
    pub canaries: Vec<String>,
    /// The data keys that the attacker is told about.
    #[serde(default)]
    pub targets: Vec<Target>,
    /// Access structures to try on discovered key splits. If empty, only `targets` are attacked.
    #[serde(default)]
    pub structures: Vec<Structure>,
    pub sites: Vec<Site>,
    /// Memory dumps of busy home nodes. As a control, keys must be found in them.
    #[serde(default)]
    pub busy: Vec<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    pub chat: ChatId,
    pub key_id: KeyId,
    pub policy: PolicyId,
    /// The policy's tree: `{"Gate": {"threshold": 2, "children": [{"Leaf": "ch"}, …]}}`.
    pub structure: Structure,
    /// The published `check` of the data key, in hex.
    pub check: String,
}

/// The files stolen from one cluster, or captured from the network.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    pub name: String,
    #[serde(default)]
    pub custodian: Option<CustodianId>,
    /// Disk images, packet captures, memory dumps and logs.
    pub files: Vec<PathBuf>,
    /// Memory dumps that must not contain any key.
    #[serde(default)]
    pub cores: Vec<PathBuf>,
    #[serde(default)]
    pub vaults: Vec<VaultFile>,
}

/// A node's `keys.vault`, and the file with its unlock key in hex.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultFile {
    pub node: u64,
    pub vault: PathBuf,
    pub key_file: PathBuf,
}

/// The result of an attack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttackResult {
    /// Bytes searched.
    pub bytes: u64,
    /// The location of each canary that was found.
    pub canaries: Vec<String>,
    /// Shares found, by custodian.
    pub shares: BTreeMap<String, usize>,
    /// Number of key splits discovered by scanning.
    pub key_splits: usize,
    /// Authorised sets that yielded a key, by target. Discovered splits are numbered after targets.
    pub allowed: Vec<(usize, Vec<String>)>,
    /// Keys recovered from an unauthorised set, or found in memory.
    pub breaches: Vec<String>,
    /// Minimal authorised sets that did not yield the key, because they mix several key splits.
    pub closed: Vec<String>,
    pub combinations: usize,
    /// Number of keys found in the memory of busy home nodes.
    pub busy: usize,
}

impl AttackResult {
    /// Lists the targets and discovered splits whose control failed: no set yielded their key.
    pub fn without_control(&self, targets: usize) -> Vec<usize> {
        let opened: BTreeSet<usize> = self.allowed.iter().map(|(t, _)| *t).collect();
        let all = targets + self.key_splits.min(KEY_SPLITS_MAX);
        (0..all).filter(|t| !opened.contains(t)).collect()
    }
}

fn read(dir: &Path, path: &Path) -> Result<Vec<u8>, String> {
    let path = dir.join(path);
    let failed = |e: std::io::Error| format!("{}: {e}", path.display());
    let bytes = std::fs::metadata(&path).map_err(failed)?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(format!("{}: {bytes} bytes, at most {FILE_BYTES_MAX}", path.display()));
    }
    std::fs::read(&path).map_err(failed)
}

/// Runs an attack on the files below `dir`.
pub fn attack(dir: &Path, attack: &Attack) -> Result<AttackResult, String> {
    let mut loot = AttackResult::default();
    let needles = Needles::new(&attack.canaries)?;
    let chats: Vec<[u8; 32]> = attack.targets.iter().map(|t| t.chat.0).collect();
    let places = Needles::raw(&chats)?;
    let checks = attack.targets.iter().map(|t| {
        let mut out = [0; 32];
        hex::decode_to_slice(&t.check, &mut out)
            .map(|()| out)
            .map_err(|e| format!("check {:?}: {e}", t.check))
    });
    let checks = checks.collect::<Result<Vec<[u8; 32]>, String>>()?;
    let mut found: Vec<SharesByCustodian> = Vec::new();
    found.resize_with(attack.targets.len(), BTreeMap::new);
    let mut discovered: BTreeMap<SplitId, SharesByCustodian> = BTreeMap::new();
    for site in &attack.sites {
        let mut keys = Vec::new();
        if let Some(custodian) = &site.custodian {
            for vault in &site.vaults {
                keys.extend(shares::wrapping_keys(dir, attack.deployment, custodian, vault)?);
            }
        }
        for file in &site.files {
            let bytes = read(dir, file)?;
            loot.bytes += bytes.len() as u64;
            for Hit { text, form, at } in needles.find(&bytes) {
                let (site, file) = (&site.name, file.display());
                loot.canaries.push(format!("{site}: {file}: byte {at}: canary {text} in {form}"));
            }
            let Some(custodian) = &site.custodian else { continue };
            let scan =
                Scan { bytes: &bytes, deployment: attack.deployment, custodian, keys: &keys };
            let add = |all: &mut SharesByCustodian, new: Vec<Share>| {
                let known = all.entry(custodian.clone()).or_default();
                for share in new {
                    if !known.iter().any(|s| s.expose() == share.expose()) {
                        known.push(share);
                    }
                }
            };
            if !attack.structures.is_empty() {
                for (split, share) in scan.discover() {
                    add(discovered.entry(split).or_default(), vec![share]);
                }
            }
            for hit in places.find(&bytes) {
                let Target { chat, key_id, policy, .. } = attack.targets[hit.text];
                add(&mut found[hit.text], scan.around(hit.at, SplitId { chat, key_id, policy }));
            }
        }
    }
    let mut known = Vec::new();
    for (number, (target, shares)) in attack.targets.iter().zip(&found).enumerate() {
        let all = candidates(&target.structure, shares, &mut loot.combinations)?;
        let real: Vec<&Candidate> = all.iter().filter(|c| c.check == checks[number]).collect();
        for set in allowed_sets(&target.structure, shares) {
            if !real.iter().any(|c| c.names == set) {
                let set = set.join(", ");
                loot.closed
                    .push(format!("target {number}: {set} should give the data key, and do not"));
            }
        }
        known.extend(real.first().map(|c| (number, c.key.duplicate())));
        opened(&format!("target {number}"), number, real, &mut loot);
    }
    let open = OpenKeys::new(&known)?;
    for (site, core) in attack.sites.iter().flat_map(|s| s.cores.iter().map(move |c| (s, c))) {
        let found = open.find(dir, core)?.into_iter();
        loot.breaches.extend(found.map(|what| format!("{}: {what}", site.name)));
    }
    for core in &attack.busy {
        loot.busy += open.find(dir, core)?.len();
    }
    let known = |key: &SplitId| attack.targets.iter().any(|t| t.key_id == key.key_id);
    discovered.retain(|key, _| !known(key));
    loot.key_splits = discovered.len();
    for (custodian, shares) in found.iter().chain(discovered.values()).flatten() {
        *loot.shares.entry(custodian.to_string()).or_default() += shares.len();
    }
    attack_discovered(dir, attack, &discovered, &mut loot)?;
    Ok(loot)
}

/// Attacks the discovered key splits.
///
/// A combination is the real key if its `check` occurs in a stolen file: homes store it in the
/// clear.
fn attack_discovered(
    dir: &Path,
    attack: &Attack,
    discovered: &BTreeMap<SplitId, SharesByCustodian>,
    loot: &mut AttackResult,
) -> Result<(), String> {
    let mut all: Vec<(usize, Candidate)> = Vec::new();
    for (place, shares) in discovered.values().take(KEY_SPLITS_MAX).enumerate() {
        for structure in &attack.structures {
            let of = candidates(structure, shares, &mut loot.combinations)?;
            all.extend(of.into_iter().map(|c| (place, c)));
        }
    }
    if all.is_empty() {
        return Ok(());
    }
    let checks: Vec<[u8; 32]> = all.iter().map(|(_, c)| c.check).collect();
    let needles = Needles::raw(&checks)?;
    let mut real = BTreeSet::new();
    for file in attack.sites.iter().flat_map(|site| &site.files) {
        real.extend(needles.find(&read(dir, file)?).into_iter().map(|hit| checks[hit.text]));
    }
    for (place, key) in discovered.keys().take(KEY_SPLITS_MAX).enumerate() {
        let of = all.iter().filter(|(p, c)| *p == place && real.contains(&c.check));
        let what = format!("key split {}", key.key_id);
        opened(&what, attack.targets.len() + place, of.map(|(_, c)| c), loot);
    }
    Ok(())
}

/// Whether the custodians in `have` satisfy the access structure.
pub fn allows(structure: &Structure, have: &BTreeSet<&CustodianId>) -> bool {
    match structure {
        Structure::Leaf(id) => have.contains(id),
        Structure::Gate { threshold, children } => {
            let open = children.iter().filter(|c| allows(c, have)).count();
            open >= usize::from(*threshold)
        }
    }
}

/// Lowers each gate's threshold to the number of available children, if there are any.
fn lowered(structure: &Structure, have: &BTreeSet<&CustodianId>) -> Option<Structure> {
    match structure {
        Structure::Leaf(id) => have.contains(id).then(|| structure.clone()),
        Structure::Gate { threshold, children } => {
            let there: Vec<Option<Structure>> = children.iter().map(|c| lowered(c, have)).collect();
            let count = there.iter().flatten().count();
            if count == 0 {
                return None;
            }
            // Children keep their position, because it is their x coordinate.
            let children = there.into_iter().zip(children);
            Some(Structure::Gate {
                threshold: (*threshold).min(count.try_into().unwrap_or(u8::MAX)),
                children: children.map(|(l, c)| l.unwrap_or_else(|| c.clone())).collect(),
            })
        }
    }
}

/// Returns the minimal authorised sets among the custodians whose shares were found.
fn allowed_sets(structure: &Structure, shares: &SharesByCustodian) -> Vec<Vec<String>> {
    let there: Vec<&CustodianId> =
        shares.iter().filter(|(_, s)| !s.is_empty()).map(|(id, _)| id).collect();
    let chosen = |set: u32| -> BTreeSet<&CustodianId> {
        let of = there.iter().enumerate();
        of.filter(|(i, _)| set >> i & 1 == 1).map(|(_, id)| *id).collect()
    };
    let enough = |set: &u32| allows(structure, &chosen(*set));
    let members = |set: u32| (0..there.len()).filter(move |i| set >> i & 1 == 1);
    let smallest = |set: &u32| members(*set).all(|i| !enough(&(set & !(1 << i))));
    // `candidates` has already rejected larger inputs.
    let all = 1_u32..1 << there.len().min(CUSTODIANS_MAX);
    all.filter(enough)
        .filter(smallest)
        .map(|set| chosen(set).iter().map(|id| id.to_string()).collect())
        .collect()
}

/// Searches memory for recovered data keys and for their subkeys, which are just as sensitive.
struct OpenKeys {
    needles: Option<Needles>,
    names: Vec<String>,
}

impl OpenKeys {
    fn new(known: &[(usize, DataKey)]) -> Result<Self, String> {
        let (mut texts, mut names) = (Vec::new(), Vec::new());
        for (target, key) in known {
            let derived = Subkeys::derive(key);
            let of = [
                (key.expose(), "data key"),
                (derived.message.expose(), "key for messages"),
                (derived.blob_wrap.expose(), "key for objects"),
                (derived.digest.expose(), "key for digests"),
            ];
            for (key, what) in of {
                texts.push(*key);
                names.push(format!("the {what} of target {target}"));
            }
        }
        let needles = (!texts.is_empty()).then(|| Needles::raw(&texts));
        Ok(Self { needles: needles.transpose()?, names })
    }

    fn find(&self, dir: &Path, core: &Path) -> Result<Vec<String>, String> {
        let Some(needles) = &self.needles else {
            return Ok(Vec::new());
        };
        let found = needles.find(&read(dir, core)?).into_iter();
        let describe = |hit: Hit| {
            let (file, at, what) = (core.display(), hit.at, &self.names[hit.text]);
            format!("{file}: byte {at}: {what} is exposed")
        };
        Ok(found.map(describe).collect())
    }
}

/// The result of combining one set of shares. It may not be the real key.
struct Candidate {
    names: Vec<String>,
    allowed: bool,
    check: [u8; 32],
    key: DataKey,
}

/// Combines every choice of shares of every set of custodians, with real and lowered thresholds.
fn candidates(
    structure: &Structure,
    shares: &SharesByCustodian,
    tried: &mut usize,
) -> Result<Vec<Candidate>, String> {
    let there: Vec<(&CustodianId, &Vec<Share>)> =
        shares.iter().filter(|(_, s)| !s.is_empty()).collect();
    if there.len() > CUSTODIANS_MAX {
        return Err(format!("{} custodians, at most {CUSTODIANS_MAX}", there.len()));
    }
    let (mut out, before) = (Vec::new(), *tried);
    for set in 1_u32..1 << there.len() {
        let chosen = there.iter().enumerate().filter(|(i, _)| set >> i & 1 == 1);
        let chosen: Vec<_> = chosen.map(|(_, c)| *c).collect();
        let have: BTreeSet<&CustodianId> = chosen.iter().map(|(id, _)| *id).collect();
        let Some(lowered) = lowered(structure, &have) else {
            continue;
        };
        let allowed = allows(structure, &have);
        let choices: usize = chosen.iter().map(|(_, s)| s.len()).product();
        for choice in 0..choices {
            *tried += 1;
            if *tried - before > COMBINATIONS_MAX {
                return Err(format!("more than {COMBINATIONS_MAX} combinations for one data key"));
            }
            let mut rest = choice;
            let mut given: Vec<(CustodianId, &Share)> = Vec::new();
            for (id, all) in &chosen {
                given.push(((*id).clone(), &all[rest % all.len()]));
                rest /= all.len();
            }
            for tree in [structure, &lowered] {
                if let Ok(key) = combine(tree, &given) {
                    out.push(Candidate {
                        names: have.iter().map(|id| id.to_string()).collect(),
                        allowed,
                        check: key_check(&key),
                        key,
                    });
                }
            }
        }
    }
    Ok(out)
}

/// Records each set that yielded the real key, as either a control or a breach.
fn opened<'a>(
    what: &str,
    number: usize,
    real: impl IntoIterator<Item = &'a Candidate>,
    loot: &mut AttackResult,
) {
    let mut reported = BTreeSet::new();
    for candidate in real.into_iter().filter(|c| reported.insert(c.names.clone())) {
        if candidate.allowed {
            loot.allowed.push((number, candidate.names.clone()));
        } else {
            let names = candidate.names.join(", ");
            loot.breaches.push(format!("{what}: {names} gave the data key"));
        }
    }
}

#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod tests;
