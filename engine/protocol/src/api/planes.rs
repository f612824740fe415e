//! The list of the operations that each HTTP plane serves.
//!
//! The compiler refuses an operation without a handler in two steps. [`Operation`] requires
//! [`Served`], which only these lists implement. And a listener gets its routes from the function of
//! its plane, which requires a handler for each operation in the list.

use super::*;
use crate::operation::{Operation, Served};
use crate::{backup, releases};

/// Routes, or an OpenAPI document, to which the operation `O` can be added.
pub trait Register<O: Operation> {
    /// Adds the operation.
    #[must_use]
    fn register(self) -> Self;
}

macro_rules! planes {
    ($( $(#[$doc:meta])* $plane:ident { $($operation:ty,)* } )*) => {$(
        $(impl Served for $operation {})*

        $(#[$doc])*
        pub fn $plane<R>(target: R) -> R
        where
            $(R: Register<$operation>,)*
        {
            $(let target = Register::<$operation>::register(target);)*
            target
        }
    )*};
}

planes! {
    /// Adds the operations of clients, whose handlers are in `node/home`.
    client_operations {
        AddChat, ListChats, GetChat, GetChatTip, ListEpochs,
        ListMembers, ListInvites, ListChatStatements,
        SubmitChatStatement, SubmitAccountStatement, GetAccountChain, ListDeviceChanges,
        AppendMessages, ListMessages, GetMessage, EditMessage,
        SubmitDeletion, PlanDeletion, ListDeletions, GetDeletion, GetDeletionProof, RetryDeletion,
        ListPendingDeletions, CancelDeletion, ListUnfinishedDeletions,
        GetStatus, GetDeployment, GetTrustNews,
        SearchMessages,
        drills::DrillChat,
        events::RenewStream, events::ListChatEvents,
        sync::SetMark, sync::DeleteMark,
        moderation::ListBlocks, moderation::BlockAccount, moderation::UnblockAccount,
        moderation::ListBans, moderation::BanAccount, moderation::UnbanAccount,
        objects::StartUpload, objects::GetUpload, objects::CompleteUpload, objects::AbandonUpload,
        objects::ListObjects, objects::GetObject,
        releases::ListKeyReleases,
        timers::GetChatTimer, timers::MarkSeen, timers::ListRemovedTexts, timers::SetRemovedSetting,
    }
    /// Adds the operations of operators, whose handlers are in `node/server`.
    operator_operations {
        // At every node
        operator::GetNodeStatus, operator::GetCluster, operator::InstallTrust,
        operator::AddClusterNode, operator::RemoveClusterNode, operator::RaiseFeatureLevel,
        operator::ChangeLeader, operator::GetTrust,
        keys::GetKeys, keys::OpenSlot, keys::LockNode, keys::PutSlot, keys::FetchShare,
        keys::VerifyShare, keys::CancelCeremony, keys::RemoveSlot,
        // At a custodian
        operator::FreezeShares,
        archive::GetArchive, archive::SetArchiveTarget, archive::VerifyArchive,
        erasures::ListErasures, erasures::ListErasuresAfter,
        keys::RotateKey,
        keys::OfferKeyPeriod,
        officers::GetOfficers, officers::SubmitOfficerStatement, officers::GetProposal,
        officers::ListOrders, officers::GetOrder,
        // At a home
        operator::GetHomeStatus, operator::GetObjectPlacement, operator::RelocateObjects,
        backup::RunBackupStep,
        disclosure::DisclosePart,
        journal::GetJournal, journal::GetReceipt,
        moderation::ListTakedowns, moderation::TakeDownChat, moderation::LiftTakedown,
        moves::GetMove, moves::PlanMove, moves::StartMove, moves::PaceMove,
        register::GetRegister, register::RecordDisclosure,
        services::ListCredentials, services::EnrolCredential, services::RevokeCredential,
    }
    /// Adds the operations of identity authorities, whose handlers are in `node/http`.
    registry_operations {
        registry::CreateAccount, registry::AdvanceAccount, registry::GetAccount,
        registry::PublishDescriptor,
    }
    /// Adds the operations of the audit plane, whose handlers are in `node/http`.
    audit_operations {
        audit::GetCharter, audit::GetNews, audit::SubmitRevocation, audit::GetAccountErasure,
    }
}
