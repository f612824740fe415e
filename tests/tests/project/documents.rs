//! Vectors of descriptors, charters and register entries, and of the texts derived from a charter.

use super::{NOW_MS, require_vectors};
use ed25519_dalek::{Signer, SigningKey};
use quorate_authz::officers::{DocumentHash, Statement, testkit as officers};
use quorate_core::crypto::labels::SIGN_DESCRIPTOR;
use quorate_core::types::StatementHash;
use quorate_core::version::OLDEST_LEVEL;
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::charter::{Charter, Terms};
use quorate_deployment::pki::descriptor::{Body, Descriptor, public_key};
use quorate_deployment::pki::testkit;
use quorate_deployment::trust_file::TrustFile;
use quorate_protocol::api::journal::ReceiptLine;
use quorate_protocol::api::register::{DisclosedMetadata, HomeEvent, RegisterEntry};
use serde_json::{Value, json};
use std::path::Path;

/// ECDSA signatures are random, so all companies share this certificate.
const CA_PEM: &str = "-----BEGIN CERTIFICATE-----
MIIB3jCCAYOgAwIBAgIQeXyTJGCWrVWpPw7HZD7KZTAKBggqhkjOPQQDAjBNMSAw
HgYDVQQDDBdRdW9yYXRlIENBIGN1c3RvZGlhbiBjaDEpMCcGA1UECgwgZDczOTMz
MjllNGJiMmU2YzhkMzcxYzI1ODllNjk1YmUwHhcNMjcwMTAyMTY1MzM2WhcNMzYx
MjMwMTY1ODM2WjBNMSAwHgYDVQQDDBdRdW9yYXRlIENBIGN1c3RvZGlhbiBjaDEp
MCcGA1UECgwgZDczOTMzMjllNGJiMmU2YzhkMzcxYzI1ODllNjk1YmUwWTATBgcq
hkjOPQIBBggqhkjOPQMBBwNCAAQzduDzhQW1+88fQuuA9CSFYp5PQpIdf0Mx2Q5K
OoC1B2XU0eNqTNzV/MAIIbWFuUOEWGq5TRwxTEIA/kqQvXq2o0UwQzAOBgNVHQ8B
Af8EBAMCAQYwHQYDVR0OBBYEFNITUjiTTlyw83RecjINUQz6sMKfMBIGA1UdEwEB
/wQIMAYBAf8CAQEwCgYIKoZIzj0EAwIDSQAwRgIhAMJjimRd/Sm9DbVFIhoZckiH
kl9tZd210jkBYDApNxvuAiEA8kwf5Lg2fho1D4bm70UGOY4b/lVIkqroxIUcN/yc
T4g=
-----END CERTIFICATE-----
";
const FIRST_POLICY: &str = "[policy.default]\nthreshold = 2\nmembers = ['ch', 'is', 'de']";
const POLICY: &str = "[policy.default]
threshold = 2
members = ['ch', 'is', { bloc = 'eu', threshold = 1, members = ['de', 'nl'] }]
[bloc]
eu = ['de', 'nl']";

fn key(seed: u8) -> SigningKey {
    SigningKey::from_bytes(&[seed; 32])
}

/// Returns a real descriptor, with keys from `seed` and the two seeds after it.
fn member(role: ClusterRole, name: &str, seed: u8) -> Descriptor {
    let (dir, nodes) = (tempfile::tempdir().unwrap(), u64::from(role != ClusterRole::Authority));
    let real = testkit::entity(dir.path(), role, name, nodes).descriptor;
    let [identity_key, second, third] = [0, 1, 2].map(|n| public_key(&key(seed + n)));
    // A real descriptor has the level of this version, which would change the signed bytes.
    let mut body =
        Body { ca_pem: CA_PEM.into(), identity_key, level: OLDEST_LEVEL, ..(*real).clone() };
    if let Some(period) = &mut body.first_period {
        (period.identity_key, period.log_key, period.witness_key) = (identity_key, second, third);
        period.until_ms = NOW_MS;
    }
    for own in &mut body.statement_keys {
        (own.public, own.not_before_ms, own.not_after_ms) = (second, NOW_MS, NOW_MS + 86_400_000);
    }
    let Statement::Bootstrap(first) = officers::bootstrap(3, 2) else { unreachable!() };
    body.first_officers = (name == "ch").then_some(first);
    Descriptor::sign(body, &key(seed)).unwrap()
}

/// Lists files that the home's identity key has signed, of which readers refuse most.
fn descriptors(home: &Descriptor) -> Vec<Value> {
    let own = json!(home)["descriptor"].to_string();
    let with = |field: &str| format!("{{{field},{}", &own[1..]);
    let lower = hex::encode(home.identity_key.0);
    let cases = [
        ("as this program writes it", true, own.clone()),
        ("a contact, in another place", true, with(r#""contact":"+971 4 555 0100""#)),
        ("an empty field", true, with(r#""former_identities":[]"#)),
        ("an ignorable field", true, with(r#""ignorable":{"z":"Zürich","a":"1"}"#)),
        ("an unknown field", false, with(r#""status_page":"x""#)),
        ("a repeated field", false, with(r#""revision":2"#)),
        ("a repeated node", false, with(r#""issuers_from":{"1":9,"1":1}"#)),
        ("a repeated ignorable field", false, with(r#""ignorable":{"a":"1","a":"2"}"#)),
        ("a reserved key", false, with(r#""ignorable":{"$serde_json::a":"1"}"#)),
        ("a needless escape", false, with(r#""contact":"\u0061""#)),
        ("a contact that controls a terminal", false, with(r#""contact":"\u001b[2J""#)),
        ("a contact with markup", false, with(r#""contact":"<b>""#)),
        ("hex in upper case", false, own.replace(&lower, &lower.to_uppercase())),
    ];
    let case = |(name, valid, text): (&str, bool, String)| {
        let signature = key(10).sign(format!("{SIGN_DESCRIPTOR}\0{text}").as_bytes());
        let signature = hex::encode(signature.to_bytes());
        let file = format!(r#"{{"format":1,"descriptor":{text},"signature":"{signature}"}}"#);
        let read = Descriptor::from_json(file.as_bytes(), Path::new("ae.json"));
        let written = read.ok().map(|read| serde_json::to_string(&read).unwrap());
        assert_eq!(written.as_ref(), valid.then_some(&file), "{name}");
        json!({"name": name, "valid": valid, "file": file})
    };
    cases.into_iter().map(case).collect()
}

fn register() -> Value {
    let metadata = DisclosedMetadata {
        at_ms: NOW_MS,
        legal_basis: "§ 7, case 12".into(),
        document_hash: DocumentHash([0xd0; 32]),
        categories: ["members".into(), "times".into()].into(),
        accounts: 2,
        records: 300,
    };
    let disclosure_hash = metadata.hash();
    let event = HomeEvent::Disclosure { by: "ada".into(), metadata };
    let entry = RegisterEntry::write(1, StatementHash::default(), NOW_MS, event).unwrap();
    let receipts = json!([{
        "custodian": "ch", "entry": 300, "leaf": "1e".repeat(32), "time_ms": NOW_MS,
        "request": "2e".repeat(16), "signature": "3e".repeat(64),
    }]);
    let lines: Vec<ReceiptLine> = serde_json::from_value(receipts.clone()).unwrap();
    json!({
        "entry": serde_json::to_string(&entry).unwrap(), "hash": entry.hash(),
        "disclosure_hash": disclosure_hash,
        "receipts": receipts, "receipts_hash": ReceiptLine::hash_of_all(&lines),
    })
}

/// After a release, other versions have signed these bytes: only add to the file then.
#[test]
fn documents_and_the_texts_derived_from_a_charter_keep_their_bytes() {
    let home = member(ClusterRole::Home, "ae", 10);
    let mut members = vec![home.clone(), member(ClusterRole::Authority, "id-ee", 20)];
    for (name, seed) in [("ch", 30), ("is", 40), ("de", 50), ("nl", 60)] {
        members.push(member(ClusterRole::Custodian, name, seed));
    }
    let first = Charter::try_from(Terms::first(&members, FIRST_POLICY, NOW_MS)).unwrap();
    let policy_file = POLICY.to_owned();
    let lost = ["nl".parse().unwrap()].into();
    let charter = first.revised(Terms { policy_file, lost, ..first.next(NOW_MS + 1) }).unwrap();
    let endorsed = TrustFile::text_of(&charter);
    let whole = TrustFile::of(&charter, &[]).to_json();
    assert_eq!(endorsed, whole, "a field of the trust file is missing in ENDORSED_FIELDS");
    let statements = charter.statements(&officers::ch()).unwrap().map(|signed| signed.payload);
    let vectors = json!({
        "descriptors": descriptors(&home),
        "charter": {
            "text": String::from_utf8(charter.to_json()).unwrap(), "hash": charter.hash(),
            "endorsed_text": endorsed, "statements_of_ch": statements,
        },
        "register": register(),
    });
    require_vectors("documents", &vectors);
}
