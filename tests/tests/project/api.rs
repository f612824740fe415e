//! Generates the files in docs/api that other languages read, and checks that they are current.

#[path = "documents.rs"]
mod documents;

use quorate_authz::chain::ChainId;
use quorate_authz::deletion::pending::Cancellation;
use quorate_authz::deletion::{Deletion, DeletionScope};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_authz::service::{ServiceClaims, ServiceToken};
use quorate_core::crypto::labels::{SIGN_CANCELLATION, SIGN_DELETION};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::*;
use quorate_log::{EntryRef, HexBytes};
use quorate_protocol::api::StatementAck;
use quorate_protocol::erasure::{Attestation, RemainingKeys};
use quorate_protocol::peer::SignedTip;
use serde_json::{Value, json};

const DEPLOYMENT: DeploymentId = DeploymentId([0xde; 16]);
const ACCOUNT: AccountId = AccountId([0xac; 32]);
const CHAT: ChatId = ChatId([1; 32]);
const NOW_MS: u64 = 1_800_000_000_000;

pub fn require_current(name: &str, text: &str) {
    crate::generated::check_file(&format!("docs/api/{name}"), text);
}

pub fn require_vectors(name: &str, vectors: &Value) {
    require_current(&format!("vectors/{name}.json"), &format!("{vectors:#}\n"));
}

/// Returns a key, and its description.
fn key(byte: u8) -> (SigningKey, Value) {
    let key = SigningKey::from_seed(&Secret::take(&mut [byte; 32]));
    let shown = json!({"seed": hex::encode([byte; 32]), "public": PublicKey(key.public())});
    (key, shown)
}

fn document() -> Value {
    serde_json::from_str(&quorate_home_node::client_plane().published_document()).unwrap()
}

#[test]
fn the_openapi_document_is_the_one_that_a_home_serves() {
    require_current("openapi.json", &quorate_home_node::client_plane().published_document());
}

#[test]
fn the_openapi_document_has_nothing_that_breaks_generators() {
    let api = document();
    assert!(!api.to_string().contains(r#""items":false"#));
    let resolve = |schema: &Value| api.pointer(&schema["$ref"].as_str().unwrap()[1..]).unwrap();
    let field = |of: &str, name: &str| &api["components"]["schemas"][of]["properties"][name];
    assert_eq!(resolve(field("NewMessage", "content"))["additionalProperties"], true);
    assert!(resolve(&field("ObjectList", "objects")["items"])["properties"]["id"].is_object());
    assert_eq!(field("Append", "messages")["maxItems"], 256);
    let security = |path: &str, method: &str| &api["paths"][path][method]["security"];
    let messages = "/v1/chats/{chat}/messages";
    assert_eq!(*security(messages, "post"), json!([{"grant": []}]));
    assert_eq!(*security(messages, "get"), json!([{"grant": []}, {"session": []}]));
    assert_eq!(*security("/v1/status", "get"), json!([]));
}

/// A generated client fails on a value that the document does not list.
#[test]
fn the_enums_of_the_openapi_document_have_every_value() {
    let api = document();
    for (schema, file, name) in [
        ("ChatKind", "chats", "ChatKindName"),
        ("RoleInInbox", "sync", "InboxRole"),
        ("ListedChange", "statements", "ListedChange"),
        ("ClusterRole", "status", "ClusterRoleName"),
        ("ClusterState", "status", "Condition"),
    ] {
        let source = crate::page(&format!("engine/protocol/src/api/client/{file}.rs"));
        let body = source.split_once(&format!("pub enum {name} {{")).unwrap().1;
        let values = body.split_once('}').unwrap().0.split('"').skip(1).step_by(2);
        assert_eq!(api["components"]["schemas"][schema]["enum"], Value::from_iter(values));
    }
}

#[test]
fn the_vectors_of_deletions_are_current() {
    let (key, shown) = key(1);
    let (home, device) = (HomeId::new("ae").unwrap(), device_id(&PublicKey(key.public())));
    let own = Deletion {
        deployment: DEPLOYMENT,
        home: home.clone(),
        chat: CHAT,
        account: ACCOUNT,
        device,
        what: DeletionScope::Own,
        messages: vec![1, 4, 700],
        range: None,
        pending: false,
        objects: Vec::new(),
        epochs: vec![(2, 1), (3, 0), (9, NOW_MS - 1)],
        old: None,
        at_ms: NOW_MS,
        nonce: Nonce([0x22; 16]),
        retry: false,
        restores: Default::default(),
    };
    let of = |what, messages| Deletion { what, messages, epochs: vec![(9, 1)], ..own.clone() };
    let deletions = [
        own.clone(),
        Deletion { objects: vec![BlobId([0xb1; 16])], ..of(DeletionScope::Anyone, vec![4]) },
        Deletion { range: Some((1, 700)), ..of(DeletionScope::Me, vec![]) },
        of(DeletionScope::Former, vec![4]),
        Deletion { pending: true, epochs: vec![(9, 0)], ..of(DeletionScope::Clear, vec![]) },
        Deletion { epochs: Vec::new(), ..of(DeletionScope::Chat, vec![]) },
        Deletion {
            old: Some(Dates { from: 1_551_398_400, to: 1_554_076_800 }),
            ..of(DeletionScope::Rekey, vec![])
        },
    ];
    let row = |name: &str, label: &str, signed: &Envelope| {
        let (hash, signature) = (hex::encode(signed.hash()), &signed.signatures[0].signature);
        json!({"name": name, "label": label, "payload": signed.payload, "hash": hash, "signature": signature})
    };
    let signed = deletions.each_ref().map(|deletion| deletion.sign(&key).unwrap());
    let named = deletions.iter().zip(&signed);
    let mut rows =
        Vec::from_iter(named.map(|(d, signed)| row(d.what.name(), SIGN_DELETION, signed)));
    let cancellation = Cancellation {
        deployment: DEPLOYMENT,
        home,
        chat: CHAT,
        account: ACCOUNT,
        device,
        cancels: StatementHash(signed[4].hash()),
        at_ms: NOW_MS + 1,
    };
    rows.push(row("cancellation", SIGN_CANCELLATION, &cancellation.sign(&key)));
    require_vectors(
        "deletions",
        &json!({"deployment": DEPLOYMENT, "device": shown, "statements": rows}),
    );
}

#[test]
fn the_vectors_of_service_tokens_are_current() {
    let (key, shown) = key(2);
    let claims = ServiceClaims {
        account: ACCOUNT,
        deployment: DEPLOYMENT,
        home: HomeId::new("ae").unwrap(),
        chats: vec![CHAT],
        not_before_s: NOW_MS / 1000,
        expires_s: NOW_MS / 1000 + 600,
    };
    let token = ServiceToken::sign(&key, claims).unwrap();
    let row =
        json!({"kid": token.service(), "payload": token.claims(), "compact": token.compact()});
    require_vectors("service-tokens", &json!({"key": shown, "tokens": [row]}));
}

#[test]
fn the_vectors_of_custodians_are_current() {
    let ((key, shown), custodian) = (key(3), CustodianId::new("ch").unwrap());
    // These numbers need each length of the integer encoding.
    let entry = EntryRef { index: 70_000, leaf: [0; 32], time_ms: NOW_MS };
    let mut acks = Vec::new();
    for (chain, named, number) in [
        (ChainId::Account(ACCOUNT), json!({"account": ACCOUNT}), 0),
        (ChainId::Chat(CHAT), json!({"chat": CHAT}), 300),
    ] {
        let tip = SignedTip::sign(
            &DEPLOYMENT,
            custodian.clone(),
            chain,
            (number, [0x5a; 32]),
            &entry,
            &key,
        );
        let redated = SignedTip { signed_ms: NOW_MS + 5_000, ..tip.clone() };
        let current = redated.clone().signed(&DEPLOYMENT, &key);
        let challenge = Some(quorate_core::types::Nonce([0xc4; 16]));
        let retried = SignedTip { challenge, ..tip.clone() }.signed(&DEPLOYMENT, &key);
        let retried = matches!(chain, ChainId::Chat(_)).then_some(retried);
        let all = [tip.clone(), SignedTip { number: number + 1, ..tip }, current, redated];
        for tip in all.into_iter().chain(retried) {
            let valid = tip.verify(&DEPLOYMENT, &custodian, &chain, &key.public()).is_ok();
            let signed_bytes = hex::encode(tip.signed_bytes(&DEPLOYMENT));
            let ack = StatementAck::from(&tip);
            acks.push(
                json!({"chain": named, "ack": ack, "signed_bytes": signed_bytes, "valid": valid}),
            );
        }
    }
    let plain = Attestation {
        custodian: custodian.clone(),
        chat: CHAT,
        epoch: KeyEpoch::Content(3),
        key_id: KeyId([0x4b; 16]),
        policy: None,
        earlier: Vec::new(),
        dealt_into: Vec::new(),
        entry: 7,
        time_ms: NOW_MS,
        purged: false,
        remaining: RemainingKeys::default(),
        signature: HexBytes([0; 64]),
    };
    let full = Attestation {
        epoch: KeyEpoch::Admin(300),
        policy: Some(PolicyId([0x70; 32])),
        earlier: vec![PolicyId([0x71; 32])],
        dealt_into: vec![PolicyId([0x72; 32]), PolicyId([0x73; 32])],
        entry: 70_000,
        purged: true,
        remaining: RemainingKeys {
            of_epoch: vec![KeyId([0x4c; 16])],
            has_more: true,
            first_epochs: Some(vec![0, 300]),
            oldest_ms: Some(NOW_MS - 1),
        },
        ..plain.clone()
    };
    let [plain, full] = [plain, full].map(|attestation| attestation.sign(&DEPLOYMENT, &key));
    let attestations = [Attestation { purged: true, ..plain.clone() }, plain, full]
        .map(|a| json!({"attestation": a, "valid": a.verify(&DEPLOYMENT, &key.public()).is_ok()}));
    let vectors = json!({"deployment": DEPLOYMENT, "log_key": shown, "acks": acks, "attestations": attestations});
    require_vectors("custodians", &vectors);
}

/// This vector comes from a real deployment, because ECDSA signatures are random.
///
/// `the_proof_of_a_real_deployment_verifies` writes it.
#[test]
fn the_vector_of_a_proof_verifies() {
    use quorate_client::accounts::TrustedCustodians;
    use quorate_deployment::pki::charter::{CHARTER_FILE, Charter};
    use quorate_protocol::api::DeletionProof;
    let vector: Value = serde_json::from_str(&crate::page("docs/api/vectors/proof.json")).unwrap();
    let charter: Charter = serde_json::from_value(vector["charter"].clone()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(CHARTER_FILE), charter.to_json()).unwrap();
    for (name, member) in &charter.members {
        member.save(&dir.path().join(format!("{name}.json"))).unwrap();
    }
    let trust = quorate_client::accounts::trust::trust_file_of_dir(dir.path()).unwrap();
    assert_eq!(json!(trust), vector["trust"]);
    let trusted = TrustedCustodians::of_dir(dir.path()).unwrap().at(charter.issued_ms);
    let mut proof: DeletionProof = serde_json::from_value(vector["proof"].clone()).unwrap();
    assert_eq!(json!(trusted.verify_deletion(&proof).unwrap().level), vector["level"]);
    let later = trusted.at(charter.issued_ms + 500 * 86_400_000);
    assert!(later.verify_deletion(&proof).unwrap_err().what.contains("retired"));
    assert_eq!(json!(later.unproven_deletion(&proof).unwrap().level), vector["level"]);
    proof.deletion.recorded_ms += 1;
    assert!(later.unproven_deletion(&proof).is_none());
    assert!(trusted.verify_deletion(&proof).is_err());
}

/// The TypeScript SDK's test of the same rules writes this vector.
#[test]
fn a_client_follows_only_the_news_that_the_vectors_allow() {
    use quorate_protocol::known_trust::KnownTrust;
    let vector: Value = serde_json::from_str(&crate::page("docs/api/vectors/news.json")).unwrap();
    for case in vector["cases"].as_array().unwrap() {
        let mut known: KnownTrust = serde_json::from_value(vector["trust"].clone()).unwrap();
        for news in case["news"].as_array().unwrap() {
            known.follow(&serde_json::from_value(news.clone()).unwrap());
        }
        let ch = known.keys(vector["now_ms"].as_u64().unwrap()).into_values().next().unwrap();
        let reached = json!([known.charter.revision, ch.present.map(|period| period.number)]);
        assert_eq!(reached, json!([case["revision"], case["period"]]), "{}", case["name"]);
    }
}
