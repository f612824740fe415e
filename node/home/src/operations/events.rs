//! Lists a chat's edits and deletions, and gives other nodes the read index.

use crate::error::{invalid, no_chat};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use crate::shard::blocking;
use quorate_home::events::{Cursor, edits_after};
use quorate_protocol::api::events::{ChatEvents, ListChatEvents};
use serde::{Deserialize, Serialize};

impl LeaderOperation for ListChatEvents {
    type Reply = ChatEvents;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, shard) = (self.chat, leader.shard.clone());
        let account = leader.reader(chat).await?.account();
        let after: Cursor = self.query.after.parse().map_err(invalid)?;
        let turn = leader.data_keys.large_reads.small_turn(account).await;
        let read = move || (shard.view(|kv| edits_after(kv, &chat, &account, after)), turn);
        let (events, position, more) = blocking(read).await?.0?.ok_or_else(|| no_chat(&chat))?;
        let (position, restored_ms) = (position.to_string(), leader.cx.restored_ms()?);
        Ok((leader.index, ChatEvents { events, position, more, restored_ms }))
    }
}

/// Asks for a log index that covers every acknowledged write of a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadIndex(pub u32);

impl LeaderOperation for ReadIndex {
    type Reply = ();
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Shard(self.0)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        Ok((leader.index, ()))
    }
}
