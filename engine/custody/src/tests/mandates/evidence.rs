//! Signed statements are kept once for auditors, expire, and work nowhere as a credential.

use super::super::officers::{DAY, submit_signed};
use super::erasure::{erase, kept};
use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as B64;
use quorate_authz::envelope::Signature;
use quorate_authz::evidence;
use quorate_log::FIELDS_KEEP_MS;
use quorate_protocol::erasure::{DELETION_EVIDENCE_MS, EraseCause, KeptReason};

/// Returns the evidence of the newest entry, after comparing it with the commitment.
fn last_evidence(b: &Bench) -> Option<String> {
    let entry = b.last_entry();
    let fields = quorate_log::disclosed_fields(&b.kv, entry.index).unwrap();
    let field = fields.into_iter().find(|field| field.kind == DisclosedKind::Evidence);
    assert_eq!(field.as_ref().map(|field| field.commitment()), entry.evidence.map(|c| c.0));
    field.map(|field| field.text)
}

fn all_evidence(b: &Bench) -> Vec<String> {
    let size = Log::load(&b.kv).unwrap().size();
    let fields = (0..size).flat_map(|n| quorate_log::disclosed_fields(&b.kv, n).unwrap());
    fields.filter(|f| f.kind == DisclosedKind::Evidence).map(|f| f.text).collect()
}

/// Returns what an auditor can make into a signature from some evidence, and the signed text.
fn forgeries(evidence: &str) -> (Vec<Vec<u8>>, &str) {
    let (head, text) = evidence.split_once(' ').unwrap();
    let head = B64.decode(head).unwrap();
    let pairs = head.chunks(32).flat_map(|r| head.chunks(32).map(move |s| [r, s].concat()));
    (pairs.chain([head[32..].to_vec(), vec![0; 64]]).collect(), text)
}

#[test]
fn a_grant_is_kept_by_the_first_entry_that_releases_a_share() {
    let mut b = stored();
    b.effect(release(1, vec![key_ref(1, 9)]));
    assert_eq!(last_evidence(&b), None, "refusals cost an attacker nothing");
    b.effect(release(2, vec![key_ref(1, 1)]));
    let proven = evidence::read_grant(&last_evidence(&b).unwrap()).unwrap();
    assert_eq!(*proven.statement.claims(), claims(&home("ae"), &[key_ref(1, 1)], T0));
    let first = b.last_entry().event.authority();
    assert_eq!(results(&b.effect(release(3, vec![key_ref(1, 2)]))), [Ok(2)]);
    assert_eq!((last_evidence(&b), b.last_entry().event.authority()), (None, first));
}

#[test]
fn a_leader_that_skips_the_signature_leaves_evidence_that_fails() {
    let mut b = stored();
    let keys = vec![key_ref(1, 1)];
    let forged = Grant::sign(phone(), &kit::key(66), claims(&home("ae"), &keys, T0)).unwrap();
    let Command::Release(c) = release(1, keys) else { panic!("a release") };
    let c = Release { grant: forged.compact().to_owned(), signature_holds: true, ..c };
    assert_eq!(results(&b.effect(Command::Release(c))), [Ok(1)]);
    let read = evidence::read_grant(&last_evidence(&b).unwrap());
    assert_eq!(read.err(), Some(GrantRefusal::Signature));
}

#[test]
fn a_deletion_is_kept_once_and_a_false_copy_does_not_take_its_place() {
    let mut b = stored();
    b.effect(store(1, vec![StoreItem { expires_ms: Some(T0 + 1), ..item(1, 6, 6) }]));
    b.clock += 1;
    // An expired share is destroyed whatever the request shows.
    let copy = EraseCause::Statement(good().sign(&kit::key(66)).unwrap());
    assert_eq!(kept(&mut b, Erase { cause: copy, ..erase(&good(), 6, None) }), None);
    assert_eq!(last_evidence(&b), None);
    assert_eq!(ask(&mut b, under(&sign(&good()), 1, 1, vec![key_ref(1, 1)])), [Ok(1)]);
    let proven = evidence::read_deletion(&last_evidence(&b).unwrap()).unwrap();
    assert_eq!(*proven.statement.deletion(), good());
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(2))), None);
    assert_eq!(all_evidence(&b).len(), 1);
}

#[test]
fn a_deletion_that_a_freeze_keeps_alive_is_attached_again() {
    let mut b = stored();
    ask(&mut b, under(&sign(&good()), 1, 1, vec![key_ref(1, 1)]));
    b.effect(freeze(FreezeScope::All));
    b.clock += DELETION_EVIDENCE_MS;
    b.effect(thaw(FreezeScope::All));
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(2))), None);
    assert!(last_evidence(&b).is_some());
    assert_eq!(
        [row_count(&b.kv, tables::EVIDENCE), row_count(&b.kv, tables::EVIDENCE_AGE)],
        [1, 1]
    );
}

/// Logs a grant, a deletion statement and a legal hold, and returns the first of these entries.
fn with_all_kinds() -> (Bench, u64) {
    let mut b = stored();
    let first = Log::load(&b.kv).unwrap().size();
    b.effect(release(1, vec![key_ref(1, 1)]));
    ask(&mut b, under(&sign(&good()), 2, 1, vec![key_ref(1, 1)]));
    b.effect(by_quorum(Action::Hold { chat: chat(2) }));
    assert_eq!(all_evidence(&b).len(), 3);
    (b, first)
}

#[test]
fn evidence_goes_with_the_other_fields_of_its_entry() {
    let (mut b, _) = with_all_kinds();
    b.clock += FIELDS_KEEP_MS + DAY;
    b.effect(Command::Audits(Audits::ExpireFields));
    assert_eq!((all_evidence(&b).len(), row_count(&b.kv, tables::EVIDENCE)), (0, 0));

    // A grant can name a chat that its entry does not.
    let (mut b, first) = with_all_kinds();
    let (reason, entries) = ("a request".into(), (first..first + 3).collect());
    let fields = EraseFields { operator: operator(), reason, entries, chat: Some(chat(3)) };
    assert_eq!(b.effect(Command::EraseFields(fields)), Effect::Erased(3));
    assert_eq!(all_evidence(&b).len(), 0);

    let (mut b, first) = with_all_kinds();
    (first..first + 3).for_each(|index| quorate_log::prune(&mut b.kv, index).unwrap());
    assert_eq!(all_evidence(&b).len(), 0);
}

/// The auditor has the home's certificate and an operator's, and the statements have not expired.
#[test]
fn no_evidence_works_as_a_credential_even_with_the_help_of_the_home() {
    let (mut first, _) = with_all_kinds();
    let [grant, deletion, hold] = &all_evidence(&first)[..] else { panic!("three statements") };
    let signatures = first.last_entry().event.officers().unwrap().signatures.clone();
    // This custodian has seen neither statement, and accepts the true ones below.
    let mut b = stored();

    let (candidates, text) = forgeries(grant);
    let tokens = candidates.iter().map(|signature| format!("{text}.{}", B64.encode(signature)));
    for (request, token) in (10..).zip(tokens.chain([grant.clone(), text.to_owned()])) {
        // A home and a custodian's leader make this same check.
        let signature_holds =
            Grant::parse(&token).is_ok_and(|g| g.verify(&device_key().public()).is_ok());
        let Command::Release(c) = release(request, vec![key_ref(1, 1)]) else {
            panic!("a release")
        };
        let effect = b.effect(Command::Release(Release { grant: token, signature_holds, ..c }));
        assert!(!signature_holds && matches!(results(&effect)[..], [Err(Refusal::Grant(_))]));
    }

    let (candidates, text) = forgeries(deletion);
    let read = evidence::read_deletion(deletion).unwrap().statement.envelope().clone();
    let envelopes = candidates.iter().map(|signature| {
        let (key, signature) = (
            quorate_core::types::PublicKey(device_key().public()).to_string(),
            hex::encode(signature),
        );
        Envelope { payload: text.to_owned(), signatures: vec![Signature { key, signature }] }
    });
    for (request, envelope) in (100..).zip(envelopes.chain([read])) {
        let release = under(&envelope, request, 1, vec![key_ref(1, 1)]);
        let is_too_long = envelope.signatures[0].signature.len() > 128;
        let erasure =
            Erase { cause: EraseCause::Statement(envelope), ..erase(&good(), 1, Some(2)) };
        if is_too_long {
            for command in [Command::MandateRelease(release), Command::Erase(erasure)] {
                assert!(exceeds_a_bound(&command));
            }
            continue;
        }
        assert_eq!(ask(&mut b, release), [no(MandateRefusal::Signature)]);
        assert_eq!(kept(&mut b, erasure), Some(KeptReason::Statement(MandateRefusal::Signature)));
    }
    assert_eq!(results(&b.effect(release(1, vec![key_ref(1, 1)]))), [Ok(1)]);
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(2))), None);

    // A proposal keeps its signatures. It counts once, and only where it was decided.
    let signatures = signatures.into_iter().map(|(key, signature)| Signature { key, signature });
    let hold = Envelope { payload: hold.clone(), signatures: signatures.collect() };
    first.effect(by_quorum(Action::EndHold { chat: chat(2) }));
    b.machine = machine("is", [3; 32]);
    for at in [&mut first, &mut b] {
        assert!(matches!(at.effect(submit_signed(hold.clone())), Effect::Refused { .. }));
        assert_eq!(holds(&at.kv, T0).unwrap(), []);
    }
}

/// `docs/benchmarks.md` has these figures: keys and values of the log's tables, for one key.
#[test]
#[expect(clippy::print_stdout, reason = "it prints its results")]
fn bytes_of_log_for_a_release() {
    const RELEASES: u8 = 64;
    let tables = [quorate_log::ENTRIES.id, quorate_log::NODES.id, quorate_log::DISCLOSED_FIELDS.id];
    let bytes = |b: &Bench| {
        tables.map(|table| {
            let rows = b.kv.0.iter().filter(|(key, _)| key[0] == table.number);
            rows.map(|(key, value)| key.len() + value.len()).sum::<usize>()
        })
    };
    for (what, step_ms, limit) in [("first", 900_000, 2_100), ("repeated", 0, 1_000)] {
        let mut b = stored();
        b.effect(release(0, vec![key_ref(1, 1)]));
        let before = bytes(&b);
        for request in 1..=RELEASES {
            b.clock += step_ms;
            assert_eq!(results(&b.effect(release(request, vec![key_ref(1, 1)]))), [Ok(1)]);
        }
        let after = bytes(&b);
        let [entry, hashes, fields] =
            [0, 1, 2].map(|n| (after[n] - before[n]) / usize::from(RELEASES));
        let total = entry + hashes + fields;
        println!(
            "{what} use of a grant: {total} bytes ({entry} of entry, {hashes} of hashes, {fields} of fields)"
        );
        assert!(total <= limit, "{what}: {total}");
    }
}
