//! The sign-in service of an identity authority: its messages, and every decision that it makes.
//!
//! ```text
//!  signed call ─▶ request ─▶ logins: is there a fresh login of this device?
//!                         ─▶ standing: what do the custodians say about the account?
//!                         ─▶ access, signing: may it? ─▶ directory: records and log
//! ```
//!
//! Clients need only [`api`], [`pairing`] and [`SignInCode`]. `quorate-signin-server` does the I/O.

pub mod access;
pub mod api;
pub mod directory;
pub mod logins;
pub mod names;
pub mod openid;
pub mod pairing;
pub mod rate;
mod refusal;
mod request;
pub mod signing;
pub mod staff;
pub mod standing;
#[cfg(test)]
mod tests;

pub use refusal::{Refusal, SignInCode};
pub use request::login_id;
