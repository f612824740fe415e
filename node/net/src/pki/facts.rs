//! Converts descriptors to the input of the policy analysis.

use super::{Descriptor, TrustStore};
use quorate_core::policy::{CustodianFacts, Facts};
use quorate_core::types::CustodianId;
use std::sync::Arc;

/// Collects the facts about `home` and all trusted custodians.
pub fn facts(trust: &TrustStore, home: &Descriptor) -> Facts {
    let one = |(id, d): (CustodianId, Arc<Descriptor>)| {
        let filled = |s: &String| Some(s.clone()).filter(|s| !s.is_empty());
        let facts = CustodianFacts {
            jurisdiction: d.jurisdiction.clone(),
            entity: d.legal_entity.clone(),
            identity: d.identity_hash(),
            provider: filled(&d.provider),
            network: filled(&d.network),
        };
        (id, facts)
    };
    Facts {
        home_jurisdiction: home.jurisdiction.clone(),
        home_entity: home.legal_entity.clone(),
        custodians: trust.custodians().into_iter().map(one).collect(),
    }
}
