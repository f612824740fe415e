//! Reads an account's statements through the home, and finds those that its owner must hear of.

use super::card::Tip;
use super::enrolment::{follows, not_linked, update_needed};
use super::keystore::Keystore;
use super::registry::AccountViews;
use super::signer::now_ms;
use super::trust::{Acceptance, TrustedCustodians};
use crate::client::Client;
use crate::exit::Failure;
use crate::small_file;
use quorate_authz::chain::{Assurance, ChainId, Names};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AccountChange, AccountPayload, AccountStatement, RECOVERY_WAIT_MS_MIN, account_id, device_id,
};
use quorate_core::types::{DeviceId, PublicKey, StatementHash, WallMs};
use quorate_protocol::api::{ChainQuery, GetAccountChain, StatementAcks};
use quorate_protocol::code::{ErrorCode, StatementCode};
use std::collections::{BTreeMap, BTreeSet};

/// The file in the keystore that has the newest statement that the user was told of.
const SHOWN_FILE: &str = "notices.json";
/// The file in the keystore that has the newest [`Freshness::signed_ms`].
const FRESHNESS_FILE: &str = "freshness.json";
/// After this age of a tip, two thirds of the shortest wait are left for a veto.
const TIP_AGE_MS_MAX: u64 = RECOVERY_WAIT_MS_MIN / 3;

/// Up to when this device knows the account's statements. A home can hide later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// When a blocking set of custodians signed a tip as the newest, or 0 if none did.
    pub signed_ms: WallMs,
}

impl Freshness {
    /// Whether the user must be warned that a recovery could be hidden.
    ///
    /// This uses the device's own clock, because the home can correct every other.
    pub fn is_stale(self) -> bool {
        now_ms().saturating_sub(self.signed_ms) > TIP_AGE_MS_MAX
    }

    /// Returns the newest one that [`Notices::read`] has found. Use it when that fails.
    ///
    /// If there is none, the time counts from the first call.
    pub fn last_known(keystore: &Keystore) -> Self {
        Self::stored(keystore).unwrap_or_else(|| {
            let first = Self { signed_ms: now_ms() };
            first.store(keystore);
            first
        })
    }

    fn stored(keystore: &Keystore) -> Option<Self> {
        let text = small_file::read_limited(&keystore.dir.join(FRESHNESS_FILE)).ok()?;
        Some(Self { signed_ms: serde_json::from_slice(&text).ok()? })
    }

    /// If the file cannot be written, a warning comes too early.
    fn store(self, keystore: &Keystore) {
        if Self::stored(keystore).is_none_or(|stored| stored.signed_ms < self.signed_ms) {
            let signed_ms = self.signed_ms.min(now_ms());
            let _ = small_file::save(&keystore.dir.join(FRESHNESS_FILE), &signed_ms);
        }
    }
}

/// Statements that link to a tip which a blocking set of custodians has signed.
pub struct VerifiedChain {
    /// The statements, in order.
    pub statements: Vec<Envelope>,
    /// The last one, or the tip that the caller had.
    pub tip: Tip,
    /// Who signed for it.
    pub acceptance: Acceptance,
    /// When they last signed a tip. Warn the user if it is stale.
    pub freshness: Freshness,
    /// The account at each custodian. It is not signed.
    pub views: AccountViews,
    /// The devices that a blocking set of custodians has revoked, keeping no unknown device.
    pub revoked: BTreeSet<DeviceId>,
    /// The devices whose veto a blocking set has ended.
    without_veto: BTreeSet<DeviceId>,
    /// The devices that any custodian has revoked.
    distrusted: BTreeSet<DeviceId>,
}

impl VerifiedChain {
    /// Reads the statements after `tip`, or all.
    ///
    /// # Errors
    /// [`ErrorCode::Chain`] if they do not follow `tip`, as can happen after a fork.
    /// [`ErrorCode::UpdateNeeded`] if this version does not understand the genesis.
    pub async fn read(
        client: &Client,
        trusted: &TrustedCustodians,
        keystore: &Keystore,
        mut tip: Option<Tip>,
    ) -> Result<Self, Failure> {
        let (account, mut statements) = (keystore.account, Vec::new());
        // The loop ends because each page must advance the tip.
        let (tip, page) = loop {
            let query = ChainQuery { from: tip.map(|tip| tip.0 + 1) };
            let page = client.call(&GetAccountChain { account, query }).await?;
            for statement in page.statements.iter().map(Envelope::from) {
                tip = Some(match tip {
                    Some(tip) => follows(keystore, tip, &statement)?,
                    None if account_id(&statement) == account => {
                        if !is_understood(&statement) {
                            return Err(update_needed());
                        }
                        (0, StatementHash(statement.hash()))
                    }
                    None => return Err(not_linked("the genesis of another account")),
                });
                statements.push(statement);
            }
            match tip {
                Some(tip) if page.hash == tip.1.to_string() => break (tip, page),
                Some(tip) if tip.0 < page.number && !page.statements.is_empty() => {}
                _ => {
                    let why = format!("they do not end at the home's tip, number {}", page.number);
                    return Err(not_linked(why));
                }
            }
        };
        let (views, chain) = (page.custodians, ChainId::Account(account));
        let mut shown =
            StatementAcks { acks: Vec::new(), refused: Vec::new(), unreachable: page.unreachable };
        for ack in page.acks {
            let hash = views.get(&ack.custodian).map(|view| hex::encode(view.restrictions.hash()));
            if hash.as_ref() == Some(&ack.restrictions) {
                shown.acks.push(ack);
            } else {
                let why = "it signed other revocations and vetoes than the home shows";
                shown.refused.push((ack.custodian, StatementCode::Signature, why.to_owned()));
            }
        }
        let trusted = trusted.updated(chain, &shown.acks).await;
        let acceptance = trusted.judge(chain, tip, &shown);
        acceptance.require_done("the account's newest statement", false)?;
        // A custodian that has just started signs no time, which alone is no reason for a warning.
        let earlier_ms = Freshness::stored(keystore).map_or(0, |stored| stored.signed_ms);
        let signed_ms = trusted.signed_ms(chain, tip, &shown.acks).max(earlier_ms);
        let freshness = Freshness { signed_ms };
        let mut revoked_at = BTreeMap::<DeviceId, Names>::new();
        for custodian in trusted.signers(chain, &shown.acks) {
            let view = views.get(custodian.as_str());
            for device in view.iter().flat_map(|view| view.restrictions.revoked.keys()) {
                revoked_at.entry(*device).or_default().insert(custodian.clone());
            }
        }
        let distrusted = revoked_at.keys().chain(&keystore.known.revoked).copied().collect();
        revoked_at.retain(|_, names| trusted.assurance(names) >= Assurance::InForce);
        // A custodian with another tip may know a kept device that these statements do not show.
        let is_finished = |device: &DeviceId| {
            let mut names = revoked_at[device].clone();
            names.retain(|at| {
                acceptance.signed.iter().any(|signer| signer == at.as_str())
                    && views[at.as_str()].restrictions.has_finished(device)
            });
            trusted.assurance(&names) >= Assurance::InForce
        };
        let revoked = revoked_at.keys().copied().filter(is_finished).collect();
        revoked_at.retain(|device, names| {
            names.retain(|at| views[at.as_str()].restrictions.revoked[device]);
            trusted.assurance(names) >= Assurance::InForce
        });
        let without_veto = revoked_at.into_keys().collect();
        Ok(Self {
            statements,
            tip,
            acceptance,
            freshness,
            views,
            revoked,
            without_veto,
            distrusted,
        })
    }

    /// Whether these statements add `device`, and no custodian has revoked it. It may have expired.
    pub fn has_device(&self, device: DeviceId) -> bool {
        let added = |statement: &Envelope| match statement.read_known("account statement") {
            Ok(AccountPayload::Genesis(genesis)) => Some(genesis.device),
            Ok(AccountPayload::Statement(s)) => s.change.added().map(|(key, _)| key),
            _ => None,
        };
        let mut keys = self.statements.iter().filter_map(added);
        !self.distrusted.contains(&device) && keys.any(|key| device_id(&key) == device)
    }

    /// Returns the statements after the genesis, with their hashes.
    pub fn changes(&self) -> Vec<(StatementHash, AccountStatement)> {
        let later = |statement: &Envelope| match statement.read_known("account statement") {
            Ok(AccountPayload::Statement(s)) => Some((StatementHash(statement.hash()), s)),
            _ => None,
        };
        self.statements.iter().filter_map(later).collect()
    }

    /// Adds the devices to [`Keystore::known`]. Call it with the whole chain before a revocation.
    pub fn record_devices(&self, keystore: &mut Keystore) {
        self.statements.iter().for_each(|statement| keystore.known.learn(statement));
        keystore.known.revoked.extend(&self.revoked);
        keystore.known.without_veto.extend(&self.without_veto);
    }
}

/// Changes of who can get into the account, which this device has not shown yet.
pub struct Notices {
    /// New devices, recoveries, announcements, and changes of the code or the authorities.
    pub statements: Vec<(StatementHash, AccountStatement)>,
    /// Whether there was also a change that this version does not know.
    pub has_unknown: bool,
    /// The statement up to which the chain was read.
    pub tip: Tip,
    /// If it is stale, warn the user that notices may be missing.
    pub freshness: Freshness,
}

impl Notices {
    /// Reads the notices since [`Self::mark_shown`], or else since this device was added.
    pub async fn read(
        client: &Client,
        trusted: &TrustedCustodians,
        keystore: &Keystore,
    ) -> Result<Self, Failure> {
        let shown = small_file::read_limited(&keystore.dir.join(SHOWN_FILE)).ok();
        let shown = shown.and_then(|text| serde_json::from_slice(&text).ok());
        let chain = match VerifiedChain::read(client, trusted, keystore, shown).await {
            // After a fork, a repeated notice is better than a missing one.
            Err(e) if e.code == ErrorCode::Chain => {
                VerifiedChain::read(client, trusted, keystore, None).await?
            }
            chain => chain?,
        };
        let mut statements = chain.changes();
        let own = PublicKey(keystore.key()?.public());
        let adds_own = |s: &AccountStatement| s.change.added().is_some_and(|(key, _)| key == own);
        let first = statements.iter().position(|(_, s)| adds_own(s)).map_or(0, |n| n + 1);
        statements.drain(..first);
        statements.retain(|(_, s)| is_notice(&s.change));
        let has_unknown = !chain.statements.iter().all(is_understood);
        chain.freshness.store(keystore);
        Ok(Self { statements, has_unknown, tip: chain.tip, freshness: chain.freshness })
    }

    /// Records that the user has seen them. If that fails, they are shown again.
    pub fn mark_shown(&self, keystore: &Keystore) {
        let path = keystore.dir.join(SHOWN_FILE);
        let text = serde_json::to_vec(&self.tip).ok();
        if small_file::read_limited(&path).ok() != text {
            let _ = small_file::save(&path, &self.tip);
        }
    }
}

fn is_understood(statement: &Envelope) -> bool {
    statement.read_known::<AccountPayload>("account statement").is_ok()
}

fn is_notice(change: &AccountChange) -> bool {
    use AccountChange::{Close, Renew, SetInactivity, SetRestricted};
    !matches!(change, Renew { .. } | Close | SetInactivity { .. } | SetRestricted { .. })
}
