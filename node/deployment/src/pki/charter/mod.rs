//! The charter: one file with all members of a deployment, their officers, and the policy.
//!
//! A home assembles it from signed descriptors, and nobody has to trust that home for it. People
//! compare its hash, and each company accepts it for itself. A revision states everything again, so
//! a company that has missed some can accept the newest.
//!
//! A revision names up to 64 ancestors. So a company can pass over a revision that has expired or
//! that it objects to, but it never goes back or to another branch. A revision can merge branches,
//! and is then accepted like any other.
//!
//! The charter names only the first officers, so no revision can add one. A company changes its
//! nodes and people alone. A new CA, legal entity or jurisdiction needs a revision.
//! `docs/reasons.md` has the rejected alternatives.

mod acceptance;
#[cfg(test)]
mod tests;

pub use acceptance::OfficerSignature;

use super::descriptor::{Descriptor, Leveled};
use super::files::{self, FileError};
use crate::config::ClusterRole;
use quorate_authz::officers::{
    DocumentHash, EARLIER_REVISIONS_MAX, FORMER_POLICIES_MAX, HOMES_MAX,
};
use quorate_core::crypto::labels;
use quorate_core::policy::{
    CustodianFacts, Facts, HomeFacts, LoadError, NamedPolicy, PolicyFile, Problem, load,
};
use quorate_core::refusal::require;
use quorate_core::types::exact::Exact;
use quorate_core::types::{CustodianId, DeploymentId, PolicyId, WallMs};
use quorate_core::version::OLDEST_LEVEL;
use quorate_core::version::UNREADABLE;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// The accepted charter in a trust directory.
pub const CHARTER_FILE: &str = "deployment.charter";
/// A trust bundle holds the charter and each descriptor once more. Its file must keep room for the
/// company's own largest descriptor and its people, or a padded charter would block revocations.
const CHARTER_BYTES_MAX: usize = 80 << 10;
/// It also fixes the texts that programs derive from a charter, and that people then sign: see
/// [`crate::trust_file::TrustFile::text_of`] and [`Charter::statements`].
const FORMAT: u32 = 1;
/// The name in a policy file of the policy under which keys are split.
const DEFAULT_POLICY: &str = "default";

#[derive(Debug, thiserror::Error)]
pub enum CharterError {
    #[error("the charter is invalid: {0}")]
    Invalid(String),
    #[error(transparent)]
    Policy(#[from] LoadError),
    #[error("this is revision {got}, but you have already accepted revision {accepted}")]
    Outdated { got: u64, accepted: u64 },
    #[error(
        "this charter contradicts revision {0}, which you have accepted; if other companies have accepted it, a home must write a revision that follows both: `quorate setup revise --merge CHARTER`"
    )]
    Fork(u64),
    #[error("revision {0}, which you accepted last, is too old; accept one in between first")]
    TooFarAhead(u64),
    #[error("this charter keeps none of the homes of revision {0}, which you have accepted")]
    OtherHomes(u64),
    #[error(
        "the charter has feature level {level}, but lists no descriptor with that level for {lacking}; a company signs one with `quorate setup sign-level {level}`"
    )]
    LevelUnsigned { level: u32, lacking: String },
    #[error("this charter lowers the feature level from {accepted} to {got}")]
    LowerLevel { got: u32, accepted: u32 },
    #[error("the charter has another identity key for {0} than the one that you know")]
    SwappedKey(String),
    #[error("the charter has a descriptor of {0} that {0} has since replaced")]
    ReplacedDescriptor(String),
    #[error(
        "a former member had the name {0}, and logs, keys and accounts still refer to it; a company with other keys must join under another name"
    )]
    NameReused(String),
    #[error("{0} is not a member in this charter")]
    NoMember(String),
    #[error("{0}")]
    Signature(String),
}

fn invalid(reason: impl ToString) -> CharterError {
    CharterError::Invalid(reason.to_string())
}

/// The policy of an earlier revision. Keys and backups can still use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerPolicy {
    pub id: PolicyId,
    pub policy_file: String,
}

impl FormerPolicy {
    /// Returns `None` if it no longer applies, because one of its custodians has been removed.
    fn parse(&self, facts: &Facts) -> Result<Option<NamedPolicy>, CharterError> {
        let is_about_home = |problem: &Problem| {
            matches!(problem, Problem::HomeJurisdiction { .. } | Problem::HomeEntity { .. })
        };
        match load(&self.policy_file, facts) {
            Ok(mut file) => Ok(file
                .policies
                .remove(DEFAULT_POLICY)
                .filter(|named| named.policy.id() == self.id)),
            // Keys can still use this policy, so a new home must not make everybody forget it.
            Err(LoadError::Refused(problems)) if problems.iter().all(is_about_home) => {
                Err(invalid(format!(
                    "a home is not independent of the former policy {}; first finish the move, and remove the former custodian: {}",
                    self.id,
                    LoadError::Refused(problems)
                )))
            }
            Err(_) => Ok(None),
        }
    }
}

/// The content of a charter, before it is validated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Terms {
    pub format: u32,
    /// Starts at 1.
    pub revision: u64,
    /// The hashes of up to [`EARLIER_REVISIONS_MAX`] revisions before this one, oldest first.
    pub earlier: Vec<DocumentHash>,
    /// The numbers and hashes of up to [`EARLIER_REVISIONS_MAX`] ancestors on other branches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub merged: Vec<(u64, DocumentHash)>,
    pub issued_ms: WallMs,
    /// The highest feature level of statements. Every member that is not lost has signed it.
    pub level: u32,
    pub members: BTreeMap<String, Descriptor>,
    /// The names of the members that are homes, oldest first. New accounts default to the first.
    pub home_order: Vec<String>,
    /// TOML with a `[policy.default]`.
    pub policy_file: String,
    /// Oldest first.
    pub former_policies: Vec<FormerPolicy>,
    /// Custodians that are gone for good. They are members until their shares are replaced.
    pub lost: BTreeSet<CustodianId>,
    /// Members for which this revision overrides an earlier withdrawal by officers.
    pub readmitted: BTreeSet<String>,
}

impl Terms {
    /// Starts the first revision.
    pub fn first(members: &[Descriptor], policy_file: &str, now_ms: WallMs) -> Self {
        let homes = members.iter().filter(|member| member.role == ClusterRole::Home);
        Self {
            format: FORMAT,
            revision: 1,
            earlier: Vec::new(),
            merged: Vec::new(),
            issued_ms: now_ms,
            level: OLDEST_LEVEL,
            members: members.iter().map(|d| (d.id.clone(), d.clone())).collect(),
            home_order: homes.map(|home| home.id.clone()).collect(),
            policy_file: policy_file.to_owned(),
            former_policies: Vec::new(),
            lost: BTreeSet::new(),
            readmitted: BTreeSet::new(),
        }
    }

    /// Returns the number and hash of each listed revision before this one, on all branches.
    pub fn ancestors(&self) -> impl Iterator<Item = (u64, DocumentHash)> {
        let line = (0..self.revision).rev().zip(self.earlier.iter().rev().copied());
        line.chain(self.merged.iter().copied())
    }

    /// Numbers these terms as a revision after `previous`, and after their present ancestors.
    #[must_use]
    pub fn after(mut self, previous: &Charter) -> Self {
        let mut all = Vec::from_iter(self.ancestors());
        all.push((previous.revision, previous.hash()));
        all.extend(previous.ancestors());
        let revision = previous.revision.saturating_add(1);
        if revision >= self.revision {
            let mut earlier = [&previous.earlier[..], &[previous.hash()]].concat();
            earlier.drain(..earlier.len().saturating_sub(EARLIER_REVISIONS_MAX));
            (self.revision, self.earlier) = (revision, earlier);
        }
        self.merged.clear();
        for ancestor in all {
            let is_recent =
                self.revision.saturating_sub(ancestor.0) <= EARLIER_REVISIONS_MAX as u64;
            let is_listed = self.ancestors().any(|listed| listed == ancestor);
            if is_recent && !is_listed && self.merged.len() < EARLIER_REVISIONS_MAX {
                self.merged.push(ancestor);
            }
        }
        self
    }

    /// Follows the competing revision `other`, too, and adds its members and lost custodians.
    ///
    /// The policy stays. That of `other` becomes a former one, because keys may have moved to it.
    #[must_use]
    pub fn merge(mut self, other: &Charter) -> Self {
        for member in other.homes().chain(other.members.values()) {
            let is_older = |own: &Descriptor| {
                (own.fingerprint() == member.fingerprint() && own.revision < member.revision)
                    || member.claims_to_succeed(own)
            };
            if self.members.get(&member.id).is_none_or(is_older) {
                self.insert(member.clone());
            }
        }
        self.level = self.level.max(other.level);
        self.lost.extend(other.lost.iter().cloned());
        for policy in other.former_policies.iter().cloned().chain([other.policy_as_former()]) {
            self.add_former(policy);
        }
        self.after(other)
    }

    fn add_former(&mut self, policy: FormerPolicy) {
        let former = &mut self.former_policies;
        former.retain(|known| known.id != policy.id);
        former.push(policy);
        former.drain(..former.len().saturating_sub(FORMER_POLICIES_MAX));
    }

    pub fn of_role(&self, role: ClusterRole) -> impl Iterator<Item = &Descriptor> {
        self.members.values().filter(move |member| member.role == role)
    }

    /// Returns the members that are not declared lost.
    pub fn present(&self) -> impl Iterator<Item = &Descriptor> {
        let is_lost = |name: &str| self.lost.iter().any(|id| id.as_str() == name);
        self.members.values().filter(move |member| !is_lost(&member.id))
    }

    /// Returns the homes, oldest first.
    pub fn homes(&self) -> impl Iterator<Item = &Descriptor> {
        self.home_order.iter().filter_map(|name| self.home(name))
    }

    pub fn home(&self, name: &str) -> Option<&Descriptor> {
        self.members.get(name).filter(|member| member.role == ClusterRole::Home)
    }

    /// Adds a member, or replaces its descriptor.
    pub fn insert(&mut self, member: Descriptor) {
        if member.role == ClusterRole::Home && !self.home_order.contains(&member.id) {
            self.home_order.push(member.id.clone());
        }
        self.members.insert(member.id.clone(), member);
    }

    pub fn remove(&mut self, name: &str) -> Option<Descriptor> {
        self.home_order.retain(|home| home != name);
        self.members.remove(name)
    }

    /// Checks everything but the policies, and returns the deployment.
    fn check(&self) -> Result<DeploymentId, CharterError> {
        let (format, revision) = (self.format, self.revision);
        require(format == FORMAT, invalid(format!("format {format}, this build reads {FORMAT}")))?;
        let ancestors = revision.checked_sub(1).map(|n| n.min(EARLIER_REVISIONS_MAX as u64));
        require(
            ancestors == Some(self.earlier.len() as u64),
            invalid(format!("revision {revision} does not name each revision before it")),
        )?;
        require(
            self.merged.len() <= EARLIER_REVISIONS_MAX
                && self.merged.iter().all(|(number, _)| *number < revision),
            invalid("it merges too many revisions, or one that is not before it"),
        )?;
        require(
            self.former_policies.len() <= FORMER_POLICIES_MAX,
            invalid(format!("it has more than {FORMER_POLICIES_MAX} former policies")),
        )?;
        let count = self.of_role(ClusterRole::Home).count();
        let Some(home) = self.homes().next().filter(|_| count <= HOMES_MAX) else {
            return Err(invalid(format!("it must have 1 to {HOMES_MAX} homes")));
        };
        let ordered = BTreeSet::from_iter(self.homes().map(|home| &home.id));
        require(
            ordered.len() == count && self.home_order.len() == count,
            invalid("its order of homes does not name each home once"),
        )?;
        let mut owners = BTreeMap::new();
        for (name, member) in &self.members {
            require(*name == member.id, invalid("a member is listed under another name"))?;
            require(
                member.deployment == home.deployment,
                invalid(format!("{name} has answered the invitation of another deployment")),
            )?;
            let witness_key = member.first_period.as_ref().map(|first| first.witness_key);
            let keys = [Some(member.identity_key), member.founding_key(), witness_key];
            if let Some(other) = keys.into_iter().flatten().find_map(|k| owners.insert(k, name)) {
                return Err(invalid(format!("{other} and {name} have a key in common")));
            }
        }
        for name in &self.lost {
            let custodian = self.members.get(name.as_str()).and_then(Descriptor::custodian);
            require(custodian.is_some(), invalid(format!("{name} is lost, but no custodian")))?;
        }
        let are_members = self.readmitted.iter().all(|name| self.members.contains_key(name));
        require(are_members, invalid("it readmits somebody who is not a member"))?;
        self.check_level()?;
        Ok(home.deployment)
    }

    fn check_level(&self) -> Result<(), CharterError> {
        let level = self.level;
        // Nobody endorses the first revision, so it could not show that a higher level is in use.
        require(
            level == OLDEST_LEVEL || (level > OLDEST_LEVEL && self.revision > 1),
            invalid(format!("revision {} cannot have feature level {level}", self.revision)),
        )?;
        let lacking = self.present().filter(|member| member.level < level);
        let lacking = Vec::from_iter(lacking.map(|member| member.id.as_str())).join(", ");
        require(lacking.is_empty(), CharterError::LevelUnsigned { level, lacking })
    }
}

/// A charter that is valid in itself. Anybody can make one, so only its hash makes it trustworthy.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "ExactTerms")]
pub struct Charter(Arc<ValidTerms>);

type ExactTerms = Exact<Terms, CHARTER_BYTES_MAX>;

#[derive(Debug)]
struct ValidTerms {
    terms: ExactTerms,
    hash: DocumentHash,
    deployment: DeploymentId,
    facts: Facts,
    policies: PolicyFile,
    former: Vec<NamedPolicy>,
}

impl TryFrom<Terms> for Charter {
    type Error = CharterError;

    fn try_from(terms: Terms) -> Result<Self, CharterError> {
        ExactTerms::write(&terms).map_err(invalid)?.try_into()
    }
}

impl Serialize for Charter {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.terms.serialize(to)
    }
}

impl TryFrom<ExactTerms> for Charter {
    type Error = CharterError;

    fn try_from(terms: ExactTerms) -> Result<Self, CharterError> {
        let deployment = terms.check()?;
        let facts = facts(terms.members.values());
        let policies = load(&terms.policy_file, &facts)?;
        let unnamed = invalid(format!("its policy file has no [policy.{DEFAULT_POLICY}]"));
        require(policies.policies.contains_key(DEFAULT_POLICY), unnamed)?;
        let parsed = terms.former_policies.iter().map(|former| former.parse(&facts));
        let former = parsed.filter_map(Result::transpose).collect::<Result<_, _>>()?;
        let hash = DocumentHash(blake3::derive_key(labels::CHARTER_HASH, terms.as_bytes()));
        Ok(Self(Arc::new(ValidTerms { terms, hash, deployment, facts, policies, former })))
    }
}

/// Collects what the homes and custodians among `members` declare, for the policy analysis.
pub fn facts<'a>(members: impl Iterator<Item = &'a Descriptor> + Clone) -> Facts {
    let homes = members.clone().filter(|member| member.role == ClusterRole::Home);
    let custodian = |d: &Descriptor| {
        let facts = CustodianFacts {
            jurisdiction: d.jurisdiction.clone(),
            entity: d.legal_entity.clone(),
            identity: d.lasting_id(),
            provider: Some(d.provider.clone()),
            network: Some(d.network.clone()),
        };
        Some((d.custodian()?, facts))
    };
    Facts {
        homes: homes.map(|home| HomeFacts::new(&home.jurisdiction, &home.legal_entity)).collect(),
        custodians: members.filter_map(custodian).collect(),
    }
}

impl From<Charter> for Terms {
    fn from(charter: Charter) -> Self {
        (*charter).clone()
    }
}

impl std::ops::Deref for Charter {
    type Target = Terms;
    fn deref(&self) -> &Terms {
        &self.0.terms
    }
}

impl Charter {
    pub fn from_json(json: &[u8]) -> Result<Self, CharterError> {
        if serde_json::from_slice(json).is_ok_and(|Leveled { level }| level.is_none()) {
            return Err(invalid(UNREADABLE));
        }
        serde_json::from_slice::<ExactTerms>(json).map_err(invalid)?.try_into()
    }

    pub fn load(path: &Path) -> Result<Self, FileError> {
        Self::from_json(&files::read(path)?).map_err(|e| files::content(path, e.to_string()))
    }

    /// Loads the accepted charter from a trust directory.
    pub fn in_dir(dir: &Path) -> Result<Self, FileError> {
        Self::load(&dir.join(CHARTER_FILE))
    }

    /// Returns the exact text, as its author wrote it.
    pub fn to_json(&self) -> Vec<u8> {
        self.0.terms.as_bytes().to_vec()
    }

    /// Returns the hash that people compare. Changes of white space in the file do not affect it.
    pub fn hash(&self) -> DocumentHash {
        self.0.hash
    }

    /// Returns the hash of this revision or of an earlier one, if this charter lists it.
    pub fn hash_of(&self, revision: u64) -> Option<DocumentHash> {
        let steps = usize::try_from(self.revision.checked_sub(revision)?).ok()?;
        self.earlier.iter().copied().chain([self.hash()]).nth_back(steps)
    }

    /// Returns whether this charter is the given revision, or lists it as an ancestor.
    pub fn includes(&self, revision: u64, hash: DocumentHash) -> bool {
        self.hash_of(revision) == Some(hash) || self.merged.contains(&(revision, hash))
    }

    pub fn deployment(&self) -> DeploymentId {
        self.0.deployment
    }

    /// Returns the policy under which all keys are to be split.
    pub fn policy(&self) -> &NamedPolicy {
        &self.0.policies.policies[DEFAULT_POLICY]
    }

    fn policy_as_former(&self) -> FormerPolicy {
        FormerPolicy { id: self.policy().policy.id(), policy_file: self.policy_file.clone() }
    }

    pub fn policies(&self) -> &PolicyFile {
        &self.0.policies
    }

    /// Returns the former policies whose custodians are all still members, oldest first.
    pub fn former(&self) -> &[NamedPolicy] {
        &self.0.former
    }

    pub fn facts(&self) -> &Facts {
        &self.0.facts
    }

    /// Starts the next revision, without changes.
    pub fn next(&self, now_ms: WallMs) -> Terms {
        Terms { issued_ms: now_ms, readmitted: BTreeSet::new(), ..(**self).clone() }.after(self)
    }

    /// Validates the next revision. If its policy is new, the present one becomes a former policy.
    pub fn revised(&self, mut terms: Terms) -> Result<Self, CharterError> {
        let new = Self::try_from(terms.clone())?.policy().policy.id();
        terms.former_policies.retain(|policy| policy.id != new);
        if new != self.policy().policy.id() {
            terms.add_former(self.policy_as_former());
        }
        terms.try_into()
    }

    /// Checks that this charter has the company `own`, and follows its last one.
    pub fn check_for(&self, own: &Descriptor, accepted: Option<&Self>) -> Result<(), CharterError> {
        require(self.members.contains_key(&own.id), CharterError::NoMember(own.id.clone()))?;
        self.check_agrees_with(own)?;
        accepted.map_or(Ok(()), |known| self.check_follows(known))
    }

    /// Checks that somebody who has accepted `accepted` can accept this charter. A repeat is valid.
    ///
    /// A person must also confirm each of the [new identities](Self::new_identities).
    pub fn check_follows(&self, accepted: &Self) -> Result<(), CharterError> {
        let (got, known) = (self.revision, accepted.revision);
        require(got >= known, CharterError::Outdated { got, accepted: known })?;
        require(self.hash_of(known).is_some(), CharterError::TooFarAhead(known))?;
        require(self.includes(known, accepted.hash()), CharterError::Fork(known))?;
        let lower = CharterError::LowerLevel { got: self.level, accepted: accepted.level };
        require(self.level >= accepted.level, lower)?;
        // The check below compares that home's fingerprint, which includes the deployment.
        let keeps_a_home = accepted.homes().any(|home| self.home(&home.id).is_some());
        require(keeps_a_home, CharterError::OtherHomes(known))?;
        accepted.members.values().try_for_each(|known| {
            let listed = self.members.get(&known.id);
            // Nobody could confirm the fingerprint of a lost custodian.
            let is_lost = self.lost.union(&accepted.lost).any(|id| id.as_str() == known.id);
            if let Some(new) = listed.filter(|new| new.claims_to_succeed(known) && !is_lost) {
                // A thief of the old key may have signed the revision and revocations of `known`.
                let keeps_slots = new.key_slots.includes(&known.key_slots);
                return require(keeps_slots, CharterError::ReplacedDescriptor(known.id.clone()));
            }
            self.check_agrees_with(known)?;
            let revives = listed.is_some_and(|listed| !listed.has_revocations_of(known));
            require(!revives, CharterError::ReplacedDescriptor(known.id.clone()))
        })
    }

    /// Lists the members that have another identity key than in `accepted`.
    pub fn new_identities(&self, accepted: &Self) -> Vec<&Descriptor> {
        let is_new = |new: &&Descriptor| {
            accepted.members.get(&new.id).is_some_and(|old| old.identity_key != new.identity_key)
        };
        self.members.values().filter(is_new).collect()
    }

    /// Checks that a member with the name of `known` is that company, on its present terms.
    pub fn check_agrees_with(&self, known: &Descriptor) -> Result<(), CharterError> {
        let Some(listed) = self.members.get(&known.id) else { return Ok(()) };
        let is_same = listed.fingerprint() == known.fingerprint();
        require(is_same, CharterError::SwappedKey(known.id.clone()))?;
        let is_current = listed.revision > known.revision || listed.has_terms_of(known);
        require(is_current, CharterError::ReplacedDescriptor(known.id.clone()))
    }
}
