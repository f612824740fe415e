//! A bounded cache of parsed and verified grants.
//!
//! It has two generations. A lookup moves a grant to the young one. When that is full, it becomes
//! the old generation, and the previous old one is dropped.

use parking_lot::Mutex;
use quorate_authz::grant::{Grant, GrantHash, KnownGrants};
use quorate_core::crypto::sign::PUBLIC_LEN;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

/// Default size of one generation: thousands of single-chat grants, or hundreds of the longest.
const HALF_BYTES_MAX: usize = 4 << 20;
/// Overhead of an entry, in addition to the text and the parsed claims of similar size.
const ENTRY_BYTES: usize = 512;

fn cost(grant: &Grant) -> usize {
    2 * grant.compact().len() + ENTRY_BYTES
}

#[derive(Clone)]
struct Row {
    grant: Arc<Grant>,
    signer: Option<[u8; PUBLIC_LEN]>,
    lease: Option<[u8; 32]>,
}

#[derive(Default)]
struct Halves {
    young: HashMap<[u8; 32], Row>,
    old: HashMap<[u8; 32], Row>,
    young_bytes: usize,
    young_bytes_max: usize,
}

impl Halves {
    fn get(&mut self, hash: &GrantHash) -> Option<Row> {
        if let Some(row) = self.young.get(&hash.0) {
            return Some(row.clone());
        }
        let row = self.old.remove(&hash.0)?;
        self.put(row.clone());
        Some(row)
    }

    fn put(&mut self, row: Row) {
        let (hash, cost) = (row.grant.hash().0, cost(&row.grant));
        if self.young_bytes + cost > self.young_bytes_max {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        if self.young.insert(hash, row).is_none() {
            self.young_bytes += cost;
        }
    }
}

pub struct GrantCache(Mutex<Halves>);

impl GrantCache {
    /// `bytes_max` limits both generations together.
    pub fn new(bytes_max: usize) -> Self {
        Self(Mutex::new(Halves { young_bytes_max: bytes_max / 2, ..Halves::default() }))
    }
}

impl Default for GrantCache {
    fn default() -> Self {
        Self::new(2 * HALF_BYTES_MAX)
    }
}

impl fmt::Debug for GrantCache {
    /// Omits the grants, because they name accounts and chats.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantMemory")
    }
}

impl KnownGrants for GrantCache {
    fn recall(&self, hash: &GrantHash) -> Option<Arc<Grant>> {
        self.0.lock().get(hash).map(|row| row.grant)
    }

    fn signer(&self, hash: &GrantHash) -> Option<[u8; PUBLIC_LEN]> {
        self.0.lock().get(hash)?.signer
    }

    fn keep(&self, grant: &Arc<Grant>, signer: Option<[u8; PUBLIC_LEN]>) {
        let mut halves = self.0.lock();
        let held = halves.get(grant.hash());
        if held.is_some_and(|held| signer.is_none() || held.signer == signer) {
            return;
        }
        halves.put(Row { grant: grant.clone(), signer, lease: None });
    }

    fn lease(&self, hash: &GrantHash) -> Option<[u8; 32]> {
        self.0.lock().get(hash)?.lease
    }

    fn keep_lease(&self, hash: &GrantHash, digest: [u8; 32]) {
        if let Some(row) = self.0.lock().young.get_mut(&hash.0) {
            row.lease = Some(digest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_authz::grant::{Claims, GrantAction, GrantRefusal, GrantSecret};
    use quorate_core::crypto::sign::SigningKey;
    use quorate_core::types::{AccountId, ChatId, DeploymentId, DeviceId, HomeId, Secret};

    fn key(n: u8) -> SigningKey {
        SigningKey::from_seed(&Secret::from_slice(&[n; 32]).unwrap())
    }

    fn secret(id: u32) -> GrantSecret {
        GrantSecret(Secret::from_slice(&id.to_le_bytes().repeat(8)).unwrap())
    }

    fn grant(id: u32, chats: u8) -> Arc<Grant> {
        let claims = Claims {
            account: AccountId([1; 32]),
            deployment: DeploymentId([2; 16]),
            home: HomeId::new("ae").unwrap(),
            actions: vec![GrantAction::Read],
            chats: (0..chats).map(|n| ChatId([n; 32])).collect(),
            old: None,
            not_before_s: 1_700_000_000 + u64::from(id),
            expires_s: 1_700_000_900 + u64::from(id),
            secret_hash: Default::default(),
            secret_public: secret(id).public(),
        };
        Arc::new(Grant::sign(DeviceId([3; 32]), &key(1), claims).unwrap())
    }

    #[test]
    fn a_remembered_signature_holds_for_its_key_alone() {
        let (memory, g) = (GrantCache::default(), grant(1, 1));
        assert!(memory.recall(g.hash()).is_none());
        let wrong = Err(GrantRefusal::Signature);
        assert_eq!(memory.verify(&g, &key(2).public()), wrong);
        assert!(memory.recall(g.hash()).is_none(), "what does not hold is not kept");
        // Parsed but not verified: the grant is cached without a signer.
        memory.keep(&g, None);
        assert_eq!(memory.signer(g.hash()), None);
        memory.verify(&g, &key(1).public()).unwrap();
        assert_eq!(memory.signer(g.hash()), Some(key(1).public()));
        memory.keep(&g, None);
        assert_eq!(memory.signer(g.hash()), Some(key(1).public()));
        assert_eq!(memory.verify(&g, &key(2).public()), wrong);
        // A text that differs by one byte misses the cache.
        let bent = format!("{}.", g.compact());
        let read = memory.read(&bent, &GrantHash::of(&bent));
        assert_eq!(read.err(), Some(GrantRefusal::NotCompact));
        let read = memory.read(g.compact(), g.hash()).unwrap();
        assert!(Arc::ptr_eq(&read, &g), "not parsed again");
        assert_eq!(format!("{memory:?}"), "GrantMemory");
    }

    #[test]
    fn a_remembered_lease_signature_holds_for_its_own_arguments_alone() {
        let (memory, grants) = (GrantCache::default(), [grant(0, 1), grant(1, 1)]);
        let [ch, c] = ["ch", "c"].map(|name| name.parse().unwrap());
        let good = secret(0).sign_lease(&ch, &[1; 32]);
        assert!(memory.allows_lease(&grants[0], &ch, &[1; 32], &good));
        assert!(memory.recall(grants[0].hash()).is_none(), "anybody can make a grant's secret");
        grants.iter().for_each(|grant| memory.verify(grant, &key(1).public()).unwrap());
        assert!(memory.allows_lease(&grants[0], &ch, &[1; 32], &good));
        let remembered = memory.lease(grants[0].hash());
        assert!(remembered.is_some());

        let (longer, foreign) = ([b"h", &good[..]].concat(), secret(1).sign_lease(&ch, &[1; 32]));
        // A refusal is not remembered as a success, so each one is tried twice.
        for _ in 0..2 {
            assert!(!memory.allows_lease(&grants[1], &ch, &[1; 32], &good));
            assert!(!memory.allows_lease(&grants[0], &c, &[1; 32], &good));
            assert!(!memory.allows_lease(&grants[0], &c, &[1; 32], &longer));
            assert!(!memory.allows_lease(&grants[0], &ch, &[2; 32], &good));
            assert!(!memory.allows_lease(&grants[0], &ch, &[1; 32], &foreign));
            assert!(!memory.allows_lease(&grants[0], &ch, &[1; 32], &[]));
        }
        assert_eq!(memory.lease(grants[0].hash()), remembered);
        assert!(memory.allows_lease(&grants[0], &ch, &[1; 32], &good));

        memory.keep_lease(grants[1].hash(), remembered.unwrap());
        assert!(memory.allows_lease(&grants[1], &ch, &[1; 32], &good), "a hit verifies nothing");
    }

    #[test]
    fn it_stays_small_and_keeps_what_is_used() {
        let (memory, used) = (GrantCache::default(), grant(0, 1));
        memory.keep(&used, None);
        let big = cost(&grant(1, 40));
        let many = u32::try_from(3 * HALF_BYTES_MAX / big).unwrap();
        for id in 1..many {
            let g = grant(id, 40);
            memory.keep(&g, Some(key(1).public()));
            assert!(memory.recall(g.hash()).is_some());
            assert!(memory.recall(used.hash()).is_some(), "after {id}");
        }
        assert!(memory.recall(grant(1, 40).hash()).is_none());
        let halves = memory.0.lock();
        let held = |half: &HashMap<_, Row>| half.values().map(|r| cost(&r.grant)).sum::<usize>();
        assert!(held(&halves.young) <= HALF_BYTES_MAX && held(&halves.old) <= HALF_BYTES_MAX);
        assert_eq!(held(&halves.young), halves.young_bytes);
    }
}
