//! The status of devices and members, as `apply` reads it. Tests substitute their own.

use crate::state::chains;
use quorate_authz::standing::{DeviceStanding, MemberStanding};
use quorate_core::types::kv::{KvError, KvRead};
use quorate_core::types::{AccountId, ChatId, DeviceId, WallMs};
use std::fmt;

/// Implementations must be deterministic: every node has to get the same answers.
pub trait Standings: fmt::Debug + Send + Sync {
    fn device(
        &self,
        kv: &dyn KvRead,
        account: &AccountId,
        device: &DeviceId,
        now_ms: WallMs,
    ) -> Result<DeviceStanding, KvError> {
        chains::device(kv, account, device, now_ms)
    }

    fn member(
        &self,
        kv: &dyn KvRead,
        chat: &ChatId,
        account: &AccountId,
    ) -> Result<MemberStanding, KvError> {
        chains::member(kv, chat, account)
    }
}

/// Reads standings from the account and chat tables.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rows;

impl Standings for Rows {}
