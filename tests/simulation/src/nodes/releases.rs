//! Sends the shares of committed releases and records their permission.

use crate::actors::accounts::{Accounts, window};
use crate::checks::facts::{Fact, ObservedGrant, ObservedMandate};
use crate::nodes::custodian::Lie;
use crate::world::{DEPLOYMENT, World, home};
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_authz::grant::Grant;
use quorate_core::crypto::labels::SIGN_DELETION;
use quorate_core::crypto::seal::{
    RecipientPublic, ReleaseBinding, Sender, ShareBinding, release_info,
};
use quorate_core::types::kv::Position;
use quorate_core::types::{KeyId, OrderId, RequestId, Share};
use quorate_custody::*;
use quorate_home::read;
use quorate_log::{Entry, KeyOutcome, entry_bytes};
use quorate_protocol::peer::*;
use rand_chacha::ChaCha20Rng;

/// A request for shares under any kind of permission.
pub struct ShareRequest {
    pub request: RequestId,
    pub lease_key: RecipientPublic,
    pub keys: Vec<KeyRef>,
    pub under: Permission,
}

pub enum Permission {
    Grant(String),
    Order(OrderId),
    Mandate(Box<Envelope>),
}

impl World {
    /// Sends the shares of a committed release and records the facts.
    pub fn release(
        &mut self,
        number: usize,
        leader: u64,
        call: u64,
        request: &ShareRequest,
        at: Position,
        reply: &[u8],
    ) {
        let (c, rng) = (&mut self.custodians[number], &mut self.rng);
        let done = committed(at, reply).expect("replies decode").remove(0);
        let granted = done.granted().expect("a release is answered as one");
        for (key, result) in request.keys.iter().zip(&granted.value().results) {
            if let Err(why) = result {
                let custodian = &c.place.custodian;
                let said = format!("{custodian} refuses {}: {why:?}", key.key_id);
                self.recorder.did(said);
            }
        }
        let hash = request.lease_key.hash();
        if !c.senders.contains_key(&hash) {
            let sender =
                LeaseSender::new(&c.place, &request.lease_key, rng).expect("the key was validated");
            c.senders.insert(hash, sender);
        }
        let mut answer =
            finish_release(&c.place, &c.vault, &granted, &c.senders[&hash], &c.log_key, rng);
        let mut lie = false;
        if c.lie == Some(Lie::FalseShares)
            && answer.shares.iter().any(|s| matches!(s, ShareResult::Share { .. }))
        {
            lie = true;
            falsify(&c.place, request, &granted, &mut answer, rng);
        }
        let entry =
            entry_bytes(c.cluster.kv(), answer.receipt.entry).expect("memory does not fail");
        let entry = entry.and_then(|json| Entry::from_json(&json).ok());
        let recorded = |key: &KeyId| {
            entry.as_ref().is_some_and(|e| {
                let line =
                    e.keys.iter().any(|l| l.key == *key && l.outcome == KeyOutcome::Released);
                line && e.request == Some(request.request)
            })
        };
        for (key, share) in request.keys.iter().zip(&answer.shares) {
            if matches!(share, ShareResult::Share { .. }) {
                let custodian = c.place.custodian.clone();
                let recorded = recorded(&key.key_id);
                let number = answer.receipt.entry;
                self.recorder.fact(Fact::Left {
                    custodian: custodian.clone(),
                    key: *key,
                    entry: number,
                    recorded,
                });
                let shard = &self.shards[usize::from(key.chat.0[0]) % self.shards.len()];
                let dealt = read::epoch_of(shard.kv(), key).expect("memory does not fail");
                if let (Some(entry), Some((epoch, _))) = (&entry, dealt) {
                    let (key, entry, time_ms) = (*key, number, entry.time_ms);
                    self.recorder.fact(match &request.under {
                        Permission::Grant(grant) => Fact::Granted {
                            custodian,
                            key,
                            epoch,
                            entry,
                            time_ms,
                            request: request.request,
                            shown: shown(&self.accounts, grant, &key),
                        },
                        Permission::Order(order) => {
                            Fact::Disclosed { custodian, key, epoch, entry, time_ms, order: *order }
                        }
                        Permission::Mandate(statement) => Fact::Rewritten {
                            custodian,
                            key,
                            epoch,
                            entry,
                            time_ms,
                            lease_key: request.lease_key.hash(),
                            mandated: mandated(&self.accounts, statement),
                        },
                    });
                }
            }
        }
        self.answer(number, leader, call, CustodianReply::Release(answer), lie);
    }
}

/// Reads a deletion statement independently of the custodian.
fn mandated(accounts: &Accounts, statement: &Envelope) -> Option<ObservedMandate> {
    let mandate = Mandate::read(statement).ok()?;
    let d = mandate.deletion();
    let ours = d.home == home() && d.deployment == DEPLOYMENT;
    let signers = statement.signers(SIGN_DELETION, &DEPLOYMENT).ok();
    let public = accounts.public_of(&d.device);
    Some(ObservedMandate {
        hash: statement.hash(),
        account: d.account,
        device: d.device,
        signed: ours && public.is_some_and(|p| signers.is_some_and(|s| s.contains(&p))),
        at_ms: d.at_ms,
        chat: d.chat,
        epochs: d.epochs.iter().copied().collect(),
        of_anyone: d.what == DeletionScope::Anyone,
    })
}

/// Reads a grant independently of the custodian.
fn shown(accounts: &Accounts, grant: &str, key: &KeyRef) -> Option<ObservedGrant> {
    let grant = Grant::parse(grant).ok()?;
    let claims = grant.claims();
    let ours = claims.home == home() && claims.deployment == DEPLOYMENT;
    let public = accounts.public_of(grant.device());
    let (from_ms, until_ms) = window(claims);
    let range = claims.chats.iter().find(|c| c.chat == key.chat);
    Some(ObservedGrant {
        hash: grant.hash().0,
        account: claims.account,
        device: *grant.device(),
        signed: ours && public.is_some_and(|public| grant.verify(&public).is_ok()),
        from_ms,
        until_ms,
        range: range.map(|r| (r.from, r.to)),
        ceiling: claims.ceiling,
    })
}

/// Replaces the shares with random ones that are correctly sealed.
fn falsify(
    place: &Place,
    request: &ShareRequest,
    granted: &Committed<ReleaseGranted>,
    answer: &mut ReleaseReply,
    rng: &mut ChaCha20Rng,
) {
    let info = release_info(&place.deployment, &place.custodian);
    let (sender, encapsulated) =
        Sender::new(&request.lease_key, &info, rng).expect("the key was validated");
    let g = granted.value();
    let context = ReleaseBinding { authority: g.authority, node: g.node, lease_key: g.lease_key };
    answer.encapsulated = encapsulated;
    for (result, share) in g.results.iter().zip(&mut answer.shares) {
        if let Ok(granted) = result {
            let binding = ShareBinding {
                deployment: place.deployment,
                custodian: place.custodian.clone(),
                chat: granted.chat,
                key_id: granted.key_id,
                policy: granted.policy,
            };
            let sealed = sender.seal(&binding, Some(&context), [7; 24], &Share::generate(rng));
            *share = ShareResult::Share { sealed };
        }
    }
}
