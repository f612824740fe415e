use super::*;
use crate::erasure::{Attestation, ChatAttestation, DeletionConfirmation, RemainingKeys};
use quorate_authz::deletion::{self, Mandate};
use quorate_authz::identity::device_id;
use quorate_authz::periods::{CustodianKeys, KeyPeriod};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::policy::Policy;
use quorate_core::sharing::{combine, split};
use quorate_core::types::{
    CustodianId, DataKey, DeploymentId, HomeId, KeyEpoch, KeyId, Nonce, PublicKey, Secret,
    Structure,
};
use quorate_log::HexBytes;
use rand::SeedableRng;
use std::collections::{BTreeMap, BTreeSet};

const DEPLOYMENT: DeploymentId = DeploymentId([1; 16]);
const CHAT: ChatId = ChatId([2; 32]);
const SIGNED_MS: u64 = 1_800_000_000_000;

fn custodian(n: u8) -> CustodianId {
    CustodianId::new(&format!("c{n}")).unwrap()
}

fn set(mask: usize) -> BTreeSet<CustodianId> {
    (0..7).filter(|n| mask >> n & 1 == 1).map(custodian).collect()
}

fn gate(threshold: u8, leaves: std::ops::Range<u8>, inner: &[Structure]) -> Structure {
    let leaves = leaves.map(|n| Structure::Leaf(custodian(n)));
    Structure::Gate { threshold, children: leaves.chain(inner.iter().cloned()).collect() }
}

fn old_key(structure: Structure) -> OldKey {
    let identity = |c: &CustodianId| (c.clone(), [c.as_str().as_bytes()[1]; 32]);
    let identities = structure.leaves().into_iter().map(identity).collect();
    OldKey {
        epoch: KeyEpoch::Content(4),
        key_id: KeyId([3; 16]),
        policy: Policy::new(structure, identities).unwrap(),
        stage: KeyStage::Erasing,
        shares: Default::default(),
        reduced_fault_tolerance: None,
        other_splits: Vec::new(),
    }
}

#[test]
fn levels_and_returned_disks_agree_with_real_shares_for_every_subset() {
    let flat = (2..=7).flat_map(|n| (2..=n).map(move |threshold| gate(threshold, 0..n, &[])));
    let nested = [
        gate(3, 0..4, &[gate(1, 4..6, &[])]),
        gate(2, 0..1, &[gate(2, 1..4, &[]), gate(3, 4..7, &[])]),
        gate(2, 0..2, &[gate(2, 2..5, &[gate(1, 5..7, &[])])]),
    ];
    let secret = DataKey(Secret::take(&mut [9; 32]));
    let mut rng = rand_chacha::ChaCha20Rng::seed_from_u64(1);
    for mut key in flat.chain(nested).map(old_key) {
        let structure = key.policy.structure().clone();
        let shares = split(&structure, &secret, &mut rng).unwrap();
        let all = (1 << shares.len()) - 1;
        let sets: Vec<_> = (0..=all).map(set).collect();
        let combines = |set: &BTreeSet<CustodianId>| {
            let own = shares.iter().filter(|(c, _)| set.contains(c)).map(|(c, s)| (c.clone(), s));
            combine(&structure, &Vec::from_iter(own)).is_ok_and(|k| k.expose() == secret.expose())
        };
        let opens: Vec<bool> = sets.iter().map(combines).collect();
        for attested in 0..=all {
            let purged = |c: &CustodianId| (c.clone(), ShareStatus::Purged { at_ms: 1 });
            key.shares = sets[attested].iter().map(purged).collect();
            let left = all & !attested;
            assert_eq!(key.level() == DeletionLevel::Hidden, opens[left]);
            assert_eq!(key.level() == DeletionLevel::Purged, left == 0);
            for (mask, returned) in sets.iter().enumerate() {
                assert_eq!(key.opens_with(returned), opens[left | mask], "{key:?} {returned:?}");
            }
        }
    }
}

fn signing_key(n: u8) -> SigningKey {
    SigningKey::from_seed(&Secret::take(&mut [n; 32]))
}

/// Makes a proof under the policy 2 of 3, in which the home claims that all shares are purged.
fn proof(attesting: u8, change: impl Fn(&mut Attestation)) -> DeletionProof {
    proof_of(DeletionScope::Anyone, attesting, change)
}

fn proof_of(
    what: DeletionScope,
    attesting: u8,
    change: impl Fn(&mut Attestation),
) -> DeletionProof {
    let device = signing_key(99);
    let statement = deletion::Deletion {
        deployment: DEPLOYMENT,
        home: HomeId::new("ae").unwrap(),
        chat: CHAT,
        account: AccountId([5; 32]),
        device: device_id(&PublicKey(device.public())),
        what,
        messages: if what.ends_epochs() { Vec::new() } else { vec![7] },
        range: None,
        pending: false,
        objects: Vec::new(),
        epochs: if matches!(what, DeletionScope::Chat | DeletionScope::Own) {
            Vec::new()
        } else {
            vec![(4, u64::from(!what.ends_epochs()))]
        },
        old: None,
        at_ms: SIGNED_MS,
        nonce: Nonce([6; 16]),
        retry: false,
        restores: Default::default(),
    };
    let statement = statement.sign(&device).unwrap();
    let mut key = old_key(gate(2, 0..3, &[]));
    key.shares.extend((0..3).map(|n| (custodian(n), ShareStatus::Purged { at_ms: 0 })));
    let attest = |n| {
        let mut attestation = Attestation {
            earlier: Vec::new(),
            dealt_into: Vec::new(),
            custodian: custodian(n),
            chat: CHAT,
            epoch: key.epoch,
            key_id: key.key_id,
            policy: Some(key.policy.id()),
            entry: 8,
            time_ms: SIGNED_MS + u64::from(n),
            purged: false,
            remaining: RemainingKeys { first_epochs: Some(Vec::new()), ..Default::default() },
            signature: HexBytes([0; 64]),
        };
        change(&mut attestation);
        attestation.sign(&DEPLOYMENT, &signing_key(n))
    };
    DeletionProof {
        statement: (&statement).into(),
        home_signature: ReportSignature::default(),
        attestations: (0..attesting).map(attest).collect(),
        chat_attestations: Vec::new(),
        deletion: Deletion::new(&Mandate::read(&statement).unwrap(), SIGNED_MS)
            .with_keys(vec![key]),
    }
}

fn verify(proof: &DeletionProof) -> Result<Deletion, DeletionProofError> {
    verify_at(proof, 0)
}

fn verify_at(proof: &DeletionProof, now_ms: u64) -> Result<Deletion, DeletionProofError> {
    let proof: DeletionProof = serde_json::from_value(serde_json::json!(proof)).unwrap();
    proof.verify(&DEPLOYMENT, &log_keys(now_ms), &[old_key(gate(2, 0..3, &[])).policy])
}

fn log_keys(now_ms: u64) -> BTreeMap<CustodianId, CustodianKeys> {
    let keys = |n| {
        let key = quorate_core::types::PublicKey(signing_key(n).public());
        let period = KeyPeriod {
            custodian: custodian(n),
            number: 1,
            log_key: key,
            witness_key: key,
            identity_key: key,
            until_ms: 1,
            descriptor_revision: 1,
            charter_revision: 0,
        };
        (custodian(n), CustodianKeys { present: Some(period), retired: Vec::new() }.at(now_ms))
    };
    (0..5).map(keys).collect()
}

#[test]
fn attestations_under_retired_keys_prove_nothing() {
    let [before, after] = [0, 1].map(|now_ms| verify_at(&proof(3, |_| {}), now_ms).unwrap());
    assert_eq!([before.level, after.level], [DeletionLevel::Unreadable, DeletionLevel::Hidden]);
    assert!(after.ignored[0].reason.contains("retired"));
}

#[test]
fn the_level_follows_from_attestations_and_names_what_it_waits_for() {
    let one = verify(&proof(1, |_| {})).unwrap();
    assert_eq!(one.level, DeletionLevel::Hidden);
    assert_eq!(one.waits_for, ["c1, c2 (no answer yet)"]);
    let mut two = proof(2, |_| {});
    two.deletion.keys[0].shares.insert(custodian(2), ShareStatus::Frozen);
    let two = verify(&two).unwrap();
    assert_eq!(two.level, DeletionLevel::Unreadable);
    assert_eq!(
        two.waits_for,
        ["c2 (frozen)", "the wrapping and sealing keys of c0, c1 to be replaced"]
    );
    let all = verify(&proof(3, |a| a.purged = true)).unwrap();
    assert_eq!((all.level, all.waits_for.len()), (DeletionLevel::Purged, 0));
    assert_eq!(all.keys[0].unreadable_ms(), Some(SIGNED_MS + 1));
    let kept = Deletion { admins_until_ms: Some(1), ..all.clone() }.with_keys(all.keys);
    assert_eq!((kept.level, kept.waits_for.len()), (DeletionLevel::Hidden, 1));
}

#[test]
fn a_home_cannot_raise_the_level_with_other_attestations() {
    let level = |proof: &DeletionProof| verify(proof).map(|deletion| deletion.level);
    let hidden = Ok(DeletionLevel::Hidden);
    assert_eq!(level(&proof(3, |_| {})), Ok(DeletionLevel::Unreadable));
    assert_eq!(level(&proof(3, |a| a.policy = None)), hidden, "an invented key");
    assert_eq!(level(&proof(3, |a| a.time_ms -= 86_400_000)), hidden, "an earlier deletion");
    assert_eq!(level(&proof(3, |a| a.key_id = KeyId([0; 16]))), hidden);
    assert_eq!(level(&proof_of(DeletionScope::Own, 3, |_| {})), hidden, "it names no epoch");
    let unreported = proof(3, |a| a.earlier = vec![quorate_core::types::PolicyId([1; 32])]);
    assert_eq!(level(&unreported), hidden, "shares from before a move");
    assert_eq!(level(&proof(3, |a| a.chat = ChatId([0; 32]))), hidden);

    let mut other_epoch = proof(3, |a| a.epoch = KeyEpoch::Content(5));
    other_epoch.deletion.keys[0].epoch = KeyEpoch::Content(5);
    assert_eq!(level(&other_epoch), hidden);
    let mut repeated = proof(1, |_| {});
    repeated.attestations.extend_from_within(..);
    assert_eq!(level(&repeated), hidden);
    let mut forged = proof(3, |_| {});
    forged.attestations[1..].iter_mut().for_each(|a| a.purged = true);
    assert_eq!(level(&forged), hidden);
    forged.statement.payload = forged.statement.payload.replace("[7]", "[8]");
    assert_eq!(level(&forged), Err(DeletionProofError::Statement));

    // One custodian helps the home to claim a policy that it could block alone.
    let strict = old_key(gate(3, 0..3, &[])).policy;
    for (attesting, expected) in [(1, hidden), (2, Ok(DeletionLevel::Unreadable))] {
        let mut other_policy = proof(attesting, |a| a.policy = Some(strict.id()));
        other_policy.deletion.keys[0].policy = strict.clone();
        assert_eq!(level(&other_policy), expected);
    }
}

#[test]
fn a_proof_must_block_each_policy_that_the_key_moved_into() {
    use DeletionLevel::{Hidden, Unreadable};
    let new = old_key(gate(2, 1..4, &[])).policy;
    // The home reports the new policy, but claims that nobody holds a share under it.
    let level = |mut proof: DeletionProof| {
        let split = OtherSplit { policy: new.clone(), holders: set(0) };
        proof.deletion.keys[0].other_splits.push(split);
        verify(&proof).unwrap().level
    };
    let dealt = |attesting| proof(attesting, |a| a.dealt_into = vec![new.id()]);
    let moved = |attesting| proof(attesting, |a| a.policy = Some(new.id()));
    assert_eq!(level(proof(2, |_| {})), Unreadable, "the key was never dealt");
    assert_eq!([dealt(2), moved(2)].map(level), [Hidden; 2], "c2 and c3 can open it");
    assert_eq!([dealt(3), moved(3)].map(level), [Unreadable; 2]);
    let mut unreported = dealt(2);
    assert_eq!(verify(&unreported).unwrap().level, Hidden);
    unreported.attestations[0].dealt_into.clear();
    unreported.attestations[1].dealt_into.clear();
    assert_eq!(verify(&unreported).unwrap().level, Hidden);
}

#[test]
fn no_proof_claims_to_have_checked_former_custodians() {
    for what in [DeletionScope::Anyone, DeletionScope::Clear, DeletionScope::Chat] {
        let proof = proof_of(what, 3, |a| a.purged = true);
        let verified = verify(&proof).unwrap();
        assert_eq!(verified.level, DeletionLevel::Purged);
        assert!(verified.reported_by_home.last().unwrap().contains("before a move"), "{what:?}");
    }
}

fn key_made_at(at_ms: u64) -> KeyId {
    KeyId::generate(at_ms, &mut rand_chacha::ChaCha20Rng::seed_from_u64(1))
}

#[test]
fn a_proof_fails_while_custodians_hold_an_unreported_key_from_before_the_deletion() {
    use DeletionLevel::{Hidden, Unreadable};
    let holding = |made_ms, has_more, recorded_ms| {
        let mut proof = proof(3, |a| {
            (a.remaining.of_epoch, a.remaining.has_more) = (vec![key_made_at(made_ms)], has_more)
        });
        proof.deletion.recorded_ms = recorded_ms;
        verify(&proof).unwrap()
    };
    let false_proof = holding(SIGNED_MS - 1, false, SIGNED_MS);
    assert_eq!((false_proof.level, false_proof.ignored.len()), (Hidden, 3));
    assert!(false_proof.ignored[0].reason.contains("still holds key"));
    let honest = holding(SIGNED_MS, true, SIGNED_MS);
    assert_eq!((honest.level, honest.reported_by_home.len()), (Unreadable, 2));
    let device_ahead = holding(SIGNED_MS - 50_000, false, SIGNED_MS - 60_000);
    assert_eq!(device_ahead.level, Unreadable);
    assert_eq!(holding(SIGNED_MS - 600_000, false, 0).level, Hidden, "a backdated report");
    assert_eq!(verify(&proof(3, |a| a.remaining.has_more = true)).unwrap().level, Hidden);
}

#[test]
fn a_proof_of_a_whole_chat_fails_while_custodians_hold_another_epoch() {
    use DeletionLevel::{Hidden, Purged, Unreadable};
    use DeletionScope::{Chat, Clear};
    for (what, epochs, level, claims) in [
        (Chat, Some(vec![]), Purged, 1),
        (Chat, Some(vec![9]), Hidden, 0),
        (Chat, Some(vec![4]), Hidden, 0),
        (Chat, None, Purged, 2),
        (Clear, Some(vec![5, quorate_core::types::PROFILE_EPOCH]), Purged, 2),
        (Clear, Some(vec![4, 5]), Hidden, 0),
        (Clear, Some(vec![3, 4]), Hidden, 0),
        (Clear, Some(vec![3, 5]), Hidden, 0),
    ] {
        let proof =
            proof_of(what, 3, |a| (a.purged, a.remaining.first_epochs) = (true, epochs.clone()));
        let verified = verify(&proof).unwrap();
        assert_eq!(
            (verified.level, verified.reported_by_home.len()),
            (level, claims),
            "{epochs:?}"
        );
    }
    let unsearched =
        proof_of(Chat, 3, |a| (a.remaining.first_epochs, a.remaining.oldest_ms) = (None, Some(1)));
    assert_eq!(verify(&unsearched).unwrap().level, Hidden, "they still hold a key");
    let one_holds = proof_of(Chat, 3, |a| {
        a.purged = true;
        a.remaining.first_epochs = Some(Vec::from_iter((a.custodian == custodian(1)).then_some(9)));
    });
    let verified = verify(&one_holds).unwrap();
    assert!(verified.level == Unreadable && verified.waits_for[0].starts_with("c1 to attest"));
}

#[test]
fn a_home_cannot_prove_a_clear_whose_last_epoch_is_too_early() {
    use DeletionLevel::{Hidden, Unreadable};
    const EARLIEST_MS: u64 = SIGNED_MS - quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
    // The statement ends with epoch 4. Each custodian holds a key of epoch 5, made at its time.
    let judge = |made_ms: [u64; 3], first_epochs: Option<Vec<u32>>, attested_ms: u64| {
        let mut proof = proof_of(DeletionScope::Clear, 3, |a| {
            let n = (0..3).position(|n| custodian(n) == a.custodian).unwrap();
            a.remaining.first_epochs.clone_from(&first_epochs);
            (a.remaining.oldest_ms, a.time_ms) = (Some(made_ms[n]), attested_ms);
        });
        (proof.deletion.recorded_ms, proof.deletion.cleared_before_ms) = (0, Some(SIGNED_MS));
        let verified = verify(&proof).unwrap();
        (verified.level, verified.cleared_before_ms)
    };
    let (old, new) = (EARLIEST_MS - 1, SIGNED_MS + 1);
    for (made_ms, expected) in [
        ([old; 3], (Hidden, None)),
        ([old, old, new], (Hidden, None)),
        ([new; 3], (Unreadable, Some(SIGNED_MS))),
        ([old, new, new], (Unreadable, Some(SIGNED_MS))),
        ([old, EARLIEST_MS, new], (Unreadable, Some(EARLIEST_MS))),
    ] {
        assert_eq!(judge(made_ms, Some(vec![5]), new), expected, "{made_ms:?}");
        assert_eq!(judge(made_ms, None, new), expected, "too many keys to search: {made_ms:?}");
    }
    assert_eq!(judge([new; 3], None, EARLIEST_MS), (Unreadable, Some(EARLIEST_MS)));
}

#[test]
fn a_proof_about_unlisted_epochs_must_block_the_present_policy() {
    use DeletionLevel::{Hidden, Unreadable};
    for what in [DeletionScope::Clear, DeletionScope::Chat] {
        // The home reports a key of c0 to c2. The later history may be at c3 and c4.
        for (present, level) in [(2..5, Hidden), (1..4, Unreadable)] {
            let policies = [present, 0..3].map(|leaves| old_key(gate(2, leaves, &[])).policy);
            let proof = proof_of(what, 3, |_| {});
            let verified = proof.verify(&DEPLOYMENT, &log_keys(0), &policies).unwrap();
            assert_eq!(verified.level, level, "{what:?}");
            let is_dated = what == DeletionScope::Clear && level == Unreadable;
            assert_eq!(verified.cleared_before_ms.is_some(), is_dated);
        }
    }
}

#[test]
fn one_bad_attestation_is_left_out_and_named() {
    let other_policy = old_key(gate(2, 4..7, &[])).policy;
    let (known, unknown) = (other_policy.id(), quorate_core::types::PolicyId([1; 32]));
    let faults: [&dyn Fn(&mut Attestation); 7] = [
        &|a| a.chat = ChatId([0; 32]),
        &|a| a.epoch = KeyEpoch::Content(5),
        &|a| a.policy = Some(unknown),
        &|a| a.earlier = vec![unknown],
        &|a| a.dealt_into = vec![unknown],
        &|a| a.dealt_into = vec![known],
        &|a| a.remaining.of_epoch = vec![key_made_at(1)],
    ];
    let of_c1 = |fault: &&dyn Fn(&mut Attestation)| {
        proof(3, |a| {
            if a.custodian == custodian(1) {
                fault(a);
            }
        })
    };
    let mut unsigned = proof(3, |_| {});
    unsigned.attestations[1].purged = true;
    for (n, mut proof) in faults.iter().map(of_c1).chain([unsigned]).enumerate() {
        let split = OtherSplit { policy: other_policy.clone(), holders: set(0) };
        proof.deletion.keys[0].other_splits.push(split);
        let verified = verify(&proof).unwrap();
        let named = Vec::from_iter(verified.ignored.iter().map(|i| i.custodian.as_str()));
        assert_eq!((verified.level, named), (DeletionLevel::Unreadable, vec!["c1"]), "{n}");
    }
}

#[test]
fn an_old_key_in_a_further_epoch_is_shown_as_the_homes_claim() {
    let mut both = proof(3, |_| {});
    let former = proof(3, |a| {
        (a.epoch, a.key_id, a.remaining.of_epoch) =
            (KeyEpoch::Content(3), KeyId([4; 16]), vec![key_made_at(1)])
    });
    let key = OldKey {
        epoch: KeyEpoch::Content(3),
        key_id: KeyId([4; 16]),
        ..former.deletion.keys[0].clone()
    };
    both.deletion.keys.push(key);
    both.attestations.extend(former.attestations);
    let verified = verify(&both).unwrap();
    assert_eq!((verified.level, verified.ignored.len()), (DeletionLevel::Unreadable, 0));
    assert!(verified.reported_by_home[1].starts_with("the key of epoch 3"));
}

#[test]
fn attestations_and_keys_from_its_pending_day_do_not_prove_a_deletion() {
    const DAY_MS: u64 = deletion::pending::PENDING_MS;
    for (attested_ms, made_ms, level) in [
        (DAY_MS / 2, DAY_MS, DeletionLevel::Hidden),
        (DAY_MS, DAY_MS / 2, DeletionLevel::Hidden),
        (DAY_MS, DAY_MS, DeletionLevel::Unreadable),
    ] {
        let mut proof = proof(3, |a| {
            a.time_ms += attested_ms;
            a.remaining.of_epoch = vec![key_made_at(SIGNED_MS + made_ms)];
        });
        let at_once = Mandate::read(&(&proof.statement).into()).unwrap().deletion().clone();
        let pending = deletion::Deletion { pending: true, ..at_once };
        proof.statement = (&pending.sign(&signing_key(99)).unwrap()).into();
        assert_eq!(verify(&proof).unwrap().level, level);
    }
}

#[test]
fn a_verified_deletion_keeps_what_the_home_reports_as_not_covered() {
    let mut proof = proof(3, |_| {});
    proof.deletion.not_covered = vec!["annotations".to_owned()];
    assert_eq!(verify(&proof).unwrap().not_covered, ["annotations"]);
}

/// Makes attestations that these custodians hold no key of the chat, just after the statement.
fn chat_attestations(
    custodians: std::ops::Range<u8>,
    change: impl Fn(&mut ChatAttestation),
) -> Vec<ChatAttestation> {
    let attest = |n| {
        let mut attestation = ChatAttestation {
            custodian: custodian(n),
            home: HomeId::new("ae").unwrap(),
            chat: CHAT,
            time_ms: SIGNED_MS + 1,
            first_epochs: Some(Vec::new()),
            oldest_ms: None,
            signature: HexBytes([0; 64]),
        };
        change(&mut attestation);
        attestation.sign(&DEPLOYMENT, &signing_key(n))
    };
    custodians.map(attest).collect()
}

/// Makes a proof whose key a timer has destroyed an hour before the statement.
fn expired(what: DeletionScope, chat_attestations: Vec<ChatAttestation>) -> DeletionProof {
    DeletionProof { chat_attestations, ..proof_of(what, 3, |a| a.time_ms -= 3_600_000) }
}

#[test]
fn attestations_of_the_chat_prove_its_end_after_a_timer_has_destroyed_its_keys() {
    use DeletionLevel::{Hidden, Unreadable};
    for what in [DeletionScope::Clear, DeletionScope::Chat] {
        for (attesting, level) in [(0, Hidden), (1, Hidden), (2, Unreadable)] {
            let mut proof = expired(what, chat_attestations(0..attesting, |_| {}));
            let verified = verify(&proof).unwrap();
            assert_eq!(verified.level, level, "{what:?}");
            let is_dated = what == DeletionScope::Clear && level == Unreadable;
            assert_eq!(verified.cleared_before_ms, is_dated.then_some(SIGNED_MS));
            proof.deletion.keys.clear();
            proof.attestations.clear();
            assert_eq!(verify(&proof).unwrap().level, level, "the home has forgotten the keys");
        }
    }
}

#[test]
fn forged_or_replayed_attestations_of_the_chat_prove_nothing() {
    use DeletionScope::{Anyone, Chat, Clear};
    let faults: [&dyn Fn(&mut ChatAttestation); 6] = [
        &|a| a.chat = ChatId([0; 32]),
        &|a| a.home = HomeId::new("us").unwrap(),
        &|a| a.time_ms -= 3_600_000,
        &|a| a.custodian = custodian(0),
        &|a| a.first_epochs = Some(vec![4]),
        &|a| (a.first_epochs, a.oldest_ms) = (Some(vec![5]), Some(SIGNED_MS - 3_600_000)),
    ];
    let is_hidden = |proof: &DeletionProof| verify(proof).unwrap().level == DeletionLevel::Hidden;
    for what in [Clear, Chat] {
        for (n, fault) in faults.iter().enumerate() {
            assert!(is_hidden(&expired(what, chat_attestations(0..3, fault))), "{what:?} {n}");
        }
        let mut forged = expired(what, chat_attestations(0..3, |a| a.oldest_ms = Some(1)));
        forged.chat_attestations.iter_mut().for_each(|a| a.oldest_ms = None);
        assert!(is_hidden(&forged));
        let mut unattested = expired(what, chat_attestations(0..3, |_| {}));
        unattested.attestations.truncate(1);
        assert!(is_hidden(&unattested), "a reported key still needs its own attestations");
    }
    assert!(is_hidden(&expired(Anyone, chat_attestations(0..3, |_| {}))));
}

#[test]
fn custodians_that_joined_later_complete_the_proof_of_a_whole_chat() {
    use DeletionLevel::{Hidden, Unreadable};
    let policies = [2..5, 0..3].map(|leaves| old_key(gate(2, leaves, &[])).policy);
    let level =
        |proof: &DeletionProof| proof.verify(&DEPLOYMENT, &log_keys(0), &policies).unwrap().level;
    for what in [DeletionScope::Clear, DeletionScope::Chat] {
        let mut proof = proof_of(what, 3, |_| {});
        assert_eq!(level(&proof), Hidden);
        proof.chat_attestations = chat_attestations(3..5, |_| {});
        assert_eq!(level(&proof), Unreadable);
        proof.deletion.keys.clear();
        proof.attestations.clear();
        assert_eq!(level(&proof), Hidden, "the former custodians may hold every key");
    }
}

/// Returns a deletion of device 99, which the first `confirming` custodians confirm.
fn unfinished(confirming: u8, change: impl Fn(&mut deletion::Deletion)) -> UnfinishedDeletion {
    let hiding = proof_of(DeletionScope::Own, 0, |_| {}).statement;
    let mut d = Mandate::read(&(&hiding).into()).unwrap().deletion().clone();
    change(&mut d);
    let statement = d.sign(&signing_key(99)).unwrap();
    let about = (d.chat, StatementHash(statement.hash()));
    let confirm =
        |n| DeletionConfirmation::sign((&DEPLOYMENT, custodian(n)), about, &signing_key(n));
    let confirmations = (0..confirming).map(confirm).collect();
    UnfinishedDeletion { statement: (&statement).into(), confirmations }
}

/// Whether `device` would finish it, when the custodians' keys are as at `keys_ms`.
fn justifies(deletion: &UnfinishedDeletion, device: u8, keys_ms: u64) -> bool {
    let by = DeletionFinisher {
        deployment: &DEPLOYMENT,
        home: &HomeId::new("ae").unwrap(),
        chat: CHAT,
        device: device_id(&PublicKey(signing_key(device).public())),
        now_ms: SIGNED_MS,
        log_keys: &log_keys(keys_ms),
        policies: &[old_key(gate(2, 0..3, &[])).policy],
        lost: &BTreeSet::new(),
    };
    deletion.verify(&by).is_some()
}

#[test]
fn only_a_blocking_set_or_the_own_signature_justifies_a_rekey() {
    let by_others = [0, 1, 2].map(|confirming| justifies(&unfinished(confirming, |_| {}), 98, 0));
    assert_eq!(by_others, [false, false, true]);
    assert!(justifies(&unfinished(0, |_| {}), 99, 0));
    assert!(!justifies(&unfinished(3, |_| {}), 98, 1), "their keys are retired");

    let own = device_id(&PublicKey(signing_key(98).public()));
    assert!(!justifies(&unfinished(0, |d| d.device = own), 98, 0), "it only names this device");
    let mut repeated = unfinished(1, |_| {});
    repeated.confirmations.extend_from_within(..);
    assert!(!justifies(&repeated, 98, 0));
    repeated.confirmations[1].custodian = custodian(1);
    assert!(!justifies(&repeated, 98, 0), "one custodian signs for another");

    let mut replayed = unfinished(0, |d| d.nonce = Nonce([7; 16]));
    replayed.confirmations = unfinished(3, |_| {}).confirmations;
    assert!(!justifies(&replayed, 98, 0), "they confirm another deletion");
    let id = Mandate::read(&(&replayed.statement).into()).unwrap().id();
    replayed.confirmations.iter_mut().for_each(|c| c.deletion = id);
    assert!(!justifies(&replayed, 98, 0), "they were changed");
}

#[test]
fn no_signature_makes_another_statement_justify_a_rekey() {
    let changes: [&dyn Fn(&mut deletion::Deletion); 6] = [
        &|d| d.chat = ChatId([0; 32]),
        &|d| d.home = HomeId::new("us").unwrap(),
        &|d| d.at_ms -= deletion::ERASURE_LIFE_MS,
        &|d| d.at_ms += 3_600_000,
        &|d| (d.what, d.messages, d.epochs) = (DeletionScope::Rekey, Vec::new(), vec![(4, 1)]),
        &|d| (d.what, d.pending, d.epochs) = (DeletionScope::Anyone, true, vec![(4, 1)]),
    ];
    for (n, change) in changes.iter().enumerate() {
        let deletion = unfinished(3, change);
        assert!(!justifies(&deletion, 98, 0) && !justifies(&deletion, 99, 0), "{n}");
    }
    assert!(justifies(&unfinished(3, |d| d.at_ms -= deletion::ERASURE_LIFE_MS - 1), 98, 0));
}
