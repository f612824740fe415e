//! Replaces a company's keys: a custodian's period, the CA, and the identity key.

use super::{Entity, EntityError, NEXT_IDENTITY_KEY, Skipped};
use crate::pki::attest::check_offer;
use crate::pki::ca::Authority;
use crate::pki::descriptor::{Body, Descriptor, public_key};
use crate::pki::enrolment::expect_identity;
use crate::pki::expiry::DAY_MS;
use crate::pki::files::encrypted::{Protection, is_encrypted};
use crate::pki::files::{self, Access, FileError};
use crate::pki::people::KEY_FILE;
use crate::pki::trust::bundle::Bundle;
use quorate_authz::envelope::Envelope;
use quorate_authz::periods::{KeyPeriod, PERIOD_DAYS};
use quorate_core::crypto::labels::SIGN_KEY_PERIOD;
use quorate_core::crypto::sign;
use quorate_core::refusal::require;
use quorate_core::types::{NodeId, Secret};
use quorate_platform::now_ms;
use quorate_protocol::api::keys::PeriodOffer;
use std::path::Path;
use zeroize::Zeroizing;

/// A period needs issuing keys this young. An older one's thief could have fetched the new seed.
const ISSUER_AGE_DAYS_MAX: u64 = 30;

/// Puts a new CA into `body` as the revision after `old`, and ends all issuing keys.
///
/// Keeps `old` in `dir`, because it verifies earlier backups.
fn new_ca(
    dir: &Path,
    old: &Descriptor,
    body: &mut Body,
) -> Result<(Authority, Zeroizing<String>), EntityError> {
    old.save(&dir.join(format!("descriptor-{}.json", old.revision)))?;
    let (authority, key) = Authority::generate(old.deployment, old.role, &old.id)?;
    body.revision = old.revision + 1;
    body.ca_pem = authority.cert_pem().to_owned();
    body.issuers_from = old.endpoints.keys().map(|node| (*node, body.revision)).collect();
    body.retired_cas.insert(hex::encode(old.ca_hash()), now_ms());
    body.date_retired_issuers(old, now_ms());
    Ok((authority, key))
}

impl Entity {
    /// Signs and publishes the period that a node has offered. A repeat changes nothing.
    pub fn publish_period(&mut self, offered: PeriodOffer) -> Result<Skipped, EntityError> {
        let (own, mut offer) = (&self.descriptor, Envelope::from(&offered.period));
        if own.period.as_ref().is_some_and(|known| known.payload == offer.payload) {
            return Ok(Vec::new());
        }
        let identity = sign::SigningKey::from_seed(&Secret::take(&mut self.identity.to_bytes()));
        offer.add(SIGN_KEY_PERIOD, &own.deployment, &identity);
        let refused = |why: &str| EntityError::Offer(why.into());
        let founding = own.founding_key().ok_or_else(|| refused("this is no custodian"))?;
        let new = KeyPeriod::verify(&offer, &own.deployment, &founding, &own.identity_key)
            .map_err(|e| refused(&e.to_string()))?;
        let end_ms_min = now_ms() + (PERIOD_DAYS - ISSUER_AGE_DAYS_MAX) * DAY_MS;
        let is_old = |node: &NodeId| self.key_end_ms(*node).unwrap_or(0) < end_ms_min;
        if let Some(node) = own.stale_issuers().pop().or(self.node_ids().into_iter().find(is_old)) {
            return Err(refused(&format!(
                "first give node {node} a new issuing key (docs/operations/keys.md)"
            )));
        }
        // A new identity may come from an old copy of the directory, which lacks some periods.
        let step_max = if own.newest_period().is_some() { 1 } else { 100 };
        let is_next = (1..=step_max).contains(&new.number.saturating_sub(own.last_period_number()))
            && new.descriptor_revision <= own.revision
            && own.issuers_from.values().all(|floor| *floor <= new.descriptor_revision)
            && own.periods().all(|old| old.log_key != new.log_key);
        let why = "it was made for another descriptor; run `quorate setup push`, or `quorate custodian catch-up` in an old copy of the directory, and get a new offer";
        require(is_next, refused(why))?;
        // An early end has no signed date, so the keys that it ended count at no date.
        let until_ms = if offered.follows_end { 0 } else { now_ms() };
        check_offer(own, offered).map_err(|e| refused(&format!("{e}; get a new offer")))?;
        require(now_ms() < new.until_ms, refused("it is already over; check the clocks"))?;
        self.publish(Body { period: Some(offer), ..own.with_period_retired(until_ms) })
    }

    /// Replaces the CA, which invalidates all certificates. Nodes must enrol with new keys.
    pub fn replace_ca(&mut self) -> Result<Skipped, EntityError> {
        let (protection, mut body) = (self.protection_of("ca.key")?, (*self.descriptor).clone());
        let (authority, key) = new_ca(&self.dir, &self.descriptor, &mut body)?;
        let mut skipped = self.sign_and_store(body)?;
        self.authority = authority;
        self.store_ca(&key, &protection)?;
        skipped.extend(self.rekey_local_nodes());
        Ok(skipped)
    }

    /// Replaces the identity key and the CA of the company in `dir`. It needs neither old key.
    ///
    /// After an interruption, only a repeat makes the directory usable again.
    pub fn replace_identity(dir: &Path, root: &Protection) -> Result<(Self, Skipped), EntityError> {
        let [file, trust, present, next] =
            ["descriptor.json", "trust", "identity.key", NEXT_IDENTITY_KEY]
                .map(|name| dir.join(name));
        let (old, identity) = (Descriptor::load(&file)?, files::ensure_signing_key(&next, root)?);
        let mut body =
            Body { identity_key: public_key(&identity), ..old.with_period_retired(now_ms()) };
        if body.identity_key != old.identity_key {
            body.former_identities.push(old.identity_key);
        }
        let (authority, ca_key) = new_ca(dir, &old, &mut body)?;
        let descriptor = Descriptor::sign(body, &identity)?;
        let accepted =
            Bundle::accepted(&trust, &descriptor).or_else(|_| Bundle::accepted(&trust, &old))?;
        let mut draft = (*accepted).clone();
        draft.issued_ms = now_ms().max(draft.issued_ms + 1);
        draft.members.remove(&old.id);
        draft.add(&descriptor)?;

        let mut this = Self { dir: dir.to_owned(), descriptor, authority, identity };
        // Its passphrase may be the lost or stolen one. Its successor gets that of the root keys.
        let path = dir.join(KEY_FILE);
        if is_encrypted(&path) {
            std::fs::remove_file(&path).map_err(|source| FileError::Io { path, source })?;
        }
        let mut skipped = this.accept(draft)?;
        this.store_ca(&ca_key, root)?;
        this.descriptor.save(&file)?;
        files::rename_durably(&next, &present)
            .map_err(|source| FileError::Io { path: present, source })?;
        let fingerprint = this.descriptor.fingerprint();
        skipped.extend(this.update_nodes(|node| Ok(expect_identity(node, &fingerprint)?))?);
        skipped.extend(this.rekey_local_nodes());
        Ok((this, skipped))
    }

    fn store_ca(&self, key: &str, protection: &Protection) -> Result<(), EntityError> {
        protection.replace(&self.dir.join("ca.key"), key.as_bytes())?;
        let cert = self.descriptor.ca_pem.as_bytes();
        Ok(files::replace(&self.dir.join("ca.crt"), cert, Access::Public)?)
    }
}
