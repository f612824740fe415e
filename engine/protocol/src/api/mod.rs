//! The operations and JSON types of the HTTP planes.
//!
//! Doc comments of types that derive `ToSchema` are published in `/v1/openapi.json`.

pub mod archive;
pub mod audit;
mod client;
pub mod disclosure;
pub mod erasures;
pub mod journal;
pub mod keys;
pub mod moderation;
pub mod moves;
pub mod officers;
pub mod operator;
pub mod planes;
mod problem;
pub mod register;
pub mod registry;
pub mod schema;
pub mod services;

pub use client::*;
pub use problem::*;

/// Header with the request id, echoed in every reply.
pub const REQUEST_HEADER: &str = "quorate-request";
/// Header that asks for a comment on an idle event stream after this many milliseconds.
pub const HEARTBEAT_HEADER: &str = "quorate-heartbeat-ms";
/// Header with the log position that a reply reflects, as `shard:index`.
pub const POSITION_HEADER: &str = "quorate-position";
/// Header that says whether the answering node leads a home's only shard: `true` or `false`.
pub const LEADER_HEADER: &str = "quorate-leader";

/// Returns the schema for another crate's type that has several JSON forms.
pub(crate) fn any_json() -> utoipa::openapi::ObjectBuilder {
    utoipa::openapi::ObjectBuilder::new().schema_type(utoipa::openapi::schema::SchemaType::AnyValue)
}
