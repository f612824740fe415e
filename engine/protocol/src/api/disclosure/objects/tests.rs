//! Tampers with the parts for two objects in every possible way.

use super::*;
use quorate_authz::officers::{DocumentHash, OfficerKey, OrderScope};
use quorate_core::crypto::disclosure::{PartSender, hash};
use quorate_core::types::{CustodianId, KeyId};
use rand::SeedableRng;
use rand_chacha::ChaCha20Rng;

const D: DeploymentId = DeploymentId([1; 16]);
const ORDER: OrderId = OrderId([5; 32]);
const CHAT: ChatId = ChatId([1; 32]);

fn recipient(n: u8) -> RecipientKey {
    RecipientKey::from_seed(&Secret::take(&mut [n; 32]))
}

fn home() -> HomeId {
    HomeId::new("ae").unwrap()
}

fn order() -> Order {
    Order {
        issuer: "a court".into(),
        legal_basis: "file 1".into(),
        country: None,
        basis_kind: None,
        document_hash: DocumentHash([1; 32]),
        scope: OrderScope {
            chats: [CHAT].into(),
            accounts: BTreeSet::new(),
            chat_range: None,
            from_ms: 1_000,
            to_ms: 2_000,
        },
        reason: "served".into(),
        submitted_by: OfficerKey([3; 32]),
        expires_ms: 9_000,
        recipient: hex::encode(&recipient(1).public().0),
    }
}

/// A part with the objects of these numbers, complete at these times.
fn part(after: Option<u8>, next: Option<u8>, objects: &[(u8, WallMs)]) -> Part {
    let rng = &mut ChaCha20Rng::seed_from_u64(after.map_or(0, u64::from));
    let id = |n: u8| BlobId([n; 16]);
    let at = PartBinding { deployment: D, home: home(), order: ORDER, chat: CHAT, from: 0 };
    let (sender, encapsulated) = PartSender::new(&recipient(1).public(), at, rng).unwrap();
    let (mut listed, mut records) = (Vec::new(), Vec::new());
    for (n, at_ms) in objects {
        let key = BlobKey(Secret::take(&mut [*n; 32]));
        let chunks = blob::Manifest::new(5, 16, vec![[*n; 16]]).unwrap();
        let said = DisclosedObject {
            chat: CHAT,
            object: id(*n),
            at_ms: *at_ms,
            preserved: false,
            device: "d".into(),
            name: Some("cat.jpg".into()),
            media_type: None,
            key: SecretText(hex::encode([*n; 32])),
            manifest: STANDARD.encode(chunks.seal(&key, &id(*n), [7; 24])),
        };
        let said = serde_json::to_vec(&said).unwrap();
        let sealed = sender.seal_object(&id(*n), [*n; 24], &said);
        listed.push(ListedObject {
            object: id(*n),
            epoch: 3,
            at_ms: *at_ms,
            length: 5,
            chunk_bytes: 16,
            sealed: HexBytes(hash(&sealed)),
        });
        records.push(STANDARD.encode(sealed));
    }
    let manifest = ObjectsManifest {
        preserved_since_ms: None,
        pending_until_ms: None,
        deployment: D,
        home: home(),
        order: ORDER,
        chat: CHAT,
        records_of: RecordsOf::Everybody,
        after: after.map(id),
        next: next.map(id),
        made_ms: 5_000,
        encapsulated: HexBytes(hash(&encapsulated)),
        opened: vec![OpenedEpoch {
            epoch: 3,
            key: KeyId([7; 16]),
            releases: vec![(CustodianId::new("ch").unwrap(), 4)],
        }],
        withheld: Vec::new(),
        objects: listed,
    };
    Part {
        manifest: serde_json::to_string(&manifest).unwrap(),
        encapsulated: STANDARD.encode(encapsulated),
        records,
    }
}

fn whole() -> Vec<Part> {
    vec![part(None, Some(4), &[(2, 1_000), (4, 1_500)]), part(Some(4), None, &[(9, 1_999)])]
}

#[test]
fn a_deletion_that_is_pending_only_in_a_part_of_objects_is_a_gap() {
    let manifest: ObjectsManifest = serde_json::from_str(&whole()[0].manifest).unwrap();
    for pending_until_ms in [None, Some(9)] {
        let mut gaps = crate::api::disclosure::gaps::Gaps::default();
        gaps.add_objects(&ObjectsManifest { pending_until_ms, ..manifest.clone() });
        assert_eq!(gaps.is_complete(), pending_until_ms.is_none());
    }
}

#[test]
fn objects_open_whole_and_in_order_or_not_at_all() {
    let open = |parts: &[Part], key: u8| {
        let chats = [CHAT].into();
        open_objects((&ORDER, &order()), (&D, &home()), &chats, parts, &recipient(key))
    };
    let (manifests, objects) = open(&whole(), 1).unwrap();
    let found: Vec<_> = objects.iter().map(|o| (o.object.0[0], o.at_ms)).collect();
    assert_eq!(found, [(2, 1_000), (4, 1_500), (9, 1_999)]);
    assert_eq!((manifests.len(), objects[0].name.as_deref()), (2, Some("cat.jpg")));
    let (_, chunks) = objects[0].open().unwrap();
    assert_eq!((chunks.length(), chunks.tag(0)), (5, Some([2; 16])));
    let shown = format!("{objects:?}");
    assert!(!shown.contains(&hex::encode([2; 32])), "{shown}");

    let refused = |change: &dyn Fn(&mut Vec<Part>), why: &str| {
        let mut parts = whole();
        change(&mut parts);
        let e = open(&parts, 1).unwrap_err().to_string();
        assert!(e.contains(why), "{why} is not in: {e}");
    };
    let rewritten = |part: &mut Part, from: &str, to: &str| {
        assert!(part.manifest.contains(from), "{from}");
        part.manifest = part.manifest.replacen(from, to, 1);
    };
    refused(&|p| drop(p.remove(0)), "out of order");
    refused(&|p| drop(p.remove(1)), "incomplete");
    refused(&|p| p.clear(), "incomplete");
    refused(&|p| p.swap(0, 1), "out of order");
    refused(&|p| p.push(p[1].clone()), "out of order");
    refused(&|p| p[0].records.swap(0, 1), "not the record that was signed");
    refused(&|p| drop(p[0].records.pop()), "1 objects, 2 are listed");
    refused(&|p| p[1] = part(Some(4), None, &[(9, 2_000)]), "outside the order's dates");
    refused(&|p| p[1] = part(Some(4), None, &[(3, 1_100)]), "listed out of order");
    refused(
        &|p| rewritten(&mut p[1], "\"epoch\":3,\"key\"", "\"epoch\":4,\"key\""),
        "not listed as opened",
    );
    refused(&|p| rewritten(&mut p[1], "1999", "1998"), "another position than in the manifest");
    refused(&|p| rewritten(&mut p[1], "\"length\":5", "\"length\":6"), "differs in length");
    refused(&|p| rewritten(&mut p[0], "everybody", "accounts"), "in scope");
    refused(&|p| rewritten(&mut p[0], "\"home\":\"ae\"", "\"home\":\"af\""), "at home af");
    let e = open(&whole(), 2).unwrap_err().to_string();
    assert!(e.contains("cannot be decrypted"), "{e}");
}
