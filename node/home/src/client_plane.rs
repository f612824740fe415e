//! Implements the client API: forwards operations to shard leaders, and serves the rest locally.

use crate::access::sessions::parse_token;
use crate::access::{self, AuthorizedCaller, admit};
use crate::admin::backup;
use crate::admin::status::{Audience, is_available, status};
use crate::error::{invalid, not_found, unavailable};
use crate::forward::{Home, to_node};
use crate::objects::service::Chunks;
use crate::operations::AnyOperation;
use crate::operations::accounts::NumberAccountStatement;
use crate::operations::chats::ListShardChats;
use crate::operations::identify::{Identified, Identify};
use crate::operations::leader::{LeaderOperation, Parts, ShardRef};
use crate::shard::shard_of;
use crate::{events, relay, sync};
use bytes::Bytes;
use futures::stream::BoxStream;
use quorate_authz::grant::{GrantAction, GrantRefusal};
use quorate_authz::identity::AccountChange;
use quorate_core::types::{AccountId, BlobId, ChatId, Outcome};
use quorate_home::objects::ObjectRef;
use quorate_home::statements::changes_of;
use quorate_http::client::ClientPlane;
use quorate_http::home_api::{
    At, Caller, HomeApi, HomeError, HomeResult, Notification, Perform, Session,
};
use quorate_platform::boxed;
use quorate_protocol::api::events::{RenewStream, StreamRenewed};
use quorate_protocol::api::planes;
use quorate_protocol::api::sync::{SyncCursor, SyncEvent};
use quorate_protocol::api::{
    AccountChain, Availability, ChatList, ChatsQuery, DeviceChanges, GetAccountChain,
    GetDeployment, GetStatus, GetTrustNews, ListChats, ListDeviceChanges, StatementAcks, Status,
    SubmitAccountStatement, TrustNews,
};
use quorate_protocol::operation::{Operation, PageLimit};
use quorate_protocol::peer::{ChainId, to_custodian};
use quorate_protocol::releases::{KeyReleases, ListKeyReleases};

/// Timeout for asking another node about one of its sessions or streams.
const SESSION_MS_MAX: u64 = 2_000;
/// Timeout for a custodian's search of a part of its log.
const RELEASES_MS_MAX: u64 = 5_000;

/// Returns the routes of all client operations. It does not compile while one lacks a handler.
pub fn client_plane() -> ClientPlane<Home> {
    planes::client_operations(ClientPlane::<Home>::default())
}

impl<O> Perform<O> for Home
where
    O: Operation + LeaderOperation<Reply = <O as Operation>::Sent>,
    AnyOperation: From<O>,
{
    async fn perform(&self, caller: Caller, operation: O) -> HomeResult<<O as Operation>::Sent> {
        if self.parts.cx.config.is_drill
            && operation.is_drill_read()
            && let ShardRef::Chat(chat) = operation.shard()
        {
            Box::pin(backup::update_drill_chat(self, chat)).await?;
        }
        let is_old = self.parts.cx.shards[0].group.feature_level() < 4;
        self.run(caller, if is_old { operation.below_level_4() } else { operation }).await
    }
}

/// A reply that belongs to no log position.
fn without_position<T>(value: T) -> At<T> {
    At { shard: 0, index: 0, value }
}

/// Admits only the account itself: its devices, authorities and releases are private.
fn require_owner(caller: AccountId, account: AccountId) -> Result<(), HomeError> {
    if caller != account {
        let why = GrantRefusal::DeviceUnknown;
        let detail = format!("the grant does not belong to account {account}");
        return Err(HomeError::Denied { why, detail, date_ms: None });
    }
    Ok(())
}

impl Home {
    /// Admits a caller for a request that is not about a chat.
    async fn admitted(&self, caller: &Caller) -> Result<AuthorizedCaller, HomeError> {
        Ok(admit(&self.parts.access, caller, GrantAction::Read, None).await?)
    }

    /// The peer service that carries chunks of large objects.
    pub fn chunks(&self) -> Chunks {
        Chunks(self.parts.objects.clone())
    }

    /// The deployment as seen from this node.
    #[boxed]
    pub async fn status(&self) -> Status {
        status(self, Audience::Operator).await
    }
}

impl Perform<GetStatus> for Home {
    async fn perform(&self, _: Caller, _: GetStatus) -> HomeResult<Availability> {
        Ok(without_position(Availability { available: is_available(&self.parts.cx) }))
    }
}

impl Perform<GetTrustNews> for Home {
    async fn perform(&self, _: Caller, get: GetTrustNews) -> HomeResult<TrustNews> {
        Ok(without_position(self.parts.cx.transport.trust_news(get.query.after)))
    }
}

impl Perform<GetDeployment> for Home {
    async fn perform(&self, caller: Caller, _: GetDeployment) -> HomeResult<Status> {
        let known = access::has_known_signer(
            &self.parts.access,
            &access::parse_grant(&self.parts.access, &caller)?,
        );
        match self.admitted(&caller).await {
            Ok(_) => {}
            // Users need the status most while custodians do not answer.
            Err(HomeError::Quorum { .. }) if known => {}
            Err(e) => return Err(e),
        }
        Ok(without_position(status(self, Audience::User).await))
    }
}

impl Perform<ListChats> for Home {
    /// Queries the shards in order, because they hold consecutive ranges of chat ids.
    async fn perform(&self, caller: Caller, operation: ListChats) -> HomeResult<ChatList> {
        let ChatsQuery { after, limit: PageLimit(limit), profile } = operation.query;
        let shards = self.parts.cx.shard_count();
        let first = after.as_ref().map_or(0, |id| shard_of(id, shards));
        let mut out =
            At { shard: first, index: 0, value: ChatList { chats: Vec::new(), next: None } };
        for shard in first..shards {
            let left = limit.saturating_sub(out.value.chats.len());
            if left == 0 {
                break;
            }
            let after = after.filter(|_| shard == first);
            let query = ChatsQuery { after, limit: PageLimit(left), profile };
            let more = self.run(caller.clone(), ListShardChats { shard, query }).await?;
            (out.shard, out.index) = (more.shard, more.index);
            out.value.chats.extend(more.value);
        }
        if out.value.chats.len() >= limit {
            out.value.next = out.value.chats.last().map(|c| c.id.clone());
        }
        Ok(out)
    }
}

impl Perform<SubmitAccountStatement> for Home {
    async fn perform(
        &self,
        caller: Caller,
        operation: SubmitAccountStatement,
    ) -> HomeResult<StatementAcks> {
        let account = operation.account;
        let signed = self.parts.cx.admit_statement(&operation.body.statement)?;
        let statement =
            NumberAccountStatement::parse(&self.parts.cx.config.deployment, account, signed)?;
        let change = statement.payload.as_ref().map(|s| &s.change);
        if matches!(change, Some(AccountChange::Close)) {
            self.await_hand_overs().await;
        }
        let restricts = change.is_none_or(AccountChange::removes_rights);
        let done = self.run(caller, statement).await;
        let may_be_stored =
            matches!(done, Ok(_) | Err(HomeError::Quorum { outcome: Outcome::Unknown, .. }));
        if restricts && may_be_stored {
            self.forget_everywhere(ChainId::Account(account)).await;
        }
        done
    }
}

impl Perform<GetAccountChain> for Home {
    async fn perform(
        &self,
        caller: Caller,
        operation: GetAccountChain,
    ) -> HomeResult<AccountChain> {
        let account = operation.account;
        require_owner(access::admit_for_veto(&self.parts.access, &caller).await?, account)?;
        let from = operation.query.from.unwrap_or(0);
        Ok(without_position(relay::account_chain(&self.parts.cx, account, from).await?))
    }
}

impl Perform<ListDeviceChanges> for Home {
    /// Reads the shards in order, because they hold consecutive ranges of chat ids.
    async fn perform(&self, caller: Caller, list: ListDeviceChanges) -> HomeResult<DeviceChanges> {
        require_owner(self.admitted(&caller).await?.account(), list.account)?;
        let after = hex::decode(list.query.after.unwrap_or_default());
        let after = after.map_err(|_| invalid("`after` must be the `next` of a page"))?;
        self.catch_up().await?;
        for shard in &self.parts.cx.shards {
            let (page, last) = shard.view(|kv| {
                let mut cursor = after.clone();
                Ok((changes_of(kv, (list.account, list.device), &mut cursor)?, cursor))
            })?;
            if last != after {
                return Ok(without_position(DeviceChanges {
                    next: Some(hex::encode(last)),
                    ..page
                }));
            }
        }
        Ok(without_position(DeviceChanges::default()))
    }
}

impl Perform<ListKeyReleases> for Home {
    async fn perform(&self, caller: Caller, operation: ListKeyReleases) -> HomeResult<KeyReleases> {
        let ListKeyReleases { account, query } = operation;
        require_owner(self.admitted(&caller).await?.account(), account)?;
        let mut all = self.parts.cx.current_policy().custodians().into_iter();
        let custodian = all.find(|id| query.custodian.as_ref().is_none_or(|named| named == id));
        let custodian = custodian.ok_or_else(|| not_found("the custodian"))?;
        let request = to_custodian::KeyReleases { account, from: query.from };
        match self.parts.cx.custodians.ask(&custodian, request, RELEASES_MS_MAX).await {
            Ok(page) => Ok(without_position(page)),
            Err(_) => {
                let why = format!("custodian {custodian} does not answer, or cannot read its log");
                Err(unavailable(why).into())
            }
        }
    }
}

impl Perform<RenewStream> for Home {
    async fn perform(&self, caller: Caller, operation: RenewStream) -> HomeResult<StreamRenewed> {
        // Admit first, so that strangers cannot probe for streams.
        self.admitted(&caller).await?;
        let place = events::parse_stream_name(&operation.stream);
        let known = place.filter(|(node, _)| self.parts.cx.nodes().contains(node));
        let (node, id) = known.ok_or_else(|| not_found("the event stream"))?;
        if node == self.parts.cx.config.node {
            return self.events.renew(caller, id).await.map(without_position);
        }
        let renewed = self.ask(node, to_node::Renew(caller, id), SESSION_MS_MAX).await;
        let renewed =
            renewed.map_err(|e| unavailable(format!("node {node}, which has the stream: {e}")))?;
        renewed.map(without_position)
    }
}

impl HomeApi for Home {
    fn corrected_time_ms(&self) -> Option<u64> {
        let clock = &self.parts.cx.clock;
        clock.offset_ms.lock().ne(&Some(0)).then(|| clock.wall())
    }

    fn is_sole_leader(&self) -> Option<bool> {
        let [shard] = &self.parts.cx.shards[..] else { return None };
        Some(shard.group.leading().here)
    }

    /// Asks the shard leader before it refuses, because this node's state or clock may be behind.
    async fn identify(&self, caller: &Caller, chat: Option<ChatId>) -> Result<[u8; 32], HomeError> {
        let Parts { cx, access, .. } = &self.parts;
        let grant = match (access::parse_grant(access, caller).map_err(HomeError::from), chat) {
            (Err(HomeError::Denied { why: GrantRefusal::ServiceCredential, .. }), Some(chat)) => {
                return match access::identify_service(cx, cx.shard(&chat), caller) {
                    Ok(service) => Ok(service.0),
                    Err(_) => Ok(self.run(caller.clone(), Identify(chat)).await?.value.id),
                };
            }
            (grant, _) => grant?,
        };
        let account = grant.claims().account;
        if access::check_claims(cx, &grant, GrantAction::Search).is_ok() {
            if access::has_known_signer(access, &grant) {
                return Ok(account.0);
            }
            // Some requests without a chat must work while no shard has a leader.
            if chat.is_none() {
                access::admit_for_veto(access, caller).await?;
                // A revoked device must not use up the places of its account.
                let is_live = access::has_known_signer(access, &grant);
                return Ok(if is_live { account.0 } else { grant.device().0 });
            }
        }
        let at_leader = Identify(chat.unwrap_or(ChatId(account.0)));
        let Identified { id, public } = self.run(caller.clone(), at_leader).await?.value;
        if let Some(public) = public {
            access.directory.remember(account, *grant.device(), public.0);
        }
        Ok(id)
    }

    async fn open_session(&self, caller: Caller) -> Result<Session, HomeError> {
        let (who, parts) = (self.admitted(&caller).await?, &self.parts);
        let made =
            self.browsers.open(parts.cx.config.node, &who.held_grant(), parts.cx.clock.wall());
        made.ok_or_else(|| {
            unavailable("this node has reached its limit of browser sessions").into()
        })
    }

    async fn session(&self, token: String) -> Option<String> {
        let (node, hash) = parse_token(&token)?;
        let config = &self.parts.cx.config;
        if node == config.node {
            return self.browsers.grant(&hash, self.parts.cx.clock.wall());
        }
        if !self.parts.cx.nodes().contains(&node) {
            return None;
        }
        self.ask(node, to_node::Session(hash), SESSION_MS_MAX).await.ok()?
    }

    async fn events(
        &self,
        caller: Caller,
        after: Option<String>,
    ) -> Result<BoxStream<'static, Notification>, HomeError> {
        self.parts.cx.require_no_drill()?;
        events::open(&self.events, caller, after).await
    }

    async fn sync(
        &self,
        caller: Caller,
        cursor: SyncCursor,
    ) -> Result<BoxStream<'static, SyncEvent>, HomeError> {
        self.parts.cx.require_no_drill()?;
        let who = self.admitted(&caller).await?;
        self.catch_up().await?;
        Ok(sync::open(&self.events.inboxes, (caller, &*who.grant), cursor).await?)
    }

    async fn put_chunk(
        &self,
        caller: Caller,
        chat: ChatId,
        upload: BlobId,
        index: u32,
        bytes: Bytes,
    ) -> HomeResult<()> {
        self.parts.cx.require_no_drill()?;
        let (chunks, at) = (self.chunks(), (ObjectRef { chat, blob: upload }, index));
        let shard = self.parts.cx.shard(&chat).number;
        self.at_leader(shard, true, move |node, wait_ms| {
            let (chunks, caller, bytes) = (chunks.clone(), caller.clone(), bytes.clone());
            Box::pin(async move { chunks.seal_at(node, caller, at, bytes, wait_ms).await })
        })
        .await
    }

    async fn chunk(
        &self,
        caller: Caller,
        chat: ChatId,
        object: BlobId,
        index: u32,
    ) -> HomeResult<Bytes> {
        self.parts.cx.require_no_drill()?;
        let (chunks, at) = (self.chunks(), (ObjectRef { chat, blob: object }, index));
        let shard = self.parts.cx.shard(&chat).number;
        self.at_leader(shard, false, move |node, wait_ms| {
            let (chunks, caller) = (chunks.clone(), caller.clone());
            Box::pin(async move { chunks.open_at(node, caller, at, wait_ms).await })
        })
        .await
    }
}
