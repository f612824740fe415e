//! Submits account statements so that retries and concurrent changes cause no fork.
//!
//! The home gives each number to one statement. A statement is saved before it is sent, so a
//! repeated command sends the same one, unless it is a setting. Revocations and vetoes have no
//! number, so they can be signed again, and can bypass the home.

use super::card::Tip;
use super::registry::RegistryClient;
use super::signer::now_ms;
use super::trust::{Acceptance, TrustedCustodians, unverified};
use crate::client::{Client, ClientError};
use crate::exit::{Exit, Failure};
use crate::homes::{Homes, MissingHomes};
use crate::small_file;
use quorate_authz::chain::{Assurance, ChainId, STATEMENT_AGE_MS_MAX};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, AccountPayload, AccountStatement};
use quorate_core::types::{AccountId, StatementHash};
use quorate_deployment::pki::files;
use quorate_protocol::api::{PostStatement, StatementAcks, SubmitAccountStatement};
use quorate_protocol::code::{ErrorCode, StatementCode};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the home has to get a revocation or veto confirmed, before the client bypasses it.
pub const HOME_WAIT: Duration = Duration::from_secs(10);

/// How long the other custodians have to confirm a revocation or veto that is in force.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(2);

/// Longest wait for each home to confirm a statement that the custodians have already.
const ALL_HOMES_WAIT: Duration = Duration::from_secs(15);

/// The ways from this machine to the custodians.
pub struct Submitter {
    /// The homes, or why they are not configured. They need no signer.
    pub homes: Result<Homes, Failure>,
    /// The custodians themselves.
    pub direct: RegistryClient,
    /// Without the custodians' keys, the home's answer to a revocation is never enough.
    pub trusted: Option<TrustedCustodians>,
}

/// The custodians' answers to a statement. The caller must verify them.
pub struct Submitted {
    /// The answers.
    pub acks: StatementAcks,
    /// Whether the home's answer alone did not show it in force.
    pub bypassed_home: bool,
    /// The keys and policies, updated for `acks`.
    trusted: Option<TrustedCustodians>,
}

/// Parses a numbered statement.
pub fn payload_of(statement: &Envelope) -> Result<AccountStatement, Failure> {
    match statement.read("account statement").map_err(Failure::internal)? {
        AccountPayload::Statement(s) => Ok(s),
        _ => Err(Failure::internal("the statement has no number")),
    }
}

/// What the submission of a numbered statement or a restriction depends on.
struct Summary {
    account: AccountId,
    /// What custodians acknowledge.
    tip: Tip,
    name: &'static str,
    /// `None` for a restriction.
    change: Option<AccountChange>,
}

impl Summary {
    fn of(statement: &Envelope) -> Result<Self, Failure> {
        let hash = StatementHash(statement.hash());
        if let Ok(AccountPayload::Restriction(r)) = statement.read("account statement") {
            return Ok(Self {
                account: r.account,
                tip: (0, hash),
                name: r.change.name(),
                change: None,
            });
        }
        let AccountStatement { account, number, change, .. } = payload_of(statement)?;
        Ok(Self { account, tip: (number, hash), name: change.name(), change: Some(change) })
    }
}

async fn post(
    home: Client,
    account: AccountId,
    statement: &Envelope,
) -> Result<StatementAcks, ClientError> {
    let body = PostStatement { statement: statement.into() };
    home.call(&SubmitAccountStatement { account, body }).await
}

impl Submitter {
    /// Fails unless enough custodians have signed for the statement.
    pub fn confirm(&self, statement: &Envelope, answer: &Submitted) -> Result<Acceptance, Failure> {
        let Summary { account, tip, name, change } = Summary::of(statement)?;
        let trusted = answer.trusted.as_ref().or(self.trusted.as_ref());
        let trusted = trusted.ok_or_else(|| unverified(&format!("the sent {name}")))?;
        let acceptance = trusted.judge(ChainId::Account(account), tip, &answer.acks);
        acceptance.require_done(name, change.is_some())?;
        Ok(acceptance)
    }

    /// Gives an accepted revocation or closing to every home, so that each acts on it at once.
    ///
    /// Returns the homes that did not confirm it. They get it from the custodians later.
    pub async fn tell_all_homes(&self, statement: &Envelope) -> MissingHomes {
        let (Ok(homes), Ok(s)) = (&self.homes, Summary::of(statement)) else {
            return MissingHomes::new();
        };
        if !homes.has_several() || s.change.is_some_and(|change| !change.removes_rights()) {
            return MissingHomes::new();
        }
        let account = s.account;
        let tell = |home: Client| async move {
            let late = |_| ClientError::Unknown { detail: "the home did not confirm it".into() };
            let told = timeout(ALL_HOMES_WAIT, post(home, account, statement)).await;
            told.map_err(late).and_then(|acks| acks)
        };
        match homes.ask_all(tell).await {
            Ok(answers) => answers.missing,
            Err(e) => homes.names().map(|name| (name.clone(), e.clone())).collect(),
        }
    }

    async fn submitted(
        &self,
        chain: ChainId,
        acks: StatementAcks,
        bypassed_home: bool,
    ) -> Submitted {
        let trusted = match &self.trusted {
            Some(trusted) => Some(trusted.updated(chain, &acks.acks).await),
            None => None,
        };
        Submitted { acks, bypassed_home, trusted }
    }

    /// Submits a statement. [`HOME_WAIT`] counts from `started`.
    pub async fn submit(
        &self,
        statement: &Envelope,
        started: Instant,
    ) -> Result<Submitted, Failure> {
        let Summary { account, tip, name, change } = Summary::of(statement)?;
        let chain = ChainId::Account(account);
        let needs_own_home = change.as_ref().is_some_and(AccountChange::needs_own_home);
        // A home's refusal is not signed, so the next home gets a change that every home takes.
        let is_final = |answer: &Result<StatementAcks, Failure>| match (&self.trusted, answer) {
            (Some(trusted), Ok(acks)) if !needs_own_home => {
                let acceptance = trusted.judge(chain, tip, acks);
                acceptance.require_done(name, change.is_some()).is_ok()
            }
            (trusted, _) => trusted.is_none() || needs_own_home,
        };
        let through_home = async {
            let homes = self.homes.clone()?;
            let answer = homes.ask_in_turn(|home| post(home, account, statement), is_final).await;
            // A refusal has the same exit code through the home as straight from the custodians.
            let acks = answer.map_err(|e| match e {
                e if e.exit == Exit::Usage && matches!(e.code, ErrorCode::Statement(_)) => {
                    Failure { exit: Exit::Denied, ..e }
                }
                e => e,
            })?;
            Ok(self.submitted(chain, acks, false).await)
        };
        if change.is_some() {
            return through_home.await;
        }
        let answer = timeout_at(started + HOME_WAIT, through_home).await.unwrap_or_else(|_| {
            let what = format!("neither the home nor a custodian confirmed the {name}");
            let next = "run the command again; to bypass the home, client.toml must name the custodians under [audit]";
            Err(Failure::new(Exit::Unavailable, "outcome_unknown", what, next))
        });
        // A refusal from the home is not signed, so it counts as little as silence.
        let relayed = answer.as_ref().map(|answer| answer.acks.acks.clone()).unwrap_or_default();
        let with_relayed = |direct: &StatementAcks| {
            let mut all = direct.clone();
            all.acks.extend_from_slice(&relayed);
            all
        };
        let trusted = self.trusted.as_ref().map(|trusted| trusted.at(now_ms())).unwrap_or_default();
        let assurance =
            |direct: &StatementAcks| trusted.judge(chain, tip, &with_relayed(direct)).assurance;
        let none = StatementAcks { acks: Vec::new(), refused: Vec::new(), unreachable: Vec::new() };
        let bypassed_home = assurance(&none) == Assurance::Unknown;
        let (progress, mut seen) = watch::channel(none);
        let is_confirmed = |direct: &StatementAcks| {
            progress.send_replace(direct.clone());
            assurance(direct) == Assurance::Confirmed
        };
        let late = async {
            let _ = seen.wait_for(|direct| assurance(direct) >= Assurance::InForce).await;
            tokio::time::sleep(CONFIRMATION_WAIT).await;
        };
        // This sends nothing if the home's answer has confirmed it.
        tokio::select! {
            biased;
            _ = self.direct.submit_restriction(&account, statement, is_confirmed) => {}
            () = late => {}
        }
        let direct = progress.borrow().clone();
        match direct.acks.is_empty() && direct.refused.is_empty() {
            true => answer,
            false => Ok(self.submitted(chain, with_relayed(&direct), bypassed_home).await),
        }
    }
}

/// The file that keeps the statement for one change until it is confirmed.
pub struct PendingStatement {
    dir: PathBuf,
    path: PathBuf,
    change: AccountChange,
}

impl PendingStatement {
    /// Names the file in the directory of a keystore.
    pub fn new(dir: &Path, account: &AccountId, change: &AccountChange) -> Self {
        let device = change.device().map_or_else(String::new, |device| format!("-{device}"));
        let dir = dir.join("submitted");
        let path = dir.join(format!("{account}-{}{device}.json", change.name()));
        Self { dir, path, change: change.clone() }
    }

    /// Whether an earlier attempt saved a statement.
    pub fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Returns the statement of an earlier attempt, if its confirmation would mean this change.
    pub fn load(&self, tip: Tip) -> Option<Envelope> {
        let saved = serde_json::from_slice(&small_file::read_limited(&self.path).ok()?).ok()?;
        let s = payload_of(&saved).ok()?;
        let is_recent = now_ms().saturating_sub(s.at_ms) < STATEMENT_AGE_MS_MAX;
        let applies = match s.change {
            AccountChange::AddDevice { .. } | AccountChange::RecoverFinish { .. } => true,
            AccountChange::Renew { .. } => is_recent,
            // Custodians also acknowledge one that has expired.
            AccountChange::Announce { .. } if !is_recent => false,
            // A home could replay the acknowledgements of a setting that was changed since.
            AccountChange::SetAuthorities { .. }
            | AccountChange::SetInactivity { .. }
            | AccountChange::SetRecovery { .. }
            | AccountChange::SetRestricted { .. } => false,
            // A later statement may have undone it.
            _ => s.change == self.change && tip.0 <= s.number,
        };
        applies.then_some(saved)
    }

    /// Saves the statement. Call it before the statement is sent.
    pub fn save(&self, statement: &Envelope) -> Result<(), Failure> {
        files::make_dir(&self.dir)?;
        small_file::save(&self.path, statement)
    }

    /// Deletes a statement that is in force.
    pub fn finish(&self) {
        // At worst, a file that stays is submitted again.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns the code with which the home, or all custodians that answered, refused a statement.
pub fn refusal_code(result: &Result<Submitted, Failure>) -> Option<&StatementCode> {
    let acks = match result {
        Ok(submitted) => &submitted.acks,
        Err(Failure { code: ErrorCode::Statement(code), .. }) => return Some(code),
        Err(_) => return None,
    };
    let mut codes = acks.refused.iter().map(|(_, code, _)| code);
    codes.find(|code| **code != StatementCode::Behind).filter(|_| acks.acks.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::enrolment::sign_statement_at;
    use quorate_authz::identity::Intent;
    use quorate_core::crypto::sign::SigningKey;
    use quorate_core::types::{DeploymentId, DeviceId};

    #[test]
    fn a_setting_is_signed_again_whatever_tip_the_home_shows() {
        use AccountChange::*;
        let (dir, key) = (tempfile::tempdir().unwrap(), SigningKey::generate(&mut rand::rng()));
        let (of, tip) = ((DeploymentId([1; 16]), AccountId([2; 32])), (0, StatementHash([3; 32])));
        for change in [
            SetAuthorities { authorities: Default::default() },
            SetInactivity { months: 6 },
            SetRecovery { code_only: true },
            SetRestricted { restricted: true },
            Close,
        ] {
            let pending = PendingStatement::new(dir.path(), &of.1, &change);
            pending.save(&sign_statement_at(of, tip, now_ms(), change.clone(), &[&key])).unwrap();
            assert_eq!(pending.load(tip).is_some(), change == Close);
        }
    }

    #[test]
    fn an_old_announcement_is_not_sent_again() {
        let (dir, key) = (tempfile::tempdir().unwrap(), SigningKey::generate(&mut rand::rng()));
        let (of, tip) = ((DeploymentId([1; 16]), AccountId([2; 32])), (0, StatementHash([3; 32])));
        let device = DeviceId([4; 32]);
        let change = AccountChange::Announce { device, intent: Intent::Close, code: None };
        let pending = PendingStatement::new(dir.path(), &of.1, &change);
        for age_ms in [0, 2 * STATEMENT_AGE_MS_MAX] {
            let signed = sign_statement_at(of, tip, now_ms() - age_ms, change.clone(), &[&key]);
            pending.save(&signed).unwrap();
            assert_eq!(pending.load(tip).is_some(), age_ms == 0);
        }
    }
}
