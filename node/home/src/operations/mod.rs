//! The operations of a home, one `impl` of [`LeaderOperation`] each.
//!
//! What a client sends and gets is defined in `quorate_protocol::api`. An operation that is listed
//! here has a route, an entry in the OpenAPI document, and is forwarded to the shard's leader.

pub mod accounts;
pub mod admin;
pub mod chats;
pub mod deletions;
pub mod disclosure;
pub mod drills;
pub mod identify;
pub mod leader;
pub mod members;
pub mod messages;
pub mod objects;
pub mod open_records;
mod planted;
pub mod statements;
pub mod write_records;

use accounts::{ForgetChain, NumberAccountStatement};
use admin::{ChangeMove, ChangeService, ListServices, ReadJournal, ReadMove, ShardCommand};
use chats::ListShardChats;
use disclosure::DiscloseRecords;
use disclosure::register::{EnterDisclosure, ListDisclosures};
use identify::Identify;
use leader::{LeaderOperation, Parts, perform};
use objects::PlaceObjects;
use quorate_http::client::ClientPlane;
use quorate_http::home_api::{Caller, HomeApi, Perform};
use quorate_protocol::api::drills::DrillChat;
use quorate_protocol::api::events::RenewStream;
use quorate_protocol::api::objects::{
    AbandonUpload, CompleteUpload, GetObject, GetUpload, ListObjects, StartUpload,
};
use quorate_protocol::api::timers::{GetChatTimer, ListRemovedTexts, MarkSeen};
use quorate_protocol::api::{
    AddChat, AppendMessages, EditMessage, GetAccountChain, GetChat, GetChatHead, GetDeletion,
    GetDeletionProof, GetDeployment, GetMessage, GetStatus, ListChats, ListDeletions, ListInvites,
    ListMembers, ListMessages, PlanDeletion, ResealProfile, RetryDeletion, SubmitAccountStatement,
    SubmitChatStatement, SubmitDeletion,
};
use quorate_protocol::api::{CancelDeletion, ListPendingDeletions};
use quorate_protocol::releases::ListKeyReleases;
use serde::{Deserialize, Serialize};

macro_rules! operations {
    (leader: $($client:ident),*; node: $($node:ident),*; internal: $($internal:ident),*;) => {
        /// An operation in the form in which it is forwarded to the shard's leader.
        #[derive(Serialize, Deserialize)]
        pub enum AnyOperation {
            $($client($client),)*
            $($internal($internal),)*
        }

        $(impl From<$client> for AnyOperation {
            fn from(operation: $client) -> Self { Self::$client(operation) }
        })*
        $(impl From<$internal> for AnyOperation {
            fn from(operation: $internal) -> Self { Self::$internal(operation) }
        })*

        impl AnyOperation {
            /// Runs a forwarded operation and encodes its result.
            pub async fn answer(
                self,
                parts: &Parts,
                caller: Caller,
            ) -> serde_json::Result<Vec<u8>> {
                match self {
                    $(Self::$client(o) => answer(parts, caller, o).await,)*
                    $(Self::$internal(o) => answer(parts, caller, o).await,)*
                }
            }
        }

        /// The routes of all operations that clients may ask for.
        pub fn client_plane<H>() -> ClientPlane<H>
        where
            H: HomeApi $(+ Perform<$client>)* $(+ Perform<$node>)*,
        {
            ClientPlane::default()$(.with::<$client>())*$(.with::<$node>())*
        }
    };
}

operations! {
    // Client operations that run on the leader of the chat's shard.
    leader:
        AddChat, GetChat, GetChatHead, ResealProfile, ListMembers, ListInvites, SubmitChatStatement,
        AppendMessages, ListMessages, GetMessage, EditMessage, SubmitDeletion,
        PlanDeletion, ListDeletions, GetDeletion, GetDeletionProof, RetryDeletion, DrillChat,
        ListPendingDeletions, CancelDeletion,
        GetChatTimer, MarkSeen, ListRemovedTexts,
        StartUpload, GetUpload, CompleteUpload, AbandonUpload, ListObjects, GetObject;
    // Client operations that run on the receiving node (`client_plane.rs`).
    node: ListKeyReleases,
        ListChats, SubmitAccountStatement, GetAccountChain, RenewStream, GetStatus, GetDeployment;
    // Operations without a client route.
    internal:
        ChangeMove, ReadMove,
        ForgetChain, ListShardChats, DiscloseRecords, ChangeService, ListServices, ReadJournal, ShardCommand,
        EnterDisclosure, ListDisclosures, Identify, PlaceObjects, NumberAccountStatement;
}

async fn answer<O: LeaderOperation>(
    parts: &Parts,
    caller: Caller,
    operation: O,
) -> serde_json::Result<Vec<u8>> {
    // Boxed, or the combined future would be as large as that of the largest operation.
    serde_json::to_vec(&Box::pin(perform(parts, caller, &operation)).await)
}
