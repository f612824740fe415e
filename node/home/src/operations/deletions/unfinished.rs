//! Shows a member the deletions that wait for a `rekey`, with evidence that its device can check.

use crate::deletion::{await_hand_over, confirm_deletions};
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_home::deletion::unfinished::causes;
use quorate_protocol::api::{ListUnfinishedDeletions, UnfinishedDeletionList};

impl LeaderOperation for ListUnfinishedDeletions {
    type Reply = UnfinishedDeletionList;
    const WRITES: bool = false;
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.chat)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        let (chat, account) = (self.chat, leader.reader(self.chat).await?.account());
        let statements = leader.shard.view(|kv| causes(kv, &chat, &account))?;
        if statements.is_empty() {
            return Ok((leader.index, UnfinishedDeletionList::default()));
        }
        // A custodian confirms only what it has got. If one is slow, the others may be enough.
        await_hand_over(&leader.cx, &leader.shard).await?;
        let deletions = confirm_deletions(&leader.cx, chat, statements).await;
        Ok((leader.index, UnfinishedDeletionList { deletions }))
    }
}
