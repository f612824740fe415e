//! The table of all HTTP errors: status, code, title and advice.
//!
//! Codes are stable, because programs branch on them. An empty code is supplied by the refusal
//! that caused the error.

#[derive(Clone, Copy, Debug)]
pub struct ProblemKind {
    pub(crate) status: u16,
    pub(crate) code: &'static str,
    pub(crate) title: &'static str,
    pub(crate) next_step: &'static str,
}

macro_rules! kinds {
    ($($name:ident = $status:literal, $code:literal, $title:literal, $next_step:expr;)*) => {$(
        pub const $name: ProblemKind =
            ProblemKind { status: $status, code: $code, title: $title, next_step: $next_step };
    )*};
}

const CORRECT: &str =
    "correct the request; see /v1/openapi.json, or docs/operations.md for operators";
const RETRY: &str = "repeat the request with the same idempotency keys, on this or another node";
const SEND_GRANT: &str = "send `Authorization: Bearer GRANT~SECRET`; see docs/grants.md";
const NEW_SESSION: &str =
    "send `Authorization: Bearer GRANT~SECRET`, or POST /v1/session for a new cookie";
const READ_LESS: &str = "repeat the request after retry_ms, and read fewer old epochs at a time";

kinds! {
    // All planes
    INVALID = 400, "invalid", "Invalid request", CORRECT;
    PATH_INVALID = 400, "path_invalid", "Invalid path", CORRECT;
    QUERY_INVALID = 400, "query_invalid", "Invalid query", CORRECT;
    JSON_INVALID = 400, "json_invalid", "Invalid JSON", CORRECT;
    BODY_INVALID = 400, "body_invalid", "Invalid body", CORRECT;
    BODY_CUT_SHORT = 400, "body_cut_short", "The body ended early", "send the request again";
    REQUEST_ID_INVALID = 400, "request_id_invalid", "Invalid request id",
        "send 16 random bytes as hex, or omit the header";
    ROUTE_UNKNOWN = 404, "route_unknown", "No such route",
        "see /v1/openapi.json; operator and health routes have their own ports";
    METHOD_NOT_ALLOWED = 405, "method_not_allowed", "Method not allowed",
        "use a method from the `allow` header";
    BODY_TIMEOUT = 408, "body_timeout", "The body did not arrive in time",
        "send the request again, in smaller pieces if the connection is slow";
    BODY_TOO_LARGE = 413, "body_too_large", "The body is too large",
        "send fewer messages in each request, and upload large media as objects";
    NOT_JSON = 415, "not_json", "The body must be JSON", "send `content-type: application/json`";
    INTERNAL = 500, "internal", "Internal error", RETRY;
    OVERLOADED = 503, "overloaded", "The node is busy", RETRY;
    UNAVAILABLE = 503, "unavailable", "Temporarily unavailable", RETRY;
    HOME_REPLACED = 503, "home_replaced", "Another cluster serves this home",
        "use the addresses of the restored home; its operators find more under \"Takeovers\" in docs/operations/restore.md";
    HOME_IS_DRILL = 409, "home_is_drill", "This node is a restore drill",
        "use the addresses of the home itself";
    NOT_LEADER = 503, "not_leader", "This node is not the leader",
        "no leader is known: wait for an election, or see docs/operations/nodes.md if a majority is lost";
    TIMEOUT = 504, "timeout", "The request took too long", RETRY;

    // Grants and sessions
    GRANT_MISSING = 401, "grant_missing", "Missing grant", SEND_GRANT;
    GRANT_INVALID = 401, "grant_malformed", "Invalid grant or token", SEND_GRANT;
    GRANT_SECRET = 401, "grant_secret", "Missing or wrong secret",
        "send `Bearer GRANT~SECRET`: SECRET is 32 bytes in hex, and the claim secret_sha256 is the SHA-256 of these bytes, not of the hex text";
    SESSION_UNKNOWN = 401, "session_unknown", "Invalid session", NEW_SESSION;
    SESSION_MALFORMED = 401, "session_malformed", "Invalid session", NEW_SESSION;
    FORBIDDEN = 403, "", "Not allowed", SEND_GRANT;
    CROSS_SITE = 403, "session_elsewhere", "Not allowed", "use a page of the home's own origin";

    // Signed statements
    STATEMENT_FORBIDDEN = 403, "", "The statement is refused",
        "have it signed by a device that has the permission";
    STATEMENT_CONFLICT = 409, "", "The statement is refused",
        "read the current tip of the chain, and sign a new statement that follows it";
    STATEMENT_INVALID = 422, "", "The statement is refused",
        "correct the statement and sign it again; see docs/identity.md and docs/grants.md";

    // Messages, events and objects
    EVENT_ID_INVALID = 400, "event_id_invalid", "Invalid event id",
        "send the id of the last event unchanged, or omit the header";
    IF_MATCH_INVALID = 400, "if_match_invalid", "Invalid If-Match",
        "send exactly one strong ETag, such as If-Match: \"3\"; `*` and weak tags are not accepted";
    NOT_FOUND = 404, "not_found", "Not found", "check the id, and whether a deletion has removed or hidden it; GET /v1/chats lists your chats";
    UPLOAD_INCOMPLETE = 409, "upload_incomplete", "Chunks are missing",
        "get the upload, send the chunks that are not in `stored`, and complete it again";
    UPLOAD_COMPLETE = 409, "upload_complete", "The upload is complete",
        "read the object, or start another upload for other content";
    UPLOAD_DELETED = 409, "upload_deleted", "The object was deleted",
        "to upload it again, use a new idempotency key";
    REVISION_MISMATCH = 412, "revision_mismatch", "The message has another revision",
        "read the message again, and repeat the edit with a new idempotency key";
    CONTENT_TOO_LARGE = 413, "content_too_large", "A message is too large", CORRECT;
    RANGE_UNSATISFIABLE = 416, "range_unsatisfiable", "The range is outside the object",
        "request a range that starts before the end, or omit Range";
    IDEMPOTENCY_MISMATCH = 422, "idempotency_mismatch", "The idempotency key was already used",
        "use a new idempotency key for every change, and reuse it only with the same body";
    IF_MATCH_MISSING = 428, "if_match_missing", "An edit must name the revision it replaces",
        "read the message and send its ETag as If-Match, so that no other edit is overwritten";
    TOO_MANY_UPLOADS = 429, "uploads_in_progress", "Too many uploads are in progress",
        "complete or delete uploads of this chat; unfinished uploads expire after a day";
    CORRUPT = 500, "corrupt", "Stored data cannot be decrypted",
        "do not retry; report the ids in this error to the operator of the home";
    DISK_FULL = 507, "disk_full", "The home has no space for new data",
        "ask the operator of the home to free space, then repeat the request; reading still works";

    // Data keys
    ACCOUNT_BUDGET = 429, "account_budget", "The account's release budget is exhausted", READ_LESS;
    CUSTODIAN_BUDGET = 503, "custodian_budget", "A shared release budget is exhausted", READ_LESS;
    QUORUM_REFUSED = 503, "quorum_refused", "Custodians refuse the key",
        "retrying helps only after a custodian has acted; `quorate status` shows freezes";
    QUORUM_UNREACHABLE = 503, "quorum_unreachable", "Too few custodians answer",
        "retry when `quorate status` shows more reachable custodians";

    // Operator plane
    NOT_OPERATOR = 403, "not_operator", "Not an operator of this cluster",
        "use an operator certificate that this cluster's CA issued";
    NOT_SUBMITTED = 404, "not_found", "Not found",
        "check the id; GET /v1/officers lists proposals, and GET /v1/orders lists orders";
    WRONG_ROLE = 409, "not_here", "Not for this kind of node", "send it to the right cluster";
    REFUSED = 409, "refused", "Refused in this state",
        "check GET /v1/cluster and GET /v1/status; docs/operations/nodes.md has the order of steps";
    NO_QUORUM = 409, "no_quorum", "Too few custodians release their shares",
        "ask the officers of these custodians, then retry; custodians log every attempt";

    // Registry plane
    NOT_AUTHORITY = 403, "not_authority", "Not an identity authority",
        "use authority.crt from the directory that `quorate identity init` created";
    ACCOUNT_UNKNOWN = 404, "not_found", "Not found",
        "check the id; if this custodian was offline, send it the account's statements in order";

    // Audit plane
    SUBMISSION_INVALID = 400, "body_invalid", "Invalid body",
        "send an old size, a proof, an empty line and a checkpoint";
    AUDITOR_REQUIRED = 401, "auditor_required", "Only auditors may do this",
        "ask the officers to admit your key (`quorate officer propose … admit-auditor`)";
    AUDITOR_REFUSED = 403, "", "Invalid auditor token",
        "sign a new token for this custodian with a key that its officers admitted";
    LOG_SIGNATURE = 403, "log_signature", "Not cosigned", "send the signed checkpoint unchanged";
    LOG_UNKNOWN = 404, "log_unknown", "Not cosigned", "ask another custodian of that deployment";
    TILE_UNKNOWN = 404, "tile_unknown", "Not in the published tree",
        "read /checkpoint first, and request only tiles of that tree";
    AUDIT_REFUSED = 409, "audit_refused", "The statement is refused",
        "sign a checkpoint of this log with a key that its officers admitted";
    ENTRIES_PRUNED = 410, "entries_pruned", "The entries were deleted",
        "ask the auditor who signed for them, or use a saved bundle (`quorate audit verify`)";
    NOT_CONSISTENT = 422, "not_consistent", "Not cosigned",
        "send a consistency proof from the last cosigned checkpoint to this one";

    // Health plane
    NOT_LIVE = 503, "not_live", "The node has failed", "read the node's log, and restart it";
    NO_STATE_HASH = 503, "no_state_hash", "Cannot hash the state", "retry when the node is ready";
}
