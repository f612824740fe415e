//! Black-box tests of secret sharing, using a naive implementation, statistics, linear algebra
//! over every subset, and malicious input.
#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod agreement;
mod distribution;
mod hostile;
mod resharing;
mod secrecy;
mod support;
