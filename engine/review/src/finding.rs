//! Findings: their codes, severity, strength of evidence and recommended action.

use crate::checklist::{Check, CheckState, DAMAGED_NEXT, Inconclusive};
use quorate_authz::periods::KeyStanding;
use quorate_core::types::{CustodianId, HomeId, PublicKey, WallMs};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Further findings of an audit are only counted.
const FINDINGS_MAX: usize = 10_000;
const ID_BYTES: usize = 8;

/// The strength of the evidence for a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Claim {
    /// Follows from signatures and hashes; anybody can check it.
    Proven,
    /// Signed by an accountable party, but not verifiable by others.
    Attested,
    /// Reported without a signature.
    Declared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// A rule was broken.
    Breach,
    /// Needs an explanation.
    Warning,
    /// Informational. The audit is still clean.
    Note,
}

macro_rules! names {
    ($type:ident { $($variant:ident => $text:literal),+ }) => {
        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $($type::$variant => $text),+ })
            }
        }
    };
}
names!(Claim { Proven => "proven", Attested => "attested", Declared => "declared" });
names!(Severity { Breach => "BREACH", Warning => "WARNING", Note => "note" });

macro_rules! codes {
    ($($(#[doc = $doc:literal])+ $name:ident: $text:literal, $severity:ident, $claim:ident, $next:literal;)+) => {
        /// Kinds of findings. Their names are part of the interface.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Code { $($(#[doc = $doc])+ #[serde(rename = $text)] $name),+ }

        impl Code {
            pub const ALL: &[Self] = &[$(Self::$name),+];
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text),+ }
            }
            pub fn severity(self) -> Severity {
                match self { $(Self::$name => Severity::$severity),+ }
            }
            pub fn claim(self) -> Claim {
                match self { $(Self::$name => Claim::$claim),+ }
            }
            /// Returns what the finding means: the variant's doc comment, on one line.
            pub fn meaning(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+).trim_start()),+ }
            }
            /// Returns the recommended action.
            pub fn next(self) -> &'static str {
                match self { $(Self::$name => $next),+ }
            }
        }
    };
}

// `docs/audit/findings.md` is generated from this list, so write the doc comments for auditors.
codes! {
    /// The checkpoint lacks the log key's signature, or has too few cosignatures.
    LogNotBelieved: "log_not_believed", Breach, Proven,
        "keep the checkpoint; ask another node, then the custodian's officers for a signed explanation";
    /// Old entries were changed, removed or reordered since the last audit.
    ///
    /// This counts even if no witness had cosigned them. Once you acknowledge the finding, later
    /// audits compare with the new history.
    LogRewritten: "log_rewritten", Breach, Proven,
        "keep both checkpoints as evidence and tell the officers of the other custodians";
    /// The custodian showed the auditor a shorter log than it showed its witnesses.
    LogOutdated: "log_outdated", Breach, Proven,
        "run the audit again; if the finding remains, ask the custodian's officers for the missing entries, and tell the other custodians";
    /// The custodian showed the auditor a different log than it showed its witnesses.
    LogForked: "log_forked", Breach, Proven,
        "export a bundle as evidence, tell the officers of the other custodians, and do not trust this log";
    /// The custodian was restored from an older copy, and lost cosigned entries.
    ///
    /// The finding says which entries were lost, and who accepted that. A rollback also gives
    /// `log_rewritten` if you had audited those entries, and `receipt_contradicted` for each lost
    /// release.
    LogRolledBack: "log_rolled_back", Warning, Attested,
        "ask the officers which freezes, shreds, removals of officers or auditors and withdrawn orders fell into that time, and check that each was repeated; earlier audits and the home's receipts may show the lost entries";
    /// The audit has not read a former custodian's log up to a final checkpoint.
    LogEnded: "log_ended", Note, Attested,
        "if an earlier auditor kept this log, continue from that directory; ask the former custodian to confirm that it destroyed its keys and disks";
    /// A decision lacks the signatures of a quorum of the officers in the log.
    ///
    /// The audit also reports a permission that took effect after it was cancelled, and an account
    /// that was closed without its owner's statement or absence.
    DecisionUnauthorised: "decision_unauthorised", Breach, Proven,
        "the custodian's software or its list of officers was tampered with: have it frozen, and tell its known officers";
    /// Officers were replaced, and the other custodians' logs lack the endorsements.
    EndorsementMissing: "endorsement_missing", Breach, Proven,
        "treat the custodian as taken over: tell its former officers and the other custodians";
    /// The custodian erased which people and chats some entries are about.
    FieldsErased: "fields_erased", Warning, Proven,
        "ask the officers who requested the erasure, and on what legal basis";
    /// The home says that it got shares, and the entry says that they were refused.
    ReleaseConcealed: "release_logged_as_refusal", Breach, Declared,
        "either the custodian hides a release or the home misreports a refusal: look up the request in the other custodians' logs";
    /// The log's hashes, root and entries do not match.
    LogBroken: "log_broken", Breach, Proven,
        "fetch the log again into a new directory; if the finding remains, do not trust this log";
    /// An entry has an earlier date than the one before it, or the wrong number.
    ///
    /// An earlier date is allowed only if officers set the time back and witnesses cosigned that.
    LogBackdated: "log_backdated", Breach, Proven,
        "ask the officers why an entry was written after the fact";
    /// A disclosed field names another person or chat than its entry recorded.
    FieldFalse: "opening_false", Breach, Declared,
        "fetch the log again, because your copy may have been changed; if the finding stays, ask the officers for the right account or chat";
    /// The custodian does not show a disclosed field, and has not logged its erasure.
    ///
    /// The audit also reports an entry that leaves out a required field.
    FieldWithheld: "opening_withheld", Warning, Declared,
        "ask the custodian for the fields; without them the entry cannot be checked";
    /// No signed grant, deletion statement or order in the log allows a release.
    ///
    /// For example, the key is older than 30 days, and no user signed for its date. The audit also
    /// reports shares that were moved without the officers' approval.
    ReleaseUnjustified: "release_unjustified", Breach, Proven,
        "freeze the custodian until its officers explain the entry";
    /// The custodian released shares under a grant or deletion that was too old.
    ///
    /// A grant lasts at most 15 minutes. A deletion statement lasts 60 days, not counting freezes.
    AuthorityOutlived: "authority_outlived", Breach, Proven,
        "the custodian runs modified software: have it frozen and inspected";
    /// A deletion statement was used too often, or for a key of a later round.
    MandateExceeded: "mandate_exceeded", Breach, Proven,
        "freeze the custodian and compare its software with the version it declares";
    /// The custodian released shares for an unknown or revoked device, or a non-member.
    ///
    /// Two cases are allowed: a grant for a chat that allowed subscribers, and a deletion statement
    /// whose signer has since left the chat or closed the account.
    ReleaseToStranger: "release_to_stranger", Breach, Proven,
        "tell the members of the chat; have the custodian frozen until its officers explain the entry";
    /// The custodian accepted a statement that the rules refuse.
    ///
    /// The statement is of an account, a chat or an authority's key. The audit also reports an
    /// entry that differs from its statement, names other signers, or has no evidence. It continues
    /// without that statement.
    StatementInvalid: "statement_invalid", Breach, Proven,
        "the custodian runs modified software: have it frozen and inspected, and tell the account's owner or the chat's members";
    /// The custodian released shares for a device that only its own log has enrolled.
    ///
    /// Two other logs know the account, and still lack the device four days later.
    DeviceUnconfirmed: "device_unconfirmed", Warning, Attested,
        "ask the account's owner whether the device is theirs, and the custodian's officers for its signed enrolment; without one, the custodian signed the grant itself";
    /// A custodian logged another date or round for a key than other holders did.
    ///
    /// At least half of the key's holders disagree with it. Either it lies so that its releases
    /// look allowed, or the home sent it other values.
    TermsDiffer: "terms_differ", Warning, Attested,
        "ask the custodian's officers and the home's operator to explain, because one of them runs modified software; do not rely on the dates of this custodian's releases";
    /// The custodian released a share of a frozen chat.
    ReleaseFrozen: "release_while_frozen", Breach, Proven,
        "the freeze failed: treat the frozen chats as exposed";
    /// The custodian released a share that it had logged as destroyed.
    ReleaseDestroyed: "release_after_destruction", Breach, Proven,
        "a destroyed share exists: treat the deletion as not done, and ask where the copy came from";
    /// The released share was never stored, or belongs to another home or chat.
    ReleaseNotHeld: "release_of_foreign_share", Breach, Proven,
        "ask the officers where the share came from";
    /// The custodian served a home that the chat's first statement does not name.
    ///
    /// It released shares to that home, or stored a share from it although it had that statement.
    /// If logs disagree about the statement, the majority decides.
    WrongHome: "wrong_home", Breach, Proven,
        "the custodian runs modified software: have it inspected, tell the chat's members, and ask the other home's operator why it asked";
    /// No deletion, expiry or decision allowed a share's destruction at that time.
    ///
    /// For example, the erasure came too early, was cancelled, or fell into a freeze or a legal
    /// hold. In a move, the log must have the confirmation of every new custodian; if a rollback
    /// lost that entry, the audit reports only `log_rolled_back`.
    DestroyedWithoutCause: "destroyed_without_cause", Breach, Proven,
        "the custodian runs modified software: have it inspected, and check that the other custodians still hold these keys";
    /// A deletion destroyed a share, although the epoch's new key never arrived.
    ///
    /// The custodian had waited a day for its share of that key.
    DestroyedWithoutSuccessor: "destroyed_without_successor", Warning, Proven,
        "ask the home's operator why the new key was not delivered, and check that the chat can still be read";
    /// A custodian without a legal hold has a share four days after it should be gone.
    ///
    /// The four days begin when the key expires, or when any log shows that a deletion erased the
    /// key or a move replaced its shares. They also run while the erasure waits for this
    /// custodian's budget.
    DeletionOverdue: "deletion_overdue", Warning, Proven,
        "ask the home's operator whether the custodian was asked to destroy the shares, and its officers why it has not";
    /// A custodian logged a deletion that no signed statement supports.
    ///
    /// The statement is missing, or does not name these keys.
    DeletionInvented: "deletion_invented", Breach, Proven,
        "the custodian runs modified software: have it inspected";
    /// Four days after a deletion, its keys can still be opened.
    ///
    /// The home has not had enough shares destroyed. The finding has the deletion's id, and ends
    /// when the keys are destroyed.
    DeletionUnfinished: "deletion_unfinished", Warning, Attested,
        "treat the content as not deleted, and ask the home's operator what the deletion waits for; if the home has lost it, for example with an old disk, its signer must delete again";
    /// A custodian refused keys whose expiry did not fit their chat's timer.
    ///
    /// It never stored them.
    TimerMismatch: "timer_mismatch", Note, Attested,
        "ask the home's operator to explain: a wrong clock or a timer that changed during a write causes a few, and many mean that the home tries to ignore timers";
    /// The custodian released more shares than its own release budgets allow.
    BudgetExceeded: "budget_exceeded", Breach, Proven,
        "compare the custodian's software with the version it declares";
    /// The custodian released shares under an order that was not in force.
    ///
    /// The order was not approved, in its cool-off, withdrawn or expired.
    OrderNotInForce: "order_not_in_force", Breach, Attested,
        "tell the court and the officers; the disclosed data must not be used";
    /// The custodian released shares of a chat or a date outside the order.
    OrderWider: "order_wider_than_approved", Breach, Proven,
        "tell the court and the officers; data outside the order must not be used";
    /// The custodian released shares under an order whose signed text nobody shows.
    SignedOrderMissing: "signed_order_missing", Warning, Declared,
        "ask the custodian for the signed order; its hash must equal the order id in the log";
    /// New officers were appointed without the quorum of the former ones.
    OfficersReplaced: "officers_replaced", Warning, Proven,
        "ask the former officers and the endorsing custodians to confirm that the quorum was lost";
    /// The home shows a receipt that no custodian signed, or one for another home.
    ReceiptInvented: "receipt_invented", Breach, Declared,
        "get the journal again from the home's operator: if it has this receipt, the home forged it; otherwise your copy was changed";
    /// The custodian signed a receipt that its log contradicts.
    ReceiptContradicted: "receipt_contradicted", Breach, Proven,
        "the custodian released without this entry, or rewrote it: keep the receipt as evidence";
    /// The custodian signed a receipt, and did not publish its entry in time.
    ReceiptUnproven: "receipt_unproven", Breach, Attested,
        "fetch the log again; if the entry still is not there, the custodian owes an explanation";
    /// A log has a release, and the home shows no receipt for it.
    ///
    /// This also happens in honest deployments: when a home's node crashes, an answer is lost, or a
    /// custodian stalls for some seconds.
    ReceiptHidden: "release_without_receipt", Warning, Declared,
        "a single case may be a lost reply; many mean that the home hides releases";
    /// The home signed an order's result that names a release which is in no log.
    ResultContradicted: "result_contradicted", Breach, Proven,
        "keep the result as evidence: either the home or the custodian signed a false statement";
    /// The home splits keys under a policy that a custodian's officers never approved.
    PolicyNotApproved: "policy_not_approved", Warning, Proven,
        "ask that custodian's officers to approve the policy; until then it accepts no shares";
    /// A custodian stored a new key's share under a policy that did not apply to it.
    ///
    /// A move in its own log had ended that policy, or no policy names this custodian, or it had
    /// left.
    StoredAfterMove: "stored_after_move", Breach, Proven,
        "the custodian runs modified software: have it inspected, and ask the home's operator why it still uses the old policy";
    /// A custodian encrypted parts of its shares to an unlogged key.
    ///
    /// In a move, custodians *deal* such parts to each other's sealing keys. The receiver's log key
    /// signed this sealing key, but the receiver's log does not have it.
    DealtToUnknownKey: "dealt_to_unknown_key", Warning, Attested,
        "run the audit again; if the finding remains, treat the receiver's log key and a key of a home's node as stolen, have the custodians frozen, and treat the dealt keys as exposed";
    /// A custodian dealt shares over a day ago, and no custodian stored new ones.
    ///
    /// The audit also reports this if the receiver's log does not cover the time of its sealing
    /// key.
    DealingUnconfirmed: "dealing_unconfirmed", Note, Attested,
        "ask the home's operator whether it began this move or refresh, and have it finished; if not, somebody else has a key of a home's node";
    /// A new key has shares under a former policy.
    ///
    /// They were stored over a day after two logs showed the move, or after the 90 days for
    /// starting it. If only one log has the key, either the home or that custodian is at fault.
    OldPolicyUsed: "old_policy_used", Warning, Attested,
        "ask the home's operator whether the home runs from old disks, and have it move these keys to the charter's policy (`quorate move start`)";
    /// Custodians that count separately have the same owner, CA or key.
    OneCustodian: "one_custodian", Breach, Attested,
        "put them into one failure domain, or replace one; until then the policy is weaker than it appears";
    /// One failure domain, such as the custodians of one country, can open chats alone.
    OpensTogether: "opens_together", Breach, Attested,
        "raise the threshold or nest the group as one member; then move the keys to the new policy";
    /// The same keys are or were a quorum of officers at independent custodians.
    ///
    /// The finding stays after these officers have left, so acknowledge it then.
    SameOfficers: "same_officers", Breach, Proven,
        "have each of these custodians appoint officers of its own, and check every order and move that the shared officers approved";
    /// A custodian has the same country, owner or CA as a home.
    NearHome: "near_home", Breach, Attested,
        "replace it: an authority that can compel the home can also compel this custodian";
    /// Custodians share a country, a provider, a network or a few officers.
    ///
    /// These officers are too few to decide for two independent custodians.
    SharedGround: "shared_ground", Note, Attested,
        "separate them where possible";
    /// A key's fault tolerance is below the write margin of its policy.
    ///
    /// A share that officers shredded counts as missing, until a custodian destroys another share
    /// because the key is not needed any more.
    MarginLost: "margin_lost", Warning, Proven,
        "find out which custodian lacks its share and why; rewrite important data under a new key";
    /// Too few custodians hold a key to open it.
    ///
    /// A key that shreds made unreadable stays lost, even if it is deleted later.
    KeyLost: "key_lost", Warning, Proven,
        "if officers shredded them, ask why, and tell the chats' members; otherwise check whether the home used these keys, and have the custodians search for the missing shares now";
    /// Too few custodians hold a key with which admins read removed texts.
    ///
    /// A home that crashes while it sends the shares never uses that key. The key expires within 72
    /// hours.
    AdminKeyIncomplete: "admin_key_incomplete", Note, Proven,
        "if the home crashed or lost custodians at that time, wait until the key expires; otherwise ask why its shares are missing";
    /// A bundle has another identity key under the name of a company that you trust.
    IdentityOther: "identity_other", Breach, Proven,
        "compare fingerprints by telephone before you trust anything in this bundle";
    /// A custodian says that shares in its log are missing or cannot be decrypted.
    ShareLost: "share_lost", Warning, Attested,
        "have its operators replace the affected node; if all nodes lack the shares, rewrite important data under new keys";
    /// A custodian signed that it opened a share, and a decoy shows that it did not.
    ///
    /// None of its answers about its shares count from then on.
    PossessionFalse: "possession_false", Breach, Attested,
        "distrust this custodian's answers; keep this one as evidence, and ask its officers which software it runs";
    /// The custodian answered a possession check, and its log lacks the question.
    PossessionUnrecorded: "possession_unrecorded", Breach, Proven,
        "keep the answer as evidence: the custodian unwrapped shares without a log entry, or rewrote its log";
    /// Custodians that together should open a chat did not open it.
    DrillFailed: "drill_failed", Breach, Declared,
        "find out who refused and why; until it is fixed, chats depend on custodians outside this set";
    /// Custodians that must not be enough opened a chat.
    DrillOpened: "drill_opened", Breach, Declared,
        "have the home stopped until its operators explain where the missing shares came from";
    /// The logs contradict the home's report of a drill.
    ///
    /// The home cites a release that is in no log, or that came from a custodian outside the
    /// drill's set.
    DrillContradicted: "drill_contradicted", Breach, Proven,
        "the home misreported the drill: do not trust its unverified statements";
    /// A node ran a program that is in no manifest that you gave with `--releases`.
    ProgramUnpublished: "program_unpublished", Warning, Attested,
        "if it is another release, add its manifest with --releases; otherwise ask the operator for the source of this program";
    /// A custodian deleted entries that no auditor had signed for.
    PrunedUnaudited: "pruned_unaudited", Breach, Proven,
        "the custodian runs modified software: have it inspected, and ask for the entries";
    /// The home was restored, or one of its clusters took over from another.
    ///
    /// Messages may be lost. Logs do not show single messages, so they cannot show which ones.
    HomeRestored: "home_restored", Warning, Attested,
        "ask the home's operator which messages were lost, whether their users were told, and whether later takedowns were repeated";
    /// The home went back to older data, and declared no restore.
    ///
    /// Its register lacks a checkpoint or a takeover that two custodians recorded.
    HomeRolledBack: "home_rolled_back", Breach, Attested,
        "ask the home's operator which data it went back to, and why; deleted messages, removed members and revoked credentials of that time may be back";
    /// A revision removed a home, and no journal covers its last releases.
    HomeUnaudited: "home_unaudited", Warning, Declared,
        "put the former home's descriptor into the trust directory and add its last journal with --journal; if there is none, acknowledge that its releases cannot be compared with receipts";
    /// A restore lost a disclosure of metadata, and nobody has entered it again.
    DisclosureLost: "disclosure_lost", Warning, Attested,
        "ask the home's operator to enter it again with `quorate home disclosure enter`, with exactly the same values";
    /// A disclosure of metadata is dated over 30 days from when custodians recorded it.
    DisclosureMisdated: "disclosure_misdated", Warning, Attested,
        "ask the home's operator when it happened, and why it was not entered then; a report that was published for its date lacks it";
    /// The home removed or changed a disclosure of metadata in its register.
    RegisterWithdrawn: "register_withdrawn", Breach, Attested,
        "the home removed or changed a disclosure: ask its operator what was disclosed, and to whom";
    /// The home's register lacks an entry that only one custodian recorded.
    ///
    /// No restore explains that. Either party can be wrong, so the finding names both.
    RegisterDisputed: "register_disputed", Warning, Declared,
        "either the home lost the entry or the custodian invented it: ask both operators what happened at that time";
    /// Custodians have not recorded an entry of the home's register after a day.
    ///
    /// One custodian lacks a disclosure of metadata, or all of them lack a checkpoint, a restore or
    /// a service credential.
    RegisterUnwitnessed: "register_unwitnessed", Warning, Proven,
        "check that the home can reach the custodians; until they have recorded an entry, the home could remove it";
}

impl Code {
    pub fn is_of_logs(self) -> bool {
        matches!(
            self,
            Self::LogNotBelieved
                | Self::LogOutdated
                | Self::LogForked
                | Self::LogRewritten
                | Self::LogBroken
                | Self::LogBackdated
        )
    }

    /// False if the finding means that the audit did not see the true log.
    pub fn can_be_acknowledged(self) -> bool {
        matches!(self, Self::LogRewritten | Self::LogBackdated)
            || !(self.is_of_logs() || self == Self::IdentityOther)
    }

    pub fn is_of_possession(self) -> bool {
        matches!(
            self,
            Self::ShareLost
                | Self::PossessionFalse
                | Self::PossessionUnrecorded
                | Self::MarginLost
                | Self::KeyLost
                | Self::AdminKeyIncomplete
        )
    }

    pub fn is_of_orders(self) -> bool {
        matches!(
            self,
            Self::OrderNotInForce
                | Self::OrderWider
                | Self::SignedOrderMissing
                | Self::ResultContradicted
        )
    }

    pub fn is_of_placement(self) -> bool {
        matches!(
            self,
            Self::OneCustodian
                | Self::OpensTogether
                | Self::SameOfficers
                | Self::NearHome
                | Self::SharedGround
                | Self::IdentityOther
        )
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An auditor's signed record of who answers for a finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acknowledgement {
    pub by: String,
    pub reason: String,
    /// By the auditor's clock.
    pub at_ms: WallMs,
    pub key: PublicKey,
    /// The name that the logs have for `key`. Each audit looks it up.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub auditor: String,
    /// A C2SP signed note.
    pub note: String,
}

impl fmt::Display for Acknowledgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { by, reason, auditor, .. }, at) = (self, crate::words::time(self.at_ms));
        write!(f, "acknowledged by {by} on {at}: \"{reason}\" (signed by auditor {auditor})")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    /// A hash of code, subject and evidence, so every audit gives a fault the same id.
    pub id: String,
    pub code: Code,
    pub severity: Severity,
    pub claim: Claim,
    /// The subject: one or several custodians, a home, `HOME or CUSTODIAN`, or a policy.
    pub whom: String,
    /// The evidence, as indexes into that custodian's log.
    pub entries: Vec<u64>,
    pub what: String,
    /// The recommended action.
    pub next: String,
    /// Set only if the audit has verified it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<Acknowledgement>,
}

fn finding_id(code: Code, whom: &str, evidence: impl Serialize) -> String {
    let key = serde_json::to_vec(&(code, whom, evidence)).expect("evidence is ids and numbers");
    hex::encode(&Sha256::digest(key)[..ID_BYTES])
}

impl Finding {
    /// Creates a finding that is identified by its log entries.
    pub fn new(code: Code, whom: &str, entries: Vec<u64>, what: String) -> Self {
        let id = finding_id(code, whom, &entries);
        Self {
            id,
            code,
            severity: code.severity(),
            claim: code.claim(),
            whom: whom.to_owned(),
            entries,
            what,
            next: code.next().to_owned(),
            acknowledged: None,
        }
    }

    /// Identifies the finding by `evidence` instead of its entries.
    ///
    /// An acknowledgement covers every finding with this id. The evidence must therefore differ for
    /// a new fault, and must not change with ordinary traffic.
    pub(crate) fn identified_by(self, evidence: impl Serialize) -> Self {
        Self { id: finding_id(self.code, &self.whom, evidence), ..self }
    }

    /// Weakens the claim unless a present key signed the evidence. The id stays the same.
    ///
    /// The finding must stay, or a custodian could disown its signatures by renewing its keys.
    pub(crate) fn signed_with(mut self, standing: KeyStanding) -> Self {
        if standing == KeyStanding::Retired {
            self.claim = Claim::Declared;
            self.what += "; the key is retired, so whoever kept this evidence could have forged it";
        }
        self
    }

    /// Whether somebody has yet to answer for it.
    pub fn is_open(&self) -> bool {
        self.counts() && self.acknowledged.is_none()
    }

    /// Whether it prevents a clean audit.
    pub fn counts(&self) -> bool {
        self.severity != Severity::Note
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Findings {
    all: Vec<Finding>,
    /// Number of findings dropped because of [`FINDINGS_MAX`].
    pub(crate) more: u64,
}

impl Findings {
    /// Adds a finding that nobody acknowledges. Its id may also be that of a later fault.
    pub(crate) fn add(&mut self, code: Code, whom: &str, at: Vec<u64>, what: impl Into<String>) {
        self.push(Finding::new(code, whom, at, what.into()));
    }

    /// Adds a finding about the entry with this index and time. A rollback reuses indexes.
    pub(crate) fn add_at(
        &mut self,
        code: Code,
        whom: &str,
        entry: (u64, WallMs),
        what: impl Into<String>,
    ) {
        self.push(Finding::new(code, whom, vec![entry.0], what.into()).identified_by(entry));
    }

    /// Adds a finding that cites an entry, and that `evidence` tells from later ones about it.
    pub(crate) fn add_citing(
        &mut self,
        code: Code,
        whom: &str,
        entry: u64,
        evidence: impl Serialize,
        what: impl Into<String>,
    ) {
        self.push(
            Finding::new(code, whom, vec![entry], what.into()).identified_by((entry, evidence)),
        );
    }

    /// Adds a finding that cites no entry. See [`Finding::identified_by`].
    pub(crate) fn add_about(
        &mut self,
        code: Code,
        whom: &str,
        evidence: impl Serialize,
        what: String,
    ) {
        self.push(Finding::new(code, whom, Vec::new(), what).identified_by(evidence));
    }

    pub(crate) fn push(&mut self, finding: Finding) {
        if self.all.len() < FINDINGS_MAX {
            self.all.push(finding);
        } else {
            self.more += 1;
        }
    }

    pub(crate) fn retain(&mut self, keep: impl FnMut(&Finding) -> bool) {
        self.all.retain(keep);
    }

    /// Keeps the most severe findings, as one of `parties` that share the limit, and counts the others.
    pub(crate) fn limit_to_one_of(&mut self, parties: usize) {
        let most = FINDINGS_MAX / parties.max(1);
        self.more += self.all.len().saturating_sub(most) as u64;
        self.all.sort_by_key(|finding| finding.severity);
        self.all.truncate(most);
    }

    pub(crate) fn extend(&mut self, found: Vec<Finding>) {
        self.absorb(Findings { all: found, more: 0 });
    }

    pub(crate) fn absorb(&mut self, other: Findings) {
        let room = FINDINGS_MAX - self.all.len();
        let over = other.all.len().saturating_sub(room) as u64;
        self.all.extend(other.all.into_iter().take(room));
        self.more += other.more + over;
    }

    /// Sorts the most severe findings first.
    pub(crate) fn sorted(mut self) -> Vec<Finding> {
        let rank = |f: &Finding| (f.severity, f.whom.clone(), f.code, f.entries.clone());
        self.all.sort_by_cached_key(rank);
        self.all
    }
}

/// Collects findings and the outcome of each check during an audit.
#[derive(Default)]
pub(crate) struct Notes {
    pub(crate) found: Findings,
    pub(crate) inconclusive: Vec<Inconclusive>,
    pub(crate) outcomes: BTreeMap<Check, (CheckState, String)>,
}

impl Notes {
    /// Records that a check ran. Anything inconclusive about it takes precedence.
    pub(crate) fn done(&mut self, check: Check, detail: impl Into<String>) {
        self.outcomes.insert(check, (CheckState::Done, detail.into()));
    }

    pub(crate) fn not_applicable(&mut self, check: Check, why: &str) {
        self.outcomes.insert(check, (CheckState::NotApplicable, why.to_owned()));
    }

    /// Records why a check could not be completed, and the step that removes this cause.
    pub(crate) fn inconclusive(
        &mut self,
        check: Check,
        whom: &str,
        what: impl Into<String>,
        next: impl Into<String>,
    ) {
        self.inconclusive.push(Inconclusive::new(check, whom, what, next));
    }

    pub(crate) fn is_inconclusive(&self, check: Check, whom: &str) -> bool {
        self.inconclusive.iter().any(|u| u.check == check && u.whom == whom)
    }

    /// Records a missing input, unless a more specific reason is known already.
    pub(crate) fn missing(&mut self, check: Check, whom: &str, what: impl Into<String>) {
        if !self.is_inconclusive(check, whom) {
            self.inconclusive.push(Inconclusive::missing(check, whom, what));
        }
    }

    /// Records an unusable file of a log, unless a more specific reason is known already.
    pub(crate) fn damaged(&mut self, whom: &str, what: String) {
        if !self.is_inconclusive(Check::Entries, whom) {
            self.inconclusive(Check::Entries, whom, what, DAMAGED_NEXT);
        }
    }

    /// Like `Result::ok`, but records an error as a missing input.
    pub(crate) fn ok<T>(
        &mut self,
        check: Check,
        whom: &str,
        result: Result<T, String>,
    ) -> Option<T> {
        result.map_err(|e| self.missing(check, whom, e)).ok()
    }

    /// Like [`Self::ok`], for an input that comes from one home.
    pub(crate) fn ok_at<T>(
        &mut self,
        check: Check,
        home: &HomeId,
        result: Result<T, String>,
    ) -> Option<T> {
        let is_new = !self.is_inconclusive(check, home.as_str());
        let gap = |what| is_new.then(|| Inconclusive::of_home(check, home, what));
        result.map_err(|what| self.inconclusive.extend(gap(what))).ok()
    }

    /// Records that a check ran for one more home.
    pub(crate) fn done_at(&mut self, check: Check, home: &HomeId, detail: &str) {
        let earlier = self.outcomes.get(&check).map(|(_, earlier)| format!("{earlier}. "));
        self.done(check, format!("{}{home}: {detail}", earlier.unwrap_or_default()));
    }
}

/// Joins the names of custodians with commas.
pub fn names(set: &BTreeSet<CustodianId>) -> String {
    set.iter().map(CustodianId::as_str).collect::<Vec<_>>().join(", ")
}

/// Names both parties, because the audit cannot tell which one is wrong.
pub(crate) fn disputants(home: &HomeId, custodian: &CustodianId) -> String {
    format!("{home} or {custodian}")
}
