//! Who may do what with an account's record.

use crate::api::{Login, LoginId};
use crate::directory::{self, AccountRecord, DAY_MS, LogEntry};
use crate::refusal::{Refusal, SignInCode};
use crate::standing::{Standing, find_device, is_due, is_live};
use quorate_authz::identity::{DEVICE_LIFE_MS_MAX, Intent, device_id};
use quorate_core::types::{AccountId, AuthorityId, Kv, KvRead, PublicKey, WallMs};
use quorate_protocol::api::registry::Account;

/// The verified facts of one call about one account.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The key that signed the call.
    pub device: PublicKey,
    /// The fresh login of this device, whichever account it belongs to.
    pub login: Option<Login>,
    /// Whether that login came by a code.
    pub by_code: bool,
    pub account: AccountId,
    pub standing: Standing,
    pub now_ms: WallMs,
}

/// What a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Device,
    Login,
    DeviceAndLogin,
    DeviceOrLogin,
    /// A login, or a device that may have expired.
    AnyDeviceOrLogin,
}

impl Caller {
    pub fn fresh_login(&self) -> Result<&Login, Refusal> {
        let missing =
            || SignInCode::LoginRequired.because("this needs a fresh login of this device");
        self.login.as_ref().ok_or_else(missing)
    }

    pub(crate) fn require_login(&self, record: &AccountRecord) -> Result<(), Refusal> {
        let is_own = record.has_login(&self.fresh_login()?.id);
        SignInCode::WrongLogin.unless(is_own, "this login does not belong to the account")
    }

    pub fn is_live(&self) -> bool {
        self.standing.as_ref().is_some_and(|state| is_live(state, &self.device, self.now_ms))
    }

    pub(crate) fn require_live(&self) -> Result<(), Refusal> {
        SignInCode::Device.unless(self.is_live(), "this is not a live device of the account")
    }

    /// Returns the account, unless it is unknown or closed.
    pub fn open_account(&self) -> Result<&Account, Refusal> {
        let unknown = "the custodians know no such account with this authority";
        let state = self.standing.as_ref();
        let state = state.ok_or_else(|| SignInCode::UnknownAccount.because(unknown))?;
        SignInCode::Closed.unless(state.closed_ms.is_none(), "the account is closed")?;
        Ok(state)
    }

    /// Returns the account's record if the caller has what the call needs.
    pub fn authorize(&self, kv: &dyn KvRead, need: Need) -> Result<AccountRecord, Refusal> {
        let (state, record) = (self.open_account()?, directory::record(kv, &self.account)?);
        match need {
            Need::Device => self.require_live()?,
            Need::Login => self.require_login(&record)?,
            Need::DeviceAndLogin => self.require_live().and(self.require_login(&record))?,
            Need::DeviceOrLogin if self.is_live() => {}
            Need::AnyDeviceOrLogin if find_device(state, &self.device).is_some() => {}
            Need::DeviceOrLogin | Need::AnyDeviceOrLogin => self.require_login(&record)?,
        }
        require_not_suspended(kv, &record)?;
        Ok(record)
    }

    /// Whether the device may renew without a fresh login, up to `days_max` after its last one.
    pub(crate) fn may_renew(
        &self,
        kv: &dyn KvRead,
        record: &AccountRecord,
        days_max: Option<u16>,
    ) -> Result<bool, Refusal> {
        let is_recent = |at_ms: Option<&WallMs>, extra_ms: u64| {
            // A clock that was ahead must not extend the time.
            let age_ms = at_ms.map_or(u64::MAX, |at_ms| self.now_ms.abs_diff(*at_ms));
            days_max.is_none_or(|days| age_ms < u64::from(days) * DAY_MS + extra_ms)
        };
        let Some(owner) = record.owner else {
            let last_ms = record.logged_in.get(&device_id(&self.device));
            return Ok(record.bot || (self.is_live() && is_recent(last_ms, 0)));
        };
        // The owner need not log in again before the last renewal runs out.
        let logged_in = directory::record(kv, &owner)?.logged_in;
        let is_present = is_recent(logged_in.values().max(), DEVICE_LIFE_MS_MAX);
        let absent = "the bot's owner has not logged in for too long";
        SignInCode::LoginRequired.unless(is_present, absent).map(|()| true)
    }

    /// Records the time of a fresh login of the account, and forgets devices that are not live.
    pub(crate) fn note_login(&self, kv: &mut dyn Kv) -> Result<(), Refusal> {
        let Some(login) = &self.login else { return Ok(()) };
        let devices = self.standing.iter().flat_map(|state| &state.devices);
        let live = devices.filter(|d| d.revoked_ms.is_none() && self.now_ms < d.expires_ms);
        let live = Vec::from_iter(live.map(|device| device.id.clone()));
        Ok(directory::update(kv, &self.account, |record| {
            if record.logins.iter().any(|own| own.id == login.id) {
                record.logged_in.retain(|device, _| live.contains(&device.to_string()));
                record.logged_in.insert(device_id(&self.device), self.now_ms);
            }
        })?)
    }

    pub(crate) fn entry(&self, event: &str) -> LogEntry {
        LogEntry {
            at_ms: self.now_ms,
            event: event.into(),
            account: self.account,
            device: Some(device_id(&self.device)),
            login: self.login.as_ref().map(|login| login.id),
            ..LogEntry::default()
        }
    }

    /// Adds `other`, a second fresh login of this device.
    pub fn link(&self, kv: &mut dyn Kv, other: &Login) -> Result<(), Refusal> {
        if self.authorize(kv, Need::DeviceAndLogin)?.has_login(&other.id) {
            return Ok(());
        }
        directory::link(kv, &self.account, other, self.now_ms)?;
        Ok(directory::log(kv, LogEntry { note: Some(other.id.to_string()), ..self.entry("link") })?)
    }

    /// Removes a login at this `authority` after an announcement, unless it is the last.
    pub fn unlink(
        &self,
        kv: &mut dyn Kv,
        login: &LoginId,
        authority: AuthorityId,
    ) -> Result<(), Refusal> {
        // A repeated call may have removed its own login.
        if !self.authorize(kv, Need::Device)?.has_login(login) {
            return self.fresh_login().map(drop);
        }
        let logins = self.authorize(kv, Need::DeviceAndLogin)?.logins;
        SignInCode::LastLogin.unless(logins.len() > 1, "this is the account's only login")?;
        let linked_ms = logins.iter().find(|l| l.id == *login).and_then(|l| l.linked_ms);
        let intent = Intent::Unlink { authority, linked_ms: linked_ms.unwrap_or(0) };
        let device = device_id(&self.device);
        let mut own = self.open_account()?.announced.iter().filter(|a| a.device == device);
        let is_ripe = own.any(|a| a.intent == intent && is_due(a.ready_ms, self.now_ms));
        let early = "removing a login needs the recovery code, or an announcement 14 days before";
        SignInCode::Unannounced.unless(is_ripe, early)?;
        directory::unlink(kv, &self.account, login)?;
        Ok(directory::log(kv, LogEntry { note: Some(login.to_string()), ..self.entry("unlink") })?)
    }

    /// Replaces the username and the display name. `reserved` adds to the built-in list.
    pub fn set_name(
        &self,
        kv: &mut dyn Kv,
        names: (Option<&str>, Option<&str>),
        reserved: &[String],
    ) -> Result<(), Refusal> {
        self.authorize(kv, Need::Device)?;
        directory::set_names(kv, self.account, names, reserved, self.now_ms)?;
        Ok(directory::log(kv, self.entry("set_name"))?)
    }
}

/// Refuses a suspended account, and the bots of one.
pub fn require_not_suspended(kv: &dyn KvRead, record: &AccountRecord) -> Result<(), Refusal> {
    let owner = record.owner.map(|owner| directory::record(kv, &owner)).transpose()?;
    let is_active = record.suspended.is_none() && owner.is_none_or(|o| o.suspended.is_none());
    SignInCode::Suspended.unless(is_active, "the identity authority has suspended the account")
}
