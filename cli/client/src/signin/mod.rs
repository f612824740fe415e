//! Online sign-in: the client of `quorate identity serve`.
//!
//! ```text
//!  SignIn::begin_login ─▶ a person logs in ─▶ PendingLogin::finish ─┬▶ sign_up
//!                                                                   ├▶ NewPairing ◀─▶ Approval
//!                                                                   └▶ submit a recovery
//!  keep_renewed ─▶ a renewal every 15 days, without a login
//! ```
//!
//! The service only adds an authority's signature. A change counts once the client has verified
//! the custodians' signatures. `docs/sign-in-protocol.md` has the calls.

mod http;
mod login;
mod pairing;
mod renewal;
mod service;

pub use login::{LoginMethod, PendingLogin};
pub use pairing::{Approval, NewPairing};
pub use quorate_signin::{SignInCode, api};
pub use renewal::{SignInRecord, keep_renewed, renew_if_due};
pub use service::{SignIn, date_after, is_refused};
