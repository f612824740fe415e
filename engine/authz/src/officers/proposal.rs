//! Proposals and the decisions on them.

use super::{
    Bootstrap, Context, Dependence, Floor, KeyHash, Officer, OfficerKey, OfficerRefusal,
    ProposalId, Roster, Statement, Waits, line,
};
use crate::auditor::Auditor;
use crate::envelope::Envelope;
use crate::identity::AuthorityRecord;
use quorate_core::types::{
    AccountId, AuditorId, AuthorityId, ChatId, CheckpointRef, CustodianId, HomeId, KeyId, NodeId,
    OfficerId, OrderId, PolicyId, StatementHash, WallMs,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const PROPOSAL_LIFE_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
/// How long a legal hold lasts unless the officers decide it again.
pub const HOLD_MS: u64 = 90 * 24 * 60 * 60 * 1000;
/// How long shares may move after the officers approved it.
pub const MOVE_MS: u64 = 90 * 24 * 60 * 60 * 1000;
/// How long an approved node can fetch its first key.
pub const NODE_APPROVAL_MS: u64 = 7 * 24 * 60 * 60 * 1000;
pub const PROPOSALS_OPEN_MAX: usize = 64;
const REASON_BYTES_MAX: usize = 1024;

/// Statements in one [`ChatBranch`].
pub const KEPT_STATEMENTS_MAX: usize = 64;

/// Consecutive statements of a chat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChatBranch {
    pub chat: ChatId,
    /// The number of the first one.
    pub from: u64,
    pub keep: Vec<StatementHash>,
}

/// An action that an officer asks the others to approve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    pub custodian: CustodianId,
    /// A fresh number, so that the same action can be proposed again under another id.
    pub number: u64,
    pub act: Action,
    /// Recorded in the log; 1 to 1,024 printable bytes.
    pub reason: String,
    /// The proposer, whose signature counts as an approval.
    pub by: OfficerId,
    /// When it was proposed. A permission does not undo a restriction that came later.
    pub signed_ms: WallMs,
    pub expires_ms: WallMs,
}

/// An action that needs a quorum of officers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
#[strum(serialize_all = "snake_case")]
pub enum Action {
    /// The new key must also sign the proposal.
    AddOfficer {
        officer: Officer,
    },
    /// The officer's own approval does not count.
    RemoveOfficer {
        officer: OfficerId,
    },
    /// The new key must also sign the proposal. The old key's approval does not count.
    ReplaceKey {
        officer: OfficerId,
        public: OfficerKey,
    },
    SetQuorum {
        quorum: u8,
    },
    /// Numbers below the current floor change nothing.
    RaiseFloor {
        floor: Floor,
    },
    SetWaits {
        waits: Waits,
    },
    /// Sets how many other custodians must cosign a decision. `None` means more than half.
    SetWitnesses {
        witnesses: Option<std::num::NonZeroU8>,
    },
    ApprovePolicy {
        /// The policy's canonical form, in hex.
        canonical: String,
        members: BTreeMap<CustodianId, Dependence>,
    },
    /// Lets shares move from one policy to another for [`MOVE_MS`], and approves the new policy.
    ApproveMove {
        from: PolicyId,
        /// The new policy's canonical form, in hex. It need not name this custodian.
        canonical: String,
        members: BTreeMap<CustodianId, Dependence>,
    },
    /// Lets keys of `policy` move without a spare dealer for [`MOVE_MS`], if only these do not deal.
    ///
    /// It replaces the policy's earlier declaration, so an empty set withdraws that.
    DeclareLost {
        policy: PolicyId,
        custodians: BTreeSet<CustodianId>,
    },
    Thaw {
        scope: ThawScope,
    },
    /// Destroys the shares of 1 to 64 keys for good.
    Shred {
        keys: Vec<ShredKey>,
    },
    /// Lets an auditor read the log's entries and disclosed fields.
    AdmitAuditor {
        auditor: Auditor,
    },
    DismissAuditor {
        auditor: AuditorId,
    },
    /// Serves a home. `ca` is the BLAKE3 hash of its CA certificates (DER).
    ApproveHome {
        home: HomeId,
        entity: String,
        ca: KeyHash,
    },
    WithdrawHome {
        home: HomeId,
    },
    /// Lets an identity authority confirm accounts.
    ApproveAuthority {
        record: AuthorityRecord,
    },
    WithdrawAuthority {
        authority: AuthorityId,
    },
    /// Sets the trusted custodians. The set includes this one, so that all can approve the same set.
    ApproveCustodians {
        custodians: BTreeMap<CustodianId, ApprovedCustodian>,
    },
    /// Lets the node whose public keys have this fingerprint join, and get the custodian's keys.
    ///
    /// It ends when the node attests a key, or after [`NODE_APPROVAL_MS`].
    ApproveNode {
        node: NodeId,
        key: KeyHash,
    },
    /// Lets operators install a key slot with one of these fingerprints. None lets them remove it.
    ///
    /// It replaces the earlier decision about this name.
    ApproveSlot {
        slot: CustodianId,
        keys: BTreeSet<KeyHash>,
    },
    /// Accepts a log after a rollback: reopens this custodian, or cosigns another's new history.
    #[serde(rename = "accept_head")]
    #[strum(serialize = "accept_head")]
    AcceptCheckpoint {
        #[serde(rename = "head")]
        checkpoint: CheckpointRef,
    },
    /// Agrees that another custodian replaces officers who have lost their quorum.
    EndorseOfficers {
        appointment: Box<Bootstrap>,
    },
    /// Makes this branch the chat's chain, and discards statements that conflict with it.
    SettleChat(ChatBranch),
    /// Discards these disputed statements of a forked account, and keeps its other ones.
    SettleFork {
        account: AccountId,
        discard: BTreeSet<StatementHash>,
    },
    /// Keeps the chat's shares for [`HOLD_MS`] despite deletions and expiries. Releases nothing.
    Hold {
        chat: ChatId,
    },
    EndHold {
        chat: ChatId,
    },
    /// Keeps the shares whose erasure is pending. A later deletion statement starts it again.
    CancelErasures {
        scope: ErasureScope,
    },
    SetErasureBudget {
        home: HomeId,
        budget: ErasureBudget,
    },
}

/// How many keys a home may have destroyed in a day. The larger of the two numbers applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureBudget {
    pub keys: std::num::NonZeroU32,
    /// Of the home's keys.
    pub percent: u8,
}

impl Default for ErasureBudget {
    fn default() -> Self {
        Self { keys: const { std::num::NonZeroU32::new(1_000).unwrap() }, percent: 1 }
    }
}

impl std::fmt::Display for ErasureBudget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} % of its keys a day, or {} if that is more", self.percent, self.keys)
    }
}

/// The pending erasures that one decision cancels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErasureScope {
    Home(HomeId),
    Chat(ChatId),
}

quorate_core::key_part! { enum ErasureScope { Home(home) = 0, Chat(chat) = 1 } }

/// The legal entity and identity key that officers approved under a custodian's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApprovedCustodian {
    pub entity: String,
    pub identity: KeyHash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ThawScope {
    All,
    Chat(ChatId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShredKey {
    pub chat: ChatId,
    pub key: KeyId,
}

const SHRED_KEYS_MAX: usize = 64;

impl Action {
    /// Returns the name used in log entries.
    pub fn name(&self) -> &'static str {
        self.into()
    }

    /// Turns the approval of a policy into that of a move to it. Other actions stay as they are.
    #[must_use]
    pub fn moving_from(self, from: PolicyId) -> Self {
        match self {
            Self::ApprovePolicy { canonical, members } => {
                Self::ApproveMove { from, canonical, members }
            }
            other => other,
        }
    }

    /// Returns the key that this action adds to the roster.
    pub fn joins(&self) -> Option<OfficerKey> {
        match self {
            Action::AddOfficer { officer } => Some(officer.public),
            Action::ReplaceKey { public, .. } => Some(*public),
            _ => None,
        }
    }

    /// Returns the officer whose own approval does not count.
    pub fn concerned(&self) -> Option<&OfficerId> {
        match self {
            Action::RemoveOfficer { officer } | Action::ReplaceKey { officer, .. } => Some(officer),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    Proposal(ProposalId),
    Order(OrderId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Approve,
    /// Also revokes the officer's own earlier approval.
    Reject,
    /// Only the proposer or submitter may withdraw.
    Withdraw,
}

impl Verdict {
    /// Returns the name used in log entries.
    pub fn name(self) -> &'static str {
        match self {
            Self::Approve => "approve",
            Self::Reject => "reject",
            Self::Withdraw => "withdraw",
        }
    }
}

/// One officer's signed decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Decision {
    pub custodian: CustodianId,
    pub subject: Subject,
    pub verdict: Verdict,
    pub officer: OfficerId,
    /// Recorded in the log; 1 to 1,024 printable bytes.
    pub reason: String,
}

impl Decision {
    /// Parses a decision and checks its signature, but not that the signer is in the roster.
    pub fn verified(envelope: &Envelope, at: &Context<'_>) -> Result<Self, OfficerRefusal> {
        let Statement::Decision(d) = Statement::read(envelope)? else {
            return Err(OfficerRefusal::Type("decision of an officer"));
        };
        at.meant(&d.custodian)?;
        let signed = at.signer(envelope)?.id();
        if signed != d.officer {
            let named = d.officer;
            return Err(OfficerRefusal::NotTheSigner { named, signed });
        }
        reason(&d.reason)?;
        Ok(d)
    }
}

fn reason(text: &str) -> Result<(), OfficerRefusal> {
    if line(text, REASON_BYTES_MAX) {
        return Ok(());
    }
    let why = format!("the reason must be 1 to {REASON_BYTES_MAX} printable bytes");
    Err(OfficerRefusal::Action(why))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProposalOutcome {
    /// Also the outcome of an expired proposal.
    Open,
    Carried,
    /// The quorum was reached, but the action was not possible.
    Failed,
    /// Too many officers rejected it for a quorum to be reached.
    Rejected,
    Withdrawn,
    /// The quorum was reached, and the action waits for cosignatures.
    Decided,
}

/// A proposal and its votes. It is never deleted, so that it cannot be replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalState {
    pub envelope: Envelope,
    pub by: OfficerId,
    pub expires_ms: WallMs,
    /// Includes the proposer.
    pub approvals: BTreeSet<OfficerId>,
    pub rejections: BTreeSet<OfficerId>,
    pub outcome: ProposalOutcome,
}

impl ProposalState {
    pub fn id(&self) -> ProposalId {
        ProposalId(self.envelope.hash())
    }

    pub fn proposal(&self) -> Result<Proposal, OfficerRefusal> {
        match Statement::read(&self.envelope)? {
            Statement::Proposal(p) => Ok(p),
            _ => Err(OfficerRefusal::Type("proposal")),
        }
    }

    /// Returns whether the proposal is open and a quorum of current officers has approved it.
    pub fn stands(&self, roster: &Roster) -> Result<bool, OfficerRefusal> {
        Ok(self.has_quorum(roster)? && self.outcome == ProposalOutcome::Open)
    }

    /// Returns whether those who approved are a quorum of `roster`.
    pub fn has_quorum(&self, roster: &Roster) -> Result<bool, OfficerRefusal> {
        Ok(roster.count(&self.approvals, self.proposal()?.act.concerned()) >= roster.quorum())
    }

    pub fn open(&self, now_ms: WallMs) -> bool {
        self.outcome == ProposalOutcome::Open && now_ms < self.expires_ms
    }
}

/// Checks a new proposal. Every officer who signed it counts as approving.
///
/// The caller must refuse an id that it has seen before.
pub fn propose(
    roster: &Roster,
    envelope: &Envelope,
    at: &Context<'_>,
) -> Result<ProposalState, OfficerRefusal> {
    let Statement::Proposal(p) = Statement::read(envelope)? else {
        return Err(OfficerRefusal::Type("proposal"));
    };
    at.meant(&p.custodian)?;
    reason(&p.reason)?;
    within_life(p.expires_ms, PROPOSAL_LIFE_MS_MAX, at)?;
    let mut signed: BTreeSet<_> = at.signers(envelope)?.iter().map(OfficerKey::id).collect();
    if let Some(key) = p.act.joins()
        && !signed.remove(&key.id())
    {
        return Err(OfficerRefusal::Possession(key.id()));
    }
    if let Some(stranger) = signed.iter().find(|id| !roster.has(id)) {
        return Err(OfficerRefusal::NotAnOfficer(*stranger));
    }
    if !roster.has(&p.by) {
        return Err(OfficerRefusal::NotAnOfficer(p.by));
    }
    match signed.first() {
        None => return Err(OfficerRefusal::Signers(0)),
        Some(other) if !signed.contains(&p.by) => {
            let (named, signed) = (p.by, *other);
            return Err(OfficerRefusal::NotTheSigner { named, signed });
        }
        Some(_) => {}
    }
    // Refuse an impossible action now, before more officers sign it.
    roster.after(&p.act)?;
    if let Action::Shred { keys } = &p.act
        && !(1..=SHRED_KEYS_MAX).contains(&keys.len())
    {
        let why = format!("{} keys to shred; 1 to {SHRED_KEYS_MAX} are allowed", keys.len());
        return Err(OfficerRefusal::Action(why));
    }
    Ok(ProposalState {
        envelope: envelope.clone(),
        by: p.by,
        expires_ms: p.expires_ms,
        approvals: signed,
        rejections: BTreeSet::new(),
        outcome: ProposalOutcome::Open,
    })
}

pub(crate) fn within_life(
    expires_ms: WallMs,
    max_ms: u64,
    at: &Context<'_>,
) -> Result<(), OfficerRefusal> {
    let now_ms = at.now_ms;
    if expires_ms <= now_ms {
        return Err(OfficerRefusal::Expired { expires_ms, now_ms });
    }
    let life_ms = expires_ms - now_ms;
    if life_ms > max_ms {
        return Err(OfficerRefusal::Life { life_ms, max_ms });
    }
    Ok(())
}

/// Returns the state after one more decision.
pub fn decide(
    roster: &Roster,
    state: &ProposalState,
    d: &Decision,
    at: &Context<'_>,
) -> Result<ProposalState, OfficerRefusal> {
    if d.subject != Subject::Proposal(state.id()) {
        return Err(OfficerRefusal::Unknown(format!("{:?}", d.subject)));
    }
    if !roster.has(&d.officer) {
        return Err(OfficerRefusal::NotAnOfficer(d.officer));
    }
    match state.outcome {
        ProposalOutcome::Open => {}
        ProposalOutcome::Carried => return Err(OfficerRefusal::Closed("carried out")),
        ProposalOutcome::Failed => return Err(OfficerRefusal::Closed("failed")),
        ProposalOutcome::Rejected => return Err(OfficerRefusal::Closed("rejected")),
        ProposalOutcome::Withdrawn => return Err(OfficerRefusal::Closed("withdrawn")),
        // The proposer can still withdraw it.
        ProposalOutcome::Decided if d.verdict == Verdict::Withdraw => {}
        ProposalOutcome::Decided => {
            return Err(OfficerRefusal::Closed("decided, and waits for cosignatures"));
        }
    }
    if state.outcome == ProposalOutcome::Open && !state.open(at.now_ms) {
        return Err(OfficerRefusal::Expired { expires_ms: state.expires_ms, now_ms: at.now_ms });
    }
    if !roster.has(&state.by) {
        return Err(OfficerRefusal::ProposerGone(state.by));
    }
    let mut next = state.clone();
    match d.verdict {
        Verdict::Approve => {
            if state.rejections.contains(&d.officer) || !next.approvals.insert(d.officer) {
                return Err(OfficerRefusal::Twice(d.officer));
            }
        }
        Verdict::Reject => {
            next.approvals.remove(&d.officer);
            if !next.rejections.insert(d.officer) {
                return Err(OfficerRefusal::Twice(d.officer));
            }
            let concerned = next.proposal()?.act.concerned().copied();
            let may = roster.count(roster.officers().keys(), concerned.as_ref());
            let against = roster.count(&next.rejections, concerned.as_ref());
            if may - against < roster.quorum() {
                next.outcome = ProposalOutcome::Rejected;
            }
        }
        Verdict::Withdraw if d.officer == state.by => next.outcome = ProposalOutcome::Withdrawn,
        Verdict::Withdraw => {
            let (named, signed) = (state.by, d.officer);
            return Err(OfficerRefusal::NotTheSigner { named, signed });
        }
    }
    Ok(next)
}
