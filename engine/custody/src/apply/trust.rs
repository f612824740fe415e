//! Rules for the homes, identity authorities and other custodians that officers approve.
//!
//! Without an approval, a home stores and gets no share, an authority confirms no account, and
//! statements relayed by another custodian are refused. An approved home is served only for its own
//! chats and key ids.

use super::decisions::{ActionResult, impossible};
use super::{Draft, Run};
use crate::command::reply::Effect;
use crate::command::trust::{CUSTODIANS_MAX, Party, Unapproved};
use crate::command::{Chained, Command, Stamped};
use crate::state::accounts::other_home;
use crate::state::homes::{first_foreign_key, is_foreign_chat, known_homes};
use crate::state::moves::held_retirements::take_held;
use crate::state::{tables, view};
use quorate_authz::chain::Source;
use quorate_authz::identity::{AuthorityRecord, ENTITY_BYTES_MAX};
use quorate_authz::membership::ChatPayload;
use quorate_authz::officers::{ApprovedCustodian, Bootstrap, Dependence, Floor};
use quorate_core::planted::{Fault, planted};
use quorate_core::types::kv::KvError;
use quorate_core::types::{CustodianId, HomeId, PublicKey};
use quorate_log::Event;
use quorate_protocol::code::StatementCode;
use quorate_protocol::limits::APPROVED_MAX;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn require(condition: bool, otherwise: impl std::fmt::Display) -> ActionResult<()> {
    if condition { Ok(()) } else { Err(impossible(otherwise)) }
}

pub(super) fn check_entity(name: &str) -> ActionResult<()> {
    let fits = (1..=ENTITY_BYTES_MAX).contains(&name.len());
    require(fits, format!("an entity's name must have 1 to {ENTITY_BYTES_MAX} bytes"))
}

/// Logs, always as refused, a descriptor that operators added without the officers.
pub(super) fn unapproved(draft: &mut Draft<'_>, c: &Unapproved) -> Effect {
    draft.entry.operator = Some(c.operator.mark());
    let event = match &c.party {
        Party::Home(id) => {
            draft.entry.home = Some(id.clone());
            Event::RegisterHome {}
        }
        Party::Authority(id) => Event::RegisterAuthority { identity_authority: id.clone() },
        Party::Custodian(_) => Event::RegisterCustodians {},
    };
    draft.record(event);
    let ((role, id), entity) = (c.party.describe(), &c.entity);
    draft.refuse(format!(
        "{role}_not_approved: {role} {id} of {entity} waits for this custodian's officers; their quorum must accept a revision of the charter that admits it (`quorate officer accept`)"
    ))
}

impl Run<'_> {
    pub(super) fn check_home(&self, home: &HomeId, entity: &str) -> ActionResult<()> {
        check_entity(entity)?;
        self.check_tags([home])?;
        let known = view::home_entities(self.kv)?;
        let fits = known.len() < APPROVED_MAX || known.contains_key(home);
        require(fits, format!("{APPROVED_MAX} homes are approved already"))
    }

    /// Checks that none of `homes` shares its tag with another of them, or with a known home.
    pub(super) fn check_tags<'h>(
        &self,
        homes: impl IntoIterator<Item = &'h HomeId>,
    ) -> ActionResult<()> {
        let mut known = known_homes(self.kv)?;
        for home in homes {
            let tag = home.tag();
            if let Some(other) = known.iter().find(|other| *other != home && other.tag() == tag) {
                return Err(impossible(format!(
                    "homes {home} and {other} would give their keys the same tag; give the new home another name"
                )));
            }
            known.insert(home.clone());
        }
        Ok(())
    }

    pub(super) fn check_authority(&self, record: &AuthorityRecord) -> ActionResult<()> {
        record.check().map_err(impossible)?;
        let mut known = view::authorities(self.kv)?;
        // Only the authority's own statements rotate its keys.
        require(
            known.remove(&record.id).is_none_or(|old| old == *record),
            "the authority is approved with other keys; it rotates them itself, or must be withdrawn first",
        )?;
        require(
            known.len() < APPROVED_MAX,
            format!("{APPROVED_MAX} authorities are approved already"),
        )?;
        match known.values().find(|other| shares_a_key(other, record)) {
            Some(other) => Err(impossible(format!("authority {} has one of these keys", other.id))),
            None => Ok(()),
        }
    }

    /// Checks a set of custodians. It must be able to meet the floor under some policy.
    pub(super) fn check_custodians(
        &self,
        set: &BTreeMap<CustodianId, ApprovedCustodian>,
        floor: &Floor,
    ) -> ActionResult<()> {
        set.values().try_for_each(|c| check_entity(&c.entity))?;
        require(
            set.len() <= CUSTODIANS_MAX,
            format!("at most {CUSTODIANS_MAX} custodians are allowed"),
        )?;
        let own =
            set.get(&self.custody.custodian).map(|own| own.identity.0 == self.custody.identity);
        require(own.is_some(), "this custodian is not in the set; name it as well")?;
        require(own == Some(true), "the set names another identity key for this custodian")?;
        let all: BTreeSet<CustodianId> = set.keys().cloned().collect();
        let stated = |(id, c): (&CustodianId, &ApprovedCustodian)| {
            (id.clone(), Dependence { entity: c.entity.clone(), blocs: BTreeSet::new() })
        };
        floor
            .admits(&all, &set.iter().map(stated).collect(), &|some| *some == all)
            .map_err(impossible)
    }

    pub(super) fn check_endorsement(&self, appointment: &Bootstrap) -> ActionResult<()> {
        require(appointment.recovery.is_some(), "the statement does not replace officers")?;
        let (id, row) = (&appointment.custodian, crate::state::chains::custodians(self.kv)?);
        let approved = row.is_some_and(|row| row.others.contains_key(id));
        require(approved, format!("{id} is not one of the other custodians approved here"))
    }

    /// Refuses a whole command in which a home names what belongs to another one.
    ///
    /// An honest home never does, so it loses nothing by the other keys in the command.
    pub(super) fn refuse_other_home(
        &mut self,
        draft: &mut Draft<'_>,
        Stamped { command, caller, .. }: &Stamped,
    ) -> Result<Option<Effect>, KvError> {
        if let Some((home, keys)) = command.named_keys() {
            let Some(key) = first_foreign_key(self.kv, home, &keys)? else { return Ok(None) };
            // The command itself refuses a home that is not approved.
            if !tables::HOME.contains(self.kv, home)? {
                return Ok(None);
            }
            if let Command::Move(c) = command {
                take_held(self.kv, &c.batch)?;
            }
            draft.entry.home = Some(home.clone());
            draft.chat(&key.chat);
            let why = format!("other_home: key {} or its chat is another home's", key.key_id);
            return Ok(Some(draft.refuse(why)));
        }
        let Some(home) = caller.as_ref().map(|caller| &caller.home) else { return Ok(None) };
        let code = StatementCode::OtherHome;
        let refused = match command {
            Command::AccountStatement(c) => {
                other_home(self.kv, home, &c.envelope)?.map(|why| draft.refuse_statement(code, why))
            }
            Command::ChatStatement(c) => match c.envelope.read("chat statement") {
                Ok(ChatPayload::Genesis(g))
                    if g.home != *home && !planted(Fault::HomeUnchecked) =>
                {
                    Some(draft.refuse_statement(code, format!("the genesis names home {}", g.home)))
                }
                Ok(ChatPayload::Statement(s)) if is_foreign_chat(self.kv, home, &s.chat)? => {
                    draft.chat(&s.chat);
                    draft.refuse_statement(code, "the chat is another home's");
                    // An unknown chat gets the same answer.
                    Some(Effect::Behind { have: None, got: s.number })
                }
                _ => None,
            },
            _ => None,
        };
        if refused.is_some() {
            draft.entry.home = Some(home.clone());
        }
        Ok(refused)
    }

    /// Refuses the entry and returns `true` unless the officers approved `home` with this CA.
    pub(super) fn refuse_unapproved_home(
        &mut self,
        draft: &mut Draft<'_>,
        (home, ca): (&HomeId, &[u8; 32]),
    ) -> Result<bool, KvError> {
        if self.series.home.as_ref().is_some_and(|last| last.0 == *home && last.1 == *ca) {
            return Ok(false);
        }
        let row = tables::HOME.get(self.kv, home)?;
        let why = match row {
            Some(row) if row.ca == *ca => {
                self.series.home = Some((home.clone(), *ca));
                return Ok(false);
            }
            Some(_) => "this custodian's officers approved this home with another CA",
            None => "this custodian's officers did not approve this home",
        };
        draft.refuse(format!("home_not_approved: {why}"));
        Ok(true)
    }

    /// Refuses a statement that was relayed by a custodian that the officers did not approve.
    pub(super) fn refuse_unapproved_relay(
        &self,
        draft: &mut Draft<'_>,
        c: &Chained,
    ) -> Result<Option<Effect>, KvError> {
        if c.senders.is_empty() && c.source != Source::Held {
            return Ok(None);
        }
        let row = tables::CUSTODIANS.get(self.kv, ())?;
        let others = row.map(|r| r.others).unwrap_or_default();
        let stranger = |(id, key): &(&CustodianId, &[u8; 32])| {
            others.get(*id).is_none_or(|c| c.identity.0 != **key)
        };
        let by = match c.senders.iter().find(stranger) {
            Some((id, _)) => id.to_string(),
            None if c.senders.is_empty() => "nobody".into(),
            None => return Ok(None),
        };
        let why = format!(
            "relayed by {by}, which this custodian's officers did not approve with that identity key"
        );
        Ok(Some(draft.refuse_statement(StatementCode::CustodianNotApproved, why)))
    }
}

/// Two authorities must not share a key: one signature would count for both.
pub(super) fn shares_a_key(a: &AuthorityRecord, b: &AuthorityRecord) -> bool {
    let keys = |r: &AuthorityRecord| -> BTreeSet<PublicKey> {
        let statement = r.keys.iter().map(|k| k.public);
        statement.chain([r.identity_key]).collect()
    };
    !keys(a).is_disjoint(&keys(b))
}
