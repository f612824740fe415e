//! Trust bundles: the charter that an entity has accepted, signed with its identity key.
//!
//! A bundle tells the entity's own nodes whom to trust. The identity key is on no node, so nodes
//! can pass the bundle on without being able to change it.

use super::revisions::keep_replaced;
use super::updates::{check_update, lock};
use super::{TrustError, TrustStore, json_files, supersedes};
use crate::pki::charter::{CHARTER_FILE, Charter};
use crate::pki::descriptor::{Descriptor, verifying};
use crate::pki::files::{self, Access, FILE_BYTES_MAX, FileError};
use crate::pki::person::Person;
use ed25519_dalek::{Signature, Signer, SigningKey};
use quorate_authz::envelope::Envelope;
use quorate_core::crypto::labels::SIGN_TRUST_BUNDLE;
use quorate_core::types::{WallMs, codec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The accepted bundle in a trust directory.
pub const ACCEPTED_FILE: &str = "accepted.bundle";
const FORMAT: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub descriptor: Descriptor,
    /// When the issuer first trusted this identity.
    pub since_ms: WallMs,
}

/// The signed part of a bundle.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contents {
    /// `None` until the entity has accepted one.
    pub charter: Option<Charter>,
    /// A custodian's endorsement of `charter`. It is void until a node adds the founding key.
    pub endorsement: Option<Envelope>,
    /// The name of the member that signed.
    pub issuer: String,
    /// Grows with every accepted bundle, even if the clock goes back.
    pub issued_ms: WallMs,
    pub members: BTreeMap<String, Member>,
    /// The newest certificate of each of the issuer's people, so that nodes can warn of its end.
    pub people: Vec<Person>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BundleFile {
    format: u32,
    bundle: Contents,
    signature: String,
}

/// A bundle whose signatures have been verified. Its issuer may be anybody.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "BundleFile")]
pub struct Bundle(BundleFile);

fn invalid(reason: impl ToString) -> TrustError {
    TrustError::Bundle(reason.to_string())
}

impl Contents {
    fn signed_bytes(&self) -> Vec<u8> {
        let members = self.members.values().map(|m| (m.descriptor.signed_bytes(), m.since_ms));
        let fields = (
            self.charter.as_ref().map(Charter::hash),
            &self.issuer,
            self.issued_ms,
            members.collect::<Vec<_>>(),
            &self.people,
            &self.endorsement,
        );
        [SIGN_TRUST_BUNDLE.as_bytes(), &[0], &codec::encode(1, &fields)].concat()
    }

    /// Adds an entity, or a later revision of a member's descriptor.
    pub fn add(&mut self, descriptor: &Descriptor) -> Result<(), TrustError> {
        let mut member = Member { descriptor: descriptor.clone(), since_ms: self.issued_ms };
        if let Some(known) = self.members.get(&descriptor.id) {
            supersedes(&known.descriptor, descriptor)?;
            member.since_ms = known.since_ms;
        }
        self.members.insert(descriptor.id.clone(), member);
        Ok(())
    }

    /// Signs the bundle with the issuer's identity key, and validates it.
    pub fn sign(self, identity: &SigningKey) -> Result<Bundle, TrustError> {
        let signature = hex::encode(identity.sign(&self.signed_bytes()).to_bytes());
        BundleFile { format: FORMAT, bundle: self, signature }.try_into()
    }
}

impl TryFrom<BundleFile> for Bundle {
    type Error = TrustError;

    fn try_from(file: BundleFile) -> Result<Self, TrustError> {
        if file.format != FORMAT {
            return Err(invalid(format!("format {}, this build reads {FORMAT}", file.format)));
        }
        let Contents { issuer, members, .. } = &file.bundle;
        let issuer = members.get(issuer).ok_or_else(|| invalid("its issuer is not a member"))?;
        let issuer = &issuer.descriptor;
        let verify = || {
            let signature = Signature::from_slice(&hex::decode(&file.signature).ok()?).ok()?;
            let key = verifying(&issuer.identity_key)?;
            key.verify_strict(&file.bundle.signed_bytes(), &signature).ok()
        };
        verify().ok_or_else(|| invalid("its signature is wrong"))?;
        // Names become file names, and only those in descriptors are validated.
        if members.iter().any(|(name, member)| *name != member.descriptor.id) {
            return Err(invalid("a member is listed under another name"));
        }
        // A node must be able to load them together.
        TrustStore::of(issuer.clone(), members.values().map(|m| m.descriptor.clone()).collect())?;
        let bundle = Self(file);
        if bundle.to_json().len() as u64 > FILE_BYTES_MAX {
            return Err(invalid(format!("it is larger than {FILE_BYTES_MAX} bytes")));
        }
        Ok(bundle)
    }
}

impl std::ops::Deref for Bundle {
    type Target = Contents;
    fn deref(&self) -> &Contents {
        &self.0.bundle
    }
}

impl Bundle {
    pub fn from_json(json: &[u8]) -> Result<Self, TrustError> {
        if json.len() as u64 > FILE_BYTES_MAX {
            return Err(invalid(format!("it is larger than {FILE_BYTES_MAX} bytes")));
        }
        serde_json::from_slice::<BundleFile>(json).map_err(invalid)?.try_into()
    }

    pub fn load(path: &Path) -> Result<Self, FileError> {
        Self::from_json(&files::read(path)?).map_err(|e| files::content(path, e.to_string()))
    }

    /// Loads the bundle in the trust directory `dir`, which `own` must have accepted.
    pub fn accepted(dir: &Path, own: &Descriptor) -> Result<Self, FileError> {
        let path = dir.join(ACCEPTED_FILE);
        let bundle = Self::load(&path)?;
        bundle.require_accepted_by(own).map_err(|e| files::content(&path, e.to_string()))?;
        Ok(bundle)
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("strings and numbers only")
    }

    fn require_accepted_by(&self, own: &Descriptor) -> Result<(), TrustError> {
        let issuer = &self.members[&self.issuer].descriptor;
        if issuer.fingerprint() != own.fingerprint() {
            return Err(invalid(format!("{} has not accepted it", own.id)));
        }
        Ok(())
    }

    /// Makes the trust directory `dir` contain exactly the members, unless it has a newer bundle.
    ///
    /// [Updates](super::updates) in the directory stay, unless the bundle has other terms.
    pub(in crate::pki) fn write_to(&self, dir: &Path) -> Result<(), TrustError> {
        let io = |source| FileError::Io { path: dir.to_owned(), source };
        files::make_dir(dir)?;
        let _lock = lock(dir)?;
        let own = &self.members[&self.issuer].descriptor;
        if Self::accepted(dir, own).is_ok_and(|known| known.issued_ms > self.issued_ms) {
            return Err(invalid(format!("{} has a newer one", dir.display())));
        }
        self.charter.iter().try_for_each(|next| keep_replaced(dir, next))?;
        let mut unlisted = json_files(dir)?;
        for (name, Member { descriptor, .. }) in &self.members {
            let path = dir.join(format!("{name}.json"));
            unlisted.remove(&path);
            let stays = |stored: Descriptor| match *name == self.issuer {
                true => check_update(descriptor, &stored).is_ok(),
                false => {
                    stored.has_terms_of(descriptor) && check_update(&stored, descriptor).is_err()
                }
            };
            let is_same =
                files::read(&path).is_ok_and(|json| json == descriptor.to_json().as_bytes());
            if !is_same && !Descriptor::load(&path).is_ok_and(stays) {
                descriptor.save(&path)?;
            }
        }
        unlisted.keys().try_for_each(std::fs::remove_file).map_err(io)?;
        if let Some(charter) = &self.charter {
            files::replace(&dir.join(CHARTER_FILE), &charter.to_json(), Access::Public)?;
        }
        // This comes last, so that a node fetches the bundle again after a crash.
        Ok(files::replace(&dir.join(ACCEPTED_FILE), &self.to_json(), Access::Public)?)
    }

    /// Stores the bundle at a running node, and puts it into effect.
    pub fn install(&self, store: &TrustStore) -> Result<(), TrustError> {
        self.require_accepted_by(store.own())?;
        store.rewrite(|dir| {
            let (known, own) = (store.newest_own(), &self.members[&self.issuer].descriptor);
            // The other companies would refuse this descriptor, and its operator would not notice.
            if *known != *own && known.has_terms_of(own) && check_update(own, &known).is_err() {
                check_update(&known, own).map_err(invalid)?;
            }
            if let Ok(stored) = Self::accepted(dir, own)
                && stored.issued_ms < self.issued_ms
            {
                self.require_knowledge_of(&stored)?;
            }
            self.write_to(dir)
        })
    }

    /// Refuses a bundle that was signed later than `stored`, but in an old copy of the directory.
    pub(in crate::pki) fn require_knowledge_of(&self, stored: &Self) -> Result<(), TrustError> {
        if let (Some(charter), Some(known)) = (&self.charter, &stored.charter)
            && charter.revision <= known.revision
        {
            charter.check_follows(known).map_err(invalid)?;
        }
        let revoked = &self.members[&self.issuer].descriptor.revoked_people;
        let is_known =
            |number| revoked.contains(&number) || self.people.iter().any(|p| p.number == number);
        match stored.people.iter().find(|person| !is_known(person.number)) {
            Some(person) => {
                Err(invalid(format!("it does not know of {}, who has a certificate", person.name)))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterRole::Custodian;
    use crate::pki::testkit::entity;

    #[test]
    fn a_node_installs_only_newer_bundles_that_its_own_entity_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let make = |folder: &str, name| entity(&dir.path().join(folder), Custodian, name, 1);
        let (ch, fake, is, next_is) =
            (make("x", "ch"), make("y", "ch"), make("x", "is"), make("y", "is"));
        let store = TrustStore::load(&ch.dir.join("descriptor.json"), &dir.path().join("node"));
        let store = store.unwrap();
        ch.trust(&is.descriptor).unwrap();
        let first = ch.accepted().unwrap();
        first.install(&store).unwrap();
        let connection = store.entry("is").unwrap().revoked;

        // The node misses the removal, and learns only of the new identity.
        let mut without = ch.draft().unwrap();
        without.members.remove("is");
        ch.accept(without).unwrap();
        ch.trust(&next_is.descriptor).unwrap();
        ch.accepted().unwrap().install(&store).unwrap();
        assert!(connection.is_cancelled());

        fake.trust(&is.descriptor).unwrap();
        for refused in [first, fake.accepted().unwrap()] {
            assert!(refused.install(&store).is_err());
            store.reload().unwrap();
            assert_eq!(*store.get("is").unwrap(), next_is.descriptor);
        }
    }
}
