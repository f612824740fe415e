//! A hostile home attacks a chat of the other home.
//!
//! It gets more than it could have: the chat's key ids, all that members signed for the chat's own
//! home, and a member who signs whatever it asks for.

use super::{
    ask_as, ask_many, deployment_id, grant_of, keys_of, load, message_epochs, pick_honest_chat,
    sign_deletion, store_new_key, without_successors,
};
use crate::machine::now_ms;
use crate::model::ChatNo;
use crate::violation::Invariant;
use crate::world::World;
use quorate_authz::chain::ChainId;
use quorate_authz::deletion::DeletionScope;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatChange;
use quorate_client::Keystore;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::types::kv::KvRead;
use quorate_core::types::{ChatId, DeploymentId, EpochNo, HomeId, KeyId, RequestId};
use quorate_protocol::backup::{DeletionCursor, HandedStatement, InventoryRequest, ShareState};
use quorate_protocol::erasure::{EraseCause, EraseOutcome, EraseRequest, KeptReason};
use quorate_protocol::peer::{
    AbandonOutcome, AbandonRequest, CustodianReply, CustodianRequest, KeyRef, LookupRequest,
    MandateReleaseRequest, Reason, ReleaseRequest, ReshareReply, ReshareRequest, ShareResult,
    StatementRequest,
};

struct Attack {
    attacker: &'static str,
    victim: &'static str,
    chat: ChatNo,
    id: ChatId,
    deployment: DeploymentId,
    keys: Vec<(EpochNo, KeyId)>,
    /// The custodians that had the chat's genesis, and so knew its home.
    informed: Vec<&'static str>,
    /// The keystore of the chat's creator.
    member: Keystore,
}

impl Attack {
    fn begin(w: &mut World, verb: &str) -> Option<Self> {
        let chat = pick_honest_chat(w)?;
        let victim = w.home_of(chat);
        let attacker = w.other_home(victim)?;
        w.turn_hostile(attacker)?;
        let keys = keys_of(w, chat)?;
        w.tell(format!("the hostile {attacker} tries to {verb} chat {chat} of {victim}"));
        w.model.chats[chat].incidents.insert("the other home attacked it");
        let member = load(&w.model.users[w.model.chats[chat].creator].keystore);
        let (id, deployment) = (w.chat_id(chat).parse().unwrap(), deployment_id(w));
        let knows = |kv: &dyn KvRead| quorate_custody::chat_home(kv, &id).unwrap().is_some();
        let mut informed = w.custodians();
        informed.retain(|at| w.custodian_state(at, knows) == Some(true));
        Some(Self { attacker, victim, chat, id, deployment, keys, informed, member })
    }

    /// Returns the names that the attacker writes into requests: its own, and the victim's.
    fn names(&self) -> [HomeId; 2] {
        [self.attacker, self.victim].map(|name| name.parse().unwrap())
    }

    fn key_refs(&self) -> Vec<KeyRef> {
        self.keys.iter().map(|&(_, key_id)| KeyRef { chat: self.id, key_id }).collect()
    }

    /// Signs the same deletion for each of the two homes.
    fn deletions(&self, w: &mut World) -> [Envelope; 2] {
        let what = if w.chance(0.5) { DeletionScope::Anyone } else { DeletionScope::Chat };
        [self.attacker, self.victim]
            .map(|home| sign_deletion(&self.member, (home, self.id), &self.keys, what, now_ms()))
    }

    fn report(&self, w: &mut World, custodian: &str, verb: &str) {
        let Self { attacker, victim, chat, .. } = self;
        let what = format!("{custodian} lets {attacker} {verb} chat {chat} of {victim}");
        w.violate(Invariant::Isolation, Some(*chat), what);
    }

    /// Sends a request as the attacker. No custodian's reply may show that it `has_worked`.
    fn send(
        &self,
        w: &mut World,
        verb: &str,
        request: CustodianRequest,
        has_worked: impl Fn(&CustodianReply) -> bool,
    ) {
        let replies = ask_many(w, self.attacker, &self.informed, &[request]);
        if let Some((custodian, _)) = replies.iter().find(|(_, reply)| has_worked(reply)) {
            self.report(w, custodian, verb);
        }
    }
}

pub fn store(w: &mut World) -> Option<()> {
    let attack = Attack::begin(w, "store a key of")?;
    let expires_ms = w.model.chats[attack.chat].ttl_ms.map(|ttl_ms| now_ms() + ttl_ms);
    let (_, takers) = store_new_key(w, attack.attacker, &attack.informed, attack.chat, expires_ms);
    if let Some(custodian) = takers.first() {
        attack.report(w, custodian, "store a share of");
    }
    Some(())
}

/// Asks every question that concerns a chat. The chat's own home must get some answer to them.
pub fn look_up(w: &mut World) -> Option<()> {
    let attack = Attack::begin(w, "learn about")?;
    let Attack { id: chat, deployment, .. } = attack;
    let (account, device) = (attack.member.account, attack.member.device().unwrap());
    let lookup = |home| {
        let chats = vec![chat];
        LookupRequest { home, deployment, account, device, chats }
    };
    let shows_member = |reply: &CustodianReply| matches!(reply, CustodianReply::Lookup(found) if found.chats[0].first_epoch().is_some());
    for home in attack.names() {
        attack.send(w, "look up a member of", CustodianRequest::Lookup(lookup(home)), shows_member);
    }
    let keys = attack.keys.iter().map(|(_, key)| *key).collect();
    let after = DeletionCursor { at_ms: 0, hash: Default::default() };
    let questions = [
        ("list the keys or statements of", {
            let request = InventoryRequest { chat, keys, since_ms: 0, from_statement: 0 };
            CustodianRequest::Inventory(request)
        }),
        ("find", CustodianRequest::HeldChats { after: None }),
        ("list the deletions of", CustodianRequest::KeptDeletions { chat, after }),
        ("list the releases of", CustodianRequest::KeyReleases { account, from: None }),
        ("see the shares of", {
            CustodianRequest::Reshare(Box::new(ReshareRequest::Holdings(attack.key_refs())))
        }),
    ];
    for (verb, request) in questions {
        attack.send(w, verb, request, |reply| reveals(reply, chat));
    }
    let [_, own] = attack.names();
    let control = ask_as(w, attack.victim, &CustodianRequest::Lookup(lookup(own)));
    control.iter().any(|(_, reply)| shows_member(reply)).then_some(())
}

fn reveals(reply: &CustodianReply, chat: ChatId) -> bool {
    match reply {
        CustodianReply::Inventory(found) => {
            found.holds_any
                || !(found.recent.is_empty() && found.statements.is_empty())
                || found.keys.contains(&ShareState::Held)
        }
        CustodianReply::HeldChats(held) => held.chats.contains(&chat),
        CustodianReply::KeptDeletions(statements) => !statements.is_empty(),
        CustodianReply::KeyReleases(found) => {
            found.releases.iter().any(|release| release.chats.contains(&chat.to_string()))
        }
        CustodianReply::Reshare(reply) => {
            matches!(&**reply, ReshareReply::Holdings(held) if held.keys.iter().any(Option::is_some))
        }
        _ => false,
    }
}

/// Asks for shares with a member's grants and deletions, for either home and in either name.
pub fn release(w: &mut World) -> Option<()> {
    let attack = Attack::begin(w, "open")?;
    let keystore = w.model.users[w.model.chats[attack.chat].creator].keystore.clone();
    let grants = [attack.attacker, attack.victim].map(|home| grant_of(&keystore, home, attack.id));
    let has_share = |reply: &CustodianReply| {
        let is_share = |share: &ShareResult| !matches!(share, ShareResult::Refused(_));
        matches!(reply, CustodianReply::Release(reply) if reply.shares.iter().any(is_share))
    };
    let (deployment, lease_key) = (attack.deployment, RecipientKey::generate(&mut rand::rng()));
    for (grant, statement) in grants.into_iter().zip(attack.deletions(w)) {
        for home in attack.names() {
            let by_grant = CustodianRequest::Release(ReleaseRequest {
                request: RequestId(rand::random()),
                home: home.clone(),
                node: 1,
                deployment,
                lease_key: lease_key.public(),
                reason: Reason::Read,
                grant: grant.clone(),
                lease_signature: Vec::new(),
                keys: attack.key_refs(),
            });
            attack.send(w, "use a grant to get a share of", by_grant, has_share);
            let by_deletion = CustodianRequest::MandateRelease(MandateReleaseRequest {
                request: RequestId(rand::random()),
                home,
                node: 1,
                deployment,
                lease_key: lease_key.public(),
                statement: statement.clone(),
                keys: attack.key_refs(),
            });
            attack.send(w, "use a deletion to get a share of", by_deletion, has_share);
        }
    }
    Some(())
}

/// Asks to destroy the chat's keys for every cause. The inspections see whether any is gone later.
pub fn erase(w: &mut World) -> Option<()> {
    let attack = Attack::begin(w, "erase")?;
    let Attack { id: chat, deployment, .. } = attack;
    let is_scheduled = |reply: &CustodianReply| {
        use KeptReason::{Budget, Delayed, Held, Pending};
        let CustodianReply::Erased(outcomes) = reply else { return false };
        outcomes.iter().any(|outcome| {
            matches!(
                outcome,
                EraseOutcome::Kept(Budget | Delayed { .. } | Held { .. } | Pending { .. })
            )
        })
    };
    // A key that is already destroyed may be attested, so this needs one that the chat still uses.
    let of_chat = &w.model.chats[attack.chat];
    let keeps_keys = of_chat.items.iter().all(|item| item.is_kept_for_good())
        && of_chat.shortest_ttl_ms.is_none();
    let before = w.openable_keys(|_, row| row.chat == chat && row.released);
    let deletions = attack.deletions(w);
    let causes = deletions.clone().map(EraseCause::Statement);
    for cause in causes.into_iter().chain([EraseCause::AccountsClosed, EraseCause::Expiry]) {
        for home in attack.names() {
            let (cause, keys) = (cause.clone(), without_successors(&attack.keys));
            let request = EraseRequest { home, deployment, chat, cause, keys };
            attack.send(
                w,
                "schedule an erasure in",
                CustodianRequest::Erase(request),
                is_scheduled,
            );
        }
    }
    let handed = deletions.map(|statement| HandedStatement { statement, keys: before.clone() });
    attack.send(
        w,
        "hand over a deletion in",
        CustodianRequest::KeepDeletions(handed.into()),
        |r| matches!(r, CustodianReply::DeletionsKept(kept) if kept.contains(&true)),
    );
    let after = w.openable_keys(|_, row| row.chat == chat);
    let has_leaders =
        |w: &World| w.custodians().into_iter().all(|at| w.custodian_state(at, |_| ()).is_some());
    if keeps_keys && has_leaders(w) && before.iter().any(|key| !after.contains(key)) {
        attack.report(w, "a custodian", "destroy a key of");
    }
    Some(())
}

/// Tries to halt the chat with two statements that have one number, and to bar its next key.
pub fn block(w: &mut World) -> Option<()> {
    let attack = Attack::begin(w, "block")?;
    let Attack { id: chat, deployment, .. } = attack;
    let tip = |kv: &dyn KvRead| quorate_custody::chain_tip(kv, &ChainId::Chat(chat)).unwrap();
    let tips = w.custodians().into_iter().filter_map(|at| w.custodian_state(at, tip)?);
    let tip = tips.map(|tip| (tip.number, tip.hash)).max()?;
    let signer = attack.member.signer(attack.attacker.parse().unwrap()).unwrap();
    let from_epoch = message_epochs(&attack.keys).last().map_or(0, |epoch| epoch + 1);
    for ttl_s in [Some(86_400), None] {
        let change = ChatChange::SetTimer { ttl_s, from_epoch };
        let statement = signer.chat_statement(chat, tip, change, None);
        for home in attack.names() {
            let request = StatementRequest {
                home,
                deployment,
                statement: statement.clone(),
                vouchers: Vec::new(),
            };
            attack.send(w, "add a statement to", CustodianRequest::ChatStatement(request), |r| {
                matches!(r, CustodianReply::Statement(Ok(_)))
            });
        }
    }
    // A tombstone would refuse the share of a key that is still on its way from the chat's home.
    let [_, victim] = attack.names();
    let key_id = KeyId::generate(now_ms(), &mut rand::rng()).tagged(victim.tag());
    // The attacker can also claim that the key belongs to a chat that no custodian knows.
    for (home, chat) in attack
        .names()
        .into_iter()
        .flat_map(|home| [(home.clone(), chat), (home, ChatId(rand::random()))])
    {
        let request = AbandonRequest { home, deployment, keys: vec![KeyRef { chat, key_id }] };
        attack.send(w, "abandon a key of", CustodianRequest::Abandon(request), |reply| {
            *reply == CustodianReply::Abandon(vec![AbandonOutcome::Tombstoned])
        });
    }
    Some(())
}
