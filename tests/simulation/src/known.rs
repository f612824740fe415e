//! The list of known failures: faults of Quorate that runs report without failing.

use crate::violation::{Invariant, Violation};
use serde::Deserialize;

#[derive(Clone, Deserialize)]
pub struct KnownFailure {
    pub name: String,
    /// Without it, the fault can break any promise, so the run ends at the first violation.
    pub invariant: Option<Invariant>,
    /// A violation is this failure if its text contains all of these.
    says: Vec<String>,
}

impl KnownFailure {
    pub fn all() -> Vec<Self> {
        #[derive(Deserialize)]
        struct File {
            #[serde(default)]
            failure: Vec<KnownFailure>,
        }
        toml::from_str::<File>(include_str!("../known-failures.toml")).unwrap().failure
    }

    pub fn matches(&self, violation: &Violation) -> bool {
        self.invariant.is_none_or(|invariant| invariant == violation.invariant)
            && self.says.iter().all(|text| violation.what.contains(text))
    }
}
