//! A custodian: its cluster, its leader's volatile state, and how it misbehaves.

use crate::PlantedFault;
use crate::checks::facts::Fact;
use crate::checks::watch::Side;
use crate::nodes::cluster::Cluster;
use crate::nodes::releases::{Permission, ShareRequest};
use crate::world::{DEPLOYMENT, Event, T0_MS, World, home};
use quorate_authz::grant::NoGrantCache;
use quorate_authz::standing::DeviceStanding;
use quorate_authz::{AuthorisedPeer, ClaimedPeer, HomePeer, authorise_peer};
use quorate_core::crypto::seal::{Receiver, RecipientKey};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::kv::{Machine, Position};
use quorate_core::types::{ChatId, CustodianId, KeyId, Mono, SessionId, WrappingKey};
use quorate_custody::*;
use quorate_log::Log;
use quorate_protocol::peer::*;
use rand::RngExt;
use rand_chacha::ChaCha20Rng;
use std::collections::{BTreeMap, BTreeSet};

/// Hash of the home's CA.
pub const HOME_CA: [u8; 32] = [0xca; 32];

/// How a dishonest custodian misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// Releases wrong shares.
    FalseShares,
    /// Acknowledges shares without storing them.
    FalseAcks,
}

/// The work that waits for a proposal's outcome.
pub enum CustodianTicket {
    Store(Box<PreparedStore>),
    Release(Box<ShareRequest>, Departure),
    /// A shred or a freeze: the chats and keys it forbids.
    Restriction(Vec<Forbidden>),
    Abandon,
    Statement(u64),
    Nobody,
}

/// The scope of a restriction: a chat, a key, or everything if both are `None`.
pub type Forbidden = (Option<ChatId>, Option<KeyId>);

/// A committed restriction that is not confirmed yet.
pub struct Unconfirmed {
    /// The leader that committed it.
    pub incarnation: u64,
    pub restricted: Restricted,
    pub entry: u64,
    pub forbidden: Vec<Forbidden>,
    /// The user's statement to acknowledge.
    pub statement: Option<u64>,
}

pub(crate) struct Vault(WrappingKey);
impl WrappingKeys for Vault {
    fn wrapping_key(&self, version: u32) -> Option<&WrappingKey> {
        (version == 1).then_some(&self.0)
    }
}

pub struct Custodian {
    pub place: Place,
    pub cluster: Cluster,
    pub(crate) vault: Vault,
    sealing: RecipientKey,
    /// Signs receipts.
    pub log_key: SigningKey,
    pub statement: SealingKeyStatement,
    pub stopped: bool,
    pub lie: Option<Lie>,
    /// The offset of the leader's wall clock.
    pub skew_ms: i64,
    /// Increases with each new leader, which invalidates the previous one's work.
    pub incarnation: u64,
    receivers: BTreeMap<SessionId, Receiver>,
    pub(crate) senders: BTreeMap<[u8; 32], LeaseSender>,
    tickets: BTreeMap<u64, (u64, u64, CustodianTicket)>,
    departures: Departures,
    /// Pending releases of leaders that have not noticed that they are deposed.
    pub former: BTreeMap<u64, (u64, u64, CustodianTicket)>,
}

fn operator() -> Operator {
    Operator { name: "olga".into(), certificate: [9; 32] }
}

impl Custodian {
    pub fn new(
        id: CustodianId,
        number: usize,
        replicas: usize,
        identity: &SigningKey,
        rng: &mut ChaCha20Rng,
    ) -> Self {
        let hash = *blake3::hash(&identity.public()).as_bytes();
        let machine = Box::new(Custody::new(id.clone(), hash).serving(DEPLOYMENT));
        let sealing = RecipientKey::generate(rng);
        let mut statement = SealingKeyStatement {
            custodian: id.clone(),
            version: 1,
            public: sealing.public(),
            expires_ms: T0_MS + 6 * 24 * 3_600_000,
            signature: Vec::new(),
        };
        statement.signature = identity.sign(&statement.signed_bytes(&DEPLOYMENT)).to_vec();
        Self {
            cluster: Cluster::new(number, Side::Custodian(id.clone()), machine, replicas),
            place: Place { deployment: DEPLOYMENT, custodian: id },
            vault: Vault(WrappingKey::generate(rng)),
            sealing,
            log_key: SigningKey::generate(rng),
            statement,
            stopped: false,
            lie: None,
            skew_ms: 0,
            incarnation: 0,
            receivers: BTreeMap::new(),
            senders: BTreeMap::new(),
            tickets: BTreeMap::new(),
            departures: Departures::default(),
            former: BTreeMap::new(),
        }
    }

    /// Returns the commands that must be committed before the custodian serves requests.
    pub fn setup(&self) -> Vec<Command> {
        let voters: BTreeSet<u64> = (1..=self.cluster.replicas.len() as u64).collect();
        let keys = [
            (KeyKind::Wrapping, wrapping_fingerprint(&self.vault.0), None),
            (KeyKind::Sealing, self.sealing.public().hash(), Some(self.statement.clone())),
        ];
        let mut out = vec![Command::Voters(Voters { voters: voters.clone() })];
        for (kind, fingerprint, statement) in keys {
            for node in &voters {
                out.push(Command::AttestKey(AttestKey {
                    kind,
                    version: 1,
                    fingerprint,
                    node: *node,
                }));
            }
            out.push(Command::UseVersion(UseVersion { kind, version: 1, fingerprint, statement }));
        }
        out
    }

    /// Changes the leader. Unless the old one `dies`, it keeps answering its committed releases.
    pub fn depose(&mut self, leader: usize, now: Mono, dies: bool) {
        let tickets = std::mem::take(&mut self.tickets);
        if !dies {
            let release =
                |t: &(u64, u64, CustodianTicket)| matches!(t.2, CustodianTicket::Release(..));
            self.former.extend(tickets.into_iter().filter(|(_, t)| release(t)));
        }
        self.departures = Departures::default();
        self.incarnation += 1;
        self.cluster.term += 1;
        self.cluster.leader = leader;
        self.departures.leads(self.cluster.term, now);
        self.receivers.clear();
        self.senders.clear();
    }

    pub fn operator() -> Operator {
        operator()
    }

    /// Builds a freeze, which needs only one operator.
    pub fn freezes(scope: FreezeScope) -> Command {
        let (operator, reason) = (operator(), "drill".to_owned());
        Command::Freeze(Freeze { operator, reason, scope })
    }
}

fn authorised(node: u64) -> AuthorisedPeer {
    let (home, deployment) = (home(), DEPLOYMENT);
    let peer = HomePeer { deployment, home: home.clone(), node };
    let claimed = ClaimedPeer { deployment, home: home.clone(), node: Some(node) };
    authorise_peer(&DEPLOYMENT, &BTreeMap::from([(home, HOME_CA)]), &peer, &claimed)
        .expect("the home is known")
}

impl World {
    pub fn custodian_request(
        &mut self,
        number: usize,
        leader: u64,
        call: u64,
        node: u64,
        request: &CustodianRequest,
    ) {
        let now = self.wall(self.custodians[number].skew_ms);
        let (c, rng) = (&mut self.custodians[number], &mut self.rng);
        if c.stopped {
            return;
        }
        let who = authorised(node);
        match request {
            CustodianRequest::Feed { .. } => {
                let feed = feed(c.cluster.kv()).expect("memory does not fail");
                self.answer(number, leader, call, CustodianReply::Feed(feed), false);
            }
            CustodianRequest::Store(request) => {
                check_store(&c.place, &who, request).expect("the home sends well-formed stores");
                if c.lie == Some(Lie::FalseAcks) {
                    let said = vec![StoreOutcome::Stored; request.items.len()];
                    return self.answer(number, leader, call, CustodianReply::Store(said), false);
                }
                if !c.receivers.contains_key(&request.session.id) {
                    match open_session(&c.place, Some(&c.sealing), &request.session, now) {
                        Ok(receiver) => drop(c.receivers.insert(request.session.id, receiver)),
                        Err(outcome) => {
                            let all = vec![outcome; request.items.len()];
                            return self.answer(
                                number,
                                leader,
                                call,
                                CustodianReply::Store(all),
                                false,
                            );
                        }
                    }
                }
                let receiver = &c.receivers[&request.session.id];
                let prepared =
                    prepare_store(&c.place, HOME_CA, receiver, (1, &c.vault.0), request, rng);
                match (prepared.early_outcomes(), prepared.command.clone()) {
                    (_, Some(command)) => self.custodian_propose(
                        number,
                        vec![command],
                        leader,
                        call,
                        CustodianTicket::Store(Box::new(prepared)),
                    ),
                    (early, None) => {
                        let early = early.unwrap_or_default();
                        self.answer(number, leader, call, CustodianReply::Store(early), false);
                    }
                }
            }
            CustodianRequest::Release(request) => {
                // The planted fault that ignores revocations needs the revoked device's key.
                let forgets = self.fault == Some(PlantedFault::SkipsDevices);
                let looked_up = |account: &_, id: &_| {
                    let kv = c.cluster.kv();
                    let at = Log::load(kv).expect("the log loads").time_for(now);
                    let standing = device(kv, account, id, at).expect("memory does not fail");
                    Ok(match self.accounts.public_of(id).filter(|_| forgets) {
                        Some(public) => DeviceStanding::Live { public },
                        None => standing,
                    })
                };
                let command = match prepare_release(
                    &c.place,
                    &who,
                    request,
                    &NoGrantCache,
                    |_| false,
                    looked_up,
                ) {
                    Ok(command) => command,
                    Err(RequestError::GrantLength(_)) => {
                        let reason = "no grant".to_owned();
                        let reply = CustodianReply::Invalid { reason };
                        return self.answer(number, leader, call, reply, false);
                    }
                    Err(e) => unreachable!("the home sends well-formed releases: {e}"),
                };
                let asked = ShareRequest {
                    request: request.request,
                    lease_key: request.lease_key.clone(),
                    keys: request.keys.clone(),
                    under: Permission::Grant(request.grant.clone()),
                };
                if self.fault == Some(PlantedFault::ReleasesBeforeCommit) {
                    // Decided on a copy of the state, and answered at once.
                    let mut copy = c.cluster.kv().clone();
                    let bytes = Proposal::new(now, vec![command], rng).encode();
                    let at =
                        Position { term: c.cluster.term, index: c.cluster.log.len() as u64 + 1 };
                    let identity =
                        Custody::new(c.place.custodian.clone(), [0; 32]).serving(DEPLOYMENT);
                    let reply =
                        identity.apply(&mut copy, at, &bytes).expect("memory does not fail");
                    return self.release(number, leader, call, &asked, at, &reply);
                }
                self.propose_release(number, leader, call, command, asked);
            }
            CustodianRequest::OrderRelease(request) => {
                let command = prepare_order_release(&c.place, &who, request)
                    .expect("whoever took the home sends well-formed requests");
                let asked = ShareRequest {
                    request: request.request,
                    lease_key: request.lease_key.clone(),
                    keys: request.keys.clone(),
                    under: Permission::Order(request.order),
                };
                self.propose_release(number, leader, call, command, asked);
            }
            CustodianRequest::MandateRelease(request) => {
                let command = prepare_mandate_release(&c.place, &who, request)
                    .expect("whoever took the home sends well-formed requests");
                let asked = ShareRequest {
                    request: request.request,
                    lease_key: request.lease_key.clone(),
                    keys: request.keys.clone(),
                    under: Permission::Mandate(Box::new(request.statement.clone())),
                };
                self.propose_release(number, leader, call, command, asked);
            }
            CustodianRequest::Abandon(request) => {
                let command = prepare_abandon(&c.place, &who, request)
                    .expect("the home sends well-formed abandons");
                self.custodian_propose(
                    number,
                    vec![command],
                    leader,
                    call,
                    CustodianTicket::Abandon,
                );
            }
            CustodianRequest::ChatStatement(_)
            | CustodianRequest::AccountStatement(_)
            | CustodianRequest::CheckAccountStatement(_)
            | CustodianRequest::Lookup(_)
            | CustodianRequest::OrderAccounts(_)
            | CustodianRequest::Prove(_)
            | CustodianRequest::Programs
            | CustodianRequest::ClosedAccounts { .. }
            | CustodianRequest::KeyReleases { .. }
            | CustodianRequest::Inventory(_)
            | CustodianRequest::HeldChats { .. }
            | CustodianRequest::KeepDeletions(_)
            | CustodianRequest::KeptDeletions { .. }
            | CustodianRequest::Reshare(_)
            | CustodianRequest::Erase(_)
            | CustodianRequest::Disclosure(_)
            | CustodianRequest::AccountChain(_) => unreachable!("no leader sends it"),
            CustodianRequest::SealingKey => {
                let statement = c.statement.clone();
                self.answer(number, leader, call, CustodianReply::SealingKey(statement), false);
            }
        }
    }

    fn propose_release(
        &mut self,
        number: usize,
        leader: u64,
        call: u64,
        command: Command,
        asked: ShareRequest,
    ) {
        let departure = self.custodians[number].departures.begin(self.now);
        let ticket = CustodianTicket::Release(Box::new(asked), departure);
        self.custodian_propose(number, vec![command], leader, call, ticket);
    }

    /// Proposes at a custodian; the ticket waits for the outcome.
    pub fn custodian_propose(
        &mut self,
        number: usize,
        commands: Vec<Command>,
        leader: u64,
        call: u64,
        ticket: CustodianTicket,
    ) {
        let now = self.wall(self.custodians[number].skew_ms);
        let id = self.next_id();
        let bytes = Proposal::new(now, commands, &mut self.rng).encode();
        let c = &mut self.custodians[number];
        c.tickets.insert(id, (leader, call, ticket));
        let cluster = self.shards.len() + number;
        let incarnation = c.incarnation;
        self.propose(cluster, incarnation, id, bytes);
    }

    /// Handles the outcome of a committed proposal.
    pub fn custodian_outcome(
        &mut self,
        number: usize,
        ticket: u64,
        result: Option<(Position, Vec<u8>)>,
    ) {
        let c = &mut self.custodians[number];
        let found = c.tickets.remove(&ticket);
        if let Some((_, _, CustodianTicket::Release(_, departure))) = &found {
            // Nothing happens between here and the answer.
            c.departures.end(departure);
        }
        let Some((leader, call, ticket)) = found.or_else(|| c.former.remove(&ticket)) else {
            return;
        };
        let Some((at, reply)) = result else {
            let reason = "not known".to_owned();
            return self.answer(number, leader, call, CustodianReply::Unknown { reason }, false);
        };
        let mut done = committed(at, &reply).expect("replies decode");
        match ticket {
            CustodianTicket::Store(prepared) => {
                if let StoreDecision::Outcomes(outcomes) = prepared.decide(&done.remove(0)) {
                    self.answer(number, leader, call, CustodianReply::Store(outcomes), false);
                }
            }
            CustodianTicket::Abandon => {
                if let Effect::Abandoned(outcomes) = done.remove(0).into_value().effect {
                    self.answer(number, leader, call, CustodianReply::Abandon(outcomes), false);
                }
            }
            CustodianTicket::Release(request, departure) => {
                if departure.may_leave(self.now) || self.fault == Some(PlantedFault::ReleasesLate) {
                    self.release(number, leader, call, &request, at, &reply);
                }
            }
            CustodianTicket::Restriction(forbidden) => {
                let applied = done.remove(0).into_value();
                if let Effect::Done | Effect::Unchanged | Effect::Shredded(_) = applied.effect {
                    let c = &mut self.custodians[number];
                    let waits = Unconfirmed {
                        incarnation: c.incarnation,
                        restricted: c.departures.restricted(at.term, self.now),
                        entry: applied.entry.index,
                        forbidden,
                        statement: None,
                    };
                    self.confirm(number, waits);
                }
            }
            CustodianTicket::Statement(statement) => {
                let applied = done.remove(0).into_value();
                if let Effect::Chained { .. } | Effect::Unchanged = applied.effect {
                    let c = &mut self.custodians[number];
                    let waits = Unconfirmed {
                        incarnation: c.incarnation,
                        restricted: c.departures.restricted(at.term, self.now),
                        entry: applied.entry.index,
                        forbidden: Vec::new(),
                        statement: Some(statement),
                    };
                    self.confirm(number, waits);
                }
            }
            CustodianTicket::Nobody => {}
        }
    }

    /// Confirms a restriction to its author as soon as it is final.
    pub fn confirm(&mut self, number: usize, waits: Unconfirmed) {
        let c = &self.custodians[number];
        if waits.incarnation != c.incarnation {
            return;
        }
        if self.fault != Some(PlantedFault::ConfirmsAtCommit)
            && let Some(at) = c.departures.confirmable_at(&waits.restricted, self.now)
        {
            // Sometimes check early, because the pending releases may have ended.
            let delay = self.rng.random_range(1..=at - self.now);
            return self.later(delay, Event::Confirm { number, waits });
        }
        // Too few others have cosigned it.
        let witnesses = waits_for(c.cluster.kv()).expect("memory does not fail");
        if !witnesses.saw(waits.entry) && self.fault != Some(PlantedFault::ConfirmsAtCommit) {
            let delay = self.rng.random_range(100..600);
            return self.later(delay, Event::Confirm { number, waits });
        }
        let custodian = c.place.custodian.clone();
        if let Some(statement) = waits.statement {
            self.send(Event::Acknowledged { custodian: number, statement });
        }
        for (chat, key_id) in waits.forbidden {
            self.recorder.fact(Fact::Confirmed {
                custodian: custodian.clone(),
                chat,
                key_id,
                entry: waits.entry,
            });
        }
    }

    /// Sends an answer. Only the simulation sees `lie`.
    pub(crate) fn answer(
        &mut self,
        number: usize,
        leader: u64,
        call: u64,
        reply: CustodianReply,
        lie: bool,
    ) {
        if call != 0 {
            let reply = Box::new(reply);
            self.send(Event::Answer { leader, call, custodian: number, reply, lie });
        }
    }
}
