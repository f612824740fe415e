//! Checks revisions of the charter, and puts them into effect.
//!
//! Every refusal comes from the checks, which write nothing, so a revision is never half in effect.

use super::decisions::{ActionResult, impossible};
use super::trust::{check_entity, require, shares_a_key};
use super::{Draft, Run};
use crate::command::Command;
use crate::command::trust::CUSTODIANS_MAX;
use crate::state::charter::charter;
use crate::state::homes::key_counts;
use crate::state::log::losses::declared_lost;
use crate::state::log::waiting::waiting;
use crate::state::moves::homes_that_left;
use crate::state::rows::{CharterRow, MoveApproval, Withdrawals};
use crate::state::{tables, view};
use quorate_authz::envelope::BeyondLevel;
use quorate_authz::identity::AuthorityRecord;
use quorate_authz::officers::{
    Action, CharterRevision, EARLIER_REVISIONS_MAX, FORMER_POLICIES_MAX, Floor, HOMES_MAX, MOVE_MS,
    REPLACE_WITNESSES_MS, Roster,
};
use quorate_core::planted::{Fault, planted};
use quorate_core::policy::Policy;
use quorate_core::types::kv::KvError;
use quorate_core::types::{WallMs, table};
use quorate_core::version::OLDEST_LEVEL;
use quorate_protocol::limits::APPROVED_MAX;
use std::collections::BTreeSet;

const MERGE: &str = "if other companies have accepted the other branch, ask a home for a revision that follows both: `quorate setup revise --merge CHARTER`";

impl Run<'_> {
    /// Checks that `revision` descends from the one in effect, and from those decided before `entry`.
    pub(super) fn check_succession(
        &self,
        revision: &CharterRevision,
        entry: u64,
    ) -> ActionResult<()> {
        let number = revision.number;
        require(number > 0, "revisions are numbered from 1")?;
        let ancestors = (number - 1).min(EARLIER_REVISIONS_MAX as u64);
        require(
            revision.earlier.len() as u64 == ancestors,
            format!("revision {number} must list the hashes of {ancestors} earlier revisions"),
        )?;
        let in_effect = charter(self.kv)?;
        let mut level = in_effect.as_ref().map_or(OLDEST_LEVEL, |row| row.level);
        let mut accepted = Vec::from_iter(in_effect.map(|row| (row.number, row.hash)));
        for (_, row) in waiting(self.kv)?.into_iter().filter(|(at, _)| *at < entry) {
            if let Action::AcceptCharter(earlier) = row.act()? {
                accepted.push((earlier.number, earlier.hash));
                level = level.max(earlier.level);
            }
        }
        for (known, hash) in accepted.into_iter().rev() {
            let why = match revision.ancestor(known) {
                Some(listed) if *listed == hash => continue,
                Some(_) if revision.merged.contains(&(known, hash)) => continue,
                _ if planted(Fault::CharterAncestryUnchecked) => continue,
                Some(_) => format!("does not descend from it; {MERGE}"),
                None if (number, revision.hash) == (known, hash) => {
                    "needs no second acceptance".into()
                }
                None if number == known => format!("has another hash; {MERGE}"),
                None if number < known => "is older".into(),
                None => "is too far ahead to list it; first accept a revision in between".into(),
            };
            return Err(impossible(format!(
                "the officers have accepted revision {known} with hash {hash}, and this revision {number} {why}"
            )));
        }
        require(
            revision.level >= level,
            format!("the revision lowers the feature level from {level} to {}", revision.level),
        )
    }

    /// Fails if a statement in `command` is beyond the level of the charter in effect.
    ///
    /// Nodes of two versions would read such a statement differently, so nothing may read it first.
    pub(super) fn check_level(
        &self,
        command: &Command,
    ) -> Result<Result<(), BeyondLevel>, KvError> {
        let highest = command.envelopes().into_iter().max_by_key(|signed| signed.level());
        let Some(signed) = highest.filter(|signed| signed.level() > OLDEST_LEVEL) else {
            return Ok(Ok(()));
        };
        let agreed = match planted(Fault::LevelUnchecked) {
            true => u32::MAX,
            false => charter(self.kv)?.map_or(OLDEST_LEVEL, |row| row.level),
        };
        Ok(signed.require_level(agreed.min(table::level(self.kv)?)))
    }

    /// Checks the parties as they would be after `revision`, and its policy.
    pub(super) fn check_revision(
        &self,
        revision: &CharterRevision,
        policy: &Policy,
        floor: &Floor,
    ) -> ActionResult<()> {
        for (what, count, max) in [
            ("homes", revision.homes.len(), HOMES_MAX),
            ("authorities", revision.authorities.len(), APPROVED_MAX),
            ("merged revisions", revision.merged.len(), EARLIER_REVISIONS_MAX),
            ("former policies", revision.moves_from.len(), FORMER_POLICIES_MAX),
            ("lost custodians", revision.lost.len(), CUSTODIANS_MAX),
        ] {
            require(count <= max, format!("{count} {what}; at most {max} are allowed"))?;
        }
        require(
            !(tables::LEFT.contains(self.kv, ())?
                && policy.identities().contains_key(&self.custody.custodian)),
            "this custodian has left, so no policy can name it; join again under another name",
        )?;
        require(!revision.homes.is_empty(), "the revision lists no home")?;
        revision.homes.values().try_for_each(|home| check_entity(&home.entity))?;
        // Any home can write a revision, and must not be able to end another one's chats with it.
        for home in view::home_entities(self.kv)?.into_keys() {
            require(
                revision.homes.contains_key(&home),
                format!(
                    "the revision removes home {home}, whose chats nobody could read any more; if you mean that, first decide `withdraw-home {home}`, then accept a fresh revision"
                ),
            )?;
        }
        self.check_custodians(&revision.custodians, floor)?;
        self.check_tags(revision.homes.keys())?;
        self.check_removals(revision)?;
        floor
            .admits(&policy.custodians(), &revision.members, &|set| policy.satisfied_by(set))
            .map_err(impossible)?;
        for (id, identity) in policy.identities() {
            let both = revision.custodians.get(id).zip(revision.members.get(id));
            require(
                both.is_some_and(|(c, member)| {
                    c.identity.0 == *identity && c.entity == member.entity
                }),
                format!(
                    "the revision does not list {id} with the identity key and entity of its policy"
                ),
            )?;
        }
        let mut checked: Vec<AuthorityRecord> = Vec::new();
        for record in &revision.authorities {
            let record = self.with_rotated_keys(record.clone())?;
            record.check().map_err(impossible)?;
            require(
                checked.iter().all(|other| other.id != record.id && !shares_a_key(other, &record)),
                format!("authority {} has the name or a key of another one", record.id),
            )?;
            checked.push(record);
        }
        Ok(())
    }

    /// Refuses to remove a custodian before every home has moved its keys away, unless it is lost.
    ///
    /// The home that wrote the revision knows only its own keys. A move that has begun may leave
    /// old shares, for example under a hold; they count only if they need the removed custodians.
    fn check_removals(&self, revision: &CharterRevision) -> ActionResult<()> {
        let peers = tables::CUSTODIANS.get(self.kv, ())?.map(|row| row.others).unwrap_or_default();
        let lost = &declared_lost(self.kv, 0)? | &revision.lost;
        let is_removed = |id: &_| !revision.custodians.contains_key(id) && !lost.contains(id);
        let removed = BTreeSet::from_iter(peers.into_keys().filter(is_removed));
        for ((home, id), keys) in key_counts(self.kv)? {
            let Some(row) = view::approved_policy(self.kv, &id)? else { continue };
            let policy = Policy::from_canonical(&row.canonical).map_err(impossible)?;
            let all = policy.custodians();
            let Some(needed) = all.intersection(&removed).next() else { continue };
            let is_spare = homes_that_left(self.kv, &id)?.contains(&home)
                && policy.satisfied_by(&(&all - &removed));
            require(
                is_spare || !tables::HOME.contains(self.kv, &home)?,
                format!(
                    "home {home} still has {keys} keys with shares at {needed}; wait until its move has finished (`quorate --home {home} move status`), or declare {needed} lost"
                ),
            )?;
        }
        Ok(())
    }

    /// Checks that no key depends on this custodian any more.
    pub(super) fn check_leaving(&self) -> ActionResult<()> {
        let policy = charter(self.kv)?.and_then(|row| Policy::from_canonical(&row.policy).ok());
        require(
            policy.is_some_and(|policy| !policy.identities().contains_key(&self.custody.custodian)),
            "the policy in effect still names this custodian; first accept a revision that replaces it",
        )?;
        let homes = BTreeSet::from_iter(key_counts(self.kv)?.into_keys().map(|(home, _)| home));
        let homes = Vec::from_iter(homes.iter().map(|home| home.as_str())).join(", ");
        require(
            !tables::SHARE.all().any(self.kv)?,
            format!(
                "this custodian still holds shares of {homes}; wait until the move and all pending deletions of each home have finished"
            ),
        )
    }

    /// Keeps a known authority's statement keys, so that no revision brings back a revoked one.
    fn with_rotated_keys(&self, record: AuthorityRecord) -> Result<AuthorityRecord, KvError> {
        Ok(match tables::AUTHORITY.get(self.kv, &record.id)? {
            Some(known) if known.identity_key == record.identity_key => {
                AuthorityRecord { keys: known.keys, ..record }
            }
            _ => record,
        })
    }

    /// Carries out those parts of a checked revision that change something and are not withdrawn.
    pub(super) fn accept_revision(
        &mut self,
        draft: &mut Draft<'_>,
        roster: &Roster,
        (revision, policy): (&CharterRevision, &Policy),
        signed_ms: WallMs,
    ) -> ActionResult<()> {
        let (before, now_ms) = (charter(self.kv)?, draft.time_ms());
        let withdrawn = Withdrawals::load(self.kv)?.after(revision, signed_ms);
        let is_same_policy = before.as_ref().is_some_and(|row| row.policy == policy.canonical());
        for mut part in self.withdraw_unlisted(revision)?.into_iter().chain(revision.parts()) {
            let applies = match &mut part {
                Action::ApproveHome { home, .. } if withdrawn.homes.contains_key(home) => false,
                Action::ApproveHome { home, entity, ca } => {
                    tables::HOME_ENTITY.put(self.kv, &*home, &*entity)?;
                    tables::HOME.get(self.kv, &*home)?.is_none_or(|row| row.ca != ca.0)
                }
                Action::ApproveAuthority { record } => {
                    *record = self.with_rotated_keys(record.clone())?;
                    !withdrawn.authorities.contains_key(&record.id)
                }
                Action::ApproveCustodians { custodians } => {
                    let others = custodians.iter().filter(|(id, _)| **id != self.custody.custodian);
                    let known = tables::CUSTODIANS.get(self.kv, ())?;
                    known.as_ref().is_none_or(|row| !others.eq(&row.others))
                }
                Action::ApprovePolicy { .. } => {
                    !is_same_policy && policy.identities().contains_key(&self.custody.custodian)
                }
                Action::ApproveMove { from, .. } => {
                    let route = (*from, policy.id());
                    match tables::MOVE.get(self.kv, route)?.filter(|_| is_same_policy) {
                        Some(known) => {
                            let renewed = MoveApproval { end_ms: now_ms + MOVE_MS, ..known };
                            tables::MOVE.put(self.kv, route, &renewed)?;
                            false
                        }
                        None => *from != policy.id(),
                    }
                }
                // It adds to the officers' own declarations below, instead of replacing them.
                Action::DeclareLost { .. } => false,
                _ => true,
            };
            if applies {
                self.perform(draft, roster, &part, signed_ms)?;
            }
        }
        let row = CharterRow {
            custodian: self.custody.custodian.clone(),
            number: revision.number,
            hash: revision.hash,
            level: revision.level,
            policy: policy.canonical(),
            policies: revision.moves_from.iter().copied().chain([policy.id()]).collect(),
            lost: revision.lost.clone(),
        };
        // A removed custodian stays declared, for peers that are behind and still wait for it.
        let mut found = before.map(|before| &before.lost - &row.lost).unwrap_or_default();
        found.retain(|id| revision.custodians.contains_key(id));
        self.end_losses(&found)?;
        self.add_losses(&row.policies, &withdrawn.lost_in(revision, signed_ms), now_ms)?;
        tables::WITHDRAWALS.put(self.kv, (), &withdrawn)?;
        Ok(tables::CHARTER.put(self.kv, (), &row)?)
    }

    /// Returns the actions that withdraw the authorities which `revision` does not list.
    fn withdraw_unlisted(&self, revision: &CharterRevision) -> Result<Vec<Action>, KvError> {
        let authorities = view::authorities(self.kv)?
            .into_keys()
            .filter(|id| revision.authorities.iter().all(|listed| listed.id != *id))
            .map(|authority| Action::WithdrawAuthority { authority });
        Ok(authorities.collect())
    }

    /// Remembers a restriction that later revisions must not undo.
    pub(super) fn record_withdrawal(
        &mut self,
        restriction: &Action,
        now_ms: WallMs,
    ) -> Result<(), KvError> {
        let mut row = Withdrawals::load(self.kv)?;
        match restriction {
            Action::WithdrawHome { home } => _ = row.homes.insert(home.clone(), now_ms),
            Action::WithdrawAuthority { authority } => {
                _ = row.authorities.insert(authority.clone(), now_ms)
            }
            Action::DeclareLost { .. } => {
                row.losses.extend(declared_lost(self.kv, 0)?.into_iter().map(|id| (id, now_ms)));
                row.no_losses_ms = Some(now_ms);
            }
            _ => return Ok(()),
        }
        tables::WITHDRAWALS.put(self.kv, (), &row)
    }

    /// Returns whether a revision with the same custodians has waited for [`REPLACE_WITNESSES_MS`].
    pub(super) fn repeats_overdue_custodians(
        &self,
        revision: &CharterRevision,
        now_ms: WallMs,
    ) -> Result<bool, KvError> {
        for (_, row) in waiting(self.kv)? {
            if row.time_ms.saturating_add(REPLACE_WITNESSES_MS) <= now_ms
                && let Action::AcceptCharter(overdue) = row.act()?
                && overdue.custodians == revision.custodians
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
