//! What waits until other custodians have cosigned this custodian's log.
//!
//! | | acts | and then |
//! |---|---|---|
//! | a share is released under a grant or mandate | at commit | nothing more is waited for |
//! | **restriction**: freeze, shred, removal, revocation; officers who leave, a higher quorum, floor or wait; a home, authority or auditor withdrawn | at commit | it is *confirmed* when its entry is cosigned |
//! | **permission**: order, thaw, policy, home, authority, set of custodians, auditor, new officer or key, a lower quorum or shorter wait | when its entry is cosigned: in the `apply` of the [`Cosigned`](crate::Cosigned) that says so | |
//! | the first officers | at commit | it takes rights from operators; theirs that wait end with it |
//! | accepting a head after a rollback | at commit | whoever lost a head cosigns nobody, and nobody its new log: waiting would be for ever |
//!
//! *Cosigned* means by more than half of the other custodians that count here: two histories
//! never both have as many. Nothing waits
//!
//! - where no other custodian counts: nobody is there to see anything;
//! - before the first share was stored: no permission can let anything out yet. So a deployment is set up before its
//!   custodians run; what was permitted then is in the log that they cosign afterwards.
//!
//! Nobody waits in a circle. A witness cosigns whoever's descriptor it has, whether or not its officers have approved
//! them, and needs no permission for it. A set of custodians is cosigned by the set before it. Custodians that are gone
//! for good can be replaced all the same: the same set, decided again after [`REPLACE_WITNESSES_MS`], acts at commit.
//!
//! A restriction ends the permissions that wait and that it contradicts: a freeze is not undone by an earlier thaw.
//!
//! | row | written by | value |
//! |---|---|---|
//! | `0x48`, entry (8) | permissions that wait | [`WaitingRow`] |
//! | `0x49`, order, officer | approvals of an order | the entry of the approval |
//! | `0x4a`, chain | statements that take something away | the newest one's entry |

use crate::state::chains::custodians;
use crate::state::rows::{self, CHAT_EPOCH, WAITING, get};
use crate::state::witness::cosigned;
use quorate_authz::chain::ChainId;
use quorate_authz::identity::RECOVERY_WAIT_MS;
use quorate_authz::officers::{Act, ProposalId, Roster, ThawScope};
use quorate_authz::orders::{COOL_OFF_MS_MIN, OrderState, OrderStatus};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{CustodianId, OfficerId, WallMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Most permissions that wait at once.
pub const WAITING_MAX: usize = 256;
/// A set of custodians that waited so long acts when it is decided once more, in milliseconds of entry time.
pub const REPLACE_WITNESSES_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// A permission that was decided, and acts once its entry is cosigned. Key: the entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRow {
    /// The [`Act`], as JSON: that of officers, or what an operator did as one.
    pub act: String,
    /// The proposal that it was; `None`: an operator's, of a custodian without officers.
    pub proposal: Option<ProposalId>,
    /// Entry time of the decision.
    pub time_ms: WallMs,
}

impl WaitingRow {
    /// What waits.
    ///
    /// # Errors
    /// [`KvError`] when the row is damaged.
    pub fn act(&self) -> Result<Act, KvError> {
        serde_json::from_str(&self.act).map_err(|e| KvError(format!("a waiting permission: {e}")))
    }
}

/// Who has to cosign, and how far each is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witnesses {
    /// How many of them.
    pub needed: usize,
    /// Entries that each of the other custodians has cosigned; 0: none.
    pub seen: BTreeMap<CustodianId, u64>,
}

impl Witnesses {
    /// Entries that enough of them have cosigned.
    pub fn size(&self) -> u64 {
        let mut sizes: Vec<u64> = self.seen.values().copied().collect();
        sizes.sort_unstable_by(|a, b| b.cmp(a));
        sizes.get(self.needed - 1).copied().unwrap_or(0)
    }

    /// Whether enough have cosigned `entry`.
    pub fn saw(&self, entry: u64) -> bool {
        entry < self.size()
    }

    /// Who has not cosigned `entry`.
    pub fn missing(&self, entry: u64) -> BTreeSet<CustodianId> {
        let behind = self.seen.iter().filter(|(_, size)| **size <= entry);
        behind.map(|(id, _)| id.clone()).collect()
    }
}

/// Why nothing waits, or for whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitsFor {
    /// No other custodian counts here.
    Nobody,
    /// No share was ever stored here.
    NothingYet,
    /// These.
    Witnesses(Witnesses),
}

impl WaitsFor {
    /// Whether `entry` need not be waited for any more.
    pub fn saw(&self, entry: u64) -> bool {
        match self {
            Self::Nobody | Self::NothingYet => true,
            Self::Witnesses(w) => w.saw(entry),
        }
    }
}

/// For whose cosignatures things wait here now.
///
/// # Errors
/// [`KvError`] when the store fails or a row is damaged.
pub fn waits_for(kv: &dyn KvRead) -> Result<WaitsFor, KvError> {
    let others = custodians(kv)?.map(|row| row.others).unwrap_or_default();
    if others.is_empty() {
        return Ok(WaitsFor::Nobody);
    }
    // Of every share that was stored a row stays here, unless its dealing was never opened.
    if kv.scan(&[CHAT_EPOCH], &[CHAT_EPOCH + 1], 1, false)?.is_empty() {
        return Ok(WaitsFor::NothingYet);
    }
    let by = cosigned(kv)?.map(|row| row.by).unwrap_or_default();
    let seen = others.into_keys().map(|id| {
        let size = by.get(&id).map_or(0, |b| b.size);
        (id, size)
    });
    let seen: BTreeMap<_, _> = seen.collect();
    Ok(WaitsFor::Witnesses(Witnesses { needed: seen.len() / 2 + 1, seen }))
}

/// Permissions that wait, the oldest first, each with its entry.
///
/// # Errors
/// [`KvError`] when the store fails or a row is damaged.
pub fn waiting(kv: &dyn KvRead) -> Result<Vec<(u64, WaitingRow)>, KvError> {
    let found = kv.scan(&[WAITING], &[WAITING + 1], WAITING_MAX, false)?;
    let one = |(key, value): &(Vec<u8>, Vec<u8>)| Ok((entry_of(key)?, rows::decode(value)?));
    found.iter().map(one).collect()
}

fn entry_of(key: &[u8]) -> Result<u64, KvError> {
    let entry = key.get(1..).and_then(|b| b.try_into().ok());
    entry
        .map(u64::from_be_bytes)
        .ok_or_else(|| KvError("waiting row with a key of another shape".into()))
}

/// The entry that last took something away in `chain`: a signed end of the chain says that this is done.
///
/// # Errors
/// [`KvError`] when the store fails or the row is damaged.
pub fn restricted_at(kv: &dyn KvRead, chain: &ChainId) -> Result<Option<u64>, KvError> {
    get(kv, &rows::restricted_key(chain))
}

/// Where an order stands. Approvals that are not cosigned let nothing out.
///
/// # Errors
/// [`KvError`] when the store fails or a row is damaged.
pub fn order_status(
    kv: &dyn KvRead,
    state: &OrderState,
    roster: &Roster,
    cool_off_ms: u64,
    now_ms: WallMs,
) -> Result<OrderStatus, KvError> {
    let status = state.status(roster, cool_off_ms, now_ms);
    if !status.releases() {
        return Ok(status);
    }
    let waits = waits_for(kv)?;
    let mut seen = state.clone();
    let mut unseen = BTreeSet::new();
    for officer in state.approvals.keys() {
        let at: Option<u64> = get(kv, &rows::approval_key(&state.id(), officer))?;
        // Those without a row were made before anything waited.
        if at.is_some_and(|entry| !waits.saw(entry)) {
            unseen.insert(*officer);
        }
    }
    seen.approvals.retain(|who: &OfficerId, _| !unseen.contains(who));
    Ok(match seen.status(roster, cool_off_ms, now_ms).releases() {
        true => status,
        false => OrderStatus::Uncosigned,
    })
}

/// Whether `act` lets more happen than before; `roster`: the officers now, if there are any.
pub(crate) fn lets_more(act: &Act, roster: Option<&Roster>) -> bool {
    match act {
        Act::Thaw { .. }
        | Act::ApprovePolicy { .. }
        | Act::ApproveHome { .. }
        | Act::ApproveAuthority { .. }
        | Act::ApproveCustodians { .. }
        | Act::AdmitAuditor { .. }
        | Act::AddOfficer { .. }
        | Act::ReplaceKey { .. } => true,
        Act::SetQuorum { quorum } => roster.is_some_and(|r| usize::from(*quorum) < r.quorum()),
        Act::SetWaits { waits } => {
            let now = roster.map(Roster::waits).unwrap_or_default();
            let shorter = |new: Option<u64>, old: Option<u64>, unset: u64| {
                new.is_some_and(|new| new < old.unwrap_or(unset))
            };
            shorter(waits.cool_off_ms, now.cool_off_ms, COOL_OFF_MS_MIN)
                || shorter(waits.recovery_ms, now.recovery_ms, RECOVERY_WAIT_MS)
        }
        // Whoever leaves takes an approval along, and an objection only with the vote that it was.
        Act::RemoveOfficer { .. }
        | Act::RaiseFloor { .. }
        | Act::Shred { .. }
        | Act::DismissAuditor { .. }
        | Act::WithdrawHome { .. }
        | Act::WithdrawAuthority { .. }
        | Act::AcceptHead { .. } => false,
    }
}

/// What a restriction forbids that a waiting permission would allow.
#[derive(Clone, Copy)]
pub(crate) enum Forbids<'a> {
    /// Releases in this scope.
    Releases(ThawScope),
    /// What this act of officers takes away.
    By(&'a Act),
}

impl Forbids<'_> {
    pub(crate) fn contradicts(&self, waits: &Act) -> bool {
        match (self, waits) {
            (Self::Releases(frozen), Act::Thaw { scope }) => frozen == scope,
            (Self::By(Act::WithdrawHome { home: gone }), Act::ApproveHome { home, .. }) => {
                gone == home
            }
            (Self::By(Act::WithdrawAuthority { authority }), Act::ApproveAuthority { record }) => {
                *authority == record.id
            }
            (Self::By(Act::DismissAuditor { auditor: gone }), Act::AdmitAuditor { auditor }) => {
                *gone == auditor.id()
            }
            _ => false,
        }
    }
}
