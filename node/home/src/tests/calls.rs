//! Every operation as a method, so that tests stay short.

use super::accounts::ANNA;
use crate::Home;
use quorate_authz::deletion::DeletionScope;
use quorate_core::types::{AccountId, BlobId, ChatId, MessageId, PublicKey, Revision};
use quorate_http::home_api::{At, Caller, HomeError, HomeResult, Perform};
use quorate_protocol::api::events::{RenewStream, StreamRenewed};
use quorate_protocol::api::objects::*;
use quorate_protocol::api::registry::Statement;
use quorate_protocol::api::*;
use quorate_protocol::operation::{Nothing, PageLimit};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns a reply as a client decodes it.
pub fn as_received<Reply: DeserializeOwned>(sent: At<impl Serialize>) -> At<Reply> {
    serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap()
}

impl Home {
    pub async fn create_chat(&self, caller: Caller, body: CreateChat) -> HomeResult<Chat> {
        self.perform(caller, AddChat { body }).await
    }
    pub async fn list_chats(
        &self,
        caller: Caller,
        after: Option<ChatId>,
        limit: usize,
        profile: bool,
    ) -> HomeResult<ChatList> {
        let query = ChatsQuery { after, limit: PageLimit(limit), profile };
        self.perform(caller, ListChats { query }).await
    }
    pub async fn chat(&self, caller: Caller, chat: ChatId, profile: bool) -> HomeResult<Chat> {
        self.perform(caller, GetChat { chat, query: ChatQuery { profile } }).await
    }
    pub async fn append(&self, caller: Caller, chat: ChatId, body: Append) -> HomeResult<Appended> {
        self.perform(caller, AppendMessages { chat, body }).await
    }
    /// Edits a message of the first epoch, with a statement of Anna's.
    pub async fn edit(
        &self,
        caller: Caller,
        chat: ChatId,
        id: MessageId,
        revision: Revision,
        (idempotency_key, content): (String, Content),
    ) -> HomeResult<Written> {
        let former = ANNA.sign_deletion(&ANNA.deletion(chat, DeletionScope::Former, &[id]));
        let body = Edit {
            keep_files: false,
            idempotency_key,
            content: content.into(),
            former,
            now: false,
        };
        self.perform(caller, EditMessage { chat, id, revision, body }).await
    }
    pub async fn message(
        &self,
        caller: Caller,
        chat: ChatId,
        id: MessageId,
    ) -> HomeResult<Message> {
        let At { shard, index, value } = self.perform(caller, GetMessage { chat, id }).await?;
        Ok(as_received(At { shard, index, value: value.json }))
    }
    pub async fn page(
        &self,
        caller: Caller,
        chat: ChatId,
        from: MessageId,
        limit: usize,
    ) -> HomeResult<Page> {
        let query = PageQuery {
            from: Some(from),
            before: None,
            limit: PageLimit(limit),
            annotations: false,
        };
        self.perform(caller, ListMessages { chat, query }).await.map(as_received)
    }
    pub async fn chat_statement(
        &self,
        caller: Caller,
        chat: ChatId,
        statement: Statement,
    ) -> HomeResult<StatementAcks> {
        let body = PostStatement { statement };
        self.perform(caller, SubmitChatStatement { chat, query: Default::default(), body }).await
    }
    pub async fn delete(
        &self,
        caller: Caller,
        chat: ChatId,
        body: PostDeletion,
    ) -> HomeResult<Deletion> {
        self.perform(caller, SubmitDeletion { chat, body }).await
    }
    pub async fn members(
        &self,
        caller: Caller,
        chat: ChatId,
        after: Option<AccountId>,
        limit: usize,
    ) -> HomeResult<Members> {
        let query = MembersQuery { after, limit: PageLimit(limit) };
        self.perform(caller, ListMembers { chat, query }).await
    }
    pub async fn tip(
        &self,
        caller: Caller,
        chat: ChatId,
        invite: Option<PublicKey>,
    ) -> HomeResult<ChatTip> {
        self.perform(caller, GetChatTip { chat, query: TipQuery { invite, signed: false } }).await
    }
    pub async fn renew_events(
        &self,
        caller: Caller,
        stream: String,
    ) -> Result<StreamRenewed, HomeError> {
        self.perform(caller, RenewStream { stream }).await.map(|at| at.value)
    }
    pub async fn begin(
        &self,
        caller: Caller,
        chat: ChatId,
        body: BeginUpload,
    ) -> HomeResult<Upload> {
        self.perform(caller, StartUpload { chat, body }).await
    }
    pub async fn upload(&self, caller: Caller, chat: ChatId, object: BlobId) -> HomeResult<Upload> {
        self.perform(caller, GetUpload { chat, object }).await
    }
    pub async fn complete(
        &self,
        caller: Caller,
        chat: ChatId,
        object: BlobId,
    ) -> HomeResult<Object> {
        self.perform(caller, CompleteUpload { chat, object }).await
    }
    pub async fn abandon(
        &self,
        caller: Caller,
        chat: ChatId,
        object: BlobId,
    ) -> HomeResult<Nothing> {
        self.perform(caller, AbandonUpload { chat, object }).await
    }
    pub async fn object(&self, caller: Caller, chat: ChatId, object: BlobId) -> HomeResult<Object> {
        self.perform(caller, GetObject { chat, object }).await
    }
    pub async fn list(
        &self,
        caller: Caller,
        chat: ChatId,
        after: Option<BlobId>,
        limit: usize,
    ) -> HomeResult<ObjectList> {
        let query = ObjectsQuery { after, limit: PageLimit(limit) };
        self.perform(caller, ListObjects { chat, query }).await
    }
}
