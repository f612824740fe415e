//! Which custodians this client trusts, and whether enough of them accepted a statement.
//!
//! A statement is in force once a blocking set of custodians has signed that it knows the statement: then no
//! set that a policy allows is left without it. A statement that gives access must also be known to a set
//! that can open keys, or the new member or device cannot read anything. It is confirmed once it would
//! also hold if one of the signers lied.

use super::card::Tip;
use super::news::{Connect, TrustUpdater};
use super::signer::{Signer, now_ms};
use crate::client::{Client, ClientOptions};
use crate::exit::{Exit, Failure};
use quorate_authz::chain::{Assurance, ChainId, Names, assurance};
use quorate_authz::deletion::Mandate;
use quorate_authz::envelope::Envelope;
use quorate_authz::periods::{CustodianKeys, KeyPeriod, KeyStanding};
use quorate_core::policy::Policy;
use quorate_core::types::{ChatId, CustodianId, DeploymentId, Nonce, WallMs};
use quorate_deployment::config::{ClusterRole, Config};
use quorate_deployment::layout::Layout;
use quorate_deployment::pki::attest::{Attestation, attested_as_of, claimed_signer};
use quorate_deployment::pki::charter::Charter;
use quorate_deployment::pki::trust::revisions::{Revisions, Trusted, is_former_file};
use quorate_deployment::pki::{Descriptor, TrustStore};
use quorate_deployment::trust_file::TrustFile;
use quorate_protocol::api::{
    Deletion, DeletionFinisher, DeletionProof, ShareStatus, StatementAck, StatementAcks,
    UnfinishedDeletion,
};
use quorate_protocol::code::StatementCode;
use quorate_protocol::erasure::AccountAttestation;
use quorate_protocol::known_trust::KnownTrust;
use quorate_protocol::peer::SignedTip;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// Most sets of custodians that an error names.
const SETS_SHOWN_MAX: usize = 4;
const NO_PRESENT_KEY: &str =
    "its signature is invalid, or its key is not a present one; check this machine's clock";

/// The custodians' log keys, and the policies that keys are split under. The default trusts nobody.
///
/// Keys and policies change, so call [`Self::updated`] before you judge an answer.
#[derive(Clone, Debug, Default)]
pub struct TrustedCustodians {
    deployment: DeploymentId,
    /// By name.
    homes: BTreeMap<String, Arc<Descriptor>>,
    /// The homes whose CA in `homes` is retired.
    replaced_cas: BTreeSet<String>,
    keys: BTreeMap<CustodianId, CustodianKeys>,
    /// The periods in the descriptors. They tell a retired key's signature from a false one.
    described: Vec<KeyPeriod>,
    /// The time by which keys are overdue.
    now_ms: WallMs,
    /// The charter's policy, followed by its former ones.
    policies: Vec<Policy>,
    /// Custodians that the charter has declared lost, and replaced.
    lost: BTreeSet<CustodianId>,
    updater: Option<Arc<TrustUpdater>>,
}

/// What the custodians replied to a statement.
#[derive(Clone, Debug)]
pub struct Acceptance {
    /// What their acknowledgements prove.
    pub assurance: Assurance,
    /// Custodians who satisfy one of the charter's policies know it.
    pub sufficient: bool,
    /// Custodians whose signed acknowledgement is valid.
    pub signed: Vec<String>,
    /// The other custodians of the policies, unless they are lost.
    pub unsigned: Vec<String>,
    /// Custodians that refused it, with code and reason.
    pub refused: Vec<(String, StatementCode, String)>,
    /// Custodians that did not answer.
    pub unreachable: Vec<String>,
    /// Sets of custodians whose acknowledgement would put it in force.
    pub missing: Vec<Vec<String>>,
}

/// The next step where descriptors are missing or wrong.
pub const TRUST_NEXT: &str = "name a directory with deployment.charter and its members' descriptors, such as a copy of a company's trust/, as --trust DIR";

/// The next step where evidence has retired keys.
pub const RECEIVED_NEXT: &str = "if your own records show that you had this file before the keys were retired, verify it with --received DATE";

/// Makes the error for evidence whose signers the trust directory lacks. It accuses nobody.
pub fn unknown_signer(why: impl std::fmt::Display) -> Failure {
    let next = "get the newest copy of trust/ from a company that was a member at that time, with its files revision-N.former.json, and name it with --trust. If that does not help, do not rely on this evidence";
    Failure::new(Exit::Usage, "trust", format!("could not tell: {why}"), next)
}

fn invalid_proof(why: impl std::fmt::Display) -> Failure {
    let next = "check that the descriptors are this deployment's; if so, the proof was modified";
    Failure::new(Exit::Failed, "proof_invalid", format!("the proof is invalid: {why}"), next)
}

/// Makes the error for a trust directory that cannot be used.
pub fn unusable(what: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Usage, "trust", what.to_string(), TRUST_NEXT)
}

/// Makes the error for a statement called `name` whose acknowledgements cannot be verified.
pub fn unverified(name: &str) -> Failure {
    let what = format!("cannot verify the custodians' signatures for {name}");
    let next = "run it again with --trust DIR, a directory with the custodians' descriptors and the charter";
    Failure::new(Exit::Unavailable, "unverified", what, next)
}

/// Reads the descriptors of a local deployment, and returns their directory.
pub(crate) fn trust_of_layout(layout: &Layout) -> Result<(Arc<TrustStore>, PathBuf), Failure> {
    let place = layout.home().nodes.first();
    let place = place.ok_or_else(|| unusable("layout.toml names no home node"))?;
    let config = Config::load(&place.config).map_err(unusable)?;
    let trust = TrustStore::load(&config.trust.own, &config.trust.dir).map_err(unusable)?;
    Ok((trust, config.trust.dir))
}

/// Reads the descriptors (`*.json`) in a directory. The user has compared their fingerprints.
///
/// [`TrustStore::own`] is any one of the homes. Use [`TrustStore::homes`].
pub fn trust_of_dir(dir: &Path) -> Result<Arc<TrustStore>, Failure> {
    let entries = std::fs::read_dir(dir).map_err(|e| Failure::file("read", dir, &e))?;
    let mut all = Vec::new();
    for entry in entries {
        let path = entry.map_err(|e| Failure::file("read", dir, &e))?.path();
        if path.extension().is_some_and(|e| e == "json") && !is_former_file(&path) {
            all.push(Descriptor::load(&path).map_err(unusable)?);
        }
    }
    all.sort_by(|a, b| a.id.cmp(&b.id));
    let home = all.iter().position(|d| d.role == ClusterRole::Home);
    let missing = || unusable(format!("{} has no descriptor of a home", dir.display()));
    let home = all.remove(home.ok_or_else(missing)?);
    TrustStore::of(home, all).inspect(|trust| trust.load_ends(dir)).map_err(unusable)
}

/// Reads the descriptors in a directory, and all its revisions of the charter.
pub fn revisions_of_dir(dir: &Path) -> Result<Revisions, Failure> {
    Revisions::load(dir, trust_of_dir(dir)?).map_err(unusable)
}

/// Makes the trust file of apps from a directory with descriptors (`*.json`) and the charter.
pub fn trust_file_of_dir(dir: &Path) -> Result<TrustFile, Failure> {
    let (trust, charter) = (trust_of_dir(dir)?, charter_of_dir(dir)?);
    let known = Vec::from_iter(trust.all().into_iter().map(Arc::unwrap_or_clone));
    known.iter().try_for_each(|member| charter.check_agrees_with(member)).map_err(unusable)?;
    Ok(with_ends(TrustFile::of(&charter, &known), &trust))
}

/// Marks the periods that are over, so that no home can hide that from a new device.
pub(crate) fn with_ends(mut file: TrustFile, trust: &TrustStore) -> TrustFile {
    for custodian in &mut file.custodians {
        let Some(period) = &custodian.period else { continue };
        let retired = trust.keys_of(&period.custodian).unwrap_or_default().retired;
        custodian.ended = retired.iter().any(|over| over.log_key == period.log_key);
    }
    file
}

pub(crate) fn charter_of_dir(dir: &Path) -> Result<Charter, Failure> {
    Charter::in_dir(dir).map_err(unusable)
}

/// Connects to the addresses in the descriptors.
fn connect_by(trust: Arc<TrustStore>) -> Connect {
    let connect = |d: Arc<Descriptor>| {
        let addresses = d.addresses(|ports| ports.client.or(ports.audit));
        let urls = Vec::from_iter(addresses.iter().map(|address| format!("https://{address}")));
        Client::new(&urls, d.ca_pem.as_bytes(), None, ClientOptions::default()).ok()
    };
    Box::new(move |role| trust.of_role(role).into_iter().filter_map(connect).collect())
}

impl TrustedCustodians {
    /// Reads them from a local deployment.
    pub fn of_layout(layout: &Layout) -> Result<Self, Failure> {
        let (trust, dir) = trust_of_layout(layout)?;
        // This is a node's own directory, so it has the news.
        Self::of(&trust, &dir, now_ms(), connect_by(trust.clone()), None)
    }

    /// Reads them from a directory with descriptors (`*.json`) and the charter.
    pub fn of_dir(dir: &Path) -> Result<Self, Failure> {
        let trust = trust_of_dir(dir)?;
        Self::of(&trust, dir, 0, connect_by(trust.clone()), None)
    }

    pub(crate) fn of(
        trust: &TrustStore,
        dir: &Path,
        asked_ms: WallMs,
        connect: Connect,
        file: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let (charter, shown) = (charter_of_dir(dir)?, dir.display());
        for home in charter.homes() {
            let missing = || unusable(format!("{shown} has no descriptor of home {}", home.id));
            if trust.get(&home.id).ok_or_else(missing)?.fingerprint() != home.fingerprint() {
                return Err(unusable(format!(
                    "the charter in {shown} is of another home {}",
                    home.id
                )));
            }
        }
        let homes = trust.of_role(ClusterRole::Home).into_iter();
        let mut known: KnownTrust =
            serde_json::from_str(&TrustFile::text_of(&charter)).map_err(unusable)?;
        known.follow(&trust.news(charter.revision));
        let keys = trust.custodians().into_values().map(|d| d.keys());
        let this = Self {
            described: keys.flat_map(|keys| keys.retired.into_iter().chain(keys.present)).collect(),
            deployment: charter.deployment(),
            homes: homes.map(|home| (home.id.clone(), home)).collect(),
            updater: Some(Arc::new(TrustUpdater::new(known, asked_ms, connect, file))),
            ..Self::default()
        };
        Ok(this.at(now_ms()))
    }

    /// Returns what this value and its clones have learned, without the keys that are overdue.
    #[must_use]
    pub fn at(&self, now_ms: WallMs) -> Self {
        let Some(known) = self.updater.as_ref().map(|updater| updater.known()) else {
            return self.clone();
        };
        let mut keys = known.keys(now_ms);
        for (id, CustodianKeys { present, retired }) in &mut keys {
            let own = self.described.iter().filter(|period| period.custodian == *id);
            retired.extend(own.filter(|period| Some(*period) != present.as_ref()).cloned());
        }
        Self { keys, now_ms, policies: known.policies(), lost: known.lost(), ..self.clone() }
    }

    /// Asks for new revisions and key periods: daily, and if one of `acks` does not verify.
    pub async fn updated(&self, chain: ChainId, acks: &[StatementAck]) -> Self {
        self.update_until(&|now| acks.iter().all(|ack| now.verify(chain, ack).is_some())).await
    }

    /// Like [`Self::judge`], after [`Self::updated`].
    pub async fn judge_updated(
        &self,
        chain: ChainId,
        tip: Tip,
        acks: &StatementAcks,
    ) -> Acceptance {
        self.updated(chain, &acks.acks).await.judge(chain, tip, acks)
    }

    /// Judges the retry of a chat's statement, by the acknowledgements that have its `challenge`.
    ///
    /// Returns `None` if a new statement is needed, because this one may have been undone.
    pub async fn judge_retry(
        &self,
        chain: ChainId,
        tip: Tip,
        challenge: Nonce,
        mut acks: StatementAcks,
    ) -> Option<Acceptance> {
        let trusted = self.updated(chain, &acks.acks).await;
        let holders = trusted.judge(chain, tip, &acks).signed;
        acks.acks.retain(|ack| ack.challenge == Some(challenge));
        let now = trusted.judge(chain, tip, &acks);
        let is_undisputed = !holders.is_empty() && now.signed == holders;
        (now.is_in_force() || is_undisputed).then_some(now)
    }

    /// Like [`Self::updated`], for the attestations in a proof.
    pub async fn updated_for_proof(&self, proof: &DeletionProof) -> Self {
        let knows_all = |now: &Self| {
            proof.attesters().into_iter().all(|id| {
                let signs_all = |key| proof.signed_with((&now.deployment, id), key).all(|is| is);
                now.log_key(id).is_some_and(signs_all)
            })
        };
        self.update_until(&knows_all).await
    }

    /// Like [`Self::updated`], for the confirmations of unfinished deletions.
    pub(crate) async fn updated_for_deletions(&self, all: &[UnfinishedDeletion]) -> Self {
        let knows_all = |now: &Self| {
            all.iter().flat_map(|deletion| &deletion.confirmations).all(|c| {
                now.log_key(&c.custodian).is_some_and(|key| c.verify(&now.deployment, key).is_ok())
            })
        };
        self.update_until(&knows_all).await
    }

    /// Returns what a device needs to verify the unfinished deletions of a chat.
    pub(crate) fn finisher<'a>(&'a self, signer: &'a Signer, chat: ChatId) -> DeletionFinisher<'a> {
        DeletionFinisher {
            deployment: signer.deployment(),
            home: signer.home(),
            chat,
            device: signer.device(),
            now_ms: now_ms(),
            log_keys: &self.keys,
            policies: &self.policies,
            lost: &self.lost,
        }
    }

    /// Like [`Self::updated`], for the attestations of an account's erasure.
    pub async fn updated_for_erasure(&self, all: &[AccountAttestation]) -> Self {
        let knows_all =
            |now: &Self| all.iter().all(|a| now.verify_erasure(a) == Some(KeyStanding::Present));
        self.update_until(&knows_all).await
    }

    /// Returns whether a present or a retired key signed an attestation, or `None` if neither did.
    pub fn verify_erasure(&self, attestation: &AccountAttestation) -> Option<KeyStanding> {
        let is_by = |period: &KeyPeriod| attestation.verify(&self.deployment, &period.log_key.0);
        let signer = self.keys.get(&attestation.custodian)?.signer(|period| is_by(period).is_ok());
        signer.map(|(_, standing)| standing)
    }

    async fn update_until(&self, suffices: &(dyn Fn(&Self) -> bool + Sync)) -> Self {
        // Custodians see the user's address only if the homes do not help.
        for role in [ClusterRole::Home, ClusterRole::Custodian] {
            match &self.updater {
                Some(updater) if updater.is_due() || !suffices(&self.at(now_ms())) => {
                    updater.ask(role).await
                }
                _ => break,
            }
        }
        self.at(now_ms())
    }

    fn log_key(&self, custodian: &CustodianId) -> Option<&[u8; 32]> {
        Some(&self.keys.get(custodian)?.present.as_ref()?.log_key.0)
    }

    /// The deployment.
    pub fn deployment(&self) -> &DeploymentId {
        &self.deployment
    }

    /// The policies that keys may be split under: the charter's, and then its former ones.
    pub fn policies(&self) -> &[Policy] {
        &self.policies
    }

    /// The custodians.
    pub fn custodians(&self) -> impl Iterator<Item = &CustodianId> {
        self.keys.keys()
    }

    /// Counts the acknowledgements of the statement that `chain` should end with. Invalid signatures, and those
    /// of another statement, count as refusals.
    pub fn judge(&self, chain: ChainId, (number, hash): Tip, acks: &StatementAcks) -> Acceptance {
        let mut signed = BTreeSet::new();
        let mut refused = acks.refused.clone();
        for ack in &acks.acks {
            let mut refuse = |code, why| refused.push((ack.custodian.clone(), code, why));
            match self.verify(chain, ack) {
                None => refuse(StatementCode::Signature, NO_PRESENT_KEY.to_owned()),
                Some(by) if ack.number == number && ack.hash == hash.to_string() => {
                    signed.insert(by);
                }
                Some(_) => {
                    refuse(StatementCode::OtherTip, format!("its chain ends at {}", ack.number))
                }
            }
        }
        let all = Names::from_iter(self.policies.iter().flat_map(Policy::custodians));
        let unblocked = self.unblocked(&signed);
        Acceptance {
            assurance: self.assurance(&signed),
            unsigned: (&all - &self.lost).difference(&signed).map(ToString::to_string).collect(),
            sufficient: self.policies.iter().any(|p| p.satisfied_by(&signed)),
            signed: signed.iter().map(ToString::to_string).collect(),
            refused,
            unreachable: acks.unreachable.clone(),
            missing: unblocked
                .map_or_else(Vec::new, |policy| missing_sets(policy, &(&signed | &self.lost))),
        }
    }

    pub(super) fn assurance(&self, signed: &Names) -> Assurance {
        assurance(&self.policies, &self.lost, signed)
    }

    pub(super) fn signers(&self, chain: ChainId, acks: &[StatementAck]) -> Names {
        acks.iter().filter_map(|ack| self.verify(chain, ack)).collect()
    }

    /// Whether a blocking set or a quorum of custodians has signed any tip of `chain`.
    pub fn confirms_existence(&self, chain: ChainId, acks: &[StatementAck]) -> bool {
        let signers = self.signers(chain, acks);
        let is_enough =
            |policy: &Policy| policy.satisfied_by(&signers) || self.unblocked(&signers).is_none();
        !signers.is_empty() && self.policies.first().is_some_and(is_enough)
    }

    /// Returns the trust under which a saved proof shows most, and its former revision, if any.
    ///
    /// The device's statement dates the proof, so its other signers cannot choose an old revision.
    pub fn for_saved_proof<'a>(
        &self,
        proof: &DeletionProof,
        revisions: &'a Revisions,
    ) -> (Self, Option<&'a Trusted>) {
        let Ok(statement) = Mandate::read(&Envelope::from(&proof.statement)) else {
            return (self.clone(), None);
        };
        self.best_since(statement.deletion().at_ms, revisions, |trust| {
            let (proven, unproven) = (trust.verify_deletion(proof), trust.unproven_deletion(proof));
            let both = [proven.ok(), unproven];
            let shares = both[0].iter().flat_map(|d| &d.keys).flat_map(|key| key.shares.values());
            let is_attested = |share: &&ShareStatus| {
                matches!(share, ShareStatus::Destroyed { .. } | ShareStatus::Purged { .. })
            };
            let attested = shares.filter(is_attested).count();
            (both.map(|deletion| deletion.map(|deletion| deletion.level)), attested)
        })
    }

    /// Chooses the revision of the charter under which a saved proof shows the most.
    ///
    /// Calls `score` with `self`, and with the keys and policies of each older revision that was in
    /// effect at `date_ms` or later. The highest score wins, and the newer revision wins a tie.
    /// Returns the winner's keys and policies, and its revision if the winner is not `self`.
    ///
    /// Revisions [as of a date](Revisions::as_of) replace `self`, which has today's keys.
    pub fn best_since<'a, S: Ord>(
        &self,
        date_ms: WallMs,
        revisions: &'a Revisions,
        score: impl Fn(&Self) -> S,
    ) -> (Self, Option<&'a Trusted>) {
        let then = revisions.received_ms.map(|now_ms| {
            let empty = Self { deployment: self.deployment, now_ms, ..Self::default() };
            empty.under(revisions.today(), false)
        });
        let newest = then.as_ref().unwrap_or(self);
        let (mut best, mut most) = ((newest.clone(), None), score(newest));
        let followed = newest.updater.as_ref().map(|updater| updater.known().charter.revision);
        let is_outdated = followed > revisions.today().charter.as_ref().map(|c| c.revision);
        for revision in revisions.since(date_ms).skip(usize::from(!is_outdated)) {
            let trust = newest.under(revision, is_outdated);
            let shown = score(&trust);
            if shown > most {
                (best, most) = ((trust, Some(revision)), shown);
            }
        }
        best
    }

    /// Returns the trust of a revision, with the news that this value has about its members.
    ///
    /// An outdated directory does not show when the other members left, or with which keys.
    fn under(&self, revision: &Trusted, is_outdated: bool) -> Self {
        let keys_of = |id: CustodianId| {
            let kept = revision.keys_of(&id, self.now_ms);
            let is_same = |known: &&CustodianKeys| {
                known.all().any(|period| kept.all().any(|old| old.log_key == period.log_key))
            };
            let known = self.keys.get(&id).filter(is_same).cloned();
            (id, known.unwrap_or_else(|| kept.retire_if(|_| is_outdated)))
        };
        let homes = revision.store.of_role(ClusterRole::Home).into_iter();
        Self {
            deployment: self.deployment,
            homes: homes.map(|home| (home.id.clone(), home)).collect(),
            replaced_cas: revision.retired.clone(),
            keys: revision.store.custodians().into_keys().map(keys_of).collect(),
            now_ms: self.now_ms,
            policies: revision.policies(),
            ..Self::default()
        }
    }

    /// Verifies a proof offline. Returns the deletion with the level that its attestations support.
    pub fn verify_deletion(&self, proof: &DeletionProof) -> Result<Deletion, Failure> {
        if self.verify_report(proof)? == KeyStanding::Retired {
            let what = "could not tell: the home signed the proof with a key that is retired";
            let next = format!(
                "{RECEIVED_NEXT}; otherwise check this machine's clock, and get a new proof: `quorate deletion show CHAT ID --proof FILE`"
            );
            return Err(Failure::usage(what, next));
        }
        proof.verify(&self.deployment, &self.keys, &self.policies).map_err(invalid_proof)
    }

    /// Returns what a proof showed before its keys were retired. Their thief could have forged it.
    pub fn unproven_deletion(&self, proof: &DeletionProof) -> Option<Deletion> {
        self.verify_report(proof).ok()?;
        let mut all = self.keys.clone();
        for (id, keys) in &mut all {
            let signer = keys.signer(|period| {
                proof.signed_with((&self.deployment, id), &period.log_key.0).any(|is| is)
            });
            keys.present = signer.map(|(period, _)| period.clone());
        }
        proof.verify(&self.deployment, &all, &self.policies).ok()
    }

    /// Without the home's signature, anybody could attach real attestations to their own statement.
    fn verify_report(&self, proof: &DeletionProof) -> Result<KeyStanding, Failure> {
        // The statement names the only home that may present it. Its signature is checked later.
        let statement = Mandate::read(&Envelope::from(&proof.statement));
        let statement = statement.map_err(|_| {
            invalid_proof("its statement is not a deletion, or is from before 0.2.0")
        })?;
        let name = statement.deletion().home.as_str();
        let (signed, bytes) = (&proof.home_signature, proof.report_bytes(&self.deployment));
        let [certificate, signature] = [&signed.certificate, &signed.signature]
            .map(|text| hex::decode(text).unwrap_or_default());
        let by = Attestation { certificate, signature };
        claimed_signer(name, &bytes, &by)
            .map_err(|e| invalid_proof(format!("the home did not sign its report: {e}")))?;
        let missing = || unknown_signer(format!("the descriptor of home {name} is missing"));
        let home = self.homes.get(name).ok_or_else(missing)?;
        let now = UNIX_EPOCH + Duration::from_millis(self.now_ms);
        let (_, standing) =
            attested_as_of(now, home, signed.at_ms, &bytes, &by).map_err(unknown_signer)?;
        Ok(if self.replaced_cas.contains(name) { KeyStanding::Retired } else { standing })
    }

    /// Returns the latest time at which a blocking set has signed `tip` as the newest, or 0.
    pub fn signed_ms(&self, chain: ChainId, (number, hash): Tip, acks: &[StatementAck]) -> WallMs {
        let of_tip = acks.iter().filter(|ack| ack.number == number && ack.hash == hash.to_string());
        let valid = of_tip.filter_map(|ack| Some((ack.signed_ms, self.verify(chain, ack)?)));
        let mut signed = BTreeSet::new();
        for (signed_ms, custodian) in BTreeSet::from_iter(valid).into_iter().rev() {
            signed.insert(custodian);
            if self.unblocked(&signed).is_none() {
                return signed_ms;
            }
        }
        0
    }

    fn verify(&self, chain: ChainId, ack: &StatementAck) -> Option<CustodianId> {
        let custodian = CustodianId::new(&ack.custodian).ok()?;
        let key = self.log_key(&custodian)?;
        let StatementAck { number, entry, time_ms, signed_ms, challenge, .. } = *ack;
        let hash = hex::FromHex::from_hex(&ack.hash).ok()?;
        let signature = hex::decode(&ack.signature).ok()?;
        let restrictions = hex::FromHex::from_hex(&ack.restrictions).ok()?;
        let tip = SignedTip {
            custodian,
            chain,
            number,
            hash,
            restrictions,
            entry,
            time_ms,
            signed_ms,
            challenge,
            signature,
        };
        tip.verify(&self.deployment, &tip.custodian, &chain, key).is_ok().then_some(tip.custodian)
    }

    /// The first policy whose keys can be opened without the custodians in `set`.
    fn unblocked(&self, set: &BTreeSet<CustodianId>) -> Option<&Policy> {
        self.policies.iter().find(|p| p.satisfied_by(&(&(&p.custodians() - set) - &self.lost)))
    }

    /// A smallest set of custodians without whom no key opens under any policy.
    pub fn smallest_blocking(&self) -> BTreeSet<CustodianId> {
        let sets = self.policies.iter().flat_map(Policy::minimal_blocking_sets);
        let smallest = sets.filter(|set| self.unblocked(set).is_none()).min_by_key(BTreeSet::len);
        smallest.unwrap_or_else(|| self.custodians().cloned().collect())
    }
}

/// The smallest sets of custodians that would block `policy` together with `signed`.
fn missing_sets(policy: &Policy, signed: &BTreeSet<CustodianId>) -> Vec<Vec<String>> {
    let mut sets: Vec<_> = policy.minimal_blocking_sets().iter().map(|s| s - signed).collect();
    sets.sort_by_key(BTreeSet::len);
    let minimal = (0..sets.len()).filter(|&i| !sets[..i].iter().any(|s| s.is_subset(&sets[i])));
    let names = |i: usize| sets[i].iter().map(ToString::to_string).collect();
    minimal.take(SETS_SHOWN_MAX).map(names).collect()
}

impl std::fmt::Display for Acceptance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (signed, unsigned) = (self.signed.join(", "), self.unsigned.join(", "));
        match (self.assurance, self.unsigned.len()) {
            (Assurance::Confirmed, _) => write!(f, "Confirmed by {signed}"),
            (Assurance::Unknown, _) => write!(f, "Signed by too few custodians"),
            (_, 0) => write!(f, "In force at {signed}"),
            (_, count) => {
                let verb = if count == 1 { "has" } else { "have" };
                write!(f, "In force at {signed}. Not confirmed: {unsigned} {verb} not signed.")
            }
        }
    }
}

impl Acceptance {
    /// Whether a blocking set of custodians has signed.
    pub fn is_in_force(&self) -> bool {
        self.assurance >= Assurance::InForce
    }

    /// Fails unless the statement is in force, and also `sufficient` if it grants access.
    pub fn require_done(&self, name: &str, gives_access: bool) -> Result<(), Failure> {
        if self.is_in_force() && (self.sufficient || !gives_access) {
            return Ok(());
        }
        let mut what = match self.signed.join(", ").as_str() {
            "" => format!("{name} is not done: no custodian has signed it"),
            some => format!("{name} is not done: only {some} signed it"),
        };
        for (custodian, code, reason) in &self.refused {
            what += &format!("\n  {custodian} refused ({code}): {reason}");
        }
        if !self.unreachable.is_empty() {
            what += &format!("\n  no answer: {}", self.unreachable.join(", "));
        }
        if !self.missing.is_empty() {
            let sets: Vec<_> = self.missing.iter().map(|s| s.join(" + ")).collect();
            what += &format!("\n  missing, one set of these: {}", sets.join("; "));
        }
        let conflicts = [
            StatementCode::Fork,
            StatementCode::Forked,
            StatementCode::Behind,
            StatementCode::OtherTip,
        ];
        Err(if self.refused.iter().any(|(_, code, _)| conflicts.contains(code)) {
            let next = "another change was made concurrently; check it and try again";
            Failure::new(Exit::Conflict, "statement_conflict", what, next)
        } else if self.refused.is_empty() {
            let next = "run the command again when the unavailable custodians are back";
            Failure::new(Exit::Unavailable, "statement_not_done", what, next)
        } else {
            Failure::new(Exit::Denied, "statement_refused", what, "see the reasons above")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::sign::SigningKey;
    use quorate_core::types::{ChatId, PublicKey, Secret, StatementHash, Structure};
    use quorate_log::EntryRef;

    const NAMES: [&str; 4] = ["br", "ch", "is", "sg"];

    fn key(n: u8) -> SigningKey {
        SigningKey::from_seed(&Secret::take(&mut [n; 32]))
    }
    fn id(name: &str) -> CustodianId {
        CustodianId::new(name).unwrap()
    }

    /// Three of four: any two block.
    fn known() -> TrustedCustodians {
        let structure = Structure::Gate {
            threshold: 3,
            children: NAMES.iter().map(|n| Structure::Leaf(id(n))).collect(),
        };
        let identities = NAMES.iter().map(|n| (id(n), [n.as_bytes()[0]; 32]));
        let keys = |(n, name): (usize, &&str)| {
            let log_key = PublicKey(key(n as u8).public());
            let period = KeyPeriod {
                custodian: id(name),
                number: 1,
                log_key,
                witness_key: log_key,
                identity_key: log_key,
                until_ms: u64::MAX,
                descriptor_revision: 1,
                charter_revision: 0,
            };
            (id(name), CustodianKeys { present: Some(period), retired: Vec::new() })
        };
        TrustedCustodians {
            deployment: DeploymentId([1; 16]),
            homes: BTreeMap::new(),
            replaced_cas: BTreeSet::new(),
            keys: NAMES.iter().enumerate().map(keys).collect(),
            policies: vec![Policy::new(structure, identities.collect()).unwrap()],
            lost: BTreeSet::new(),
            described: Vec::new(),
            now_ms: 0,
            updater: None,
        }
    }

    fn ack(n: usize, chain: ChainId, tip: (u64, [u8; 32])) -> StatementAck {
        let entry = EntryRef { index: 7, leaf: [0; 32], time_ms: 9 };
        let d = DeploymentId([1; 16]);
        let tip = SignedTip::sign(&d, id(NAMES[n]), chain, tip, &entry, &key(n as u8));
        StatementAck::from(&tip)
    }

    fn said(acks: Vec<StatementAck>) -> StatementAcks {
        StatementAcks { acks, refused: Vec::new(), unreachable: Vec::new() }
    }

    #[test]
    fn a_home_cannot_pass_off_an_old_tip_or_an_acknowledgement_as_fresh() {
        let (chain, tip) =
            (ChainId::Account(quorate_core::types::AccountId([5; 32])), (3, [8; 32]));
        let (now, old) = (now_ms(), now_ms() - 25 * 3_600_000);
        let signed = |n: usize, tip, signed_ms| {
            let tip = SignedTip::unsigned(id(NAMES[n]), chain, tip, (7, now));
            let tip = SignedTip { signed_ms, ..tip }.signed(&DeploymentId([1; 16]), &key(n as u8));
            StatementAck::from(&tip)
        };
        let judge = |second: StatementAck| {
            let acks = [signed(0, tip, now), signed(2, tip, old), second];
            let signed_ms = known().signed_ms(chain, (3, StatementHash([8; 32])), &acks);
            (signed_ms, crate::accounts::Freshness { signed_ms }.is_stale())
        };
        assert_eq!(judge(signed(1, tip, now - 5)), (now - 5, false));
        let replays = [
            signed(1, tip, old),
            signed(1, tip, 0),
            signed(0, tip, now - 5),
            signed(1, (4, [9; 32]), now),
            StatementAck { signed_ms: now, ..signed(1, tip, old) },
        ];
        for replay in replays {
            assert_eq!(judge(replay), (old, true));
        }
    }

    #[test]
    fn a_statement_must_also_block_what_is_left_of_a_former_policy() {
        let (mut known, chain) = (known(), ChainId::Chat(ChatId([5; 32])));
        let names = ["ch", "is", "nz"].map(id);
        let children = names.iter().cloned().map(Structure::Leaf).collect();
        let identities = names.into_iter().zip([[1; 32], [2; 32], [3; 32]]).collect();
        let former = Policy::new(Structure::Gate { threshold: 2, children }, identities);
        known.policies.push(former.unwrap());
        let acks = said([0, 1].map(|n| ack(n, chain, (3, [8; 32]))).into());
        assert!(!known.judge(chain, (3, StatementHash([8; 32])), &acks).is_in_force());
        known.lost.insert(id("nz"));
        assert!(known.judge(chain, (3, StatementHash([8; 32])), &acks).is_in_force());
    }

    #[tokio::test]
    async fn a_retry_counts_only_acknowledgements_with_its_challenge() {
        let (chain, tip) = (ChainId::Chat(ChatId([5; 32])), (3, [8; 32]));
        let [old, new] = [1, 2].map(|n| Some(Nonce([n; 16])));
        let signed = |n: usize, challenge| {
            let tip = SignedTip::unsigned(id(NAMES[n]), chain, tip, (7, 9));
            let tip = SignedTip { challenge, ..tip }.signed(&DeploymentId([1; 16]), &key(n as u8));
            StatementAck::from(&tip)
        };
        let relabelled = |n| StatementAck { challenge: new, ..signed(n, old) };
        for (acks, expected) in [
            (vec![signed(0, new), signed(1, new), signed(2, None)], Some(Assurance::InForce)),
            (vec![signed(0, new)], Some(Assurance::Unknown)),
            (vec![signed(0, new), signed(1, None), signed(2, None)], None),
            (vec![signed(0, old), signed(1, old)], None),
            (vec![relabelled(0), relabelled(1)], None),
        ] {
            let (tip, challenge) = ((3, StatementHash(tip.1)), new.unwrap());
            let judged = known().judge_retry(chain, tip, challenge, said(acks)).await;
            assert_eq!(judged.map(|acceptance| acceptance.assurance), expected);
        }
    }

    #[test]
    fn done_is_what_a_blocking_set_signed() {
        let (known, chain) = (known(), ChainId::Chat(ChatId([5; 32])));
        let tip = (3, [8; 32]);
        let wanted = (3, StatementHash([8; 32]));
        let of = |n: &[usize]| n.iter().map(|n| ack(*n, chain, tip)).collect();
        let one = known.judge(chain, wanted, &said(of(&[1])));
        assert!(!one.is_in_force() && !one.sufficient);
        assert_eq!(one.missing.len(), 3);
        assert!(one.missing.iter().all(|s| s.len() == 1));
        let two = known.judge(chain, wanted, &said(of(&[1, 2])));
        assert!(two.is_in_force() && !two.sufficient && two.missing.is_empty());
        assert!(two.require_done("it", false).is_ok());
        let e = two.require_done("it", true).unwrap_err();
        assert_eq!(
            (e.exit, e.code.to_string().as_str()),
            (Exit::Unavailable, "statement_not_done")
        );
        let three = known.judge(chain, wanted, &said(of(&[0, 1, 2])));
        assert!(three.is_in_force() && three.sufficient);
        assert_eq!(two.to_string(), "In force at ch, is. Not confirmed: br, sg have not signed.");
        assert_eq!(three.to_string(), "Confirmed by br, ch, is");
        // Repeated answers from one custodian count once.
        let twice = known.judge(chain, wanted, &said(of(&[1, 1, 1])));
        assert!(!twice.is_in_force());
    }

    #[test]
    fn words_that_do_not_hold_count_as_none() {
        let (known, chain) = (known(), ChainId::Chat(ChatId([5; 32])));
        let wanted = (3, StatementHash([8; 32]));
        let good = ack(0, chain, (3, [8; 32]));
        let other_chain = ack(1, ChainId::Chat(ChatId([6; 32])), (3, [8; 32]));
        let other_tip = ack(2, chain, (3, [9; 32]));
        let mut forged = ack(3, chain, (3, [8; 32]));
        forged.time_ms += 1;
        let mut stranger = ack(3, chain, (3, [8; 32]));
        stranger.custodian = "xx".into();
        let all = vec![good, other_chain, other_tip, forged, stranger];
        let acceptance = known.judge(chain, wanted, &said(all));
        assert_eq!(acceptance.signed, ["br"]);
        assert!(!acceptance.is_in_force() && acceptance.refused.len() == 4, "{acceptance:?}");
        let e = acceptance.require_done("it", false).unwrap_err();
        assert_eq!(e.exit, Exit::Conflict, "{e}");
        assert!(e.what.contains("is refused (other_head)"), "{e}");
        // Without a known policy, no answer is trusted.
        let blind = TrustedCustodians { policies: Vec::new(), ..known };
        let acceptance = blind.judge(chain, wanted, &said(vec![ack(0, chain, (3, [8; 32]))]));
        assert!(!acceptance.is_in_force() && !acceptance.sufficient);
    }
}
