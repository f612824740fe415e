//! Runs a custodian's own checks on the grants and deletion statements in its log.
//!
//! The first entry that uses a statement has its evidence. Later ones name it by its hash. The log
//! does not say which role a member has, or from which epoch it may read, so these are not checked.

use super::Replay;
use super::disclosed_fields::DisclosedFields;
use crate::finding::{Code, Finding};
use quorate_authz::chain::STATEMENT_AHEAD_MS_MAX;
use quorate_authz::deletion::{Mandate, MandateContext, MandateRefusal};
use quorate_authz::evidence::{self, Proven};
use quorate_authz::grant::{
    self, GRANT_LIFE_S_MAX, Grant, GrantAction, GrantContext, GrantRefusal,
};
use quorate_authz::membership::ChatKind;
use quorate_authz::standing::{MemberStanding, Role};
use quorate_core::types::{AccountId, DeviceId, GrantId, KeyId, RequestId, WallMs};
use quorate_log::{Entry, EntryKind, Hash, KeyLine, Release, SEARCH};
use quorate_protocol::erasure::DELETION_EVIDENCE_MS;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The member with the most rights, for the facts that the log does not have.
const ANY_MEMBER: MemberStanding = MemberStanding::Member { role: Role::Creator, from_epoch: 0 };

/// What a log shows of one signed statement.
#[derive(Clone, Debug)]
pub(super) enum Evidence<T> {
    /// Its device signed it.
    Valid(Arc<Proven<T>>),
    /// Its field was erased or withheld, or its entry was pruned.
    Unavailable,
    /// The text says why it is no evidence.
    Invalid(String),
}

/// The statements of one kind that entries can still refer to.
#[derive(Debug)]
struct Recent<T> {
    /// The evidence, with the index of its entry.
    by_hash: BTreeMap<Hash, (Evidence<T>, u64)>,
    /// The time, hash and index of each entry with evidence, oldest first.
    order: VecDeque<(WallMs, Hash, u64)>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { by_hash: BTreeMap::new(), order: VecDeque::new() }
    }
}

impl<T: Clone> Recent<T> {
    /// Records the entry's own evidence, and returns that for `hash` from the last `life_ms`.
    fn find(
        &mut self,
        (entry, fields): (&Entry, &DisclosedFields),
        (hash, life_ms): (Hash, u64),
        read: impl FnOnce(&str) -> Result<Proven<T>, String>,
    ) -> Option<(Evidence<T>, u64)> {
        while let Some(&(at_ms, old, index)) = self.order.front()
            && at_ms.saturating_add(life_ms) <= entry.time_ms
        {
            self.order.pop_front();
            if self.by_hash.get(&old).is_some_and(|(_, newest)| *newest == index) {
                self.by_hash.remove(&old);
            }
        }
        if entry.evidence.is_some() {
            let evidence = match fields.evidence().map(read) {
                None => Evidence::Unavailable,
                Some(Ok(proven)) => Evidence::Valid(Arc::new(proven)),
                Some(Err(why)) => Evidence::Invalid(why),
            };
            self.by_hash.insert(hash, (evidence, entry.index));
            self.order.push_back((entry.time_ms, hash, entry.index));
        }
        self.by_hash.get(&hash).cloned()
    }
}

#[derive(Debug, Default)]
pub(super) struct Statements {
    grants: Recent<Grant>,
    deletions: Recent<Mandate>,
    /// The releases under each grant, by its expiry and id. An entry can give a grant any hash.
    spent: BTreeMap<(WallMs, DeviceId, GrantId), BTreeSet<(RequestId, KeyId)>>,
}

/// A finding's code, and the reason why a statement does not allow a release.
type Objection = (Code, String);

impl From<GrantRefusal> for Code {
    fn from(why: GrantRefusal) -> Self {
        if why == GrantRefusal::Expired {
            Self::AuthorityOutlived
        } else {
            Self::ReleaseUnjustified
        }
    }
}

impl From<MandateRefusal> for Code {
    fn from(why: MandateRefusal) -> Self {
        let is_late = why == MandateRefusal::HorizonOver;
        if is_late { Self::AuthorityOutlived } else { Self::ReleaseUnjustified }
    }
}

fn object(why: impl Into<Code> + ToString) -> Objection {
    let text = why.to_string();
    (why.into(), text)
}

fn unjustified(why: impl Into<String>) -> Objection {
    (Code::ReleaseUnjustified, why.into())
}

/// Whether the entry's account and device are these, as far as they are disclosed.
pub(super) fn names_signer(fields: &DisclosedFields, account: AccountId, device: DeviceId) -> bool {
    fields.account(0).is_none_or(|named| named == account)
        && fields.device(0).is_none_or(|named| named == device)
}

const OTHER_SIGNER: &str = "another account or device signed it than the entry names";
const NO_HOME: &str = "the entry names no home";

impl Replay {
    /// Explains a statement that no recent entry has. Pruning excuses it for `life_ms`.
    fn missing_evidence<T>(&self, entry: &Entry, life_ms: u64) -> (Evidence<T>, u64) {
        let first_ms = self.times.first().filter(|_| self.from > 0);
        let evidence = match first_ms.is_some_and(|ms| entry.time_ms < ms.saturating_add(life_ms)) {
            true => Evidence::Unavailable,
            false => Evidence::Invalid("the log does not have its signed text".into()),
        };
        (evidence, entry.index)
    }

    /// Returns the deletion statement that an entry names by `hash`, and the entry that has it.
    ///
    /// Call it for every entry that can have such evidence, because it also records that.
    pub(super) fn signed_deletion(
        &mut self,
        entry: &Entry,
        fields: &DisclosedFields,
        hash: Hash,
    ) -> (Evidence<Mandate>, u64) {
        let read = |text: &str| match evidence::read_deletion(text) {
            Ok(proven) if proven.statement.id().0 == hash => Ok(proven),
            Ok(_) => Err("the entry names another statement".to_owned()),
            Err(why) => Err(why.to_string()),
        };
        let found =
            self.statements.deletions.find((entry, fields), (hash, DELETION_EVIDENCE_MS), read);
        found.unwrap_or_else(|| self.missing_evidence(entry, DELETION_EVIDENCE_MS))
    }

    /// Checks that the signed grant or deletion statement allows the release of `lines`.
    pub(super) fn check_evidence(
        &mut self,
        (entry, release): (&Entry, &Release),
        lines: &[&KeyLine],
        fields: &DisclosedFields,
    ) {
        let hash = release.authority.0;
        let (noun, first, checked) = if entry.kind() == EntryKind::MandateRelease {
            let (evidence, first) = self.signed_deletion(entry, fields, hash);
            let checked = match evidence {
                Evidence::Valid(proven) => self.decide_mandate(entry, &proven, lines, fields),
                Evidence::Unavailable => Ok(()),
                Evidence::Invalid(why) => Err(unjustified(why)),
            };
            ("deletion statement", first, checked)
        } else {
            let life_ms = GRANT_LIFE_S_MAX * 1000;
            let read = |text: &str| evidence::read_grant(text).map_err(|why| why.to_string());
            let found = self.statements.grants.find((entry, fields), (hash, life_ms), read);
            let (evidence, first) = found.unwrap_or_else(|| self.missing_evidence(entry, life_ms));
            let checked = match evidence {
                Evidence::Valid(proven) => self
                    .decide_grant(entry, &proven, lines, fields)
                    .and_then(|()| self.spend(entry, release, &proven.statement, lines)),
                Evidence::Unavailable => Ok(()),
                Evidence::Invalid(why) => Err(unjustified(why)),
            };
            ("grant", first, checked)
        };
        if let Err((code, why)) = checked {
            let what = format!("shares were released, but the {noun} does not allow it: {why}");
            // The auditor keeps the fields of cited entries, so the finding outlives their expiry.
            let cited = BTreeSet::from([first, entry.index]).into_iter().collect();
            let finding = Finding::new(code, &self.name, cited, what);
            self.found.push(finding.identified_by((entry.index, entry.time_ms)));
        }
    }

    fn decide_grant(
        &self,
        entry: &Entry,
        Proven { statement: grant, device }: &Proven<Grant>,
        lines: &[&KeyLine],
        fields: &DisclosedFields,
    ) -> Result<(), Objection> {
        if !names_signer(fields, grant.claims().account, *grant.device()) {
            return Err(unjustified(OTHER_SIGNER));
        }
        let shown = GrantContext {
            deployment: &self.deployment,
            home: entry.home.as_ref().ok_or_else(|| unjustified(NO_HOME))?,
            device: *device,
            signature_holds: true,
            action: match entry.reason.as_deref() {
                Some(SEARCH) => GrantAction::Search,
                Some("write") => GrantAction::Write,
                _ => GrantAction::Read,
            },
            now_ms: entry.time_ms,
        };
        grant::decide_grant(grant, &shown).map_err(object)?;
        for line in lines {
            let Some(chat) = self.chat_of(line, fields) else { continue };
            match self.shares.get(&line.key) {
                Some(share) => {
                    grant::decide_key(grant, ANY_MEMBER, &chat, share.epoch).map_err(object)?
                }
                None if grant.claims().chats.iter().any(|range| range.chat == chat) => {}
                None => return Err(object(GrantRefusal::ChatNotGranted)),
            }
        }
        Ok(())
    }

    /// Counts the keys against the grant's ceiling. A repeated request is free, as at a custodian.
    fn spend(
        &mut self,
        entry: &Entry,
        release: &Release,
        grant: &Grant,
        lines: &[&KeyLine],
    ) -> Result<(), Objection> {
        let all = &mut self.statements.spent;
        while all.first_key_value().is_some_and(|((end_ms, ..), _)| *end_ms <= entry.time_ms) {
            all.pop_first();
        }
        let claims = grant.claims();
        let spent = all.entry((grant.expires_ms(), *grant.device(), claims.id)).or_default();
        spent.extend(lines.iter().map(|line| (release.request, line.key)));
        match spent.len() as u64 <= claims.ceiling.into() {
            true => Ok(()),
            false => Err(object(GrantRefusal::CeilingSpent)),
        }
    }

    fn decide_mandate(
        &self,
        entry: &Entry,
        Proven { statement: mandate, device }: &Proven<Mandate>,
        lines: &[&KeyLine],
        fields: &DisclosedFields,
    ) -> Result<(), Objection> {
        let d = mandate.deletion();
        if !names_signer(fields, d.account, d.device) {
            return Err(unjustified(OTHER_SIGNER));
        }
        let home = entry.home.as_ref().ok_or_else(|| unjustified(NO_HOME))?;
        let (deployment, device, now_ms) = (&self.deployment, *device, entry.time_ms);
        if self.deletions.is_cancelled(mandate.id().0) {
            return Err(unjustified("an admin had cancelled it"));
        }
        mandate.decide(&MandateContext { deployment, home, device, now_ms }).map_err(object)?;
        for line in lines {
            let chat = self.chat_of(line, fields).unwrap_or(d.chat);
            match self.shares.get(&line.key) {
                // This kind of chat allows every scope.
                Some(share) => mandate
                    .decide_key(ChatKind::Own, ANY_MEMBER, &chat, share.epoch)
                    .map_err(object)?,
                None if chat == d.chat => {}
                None => return Err(object(MandateRefusal::ChatNotNamed)),
            }
        }
        Ok(())
    }

    /// Whether a signed statement is the one that an erasure names, and is in force for its home.
    ///
    /// Its age is not checked: freezes and budgets extend its life.
    pub(super) fn allows_erasure(
        &self,
        (entry, fields): (&Entry, &DisclosedFields),
        cause: &str,
        Proven { statement: mandate, device }: &Proven<Mandate>,
    ) -> bool {
        let (d, Some(home)) = (mandate.deletion(), &entry.home) else { return false };
        let (deployment, device, now_ms) = (&self.deployment, *device, entry.time_ms);
        d.what.name() == cause
            && d.begins_ms() <= now_ms.saturating_add(STATEMENT_AHEAD_MS_MAX)
            && !self.deletions.is_cancelled(mandate.id().0)
            && names_signer(fields, d.account, d.device)
            && mandate.decide_signer(&MandateContext { deployment, home, device, now_ms }).is_ok()
    }

    /// Whether a deletion statement names the chat and the epoch of a key.
    pub(super) fn covers(
        &self,
        mandate: &Mandate,
        line: &KeyLine,
        fields: &DisclosedFields,
    ) -> bool {
        let named = mandate.deletion().chat;
        let chat = self.chat_of(line, fields).unwrap_or(named);
        match self.shares.get(&line.key) {
            Some(share) => mandate.decide_destruction(0, &chat, share.epoch).is_ok(),
            None => chat == named,
        }
    }
}
