//! Changes to an account: signed here, sent to the custodians, confirmed by them.

use crate::commands::Context;
use crate::output::remark;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountChange;
use quorate_client::accounts::enrolment::{self, LocalAuthorities, SigningRequest};
use quorate_client::accounts::{Acceptance, AccountCard, Keystore, Tip};
use quorate_client::client::Client;
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::small_file;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::StatementHash;
use quorate_protocol::api::{
    ChainQuery, GetAccountChain, PostStatement, StatementAcks, SubmitAccountStatement,
};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The account that a keystore acts for.
pub(crate) struct Session<'a> {
    pub(crate) context: &'a Context,
    pub(crate) deployment: Deployment,
    pub(crate) keystore: Keystore,
    /// Identity authorities of a local deployment. Elsewhere they sign request files.
    pub(crate) authorities: Option<LocalAuthorities>,
}

/// The outcome of sending a change.
pub(crate) enum Sent {
    /// Enough custodians signed that they know it.
    Done(Acceptance),
    /// An identity authority has to sign the request in this file.
    Requested(PathBuf),
}

/// Makes the error for a statement called `name` whose acknowledgements cannot be verified.
pub fn unverified(name: &str) -> Failure {
    let what = format!("cannot verify the custodians' signatures for {name}");
    let next = "run it again with --trust DIR, a directory with the custodians' descriptors and policy.toml";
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
    let statement = sign(keystore, tip, change, keys)?;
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
        Ok(Self { context, deployment, keystore, authorities })
    }

    fn client(&self) -> Result<Client, Failure> {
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
        let (client, account) = (self.client()?, self.keystore.account);
        let mut found: Vec<Envelope> = Vec::new();
        let mut tip = self.keystore.tip;
        // The loop ends because each page must advance the tip.
        let page = loop {
            let query = ChainQuery { from: Some(tip.0 + 1) };
            let page = client.call(&GetAccountChain { account, query }).await?;
            for statement in page.statements.iter().map(Envelope::from) {
                tip = enrolment::follows(&self.keystore, tip, &statement)?;
                found.push(statement);
            }
            if page.number <= tip.0 || page.statements.is_empty() {
                break page;
            }
        };
        if page.number != tip.0 || page.hash != tip.1.to_string() {
            let why = format!("they end at {}, the home's tip is {}", tip.0, page.number);
            return Err(enrolment::not_linked(why));
        }
        let acks =
            StatementAcks { acks: page.acks, refused: Vec::new(), unreachable: page.unreachable };
        let acceptance = trusted.judge(ChainId::Account(account), tip, &acks);
        acceptance.require_done("the account's newest statement", false)?;
        for (statement, number) in found.iter().zip(self.keystore.tip.0 + 1..) {
            self.keystore.keep(number, statement);
        }
        self.keystore.save()?;
        Ok((found.len(), acceptance))
    }

    /// Signs `change` with this device's key and `keys`, and sends it to the custodians.
    pub async fn send(
        &mut self,
        change: AccountChange,
        keys: &[SigningKey],
    ) -> Result<Sent, Failure> {
        // Another device may have changed the account. If none did, a failure here does no harm.
        if self.authorities.is_none()
            && self.keystore.enrolled
            && let Err(e) = self.fetch().await
        {
            remark(format!("Could not look for newer statements of the account: {}", e.what));
        }
        let (account, tip) = (self.keystore.account, self.card().await?.tip());
        let mut statement = sign(&self.keystore, tip, change.clone(), keys)?;
        let acks = match (&self.authorities, authorities_needed(&change)) {
            (_, 0) => {
                let body = PostStatement { statement: (&statement).into() };
                self.client()?.call(&SubmitAccountStatement { account, body }).await?
            }
            (Some(local), count) => {
                local.sign(&mut statement, &self.keystore.authorities, count)?;
                local.registry.submit(Some(&account), &statement).await
            }
            (None, _) => {
                let path = self.keystore.dir.join("request.json");
                request(&mut self.keystore, change, keys, &path)?;
                return Ok(Sent::Requested(path));
            }
        };
        self.accept(tip.0 + 1, &change, &statement, &acks).map(Sent::Done)
    }

    /// Stores a statement in the keystore if enough custodians have confirmed it.
    pub fn accept(
        &mut self,
        number: u64,
        change: &AccountChange,
        statement: &Envelope,
        acks: &StatementAcks,
    ) -> Result<Acceptance, Failure> {
        let trusted = self.context.trusted(Some(&self.deployment))?;
        let trusted = trusted.ok_or_else(|| unverified(&format!("the sent {}", change.name())))?;
        let tip = (number, StatementHash(statement.hash()));
        let acceptance = trusted.judge(ChainId::Account(self.keystore.account), tip, acks);
        acceptance.require_done(change.name(), authorities_needed(change) > 0)?;
        self.keystore.keep(number, statement);
        self.keystore.save()?;
        Ok(acceptance)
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

/// How many identity authorities must sign. Changes that give no access need none, and go through the home.
fn authorities_needed(change: &AccountChange) -> usize {
    match change {
        AccountChange::Revoke { .. } | AccountChange::Veto => 0,
        AccountChange::RecoverBegin { .. } => 2,
        _ => 1,
    }
}

pub(crate) fn show(sent: &Sent, text: &str, context: &Context) -> CommandResult {
    match sent {
        Sent::Done(acceptance) => {
            let value = json!({"done": true, "custodians": acceptance.confirmed});
            context.done(&value, || format!("{text}\nConfirmed by {}", acceptance.confirmed.join(", ")))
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
