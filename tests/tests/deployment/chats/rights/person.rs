//! A logged-in account that sends whatever a test asks for, without the CLI's checks.

use crate::world::World;
use quorate_authz::envelope::Envelope;
use quorate_authz::membership::ChatChange;
use quorate_client::accounts::Tip;
use quorate_client::{Client, ClientError, Deployment, Keystore, Signer};
use quorate_core::types::{AccountId, ChatId};
use quorate_protocol::api::{GetChatTip, PostStatement, SubmitChatStatement, TipQuery};
use std::sync::Arc;

pub const OK: &str = "ok";

#[derive(Clone)]
pub struct Person {
    pub account: AccountId,
    pub keystore: Arc<Keystore>,
    pub signer: Arc<Signer>,
    pub client: Client,
}

impl Person {
    pub fn log_in(world: &World, name: &str) -> Self {
        let keystore = Arc::new(world.wait(world.d.log_in(name)).unwrap());
        let signer = Deployment::find(Some(world.dir())).unwrap().signer(&keystore).unwrap();
        let client = world.client().with_signer(signer.clone());
        Self { account: signer.account(), keystore, signer, client }
    }

    pub async fn tip(&self, chat: ChatId) -> Tip {
        let tip = self.client.call(&GetChatTip { chat, query: TipQuery::default() }).await;
        tip.map(|tip| (tip.number, tip.hash)).unwrap()
    }

    /// Submits a statement, and returns its [`outcome`].
    pub async fn submit(&self, chat: ChatId, statement: &Envelope) -> String {
        let body = PostStatement { statement: statement.into() };
        outcome(
            self.client.call(&SubmitChatStatement { chat, query: Default::default(), body }).await,
        )
    }

    /// Makes a change that must be allowed.
    pub async fn change(&self, chat: ChatId, change: ChatChange) {
        let statement = self.signer.chat_statement(chat, self.tip(chat).await, change, None);
        assert_eq!(self.submit(chat, &statement).await, OK, "{}", statement.payload);
    }
}

/// Returns [`OK`], or the code of the refusal.
pub fn outcome<T>(result: Result<T, ClientError>) -> String {
    match result {
        Ok(_) => OK.to_owned(),
        Err(ClientError::Problem(problem)) => problem.code.to_string(),
        Err(other) => other.to_string(),
    }
}
