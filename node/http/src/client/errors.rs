//! Maps the errors of home operations to problem documents.

use crate::home_api::{HomeError, UploadRefusal};
use crate::input::etag;
use crate::problem::{self, Failure, ProblemKind};
use axum::http::header;
use quorate_authz::grant::GrantRefusal;
use quorate_authz::membership::ChatRefusal;
use quorate_authz::service::ServiceRefusal;
use quorate_protocol::api::QuorumProblem;
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_protocol::operation::InvalidRequest;

/// Suggested wait if custodians are unreachable.
const QUORUM_RETRY_MS: u64 = 5_000;
const GRANT_FORMAT: &str = "send `Bearer GRANT~SECRET`, joined by a tilde; the grant needs every claim in docs/grants.md, also secret_sha256 and secret_public";

impl From<InvalidRequest> for Failure {
    fn from(e: InvalidRequest) -> Self {
        let kind = match e.code {
            ErrorCode::ContentTooLarge => problem::CONTENT_TOO_LARGE,
            ErrorCode::PathInvalid => problem::PATH_INVALID,
            _ => problem::BODY_INVALID,
        };
        kind.because(e.detail).code(e.code).next_step(e.next_step)
    }
}

impl From<HomeError> for Failure {
    fn from(error: HomeError) -> Self {
        let detail = error.to_string();
        match error {
            HomeError::NotFound { .. } => problem::NOT_FOUND.because(detail),
            HomeError::Denied { why, date_ms, .. } => {
                let (kind, code) = classify_grant(why);
                let next_step = match why {
                    _ if code == ErrorCode::GrantMalformed => GRANT_FORMAT,
                    GrantRefusal::DateNotGranted => {
                        "if the user asks for that date, sign a grant whose `old` includes `date_ms`"
                    }
                    GrantRefusal::NotMember => "check the chat's id, or ask an admin to add you",
                    GrantRefusal::EpochBeforeMembership => {
                        "`quorate chat members CHAT` shows what you may read; \
                         a bot reads nothing, and writes with `quorate bot answer`"
                    }
                    GrantRefusal::DeviceExpired => "renew it with `quorate device renew`",
                    GrantRefusal::DeviceRevoked => {
                        "use another device, or log in again with a new keystore"
                    }
                    _ => why.text(),
                };
                let mut failure = kind.because(detail).code(code).next_step(next_step);
                failure.problem.date_ms = date_ms;
                failure
            }
            HomeError::GrantSecret => problem::GRANT_SECRET.because(detail),
            HomeError::TakenDown { .. } | HomeError::Forbidden { why: ChatRefusal::TakenDown } => {
                problem::TAKEN_DOWN.because(detail)
            }
            HomeError::Forbidden { why } => {
                problem::FORBIDDEN.because(detail).code(why.code()).next_step(why.next_step())
            }
            HomeError::Service { why, .. } => {
                classify_service(why).because(detail).code(why.code()).next_step(why.text())
            }
            HomeError::Statement { code, .. } => {
                classify_statement(&code).because(detail).code(ErrorCode::Statement(code))
            }
            HomeError::Spent { retry_ms, account, .. } => match account {
                true => problem::ACCOUNT_BUDGET.because(detail).retry(retry_ms),
                false => problem::CUSTODIAN_BUDGET.because(detail).retry(retry_ms),
            },
            HomeError::RevisionMismatch { current } => {
                let kind = problem::REVISION_MISMATCH;
                let advice = format!("{} and If-Match: \"{current}\"", kind.next_step);
                kind.because(detail).next_step(advice).header(header::ETAG, etag(current))
            }
            HomeError::Invalid { .. } => problem::INVALID.because(detail),
            HomeError::IdempotencyMismatch => problem::IDEMPOTENCY_MISMATCH.because(detail),
            HomeError::MarkBeyondLast { .. } => problem::MARK_BEYOND_LAST.because(detail),
            HomeError::Quorum { problem, outcome, .. } => {
                no_quorum(detail, problem).outcome(outcome)
            }
            HomeError::Unavailable { retry_ms, outcome, .. } => {
                problem::UNAVAILABLE.because(detail).outcome(outcome).retry(retry_ms)
            }
            HomeError::Replaced { .. } => problem::HOME_REPLACED.because(detail),
            HomeError::Drill => problem::HOME_IS_DRILL.because(detail),
            HomeError::DiskFull { .. } => problem::DISK_FULL.because(detail),
            HomeError::Upload { why, .. } => match why {
                UploadRefusal::Incomplete => problem::UPLOAD_INCOMPLETE.because(detail),
                UploadRefusal::Complete => problem::UPLOAD_COMPLETE.because(detail),
                UploadRefusal::Deleted => problem::UPLOAD_DELETED.because(detail),
                UploadRefusal::TooMany => problem::TOO_MANY_UPLOADS.because(detail),
            },
            HomeError::Damaged { .. } | HomeError::Corrupt { .. } => {
                problem::CORRUPT.because(detail)
            }
        }
    }
}

/// Returns kind and code: 401 if signing a new grant helps, 403 if the caller lacks permission.
fn classify_grant(why: GrantRefusal) -> (ProblemKind, ErrorCode) {
    use GrantRefusal::*;
    let kind = match why {
        TooLong | NotCompact | NotBase64url | Header | Critical | Algorithm | Type | Payload
        | Actions | Chats | Old | Lifetime | SignatureForm | Signature | NotYetValid | Expired => {
            problem::GRANT_INVALID
        }
        Secret => problem::GRANT_SECRET,
        OtherDeployment
        | OtherHome
        | ActionNotGranted
        | ChatNotGranted
        | DateNotGranted
        | DeviceUnknown
        | DeviceExpired
        | DeviceRevoked
        | ChatUnknown
        | ChatForked
        | NotMember
        | EpochBeforeMembership
        | ServiceCredential => problem::FORBIDDEN,
    };
    (kind, why.into())
}

fn classify_service(why: ServiceRefusal) -> ProblemKind {
    use ServiceRefusal::*;
    match why {
        Malformed | Signature | NotYetValid | Expired => problem::GRANT_INVALID,
        _ => problem::FORBIDDEN,
    }
}

fn classify_statement(code: &StatementCode) -> ProblemKind {
    use StatementCode::*;
    match code {
        Fork | Behind | Forked | RemovalPending | NotPending | TooManyPending | AlreadyPending
        | LastMember | Level => problem::STATEMENT_CONFLICT,
        Budget => problem::STATEMENT_BUDGET,
        Device
        | Unsigned
        | UnneededSignature
        | OtherSigner
        | NotAMember
        | Role
        | Invite
        | NotPublic
        | FixedMembers
        | EpochNotHeld
        | NotMember
        | RoleMissing
        | EpochBeforeMembership
        | Unannounced
        | CodeOnly
        | Signature => problem::STATEMENT_FORBIDDEN,
        AlreadyApplied | OtherTip | BadDate | Epochs | Pending | Sender | Form | TooLarge
        | NoTimer | ChatDeleted | MoveStopped | Malformed | Envelope | WrongKind | OtherAccount
        | UnknownAuthority | HomeNotApproved | OtherHome | ThroughHome | AuthorityNotApproved
        | CustodianNotApproved | AlreadyMember | Unreadable | Invalid | Refused | Other(_) => {
            problem::STATEMENT_INVALID
        }
    }
}

fn no_quorum(detail: String, quorum: QuorumProblem) -> Failure {
    let mut failure = match quorum.unreachable.is_empty() {
        true => problem::QUORUM_REFUSED.because(detail),
        false => problem::QUORUM_UNREACHABLE.because(detail).retry(QUORUM_RETRY_MS),
    };
    if let Some(set) = quorum.would_suffice.first().filter(|set| !set.is_empty()) {
        failure.problem.next_step += &format!("; {} would suffice", set.join(" and "));
    }
    failure.problem.quorum = Some(quorum);
    failure
}
