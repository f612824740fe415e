//! Hand-made vaults, key files and disk images of three custodians, for the attacker's tests.

use super::*;
use crate::checker::simulate::SplitMix64;
use crate::checker::testing::Directory;
use quorate_authz::unlock::{Provider, SlotPublic, SlotTable};
use quorate_core::crypto::seal::{Place, ShareBinding};
use quorate_core::crypto::vault::KeyKind;
use quorate_core::crypto::{vault, wrap};
use quorate_core::sharing::split;
use quorate_core::types::{KeyPurpose, RootKey, Secret, WrappingKey, codec};
use rand_core::{TryCryptoRng, TryRng};
use serde_json::{Value as Json, json};
use std::convert::Infallible;

struct Weak(SplitMix64);

impl TryRng for Weak {
    type Error = Infallible;
    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.bits() as u32)
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.bits())
    }
    fn try_fill_bytes(&mut self, dst: &mut [u8]) -> Result<(), Infallible> {
        dst.fill_with(|| self.0.bits() as u8);
        Ok(())
    }
}
impl TryCryptoRng for Weak {}

fn secret(byte: u8) -> Secret<32> {
    Secret::from_slice(&[byte; 32]).unwrap()
}

#[derive(serde::Serialize)]
struct FixtureEntry {
    kind: KeyKind,
    version: u32,
    #[serde(with = "serde_bytes")]
    locked: Vec<u8>,
}

pub(crate) const CANARY: &str = "canary 5b0c1f6e2d";
/// Any two of these custodians can recover a key.
pub(crate) const NAMES: [&str; 3] = ["at", "ch", "de"];

/// Writes the files, and returns an `attack.json` for the custodians in `stolen`.
pub(crate) fn deployment(dir: &Directory, stolen: &[&str]) -> Json {
    let mut rng = Weak(SplitMix64(7));
    let (deployment, chat) = (DeploymentId([1; 16]), ChatId([0xc4; 32]));
    let (key_id, policy) = (KeyId([3; 16]), PolicyId([4; 32]));
    let leaf = |name: &&str| Structure::Leaf(CustodianId::new(name).unwrap());
    let structure = Structure::Gate { threshold: 2, children: NAMES.iter().map(leaf).collect() };
    let mut key = [0; 32];
    rng.try_fill_bytes(&mut key).unwrap();
    let key = DataKey(Secret::take(&mut key));
    let message = Subkeys::derive(&key).message;
    let (key_there, gap) = (key.expose(), [0; 64]);
    let core = [&gap, &key_there[..], &gap, message.expose()].concat();
    dir.write("images/home.core", core);
    let check = key_check(&key);
    dir.write("images/home.img", [b"sealed records and ", &check[..]].concat());
    for (i, (custodian, share)) in
        split(&structure, &key, &mut rng).unwrap().into_iter().enumerate()
    {
        let i = i as u8;
        let place = Place { deployment, custodian: custodian.clone() };
        let (unlock, root, wrapping) = (secret(10 + i), RootKey(secret(20 + i)), secret(30 + i));
        let slot =
            SlotPublic::new(CustodianId::new("key-file").unwrap(), Provider::KeyFile, &unlock);
        let table = SlotTable::seal(&place, 1, 1, &[slot], &root, &mut rng).unwrap();
        let entry = FixtureEntry {
            kind: KeyKind::Wrapping,
            version: 3,
            locked: vault::lock(
                &root,
                &format!("{deployment}/{custodian}/1/wrapping/3"),
                [9; 24],
                &wrapping,
            ),
        };
        let file = codec::encode(1, &(serde_bytes::ByteBuf::from(table.encode()), vec![entry]));
        dir.write(&format!("{custodian}/keys.vault"), file);
        dir.write(&format!("{custodian}/key"), hex::encode([10 + i; 32]) + "\n");
        let binding = ShareBinding {
            deployment,
            custodian: custodian.clone(),
            chat,
            key_id,
            purpose: KeyPurpose::Content,
            policy,
        };
        let wrapped = wrap::wrap(&WrappingKey(wrapping), 3, &binding, [7; 24], &share);
        let junk = [0xaa; 1000];
        // The last custodian uses the store's row layout, the others the raft log's.
        let epoch = [&[32][..], &chat.0, &[0, 5]].concat();
        let split = [&[32][..], &policy.0, &[32], &[0; 32]].concat();
        let log = [&epoch[..], &[16], &key_id.0, &split, &[72], &wrapped].concat();
        let row = [&[0x10][..], &key_id.0, &junk, &epoch, &split, &[3, 72], &wrapped].concat();
        let image = [&junk[..], if i == 2 { &row } else { &log }, &junk].concat();
        dir.write(&format!("images/{custodian}.img"), image);
    }
    let custodian = |name: &&str| {
        json!({
            "name": name, "custodian": name, "files": [format!("images/{name}.img")],
            "vaults": [{"node": 1, "vault": format!("{name}/keys.vault"), "key_file": format!("{name}/key")}],
        })
    };
    let home = json!({"name": "home", "files": ["images/home.img"]});
    let sites: Vec<Json> = stolen.iter().map(custodian).chain([home]).collect();
    json!({
        "deployment": deployment, "canaries": [CANARY], "sites": sites,
        "targets": [{"chat": chat, "key_id": key_id, "policy": policy, "structure": structure, "check": hex::encode(check)}],
    })
}
