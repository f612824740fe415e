//! Decides which shares are released. The decision and its record are one committed entry.
//!
//! This module has the checks common to all releases. `grant`, `mandate` and `disclose` each add a
//! [`Permission`].

use super::{Draft, Run};
use crate::command::reply::{Effect, Granted, ReleaseGranted};
use crate::state::erasure::holds::hold;
use crate::state::erasure::pending::pending;
use crate::state::retention::prune_some;
use crate::state::rows::{self, RequestKey, RequestRow, ShareRow, TombstoneCause};
use crate::state::tables;
use crate::state::view::{self, Held};
use quorate_authz::budget::{ACCOUNT_BUDGET, DRILL_BUDGET, Exhausted, HOME_NODE_BUDGET};
use quorate_authz::deletion::MandateRefusal;
use quorate_authz::grant::GrantRefusal;
use quorate_core::crypto::labels;
use quorate_core::types::kv::{Kv, KvError, KvRead};
use quorate_core::types::{ChatId, HomeId, KeyId, NodeId, RequestId, WallMs, codec};
use quorate_log::{EntryRef, Event, HexBytes, KeyOutcome, Release};
use quorate_protocol::peer::{KeyRef, Refusal};

/// How long a request id stays bound to its request.
pub const REQUEST_KEEP_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The fields that all release commands share.
pub(super) struct ReleaseCall<'a> {
    pub request: RequestId,
    pub home: &'a HomeId,
    pub ca: [u8; 32],
    pub node: NodeId,
    /// Hash of the grant, deletion statement or order.
    pub authority: [u8; 32],
    pub lease_key: [u8; 32],
    pub keys: &'a [KeyRef],
}

impl ReleaseCall<'_> {
    fn request_key(&self) -> RequestKey {
        RequestKey { home: self.home.clone(), id: self.request }
    }
}

/// A valid grant, mandate or disclosure order.
pub(super) trait Permission {
    /// Runs before the share is looked up, so that a home learns nothing about other chats.
    fn check_chat(&self, kv: &dyn KvRead, chat: &ChatId) -> Result<(), Denial>;

    /// Whether it opens a key that is expired or due for erasure, while a legal hold keeps it.
    fn reaches_held_keys(&self) -> bool {
        false
    }

    /// Checks one share and counts its release.
    fn charge(&mut self, kv: &dyn KvRead, id: KeyId, row: &ShareRow) -> Result<(), Denial>;

    /// Stores the counts, and attaches new evidence. Called only if a share was released.
    fn save(&mut self, kv: &mut dyn Kv, draft: &mut Draft<'_>) -> Result<(), KvError>;
}

/// Why a request, or one key of it, is not served. The text goes into the log entry.
#[derive(Debug, thiserror::Error)]
pub(super) enum Denial {
    #[error("grant: {code}: {0}", code = .0.code())]
    Grant(#[from] GrantRefusal),
    #[error("mandate: {code}: {0}", code = .0.code())]
    Mandate(#[from] MandateRefusal),
    #[error("{0}")]
    Order(String),
    #[error("the request id is bound to another request")]
    RequestMismatch,
    #[error("the key is refused")]
    Key(Refusal),
    #[error(transparent)]
    Budget(#[from] Exhausted),
    #[error(transparent)]
    Store(#[from] KvError),
}

impl Denial {
    /// Returns the refusal for the home. A store failure is no decision, and aborts `apply`.
    fn into_refusal(self) -> Result<Refusal, KvError> {
        Ok(match self {
            Self::Grant(why) => Refusal::Grant(why),
            Self::Mandate(why) => Refusal::Mandate(why),
            Self::Order(_) => Refusal::Order,
            Self::RequestMismatch => Refusal::RequestMismatch,
            Self::Key(refusal) => refusal,
            Self::Budget(Exhausted { of, retry_ms }) => match of {
                ACCOUNT_BUDGET => Refusal::AccountBudget { retry_ms },
                _ if of.is(HOME_NODE_BUDGET) || of.is(DRILL_BUDGET) => {
                    Refusal::HomeNodeBudget { retry_ms }
                }
                _ => Refusal::OverallBudget { retry_ms },
            },
            Self::Store(e) => return Err(e),
        })
    }
}

impl Run<'_> {
    /// Decides a release under the permission that `verify` returns.
    pub(super) fn release_shares<P: Permission>(
        &mut self,
        draft: &mut Draft<'_>,
        event: fn(Release) -> Event,
        call: &ReleaseCall<'_>,
        verify: impl FnOnce(&mut Self, &mut Draft<'_>) -> Result<P, Denial>,
    ) -> Result<Effect, KvError> {
        let ReleaseCall { request, home, ca, node, authority, lease_key, keys } = *call;
        let now_ms = draft.time_ms();
        draft.record(event(Release {
            request,
            node,
            authority: HexBytes(authority),
            lease_key: HexBytes(lease_key),
            extra_budget: None,
            overall_budget: None,
        }));
        draft.entry.home = Some(home.clone());
        let refuse_all = |draft: &mut Draft<'_>, denial: Denial| {
            draft.refuse(denial.to_string());
            denial.into_refusal().map(|refusal| vec![Err(refusal); keys.len()])
        };
        let results = if self.refuse_unapproved_home(draft, (home, &ca))? {
            vec![Err(Refusal::HomeNotApproved); keys.len()]
        } else {
            // `verify` also runs for a reused request id, so that the entry names the account.
            match (self.bind_request(call, now_ms)?, verify(self, draft)) {
                (_, Err(Denial::Store(e))) => return Err(e),
                (None, _) => refuse_all(draft, Denial::RequestMismatch)?,
                (_, Err(denial)) => refuse_all(draft, denial)?,
                (Some(row), Ok(mut valid)) => self.release_keys(draft, call, row, &mut valid)?,
            }
        };
        for (key, result) in keys.iter().zip(&results) {
            let (outcome, version) = match result {
                Ok(granted) => (KeyOutcome::Released, Some(granted.version)),
                Err(refusal) => (outcome(*refusal), None),
            };
            draft.key(&key.chat, key.key_id, outcome, version);
        }
        // The caller fills in the leaf hash once the entry is complete.
        let entry = EntryRef { index: draft.entry.index, leaf: [0; 32], time_ms: now_ms };
        Ok(Effect::Released(ReleaseGranted { request, node, authority, lease_key, results, entry }))
    }

    fn release_keys(
        &mut self,
        draft: &mut Draft<'_>,
        call: &ReleaseCall<'_>,
        mut request: RequestRow,
        permission: &mut dyn Permission,
    ) -> Result<Vec<Result<Granted, Refusal>>, KvError> {
        let frozen = view::frozen_among(self.kv, call.keys.iter().map(|key| key.chat))?;
        let any_pending = tables::PENDING.all().any(self.kv)?;
        let mut release = |key: &KeyRef| -> Result<Granted, Denial> {
            permission.check_chat(self.kv, &key.chat)?;
            let held = view::share(self.kv, &key.key_id)?;
            let mut row = releasable(held, call.home, key).map_err(Denial::Key)?;
            // Such a share counts as destroyed even before the sweep removes it.
            let now_ms = draft.time_ms();
            let is_due = |erasure: rows::PendingRow| erasure.due_ms <= now_ms;
            let has_ended = row.expires_ms.is_some_and(|at| at <= now_ms)
                || any_pending && pending(self.kv, &key.key_id)?.is_some_and(is_due);
            if has_ended
                && !(permission.reaches_held_keys() && hold(self.kv, &key.chat, now_ms)?.is_some())
            {
                return Err(Denial::Key(Refusal::Tombstoned));
            }
            if frozen.contains(&key.chat) {
                return Err(Denial::Key(Refusal::Frozen));
            }
            permission.charge(self.kv, key.key_id, &row)?;
            if !row.released {
                row.released = true;
                tables::SHARE.put(self.kv, key.key_id, &row)?;
            }
            let ShareRow { chat, policy, commitment, version, wrapped, generation, newer, .. } =
                row;
            Ok(Granted {
                chat,
                key_id: key.key_id,
                purpose: row.epoch.purpose(),
                policy,
                commitment,
                version,
                wrapped,
                generation,
                newer,
            })
        };
        let mut results = Vec::with_capacity(call.keys.len());
        for key in call.keys {
            results.push(match release(key) {
                Ok(granted) => Ok(granted),
                Err(denial) => Err(denial.into_refusal()?),
            });
        }
        if results.iter().any(Result::is_ok) {
            permission.save(self.kv, draft)?;
            request.is_served = true;
            tables::REQUEST.put(self.kv, call.request_key(), &request)?;
        }
        Ok(results)
    }

    /// Frees the id of a new request that got no log entry, so that it leaves no rows either.
    pub(super) fn unbind_request(
        &mut self,
        id: &RequestKey,
        now_ms: WallMs,
    ) -> Result<(), KvError> {
        let row = tables::REQUEST.get(self.kv, id)?;
        if row.is_some_and(|row| row.time_ms == now_ms && !row.is_served) {
            tables::REQUEST.delete(self.kv, id)?;
            tables::REQUEST_AGE.delete(self.kv, (now_ms, id))?;
        }
        Ok(())
    }

    /// Binds the request id to this request. Returns `None` if it is bound to another one.
    fn bind_request(
        &mut self,
        call: &ReleaseCall<'_>,
        time_ms: WallMs,
    ) -> Result<Option<RequestRow>, KvError> {
        let fields = (call.keys, call.authority, call.lease_key, call.home, call.node);
        let binding = blake3::derive_key(labels::REQUEST_BINDING, &codec::encode(1, &fields));
        let id = call.request_key();
        if let Some(row) = tables::REQUEST.get(self.kv, &id)? {
            return Ok((row.binding == binding).then_some(row));
        }
        let row = RequestRow { binding, time_ms, is_served: false };
        tables::REQUEST.put(self.kv, &id, &row)?;
        tables::REQUEST_AGE.insert(self.kv, (time_ms, &id))?;
        if !self.series.is_pruned {
            let end_ms = time_ms.saturating_sub(REQUEST_KEEP_MS);
            self.series.is_pruned =
                prune_some(self.kv, tables::REQUEST, tables::REQUEST_AGE, end_ms)?;
        }
        Ok(Some(row))
    }
}

fn releasable(held: Held, home: &HomeId, key: &KeyRef) -> Result<ShareRow, Refusal> {
    match held {
        Held::Nothing => Err(Refusal::NotHeld),
        Held::Tombstone(stone) if stone.cause == TombstoneCause::Moved => Err(Refusal::NotHeld),
        Held::Tombstone(_) => Err(Refusal::Tombstoned),
        Held::Share(row) if row.home != *home => Err(Refusal::NotAuthorised),
        Held::Share(row) if row.chat != key.chat => Err(Refusal::WrongChat),
        Held::Share(row) => Ok(*row),
    }
}

fn outcome(refusal: Refusal) -> KeyOutcome {
    match refusal {
        // Damage shows only after the commit, when the leader unwraps the share.
        Refusal::NotHeld | Refusal::Damaged => KeyOutcome::NotHeld,
        Refusal::Tombstoned => KeyOutcome::Tombstoned,
        Refusal::Frozen => KeyOutcome::Frozen,
        Refusal::WrongChat => KeyOutcome::WrongChat,
        Refusal::RequestMismatch => KeyOutcome::RequestMismatch,
        Refusal::NotAuthorised | Refusal::Order | Refusal::Unrecognised => {
            KeyOutcome::NotAuthorised
        }
        Refusal::HomeNotApproved => KeyOutcome::HomeNotApproved,
        Refusal::AccountBudget { .. } => KeyOutcome::AccountBudget,
        Refusal::HomeNodeBudget { .. } => KeyOutcome::HomeNodeBudget,
        Refusal::OverallBudget { .. } => KeyOutcome::OverallBudget,
        Refusal::Grant(why) => KeyOutcome::Grant(why),
        Refusal::Mandate(why) => KeyOutcome::Mandate(why),
    }
}
