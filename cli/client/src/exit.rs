//! Exit codes, and the error that users see.
//!
//! Scripts depend on exit codes, so their meaning never changes (`docs/chats.md`). A [`Failure`] says what failed
//! and what to do next.

use quorate_deployment::pki::files::FileError;
use quorate_protocol::api::QuorumProblem;
use quorate_protocol::code::ErrorCode;
use serde_json::{Value, json};
use std::fmt::{self, Display};

/// Exit codes of `quorate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Done.
    Ok = 0,
    /// Failed for another reason than those below.
    Failed = 1,
    /// The command line, a file given on it, or the configuration is wrong.
    Usage = 2,
    /// No node could be reached, or the outcome is unknown. Repeating the command is safe.
    Unavailable = 3,
    /// Too few custodians answered to open a key.
    NoQuorum = 4,
    /// Not found, or in conflict with existing data.
    Conflict = 5,
    /// Done, but parts of the input could not be read. The output names them.
    Partial = 6,
    /// The grant, the device or the membership does not allow it.
    Denied = 7,
}

/// The table for `--help`.
pub const EXIT_CODES_HELP: &str = "Exit codes:\n  \
    0  done\n  \
    1  failed\n  \
    2  wrong usage, file or configuration\n  \
    3  unavailable, or outcome unknown (repeating the command is safe)\n  \
    4  no quorum of custodians\n  \
    5  not found, or in conflict with what is there\n  \
    6  done, but parts of the input could not be read (they are named)\n  \
    7  not allowed: grant, device or membership was refused";

/// An error with a stable code and the next step, for users and for programs.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Exit code.
    pub exit: Exit,
    /// Stable code for programs.
    pub code: ErrorCode,
    /// What failed, and why.
    pub what: String,
    /// What to do next.
    pub next: String,
    /// How each custodian answered, if too few released their shares.
    pub quorum: Option<Box<QuorumProblem>>,
}

impl Failure {
    /// Makes an error with any exit code.
    pub fn new(
        exit: Exit,
        code: impl Into<ErrorCode>,
        what: impl Display,
        next: impl Into<String>,
    ) -> Self {
        Self { exit, code: code.into(), what: what.to_string(), next: next.into(), quorum: None }
    }
    /// Makes an error about a wrong argument, file or configuration.
    pub fn usage(what: impl Display, next: impl Into<String>) -> Self {
        Self::new(Exit::Usage, "usage", what, next)
    }
    /// Makes an error about a bug in this program.
    pub fn internal(what: impl Display) -> Self {
        Self::new(Exit::Failed, "internal", what, "run the command again, and report this bug")
    }
    /// Makes an error about a reply that this client cannot use.
    pub fn bad_answer(what: impl Display) -> Self {
        let next = "check that client and home have the same version";
        Self::new(Exit::Failed, "bad_answer", what, next)
    }
    pub(crate) fn no_keystore(what: impl Display) -> Self {
        let next = "log in with `quorate login --name NAME`, or name a keystore with --keystore DIR or QUORATE_KEYSTORE";
        Self::new(Exit::Usage, "no_keystore", what, next)
    }
    /// Makes an error about a local file; `doing` is a verb, such as `read`.
    pub fn file(doing: &str, path: &std::path::Path, error: &std::io::Error) -> Self {
        let next = match error.kind() {
            std::io::ErrorKind::NotFound => "check the path",
            std::io::ErrorKind::PermissionDenied => "check the file's permissions",
            std::io::ErrorKind::StorageFull => "free space on that disk and run the command again",
            _ => "check the file and the disk it is on",
        };
        let what = format!("cannot {doing} {}: {error}", path.display());
        Self::new(Exit::Failed, ErrorCode::File, what, next)
    }
    /// Returns the JSON object that `--json` prints.
    pub fn to_json(&self) -> Value {
        let Self { exit, code, what, next, quorum: _ } = self;
        json!({"error": {"code": code, "exit": *exit as u8, "detail": what, "next_step": next}})
    }
}

impl From<FileError> for Failure {
    fn from(e: FileError) -> Self {
        Self::new(Exit::Failed, ErrorCode::File, e, "check the file and the disk it is on")
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.what)?;
        if !self.next.is_empty() {
            write!(f, "\n  next: {}", self.next)?;
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

/// What a command returns.
pub type CommandResult = Result<Exit, Failure>;
