//! Verifies a deletion offline, from its statement and the custodians' attestations.
//!
//! Custodians know nothing about messages, so only the home can say which key encrypted which
//! message. `docs/grants.md` states what a proof shows in spite of that.
//!
//! A device cannot check the last epoch that a `clear` names, so a hostile home could propose an
//! early one. Each attestation therefore says when the chat's oldest remaining key was made. A
//! `clear` is proven only if a blocking set holds no key from before the statement.
//!
//! That set must also block the charter's present policy, because during a move the home could
//! report only the keys of the old custodians. Custodians do not refuse a `clear` that ends too
//! early: that would destroy fewer keys, and prove nothing.
//!
//! A [`ChatAttestation`] says the same about the remaining keys, and counts in the same way. It
//! is the only evidence from after the statement if a timer has destroyed the keys before, and the
//! only evidence of a custodian that has joined since.

use super::{Deletion, DeletionLevel, OldKey, ShareStatus};
use crate::api::registry;
use crate::erasure::{Attestation, ChatAttestation};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::{DeletionScope, Mandate};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_authz::periods::{CustodianKeys, KeyStanding};
use quorate_core::crypto::labels::{SIGN_DELETION, SIGN_DELETION_REPORT};
use quorate_core::policy::Policy;
use quorate_core::types::{
    CustodianId, DeploymentId, EpochNo, KeyEpoch, KeyId, KeyPurpose, PublicKey, WallMs,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// `GET /v1/chats/{chat}/deletions/{deletion}/proof`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeletionProof {
    pub statement: registry::Statement,
    /// The home's report. Verification computes the level again.
    pub deletion: Deletion,
    /// Each custodian's newest attestation for each key (`docs/format.md`).
    pub attestations: Vec<Attestation>,
    /// Only for `clear` and `chat`: which keys of the chat each custodian holds at present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chat_attestations: Vec<ChatAttestation>,
    /// Shows that the home accepted the statement from a member, and chose these keys.
    pub home_signature: ReportSignature,
}

/// A home node's signature of its report (`docs/format.md`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportSignature {
    /// Unix milliseconds.
    pub at_ms: u64,
    /// The node's certificate: DER, in hex.
    pub certificate: String,
    /// ECDSA P-256 with SHA-256: ASN.1, in hex.
    pub signature: String,
}

/// Why a proof is false. A proof that is only incomplete has a lower level instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeletionProofError {
    #[error("the statement is malformed, or its device did not sign it for this deployment")]
    Statement,
}

/// A custodian with an attestation that a verification left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IgnoredAttestation {
    #[schema(value_type = String)]
    pub custodian: CustodianId,
    /// Why, in words.
    pub reason: String,
}

impl From<(CustodianId, String)> for IgnoredAttestation {
    fn from((custodian, reason): (CustodianId, String)) -> Self {
        Self { custodian, reason }
    }
}

impl DeletionProof {
    /// Returns what the home signs: the facts that custodians do not know.
    pub fn report_bytes(&self, deployment: &DeploymentId) -> Vec<u8> {
        let Deletion { recorded_ms, kept_by_others, admins_until_ms, keys, .. } = &self.deletion;
        let keys = Vec::from_iter(keys.iter().map(|k| (k.epoch, k.key_id, &k.other_splits)));
        let (id, at_ms) = (Envelope::from(&self.statement).hash(), self.home_signature.at_ms);
        let fields = (deployment, at_ms, id, recorded_ms, kept_by_others, admins_until_ms, keys);
        crate::signature::signed(SIGN_DELETION_REPORT, &fields)
    }

    /// Says for each of a custodian's attestations, of both kinds, whether `log_key` signed it.
    pub fn signed_with<'a>(
        &'a self,
        (deployment, custodian): (&'a DeploymentId, &'a CustodianId),
        log_key: &'a [u8; 32],
    ) -> impl Iterator<Item = bool> + 'a {
        let of_keys = self.attestations.iter().filter(move |a| a.custodian == *custodian);
        let of_chat = self.chat_attestations.iter().filter(move |a| a.custodian == *custodian);
        let of_keys = of_keys.map(move |a| a.verify(deployment, log_key).is_ok());
        of_keys.chain(of_chat.map(move |a| a.verify(deployment, log_key).is_ok()))
    }

    /// Returns the custodians that the attestations of both kinds name.
    pub fn attesters(&self) -> BTreeSet<&CustodianId> {
        let of_keys = self.attestations.iter().map(|a| &a.custodian);
        of_keys.chain(self.chat_attestations.iter().map(|a| &a.custodian)).collect()
    }

    /// Returns the deletion with the level that the attestations support.
    ///
    /// `log_keys` and `policies` must come from descriptors and a policy file, not from the home.
    /// The first policy is the present one.
    /// The caller must also check [`Self::home_signature`], which needs X.509.
    pub fn verify(
        &self,
        deployment: &DeploymentId,
        log_keys: &BTreeMap<CustodianId, CustodianKeys>,
        policies: &[Policy],
    ) -> Result<Deletion, DeletionProofError> {
        let mandate =
            signed_mandate(&self.statement, deployment).ok_or(DeletionProofError::Statement)?;
        let keys = BTreeMap::from_iter(self.deletion.keys.iter().map(|key| (key.key_id, key)));
        // A home can omit any attestation, so ignoring one gives it no new power.
        let (mut usable, mut ignored) = (Vec::new(), BTreeMap::new());
        let (signed, mut of_chat) = (mandate.deletion(), Vec::new());
        for a in self.chat_attestations.iter().filter(|_| signed.what.ends_epochs()) {
            let Some(periods) = log_keys.get(&a.custodian) else { continue };
            let is_other = (&a.home, a.chat) != (&signed.home, signed.chat);
            let fault = fault_of_signature(periods, |key| a.verify(deployment, key).is_ok())
                .or_else(|| is_other.then(|| "it is about another chat or home".to_owned()));
            match fault {
                Some(reason) => _ = ignored.insert(a.custodian.clone(), reason),
                None => of_chat.push(Holdings::from(a)),
            }
        }
        let check =
            ProofCheck { report: &self.deletion, mandate: &mandate, keys, policies, of_chat };
        for a in &self.attestations {
            // A custodian whose descriptor is missing counts as one that has not attested.
            let Some(periods) = log_keys.get(&a.custodian) else { continue };
            let fault = fault_of_signature(periods, |key| a.verify(deployment, key).is_ok())
                .or_else(|| check.fault_of(a));
            match fault {
                Some(reason) => _ = ignored.insert(a.custodian.clone(), reason),
                None => usable.push(a),
            }
        }
        let mut verified = check.judge(&usable);
        // One custodian must not be able to add holders by claiming a move.
        for custodian in log_keys.keys() {
            if verified.level > DeletionLevel::Hidden {
                break;
            }
            let others = usable.iter().copied().filter(|a| a.custodian != *custodian);
            let without = check.judge(&Vec::from_iter(others));
            if without.level > DeletionLevel::Hidden {
                let reason = "it names a move of the key that the others do not confirm";
                ignored.insert(custodian.clone(), reason.to_owned());
                verified = without;
            }
        }
        if verified.level > DeletionLevel::Hidden && verified.cleared_before_ms.is_some() {
            let claim = "it has not copied the content under a newer key";
            verified.reported_by_home.push(claim.to_owned());
        }
        // No verifier knows all former policies, and a home chooses the keys that it reports.
        if verified.level > DeletionLevel::Hidden {
            let claim = "no shares are left under another policy, such as one from before a move";
            verified.reported_by_home.push(claim.to_owned());
        }
        verified.ignored.extend(ignored.into_iter().map(IgnoredAttestation::from));
        Ok(verified)
    }
}

/// Reads a deletion statement, if the device that it names has signed it.
///
/// That does not show that the device belongs to the account, or the account to the chat.
pub(super) fn signed_mandate(
    statement: &registry::Statement,
    deployment: &DeploymentId,
) -> Option<Mandate> {
    let mandate = Mandate::read(&Envelope::from(statement)).ok()?;
    let signers = mandate.envelope().signers(SIGN_DELETION, deployment).ok()?;
    let device = mandate.deletion().device;
    signers.iter().any(|key| device_id(&PublicKey(*key)) == device).then_some(mandate)
}

/// Returns why a signature does not count, unless the custodian's present log key made it.
fn fault_of_signature(keys: &CustodianKeys, is_by: impl Fn(&[u8; 32]) -> bool) -> Option<String> {
    match keys.signer(|of| is_by(&of.log_key.0)) {
        Some((_, KeyStanding::Present)) => None,
        Some(_) => Some("its key is retired; ask the home for a new proof".to_owned()),
        None => Some("it is not signed with the present key; get a new proof".to_owned()),
    }
}

/// What an attestation of either kind says about the chat's remaining keys.
#[derive(Clone, Copy)]
struct Holdings<'a> {
    custodian: &'a CustodianId,
    time_ms: WallMs,
    first_epochs: Option<&'a [EpochNo]>,
    oldest_ms: Option<WallMs>,
}

impl<'a> From<&'a Attestation> for Holdings<'a> {
    fn from(a: &'a Attestation) -> Self {
        let (first_epochs, oldest_ms) =
            (a.remaining.first_epochs.as_deref(), a.remaining.oldest_ms);
        Self { custodian: &a.custodian, time_ms: a.time_ms, first_epochs, oldest_ms }
    }
}

impl<'a> From<&'a ChatAttestation> for Holdings<'a> {
    fn from(a: &'a ChatAttestation) -> Self {
        let (first_epochs, oldest_ms) = (a.first_epochs.as_deref(), a.oldest_ms);
        Self { custodian: &a.custodian, time_ms: a.time_ms, first_epochs, oldest_ms }
    }
}

/// Compares a home's report with attestations whose signatures are valid.
struct ProofCheck<'a> {
    report: &'a Deletion,
    mandate: &'a Mandate,
    keys: BTreeMap<KeyId, &'a OldKey>,
    policies: &'a [Policy],
    /// From the valid attestations of the chat. Empty unless the statement ends epochs.
    of_chat: Vec<Holdings<'a>>,
}

impl ProofCheck<'_> {
    /// Returns how an attestation contradicts the report.
    fn fault_of(&self, a: &Attestation) -> Option<String> {
        let (key, epoch) = (self.keys.get(&a.key_id)?, a.epoch);
        if (a.chat, epoch) != (self.mandate.deletion().chat, key.epoch) {
            return Some(format!("it has another chat or epoch for key {}", a.key_id));
        }
        let is_reported =
            |id| key.policy.id() == id || key.other_splits.iter().any(|s| s.policy.id() == id);
        let fits = a.policy.iter().chain(&a.earlier).chain(&a.dealt_into).copied().all(is_reported);
        (!fits).then(|| format!("it names a policy of epoch {epoch} that the home does not report"))
    }

    /// Describes a key from before the deletion that the custodian holds and the report lacks.
    fn unreported_key(&self, a: &Attestation) -> Option<String> {
        let epoch = self.keys.get(&a.key_id)?.epoch;
        match epoch.purpose() {
            KeyPurpose::Content => {}
            // An epoch has several admin keys for different texts, and all of them expire.
            KeyPurpose::Admin => return None,
        }
        let held = &a.remaining.of_epoch;
        let is_listed = |id: &KeyId| self.keys.get(id).is_some_and(|key| key.epoch == epoch);
        if let Some(id) = held.iter().find(|id| !self.is_new(id) && !is_listed(id)) {
            return Some(format!(
                "it still holds key {id} of epoch {epoch}, which is older than the deletion and missing from the home's report"
            ));
        }
        let may_hide_old = a.remaining.has_more && !held.last().is_some_and(|id| self.is_new(id));
        may_hide_old.then(|| format!("it holds more old keys of epoch {epoch} than it can list"))
    }

    /// Whether a key was made after the deletion. The signer's clock may be ahead of the home's.
    fn is_new(&self, id: &KeyId) -> bool {
        let (signed, recorded_ms) = (self.mandate.deletion(), self.report.recorded_ms);
        let earliest_ms = signed.begins_ms().saturating_sub(STATEMENT_AHEAD_MS_MAX);
        id.made_ms() >= recorded_ms.min(signed.at_ms).max(earliest_ms)
    }

    fn follows_statement(&self, time_ms: WallMs) -> bool {
        time_ms.saturating_add(STATEMENT_AHEAD_MS_MAX) >= self.mandate.deletion().begins_ms()
    }

    /// Computes the level that these attestations support, given the keys that remain.
    fn judge(&self, all: &[&Attestation]) -> Deletion {
        let (signed, claimed) = (self.mandate.deletion(), self.judge_reported_keys(all));
        let with_reason =
            |a: &&Attestation| Some(((a.epoch, a.custodian.clone()), self.unreported_key(a)?));
        let mut holders = BTreeMap::from_iter(all.iter().filter_map(with_reason));
        if claimed.level == DeletionLevel::Hidden || holders.is_empty() {
            return claimed;
        }
        let is_unreplaced = |key: &&OldKey| {
            let of_epoch = holders.keys().filter(|(epoch, _)| *epoch == key.epoch);
            key.opens(&of_epoch.map(|(_, c)| c.clone()).chain(key.remaining()).collect())
        };
        let mut earlier =
            BTreeSet::from_iter(claimed.keys.iter().filter(is_unreplaced).map(|key| key.epoch));
        // A statement also names the epochs of former revisions, whose keys an edit has replaced
        // already. The content's own epoch needs a new key.
        let is_replaced =
            |key: &OldKey| signed.covers_key(key.epoch) && !earlier.contains(&key.epoch);
        if signed.what.ends_epochs() || !claimed.keys.iter().any(is_replaced) {
            earlier.clear();
        }
        holders.retain(|(epoch, _), _| !earlier.contains(epoch));
        let counts = |a: &&Attestation| !holders.contains_key(&(a.epoch, a.custodian.clone()));
        let mut verified =
            self.judge_reported_keys(&Vec::from_iter(all.iter().copied().filter(counts)));
        verified.reported_by_home.extend(earlier.iter().map(|epoch| {
            format!("the key of epoch {epoch} does not open it, although that key is older than the deletion")
        }));
        let reasons = BTreeMap::from_iter(holders.into_iter().map(|((_, c), reason)| (c, reason)));
        verified.ignored = reasons.into_iter().map(IgnoredAttestation::from).collect();
        verified
    }

    fn judge_reported_keys(&self, all: &[&Attestation]) -> Deletion {
        let signed = self.mandate.deletion();
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        all.iter().for_each(|a| by_key.entry(a.key_id).or_default().push(*a));
        let (mut keys, mut missing, mut held) = (Vec::new(), BTreeSet::new(), Vec::new());
        for key in &self.report.keys {
            let attestations = by_key.remove(&key.key_id).unwrap_or_default();
            // Custodians also attest a key id that they never had, which a home could invent.
            let holders = attestations.iter().copied().filter(|a| a.policy.is_some());
            if !is_credible(&key.policy, holders.clone(), self.policies) {
                missing.insert(format!("the policy of epoch {} in your charter", key.epoch));
            }
            held.extend(holders.filter(|a| signed.covers_key(a.epoch)));
            keys.push(as_attested(key, &attestations));
        }
        let named = signed.epoch_numbers().filter(|_| !signed.what.ends_epochs());
        let unattested =
            named.filter(|epoch| held.iter().all(|a| a.epoch != KeyEpoch::Content(*epoch)));
        missing.extend(unattested.map(|epoch| format!("attestations of epoch {epoch}")));
        // A timer may have destroyed the keys earlier, and the home forgets them after a year.
        let is_chat_attested = self.of_chat.iter().any(|a| self.follows_statement(a.time_ms))
            && (!held.is_empty() || keys.is_empty());
        if signed.only_hides() {
            missing.insert("the proof of the later deletion that destroyed its keys".to_owned());
        } else if !is_chat_attested && !held.iter().any(|a| self.follows_statement(a.time_ms)) {
            missing.insert("an attestation from after the statement".to_owned());
        }
        let Deletion { recorded_ms, kept_by_others, admins_until_ms, .. } = *self.report;
        let facts = Deletion {
            kept_by_others,
            admins_until_ms,
            not_covered: self.report.not_covered.clone(),
            ..Deletion::new(self.mandate, recorded_ms)
        };
        // These can only lower the level, so they need no signature.
        let Deletion { pending_until_ms, cancelled_ms, .. } = *self.report;
        let mut verified = Deletion { pending_until_ms, cancelled_ms, ..facts }.with_keys(keys);
        let is_due = verified.level == DeletionLevel::Hidden && !verified.has_readers();
        if is_due && is_chat_attested && self.report.keys.is_empty() {
            // The checks below lower it again, unless enough custodians hold no key.
            verified.level = DeletionLevel::Unreadable;
            verified.waits_for.push("attestations of keys that the home has forgotten".to_owned());
        }
        if verified.level > DeletionLevel::Hidden && !missing.is_empty() {
            (verified.level, verified.waits_for) = (DeletionLevel::Hidden, Vec::from_iter(missing));
        }
        if verified.level > DeletionLevel::Hidden && signed.what.ends_epochs() {
            self.judge_other_epochs(all, &mut verified);
        }
        if verified.level > DeletionLevel::Hidden && !signed.what.ends_epochs() {
            let claim = "only the named epochs had the content, and their new keys do not open it";
            verified.reported_by_home.push(claim.to_owned());
        }
        verified
    }

    /// Lowers the level of a cleared or deleted chat if custodians hold keys of other epochs.
    ///
    /// The home proposes the last epoch of a `clear`, so the age of the remaining keys counts, too.
    fn judge_other_epochs(&self, all: &[&Attestation], verified: &mut Deletion) {
        let signed = self.mandate.deletion();
        let (is_clear, mut times) = (signed.what == DeletionScope::Clear, BTreeSet::new());
        let (mut recent, mut empty, mut unsure) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let of_keys = all.iter().filter(|a| a.chat == signed.chat).map(|a| Holdings::from(*a));
        let both = of_keys.chain(self.of_chat.iter().copied());
        for a in both.filter(|a| self.follows_statement(a.time_ms)) {
            recent.insert(a.custodian.clone());
            // An attestation says nothing about keys that arrived after it.
            let before_ms = a.oldest_ms.unwrap_or(u64::MAX).min(a.time_ms);
            // This works even in a chat with too many keys to search.
            let holds_deleted_key = match is_clear {
                true => before_ms.saturating_add(STATEMENT_AHEAD_MS_MAX) < signed.at_ms,
                false => a.oldest_ms.is_some(),
            };
            if holds_deleted_key {
                continue;
            }
            match a.first_epochs {
                Some(epochs) if epochs.iter().any(|epoch| signed.covers(*epoch)) => continue,
                Some(_) => empty.insert(a.custodian.clone()),
                None => unsure.insert(a.custodian.clone()),
            };
            times.insert((before_ms.min(signed.at_ms), a.custodian.clone()));
        }
        let blocks = |set: &BTreeSet<CustodianId>| {
            let is_blocked = |policy: &Policy| !policy.satisfied_by(&(&policy.custodians() - set));
            // Without a key, nothing shows under which policy the chat was kept.
            let blocks_keys = match verified.keys.is_empty() {
                true => self.policies.iter().all(is_blocked),
                false => verified.keys.iter().any(|key| !key.opens(&(&key.custodians() - set))),
            };
            // During a move, the unlisted epochs may be only at the new custodians.
            blocks_keys && self.policies.first().is_some_and(is_blocked)
        };
        let cleared = &empty | &unsure;
        let (is_proven, is_blocked) = (blocks(&empty), blocks(&cleared));
        let mut agreeing = BTreeSet::new();
        let latest = times.into_iter().rev().find(|(_, custodian)| {
            agreeing.insert(custodian.clone());
            blocks(&agreeing)
        });
        verified.cleared_before_ms = latest.filter(|_| is_clear).map(|(at_ms, _)| at_ms);
        let holders = Vec::from_iter(recent.difference(&cleared).map(CustodianId::as_str));
        let names =
            if holders.is_empty() { "enough custodians".into() } else { holders.join(", ") };
        let awaited =
            format!("{names} to attest that no other key from before the deletion is left");
        if !is_blocked {
            (verified.level, verified.waits_for) = (DeletionLevel::Hidden, vec![awaited]);
            return;
        }
        if !holders.is_empty() {
            verified.level = DeletionLevel::Unreadable;
            verified.waits_for.push(awaited);
        }
        if !is_proven {
            let claim = "no other epoch has a key; custodians cannot search a chat with so many";
            verified.reported_by_home.push(claim.to_owned());
        }
    }
}

/// Accepts a known policy, or a former one that a blocking set of a known policy confirms.
fn is_credible<'a>(
    policy: &Policy,
    holders: impl Iterator<Item = &'a Attestation>,
    known: &[Policy],
) -> bool {
    let holders: BTreeSet<_> = holders.map(|a| a.custodian.clone()).collect();
    known.iter().any(|p| p == policy || !p.satisfied_by(&(&p.custodians() - &holders)))
}

/// Replaces the home's claims about destroyed shares with the attestations.
fn as_attested(key: &OldKey, attestations: &[&Attestation]) -> OldKey {
    let mut key = key.clone();
    key.shares.retain(|_, status| status.destroyed_ms().is_none());
    for a in attestations {
        let status = match a.purged {
            true => ShareStatus::Purged { at_ms: a.time_ms },
            false => ShareStatus::Destroyed { at_ms: a.time_ms },
        };
        key.shares.insert(a.custodian.clone(), status);
    }
    add_receivers(&mut key, attestations);
    key
}

/// Counts all custodians of each policy that the key may have moved into as holders.
///
/// Dealers satisfy their policy, so every blocking set contains one, and it names the next policy.
/// Custodians that the key has left are not followed: their former peers may no longer exist.
fn add_receivers(key: &mut OldKey, attestations: &[&Attestation]) {
    let mut reached = key.policy.custodians();
    for _ in 0..key.other_splits.len() {
        let followed = attestations.iter().filter(|a| reached.contains(&a.custodian));
        let named: BTreeSet<_> =
            followed.flat_map(|a| a.policy.iter().chain(&a.dealt_into)).copied().collect();
        let before = reached.len();
        for split in key.other_splits.iter_mut().filter(|s| named.contains(&s.policy.id())) {
            split.holders = split.policy.custodians();
            reached.extend(split.policy.custodians());
        }
        if reached.len() == before {
            break;
        }
    }
}
