//! Converts descriptors to the input of the policy analysis.

use super::{Descriptor, TrustStore};
use quorate_core::policy::Facts;

/// Collects the facts about `home` and all trusted custodians.
pub fn facts(trust: &TrustStore, home: &Descriptor) -> Facts {
    super::charter::facts(home, trust.custodians().values().map(|descriptor| &**descriptor))
}
