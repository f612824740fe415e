//! Black-box tests of secret sharing, using two other implementations, statistics, linear algebra
//! over every subset, and malicious input.
#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod agreement;
mod distribution;
mod hostile;
mod resharing;
mod secrecy;
mod shamir_crate;
mod support;
