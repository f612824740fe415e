//! Officers for tests: officer `n` holds the key with seed `n`.
#![expect(clippy::unwrap_used, reason = "for tests only")]

use super::*;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::Secret;

pub const T0: u64 = 1_700_000_000_000;
pub const D: DeploymentId = DeploymentId([1; 16]);

pub fn key(n: u8) -> SigningKey {
    SigningKey::from_seed(&Secret::from_slice(&[n; 32]).unwrap())
}
pub fn id(n: u8) -> OfficerId {
    OfficerKey(key(n).public()).id()
}
pub fn ch() -> CustodianId {
    CustodianId::new("ch").unwrap()
}
pub fn at(now_ms: WallMs) -> Context<'static> {
    static CH: std::sync::LazyLock<CustodianId> = std::sync::LazyLock::new(ch);
    Context { deployment: &D, custodian: &CH, now_ms }
}
pub fn sign(s: &Statement, by: &[u8]) -> Envelope {
    let keys: Vec<_> = by.iter().map(|n| key(*n)).collect();
    Envelope::sign(labels::SIGN_OFFICER, &D, s, &keys.iter().collect::<Vec<_>>())
}
pub fn officer(n: u8) -> Officer {
    Officer { name: format!("officer {n}"), public: OfficerKey(key(n).public()) }
}
pub fn bootstrap(n: u8, quorum: u8) -> Statement {
    Statement::Bootstrap(Bootstrap {
        custodian: ch(),
        officers: (1..=n).map(officer).collect(),
        quorum,
        floor: None,
        waits: None,
        recovery: None,
    })
}
/// Officers 1 to `n`.
pub fn roster(n: u8, quorum: u8) -> Roster {
    let all: Vec<u8> = (1..=n).collect();
    Roster::bootstrap(&sign(&bootstrap(n, quorum), &all), &at(T0)).unwrap()
}
pub fn without(r: &Roster, n: u8) -> Roster {
    r.after(&Action::RemoveOfficer { officer: id(n) }).unwrap().unwrap()
}
pub fn decision(subject: Subject, verdict: Verdict, n: u8) -> Decision {
    Decision { custodian: ch(), subject, verdict, officer: id(n), reason: "because".into() }
}
/// Officers 1 to 3 of `custodian`.
pub fn keyring(deployment: DeploymentId, custodian: &CustodianId) -> Keyring {
    let keys = (1..=3).map(|n| (officer(n).name, key(n))).collect();
    Keyring { deployment, custodian: custodian.clone(), keys }
}
/// Approves a policy whose custodians are independent of each other.
pub fn approve_policy(policy: &quorate_core::policy::Policy) -> Action {
    let member = |id: CustodianId| {
        let entity = format!("Keys of {id}");
        (id, Dependence { entity, blocs: [].into() })
    };
    let members = policy.custodians().into_iter().map(member).collect();
    Action::ApprovePolicy { canonical: hex::encode(policy.canonical()), members }
}
pub fn approve_custodians(policy: &quorate_core::policy::Policy) -> Action {
    let one = |(id, key): (&CustodianId, &[u8; 32])| {
        (
            id.clone(),
            ApprovedCustodian {
                entity: format!("Keys of {id}"),
                identity: KeyHash(*key),
                identity_key: Default::default(),
            },
        )
    };
    Action::ApproveCustodians { custodians: policy.identities().iter().map(one).collect() }
}
pub fn approve_home(name: &str, entity: &str, ca: [u8; 32]) -> Action {
    let home = quorate_core::types::HomeId::new(name).unwrap();
    Action::ApproveHome { home, entity: entity.into(), ca: KeyHash(ca) }
}
/// The homes of a revision. The hash of each one's CA repeats the byte `ca`.
pub fn homes(
    names: &[&str],
    ca: u8,
) -> std::collections::BTreeMap<quorate_core::types::HomeId, ApprovedHome> {
    let home = ApprovedHome { entity: "Home LLC".into(), ca: KeyHash([ca; 32]) };
    names
        .iter()
        .map(|name| (quorate_core::types::HomeId::new(name).unwrap(), home.clone()))
        .collect()
}
/// Revision `number` of a charter of home `ae`. Each revision's hash repeats its number.
pub fn revision(number: u8, policy: &quorate_core::policy::Policy) -> CharterRevision {
    let (Action::ApprovePolicy { canonical, members }, Action::ApproveCustodians { custodians }) =
        (approve_policy(policy), approve_custodians(policy))
    else {
        unreachable!()
    };
    let earlier = (1..number).rev().take(EARLIER_REVISIONS_MAX).rev();
    CharterRevision {
        number: number.into(),
        hash: DocumentHash([number; 32]),
        earlier: earlier.map(|n| DocumentHash([n; 32])).collect(),
        merged: Vec::new(),
        level: quorate_core::version::OLDEST_LEVEL,
        homes: homes(&["ae"], 0xca),
        authorities: Vec::new(),
        custodians,
        policy: canonical,
        write_margin: 1,
        members,
        moves_from: [].into(),
        lost: [].into(),
        readmitted: [].into(),
    }
}
