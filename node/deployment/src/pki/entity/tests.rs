//! Tests of new issuing keys, key periods and identity keys.

use super::*;
use crate::config::ClusterRole::{Custodian, Home};
use crate::pki::attest::attested_by;
use crate::pki::charter::{Charter, Terms};
use crate::pki::enrolment::{self, Token};
use crate::pki::testkit::{DEPLOYMENT, certs, entity};
use crate::pki::trust::roots_of;
use crate::pki::trust::updates::check_update;
use crate::pki::verify::{Accept, Verifier};
use crate::pki::{TrustStore, tls};
use quorate_authz::periods::KeyStanding::{Present, Retired};
use quorate_core::crypto::labels::SIGN_KEY_PERIOD;
use quorate_platform::now_ms;
use quorate_protocol::api::keys::PeriodOffer;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use std::fs;

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, why: &str) {
    let error = result.err().expect("it was accepted").to_string();
    assert!(error.contains(why), "{error}");
}

/// Returns whether a peer and an operator who know `company` accept `chain`.
fn verdicts(company: &Descriptor, chain: &[CertificateDer<'_>]) -> [bool; 2] {
    let store = TrustStore::of(company.clone(), Vec::new()).unwrap();
    let peer = Verifier::new(store, Accept::AnyPeer, tls::hybrid_provider());
    let (roots, floors) = (roots_of(company).unwrap(), company.issuer_floors().collect());
    let operator = tls::operator_verifier(roots, company, floors, &[], &[]).unwrap();
    let (name, now) = ("127.0.0.1".try_into().unwrap(), UnixTime::now());
    [
        peer.verify_client_cert(&chain[0], &chain[1..], now).is_ok(),
        operator.verify_server_cert(&chain[0], &chain[1..], &name, &[], now).is_ok(),
    ]
}

/// Offers the next period of `ch`, signed with the key in `file` of its first node.
fn offer(ch: &Entity, file: &str) -> PeriodOffer {
    let own = &ch.descriptor;
    let period = KeyPeriod {
        number: own.last_period_number() + 1,
        log_key: PublicKey(rand::random()),
        identity_key: own.identity_key,
        descriptor_revision: own.revision,
        ..own.first_period.clone().unwrap()
    };
    let seed = files::read_secret32(&ch.node_dir(1).join(file)).unwrap();
    let signed = Envelope::sign(
        SIGN_KEY_PERIOD,
        &DEPLOYMENT,
        &period,
        &[&crypto::SigningKey::from_seed(&seed)],
    );
    certs(ch, 1).offer(&signed, false).unwrap()
}

#[test]
fn a_replaced_period_counts_before_its_renewal_unless_officers_ended_it() {
    for (follows_end, number_before) in [(false, 1), (true, 2)] {
        let dir = tempfile::tempdir().unwrap();
        let (mut ch, before_ms) = (entity(dir.path(), Custodian, "ch", 1), now_ms() - 1);
        ch.rekey_local_node(1).unwrap();
        let period = Envelope::from(&offer(&ch, "log.key").period);
        ch.publish_period(certs(&ch, 1).offer(&period, follows_end).unwrap()).unwrap();
        let number_at = |ms| ch.descriptor.as_of(ms).newest_period().unwrap().number;
        assert_eq!([before_ms, now_ms()].map(number_at), [number_before, 2]);
    }
}

#[test]
fn a_replaced_issuing_key_counts_nowhere_and_gets_no_other_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let mut ae = entity(dir.path(), Home, "ae", 2);
    let (before, stolen) = (ae.descriptor.clone(), certs(&ae, 1));
    let request = enrolment::prepared(&ae.node_dir(1)).unwrap();
    ae.rekey_node(1, request.clone()).unwrap();
    assert_eq!(ae.descriptor, before, "a known key keeps its generation");
    ae.rekey_local_node(1).unwrap();
    assert_refused(ae.rekey_node(1, request), "was replaced");

    let [old, new, other] =
        [&stolen, &certs(&ae, 1), &certs(&ae, 2)].map(|c| c.certified().cert.clone());
    let (with_new, with_both) =
        ([&old[..1], &new[1..]].concat(), [&old[..1], &new[1..], &old[1..]].concat());
    for chain in [&old, &with_new, &with_both] {
        assert_eq!(verdicts(&ae.descriptor, chain), [false; 2]);
    }
    // A peer that has missed the change accepts the new key, and so can learn of the change.
    for (known, chain) in
        [(&before, &old), (&before, &new), (&ae.descriptor, &new), (&ae.descriptor, &other)]
    {
        assert_eq!(verdicts(known, chain), [true; 2]);
    }
    let said = stolen.attest(b"x").unwrap();
    let standings =
        [&before, &ae.descriptor].map(|d| attested_by(d, now_ms(), b"x", &said).unwrap().1);
    assert_eq!(standings, [Present, Retired]);
}

/// Makes the recorded key of node 1 end in `days`.
fn set_key_end(of: &Entity, days: u64) {
    let path = of.dir.join("nodes/1.json");
    let mut record: serde_json::Value = files::read_json(&path).unwrap();
    record["key"]["until_ms"] = (now_ms() + days * DAY_MS).into();
    files::replace_json(&path, &record).unwrap();
}

#[test]
fn an_issuing_key_gets_no_token_after_its_end_or_for_too_long() {
    let dir = tempfile::tempdir().unwrap();
    let mut ae = entity(dir.path(), Home, "ae", 1);
    set_key_end(&ae, 0);
    assert_refused(ae.write_token(1), "--new-key");
    ae.rekey_local_node(1).unwrap();
    set_key_end(&ae, 2 * PERIOD_DAYS);
    assert_refused(ae.write_token(1), "--request");
    ae.rekey_node(1, enrolment::prepared(&ae.node_dir(1)).unwrap()).unwrap();
    assert!(ae.key_end_ms(1).unwrap() <= now_ms() + PERIOD_DAYS * DAY_MS);
    ae.write_token(1).unwrap();
}

#[test]
fn an_offer_needs_a_node_whose_issuing_key_is_present_and_young() {
    let dir = tempfile::tempdir().unwrap();
    let mut ch = entity(dir.path(), Custodian, "ch", 1);
    let stolen = certs(&ch, 1);
    ch.rekey_local_node(1).unwrap();
    let (good, period) = (offer(&ch, "log.key"), offer(&ch, "log.key").period);
    assert_refused(
        ch.publish_period(stolen.offer(&Envelope::from(&period), false).unwrap()),
        "retired key",
    );
    assert_refused(ch.publish_period(PeriodOffer { period, ..good.clone() }), "is not by");
    set_key_end(&ch, PERIOD_DAYS - 31);
    assert_refused(ch.publish_period(good.clone()), "first give node 1");
    set_key_end(&ch, PERIOD_DAYS - 29);
    ch.publish_period(good).unwrap();

    let mut body = (*ch.descriptor).clone();
    body.retired_periods[0].until_ms = 1 << 53;
    assert_refused(ch.publish(body), "too large");
}

#[test]
fn a_period_needs_the_founding_key_and_new_issuing_keys_and_is_never_undone() {
    let dir = tempfile::tempdir().unwrap();
    let mut ch = entity(dir.path(), Custodian, "ch", 1);
    for number in 2..12 {
        let (before, early) = (ch.descriptor.clone(), offer(&ch, "log.key"));
        assert_refused(ch.publish_period(early.clone()), "first give node 1");
        ch.rekey_local_node(1).unwrap();
        let rekeyed = ch.descriptor.clone();
        assert_refused(ch.publish_period(early), "another descriptor");
        assert_refused(ch.publish_period(offer(&ch, "witness.key")), "founding key");
        let good = offer(&ch, "log.key");
        for _repeat in 0..2 {
            ch.publish_period(good.clone()).unwrap();
        }
        check_update(&before, &ch.descriptor).unwrap();

        // An old copy of the directory signs a higher revision, without the floor or the period.
        for (old, known) in [(&before, &rekeyed), (&rekeyed, &ch.descriptor.clone())] {
            let body = Body { revision: ch.descriptor.revision + 1, ..(**old).clone() };
            let undone = Descriptor::sign(body, &ch.identity).unwrap();
            assert_refused(check_update(known, &undone), "lacks an earlier");
            ch.catch_up(&undone).unwrap();
            check_update(known, &ch.descriptor).unwrap();
        }
        assert_eq!(ch.descriptor.keys().present.unwrap().number, number);
    }
    assert_eq!(ch.descriptor.keys().retired.len(), 9);
    let known = ch.descriptor.clone();
    ch.publish(Body { retired_periods: Vec::new(), ..(*known).clone() }).unwrap();
    assert_refused(check_update(&known, &ch.descriptor), "lacks an earlier");
}

#[test]
fn a_new_identity_needs_no_old_root_key_and_voids_what_their_thief_signed() {
    let dir = tempfile::tempdir().unwrap();
    let ae = entity(dir.path(), Home, "ae", 1);
    let [ch, is, sg] = ["ch", "is", "sg"].map(|name| entity(dir.path(), Custodian, name, 1));
    let hostile =
        Body { revision: u64::MAX, removed_nodes: [1].into(), ..(*ch.descriptor).clone() };
    let hostile = Descriptor::sign(hostile, &ch.identity).unwrap();
    let members = [&ae.descriptor, &hostile, &is.descriptor, &sg.descriptor].map(Descriptor::clone);
    let policy = "[policy.default]\nthreshold = 2\nmembers = ['ch', 'is', 'sg']";
    let first = Charter::try_from(Terms::first(&members, policy, 1)).unwrap();
    is.accept_charter(&first, &[]).unwrap();
    let store = TrustStore::load(&is.dir.join("descriptor.json"), &is.dir.join("trust")).unwrap();

    let (node, obstacle) = (dir.path().join("node"), ch.dir.join("descriptor.json.new"));
    fs::rename(ch.node_dir(1), &node).unwrap();
    for name in ["ca.key", "identity.key"] {
        fs::remove_file(ch.dir.join(name)).unwrap();
    }
    fs::create_dir(&obstacle).unwrap();
    Entity::replace_identity(&ch.dir, &Protection::NONE).unwrap_err();
    fs::remove_dir(obstacle).unwrap();
    Entity::replace_identity(&ch.dir, &Protection::NONE).unwrap();
    let mut ch = Entity::open(&ch.dir).unwrap();
    assert_eq!(ch.descriptor.former_identities, [hostile.identity_key]);
    assert_eq!(ch.descriptor.keys().present, None);

    ch.rekey_node(1, enrolment::prepare_new_key(&node, "127.0.0.1:20001").unwrap()).unwrap();
    let token = Token::parse(&fs::read(ch.write_token(1).unwrap()).unwrap()).unwrap();
    assert_refused(enrolment::enrol(&node, &token, now_ms()), "--new-identity");
    enrolment::expect_identity(&node, &ch.descriptor.fingerprint()).unwrap();
    enrolment::enrol(&node, &token, now_ms()).unwrap();

    assert_refused(store.update(&ch.descriptor), "needs a revision");
    let mut terms = first.next(2);
    terms.insert(ch.descriptor.clone());
    let second = first.revised(terms.clone()).unwrap();
    assert_eq!(second.policy(), first.policy());
    assert_eq!(second.new_identities(&first), [&ch.descriptor]);
    terms.lost.extend(ch.descriptor.custodian());
    assert_refused(first.revised(terms).unwrap().check_follows(&first), "another identity key");
    is.accept_charter(&second, &[]).unwrap();
    store.reload().unwrap();
    assert_eq!(*store.get("ch").unwrap(), ch.descriptor);
    let mut back = second.next(3);
    back.insert(hostile);
    assert_refused(second.revised(back).unwrap().check_follows(&second), "another identity key");
}
