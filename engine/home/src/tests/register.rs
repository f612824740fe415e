//! The register of metadata disclosures, as shard 0 keeps it.

use super::fixtures::*;
use crate::command::{Command, RegisterStep, Reply};
use crate::register::*;
use quorate_authz::officers::DocumentHash;
use quorate_core::types::{HomeId, StatementHash};
use quorate_protocol::api::register::*;
use quorate_protocol::peer::DisclosureSeen;

fn entry(number: u64, previous: StatementHash, accounts: u64) -> SignedDisclosure {
    let disclosure = Disclosure {
        deployment: DEPLOYMENT,
        home: HomeId::new("ae").unwrap(),
        number,
        previous,
        entered_ms: 5,
        by: "1".into(),
        metadata: DisclosedMetadata {
            at_ms: 4,
            legal_basis: "Art. 1, file 7".into(),
            document_hash: DocumentHash([1; 32]),
            categories: ["times".to_owned()].into(),
            accounts,
            records: 9,
        },
    };
    SignedDisclosure {
        payload: serde_json::to_string(&disclosure).unwrap(),
        certificate: String::new(),
        signature: String::new(),
    }
}

fn enter(shard: &mut Shard, entry: SignedDisclosure) -> Reply {
    shard.apply(10, Command::Register(RegisterStep::Enter(entry)))
}

#[test]
fn entries_follow_each_other_and_stay() {
    let mut shard = Shard::new(MARGINS);
    assert_eq!(register_tip(&shard.kv).unwrap().0, 0);
    let first = entry(1, StatementHash::default(), 3);
    let second = entry(2, first.hash(), 1);
    assert!(matches!(enter(&mut shard, second.clone()), Reply::Refused(_)));
    for repeated in [false, true] {
        let number = 1;
        let hash = first.hash();
        let stands = Reply::Chained { number, hash, repeated };
        assert_eq!(enter(&mut shard, first.clone()), stands);
    }
    // Conflicting entries: a reused number, and a wrong predecessor.
    let other = entry(1, StatementHash::default(), 4);
    for wrong in [other.clone(), entry(2, other.hash(), 1)] {
        assert!(matches!(enter(&mut shard, wrong), Reply::Refused(_)));
    }
    enter(&mut shard, second.clone());
    assert_eq!(register_tip(&shard.kv).unwrap(), (2, second.hash()));
    assert_eq!(disclosures(&shard.kv, 0).unwrap(), [first.clone(), second.clone()]);
    assert_eq!(disclosures(&shard.kv, 1).unwrap(), std::slice::from_ref(&second));
    let tip = disclosure_tip(&shard.kv, 2).unwrap().unwrap();
    assert_eq!((tip.previous, tip.hash), (first.hash().0, second.hash().0));
    assert_eq!(disclosure_tip(&shard.kv, 0).unwrap(), None);
    assert_eq!(disclosure_tip(&shard.kv, 3).unwrap(), None);
    let bad = SignedDisclosure { payload: "{}".into(), ..first };
    assert!(matches!(enter(&mut shard, bad), Reply::Invalid { .. }));
}

#[test]
fn what_custodians_recorded_never_goes_back() {
    let mut shard = Shard::new(MARGINS);
    for (number, left) in [(2, 2), (1, 2), (3, 3)] {
        let seen = DisclosureSeen { number, hash: [1; 32], entry: number };
        let step = RegisterStep::Witnessed(id("ch"), seen);
        assert_eq!(shard.apply(10, Command::Register(step)), Reply::Done);
        let all = register_seen(&shard.kv).unwrap();
        assert_eq!(all[&id("ch")].number, left);
    }
}
