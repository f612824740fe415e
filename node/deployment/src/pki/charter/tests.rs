//! Tests of charters that a hostile home could write.

use super::*;
use crate::pki::Entity;
use crate::pki::descriptor::Body;
use crate::pki::testkit::entity;
use quorate_authz::officers::{Statement, testkit};
use tempfile::TempDir;

const POLICY: &str = "[policy.default]\nthreshold = 2\nmembers = ['ch', 'is', 'sg']";

/// Returns `ch`, which has officers and has accepted the charter, `is`, and that charter.
fn founded() -> (TempDir, Entity, Entity, Charter) {
    let dir = tempfile::tempdir().unwrap();
    let home = entity(dir.path(), ClusterRole::Home, "ae", 1);
    let [mut ch, is, sg, nz] =
        ["ch", "is", "sg", "nz"].map(|name| entity(dir.path(), ClusterRole::Custodian, name, 1));
    let Statement::Bootstrap(first) = testkit::bootstrap(3, 2) else { unreachable!() };
    ch.publish(Body { first_officers: Some(first), ..(*ch.descriptor).clone() }).unwrap();
    let members = [&home, &ch, &is, &sg, &nz].map(|member| member.descriptor.clone());
    let charter = Charter::try_from(Terms::first(&members, POLICY, 1)).unwrap();
    ch.accept_charter(&charter, &[]).unwrap();
    (dir, ch, is, charter)
}

fn revise(charter: &Charter, change: impl FnOnce(&mut Terms)) -> Result<Charter, CharterError> {
    let mut terms = charter.next(charter.issued_ms + 1);
    change(&mut terms);
    charter.revised(terms)
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, why: &str) {
    let error = result.err().expect("it was accepted").to_string();
    assert!(error.contains(why), "{error}");
}

#[test]
fn a_charter_is_complete_and_its_members_signed_their_parts() {
    let (_dir, _, _, first) = founded();
    assert_refused(revise(&first, |t| t.revision += 1), "does not name each revision");
    assert_refused(revise(&first, |t| drop(t.members.remove("sg"))), "custodian sg");
    assert_refused(revise(&first, |t| drop(t.members.remove("ae"))), "1 to 16 homes");
    assert_refused(revise(&first, |t| t.lost.extend("ae".parse())), "no custodian");
    let json = serde_json::to_string_pretty(&first).unwrap();
    let read = |from: &str, to: &str| Charter::from_json(json.replace(from, to).as_bytes());
    assert_eq!(read("\n", "\r\n").unwrap().hash(), first.hash());
    assert_ne!(read("'sg'", "'nz'").unwrap().hash(), first.hash());
    let [officer, stranger] = [1, 9].map(|n| testkit::officer(n).public.to_string());
    assert_refused(read(&officer, &stranger), "invalid signature");
    assert_refused(read("\"nz\": {", "\"../nz\": {"), "another name");
}

#[test]
fn a_level_needs_every_member_that_is_not_lost_and_never_goes_down() {
    let (dir, _, _, first) = founded();
    let level = first.members["sg"].level + 1;
    let raise = |terms: &mut Terms| {
        terms.level = level;
        for member in terms.members.values_mut().filter(|member| member.id != "sg") {
            let identity =
                files::read_signing_key(&dir.path().join(&member.id).join("identity.key"));
            let body = Body { level, revision: member.revision + 1, ..(**member).clone() };
            *member = Descriptor::sign(body, &identity.unwrap()).unwrap();
        }
    };
    assert_refused(revise(&first, raise), "with that level for sg;");
    let raised = revise(&first, |terms| {
        raise(terms);
        terms.lost.extend("sg".parse());
    });
    let raised = raised.unwrap();
    raised.check_follows(&first).unwrap();
    assert_refused(revise(&raised, |terms| terms.lost.clear()), "with that level for sg;");
    let lowered = revise(&raised, |terms| terms.level -= 1).unwrap();
    assert_refused(lowered.check_follows(&raised), "lowers the feature level");
    assert_eq!(revise(&first, |_| {}).unwrap().next(9).merge(&raised).level, level);
}

#[test]
fn a_company_catches_up_but_never_goes_back_or_to_another_branch() {
    let (_dir, ch, _, first) = founded();
    let second = revise(&first, |t| t.policy_file = POLICY.replace("sg", "nz")).unwrap();
    assert_eq!(second.former(), [first.policy().clone()]);
    let third = revise(&second, |t| drop(t.remove("sg"))).unwrap();
    for _repeat in 0..2 {
        ch.accept_charter(&third, &[]).unwrap();
    }
    assert_refused(ch.accept_charter(&second, &[]), "already accepted revision 3");
    let mut fork = second;
    for _ in 0..=EARLIER_REVISIONS_MAX {
        fork = revise(&fork, |_| {}).unwrap();
        assert_refused(fork.check_follows(&third), "contradicts revision 3");
    }
    assert_refused(ch.accept_charter(&revise(&fork, |_| {}).unwrap(), &[]), "too old");
    assert_eq!(Charter::in_dir(&ch.dir.join("trust")).unwrap().hash(), third.hash());
    assert!(!ch.dir.join("trust/sg.json").exists());
}

#[test]
fn a_merge_follows_both_branches_and_has_the_members_and_policies_of_both() {
    let (dir, ch, _, first) = founded();
    let with_home = |name: &str| {
        let home = entity(dir.path(), ClusterRole::Home, name, 1);
        revise(&first, |t| t.insert(home.descriptor.clone())).unwrap()
    };
    let (short, rival) = (with_home("us"), with_home("jp"));
    let long = revise(&rival, |t| t.policy_file = POLICY.replace("sg", "nz")).unwrap();
    ch.accept_charter(&short, &[]).unwrap();
    assert_refused(ch.accept_charter(&long, &[]), "setup revise --merge");

    let merge = |own: &Charter, other: &Charter| own.revised(own.next(9).merge(other)).unwrap();
    let merges = [merge(&short, &long), merge(&long, &short)];
    for (merged, [own, other]) in merges.iter().zip([[&short, &long], [&long, &short]]) {
        assert_eq!((merged.revision, merged.homes().count()), (4, 3));
        assert_eq!(merged.approvals().unwrap().merged, [(2, short.hash())]);
        assert_eq!(merged.policy(), own.policy());
        assert_eq!(merged.former(), [other.policy().clone()]);
        // A company that misses the merge can still accept the revision after it.
        let later = revise(merged, |_| {}).unwrap();
        for known in [&first, &short, &rival, &long] {
            merged.check_follows(known).unwrap();
            later.check_follows(known).unwrap();
        }
        let unnamed = revise(&first, |_| {}).unwrap();
        assert_refused(merged.check_follows(&unnamed), "contradicts revision 2");
    }

    // Two homes can also write merges at the same moment.
    ch.accept_charter(&merges[0], &[]).unwrap();
    assert_refused(ch.accept_charter(&merges[1], &[]), "contradicts revision 4");
    ch.accept_charter(&merge(&merges[1], &merges[0]), &[]).unwrap();
    assert_refused(revise(&first, |t| t.merged.push((2, rival.hash()))), "not before it");
}

#[test]
fn homes_join_in_order_and_are_independent_of_every_custodian() {
    let (dir, ch, _, first) = founded();
    let home = |name: &str, jurisdiction: &str| {
        let mut home = entity(&dir.path().join(jurisdiction), ClusterRole::Home, name, 1);
        let jurisdiction = jurisdiction.into();
        home.publish(Body { jurisdiction, ..(*home.descriptor).clone() }).unwrap();
        home.descriptor
    };
    let second = revise(&first, |t| t.insert(home("aa", "aa"))).unwrap();
    assert_eq!(Vec::from_iter(second.homes().map(|home| home.id.as_str())), ["ae", "aa"]);
    assert_eq!(second.approvals().unwrap().homes.len(), 2);
    assert_refused(revise(&second, |t| drop(t.home_order.pop())), "each home once");
    assert_refused(revise(&second, |t| t.home_order[1] = "ae".into()), "each home once");
    let dependent = home("ab", "sg");
    assert_refused(revise(&second, |t| t.insert(dependent.clone())), "home's jurisdiction");
    // Keys stay with `sg` until they have moved, and it has been removed.
    let moving = revise(&second, |t| t.policy_file = POLICY.replace("sg", "nz")).unwrap();
    assert_refused(revise(&moving, |t| t.insert(dependent.clone())), "former policy");
    revise(&revise(&moving, |t| drop(t.remove("sg"))).unwrap(), |t| t.insert(dependent)).unwrap();

    let third = revise(&second, |t| drop(t.remove("ae"))).unwrap();
    assert_refused(ch.accept_charter(&third, &[]), "keeps none of the homes");
    for revision in [&second, &third] {
        ch.accept_charter(revision, &[]).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn no_other_key_gets_the_name_of_a_former_member() {
    for (role, nodes) in
        [(ClusterRole::Custodian, 1), (ClusterRole::Home, 1), (ClusterRole::Authority, 0)]
    {
        let ((dir, ch, _, first), elsewhere) = (founded(), tempfile::tempdir().unwrap());
        let [old, new] =
            [&dir, &elsewhere].map(|dir| entity(dir.path(), role, "us", nodes).descriptor);
        let joined = revise(&first, |t| t.insert(old.clone())).unwrap();
        let left = revise(&joined, |t| drop(t.remove("us"))).unwrap();
        let reuse = |after: &Charter| revise(after, |t| t.insert(new.clone())).unwrap();
        ch.accept_charter(&joined, &[]).unwrap();
        assert_refused(ch.accept_charter(&reuse(&left), &[]), "another identity key");

        // Nothing that a home writes in between makes the company forget the name.
        let mut last = left;
        for other in ["aa", "bb", "cc"] {
            ch.accept_charter(&last, &[]).unwrap();
            assert_refused(ch.accept_charter(&reuse(&last), &[]), "under another name");
            let other = entity(dir.path(), ClusterRole::Authority, other, 0).descriptor;
            let skipped = revise(&last, |t| t.insert(other)).unwrap();
            assert_refused(ch.accept_charter(&reuse(&skipped), &[]), "under another name");
            last = revise(&skipped, |_| ()).unwrap();
        }
        ch.accept_charter(&revise(&last, |t| t.insert(old.clone())).unwrap(), &[]).unwrap();
    }
}

#[test]
fn only_a_company_changes_its_own_part() {
    let (dir, ch, mut is, first) = founded();
    let with = |charter: &Charter, member: &Descriptor| {
        revise(charter, |t| drop(t.members.insert(member.id.clone(), member.clone()))).unwrap()
    };
    for member in first.members.values() {
        let impostor = entity(&dir.path().join("other"), member.role, &member.id, 1).descriptor;
        assert_refused(ch.accept_charter(&with(&first, &impostor), &[]), "another identity key");
    }
    // Neither a revoked person nor a replaced CA comes back with an old descriptor.
    is.publish(Body { revoked_people: [7].into(), ..(*is.descriptor).clone() }).unwrap();
    let second = with(&first, &is.descriptor);
    is.replace_ca().unwrap();
    let third = with(&second, &is.descriptor);
    for (old, new) in [(&first, &second), (&second, &third)] {
        ch.accept_charter(new, &[]).unwrap();
        assert_refused(ch.accept_charter(&with(new, &old.members["is"]), &[]), "since replaced");
    }
}

#[test]
fn the_largest_charter_leaves_room_for_revocations() {
    let (dir, mut ch, _, first) = founded();
    let pad = |member: &mut Entity| {
        let revoked_people = (10..3_000).collect();
        member.publish(Body { revoked_people, ..(*member.descriptor).clone() }).unwrap();
    };
    let mut terms = first.next(2);
    for name in ["ae", "is", "sg", "nz"] {
        let mut member = Entity::open(&dir.path().join(name)).unwrap();
        pad(&mut member);
        terms.members.insert(name.into(), member.descriptor);
    }
    terms.policy_file += &" ".repeat(CHARTER_BYTES_MAX - serde_json::to_vec(&terms).unwrap().len());
    ch.accept_charter(&first.revised(terms).unwrap(), &[]).unwrap();
    pad(&mut ch);
    Charter::in_dir(&ch.dir.join("trust")).unwrap();
}

#[test]
fn a_signature_counts_once_and_only_for_its_charter() {
    let ((_dir, _, _, first), ch) = (founded(), testkit::ch());
    let line = first.sign(&ch, &testkit::key(1)).unwrap().to_string();
    let wrapped = line.replace(':', ":\r\n ");
    let twice = [&line, &wrapped].map(|text| text.parse::<OfficerSignature>().unwrap());
    assert_eq!(first.with_signatures(&ch, &twice).unwrap()[1].signatures.len(), 1);
    assert_refused(revise(&first, |_| {}).unwrap().with_signatures(&ch, &twice), "has not signed");
    assert_refused(line[..line.len() - 1].parse::<OfficerSignature>(), "whole line");
}

#[test]
fn texts_of_another_writer_and_its_ignorable_fields_survive() {
    use crate::pki::trust::bundle::Bundle;
    use ed25519_dalek::Signer;
    use serde_json::{Value, json};
    let reversed = |value: Value| {
        Value::Object(value.as_object().unwrap().clone().into_iter().rev().collect()).to_string()
    };
    let (_dir, ch, mut is, first) = founded();
    let mut body = json!(*is.descriptor);
    (body["revision"], body["ignorable"]) = (json!(2), json!({"status_page": "is.example"}));
    let text = reversed(body);
    let signature = is.identity.sign(format!("{}\0{text}", labels::SIGN_DESCRIPTOR).as_bytes());
    let signature = hex::encode(signature.to_bytes());
    let file = format!(r#"{{"format":1,"descriptor":{text},"signature":"{signature}"}}"#);
    let foreign: Descriptor = serde_json::from_str(&file).unwrap();
    assert!(foreign.has_terms_of(&is.descriptor));

    let mut terms = first.next(2);
    terms.insert(foreign.clone());
    let text = reversed(json!(terms));
    let charter = Charter::from_json(text.as_bytes()).unwrap();
    assert_eq!(charter.hash().0, blake3::derive_key(labels::CHARTER_HASH, text.as_bytes()));
    ch.accept_charter(&charter, &[]).unwrap();
    let bundle: Bundle = serde_json::from_value(json!(ch.accepted().unwrap())).unwrap();
    assert_eq!(bundle.charter.as_ref().unwrap().to_json(), text.as_bytes());
    assert_eq!(Charter::in_dir(&ch.dir.join("trust")).unwrap().hash(), charter.hash());
    assert_eq!(Descriptor::load(&ch.dir.join("trust/is.json")).unwrap(), foreign);

    is.catch_up(&foreign).unwrap();
    assert_eq!(is.descriptor, foreign);
    is.publish(Body { contact: Some("+354 555 0100".into()), ..(*foreign).clone() }).unwrap();
    crate::pki::trust::updates::check_update(&foreign, &is.descriptor).unwrap();
    is.replace_ca().unwrap();
    assert_eq!(is.descriptor.ignorable["status_page"], "is.example");
    assert_eq!(is.descriptor.whom_to_call(), "is foundation (+354 555 0100)");
}
