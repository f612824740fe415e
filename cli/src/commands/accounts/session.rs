//! Changes to an account: signed here, sent to the custodians, confirmed by them.

use super::online::Online;
use super::{forks, secrets};
use crate::commands::Context;
use crate::commands::homes::{names_of, require_all};
use quorate_authz::chain::{STATEMENT_AGE_MS_MAX, most_reported};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountChange;
use quorate_client::accounts::enrolment::{self, LocalAuthorities, SigningRequest};
use quorate_client::accounts::registry::{AccountViews, agreed_view};
use quorate_client::accounts::submission::{
    PendingStatement, Submitted, Submitter, payload_of, refusal_code,
};
use quorate_client::accounts::{
    Acceptance, AccountCard, Keystore, KnownDevices, Tip, VerifiedChain, now_ms,
};
use quorate_client::client::Client;
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::signin::{SignIn, SignInRecord, date_after};
use quorate_client::{Homes, MissingHomes, names, small_file};
use quorate_core::crypto::recovery_code::RecoveryCode;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{PublicKey, StatementHash};
use quorate_protocol::api::registry::Account;
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_terminal::output::remark;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use tokio::time::Instant;

pub(crate) use quorate_client::accounts::trust::unverified;

/// The file in the keystore with the key of the last recovery code that it announced.
const ANNOUNCED_FILE: &str = "announced-code.json";
/// How often a change is signed again because another one got its number.
const RACES_MAX: usize = 8;
const GENESIS_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// Appended to the result of a revocation or veto that went straight to the custodians.
const BYPASSED: &str = "\nThe home did not confirm it, so it went straight to the custodians. An honest home follows within 35 s.";

const CLOSED: &str = "Closed the account. Chats that nobody else can read are being destroyed; other people keep their copies.";

/// The account that a keystore acts for.
pub(crate) struct Session<'a> {
    pub(crate) context: &'a Context,
    pub(crate) deployment: Deployment,
    pub(crate) keystore: Keystore,
    /// Identity authorities of a local deployment. Elsewhere they sign online or in files.
    pub(crate) authorities: Option<LocalAuthorities>,
    /// The account at each custodian, as last read.
    pub(crate) views: AccountViews,
    /// The last statement that the custodians have confirmed.
    confirmed: Option<Envelope>,
}

/// The outcome of sending a change.
pub(crate) enum Sent {
    /// Enough custodians signed that they know it.
    Done { acceptance: Acceptance, bypassed_home: bool },
    /// An identity authority has to sign the request in this file.
    Requested(PathBuf),
}

/// Signs the statement after `tip` with the device's key and with `keys`.
fn sign(
    keystore: &Keystore,
    (tip, tip_ms): (Tip, u64),
    change: AccountChange,
    keys: &[SigningKey],
) -> Result<Envelope, Failure> {
    let own = keystore.key()?;
    let keys: Vec<_> = std::iter::once(&own).chain(keys).collect();
    let (of, at_ms) = ((keystore.deployment, keystore.account), date_after(tip_ms, now_ms()));
    Ok(enrolment::sign_statement_at(of, tip, at_ms, change, &keys))
}

/// Signs `change` and writes it to `path`, as a request for an identity authority.
///
/// `tip_ms` is the date of the keystore's tip, if that is known.
pub fn request(
    keystore: &mut Keystore,
    tip_ms: Option<u64>,
    change: AccountChange,
    keys: &[SigningKey],
    path: &Path,
) -> Result<(), Failure> {
    let Keystore { deployment, account, tip, .. } = *keystore;
    let pending = PendingStatement::new(&keystore.dir, &account, &change);
    // The authority needs time to submit it.
    let usable = |saved: &Envelope| {
        payload_of(saved).is_ok_and(|s| {
            s.previous == tip.1 && now_ms().saturating_sub(s.at_ms) < STATEMENT_AGE_MS_MAX / 2
        })
    };
    let statement = match pending.load(tip).filter(usable) {
        // A corrected recovery code gives another key.
        Some(saved) if keys.is_empty() => saved,
        _ => sign(keystore, (tip, tip_ms.unwrap_or(0)), change, keys)?,
    };
    pending.save(&statement)?;
    let request = SigningRequest::new(&keystore.name, deployment, Some(account), &statement);
    save_request(keystore, &request, tip.0 + 1, path)
}

/// Writes the request for statement `number`, and remembers which answer to expect.
pub fn save_request(
    keystore: &mut Keystore,
    request: &SigningRequest,
    number: u64,
    path: &Path,
) -> Result<(), Failure> {
    small_file::save(path, request)?;
    keystore.awaited = Some((number, StatementHash(request.statement.hash())));
    keystore.save()
}

impl<'a> Session<'a> {
    /// The account of the keystore in use.
    pub(crate) fn open(context: &'a Context) -> Result<Self, Failure> {
        let deployment = context.deployment()?;
        let keystore = context.keystore(&deployment)?;
        Self::of(context, deployment, keystore)
    }

    pub(crate) fn of(
        context: &'a Context,
        deployment: Deployment,
        keystore: Keystore,
    ) -> Result<Self, Failure> {
        let layout = deployment.layout()?.filter(|_| SignInRecord::load(&keystore.dir).is_none());
        let authorities = layout.map(|l| LocalAuthorities::of(&l)).transpose()?;
        Ok(Self {
            context,
            deployment,
            keystore,
            authorities,
            views: AccountViews::new(),
            confirmed: None,
        })
    }

    /// Whether a sign-in service signs this device's changes.
    pub fn is_online(&self) -> bool {
        SignInRecord::load(&self.keystore.dir).is_some()
    }

    pub fn homes(&self) -> Result<Homes, Failure> {
        self.deployment.homes(&self.keystore, self.context.global.trust.as_deref())
    }

    /// The account's card: from the custodians in a local deployment, else from the keystore.
    pub async fn card(&self) -> Result<AccountCard, Failure> {
        match &self.authorities {
            Some(local) => local.registry.card(self.keystore.account).await,
            None if self.is_online() => Ok(self.online()?.service.read_account().await?.0),
            None => Ok(self.keystore.card()),
        }
    }

    pub fn online(&self) -> Result<Online<'a>, Failure> {
        Online::of(self.context, &self.deployment, &self.keystore)
    }

    /// Reads the account as most custodians have it. The answer is not signed.
    pub async fn state(&mut self) -> Result<Account, Failure> {
        match self.authorities {
            Some(_) => drop(self.refresh().await?),
            None => drop(self.fetch().await?),
        }
        let state = agreed_view(&self.views).cloned();
        state.ok_or_else(|| Failure::bad_answer("no custodian has shown the account"))
    }

    /// Asks for the recovery code, unless a local deployment has it.
    pub async fn read_code(&mut self, fd: Option<u32>) -> Result<RecoveryCode, Failure> {
        // The account cannot be read after a closing whose answer was lost.
        let state = self.state().await.ok();
        let local = self.authorities.as_ref().filter(|_| fd.is_none());
        let stored = local.and_then(|local| match &state {
            Some(state) => local.code(state.code.as_ref()?.parse().ok()?),
            None => local.code_of(&self.keystore),
        });
        stored.map_or_else(|| secrets::recovery_code(fd, state.as_ref()), Ok)
    }

    /// Returns the key of the last recovery code that this keystore announced.
    pub fn announced_code(&self) -> Option<PublicKey> {
        let text = small_file::read_limited(&self.keystore.dir.join(ANNOUNCED_FILE)).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub fn remember_announced_code(&self, public: PublicKey) -> Result<(), Failure> {
        small_file::save(&self.keystore.dir.join(ANNOUNCED_FILE), &public)
    }

    /// Reads the statements after `tip`, or all, through a home. It also sets [`Self::views`].
    pub async fn read_chain(&mut self, tip: Option<Tip>) -> Result<VerifiedChain, Failure> {
        let trusted = self.context.trusted(Some(&self.deployment))?;
        let trusted = &trusted.ok_or_else(|| unverified("the account's statements"))?;
        let (homes, keystore) = (self.homes()?, &self.keystore);
        let read = move |client: Client| async move {
            VerifiedChain::read(&client, trusted, keystore, tip).await
        };
        let chain = Box::pin(homes.ask_in_turn(read, |chain| chain.is_ok())).await?;
        super::notices::warn_if_stale(self.context, chain.freshness);
        chain.record_devices(&mut self.keystore);
        self.views.clone_from(&chain.views);
        Ok(chain)
    }

    /// Brings the keystore's known devices up to date, without saving them.
    pub async fn read_devices(&mut self) -> Result<(), Failure> {
        match self.authorities {
            Some(_) => self.refresh().await.map(drop),
            None => self.read_chain(None).await.map(drop),
        }
    }

    /// Fetches other devices' statements through the home, and returns how many were new.
    /// Fails unless a blocking set of custodians has signed the newest one.
    pub async fn fetch(&mut self) -> Result<(usize, Acceptance), Failure> {
        let known = self.keystore.tip;
        let (chain, restart) = match self.read_chain(Some(known)).await {
            // After a fork, the custodians may continue another branch than this keystore.
            Err(e) if e.code == ErrorCode::Chain => match self.read_chain(None).await? {
                chain if self.keystore.has_statement(&chain.tip.1) => return Err(e),
                chain => (chain, true),
            },
            chain => (chain?, false),
        };
        let VerifiedChain { statements: found, acceptance, .. } = chain;
        if restart {
            self.keystore.restart_at(&found[0]);
        }
        for (statement, number) in found.iter().zip(if restart { 0 } else { known.0 + 1 }..) {
            self.keystore.keep(number, statement);
        }
        self.keystore.save()?;
        Ok((found.len(), acceptance))
    }

    /// Reads the account from the custodians into [`Self::views`], and returns its tip.
    pub async fn refresh(&mut self) -> Result<Tip, Failure> {
        let account = self.keystore.account;
        if let Some(local) = &self.authorities {
            self.views = local.registry.views(&account).await?;
            self.keystore.known.merge(&KnownDevices::reported(&self.views));
            return Ok(local.registry.card_of(account, &self.views)?.tip());
        }
        // Another device may have changed the account. If none did, a failure here does no harm.
        if self.keystore.enrolled
            && let Err(e) = self.fetch().await
        {
            remark(format!("Could not look for newer statements of the account: {}", e.what));
        }
        Ok(self.keystore.tip)
    }

    pub fn submitter(&self) -> Result<Submitter, Failure> {
        // Most changes get their number only at the account's home, so that is asked first.
        let own = self.keystore.home().and_then(|home| self.deployment.at(home.as_str()).ok());
        own.as_ref().unwrap_or(&self.deployment).submitter(self.context.global.trust.as_deref())
    }

    /// Signs `change` with this device's key and `keys`, and sends it to the custodians.
    ///
    /// If an earlier attempt was not confirmed, sends its statement instead.
    pub async fn send(
        &mut self,
        change: AccountChange,
        keys: &[SigningKey],
    ) -> Result<Sent, Failure> {
        Box::pin(self.require_understood()).await?;
        let pending = PendingStatement::new(&self.keystore.dir, &self.keystore.account, &change);
        let (submitter, started) = (self.submitter()?, Instant::now());
        if self.is_online() {
            let sent = Box::pin(self.send_online(&change, keys, &pending, &submitter)).await?;
            pending.finish();
            return Ok(sent);
        }
        let mut races = 0;
        loop {
            let tip = self.refresh().await?;
            let dates = self.views.values().map(|view| (view.number, view.at_ms));
            let tip_ms = most_reported(dates).map(|(_, at_ms)| at_ms);
            let warns = races == 0 && !self.context.global.json;
            if warns && forks::is_disputed(&self.views) {
                remark("This account has a fork that is not settled; see `quorate device list`.");
            }
            if warns && self.keystore.enrolled && pending_since_ms(&self.views).is_some() {
                remark("A recovery of this account has begun; see `quorate device list`.");
            }
            if self.authorities.is_none() {
                let path = self.keystore.dir.join("request.json");
                request(&mut self.keystore, tip_ms, change, keys, &path)?;
                return Ok(Sent::Requested(path));
            }
            let earlier = pending.load(tip).filter(|_| races == 0);
            let is_retry = earlier.is_some();
            let after = (tip, tip_ms.unwrap_or(0));
            let statement = earlier.map_or_else(|| self.sign_fully(after, &change, keys), Ok)?;
            pending.save(&statement)?;
            let result = submitter.submit(&statement, started).await;
            if races < RACES_MAX
                && refusal_code(&result)
                    .is_some_and(|code| is_retry || *code == StatementCode::Fork)
            {
                races += 1;
                continue;
            }
            let sent = self.accept(&statement, &result?)?;
            pending.finish();
            return Ok(sent);
        }
    }

    /// Fails if the account's genesis needs a later version. Only its first device has it at hand.
    async fn require_understood(&mut self) -> Result<(), Failure> {
        if !self.keystore.enrolled || self.keystore.genesis().is_some() {
            return Ok(());
        }
        match tokio::time::timeout(GENESIS_WAIT, self.read_chain(None)).await {
            Ok(Err(e)) if e.code == ErrorCode::UpdateNeeded => Err(e),
            // An expired device cannot read the chain, and must still be able to renew itself.
            _ => Ok(()),
        }
    }

    /// Returns the device's time after a request under a grant, which corrects it.
    pub async fn home_time_ms(&self) -> Option<u64> {
        let home = self.homes().ok()?.own().await.ok()?;
        // A device that has only its veto left is refused.
        let _ = home.list_chats(None, 1, false).await;
        Some(home.signer()?.now_ms())
    }

    /// Has the sign-in service sign a change, after a login if it asks for one.
    async fn send_online(
        &mut self,
        change: &AccountChange,
        keys: &[SigningKey],
        pending: &PendingStatement,
        submitter: &Submitter,
    ) -> Result<Sent, Failure> {
        let (mut online, keys) = (self.online()?, Vec::from_iter(keys));
        if !self.keystore.enrolled {
            online.log_in().await?;
        }
        if pending.exists()
            && let Some(saved) = pending.load(online.service.read_account().await?.0.tip())
        {
            let answer = submitter.submit(&saved, Instant::now()).await;
            if refusal_code(&answer).is_none() {
                return self.accept(&saved, &answer?);
            }
        }
        let submit = async |service: &SignIn| {
            service.change(submitter, (change, &keys), |signed| pending.save(signed)).await
        };
        let (statement, acceptance) = online.with_login(submit).await?;
        self.keep(&statement)?;
        Ok(Sent::Done { acceptance, bypassed_home: false })
    }

    /// Signs as this device, and as the local authorities that the change needs.
    fn sign_fully(
        &self,
        after: (Tip, u64),
        change: &AccountChange,
        keys: &[SigningKey],
    ) -> Result<Envelope, Failure> {
        let mut statement = sign(&self.keystore, after, change.clone(), keys)?;
        if let Some(local) = &self.authorities {
            local.sign(&mut statement, &self.keystore.authorities, authorities_needed(change))?;
        }
        Ok(statement)
    }

    /// Stores a statement in the keystore if enough custodians have confirmed it.
    pub fn accept(&mut self, statement: &Envelope, answer: &Submitted) -> Result<Sent, Failure> {
        let acceptance = self.submitter()?.confirm(statement, answer)?;
        self.keep(statement)?;
        Ok(Sent::Done { acceptance, bypassed_home: answer.bypassed_home })
    }

    fn keep(&mut self, statement: &Envelope) -> Result<(), Failure> {
        let s = payload_of(statement)?;
        if let AccountChange::Renew { expires_ms, .. }
        | AccountChange::RecoverFinish { expires_ms, .. } = s.change
            && let Some(record) = SignInRecord::load(&self.keystore.dir)
        {
            SignInRecord { expires_ms, ..record }.save(&self.keystore.dir)?;
        }
        if s.change == AccountChange::Close {
            names::forget_all(&self.keystore.dir);
        }
        self.keystore.keep(s.number, statement);
        self.confirmed = Some(statement.clone());
        self.keystore.save()
    }

    /// Sends a change and prints `text` once it is done.
    pub async fn change(
        &mut self,
        change: AccountChange,
        keys: &[SigningKey],
        text: &str,
    ) -> CommandResult {
        let sent = self.send(change, keys).await?;
        let missing = self.tell_all_homes().await?;
        self.context.remark_missing(&missing);
        show(&sent, text, self.context)
    }

    /// Gives the last change to all homes, if it takes rights away. Returns those that lack it.
    async fn tell_all_homes(&self) -> Result<MissingHomes, Failure> {
        let Some(statement) = &self.confirmed else { return Ok(MissingHomes::new()) };
        Ok(self.submitter()?.tell_all_homes(statement).await)
    }

    /// Closes the account, and fails unless every home has confirmed that.
    ///
    /// For a closed account, it only asks the homes again, if one was missing.
    pub async fn close(&mut self, code: Option<SigningKey>) -> CommandResult {
        let Keystore { account, closed, .. } = self.keystore;
        let pending = PendingStatement::new(&self.keystore.dir, &account, &AccountChange::Close);
        let (mut value, text) = if closed {
            self.confirmed = pending.load(self.keystore.tip);
            (json!({"done": true, "repeated": true}), "The account was already closed.".to_owned())
        } else {
            describe(&self.send(AccountChange::Close, code.as_slice()).await?, CLOSED)
        };
        let mut missing = self.tell_all_homes().await?;
        if let Some(statement) = &self.confirmed {
            missing.extend(self.homes()?.unlisted());
            if missing.is_empty() { pending.finish() } else { pending.save(statement)? }
        }
        value["missing_homes"] = json!(names_of(&missing));
        self.context.show(&value, || text)?;
        let what = "the account is closed, but not every home has confirmed that";
        let next = "those homes learn it from the custodians; run the command again to check";
        require_all(&missing, what, next).map(|()| Exit::Ok)
    }
}

/// How many identity authorities must sign.
fn authorities_needed(change: &AccountChange) -> usize {
    match change {
        AccountChange::RecoverBegin { .. } => 2,
        _ => 1,
    }
}

pub(crate) fn show(sent: &Sent, text: &str, context: &Context) -> CommandResult {
    let (value, text) = describe(sent, text);
    context.done(&value, || text)
}

pub(crate) fn describe(sent: &Sent, text: &str) -> (Value, String) {
    match sent {
        Sent::Done { acceptance, bypassed_home } => {
            let value = json!({"done": true, "custodians": acceptance.signed, "assurance": acceptance.assurance, "bypassed_home": bypassed_home});
            let note = if *bypassed_home { BYPASSED } else { "" };
            (value, format!("{text}\n{acceptance}{note}"))
        }
        Sent::Requested(path) => {
            let text = format!(
                "Wrote request {}\nWithin the hour, give it to one of the account's identity authorities (`quorate identity enrol`).\n\
                 Then run `quorate login --complete FILE` with the file that comes back.",
                path.display()
            );
            (json!({"done": false, "request": path}), text)
        }
    }
}

/// Returns when a pending recovery began. One custodian's report is enough.
pub(crate) fn pending_since_ms(views: &AccountViews) -> Option<u64> {
    views.values().filter_map(|view| view.recovery.as_ref()).map(|r| r.begun_ms).min()
}
