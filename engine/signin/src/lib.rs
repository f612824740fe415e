//! The sign-in service of an identity authority: its messages, and every decision that it makes.

pub mod api;
mod refusal;

pub use refusal::{Refusal, SignInCode};
