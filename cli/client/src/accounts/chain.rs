//! Reads an account's statements through the home, and finds those that its owner must hear of.

use super::card::Tip;
use super::enrolment::{follows, not_linked};
use super::keystore::Keystore;
use super::registry::AccountViews;
use super::trust::{Acceptance, TrustedCustodians};
use crate::client::Client;
use crate::exit::Failure;
use crate::small_file;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{
    AccountChange, AccountPayload, AccountStatement, account_id, device_id,
};
use quorate_core::types::{DeviceId, PublicKey, StatementHash};
use quorate_protocol::api::{ChainQuery, GetAccountChain, StatementAcks};
use quorate_protocol::code::ErrorCode;

/// The file in the keystore that has the newest statement that the user was told of.
const SHOWN_FILE: &str = "notices.json";

/// Statements that link to a tip which a blocking set of custodians has signed.
pub struct VerifiedChain {
    /// The statements, in order.
    pub statements: Vec<Envelope>,
    /// The last one, or the tip that the caller had.
    pub tip: Tip,
    /// Who signed for it.
    pub acceptance: Acceptance,
    /// The account at each custodian. It is not signed.
    pub views: AccountViews,
}

impl VerifiedChain {
    /// Reads the statements after `tip`, or all.
    ///
    /// # Errors
    /// [`ErrorCode::Chain`] if they do not follow `tip`, as can happen after a fork.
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
        let acks =
            StatementAcks { acks: page.acks, refused: Vec::new(), unreachable: page.unreachable };
        let acceptance = trusted.judge_updated(ChainId::Account(account), tip, &acks).await;
        acceptance.require_done("the account's newest statement", false)?;
        Ok(Self { statements, tip, acceptance, views: page.custodians })
    }

    /// Whether these statements add `device`, and do not revoke it. It may have expired.
    pub fn has_device(&self, device: DeviceId) -> bool {
        let mut is_added = false;
        for statement in &self.statements {
            let added = match statement.read("account statement") {
                Ok(AccountPayload::Genesis(genesis)) => Some(genesis.device),
                Ok(AccountPayload::Statement(s)) if !s.change.revoked().contains(&device) => {
                    s.change.added().map(|(key, _)| key)
                }
                _ => return false,
            };
            is_added |= added.is_some_and(|key| device_id(&key) == device);
        }
        is_added
    }
}

/// Changes of who can get into the account, which this device has not shown yet.
pub struct Notices {
    /// New devices, recoveries, and changes of the code, the secret or the authorities.
    pub statements: Vec<AccountStatement>,
    /// The statement up to which the chain was read.
    pub tip: Tip,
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
        let later = |statement: &Envelope| match statement.read("account statement") {
            Ok(AccountPayload::Statement(s)) => Some(s),
            _ => None,
        };
        let mut statements = Vec::from_iter(chain.statements.iter().filter_map(later));
        let own = PublicKey(keystore.key()?.public());
        let adds_own = |s: &AccountStatement| s.change.added().is_some_and(|(key, _)| key == own);
        let first = statements.iter().position(adds_own).map_or(0, |n| n + 1);
        statements.drain(..first);
        statements.retain(|s| is_notice(&s.change));
        Ok(Self { statements, tip: chain.tip })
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

fn is_notice(change: &AccountChange) -> bool {
    use AccountChange::{Close, Renew, Revoke, SetInactivity, SetRestricted, Veto};
    !matches!(
        change,
        Renew { .. } | Revoke { .. } | Veto | Close | SetInactivity { .. } | SetRestricted { .. }
    )
}
