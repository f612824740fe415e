//! Whom this custodian believes: homes, identity authorities, other custodians.
//!
//! Without officers, what operators register takes effect. With them, what took effect
//! before stays, and everything else waits for their quorum: a home that they did not approve
//! with its present CA stores and obtains nothing, an authority attests nobody, and no
//! custodian tells anything about accounts and chats.

use super::{Draft, Run};
use crate::command::Chained;
use crate::command::register::{
    CUSTODIANS_MAX, RegisterAuthority, RegisterCustodians, RegisterHome,
};
use crate::command::reply::Effect;
use crate::state::rows::{self, CUSTODIANS, CustodiansRow, HomeRow, ROSTER};
use quorate_authz::chain::Source;
use quorate_authz::identity::{AuthorityRecord, ENTITY_BYTES_MAX};
use quorate_authz::officers::{Act, ApprovedCustodian, Dependence, Floor, KeyHash};
use quorate_core::types::kv::KvError;
use quorate_core::types::{AuthorityId, CustodianId, HomeId, PublicKey};
use std::collections::{BTreeMap, BTreeSet};

/// Most authorities and homes registered at a custodian.
const REGISTERED_MAX: usize = 64;

/// The beginning of what every home is told that officers did not approve.
const HOME_NOT_APPROVED: &str = "home_not_approved";

fn waits(what: &str, verb: &str) -> String {
    format!(
        "{what} waits for this custodian's officers: it takes their quorum (`quorate officer propose … {verb}`)"
    )
}

impl Run<'_> {
    fn has_officers(&self) -> Result<bool, KvError> {
        Ok(self.kv.get(&[ROSTER])?.is_some())
    }

    pub(super) fn register_home(
        &mut self,
        draft: &mut Draft<'_>,
        c: &RegisterHome,
    ) -> Result<Effect, KvError> {
        draft.entry.operator = Some(c.operator.mark());
        draft.entry.reason = Some(c.reason.clone());
        draft.entry.home = Some(c.home.clone());
        let known = rows::home_entities(self.kv)?;
        let row: Option<HomeRow> = rows::get(self.kv, &rows::home_row_key(&c.home))?;
        if known.get(&c.home) == Some(&c.entity) && row.is_some_and(|r| r.ca == c.ca) {
            return Ok(Effect::Unchanged);
        }
        if self.has_officers()? {
            let what = format!("home {} of {}", c.home, c.entity);
            return Ok(
                draft.refuse(format!("{HOME_NOT_APPROVED}: {}", waits(&what, "approve-home")))
            );
        }
        if let Err(why) = self.home_fits(&c.home)? {
            return Ok(draft.refuse(why));
        }
        let act =
            Act::ApproveHome { home: c.home.clone(), entity: c.entity.clone(), ca: KeyHash(c.ca) };
        self.permit(draft, &act, None)
    }

    /// Why `home` cannot count here, if so.
    fn home_fits(&self, home: &HomeId) -> Result<Result<(), String>, KvError> {
        let known = rows::home_entities(self.kv)?;
        if known.len() >= REGISTERED_MAX && !known.contains_key(home) {
            return Ok(Err(format!("{REGISTERED_MAX} homes are registered")));
        }
        Ok(Ok(()))
    }

    fn admit_home(
        &mut self,
        draft: &mut Draft<'_>,
        home: &HomeId,
        (entity, ca): (&String, [u8; 32]),
    ) -> Result<Effect, KvError> {
        if let Err(why) = self.home_fits(home)? {
            return Ok(draft.refuse(why));
        }
        let entry = draft.entry.index;
        rows::put(self.kv, &rows::home_key(home), entity)?;
        rows::put(self.kv, &rows::home_row_key(home), &HomeRow { ca, entry })?;
        Ok(Effect::Done)
    }

    pub(super) fn register_authority(
        &mut self,
        draft: &mut Draft<'_>,
        c: &RegisterAuthority,
    ) -> Result<Effect, KvError> {
        draft.entry.operator = Some(c.operator.mark());
        draft.entry.reason = Some(c.reason.clone());
        draft.entry.identity_authority = Some(c.record.id.clone());
        let known = rows::authorities(self.kv)?;
        if known.get(&c.record.id) == Some(&c.record) {
            return Ok(Effect::Unchanged);
        }
        if self.has_officers()? {
            let what = format!("authority {} of {}", c.record.id, c.record.entity);
            return Ok(draft
                .refuse(format!("authority_not_approved: {}", waits(&what, "approve-authority"))));
        }
        if let Err(why) = self.authority_fits(&c.record)? {
            return Ok(draft.refuse(why));
        }
        let record = c.record.clone();
        self.permit(draft, &Act::ApproveAuthority { record }, None)
    }

    /// Why `record` cannot count here, if so.
    fn authority_fits(&self, record: &AuthorityRecord) -> Result<Result<(), String>, KvError> {
        if let Err(e) = record.check() {
            return Ok(Err(e.to_string()));
        }
        let known = rows::authorities(self.kv)?;
        // Its own statements rotate its keys; a registration never replaces them.
        if known.get(&record.id).is_some_and(|row| row != record) {
            let why = "the authority is registered with other keys; its identity key's statements rotate them, and another identity key needs the old one withdrawn first";
            return Ok(Err(why.into()));
        }
        if known.len() >= REGISTERED_MAX && !known.contains_key(&record.id) {
            return Ok(Err(format!("{REGISTERED_MAX} authorities are registered")));
        }
        let mut others = known.values().filter(|o| o.id != record.id);
        Ok(match others.find(|o| shares_a_key(o, record)) {
            Some(other) => Err(format!("authority {} has one of these keys", other.id)),
            None => Ok(()),
        })
    }

    fn admit_authority(
        &mut self,
        record: &AuthorityRecord,
    ) -> Result<Result<Effect, String>, KvError> {
        if let Err(why) = self.authority_fits(record)? {
            return Ok(Err(why));
        }
        rows::put(self.kv, &rows::authority_key(&record.id), record)?;
        Ok(Ok(Effect::Done))
    }

    pub(super) fn register_custodians(
        &mut self,
        draft: &mut Draft<'_>,
        c: &RegisterCustodians,
    ) -> Result<Effect, KvError> {
        draft.entry.operator = Some(c.operator.mark());
        draft.entry.reason = Some(c.reason.clone());
        let row: Option<CustodiansRow> = rows::get(self.kv, &[CUSTODIANS])?;
        if row.as_ref().is_some_and(|r| r.others == c.custodians) {
            return Ok(Effect::Unchanged);
        }
        if self.has_officers()? {
            let known = row.map(|r| r.others).unwrap_or_default();
            let new = c.custodians.iter();
            let new = new.filter(|(id, c)| known.get(id) != Some(c));
            let new: Vec<_> = new.map(|(id, c)| format!("{id} of {}", c.entity)).collect();
            let what = format!("another set of custodians (new: {})", new.join(", "));
            return Ok(draft.refuse(format!(
                "custodian_not_approved: {}",
                waits(&what, "approve-custodians")
            )));
        }
        let custodians = c.custodians.clone();
        self.permit(draft, &Act::ApproveCustodians { custodians }, None)
    }

    fn admit_custodians(
        &mut self,
        draft: &Draft<'_>,
        mut others: BTreeMap<CustodianId, ApprovedCustodian>,
    ) -> Result<Effect, KvError> {
        others.remove(&self.custody.custodian);
        let entry = draft.entry.index;
        rows::put(self.kv, &[CUSTODIANS], &CustodiansRow { others, entry })?;
        Ok(Effect::Done)
    }

    /// Whether officers' act about whom to believe can be carried out now.
    pub(super) fn believable(
        &self,
        act: &Act,
        floor: &Floor,
    ) -> Result<Result<(), String>, KvError> {
        let entity = |text: &str| match (1..=ENTITY_BYTES_MAX).contains(&text.len()) {
            true => Ok(()),
            false => Err(format!("an entity's name has 1 to {ENTITY_BYTES_MAX} bytes")),
        };
        let there = |key: &[u8], what: String| {
            let found = self.kv.get(key)?.is_some() || self.would_overrule(act)?;
            Ok(found.then_some(()).ok_or(format!("{what} does not count here")))
        };
        match act {
            Act::ApproveHome { home, entity: name, .. } => Ok(match entity(name) {
                Ok(()) => self.home_fits(home)?,
                no => no,
            }),
            Act::WithdrawHome { home } => there(&rows::home_key(home), format!("home {home}")),
            Act::ApproveAuthority { record } => self.authority_fits(record),
            Act::WithdrawAuthority { authority } => {
                let what = format!("authority {authority}");
                there(&rows::authority_key(authority), what)
            }
            Act::ApproveCustodians { custodians } => {
                let names = custodians.values().try_for_each(|c| entity(&c.entity));
                Ok(names.and_then(|()| self.set_fits(custodians, floor)))
            }
            _ => Ok(Ok(())),
        }
    }

    /// A set that cannot meet the floor whatever the policy is none to believe.
    fn set_fits(
        &self,
        custodians: &BTreeMap<CustodianId, ApprovedCustodian>,
        floor: &Floor,
    ) -> Result<(), String> {
        if custodians.len() > CUSTODIANS_MAX {
            let n = custodians.len();
            return Err(format!("{n} custodians; {CUSTODIANS_MAX} at most are allowed"));
        }
        match custodians.get(&self.custody.custodian) {
            None => return Err("this custodian is not in the set; name it as well".into()),
            Some(own) if own.identity.0 != self.custody.identity => {
                return Err("the set names another identity key for this custodian".into());
            }
            Some(_) => {}
        }
        let all: BTreeSet<CustodianId> = custodians.keys().cloned().collect();
        let stated = |(id, c): (&CustodianId, &ApprovedCustodian)| {
            let (entity, blocs) = (c.entity.clone(), BTreeSet::new());
            (id.clone(), Dependence { entity, blocs })
        };
        let members = custodians.iter().map(stated).collect();
        let satisfied = |set: &BTreeSet<CustodianId>| *set == all;
        floor.admits(&all, &members, &satisfied).map_err(|e| e.to_string())
    }

    /// Carries out what officers decided about whom to believe; `None`: another act.
    pub(super) fn believe(
        &mut self,
        draft: &mut Draft<'_>,
        act: &Act,
    ) -> Result<Option<Effect>, KvError> {
        Ok(Some(match act {
            Act::ApproveHome { home, entity, ca } => {
                draft.entry.home = Some(home.clone());
                self.admit_home(draft, home, (entity, ca.0))?
            }
            Act::WithdrawHome { home } => {
                draft.entry.home = Some(home.clone());
                self.kv.delete(&rows::home_key(home))?;
                self.kv.delete(&rows::home_row_key(home))?;
                Effect::Done
            }
            Act::ApproveAuthority { record } => {
                draft.entry.identity_authority = Some(record.id.clone());
                match self.admit_authority(record)? {
                    Ok(effect) => effect,
                    Err(why) => draft.refuse(why),
                }
            }
            Act::WithdrawAuthority { authority } => self.forget_authority(draft, authority)?,
            Act::ApproveCustodians { custodians } => {
                self.admit_custodians(draft, custodians.clone())?
            }
            _ => return Ok(None),
        }))
    }

    fn forget_authority(
        &mut self,
        draft: &mut Draft<'_>,
        id: &AuthorityId,
    ) -> Result<Effect, KvError> {
        draft.entry.identity_authority = Some(id.clone());
        self.kv.delete(&rows::authority_key(id))?;
        Ok(Effect::Done)
    }

    /// Whether officers keep everything from `home`, believed under `ca`; the entry says so then.
    pub(super) fn turned_away(
        &self,
        draft: &mut Draft<'_>,
        (home, ca): (&HomeId, &[u8; 32]),
    ) -> Result<bool, KvError> {
        if !self.has_officers()? {
            return Ok(false);
        }
        let row: Option<HomeRow> = rows::get(self.kv, &rows::home_row_key(home))?;
        let why = match row {
            Some(row) if row.ca == *ca => return Ok(false),
            Some(_) => "this custodian's officers approved this home with another CA",
            None => "this custodian's officers did not approve this home",
        };
        draft.refuse(format!("{HOME_NOT_APPROVED}: {why}"));
        Ok(true)
    }

    /// The refusal of a statement that other custodians told whom the officers did not approve.
    pub(super) fn not_to_be_heard(
        &self,
        draft: &mut Draft<'_>,
        c: &Chained,
    ) -> Result<Option<Effect>, KvError> {
        if c.source == Source::Client || !self.has_officers()? {
            return Ok(None);
        }
        let row: Option<CustodiansRow> = rows::get(self.kv, &[CUSTODIANS])?;
        let others = row.map(|r| r.others).unwrap_or_default();
        let stranger = |(id, key): &(&CustodianId, &[u8; 32])| {
            others.get(*id).is_none_or(|c| c.identity.0 != **key)
        };
        let by = match c.told_by.iter().find(stranger) {
            Some((id, _)) => id.to_string(),
            None if c.told_by.is_empty() => "nobody".into(),
            None => return Ok(None),
        };
        Ok(Some(draft.refuse(format!(
            "custodian_not_approved: told by {by}, whom this custodian's officers did not approve with that identity key"
        ))))
    }
}

/// Two authorities never share a key: one signature would stand for both.
pub(super) fn shares_a_key(a: &AuthorityRecord, b: &AuthorityRecord) -> bool {
    let keys = |r: &AuthorityRecord| -> BTreeSet<PublicKey> {
        let statement = r.keys.iter().map(|k| k.public);
        statement.chain([r.identity_key]).collect()
    };
    !keys(a).is_disjoint(&keys(b))
}
