//! Chat kinds, and what each role may do in them.
//!
//! There is no state. The genesis fixes a chat's kind for ever, and [`ChatKind::permits`] depends
//! only on that kind, the role and the action.
//!
//! The archive of an import is a kind of its own, because lists of chats have no key with which to
//! read a mark in a profile. That kind allows no second member, so nobody can hide a shared chat
//! with it.

use crate::standing::Role;
use quorate_core::refusal::require;
use quorate_core::types::AccountId;
use serde::{Deserialize, Serialize};

/// The kind of a chat. The genesis fixes it for ever.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
    strum::VariantNames,
)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "snake_case")]
pub enum ChatKind {
    /// The creator is the only member, and cannot leave.
    Own,
    /// The creator and one other account are both admins. Either can leave; nobody can join.
    Dialogue { with: AccountId },
    /// All members write, and admins manage the members.
    #[default]
    Group,
    /// Like a group, but only admins write.
    Channel,
    /// Like `Own`, for the account's drafts and contacts. Inboxes do not show it.
    Settings,
    /// Like `Own`, for what an import stores besides its chats. Inboxes do not show it.
    Archive,
}

impl ChatKind {
    pub fn name(&self) -> &'static str {
        self.into()
    }

    /// Whether the genesis names all members that the chat will ever have.
    pub fn has_fixed_members(&self) -> bool {
        matches!(self, Self::Own | Self::Settings | Self::Archive | Self::Dialogue { .. })
    }

    /// Returns the account that a dialogue's creator talks to.
    pub fn partner(&self) -> Option<AccountId> {
        match self {
            Self::Dialogue { with } => Some(*with),
            _ => None,
        }
    }

    /// Checks that an account with `role` may do `action`. A non-member has no role.
    pub fn permits(&self, role: Option<Role>, action: ChatAction) -> Result<(), ChatRefusal> {
        let is_admin = role.ok_or(ChatRefusal::NotMember)? >= Role::Admin;
        match action {
            ChatAction::Write => require(is_admin || *self != Self::Channel, ChatRefusal::ReadOnly),
            ChatAction::Edit { own: true } => self.permits(role, ChatAction::Write),
            ChatAction::Edit { own: false } => Err(ChatRefusal::NotAuthor),
            ChatAction::WriteProfile | ChatAction::Administer => {
                require(is_admin, ChatRefusal::NotAdmin)
            }
        }
    }
}

/// An action that needs more than membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChatAction {
    /// Send a message or upload a file.
    Write,
    /// Replace a message. `own` says whether the acting account wrote it.
    Edit { own: bool },
    /// Write the chat's profile.
    WriteProfile,
    /// Change bans, or list the invites or removed texts.
    Administer,
}

/// Why an account may not do a [`ChatAction`].
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    thiserror::Error,
    strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum ChatRefusal {
    #[error("the account is not a member of the chat")]
    NotMember,
    #[error("only admins can write in a channel")]
    ReadOnly,
    #[error("only the author of a message can edit it")]
    NotAuthor,
    #[error(
        "only admins can change a chat's profile and bans, or list its invites or removed texts"
    )]
    NotAdmin,
    #[error("the deletion of the chat is pending")]
    BeingDeleted,
    #[error("only members can do this, and the account reads the chat as a subscriber")]
    Subscriber,
    #[error("an admin has banned this account from the chat")]
    Banned,
    #[error("the other person has blocked this account")]
    Blocked,
    #[error("the home's operator has taken the chat down")]
    TakenDown,
    #[error("an admin cannot be banned")]
    BanOfAdmin,
    #[error("the account's quota for messages and files is too small or used up")]
    QuotaExhausted,
}

impl ChatRefusal {
    /// Returns the stable code for clients.
    pub fn code(self) -> &'static str {
        self.into()
    }

    pub const fn next_step(self) -> &'static str {
        match self {
            Self::Subscriber => {
                "join with `quorate chat join CHAT`; in a channel, only admins write"
            }
            Self::NotAuthor => "send a message of your own instead",
            Self::BeingDeleted => "ask an admin to run `quorate deletion cancel CHAT`",
            Self::Banned => "ask another admin of the chat to lift the ban",
            Self::Blocked => {
                "only they can end the block; you can still read, delete your own messages, and leave"
            }
            Self::TakenDown => {
                "ask the home's operator; you can still delete messages by their ids, clear or delete the chat, and leave it"
            }
            Self::QuotaExhausted => {
                "wait, because it refills evenly over 30 days, or ask the home's operator to raise it; you can still read, delete for everyone, and leave"
            }
            Self::BanOfAdmin => {
                "make them a member with `quorate chat role` first; in a dialogue, use `quorate account block`"
            }
            Self::NotMember | Self::ReadOnly | Self::NotAdmin => "ask an admin of the chat",
        }
    }
}
