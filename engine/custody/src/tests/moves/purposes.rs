//! A home cannot change a key's purpose or terms: not by storing, moving or repairing its shares.

use super::*;
use quorate_core::crypto::seal::{Receiver, ReleaseBinding, Sender, StoreBinding, release_info};
use quorate_core::types::KeyEpoch::{Admin, Content};

impl Scene {
    fn claim(&mut self, epoch: KeyEpoch) {
        self.batch.keys.iter_mut().for_each(|key| key.epoch = epoch);
    }
}

impl Member {
    /// Asserts that only an admin gets key 1 here, and that it opens only as an admin key.
    fn assert_admin_key(&mut self, policy: &Policy, generation: Generation) {
        let refused = self.bench.effect(release(1, vec![key_ref(1, 1)]));
        assert_eq!(results(&refused), [Err(Refusal::Grant(GrantRefusal::ActionNotGranted))]);

        self.bench.kv.0.insert(said_member(&chat(1)), b"admin".to_vec());
        let lease_key = RecipientKey::generate(&mut self.bench.rng);
        let Command::Release(asked) = release(2, vec![key_ref(1, 1)]) else { unreachable!() };
        let asked = Command::Release(Release { lease_key: lease_key.public().hash(), ..asked });
        let granted = self.bench.propose(vec![asked]).remove(0).granted().unwrap();
        let (place, rng) = (&self.place, &mut self.bench.rng);
        let lease = LeaseSender::new(place, &lease_key.public(), rng).unwrap();
        let mut reply = finish_release(place, &self.keys, &granted, &lease, &self.log_key, rng);

        let info = release_info(&DEPLOYMENT, &place.custodian);
        let receiver = Receiver::new(&lease_key, &reply.encapsulated, &info).unwrap();
        let ReleaseGranted { authority, node, lease_key, .. } = *granted.value();
        let (context, share) =
            (ReleaseBinding { authority, node, lease_key }, reply.shares.remove(0));
        let opens = |purpose| {
            let binding = place.binding(chat(1), key(1), purpose, policy.id());
            receiver.open(&binding, &context, share.sealed(generation).unwrap()).is_ok()
        };
        assert_eq!((opens(KeyPurpose::Admin), opens(KeyPurpose::Content)), (true, false));
    }
}

#[test]
fn a_share_is_stored_only_under_the_purpose_epoch_and_terms_that_it_was_sealed_for() {
    let Member { place, keys, bench: Bench { mut rng, .. }, .. } = Member::new('a');
    let (sender, encapsulated) = Sender::new(&keys.1.public(), b"", &mut rng).unwrap();
    let receiver = Receiver::new(&keys.1, &encapsulated, b"").unwrap();
    let (share, policy) = (Share::generate(&mut rng), any(3, OLD).id());
    let binding = place.binding(chat(1), key(1), KeyPurpose::Admin, policy);
    let terms = KeyTerms { date_ms: Some(T0 - RECENT_MS), round: 2, pending_round: 2 };
    let bound = StoreBinding { epoch: Admin(EPOCH), terms, expires_ms: Some(T0 + 1) };
    for claimed in [
        bound,
        StoreBinding { epoch: Content(EPOCH), ..bound },
        StoreBinding { epoch: Admin(PROFILE_EPOCH), ..bound },
        StoreBinding { terms: KeyTerms { date_ms: Some(T0), ..terms }, ..bound },
        StoreBinding { terms: KeyTerms { date_ms: None, ..terms }, ..bound },
        StoreBinding { terms: KeyTerms { round: 1, ..terms }, ..bound },
        StoreBinding { terms: KeyTerms { pending_round: 1, ..terms }, ..bound },
        StoreBinding { expires_ms: None, ..bound },
    ] {
        let StoreBinding { epoch, terms, expires_ms } = claimed;
        let refusal = (claimed != bound).then_some(StoreOutcome::BadShare);
        let item = SealedItem {
            chat: chat(1),
            epoch,
            key_id: key(1),
            policy,
            commitment: commitment(&key(1), &place.custodian, &share),
            origin: [0; 16],
            sealed: sender.seal(&binding, &bound, [1; 24], &share),
            terms,
            expires_ms,
            exemption: None,
        };
        let session = SealSession {
            id: SessionId([1; 16]),
            custodian: place.custodian.clone(),
            version: 1,
            expires_ms: T0 + HOUR,
            encapsulated: encapsulated.clone(),
        };
        let request =
            StoreRequest { home: home("ae"), deployment: DEPLOYMENT, session, items: vec![item] };
        let prepared = prepare_store(&place, CA, &receiver, (1, &keys.0), &request, &mut rng);
        assert_eq!(prepared.early_outcomes(), refusal.map(|outcome| vec![outcome]));
    }
}

#[test]
fn storing_a_share_again_does_not_change_its_purpose() {
    let mut s = Scene::with_keys_of(Admin(EPOCH), OLD, None);
    let disguised = MovedKey { epoch: Content(EPOCH), ..s.batch.keys[0] };
    let a = s.at('a');
    assert_eq!(a.bench.last_entry().keys[0].epoch, Some(Admin(EPOCH)));
    let item = a.item(&disguised, &a.share(1, 0).unwrap());
    a.bench.effect(store(1, vec![item]));
    assert_eq!(a.bench.last_entry().keys[0].outcome, quorate_log::KeyOutcome::Conflict);
    a.assert_admin_key(&any(3, OLD), 0);
}

#[test]
fn a_share_whose_row_names_another_purpose_does_not_unwrap() {
    let mut s = Scene::with_keys_of(Admin(EPOCH), OLD, None);
    let a = s.at('a');
    let rewrapped = |epoch| {
        let rows = [(key(1), ShareRow { epoch, ..a.rows(1).remove(0) })];
        rewrap_shares(&a.place, &a.keys, 2, &rows, &mut a.bench.rng.clone()).0.len()
    };
    assert_eq!((rewrapped(Admin(EPOCH)), rewrapped(Content(EPOCH))), (1, 0));
}

#[test]
fn a_move_keeps_the_purpose() {
    let mut s = Scene::with_keys_of(Admin(EPOCH), OLD, None);
    s.approve();
    let checked = s.checked(OLD, NEW);
    s.claim(Content(EPOCH));
    assert_eq!(s.deal("a"), refused_keys(&[1, 2], KeyRefusal::Conflict));
    // The new custodian has no row to compare with, but the dealers have signed the batch.
    assert!(matches!(s.check("x", &checked.0), Err(MoveRefusal::Unproven(_))));
    assert!(matches!(s.store("x", &checked), Err(MoveRefusal::Unproven(_))));

    s.claim(Admin(EPOCH));
    s.store(NEW, &checked).unwrap();
    assert_eq!(s.at('x').bench.last_entry().keys[0].epoch, Some(Admin(EPOCH)));
    "ax".chars().for_each(|name| s.at(name).assert_admin_key(&any(3, NEW), 1));
}

#[test]
fn a_repair_keeps_the_purpose() {
    let mut s = Scene::with_keys_of(Admin(EPOCH), "abc", None);
    (s.batch.to, s.batch.generation) = (s.batch.from.clone(), 0);
    let dealt = s.deal_for_repair();
    let parts = s.parts_for(&s.sealing_key('d'), &dealt).unwrap();
    s.claim(Content(EPOCH));
    let disguised = Delivery { batch: s.batch.clone(), ..parts.clone() };
    assert!(matches!(s.store_repair('d', disguised), Err(MoveRefusal::Unproven(_))));

    s.claim(Admin(EPOCH));
    assert_eq!(s.store_repair('d', parts), Ok(ReshareReply::Repaired(())));
    s.at('d').assert_admin_key(&any(3, OLD), 0);
}

#[test]
fn no_key_moves_into_an_epoch_that_a_deletion_cannot_name() {
    let mut s = Scene::new();
    for purpose in [KeyEpoch::Content, KeyEpoch::Admin] {
        s.batch.keys[0].epoch = purpose(quorate_core::types::EPOCHS_MAX - 1);
        assert!(check_batch(&s.batch).is_ok());
        s.batch.keys[0].epoch = purpose(quorate_core::types::EPOCHS_MAX);
        assert!(matches!(check_batch(&s.batch), Err(MoveRefusal::Invalid(_))));
    }
}

#[test]
fn no_move_or_repair_changes_a_keys_terms() {
    let terms = KeyTerms::first(Some(T0));
    for claimed in [KeyTerms::first(Some(T0 + 1)), KeyTerms { round: 0, ..terms }] {
        let mut s = Scene::with_keys_of(Content(EPOCH), OLD, None);
        s.approve();
        let checked = s.checked(OLD, NEW);
        s.batch.keys[0].terms = claimed;
        assert_eq!(s.deal("a"), refused_keys(&[1], KeyRefusal::Conflict));
        assert!(matches!(s.store("x", &checked), Err(MoveRefusal::Unproven(_))));
        s.batch.keys[0].terms = terms;
        s.store(NEW, &checked).unwrap();
        assert_eq!(s.at('x').bench.last_entry().keys[0].terms, Some(terms));
        assert_eq!(s.at('x').rows(1)[0].terms, terms);

        let mut s = Scene::with_keys_of(Content(EPOCH), "abc", None);
        (s.batch.to, s.batch.generation) = (s.batch.from.clone(), 0);
        let dealt = s.deal_for_repair();
        let mut parts = s.parts_for(&s.sealing_key('d'), &dealt).unwrap();
        s.batch.keys[0].terms = claimed;
        parts.batch = s.batch.clone();
        assert!(matches!(s.store_repair('d', parts), Err(MoveRefusal::Unproven(_))));
    }
}
