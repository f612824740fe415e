//! Operations on uploads and objects. Chunks take another path: `objects::service`.

use crate::objects::{download, relocate, upload};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_authz::grant::GrantAction;
use quorate_core::types::{BlobId, ChatId};
use quorate_home::objects::placement::Phase;
use quorate_home::objects::{CopyProgress, ObjectRef, Placement};

use quorate_protocol::api::objects::{
    AbandonUpload, CompleteUpload, GetObject, GetUpload, ListObjects, Object, ObjectList,
    StartUpload, Upload,
};
use quorate_protocol::api::operator::{MoveObjects, PlacementView};
use quorate_protocol::operation::Nothing;
use quorate_protocol::peer::Reason;
use serde::{Deserialize, Serialize};

fn of(chat: ChatId, blob: BlobId) -> ObjectRef {
    ObjectRef { chat, blob }
}

impl LeaderOperation for StartUpload {
    type Reply = Upload;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    fn below_level_4(mut self) -> Self {
        self.body.for_message = false;
        self
    }

    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.writer(self.chat).await?;
        upload::begin(&leader.data_keys, &leader.shard, &who, self.chat, self.body).await
    }
}

impl LeaderOperation for GetUpload {
    type Reply = Upload;
    const WRITES: bool = false;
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
        upload::complete(&leader.data_keys, &leader.shard, &who, &of(self.chat, self.object)).await
    }
}

impl LeaderOperation for AbandonUpload {
    type Reply = Nothing;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.despite_takedown(GrantAction::Write, self.chat).await?;
        Ok((upload::abandon(&leader.shard, &who, &of(self.chat, self.object)).await?, Nothing))
    }
}

impl LeaderOperation for GetObject {
    type Reply = Object;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.reader(self.chat).await?;
        let of = of(self.chat, self.object);
        let row = download::find(&leader.shard, &who, &of)?;
        Ok((
            leader.index,
            download::describe(&leader.data_keys, &who, &of, row, Reason::Read).await?,
        ))
    }
}

impl LeaderOperation for ListObjects {
    type Reply = ObjectList;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let who = leader.reader(self.chat).await?;
        let (after, limit) = (self.query.after, self.query.limit.0);
        let list = download::list(&leader.data_keys, &leader.shard, &who, &self.chat, after, limit);
        Ok((leader.index, list.await?))
    }
}

/// Does a step of a move for an operator, or without one, checks the shard's bucket.
#[derive(Clone, Serialize, Deserialize)]
pub struct PlaceObjects {
    pub shard: u32,
    pub step: Option<MoveObjects>,
}

impl LeaderOperation for PlaceObjects {
    type Reply = PlacementView;
    const WRITES: bool = true;
    const PREPARES_RESTORE: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.shard)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (objects, shard) = (&leader.objects, &leader.shard);
        shard.read_index().await?;
        if let Some(request) = &self.step {
            relocate::step(objects, shard, request).await?;
        }
        let placement = shard.view(Placement::read)?;
        let mut problems = Vec::new();
        if self.step.is_none() && placement.needs_bucket() {
            problems = relocate::probe(objects, shard, &placement.folder).await;
        }
        let Placement { phase, folder, progress, .. } = placement;
        let CopyProgress { copied, lost, total, .. } = progress;
        let bucket = (phase != Phase::Disks).then_some(folder.url);
        Ok((0, PlacementView { phase, bucket, copied, lost, total: total.max(copied), problems }))
    }
}
