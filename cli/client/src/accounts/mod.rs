//! Accounts: keystores, signatures of devices, and statements that custodians accept.
//!
//! ```text
//!  login ─▶ Keystore (device.json) ─▶ Signer ─ grants ─────▶ client ─▶ home
//!             │                         └───── statements ─▶ client ─▶ home ─▶ custodians
//!             ├ account statements ─▶ Submitter ─▶ home ─▶ custodians
//!             └ a genesis, or a revocation that the home ignores ─▶ RegistryClient ─▶ custodians
//!                             acknowledgements ─▶ TrustedCustodians::judge: in force, or what is missing
//! ```
//!
//! What a statement means and who may sign it is decided in `quorate_authz`, at every custodian.

pub mod card;
mod chain;
pub mod enrolment;
mod finished;
pub mod keystore;
mod known_devices;
pub mod location;
pub(crate) mod news;
pub mod registry;
pub mod service;
pub mod signer;
pub mod submission;
pub mod trust;

pub use card::{AccountCard, Tip};
pub use chain::{Freshness, Notices, VerifiedChain};
pub use keystore::Keystore;
pub use known_devices::KnownDevices;
pub use registry::RegistryClient;
pub use service::Service;
pub use signer::{Signer, now_ms};
pub use trust::{Acceptance, TrustedCustodians};
