//! A compromised home presents forged, widened, replayed and expired mandates.

use super::taken::{Dealt, Hostile, Person, WAIT, draw, home, now_ms, public, signing_key};
use super::{OLD, Scene};
use crate::world::{World, eventually, topology};
use quorate_authz::deletion::{
    Deletion, DeletionScope, ERASURE_LIFE_MS, MANDATE_RELEASES_MAX, MandateRefusal,
};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{AccountId, ChatId, HomeId, KeyId, Nonce, RequestId, Share};
use quorate_protocol::backup::{DeletionCursor, InventoryRequest};
use quorate_protocol::peer::*;

type ReleaseResult = Result<Share, Refusal>;

struct Hand<'a> {
    h: &'a Hostile<'a>,
    at: &'a Dealt,
    chat: ChatId,
}

/// Deletes message 1, in epoch 0.
pub(super) fn deletion_by(h: &Hostile<'_>, who: &Person, chat: ChatId) -> Deletion {
    Deletion {
        deployment: h.deployment,
        home: home(),
        chat,
        account: who.account,
        device: device_id(&public(&who.device)),
        range: None,
        pending: false,
        objects: Vec::new(),
        what: DeletionScope::Own,
        messages: vec![1],
        epochs: vec![(0, 1)],
        old: None,
        at_ms: now_ms(),
        nonce: Nonce(draw()),
        retry: false,
        restores: Default::default(),
    }
}

impl Hand<'_> {
    fn of(&self, who: &Person) -> Deletion {
        deletion_by(self.h, who, self.chat)
    }

    fn request(&self, s: &Envelope, lease: &RecipientKey, key_id: KeyId) -> MandateReleaseRequest {
        MandateReleaseRequest {
            request: RequestId(draw()),
            home: home(),
            node: 1,
            deployment: self.h.deployment,
            lease_key: lease.public(),
            statement: s.clone(),
            keys: vec![KeyRef { chat: self.chat, key_id }],
        }
    }

    fn send(&self, r: &MandateReleaseRequest, lease: &RecipientKey) -> ReleaseResult {
        let request = CustodianRequest::MandateRelease(r.clone());
        let authority = r.statement.hash();
        self.at.answered(self.h, lease, &request, authority, r.keys[0])
    }

    /// Requests a release with a fresh lease key and request id.
    fn ask(&self, s: &Envelope, key_id: KeyId) -> ReleaseResult {
        let lease = RecipientKey::generate(&mut rand::rng());
        self.send(&self.request(s, &lease, key_id), &lease)
    }
}

pub(super) fn attack(scene: &Scene<'_>) {
    let &Scene { ref h, ref ch, ref alice, ref mallory, chat, first, second, .. } = scene;
    use MandateRefusal as M;
    let hand = Hand { h, at: ch, chat };
    let good = || hand.of(alice).sign(&alice.device).unwrap();
    let with = |change: fn(&mut Deletion)| {
        let mut d = hand.of(alice);
        change(&mut d);
        d.sign(&alice.device).unwrap()
    };
    // Control: a deletion signed by alice's device works without a grant.
    let opened = hand.ask(&good(), first).unwrap();
    assert_eq!(opened.expose(), super::share(&first).expose());

    let old = scene.store_old_key();
    hand.ask(&with(|d| (d.epochs, d.old) = (vec![(2, 1)], Some(OLD))), old).unwrap();

    let by = |who: AccountId, key: &SigningKey| {
        let d = Deletion { account: who, device: device_id(&public(key)), ..hand.of(alice) };
        d.sign(key).unwrap()
    };
    let stretched = {
        let mut s = good();
        s.payload = s.payload.replace("\"epochs\":[[0,1]]", "\"epochs\":[[0,1],[1,1]]");
        s
    };
    let both = {
        // The home adds a signature of its own under alice's.
        let mut s = good();
        let label = quorate_core::crypto::labels::SIGN_DELETION;
        s.add(label, &h.deployment, &signing_key());
        s
    };
    let mut bent = good();
    bent.payload = bent.payload.replace("\"messages\":[1]", "\"messages\":[0]");
    let stranger = signing_key();
    let forged = hand.of(alice).sign(&mallory.device).unwrap();
    let table = [
        ("not of the form", bent, first, M::Form),
        ("forged", forged, first, M::Signature),
        ("stretched", stretched, second, M::Signature),
        ("signed by two", both, first, M::Signature),
        ("another epoch's", good(), second, M::EpochNotNamed),
        ("no dates", with(|d| d.epochs = vec![(2, 1)]), old, M::DateNotNamed),
        ("another chat's", with(|d| d.chat = ChatId([3; 32])), first, M::ChatNotNamed),
        ("another home's", with(|d| d.home = HomeId::new("zz").unwrap()), first, M::OtherHome),
        ("expired", with(|d| d.at_ms -= ERASURE_LIFE_MS), first, M::HorizonOver),
        ("tomorrow's", with(|d| d.at_ms += 86_400_000), first, M::NotYetValid),
        ("somebody else's", by(mallory.account, &mallory.device), first, M::NotMember),
        ("an invented device's", by(alice.account, &stranger), first, M::DeviceUnknown),
    ];
    for (what, statement, key, why) in &table {
        let answer = hand.ask(statement, *key).map(|_| ());
        assert_eq!(answer, Err(Refusal::Mandate(*why)), "{what}");
    }
    // A grant is not a mandate. An empty statement is refused before it is proposed.
    let none = Envelope { payload: String::new(), signatures: Vec::new() };
    let lease = RecipientKey::generate(&mut rand::rng());
    let nothing = CustodianRequest::MandateRelease(hand.request(&none, &lease, first));
    let reply = h.ask("ch", &nothing);
    assert!(matches!(reply, CustodianReply::Invalid { .. }), "{reply:?}");

    replayed(&hand, &good(), first);
    let seen = super::counted(h.world, "ch");
    for (what, _, _, why) in &table {
        let reason = format!("mandate_{}", why.code());
        assert!(seen.contains(&reason), "{what}: {reason} in {seen:?}");
    }
}

/// Replays a mandate with the same lease key, then repeatedly with fresh ones.
fn replayed(hand: &Hand<'_>, statement: &Envelope, key: KeyId) {
    let lease = RecipientKey::generate(&mut rand::rng());
    let request = hand.request(statement, &lease, key);
    hand.send(&request, &lease).unwrap();
    let used = Err(Refusal::Mandate(MandateRefusal::LeaseKeyUsed));
    assert_eq!(hand.send(&request, &lease).map(|_| ()), used);
    let other = hand.request(statement, &lease, key);
    assert_eq!(hand.send(&other, &lease).map(|_| ()), used);
    for _ in 1..MANDATE_RELEASES_MAX {
        hand.ask(statement, key).unwrap();
    }
    let spent = Err(Refusal::Mandate(MandateRefusal::ReleasesSpent));
    assert_eq!(hand.ask(statement, key).map(|_| ()), spent);
}

#[test]
#[ignore = "slow"]
fn a_node_key_gets_nothing_for_a_finished_deletion() {
    let Some(world) = World::simulated(&topology(1, [1, 1, 1], "")) else { return };
    let id = world.chat("Tea");
    world.send(&id, &["stays".into(), "goes".into()]);
    world.quorate_ok(&["message", "delete", &id, "2", "--now", "--wait", "unreadable"]);

    let (h, chat) = (Hostile::new(&world), id.parse().unwrap());
    let after = DeletionCursor { at_ms: 0, hash: Default::default() };
    let statement = eventually(WAIT, || {
        let kept = crate::simulated::custodian_state("ch", |kv| {
            quorate_custody::kept_deletions(kv, &home(), &chat, after)
        });
        kept.unwrap().pop().ok_or_else(|| anyhow::anyhow!("it has none"))
    });
    let reply = h.ask("ch", &CustodianRequest::KeptDeletions { chat, after });
    assert!(matches!(reply, CustodianReply::Invalid { .. }), "{reply:?}");

    let all = InventoryRequest { chat, keys: Vec::new(), since_ms: 0, from_statement: u64::MAX };
    let CustodianReply::Inventory(found) = h.ask("ch", &CustodianRequest::Inventory(all)) else {
        panic!("no inventory")
    };
    let (_, successor) = found.recent.into_iter().filter(|(epoch, _)| *epoch == 0).max().unwrap();
    let hand = Hand { h: &h, at: &Dealt::meet(&h, "ch"), chat };
    let answer = hand.ask(&statement.unwrap(), successor).map(drop);
    assert_eq!(answer, Err(Refusal::Mandate(MandateRefusal::KeyTooNew)));
}
