//! OpenAPI schemas of fields whose Rust types have none. Name them in `value_type`.

use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{AdditionalProperties, ObjectBuilder, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

/// The pattern of an id of 32 bytes.
pub const HEX_32_BYTES: &str = "^[0-9a-f]{64}$";
/// The pattern of an id of 16 bytes.
pub const HEX_16_BYTES: &str = "^[0-9a-f]{32}$";

macro_rules! schemas {
    ($(#[doc = $text:literal] $name:ident = $schema:expr;)+) => {$(
        #[doc = $text]
        pub struct $name;
        impl PartialSchema for $name {
            fn schema() -> RefOr<Schema> {
                $schema.description(Some($text.trim())).into()
            }
        }
        impl ToSchema for $name {}
    )+};
}

fn text() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String)
}

/// Takes the values separated by spaces.
fn one_of(values: &str) -> ObjectBuilder {
    text().enum_values(Some(values.split_whitespace()))
}

schemas! {
    /// An id or a hash of 32 bytes, in lowercase hex.
    Hex32 = text().pattern(Some(HEX_32_BYTES));
    /// A public key: its algorithm, a colon, and lowercase hex. Homes accept only `ed25519`.
    PublicKeyText = text().pattern(Some("^[a-z0-9-]+:[0-9a-f]+$"));
    /// An id of 16 bytes, in lowercase hex.
    Hex16 = text().pattern(Some(HEX_16_BYTES));
    /// An Ed25519 signature, in lowercase hex.
    HexSignature = text().pattern(Some("^[0-9a-f]{128}$"));
    /// 1 to 64 characters, without control characters. Use a new one for each change.
    IdempotencyKey = text()
        .min_length(Some(1))
        .max_length(Some(crate::operation::IDEMPOTENCY_KEY_CHARS_MAX))
        .pattern(Some(r"^[^\x00-\x1f\x7f-\x9f]+$"));
    /// Any JSON object of at most 1 MiB. `docs/content.md` lists the fields that clients share.
    JsonObject = ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(true)));
    /// The kind of a chat.
    ChatKind = one_of("own dialogue group channel settings archive");
    /// What an account is in a chat of its inbox.
    RoleInInbox = one_of("creator admin member subscriber");
    /// The role of a member. A closed account has no rights.
    MemberRole = one_of("creator admin member closed");
    /// What a listed statement changed.
    ListedChange = one_of(
        "timer add add_admin add_bot join remove leave promote demote public private subscribers"
    );
    /// What a deletion removes (`docs/grants.md`).
    DeletionKind = one_of("own anyone me former rekey clear chat");
    /// Whether a request had an effect.
    RequestOutcome = one_of("done not_done unknown");
    /// What a cluster stores.
    ClusterRole = one_of("home custodian");
    /// Whether a cluster works, or why not (`docs/operations/monitor.md`).
    ClusterState = one_of(
        "ok unknown unreachable no_majority not_approved untrusted_certificate \
         refuses_certificate not_ready replaced frozen closed wrong_clock withholding false_shares \
         disk_full restoring drill"
    );
}
