//! Fuzzes grants, which custodians receive from untrusted homes.

use super::mutate::{FuzzRng, Kind};
use super::run::Target;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_authz::grant::{Claims, Grant, GrantAction};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::*;

/// Mutates either `header LF payload`, which is then correctly signed, or the compact text. Only
/// well-formed grants may parse, and only the signed text may verify.
pub(crate) fn grant() -> Target {
    let mut rng = FuzzRng::new(0, "grant", 0);
    let key = SigningKey::generate(rng.inner());
    let claims = Claims {
        account: AccountId([1; 32]),
        deployment: DeploymentId([2; 16]),
        home: HomeId::new("ae").expect("a valid name"),
        actions: vec![GrantAction::Read, GrantAction::Write],
        chats: vec![ChatId([1; 32]), ChatId([2; 32])],
        old: Some(Dates { from: 3, to: 9 }),
        not_before_s: 1_800_000_000,
        expires_s: 1_800_000_900,
        secret_hash: Default::default(),
        secret_public: Default::default(),
    };
    let original = Grant::sign(DeviceId([4; 32]), &key, claims).expect("a valid grant");
    let decoded: Vec<String> = original
        .compact()
        .split('.')
        .take(2)
        .map(|part| URL_SAFE_NO_PAD.decode(part).expect("our own encoding"))
        .map(|bytes| String::from_utf8(bytes).expect("JSON"))
        .collect();
    let corpus = vec![original.compact().as_bytes().to_vec(), decoded.join("\n").into_bytes()];
    let check = move |bytes: &[u8]| {
        let Ok(text) = std::str::from_utf8(bytes) else {
            return false;
        };
        if let Some((header, payload)) = text.split_once('\n') {
            let encode = |part: &str| URL_SAFE_NO_PAD.encode(part);
            let signed = format!("{}.{}", encode(header), encode(payload));
            let signature = URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()));
            let Ok(grant) = Grant::parse(&format!("{signed}.{signature}")) else {
                return false;
            };
            assert_eq!(grant.verify(&key.public()), Ok(()));
            // Accepted claims can be signed again.
            let again = Grant::sign(*grant.device(), &key, grant.claims().clone());
            let again = again.expect("accepted claims can be signed");
            assert_eq!(again.claims(), grant.claims());
            return true;
        }
        let Ok(grant) = Grant::parse(text) else {
            return false;
        };
        let holds = grant.verify(&key.public()).is_ok();
        assert_eq!(holds, text == original.compact(), "{text}");
        holds
    };
    Target {
        corpus,
        kind: Kind::Text,
        iterations: 25_000,
        allocation_bytes_max: 4 << 20,
        check: Box::new(check),
    }
}
