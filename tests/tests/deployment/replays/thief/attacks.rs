//! The attacks of a thief who has found a node's certificate or key.

use super::loot::Loot;
use crate::hostile_home::taken::{Dealt, Hostile, WAIT, draw, home, now_ms, signing_key, trust_of};
use crate::replays::sweep::peer_services;
use crate::world::{CUSTODIANS, World};
use quorate_cli::local::attacks::connect::is_admitted;
use quorate_cli::local::attacks::disk::KeySplit;
use quorate_core::crypto::seal::{RecipientKey, open_parts, parts_info};
use quorate_core::sharing::reshare::{Parts, join};
use quorate_core::types::{CustodianId, KeyEpoch, RequestId, Share};
use quorate_deployment::pki::{CertSource, Descriptor};
use quorate_net::peer::{CallError, PeerClient, PeerClientOptions, PeerIdentity, ServiceError};
use quorate_protocol::peer::{
    CustodianReply, CustodianRequest, DealRequest, KeyRef, MandateReleaseRequest, ReshareReply,
    ReshareRequest, SealingKeyStatement,
};
use quorate_protocol::reshare::{Batch, MoveRefusal, MovedKey};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

type Shares = Vec<(CustodianId, Share)>;

fn id(name: &str) -> CustodianId {
    CustodianId::new(name).unwrap()
}

/// Counts the nodes of other clusters that accept `certs`. The rest must refuse the handshake.
pub async fn count_admitting_nodes(world: &World, certs: Arc<CertSource>) -> usize {
    let own = certs.identity().cluster;
    let trust = trust_of(&world.dir().join(&own));
    let (client, mut count) = (PeerClient::new(trust, certs, PeerClientOptions::default()), 0);
    for (cluster, node) in world.d.names().into_iter().filter(|name| name.0 != own) {
        let role = world.d.layout.cluster(&cluster).unwrap().role;
        let to = PeerIdentity { role, cluster, node };
        count += usize::from(is_admitted(&client, &to).await.unwrap());
    }
    count
}

/// Calls every peer service of every cluster as the node in `dir`. Returns those that let it in.
pub async fn admitting_services(world: &World, dir: &Path) -> BTreeSet<u16> {
    use ServiceError::{Forbidden, NoService};
    let certs = CertSource::load("peer", &dir.join("node.crt"), &dir.join("node.key")).unwrap();
    let client = PeerClient::new(trust_of(dir), certs, PeerClientOptions::default());
    let (services, mut admitting) = (peer_services(), BTreeSet::new());
    for cluster in &world.d.layout.clusters {
        let to = PeerIdentity { role: cluster.role, cluster: cluster.name.clone(), node: 1 };
        let calls = services.iter().map(|service| client.call(&to, *service, vec![0_u8], WAIT));
        for (service, reply) in services.iter().zip(futures::future::join_all(calls).await) {
            match reply {
                Err(CallError::NotSent(_) | CallError::Unknown(_)) => {}
                Err(CallError::Refused(Forbidden(_) | NoService(_))) => {}
                _ => _ = admitting.insert(*service),
            }
        }
    }
    admitting
}

/// Asks for a key with the deletion statement that the loot has for its chat.
pub fn present_deletion(h: &Hostile<'_>, loot: &Loot, split: &KeySplit) -> Shares {
    let (chat, mut all) = (split.key.chat.to_string(), loot.items.statements.values());
    let statement = all.find(|s| s.payload.contains(&chat) && s.payload.contains("\"epochs\""));
    let statement = statement.expect("the home's disk has the statement");
    let ask = |name: &str| {
        let lease = RecipientKey::generate(&mut rand::rng());
        let request = CustodianRequest::MandateRelease(MandateReleaseRequest {
            request: RequestId(draw()),
            home: home(),
            node: 1,
            deployment: h.deployment,
            lease_key: lease.public(),
            statement: statement.clone(),
            keys: vec![split.key],
        });
        let share = Dealt::meet(h, name).answered(h, &lease, &request, statement.hash(), split.key);
        (id(name), share.unwrap())
    };
    CUSTODIANS.map(ask).into()
}

/// Has a key's shares dealt for a refresh, to a sealing key that the first log keys have signed.
pub fn forge_refresh(h: &Hostile<'_>, loot: &Loot, split: &KeySplit) -> Shares {
    let step = |name: &str, step: ReshareRequest| {
        let reply = h.ask(name, &CustodianRequest::Reshare(Box::new(step)));
        let CustodianReply::Reshare(reply) = reply else { panic!("{reply:?}") };
        *reply
    };
    let held = CUSTODIANS.map(|name| match step(name, ReshareRequest::Holdings(vec![split.key])) {
        ReshareReply::Holdings(mut held) => held.keys.remove(0).unwrap(),
        other => panic!("{other:?}"),
    });
    let (KeyRef { chat, key_id }, epoch) = (split.key, KeyEpoch::Content(split.epoch));
    let origin = held[0].origin;
    let batch = Batch {
        deployment: h.deployment,
        home: home(),
        from: split.policy.canonical(),
        to: split.policy.canonical(),
        generation: now_ms(),
        keys: vec![MovedKey {
            chat,
            epoch,
            key_id,
            terms: split.row.terms,
            expires_ms: None,
            origin,
            generation: 0,
        }],
    };
    let (own, expires_ms) = (RecipientKey::generate(&mut rand::rng()), now_ms() + 3_600_000);
    let forge = |name: &str| {
        let company = Descriptor::load(&h.world.dir().join(name).join("descriptor.json")).unwrap();
        let key = loot.signing_key(&company.founding_key().unwrap().0).unwrap_or_else(signing_key);
        SealingKeyStatement::sign(&h.deployment, id(name), 999, own.public(), expires_ms, &key)
    };
    let commitments = vec![Vec::from(held.map(|holding| holding.shares[0].2))];
    let share_of = |dealer: &str| {
        // A dealer knows its own key. The parts for the two others are enough.
        let CustodianReply::SealingKey(real) = h.ask(dealer, &CustodianRequest::SealingKey) else {
            panic!("a sealing key")
        };
        let sealing_keys = CUSTODIANS.map(|to| if to == dealer { real.clone() } else { forge(to) });
        let (batch, commitments, hash) = (batch.clone(), commitments.clone(), batch.hash());
        let request = DealRequest { batch, sealing_keys: sealing_keys.into(), commitments };
        let dealt = match step(dealer, ReshareRequest::Deal(request)) {
            ReshareReply::Dealt(dealt) => dealt,
            ReshareReply::Refused(MoveRefusal::Unproven(_)) => return None,
            other => panic!("{other:?}"),
        };
        let mut opened = BTreeMap::new();
        for (receiver, parts) in dealt.parts.into_iter().filter(|(to, _)| *to != id(dealer)) {
            let info = parts_info(&hash, &id(dealer), &receiver);
            let bytes = open_parts(&own, &parts.encapsulated, &info, &parts.sealed).unwrap();
            opened.insert(receiver, Parts::from_bytes(bytes, 1).unwrap());
        }
        Some((id(dealer), join(split.policy.structure(), &opened, 0).unwrap()))
    };
    CUSTODIANS.into_iter().filter_map(share_of).collect()
}
