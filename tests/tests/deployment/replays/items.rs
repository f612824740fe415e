//! Finds tokens, cookies and signed statements in whatever bytes a party has.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorate_authz::envelope::{Envelope, Signature};
use quorate_log::publish::BundleFields;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Everything that could serve as a credential.
#[derive(Clone, Default)]
pub struct Items {
    /// Grants, service tokens and auditors' tokens, each with its secret if that follows it.
    pub tokens: BTreeSet<String>,
    /// Values of the header `Cookie`.
    pub cookies: BTreeSet<String>,
    /// Signed statements of any kind, by payload.
    pub statements: BTreeMap<String, Envelope>,
}

impl Items {
    /// Adds the items in a file, or in all files below a directory.
    pub fn add_files(&mut self, path: &Path) {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.for_each(|entry| self.add_files(&entry.unwrap().path())),
            // A running node may have removed the file.
            Err(_) => self.add_bytes(&std::fs::read(path).unwrap_or_default()),
        }
    }

    /// Adds the newest grant, and the newest statement of each kind, in a file of disclosed fields.
    ///
    /// Evidence has no signature, so the two parts of its proof that resemble one take its place.
    pub fn add_evidence(&mut self, path: &Path) {
        let file: BundleFields = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let (mut token, mut statements) = (None, BTreeMap::new());
        for field in file.entries.iter().flat_map(|entry| &entry.disclosed_fields) {
            let Some((head, text)) = field.text.split_once(' ') else { continue };
            let Ok(head) = URL_SAFE_NO_PAD.decode(head) else { continue };
            let signature = |pair: &[u8]| [&pair[32..64], &pair[96..128]].concat();
            if text.starts_with('{') {
                let signatures = Vec::from_iter(head.chunks(128).map(|pair| Signature {
                    key: format!("ed25519:{}", hex::encode(&pair[..32])),
                    signature: hex::encode(signature(pair)),
                }));
                let first_field = text.split(':').next();
                statements.insert(first_field, Envelope { payload: text.to_owned(), signatures });
            } else {
                token = Some(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature(&head))));
            }
        }
        self.tokens.extend(token);
        self.statements.extend(statements.into_values().map(|s| (s.payload.clone(), s)));
    }

    pub fn add_bytes(&mut self, bytes: &[u8]) {
        const BLOCK: usize = 4096;
        for (number, block) in bytes.chunks(BLOCK).enumerate() {
            // Most of a write-ahead log is empty.
            if *block == [0; BLOCK] {
                continue;
            }
            for at in number * BLOCK..number * BLOCK + block.len() {
                match &bytes[at..] {
                    rest @ [b'e', b'y', b'J', ..] => self.tokens.extend(token(rest)),
                    rest @ [b'0'..=b'9', b'.', ..] => self.cookies.extend(cookie(rest)),
                    rest @ [b'{', b'"' | b'\n', ..] => {
                        self.statements.extend(statement(rest).map(|s| (s.payload.clone(), s)));
                    }
                    _ => {}
                }
            }
        }
    }
}

fn token(bytes: &[u8]) -> Option<String> {
    const SIGNATURE_CHARS: usize = 86;
    const SECRET_CHARS: usize = 64;
    let is_allowed = |byte: &&u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(byte);
    let text = String::from_iter(bytes.iter().take_while(is_allowed).map(|&b| char::from(b)));
    let end = text.match_indices('.').nth(1)?.0 + 1 + SIGNATURE_CHARS;
    let has_secret = text.get(end..)?.starts_with('~');
    text.get(..if has_secret { end + 1 + SECRET_CHARS } else { end }).map(str::to_owned)
}

fn cookie(bytes: &[u8]) -> Option<String> {
    let value = std::str::from_utf8(bytes.get(..66)?).ok()?;
    let is_hex = value[2..].bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex.then(|| format!("__Secure-quorate-session={value}"))
}

/// Reads a statement as JSON, or in the binary encoding from its payload on.
fn statement(bytes: &[u8]) -> Option<Envelope> {
    if let Some(Ok(statement)) = serde_json::Deserializer::from_slice(bytes).into_iter().next() {
        return Some(statement);
    }
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let (payload, rest) = bytes.split_at(values.byte_offset());
    let (&count, mut rest) = rest.split_first().filter(|(count, _)| (1..=8).contains(*count))?;
    let mut text = |length: u8| {
        let (text, after) = rest.strip_prefix(&[length])?.split_at_checked(length.into())?;
        rest = after;
        String::from_utf8(text.into()).ok()
    };
    let signatures = (0..count).map(|_| Some(Signature { key: text(72)?, signature: text(128)? }));
    let signatures = signatures.collect::<Option<_>>()?;
    Some(Envelope { payload: String::from_utf8(payload.into()).ok()?, signatures })
}

#[test]
#[ignore = "slow"]
fn items_are_found_among_other_bytes() {
    let signed = |payload: &str| Envelope {
        payload: payload.into(),
        signatures: vec![Signature { key: "a".repeat(72), signature: "b".repeat(128) }],
    };
    let (grant, hex) = (format!("eyJa.eyJb.{}", "s".repeat(86)), "5e".repeat(32));
    let mut items = Items::default();
    items.add_bytes(format!("\0{grant}rest {grant}~{hex}rest 1.{hex};").as_bytes());
    items.add_bytes(&quorate_core::types::codec::encode(1, &(7, signed(r#"{"a":1}"#), 7)));
    items.add_bytes(&serde_json::to_vec_pretty(&[signed(r#"{"b":2}"#)]).unwrap());
    assert_eq!(items.tokens, [format!("{grant}~{hex}"), grant].into());
    assert_eq!(items.cookies.len(), 1);
    assert!(items.statements.into_values().eq([signed(r#"{"a":1}"#), signed(r#"{"b":2}"#)]));
}
