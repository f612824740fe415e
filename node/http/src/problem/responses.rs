//! Descriptions of error replies in the OpenAPI documents.

use super::failure::PROBLEM_JSON;
use std::collections::BTreeMap;
use utoipa::IntoResponses;
use utoipa::openapi::response::{Response, ResponseBuilder};
use utoipa::openapi::{Content, Ref, RefOr};

/// HTTP statuses, each with its description.
pub type Statuses = &'static [(u16, &'static str)];

pub const READ: Statuses = &[
    (400, "The query, path, body or request id is invalid"),
    (401, "The grant is missing or invalid; sign a new one"),
    (403, "The grant, device or account lacks the permission; see `code`"),
    (404, "No such chat, message or route"),
    (405, "The route does not accept this method"),
    (429, "A budget of the account is exhausted; retry later, or after `retry_ms`"),
    (451, "The home's operator has taken the chat down; `detail` has the reason"),
    (500, "Stored data cannot be decrypted, or an internal error"),
    (503, "No quorum of custodians, no leader, or too busy; see `code` and `retry_ms`"),
    (504, "The request timed out"),
];
pub const WRITE: Statuses = &[
    (408, "The body did not arrive in time; nothing was done"),
    (413, "The body or a message in it is too large"),
    (409, "The statement does not follow the tip of its chain"),
    (415, "The body is not declared as JSON"),
    (422, "The idempotency key was used for another request, or the statement or mark is refused"),
    (507, "The home's disks are nearly full"),
];
pub const EDIT: Statuses =
    &[(412, "The message has another revision; see `etag`"), (428, "If-Match is missing")];
pub const UPLOAD: Statuses = &[(409, "Chunks are missing, or the upload is complete; see `code`")];
pub const OPERATOR: Statuses = &[
    (400, "The path, body or request id is invalid"),
    (403, "The certificate does not belong to an operator of this cluster"),
    (404, "No such proposal, order, credential or route"),
    (405, "The route does not accept this method"),
    (409, "The route is for the other role (`not_here`), or the state forbids it; see `code`"),
    (500, "An internal error"),
    (503, "This node is not the leader, is unavailable or is too busy; see `code` and `outcome`"),
    (504, "The request timed out"),
];
pub const OPERATOR_BODY: Statuses = &[
    (408, "The body did not arrive in time; nothing was done"),
    (413, "The body is too large"),
    (415, "The body is not declared as JSON"),
];
pub const REGISTRY: Statuses = &[
    (400, "The path, body or request id is invalid"),
    (403, "The certificate does not belong to an identity authority"),
    (404, "No such account or route"),
    (405, "The route does not accept this method"),
    (500, "An internal error"),
    (503, "This node is not the leader, is unavailable or is too busy; see `code` and `outcome`"),
    (504, "The request timed out"),
];
pub const REGISTRY_BODY: Statuses = &[
    (408, "The body did not arrive in time; nothing was done"),
    (409, "The statement is not the next of its chain (`behind`) or contradicts it (`fork`)"),
    (413, "The body is too large"),
    (415, "The body is not declared as JSON"),
    (422, "The statement is refused; see `code`"),
];

pub fn problems(sets: &[Statuses]) -> BTreeMap<String, RefOr<Response>> {
    let describe = |(status, text): (u16, &str)| {
        let content = Content::new(Some(Ref::from_schema_name("Problem")));
        let reply = ResponseBuilder::new().description(text).content(PROBLEM_JSON, content);
        (status.to_string(), RefOr::T(reply.build()))
    };
    sets.concat().into_iter().map(describe).collect()
}

pub struct ReadProblems;
impl IntoResponses for ReadProblems {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[READ])
    }
}

pub struct ChunkProblems;
impl IntoResponses for ChunkProblems {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[READ, WRITE, UPLOAD])
    }
}

pub struct RegistryProblems;
impl IntoResponses for RegistryProblems {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[REGISTRY])
    }
}

pub struct OperatorProblems;
impl IntoResponses for OperatorProblems {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[OPERATOR])
    }
}
