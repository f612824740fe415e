//! Checks `docs/grants.md` and its vectors against the code.

use super::*;

const PAGE: &str = include_str!("../../../../../docs/grants.md");

/// The test vectors for authors of other clients.
fn vectors() -> Value {
    let accepted = |name: &str, c: Claims| {
        let g = Grant::sign(device(1), &key(1), c).unwrap();
        json!({"name": name, "compact": g.compact(), "payload": g.claims(), "hash": hex::encode(g.hash().0)})
    };
    let write =
        Claims { actions: vec![GrantAction::Read, GrantAction::Write], old: None, ..claims() };
    let mut rows = vec![accepted("read", claims()), accepted("write", write)];
    let wanted = [
        "alg none",
        "alg HS256",
        "crit",
        "typ JWT",
        "padding",
        "bits that no byte takes up",
        "an extra dot at the end",
        "exp twice",
        "exp 1e3",
        "a claim nobody knows",
        "no secret_sha256",
        "901 seconds",
        "old null",
        "a chat twice",
        "old backwards",
        "no signature",
    ];
    let refused = hostile();
    for name in wanted {
        let (_, text, why) = refused.iter().find(|(n, _, _)| *n == name).unwrap();
        rows.push(json!({"name": name, "compact": text, "refused": why.code()}));
    }
    let key_of = json!({"seed": hex::encode([1; 32]), "public": PublicKey(key(1).public()), "kid": device(1)});
    let signature = hex::encode(secret().sign_lease(&"ch".parse().unwrap(), &[0x1e; 32]));
    let lease = json!({"custodian": "ch", "hash": hex::encode([0x1e; 32]), "signature": signature});
    let secret = hex::encode(secret().0.expose());
    json!({"device": key_of, "secret": secret, "lease": lease, "vectors": rows})
}

#[test]
fn the_file_has_these_vectors() {
    let file = include_str!("../../../../../docs/api/vectors/grants.json");
    let (page, want): (Value, _) = (serde_json::from_str(file).unwrap(), vectors());
    assert!(page == want, "grants.json should be:\n{want:#}");
    // Verify the vectors using only the data in the file.
    let PublicKey(public) = page["device"]["public"].as_str().unwrap().parse().unwrap();
    for v in page["vectors"].as_array().unwrap() {
        let read = Grant::parse(v["compact"].as_str().unwrap());
        match v["refused"].as_str() {
            Some(code) => assert_eq!(read.unwrap_err().code(), code),
            None => read.unwrap().verify(&public).unwrap(),
        }
    }
}

#[test]
fn the_page_has_every_reason() {
    let mut codes = BTreeSet::new();
    for why in GrantRefusal::ALL {
        let row = format!("| `{}` | {} |", why.code(), why.text());
        assert!(PAGE.contains(&row), "missing in docs/grants.md:\n{row}");
        assert!(codes.insert(why.code()));
        assert_eq!(serde_json::to_value(why).unwrap(), json!(why.code()));
    }
}
