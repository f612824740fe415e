//! Verifies a caller's credential before the body of its request is read.
//!
//! This decides whose request it is, not what it may do: each operation still checks the caller.

use crate::access::{self, admit};
use crate::error::OperationError;
use crate::operations::leader::{Leader, LeaderOperation, Outcome, ShardRef};
use quorate_authz::grant::{GrantAction, GrantRefusal};
use quorate_core::types::{ChatId, PublicKey};
use quorate_http::home_api::HomeError;
use serde::{Deserialize, Serialize};

/// Verifies a credential that the receiving node cannot verify by itself.
///
/// It runs on the chat's leader, whose lookup at the custodians then also serves the operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identify(pub ChatId);

#[derive(Serialize, Deserialize)]
pub struct Identified {
    /// The id of the account or service.
    pub id: [u8; 32],
    /// The key of the device that signed the grant.
    pub public: Option<PublicKey>,
}

impl LeaderOperation for Identify {
    type Reply = Identified;
    const WRITES: bool = false;
    fn is_drill_read(&self) -> bool {
        true
    }
    fn shard(&self) -> ShardRef {
        ShardRef::Chat(self.0)
    }
    async fn run(self, leader: &Leader) -> Outcome<Self> {
        use GrantRefusal::{ChatForked, ChatNotGranted, ChatUnknown, NotMember, ServiceCredential};
        // Every grant allows the least action.
        let who = match leader.despite_takedown(GrantAction::Search, self.0).await {
            Err(OperationError::Home(HomeError::Denied { why: ServiceCredential, .. })) => {
                leader.cx.require_checked_clock().await?;
                let id = access::identify_service(&leader.cx, &leader.shard, &leader.caller)?.0;
                return Ok((leader.index, Identified { id, public: None }));
            }
            // Some operations, such as joining a chat, need no membership.
            Err(OperationError::Home(HomeError::Denied {
                why: ChatNotGranted | ChatUnknown | ChatForked | NotMember,
                ..
            })) => admit(&leader.access, &leader.caller, GrantAction::Search, None).await?,
            other => other?,
        };
        Ok((leader.index, Identified { id: who.account().0, public: Some(who.public) }))
    }
}
