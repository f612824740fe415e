//! Reads what an OpenID provider sends: its discovery document, key set, replies and ID tokens.
//!
//! Only a field that the service uses is parsed, so the form of the others cannot fail a login.
//! An error names the field. It quotes no token, nonce or claim about the person.
//!
//! The library `openidconnect` parses keys and verifies signatures, but not these messages. It
//! fails if any standard field has another type, and real providers send a list for `email` or a
//! string for `expires_in`. So the checks of issuer, audience, nonce and times are in this module.

use crate::api::{Login, Suggested};
use crate::logins::Identity;
use crate::{login_id, names};
use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use quorate_core::types::WallMs;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt::{self, Display};

/// Allowed difference between the clocks of the provider and the service.
const SKEW_S: i64 = 60;
const SUBJECT_BYTES: std::ops::RangeInclusive<usize> = 1..=255;
/// Spare bits decide nothing, because the signature covers the encoded text.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));
/// Neither `none` nor HMAC, whose key the service knows, too.
const ALGORITHMS: [&str; 9] =
    ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];
/// RFC 7518, sections 3.3 and 3.5.
const RSA_BITS_MIN: usize = 2048;
/// RFC 6749, section 5.2. Any other text in a refusal could repeat the code or the client secret.
const OAUTH_ERRORS: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

/// Why a login has ended without a ticket.
#[derive(Clone, Debug)]
pub struct LoginError {
    /// The `error` of the redirect.
    pub code: &'static str,
    /// For the operator. It may quote the provider.
    pub detail: String,
}

impl LoginError {
    pub fn new(code: &'static str, detail: impl ToString) -> Self {
        Self { code, detail: detail.to_string() }
    }
}

/// The fields of a JSON object, unparsed. Unlike a map, it keeps repeated names.
struct RawFields(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for RawFields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(RawFields(Vec::new()))
    }
}

impl<'de> Visitor<'de> for RawFields {
    type Value = RawFields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<RawFields, A::Error> {
        while let Some(field) = map.next_entry::<String, Box<RawValue>>()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

/// A JSON object from a provider. The parser's errors are dropped, because they quote values.
struct ProviderJson {
    /// What errors call the object.
    title: &'static str,
    /// The code of its errors.
    code: &'static str,
    fields: RawFields,
}

impl ProviderJson {
    fn parse(title: &'static str, code: &'static str, json: &[u8]) -> Result<Self, LoginError> {
        match serde_json::from_slice(json) {
            Ok(fields) => Ok(Self { title, code, fields }),
            Err(_) => Err(LoginError::new(code, format!("{title} is not a JSON object"))),
        }
    }

    fn error(&self, name: &str, problem: impl Display) -> LoginError {
        LoginError::new(self.code, format!("`{name}` in {} {problem}", self.title))
    }

    fn check(&self, is_valid: bool, name: &str, problem: &str) -> Result<(), LoginError> {
        if is_valid { Ok(()) } else { Err(self.error(name, problem)) }
    }

    /// Parses a field. `form` describes `T` for an error. `null` counts as absent.
    fn optional<T: DeserializeOwned>(
        &self,
        name: &str,
        form: &str,
    ) -> Result<Option<T>, LoginError> {
        let mut found = self.fields.0.iter().filter(|field| field.0 == name);
        let Some((_, raw)) = found.next() else { return Ok(None) };
        self.check(found.next().is_none(), name, "appears twice")?;
        serde_json::from_str(raw.get()).map_err(|_| self.error(name, format!("is not {form}")))
    }

    fn required<T: DeserializeOwned>(&self, name: &str, form: &str) -> Result<T, LoginError> {
        self.optional(name, form)?.ok_or_else(|| self.error(name, "is missing"))
    }

    fn text(&self, name: &str) -> Result<String, LoginError> {
        self.required(name, "a string")
    }

    fn check_issuer(&self, name: &str, issuer: &str) -> Result<(), LoginError> {
        let found = self.text(name)?;
        self.check(found == issuer, name, &format!("is {found:.255}, but the setting is {issuer}"))
    }
}

/// What the service uses of a discovery document (OpenID Connect Discovery 1.0, section 3).
pub struct ProviderMetadata {
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    pub jwks_uri: String,
    /// Whether the token endpoint takes the client secret by HTTP Basic.
    pub has_basic: bool,
    /// Whether each redirect has `iss` (RFC 9207).
    pub sends_issuer: bool,
}

impl ProviderMetadata {
    /// Reads the document, which must name `issuer`.
    pub fn parse(json: &[u8], issuer: &str) -> Result<Self, LoginError> {
        let document = ProviderJson::parse("the discovery document", "unavailable", json)?;
        document.check_issuer("issuer", issuer)?;
        let methods: Option<Vec<String>> =
            document.optional("token_endpoint_auth_methods_supported", "a list of strings")?;
        let sends_issuer: Option<bool> =
            document.optional("authorization_response_iss_parameter_supported", "a boolean")?;
        Ok(Self {
            authorization_endpoint: document.text("authorization_endpoint")?,
            token_endpoint: document.text("token_endpoint")?,
            jwks_uri: document.text("jwks_uri")?,
            has_basic: methods.is_none_or(|all| all.iter().any(|m| m == "client_secret_basic")),
            sends_issuer: sends_issuer.unwrap_or(false),
        })
    }
}

/// Whether a key is meant for verifying (RFC 7517, section 4.3), and is long enough.
fn may_verify(json: &str) -> Result<bool, LoginError> {
    let key = ProviderJson::parse("a key", "unavailable", json.as_bytes())?;
    let operations: Option<Vec<String>> = key.optional("key_ops", "a list of strings")?;
    if operations.is_some_and(|all| !all.iter().any(|operation| operation == "verify")) {
        return Ok(false);
    }
    // The algorithm fixes the size of every other type.
    if key.text("kty")? != "RSA" {
        return Ok(true);
    }
    let modulus = BASE64.decode(key.text("n")?.trim_end_matches('=')).unwrap_or_default();
    let Some(first) = modulus.iter().position(|byte| *byte != 0) else { return Ok(false) };
    Ok((modulus.len() - first) * 8 - modulus[first].leading_zeros() as usize >= RSA_BITS_MIN)
}

/// Reads a key set, and skips each key that is no `K` (RFC 7517, section 5).
///
/// It also skips short RSA keys, and keys whose `key_ops` does not allow verifying.
pub fn parse_keys<K: DeserializeOwned>(json: &[u8]) -> Result<Vec<K>, LoginError> {
    let set = ProviderJson::parse("the key set", "unavailable", json)?;
    let all: Vec<Box<RawValue>> = set.required("keys", "a list")?;
    let allowed = all.iter().filter(|key| may_verify(key.get()).unwrap_or(false));
    let keys: Vec<K> = allowed.filter_map(|key| serde_json::from_str(key.get()).ok()).collect();
    let problem = format!("has no usable key for verifying; RSA keys need {RSA_BITS_MIN} bits");
    set.check(!keys.is_empty(), "keys", &problem)?;
    Ok(keys)
}

/// What an ID token must say.
pub struct ExpectedClaims<'a> {
    /// The provider's name at this service.
    pub provider: &'a str,
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub other_audiences: &'a [String],
    pub nonce: &'a str,
    /// When the login began.
    pub started_ms: WallMs,
    pub max_age_s: u64,
    pub require_auth_time: bool,
    /// Further claims, each with its allowed values.
    pub require: Option<&'a BTreeMap<String, Vec<String>>>,
}

/// An ID token with an allowed algorithm. Its signature is not verified.
pub struct IdToken {
    pub algorithm: String,
    pub key_id: Option<String>,
    /// The text that the signature covers.
    pub signed: String,
    pub signature: Vec<u8>,
    claims: ProviderJson,
}

impl IdToken {
    /// Reads a reply of the token endpoint, which had the HTTP status `status`.
    pub fn from_reply(status: u16, json: &[u8]) -> Result<Self, LoginError> {
        let reply = ProviderJson::parse("the token endpoint's reply", "token", json);
        if status != 200 {
            let error = reply.and_then(|reply| reply.text("error")).unwrap_or_default();
            let error = OAUTH_ERRORS.into_iter().find(|known| *known == error);
            let error = error.unwrap_or("no standard error");
            let detail = format!("the token endpoint answered with status {status} and {error}");
            return Err(LoginError::new("token", detail));
        }
        let reply = reply?;
        let token = reply.text("id_token")?;
        let malformed = || reply.error("id_token", "is not a signed, unencrypted JWT");
        let decode = |part: &str| BASE64.decode(part).map_err(|_| malformed());
        let (signed, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = signed.split_once('.').ok_or_else(malformed)?;
        let (header, claims, signature) = (decode(header)?, decode(claims)?, decode(signature)?);

        let header = ProviderJson::parse("the ID token's header", "token", &header)?;
        let algorithm = header.text("alg")?;
        let problem = format!("is {algorithm:.16}, but must be one of {}", ALGORITHMS.join(", "));
        header.check(ALGORITHMS.contains(&algorithm.as_str()), "alg", &problem)?;
        // Another type marks a token for another purpose (RFC 8725, section 3.11).
        if let Some(kind) = header.optional::<String>("typ", "a string")? {
            let kind = kind.to_ascii_lowercase();
            let kind = kind.strip_prefix("application/").unwrap_or(&kind);
            header.check(matches!(kind, "jwt" | "jose"), "typ", "is not JWT")?;
        }
        // Both change what the rest means (RFC 7515, sections 4.1.10 and 4.1.11).
        for name in ["cty", "crit"] {
            let value: Option<Box<RawValue>> = header.optional(name, "JSON")?;
            header.check(value.is_none(), name, "is not supported")?;
        }
        Ok(Self {
            algorithm,
            key_id: header.optional("kid", "a string")?,
            signed: signed.to_owned(),
            signature,
            claims: ProviderJson::parse("the ID token", "token", &claims)?,
        })
    }

    /// Checks the claims (OpenID Connect Core 1.0, section 3.1.3.7).
    ///
    /// The caller must have verified the signature.
    pub fn identity(
        &self,
        expected: &ExpectedClaims<'_>,
        now_ms: WallMs,
    ) -> Result<Identity, LoginError> {
        let claims = &self.claims;
        claims.check_issuer("iss", expected.issuer)?;
        self.check_audience(expected)?;
        // Hashes are compared in constant time.
        let nonce = blake3::hash(claims.text("nonce")?.as_bytes());
        let is_ours = nonce == blake3::hash(expected.nonce.as_bytes());
        claims.check(is_ours, "nonce", "is that of another login")?;
        let subject = claims.text("sub")?;
        claims.check(SUBJECT_BYTES.contains(&subject.len()), "sub", "is empty or too long")?;
        self.check_times(expected, now_ms)?;
        for (name, allowed) in expected.require.into_iter().flatten() {
            let checked = self.check_allowed(name, allowed);
            checked.map_err(|error| LoginError::new("not_allowed", error.detail))?;
        }
        let login = Login {
            id: login_id(expected.issuer, &subject),
            provider: expected.provider.to_owned(),
            issuer: expected.issuer.to_owned(),
            linked_ms: None,
        };
        let [username, name] = ["preferred_username", "name"].map(|name| claims.text(name).ok());
        let suggested = Suggested {
            username: username.and_then(|name| names::username(&name).ok()),
            display_name: name.and_then(|name| names::display_name(&name).ok()),
        };
        Ok(Identity { login, suggested })
    }

    fn check_audience(&self, expected: &ExpectedClaims<'_>) -> Result<(), LoginError> {
        let (claims, client_id) = (&self.claims, expected.client_id);
        let audiences: Vec<String> = match claims.text("aud") {
            Ok(audience) => vec![audience],
            Err(_) => claims.required("aud", "a string or a list of strings")?,
        };
        let (ours, others): (Vec<String>, Vec<String>) =
            audiences.into_iter().partition(|audience| audience == client_id);
        claims.check(!ours.is_empty(), "aud", "does not name this client")?;
        for other in &others {
            let problem = format!("names {other:.255}, which other_audiences does not list");
            claims.check(expected.other_audiences.contains(other), "aud", &problem)?;
        }
        let party: Option<String> = claims.optional("azp", "a string")?;
        let is_ours = party.map_or(others.is_empty(), |party| party == client_id);
        claims.check(is_ours, "azp", "does not name this client")
    }

    fn check_times(&self, expected: &ExpectedClaims<'_>, now_ms: WallMs) -> Result<(), LoginError> {
        let (claims, now_s) = (&self.claims, (now_ms / 1000) as i64);
        // A time may have a fraction (RFC 7519, section 2).
        let expires_s = claims.required::<f64>("exp", "a number")? as i64;
        claims.check(now_s < expires_s, "exp", "is in the past")?;
        let (earliest_s, latest_s) = ((expected.started_ms / 1000) as i64 - SKEW_S, now_s + SKEW_S);
        let issued_s = claims.required::<f64>("iat", "a number")? as i64;
        let is_current = (earliest_s..=latest_s).contains(&issued_s);
        claims.check(is_current, "iat", "is not during this login; compare the clocks")?;
        let valid_from_s = claims.optional::<f64>("nbf", "a number")?.unwrap_or(0.0) as i64;
        claims.check(valid_from_s <= latest_s, "nbf", "is in the future")?;

        let fresh = earliest_s - expected.max_age_s as i64..=latest_s;
        // Glewlwyd writes 0 for a time that it does not know.
        let problem = match claims.optional::<f64>("auth_time", "a number")?.unwrap_or(0.0) as i64 {
            0 if expected.require_auth_time => "is missing or 0; see the setting require_auth_time",
            at_s if at_s != 0 && !fresh.contains(&at_s) => "is outside max_age_s",
            _ => return Ok(()),
        };
        Err(LoginError::new("stale", claims.error("auth_time", problem).detail))
    }

    fn check_allowed(&self, name: &str, allowed: &[String]) -> Result<(), LoginError> {
        let claim: Value = self.claims.required(name, "valid JSON")?;
        let values = claim.as_array().map_or(std::slice::from_ref(&claim), Vec::as_slice);
        let is_met = values.iter().any(|value| match value {
            Value::String(text) => allowed.contains(text),
            Value::Bool(_) | Value::Number(_) => allowed.contains(&value.to_string()),
            _ => false,
        });
        self.claims.check(is_met, name, "has no allowed value")
    }
}
