//! Follows each logged deletion until its home has had the keys destroyed.
//!
//! Once a custodian has destroyed a share or scheduled that, the home has done its part there.
//! `find_overdue` then checks the custodian.
//!
//! The custodians that logged a key must satisfy a policy, and so must those that still hold it. So
//! one custodian can neither accuse the home nor cover for it.

use super::deletions::OVERDUE_MS;
use super::disclosed_fields::DisclosedFields;
use super::evidence::{Evidence, names_signer};
use super::{FreezeEvent, Replay, ReplayedLogs};
use crate::finding::{Code, Findings, names};
use crate::input::KnownPolicy;
use crate::words::{counted, time};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::evidence::read_cancellation;
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, HomeId, KeyId, WallMs};
use quorate_log::{Entry, Event, HexBytes, KeyOutcome, LoggedName, Subject};
use quorate_protocol::erasure::RENEW_MS;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How far the clocks of a signing device and a home may differ.
const CLOCKS_MS_MAX: u64 = 3 * 60 * 60 * 1000;

/// The hash of a deletion statement.
type StatementId = HexBytes<32>;

/// The first entry of one log that shows a deletion statement.
#[derive(Debug, Serialize, Deserialize)]
struct Sighting {
    home: Option<HomeId>,
    entry: u64,
    time_ms: WallMs,
    pending_until_ms: Option<WallMs>,
}

/// A share that deletions cover.
#[derive(Debug, Default, Serialize, Deserialize)]
struct DueShare {
    statements: BTreeSet<StatementId>,
    chat: Option<ChatId>,
    /// The newest entry that covered it.
    named: u64,
    expires_ms: Option<WallMs>,
    /// When the home last asked for its erasure, and had to wait for the budget.
    asked_ms: Option<WallMs>,
    /// Whether the custodian has destroyed it, or has scheduled that.
    is_settled: bool,
}

/// What one log says about deletions.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Deletions {
    statements: BTreeMap<StatementId, Sighting>,
    cancelled: BTreeSet<StatementId>,
    cancellable: BTreeSet<StatementId>,
    shares: BTreeMap<KeyId, DueShare>,
    /// The confirmed takeovers. Each restore has one.
    takeovers: Vec<(Option<HomeId>, WallMs)>,
    inherited_freezes: Vec<FreezeEvent>,
}

impl Deletions {
    /// Forgets the chats of old deletions, and returns the inherited freezes, which also name some.
    pub(super) fn forget_before(&mut self, kept: u64) -> &mut Vec<FreezeEvent> {
        self.shares.values_mut().filter(|s| s.named < kept).for_each(|share| share.chat = None);
        &mut self.inherited_freezes
    }

    pub(super) fn is_cancelled(&self, statement: [u8; 32]) -> bool {
        self.cancelled.contains(&HexBytes(statement))
    }

    pub(super) fn entry(&mut self, entry: &Entry, fields: &DisclosedFields) {
        match &entry.event {
            Event::Deletion { what, authority, pending_until_ms, .. } => {
                // The end of a shared chat is pending even if its statement does not say so.
                if pending_until_ms.is_some()
                    || matches!(what, LoggedName::Clear | LoggedName::Chat)
                {
                    self.cancellable.insert(*authority);
                }
                self.cover(entry, fields, (*authority, *pending_until_ms), KeyOutcome::Due);
            }
            // These show a deletion even if the home has not handed its statement over.
            Event::MandateRelease(release) => {
                self.cover(entry, fields, (release.authority, None), KeyOutcome::Released);
            }
            Event::Erase { authority: Some(authority), .. } => {
                self.cover(entry, fields, (*authority, None), KeyOutcome::ErasureBudget);
            }
            Event::Takeover { is_confirmed: true, .. } if entry.is_done() => {
                self.takeovers.push((entry.home.clone(), entry.time_ms));
            }
            Event::MoveFreeze(freeze) | Event::MoveThaw(freeze) if entry.is_done() => {
                let (chat, on) = (fields.chat(0), matches!(entry.event, Event::MoveFreeze(_)));
                if freeze.scope == Subject::All || chat.is_some() {
                    self.inherited_freezes.push(FreezeEvent { at_ms: entry.time_ms, chat, on });
                }
            }
            _ => {}
        }
        for line in &entry.keys {
            let Some(share) = self.shares.get_mut(&line.key) else { continue };
            match line.outcome {
                KeyOutcome::ErasureBudget => share.asked_ms = Some(entry.time_ms),
                KeyOutcome::Destroyed | KeyOutcome::Scheduled | KeyOutcome::MovedAway => {
                    share.is_settled = true;
                    line.successor.into_iter().for_each(|next| self.pass_on(&line.key, next));
                }
                _ => {}
            }
        }
    }

    /// Records that a statement covers the entry's keys with this outcome.
    fn cover(
        &mut self,
        entry: &Entry,
        fields: &DisclosedFields,
        (id, pending_until_ms): (StatementId, Option<WallMs>),
        outcome: KeyOutcome,
    ) {
        for line in entry.keys.iter().filter(|line| line.outcome == outcome) {
            self.statements.entry(id).or_insert_with(|| Sighting {
                home: entry.home.clone(),
                entry: entry.index,
                time_ms: entry.time_ms,
                pending_until_ms,
            });
            let share = self.shares.entry(line.key).or_default();
            share.statements.insert(id);
            share.chat = share.chat.or(fields.chat(line.chat.into()));
            share.named = entry.index;
            share.expires_ms = share.expires_ms.or(line.due_ms);
            // Officers have cancelled the earlier erasure, and this statement begins another.
            share.is_settled &= outcome != KeyOutcome::Due;
        }
    }

    /// Lets a pending deletion cover a key that another deletion brought about during its day.
    fn pass_on(&mut self, old: &KeyId, next: KeyId) {
        let Some(DueShare { statements, chat, named, expires_ms, .. }) = self.shares.get(old)
        else {
            return;
        };
        let is_pending = |id: &&StatementId| {
            let until_ms = self.statements.get(*id).and_then(|seen| seen.pending_until_ms);
            until_ms.is_some_and(|until_ms| next.made_ms() + CLOCKS_MS_MAX < until_ms)
        };
        let pending = Vec::from_iter(statements.iter().filter(is_pending).copied());
        if !pending.is_empty() {
            let new = DueShare {
                chat: *chat,
                named: *named,
                expires_ms: *expires_ms,
                ..DueShare::default()
            };
            self.shares.entry(next).or_insert(new).statements.extend(pending);
        }
    }

    /// Returns from when the home could carry out a deletion.
    ///
    /// A restored home begins again. Only the first takeover counts, or a home could hide a
    /// deletion by taking over every few days.
    fn begins_ms(&self, seen: &Sighting) -> WallMs {
        let mut later = self.takeovers.iter().filter(|t| t.0 == seen.home && t.1 >= seen.time_ms);
        let since_ms = later.next().map_or(seen.time_ms, |(_, at_ms)| *at_ms);
        since_ms.saturating_add(seen.pending_until_ms.map_or(0, |_| PENDING_MS))
    }
}

/// Adds up the freezes that cover `chat` within a period. Any freeze may cover an unknown chat.
fn frozen_ms(events: &[FreezeEvent], chat: Option<ChatId>, (from, to): (WallMs, WallMs)) -> u64 {
    let (mut scopes, mut last_ms, mut total_ms) = (BTreeSet::new(), from, 0);
    for event in events.iter().filter(|e| e.chat.zip(chat).is_none_or(|(a, b)| a == b)) {
        let at_ms = event.at_ms.min(to).max(last_ms);
        total_ms += if scopes.is_empty() { 0 } else { at_ms - last_ms };
        last_ms = at_ms;
        _ = if event.on { scopes.insert(event.chat) } else { scopes.remove(&event.chat) };
    }
    total_ms + if scopes.is_empty() { 0 } else { to.saturating_sub(last_ms) }
}

impl Replay {
    /// Checks that a device signed the statement of a `deletion` entry, and that it names the keys.
    pub(super) fn check_deletion(
        &mut self,
        entry: &Entry,
        fields: &DisclosedFields,
        id: &StatementId,
    ) {
        let why = match self.signed_deletion(entry, id.0).0 {
            Evidence::Valid(proven)
                if !entry.keys.iter().all(|line| self.covers(&proven.statement, line, fields)) =>
            {
                "it does not name all of these keys".to_owned()
            }
            Evidence::Valid(_) | Evidence::Unavailable => return,
            Evidence::Invalid(why) => why,
        };
        let what = format!("the statement does not support the logged deletion: {why}");
        self.find(Code::DeletionInvented, entry, what);
    }

    /// Records the cancellation of the deletion `id`, unless the evidence shows that it is invented.
    pub(super) fn cancel_deletion(
        &mut self,
        entry: &Entry,
        fields: &DisclosedFields,
        id: &StatementId,
    ) {
        let why = match fields.evidence().map(read_cancellation) {
            _ if !entry.is_done() => return,
            None if entry.evidence.is_none() => {
                Some("the log does not have its signed text".into())
            }
            None => None,
            Some(Err(why)) => Some(why.to_string()),
            Some(Ok(c)) if c.cancels.0 != id.0 || c.deployment != self.deployment => {
                Some("it cancels another deletion".into())
            }
            Some(Ok(c))
                if !names_signer(fields, c.account, c.device)
                    || self.is_never_enrolled(&c.account, &c.device, c.at_ms) =>
            {
                Some("no device of the account that the entry names signed it".into())
            }
            Some(Ok(_)) => None,
        };
        match why {
            None => _ = self.deletions.cancelled.insert(*id),
            Some(why) => {
                let what = format!("the statement does not support the logged cancellation: {why}");
                self.find(Code::DeletionInvented, entry, what);
            }
        }
    }

    /// Whether this custodian still holds a share whose erasure the home should have obtained.
    fn awaits_home(
        &self,
        (home, key): (&HomeId, &KeyId),
        since_ms: WallMs,
        now_ms: WallMs,
    ) -> bool {
        let (due, stored) = (self.deletions.shares.get(key), self.shares.get(key));
        let is_held = match stored {
            Some(share) if self.home_of(share) != Some(home) => false,
            Some(share) => share.destroyed.is_none() && !share.erased && !share.is_cancelled,
            // The entry that stored it was pruned, so a cancellation by officers would not show.
            None => self.from > 0 && due.is_some_and(|d| !d.is_settled && d.asked_ms.is_none()),
        };
        // The custodian destroys an expired share by itself.
        let expires_ms = due.and_then(|due| due.expires_ms).or(stored.and_then(|s| s.due_ms));
        if !is_held || self.is_former || expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            return false;
        }
        // While the budget is used up, the custodian logs only one request in a week.
        let asked_ms = due.and_then(|due| due.asked_ms).map(|ms| ms.saturating_add(RENEW_MS));
        let since_ms = since_ms.max(asked_ms.unwrap_or(0));
        let chat = due.and_then(|due| due.chat).or(stored.and_then(|share| share.chat));
        let frozen_ms = self.frozen_ms(chat, (since_ms, now_ms));
        since_ms.saturating_add(frozen_ms).saturating_add(OVERDUE_MS) < now_ms
    }

    /// Adds up this custodian's own and inherited freezes of a chat within a period.
    pub(super) fn frozen_ms(&self, chat: Option<ChatId>, period: (WallMs, WallMs)) -> u64 {
        let inherited_ms = frozen_ms(&self.deletions.inherited_freezes, chat, period);
        frozen_ms(&self.freeze_events, chat, period).saturating_add(inherited_ms)
    }
}

/// Reports each deletion whose keys can still be opened, because `home` has not asked for more.
///
/// Both the custodians that logged a key as due and those that still hold it must satisfy a policy.
/// So a single custodian can neither accuse the home nor cover for it. The home could leave an
/// earlier policy out of its journal, so `chartered` has those of all revisions.
pub(crate) fn find_unfinished(
    (home, policies): (&HomeId, &[KnownPolicy]),
    chartered: &[&Policy],
    logs: &ReplayedLogs<'_>,
    now_ms: WallMs,
    found: &mut Findings,
) {
    let mut late = BTreeMap::<_, Vec<(&CustodianId, &Sighting, WallMs)>>::new();
    for (custodian, (log @ Replay { deletions, .. }, _)) in logs {
        for (key, share) in &deletions.shares {
            for (id, seen) in share.statements.iter().map(|id| (id, &deletions.statements[id])) {
                let begins_ms = deletions.begins_ms(seen);
                // A former custodian's log may end before a cancellation.
                let known_ms = seen.pending_until_ms.map_or(now_ms, |_| log.judged_ms(now_ms));
                if seen.home.as_ref() == Some(home)
                    && begins_ms.saturating_add(OVERDUE_MS) < known_ms
                    && !(deletions.cancelled.contains(id) && deletions.cancellable.contains(id))
                {
                    late.entry((id, key)).or_default().push((*custodian, seen, begins_ms));
                }
            }
        }
    }
    let mut unfinished = BTreeMap::new();
    for ((id, key), sightings) in &late {
        let Some(since_ms) = sightings.iter().map(|(.., begins_ms)| *begins_ms).max() else {
            continue;
        };
        let witnesses = BTreeSet::from_iter(sightings.iter().map(|(by, ..)| (*by).clone()));
        let holding =
            logs.iter().filter(|(_, (log, _))| log.awaits_home((home, key), since_ms, now_ms));
        let holders = BTreeSet::from_iter(holding.map(|(custodian, _)| (*custodian).clone()));
        let mut all = policies.iter().map(|known| &known.policy).chain(chartered.iter().copied());
        if all.any(|policy| policy.satisfied_by(&witnesses))
            && policies.iter().any(|known| known.policy.satisfied_by(&holders))
        {
            unfinished.entry(*id).or_insert((0, sightings[0], holders)).0 += 1usize;
        }
    }
    for (id, (keys, (by, seen, _), holders)) in unfinished {
        let what = format!(
            "home {home} has not carried out deletion {id} of {} (entry {} of {by}): {} can still open {} of the deleted content",
            time(seen.time_ms),
            seen.entry,
            names(&holders),
            counted(keys, "key"),
        );
        found.add_about(Code::DeletionUnfinished, home.as_str(), id, what);
    }
}
