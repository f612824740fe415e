//! The table of reasons to refuse a grant, a mandate or a token.
//!
//! `quorate-authz` decides which one applies, and `quorate-log` records it. The codes appear in
//! log entries, API errors and `docs/grants.md`, and never change their meaning.

/// Fails with `refusal` unless `condition` is true.
#[inline]
pub fn require<E>(condition: bool, refusal: E) -> Result<(), E> {
    if condition { Ok(()) } else { Err(refusal) }
}

/// Encodes a refusal as its code, in a field with `#[serde(with = "by_code")]`.
///
/// An unknown code is an error, which an [open enum](crate::numbered) around the field absorbs.
pub mod by_code {
    use serde::de::{Error, Visitor};
    use serde::{Deserializer, Serializer};
    use std::fmt;

    const CODE_BYTES_MAX: usize = 64;

    /// One of the tables of refusals.
    pub trait Coded: Copy + 'static {
        const CODES: &'static [(Self, &'static str)];

        fn to_code(self) -> &'static str;
    }

    pub fn serialize<T: Coded, S: Serializer>(refusal: &T, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(refusal.to_code())
    }

    pub fn deserialize<'de, T: Coded, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        from.deserialize_str(CodeVisitor(T::CODES))
    }

    struct CodeVisitor<T: 'static>(&'static [(T, &'static str)]);

    impl<T: Coded> Visitor<'_> for CodeVisitor<T> {
        type Value = T;

        /// `largest_encoding` reads the example and the number from this text.
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a code such as `{}`, of maximum length {CODE_BYTES_MAX}", self.0[0].1)
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
            let found = self.0.iter().find(|(_, code)| *code == text);
            found.map(|(refusal, _)| *refusal).ok_or_else(|| E::custom("the code is unknown"))
        }
    }
}

macro_rules! refusals {
    ($(#[$about:meta])* $enum:ident: $($name:ident, $code:literal, $text:literal;)+) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum $enum {
            $(#[doc = $text] $name),+
        }

        impl $enum {
            /// All reasons, in the order they are checked.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// Returns the stable code.
            pub fn code(self) -> &'static str {
                match self { $(Self::$name => $code),+ }
            }
            /// Returns the message for users.
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text),+ }
            }
        }

        impl std::fmt::Display for $enum {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.text())
            }
        }

        impl std::error::Error for $enum {}

        impl by_code::Coded for $enum {
            const CODES: &'static [(Self, &'static str)] = &[$((Self::$name, $code)),+];

            fn to_code(self) -> &'static str {
                self.code()
            }
        }
    };
}

refusals! {
    /// Why a grant, or one key asked for under it, is refused.
    GrantRefusal:
    TooLong, "too_long", "the grant is longer than 8192 bytes; name fewer chats";
    NotCompact, "not_compact", "the grant is not three base64url parts joined by two dots";
    NotBase64url, "not_base64url", "a part of the grant is not canonical base64url without padding";
    Header, "header", "the grant's header must contain a valid alg, typ and kid, and nothing else";
    Critical, "critical", "the grant's header contains crit, but no extensions are supported";
    Algorithm, "algorithm", "the grant's alg must be EdDSA";
    Type, "type", "the grant's typ is not quorate-grant+jwt";
    Payload, "payload", "the grant's payload has missing, unknown or malformed claims";
    Actions, "actions", "the grant's act must name some of search, read and write, each once";
    Chats, "chats", "the grant must name at most 64 chats, each once";
    Old, "old", "the grant's old must have a from below its to, and a to below 2^53";
    Lifetime, "lifetime", "the grant's exp must be 1 to 900 seconds after its nbf";
    SignatureForm, "signature_form", "the grant's signature is not 64 bytes";
    OtherDeployment, "other_deployment", "the grant is for another deployment";
    OtherHome, "other_home", "the grant is for another home";
    DeviceUnknown, "device_unknown", "the device is not a known device of the account";
    DeviceExpired, "device_expired", "the device has expired";
    DeviceRevoked, "device_revoked", "the device was revoked or its account is closed";
    Signature, "signature", "the grant's signature is not valid for its device";
    NotYetValid, "not_yet_valid", "the grant's nbf is ahead of the custodian's clock; check the device's clock";
    Expired, "expired", "the grant has expired; sign a new one";
    ActionNotGranted, "action_not_granted", "the grant does not allow the requested action";
    ChatNotGranted, "chat_not_granted", "the grant does not name the key's chat";
    ChatUnknown, "chat_unknown", "this custodian has not received the chat's genesis statement";
    ChatForked, "chat_forked", "the chat's membership chain has forked; this custodian releases none of its keys";
    NotMember, "not_member", "the account is not a member of the chat";
    EpochBeforeMembership, "epoch_before_membership", "the account's membership begins with a later epoch";
    DateNotGranted, "date_not_granted", "the key is not from the last 30 days, and the grant's old does not include its date";
    ServiceCredential, "service_credential", "a service credential's token is not a grant and cannot release keys";
    Secret, "secret", "the lease key is not signed with the grant's secret; check the claim secret_public";
}

refusals! {
    /// Why a deletion's mandate, or one key asked for under it, is refused.
    MandateRefusal:
    Form, "form", "the deletion statement is not canonical, or has missing, unknown or malformed fields";
    OtherDeployment, "other_deployment", "the deletion statement is for another deployment";
    OtherHome, "other_home", "the deletion statement is for another home";
    DeviceUnknown, "device_unknown", "the device is not a known device of the account";
    DeviceExpired, "device_expired", "the device has expired; renew it, or sign the deletion with another device";
    DeviceRevoked, "device_revoked", "the device was revoked; sign the deletion with another device";
    Signature, "signature", "the deletion statement must be signed by its device and by no other key";
    NotYetValid, "not_yet_valid", "the deletion statement is dated in the future; check the device's clock";
    HorizonOver, "horizon_over", "a home records a statement for 24 hours, and custodians follow it for 60 days; sign it again";
    ChatNotNamed, "chat_not_named", "the deletion statement does not name the key's chat";
    EpochNotNamed, "epoch_not_named", "the deletion statement does not name the key's epoch";
    ChatUnknown, "chat_unknown", "this custodian has not received the chat's genesis statement";
    ChatForked, "chat_forked", "the chat's membership chain has forked; this custodian releases none of its keys";
    NotMember, "not_member", "the account is not a member of the chat";
    RoleMissing, "role_missing", "only admins can delete other members' messages or clear a chat, and only its creator can delete it";
    NeverWrote, "never_wrote", "the account could never write in the chat, so it has no messages to delete";
    EpochBeforeMembership, "epoch_before_membership", "the account's membership begins with a later epoch";
    KeyTooNew, "key_too_new", "the key is of a later round, so it opens nothing that the statement deletes";
    DateNotNamed, "date_not_named", "the key is not from the 30 days before the statement, whose old does not include its date";
    LeaseKeyUsed, "lease_key_used", "the epoch was already released to this lease key; use a new one";
    ReleasesSpent, "releases_spent", "the epoch was released eight times today under this mandate; wait a day, or retry the deletion";
}

refusals! {
    /// Why a service credential's token is refused.
    ServiceRefusal:
    Malformed, "service_malformed", "the token is malformed";
    OtherDeployment, "service_other_deployment", "the token is for another deployment";
    OtherHome, "service_other_home", "the token is for another home";
    Unknown, "service_unknown", "the key is not enrolled at this home; ask an operator to enrol it";
    Ended, "service_ended", "the key has expired or was revoked; enrol a new one";
    Signature, "service_signature", "the token's signature is invalid";
    NotYetValid, "service_not_yet", "the token's nbf is ahead of the home's clock; check the program's clock";
    Expired, "service_expired", "the token has expired; sign a new one";
    Account, "service_account", "the key was not enrolled for this account";
    Chat, "service_chat", "the token does not name the chat";
    NotMember, "service_not_member", "the account is not a member of the chat";
}

refusals! {
    /// Why an auditor's token is refused.
    AuditorRefusal:
    Malformed, "auditor_malformed", "the token is malformed";
    OtherDeployment, "auditor_other_deployment", "the token is for another deployment";
    OtherCustodian, "auditor_other_custodian", "the token is for another custodian";
    Unknown, "auditor_unknown", "this custodian's officers have not admitted this key, or have dismissed it";
    Ended, "auditor_ended", "the key's admission has expired; the officers can admit it again";
    Signature, "auditor_signature", "the token's signature is invalid";
    NotYetValid, "auditor_not_yet", "the token's nbf is ahead of the custodian's clock; check the clocks";
    Expired, "auditor_expired", "the token has expired; sign a new one";
}
