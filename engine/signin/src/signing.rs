//! Which statements the service signs, and for whom.
//!
//! Custodians check every statement again. They cannot check that a person has logged in, so that
//! is what the authority's signature stands for. Each approval writes its log entry in the same
//! transaction; the caller signs only after the commit.

use crate::access::{Caller, Need, require_not_suspended};
use crate::directory::{self, AccountRecord, Claim, LogEntry, Sponsor};
use crate::refusal::{Refusal, SignInCode};
use crate::standing::{find_device, is_live};
use quorate_authz::chain::{STATEMENT_AGE_MS_MAX, STATEMENT_AHEAD_MS_MAX};
use quorate_authz::envelope::{Envelope, SIGNATURES_MAX};
use quorate_authz::identity::{
    AccountChange, AccountGenesis, AccountPayload, AccountStatement, AuthorityRecord, account_id,
    device_id,
};
use quorate_core::crypto::labels::SIGN_ACCOUNT;
use quorate_core::types::{
    AccountId, AuthorityId, DeploymentId, Kv, PublicKey, StatementHash, WallMs,
};
use std::collections::BTreeSet;

pub const BOTS_MAX: usize = 20;

/// A statement with verified signatures, which a device wants the authority to sign.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub account: AccountId,
    pub payload: AccountPayload,
    pub hash: StatementHash,
    signers: BTreeSet<[u8; 32]>,
}

/// The authority that runs the service, and the others that it knows.
#[derive(Clone, Debug)]
pub struct Authorities {
    pub own: AuthorityId,
    pub all: Vec<AuthorityRecord>,
}

fn require(condition: bool, detail: &str) -> Result<(), Refusal> {
    SignInCode::Statement.unless(condition, detail)
}

/// Two stolen logins would otherwise end a device's veto.
fn never_signed() -> Refusal {
    SignInCode::Statement.because("a device signs revocations and vetoes without an authority")
}

impl Proposal {
    pub fn read(envelope: &Envelope, deployment: &DeploymentId) -> Result<Self, Refusal> {
        let payload: AccountPayload = envelope.read("account statement")?;
        require(envelope.signatures.len() < SIGNATURES_MAX, "it has too many signatures")?;
        let signers = envelope.signers(SIGN_ACCOUNT, deployment);
        let signers = signers.map_err(|e| SignInCode::Statement.because(e))?;
        let account = match &payload {
            AccountPayload::Genesis(genesis) => {
                require(genesis.deployment == *deployment, "it is for another deployment")?;
                account_id(envelope)
            }
            AccountPayload::Statement(statement) => statement.account,
            AccountPayload::Restriction(_) => return Err(never_signed()),
        };
        Ok(Self { account, payload, hash: StatementHash(envelope.hash()), signers })
    }

    pub fn is_genesis(&self) -> bool {
        matches!(self.payload, AccountPayload::Genesis(_))
    }

    /// Returns the name of the change, as the log has it.
    pub fn kind(&self) -> &'static str {
        match &self.payload {
            AccountPayload::Genesis(_) => "genesis",
            AccountPayload::Statement(statement) => statement.change.name(),
            AccountPayload::Restriction(restriction) => restriction.change.name(),
        }
    }

    /// Returns whose rate limit pays besides the device's, because device keys cost nothing.
    ///
    /// A thief who has the login can use up its limit, so a recovery with the code has its own.
    /// Other statements of the code do not share that: any device could present them again.
    pub fn payer(&self, caller: &Caller) -> Option<Vec<u8>> {
        if let AccountPayload::Statement(s) = &self.payload
            && let AccountChange::RecoverWithCode { code, .. } = &s.change
            && caller.standing.as_ref().is_some_and(|state| state.code == Some(code.to_string()))
            && self.is_signed_by(code)
        {
            return Some([&self.account.0[..], b"code"].concat());
        }
        caller.login.as_ref().map(|login| login.id.0.to_vec())
    }

    pub(crate) fn is_signed_by(&self, key: &PublicKey) -> bool {
        self.signers.contains(&key.0)
    }

    fn require_live_signer(&self, caller: &Caller) -> Result<(), Refusal> {
        let state = caller.open_account()?;
        let live = self.signers.iter().any(|key| is_live(state, &PublicKey(*key), caller.now_ms));
        require(live, "no live device of the account has signed it")
    }

    fn log(&self, kv: &mut dyn Kv, caller: &Caller) -> Result<(), Refusal> {
        caller.note_login(kv)?;
        let entry = caller.entry(self.kind());
        let entry = LogEntry { account: self.account, statement: Some(self.hash), ..entry };
        Ok(directory::log(kv, entry)?)
    }

    /// Decides on a call of `sign`. `caller` has the standing of this statement's account.
    pub fn approve(
        &self,
        kv: &mut dyn Kv,
        caller: &Caller,
        authorities: &Authorities,
        renew_without_login_days: Option<u16>,
    ) -> Result<(), Refusal> {
        require(caller.account == self.account, "it is about another account")?;
        let unsigned = "the calling device has not signed the statement";
        SignInCode::Device.unless(self.is_signed_by(&caller.device), unsigned)?;
        let record = directory::record(kv, &self.account)?;
        require_not_suspended(kv, &record)?;
        match &self.payload {
            AccountPayload::Genesis(genesis) => {
                require_caller(caller, &genesis.device)?;
                if self.is_new(genesis, &record, caller, &authorities.own)? {
                    directory::link(kv, &self.account, caller.fresh_login()?, caller.now_ms)?;
                    let claim = Claim::Genesis { at_ms: caller.now_ms };
                    directory::update(kv, &self.account, |record| record.claim = Some(claim))?;
                }
            }
            AccountPayload::Restriction(_) => return Err(never_signed()),
            AccountPayload::Statement(statement) => {
                check_date(statement.at_ms, caller.now_ms)?;
                match &statement.change {
                    AccountChange::SetAuthorities { authorities: named } if !record.is_served() => {
                        require(named.contains(&authorities.own), "it leaves out this authority")?;
                        self.introduce(kv, statement, caller, authorities)?;
                    }
                    change => {
                        self.check_change(change, &record, caller, &authorities.own)?;
                        let is_renewal = matches!(change, AccountChange::Renew { .. });
                        if !(is_renewal
                            && caller.may_renew(kv, &record, renew_without_login_days)?)
                        {
                            caller.require_login(&record)?;
                        }
                        self.note_leaving(kv, change, &authorities.own)?;
                        note_sponsor(kv, change, &record, caller)?;
                    }
                }
            }
        }
        self.log(kv, caller)
    }

    /// Checks a genesis. Returns false if it repeats that of an account which the service has.
    fn is_new(
        &self,
        genesis: &AccountGenesis,
        record: &AccountRecord,
        caller: &Caller,
        own: &AuthorityId,
    ) -> Result<bool, Refusal> {
        require(genesis.authorities.contains(own), "it leaves out this authority")?;
        require(self.is_signed_by(&genesis.device), "its device has not signed it")?;
        if record.is_served() || matches!(record.claim, Some(Claim::Genesis { .. })) {
            return Ok(false);
        }
        // Otherwise a stolen device could give its own login to an account from elsewhere.
        let is_unknown = caller.standing.is_none() && *record == AccountRecord::default();
        require(is_unknown, "the account exists; add a login with set_authorities")?;
        check_date(genesis.created_ms, caller.now_ms).map(|()| true)
    }

    /// Takes the first login of an existing account on the word of another of its authorities.
    fn introduce(
        &self,
        kv: &mut dyn Kv,
        statement: &AccountStatement,
        caller: &Caller,
        authorities: &Authorities,
    ) -> Result<(), Refusal> {
        let login = caller.fresh_login()?;
        let has_signed = |other: &&AuthorityRecord| {
            other.id != authorities.own
                && self.signers.iter().any(|key| other.signs_with(key, statement.at_ms))
        };
        let mut by =
            Vec::from_iter(authorities.all.iter().filter(has_signed).map(|a| a.id.clone()));
        // Custodians show an account only to the authorities that it names already.
        if caller.standing.is_some() {
            let state = caller.open_account()?;
            caller.require_live()?;
            require(statement.previous.to_string() == state.hash, "it does not follow the tip")?;
            by.retain(|other| state.authorities.contains(&other.to_string()));
        }
        require(!by.is_empty(), "another authority of the account must sign it first")?;
        let record = directory::record(kv, &self.account)?;
        // The home sees the statement next, and could bring it back with a thief's login.
        let is_open = matches!(record.claim, Some(Claim::Introduced { at_ms, .. })
            if caller.now_ms <= at_ms + STATEMENT_AGE_MS_MAX);
        let is_same = record.logins.iter().any(|claimed| claimed.id == login.id);
        let other = "another login has claimed the account within the last hour";
        SignInCode::WrongLogin.unless(!is_open || is_same, other)?;
        for claimed in record.logins {
            directory::unlink(kv, &self.account, &claimed.id)?;
        }
        directory::link(kv, &self.account, login, caller.now_ms)?;
        let at_ms = caller.now_ms + STATEMENT_AHEAD_MS_MAX;
        let claim = Claim::Introduced { device: caller.device, statement: self.hash, at_ms };
        Ok(directory::update(kv, &self.account, |record| record.claim = Some(claim))?)
    }

    fn check_change(
        &self,
        change: &AccountChange,
        record: &AccountRecord,
        caller: &Caller,
        own: &AuthorityId,
    ) -> Result<(), Refusal> {
        let state = caller.open_account()?;
        let unknown = "this service has no login of the account";
        SignInCode::UnknownAccount.unless(record.is_served(), unknown)?;
        match change {
            AccountChange::Renew { device, .. } => {
                let is_own = *device == device_id(&caller.device)
                    && find_device(state, &caller.device).is_some();
                SignInCode::Device
                    .unless(is_own, "only an unrevoked device renews, and only itself")?;
            }
            AccountChange::AddDevice { public, .. } => {
                require_caller(caller, public)?;
                caller.require_login(record)?;
                self.require_live_signer(caller)?;
            }
            AccountChange::RecoverWithCode { public, code, .. } => {
                require_caller(caller, public)?;
                caller.require_login(record)?;
                let is_repeated = state.hash == self.hash.to_string();
                let is_current = is_repeated || state.code == Some(code.to_string());
                let wrong = "the account's recovery code has not signed it";
                require(is_current && self.is_signed_by(code), wrong)?;
            }
            AccountChange::RecoverBegin { public, providers } => {
                require_caller(caller, public)?;
                // Another authority can show this service's code as its own.
                let by_code = "a login with a code begins no recovery";
                SignInCode::BrowserRequired.unless(!caller.by_code, by_code)?;
                let is_named = providers.get(own) == Some(&caller.fresh_login()?.issuer);
                require(is_named, "it must name the issuer of this login for this authority")?;
                let has_lapsed = record.sponsor.is_some_and(|sponsor| sponsor.has_lapsed(state));
                let lapsed = "no device has used a login here since the recovery code changed";
                SignInCode::WrongLogin.unless(!has_lapsed, lapsed)?;
            }
            AccountChange::RecoverFinish { public, .. } => require_caller(caller, public)?,
            AccountChange::SetCode { .. }
            | AccountChange::Announce { .. }
            | AccountChange::SetRecovery { .. }
            | AccountChange::SetAuthorities { .. }
            | AccountChange::SetInactivity { .. }
            | AccountChange::SetRestricted { .. }
            | AccountChange::Close => caller.require_live()?,
        }
        Ok(())
    }

    fn note_leaving(
        &self,
        kv: &mut dyn Kv,
        change: &AccountChange,
        own: &AuthorityId,
    ) -> Result<(), Refusal> {
        if let AccountChange::SetAuthorities { authorities } = change {
            directory::update(kv, &self.account, |r| r.leaving = !authorities.contains(own))?;
        }
        Ok(())
    }

    /// Decides on a call of `sign_for_bot`. `bot` is the same call with the bot's standing.
    pub fn approve_for_bot(
        &self,
        kv: &mut dyn Kv,
        owner: &Caller,
        bot: &Caller,
        authorities: &Authorities,
    ) -> Result<(), Refusal> {
        require(bot.account == self.account, "it is about another account")?;
        let bots = owner.authorize(kv, Need::DeviceAndLogin)?.bots;
        let record = directory::record(kv, &self.account)?;
        require_not_suspended(kv, &record)?;
        match &self.payload {
            AccountPayload::Genesis(g) if self.is_new(g, &record, bot, &authorities.own)? => {
                // Another authority sees a person's genesis first, and could present it as a bot's.
                require(g.authorities.len() == 1, "a bot's genesis names only this authority")?;
                SignInCode::TooMany
                    .unless(bots.len() < BOTS_MAX, "an account has at most 20 bots")?;
                directory::update(kv, &owner.account, |record| record.bots.push(self.account))?;
                directory::update(kv, &self.account, |record| {
                    (record.bot, record.owner) = (true, Some(owner.account));
                    record.claim = Some(Claim::Genesis { at_ms: owner.now_ms });
                })?;
            }
            _ if !bots.contains(&self.account) => require(false, "it is not about a bot of yours")?,
            AccountPayload::Genesis(_) => {}
            AccountPayload::Restriction(_) => return Err(never_signed()),
            AccountPayload::Statement(AccountStatement { at_ms, change, .. }) => {
                check_date(*at_ms, owner.now_ms)?;
                let is_recovery = matches!(
                    change,
                    AccountChange::RecoverBegin { .. } | AccountChange::RecoverFinish { .. }
                );
                require(!is_recovery, "it is not signed for a bot")?;
                self.require_live_signer(bot)?;
                self.note_leaving(kv, change, &authorities.own)?;
            }
        }
        self.log(kv, owner)
    }
}

/// Replaces the record's sponsor, if a live device or the recovery code comes with a login.
fn note_sponsor(
    kv: &mut dyn Kv,
    change: &AccountChange,
    record: &AccountRecord,
    caller: &Caller,
) -> Result<(), Refusal> {
    if record.sponsor.is_none() || caller.require_login(record).is_err() {
        return Ok(());
    }
    let sponsor = match change {
        AccountChange::RecoverWithCode { next_code, .. } => {
            Sponsor { device: caller.device, code: Some(*next_code) }
        }
        _ if caller.is_live() => Sponsor::new(caller.device, caller.open_account()?),
        _ => return Ok(()),
    };
    Ok(directory::update(kv, &caller.account, |record| record.sponsor = Some(sponsor))?)
}

fn require_caller(caller: &Caller, device: &PublicKey) -> Result<(), Refusal> {
    SignInCode::Device.unless(caller.device == *device, "the statement is about another device")
}

/// A later date would let a device collect signatures for the time after it has expired.
fn check_date(at_ms: WallMs, now_ms: WallMs) -> Result<(), Refusal> {
    let allowed = now_ms.saturating_sub(STATEMENT_AGE_MS_MAX)..=now_ms + STATEMENT_AHEAD_MS_MAX;
    require(allowed.contains(&at_ms), "it is over an hour old, or dated in the future")
}
