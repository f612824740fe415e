//! A client of one home node. It never retries, and distinguishes failed from unknown outcomes.

mod grants;
pub mod log;
mod members;

pub use grants::unusual_grant;
pub use members::Change;
pub use quorate_client::Signer;
pub use quorate_core::types::{ChatId, Outcome};

use crate::checker::health::refusals::PRECONDITION;
use crate::checker::health::responses::UNEXPECTED;
use bytes::Bytes;
use quorate_client::client::transport::tls_config;
use quorate_client::operation::{Operation, PageLimit};
use quorate_client::{ClientError, ClientOptions, Deployment, Inbox, InboxStream, Keystore};
use quorate_protocol::api::{self, ListMessages, PageQuery};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Includes the TLS handshake.
const CONNECT_MS_MAX: u64 = 2_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Failure {
    /// Never `Done`.
    pub outcome: Outcome,
    /// The problem's code, if the home gave one.
    pub code: Option<String>,
    pub why: String,
    /// Which custodians refused a key, if that was the reason.
    pub quorum: Option<Box<api::QuorumProblem>>,
}

impl Failure {
    /// The request certainly had no effect.
    pub fn certain(why: impl std::fmt::Display) -> Self {
        Self { outcome: Outcome::NotDone, code: None, why: format!("{why:#}"), quorum: None }
    }
    /// The operation did not apply, which the workload expects now and then.
    pub fn precondition(why: impl std::fmt::Display) -> Self {
        Self::certain(format!("{PRECONDITION} {why}"))
    }
    /// The request may have taken effect.
    pub fn unknown(why: impl std::fmt::Display) -> Self {
        Self { outcome: Outcome::Unknown, ..Self::certain(why) }
    }
    /// Marks the failure as certain, for a read or for a step before the actual write.
    #[must_use]
    pub fn without_effect(self) -> Self {
        Self { outcome: Outcome::NotDone, ..self }
    }
    pub fn is_certain(&self) -> bool {
        self.outcome == Outcome::NotDone
    }
}

impl From<ClientError> for Failure {
    fn from(e: ClientError) -> Self {
        // A read without an answer is no refusal, so no fault has to explain it.
        if let ClientError::NoAnswer { detail } = e {
            return ClientError::Unknown { detail }.into();
        }
        // Checkers cannot use an error with the outcome "done", so it counts as unknown.
        let certain = e.outcome() == Outcome::NotDone;
        let outcome = if certain { Outcome::NotDone } else { Outcome::Unknown };
        if matches!(e, ClientError::Malformed { .. }) {
            return Self { outcome, ..Self::certain(format!("{UNEXPECTED} {e}")) };
        }
        let ClientError::Problem(p) = e else {
            return Self { outcome, ..Self::certain(e) };
        };
        let why = format!("{}: {}", p.code, p.detail);
        Self { outcome, why, code: Some(p.code.to_string()), quorum: p.quorum.map(Box::new) }
    }
}

/// A chat, and the device that accesses it.
#[derive(Clone)]
pub struct ChatAccess {
    pub id: ChatId,
    pub signer: Arc<Signer>,
}

#[derive(Clone)]
pub struct Connector {
    tls: Arc<rustls::ClientConfig>,
    options: ClientOptions,
}

impl Connector {
    /// Trusts the CA in `ca_pem`, and waits at most `limit` for each reply.
    pub fn new(ca_pem: &[u8], limit: Duration) -> anyhow::Result<Self> {
        let attempt_ms_max = limit.as_millis() as u64;
        let options =
            ClientOptions { attempt_ms_max, connect_ms_max: CONNECT_MS_MAX, attempts_max: 1 };
        Ok(Self { tls: tls_config(ca_pem, None)?, options })
    }

    /// Returns a client for `HOST:PORT`.
    pub fn client(&self, at: impl std::fmt::Display) -> Client {
        let node = [format!("https://{at}")];
        let client = quorate_client::Client::with_tls(&node, self.tls.clone(), self.options);
        Client(client.expect("the endpoint was checked"))
    }
}

#[derive(Clone)]
pub struct Client(quorate_client::Client);

impl Client {
    /// Calls an operation as the room's device.
    pub async fn call<O: Operation>(
        &mut self,
        access: &ChatAccess,
        operation: &O,
    ) -> Result<O::Reply, Failure> {
        Ok(self.0.with_signer(access.signer.clone()).call(operation).await?)
    }

    /// Appends messages, all or none.
    pub async fn append(
        &mut self,
        access: &ChatAccess,
        messages: Vec<api::NewMessage>,
    ) -> Result<api::Appended, Failure> {
        let body = api::Append::from(messages);
        self.call(access, &api::AppendMessages { chat: access.id, body }).await
    }

    pub async fn message(&mut self, access: &ChatAccess, id: u64) -> Result<api::Message, Failure> {
        self.call(access, &api::GetMessage { chat: access.id, id })
            .await
            .map_err(Failure::without_effect)
    }

    /// Signs a deletion statement with the epochs that the home names.
    pub async fn sign_deletion(
        &mut self,
        access: &ChatAccess,
        target: &api::DeletionTarget,
    ) -> Result<api::registry::Statement, Failure> {
        let signed =
            self.0.with_signer(access.signer.clone()).sign_deletion(access.id, target).await;
        Ok((&signed.map_err(|e| Failure::from(e).without_effect())?).into())
    }

    /// Reads a message with the given grant.
    pub async fn message_under(
        &mut self,
        access: &ChatAccess,
        id: u64,
        grant: &str,
    ) -> Result<api::Message, Failure> {
        let reply = self.0.with_token(grant).call(&api::GetMessage { chat: access.id, id }).await;
        reply.map_err(|e| Failure::from(e).without_effect())
    }

    /// Reads all messages of a chat, in id order.
    pub async fn messages(&mut self, access: &ChatAccess) -> Result<Vec<api::Message>, Failure> {
        let (mut all, mut from) = (Vec::new(), 1);
        loop {
            let query = PageQuery {
                from: Some(from),
                before: None,
                limit: PageLimit(256),
                annotations: false,
            };
            let page = self.call(access, &ListMessages { chat: access.id, query }).await;
            let page = page.map_err(Failure::without_effect)?;
            all.extend(page.messages);
            match page.next {
                Some(next) if next > from => from = next,
                Some(next) => return Err(Failure::certain(format!("page {from} links to {next}"))),
                None => return Ok(all),
            }
        }
    }

    /// Follows the inbox of the device's account. Unlike requests, the stream reconnects.
    pub fn sync(&self, access: &ChatAccess, kept: Inbox) -> InboxStream {
        self.0.with_signer(access.signer.clone()).sync(kept)
    }

    /// Sets a read mark, and returns the stored one.
    pub async fn mark_read(&mut self, access: &ChatAccess, id: u64) -> Result<u64, Failure> {
        Ok(self.0.with_signer(access.signer.clone()).mark_read(access.id, id).await?)
    }

    pub async fn get(&mut self, path: &str, token: Option<&str>) -> Result<Bytes, Failure> {
        Ok(match token {
            Some(token) => self.0.with_token(token).get_bytes(path).await?,
            None => self.0.get_bytes(path).await?,
        })
    }
}

pub fn open_keystore(deployment: &Path, dir: &Path) -> anyhow::Result<Arc<Signer>> {
    Ok(Deployment::find(Some(deployment))?.signer(&Keystore::load(dir)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_reply_is_marked_for_the_checker_and_a_timeout_is_not() {
        let marked = |e: ClientError| Failure::from(e).why.starts_with(UNEXPECTED);
        assert!(marked(ClientError::Malformed { path: "/".into(), detail: "not JSON".into() }));
        assert!(!marked(ClientError::Unknown { detail: "timeout".into() }));
    }
}
