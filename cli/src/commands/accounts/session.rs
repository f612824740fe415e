//! Changes to an account: signed here, sent to the custodians, confirmed by them.

use crate::commands::Context;
use crate::output::remark;
use quorate_authz::chain::ChainId;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::AccountChange;
use quorate_client::accounts::enrolment::{self, LocalAuthorities, SigningRequest, head_of};
use quorate_client::accounts::{Acceptance, Keystore, TrustedCustodians};
use quorate_client::client::Client;
use quorate_client::deployment::Deployment;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::StatementHash;
use quorate_protocol::api::StatementAcks;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Number and hash of an account's newest statement.
type Tip = (u64, StatementHash);

/// The account that a keystore acts for.
pub(crate) struct Session<'a> {
    pub(crate) context: &'a Context,
    pub(crate) deployment: Deployment,
    pub(crate) keystore: Keystore,
    /// Identity authorities of a local deployment. Elsewhere they sign request files.
    pub(crate) authorities: Option<LocalAuthorities>,
}

/// What became of a change.
pub(crate) enum Sent {
    /// Enough custodians signed that they know it.
    Done(Acceptance),
    /// An identity authority has to sign the request in this file.
    Requested(PathBuf),
}

/// The custodians' signatures could not be verified.
pub(crate) fn unverified(what: impl Into<String>) -> Failure {
    let next = "run it again with --trust DIR, a directory with the custodians' descriptors and policy.toml";
    Failure::new(Exit::Unavailable, "unverified", what, next)
}

/// Writes a request for an identity authority, and remembers which answer to expect.
pub(crate) fn request(
    keystore: &mut Keystore,
    number: u64,
    statement: &Envelope,
    path: &Path,
) -> Result<(), Failure> {
    SigningRequest::new(&keystore.name, keystore.deployment, Some(keystore.account), statement)
        .save(path)?;
    keystore.await_back(number, statement);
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

    /// This device's key.
    pub(crate) fn key(&self) -> Result<SigningKey, Failure> {
        Ok(SigningKey::from_seed(&self.keystore.key()?.seed()))
    }

    fn client(&self) -> Result<Client, Failure> {
        self.deployment.client(Some(self.deployment.signer(&self.keystore)?))
    }

    fn known(&self) -> Result<Option<TrustedCustodians>, Failure> {
        self.deployment.known(self.context.global.trust.as_deref())
    }

    /// The newest statement: as custodians know it in a local deployment, else as the keystore does.
    pub(crate) async fn tip(&self) -> Result<Tip, Failure> {
        match &self.authorities {
            Some(local) => head_of(&local.registry.account(&self.keystore.account).await?),
            None => Ok(self.keystore.head),
        }
    }

    /// Takes in statements that other devices made, through the home. It believes nothing that a
    /// blocking set of custodians did not sign.
    pub(crate) async fn fetch(&mut self) -> Result<(usize, Acceptance), Failure> {
        let known = self.known()?;
        let known = known.ok_or_else(|| unverified("cannot verify the custodians' signatures"))?;
        let (client, account) = (self.client()?, self.keystore.account);
        let mut found: Vec<Envelope> = Vec::new();
        let mut tip = self.keystore.head;
        // Each answer ends further on, or is the last.
        let (end, page) = loop {
            let page = client.account_chain(&account, tip.0 + 1).await?;
            let before = tip;
            for statement in page.statements.iter().map(Envelope::from) {
                tip = enrolment::follows(&self.keystore, tip, &statement)?;
                found.push(statement);
            }
            let hash = page.hash.parse::<StatementHash>();
            let hash = hash.map_err(|e| enrolment::not_linked(e.to_string()))?;
            if page.number <= tip.0 || tip == before {
                break ((page.number, hash), page);
            }
        };
        if end != tip {
            let what =
                format!("the home shows statements up to {}, and an end at {}", tip.0, end.0);
            return Err(enrolment::not_linked(what));
        }
        let acks =
            StatementAcks { acks: page.acks, refused: Vec::new(), unreachable: page.unreachable };
        let judged = known.judge(ChainId::Account(account), tip, &acks);
        judged.must_be_done("the account's newest statement", false)?;
        for (statement, number) in found.iter().zip(self.keystore.head.0 + 1..) {
            self.keystore.keep(number, statement);
        }
        self.keystore.save()?;
        Ok((found.len(), judged))
    }

    /// Signs `change` as the account's next statement and sends it to the custodians. With
    /// signatures of identity authorities it goes to them directly, without any through the home.
    pub(crate) async fn send(
        &mut self,
        change: AccountChange,
        keys: &[&SigningKey],
        authorities: usize,
    ) -> Result<Sent, Failure> {
        let name = change.name();
        let lets_in = !matches!(change, AccountChange::Revoke { .. } | AccountChange::Veto);
        if self.authorities.is_none() && self.keystore.enrolled {
            // Another device may have changed the account since; if not, nothing is lost.
            if let Err(e) = self.fetch().await {
                remark(format!("Could not look for newer statements of the account: {}", e.what));
            }
        }
        let tip = self.tip().await?;
        let mut statement = enrolment::statement(&self.keystore, tip, change, keys);
        let acks = match (&self.authorities, authorities) {
            (_, 0) => self.client()?.account_statement(&self.keystore.account, &statement).await?,
            (Some(local), count) => {
                local.sign(&mut statement, &self.keystore.authorities, count)?;
                local.registry.tell(Some(&self.keystore.account), &statement).await
            }
            (None, _) => {
                let path = self.keystore.dir.join("request.json");
                request(&mut self.keystore, tip.0 + 1, &statement, &path)?;
                return Ok(Sent::Requested(path));
            }
        };
        let known = self.known()?.ok_or_else(|| {
            unverified(format!("sent {name}, but cannot verify the custodians' signatures"))
        })?;
        let judged = self.accept(&known, tip.0 + 1, &statement, &acks, (name, lets_in))?;
        Ok(Sent::Done(judged))
    }

    /// Keeps a statement once enough custodians have signed that they know it.
    pub(crate) fn accept(
        &mut self,
        known: &TrustedCustodians,
        number: u64,
        statement: &Envelope,
        acks: &StatementAcks,
        (name, lets_in): (&str, bool),
    ) -> Result<Acceptance, Failure> {
        let tip = (number, StatementHash(statement.hash()));
        let judged = known.judge(ChainId::Account(self.keystore.account), tip, acks);
        judged.must_be_done(name, lets_in)?;
        self.keystore.keep(number, statement);
        self.keystore.save()?;
        Ok(judged)
    }

    /// Sends a change and prints `text` once it is done.
    pub(crate) async fn change(
        &mut self,
        change: AccountChange,
        keys: &[&SigningKey],
        authorities: usize,
        text: &str,
    ) -> CommandResult {
        let sent = self.send(change, keys, authorities).await?;
        show(&sent, text, self.context)
    }
}

/// Prints what became of a change.
pub(crate) fn show(sent: &Sent, text: &str, context: &Context) -> CommandResult {
    match sent {
        Sent::Done(judged) => {
            let value = json!({"done": true, "custodians": judged.believed});
            context.done(&value, || format!("{text}\nConfirmed by {}", judged.believed.join(", ")))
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
