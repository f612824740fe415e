//! Why the service refuses a call.

use quorate_authz::envelope::EnvelopeError;
use quorate_core::types::KvError;

quorate_core::open_enum! {
    /// The `code` of the service's problem documents.
    pub enum SignInCode {
        Malformed = "malformed",
        ReturnTo = "return_to",
        Provider = "provider",
        NameInvalid = "name_invalid",
        Signature = "signature",
        Clock = "clock",
        Ticket = "ticket",
        LoginRequired = "login_required",
        WrongLogin = "wrong_login",
        BrowserRequired = "browser_required",
        Unannounced = "unannounced",
        Device = "device",
        Statement = "statement",
        Suspended = "suspended",
        Closed = "closed",
        UnknownAccount = "unknown_account",
        NotFound = "not_found",
        Pending = "pending",
        LoginTaken = "login_taken",
        LastLogin = "last_login",
        NameTaken = "name_taken",
        PairingState = "pairing_state",
        TooMany = "too_many",
        Refused = "refused",
        RateLimited = "rate_limited",
        Unavailable = "unavailable",
    }
}

impl SignInCode {
    /// Returns the HTTP status, the title and the next step.
    pub fn describe(&self) -> (u16, &'static str, &'static str) {
        match self {
            Self::Malformed => (400, "Invalid request", "correct it; see docs/sign-in-protocol.md"),
            Self::ReturnTo => (400, "Unknown app", "ask the authority to list the app's URL"),
            Self::Provider => (400, "Unknown provider", "choose one from /v1/service"),
            Self::NameInvalid => (400, "Invalid name", "choose another name"),
            Self::Signature => (401, "Invalid signature", "check the service's URL and the key"),
            Self::Clock => (401, "Wrong time", "set the device's clock"),
            Self::Ticket => (401, "Invalid ticket", "log in again"),
            Self::LoginRequired => (401, "A fresh login is needed", "log in on this device"),
            Self::WrongLogin => (403, "Wrong login", "use a login of this account"),
            Self::BrowserRequired => (403, "A browser is needed", "log in with one on this device"),
            Self::Unannounced => (403, "Not announced", "use the recovery code, or announce it"),
            Self::Device => (403, "Wrong device", "use a live device of the account"),
            Self::Statement => (403, "Not signed", "read the account, and make a new statement"),
            Self::Suspended => (403, "Account suspended", "contact the identity authority"),
            Self::Closed => (403, "Account closed", "log in to create a new account"),
            Self::UnknownAccount => (404, "Unknown account", "ask the authority to link a login"),
            Self::NotFound => (404, "Not found", "check the name or id"),
            Self::Pending => (409, "Not confirmed yet", "ask again after retry_ms"),
            Self::LoginTaken => (409, "Login in use", "sign in to its account, or use another"),
            Self::LastLogin => (409, "Last login", "link another login first"),
            Self::NameTaken => (409, "Name taken", "choose another name"),
            Self::PairingState => (409, "Wrong step", "read the pairing, or request a new one"),
            Self::TooMany => (409, "Limit reached", "remove one first"),
            Self::Refused => (422, "Custodians refused", "make a new genesis"),
            Self::RateLimited => (429, "Too many requests", "try again after retry_ms"),
            Self::Unavailable | Self::Other(_) => (503, "Unavailable", "repeat the same call"),
        }
    }

    pub fn because(self, detail: impl std::fmt::Display) -> Refusal {
        Refusal { code: self, detail: detail.to_string(), retry_ms: None }
    }

    /// Fails with this code unless `condition` is true.
    pub fn unless(self, condition: bool, detail: &str) -> Result<(), Refusal> {
        if condition { Ok(()) } else { Err(self.because(detail)) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct Refusal {
    pub code: SignInCode,
    pub detail: String,
    /// The same call may succeed after this time.
    pub retry_ms: Option<u64>,
}

impl Refusal {
    pub fn retry(self, after_ms: u64) -> Self {
        Self { retry_ms: Some(after_ms), ..self }
    }
}

impl From<KvError> for Refusal {
    fn from(error: KvError) -> Self {
        SignInCode::Unavailable.because(error)
    }
}

impl From<EnvelopeError> for Refusal {
    fn from(error: EnvelopeError) -> Self {
        match error {
            EnvelopeError::Signature(_) => SignInCode::Signature.because(error),
            _ => SignInCode::Malformed.because(error),
        }
    }
}
