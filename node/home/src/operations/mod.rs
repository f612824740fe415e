//! The operations of a home, one `impl` of [`LeaderOperation`] each.
//!
//! What a client sends and gets is defined in `quorate_protocol::api`. An operation that is listed
//! here is forwarded to the shard's leader. The others run on the receiving node (`client_plane.rs`).

pub mod accounts;
pub mod admin;
pub mod chats;
pub mod deletions;
pub mod disclosure;
pub mod drills;
pub mod events;
mod files;
pub mod identify;
pub mod leader;
pub mod marks;
pub mod members;
pub mod messages;
pub mod moderation;
pub mod objects;
pub mod open_records;
mod planted;
pub mod register;
mod search;
pub mod statements;
pub mod write_records;

use accounts::{AwaitHandOver, ForgetChain, NumberAccountStatement};
use admin::{
    ChangeMove, ChangeService, JournalReceipts, ListServices, ReadJournal, ReadMove, ShardCommand,
};
use chats::ListShardChats;
use disclosure::DiscloseRecords;
use events::ReadIndex;
use identify::Identify;
use leader::{LeaderOperation, Parts, perform};
use moderation::{ChangeShardBlock, ChangeTakedown, ListShardBlocks, ListShardTakedowns};
use objects::PlaceObjects;
use quorate_http::home_api::Caller;
use quorate_protocol::api::events::ListChatEvents;
use quorate_protocol::api::moderation::{BanAccount, ListBans, UnbanAccount};
use quorate_protocol::api::sync::{DeleteMark, SetMark};
use quorate_protocol::api::{drills::*, objects::*, timers::*, *};
use register::{EnterEvent, ListRegister};
use serde::{Deserialize, Serialize};

macro_rules! operations {
    ($($operation:ident,)*) => {
        /// An operation in the form in which it is forwarded to the shard's leader.
        #[derive(Serialize, Deserialize)]
        pub enum AnyOperation {
            $($operation($operation),)*
        }

        $(impl From<$operation> for AnyOperation {
            fn from(operation: $operation) -> Self { Self::$operation(operation) }
        })*

        impl AnyOperation {
            /// Runs a forwarded operation and encodes its result.
            pub async fn answer(
                self,
                parts: &Parts,
                caller: Caller,
            ) -> serde_json::Result<Vec<u8>> {
                match self {
                    $(Self::$operation(o) => answer(parts, caller, o).await,)*
                }
            }
        }
    };
}

operations! {
    // Operations of clients.
    AddChat, GetChat, GetChatTip, ListMembers, ListInvites, SubmitChatStatement,
    ListChatStatements,
    AppendMessages, ListMessages, GetMessage, EditMessage, SubmitDeletion,
    PlanDeletion, ListDeletions, GetDeletion, GetDeletionProof, RetryDeletion, DrillChat,
    ListPendingDeletions, CancelDeletion, ListUnfinishedDeletions,
    SearchMessages, ListEpochs,
    GetChatTimer, MarkSeen, ListRemovedTexts, SetRemovedSetting,
    BanAccount, UnbanAccount, ListBans,
    StartUpload, GetUpload, CompleteUpload, AbandonUpload, ListObjects, GetObject,
    SetMark, DeleteMark, ListChatEvents,
    // Operations without a client route.
    ReadIndex,
    ChangeMove, ReadMove,
    ChangeShardBlock, ListShardBlocks, ChangeTakedown, ListShardTakedowns,
    ForgetChain, ListShardChats, DiscloseRecords, ChangeService, ListServices, ReadJournal, ShardCommand,
    EnterEvent, ListRegister, Identify, PlaceObjects, NumberAccountStatement, JournalReceipts,
    AwaitHandOver,
}

async fn answer<O: LeaderOperation>(
    parts: &Parts,
    caller: Caller,
    operation: O,
) -> serde_json::Result<Vec<u8>> {
    // Boxed, or the combined future would be as large as that of the largest operation.
    serde_json::to_vec(&Box::pin(perform(parts, caller, &operation)).await)
}
