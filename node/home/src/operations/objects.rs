//! Operations on uploads and objects. Chunks take another path: `objects::service`.

use crate::objects::{download, no_object, upload};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_core::types::{BlobId, ChatId};
use quorate_home::objects::ObjectRef;
use quorate_home::read;
use quorate_protocol::api::objects::{
    AbandonUpload, CompleteUpload, GetObject, GetUpload, ListObjects, Object, ObjectList,
    StartUpload, Upload,
};
use quorate_protocol::operation::Nothing;

fn of(chat: ChatId, blob: BlobId) -> ObjectRef {
    ObjectRef { chat, blob }
}

impl LeaderOperation for StartUpload {
    type Reply = Upload;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.writer(self.chat).await?;
        upload::begin(&leader.objects, &leader.shard, &who, self.chat, self.body).await
    }
}

impl LeaderOperation for GetUpload {
    type Reply = Upload;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.writer(self.chat).await?;
        let upload = upload::show(&leader.shard, &who, &of(self.chat, self.object))?;
        Ok((leader.index, upload))
    }
}

impl LeaderOperation for CompleteUpload {
    type Reply = Object;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.writer(self.chat).await?;
        upload::complete(&leader.objects, &leader.shard, &who, &of(self.chat, self.object)).await
    }
}

impl LeaderOperation for AbandonUpload {
    type Reply = Nothing;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.writer(self.chat).await?;
        Ok((upload::abandon(&leader.shard, &who, &of(self.chat, self.object)).await?, Nothing))
    }
}

impl LeaderOperation for GetObject {
    type Reply = Object;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.reader(self.chat).await?;
        let of = of(self.chat, self.object);
        let row = leader.shard.view(|kv| read::object(kv, &of))?.ok_or_else(|| no_object(&of))?;
        Ok((leader.index, download::describe(&leader.objects, &who, &of, row).await?))
    }
}

impl LeaderOperation for ListObjects {
    type Reply = ObjectList;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.reader(self.chat).await?;
        let (after, limit) = (self.query.after, self.query.limit.0);
        let list = download::list(&leader.objects, &leader.shard, &who, &self.chat, after, limit);
        Ok((leader.index, list.await?))
    }
}
