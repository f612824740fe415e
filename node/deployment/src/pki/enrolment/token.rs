//! A company's answer to a node's request: a line with the signature, and then JSON.

use super::request::NodeRequest;
use super::{EnrolError, Founding};
use crate::config::Config;
use crate::pki::ca::BACKDATE;
use crate::pki::descriptor::{Descriptor, verifying};
use crate::pki::trust::bundle::Bundle;
use ed25519_dalek::{Signature, Signer, SigningKey};
use quorate_core::crypto::labels::SIGN_NODE_TOKEN;
use quorate_core::types::{NodeId, WallMs};
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub const TOKEN_HOURS: u64 = 24;
pub const TOKEN_BYTES_MAX: usize = 1 << 20;
const HEADER: &str = "quorate-token-1 ";

/// The signed part of a token. Nothing in it is secret.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::pki) struct TokenBody {
    pub issued_ms: WallMs,
    pub request: NodeRequest,
    pub issuer_pem: String,
    pub config: Config,
    pub bundle: Bundle,
    /// The text of `officers.json`, for a custodian's founding nodes.
    pub first_statements: Option<String>,
    pub founding: Option<Founding>,
}

fn signed_bytes(json: &str) -> Vec<u8> {
    [SIGN_NODE_TOKEN.as_bytes(), &[0], json.as_bytes()].concat()
}

impl TokenBody {
    /// Returns the text of the token's file.
    pub fn sign(&self, identity: &SigningKey) -> String {
        let json = serde_json::to_string(self).expect("strings and numbers only");
        let signature = hex::encode(identity.sign(&signed_bytes(&json)).to_bytes());
        format!("{HEADER}{signature}\n{json}\n")
    }
}

/// A token that the company named in it has signed. That company may be anybody.
#[derive(Debug)]
pub struct Token {
    pub(super) body: TokenBody,
}

impl Token {
    pub fn parse(bytes: &[u8]) -> Result<Self, EnrolError> {
        let malformed = |why: &str| EnrolError::Malformed(why.into());
        if bytes.len() > TOKEN_BYTES_MAX {
            return Err(malformed("it is too large"));
        }
        let text = String::from_utf8_lossy(bytes);
        let parts = text.trim().strip_prefix(HEADER).and_then(|rest| rest.split_once('\n'));
        let (signature, json) = parts.ok_or_else(|| malformed("it is another kind of file"))?;
        let body = serde_json::from_str(json)
            .map_err(|_| malformed("it is incomplete, changed, or from another version"))?;
        let token = Self { body };
        let verify = || {
            let signature = Signature::from_slice(&hex::decode(signature.trim()).ok()?).ok()?;
            let key = verifying(&token.company().identity_key)?;
            key.verify_strict(&signed_bytes(json), &signature).ok()
        };
        verify().ok_or_else(|| malformed("its signature is wrong"))?;
        Ok(token)
    }

    pub fn company(&self) -> &Descriptor {
        &self.body.bundle.members[&self.body.bundle.issuer].descriptor
    }

    pub fn node(&self) -> NodeId {
        self.body.config.node
    }

    pub(super) fn renewal_command(&self) -> String {
        format!("quorate {} token DIR --node {}", self.company().role, self.node())
    }

    pub(super) fn check_time(&self, now_ms: WallMs) -> Result<(), EnrolError> {
        if Duration::from_millis(self.body.issued_ms.saturating_sub(now_ms)) > BACKDATE {
            return Err(EnrolError::Future(self.renewal_command()));
        }
        if now_ms.saturating_sub(self.body.issued_ms) > TOKEN_HOURS * 3_600_000 {
            return Err(EnrolError::Expired(self.renewal_command()));
        }
        Ok(())
    }
}
