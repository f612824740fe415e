//! Later revisions of trusted descriptors, which count without anybody's approval.
//!
//! Only the company's own signature matters, so anybody may deliver an update.

use super::{TrustError, TrustStore, entry, replace_entries, supersedes};
use crate::pki::descriptor::Descriptor;
use crate::pki::files::FileError;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

/// Checks that `new` is a later revision that changes only the company's own business.
pub fn check_update(known: &Descriptor, new: &Descriptor) -> Result<(), TrustError> {
    supersedes(known, new)?;
    let reason = if new.revision == known.revision {
        "another descriptor has this revision"
    } else if !new.has_terms_of(known) {
        "it changes something that only a revision of the charter can change"
    } else if !new.has_revocations_of(known) {
        "it lacks an earlier revocation or kind of slot, or has a lower feature level"
    } else {
        return Ok(());
    };
    Err(refused(new, reason))
}

fn refused(new: &Descriptor, reason: &'static str) -> TrustError {
    TrustError::Update { id: new.id.clone(), revision: new.revision, reason }
}

fn unknown(new: &Descriptor) -> TrustError {
    refused(new, "the accepted charter does not name this company")
}

/// Returns false for the known descriptor and its predecessors.
fn is_news(known: &Descriptor, new: &Descriptor) -> Result<bool, TrustError> {
    match check_update(known, new) {
        _ if known == new => Ok(false),
        Err(TrustError::Older { .. }) => Ok(false),
        checked => checked.map(|()| true),
    }
}

/// Locks a trust directory, because a node and a command may write at the same time.
pub(super) fn lock(dir: &Path) -> Result<File, FileError> {
    let locked = File::open(dir).and_then(|file| file.lock().map(|()| file));
    locked.map_err(|source| FileError::Io { path: dir.to_owned(), source })
}

/// Stores an update in the trust directory `dir`. Returns false if it is nothing new.
pub fn store_update(dir: &Path, new: &Descriptor) -> Result<bool, TrustError> {
    let _lock = lock(dir)?;
    let path = dir.join(format!("{}.json", new.id));
    if !path.exists() {
        return Err(unknown(new));
    }
    let is_news = is_news(&Descriptor::load(&path)?, new)?;
    if is_news {
        new.save(&path)?;
    }
    Ok(is_news)
}

impl TrustStore {
    /// Stores an update and puts it into effect. Returns false if it is nothing new. Blocks.
    pub fn update(&self, new: &Descriptor) -> Result<bool, TrustError> {
        let _updating = self.updating.lock();
        let known = self.get(&new.id).ok_or_else(|| unknown(new))?;
        if !is_news(&known, new)? {
            return Ok(false);
        }
        let _storing = quorate_platform::panics::storing();
        if let Some(dir) = &self.dir {
            store_update(dir, new)?;
        }
        let mut entries = (*self.entries()).clone();
        entries.insert(new.id.clone(), entry(Arc::new(new.clone()))?);
        replace_entries(&mut self.state.write().0, entries);
        self.changed.send_replace(());
        tracing::info!(cluster = new.id, revision = new.revision, "stored a newer descriptor");
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterRole::{Authority, Custodian, Home};
    use crate::pki::descriptor::Body;
    use crate::pki::testkit::{entity, trust};
    use crate::pki::{Entity, files};
    use quorate_authz::unlock::SlotKind;

    /// Signs a next revision without publishing it.
    fn changed(of: &Entity, change: impl FnOnce(&mut Body)) -> Descriptor {
        let mut body = Body { revision: of.descriptor.revision + 1, ..(*of.descriptor).clone() };
        change(&mut body);
        let identity = files::read_signing_key(&of.dir.join("identity.key")).unwrap();
        Descriptor::sign(body, &identity).unwrap()
    }

    fn load(own: &Entity) -> Arc<TrustStore> {
        TrustStore::load(&own.dir.join("descriptor.json"), &own.dir.join("trust")).unwrap()
    }

    #[test]
    fn an_update_changes_no_terms_and_ends_no_revocation() {
        let dir = tempfile::tempdir().unwrap();
        let (ae, mut ch) =
            (entity(dir.path(), Home, "ae", 1), entity(dir.path(), Custodian, "ch", 2));
        let [impostor, stranger] =
            ["ch", "is"].map(|name| entity(&dir.path().join("x"), Custodian, name, 1));
        let first = ch.descriptor.clone();
        ae.trust(&first).unwrap();
        let store = load(&ae);
        ch.publish(Body { revoked_people: [7].into(), ..(*first).clone() }).unwrap();
        ch.revoke_node(2).unwrap();
        assert!(store.update(&ch.descriptor).unwrap());
        assert!(!store.update(&ch.descriptor).unwrap() && !store.update(&first).unwrap());
        for hostile in [
            changed(&impostor, |body| body.revision = 9),
            changed(&stranger, |_| {}),
            changed(&ch, |body| body.ca_pem.clone_from(&stranger.descriptor.ca_pem)),
            changed(&ch, |body| body.first_period.as_mut().unwrap().log_key.0[0] ^= 1),
            changed(&ch, |body| body.jurisdiction = "ae".into()),
            changed(&ch, |body| body.deployment.0[0] ^= 1),
            changed(&ch, |body| body.level -= 1),
            changed(&ch, |body| body.removed_nodes.clear()),
            changed(&ch, |body| body.revoked_people.clear()),
            changed(&ch, |body| body.key_slots = vec![SlotKind::Shares].into()),
            changed(&ch, |body| (body.revision, body.ports) = (body.revision - 1, [].into())),
        ] {
            assert!(store.update(&hostile).is_err(), "{hostile:?}");
            assert!(store_update(&ae.dir.join("trust"), &hostile).is_err(), "{hostile:?}");
        }

        // Neither an older descriptor in a bundle, nor a newer one, brings the node back.
        for listed in [first, changed(&ch, |body| body.removed_nodes.clear())] {
            ae.trust(&listed).unwrap();
            ae.accepted().unwrap().install(&store).unwrap();
            assert!(store.is_removed("ch", 2));
            assert_eq!(*load(&ae).get("ch").unwrap(), ch.descriptor);
        }
    }

    #[test]
    fn a_high_revision_does_not_keep_out_the_ca_of_a_bundle() {
        let dir = tempfile::tempdir().unwrap();
        let (ae, ch) = (entity(dir.path(), Home, "ae", 1), entity(dir.path(), Custodian, "ch", 1));
        ae.trust(&ch.descriptor).unwrap();
        let store = load(&ae);
        store.update(&changed(&ch, |body| body.revision = u64::MAX)).unwrap();
        let new_ca = changed(&ch, |body| body.ca_pem.clone_from(&ae.descriptor.ca_pem));
        ae.trust(&new_ca).unwrap();
        store.reload().unwrap();
        assert_eq!(*store.get("ch").unwrap(), new_ca);
    }

    #[test]
    fn a_bundle_from_an_outdated_copy_of_the_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut ch = entity(dir.path(), Custodian, "ch", 2);
        let store = TrustStore::load(&ch.dir.join("descriptor.json"), &dir.path().join("node"));
        let store = store.unwrap();
        ch.accepted().unwrap().install(&store).unwrap();
        store.update(&changed(&ch, |body| body.revoked_people = [7].into())).unwrap();
        for _ in 0..2 {
            ch.revoke_node(2).unwrap();
            assert!(ch.accepted().unwrap().install(&store).is_err());
        }
        assert!(ch.revoke_node(1).is_err() && ch.revoke_node(3).is_err());
    }

    #[test]
    fn a_forgotten_statement_key_does_not_return() {
        let dir = tempfile::tempdir().unwrap();
        let mut id = entity(dir.path(), Authority, "id-ee", 0);
        let store = trust(&entity(dir.path(), Home, "ae", 1), &[&id]);
        let with_old_key = changed(&id, |body| body.revision = 9);
        id.rotate_statement_key(true).unwrap();
        assert!(store.update(&id.descriptor).unwrap());
        assert!(store.update(&with_old_key).is_err());
    }
}
