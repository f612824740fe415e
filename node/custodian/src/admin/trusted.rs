//! What of this node's trust directory counts here.
//!
//! ```text
//!  descriptors ──▶ Neighbours ──▶ leader: register ──▶ apply ──▶ rows: homes, authorities, custodians
//!                                                        ▲
//!                                       officers' quorum ┘ alone, once there are officers
//! ```
//!
//! A descriptor supplies addresses and CAs. Whether anything follows from it is read from the
//! rows; what a home stores and obtains is decided in `apply`, again, by the same rows.

use crate::consensus::view;
use crate::requests::service::{Answered, busy, invalid};
use crate::statements::exchange::Neighbour;
use crate::{Custodian, statements::exchange};
use quorate_authz::Authorised;
use quorate_authz::identity::{AuthorityKeys, AuthorityRecord};
use quorate_authz::officers::{Act, ApprovedCustodian, KeyHash};
use quorate_core::types::kv::KvError;
use quorate_core::types::{AuthorityId, CustodianId, HomeId};
use quorate_custody::{
    Command, CustodiansRow, Effect, HomeRow, Operator, RegisterAuthority, RegisterCustodians,
    RegisterHome,
};
use quorate_http::registry::{FromAuthority, RegistryError};
use quorate_protocol::api::officers::{TrustedRole, TrustedState, TrustedView};
use std::collections::BTreeMap;

/// A home as its descriptor has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedHome {
    /// The legal entity that runs it.
    pub entity: String,
    /// Hash of its CA.
    pub ca: [u8; 32],
}

/// Whom the rows name.
struct Counts {
    officers: bool,
    homes: BTreeMap<HomeId, (String, Option<HomeRow>)>,
    authorities: BTreeMap<AuthorityId, AuthorityRecord>,
    custodians: Option<CustodiansRow>,
}

impl Counts {
    fn home(&self, id: &HomeId, home: &TrustedHome) -> bool {
        let row = self.homes.get(id).and_then(|(_, row)| *row);
        row.is_some_and(|row| row.ca == home.ca)
    }
    fn authority(&self, record: &AuthorityRecord) -> bool {
        let row = self.authorities.get(&record.id);
        row.is_some_and(|row| row.identity_key == record.identity_key)
    }
    fn custodian(&self, id: &CustodianId, identity: &[u8; 32]) -> bool {
        let row = self.custodians.as_ref().and_then(|row| row.others.get(id));
        row.is_some_and(|row| row.identity.0 == *identity)
    }
}

fn operator() -> Operator {
    Operator { name: "trust".into(), certificate: [0; 32] }
}

fn reason() -> String {
    "operators put it into the trust directory of the leading node".into()
}

impl Custodian {
    fn counts(&self) -> Result<Counts, KvError> {
        view(&*self.0.consensus, |kv| {
            let mut homes = BTreeMap::new();
            for (id, entity) in quorate_custody::homes(kv)? {
                let row = quorate_custody::home_row(kv, &id)?;
                homes.insert(id, (entity, row));
            }
            Ok(Counts {
                officers: quorate_custody::roster(kv)?.is_some(),
                homes,
                authorities: quorate_custody::authorities(kv)?,
                custodians: quorate_custody::custodians(kv)?,
            })
        })
    }

    /// The other custodians whose word counts here.
    pub(crate) fn believed(&self) -> Vec<Neighbour> {
        let mut all = self.0.neighbours.custodians();
        match self.counts() {
            Ok(counts) if counts.officers => {
                all.retain(|n| counts.custodian(&n.id, &n.identity));
            }
            Ok(_) => {}
            Err(e) => {
                tracing::warn!("other custodians are not asked: {}", e.0);
                all.clear();
            }
        }
        all
    }

    /// Whether the officers let this custodian be told anything; always without officers.
    pub(crate) fn may_ask(&self, cluster: &str) -> bool {
        self.believed().iter().any(|n| n.id.as_str() == cluster)
    }

    /// Refuses what only reads to a home that the officers did not approve.
    pub(crate) fn approved(&self, who: &Authorised) -> Answered<()> {
        let counts = view(&*self.0.consensus, |kv| {
            let row = quorate_custody::home_row(kv, who.home())?;
            let counts = row.is_some_and(|row| row.ca == *who.ca());
            Ok(counts || quorate_custody::roster(kv)?.is_none())
        });
        match counts.map_err(|e| busy(e.0))? {
            true => Ok(()),
            false => Err(invalid(format!(
                "home_not_approved: this custodian's officers did not approve home {} with its present CA",
                who.home()
            ))),
        }
    }

    /// Refuses an identity authority whose descriptor is not what the officers approved.
    pub(crate) fn approved_authority(&self, by: &FromAuthority) -> Result<(), RegistryError> {
        let no = |code: &str, reason: String| RegistryError::Refused { code: code.into(), reason };
        let counts = self.counts().map_err(|e| no("unreadable", e.0))?;
        let trusted = self.0.neighbours.authorities().into_iter();
        let mut trusted = trusted.filter(|(record, _)| record.id == by.authority);
        if !counts.officers || trusted.any(|(record, _)| counts.authority(&record)) {
            return Ok(());
        }
        Err(no(
            "authority_not_approved",
            format!(
                "this custodian's officers did not approve authority {}; they `quorate officer propose … approve-authority` it",
                by.authority
            ),
        ))
    }

    /// Whom this node's descriptors and its rows name, and whether anything follows from it.
    ///
    /// # Errors
    /// In words, when the store cannot be read.
    pub fn trusted(&self) -> Result<Vec<TrustedView>, String> {
        let counts = self.counts().map_err(|e| e.0)?;
        let state = |here: bool| match here || !counts.officers {
            true => TrustedState::InEffect,
            false => TrustedState::Waits,
        };
        let view = |role, id: String, entity: &str, key: &[u8; 32], state| TrustedView {
            role,
            id,
            entity: entity.to_owned(),
            key: hex::encode(key),
            state,
        };
        let mut out = Vec::new();
        let homes = self.0.neighbours.homes();
        for (id, h) in &homes {
            let state = state(counts.home(id, h));
            out.push(view(TrustedRole::Home, id.to_string(), &h.entity, &h.ca, state));
        }
        let gone = counts.homes.iter().filter(|(id, _)| !homes.contains_key(id));
        for (id, (entity, row)) in gone {
            let (role, ca) = (TrustedRole::Home, row.map_or([0; 32], |r| r.ca));
            let state = TrustedState::NoDescriptor;
            out.push(view(role, id.to_string(), entity, &ca, state));
        }
        let authorities = self.0.neighbours.authorities();
        for (r, _) in &authorities {
            let (role, state) = (TrustedRole::Authority, state(counts.authority(r)));
            let (id, key) = (r.id.to_string(), &r.identity_key.0);
            out.push(view(role, id, &r.entity, key, state));
        }
        let known = |id: &AuthorityId| authorities.iter().any(|(r, _)| r.id == *id);
        for r in counts.authorities.values().filter(|r| !known(&r.id)) {
            let (role, state) = (TrustedRole::Authority, TrustedState::NoDescriptor);
            let (id, key) = (r.id.to_string(), &r.identity_key.0);
            out.push(view(role, id, &r.entity, key, state));
        }
        let others = self.0.neighbours.custodians();
        for n in &others {
            let (role, state) =
                (TrustedRole::Custodian, state(counts.custodian(&n.id, &n.identity)));
            out.push(view(role, n.id.to_string(), &n.entity, &n.identity, state));
        }
        let approved = counts.custodians.iter().flat_map(|row| &row.others);
        for (id, c) in approved.filter(|(id, _)| !others.iter().any(|n| n.id == **id)) {
            let (role, state) = (TrustedRole::Custodian, TrustedState::NoDescriptor);
            out.push(view(role, id.to_string(), &c.entity, &c.identity.0, state));
        }
        Ok(out)
    }

    /// What `status` says of descriptors that wait for officers.
    pub(crate) fn trust_warnings(&self) -> Vec<String> {
        let all = self.trusted().unwrap_or_default();
        let waits = all.iter().filter(|t| t.state == TrustedState::Waits);
        let one = |t: &TrustedView| {
            let verb = match t.role {
                TrustedRole::Home => "approve-home",
                TrustedRole::Authority => "approve-authority",
                TrustedRole::Custodian => "approve-custodians",
            };
            format!(
                "{} {} of {} is in the trust directory and not approved: nothing of it takes effect; officers compare its fingerprint with its people, then `quorate officer propose … {verb}`",
                t.role, t.id, t.entity
            )
        };
        waits.map(one).collect()
    }

    /// Puts this node's trust directory before `apply`: with officers, it refuses what they did
    /// not approve, once for each thing and process, so that the log says that it was tried.
    pub(crate) async fn register_trusted(&self) -> Result<(), String> {
        let counts = self.counts().map_err(|e| e.to_string())?;
        for (home, h) in self.0.neighbours.homes() {
            let known = counts.homes.get(&home).map(|(entity, _)| entity);
            if known == Some(&h.entity) && counts.home(&home, &h) {
                continue;
            }
            let act = Act::ApproveHome {
                home: home.clone(),
                entity: h.entity.clone(),
                ca: KeyHash(h.ca),
            };
            if self.waits_already(&act).map_err(|e| e.0)? {
                continue;
            }
            let what = format!("home {home} of {}, CA {}", h.entity, hex::encode(h.ca));
            let command = Command::RegisterHome(RegisterHome {
                operator: operator(),
                reason: reason(),
                home,
                entity: h.entity,
                ca: h.ca,
            });
            self.register_once(what, command).await?;
        }
        self.register_custodians(&counts).await?;
        for (record, rotations) in self.0.neighbours.authorities() {
            let known = counts.authorities.get(&record.id);
            let Some(known) = known.filter(|_| counts.authority(&record)) else {
                let act = Act::ApproveAuthority { record: record.clone() };
                if self.waits_already(&act).map_err(|e| e.0)? {
                    continue;
                }
                let key = record.identity_key;
                let what = format!("identity authority {}, identity key {key}", record.id);
                let command = Command::RegisterAuthority(RegisterAuthority {
                    operator: operator(),
                    reason: reason(),
                    record,
                });
                self.register_once(what, command).await?;
                continue;
            };
            // One key a round: the next round sees what this one led to.
            let newest = known.keys.last().map_or(0, |k| k.version);
            let next = rotations.into_iter().find(|r| {
                let says = r.read::<AuthorityKeys>("statement of an authority's keys");
                says.is_ok_and(|s| s.authority == known.id && s.key.version > newest)
            });
            if let Some(statement) = next {
                // Not the payload's hash: the same words rightly signed are another statement.
                let signed = statement.signatures.iter().map(|s| s.signature.as_str());
                let signed = signed.collect::<Vec<_>>().join(" ");
                let what = format!("a statement key of {}, signed {signed}", known.id);
                self.register_once(what, Command::RotateAuthority(statement)).await?;
            }
        }
        let all = self.trusted()?;
        let waits = all.iter().filter(|t| t.state == TrustedState::Waits);
        self.0.figures.unapproved(waits.count());
        Ok(())
    }

    async fn register_custodians(&self, counts: &Counts) -> Result<(), String> {
        let all = self.0.neighbours.custodians();
        let new = match &counts.custodians {
            // A descriptor that is missing takes nothing from what officers approved.
            _ if counts.officers => all.iter().any(|n| !counts.custodian(&n.id, &n.identity)),
            Some(row) => row.others != set(&all),
            None => !all.is_empty(),
        };
        let custodians = set(&all);
        let act = Act::ApproveCustodians { custodians };
        if !new || self.waits_already(&act).map_err(|e| e.0)? {
            return Ok(());
        }
        let named = |n: &Neighbour| format!("{} with identity {}", n.id, hex::encode(n.identity));
        let names: Vec<String> = all.iter().map(named).collect();
        let command = Command::RegisterCustodians(RegisterCustodians {
            operator: operator(),
            reason: reason(),
            custodians: set(&all),
        });
        self.register_once(format!("the custodians {}", names.join(", ")), command).await
    }

    /// Registers once: what `apply` refuses is said, and not proposed again by this process.
    async fn register_once(&self, what: String, command: Command) -> Result<(), String> {
        let exchange: &exchange::Exchange = &self.0.exchange;
        if exchange.was_refused(&what) {
            return Ok(());
        }
        let committed = self.submit(command).await.map_err(|e| e.to_string())?;
        match committed.into_value().effect {
            Effect::Refused { reason } => {
                tracing::error!("{what} is in the trust directory and not registered: {reason}");
                exchange.refuse(what);
            }
            _ => tracing::info!("registered: {what}"),
        }
        Ok(())
    }
}

fn set(all: &[Neighbour]) -> BTreeMap<CustodianId, ApprovedCustodian> {
    let one = |n: &Neighbour| {
        let (entity, identity) = (n.entity.clone(), KeyHash(n.identity));
        (n.id.clone(), ApprovedCustodian { entity, identity })
    };
    all.iter().map(one).collect()
}
