//! Appending, reading and editing messages.

use crate::access::{self, Author, HeldGrant};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::operations::open_records::Wanted;
use crate::operations::write_records::{self, NewRecords};
use crate::operations::{deletions, open_records, planted};
use quorate_core::crypto::message::RecordKind;
use quorate_core::types::MessageId;
use quorate_protocol::api::{
    AppendMessages, Appended, EditMessage, GetMessage, JsonText, ListMessages, RawMessage, Written,
};

impl LeaderOperation for AppendMessages {
    type Reply = Appended;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let records = NewRecords {
            who: access::author(&leader.access, &leader.shard, &leader.caller, self.chat).await?,
            kind: self.body.annotation.map_or(RecordKind::Message, RecordKind::from),
            messages: write_records::contents(self.body)?,
        };
        let (index, messages) =
            leader.writers.append(&leader.data_keys, self.chat, records).await?;
        Ok((index, Appended { messages }))
    }
}

impl LeaderOperation for EditMessage {
    type Reply = Written;
    const WRITES: bool = true;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    fn below_level_4(mut self) -> Self {
        self.body.keep_files = false;
        self
    }

    async fn run(mut self, leader: &Leader) -> Outcome<Self> {
        planted::ignore_revision(&leader.shard, &mut self)?;
        let (who, now) = (leader.writer(self.chat).await?, self.body.now);
        let (mandate, former) =
            deletions::command(&leader.cx, &who, self.chat, &self.body.former, now)?;
        let (index, written) =
            write_records::edit(&leader.data_keys, &Author::Person(who.clone()), self, former)
                .await?;
        deletions::follow_up(&leader.data_keys, &who, &mandate, now, written.repeated);
        Ok((index, written))
    }
}

impl LeaderOperation for GetMessage {
    type Reply = RawMessage;
    const WRITES: bool = false;
    fn is_drill_read(&self) -> bool {
        true
    }
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let Self { chat, id } = self;
        let ahead =
            |grant: &HeldGrant| open_records::prefetch(&leader.data_keys, grant, chat, id, 1);
        let who = access::admit_reader(&leader.access, &leader.caller, chat, ahead).await?;
        Ok((leader.index, open_records::message(&leader.data_keys, &who, chat, id).await?))
    }
}

impl LeaderOperation for ListMessages {
    /// The finished JSON, so that a forwarding node does not decode each message.
    type Reply = JsonText;
    const WRITES: bool = false;
    fn is_drill_read(&self) -> bool {
        true
    }
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, from, limit) = (self.chat, self.query.from.unwrap_or(1), self.query.limit.0);
        let ahead = |grant: &HeldGrant| {
            if self.query.before.is_none() {
                open_records::prefetch(&leader.data_keys, grant, chat, from, limit);
            }
        };
        let who = access::admit_reader(&leader.access, &leader.caller, chat, ahead).await?;
        let (keys, wanted) =
            (&leader.data_keys, Wanted { limit, annotations: self.query.annotations });
        let page = match self.query.before {
            Some(before) => {
                Box::pin(open_records::last_page(keys, &who, chat, from..before, wanted)).await
            }
            None => open_records::page(keys, &who, chat, from..MessageId::MAX, wanted).await,
        }?;
        Ok((leader.index, page.finish()))
    }
}
