//! Endorsed revisions of the charter, and early ends of key periods.
//!
//! Nodes pass them to each other and to clients. They prove themselves, so anybody may deliver one.
//! A node keeps one end for each custodian, and the revisions that its accepted charter lists.

use super::{TrustError, TrustStore};
use crate::pki::charter::Charter;
use crate::pki::files::{self, Access};
use crate::trust_file::TrustFile;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::DocumentHash;
use quorate_authz::periods::KeyPeriod;
use quorate_core::types::{CustodianId, PublicKey};
use quorate_core::version::OLDEST_LEVEL;
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::{EndorsedText, NEWS_REVISIONS_MAX, TrustNews};
use quorate_protocol::known_trust::{Endorsement, is_end_of};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The numbers of revisions in one page. Competing revisions share a number.
const PAGE_NUMBERS: u64 = 4;

/// One item of the history, as nodes send and store it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    /// A charter with its endorsements.
    Revision(Charter, Vec<Envelope>),
    End(Envelope),
}

impl Record {
    /// Returns a hash that differs whenever one node has something that another lacks.
    pub fn digest(&self) -> [u8; 32] {
        let (subject, signed) = match self {
            Self::Revision(charter, all) => (charter.hash().0, all.as_slice()),
            Self::End(end) => ([0; 32], std::slice::from_ref(end)),
        };
        let signers = signed.iter().flat_map(Envelope::claimed_signers);
        blake3::hash(Vec::from_iter(signers.chain([subject])).as_flattened()).into()
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers only")
    }
}

#[derive(Clone, Debug)]
struct Revision {
    charter: Charter,
    text: String,
    /// By the custodian's name.
    endorsements: BTreeMap<String, Envelope>,
}

impl Revision {
    fn is_in_effect_everywhere(&self) -> bool {
        let mut custodians = self.charter.present().filter(|member| member.custodian().is_some());
        custodians.all(|member| self.endorsements.contains_key(&member.id))
    }

    fn to_record(&self) -> Record {
        Record::Revision(self.charter.clone(), self.endorsements.values().cloned().collect())
    }
}

#[derive(Debug, Default)]
pub(super) struct History {
    accepted: Option<Charter>,
    revisions: BTreeMap<(u64, DocumentHash), Revision>,
    /// The log key that each custodian ended last.
    ends: BTreeMap<CustodianId, (PublicKey, Envelope)>,
}

impl TrustStore {
    /// Verifies and stores a record. Blocks.
    ///
    /// Returns false if it is known, invalid, or about a period or revision that this node lacks.
    pub fn record(&self, record: Record) -> Result<bool, TrustError> {
        let _updating = self.updating.lock();
        let Some((name, merged)) = self.absorb(record) else { return Ok(false) };
        // An end must count even while the disk is full.
        self.changed.send_replace(());
        if let Some(dir) = &self.dir {
            let path = dir.join(format!("{name}.history"));
            files::replace(&path, merged.to_json().as_bytes(), Access::Public)?;
        }
        Ok(true)
    }

    /// Records the charter that this node's company has accepted, and loads its ancestors. Blocks.
    pub fn record_accepted(
        &self,
        charter: Charter,
        own: Option<Envelope>,
    ) -> Result<bool, TrustError> {
        let updating = self.updating.lock();
        let before = self.history.write().accepted.replace(charter.clone());
        if before.is_none_or(|before| before.hash() != charter.hash()) {
            self.history.write().revisions.retain(|key, _| charter.includes(key.0, key.1));
            for hash in charter.ancestors().map(|(_, hash)| hash).chain([charter.hash()]) {
                self.load_record(&hash.to_string());
            }
        }
        drop(updating);
        self.record(Record::Revision(charter, Vec::from_iter(own)))
    }

    /// Obeys the ends that are stored in a trust directory.
    pub fn load_ends(&self, dir: &std::path::Path) {
        for id in self.custodians().keys() {
            if let Ok(end) = files::read_json(&dir.join(format!("{id}.history"))) {
                self.absorb(end);
            }
        }
    }

    /// Skips a missing or damaged file, because other nodes send its record again.
    fn load_record(&self, name: &str) {
        if let Some(dir) = &self.dir
            && let Ok(record) = files::read_json(&dir.join(format!("{name}.history")))
        {
            self.absorb(record);
        }
    }

    /// Puts a record into effect. If it has news, returns the name and content of its file.
    fn absorb(&self, record: Record) -> Option<(String, Record)> {
        match record {
            Record::Revision(charter, endorsements) => self.absorb_revision(charter, &endorsements),
            Record::End(end) => {
                let all = self.all();
                let mut open = all
                    .iter()
                    .filter_map(|d| d.newest_period())
                    .filter(|p| self.end_of(p).is_none());
                let period = open.find(|p| is_end_of(&end, &self.own.deployment, p))?;
                self.history
                    .write()
                    .ends
                    .insert(period.custodian.clone(), (period.log_key, end.clone()));
                Some((period.custodian.to_string(), Record::End(end)))
            }
        }
    }

    fn absorb_revision(&self, charter: Charter, offered: &[Envelope]) -> Option<(String, Record)> {
        let (number, hash) = (charter.revision, charter.hash());
        // No client is older than the first revision.
        if number == 1 || !self.history.read().accepted.as_ref()?.includes(number, hash) {
            return None;
        }
        let known = self.history.read().revisions.get(&(number, hash)).cloned();
        let count = known.as_ref().map(|known| known.endorsements.len());
        let mut revision = known.unwrap_or_else(|| Revision {
            text: TrustFile::text_of(&charter),
            charter,
            endorsements: BTreeMap::new(),
        });
        let wanted = Endorsement::of(&revision.text);
        for (name, member) in &revision.charter.members {
            if let Some(founding) = member.founding_key()
                && let Some(signed) =
                    wanted.find(offered, &member.deployment, [member.identity_key, founding])
            {
                revision.endorsements.insert(name.clone(), signed.clone());
            }
        }
        if count == Some(revision.endorsements.len()) {
            return None;
        }
        let record = revision.to_record();
        self.history.write().revisions.insert((number, hash), revision);
        Some((hash.to_string(), record))
    }

    pub(super) fn end_of(&self, period: &KeyPeriod) -> Option<Envelope> {
        let history = self.history.read();
        let (key, end) = history.ends.get(&period.custodian)?;
        (*key == period.log_key).then(|| end.clone())
    }

    fn ends(&self) -> Vec<Envelope> {
        self.all().iter().filter_map(|d| self.end_of(d.newest_period()?)).collect()
    }

    /// Returns the highest feature level that all custodians are known to have in effect.
    ///
    /// A statement beyond it could be accepted by some custodians and refused by others.
    pub fn level_in_use(&self) -> u32 {
        let history = self.history.read();
        let agreed = history.revisions.values().filter(|known| known.is_in_effect_everywhere());
        agreed.map(|known| known.charter.level).max().unwrap_or(OLDEST_LEVEL)
    }

    /// Returns everything that other nodes should have, too.
    pub fn records(&self) -> Vec<Record> {
        let mut all = Vec::from_iter(self.ends().into_iter().map(Record::End));
        all.extend(self.history.read().revisions.values().map(Revision::to_record));
        all
    }

    /// Returns one page of news for a client that has revision `after`.
    pub fn news(&self, after: u64) -> TrustNews {
        let (all, ends, last) = (self.all(), self.ends(), after.saturating_add(PAGE_NUMBERS));
        let history = self.history.read();
        let later = history
            .revisions
            .values()
            .filter(|r| r.charter.revision > after && !r.endorsements.is_empty());
        let (page, rest): (Vec<_>, Vec<_>) = later.partition(|r| r.charter.revision <= last);
        let endorsed = |revision: &Revision| EndorsedText {
            text: revision.text.clone(),
            endorsements: revision.endorsements.values().map(Statement::from).collect(),
        };
        TrustNews {
            revisions: page.into_iter().take(NEWS_REVISIONS_MAX).map(endorsed).collect(),
            next: (!rest.is_empty()).then_some(last),
            periods: all.iter().filter_map(|d| d.period.as_ref()).map(Statement::from).collect(),
            ends: ends.iter().map(Statement::from).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterRole::{Custodian, Home};
    use crate::pki::Entity;
    use crate::pki::charter::Terms;
    use crate::pki::testkit::{DEPLOYMENT, entity};
    use quorate_authz::periods::KeyEnd;
    use quorate_core::crypto::labels::{SIGN_ENDORSEMENT, SIGN_KEY_END};
    use quorate_core::crypto::sign::SigningKey;
    use quorate_core::types::Secret;
    use quorate_protocol::known_trust::KnownTrust;
    use std::sync::Arc;

    fn founding_key(of: &Entity) -> SigningKey {
        let key = files::read_signing_key(&of.node_dir(1).join("log.key")).unwrap();
        SigningKey::from_seed(&Secret::take(&mut key.to_bytes()))
    }

    fn load(of: &Entity) -> Arc<TrustStore> {
        TrustStore::load(&of.dir.join("descriptor.json"), &of.dir.join("trust")).unwrap()
    }

    #[test]
    fn only_its_own_key_ends_a_period_and_the_end_outlasts_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let [ch, is] = ["ch", "is"].map(|name| entity(dir.path(), Custodian, name, 1));
        let id = ch.descriptor.custodian().unwrap();
        let end = KeyEnd { custodian: id.clone(), log_key: ch.descriptor.founding_key().unwrap() };
        for (by, ends) in [(&is, false), (&ch, true)] {
            let signed = Envelope::sign(SIGN_KEY_END, &DEPLOYMENT, &end, &[&founding_key(by)]);
            assert_eq!(load(&ch).record(Record::End(signed)).unwrap(), ends);
            assert_eq!(load(&ch).keys_of(&id).unwrap().present.is_none(), ends);
        }
    }

    #[test]
    fn a_node_serves_in_pages_the_complete_endorsements_of_its_charters_ancestors() {
        let dir = tempfile::tempdir().unwrap();
        let ae = entity(dir.path(), Home, "ae", 1);
        let [ch, is, sg] = ["ch", "is", "sg"].map(|name| entity(dir.path(), Custodian, name, 1));
        let members = [&ae, &ch, &is, &sg].map(|member| member.descriptor.clone());
        let policy = "[policy.default]\nthreshold = 2\nmembers = ['ch', 'is', 'sg']";
        let first = Charter::try_from(Terms::first(&members, policy, 1)).unwrap();
        let (store, mut charter) = (load(&ae), first.clone());
        for _ in 2..=6 {
            charter = charter.revised(charter.next(2)).unwrap();
            let offer = |signed| store.record(Record::Revision(charter.clone(), signed)).unwrap();
            assert!(!offer(Vec::new()), "the home has not accepted it");
            store.record_accepted(charter.clone(), None).unwrap();
            for custodian in [&ch, &is] {
                custodian.accept_charter(&charter, &[]).unwrap();
                let mut signed = custodian.accepted().unwrap().endorsement.clone().unwrap();
                assert!(!offer(vec![signed.clone()]), "it is not in effect");
                signed.add(SIGN_ENDORSEMENT, &DEPLOYMENT, &founding_key(custodian));
                assert!(offer(vec![signed]));
            }
        }
        let restarted = load(&ae);
        assert!(!restarted.record_accepted(charter, None).unwrap());
        let mut client: KnownTrust = serde_json::from_str(&TrustFile::text_of(&first)).unwrap();
        for (after, reached) in [(1, (5, Some(5))), (5, (6, None))] {
            let news = restarted.news(after);
            client.follow(&news);
            assert_eq!((client.charter.revision, news.next), reached);
        }
    }
}
