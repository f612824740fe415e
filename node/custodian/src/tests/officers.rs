//! Submitting and querying officers' statements and disclosure orders.

use super::*;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    Action, Bootstrap, Decision, DocumentHash, Officer, OfficerKey, Order, OrderScope, Proposal,
    Statement, Subject, ThawScope, Verdict,
};
use quorate_authz::orders::{OrderStatus, order_id};
use quorate_core::crypto::labels;
use quorate_custody::Command;
use quorate_platform::system_rng;

fn officer_key(n: u8) -> SigningKey {
    SigningKey::from_seed(&Secret::take(&mut [n; 32]))
}

pub(super) fn signed(statement: &Statement, by: &[u8]) -> Envelope {
    let keys: Vec<_> = by.iter().map(|n| officer_key(*n)).collect();
    let keys: Vec<_> = keys.iter().collect();
    Envelope::sign(labels::SIGN_OFFICER, &place().deployment, statement, &keys)
}

pub(super) fn public_of(n: u8) -> OfficerKey {
    OfficerKey(officer_key(n).public())
}

/// Other officers than those who signed the first statements.
fn other_officers() -> Envelope {
    let officer = |n| Officer { name: format!("officer {n}"), public: public_of(n) };
    let statement = Statement::Bootstrap(Bootstrap {
        custodian: place().custodian,
        officers: (4..=6).map(officer).collect(),
        quorum: 2,
        floor: None,
        waits: None,
        recovery: None,
    });
    signed(&statement, &[4, 5, 6])
}

fn thaw_proposed_by(by: &[u8]) -> Envelope {
    let statement = Statement::Proposal(Proposal {
        custodian: place().custodian,
        number: 1,
        act: Action::Thaw { scope: ThawScope::All },
        reason: "the court lifted it".into(),
        by: Some(public_of(by[0]).id()),
        signed_ms: T0,
        expires_ms: T0 + DAY,
    });
    signed(&statement, by)
}

fn decision(subject: Subject, n: u8) -> Envelope {
    let statement = Statement::Decision(Decision {
        custodian: place().custodian,
        subject,
        verdict: Verdict::Approve,
        officer: public_of(n).id(),
        reason: "read it".into(),
    });
    signed(&statement, &[n])
}

#[tokio::test]
async fn once_there_are_officers_an_operator_alone_stops_everything_and_starts_nothing() {
    let bench = Bench::new(1).await;
    let c = bench.node(1);
    let home = Home::meet(&c).await;
    stored(&c, home.store(&[1], None)).await;
    c.freeze(operator(), FreezeScope::All, "seizure".into()).await.unwrap();
    let alone = c.submit_officer_statement(operator(), thaw_proposed_by(&[7, 8])).await;
    assert!(matches!(alone, Err(OperatorProblem::Refused(_))), "{alone:?}");

    let signed_statement = thaw_proposed_by(&[1]);
    c.submit_officer_statement(operator(), signed_statement.clone()).await.unwrap();
    assert_eq!(released(&c, &home, 1, &[1]).await, [Err(Refusal::Frozen)], "one of two is none");
    let seen = c.officers().unwrap();
    let (roster, open) = &seen.value;
    assert_eq!(roster.as_ref().unwrap().officers().len(), 3);
    assert_eq!((open.len(), seen.position), (1, bench.log_size()));
    let id = open[0].id();
    assert_eq!(id.0, signed_statement.hash());
    let again = c.submit_officer_statement(operator(), signed_statement).await;
    assert!(matches!(again, Err(OperatorProblem::Refused(_))), "{again:?}");

    let done =
        c.submit_officer_statement(operator(), decision(Subject::Proposal(id), 2)).await.unwrap();
    assert!(done.value.contains("carried out: thaw"), "{}", done.value);
    assert!(c.officers().unwrap().value.1.is_empty());
    assert!(c.proposal(&id).unwrap().is_some(), "what was decided stays");
    assert_eq!(released(&c, &home, 2, &[1]).await, [Ok(true)]);
}

/// Guards against proposing the policy on every tick, which would log each refusal.
#[tokio::test]
async fn a_configured_policy_is_left_to_the_officers() {
    let bench = Bench::without_nodes(1, Duration::ZERO);
    bench.lead(1);
    let command = Command::Officers(quorate_custody::Officers {
        operator: operator(),
        statement: other_officers(),
    });
    let bytes = quorate_custody::Proposal::new(T0, vec![command], &mut system_rng()).encode();
    OneLog(1, bench.shared.clone()).propose(bytes).await.unwrap();
    bench.start(1);
    let sealing = || bench.node(1).status().unwrap().overview.sealing.is_some();
    bench.until(sealing).await;
    bench.until(|| rotation::entries(&bench).iter().filter(|e| !e.is_done()).count() == 2).await;
    let size = bench.log_size();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let overview = bench.node(1).status().unwrap().overview;
    assert!(overview.policies.is_empty());
    assert!(bench.log_size() <= size + 2, "{} after {size}", bench.log_size());
}

#[tokio::test]
async fn an_order_shows_what_it_would_open_before_anybody_signs() {
    let bench = Bench::new(1).await;
    let c = bench.node(1);
    let home = Home::meet(&c).await;
    stored(&c, home.store(&[1], None)).await;
    let order = Statement::Order(Order {
        issuer: "a court".into(),
        legal_basis: "file 1".into(),
        country: None,
        basis_kind: None,
        document_hash: DocumentHash([1; 32]),
        scope: OrderScope {
            chats: BTreeSet::from([chat()]),
            accounts: BTreeSet::new(),
            chat_range: None,
            from_ms: T0 - DAY,
            to_ms: T0 + 60_000,
        },
        reason: "served".into(),
        submitted_by: public_of(9),
        expires_ms: T0 + DAY,
        recipient: "ab".repeat(32),
    });
    let signed_statement = signed(&order, &[9]);
    let id = order_id(&signed_statement);
    assert!(c.order(&id).unwrap().is_none());
    c.submit_officer_statement(operator(), signed_statement).await.unwrap();
    let seen = c.order(&id).unwrap().unwrap();
    let epochs = &seen.value.scope[0].epochs;
    let found: Vec<_> = epochs.iter().map(|e| (e.epoch, e.key)).collect();
    assert_eq!(found, [(EPOCH, key(1))]);
    for n in [1, 2] {
        c.submit_officer_statement(operator(), decision(Subject::Order(id), n)).await.unwrap();
    }
    let seen = c.orders(None).unwrap();
    let (roster, (orders, _)) = &seen.value;
    let status = orders[0].status(roster.as_ref().unwrap(), Custodian::cool_off_ms(), seen.now_ms);
    let until_ms = T0 + Custodian::cool_off_ms();
    assert_eq!(status, OrderStatus::CoolingOff { until_ms });
}

#[tokio::test]
async fn a_statement_over_its_limits_is_not_even_proposed() {
    let bench = Bench::new(1).await;
    let c = bench.node(1);
    let before = bench.log_size();
    let huge = Envelope { payload: "x".repeat(1 << 20), signatures: Vec::new() };
    let refused = c.submit_officer_statement(operator(), huge).await;
    assert!(matches!(refused, Err(OperatorProblem::Invalid(_))), "{refused:?}");
    assert_eq!(bench.log_size(), before);
    let unread = Envelope { payload: "{}".into(), signatures: other_officers().signatures };
    let refused = c.submit_officer_statement(operator(), unread).await;
    assert!(matches!(refused, Err(OperatorProblem::Invalid(_))), "{refused:?}");
    let refused = c.submit_officer_statement(operator(), other_officers()).await;
    assert!(matches!(refused, Err(OperatorProblem::Refused(_))), "{refused:?}");
    assert_eq!(bench.log_size(), before + 1, "what was refused stands in the log");
}
