//! Commands for operators that are not specific to a home or a custodian.

mod authority;
pub mod cluster;
pub mod identity;
pub mod moves;
pub mod person;
pub mod policy;
pub mod revoke_node;
#[cfg(feature = "sign-in")]
pub mod sign_in;
pub mod status;
pub mod support;
pub mod trust;
pub mod workers;

fn span(ms: u64) -> String {
    match ms / 1000 {
        s if s >= 2 * 86_400 => format!("{} d", s / 86_400),
        s if s >= 2 * 3600 => format!("{} h", s / 3600),
        s if s >= 120 => format!("{} min", s / 60),
        s => format!("{s} s"),
    }
}
