//! Impersonation: a custodian posing as the home, a home using unapproved policies, and a fake home
//! created by an operator.

use super::taken::{Dealt, Hostile, WAIT, counted, draw, share, trust_of};
use crate::custody::officers::{Officers, done, refused};
use crate::world::{HOME, World, eventually, node, topology};
use quorate_authz::membership::chat_id;
use quorate_authz::officers::Statement;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::policy::Policy;
use quorate_core::types::{CustodianId, HomeId, KeyId, PolicyId, Structure, codec};
use quorate_deployment::config::ClusterRole;
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::entity::{self, EntitySpec};
use quorate_deployment::pki::{CertIdentity, CertRole, CertSource, Entity, testkit};
use quorate_net::peer::client::PeerClientOptions;
use quorate_net::peer::{CallError, PeerClient, PeerTarget, services};
use quorate_protocol::PROTOCOL_VERSION;
use quorate_protocol::peer::*;
use std::time::{Duration, SystemTime};

#[test]
#[ignore = "slow"]
fn a_custodian_that_mints_a_home_replays_grants_in_vain() {
    let world = World::start(&topology(1, [1; 3], ""));
    let h = Hostile::new(&world);
    let alice = h.enrolled();
    let chat = chat_id(&h.chat(&alice));
    let is = Dealt::meet(&h, "is");
    let key_id = KeyId(draw());
    let stored = is.store(&h, chat, &[(key_id, 0, share(&key_id))]);
    assert_eq!(stored, [StoreOutcome::Stored]);
    let good = h.grant(&alice, h.claims(&alice, chat));
    // Control: the home itself.
    is.release(&h, &good, chat, key_id).unwrap();

    // The custodian knows the grant from the home's request, and controls its own CA.
    let custodian = Entity::open(&world.dir().join("ch")).unwrap();
    let who = CertIdentity {
        deployment: h.deployment,
        role: CertRole::Home,
        cluster: HOME.into(),
        node: 1,
    };
    let names = ["127.0.0.1".to_owned()];
    let day = Duration::from_secs(86_400);
    let minted = custodian.authority().danger_issue(&who, &names, SystemTime::now(), day);
    let (cert, key) = (world.scratch().join("minted.crt"), world.scratch().join("minted.key"));
    minted.unwrap().write(&cert, &key).unwrap();
    let certs = CertSource::load("peer", &cert, &key).unwrap();
    let trust = trust_of(&world.dir().join(HOME).join("node-1"));
    let lease = RecipientKey::generate(&mut rand::rng());
    let request = is.request(&h, &lease, &good, &[(chat, key_id)]);
    let body = codec::encode(PROTOCOL_VERSION, &CustodianRequest::Release(request));
    let refused = "quorate_peer_refused_total";
    for target in ["is", "sg", "ch"] {
        let to = PeerTarget { role: ClusterRole::Custodian, cluster: target.into(), node: 1 };
        let before = world.metric(&node(target, 1), refused);
        let (trust, certs, body) = (trust.clone(), certs.clone(), body.clone());
        let answer = world.wait(async move {
            let client = PeerClient::new(trust, certs, PeerClientOptions::default());
            client.call(&to, services::CUSTODIAN, body, WAIT).await
        });
        assert!(matches!(answer, Err(CallError::NotSent(_))), "{target}: {answer:?}");
        // The custodian counts the refusal after it has sent the TLS alert.
        let is_counted = eventually(WAIT, || {
            anyhow::ensure!(world.metric(&node(target, 1), refused) > before, "{target}");
            Ok(())
        });
        is_counted.unwrap();
    }
    is.release(&h, &good, chat, key_id).unwrap();
}

/// Builds a 2-of-3 policy over `names`, with keys determined by `behind`.
fn policy_of(names: [&str; 3], behind: &str) -> PolicyId {
    let id = |n: &str| CustodianId::new(n).unwrap();
    let structure = Structure::Gate {
        threshold: 2,
        children: names.iter().map(|n| Structure::Leaf(id(n))).collect(),
    };
    let identity = |n: &str| *blake3::hash(format!("{behind}{n}").as_bytes()).as_bytes();
    let known = names.iter().map(|n| (id(n), identity(n))).collect();
    Policy::new(structure, known).unwrap().id()
}

#[test]
#[ignore = "slow"]
fn a_custodian_takes_no_share_under_a_policy_that_was_not_approved_there() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let h = Hostile::new(&world);
    let alice = h.enrolled();
    let chat = chat_id(&h.chat(&alice));
    let ch = Dealt::meet(&h, "ch");
    for (what, policy) in [
        ("a custodian that the home made up", policy_of(["ch", "is", "xx"], "")),
        ("the same names, other keys behind them", policy_of(["ch", "is", "sg"], "mine")),
        ("no policy at all", PolicyId(draw())),
    ] {
        let key_id = KeyId(draw());
        let outcome = ch.store_under(&h, policy, chat, &[(key_id, 0, share(&key_id))]);
        assert_eq!(outcome, [StoreOutcome::PolicyNotApproved], "{what}");
        // The key id is still usable under the approved policy.
        let outcome = ch.store(&h, chat, &[(key_id, 0, share(&key_id))]);
        assert_eq!(outcome, [StoreOutcome::Stored], "{what}");
    }
}

/// Root on a custodian can edit its trust directory and may hold a grant for any home.
#[test]
#[ignore = "slow"]
fn a_home_that_an_operator_made_gets_nothing_before_officers_approved_it() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let real = Hostile::new(&world);
    let alice = real.enrolled();
    let chat = chat_id(&real.chat(&alice));
    let officers = Officers::new(&world);

    let made = world.scratch().join("zz");
    let spec = EntitySpec {
        deployment: real.deployment,
        legal_entity: "Olga Ltd".into(),
        nodes: vec![testkit::node(&made, ClusterRole::Home, 1)],
        ..testkit::spec(ClusterRole::Home, "zz", 1)
    };
    let (zz, ch) =
        (entity::init(&made, &spec).unwrap(), Entity::open(&world.dir().join("ch")).unwrap());
    zz.trust(&ch.descriptor).unwrap();
    zz.enrol_local_nodes().unwrap();
    ch.trust(&zz.descriptor).unwrap();
    let waits = eventually(WAIT, || {
        let list = world.quorate_ok(&["officer", "list", "ch"]);
        anyhow::ensure!(list.contains("WAITING FOR OFFICERS: home zz of Olga Ltd"), "{list}");
        Ok(list)
    });
    assert!(waits.unwrap().contains("in effect: home ae of Home"));
    let status = world.quorate_ok(&["custodian", "status", "ch"]);
    assert!(status.contains("home zz of Olga Ltd is in the trust directory and not approved"));

    let olga = Hostile::of(&world, HomeId::new("zz").unwrap(), &made.join("node-1"));
    let dealt = Dealt::meet(&olga, "ch");
    let key_id = KeyId(draw());
    let item = [(key_id, 0, share(&key_id))];
    let grant = || olga.grant(&alice, olga.claims(&alice, chat));
    let not_stored = [StoreOutcome::HomeNotApproved];
    assert_eq!(dealt.store(&olga, chat, &item), not_stored);
    let answer = dealt.release(&olga, &grant(), chat, key_id).map(drop);
    assert_eq!(answer, Err(Refusal::HomeNotApproved));
    assert!(counted(&world, "ch").contains("home_not_approved"));

    // The real home was not affected.
    let own_key = KeyId(draw());
    let own = || Dealt::meet(&real, "ch").store(&real, chat, &[(own_key, 0, share(&own_key))]);
    assert_eq!(own(), [StoreOutcome::Stored]);

    // Control: a quorum of officers signs a revision with that home.
    let charter = Charter::in_dir(&ch.dir.join("trust")).unwrap();
    let next = charter.revised(charter.next(charter.issued_ms + 1)).unwrap();
    let [_, mut acceptance] = next.statements(&"ch".parse().unwrap()).unwrap();
    let mut proposal: serde_json::Value = serde_json::from_str(&acceptance.payload).unwrap();
    let ca = hex::encode(zz.descriptor.ca_hash());
    proposal["act"]["homes"]["zz"] = serde_json::json!({"entity": "Olga Ltd", "ca": ca});
    acceptance.payload = quorate_authz::canonical::canonical(
        &serde_json::from_value::<Statement>(proposal).unwrap(),
    );
    let file = officers.write(&acceptance);
    refused(officers.sign_and_submit("anna", &file), "2 officers must sign");
    assert_eq!(dealt.store(&olga, chat, &item), not_stored, "one of two is none");
    let carried = done(officers.sign_and_submit("bo", &file));
    assert!(carried.contains("carried out: accept_charter"), "{carried}");
    let genesis = olga.chat_genesis(alice.account, &alice.device);
    olga.chat_statement("ch", &genesis).unwrap();
    let chat = chat_id(&genesis);
    assert_eq!(dealt.store(&olga, chat, &item), [StoreOutcome::Stored]);
    let grant = olga.grant(&alice, olga.claims(&alice, chat));
    let opened = dealt.release(&olga, &grant, chat, key_id).unwrap();
    assert_eq!(opened.expose(), share(&key_id).expose());
    assert_eq!(own(), [StoreOutcome::AlreadyStored], "the first home stays approved");
}
