//! Errors of calls, and their exit codes.

use super::transport::{CertificateProblem, SendError};
use crate::dates::options_for;
use crate::exit::{Exit, Failure};
use quorate_core::types::Outcome;
use quorate_protocol::api::Problem;
use quorate_protocol::code::{ErrorCode, StatementCode};
use std::fmt::Write as _;

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// No node could be reached; nothing was sent.
    #[error("no node can be reached: {detail}")]
    NotSent {
        /// What happened at the last attempt.
        detail: String,
        /// Set if that attempt failed because of a certificate.
        certificate: Option<CertificateProblem>,
    },
    /// The request was sent, and no reply came.
    #[error("the outcome is unknown: {detail}")]
    Unknown {
        /// What happened at the last attempt.
        detail: String,
    },
    /// A read got no reply, or only a proxy's error. It changed nothing.
    #[error("no node answered: {detail}")]
    NoAnswer {
        /// What happened at the last attempt.
        detail: String,
    },
    /// The operation needs a grant, and the client has no device that could sign one.
    #[error("this operation needs a grant, and nobody is logged in")]
    NoKeystore,
    /// The grant for this operation would exceed a limit.
    #[error("no grant can be signed for this: {0}")]
    Grant(String),
    /// The deletion statement would be malformed, or exceed a limit.
    #[error("cannot sign this deletion: {0}")]
    Statement(String),
    /// The request's body cannot be written as JSON, so it was not sent.
    #[error("the request cannot be written as JSON: {0}")]
    Body(String),
    /// The genesis of this chat or account has a kind or a requirement that this version lacks.
    #[error("{0} needs a later version of this program")]
    UpdateNeeded(String),
    /// The home says that the call needs keys outside the grant's dates. Ask the user.
    #[error("this needs history from before the last 30 days")]
    Closed {
        /// The earliest date that the home named or the user has opened, in Unix milliseconds.
        first_ms: u64,
        /// The latest one.
        last_ms: u64,
    },
    /// The home refused, with its reasons.
    #[error("{}", .0.detail)]
    Problem(Box<Problem>),
    /// The reply is longer than this client reads.
    #[error("the answer to {path} is too large")]
    TooLarge {
        /// Path of the request.
        path: String,
    },
    /// The reply has another form than this client reads.
    #[error("the answer to {path} cannot be understood: {detail}")]
    Malformed {
        /// Path of the request.
        path: String,
        /// What is wrong with the reply.
        detail: String,
    },
}

impl ClientError {
    /// Whether the request took effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::NotSent { .. }
            | Self::NoAnswer { .. }
            | Self::NoKeystore
            | Self::Grant(_)
            | Self::Statement(_)
            | Self::Body(_)
            | Self::UpdateNeeded(_)
            | Self::Closed { .. } => Outcome::NotDone,
            Self::Unknown { .. } | Self::TooLarge { .. } | Self::Malformed { .. } => {
                Outcome::Unknown
            }
            Self::Problem(p) => p.outcome,
        }
    }

    /// Whether the node that was tried last showed the certificate of a locked node.
    pub fn claims_locked(&self) -> bool {
        matches!(self, Self::NotSent { certificate: Some(CertificateProblem::ClaimsLocked), .. })
    }

    pub(super) fn malformed(path: &str, detail: impl std::fmt::Display) -> Self {
        Self::Malformed { path: path.to_owned(), detail: detail.to_string() }
    }

    pub(super) fn send(path: &str, e: SendError) -> Self {
        match e {
            SendError::NotSent(detail) => Self::NotSent { detail, certificate: None },
            SendError::Certificate(problem, detail) => {
                Self::NotSent { detail, certificate: Some(problem) }
            }
            SendError::Unknown(detail) => Self::Unknown { detail },
            SendError::TooLarge => Self::TooLarge { path: path.to_owned() },
        }
    }
}

impl From<ClientError> for Failure {
    fn from(e: ClientError) -> Self {
        let unavailable = |code, next| Self::new(Exit::Unavailable, code, &e, next);
        match &e {
            ClientError::NotSent { detail, certificate: Some(CertificateProblem::Refused) } => {
                Self::new(
                    Exit::Denied,
                    "certificate_refused",
                    format!("{detail}; nothing was done"),
                    "check the clocks and client.toml; `quorate person renew NAME` in the company's directory issues a new certificate",
                )
            }
            ClientError::NotSent { certificate: Some(CertificateProblem::Invalid), .. } => {
                unavailable(
                    "unreachable",
                    "check this machine's clock, `ca` in client.toml, and the node's certificate",
                )
            }
            ClientError::NotSent { .. } if e.claims_locked() => unavailable(
                "unreachable",
                "read unlock.fingerprint on the node's own machine, and unlock it as docs/operations/keys.md says. In danger, first read \"Lock in danger\" there",
            ),
            ClientError::NotSent { .. } => unavailable(
                "unreachable",
                "check that the nodes run, and that their addresses are right",
            ),
            ClientError::NoAnswer { .. } => unavailable(
                "unreachable",
                "try again; check that the nodes run, also behind a proxy",
            ),
            ClientError::Unknown { .. } => {
                unavailable("outcome_unknown", "look at `quorate status`; it may have been done")
            }
            ClientError::TooLarge { .. } | ClientError::Malformed { .. } => Self::bad_answer(e),
            ClientError::UpdateNeeded(_) => {
                Self::new(Exit::Failed, ErrorCode::UpdateNeeded, &e, "update this program")
            }
            ClientError::NoKeystore => Self::no_keystore(e),
            ClientError::Grant(_) => Self::usage(e, "ask for fewer chats at once"),
            ClientError::Statement(_) => Self::usage(e, "delete fewer messages at once"),
            ClientError::Body(_) => Self::usage(e, "rename keys that begin with `$serde_json::`"),
            ClientError::Closed { first_ms, last_ms } => {
                let options = options_for(*first_ms, *last_ms);
                let mut next = format!("to open it to the home, give these dates: `{options}`");
                if let days @ 32.. = last_ms.saturating_sub(*first_ms) / 86_400_000 {
                    next +=
                        &format!("; they span over {days} days, so check that you mean them all");
                }
                Self::new(Exit::Denied, ErrorCode::GrantDate, &e, next)
            }
            ClientError::Problem(p) => problem_failure(p),
        }
    }
}

fn problem_failure(p: &Problem) -> Failure {
    // These codes end a whole command, which one home among several must not be able to do.
    if matches!(p.code, ErrorCode::File | ErrorCode::Stdout) {
        return Failure::bad_answer(format!("the server sent the code {}: {}", p.code, p.detail));
    }
    if let (ErrorCode::GrantDate, Some(ms)) = (&p.code, p.date_ms) {
        return ClientError::Closed { first_ms: ms, last_ms: ms }.into();
    }
    let lacks_quorum = matches!(
        p.code,
        ErrorCode::QuorumRefused | ErrorCode::QuorumUnreachable | ErrorCode::NoQuorum
    );
    let exit = match p.status {
        401 | 403 | 451 => Exit::Denied,
        _ if p.quorum.is_some() || lacks_quorum => Exit::NoQuorum,
        404 | 409 | 410 | 412 => Exit::Conflict,
        400 | 413 | 422 => Exit::Usage,
        429 | 502..=504 | 507 => Exit::Unavailable,
        _ if p.outcome == Outcome::Unknown => Exit::Unavailable,
        _ => Exit::Failed,
    };
    let mut what = if p.detail.is_empty() { p.title.clone() } else { p.detail.clone() };
    if let Some(q) = &p.quorum {
        for (custodian, reason) in &q.refused {
            let _ = write!(what, "\n  {custodian} refused: {reason}");
        }
        for custodian in &q.lied {
            let _ = write!(what, "\n  {custodian} sent a share that does not match its commitment");
        }
        if !q.unreachable.is_empty() {
            let _ = write!(what, "\n  unreachable: {}", q.unreachable.join(", "));
        }
        if q.would_suffice.iter().any(|set| !set.is_empty()) {
            let sets: Vec<_> = q.would_suffice.iter().map(|s| s.join(" + ")).collect();
            let _ = write!(what, "\n  would suffice: {}", sets.join("; "));
        }
    }
    let quorum = p.quorum.clone().map(Box::new);
    let next = match &p.code {
        ErrorCode::Statement(StatementCode::Unannounced) => {
            "for a chat, first run `quorate chat announce CHAT`; `quorate account waiting` shows what is announced"
        }
        ErrorCode::Statement(code) if *code == StatementCode::from("too_early") => {
            "run the command again after the wait"
        }
        ErrorCode::Statement(code) if *code == StatementCode::from("last_admin") => {
            "make another member an admin with `quorate chat role CHAT ACCOUNT admin`, and try again once they have accepted the chat"
        }
        _ => p.next_step.as_str(),
    };
    Failure { quorum, ..Failure::new(exit, p.code.clone(), what, next) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_cannot_feign_a_local_failure() {
        for (sent, seen) in
            [("file", "bad_answer"), ("stdout", "bad_answer"), ("corrupt", "corrupt")]
        {
            let problem = serde_json::json!({
                "type": "", "title": "", "status": 400, "code": sent, "detail": "", "next_step": "",
                "outcome": Outcome::NotDone, "request": "", "retry_ms": null,
            });
            let error = ClientError::Problem(serde_json::from_value(problem).unwrap());
            assert_eq!(Failure::from(error).code.to_string(), seen);
        }
    }
}
