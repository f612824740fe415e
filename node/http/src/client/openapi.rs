//! The parts of the client plane's OpenAPI document that no operation describes.

use crate::problem::responses::ReadProblems;
use quorate_protocol::api;
use utoipa::OpenApi;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate client plane",
        description = "Chats, messages and large objects. The home stores them encrypted, and the keys are split among custodians. \
Every reply has the header `quorate-request`. Replies that reflect a log position also have `quorate-position` (`shard:index`). \
A home with one shard adds `quorate-leader`: `false` means that another node answers faster. \
Errors are problem documents (RFC 9457): branch on `code`, follow `next_step`, and read `outcome` to learn whether the request had an effect. \
Except for the status and this document, every request needs a grant signed by the caller's device (`docs/grants.md`)."
    ),
    paths(
        super::objects::put_chunk,
        super::objects::content,
        super::session::open_session,
        super::events::events,
        super::events::sync,
        serve,
    ),
    components(schemas(api::Problem, api::QuorumProblem)),
    tags(
        (name = "chats", description = "Chats and their profiles"),
        (name = "deletions", description = "Delete messages, objects and chats, and prove it"),
        (name = "events", description = "The inbox, read marks, and live notifications about chats"),
        (name = "members", description = "Signed statements about chats and accounts"),
        (name = "messages", description = "Append, read and edit messages"),
        (name = "moderation", description = "Block accounts, and ban them from chats"),
        (name = "objects", description = "Photos, videos, documents: uploaded in chunks, read by range"),
        (name = "session", description = "Cookies that let browsers read messages and objects"),
        (name = "status", description = "The state of the deployment")
    )
)]
struct ClientDocument;

/// Get this document.
#[utoipa::path(get, path = "/v1/openapi.json", tag = "status",
    responses((status = 200, body = Object, description = "OpenAPI 3.1"), ReadProblems))]
#[expect(dead_code, reason = "only describes the route; the router serves the finished document")]
fn serve() {}

/// The client plane's document without the operations.
pub(super) fn client_plane() -> utoipa::openapi::OpenApi {
    ClientDocument::openapi()
}
