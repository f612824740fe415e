//! Grants: a user's device lets one home fetch keys of named chats for a few minutes.
//!
//! A grant is a compact JWS (RFC 7515) with JWT claims (RFC 7519) and an Ed25519 signature (RFC
//! 8037). The parser accepts only the subset in `docs/grants.md`, which also has test vectors.
//!
//! ```text
//!  Grant::parse ──▶ Grant ──▶ verify(device key) ──▶ decide(standing, time, key) ──▶ one key
//!   checks syntax             before proposing          inside `apply`
//! ```
//!
//! Custodians see grants, so a grant works only with its [secret](GrantSecret).
//! The use of budgets is tracked in the custodian's state.

mod cache;
mod secret;

pub use crate::jws::ALG as GRANT_ALG;
pub use cache::{KnownGrants, NoGrantCache};
pub use quorate_core::refusal::GrantRefusal;
pub use secret::{ACCESS_TOKEN_BYTES_MAX, AccessToken, GrantSecret, split_token};

use super::jws::{self, Token};
use super::standing::{DeviceStanding, MemberStanding, Role};
use quorate_core::crypto::labels;
use quorate_core::crypto::sign::{self, SigningKey};
use quorate_core::refusal::require;
use quorate_core::types::{
    AccountId, ChatId, Dates, DeploymentId, DeviceId, GrantSecretHash, HomeId, KeyAge, KeyEpoch,
    KeyTerms, PublicKey, WallMs,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum length of a grant's compact form.
pub const GRANT_BYTES_MAX: usize = 8 << 10;
pub const GRANT_CHATS_MAX: usize = 64;
pub const GRANT_LIFE_S_MAX: u64 = 900;
pub const GRANT_TYP: &str = "quorate-grant+jwt";

/// What a home may do with the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GrantAction {
    /// Index or analyse the content. Custodians refuse it for a restricted account.
    Search,
    Read,
    /// Implies `Read`, because a data key allows both.
    Write,
}

/// The payload of a grant. Times are Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claims {
    #[serde(rename = "iss", deserialize_with = "jws::canonical")]
    pub account: AccountId,
    #[serde(rename = "dep", deserialize_with = "jws::canonical")]
    pub deployment: DeploymentId,
    /// The only home that may present the grant.
    pub home: HomeId,
    /// Not empty, without duplicates.
    #[serde(rename = "act")]
    pub actions: Vec<GrantAction>,
    /// At most [`GRANT_CHATS_MAX`] distinct chats. May be empty.
    #[serde(deserialize_with = "chat_ids")]
    pub chats: Vec<ChatId>,
    /// The dates that the user asked for. Without them, no key older than 30 days opens.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "jws::object")]
    pub old: Option<Dates>,
    #[serde(rename = "nbf")]
    pub not_before_s: u64,
    /// Exclusive; at most [`GRANT_LIFE_S_MAX`] after `not_before_s`.
    #[serde(rename = "exp")]
    pub expires_s: u64,
    /// The hash of the [`GrantSecret`] that a caller must show to the home.
    #[serde(rename = "secret_sha256", deserialize_with = "jws::canonical")]
    pub secret_hash: GrantSecretHash,
    /// The public key whose seed is that secret. Custodians verify the home's lease key with it.
    #[serde(deserialize_with = "jws::canonical")]
    pub secret_public: PublicKey,
}

fn chat_ids<'de, D: serde::Deserializer<'de>>(d: D) -> Result<Vec<ChatId>, D::Error> {
    #[derive(Deserialize)]
    struct Canonical(#[serde(deserialize_with = "jws::canonical")] ChatId);
    Ok(Vec::<Canonical>::deserialize(d)?.into_iter().map(|Canonical(chat)| chat).collect())
}

impl Claims {
    fn check(&self) -> Result<(), GrantRefusal> {
        let distinct: BTreeSet<_> = self.actions.iter().collect();
        if self.actions.is_empty() || distinct.len() != self.actions.len() {
            return Err(GrantRefusal::Actions);
        }
        let is_distinct = BTreeSet::from_iter(&self.chats).len() == self.chats.len();
        require(is_distinct && self.chats.len() <= GRANT_CHATS_MAX, GrantRefusal::Chats)?;
        require(self.old.is_none_or(|old| old.is_valid()), GrantRefusal::Old)?;
        jws::check_lifetime(self.not_before_s, self.expires_s, GRANT_LIFE_S_MAX)
    }
}

/// A well-formed grant. [`Grant::verify`] checks its signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    token: Token<DeviceId, Claims>,
    hash: GrantHash,
}

/// Names a grant in log entries, receipts and sealed shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GrantHash(pub [u8; 32]);

impl GrantHash {
    /// Hashes any text presented as a grant, even a malformed one.
    pub fn of(compact: &str) -> Self {
        Self(blake3::derive_key(labels::AUTHORITY_GRANT, compact.as_bytes()))
    }
}

impl Grant {
    /// Signs `claims` with the key of `device`, unless they are malformed or too long.
    pub fn sign(device: DeviceId, key: &SigningKey, claims: Claims) -> Result<Self, GrantRefusal> {
        claims.check()?;
        let token = Token::issue(key, GRANT_TYP, device, claims);
        require(token.compact.len() <= GRANT_BYTES_MAX, GrantRefusal::TooLong)?;
        Ok(Self { hash: GrantHash::of(&token.compact), token })
    }

    /// Reads a compact serialization of at most [`GRANT_BYTES_MAX`].
    pub fn parse(compact: &str) -> Result<Self, GrantRefusal> {
        let token = Token::read(compact, GRANT_BYTES_MAX, GRANT_TYP, Claims::check)?;
        Ok(Self { hash: GrantHash::of(compact), token })
    }

    /// Checks that `public` signed the grant, by the strict rules of [`sign::verify`].
    pub fn verify(&self, public: &[u8; sign::PUBLIC_LEN]) -> Result<(), GrantRefusal> {
        require(self.token.is_signed_by(public), GrantRefusal::Signature)
    }

    /// Returns the text that was signed, and the signature.
    pub(crate) fn signed_parts(&self) -> (&str, &[u8; sign::SIGNATURE_LEN]) {
        (self.token.signed_text(), &self.token.signature)
    }

    /// Returns the claimed signer.
    pub fn device(&self) -> &DeviceId {
        &self.token.signer
    }
    pub fn claims(&self) -> &Claims {
        &self.token.claims
    }
    pub fn compact(&self) -> &str {
        &self.token.compact
    }
    pub fn hash(&self) -> &GrantHash {
        &self.hash
    }
    pub fn expires_ms(&self) -> WallMs {
        self.claims().expires_s.saturating_mul(1000)
    }

    pub fn allows(&self, action: GrantAction) -> bool {
        // Each action implies the lesser ones.
        self.claims().actions.iter().any(|granted| *granted >= action)
    }
}

/// The facts about a request under a grant that are the same for all its keys.
#[derive(Clone, Copy, Debug)]
pub struct GrantContext<'a> {
    pub deployment: &'a DeploymentId,
    /// The home named in the caller's certificate.
    pub home: &'a HomeId,
    /// The signing device's status in the grant's account.
    pub device: DeviceStanding,
    /// Whether [`Grant::verify`] succeeded with the device's key.
    pub signature_holds: bool,
    pub action: GrantAction,
    /// The time of the log entry.
    pub now_ms: WallMs,
}

/// Runs the checks that do not depend on the requested key.
///
/// # Errors
/// The first refusal that applies, in the order of [`GrantRefusal::ALL`].
pub fn decide_grant(grant: &Grant, shown: &GrantContext<'_>) -> Result<(), GrantRefusal> {
    let claims = grant.claims();
    require(claims.deployment == *shown.deployment, GrantRefusal::OtherDeployment)?;
    require(claims.home == *shown.home, GrantRefusal::OtherHome)?;
    match shown.device {
        DeviceStanding::Live { .. } => {}
        DeviceStanding::Unknown => return Err(GrantRefusal::DeviceUnknown),
        DeviceStanding::Expired => return Err(GrantRefusal::DeviceExpired),
        DeviceStanding::Revoked => return Err(GrantRefusal::DeviceRevoked),
    }
    require(shown.signature_holds, GrantRefusal::Signature)?;
    require(shown.now_ms >= claims.not_before_s.saturating_mul(1000), GrantRefusal::NotYetValid)?;
    require(shown.now_ms < grant.expires_ms(), GrantRefusal::Expired)?;
    require(grant.allows(shown.action), GrantRefusal::ActionNotGranted)
}

/// The facts about a key that decide its release. All are fixed at the key split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFacts {
    pub chat: ChatId,
    pub epoch: KeyEpoch,
    pub terms: KeyTerms,
}

/// Checks one requested key. Call [`decide_grant`] first.
///
/// The date comes last, so [`GrantRefusal::DateNotGranted`] means that naming it would help.
pub fn decide_key(
    grant: &Grant,
    member: MemberStanding,
    key: &KeyFacts,
    now_ms: WallMs,
) -> Result<KeyAge, GrantRefusal> {
    let (for_admins, epoch) = match key.epoch {
        KeyEpoch::Content(epoch) => (false, epoch),
        KeyEpoch::Admin(epoch) => (true, epoch),
    };
    require(grant.claims().chats.contains(&key.chat), GrantRefusal::ChatNotGranted)?;
    match member {
        MemberStanding::UnknownChat => Err(GrantRefusal::ChatUnknown),
        MemberStanding::Forked => Err(GrantRefusal::ChatForked),
        MemberStanding::NotMember => Err(GrantRefusal::NotMember),
        MemberStanding::Member { role, .. } | MemberStanding::Bot { role } => {
            require(!for_admins || role >= Role::Admin, GrantRefusal::ActionNotGranted)
        }
        MemberStanding::Subscriber { .. } => require(!for_admins, GrantRefusal::NotMember),
    }?;
    require(member.includes(epoch, &key.terms), GrantRefusal::EpochBeforeMembership)?;
    key.terms.reach(now_ms, grant.claims().old).ok_or(GrantRefusal::DateNotGranted)
}

#[cfg(test)]
mod tests;
