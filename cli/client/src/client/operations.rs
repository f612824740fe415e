//! Shorter calls of frequent operations, and those that are not plain JSON.

use super::{Client, ClientError, Replacement, Request};
use bytes::Bytes;
use hyper::Method;
use quorate_authz::chain::ChainId;
use quorate_authz::membership::ChatKind;
use quorate_authz::names::{self, SIGNATURE, SignedName};
use quorate_core::types::ChatId;
use quorate_protocol::api::drills::{DrillChat, Drilled, PostDrill};
use quorate_protocol::api::objects::{
    BeginUpload, CompleteUpload, GetObject, Object, StartUpload, Upload,
};
use quorate_protocol::api::{
    AddChat, Append, AppendMessages, Appended, Availability, Chat, ChatList, ChatQuery, ChatsQuery,
    Content, CreateChat, GetChat, GetDeployment, GetMessage, GetStatus, ListChatStatements,
    ListChats, ListMembers, ListMessages, ListedStatements, Members, MembersQuery, Message,
    NewMessage, Page, PageQuery, StatementsQuery, Status, Written,
};
use quorate_protocol::code::{ErrorCode, StatementCode};
use quorate_protocol::operation::{Access, PAGE_ITEMS_MAX, PageLimit};
use std::ops::RangeInclusive;

/// A chat that is to be created.
#[derive(Clone, Debug)]
pub struct NewChat {
    /// 1 to 64 printable characters. The same key gives the same chat.
    pub idempotency_key: String,
    /// Title and other fields.
    pub profile: Content,
    /// Decides who can be a member and who writes.
    pub kind: ChatKind,
    /// Anyone may join.
    pub public: bool,
    /// The archive chat of the import that makes this chat.
    pub archive: Option<ChatId>,
    /// Write the signed genesis to the keystore first, because a later process may repeat the key.
    pub keep: bool,
}

impl NewChat {
    /// A group by invitation, whose key no later process repeats.
    pub fn new(idempotency_key: String, profile: Content) -> Self {
        Self {
            idempotency_key,
            profile,
            kind: ChatKind::Group,
            public: false,
            archive: None,
            keep: false,
        }
    }
}

/// Parses an id that came in a reply, or from a user.
fn id<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, ClientError> {
    text.parse().map_err(|e| ClientError::malformed("/v1/chats", e))
}

/// Makes a profile what its writer passed to this SDK.
fn remove_signature(profile: &mut Content) {
    profile.shift_remove(SIGNATURE);
}

fn remove_profile_signature(chat: &mut Chat) {
    if let Some(text) = &mut chat.profile {
        let mut profile = text.to_content();
        remove_signature(&mut profile);
        *text = profile.into();
    }
}

impl Client {
    /// Creates a chat with a genesis signed by this client's device.
    pub async fn create_chat(&self, new: &NewChat) -> Result<Chat, ClientError> {
        let signer = self.signer().ok_or(ClientError::NoKeystore)?;
        let key = &new.idempotency_key;
        let mut again = true;
        loop {
            let genesis = signer.genesis_for(key, new.kind, new.public, new.archive, new.keep);
            let (expected, genesis) =
                genesis.map_err(|e| ClientError::NotSent { detail: e.what, certificate: None })?;
            let (idempotency_key, mut profile) = (key.clone(), new.profile.clone());
            signer.sign_name(&mut profile, ChainId::Chat(expected));
            let body =
                CreateChat { idempotency_key, profile: profile.into(), genesis: (&genesis).into() };
            match self.call(&AddChat { body }).await {
                Ok(chat) if chat.id != expected.to_string() => {
                    return Err(ClientError::malformed("/v1/chats", "it names another chat"));
                }
                // No custodian took the genesis in time, or the clock was corrected since.
                Err(ClientError::Problem(p))
                    if again && p.code == ErrorCode::Statement(StatementCode::BadDate) =>
                {
                    again = false;
                    signer.forget_genesis(key);
                }
                other => return other.inspect(|_| self.use_home()),
            }
        }
    }

    /// Lists the account's chats at this home, one page. Fails if one belongs to another home.
    pub async fn list_chats(
        &self,
        after: Option<&str>,
        limit: usize,
        profile: bool,
    ) -> Result<ChatList, ClientError> {
        let (after, limit) = (after.map(id).transpose()?, PageLimit(limit));
        let list = |profile| ListChats { query: ChatsQuery { after, limit, profile } };
        let checked = |mut page: ChatList| {
            for chat in &mut page.chats {
                remove_profile_signature(chat);
                self.require_own(id(&chat.id)?, chat.genesis.as_deref())?;
            }
            Ok::<_, ClientError>(page)
        };
        let bare = checked(self.call(&list(false)).await?)?;
        if !profile || bare.chats.is_empty() {
            return Ok(bare);
        }
        // The home opens only profiles of chats that the grant names, so their ids come first.
        let chats = bare.chats.iter().map(|c| id(&c.id)).collect::<Result<_, _>>()?;
        checked(self.call_under(&list(true), Some(Access::read(chats))).await?)
    }

    /// Gets a chat's metadata, and its profile if asked for.
    pub async fn chat(&self, chat: &str, profile: bool) -> Result<Chat, ClientError> {
        let mut chat =
            self.call(&GetChat { chat: id(chat)?, query: ChatQuery { profile } }).await?;
        remove_profile_signature(&mut chat);
        Ok(chat)
    }

    /// Gets a chat's title with the device that signed it, if any did.
    pub async fn signed_title(&self, chat: ChatId) -> Result<Option<SignedName>, ClientError> {
        let signer = self.signer().ok_or(ClientError::NoKeystore)?;
        let profile = self.call(&GetMessage { chat, id: 0 }).await?;
        Ok(names::verify(&profile.content, ChainId::Chat(chat), signer.deployment()))
    }

    /// Appends messages, all or none. A subscriber of a group joins it first.
    pub async fn append(
        &self,
        chat: &str,
        messages: Vec<NewMessage>,
    ) -> Result<Appended, ClientError> {
        let chat = id(chat)?;
        let append = AppendMessages { chat, body: Append::from(messages) };
        self.call_as_member(chat, &append).await.inspect(|_| self.use_home())
    }

    /// Appends messages whose JSON is already written: the body of an [`Append`].
    pub async fn append_raw(&self, chat: &str, body: Bytes) -> Result<Appended, ClientError> {
        let (uri, access) = (format!("/v1/chats/{chat}/messages"), Access::write(vec![id(chat)?]));
        let request = Request::new(Method::POST, uri, Some(access));
        let request = Request { body: Some(body), ..request };
        super::decode(&request.uri, &self.send(&request).await?)
    }

    /// Replaces a message that is at `revision`, and deletes its former content.
    pub async fn edit(
        &self,
        chat: &str,
        message: u64,
        revision: u32,
        key: String,
        content: Content,
    ) -> Result<Written, ClientError> {
        let new = Replacement { id: message, revision, idempotency_key: key, content, now: false };
        Ok(self.replace(id(chat)?, &new).await?.0)
    }

    /// Gets one message; number 0 is the chat's profile.
    pub async fn message(&self, chat: &str, message: u64) -> Result<Message, ClientError> {
        let get = GetMessage { chat: id(chat)?, id: message };
        let mut reply = self.call(&get).await;
        if let Some(widened) = super::planted::widened(self, get.chat, reply.as_ref().err()) {
            reply = widened.call(&get).await;
        }
        let mut read = reply?;
        if message == 0 {
            remove_signature(&mut read.content);
        }
        Ok(read)
    }

    /// Lists messages from number `from` on, one page. The page is shorter where it would be too large.
    pub async fn page(&self, chat: &str, from: u64, limit: usize) -> Result<Page, ClientError> {
        let query = PageQuery {
            from: Some(from),
            before: None,
            limit: PageLimit(limit),
            annotations: false,
        };
        self.fitting_page(ListMessages { chat: id(chat)?, query }).await
    }

    /// Lists the last messages before number `before`, one page in order of id.
    ///
    /// Pass `u64::MAX` for the newest messages, and then the page's `next` for earlier ones.
    pub async fn page_before(
        &self,
        chat: &str,
        before: u64,
        limit: usize,
    ) -> Result<Page, ClientError> {
        let query = PageQuery {
            from: None,
            before: Some(before),
            limit: PageLimit(limit),
            annotations: false,
        };
        self.fitting_page(ListMessages { chat: id(chat)?, query }).await
    }

    /// Like [`Self::page`], but also lists annotations: records that are not messages.
    pub async fn page_with_annotations(
        &self,
        chat: &str,
        from: u64,
        limit: usize,
    ) -> Result<Page, ClientError> {
        let (from, limit) = (Some(from), PageLimit(limit));
        let query = PageQuery { from, before: None, limit, annotations: true };
        self.fitting_page(ListMessages { chat: id(chat)?, query }).await
    }

    async fn fitting_page(&self, mut list: ListMessages) -> Result<Page, ClientError> {
        loop {
            match self.call(&list).await {
                Err(ClientError::TooLarge { .. }) if list.query.limit.0 > 1 => {
                    list.query.limit.0 /= 2
                }
                other => return other,
            }
        }
    }

    /// Fails if a page that goes forwards lacks a message up to `last` because of its date.
    pub fn require_open(&self, page: &Page, last: u64) -> Result<(), ClientError> {
        let closed = page.closed.iter().chain(&page.beyond).filter(|closed| closed.id <= last);
        // The messages after `beyond` can have any later date.
        let rest = page.beyond.filter(|end| end.id < last).map(|_| quorate_platform::now_ms());
        self.unless_closed(&Vec::from_iter(closed.map(|closed| closed.date_ms).chain(rest)))
    }

    /// Passes the messages with these ids to `visit`. Returns how many precede the membership.
    ///
    /// Fails with [`ClientError::Closed`] if one is outside the grant's dates.
    pub async fn each_message(
        &self,
        chat: &str,
        ids: RangeInclusive<u64>,
        mut visit: impl FnMut(Message) -> Result<(), ClientError>,
    ) -> Result<u64, ClientError> {
        let (mut next, mut skipped) = (Some(*ids.start()), 0);
        while let Some(from) = next.filter(|from| ids.contains(from)) {
            let limit = (ids.end() - from).min(PAGE_ITEMS_MAX as u64 - 1) + 1;
            let page = self.page(chat, from, limit as usize).await?;
            self.require_open(&page, *ids.end())?;
            page.messages.into_iter().filter(|m| ids.contains(&m.id)).try_for_each(&mut visit)?;
            // A page jumps over all earlier messages, also those after `ids`.
            skipped += page.skipped.min((ids.end() - from).saturating_add(1));
            next = page.next.filter(|next| *next > from);
        }
        Ok(skipped)
    }

    /// Lists a chat's members, one page.
    pub async fn members(
        &self,
        chat: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Members, ClientError> {
        let query = MembersQuery { after: after.map(id).transpose()?, limit: PageLimit(limit) };
        self.call(&ListMembers { chat: id(chat)?, query }).await
    }

    /// Lists the changes of a chat's timer and members, one page, newest first.
    ///
    /// `before` is the `next` of the previous page. The list has no signatures: it is the home's word.
    pub async fn chat_statements(
        &self,
        chat: ChatId,
        before: Option<String>,
        limit: usize,
    ) -> Result<ListedStatements, ClientError> {
        let query = StatementsQuery { before, limit: PageLimit(limit) };
        self.call(&ListChatStatements { chat, query }).await
    }

    /// Reads a chat through the named custodians, ignoring leases. A missing quorum is not an error.
    pub async fn drill(&self, chat: &str, asked: &PostDrill) -> Result<Drilled, ClientError> {
        self.call(&DrillChat { chat: id(chat)?, body: asked.clone() }).await
    }

    /// Gets the deployment's status from the preferred node.
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.call(&GetDeployment {}).await
    }

    /// Checks whether the service is available. Needs no grant.
    pub async fn availability(&self) -> Result<Availability, ClientError> {
        self.call(&GetStatus {}).await
    }

    /// Begins an upload, or finds the one with this idempotency key.
    pub async fn begin_upload(
        &self,
        chat: &str,
        request: &BeginUpload,
    ) -> Result<Upload, ClientError> {
        let chat = id(chat)?;
        self.call_as_member(chat, &StartUpload { chat, body: request.clone() }).await
    }

    /// Uploads one chunk; the same chunk may be sent again.
    pub async fn put_chunk(
        &self,
        chat: &str,
        upload: &str,
        index: u32,
        bytes: Bytes,
    ) -> Result<(), ClientError> {
        let uri = format!("/v1/chats/{chat}/uploads/{upload}/chunks/{index}");
        let request = Request::new(Method::PUT, uri, Some(Access::write(vec![id(chat)?])));
        let media_type = "application/octet-stream";
        self.send(&Request { body: Some(bytes), media_type, ..request }).await.map(drop)
    }

    /// Makes an object of an upload whose chunks are all there.
    pub async fn complete_upload(&self, chat: &str, upload: &str) -> Result<Object, ClientError> {
        self.call(&CompleteUpload { chat: id(chat)?, object: id(upload)? }).await
    }

    /// Gets an object's metadata.
    pub async fn object(&self, chat: &str, object: &str) -> Result<Object, ClientError> {
        self.call(&GetObject { chat: id(chat)?, object: id(object)? }).await
    }

    /// Downloads an object's bytes from offset `from` up to, but not including, `to`.
    pub async fn object_bytes(
        &self,
        chat: &str,
        object: &str,
        (from, to): (u64, u64),
    ) -> Result<Bytes, ClientError> {
        let uri = format!("/v1/chats/{chat}/objects/{object}/content");
        let request = Request::new(Method::GET, uri, Some(Access::read(vec![id(chat)?])));
        let request = Request { range: Some((from, to)), ..request };
        let bytes = self.send(&request).await?;
        if bytes.len() as u64 != to - from {
            let detail = format!("expected {} bytes, received {}", to - from, bytes.len());
            return Err(ClientError::malformed(&request.uri, detail));
        }
        Ok(bytes)
    }
}
