//! Changes to an account: signed here, sent to the custodians, confirmed by them.

use super::forks;
use crate::commands::Context;
use crate::output::remark;
use quorate_authz::chain::{ChainId, STATEMENT_AGE_MS_MAX};
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::{AccountChange, account_id};
use quorate_client::accounts::enrolment::{self, LocalAuthorities, SigningRequest};
use quorate_client::accounts::registry::AccountViews;
use quorate_client::accounts::submission::{
    PendingStatement, Submitted, Submitter, payload_of, refusal_code,
};
use quorate_client::accounts::{Acceptance, AccountCard, Keystore, RegistryClient, Tip, now_ms};
use quorate_client::client::Client;
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::{names, small_file};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::StatementHash;
use quorate_protocol::api::{AccountChain, ChainQuery, GetAccountChain, StatementAcks};
use quorate_protocol::code::{ErrorCode, StatementCode};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often a change is signed again because another one got its number.
const RACES_MAX: usize = 8;
/// How long a revocation or veto waits for the account's tip. It then follows the keystore's.
const TIP_WAIT: Duration = Duration::from_secs(7);

/// Appended to the result of a revocation or veto that went straight to the custodians.
pub(crate) const BYPASSED: &str = "\nThe home did not confirm it, so it went straight to the custodians. An honest home follows within 35 s.";

/// The account that a keystore acts for.
pub(crate) struct Session<'a> {
    pub(crate) context: &'a Context,
    pub(crate) deployment: Deployment,
    pub(crate) keystore: Keystore,
    /// Identity authorities of a local deployment. Elsewhere they sign request files.
    pub(crate) authorities: Option<LocalAuthorities>,
    /// The account at each custodian, as last read.
    pub(crate) views: AccountViews,
}

/// The outcome of sending a change.
pub(crate) enum Sent {
    /// Enough custodians signed that they know it.
    Done { acceptance: Acceptance, bypassed_home: bool },
    /// An identity authority has to sign the request in this file.
    Requested(PathBuf),
}

/// Makes the error for a statement called `name` whose acknowledgements cannot be verified.
pub fn unverified(name: &str) -> Failure {
    let what = format!("cannot verify the custodians' signatures for {name}");
    let next = "run it again with --trust DIR, a directory with the custodians' descriptors and the charter";
    Failure::new(Exit::Unavailable, "unverified", what, next)
}

/// Signs the statement after `tip` with the device's key and with `keys`.
fn sign(
    keystore: &Keystore,
    tip: Tip,
    change: AccountChange,
    keys: &[SigningKey],
) -> Result<Envelope, Failure> {
    let own = keystore.key()?;
    let keys: Vec<_> = std::iter::once(&own).chain(keys).collect();
    Ok(enrolment::sign_statement((keystore.deployment, keystore.account), tip, change, &keys))
}

/// Signs `change` and writes it to `path`, as a request for an identity authority.
pub fn request(
    keystore: &mut Keystore,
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
        // A mistyped account secret gives another key.
        Some(saved) if keys.is_empty() => saved,
        _ => sign(keystore, tip, change, keys)?,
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
        let authorities = deployment.layout()?.map(|l| LocalAuthorities::of(&l)).transpose()?;
        Ok(Self { context, deployment, keystore, authorities, views: AccountViews::new() })
    }

    pub fn client(&self) -> Result<Client, Failure> {
        self.deployment.client(Some(self.deployment.signer(&self.keystore)?))
    }

    /// The account's card: from the custodians in a local deployment, else from the keystore.
    pub async fn card(&self) -> Result<AccountCard, Failure> {
        match &self.authorities {
            Some(local) => local.registry.card(self.keystore.account).await,
            None => Ok(self.keystore.card()),
        }
    }

    /// Fetches other devices' statements through the home, and returns how many were new.
    /// Fails unless a blocking set of custodians has signed the newest one.
    pub async fn fetch(&mut self) -> Result<(usize, Acceptance), Failure> {
        let trusted = self.context.trusted(Some(&self.deployment))?;
        let trusted = trusted.ok_or_else(|| unverified("the account's statements"))?;
        let known = self.keystore.tip;
        let (found, tip, page, restart) = match self.read_chain(Some(known)).await {
            Ok((found, tip, page)) => (found, tip, page, false),
            // After a fork, the custodians may continue another branch than this keystore.
            Err(e) if e.code == ErrorCode::Chain => match self.read_chain(None).await? {
                (_, tip, _) if self.keystore.has_statement(&tip.1) => return Err(e),
                (found, tip, page) => (found, tip, page, true),
            },
            Err(e) => return Err(e),
        };
        let acks =
            StatementAcks { acks: page.acks, refused: Vec::new(), unreachable: page.unreachable };
        let acceptance = trusted.judge(ChainId::Account(self.keystore.account), tip, &acks);
        acceptance.require_done("the account's newest statement", false)?;
        if restart {
            self.keystore.restart_at(&found[0]);
        }
        for (statement, number) in found.iter().zip(if restart { 0 } else { known.0 + 1 }..) {
            self.keystore.keep(number, statement);
        }
        self.keystore.save()?;
        Ok((found.len(), acceptance))
    }

    /// Reads the statements after `tip`, or all. Returns them with their tip and the last page.
    async fn read_chain(
        &mut self,
        mut tip: Option<Tip>,
    ) -> Result<(Vec<Envelope>, Tip, AccountChain), Failure> {
        let (client, account) = (self.client()?, self.keystore.account);
        let mut found = Vec::new();
        // The loop ends because each page must advance the tip.
        loop {
            let query = ChainQuery { from: tip.map(|tip| tip.0 + 1) };
            let page = client.call(&GetAccountChain { account, query }).await?;
            self.views.clone_from(&page.custodians);
            for statement in page.statements.iter().map(Envelope::from) {
                tip = Some(match tip {
                    Some(tip) => enrolment::follows(&self.keystore, tip, &statement)?,
                    None if account_id(&statement) == account => {
                        (0, StatementHash(statement.hash()))
                    }
                    None => return Err(enrolment::not_linked("the genesis of another account")),
                });
                found.push(statement);
            }
            match tip {
                Some(tip) if page.hash == tip.1.to_string() => return Ok((found, tip, page)),
                Some(tip) if tip.0 < page.number && !page.statements.is_empty() => {}
                _ => {
                    let why = format!("they do not end at the home's tip, number {}", page.number);
                    return Err(enrolment::not_linked(why));
                }
            }
        }
    }

    /// Reads the account from the custodians into [`Self::views`], and returns its tip.
    pub async fn refresh(&mut self) -> Result<Tip, Failure> {
        let account = self.keystore.account;
        if let Some(local) = &self.authorities {
            self.views = local.registry.views(&account).await?;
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
        let trust = self.deployment.trust(self.context.global.trust.as_deref())?;
        let direct = trust.map(|t| RegistryClient::of_device(&t, &self.deployment.file.audit));
        let trusted = self.context.trusted(Some(&self.deployment))?;
        Ok(Submitter {
            home: self.deployment.client(None),
            direct: direct.unwrap_or_default(),
            trusted,
        })
    }

    /// Signs `change` with this device's key and `keys`, and sends it to the custodians.
    ///
    /// If an earlier attempt was not confirmed, sends its statement instead.
    pub async fn send(
        &mut self,
        change: AccountChange,
        keys: &[SigningKey],
    ) -> Result<Sent, Failure> {
        let pending = PendingStatement::new(&self.keystore.dir, &self.keystore.account, &change);
        let (submitter, started) = (self.submitter()?, Instant::now());
        let mut races = 0;
        loop {
            let tip = match change.restricts() {
                true => timeout(TIP_WAIT, self.refresh()).await.ok().and_then(Result::ok),
                false => Some(self.refresh().await?),
            };
            let tip = tip.unwrap_or(self.keystore.tip);
            // A revocation may be about to settle the fork.
            let stays_disputed = !change.restricts() && forks::is_disputed(&self.views);
            if races == 0 && !self.context.global.json && stays_disputed {
                remark("This account has a fork that is not settled; see `quorate device list`.");
            }
            let can_veto = self.keystore.enrolled && change != AccountChange::Veto;
            if races == 0
                && !self.context.global.json
                && can_veto
                && pending_since_ms(&self.views).is_some()
            {
                remark("A recovery of this account has begun; see `quorate device list`.");
            }
            if self.authorities.is_none() && !change.restricts() {
                let path = self.keystore.dir.join("request.json");
                request(&mut self.keystore, change, keys, &path)?;
                return Ok(Sent::Requested(path));
            }
            let earlier = pending.load(tip).filter(|_| races == 0);
            let is_retry = earlier.is_some();
            let statement = earlier.map_or_else(|| self.sign_fully(tip, &change, keys), Ok)?;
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

    /// Signs as this device, and as the local authorities that the change needs.
    fn sign_fully(
        &self,
        tip: Tip,
        change: &AccountChange,
        keys: &[SigningKey],
    ) -> Result<Envelope, Failure> {
        let mut statement = sign(&self.keystore, tip, change.clone(), keys)?;
        if let Some(local) = &self.authorities {
            local.sign(&mut statement, &self.keystore.authorities, authorities_needed(change))?;
        }
        Ok(statement)
    }

    /// Stores a statement in the keystore if enough custodians have confirmed it.
    pub fn accept(&mut self, statement: &Envelope, answer: &Submitted) -> Result<Sent, Failure> {
        let s = payload_of(statement)?;
        let trusted = self.context.trusted(Some(&self.deployment))?;
        let trusted =
            trusted.ok_or_else(|| unverified(&format!("the sent {}", s.change.name())))?;
        let tip = (s.number, StatementHash(statement.hash()));
        let acceptance = trusted.judge(ChainId::Account(s.account), tip, &answer.acks);
        acceptance.require_done(s.change.name(), !s.change.restricts())?;
        let ends_device = match s.change {
            AccountChange::Revoke { device } => self.keystore.device().is_ok_and(|d| d == device),
            _ => s.change == AccountChange::Close,
        };
        if ends_device {
            names::forget_all(&self.keystore.dir);
        }
        self.keystore.keep(s.number, statement);
        self.keystore.save()?;
        Ok(Sent::Done { acceptance, bypassed_home: answer.bypassed_home })
    }

    /// Sends a change and prints `text` once it is done.
    pub async fn change(
        &mut self,
        change: AccountChange,
        keys: &[SigningKey],
        text: &str,
    ) -> CommandResult {
        show(&self.send(change, keys).await?, text, self.context)
    }
}

/// How many identity authorities must sign. Changes that give no access need none.
fn authorities_needed(change: &AccountChange) -> usize {
    match change {
        AccountChange::Revoke { .. } | AccountChange::Veto => 0,
        AccountChange::RecoverBegin { .. } => 2,
        _ => 1,
    }
}

pub(crate) fn show(sent: &Sent, text: &str, context: &Context) -> CommandResult {
    match sent {
        Sent::Done { acceptance, bypassed_home } => {
            let value = json!({"done": true, "custodians": acceptance.confirmed, "bypassed_home": bypassed_home});
            let note = if *bypassed_home { BYPASSED } else { "" };
            context.done(&value, || format!("{text}\nConfirmed by {}{note}", acceptance.confirmed.join(", ")))
        }
        Sent::Requested(path) => context.done(&json!({"done": false, "request": path}), || {
            format!(
                "Wrote request {}\nWithin the hour, give it to one of the account's identity authorities (`quorate identity enrol`).\n\
                 Then run `quorate login --complete FILE` with the file that comes back.",
                path.display()
            )
        }),
    }
}

/// Returns when a pending recovery began. One custodian's report is enough.
pub(crate) fn pending_since_ms(views: &AccountViews) -> Option<u64> {
    views.values().filter_map(|view| view.recovery.as_ref()).map(|r| r.begun_ms).min()
}
