//! Brings an old copy of a company's directory up to date from signed descriptors.

use super::{Entity, EntityError, Skipped};
use crate::pki::descriptor::{Body, Descriptor};
use crate::pki::trust::updates::check_update;

/// Adds the nodes and revocations of `older` to `newer`. A node leaves only by its revocation.
fn merge(newer: &Descriptor, older: &Descriptor) -> Body {
    let renewed =
        if older.last_period_number() > newer.last_period_number() { older } else { newer };
    let (period, retired_periods) = (renewed.period.clone(), renewed.retired_periods.clone());
    let mut newer = Body { period, retired_periods, ..(**newer).clone() };
    for (node, floor) in &older.issuers_from {
        if newer.issuer_floor(*node) < *floor {
            newer.issuers_from.insert(*node, *floor);
        }
    }
    // If both copies have retired a key, the earlier date counts.
    for own in &mut newer.retired_issuers {
        let same =
            older.retired_issuers.iter().find(|o| (o.node, o.floor) == (own.node, own.floor));
        own.until_ms = same.map_or(own.until_ms, |other| other.until_ms.min(own.until_ms));
    }
    newer.level = newer.level.max(older.level);
    newer.removed_nodes.extend(&older.removed_nodes);
    newer.revoked_people.extend(&older.revoked_people);
    newer.endpoints = older.endpoints.clone().into_iter().chain(newer.endpoints).collect();
    newer.ports = older.ports.clone().into_iter().chain(newer.ports).collect();
    newer.endpoints.retain(|id, _| !newer.removed_nodes.contains(id));
    newer.ports.retain(|id, _| !newer.removed_nodes.contains(id));
    if !newer.key_slots.includes(&older.key_slots) {
        newer.key_slots = older.key_slots.with_first(newer.key_slots.kinds());
    }
    newer
}

impl Entity {
    /// Takes over the changes in a descriptor that another copy of this directory has signed.
    ///
    /// If both copies have changed, it signs a revision that follows both. It undoes no revocation.
    pub fn catch_up(&mut self, published: &Descriptor) -> Result<Skipped, EntityError> {
        let own = &self.descriptor;
        if published.fingerprint() != own.fingerprint() {
            return Err(EntityError::OtherIdentity(own.id.clone()));
        }
        let (older, newer) =
            if own.revision > published.revision { (published, own) } else { (own, published) };
        let mut body = merge(newer, older);
        if body != **newer || (older != newer && older.revision == newer.revision) {
            body.revision = body.revision.saturating_add(1);
        }
        if body == **own {
            Ok(Vec::new())
        } else if body == **published {
            // Another version of the program may have written it, and a revision has one text.
            self.store(published.clone())
        } else {
            self.sign_and_store(body)
        }
    }

    /// Stores those of the other members' descriptors that need no approval, and skips the rest.
    pub fn catch_up_with_others(&self, all: &[Descriptor]) -> Result<Skipped, EntityError> {
        let mut draft = self.draft()?;
        for new in all.iter().filter(|new| new.id != self.descriptor.id) {
            let known = draft.members.get(&new.id);
            if known.is_some_and(|known| check_update(&known.descriptor, new).is_ok()) {
                draft.add(new)?;
            }
        }
        self.accept(draft)
    }
}
