//! What an authority's staff read and change in the service's records.

use crate::api::{Login, LoginId};
use crate::directory::{self, AccountRecord, LogEntry};
use crate::refusal::{Refusal, SignInCode};
use quorate_core::types::{AccountId, Kv, WallMs};
use serde::{Deserialize, Serialize};

/// Most entries in one reply.
pub const LOG_PAGE_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StaffCommand {
    /// Reads one page of the log.
    Log {
        account: Option<AccountId>,
        from: u64,
    },
    Show(AccountId),
    FindName(String),
    FindLogin(LoginId),
    Change(AccountId, StaffChange),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum StaffChange {
    /// With the reason.
    Suspend(String),
    Lift,
    Link(Login),
    /// Staff may remove the last login, too.
    Unlink(LoginId),
    /// Lets an account without a login renew itself.
    MakeBot,
    RemoveName,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StaffReply {
    Log(Vec<LogEntry>),
    Account(AccountId, Box<AccountRecord>),
}

impl StaffCommand {
    pub fn run(&self, kv: &mut dyn Kv, now_ms: WallMs) -> Result<StaffReply, Refusal> {
        let account = match self {
            Self::Log { account, from } => {
                return Ok(StaffReply::Log(directory::read_log(
                    kv,
                    *account,
                    *from,
                    LOG_PAGE_MAX,
                )?));
            }
            Self::Show(account) => require_known(kv, account).map(|()| *account)?,
            Self::FindName(username) => directory::find(kv, username)?.0,
            Self::FindLogin(login) => directory::account_of(kv, login)?
                .ok_or_else(|| SignInCode::NotFound.because("no account has this login"))?,
            Self::Change(account, change) => {
                change.apply(kv, *account, now_ms).map(|()| *account)?
            }
        };
        Ok(StaffReply::Account(account, directory::record(kv, &account)?.into()))
    }
}

fn require_known(kv: &dyn Kv, account: &AccountId) -> Result<(), Refusal> {
    let is_known = directory::record(kv, account)? != AccountRecord::default();
    SignInCode::NotFound.unless(is_known, "the sign-in service has no record of this account")
}

impl StaffChange {
    fn apply(&self, kv: &mut dyn Kv, account: AccountId, now_ms: WallMs) -> Result<(), Refusal> {
        let record = directory::record(kv, &account)?;
        if matches!(self, Self::Link(_) | Self::MakeBot) {
            // Staff vouch for this change only, and not for a login that was merely claimed.
            for claimed in record.logins.iter().filter(|_| record.claim.is_some()) {
                directory::unlink(kv, &account, &claimed.id)?;
            }
            directory::update(kv, &account, |record| record.claim = None)?;
        } else {
            require_known(kv, &account)?;
        }
        let mut note = None;
        match self {
            Self::Suspend(reason) => {
                note = Some(reason.clone());
                directory::update(kv, &account, |record| record.suspended.clone_from(&note))?;
            }
            Self::Lift => directory::update(kv, &account, |record| record.suspended = None)?,
            Self::Link(login) => {
                SignInCode::Malformed.unless(!record.bot, "a bot has no login")?;
                note = Some(login.id.to_string());
                directory::link(kv, &account, login, now_ms)?;
            }
            Self::Unlink(login) => {
                let has_it = record.logins.iter().any(|other| other.id == *login);
                SignInCode::NotFound.unless(has_it, "the account does not have this login")?;
                note = Some(login.to_string());
                directory::unlink(kv, &account, login)?;
            }
            Self::MakeBot => {
                let is_person = record.is_served() && !record.bot;
                SignInCode::Malformed.unless(!is_person, "an account with a login is no bot")?;
                directory::update(kv, &account, |record| record.bot = true)?;
            }
            Self::RemoveName => directory::set_names(kv, account, (None, None), &[], now_ms)?,
        }
        let event = <&str>::from(self).into();
        Ok(directory::log(
            kv,
            LogEntry { at_ms: now_ms, event, account, note, ..LogEntry::default() },
        )?)
    }
}
